//! An in-memory disk that simulates every crash outcome that the [`Disk`] contract allows, chosen by a seeded
//! random stream.
//!
//! On request it also fails operations, fills up, corrupts data or rolls back to an older copy. Invariant:
//! unless it is corrupted or rolled back, a crash preserves the synced bytes of every file whose directory
//! entry was synced.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use crate::rng::Stream;
use quorate_disk::{Disk, DiskError};

/// A handle to a simulated disk. Clones share the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk(Rc<RefCell<SimDiskState>>);

#[derive(Debug)]
struct SimDiskState {
    files: BTreeMap<String, SimFile>,
    durable_names: BTreeSet<String>,
    /// Removed files whose removal has not been synced.
    removed: BTreeMap<String, SimFile>,
    /// Whether the next sync fails.
    next_sync_fails: bool,
    /// Whether the disk is full.
    full: bool,
    /// Whether an injected failure has occurred since the last crash.
    has_failed: bool,
    /// A backup of the durable files, for a later rollback.
    backup: Option<BTreeMap<String, SimFile>>,
    /// The number of injected failures and crash outcomes, by name.
    fault_counts: BTreeMap<&'static str, u64>,
    stream: Stream,
}

#[derive(Clone, Debug, Default)]
struct SimFile {
    bytes: Vec<u8>,
    /// The number of bytes that are synced.
    synced: usize,
    /// Synced bytes removed by a truncation that has not been synced.
    cut: Vec<u8>,
    /// Whether a sync failed. The OS then drops the unwritten data, and later syncs succeed without writing
    /// it.
    dropped: bool,
}

/// The way in which a replica crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed. The OS keeps all appended data.
    Process,
    /// Power is lost. Unsynced data may be lost or torn.
    Power,
}

impl SimDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new(stream: Stream) -> Self {
        Self(Rc::new(RefCell::new(SimDiskState {
            files: BTreeMap::new(),
            durable_names: BTreeSet::new(),
            removed: BTreeMap::new(),
            next_sync_fails: false,
            full: false,
            has_failed: false,
            backup: None,
            fault_counts: BTreeMap::new(),
            stream,
        })))
    }

    /// Makes the next sync fail. Later syncs of that file succeed but persist nothing.
    pub fn fail_next_sync(&self) {
        self.0.borrow_mut().next_sync_fails = true;
    }

    /// Sets whether the disk is full.
    pub fn set_full(&self, full: bool) {
        self.0.borrow_mut().full = full;
    }

    /// Clears all injected faults.
    pub fn clear_faults(&self) {
        let mut state = self.0.borrow_mut();
        (state.full, state.next_sync_fails) = (false, false);
    }

    /// Returns whether an injected failure has occurred since the last crash.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.0.borrow().has_failed
    }

    /// Returns how often a sync failed, the disk was full, or an unsynced write was lost or torn.
    #[must_use]
    pub fn fault_counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.borrow().fault_counts.clone()
    }

    /// Takes a backup of the data that is durable now.
    pub fn take_backup(&self) {
        let mut state = self.0.borrow_mut();
        let durable = state.files.iter().filter(|(name, _)| state.durable_names.contains(*name));
        let copy = durable
            .map(|(name, file)| {
                let bytes = file.bytes[..file.synced].to_vec();
                (name.clone(), SimFile { synced: bytes.len(), bytes, ..SimFile::default() })
            })
            .collect();
        state.backup = Some(copy);
    }

    /// Rolls the disk back to the backup, if there is one. The replica must be down.
    pub fn restore_backup(&self) {
        let mut state = self.0.borrow_mut();
        if let Some(copy) = state.backup.clone() {
            state.durable_names = copy.keys().cloned().collect();
            state.files = copy;
            state.removed.clear();
        }
    }

    /// Flips one random bit on the disk. The replica must be down.
    pub fn flip_random_bit(&self) {
        let SimDiskState { files, stream, .. } = &mut *self.0.borrow_mut();
        let bytes: usize = files.values().map(|file| file.bytes.len()).sum();
        if bytes == 0 {
            return;
        }
        let mut index = stream.index(bytes);
        for file in files.values_mut() {
            if let Some(byte) = file.bytes.get_mut(index) {
                *byte ^= 1 << stream.below(8);
                return;
            }
            index -= file.bytes.len();
        }
    }

    /// Simulates a crash. Returns whether any unsynced data was lost or torn.
    pub fn crash(&self, crash: Crash) -> bool {
        let mut state = self.0.borrow_mut();
        state.has_failed = false;
        match crash {
            Crash::Process => state.discard_unwritten_data(),
            Crash::Power => state.lose_power(),
        }
    }

    /// Returns whether `bytes` occur in the data that would survive a crash now. Searches from the end, where
    /// new data is.
    #[must_use]
    pub fn contains_synced_bytes(&self, bytes: &[u8]) -> bool {
        self.has_synced_file_with(&[bytes])
    }

    /// Returns whether one file holds all of these byte strings durably.
    #[must_use]
    pub fn has_synced_file_with(&self, parts: &[&[u8]]) -> bool {
        let state = self.0.borrow();
        let durable = state.files.iter().rev().filter(|(name, _)| state.durable_names.contains(*name));
        durable
            .map(|(_, file)| &file.bytes[..file.synced])
            .any(|synced| parts.iter().all(|part| contains_bytes(synced, part)))
    }

    fn with_state<T>(
        &self,
        name: &str,
        work: impl FnOnce(&mut SimDiskState) -> Option<T>,
    ) -> Result<T, DiskError> {
        work(&mut self.0.borrow_mut())
            .ok_or_else(|| DiskError::Io { name: name.to_owned(), error: "no such file or range".to_owned() })
    }
}

