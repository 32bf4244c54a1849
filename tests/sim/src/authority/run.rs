//! Runs one sequence on the production code and on the model, and compares them after every step.

use std::collections::{BTreeMap, BTreeSet};

use strum::VariantArray as _;

use super::{
    agent::{Agent, Heads},
    membership::LIST_INTERVAL,
    model::{Author, Event, Model, PAUSED, Plan, RUNNING, Request},
    replica::Replica,
    requests,
    script::{Action, Operation, Person, Scope, Step, Target},
    setup::{self, INITIAL_SLOTS, WINDOW, id_of, to_state},
};
use quorate_cycle::{CycleResult, DriverOutput};
use quorate_documents::plan::{self, PlanReason};
use quorate_knowledge::{
    log::{
        change::{FoldChange, PlanEffect, TargetUpdate},
        command::ControlCommand,
    },
    operator_request::OperatorAction,
    windows::snapshot::Finality,
};
use quorate_plan::{HoldReason, PolicyDecision};
use quorate_types::{Digest, Millis, Quantity, TargetId, UnixMillis};

/// The second at which a run starts. The grace period of a window has just ended.
pub(super) const START: u64 = 1_800_000_002;

type Check = Result<(), String>;

/// A request that has no outcome yet.
struct Signed {
    digest: Digest,
    by: Person,
    request: Request,
    at: u64,
}

pub(super) struct Run<'a> {
    replica: Replica,
    agents: Vec<Agent>,
    model: Model,
    scopes: BTreeMap<Person, Scope>,
    clock: u64,
    counter: u64,
    /// Whether the engine has the second DAG.
    has_object: bool,
    listed_at: u64,
    signed: Option<Signed>,
    was_accepted: bool,
    /// The operations that happened while each outstanding plan was valid.
    operations: BTreeMap<(Target, u64), BTreeSet<Operation>>,
    pub(super) pairs: BTreeSet<(Operation, Operation)>,
    trace: Option<&'a mut dyn FnMut(&str)>,
}

pub(super) const fn at_second(second: u64) -> UnixMillis {
    UnixMillis::new(second * 1_000)
}

pub(super) const fn second_of(time: UnixMillis) -> u64 {
    time.as_millis() / 1_000
}

pub(super) fn target_of(id: &TargetId) -> Target {
    *Target::VARIANTS.iter().find(|target| id_of(**target) == *id).expect("there are no other targets")
}

impl<'a> Run<'a> {
    pub(super) fn new(trace: Option<&'a mut dyn FnMut(&str)>) -> Self {
        let model = Model::new();
        let scopes = [(Person::Pager, Scope::StopOnly)].into();
        let genesis = setup::genesis(&model.configuration);
        let root = setup::first_root(&genesis, &scopes);
        let replica = Replica::new(genesis, root, at_second(START));
        let agent = |target: &Target| {
            Agent::new(*target, if *target == Target::Pool { INITIAL_SLOTS } else { RUNNING }, &replica)
        };
        Self {
            agents: Target::VARIANTS.iter().map(agent).collect(),
            replica,
            model,
            scopes,
            clock: START,
            counter: 0,
            has_object: true,
            listed_at: 0,
            signed: None,
            was_accepted: false,
            operations: BTreeMap::new(),
            pairs: BTreeSet::new(),
            trace,
        }
    }

    /// Runs the steps, and returns the first difference from the model.
    pub(super) fn execute(&mut self, steps: &[Step]) -> Check {
        self.wait(1)?;
        for step in steps {
            self.log(|| format!("{step:?}"));
            let outstanding = Vec::from_iter(self.model.outstanding_plans());
            if self.perform(*step).map_err(|why| format!("{why}, at {step:?}"))?
                && let Some(operation) = step.operation()
            {
                self.record_pairs(operation, &outstanding);
            }
        }
        Ok(())
    }

