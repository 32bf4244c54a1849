//! Tests for operator requests: which are permitted, and how stops, resumes and agent key bindings affect
//! heads, plans and receipts (rules FOLD-O1 to FOLD-O12).

use super::*;
use crate::{
    fold::MAX_COUNTER_JUMP,
    log::refusal::{OperatorRefusal, PlanRefusal, ReceiptRefusal},
    operator_request::{AllTargets, OperatorAction, OperatorRequest, StopMode, TargetSelection},
};
use quorate_documents::fixtures::{operator_keys, owner_keys};
use quorate_types::{KeyId, PublicKey, Shard, UnixMillis};

pub(super) const OPERATOR_ANA: usize = 0;
pub(super) const OPERATOR_BEA: usize = 1;
pub(super) const OPERATOR_BOB: usize = 2;

fn select_targets(names: &[&str]) -> TargetSelection {
    TargetSelection::These(names.iter().map(|name| target_id(name)).collect())
}

pub(super) fn stop(names: &[&str]) -> OperatorAction {
    OperatorAction::Stop { targets: select_targets(names), mode: StopMode::Hold }
}

pub(super) fn stop_and_revoke_plan(names: &[&str]) -> OperatorAction {
    OperatorAction::Stop { targets: select_targets(names), mode: StopMode::Revoked }
}

/// Returns a request that resumes these targets and covers all earlier stops by any operator.
pub(super) fn resume(names: &[&str]) -> OperatorAction {
    OperatorAction::Resume {
        targets: select_targets(names),
        seen: acknowledged_stops(&[
            (OPERATOR_ANA, u64::MAX),
            (OPERATOR_BEA, u64::MAX),
            (OPERATOR_BOB, u64::MAX),
        ]),
    }
}

fn acknowledged_stops(stops: &[(usize, u64)]) -> BTreeMap<KeyId, u64> {
    stops.iter().map(|(operator, counter)| (operator_keys()[*operator].public().id(), *counter)).collect()
}

pub(super) fn resume_all() -> OperatorAction {
    let OperatorAction::Resume { seen, .. } = resume(&[]) else {
        unreachable!("`resume` returns a resume request")
    };
    OperatorAction::Resume { targets: TargetSelection::All(AllTargets::All), seen }
}

fn raw_public_key(key: &SecretKey) -> Digest {
    Digest::from_bytes(key.public().to_bytes())
}

pub(super) fn bind_agent_key(target: &str, key: &SecretKey) -> OperatorAction {
    OperatorAction::BindAgent { target: target_id(target), ed25519: raw_public_key(key), replaces: None }
}

pub(super) fn unbind_agent_key(target: &str, key: &SecretKey) -> OperatorAction {
    OperatorAction::UnbindAgent { target: target_id(target), keyid: key.public().id() }
}

pub(super) fn numbered_agent_key(number: u64) -> SecretKey {
    let mut seed = [7; 32];
    seed[..8].copy_from_slice(&number.to_le_bytes());
    SecretKey::from_seed(&seed)
}

impl FoldHarness {
    pub(super) fn build_request(&self, request: OperatorAction, counter: u64) -> OperatorRequest {
        let committee = self.state.committee();
        let expires_at = UnixMillis::new(4_000_000_000_000);
        OperatorRequest {
            v: 1,
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            counter,
            expires_at,
            request,
        }
    }

    pub(super) fn submit_request(
        &mut self,
        operator: usize,
        counter: u64,
        request: OperatorAction,
    ) -> AppliedChanges {
        let envelope = self.build_request(request, counter).sign(&operator_keys()[operator]).to_json();
        self.apply(ControlCommand::OperatorRequest { envelope })
    }

    /// Submits a request and asserts that it is accepted.
    pub(super) fn submit_and_expect_ok(
        &mut self,
        operator: usize,
        counter: u64,
        request: OperatorAction,
    ) -> AppliedChanges {
        let applied = self.submit_request(operator, counter, request);
        assert_eq!(operator_refusal(&applied), None);
        applied
    }

    pub(super) fn target_modes(&self) -> [Mode; 2] {
        [0, 1].map(|index| {
            self.state.operator_state().target(index).expect("the target is in the genesis").mode()
        })
    }

    /// Closes windows until the cycle number reaches `cycle`.
    pub(super) fn run_until_cycle(&mut self, cycle: u64) {
        while self.state.cycle().number() < cycle {
            let window = 100 + self.state.cycle().number();
            self.close_window_with_all_reports(window, &window_summary(&[("queue", 1)]));
        }
    }
}

pub(super) fn operator_refusal(applied: &AppliedChanges) -> Option<OperatorRefusal> {
    applied.changes.iter().find_map(|change| {
        let FoldChange::OperatorRequestRefused { why, .. } = change else { return None };
        Some(why.clone())
    })
}

