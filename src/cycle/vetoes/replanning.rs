//! Plans a control cycle without the vetoed plans, so that they keep no other plan from its target or from a limit.
//!
//! Invariants: each plan to sign is among those that its evidence replays to, and advice is that of the
//! versioned rules, because it is replicated state.

use std::collections::{BTreeMap, BTreeSet};

use super::{Veto, VetoCheck, VetoedChange, conditions::Change};
use quorate_documents::{
    advice::Advice,
    finding::{Finding, Symptom},
    plan::Plan,
};
use quorate_knowledge::windows::snapshot::Snapshot;
use quorate_plan::{
    PlanSource, PlanningReport, PlanningResult, PolicyDecision, plan, plan_from_partial_snapshot,
    plan_with_filter,
};
use quorate_types::{CycleNumber, TargetId};

/// The result of planning with vetoes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Planned {
    /// The plans to sign.
    pub(crate) plans: Vec<Plan>,
    /// The plans for other targets, which a replica without these vetoes signs.
    pub(crate) unsigned: Vec<Plan>,
    pub(crate) advice: BTreeMap<String, Advice>,
    pub(crate) report: PlanningReport,
    /// The evidence of the plans and the advice. A plan that a veto has freed capacity for needs a bundle of its own.
    pub(crate) bundles: Vec<Vec<u8>>,
    pub(crate) vetoes: Vec<VetoedChange>,
}

/// Derives a cycle's plans without those that `check` vetoes. The snapshot of `check` may be partial, and
/// `complete` returns the full one on demand.
pub(crate) fn plan_with_vetoes<'a>(
    mut check: VetoCheck<'_>,
    complete: &dyn Fn() -> &'a Snapshot<'a>,
) -> Planned {
    let snapshot = check.snapshot;
    let findings = check.findings;
    let mut vetoes = Vec::new();
    let filtered = plan_with_filter(snapshot, complete, findings, &mut |source, plan| {
        let change = Change {
            source,
            target: &plan.target,
            from: plan.preconditions.state,
            to: plan.desired,
            purpose: plan.reason.into(),
        };
        let Some(veto) = check.veto(change) else {
            check.accept(change);
            return true;
        };
        vetoes.push(to_vetoed_change(change, veto, snapshot.cycle));
        false
    });
    let mut planned = if vetoes.is_empty() {
        let PlanningResult { plans, advice, report, bundle } = filtered;
        Planned { plans, unsigned: Vec::new(), advice, report, bundles: Vec::from_iter(bundle), vetoes }
    } else {
        // The bundle replays without vetoes, so find out which of the remaining plans it still yields.
        let unvetoed = plan_from_partial_snapshot(snapshot, complete, findings);
        attach_evidence(filtered, unvetoed, vetoes, complete(), findings)
    };
    planned.vetoes.extend(vetoes_of_advice(&check, &planned.report));
    planned
}

