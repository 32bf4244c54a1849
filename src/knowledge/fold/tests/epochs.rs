//! Tests for which state carries over to the next epoch, and which roots may start that epoch (rules FOLD-N1
//! to FOLD-N6).

use super::{
    operators::{
        OPERATOR_ANA, OPERATOR_BEA, bind_agent_key, numbered_agent_key, operator_refusal, resume, stop,
    },
    policies::policy_change_request,
    *,
};
use crate::{
    log::{change::PlanEffect, refusal::RootRefusal},
    operator_request::{OperatorAction, TargetSelection},
    windows::snapshot::TrackRecord,
};
use quorate_documents::{
    fixtures::{next_root, operator_keys, owner_keys, replica_keys, root, signed_envelope},
    policy::PolicyMode,
    root::{EpochParameters, Operators, ROOT_TYPE, RecoveryPoint, Root, RootReplica, VerifiedRoot},
};
use quorate_types::{Height, KeyId};

impl FoldHarness {
    /// Returns the test harness for the next epoch. `members` lists the numbers that identify the test keys
    /// of the new committee's replicas.
    pub(super) fn next_epoch(&self, members: &[u8], operators: Operators) -> Self {
        let keys: Vec<SecretKey> =
            members.iter().map(|number| SecretKey::from_seed(&[number + 1; 32])).collect();
        let before = self.state.committee();
        let members = keys.iter().map(SecretKey::public).collect();
        let committee = Committee::new(before.cluster(), before.epoch().next(), members);
        let state = self.state.clone().into_next_epoch(committee.expect("keys differ"), operators);
        Self { keys, state }
    }
}

fn serialize_state(state: &ReplicatedState) -> Vec<u8> {
    borsh::to_vec(state).expect("in memory")
}

#[test]
fn time_windows_and_plans_carry_over_to_a_new_committee() {
    let mut first = FoldHarness::with_agreed_time(4);
    first.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let old = plan(&first.state, 1, Digest::ZERO, 1012);
    assert_eq!(plan_refusal(&first.log_plan(&old)), None);
    let unlogged = Plan { seq: CycleNumber::new(2), ..plan(&first.state, 2, plan_digest(&old), 1022) };
    let late = first.certify(&unlogged, 3);
    first.submit_report(0, 101, 1022, &window_summary(&[("queue", 200)]));

    // Two members stay, at different indexes, and three are new.
    let members = [3, 7, 0, 8, 9];
    let mut second = first.next_epoch(&members, operators());
    assert_eq!((second.state.now(), second.state.cycle()), (first.state.now(), first.state.cycle()));
    assert_eq!(second.state.newest_plans().next().map(|plan| plan.digest()), Some(plan_digest(&old)));

    // A new member restores the same state as the others, including the plan that the former committee
    // certified.
    let written = serialize_state(&second.state);
    let newcomer = FoldHarness::new(4).next_epoch(&members, operators());
    let restored = newcomer.state.decode_state(&mut &written[..]).expect("the encoded state is valid");
    assert_eq!(restored.state_digest(), second.state.state_digest());
    assert!(first.state.decode_state(&mut &written[..]).is_err(), "the state belongs to another epoch");

    // FOLD-N1: only two of the five members have a time, so agreed time waits for two more.
    for (replica, moves) in [(1, false), (3, true)] {
        let is_moved = !second.submit_clock(replica, 1040).changes.is_empty();
        assert_eq!(is_moved, moves, "r{replica}");
    }

    // FOLD-N2: the report for window 101 is discarded.
    let applied =
        (0..5).map(|replica| second.submit_report(replica, 103, 1042, &window_summary(&[("queue", 200)])));
    let last = applied.last().expect("there are replicas");
    assert_eq!(window_gaps(&last), [(101, 102, 2)]);

    // FOLD-N3.
    let refused = second.apply(ControlCommand::Certified { envelope: late });
    assert!(matches!(plan_refusal(&refused), Some(PlanRefusal::NotCertified(_))));
    let next = Plan { epoch: Epoch::new(2), ..plan(&second.state, 3, plan_digest(&old), 1042) };
    assert_eq!(plan_refusal(&second.log_plan(&next)), None);
}

