//! Tests for plans, heads and receipts (rules FOLD-P1 to FOLD-P5, FOLD-H1, FOLD-H2 and FOLD-A1 to FOLD-A4).

use super::*;

/// Checks rule FOLD-P4.
#[test]
fn a_certified_plan_is_logged_and_a_head_follows_at_once() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let plan = plan(&replicas.state, 1, Digest::ZERO, 1012);
    let applied = replicas.log_plan(&plan);
    assert!(
        matches!(&applied.changes[0], FoldChange::PlanLogged(logged) if logged.digest() == plan_digest(&plan))
    );
    let [head] = derived_heads(&applied)[..] else { panic!("one head follows") };
    assert_eq!((head.log_size, head.time), (1, unix_secs(1012)));
    assert_eq!(
        head.log_root,
        Digest::of(&[&[0], plan.to_bytes().as_slice()].concat()),
        "a single leaf is the Merkle root"
    );
    assert_eq!((head.targets[1].seq, head.targets[1].plan), (plan.seq, plan_digest(&plan)));
    assert_eq!((head.targets[0].seq, head.targets[0].mode), (CycleNumber::ZERO, Mode::Act));
    let window = replicas.close_window_with_all_reports(101, &window_summary(&[]));
    let snapshot = replicas.state.snapshot(&window);
    let known = &snapshot.targets[&target_id("pool")];
    assert_eq!(known.newest_plan, plan_digest(&plan));
    let (from, to) = (plan.preconditions.state, plan.desired);
    let (policy, reason) = ("backlog".to_owned(), plan.reason);
    let logged = RecentPlan { at: unix_secs(1012), policy, from, to, reason, applied: false };
    assert_eq!(known.recent_plans, [logged], "FOLD-P5");
    assert_eq!(known.state, DesiredState::Slots { slots: 8 }, "only a receipt changes the recorded state");
}

/// Checks rule FOLD-P4.
#[test]
fn which_replicas_signed_a_plan_affects_only_its_stored_certificate() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    let mut other = replicas.clone();
    let applied = replicas.apply(ControlCommand::Certified { envelope: replicas.certify(&plan, 3) });
    let others = other.apply(ControlCommand::Certified { envelope: other.certify(&plan, 4) });
    assert_eq!(derived_heads(&applied), derived_heads(&others));
    let signers = |replicas: &FoldHarness| {
        let newest: Vec<usize> = replicas.state.newest_plans().map(|newest| newest.signers().len()).collect();
        newest
    };
    assert_eq!((signers(&replicas), signers(&other)), (vec![3], vec![4]));
    let (closed, others) = (
        replicas.close_window_with_all_reports(101, &window_summary(&[])),
        other.close_window_with_all_reports(101, &window_summary(&[])),
    );
    assert_eq!(replicas.state.snapshot(&closed), other.state.snapshot(&others));
}

/// Checks rules FOLD-P1, FOLD-P2 and FOLD-P3.
#[test]
fn refused_plans_change_nothing() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let first = plan(&replicas.state, 5, Digest::ZERO, START_SECS);
    replicas.log_plan(&first);
    let next = Plan { prev: plan_digest(&first), seq: CycleNumber::new(6), ..first.clone() };
    let too_few = replicas.certify(&next, 2);
    let issued = |seconds| Plan { issued_at: unix_secs(seconds), ..next.clone() };
    let cases = [
        (first.clone(), PlanRefusal::Duplicate),
        (Plan { prev: Digest::ZERO, ..next.clone() }, PlanRefusal::Superseded),
        (Plan { seq: CycleNumber::new(5), ..next.clone() }, PlanRefusal::Superseded),
        (Plan { target: target_id("nowhere"), ..next.clone() }, PlanRefusal::UnknownTarget),
        (Plan { policy: Digest::ZERO, ..next.clone() }, PlanRefusal::UnknownPolicy),
        (issued(START_SECS - 21), PlanRefusal::Late),
    ];
    let root = replicas.state.state_digest();
    for (plan, expected) in cases {
        let applied = replicas.log_plan(&plan);
        assert_eq!(plan_refusal(&applied), Some(&expected));
        assert_eq!(applied.changes.len(), 1);
    }
    let uncertified = replicas.apply(ControlCommand::Certified { envelope: too_few });
    assert!(matches!(plan_refusal(&uncertified), Some(PlanRefusal::NotCertified(_))));
    let other_epoch = replicas.log_plan(&Plan { epoch: Epoch::new(2), ..next.clone() });
    assert!(matches!(plan_refusal(&other_epoch), Some(PlanRefusal::NotCertified(_))));
    assert_eq!(replicas.state.state_digest(), root);
    assert_eq!(
        plan_refusal(&replicas.log_plan(&issued(START_SECS - 20))),
        None,
        "a plan exactly at the activation limit is accepted"
    );
}

