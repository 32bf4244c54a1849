//! The agent in a backtest. It runs the production logic of [`quorate_execute::agent`] against the heads and
//! plans that the committee serves, with the plant (the simulated system) as its target (rules BACKTEST-L5
//! and BACKTEST-L6).
//!
//! It uses no network and no state file. Invariant: the target's state changes only through a step that the
//! production logic returned.

use crate::keys::agent_key;
use quorate_documents::{
    certified::Certified,
    genesis::Genesis,
    head::{Head, SHARD_TARGETS},
    plan::{DesiredState, Plan},
    policy::Target,
    receipt::{ReceiptOutcome, Refusal},
    root::{Roots, VerifiedRoot},
};
use quorate_execute::{
    agent::{
        AgentState, AgentStep, ApplyGoal, DecisionInputs, HeadFreshnessTracker, PlanProgress, ReceiptDetails,
        TrustConfig, admit_head, decide_next_step, newest_head,
    },
    feed::Feed,
};
use quorate_knowledge::log::command::{ControlCommand, EncodedCommand};
use quorate_types::{CycleNumber, Millis, Shard, TargetId, UnixMillis};

/// The clock skew that the agent tolerates, the same as in `quorate agent run`.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(30);

/// The maximum number of steps that the agent performs after one poll for heads. It is enough to fetch a
/// plan, read the target and apply a change, twice.
const MAX_STEPS_PER_POLL: usize = 6;

#[derive(Debug)]
pub(crate) struct BacktestAgent {
    trust: TrustConfig,
    memory: AgentState,
    freshness: HeadFreshnessTracker,
    head: Option<Certified<Head>>,
    state: DesiredState,
}

impl BacktestAgent {
    /// Creates an agent for each target, in the initial state that the genesis declares.
    pub(crate) fn create_agents(genesis: &Genesis, root: &VerifiedRoot) -> Vec<Self> {
        let create = |index: usize, target: &Target| {
            let shard = u16::try_from(index / SHARD_TARGETS).expect("a genesis has at most 2^16 shards");
            Self {
                trust: TrustConfig {
                    roots: Roots::new(root.clone()),
                    target: target.id.clone(),
                    shard: Shard::new(shard),
                    stale_after: genesis.parameters.stale_after,
                    clock_tolerance: CLOCK_TOLERANCE,
                },
                memory: AgentState::new(root.committee().cluster(), target.id.clone()),
                freshness: HeadFreshnessTracker::start(None, Millis::ZERO),
                head: None,
                state: target.kind.initial_state(),
            }
        };
        genesis.targets.iter().enumerate().map(|(index, target)| create(index, target)).collect()
    }

    /// Returns the target that this agent manages.
    pub(crate) const fn target(&self) -> &TargetId {
        &self.trust.target
    }

    /// Returns the shard whose heads this agent polls.
    pub(crate) const fn shard(&self) -> Shard {
        self.trust.shard
    }

    /// Returns the state that this agent has applied to its target.
    pub(crate) const fn state(&self) -> DesiredState {
        self.state
    }

    /// Polls the replicas for the newest head, runs the agent logic, and returns the receipts to submit
    /// (BACKTEST-L5). Each of the `feeds` holds the heads and plans that one replica serves.
    pub(crate) fn poll_and_apply<'a>(
        &mut self,
        feeds: &(impl Iterator<Item = &'a Feed> + Clone),
        since_begin: Millis,
        now: UnixMillis,
    ) -> Vec<EncodedCommand> {
        self.poll_heads(feeds.clone(), since_begin);
        self.run_steps(feeds, since_begin, now);
        self.drain_receipts()
    }

