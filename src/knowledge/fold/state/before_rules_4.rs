//! Withdraws and reinstates plans under rules 1 to 3, in which each feature changes the stored mode itself. Also
//! converts that state to rules 4.

use super::ReplicatedState;
use crate::{
    fold::{
        authority::Withdrawal,
        provenance::{MAX_PLANS_ACCEPTING_RECEIPTS, PlanAuthor, Provenance},
        target_controls::TargetControls,
    },
    log::change::{FoldChange, TargetUpdate},
    windows::snapshot::RecentPlan,
};
use quorate_documents::{
    head::{Mode, SHARD_TARGETS},
    plan::{DesiredState, Plan},
    receipt::{Receipt, ReceiptOutcome},
};
use quorate_types::{Digest, UnixMillis};

impl ReplicatedState {
    /// Returns the target's controls, unless its mode is derived.
    fn controls_with_stored_mode(&mut self, index: usize) -> Option<&mut TargetControls> {
        if self.genesis.rules.derives_modes() { None } else { self.operations.target_mut(index) }
    }

    /// Puts the target's newest plan on hold (FOLD-S7, FOLD-Q6).
    pub(super) fn hold_plan(&mut self, index: usize) {
        if let Some(controls) = self.controls_with_stored_mode(index) {
            controls.hold_plan();
        }
    }

    /// Puts the target's newest plan on hold if a calendar forbids it, and returns the update about that (FOLD-K2).
    pub(super) fn hold_frozen_plan(&mut self, index: usize, now: UnixMillis) -> Option<TargetUpdate> {
        let plan = self.targets.plan_without_receipt(index)?.document();
        let is_blocked = self.operations.target(index)?.mode() >= Mode::Hold;
        let may_be_applied = !is_blocked && now < plan.expires_at;
        // Under rules 4, `update_authority` withdraws such a plan instead.
        if !may_be_applied || self.genesis.rules.derives_modes() {
            return None;
        }
        let update = TargetUpdate::PlanFrozen(plan.seq, self.forbidding_calendar(plan, now)?);
        let controls = self.operations.target_mut(index)?;
        controls.mark_plan_outdated();
        controls.hold_plan();
        Some(update)
    }

    /// Handles a receipt for a target whose newest plan was withdrawn. If the plan was applied, makes it
    /// valid again and starts a new head (FOLD-S7).
    pub(super) fn reinstate_withdrawn_plan(
        &mut self,
        index: usize,
        receipt: &Receipt,
        changes: &mut Vec<FoldChange>,
    ) {
        // The withdrawal is already cleared if the receipt was for the withdrawn plan.
        let is_applied = !self.targets.is_withdrawn(index) && receipt.outcome == (ReceiptOutcome::Applied {});
        if is_applied
            && self
                .controls_with_stored_mode(index)
                .is_some_and(|controls| controls.reinstate_plan(receipt.seq))
        {
            self.renew_head(index / SHARD_TARGETS, changes);
        }
    }

    /// Ends the wait for approvals of the plans whose policy has changed, as `settled` shows (FOLD-G7).
    pub(super) fn outdate_plans_of_changed_policies(&mut self, settled: &[FoldChange]) {
        for change in settled {
            if let FoldChange::EffectSettled { target, .. } = change
                && let Some(index) = self.genesis.target_index(target)
                && let Some(controls) = self.controls_with_stored_mode(index)
            {
                controls.mark_plan_outdated();
            }
        }
    }

    /// Ends the wait for approvals and drops a due rollback, after the target's limits or mode have changed
    /// (FOLD-F6). Returns the inconclusive effect of a plan that can now never be approved. Does nothing
    /// under rules 4.
    pub(super) fn outdate_plan_of_changed_target(&mut self, index: usize) -> Option<FoldChange> {
        let controls = self.controls_with_stored_mode(index)?;
        controls.mark_plan_outdated();
        let is_denied = controls.is_approval_denied();
        self.targets.clear_failed_plan(index);
        if !is_denied {
            return None;
        }
        self.targets.abandon_plan(index, self.agreed.now(), &self.genesis)
    }

