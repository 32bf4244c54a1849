//! Collects the faults that a replica's status shows. [`quorate_explain::problems`] turns them into problems.
//!
//! A client uses the same code for a replica of an earlier release, which sends no list of problems.

use serde::Serialize;
use std::collections::BTreeMap;

use super::{
    DataGapStatus, NotReady, NotReadyReason, PeerStatus, RemovedStops, ServiceLevel, SourceStatus,
    StatusSnapshot, StopStatus, TargetStatus, VitalKind,
};
use crate::on_call::{ReviewItem, review_items};
use quorate_cycle::blocked_policies::{REASON_AT_MAXIMUM, REASON_METRIC_NEVER_SEEN, REASON_TEMPLATE_HALTED};
use quorate_documents::{
    engine_errors::EngineError,
    genesis::Parameters,
    pattern::{display_name, is_stand_in},
    root::Operators,
};
use quorate_explain::{
    problems::{
        DEFAULT_PAGE_AFTER, Fault, Problem, ProblemKind, Subject, TargetFacts, WindowFacts, describe_missing,
        list_problems, service_level,
    },
    text::{describe_stop_details, format_count, format_date},
};
use quorate_knowledge::conduct::{ThreatLevel, comma_separated};
use quorate_types::{KeyId, Millis, SourceId, TargetId, UnixMillis};

/// How long before a certificate, a token or the root expires that becomes a problem. It leaves time to get a new one.
const EXPIRY_WARNING: Millis = Millis::from_secs(21 * 86_400);
/// How long before the expiry it pages. It covers a weekend.
const EXPIRY_PAGE: Millis = Millis::from_secs(3 * 86_400);
/// How long an alarm pages after it was last raised.
const ALARM_PAGE: Millis = Millis::from_secs(3600);

/// The free space below which the journal's disk is a problem, and below which that pages.
const DISK_WARNING_MIB: i64 = 512;
const DISK_PAGE_MIB: i64 = 128;
const BYTES_PER_MIB: i64 = 1024 * 1024;

/// The number of windows after which a critical threat level pages. Replicas that return from an outage keep it
/// critical for a little over thirty.
const THREAT_WINDOWS: u64 = 60;

/// The response of `GET /v1/status`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatusReport {
    #[serde(flatten)]
    pub status: StatusSnapshot,
    /// The problems that this replica sees, in the order of their kinds.
    pub problems: Vec<Problem>,
    /// Whether a page could reach anyone: the replica has a destination, or something scrapes its metrics. An earlier
    /// release does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub can_page: Option<bool>,
    /// Whether a client has inferred the problems, because the replica's release lists none.
    #[serde(skip)]
    pub is_inferred: bool,
}

/// What a replica knows beyond its status. The default is what a client knows.
#[derive(Debug, Default)]
pub struct FaultContext<'a> {
    /// Whether the replica has just started, and may not have seen all sources that its relays forward.
    pub is_warming_up: bool,
    pub operators: Option<&'a Operators>,
    /// The newest error of each target's engine.
    pub engine_errors: BTreeMap<TargetId, EngineError>,
    pub removed: RemovedStops,
}

impl StatusSnapshot {
    /// Recomputes the service level (`works`) and the list of what the replica lacks (`without`) from the
    /// rest of the status. `is_settled` is false for the first few windows after a start, while it is not yet
    /// known which sources the relays forward.
    pub fn update_service_level(&mut self, parameters: &Parameters, is_settled: bool) {
        let context = FaultContext { is_warming_up: !is_settled, ..FaultContext::default() };
        let mut faults = list_faults(self, parameters, &context);
        // Just after a start, policies lack data only because their sources have not exported yet.
        if is_settled {
            faults.extend(policy_faults(self));
        }
        show_problems(self, &list_problems(faults));
    }
}

/// Sets the fields of a status that summarize its problems.
pub fn show_problems(status: &mut StatusSnapshot, problems: &[Problem]) {
    status.works = service_level(problems);
    status.without = describe_missing(problems);
}

