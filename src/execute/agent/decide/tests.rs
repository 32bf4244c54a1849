//! Tests for each rule and the result of breaking it, followed by a test of the order of the rules.

use super::{
    AgentStep, DecisionInputs, DocumentRefusal, HeadFreshnessTracker, HeadRefusal, IdleReason, TrustConfig,
    admit_head, decide_next_step, newest_head,
};
use crate::agent::state::{
    AgentState, ApplyGoal, Equivocation, HeadHighWaterMark, PlanProgress, ReceiptDetails,
};
use quorate_documents::{
    certified::{CertificateError, Certified},
    fixtures::{
        agent_key, certified_head, certified_plan, head, head_listing_plan, next_root, owner_keys, plan,
        replica_keys, roots, signed_envelope, target,
    },
    head::{HEAD_TYPE, Head, Mode},
    plan::{DesiredState, Limits, OnStale, PLAN_TYPE, Plan, Preconditions},
    receipt::{ReceiptOutcome, Refusal},
    root::{ROOT_TYPE, RecoveryPoint, Root},
};
use quorate_types::{
    CycleNumber, Digest, EnvelopeError, Epoch, HeadNumber, Height, Millis, Shard, ShortName, TargetId,
    UnixMillis,
};

const DAY_MS: u64 = 86_400_000;
const WALL_CLOCK_TIME: UnixMillis = UnixMillis::new(1_002_000);

