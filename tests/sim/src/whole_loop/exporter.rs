//! Converts a process's measurements into batches of points, and injects the faults that corrupt their
//! content.
//!
//! It builds decoded batches, because the wire formats have their own tests and fuzz targets.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    engine::Measurement,
    fault::{LoopFault, LoopFaultKind},
    policy::SERIES_LIMIT,
    replica::{MEMORY_QUOTA, SERIES_QUOTA},
    scenario::LoopScenario,
    senders::{Transport, WorkerProcess},
    time::{Seconds, wall_time},
};
use quorate_documents::{
    observation::{AttributeValue, Attributes, SeriesKey, buckets::Buckets},
    rules::Rules,
};
use quorate_monitor::{
    Amount, Batch, MetricKind, MetricSample, PointContext, PointRole, RefusalReason, SAMPLES_PER_STREAM,
    SampleValue, SenderId, Temporality, UnixNanos,
};
use quorate_types::{Millis, Quantity, SourceId, UnixMillis};

/// The upper bounds of the latency histogram's buckets, in milliseconds.
pub(super) const LATENCY_BUCKETS_MS: [u32; 4] = [100, 500, 1_000, 5_000];

/// The running total with which the counters of a process that predates the run begin. No reading may count it.
const OLD_TOTAL: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EngineMetric {
    Queue,
    Pollers,
    Heartbeat,
    Arrived,
    Completed,
    Work,
    /// The failures of one DAG.
    Failed(usize),
    Latency,
    /// An extra metric that an engine sends in order to exceed a series limit. Its name sorts first, so it
    /// displaces the other series from a report.
    Surplus,
}

impl EngineMetric {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Pollers => "pollers",
            Self::Heartbeat => "scheduler.heartbeat",
            Self::Arrived => "jobs.arrived",
            Self::Completed => "jobs.completed",
            Self::Work => "jobs.seconds",
            Self::Failed(_) => "jobs.failed",
            Self::Latency => "latency",
            Self::Surplus => "a.partition",
        }
    }

    pub(super) const fn is_level(self) -> bool {
        matches!(self, Self::Queue | Self::Pollers | Self::Surplus)
    }

    pub(super) const fn value(self, measurement: &Measurement) -> u64 {
        match self {
            Self::Queue => measurement.queue,
            Self::Pollers => measurement.pollers,
            Self::Heartbeat => measurement.beats,
            Self::Arrived => measurement.arrived,
            Self::Completed | Self::Work | Self::Latency => measurement.completed,
            Self::Failed(dag) => measurement.failed[dag],
            Self::Surplus => 0,
        }
    }
}

/// Returns an engine's source name.
pub(super) fn source(engine: usize) -> SourceId {
    SourceId::new(format!("engine-{engine}")).expect("a valid name")
}

/// Returns the key of a series with one attribute.
pub(super) fn series(source: &SourceId, name: &str, (label, value): (&str, String)) -> SeriesKey {
    let attributes = [(label.to_owned(), AttributeValue::Text(value))].into();
    SeriesKey { source: source.clone(), name: name.to_owned(), attributes, resource: Attributes::new() }
}

/// Returns a gauge's sample.
pub(super) const fn gauge(value: u64, time: UnixMillis) -> MetricSample {
    let measure = SampleValue::Level(Quantity::from_u64(value));
    MetricSample {
        kind: MetricKind::Gauge,
        start: UnixNanos::ZERO,
        time: UnixNanos::from_millis(time),
        measure,
    }
}

/// One series of a process.
#[derive(Debug)]
struct Instrument {
    metric: EngineMetric,
    key: SeriesKey,
    /// The encoded `key`.
    identity: Vec<u8>,
    kind: MetricKind,
    /// Whether the counter is exported without any event, because its process has initialised it with zero.
    exports_zero: bool,
    /// The cumulative totals since the metric stream started: the value if it is a counter, and the sum and
    /// bucket counts if it is a histogram.
    totals: (u64, u64, [u64; LATENCY_BUCKETS_MS.len() + 1]),
}

/// The exporter of one process.
#[derive(Debug)]
pub(super) struct WorkerExporter {
    source: SourceId,
    sender: SenderId,
    transport: Transport,
    /// The start time of its sums. Scraped samples have none.
    start: UnixMillis,
    instruments: Vec<Instrument>,
    has_filled_quota: bool,
    /// Whether the second server of a pair made the last scrape.
    is_second_server: bool,
}