/// Returns the faults in a replica's status, other than those that need a history.
#[must_use]
pub fn list_faults(
    status: &StatusSnapshot,
    parameters: &Parameters,
    context: &FaultContext<'_>,
) -> Vec<Fault> {
    let windows = WindowFacts {
        agreed_time: status.agreed_time_ms,
        lag: status.windows.lag_ms,
        without_series_since: status.windows.without_series_since_ms,
    };
    let mut faults = component_faults(status, context);
    faults.extend(windows.faults(parameters));
    faults.extend(threat_fault(status, parameters.window.times(THREAT_WINDOWS)));
    faults
}

/// Infers the problems from the status of a replica that has sent no list of them, such as one of an earlier
/// release. A status does not show how long a fault has lasted, so problems that page only after a delay do
/// not page.
#[must_use]
pub fn infer_problems(status: &StatusSnapshot) -> Vec<Problem> {
    let mut faults = component_faults(status, &FaultContext::default());
    faults.extend(policy_faults(status).chain(threat_fault(status, DEFAULT_PAGE_AFTER)));
    let problems = list_problems(faults.clone());
    // Levels are ordered from best to worst, and `works` is the replica's own.
    let is_level_explained = status.works <= service_level(&problems);
    if is_level_explained {
        return problems;
    }
    // The replica reports a worse level than these problems explain. Late or empty windows must be the cause,
    // because they are the faults that cannot be judged here without the cluster's timing parameters.
    let (kind, since) = match status.works {
        ServiceLevel::Full | ServiceLevel::Degraded => return problems,
        ServiceLevel::Blind => (ProblemKind::NoTelemetry, status.windows.without_series_since_ms),
        ServiceLevel::Holding => (ProblemKind::Stalled, None),
    };
    faults.push(Fault::new(kind, Subject::Cluster, "").since(since));
    list_problems(faults)
}

/// Returns a fault for each blocked policy in the status (`hindered`) whose reason (`by`) is a problem.
/// Clients use this approximation for a replica that lists no problems itself.
fn policy_faults(status: &StatusSnapshot) -> impl Iterator<Item = Fault> {
    status.hindered.iter().filter_map(|blocked| {
        let kind = if blocked.prevents_detection() {
            ProblemKind::PolicyBlind
        } else {
            match blocked.by.as_str() {
                REASON_TEMPLATE_HALTED => ProblemKind::PolicyHalted,
                REASON_METRIC_NEVER_SEEN | "no_samples" => ProblemKind::NoData,
                REASON_AT_MAXIMUM | "bottleneck" => ProblemKind::Unanswered,
                _ => return None,
            }
        };
        Some(Fault::new(kind, Subject::Policy(blocked.policy.clone()), &blocked.detail))
    })
}

/// Returns the faults of the replica, its peers, its telemetry and its targets, and the pending reviews.
fn component_faults(status: &StatusSnapshot, context: &FaultContext<'_>) -> Vec<Fault> {
    let mut faults = own_faults(status);
    let is_working = |peer: &&PeerStatus| peer.connected && !peer.not_voting;
    // The margin's `failures` is the number of further replicas that may fail.
    let can_lose_a_replica = status.margin.as_ref().is_some_and(|margin| margin.failures > 0);
    let absent = status.peers.iter().filter(|peer| !is_working(peer));
    faults.extend(absent.map(|peer| peer_fault(peer, context.operators, can_lose_a_replica)));
    faults.extend(conduct_faults(status));
    faults.extend(expiry_faults(status));
    faults.extend(telemetry_faults(status, context));
    for row in &status.targets {
        add_target_faults(row, context, &mut faults);
    }
    // These stops belong to no current target, so the loop above has not seen them.
    for (target, stops) in &context.removed.stops {
        // A stand-in is the name under which a whole pattern is stopped.
        let note = if is_stand_in(target) {
            "; the stop also applies to members that join later"
        } else {
            "; the stop is kept while the target is removed"
        };
        faults.extend(stops.iter().map(|stop| stop_fault(target, stop, note)));
    }
    for blocked in status.hindered.iter().filter(|blocked| blocked.by == "keeps_failing") {
        let subject = Subject::Policy(blocked.policy.clone());
        let fault = Fault::new(ProblemKind::PolicySuspended, subject, "its plans did not help");
        faults.push(fault.details([blocked.detail.clone()]));
    }
    faults.extend(review_fault(status));
    faults
}

