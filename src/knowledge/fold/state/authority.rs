//! Decides whether a target's newest plan may be applied, and whether an applied plan may be undone (rules FOLD-U1
//! to FOLD-U4). Heads, proposals and `why` all use these answers.
//!
//! Invariant: each answer is a function of the current state. Only a withdrawal is remembered.
//!
//! # Authority (rules 4)
//!
//! These rules replace the changes of the mode in FOLD-O4, FOLD-O6, FOLD-S7, FOLD-F3, FOLD-F6, FOLD-K2, FOLD-Q6 and
//! FOLD-G1 to FOLD-G7, and the inference in FOLD-S4.
//!
//! - **FOLD-U1** The newest plan may be applied if it has its approvals, has not expired and was never withdrawn. It is
//!   withdrawn when its target is stopped or in shadow mode, the change or its way back is outside the target's limits,
//!   its policy is no longer in effect, it is rejected or stays unanswered (FOLD-S7), a calendar forbids it, an
//!   approver may no longer approve it, or its proposal needs more approvals or may no longer be proposed. A rollback
//!   needs no way back, calendar, approver or author. A plan is also withdrawn by a manual change after its receipt, and
//!   before its receipt if its policy's count of failures (FOLD-R11) falls below the threshold.
//!   A gauge that has cleared withdraws a plan that lacks approvals, or has had no receipt for a minute.
//! - **FOLD-U2** A change may be undone unless its target is stopped, the target or the policy is in shadow mode, or
//!   the way back is outside the target's limits. A stop delays a rollback, and the other two cancel it.
//! - **FOLD-U3** The mode of a stopped target is that of its strongest stop. Otherwise it is act if the newest plan may
//!   be applied. If not, it is hold if a plan with `on_stale = "rollback"` may be in force and may not be undone, act
//!   if the newest plan has a receipt and has expired, and else waiting.
//! - **FOLD-U4** These answers are derived again after every command that can change them. A changed mode starts a
//!   head. A withdrawal lasts until the next plan.
//! - **FOLD-U5** A pause belongs to the author of a plan whose receipt shows that the agent paused the target. Every
//!   other pause, and one that an operator proposed, is a manual pause. One that follows a failed plan to pause, before
//!   that plan expires, pages as under FOLD-N12. The rollback of a resume gives a plan's pause back to its author.

use std::collections::BTreeSet;

use super::ReplicatedState;
use crate::{
    fold::{
        approvals::PlanApprovals,
        authority::{ApplyObstacle, UndoObstacle, Withdrawal, allows_step},
        provenance::{LoggedChange, PlanAuthor},
        target_controls::TargetControls,
    },
    log::change::{FoldChange, MergedWindow, TargetUpdate},
    proposal::Proposal,
    windows::snapshot::Finality,
};
use quorate_documents::{
    finding::Interval,
    head::{Mode, SHARD_TARGETS},
    plan::{DesiredState, Limits, Plan, PlanReason},
    policy::{Condition, Policy, PolicyMode, Statistic, Target, TargetKind, ThresholdSide},
    root::RequestKind,
};
use quorate_types::{CycleNumber, KeyId, Millis, Quantity, TargetId, UnixMillis};

/// The time within which an agent that is up normally applies a plan and sends its receipt.
const RECEIPT_GRACE_PERIOD: Millis = Millis::from_secs(60);

impl ReplicatedState {
    /// Returns why agents may not apply the newest plan of the target at this index (FOLD-U1). Returns `None` if they
    /// may, if there is no plan, or under rules 1 to 3.
    #[must_use]
    pub fn apply_obstacle(&self, index: usize) -> Option<ApplyObstacle> {
        if !self.genesis.rules.derives_modes() {
            return None;
        }
        let controls = self.operations.target(index)?;
        let plan = self.targets.newest_plan(index)?.document();
        let now = self.now()?;
        // A withdrawal is permanent, so a recorded one takes precedence over the current state.
        if let Some(withdrawal) = controls.withdrawal() {
            Some(ApplyObstacle::Withdrawn(withdrawal.clone()))
        } else if controls.is_stopped() {
            Some(ApplyObstacle::Withdrawn(Withdrawal::Stopped))
        } else if now > plan.expires_at {
            Some(ApplyObstacle::Expired)
        } else if let Some(withdrawal) = self.reason_to_withdraw(index, controls, plan, now) {
            Some(ApplyObstacle::Withdrawn(withdrawal))
        } else {
            controls.lacks_approvals().then_some(ApplyObstacle::Unapproved)
        }
    }

