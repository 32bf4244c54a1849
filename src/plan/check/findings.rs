//! Checks that findings justify a plan, and that its witnesses are independent (I18, I29 and I31).

use super::context::CheckContext;
use quorate_documents::{
    finding::{Finding, Symptom},
    plan::{DesiredState, Plan, PlanReason},
    policy::{Condition, Policy, PolicyMode, Risk},
};

/// Returns whether one of the policy's findings justifies the plan (I31).
pub(super) fn has_supporting_finding(plan: &Plan, policy: &Policy, context: &CheckContext<'_>) -> bool {
    context.findings_for_policy(&policy.name).any(|finding| {
        let is_current = finding.window == context.snapshot.window;
        match (plan.reason, plan.desired) {
            // A fallback responds to a lack of data, which the `Blind` symptom reports.
            (PlanReason::Fallback, _) => is_current && finding.symptom == Symptom::Blind,
            // A retry or an unsent notification may rest on a finding from an earlier window (PLAN-10).
            (_, DesiredState::Retried { .. }) => is_proven_symptom(finding.symptom),
            // A late notification must be about the same occurrence of the symptom, identified by its start.
            (_, DesiredState::Told { since, .. }) if !is_current => {
                context.snapshot.genesis.rules.remembers_notifications()
                    && since == finding.since
                    && is_proven_symptom(finding.symptom)
            }
            (_, _) => is_current && is_proven_symptom(finding.symptom),
        }
    })
}

pub(super) fn all_witnesses_have_findings(policy: &Policy, context: &CheckContext<'_>) -> bool {
    let is_proof =
        |finding: &Finding| is_proven_symptom(finding.symptom) && finding.window == context.snapshot.window;
    let mut witnesses = policy.action.iter().flat_map(|action| &action.witnesses);
    witnesses.all(|witness| context.findings_for_policy(witness).any(is_proof))
}

/// Returns whether the policy is set to act and, above low risk, has an independent witness (I18). That is
/// another policy that confirms the symptom, and whose sources all have other owners. A policy without an
/// action passes here, because I15 rejects its plans.
pub(super) fn may_leave_shadow_mode(policy: &Policy, context: &CheckContext<'_>) -> bool {
    let Some(action) = &policy.action else { return true };
    if action.controls.mode == PolicyMode::Shadow {
        return false;
    }
    // Only a plan above low risk needs a second owner's data to confirm its symptom.
    if action.risk == Risk::Low {
        return true;
    }
    // Sources with an unknown owner never count as independent.
    let Some(policy_owners) = source_owners(policy, context) else { return false };
    let mut witnesses = action.witnesses.iter().filter_map(|name| context.by_name.get(name.as_str()));
    witnesses.any(|witness| {
        let Some(witness_owners) = source_owners(witness, context) else { return false };
        witness_owners.iter().all(|owner| !policy_owners.contains(owner))
    })
}

/// Returns the owners of all sources that a policy reads, directly or through the findings that its
/// expression refers to. Returns `None` if any owner is unknown.
fn source_owners<'a>(policy: &Policy, context: &CheckContext<'a>) -> Option<Vec<&'a str>> {
    let snapshot = context.snapshot;
    let mut owners = Vec::new();
    let mut visited = Vec::new();
    let mut to_visit = vec![policy];
    while let Some(next) = to_visit.pop() {
        if visited.contains(&next.name.as_str()) {
            continue;
        }
        visited.push(next.name.as_str());
        for selector in next.selectors() {
            let source = selector.source.as_ref()?;
            let index = snapshot.genesis.sources.binary_search_by(|bound| bound.id.cmp(source)).ok()?;
            owners.push(snapshot.genesis.sources.get(index)?.owner.as_str());
        }
        if let Condition::Expression { expression, .. } = &next.condition {
            for (_, name) in expression.referenced_policies() {
                to_visit.push(context.by_name.get(name)?);
            }
        }
    }
    Some(owners)
}

/// Returns whether the symptom holds for every possible value, so that a plan may act on it.
pub(super) const fn is_proven_symptom(symptom: Symptom) -> bool {
    match symptom {
        Symptom::Threshold
        | Symptom::Absence
        | Symptom::Capacity
        | Symptom::Expression
        | Symptom::Novelty
        | Symptom::Holt
        | Symptom::Range
        | Symptom::LevelShift
        | Symptom::BurnRate
        | Symptom::Limit
        | Symptom::Stall
        | Symptom::Outlier => true,
        Symptom::Disputed
        | Symptom::Unconfirmed
        | Symptom::Gap
        | Symptom::Blind
        | Symptom::Withheld
        | Symptom::Contradicted => false,
    }
}
