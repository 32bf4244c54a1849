//! The single-target agent, which runs one task that polls for heads and one worker task that applies plans.
//!
//! Invariant: all of its persistent state about heads and plans is in one file.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::sync::mpsc;

use crate::{
    actuator::Actuator,
    context::{AgentContext, AgentContextSettings, AgentScope},
    engine::EngineLimiter,
    error::AgentError,
    event::AgentEvent,
    event_sink::AgentEventSink,
    follow::{HeadFollower, HeadSubscription},
    insight::AgentStatusHandle,
    pull::AgentReplicaClient,
    state_file::StateFile,
    supervise::supervise,
    worker::{TargetAuthorization, TargetWorker},
};
use quorate_execute::agent::TrustConfig;
use quorate_types::{SecretKey, TargetId};

#[derive(Debug)]
pub struct AgentSettings {
    /// The pinned roots, target and time limits that documents are validated against.
    pub trust: TrustConfig,
    /// The key that signs the agent's receipts.
    pub key: SecretKey,
    pub replicas: AgentReplicaClient,
    pub state_folder: PathBuf,
    /// The directory for exact copies of the documents received and sent, or `None` to not save them.
    pub envelopes_folder: Option<PathBuf>,
}

/// An agent that serves one target.
#[derive(Debug)]
pub struct Agent<A> {
    target: TargetId,
    follower: HeadFollower,
    worker: Box<TargetWorker<A>>,
}

impl<A: Actuator + 'static> Agent<A> {
    /// Locks and opens the state directory, and saves the root. Unsent receipts are re-signed with the given
    /// key, whichever key signed them originally.
    pub fn open(
        settings: AgentSettings,
        actuator: A,
        events: mpsc::Sender<AgentEvent>,
    ) -> Result<Self, AgentError> {
        let AgentSettings {
            trust,
            key,
            replicas,
            state_folder: state_directory,
            envelopes_folder: envelopes_dir,
        } = settings;
        let TrustConfig { roots, target, shard, stale_after, clock_tolerance } = trust;
        let (file, state) = StateFile::open(&state_directory, roots.newest_root(), &target)?;
        let directory = file.into_dir();
        let settings = AgentContextSettings {
            scope: AgentScope::One,
            status: AgentStatusHandle::new(
                Some(target.clone()),
                replicas.required_responses(),
                replicas.watch_endpoints(),
            ),
            event_sink: AgentEventSink::Plain(events),
            contradiction: state.equivocation().cloned(),
            key,
            replicas,
            stale_after,
            clock_tolerance,
            envelopes_dir,
        };
        let context = Arc::new(AgentContext::new(settings, &directory));
        let subscription = HeadSubscription::Target { target: target.clone(), shard, is_guess: false };
        let follower =
            HeadFollower::new(Arc::clone(&context), directory, subscription, state.head().cloned());
        let grant = TargetAuthorization::OneTarget { owners: context.paths.read_owners()? };
        let worker = TargetWorker::new(
            context,
            target.clone(),
            grant,
            state,
            actuator,
            EngineLimiter::for_single_target(),
        )?;
        Ok(Self { target, follower, worker })
    }

    /// Treats the configured shard as a guess. If that shard's head does not list the target, the agent
    /// searches all shards.
    pub fn find_shard(&mut self) {
        self.follower.restore_or_guess_shard();
    }

    /// Makes the agent use the cluster's `stale_after` (the time without a new head after which heads are
    /// stale), even if it is shorter than the agent's own setting.
    pub fn use_cluster_stale_after(&mut self) {
        self.follower.context().is_stale_after_default.store(true, Relaxed);
    }

    /// Makes the agent leave a target alone while another key is bound to it, because it only simulates an engine.
    #[doc(hidden)]
    pub fn yield_to_other_agents(&mut self) {
        self.follower.context().is_simulated.store(true, Relaxed);
    }

    /// Returns a handle for reading the agent's status while it runs.
    #[must_use]
    pub fn status_handle(&self) -> AgentStatusHandle {
        self.follower.context().status.clone()
    }

    /// Runs until `stop` completes. A change to the target that is in progress is finished first.
    ///
    /// # Errors
    /// Returns [`AgentError`] on a fatal error. An agent that has saved a proof that the quorum signed
    /// conflicting documents fails this way at every start.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), AgentError> {
        let Self { target, follower, worker } = self;
        let context = follower.context();
        let replicas = context.replicas.len();
        let needed = context.replicas.required_responses();
        context.emit(None, AgentEvent::Started { target, replicas, needed }).await?;
        let mut worker = Some(worker);
        // The first call starts the only worker, and later calls start none.
        let workers_for = |_| Ok((Vec::from_iter(worker.take()), Vec::new()));
        Box::pin(supervise(follower, workers_for, stop)).await
    }
}

#[cfg(test)]
mod tests;