    /// Returns the first reason to withdraw a target's newest plan, apart from a stop (FOLD-U1). Returns
    /// `None` if the plan is still valid.
    fn reason_to_withdraw(
        &self,
        index: usize,
        controls: &TargetControls,
        plan: &Plan,
        now: UnixMillis,
    ) -> Option<Withdrawal> {
        let target = self.genesis.targets.get(index)?;

        // For a plan from a proposal, `plan.policy` holds the proposal's digest.
        let proposal = self.proposals.find(&target.id, plan.policy);
        let is_from_policy = proposal.is_none();
        if target.mode == PolicyMode::Shadow {
            return Some(Withdrawal::Shadow);
        }
        if !is_within_limits(plan, &target.kind) {
            return Some(Withdrawal::Limits);
        }
        if is_from_policy && let Some(reason) = self.reason_to_withdraw_policy_plan(plan, target, now) {
            return Some(reason);
        }
        if let Some(reason) = self.recorded_reason_to_withdraw(index, controls) {
            return Some(reason);
        }
        if let Some(calendar) = self.forbidding_calendar(plan, now) {
            return Some(Withdrawal::Calendar(calendar));
        }

        // A proposal's rollback depends neither on its author nor on its approvers.
        let proposed = if plan.reason == PlanReason::Proposal { proposal } else { None };
        if self.has_invalid_approvals(&target.id, controls, proposed) {
            return Some(Withdrawal::Approver);
        }
        // The author of a proposal may have lost the right to make its change.
        self.lost_right(proposed?).map(Withdrawal::Author)
    }

    /// Returns the first of the reasons for a withdrawal that apply only to a policy's plan.
    fn reason_to_withdraw_policy_plan(
        &self,
        plan: &Plan,
        target: &Target,
        now: UnixMillis,
    ) -> Option<Withdrawal> {
        if self.leaves_calendar_bounds(plan, now) {
            Some(Withdrawal::Limits)
        } else if !self.policies.contains_key(&plan.policy) {
            Some(Withdrawal::PolicyChanged)
        } else if plan.reason != PlanReason::Rollback && self.inventory.is_leaving(target, now) {
            // The engine no longer lists this member of a pattern.
            Some(Withdrawal::Leaving)
        } else {
            None
        }
    }

    /// Returns the first reason for a withdrawal that an earlier event has recorded for the target's newest plan.
    fn recorded_reason_to_withdraw(&self, index: usize, controls: &TargetControls) -> Option<Withdrawal> {
        let obsolete = self.targets.provenance(index).and_then(|provenance| provenance.obsolete.clone());
        if let Some(reason) = obsolete {
            // A recovery or a manual change has made the plan obsolete.
            Some(reason)
        } else if controls.is_approval_denied() {
            Some(Withdrawal::Rejected)
        } else if self.targets.is_withdrawn(index) {
            Some(Withdrawal::Unanswered)
        } else {
            None
        }
    }

    /// Returns whether the approvals of the target's newest plan, or of the `proposal` behind it, no longer hold.
    fn has_invalid_approvals(
        &self,
        target: &TargetId,
        controls: &TargetControls,
        proposal: Option<&Proposal>,
    ) -> bool {
        let plan_approvers = controls.plan_approvals().into_iter().flat_map(PlanApprovals::approver_keys);
        let proposal_approvers = proposal.into_iter().flat_map(|proposal| &proposal.approved_by);
        let mut approvers = plan_approvers.chain(proposal_approvers.map(|party| party.keyid));
        let has_approver_lost_right = approvers.any(|key| !self.may_approve(key, target));
        has_approver_lost_right || proposal.is_some_and(|proposal| self.needs_other_approvals(proposal))
    }

    /// Returns whether a proposal now needs more approvals than it did, or an approver acts for another owner.
    fn needs_other_approvals(&self, proposal: &Proposal) -> bool {
        let governance = &self.genesis.governance;
        let grant = governance.proposer_by_key(proposal.author.keyid);
        let needed = grant.map_or(governance.proposals.approvals, |(_, grant)| grant.approvals);
        let owner_of = |key| self.operators.find_by_key(key).map(|operator| &operator.owner);
        needed > proposal.approvals_needed
            || proposal.approved_by.iter().any(|party| owner_of(party.keyid) != party.owner.as_ref())
    }

