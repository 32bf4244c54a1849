//! Situations that the generator does not produce, each with the readings that must follow.

use serde_json::json;
use std::ops::Range;

use crate::{
    ORIGIN,
    cluster::{self, Faults},
    policies::genesis,
    requests::{Request, STALE, single_scrape, to_float},
    senders::{DURATION, Job, Time, Transport},
};
use quorate_ingest::{form::BodyFormat, otlp::OtlpFormat};

/// The time at which each situation begins. The replicas have run for over a lookback by then.
const START: Time = 200_000;

/// The ends of a reading's range, or `None` if it has no value.
type Ends = Option<(f64, f64)>;

/// Returns the distinct readings of a policy, in their order, in the windows that end within `period`.
fn readings(policy: &str, requests: Vec<Request>, period: Range<Time>) -> Vec<Ends> {
    readings_despite(&Faults::default(), policy, requests, period)
}

fn readings_despite(
    faults: &Faults,
    policy: &str,
    mut requests: Vec<Request>,
    period: Range<Time>,
) -> Vec<Ends> {
    let job = Job {
        name: "job".to_owned(),
        transport: Transport::RemoteWrite,
        processes: Vec::new(),
        deploy: None,
        incident: 0..0,
    };
    let genesis = genesis(&job);
    let index = genesis.policy_index(policy).expect("the policy exists");
    requests.sort_by_key(|request| request.arrives);
    let windows = cluster::run(&genesis, requests, faults, ORIGIN).readings;
    let values = windows.range(period).map(|(_, readings)| readings[index].value());
    let mut ends = Vec::from_iter(values.map(|value| {
        let value = value?;
        Some((
            value.low.to_f64(),
            if value.is_unbounded_above() { f64::INFINITY } else { value.high.to_f64() },
        ))
    }));
    ends.dedup();
    ends
}

fn every(seconds: usize, period: Range<Time>) -> impl Iterator<Item = Time> {
    period.step_by(seconds * 1_000)
}

fn scrapes(instance: &str, period: Range<Time>, metrics: &[(&str, f64)]) -> Vec<Request> {
    every(15, period).map(|at| single_scrape(instance, at, ORIGIN, metrics)).collect()
}

/// Returns an OTLP export of gauges by one process.
fn export((host, process): (&str, &str), at: Time, metrics: &[(&str, Option<f64>)]) -> Request {
    let text = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let resource =
        [text("service.name", "job"), text("host.name", host), text("service.instance.id", process)];
    let metrics = Vec::from_iter(metrics.iter().map(|(name, value)| {
        let time = ((ORIGIN + at) * 1_000_000).to_string();
        let point = json!({"timeUnixNano": time, "asDouble": value.unwrap_or(0.0).to_string(), "flags": u8::from(value.is_none())});
        json!({"name": name, "gauge": {"dataPoints": [point]}})
    }));
    let request = json!({"resourceMetrics": [{"resource": {"attributes": resource}, "scopeMetrics": [{"metrics": metrics}]}]});
    Request {
        arrives: at,
        format: BodyFormat::Otlp(OtlpFormat::Json),
        body: request.to_string().into_bytes(),
    }
}

/// Returns the scrapes of a pod with 30 jobs, which fail from [`START`] until `until`.
fn failing_pod(until: Time) -> Vec<Request> {
    let mut requests = scrapes("busy", 6_000..START, &[("up", 1.0), ("depth", 30.0)]);
    requests.push(single_scrape("busy", START + 1_000, ORIGIN, &[("depth", STALE)]));
    requests.extend(scrapes("busy", START + 1_000..until, &[("up", 0.0)]));
    requests
}

fn healthy_pod() -> Vec<Request> {
    scrapes("healthy", 2_000..DURATION, &[("up", 1.0), ("depth", 5.0)])
}

#[test]
fn a_target_whose_scrapes_fail_may_still_have_its_last_value() {
    let mut recovers = failing_pod(START + 150_000);
    recovers.extend(scrapes("busy", START + 151_000..DURATION, &[("up", 1.0), ("depth", 40.0)]));
    let mut drops_the_series = failing_pod(START + 150_000);
    drops_the_series.extend(scrapes("busy", START + 151_000..DURATION, &[("up", 1.0)]));
    for (what, mut requests, afterwards) in [
        ("keeps failing", failing_pod(DURATION), None),
        ("recovers", recovers, Some(45.0)),
        ("recovers without the series", drops_the_series, Some(5.0)),
        ("is removed", failing_pod(START + 30_000), Some(5.0)),
    ] {
        requests.extend(healthy_pod());
        let mut expected = vec![Some((35.0, 35.0)), Some((5.0, 35.0))];
        expected.extend(afterwards.map(|sum| Some((sum, sum))));
        assert_eq!(readings("depth-last-sum", requests, START..DURATION), expected, "{what}");
    }
}

