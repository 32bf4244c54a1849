//! The planner, which turns findings into plans (rules PLAN-1 to PLAN-47).
//!
//! It does not make the final decision on whether a plan is allowed: the checker verifies every limit again
//! from the plan's own fields. Invariant: there is at most one plan per target.

mod approval_limit;
mod proposals;

use std::{
    cell::{LazyCell, OnceCell},
    collections::BTreeMap,
};

use self::approval_limit::ApprovalGroup;
use crate::{
    bundle::{EvidenceBundle, MAX_BUNDLE_BYTES},
    calendars::Calendars,
    check::{CheckContext, PlanViolation, check_with_context},
    cooldown::{HOUR, check_cooldowns},
    desired::{ChangeContext, desired_state, fallback_state},
    report::{
        HoldReason, PlanningReport, PolicyDecision, PolicyReport, Precedence, QuietReason, ShadowReason,
    },
    restraint,
    witness::check_witness_independence,
};
use quorate_documents::{
    advice::Advice,
    finding::{Certainty, Finding, Symptom},
    genesis::ChangingTargets,
    plan::{
        DecimalValue, DesiredState, OnStale, Plan, PlanReason, PlanVerification, Preconditions, VerifyElse,
        VerifyOp,
    },
    policy::{
        ActionKind, Condition, IfWorse, Policy, PolicyAction, PolicyMode, Target, TargetKind, ThresholdSide,
        expression::{Expression, ExpressionStep, StepValue, Truth},
        split_instance_name,
    },
    reading::IndicatorReading,
};
use quorate_knowledge::windows::snapshot::{Contradiction, FailedPlan, Finality, Snapshot, TargetState};
use quorate_knowledge::{proposal::Proposal, windows::restraints::PauseQuota};
use quorate_types::{Digest, Millis, Quantity, TargetId, UnixMillis};

/// The result of planning: the plans to sign, and a human-readable report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanningResult {
    /// At most one plan for each target, in the order in which the policies were tried.
    pub plans: Vec<Plan>,
    /// The new shadow-mode plans, by policy name.
    pub advice: BTreeMap<String, Advice>,
    /// The decision of each policy.
    pub report: PlanningReport,
    /// The encoded [`EvidenceBundle`] that the plans refer to. `None` if there are no real or shadow-mode
    /// plans, or if the bundle is too large to store.
    pub bundle: Option<Vec<u8>>,
}

/// Derives the plans for one cycle.
///
/// `findings` must contain all findings from the snapshot's window, plus those that analysis remembers from
/// earlier windows. Each plan's evidence includes the current findings, and the earlier ones that still need
/// a retry or a notification (PLAN-10).
#[must_use]
pub fn plan(snapshot: &Snapshot<'_>, findings: &[Finding]) -> PlanningResult {
    plan_from_partial_snapshot(snapshot, &|| snapshot, findings)
}

/// Like [`plan`], but `snapshot` may lack the targets that have no finding, proposal, failure or change in progress.
/// Only the checker and the evidence need all of them, so `complete` is called only if a plan is built or
/// a template's unapproved plans are counted.
#[doc(hidden)]
#[must_use]
pub fn plan_from_partial_snapshot<'a>(
    snapshot: &Snapshot<'_>,
    complete: &dyn Fn() -> &'a Snapshot<'a>,
    findings: &[Finding],
) -> PlanningResult {
    plan_with_filter(snapshot, complete, findings, &mut |_, _| true)
}

/// The policy or the proposal from which a plan was derived.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum PlanSource<'a> {
    Policy(&'a Policy),
    Proposal(&'a Proposal),
}

/// Decides whether to keep a plan. It is called once for each plan, in order.
#[doc(hidden)]
pub type PlanFilter<'a> = dyn FnMut(PlanSource<'_>, &Plan) -> bool + 'a;

