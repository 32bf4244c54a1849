//! Decides and applies the requests about proposals and proposers (rules FOLD-Q1 to FOLD-Q4, FOLD-Q9).
//!
//! # Proposals (rules 3)
//!
//! - **FOLD-Q1** A proposal is accepted from an operator whose scope allows it, or from a proposer that is not
//!   disabled and stays within its grant and hourly budget. A proposer's key can sign no other request.
//! - **FOLD-Q2** It is refused if it assumes another state than the target's, exceeds the target's bounds or step,
//!   or could not become a plan now because of a stop, freeze, hold, cooldown, backoff, budget or the blast radius.
//!   If its proposer or target is in shadow mode, it is only recorded.
//! - **FOLD-Q3** It needs the configured number of approvals from operators other than its author. If an operator
//!   of another owner may approve it, only other owners count, once each. The target's owner must be the
//!   author's owner or an approver's, unless a proposer's grant asks for no approvals.
//! - **FOLD-Q4** Until it has a plan, it is checked again after every window and operator request. It is refused
//!   if it is rejected, passes its deadline, or breaks a limit that waiting does not lift.
//! - **FOLD-Q5** Its plan is logged only while it is approved, and needs no further approvals.
//! - **FOLD-Q6** A plan without a receipt is withdrawn if it expires, or if its author may no longer propose it.
//!   If the agent applied it anyway, the late receipt starts the hold.
//! - **FOLD-Q7** A hold starts when the plan is applied. When it ends, a rollback restores the earlier state, with
//!   up to three attempts. Any other change to the target ends the hold without a rollback, and so does a pause that
//!   the agent finds already in place. Under rules 4, attempts are unlimited, and such a pause gets its hold if another
//!   agent reports that it made it.
//! - **FOLD-Q8** A proposal that names a finding is evaluated by that policy's symptom (FOLD-E3, FOLD-E8), and the
//!   result counts for its proposer, not for the policy. If the symptom is no better, the change is rolled back,
//!   unless it is a pause or, under rules 4, added capacity. Under rules 4, a goal or a capacity model counts as
//!   having a finding only while it recommends a larger pool.
//! - **FOLD-Q9** Any operator who may stop targets can disable a proposer. Only that operator can enable it again,
//!   or any other once that operator's key is suspended, has left the root or may not resume targets.
//! - **FOLD-Q10** Each author has at most 64 unfinished proposals, and its newest 16 finished ones are kept.
//! - **FOLD-Q11** Under rules 4, an operator can disable or enable a proposer only if their scope includes one of its
//!   targets. To undo another operator's request, the scope must include all of them, and the operator must act for
//!   the owner of one. A proposal is refused if another with the same digest is kept.

use super::{ReplicatedState, recent_values_lookup};
use crate::{
    fold::proposal_book::{MAX_UNFINISHED_PER_AUTHOR, ProposalBook},
    log::change::{FoldChange, TargetUpdate},
    operator_request::{IDENTICAL_REQUEST, VerifiedOperatorRequest},
    proposal::{
        NEVER_DUE, Party, Proposal, ProposalAction, ProposalRefusal, ProposalState, ProposedChange,
        TargetFacts,
    },
};
use quorate_documents::{
    finding::{Certainty, Finding, Symptom},
    genesis::{ChangingTargets, PLAN_HISTORY_RETENTION},
    governance::Proposer,
    policy::{ActionKind, PolicyMode, Target, instance_name, split_instance_name},
    root::RequestKind,
};
use quorate_types::{Digest, KeyId, Quantity, TargetId, UnixMillis};

/// The result of a check on a request about a proposal or a proposer.
pub(super) type Verdict<T = ()> = Result<T, ProposalRefusal>;

pub(super) fn refuse<T>(limit: &str, why: impl Into<String>) -> Verdict<T> {
    Err(ProposalRefusal::new(limit, why))
}

impl ReplicatedState {
    #[must_use]
    pub const fn proposals(&self) -> &ProposalBook {
        &self.proposals
    }

    /// Records the findings of the window that just closed, which proposals can name.
    pub fn record_findings(&mut self, findings: &[Finding]) {
        if self.genesis.rules.accepts_proposals() {
            let proven = findings.iter().filter(|finding| finding.symptom.certainty() == Certainty::Proven);
            // FOLD-Q8: under rules 4, a recommended size counts as a finding only if it is larger than the
            // current one.
            let is_size_without_growth = |finding: &Finding| {
                finding.symptom == Symptom::Capacity
                    && self.genesis.rules.proposals_need_a_shortage()
                    && self.recommends_growth(finding) == Some(false)
            };
            let symptoms = proven.filter(|finding| !is_size_without_growth(finding));
            self.proposals.findings = symptoms.filter_map(|finding| finding.policy.clone()).collect();
        }
    }