/// Checks rule FOLD-P5.
#[test]
fn plans_are_remembered_for_an_hour() {
    let mut replicas = FoldHarness::with_agreed_time(1);
    let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    replicas.log_plan(&plan);
    let recent = |replicas: &mut FoldHarness, window| {
        let closed = replicas.close_window_with_all_reports(window, &window_summary(&[]));
        replicas.state.snapshot(&closed).targets[&target_id("pool")].recent_plans.len()
    };
    assert_eq!(recent(&mut replicas, 458), 1, "closed at 4592");
    assert_eq!(recent(&mut replicas, 459), 0, "closed at 4602");
}

/// Checks rule FOLD-H2.
#[test]
fn each_time_slot_and_each_plan_produces_a_head_with_a_higher_number() {
    let mut replicas = FoldHarness::new(1);
    let mut numbers = |seconds| {
        let applied = replicas.submit_clock(0, seconds);
        derived_heads(&applied).iter().map(|head| (head.number, head.time)).collect::<Vec<_>>()
    };
    let head = |number, seconds| vec![(HeadNumber::new(number), unix_secs(seconds))];
    assert_eq!(numbers(1003), head(1, 1003), "the first agreed time enters a slot");
    assert_eq!(numbers(1009), []);
    assert_eq!(numbers(1010), head(2, 1010));
    assert_eq!(numbers(1055), head(3, 1055), "one head however many slots have passed");
    let plan = plan(&replicas.state, 1, Digest::ZERO, 1055);
    let logged = replicas.log_plan(&plan);
    assert_eq!(derived_heads(&logged)[0].number, HeadNumber::new(4));
}

/// Checks rule FOLD-H1.
#[test]
fn shards_hold_256_targets_in_order() {
    let mut genesis = genesis();
    let model = genesis.targets[1].clone();
    let named = |number| Target { id: target_id(&format!("t{number:04}")), ..model.clone() };
    genesis.policies.clear();
    genesis.targets = (0..600).map(named).collect();
    let mut replicas = FoldHarness::with_genesis(1, genesis);
    let applied = replicas.submit_clock(0, START_SECS);
    let sizes: Vec<_> =
        derived_heads(&applied).iter().map(|head| (head.shard.number(), head.targets.len())).collect();
    assert_eq!(sizes, [(0, 256), (1, 256), (2, 88)]);
    assert_eq!(derived_heads(&applied)[1].targets[0].target, target_id("t0256"));
}

// A: receipts

/// Checks rule FOLD-A4.
#[test]
fn a_receipt_updates_only_its_targets_state() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    replicas.log_plan(&plan);
    let applied = replicas.submit_receipt(&receipt(&plan, 1));
    assert!(matches!(&applied.changes[..], [FoldChange::ReceiptLogged { .. }]));
    let window = replicas.close_window_with_all_reports(100, &window_summary(&[]));
    let snapshot = replicas.state.snapshot(&window);
    assert_eq!(snapshot.targets[&target_id("pool")].state, DesiredState::Slots { slots: 12 });
    assert_eq!(snapshot.targets[&target_id("dag")].state, DesiredState::Running {});
}

/// Checks rule FOLD-A4.
#[test]
fn a_late_receipt_for_an_older_plan_changes_no_newer_state() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let second_agent = operators::numbered_agent_key(2);
    replicas.submit_request(0, 1, operators::bind_agent_key("pool", &second_agent));
    let first = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    let slots = |slots| DesiredState::Slots { slots };
    let second =
        Plan { prev: plan_digest(&first), seq: CycleNumber::new(2), desired: slots(16), ..first.clone() };
    replicas.log_plan(&first);
    replicas.log_plan(&second);
    let pool = |replicas: &mut FoldHarness, window| {
        let closed = replicas.close_window_with_all_reports(window, &window_summary(&[]));
        replicas.state.snapshot(&closed).targets[&target_id("pool")].state
    };
    // The rows are the newer plan's receipt, the older plan's receipt from an agent that was down, and
    // another receipt for the newer plan.
    let rows = [
        (receipt(&second, 1), agent_secret_key(), slots(16)),
        (receipt(&first, 1), second_agent.clone(), slots(16)),
        (Receipt { after: slots(8), ..receipt(&second, 2) }, second_agent, slots(8)),
    ];
    for (window, (receipt, key, expected)) in (100..).zip(rows) {
        let applied = replicas.apply(ControlCommand::Receipt { envelope: signed_receipt(&receipt, &key) });
        assert!(matches!(&applied.changes[..], [FoldChange::ReceiptLogged { .. }]), "{applied:?}");
        assert_eq!(pool(&mut replicas, window), expected, "plan {}", receipt.seq);
    }
}

