//! Generates the commands that change what a cluster may do: proposals, configuration changes, next roots,
//! state reports, object lists, and operator requests of any kind.
//!
//! Invariant: every generated command has valid signatures, so that its content reaches the fold.

use serde_json::json;

use super::{LogGenerator, generate_desired_state};
use crate::{
    script::FuzzScript,
    world::{CLUSTER, PATTERN, signed_envelope},
};
use quorate_documents::{
    genesis::Genesis,
    object_list::{ListedObject, ObjectList},
    pattern::object_target_id,
    plan::DesiredState,
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_knowledge::{
    fold::ReplicatedState,
    log::command::ControlCommand,
    operator_request::{
        OPERATOR_REQUEST_TYPE, OperatorAction, OperatorRequest, policy_list::PolicyList,
        source_owners::SourceChange, target_list::TargetChange, times_change::TimingChange,
    },
    proposal::{ProposalAction, ProposedChange},
};
use quorate_types::{CycleNumber, Digest, Epoch, Millis, SecretKey, TargetId, UnixMillis};

impl LogGenerator {
    /// Reads an operator action as JSON, which reaches every kind of request.
    pub(super) fn generate_request_from_json(&mut self, script: &mut FuzzScript<'_>) -> Vec<ControlCommand> {
        let Ok(action) = serde_json::from_slice(script.read_bytes()) else { return Vec::new() };
        if let OperatorAction::Suspend { keyid } = action {
            let body = OperatorRequest::suspension(CLUSTER.committee().cluster(), keyid).to_bytes();
            let envelope = signed_envelope(OPERATOR_REQUEST_TYPE, body, [&CLUSTER.owners[script.pick(4)]]);
            return vec![ControlCommand::OperatorRequest { envelope }];
        }
        self.sign_by_selected_keys(&action, script)
    }

    /// Generates a proposal, or a request that refers to the newest proposal for a target.
    pub(super) fn generate_proposal_request(
        &mut self,
        script: &mut FuzzScript<'_>,
        state: &ReplicatedState,
    ) -> Vec<ControlCommand> {
        let target = CLUSTER.target(script.read_u8().into());
        let newest = state.proposals().by_target().get(&target).and_then(|all| all.iter().next_back());
        let proposal = newest.map_or(Digest::ZERO, |newest| newest.id);
        let action = match script.pick(4) {
            0 => {
                let current = state.genesis().target_index(&target).and_then(|index| state.target(index));
                ProposalAction::Submit(Box::new(ProposedChange {
                    target,
                    from: current.map_or(DesiredState::Running {}, |current| current.state),
                    to: generate_desired_state(script),
                    reason: "a reason".to_owned(),
                    hold: script.read_bool().then(|| Millis::new(script.read_u64().saturating_mul(1_000))),
                    finding: script.read_bool().then(|| "backlog".to_owned()),
                }))
            }
            1 => ProposalAction::Approve { target, proposal },
            2 => ProposalAction::Reject { target, proposal },
            _ => ProposalAction::EndHold { target, proposal },
        };
        self.sign_by_selected_keys(&OperatorAction::Proposal { action }, script)
    }

    /// Mutates the encoded genesis and requests the difference. A request carries policies and targets in
    /// base64, in which a mutation of the JSON would rarely yield a valid value.
    pub(super) fn generate_configuration_change(
        &mut self,
        script: &mut FuzzScript<'_>,
        state: &ReplicatedState,
    ) -> Vec<ControlCommand> {
        let mut bytes = borsh::to_vec(state.genesis()).expect("writing to memory does not fail");
        script.mutate(&mut bytes);
        let Ok(wanted) = borsh::from_slice(&bytes) else { return Vec::new() };
        self.sign_by_selected_keys(&change_request(state.genesis(), &wanted), script)
    }

    pub(super) fn generate_state_report(&self, script: &mut FuzzScript<'_>) -> ControlCommand {
        let target = CLUSTER.target(script.read_u8().into());
        let observation = TargetObservation {
            seq: self.newest_plans.get(target.as_str()).map_or(CycleNumber::new(0), |plan| plan.seq),
            at: UnixMillis::new(if script.pick(8) == 0 { script.read_u64() } else { self.now }),
            found: match script.pick(8) {
                0 => TargetReadResult::Served,
                1 => TargetReadResult::Unreadable,
                _ => TargetReadResult::State(generate_desired_state(script)),
            },
        };
        let agent = &CLUSTER.agents[script.pick(CLUSTER.agents.len())];
        ControlCommand::StateReport { envelope: state_report(target, observation).sign(agent).to_json() }
    }

    /// Generates an agent's list of DAGs or pools. One byte has a bit for each new object, and one for each missing one.
    pub(super) fn generate_object_list(&self, script: &mut FuzzScript<'_>) -> ControlCommand {
        let pattern = [PATTERN, "airflow/pool/*"][script.pick(2)];
        let at = UnixMillis::new(if script.pick(8) == 0 { script.read_u64() } else { self.now });
        let mut list = ObjectList::new(CLUSTER.committee().cluster(), at, pattern);
        list.listed = script.read_u8().into();
        let selected = script.read_u8();
        for (bit, name) in ["etl", "load", "nightly etl", "nightly_etl"].into_iter().enumerate() {
            let name = vec![name.to_owned()];
            if selected >> (bit + 4) & 1 == 1 {
                list.missing.insert(object_target_id(pattern.trim_end_matches("/*"), &name));
            }
            if selected >> bit & 1 == 1 {
                list.new.push(ListedObject { name, state: generate_desired_state(script) });
            }
        }
        list.error = (script.pick(8) == 0).then(|| "403 Forbidden".to_owned());
        let agent = &CLUSTER.agents[script.pick(CLUSTER.agents.len())];
        ControlCommand::ObjectList { envelope: list.sign(agent).to_json() }
    }

    /// Returns one request for each selected key. One byte has a bit for each operator and for the proposer.
    fn sign_by_selected_keys(
        &mut self,
        action: &OperatorAction,
        script: &mut FuzzScript<'_>,
    ) -> Vec<ControlCommand> {
        let selected = script.read_u8();
        self.counter += 1;
        let keys = CLUSTER.operators.iter().chain([&CLUSTER.proposer]).enumerate();
        let expires_at = UnixMillis::new(self.now.saturating_add(60_000));
        keys.filter(|(bit, _)| selected >> bit & 1 == 1)
            .map(|(_, key)| signed_request(action.clone(), self.counter, expires_at, key))
            .map(|envelope| ControlCommand::OperatorRequest { envelope })
            .collect()
    }
}

pub(super) fn generate_next_root(script: &mut FuzzScript<'_>) -> ControlCommand {
    let mut body = CLUSTER.next_root().to_bytes();
    if script.read_bool() {
        script.mutate(&mut body);
    }
    ControlCommand::Root { envelope: CLUSTER.sign_next_root(body) }
}

fn change_request(in_force: &Genesis, wanted: &Genesis) -> OperatorAction {
    OperatorAction::ChangePolicies {
        in_force: in_force.policies_digest(),
        policies: PolicyList::from_difference(&in_force.declared_policies(), &wanted.declared_policies())
            .with_governance(&in_force.governance, &wanted.governance),
        targets: TargetChange::from_difference(&in_force.targets, &wanted.targets),
        sources: SourceChange::from_geneses(in_force, wanted).map(Box::new),
        times: TimingChange::from_difference(&in_force.parameters, &wanted.parameters).map(Box::new),
    }
}

/// Returns the signed envelope of a request in the first epoch.
pub(crate) fn signed_request(
    request: OperatorAction,
    counter: u64,
    expires_at: UnixMillis,
    key: &SecretKey,
) -> Vec<u8> {
    let cluster = CLUSTER.committee().cluster();
    OperatorRequest { v: 1, cluster, epoch: Epoch::new(1), counter, expires_at, request }.sign(key).to_json()
}

/// Returns an agent's report about one target.
pub(crate) fn state_report(target: TargetId, observation: TargetObservation) -> StateReport {
    let cluster = CLUSTER.committee().cluster();
    StateReport { v: 1, cluster, at: observation.at, targets: [(target, observation)].into() }
}

/// Returns named examples of the operator actions that only their JSON reaches, and of a configuration
/// change.
pub(crate) fn example_actions() -> Vec<(&'static str, OperatorAction)> {
    let mut wanted = CLUSTER.genesis.clone();
    wanted.targets[1].plans_per_hour += 1;
    wanted.parameters.stale_after = wanted.parameters.stale_after.times(2);
    wanted.governance.proposals.approvals += 1;
    let agent = Digest::from_bytes(CLUSTER.agents[1].public().to_bytes());
    let drill =
        json!({"replicas": ["r1"], "trouble": {"kind": "delay_links", "by_ms": 100}, "lasts_ms": 5_000});
    let slots = |slots: u32| json!({"kind": "slots", "slots": slots});
    let change =
        json!({"target": "pool", "from": slots(8), "to": slots(9), "reason": "load", "hold": 60_000});
    let actions = [
        ("agents", json!({"kind": "change_agents", "targets": ["pool"], "bind": agent})),
        ("drill", json!({"kind": "conduct", "motion": {"kind": "drill", "drill": drill}})),
        ("suspend", json!({"kind": "suspend", "keyid": CLUSTER.operators[0].public().id()})),
        (
            "timed-stop",
            json!({"kind": "stop_with_details", "targets": ["pool"], "mode": "hold",
                "reason": "repair", "lasts": 20_000}),
        ),
        ("propose", json!({"kind": "proposal", "action": {"submit": change}})),
        ("disable", json!({"kind": "proposal", "action": {"disable": {"proposer": "assistant"}}})),
        ("relearn", json!({"kind": "relearn", "targets": ["workers"]})),
    ];
    let parsed =
        actions.map(|(name, json)| (name, serde_json::from_value(json).expect("the action is valid")));
    parsed.into_iter().chain([("change", change_request(&CLUSTER.genesis, &wanted))]).collect()
}

#[cfg(test)]
mod tests {
    use super::{CLUSTER, FuzzScript, LogGenerator};
    use crate::seeds::{Seed, all_seeds, find_seed};
    use quorate_documents::plan::PlanReason;
    use quorate_knowledge::{
        fold::ReplicatedState,
        log::{change::FoldChange, command::SharedBody},
    };

    /// Runs a seed of the `fold` target, and returns the final state and all changes.
    fn run_seed(seeds: &[Seed], seed: &str) -> (ReplicatedState, Vec<FoldChange>) {
        let mut script = FuzzScript::new(find_seed(seeds, "fold", seed));
        let (mut log, mut state, mut changes) = (LogGenerator::new(), CLUSTER.initial_state(), Vec::new());
        while !script.is_exhausted() {
            for command in log.generate_commands(&mut script, &state) {
                let applied = state.apply(&command.head, &SharedBody::new(&command.body));
                applied.changes.iter().for_each(|change| log.record_change(change));
                changes.extend(applied.changes);
            }
        }
        (state, changes)
    }

    #[test]
    fn the_fold_seeds_log_plans_for_every_target_and_collect_approvals() {
        let seeds = all_seeds();
        for (seed, target, reason) in [
            ("approved-plan", "dag", PlanReason::Threshold),
            ("capacity-plan", "workers", PlanReason::Capacity),
            ("fallback-plan", "tasks", PlanReason::Fallback),
            ("rollback-plan", "pool", PlanReason::Rollback),
            ("proposal-plan", "pool", PlanReason::Proposal),
        ] {
            let (_, changes) = run_seed(&seeds, seed);
            let is_wanted = |change: &FoldChange| {
                let FoldChange::PlanLogged(plan) = change else { return false };
                (plan.document().target.as_str(), plan.document().reason) == (target, reason)
            };
            assert!(changes.iter().any(is_wanted), "{seed}: {changes:?}");
        }
        let (state, changes) = run_seed(&seeds, "approved-plan");
        let approvals = state.operator_state().target(0).and_then(|dag| dag.plan_approvals());
        assert_eq!(approvals.map(|approvals| approvals.approver_keys().count()), Some(2), "{changes:?}");
    }

    /// A script that is off by one byte still runs, but no longer reaches the state that it was written for.
    #[test]
    fn the_fold_seeds_reach_the_changes_that_they_are_written_for() {
        let seeds = all_seeds();
        let reaches = |seed: &str, is_wanted: fn(&FoldChange) -> bool| {
            let (_, changes) = run_seed(&seeds, seed);
            assert!(changes.iter().any(is_wanted), "{seed}: {changes:?}");
        };
        reaches("busy", |change| matches!(change, FoldChange::ReceiptLogged { .. }));
        reaches("next-root", |change| matches!(change, FoldChange::EpochEnded(_)));
        for seed in ["change", "mutated-genesis", "members"] {
            reaches(seed, |change| matches!(change, FoldChange::PoliciesChanged(_)));
        }
        reaches("combined", |change| {
            let FoldChange::WindowClosed(closed) = change else { return false };
            closed.readings.iter().filter(|reading| reading.value().is_some()).count() > 5
        });
        for seed in ["observed", "proposal", "propose"] {
            reaches(seed, |change| matches!(change, FoldChange::Target { .. }));
        }
        for seed in ["agents", "disable", "relearn", "suspend", "timed-stop"] {
            reaches(seed, |change| matches!(change, FoldChange::OperatorRequestLogged { .. }));
        }
    }
}
