//! Tests that a page starts when it should, and ends once, for the right reason.

use opentelemetry_proto::tonic::metrics::v1::{Metric, metric::Data};

use super::{
    bodies::ExportTimes, pages::gauges, phone::Phone, restraints::report_target_state,
    timeline::ScenarioWindow,
};
use quorate_documents::{plan::DesiredState, receipt::Refusal};
use quorate_explain::problems::{Fault, ProblemKind, Subject};
use quorate_paging::Silence;
use quorate_types::{Millis, TargetId};

const HIGH: &str = "Engine: \"backlog\" is too high";
const RECOVERED: &str = "Engine (backlog): recovered";
const POOL: &str = "[[target]]\nid = 'pool'\npool = { initial = 3, min = 1, max = 5, max_step = 2 }\ncooldown = '1m'\nplans_per_hour = 9\n";
const DAG: &str =
    "[[target]]\nid = 'dag'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 9\n";
const ROUTE: &str = "[[target]]\nid = 'route'\nchoice = { values = ['main', 'spare'], initial = 'main' }\ncooldown = '1m'\nplans_per_hour = 9\n";

fn policy(when: &str, rest: &str) -> String {
    format!(
        "[[policy]]\nname = 'backlog'\nseries = {{ source = 'engine', name = 'backlog' }}\nstatistic = 'last'\nwhen = {{ {when} }}\n{rest}"
    )
}

fn paging() -> Phone {
    Phone::new(&policy("above = 20, until = 5, for = '1m'", "page = true"))
}

fn acting(when: &str, then: &str, more: &str) -> Phone {
    Phone::new(&policy(
        when,
        &format!("{more}\nthen = {{ {then}, risk = 'low', mode = 'act' }}\n{POOL}{ROUTE}{DAG}"),
    ))
}

fn value(backlog: u32) -> impl Fn(ScenarioWindow) -> Vec<Metric> {
    move |at| gauges(at, Some(backlog))
}

fn missing(at: ScenarioWindow) -> Vec<Metric> {
    gauges(at, None)
}

/// Turns a gauge's sample into the marker that ends its series.
pub(super) fn ended(mut metric: Metric) -> Metric {
    let Some(Data::Gauge(gauge)) = &mut metric.data else { panic!("it is a gauge") };
    gauge.data_points[0].flags = 1;
    metric
}

fn end_marker(at: ScenarioWindow) -> Vec<Metric> {
    [missing(at), vec![ended(ExportTimes::new(at).gauge("backlog", &[], 0))]].concat()
}

#[test]
fn only_a_lasting_value_past_until_ends_a_page() {
    for mut phone in [
        paging(),
        acting("above = 20, until = 5, for = '1m'", "target = 'pool', add_slots = 1", "page = true"),
    ] {
        phone.run(20, value(80)).run(30, missing).run(30, value(10)).run(5, value(0)).run(15, value(80));
        assert_eq!(phone.pages().len(), 1, "{:?}", phone.pages());
        phone.run(30, value(0));
        let [(7, _), (106, end)] = phone.pages()[..] else { panic!("{:?}", phone.pages()) };
        assert!(end.ends_with(": recovered"), "{end}");
    }
}

#[test]
fn a_restart_neither_repeats_a_page_nor_restarts_its_delay() {
    let run = |restarts: &[u32]| {
        let mut phone = acting("above = 20, until = 5", "target = 'pool', add_slots = 2", "");
        for window in 0..140 {
            if restarts.contains(&window) {
                phone.restart();
            }
            phone.run(1, value(if window < 110 { 80 } else { 0 }));
        }
        Vec::from_iter(phone.pages().into_iter().map(|(window, _)| window))
    };
    assert_eq!(run(&[]), [61, 116]);
    assert_eq!(run(&[20, 50, 80]), [61, 116]);
}

#[test]
fn a_symptom_that_gaps_keep_from_its_detector_pages_and_says_so() {
    let lossy = |at: ScenarioWindow| gauges(at, (at.window % 20 < 10).then_some(80));
    let when = "above = 20, until = 5, for = '3m'";
    assert_eq!(Phone::new(&policy(when, "page = true")).run(150, lossy).pages(), [(28, HIGH)]);
    let mut phone = acting(when, "target = 'pool', add_slots = 1", "");
    assert_eq!(phone.run(150, lossy).pages(), [(61, "pool: \"backlog\" is too high")]);
    assert!(phone.messages.iter().any(|(.., text)| text.contains("quorate could not act")));
}

