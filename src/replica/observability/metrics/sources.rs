//! The metrics that are read at scrape time from consensus, the monitor, the ingest endpoint and the status.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use tokio::sync::watch;

use super::{
    conduct,
    status::{encode_health, encode_peers, encode_policies, encode_store_state, encode_targets},
};
use crate::api::RefusedDocuments;
use quorate_api::{
    listener::{ListenerMetrics, encode_expiries},
    status::{StatusSnapshot, StoreState},
};
use quorate_consensus_io::task::ConsensusStatus;
use quorate_ingest::{endpoint::EndpointCounters, task::MonitorCounters};

/// The sources of the metrics that are read at scrape time.
#[derive(Clone, Debug)]
pub struct MetricSources {
    pub status: watch::Receiver<StatusSnapshot>,
    pub consensus: watch::Receiver<ConsensusStatus>,
    pub monitor: Arc<MonitorCounters>,
    /// The HTTP listener's metrics.
    pub entrance: ListenerMetrics,
    /// The ingest endpoint's response counters.
    pub door: Arc<EndpointCounters>,
    /// The counts of refused documents.
    pub refused: RefusedDocuments,
    /// The journal's directory, used to report disk usage.
    pub journal: PathBuf,
}

impl Collector for MetricSources {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        self.encode_counters(&mut encoder)?;
        self.encode_gauges(&mut encoder)
    }
}

impl MetricSources {
    /// Encodes the counters of the journal, the peer links, the monitor, the database and the ingest endpoint
    /// (`door`), and then those of rejections.
    fn encode_counters(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let consensus = self.consensus.borrow().clone();
        let mut counter = |name: &str, help: &str, value: u64| {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
        };
        counter("journal_syncs", "Syncs of the journal", consensus.syncs)?;

        // This counter is a float and the next has labels, so `counter` cannot encode them. They need the
        // encoder that it borrows, so it is defined again afterwards.
        let sync_seconds = ConstCounter::new(consensus.sync_time.as_secs_f64());
        let help = "Total seconds spent syncing the journal";
        sync_seconds.encode(encoder.encode_descriptor(
            "journal_sync_seconds",
            help,
            None,
            MetricType::Counter,
        )?)?;
        let help = "Bytes of messages sent to a replica in this epoch, without pings and TLS overhead";
        let mut sent = encoder.encode_descriptor("link_sent_bytes", help, None, MetricType::Counter)?;
        for (peer, bytes) in &consensus.sent_bytes {
            ConstCounter::new(*bytes).encode(sent.encode_family(&[("replica", peer.to_string())])?)?;
        }
        let mut counter = |name: &str, help: &str, value: u64| {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
        };
        let failed = consensus.failed_removals;
        counter(
            "journal_removals_failed",
            "Times that old segments of the journal could not be removed",
            failed,
        )?;
        counter(
            "commands_without_room",
            "Submitted commands that were rejected because the queue was full",
            consensus.without_room,
        )?;
        counter("points_accepted", "Accepted data points", self.monitor.accepted_points())?;
        counter(
            "monitor_overloads",
            "Telemetry batches that arrived while the ingest queue was full",
            self.monitor.dropped_batch_count(),
        )?;
        let store = self.status.borrow().store.clone();
        counter("store_retries", "Retries of database writes", store.retries)?;
        counter(
            "store_tables_dropped",
            "Daily tables dropped after the retention period",
            store.tables_dropped,
        )?;
        counter("store_sweeps_failed", "Failed attempts to delete expired data", store.sweeps_failed)?;
        counter("otlp_requests_taken", "Accepted telemetry requests", self.door.accepted_requests())?;
        counter(
            "otlp_requests_dropped",
            "Requests with traces or logs, which are dropped",
            self.door.dropped_requests(),
        )?;
        counter(
            "otlp_requests_refused",
            "Telemetry requests that were refused: malformed, too large or for another client's source",
            self.door.refused_requests(),
        )?;
        counter(
            "otlp_requests_turned_away",
            "Telemetry requests that were rejected because of overload",
            self.door.overload_rejections(),
        )?;
        self.encode_rejections(encoder, &consensus)
    }

