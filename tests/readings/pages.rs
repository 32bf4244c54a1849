//! Tests how failing scrapes and delayed end markers end a page, with the replica of the shipped policies' tests.

#[expect(dead_code, reason = "the tests of the shipped policies use the rest")]
#[path = "../integration/shipped_policies/bodies.rs"]
mod bodies;
#[expect(dead_code, reason = "the tests of the shipped policies use the rest")]
#[path = "../integration/shipped_policies/replica.rs"]
mod replica;
#[expect(dead_code, reason = "the tests of the shipped policies use the rest")]
#[path = "../integration/shipped_policies/timeline.rs"]
mod timeline;

use std::collections::BTreeSet;

use opentelemetry_proto::tonic::metrics::v1::metric::Data;

use self::{
    bodies::{EngineRequest, ExportTimes},
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow, WINDOW},
};
use quorate_paging::{Ending, Urgency};
use quorate_types::WindowIndex;

/// An instance, with the values of its gauges, as a Collector's Prometheus receiver exports them.
type Scrape<'a> = (&'a str, &'a [(&'a str, u32)]);

/// The value that is sent as an end marker.
const STALE: u32 = u32::MAX;

const BUSY: Scrape<'_> = ("busy", &[("up", 1), ("depth", 80)]);
const HEALTHY: Scrape<'_> = ("healthy", &[("up", 1), ("depth", 1)]);
const DOWN: Scrape<'_> = ("busy", &[("up", 0)]);

/// A replica with one policy.
struct Pages {
    replica: ScenarioReplica,
    window: u32,
    /// Whether each instance has its own series, as with remote write.
    has_instance_label: bool,
    /// The key of each page so far.
    paged: BTreeSet<String>,
    endings: Vec<Ending>,
}

const fn time_in(window: u32) -> ScenarioWindow {
    ScenarioWindow { window, incident_start: 0, incident_end: 0 }
}

impl Pages {
    fn new(metric: &str, statistic: &str) -> Self {
        let policy = format!(
            "[[policy]]\nname = 'backlog'\nseries = {{ source = 'job', name = '{metric}' }}\n\
             statistic = '{statistic}'\ncombine = 'sum'\nwhen = {{ above = 20, until = 5, for = '1m' }}\npage = true"
        );
        Self::with_policy(&policy)
    }

    fn with_policy(policy: &str) -> Self {
        let replica = ScenarioReplica::new("policy.toml", policy, START_TIME);
        Self { replica, window: 0, has_instance_label: false, paged: BTreeSet::new(), endings: Vec::new() }
    }

    /// Delivers a scrape that was made in `window`.
    fn send(&mut self, (instance, gauges): Scrape<'_>, window: u32) {
        let labels: &[_] = if self.has_instance_label { &[("instance", instance)] } else { &[] };
        let mut metrics = Vec::new();
        for (name, value) in gauges {
            let mut metric = ExportTimes::new(time_in(window)).gauge(name, labels, *value);
            if let Some(Data::Gauge(gauge)) = &mut metric.data {
                gauge.data_points[0].flags = u32::from(*value == STALE);
            }
            metrics.push(metric);
        }
        let resource = [("service.name", "job"), ("service.instance.id", instance)];
        let request = EngineRequest::otlp(&resource, "test", metrics);
        self.replica.receive(&request, time_in(self.window).time());
    }