fn slots(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

fn trust_config() -> TrustConfig {
    TrustConfig {
        roots: roots(),
        target: target(),
        shard: Shard::new(0),
        stale_after: Millis::from_secs(30),
        clock_tolerance: Millis::from_secs(30),
    }
}

fn fresh_state() -> AgentState {
    AgentState::new(trust_config().roots.newest_root().committee().cluster(), target())
}

/// Returns a state in which the agent has accepted `plan` and reached `progress`.
fn state_with_plan(plan: &Plan, progress: PlanProgress) -> AgentState {
    let mut state = fresh_state();
    state.store_head_if_newer(&certified_head(&head_listing_plan(6, Mode::Act, plan)));
    let account = ReceiptDetails {
        outcome: ReceiptOutcome::Applied {},
        before: slots(3),
        after: slots(6),
        at: UnixMillis::ZERO,
    };
    state.record_outcome(certified_plan(plan), progress, account, &agent_key());
    state
}

fn applied_progress() -> PlanProgress {
    PlanProgress::Done { outcome: ReceiptOutcome::Applied {} }
}

fn envelope_of(plan: &Plan) -> Vec<u8> {
    certified_plan(plan).envelope().to_json()
}

struct DecisionCase {
    state: AgentState,
    head: Option<Head>,
    plan: Option<Vec<u8>>,
    observed: Option<DesiredState>,
    monotonic: Millis,
    wall: UnixMillis,
    trust: TrustConfig,
}

/// Returns test inputs that pass all of the agent's checks: plan 37 grows a pool from 3 slots to 6.
fn valid_case() -> DecisionCase {
    DecisionCase {
        state: fresh_state(),
        head: Some(head(7, Mode::Act)),
        plan: Some(envelope_of(&plan())),
        observed: Some(slots(3)),
        monotonic: Millis::from_secs(30),
        wall: WALL_CLOCK_TIME,
        trust: trust_config(),
    }
}

/// Returns a valid case like [`valid_case`], whose head names `plan`.
fn valid_case_for_plan(plan: &Plan) -> DecisionCase {
    DecisionCase {
        head: Some(head_listing_plan(7, Mode::Act, plan)),
        plan: Some(envelope_of(plan)),
        ..valid_case()
    }
}

impl DecisionCase {
    fn next_step(self) -> AgentStep {
        let head = self.head.map(|head| certified_head(&head));
        let freshness = HeadFreshnessTracker { newest: None, advances: 1, advanced_at: Millis::ZERO };
        let now = DecisionInputs {
            head: head.as_ref(),
            plan: self.plan.as_deref(),
            observed: self.observed,
            freshness,
            monotonic: self.monotonic,
            wall: self.wall,
        };
        decide_next_step(&self.trust, &self.state, &now)
    }
}

fn refusal_step(plan: &Plan, why: Refusal) -> AgentStep {
    AgentStep::Refuse { plan: Box::new(certified_plan(plan)), why }
}

#[test]
fn a_plan_that_passes_every_rule_is_applied() {
    let expected = AgentStep::Apply {
        plan: Box::new(certified_plan(&plan())),
        before: slots(3),
        aim: ApplyGoal::Desired,
    };
    assert_eq!(valid_case().next_step(), expected);
}

#[test]
fn missing_inputs_are_requested_one_at_a_time() {
    let fetch = AgentStep::Fetch { seq: CycleNumber::new(37), digest: Digest::of(&plan().to_bytes()) };
    assert_eq!(DecisionCase { plan: None, observed: None, ..valid_case() }.next_step(), fetch);
    let read = AgentStep::Read(Box::new(certified_plan(&plan())));
    assert_eq!(DecisionCase { observed: None, ..valid_case() }.next_step(), read);
}

#[test]
fn a_target_in_the_desired_state_needs_only_a_receipt() {
    let expected = AgentStep::AlreadyThere { plan: Box::new(certified_plan(&plan())), state: slots(6) };
    assert_eq!(DecisionCase { observed: Some(slots(6)), ..valid_case() }.next_step(), expected);
}

#[test]
fn rule_1_a_head_that_is_not_certified_for_this_target_is_rejected() {
    let admit = |envelope: &[u8]| admit_head(&trust_config(), None, envelope);
    let sealed =
        |head: &Head, signers: usize| signed_envelope(HEAD_TYPE, head.to_bytes(), &replica_keys()[..signers]);
    let good = head(7, Mode::Act);
    assert!(admit(&sealed(&good, 3)).is_ok());
    assert_eq!(
        admit(&sealed(&good, 2)),
        Err(CertificateError::from(EnvelopeError::TooFewSignatures { got: 2, needed: 3 }).into())
    );
    assert!(matches!(admit(b"{"), Err(HeadRefusal::NotCertified(_))));
    let as_plan = signed_envelope(PLAN_TYPE, good.to_bytes(), &replica_keys());
    assert!(matches!(admit(&as_plan), Err(HeadRefusal::NotCertified(_))));
    let other = Head { cluster: Digest::ZERO, epoch: Epoch::new(2), ..good.clone() };
    assert!(matches!(admit(&sealed(&other, 3)), Err(HeadRefusal::NotCertified(_))));
    let other = Head { shard: Shard::new(1), ..good.clone() };
    assert!(matches!(admit(&sealed(&other, 3)), Err(HeadRefusal::OtherShard { .. })));
    let twice = [good.targets.clone(), good.targets.clone()].concat();
    for targets in [Vec::new(), twice] {
        let other = Head { targets, ..good.clone() };
        assert_eq!(admit(&sealed(&other, 3)), Err(HeadRefusal::NotNamed(target())));
    }
}

#[test]
fn rule_10_a_head_of_another_epoch_is_distinguished_from_an_uncertified_one() {
    let refused = |trust: &TrustConfig, head: &Head, signers: usize| {
        let envelope = signed_envelope(HEAD_TYPE, head.to_bytes(), &replica_keys()[..signers]);
        admit_head(trust, None, &envelope).expect_err("it is of another epoch")
    };
    let (first, mut second) = (trust_config(), trust_config());
    second
        .roots
        .append_successor(&signed_envelope(ROOT_TYPE, next_root().to_bytes(), &owner_keys()))
        .expect("it follows");
    let old = head(7, Mode::Act);
    let [one, two] = [Epoch::new(1), Epoch::new(2)];
    let ahead = Head { epoch: two, ..old.clone() };
    assert_eq!(refused(&first, &ahead, 0), HeadRefusal::OtherEpoch { got: two, newest: one });
    assert_eq!(refused(&second, &old, 3), HeadRefusal::OtherEpoch { got: one, newest: two });
    assert!(
        matches!(refused(&second, &old, 2), HeadRefusal::NotCertified(_)),
        "it lacks a quorum of the old epoch"
    );
    assert!(
        matches!(refused(&second, &ahead, 2), HeadRefusal::NotCertified(_)),
        "it lacks a quorum of the current epoch"
    );
}

#[test]
fn rule_2_older_heads_and_equivocating_heads_are_rejected() {
    let newest = HeadHighWaterMark::from_head(&certified_head(&head(7, Mode::Act)));
    let admit =
        |head: &Head| admit_head(&trust_config(), Some(&newest), &certified_head(head).envelope().to_json());
    assert!(admit(&head(8, Mode::Act)).is_ok());
    assert!(admit(&head(7, Mode::Act)).is_ok());
    let (got, known) = (HeadNumber::new(6), HeadNumber::new(7));
    assert_eq!(admit(&head(6, Mode::Act)), Err(HeadRefusal::GoneBack { got, newest: known }));
    let other = certified_head(&head(7, Mode::Hold)).envelope().clone();
    let proof = Box::new(Equivocation { kept: newest.envelope.clone(), other });
    assert_eq!(admit(&head(7, Mode::Hold)), Err(HeadRefusal::Equivocation { number: known, proof }));
}

#[test]
fn the_newest_head_among_several_replicas_is_chosen() {
    let heads = |numbers: &[(u64, Mode)]| {
        newest_head(numbers.iter().map(|(number, mode)| certified_head(&head(*number, *mode))).collect())
    };
    let number = |heads: Result<Option<Certified<Head>>, _>| {
        heads.map(|head| head.map(|head| head.document().number.number())).ok()
    };
    assert_eq!(number(heads(&[])), Some(None));
    assert_eq!(number(heads(&[(5, Mode::Act), (7, Mode::Act), (6, Mode::Hold)])), Some(Some(7)));
    assert_eq!(number(heads(&[(7, Mode::Act), (7, Mode::Act)])), Some(Some(7)));
    assert_eq!(number(heads(&[(7, Mode::Act), (7, Mode::Hold)])), None);
}

#[test]
fn rule_3_nothing_new_is_applied_while_heads_are_stale() {
    let late = Millis::new(30_001);
    assert_eq!(
        DecisionCase { monotonic: late, ..valid_case() }.next_step(),
        AgentStep::Wait(IdleReason::Stale)
    );
    assert_eq!(
        DecisionCase { monotonic: late, head: None, ..valid_case() }.next_step(),
        AgentStep::Wait(IdleReason::Stale)
    );
    assert_eq!(DecisionCase { head: None, ..valid_case() }.next_step(), AgentStep::Wait(IdleReason::NoHead));
}

#[test]
fn rule_3_stale_heads_roll_back_a_plan_only_if_its_on_stale_mode_is_rollback() {
    let holding = Plan { on_stale: OnStale::Hold, ..plan() };
    let late = |state| DecisionCase {
        state,
        monotonic: Millis::new(30_001),
        observed: Some(slots(6)),
        ..valid_case()
    };
    assert_eq!(
        late(state_with_plan(&holding, applied_progress())).next_step(),
        AgentStep::Wait(IdleReason::Stale)
    );
    let back = AgentStep::Apply {
        plan: Box::new(certified_plan(&plan())),
        before: slots(6),
        aim: ApplyGoal::Rollback,
    };
    let noop = PlanProgress::Done { outcome: ReceiptOutcome::Noop {} };
    for progress in [applied_progress(), noop] {
        assert_eq!(late(state_with_plan(&plan(), progress.clone())).next_step(), back);
        let unread = DecisionCase { observed: None, ..late(state_with_plan(&plan(), progress)) };
        assert_eq!(unread.next_step(), AgentStep::Read(Box::new(certified_plan(&plan()))));
    }
    let found = |state| {
        DecisionCase { observed: Some(state), ..late(state_with_plan(&plan(), applied_progress())) }
            .next_step()
    };
    let already = AgentStep::AlreadyBack { plan: Box::new(certified_plan(&plan())), state: slots(3) };
    assert_eq!(found(slots(3)), already);
    assert_eq!(
        found(slots(9)),
        refusal_step(&plan(), Refusal::Precondition),
        "something else has changed the target"
    );
    let refused = PlanProgress::Done { outcome: ReceiptOutcome::Refused { why: Refusal::Expired } };
    let reverted = PlanProgress::Done { outcome: ReceiptOutcome::Reverted {} };
    for progress in [refused, reverted, PlanProgress::Interrupted {}, PlanProgress::RolledBack {}] {
        assert_eq!(late(state_with_plan(&plan(), progress)).next_step(), AgentStep::Wait(IdleReason::Stale));
    }
}

#[test]
fn under_rules_3_an_agent_with_stale_heads_never_undoes_a_possible_manual_change() {
    let step = |plan: &Plan, outcome, observed| {
        let mut state = state_with_plan(plan, PlanProgress::Done { outcome });
        state.store_head_if_newer(&certified_head(&Head {
            roster: Some(Digest::ZERO),
            ..head_listing_plan(7, Mode::Act, plan)
        }));
        DecisionCase {
            state,
            monotonic: Millis::new(30_001),
            observed: Some(observed),
            ..valid_case_for_plan(plan)
        }
        .next_step()
    };
    assert_eq!(
        step(&plan(), ReceiptOutcome::Applied {}, slots(3)),
        refusal_step(&plan(), Refusal::Precondition)
    );
    let (running, paused) = (DesiredState::Running {}, DesiredState::Paused {});
    let preconditions = Preconditions { state: running };
    let pause =
        Plan { desired: paused, rollback: running, preconditions, limits: Limits::Switch {}, ..plan() };
    assert_eq!(step(&pause, ReceiptOutcome::Noop {}, paused), AgentStep::Wait(IdleReason::Stale));
    assert!(matches!(
        step(&pause, ReceiptOutcome::Applied {}, paused),
        AgentStep::Apply { aim: ApplyGoal::Rollback, .. }
    ));
}

#[test]
fn rule_3_a_target_on_hold_is_left_unchanged_while_heads_are_stale() {
    let back = AgentStep::Apply {
        plan: Box::new(certified_plan(&plan())),
        before: slots(6),
        aim: ApplyGoal::Rollback,
    };
    for (mode, expected) in [
        (Mode::Hold, AgentStep::Wait(IdleReason::StaleOnHold)),
        (Mode::Revoked, AgentStep::Wait(IdleReason::StaleOnHold)),
        (Mode::Act, back),
    ] {
        let mut state = state_with_plan(&plan(), applied_progress());
        state.store_head_if_newer(&certified_head(&head(8, mode)));
        // `None` covers a restart, before any head has arrived.
        for head in [Some(head(8, mode)), None] {
            let (state, observed) = (state.clone(), Some(slots(6)));
            let late = DecisionCase { state, head, observed, monotonic: Millis::new(30_001), ..valid_case() };
            assert_eq!(late.next_step(), expected, "{mode:?}");
        }
    }
}

#[test]
fn rule_3_an_agent_that_was_down_for_long_needs_a_head_before_it_rolls_back() {
    for (head, down_s, rolls_back) in
        [(None, 55, true), (None, 65, false), (Some(head(6, Mode::Act)), 3_600, true)]
    {
        let monotonic = Millis::from_secs(600);
        let wall = WALL_CLOCK_TIME.plus(Millis::from_secs(down_s)).plus(monotonic);
        let state = state_with_plan(&plan(), applied_progress());
        let step = DecisionCase { state, head, observed: Some(slots(6)), monotonic, wall, ..valid_case() }
            .next_step();
        assert_eq!(
            matches!(step, AgentStep::Apply { aim: ApplyGoal::Rollback, .. }),
            rolls_back,
            "{down_s} s"
        );
    }
}

#[test]
fn rule_3_a_fresh_head_reapplies_a_rolled_back_plan() {
    let taken_back = || state_with_plan(&plan(), PlanProgress::RolledBack {});
    let again = AgentStep::Apply {
        plan: Box::new(certified_plan(&plan())),
        before: slots(3),
        aim: ApplyGoal::Desired,
    };
    assert_eq!(DecisionCase { state: taken_back(), plan: None, ..valid_case() }.next_step(), again);
    let expired = Plan { expires_at: UnixMillis::new(1_001_000), ..plan() };
    let state = state_with_plan(&expired, PlanProgress::RolledBack {});
    assert_eq!(
        DecisionCase { state, ..valid_case_for_plan(&expired) }.next_step(),
        AgentStep::Wait(IdleReason::ExpiredSince)
    );
    for (mode, idle) in [(Mode::Hold, IdleReason::Hold), (Mode::Revoked, IdleReason::Revoked)] {
        let held = DecisionCase { state: taken_back(), head: Some(head(8, mode)), ..valid_case() };
        assert_eq!(held.next_step(), AgentStep::Wait(idle));
    }
    let there = DecisionCase { state: taken_back(), observed: Some(slots(6)), ..valid_case() };
    assert_eq!(
        there.next_step(),
        AgentStep::AlreadyThere { plan: Box::new(certified_plan(&plan())), state: slots(6) }
    );
    let moved = DecisionCase { state: taken_back(), observed: Some(slots(9)), ..valid_case() };
    assert_eq!(moved.next_step(), refusal_step(&plan(), Refusal::Precondition));
    let newer = Plan { seq: CycleNumber::new(38), ..plan() };
    let superseded = DecisionCase { state: taken_back(), ..valid_case_for_plan(&newer) };
    let next = AgentStep::Apply {
        plan: Box::new(certified_plan(&newer)),
        before: slots(3),
        aim: ApplyGoal::Desired,
    };
    assert_eq!(superseded.next_step(), next);
}

#[test]
fn rule_3_a_plan_with_on_stale_hold_is_up_to_date_when_heads_are_fresh_again() {
    let holding = Plan { on_stale: OnStale::Hold, ..plan() };
    let kept = || DecisionCase {
        state: state_with_plan(&holding, applied_progress()),
        observed: Some(slots(6)),
        ..valid_case_for_plan(&holding)
    };
    assert_eq!(
        DecisionCase { monotonic: Millis::new(30_001), ..kept() }.next_step(),
        AgentStep::Wait(IdleReason::Stale)
    );
    assert_eq!(kept().next_step(), AgentStep::Wait(IdleReason::UpToDate));
}

#[test]
fn rule_4_nothing_new_is_applied_while_the_clock_is_skewed() {
    for (wall, expected) in [
        (1_031_000, None),
        (1_031_001, Some("no new head for 30 s: ")),
        (971_000, None),
        (970_999, Some("this machine's clock is 30 s behind the quorum's: ")),
        (1_001_000 + DAY_MS, Some("no new head for 86400 s: ")),
        (0, Some("this machine's clock is 1001 s behind the quorum's: ")),
        (u64::MAX, Some("no new head for ")),
    ] {
        let step = DecisionCase { wall: UnixMillis::new(wall), ..valid_case() }.next_step();
        match (&step, expected) {
            (
                AgentStep::Wait(idle @ (IdleReason::HeadOld { .. } | IdleReason::ClockOff { .. })),
                Some(words),
            ) => {
                assert!(idle.to_string().starts_with(words), "{idle}");
            }
            (other, expected) => assert!(expected.is_none(), "{wall}: {other:?}"),
        }
    }
    let mut late = head(7, Mode::Act);
    late.time = UnixMillis::new(4_000_000_000_001);
    let expired = DecisionCase { head: Some(late), wall: UnixMillis::new(4_000_000_000_000), ..valid_case() };
    assert_eq!(expired.next_step(), AgentStep::Wait(IdleReason::RootExpired));
}

#[test]
fn rule_5_sequence_numbers_never_decrease_and_never_name_two_plans() {
    let newer = Plan { seq: CycleNumber::new(40), ..plan() };
    let step =
        DecisionCase { state: state_with_plan(&newer, applied_progress()), ..valid_case() }.next_step();
    let (got, newest) = (CycleNumber::new(37), CycleNumber::new(40));
    assert_eq!(step, AgentStep::Discard(DocumentRefusal::SequenceGoneBack { got, newest }));

    // After a lost quorum the newest plans may be lost, and the applied state is kept.
    let recovery = RecoveryPoint { height: Height::new(9), state: Digest::ZERO, chunks: 1, bytes: 9 };
    for (recovery, expected) in [(None, &step), (Some(recovery), &AgentStep::Wait(IdleReason::PlanLost))] {
        let mut trust = trust_config();
        let root = Root { recovery, ..next_root() };
        trust
            .roots
            .append_successor(&signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys()))
            .expect("all owners have signed");
        assert_eq!(
            DecisionCase { trust, state: state_with_plan(&newer, applied_progress()), ..valid_case() }
                .next_step(),
            *expected
        );
    }

    let other = Plan { desired: slots(5), ..plan() };
    let proof = Equivocation {
        kept: certified_plan(&other).envelope().clone(),
        other: certified_head(&head(7, Mode::Act)).envelope().clone(),
    };
    let contradicted = DecisionCase { state: state_with_plan(&other, applied_progress()), ..valid_case() };
    assert_eq!(contradicted.next_step(), AgentStep::Stop(Box::new(proof)));
    let refused = PlanProgress::Done { outcome: ReceiptOutcome::Refused { why: Refusal::Precondition } };
    for progress in [applied_progress(), refused] {
        let settled = DecisionCase { state: state_with_plan(&plan(), progress), ..valid_case() };
        assert_eq!(settled.next_step(), AgentStep::Wait(IdleReason::UpToDate));
    }
    let older = Plan { seq: CycleNumber::new(36), desired: slots(4), ..plan() };
    let next = DecisionCase { state: state_with_plan(&older, applied_progress()), ..valid_case() };
    assert!(matches!(next.next_step(), AgentStep::Apply { .. }));
    let interrupted =
        DecisionCase { state: state_with_plan(&plan(), PlanProgress::Interrupted {}), ..valid_case() };
    assert!(matches!(interrupted.next_step(), AgentStep::Apply { .. }));
}

