//! Keeps the stored height on disk while the database fails, so that a restart or a new epoch does not reset its lag.
//!
//! Invariant: the file never decides what is stored. Postgres reports the height again when it returns.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_types::Height;

const LOG_TARGET: &str = "quorate::replica::storing::outage";

#[derive(Clone, Debug)]
pub(crate) struct OutageFile(PathBuf);

impl OutageFile {
    pub(crate) fn in_directory(directory: &Path) -> Self {
        Self(directory.join("database-outage"))
    }

    /// Returns the height to assume until Postgres responds. `journal` is the journal's height.
    pub(super) fn stored_height(&self, journal: Height) -> Height {
        let stored = fs::read_to_string(&self.0).ok().and_then(|text| text.trim().parse().ok());
        stored.map_or(journal, Height::new).min(journal)
    }

    pub(super) fn begin(&self, stored: Height) {
        if let Err(error) = fs::write(&self.0, stored.number().to_string()) {
            tracing::warn!(target: LOG_TARGET, path = %self.0.display(), %error, "cannot save the database's height");
        }
    }

    pub(super) fn end(&self) {
        // A leftover file only overstates the lag until Postgres responds.
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Height, OutageFile};

    #[test]
    fn the_lag_survives_a_restart_until_the_outage_ends() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = || OutageFile::in_directory(directory.path());
        file().begin(Height::new(7));
        assert_eq!(file().stored_height(Height::new(50)), Height::new(7));
        assert_eq!(file().stored_height(Height::new(3)), Height::new(3));
        file().end();
        assert_eq!(file().stored_height(Height::new(50)), Height::new(50));
    }
}
