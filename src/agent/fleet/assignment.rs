//! Decides which targets of a fleet get a worker task (rule AGENT-11). A worker exits when its target no
//! longer qualifies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::TargetProvider;
use crate::{
    context::AgentContext,
    engine::EngineLimiter,
    error::AgentError,
    event::{AgentEvent, TargetEvent},
    supervise::NewWorkers,
    view::AgentView,
    worker::{TargetAuthorization, TargetWorker},
};
use quorate_documents::{pattern::PATTERN_LABEL, roster::RosterEntry};
use quorate_execute::agent::{EntitlementError, check_entitlement};
use quorate_runtime::causes::error_chain;
use quorate_types::{Digest, TargetId};

pub(super) struct WorkerAssignment<T> {
    context: Arc<AgentContext>,
    targets: T,
    /// The owners whose targets the agent is allowed to serve. It is `None` if no owners are configured and
    /// the agent has not yet saved those of its first targets.
    owners: Option<Arc<BTreeSet<String>>>,
    served: BTreeSet<TargetId>,
    /// The served targets that are members of a pattern.
    members: BTreeSet<TargetId>,
    /// The reason why each selected target has no worker, stored so that it is logged only once.
    refused: BTreeMap<TargetId, String>,
    /// The numbers of served and unserved targets that were last logged.
    logged_counts: Option<(usize, usize)>,
}

/// A target that has no worker task yet, with its owner, agent keys and labels if the replicas provide them.
type WorkerCandidate = (TargetId, Option<RosterEntry>);

/// The reason why a selected target gets no worker.
#[derive(Debug, thiserror::Error)]
enum WorkerError {
    #[error("{0}")]
    NotEntitled(EntitlementError),
    /// The message from the [`TargetProvider`], which could not create the actuator.
    #[error("{0}")]
    Actuator(String),
    #[error("{}", error_chain(.0))]
    State(AgentError),
}

impl<T: TargetProvider> WorkerAssignment<T> {
    pub(super) fn new(context: Arc<AgentContext>, targets: T) -> Result<Self, AgentError> {
        let owners = match targets.owners() {
            Some(owners) => Some(owners),
            None => context.paths.read_owners()?,
        };
        Ok(Self {
            context,
            targets,
            owners: owners.map(Arc::new),
            served: BTreeSet::new(),
            members: BTreeSet::new(),
            refused: BTreeMap::new(),
            logged_counts: None,
        })
    }

    /// Returns a worker for each newly served target, and the events to emit. `exited` lists the targets
    /// whose workers have exited.
    pub(super) fn update(&mut self, exited: Vec<TargetId>) -> Result<NewWorkers<T::Actuator>, AgentError> {
        let context = Arc::clone(&self.context);
        let mut events = Vec::new();
        for target in exited {
            events.extend(self.forget(target));
        }

        let view = context.view.borrow();
        // Stop reporting refused targets that no head lists any more.
        for (target, _) in self.refused.extract_if(.., |target, _| !view.target_shards.contains_key(target)) {
            context.status.remove_target(&target);
        }
        // A roster lists the owner, agent keys and labels of each target in a shard. A shard without a head needs none.
        let has_all_rosters =
            view.shards.values().all(|shard| shard.head.is_none() || shard.is_roster_confirmed());
        let candidates = self.targets_without_workers(&view);
        let listed_count = view.target_shards.len();
        drop(view);

        let mut workers = Vec::new();
        // An agent without configured owners adopts those of its first targets, permanently. So wait until
        // the owners in all shards are known.
        if self.owners.is_none() && has_all_rosters {
            events.extend(self.pin_owners(&candidates)?);
        }
        for (target, entry) in candidates {
            let is_pattern_member =
                entry.as_ref().is_some_and(|entry| entry.labels.contains_key(PATTERN_LABEL));
            match self.create_worker(&target, entry) {
                // The target is not selected, or must wait until the owners are pinned.
                None => {}
                Some(Ok(worker)) => {
                    self.refused.remove(&target);
                    if is_pattern_member {
                        self.members.insert(target.clone());
                    }
                    self.served.insert(target);
                    workers.push(worker);
                }
                Some(Err(error)) => events.extend(self.record_refusal(target, &error)),
            }
        }

        // The counts are incomplete while a roster is missing.
        if has_all_rosters {
            events.extend(self.summary_if_changed(listed_count));
        }
        Ok((workers, events))
    }

    /// Records why a target is not served. Returns the event to emit, unless this reason was the last one reported.
    fn record_refusal(&mut self, target: TargetId, error: &WorkerError) -> Option<TargetEvent> {
        let error = error.to_string();
        if self.refused.get(&target) == Some(&error) {
            return None;
        }
        self.refused.insert(target.clone(), error.clone());
        Some(TargetEvent { event: AgentEvent::NotServed { error }, target: Some(target) })
    }

    /// Returns an event with the numbers of served and unserved targets, unless they are the same as last
    /// time. `listed_count` is the number of targets in the cluster's heads.
    fn summary_if_changed(&mut self, listed_count: usize) -> Option<TargetEvent> {
        let targets = self.served.len();
        let others = listed_count.saturating_sub(targets);
        if self.logged_counts == Some((targets, others)) {
            return None;
        }
        self.logged_counts = Some((targets, others));
        // Before the first head, no pattern can have matched.
        let unmatched = if listed_count == 0 { Vec::new() } else { self.targets.unmatched() };
        Some(AgentEvent::Serving { targets, others, unmatched }.into())
    }

