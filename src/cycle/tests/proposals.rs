//! Tests of proposals, proposers, timed stops and calendars on four replicas.
//!
//! Ana acts for owner-0, which owns the pool. Bea and Bob act for owner-1.

mod calendars;
mod proposers;

use std::sync::Arc;

use super::{CycleTestCluster, FIRST_WINDOW, cycle_for_genesis, summary_with_backlog};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{
    fixtures::{agent_key, operator_keys, target},
    genesis::Genesis,
    head::Mode,
    observation::WindowSummary,
    plan::{DesiredState, Plan, PlanReason},
    receipt::ReceiptOutcome,
    rules::Rules,
    state_report::{StateReport, TargetObservation, TargetReadResult},
};
use quorate_knowledge::{
    log::{change::FoldChange, command::ControlCommand},
    operator_request::{
        OperatorAction, OperatorRequest, REQUEST_LIFETIME, StopMode, TargetSelection, policy_list::PolicyList,
    },
    proposal::{NEVER_DUE, Proposal, ProposalAction, ProposalState, ProposedChange},
};
use quorate_types::{Digest, EpochOrigin, Height, Millis, SecretKey, UnixMillis};

pub(super) const ANA: usize = 0;
const BEA: usize = 1;
const BOB: usize = 2;
const BOT: usize = 3;
const CALM: i64 = 2;
const BACKLOG: i64 = 37;

const POOL: &str = "
[[target]]
id = 'extract_pool'
pool = { initial = 3, min = 1, max = 12, max_step = 4 }
cooldown = '30s'
plans_per_hour = 20

[[policy]]
name = 'backlog'
series.name = 'backlog'
statistic = 'last'
when = { above = 20, until = 5, for = '0s' }
";
const SCALES: &str = "then = { target = 'extract_pool', add_slots = 1, cooldown = '30s', risk = 'low', mode = 'act', \
                      if_worse = 'keep', verify_within = '20s' }\n";

fn key(signer: usize) -> SecretKey {
    operator_keys().get(signer).cloned().unwrap_or_else(|| SecretKey::from_seed(&[77; 32]))
}

fn parse_genesis(more: &str) -> Genesis {
    let file = PolicyFile::parse("policy.toml", &format!("{POOL}{more}")).expect("it is valid");
    let agents = [(target(), agent_key().public())].into();
    let defaults = GenesisDefaults { agents, owner: Some("owner-0".to_owned()), rules: Rules::NEWEST };
    file.genesis(&defaults).expect("it is complete")
}

