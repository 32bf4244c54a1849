//! The operator and owner, who bring the cluster's root, stops, policies and targets in line with the scenario, one request at a time.

use super::{
    cluster::Cluster,
    fault::FaultKind,
    policy::{wanted_policies, wanted_targets},
    root::{self, operator_key},
    scenario::Scenario,
    time::{RUN, Seconds, wall},
};
use quorate_knowledge::{
    fold::{Permit, State},
    log::command::ControlCommand,
    operator_request::{
        All, OperatorAction, OperatorRequest, Selection, StopMode, policy_list::PolicyList,
        target_list::TargetChange,
    },
};

#[derive(Debug, Default)]
pub(super) struct Operator {
    /// Whether the cluster may differ from what the scenario wants.
    pub(super) has_work: bool,
    /// When the last request was submitted.
    submitted: Option<Seconds>,
    counter: u64,
}

impl Operator {
    pub(super) fn step(&mut self, scenario: &Scenario, cluster: &mut Cluster, now: Seconds) {
        self.has_work |=
            scenario.faults.iter().any(|fault| [fault.during.start, fault.during.end].contains(&now));
        if !self.has_work || self.submitted.is_some_and(|submitted| cluster.has_pending(submitted)) {
            return;
        }
        let Some((replica, process)) = cluster.running().next() else { return };
        let state = process.cycle.state();
        let is_root = |kind| matches!(kind, FaultKind::NewRoot | FaultKind::Upgrade);
        let wants_root = scenario.faults.iter().any(|fault| is_root(fault.kind) && fault.during.start <= now);
        let command = if wants_root && replica.roots.former().is_empty() {
            ControlCommand::Root { envelope: root::next(replica.roots.newest()) }
        } else if let Some(request) = self.next_action(scenario, state, now) {
            self.counter += 1;
            let (cluster, epoch) = (state.committee().cluster(), state.committee().epoch());
            let request = OperatorRequest {
                v: 1,
                cluster,
                epoch,
                counter: self.counter,
                expires_at: wall(RUN, 0),
                request,
            };
            ControlCommand::OperatorRequest { envelope: request.sign(operator_key()).to_json() }
        } else {
            self.has_work = false;
            return;
        };
        cluster.submit(command.encode(), now);
        self.submitted = Some(now);
    }

    fn next_action(&self, scenario: &Scenario, state: &State, now: Seconds) -> Option<OperatorAction> {
        let (genesis, targets) = (state.genesis(), Selection::All(All::All));
        let is_stopped = |place| state.operations().target(place).is_some_and(Permit::is_stopped);
        match (
            scenario.is_active(FaultKind::Stop, now),
            genesis.present_targets().any(|(place, _)| is_stopped(place)),
        ) {
            (true, false) => return Some(OperatorAction::Stop { targets, mode: StopMode::Hold }),
            (false, true) => {
                return Some(OperatorAction::Resume {
                    targets,
                    seen: [(operator_key().public().id(), self.counter)].into(),
                });
            }
            (true, true) | (false, false) => {}
        }
        let (in_force, wanted) = (genesis.declared(), wanted_policies(scenario, genesis.rules, now));
        let targets = TargetChange::between(&genesis.targets, &wanted_targets(scenario, now));
        (targets.is_some() || in_force != wanted).then(|| OperatorAction::ChangePolicies {
            in_force: genesis.policies_digest(),
            policies: PolicyList::between(&in_force, &wanted),
            targets,
            sources: None,
            times: None,
        })
    }
}
