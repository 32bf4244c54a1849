//! An index of the committed blocks in the journal, used to serve fetches for blocks that are no longer in
//! memory (rule CONS-F1).
//!
//! The index holds locations, not blocks. It does not write to the journal or decide which peers are served.
//! Invariant: it covers consecutive committed blocks above one height, each with its certificate.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::{
    batches::read_outline_at,
    checkpoint_record::CheckpointRecordPart,
    record::{CHECKPOINT_ENTRY_KIND, ConsensusRecord, OUTLINE_ENTRY_KIND},
};
use crate::{
    chain::{block::Block, tree::CommittedBlock},
    journal::{EntryLocation, Journal, JournalError},
    limits::{MAX_FETCHED_BLOCKS, MAX_FETCHED_BYTES, MAX_READ_BLOCKS, MAX_READ_BYTES},
    message::BlockRequest,
    voting::certificate::{BlockId, QuorumCertificate},
};
use quorate_disk::Disk;
use quorate_types::Height;

/// An index from committed heights to block locations in the journal.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    /// The height just below the first indexed block.
    below: Height,
    committed: VecDeque<BlockLocation>,
    /// The locations of stored blocks that may still be committed.
    uncommitted: BTreeMap<BlockId, (Height, EntryLocation)>,
}

/// The journal locations of a committed block and of its certificate. For a block inside a checkpoint record,
/// both locations are the same.
#[derive(Clone, Copy, Debug)]
struct BlockLocation {
    block: EntryLocation,
    certificate: EntryLocation,
}

/// The reason why blocks or a snapshot cannot be read from the journal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("the journal's entry for height {0} does not match the committed block")]
    NotTheBlock(Height),
    #[error("the journal's entries for the checkpoint at height {0} do not match the certified snapshot")]
    NotTheSnapshot(Height),
    /// The blocks have been pruned, so the requester must start from a checkpoint.
    #[error("the journal no longer holds the blocks at or below height {through}")]
    Pruned { through: Height },
}

impl Archive {
    /// Indexes a record that was appended or was read at startup. Records must be passed in journal order.
    pub(crate) fn index_record(&mut self, record: &ConsensusRecord, location: EntryLocation) {
        match record {
            ConsensusRecord::Block(block) => {
                self.uncommitted.insert(block.id(), (block.height(), location));
            }
            ConsensusRecord::Committed { height, block, .. } => self.commit(*height, *block, location),
            ConsensusRecord::Proposal { .. }
            | ConsensusRecord::Vote { .. }
            | ConsensusRecord::Timeout(_)
            | ConsensusRecord::CheckpointVote(_)
            | ConsensusRecord::Forgotten(_)
            | ConsensusRecord::Pbft(_) => {}
        }
    }

    /// Indexes a stored block as committed if it is at the next height, so that the index has no gaps.
    /// Forgets the uncommitted blocks up to that height.
    fn commit(&mut self, height: Height, block: BlockId, certificate: EntryLocation) {
        if height == self.newest_height().next()
            && let Some(&(_, block)) = self.uncommitted.get(&block)
        {
            self.committed.push_back(BlockLocation { block, certificate });
        }
        self.uncommitted.retain(|_, (block_height, _)| *block_height > height);
    }

    fn newest_height(&self) -> Height {
        Height::new(self.below.number().saturating_add(self.committed.len() as u64))
    }

    /// Returns the number of indexed committed blocks.
    pub(crate) fn len(&self) -> usize {
        self.committed.len()
    }

    /// Updates a block's location after it was copied into a checkpoint record.
    pub(crate) fn move_block(&mut self, block: &Block, location: EntryLocation) {
        match self.position_of(block.height()) {
            Some(index) => self.committed[index] = BlockLocation { block: location, certificate: location },
            None => {
                self.uncommitted.insert(block.id(), (block.height(), location));
            }
        }
    }

    /// Indexes a block from a checkpoint record that is read at startup. Works like [`Self::move_block`],
    /// except that the record may hold the only copy of a committed block.
    pub(crate) fn restore_block(&mut self, block: &Block, is_committed: bool, location: EntryLocation) {
        // The index covers only the heights above `below`.
        if block.height() > self.below {
            self.move_block(block, location);
            if is_committed && block.height() > self.newest_height() {
                self.commit(block.height(), block.id(), location);
            }
        }
    }

    /// Returns the height above which all committed blocks are available.
    pub(crate) const fn base_height(&self) -> Height {
        self.below
    }