pub(super) fn plan_refusal(applied: &AppliedChanges) -> Option<PlanRefusal> {
    applied.changes.iter().find_map(|change| {
        let FoldChange::PlanRefused { why, .. } = change else { return None };
        Some(why.clone())
    })
}

fn receipt_refusal(applied: &AppliedChanges) -> Option<ReceiptRefusal> {
    applied.changes.iter().find_map(|change| {
        let FoldChange::ReceiptRefused { why, .. } = change else { return None };
        Some(why.clone())
    })
}

/// Checks rule FOLD-O1.
#[test]
fn a_request_not_signed_by_an_operator_for_this_cluster_and_epoch_changes_nothing() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let root = replicas.state.state_digest();
    let sealed = |request: &OperatorRequest, key: &SecretKey| request.sign(key).to_json();
    let good = replicas.build_request(stop(&["pool"]), 1);
    let ana = &operator_keys()[OPERATOR_ANA];
    let cases = [
        ("a stranger's", sealed(&good, &agent_secret_key())),
        ("a replica's", sealed(&good, &replicas.keys[0])),
        ("another cluster's", sealed(&OperatorRequest { cluster: Digest::of(b"x"), ..good.clone() }, ana)),
        ("another epoch's", sealed(&OperatorRequest { epoch: Epoch::new(2), ..good.clone() }, ana)),
        ("another version", sealed(&OperatorRequest { v: 2, ..good }, ana)),
        ("no JSON", b"{".to_vec()),
    ];
    for (what, envelope) in cases {
        let applied = replicas.apply(ControlCommand::OperatorRequest { envelope });
        assert!(
            matches!(operator_refusal(&applied), Some(OperatorRefusal::NotVerified(_))),
            "{what}: {applied:?}"
        );
        assert_eq!(applied.changes.len(), 1, "{what}");
        assert_eq!(replicas.state.state_digest(), root, "{what}");
    }
}

/// Checks rule FOLD-O2.
#[test]
fn a_request_with_a_stale_counter_is_refused_and_a_failed_request_cannot_be_replayed() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 5, stop(&["pool"]));
    let replayed = |got, last| Some(OperatorRefusal::OldCounter { got, last });
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 5, resume(&["pool"]))),
        replayed(5, 5)
    );
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 4, resume(&["pool"]))),
        replayed(4, 5)
    );
    let duplicate = |took_effect| Some(OperatorRefusal::Duplicate { took_effect });
    assert_eq!(operator_refusal(&replicas.submit_request(OPERATOR_ANA, 5, stop(&["pool"]))), duplicate(true));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 6, resume(&["pool"]));
    // A resume that fails because nothing is stopped still consumes its counter, so it cannot lift a later
    // stop.
    let not_stopped = Some(OperatorRefusal::NotStopped(target_id("pool")));
    assert_eq!(operator_refusal(&replicas.submit_request(OPERATOR_ANA, 7, resume(&["pool"]))), not_stopped);
    replicas.submit_and_expect_ok(OPERATOR_BEA, 1, stop(&["pool"]));
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 7, resume(&["pool"]))),
        duplicate(false)
    );
    assert_eq!(replicas.target_modes()[1], Mode::Hold, "each key has a separate counter");
    assert_eq!(operator_refusal(&replicas.submit_request(OPERATOR_BOB, 0, stop(&["pool"]))), replayed(0, 0));
}

/// Checks rule FOLD-O2.
#[test]
fn one_request_cannot_exhaust_a_keys_counter() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let ahead = |got, most| Some(OperatorRefusal::CounterAhead { got, most });
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, u64::MAX, stop(&["pool"]))),
        ahead(u64::MAX, MAX_COUNTER_JUMP)
    );
    let far = MAX_COUNTER_JUMP + 1;
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, far, stop(&["pool"]))),
        ahead(far, MAX_COUNTER_JUMP)
    );
    assert_eq!(
        replicas.target_modes()[1],
        Mode::Act,
        "a refused request has no effect and consumes no counter"
    );
    replicas.submit_and_expect_ok(OPERATOR_ANA, MAX_COUNTER_JUMP, stop(&["pool"]));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2 * MAX_COUNTER_JUMP, stop_and_revoke_plan(&["pool"]));
    let most = 3 * MAX_COUNTER_JUMP;
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, most + 1, stop(&["pool"]))),
        ahead(most + 1, most)
    );
}

