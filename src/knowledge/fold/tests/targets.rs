//! Tests for changing the limits of targets and for adding targets (rules FOLD-O17, FOLD-O18 and FOLD-F5).

use super::{
    operators::{BOB, refused},
    policies::change,
    *,
};
use crate::{
    fold::Permit,
    log::refusal::OperatorRefusal,
    operator_request::{
        OperatorAction, source_owners::SourceChange, target_list::TargetChange, times_change::TimesChange,
    },
};
use quorate_documents::{
    policy::BoundSource,
    root::{Operator, Operators},
};

const ANA: usize = 0;
const BEA: usize = 1;

/// Returns a request that applies `edit` to the current targets and leaves the policies unchanged.
pub(super) fn change_targets(state: &State, edit: impl FnOnce(&mut Vec<Target>)) -> OperatorAction {
    let Genesis { targets: before, policies, .. } = state.genesis();
    let mut wanted = before.clone();
    edit(&mut wanted);
    let changed = TargetChange::between(before, &wanted).expect("something differs");
    let mut request = change(state, policies);
    if let OperatorAction::ChangePolicies { targets: change, .. } = &mut request {
        *change = Some(changed);
    }
    request
}

fn with_most_slots(most: u32) -> impl Fn(&mut Vec<Target>) {
    move |targets| targets[1].kind = TargetKind::Pool { initial: 8, min: 1, max: most, max_step: 16 }
}

fn add(name: &'static str, owner: &'static str) -> impl Fn(&mut Vec<Target>) {
    move |targets| {
        let kind = TargetKind::Switch { initially_paused: false };
        targets.push(Target { id: target_id(name), kind, owner: owner.to_owned(), ..targets[0].clone() });
    }
}

fn most_slots(replicas: &Replicas) -> u32 {
    let TargetKind::Pool { max, .. } = replicas.state.genesis().targets[1].kind else { panic!("a pool") };
    max
}

/// FOLD-O18.
#[test]
fn an_owner_alone_narrows_its_targets_and_nobody_widens_them_without_it() {
    let mut replicas = Replicas::begun(4);
    let narrower = change_targets(&replicas.state, with_most_slots(32));
    assert_eq!(refused(&replicas.ask(BEA, 1, narrower.clone())), None);
    assert_eq!(most_slots(&replicas), 64, "the pool does not belong to Bea's owner");
    let policies = &replicas.state.genesis().policies[1..];
    let fewer = change(&replicas.state, policies);
    replicas.ask(BEA, 2, fewer.clone());
    replicas.ask(ANA, 1, narrower);
    assert_eq!(most_slots(&replicas), 32);
    assert!(
        replicas.state.operations().policies().adopted().is_none(),
        "Ana's request did not change the policies"
    );
    assert_eq!(
        replicas.state.operations().policies().waiting().count(),
        1,
        "Ana's request does not drop Bea's pending signature"
    );
    let wider = change_targets(&replicas.state, with_most_slots(99));
    replicas.ask(ANA, 2, wider.clone());
    assert_eq!(most_slots(&replicas), 32, "only one of two owners has signed");
    replicas.ask(BEA, 3, wider);
    assert_eq!(most_slots(&replicas), 99);
}

/// FOLD-O17.
#[test]
fn a_signature_stands_for_the_step_that_its_signer_saw_whatever_else_changes() {
    let mut replicas = Replicas::begun(4);
    let more_plans = |targets: &mut Vec<Target>| targets[0].plans_per_hour += 1;
    let both = |targets: &mut Vec<Target>| {
        more_plans(targets);
        with_most_slots(99)(targets);
    };
    let before = replicas.state.genesis().targets[0].plans_per_hour;
    let [wider, narrower] =
        [change_targets(&replicas.state, both), change_targets(&replicas.state, with_most_slots(32))];
    replicas.ask(BEA, 1, wider);
    replicas.ask(ANA, 1, narrower);
    let wider = change_targets(&replicas.state, both);
    replicas.ask(ANA, 2, wider);
    assert_eq!(most_slots(&replicas), 32, "Bea signed a change from 64 to 99, not from 32 to 99");

    let [other, narrower] =
        [change_targets(&replicas.state, more_plans), change_targets(&replicas.state, with_most_slots(16))];
    replicas.ask(BEA, 2, other.clone());
    replicas.ask(ANA, 3, narrower);
    replicas.ask(ANA, 4, other);
    assert_eq!(replicas.state.genesis().targets[0].plans_per_hour, before + 1);
}

/// FOLD-O18.
#[test]
fn others_however_many_do_not_widen_a_target_without_its_owner() {
    let mut replicas = Replicas::begun(4);
    let acting_for = |operator: &Operator| {
        let owner = if operator.name == "bob" { "owner-2" } else { &operator.owner };
        Operator { owner: owner.to_owned(), ..operator.clone() }
    };
    let operators: Vec<Operator> = operators().iter().map(|(_, operator)| acting_for(operator)).collect();
    let operators = Operators::new(operators, &[], 2);
    let committee = replicas.state.committee().clone();
    replicas.state = State::new(genesis(), committee, operators).expect("the genesis is checked");
    replicas.all_tick(BEGIN);
    let wider = change_targets(&replicas.state, with_most_slots(99));
    for other in [BEA, BOB] {
        assert_eq!(refused(&replicas.ask(other, 1, wider.clone())), None);
        assert_eq!(most_slots(&replicas), 64, "the pool's owner has not signed");
    }
    replicas.ask(ANA, 1, wider);
    assert_eq!(most_slots(&replicas), 99);
}