#[test]
fn a_failing_target_is_not_forgotten_in_an_outage() {
    let all = || Vec::from_iter(failing_pod(DURATION).into_iter().chain(healthy_pod()));
    let without = |gap: Range<Time>| {
        Vec::from_iter(all().into_iter().filter(|request| !gap.contains(&request.arrives)))
    };
    let no_faults = Faults::default;
    let later = || START + 20_000..START + 140_000;
    for (what, faults, requests) in [
        ("the replicas are down later", Faults::downtime(later()), without(later())),
        ("the relay is down when it fails", Faults::relay_outage(START..START + 120_000), all()),
        ("the relay is down later", Faults::relay_outage(later()), all()),
        ("Prometheus restarts and writes no marker", no_faults(), without(START..START + 5_000)),
        ("Prometheus is down when it fails", no_faults(), without(START..START + 120_000)),
        ("Prometheus is down later", no_faults(), without(later())),
    ] {
        let found = readings_despite(&faults, "depth-last-sum", requests, DURATION - 30_000..DURATION);
        assert_eq!(found, [Some((5.0, 35.0))], "{what}");
    }
}

#[test]
fn a_target_that_is_always_down_changes_no_reading() {
    let mut requests = healthy_pod();
    requests.extend(scrapes("dead", 1_000..DURATION, &[("up", 0.0)]));
    assert_eq!(readings("depth-last-sum", requests, START..DURATION), [Some((5.0, 5.0))]);
}

#[test]
fn a_scrape_that_times_out_counts_although_it_arrives_late() {
    let mut requests = failing_pod(DURATION);
    requests
        .iter_mut()
        .filter(|request| request.arrives > START)
        .for_each(|request| request.arrives += 16_000);
    requests.extend(healthy_pod());
    assert_eq!(
        readings("depth-last-sum", requests, START..DURATION),
        [Some((35.0, 35.0)), Some((5.0, 35.0))]
    );
}

#[test]
fn a_target_is_no_longer_unreachable_once_it_is_removed() {
    let mut requests = failing_pod(START + 10_000);
    requests.push(single_scrape("busy", START + 16_000, ORIGIN, &[("up", STALE)]));
    requests.extend(healthy_pod());
    assert_eq!(readings("depth-last-sum", requests, START + 20_000..DURATION), [Some((5.0, 5.0))]);
}

#[test]
fn an_unreachable_target_stays_in_a_maximum_but_leaves_a_pooled_mean() {
    let found = |policy| {
        let requests = failing_pod(DURATION).into_iter().chain(healthy_pod()).collect();
        readings(policy, requests, START + 10_000..DURATION)
    };
    assert_eq!(found("depth-last-max"), [Some((5.0, 30.0))]);
    assert_eq!(found("depth-mean-sum"), [Some((5.0, 30.0)), Some((5.0, 5.0))]);
}

#[test]
fn a_job_whose_scrapes_all_fail_has_no_value() {
    let found = readings("depth-last-sum", failing_pod(DURATION), START..DURATION);
    assert_eq!(found, [Some((30.0, 30.0)), None]);
}

#[test]
fn a_failed_scrape_of_a_collector_is_no_exit_either() {
    let scraped = |host, at, depth| export((host, host), at, &[("up", Some(1.0)), ("depth", Some(depth))]);
    let mut requests = Vec::from_iter(every(15, 2_000..DURATION).map(|at| scraped("healthy", at, 5.0)));
    requests.extend(every(15, 6_000..START).map(|at| scraped("busy", at, 30.0)));
    requests.push(export(("busy", "busy"), START + 1_000, &[("depth", None)]));
    let failed = |at| export(("busy", "busy"), at, &[("up", Some(0.0))]);
    requests.extend(every(15, START + 1_000..DURATION).map(failed));
    assert_eq!(
        readings("depth-last-sum", requests, START..DURATION),
        [Some((35.0, 35.0)), Some((5.0, 35.0))]
    );
}

#[test]
fn the_statistics_of_a_gauge_cover_the_senders_that_export_in_other_windows() {
    let exports = |process, first, depth| {
        every(60, first..DURATION).map(move |at| export(("host", process), at, &[("depth", Some(depth))]))
    };
    for (policy, value) in [("depth-max-max", 100.0), ("depth-min-min", 0.0), ("depth-mean-sum", 50.0)] {
        let requests = exports("busy", 5_000, 100.0).chain(exports("idle", 35_000, 0.0)).collect();
        assert_eq!(readings(policy, requests, START..DURATION), [Some((value, value))], "{policy}");
    }
}