/// Checks rule FOLD-O2.
#[test]
fn an_expired_resume_does_not_lift_a_later_stop() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let now = replicas.state.now().expect("all four replicas have ticked");
    let ends = |at| OperatorRequest { expires_at: at, ..replicas.build_request(resume(&["pool"]), 5) };
    let [withheld, in_time] = [ends(UnixMillis::new(now.as_millis() - 1)), ends(now)];
    let seal = |request: &OperatorRequest| request.sign(&operator_keys()[OPERATOR_ANA]).to_json();
    replicas.submit_and_expect_ok(OPERATOR_BEA, 1, stop(&["pool"]));
    let applied = replicas.apply(ControlCommand::OperatorRequest { envelope: seal(&withheld) });
    assert_eq!(operator_refusal(&applied), Some(OperatorRefusal::Expired(withheld.expires_at)));
    assert_eq!(replicas.target_modes()[1], Mode::Hold);
    let applied = replicas.apply(ControlCommand::OperatorRequest { envelope: seal(&in_time) });
    assert_eq!(operator_refusal(&applied), None, "the expired request did not consume the counter");
}

/// Checks rule FOLD-O3.
#[test]
fn a_request_takes_effect_for_all_its_targets_or_for_none() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let unknown = Some(OperatorRefusal::UnknownTarget(target_id("none")));
    assert_eq!(operator_refusal(&replicas.submit_request(OPERATOR_ANA, 1, stop(&["none", "pool"]))), unknown);
    assert_eq!(replicas.target_modes(), [Mode::Act, Mode::Act]);
    replicas.submit_and_expect_ok(
        OPERATOR_BEA,
        1,
        OperatorAction::Stop { targets: TargetSelection::All(AllTargets::All), mode: StopMode::Hold },
    );
    assert_eq!(replicas.target_modes(), [Mode::Hold, Mode::Hold]);
    // Ana may resume her owner's pool but not the dag. The request names both, so neither is resumed.
    let both = operator_refusal(&replicas.submit_request(OPERATOR_ANA, 2, resume(&["dag", "pool"])));
    assert!(matches!(both, Some(OperatorRefusal::NotPermitted { .. })), "{both:?}");
    assert_eq!(replicas.target_modes(), [Mode::Hold, Mode::Hold]);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 3, resume_all());
    assert_eq!(
        replicas.target_modes(),
        [Mode::Hold, Mode::Act],
        "only the targets that Ana may resume are resumed"
    );
    let nothing = operator_refusal(&replicas.submit_request(OPERATOR_ANA, 4, resume_all()));
    assert_eq!(nothing, Some(OperatorRefusal::NothingToResume("ana".to_owned())));
}

/// Checks rules FOLD-O4 and FOLD-O5.
#[test]
fn a_target_stays_stopped_until_the_stopping_operator_or_its_owner_resumes_it() {
    // Each row: the operators who stop owner-0's pool, the operator who resumes it, whether the resume is
    // accepted, and whether the pool is still stopped.
    let cases: [(&[usize], usize, bool, bool); 8] = [
        (&[OPERATOR_ANA], OPERATOR_ANA, true, false),
        (&[OPERATOR_BEA], OPERATOR_BEA, true, false),
        (&[OPERATOR_BEA], OPERATOR_ANA, true, false),
        (&[OPERATOR_ANA], OPERATOR_BEA, false, true),
        (&[OPERATOR_BEA], OPERATOR_BOB, false, true),
        (&[OPERATOR_ANA, OPERATOR_BEA], OPERATOR_ANA, true, false),
        (&[OPERATOR_ANA, OPERATOR_BEA], OPERATOR_BEA, true, true),
        (&[OPERATOR_BEA, OPERATOR_BOB], OPERATOR_BEA, true, true),
    ];
    for (stoppers, resumes, passes, stopped) in cases {
        let mut replicas = FoldHarness::with_agreed_time(4);
        for operator in stoppers {
            replicas.submit_and_expect_ok(*operator, 1, stop(&["pool"]));
        }
        let why = operator_refusal(&replicas.submit_request(resumes, 2, resume(&["pool"])));
        let what = format!("{stoppers:?} stop, {resumes} resumes: {why:?}");
        assert_eq!(why.is_none(), passes, "{what}");
        assert!(why.is_none_or(|why| matches!(why, OperatorRefusal::NotPermitted { .. })), "{what}");
        let pool = replicas.state.operator_state().target(1).expect("the pool exists");
        assert_eq!(pool.is_stopped(), stopped, "{what}");
        assert_eq!(pool.mode() == Mode::Hold, stopped, "{what}");
    }
}

