//! Runs one sequence on the production code, and tells the model what happens.

use std::collections::{BTreeMap, BTreeSet};

use strum::VariantArray as _;

use super::{
    model::{APPROVE_WITHIN, Author, Event, Model, Plan},
    script::{Configuration, DAGS, PoolFault, Step},
    setup::{author_named, dag_id, genesis, summary},
};
use crate::authority::{
    agent::{Agent, Heads},
    model::{self, Answer, PAUSED, RUNNING},
    replica::Replica,
    requests,
    run::{START, at_second, second_of, target_of},
    script::{Action, Person, Target},
    setup::{self, INITIAL_SLOTS, WINDOW, agent_key, id_of, to_state},
};
use quorate_cycle::DriverOutput;
use quorate_documents::{
    object_list::{ListedObject, ObjectList},
    plan::{self, DesiredState, PlanReason},
};
use quorate_knowledge::{
    fold::ApplyObstacle,
    log::{change::FoldChange, command::ControlCommand},
};
use quorate_plan::EvidenceBundle;
use quorate_types::Millis;

/// The windows in which the DAGs join their pattern, and the goal learns how long jobs take.
const WARM_UP_WINDOWS: u64 = 12;

type Check = Result<(), String>;

pub(super) struct Run {
    replica: Replica,
    agents: Vec<Agent>,
    model: Model,
    clock: u64,
    counter: u64,
    /// The targets whose newest plan may still be approved or applied.
    open: BTreeSet<Target>,
    pub(super) vetoes: BTreeSet<String>,
    /// What the model was told, with the seconds since the start.
    pub(super) events: Vec<(u64, Event)>,
}

impl Run {
    pub(super) fn new(configuration: Configuration) -> Self {
        let genesis = genesis(configuration);
        let root = setup::first_root(&genesis, &BTreeMap::new());
        let replica = Replica::new(genesis, root, at_second(START));
        let agent = |target: &Target| {
            Agent::new(*target, if *target == Target::Pool { INITIAL_SLOTS } else { RUNNING }, &replica)
        };
        Self {
            agents: Target::VARIANTS.iter().map(agent).collect(),
            replica,
            model: Model::new(configuration),
            clock: START,
            counter: 0,
            open: BTreeSet::new(),
            vetoes: BTreeSet::new(),
            events: Vec::new(),
        }
    }

    /// Runs the steps, and returns the first difference from the model.
    pub(super) fn execute(&mut self, steps: &[Step]) -> Check {
        self.wait(1)?;
        self.list_dags();
        self.wait(WARM_UP_WINDOWS)?;
        steps.iter().try_for_each(|step| self.perform(*step).map_err(|why| format!("{why}, at {step:?}")))
    }

    fn list_dags(&mut self) {
        let cluster = self.replica.state().committee().cluster();
        let mut list = ObjectList::new(cluster, at_second(self.clock), setup::DAGS);
        list.listed = 2;
        list.new = DAGS
            .map(|dag| ListedObject { name: vec![dag_id(dag).to_owned()], state: DesiredState::Running {} })
            .into();
        let envelope = list.sign(agent_key()).to_json();
        self.replica.pending.push(ControlCommand::ObjectList { envelope }.encode());
    }

    fn perform(&mut self, step: Step) -> Check {
        match step {
            Step::ToggleGauge(gauge, dag) => self.model.gauges = &self.model.gauges ^ &[(gauge, dag)].into(),
            Step::ToggleExports => self.model.is_exporting ^= true,
            Step::ChangeByHand(target) => self.change_by_hand(target)?,
            Step::Propose { by, target, holds } => {
                self.sign(by, Action::Propose { holds }, target)?;
                self.sign(Person::Abe, Action::Approve, target)?;
            }
            Step::Approve(target) => self.sign(Person::Abe, Action::Approve, target)?,
            Step::BreakPool(_) if self.model.pool_fault.is_some() => {}
            Step::BreakPool(fault) => {
                self.model.pool_fault = Some(fault);
                self.model.stalled_since = (fault == PoolFault::Stall).then_some(self.clock);
            }
            Step::Restart => self.replica.restart(at_second(self.clock))?,
            Step::Restore => self.restore()?,
            Step::Wait { windows } => self.wait(windows)?,
        }
        self.settle()
    }

    fn sign(&mut self, by: Person, action: Action, target: Target) -> Check {
        if let Some((action, _)) =
            requests::for_action((by, action, target), self.replica.state(), self.clock)
        {
            self.counter += 1;
            requests::submit(&mut self.replica, (by, self.counter), action, at_second(self.clock));
        }
        self.settle()
    }

    fn restore(&mut self) -> Check {
        self.replica.restore(at_second(self.clock))?;
        self.observe(Event::Restored)?;
        self.wait(1)?;
        Target::VARIANTS.iter().try_for_each(|target| self.sign(Person::Ana, Action::Resume, *target))
    }

