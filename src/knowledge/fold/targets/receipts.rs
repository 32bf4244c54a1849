//! Checks and logs agents' receipts. `state::plans` verifies a receipt's signature and consumes its counter.
//!
//! # Receipts
//!
//! - **FOLD-A1** A receipt is refused unless its target is in the genesis, it is signed for this cluster by
//!   exactly one key that is bound to the target (FOLD-O10), and the state that it reports matches the
//!   target's kind.
//! - **FOLD-A2** A receipt is refused unless it names one of the target's newest 16 logged plans.
//! - **FOLD-A3** Each receipt is logged once. It is refused if a receipt with the same key, target and
//!   counter was logged, or if its counter is more than 64 below the key's newest counter, which is outside
//!   the replay window. It is also refused if its body equals that of one of the target's newest 64 receipts:
//!   after a key rotation an agent signs its queued receipts again, and both keys may be bound.
//! - **FOLD-A4** Otherwise the target's state becomes the state that the agent observed afterwards, unless
//!   the receipt is late. A receipt is late if a receipt for a newer plan was logged earlier (an agent that
//!   was down reports after another agent has applied a newer plan), or if a receipt with the same key and a
//!   higher counter was (the leader may order the older one last). A late receipt is logged and changes
//!   nothing else.
//! - **FOLD-A5** When a notification about a policy's symptom was delivered, the target's track record for
//!   that policy stores the time at which the symptom started.

use super::{TargetTable, push_bounded};
use crate::{
    fold::{
        claim::AgentReportedState,
        record::{MAX_RECEIPT_DIGESTS, TargetRecord},
    },
    log::{change::ReceiptOrder, refusal::ReceiptRefusal},
};
use quorate_documents::{
    plan::DesiredState,
    policy::{Target, notification_name},
    receipt::{Receipt, ReceiptOutcome},
};
use quorate_types::Digest;

impl TargetTable {
    /// Validates a receipt for `target`, whose index in the genesis is `index` (FOLD-A1 and FOLD-A2).
    pub(in crate::fold) fn check_receipt(
        &self,
        index: usize,
        target: &Target,
        receipt: &Receipt,
    ) -> Result<(), ReceiptRefusal> {
        let record = self.records.get(index).ok_or(ReceiptRefusal::UnknownTarget)?;
        if !target.kind.accepts_state_kind(receipt.after) {
            let why = "the receipt's `after` state is not valid for this kind of target".to_owned();
            return Err(ReceiptRefusal::NotVerified(why)); // FOLD-A1
        }
        if !record.answerable.contains(&(receipt.seq, receipt.plan)) {
            return Err(ReceiptRefusal::UnknownPlan); // FOLD-A2
        }
        Ok(())
    }

    /// Returns whether a receipt with this body digest was logged recently, under any key (FOLD-A3).
    pub(in crate::fold) fn has_recent_receipt(&self, index: usize, body: Digest) -> bool {
        self.records.get(index).is_some_and(|record| record.receipt_digests.contains(&body))
    }

    /// Records a receipt that has passed validation (FOLD-A1 to FOLD-A3), and updates its target's state
    /// (FOLD-A4). `body` is the digest of the receipt's body. Returns `true` if this receipt changes the
    /// newest plan from not applied to applied.
    pub(in crate::fold) fn log_receipt(
        &mut self,
        index: usize,
        receipt: &Receipt,
        body: Digest,
        order: ReceiptOrder,
    ) -> bool {
        let Some(record) = self.records.get_mut(index) else { return false };
        push_bounded(&mut record.receipt_digests, body, MAX_RECEIPT_DIGESTS);
        match order {
            ReceiptOrder::Newest => {}
            // A newer receipt has already reported the target's state and the plan's outcome.
            ReceiptOrder::Late => return false,
        }

        record_reported_state(record, receipt, body);
        record_notification(record, receipt);
        if receipt.plan == record.state.newest_plan
            && matches!(receipt.outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {})
            && let Some(plan) = record.state.recent_plans.last_mut()
        {
            plan.applied = true; // FOLD-P5
        }

        update_pending_evaluation(record, receipt)
    }
}

/// Stores the state that a receipt reports as the target's state (FOLD-A4). `body` is the receipt's digest.
fn record_reported_state(record: &mut TargetRecord, receipt: &Receipt, body: Digest) {
    if receipt.seq < record.reported {
        return; // A receipt for an older plan than the last reported one describes a past state.
    }
    record.reported = receipt.seq;
    record.claim = match record.claim {
        Some(claimed) if record.state.state == receipt.after => {
            // FOLD-D2: the same state leaves a dispute unchanged.
            Some(claimed.with_newer_receipt(receipt.seq, body))
        }
        Some(_) | None => {
            record.state.contradiction = None; // FOLD-D2: a different state ends the dispute.
            Some(AgentReportedState::new(receipt.seq, body))
        }
    };
    record.state.state = receipt.after; // FOLD-A4
}

/// Stores which occurrence of a symptom the receipt has notified, if any, so that it is not notified again
/// (FOLD-A5).
fn record_notification(record: &mut TargetRecord, receipt: &Receipt) {
    let DesiredState::Told { policy, since } = receipt.after else { return };
    let mut track_records = record.state.records.iter_mut();
    if let Some((_, track_record)) = track_records.find(|(name, _)| notification_name(name) == Some(policy)) {
        track_record.told = Some(since);
    }
}

/// Records the receipt's outcome in its plan's pending evaluation, if there is one. Returns whether the plan
/// changes from not applied to applied.
fn update_pending_evaluation(record: &mut TargetRecord, receipt: &Receipt) -> bool {
    let Some(pending) = record.pending.as_mut().filter(|pending| pending.plan == receipt.plan) else {
        return false;
    };
    let was_applied = pending.applied;
    match receipt.outcome {
        ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {} => {
            pending.applied = true;
            pending.answered = true;
        }
        ReceiptOutcome::Reverted {} => {
            pending.applied = false;
            pending.answered = true;
        }
        // An applied plan stays in force, even if another agent or a later attempt refuses it.
        ReceiptOutcome::Refused { .. } => pending.answered = true,
        // The rest of the plan may still be applied.
        ReceiptOutcome::Partial {} => {}
    }
    pending.applied && !was_applied
}