#[test]
fn rule_5_a_target_without_a_plan_needs_no_action() {
    let mut empty = head(7, Mode::Act);
    empty.targets[0].seq = CycleNumber::ZERO;
    empty.targets[0].plan = Digest::ZERO;
    assert_eq!(
        DecisionCase { head: Some(empty), ..valid_case() }.next_step(),
        AgentStep::Wait(IdleReason::NoPlan)
    );
}

#[test]
fn rule_6_nothing_new_is_applied_in_hold_or_revoked_mode() {
    assert_eq!(
        DecisionCase { head: Some(head(7, Mode::Hold)), ..valid_case() }.next_step(),
        AgentStep::Wait(IdleReason::Hold)
    );
    assert_eq!(
        DecisionCase { head: Some(head(7, Mode::Revoked)), ..valid_case() }.next_step(),
        AgentStep::Wait(IdleReason::Revoked)
    );
}

#[test]
fn rule_7_only_the_plan_that_the_head_names_is_evaluated() {
    let other = Plan { desired: slots(5), ..plan() };
    let step = DecisionCase { plan: Some(envelope_of(&other)), ..valid_case() }.next_step();
    assert!(matches!(step, AgentStep::Discard(DocumentRefusal::OtherPlan { .. })), "{step:?}");
    let unsigned = signed_envelope(PLAN_TYPE, plan().to_bytes(), &replica_keys()[..2]);
    let step = DecisionCase { plan: Some(unsigned), ..valid_case() }.next_step();
    assert!(matches!(step, AgentStep::Discard(DocumentRefusal::NotCertified(_))), "{step:?}");
}

