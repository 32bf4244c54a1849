//! Shares [`Origins`] between tasks, keeps it in a file across restarts, and identifies the client of a
//! request.

use axum::http::{Extensions, HeaderMap};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::Notify;

use crate::{
    permits::AllowedSources,
    relays::{MAX_RELAY_ID_BYTES, RELAY_HEADER},
};
use quorate_monitor::{Origins, RequestOrigin};
use quorate_runtime::{durable::replace_private_file, http::server::ClientName};
use quorate_types::SourceId;

const LOG_TARGET: &str = "quorate::monitor::origins";

const ORIGINS_FILE_NAME: &str = "origins";

/// The minimum interval between writes, so that a flood of new clients cannot keep the disk busy.
const MIN_SAVE_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A handle to the replica's [`Origins`], the record of which clients and relays send each source. Clones
/// share it.
#[derive(Clone, Debug, Default)]
pub struct SharedOrigins(Arc<SharedOriginsInner>);

#[derive(Debug, Default)]
struct SharedOriginsInner {
    origins: Mutex<Origins>,
    /// Wakes the task that saves the origins.
    changed: Notify,
}

impl SharedOrigins {
    /// Loads the record of which clients and relays send each source from `directory`, or starts with an
    /// empty record if none was saved. An unreadable file is only logged, because the record is rebuilt from
    /// incoming requests.
    #[must_use]
    pub fn load(directory: &Path) -> Self {
        let path = directory.join(ORIGINS_FILE_NAME);
        let restore =
            |bytes: Vec<u8>| Origins::restore(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into());
        let origins = fs::read(&path).and_then(restore).unwrap_or_else(|error: io::Error| {
            if error.kind() == io::ErrorKind::NotFound {
                return Origins::default();
            }
            tracing::warn!(
                target: LOG_TARGET,
                path = %path.display(), %error, "cannot read the saved list of relays and clients that send telemetry for each source; \
                     it will be rebuilt from incoming requests"
            );
            Origins::new_after_corruption()
        });
        Self(Arc::new(SharedOriginsInner { origins: Mutex::new(origins), changed: Notify::new() }))
    }

    /// Calls `access` with the shared [`Origins`] locked, and schedules a save if `access` changed it.
    pub fn with_locked_origins<T>(&self, access: impl FnOnce(&mut Origins) -> T) -> T {
        // Every change leaves the origins valid, so a poisoned lock is safe to use.
        let mut origins = self.0.origins.lock().unwrap_or_else(PoisonError::into_inner);
        let was_unsaved = origins.has_unsaved_changes();
        let result = access(&mut origins);
        if origins.has_unsaved_changes() && !was_unsaved {
            self.0.changed.notify_one();
        }
        result
    }

    /// Saves the shared [`Origins`] to `directory` whenever it changes, until the future is dropped.
    pub async fn save_on_change(self, directory: PathBuf) {
        let path = directory.join(ORIGINS_FILE_NAME);
        let mut has_failed = false;
        loop {
            // A failed write is retried without waiting for another change.
            if !has_failed {
                self.0.changed.notified().await;
            }
            let bytes = self.with_locked_origins(Origins::save);
            let target = path.clone();
            let written = tokio::task::spawn_blocking(move || replace_private_file(&target, &bytes)).await;
            let error = written.map_err(io::Error::other).flatten().err();
            // Warn only about the first failure in a row.
            if !has_failed && let Some(error) = &error {
                tracing::warn!(
                    target: LOG_TARGET,
                    path = %path.display(), %error, "cannot save which relays and clients send telemetry for each source; a restart \
                         would forget them"
                );
            }
            has_failed = error.is_some();
            tokio::time::sleep(if has_failed { RETRY_DELAY } else { MIN_SAVE_INTERVAL }).await;
        }
    }

    /// Returns the sources that an unreadable request may contain. These are the sources that its token
    /// lists. If there is no such list, they are the sources that its client sent earlier.
    #[must_use]
    pub fn possible_sources(
        &self,
        client: &RequestOrigin,
        tenant: Option<&AllowedSources>,
    ) -> BTreeSet<SourceId> {
        self.with_locked_origins(|origins| {
            origins.possible_sources(client, tenant.map(|AllowedSources(sources)| &**sources))
        })
    }
}

#[must_use]
pub fn identify_client(headers: &HeaderMap, extensions: &Extensions) -> RequestOrigin {
    let relay = headers.get(RELAY_HEADER).and_then(|relay| relay.to_str().ok());
    match relay.filter(|relay| (1..=MAX_RELAY_ID_BYTES).contains(&relay.len())) {
        Some(relay) => RequestOrigin::Relay(relay.to_owned()),
        None => direct_client(extensions),
    }
}

/// Identifies the immediate sender of a request by its token or address. A relay is identified in the same
/// way as any other client.
#[must_use]
pub fn direct_client(extensions: &Extensions) -> RequestOrigin {
    RequestOrigin::Direct(extensions.get().map_or_default(|ClientName(name)| name.to_string()))
}

/// A guard that records a request's samples as lost when it is dropped, unless it was disarmed. This covers a
/// request handler that is dropped because its client stalls or disconnects.
#[derive(Debug)]
pub struct LossGuard<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> LossGuard<F> {
    /// Creates an armed guard that calls `mark_loss` when dropped.
    pub const fn new(mark_loss: F) -> Self {
        Self(Some(mark_loss))
    }

    /// Disarms the guard, because the request's points are accounted for.
    pub fn disarm(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for LossGuard<F> {
    fn drop(&mut self) {
        if let Some(mark_loss) = self.0.take() {
            mark_loss();
        }
    }
}