/// Like [`plan_from_partial_snapshot`], but a plan that `keep` rejects claims no target and uses no limit. Its policy
/// is reported as having only a finding. The bundle replays to the result only if nothing was rejected.
#[doc(hidden)]
#[must_use]
pub fn plan_with_filter<'a>(
    snapshot: &Snapshot<'_>,
    complete: &dyn Fn() -> &'a Snapshot<'a>,
    findings: &[Finding],
    keep: &mut PlanFilter<'_>,
) -> PlanningResult {
    let policies: LazyCell<BTreeMap<&str, &Policy>, _> = LazyCell::new(|| {
        snapshot.genesis.policies.iter().map(|policy| (policy.name.as_str(), policy)).collect()
    });
    let is_relevant = |finding: &&Finding| {
        let policy = || policies.get(finding.policy.as_deref()?);
        finding.window == snapshot.window
            || policy().is_some_and(|policy| {
                needs_retry(finding, policy, snapshot) || needs_notification(finding, policy, snapshot)
            })
    };
    let findings: Vec<Finding> = findings.iter().filter(is_relevant).cloned().collect();
    // The closure shortens the lifetime to that of the findings.
    let complete = || -> &Snapshot<'_> { complete() };
    let mut cycle = CyclePlanner::new(snapshot, &complete, &findings);
    let mut planned = PlanningResult { plans: cycle.plan_proposals(keep), ..PlanningResult::default() };
    let mut decisions = vec![None; snapshot.genesis.policies.len()];
    for (index, policy) in cycle.policies_by_priority() {
        let decision = match cycle.decide(index, policy) {
            Ok((PolicyOutput::Plan(plan), _)) if !keep(PlanSource::Policy(policy), &plan) => {
                PolicyDecision::Found
            }
            Ok((PolicyOutput::Plan(plan), decision)) => {
                cycle.mark_target_as_planned(&plan.target, policy);
                cycle.count_pause(&plan, policy);
                planned.plans.push(plan);
                decision
            }
            Ok((PolicyOutput::Advice(advice), decision)) => {
                planned.advice.insert(policy.name.clone(), advice);
                decision
            }
            Err(decision) => *decision,
        };
        decisions[index] = Some(PolicyReport { policy: policy.name.clone(), decision });
    }
    planned.report.policies = decisions.into_iter().flatten().collect();
    let names_evidence = !planned.plans.is_empty() || !planned.advice.is_empty();
    if names_evidence
        && let Some((_, bundle)) = cycle.evidence.take()
        && bundle.len() <= MAX_BUNDLE_BYTES
    {
        planned.bundle = Some(bundle);
    }
    planned
}

/// A policy's rank in planning. Keys compare field by field, and the lowest is tried first (PLAN-16).
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PriorityKey {
    has_no_rollback: bool,
    failures_in_a_row: u32,
}

enum PolicyOutput {
    Plan(Plan),
    Advice(Advice),
}

struct CyclePlanner<'a> {
    snapshot: &'a Snapshot<'a>,
    complete: &'a dyn Fn() -> &'a Snapshot<'a>,
    /// The findings from this window, and earlier findings that still need a retry.
    findings: &'a [Finding],
    /// The findings, grouped by policy name.
    by_policy: BTreeMap<&'a str, Vec<&'a Finding>>,
    /// The evidence bundle and its digest. Like the checker's index, it is computed lazily, because most
    /// cycles make no plans.
    evidence: OnceCell<(Digest, Vec<u8>)>,
    check_context: OnceCell<CheckContext<'a>>,
    /// The targets that have a change in progress, including those with a plan in this cycle (PLAN-22).
    changing: ChangingTargets,
    /// The groups of the templates that need approvals, by [`Target::halt_name`] (PLAN-44).
    approval_groups: OnceCell<BTreeMap<String, ApprovalGroup>>,
    /// The few targets on which a plan has made things worse. Every policy looks for its own in every cycle.
    with_failures: BTreeMap<&'a TargetId, &'a TargetState>,
    /// The targets that have a plan in this cycle, each with the policy that made it.
    claimed_targets: BTreeMap<TargetId, &'a Policy>,
    /// The targets that have a proposal's plan in this cycle.
    proposed_targets: BTreeMap<&'a TargetId, &'a Proposal>,
    calendars: Calendars<'a>,
    /// The pauses of each template, including those of this cycle (PLAN-45).
    pauses: BTreeMap<String, PauseQuota>,
}