#[test]
fn rule_7_a_plan_that_contradicts_the_head_or_itself_is_discarded() {
    let other = TargetId::new("other").expect("a valid name");
    let elsewhere = Plan { target: other, ..plan() };
    let mut misled = head_listing_plan(7, Mode::Act, &elsewhere);
    misled.targets[0].target = target();
    let step =
        DecisionCase { head: Some(misled), plan: Some(envelope_of(&elsewhere)), ..valid_case() }.next_step();
    assert_eq!(step, AgentStep::Discard(DocumentRefusal::Fields("it is for another target")));

    let mut misled = head(7, Mode::Act);
    misled.targets[0].seq = CycleNumber::new(38);
    let step = DecisionCase { head: Some(misled), ..valid_case() }.next_step();
    assert_eq!(step, AgentStep::Discard(DocumentRefusal::Fields("its sequence number is not the head's")));

    let early = Plan { not_before: UnixMillis::new(999_999), ..plan() };
    let backwards = Plan { expires_at: UnixMillis::new(999_999), ..plan() };
    for plan in [early, backwards] {
        let step = valid_case_for_plan(&plan).next_step();
        assert!(matches!(step, AgentStep::Discard(DocumentRefusal::Fields(_))), "{step:?}");
    }
}

#[test]
fn rule_7_a_plan_must_stay_within_its_limits() {
    let bounded = |min, max, max_step| Limits::Slots { min, max, max_step };
    let broken = [
        Plan { limits: bounded(1, 5, 4), ..plan() },
        Plan { limits: bounded(7, 12, 4), ..plan() },
        Plan { limits: bounded(1, 12, 2), ..plan() },
        Plan { limits: bounded(1, 12, 4), rollback: slots(13), ..plan() },
        Plan { limits: Limits::Switch {}, ..plan() },
        Plan { desired: DesiredState::Paused {}, ..plan() },
        Plan { rollback: DesiredState::Running {}, ..plan() },
        Plan { preconditions: Preconditions { state: DesiredState::Running {} }, ..plan() },
    ];
    for plan in broken {
        assert_eq!(valid_case_for_plan(&plan).next_step(), refusal_step(&plan, Refusal::Limits), "{plan:?}");
    }
    let switch = Plan {
        limits: Limits::Switch {},
        preconditions: Preconditions { state: DesiredState::Running {} },
        desired: DesiredState::Paused {},
        rollback: DesiredState::Running {},
        ..plan()
    };
    let step =
        DecisionCase { observed: Some(DesiredState::Running {}), ..valid_case_for_plan(&switch) }.next_step();
    assert!(matches!(step, AgentStep::Apply { .. }), "{step:?}");
    let span =
        |after, until| DesiredState::Retried { after: UnixMillis::new(after), until: UnixMillis::new(until) };
    let retry = |from, to| Plan {
        limits: Limits::Tasks { most: 20, within: Millis::new(100) },
        preconditions: Preconditions { state: from },
        desired: to,
        rollback: from,
        ..plan()
    };
    let step = DecisionCase {
        observed: Some(span(0, 10)),
        ..valid_case_for_plan(&retry(span(0, 10), span(10, 110)))
    }
    .next_step();
    assert!(matches!(step, AgentStep::Apply { .. }), "{step:?}");
    let broken = [
        retry(span(0, 10), span(9, 100)),
        retry(span(0, 10), span(10, 111)),
        retry(span(0, 10), span(20, 20)),
        retry(slots(3), span(10, 110)),
        retry(span(0, 10), slots(3)),
        Plan { rollback: span(0, 9), ..retry(span(0, 10), span(10, 110)) },
    ];
    for plan in broken {
        assert_eq!(valid_case_for_plan(&plan).next_step(), refusal_step(&plan, Refusal::Limits), "{plan:?}");
    }
    // A rollback may restore a pool size that was outside the limits before the plan.
    let from_outside = Plan { limits: bounded(4, 12, 4), ..plan() };
    assert!(matches!(valid_case_for_plan(&from_outside).next_step(), AgentStep::Apply { .. }));
}

