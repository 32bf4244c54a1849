//! Runs a replica from startup to shutdown, through every epoch in which it takes part.
//!
//! The `process` module owns the tasks of one epoch. When the epoch ends, all of its tasks stop, and new ones
//! start with the next root and a new journal. The HTTP servers, source observations and counters carry over.
//! Invariant: a replica that stops without being asked to reports the reason.

mod aliases;
pub mod api;
mod control;
mod drills;
mod epochs;
mod error;
pub mod observability;
mod poll_failure;
mod process;
pub mod status;
mod storing;

use std::{error::Error, fs, path::Path, sync::OnceLock};
use tokio::sync::{mpsc, watch};

pub use epochs::{
    history::EpochHistory,
    leaving::hand_over,
    membership::{Membership, Participation, PendingMember},
    preflight::{database_address, preflight},
};
pub use error::ReplicaError;
pub use observability::event::{ReplicaEvent, finding_details, format_observation};
pub use poll_failure::{PollFailure, PollFailureFile};
pub use process::exit::page_before_start;
pub use storing::StoreStartError;

use self::process::{
    exit,
    running::{CrossEpochState, ExitReason, ReplicaTasks, initial_status},
};
use quorate_api::status::StatusSnapshot;
use quorate_config::{OnCallSettings, ReplicaConfig};
use quorate_consensus_io::task::StartError;
use quorate_cycle::{EpochEndProofError, FinalState};
use quorate_disk::{FileDiskError, FileLock};
use quorate_runtime::telemetry::CycleTracer;

const LOG_TARGET: &str = "quorate::replica";

/// The capacity of the event queue: enough for one finding and one plan per target in a large fleet. Events
/// beyond it are dropped.
const EVENT_QUEUE_CAPACITY: usize = 32_768;

#[derive(Debug)]
pub struct Replica {
    config: ReplicaConfig,
    member: Membership,
    cross_epoch: CrossEpochState,
    events: mpsc::Receiver<ReplicaEvent>,
    pub status: watch::Receiver<StatusSnapshot>,
    /// The tasks of the current epoch, or `None` once the replica has stopped by itself.
    running: Option<ReplicaTasks>,
    _lock: Option<FileLock>,
}

impl Replica {
    pub async fn start(
        config: &ReplicaConfig,
        member: Membership,
        tracer: CycleTracer,
    ) -> Result<Self, ReplicaError> {
        Self::start_with_settings(config, OnCallSettings::default(), member, tracer).await
    }

