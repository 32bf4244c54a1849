//! An in-memory disk that can simulate every crash that the contract of [`Disk`] allows.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use crate::{Disk, DiskError};

/// A handle to an in-memory disk. Clones share the same disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Rc<RefCell<MemoryDiskState>>);

#[derive(Debug, Default)]
struct MemoryDiskState {
    files: BTreeMap<String, MemoryFile>,
    durable_names: BTreeSet<String>,
    /// The removed files whose removal is not durable yet.
    removed: BTreeMap<String, MemoryFile>,
    /// The number of operations that succeed before one fails, or `None` if no failure is scheduled.
    fails_after: Option<usize>,
    /// Whether every file removal fails.
    fails_removals: bool,
    /// The number of operations performed so far.
    operations: usize,
}

#[derive(Clone, Debug, Default)]
struct MemoryFile {
    bytes: Vec<u8>,
    /// The file's contents as of the last sync.
    durable: Vec<u8>,
}

/// The effect of a crash on bytes that were appended but not synced.
#[derive(Clone, Copy, Debug)]
pub enum UnsyncedDataLoss {
    /// Only this many of the unsynced bytes survive.
    Prefix(usize),
    /// The file keeps its length, but this range of the unsynced bytes is zeroed.
    Zeroed { from: usize, to: usize },
}

impl MemoryDisk {
    /// Simulates a power failure. `unsynced` determines what happens to data that is not durable.
    pub fn crash(&self, unsynced: UnsyncedDataLoss) {
        let mut state = self.0.borrow_mut();
        state.fails_after = None;
        let MemoryDiskState { files, durable_names, removed, .. } = &mut *state;
        files.retain(|name, _| durable_names.contains(name));
        // A removal that was not synced may not have happened.
        files.append(removed);
        for file in files.values_mut() {
            let synced = file.durable.len().min(file.bytes.len());
            match unsynced {
                UnsyncedDataLoss::Prefix(kept) => file.bytes.truncate(synced.saturating_add(kept)),
                UnsyncedDataLoss::Zeroed { from, to } => {
                    let end = file.bytes.len();
                    file.bytes[(synced + from).min(end)..(synced + to).min(end)].fill(0);
                }
            }
            assert!(file.bytes.starts_with(&file.durable), "a crash must preserve durable data");
            file.durable.clone_from(&file.bytes);
        }
    }

    pub fn fail_after(&self, operations: usize) {
        self.0.borrow_mut().fails_after = Some(operations);
    }

    /// Sets whether every file removal fails.
    pub fn set_removals_fail(&self, keeps_all: bool) {
        self.0.borrow_mut().fails_removals = keeps_all;
    }

    /// Returns the number of operations performed so far.
    pub fn operation_count(&self) -> usize {
        self.0.borrow().operations
    }

    pub fn unsynced_byte_count(&self, name: &str) -> usize {
        let state = self.0.borrow();
        state.files[name].bytes.len() - state.files[name].durable.len()
    }

    pub fn file_names(&self) -> Vec<String> {
        self.0.borrow().files.keys().cloned().collect()
    }

    /// Returns the names of the journal's segments, in order.
    pub fn segments(&self) -> Vec<String> {
        self.file_names().into_iter().filter(|name| name.ends_with(".journal")).collect()
    }

    pub fn file_contents(&self, name: &str) -> Vec<u8> {
        self.0.borrow().files[name].bytes.clone()
    }

    /// Overwrites a file directly, bypassing the journal.
    pub fn overwrite_file(&self, name: &str, bytes: Vec<u8>) {
        let mut state = self.0.borrow_mut();
        state.durable_names.insert(name.to_owned());
        state.files.insert(name.to_owned(), MemoryFile { durable: bytes.clone(), bytes });
    }

    pub fn delete(&self, name: &str) {
        self.0.borrow_mut().files.remove(name);
    }

    /// Returns an independent disk with the same contents.
    pub fn copy(&self) -> Self {
        let state = self.0.borrow();
        Self(Rc::new(RefCell::new(MemoryDiskState {
            files: state.files.clone(),
            durable_names: state.durable_names.clone(),
            removed: state.removed.clone(),
            fails_after: None,
            fails_removals: false,
            operations: state.operations,
        })))
    }

    fn run_operation<T>(
        &self,
        name: &str,
        change: impl FnOnce(&mut MemoryDiskState) -> Option<T>,
    ) -> Result<T, DiskError> {
        let mut state = self.0.borrow_mut();
        state.operations += 1;
        if let Some(left) = &mut state.fails_after {
            if *left == 0 {
                // Fail only once. Later operations succeed, but callers must still not trust the disk.
                state.fails_after = None;
                return Err(DiskError::Full { name: name.to_owned() });
            }
            *left -= 1;
        }
        change(&mut state)
            .ok_or_else(|| DiskError::Io { name: name.to_owned(), error: "impossible".to_owned() })
    }
}

impl Disk for MemoryDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.file_names())
    }

    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        self.run_operation(name, |state| {
            let new = !state.files.contains_key(name);
            state.files.entry(name.to_owned()).or_default();
            new.then_some(())
        })
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.run_operation(name, |state| {
            state.files.get_mut(name)?.bytes.extend_from_slice(bytes);
            Some(())
        })
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.run_operation(name, |state| {
            let file = state.files.get_mut(name)?;
            file.durable.clone_from(&file.bytes);
            Some(())
        })
    }

    fn sync_folder(&mut self) -> Result<(), DiskError> {
        self.run_operation("", |state| {
            state.durable_names = state.files.keys().cloned().collect();
            state.removed.clear();
            Some(())
        })
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.run_operation(name, |state| Some(state.files.get(name)?.bytes.len() as u64))
    }

    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        self.run_operation(name, |state| {
            let from = usize::try_from(offset).ok()?;
            state.files.get(name)?.bytes.get(from..from.checked_add(bytes)?).map(<[u8]>::to_vec)
        })
    }

    fn truncate(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.run_operation(name, |state| {
            let file = state.files.get_mut(name)?;
            let length = usize::try_from(bytes).ok().filter(|length| *length <= file.bytes.len())?;
            file.bytes.truncate(length);
            file.durable.truncate(length);
            Some(())
        })
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.run_operation(name, |state| {
            let removed = if state.fails_removals { None } else { state.files.remove(name) }?;
            if state.durable_names.contains(name) {
                state.removed.insert(name.to_owned(), removed);
            }
            Some(())
        })
    }
}
