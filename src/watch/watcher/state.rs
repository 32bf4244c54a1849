//! What a watcher stores: its part of the pager's file, in a directory that it has to itself.
//!
//! Invariant: the state of one engine is never used for another.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{LOG_TARGET, StartError};
use crate::{
    config::EngineName, fleet::FleetMemory, history::History, incidents::Incidents, resumes::Resumes,
};
use quorate_api::watcher::URL_FILE;
use quorate_disk::FileLock;
use quorate_engines::reader::Connector;
use quorate_pager::{STATE_FILE, StateFile, host_name};
use quorate_runtime::{clock::wall_clock, durable::replace_private_file};
use quorate_types::Digest;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WatchState {
    /// The start of the keys of this watcher's pages. It is stored, because a container's host name changes.
    pub(super) sender_id: String,
    pub(super) engines: BTreeMap<String, EngineMemory>,
    #[serde(default)]
    pub(super) history: History,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct EngineMemory {
    pub(super) url: String,
    pub(super) namespace: Option<String>,
    pub(super) fleet: FleetMemory,
    pub(super) incidents: Incidents,
    #[serde(default)]
    pub(super) resumes: Resumes,
}

impl EngineMemory {
    fn new(connector: &Connector) -> Self {
        let namespace = connector.namespace().map(str::to_owned);
        Self { url: connector.url().to_owned(), namespace, ..Self::default() }
    }
}

impl WatchState {
    /// Reads the stored state, or creates an empty one. The state of an engine whose URL or namespace has
    /// changed is dropped, because it describes another installation.
    pub(super) fn read(directory: &Path, engines: &[(EngineName, Connector)]) -> (StateFile, Self) {
        let file = StateFile::read(directory);
        let mut state = file.sender_state::<Self>().map_or_else(
            || Self::create(directory, engines),
            |stored| stored.without_changed_engines(engines),
        );
        if file.is_restored() {
            for memory in state.engines.values_mut() {
                memory.incidents.mark_as_restored();
            }
            // Record when the backup was restored, so that no policy acts on earlier failures. A restore
            // often comes with a new URL, so this includes the engines without a stored state.
            for (name, connector) in engines {
                let memory =
                    state.engines.entry(name.to_string()).or_insert_with(|| EngineMemory::new(connector));
                memory.resumes.restored_at = wall_clock();
            }
        }
        (file, state)
    }

    fn create(directory: &Path, engines: &[(EngineName, Connector)]) -> Self {
        let path = directory.join(STATE_FILE);
        tracing::info!(
            target: LOG_TARGET, path = %path.display(),
            "no usable state was found, so this is a first start: one summary will list what is already broken; \
             if a watcher has run here before and left pages open, resolve those by hand"
        );
        let first_engine = engines.first().map(|(_, connector)| (connector.url(), connector.namespace()));
        let sender_id = derive_sender_id(&path, first_engine);
        Self { sender_id, engines: BTreeMap::new(), history: History::default() }
    }

    fn without_changed_engines(mut self, engines: &[(EngineName, Connector)]) -> Self {
        for (name, connector) in engines {
            let name = name.to_string();
            let is_same = |memory: &EngineMemory| {
                memory.url == connector.url() && memory.namespace.as_deref() == connector.namespace()
            };
            if !self.engines.get(&name).is_some_and(is_same) {
                tracing::info!(target: LOG_TARGET, engine = name, "this engine, its URL or its namespace is new, so one summary will list what is already broken");
                self.engines.remove(&name);
            }
        }
        self
    }
}

/// Returns the ID of a watcher without a stored state. `first_engine` is a URL and a namespace.
///
/// The ID must differ between watchers, so that one cannot end another's pages. It is not random, so that a
/// watcher that has lost its state keeps its keys.
fn derive_sender_id(state_file: &Path, first_engine: Option<(&str, Option<&str>)>) -> String {
    // The lock keeps two watchers on one host from sharing an absolute path, but they can share a relative one.
    let path = std::path::absolute(state_file).unwrap_or_else(|_| state_file.to_owned());
    let identity = format!("{:?} {} {first_engine:?}", host_name(), path.display());
    format!("quorate/watch/{:.8}", Digest::of(identity.as_bytes()).to_string())
}

/// A watcher's state directory, which stays locked until this value is dropped.
#[derive(Debug)]
pub(super) struct StateDirectory {
    path: PathBuf,
    /// It is `None` while the disk is too full to create the lock file.
    lock: Option<FileLock>,
}

impl StateDirectory {
    /// Creates and locks the directory. On a full disk, that is left to [`Self::register`].
    pub(super) fn open(path: &Path) -> Result<Self, StartError> {
        let lock = match lock(path) {
            Ok(lock) => Some(lock),
            Err(StartError::StateDirectory { source, .. })
                if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                None
            }
            Err(error) => return Err(error),
        };
        Ok(Self { path: path.to_owned(), lock })
    }

    /// Takes the lock and stores the `url` at which commands find this watcher, unless that is already done.
    pub(super) fn register(&mut self, url: &str) -> Result<(), StartError> {
        if self.lock.is_none() {
            self.lock = Some(lock(&self.path)?);
        }
        let file = self.path.join(URL_FILE);
        if fs::read(&file).is_ok_and(|stored| stored == url.as_bytes()) {
            return Ok(());
        }
        replace_private_file(&file, url.as_bytes())
            .map_err(|source| StartError::StateDirectory { path: self.path.clone(), source })
    }
}

