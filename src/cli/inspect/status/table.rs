//! The human-readable output of `quorate status --details`: one row per replica, followed by the cluster-wide facts
//! without duplicates.
//!
//! Invariant: if replicas disagree, every version is printed with the replicas that report it.

use std::{collections::BTreeMap, fmt};

use super::problems::ProblemList;
use crate::common::text::write_table;
use quorate_api::status::{
    AdviceStatus, BlockedPolicyStatus, EvidenceStatus, FindingStatus, PendingAdviceStatus, PoliciesStatus,
    PolicySignatureStatus, RecordStatus, RefusedStatus, SourceStatus, StatusSnapshot, StopStatus, StoreState,
    TargetStatus,
};
use quorate_client::{
    health::Health,
    status::ReplicaStatusResult,
    text::{ApprovalProgress, mode_name},
};
use quorate_documents::head::Mode;
use quorate_knowledge::conduct::ThreatLevel;
use quorate_replica::finding_details;
use quorate_runtime::clock::wall_clock;
use quorate_types::{CycleNumber, Digest, UnixMillis, Utc};

pub(super) struct StatusTable<'a>(pub(super) &'a [ReplicaStatusResult]);

const COLUMN_HEADINGS: [&str; 10] =
    ["REPLICA", "READY", "VIEW", "HEIGHT", "AGREED TIME", "CYCLE", "LAG", "PEERS", "STORE", "HEAD"];

const SHORT_DIGEST_DIGITS: usize = 16;

/// Returns a replica's cells, in the order of [`COLUMN_HEADINGS`]. A value that it does not have yet is `-`.
fn replica_row(status: &StatusSnapshot) -> [String; 10] {
    let connected = status.peers.iter().filter(|peer| peer.connected).count();
    let store = match (status.store.state, status.store.lag_heights) {
        (state @ StoreState::Trouble(_), lag) => format!("{}, {lag} behind", state.as_str()),
        (StoreState::Absent, _) => "none".to_owned(),
        (StoreState::Connecting | StoreState::Storing, 0) => "in sync".to_owned(),
        (StoreState::Connecting | StoreState::Storing, 1) => "1 block behind".to_owned(),
        (StoreState::Connecting | StoreState::Storing, lag) => format!("{lag} blocks behind"),
    };
    let agreed = status.agreed_time_ms;
    [
        status.replica.clone(),
        if status.is_ready() { "yes".to_owned() } else { "no".to_owned() },
        status.view.to_string(),
        status.height.to_string(),
        if agreed == UnixMillis::ZERO { "-".to_owned() } else { Utc(agreed).to_string() },
        status.cycle.to_string(),
        status.windows.lag_ms.to_string(),
        format!("{connected}/{}", status.peers.len()),
        store,
        status.head.map_or_else(|| "-".to_owned(), |head| head.number.to_string()),
    ]
}

impl fmt::Display for StatusTable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_PROBLEM_LINES: usize = 5 * MAX_SECTION_LINES;
        let rows: Vec<_> = statuses(self.0).map(replica_row).collect();
        // If no replica responds, only their errors are shown.
        if !rows.is_empty() {
            let health = Health::assess(self.0);
            let list = ProblemList {
                health: &health,
                now: wall_clock(),
                max_lines: MAX_PROBLEM_LINES,
                max_details: MAX_SECTION_LINES,
            };
            write!(f, "{list}")?;
            write_table(f, &COLUMN_HEADINGS, rows.into_iter().map(Vec::from))?;
        }
        for line in self.0 {
            if let Err(error) = &line.response {
                writeln!(f, "{}: {error}", line.url)?;
            }
        }
        write_checkpoints(f, self.0)?;
        write_truncated(f, "findings", |f| write_findings(f, self.0))?;
        write_evidence(f, self.0)?;
        write_conduct(f, self.0)?;
        write_targets(f, self.0)?;
        write_policies(f, self.0)?;
        write_truncated(f, "policies", |f| write_unready_policies(f, self.0))?;
        write_sources(f, self.0)?;
        write_truncated(f, "records", |f| write_plan_outcomes(f, self.0))?;
        write_refused_documents(f, self.0)?;
        write_summary(f, self.0)
    }
}