const fn slots(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

fn change(from: u32, to: u32, hold_s: Option<u64>) -> ProposedChange {
    let (reason, hold) = ("backfill".to_owned(), hold_s.map(Millis::from_secs));
    ProposedChange { target: target(), from: slots(from), to: slots(to), reason, hold, finding: None }
}

/// A cluster with one pool, whose agent applies every plan unless `outcome` says otherwise.
pub(super) struct PoolFixture {
    pub(super) cluster: CycleTestCluster,
    genesis: Genesis,
    window: u64,
    counter: u64,
    outcome: Option<ReceiptOutcome>,
}

impl PoolFixture {
    /// Starts a cluster whose policy file is [`POOL`] followed by `more`.
    pub(super) fn new(more: &str) -> Self {
        let genesis = parse_genesis(more);
        let (cluster, outcome) = (CycleTestCluster::from_genesis(&genesis), Some(ReceiptOutcome::Applied {}));
        let mut pool = Self { cluster, genesis, window: FIRST_WINDOW, counter: 0, outcome };
        pool.run(1, CALM);
        pool
    }

    /// Runs some windows, and returns their plans.
    fn run(&mut self, windows: u64, backlog: i64) -> Vec<Plan> {
        (0..windows).filter_map(|_| self.run_window(&summary_with_backlog(backlog))).collect()
    }

    /// Restarts one replica from a snapshot, runs a window, and returns its plan.
    pub(super) fn run_window(&mut self, summary: &WindowSummary) -> Option<Plan> {
        let mut restored = cycle_for_genesis(&self.genesis, &Arc::clone(&self.cluster.committee), 3);
        restored.install(&self.cluster.cycles[0].snapshot()).expect("the snapshot is this cluster's");
        self.cluster.cycles[3] = restored;
        let plan = self.cluster.run_window(self.window, summary);
        (self.window, self.counter) = (self.window + 1, self.counter + 1);
        if let Some((plan, outcome)) = plan.as_ref().zip(self.outcome.clone()) {
            self.cluster.commit_receipt(plan, self.counter, outcome);
        }
        assert_eq!(
            self.cluster.cycles[3].snapshot_root_digest(),
            self.cluster.cycles[0].snapshot_root_digest()
        );
        plan
    }

    /// Like [`Self::run`], but returns only each plan's reason and number of slots.
    fn moves(&mut self, windows: u64, backlog: i64) -> Vec<(PlanReason, u32)> {
        let describe = |plan: Plan| (plan.reason, plan.desired.numeric_value().expect("it is a pool"));
        self.run(windows, backlog).into_iter().map(describe).collect()
    }

    /// Commits a request, and returns its digest or the reason for its refusal.
    pub(super) fn request(&mut self, signer: usize, request: OperatorAction) -> Result<Digest, String> {
        self.counter += 1;
        let (committee, expires_at) =
            (&self.cluster.committee, UnixMillis::new(self.window * 10_000).plus(REQUEST_LIFETIME));
        let (cluster, epoch, counter) = (committee.cluster(), committee.epoch(), self.counter);
        let envelope =
            OperatorRequest { v: 1, cluster, epoch, counter, expires_at, request }.sign(&key(signer));
        self.cluster.outputs[0].changes.clear();
        let command = ControlCommand::OperatorRequest { envelope: envelope.to_json() };
        self.cluster.outputs[0].submitted.push(command.encode());
        self.cluster.commit_submitted_commands();
        for change in &self.cluster.outputs[0].changes {
            if let FoldChange::OperatorRequestLogged { request, .. } = change {
                return Ok(request.digest());
            } else if let FoldChange::OperatorRequestRefused { why, .. } = change {
                return Err(why.to_string());
            }
        }
        panic!("the request has no outcome")
    }

    fn act(&mut self, signer: usize, action: ProposalAction) -> Result<Digest, String> {
        self.request(signer, OperatorAction::Proposal { action })
    }

    fn propose(&mut self, signer: usize, change: ProposedChange) -> Result<Digest, String> {
        self.act(signer, ProposalAction::Submit(Box::new(change)))
    }

    fn approve(&mut self, signer: usize, proposal: Digest) -> Result<Digest, String> {
        self.act(signer, ProposalAction::Approve { target: target(), proposal })
    }

    /// Makes Ana propose a change and Bea approve it.
    fn approved(&mut self, change: ProposedChange) -> Digest {
        let id = self.propose(ANA, change).expect("the change is allowed");
        self.approve(BEA, id).expect("Bea acts for another owner");
        id
    }

    fn stop(&mut self, signer: usize, lasts_s: Option<u64>) {
        let (targets, reason, lasts) = (
            TargetSelection::These([target()].into()),
            Some("upgrade".to_owned()),
            lasts_s.map(Millis::from_secs),
        );
        let stop = OperatorAction::StopWithDetails { targets, mode: StopMode::Hold, reason, lasts };
        self.request(signer, stop).expect("every operator may stop");
    }

    /// Makes operators of both owners adopt the calendars and proposers of another policy file.
    fn reconfigure(&mut self, more: &str) {
        let (old, new) = (self.cluster.cycles[0].state().genesis().clone(), parse_genesis(more));
        let policies = PolicyList::from_difference(&old.policies, &new.policies)
            .with_governance(&old.governance, &new.governance);
        for signer in [ANA, BEA] {
            let (in_force, policies) = (old.policies_digest(), policies.clone());
            let request = OperatorAction::ChangePolicies {
                in_force,
                policies,
                targets: None,
                sources: None,
                times: None,
            };
            self.request(signer, request).expect("the change is valid");
        }
        let digests = (old.policies_digest(), new.policies_digest());
        assert!(
            self.cluster.outputs[0]
                .changes
                .iter()
                .any(|it| matches!(it, FoldChange::PoliciesChanged(it) if it.digests == digests))
        );
    }

    /// Commits the agent's report of the pool's size, or that it could not read it.
    pub(super) fn report(&mut self, size: Option<u32>) {
        let state = self.cluster.cycles[0].state();
        let (seq, at) =
            (state.newest_seq(&target()).expect("it exists"), state.now().expect("a window has closed"));
        let found = size.map_or(TargetReadResult::Unreadable, |size| TargetReadResult::State(slots(size)));
        let targets = [(target(), TargetObservation { seq, at, found })].into();
        let report = StateReport { v: 1, cluster: self.cluster.committee.cluster(), at, targets };
        let command = ControlCommand::StateReport { envelope: report.sign(&agent_key()).to_json() };
        self.cluster.outputs[0].submitted.push(command.encode());
        self.cluster.commit_submitted_commands();
    }

    /// Returns whether the agent may apply the newest plan.
    fn may_apply(&self) -> bool {
        self.cluster.cycles[0].state().operator_state().target(0).is_some_and(|it| it.mode() == Mode::Act)
    }

    fn proposal(&self, id: Digest) -> &Proposal {
        self.cluster.cycles[0].state().proposals().find(&target(), id).expect("the proposal is kept")
    }

    /// Returns the limit that a dry run reports, and the nearest allowed number of slots.
    fn dry_run(&self, signer: usize, change: &ProposedChange) -> Option<(String, Option<u32>)> {
        let state = self.cluster.cycles[0].state();
        let refusal = state.try_proposal(Digest::ZERO, key(signer).public().id(), change).err()?;
        Some((refusal.limit, refusal.nearest.and_then(|it| it.numeric_value())))
    }

    /// Checks that a dry run and the real request are both refused.
    #[track_caller]
    fn assert_refused(&mut self, signer: usize, change: ProposedChange, limit: &str, nearest: Option<u32>) {
        assert_eq!(self.dry_run(signer, &change), Some((limit.to_owned(), nearest)));
        assert!(self.propose(signer, change).is_err());
    }

    #[track_caller]
    fn assert_state(&self, id: Digest, words: &str) {
        let state = self.proposal(id).describe_state();
        assert!(state.contains(words), "{state}");
    }
}

#[test]
fn a_proposal_needs_another_owner_and_the_targets_owner() {
    let mut pool = PoolFixture::new("");
    let id = pool.propose(BEA, change(3, 6, None)).expect("it is within the limits");
    assert!(pool.approve(BEA, id).is_err(), "the author cannot approve");
    assert!(pool.approve(BOB, id).is_err(), "nor can the author's colleague");
    assert_eq!(pool.moves(2, CALM), []);
    pool.approve(ANA, id).expect("Ana acts for the target's owner");
    let [plan] = &pool.run(2, CALM)[..] else { panic!("one plan") };
    assert_eq!((plan.reason, plan.policy, plan.desired), (PlanReason::Proposal, id, slots(6)));
    assert_eq!(pool.proposal(id).state, ProposalState::Applied);
}

#[test]
fn only_the_configuration_can_waive_approval_and_never_the_consent_of_the_targets_owner() {
    let mut pool = PoolFixture::new("[proposals]\napprovals = 0");
    pool.propose(BEA, change(3, 5, None)).expect("it waits for the owner");
    assert_eq!(pool.moves(1, CALM), []);
    pool.propose(ANA, change(3, 6, None)).expect("it is within the limits");
    assert_eq!(pool.moves(6, CALM), [(PlanReason::Proposal, 6)]);

    let mut pool = PoolFixture::new("[proposals]\napprovals = 2");
    let why = pool.propose(ANA, change(3, 6, None)).expect_err("there is only one other owner");
    assert!(why.contains("`approvals`") && why.contains("[proposals]"), "{why}");
}

#[test]
fn a_proposal_outside_the_limits_is_refused_with_the_nearest_value() {
    let mut pool = PoolFixture::new("");
    pool.assert_refused(ANA, change(3, 9, None), "step", Some(7));
    pool.assert_refused(ANA, change(3, 0, None), "bounds", Some(1));
    pool.assert_refused(ANA, change(4, 6, None), "state", None);
    pool.assert_refused(ANA, change(3, 6, Some(86_401)), "max_hold", None);
    pool.assert_refused(
        ANA,
        ProposedChange { to: DesiredState::Paused {}, ..change(3, 6, None) },
        "kind",
        None,
    );
    assert!(
        pool.propose(ANA, ProposedChange { reason: "a\u{1b}[2J".to_owned(), ..change(3, 6, None) }).is_err()
    );
    pool.approved(change(3, 6, None));
    pool.run(1, CALM);
    pool.assert_refused(ANA, change(6, 7, None), "cooldown", None);
    pool.run(5, CALM);
    assert_eq!(pool.dry_run(ANA, &change(6, 7, None)), None);
    pool.stop(BOB, None);
    pool.assert_refused(ANA, change(6, 7, None), "stopped", None);
}

#[test]
fn a_waiting_proposal_blocks_no_policy_and_lapses_when_the_target_changes() {
    let mut pool = PoolFixture::new(SCALES);
    let id = pool.propose(ANA, change(3, 6, None)).expect("it is within the limits");
    assert_eq!(pool.moves(1, BACKLOG), [(PlanReason::Threshold, 4)]);
    assert!(pool.approve(BEA, id).is_err());
    pool.assert_state(id, "was not applied");
}

#[test]
fn a_proposal_that_is_rejected_or_expires_gets_no_plan() {
    let mut pool = PoolFixture::new("[proposals]\napprove_within = '30s'");
    let [rejected, late] = [5, 6].map(|to| pool.propose(ANA, change(3, to, None)).expect("it is allowed"));
    pool.act(BOB, ProposalAction::Reject { target: target(), proposal: rejected }).expect("it waits");
    assert!(pool.approve(BEA, rejected).is_err());
    pool.run(4, CALM);
    assert!(pool.approve(BEA, late).is_err());
    assert_eq!(pool.moves(1, CALM), []);
    pool.assert_state(late, "expired");
}

#[test]
fn a_hold_blocks_policies_and_then_restores_the_earlier_state() {
    let mut pool = PoolFixture::new(SCALES);
    let id = pool.approved(change(3, 6, Some(120)));
    assert_eq!(pool.moves(12, BACKLOG), [(PlanReason::Proposal, 6)]);
    pool.assert_refused(ANA, change(6, 7, None), "held", None);
    assert_eq!(pool.moves(2, BACKLOG), [(PlanReason::Rollback, 3)]);
    assert_eq!(pool.proposal(id).state, ProposalState::Restored);
    assert_eq!(pool.moves(6, BACKLOG).first(), Some(&(PlanReason::Threshold, 4)));
}

#[test]
fn any_operator_can_end_a_hold_and_a_stop_delays_the_restoring_plan() {
    let mut pool = PoolFixture::new("");
    let id = pool.approved(change(3, 6, Some(3600)));
    pool.run(1, CALM);
    pool.stop(ANA, Some(40));
    pool.act(BOB, ProposalAction::EndHold { target: target(), proposal: id }).expect("it holds");
    assert_eq!(pool.moves(3, CALM), []);
    assert_eq!(pool.moves(3, CALM), [(PlanReason::Rollback, 3)]);
}

#[test]
fn a_hold_is_restored_however_often_that_fails() {
    let mut pool = PoolFixture::new("[proposals]\nverify_within = '20s'");
    let id = pool.approved(change(3, 6, Some(10)));
    pool.run(1, CALM);
    pool.outcome = Some(ReceiptOutcome::Refused { why: quorate_documents::receipt::Refusal::TargetFailed });
    assert!(pool.moves(20, CALM).len() > 3);
    pool.outcome = Some(ReceiptOutcome::Applied {});
    assert_eq!(pool.moves(5, CALM), [(PlanReason::Rollback, 3)]);
    pool.assert_state(id, "restored");
}

#[test]
fn under_rules_3_a_hold_ends_after_three_restoring_plans_have_failed() {
    let mut pool = PoolFixture::new("[proposals]\nverify_within = '20s'\n[cycle]\nrules = 3");
    let id = pool.approved(change(3, 6, Some(10)));
    pool.run(1, CALM);
    pool.outcome = Some(ReceiptOutcome::Refused { why: quorate_documents::receipt::Refusal::TargetFailed });
    assert_eq!(pool.moves(20, CALM), [(PlanReason::Rollback, 3); 3]);
    pool.assert_state(id, "could not apply 3 restoring plans");
}

#[test]
fn the_end_of_one_stop_lifts_no_other() {
    let mut pool = PoolFixture::new(SCALES);
    pool.stop(ANA, Some(20));
    pool.stop(BEA, Some(80));
    pool.stop(BEA, Some(10));
    assert_eq!(pool.moves(7, BACKLOG), []);
    assert_eq!(pool.moves(2, BACKLOG), [(PlanReason::Threshold, 4)]);
    pool.stop(ANA, None);
    pool.stop(ANA, Some(10));
    assert_eq!(pool.moves(12, BACKLOG), []);
}

#[test]
fn earlier_rules_refuse_proposals() {
    let mut pool = PoolFixture::new("");
    pool.genesis.rules = Rules::Two;
    pool.cluster = CycleTestCluster::from_genesis(&pool.genesis);
    pool.run(1, CALM);
    pool.assert_refused(ANA, change(3, 6, None), "rules", None);
}

#[test]
fn a_hold_does_not_resume_a_switch_that_the_agent_found_paused() {
    for (outcome, plans) in [(ReceiptOutcome::Applied {}, 1), (ReceiptOutcome::Noop {}, 0)] {
        let mut pool = PoolFixture::new("");
        pool.genesis.targets[0].kind =
            quorate_documents::policy::TargetKind::Switch { initially_paused: false };
        pool.cluster = CycleTestCluster::from_genesis(&pool.genesis);
        pool.run(1, CALM);
        pool.approved(ProposedChange {
            from: DesiredState::Running {},
            to: DesiredState::Paused {},
            ..change(0, 0, Some(20))
        });
        pool.outcome = Some(outcome);
        assert_eq!((pool.run(1, CALM).len(), pool.run(6, CALM).len()), (1, plans));
    }
}

#[test]
fn a_proposal_is_kept_for_some_time_after_it_finishes_however_old_it_is() {
    let mut pool = PoolFixture::new("");
    let reject = |pool: &mut PoolFixture, proposal| {
        pool.run(1, CALM);
        pool.act(BOB, ProposalAction::Reject { target: target(), proposal }).expect("it waits");
    };
    let ids = [(); 18].map(|()| pool.propose(ANA, change(3, 6, None)).expect("it is allowed"));
    ids.iter().rev().for_each(|id| reject(&mut pool, *id));
    pool.assert_state(ids[0], "bob rejected it");
    assert_eq!(pool.cluster.cycles[0].state().proposals().iter().count(), 16);
}

#[test]
fn a_manual_change_to_the_proposed_value_does_not_revive_a_refused_proposal() {
    let mut pool = PoolFixture::new("");
    pool.approved(change(3, 4, None));
    pool.run(6, CALM);
    pool.outcome = None;
    let id = pool.approved(change(4, 7, Some(10)));
    assert_eq!(pool.run(1, CALM).len(), 1);
    // A plan for a target that is unreadable is withdrawn, and a later report proves that it was not applied.
    pool.report(None);
    pool.run(60, CALM);
    pool.report(Some(4));
    pool.run(1, CALM);
    pool.report(Some(7));
    assert_eq!(pool.moves(6, CALM), []);
    pool.assert_state(id, "was not applied");
}

#[test]
fn a_change_that_arrives_after_its_request_failed_outlasts_its_hold() {
    for (hold_s, late_size, outlasts) in [(Some(60), 6, true), (Some(60), 5, false), (None, 6, false)] {
        let mut pool = PoolFixture::new("");
        pool.report(Some(3));
        pool.outcome =
            Some(ReceiptOutcome::Refused { why: quorate_documents::receipt::Refusal::TargetFailed });
        let id = pool.approved(change(3, 6, hold_s));
        let has_outlasted =
            |pool: &PoolFixture| pool.cluster.cycles[0].state().has_outlasted_its_hold(pool.proposal(id));
        assert_eq!(pool.run(2, CALM).len(), 1);
        pool.report(Some(late_size));
        assert!(!has_outlasted(&pool));
        assert_eq!(pool.moves(8, CALM), []);
        assert_eq!(has_outlasted(&pool), outlasts);
        pool.report(Some(3));
        assert!(!has_outlasted(&pool));
    }
}

#[test]
fn a_manual_change_ends_a_hold_without_restoring() {
    let mut pool = PoolFixture::new("");
    let id = pool.approved(change(3, 6, Some(40)));
    pool.run(2, CALM);
    pool.report(Some(9));
    assert_eq!(pool.moves(9, CALM), []);
    pool.assert_state(id, "someone changed the target to 9 slots");
}

#[test]
fn an_outage_before_a_stop_does_not_shorten_it() {
    let mut pool = PoolFixture::new(SCALES);
    pool.window += 360;
    pool.stop(ANA, Some(120));
    assert_eq!(pool.moves(10, BACKLOG), []);
    assert_eq!(pool.moves(3, BACKLOG), [(PlanReason::Threshold, 4)]);
}

#[test]
fn a_timed_pause_that_ends_during_a_recovery_is_left_to_a_person() {
    let mut pool = PoolFixture::new("");
    pool.genesis.targets[0].kind = quorate_documents::policy::TargetKind::Switch { initially_paused: false };
    pool.cluster = CycleTestCluster::from_genesis(&pool.genesis);
    pool.run(1, CALM);
    let id = pool.approved(ProposedChange {
        from: DesiredState::Running {},
        to: DesiredState::Paused {},
        ..change(0, 0, Some(20))
    });
    assert_eq!(pool.run(1, CALM).len(), 1);
    let origin = EpochOrigin { height: Height::new(9), leap: 100, root: Digest::ZERO, chunks: 1, bytes: 1 };
    let recovered = (*pool.cluster.committee).clone().with_origin(origin);
    for cycle in &mut pool.cluster.cycles {
        cycle.state = cycle.state.clone().into_next_epoch(recovered.clone(), cycle.state.operators().clone());
    }
    for window in pool.window..pool.window + 6 {
        pool.cluster.run_window(window, &summary_with_backlog(CALM));
    }
    assert_eq!(pool.proposal(id).state, ProposalState::Restoring { due_ms: Some(NEVER_DUE), failures: 0 });
}

#[test]
fn an_overdue_plan_ends_with_its_symptom_and_a_late_receipt_still_counts() {
    let mut pool = PoolFixture::new(&SCALES.replace("'20s'", "'20m'"));
    pool.outcome = None;
    let plan = pool.run(1, BACKLOG).remove(0);
    pool.run(3, CALM);
    assert!(pool.may_apply(), "the plan itself may have cleared the gauge");
    pool.run(4, CALM);
    assert!(!pool.may_apply());
    pool.cluster.commit_receipt(&plan, pool.counter, ReceiptOutcome::Applied {});
    let known = pool.cluster.cycles[0].state().target(0).expect("it exists");
    assert_eq!((known.state, known.recent_plans[0].applied), (slots(4), true));
}