#[test]
fn removing_an_operator_drops_their_pending_signatures_but_keeps_their_targets_stopped() {
    let mut first = FoldHarness::with_agreed_time(4);
    let evidence = first.double_vote(2, 9);
    first.apply(ControlCommand::Evidence(evidence));
    let fewer = policy_change_request(&first.state, &first.state.genesis().policies[..1]);
    for operator in [OPERATOR_ANA, OPERATOR_BEA] {
        first.submit_and_expect_ok(operator, 1, stop(&["pool"]));
    }
    first.submit_and_expect_ok(OPERATOR_BEA, 2, fewer.clone());
    assert_eq!(first.state.operator_state().policies().pending_signatures().count(), 1);

    let bea = operator_keys()[OPERATOR_BEA].public().id();
    let others: Vec<_> =
        operators().iter().filter(|(key, _)| *key != bea).map(|(_, other)| other.clone()).collect();
    let mut second = first.next_epoch(&[0, 1, 2, 3], Operators::new(others, &[], 2));
    assert_eq!(second.state.operator_state().policies().pending_signatures().count(), 0);
    assert_eq!(second.state.evidence().iter().count(), 0);
    let is_stopped =
        |replicas: &FoldHarness| replicas.state.operator_state().target(1).expect("pool").is_stopped();
    assert!(is_stopped(&second));
    let written = serialize_state(&second.state);
    assert!(second.state.decode_state(&mut &written[..]).is_ok());

    // The owner's operator lifts the stop. A counter from the previous epoch cannot be reused.
    assert!(operator_refusal(&second.submit_request(OPERATOR_ANA, 1, resume(&["pool"]))).is_some());
    second.submit_and_expect_ok(OPERATOR_ANA, 2, resume(&["pool"]));
    assert!(!is_stopped(&second));
}

/// Returns a cluster created by four owners, and a valid next root.
pub(super) fn cluster_and_next_root() -> (FoldHarness, Root) {
    cluster_and_next_root_with_rules(Rules::NEWEST)
}

fn cluster_and_next_root_with_rules(rules: Rules) -> (FoldHarness, Root) {
    let genesis = Genesis { rules, ..genesis() };
    let first = Root { genesis: genesis.digest(), ..root() };
    let first = VerifiedRoot::verify_first(&signed_envelope(ROOT_TYPE, first.to_bytes(), &owner_keys()))
        .expect("all have signed");
    let state = ReplicatedState::new(genesis, first.committee().clone(), first.operators().clone());
    let mut replicas = FoldHarness { keys: replica_keys(), state: state.expect("the genesis is checked") };
    replicas.submit_all_clocks(START_SECS);
    let (cluster, genesis) = (first.committee().cluster(), first.root().genesis);
    (replicas, Root { cluster, prev: cluster, genesis, ..next_root() })
}

fn root_replica_entry(seed: u8) -> RootReplica {
    let key = SecretKey::from_seed(&[seed; 32]).public();
    let ed25519 = Digest::from_bytes(key.to_bytes());
    RootReplica {
        keyid: key.id(),
        ed25519,
        owner: "owner-0".to_owned(),
        address: Some("127.0.0.1:1".to_owned()),
        api: None,
    }
}

impl FoldHarness {
    /// Submits `next`, signed by `owners` owners and three replicas. Returns the refusal, or `None` if the
    /// root ends the epoch.
    fn end_epoch(&mut self, next: &Root, owners: usize) -> Option<RootRefusal> {
        self.end_epoch_signed_by(next, &[&owner_keys()[..owners], &replica_keys()[..3]].concat())
    }

    pub(super) fn end_epoch_signed_by(&mut self, next: &Root, signers: &[SecretKey]) -> Option<RootRefusal> {
        let envelope = signed_envelope(ROOT_TYPE, next.to_bytes(), signers);
        let applied = self.apply(ControlCommand::Root { envelope });
        match applied.changes.as_slice() {
            [FoldChange::EpochEnded(ended)] => {
                assert_eq!(ended.root(), next);
                None
            }
            [FoldChange::Conduct(_)] if next.standby => None,
            [FoldChange::RootRefused(why)] => Some(why.clone()),
            other => panic!("a root ends the epoch or is refused: {other:?}"),
        }
    }
}