/// Writes the first [`MAX_SECTION_LINES`] lines of a per-target section of the status output, followed by the
/// number of omitted lines.
fn write_truncated(
    f: &mut fmt::Formatter<'_>,
    what: &str,
    part: impl Fn(&mut fmt::Formatter<'_>) -> fmt::Result,
) -> fmt::Result {
    let text = fmt::from_fn(part).to_string();
    text.lines().take(MAX_SECTION_LINES).try_for_each(|line| writeln!(f, "{line}"))?;
    match text.lines().skip(MAX_SECTION_LINES).count() {
        0 => Ok(()),
        more => writeln!(f, "{more} more {what}; `-o jsonl` lists them"),
    }
}

/// Writes the newest checkpoint of each replica, grouping replicas that have the same one.
fn write_checkpoints(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    // The key is the checkpoint's height and the digest of its state.
    let mut checkpoints: BTreeMap<(u64, String), Vec<&str>> = BTreeMap::new();
    for status in statuses(lines) {
        if let Some(checkpoint) = status.checkpoint {
            let key = (checkpoint.height.number(), checkpoint.state.to_string());
            checkpoints.entry(key).or_default().push(&status.replica);
        }
    }
    for ((height, state), replicas) in checkpoints {
        writeln!(
            f,
            "checkpoint at height {height} (state {state:.SHORT_DIGEST_DIGITS$}){}",
            format_replica_subset_suffix(&replicas, lines)
        )?;
    }
    Ok(())
}

/// Writes each distinct finding from the newest windows, with the replicas that report it.
fn write_findings(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let mut findings: BTreeMap<_, (&FindingStatus, Vec<&str>)> = BTreeMap::new();
    for status in statuses(lines) {
        for finding in &status.findings {
            // A finding comes from a policy, or disputes what an agent's receipt claims. If it does neither,
            // it is about the control loop, and `about` is `None`.
            let about = finding.policy.as_deref().or(finding.claim.as_deref());
            let key = (about, finding.symptom.as_str(), finding.since_ms);
            let (_, replicas) = findings.entry(key).or_insert((finding, Vec::new()));
            replicas.push(&status.replica);
        }
    }
    for ((about, symptom, since), (finding, replicas)) in findings {
        let by = if finding.policy.is_some() { "found by" } else { "found for" };
        let details = finding_details(symptom, finding.observed.as_deref(), finding.against.as_deref());
        let about = about.unwrap_or("the control loop itself");
        let only = format_replica_subset_suffix(&replicas, lines);
        writeln!(f, "{by} {about}: {symptom} since {}{details}{only}", Utc(since))?;
    }
    Ok(())
}

/// Writes each distinct piece of evidence, with the replicas that hold it.
fn write_evidence(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let mut proofs: BTreeMap<Digest, (&EvidenceStatus, Vec<&str>)> = BTreeMap::new();
    for status in statuses(lines) {
        for proof in &status.evidence {
            let (_, replicas) = proofs.entry(proof.digest).or_insert((proof, Vec::new()));
            replicas.push(&status.replica);
        }
    }
    for (digest, (proof, replicas)) in proofs {
        let EvidenceStatus { replica, kind, about, .. } = proof;
        let kind = kind.as_str();
        let only = format_replica_subset_suffix(&replicas, lines);
        writeln!(f, "evidence {digest} against {replica}: {kind}, {about}{only}")?;
    }
    Ok(())
}

/// Writes how many more faults the cluster can tolerate, and a raised threat level.
fn write_conduct(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let mut reported_by: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for status in statuses(lines) {
        if let Some(margin) = &status.margin {
            reported_by.entry(format!("margin: {margin}")).or_default().push(&status.replica);
        }
        if let Some(conduct) = &status.conduct
            && conduct.threat.level > ThreatLevel::Low
        {
            let level = conduct.threat.level;
            let fact = format!("cluster-wide threat level {level}; see `quorate replica list`");
            reported_by.entry(fact).or_default().push(&status.replica);
        }
    }
    for (fact, replicas) in &reported_by {
        writeln!(f, "{fact}{}", format_replica_subset_suffix(replicas, lines))?;
    }
    Ok(())
}

/// The maximum number of lines in a section of the status output. If there are more targets than this, only
/// those that need attention are listed.
const MAX_SECTION_LINES: usize = 40;

/// Writes the targets' newest plans and modes, with the replicas that report them. Several lines for one
/// target mean that a replica is lagging. At most [`MAX_SECTION_LINES`] are listed, and the rest are counted.
fn write_targets(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let mut reports = group_target_reports(lines);

    // In a large fleet, leave out the targets that need no attention.
    let total = reports.len();
    if total > MAX_SECTION_LINES {
        let responding = statuses(lines).count();
        let is_active_on_all_replicas = |report: &TargetReport<'_>| {
            report.target.mode == Mode::Act && report.replicas.len() == responding
        };
        reports.retain(|report| !is_active_on_all_replicas(report));
        writeln!(
            f,
            "targets: {} are active according to all replicas; `-o jsonl` lists them",
            total - reports.len()
        )?;
    }

    let unlisted = truncate_and_count_by_mode(&mut reports);
    for TargetReport { target, replicas } in reports {
        let only = format_replica_subset_suffix(&replicas, lines);
        let name = target.target.as_str();
        let mode = describe_target_mode(target);
        if target.seq == CycleNumber::ZERO {
            writeln!(f, "target {name}: {mode}, no plan yet{only}")?;
        } else {
            let seq = target.seq.number();
            let digest = target.plan.to_string();
            writeln!(f, "target {name}: plan {seq} ({digest:.SHORT_DIGEST_DIGITS$}), {mode}{only}")?;
        }
    }
    for (mode, count) in unlisted {
        writeln!(f, "{count} more targets in mode {}; `-o jsonl` lists them", mode_name(mode))?;
    }
    Ok(())
}

