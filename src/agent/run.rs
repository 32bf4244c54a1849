//! The single-target agent, which runs one follower to poll for heads and one worker.
//!
//! Invariant: all of its persistent state about heads and plans is in one file.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::sync::mpsc;

use crate::{
    actuator::Actuator,
    common::{Common, CommonSettings, Scope},
    engine::Engine,
    error::AgentError,
    event::Event,
    follow::{Follower, Wanted},
    insight::Insight,
    listener::Listener,
    pull::Replicas,
    state_file::StateFile,
    supervise::supervise,
    worker::{Grant, Worker},
};
use quorate_execute::agent::Trust;
use quorate_types::{SecretKey, TargetId};

/// The settings of a single-target agent.
#[derive(Debug)]
pub struct AgentSettings {
    /// The pinned roots, target and time limits that documents are validated against.
    pub trust: Trust,
    /// The key that signs the agent's receipts.
    pub key: SecretKey,
    /// The client for the replicas that the agent polls.
    pub replicas: Replicas,
    /// The directory for the agent's persistent state.
    pub state_folder: PathBuf,
    /// The directory for exact copies of the documents received and sent, or `None` to not save them.
    pub envelopes_folder: Option<PathBuf>,
}

/// An agent that serves one target.
#[derive(Debug)]
pub struct Agent<A> {
    target: TargetId,
    follower: Follower,
    worker: Box<Worker<A>>,
}

impl<A: Actuator + 'static> Agent<A> {
    /// Locks and opens the state directory, and saves the root. Unsent receipts are re-signed with the given
    /// key, whichever key signed them originally.
    ///
    /// # Errors
    /// Returns [`AgentError`] if the state cannot be used.
    pub fn open(
        settings: AgentSettings,
        actuator: A,
        events: mpsc::Sender<Event>,
    ) -> Result<Self, AgentError> {
        let AgentSettings { trust, key, replicas, state_folder, envelopes_folder } = settings;
        let Trust { roots, target, shard, stale_after, clock_tolerance } = trust;
        let (file, state) = StateFile::open(&state_folder, roots.newest(), &target)?;
        let folder = file.into_folder();
        let settings = CommonSettings {
            scope: Scope::One,
            insight: Insight::new(Some(target.clone()), replicas.needed(), replicas.edges().collect()),
            listener: Listener::Plain(events),
            contradiction: state.equivocation().cloned(),
            key,
            replicas,
            stale_after,
            clock_tolerance,
            envelopes_folder,
        };
        let common = Arc::new(Common::new(settings, &folder));
        let wanted = Wanted::Target { target: target.clone(), shard, is_guess: false };
        let follower = Follower::new(Arc::clone(&common), folder, wanted, state.head().cloned());
        let grant = Grant::OneTarget { owners: common.paths.owners()? };
        let worker = Worker::new(common, (target.clone(), grant), state, actuator, Engine::of_one_target())?;
        Ok(Self { target, follower, worker })
    }

    /// Treats the configured shard as a guess. If that shard's head does not list the target, the agent
    /// searches all shards.
    pub fn find_shard(&mut self) {
        self.follower.doubt_shard();
    }

    /// Treats the configured `stale_after` as a default, so that the cluster's value replaces it even when it
    /// is shorter.
    pub fn use_cluster_stale_after(&mut self) {
        self.follower.common().is_stale_after_default.store(true, Relaxed);
    }

    /// Returns a handle for reading the agent's status while it runs.
    #[must_use]
    pub fn insight(&self) -> Insight {
        self.follower.common().insight.clone()
    }

    /// Runs until `stop` completes. A change to the target that is in progress is finished first.
    ///
    /// # Errors
    /// Returns [`AgentError`] on a fatal error. An agent that has recorded a contradiction fails this way at
    /// every start.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), AgentError> {
        let Self { target, follower, worker } = self;
        let common = follower.common();
        let (replicas, needed) = (common.replicas.len(), common.replicas.needed());
        common.tell(None, Event::Started { target, replicas, needed }).await?;
        let mut worker = Some(worker);
        Box::pin(supervise(follower, |_| Ok((Vec::from_iter(worker.take()), Vec::new())), stop)).await
    }
}

#[cfg(test)]
mod tests;
