//! Moves proposals through their states after each command (rules FOLD-Q4 to FOLD-Q8).
//!
//! Invariant: between two commands, a proposal is `Approved` only if it has all its approvals and is within its
//! grant and its target's limits.

use super::{ReplicatedState, proposal_requests::proposal_change};
use crate::{
    fold::{authority::UndoObstacle, effect::compare_symptom, target_controls::TargetControls},
    log::change::{AdviceOutcome, FoldChange, MergedWindow, PlanEffect},
    proposal::{NEVER_DUE, Proposal, ProposalRefusal, ProposalState, ProposedChange, TargetFacts},
    windows::{restraints::ProposalInputs, snapshot::TargetState},
};
use quorate_documents::{
    certified::Certified,
    genesis::Genesis,
    governance::Proposer,
    head::SHARD_TARGETS,
    plan::{DesiredState, Plan, PlanReason},
    policy::PolicyMode,
    receipt::{Receipt, ReceiptOutcome},
};
use quorate_types::{Digest, KeyId, TargetId, UnixMillis};

/// The number of restoring plans that the agent may fail to apply before policies get the target back (rules 3).
const MAX_RESTORE_FAILURES: u32 = 3;

const ALREADY_PAUSED: &str = "the agent found the target already paused";

impl ReplicatedState {
    /// Returns what the planner needs at agreed time `now`: the proposals that are due for a plan or a
    /// rollback, oldest first, and the targets that proposals keep in their proposed state.
    pub(super) fn proposal_inputs(&self, now: UnixMillis) -> ProposalInputs {
        let mut inputs = ProposalInputs::default();
        for proposal in self.proposals.iter() {
            if is_due(proposal, now) && self.may_be_planned(proposal) {
                inputs.due.push(proposal.clone());
            }
            if proposal.holds_target() {
                inputs.held.insert(proposal.change.target.clone(), (proposal.id, proposal.to_string()));
            }
        }
        inputs.due.sort_by_key(|proposal| proposal.submitted_ms);
        inputs
    }

    /// Returns whether a proposal that is due may get its plan or its rollback now.
    fn may_be_planned(&self, proposal: &Proposal) -> bool {
        let has_ended = |policy: &String| !self.proposals.findings.contains(policy);
        let lacks_finding = proposal.is_open() && proposal.change.finding.as_ref().is_some_and(has_ended);
        if lacks_finding && self.genesis.rules.proposals_need_a_shortage() {
            return false; // Under rules 4, a proposal gets no plan while the finding that it names is absent.
        }
        // FOLD-U2: a stop only delays a rollback, so that rollback stays due.
        self.restore_obstacle(proposal).is_none_or(|obstacle| obstacle == UndoObstacle::Stopped)
    }

    /// Returns the proposal that a plan was derived from, if that plan may still be logged (FOLD-Q5).
    pub(super) fn proposal_for_plan(&self, plan: &Plan) -> Option<&Proposal> {
        let proposal = self.proposals.find(&plan.target, plan.policy)?;
        let expected = if proposal.is_open() { PlanReason::Proposal } else { PlanReason::Rollback };
        (is_due(proposal, self.now()?) && plan.reason == expected).then_some(proposal)
    }

    /// Advances the proposal that a newly logged plan came from, if any.
    pub(super) fn record_proposal_plan(&mut self, certified: &Certified<Plan>) {
        let plan = certified.document();
        let Some(proposal) = self.proposals.find_mut(&plan.target, plan.policy) else { return };
        if let ProposalState::Restoring { due_ms, .. } = &mut proposal.state {
            // No further rollback is due while this one waits for the agent.
            *due_ms = None;
        } else {
            proposal.state = ProposalState::Planned;
            proposal.plan = Some((plan.seq, certified.digest()));
        }
    }