#[test]
fn rule_7_number_choice_and_notification_plans_must_stay_within_their_limits() {
    let name = |name| ShortName::new(name).expect("a valid name");
    let number = |value| DesiredState::Number { value };
    let chosen = |choice| DesiredState::Chosen { choice: name(choice) };
    let reported = |policy| DesiredState::Told { policy: name(policy), since: UnixMillis::new(7) };
    let runs = || Limits::Number { unit: "runs".to_owned(), min: 1, max: 12, max_step: 4 };
    let versions = || Limits::Choice { values: vec![name("v12"), name("v11")] };
    let untold = DesiredState::Untold {};
    // Each row has the limits, the precondition, desired and rollback states, and whether the plan is within
    // the limits.
    let rows = [
        (runs(), number(3), number(7), number(3), true),
        (runs(), number(3), number(8), number(3), false),
        (runs(), number(12), number(13), number(12), false),
        (runs(), number(3), slots(4), number(3), false),
        (versions(), chosen("v12"), chosen("v11"), chosen("v12"), true),
        (versions(), chosen("v13"), chosen("v11"), chosen("v13"), true),
        (versions(), chosen("v12"), chosen("v13"), chosen("v12"), false),
        (versions(), chosen("v12"), chosen("v11"), chosen("v13"), false),
        (versions(), slots(3), chosen("v11"), chosen("v12"), false),
        (Limits::Notice {}, untold, reported("silent"), untold, true),
        (Limits::Notice {}, reported("silent"), reported("broken"), reported("silent"), true),
        (Limits::Notice {}, reported("silent"), untold, reported("silent"), false),
        (Limits::Notice {}, untold, reported("silent"), reported("silent"), false),
    ];
    for (limits, from, to, back, is_kept) in rows {
        let preconditions = Preconditions { state: from };
        let plan = Plan { limits, preconditions, desired: to, rollback: back, ..plan() };
        let step = DecisionCase { observed: Some(from), ..valid_case_for_plan(&plan) }.next_step();
        assert_eq!(matches!(step, AgentStep::Apply { .. }), is_kept, "{plan:?}: {step:?}");
    }
}