    fn may_approve(&self, key: KeyId, target: &TargetId) -> bool {
        let scope = self.operators.scope_of(key);
        self.operators.find_by_key(key).is_some()
            && !self.operations.suspended.contains(&key)
            && scope.allows(RequestKind::Approve)
            && scope.covers(target)
    }

    /// Returns the name of a calendar that forbids the plan at `now`, if any: one that freezes its target, or
    /// one by which its policy is scheduled not to act.
    pub(super) fn forbidding_calendar(&self, plan: &Plan, now: UnixMillis) -> Option<String> {
        if plan.reason == PlanReason::Rollback {
            return None; // No calendar forbids a rollback.
        }
        self.freezing_calendar(plan, now).or_else(|| self.calendar_of_unmet_schedule(plan, now))
    }

    /// Returns the name of a calendar that freezes the plan's target at `now`, if any.
    fn freezing_calendar(&self, plan: &Plan, now: UnixMillis) -> Option<String> {
        if plan.limits == (Limits::Notice {}) {
            return None; // FOLD-K2: notifications are never frozen.
        }
        let mut freezes = self.genesis.governance.freezes_for(&plan.target);
        // A calendar whose time zone offsets have run out gives no answer, and counts as active.
        let (name, _) = freezes.find(|(_, calendar)| calendar.contains(now).unwrap_or(true))?;
        Some(name.clone())
    }

    /// Returns the name of a calendar by which the plan's policy is scheduled not to act at `now`, if any.
    fn calendar_of_unmet_schedule(&self, plan: &Plan, now: UnixMillis) -> Option<String> {
        let governance = &self.genesis.governance;
        let policy = self.policy_of_plan(plan)?;
        // Under rules 4, a calendar that is the policy's condition restricts its plans like a schedule.
        let condition = if self.genesis.rules.derives_modes() { policy.calendar_condition() } else { None };
        for schedule in condition.iter().chain(governance.schedule_for(&policy.name)) {
            let Some(calendar) = governance.calendars.get(&schedule.calendar) else { continue };
            // A schedule allows plans either during its calendar or outside it, and never if that is unknown.
            let is_allowed = calendar.contains(now) == Some(schedule.is_during);
            if !is_allowed {
                return Some(schedule.calendar.clone());
            }
        }
        None
    }

    /// Returns whether a policy's plan moves its target out of a calendar's bound, or further from it (PLAN-46).
    fn leaves_calendar_bounds(&self, plan: &Plan, now: UnixMillis) -> bool {
        // No calendar forbids a rollback.
        if plan.reason == PlanReason::Rollback {
            return false;
        }
        let (Some(from), Some(to)) = (plan.preconditions.state.numeric_value(), plan.desired.numeric_value())
        else {
            return false;
        };
        let manual_minimum = None;
        let bounds = self.genesis.size_bounds(&plan.target, now, manual_minimum);
        let rises_above_max = to > from && to > bounds.max;
        let falls_below_min = to < from && to < bounds.min;
        rises_above_max || falls_below_min
    }

    /// Returns the sequence number of the plan that is or may be in force on the target at this index, and
    /// why it may not be undone (FOLD-U2). The number is zero if it is unknown. Returns `None` if the plan
    /// may be undone, if no plan is in force, or under rules 1 to 3.
    #[must_use]
    pub fn undo_obstacle(&self, index: usize) -> Option<(CycleNumber, UndoObstacle)> {
        let state = self.targets.state(index)?.state;
        // Retries and notifications leave no state to undo.
        if !state.is_persistent() {
            return None;
        }
        // Only rules 4 record a provenance, so this returns `None` under rules 1 to 3.
        let changes = self.targets.provenance(index)?.changes();
        // An applied plan is in force only while the target still has the state that the plan set.
        let applied = changes.iter().rfind(|change| change.is_applied && change.made == state);
        if let Some(obstacle) = applied.and_then(|applied| self.obstacle_to_undoing(index, applied)) {
            return Some(obstacle);
        }
        // Even if that plan may be undone, the agent may have applied a later one that has no receipt yet.
        // If the newest plan may not be applied, the agent keeps the plan that it has and may roll it back.
        if self.apply_obstacle(index).is_some() { self.stale_rollback_obstacle(index) } else { None }
    }

