//! Replays the traffic that `just scorecard --save` recorded from real engines, against the starter policies.
//!
//! The test is the agent: it lists the engine's objects, and reports what people did to them. Every plan and every
//! page must lie in a period in which a situation allowed it. Every required one must meet its deadline.

use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use super::{bodies::EngineRequest, replica::ScenarioReplica, scenarios::SCENARIOS, timeline::WINDOW};
use quorate_documents::{
    object_list::{ListedObject, ObjectList},
    plan::{DesiredState, Plan},
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_explain::problems::{Problem, ProblemKey, ProblemKind, Severity};
use quorate_ingest::{form::IngestProtocol, recording};
use quorate_knowledge::log::{change::FoldChange, command::ControlCommand};
use quorate_types::{Millis, TargetId, UnixMillis, WindowIndex};

#[derive(Deserialize)]
struct Script {
    /// The arrival time of the first request.
    start: UnixMillis,
    end: UnixMillis,
    /// The first state of each object, and the states that people gave it.
    manual: Vec<(UnixMillis, TargetId, DesiredState)>,
    windows: Vec<AllowedPeriod>,
}

#[derive(Debug, Deserialize)]
struct AllowedPeriod {
    situation: String,
    kind: String,
    targets: Vec<String>,
    start: UnixMillis,
    deadline: Option<UnixMillis>,
    end: Option<UnixMillis>,
    /// The lowest and the highest size that a plan may set, and the one that it must reach.
    sizes: Option<(u32, u32)>,
    goal: Option<u32>,
}

/// A plan, or the start of a page.
#[derive(Debug)]
struct Reaction {
    time: UnixMillis,
    kind: &'static str,
    /// A target, or a policy that has none.
    subject: String,
    /// The declared name of the policy whose symptom or cap pages.
    policy: Option<String>,
    size: Option<u32>,
}

impl Reaction {
    fn of_plan(plan: &Plan, time: UnixMillis) -> Self {
        let size = plan.desired.numeric_value();
        let kind = match size {
            Some(_) if size > plan.preconditions.state.numeric_value() => "grow",
            Some(_) => "shrink",
            None if plan.desired == (DesiredState::Paused {}) => "pause",
            None => "resume",
        };
        Self { time, kind, subject: plan.target.to_string(), policy: None, size }
    }

    fn of_page(problem: &ProblemKey, time: UnixMillis) -> Self {
        let name = problem.subject.name();
        let (policy, subject) = name.split_once('@').unwrap_or((name, name));
        let policy =
            matches!(problem.kind, ProblemKind::Symptom | ProblemKind::PauseCap).then(|| policy.to_owned());
        Self { time, kind: "page", subject: subject.to_owned(), policy, size: None }
    }
}

impl AllowedPeriod {
    fn contains(&self, reaction: &Reaction) -> bool {
        self.kind == reaction.kind
            && self.targets.contains(&reaction.subject)
            && reaction.time >= self.start
            && self.end.is_none_or(|end| reaction.time <= end)
            && self.sizes.zip(reaction.size).is_none_or(|((low, high), size)| (low..=high).contains(&size))
    }

    fn is_met_by(&self, reaction: &Reaction) -> bool {
        self.contains(reaction)
            && Some(reaction.time) <= self.deadline
            && self.goal.is_none_or(|goal| reaction.size == Some(goal))
    }
}

impl ScenarioReplica {
    /// Signs the list of each pattern, and the state of each member.
    pub(super) fn report(&mut self, states: &BTreeMap<TargetId, DesiredState>, at: UnixMillis) {
        let state = self.state();
        let cluster = Self::cluster();
        let genesis = state.genesis();
        let mut commands = Vec::new();
        for pattern in genesis.patterns() {
            let mut list = ObjectList::new(cluster, at, pattern.name());
            for (id, state) in states.iter().filter(|(id, _)| genesis.covering_pattern(id) == Some(pattern)) {
                let name = id.as_str().split('/').skip(2).map(str::to_owned).collect();
                list.listed += 1;
                list.new.extend(genesis.target(id).is_none().then_some(ListedObject { name, state: *state }));
            }
            commands.push(ControlCommand::ObjectList { envelope: list.sign(&self.agent).to_json() });
        }
        let observations = states.iter().filter_map(|(id, found)| {
            let found = TargetReadResult::State(*found);
            Some((id.clone(), TargetObservation { seq: state.newest_seq(id)?, at, found }))
        });
        let report = StateReport { v: 1, cluster, at, targets: observations.collect() };
        if !report.targets.is_empty() {
            commands.push(ControlCommand::StateReport { envelope: report.sign(&self.agent).to_json() });
        }
        commands.into_iter().for_each(|command| self.submit(command));
    }
}

/// Returns the reactions, and the declared names of the policies that can page.
fn replay(engine: &str, script: &Script) -> (Vec<Reaction>, BTreeSet<String>) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text =
        fs::read_to_string(root.join(format!("examples/starters/{engine}.toml"))).expect("the file exists");
    let requests =
        recording::read(&root.join(format!("tests/data/scorecard/{engine}.otlp.gz"))).expect("it is valid");
    let arrival =
        |request: &recording::RecordedRequest| script.start.plus(Millis::new(request.received_at_ms));
    let mut requests = requests.into_iter().peekable();
    let mut manual = script.manual.iter().peekable();
    let mut window = WindowIndex::from_time(script.start, WINDOW);
    let mut replica = ScenarioReplica::new(engine, &text, window.start(WINDOW));
    let mut states = BTreeMap::new();
    let mut reactions = Vec::new();
    let mut paging = BTreeSet::new();
    while window.start(WINDOW) < script.end {
        let now = window.end_time(WINDOW).plus(replica.state().genesis().parameters.grace);
        while let Some(request) = requests.next_if(|request| arrival(request) < now) {
            let at = arrival(&request);
            let (protocol, content_type) = if request.is_metrics() {
                (IngestProtocol::Otlp, "application/x-protobuf")
            } else {
                (IngestProtocol::Samples, "application/json")
            };
            // Points that waited for a restart of the relay are late.
            let _rejected =
                replica.receive(&EngineRequest { protocol, content_type, bytes: request.body }, at);
        }
        while let Some((_, target, state)) = manual.next_if(|(time, ..)| *time < now) {
            states.insert(target.clone(), *state);
        }
        replica.report(&states, now);
        for change in replica.close_window(window).changes {
            if let FoldChange::PlanLogged(certified) = change {
                let plan = certified.document();
                states.insert(plan.target.clone(), plan.desired);
                reactions.push(Reaction::of_plan(plan, now));
            }
        }
        // The alert rules leave out a problem that another one has caused.
        let problems = replica.problems(now);
        let pages = problems.iter().filter(|it| it.severity == Severity::Page && it.caused_by.is_none());
        let before = std::mem::replace(&mut paging, pages.map(Problem::key).collect());
        reactions.extend(paging.difference(&before).map(|page| Reaction::of_page(page, now)));
        window = window.next();
    }
    let genesis = replica.state().genesis();
    let names = genesis.declarations().map(|(policy, _)| policy.name.clone());
    (reactions, names.filter(|name| genesis.governance.asks_for_page(name)).collect())
}

