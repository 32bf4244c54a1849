//! Tests that what people have excepted, frozen, resumed or put in shadow mode is left alone.

use super::{
    bodies::ExportTimes,
    pages::pages_after,
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow},
};
use quorate_documents::{
    object_list::{ListedObject, ObjectList},
    pattern::object_target_id,
    plan::DesiredState,
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_explain::problems::{ProblemKind, Subject, labels};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::TargetId;

const PAUSED: DesiredState = DesiredState::Paused {};
const RUNNING: DesiredState = DesiredState::Running {};

const PATTERN: &str = "
[[pattern]]
target = 'airflow/dag/*'
cooldown = '10s'
plans_per_hour = 60
max_members = 9
max_changing = 9
";

/// Pauses every DAG while the gauge `errors` is high.
const TEMPLATE: &str = "
[[policy]]
name = 'errors'
for_each = { target = 'airflow/dag/*' }
series = { source = 'engine', name = 'errors' }
statistic = 'last'
when = { above = 5, until = 2 }
then = { pause = true, risk = 'low', mode = 'act' }
";

fn dag_id(dag: &str) -> TargetId {
    object_target_id("airflow/dag", &[dag.to_owned()])
}

fn state_of(replica: &ScenarioReplica, dag: &str) -> Option<DesiredState> {
    let index = replica.state().genesis().target_index(&dag_id(dag))?;
    Some(replica.state().target(index)?.state)
}

/// Runs a window in which the agent lists these DAGs and the gauge is high. Returns the pages.
fn run_window(replica: &mut ScenarioReplica, at: ScenarioWindow, dags: &[&str]) -> Vec<ProblemKind> {
    let mut list = ObjectList::new(ScenarioReplica::cluster(), at.time(), "airflow/dag/*");
    list.listed = u32::try_from(dags.len()).expect("there are few");
    let new = dags.iter().filter(|dag| state_of(replica, dag).is_none());
    list.new = new.map(|dag| ListedObject { name: vec![(*dag).to_owned()], state: RUNNING }).collect();
    replica.submit(ControlCommand::ObjectList { envelope: list.sign(&replica.agent).to_json() });
    pages_after(replica, at, vec![ExportTimes::new(at).gauge("errors", &[], 9)])
}

/// Submits the agent's report that a person has changed a DAG.
fn report_state(replica: &mut ScenarioReplica, window: ScenarioWindow, dag: &str, state: DesiredState) {
    report_target_state(replica, window, dag_id(dag), state);
}

/// The same for any target.
pub(super) fn report_target_state(
    replica: &mut ScenarioReplica,
    window: ScenarioWindow,
    target: TargetId,
    state: DesiredState,
) {
    let seq = replica.state().newest_seq(&target).expect("it is a target");
    let at = window.time();
    let seen = TargetObservation { seq, at, found: TargetReadResult::State(state) };
    let targets = [(target, seen)].into();
    let report = StateReport { v: 1, cluster: ScenarioReplica::cluster(), at, targets };
    replica.submit(ControlCommand::StateReport { envelope: report.sign(&replica.agent).to_json() });
}

#[test]
fn exceptions_and_freezes_match_a_name_that_its_target_id_has_changed() {
    let long = "x".repeat(100);
    for (glob, dag) in [
        ("*_critical", "données_critical".to_owned()),
        ("*_critical", format!("{long}_critical")),
        ("*_critical_*", format!("{long}_critical_v2")),
    ] {
        let globs = format!("['airflow/dag/{glob}']");
        let calendar = |from| {
            format!(
                "[[calendar]]\nname = 'freeze'\ntime_zone = 'UTC'\n\
                 once = [{{ from = '{from}', to = '2027-01-20' }}]\nfreezes = {globs}"
            )
        };
        let with_exception = TEMPLATE.replace("*' }", &format!("*', except = {globs} }}"));
        for (file, expected) in [
            (format!("{PATTERN}except = {globs}{TEMPLATE}"), RUNNING),
            (format!("{PATTERN}{with_exception}"), RUNNING),
            (format!("{PATTERN}{TEMPLATE}{}", calendar("2027-01-10")), RUNNING),
            (format!("{PATTERN}{TEMPLATE}{}", calendar("2027-01-19")), PAUSED),
        ] {
            let mut replica = ScenarioReplica::new("policy.toml", &file, START_TIME);
            // This name would match the first glob if its space were replaced.
            let other = "not critical";
            for at in ScenarioWindow::all_windows([12, 0, 0]) {
                assert_eq!(run_window(&mut replica, at, &[&dag, other]), [], "{file}");
            }
            assert_eq!(state_of(&replica, &dag), Some(expected), "{dag}: {file}");
            assert_eq!(state_of(&replica, other), Some(PAUSED), "{file}");
        }
    }
}

#[test]
fn an_exception_by_the_own_name_pages_if_it_keeps_an_earlier_pause_in_place() {
    let calendar = "
        [[calendar]]
        name = 'quiet'
        time_zone = 'UTC'
        weekly = [{ days = ['fri'], from = '08:00', to = '08:02' }]

        [[policy]]
        name = 'pause'
        for_each = { target = 'airflow/dag/*' }
        when = { during = 'quiet' }
        then = { pause = true, risk = 'low', mode = 'act', cooldown = '10s' }

        [[policy]]
        name = 'resume'
        for_each = { target = 'airflow/dag/*', except = ['airflow/dag/*_critical'] }
        when = { outside = 'quiet' }
        then = { resume = true, risk = 'low', mode = 'act', cooldown = '10s' }";
    let mut replica = ScenarioReplica::new("policy.toml", &format!("{PATTERN}{calendar}"), START_TIME);
    let dag = "données_critical";
    let mut pages = Vec::new();
    for window in ScenarioWindow::all_windows([15, 0, 0]) {
        pages = run_window(&mut replica, window, &[dag]);
    }
    assert_eq!(state_of(&replica, dag), Some(PAUSED));
    assert_eq!(pages, [ProblemKind::Unanswered]);
}

#[test]
fn routes_and_silences_select_a_target_by_its_own_name() {
    let mut replica = ScenarioReplica::new("policy.toml", &format!("{PATTERN}{TEMPLATE}"), START_TIME);
    for at in ScenarioWindow::all_windows([2, 0, 0]) {
        run_window(&mut replica, at, &["nightly etl"]);
    }
    let id = dag_id("nightly etl");
    let labels = |subject| labels(&subject, Some(replica.state().genesis()));
    let of_target = labels(Subject::Target(id.to_string()));
    let of_policy = labels(Subject::Policy(format!("errors@{id}")));
    for name in ["nightly etl", "airflow/dag/nightly etl", "airflow/dag/* etl", id.as_str()] {
        assert!(of_target.has_name(name) && of_policy.has_name(name), "{name}");
    }
    assert!(of_policy.has_name("errors@airflow/dag/nightly etl"));
}

#[test]
fn a_calendar_pauses_what_a_person_has_resumed_only_in_its_next_period() {
    // The scenario starts at 08:00.
    let calendar = "
        [[calendar]]
        name = 'quiet'
        time_zone = 'UTC'
        weekly = [{ days = ['fri'], from = '08:00', to = '08:15' }, { days = ['fri'], from = '08:16', to = '08:30' }]

        [[policy]]
        name = 'quiet'
        for_each = { target = 'airflow/dag/*' }
        when = { during = 'quiet' }
        then = { pause = true, risk = 'low', mode = 'act', cooldown = '10s' }";
    let mut replica = ScenarioReplica::new("policy.toml", &format!("{PATTERN}{calendar}"), START_TIME);
    for window in ScenarioWindow::all_windows([18, 0, 0]) {
        if window.window == 12 {
            assert_eq!(state_of(&replica, "etl"), Some(PAUSED));
            report_state(&mut replica, window, "etl", RUNNING);
        }
        let pages = run_window(&mut replica, window, &["etl"]);
        if window.window == 90 {
            assert_eq!(pages, [ProblemKind::Unanswered]);
        }
        if (12..94).contains(&window.window) {
            assert_eq!(state_of(&replica, "etl"), Some(RUNNING), "window {}", window.window);
        }
    }
    assert_eq!(state_of(&replica, "etl"), Some(PAUSED));
}