    /// Returns the sequence number of the plan behind `change`, and why that plan may not be rolled back
    /// (FOLD-U2). Returns `None` if it may. Does not check whether the plan was applied.
    fn obstacle_to_undoing(
        &self,
        index: usize,
        change: &LoggedChange,
    ) -> Option<(CycleNumber, UndoObstacle)> {
        let obstacle = self.way_back_obstacle(index, Some(&change.author.name), change.made, change.back)?;
        Some((change.seq, obstacle))
    }

    /// Returns the number of a plan that must not be rolled back, and the reason, if an agent might do so on
    /// its own once its heads are stale (FOLD-U3). The number is zero if it is unknown.
    ///
    /// A plan can tell its agent to roll it back if the agent gets no fresh heads (`on_stale`). The replicas
    /// cannot intervene at that time. So a head must forbid that rollback in advance, with the mode `Hold`.
    fn stale_rollback_obstacle(&self, index: usize) -> Option<(CycleNumber, UndoObstacle)> {
        let provenance = self.targets.provenance(index)?;
        // An agent cannot have applied a plan that never had its approvals.
        let newest_seq = self.targets.newest_plan(index)?.document().seq;
        let is_newest_unapproved = self.operations.target(index)?.lacks_approvals();
        for change in provenance.changes() {
            let is_unapproved = is_newest_unapproved && change.seq == newest_seq;
            if change.rolls_back_when_stale
                && !is_unapproved
                && let Some(obstacle) = self.obstacle_to_undoing(index, change)
            {
                return Some(obstacle);
            }
        }
        // A plan from earlier rules may be in force, and too little is known to permit its rollback.
        provenance.may_have_unknown_plan.then_some((CycleNumber::ZERO, UndoObstacle::EarlierRules))
    }

    /// Returns why the target at this index may not be rolled back from the state `made` to the state `back`,
    /// or `None` if it may. If `policy` names the policy that made the change, its mode is checked too.
    pub(super) fn way_back_obstacle(
        &self,
        index: usize,
        policy: Option<&str>,
        made: DesiredState,
        back: DesiredState,
    ) -> Option<UndoObstacle> {
        let Target { kind, mode, .. } = self.genesis.targets.get(index)?;
        let action = policy.and_then(|name| self.genesis.policy(name)?.action.as_ref());
        // A stop is checked last, because it only delays a rollback and the other obstacles cancel it.
        if *mode == PolicyMode::Shadow
            || action.is_some_and(|action| action.controls.mode == PolicyMode::Shadow)
        {
            Some(UndoObstacle::Shadow)
        } else if !allows_step(kind, made, back) {
            Some(UndoObstacle::Limits(back))
        } else {
            self.operations.target(index)?.is_stopped().then_some(UndoObstacle::Stopped)
        }
    }

    /// Returns the mode that the target's head shows to agents (FOLD-U3). `obstacle` is the reason why the
    /// newest plan may not be applied. `Waiting` blocks only that plan, and `Hold` also blocks an agent's own
    /// rollback.
    fn derive_mode(&self, index: usize, controls: &TargetControls, obstacle: Option<&ApplyObstacle>) -> Mode {
        // The strongest stop decides.
        if let Some(mode) = controls.stops().map(|(_, stop)| stop.mode).max() {
            return mode;
        }
        if obstacle.is_none() {
            return Mode::Act;
        }
        let Some(plan) = self.targets.newest_plan(index) else { return Mode::Act };
        // An expired plan with a receipt need not be blocked, because agents check the expiry themselves.
        let has_expired = self.now().is_some_and(|now| now > plan.document().expires_at);
        let is_finished = self.targets.plan_without_receipt(index).is_none() && has_expired;
        if self.stale_rollback_obstacle(index).is_some() {
            Mode::Hold
        } else if is_finished {
            Mode::Act
        } else {
            Mode::Waiting
        }
    }

    /// Recomputes the modes and withdrawals of the targets that one command's changes affect, and starts new
    /// heads (FOLD-U4). `earlier` is the agreed time before the command. Does nothing under rules 1 to 3.
    pub(super) fn update_authority(&mut self, earlier: Option<UnixMillis>, changes: &mut Vec<FoldChange>) {
        if self.genesis.rules.derives_modes() {
            let mut affected = self.affected_targets(earlier, changes);
            for change in changes.iter() {
                if let FoldChange::WindowClosed(closed) = change {
                    affected.extend(self.mark_recovered_targets(closed));
                }
            }
            self.decide_again(affected, changes);
        }
    }

