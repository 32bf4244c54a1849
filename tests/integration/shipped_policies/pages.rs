//! Tests when a policy without an action pages, as most starter policies do, if its series is noisy or has gaps.

use opentelemetry_proto::tonic::metrics::v1::Metric;

use super::{
    bodies::{EngineRequest, ExportTimes},
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow, WINDOW},
};
use quorate_documents::{fixtures::operator_keys, plan::DesiredState};
use quorate_explain::problems::{ProblemKind, Severity};
use quorate_knowledge::{
    log::command::ControlCommand,
    operator_request::{OperatorAction, OperatorRequest, StopMode, TargetSelection},
    proposal::{ProposalAction, ProposedChange},
};
use quorate_types::{Digest, Epoch, Millis, SecretKey, TargetId, WindowIndex};

pub(super) const RESOURCE: [(&str, &str); 2] = [("service.name", "engine"), ("service.instance.id", "one")];

pub(super) const POLICY: &str = "
[[policy]]
name = 'backlog'
series = { source = 'engine', name = 'backlog' }
statistic = 'last'
when = { above = 20, until = 5, for = '3m' }
page = true
";

/// Sends one export, unless it is empty, and returns the kinds of the problems that page after its window.
pub(super) fn pages_after(
    replica: &mut ScenarioReplica,
    at: ScenarioWindow,
    metrics: Vec<Metric>,
) -> Vec<ProblemKind> {
    if !metrics.is_empty() {
        assert_eq!(replica.receive(&EngineRequest::otlp(&RESOURCE, "test", metrics), at.time()), None);
    }
    replica.close_window(WindowIndex::from_time(at.time(), WINDOW));
    let problems = replica.problems(at.time().plus(WINDOW)).into_iter();
    problems.filter(|problem| problem.severity == Severity::Page).map(|problem| problem.kind).collect()
}

pub(super) fn gauges(at: ScenarioWindow, backlog: Option<u32>) -> Vec<Metric> {
    let gauge = |name, value| ExportTimes::new(at).gauge(name, &[], value);
    backlog.map(|value| gauge("backlog", value)).into_iter().chain([gauge("other", 1)]).collect()
}

/// Returns the pages in each window of 25 minutes.
pub(super) fn pages(policy: &str, metrics: impl Fn(ScenarioWindow) -> Vec<Metric>) -> Vec<Vec<ProblemKind>> {
    let mut replica = ScenarioReplica::new("policy.toml", policy, START_TIME);
    ScenarioWindow::all_windows([25, 0, 0]).map(|at| pages_after(&mut replica, at, metrics(at))).collect()
}

/// Returns whether anything pages in each window. `backlog` gives a window's sample, if it has one.
fn paging_windows(backlog: impl Fn(u32) -> Option<u32>) -> Vec<bool> {
    pages(POLICY, |at| gauges(at, backlog(at.window))).iter().map(|pages| !pages.is_empty()).collect()
}

pub(super) fn submit_request(
    replica: &mut ScenarioReplica,
    at: ScenarioWindow,
    key: &SecretKey,
    request: OperatorAction,
) {
    let request = OperatorRequest {
        v: 1,
        cluster: ScenarioReplica::cluster(),
        epoch: Epoch::new(1),
        counter: 1,
        expires_at: at.time().plus(Millis::from_secs(300)),
        request,
    };
    replica.submit(ControlCommand::OperatorRequest { envelope: request.sign(key).to_json() });
}

#[test]
fn a_pause_pages_until_an_operator_stops_its_target() {
    let policy = format!(
        "{POLICY}then = {{ target = 'dag', pause = true, risk = 'low', mode = 'act' }}\n\
         [[target]]\nid = 'dag'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 4"
    );
    let mut replica = ScenarioReplica::new("policy.toml", &policy, START_TIME);
    for at in ScenarioWindow::all_windows([8, 0, 0]) {
        if at.window == 40 {
            let targets = TargetSelection::These([TargetId::new("dag").expect("a valid name")].into());
            submit_request(
                &mut replica,
                at,
                &operator_keys()[0],
                OperatorAction::Stop { targets, mode: StopMode::Hold },
            );
        }
        let pages = pages_after(&mut replica, at, gauges(at, Some(if at.window < 30 { 80 } else { 0 })));
        assert!(at.window < 25 || pages.is_empty() == (at.window >= 40), "{}: {pages:?}", at.window);
    }
}

