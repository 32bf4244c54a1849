//! Simulates the people and external controllers that change targets outside quorate.

use super::{
    fault::LoopFaultKind,
    scenario::LoopScenario,
    target::{SimulatedTarget, manually_changed_state},
    time::Seconds,
};
use quorate_documents::plan::DesiredState;

/// Applies the manual changes to targets that the scenario schedules for the simulated second `now`.
pub(super) fn step(scenario: &LoopScenario, targets: &mut [SimulatedTarget], now: Seconds) {
    for fault in scenario.active_faults(now) {
        let target = &mut targets[fault.watch];
        if fault.kind == LoopFaultKind::HandChange && fault.during.start == now {
            target.change_by_hand(manually_changed_state(target.state), now);
        } else if fault.kind == LoopFaultKind::ResumingPolicy && fault.during.start == now {
            target.change_by_hand(DesiredState::Paused {}, now);
        } else if matches!(fault.kind, LoopFaultKind::FixAndResume | LoopFaultKind::Controller) {
            undo_agent_change(target, fault.reaction_time(), now);
        } else if fault.kind == LoopFaultKind::MassUndo {
            scenario
                .template_instances_of(fault.watch)
                .for_each(|dag| undo_agent_change(&mut targets[dag], fault.reaction_time(), now));
        }
    }
}

/// Undoes the agent's last change once it is `delay` old.
fn undo_agent_change(target: &mut SimulatedTarget, delay: Seconds, now: Seconds) {
    if let Some((_, before)) = target.planned.filter(|(at, _)| at + delay <= now) {
        target.change_by_hand(before, now);
    }
}

/// Returns whether a DAG's jobs cannot fail now. That is so if a person has fixed the DAG, or if it is paused
/// and has no running tasks.
pub(super) fn dag_cannot_fail(
    scenario: &LoopScenario,
    index: usize,
    target: &SimulatedTarget,
    now: Seconds,
) -> bool {
    let is_fixed =
        target.undone > 0 && scenario.faults_of_target(index, LoopFaultKind::FixAndResume).next().is_some();
    let mut running = scenario.faults_of_target(index, LoopFaultKind::RunningTasksFail);
    let has_tasks = running.any(|fault| target.planned.is_some_and(|(at, _)| now < at + fault.amount));
    is_fixed || target.state == (DesiredState::Paused {}) && !has_tasks
}