    /// Makes the index continue with the block after `height`. If the index does not reach `height` yet, its
    /// older blocks are dropped, so that it has no gap.
    pub(crate) fn resume_index_after(&mut self, height: Height) {
        if height > self.newest_height() {
            self.committed.clear();
            self.below = height;
            self.uncommitted.retain(|_, (block_height, _)| *block_height > height);
        }
    }

    /// Drops the blocks up to `height`, which have been removed from the journal.
    pub(crate) fn forget_through(&mut self, height: Height) {
        while self.below < height && self.committed.pop_front().is_some() {
            self.below = self.below.next();
        }
    }

    /// Returns the position of a committed height in the index.
    fn position_of(&self, height: Height) -> Option<usize> {
        let above = height.number().checked_sub(self.below.number())?.checked_sub(1)?;
        usize::try_from(above).ok().filter(|index| *index < self.committed.len())
    }

    /// Reads the blocks that a peer requested, lowest first, up to the count and size limits of one response.
    /// Each indexed journal entry must hold the canonical encoding of a consensus record.
    ///
    /// # Errors
    /// Returns [`ArchiveError::Pruned`] if the first requested block was removed. Any other error indicates a
    /// disk fault.
    pub(crate) fn read_requested_blocks<D: Disk>(
        &self,
        journal: &Journal<D>,
        request: &BlockRequest,
    ) -> Result<Vec<CommittedBlock>, ArchiveError> {
        self.check_not_pruned_above(request.above)?;
        let mut blocks: Vec<CommittedBlock> = Vec::new();
        let mut bytes = 0;
        let requested = heights_above(request.above).take_while(|height| *height <= request.target_height);
        for height in requested.take(MAX_FETCHED_BLOCKS) {
            let Some(committed) = self.read(journal, height)? else { break };
            let CommittedBlock { block, .. } = &committed;
            // The blocks must form a chain, or the peer would reject the response.
            if blocks.last().is_some_and(|before| before.block.id() != block.parent()) {
                return Err(ArchiveError::NotTheBlock(height));
            }
            bytes += block.size_bytes();
            // The first block is always included, whatever its size.
            if !blocks.is_empty() && bytes > MAX_FETCHED_BYTES {
                break;
            }
            blocks.push(committed);
        }
        Ok(blocks)
    }

    /// Reads the next page of committed blocks above a height, lowest first. The result is empty if `above`
    /// is the newest height.
    pub(crate) fn read_blocks_above<D: Disk>(
        &self,
        journal: &Journal<D>,
        above: Height,
    ) -> Result<Vec<Arc<Block>>, ArchiveError> {
        self.check_not_pruned_above(above)?;
        let mut blocks = Vec::new();
        let mut bytes = 0;
        let mut heights = heights_above(above).take(MAX_READ_BLOCKS);
        while bytes < MAX_READ_BYTES
            && let Some(height) = heights.next()
            && let Some(CommittedBlock { block, .. }) = self.read(journal, height)?
        {
            bytes += block.size_bytes();
            blocks.push(block);
        }
        Ok(blocks)
    }

    /// Reads all committed blocks above a height, lowest first.
    pub(crate) fn read_all_blocks_above<D: Disk>(
        &self,
        journal: &Journal<D>,
        above: Height,
    ) -> Result<Vec<CommittedBlock>, ArchiveError> {
        self.check_not_pruned_above(above)?;
        heights_above(above).map_while(|height| self.read(journal, height).transpose()).collect()
    }

    fn check_not_pruned_above(&self, above: Height) -> Result<(), ArchiveError> {
        if above < self.below { Err(ArchiveError::Pruned { through: self.below }) } else { Ok(()) }
    }

    /// Reads the committed block at `height` with its certificate. Returns `None` if the height is not
    /// indexed.
    fn read<D: Disk>(
        &self,
        journal: &Journal<D>,
        height: Height,
    ) -> Result<Option<CommittedBlock>, ArchiveError> {
        let Some(index) = self.position_of(height) else { return Ok(None) };
        let BlockLocation { block: block_entry, certificate: certificate_entry } = self.committed[index];
        // Only a checkpoint record stores both in one entry.
        let committed = if block_entry == certificate_entry {
            read_block_from_checkpoint_record(journal, block_entry)?
        } else {
            let block = read_block(journal, block_entry)?;
            let certificate = read_commit_certificate(journal, certificate_entry)?;
            block.zip(certificate).map(|(block, certificate)| CommittedBlock { block, certificate })
        };
        let is_expected = |committed: &CommittedBlock| {
            committed.block.height() == height && committed.block.id() == committed.certificate.block
        };
        match committed {
            Some(committed) if is_expected(&committed) => Ok(Some(committed)),
            Some(_) | None => Err(ArchiveError::NotTheBlock(height)),
        }
    }
}

