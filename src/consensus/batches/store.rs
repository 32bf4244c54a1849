//! Stores a replica's batches and locates a block's commands in them (rule BATCH-1).
//!
//! Only a few commands of each batch, its *anchors*, are indexed. A run is found through an anchor and then
//! extended in both directions. Invariant: a submitter's batches can only evict batches from the same
//! submitter.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    ops::Range,
};

use crate::{
    chain::command::{Command, digest_of_commands},
    limits::{MAX_PENDING_BYTES, MAX_PENDING_COMMANDS},
};
use quorate_types::{Digest, Millis, ReplicaIndex};

/// The distance in bytes between the commands of a batch that are indexed for lookup. A shorter sequence of
/// commands from the middle of a batch might contain no indexed command, and is then sent in full instead of
/// by reference.
const INDEX_INTERVAL_BYTES: usize = 32 * 1024;

/// How long a batch is kept if no committed block removes it, for example because it arrived after the
/// commit. This is longer than the longest view.
const BATCH_TTL: Millis = Millis::from_secs(10);

/// A sequence of commands that are consecutive both in a batch and in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CommandRun {
    /// The index of the run's first command in the block.
    pub at: u16,
    /// The digest of the batch that contains the commands.
    pub batch: Digest,
    /// The index of the run's first command in the batch.
    pub first: u16,
    /// The number of commands in the run.
    pub count: u16,
}

impl CommandRun {
    pub(super) fn range_in_batch(&self) -> Range<usize> {
        usize::from(self.first)..usize::from(self.first) + usize::from(self.count)
    }
}

#[derive(Debug)]
struct StoredBatch {
    submitter: ReplicaIndex,
    commands: Vec<Command>,
    bytes: usize,
    anchors: Vec<Digest>,
}

/// The batches stored for one submitter, and their total size.
#[derive(Debug, Default)]
struct SubmitterUsage {
    /// The expiry time and digest of each batch, oldest first.
    batches: VecDeque<(Millis, Digest)>,
    commands: usize,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct BatchStore {
    min_batch_bytes: usize,
    batches: BTreeMap<Digest, StoredBatch>,
    /// Maps the digest of each indexed command (an anchor) to the first batch that contained the command, and
    /// its position in that batch.
    anchors: BTreeMap<Digest, (Digest, usize)>,
    usage_by_submitter: BTreeMap<ReplicaIndex, SubmitterUsage>,
}

impl BatchStore {
    pub(super) const fn new(min_batch_bytes: usize) -> Self {
        Self {
            min_batch_bytes,
            batches: BTreeMap::new(),
            anchors: BTreeMap::new(),
            usage_by_submitter: BTreeMap::new(),
        }
    }

    pub(super) fn get(&self, batch: &Digest) -> Option<&[Command]> {
        self.batches.get(batch).map(|batch| batch.commands.as_slice())
    }

    /// Stores a batch and indexes some of its commands (its anchors) for [`Self::find_runs`]. Skips a batch
    /// that is already stored, or is too small to be worth a reference.
    pub(super) fn insert(&mut self, now: Millis, submitter: ReplicaIndex, commands: &[Command]) {
        let bytes: usize = commands.iter().map(Command::size_bytes).sum();
        // An empty batch is skipped even if the minimum is zero.
        if bytes < self.min_batch_bytes.max(1) {
            return;
        }
        let digest = digest_of_commands(commands);
        if self.batches.contains_key(&digest) {
            return;
        }
        let anchors = self.index_anchors(digest, commands);
        self.batches.insert(digest, StoredBatch { submitter, commands: commands.to_vec(), bytes, anchors });
        let usage = self.usage_by_submitter.entry(submitter).or_default();
        usage.batches.push_back((now.plus(BATCH_TTL), digest));
        usage.commands += commands.len();
        usage.bytes += bytes;
        self.evict_expired_and_excess(now);
    }