    fn change_by_hand(&mut self, target: Target) -> Check {
        // An observation must be later than the agent's previous one.
        self.wait(1)?;
        let agent = &mut self.agents[target as usize];
        agent.state = if agent.state == PAUSED { RUNNING } else { PAUSED };
        agent.report_state(&mut self.replica, at_second(self.clock).plus(Millis::new(1)));
        let event = Event::ChangedByHand(target, agent.state);
        self.observe(event)
    }

    fn wait(&mut self, windows: u64) -> Check {
        for _ in 0..windows {
            self.clock += WINDOW;
            self.replica.summary = summary(&self.model, self.agents[Target::Pool as usize].state);
            self.observe(Event::Window)?;
            self.settle()?;
        }
        Ok(())
    }

    /// Commits and lets the agents act until nothing changes.
    fn settle(&mut self) -> Check {
        loop {
            self.commit()?;
            self.run_agents()?;
            if self.replica.pending.is_empty() {
                return Ok(());
            }
        }
    }

    fn run_agents(&mut self) -> Check {
        let now = at_second(self.clock);
        for index in 0..self.agents.len() {
            match self.agents[index].act(&mut self.replica, Heads::Fresh, now) {
                Some(model::Event::Answered(target, _, answer)) => {
                    self.open.remove(&target);
                    let is_applied = answer == Answer::Applied;
                    self.observe(if is_applied { Event::Applied(target) } else { Event::Ended(target) })?;
                }
                Some(_) | None => self.agents[index].report_state(&mut self.replica, now),
            }
        }
        Ok(())
    }

    fn commit(&mut self) -> Check {
        let outputs = self.replica.settle(at_second(self.clock))?;
        let cycle = self.replica.cycle();
        for vetoed in cycle.vetoes_in(cycle.state().cycle()) {
            self.vetoes
                .insert(format!("{:?}", vetoed.veto).chars().take_while(char::is_ascii_alphabetic).collect());
        }
        check_evidence(&outputs)?;
        self.end_invalid_plans()?;
        for output in outputs {
            if let DriverOutput::Folded(folded) = output {
                folded.changes.iter().try_for_each(|change| self.observe_change(change))?;
            }
        }
        Ok(())
    }

    /// The other model of this module checks when a plan ends.
    fn end_invalid_plans(&mut self) -> Check {
        for target in self.open.clone() {
            let state = self.replica.state();
            let index = state.genesis().target_index(&id_of(target)).ok_or("a target has gone")?;
            let issued_at =
                state.newest_plan(&id_of(target)).map(|plan| second_of(plan.document().issued_at));
            let has_lapsed = issued_at.is_none_or(|issued_at| self.clock > issued_at + APPROVE_WITHIN);
            let has_ended = |obstacle| has_lapsed || !matches!(obstacle, ApplyObstacle::Unapproved);
            if state.apply_obstacle(index).is_some_and(has_ended) {
                self.open.remove(&target);
                self.observe(Event::Ended(target))?;
            }
        }
        Ok(())
    }

    fn observe_change(&mut self, change: &FoldChange) -> Check {
        let FoldChange::PlanLogged(plan) = change else { return Ok(()) };
        let target = target_of(&plan.document().target);
        self.open.insert(target);
        self.observe(Event::Logged(target, self.describe_plan(plan.document())))
    }

    fn observe(&mut self, event: Event) -> Check {
        if !matches!(event, Event::Window) {
            self.events.push((self.clock - START, event));
        }
        Ok(self.model.observe(self.clock, event)?)
    }

    fn describe_plan(&self, plan: &plan::Plan) -> Plan {
        let state = self.replica.state();
        let proposal = state.proposals().iter().find(|proposal| proposal.id == plan.policy);
        let author = match state.policy_of_plan(plan) {
            Some(policy) => author_named(&policy.name),
            None if proposal.is_some_and(|proposal| proposal.is_from_proposer) => Author::Proposer,
            None => Author::Person,
        };
        let is_rollback = plan.reason == PlanReason::Rollback;
        Plan {
            author,
            from: to_state(plan.preconditions.state),
            to: to_state(plan.desired),
            is_rollback,
            starts_hold: !is_rollback && proposal.is_some_and(|proposal| proposal.change.hold.is_some()),
        }
    }
}

/// No policy here is in shadow mode, so only a signed plan needs a bundle.
fn check_evidence(outputs: &[DriverOutput]) -> Check {
    let mut signed = Vec::new();
    let mut replayed = Vec::new();
    for output in outputs {
        if let DriverOutput::Decided(result) = output {
            signed.extend(result.plans.iter().map(|(_, plan)| plan));
        } else if let DriverOutput::Folded(folded) = output {
            for bytes in &folded.bundles {
                replayed.push(
                    EvidenceBundle::from_bytes(bytes).map_err(|error| error.to_string())?.replay().plans,
                );
            }
        }
    }
    if !signed.iter().all(|plan| replayed.iter().any(|plans| plans.contains(plan))) {
        Err("a plan's evidence does not replay to it".to_owned())
    } else if !replayed.iter().all(|plans| plans.iter().any(|plan| signed.contains(&plan))) {
        Err("a bundle is stored only for vetoed plans".to_owned())
    } else {
        Ok(())
    }
}
