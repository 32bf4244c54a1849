//! Tests for changing the limits of targets and for adding targets (rules FOLD-O17, FOLD-O18 and FOLD-F5).

use super::{
    operators::{OPERATOR_BOB, operator_refusal},
    policies::policy_change_request,
    *,
};
use crate::{
    fold::TargetControls,
    log::refusal::OperatorRefusal,
    operator_request::{
        OperatorAction, source_owners::SourceChange, target_list::TargetChange, times_change::TimingChange,
    },
};
use quorate_documents::{
    policy::BoundSource,
    root::{Operator, Operators},
};

const OPERATOR_ANA: usize = 0;
const OPERATOR_BEA: usize = 1;

/// Returns a request that applies `edit` to the current targets and leaves the policies unchanged.
pub(super) fn change_targets(state: &ReplicatedState, edit: impl FnOnce(&mut Vec<Target>)) -> OperatorAction {
    let Genesis { targets: before, policies, .. } = state.genesis();
    let mut wanted = before.clone();
    edit(&mut wanted);
    let changed = TargetChange::from_difference(before, &wanted).expect("something differs");
    let mut request = policy_change_request(state, policies);
    if let OperatorAction::ChangePolicies { targets: change, .. } = &mut request {
        *change = Some(changed);
    }
    request
}

fn set_max_slots(most: u32) -> impl Fn(&mut Vec<Target>) {
    move |targets| targets[1].kind = TargetKind::Pool { initial: 8, min: 1, max: most, max_step: 16 }
}

fn add_target(name: &'static str, owner: &'static str) -> impl Fn(&mut Vec<Target>) {
    move |targets| {
        let kind = TargetKind::Switch { initially_paused: false };
        targets.push(Target { id: target_id(name), kind, owner: owner.to_owned(), ..targets[0].clone() });
    }
}

fn max_slots(replicas: &FoldHarness) -> u32 {
    let TargetKind::Pool { max, .. } = replicas.state.genesis().targets[1].kind else { panic!("a pool") };
    max
}

/// Checks rule FOLD-O18.
#[test]
fn an_owner_can_narrow_its_targets_limits_alone_but_widening_needs_more_owners() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let narrower = change_targets(&replicas.state, set_max_slots(32));
    assert_eq!(operator_refusal(&replicas.submit_request(OPERATOR_BEA, 1, narrower.clone())), None);
    assert_eq!(max_slots(&replicas), 64, "the pool does not belong to Bea's owner");
    let policies = &replicas.state.genesis().policies[1..];
    let fewer = policy_change_request(&replicas.state, policies);
    replicas.submit_request(OPERATOR_BEA, 2, fewer.clone());
    replicas.submit_request(OPERATOR_ANA, 1, narrower);
    assert_eq!(max_slots(&replicas), 32);
    assert!(
        replicas.state.operator_state().policies().latest_adoption().is_none(),
        "Ana's request did not change the policies"
    );
    assert_eq!(
        replicas.state.operator_state().policies().pending_signatures().count(),
        1,
        "Ana's request does not drop Bea's pending signature"
    );
    let wider = change_targets(&replicas.state, set_max_slots(99));
    replicas.submit_request(OPERATOR_ANA, 2, wider.clone());
    assert_eq!(max_slots(&replicas), 32, "only one of two owners has signed");
    replicas.submit_request(OPERATOR_BEA, 3, wider);
    assert_eq!(max_slots(&replicas), 99);
}

