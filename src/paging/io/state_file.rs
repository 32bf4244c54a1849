//! The one file in which a sender keeps its open pages, its silences and what each destination has confirmed.
//!
//! The sender's own state is in the same file, so the two cannot disagree after a crash. Invariant: a file that cannot
//! be read or written never stops a page.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, value::RawValue};
use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::task::JoinHandle;

use quorate_paging::{DeliveryState, Incident};
use quorate_runtime::durable::replace_private_file;

const LOG_TARGET: &str = "quorate::pager::state_file";

/// The name of the file in a sender's data directory.
pub const STATE_FILE: &str = "pages";
const VERSION: u32 = 1;

/// How long requests wait for the file to be written. A disk that hangs is a reason to page.
const WRITE_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Contents {
    version: u32,
    /// Whether a restore has put the file here, and the sender has not replaced its state since.
    #[serde(default)]
    is_restored: bool,
    /// Who wrote the file, for a process that fails before it can find that out.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    identity: Value,
    /// It stays text, because a tree of values takes several times the memory for a large fleet.
    sender: Box<RawValue>,
    delivery: DeliveryState,
    /// The page for a process that has exited with an error. It lasts until another one works.
    #[serde(default)]
    exit: Option<Incident>,
}

#[derive(Debug)]
pub struct StateFile {
    path: PathBuf,
    contents: Contents,
    write: Option<JoinHandle<io::Result<()>>>,
    /// Why the latest save has failed.
    pub(crate) error: Option<String>,
}

impl StateFile {
    /// Reads the file in `directory`. If it is missing or damaged, the state is empty.
    #[must_use]
    pub fn read(directory: &Path) -> Self {
        let path = directory.join(STATE_FILE);
        let contents = read_contents(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                keep_unreadable(&path, &error);
            }
            Contents::default()
        });
        Self { path, contents, write: None, error: None }
    }

    /// Marks the file in a restored directory, whose pages may have ended since the backup.
    pub fn mark_as_restored(directory: &Path) -> io::Result<()> {
        let path = directory.join(STATE_FILE);
        let Ok(contents) = read_contents(&path) else { return Ok(()) };
        let restored = Contents { is_restored: true, exit: None, ..contents };
        replace_private_file(&path, &serde_json::to_vec(&restored)?)
    }

    /// Gives the sender in the directory `to`, which must not be running, the silences of the one in `from`.
    pub fn copy_silences(from: &Path, to: &Path) -> io::Result<()> {
        // A sender also starts with an empty state if its file is missing or damaged.
        let source = read_contents(&from.join(STATE_FILE)).unwrap_or_default();
        let mut contents = Contents { version: VERSION, ..Self::read(to).contents };
        if !contents.delivery.take_silences_from(source.delivery) {
            return Ok(());
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(to)?;
        replace_private_file(&to.join(STATE_FILE), &serde_json::to_vec(&contents)?)
    }

    #[must_use]
    pub const fn is_restored(&self) -> bool {
        self.contents.is_restored
    }

    /// Returns the sender's own state, unless there is none or it cannot be read.
    #[must_use]
    pub fn sender_state<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(self.contents.sender.get())
            .inspect_err(|error| keep_unreadable(&self.path, error))
            .ok()?
    }

    #[must_use]
    pub fn identity<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(&self.contents.identity).ok()
    }

    /// Sets the identity that the next save stores.
    pub fn set_identity(&mut self, identity: &impl Serialize) {
        self.contents.identity = serde_json::to_value(identity).unwrap_or_default();
    }

    pub(crate) fn exit(&self) -> Option<Incident> {
        self.contents.exit.clone()
    }

    pub(crate) fn take_delivery_state(&mut self) -> DeliveryState {
        std::mem::take(&mut self.contents.delivery)
    }

    /// Replaces the file, and returns whether the write succeeded in time. `sender` is the sender's new
    /// state, or `None` to keep the stored one.
    pub(crate) async fn save(
        &mut self,
        sender: Option<Box<RawValue>>,
        delivery: DeliveryState,
        exit: Option<Incident>,
    ) -> bool {
        // A process that fails to start saves only its exit, and the sender's state is still the backup's.
        let is_restored = self.is_restored() && sender.is_none();
        let sender = sender.unwrap_or_else(|| std::mem::take(&mut self.contents.sender));
        let identity = self.contents.identity.take();
        self.contents = Contents { version: VERSION, is_restored, identity, sender, delivery, exit };
        // Start no write while an earlier one hangs: that could finish last, and restore old contents.
        if self.write.as_ref().is_some_and(|write| !write.is_finished()) {
            return false;
        }
        let bytes = serde_json::to_vec(&self.contents).expect("maps with text keys are valid JSON");
        let path = self.path.clone();
        let write =
            self.write.insert(tokio::task::spawn_blocking(move || replace_private_file(&path, &bytes)));
        let Ok(Ok(result)) = tokio::time::timeout(WRITE_WAIT, write).await else { return false };
        // Log only the first failure in a row.
        if let Err(error) = &result
            && self.error.is_none()
        {
            tracing::warn!(
                target: LOG_TARGET, path = %self.path.display(), %error,
                "cannot save this file, so a restart may repeat pages, leave them open or lose silences"
            );
        }
        self.error = result.as_ref().err().map(|error| format!("{}: {error}", self.path.display()));
        result.is_ok()
    }
}