/// Returns the faults that the replica observes in itself: its readiness, alarms, dependencies and disk.
fn own_faults(status: &StatusSnapshot) -> Vec<Fault> {
    let own = |kind, cause: &str| own_fault(status, kind, cause);
    let mut faults =
        Vec::from_iter(status.not_ready.iter().map(|not_ready| not_ready_fault(status, not_ready)));
    for alarm in &status.alarms {
        let cause = format!("{} caused by {}", alarm.kind.as_str(), alarm.replica);
        let times = format_count(usize::try_from(alarm.count).unwrap_or(usize::MAX), "time");
        let occurrences = format!("raised {}, most recently at {}", times, format_date(alarm.last_ms));
        let is_recent = status.agreed_time_ms.since(alarm.last_ms) < ALARM_PAGE;
        let fault = own(ProblemKind::Alarm, &cause).since(Some(alarm.first_ms));
        faults.push(fault.details([alarm.detail.clone(), occurrences]).paging_only_if(is_recent));
    }
    if let Some(detail) = &status.recovery_alarm {
        faults.push(own(ProblemKind::Alarm, "it refuses a recovery root").details([detail.clone()]));
    }
    // A dependency with a scheduled retry is failing. The database is already a reason for not being ready.
    for dependency in &status.edges {
        if dependency.next_try_ms.is_some() && dependency.name != "database" {
            faults
                .push(own(ProblemKind::ExportFailing, &dependency.name).details(dependency.trouble.clone()));
        }
    }
    let warnings = status.vitals.iter().filter_map(|vital| vital.warning.as_ref());
    faults.extend(warnings.map(|warning| own(ProblemKind::Declining, warning)));
    faults.extend(disk_fault(status));
    faults.extend(database_gap_fault(status));
    faults
}

/// Creates a fault whose subject is this replica.
fn own_fault(status: &StatusSnapshot, kind: ProblemKind, cause: &str) -> Fault {
    Fault::new(kind, Subject::Replica(status.replica.clone()), cause)
}

/// Returns the fault that stands for one reason why this replica is not ready.
fn not_ready_fault(status: &StatusSnapshot, not_ready: &NotReady) -> Fault {
    let own = |kind, cause: &str| own_fault(status, kind, cause);
    let fault = match not_ready.reason {
        NotReadyReason::NoQuorum => Fault::new(ProblemKind::QuorumLost, Subject::Cluster, ""),
        NotReadyReason::Starting => own(ProblemKind::NotSigning, "it is starting"),
        NotReadyReason::JournalRefused => own(ProblemKind::NotSigning, "its journal is lost or too old"),
        NotReadyReason::EpochClosed => own(ProblemKind::NotSigning, "it has closed its epoch"),
        NotReadyReason::KeyInUse => own(ProblemKind::NotSigning, "another process uses its key"),
        NotReadyReason::Diverged => own(ProblemKind::NotSigning, "its state differs from the certified one"),
        NotReadyReason::CatchingUp => own(ProblemKind::CatchingUp, ""),
        NotReadyReason::StoreFailing => {
            own(ProblemKind::DatabaseFailing, &status.store.state.as_str().replace('_', " "))
        }
        NotReadyReason::StoreBehind => own(ProblemKind::DatabaseFailing, "it is far behind"),
        NotReadyReason::ClockOff => own(ProblemKind::WrongClock, ""),
    };
    fault.details([not_ready.detail.clone()])
}

/// Returns a fault if little disk space is free. It pages only below [`DISK_PAGE_MIB`].
fn disk_fault(status: &StatusSnapshot) -> Option<Fault> {
    let free_bytes = status.vitals.iter().find(|vital| vital.kind == VitalKind::DiskRoom)?.now;
    let free_mib = free_bytes.div_euclid(BYTES_PER_MIB);
    if free_mib >= DISK_WARNING_MIB {
        return None;
    }
    let fault = own_fault(status, ProblemKind::DiskFull, &format!("{free_mib} MiB are free"));
    Some(fault.paging_only_if(free_mib < DISK_PAGE_MIB))
}