/// Checks rule FOLD-O5.
#[test]
fn a_resume_request_removes_only_the_stops_that_its_signer_has_seen() {
    // Each row: the stops of owner-0's pool in order, the operator who resumes it, the stops that the resume
    // acknowledges, and the operators whose stops remain (`None` if the resume is refused).
    type OperatorStopCounters<'a> = &'a [(usize, u64)];
    let cases: [(OperatorStopCounters<'_>, usize, OperatorStopCounters<'_>, Option<&[usize]>); 9] = [
        (
            &[(OPERATOR_ANA, 3), (OPERATOR_BEA, 5)],
            OPERATOR_ANA,
            &[(OPERATOR_ANA, 3), (OPERATOR_BEA, 5)],
            Some(&[]),
        ),
        // Bea's stop is newer than the acknowledged one, or was issued again.
        (&[(OPERATOR_ANA, 3), (OPERATOR_BEA, 5)], OPERATOR_ANA, &[(OPERATOR_ANA, 3)], Some(&[OPERATOR_BEA])),
        (
            &[(OPERATOR_ANA, 3), (OPERATOR_BEA, 5)],
            OPERATOR_ANA,
            &[(OPERATOR_ANA, 3), (OPERATOR_BEA, 4)],
            Some(&[OPERATOR_BEA]),
        ),
        (
            &[(OPERATOR_BEA, 5), (OPERATOR_ANA, 3), (OPERATOR_BEA, 6)],
            OPERATOR_ANA,
            &[(OPERATOR_ANA, 3), (OPERATOR_BEA, 5)],
            Some(&[OPERATOR_BEA]),
        ),
        (&[(OPERATOR_BEA, 5)], OPERATOR_ANA, &[(OPERATOR_BEA, 4)], None),
        (&[(OPERATOR_BEA, 5)], OPERATOR_ANA, &[(OPERATOR_ANA, 9), (OPERATOR_BOB, 9)], None),
        // Bea's own later stop also remains, because another machine with her key may have sent it.
        (&[(OPERATOR_BEA, 5), (OPERATOR_BEA, 7)], OPERATOR_BEA, &[(OPERATOR_BEA, 5)], None),
        (&[(OPERATOR_BEA, 5), (OPERATOR_BOB, 1)], OPERATOR_BEA, &[(OPERATOR_BEA, 5)], Some(&[OPERATOR_BOB])),
        // Acknowledging a stop does not grant permission to lift it.
        (
            &[(OPERATOR_BEA, 5), (OPERATOR_BOB, 1)],
            OPERATOR_BEA,
            &[(OPERATOR_BEA, 5), (OPERATOR_BOB, 1)],
            Some(&[OPERATOR_BOB]),
        ),
    ];
    for (stops, operator, saw, expected) in cases {
        let what = format!("{stops:?}, {operator} resumes and saw {saw:?}");
        let mut replicas = FoldHarness::with_agreed_time(4);
        for (stopper, counter) in stops {
            replicas.submit_and_expect_ok(*stopper, *counter, stop(&["pool"]));
        }
        let stands = |replicas: &FoldHarness| -> BTreeSet<KeyId> {
            let pool = replicas.state.operator_state().target(1).expect("the pool exists");
            pool.stops().map(|(by, _)| by).collect()
        };
        let before = stands(&replicas);
        let request =
            OperatorAction::Resume { targets: select_targets(&["pool"]), seen: acknowledged_stops(saw) };
        let why = operator_refusal(&replicas.submit_request(operator, 8, request));
        match expected {
            Some(left) => {
                assert_eq!(why, None, "{what}");
                let left = left.iter().map(|operator| operator_keys()[*operator].public().id());
                assert_eq!(stands(&replicas), left.collect(), "{what}");
            }
            None => {
                assert!(matches!(why, Some(OperatorRefusal::StoppedLater { .. })), "{what}: {why:?}");
                assert_eq!(stands(&replicas), before, "{what}");
            }
        }
    }
}

/// Checks rule FOLD-O5.
#[test]
fn resuming_all_targets_does_not_resume_those_stopped_after_the_request_was_signed() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_and_expect_ok(OPERATOR_BEA, 1, stop(&["pool"]));
    let all = |counter| OperatorAction::Resume {
        targets: TargetSelection::All(AllTargets::All),
        seen: acknowledged_stops(&[(OPERATOR_BEA, counter)]),
    };
    replicas.submit_and_expect_ok(OPERATOR_BEA, 2, stop(&["dag"]));
    replicas.submit_and_expect_ok(OPERATOR_BEA, 3, all(1));
    assert_eq!(replicas.target_modes(), [Mode::Hold, Mode::Act], "the later stop holds");
    let later = operator_refusal(&replicas.submit_request(OPERATOR_BEA, 4, all(1)));
    let expected = OperatorRefusal::StoppedLater { target: target_id("dag"), operator: "bea".to_owned() };
    assert_eq!(later, Some(expected));
    replicas.submit_and_expect_ok(OPERATOR_BEA, 5, all(2));
    assert_eq!(replicas.target_modes(), [Mode::Act, Mode::Act]);
}