    /// Returns whether the finding recommends a larger size than its target has. Returns `None` if the
    /// finding is not about a size, such as that of a brake.
    fn recommends_growth(&self, finding: &Finding) -> Option<bool> {
        let action = self.genesis.policy(finding.policy.as_ref()?)?.action.as_ref()?;
        if action.change != ActionKind::Scale {
            return None;
        }
        let index = self.genesis.target_index(&action.target)?;
        let size = self.target(index)?.state.numeric_value()?;
        Some(finding.observed?.low > Quantity::from_u64(size.into()))
    }

    /// Returns the record that a proposal by the key `author` would start with, or why it would be refused,
    /// without changing anything (FOLD-Q1, FOLD-Q2). A grant holds the limits of a proposer; an operator has
    /// none.
    pub fn try_proposal(&self, id: Digest, author: KeyId, change: &ProposedChange) -> Verdict<Proposal> {
        if !self.genesis.rules.accepts_proposals() {
            return refuse("rules", "proposals need rules 3: see docs/upgrade.md");
        }
        let (author, grant) = self.find_author(author, &change.target)?;
        let facts = self.target_facts(&change.target)?;

        // If a stop is the reason, use the refusal that also states when the stop ends.
        if let Err(refusal) = facts.check_change(change, grant) {
            return Err(match self.stop_refusal(&change.target) {
                Some(stop) if stop.limit == refusal.limit => stop,
                Some(_) | None => refusal,
            });
        }
        let change = ProposedChange { finding: self.resolve_finding(change, grant)?, ..change.clone() };
        let is_shadow = facts.target.mode == PolicyMode::Shadow
            || grant.is_some_and(|grant| grant.mode == PolicyMode::Shadow);
        let mut proposal = Proposal {
            id,
            change,
            author,
            is_from_proposer: grant.is_some(),
            submitted_ms: facts.now,
            updated_ms: facts.now,
            deadline_ms: facts.now.plus(self.genesis.governance.proposals.approve_within),
            approvals_needed: 0,
            needs_other_owners: false,
            required_owner: None,
            approved_by: Vec::new(),
            state: ProposalState::Shadow,
            plan: None,
            effect: None,
            baseline: Vec::new(),
        };

        // A proposal in shadow mode is only recorded. Any other gets its state from its approvals.
        if !is_shadow {
            self.update_approvals(&mut proposal, grant, facts.target)?;
        }
        self.check_author_limits(proposal.author.keyid, grant, facts.now)?;
        self.check_timing(&proposal, Some(&self.changing_targets()))?;
        Ok(proposal)
    }

    /// Returns a function that gives the reason why a proposal that is due for a plan cannot get one now.
    pub fn proposal_delays(&self) -> impl Fn(&Proposal) -> Option<ProposalRefusal> {
        let changing = std::cell::LazyCell::new(|| self.changing_targets());
        move |proposal| {
            let target = &proposal.change.target;
            if matches!(proposal.state, ProposalState::Restoring { .. }) {
                // A rollback is exempt from the other limits.
                return self
                    .stop_refusal(target)
                    .or_else(|| self.target_facts(target).ok()?.check_uncontradicted().err());
            }
            if proposal.state != ProposalState::Approved {
                return None;
            }
            self.check_timing(proposal, Some(&changing)).err()
        }
    }

    /// Returns the refusal for a stopped target, with the time at which its last stop ends if all have an end.
    fn stop_refusal(&self, target: &TargetId) -> Option<ProposalRefusal> {
        let controls = self.operations.target(self.genesis.target_index(target)?)?;
        if !controls.is_stopped() {
            return None;
        }
        // This is `None` if any stop has no end.
        let ends: Option<Vec<_>> =
            controls.stops().map(|(key, _)| controls.stop_details(key).until).collect();
        let refusal = ProposalRefusal::new("stopped", "an operator has stopped the target");
        Some(refusal.until(ends.and_then(|ends| ends.into_iter().max())))
    }

    fn changing_targets(&self) -> ChangingTargets {
        self.targets.find_changing_targets(&self.genesis, &self.operations, self.now().unwrap_or_default())
    }