    /// Forgets a target whose worker has exited, and deletes its state file if a pattern had added it and no
    /// head lists it any more. Returns a warning if the deletion fails.
    fn forget(&mut self, target: TargetId) -> Option<TargetEvent> {
        self.served.remove(&target);
        self.context.status.remove_target(&target);
        let view = self.context.view.borrow();
        let was_member = self.members.remove(&target);
        let is_retired_member = was_member && !view.target_shards.contains_key(&target);
        if !is_retired_member {
            return None;
        }
        let error = self.context.paths.delete_member_state(&view.roots, &target).err()?;
        let message = format!("cannot delete the state of a retired member: {}", error_chain(&error));
        Some(TargetEvent { event: AgentEvent::Warning { message }, target: Some(target) })
    }

    /// Returns the targets that the agent's settings select and that have no worker task. A target is omitted
    /// until the agent has fetched the owners and agent keys for its shard.
    fn targets_without_workers(&self, view: &AgentView) -> Vec<WorkerCandidate> {
        let mut candidates = Vec::new();
        for target in view.target_shards.keys().filter(|target| !self.served.contains(*target)) {
            let Some(shard) = view.shard_of(target) else { continue };
            // Wait until the roster (the shard's owners and agent keys) matches the head. Before the first
            // head, the saved roster is used, so that a worker can still roll back during an outage.
            if shard.head.is_some() && !shard.is_roster_confirmed() {
                continue;
            }
            let entry = shard.roster.entry(target);
            let no_labels = BTreeMap::new();
            let is_selected = self.targets.covers(target, entry.map_or(&no_labels, |entry| &entry.labels));
            // Old replicas serve no rosters, so the name alone selects the target.
            let needs_entry = !shard.roster.is_unsupported;
            if is_selected && (entry.is_some() || !needs_entry) {
                candidates.push((target.clone(), entry.cloned()));
            }
        }
        candidates
    }

    /// Saves the owners of the targets that this agent's key is bound to. From then on, the agent serves only
    /// those owners. Returns a warning that names them, or `None` if the key is bound to no target yet.
    fn pin_owners(&mut self, candidates: &[WorkerCandidate]) -> Result<Option<TargetEvent>, AgentError> {
        let key = self.context.key.public().id();
        let view = self.context.view.borrow();
        // Include targets that were served before rosters were available. They already have workers.
        let served = self.served.iter().filter_map(|target| view.shard_of(target)?.roster.entry(target));
        let entries = candidates.iter().filter_map(|(_, entry)| entry.as_ref()).chain(served);
        let owners: BTreeSet<String> =
            entries.filter(|entry| entry.agents.contains(&key)).map(|entry| entry.owner.clone()).collect();
        if owners.is_empty() {
            return Ok(None);
        }
        self.context.paths.save_owners(&owners)?;
        let names = Vec::from_iter(owners.iter().map(String::as_str)).join(", ");
        self.owners = Some(Arc::new(owners));
        let message = format!(
            "the agent's config file sets no `owner`; this agent's key is now bound to targets of \
             {names}, so it will ignore targets of other owners from now on"
        );
        Ok(Some(AgentEvent::Warning { message }.into()))
    }

    /// Creates a target's worker, or returns why the target cannot be served. `entry` has its owner, agent
    /// keys and labels. Returns `None` if the settings do not select the target, or the agent's owners are
    /// not known yet.
    fn create_worker(
        &mut self,
        target: &TargetId,
        entry: Option<RosterEntry>,
    ) -> Option<Result<Box<TargetWorker<T::Actuator>>, WorkerError>> {
        let key = self.context.key.public().id();
        let mut labels = BTreeMap::new();
        let authorization = match entry {
            // The replicas are too old to serve rosters.
            None => TargetAuthorization::ByName,
            // The agent will adopt this target's owner as its own, once it has the entries of all shards.
            Some(entry) if self.owners.is_none() && entry.agents.contains(&key) => return None,
            Some(entry) => {
                let owners = self.owners.clone().unwrap_or_default();
                if let Err(why) = check_entitlement(&entry, Some(key), &owners) {
                    return Some(Err(WorkerError::NotEntitled(why)));
                }
                labels = entry.labels;
                TargetAuthorization::ByRoster { owners, labels: Digest::of_value(&labels) }
            }
        };
        // The `?` returns `None` if the settings do not select the target.
        Some(match self.targets.actuator_with_labels(target, &labels)? {
            Ok((actuator, engine)) => {
                self.load_worker(target, authorization, actuator, engine).map_err(WorkerError::State)
            }
            Err(message) => Err(WorkerError::Actuator(message)),
        })
    }

    fn load_worker(
        &self,
        target: &TargetId,
        grant: TargetAuthorization,
        actuator: T::Actuator,
        engine: EngineLimiter,
    ) -> Result<Box<TargetWorker<T::Actuator>>, AgentError> {
        let roots = self.context.view.borrow().roots.clone();
        let state = self.context.paths.read_target_state(&roots, target)?;
        TargetWorker::new(Arc::clone(&self.context), target.clone(), grant, state, actuator, engine)
    }
}