/// Reads a block and its certificate from one entry of a checkpoint record. Returns `None` if either is missing.
fn read_block_from_checkpoint_record<D: Disk>(
    journal: &Journal<D>,
    location: EntryLocation,
) -> Result<Option<CommittedBlock>, JournalError> {
    // The entry's kind is not checked, because the archive's index holds this location for such an entry.
    let (_, payload) = journal.read(location)?;
    match borsh::from_slice(&payload) {
        Ok(CheckpointRecordPart::Block { block, certificate: Some(certificate) }) => {
            Ok(Some(CommittedBlock { block, certificate }))
        }
        Ok(_) | Err(_) => Ok(None),
    }
}

/// Reads a block in any of the forms in which the journal stores it. Returns `None` if the entry holds no block.
fn read_block<D: Disk>(
    journal: &Journal<D>,
    location: EntryLocation,
) -> Result<Option<Arc<Block>>, JournalError> {
    let (kind, payload) = journal.read(location)?;
    match kind {
        CHECKPOINT_ENTRY_KIND => match borsh::from_slice(&payload) {
            Ok(CheckpointRecordPart::Block { block, .. }) => Ok(Some(block)),
            Ok(_) | Err(_) => Ok(None),
        },
        OUTLINE_ENTRY_KIND => read_outline_at(journal, location, &payload),
        // The block is stored whole, as a consensus record.
        _ => match borsh::from_slice(&payload) {
            Ok(ConsensusRecord::Block(block)) => Ok(Some(block)),
            Ok(_) | Err(_) => Ok(None),
        },
    }
}

/// Reads the certificate in a commit record. Returns `None` if the entry is not a commit record.
fn read_commit_certificate<D: Disk>(
    journal: &Journal<D>,
    location: EntryLocation,
) -> Result<Option<QuorumCertificate>, JournalError> {
    // The entry's kind is not checked, because the archive's index holds this location for a certificate.
    let (_, payload) = journal.read(location)?;
    match borsh::from_slice(&payload) {
        Ok(ConsensusRecord::Committed { certificate, .. }) => Ok(Some(certificate)),
        Ok(_) | Err(_) => Ok(None),
    }
}

/// Returns the heights above `height` in ascending order. Stops at `u64::MAX`, where [`Height::next`]
/// saturates.
fn heights_above(height: Height) -> impl Iterator<Item = Height> {
    (height.number()..u64::MAX).map(|below| Height::new(below + 1))
}

#[cfg(test)]
mod tests {
    use super::{Archive, BlockRequest};
    use crate::{
        Block, Command, ConsensusRecord, Payload, QuorumCertificate,
        journal::{Journal, tests::config},
        limits::{MAX_FETCHED_BLOCKS, MAX_FETCHED_BYTES, MAX_READ_BLOCKS, MAX_READ_BYTES},
    };
    use quorate_disk::testing::MemoryDisk;
    use quorate_types::{Committee, Digest, Epoch, Height, ReplicaIndex, SecretKey, View};
    use std::sync::Arc;

    /// Builds an archive of a chain in which each block has one command of `command_bytes` bytes. All but the
    /// last block are committed.
    fn archive_with_chain(
        blocks: u64,
        command_bytes: usize,
    ) -> (Archive, Journal<MemoryDisk>, Vec<Arc<Block>>) {
        archive_with_chain_above(Height::ZERO, blocks, command_bytes)
    }

