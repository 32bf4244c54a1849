//! The agent of many targets: one follower of heads, and a worker for each target that heads name and its settings cover.
//!
//! Invariant: only a certified head adds a target, and a target that cannot be served keeps no other from it.

use std::{path::PathBuf, sync::Arc};

use tokio::sync::mpsc;

use crate::{
    actuator::Actuator,
    common::{Common, CommonSettings, Scope},
    engine::Engine,
    error::AgentError,
    event::{Event, TargetEvent},
    follow::{Follower, Wanted},
    insight::Insight,
    listener::Listener,
    pull::Replicas,
    state_file::{StateFolder, read_state},
    supervise::{NewWorkers, supervise},
    worker::Worker,
};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::causes::with_causes;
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
        let mut roster = Roster { common: Arc::clone(self.follower.common()), targets, counts: None };
        Box::pin(supervise(self.follower, |named| roster.add(named), stop)).await
    }
}

struct Roster<T> {
    common: Arc<Common>,
    targets: T,
    /// How many targets are served and how many are not; absent until that was told once.
    counts: Option<(usize, usize)>,
}

impl<T: Targets> Roster<T> {
    fn add(&mut self, named: Vec<TargetId>) -> NewWorkers<T::Actuator> {
        let (mut workers, mut events, count) = (Vec::new(), Vec::new(), named.len());
        for target in named {
            let Some(made) = self.targets.actuator(&target) else { continue };
            match made.and_then(|(actuator, engine)| {
                self.worker(&target, actuator, engine).map_err(|error| with_causes(&error))
            }) {
                Ok(worker) => workers.push(worker),
                Err(error) => {
                    events.push(TargetEvent { event: Event::NotServed { error }, target: Some(target) });
                }
            }
        }
        let (targets, others) = self.counts.unwrap_or_default();
        let (targets, others) = (targets + workers.len(), others + count - workers.len());
        if self.counts.replace((targets, others)) != Some((targets, others)) {
            let unmatched = if count == 0 { Vec::new() } else { self.targets.unmatched() };
            events.push(Event::Serving { targets, others, unmatched }.into());
        }
        (workers, events)
    }

    fn worker(
        &self,
        target: &TargetId,
        actuator: T::Actuator,
        engine: Engine,
    ) -> Result<Box<Worker<T::Actuator>>, AgentError> {
        let roots = self.common.view.borrow().roots.clone();
        let state = read_state(&self.common.paths.state_of(target), &roots, target)?;
        Worker::new(Arc::clone(&self.common), target.clone(), state, actuator, engine)
    }
}