/// Checks rule FOLD-O4.
#[test]
fn stopping_a_target_again_never_makes_its_mode_less_restrictive() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
    assert_eq!(replicas.target_modes()[1], Mode::Hold);
    replicas.submit_and_expect_ok(OPERATOR_BEA, 1, stop_and_revoke_plan(&["pool"]));
    assert_eq!(replicas.target_modes()[1], Mode::Revoked);
    replicas.submit_and_expect_ok(OPERATOR_BEA, 2, stop(&["pool"]));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2, stop(&["pool"]));
    assert_eq!(replicas.target_modes()[1], Mode::Revoked);
    assert_eq!(replicas.state.operator_state().target(1).expect("the pool exists").stops().count(), 2);
}

/// Checks rule FOLD-O6.
#[test]
fn after_a_resume_the_earlier_plan_stays_on_hold_and_the_next_plan_may_be_applied() {
    for (mut replicas, request, stopped, kept) in [
        (FoldHarness::under_rules_3(4), stop(&["pool"]), Mode::Hold, Mode::Hold),
        (FoldHarness::under_rules_3(4), stop_and_revoke_plan(&["pool"]), Mode::Revoked, Mode::Revoked),
        (FoldHarness::with_agreed_time(4), stop(&["pool"]), Mode::Hold, Mode::Waiting),
        (FoldHarness::with_agreed_time(4), stop_and_revoke_plan(&["pool"]), Mode::Revoked, Mode::Waiting),
    ] {
        replicas.run_until_cycle(2);
        let first = plan(&replicas.state, 2, Digest::ZERO, 1020);
        assert_eq!(plan_refusal(&replicas.log_plan(&first)), None);
        replicas.submit_and_expect_ok(OPERATOR_BEA, 1, request);
        assert_eq!(replicas.target_modes()[1], stopped);
        let applied = replicas.submit_and_expect_ok(OPERATOR_ANA, 1, resume(&["pool"]));
        assert_eq!(replicas.target_modes()[1], kept, "the plan was logged before the stop");
        assert_eq!(derived_heads(&applied)[0].targets[1].mode, kept);
        replicas.run_until_cycle(3);
        let second = plan(&replicas.state, 3, plan_digest(&first), 1030);
        let applied = replicas.log_plan(&second);
        assert_eq!(plan_refusal(&applied), None);
        let line = &derived_heads(&applied)[0].targets[1];
        assert_eq!((line.mode, line.plan), (Mode::Act, plan_digest(&second)));
    }
    // Without a plan, there is nothing to keep on hold.
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop_and_revoke_plan(&["pool"]));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2, resume(&["pool"]));
    assert_eq!(replicas.target_modes()[1], Mode::Act);
}

/// Checks rule FOLD-O7.
#[test]
fn a_plan_for_a_stopped_target_and_one_that_was_decided_before_the_resume_are_refused() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.run_until_cycle(2);
    let decided = plan(&replicas.state, 2, Digest::ZERO, 1020);
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
    assert_eq!(plan_refusal(&replicas.log_plan(&decided)), Some(PlanRefusal::Stopped));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2, resume(&["pool"]));
    assert_eq!(plan_refusal(&replicas.log_plan(&decided)), Some(PlanRefusal::BeforeResume));
    assert_eq!(replicas.state.newest_seq(&target_id("pool")), Some(CycleNumber::ZERO));
    replicas.run_until_cycle(3);
    assert_eq!(plan_refusal(&replicas.log_plan(&plan(&replicas.state, 3, Digest::ZERO, 1030))), None);
}

/// Checks rule FOLD-O8.
#[test]
fn the_snapshot_names_the_stopped_targets_and_who_stopped_them() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    replicas.submit_and_expect_ok(OPERATOR_BEA, 1, stop(&["pool"]));
    let closed = replicas.close_window_with_all_reports(100, &window_summary(&[("queue", 1)]));
    let stopped = replicas.state.snapshot(&closed).stopped;
    assert_eq!(stopped, BTreeMap::from([(target_id("pool"), vec!["bea".to_owned()])]));
    replicas.submit_and_expect_ok(OPERATOR_BEA, 2, resume(&["pool"]));
    assert_eq!(replicas.state.snapshot(&closed).stopped, BTreeMap::new());
}