/// Returns whether `part` occurs in `whole`, searching from the end.
fn contains_bytes(whole: &[u8], part: &[u8]) -> bool {
    let Some(first) = part.first() else { return true };
    let Some(last_start) = whole.len().checked_sub(part.len()) else { return false };
    (0..=last_start).rev().any(|at| whole[at] == *first && whole[at..].starts_with(part))
}

impl SimDiskState {
    /// Discards data left in memory by a failed sync, because a restarted process reads what is on the disk.
    fn discard_unwritten_data(&mut self) -> bool {
        let Self { files, fault_counts, stream, .. } = self;
        let mut lost = false;
        for file in files.values_mut().filter(|file| file.dropped) {
            lost |= file.synced < file.bytes.len();
            file.tear_unsynced_bytes(fault_counts, stream);
        }
        lost
    }

    /// Fails an append to a full disk, after writing a random prefix of the data.
    fn append_when_full(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let fits = self.stream.index(bytes.len() + 1);
        if let Some(file) = self.files.get_mut(name) {
            file.bytes.extend_from_slice(&bytes[..fits]);
        }
        self.inject_failure(name, true)
    }

    fn inject_failure<T>(&mut self, name: &str, full: bool) -> Result<T, DiskError> {
        self.has_failed = true;
        *self.fault_counts.entry(if full { "disk full" } else { "sync failed" }).or_default() += 1;
        let name = name.to_owned();
        if full {
            Err(DiskError::Full { name })
        } else {
            Err(DiskError::Io { name, error: "failed".to_owned() })
        }
    }

    fn lose_power(&mut self) -> bool {
        let Self { files, durable_names, removed, fault_counts, stream, .. } = self;
        let mut lost = false;
        for (name, file) in std::mem::take(removed) {
            if durable_names.contains(&name) && stream.chance(500) {
                files.insert(name, file);
            }
        }
        files.retain(|name, _| {
            let kept = durable_names.contains(name) || stream.chance(300);
            lost |= !kept;
            kept
        });
        for file in files.values_mut() {
            lost |= file.synced < file.bytes.len() || !file.cut.is_empty();
            file.tear_unsynced_bytes(fault_counts, stream);
        }
        *durable_names = files.keys().cloned().collect();
        lost
    }
}

