//! Decides what a replica's pager sends when the replica exits, or refuses to start.
//!
//! It does not decide whether the replica exits. Invariant: a process that finds another one running as this
//! replica does not page for that.

use std::error::Error;

use crate::{
    ReplicaError, StoreStartError, control::problems::ProblemHandle, lock_data_directory,
    status::problems::SharedProblems,
};
use quorate_config::{OnCallSettings, ReplicaConfig};
use quorate_consensus_io::task::StartError;
use quorate_disk::FileDiskError;
use quorate_pager::{Pager, STATE_FILE, StateFile};
use quorate_runtime::causes::error_chain;
use quorate_store::ConnectError;

const LOG_TARGET: &str = "quorate::replica";

/// Pages for an error that precedes [`crate::Replica::start`], under the identity that an earlier process has
/// stored. It does nothing if the replica has never run in this data directory, or is running there now.
#[doc(hidden)]
pub async fn page_before_start(
    config: &ReplicaConfig,
    on_call: OnCallSettings,
    error: &(dyn Error + Send + Sync + 'static),
) {
    // Locking would create a mistyped directory.
    if !config.data_dir.join(STATE_FILE).exists() {
        return;
    }
    let Ok(_lock) = lock_data_directory(&config.data_dir) else { return };
    let Some(identity) = StateFile::read(&config.data_dir).identity() else { return };
    let on_call = with_webhook(on_call, config);
    let problems = ProblemHandle::start(on_call, identity, &config.data_dir, SharedProblems::default());
    stop_pager(&problems.pager(), error).await;
}

/// Stops the pager of a replica whose tasks could not start.
pub(crate) async fn stop_pager_after_refusal(pager: &Pager, error: &ReplicaError) {
    // The process that holds the lock would never end this page.
    let is_second_process = matches!(
        error,
        ReplicaError::Start(StartError::Folder(FileDiskError::InUse { .. }))
            | ReplicaError::Store(StoreStartError::Refused(ConnectError::InUse { .. }))
    );
    if is_second_process {
        pager.stop().await;
    } else {
        stop_pager(pager, error).await;
    }
}

/// Pages for the error and stops the pager. A replica that has left the cluster ends its pages instead.
pub(crate) async fn stop_pager(pager: &Pager, error: &(dyn Error + Send + Sync + 'static)) {
    let has_left = matches!(error.downcast_ref(), Some(ReplicaError::Left { .. }));
    if !has_left {
        return pager.stop_for_error(error_chain(error)).await;
    }
    if !pager.stop_as_removed().await {
        tracing::warn!(
            target: LOG_TARGET,
            "a destination has not confirmed the end of this replica's pages; start the replica again to retry, or \
                 resolve them by hand"
        );
    }
}

/// Adds the destination that `webhook_url_file` names.
pub(crate) fn with_webhook(mut on_call: OnCallSettings, config: &ReplicaConfig) -> OnCallSettings {
    if let Some(url) = &config.webhook {
        on_call.delivery.add_webhook(url.reveal());
    }
    on_call
}
