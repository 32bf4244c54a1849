//! The fleet agent, which serves many targets. One task polls for heads. A target gets a worker if a head
//! lists it, the agent's settings match it, and the agent is authorized for it.
//!
//! Invariant: only a certified head can add a target, and a target that cannot be served does not block any
//! other.

mod assignment;
mod provider;

pub use provider::TargetProvider;

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::sync::mpsc;

use self::assignment::WorkerAssignment;
use crate::{
    context::{AgentContext, AgentContextSettings, AgentScope},
    error::AgentError,
    event::TargetEvent,
    event_sink::AgentEventSink,
    follow::{HeadFollower, HeadSubscription},
    insight::AgentStatusHandle,
    listing::report_objects,
    pull::AgentReplicaClient,
    state_file::AgentStateDir,
    supervise::supervise,
};
use quorate_documents::root::VerifiedRoot;
use quorate_types::{Millis, SecretKey};

#[derive(Debug)]
pub struct FleetSettings {
    pub root: VerifiedRoot,
    /// The key that signs the receipts of all targets.
    pub key: SecretKey,
    pub replicas: AgentReplicaClient,
    /// The time without a higher head number after which heads are considered stale.
    pub stale_after: Millis,
    /// The maximum allowed difference between the wall clock and a head's time.
    pub clock_tolerance: Millis,
    /// The directory for the agent's persistent state.
    pub state_folder: PathBuf,
    /// The directory in which each target gets a subdirectory for its signed documents, or `None` to not save
    /// them.
    pub envelopes_folder: Option<PathBuf>,
}

/// An agent that serves many targets.
#[derive(Debug)]
pub struct FleetAgent {
    follower: HeadFollower,
}

impl FleetAgent {
    /// Locks and opens the state directory, and creates the agent.
    pub fn open(settings: FleetSettings, events: mpsc::Sender<TargetEvent>) -> Result<Self, AgentError> {
        let FleetSettings {
            root,
            key,
            replicas,
            stale_after,
            clock_tolerance,
            state_folder: state_directory,
            envelopes_folder: envelopes_dir,
        } = settings;
        let directory = AgentStateDir::open(&state_directory, &root)?;
        let context_settings = AgentContextSettings {
            scope: AgentScope::Many,
            status: AgentStatusHandle::new(None, replicas.required_responses(), replicas.watch_endpoints()),
            event_sink: AgentEventSink::ByTarget(events),
            contradiction: directory.read_equivocation_proof()?,
            replicas: replicas.with_separate_breakers(),
            key,
            stale_after,
            clock_tolerance,
            envelopes_dir,
        };
        let context = Arc::new(AgentContext::new(context_settings, &directory));
        let marks = directory.read_high_water_marks()?;
        Ok(Self { follower: HeadFollower::new(context, directory, HeadSubscription::All, marks) })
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

    /// Runs until `stop` completes. Changes that are in progress are finished first.
    ///
    /// # Errors
    /// Returns [`AgentError`] on a fatal error. An agent that has saved a proof that the quorum signed
    /// conflicting documents fails this way at every start.
    pub async fn run(
        self,
        targets: impl TargetProvider,
        stop: impl Future<Output = ()>,
    ) -> Result<(), AgentError> {
        let context = Arc::clone(self.follower.context());
        let listers = context.listers.get_or_init(|| targets.listers());
        // From now on, a pattern's member is changed only after the agent has seen it in the engine's list of
        // objects. An agent that cannot list, or only simulates, skips that check.
        if !listers.is_empty() && !context.is_simulated.load(Relaxed) {
            context.own_lists.start(context.paths.read_missing_members());
        }
        // This future lists the engines' objects for the replicas, and never completes.
        let listing = Box::pin(report_objects(&context, listers, targets.owners()));
        let mut assignment = WorkerAssignment::new(Arc::clone(&context), targets)?;
        tokio::select! {
            biased;
            result = Box::pin(supervise(self.follower, |exited| assignment.update(exited), stop)) => result,
            never = listing, if !context.is_simulated.load(Relaxed) => never,
        }
    }
}