impl SimFile {
    /// Simulates a torn write: keeps some, all or none of the file's unsynced bytes, and may corrupt those
    /// that it keeps.
    fn tear_unsynced_bytes(&mut self, met: &mut BTreeMap<&'static str, u64>, stream: &mut Stream) {
        let cut = std::mem::take(&mut self.cut);
        if !cut.is_empty() && stream.chance(500) {
            self.bytes.truncate(self.synced);
            self.bytes.extend_from_slice(&cut);
        }
        let unsynced = self.bytes.len() - self.synced;
        if unsynced > 0 {
            let index = |stream: &mut Stream| self.synced + stream.index(unsynced + 1);
            let torn = stream.below(4);
            *met.entry(if torn == 0 { "unsynced write lost" } else { "unsynced write torn" }).or_default() +=
                1;
            match torn {
                0 => self.bytes.truncate(self.synced),
                1 | 2 => {
                    let kept = index(stream);
                    self.bytes.truncate(kept);
                }
                _ => {
                    let (one, other) = (index(stream), index(stream));
                    let filler = if stream.chance(500) { 0 } else { 0xa5 };
                    self.bytes[one.min(other)..one.max(other)].fill(filler);
                }
            }
        }
        self.synced = self.bytes.len();
        self.dropped = false;
    }
}

impl Disk for SimDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.0.borrow().files.keys().cloned().collect())
    }

    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        if self.0.borrow().full {
            return self.0.borrow_mut().inject_failure(name, true);
        }
        self.with_state(name, |state| {
            let new = !state.files.contains_key(name);
            state.files.entry(name.to_owned()).or_default();
            new.then_some(())
        })
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        if self.0.borrow().full {
            return self.0.borrow_mut().append_when_full(name, bytes);
        }
        self.with_state(name, |state| {
            state.files.get_mut(name)?.bytes.extend_from_slice(bytes);
            Some(())
        })
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let fails = std::mem::take(&mut self.0.borrow_mut().next_sync_fails);
        self.with_state(name, |state| {
            let file = state.files.get_mut(name)?;
            file.dropped |= fails;
            if !file.dropped {
                file.synced = file.bytes.len();
                file.cut.clear();
            }
            Some(())
        })?;
        if fails { self.0.borrow_mut().inject_failure(name, false) } else { Ok(()) }
    }

    fn sync_folder(&mut self) -> Result<(), DiskError> {
        self.with_state("", |state| {
            state.durable_names = state.files.keys().cloned().collect();
            state.removed.clear();
            Some(())
        })
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.with_state(name, |state| Some(state.files.get(name)?.bytes.len() as u64))
    }

    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        self.with_state(name, |state| {
            let from = usize::try_from(offset).ok()?;
            state.files.get(name)?.bytes.get(from..from.checked_add(bytes)?).map(<[u8]>::to_vec)
        })
    }

    fn truncate(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.with_state(name, |state| {
            let file = state.files.get_mut(name)?;
            let length = usize::try_from(bytes).ok().filter(|length| *length <= file.bytes.len())?;
            if length < file.synced {
                let cut = file.bytes[length..file.synced].to_vec();
                file.cut.splice(0..0, cut);
                file.synced = length;
            }
            file.bytes.truncate(length);
            Some(())
        })
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.with_state(name, |state| {
            let file = state.files.remove(name)?;
            state.removed.insert(name.to_owned(), file);
            Some(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Crash, SimDisk};
    use crate::rng::{Cause, Stream};
    use quorate_disk::Disk as _;

    #[test]
    fn a_crash_keeps_what_was_synced_and_sometimes_loses_or_tears_the_rest() {
        let (mut lost, mut kept, mut changed) = (0, 0, 0);
        for seed in 0..200 {
            let mut disk = SimDisk::new(Stream::new(seed, Cause::Disk, 0));
            disk.create("a").expect("the file is new");
            disk.append("a", b"synced").expect("the file exists");
            disk.sync("a").expect("the file exists");
            disk.sync_folder().expect("the directory syncs");
            disk.append("a", b"unsynced").expect("the file exists");
            assert!(disk.contains_synced_bytes(b"synced"));
            assert!(!disk.contains_synced_bytes(b"dun"), "seed {seed}");
            disk.crash(Crash::Power);
            let length = usize::try_from(disk.len("a").expect("its name was synced")).expect("short");
            let bytes = disk.read("a", 0, length).expect("the range is within the file");
            assert!(bytes.starts_with(b"synced"), "seed {seed}");
            lost += usize::from(bytes.len() < 14);
            kept += usize::from(bytes == b"syncedunsynced");
            changed += usize::from(bytes.len() == 14 && bytes != b"syncedunsynced");
        }
        assert!(lost > 20 && kept > 5 && changed > 10, "{lost} lost, {kept} kept, {changed} changed");
    }
}
