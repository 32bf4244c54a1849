//! The agent's worker for one target. It applies plans, observes the target between plans, and sends
//! receipts.
//!
//! Invariant: as in `quorate-agent`, the target is not observed while a receipt is waiting to be sent.

use super::{
    agent::OBSERVE_EVERY,
    cluster::Cluster,
    fault::FaultKind,
    root::agent_key,
    scenario::Scenario,
    target::Target,
    time::{Seconds, wall},
};
use quorate_documents::{
    certified::Certified,
    head::Head,
    plan::{DesiredState, Plan},
    receipt::{Outcome, Refusal},
    root::Roots,
    state_report::{Found, Observation},
};
use quorate_execute::agent::{
    Account, AgentState, Aim, Freshness, HeadMark, Idle, Progress, Situation, Step, Trust, entry_of, judge,
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{CycleNumber, Millis, Shard, TargetId};

/// The agent's default clock tolerance.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(30);

/// The number of steps that one plan needs: fetch, read and apply.
const STEPS: usize = 3;

/// The inputs that all workers share in one second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) head: Option<&'a Certified<Head>>,
    pub(super) freshness: Freshness,
    pub(super) stale_after: Millis,
    pub(super) now: Seconds,
}

/// A change that the agent made to a target.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgentChange {
    /// The index of the target's watch.
    pub(super) watch: usize,
    /// The sequence number of the plan that caused the change.
    pub(super) seq: CycleNumber,
    pub(super) before: DesiredState,
    /// Whether the change rolls the plan back because heads are stale.
    pub(super) is_rollback: bool,
}

#[derive(Debug)]
pub(super) struct Worker {
    watch: usize,
    trust: Trust,
    memory: AgentState,
    /// When the next routine read is due.
    next_read: Seconds,
    observation: Option<Observation>,
    is_unsent: bool,
}

