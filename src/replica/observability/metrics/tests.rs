//! Tests of the `/metrics` output and of docs/metrics.md.

mod page;

use std::sync::Arc;

use axum::{body::Body, http::Request};
use http_body_util::BodyExt as _;
use tokio::sync::watch;
use tower::ServiceExt as _;

use super::{
    MetricSources, Metrics,
    counters::{KindLabel, TargetLabel},
    router,
};
use crate::api::{RefusedDocuments, RejectionStage, SubmissionKind};
use quorate_api::{
    listener::ListenerMetrics,
    status::{AlarmKind, BlockedPolicyStatus, Margin, RecordStatus, Vital, VitalKind},
    testing::snapshot,
};
use quorate_consensus_io::task::ConsensusStatus;
use quorate_documents::fixtures::policy_without_action;
use quorate_ingest::task::MonitorCounters;
use quorate_knowledge::{
    conduct::{
        ActivePattern, ConductOverview, ConductPattern, ConductResponse, Reachability, ReplicaSummary,
        Threat, ThreatLevel,
    },
    log::{
        change::FoldChange,
        refusal::{PlanRefusal, ReportRefusal},
    },
};
use quorate_monitor::{IngestTally, RefusalReason};
use quorate_types::{Height, Millis, ReplicaIndex, UnixMillis};

/// Returns a conduct overview in which replica r0 is flagged as lagging and receives nothing from replica r1.
fn conduct_with_faults() -> ConductOverview {
    let r0 = ReplicaIndex::new(0);
    let r1 = ReplicaIndex::new(1);
    let noted = ActivePattern {
        pattern: ConductPattern::Lagging,
        since_ms: UnixMillis::ZERO,
        witnesses: [].into(),
        percent: 80,
    };
    let summary = ReplicaSummary {
        replica: r0,
        owner: String::new(),
        standing: 93,
        patterns: vec![noted],
        offences: Vec::new(),
        responses: [ConductResponse::Noted].into(),
        quarantines: 0,
        quarantine_left_ms: Millis::ZERO,
    };
    ConductOverview {
        epoch: Default::default(),
        protocol: Default::default(),
        judged_ms: UnixMillis::ZERO,
        replicas: vec![summary],
        reach: Reachability(vec![Some([r1].into()), None, Some([].into())]),
        threat: Threat { level: ThreatLevel::High, history: Vec::new() },
        standby: Vec::new(),
        settings: Default::default(),
        motions: Vec::new(),
        drill: None,
    }
}

/// Applies some changes and returns the `/metrics` output, with at least one sample of every metric.
async fn scrape() -> String {
    let metrics = Metrics::new();
    for (_, _, family) in metrics.counters_by_kind() {
        drop(family.get_or_create(&KindLabel { kind: "any" }));
    }
    drop(metrics.receipts_lost.get_or_create(&TargetLabel { target: "pool".to_owned() }));
    let policies = ["gone", "late@a", "late@b", "late@c", "quiet"].map(policy_without_action);
    metrics.record_findings(&policies, ["gone", "quiet"].into_iter());
    metrics.record_findings(&policies[1..], ["late@a", "late@c"].into_iter());
    let (sender, status) = watch::channel(snapshot());
    let rejected = [((ReplicaIndex::new(2), "malformed"), 9)].into();
    let sent_bytes = [(ReplicaIndex::new(1), 512)].into();
    let consensus = ConsensusStatus { syncs: 7, rejected, sent_bytes, ..ConsensusStatus::default() };
    let (_consensus, consensus) = watch::channel(consensus);
    let mut tally = IngestTally::default();
    tally.others.refused.insert(RefusalReason::BadSource, 1);
    let cause = quorate_monitor::LossCause::Late;
    tally.others.incomplete =
        Some(quorate_monitor::IncompleteData { cause, since: UnixMillis::ZERO, relay: None });
    let sources = MetricSources {
        status,
        consensus,
        monitor: Arc::new(MonitorCounters::from_tally(tally)),
        door: Arc::default(),
        entrance: ListenerMetrics::default(),
        refused: RefusedDocuments::default(),
        journal: "/".into(),
    };
    sources.refused.increment(SubmissionKind::Receipt, RejectionStage::Fold, "replayed");
    let app = router(&metrics, sources);
    metrics.record_change(&FoldChange::PlanRefused { plan: None, why: PlanRefusal::Late });
    let replica = ReplicaIndex::new(1);
    let refused = FoldChange::ReportRefused { replica, why: ReportRefusal::BadSignature };
    metrics.record_change(&refused);
    metrics.record_change(&refused);
    metrics.record_plan_latency(Millis::new(40));
    sender.send_modify(|status| {
        status.height = Height::new(42);
        let kind = VitalKind::VoteDelay;
        let warning = Some(String::new());
        status.vitals.push(Vital { kind, peer: Some(replica), now: 90_000, usual: Some(2_000), warning });
        status.margin = Some(Margin { liars: -1, ..Margin::default() });
        status.conduct = Some(conduct_with_faults());
        status.raise_alarm(AlarmKind::OtherPlan, "r3", String::new(), UnixMillis::ZERO);
        let [policy, by] = ["silence", "never_seen"].map(str::to_owned);
        status.hindered.push(BlockedPolicyStatus { policy, by, detail: String::new() });
        let policy = "backlog".to_owned();
        status.targets[0].records = vec![RecordStatus { policy, better: 3, worse: 1, inconclusive: 2 }];
    });

    let request = Request::get("/metrics").body(Body::empty()).expect("a valid request");
    let response = app.oneshot(request).await.expect("a router does not fail");
    let body = response.into_body().collect().await.expect("the body is in memory").to_bytes();
    String::from_utf8(body.to_vec()).expect("it is text")
}

