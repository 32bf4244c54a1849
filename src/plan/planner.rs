//! The planner, which turns findings into plans (rules PLAN-1 to PLAN-47).
//!
//! It does not make the final decision on whether a plan is allowed: the checker verifies every limit again
//! from the plan's own fields. Invariant: there is at most one plan per target.

mod approval_limit;
mod cycle;
mod filter;
mod findings;
mod limits;
mod policies;
mod proposals;
mod verification;

use std::{cell::LazyCell, collections::BTreeMap};

use self::{
    cycle::CyclePlanner,
    findings::{needs_notification, needs_retry},
    policies::PolicyOutput,
};
use crate::{
    bundle::MAX_BUNDLE_BYTES,
    report::{PlanningReport, PolicyDecision, PolicyReport},
};
use quorate_documents::{advice::Advice, finding::Finding, plan::Plan, policy::Policy};
use quorate_knowledge::windows::snapshot::Snapshot;

pub use self::filter::{PlanFilter, PlanSource};

/// The result of planning: the plans to sign, and a human-readable report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanningResult {
    /// At most one plan for each target, in the order in which the policies were tried.
    pub plans: Vec<Plan>,
    /// The new shadow-mode plans, by policy name.
    pub advice: BTreeMap<String, Advice>,
    /// The decision of each policy.
    pub report: PlanningReport,
    /// The encoded [`EvidenceBundle`](crate::EvidenceBundle) that the plans refer to. `None` if there are no real
    /// or shadow-mode plans, or if the bundle is too large to store.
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

/// Derives one cycle's plans, advice, report and evidence bundle from `findings`. `snapshot` may lack
/// uninvolved targets, and `complete` returns the full one on demand.
///
/// A plan that `keep` rejects claims no target and uses no limit, and its policy is reported as having only a
/// finding. The bundle replays to the result only if nothing was rejected.
#[doc(hidden)]
#[must_use]
pub fn plan_with_filter<'a>(
    snapshot: &Snapshot<'_>,
    complete: &dyn Fn() -> &'a Snapshot<'a>,
    findings: &[Finding],
    keep: &mut PlanFilter<'_>,
) -> PlanningResult {
    let findings = relevant_findings(snapshot, findings);
    // The planner borrows the local `findings` and the complete snapshot for one lifetime. This wrapper
    // shortens that of the snapshot to match.
    let complete = || -> &Snapshot<'_> { complete() };

    let mut cycle = CyclePlanner::new(snapshot, &complete, &findings);
    let mut planned = PlanningResult { plans: cycle.plan_proposals(keep), ..PlanningResult::default() };
    // Policies are tried by priority, but reported in genesis order.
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
    let needs_bundle = !planned.plans.is_empty() || !planned.advice.is_empty();
    if needs_bundle
        && let Some((_digest, bundle)) = cycle.evidence.take()
        && bundle.len() <= MAX_BUNDLE_BYTES
    {
        planned.bundle = Some(bundle);
    }
    planned
}

/// Returns this window's findings, and the earlier ones whose retry or notification is still due (PLAN-10).
fn relevant_findings(snapshot: &Snapshot<'_>, findings: &[Finding]) -> Vec<Finding> {
    let policies: LazyCell<BTreeMap<&str, &Policy>, _> = LazyCell::new(|| {
        snapshot.genesis.policies.iter().map(|policy| (policy.name.as_str(), policy)).collect()
    });
    let is_still_due = |finding: &Finding| {
        let Some(policy) = finding.policy.as_deref().and_then(|name| policies.get(name)) else {
            return false;
        };
        needs_retry(finding, policy, snapshot) || needs_notification(finding, policy, snapshot)
    };
    findings
        .iter()
        .filter(|finding| finding.window == snapshot.window || is_still_due(finding))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests;