/// FOLD-F7.
#[test]
fn a_target_that_was_removed_leaves_its_place_empty_and_has_it_back() {
    let under_rules_2 = || Replicas::with(4, Genesis { rules: Rules::Two, ..genesis() });
    let mut replicas = under_rules_2();
    replicas.all_tick(BEGIN);
    let closed = replicas.full_window(100, &summary(&[("queue", 200)]));
    let first = plan(&replicas.state, 1, Digest::ZERO, 1012);
    assert_eq!(plan_refusal(&replicas.log(&first)), None);
    let is_other = |target: &Target| target.id.as_str() != "pool";
    let without = change_targets(&replicas.state, |targets| targets.retain(is_other));
    let why = refused(&replicas.ask(ANA, 1, without)).expect("a policy still acts on the target").to_string();
    assert!(why.contains("there is no target pool"), "{why}");
    let policies: Vec<Policy> = replicas.state.genesis().policies[1..].to_vec();
    let mut without = change(&replicas.state, &policies);
    let remaining: Vec<Target> =
        replicas.state.genesis().targets.iter().filter(|target| is_other(target)).cloned().collect();
    if let OperatorAction::ChangePolicies { targets, .. } = &mut without {
        *targets = TargetChange::between(&replicas.state.genesis().targets, &remaining);
    }
    replicas.ask(BEA, 1, without.clone());
    replicas.ask(ANA, 2, without);
    assert!(!replicas.state.snapshot(&closed).targets.contains_key(&target_id("pool")));
    let why = refused(&replicas.ask(ANA, 3, operators::stop(&["pool"])));
    assert_eq!(why, Some(OperatorRefusal::UnknownTarget(target_id("pool"))));
    let told = replicas.ask(ANA, 4, operators::stop(&["dag"]));
    let lines: Vec<&str> = heads(&told)[0].targets.iter().map(|line| line.target.as_str()).collect();
    assert_eq!(lines, ["dag"]);
    let bytes = borsh::to_vec(&replicas.state).expect("in memory");
    let restored = under_rules_2().state.restored(&mut &bytes[..]).expect("the encoded state is valid");
    assert_eq!(restored.root(), replicas.state.root());

    let back = change_targets(&replicas.state, |targets| targets[1] = genesis().targets[1].clone());
    replicas.ask(ANA, 5, back.clone());
    replicas.ask(BEA, 2, back);
    let place = replicas.state.genesis().place(&target_id("pool"));
    assert_eq!(place, Some(1), "the target regains its slot");
    assert_eq!(
        replicas.state.newest_seq(&target_id("pool")),
        Some(first.seq),
        "sequence numbers never decrease"
    );
    assert_eq!(replicas.state.operations().target(1).map(Permit::mode), Some(Mode::Hold));
}

/// FOLD-O17 and FOLD-O18.
#[test]
fn a_source_gets_another_owner_once_both_owners_have_signed() {
    let mut replicas = Replicas::begun(4);
    let bound = |owner: &str| {
        vec![BoundSource { id: SourceId::new("airflow").expect("a valid name"), owner: owner.to_owned() }]
    };
    let to = |state: &State, owner: &str| {
        let mut request = change(state, &state.genesis().policies);
        if let OperatorAction::ChangePolicies { sources, .. } = &mut request {
            *sources = SourceChange::between(&state.genesis().sources, &bound(owner)).map(Box::new);
        }
        request
    };
    let request = to(&replicas.state, "owner-1");
    replicas.ask(BEA, 1, request.clone());
    assert!(replicas.state.genesis().sources.is_empty(), "the change needs two owners");
    replicas.ask(ANA, 1, request);
    assert_eq!(replicas.state.genesis().sources, bound("owner-1"));
    let why = refused(&replicas.ask(ANA, 2, to(&replicas.state, "nobody")))
        .expect("no operator acts for that owner");
    assert!(matches!(why, OperatorRefusal::BadSources(_)), "{why}");
}