/// Returns a fault if the database lacks a range of blocks, unless recoveries from a lost quorum skipped
/// those heights.
fn database_gap_fault(status: &StatusSnapshot) -> Option<Fault> {
    let gap = status.store.gap?;
    let heights = gap.last.number().saturating_sub(gap.first.number()).saturating_add(1);
    if heights.is_multiple_of(quorate_documents::root::RECOVERY_SEQUENCE_OFFSET) {
        // Each recovery from a lost quorum skips this many heights. No block has them, so nothing is lost.
        return None;
    }
    let detail = format!("it lacks the blocks from {} to {}", gap.first, gap.last);
    Some(own_fault(status, ProblemKind::DatabaseGap, "").details([detail]))
}

/// Returns the fault of a peer that is disconnected or does not vote. It pages only if no further replica may
/// fail.
fn peer_fault(peer: &PeerStatus, operators: Option<&Operators>, can_lose_a_replica: bool) -> Fault {
    let owner = operators.and_then(|operators| operators.owner_of(peer.replica.parse().ok()?));
    let name = owner.map_or_else(|| peer.replica.clone(), |owner| format!("{} ({owner})", peer.replica));
    // Each pair of replicas has one connection in each direction.
    let is_only_outbound_up = peer.only_outbound == Some(true);
    let link = if peer.connected {
        format!("{} is connected, but does not vote", peer.replica)
    } else if is_only_outbound_up {
        format!("{} cannot connect to this replica", peer.replica)
    } else {
        format!("its peers cannot connect to {} at {}", peer.replica, peer.address)
    };
    let cause = if can_lose_a_replica { "" } else { "the cluster has no replica to spare" };
    Fault::new(ProblemKind::ReplicaDown, Subject::Replica(peer.replica.clone()), cause)
        .named(&name)
        .details([link])
        .paging_only_if(!can_lose_a_replica)
}

/// Returns the faults for evidence, broken links, the committee's responses to misbehaviour, and a running
/// drill.
fn conduct_faults(status: &StatusSnapshot) -> Vec<Fault> {
    let mut faults = Vec::from_iter(status.evidence.iter().map(|proof| {
        Fault::new(ProblemKind::Evidence, Subject::Replica(proof.replica.clone()), proof.kind.as_str())
            .since(proof.at_ms)
    }));
    let Some(conduct) = &status.conduct else { return faults };
    // A replica that is down explains broken links.
    let any_down = || {
        status.peers.iter().map(|peer| ProblemKind::ReplicaDown.about(Subject::Replica(peer.replica.clone())))
    };
    let links = conduct.reach.problems().into_iter();
    faults.extend(
        links.map(|link| Fault::new(ProblemKind::BadLink, Subject::Cluster, link).caused_by(any_down())),
    );
    for summary in conduct.replicas.iter().filter(|summary| !summary.responses.is_empty()) {
        let subject = Subject::Replica(summary.replica.to_string());
        let causes =
            [ProblemKind::Evidence, ProblemKind::ReplicaDown].map(|kind| kind.about(subject.clone()));
        let responses = summary.format_responses(conduct.settings.respond);
        faults.push(Fault::new(ProblemKind::Conduct, subject, responses).caused_by(causes));
    }
    if let Some(record) = &conduct.drill
        && record.end.is_none()
    {
        let fault = Fault::new(ProblemKind::Drill, Subject::Cluster, record.drill.to_string());
        faults.push(fault.since(Some(record.began_ms)));
    }
    faults
}

/// Returns a fault while the threat level is critical. It pages once that has lasted for `delay`, or at once
/// if its start is unknown.
fn threat_fault(status: &StatusSnapshot, delay: Millis) -> Option<Fault> {
    let threat = &status.conduct.as_ref()?.threat;
    if threat.level != ThreatLevel::Critical {
        return None;
    }
    // The start is the oldest entry of the newest unbroken run of critical levels.
    let critical = threat.history.iter().rev().take_while(|change| change.level == ThreatLevel::Critical);
    let since = critical.last().map(|change| change.at_ms);
    let cause = "more replicas are suspected than the cluster can tolerate";
    let has_lasted = since.is_none_or(|since| status.agreed_time_ms.since(since) >= delay);
    Some(
        Fault::new(ProblemKind::Threat, Subject::Cluster, cause).since(since).paging_after(delay, has_lasted),
    )
}

