//! Tests that pages and `why` name what a person must look at.

use opentelemetry_proto::tonic::metrics::v1::Metric;

use super::{
    bodies::{EngineRequest, ExportTimes},
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow, WINDOW},
};
use quorate_documents::{
    plan::DesiredState,
    receipt::Refusal,
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_explain::problems::ProblemKind;
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{CycleNumber, TargetId, WindowIndex};

const RESOURCE: [(&str, &str); 2] = [("service.name", "engine"), ("service.instance.id", "one")];

const POLICY: &str = "
[[policy]]
name = 'runs'
series = { source = 'engine', name = 'runs' }
statistic = 'last'
page = true
";

/// Sends one export, unless it is empty, and returns the cause of the policy's page after its window.
fn cause_after(replica: &mut ScenarioReplica, at: ScenarioWindow, metrics: Vec<Metric>) -> String {
    if !metrics.is_empty() {
        assert_eq!(replica.receive(&EngineRequest::otlp(&RESOURCE, "test", metrics), at.time()), None);
    }
    replica.close_window(WindowIndex::from_time(at.time(), WINDOW));
    let mut problems = replica.problems(at.time().plus(WINDOW)).into_iter();
    problems
        .rfind(|problem| matches!(problem.kind, ProblemKind::Symptom | ProblemKind::UntrackedPause))
        .map_or_default(|page| page.cause)
}

fn assert_why_contains(replica: &ScenarioReplica, text: &str) {
    let why = replica.explain(0);
    assert!(why.steps.iter().any(|step| step.detail.contains(text)), "{why:?}");
}

#[test]
fn a_page_names_its_worst_series_between_exports_and_until_they_recover() {
    let long = format!("}}\u{202e}{}", "x".repeat(115));
    let cut = format!("0 <= 1 in {{job=)\\u{{202e}}{}...}}", "x".repeat(107));
    let max = "combine = 'max'\nwhen = { above = 5, until = 2 }";
    for (condition, later, expected) in [
        (max, [6, 9, 7, 5, 3], "9 >= 5 in {job=b}, {job=c}, {job=a} and 1 more"),
        (max, [0, 0, 3, 0, 0], "3 > 2 after reaching 5 in {job=c}"),
        ("combine = 'min'\nwhen = { below = 1, until = 2 }", [6, 6, 6, 6, 0], cut.as_str()),
    ] {
        let mut replica = ScenarioReplica::new("policy.toml", &format!("{POLICY}{condition}"), START_TIME);
        for at in ScenarioWindow::all_windows([4, 0, 0]) {
            let values = if at.window < 15 { [6; 5] } else { later };
            let jobs = ["a", "b", "c", "d", long.as_str()].into_iter().zip(values);
            let gauges = jobs.map(|(job, value)| ExportTimes::new(at).gauge("runs", &[("job", job)], value));
            let metrics = if at.window.is_multiple_of(3) { gauges.collect() } else { Vec::new() };
            let cause = cause_after(&mut replica, at, metrics);
            if at.window >= 18 {
                assert_eq!(cause, expected);
                assert_why_contains(&replica, expected);
            }
        }
    }
}

#[test]
fn why_shows_each_input_of_an_expression() {
    let policy = "[[policy]]\nname = 'slow'\nwhen = { expr = 'all - fast > 20' }\n[policy.inputs]\n\
        all = { source = 'engine', name = 'all', statistic = 'last' }\n\
        fast = { source = 'engine', name = 'fast', statistic = 'last' }";
    let mut replica = ScenarioReplica::new("policy.toml", policy, START_TIME);
    for at in ScenarioWindow::all_windows([2, 0, 0]) {
        let gauge = |name, value| ExportTimes::new(at).gauge(name, &[], value);
        cause_after(&mut replica, at, vec![gauge("all", 60), gauge("fast", 55)]);
    }
    assert_why_contains(&replica, "reads all = 60, fast = 55; fires when");
}

#[test]
fn why_explains_the_page_for_a_pause_of_unknown_origin() {
    let policy = format!(
        "{POLICY}when = {{ above = 5, until = 2 }}\n\
         then = {{ target = 'dag', pause = true, risk = 'low', mode = 'act' }}\n\
         [[target]]\nid = 'dag'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 4"
    );
    let mut replica = ScenarioReplica::new("policy.toml", &policy, START_TIME);
    replica.refusal = Some(Refusal::TargetFailed);
    let mut cause = String::new();
    for window in ScenarioWindow::all_windows([4, 0, 0]) {
        let seq = replica.state().target(0).expect("the file has a target").newest_seq;
        let has_planned = seq != CycleNumber::ZERO;
        if has_planned {
            let at = window.time().plus(WINDOW);
            let seen = TargetObservation { seq, at, found: TargetReadResult::State(DesiredState::Paused {}) };
            let targets = [(TargetId::new("dag").expect("a valid name"), seen)].into();
            let report = StateReport { v: 1, cluster: ScenarioReplica::cluster(), at, targets };
            let envelope = report.sign(&replica.agent).to_json();
            replica.submit(ControlCommand::StateReport { envelope });
        }
        let runs = ExportTimes::new(window).gauge("runs", &[], if has_planned { 0 } else { 9 });
        cause = cause_after(&mut replica, window, vec![runs]);
    }
    assert!(cause.contains("found paused"), "{cause}");
    let why = replica.explain(0);
    assert_eq!(why.reason, "found_paused");
    assert!(why.next.is_some_and(|next| next.contains("resume the target in the engine")));
}

#[test]
fn a_backlog_in_a_pool_outside_its_limits_is_a_problem_unless_a_remedy_grows_the_pool() {
    for (gauge, is_problem) in [("backlog", true), ("quorate_pool_moving_backlog", false)] {
        for slots in [1, 9] {
            let policy = format!(
                "[[policy]]\nname = 'grow'\nseries = {{ source = 'engine', name = '{gauge}' }}\n\
                 statistic = 'last'\nwhen = {{ above = 5, until = 2 }}\n\
                 then = {{ target = 'pool', add_slots = 3, risk = 'low', mode = 'act' }}\n\
                 [[target]]\nid = 'pool'\npool = {{ initial = 3, min = 3, max = 6, max_step = 3 }}\n\
                 cooldown = '1m'\nplans_per_hour = 4"
            );
            let mut replica = ScenarioReplica::new("policy.toml", &policy, START_TIME);
            let mut problems = Vec::new();
            for window in ScenarioWindow::all_windows([20, 0, 0]) {
                if window.window == 3 {
                    let found = TargetReadResult::State(DesiredState::Slots { slots });
                    let at = window.time();
                    let seen = TargetObservation { seq: CycleNumber::ZERO, at, found };
                    let targets = [(TargetId::new("pool").expect("a valid name"), seen)].into();
                    let report = StateReport { v: 1, cluster: ScenarioReplica::cluster(), at, targets };
                    let envelope = report.sign(&replica.agent).to_json();
                    replica.submit(ControlCommand::StateReport { envelope });
                }
                let backlog = if window.window > 6 { 9 } else { 0 };
                cause_after(&mut replica, window, vec![ExportTimes::new(window).gauge(gauge, &[], backlog)]);
                problems = replica.problems(window.time().plus(WINDOW));
            }
            assert_eq!(replica.explain(0).reason, "out_of_bounds");
            let is_unanswered = problems.iter().any(|problem| problem.kind == ProblemKind::Unanswered);
            assert_eq!(is_unanswered, is_problem, "{gauge}, {slots}: {problems:?}");
        }
    }
}
