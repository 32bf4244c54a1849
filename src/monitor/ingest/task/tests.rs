//! Tests the monitor's queue quotas.

use quorate_documents::{observation::SeriesKey, rules::Rules};
use quorate_monitor::{
    Batch, MetricKind, MetricSample, Monitor, MonitorParameters, PartitionLimits, SAMPLES_PER_STREAM,
    SampleValue, UnixNanos,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis};

const STARTED_AT: UnixMillis = UnixMillis::new(1_000_000_000);

#[test]
fn a_source_named_by_a_policy_has_reserved_queue_capacity() {
    let source = |name: &str| SourceId::new(name).expect("a valid name");
    let window = Millis::from_secs(10);
    let parameters = MonitorParameters {
        rules: Rules::NEWEST,
        window,
        ahead: window.times(2),
        series_limit: 10_000,
        samples_per_stream: SAMPLES_PER_STREAM,
        share: PartitionLimits::DEFAULT,
    };
    let (monitor, _owner) = super::create_task(Monitor::new(parameters, STARTED_AT), || STARTED_AT);
    monitor.set_named_sources([source("named")].into());
    let level = MetricSample {
        kind: MetricKind::Gauge,
        start: UnixNanos::ZERO,
        time: UnixNanos::new(STARTED_AT.as_millis() * 1_000_000),
        measure: SampleValue::Level(Quantity::ONE),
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
        monitor.enqueue_batch(batch, None).is_ok()
    };
    while is_queued(&["invented"]) {}
    assert!(is_queued(&["named"]));
    assert!(
        !is_queued(&["named", "invented"]),
        "a batch with points from other sources cannot use a source's reserved capacity"
    );
}