    /// Updates the proposals that the changes of one command affect, and appends the resulting changes.
    pub(super) fn update_proposals(&mut self, changes: &mut Vec<FoldChange>) {
        if self.proposals.by_target.is_empty() {
            return;
        }
        let mut affected_targets = Vec::new();
        let mut affects_all = false;
        let mut updates = Vec::new();
        for change in changes.iter() {
            match change {
                FoldChange::EffectSettled { target, plan, effect, .. } => {
                    self.record_proposal_effect(target, *plan, *effect, &mut updates);
                }
                FoldChange::WindowClosed(closed) => {
                    self.evaluate_shadow_proposals(closed);
                    affects_all = true;
                }
                FoldChange::ReceiptLogged { receipt, .. } => {
                    self.leave_manual_pause(receipt, &mut updates);
                    affected_targets.push(receipt.target.clone());
                }
                FoldChange::Target { target, .. } => affected_targets.push(target.clone()),
                // An operator's request, such as a stop or a suspension, can affect any proposal.
                FoldChange::OperatorRequestLogged { request, .. } => {
                    affects_all |= !request.is_from_proposer();
                }
                FoldChange::PoliciesChanged(_) => affects_all = true,
                FoldChange::TimeMoved(_)
                | FoldChange::Gap { .. }
                | FoldChange::Found { .. }
                | FoldChange::PlanLogged(_)
                | FoldChange::PlanRefused { .. }
                | FoldChange::HeadDerived(_)
                | FoldChange::ReceiptRefused { .. }
                | FoldChange::AdviceScored { .. }
                | FoldChange::ReportRefused { .. }
                | FoldChange::OperatorRequestRefused { .. }
                | FoldChange::EvidenceLogged(_)
                | FoldChange::EvidenceRefused { .. }
                | FoldChange::Conduct(_)
                | FoldChange::EpochEnded(_)
                | FoldChange::RootRefused(_)
                | FoldChange::Malformed => {}
            }
        }
        if affects_all {
            affected_targets = self.proposals.by_target.keys().cloned().collect();
        }
        changes.extend(updates);
        for target in &affected_targets {
            self.advance_proposals(target, changes);
        }
        if affects_all {
            self.drop_old_proposal_records();
        }
    }

    /// Drops old finished proposals whose changes cannot be in force, and the records of removed proposers.
    fn drop_old_proposal_records(&mut self) {
        // The book is moved out so that the closures can borrow the rest of the state.
        let mut book = std::mem::take(&mut self.proposals);
        book.drop_old(|proposal| {
            self.plan_lacks_receipt(proposal) || self.end_of_late_change(proposal).is_some()
        });
        // Under rules 4, a disabled key stays disabled even if its proposer is removed and added again.
        book.proposers.retain(|key, record| {
            self.genesis.governance.proposer_by_key(*key).is_some()
                || (self.genesis.rules.guards_proposal_requests() && !record.disabled_by.is_empty())
        });
        self.proposals = book;
    }

    /// Ends a proposal to pause a target for a limited time (a hold) if the agent found the target already
    /// paused, because the resume after the hold would undo someone else's pause. Revives the proposal if
    /// another agent's receipt then shows that the pause was this plan's after all (FOLD-Q7).
    fn leave_manual_pause(&mut self, receipt: &Receipt, changes: &mut Vec<FoldChange>) {
        let now = self.now().unwrap_or_default();
        let provenance =
            self.genesis.target_index(&receipt.target).and_then(|index| self.targets.provenance(index));
        let is_plan_current = self.newest_seq(&receipt.target) == Some(receipt.seq)
            && provenance.is_some_and(|known| known.obsolete.is_none());
        let may_revive = self.genesis.rules.restores_every_hold() && is_plan_current;
        let found_paused = receipt.outcome == (ReceiptOutcome::Noop {});
        let has_paused = receipt.outcome == (ReceiptOutcome::Applied {});

        for proposal in self.proposals.by_target.get_mut(&receipt.target).into_iter().flatten() {
            if proposal.plan != Some((receipt.seq, receipt.plan)) {
                continue;
            }
            if found_paused && is_unapplied_timed_pause(proposal) {
                proposal.state = ProposalState::Ended { why: ALREADY_PAUSED.to_owned() };
                proposal.updated_ms = now;
                changes.push(proposal_change(proposal));
            } else if has_paused && may_revive && has_ended_as_already_paused(proposal) {
                // Another agent made the pause for this plan, so follow the plan again and start its hold.
                proposal.state = ProposalState::Planned;
            }
        }
    }

    fn plan_lacks_receipt(&self, proposal: &Proposal) -> bool {
        let plan = self
            .genesis
            .target_index(&proposal.change.target)
            .and_then(|index| self.plan_without_receipt(index));
        plan.is_some_and(|plan| plan.document().policy == proposal.id)
    }