#[test]
fn a_deploy_that_renames_a_series_does_not_double_its_sum() {
    let exports =
        |host, period| every(60, period).map(move |at| export((host, host), at, &[("depth", Some(30.0))]));
    // The second successor begins in the window of the old process's last export.
    for began in [START + 5_000, START - 13_000] {
        let requests = exports("old", 5_000..START).chain(exports("new", began..DURATION)).collect();
        let found = readings("depth-last-sum", requests, START - 20_000..DURATION);
        assert_eq!(found, [Some((30.0, 30.0)), Some((30.0, 60.0)), Some((30.0, 30.0))], "{began}");
    }
}

#[test]
fn an_added_sender_makes_only_one_series_of_a_sum_doubtful() {
    let exports = |host, first| {
        every(60, first..DURATION).map(move |at| export((host, host), at, &[("depth", Some(30.0))]))
    };
    let senders = [("a", 5_000), ("b", 6_000), ("c", 7_000), ("added", START + 5_000)];
    let requests = senders.into_iter().flat_map(|(host, first)| exports(host, first)).collect();
    let found = readings("depth-last-sum", requests, START..DURATION);
    assert_eq!(found, [Some((90.0, 90.0)), Some((90.0, 120.0)), Some((120.0, 120.0))]);
}

#[test]
fn a_counter_that_appears_with_a_large_total_is_no_certain_burst() {
    for (total, certain) in [(7.0, 7.0), (50_000.0, 0.0)] {
        let mut requests = scrapes("exporter", 6_000..START, &[("up", 1.0)]);
        requests.extend(scrapes("exporter", START + 1_000..DURATION, &[("up", 1.0), ("done", total)]));
        let found = readings("done-increase-sum", requests, START + 1_000..DURATION);
        assert_eq!(found, [Some((certain, total)), Some((0.0, 0.0))]);
    }
}

#[test]
fn a_sender_of_nan_leaves_the_other_senders_a_steady_lower_bound() {
    let exports = |host, process, first, depth| {
        every(60, first..DURATION).map(move |at| export((host, process), at, &[("depth", Some(depth))]))
    };
    for host in ["same", "other"] {
        let requests = exports("same", "busy", 5_000, 100.0).chain(exports(host, "idle", 35_000, f64::NAN));
        let found = readings("depth-last-max", requests.collect(), START..DURATION);
        assert_eq!(found, [Some((100.0, f64::INFINITY))], "{host}");
    }
}

#[test]
fn the_maximum_of_a_restarted_process_is_no_longer_certain() {
    let exports = |process, period, depth| {
        every(60, period).map(move |at| export(("host", process), at, &[("depth", Some(depth))]))
    };
    let requests = exports("old", 5_000..START, 200.0).chain(exports("new", START + 5_000..DURATION, 10.0));
    let found = readings("depth-max-max", requests.collect(), START..DURATION);
    assert_eq!(found, [Some((200.0, 200.0)), Some((10.0, 200.0)), Some((10.0, 10.0))]);
}

#[test]
fn idle_short_lived_senders_do_not_lower_a_sum() {
    let mut requests = scrapes("worker", 2_000..DURATION, &[("up", 1.0), ("depth", 100.0)]);
    let task = |at: Time| export((&at.to_string(), "task"), at, &[("depth", Some(0.0))]);
    requests.extend(every(20, 9_000..DURATION).map(task));
    assert_eq!(readings("depth-last-sum", requests, START..DURATION), [Some((100.0, 100.0))]);
}

#[test]
fn the_events_of_an_unreachable_target_stay_possible() {
    let counted = |instance, at: Time, rate: Time| {
        single_scrape(instance, at, ORIGIN, &[("up", 1.0), ("done", to_float(at / 1_000 * rate))])
    };
    let mut requests = Vec::from_iter(every(15, 6_000..START).map(|at| counted("busy", at, 5)));
    requests.push(single_scrape("busy", START + 1_000, ORIGIN, &[("done", STALE)]));
    requests.extend(scrapes("busy", START + 1_000..DURATION, &[("up", 0.0)]));
    requests.extend(every(15, 2_000..DURATION).map(|at| counted("idle", at, 0)));
    let found = readings("too-few", requests, START..DURATION);
    assert!(found.iter().all(|ends| ends.is_none_or(|(_, high)| high > 400.0)), "{found:?}");
    assert!(found.last().is_some_and(|ends| ends.is_some_and(|(low, _)| low < 1.0)), "{found:?}");
}

#[test]
fn a_gauge_that_appears_after_a_warm_up_does_not_double_its_sum() {
    let mut requests = scrapes("old", 6_000..START, &[("up", 1.0), ("depth", 30.0)]);
    requests.extend(scrapes("new", START - 38_000..START - 10_000, &[("up", 1.0)]));
    requests.extend(scrapes("new", START - 8_000..DURATION, &[("up", 1.0), ("depth", 30.0)]));
    let found = readings("depth-last-sum", requests, START - 20_000..DURATION);
    assert_eq!(found, [Some((30.0, 30.0)), Some((30.0, 60.0)), Some((30.0, 30.0))]);
}
