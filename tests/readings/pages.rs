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

use opentelemetry_proto::tonic::metrics::v1::metric::Data;

use self::{
    bodies::{EngineRequest, ExportTimes},
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow, WINDOW},
};
use quorate_paging::Ending;
use quorate_types::WindowIndex;

/// An instance, with the values of its gauges, as a Collector's Prometheus receiver exports them.
type Scrape<'a> = (&'a str, &'a [(&'a str, u32)]);

/// The value that is sent as an end marker.
const STALE: u32 = u32::MAX;

const BUSY: Scrape<'_> = ("busy", &[("up", 1), ("depth", 80)]);
const HEALTHY: Scrape<'_> = ("healthy", &[("up", 1), ("depth", 1)]);
const DOWN: Scrape<'_> = ("busy", &[("up", 0)]);

/// A replica with one policy that pages.
struct Pages {
    replica: ScenarioReplica,
    window: u32,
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
        let replica = ScenarioReplica::new("policy.toml", &policy, START_TIME);
        Self { replica, window: 0, endings: Vec::new() }
    }

    /// Delivers a scrape that was made in `window`.
    fn send(&mut self, (instance, gauges): Scrape<'_>, window: u32) {
        let mut metrics = Vec::new();
        for (name, value) in gauges {
            let mut metric = ExportTimes::new(time_in(window)).gauge(name, &[], *value);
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
            self.endings.extend(self.replica.incidents(&problems, at.plus(WINDOW)).endings.into_values());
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
fn a_failed_scrape_does_not_end_the_page_of_a_recording_rule() {
    for (up, ending) in [(1, Some(&Ending::Removed)), (0, None)] {
        let mut pages = Pages::new("job:depth", "last");
        pages.run(30, &[BUSY, ("rule", &[("job:depth", 80)])]);
        let target: Scrape<'_> = ("busy", &[("up", up)]);
        pages.run(1, &[target]).run(1, &[target, ("rule", &[("job:depth", STALE)])]).run(30, &[target]);
        assert_eq!(pages.endings.first(), ending);
    }
}

#[test]
fn a_series_that_ended_during_an_outage_of_the_relay_ends_its_page() {
    let other: Scrape<'_> = ("other", &[("up", 1)]);
    let mut pages = Pages::new("depth", "last");
    pages.run(30, &[BUSY, other]).run(20, &[]);
    assert_eq!(pages.endings, []);
    // The backlog has a late sample, which is a loss, and the markers.
    pages.send(BUSY, 30);
    pages.send(("busy", &[("up", STALE), ("depth", STALE)]), 31);
    pages.run(1, &[other]);
    // The rest of the backlog is a loss after the markers.
    pages.send(BUSY, 30);
    pages.run(30, &[other]);
    assert_eq!(pages.endings.first(), Some(&Ending::Removed));
}