/// A target's status, and the replicas that report the same newest plan and mode for it.
struct TargetReport<'a> {
    target: &'a TargetStatus,
    replicas: Vec<&'a str>,
}

/// Groups the replicas' statuses of targets by name, newest plan and mode, and sorts them in that order.
fn group_target_reports(lines: &[ReplicaStatusResult]) -> Vec<TargetReport<'_>> {
    let mut reports = BTreeMap::new();
    for status in statuses(lines) {
        for target in &status.targets {
            let key = (target.target.as_str(), target.seq.number(), target.mode);
            let report = reports.entry(key).or_insert(TargetReport { target, replicas: Vec::new() });
            report.replicas.push(&status.replica);
        }
    }
    reports.into_values().collect()
}

/// Keeps at most [`MAX_SECTION_LINES`] reports, and returns the number of removed ones in each mode.
fn truncate_and_count_by_mode(reports: &mut Vec<TargetReport<'_>>) -> BTreeMap<Mode, usize> {
    let mut removed = BTreeMap::new();
    if reports.len() > MAX_SECTION_LINES {
        // Plans that wait for approval move to the front, so that a stop of the whole fleet cannot hide them.
        reports.sort_by_key(|report| std::cmp::Reverse(report.target.awaits.is_some()));
        for report in reports.drain(MAX_SECTION_LINES..) {
            *removed.entry(report.target.mode).or_default() += 1;
        }
    }
    removed
}

/// Writes the active policies and the signatures for pending changes, grouping replicas that report the same.
fn write_policies(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let mut reported: Vec<(&PoliciesStatus, Vec<&str>)> = Vec::new();
    for status in statuses(lines) {
        match reported.iter_mut().find(|(policies, _)| **policies == status.policies) {
            Some((_, replicas)) => replicas.push(&status.replica),
            None => reported.push((&status.policies, vec![&status.replica])),
        }
    }
    for (PoliciesStatus { in_force, count, since_ms, signed_by, waiting, .. }, replicas) in reported {
        let since = since_ms.map_or_else(String::new, |since| format!(" since {}", Utc(since)));
        let origin = match signed_by.as_slice() {
            [] => "from the genesis".to_owned(),
            signers => format!("in force{since}, signed by {}", signers.join(", ")),
        };
        writeln!(
            f,
            "policies: {count} ({in_force:?}) {origin}{}",
            format_replica_subset_suffix(&replicas, lines)
        )?;
        for PolicySignatureStatus { operator, policies, until_ms, .. } in waiting {
            writeln!(
                f,
                "  {operator} has signed a pending policy change ({policies:?}), valid until {}",
                Utc(*until_ms)
            )?;
        }
    }
    Ok(())
}

/// Writes the policies that cannot decide or act now, including those that are only learning.
fn write_unready_policies(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let Some(newest) = most_up_to_date_status(lines) else { return Ok(()) };
    for BlockedPolicyStatus { policy, detail, by } in &newest.hindered {
        writeln!(f, "policy {policy} ({}): {detail}", by.replace('_', " "))?;
    }
    Ok(())
}

/// Writes what each replica has rejected from each source, whether or not a policy reads it.
fn write_sources(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    for replica_status in statuses(lines) {
        for status in &replica_status.sources {
            if let Some(source) = &status.source
                && let Some(excess) = status.over_quota
            {
                writeln!(f, "{}: source {source} {excess}", replica_status.replica)?;
            }
        }
        for loss in replica_status.sources.iter().filter_map(SourceStatus::quota_loss) {
            writeln!(f, "{}: {loss}", replica_status.replica)?;
        }
        for refused in replica_status.sources.iter().filter_map(SourceStatus::rejected_points_warning) {
            writeln!(f, "{}: {refused}", replica_status.replica)?;
        }
    }
    Ok(())
}

