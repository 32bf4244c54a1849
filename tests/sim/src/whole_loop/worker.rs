//! The agent's worker for one target. It applies plans, observes the target between plans, and sends
//! receipts.
//!
//! Invariant: as in `quorate-agent`, the target is not observed while a receipt is waiting to be sent.

use super::{
    agent::OBSERVE_INTERVAL,
    cluster::LoopCluster,
    fault::LoopFaultKind,
    root::agent_key,
    scenario::LoopScenario,
    target::SimulatedTarget,
    time::{Seconds, wall_time},
};
use quorate_documents::{
    certified::Certified,
    head::Head,
    plan::{DesiredState, Plan},
    receipt::{ReceiptOutcome, Refusal},
    root::Roots,
    state_report::{TargetObservation, TargetReadResult},
};
use quorate_execute::agent::{
    AgentState, AgentStep, ApplyGoal, DecisionInputs, HeadFreshnessTracker, HeadHighWaterMark, IdleReason,
    PlanProgress, ReceiptDetails, TrustConfig, decide_next_step, find_head_entry,
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{CycleNumber, Millis, Shard, TargetId};

/// The agent's default clock tolerance.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(30);

/// The number of steps that one plan needs: fetch, read and apply.
const STEPS_PER_PLAN: usize = 3;

/// The inputs that the agent's per-target workers share during one simulated second.
#[derive(Clone, Copy, Debug)]
pub(super) struct WorkerContext<'a> {
    pub(super) scenario: &'a LoopScenario,
    pub(super) head: Option<&'a Certified<Head>>,
    pub(super) freshness: HeadFreshnessTracker,
    pub(super) stale_after: Millis,
    pub(super) now: Seconds,
}

/// A change that the agent made to a target.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgentChange {
    /// The index of the changed target.
    pub(super) watch: usize,
    /// The sequence number of the plan that caused the change.
    pub(super) seq: CycleNumber,
    pub(super) before: DesiredState,
    /// Whether the change rolls the plan back because heads are stale.
    pub(super) is_rollback: bool,
}

#[derive(Debug)]
pub(super) struct AgentWorkerModel {
    watch: usize,
    trust: TrustConfig,
    memory: AgentState,
    /// When the next routine read is due.
    next_read: Seconds,
    observation: Option<TargetObservation>,
    is_unsent: bool,
}

impl AgentWorkerModel {
    pub(super) fn new(watch: usize, target: TargetId, roots: &Roots) -> Self {
        let memory = AgentState::new(roots.newest_root().committee().cluster(), target.clone());
        let trust = TrustConfig {
            roots: roots.clone(),
            target,
            shard: Shard::new(0),
            stale_after: Millis::ZERO,
            clock_tolerance: CLOCK_TOLERANCE,
        };
        Self { watch, trust, memory, next_read: 0, observation: None, is_unsent: false }
    }

    /// Simulates a restart: reloads the state file and discards everything else.
    pub(super) fn restart(&mut self) {
        self.memory = AgentState::from_bytes(&self.memory.to_bytes(), &self.trust.roots, &self.trust.target)
            .expect("the worker's own state file is valid");
        self.forget_observation();
    }

    pub(super) fn head_high_water_mark(&self) -> Option<&HeadHighWaterMark> {
        self.memory.head()
    }

    pub(super) fn admit_head(&mut self, head: &Certified<Head>) {
        self.memory.store_head_if_newer(head);
    }

    pub(super) fn set_trusted_roots(&mut self, roots: &Roots) {
        self.trust.roots = roots.clone();
    }

    /// Stops reporting the target, so that the agent no longer counts as alive for this target.
    pub(super) const fn forget_observation(&mut self) {
        (self.observation, self.next_read) = (None, 0);
    }

    /// Returns the newest observation of the target if it has changed, or if `is_all_due` requests a periodic
    /// resend of all observations.
    pub(super) fn observation_to_send(&mut self, is_all_due: bool) -> Option<(TargetId, TargetObservation)> {
        let is_due = std::mem::take(&mut self.is_unsent) || is_all_due;
        self.observation.filter(|_| is_due).map(|observation| (self.trust.target.clone(), observation))
    }

    /// Executes the steps that the production agent logic selects for this target, until none remain.
    pub(super) fn run_steps(
        &mut self,
        round: WorkerContext<'_>,
        target: &mut SimulatedTarget,
        cluster: &LoopCluster,
    ) -> Option<AgentChange> {
        self.trust.stale_after = round.stale_after;
        let (mut plan, mut observed) = (None, None);
        for _ in 0..STEPS_PER_PLAN {
            let WorkerContext { head, freshness, now, .. } = round;
            let (monotonic, wall) = (Millis::from_secs(now), wall_time(now, 0));
            let situation =
                DecisionInputs { head, plan: plan.as_deref(), observed, freshness, monotonic, wall };
            match decide_next_step(&self.trust, &self.memory, &situation) {
                AgentStep::Fetch { seq, .. } => {
                    plan = Some(self.fetch_plan(cluster, seq)?);
                    continue;
                }
                AgentStep::Read(_) => {
                    observed = Some(self.read_target(round, target)?);
                    continue;
                }
                AgentStep::Apply { plan, aim, .. } => return self.apply(round, target, *plan, aim),
                AgentStep::AlreadyThere { plan, state } => {
                    target.answered = Some(now);
                    self.finish_plan(round, target, *plan, finished_progress(ReceiptOutcome::Noop {}), state);
                }
                AgentStep::AlreadyBack { plan, state } => {
                    self.finish_plan(round, target, *plan, PlanProgress::RolledBack {}, state);
                }
                AgentStep::Refuse { plan, why } => {
                    let state = self.read_target(round, target)?;
                    self.finish_plan(
                        round,
                        target,
                        *plan,
                        finished_progress(ReceiptOutcome::Refused { why }),
                        state,
                    );
                }
                AgentStep::Wait(idle) => self.observe_target(round, target, idle),
                AgentStep::Discard(_) | AgentStep::Stop(_) => {}
            }
            break;
        }
        None
    }