#[test]
fn the_first_root_that_enough_owners_signed_ends_the_epoch() {
    let (mut replicas, next) = cluster_and_next_root();
    let before = replicas.state.state_digest();
    assert!(matches!(replicas.end_epoch(&next, 2), Some(RootRefusal::NotVerified(_))));
    assert_eq!(
        (replicas.state.next_root(), replicas.state.state_digest()),
        (None, before),
        "nothing has changed"
    );
    assert_eq!(
        replicas.end_epoch_signed_by(&next, &owner_keys()[..3]),
        None,
        "every release supports this root, so no replica signatures are needed"
    );
    assert_eq!(replicas.state.next_root().map(VerifiedRoot::root), Some(&next));
    let other = Root { not_after: next.not_after.plus(Millis::from_secs(1)), ..next };
    assert_eq!(replicas.end_epoch(&other, 4), Some(RootRefusal::AlreadyEnded));
}

#[test]
fn a_new_epoch_needs_a_quorum_of_existing_replicas() {
    type ReplicaListEdit = fn(&mut Vec<RootReplica>);
    type ExpectedRefusalCounts = Option<(usize, usize)>;
    let cases: [(&str, ReplicaListEdit, ExpectedRefusalCounts); 6] = [
        ("one of four is replaced", |all| all[3] = root_replica_entry(50), None),
        (
            "two of four are replaced",
            |all| all[2..].clone_from_slice(&[root_replica_entry(50), root_replica_entry(51)]),
            Some((2, 3)),
        ),
        ("one more", |all| all.push(root_replica_entry(50)), None),
        (
            "three more, so a quorum needs a new replica",
            |all| all.extend([50, 51, 52].map(root_replica_entry)),
            Some((4, 5)),
        ),
        ("one leaves", |all| all.truncate(3), None),
        ("three leave", |all| all.truncate(1), None),
    ];
    for (what, change, refused) in cases {
        let (mut replicas, mut next) = cluster_and_next_root();
        change(&mut next.replicas);
        let refused = refused.map(|(stay, needed)| RootRefusal::TooFewStay { stay, needed });
        assert_eq!(replicas.end_epoch(&next, 4), refused, "{what}");
    }
    // Growing from one replica to two is allowed, although the quorum is then both.
    let (mut replicas, mut next) = cluster_and_next_root();
    next.replicas.truncate(1);
    assert_eq!(replicas.end_epoch(&next, 4), None);
    let alone = replicas.state.next_root().expect("the root ended the epoch").clone();
    replicas.state = replicas.state.into_next_epoch(alone.committee().clone(), alone.operators().clone());
    let mut two = Root { epoch: Epoch::new(3), prev: alone.committee().root(), ..next };
    two.replicas.push(root_replica_entry(50));
    assert_eq!(replicas.end_epoch_signed_by(&two, &[&owner_keys()[..], &replica_keys()[..1]].concat()), None);
}

#[test]
fn a_root_that_conflicts_with_the_current_state_is_refused() {
    let (mut replicas, next) = cluster_and_next_root();
    // Agreed time is still the start time.
    let tomorrow = unix_secs(START_SECS + 24 * 3600);
    let short = |not_after| Root { not_after, ..next.clone() };
    let soon = UnixMillis::new(tomorrow.as_millis() - 1);
    assert_eq!(replicas.end_epoch(&short(soon), 4), Some(RootRefusal::Expires(soon)));

    let mut without_owner = next.clone();
    without_owner.owners[0].name = "another".to_owned();
    without_owner.replicas[0].owner = "another".to_owned();
    without_owner.operators[0].owner = "another".to_owned();
    let Some(RootRefusal::InForce(why)) = replicas.end_epoch(&without_owner, 4) else {
        panic!("the pool has no owner");
    };
    assert!(why.contains("pool") && why.contains("owner-0"), "{why}");

    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, bind_agent_key("pool", &numbered_agent_key(1)));
    let mut taken = next.clone();
    taken.operators[2].ed25519 = Digest::from_bytes(numbered_agent_key(1).public().to_bytes());
    assert_eq!(replicas.end_epoch(&taken, 4), Some(RootRefusal::AgentKeyTaken(target_id("pool"))));

    assert_eq!(replicas.end_epoch(&short(tomorrow), 4), None);
}