    /// Encodes the counters of refused documents, consensus messages and data points, and then the per-source
    /// metrics.
    fn encode_rejections(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        consensus: &ConsensusStatus,
    ) -> Result<(), std::fmt::Error> {
        let help = "Refused receipts and operators' requests, by stage and reason";
        let mut refused = encoder.encode_descriptor("documents_refused", help, None, MetricType::Counter)?;
        for (kind, stage, reason, count) in self.refused.counts() {
            let labels = [("document", kind.as_str()), ("stage", stage.as_str()), ("reason", reason)];
            ConstCounter::new(count).encode(refused.encode_family(&labels)?)?;
        }
        let help = "Messages that consensus refused, by sender and kind";
        let mut rejected =
            encoder.encode_descriptor("consensus_rejected", help, None, MetricType::Counter)?;
        for ((peer, kind), messages) in &consensus.rejected {
            let labels = [("replica", peer.to_string()), ("kind", (*kind).to_owned())];
            ConstCounter::new(*messages).encode(rejected.encode_family(&labels)?)?;
        }
        let help = "Rejected data points, by reason";
        let mut rejected = encoder.encode_descriptor("points_rejected", help, None, MetricType::Counter)?;
        for (reason, points) in self.monitor.rejected_points() {
            let labels = [("reason", reason.as_str())];
            ConstCounter::new(points).encode(rejected.encode_family(&labels)?)?;
        }
        self.encode_sources(encoder)
    }