/// Creates the directory if needed, checks that it can be written, and keeps other processes out of it.
fn lock(directory: &Path) -> Result<FileLock, StartError> {
    let acquire = || -> io::Result<_> {
        fs::create_dir_all(directory)?;
        let file = File::options()
            .create(true)
            .write(true)
            .truncate(false)
            .open(directory.join(quorate_disk::LOCK_FILE))?;
        FileLock::try_acquire(&file)
    };
    let lock =
        acquire().map_err(|source| StartError::StateDirectory { path: directory.to_owned(), source })?;
    lock.ok_or_else(|| StartError::InUse(directory.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Read as _, path::Path};

    use flate2::read::GzDecoder;
    use serde_json::{Value, json};
    use tempfile::TempDir;

    use super::{STATE_FILE, StateFile, WatchState, derive_sender_id};
    use quorate_explain::problems::PagingMemory;
    use quorate_paging::DeliveryState;

    /// Fails unless `read` has every value of `stored`. A later version may add fields.
    fn assert_has_all(read: &Value, stored: &Value, place: &str) {
        match (stored, read) {
            (Value::Object(fields), _) => {
                for (key, value) in fields {
                    let place = format!("{place}.{key}");
                    assert_has_all(read.get(key).expect(&place), value, &place);
                }
            }
            (Value::Array(items), Value::Array(read)) if items.len() == read.len() => {
                for (item, read) in items.iter().zip(read) {
                    assert_has_all(read, item, place);
                }
            }
            _ => assert_eq!(read, stored, "{place}"),
        }
    }

    /// Unpacks a state file of a release into a new directory. Also returns its content.
    fn unpack_released(name: &str) -> (TempDir, Value) {
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/released/0.4.0");
        let compressed = fs::read(released.join(format!("{name}.pages.gz"))).unwrap();
        let mut bytes = Vec::new();
        GzDecoder::new(&compressed[..]).read_to_end(&mut bytes).unwrap();
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(STATE_FILE), &bytes).unwrap();
        (directory, serde_json::from_slice(&bytes).unwrap())
    }

    #[test]
    fn the_state_that_a_release_stored_is_read_whole() {
        for name in
            ["airflow", "remedies", "dagster", "prefect", "temporal", "kubernetes", "argo", "silenced"]
        {
            let (directory, stored) = unpack_released(name);
            let (_, state) = WatchState::read(directory.path(), &[]);
            assert_has_all(&json!(state), &stored["sender"], name);
            let delivery: DeliveryState = serde_json::from_value(stored["delivery"].clone()).unwrap();
            assert_has_all(&json!(delivery), &stored["delivery"], name);
        }
    }

    #[test]
    fn the_pages_that_a_released_replica_stored_are_read_whole() {
        let (directory, stored) = unpack_released("replica");
        let file = StateFile::read(directory.path());
        assert_has_all(&json!(file.sender_state::<PagingMemory>()), &stored["sender"], "replica");
    }

    #[test]
    fn the_sender_id_depends_on_the_working_directory_and_the_namespace() {
        let id = |path: &Path, namespace| derive_sender_id(path, Some(("http://temporal", Some(namespace))));
        let relative = Path::new("state/pages");
        let here = std::env::current_dir().unwrap().join(relative);
        assert_eq!(id(relative, "prod"), id(&here, "prod"));
        assert_ne!(id(relative, "prod"), id(&Path::new("/elsewhere").join(relative), "prod"));
        assert_ne!(id(relative, "prod"), id(relative, "staging"));
    }
}