/// Returns the plans to sign after some were vetoed, with evidence bundles that replay to them. A replay
/// applies no vetoes, so the original bundle yields `unvetoed`. Of the plans in `filtered`, which were
/// derived with the vetoes, it therefore covers only those that are in both.
///
/// For example, only one target may change at a time, and the planner picks A before B. If A's plan is
/// vetoed, B gets a plan that the original bundle does not yield. So B is planned again from inputs in which
/// A leads to no plan, and those inputs become its bundle.
fn attach_evidence(
    filtered: PlanningResult,
    unvetoed: PlanningResult,
    vetoes: Vec<VetoedChange>,
    snapshot: &Snapshot<'_>,
    findings: &[Finding],
) -> Planned {
    let unvetoed_by_target: BTreeMap<&TargetId, &Plan> =
        unvetoed.plans.iter().map(|plan| (&plan.target, plan)).collect();
    // Replicas of a release without these vetoes sign the same bytes, so an upgrade delays none of these plans.
    let is_unaffected = |plan: &Plan| unvetoed_by_target.get(&plan.target) == Some(&plan);
    let (mut plans, freed): (Vec<_>, Vec<_>) = filtered.plans.into_iter().partition(is_unaffected);
    let mut bundles = Vec::new();
    // Keep the original bundle only if a document refers to it.
    if !plans.is_empty() || !unvetoed.advice.is_empty() {
        bundles.extend(unvetoed.bundle);
    }
    // These plans exist only because a veto freed their target or a limit, so they need their own evidence.
    if !freed.is_empty() {
        let freed: BTreeSet<_> = freed.into_iter().map(|plan| (plan.target, plan.policy)).collect();
        let mut replanned = plan_without(&vetoes, snapshot.clone(), findings.to_vec());
        replanned.plans.retain(|plan| freed.contains(&(plan.target.clone(), plan.policy)));
        if !replanned.plans.is_empty() {
            bundles.extend(replanned.bundle);
        }
        plans.extend(replanned.plans);
    }
    // Peers without the vetoes may still endorse the plans that this replica leaves unsigned.
    let signed: BTreeSet<&TargetId> = plans.iter().map(|plan| &plan.target).collect();
    let unsigned = unvetoed.plans.into_iter().filter(|plan| !signed.contains(&plan.target)).collect();
    Planned { plans, unsigned, advice: unvetoed.advice, report: filtered.report, bundles, vetoes }
}

/// Runs the planner again on inputs from which the vetoed proposals are removed, and in which the findings of
/// the vetoed policies lead to no plan.
fn plan_without(
    vetoes: &[VetoedChange],
    mut snapshot: Snapshot<'_>,
    mut findings: Vec<Finding>,
) -> PlanningResult {
    let authors: BTreeSet<&str> = vetoes.iter().map(|vetoed| vetoed.author.as_str()).collect();
    snapshot.restraints.proposals.due.retain(|proposal| !authors.contains(proposal.label().as_str()));
    // Another policy may need the finding as its witness. So if the rules allow it, the finding stays and its
    // policy is marked as having responded already (answered, PLAN-35). That mark does not hold back a
    // fallback, so a finding of missing data (`Blind`) is always removed.
    let can_mark_answered = snapshot.genesis.rules.observes_targets();
    findings.retain(|finding| {
        let Some(policy) = finding.policy.as_ref().filter(|policy| authors.contains(policy.as_str())) else {
            return true;
        };
        let stays_as_answered = can_mark_answered && finding.symptom != Symptom::Blind;
        if stays_as_answered {
            snapshot.restraints.answered.insert(policy.clone());
        }
        stays_as_answered
    });
    plan(&snapshot, &findings)
}

/// Returns the vetoes that would apply to this cycle's shadow-mode plans. They are only displayed.
fn vetoes_of_advice(check: &VetoCheck<'_>, report: &PlanningReport) -> Vec<VetoedChange> {
    let policies = check.snapshot.genesis.policies.iter().zip(&report.policies);
    let vetoed = policies.filter_map(|(policy, line)| {
        let PolicyDecision::Advised { target, from, to, .. } = &line.decision else { return None };
        let purpose = check.purpose_of(policy);
        let change = Change { source: PlanSource::Policy(policy), target, from: *from, to: *to, purpose };
        let vetoed = to_vetoed_change(change, check.veto(change)?, check.snapshot.cycle);
        Some(VetoedChange { is_advice: true, ..vetoed })
    });
    vetoed.collect()
}

fn to_vetoed_change(change: Change<'_>, veto: Veto, cycle: CycleNumber) -> VetoedChange {
    let author = match change.source {
        PlanSource::Policy(policy) => policy.name.clone(),
        PlanSource::Proposal(proposal) => proposal.label(),
    };
    VetoedChange {
        cycle,
        author,
        target: change.target.clone(),
        from: change.from,
        to: change.to,
        veto,
        is_advice: false,
    }
}
