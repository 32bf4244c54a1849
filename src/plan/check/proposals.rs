//! The checker's invariants for proposals (I33 to I36). Like the rest of the checker, this module shares no code
//! with the planner, or with the fold that tracks proposals.

use std::collections::BTreeSet;

use super::{context::CheckContext, findings::is_proven_symptom, states::amounts_added_and_removed};
use quorate_documents::{
    governance::ChangeKind,
    plan::{DesiredState, Plan, PlanReason},
    policy::{PolicyMode, Target, instance_name, matches_glob},
};
use quorate_knowledge::{
    proposal::{Proposal, ProposalState},
    windows::snapshot::Snapshot,
};

/// Returns whether the plan makes exactly the proposal's change, or restores the state from before it (I33).
pub(super) fn follows_proposal(plan: &Plan, proposal: &Proposal, context: &CheckContext<'_>) -> bool {
    proposal.change.target == plan.target
        && (is_due_restore(plan, proposal, context.snapshot) || is_approved_change(plan, proposal, context))
}

/// Returns whether the plan reverses the proposal's temporary change (its hold), and that is due.
fn is_due_restore(plan: &Plan, proposal: &Proposal, snapshot: &Snapshot<'_>) -> bool {
    let change = &proposal.change;
    let is_due =
        matches!(proposal.state, ProposalState::Restoring { due_ms: Some(due), .. } if due <= snapshot.now);
    let reverses_change = plan.preconditions.state == change.to && plan.desired == change.from;
    plan.reason == PlanReason::Rollback && is_due && reverses_change
}

/// Returns whether the plan makes the change of an approved proposal that is still valid: its deadline has
/// not passed, its hold is within `max_hold`, and any finding that it cites is proven in this window.
fn is_approved_change(plan: &Plan, proposal: &Proposal, context: &CheckContext<'_>) -> bool {
    let change = &proposal.change;
    let snapshot = context.snapshot;
    let has_finding = |policy: &String| {
        context
            .findings_for_policy(policy)
            .any(|finding| finding.window == snapshot.window && is_proven_symptom(finding.symptom))
    };
    let makes_change = plan.reason == PlanReason::Proposal
        && plan.preconditions.state == change.from
        && plan.desired == change.to;
    let is_approved_in_time =
        proposal.state == ProposalState::Approved && snapshot.now <= proposal.deadline_ms;
    let is_hold_allowed =
        change.hold.is_none_or(|hold| hold <= snapshot.genesis.governance.proposals.max_hold);
    makes_change && is_approved_in_time && is_hold_allowed && change.finding.as_ref().is_none_or(has_finding)
}

/// Returns whether the proposal has the approvals that the configuration asks for (I34).
pub(super) fn is_approved(proposal: &Proposal, target: &Target, snapshot: &Snapshot<'_>) -> bool {
    let governance = &snapshot.genesis.governance;
    let author = &proposal.author;
    // A proposer's grant sets its own number of approvals, in place of the cluster's.
    let grant = if proposal.is_from_proposer { governance.proposer_by_key(author.keyid) } else { None };
    let needed = grant.map_or(governance.proposals.approvals, |(_, grant)| grant.approvals) as usize;
    let approvers = || proposal.approved_by.iter().filter(|party| party.keyid != author.keyid);
    // Count each owner once if other owners must approve, and otherwise each operator.
    let given = if proposal.needs_other_owners {
        let other_owners = approvers().map(|party| &party.owner).filter(|owner| **owner != author.owner);
        other_owners.collect::<BTreeSet<_>>().len()
    } else {
        approvers().map(|party| party.keyid).collect::<BTreeSet<_>>().len()
    };
    // The target's owner must be the author or an approver, unless a grant needs no approvals at all.
    let owner_consents = approvers().chain([author]).any(|party| party.owner.as_ref() == Some(&target.owner));
    let grant_waives_approval = grant.is_some() && needed == 0;
    given >= needed && (owner_consents || grant_waives_approval)
}

/// Returns whether a proposer's plan is within its grant, which is the configuration of the targets, kinds of
/// change and step that it may propose, and of the finding that it must cite (I35).
pub(super) fn is_within_grant(plan: &Plan, proposal: &Proposal, snapshot: &Snapshot<'_>) -> bool {
    let Some((_, grant)) = snapshot.genesis.governance.proposer_by_key(proposal.author.keyid) else {
        return false;
    };
    let (added, removed) = amounts_added_and_removed(plan.preconditions.state, plan.desired);
    // Each kind of change, with whether the plan makes it. The grant must list all that it makes.
    let uses = [
        (ChangeKind::Increase, added > 0),
        (ChangeKind::Decrease, removed > 0),
        (ChangeKind::Pause, plan.desired == DesiredState::Paused {}),
        (ChangeKind::Resume, plan.desired == DesiredState::Running {}),
        (ChangeKind::Choose, matches!(plan.desired, DesiredState::Chosen { .. })),
        (ChangeKind::Hold, proposal.change.hold.is_some()),
    ];
    // Tests whether the proposal cites this policy's finding, or that of its instance for this target.
    let cites_finding_of = |policy: &String| {
        proposal
            .change
            .finding
            .as_ref()
            .is_some_and(|named| named == policy || *named == instance_name(policy, &plan.target))
    };
    let allows_every_change = uses.iter().all(|(kind, is_used)| !is_used || grant.changes.contains(kind));
    grant.mode == PolicyMode::Act
        && grant.targets.iter().any(|pattern| matches_glob(pattern, &plan.target))
        && allows_every_change
        && grant.max_step.is_none_or(|most| added.max(removed) <= u64::from(most))
        && grant.only_when.as_ref().is_none_or(cites_finding_of)
}