#[test]
fn a_pipeline_that_is_recovering_does_not_hide_another_one() {
    let mut phone = Phone::new(&policy("above = 20, until = 5", "page = true\ncombine = 'max'"));
    let job =
        |name, backlog| move |at| vec![ExportTimes::new(at).gauge("backlog", &[("job", name)], backlog)];
    phone.run(15, job("a", 80)).run(3, job("a", 0)).run(5, job("b", 80));
    let things = Vec::from_iter(phone.pages().into_iter().map(|(_, headline)| &headline[..16]));
    assert_eq!(things, ["Engine job a: \"b", "Engine job a: re", "Engine job b: \"b"]);
}

#[test]
fn spikes_and_values_below_the_threshold_do_not_add_up_to_a_symptom() {
    for between in [0, 10] {
        let spiky =
            |at: ScenarioWindow| gauges(at, Some(if at.window.is_multiple_of(4) { 80 } else { between }));
        assert_eq!(paging().run(150, spiky).pages(), []);
    }
}

#[test]
fn a_symptom_that_keeps_returning_pages_once() {
    let mut phone = acting("above = 20, until = 5", "target = 'pool', add_slots = 2", "");
    phone.run(200, |at| gauges(at, Some(if at.window.is_multiple_of(3) { 80 } else { 0 })));
    assert_eq!(phone.pages().len(), 1, "{:?}", phone.pages());
}

#[test]
fn a_symptom_that_outlasts_a_reduction_or_a_choice_pages_unless_it_is_expected_to() {
    for (when, then, pages) in [
        ("above = 20, until = 5", "target = 'pool', add_slots = -2", 1),
        ("above = 20, until = 5", "target = 'pool', add_slots = -2, if_worse = 'keep'", 1),
        ("above = 20, until = 5", "target = 'pool', set_slots = 1, if_worse = 'keep'", 1),
        ("above = 20, until = 5", "target = 'route', choose = 'spare'", 1),
        ("above = 20, until = 5", "target = 'pool', add_slots = -2, judged = false", 0),
        ("above = 20, until = 5", "target = 'route', choose = 'spare', judged = false", 0),
        ("below = 90, until = 95", "target = 'pool', add_slots = -2, if_worse = 'keep'", 1),
    ] {
        assert_eq!(acting(when, then, "").run(150, value(80)).pages().len(), pages, "{when}, {then}");
    }
}

#[test]
fn giving_back_what_another_policy_adds_for_a_load_never_pages() {
    let grows = policy(
        "above = 500, until = 100",
        "then = { target = 'pool', add_slots = 2, risk = 'low', mode = 'act' }\n",
    );
    let grows = grows.replacen("'backlog'", "'grow'", 1);
    for change in ["add_slots = -2", "set_slots = 1", "add_slots = -2, if_worse = 'keep'"] {
        let then = format!("then = {{ target = 'pool', {change}, risk = 'low', mode = 'act' }}\n{POOL}");
        let mut phone = Phone::new(&format!("{grows}{}", policy("below = 90, until = 95", &then)));
        assert_eq!(phone.run(150, value(80)).pages(), [], "{change}");
    }
}

#[test]
fn one_good_sample_before_a_gap_ends_no_page() {
    let mut phone = paging();
    let each_minute = |at: ScenarioWindow| gauges(at, at.window.is_multiple_of(6).then_some(80));
    phone.run(30, each_minute).run(1, value(0)).run(90, missing);
    assert_eq!(phone.pages(), [(12, HIGH), (99, HIGH)]);
}

#[test]
fn a_histogram_without_events_recovers_and_one_that_is_no_longer_exported_does_not() {
    let slow = || {
        Phone::new(&policy("above = 1000, until = 500, for = '1m'", "page = true").replace("'last'", "'p90'"))
    };
    let events = |at: ScenarioWindow, count| {
        [missing(at), vec![ExportTimes::new(at).timer("backlog", &[], count)]].concat()
    };
    let burst = |at: ScenarioWindow| events(at, at.window.min(20));
    assert_eq!(slow().run(150, burst).pages()[1].1, RECOVERED);
    assert_eq!(slow().run(20, burst).run(130, missing).pages().len(), 1);
    assert_eq!(slow().run(150, |at| events(at, (at.window / 30).min(2))).pages(), []);
}