#[test]
fn a_backlog_pages_during_a_proposers_hold_but_not_during_an_operators() {
    let bot = SecretKey::from_seed(&[199; 32]);
    let policy = format!(
        "{}then = {{ target = 'pool', add_slots = 1, risk = 'low', mode = 'act' }}\n\
         [[target]]\nid = 'pool'\npool = {{ initial = 3, min = 1, max = 9, max_step = 1 }}\ncooldown = '1m'\n\
         plans_per_hour = 4\n[proposals]\napprovals = 0\n\
         [[proposer]]\nname = 'bot'\nkey = '{}'\ntargets = ['pool']\nchanges = ['increase', 'hold']\nmax_step = 1\n\
         per_hour = 5\napprovals = 0\nmode = 'act'",
        POLICY.replace("page = true", ""),
        Digest::from_bytes(bot.public().to_bytes())
    );
    let operators = operator_keys();
    for (key, expected) in [(&bot, vec![ProblemKind::Unanswered]), (&operators[0], vec![])] {
        let mut replica = ScenarioReplica::new("policy.toml", &policy, START_TIME);
        let mut pages = Vec::new();
        for at in ScenarioWindow::all_windows([16, 0, 0]) {
            if at.window == 5 {
                let change = ProposedChange {
                    target: TargetId::new("pool").expect("a valid name"),
                    from: DesiredState::Slots { slots: 3 },
                    to: DesiredState::Slots { slots: 4 },
                    reason: "a backfill".to_owned(),
                    hold: Some(Millis::from_secs(3600)),
                    finding: None,
                };
                let action = ProposalAction::Submit(Box::new(change));
                submit_request(&mut replica, at, key, OperatorAction::Proposal { action });
            }
            pages = pages_after(&mut replica, at, gauges(at, Some(80)));
        }
        assert_eq!(pages, expected);
    }
}

#[test]
fn one_bad_sample_does_not_complete_the_hold_time() {
    assert!(!paging_windows(|window| Some(if window == 10 { 25 } else { 6 })).contains(&true));
    assert!(!paging_windows(|window| Some(if window < 20 { 25 } else { 6 }))[20..].contains(&false));
}

#[test]
fn gaps_that_keep_restarting_the_hold_time_page() {
    assert!(!paging_windows(|window| (window % 20 < 10).then_some(80))[120..].contains(&false));
    assert!(!paging_windows(|window| (window % 20 < 10).then_some(0)).contains(&true));
}

#[test]
fn a_page_outlasts_lost_data_and_ends_with_an_observed_recovery() {
    let pages = paging_windows(|window| match window {
        ..30 | 60..90 => Some(80),
        30..60 | 90..120 => None,
        120.. => Some(0),
    });
    assert!(!pages[20..126].contains(&false) && !pages[128..].contains(&true), "{pages:?}");
}

#[test]
fn a_page_that_outlasts_lost_data_survives_a_restart() {
    let mut replica = ScenarioReplica::new("policy.toml", POLICY, START_TIME);
    for at in ScenarioWindow::all_windows([12, 0, 0]) {
        let backlog = match at.window {
            ..30 => Some(80),
            30..60 => None,
            60.. => Some(0),
        };
        if at.window == 45 {
            replica.restart(at.time());
        }
        let pages = pages_after(&mut replica, at, gauges(at, backlog));
        assert_eq!(pages == [ProblemKind::Symptom], (19..66).contains(&at.window), "{}", at.window);
    }
}

#[test]
fn a_late_export_does_not_restart_the_hold_time() {
    let expression = "
        [[policy]]
        name = 'backlog'
        inputs.backlog = { source = 'engine', name = 'backlog', statistic = 'last' }
        when = { expr = 'backlog > 20', for = '3m' }
        page = true";
    for policy in [POLICY, expression] {
        for (afterwards, first_page) in [(80, Some(19)), (0, None)] {
            let pages = pages(policy, |at| {
                let pool = |name, value| ExportTimes::new(at).gauge("backlog", &[("pool", name)], value);
                match at.window {
                    ..14 => vec![pool("busy", 80), pool("idle", 0)],
                    14..18 => Vec::new(),
                    18.. => vec![pool("busy", afterwards), pool("idle", 0)],
                }
            });
            assert_eq!(pages.iter().position(|pages| !pages.is_empty()), first_page, "{policy}");
        }
    }
}