    /// Moves each of the target's proposals to the state that it should have now, and appends the resulting
    /// changes.
    fn advance_proposals(&mut self, target: &TargetId, changes: &mut Vec<FoldChange>) {
        for position in 0..self.proposals.by_target.get(target).map_or(0, Vec::len) {
            let before = &self.proposals.by_target[target][position];
            let Some(mut after) = self.advance(before) else { continue };
            if after == *before {
                continue;
            }
            let is_cancelled = before.state == ProposalState::Planned
                && matches!(after.state, ProposalState::Refused { .. });
            // Report only a move to another state, not a change of its details.
            if std::mem::discriminant(&before.state) != std::mem::discriminant(&after.state) {
                after.updated_ms = self.now().unwrap_or_default();
                changes.push(proposal_change(&after));
            }
            if is_cancelled
                && self.plan_lacks_receipt(&after)
                && let Some(index) = self.genesis.target_index(target)
            {
                // FOLD-Q6: agents must no longer apply the plan of a refused proposal.
                self.hold_plan(index);
                self.targets.invalidate_changing_targets();
                self.renew_head(index / SHARD_TARGETS, changes);
            }
            if let Some(stored) = self.proposals.find_mut(target, after.id) {
                *stored = after;
            }
        }
    }

    /// Returns the proposal as it should be now, or `None` if it stays as it is.
    fn advance(&self, proposal: &Proposal) -> Option<Proposal> {
        // `facts` is an error if the target was removed.
        let facts = self.target_facts(&proposal.change.target);
        // An arm that changes only the state yields it. One that may change other fields returns the whole
        // proposal.
        let state = match (&proposal.state, &facts) {
            (ProposalState::Waiting | ProposalState::Approved, _) => {
                match facts.and_then(|facts| self.recheck_open(proposal, &facts)) {
                    Ok(updated) => return Some(updated),
                    Err(refusal) => ProposalState::Refused { why: refusal.to_string() },
                }
            }
            (ProposalState::Planned, Err(gone)) => ProposalState::Refused { why: gone.to_string() },
            (ProposalState::Holding { .. } | ProposalState::Restoring { .. }, Err(gone)) => {
                ProposalState::Ended { why: gone.to_string() }
            }
            // FOLD-Q6: a late receipt may show that a refused proposal's plan was applied after all.
            (ProposalState::Planned | ProposalState::Refused { .. }, Ok(facts)) => {
                self.follow_plan(proposal, facts)?
            }
            (ProposalState::Holding { .. } | ProposalState::Restoring { .. }, Ok(facts)) => {
                self.follow_hold(proposal, facts)?
            }
            // The plan is no longer being evaluated, so no result will arrive.
            (ProposalState::Applied, _)
                if proposal.awaits_evaluation() && !self.is_being_evaluated(proposal) =>
            {
                return Some(Proposal {
                    effect: Some(PlanEffect::Inconclusive.as_str().to_owned()),
                    ..proposal.clone()
                });
            }
            (
                ProposalState::Shadow
                | ProposalState::Applied
                | ProposalState::Restored
                | ProposalState::Ended { .. }
                | ProposalState::Refused { .. },
                _,
            ) => return None,
        };
        Some(Proposal { state, ..proposal.clone() })
    }

    /// Returns whether a proposal's change is still in force after its time.
    #[doc(hidden)]
    #[must_use]
    pub fn has_outlasted_its_hold(&self, proposal: &Proposal) -> bool {
        matches!(proposal.state, ProposalState::Restoring { .. })
            || self.end_of_late_change(proposal).is_some_and(|end| self.now() >= Some(end))
    }

    /// Returns when a refused proposal's time limit (its hold) would end, if its change is in force all the
    /// same. That happens if the engine commits a write after the agent's request has failed. Nothing rolls
    /// such a change back, because a person may have made it instead.
    fn end_of_late_change(&self, proposal: &Proposal) -> Option<UnixMillis> {
        if !self.genesis.rules.restores_every_hold() {
            return None;
        }
        let hold = proposal.change.hold?;
        // The digest identifies the proposal's plan, so its sequence number is not needed.
        let (_, own_plan) = proposal.plan?;
        let plan = self.newest_plan(&proposal.change.target)?;
        let facts = self.target_facts(&proposal.change.target).ok()?;
        let changed_at = facts.blockers.changed_by_hand?;
        // A late write looks like a manual change to the proposed state while the plan was valid.
        let is_its_change = matches!(proposal.state, ProposalState::Refused { .. })
            && plan.digest() == own_plan
            && facts.state.state == proposal.change.to
            && (plan.document().issued_at..=plan.document().expires_at).contains(&changed_at);
        is_its_change.then(|| changed_at.plus(hold))
    }