#[test]
fn rule_7_the_validity_period_is_checked_against_both_clocks() {
    let at = |not_before, expires_at| Plan {
        not_before: UnixMillis::new(not_before),
        expires_at: UnixMillis::new(expires_at),
        ..plan()
    };
    let early = at(1_001_001, 1_900_000);
    assert_eq!(valid_case_for_plan(&early).next_step(), AgentStep::Wait(IdleReason::TooEarly));
    assert!(matches!(valid_case_for_plan(&at(1_001_000, 1_002_000)).next_step(), AgentStep::Apply { .. }));
    let by_the_wall = at(1_000_000, 1_001_999);
    assert_eq!(valid_case_for_plan(&by_the_wall).next_step(), refusal_step(&by_the_wall, Refusal::Expired));
    let by_the_head = at(1_000_000, 1_000_999);
    let slow = DecisionCase { wall: UnixMillis::new(1_000_000), ..valid_case_for_plan(&by_the_head) };
    assert_eq!(slow.next_step(), refusal_step(&by_the_head, Refusal::Expired));
}

#[test]
fn rule_8_a_target_that_fails_the_precondition_is_left_unchanged() {
    let step = DecisionCase { observed: Some(slots(4)), ..valid_case() }.next_step();
    assert_eq!(step, refusal_step(&plan(), Refusal::Precondition));
}

