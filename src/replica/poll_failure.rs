//! The file through which `quorate up` passes the errors of its newest poll to its replica.
//!
//! A file needs no credentials, and works while the replica refuses the poller's samples. Invariant: it exists only
//! while polls fail, or after the poller has exited.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub use quorate_explain::problems::PollFailure;
use quorate_runtime::durable::replace_private_file;

#[derive(Debug)]
pub struct PollFailureFile(PathBuf);

impl PollFailureFile {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        // A backup leaves out files with an extension.
        Self(data_dir.join("poll-failure.json"))
    }

    /// Stores the failure, or removes the file if there is none.
    pub fn write(&self, failure: Option<&PollFailure>) -> io::Result<()> {
        match failure {
            Some(failure) => replace_private_file(&self.0, &serde_json::to_vec(failure)?),
            None if self.0.exists() => fs::remove_file(&self.0),
            None => Ok(()),
        }
    }

    pub(crate) fn read(&self) -> Option<PollFailure> {
        serde_json::from_slice(&fs::read(&self.0).ok()?).ok()
    }
}