/// Encodes the final state of an epoch, and decodes it as a replica that runs `rules` does. Returns that replica's
/// state before and after.
fn restore_in_next_epoch(
    replicas: &FoldHarness,
    next: &Root,
    rules: Rules,
) -> (ReplicatedState, ReplicatedState) {
    let ended = serialize_state(&replicas.state);
    let root = replicas.state.next_root().expect("the root ended the epoch").clone();
    let first = Root { genesis: next.genesis, ..self::root() };
    let first = VerifiedRoot::verify_first(&signed_envelope(ROOT_TYPE, first.to_bytes(), &owner_keys()))
        .expect("all have signed");
    let newcomer = ReplicatedState::new(
        Genesis { rules, ..genesis() },
        root.committee().clone(),
        root.operators().clone(),
    );
    let newcomer =
        newcomer.expect("the genesis is checked").with_history(next.genesis, vec![first.committee().clone()]);
    let begun = newcomer
        .restore_from_previous_epoch(&first, &mut &ended[..])
        .expect("the previous epoch's final state is valid");
    (newcomer, begun)
}

/// Checks rule FOLD-N10.
#[test]
fn after_the_move_to_rules_4_a_plan_is_not_judged_by_earlier_readings() {
    for (rules, expected, interval_ms) in
        [(Rules::Three, PlanEffect::Worse, 10_000), (Rules::Four, PlanEffect::Inconclusive, 60_000)]
    {
        let (mut replicas, next) = cluster_and_next_root_with_rules(Rules::Three);
        for window in 100..106 {
            replicas
                .close_window_with_all_reports(window, &window_summary(&[("queue", 200), ("heartbeat", 1)]));
        }
        let logged = plan(&replicas.state, 1, Digest::ZERO, 1062);
        assert_eq!(plan_refusal(&replicas.log_plan(&logged)), None);
        replicas.submit_receipt(&receipt(&logged, 1));
        assert_eq!(replicas.end_epoch(&Root { rules: Some(rules.number()), ..next.clone() }, 4), None);
        replicas.state = restore_in_next_epoch(&replicas, &next, rules).1;
        let closed = (106..118)
            .map(|window| replicas.close_window_with_all_reports(window, &window_summary(&[("queue", 800)])));
        let silence = closed.collect::<Vec<_>>()[11].readings[1];
        let mut record = TrackRecord::default();
        record.record_effect(expected);
        assert_eq!(replicas.state.target(1).map(|pool| pool.records["backlog"]), Some(record), "{rules}");
        assert!(
            matches!(silence, IndicatorReading::NoSamples { learned_interval_ms, .. } if learned_interval_ms == interval_ms),
            "{silence:?}"
        );
    }
}

/// Checks rule FOLD-N11.
#[test]
fn a_move_to_rules_4_keeps_a_valid_plan_and_does_not_revive_a_stopped_one() {
    for (was_stopped, expected) in [(false, Mode::Act), (true, Mode::Waiting)] {
        let (mut replicas, next) = cluster_and_next_root_with_rules(Rules::Three);
        replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
        let logged = plan(&replicas.state, 1, Digest::ZERO, 1012);
        assert_eq!(plan_refusal(&replicas.log_plan(&logged)), None);
        if was_stopped {
            replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
            replicas.submit_and_expect_ok(OPERATOR_ANA, 2, resume(&["pool"]));
        }
        assert_eq!(replicas.end_epoch(&Root { rules: Some(4), ..next.clone() }, 4), None);
        replicas.state = restore_in_next_epoch(&replicas, &next, Rules::Four).1;
        assert_eq!(replicas.target_modes()[1], expected);
        assert_eq!(replicas.state.apply_obstacle(1).is_some(), was_stopped);
    }
}