#[test]
fn an_unconfirmed_change_or_an_equivocation_is_handled_before_all_other_checks() {
    let mut state = fresh_state();
    state.start_applying(certified_plan(&plan()), slots(3), ApplyGoal::Desired);
    assert_eq!(DecisionCase { state, ..valid_case() }.next_step(), AgentStep::Wait(IdleReason::Unsettled));
    let mut state = fresh_state();
    let envelope = certified_plan(&plan()).envelope().clone();
    state.stop_on_equivocation(Equivocation { kept: envelope.clone(), other: envelope });
    assert_eq!(DecisionCase { state, ..valid_case() }.next_step(), AgentStep::Wait(IdleReason::Stopped));
}

#[test]
fn the_agent_runs_its_checks_in_the_documented_order() {
    // The first case breaks every rule. Each later case fixes the fault that the previous one hit.
    let expired = Plan {
        not_before: UnixMillis::new(2_000_000),
        expires_at: UnixMillis::new(2_000_001),
        limits: Limits::Switch {},
        ..plan()
    };
    let sane = Plan { limits: plan().limits, ..expired.clone() };
    let wrong = || DecisionCase {
        head: Some(head_listing_plan(7, Mode::Hold, &expired)),
        plan: Some(envelope_of(&plan())),
        observed: Some(slots(9)),
        monotonic: Millis::new(30_001),
        wall: UnixMillis::new(5_000_000),
        ..valid_case()
    };
    let fresh = || DecisionCase { monotonic: Millis::ZERO, ..wrong() };
    let on_time = || DecisionCase { wall: WALL_CLOCK_TIME, ..fresh() };
    let acting = || DecisionCase { head: Some(head_listing_plan(7, Mode::Act, &expired)), ..on_time() };
    let right_plan = || DecisionCase { plan: Some(envelope_of(&expired)), ..acting() };
    let within_limits = || DecisionCase { head: None, ..right_plan() };
    assert_eq!(wrong().next_step(), AgentStep::Wait(IdleReason::Stale));
    assert!(matches!(
        fresh().next_step(),
        AgentStep::Wait(IdleReason::HeadOld { .. } | IdleReason::ClockOff { .. })
    ));
    assert_eq!(on_time().next_step(), AgentStep::Wait(IdleReason::Hold));
    assert!(matches!(acting().next_step(), AgentStep::Discard(DocumentRefusal::OtherPlan { .. })));
    assert_eq!(right_plan().next_step(), refusal_step(&expired, Refusal::Limits));
    let named = DecisionCase {
        head: Some(head_listing_plan(7, Mode::Act, &sane)),
        plan: Some(envelope_of(&sane)),
        ..within_limits()
    };
    assert_eq!(named.next_step(), AgentStep::Wait(IdleReason::TooEarly));
}

