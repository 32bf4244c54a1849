//! Tests of how blocks are selected for storing. Postgres is simulated by a stored height.

use std::{iter, sync::Arc};
use tokio::sync::mpsc;

use super::{
    follower::FollowError,
    queue::{BlockQueueSender, BlockSequence, CATCH_UP_QUEUE_BYTES, MAX_QUEUE_BYTES, MAX_TRANSACTION_BYTES},
    source::{BlockSource, NextBatch, PreviousEpoch},
};
use quorate_consensus::{
    ArchiveError, Block, Checkpoint, CheckpointCertificate, CheckpointRecord, Command, Payload,
    QuorumCertificate, StableCheckpoint, StateSnapshot,
};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::{Cycle, CycleConfig, CycleOutput, FoldedBlock};
use quorate_documents::{
    fixtures::verified_root,
    genesis::{Genesis, Parameters},
    rules::Rules,
};
use quorate_store::AppliedBlock;
use quorate_types::{Committee, Digest, Epoch, Height, Millis, ReplicaIndex, SecretKey, View};

/// The number of blocks that the mock journal returns per read.
const BLOCKS_PER_READ: usize = 3;

fn config() -> CycleConfig {
    let key = SecretKey::from_seed(&[1; 32]);
    let keys = vec![key.public()];
    let committee = Committee::new(Digest::of(b"test"), Epoch::new(1), keys).expect("one key");
    let parameters = Parameters::for_window(Millis::from_secs(10));
    let genesis = Genesis {
        rules: Rules::NEWEST,
        parameters,
        targets: Vec::new(),
        sources: Vec::new(),
        policies: Vec::new(),
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    };
    let (operators, me) = (verified_root().operators().clone(), ReplicaIndex::new(0));
    CycleConfig { former: Vec::new(), genesis, committee: Arc::new(committee), operators, me, key }
}

/// Builds a chain of blocks, each with one malformed command.
fn build_chain(blocks: u64) -> Vec<Arc<Block>> {
    let mut chain = Vec::new();
    let mut justify = QuorumCertificate::genesis(&config().committee);
    for number in 1..=blocks {
        let view = View::new(number);
        let command = Command::new(number.to_le_bytes().to_vec(), Vec::new()).expect("small");
        let payload = Payload::new(vec![command]);
        let block = Arc::new(Block::new(view, ReplicaIndex::new(0), justify, payload));
        let (height, id) = (block.height(), block.id());
        justify = QuorumCertificate { view, height, block: id, signatures: Vec::new() };
        chain.push(block);
    }
    chain
}

/// Folds the blocks as the control loop would.
fn fold_blocks(chain: &[Arc<Block>]) -> Vec<FoldedBlock> {
    let mut cycle = Cycle::new(config()).expect("the genesis is valid");
    chain.iter().for_each(|block| cycle.commit(block));
    let folded = |output| if let CycleOutput::Folded(folded) = output { Some(folded) } else { None };
    iter::from_fn(|| cycle.poll_output()).filter_map(folded).collect()
}

/// Spawns a mock journal task that serves the chain in batches and reports each requested height. Blocks up
/// to `base` are treated as pruned.
fn spawn_mock_journal(
    chain: Vec<Arc<Block>>,
    base: Option<CheckpointRecord>,
) -> (mpsc::Sender<ConsensusRequest>, mpsc::UnboundedReceiver<Height>) {
    let (requests, mut asked) = mpsc::channel(1);
    let (tell, reported) = mpsc::unbounded_channel();
    let through = base.as_ref().map_or(Height::ZERO, |base| base.checkpoint.height());
    tokio::spawn(async move {
        while let Some(request) = asked.recv().await {
            match request {
                ConsensusRequest::ReadBase { answer, .. } => drop(answer.send(Ok(base.clone()))),
                ConsensusRequest::Read { above, answer } if above < through => {
                    drop(answer.send(Err(ArchiveError::Pruned { through })));
                }
                ConsensusRequest::Read { above, answer } => {
                    let _ = tell.send(above);
                    let from = usize::try_from(above.number()).expect("a small height").min(chain.len());
                    let piece = chain[from..].iter().take(BLOCKS_PER_READ).cloned().collect();
                    let _ = answer.send(Ok(piece));
                }
                other @ (ConsensusRequest::Submit { .. }
                | ConsensusRequest::SubmitAll(_)
                | ConsensusRequest::Endorse { .. }
                | ConsensusRequest::Remind { .. }
                | ConsensusRequest::Checkpoint { .. }
                | ConsensusRequest::Unsound(_)
                | ConsensusRequest::Heed(_)
                | ConsensusRequest::Hinder(_)
                | ConsensusRequest::KeepAbove(_)) => panic!("unexpected request during a replay: {other:?}"),
            }
        }
    });
    (requests, reported)
}