    /// Starts a replica with other than the default settings for pages and chat.
    #[doc(hidden)]
    pub async fn start_with_settings(
        config: &ReplicaConfig,
        on_call: OnCallSettings,
        mut member: Membership,
        tracer: CycleTracer,
    ) -> Result<Self, ReplicaError> {
        let lock = lock_data_directory(&config.data_dir)?;
        let (event_sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let mut cross_epoch = CrossEpochState::new(config, on_call, &member, tracer, event_sender);
        let started = ReplicaTasks::start(config, &mut member, &mut cross_epoch, None).await;
        if let Err(error) = &started {
            exit::stop_pager_after_refusal(&cross_epoch.pager, error).await;
        }
        let running = Some(started?);
        let status = cross_epoch.status.subscribe();
        Ok(Self { config: config.clone(), member, cross_epoch, events, status, running, _lock: lock })
    }

    /// Passes each event to `on_event`, and moves to the next epoch whenever one ends.
    ///
    /// Returns `Ok(None)` when `shutdown` resolves, `Ok(Some(error))` if the replica fails, and `Err` if
    /// `on_event` fails.
    pub async fn forward_events<E>(
        &mut self,
        mut on_event: impl FnMut(ReplicaEvent) -> Result<(), E>,
        mut shutdown: impl Future<Output = ()> + Unpin,
    ) -> Result<Option<ReplicaError>, E> {
        while let Some(running) = &mut self.running {
            let exit_reason = tokio::select! {
                Some(event) = self.events.recv() => {
                    on_event(event)?;
                    continue;
                }
                () = &mut shutdown => return Ok(None),
                exit_reason = running.wait_for_exit() => exit_reason,
                () = self.cross_epoch.servers.wait_for_exit() => {
                    ExitReason::Failed(ReplicaError::TaskEnded("HTTP server"))
                }
            };
            let entered = match exit_reason {
                ExitReason::Failed(error) => return Ok(Some(error)),
                ExitReason::Ended(state) => self.enter_next_epoch(state.map(|state| *state)).await,
                ExitReason::ClockSetBack => {
                    tracing::warn!(target: LOG_TARGET, "the clock was set back; restarting this replica's tasks");
                    self.cross_epoch.forget_future_times();
                    // No epoch has ended, so this enters the same one again.
                    self.enter_next_epoch(None).await
                }
                // A peer has presented a proof that this epoch has ended, which is verified before it is
                // stored.
                ExitReason::PeerEnded(ending) => {
                    match self.member.epochs.record_ending(&ending, running.progress()) {
                        Ok(()) => self.enter_next_epoch(None).await,
                        Err(error) => match handle_unusable_ending(error, &running.recovery_alarm) {
                            UnusableEnding::Fatal(error) => Err(error),
                            UnusableEnding::Ignored => Ok(()),
                            UnusableEnding::Alarm { detail } => {
                                let replica = self.member.me.to_string();
                                on_event(ReplicaEvent::Alarm { replica, by: "a peer".to_owned(), detail })?;
                                Ok(())
                            }
                        },
                    }
                }
            };
            if let Err(error) = entered {
                return Ok(Some(error));
            }
        }
        Ok(None)
    }

    /// Stops the tasks of the current epoch and starts those of the newest epoch in the journals.
    async fn enter_next_epoch(&mut self, ended: Option<FinalState>) -> Result<(), ReplicaError> {
        self.cross_epoch.servers.end_epoch();
        if let Some(running) = self.running.take() {
            running.stop().await;
        }
        self.cross_epoch.status.send_replace(initial_status(&self.config, &self.member));
        let started = ReplicaTasks::start(&self.config, &mut self.member, &mut self.cross_epoch, ended).await;
        // Requests that wait for the next epoch would otherwise wait until they time out.
        if started.is_err() {
            self.cross_epoch.servers.stop().await;
        }
        self.running = Some(started?);
        Ok(())
    }

    /// Pages for the error that ends the replica, or ends its pages if it has left the cluster. Call
    /// [`Self::stop`] afterwards.
    #[doc(hidden)]
    pub async fn page_for_exit(&self, error: &(dyn Error + Send + Sync + 'static)) {
        exit::stop_pager(&self.cross_epoch.pager, error).await;
    }

    /// Stops all tasks in data-flow order, so that accepted work is finished.
    pub async fn stop(mut self) {
        // The servers wait for long polls, which end only when the epoch's tasks stop.
        tokio::join!(self.cross_epoch.servers.stop(), async {
            if let Some(running) = self.running {
                running.stop().await;
            }
        });
        tokio::join!(
            self.cross_epoch.lineage.close(),
            self.cross_epoch.pager.stop(),
            self.cross_epoch.telemetry_log.flush()
        );
    }
}

/// Locks the data directory, so that a second process cannot change the stored pages before it finds the
/// journal locked. Logs a warning and returns `None` if locking fails for another reason.
fn lock_data_directory(path: &Path) -> Result<Option<FileLock>, ReplicaError> {
    // `quorate token` waits for a lock on the directory of the tokens file, which may be this one.
    let open_lock_file = |()| fs::File::options().create(true).append(true).open(path.join("replica.lock"));
    let file = fs::create_dir_all(path).and_then(open_lock_file);
    match file.and_then(|file| FileLock::try_acquire(&file)) {
        // Another process holds the lock.
        Ok(None) => Err(StartError::Folder(FileDiskError::InUse { path: path.to_owned() }).into()),
        Ok(lock) => Ok(lock),
        Err(error) => {
            tracing::warn!(target: LOG_TARGET, directory = %path.display(), %error, "cannot lock replica.lock");
            Ok(None)
        }
    }
}

/// What a replica does if it cannot follow a peer's proof that its epoch has ended.
enum UnusableEnding {
    Fatal(ReplicaError),
    /// The replica stays in its epoch, and raises an alarm.
    Alarm {
        detail: String,
    },
    /// The replica stays in its epoch.
    Ignored,
}

/// Decides what to do about an `error` from recording a peer's proof that the epoch has ended, and logs it
/// unless it is fatal. `recovery_alarm` is set to the first refusal of a recovery root.
fn handle_unusable_ending(error: ReplicaError, recovery_alarm: &OnceLock<String>) -> UnusableEnding {
    let ReplicaError::Ending { error: cause, .. } = &error else { return UnusableEnding::Fatal(error) };
    if matches!(cause, EpochEndProofError::NewerRules { .. }) {
        // The proof is valid, but the next epoch needs a newer release.
        return UnusableEnding::Fatal(error);
    }
    if matches!(cause, EpochEndProofError::WouldRollBack { .. }) {
        // A recovery root would discard committed blocks. The peer presents that root again at each
        // handshake, so raise the alarm only once.
        let is_first_refusal = recovery_alarm.set(cause.to_string()).is_ok();
        if !is_first_refusal {
            return UnusableEnding::Ignored;
        }
        tracing::error!(target: LOG_TARGET, "{cause}");
        return UnusableEnding::Alarm { detail: cause.to_string() };
    }
    tracing::warn!(target: LOG_TARGET, %error, "a peer claims a later epoch, but its proof is invalid");
    UnusableEnding::Ignored
}