#[test]
fn an_agent_keeps_observing_between_heads_that_are_further_apart_than_its_clock_tolerance() {
    let (head, trust) = (
        certified_head(&head(7, Mode::Act)),
        TrustConfig { stale_after: Millis::from_secs(180), ..trust_config() },
    );
    let step = |state: &AgentState, waited| {
        let freshness = HeadFreshnessTracker { newest: None, advances: 2, advanced_at: Millis::ZERO };
        let (monotonic, wall) = (Millis::from_secs(waited), head.document().time.plus(Millis::from_secs(55)));
        decide_next_step(
            &trust,
            state,
            &DecisionInputs { head: Some(&head), plan: None, observed: None, freshness, monotonic, wall },
        )
    };
    let (done, by) = (state_with_plan(&plan(), applied_progress()), Millis::from_secs(55));
    assert_eq!(step(&done, 50), AgentStep::Wait(IdleReason::UpToDate));
    assert_eq!(step(&fresh_state(), 50), AgentStep::Wait(IdleReason::HeadOld { age: by }));
    assert_eq!(step(&done, 1), AgentStep::Wait(IdleReason::ClockOff { by, ahead: true }));
}

#[test]
fn only_a_higher_head_number_resets_the_staleness_timer() {
    let mut freshness = HeadFreshnessTracker::start(None, Millis::ZERO);
    let limit = Millis::from_secs(30);
    freshness.record_head(&certified_head(&head(7, Mode::Act)), Millis::from_secs(10));
    freshness.record_head(&certified_head(&head(7, Mode::Act)), Millis::from_secs(39));
    assert!(!freshness.is_stale(limit, Millis::from_secs(40)));
    assert!(freshness.is_stale(limit, Millis::new(40_001)));
    freshness.record_head(&certified_head(&head(8, Mode::Act)), Millis::from_secs(50));
    assert!(!freshness.is_stale(limit, Millis::from_secs(80)));
    let mark = HeadHighWaterMark::from_head(&certified_head(&head(9, Mode::Act)));
    let mut restarted = HeadFreshnessTracker::start(Some(&mark), Millis::ZERO);
    restarted.record_head(&certified_head(&head(9, Mode::Act)), Millis::from_secs(29));
    assert!(
        restarted.is_stale(limit, Millis::new(30_001)),
        "a known head does not reset the timer after a restart"
    );
}