    /// Adopts the newest valid head that the replicas serve. Without one, or if two conflict, the agent keeps
    /// the head that it has. `since_begin` is the time since the start of the backtest.
    fn poll_heads<'a>(&mut self, feeds: impl Iterator<Item = &'a Feed>, since_begin: Millis) {
        let heads = feeds.filter_map(|feed| feed.head(self.trust.shard));
        let admitted = heads
            .filter_map(|head| admit_head(&self.trust, self.memory.head(), &head.envelope().to_json()).ok());
        if let Ok(Some(head)) = newest_head(admitted.collect()) {
            self.freshness.record_head(&head, since_begin);
            self.memory.store_head_if_newer(&head);
            self.head = Some(head);
        }
    }

    /// Carries out the steps that the production agent's logic asks for, until it has finished one plan or has
    /// nothing to do.
    fn run_steps<'a>(
        &mut self,
        feeds: &(impl Iterator<Item = &'a Feed> + Clone),
        since_begin: Millis,
        now: UnixMillis,
    ) {
        let mut plan = None;
        let mut observed = None;
        // Fetching and reading only gather inputs for the next step. Any other step ends this poll.
        for _ in 0..MAX_STEPS_PER_POLL {
            let situation = DecisionInputs {
                head: self.head.as_ref(),
                plan: plan.as_deref(),
                observed,
                freshness: self.freshness,
                monotonic: since_begin,
                wall: now,
            };
            match decide_next_step(&self.trust, &self.memory, &situation) {
                AgentStep::Fetch { seq, .. } => match self.fetch_plan(feeds.clone(), seq) {
                    Some(envelope) => plan = Some(envelope),
                    None => break,
                },
                AgentStep::Read(_) => observed = Some(self.state),
                AgentStep::Apply { plan, before, aim } => {
                    self.apply(*plan, before, aim, now);
                    break;
                }
                AgentStep::AlreadyThere { plan, .. } => {
                    self.finish_plan(*plan, ReceiptOutcome::Noop {}, self.state, now);
                    break;
                }
                AgentStep::Refuse { plan, why } => {
                    self.finish_plan(*plan, ReceiptOutcome::Refused { why }, self.state, now);
                    break;
                }
                AgentStep::AlreadyBack { plan, .. } => {
                    self.finish_rollback(*plan, self.state, now);
                    break;
                }
                AgentStep::Wait(_) | AgentStep::Discard(_) | AgentStep::Stop(_) => break,
            }
        }
    }

    /// Applies a logged plan without polling for a head, and returns the receipts to submit (BACKTEST-R2).
    pub(crate) fn apply_at_once(&mut self, plan: &Certified<Plan>, now: UnixMillis) -> Vec<EncodedCommand> {
        self.apply(plan.clone(), self.state, ApplyGoal::Desired, now);
        self.drain_receipts()
    }

    fn fetch_plan<'a>(&self, mut feeds: impl Iterator<Item = &'a Feed>, seq: CycleNumber) -> Option<Vec<u8>> {
        let before = CycleNumber::new(seq.number().saturating_sub(1));
        feeds.find_map(|feed| {
            let plans = feed.plans_after(&self.trust.target, before)?;
            plans.first().filter(|plan| plan.document().seq == seq).map(|plan| plan.envelope().to_json())
        })
    }

    /// Applies a plan. The simulated system accepts every change, so the target reaches the new state
    /// immediately.
    fn apply(&mut self, plan: Certified<Plan>, before: DesiredState, aim: ApplyGoal, now: UnixMillis) {
        self.memory.start_applying(plan.clone(), before, aim);
        self.state = aim.target_state_for(plan.document());
        match aim {
            ApplyGoal::Desired => self.finish_plan(plan, ReceiptOutcome::Applied {}, before, now),
            ApplyGoal::Rollback => self.finish_rollback(plan, before, now),
            // A revert undoes a plan that left the target in an unexpected state, so it counts as failed.
            ApplyGoal::Revert => {
                self.finish_plan(plan, ReceiptOutcome::Refused { why: Refusal::TargetFailed }, before, now);
            }
        }
    }

    fn finish_rollback(&mut self, plan: Certified<Plan>, before: DesiredState, now: UnixMillis) {
        let details =
            ReceiptDetails { outcome: ReceiptOutcome::Reverted {}, before, after: self.state, at: now };
        self.memory.record_outcome(
            plan,
            PlanProgress::RolledBack {},
            details,
            &agent_key(&self.trust.target),
        );
    }

    fn finish_plan(
        &mut self,
        plan: Certified<Plan>,
        outcome: ReceiptOutcome,
        before: DesiredState,
        now: UnixMillis,
    ) {
        let details = ReceiptDetails { outcome: outcome.clone(), before, after: self.state, at: now };
        self.memory.record_outcome(
            plan,
            PlanProgress::Done { outcome },
            details,
            &agent_key(&self.trust.target),
        );
    }

    /// Removes the unsent receipts and returns them as commands for the log (BACKTEST-L6). The replicas are
    /// always reachable in a backtest.
    fn drain_receipts(&mut self) -> Vec<EncodedCommand> {
        let mut receipts = Vec::new();
        while let Some(envelope) = self.memory.outbox().first() {
            receipts.push(ControlCommand::Receipt { envelope: envelope.to_json() }.encode());
            self.memory.remove_accepted_receipt();
        }
        receipts
    }
}