/// Checks rules FOLD-A1, FOLD-A2 and FOLD-A3.
#[test]
fn refused_receipts_change_nothing() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    replicas.log_plan(&plan);
    let good = receipt(&plan, 7);
    replicas.submit_receipt(&good);
    let next = Receipt { counter: 8, ..good.clone() };
    let root = replicas.state.state_digest();
    let why = |applied: &AppliedChanges| match &applied.changes[..] {
        [FoldChange::ReceiptRefused { why, .. }] => why.clone(),
        changes => panic!("{changes:?}"),
    };
    let stranger = replicas.keys[0].clone();
    let strangers = ControlCommand::Receipt { envelope: signed_receipt(&next, &stranger) };
    assert_eq!(why(&replicas.apply(strangers)), ReceiptRefusal::UnboundKey(stranger.public().id()));
    let nonsense = ControlCommand::Receipt { envelope: b"{}".to_vec() };
    assert!(matches!(why(&replicas.apply(nonsense)), ReceiptRefusal::NotVerified(_)));
    let paused = Receipt { after: DesiredState::Paused {}, ..next.clone() };
    assert!(matches!(why(&replicas.submit_receipt(&paused)), ReceiptRefusal::NotVerified(_)));
    let cases = [
        (Receipt { target: target_id("nowhere"), ..next.clone() }, ReceiptRefusal::UnknownTarget),
        (
            Receipt { target: target_id("dag"), after: DesiredState::Paused {}, ..next.clone() },
            ReceiptRefusal::UnknownPlan,
        ),
        (Receipt { plan: Digest::ZERO, ..next.clone() }, ReceiptRefusal::UnknownPlan),
        (Receipt { seq: CycleNumber::new(2), ..next.clone() }, ReceiptRefusal::UnknownPlan),
        (good, ReceiptRefusal::Replayed),
        (Receipt { counter: 0, ..next.clone() }, ReceiptRefusal::Replayed),
    ];
    for (receipt, expected) in cases {
        assert_eq!(why(&replicas.submit_receipt(&receipt)), expected);
        assert_eq!(replicas.state.state_digest(), root);
    }
}

/// Checks rules FOLD-A3 and FOLD-A4.
#[test]
fn receipts_in_any_order_are_each_logged_once_and_the_newest_sets_the_state() {
    let slots = |slots| DesiredState::Slots { slots };
    let mut replicas = FoldHarness::with_agreed_time(4);
    let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    replicas.log_plan(&plan);
    let numbered = |counter: u64| Receipt {
        after: slots(u32::try_from(counter).expect("the counter is small")),
        ..receipt(&plan, counter)
    };
    let turn = |applied: &AppliedChanges| match &applied.changes[..] {
        [FoldChange::ReceiptLogged { turn, .. }] => Some(*turn),
        [FoldChange::ReceiptRefused { why: ReceiptRefusal::Replayed, .. }] => None,
        changes => panic!("{changes:?}"),
    };
    let (newest, late) = (Some(ReceiptOrder::Newest), Some(ReceiptOrder::Late));
    let rows = [
        (7, newest),
        (5, late),
        (5, None),
        (7, None),
        (9, newest),
        (8, late),
        (7, None),
        (6, late),
        (70, newest),
        (6, None),
        (5, None),
        (9, None),
        (10, late),
        (100, newest),
        (36, late),
        (35, None),
        (70, None),
        (300, newest),
        (100, None),
        (299, late),
    ];
    let mut state = 0;
    for (window, (counter, expected)) in (100..).zip(rows) {
        assert_eq!(
            turn(&replicas.submit_receipt(&numbered(counter))),
            expected,
            "{counter} in window {window}"
        );
        if expected == newest {
            state = u32::try_from(counter).expect("the counter is small");
        }
        let closed = replicas.close_window_with_all_reports(window, &window_summary(&[]));
        let known = replicas.state.snapshot(&closed).targets[&target_id("pool")].state;
        assert_eq!(known, slots(state), "after {counter}");
    }
}

/// Checks rule FOLD-A3.
#[test]
fn a_receipt_submitted_under_two_agent_keys_is_logged_once_in_either_order() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let key = operators::numbered_agent_key(2);
    replicas.submit_request(0, 1, operators::bind_agent_key("pool", &key));
    let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    replicas.log_plan(&plan);
    let slots = |slots| DesiredState::Slots { slots };
    let (applied, reverted) = (
        receipt(&plan, 1),
        Receipt { after: slots(3), outcome: ReceiptOutcome::Reverted {}, ..receipt(&plan, 2) },
    );
    let ordered = [
        (&applied, &key),
        (&reverted, &key),
        (&applied, &agent_secret_key()),
        (&reverted, &agent_secret_key()),
    ];
    let logged: Vec<bool> = ordered
        .into_iter()
        .map(|(receipt, key)| {
            let changes =
                replicas.apply(ControlCommand::Receipt { envelope: signed_receipt(receipt, key) }).changes;
            matches!(changes[..], [FoldChange::ReceiptLogged { .. }])
        })
        .collect();
    assert_eq!(logged, [true, true, false, false]);
    let closed = replicas.close_window_with_all_reports(100, &window_summary(&[]));
    assert_eq!(replicas.state.snapshot(&closed).targets[&target_id("pool")].state, slots(3));
    // The older key's next receipt is still accepted.
    let envelope = signed_receipt(&receipt(&plan, 3), &agent_secret_key());
    let changes = replicas.apply(ControlCommand::Receipt { envelope }).changes;
    assert!(matches!(changes[..], [FoldChange::ReceiptLogged { .. }]), "{changes:?}");
}
