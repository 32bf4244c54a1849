//! Records whether a plan that added workers raised the pool's throughput (rule FOLD-E12). Analysis measures
//! that, usually long after the plan has stopped counting as a change in progress.

use super::record::TargetRecord;
use crate::log::change::{FoldChange, PlanEffect};
use quorate_documents::{genesis::Genesis, plan::PlanReason};
use quorate_types::{Millis, UnixMillis};

/// The time after which a plan whose gain has not been measured is inconclusive.
const MAX_WAIT_FOR_GAIN: Millis = Millis::from_secs(1800);

impl TargetRecord {
    /// Makes the newest plan wait for the measurement of its gain (whether added workers raised throughput)
    /// instead of its evaluation deadline. This applies only to an applied increase by a capacity model or a
    /// goal.
    pub(super) fn await_gain(&mut self, now: UnixMillis, genesis: &Genesis) {
        let adds_workers = self.newest.as_ref().map(|newest| newest.document()).is_some_and(|plan| {
            plan.reason == PlanReason::Capacity
                && plan.desired.numeric_value() > plan.preconditions.state.numeric_value()
        });
        let is_applied = self.pending.as_ref().is_some_and(|pending| pending.applied);
        if adds_workers && genesis.rules.learns_scaling() && is_applied {
            self.pending = None;
            self.tracking.awaits_gain_until = Some(now.plus(MAX_WAIT_FOR_GAIN));
        }
    }

    /// Records `effect` for the newest plan, and returns the change that reports it. Returns `None` unless
    /// the plan was waiting for the measurement of its gain in throughput. A plan that did not help is not
    /// rolled back and causes no backoff, because analysis itself steps back and probes again.
    pub(super) fn settle_gain(&mut self, effect: PlanEffect, genesis: &Genesis) -> Option<FoldChange> {
        self.tracking.awaits_gain_until.take()?; // Ends the wait, if there is one.
        let newest = self.newest.as_ref()?;
        let target = newest.document().target.clone();
        let seq = newest.document().seq;
        let policy = self.state.recent_plans.last().and_then(|plan| genesis.policy(&plan.policy));
        // The policy may have been removed or given another target since it made the plan.
        if let Some(policy) = policy
            && policy.action.as_ref().is_some_and(|action| action.target == target)
        {
            let record = self.state.records.entry(policy.name.clone()).or_default();
            record.record_effect(effect);
            // Consecutive failures would cause a backoff.
            record.failures_in_a_row = 0;
        }
        Some(FoldChange::EffectSettled { target, seq, plan: newest.digest(), effect })
    }
}
