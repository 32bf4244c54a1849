//! Replays the traffic that `just scorecard --save` recorded from real engines, against the starter policies.
//!
//! The test is the agent: it lists the engine's objects, and reports what people did to them. Every plan must lie in a
//! period in which a situation allowed it, and every required plan must meet its deadline.

use serde::Deserialize;
use std::{collections::BTreeMap, fs, path::Path};

use super::{bodies::EngineRequest, replica::ScenarioReplica, timeline::WINDOW};
use quorate_documents::{
    object_list::{ListedObject, ObjectList},
    plan::{DesiredState, Plan},
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_ingest::{form::IngestProtocol, recording};
use quorate_knowledge::log::{change::FoldChange, command::ControlCommand};
use quorate_types::{Millis, TargetId, UnixMillis, WindowIndex};

#[derive(Deserialize)]
struct Script {
    /// The arrival time of the first request.
    start: UnixMillis,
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
}

impl AllowedPeriod {
    fn contains(&self, (time, plan): &(UnixMillis, Plan)) -> bool {
        let kind = match plan.desired.numeric_value() {
            Some(size) if Some(size) > plan.preconditions.state.numeric_value() => "grow",
            Some(_) => "shrink",
            None if plan.desired == (DesiredState::Paused {}) => "pause",
            None => "resume",
        };
        self.kind == kind
            && self.targets.iter().any(|target| target == plan.target.as_str())
            && *time >= self.start
            && self.end.is_none_or(|end| *time <= end)
    }
}

impl ScenarioReplica {
    /// Signs the list of each pattern, and the state of each member.
    fn report(&mut self, states: &BTreeMap<TargetId, DesiredState>, at: UnixMillis) {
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

/// Returns the plans, with the times at which they were logged.
fn replay(engine: &str, script: &Script) -> Vec<(UnixMillis, Plan)> {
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
    let mut plans = Vec::new();
    while requests.peek().is_some() {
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
                let plan = certified.document().clone();
                states.insert(plan.target.clone(), plan.desired);
                plans.push((now, plan));
            }
        }
        window = window.next();
    }
    plans
}

fn check(engine: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/data/scorecard/{engine}.json"));
    let script: Script =
        serde_json::from_slice(&fs::read(path).expect("the file exists")).expect("it is valid");
    let plans = replay(engine, &script);
    let mut faults = Vec::new();
    for (time, plan) in plans.iter().filter(|plan| !script.windows.iter().any(|period| period.contains(plan)))
    {
        faults.push(format!("false action at {}: {} -> {}", time.as_millis(), plan.target, plan.desired));
    }
    for period in &script.windows {
        let is_met = |deadline| plans.iter().any(|plan| period.contains(plan) && plan.0 <= deadline);
        if !period.deadline.is_none_or(is_met) {
            faults.push(format!("missed in \"{}\": {period:?}", period.situation));
        }
    }
    assert!(faults.is_empty() && !plans.is_empty(), "{} plans\n{}", plans.len(), faults.join("\n"));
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
