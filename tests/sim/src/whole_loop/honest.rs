//! The invariant **Honest**: the status is `full` only while the loop could detect a symptom and act on it.
//!
//! The status may lag by three exports and three windows for telemetry, and by a minute and two windows for
//! the log and the agent.

use super::{
    fault::{LoopFault, LoopFaultKind},
    ledger::{ExportRecord, Ledger},
    network::ARRIVAL_DEADLINE,
    scenario::LoopScenario,
    status::{LoopStatus, OVERDUE_THRESHOLD},
    target::SimulatedTarget,
    time::{Seconds, WINDOW},
};
use quorate_explain::problems::ProblemKind;

/// Checks that a replica's status reports a problem with a target if and only if the target has no agent that
/// both serves it and can read it.
pub(super) fn check_target_status(
    target: &SimulatedTarget,
    status: &LoopStatus,
    now: Seconds,
) -> Result<(), String> {
    let has_lasted = |since: Seconds| since.max(status.started) + OVERDUE_THRESHOLD + 2 * WINDOW <= now;
    let mut own = status.problems.iter().filter(|problem| problem.subject.name() == target.id.as_str());
    let is_named =
        own.any(|problem| matches!(problem.kind, ProblemKind::NoAgent | ProblemKind::TargetUnreadable));
    let (replica, id) = (status.replica, &target.id);
    if target.unserved_since.is_some_and(has_lasted) && (status.is_full || !is_named) {
        Err(format!("the status of r{replica} does not list {id}, which has no agent"))
    } else if target.observable_since.is_some_and(has_lasted) && is_named {
        Err(format!("the status of r{replica} lists {id} as an obstacle, although its agent can read it"))
    } else {
        Ok(())
    }
}

/// Checks that a replica's status is `full` (fully operational) only if no lasting fault prevents the loop
/// from working. `watched_since` holds, for each engine, the time since which policies under rules 4
/// have read its telemetry.
pub(super) fn check_full_status(
    scenario: &LoopScenario,
    ledger: &Ledger,
    watched_since: &[Seconds],
    status: &LoopStatus,
    now: Seconds,
) -> Result<(), String> {
    if !status.is_full {
        return Ok(());
    }
    let fail = |why: &str| Err(format!("the status of r{} is full, although {why}", status.replica));
    let has_lasted = |kind, lag: Seconds| {
        let is_old = |fault: &LoopFault| fault.during.start.max(status.started) + lag <= now;
        scenario.active_faults(now).find(|fault| fault.kind == kind && is_old(fault))
    };
    if has_lasted(LoopFaultKind::LogDelay, OVERDUE_THRESHOLD + 2 * WINDOW).is_some() {
        return fail("nothing is committed");
    }
    let replicas = scenario.clocks.len();
    for (engine, settings) in scenario.engines.iter().enumerate() {
        let lag = 3 * settings.longest_gap() + 3 * WINDOW;
        if status.started.max(watched_since[engine]) + lag + WINDOW > now {
            continue;
        }
        let (start, end) = (now - lag, now - ARRIVAL_DEADLINE);
        let exports = ledger.exports_between(engine, start, end);
        let processes = &ledger.processes[engine];
        let of = |process| exports.iter().filter(move |export| export.process == process);
        // A process that ran for only a part of this time has too few exports to show a loss.
        let mut lasting = (0..processes.len())
            .filter(|process| processes[*process].life.start <= start && processes[*process].life.end >= end)
            .peekable();
        if lasting.peek().is_none() {
            continue;
        }
        // A restart resets one replica's quota, so only its peers refuse series. They must report that, and Paged checks
        // for blind policies.
        let fills_quota = |it: &LoopFault| {
            it.kind == LoopFaultKind::SeriesQuota && it.engine == engine && it.during.start <= now
        };
        let is_only_on_peers = scenario.faults.iter().any(fills_quota)
            && exports.iter().all(|export| export.accepted_by.contains(&status.replica));
        let is_lost = |export: &ExportRecord| {
            let overflows = |it: &LoopFault| {
                it.kind == LoopFaultKind::ReportFull
                    && it.engine == engine
                    && it.affects_worker(processes[export.process].worker)
            };
            !export.is_hidden
                && (!export.is_delivered(scenario) && !is_only_on_peers
                    || scenario.active_faults(export.at).any(overflows))
        };
        // When a fault ends, the loop may receive the next export. If another fault prevents that, the
        // allowed lag restarts.
        let has_ended = |fault: &LoopFault| {
            let is_handled =
                matches!(fault.kind, LoopFaultKind::RelayForgotten | LoopFaultKind::RelayBypassed);
            let ends_at = if is_handled { fault.operator_reacts_at() } else { fault.during.end };
            fault.affects_delivery(scenario, engine) && (start..=now).contains(&ends_at)
        };
        if lasting.any(|process| of(process).all(is_lost)) && !scenario.faults.iter().any(has_ended) {
            return fail(&format!("a worker of engine {engine} lost samples in every export for {lag} s"));
        }
        let reaches_others = exports.iter().all(|export| export.accepted_by.len() + 1 == replicas);
        // The other replicas can detect this only from the faulty replica's reports.
        let stops_reports = [
            LoopFaultKind::LogDelay,
            LoopFaultKind::ReplicaClock,
            LoopFaultKind::ReplicaDown,
            LoopFaultKind::ClusterDown,
        ];
        let reports = (start..=now)
            .all(|time| scenario.active_faults(time).all(|it| !stops_reports.contains(&it.kind)));
        if has_lasted(LoopFaultKind::ReplicaUntold, lag).is_some() && reaches_others && reports {
            return fail(&format!(
                "r{} has received nothing from engine {engine} for {lag} s",
                scenario.weak
            ));
        }
    }
    Ok(())
}
