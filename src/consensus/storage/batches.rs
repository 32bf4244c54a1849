//! Writes batches of commands to the journal when they arrive, so that a vote waits only for a short record.
//!
//! - **EARLY-1** A batch is written after the replica has sent what was waiting. It promises nothing, and recovery does not
//!   return its commands to the mempool. Small batches are skipped, as are those with large bodies, which a block
//!   stores only once.
//! - **EARLY-2** A block with commands from written batches is stored as an *outline*, which refers to them. The batches
//!   come first in the journal, so the sync that makes the outline durable covers them too.
//! - **EARLY-3** An outline refers only to batches in its own segment, so removing a segment breaks no outline. It refers
//!   to each written command at most once. Checkpoint records store whole blocks.
//! - **EARLY-4** An outline holds its block's ID, and is rejected if the reassembled block has another.
//! - **EARLY-5** Commands that no outline refers to take at most a quarter of a segment, even across restarts. Further
//!   batches are not written, so a submitter whose batches are never proposed only takes this speed-up away.
//! - **EARLY-6** A block that is much smaller than its batches together is stored whole. Reading an outline reads those
//!   batches, and a peer's requests are limited only by the size of the blocks.
//!
//! Invariant: reading the journal yields the same blocks as if each had been stored whole.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use super::record::{BATCH_ENTRY_KIND, OUTLINE_ENTRY_KIND};
use crate::{
    chain::{
        block::{Block, Payload},
        command::{Command, page_memory_bytes, read_batch},
    },
    journal::{EntryLocation, Journal, JournalEntry, JournalError},
    limits::{MAX_BLOCK_COMMANDS, MAX_GOSSIP_COMMANDS},
    voting::certificate::BlockId,
};
use quorate_disk::Disk;
use quorate_types::Digest;

/// Larger bodies are those of reports, which all replicas submit alike (EARLY-1).
const MAX_BODY_BYTES: usize = 1024;

/// How many times larger than a block its batches may be (EARLY-6). A block of one batch's size can span two.
const MAX_READ_FACTOR: usize = 4;

#[derive(BorshSerialize, BorshDeserialize)]
struct BlockOutline {
    id: BlockId,
    /// The block with only the commands that are in none of `runs`.
    rest: Block,
    runs: Vec<StoredRun>,
}

/// Commands that are consecutive both in a written batch and in a block.
#[derive(BorshSerialize, BorshDeserialize)]
struct StoredRun {
    /// The index of the first command in the block.
    at: usize,
    /// The offset and size of the batch's entry in the outline's segment.
    batch: (u64, u32),
    /// The index of the first command in the batch.
    first: usize,
    count: usize,
}

impl BlockOutline {
    /// Rebuilds the block, by inserting each run (a range of commands in a batch) between the commands that
    /// are stored inline. `batches` is keyed by the offset and size of each batch's journal entry. Returns
    /// `None` unless the result is the block that was stored (EARLY-4).
    fn reassemble(&self, batches: &BTreeMap<(u64, u32), Vec<Command>>) -> Option<Arc<Block>> {
        let mut inline = self.rest.payload().commands();
        let mut commands = Vec::new();
        for run in &self.runs {
            // `run.at` is the run's index in the block, so inline commands fill the gap up to it.
            let gap = run.at.checked_sub(commands.len())?;
            let inline_before_run = inline.split_off(..gap)?;
            commands.extend_from_slice(inline_before_run);
            let batch = batches.get(&run.batch)?;
            commands.extend_from_slice(batch.get(run.first..)?.get(..run.count)?);
            if commands.len() > MAX_BLOCK_COMMANDS {
                return None;
            }
        }
        commands.extend_from_slice(inline);
        let block = with_commands(&self.rest, commands);
        (block.id() == self.id).then(|| Arc::new(block))
    }
}

fn with_commands(block: &Block, commands: Vec<Command>) -> Block {
    Block::new(block.view(), block.proposer(), block.justify().clone(), Payload::new(commands))
}

/// Returns the memory that commands use, which exceeds their size in the journal.
fn memory_bytes(commands: &[Command]) -> usize {
    page_memory_bytes(commands.iter().map(Command::size_bytes).sum(), commands.len())
}

/// The batches whose commands are not all in a stored block yet.
#[derive(Debug)]
pub(super) struct BatchWriter {
    /// The size from which a batch is written, or `None` if none is.
    pub(super) min_bytes: Option<usize>,
    /// Both maps are keyed by the digest of a batch's first unused command, because blocks take commands in order.
    queued: BTreeMap<Digest, Vec<Command>>,
    written: BTreeMap<Digest, WrittenBatch>,
    /// The segment that holds the written batches.
    segment: u64,
    /// The memory, in bytes, of the commands in that segment that no outline refers to.
    unused: usize,
}