    /// Upgrades the targets to rules 4, which derive a target's mode from its state instead of storing it
    /// (FOLD-N11). They also need its provenance: who paused it, and which plans may be in force.
    pub(super) fn start_deriving_modes(&mut self) {
        for index in 0..self.genesis.targets.len() {
            self.targets.set_provenance(index, self.infer_provenance(index).unwrap_or_default());
            let newest_seq = self.targets.newest_plan(index).map(|plan| plan.document().seq);
            if let Some(controls) = self.operations.target_mut(index) {
                controls.start_deriving_mode(newest_seq.is_some());
                if newest_seq.is_some_and(|seq| seq <= controls.resumed_in_cycle()) {
                    // The target was resumed after its newest plan, which ends the retries of a rollback.
                    self.targets.give_up_rollback(index);
                }
            }
        }
    }

    /// Records the last of `older_plans` that is known as applied, and those after it, because an agent may
    /// have applied any of them. If there is none, or there are too many, records that an unknown plan may be
    /// in force.
    fn record_plans_possibly_in_force(&self, older_plans: &[RecentPlan], provenance: &mut Provenance) {
        match older_plans.iter().rposition(|logged| logged.applied) {
            Some(last_applied) if older_plans.len() - last_applied < MAX_PLANS_ACCEPTING_RECEIPTS => {
                for logged in &older_plans[last_applied..] {
                    provenance.record_earlier_plan(logged, self.author_by_name(logged));
                }
            }
            Some(_) | None => provenance.may_have_unknown_plan = true,
        }
    }

    /// Reconstructs who paused the target and which plans may be in force, from what rules 1 to 3 stored
    /// (FOLD-N11). Returns `None` if the target has no plan.
    fn infer_provenance(&self, index: usize) -> Option<Provenance> {
        let plan = self.targets.newest_plan(index)?.document();
        let state = self.targets.state(index)?;
        // A plan that is known not to have been applied is no longer among the recent ones.
        let newest_entry = state.recent_plans.last().filter(|logged| is_entry_of(logged, plan));
        let is_applied = newest_entry.is_some_and(|logged| logged.applied);
        let author = self.infer_author(plan, newest_entry);
        let view = self.targets.belief(index)?;
        let mut provenance = Provenance::default();

        let is_paused_by_plan =
            state.state == (DesiredState::Paused {}) && !view.restraints.is_paused_by_hand;
        if is_paused_by_plan {
            provenance.paused_by = if plan.desired == (DesiredState::Paused {}) {
                Some(author.clone())
            } else {
                // The newest plan is no pause, so the last applied one has paused the target.
                let last_applied = state.recent_plans.iter().rfind(|logged| logged.applied);
                last_applied.map(|logged| self.author_by_name(logged))
            };
        }

        let has_earlier_plan = plan.prev != Digest::ZERO;
        if !is_applied && has_earlier_plan {
            let older_count = state.recent_plans.len() - usize::from(newest_entry.is_some());
            self.record_plans_possibly_in_force(&state.recent_plans[..older_count], &mut provenance);
        }
        provenance.record_plan(plan, author, is_applied);

        // A manual change after the plan's receipt overrules the plan.
        let has_receipt = view.reported >= plan.seq;
        if has_receipt && view.restraints.changed_by_hand.is_some_and(|at| at > plan.issued_at) {
            provenance.obsolete = Some(Withdrawal::Overruled);
        }
        Some(provenance)
    }

    /// Returns the author of a plan. A policy that was edited since has another digest, so the name in the plan's
    /// `entry` among the recent plans is tried before the digest.
    fn infer_author(&self, plan: &Plan, entry: Option<&RecentPlan>) -> PlanAuthor {
        // A name that no policy has yields an operator.
        let named_policy =
            entry.map(|logged| self.author_by_name(logged)).filter(|author| !author.is_operator);
        named_policy.unwrap_or_else(|| self.author_of(plan))
    }

    /// Returns the policy with the name that a plan was logged under. Any other author may have been an operator.
    fn author_by_name(&self, logged: &RecentPlan) -> PlanAuthor {
        PlanAuthor {
            name: logged.policy.clone(),
            is_operator: self.genesis.policy(&logged.policy).is_none(),
            pauses_for_symptom: self.pauses_for_symptom(&logged.policy),
            pages: false,
        }
    }
}

/// Returns whether an entry of a target's recent plans describes this plan. Entries store no digest.
fn is_entry_of(logged: &RecentPlan, plan: &Plan) -> bool {
    logged.from == plan.preconditions.state && logged.to == plan.desired && logged.reason == plan.reason
}