/// Checks rule FOLD-O9.
#[test]
fn a_new_head_is_derived_immediately_after_a_target_is_stopped_or_resumed() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let before = replicas.state.state_digest();
    let numbers = |applied: &AppliedChanges| -> Vec<u64> {
        derived_heads(applied).iter().map(|head| head.number.number()).collect()
    };
    let applied = replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
    let FoldChange::OperatorRequestLogged { heads: reported, request } = &applied.changes[0] else {
        panic!("{applied:?}")
    };
    assert_eq!(request.operator().name, "ana");
    let first = numbers(&applied)[0];
    assert_eq!(reported, &[(Shard::new(0), HeadNumber::new(first))]);
    let modes: Vec<Mode> = derived_heads(&applied)[0].targets.iter().map(|line| line.mode).collect();
    assert_eq!(modes, [Mode::Act, Mode::Hold]);
    assert_ne!(replicas.state.state_digest(), before);
    // A repeated stop or a partial resume may leave the modes unchanged, but still produces a head.
    assert_eq!(numbers(&replicas.submit_and_expect_ok(OPERATOR_BEA, 1, stop(&["pool"]))), [first + 1]);
    assert_eq!(numbers(&replicas.submit_and_expect_ok(OPERATOR_BEA, 2, resume(&["pool"]))), [first + 2]);
    assert_eq!(
        numbers(&replicas.submit_and_expect_ok(
            OPERATOR_ANA,
            2,
            bind_agent_key("pool", &numbered_agent_key(1))
        )),
        [first + 3],
        "the roster changes"
    );
    assert_eq!(numbers(&replicas.submit_request(OPERATOR_ANA, 3, resume(&["none"]))), [0; 0]);
}

/// Checks rule FOLD-O9.
#[test]
fn a_target_stopped_before_replicas_agree_on_a_time_is_shown_as_stopped_in_the_first_head() {
    let mut replicas = FoldHarness::new(4);
    let applied = replicas.submit_and_expect_ok(OPERATOR_ANA, 1, stop(&["pool"]));
    assert_eq!(derived_heads(&applied).len(), 0);
    let ticked = replicas.submit_all_clocks(START_SECS);
    let first = ticked.iter().flat_map(derived_heads).next().expect("agreed time gives the first head");
    assert_eq!(first.targets[1].mode, Mode::Hold);
}

/// Checks rules FOLD-O10 to FOLD-O12.
#[test]
fn only_receipts_from_bound_keys_are_accepted() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
    replicas.log_plan(&plan);
    let (first, second) = (agent_secret_key(), numbered_agent_key(1));
    let answer = |replicas: &mut FoldHarness, key: &SecretKey, counter| {
        // Two agents never send identical receipts.
        let is_first = key.public() == first.public();
        let at = UnixMillis::new(START_SECS + u64::from(is_first));
        let envelope = signed_receipt(&Receipt { at, ..receipt(&plan, counter) }, key);
        receipt_refusal(&replicas.apply(ControlCommand::Receipt { envelope }))
    };
    let unbound = |key: &SecretKey| Some(ReceiptRefusal::UnboundKey(key.public().id()));
    assert_eq!(answer(&mut replicas, &second, 1), unbound(&second));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, bind_agent_key("pool", &second));
    assert_eq!(answer(&mut replicas, &second, 1), None);
    assert_eq!(answer(&mut replicas, &first, 1), None, "each key has a separate counter");
    assert_eq!(answer(&mut replicas, &second, 1), Some(ReceiptRefusal::Replayed));
    replicas.submit_and_expect_ok(OPERATOR_ANA, 2, unbind_agent_key("pool", &first));
    assert_eq!(answer(&mut replicas, &first, 2), unbound(&first));
    assert_eq!(answer(&mut replicas, &second, 2), None);
    // Binding a key again does not allow its old receipts to be replayed.
    replicas.submit_and_expect_ok(OPERATOR_ANA, 3, bind_agent_key("pool", &first));
    assert_eq!(answer(&mut replicas, &first, 1), Some(ReceiptRefusal::Replayed));
    assert_eq!(answer(&mut replicas, &first, 2), None);
    let both = receipt_signed_by(&receipt(&plan, 9), &[&first, &second]);
    let refusal = receipt_refusal(&replicas.apply(ControlCommand::Receipt { envelope: both }));
    assert!(matches!(refusal, Some(ReceiptRefusal::NotVerified(_))), "{refusal:?}");
}

