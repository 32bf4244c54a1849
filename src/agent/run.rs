//! The agent of one target: a follower of heads and one worker.
//!
//! Invariant: all that it remembers of heads and plans is in one file.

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

/// What an agent is given.
#[derive(Debug)]
pub struct AgentSettings {
    /// What it trusts.
    pub trust: Trust,
    /// The key that signs its receipts.
    pub key: SecretKey,
    /// Whom it asks.
    pub replicas: Replicas,
    /// Where its memory is kept.
    pub state_folder: PathBuf,
    /// Where the documents are kept as they were received and sent; nowhere when absent.
    pub envelopes_folder: Option<PathBuf>,
}

/// A running agent of one target.
#[derive(Debug)]
pub struct Agent<A> {
    target: TargetId,
    follower: Follower,
    worker: Box<Worker<A>>,
}

impl<A: Actuator + 'static> Agent<A> {
    /// Takes the state folder and keeps the root. Receipts that wait are signed with the given key, whichever key
    /// signed them first.
    ///
    /// # Errors
    /// [`AgentError`] when the state cannot be used.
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

    /// Takes the shard of its settings as a guess: if that does not name the target, it looks through all shards.
    pub fn find_shard(&mut self) {
        self.follower.doubt_shard();
    }

    /// Takes the `stale_after` of its settings as a default, which the cluster's replaces even if that is shorter.
    pub fn use_cluster_stale_after(&mut self) {
        self.follower.common().is_stale_after_default.store(true, Relaxed);
    }

    /// What can be known of it while it runs.
    #[must_use]
    pub fn insight(&self) -> Insight {
        self.follower.common().insight.clone()
    }

    /// Runs until `stop` is ready. A change of the target that has begun is finished first.
    ///
    /// # Errors
    /// [`AgentError`] when it ends by itself, which an agent that has seen a contradiction does at every start.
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