#[tokio::test]
async fn counters_count_changes_and_gauges_show_the_current_status() {
    let text = scrape().await;
    for line in [
        "quorate_plans_refused_total{kind=\"late\"} 1",
        "quorate_reports_refused_total{kind=\"bad_signature\"} 2",
        "quorate_plan_seconds_bucket{le=\"0.05\"} 1",
        "quorate_plan_seconds_bucket{le=\"0.02\"} 0",
        "quorate_journal_syncs_total 7",
        "quorate_link_sent_bytes_total{replica=\"r1\"} 512",
        "quorate_consensus_rejected_total{replica=\"r2\",kind=\"malformed\"} 9",
        "quorate_points_accepted_total 0",
        "quorate_points_rejected_total{reason=\"late\"} 0",
        "quorate_source_points_accepted_total{source=\"\"} 0",
        "quorate_source_series_left_out{source=\"\"} 0",
        "quorate_otlp_requests_turned_away_total 0",
        "quorate_height 42",
        "quorate_margin_liars -1",
        "quorate_vital_warning{kind=\"vote_delay\",replica=\"r1\"} 1",
        "quorate_standing{replica=\"r0\"} 93",
        "quorate_response{replica=\"r0\",response=\"quarantine\"} 0",
        "quorate_bad_link{one=\"r0\",other=\"r1\"} 1",
        "quorate_threat_level 2",
        "quorate_checkpoint_height 0",
        "quorate_store_gap_height 0",
        "quorate_store_lag_milliseconds 0",
        "quorate_ready 1",
        "quorate_http_connections 0",
        "quorate_http_cut_total{kind=\"body_stalled\"} 0",
        "quorate_http_denied_total{reason=\"wrong_scope\"} 0",
        "quorate_symptom{policy=\"scheduler-silent\",symptom=\"absence\"} 1",
        "quorate_findings_without_action{policy=\"late\"} 2",
        "quorate_findings_without_action{policy=\"quiet\"} 0",
        "quorate_policy_hindered{policy=\"silence\",by=\"never_seen\"} 1",
        "quorate_policy_plans_judged{target=\"pool\",policy=\"backlog\",effect=\"inconclusive\"} 2",
        "quorate_target_acts{target=\"pool\"} 1",
        "quorate_approvals_awaited{target=\"pool\"} 0",
        "quorate_link_up{replica=\"r1\"} 1",
        "quorate_link_up{replica=\"r3\"} 0",
        "quorate_alarms{replica=\"r3\",kind=\"other_plan\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
    }
    assert!(!text.contains("policy=\"gone\""), "a removed policy has no series");
    assert!(text.ends_with("# EOF\n"));
}

#[test]
fn a_removed_targets_metric_series_are_deleted() {
    let metrics = Metrics::new();
    let mut genesis = crate::api::testing::genesis();
    let changed = [genesis.targets[0].id.clone()];
    let labels = TargetLabel { target: changed[0].to_string() };
    drop(metrics.receipts_lost.get_or_create(&labels));
    metrics.drop_removed_targets(&changed, &genesis);
    assert!(metrics.receipts_lost.get(&labels).is_some());
    genesis.targets[0].kind = quorate_documents::policy::TargetKind::Removed;
    metrics.drop_removed_targets(&changed, &genesis);
    assert!(metrics.receipts_lost.get(&labels).is_none());
}