/// Checks rule FOLD-O17.
#[test]
fn an_operators_signature_counts_only_for_the_exact_target_change_that_was_signed() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let more_plans = |targets: &mut Vec<Target>| targets[0].plans_per_hour += 1;
    let both = |targets: &mut Vec<Target>| {
        more_plans(targets);
        set_max_slots(99)(targets);
    };
    let before = replicas.state.genesis().targets[0].plans_per_hour;
    let [wider, narrower] =
        [change_targets(&replicas.state, both), change_targets(&replicas.state, set_max_slots(32))];
    replicas.submit_request(OPERATOR_BEA, 1, wider);
    replicas.submit_request(OPERATOR_ANA, 1, narrower);
    let wider = change_targets(&replicas.state, both);
    replicas.submit_request(OPERATOR_ANA, 2, wider);
    assert_eq!(max_slots(&replicas), 32, "Bea signed a change from 64 to 99, not from 32 to 99");

    let [other, narrower] =
        [change_targets(&replicas.state, more_plans), change_targets(&replicas.state, set_max_slots(16))];
    replicas.submit_request(OPERATOR_BEA, 2, other.clone());
    replicas.submit_request(OPERATOR_ANA, 3, narrower);
    replicas.submit_request(OPERATOR_ANA, 4, other);
    assert_eq!(replicas.state.genesis().targets[0].plans_per_hour, before + 1);
}

/// Checks rule FOLD-O18.
#[test]
fn other_owners_cannot_widen_a_targets_limits_without_its_owner() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let acting_for = |operator: &Operator| {
        let owner = if operator.name == "bob" { "owner-2" } else { &operator.owner };
        Operator { owner: owner.to_owned(), ..operator.clone() }
    };
    let operators: Vec<Operator> = operators().iter().map(|(_, operator)| acting_for(operator)).collect();
    let operators = Operators::new(operators, &[], 2);
    let committee = replicas.state.committee().clone();
    replicas.state = ReplicatedState::new(genesis(), committee, operators).expect("the genesis is checked");
    replicas.submit_all_clocks(START_SECS);
    let wider = change_targets(&replicas.state, set_max_slots(99));
    for other in [OPERATOR_BEA, OPERATOR_BOB] {
        assert_eq!(operator_refusal(&replicas.submit_request(other, 1, wider.clone())), None);
        assert_eq!(max_slots(&replicas), 64, "the pool's owner has not signed");
    }
    replicas.submit_request(OPERATOR_ANA, 1, wider);
    assert_eq!(max_slots(&replicas), 99);
}

/// Checks rule FOLD-F7.
#[test]
fn a_removed_target_leaves_its_index_unused_and_regains_it_when_added_again() {
    let under_rules_2 = || FoldHarness::with_genesis(4, Genesis { rules: Rules::Two, ..genesis() });
    let mut replicas = under_rules_2();
    replicas.submit_all_clocks(START_SECS);
    let closed = replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let first = plan(&replicas.state, 1, Digest::ZERO, 1012);
    assert_eq!(plan_refusal(&replicas.log_plan(&first)), None);
    let is_other = |target: &Target| target.id.as_str() != "pool";
    let without = change_targets(&replicas.state, |targets| targets.retain(is_other));
    let why = operator_refusal(&replicas.submit_request(OPERATOR_ANA, 1, without))
        .expect("a policy still acts on the target")
        .to_string();
    assert!(why.contains("there is no target pool"), "{why}");
    let policies: Vec<Policy> = replicas.state.genesis().policies[1..].to_vec();
    let mut without = policy_change_request(&replicas.state, &policies);
    let remaining: Vec<Target> =
        replicas.state.genesis().targets.iter().filter(|target| is_other(target)).cloned().collect();
    if let OperatorAction::ChangePolicies { targets, .. } = &mut without {
        *targets = TargetChange::from_difference(&replicas.state.genesis().targets, &remaining);
    }
    replicas.submit_request(OPERATOR_BEA, 1, without.clone());
    replicas.submit_request(OPERATOR_ANA, 2, without);
    assert!(!replicas.state.snapshot(&closed).targets.contains_key(&target_id("pool")));
    let why = operator_refusal(&replicas.submit_request(OPERATOR_ANA, 3, operators::stop(&["pool"])));
    assert_eq!(why, Some(OperatorRefusal::UnknownTarget(target_id("pool"))));
    let reported = replicas.submit_request(OPERATOR_ANA, 4, operators::stop(&["dag"]));
    let lines: Vec<&str> =
        derived_heads(&reported)[0].targets.iter().map(|line| line.target.as_str()).collect();
    assert_eq!(lines, ["dag"]);
    let bytes = borsh::to_vec(&replicas.state).expect("in memory");
    let restored = under_rules_2().state.decode_state(&mut &bytes[..]).expect("the encoded state is valid");
    assert_eq!(restored.state_digest(), replicas.state.state_digest());

    let back = change_targets(&replicas.state, |targets| targets[1] = genesis().targets[1].clone());
    replicas.submit_request(OPERATOR_ANA, 5, back.clone());
    replicas.submit_request(OPERATOR_BEA, 2, back);
    let index = replicas.state.genesis().target_index(&target_id("pool"));
    assert_eq!(index, Some(1), "the target regains its slot");
    assert_eq!(
        replicas.state.newest_seq(&target_id("pool")),
        Some(first.seq),
        "sequence numbers never decrease"
    );
    assert_eq!(replicas.state.operator_state().target(1).map(TargetControls::mode), Some(Mode::Hold));
}

