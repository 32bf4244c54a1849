//! The simulated operators and owners. They reconcile the cluster's root, stops, policies and targets with
//! the scenario, one request at a time.

use super::{
    cluster::LoopCluster,
    fault::LoopFaultKind,
    policy::{scheduled_parameters, scheduled_policies, scheduled_targets},
    root::{self, OWNER, operator_key, other_operator_key},
    scenario::LoopScenario,
    time::{RUN_DURATION, Seconds, WINDOW, wall_time},
};
use quorate_documents::policy::Target;
use quorate_knowledge::{
    fold::{ReplicatedState, TargetControls},
    log::command::ControlCommand,
    operator_request::{
        AllTargets, OperatorAction, OperatorRequest, StopMode, TargetSelection, policy_list::PolicyList,
        target_list::TargetChange, times_change::TimingChange,
    },
};
use quorate_types::SecretKey;

#[derive(Debug, Default)]
pub(super) struct SimulatedOperator {
    /// Whether the cluster's configuration may differ from the one that the scenario specifies.
    pub(super) has_work: bool,
    /// The time at which the last request was submitted.
    pub(super) submitted: Option<Seconds>,
    counter: u64,
}

impl SimulatedOperator {
    pub(super) fn step(&mut self, scenario: &LoopScenario, cluster: &mut LoopCluster, now: Seconds) {
        if now == 2 * WINDOW && scenario.has_standby_root() {
            let envelope = root::standby_root_envelope(cluster.replicas[0].roots.newest_root());
            cluster.submit(ControlCommand::Root { envelope }.encode(), now);
        }
        self.has_work |=
            scenario.faults.iter().any(|fault| [fault.during.start, fault.during.end].contains(&now));
        self.has_work |= cluster
            .running_replicas()
            .next()
            .is_some_and(|(_, process)| should_send_resume(scenario, process.driver.cycle().state(), now));
        if !self.has_work || self.submitted.is_some_and(|submitted| cluster.has_pending(submitted)) {
            return;
        }
        let Some((replica, process)) = cluster.running_replicas().next() else { return };
        let state = process.driver.cycle().state();
        let is_root = |kind| matches!(kind, LoopFaultKind::NewRoot | LoopFaultKind::Upgrade);
        let wants_root = scenario.faults.iter().any(|fault| is_root(fault.kind) && fault.during.start <= now);
        let command = if wants_root && replica.roots.earlier_roots().is_empty() {
            ControlCommand::Root { envelope: root::next_root_envelope(replica.roots.newest_root()) }
        } else if let Some((request, key)) = self.next_action(scenario, state, now) {
            self.counter += 1;
            let cluster = state.committee().cluster();
            let epoch = state.committee().epoch();
            let request = OperatorRequest {
                v: 1,
                cluster,
                epoch,
                counter: self.counter,
                expires_at: wall_time(RUN_DURATION, 0),
                request,
            };
            ControlCommand::OperatorRequest { envelope: request.sign(key).to_json() }
        } else {
            self.has_work = false;
            return;
        };
        cluster.submit(command.encode(), now);
        self.submitted = Some(now);
    }

    /// Returns the next request, and the key of the operator who must sign it.
    fn next_action(
        &self,
        scenario: &LoopScenario,
        state: &ReplicatedState,
        now: Seconds,
    ) -> Option<(OperatorAction, &'static SecretKey)> {
        let genesis = state.genesis();
        let targets = TargetSelection::All(AllTargets::All);
        let is_stopped = |index| state.operator_state().target(index).is_some_and(TargetControls::is_stopped);
        let has_stops = genesis.present_targets().any(|(index, _)| is_stopped(index));
        let wants_stop = scenario.is_active(LoopFaultKind::Stop, now);
        if wants_stop && !has_stops {
            return Some((OperatorAction::Stop { targets, mode: StopMode::Hold }, operator_key()));
        }
        if !wants_stop && has_stops || should_send_resume(scenario, state, now) {
            let seen = [(operator_key().public().id(), self.counter)].into();
            return Some((OperatorAction::Resume { targets, seen }, operator_key()));
        }
        let in_force = genesis.declared_policies();
        let wanted = scheduled_policies(scenario, genesis.rules, now);
        let times = TimingChange::from_difference(
            &genesis.parameters,
            &scheduled_parameters(scenario, &genesis.parameters, now),
        );
        // A target gets another owner or key only after its removal, and only its owner's operator can add
        // it.
        let is_own_step =
            |target: &&Target| match genesis.target_index(&target.id).map(|index| &genesis.targets[index]) {
                Some(known) => (&known.owner, known.agent) == (&target.owner, target.agent),
                None => target.owner == OWNER,
            };
        let all = scheduled_targets(scenario, now);
        let own: Vec<Target> = all.iter().filter(is_own_step).cloned().collect();
        let (targets, key) = match TargetChange::from_difference(&genesis.targets, &own) {
            None if in_force == wanted && times.is_none() => {
                (Some(TargetChange::from_difference(&genesis.targets, &all)?), other_operator_key())
            }
            targets => (targets, operator_key()),
        };
        let change = OperatorAction::ChangePolicies {
            in_force: genesis.policies_digest(),
            policies: PolicyList::from_difference(&in_force, &wanted),
            targets,
            sources: None,
            times: times.map(Box::new),
        };
        Some((change, key))
    }
}

/// Returns whether the simulated operator should send a resume request now. That requires a policy template
/// that has halted, or a target whose plans keep being undone. The fault that caused this must have ended,
/// and enough of the run must remain for the request to take effect.
fn should_send_resume(scenario: &LoopScenario, state: &ReplicatedState, now: Seconds) -> bool {
    let is_contested =
        |index| state.target_view(index).is_some_and(|belief| belief.restraints.has_too_many_undone_plans());
    let waits_for = [
        LoopFaultKind::Controller,
        LoopFaultKind::MassUndo,
        LoopFaultKind::HarmfulTemplate,
        LoopFaultKind::Stop,
    ];
    now + 3 * WINDOW <= RUN_DURATION
        && scenario.active_faults(now).all(|fault| !waits_for.contains(&fault.kind))
        && (!state.halted_templates().is_empty()
            || state.genesis().present_targets().any(|(index, _)| is_contested(index)))
}
