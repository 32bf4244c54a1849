//! Keeps the names of the sources that export periodically across restarts, so that a source that does not return is
//! distinguished from one that has no events to report.
//!
//! Invariant: the file is only a hint. Without it, a silent source is a warning instead of a page.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_explain::problems::InputActivity;
use quorate_runtime::durable::replace_file;
use quorate_types::SourceId;

const LOG_TARGET: &str = "quorate::replica::control::steady_sources";

#[derive(Debug)]
pub(super) struct SteadySourcesFile {
    path: PathBuf,
    saved: usize,
}

impl SteadySourcesFile {
    pub(super) fn read(directory: &Path) -> (Self, Vec<SourceId>) {
        let path = directory.join("steady-sources");
        let text = fs::read_to_string(&path).unwrap_or_default();
        let sources = Vec::from_iter(text.lines().filter_map(|name| SourceId::new(name).ok()));
        (Self { path, saved: sources.len() }, sources)
    }

    /// Writes the file in the background if a source has become steady.
    pub(super) fn save(&mut self, inputs: &InputActivity) {
        let count = inputs.steady_sources().count();
        if std::mem::replace(&mut self.saved, count) == count {
            return;
        }
        let text = String::from_iter(inputs.steady_sources().flat_map(|source| [source.as_str(), "\n"]));
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = replace_file(&path, text.as_bytes()) {
                tracing::warn!(target: LOG_TARGET, path = %path.display(), %error, "cannot save which sources export periodically");
            }
        });
    }
}
