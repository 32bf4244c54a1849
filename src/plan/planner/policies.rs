//! Derives one policy's plan: a rollback, a response to a symptom, or advice in shadow mode.

use super::{cycle::CyclePlanner, limits::is_same_change, verification::build_plan_verification};
use crate::{
    check::PlanViolation,
    cooldown::check_cooldowns,
    desired::{ChangeContext, desired_state, fallback_state},
    report::{HoldReason, PolicyDecision, ShadowReason},
    restraint,
    witness::check_witness_independence,
};
use quorate_documents::{
    advice::Advice,
    plan::{DesiredState, OnStale, Plan, PlanReason, Preconditions},
    policy::{Policy, PolicyAction, PolicyMode, Target},
};
use quorate_knowledge::windows::snapshot::{FailedPlan, Finality, TargetState};
use quorate_types::{Digest, Millis};

pub(super) enum PolicyOutput {
    Plan(Plan),
    Advice(Advice),
}

impl From<HoldReason> for Box<PolicyDecision> {
    fn from(why: HoldReason) -> Self {
        Self::new(PolicyDecision::Held { why })
    }
}

impl CyclePlanner<'_> {
    /// Returns the policy's real or shadow-mode plan with its entry for the report, or the reason why there
    /// is no plan.
    pub(super) fn decide(
        &self,
        index: usize,
        policy: &Policy,
    ) -> Result<(PolicyOutput, PolicyDecision), Box<PolicyDecision>> {
        match self.failed_plan(policy) {
            Some(failed) => self.roll_back(policy, failed),
            None => self.plan_for_symptom(index, policy),
        }
    }

    /// Builds the plan that rolls back the policy's failed plan, with its entry for the report (PLAN-15). The
    /// error is the report's entry if there can be no such plan now.
    fn roll_back(
        &self,
        policy: &Policy,
        failed: &FailedPlan,
    ) -> Result<(PolicyOutput, PolicyDecision), Box<PolicyDecision>> {
        // `Found` is the decision of a policy that has no action, and only produces findings.
        let action = policy.action.as_ref().ok_or(PolicyDecision::Found)?;
        let (target, state) = self.find_actionable_target(action)?;
        match self.snapshot.finality {
            Finality::Confirmed => {}
            Finality::Unconfirmed => return Err(HoldReason::Unconfirmed.into()),
        }
        let mut plan = self.build_plan(policy, action, target, state, failed.back, PlanReason::Rollback)?;
        // Undoing this rollback would restore the harmful state, so the agent must never do that on its own.
        plan.on_stale = OnStale::Hold;
        self.check(&plan).map_err(|violations| HoldReason::Rejected { violations })?;
        let decision =
            PolicyDecision::TookBack { target: plan.target.clone(), from: failed.made, to: plan.desired };
        Ok((PolicyOutput::Plan(plan), decision))
    }

    /// Builds a plan for the symptom of the policy at `index`, with its entry for the report. In shadow mode
    /// the plan is only advice, and is never applied. The error is the report's entry if there is nothing new
    /// to sign.
    fn plan_for_symptom(
        &self,
        index: usize,
        policy: &Policy,
    ) -> Result<(PolicyOutput, PolicyDecision), Box<PolicyDecision>> {
        let (reason, finding) = self.actionable_finding(index, policy)?;
        let action = policy.action.as_ref().ok_or(PolicyDecision::Found)?; // PLAN-3: it only produces findings.
        self.check_witness_findings(action)?;
        let (target, state) = self.find_actionable_target(action)?;
        self.check_nothing_is_pending(action, target, state)?;
        check_cooldowns(self.snapshot, policy, action, target, state)?;
        self.check_blast_radius(policy, action)?;

        let change_context = ChangeContext::new(self.snapshot, policy, action, state, finding, reason);
        let (desired, limited_by) = match reason {
            PlanReason::Fallback => fallback_state(action, &target.kind, change_context)?,
            PlanReason::Threshold
            | PlanReason::Absence
            | PlanReason::Capacity
            | PlanReason::Expression
            | PlanReason::Detector
            | PlanReason::Proposal
            | PlanReason::Rollback => desired_state(action, &target.kind, change_context)?,
        };
        restraint::check_restraints(self.snapshot, policy, action, target, desired, reason)?;
        self.check_is_no_repeat(target, state, desired)?;

        let mut plan = self.build_plan(policy, action, target, state, desired, reason)?;
        self.calendars.restrict(&mut plan, self.snapshot.genesis.governance.schedule_for(&policy.name))?;
        self.check_pause_cap(&plan, policy)?;
        let shadow = self.shadow_reason(policy, action);
        self.check_invariants(&plan, shadow.is_some())?;
        self.check_target_has_no_plan(policy, &plan)?;
        let target = plan.target.clone();
        let from = plan.preconditions.state;
        let to = plan.desired;
        let Some(why) = shadow else {
            return Ok((PolicyOutput::Plan(plan), PolicyDecision::Fired { target, from, to, limited_by }));
        };
        let decision = PolicyDecision::Advised { target, from, to, limited_by, why };
        let pending = state.advice.get(&policy.name).and_then(|record| record.standing.as_ref());
        if pending.is_some_and(|pending| pending.from == from && is_same_change(pending.to, to)) {
            // PLAN-12: the same advice is pending. The report still shows it, but there is nothing new to sign.
            return Err(decision.into());
        }
        Ok((PolicyOutput::Advice(Advice::new(plan)), decision))
    }

    /// Checks that the independent checker accepts the plan (PLAN-8).
    fn check_invariants(&self, plan: &Plan, is_advice: bool) -> Result<(), HoldReason> {
        let mut violations = self.check(plan).err().unwrap_or_default();
        if is_advice {
            // PLAN-12: advice may violate the shadow invariant, but no other.
            violations.retain(|violation| *violation != PlanViolation::Shadow);
        }
        if violations.is_empty() { Ok(()) } else { Err(HoldReason::Rejected { violations }) }
    }

    /// Returns the reason why the policy is in shadow mode, or `None` if it may act (PLAN-12 and PLAN-28).
    fn shadow_reason(&self, policy: &Policy, action: &PolicyAction) -> Option<ShadowReason> {
        let genesis = self.snapshot.genesis;
        match action.controls.mode {
            PolicyMode::Shadow => Some(ShadowReason::Mode),
            PolicyMode::Act
                if genesis.target(&action.target).is_some_and(|target| target.mode == PolicyMode::Shadow) =>
            {
                Some(ShadowReason::Target)
            }
            PolicyMode::Act if check_witness_independence(policy, action, genesis).is_err() => {
                Some(ShadowReason::Unwitnessed)
            }
            PolicyMode::Act => None,
        }
    }

    /// Builds the plan that takes the target from its current state to `desired`. Checks no limits.
    fn build_plan(
        &self,
        policy: &Policy,
        action: &PolicyAction,
        target: &Target,
        state: &TargetState,
        desired: DesiredState,
        reason: PlanReason,
    ) -> Result<Plan, Box<PolicyDecision>> {
        let snapshot = self.snapshot;
        let approval_period = match reason {
            PlanReason::Threshold
            | PlanReason::Absence
            | PlanReason::Capacity
            | PlanReason::Detector
            | PlanReason::Expression
            | PlanReason::Fallback => action.controls.approvals.within,
            // A rollback needs no approval, and a proposal was approved before it became a plan.
            PlanReason::Rollback | PlanReason::Proposal => Millis::ZERO,
        };
        Ok(Plan {
            v: 1,
            cluster: snapshot.cluster,
            epoch: snapshot.epoch,
            target: target.id.clone(),
            seq: snapshot.cycle,
            prev: state.newest_plan,
            issued_at: snapshot.now,
            not_before: snapshot.now,
            expires_at: snapshot.now.plus(action.expiry),
            desired,
            // PLAN-7: the precondition and the rollback are both the current state.
            preconditions: Preconditions { state: state.state },
            rollback: state.state,
            limits: target.kind.limits(),
            // PLAN-29: the evaluation period starts after the approval period.
            verify: build_plan_verification(
                policy,
                reason,
                snapshot.now.plus(approval_period).plus(action.verify_within),
            )?,
            on_stale: action.on_stale,
            evidence: self.evidence_digest(),
            policy: Digest::of_value(policy),
            risk: action.risk,
            reason,
        })
    }
}