/// Iterates over the faults for certificates, tokens and other items that expire soon or have expired.
fn expiry_faults(status: &StatusSnapshot) -> impl Iterator<Item = Fault> {
    // The agreed time is zero until the first report has been ordered.
    let now = status.agreed_time_ms;
    let has_agreed_time = now != UnixMillis::ZERO;
    // `since` is zero for an item that has already expired, so that is included.
    let soon = status
        .expires
        .iter()
        .filter(move |expiry| has_agreed_time && expiry.at_ms.since(now) <= EXPIRY_WARNING);
    soon.map(move |expiry| {
        // All replicas share the root. The other items are listed for each replica.
        let subject =
            if expiry.what == "root" { Subject::Cluster } else { Subject::Replica(status.replica.clone()) };
        let verb = if expiry.at_ms <= now { "expired" } else { "expires" };
        Fault::new(
            ProblemKind::Expiring,
            subject,
            format!("the {} {verb} on {}", expiry.what, format_date(expiry.at_ms)),
        )
        .paging_only_if(expiry.at_ms.since(now) <= EXPIRY_PAGE)
    })
}

/// Returns the faults for sources that reach too few replicas, replicas that lack a source, and lost samples.
/// While this replica is warming up, only the first kind is returned.
fn telemetry_faults(status: &StatusSnapshot, context: &FaultContext<'_>) -> Vec<Fault> {
    let unseen = status.margin.iter().flat_map(|margin| &margin.unseen_sources);
    let unreadable = |source: &SourceId| {
        Fault::new(ProblemKind::SourceUnreadable, Subject::Source(source.to_string()), "")
    };
    let mut faults = Vec::from_iter(unseen.map(unreadable));
    // The remaining faults are normal until every relay has reached this replica.
    if context.is_warming_up {
        return faults;
    }
    for (replica, sources) in status.margin.iter().flat_map(|margin| &margin.without_telemetry) {
        let subject = Subject::Replica(replica.clone());
        let down = ProblemKind::ReplicaDown.about(subject.clone());
        let cause = format!("it receives nothing from {}", comma_separated(sources));
        faults.push(Fault::new(ProblemKind::UnevenTelemetry, subject, cause).caused_by([down]));
    }
    faults.extend(status.sources.iter().filter_map(source_loss_fault));
    faults
}

/// Returns a fault if a source's data has a gap, or a relay that forwards it is down. Points that were
/// rejected without causing a gap are no fault, because they belong to series that no policy reads.
fn source_loss_fault(row: &SourceStatus) -> Option<Fault> {
    // The row without a source combines those that are not tracked individually.
    let source = row.source.as_ref()?;
    let subject = || Subject::Source(source.to_string());
    let is_relay_down = row.unheard;
    let loss = match &row.unknown {
        Some(gap) => data_gap_fault(subject(), gap),
        // A replica of an earlier release reports only that a relay is down, without the gap.
        None if is_relay_down => {
            Fault::new(ProblemKind::SourceLoss, subject(), "a relay that forwards it is down or lagging")
        }
        None => return None,
    };
    Some(loss.details(row.over_quota.map(|excess| format!("source {source} {excess}"))))
}

/// Returns the fault for a gap in a source's data, with the next step if a relay causes it.
fn data_gap_fault(subject: Subject, gap: &DataGapStatus) -> Fault {
    let fault = Fault::new(ProblemKind::SourceLoss, subject, &gap.detail).since(Some(gap.since_ms));
    let Some(relay) = &gap.relay else { return fault };
    let relay = relay.escape_debug();
    fault.next(format!("start the relay, or run `quorate relay --forget {relay} --to ...` if it is gone"))
}

/// Adds the faults that one target's status shows, such as a silent agent or an overdue plan, and one for
/// each of its stops.
fn add_target_faults(row: &TargetStatus, context: &FaultContext<'_>, faults: &mut Vec<Fault>) {
    let facts = TargetFacts {
        target: &row.target,
        agent_silent_since: row.agent_silent_since_ms,
        unreadable_since: row.unreadable_since_ms,
        contradicted_since: row.contradicted_since_ms,
        undone_plans: row.contested,
        backoff_until: row.backoff_until_ms,
        overdue_plan: row.unapplied_since_ms.map(|issued| (row.seq, issued)),
        engine_error: context.engine_errors.get(&row.target).map(|error| error.text.as_str()),
    };
    facts.add_faults(faults);
    faults.extend(row.stopped_by.iter().map(|stop| stop_fault(&row.target, stop, "")));
}