    fn record_pairs(&mut self, operation: Operation, outstanding: &[((Target, u64), bool)]) {
        for (plan, is_valid) in outstanding {
            let earlier = self.operations.entry(*plan).or_default();
            self.pairs.extend(earlier.iter().map(|first| (*first, operation)));
            earlier.extend(is_valid.then_some(operation));
        }
    }

    fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace(&format!("{:5} s  {}", self.clock - START, line()));
        }
    }

    /// Performs a step, and returns whether it had an effect.
    fn perform(&mut self, step: Step) -> Result<bool, String> {
        let mut wanted = self.model.configuration.clone();
        match step {
            Step::Sign(by, action, target) => {
                self.sign_action((by, action, target));
                return self.decide_request();
            }
            Step::SetLimits(limits) => wanted.limits = limits,
            Step::Toggle(setting) if wanted.has(setting) => wanted.settings.retain(|other| *other != setting),
            Step::Toggle(setting) => wanted.settings.push(setting),
            Step::Freeze(minutes) => {
                wanted.frozen_from = minutes.map(|minutes| (self.clock / 60 + minutes) * 60);
            }
            Step::Remove(target) => wanted.targets.retain(|other| *other != target),
            Step::Add(target) => wanted.targets.extend((!wanted.targets.contains(&target)).then_some(target)),
            Step::TogglePattern => wanted.has_pattern ^= true,
            Step::ToggleObject => self.has_object ^= true,
            Step::SetScope(person, scope) => {
                self.scopes.insert(person, scope);
                self.observe(&Event::ScopeChanged(person, scope))?;
                self.start_epoch()?;
            }
            Step::NewRoot => self.start_epoch()?,
            Step::Outage { seconds, signed } => self.lose_quorum(seconds, signed)?,
            Step::ToggleAgent(target) => self.agents[target as usize].is_alive ^= true,
            Step::Restart => self.replica.restart(at_second(self.clock))?,
            Step::ChangeByHand(target) => self.change_by_hand(target)?,
            Step::SetSymptoms { has_backlog, is_failing } => {
                self.replica.summary = setup::summary(has_backlog, is_failing);
            }
            Step::Wait { windows } => self.wait(windows)?,
        }
        if wanted == self.model.configuration {
            self.settle()?;
            return Ok(!matches!(
                step,
                Step::SetLimits(_) | Step::Freeze(_) | Step::Remove(_) | Step::Add(_)
            ));
        }
        if let Some((action, request)) = requests::for_configuration(wanted, self.replica.state()) {
            self.sign(Person::Ana, action, request);
        }
        self.decide_request()
    }

    fn sign_action(&mut self, signed: (Person, Action, Target)) {
        if let Some((action, request)) = requests::for_action(signed, self.replica.state(), self.clock) {
            self.sign(signed.0, action, request);
        }
    }

    fn sign(&mut self, by: Person, action: OperatorAction, mut request: Request) {
        self.counter += 1;
        let digest = requests::submit(&mut self.replica, (by, self.counter), action, at_second(self.clock));
        if let Request::Propose { id, .. } = &mut request {
            *id = *digest.as_bytes();
        }
        self.signed = Some(Signed { digest, by, request, at: self.clock });
    }

    /// Commits the signed request, if there is one. Returns whether it was accepted.
    fn decide_request(&mut self) -> Result<bool, String> {
        self.was_accepted = false;
        self.settle()?;
        if self.signed.is_some() {
            Err("the request has no outcome".to_owned())
        } else {
            Ok(self.was_accepted)
        }
    }

    fn wait(&mut self, windows: u64) -> Check {
        for _ in 0..windows {
            self.clock += WINDOW;
            self.settle()?;
            self.list_objects()?;
        }
        Ok(())
    }

    fn list_objects(&mut self) -> Check {
        let agent = &self.agents[Target::DagB as usize];
        if !agent.is_alive
            || !self.model.configuration.has_pattern
            || self.clock < self.listed_at + LIST_INTERVAL
        {
            return Ok(());
        }
        self.listed_at = self.clock;
        agent.list_objects(&mut self.replica, self.has_object, at_second(self.clock));
        self.observe(&Event::Listed { exists: self.has_object })?;
        self.settle()
    }

    /// Commits the next root, and waits for the new epoch's first head.
    fn start_epoch(&mut self) -> Check {
        let envelope = setup::next_root_envelope(self.replica.roots.newest_root(), &self.scopes);
        self.replica.pending.push(ControlCommand::Root { envelope }.encode());
        self.commit()?;
        self.wait(1)
    }

    fn lose_quorum(&mut self, seconds: u64, signed: Option<(Person, Action, Target)>) -> Check {
        if let Some(signed) = signed {
            self.sign_action(signed);
        }
        self.clock += seconds;
        self.run_agents(Heads::Stale)?;
        self.decide_request().map(drop)
    }

    /// Changes the target outside quorate. Only a live agent can notice that.
    fn change_by_hand(&mut self, target: Target) -> Check {
        if !self.agents[target as usize].is_alive || !self.model.is_present(target) {
            return Ok(());
        }
        // An observation must be later than the agent's previous one.
        self.wait(1)?;
        let agent = &mut self.agents[target as usize];
        agent.state = match (target, agent.state) {
            (Target::Pool, 5) => INITIAL_SLOTS,
            (Target::Pool, _) => 5,
            (Target::DagA | Target::DagB, PAUSED) => RUNNING,
            (Target::DagA | Target::DagB, _) => PAUSED,
        };
        agent.report_state(&mut self.replica, at_second(self.clock).plus(Millis::new(1)));
        let event = Event::ChangedByHand(target, agent.state);
        self.observe(&event)
    }

    /// Commits and lets the agents act until nothing changes, and compares before each round.
    fn settle(&mut self) -> Check {
        loop {
            self.commit()?;
            self.compare()?;
            self.run_agents(Heads::Fresh)?;
            if self.replica.pending.is_empty() {
                return Ok(());
            }
        }
    }

    fn run_agents(&mut self, heads: Heads) -> Check {
        let now = at_second(self.clock);
        for index in 0..self.agents.len() {
            let agent = &mut self.agents[index];
            if !agent.is_alive {
                continue;
            }
            match agent.act(&mut self.replica, heads, now) {
                Some(event) => self.observe(&event)?,
                None if heads == Heads::Fresh => agent.report_state(&mut self.replica, now),
                None => {}
            }
        }
        Ok(())
    }

    fn compare(&mut self) -> Check {
        let now = at_second(self.clock);
        for agent in &mut self.agents {
            let target = agent.target;
            let applies = agent.would_apply(&self.replica, now);
            if applies != self.model.may_apply(target) {
                let what = if applies { "may apply a forbidden" } else { "may not apply a valid" };
                return Err(format!("the agent of {target:?} {what} plan"));
            }
            let undoes = agent.would_undo(&self.replica, now);
            if self.model.may_undo(target, agent.state) == Some(!undoes) {
                let what = if undoes { "may undo a plan that must stay" } else { "may not undo its plan" };
                return Err(format!("the agent of {target:?} {what}"));
            }
        }
        Ok(())
    }

    fn commit(&mut self) -> Check {
        for output in self.replica.settle(at_second(self.clock))? {
            if let DriverOutput::Folded(folded) = output {
                folded.changes.iter().try_for_each(|change| self.observe_change(change))?;
            } else if let DriverOutput::Decided(result) = output {
                self.observe_decisions(&result)?;
            }
        }
        Ok(())
    }

    fn observe(&mut self, event: &Event) -> Check {
        if !matches!(event, Event::Time(_) | Event::Window(_)) {
            self.log(|| format!("    {event:?}"));
        }
        self.model.observe(event)
    }

    fn observe_decisions(&mut self, result: &CycleResult) -> Check {
        for report in &result.report.policies {
            let PolicyDecision::Held { why } = &report.decision else { continue };
            if matches!(why, HoldReason::Rejected { .. }) {
                return Err(format!("the planner and the checker disagree on {}: {why}", report.policy));
            }
            let policy = self.replica.state().genesis().policy(&report.policy);
            if let (HoldReason::PlansPerHour { .. }, Some(action)) =
                (why, policy.and_then(|policy| policy.action.as_ref()))
            {
                self.observe(&Event::HeldByBudget(target_of(&action.target)))?;
            }
        }
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the model needs only some changes")]
    fn observe_change(&mut self, change: &FoldChange) -> Check {
        let event = match change {
            FoldChange::TimeMoved(now) => Event::Time(second_of(*now)),
            FoldChange::WindowClosed(closed) => {
                // Each template has one instance per DAG, and the pool's policy is the last one.
                let dags = closed.readings.len() / 2;
                let authors =
                    [vec![Author::Pause; dags], vec![Author::Heal; dags], vec![Author::Grow]].concat();
                for (reading, author) in closed.readings.iter().zip(authors) {
                    if closed.finality == Finality::Confirmed
                        && reading.value().is_some_and(|gauge| gauge.high == Quantity::ZERO)
                    {
                        self.model.observe(&Event::Cleared(author, second_of(closed.closed_at)))?;
                    }
                }
                Event::Window(second_of(closed.closed_at))
            }
            FoldChange::PlanLogged(plan) => {
                Event::Logged(target_of(&plan.document().target), self.describe_plan(plan.document()))
            }
            FoldChange::EffectSettled { target, effect: PlanEffect::Worse, .. } => {
                Event::JudgedWorse(target_of(target))
            }
            FoldChange::Target { target, fact }
                if matches!(**fact, TargetUpdate::PlanWithdrawn(_) | TargetUpdate::PlanFrozen(..)) =>
            {
                Event::Withdrawn(target_of(target))
            }
            FoldChange::OperatorRequestLogged { request, .. } => {
                self.outcome(Some(request.digest()), true)?
            }
            FoldChange::OperatorRequestRefused { request, why } => {
                self.log(|| format!("    refused: {why}"));
                self.outcome(request.as_ref().map(|(digest, _)| *digest), false)?
            }
            FoldChange::PoliciesChanged(change) if !change.is_signed() => Event::MembersChanged,
            FoldChange::RootRefused(why) => return Err(format!("the root was refused: {why}")),
            FoldChange::Malformed => return Err("a command is malformed".to_owned()),
            _ => return Ok(()),
        };
        self.observe(&event)
    }

    fn outcome(&mut self, digest: Option<Digest>, is_accepted: bool) -> Result<Event, String> {
        let signed = self.signed.take().filter(|signed| Some(signed.digest) == digest);
        let Signed { by, request, at, .. } = signed.ok_or("an outcome belongs to no request")?;
        self.was_accepted = is_accepted;
        Ok(Event::Decided { by, request, signed_at: at, decided_at: self.clock, is_accepted })
    }

    fn describe_plan(&self, plan: &plan::Plan) -> Plan {
        let policies = &self.replica.state().genesis().policies;
        let author = match policies.iter().find(|policy| Digest::of_value(*policy) == plan.policy) {
            Some(policy) if policy.name.starts_with("grow") => Author::Grow,
            Some(policy) if policy.name.starts_with("pause") => Author::Pause,
            Some(_) => Author::Heal,
            None => Author::Proposal(*plan.policy.as_bytes()),
        };
        Plan {
            seq: plan.seq.number(),
            author,
            from: to_state(plan.preconditions.state),
            to: to_state(plan.desired),
            is_rollback: plan.reason == PlanReason::Rollback,
            issued_at: second_of(plan.issued_at),
            expires_at: second_of(plan.expires_at),
        }
    }
}
