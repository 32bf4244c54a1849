//! Fuzzes the journal on a replica's disk: its records and the segment files that hold them.
//!
//! Invariant: opening a journal either fails or returns a contiguous run of the appended entries. The run
//! starts at the first entry unless the first segments were deleted.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
};

use crate::{
    script::FuzzScript,
    seeds::length_prefixed,
    world::{CLUSTER, replica_index},
};
use quorate_consensus::{
    Config, ConsensusHistory, ConsensusRecord, Core, CoreRecovery, HistoryOpenError, Message, ViewTimeouts,
    journal::{Journal, JournalConfig, JournalIdentity},
};
use quorate_cycle::SigningRecord;
use quorate_disk::{Disk, DiskError, SALT_BYTES, Salt};

/// The segment size, small enough that a few entries fill several segments.
const SEGMENT_BYTES: u64 = 512;

/// The maximum number of journal entries that are appended for one fuzz input.
const MAX_ENTRIES: usize = 32;

/// Decodes a sequence of length-prefixed consensus records and application records, as a replica does during
/// recovery.
pub fn fuzz_records(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    drop(open_history(bytes));
    let mut recovery = CoreRecovery::new(core_config());
    while !script.is_exhausted() {
        let entry = script.read_bytes();
        if let Ok(seal) = borsh::from_slice::<SigningRecord>(entry) {
            assert_eq!(
                borsh::to_vec(&seal).expect("writing to memory does not fail"),
                entry,
                "a note has one encoding"
            );
        }
        let Ok(record) = borsh::from_slice::<ConsensusRecord>(entry) else { continue };
        assert_eq!(
            borsh::to_vec(&record).expect("writing to memory does not fail"),
            entry,
            "a record has one encoding"
        );
        if recovery.replay_record(record).is_err() {
            return;
        }
    }
    let mut core = recovery.finish();
    while core.poll_output().is_some() {}
}

/// Appends length-prefixed entries, each of which starts with its kind, and opens the journal as a replica's
/// history. Only this path reads checkpoint records.
fn open_history(bytes: &[u8]) -> Result<Core, HistoryOpenError> {
    let (mut script, files) = (FuzzScript::new(bytes), InMemoryFiles::default());
    let (mut journal, _) = Journal::open(files.clone(), journal_config(), |_| {})?;
    for (kind, payload) in std::iter::from_fn(|| script.read_bytes().split_first()).take(MAX_ENTRIES) {
        let _ = journal.append(*kind, payload).expect("writing to memory does not fail");
    }
    journal.sync().expect("syncing an in-memory file does not fail");
    let (_, mut core, _) = ConsensusHistory::open(files, journal_config(), core_config())?;
    while core.poll_output().is_some() {}
    Ok(core)
}

/// Returns the input for [`open_history`] that holds a batch, and an outline that refers to it. The outline stands
/// for the first block in `records` that has commands.
pub(crate) fn batch_and_outline(records: &[ConsensusRecord]) -> Vec<u8> {
    let with_commands = records.iter().find_map(|record| {
        let ConsensusRecord::Block(block) = record else { return None };
        let commands = block.payload().commands();
        (!commands.is_empty()).then(|| (record, commands.to_vec()))
    });
    let (record, commands) = with_commands.expect("a command was proposed");
    let files = InMemoryFiles::default();
    // Batches may fill only a quarter of a segment.
    let config = JournalConfig { segment_bytes: 16 * SEGMENT_BYTES, ..journal_config() };
    let (mut history, ..) =
        ConsensusHistory::open(files.clone(), config, core_config()).expect("the directory is empty");
    history.write_batches_on_arrival(0);
    history.queue_batch(&Message::Commands(commands));
    history.write_queued_batches().expect("writing to memory does not fail");
    history.append(record).expect("writing to memory does not fail");
    history.sync().expect("syncing an in-memory file does not fail");
    let mut input = Vec::new();
    let reopened = Journal::open(files, config, |entry| {
        input.extend(length_prefixed(&[&[entry.kind], entry.payload].concat()));
    });
    reopened.expect("the journal was just written");
    input
}

fn core_config() -> Config {
    Config {
        committee: Arc::new(CLUSTER.committee().clone()),
        me: replica_index(0),
        key: CLUSTER.replicas[0].clone(),
        times: ViewTimeouts::default(),
        checkpoint_interval: CLUSTER.genesis.parameters.checkpoint_interval,
    }
}

fn journal_config() -> JournalConfig {
    JournalConfig {
        identity: JournalIdentity {
            cluster: CLUSTER.committee().cluster(),
            key: CLUSTER.replicas[0].public().id(),
        },
        salt: Salt::new([7; SALT_BYTES]),
        segment_bytes: SEGMENT_BYTES,
    }
}