#[test]
fn a_first_value_that_may_be_a_burst_pages_unless_it_makes_no_difference() {
    for (what, threshold, first, per_window, expected) in [
        ("a few first failures", 20, 40, 0, vec![ProblemKind::Symptom]),
        ("a burst or an old total", 20, 500, 0, vec![ProblemKind::PolicyBlind]),
        ("failures that continue", 20, 500, 30, vec![ProblemKind::Symptom]),
        ("too few in either case", 900, 500, 0, vec![]),
    ] {
        let policy = POLICY
            .replace("'last'", "'increase'")
            .replace("20, until = 5, for = '3m'", &format!("{threshold}, until = 0, over = '1m'"));
        let pages = pages(&policy, |at| {
            let total = at.window.checked_sub(30).map(|windows| first + per_window * windows.min(5));
            let counter = total.map(|total| ExportTimes::new(at).counter("backlog", &[], total));
            gauges(at, None).into_iter().chain(counter).collect()
        });
        let mut kinds = pages.concat();
        kinds.dedup();
        assert_eq!(kinds, expected, "{what}");
        assert_eq!(pages[106..].concat(), [], "{what}");
    }
}

/// Returns the kinds of the pages at the end of a run with an expression over `inputs`. The counters have no samples, and the
/// policy `busy` reads the gauge `load`. `sample` gives the gauges of each window.
fn last_pages(
    expression: &str,
    inputs: &[(&str, &str)],
    sample: impl Fn(u32) -> Vec<(&'static str, u32)>,
) -> Vec<ProblemKind> {
    let inputs = String::from_iter(inputs.iter().map(|(name, statistic)| {
        format!("inputs.{name} = {{ source = 'engine', name = '{name}', statistic = '{statistic}' }}\n")
    }));
    let policy = format!(
        "[[policy]]
        name = 'busy'
        series = {{ source = 'engine', name = 'load' }}
        statistic = 'last'
        when = {{ above = 90, until = 50 }}
        [[policy]]
        name = 'tested'
        when = {{ expr = \"{expression}\", for = '3m' }}
        page = true
        {inputs}"
    );
    let mut pages = pages(&policy, |at| {
        sample(at.window)
            .into_iter()
            .map(|(name, value)| ExportTimes::new(at).gauge(name, &[], value))
            .collect()
    });
    pages.pop().expect("the run has windows")
}

#[test]
fn an_undecided_expression_pages_only_if_it_may_hide_its_symptom() {
    for (expression, other, waiting, is_blind) in [
        ("waiting > 20 && done < 1", ("done", "increase"), 500, true),
        ("waiting > 20 && done < 1", ("done", "increase"), 0, false),
        ("waiting > 20 && errors > 5", ("errors", "increase"), 500, false),
        ("waiting / workers > 10", ("workers", "last"), 500, true),
        ("waiting / workers > 10", ("workers", "last"), 0, false),
        ("workers / workers > 1 || waiting / workers > 10", ("workers", "last"), 500, true),
        ("waiting > 0 && workers / (2 * workers) > 1", ("workers", "last"), 500, false),
    ] {
        let pages = last_pages(expression, &[("waiting", "last"), other], |_| {
            vec![("waiting", waiting), ("workers", 0)]
        });
        assert_eq!(
            pages,
            Vec::from_iter(is_blind.then_some(ProblemKind::PolicyBlind)),
            "{expression}, {waiting}"
        );
    }
}

#[test]
fn a_gauge_that_stops_does_not_show_that_its_symptom_is_absent() {
    for (afterwards, expected) in [(None, ProblemKind::PolicyBlind), (Some(0), ProblemKind::Symptom)] {
        let pages = last_pages("waiting > 20 && !found('busy')", &[("waiting", "last")], |window| {
            let load = if window < 20 { Some(99) } else { afterwards };
            load.map(|load| ("load", load)).into_iter().chain([("waiting", 500)]).collect()
        });
        assert_eq!(pages, [expected]);
    }
}

#[test]
fn the_hysteresis_of_an_expression_starts_after_its_hold_time() {
    for (high, pages) in [(10..11, 0), (10..40, 1)] {
        let sample = |window| vec![("x", if high.contains(&window) { 120 } else { 60 })];
        assert_eq!(
            last_pages("x >= 100 || (found('tested') && x > 50)", &[("x", "last")], sample).len(),
            pages
        );
    }
}

#[test]
fn an_undecided_expression_pages_no_sooner_than_a_true_one() {
    let policy = "
        [[policy]]
        name = 'stuck'
        inputs.backlog = { source = 'engine', name = 'backlog', statistic = 'last' }
        inputs.done = { source = 'engine', name = 'done', statistic = 'increase' }
        when = { expr = 'backlog > 20 && done < 1', for = '20m' }
        page = true";
    let pages = pages(policy, |at| gauges(at, Some(80)));
    assert_eq!(pages[..120].concat(), []);
    assert_eq!(pages[140], [ProblemKind::PolicyBlind]);
}

/// Returns a paging policy whose `when` has these keys, and which reads a statistic of `backlog`.
fn policy(statistic: &str, when: &str) -> String {
    let series = "source = 'engine', name = 'backlog'";
    let reads = if when.starts_with("expr") {
        format!("inputs.x = {{ {series}, statistic = '{statistic}' }}")
    } else {
        format!("series = {{ {series} }}\nstatistic = '{statistic}'")
    };
    format!("[[policy]]\nname = 'tested'\npage = true\nwhen = {{ {when} }}\n{reads}\n")
}

/// Returns an export in which `backlog` has a type that fits the statistic. A histogram has `value` slow events.
fn export(at: ScenarioWindow, statistic: &str, value: u32) -> Vec<Metric> {
    let times = ExportTimes::new(at);
    let metric = match statistic {
        "increase" => times.counter("backlog", &[], value),
        "p90" => times.timer("backlog", &[], value),
        _ => times.gauge("backlog", &[], value),
    };
    vec![metric, times.gauge("other", &[], 1)]
}

#[test]
fn exports_that_keep_arriving_too_late_hide_no_incident_and_cause_no_page() {
    type Values = fn(u32) -> u32;
    let cases: [(&str, &str, Values, Values); 2] = [
        ("last", "expr = 'x <= 0', for = '5m'", |_| 0, |_| 50),
        ("increase", "inactive = '5m'", |window| window.min(12), |window| window),
    ];
    let mut wrong = Vec::new();
    for (statistic, when, broken, healthy) in cases {
        for (values, is_broken) in [(broken, true), (healthy, false)] {
            let mut replica = ScenarioReplica::new("policy.toml", &policy(statistic, when), START_TIME);
            let mut in_flight = None;
            let mut has_paged = false;
            for at in ScenarioWindow::all_windows([35, 0, 0]) {
                if at.window % 6 == 0 {
                    let delay = if at.window / 6 % 4 == 3 { 2 } else { 0 };
                    in_flight = Some((at.window + delay, export(at, statistic, values(at.window))));
                }
                if let Some((_, metrics)) = in_flight.take_if(|(arrival, _)| *arrival == at.window) {
                    replica.receive(&EngineRequest::otlp(&RESOURCE, "test", metrics), at.time());
                }
                has_paged |= !pages_after(&mut replica, at, Vec::new()).is_empty();
            }
            wrong.extend((has_paged != is_broken).then_some((statistic, when, is_broken)));
        }
    }
    assert_eq!(wrong, []);
}

#[test]
fn rare_events_that_are_all_slow_page_once_they_span_the_hold_time() {
    for (events, is_paged) in [(3, false), (99, true)] {
        let policy = policy("p90", "above = 1000, until = 500, for = '10m'");
        let pages = pages(&policy, |at| export(at, "p90", (at.window / 15).min(events)));
        assert_eq!(!pages.concat().is_empty(), is_paged, "{events}");
    }
}

#[test]
fn a_page_for_lost_data_continues_after_a_restart() {
    for (statistic, when, keeps_exporting) in
        [("mean", "above = 20, until = 5", true), ("increase", "above = 20, until = 0, over = '3m'", false)]
    {
        let mut replica = ScenarioReplica::new("policy.toml", &policy(statistic, when), START_TIME);
        for at in ScenarioWindow::all_windows([35, 0, 0]) {
            if at.window == 160 {
                replica.restart(at.time());
            }
            let metrics = match at.window {
                ..70 => export(at, statistic, 1),
                _ if keeps_exporting => gauges(at, None),
                _ => Vec::new(),
            };
            let pages = pages_after(&mut replica, at, metrics);
            assert!(
                !matches!(at.window, 150..160 | 172..) || !pages.is_empty(),
                "{statistic}, {}",
                at.window
            );
        }
    }
}

#[test]
fn a_mean_or_quantile_that_stops_does_not_show_that_its_symptom_is_absent() {
    for (statistic, is_idle, expected) in [
        ("mean", false, ProblemKind::PolicyBlind),
        ("p90", false, ProblemKind::PolicyBlind),
        ("p90", true, ProblemKind::Symptom),
    ] {
        let busy = policy(statistic, "above = 20, until = 5").replace("'tested'\npage = true", "'busy'");
        let calm =
            policy("last", "expr = \"x > 0 && !found('busy')\", for = '3m'").replace("'backlog'", "'other'");
        let pages = pages(&(busy + &calm), |at| {
            if at.window < 30 || is_idle {
                export(at, statistic, 50 + at.window.min(30))
            } else {
                gauges(at, None)
            }
        });
        assert_eq!(pages[149], [expected], "{statistic}");
    }
}

#[test]
fn a_ratio_of_counters_with_different_export_intervals_is_not_taken_at_face_value() {
    let policy = policy("increase", "expr = 'bad / x > 0.5', for = '3m'")
        + "inputs.bad = { source = 'engine', name = 'bad', statistic = 'increase' }";
    for (percent, expected) in
        [(1, None), (10, Some(ProblemKind::PolicyBlind)), (90, Some(ProblemKind::Symptom))]
    {
        let pages = pages(&policy, |at| {
            let bad =
                (at.window % 6 == 0).then(|| ExportTimes::new(at).counter("bad", &[], percent * at.window));
            export(at, "increase", 100 * at.window).into_iter().chain(bad).collect()
        });
        assert_eq!(pages.concat().first().copied(), expected, "{percent}");
    }
}

#[test]
fn a_stored_total_is_no_burst_when_its_exporter_restarts() {
    for (first, is_burst) in [(5_000, false), (5_003, false), (300, true)] {
        let pages = pages(&policy("increase", "above = 20, until = 0, over = '3m'"), |at| {
            let restarted = ExportTimes { start: START_TIME.plus(Millis::from_secs(395)), time: at.time() };
            if at.window < 40 {
                export(at, "increase", 5_000)
            } else {
                vec![restarted.counter("backlog", &[], first)]
            }
        });
        assert_eq!(!pages.concat().is_empty(), is_burst, "{first}");
    }
}

#[test]
fn a_possible_burst_pages_for_an_expression() {
    let pages = pages(&policy("increase", "expr = 'x > 20'"), |at| {
        if at.window < 30 { gauges(at, None) } else { export(at, "increase", 500) }
    });
    assert_eq!(pages[45], [ProblemKind::PolicyBlind]);
}

#[test]
fn a_metric_that_arrives_with_the_wrong_type_pages() {
    let pages = pages(&policy("increase", "above = 3, until = 0, over = '5m'"), |at| gauges(at, Some(80)));
    assert_eq!(pages[149], [ProblemKind::PolicyBlind]);
}

#[test]
fn a_gauge_is_not_doubled_while_releases_overlap() {
    for (attribute, last, expected) in [
        ("service.version", 15, vec![]),
        ("service.version", 50, vec![ProblemKind::Symptom]),
        ("region", 15, vec![ProblemKind::Symptom]),
    ] {
        let mut replica = ScenarioReplica::new("policy.toml", POLICY, START_TIME);
        let mut pages = Vec::new();
        for at in ScenarioWindow::all_windows([6, 0, 0]) {
            for (value, backlog) in [("1", 15), ("2", 15), ("3", last)] {
                let resource = [RESOURCE[0], ("service.instance.id", value), (attribute, value)];
                replica
                    .receive(&EngineRequest::otlp(&resource, "test", gauges(at, Some(backlog))), at.time());
            }
            pages = pages_after(&mut replica, at, Vec::new());
        }
        assert_eq!(pages, expected, "{attribute}");
    }
}

#[test]
fn a_backlog_that_outlasts_the_size_that_its_policy_sets_pages() {
    let expression = "
        [[policy]]
        name = 'backlog'
        inputs.backlog = { source = 'engine', name = 'backlog', statistic = 'last' }
        when = { expr = 'backlog > 20' }\n";
    for (condition, keys, expected) in [
        (POLICY, "", vec![ProblemKind::Unanswered]),
        (expression, "", vec![ProblemKind::Unanswered]),
        (POLICY, ", judged = false", vec![]),
    ] {
        let policy = format!(
            "{}then = {{ target = 'pool', set_slots = 6, risk = 'low', mode = 'act'{keys} }}\n\
             [[target]]\nid = 'pool'\npool = {{ initial = 3, min = 1, max = 9, max_step = 6 }}\n\
             cooldown = '1m'\nplans_per_hour = 4",
            condition.replace("page = true", "")
        );
        assert_eq!(pages(&policy, |at| gauges(at, Some(80)))[149], expected, "{policy}");
    }
}

#[test]
fn a_conservation_check_finds_a_leak_between_exports_too() {
    let check = "[[conservation]]\nname = 'adds-up'\nsource = 'engine'\ninflow.name = 'in'\noutflow.name = 'out'\n\
                 stock.name = 'held'\ntolerance = 5\nover = '5m'";
    for (started, leaks) in [(10, false), (5, true)] {
        let mut replica = ScenarioReplica::new("policy.toml", check, START_TIME);
        for at in ScenarioWindow::all_windows([8, 0, 0]) {
            let times = ExportTimes::new(at);
            let export = vec![
                times.counter("in", &[], 10 * at.window),
                times.counter("out", &[], started * at.window),
                times.gauge("held", &[], 3),
            ];
            if at.window % 6 == 0 {
                replica.receive(&EngineRequest::otlp(&RESOURCE, "test", export), at.time());
            }
            let decisions = replica.close_window(WindowIndex::from_time(at.time(), WINDOW)).decisions;
            let is_found = decisions == [quorate_plan::PolicyDecision::Found];
            assert!(at.window < 36 || is_found == leaks, "{}: {decisions:?}", at.window);
        }
    }
}

#[test]
fn the_least_active_worker_is_found_whenever_the_workers_export() {
    let policy = policy("increase", "inactive = '2m'") + "combine = 'min'";
    for (stops_at, expected) in [(30, vec![ProblemKind::Symptom]), (u32::MAX, vec![])] {
        let pages = pages(&policy, |at| {
            let counter =
                |worker, total| vec![ExportTimes::new(at).counter("backlog", &[("worker", worker)], total)];
            match at.window % 6 {
                0 => counter("a", at.window),
                3 => counter("b", at.window.min(stops_at)),
                _ => Vec::new(),
            }
        });
        assert!(pages[70..].iter().all(|pages| *pages == expected), "{pages:?}");
    }
}

#[test]
fn a_resume_is_not_rolled_back_because_its_target_stays_healthy() {
    let pause =
        POLICY.replace("page = true", "then = { target = 'dag', pause = true, risk = 'low', mode = 'act' }");
    let resume = pause
        .replace("\nname = 'backlog'", "\nname = 'calm'")
        .replace("above = 20", "below = 2")
        .replace("pause", "resume");
    let policy = format!(
        "{pause}{resume}[[target]]\nid = 'dag'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 9"
    );
    let mut replica = ScenarioReplica::new("policy.toml", &policy, START_TIME);
    let mut states = Vec::new();
    for at in ScenarioWindow::all_windows([20, 0, 0]) {
        pages_after(&mut replica, at, gauges(at, Some(if at.window < 30 { 80 } else { 0 })));
        states.extend(replica.state().target(0).map(|target| target.state));
    }
    states.dedup();
    assert_eq!(states, [DesiredState::Running {}, DesiredState::Paused {}, DesiredState::Running {}]);
}