    /// Makes the plans obsolete whose targets have recovered while they waited, and returns those targets' indexes.
    fn mark_recovered_targets(&mut self, closed: &MergedWindow) -> Vec<usize> {
        let present = self.genesis.present_targets().map(|(index, _)| index);
        let recovered = Vec::from_iter(present.filter(|index| self.has_recovered(*index, closed)));
        for index in &recovered {
            if let Some(provenance) = self.targets.provenance_mut(*index) {
                provenance.obsolete = Some(Withdrawal::Recovered);
            }
        }
        recovered
    }

    /// Returns whether the target's newest plan has no receipt and is no longer needed, because its symptom has
    /// certainly cleared. Only a count of failures, a gauge or a proposal's finding can show this: other
    /// conditions also end when events are merely rare.
    fn has_recovered(&self, index: usize, closed: &MergedWindow) -> bool {
        let Some(plan) = self.targets.plan_without_receipt(index) else { return false };
        let plan = plan.document();
        if plan.reason == PlanReason::Rollback {
            return false; // A rollback does not respond to a symptom.
        }
        let Some(policy_index) = self.policy_index_of_symptom(plan) else { return false };
        let Some(controls) = self.operations.target(index) else { return false };
        let policy = &self.genesis.policies[policy_index];
        let value = confirmed_value(closed, policy_index);

        let have_failures_ended = value.is_some_and(|value| have_failures_ended(plan, policy, value));
        let has_gauge_cleared = value.is_some_and(|value| has_gauge_cleared(plan, policy, value));
        let has_proposal_finding_ended =
            plan.reason == PlanReason::Proposal && !self.proposals.findings.contains(&policy.name);
        // The plan may already be applied, with its receipt still in flight. Then it may itself have cleared
        // the gauge or the finding, so that is no reason to withdraw it during a grace period. A plan that
        // lacks approvals cannot have been applied.
        let may_be_plans_effect =
            !controls.lacks_approvals() && closed.closed_at < plan.issued_at.plus(RECEIPT_GRACE_PERIOD);
        have_failures_ended || ((has_gauge_cleared || has_proposal_finding_ended) && !may_be_plans_effect)
    }

    /// Returns the index of the policy whose symptom the plan responds to: the plan's own policy, or for a
    /// proposal's plan, the policy whose finding the proposal names.
    fn policy_index_of_symptom(&self, plan: &Plan) -> Option<usize> {
        if let Some(index) = self.policies.get(&plan.policy) {
            return Some(*index);
        }
        let proposal = self.proposals.find(&plan.target, plan.policy)?;
        self.genesis.policy_index(proposal.change.finding.as_ref()?)
    }

    /// Recomputes the mode and any withdrawal for the targets at these indexes, and starts a new head where
    /// the mode changed.
    pub(super) fn decide_again(&mut self, indexes: BTreeSet<usize>, changes: &mut Vec<FoldChange>) {
        for index in indexes {
            let mode_before = self.operations.target(index).map(TargetControls::mode);
            let was_unapproved = self.operations.target(index).is_some_and(TargetControls::lacks_approvals);
            if let Some(withdrawal) = self.store_authority(index) {
                changes.extend(self.report_withdrawal(index, withdrawal));
                // FOLD-G4: no agent can have applied the plan, so its effect is settled now.
                if was_unapproved {
                    changes.extend(self.targets.abandon_plan(index, self.agreed.now(), &self.genesis));
                }
                self.targets.invalidate_changing_targets();
            }
            // A head that is already pending is built at the end of the block, and will show the new mode.
            let shard = index / SHARD_TARGETS;
            if self.operations.target(index).map(TargetControls::mode) != mode_before
                && !self.pending_heads.contains(&shard)
            {
                self.renew_head(shard, changes);
            }
        }
    }

    /// Decides again for all targets, at the start of an epoch. Its first heads show the results.
    pub(super) fn update_authority_for_new_epoch(&mut self) {
        if self.genesis.rules.derives_modes() {
            for index in Vec::from_iter(self.genesis.present_targets().map(|(index, _)| index)) {
                self.store_authority(index);
            }
        }
    }