impl From<HoldReason> for Box<PolicyDecision> {
    fn from(why: HoldReason) -> Self {
        Self::new(PolicyDecision::Held { why })
    }
}

impl<'a> CyclePlanner<'a> {
    fn new(
        snapshot: &'a Snapshot<'a>,
        complete: &'a dyn Fn() -> &'a Snapshot<'a>,
        findings: &'a [Finding],
    ) -> Self {
        let mut by_policy: BTreeMap<&str, Vec<&Finding>> = BTreeMap::new();
        for finding in findings {
            if let Some(policy) = &finding.policy {
                by_policy.entry(policy).or_default().push(finding);
            }
        }
        let changing = snapshot.targets.iter().filter(|(_, state)| state.changing_until.is_some());
        let with_failures = snapshot.targets.iter().filter(|(_, state)| state.has_failures());
        Self {
            snapshot,
            complete,
            with_failures: with_failures.collect(),
            findings,
            by_policy,
            evidence: OnceCell::new(),
            check_context: OnceCell::new(),
            approval_groups: OnceCell::new(),
            changing: ChangingTargets::new(
                snapshot.genesis,
                changing.filter_map(|(target, _)| snapshot.genesis.target_index(target)),
            ),
            claimed_targets: BTreeMap::new(),
            proposed_targets: BTreeMap::new(),
            calendars: Calendars::new(&snapshot.genesis.governance, snapshot.now),
            pauses: snapshot.restraints.pauses.clone(),
        }
    }

