//! Logs certified plans, and tracks which targets have a change in progress. `state::plans` verifies a plan's
//! certificate and checks its target's stops first.
//!
//! # Plans
//!
//! - **FOLD-P1** A `Certified` command is refused unless its certificate verifies against this epoch's
//!   committee, its target is in the genesis, and its policy is in effect. The fold relies on the honest signers
//!   to have checked that the policy acts on that target.
//! - **FOLD-P2** A plan is refused as a duplicate if it is the target's newest logged plan. It is refused as
//!   superseded unless its `prev` is that plan and its sequence number is higher than that plan's. Since
//!   rules 2, duplicates are refused before any other check, because busy replicas submit copies and
//!   verifying them would add more load.
//! - **FOLD-P3** A plan is refused as late if agreed time is more than the activation limit after its issue
//!   time, or if there is no agreed time yet.
//! - **FOLD-P4** Otherwise the plan is logged, exactly once. It becomes the target's newest plan, and its
//!   body becomes the next leaf of the log tree. A new head follows (FOLD-H2). The certificate is stored as
//!   it was ordered, because it is served to agents. The set of signers affects nothing else.
//! - **FOLD-P5** For each target, the fold stores the plans of the last hour of agreed time. Each entry has
//!   the name of the policy, and whether a receipt has reported the plan as applied.
//! - **FOLD-P6** A plan is refused if other targets are changing and its own target would bring the count
//!   above the concurrency limit of its policy or of the cluster. Rollbacks and notifications are exempt. A
//!   target is *changing* while its newest logged plan is applied but its effect is not yet evaluated
//!   (FOLD-E1), or may still be applied and is not yet due. A plan that waits for approvals does not count,
//!   because it changes nothing and the approvers make that decision. The fold enforces the limit because the
//!   plans of one cycle are decided independently of each other, as are plans of the next cycle that are
//!   decided before these are logged.

use std::sync::Arc;

use super::{PlanOrigin, TargetTable, build_plan_effect_change, drop_old_plans, push_bounded};
use crate::{
    fold::{
        effect::PlanAwaitingEvaluation, operations::OperatorState, provenance::MAX_PLANS_ACCEPTING_RECEIPTS,
        record::TargetRecord,
    },
    log::{
        change::{FoldChange, PlanEffect},
        refusal::PlanRefusal,
    },
    windows::snapshot::RecentPlan,
};
use quorate_documents::{
    certified::Certified,
    genesis::{ChangingTargets, Genesis, MAX_PLANS_PER_HOUR},
    plan::{DesiredState, Plan, PlanReason},
};
use quorate_types::{Digest, UnixMillis};

