//! Derives plans from approved proposals and from holds that have ended (rules PLAN-38 to PLAN-40).

use std::collections::BTreeSet;

use super::{
    cycle::CyclePlanner,
    filter::{PlanFilter, PlanSource},
    verification::build_plan_verification,
};
use quorate_documents::{
    finding::Certainty,
    plan::{
        DecimalValue, OnStale, Plan, PlanReason, PlanVerification, Preconditions, Risk, VerifyElse, VerifyOp,
    },
};
use quorate_knowledge::proposal::{Proposal, TargetFacts};
use quorate_types::Millis;

/// The time within which an agent must apply a proposal's plan. It equals a policy's default `expiry`.
const PLAN_LIFETIME: Millis = Millis::from_secs(15 * 60);

impl CyclePlanner<'_> {
    /// Returns the plans for the proposals that are due, oldest first and at most one per target, and
    /// reserves their targets. A plan that the checker or `keep` rejects is left out, as is one for a target
    /// that a policy is about to roll back.
    pub(super) fn plan_proposals(&mut self, keep: &mut PlanFilter<'_>) -> Vec<Plan> {
        let snapshot = self.snapshot;
        let mut plans = Vec::new();
        let due = &snapshot.restraints.proposals.due;
        if due.is_empty() {
            return plans;
        }
        // PLAN-38: a policy's rollback takes precedence over a proposal.
        let failed_policies =
            snapshot.genesis.policies.iter().filter(|policy| self.failed_plan(policy).is_some());
        let rolling_back: BTreeSet<_> =
            failed_policies.filter_map(|policy| Some(&policy.action.as_ref()?.target)).collect();
        for proposal in due {
            let target = &proposal.change.target;
            if rolling_back.contains(target) || self.proposed_targets.contains_key(target) {
                continue;
            }
            let Some(index) = snapshot.genesis.target_index(target) else { continue };
            if let Some(plan) = self.plan_proposal(proposal, index)
                && self.check(&plan).is_ok()
                && keep(PlanSource::Proposal(proposal), &plan)
            {
                let is_changing = true;
                self.changing.set_changing(snapshot.genesis, index, is_changing);
                self.proposed_targets.insert(target, proposal);
                plans.push(plan);
            }
        }
        plans
    }

    /// Builds the plan that makes an open proposal's change, or else the one that restores the earlier state.
    /// `index` is the target's index in the genesis. Returns `None` if a limit or a calendar does not allow
    /// the change now.
    fn plan_proposal(&self, proposal: &Proposal, index: usize) -> Option<Plan> {
        let snapshot = self.snapshot;
        let change = &proposal.change;
        let genesis = snapshot.genesis;
        let now = snapshot.now;
        let facts = TargetFacts {
            genesis,
            target: &genesis.targets[index],
            state: snapshot.targets.get(&change.target)?,
            blockers: snapshot.restraints.targets.get(&change.target).copied().unwrap_or_default(),
            is_stopped: snapshot.stopped.contains_key(&change.target),
            now,
        };
        let (from, to, reason) = if proposal.is_open() {
            let has_finding = |policy: &str| {
                self.findings_for_policy(policy).any(|finding| {
                    finding.window == snapshot.window && finding.symptom.certainty() == Certainty::Proven
                })
            };
            let exceeded_limit = self.changing.exceeded_cluster_limit(genesis, index);
            facts.check_timing(change, has_finding, exceeded_limit).ok()?;
            (change.from, change.to, PlanReason::Proposal)
        } else {
            (change.to, change.from, PlanReason::Rollback)
        };

        let mut plan = Plan {
            v: 1,
            cluster: snapshot.cluster,
            epoch: snapshot.epoch,
            target: change.target.clone(),
            seq: snapshot.cycle,
            prev: facts.state.newest_plan,
            issued_at: now,
            not_before: now,
            // The plan must not expire while it may still be logged.
            expires_at: now.plus(PLAN_LIFETIME.max(genesis.parameters.activation_limit)),
            desired: to,
            preconditions: Preconditions { state: from },
            limits: facts.target.kind.limits(),
            verify: self.proposal_verification(proposal, reason),
            rollback: from,
            on_stale: OnStale::Hold,
            evidence: self.evidence_digest(),
            policy: proposal.id,
            risk: Risk::Low,
            reason,
        };
        // PLAN-40: restoring the earlier state is a rollback, which no freeze delays.
        if proposal.is_open() {
            let no_schedule = None;
            self.calendars.restrict(&mut plan, no_schedule).ok()?;
        }
        Some(plan)
    }

    /// Returns the condition by which the effect of a proposal's plan is judged. If an open proposal cites a
    /// policy's finding, it is that policy's condition. Otherwise it is a placeholder that names no series.
    fn proposal_verification(&self, proposal: &Proposal, reason: PlanReason) -> PlanVerification {
        let genesis = self.snapshot.genesis;
        let by = self.snapshot.now.plus(genesis.governance.proposals.verify_within);
        if proposal.is_open()
            && let Some(name) = &proposal.change.finding
            && let Some(policy) = genesis.policy(name)
            && let Ok(verification) = build_plan_verification(policy, reason, by)
        {
            return verification;
        }
        PlanVerification {
            series: String::new(),
            op: VerifyOp::Present,
            value: DecimalValue { value: 0, scale: 0, unit: String::new() },
            by,
            otherwise: VerifyElse::Finding,
        }
    }
}