#[test]
fn a_brief_loss_of_data_is_listed_only_while_it_lasts() {
    let mut phone = paging();
    phone.run(20, value(0)).run(15, missing);
    assert_eq!(phone.problems[0].kind, ProblemKind::PolicyBlind);
    assert_eq!(phone.restart().run(5, value(0)).problems, []);
}

#[test]
fn a_restart_keeps_a_page_silenced() {
    let mut phone = acting("above = 20, until = 5", "target = 'pool', add_slots = 1", "page = true");
    let until = phone.at().time().plus(Millis::from_secs(3_600));
    phone
        .dispatcher
        .set_silence(Silence { name: "pool".to_owned(), until, reason: String::new() }, phone.at().time());
    assert_eq!(phone.run(20, value(80)).restart().run(20, value(80)).pages(), []);
    assert!(phone.problems.iter().any(|problem| problem.kind == ProblemKind::Symptom));
}

#[test]
fn a_series_that_its_sender_has_ended_is_gone_also_after_a_restart() {
    let mut phone = paging();
    phone.run(20, value(80)).run(1, end_marker).run(30, missing).restart().run(120, missing);
    let [(7, HIGH), (_, "Engine (backlog): removed, so its page has ended")] = phone.pages()[..] else {
        panic!("{:?}", phone.pages());
    };
    phone.run(20, value(0)).run(90, missing);
    assert!(phone.pages()[2].1.contains("is not being checked"), "{:?}", phone.pages());
}

#[test]
fn a_fallback_neither_prevents_nor_ends_the_page_for_missing_data() {
    for after in ["2m", "15m"] {
        let then = format!("target = 'dag', pause = true, fallback = {{ pause = true, after = '{after}' }}");
        let mut phone = acting("above = 20, until = 5", &then, "");
        phone.run(30, value(0)).run(150, missing);
        let [(90..110, title)] = phone.pages()[..] else { panic!("{after}: {:?}", phone.pages()) };
        assert!(title.contains("is not being checked"), "{title}");
    }
}

#[test]
fn a_pause_by_a_person_after_a_fallback_needs_no_data() {
    let then = "target = 'dag', pause = true, fallback = { pause = true, after = '2m' }";
    let mut phone = acting("above = 20, until = 5", then, "");
    phone.run(30, value(0)).run(30, missing);
    let dag = TargetId::new("dag").unwrap();
    assert!(phone.replica.state().newest_plan(&dag).is_some(), "it has fallen back");
    for state in [DesiredState::Running {}, DesiredState::Paused {}] {
        let at = phone.run(30, value(0)).at();
        report_target_state(&mut phone.replica, at, dag.clone(), state);
    }
    assert_eq!(phone.run(150, missing).pages(), []);
}

#[test]
fn a_pause_that_is_applied_late_ends_no_page_while_the_symptom_lasts() {
    let mut phone = acting("above = 20, until = 5", "target = 'dag', pause = true", "");
    phone.replica.refusal = Some(Refusal::TargetFailed);
    assert_eq!(phone.run(70, value(80)).pages().len(), 1, "{:?}", phone.pages());
    phone.replica.refusal = None;
    phone.run(200, value(80));
    let is_recovery = |(_, title): &(u32, &str)| title.ends_with("recovered");
    assert!(!phone.pages().iter().any(is_recovery), "{:?}", phone.pages());
    assert!(phone.problems.iter().any(|problem| problem.cause.contains("paused until you resume it")));
    assert!(phone.run(30, value(0)).pages().iter().any(is_recovery), "{:?}", phone.pages());
}

#[test]
fn an_end_marker_does_not_excuse_a_failed_scrape_or_an_absent_series() {
    let with_up = |mut metrics: Vec<Metric>, at, up| {
        metrics.push(ExportTimes::new(at).gauge("up", &[], up));
        metrics
    };
    let mut phone = paging();
    phone.run(20, |at| with_up(gauges(at, Some(80)), at, 1)).run(1, |at| with_up(end_marker(at), at, 0));
    // The second message adds that the data has stopped.
    assert_eq!(phone.run(120, |at| with_up(Vec::new(), at, 0)).pages(), [(7, HIGH), (80, HIGH)]);
    let mut phone = Phone::new(&policy("absent = '2m'", "page = true"));
    phone.run(20, value(1)).run(1, end_marker).run(120, missing);
    assert!(
        matches!(phone.pages()[..], [(_, "Engine: \"backlog\" no longer arrives")]),
        "{:?}",
        phone.pages()
    );
}