/// Returns an unsigned checkpoint of the state after these blocks.
fn unsigned_checkpoint(chain: &[Arc<Block>]) -> CheckpointRecord {
    let mut cycle = Cycle::new(config()).expect("the genesis is valid");
    chain.iter().for_each(|block| cycle.commit(block));
    let snapshot = StateSnapshot::from_bytes(&cycle.snapshot()).expect("it is small");
    let last = chain.last().expect("there is a block");
    let (height, view, block) = (last.height(), last.view(), last.id());
    let checkpoint = Checkpoint { height, view, block, state: snapshot.id() };
    let qc = QuorumCertificate { view, height, block, signatures: Vec::new() };
    let certificate = CheckpointCertificate { checkpoint, signatures: Vec::new() };
    CheckpointRecord { checkpoint: StableCheckpoint { certificate, qc }, snapshot }
}

/// Returns the next batch of blocks above a stored height.
async fn next_batch(source: &mut BlockSource, stored: Height) -> Vec<AppliedBlock> {
    let next = source.next(stored).await.expect("the journal answers");
    let NextBatch::Blocks(blocks) = next else { panic!("expected blocks, got {next:?}") };
    blocks.iter().map(|unstored| unstored.block.clone()).collect()
}

/// Simulates storing all blocks above a height, and returns them.
async fn store_all_blocks(source: &mut BlockSource, mut stored: Height) -> Vec<AppliedBlock> {
    let mut all = Vec::new();
    loop {
        let blocks = next_batch(source, stored).await;
        let Some(newest) = blocks.last() else { return all };
        stored = newest.header.height;
        source.record_stored(stored);
        all.extend(blocks);
    }
}

fn heights(blocks: &[AppliedBlock]) -> Vec<u64> {
    blocks.iter().map(|block| block.header.height.number()).collect()
}

#[tokio::test]
async fn journal_reads_stop_where_the_queue_starts() {
    let chain = build_chain(9);
    let (requests, mut reported) = spawn_mock_journal(chain.clone(), None);
    let (queue, queued) = BlockQueueSender::new();
    let mut source = BlockSource::new(queued, requests.downgrade(), config(), None);
    assert!(store_all_blocks(&mut source, Height::ZERO).await.is_empty(), "nothing is committed");

    // The loop has folded five blocks that are not in the queue.
    queue.reset_to_height(Height::new(5));
    fold_blocks(&chain).into_iter().skip(5).for_each(|folded| queue.push(folded, Default::default()));
    let stored = store_all_blocks(&mut source, Height::ZERO).await;
    assert_eq!(heights(&stored), Vec::from_iter(1..=9));
    for (stored, folded) in stored.iter().zip(fold_blocks(&chain)) {
        assert_eq!((stored.header.digest, &stored.changes), (folded.block.id(), &folded.changes));
    }

    // Simulate a restore from a backup: the lost blocks are no longer in the queue.
    assert_eq!(heights(&store_all_blocks(&mut source, Height::new(7)).await), [8, 9]);
    let asked: Vec<_> = iter::from_fn(|| reported.try_recv().ok()).map(Height::number).collect();
    assert_eq!(
        asked,
        [0, 3, 0, 3, 6],
        "each replay starts at the journal's start and stops after the missing blocks"
    );

    drop(requests);
    assert!(matches!(source.next(Height::new(7)).await, Err(FollowError::ConsensusGone)));
}

#[tokio::test]
async fn replay_starts_at_a_checkpoint_and_reports_the_gap_below_it() {
    let chain = build_chain(5);
    let (requests, _reported) = spawn_mock_journal(chain.clone(), Some(unsigned_checkpoint(&chain[..3])));
    // Each case has the stored height and whether heights below the checkpoint are missing.
    for (stored, is_missing) in [(1, true), (3, false), (4, false)] {
        let (queue, queued) = BlockQueueSender::new();
        queue.reset_to_height(Height::new(5));
        let mut source = BlockSource::new(queued, requests.downgrade(), config(), None);
        let mut stored = Height::new(stored);
        if is_missing {
            let next = source.next(stored).await.expect("the journal answers");
            let NextBatch::Missing(base) = next else { panic!("{next:?} above {stored}") };
            assert_eq!((base.height, base.block), (Height::new(3), chain[2].id()));
            stored = base.height;
        }
        let expected = Vec::from_iter(stored.next().number()..=5);
        assert_eq!(heights(&store_all_blocks(&mut source, stored).await), expected);
    }
}