/// Checks rule FOLD-O19.
#[test]
fn one_request_changes_the_agents_of_all_its_targets_or_of_none() {
    let (old, new) = (agent_secret_key(), numbered_agent_key(1));
    let change = |bind: Option<&SecretKey>, unbind: Option<&SecretKey>| OperatorAction::ChangeAgents {
        targets: ["dag", "pool"].map(target_id).into(),
        bind: bind.map(raw_public_key),
        unbind: unbind.map(|key| key.public().id()),
    };
    let bound = |replicas: &FoldHarness, key: &SecretKey| {
        [0, 1].map(|index| {
            replicas
                .state
                .operator_state()
                .target(index)
                .is_some_and(|permit| permit.is_bound(key.public().id()))
        })
    };
    let mut two_owners = FoldHarness::with_agreed_time(4);
    let why = operator_refusal(&two_owners.submit_request(OPERATOR_BEA, 1, change(Some(&new), None)));
    assert!(matches!(why, Some(OperatorRefusal::NotPermitted { .. })), "{why:?}");
    assert_eq!(bound(&two_owners, &new), [false; 2]);

    let mut genesis = genesis();
    genesis.targets[0].owner = "owner-0".to_owned();
    let mut replicas = FoldHarness::with_genesis(4, genesis.clone());
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1, bind_agent_key("dag", &new));
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 2, change(None, Some(&old)))),
        Some(OperatorRefusal::LastKey)
    );
    assert_eq!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 3, change(Some(&owner_keys()[0]), None))),
        Some(OperatorRefusal::KeyTaken)
    );
    assert!(
        operator_refusal(&replicas.submit_request(OPERATOR_ANA, 4, change(Some(&new), Some(&new)))).is_some()
    );
    assert_eq!((bound(&replicas, &old), bound(&replicas, &new)), ([true; 2], [true, false]));
    for counter in [5, 6] {
        replicas.submit_and_expect_ok(OPERATOR_ANA, counter, change(Some(&new), Some(&old)));
        assert_eq!((bound(&replicas, &old), bound(&replicas, &new)), ([false; 2], [true; 2]));
    }

    let mut first = FoldHarness::with_genesis(4, Genesis { rules: Rules::One, ..genesis });
    let before = first.state.operator_state().clone();
    assert!(matches!(
        operator_refusal(&first.submit_request(OPERATOR_ANA, 1, change(Some(&new), None))),
        Some(OperatorRefusal::NotVerified(_))
    ));
    assert_eq!(*first.state.operator_state(), before, "earlier releases consume no counter for this request");
}

fn receipt_signed_by(receipt: &Receipt, keys: &[&SecretKey]) -> Vec<u8> {
    let body = receipt.to_bytes();
    let bytes = encode_pae(RECEIPT_TYPE, &body);
    let signatures = keys.iter().map(|key| (key.public().id(), key.sign(&bytes))).collect();
    Envelope::new(RECEIPT_TYPE, body, signatures).to_json()
}

/// Checks rules FOLD-O10 and FOLD-O11.
#[test]
fn binding_an_agent_key_needs_a_valid_key_and_an_operator_of_the_targets_owner() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let keyid = |key: &SecretKey| key.public().id();
    let (spare, other) = (numbered_agent_key(1), numbered_agent_key(2));
    let replace = |key: &SecretKey, replaced: &SecretKey| OperatorAction::BindAgent {
        target: target_id("pool"),
        ed25519: raw_public_key(key),
        replaces: Some(keyid(replaced)),
    };
    let weak = OperatorAction::BindAgent { target: target_id("pool"), ed25519: Digest::ZERO, replaces: None };
    let replica = replicas.keys[2].clone();
    type RefusalMatcher = fn(&OperatorRefusal) -> bool;
    let cases: [(usize, OperatorAction, RefusalMatcher); 11] = [
        (OPERATOR_BEA, bind_agent_key("pool", &spare), |why| {
            matches!(why, OperatorRefusal::NotPermitted { .. })
        }),
        (OPERATOR_BEA, unbind_agent_key("pool", &agent_secret_key()), |why| {
            matches!(why, OperatorRefusal::NotPermitted { .. })
        }),
        (OPERATOR_ANA, bind_agent_key("none", &spare), |why| {
            matches!(why, OperatorRefusal::UnknownTarget(_))
        }),
        (OPERATOR_ANA, weak, |why| matches!(why, OperatorRefusal::BadKey(_))),
        (OPERATOR_ANA, bind_agent_key("pool", &replica), |why| *why == OperatorRefusal::KeyTaken),
        (OPERATOR_ANA, bind_agent_key("pool", &operator_keys()[OPERATOR_BOB]), |why| {
            *why == OperatorRefusal::KeyTaken
        }),
        (OPERATOR_ANA, bind_agent_key("pool", &owner_keys()[3]), |why| *why == OperatorRefusal::KeyTaken),
        (OPERATOR_ANA, bind_agent_key("pool", &agent_secret_key()), |why| {
            matches!(why, OperatorRefusal::AlreadyBound(_))
        }),
        (OPERATOR_ANA, replace(&spare, &other), |why| matches!(why, OperatorRefusal::NotBound(_))),
        (OPERATOR_ANA, unbind_agent_key("pool", &other), |why| matches!(why, OperatorRefusal::NotBound(_))),
        (OPERATOR_ANA, unbind_agent_key("pool", &agent_secret_key()), |why| *why == OperatorRefusal::LastKey),
    ];
    let before = replicas.state.operator_state().target(1).cloned();
    for (counter, (operator, request, expected)) in (1..).zip(cases) {
        let why = operator_refusal(&replicas.submit_request(operator, counter, request.clone()));
        assert!(why.as_ref().is_some_and(expected), "{request}: {why:?}");
        assert_eq!(replicas.state.operator_state().target(1).cloned(), before, "{request}");
    }
    replicas.submit_and_expect_ok(OPERATOR_ANA, 100, replace(&spare, &agent_secret_key()));
    let pool = replicas.state.operator_state().target(1).expect("the pool exists");
    assert_eq!(pool.bound_agent_keys().map(PublicKey::id).collect::<Vec<_>>(), [keyid(&spare)]);
}