/// Returns the statuses of the replicas that responded.
fn statuses(lines: &[ReplicaStatusResult]) -> impl Iterator<Item = &StatusSnapshot> {
    lines.iter().filter_map(|result| result.response.as_ref().ok())
}

/// Returns a suffix such as ` (only r0)` for a status line that only `replicas` report. Returns an empty
/// string if `replicas` includes every replica that responded.
fn format_replica_subset_suffix(replicas: &[&str], lines: &[ReplicaStatusResult]) -> String {
    let answered = lines.iter().filter(|line| line.response.is_ok()).count();
    if replicas.len() == answered { String::new() } else { format!(" (only {})", replicas.join(", ")) }
}

/// Returns the status with the highest cycle number. All up-to-date replicas report the same policies and
/// targets.
fn most_up_to_date_status(lines: &[ReplicaStatusResult]) -> Option<&StatusSnapshot> {
    statuses(lines).max_by_key(|status| status.cycle)
}

/// Describes a target's mode and its cause: the operators' stops, or else the missing approvals.
fn describe_target_mode(target: &TargetStatus) -> String {
    let mode = mode_name(target.mode);
    let stop = |stop: &StopStatus| {
        let since = stop.since_ms.map_or_else(String::new, |since| format!(" since {}", Utc(since)));
        format!(
            "{}{since}{}",
            stop.operator,
            quorate_explain::text::describe_stop_details(stop.until_ms, stop.reason.as_deref())
        )
    };
    let stops: Vec<String> = target.stopped_by.iter().map(stop).collect();
    // A stop or a missing approval explains the mode. Otherwise only a new plan changes it.
    if !stops.is_empty() {
        return format!("{mode}, stopped by {}", stops.join(" and by "));
    }
    if let Some(awaits) = &target.awaits {
        return format!("{mode}, waits for approvals: {}", ApprovalProgress(awaits));
    }
    match target.mode {
        Mode::Act => mode.to_owned(),
        Mode::Waiting | Mode::Hold | Mode::Revoked => {
            format!("{mode} until the target gets a new plan")
        }
    }
}

/// Writes the evaluated outcomes of applied plans and of shadow-mode plans, according to the most up-to-date
/// replica.
fn write_plan_outcomes(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let Some(newest) = most_up_to_date_status(lines) else { return Ok(()) };
    for target in &newest.targets {
        let judged =
            target.records.iter().filter(|record| record.better + record.worse + record.inconclusive > 0);
        for RecordStatus { policy, better, worse, inconclusive } in judged {
            writeln!(
                f,
                "plans of {policy} for {}: {better} helped, {worse} did not, {inconclusive} inconclusive",
                target.target
            )?;
        }
        // Advice is a plan from shadow mode. `standing` is the one that the policy still proposes.
        for AdviceStatus { policy, standing, needless, regretted, unknown } in &target.advice {
            write!(f, "shadow-mode plans of {policy} for {}: ", target.target)?;
            if let Some(PendingAdviceStatus { seq, from, to, .. }) = standing {
                write!(f, "proposing {from} -> {to} since cycle {seq}; ")?;
            }
            writeln!(
                f,
                "outcomes of unapplied plans: {regretted} regretted (needed, as the symptom \
                     persisted), {needless} needless (the symptom ended by itself), {unknown} unknown"
            )?;
        }
    }
    Ok(())
}

/// Writes how many documents each replica has refused, by kind and reason.
fn write_refused_documents(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    for status in statuses(lines) {
        for RefusedStatus { document, stage, reason, count } in &status.refused {
            let document = document.replace('_', " ");
            let plural = if *count == 1 { "" } else { "s" };
            let refused_where = if stage == "api" { "at its API" } else { "after consensus" };
            writeln!(f, "{} refused {count} {document}{plural} {refused_where}: {reason}", status.replica)?;
        }
    }
    Ok(())
}

/// Writes the last line: how many replicas are ready, and the quorum according to the first that responded.
fn write_summary(f: &mut fmt::Formatter<'_>, lines: &[ReplicaStatusResult]) -> fmt::Result {
    let statuses: Vec<_> = statuses(lines).collect();
    let ready = statuses.iter().filter(|status| status.is_ready()).count();
    match statuses.first() {
        Some(first) => write!(
            f,
            "{ready} of {} queried replicas are ready; the quorum is {} of {}",
            lines.len(),
            first.quorum,
            first.replicas
        ),
        None => f.write_str("no replica answers"),
    }
}
