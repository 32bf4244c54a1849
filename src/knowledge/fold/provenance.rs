//! Records which plans may be in force on a target, and who paused it (rules FOLD-U2 and FOLD-U5).

use borsh::{BorshDeserialize, BorshSerialize};

use super::authority::Withdrawal;
use crate::windows::snapshot::RecentPlan;
use quorate_documents::{
    plan::{DesiredState, OnStale, Plan, PlanReason},
    receipt::{Receipt, ReceiptOutcome},
};
use quorate_types::CycleNumber;

/// The number of a target's newest plans for which receipts are accepted (FOLD-A2). An agent that was down
/// sends receipts for its last few plans. Receipts for older plans no longer reflect the target's state.
pub(super) const MAX_PLANS_ACCEPTING_RECEIPTS: usize = 16;

/// The policy or the proposal that a plan came from.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct PlanAuthor {
    /// The policy's name, or the proposal's label.
    pub(super) name: String,
    /// Whether an operator proposed the plan.
    pub(super) is_operator: bool,
    /// Whether it is a policy that pauses because of a symptom, unlike a calendar.
    pub(super) pauses_for_symptom: bool,
    /// Whether it is a policy with `page`.
    pub(super) pages: bool,
}

/// The change that a logged plan asks for.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct LoggedChange {
    /// It is zero if earlier rules did not keep it.
    pub(super) seq: CycleNumber,
    pub(super) author: PlanAuthor,
    /// The state that the plan sets, whether or not it has been applied.
    pub(super) made: DesiredState,
    /// The state that a rollback of the plan restores.
    pub(super) back: DesiredState,
    pub(super) rolls_back_when_stale: bool,
    /// Whether a receipt has reported the plan as `Applied` or `Noop`, and none has since reported it as
    /// `Reverted`. A plan without a receipt may be in force although this is false.
    pub(super) is_applied: bool,
}

/// The origin of a target's state.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Provenance {
    /// The newest plan with a receipt, and the later plans. An agent may have applied any of them last.
    changes: Vec<LoggedChange>,
    /// The author of the plan that paused the target. It is `None` if the target runs, or if no plan paused it.
    pub(super) paused_by: Option<PlanAuthor>,
    /// The author of the pause that the newest plan to resume has ended. A rollback gives the pause back to it.
    pub(super) resumed_pause: Option<PlanAuthor>,
    /// Whether an agent may still have a plan from earlier rules, which kept too little of it to permit its rollback.
    pub(super) may_have_unknown_plan: bool,
    /// Whether a plan may have paused the switch without a receipt that says so: one that a recovery lost, or whose
    /// request seemed to fail. It lasts until the switch is seen running.
    pub(super) may_have_unreported_pause: bool,
    /// The event that has made the newest plan obsolete, if there was one.
    pub(super) obsolete: Option<Withdrawal>,
    /// The amount that a person or another controller set last.
    pub(super) manual_amount: Option<u32>,
}

impl Provenance {
    pub(super) fn changes(&self) -> &[LoggedChange] {
        &self.changes
    }

    pub(super) fn is_within_limits(&self) -> bool {
        self.changes.len() <= MAX_PLANS_ACCEPTING_RECEIPTS
    }

    /// Forgets the newest plan, because no agent was ever allowed to apply it.
    pub(super) fn forget_newest_plan(&mut self) {
        self.changes.pop();
    }

    /// Records a newly logged plan as the target's newest change. The earlier changes stay, because any of
    /// them may be in force until a receipt shows otherwise.
    pub(super) fn record_plan(&mut self, plan: &Plan, author: PlanAuthor, is_applied: bool) {
        self.obsolete = None; // Whatever made the previous plan obsolete does not affect this one.

        // Remember whose pause a resume ends, because a rollback of the resume restores that pause.
        if plan.reason != PlanReason::Rollback {
            let resumes = plan.desired == DesiredState::Running {};
            self.resumed_pause = if resumes { self.paused_by.clone() } else { None };
        }
        if self.changes.len() == MAX_PLANS_ACCEPTING_RECEIPTS {
            // The list is full. Its first entry is the newest plan with a receipt, if there is one, and may
            // still be in force. So drop the second entry instead.
            self.changes.remove(1);
        }
        // Most targets have one or two entries, so avoid spare capacity.
        self.changes.reserve_exact(1);
        self.changes.push(LoggedChange {
            seq: plan.seq,
            author,
            made: plan.desired,
            back: plan.rollback,
            rolls_back_when_stale: plan.on_stale == OnStale::Rollback,
            is_applied,
        });
    }

    /// Records a plan that was logged before rules 4. Neither its number nor its `on_stale` was kept, so it
    /// gets the number zero, and counts as a plan that an agent might roll back.
    pub(super) fn record_earlier_plan(&mut self, logged: &RecentPlan, author: PlanAuthor) {
        self.changes.push(LoggedChange {
            seq: CycleNumber::ZERO,
            author,
            made: logged.to,
            back: logged.from,
            rolls_back_when_stale: true,
            is_applied: logged.applied,
        });
    }

    /// Updates which plans may be in force, and who paused the target, after a receipt whose state has become
    /// the target's state.
    pub(super) fn record_receipt(&mut self, receipt: &Receipt) {
        // The receipt shows that older plans are no longer in force.
        self.changes.retain(|change| change.seq >= receipt.seq);
        let Some(change) = self.changes.first_mut() else { return };
        if change.seq != receipt.seq {
            return;
        }
        self.may_have_unknown_plan = false;
        match receipt.outcome {
            ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {} => change.is_applied = true,
            ReceiptOutcome::Reverted {} => change.is_applied = false,
            ReceiptOutcome::Refused { .. } | ReceiptOutcome::Partial {} => return,
        }
        let has_paused = receipt.after == (DesiredState::Paused {}) && receipt.before != receipt.after;
        if has_paused {
            // FOLD-U5: the rollback of a resume gives the pause back to its author.
            self.paused_by = Some(self.resumed_pause.as_ref().unwrap_or(&change.author).clone());
        }
    }

    /// Returns whether a pause of the target must count as a person's.
    pub(super) fn is_pause_by_person(&self) -> bool {
        self.paused_by.as_ref().is_none_or(|author| author.is_operator)
    }
}
