//! The true state of each target, and one agent that serves them all by the production rules of `quorate-execute`.
//!
//! Setting a target never fails here, and the agent reads a target only when it has a plan for it.

use super::{
    cluster::Cluster,
    fault::FaultKind,
    root::agent_key,
    scenario::Scenario,
    time::{Seconds, wall},
};
use quorate_documents::{
    certified::Certified,
    head::Head,
    plan::{DesiredState, Plan},
    receipt::{Outcome, Refusal},
};
use quorate_execute::agent::{
    Account, AgentState, Aim, Freshness, Progress, Situation, Step, Trust, entry_of, judge, verify_head,
};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{CycleNumber, Millis, Shard};

/// The agent's default bound for its clock.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(30);

/// The steps that one plan needs: fetch, read, apply.
const STEPS: usize = 3;

/// A target, and the agent's memory of it.
#[derive(Debug)]
pub(super) struct Target {
    /// Its true state.
    pub(super) state: DesiredState,
    /// Whether a person has changed it since the agent last read it.
    pub(super) is_changed_by_hand: bool,
    /// When the agent last brought it into a plan's state, or refused a plan because a person had changed it.
    pub(super) answered: Option<Seconds>,
    trust: Trust,
    memory: AgentState,
}

#[derive(Debug)]
pub(super) struct Agent {
    /// One for each of the scenario's watches.
    pub(super) targets: Vec<Target>,
    head: Option<Certified<Head>>,
    /// `None` while the agent is down.
    freshness: Option<Freshness>,
}

impl Agent {
    pub(super) fn new(scenario: &Scenario, cluster: &Cluster) -> Self {
        let roots = &cluster.replicas[0].roots;
        let targets = scenario.watches.iter().map(|watch| Target {
            state: watch.target().kind.first_state(),
            is_changed_by_hand: false,
            answered: None,
            memory: AgentState::new(roots.newest().committee().cluster(), watch.target_id()),
            trust: Trust {
                roots: roots.clone(),
                target: watch.target_id(),
                shard: Shard::new(0),
                stale_after: Millis::from_secs(90),
                clock_tolerance: CLOCK_TOLERANCE,
            },
        });
        Self { targets: targets.collect(), head: None, freshness: None }
    }

    /// Asks the replicas for a newer head, acts on it, and submits the receipts.
    pub(super) fn step(&mut self, scenario: &Scenario, cluster: &mut Cluster, now: Seconds) {
        if scenario.is_active(FaultKind::AgentDown, now) {
            (self.head, self.freshness) = (None, None);
            return;
        }
        let monotonic = Millis::from_secs(now);
        let mut freshness = self.freshness.unwrap_or_else(|| self.start(monotonic));
        let processes = cluster.replicas.iter_mut().filter_map(|replica| replica.process.as_mut());
        processes.for_each(|process| process.status.agent_seen = Some(now));
        if let Some(head) = self.newer_head(cluster) {
            freshness.notice(&head, monotonic);
            let is_named = |target: &&mut Target| entry_of(head.document(), &target.trust.target).is_some();
            for target in self.targets.iter_mut().filter(is_named) {
                target.follow(&head, freshness, cluster, now);
            }
            self.head = Some(head);
        }
        self.freshness = Some(freshness);
    }

    /// Reads the state files back.
    fn start(&mut self, monotonic: Millis) -> Freshness {
        for Target { memory, trust, .. } in &mut self.targets {
            *memory = AgentState::from_bytes(&memory.to_bytes(), &trust.roots, &trust.target)
                .expect("it is its own");
        }
        Freshness::start(self.targets.iter().find_map(|target| target.memory.head()), monotonic)
    }