    /// Encodes the per-source metrics. Sources that are not tracked individually are combined under an empty
    /// `source` label.
    fn encode_sources(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let tally = self.monitor.counts_by_source();
        let named = tally.by_source.iter().map(|(source, counts)| (source.as_str(), counts));
        let all = || named.clone().chain([("", &tally.others)]);
        let help = "Accepted data points, by source";
        let mut accepted =
            encoder.encode_descriptor("source_points_accepted", help, None, MetricType::Counter)?;
        for (source, counts) in all() {
            let labels = [("source", source)];
            ConstCounter::new(counts.accepted).encode(accepted.encode_family(&labels)?)?;
        }
        let help = "Rejected data points, by source and reason";
        let mut rejected =
            encoder.encode_descriptor("source_points_rejected", help, None, MetricType::Counter)?;
        for (source, counts) in all() {
            for (reason, points) in &counts.refused {
                let labels = [("source", source), ("reason", reason.as_str())];
                ConstCounter::new(*points).encode(rejected.encode_family(&labels)?)?;
            }
        }
        let help = "Telemetry series that this replica tracks, by source";
        let mut series = encoder.encode_descriptor("source_series", help, None, MetricType::Gauge)?;
        for (source, counts) in all() {
            let labels = [("source", source)];
            ConstGauge::new(counts.series as u64).encode(series.encode_family(&labels)?)?;
        }
        let help = "Cumulative series that were evicted from memory because their source exceeded its quota";
        let mut forgotten =
            encoder.encode_descriptor("source_streams_forgotten", help, None, MetricType::Counter)?;
        for (source, counts) in all() {
            let labels = [("source", source)];
            ConstCounter::new(counts.forgotten).encode(forgotten.encode_family(&labels)?)?;
        }
        let help = "Series that the newest report leaves out, by source";
        let mut left_out =
            encoder.encode_descriptor("source_series_left_out", help, None, MetricType::Gauge)?;
        for (source, counts) in all() {
            let labels = [("source", source)];
            ConstGauge::new(counts.left_out as u64).encode(left_out.encode_family(&labels)?)?;
        }
        let help = "1 while a relay for the source is down or lagging, so missing data is not taken to mean that \
             the source has stopped sending";
        let mut unheard = encoder.encode_descriptor("source_unheard", help, None, MetricType::Gauge)?;
        for (source, counts) in all() {
            let labels = [("source", source)];
            ConstGauge::new(u64::from(counts.unheard)).encode(unheard.encode_family(&labels)?)?;
        }
        let help = "1 while samples from the source may have been lost, so missing data does not prove that the \
             source has stopped sending; labelled by the cause of the loss";
        let mut unknown = encoder.encode_descriptor("source_unknown", help, None, MetricType::Gauge)?;
        for (source, incomplete) in
            all().filter_map(|(source, counts)| Some((source, counts.incomplete.as_ref()?)))
        {
            let labels = [("source", source), ("cause", incomplete.cause.as_str())];
            ConstGauge::new(1_u64).encode(unknown.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Encodes the gauges of the replica's progress and of its database, and then the labelled ones for its
    /// health, targets, peers and policies.
    fn encode_gauges(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let status = self.status.borrow().clone();
        let pending = self.consensus.borrow().pending;
        let mut gauge = |name: &str, help: &str, value: u64| {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
        };
        let help = "1 when the replica is ready: it takes part fully in consensus and plan signing";
        gauge("ready", help, u64::from(status.is_ready()))?;
        gauge("pending_commands", "Commands waiting to be committed", pending as u64)?;
        gauge("series", "Telemetry series that this replica tracks", self.monitor.series_count())?;
        gauge("epoch", "The current epoch", status.epoch.number())?;
        gauge("view", "The consensus view", status.view.number())?;
        gauge("height", "The newest committed height", status.height.number())?;
        let checkpoint = status.checkpoint.map_or(0, |checkpoint| checkpoint.height.number());
        gauge(
            "checkpoint_height",
            "Height of the newest certified checkpoint that matches this replica's state",
            checkpoint,
        )?;
        let (received_chunks, chunks) =
            status.transfer.as_ref().map_or((0, 0), |transfer| (transfer.here, transfer.chunks));
        gauge(
            "transfer_chunks",
            "Total chunks in the state transfer from peers to this replica",
            u64::from(chunks),
        )?;
        gauge(
            "transfer_chunks_here",
            "Chunks received so far in the current state transfer",
            u64::from(received_chunks),
        )?;
        let gap_height = status.store.gap.map_or(0, |gap| gap.last.number());
        gauge("store_gap_height", "The newest height that is permanently missing from Postgres", gap_height)?;
        gauge("cycle", "The newest control cycle", status.cycle.number())?;
        gauge(
            "agreed_time_milliseconds",
            "The cluster's time, agreed through consensus, as a Unix timestamp",
            status.agreed_time_ms.as_millis(),
        )?;
        let lag = status.windows.lag_ms.as_millis();
        gauge("window_lag_milliseconds", "Age of the newest closed window", lag)?;
        gauge("store_lag_heights", "Committed blocks not yet stored in Postgres", status.store.lag_heights)?;
        let lag = status.store.lag_ms.as_millis();
        let help = "Time by which the newest block in Postgres lags behind the newest committed block, measured \
             by the cluster's agreed clock";
        gauge("store_lag_milliseconds", help, lag)?;
        gauge(
            "store_up",
            "1 when writes to Postgres are succeeding",
            u64::from(status.store.state == StoreState::Storing),
        )?;
        let help = "1 when plan signing is paused because Postgres lags too far behind";
        gauge("store_holds_plans", help, u64::from(status.store.holds_plans))?;
        if let Some(head) = status.head {
            gauge("head_number", "Number of the newest certified head", head.number.number())?;
            gauge(
                "head_time_milliseconds",
                "Time of the newest certified head by the cluster's agreed clock, as a Unix timestamp",
                head.time_ms.as_millis(),
            )?;
        }
        encode_store_state(encoder, &status)?;
        encode_health(encoder, &status)?;
        encode_expiries(encoder, &status.expires)?;
        encode_disk(encoder, &self.journal)?;
        encode_targets(encoder, &status)?;
        encode_peers(encoder, &status)?;
        conduct::encode(encoder, &status)?;
        encode_policies(encoder, &status)
    }
}

/// Encodes the size and free space of the journal's disk. Encodes nothing if `statvfs` fails.
fn encode_disk(encoder: &mut DescriptorEncoder<'_>, directory: &Path) -> Result<(), std::fmt::Error> {
    let Ok(disk) = rustix::fs::statvfs(directory) else { return Ok(()) };
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    for (name, help, value) in [
        ("disk_available_bytes", "Free space on the journal's disk", bytes(disk.f_bavail)),
        ("disk_size_bytes", "Size of the journal's disk", bytes(disk.f_blocks)),
    ] {
        ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
    }
    Ok(())
}
