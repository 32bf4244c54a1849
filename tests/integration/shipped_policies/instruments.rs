//! Tests instruments whose points do not mean what they seem to: summaries, equal names, and overflows.

use opentelemetry_proto::tonic::metrics::v1::{metric::Data, number_data_point::Value};

use super::{
    bodies::{EngineRequest, ExportTimes},
    pages::{POLICY, RESOURCE, gauges, pages, pages_after},
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow},
};
use quorate_explain::problems::ProblemKind;

#[test]
fn two_meters_with_the_same_counter_add_up_but_a_retry_does_not() {
    for (scopes, expected) in [(["one", "two"], vec![ProblemKind::Symptom]), (["one", "one"], vec![])] {
        let mut replica =
            ScenarioReplica::new("policy.toml", &POLICY.replace("'last'", "'increase'"), START_TIME);
        let mut pages = Vec::new();
        for at in ScenarioWindow::all_windows([5, 0, 0]) {
            for scope in scopes {
                let counter = ExportTimes::new(at).counter("backlog", &[], 15 * at.window);
                replica.receive(&EngineRequest::otlp(&RESOURCE, scope, vec![counter]), at.time());
            }
            pages = pages_after(&mut replica, at, gauges(at, None));
        }
        assert_eq!(pages, expected, "{scopes:?}");
    }
}

#[test]
fn the_mean_of_a_summary_leaves_out_its_quantiles() {
    let named = "name = 'backlog', attributes.quantile = '0.99' }";
    let policy = POLICY.replace("'last'", "'mean'");
    for (policy, does_page) in [(policy.replace("name = 'backlog' }", named), true), (policy, false)] {
        let pages = pages(&policy, |at| {
            let times = ExportTimes::new(at);
            vec![
                times.histogram("backlog", "", &[], &[], &[(1.0, at.window)]),
                times.gauge("backlog", &[("quantile", "0.99")], 900_000_000),
            ]
        });
        assert_eq!(!pages.concat().is_empty(), does_page);
    }
}

#[test]
fn a_quantile_pages_if_its_histogram_has_no_buckets_but_not_if_it_is_idle() {
    for (bounds, per_window, expected) in
        [(&[][..], 1, vec![ProblemKind::PolicyBlind]), (&[5.0, 20.0], 0, vec![])]
    {
        let pages = pages(&POLICY.replace("'last'", "'p90'"), |at| {
            let mut metric =
                ExportTimes::new(at).histogram("backlog", "", &[], bounds, &[(50.0, per_window * at.window)]);
            if let Some(Data::Histogram(histogram)) = metric.data.as_mut().filter(|_| bounds.is_empty()) {
                let point = &mut histogram.data_points[0];
                point.bucket_counts.clear();
                point.min = None;
                point.max = None;
            }
            vec![metric]
        });
        assert_eq!(pages.last(), Some(&expected), "{bounds:?}");
    }
}

#[test]
fn a_counter_is_not_low_while_its_sdk_moves_events_to_an_overflow_series() {
    let policy = POLICY
        .replace("name = 'backlog' }", "name = 'backlog', attributes.job = 'a' }")
        .replace("'last'", "'increase'")
        .replace("above = 20", "below = 0");
    let pages = pages(&policy, |at| {
        let times = ExportTimes::new(at);
        let overflow =
            times.counter("backlog", &[("otel.metric.overflow", "true")], 1 + at.window.clamp(20, 100));
        vec![times.counter("backlog", &[("job", "a")], 9 * at.window.min(20)), overflow]
    });
    assert!(!pages[..100].concat().contains(&ProblemKind::Symptom));
    assert!(pages[99].contains(&ProblemKind::PolicyBlind));
    assert_eq!(pages[149], [ProblemKind::Symptom], "the overflow has ended");
}

#[test]
fn a_quantile_that_is_not_a_number_does_not_hide_the_mean() {
    let policy = POLICY.replace("'last'", "'mean'");
    let mut replica = ScenarioReplica::new("policy.toml", &policy, START_TIME);
    let mut pages = Vec::new();
    for at in ScenarioWindow::all_windows([6, 0, 0]) {
        let times = ExportTimes::new(at);
        let mut idle = times.gauge("backlog", &[("quantile", "0.9")], 0);
        if let Some(Data::Gauge(gauge)) = &mut idle.data {
            gauge.data_points[0].value = Some(Value::AsDouble(f64::NAN));
        }
        assert!(replica.receive(&EngineRequest::otlp(&RESOURCE, "test", vec![idle]), at.time()).is_some());
        pages = pages_after(
            &mut replica,
            at,
            vec![times.histogram("backlog", "", &[], &[], &[(50.0, at.window)])],
        );
    }
    assert_eq!(pages, [ProblemKind::Symptom]);
}

#[test]
fn only_a_total_includes_the_overflow_series() {
    for (combine, expected) in [("sum", ProblemKind::Symptom), ("max", ProblemKind::PolicyBlind)] {
        let policy = POLICY
            .replace("'last'", &format!("'increase'\ncombine = '{combine}'"))
            .replace("above = 20", "below = 4");
        let pages = pages(&policy, |at| {
            let counter = |label| ExportTimes::new(at).counter("backlog", &[label], at.window);
            vec![counter(("job", "a")), counter(("otel.metric.overflow", "true"))]
        });
        assert!(pages[149].contains(&expected), "{combine}: {:?}", pages[149]);
    }
}