#[tokio::test]
async fn missing_blocks_of_the_previous_epoch_are_read_from_its_journal() {
    let chain = build_chain(9);
    // `held` is the number of blocks in the previous epoch's journal. That epoch ended at height 6, so its
    // later blocks are void.
    for (held, missing) in [(7, None), (4, Some(6))] {
        let (journal, _reported) = spawn_mock_journal(chain[..held].to_vec(), None);
        let former = Some(PreviousEpoch { config: config(), last: Height::new(6), journal });
        let (requests, _asked) = spawn_mock_journal(chain.clone(), Some(unsigned_checkpoint(&chain[..6])));
        let (queue, queued) = BlockQueueSender::new();
        queue.reset_to_height(Height::new(8));
        fold_blocks(&chain).into_iter().skip(8).for_each(|folded| queue.push(folded, Default::default()));
        let mut source = BlockSource::new(queued, requests.downgrade(), config(), former);
        // The database is up to date, and is then restored from a backup.
        assert_eq!(heights(&next_batch(&mut source, Height::new(8)).await), [9]);
        let (mut stored, mut all) = (Height::new(1), Vec::new());
        let mut gap = None;
        loop {
            match source.next(stored).await.expect("the journals answer") {
                NextBatch::Missing(base) => {
                    gap = Some(base.height.number());
                    stored = base.height;
                }
                NextBatch::Blocks(blocks) => {
                    let new = blocks.iter().map(|block| block.height()).filter(|height| *height > stored);
                    let new: Vec<Height> = new.collect();
                    let Some(newest) = new.last() else { break };
                    stored = *newest;
                    all.extend(new.iter().map(|height| height.number()));
                }
            }
        }
        let expected: Vec<u64> =
            (2..=9).filter(|height| missing.is_none() || !(5..=6).contains(height)).collect();
        assert_eq!((all, gap), (expected, missing));
    }
}

#[tokio::test]
async fn the_batch_size_resets_to_one_after_a_failure_and_then_doubles() {
    let chain = build_chain(9);
    let (requests, _reported) = spawn_mock_journal(Vec::new(), None);
    let (queue, queued) = BlockQueueSender::new();
    let mut source = BlockSource::new(queued, requests.downgrade(), config(), None);
    fold_blocks(&chain).into_iter().for_each(|folded| queue.push(folded, Default::default()));
    assert_eq!(next_batch(&mut source, Height::ZERO).await.len(), 9);
    source.record_failure();
    let mut stored = Height::ZERO;
    for expected in [1, 2, 4, 2] {
        let blocks = next_batch(&mut source, stored).await;
        assert_eq!(blocks.len(), expected, "above {stored}");
        stored = blocks.last().expect("there are some").header.height;
        source.record_stored(stored);
    }
}

/// Folds the blocks and pads each with a bundle of `bytes` bytes.
fn fold_with_padding(chain: &[Arc<Block>], bytes: usize) -> impl Iterator<Item = FoldedBlock> {
    let bundle: Arc<[u8]> = vec![0; bytes].into();
    fold_blocks(chain)
        .into_iter()
        .map(move |folded| FoldedBlock { bundles: vec![Arc::clone(&bundle)], ..folded })
}

#[test]
fn a_transaction_holds_one_block_of_any_size_or_as_many_as_fit() {
    let chain = build_chain(4);
    for (bytes, expected) in [
        (1, 4),
        (MAX_TRANSACTION_BYTES / 3, 2),
        (MAX_TRANSACTION_BYTES / 2, 1),
        (2 * MAX_TRANSACTION_BYTES, 1),
    ] {
        let mut run = BlockSequence::with_base_height(Height::ZERO);
        fold_with_padding(&chain, bytes)
            .for_each(|folded| run.push(super::queue::PendingBlock::new(folded, Default::default())));
        let taken = run.batch_after(Height::ZERO, usize::MAX).expect("the sequence starts at height 1");
        assert_eq!(taken.len(), expected, "of {bytes} bytes each");
        assert_eq!(taken[0].height(), Height::new(1));
    }
}

#[test]
fn a_full_queue_drops_its_oldest_blocks_but_always_keeps_the_newest() {
    let chain = build_chain(4);
    for (bytes, kept) in [(1, 4), (MAX_QUEUE_BYTES / 3, 2), (MAX_QUEUE_BYTES, 1)] {
        let (queue, mut queued) = BlockQueueSender::new();
        fold_with_padding(&chain, bytes).for_each(|folded| queue.push(folded, Default::default()));
        let below = Height::new(4 - kept);
        assert_eq!(queued.base_height(), below, "of {bytes} bytes each");
        assert!(queued.batch_after(below, 1).is_some());
        assert_eq!(below > Height::ZERO, queued.batch_after(Height::ZERO, 1).is_none());
    }
}

#[tokio::test]
async fn the_queue_is_small_only_while_the_store_catches_up() {
    let chain = build_chain(44);
    let (requests, _reported) = spawn_mock_journal(chain.clone(), None);
    let (queue, queued) = BlockQueueSender::new();
    let mut source = BlockSource::new(queued, requests.downgrade(), config(), None);
    // The full queue holds 31 of these blocks, and the small one three. Blocks from the journal have no padding.
    let mut blocks = fold_with_padding(&chain, CATCH_UP_QUEUE_BYTES / 4);
    let mut push =
        |count| blocks.by_ref().take(count).for_each(|folded| queue.push(folded, Default::default()));
    let from_queue = |mut stored: Vec<AppliedBlock>| {
        stored.retain(|block| !block.bundles.is_empty());
        heights(&stored)
    };

    push(34);
    let stored = store_all_blocks(&mut source, Height::ZERO).await;
    assert_eq!(heights(&stored), Vec::from_iter(1..=34));
    assert_eq!(from_queue(stored), [32, 33, 34]);

    push(10);
    assert_eq!(from_queue(store_all_blocks(&mut source, Height::new(34)).await), Vec::from_iter(35..=44));
}