/// Checks rule FOLD-O10.
#[test]
fn a_targets_current_and_lifetime_key_bindings_are_limited() {
    let mut replicas = FoldHarness::with_agreed_time(1);
    for number in 1..8 {
        replicas.submit_and_expect_ok(
            OPERATOR_ANA,
            number,
            bind_agent_key("pool", &numbered_agent_key(number)),
        );
    }
    let full = operator_refusal(&replicas.submit_request(
        OPERATOR_ANA,
        8,
        bind_agent_key("pool", &numbered_agent_key(8)),
    ));
    assert!(matches!(full, Some(OperatorRefusal::TooManyKeys { most: 8, .. })), "{full:?}");
    for number in 8..256 {
        let replaces = Some(numbered_agent_key(number - 1).public().id());
        let ed25519 = raw_public_key(&numbered_agent_key(number));
        let target = target_id("pool");
        replicas.submit_and_expect_ok(
            OPERATOR_ANA,
            100 + number,
            OperatorAction::BindAgent { target, ed25519, replaces },
        );
    }
    let replaces = Some(numbered_agent_key(255).public().id());
    let target = target_id("pool");
    let one_more =
        OperatorAction::BindAgent { target, ed25519: raw_public_key(&numbered_agent_key(256)), replaces };
    let full = operator_refusal(&replicas.submit_request(OPERATOR_ANA, 1000, one_more));
    assert!(matches!(full, Some(OperatorRefusal::TooManyKeys { most: 256, .. })), "{full:?}");
    // A key that was bound before can be bound again.
    let replaces = Some(numbered_agent_key(255).public().id());
    let back = OperatorAction::BindAgent {
        target: target_id("pool"),
        ed25519: raw_public_key(&numbered_agent_key(20)),
        replaces,
    };
    replicas.submit_and_expect_ok(OPERATOR_ANA, 1001, back);
}

#[test]
fn validating_a_request_gives_the_same_result_as_applying_it() {
    use crate::{fold::EpochContext, operator_request::VerifiedOperatorRequest};
    let mut replicas = FoldHarness::with_agreed_time(4);
    let requests = [
        (OPERATOR_BEA, 1, stop(&["pool"])),
        (OPERATOR_BOB, 1, resume(&["pool"])),
        (OPERATOR_BEA, 1, resume(&["pool"])),
        (OPERATOR_BEA, 2, resume(&["pool"])),
        (OPERATOR_BEA, 3, resume(&["pool"])),
        (
            OPERATOR_BEA,
            4,
            OperatorAction::Resume {
                targets: select_targets(&["pool"]),
                seen: acknowledged_stops(&[(OPERATOR_BEA, 1)]),
            },
        ),
        (OPERATOR_BEA, 5, bind_agent_key("pool", &numbered_agent_key(1))),
        (OPERATOR_ANA, 4, bind_agent_key("pool", &numbered_agent_key(1))),
        (OPERATOR_ANA, 5, bind_agent_key("pool", &numbered_agent_key(1))),
        (OPERATOR_ANA, 6, unbind_agent_key("pool", &numbered_agent_key(1))),
        (OPERATOR_ANA, 7, unbind_agent_key("pool", &agent_secret_key())),
    ];
    for (operator, counter, request) in requests {
        let envelope =
            replicas.build_request(request.clone(), counter).sign(&operator_keys()[operator]).to_json();
        let state = &replicas.state;
        let (cluster, epoch) = (state.committee().cluster(), state.committee().epoch());
        let verified = VerifiedOperatorRequest::verify(&envelope, state.operators(), cluster, epoch);
        let parties = EpochContext {
            genesis: state.genesis(),
            operators: state.operators(),
            committee: state.committee(),
        };
        let judged = state.operator_state().check_request(&verified.expect("the request is signed"), parties);
        let taken = operator_refusal(&replicas.apply(ControlCommand::OperatorRequest { envelope }));
        assert_eq!(judged.err(), taken, "{request}");
    }
}