/// FOLD-O17.
#[test]
fn times_change_but_for_what_a_replica_is_built_from() {
    type Edit = fn(&mut Parameters);
    let mut replicas = Replicas::begun(4);
    let to = |state: &State, edit: Edit| {
        let mut after = state.genesis().parameters;
        edit(&mut after);
        let mut request = change(state, &state.genesis().policies);
        if let OperatorAction::ChangePolicies { times, .. } = &mut request {
            *times = TimesChange::between(&state.genesis().parameters, &after).map(Box::new);
        }
        request
    };
    let refusals: [(Edit, &str); 3] = [
        (|times| times.window = Millis::from_secs(20), "stay as they are"),
        (|times| times.checkpoint_interval += 1, "stay as they are"),
        (|times| times.settle = Millis::from_secs(99), "deadline must be at least"),
    ];
    for ((edit, expected), counter) in refusals.into_iter().zip(1..) {
        let why =
            refused(&replicas.ask(ANA, counter, to(&replicas.state, edit))).expect(expected).to_string();
        assert!(why.contains(expected), "{why}");
    }
    let request = to(&replicas.state, |times| times.stale_after = Millis::from_secs(60));
    replicas.ask(ANA, 9, request.clone());
    replicas.ask(BEA, 1, request);
    assert_eq!(replicas.state.genesis().parameters.stale_after, Millis::from_secs(60));
}

/// FOLD-F6.
#[test]
fn what_was_decided_within_former_limits_is_refused() {
    let mut replicas = Replicas::begun(4);
    replicas.full_window(100, &summary(&[("queue", 200)]));
    let decided = plan(&replicas.state, 1, Digest::ZERO, 1012);
    let narrower = change_targets(&replicas.state, with_most_slots(32));
    replicas.ask(ANA, 1, narrower);
    assert_eq!(plan_refusal(&replicas.log(&decided)), Some(&PlanRefusal::OtherLimits));
    let within = Plan { limits: Limits::Slots { min: 1, max: 32, max_step: 16 }, ..decided };
    assert_eq!(plan_refusal(&replicas.log(&within)), None);
}

/// FOLD-F5 and FOLD-H1.
#[test]
fn a_new_target_stands_behind_the_others_and_is_planned_for_from_the_next_window_on() {
    let mut replicas = Replicas::begun(4);
    let request = change_targets(&replicas.state, add("another", "owner-1"));
    replicas.ask(ANA, 1, request.clone());
    let applied = replicas.ask(BEA, 1, request);
    let told = applied.changes.iter().find_map(|change| {
        let Change::PoliciesChanged(change) = change else { return None };
        Some(&change.targets[..])
    });
    assert_eq!(told, Some(&[target_id("another")][..]));
    let closed = replicas.full_window(100, &summary(&[("queue", 1)]));
    assert!(replicas.state.snapshot(&closed).targets.contains_key(&target_id("another")));
    replicas.ask(BEA, 2, operators::stop(&["another"]));
    let head = replicas.ask(BEA, 3, operators::stop(&["another"]));
    let head = head.changes.iter().find_map(|change| {
        let Change::HeadDerived(head) = change else { return None };
        Some(&head.targets)
    });
    let lines: Vec<&str> =
        head.expect("a stop produces a head").iter().map(|line| line.target.as_str()).collect();
    assert_eq!(lines, ["dag", "pool", "another"]);
    // A replica that restores the state from its peers also has the new target.
    let bytes = borsh::to_vec(&replicas.state).expect("in memory");
    let restored = Replicas::new(4).state.restored(&mut &bytes[..]).expect("the encoded state is valid");
    assert_eq!((restored.root(), restored.genesis()), (replicas.state.root(), replicas.state.genesis()));
}

/// FOLD-O17.
#[test]
fn targets_that_cannot_be_are_refused_with_the_reason() {
    let mut replicas = Replicas::begun(4);
    let state = replicas.state.clone();
    let mut outdated = change_targets(&state, with_most_slots(99));
    if let OperatorAction::ChangePolicies { targets: Some(change), .. } = &mut outdated {
        change.before = Digest::ZERO;
    }
    let with_small_steps = |targets: &mut Vec<Target>| {
        targets[1].kind = TargetKind::Pool { initial: 8, min: 1, max: 64, max_step: 2 };
    };
    let taken = |targets: &mut Vec<Target>| {
        add("another", "owner-0")(targets);
        targets[2].agent = SecretKey::from_seed(&[1; 32]).public();
    };
    let rows = [
        (outdated, "check again"),
        (change_targets(&state, with_most_slots(2)), "min <= initial <= max"),
        (change_targets(&state, with_small_steps), "one plan may move pool by at most 2"),
        (change_targets(&state, add("another", "nobody")), "no operator acts for its owner"),
        (change_targets(&state, taken), "the key of a replica"),
        (change_targets(&state, |targets| targets[0].owner = "owner-0".to_owned()), "not another kind"),
    ];
    for ((request, expected), counter) in rows.into_iter().zip(1..) {
        let why = refused(&replicas.ask(ANA, counter, request)).expect(expected).to_string();
        assert!(why.contains(expected), "{why}");
    }
    assert_eq!(replicas.state.genesis(), state.genesis());

    let mut first = Replicas::with(4, Genesis { rules: Rules::One, ..genesis() });
    first.all_tick(BEGIN);
    let request = change_targets(&first.state, with_most_slots(32));
    let why = refused(&first.ask(ANA, 1, request)).expect("earlier releases do not support target changes");
    assert!(matches!(why, OperatorRefusal::NotVerified(_)), "{why}");
    assert_eq!(
        refused(&first.ask(ANA, 1, operators::stop(&["pool"]))),
        None,
        "the refused request consumed no counter"
    );
}
