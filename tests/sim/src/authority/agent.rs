//! One target and its agent, which runs the production decision rules.

use super::{
    model::{Answer, Event, State},
    replica::Replica,
    script::Target,
    setup::{DAGS, agent_key, id_of, to_desired, to_state},
};
use quorate_documents::{
    object_list::{ListedObject, ObjectList},
    plan::DesiredState,
    receipt::ReceiptOutcome,
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_execute::agent::{
    AgentState, AgentStep, ApplyGoal, DecisionInputs, HeadFreshnessTracker, PlanProgress, ReceiptDetails,
    TrustConfig, decide_next_step,
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{Millis, Shard, UnixMillis};

const STALE_AFTER: Millis = Millis::from_secs(30);

/// Whether an agent still receives heads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heads {
    Fresh,
    Stale,
}

pub(super) struct Agent {
    pub(super) target: Target,
    pub(super) state: State,
    pub(super) is_alive: bool,
    memory: AgentState,
}

impl Agent {
    pub(super) fn new(target: Target, state: State, replica: &Replica) -> Self {
        let memory = AgentState::new(replica.state().committee().cluster(), id_of(target));
        Self { target, state, is_alive: true, memory }
    }

    /// Returns what the agent would do if it had the newest head and found the target in the state `observed`.
    fn decide(
        &mut self,
        replica: &Replica,
        heads: Heads,
        observed: DesiredState,
        now: UnixMillis,
    ) -> AgentStep {
        let trust = TrustConfig {
            roots: replica.roots.clone(),
            target: id_of(self.target),
            shard: Shard::new(0),
            stale_after: STALE_AFTER,
            clock_tolerance: STALE_AFTER,
        };
        if let Some(head) = &replica.head {
            self.memory.store_head_if_newer(head);
        }
        let mut inputs = DecisionInputs {
            head: replica.head.as_ref(),
            plan: None,
            observed: Some(observed),
            freshness: HeadFreshnessTracker::start(None, Millis::ZERO),
            monotonic: if heads == Heads::Stale { STALE_AFTER.times(2) } else { Millis::ZERO },
            wall: now,
        };
        let step = decide_next_step(&trust, &self.memory, &inputs);
        if !matches!(step, AgentStep::Fetch { .. }) {
            return step;
        }
        let envelope = replica.state().newest_plan(&trust.target).map(|plan| plan.envelope().to_json());
        inputs.plan = envelope.as_deref();
        decide_next_step(&trust, &self.memory, &inputs)
    }

    /// Returns whether the agent would apply the newest plan if the target met its precondition.
    pub(super) fn would_apply(&mut self, replica: &Replica, now: UnixMillis) -> bool {
        let Some(plan) = replica.state().newest_plan(&id_of(self.target)) else { return false };
        matches!(
            self.decide(replica, Heads::Fresh, plan.document().preconditions.state, now),
            AgentStep::Apply { .. }
        )
    }

    pub(super) fn would_undo(&mut self, replica: &Replica, now: UnixMillis) -> bool {
        matches!(
            self.decide(replica, Heads::Stale, to_desired(self.target, self.state), now),
            AgentStep::Apply { .. }
        )
    }

    /// Takes the agent's next step, and submits its receipt.
    pub(super) fn act(&mut self, replica: &mut Replica, heads: Heads, now: UnixMillis) -> Option<Event> {
        let before = to_desired(self.target, self.state);
        let (plan, answer, outcome) = match self.decide(replica, heads, before, now) {
            AgentStep::Apply { plan, aim, .. } => {
                self.state = to_state(aim.target_state_for(plan.document()));
                if aim == ApplyGoal::Desired {
                    (plan, Answer::Applied, ReceiptOutcome::Applied {})
                } else {
                    (plan, Answer::RolledBack, ReceiptOutcome::Reverted {})
                }
            }
            AgentStep::AlreadyThere { plan, .. } => (plan, Answer::FoundDone, ReceiptOutcome::Noop {}),
            AgentStep::Refuse { plan, why } => (plan, Answer::Refused, ReceiptOutcome::Refused { why }),
            AgentStep::AlreadyBack { .. }
            | AgentStep::Wait(_)
            | AgentStep::Fetch { .. }
            | AgentStep::Read(_)
            | AgentStep::Discard(_)
            | AgentStep::Stop(_) => return None,
        };
        let seq = plan.document().seq.number();
        let progress = if answer == Answer::RolledBack {
            PlanProgress::RolledBack {}
        } else {
            PlanProgress::Done { outcome: outcome.clone() }
        };
        let details = ReceiptDetails { outcome, before, after: to_desired(self.target, self.state), at: now };
        self.memory.record_outcome(*plan, progress, details, agent_key());
        while let Some(envelope) = self.memory.outbox().first() {
            replica.pending.push(ControlCommand::Receipt { envelope: envelope.to_json() }.encode());
            self.memory.remove_accepted_receipt();
        }
        Some(Event::Answered(self.target, seq, answer))
    }

    /// Lists an engine that has the first DAG, and this agent's if it `exists`.
    pub(super) fn list_objects(&self, replica: &mut Replica, exists: bool, at: UnixMillis) {
        let state = replica.state();
        let id = id_of(self.target);
        let mut list = ObjectList::new(state.committee().cluster(), at, DAGS);
        list.listed = 1 + u32::from(exists);
        match state.genesis().target(&id) {
            None if exists => list.new.push(ListedObject {
                name: vec!["b".to_owned()],
                state: to_desired(self.target, self.state),
            }),
            Some(_) if !exists => list.missing.extend([id]),
            None | Some(_) => {}
        }
        replica
            .pending
            .push(ControlCommand::ObjectList { envelope: list.sign(agent_key()).to_json() }.encode());
    }

    /// Reports the target's state if the cluster would learn something from it.
    pub(super) fn report_state(&self, replica: &mut Replica, at: UnixMillis) {
        let state = replica.state();
        let id = id_of(self.target);
        let (Some(index), Some(seq)) = (state.genesis().target_index(&id), state.newest_seq(&id)) else {
            return;
        };
        let found = TargetReadResult::State(to_desired(self.target, self.state));
        let observation = TargetObservation { seq, at, found };
        let kind = &state.genesis().targets[index].kind;
        if state.target_view(index).is_some_and(|view| view.would_change_state(kind, &observation)) {
            let report = StateReport {
                v: 1,
                cluster: state.committee().cluster(),
                at,
                targets: [(id, observation)].into(),
            };
            replica
                .pending
                .push(ControlCommand::StateReport { envelope: report.sign(agent_key()).to_json() }.encode());
        }
    }
}
