//! Tests for removing and adding targets (rules FOLD-F8 and FOLD-F9).

use super::{
    operators::{OPERATOR_ANA, OPERATOR_BEA, resume, stop},
    policies::policy_change_request,
    targets::change_targets,
    *,
};
use crate::operator_request::OperatorAction;
use quorate_documents::{fixtures::operator_keys, head::SHARD_TARGETS};

impl FoldHarness {
    fn submit_with_next_counter(&mut self, operator: usize, request: OperatorAction) -> AppliedChanges {
        let counter =
            self.state.operator_state().request_counter(operator_keys()[operator].public().id()) + 1;
        self.submit_and_expect_ok(operator, counter, request)
    }

    /// Replaces the cluster's targets with the target `dag` and one pool for each of `names`, using
    /// signatures from both owners. The policy for the target named `pool` is kept only if `names` includes
    /// it.
    fn set_pools(&mut self, names: &[impl AsRef<str>]) {
        let Genesis { targets, policies, .. } = genesis();
        let pools = names.iter().map(|name| Target { id: target_id(name.as_ref()), ..targets[1].clone() });
        let mut request =
            change_targets(&self.state, |wanted| *wanted = pools.chain([targets[0].clone()]).collect());
        let has_pool = names.iter().any(|name| name.as_ref() == "pool");
        let with_policies = policy_change_request(&self.state, &policies[usize::from(!has_pool)..]);
        if let (
            OperatorAction::ChangePolicies { policies, .. },
            OperatorAction::ChangePolicies { policies: wanted, .. },
        ) = (&mut request, with_policies)
        {
            *policies = wanted;
        }
        self.submit_with_next_counter(OPERATOR_ANA, request.clone());
        self.submit_with_next_counter(OPERATOR_BEA, request);
    }
}

#[test]
fn repeatedly_replacing_targets_neither_grows_the_state_nor_restarts_head_numbers() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let (mut sizes, mut numbers) = (Vec::new(), BTreeMap::new());
    let count = SHARD_TARGETS / 2 + 1;
    for round in 0..6 {
        let names: Vec<String> = (0..count).map(|number| format!("p{round}-{number:03}")).collect();
        replicas.set_pools(&names);
        for head in
            derived_heads(&replicas.submit_with_next_counter(OPERATOR_ANA, stop(&[&names[count - 1]])))
        {
            assert!(numbers.insert(head.shard, head.number) < Some(head.number));
        }
        // A removed target would keep its stop.
        replicas.submit_with_next_counter(OPERATOR_ANA, resume(&[&names[count - 1]]));
        sizes.push(borsh::object_length(&replicas.state).expect("in memory"));
    }
    assert_eq!((replicas.state.genesis().targets.len(), numbers.len()), (1 + 2 * count, 2));
    assert_eq!(sizes[2..4], sizes[4..]);
    let bytes = borsh::to_vec(&replicas.state).expect("in memory");
    let restored =
        FoldHarness::new(4).state.decode_state(&mut &bytes[..]).expect("the encoded state is valid");
    assert_eq!(restored.state_digest(), replicas.state.state_digest());
}

#[test]
fn rules_version_2_never_gives_a_removed_targets_index_to_another_target() {
    let mut replicas = FoldHarness::with_genesis(4, Genesis { rules: Rules::Two, ..genesis() });
    ["a", "b", "c"].into_iter().for_each(|name| replicas.set_pools(&[name]));
    assert_eq!(replicas.state.genesis().targets.len(), 5);
}

#[test]
fn old_plans_and_receipts_are_refused_after_a_removed_target_is_added_again() {
    // The target returns to its old slot, to a new slot, and to another target's slot.
    let rows: [(&[&[&str]], usize, u64); 3] = [
        (&[&[], &["pool"]], 1, 5),
        (&[&[], &["a"], &["a", "pool"]], 2, 0),
        (&[&["a"], &["b"], &["pool"]], 2, 0),
    ];
    for (changes, slot, counter) in rows {
        let mut replicas = FoldHarness::with_agreed_time(4);
        replicas.run_until_cycle(1);
        let old = plan(&replicas.state, 1, Digest::ZERO, 1012);
        assert_eq!(plan_refusal(&replicas.log_plan(&old)), None);
        replicas.submit_receipt(&receipt(&old, 5));
        changes.iter().for_each(|names| replicas.set_pools(names));

        assert_eq!(replicas.state.genesis().target_index(&old.target), Some(slot));
        assert_eq!(replicas.state.newest_plans().count(), 0);
        let permit = replicas.state.operator_state().target(slot).expect("the target exists");
        assert_eq!(
            (permit.mode(), permit.receipt_counter(agent_secret_key().public().id())),
            (Mode::Act, counter)
        );
        assert_eq!(plan_refusal(&replicas.log_plan(&old)), Some(&PlanRefusal::BeforeResume));

        let new = plan(&replicas.state, 2, Digest::ZERO, 1012);
        assert_eq!(plan_refusal(&replicas.log_plan(&new)), None);
        let mut is_logged = |receipt| {
            matches!(replicas.submit_receipt(&receipt).changes[0], FoldChange::ReceiptLogged { .. })
        };
        assert_eq!(
            [receipt(&old, 5), receipt(&old, 6), receipt(&new, 6)].map(&mut is_logged),
            [false, false, true]
        );
    }
}