/// Returns the fault that reports one stop of a target. `note` is appended to its cause.
fn stop_fault(target: &TargetId, stop: &StopStatus, note: &str) -> Fault {
    let details = describe_stop_details(stop.until_ms, stop.reason.as_deref());
    let cause = format!("by {}{details}{note}", stop.operator);
    let fault =
        Fault::new(ProblemKind::Stopped, Subject::Target(display_name(target)), cause).since(stop.since_ms);
    // A recovery stops targets in the name of the zero key.
    if stop.keyid == KeyId::ZERO {
        fault.next("check the targets in the engine, then run `quorate resume --all --recovery-only`")
    } else if is_stand_in(target) {
        // This stop covers a whole pattern, which `--target` does not accept.
        fault.next("`quorate resume --all` lifts the stop, and the stops of single targets too")
    } else {
        fault
    }
}

/// Returns a fault that counts the motions, policy changes, plans and proposals that wait for operators, or
/// `None` if there are none.
fn review_fault(status: &StatusSnapshot) -> Option<Fault> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for item in review_items(status).values() {
        let noun = match item {
            ReviewItem::Motion { .. } => "motion",
            ReviewItem::PolicyChange { .. } => "policy change",
            ReviewItem::Plan { .. } => "plan",
        };
        *counts.entry(noun).or_default() += 1;
    }
    if status.waiting_proposals > 0 {
        counts.insert("proposal", status.waiting_proposals);
    }
    let counts = Vec::from_iter(counts.into_iter().map(|(noun, count)| format_count(count, noun))).join(", ");
    (!counts.is_empty()).then(|| Fault::new(ProblemKind::AwaitingReview, Subject::Cluster, counts))
}

#[cfg(test)]
mod tests {
    use crate::{
        status::{NotReady, NotReadyReason, ServiceLevel, StatusSnapshot},
        testing::snapshot,
    };
    use quorate_documents::genesis::Parameters;
    use quorate_types::{Millis, UnixMillis};

    #[test]
    fn the_status_has_a_service_level_and_lists_what_is_missing() {
        const SINCE: Option<UnixMillis> = Some(UnixMillis::new(900_000));
        type StatusMutation = fn(&mut StatusSnapshot);
        let rows: [(StatusMutation, ServiceLevel, &str); 7] = [
            (|_| {}, ServiceLevel::Full, ""),
            (|status| status.peers[2].connected = false, ServiceLevel::Degraded, "replica r3"),
            (
                |status| status.targets[0].agent_silent_since_ms = SINCE,
                ServiceLevel::Degraded,
                "the agent of pool (silent)",
            ),
            (
                |status| status.targets[0].unapplied_since_ms = SINCE,
                ServiceLevel::Degraded,
                "a receipt for the newest plan of pool",
            ),
            (|status| status.windows.without_series_since_ms = SINCE, ServiceLevel::Blind, "series"),
            (|status| status.windows.lag_ms = Millis::from_secs(61), ServiceLevel::Holding, "new windows"),
            (
                |status| {
                    let reason = |reason| NotReady { reason, detail: String::new() };
                    status.not_ready =
                        vec![reason(NotReadyReason::NoQuorum), reason(NotReadyReason::StoreFailing)];
                },
                ServiceLevel::Holding,
                "a quorum, its database",
            ),
        ];
        for (change, works, missing) in rows {
            let mut status = snapshot();
            status.peers[2].connected = true;
            change(&mut status);
            status.update_service_level(&Parameters::for_window(Millis::from_secs(10)), true);
            assert_eq!((status.works, status.without.join(", ").as_str()), (works, missing));
            let inferred = quorate_explain::problems::service_level(&super::infer_problems(&status));
            assert_eq!(inferred, works, "a client finds the same level for an earlier release: {missing}");
        }
    }
}