/// Writes valid segments, corrupts them as the fuzz input directs, and reopens the journal.
pub fn fuzz_segments(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    let files = InMemoryFiles::default();
    let config = journal_config();
    let mut written = Vec::new();
    let (mut journal, _) =
        Journal::open(files.clone(), config, |_| {}).expect("an empty directory opens as a new journal");
    for _ in 0..script.pick(MAX_ENTRIES) {
        let (kind, length) = (script.read_u8(), usize::from(script.read_u8()));
        let payload = script.take(length).to_vec();
        let _ = journal.append(kind, &payload).expect("writing to memory does not fail");
        if script.read_bool() {
            journal.sync().expect("syncing an in-memory file does not fail");
        }
        written.push((kind, payload));
    }
    drop(journal);
    while !script.is_exhausted() {
        files.mutate(&mut script, "journal");
    }
    let mut shown = Vec::new();
    let opened =
        Journal::open(files.clone(), config, |entry| shown.push((entry.kind, entry.payload.to_vec())));
    if let Ok((_, read)) = opened {
        // The first segments may have been deleted. The journal does not decide whether a history may start
        // there.
        let is_run = if read.first_segment == 1 {
            written.starts_with(&shown)
        } else {
            shown.is_empty() || written.windows(shown.len()).any(|run| run == shown)
        };
        assert!(is_run, "the recovered entries were appended, in that order");
        let mut again = 0;
        let reopened = Journal::open(files, config, |_| again += 1);
        assert!(
            reopened.is_ok() && again == shown.len(),
            "a journal that opened once opens again with as many entries"
        );
    }
}

/// The effect of [`InMemoryFiles::mutate`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A file was overwritten with a copy of another one.
    Replaced,
    Other,
}

/// An in-memory directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct InMemoryFiles(Rc<RefCell<BTreeMap<String, Vec<u8>>>>);

impl InMemoryFiles {
    /// Applies one mutation, which the fuzz input selects, to a file or to the directory.
    /// The names of new files end in `extension`.
    pub(crate) fn mutate(&self, script: &mut FuzzScript<'_>, extension: &str) -> Mutation {
        let mut files = self.0.borrow_mut();
        let names: BTreeSet<String> = files.keys().cloned().collect();
        let Some(name) = names.iter().nth(script.pick(names.len())).cloned() else {
            script.take_rest();
            return Mutation::Other;
        };
        match script.pick(8) {
            0 => drop(files.remove(&name)),
            1 => {
                drop(
                    files.insert(
                        format!("{:016}.{extension}", script.read_u64()),
                        script.read_bytes().to_vec(),
                    ),
                );
            }
            2 => {
                let copied = files.get(&name).cloned().unwrap_or_default();
                let copy = format!("{:016}.{extension}", script.read_u64());
                if copy != name && files.insert(copy, copied).is_some() {
                    return Mutation::Replaced;
                }
            }
            _ => script.mutate(files.entry(name).or_default()),
        }
        Mutation::Other
    }

    fn with_file<T>(&self, name: &str, act: impl FnOnce(&mut Vec<u8>) -> Option<T>) -> Result<T, DiskError> {
        let mut files = self.0.borrow_mut();
        files.get_mut(name).and_then(act).ok_or_else(|| not_found_error(name))
    }
}

fn not_found_error(name: &str) -> DiskError {
    DiskError::Io { name: name.to_owned(), error: "no such file or byte range".to_owned() }
}

impl Disk for InMemoryFiles {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.0.borrow().keys().cloned().collect())
    }

    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        let mut files = self.0.borrow_mut();
        if files.contains_key(name) {
            return Err(DiskError::Io { name: name.to_owned(), error: "the file exists".to_owned() });
        }
        files.insert(name.to_owned(), Vec::new());
        Ok(())
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.with_file(name, |file| {
            file.extend_from_slice(bytes);
            Some(())
        })
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.with_file(name, |_| Some(()))
    }

    fn sync_folder(&mut self) -> Result<(), DiskError> {
        Ok(())
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.with_file(name, |file| Some(file.len() as u64))
    }

    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        self.with_file(name, |file| {
            let from = usize::try_from(offset).ok()?;
            file.get(from..from.checked_add(bytes)?).map(<[u8]>::to_vec)
        })
    }

    fn truncate(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.with_file(name, |file| {
            file.truncate(usize::try_from(bytes).ok()?);
            Some(())
        })
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.borrow_mut().remove(name).map(drop).ok_or_else(|| not_found_error(name))
    }
}

#[cfg(test)]
mod tests {
    use super::open_history;
    use crate::{
        script::FuzzScript,
        seeds::{all_seeds, find_seed},
    };
    use quorate_consensus::{BATCH_ENTRY_KIND, OUTLINE_ENTRY_KIND};
    use quorate_types::Height;

    #[test]
    fn the_outline_seed_holds_a_batch_and_an_outline_and_opens() {
        let seeds = all_seeds();
        let seed = find_seed(&seeds, "records", "outline");
        let mut script = FuzzScript::new(seed);
        assert_eq!([script.read_bytes()[0], script.read_bytes()[0]], [BATCH_ENTRY_KIND, OUTLINE_ENTRY_KIND]);
        open_history(seed).unwrap();
    }

    #[test]
    fn the_checkpoint_seed_opens_at_its_checkpoint() {
        let core = open_history(find_seed(&all_seeds(), "records", "checkpoint")).unwrap();
        assert!(core.committed_height() > Height::ZERO);
    }
}