    fn fetch_plan(&self, cluster: &LoopCluster, seq: CycleNumber) -> Option<Vec<u8>> {
        let before = CycleNumber::new(seq.number().saturating_sub(1));
        cluster.running_replicas().find_map(|(_, process)| {
            let plans = process.feed.plans_after(&self.trust.target, before)?;
            plans.first().filter(|plan| plan.document().seq == seq).map(|plan| plan.envelope().to_json())
        })
    }

    /// Returns the target's state, or reports that it cannot be read.
    fn read_target(&mut self, round: WorkerContext<'_>, target: &SimulatedTarget) -> Option<DesiredState> {
        if round.scenario.target_has_fault(self.watch, LoopFaultKind::Unreadable, round.now) {
            self.record_observation(round, TargetReadResult::Unreadable);
            return None;
        }
        Some(target.state)
    }

    fn apply(
        &mut self,
        round: WorkerContext<'_>,
        target: &mut SimulatedTarget,
        plan: Certified<Plan>,
        aim: ApplyGoal,
    ) -> Option<AgentChange> {
        let (before, is_rollback) = (target.state, aim != ApplyGoal::Desired);
        self.memory.start_applying(plan.clone(), before, aim);
        if round.scenario.target_has_fault(self.watch, LoopFaultKind::Unchangeable, round.now) {
            if is_rollback {
                self.memory.record_target_unchanged();
            } else {
                self.finish_plan(
                    round,
                    target,
                    plan,
                    finished_progress(ReceiptOutcome::Refused { why: Refusal::TargetFailed }),
                    before,
                );
            }
            return None;
        }
        let change = AgentChange { watch: self.watch, seq: plan.document().seq, before, is_rollback };
        target.state = aim.target_state_for(plan.document());
        target.planned = (!is_rollback).then_some((round.now, before));
        target.answered = Some(round.now);
        let progress = if is_rollback {
            PlanProgress::RolledBack {}
        } else {
            finished_progress(ReceiptOutcome::Applied {})
        };
        self.finish_plan(round, target, plan, progress, before);
        Some(change)
    }

    /// Reads the target if the agent is idle and a read is due.
    fn observe_target(&mut self, round: WorkerContext<'_>, target: &mut SimulatedTarget, idle: IdleReason) {
        if !idle.has_nothing_to_apply() {
            return self.forget_observation();
        }
        if !self.memory.outbox().is_empty() || round.now < self.next_read {
            return;
        }
        self.next_read = round.now + OBSERVE_INTERVAL;
        let Some(state) = self.read_target(round, target) else { return };
        let in_force = self.memory.plan().filter(|_| idle == IdleReason::UpToDate);
        let in_force = in_force.and_then(|mark| Some((&mark.plan, mark.expected_idle_state()?)));
        let Some((plan, resting)) = in_force.filter(|(_, resting)| *resting != state) else {
            return self.record_observation(round, TargetReadResult::State(state));
        };
        // Since rules 3, equal states show that the agent itself changed nothing.
        let has_roster = round.head.is_some_and(|head| head.document().roster.is_some());
        let (plan, before) = (plan.clone(), if has_roster { state } else { resting });
        self.finish_plan(round, target, plan, finished_progress(ReceiptOutcome::Reverted {}), before);
    }

    fn record_observation(&mut self, round: WorkerContext<'_>, found: TargetReadResult) {
        let Some(entry) = round.head.and_then(|head| find_head_entry(head.document(), &self.trust.target))
        else {
            return;
        };
        let before = self.observation.replace(TargetObservation {
            seq: entry.seq,
            at: wall_time(round.now, 0),
            found,
        });
        // After a plan, the receipt already reports the new state.
        self.is_unsent |= before
            .is_none_or(|it| (it.seq, it.found) != (entry.seq, found) && found != TargetReadResult::Served);
    }

    fn finish_plan(
        &mut self,
        round: WorkerContext<'_>,
        target: &mut SimulatedTarget,
        plan: Certified<Plan>,
        progress: PlanProgress,
        before: DesiredState,
    ) {
        self.next_read = round.now + OBSERVE_INTERVAL;
        self.record_observation(round, TargetReadResult::Served);
        let outcome = if let PlanProgress::Done { outcome } = &progress {
            outcome.clone()
        } else {
            ReceiptOutcome::Reverted {}
        };
        let account = ReceiptDetails { outcome, before, after: target.state, at: wall_time(round.now, 0) };
        self.memory.record_outcome(plan, progress, account, agent_key());
        target.record_receipt();
    }

    pub(super) fn send_receipts(&mut self, cluster: &mut LoopCluster, now: Seconds) {
        while let Some(envelope) = self.memory.outbox().first().filter(|_| cluster.answers_agents()) {
            cluster.submit(ControlCommand::Receipt { envelope: envelope.to_json() }.encode(), now);
            self.memory.remove_accepted_receipt();
        }
    }
}

const fn finished_progress(outcome: ReceiptOutcome) -> PlanProgress {
    PlanProgress::Done { outcome }
}