/// Checks rule FOLD-N11.
#[test]
fn a_move_to_rules_4_withdraws_a_plan_that_a_person_undid() {
    for was_undone in [false, true] {
        let (mut replicas, next) = cluster_and_next_root_with_rules(Rules::Three);
        replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
        let logged = plan(&replicas.state, 1, Digest::ZERO, 1012);
        assert_eq!(plan_refusal(&replicas.log_plan(&logged)), None);
        replicas.submit_receipt(&receipt(&logged, 1));
        replicas.close_window_with_all_reports(101, &window_summary(&[("queue", 200)]));
        if was_undone {
            replicas.submit_receipt(&Receipt {
                outcome: ReceiptOutcome::Reverted {},
                after: logged.preconditions.state,
                at: unix_secs(1022),
                ..receipt(&logged, 2)
            });
        }
        assert_eq!(replicas.end_epoch(&Root { rules: Some(4), ..next.clone() }, 4), None);
        replicas.state = restore_in_next_epoch(&replicas, &next, Rules::Four).1;
        assert_eq!(replicas.state.apply_obstacle(1).is_some(), was_undone);
    }
}

/// Checks rule FOLD-N11.
#[test]
fn a_move_to_rules_4_does_not_revive_a_rollback_that_a_resume_cancelled() {
    for was_resumed in [false, true] {
        let (mut replicas, next) = cluster_and_next_root_with_rules(Rules::Three);
        replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
        let rollback = Plan { reason: PlanReason::Rollback, ..plan(&replicas.state, 1, Digest::ZERO, 1012) };
        assert_eq!(plan_refusal(&replicas.log_plan(&rollback)), None);
        if was_resumed {
            replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
            replicas.submit_and_expect_ok(OPERATOR_ANA, 2, resume(&["pool"]));
        }
        assert_eq!(replicas.end_epoch(&Root { rules: Some(4), ..next.clone() }, 4), None);
        replicas.state = restore_in_next_epoch(&replicas, &next, Rules::Four).1;
        let is_due_again = (101..200).any(|window| {
            replicas.close_window_with_all_reports(window, &window_summary(&[("queue", 200)]));
            replicas.state.target(1).is_some_and(|pool| pool.failed.is_some())
        });
        assert_eq!(is_due_again, !was_resumed);
    }
}

/// Returns a cluster in which the operators of two owners can change the policies, and its next root.
fn editable_cluster_under_rules_3() -> (FoldHarness, Root) {
    let (mut replicas, next) = cluster_and_next_root_with_rules(Rules::Three);
    let state = ReplicatedState::new(
        replicas.state.genesis().clone(),
        replicas.state.committee().clone(),
        operators(),
    );
    replicas.state = state.expect("the genesis is checked");
    replicas.submit_all_clocks(START_SECS);
    (replicas, next)
}

/// Checks rule FOLD-N11.
#[test]
fn after_the_move_to_rules_4_the_plan_of_an_edited_policy_may_be_undone_unless_it_is_in_shadow_mode() {
    let modes = [(PolicyMode::Shadow, Mode::Hold), (PolicyMode::Act, Mode::Waiting)];
    for (has_newer_plan, (mode, expected)) in
        [false, true].into_iter().flat_map(|newer| modes.map(|modes| (newer, modes)))
    {
        let (mut replicas, next) = editable_cluster_under_rules_3();
        replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
        let applied = Plan { on_stale: OnStale::Rollback, ..plan(&replicas.state, 1, Digest::ZERO, 1012) };
        assert_eq!(plan_refusal(&replicas.log_plan(&applied)), None);
        replicas.submit_receipt(&receipt(&applied, 1));
        if has_newer_plan {
            replicas.close_window_with_all_reports(101, &window_summary(&[("queue", 200)]));
            let newer = Plan {
                preconditions: Preconditions { state: applied.desired },
                desired: DesiredState::Slots { slots: 16 },
                rollback: applied.desired,
                ..plan(&replicas.state, 2, plan_digest(&applied), 1022)
            };
            assert_eq!(plan_refusal(&replicas.log_plan(&newer)), None);
        }
        let mut wanted = genesis().policies;
        let action = wanted[0].action.as_mut().expect("it has an action");
        action.controls.mode = mode;
        action.cooldown = Millis::from_secs(90);
        replicas.change_policies(1, &wanted);
        assert_eq!(replicas.end_epoch(&Root { rules: Some(4), ..next.clone() }, 4), None);
        replicas.state = restore_in_next_epoch(&replicas, &next, Rules::Four).1;
        assert_eq!(replicas.state.genesis().policies, wanted);
        assert_eq!(replicas.target_modes()[1], expected, "{has_newer_plan}");
        assert_eq!(replicas.state.undo_obstacle(1).is_some(), expected == Mode::Hold);
    }
}

