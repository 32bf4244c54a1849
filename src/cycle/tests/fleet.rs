//! Tests with many targets, each with a separate policy, that all need a plan in the same window.

use super::{
    CollectedOutputs, CycleTestCluster, FIRST_WINDOW, WINDOW, cycle_for_genesis, genesis,
    summary_with_backlog,
};
use quorate_documents::{
    genesis::Genesis,
    head::Head,
    policy::{ForEach, Policy, PolicyAction, Target},
    rules::Rules,
};
use quorate_knowledge::log::change::FoldChange;
use quorate_types::{CycleNumber, Millis, ReplicaIndex, TargetId, WindowIndex};

pub(super) fn fleet_genesis(rules: Rules, size: usize) -> Genesis {
    let one = genesis();
    let id = |nth: usize| TargetId::new(format!("pool/{nth:04}")).expect("a valid name");
    let target = |nth| Target { id: id(nth), ..one.targets[0].clone() };
    let policy = |nth| {
        let action = one.policies[0].action.clone().map(|action| PolicyAction { target: id(nth), ..action });
        Policy { name: format!("backlog-{nth}"), action, ..one.policies[0].clone() }
    };
    Genesis {
        rules,
        targets: (0..size).map(target).collect(),
        policies: (0..size).map(policy).collect(),
        ..genesis()
    }
}

/// Triggers a plan for every target and commits all plans in one block. Returns the heads before and after
/// that block.
fn heads_before_and_after_plans(genesis: &Genesis) -> (Vec<Head>, Vec<Head>) {
    let mut cluster = CycleTestCluster::from_genesis(genesis);
    let heads = |cluster: &mut CycleTestCluster| -> Vec<Head> {
        cluster.deliver_endorsements(&[0, 1, 2]);
        cluster.outputs[0].certified_heads.drain(..).map(|head| head.document().clone()).collect()
    };
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    heads(&mut cluster);
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    let before = heads(&mut cluster);
    cluster.cycles[0]
        .run_periodic_work(WindowIndex::new(FIRST_WINDOW + 1).end_time(WINDOW).plus(Millis::from_secs(9)));
    cluster.collect_outputs(0);
    cluster.outputs[1..].iter_mut().for_each(|output| output.submitted.clear());
    cluster.commit_submitted_commands();
    for output in &cluster.outputs {
        let logged = output.changes.iter().filter(|change| matches!(change, FoldChange::PlanLogged(_)));
        assert_eq!((logged.count(), output.alarms.as_slice()), (genesis.targets.len(), &[][..]));
    }
    (before, heads(&mut cluster))
}

#[test]
fn each_plan_in_a_block_increments_the_head_number_and_only_the_newest_head_is_signed() {
    let mut template = genesis().policies.remove(0);
    template.for_each = Some(Box::new(ForEach { target: "pool/*".to_owned(), except: [].into() }));
    template.action.as_mut().expect("it acts").target =
        TargetId::new(ForEach::OWN_TARGET).expect("a valid name");
    // Three shards, with more plans than the capacity used for a small cluster.
    let genesis = fleet_genesis(Rules::Two, 520).with_policies(&[template]).expect("it fits");
    let (before, after) = heads_before_and_after_plans(&genesis);
    assert_eq!((before.len(), after.len()), (3, 3));
    for (before, after) in before.iter().zip(&after) {
        assert_eq!(after.number.number(), before.number.number() + before.targets.len() as u64);
        assert_eq!(
            after.targets.iter().filter(|line| line.seq > CycleNumber::ZERO).count(),
            before.targets.len()
        );
    }
}

#[test]
fn under_rules_1_every_plan_gets_a_separate_head() {
    let (_, after) = heads_before_and_after_plans(&fleet_genesis(Rules::One, 3));
    assert_eq!(after.iter().map(|head| head.log_size).collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn an_overloaded_replica_raises_no_alarm_when_its_peers_endorse_a_plan_that_it_skips() {
    let size = 2;
    let genesis = fleet_genesis(genesis().rules, size);
    let mut cluster = CycleTestCluster::from_genesis(&genesis);
    let mut behind = cycle_for_genesis(&genesis, &cluster.committee, 3);
    behind.repeat_limit = Some(1);
    for (window, backlog) in [(FIRST_WINDOW, 2), (FIRST_WINDOW + 1, 37)] {
        cluster.commit_reports(window, |_| summary_with_backlog(backlog));
        behind.commit(cluster.newest.as_ref().expect("a block was committed"));
    }
    // These endorsements are lost, so the next window repeats the plans.
    for output in &mut cluster.outputs {
        output.endorsements.clear();
    }
    cluster.commit_reports(FIRST_WINDOW + 2, |_| summary_with_backlog(37));
    // One peer's endorsements arrive before the block, and the other's after it. A quorum needs both.
    for (peer, output) in (0..2).zip(&cluster.outputs) {
        for endorsement in output.endorsements.clone() {
            behind.receive_endorsement(ReplicaIndex::new(peer), endorsement).expect("it is honest");
        }
        if peer == 0 {
            behind.commit(cluster.newest.as_ref().expect("a block was committed"));
        }
    }
    cluster.cycles[3] = behind;
    cluster.outputs[3] = CollectedOutputs::default();
    cluster.collect_outputs(3);
    let output = &cluster.outputs[3];
    assert_eq!(output.plans.len(), 2 * size);
    assert_eq!(output.certified_plans.len(), size - 1);
    assert_eq!(output.alarms, []);
}