/// Checks rules FOLD-O17 and FOLD-O18.
#[test]
fn a_source_gets_another_owner_once_both_owners_have_signed() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let bound = |owner: &str| {
        vec![BoundSource { id: SourceId::new("airflow").expect("a valid name"), owner: owner.to_owned() }]
    };
    let to = |state: &ReplicatedState, owner: &str| {
        let mut request = policy_change_request(state, &state.genesis().policies);
        if let OperatorAction::ChangePolicies { sources, .. } = &mut request {
            *sources = SourceChange::from_difference(&state.genesis().sources, &bound(owner)).map(Box::new);
        }
        request
    };
    let request = to(&replicas.state, "owner-1");
    replicas.submit_request(OPERATOR_BEA, 1, request.clone());
    assert!(replicas.state.genesis().sources.is_empty(), "the change needs two owners");
    replicas.submit_request(OPERATOR_ANA, 1, request);
    assert_eq!(replicas.state.genesis().sources, bound("owner-1"));
    let why = operator_refusal(&replicas.submit_request(OPERATOR_ANA, 2, to(&replicas.state, "nobody")))
        .expect("no operator acts for that owner");
    assert!(matches!(why, OperatorRefusal::BadSources(_)), "{why}");
}

/// Checks rule FOLD-O17.
#[test]
fn timings_can_change_except_the_window_and_checkpoint_interval() {
    type ParametersEdit = fn(&mut Parameters);
    let mut replicas = FoldHarness::with_agreed_time(4);
    let to = |state: &ReplicatedState, edit: ParametersEdit| {
        let mut after = state.genesis().parameters;
        edit(&mut after);
        let mut request = policy_change_request(state, &state.genesis().policies);
        if let OperatorAction::ChangePolicies { times, .. } = &mut request {
            *times = TimingChange::from_difference(&state.genesis().parameters, &after).map(Box::new);
        }
        request
    };
    let refusals: [(ParametersEdit, &str); 3] = [
        (|times| times.window = Millis::from_secs(20), "can be changed only by a new root"),
        (|times| times.checkpoint_interval += 1, "can be changed only by a new root"),
        (|times| times.settle = Millis::from_secs(99), "deadline must be at least"),
    ];
    for ((edit, expected), counter) in refusals.into_iter().zip(1..) {
        let why =
            operator_refusal(&replicas.submit_request(OPERATOR_ANA, counter, to(&replicas.state, edit)))
                .expect(expected)
                .to_string();
        assert!(why.contains(expected), "{why}");
    }
    let request = to(&replicas.state, |times| times.stale_after = Millis::from_secs(60));
    replicas.submit_request(OPERATOR_ANA, 9, request.clone());
    replicas.submit_request(OPERATOR_BEA, 1, request);
    assert_eq!(replicas.state.genesis().parameters.stale_after, Millis::from_secs(60));
}

/// Checks rule FOLD-F6.
#[test]
fn a_plan_made_under_the_old_limits_is_refused() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let decided = plan(&replicas.state, 1, Digest::ZERO, 1012);
    let narrower = change_targets(&replicas.state, set_max_slots(32));
    replicas.submit_request(OPERATOR_ANA, 1, narrower);
    assert_eq!(plan_refusal(&replicas.log_plan(&decided)), Some(&PlanRefusal::OtherLimits));
    let within = Plan { limits: Limits::Slots { min: 1, max: 32, max_step: 16 }, ..decided };
    assert_eq!(plan_refusal(&replicas.log_plan(&within)), None);
}