    /// Returns the indexes of the targets whose mode or withdrawal may depend on these changes. `earlier` is
    /// the agreed time before the command.
    fn affected_targets(&self, earlier: Option<UnixMillis>, changes: &[FoldChange]) -> BTreeSet<usize> {
        let present = || self.genesis.present_targets().map(|(index, _)| index);
        let index_of = |target: &TargetId| self.genesis.target_index(target);
        let was_unexpired = |index: &usize| {
            // Before the first agreed time, every target counts.
            let Some(earlier) = earlier else { return true };
            self.targets.newest_plan(*index).is_some_and(|plan| plan.document().expires_at >= earlier)
        };
        let mut affected = BTreeSet::new();
        for change in changes {
            match change {
                // An operator's request, such as a suspension, can affect the plans of any target.
                FoldChange::OperatorRequestLogged { request, .. } if !request.is_from_proposer() => {
                    return present().collect();
                }
                FoldChange::PoliciesChanged(change) => {
                    affected.extend(change.targets.iter().filter_map(index_of));
                }
                // Time matters only for the plans that had not expired before this command.
                FoldChange::TimeMoved(_) => affected.extend(present().filter(was_unexpired)),
                FoldChange::PlanLogged(plan) => affected.extend(index_of(&plan.document().target)),
                FoldChange::ReceiptLogged { receipt, .. } => affected.extend(index_of(&receipt.target)),
                FoldChange::Target { target, .. } | FoldChange::EffectSettled { target, .. } => {
                    affected.extend(index_of(target));
                }
                FoldChange::WindowClosed(_)
                | FoldChange::Gap { .. }
                | FoldChange::Found { .. }
                | FoldChange::PlanRefused { .. }
                | FoldChange::HeadDerived(_)
                | FoldChange::ReceiptRefused { .. }
                | FoldChange::AdviceScored { .. }
                | FoldChange::ReportRefused { .. }
                | FoldChange::OperatorRequestLogged { .. }
                | FoldChange::OperatorRequestRefused { .. }
                | FoldChange::EvidenceLogged(_)
                | FoldChange::EvidenceRefused { .. }
                | FoldChange::Conduct(_)
                | FoldChange::EpochEnded(_)
                | FoldChange::RootRefused(_)
                | FoldChange::Malformed => {}
            }
        }
        affected
    }

    /// Recomputes and stores the target's mode and withdrawal, and keeps a policy's rollback due only while
    /// it is allowed. Returns the reason if the newest plan has just been withdrawn.
    fn store_authority(&mut self, index: usize) -> Option<Withdrawal> {
        let controls = self.operations.target(index)?;
        let obstacle = self.apply_obstacle(index);
        let mode = self.derive_mode(index, controls, obstacle.as_ref());
        let new_withdrawal = match obstacle {
            Some(ApplyObstacle::Withdrawn(withdrawal)) if controls.withdrawal().is_none() => Some(withdrawal),
            Some(_) | None => None,
        };
        // The controls are shared with the API, so writing to them copies them.
        if mode != controls.mode() || new_withdrawal.is_some() {
            self.operations.target_mut(index)?.record_authority(mode, new_withdrawal.clone());
        }
        if new_withdrawal.is_some() {
            self.targets.retry_withdrawn_rollback(index, &self.genesis);
        }
        let failed = self.targets.state(index)?.failed.as_ref();
        let skip_policy_mode = None;
        let rollback_obstacle = failed
            .and_then(|failed| self.way_back_obstacle(index, skip_policy_mode, failed.made, failed.back));
        // FOLD-U2: a stop only delays a rollback. Any other obstacle cancels it.
        if rollback_obstacle.is_some_and(|obstacle| obstacle != UndoObstacle::Stopped) {
            self.targets.cancel_rollback(index);
        }
        new_withdrawal
    }

    /// Returns the update about a withdrawal, unless the plan has a receipt or another change reports the cause.
    fn report_withdrawal(&self, index: usize, withdrawal: Withdrawal) -> Option<FoldChange> {
        let plan = self.targets.plan_without_receipt(index)?.document();
        let update = match withdrawal {
            Withdrawal::Stopped
            | Withdrawal::Rejected
            | Withdrawal::Unanswered
            | Withdrawal::EarlierRules => {
                return None;
            }
            Withdrawal::Calendar(name) => TargetUpdate::PlanFrozen(plan.seq, name),
            Withdrawal::Shadow
            | Withdrawal::Limits
            | Withdrawal::PolicyChanged
            | Withdrawal::Leaving
            | Withdrawal::Overruled
            | Withdrawal::Recovered
            | Withdrawal::Author(_)
            | Withdrawal::Approver => TargetUpdate::PlanWithdrawn(plan.seq),
        };
        Some(FoldChange::Target { target: plan.target.clone(), fact: Box::new(update) })
    }