    fn is_being_evaluated(&self, proposal: &Proposal) -> bool {
        let index = self.genesis.target_index(&proposal.change.target);
        index
            .zip(proposal.plan)
            .is_some_and(|(index, (_, plan))| self.targets.is_being_evaluated(index, plan))
    }

    /// Checks that the author may still make this change. Returns the author's grant (the limits of a
    /// proposer), or `None` if the author is an operator.
    fn recheck_rights(
        &self,
        proposal: &Proposal,
        facts: &TargetFacts<'_>,
    ) -> Result<Option<&Proposer>, ProposalRefusal> {
        let (author, grant) = self.find_author(proposal.author.keyid, &facts.target.id)?;
        facts.check_change(&proposal.change, grant)?;
        let is_shadow = facts.target.mode == PolicyMode::Shadow
            || grant.is_some_and(|grant| grant.mode == PolicyMode::Shadow);
        // The author's name and owner, and the finding that applies, must be the same as at submission.
        if is_shadow
            || author != proposal.author
            || self.resolve_finding(&proposal.change, grant)? != proposal.change.finding
        {
            return Err(ProposalRefusal::new(
                "author",
                "the configuration of its author or its target has changed",
            ));
        }
        Ok(grant)
    }

    /// Checks an open proposal again, because its author, its grant or its target may have changed (FOLD-Q4).
    /// Returns the proposal with its approvals updated.
    fn recheck_open(
        &self,
        proposal: &Proposal,
        facts: &TargetFacts<'_>,
    ) -> Result<Proposal, ProposalRefusal> {
        let grant = self.recheck_rights(proposal, facts)?;
        if facts.now > proposal.deadline_ms {
            let skip_blast_radius = None;
            let why = if let Some(missing) = proposal.missing_approvals() {
                format!("it lacked {missing}")
            } else if let Err(delay) = self.check_timing(proposal, skip_blast_radius) {
                delay.why
            } else {
                "no plan was certified".to_owned()
            };
            return Err(ProposalRefusal::new("expired", format!("it expired, because {why}")));
        }
        let mut updated = proposal.clone();
        self.update_approvals(&mut updated, grant, facts.target)?;
        Ok(updated)
    }

    /// Returns the next state of a proposal that has a plan, or `None` if it stays the same: applied or
    /// holding once the plan is applied, and refused once it can no longer be. A late receipt revives a
    /// refused proposal (FOLD-Q6).
    fn follow_plan(&self, proposal: &Proposal, facts: &TargetFacts<'_>) -> Option<ProposalState> {
        // The digest identifies the proposal's plan, so its sequence number is not needed.
        let (_, digest) = proposal.plan?;
        if let Some(plan) = self.applied_plan_of(proposal, digest, facts) {
            let Some(hold) = proposal.change.hold else { return Some(ProposalState::Applied) };
            // The hold starts when the plan was applied, which is at the latest when the plan expired.
            return Some(ProposalState::Holding { until_ms: facts.now.min(plan.expires_at).plus(hold) });
        }
        if proposal.state != ProposalState::Planned {
            return None; // The proposal is already refused.
        }
        self.reason_to_refuse_unapplied(proposal, facts).map(|why| ProposalState::Refused { why })
    }

    /// Returns the proposal's plan, which has this `digest`, if an agent has applied it and it is still in effect.
    fn applied_plan_of(&self, proposal: &Proposal, digest: Digest, facts: &TargetFacts<'_>) -> Option<&Plan> {
        let plan = self.newest_plan(&facts.target.id).filter(|plan| plan.digest() == digest)?.document();
        let last_logged = facts.state.recent_plans.last()?;
        let is_applied = last_logged.applied && last_logged.policy == proposal.label();
        (is_applied && facts.state.state == plan.desired).then_some(plan)
    }