#[test]
fn repeated_restarts_page_until_a_process_keeps_running() {
    let mut phone = paging();
    for _ in 0..12 {
        phone.run(4, value(0)).restart();
    }
    phone.run(40, value(0));
    let [(16, "quorate's server r0 keeps restarting"), (_, "quorate's server r0: recovered")] =
        phone.pages()[..]
    else {
        panic!("{:?}", phone.pages());
    };
}

#[test]
fn a_restored_page_waits_for_fresh_data() {
    for (afterwards, expected) in [(80, HIGH), (0, RECOVERED)] {
        let mut phone = paging();
        phone.run(20, value(80));
        phone.replica.restore(phone.at().time());
        phone.run(40, missing).run(20, value(afterwards));
        let [(7, HIGH), (60.., headline)] = phone.pages()[..] else { panic!("{:?}", phone.pages()) };
        assert_eq!(headline, expected);
    }
}

#[test]
fn a_fault_of_a_component_pages_after_its_delay_and_ends_once() {
    let mut phone = paging();
    for (is_faulty, windows) in [(true, 5), (false, 5), (true, 10), (false, 3), (true, 2), (false, 10)] {
        phone.faults =
            Vec::from_iter(is_faulty.then(|| Fault::new(ProblemKind::QuorumLost, Subject::Cluster, "")));
        phone.run(windows, value(0));
    }
    assert_eq!(Vec::from_iter(phone.pages().into_iter().map(|(window, _)| window)), [16, 31]);
}

#[test]
fn an_outage_at_the_cap_on_pauses_is_one_page_that_hides_no_later_failure() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let targets = String::from_iter(names.map(|name| {
        format!("[[target]]\nid = 'airflow/dag/{name}'\nlabels.dag = '{name}'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 9\n")
    }));
    let template = policy("above = 20, until = 5", "page = true\nfor_each = { target = 'airflow/dag/*' }\n")
        .replace("name = 'backlog' }", "name = 'backlog', attributes = { dag = '{target.dag}' } }");
    let mut phone =
        Phone::new(&format!("{template}then = {{ pause = true, risk = 'low', mode = 'act' }}\n{targets}"));
    let export = |broken: usize| {
        move |at| {
            let gauge = |(index, name)| {
                ExportTimes::new(at).gauge("backlog", &[("dag", name)], if index < broken { 80 } else { 0 })
            };
            Vec::from_iter(names.into_iter().enumerate().map(gauge))
        }
    };
    phone.run(30, export(6)).restart().run(30, export(7)).run(60, export(7)).run(30, export(8));
    let [(1, first), (30..40, again), (120.., later)] = phone.pages()[..] else {
        panic!("{:?}", phone.pages())
    };
    assert_eq!([first, again], ["Airflow DAGs are failing in large numbers"; 2]);
    assert!(later.starts_with("Airflow DAG h"), "{later}");
}

#[test]
fn a_policy_has_one_page_whatever_keeps_it_from_acting() {
    let mut phone = acting("above = 20, until = 5", "target = 'pool', add_slots = 2", "page = true");
    phone.replica.silent_agent_since = Some(phone.at().time());
    phone.faults = vec![Fault::new(ProblemKind::NoAgent, Subject::Target("pool".to_owned()), "")];
    phone.replica.refusal = Some(Refusal::TargetFailed);
    phone.run(90, value(80));
    assert!(
        phone
            .problems
            .iter()
            .any(|problem| problem.kind == ProblemKind::Unanswered && problem.caused_by.is_some())
    );
    assert_eq!(phone.pages().len(), 1, "{:?}", phone.pages());
}

#[test]
fn a_source_that_returns_with_a_symptom_pages_again_and_is_not_called_recovered() {
    let mut phone = paging();
    phone.run(90, value(0)).run(90, |_| Vec::new());
    assert_eq!(phone.pages().len(), 1, "{:?}", phone.pages());
    phone.run(90, value(80));
    let later = &phone.pages()[1..];
    assert!(later.iter().any(|(window, title)| *title == HIGH && *window < 195), "{later:?}");
    assert!(later.iter().all(|(_, title)| *title != RECOVERED), "{later:?}");
}