/// Copies the file, because a later release may have written it, and the first save replaces it.
fn keep_unreadable(path: &Path, error: &dyn std::error::Error) {
    drop(fs::copy(path, path.with_extension("unreadable")));
    tracing::warn!(
        target: LOG_TARGET, path = %path.display(), %error,
        "cannot read all of this file, so silences may be lost, and open pages are sent again or stay open"
    );
}

fn read_contents(path: &Path) -> io::Result<Contents> {
    parse_contents(&fs::read(path)?)
}

/// Returns the sender's state and the delivery state in a file's contents. It is for the fuzz target.
pub fn parse_state_file(bytes: &[u8]) -> io::Result<(Value, DeliveryState)> {
    let contents = parse_contents(bytes)?;
    Ok((serde_json::from_str(contents.sender.get())?, contents.delivery))
}

fn parse_contents(bytes: &[u8]) -> io::Result<Contents> {
    let contents: Contents = serde_json::from_slice(bytes)?;
    if contents.version != VERSION {
        return Err(io::Error::other(format!("its format {} is from a later release", contents.version)));
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use super::{DeliveryState, StateFile, Value};
    use serde_json::value::to_raw_value;

    #[tokio::test]
    async fn a_file_counts_as_restored_until_the_sender_replaces_its_state() {
        let directory = tempfile::tempdir().unwrap();
        let save = async |sender| {
            let mut file = StateFile::read(directory.path());
            file.save(sender, DeliveryState::default(), None).await;
            file.is_restored()
        };
        assert!(!save(to_raw_value("in the backup").ok()).await);
        StateFile::mark_as_restored(directory.path()).unwrap();
        assert!(save(None).await);
        assert!(!save(to_raw_value("new").ok()).await);
    }

    #[tokio::test]
    async fn a_copy_is_kept_only_if_the_state_of_the_sender_exists_and_cannot_be_read() {
        for (sender, is_kept) in
            [(None, false), (Some(Value::from(7)), false), (Some(Value::from("text")), true)]
        {
            let directory = tempfile::tempdir().unwrap();
            let text = sender.as_ref().map(|sender| to_raw_value(sender).unwrap());
            StateFile::read(directory.path()).save(text, DeliveryState::default(), None).await;
            let state = StateFile::read(directory.path()).sender_state::<u64>();
            assert_eq!(state, sender.and_then(|sender| sender.as_u64()));
            assert_eq!(directory.path().join("pages.unreadable").exists(), is_kept);
        }
    }
}
