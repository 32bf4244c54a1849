//! Tests of PLAN-22 and I25, which limit how many targets may be changing at once.

use super::*;
use crate::PlanViolation;
use quorate_documents::policy::ForEach;

/// Returns a genesis with four pools and one policy each. `own` has each policy's limit on changing targets
/// and `cluster` has the cluster's, in thousandths.
fn genesis_with_four_pools(own: [Option<u32>; 4], cluster: u32) -> Genesis {
    let names = ["p0", "p1", "p2", "p3"];
    let mut genesis = genesis(
        names.map(|name| target(name, POOL)).to_vec(),
        names.map(|name| policy(name, name, ActionKind::AddSlots(1))).to_vec(),
    );
    genesis.parameters.changing_milli = cluster;
    for (policy, changing_milli) in genesis.policies.iter_mut().zip(own) {
        policy.action.as_mut().expect("it acts").controls.changing_milli = changing_milli;
    }
    genesis.check().expect("it is sound");
    genesis
}

/// A test case: its description, the policies' limits, the cluster's limit, the targets that are changing,
/// and the targets expected to get a plan.
type BlastRadiusCase = (&'static str, [Option<u32>; 4], u32, &'static [usize], &'static [usize]);

#[test]
fn no_more_targets_change_at_once_than_policy_and_cluster_allow() {
    let none = [None; 4];
    let rows: [BlastRadiusCase; 8] = [
        ("no bound", none, 1000, &[], &[0, 1, 2, 3]),
        ("half of them", none, 500, &[], &[0, 1]),
        ("half, with one already changing", none, 500, &[3], &[0, 3]),
        ("half, with two already changing", none, 500, &[1, 3], &[1, 3]),
        ("one target may always change", none, 1, &[], &[0]),
        ("but not while another is changing", none, 1, &[2], &[2]),
        ("a policy's own", [None, Some(250), None, None], 1000, &[], &[0, 2, 3]),
        ("never more than the cluster's", [Some(1000), Some(1000), None, None], 250, &[], &[0]),
    ];
    for (what, own, cluster, changing, expected) in rows {
        let genesis = genesis_with_four_pools(own, cluster);
        let mut snapshot = snapshot(&genesis);
        for (index, state) in snapshot.targets.values_mut().enumerate() {
            state.changing_until = changing.contains(&index).then_some(NOW);
        }
        let findings = ["p0", "p1", "p2", "p3"].map(|name| finding(name, Symptom::Threshold));
        let planned = plan(&snapshot, &findings);
        let reached: Vec<&str> = planned.plans.iter().map(|plan| plan.target.as_str()).collect();
        let expected: Vec<String> = expected.iter().map(|index| format!("p{index}")).collect();
        assert_eq!(reached, expected, "{what}");
        for decision in decisions(planned) {
            let held = matches!(decision, PolicyDecision::Held { why: HoldReason::TooManyChanging { .. } });
            assert!(held || matches!(decision, PolicyDecision::Fired { .. }), "{what}: {decision}");
        }
    }
}

#[test]
fn a_notification_neither_waits_for_nor_blocks_other_targets() {
    let mut genesis = genesis(
        vec![target("people", TargetKind::Notice), target("pool", POOL)],
        vec![
            policy("tells", "people", ActionKind::Notify),
            policy("backlog", "pool", ActionKind::AddSlots(1)),
        ],
    );
    genesis.parameters.changing_milli = 1;
    genesis.check().expect("it is sound");
    for changing_until in [None, Some(NOW)] {
        let mut snapshot = snapshot(&genesis);
        snapshot.targets.get_mut(&target_id("pool")).expect("it is there").changing_until = changing_until;
        let found = ["tells", "backlog"].map(|name| finding(name, Symptom::Threshold));
        let planned = plan(&snapshot, &found);
        assert_eq!(planned.plans.len(), 2, "{:?}", planned.report);
    }
}

#[test]
fn the_checker_enforces_the_blast_radius_except_for_rollbacks() {
    let genesis = genesis_with_four_pools([None; 4], 500);
    let quiet = snapshot(&genesis);
    let found = [finding("p0", Symptom::Threshold)];
    let planned = plan(&quiet, &found);
    let [made] = &planned.plans[..] else { panic!("one plan: {:?}", planned.report) };
    let busy = |others: usize| {
        let mut snapshot = quiet.clone();
        for state in snapshot.targets.values_mut().skip(1).take(others) {
            state.changing_until = Some(NOW);
        }
        snapshot
    };
    assert_eq!(check(made, &busy(1), &found), Ok(()));
    assert_eq!(check(made, &busy(2), &found), Err(vec![PlanViolation::BlastRadius]));
    let mut failed = busy(3);
    let state = failed.targets.get_mut(&target_id("p0")).expect("it is there");
    state.failed = Some(FailedPlan { policy: made.policy, made: slots_state(3), back: slots_state(2) });
    let planned = plan(&failed, &[]);
    assert_eq!(planned.plans.len(), 1, "{:?}", planned.report);
}

#[test]
fn planner_and_checker_apply_a_templates_limit_to_its_own_targets() {
    let mut template = policy("grow", ForEach::OWN_TARGET, ActionKind::AddSlots(1));
    template.for_each = Some(Box::new(ForEach { target: "p*".to_owned(), except: Default::default() }));
    template.action.as_mut().expect("it acts").controls.changing_milli = Some(500);
    let targets = ["a", "b", "c", "d", "p0", "p1", "p2", "p3"].map(|name| target(name, POOL));
    let genesis = genesis(targets.to_vec(), Vec::new()).with_policies(&[template]).expect("it fits");
    let findings = ["grow@p0", "grow@p1", "grow@p2"].map(|name| finding(name, Symptom::Threshold));
    let first = plan(&snapshot(&genesis), &findings).plans.remove(0);
    for (changing, expected) in [("", "p0 p1"), ("a b c d", "p0 p1"), ("p3", "p0"), ("p2 p3", "p2")] {
        let mut snapshot = snapshot(&genesis);
        for (target, state) in &mut snapshot.targets {
            state.changing_until = changing.contains(target.as_str()).then_some(NOW);
        }
        let reached: Vec<String> =
            plan(&snapshot, &findings).plans.iter().map(|plan| plan.target.to_string()).collect();
        assert_eq!(reached.join(" "), expected, "{changing}");
        let broken = check(&first, &snapshot, &findings).err();
        assert_eq!(broken, (expected == "p2").then(|| vec![PlanViolation::BlastRadius]), "{changing}");
    }
}