impl TargetTable {
    /// Validates a certified plan and appends it to the plan log (FOLD-P2 to FOLD-P6).
    ///
    /// `index` is the genesis index of the plan's target. Returns the effect of the superseded plan, if that plan had
    /// not been evaluated yet (FOLD-E1).
    pub(in crate::fold) fn log_plan(
        &mut self,
        index: usize,
        origin: PlanOrigin,
        certified: &Certified<Plan>,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> Result<Option<FoldChange>, PlanRefusal> {
        let changing = self.changing_targets(genesis, operations, now);
        let exceeded_limit = match origin.authoring_policy(genesis) {
            Some(policy) => changing.exceeded_concurrency_limit(genesis, policy, index),
            None => changing.exceeded_cluster_limit(genesis, index),
        };
        let record = self.records.get_mut(index).ok_or(PlanRefusal::UnknownTarget)?;
        let plan = certified.document();
        let digest = certified.digest();
        check_plan_is_current(plan, digest, record, genesis, now)?;

        // Rollbacks and notifications must not wait for other targets.
        let is_exempt =
            plan.reason == PlanReason::Rollback || matches!(plan.desired, DesiredState::Told { .. });
        if exceeded_limit.is_some() && !is_exempt {
            return Err(PlanRefusal::TooManyChanging); // FOLD-P6
        }

        self.log.append(certified.envelope().unverified_body()); // FOLD-P4
        record.track_plan(now);

        let superseded = end_previous_evaluation(record, plan, genesis);
        record.state.failed = None; // FOLD-E5
        if plan.reason != PlanReason::Rollback {
            record.unapplied_rollbacks = 0;
        }

        record.newest = Some(Arc::new(certified.clone()));
        record.state.newest_plan = digest;
        record.state.newest_seq = plan.seq;
        record.pending = Some(PlanAwaitingEvaluation {
            seq: plan.seq,
            plan: digest,
            by: plan.verify.by,
            policy: origin.policy,
            applied: false,
            answered: false,
            baseline: origin.baseline,
        });
        push_bounded(&mut record.answerable, (plan.seq, digest), MAX_PLANS_ACCEPTING_RECEIPTS);
        add_recent_plan(&mut record.state.recent_plans, plan, &origin.name, now);
        if let DesiredState::Told { .. } = plan.desired {
            // FOLD-A5: create the track record in which the receipt will store what was notified.
            record.state.records.entry(origin.name).or_default();
        }
        Ok(superseded)
    }

    /// Returns the targets that have a change in progress (FOLD-P6). The result is cached, so only the first
    /// plan of a batch scans all targets.
    fn changing_targets(
        &mut self,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> &ChangingTargets {
        let changing =
            self.changing.take().unwrap_or_else(|| self.find_changing_targets(genesis, operations, now));
        self.changing.insert(changing)
    }

    pub(in crate::fold) fn find_changing_targets(
        &self,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> ChangingTargets {
        ChangingTargets::new(
            genesis,
            (0..self.records.len())
                .filter(|index| self.has_change_in_progress(*index, genesis, operations, now)),
        )
    }

    /// Updates the cache of changing targets after one target received a new plan or receipt (FOLD-P6).
    pub(in crate::fold) fn update_changing_targets(
        &mut self,
        index: usize,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) {
        let is_changing = self.has_change_in_progress(index, genesis, operations, now);
        if let Some(changing) = &mut self.changing {
            changing.set_changing(genesis, index, is_changing);
        }
    }

    /// Clears the cached set of targets that have a change in progress, because that set may be outdated
    /// (FOLD-P6).
    pub(in crate::fold) fn invalidate_changing_targets(&mut self) {
        self.changing = None;
    }

    fn has_change_in_progress(
        &self,
        index: usize,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> bool {
        let known = self.records.get(index).zip(genesis.targets.get(index));
        known.is_some_and(|(record, target)| {
            record.change_in_progress_until(target, operations.target(index), now).is_some()
        })
    }
}

/// Ends the evaluation of the target's previous plan, whose effect can no longer be told apart from that of
/// `new_plan` (FOLD-E1). Returns its inconclusive effect, unless it was already evaluated.
fn end_previous_evaluation(
    record: &mut TargetRecord,
    new_plan: &Plan,
    genesis: &Genesis,
) -> Option<FoldChange> {
    let Some(pending) = record.pending.take() else {
        // A plan that added workers may still wait for a measurement of its gain.
        return record.settle_gain(PlanEffect::Inconclusive, genesis);
    };
    record.record_effect(&pending, PlanEffect::Inconclusive, genesis); // FOLD-E4
    Some(build_plan_effect_change(&new_plan.target, &pending, PlanEffect::Inconclusive))
}

/// Checks that a plan with this `digest` is new, follows the target's newest plan and is not too old to be logged.
fn check_plan_is_current(
    plan: &Plan,
    digest: Digest,
    record: &TargetRecord,
    genesis: &Genesis,
    now: UnixMillis,
) -> Result<(), PlanRefusal> {
    if digest == record.state.newest_plan {
        return Err(PlanRefusal::Duplicate); // FOLD-P2
    }

    // The plan must have been derived from the target's newest plan.
    if plan.prev != record.state.newest_plan || plan.seq <= record.state.newest_seq {
        return Err(PlanRefusal::Superseded); // FOLD-P2
    }
    if now > plan.issued_at.plus(genesis.parameters.activation_limit) {
        return Err(PlanRefusal::Late); // FOLD-P3
    }
    Ok(())
}

/// Adds a plan of `policy` to a target's recent plans, from which cooldowns and hourly budgets are computed
/// (FOLD-P5). Drops the entries that can no longer matter.
fn add_recent_plan(recent_plans: &mut Vec<RecentPlan>, plan: &Plan, policy: &str, now: UnixMillis) {
    drop_old_plans(recent_plans, now);
    recent_plans.push(RecentPlan {
        at: now,
        policy: policy.to_owned(),
        from: plan.preconditions.state,
        to: plan.desired,
        reason: plan.reason,
        applied: false,
    });
    // No hourly budget is larger, so older entries cannot matter.
    let surplus = recent_plans.len().saturating_sub(MAX_PLANS_PER_HOUR as usize);
    recent_plans.drain(..surplus);
}
