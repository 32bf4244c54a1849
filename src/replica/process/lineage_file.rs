//! The file that preserves open lineage runs across restarts. It is not needed for safety: without it, a
//! replica only tracks fewer runs.
//!
//! Invariant: the file is marked complete only while the ingest endpoint is closed.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{sync::oneshot, task::JoinHandle};

use quorate_ingest::lineage::{IngestStateAtSave, SharedLineageState};
use quorate_runtime::{clock::wall_clock, durable::replace_private_file};

const LOG_TARGET: &str = "quorate::replica::lineage_file";

const LINEAGE_FILE_NAME: &str = "lineage";

/// The interval between saves, which bounds the data lost in a crash.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// A replica's record of OpenLineage runs, and the task that saves it to disk.
#[derive(Debug)]
pub(crate) struct LineageFile {
    pub(crate) lineage: SharedLineageState,
    path: PathBuf,
    saving: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl LineageFile {
    /// Restores the saved runs. If the file is missing or unreadable, it starts without any.
    pub(crate) fn read(data_dir: &Path) -> Self {
        let path = data_dir.join(LINEAGE_FILE_NAME);
        let restore = |bytes: Vec<u8>| {
            SharedLineageState::restore(&bytes, wall_clock()).ok_or_else(|| io::ErrorKind::InvalidData.into())
        };
        let lineage = fs::read(&path).and_then(restore).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(
                    target: LOG_TARGET,
                    path = %path.display(), %error, "cannot read the saved lineage events; workflow runs that are already in progress \
                         will not be checked for hazards"
                );
            }
            SharedLineageState::default()
        });
        Self { lineage, path, saving: None }
    }

    /// Saves the lineage state now and then periodically. The caller must hold the journal's lock, which
    /// ensures that no other replica writes to this directory.
    pub(crate) async fn start_saving(&mut self) {
        // An earlier epoch has already started the task.
        if self.saving.is_some() {
            return;
        }
        let lineage = self.lineage.clone();
        let path = self.path.clone();
        let (stop, mut stopped) = oneshot::channel();
        // The first save counts as following a success, so that its failure is logged.
        let mut last_save_succeeded = true;
        last_save_succeeded = save(&lineage, &path, IngestStateAtSave::Running, last_save_succeeded).await;
        let task = tokio::spawn(async move {
            // The timeout expires once per interval, until the task is stopped.
            while tokio::time::timeout(SAVE_INTERVAL, &mut stopped).await.is_err() {
                last_save_succeeded =
                    save(&lineage, &path, IngestStateAtSave::Running, last_save_succeeded).await;
            }
        });
        self.saving = Some((stop, task));
    }

    /// Saves the lineage one last time. Call this after the ingest endpoint is closed.
    pub(crate) async fn close(self) {
        if let Some((stop, task)) = self.saving {
            drop(stop);
            // The result is irrelevant: the task has exited and can no longer write.
            drop(task.await);
            save(&self.lineage, &self.path, IngestStateAtSave::Stopped, true).await;
        }
    }
}

/// Saves the lineage and returns whether that succeeded. Only the first of consecutive failures is logged.
async fn save(
    lineage: &SharedLineageState,
    path: &Path,
    ingest_state: IngestStateAtSave,
    last_save_succeeded: bool,
) -> bool {
    let lineage = lineage.clone();
    let path = path.to_owned();
    let write = move || {
        let written = lineage.save(ingest_state).map_or(Ok(()), |bytes| replace_private_file(&path, &bytes));
        if last_save_succeeded && let Err(error) = &written {
            tracing::warn!(
                target: LOG_TARGET,
                path = %path.display(), %error, "cannot save the lineage events; after a restart, this replica would have no record of \
                     the workflow runs in progress"
            );
        }
        written.is_ok()
    };
    tokio::task::spawn_blocking(write).await.unwrap_or(false)
}