/// Checks rule FOLD-N11.
#[test]
fn the_pause_of_a_policy_that_was_edited_is_not_manual_after_the_move_to_rules_4() {
    for is_receipt_late in [false, true] {
        let (mut replicas, next) = editable_cluster_under_rules_3();
        let mut wanted = genesis().policies;
        let action = wanted[0].action.as_mut().expect("it has an action");
        action.target = target_id("dag");
        action.change = Doing::Pause;
        replicas.change_policies(1, &wanted);
        replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
        let pause = Plan {
            target: target_id("dag"),
            preconditions: Preconditions { state: DesiredState::Running {} },
            desired: DesiredState::Paused {},
            rollback: DesiredState::Running {},
            limits: genesis().targets[0].kind.limits(),
            ..plan(&replicas.state, 1, Digest::ZERO, 1012)
        };
        assert_eq!(plan_refusal(&replicas.log_plan(&pause)), None);
        let applied = Receipt { before: DesiredState::Running {}, ..receipt(&pause, 1) };
        if !is_receipt_late {
            replicas.submit_receipt(&applied);
        }
        wanted[0].action.as_mut().expect("it has an action").cooldown = Millis::from_secs(90);
        replicas.change_policies(2, &wanted);
        assert_eq!(replicas.end_epoch(&Root { rules: Some(4), ..next.clone() }, 4), None);
        replicas.state = restore_in_next_epoch(&replicas, &next, Rules::Four).1;
        assert_eq!(replicas.state.genesis().policies, wanted);
        if is_receipt_late {
            replicas.submit_receipt(&applied);
        }
        assert_eq!(replicas.state.paused_by(0), Some("backlog"), "{is_receipt_late}");
    }
}

#[test]
fn a_new_epoch_can_upgrade_the_rules_but_not_downgrade_them() {
    let (mut replicas, next) = cluster_and_next_root_with_rules(Rules::One);
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let logged = plan(&replicas.state, 1, Digest::ZERO, 1012);
    assert_eq!(plan_refusal(&replicas.log_plan(&logged)), None);
    let with = |rules| Root { rules: Some(rules), ..next.clone() };
    for asked in [0, 5] {
        let refused = Some(RootRefusal::Rules { asked, least: 1, newest: 4 });
        assert_eq!(replicas.end_epoch(&with(asked), 4), refused);
    }
    let by_two = [&owner_keys()[..], &replica_keys()[..2]].concat();
    for rules in [1, 2] {
        let refused = replicas.end_epoch_signed_by(&with(rules), &by_two);
        assert_eq!(
            refused,
            Some(RootRefusal::TooFewAccept { got: 2, needed: 3 }),
            "some replicas may not support these rules"
        );
    }
    assert_eq!(replicas.end_epoch(&with(4), 4), None);

    let (newcomer, begun) = restore_in_next_epoch(&replicas, &next, Rules::Four);
    assert_eq!((begun.genesis().rules, begun.now()), (Rules::Four, replicas.state.now()));
    assert_eq!(begun.newest_plans().next().map(|plan| plan.digest()), Some(plan_digest(&logged)));
    let written = serialize_state(&begun);
    assert_eq!(
        newcomer.decode_state(&mut &written[..]).expect("the encoded state is valid").state_digest(),
        begun.state_digest()
    );

    let (mut replicas, next) = cluster_and_next_root();
    let older = Root { rules: Some(2), ..next };
    assert_eq!(replicas.end_epoch(&older, 4), Some(RootRefusal::Rules { asked: 2, least: 4, newest: 4 }));
}