/// Returns whether no other proposal holds the plan's target (I36).
pub(super) fn is_not_held(plan: &Plan, snapshot: &Snapshot<'_>) -> bool {
    snapshot.restraints.proposals.held.get(&plan.target).is_none_or(|(holder, _)| *holder == plan.policy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        PlanViolation, check, plan,
        testing::{NOW, backlog_genesis, snapshot},
    };
    use quorate_documents::{
        genesis::Genesis,
        governance::{Calendar, Proposer, ZoneOffsets},
    };
    use quorate_knowledge::proposal::{Party, ProposedChange};
    use quorate_types::{Digest, Millis};

    fn grant(genesis: &mut Genesis) -> &mut Proposer {
        genesis.governance.proposers.entry("bot".to_owned()).or_insert_with(|| Proposer {
            ed25519: Digest::of(b"bot"),
            owner: None,
            targets: ["*".to_owned()].into(),
            changes: [ChangeKind::Increase].into(),
            max_step: None,
            per_hour: 4,
            approvals: 1,
            mode: PolicyMode::Act,
            only_when: None,
        })
    }

    /// Returns a proposer's proposal for two more slots, which the target's owner has approved.
    fn approved_proposal(genesis: &mut Genesis) -> Proposal {
        let author = Party { name: "proposer bot".to_owned(), owner: None, keyid: grant(genesis).key_id() };
        let Target { id, kind, owner, .. } = genesis.targets[0].clone();
        let from = kind.initial_state();
        let to = DesiredState::Slots { slots: from.numeric_value().expect("it is a pool") + 2 };
        let change =
            ProposedChange { target: id, from, to, reason: "load".to_owned(), hold: None, finding: None };
        let approver = Party { name: "ana".to_owned(), owner: Some(owner), keyid: Digest::of(b"ana") };
        Proposal {
            id: Digest::of(b"proposal"),
            change,
            author,
            is_from_proposer: true,
            submitted_ms: NOW,
            updated_ms: NOW,
            deadline_ms: NOW,
            approvals_needed: 1,
            needs_other_owners: true,
            required_owner: None,
            approved_by: vec![approver],
            state: ProposalState::Approved,
            plan: None,
            effect: None,
            baseline: Vec::new(),
        }
    }

    fn freeze_in_five_minutes(genesis: &mut Genesis) {
        let start = NOW.as_millis() / 60_000 + 5;
        let calendar = Calendar {
            zone: ZoneOffsets::utc(),
            weekly: Vec::new(),
            once: vec![(start, start + 1)],
            freezes: ["*".to_owned()].into(),
        };
        genesis.governance.calendars.insert("audit".to_owned(), calendar);
    }

    #[test]
    fn the_checker_refuses_a_proposals_plan_on_its_own_evidence() {
        type Edit = fn(&mut Genesis, &mut Proposal);
        let cases: [(PlanViolation, Edit); 12] = [
            (PlanViolation::Proposal, |_, it| it.state = ProposalState::Waiting),
            (PlanViolation::Proposal, |_, it| it.deadline_ms = NOW.minus(Millis::new(1))),
            (PlanViolation::Proposal, |_, it| it.change.to = it.change.from),
            (PlanViolation::Proposal, |_, it| it.change.finding = Some("backlog".to_owned())),
            (PlanViolation::ProposalApprovals, |_, it| it.approved_by.clear()),
            (PlanViolation::ProposalApprovals, |_, it| it.approved_by[0].owner = Some("other".to_owned())),
            (PlanViolation::ProposalApprovals, |genesis, _| grant(genesis).approvals = 2),
            (PlanViolation::Grant, |genesis, _| grant(genesis).mode = PolicyMode::Shadow),
            (PlanViolation::Grant, |genesis, _| grant(genesis).max_step = Some(1)),
            (PlanViolation::Grant, |genesis, _| grant(genesis).targets = ["other".to_owned()].into()),
            (PlanViolation::Grant, |_, it| it.change.hold = Some(Millis::from_secs(60))),
            (PlanViolation::Calendar, |genesis, _| freeze_in_five_minutes(genesis)),
        ];
        let mut genesis = backlog_genesis();
        let proposal = approved_proposal(&mut genesis);
        let mut valid = snapshot(&genesis);
        valid.restraints.proposals.due.push(proposal.clone());
        let [derived] = &plan(&valid, &[]).plans[..] else { panic!("one plan") };
        assert_eq!(check(derived, &valid, &[]), Ok(()));
        for (nth, (expected, edit)) in cases.into_iter().enumerate() {
            let (mut genesis, mut proposal) = (genesis.clone(), proposal.clone());
            edit(&mut genesis, &mut proposal);
            let mut edited = snapshot(&genesis);
            edited.restraints.proposals.due.push(proposal);
            let violations = check(derived, &edited, &[]).expect_err("the plan is not allowed");
            assert!(violations.contains(&expected), "case {nth}: {violations:?}");
        }
        valid.restraints.proposals.held.insert(derived.target.clone(), (Digest::ZERO, String::new()));
        assert!(check(derived, &valid, &[]).is_err_and(|it| it.contains(&PlanViolation::Held)));
    }
}
