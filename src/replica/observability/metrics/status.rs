//! The labelled gauges that come from the status: the store's state, peers, health, targets and policies.

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};

use quorate_api::status::{
    AwaitedApprovals, NotReadyReason, RecordStatus, ServiceLevel, StatusSnapshot, StoreState, TargetStatus,
};
use quorate_documents::head::Mode;
use quorate_runtime::dependencies::encode_dependency_metrics;

/// Encodes the database writer's state as one series for each possible state, of which the current one is 1.
pub(super) fn encode_store_state(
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

/// Encodes whether each peer is connected and voting, and the alarms about each replica.
pub(super) fn encode_peers(
    encoder: &mut DescriptorEncoder<'_>,
    status: &StatusSnapshot,
) -> Result<(), std::fmt::Error> {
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
    // The alarm for a refused recovery root is stored apart from the list of alarms.
    if status.recovery_alarm.is_some() {
        let labels = [("replica", status.replica.as_str()), ("kind", "recovery_refused")];
        ConstGauge::new(1_u64).encode(alarms.encode_family(&labels)?)?;
    }
    Ok(())
}

/// Encodes the overall service level, the not-ready reasons and the state of the replica's external
/// dependencies.
pub(super) fn encode_health(
    encoder: &mut DescriptorEncoder<'_>,
    status: &StatusSnapshot,
) -> Result<(), std::fmt::Error> {
    let help = "1 for the replica's current health level";
    let mut levels = encoder.encode_descriptor("works", help, None, MetricType::Gauge)?;
    for level in ServiceLevel::ALL {
        let labels = [("word", level.as_str())];
        ConstGauge::new(u64::from(status.works == level)).encode(levels.encode_family(&labels)?)?;
    }
    let help = "1 for each reason for which the replica is not ready";
    let mut reasons = encoder.encode_descriptor("not_ready", help, None, MetricType::Gauge)?;
    for reason in NotReadyReason::ALL {
        let labels = [("reason", reason.as_str())];
        let applies = status.not_ready.iter().any(|given| given.reason == reason);
        ConstGauge::new(u64::from(applies)).encode(reasons.encode_family(&labels)?)?;
    }
    encode_dependency_metrics(encoder, &status.edges)
}

/// Encodes, for each target, whether its newest plan may be applied, how many approvals it still needs, and
/// whether an agent is applying it.
pub(super) fn encode_targets(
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
pub(super) fn encode_policies(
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