impl WorkerExporter {
    /// Starts an exporter with all metrics that the run's policies read from this engine.
    pub(super) fn start(scenario: &LoopScenario, engine: usize, process: &WorkerProcess) -> Self {
        let settings = &scenario.engines[engine];
        let watches = scenario.watches.iter().filter(|watch| watch.engine == engine);
        let metrics: BTreeSet<EngineMetric> =
            watches.flat_map(|watch| watch.kind.metrics()).copied().collect();
        let source = source(engine);
        // Earlier rules have no senders. Without a label, they would merge the totals of an old process and its
        // successor, which real scrapes keep apart. One label for each process would exceed the run's small quotas.
        let overlaps =
            settings.deploy.as_ref().is_some_and(|deploy| deploy.downtime < 0) && !process.predates_run();
        let needs_instance_label =
            overlaps && settings.transport.is_scraped() && scenario.first_rules != Rules::Four;
        let instrument = |metric: EngineMetric| {
            let mut key = series(&source, metric.name(), ("group", process.group.to_string()));
            let mut old = if process.predates_run() { OLD_TOTAL } else { 0 };
            if let EngineMetric::Failed(dag) = metric {
                key.resource = [("dag".to_owned(), AttributeValue::Text(format!("d{dag}")))].into();
                // The other DAGs have never failed.
                old *= u64::from(dag == 0);
            }
            let kind = match (metric.is_level(), metric) {
                (true, _) if settings.has_up_down_counters => MetricKind::Sum,
                (true, _) => MetricKind::Gauge,
                (false, EngineMetric::Latency) => MetricKind::Histogram,
                (false, _) => MetricKind::RisingSum,
            };
            if needs_instance_label && !metric.is_level() {
                key.attributes.insert("instance".to_owned(), AttributeValue::Text("new".to_owned()));
            }
            let identity = borsh::to_vec(&key).expect("writing to memory does not fail");
            let exports_zero = !matches!(metric, EngineMetric::Failed(_) | EngineMetric::Latency);
            Instrument { metric, key, identity, kind, exports_zero, totals: (old, 0, [old, 0, 0, 0, 0]) }
        };
        let start = match settings.transport {
            Transport::Scraped | Transport::ScrapedByPair => UnixMillis::ZERO,
            Transport::Cumulative if process.predates_run() => wall_time(0, -900),
            Transport::Cumulative | Transport::Delta => wall_time(process.life.start, -1),
        };
        Self {
            instruments: metrics.into_iter().map(instrument).collect(),
            source,
            sender: SenderId::new(process.identity as u64, true),
            transport: settings.transport,
            start,
            has_filled_quota: false,
            is_second_server: false,
        }
    }

    /// Returns the batch for a measurement, under the faults that affect this process now.
    pub(super) fn export(&mut self, measurement: &Measurement, faults: &[&LoopFault], now: Seconds) -> Batch {
        let find = |kind| faults.iter().find(|fault| fault.kind == kind);
        let offset = |kind| find(kind).map(|fault| fault.amount.cast_signed());
        let ahead = offset(LoopFaultKind::FastClock).or_else(|| Some(-offset(LoopFaultKind::SlowClock)?));
        let time = wall_time(now, ahead.unwrap_or(0));
        let mut batch = Batch::default();
        faults.iter().for_each(|fault| self.add_flood_points(fault.kind, &mut batch, time));
        self.begin_export(&mut batch, time);
        let temporality = match self.transport {
            Transport::Cumulative => Temporality::Cumulative,
            Transport::Delta => Temporality::Delta,
            Transport::Scraped | Transport::ScrapedByPair => Temporality::Restarting,
        };
        for instrument in &mut self.instruments {
            let Some(sample) = instrument.sample(measurement, temporality, self.start, time) else {
                continue;
            };
            let metric = instrument.metric;
            if find(LoopFaultKind::InvalidPoints).is_some() {
                batch.refuse_metric(
                    Some(&self.source),
                    Some(metric.name()),
                    RefusalReason::NotFinite,
                    1,
                    String::new,
                );
            } else if find(LoopFaultKind::SeriesQuota).is_some() && metric.is_level() {
                let resource = [("pod".to_owned(), AttributeValue::Integer(2))].into();
                batch.push(&SeriesKey { resource, ..instrument.key.clone() }, sample);
            } else {
                batch.push_encoded(&instrument.identity, sample, false);
                if metric == EngineMetric::Latency {
                    batch.push_bounds(LATENCY_BUCKETS_MS.map(f64::from).to_vec());
                }
            }
        }
        if self.transport == Transport::Delta {
            self.start = wall_time(now, 0);
        }
        batch
    }

