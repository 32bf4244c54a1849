//! `GET /metrics`: the replica's Prometheus metrics, all named `quorate_*`.
//!
//! Changes made by the fold are counted here, from process start and including replayed blocks. All other
//! values are read at scrape time from the same sources as the status, so the two cannot disagree.
//!
//! Invariant: labels come from closed sets and the committee, never from telemetry or clients.

mod conduct;
mod problems;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _, text},
    metrics::{
        MetricType,
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::{ConstGauge, Gauge},
        histogram::Histogram,
    },
    registry::Registry,
};
use tokio::sync::watch;

use self::problems::ProblemMetrics;
use crate::{api::RefusedDocuments, status::problems::SharedProblems};
use quorate_api::{
    listener::{ListenerMetrics, encode_expiries},
    routes,
    status::{
        AwaitedApprovals, NotReadyReason, RecordStatus, ServiceLevel, StatusSnapshot, StoreState,
        TargetStatus,
    },
};
use quorate_consensus_io::task::ConsensusStatus;
use quorate_documents::{
    finding::Symptom,
    genesis::Genesis,
    head::Mode,
    policy::{Policy, TargetKind},
};
use quorate_ingest::{endpoint::EndpointCounters, task::MonitorCounters};
use quorate_knowledge::log::change::{FoldChange, PlanEffect};
use quorate_runtime::dependencies::encode_dependency_metrics;
use quorate_types::{Millis, TargetId};