    /// Returns the policy or the proposal that paused the target at this index, if one did (FOLD-U5). A template
    /// that covers the target takes the place of a policy that no longer exists.
    #[must_use]
    pub fn paused_by(&self, index: usize) -> Option<&str> {
        let author = self.targets.provenance(index)?.paused_by.as_ref()?;
        Some(self.heir_of_pause(index).map_or(author.name.as_str(), |heir| heir.name.as_str()))
    }

    /// Returns the policy in force that made this plan.
    #[doc(hidden)]
    #[must_use]
    pub fn policy_of_plan(&self, plan: &Plan) -> Option<&Policy> {
        self.genesis.policies.get(*self.policies.get(&plan.policy)?)
    }

    /// Returns the author of a plan that is being logged, or that is a target's newest.
    pub(super) fn author_of(&self, plan: &Plan) -> PlanAuthor {
        let proposal = self.proposals.find(&plan.target, plan.policy);
        let policy = self.policies.get(&plan.policy).map(|index| self.genesis.policies[*index].name.clone());
        PlanAuthor {
            // An author that is no longer known may have been an operator.
            is_operator: policy.is_none() && proposal.is_none_or(|proposal| !proposal.is_from_proposer),
            pauses_for_symptom: policy.as_ref().is_some_and(|name| self.pauses_for_symptom(name)),
            pages: policy.as_ref().is_some_and(|name| self.genesis.governance.asks_for_page(name)),
            name: policy.or(proposal.map(Proposal::label)).unwrap_or_else(|| "an earlier plan".to_owned()),
        }
    }
}

/// Returns the value of a policy's main indicator, if a quorum of replicas has reported the window.
fn confirmed_value(closed: &MergedWindow, policy_index: usize) -> Option<Interval> {
    match closed.finality {
        Finality::Confirmed => closed.readings.get(policy_index)?.value(),
        Finality::Unconfirmed => None,
    }
}

/// Returns whether the plan responds to consecutive failures whose `count` is now below the policy's threshold.
fn have_failures_ended(plan: &Plan, policy: &Policy, count: Interval) -> bool {
    let Condition::Failing(failing) = &policy.condition else { return false };
    if matches!(plan.desired, DesiredState::Told { .. }) {
        return false; // The failures have happened, so people are still notified of them.
    }
    count.high < Quantity::from_u64(failing.times.into())
}

/// Returns whether the plan responds to a threshold on a gauge whose `value` has since recovered. A retry or
/// a notification concerns what has already happened, so it is still needed.
fn has_gauge_cleared(plan: &Plan, policy: &Policy, value: Interval) -> bool {
    plan.reason == PlanReason::Threshold && plan.desired.is_persistent() && has_gauge_recovered(policy, value)
}

/// Returns whether the target's current limits allow the plan's change, and also its rollback unless the plan
/// is one.
fn is_within_limits(plan: &Plan, kind: &TargetKind) -> bool {
    if let (Limits::Tasks { most, within }, TargetKind::Tasks { most: allowed, within: horizon }) =
        (&plan.limits, kind)
    {
        return most <= allowed && within <= horizon;
    }
    let has_way_back = plan.reason == PlanReason::Rollback || allows_step(kind, plan.desired, plan.rollback);
    allows_step(kind, plan.preconditions.state, plan.desired) && has_way_back
}

/// Returns whether the policy reads a gauge whose whole range `value` is on the healthy side of both of its
/// thresholds. That is never so without a threshold condition.
fn has_gauge_recovered(policy: &Policy, value: Interval) -> bool {
    let Condition::Threshold { side, enter, leave, .. } = policy.condition else { return false };
    let is_gauge = matches!(
        policy.indicator.statistic,
        Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Mean
    ) && policy.calendar_condition().is_none();
    let has_cleared = match side {
        ThresholdSide::Above => value.high <= leave && value.high < enter,
        ThresholdSide::Below => value.low >= leave && value.low > enter,
    };
    is_gauge && has_cleared
}