#[test]
fn after_quorum_loss_cycle_numbers_jump_and_every_target_is_on_hold() {
    let (mut replicas, next) = cluster_and_next_root();
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let recovery = RecoveryPoint { height: Height::new(7), state: Digest::ZERO, chunks: 1, bytes: 9 };
    let next = Root { recovery: Some(recovery), ..next };
    let not_closed = Some(RootRefusal::NotClosed(Epoch::new(1)));
    assert_eq!(replicas.end_epoch(&next, 4), not_closed, "a cluster with a quorum refuses a recovery root");

    let envelope = signed_envelope(ROOT_TYPE, next.to_bytes(), &owner_keys());
    let before = VerifiedRoot::verify_successor(replicas.state.as_predecessor(), &envelope)
        .expect("all owners have signed");
    let cycle = replicas.state.cycle().number();
    replicas.state = replicas.state.into_next_epoch(before.committee().clone(), before.operators().clone());
    assert_eq!(replicas.state.cycle().number(), cycle + (1 << 32));
    let written = serialize_state(&replicas.state);
    assert_eq!(
        replicas.state.decode_state(&mut &written[..]).expect("the encoded state is valid").state_digest(),
        replicas.state.state_digest()
    );

    let stop = |replicas: &FoldHarness| {
        let permit = replicas.state.operator_state().target(1).expect("pool");
        permit.stops().next().map(|(by, stop)| (by, stop.counter, permit.mode()))
    };
    assert_eq!(stop(&replicas), Some((KeyId::ZERO, 0, Mode::Hold)));
    let resume = || OperatorAction::Resume {
        targets: TargetSelection::These([target_id("pool")].into()),
        seen: [(KeyId::ZERO, 0)].into(),
    };
    assert!(
        operator_refusal(&replicas.submit_request(OPERATOR_BEA, 1, resume())).is_some(),
        "the pool belongs to another owner"
    );
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2, resume());
    assert_eq!(stop(&replicas), None);
}

#[test]
fn a_new_epoch_can_change_the_parameters() {
    let (mut replicas, next) = cluster_and_next_root();
    replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 200)]));
    let closed = replicas.state.newest_closed_window().expect("a window is closed");
    let longer = Millis::from_secs(25);
    let parameters =
        EpochParameters { window: Some(longer), series_limit: Some(7), checkpoint_interval: Some(900) };
    let next = Root { parameters, ..next };
    assert_eq!(replicas.end_epoch(&next, 4), None);
    let ended = serialize_state(&replicas.state);

    let first = Root { genesis: next.genesis, ..root() };
    let first = VerifiedRoot::verify_first(&signed_envelope(ROOT_TYPE, first.to_bytes(), &owner_keys()))
        .expect("all have signed");
    let root = replicas.state.next_root().expect("the root ended the epoch").clone();
    let newcomer = ReplicatedState::new(
        genesis().with_epoch_parameters(parameters),
        root.committee().clone(),
        root.operators().clone(),
    );
    let newcomer = newcomer
        .expect("the parameters are valid")
        .with_history(next.genesis, vec![first.committee().clone()]);
    let begun = newcomer
        .restore_from_previous_epoch(&first, &mut &ended[..])
        .expect("the previous epoch's final state is valid");
    let usual = Parameters::defaults_for_rules(genesis().rules, longer);
    let before = genesis().parameters;
    assert_eq!(
        begun.genesis().parameters,
        Parameters {
            series_limit: 7,
            checkpoint_interval: 900,
            changing_milli: before.changing_milli,
            ..usual
        }
    );
    // With 10 s windows, window 100 closed at 1010 s. The first new window starts at 1025 s.
    assert_eq!(closed.end_time(WINDOW), unix_secs(1010));
    assert_eq!(begun.newest_closed_window().map(|window| window.end_time(longer)), Some(unix_secs(1025)));
    let written = serialize_state(&begun);
    assert_eq!(
        newcomer.decode_state(&mut &written[..]).expect("the encoded state is valid").state_digest(),
        begun.state_digest()
    );

    let (mut replicas, next) = cluster_and_next_root_with_rules(Rules::One);
    let interval = EpochParameters { checkpoint_interval: Some(900), ..EpochParameters::default() };
    for parameters in [parameters, interval] {
        let too_soon = Some(RootRefusal::ParametersTooSoon);
        assert_eq!(replicas.end_epoch(&Root { parameters, ..next.clone() }, 4), too_soon);
    }
}