/// The histogram buckets for plan latency, in seconds. They range from the time of a control cycle during a
/// fast replay to that of a cycle that waits until its deadline.
const PLAN_LATENCY_BUCKETS: [f64; 11] = [0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabel {
    kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TargetLabel {
    target: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PolicyLabel {
    policy: String,
}

const RECEIPT_OUTCOME_LABELS: [&str; 5] = ["applied", "noop", "refused", "reverted", "partial"];

/// Creates a counter family with each kind initialized to zero, so that the first increment is visible as an
/// increase.
fn zeroed_counters<const KINDS: usize>(kinds: [&'static str; KINDS]) -> Family<KindLabel, Counter> {
    let family = Family::default();
    for kind in kinds {
        drop(family.get_or_create(&KindLabel { kind }));
    }
    family
}

/// The replica's counters; tasks share one behind an [`Arc`].
#[derive(Debug)]
pub struct Metrics {
    windows_closed: Family<KindLabel, Counter>,
    window_gaps: Counter,
    findings: Family<KindLabel, Counter>,
    findings_without_action: Family<PolicyLabel, Gauge>,
    /// The label values of `findings_without_action`, which a family cannot list.
    policies_without_action: Mutex<Vec<String>>,
    plans_logged: Counter,
    plans_refused: Family<KindLabel, Counter>,
    heads_derived: Counter,
    receipts_logged: Family<KindLabel, Counter>,
    receipts_refused: Family<KindLabel, Counter>,
    receipts_lost: Family<TargetLabel, Gauge>,
    plan_effects: Family<KindLabel, Counter>,
    advice_scored: Family<KindLabel, Counter>,
    reports_refused: Family<KindLabel, Counter>,
    operator_requests_logged: Family<KindLabel, Counter>,
    operator_requests_refused: Family<KindLabel, Counter>,
    evidence: Family<KindLabel, Counter>,
    evidence_refused: Family<KindLabel, Counter>,
    conduct_facts: Family<KindLabel, Counter>,
    target_facts: Family<KindLabel, Counter>,
    roots_refused: Family<KindLabel, Counter>,
    malformed_commands: Counter,
    plan_seconds: Histogram,
    pub(crate) problems: SharedProblems,
}

impl Metrics {
    /// Creates the metrics with all counters at zero.
    #[must_use]
    pub fn new() -> Self {
        Self {
            windows_closed: Family::default(),
            window_gaps: Counter::default(),
            findings: zeroed_counters(Symptom::ALL.map(Symptom::as_str)),
            findings_without_action: Family::default(),
            policies_without_action: Mutex::default(),
            plans_logged: Counter::default(),
            plans_refused: Family::default(),
            heads_derived: Counter::default(),
            receipts_logged: zeroed_counters(RECEIPT_OUTCOME_LABELS),
            receipts_refused: Family::default(),
            receipts_lost: Family::default(),
            plan_effects: zeroed_counters(PlanEffect::ALL.map(PlanEffect::as_str)),
            advice_scored: Family::default(),
            reports_refused: Family::default(),
            operator_requests_logged: Family::default(),
            operator_requests_refused: Family::default(),
            evidence: Family::default(),
            evidence_refused: Family::default(),
            conduct_facts: Family::default(),
            target_facts: Family::default(),
            roots_refused: Family::default(),
            malformed_commands: Counter::default(),
            plan_seconds: Histogram::new(PLAN_LATENCY_BUCKETS),
            problems: SharedProblems::default(),
        }
    }

    /// Removes the per-target metric series of each target in `changed` that is no longer in `genesis`.
    pub(crate) fn drop_removed_targets(&self, changed: &[TargetId], genesis: &Genesis) {
        let is_removed =
            |id: &&TargetId| genesis.target(id).is_none_or(|target| target.kind == TargetKind::Removed);
        for target in changed.iter().filter(is_removed) {
            self.receipts_lost.remove(&TargetLabel { target: target.as_str().to_owned() });
        }
    }

    /// Counts the findings of a cycle for each of `policies`, which do nothing else.
    ///
    /// The instances of a template share one series, so the number of series does not grow with the targets. A
    /// policy without a finding has the value 0, so that an alert can take the median over the replicas.
    pub(crate) fn record_findings<'a>(
        &self,
        policies: impl IntoIterator<Item = &'a Policy>,
        found: impl Iterator<Item = &'a str>,
    ) {
        let found: BTreeSet<&str> = found.collect();
        let mut counts = BTreeMap::<&str, i64>::new();
        for Policy { name, .. } in policies {
            let template = name.split_once('@').map_or(name.as_str(), |(template, _)| template);
            *counts.entry(template).or_default() += i64::from(found.contains(name.as_str()));
        }
        let mut names = self.policies_without_action.lock().unwrap_or_else(PoisonError::into_inner);
        for policy in names.drain(..).filter(|policy| !counts.contains_key(policy.as_str())) {
            self.findings_without_action.remove(&PolicyLabel { policy });
        }
        for (policy, count) in counts {
            self.findings_without_action.get_or_create(&PolicyLabel { policy: policy.to_owned() }).set(count);
            names.push(policy.to_owned());
        }
    }

    /// Updates the counters for a change made by a committed command.
    pub fn record_change(&self, change: &FoldChange) {
        let count = |family: &Family<KindLabel, Counter>, kind| {
            family.get_or_create(&KindLabel { kind }).inc();
        };
        match change {
            // The requests that caused these changes are counted instead.
            FoldChange::TimeMoved(_) | FoldChange::PoliciesChanged(_) => {}
            FoldChange::WindowClosed(window) => count(&self.windows_closed, window.finality.as_str()),
            FoldChange::Gap { .. } => {
                self.window_gaps.inc();
            }
            FoldChange::Found { finding, .. } => count(&self.findings, finding.symptom.as_str()),
            FoldChange::PlanLogged(_) => {
                self.plans_logged.inc();
            }
            FoldChange::PlanRefused { why, .. } => count(&self.plans_refused, why.as_str()),
            FoldChange::HeadDerived(_) => {
                self.heads_derived.inc();
            }
            FoldChange::ReceiptLogged { receipt, .. } => {
                count(&self.receipts_logged, receipt.outcome.as_str());
                let target = TargetLabel { target: receipt.target.as_str().to_owned() };
                let lost = i64::try_from(receipt.lost_receipts).unwrap_or(i64::MAX);
                self.receipts_lost.get_or_create(&target).set(lost);
            }
            FoldChange::ReceiptRefused { why, .. } => count(&self.receipts_refused, why.as_str()),
            FoldChange::EffectSettled { effect, .. } => count(&self.plan_effects, effect.as_str()),
            FoldChange::AdviceScored { regret, .. } => count(&self.advice_scored, regret.as_str()),
            FoldChange::ReportRefused { why, .. } => count(&self.reports_refused, why.as_str()),
            FoldChange::OperatorRequestLogged { request, .. } => {
                count(&self.operator_requests_logged, request.request().request.kind());
            }
            FoldChange::OperatorRequestRefused { why, .. } => {
                count(&self.operator_requests_refused, why.as_str());
            }
            FoldChange::EvidenceLogged(evidence) => count(&self.evidence, evidence.kind().as_str()),
            FoldChange::EvidenceRefused { why, .. } => count(&self.evidence_refused, why.as_str()),
            FoldChange::Conduct(fact) => count(&self.conduct_facts, fact.kind()),
            FoldChange::Target { fact, .. } => count(&self.target_facts, (&**fact).into()),
            FoldChange::RootRefused(why) => count(&self.roots_refused, why.as_str()),
            // The epoch's number is in the status.
            FoldChange::EpochEnded(_) => {}
            FoldChange::Malformed => {
                self.malformed_commands.inc();
            }
        }
    }

    /// Records the time from the end of a window until its plan was logged.
    pub fn record_plan_latency(&self, took: Millis) {
        self.plan_seconds.observe(millis_to_seconds(took));
    }

    /// Returns the counter families that have a `kind` label, each with its metric name and help text.
    const fn counters_by_kind(&self) -> [(&'static str, &'static str, &Family<KindLabel, Counter>); 15] {
        [
            (
                "windows_closed",
                "Windows closed, by whether enough replica reports confirmed them",
                &self.windows_closed,
            ),
            (
                "target_facts",
                "Events on targets, by kind: observed states, manual changes, withdrawn plans and \
                     halted policy templates",
                &self.target_facts,
            ),
            ("findings", "Findings, by symptom", &self.findings),
            ("plans_refused", "Certified plans that were refused, by reason", &self.plans_refused),
            ("receipts_logged", "Agents' receipts, by outcome", &self.receipts_logged),
            (
                "plan_effects",
                "Plans whose effect on the symptom was evaluated, by result",
                &self.plan_effects,
            ),
            (
                "advice_scored",
                "Evaluated shadow-mode plans, by whether the symptom persisted without action",
                &self.advice_scored,
            ),
            ("receipts_refused", "Receipts that were refused, by reason", &self.receipts_refused),
            (
                "reports_refused",
                "Reports, signed clock readings and conduct statements that were refused, by reason",
                &self.reports_refused,
            ),
            (
                "operator_requests_logged",
                "Operators' requests that took effect, by kind",
                &self.operator_requests_logged,
            ),
            (
                "operator_requests_refused",
                "Operator requests that were committed but refused, by reason",
                &self.operator_requests_refused,
            ),
            ("evidence", "Proven offences of replicas, by kind", &self.evidence),
            (
                "evidence_refused",
                "Evidence that was refused as invalid or redundant, by reason",
                &self.evidence_refused,
            ),
            (
                "conduct_facts",
                "Changes in the conduct record, by kind: misbehaviour patterns, standing, sanctions \
                     against replicas, the cluster-wide threat level and drills",
                &self.conduct_facts,
            ),
            (
                "roots_refused",
                "Roots that were refused and did not start an epoch, by reason",
                &self.roots_refused,
            ),
        ]
    }

    fn register(&self, registry: &mut Registry) {
        registry.register(
            "findings_without_action",
            "For each policy without an action, 1 if it has a finding in the newest cycle; for a template, the \
             number of its instances that have one",
            self.findings_without_action.clone(),
        );
        for (name, help, family) in self.counters_by_kind() {
            registry.register(name, help, family.clone());
        }
        let mut counter = |name, help, counter: &Counter| registry.register(name, help, counter.clone());
        counter("window_gaps", "Ranges of windows that no replica reported", &self.window_gaps);
        counter("plans_logged", "Plans committed to the plan log", &self.plans_logged);
        counter("heads_derived", "Heads derived", &self.heads_derived);
        counter(
            "malformed_commands",
            "Committed commands that could not be decoded",
            &self.malformed_commands,
        );
        let help = "Receipts that a target's agent could not deliver, as counted in the newest receipt from that \
             agent";
        registry.register("receipts_lost", help, self.receipts_lost.clone());
        let help = "Seconds from a window's end until its plan is logged";
        registry.register("plan_seconds", help, self.plan_seconds.clone());
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

#[expect(clippy::cast_precision_loss, reason = "a display value; durations lie far below 2^53 ms")]
fn millis_to_seconds(took: Millis) -> f64 {
    took.as_millis() as f64 / 1000.0
}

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
    fn encode_counters(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let consensus = self.consensus.borrow().clone();
        let mut counter = |name: &str, help: &str, value: u64| {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
        };
        counter("journal_syncs", "Syncs of the journal", consensus.syncs)?;
        let took = ConstCounter::new(consensus.sync_time.as_secs_f64());
        let help = "Total seconds spent syncing the journal";
        took.encode(encoder.encode_descriptor("journal_sync_seconds", help, None, MetricType::Counter)?)?;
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

    /// Encodes the counters of refused documents, consensus messages and data points.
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
        let (here, chunks) =
            status.transfer.as_ref().map_or((0, 0), |transfer| (transfer.here, transfer.chunks));
        gauge(
            "transfer_chunks",
            "Total chunks in the state transfer from peers to this replica",
            u64::from(chunks),
        )?;
        gauge(
            "transfer_chunks_here",
            "Chunks received so far in the current state transfer",
            u64::from(here),
        )?;
        let missing = status.store.gap.map_or(0, |gap| gap.last.number());
        gauge("store_gap_height", "The newest height that is permanently missing from Postgres", missing)?;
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

fn encode_store_state(
    encoder: &mut DescriptorEncoder<'_>,
    status: &StatusSnapshot,
) -> Result<(), std::fmt::Error> {
    let help = "1 for the current state of this replica's Postgres writer, 0 for the other states";
    let mut states = encoder.encode_descriptor("store_state", help, None, MetricType::Gauge)?;
    for state in StoreState::all_states() {
        let labels = [("state", state.as_str())];
        ConstGauge::new(u64::from(status.store.state == state)).encode(states.encode_family(&labels)?)?;
    }
    Ok(())
}

fn encode_peers(encoder: &mut DescriptorEncoder<'_>, status: &StatusSnapshot) -> Result<(), std::fmt::Error> {
    let mut links = encoder.encode_descriptor(
        "link_up",
        "1 when the link to a replica is up",
        None,
        MetricType::Gauge,
    )?;
    for peer in &status.peers {
        let labels = [("replica", peer.replica.as_str())];
        ConstGauge::new(u64::from(peer.connected)).encode(links.encode_family(&labels)?)?;
    }
    let help = "1 when this replica has received no votes from a peer for five seconds";
    let mut not_voting = encoder.encode_descriptor("peer_not_voting", help, None, MetricType::Gauge)?;
    for peer in &status.peers {
        let labels = [("replica", peer.replica.as_str())];
        ConstGauge::new(u64::from(peer.not_voting)).encode(not_voting.encode_family(&labels)?)?;
    }
    let mut alarms =
        encoder.encode_descriptor("alarms", "Alarms about a replica, by kind", None, MetricType::Gauge)?;
    for alarm in &status.alarms {
        let labels = [("replica", alarm.replica.as_str()), ("kind", alarm.kind.as_str())];
        ConstGauge::new(alarm.count).encode(alarms.encode_family(&labels)?)?;
    }
    if status.recovery_alarm.is_some() {
        let labels = [("replica", status.replica.as_str()), ("kind", "recovery_refused")];
        ConstGauge::new(1_u64).encode(alarms.encode_family(&labels)?)?;
    }
    Ok(())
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

/// Encodes the overall service level, the not-ready reasons and the state of the replica's external
/// dependencies.
fn encode_health(
    encoder: &mut DescriptorEncoder<'_>,
    status: &StatusSnapshot,
) -> Result<(), std::fmt::Error> {
    let help = "1 for the replica's current health level";
    let mut works = encoder.encode_descriptor("works", help, None, MetricType::Gauge)?;
    for word in ServiceLevel::ALL {
        let labels = [("word", word.as_str())];
        ConstGauge::new(u64::from(status.works == word)).encode(works.encode_family(&labels)?)?;
    }
    let help = "1 for each reason for which the replica is not ready";
    let mut reasons = encoder.encode_descriptor("not_ready", help, None, MetricType::Gauge)?;
    for reason in NotReadyReason::ALL {
        let labels = [("reason", reason.as_str())];
        let holds = status.not_ready.iter().any(|given| given.reason == reason);
        ConstGauge::new(u64::from(holds)).encode(reasons.encode_family(&labels)?)?;
    }
    encode_dependency_metrics(encoder, &status.edges)
}

/// Encodes, for each target, whether its newest plan may be applied, how many approvals it still needs, and
/// whether an agent is applying it.
fn encode_targets(
    encoder: &mut DescriptorEncoder<'_>,
    status: &StatusSnapshot,
) -> Result<(), std::fmt::Error> {
    let help = "1 when the newest plan of a target may be applied, 0 when it is on hold or revoked";
    let mut acting = encoder.encode_descriptor("target_acts", help, None, MetricType::Gauge)?;
    for target in &status.targets {
        let labels = [("target", target.target.as_str())];
        ConstGauge::new(u64::from(target.mode == Mode::Act)).encode(acting.encode_family(&labels)?)?;
    }
    let help = "Approvals that the newest plan of a target still needs";
    let mut awaited = encoder.encode_descriptor("approvals_awaited", help, None, MetricType::Gauge)?;
    for target in &status.targets {
        let labels = [("target", target.target.as_str())];
        let missing = target.awaits.as_ref().map_or(0, AwaitedApprovals::missing_count);
        ConstGauge::new(u64::from(missing)).encode(awaited.encode_family(&labels)?)?;
    }
    type TargetPredicate = fn(&TargetStatus) -> bool;
    let flags: [(&str, &str, TargetPredicate); 2] = [
        ("agent_silent", "1 while the target has no live agent that can read it", |target| {
            target.agent_silent_since_ms.or(target.unreadable_since_ms).is_some()
        }),
        ("plan_unapplied", "1 while no agent has reported the outcome of the newest plan", |target| {
            target.unapplied_since_ms.is_some()
        }),
    ];
    for (name, help, flag) in flags {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for target in &status.targets {
            let labels = [("target", target.target.as_str())];
            ConstGauge::new(u64::from(flag(target))).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

/// Encodes the metrics for policy alerts: detected symptoms, blocked policies and the effects of plans.
fn encode_policies(
    encoder: &mut DescriptorEncoder<'_>,
    status: &StatusSnapshot,
) -> Result<(), std::fmt::Error> {
    let help = "1 for each symptom that a policy detected in the newest closed window";
    let mut symptoms = encoder.encode_descriptor("symptom", help, None, MetricType::Gauge)?;
    for finding in &status.findings {
        let policy = finding.policy.as_deref().unwrap_or_default();
        let labels = [("policy", policy), ("symptom", finding.symptom.as_str())];
        ConstGauge::new(1_u64).encode(symptoms.encode_family(&labels)?)?;
    }
    let help = "1 for each policy that is blocked until an operator intervenes, by cause";
    let mut blocked = encoder.encode_descriptor("policy_hindered", help, None, MetricType::Gauge)?;
    for policy in &status.hindered {
        let labels = [("policy", policy.policy.as_str()), ("by", policy.by.as_str())];
        ConstGauge::new(1_u64).encode(blocked.encode_family(&labels)?)?;
    }
    let help = "Evaluated plans in a policy's track record, by their effect on its symptom";
    let mut judged = encoder.encode_descriptor("policy_plans_judged", help, None, MetricType::Gauge)?;
    for target in &status.targets {
        for RecordStatus { policy, better, worse, inconclusive } in &target.records {
            for (effect, count) in [("better", better), ("worse", worse), ("inconclusive", inconclusive)] {
                let labels = [("target", target.target.as_str()), ("policy", policy), ("effect", effect)];
                ConstGauge::new(u64::from(*count)).encode(judged.encode_family(&labels)?)?;
            }
        }
    }
    Ok(())
}

/// Returns the router for `GET /metrics`.
pub fn router(metrics: &Metrics, sources: MetricSources) -> Router {
    let mut registry = Registry::with_prefix("quorate");
    metrics.register(&mut registry);
    registry.register_collector(Box::new(sources.entrance.clone()));
    let problems = ProblemMetrics { problems: metrics.problems.clone(), status: sources.status.clone() };
    registry.register_collector(Box::new(problems));
    registry.register_collector(Box::new(sources));
    Router::new()
        .route(routes::METRICS, get(serve_metrics))
        .with_state((Arc::new(registry), metrics.problems.clone()))
}

#[cfg(test)]
pub(crate) fn describe(document: &mut crate::api::OpenApiBuilder) {
    let text = serde_json::json!({"application/openmetrics-text": {"schema": {"type": "string"}}});
    document.get("/metrics", "Metrics for Prometheus").add_response(
        200,
        "The metrics listed in docs/metrics.md",
        text,
    );
}

async fn serve_metrics(
    State((registry, problems)): State<(Arc<Registry>, SharedProblems)>,
    headers: axum::http::HeaderMap,
) -> Response {
    // quorate's own commands read the metrics too, but raise no alerts.
    if !headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"quorate/")) {
        problems.record_scrape();
    }
    let mut body = String::new();
    match text::encode(&mut body, &registry) {
        Ok(()) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, kind)], body).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests;