    fn findings_for_policy(&self, policy: &str) -> impl Iterator<Item = &'a Finding> {
        self.by_policy.get(policy).into_iter().flatten().copied()
    }

    fn evidence_digest(&self) -> Digest {
        let encode = || {
            let bundle = EvidenceBundle::encode((self.complete)(), self.findings);
            (Digest::of(&bundle), bundle)
        };
        let (digest, _) = self.evidence.get_or_init(encode);
        *digest
    }

    fn check(&self, plan: &Plan) -> Result<(), Vec<PlanViolation>> {
        let context =
            self.check_context.get_or_init(|| CheckContext::from_snapshot((self.complete)(), self.findings));
        check_with_context(plan, context)
    }

    /// Records that the target has its plan for this cycle (PLAN-1 and PLAN-22).
    fn mark_target_as_planned(&mut self, target: &TargetId, by: &'a Policy) {
        self.claimed_targets.insert(target.clone(), by);
        if let Some(state) = self.snapshot.targets.get(target)
            && !is_notification_target(state)
            && let Some(index) = self.snapshot.genesis.target_index(target)
        {
            self.changing.set_changing(self.snapshot.genesis, index, true);
        }
    }

    /// Counts the plan towards its template's cap on paused targets, if it is such a pause (PLAN-45).
    fn count_pause(&mut self, plan: &Plan, policy: &Policy) {
        if let Some(key) = pause_quota_key(plan, policy, self.snapshot)
            && let Some(quota) = self.pauses.get_mut(&key)
        {
            quota.held += 1;
        }
    }

    /// Returns the policies in the order in which they are tried, each with its index in the genesis (PLAN-1
    /// and PLAN-16).
    fn policies_by_priority(&self) -> Vec<(usize, &'a Policy)> {
        let mut policies: Vec<(usize, &Policy)> = self.snapshot.genesis.policies.iter().enumerate().collect();
        let unapplied_plans = |policy: &Policy| match &policy.action {
            Some(action) => restraint::restraints_for_action(self.snapshot, action).unapplied,
            None => 0,
        };
        // PLAN-34: a target whose plans were not applied gets only the capacity that no other target needs.
        policies.sort_by_cached_key(|(_, policy)| (unapplied_plans(policy), self.priority_key(policy)));
        policies
    }

    /// Returns the key that orders policies for planning, lowest first. Policies with a plan to roll back
    /// come first. Ties go to the policy with fewer consecutive plans that made things worse.
    fn priority_key(&self, policy: &Policy) -> PriorityKey {
        let state = policy.action.as_ref().and_then(|action| self.with_failures.get(&action.target));
        let record = state.and_then(|state| state.records.get(&policy.name));
        PriorityKey {
            has_no_rollback: self.failed_plan(policy).is_none(),
            failures_in_a_row: record.map_or(0, |record| record.failures_in_a_row),
        }
    }

    /// Checks that no other policy has already made a plan for the same target in this cycle (PLAN-1).
    fn check_target_has_no_plan(&self, policy: &Policy, plan: &Plan) -> Result<(), HoldReason> {
        let Some(first) = self.claimed_targets.get(&plan.target) else { return Ok(()) };
        let winner = self.priority_key(first);
        let loser = self.priority_key(policy);
        let because = if loser.has_no_rollback && !winner.has_no_rollback {
            Precedence::TakesBack
        } else if winner.failures_in_a_row < loser.failures_in_a_row {
            Precedence::FailedLess
        } else {
            Precedence::StandsFirst
        };
        Err(HoldReason::TargetTaken { by: first.name.clone(), wanted: plan.desired, because })
    }

    /// Returns the policy's plan that made things worse, if the target is still in the state that the plan
    /// set (PLAN-15).
    fn failed_plan(&self, policy: &Policy) -> Option<&'a FailedPlan> {
        let action = policy.action.as_ref()?;
        match action.controls.if_worse {
            IfWorse::Rollback
                if action.change == ActionKind::Pause && self.snapshot.genesis.rules.protects_pauses() =>
            {
                return None;
            }
            IfWorse::Rollback | IfWorse::Resume => {}
            IfWorse::Keep => return None,
        }
        let state = *self.with_failures.get(&action.target)?;
        let failed = state.failed.as_ref()?;
        let is_own = failed.policy == Digest::of_value(policy);
        let is_reversible = failed.back.is_persistent() && failed.back != failed.made;
        let is_still_in_effect = state.state == failed.made;
        (is_own && is_reversible && is_still_in_effect).then_some(failed)
    }

    /// Returns the policy's real or shadow-mode plan with its entry for the report, or the reason why there
    /// is no plan.
    fn decide(
        &self,
        index: usize,
        policy: &Policy,
    ) -> Result<(PolicyOutput, PolicyDecision), Box<PolicyDecision>> {
        match self.failed_plan(policy) {
            Some(failed) => self.roll_back(policy, failed),
            None => self.plan_for_symptom(index, policy),
        }
    }

    /// Builds the plan that rolls back the policy's failed plan (PLAN-15).
    fn roll_back(
        &self,
        policy: &Policy,
        failed: &FailedPlan,
    ) -> Result<(PolicyOutput, PolicyDecision), Box<PolicyDecision>> {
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

    /// Builds a plan for the policy's symptom. In shadow mode the plan is only reported as advice, and is
    /// never applied.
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
        let start = ChangeContext::new(self.snapshot, policy, action, state, finding, reason);
        let (desired, limited_by) = match reason {
            PlanReason::Fallback => fallback_state(action, &target.kind, start)?,
            PlanReason::Threshold
            | PlanReason::Absence
            | PlanReason::Capacity
            | PlanReason::Expression
            | PlanReason::Detector
            | PlanReason::Proposal
            | PlanReason::Rollback => desired_state(action, &target.kind, start)?,
        };
        restraint::check_restraints(self.snapshot, policy, action, target, desired, reason)?;
        self.check_is_no_repeat(target, state, desired)?;
        let mut plan = self.build_plan(policy, action, target, state, desired, reason)?;
        self.calendars.restrict(&mut plan, self.snapshot.genesis.governance.schedule_for(&policy.name))?;
        self.check_pause_cap(&plan, policy)?;
        // PLAN-8: the checker must accept the plan.
        let mut violations = self.check(&plan).err().unwrap_or_default();
        let shadow = self.shadow_reason(policy, action);
        if shadow.is_some() {
            // PLAN-12: advice may violate the shadow invariant, but no other.
            violations.retain(|violation| *violation != PlanViolation::Shadow);
        }
        if !violations.is_empty() {
            return Err(HoldReason::Rejected { violations }.into());
        }
        self.check_target_has_no_plan(policy, &plan)?;
        let target = plan.target.clone();
        let from = plan.preconditions.state;
        let to = plan.desired;
        match shadow {
            None => Ok((PolicyOutput::Plan(plan), PolicyDecision::Fired { target, from, to, limited_by })),
            // PLAN-12: issue advice only if it differs from the pending advice.
            Some(why) => {
                let decision = PolicyDecision::Advised { target, from, to, limited_by, why };
                let standing = state.advice.get(&policy.name).and_then(|record| record.standing.as_ref());
                if standing.is_some_and(|standing| standing.from == from && is_same_change(standing.to, to)) {
                    Err(decision.into())
                } else {
                    Ok((PolicyOutput::Advice(Advice::new(plan)), decision))
                }
            }
        }
    }

    /// Checks that a plan that needs approval would not interrupt a pending approval or evaluation (PLAN-29).
    fn check_nothing_is_pending(
        &self,
        action: &PolicyAction,
        target: &Target,
        state: &TargetState,
    ) -> Result<(), HoldReason> {
        if action.controls.approvals.needed == 0 {
            return Ok(());
        }
        if let Some(until) = self.snapshot.awaiting.get(&target.id) {
            return Err(HoldReason::Awaiting { until: *until });
        }
        if let Some(judging) = &state.judging {
            return Err(HoldReason::Judging { by: judging.by });
        }
        Ok(())
    }

    /// Checks that a template's pause stays within its cap on paused targets (PLAN-45).
    fn check_pause_cap(&self, plan: &Plan, policy: &Policy) -> Result<(), HoldReason> {
        if let Some(key) = pause_quota_key(plan, policy, self.snapshot)
            && let Some(quota) = self.pauses.get(&key)
            && quota.is_used_up()
        {
            return Err(HoldReason::PauseCap { most: quota.cap });
        }
        Ok(())
    }

    /// Checks that the target has no valid rollback, and no valid plan for the same change (PLAN-42).
    fn check_is_no_repeat(
        &self,
        target: &Target,
        state: &TargetState,
        desired: DesiredState,
    ) -> Result<(), HoldReason> {
        let genesis = self.snapshot.genesis;
        if !genesis.rules.budgets_count_changes() {
            return Ok(());
        }
        let Some(until) = self.snapshot.awaiting.get(&target.id) else { return Ok(()) };
        let Some(newest) = state.recent_plans.last() else { return Ok(()) };
        // PLAN-29: a plan that needs no approval does not wait for one that does.
        let action = genesis.policy(&newest.policy).and_then(|policy| policy.action.as_ref());
        let needs_approval = action.is_some_and(|action| action.controls.approvals.needed > 0);
        let is_repeat = !needs_approval && newest.from == state.state && is_same_change(newest.to, desired);
        if is_repeat || newest.reason == PlanReason::Rollback {
            return Err(HoldReason::Awaiting { until: *until });
        }
        Ok(())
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

    /// Checks that every witness (another policy that must confirm the symptom) has a proven finding in this
    /// window (PLAN-27).
    fn check_witness_findings(&self, action: &PolicyAction) -> Result<(), HoldReason> {
        let has_proven_finding = |witness: &String| {
            self.findings_for_policy(witness).any(|finding| {
                finding.window == self.snapshot.window && finding.symptom.certainty() == Certainty::Proven
            })
        };
        match action.witnesses.iter().find(|witness| !has_proven_finding(witness)) {
            Some(witness) => Err(HoldReason::Unwitnessed { by: witness.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the number of other busy targets and the limit, if the template's waiting plans use that up (PLAN-44).
    fn exceeded_approval_limit(&self, policy: &Policy, action: &PolicyAction) -> Option<(usize, usize)> {
        let genesis = self.snapshot.genesis;
        if action.controls.approvals.needed == 0 || !genesis.rules.limits_belong_to_targets() {
            return None;
        }
        let milli = action.controls.changing_milli;
        let target = genesis.target(&action.target)?;
        let template = genesis.template_for_policy(policy)?;
        let name = target.halt_name(&template.policy.name);
        let groups = self.approval_groups.get_or_init(|| ApprovalGroup::find_all((self.complete)()));
        groups.get(&name)?.exceeded_limit(milli, &action.target, self.claimed_targets.keys())
    }

    /// Checks that a plan would not leave too many targets changing at once (PLAN-22).
    fn check_blast_radius(&self, policy: &Policy, action: &PolicyAction) -> Result<(), HoldReason> {
        if self.snapshot.targets.get(&action.target).is_some_and(is_notification_target) {
            return Ok(());
        }
        let genesis = self.snapshot.genesis;
        let too_many = genesis
            .target_index(&action.target)
            .and_then(|index| self.changing.exceeded_concurrency_limit(genesis, policy, index))
            .or_else(|| self.exceeded_approval_limit(policy, action));
        match too_many {
            Some((others, most)) => Err(HoldReason::TooManyChanging { others, most }),
            None => Ok(()),
        }
    }

    /// Returns the finding that the policy is allowed to act on, with the reason to record in the plan. If
    /// there is none, returns the decision that explains why the policy does not act (PLAN-2 and PLAN-10).
    fn actionable_finding(
        &self,
        index: usize,
        policy: &Policy,
    ) -> Result<(PlanReason, &Finding), Box<PolicyDecision>> {
        let (current, earlier): (Vec<&Finding>, Vec<&Finding>) = self
            .findings_for_policy(&policy.name)
            .partition(|finding| finding.window == self.snapshot.window);
        // An outstanding retry takes priority over an inconclusive finding in this window.
        let chosen = current
            .iter()
            .find(|finding| is_actionable_symptom(finding.symptom))
            .or_else(|| earlier.first())
            .or_else(|| current.first())
            .copied();
        let Some(finding) = chosen else {
            return Err(PolicyDecision::Quiet { why: self.reason_for_no_finding(index, policy) }.into());
        };
        let reason = match finding.symptom {
            Symptom::Threshold => PlanReason::Threshold,
            Symptom::Absence => PlanReason::Absence,
            Symptom::Capacity => PlanReason::Capacity,
            Symptom::Novelty
            | Symptom::Holt
            | Symptom::Range
            | Symptom::LevelShift
            | Symptom::BurnRate
            | Symptom::Limit
            | Symptom::Stall
            | Symptom::Outlier => PlanReason::Detector,
            Symptom::Withheld => return Err(HoldReason::Withheld.into()),
            Symptom::Expression => PlanReason::Expression,
            Symptom::Blind => PlanReason::Fallback,
            Symptom::Disputed => return Err(HoldReason::Disputed.into()),
            // `Gap` and `Contradicted` findings never belong to a policy.
            Symptom::Unconfirmed | Symptom::Gap | Symptom::Contradicted => {
                return Err(HoldReason::Unconfirmed.into());
            }
        };
        match self.snapshot.finality {
            Finality::Confirmed => Ok((reason, finding)),
            Finality::Unconfirmed => Err(HoldReason::Unconfirmed.into()),
        }
    }

    fn reason_for_no_finding(&self, index: usize, policy: &Policy) -> QuietReason {
        if let Condition::Expression { expression, .. } = &policy.condition {
            return self.expression_no_finding_reason(index, expression);
        }
        let needs_interval = policy.condition.watches_silence();
        let readings = self.snapshot.genesis.readings_for_policy(index, &self.snapshot.readings);
        // A target that has never succeeded can still be failing.
        let needed =
            if matches!(policy.condition, Condition::Failing(_)) { &readings[..1] } else { &readings };
        if needed.iter().any(|reading| matches!(reading, IndicatorReading::NoSamples { since: None, .. })) {
            return QuietReason::NeverSeen;
        }
        match self.snapshot.readings.get(index) {
            Some(IndicatorReading::NoSamples { since: Some(_), learned_interval_ms: 0 })
                if needs_interval =>
            {
                QuietReason::IntervalNotLearned
            }
            Some(
                IndicatorReading::NoSamples { .. }
                | IndicatorReading::Fresh(_)
                | IndicatorReading::Held { .. }
                | IndicatorReading::Unknown,
            )
            | None => QuietReason::NoSymptom,
        }
    }

    /// Returns why an expression has no finding, naming the subexpression that has no value if there is one.
    fn expression_no_finding_reason(&self, index: usize, expression: &Expression) -> QuietReason {
        let readings = self.snapshot.genesis.readings_for_policy(index, &self.snapshot.readings);
        let inputs: Vec<_> = readings.iter().map(|reading| reading.value().map(Into::into)).collect();
        let found = |name: &str| {
            Truth::from_finding(
                self.findings_for_policy(name).find(|finding| finding.window == self.snapshot.window),
            )
        };
        match expression.evaluate_final_value(&inputs, found) {
            StepValue::Unknown(step) => {
                let part = expression
                    .format_subexpressions(|input| expression.names()[input].clone())
                    .into_iter()
                    .nth(step);
                let never_seen = match expression.steps().get(step) {
                    Some(ExpressionStep::Input(input)) => {
                        matches!(
                            readings.get(usize::from(*input)),
                            Some(IndicatorReading::NoSamples { since: None, .. })
                        )
                    }
                    Some(_) | None => false,
                };
                QuietReason::NoValue { part: part.unwrap_or_default(), never_seen }
            }
            StepValue::Condition(_) | StepValue::Number(_) => QuietReason::NoSymptom,
        }
    }

    /// Returns the action's target and its state, unless the target is stopped (PLAN-9) or the metrics
    /// contradict its state (PLAN-26).
    fn find_actionable_target(
        &self,
        action: &PolicyAction,
    ) -> Result<(&'a Target, &'a TargetState), HoldReason> {
        let snapshot = self.snapshot;
        let target = snapshot.genesis.target(&action.target).ok_or(HoldReason::UnknownTarget)?;
        let state = snapshot.targets.get(&action.target).ok_or(HoldReason::UnknownTarget)?;
        if let Some(by) = snapshot.stopped.get(&action.target) {
            return Err(HoldReason::Stopped { by: by.clone() });
        }
        // PLAN-39: policies leave a target alone while a proposal holds it or has a plan for it.
        if let Some((_, description)) = snapshot.restraints.proposals.held.get(&action.target) {
            return Err(HoldReason::Proposal { proposal: description.clone() });
        }
        if let Some(proposal) = self.proposed_targets.get(&action.target) {
            return Err(HoldReason::Proposal { proposal: proposal.to_string() });
        }
        match state.contradiction {
            Some(Contradiction { seen, since, .. }) => {
                Err(HoldReason::Contradicted { said: state.state, seen: seen.to_string(), since })
            }
            None => Ok((target, state)),
        }
    }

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

/// Returns the key of the quota that a plan would use, if it is a template's pause (PLAN-45).
fn pause_quota_key(plan: &Plan, policy: &Policy, snapshot: &Snapshot<'_>) -> Option<String> {
    let is_pause = plan.desired == DesiredState::Paused {} && plan.reason != PlanReason::Fallback;
    if !is_pause {
        return None;
    }
    let (template, _) = split_instance_name(&policy.name)?;
    Some(snapshot.genesis.target(&plan.target)?.halt_name(template))
}

const fn is_notification_target(state: &TargetState) -> bool {
    matches!(state.state, DesiredState::Untold {} | DesiredState::Told { .. })
}

/// Returns whether two plans from the same state ask for the same change. Any two retries do, because each retry
/// period ends at its own issue time.
fn is_same_change(one: DesiredState, other: DesiredState) -> bool {
    one == other || matches!((one, other), (DesiredState::Retried { .. }, DesiredState::Retried { .. }))
}

/// Returns whether a policy is allowed to act on this symptom (PLAN-2). That is the case if the symptom holds
/// for every value in the measured range, or if the symptom is `Blind` (no data), which triggers the policy's
/// fallback.
fn is_actionable_symptom(symptom: Symptom) -> bool {
    symptom.certainty() == Certainty::Proven || symptom == Symptom::Blind
}

/// Returns whether the finding reports failures in an earlier window that no retry has covered yet and that
/// can still be retried (PLAN-10).
fn needs_retry(finding: &Finding, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let genesis = snapshot.genesis;
    let Some(action) = &policy.action else { return false };
    if action.change != ActionKind::Retry {
        return false;
    }
    let Some(target) = genesis.target(&action.target) else { return false };
    let TargetKind::Tasks { within: retry_horizon, .. } = target.kind else { return false };
    let Some(target_state) = snapshot.targets.get(&action.target) else { return false };
    let DesiredState::Retried { until: retried_until, .. } = target_state.state else { return false };
    let window_end = finding.window.end_time(genesis.parameters.window);
    let is_earlier_failure = finding.window < snapshot.window && finding.symptom == Symptom::Threshold;
    is_earlier_failure && window_end > retried_until && snapshot.now.since(window_end) < retry_horizon
}

/// Returns whether the finding reports a symptom of the last hour whose notification is still unsent (PLAN-10).
fn needs_notification(finding: &Finding, policy: &Policy, snapshot: &Snapshot<'_>) -> bool {
    let genesis = snapshot.genesis;
    let Some(action) = policy.action.as_ref().filter(|action| action.change == ActionKind::Notify) else {
        return false;
    };
    // Each of these can suppress a notification on purpose.
    let is_conditional = !action.witnesses.is_empty()
        || action.controls.approvals.needed > 0
        || action.controls.mode == PolicyMode::Shadow
        || genesis.target(&action.target).is_none_or(|target| target.mode == PolicyMode::Shadow)
        || genesis.governance.schedule_for(&policy.name).is_some()
        || policy.calendar_condition().is_some();
    let sent = snapshot.targets.get(&action.target).and_then(|state| state.records.get(&policy.name)?.told);
    genesis.rules.remembers_notifications()
        && !is_conditional
        && finding.symptom.certainty() == Certainty::Proven
        && sent != Some(finding.since)
        && snapshot.now.since(finding.window.end_time(genesis.parameters.window)) < HOUR
}

fn build_plan_verification(
    policy: &Policy,
    reason: PlanReason,
    by: UnixMillis,
) -> Result<PlanVerification, Box<PolicyDecision>> {
    let (op, bound) = match (reason, &policy.condition) {
        // PLAN-23: for a fallback, the only goal is that data arrives again.
        (PlanReason::Fallback, _) => (VerifyOp::Present, Quantity::ZERO),
        (_, Condition::Threshold { side: ThresholdSide::Above, leave, .. }) => (VerifyOp::AtMost, *leave),
        (_, Condition::Threshold { side: ThresholdSide::Below, leave, .. }) => (VerifyOp::AtLeast, *leave),
        (
            _,
            Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Capacity(_)
            | Condition::Goal(_)
            | Condition::Brake { .. }
            | Condition::Detection { .. },
        ) => (VerifyOp::Present, Quantity::ZERO),
        (_, Condition::Failing(failing)) => (VerifyOp::AtMost, failing.threshold().minus(Quantity::ONE)),
        (_, Condition::Expression { .. }) => (VerifyOp::Ended, Quantity::ZERO),
        // A conservation policy has no action, so no plan needs this.
        (_, Condition::Conservation { .. }) => return Err(PolicyDecision::Found.into()),
    };
    Ok(PlanVerification {
        series: policy.indicator.selector.name.clone(),
        op,
        value: DecimalValue::from_quantity_exact(bound, "").ok_or(HoldReason::Unrepresentable)?,
        by,
        otherwise: VerifyElse::Finding,
    })
}

#[cfg(test)]
mod tests;