    fn archive_with_chain_above(
        height: Height,
        blocks: u64,
        command_bytes: usize,
    ) -> (Archive, Journal<MemoryDisk>, Vec<Arc<Block>>) {
        let key = SecretKey::from_seed(&[1; 32]).public();
        let committee = Committee::new(Digest::of(b"test"), Epoch::new(1), vec![key]).expect("one key");
        let (mut journal, _) =
            Journal::open(MemoryDisk::default(), config(1 << 20), |_| ()).expect("a new journal");
        let mut archive = Archive::default();
        archive.resume_index_after(height);
        let mut append = |record: &ConsensusRecord| {
            let payload = borsh::to_vec(record).expect("in memory");
            archive.index_record(record, journal.append(1, &payload).expect("the disk works"));
        };
        let mut chain = Vec::new();
        let mut justify = QuorumCertificate { height, ..QuorumCertificate::genesis(&committee) };
        for number in 1..=blocks {
            let command = Command::new(number.to_le_bytes().to_vec(), vec![0; command_bytes]);
            let payload = Payload::new(vec![command.expect("small")]);
            let view = View::new(number);
            let block = Arc::new(Block::new(view, ReplicaIndex::new(0), justify, payload));
            append(&ConsensusRecord::Block(Arc::clone(&block)));
            justify =
                QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
            if number < blocks {
                let (height, block, certificate) = (block.height(), block.id(), justify.clone());
                append(&ConsensusRecord::Committed { height, block, certificate });
            }
            chain.push(block);
        }
        (archive, journal, chain)
    }

    fn request(above: u64, target: u64) -> BlockRequest {
        let target_height = Height::new(target);
        BlockRequest { target: Digest::ZERO, target_height, above: Height::new(above) }
    }

    #[test]
    fn a_block_at_the_highest_height_is_read_once() {
        let below = Height::new(u64::MAX - 1);
        let (archive, journal, _) = archive_with_chain_above(below, 2, 0);
        for (above, expected) in [(below, 1), (below.next(), 0)] {
            let requested = archive.read_requested_blocks(&journal, &request(above.number(), u64::MAX));
            assert_eq!(requested.map(|blocks| blocks.len()), Ok(expected));
            assert_eq!(archive.read_blocks_above(&journal, above).map(|blocks| blocks.len()), Ok(expected));
            assert_eq!(
                archive.read_all_blocks_above(&journal, above).map(|blocks| blocks.len()),
                Ok(expected)
            );
        }
    }

    #[test]
    fn a_fetch_is_answered_with_the_blocks_asked_for_each_with_its_certificate() {
        let (archive, journal, chain) = archive_with_chain(200, 0);
        let most = MAX_FETCHED_BLOCKS as u64;
        // Each case is `above`, the target height, and the expected range of heights in the response.
        let cases = [
            (0, 10, Some((1, 10))),
            (7, 8, Some((8, 8))),
            (0, 190, Some((1, most))),
            // Height 199 is the newest committed one.
            (150, 300, Some((151, 199))),
            (198, 300, Some((199, 199))),
            (199, 300, None),
            (500, 600, None),
            (8, 8, None),
        ];
        for (above, target, expected) in cases {
            let answer =
                archive.read_requested_blocks(&journal, &request(above, target)).expect("the disk works");
            assert!(answer.windows(2).all(|pair| pair[0].block.id() == pair[1].block.parent()));
            assert!(answer.iter().all(|committed| committed.certificate.block == committed.block.id()));
            assert!(answer.first().is_none_or(|first| chain.contains(&first.block)));
            let heights = answer.first().zip(answer.last());
            let heights =
                heights.map(|(first, last)| (first.block.height().number(), last.block.height().number()));
            assert_eq!(heights, expected, "above {above}, target {target}");
        }
    }

    #[test]
    fn all_committed_blocks_are_read_in_order_in_pages() {
        let large = MAX_READ_BYTES / 2 - 1;
        for (blocks, command_bytes, expected_piece) in [(200, 0, MAX_READ_BLOCKS), (9, large, 3)] {
            let (archive, journal, chain) = archive_with_chain(blocks, command_bytes);
            let mut read = Vec::new();
            loop {
                let above = Height::new(read.len() as u64);
                let piece = archive.read_blocks_above(&journal, above).expect("the disk works");
                assert!(piece.len() <= expected_piece, "{}", piece.len());
                if piece.is_empty() {
                    break;
                }
                read.extend(piece);
            }
            let ids = |blocks: &[Arc<Block>]| blocks.iter().map(|block| block.id()).collect::<Vec<_>>();
            assert_eq!(ids(&read), ids(&chain[..chain.len() - 1]), "the newest block is not committed");
        }
    }

    #[test]
    fn a_response_respects_the_byte_limit_and_has_at_least_one_block() {
        let command_bytes = MAX_FETCHED_BYTES / 5 * 2;
        let (archive, journal, _) = archive_with_chain(5, command_bytes);
        let answer = archive.read_requested_blocks(&journal, &request(0, 4)).expect("the disk works");
        assert_eq!(answer.len(), 2);
    }
}