/// Checks rules FOLD-F5 and FOLD-H1.
#[test]
fn a_new_target_is_appended_and_is_planned_for_from_the_next_window() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let request = change_targets(&replicas.state, add_target("another", "owner-1"));
    replicas.submit_request(OPERATOR_ANA, 1, request.clone());
    let applied = replicas.submit_request(OPERATOR_BEA, 1, request);
    let reported = applied.changes.iter().find_map(|change| {
        let FoldChange::PoliciesChanged(change) = change else { return None };
        Some(&change.targets[..])
    });
    assert_eq!(reported, Some(&[target_id("another")][..]));
    let closed = replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 1)]));
    assert!(replicas.state.snapshot(&closed).targets.contains_key(&target_id("another")));
    replicas.submit_request(OPERATOR_BEA, 2, operators::stop(&["another"]));
    let head = replicas.submit_request(OPERATOR_BEA, 3, operators::stop(&["another"]));
    let head = head.changes.iter().find_map(|change| {
        let FoldChange::HeadDerived(head) = change else { return None };
        Some(&head.targets)
    });
    let lines: Vec<&str> =
        head.expect("a stop produces a head").iter().map(|line| line.target.as_str()).collect();
    assert_eq!(lines, ["dag", "pool", "another"]);
    // A replica that restores the state from its peers also has the new target.
    let bytes = borsh::to_vec(&replicas.state).expect("in memory");
    let restored =
        FoldHarness::new(4).state.decode_state(&mut &bytes[..]).expect("the encoded state is valid");
    assert_eq!(
        (restored.state_digest(), restored.genesis()),
        (replicas.state.state_digest(), replicas.state.genesis())
    );
}

/// Checks rule FOLD-O17.
#[test]
fn invalid_targets_are_refused_with_a_reason() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let state = replicas.state.clone();
    let mut outdated = change_targets(&state, set_max_slots(99));
    if let OperatorAction::ChangePolicies { targets: Some(change), .. } = &mut outdated {
        change.before = Digest::ZERO;
    }
    let with_small_steps = |targets: &mut Vec<Target>| {
        targets[1].kind = TargetKind::Pool { initial: 8, min: 1, max: 64, max_step: 2 };
    };
    let taken = |targets: &mut Vec<Target>| {
        add_target("another", "owner-0")(targets);
        targets[2].agent = SecretKey::from_seed(&[1; 32]).public();
    };
    let rows = [
        (outdated, "sign it again"),
        (change_targets(&state, set_max_slots(2)), "min <= initial <= max"),
        (change_targets(&state, with_small_steps), "one plan may move pool by at most 2"),
        (change_targets(&state, add_target("another", "nobody")), "no operator acts for its owner"),
        (change_targets(&state, taken), "uses a replica, owner or operator key"),
        (change_targets(&state, |targets| targets[0].owner = "owner-0".to_owned()), "not the kind"),
    ];
    for ((request, expected), counter) in rows.into_iter().zip(1..) {
        let why = operator_refusal(&replicas.submit_request(OPERATOR_ANA, counter, request))
            .expect(expected)
            .to_string();
        assert!(why.contains(expected), "{why}");
    }
    assert_eq!(replicas.state.genesis(), state.genesis());

    let mut first = FoldHarness::with_genesis(4, Genesis { rules: Rules::One, ..genesis() });
    first.submit_all_clocks(START_SECS);
    let request = change_targets(&first.state, set_max_slots(32));
    let why = operator_refusal(&first.submit_request(OPERATOR_ANA, 1, request))
        .expect("earlier releases do not support target changes");
    assert!(matches!(why, OperatorRefusal::NotVerified(_)), "{why}");
    assert_eq!(
        operator_refusal(&first.submit_request(OPERATOR_ANA, 1, operators::stop(&["pool"]))),
        None,
        "the refused request consumed no counter"
    );
}