fn check(engine: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/data/scorecard/{engine}.json"));
    let script: Script =
        serde_json::from_slice(&fs::read(path).expect("the file exists")).expect("it is valid");
    let (reactions, can_page) = replay(engine, &script);
    let mut faults = Vec::new();
    for reaction in &reactions {
        if !script.windows.iter().any(|period| period.contains(reaction)) {
            faults.push(format!("not allowed: {reaction:?}"));
        }
    }
    for period in script.windows.iter().filter(|period| period.deadline.is_some()) {
        if !reactions.iter().any(|reaction| period.is_met_by(reaction)) {
            faults.push(format!("missed in \"{}\": {period:?}", period.situation));
        }
    }
    let scenarios = SCENARIOS.iter().filter(|scenario| scenario.file == format!("../starters/{engine}.toml"));
    let scripted =
        scenarios.flat_map(|scenario| scenario.expected).filter_map(|(name, _)| name.split('@').next());
    let tested = BTreeSet::from_iter(
        scripted.chain(reactions.iter().filter_map(|reaction| reaction.policy.as_deref())),
    );
    let untested = can_page.iter().filter(|policy| !tested.contains(policy.as_str()));
    faults.extend(untested.map(|policy| format!("nothing makes {policy} page")));
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(reactions.iter().any(|reaction| reaction.kind == "shrink"), "no added capacity was given back");
}

#[test]
fn the_airflow_starter_acts_as_its_situations_require() {
    check("airflow");
}

#[test]
fn the_temporal_starter_acts_as_its_situations_require() {
    check("temporal");
}

#[test]
fn the_prefect_starter_acts_as_its_situations_require() {
    check("prefect");
}

#[test]
fn the_dagster_starter_acts_as_its_situations_require() {
    check("dagster");
}