    /// Adds the anchors of the batch `digest` to the index: its first command, its last one, and one for every
    /// [`INDEX_INTERVAL_BYTES`] between them. Returns the digests of the commands that were not indexed before.
    fn index_anchors(&mut self, digest: Digest, commands: &[Command]) -> Vec<Digest> {
        let mut anchors = Vec::new();
        // Start with a full interval, so that the first command is an anchor.
        let mut bytes_since_anchor = INDEX_INTERVAL_BYTES;
        for (index, command) in commands.iter().enumerate() {
            bytes_since_anchor += command.size_bytes();
            let is_last = index + 1 == commands.len();
            if bytes_since_anchor < INDEX_INTERVAL_BYTES && !is_last {
                continue;
            }
            bytes_since_anchor = 0;
            // A command that is in several batches keeps pointing to the first of them.
            if let Entry::Vacant(anchor) = self.anchors.entry(command.digest()) {
                anchor.insert((digest, index));
                anchors.push(command.digest());
            }
        }
        anchors
    }

    /// Finds the runs in a block's commands, which are stretches that also appear consecutively in a stored
    /// batch. Returns them in block order, each with the batch's submitter.
    pub(super) fn find_runs(&self, commands: &[Command]) -> Vec<(ReplicaIndex, CommandRun)> {
        // A run stores its position in 16 bits.
        let commands = &commands[..commands.len().min(u16::MAX.into())];
        let to_u16 = |number| u16::try_from(number).expect("block and batch lengths fit in a u16");
        let is_same = |(one, other): &(&Command, &Command)| one == other;
        let mut runs = Vec::new();
        let mut previous_run_end = 0;
        let mut next = 0;
        while let Some(command) = commands.get(next) {
            // Only a few commands of each batch, its anchors, are indexed.
            let Some((batch_digest, anchor_index)) = self.anchors.get(&command.digest()) else {
                next += 1;
                continue;
            };
            let batch = &self.batches[batch_digest];
            let (batch_before, batch_from_anchor) = batch.commands.split_at(*anchor_index);
            let block_before = &commands[previous_run_end..next];
            let block_from_anchor = &commands[next..];
            // Extend the run backwards and forwards from the anchor, while the block and the batch agree.
            let matching_before =
                block_before.iter().rev().zip(batch_before.iter().rev()).take_while(is_same).count();
            let matching_from_anchor =
                block_from_anchor.iter().zip(batch_from_anchor).take_while(is_same).count();
            let run = CommandRun {
                at: to_u16(next - matching_before),
                batch: *batch_digest,
                first: to_u16(anchor_index - matching_before),
                count: to_u16(matching_before + matching_from_anchor),
            };
            runs.push((batch.submitter, run));
            next += matching_from_anchor;
            previous_run_end = next;
        }
        runs
    }

    /// Drops the batches whose last command is among these committed commands.
    pub(super) fn remove_committed(&mut self, now: Millis, committed: &[Command]) {
        for (_, run) in self.find_runs(committed) {
            if self.get(&run.batch).is_some_and(|batch| batch.len() == run.range_in_batch().end) {
                self.remove(&run.batch);
            }
        }
        self.evict_expired_and_excess(now);
    }

    /// Evicts each submitter's oldest batches while they have expired or the submitter exceeds its quota.
    fn evict_expired_and_excess(&mut self, now: Millis) {
        let batch_to_evict = |usage: &SubmitterUsage| {
            let is_full = usage.commands > MAX_PENDING_COMMANDS || usage.bytes > MAX_PENDING_BYTES;
            let &(expires_at, oldest) = usage.batches.front()?;
            (is_full || expires_at <= now).then_some(oldest)
        };
        while let Some(oldest) = self.usage_by_submitter.values().find_map(batch_to_evict) {
            self.remove(&oldest);
        }
    }

    /// Removes a stored batch and its entries in the index of commands, and releases its submitter's quota.
    fn remove(&mut self, digest: &Digest) {
        let batch = self.batches.remove(digest).expect("only stored batches are removed");
        for anchor in &batch.anchors {
            self.anchors.remove(anchor);
        }
        let usage = self.usage_by_submitter.entry(batch.submitter).or_default();
        let index = usage.batches.iter().position(|(_, kept)| kept == digest);
        usage.batches.remove(index.expect("each stored batch is listed under its submitter"));
        usage.commands -= batch.commands.len();
        usage.bytes -= batch.bytes;
    }
}