    /// Returns why a proposal whose plan is not applied must be refused, or `None` if it may keep waiting.
    fn reason_to_refuse_unapplied(&self, proposal: &Proposal, facts: &TargetFacts<'_>) -> Option<String> {
        let target = &facts.target.id;
        let has_receipt = !self.plan_lacks_receipt(proposal);
        if has_receipt {
            return Some(format!(
                "the agent could not apply its plan; see `quorate history --target {target}`"
            ));
        }
        if facts.is_stopped {
            return Some("an operator stopped the target".to_owned());
        }
        let controls = self.operations.target(self.genesis.target_index(target)?)?;
        if let Some(withdrawal) = controls.withdrawal() {
            return Some(withdrawal.to_string());
        }
        if !self.may_agent_apply(facts) {
            let freeze = ProposalRefusal::for_freeze(&self.genesis.governance, target, facts.now);
            return Some(
                freeze.map_or_else(|| "no agent applied its plan in time".to_owned(), |refusal| refusal.why),
            );
        }
        self.lost_right(proposal)
    }

    /// Returns why the author of a proposal with a plan may no longer make its change, if that is so.
    pub(super) fn lost_right(&self, proposal: &Proposal) -> Option<String> {
        let facts = self.target_facts(&proposal.change.target).ok()?;
        // The checks refuse a proposal whose target is not in the state `change.from`. But the agent may have
        // just applied this very plan, so run them as if the target were unchanged.
        let state = TargetState { state: proposal.change.from, ..facts.state.clone() };
        let mut blockers = facts.blockers;
        let excuses_own_pause = self.genesis.rules.derives_modes();
        if excuses_own_pause && proposal.change.to == (DesiredState::Paused {}) {
            // The pause may be this plan's own, observed before its receipt.
            blockers.is_paused_by_hand = false;
        }
        let refusal =
            self.recheck_rights(proposal, &TargetFacts { state: &state, blockers, ..facts }).err()?;
        Some(refusal.why)
    }

    /// Returns why a proposal's due rollback has to wait (FOLD-U2).
    #[doc(hidden)]
    #[must_use]
    pub fn restore_obstacle(&self, proposal: &Proposal) -> Option<UndoObstacle> {
        let change = &proposal.change;
        let is_restoring = self.genesis.rules.restores_every_hold()
            && matches!(proposal.state, ProposalState::Restoring { .. });
        if !is_restoring {
            return None;
        }
        let index = self.genesis.target_index(&change.target)?;
        let skip_policy_mode = None; // No policy made the change.
        self.way_back_obstacle(index, skip_policy_mode, change.to, change.from)
    }

    /// Returns why a proposal's change will not be rolled back: the rollback exceeds the target's limits, or
    /// the target is in shadow mode. Returns `None` if it will be, as it always is under rules 4.
    fn reason_not_to_restore(&self, proposal: &Proposal, facts: &TargetFacts<'_>) -> Option<String> {
        let change = &proposal.change;
        if self.genesis.rules.restores_every_hold() {
            return None;
        }
        let proposer_max_step = None;
        if let Err(refusal) = facts.check_bounds((change.to, change.from), proposer_max_step) {
            return Some(refusal.why);
        }
        (facts.target.mode == PolicyMode::Shadow).then(|| "the target is in shadow mode".to_owned())
    }

    /// Returns whether an agent may still apply the target's newest plan, or be about to report that it did.
    fn may_agent_apply(&self, facts: &TargetFacts<'_>) -> bool {
        let controls =
            self.genesis.target_index(&facts.target.id).and_then(|index| self.operations.target(index));
        let expiry = self.newest_plan(&facts.target.id).map(|plan| plan.document().expires_at);
        controls.is_some_and(TargetControls::is_plan_released)
            && expiry.is_some_and(|expiry| facts.now <= expiry.plus(self.genesis.parameters.stale_after))
    }

    /// Returns whether the proposal's pause may have been rolled back in blocks that were lost with a quorum.
    /// If so, a person may have paused the target since, and that pause must not be undone (FOLD-N12).
    fn may_have_lost_its_rollback(&self, proposal: &Proposal) -> bool {
        let controls = self
            .genesis
            .target_index(&proposal.change.target)
            .and_then(|index| self.operations.target(index));
        // The recovery from a lost quorum stops every target, with the key zero in place of an operator's.
        let is_stopped_by_recovery =
            |controls: &TargetControls| controls.stops().any(|(key, _)| key == KeyId::ZERO);
        // Rules 1 to 3 do not check for this case.
        self.genesis.rules.restores_every_hold()
            && proposal.change.to == DesiredState::Paused {}
            && controls.is_some_and(is_stopped_by_recovery)
    }

