//! A running replica, from its configuration to its end, through all epochs in which it takes part.
//!
//! The tasks of an epoch are `running`'s. When one ends, all of them end, and new ones go on with the next root and a journal of its own;
//! what was seen of sources and what was counted stays. Invariant: a replica that ends unasked says why.

pub mod api;
mod board;
mod control;
mod drill;
mod epochs;
mod error;
mod event;
mod first_start;
mod gate;
pub mod health;
mod leaving;
mod lineage_file;
mod membership;
pub mod metrics;
mod outside;
mod pace;
mod preflight;
mod published;
mod running;
pub mod status;
mod storing;
mod tracing_cycle;
mod trend;
mod vitals;

use tokio::sync::{mpsc, watch};

pub use epochs::Epochs;
pub use error::ReplicaError;
pub use event::{ReplicaEvent, finding_details, seen};
pub use leaving::hand_over;
pub use membership::{Appointment, Membership, Participation};
pub use preflight::preflight;
pub use storing::StoreStartError;

use self::running::{Lasting, Over, Running};
use quorate_api::status::StatusSnapshot;
use quorate_config::ReplicaConfig;
use quorate_cycle::EndingError;
use quorate_runtime::telemetry::CycleTracer;

const LOG_TARGET: &str = "quorate::replica";

/// How many events wait for whoever watches: a finding and a plan for each target of a fleet. More are missed.
const EVENT_QUEUE: usize = 32_768;

/// A replica that runs.
#[derive(Debug)]
pub struct Replica {
    config: ReplicaConfig,
    member: Membership,
    lasting: Lasting,
    events: mpsc::Receiver<ReplicaEvent>,
    /// Where it stands.
    pub status: watch::Receiver<StatusSnapshot>,
    /// None once it has ended by itself.
    running: Option<Running>,
}

impl Replica {
    /// Starts a replica from its configuration.
    ///
    /// # Errors
    /// [`ReplicaError`] says what is wrong and what to do.
    pub async fn start(
        config: &ReplicaConfig,
        mut member: Membership,
        tracer: CycleTracer,
    ) -> Result<Self, ReplicaError> {
        let (told, events) = mpsc::channel(EVENT_QUEUE);
        let mut lasting = Lasting::new(config, &member, tracer, told);
        let running = Some(Running::start(config, &mut member, &mut lasting).await?);
        let status = lasting.status.subscribe();
        Ok(Self { config: config.clone(), member, lasting, events, status, running })
    }

    /// Hands every event on until `end` comes (`None`) or the replica ends by itself, which is an error.
    ///
    /// # Errors
    /// What `tell` fails with.
    pub async fn watch<E>(
        &mut self,
        mut tell: impl FnMut(ReplicaEvent) -> Result<(), E>,
        mut end: impl Future<Output = ()> + Unpin,
    ) -> Result<Option<ReplicaError>, E> {
        while let Some(running) = &mut self.running {
            let over = tokio::select! {
                Some(event) = self.events.recv() => {
                    tell(event)?;
                    continue;
                }
                () = &mut end => return Ok(None),
                over = running.over() => over,
            };
            let entered = match over {
                Over::Failed(error) => return Ok(Some(error)),
                Over::Epoch(None) => self.enter_next().await,
                Over::Epoch(Some(ending)) => match self.member.epochs.note(&ending, running.progress()) {
                    Ok(()) => self.enter_next().await,
                    Err(error @ ReplicaError::Ending { error: EndingError::NewerRules { .. }, .. }) => {
                        Err(error)
                    }
                    Err(ReplicaError::Ending {
                        error: error @ EndingError::WouldRollBack { .. }, ..
                    }) => {
                        // The peer shows the root again at each handshake.
                        if running.recovery_alarm.set(error.to_string()).is_ok() {
                            tracing::error!(target: LOG_TARGET, "{error}");
                            let (replica, by) = (self.member.me.to_string(), "a peer".to_owned());
                            tell(ReplicaEvent::Alarm { replica, by, detail: error.to_string() })?;
                        }
                        Ok(())
                    }
                    Err(error @ ReplicaError::Ending { .. }) => {
                        tracing::warn!(
                            target: LOG_TARGET, %error, "a peer of a later epoch does not prove it"
                        );
                        Ok(())
                    }
                    Err(error) => Err(error),
                },
            };
            if let Err(error) = entered {
                return Ok(Some(error));
            }
        }
        Ok(None)
    }

    /// Ends the tasks of one epoch and starts those of the next.
    async fn enter_next(&mut self) -> Result<(), ReplicaError> {
        if let Some(running) = self.running.take() {
            running.stop().await;
        }
        self.running = Some(Running::start(&self.config, &mut self.member, &mut self.lasting).await?);
        Ok(())
    }

    /// Ends all tasks in the order of the data's way, so that what was taken is finished.
    pub async fn stop(self) {
        if let Some(running) = self.running {
            running.stop().await;
        }
        self.lasting.lineage.close().await;
    }
}