    fn newer_head(&mut self, cluster: &Cluster) -> Option<Certified<Head>> {
        if cluster.running().count() < cluster.size.one_honest() {
            return None;
        }
        let rank = |head: &Certified<Head>| (head.document().epoch, head.document().number);
        let heads =
            cluster.running().filter_map(|(replica, it)| Some((replica, it.feed.head(Shard::new(0))?)));
        let (replica, head) = heads.max_by_key(|(_, head)| rank(head))?;
        if self.head.as_ref().is_some_and(|known| rank(known) >= rank(head)) {
            return None;
        }
        for Target { trust, .. } in &mut self.targets {
            if trust.roots.of(head.document().epoch).is_none() {
                trust
                    .roots
                    .follow(&replica.roots.newest().envelope().to_json())
                    .expect("the owner has signed it");
            }
        }
        verify_head(&self.targets[0].trust.roots, &head.envelope().to_json()).ok()
    }
}

impl Target {
    /// Makes the change of a person who does not use quorate.
    pub(super) fn change_by_hand(&mut self) {
        self.is_changed_by_hand = true;
        self.state = match self.state.amount() {
            Some(slots) => DesiredState::Slots { slots: if slots > 8 { slots - 2 } else { slots + 2 } },
            None if self.state == (DesiredState::Paused {}) => DesiredState::Running {},
            None => DesiredState::Paused {},
        };
    }

    fn follow(&mut self, head: &Certified<Head>, freshness: Freshness, cluster: &mut Cluster, now: Seconds) {
        self.memory.raise_head(head);
        let (mut plan, mut observed) = (None, None);
        for _ in 0..STEPS {
            let (monotonic, wall) = (Millis::from_secs(now), wall(now, 0));
            let situation =
                Situation { head: Some(head), plan: plan.as_deref(), observed, freshness, monotonic, wall };
            let before = self.state;
            let (concluded, outcome) = match judge(&self.trust, &self.memory, &situation) {
                Step::Fetch { seq, .. } => {
                    plan = self.fetch(cluster, seq);
                    continue;
                }
                Step::Read(_) => {
                    observed = Some(self.state);
                    continue;
                }
                Step::Apply { plan, before, aim } => {
                    assert_eq!(aim, Aim::Desired, "no policy here rolls back");
                    self.memory.begin(Certified::clone(&plan), before, aim);
                    self.state = aim.of(plan.document());
                    (plan, Outcome::Applied {})
                }
                Step::AlreadyThere { plan, .. } => (plan, Outcome::Noop {}),
                Step::Refuse { plan, why } => (plan, Outcome::Refused { why }),
                Step::AlreadyBack { .. } | Step::Wait(_) | Step::Discard(_) | Step::Stop(_) => return,
            };
            return self.conclude(*concluded, outcome, before, cluster, now);
        }
    }

    fn fetch(&self, cluster: &Cluster, seq: CycleNumber) -> Option<Vec<u8>> {
        let before = CycleNumber::new(seq.number().saturating_sub(1));
        cluster.running().find_map(|(_, process)| {
            let plans = process.feed.plans_after(&self.trust.target, before)?;
            plans.first().filter(|plan| plan.document().seq == seq).map(|plan| plan.envelope().to_json())
        })
    }

    fn conclude(
        &mut self,
        plan: Certified<Plan>,
        outcome: Outcome,
        before: DesiredState,
        cluster: &mut Cluster,
        now: Seconds,
    ) {
        let was_changed = std::mem::take(&mut self.is_changed_by_hand);
        let is_outdated = was_changed && outcome == Outcome::Refused { why: Refusal::Precondition };
        if is_outdated || self.state == plan.document().desired {
            self.answered = Some(now);
        }
        let account = Account { outcome: outcome.clone(), before, after: self.state, at: wall(now, 0) };
        self.memory.conclude(plan, Progress::Done { outcome }, account, agent_key());
        while let Some(envelope) = self.memory.outbox().first() {
            cluster.submit(ControlCommand::Receipt { envelope: envelope.to_json() }.encode(), now);
            self.memory.receipt_accepted();
        }
    }
}