    /// Returns the next state of a proposal whose change lasts only for a limited time (a hold), or `None` if
    /// it stays the same (FOLD-Q7). When the hold ends, a rollback to the earlier state becomes due, and is
    /// retried if it fails. A rollback that is `NEVER_DUE` waits for an operator.
    fn follow_hold(&self, proposal: &Proposal, facts: &TargetFacts<'_>) -> Option<ProposalState> {
        let change = &proposal.change;
        let now = facts.now;

        // Any plan after the proposal's own is its rollback.
        let has_restoring_plan =
            proposal.plan.is_none_or(|(_, own_plan)| own_plan != facts.state.newest_plan);
        if facts.state.state == change.from && has_restoring_plan {
            return Some(ProposalState::Restored);
        }
        if facts.state.state != change.to {
            return Some(ProposalState::Ended {
                why: format!("someone changed the target to {}", facts.state.state),
            });
        }
        if let ProposalState::Holding { until_ms } = proposal.state {
            // After a recovery, the present pause may be a person's, so only an operator may end it.
            let due_ms = Some(if self.may_have_lost_its_rollback(proposal) { NEVER_DUE } else { now });
            return (now >= until_ms).then_some(ProposalState::Restoring { due_ms, failures: 0 });
        }
        let ProposalState::Restoring { due_ms, failures } = proposal.state else { return None };
        self.follow_rollback(proposal, facts, due_ms, failures)
    }

    /// Returns the next state of a proposal whose hold has ended, or `None` if it stays the same. `due_ms` is when
    /// its rollback is due, or `None` once that has a plan. `failures` counts the rollbacks that have failed.
    fn follow_rollback(
        &self,
        proposal: &Proposal,
        facts: &TargetFacts<'_>,
        due_ms: Option<UnixMillis>,
        failures: u32,
    ) -> Option<ProposalState> {
        if let Some(why) = self.reason_not_to_restore(proposal, facts) {
            return Some(ProposalState::Ended { why });
        }
        if self.may_have_lost_its_rollback(proposal) {
            // Leave the rollback to an operator.
            return Some(ProposalState::Restoring { due_ms: Some(NEVER_DUE), failures });
        }
        if due_ms.is_some() {
            return None; // The rollback is scheduled, and has no plan yet.
        }
        if !self.plan_lacks_receipt(proposal) {
            return Some(self.state_after_failed_rollback(facts.now, failures));
        }
        if self.may_agent_apply(facts) {
            return None; // Wait for the rollback's receipt.
        }
        // No agent can apply the rollback any more, so plan another.
        Some(ProposalState::Restoring { due_ms: Some(facts.now), failures })
    }

    /// Schedules a retry of a rollback that the agent could not apply. Before rules 4, the attempts are limited.
    fn state_after_failed_rollback(&self, now: UnixMillis, earlier_failures: u32) -> ProposalState {
        let may_retry =
            self.genesis.rules.restores_every_hold() || earlier_failures + 1 < MAX_RESTORE_FAILURES;
        if !may_retry {
            return ProposalState::Ended {
                why: format!("the agent could not apply {MAX_RESTORE_FAILURES} restoring plans"),
            };
        }
        let due_ms = Some(now.plus(self.genesis.governance.proposals.verify_within));
        ProposalState::Restoring { due_ms, failures: earlier_failures.saturating_add(1) }
    }