impl Worker {
    pub(super) fn new(watch: usize, target: TargetId, roots: &Roots) -> Self {
        let memory = AgentState::new(roots.newest().committee().cluster(), target.clone());
        let trust = Trust {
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

    pub(super) fn head_mark(&self) -> Option<&HeadMark> {
        self.memory.head()
    }

    pub(super) fn admit(&mut self, head: &Certified<Head>) {
        self.memory.raise_head(head);
    }

    pub(super) fn trust(&mut self, roots: &Roots) {
        self.trust.roots = roots.clone();
    }

    /// Stops reporting the target, so that the agent no longer counts as alive for this target.
    pub(super) const fn forget_observation(&mut self) {
        (self.observation, self.next_read) = (None, 0);
    }

    /// Returns the newest observation if it has changed, or if all are due.
    pub(super) fn observation_to_send(&mut self, is_all_due: bool) -> Option<(TargetId, Observation)> {
        let is_due = std::mem::take(&mut self.is_unsent) || is_all_due;
        self.observation.filter(|_| is_due).map(|observation| (self.trust.target.clone(), observation))
    }

    /// Executes the steps that the agent rules return until none remain.
    pub(super) fn act(
        &mut self,
        round: Round<'_>,
        target: &mut Target,
        cluster: &Cluster,
    ) -> Option<AgentChange> {
        self.trust.stale_after = round.stale_after;
        let (mut plan, mut observed) = (None, None);
        for _ in 0..STEPS {
            let Round { head, freshness, now, .. } = round;
            let (monotonic, wall) = (Millis::from_secs(now), wall(now, 0));
            let situation = Situation { head, plan: plan.as_deref(), observed, freshness, monotonic, wall };
            match judge(&self.trust, &self.memory, &situation) {
                Step::Fetch { seq, .. } => {
                    plan = Some(self.fetch(cluster, seq)?);
                    continue;
                }
                Step::Read(_) => {
                    observed = Some(self.read(round, target)?);
                    continue;
                }
                Step::Apply { plan, aim, .. } => return self.apply(round, target, *plan, aim),
                Step::AlreadyThere { plan, state } => {
                    target.answered = Some(now);
                    self.conclude(round, target, *plan, done(Outcome::Noop {}), state);
                }
                Step::AlreadyBack { plan, state } => {
                    self.conclude(round, target, *plan, Progress::RolledBack {}, state);
                }
                Step::Refuse { plan, why } => {
                    let state = self.read(round, target)?;
                    self.conclude(round, target, *plan, done(Outcome::Refused { why }), state);
                }
                Step::Wait(idle) => self.observe(round, target, idle),
                Step::Discard(_) | Step::Stop(_) => {}
            }
            break;
        }
        None
    }

    fn fetch(&self, cluster: &Cluster, seq: CycleNumber) -> Option<Vec<u8>> {
        let before = CycleNumber::new(seq.number().saturating_sub(1));
        cluster.running().find_map(|(_, process)| {
            let plans = process.feed.plans_after(&self.trust.target, before)?;
            plans.first().filter(|plan| plan.document().seq == seq).map(|plan| plan.envelope().to_json())
        })
    }

    /// Returns the target's state, or reports that it cannot be read.
    fn read(&mut self, round: Round<'_>, target: &Target) -> Option<DesiredState> {
        if round.scenario.affects(self.watch, FaultKind::Unreadable, round.now) {
            self.record(round, Found::Unreadable);
            return None;
        }
        Some(target.state)
    }

    fn apply(
        &mut self,
        round: Round<'_>,
        target: &mut Target,
        plan: Certified<Plan>,
        aim: Aim,
    ) -> Option<AgentChange> {
        let (before, is_rollback) = (target.state, aim != Aim::Desired);
        self.memory.begin(plan.clone(), before, aim);
        if round.scenario.affects(self.watch, FaultKind::Unchangeable, round.now) {
            if is_rollback {
                self.memory.left_unchanged();
            } else {
                self.conclude(
                    round,
                    target,
                    plan,
                    done(Outcome::Refused { why: Refusal::TargetFailed }),
                    before,
                );
            }
            return None;
        }
        let change = AgentChange { watch: self.watch, seq: plan.document().seq, before, is_rollback };
        target.state = aim.of(plan.document());
        target.planned = (!is_rollback).then_some((round.now, before));
        target.answered = Some(round.now);
        let progress = if is_rollback { Progress::RolledBack {} } else { done(Outcome::Applied {}) };
        self.conclude(round, target, plan, progress, before);
        Some(change)
    }

    /// Reads the target if the agent is idle and a read is due.
    fn observe(&mut self, round: Round<'_>, target: &mut Target, idle: Idle) {
        if !idle.is_at_rest() {
            return self.forget_observation();
        }
        if !self.memory.outbox().is_empty() || round.now < self.next_read {
            return;
        }
        self.next_read = round.now + OBSERVE_EVERY;
        let Some(state) = self.read(round, target) else { return };
        let in_force = self.memory.plan().filter(|_| idle == Idle::UpToDate);
        let in_force = in_force.and_then(|mark| Some((&mark.plan, mark.resting_state()?)));
        let Some((plan, resting)) = in_force.filter(|(_, resting)| *resting != state) else {
            return self.record(round, Found::State(state));
        };
        // Under rules 3, equal states show that the agent itself changed nothing.
        let has_roster = round.head.is_some_and(|head| head.document().roster.is_some());
        let (plan, before) = (plan.clone(), if has_roster { state } else { resting });
        self.conclude(round, target, plan, done(Outcome::Reverted {}), before);
    }

    fn record(&mut self, round: Round<'_>, found: Found) {
        let Some(entry) = round.head.and_then(|head| entry_of(head.document(), &self.trust.target)) else {
            return;
        };
        let before = self.observation.replace(Observation { seq: entry.seq, at: wall(round.now, 0), found });
        // After a plan, the receipt already reports the new state.
        self.is_unsent |=
            before.is_none_or(|it| (it.seq, it.found) != (entry.seq, found) && found != Found::Served);
    }

    fn conclude(
        &mut self,
        round: Round<'_>,
        target: &mut Target,
        plan: Certified<Plan>,
        progress: Progress,
        before: DesiredState,
    ) {
        self.next_read = round.now + OBSERVE_EVERY;
        self.record(round, Found::Served);
        let outcome =
            if let Progress::Done { outcome } = &progress { outcome.clone() } else { Outcome::Reverted {} };
        let account = Account { outcome, before, after: target.state, at: wall(round.now, 0) };
        self.memory.conclude(plan, progress, account, agent_key());
        target.note_receipt();
    }

    pub(super) fn send_receipts(&mut self, cluster: &mut Cluster, now: Seconds) {
        while let Some(envelope) = self.memory.outbox().first().filter(|_| cluster.answers_agents()) {
            cluster.submit(ControlCommand::Receipt { envelope: envelope.to_json() }.encode(), now);
            self.memory.receipt_accepted();
        }
    }
}

const fn done(outcome: Outcome) -> Progress {
    Progress::Done { outcome }
}
