//! A list of names that the list of problems needs after a restart, with one name on each line.
//!
//! Invariant: the file is only a hint. Without it, a problem pages later or stays a warning.

use std::{fs, path::PathBuf};
use tokio::task::JoinHandle;

use quorate_runtime::durable::replace_file;

const LOG_TARGET: &str = "quorate::replica::control::names_file";

#[derive(Debug)]
pub(super) struct NamesFile {
    path: PathBuf,
    text: String,
    write: Option<JoinHandle<()>>,
}

impl NamesFile {
    pub(super) fn read(path: PathBuf) -> Self {
        Self { text: fs::read_to_string(&path).unwrap_or_default(), path, write: None }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.text.lines()
    }

    /// Writes the file in the background if the names have changed. It does nothing during an earlier write, which
    /// could otherwise finish last, so call it regularly.
    pub(super) fn save<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let text = String::from_iter(names.flat_map(|name| [name, "\n"]));
        if text == self.text || self.write.as_ref().is_some_and(|write| !write.is_finished()) {
            return;
        }
        self.text.clone_from(&text);
        let path = self.path.clone();
        self.write = Some(tokio::task::spawn_blocking(move || {
            if let Err(error) = replace_file(&path, text.as_bytes()) {
                tracing::warn!(target: LOG_TARGET, path = %path.display(), %error, "cannot save this file, so some problems may not page after a restart");
            }
        }));
    }
}