#[derive(Debug)]
struct WrittenBatch {
    location: EntryLocation,
    commands: Vec<Command>,
    used: usize,
}

impl BatchWriter {
    /// Queues a batch of commands to be written to the journal ahead of the block that will contain them.
    /// Does nothing if writing batches is disabled (no `min_bytes`), or if the batch is unsuitable.
    pub(super) fn queue(&mut self, commands: &[Command]) {
        let Some(min_bytes) = self.min_bytes else { return };
        let Some(first) = commands.first() else { return };
        // EARLY-1: small batches are skipped, as are those with large bodies, which a block stores only once.
        let is_suitable = commands.len() <= MAX_GOSSIP_COMMANDS
            && commands.iter().all(|command| command.body().len() <= MAX_BODY_BYTES)
            && commands.iter().map(Command::size_bytes).sum::<usize>() >= min_bytes;
        if is_suitable {
            self.queued.insert(first.digest(), commands.to_vec());
        }
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Writes the queued batches to the journal. Drops those that are duplicates, do not fit in the segment,
    /// or exceed the quota for commands that no block refers to.
    pub(super) fn write_queued<D: Disk>(&mut self, journal: &mut Journal<D>) -> Result<(), JournalError> {
        self.reset_if_new_segment(journal);
        for (first_digest, commands) in std::mem::take(&mut self.queued) {
            let batch_bytes = memory_bytes(&commands);
            // EARLY-5: commands that no block refers to may take only a quarter of a segment, so that batches
            // that are never proposed cannot fill the journal.
            let is_within_quota = (self.unused + batch_bytes) as u64 <= journal.segment_bytes() / 4;
            if is_within_quota
                && journal.fits_in_segment(batch_bytes)
                && !self.written.contains_key(&first_digest)
            {
                let location = journal.append_value(BATCH_ENTRY_KIND, &commands)?;
                self.unused += batch_bytes;
                self.written.insert(first_digest, WrittenBatch { location, commands, used: 0 });
            }
        }
        Ok(())
    }

    /// Appends the block as an outline, which refers to batches in the journal instead of repeating their
    /// commands (EARLY-2). Returns `None` if the caller must store the block whole: no batch has its
    /// commands, the batches are much larger than the block, or the outline does not fit in their segment.
    pub(super) fn append_outline<D: Disk>(
        &mut self,
        journal: &mut Journal<D>,
        block: &Block,
    ) -> Result<Option<EntryLocation>, JournalError> {
        self.reset_if_new_segment(journal);
        let commands = block.payload().commands();
        self.unqueue(commands);
        let (runs, rest) = self.take_runs(commands);
        let batches = BTreeSet::from_iter(runs.iter().map(|run| run.batch));
        let batch_bytes: usize = batches.iter().map(|(_, bytes)| *bytes as usize).sum();
        // EARLY-6: reading an outline reads all its batches, which must not cost much more than the block.
        if runs.is_empty() || batch_bytes > MAX_READ_FACTOR * block.size_bytes() {
            return Ok(None);
        }
        let referenced_bytes = memory_bytes(commands) - memory_bytes(&rest);
        let outline = BlockOutline { id: block.id(), rest: with_commands(block, rest), runs };
        if !journal.fits_in_segment(borsh::object_length(&outline).expect("counting bytes does not fail")) {
            return Ok(None); // EARLY-3: the outline must be in the segment of its batches.
        }
        // EARLY-5: these commands no longer count against the quota of unreferenced ones.
        self.unused -= referenced_bytes;
        journal.append_value(OUTLINE_ENTRY_KIND, &outline).map(Some)
    }

    /// Forgets the batches of earlier segments (EARLY-3).
    fn reset_if_new_segment<D: Disk>(&mut self, journal: &Journal<D>) {
        if self.segment != journal.current_segment() {
            self.segment = journal.current_segment();
            self.written.clear();
            self.unused = 0;
        }
    }

    /// Removes a block's commands from the start of each batch that is not written yet. The block itself
    /// stores them.
    fn unqueue(&mut self, commands: &[Command]) {
        for (at, command) in commands.iter().enumerate() {
            // A queued batch is keyed by its first command, so what remains of it gets a new key.
            if let Some(mut batch) = self.queued.remove(&command.digest()) {
                batch.drain(..common_prefix(&batch, &commands[at..]));
                if let Some(first) = batch.first() {
                    self.queued.insert(first.digest(), batch);
                }
            }
        }
    }

    /// Splits a block's commands into runs, which are stretches that a batch in the journal already has, and
    /// the rest. Marks the runs' commands as used, so that no later block refers to them again.
    fn take_runs(&mut self, commands: &[Command]) -> (Vec<StoredRun>, Vec<Command>) {
        let mut runs = Vec::new();
        let mut rest = Vec::new();
        let mut at = 0;
        while let Some(command) = commands.get(at) {
            let Some(mut batch) = self.written.remove(&command.digest()) else {
                rest.push(command.clone());
                at += 1;
                continue;
            };
            let count = common_prefix(&batch.commands[batch.used..], &commands[at..]);
            runs.push(StoredRun { at, batch: batch.location.within_segment(), first: batch.used, count });
            at += count;
            batch.used += count;
            // A batch is keyed by its first unused command, where the next run must start.
            if let Some(next) = batch.commands.get(batch.used) {
                self.written.insert(next.digest(), batch);
            }
        }
        (runs, rest)
    }
}

fn common_prefix(one: &[Command], other: &[Command]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// Reassembles outlines while a journal is read in order.
#[derive(Debug, Default)]
pub struct OutlineReader {
    segment: u64,
    batches: BTreeMap<(u64, u32), Vec<Command>>,
    unused: usize,
}

impl OutlineReader {
    /// Reads a batch's entry. Returns `None` if it is malformed.
    pub fn add_batch(&mut self, entry: &JournalEntry<'_>) -> Option<()> {
        self.reset_if_new_segment(entry);
        let commands = read_batch(entry.payload.to_vec().into())?;
        self.unused += memory_bytes(&commands);
        self.batches.insert(entry.location.within_segment(), commands);
        Some(())
    }

    /// Rebuilds a block from its outline, a journal entry that refers to earlier batches instead of repeating
    /// their commands. Returns `None` if the entry is malformed or does not match those batches.
    pub fn read_outline(&mut self, entry: &JournalEntry<'_>) -> Option<Arc<Block>> {
        self.reset_if_new_segment(entry);
        let outline: BlockOutline = borsh::from_slice(entry.payload).ok()?;
        let block = outline.reassemble(&self.batches)?;
        // EARLY-5: keep count of the written commands that no outline refers to.
        let referenced_bytes =
            memory_bytes(block.payload().commands()) - memory_bytes(outline.rest.payload().commands());
        self.unused = self.unused.checked_sub(referenced_bytes)?;
        // Free each batch whose last command this block used.
        for run in outline.runs {
            if self.batches.get(&run.batch).is_some_and(|batch| batch.len() == run.first + run.count) {
                self.batches.remove(&run.batch); // EARLY-3: no command is referred to twice.
            }
        }
        Some(block)
    }

    fn reset_if_new_segment(&mut self, entry: &JournalEntry<'_>) {
        if self.segment != entry.location.segment() {
            *self = Self { segment: entry.location.segment(), ..Self::default() };
        }
    }

    /// Returns a writer that continues the journal. It refers to no earlier batch, but counts them (EARLY-5).
    pub(super) fn into_writer(self) -> BatchWriter {
        let Self { segment, unused, .. } = self;
        BatchWriter { min_bytes: None, queued: BTreeMap::new(), written: BTreeMap::new(), segment, unused }
    }
}

/// Rebuilds a block from the outline `payload` at `location`, by reading the batches of commands that it
/// refers to. Returns `None` if the outline is malformed or does not match those batches.
pub(super) fn read_outline_at<D: Disk>(
    journal: &Journal<D>,
    location: EntryLocation,
    payload: &[u8],
) -> Result<Option<Arc<Block>>, JournalError> {
    let Ok(outline) = borsh::from_slice::<BlockOutline>(payload) else { return Ok(None) };
    let mut batches = BTreeMap::new();
    for run in &outline.runs {
        if let Entry::Vacant(vacant) = batches.entry(run.batch) {
            let (offset, payload_bytes) = run.batch;
            // The entry's kind is not checked, because `reassemble` verifies the block's ID.
            let (_, bytes) = journal.read(location.in_same_segment(offset, payload_bytes))?;
            // A malformed batch counts as empty, which makes the reassembly fail.
            vacant.insert(read_batch(bytes.into()).unwrap_or_default());
        }
    }
    Ok(outline.reassemble(&batches))
}

#[cfg(test)]
mod tests;