    /// Checks the limits that waiting can lift, such as another proposal's hold on the target or a cooldown.
    /// The limit on targets that change at the same time is checked only if `changing` is given.
    pub(super) fn check_timing(&self, proposal: &Proposal, changing: Option<&ChangingTargets>) -> Verdict {
        let target = &proposal.change.target;
        if let Some(holder) = self.proposals.holder(target) {
            return refuse("held", holder.to_string());
        }
        let too_many = self
            .genesis
            .target_index(target)
            .and_then(|index| changing?.exceeded_cluster_limit(&self.genesis, index));
        self.target_facts(target)?.check_timing(
            &proposal.change,
            |policy| self.proposals.findings.contains(policy),
            too_many,
        )
    }

    /// Collects what the checks of a proposal need to know about its target. Fails before the first agreed
    /// time, and for an unknown target.
    pub(super) fn target_facts(&self, id: &TargetId) -> Verdict<TargetFacts<'_>> {
        let Some(now) = self.now() else {
            return refuse("starting", "the cluster has not agreed on a time yet");
        };
        let facts = || {
            let index = self.genesis.target_index(id)?;
            Some(TargetFacts {
                genesis: &self.genesis,
                target: &self.genesis.targets[index],
                state: self.targets.state(index)?,
                blockers: self.targets.belief(index)?.restraints,
                is_stopped: self.operations.target(index)?.is_stopped(),
                now,
            })
        };
        facts().ok_or_else(|| ProposalRefusal::new("target", format!("there is no target {id}")))
    }

    /// Returns the operator or proposer with this key, if it may propose a change to `target` (FOLD-Q1). For
    /// a proposer, it also returns the grant, which holds that proposer's limits.
    pub(super) fn find_author(&self, keyid: KeyId, target: &TargetId) -> Verdict<(Party, Option<&Proposer>)> {
        if self.operations.suspended.contains(&keyid) {
            return refuse("author", "the author's key is suspended");
        }
        if let Some(operator) = self.operators.find_by_key(keyid) {
            let scope = self.operators.scope_of(keyid);
            if !scope.allows(RequestKind::Propose) || !scope.covers(target) {
                return refuse(
                    "author",
                    format!("the scope of operator {} allows only: {scope}", operator.name),
                );
            }
            // An operator is limited by a scope, and has no grant.
            return Ok((Party::from(operator), None));
        }
        let Some((name, grant)) = self.genesis.governance.proposer_by_key(keyid) else {
            return refuse("author", "the author's key belongs to no operator and no proposer");
        };
        if let Some(by) = self.proposals.proposer(keyid).and_then(|record| record.disabled_by.values().next())
        {
            return refuse("disabled", format!("operator {by} has disabled proposer {name}"));
        }
        Ok((Party { name: format!("proposer {name}"), owner: grant.owner.clone(), keyid }, Some(grant)))
    }

    /// Returns the name of the policy whose finding the proposal responds to: the one that it names, or else
    /// the one that the proposer's `only_when` requires, or `None` if there is neither. Fails if the two
    /// differ, or if such a policy does not exist.
    pub(super) fn resolve_finding(
        &self,
        change: &ProposedChange,
        grant: Option<&Proposer>,
    ) -> Verdict<Option<String>> {
        let resolve = |name: &String| {
            // A template's name stands for its instance for this target.
            let names = [name.clone(), instance_name(name, &change.target)];
            names.into_iter().find(|name| self.has_policy(name)).ok_or_else(|| {
                let hint = if split_instance_name(name).is_some() { "" } else { " for this target" };
                ProposalRefusal::new("finding", format!("there is no policy {}{hint}", name.escape_debug()))
            })
        };
        let required = grant.and_then(|grant| grant.only_when.as_ref()).map(resolve).transpose()?;
        match (change.finding.as_ref().map(resolve).transpose()?, required) {
            (Some(named), Some(required)) if named != required => refuse(
                "grant",
                format!("the proposer may respond only to findings of {required} (`only_when`)"),
            ),
            (named, required) => Ok(named.or(required)),
        }
    }

    /// Checks a proposer's hourly budget, and any author's limit on unfinished proposals.
    fn check_author_limits(&self, author: KeyId, grant: Option<&Proposer>, now: UnixMillis) -> Verdict {
        // The budget is used up if the last `per_hour` proposals are all less than an hour old.
        if let Some((grant, record)) = grant.zip(self.proposals.proposer(author))
            && let Some(oldest) = record.submitted_ms.iter().rev().nth(grant.per_hour as usize - 1)
            && now.since(*oldest) < PLAN_HISTORY_RETENTION
        {
            let refusal = ProposalRefusal::new("proposer_budget", "the proposer has used up its `per_hour`");
            return Err(refusal.until(Some(oldest.plus(PLAN_HISTORY_RETENTION))));
        }
        if self.proposals.unfinished_count(author) >= MAX_UNFINISHED_PER_AUTHOR {
            return refuse(
                "too_many",
                format!(
                    "the author already has {MAX_UNFINISHED_PER_AUTHOR} proposals that wait or hold a target"
                ),
            );
        }
        Ok(())
    }

    /// Derives the approvals that an open proposal needs, drops those that no longer count, and sets its state
    /// (FOLD-Q3).
    pub(super) fn update_approvals(
        &self,
        proposal: &mut Proposal,
        grant: Option<&Proposer>,
        target: &Target,
    ) -> Verdict {
        let mut eligible = self.possible_approvers(proposal.author.keyid, &target.id);
        // If an operator of another owner could approve, only approvals from other owners count.
        // Suspended operators count here, or suspending a key would lower the requirement.
        proposal.needs_other_owners = eligible.iter().any(|party| party.owner != proposal.author.owner);
        eligible.retain(|party| !self.operations.suspended.contains(&party.keyid));
        proposal.approvals_needed =
            grant.map_or(self.genesis.governance.proposals.approvals, |grant| grant.approvals);

        // The target's owner must take part, unless the proposer's grant asks for no approvals.
        let waives_owner = grant.is_some_and(|grant| grant.approvals == 0);
        proposal.required_owner = if waives_owner { None } else { Some(target.owner.clone()) };
        proposal.approved_by.retain(|party| eligible.contains(party));
        let missing = proposal.missing_approvals();

        // Check that no approval and no required owner would be missing if every eligible operator approved.
        let (missing_count, missing_owner) = proposal.shortfall(eligible.iter());
        let can_be_approved = missing_count == 0 && missing_owner.is_none();
        if !can_be_approved {
            let table = if grant.is_some() {
                "its [[proposer]] table"
            } else {
                "the policy file's [proposals] table"
            };
            let missing = missing.unwrap_or_default();
            return refuse(
                "approvals",
                format!(
                    "the proposal needs {missing}, which the cluster's operators cannot give; add an operator, or lower `approvals` in {table}"
                ),
            );
        }
        proposal.state = if missing.is_some() { ProposalState::Waiting } else { ProposalState::Approved };
        Ok(())
    }

    /// Returns the operators whose scope lets them approve a proposal by `author` for the target, even if suspended.
    fn possible_approvers(&self, author: KeyId, target: &TargetId) -> Vec<Party> {
        let may_approve = |key: KeyId| {
            let scope = self.operators.scope_of(key);
            key != author && scope.allows(RequestKind::Approve) && scope.covers(target)
        };
        self.operators
            .iter()
            .filter(|(key, _)| may_approve(*key))
            .map(|(_, operator)| operator.into())
            .collect()
    }

    /// Checks a request whose signer's rights have been checked. Returns the new or changed proposal, if any.
    pub(super) fn decide_proposal_request(
        &self,
        request: &VerifiedOperatorRequest,
        action: &ProposalAction,
    ) -> Verdict<Option<Proposal>> {
        let signer = Party::from(request.operator());
        match action {
            ProposalAction::Submit(change) => {
                self.decide_submission(request.digest(), signer.keyid, change).map(Some)
            }
            ProposalAction::Disable { proposer } => {
                self.check_may_control(signer.keyid, proposer).map(|()| None)
            }
            ProposalAction::Enable { proposer } => {
                self.check_may_enable(signer.keyid, proposer).map(|()| None)
            }
            ProposalAction::Approve { target, proposal }
            | ProposalAction::Reject { target, proposal }
            | ProposalAction::EndHold { target, proposal } => {
                self.decide_update(action, signer, target, *proposal).map(Some)
            }
        }
    }

    /// Checks a submitted change, and returns its new proposal. `id` is the digest of the request.
    fn decide_submission(&self, id: Digest, author: KeyId, change: &ProposedChange) -> Verdict<Proposal> {
        if self.genesis.rules.guards_proposal_requests() && self.proposals.find(&change.target, id).is_some()
        {
            // FOLD-Q11: the request's digest is the proposal's ID, so it must be unique.
            return refuse("identical", IDENTICAL_REQUEST);
        }
        self.try_proposal(id, author, change)
    }

    /// Checks an approval, a rejection or the end of a hold, and returns the proposal as it would be afterwards.
    fn decide_update(
        &self,
        action: &ProposalAction,
        signer: Party,
        target: &TargetId,
        id: Digest,
    ) -> Verdict<Proposal> {
        let Some(mut proposal) = self.proposals.find(target, id).cloned() else {
            return refuse("unknown", format!("{target} has no proposal {id}"));
        };
        // A rollback that is never due was left to an operator after a recovery.
        let has_hold_to_end = matches!(
            proposal.state,
            ProposalState::Holding { .. } | ProposalState::Restoring { due_ms: Some(NEVER_DUE), .. }
        );
        if matches!(action, ProposalAction::Approve { .. }) && proposal.needs_approval_from(&signer) {
            proposal.approved_by.push(signer);
        } else if matches!(action, ProposalAction::Reject { .. }) && proposal.is_open() {
            proposal.state = ProposalState::Refused { why: format!("operator {} rejected it", signer.name) };
        } else if matches!(action, ProposalAction::EndHold { .. }) && has_hold_to_end {
            proposal.state = ProposalState::Restoring { due_ms: self.now(), failures: 0 };
        } else {
            let cause = why_action_does_not_apply(action, &proposal, &signer);
            return refuse("state", format!("{cause}: {proposal}"));
        }
        Ok(proposal)
    }

    /// Applies a request that [`Self::decide_proposal_request`] has accepted with the result `decided`.
    pub(super) fn apply_proposal_request(
        &mut self,
        signer: Party,
        action: &ProposalAction,
        decided: Option<Proposal>,
        changes: &mut Vec<FoldChange>,
    ) {
        if let ProposalAction::Disable { proposer } = action {
            self.disable_proposer(signer, proposer);
        } else if let ProposalAction::Enable { proposer } = action {
            self.enable_proposer(signer.keyid, proposer);
        }
        let Some(mut proposal) = decided else { return };
        proposal.updated_ms = self.now().unwrap_or_default();

        // An approval, a rejection or the end of a hold updates a stored proposal.
        if let Some(stored) = self.proposals.find_mut(&proposal.change.target, proposal.id) {
            if stored.state != proposal.state {
                changes.push(proposal_change(&proposal));
            }
            *stored = proposal;
        } else {
            self.add_proposal(proposal, changes);
        }
    }

    /// Stores a new proposal, and appends the resulting change.
    fn add_proposal(&mut self, mut proposal: Proposal, changes: &mut Vec<FoldChange>) {
        // A proposer's proposal counts towards its hourly budget.
        if proposal.is_from_proposer {
            let times = &mut self.proposals.proposers.entry(proposal.author.keyid).or_default().submitted_ms;
            times.retain(|time| proposal.submitted_ms.since(*time) < PLAN_HISTORY_RETENTION);
            times.push(proposal.submitted_ms);
        }
        let policy = proposal.change.finding.as_ref().and_then(|name| self.genesis.policy_index(name));

        // A proposal in shadow mode has no plan to hold the values against which it is evaluated.
        if proposal.state == ProposalState::Shadow
            && let Some(index) = policy
        {
            proposal.baseline = recent_values_lookup(&self.histories)(index);
        }
        changes.push(proposal_change(&proposal));
        self.proposals.by_target.entry(proposal.change.target.clone()).or_default().push(proposal);
    }
}

/// Explains why `signer` cannot approve, reject or end the hold of a proposal in its current state.
fn why_action_does_not_apply(action: &ProposalAction, proposal: &Proposal, signer: &Party) -> &'static str {
    if matches!(action, ProposalAction::EndHold { .. }) {
        "the proposal has no hold to end"
    } else if proposal.state != ProposalState::Waiting {
        "the proposal no longer waits for a decision"
    } else if proposal.author.keyid == signer.keyid {
        "an author cannot approve their own proposal"
    } else {
        "this operator's owner is already counted, or is not one that the proposal needs"
    }
}

pub(super) fn proposal_change(proposal: &Proposal) -> FoldChange {
    FoldChange::Target {
        target: proposal.change.target.clone(),
        fact: Box::new(TargetUpdate::Proposal(Box::new(proposal.clone()))),
    }
}