    fn run(&mut self, windows: u32, scrapes: &[Scrape<'_>]) -> &mut Self {
        for _ in 0..windows {
            let at = time_in(self.window).time();
            for scrape in scrapes {
                self.send(*scrape, self.window);
            }
            self.replica.close_window(WindowIndex::from_time(at, WINDOW));
            let problems = self.replica.problems(at.plus(WINDOW));
            let incidents = self.replica.incidents(&problems, at.plus(WINDOW));
            let pages = incidents.open.into_iter().filter(|incident| incident.urgency == Urgency::Page);
            self.paged.extend(pages.map(|page| page.key));
            let of_pages = incidents.endings.into_iter().filter(|(key, _)| self.paged.contains(key));
            self.endings.extend(of_pages.map(|(_, ending)| ending));
            self.window += 1;
        }
        self
    }
}

#[test]
fn a_mean_does_not_recover_while_the_scrapes_of_its_bad_target_fail() {
    let mut pages = Pages::new("depth", "mean");
    pages.run(30, &[BUSY, HEALTHY]).run(1, &[("busy", &[("up", 0), ("depth", STALE)]), HEALTHY]);
    pages.run(60, &[DOWN, HEALTHY]);
    assert_eq!(pages.endings, []);
    pages.run(1, &[("busy", &[("up", STALE)]), HEALTHY]).run(30, &[HEALTHY]);
    assert_eq!(pages.endings.first(), Some(&Ending::Recovered));
}

#[test]
fn a_policy_that_refers_to_such_a_mean_does_not_recover_either() {
    let mut pages = Pages::with_policy(
        "[[policy]]\nname = 'slow'\nseries = { source = 'job', name = 'depth' }\n\
         statistic = 'mean'\ncombine = 'sum'\nwhen = { above = 20, until = 5 }\n\
         [[policy]]\nname = 'backlog'\nwhen = { expr = \"load > 0 && found('slow')\" }\npage = true\n\
         inputs.load = { source = 'job', name = 'load', statistic = 'last' }",
    );
    let healthy: Scrape<'_> = ("healthy", &[("up", 1), ("depth", 1), ("load", 1)]);
    pages.run(30, &[BUSY, healthy]).run(1, &[("busy", &[("up", 0), ("depth", STALE)]), healthy]);
    pages.run(60, &[DOWN, healthy]);
    assert!(pages.paged.contains("policy/backlog"), "{:?}", pages.paged);
    assert_eq!(pages.endings, []);
}

#[test]
fn a_failing_target_does_not_let_a_spike_page_after_an_answered_symptom() {
    let mut pages = Pages::with_policy(
        "[[target]]\nid = 'pool'\npool = { initial = 3, min = 2, max = 12, max_step = 3 }\n\
         cooldown = '2m'\nplans_per_hour = 6\n\
         [[policy]]\nname = 'backlog'\nseries = { source = 'job', name = 'depth' }\n\
         statistic = 'mean'\ncombine = 'sum'\nwhen = { above = 20, until = 5, for = '3m' }\n\
         then = { target = 'pool', add_slots = 3, risk = 'low', mode = 'act' }",
    );
    let spike: Scrape<'_> = ("healthy", &[("up", 1), ("depth", 80)]);
    pages.run(20, &[HEALTHY]).run(24, &[BUSY, HEALTHY]);
    pages.run(1, &[("busy", &[("up", 0), ("depth", STALE)]), HEALTHY]);
    pages.run(120, &[DOWN, HEALTHY]).run(12, &[DOWN, spike]);
    assert_eq!(pages.paged, BTreeSet::new());
}

#[test]
fn the_removal_of_a_healthy_target_does_not_end_the_page_of_a_failing_one() {
    for has_instance_label in [true, false] {
        let mut pages = Pages { has_instance_label, ..Pages::new("depth", "max") };
        pages.run(30, &[BUSY, HEALTHY]).run(1, &[("busy", &[("up", 0), ("depth", STALE)]), HEALTHY]);
        pages.run(30, &[DOWN, HEALTHY]).run(1, &[DOWN, ("healthy", &[("up", STALE), ("depth", STALE)])]);
        pages.run(30, &[DOWN]);
        assert!(pages.paged.contains("policy/backlog"), "{:?}", pages.paged);
        assert_eq!(pages.endings, [], "{has_instance_label}");
    }
}

#[test]
fn an_expression_pages_while_it_is_true_without_its_ended_input() {
    let mut pages = Pages::with_policy(
        "[[policy]]\nname = 'backlog'\nwhen = { expr = 'depth > 20 || age > 20', for = '1m' }\npage = true\n\
         inputs.depth = { source = 'job', name = 'depth', statistic = 'last' }\n\
         inputs.age = { source = 'job', name = 'age', statistic = 'last' }",
    );
    let calm: Scrape<'_> = ("busy", &[("up", 1), ("depth", 1)]);
    pages.run(30, &[calm, ("other", &[("up", 1), ("age", 1)])]);
    pages.run(1, &[calm, ("other", &[("up", 1), ("age", STALE)])]).run(90, &[calm]);
    assert_eq!(pages.paged, BTreeSet::new());
    pages.run(30, &[BUSY]);
    assert!(pages.paged.contains("policy/backlog"), "{:?}", pages.paged);
    assert_eq!(pages.endings, []);
    pages.run(60, &[calm]);
    assert_eq!(pages.endings.first(), Some(&Ending::Removed));
}

#[test]
fn the_end_of_a_recording_rule_or_of_a_target_ends_no_page() {
    let other: Scrape<'_> = ("other", &[("up", 1)]);
    let rule: [Scrape<'_>; 2] = [("rule", &[("depth", 80)]), ("rule", &[("depth", STALE)])];
    let target: [Scrape<'_>; 2] = [BUSY, ("busy", &[("up", STALE), ("depth", STALE)])];
    for [sample, marker] in [rule, target] {
        let mut pages = Pages::new("depth", "last");
        pages.run(30, &[sample, other]).run(1, &[marker, other]).run(90, &[other]);
        assert!(pages.paged.contains("policy/backlog"), "{:?}", pages.paged);
        assert_eq!(pages.endings, []);
    }
}

#[test]
fn a_maximum_does_not_recover_while_the_successor_of_its_bad_target_cannot_be_scraped() {
    let starting: Scrape<'_> = ("successor", &[("up", 0)]);
    for has_instance_label in [true, false] {
        let mut pages = Pages { has_instance_label, ..Pages::new("depth", "max") };
        let later: Scrape<'_> = ("later", &[("up", 0)]);
        pages.run(30, &[BUSY, HEALTHY]).run(2, &[BUSY, HEALTHY, starting]);
        pages.run(1, &[("busy", &[("up", STALE), ("depth", STALE)]), HEALTHY, starting, later]);
        // A later pod that starts well does not show the first one's values.
        pages.run(40, &[HEALTHY, starting, ("later", &[("up", 1), ("depth", 1)])]);
        assert_eq!(pages.endings, [], "{has_instance_label}");
        pages.run(30, &[HEALTHY, ("successor", &[("up", 1), ("depth", 1)])]);
        assert_eq!(pages.endings.first(), Some(&Ending::Recovered), "{has_instance_label}");
    }
}

#[test]
fn a_series_that_ended_during_an_outage_of_the_relay_ends_its_page() {
    let without_series: Scrape<'_> = ("busy", &[("up", 1)]);
    let mut pages = Pages::new("depth", "last");
    pages.run(30, &[BUSY]).run(20, &[]);
    assert_eq!(pages.endings, []);
    // The backlog has a late sample, which is a loss, and the marker.
    pages.send(BUSY, 30);
    pages.send(("busy", &[("up", 1), ("depth", STALE)]), 31);
    pages.run(1, &[without_series]);
    // The rest of the backlog is a loss after the marker.
    pages.send(BUSY, 30);
    pages.run(30, &[without_series]);
    assert_eq!(pages.endings.first(), Some(&Ending::Removed));
}

#[test]
fn a_scrape_that_began_to_fail_during_an_outage_of_the_relay_ends_no_page() {
    let down: Scrape<'_> = ("busy", &[("up", 0), ("scrape_duration_seconds", 1)]);
    let mut pages = Pages::new("depth", "last");
    pages.run(30, &[BUSY]).run(100, &[]);
    pages.send(("busy", &[("up", 0), ("depth", STALE)]), 31);
    pages.run(60, &[down]);
    assert_eq!(pages.endings, []);
}

#[test]
fn an_ended_series_that_returns_only_with_late_samples_pages() {
    let without_series: Scrape<'_> = ("healthy", &[("up", 1)]);
    let mut pages = Pages::new("depth", "last");
    pages.run(30, &[HEALTHY]).run(1, &[("healthy", &[("up", 1), ("depth", STALE)])]);
    pages.run(90, &[without_series]);
    assert_eq!(pages.paged, BTreeSet::new());
    for _ in 0..15 {
        pages.send(("healthy", &[("depth", 80)]), pages.window - 3);
        pages.run(6, &[without_series]);
    }
    assert!(!pages.paged.is_empty());
}

#[test]
fn a_series_that_some_scrapes_omit_pages_once() {
    let mut pages = Pages::new("depth", "last");
    for _ in 0..20 {
        pages.run(3, &[BUSY]).run(1, &[("busy", &[("up", 1), ("depth", STALE)])]);
    }
    assert!(pages.paged.contains("policy/backlog"), "{:?}", pages.paged);
    assert_eq!(pages.endings, []);
}
