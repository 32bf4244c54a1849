//! The agent of many targets: one follower of heads, and a worker for each target that heads name, its settings cover and it is entitled to.
//!
//! Invariant: only a certified head adds a target, and a target that cannot be served keeps no other from it.

mod assignment;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::sync::mpsc;

use self::assignment::Assignment;
use crate::{
    actuator::Actuator,
    common::{Common, CommonSettings, Scope},
    engine::Engine,
    error::AgentError,
    event::TargetEvent,
    follow::{Follower, Wanted},
    insight::Insight,
    listener::Listener,
    pull::Replicas,
    state_file::StateFolder,
    supervise::supervise,
};
use quorate_documents::root::VerifiedRoot;
use quorate_types::{Millis, SecretKey, TargetId};

/// What an agent of many targets is given.
#[derive(Debug)]
pub struct FleetSettings {
    /// The pinned root.
    pub root: VerifiedRoot,
    /// The key that signs the receipts of all targets.
    pub key: SecretKey,
    /// Whom it asks.
    pub replicas: Replicas,
    /// How long a head's number may stand still.
    pub stale_after: Millis,
    /// How far the wall clock may be from a head's time.
    pub clock_tolerance: Millis,
    /// Where its memory is kept.
    pub state_folder: PathBuf,
    /// Where each target gets a folder for its documents; nowhere when absent.
    pub envelopes_folder: Option<PathBuf>,
}

/// Which targets an agent serves, and through what.
pub trait Targets {
    /// What changes them.
    type Actuator: Actuator + 'static;

    /// The target's actuator and engine, or why there can be none; `None` when it is not one of these targets.
    fn actuator(&mut self, target: &TargetId) -> Option<Result<(Self::Actuator, Engine), String>>;

    /// Like [`Self::actuator`], with the target's labels. The agent calls this one.
    fn actuator_with_labels(
        &mut self,
        target: &TargetId,
        labels: &BTreeMap<String, String>,
    ) -> Option<Result<(Self::Actuator, Engine), String>> {
        let _ = labels;
        self.actuator(target)
    }

    /// Returns false if this is certainly not one of these targets. It has no side effects.
    fn covers(&self, target: &TargetId, labels: &BTreeMap<String, String>) -> bool {
        let _ = (target, labels);
        true
    }

    /// Returns the owners whose targets may be served. Without any, the agent pins those of the first targets that it serves.
    fn owners(&self) -> Option<BTreeSet<String>> {
        None
    }

    /// The patterns that no target has matched so far.
    fn unmatched(&self) -> Vec<String>;
}

/// A running agent of many targets.
#[derive(Debug)]
pub struct FleetAgent {
    follower: Follower,
}

impl FleetAgent {
    /// Takes the state folder.
    ///
    /// # Errors
    /// [`AgentError`] when it cannot be used.
    pub fn open(settings: FleetSettings, events: mpsc::Sender<TargetEvent>) -> Result<Self, AgentError> {
        let FleetSettings {
            root,
            key,
            replicas,
            stale_after,
            clock_tolerance,
            state_folder,
            envelopes_folder,
        } = settings;
        let folder = StateFolder::open(&state_folder, &root)?;
        let settings = CommonSettings {
            scope: Scope::Many,
            insight: Insight::new(None, replicas.needed(), replicas.edges().collect()),
            listener: Listener::ByTarget(events),
            contradiction: folder.contradiction()?,
            replicas: replicas.for_many_targets(),
            key,
            stale_after,
            clock_tolerance,
            envelopes_folder,
        };
        let (common, marks) = (Arc::new(Common::new(settings, &folder)), folder.heads()?);
        Ok(Self { follower: Follower::new(common, folder, Wanted::All, marks) })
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

    /// Runs until `stop` is ready. Changes that have begun are finished first.
    ///
    /// # Errors
    /// [`AgentError`] when it ends by itself, which an agent that has seen a contradiction does at every start.
    pub async fn run(self, targets: impl Targets, stop: impl Future<Output = ()>) -> Result<(), AgentError> {
        let mut assignment = Assignment::new(Arc::clone(self.follower.common()), targets)?;
        Box::pin(supervise(self.follower, |ended| assignment.update(ended), stop)).await
    }
}