    /// Adds a point that no policy reads and that every export has, and makes the process the sender of later points.
    fn begin_export(&mut self, batch: &mut Batch, time: UnixMillis) {
        let sender = self.sender;
        let is_scraped = self.transport.is_scraped();
        self.is_second_server ^= self.transport == Transport::ScrapedByPair;
        let role = if is_scraped {
            PointRole::Scraped { labels: sender, server: SenderId::new(self.is_second_server, true) }
        } else {
            PointRole::Exported
        };
        batch.set_context(PointContext::new(sender, role));
        batch.push(&series(&self.source, "up", ("job", "workers".to_owned())), gauge(1, time));
        if is_scraped {
            batch.set_context(PointContext::new(sender, PointRole::Alone));
        }
    }

    /// Returns the markers with which Prometheus ends the streams of a process that it can no longer scrape.
    pub(super) fn end_markers(&self, now: Seconds) -> Batch {
        let mut batch = Batch::default();
        batch.set_context(PointContext::new(self.sender, PointRole::Alone));
        for Instrument { identity, kind, .. } in
            self.instruments.iter().filter(|instrument| instrument.exists())
        {
            let marker =
                MetricSample { kind: *kind, measure: SampleValue::Ended, ..gauge(0, wall_time(now, 0)) };
            batch.push_encoded(identity, marker, false);
        }
        batch
    }

    /// Adds the excess points of a fault that floods the replicas, ahead of the real points.
    fn add_flood_points(&mut self, kind: LoopFaultKind, batch: &mut Batch, time: UnixMillis) {
        let overfull = SERIES_LIMIT as usize + 2;
        let (name, count, samples) = if kind == LoopFaultKind::ReportFull {
            (EngineMetric::Surplus.name(), overfull, 1)
        } else if kind == LoopFaultKind::SeriesQuota && !std::mem::replace(&mut self.has_filled_quota, true) {
            (EngineMetric::Surplus.name(), SERIES_QUOTA, 1)
        } else if kind == LoopFaultKind::MemoryQuota {
            (
                EngineMetric::Surplus.name(),
                MEMORY_QUOTA.div_ceil(SAMPLES_PER_STREAM),
                SAMPLES_PER_STREAM as u64,
            )
        } else if kind == LoopFaultKind::HeartbeatFlood {
            ("heartbeat", overfull, 1)
        } else {
            return;
        };
        for index in 0..count {
            let mut key = series(&self.source, name, ("index", index.to_string()));
            // Reports carry a heartbeat that no policy reads only if it has no attributes.
            if kind == LoopFaultKind::HeartbeatFlood {
                (key.name, key.attributes) = (format!("a{index}.{name}"), Attributes::new());
            }
            let identity = borsh::to_vec(&key).expect("writing to memory does not fail");
            for earlier in (0..samples).rev() {
                batch.push_encoded(&identity, gauge(0, time.minus(Millis::new(earlier))), false);
            }
        }
    }
}

impl Instrument {
    /// Returns whether the series is exported. SDKs create one with its first event, and leave out a delta of zero.
    const fn exists(&self) -> bool {
        self.metric.is_level() || self.totals.0 > 0 || self.exports_zero
    }

    fn sample(
        &mut self,
        measurement: &Measurement,
        temporality: Temporality,
        start: UnixMillis,
        time: UnixMillis,
    ) -> Option<MetricSample> {
        let value = self.metric.value(measurement);
        if self.metric.is_level() {
            return Some(MetricSample { kind: self.kind, ..gauge(value, time) });
        }
        if temporality == Temporality::Delta {
            self.totals = Default::default();
        }
        self.totals.0 += value;
        if !self.exists() {
            return None;
        }
        self.exports_zero &= temporality != Temporality::Delta;
        let (count, sum, counts) = &mut self.totals;
        let mut buckets = None;
        if self.metric == EngineMetric::Latency {
            for latency in &measurement.latencies {
                *sum += latency;
                counts[LATENCY_BUCKETS_MS.partition_point(|bound| u64::from(*bound) < *latency)] += 1;
            }
            let exact = Buckets::from_explicit_bounds(&LATENCY_BUCKETS_MS.map(f64::from), counts)
                .expect("the bounds are increasing");
            buckets = Some(Arc::new(exact));
        }
        let amount = Amount { value: Quantity::from_u64(*count), sum: Quantity::from_u64(*sum), buckets };
        let [start, time] = [start, time].map(UnixNanos::from_millis);
        Some(MetricSample { kind: self.kind, start, time, measure: SampleValue::Growth(temporality, amount) })
    }
}