    /// Records the effect of a proposal that names a finding, and undoes one that did not help (FOLD-Q8).
    fn record_proposal_effect(
        &mut self,
        target: &TargetId,
        plan: Digest,
        effect: PlanEffect,
        changes: &mut Vec<FoldChange>,
    ) {
        let now = self.now();
        let Some(proposals) = self.proposals.by_target.get_mut(target) else { return };
        let evaluated = proposals.iter_mut().find(|proposal| {
            proposal.plan.is_some_and(|(_, digest)| digest == plan) && proposal.change.finding.is_some()
        });
        let Some(proposal) = evaluated else { return };
        let is_in_force = matches!(proposal.state, ProposalState::Applied | ProposalState::Holding { .. });
        if effect == PlanEffect::Worse && is_in_force && !stays_if_worse(&proposal.change, &self.genesis) {
            proposal.state = ProposalState::Restoring { due_ms: now, failures: 0 };
            changes.push(proposal_change(proposal));
        }
        let id = proposal.id;
        self.set_proposal_effect(target, id, effect.as_str());
    }

    /// Stores a proposal's effect, and counts it in its proposer's record.
    fn set_proposal_effect(&mut self, target: &TargetId, id: Digest, effect: &str) {
        let Some(proposal) = self.proposals.find_mut(target, id) else { return };
        proposal.effect = Some(effect.to_owned());
        proposal.baseline = Vec::new();
        let author = proposal.author.keyid;
        if let Some(record) = self.proposals.proposers.get_mut(&author) {
            let count = record.effects.entry(effect.to_owned()).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// Records how the finding of a proposal in shadow mode developed without the change (FOLD-Q8).
    fn evaluate_shadow_proposals(&mut self, closed: &MergedWindow) {
        let genesis = &self.genesis;
        let end = closed.window.end_time(genesis.parameters.window);
        let due = self.proposals.iter().filter(|proposal| {
            proposal.state == ProposalState::Shadow
                && proposal.awaits_evaluation()
                && end >= proposal.submitted_ms.plus(genesis.governance.proposals.verify_within)
        });
        let mut outcomes = Vec::new();
        for proposal in due {
            let outcome = self.outcome_without_change(proposal, closed).unwrap_or(AdviceOutcome::Unknown);
            outcomes.push((proposal.change.target.clone(), proposal.id, outcome));
        }
        for (target, id, outcome) in outcomes {
            self.set_proposal_effect(&target, id, outcome.as_str());
        }
    }

    /// Compares the symptom that a proposal in shadow mode names with its values when the proposal was submitted.
    /// Returns `None` if it names none, or if the target has changed since.
    fn outcome_without_change(&self, proposal: &Proposal, closed: &MergedWindow) -> Option<AdviceOutcome> {
        let Proposal { change, baseline, submitted_ms, .. } = proposal;
        let genesis = &self.genesis;
        let state = self.target(genesis.target_index(&change.target)?)?;
        let is_untouched =
            state.state == change.from && state.recent_plans.iter().all(|plan| plan.at < *submitted_ms);
        // Any change to the target hides how the finding would have developed without one.
        if !is_untouched {
            return None;
        }
        let policy = genesis.policy_index(change.finding.as_ref()?)?;
        Some(AdviceOutcome::from(compare_symptom(closed, genesis, policy, baseline)))
    }
}

/// Returns whether the proposal asks for a pause of limited duration, and no agent has applied its plan yet.
fn is_unapplied_timed_pause(proposal: &Proposal) -> bool {
    let is_timed_pause = proposal.change.to == (DesiredState::Paused {}) && proposal.change.hold.is_some();
    is_timed_pause && matches!(proposal.state, ProposalState::Planned | ProposalState::Refused { .. })
}

fn has_ended_as_already_paused(proposal: &Proposal) -> bool {
    matches!(&proposal.state, ProposalState::Ended { why } if why == ALREADY_PAUSED)
}

/// Returns whether a change is a pause or adds capacity. As with policies, undoing those would add to the harm.
fn stays_if_worse(change: &ProposedChange, genesis: &Genesis) -> bool {
    let policy = change.finding.as_ref().and_then(|name| genesis.policy(name));
    let adds_capacity = change.to.numeric_value() > change.from.numeric_value()
        && policy
            .zip(genesis.target(&change.target))
            .is_some_and(|(policy, target)| policy.regards_as_capacity(&target.kind));
    change.to == DesiredState::Paused {} || (adds_capacity && genesis.rules.keeps_added_capacity())
}

/// Returns whether the planner should derive a plan from the proposal.
fn is_due(proposal: &Proposal, now: UnixMillis) -> bool {
    proposal.state == ProposalState::Approved
        || matches!(proposal.state, ProposalState::Restoring { due_ms: Some(due), .. } if due <= now)
}
