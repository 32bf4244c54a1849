//! Tests of policy changes while a symptom is active.

use super::{CycleTestCluster, FIRST_WINDOW, cycle_for_genesis, genesis, summary_with_backlog};
use quorate_documents::{
    fixtures::{operator_keys, policy_without_action},
    genesis::{Genesis, policies_digest},
    plan::DesiredState,
    policy::{ActionKind as Doing, Condition, Policy},
};
use quorate_knowledge::{
    log::{change::FoldChange, command::ControlCommand},
    operator_request::{OperatorAction, OperatorRequest, policy_list::PolicyList},
};
use quorate_types::{Digest, Millis, UnixMillis};

/// Returns a genesis whose policy fires only after the backlog has been over its threshold for two windows.
fn two_window_hold_genesis() -> Genesis {
    let mut genesis = genesis();
    let Condition::Threshold { hold, .. } = &mut genesis.policies[0].condition else { panic!("a threshold") };
    *hold = Millis::from_secs(20);
    genesis
}

impl CycleTestCluster {
    /// Makes operators of two owners sign a change to these policies, and commits both requests.
    fn change_policies(&mut self, counter: u64, wanted: &[Policy]) {
        let in_force = self.cycles[1].state().genesis().policies.clone();
        let policies = PolicyList::from_difference(&in_force, wanted);
        for key in &operator_keys()[..2] {
            let request = OperatorRequest {
                v: 1,
                cluster: self.committee.cluster(),
                epoch: self.committee.epoch(),
                counter,
                expires_at: UnixMillis::new(4_000_000_000_000),
                request: OperatorAction::ChangePolicies {
                    in_force: policies_digest(&in_force),
                    policies: policies.clone(),
                    targets: None,
                    sources: None,
                    times: None,
                },
            };
            let envelope = request.sign(key).to_json();
            self.outputs[0].submitted.push(ControlCommand::OperatorRequest { envelope }.encode());
        }
        self.commit_submitted_commands();
        let reported = |change: &FoldChange| matches!(change, FoldChange::PoliciesChanged(change) if change.after == wanted);
        assert!(self.outputs.iter().all(|output| output.changes.iter().any(reported)));
    }
}

#[test]
fn a_symptom_persists_when_its_policy_is_reordered_and_restarts_when_it_is_edited() {
    let mut cluster = CycleTestCluster::from_genesis(&two_window_hold_genesis());
    assert_eq!(cluster.run_window(FIRST_WINDOW, &summary_with_backlog(2)), None);
    assert_eq!(cluster.run_window(FIRST_WINDOW + 1, &summary_with_backlog(37)), None);
    let kept = two_window_hold_genesis().policies[0].clone();
    cluster.change_policies(1, &[policy_without_action("waiting"), kept.clone()]);
    // A replica restored from a snapshot uses the current policies, even though it was created with different
    // ones.
    let mut joined = cycle_for_genesis(&two_window_hold_genesis(), &cluster.committee, 0);
    joined.install(&cluster.cycles[1].snapshot()).expect("it is this cluster's");
    assert_eq!(joined.snapshot_root_digest(), cluster.cycles[1].snapshot_root_digest());
    cluster.cycles[0] = joined;
    assert_eq!(cluster.run_window(FIRST_WINDOW + 2, &summary_with_backlog(37)), None);
    let plan = cluster
        .run_window(FIRST_WINDOW + 3, &summary_with_backlog(37))
        .expect("it has lasted for two windows");
    assert_eq!((plan.policy, plan.desired), (Digest::of_value(&kept), DesiredState::Slots { slots: 6 }));

    let mut changed = kept;
    let Condition::Threshold { hold, .. } = &mut changed.condition else { panic!("a threshold") };
    *hold = Millis::from_secs(10);
    changed.action.as_mut().expect("it acts").change = Doing::AddSlots(1);
    cluster.change_policies(2, std::slice::from_ref(&changed));
    let later: Vec<_> = (FIRST_WINDOW + 4..FIRST_WINDOW + 14)
        .filter_map(|index| Some((index, cluster.run_window(index, &summary_with_backlog(37))?)))
        .collect();
    let (index, plan) = later.first().expect("the cooldown is over within ten windows");
    assert_eq!(plan.policy, Digest::of_value(&changed));
    assert!(*index > FIRST_WINDOW + 8, "plans from before the change count towards the cooldown: {index}");
}

#[test]
fn a_certified_plan_is_not_logged_if_its_policy_was_removed() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    cluster.deliver_endorsements(&[0, 1, 2, 3]);
    assert!(cluster.outputs.iter().all(|output| output.certified_plans.len() == 1));
    // Hold back the submitted certificates so that the policy change is committed first.
    let certificates: Vec<_> =
        cluster.outputs.iter_mut().map(|output| std::mem::take(&mut output.submitted)).collect();
    cluster.change_policies(1, &[policy_without_action("waiting")]);
    for (output, submitted) in cluster.outputs.iter_mut().zip(certificates) {
        output.submitted.extend(submitted);
    }
    let late = UnixMillis::new((FIRST_WINDOW + 2) * 10_000 + 4_000);
    for index in 0..4 {
        cluster.cycles[index].run_periodic_work(late);
        cluster.collect_outputs(index);
    }
    cluster.commit_submitted_commands();
    for output in &cluster.outputs {
        let count =
            |wanted: fn(&FoldChange) -> bool| output.changes.iter().filter(|change| wanted(change)).count();
        assert_eq!(count(|change| matches!(change, FoldChange::PlanLogged(_))), 0);
        assert!(count(|change| matches!(change, FoldChange::PlanRefused { .. })) > 0);
    }
}
