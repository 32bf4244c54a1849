//! Tests the monitor's queue quotas.

use quorate_documents::{observation::SeriesKey, rules::Rules};
use quorate_monitor::{
    Batch, Measure, MetricKind, Monitor, MonitorParameters, SAMPLES_PER_STREAM, Sample, ShareLimits,
    UnixNanos,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis};

const STARTED_AT: UnixMillis = UnixMillis::new(1_000_000_000);

#[test]
fn a_source_that_policies_name_finds_a_place_in_the_queue_whoever_fills_it() {
    let source = |name: &str| SourceId::new(name).expect("a valid name");
    let window = Millis::from_secs(10);
    let parameters = MonitorParameters {
        rules: Rules::NEWEST,
        window,
        ahead: window.times(2),
        series_limit: 10_000,
        samples_per_stream: SAMPLES_PER_STREAM,
        share: ShareLimits::DEFAULT,
    };
    let (monitor, _owner) = super::prepare(Monitor::new(parameters, STARTED_AT), || STARTED_AT);
    monitor.name([source("named")].into());
    let level = Sample {
        kind: MetricKind::Gauge,
        start: UnixNanos::ZERO,
        time: UnixNanos::new(STARTED_AT.as_millis() * 1_000_000),
        measure: Measure::Level(Quantity::ONE),
    };
    let is_queued = |names: &[&str]| {
        let mut batch = Batch::default();
        for name in names {
            let key = SeriesKey {
                source: source(name),
                name: "depth".to_owned(),
                resource: Default::default(),
                attributes: Default::default(),
            };
            batch.push(&key, level.clone());
        }
        monitor.queue(batch, None).is_ok()
    };
    while is_queued(&["invented"]) {}
    assert!(is_queued(&["named"]));
    assert!(
        !is_queued(&["named", "invented"]),
        "a batch with points from other sources cannot use a source's reserved capacity"
    );
}
