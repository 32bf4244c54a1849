//! Verifies an operator's request, passes it to the operator state, and applies its effects to the rest of the
//! replicated state (rules FOLD-O1, FOLD-O9, FOLD-G4 to FOLD-G6).

use std::collections::BTreeSet;

use super::{ReplicatedState, recent_values_lookup};
use crate::{
    fold::{
        epoch_context::EpochContext,
        operations::{RequestEffects, check_supported_by_rules},
        target_controls::TargetControls,
    },
    log::{change::FoldChange, refusal::OperatorRefusal},
    operator_request::{OperatorAction, VerifiedOperatorRequest},
    proposal::Proposal,
};
use quorate_documents::head::SHARD_TARGETS;
use quorate_types::CycleNumber;

impl ReplicatedState {
    /// Verifies a request's signature, and checks that the current rules define it (FOLD-O1).
    pub(super) fn verify_request(&self, envelope: &[u8]) -> Result<VerifiedOperatorRequest, OperatorRefusal> {
        let cluster = self.committee.cluster();
        let epoch = self.committee.epoch();
        let rules = self.genesis.rules;
        let signers = (&self.operators, &self.genesis.governance);
        let verified =
            VerifiedOperatorRequest::verify_with_proposers(rules, envelope, signers, cluster, epoch);
        let verified = verified.map_err(|error| OperatorRefusal::NotVerified(error.to_string()))?;
        check_supported_by_rules(&verified, rules)?;
        Ok(verified)
    }

    /// Checks a vote on conduct or a request about a proposal, which depend on more than [`OperatorState`].
    /// Returns the new or changed proposal, if any. Every other request passes.
    ///
    /// [`OperatorState`]: crate::fold::operations::OperatorState
    fn decide_request(
        &self,
        request: &VerifiedOperatorRequest,
        parties: EpochContext<'_>,
    ) -> Result<Option<Proposal>, OperatorRefusal> {
        if let OperatorAction::Conduct { motion } = &request.request().request {
            self.conduct.check_operator_vote(motion, request.operator(), parties).map(|()| None)
        } else if let OperatorAction::Proposal { action } = &request.request().request {
            self.decide_proposal_request(request, action)
                .map_err(|why| OperatorRefusal::Proposal(Box::new(why)))
        } else {
            Ok(None)
        }
    }

    pub(super) fn apply_operator_request(&mut self, envelope: &[u8], changes: &mut Vec<FoldChange>) {
        match self.verify_request(envelope) {
            Ok(request) if self.must_wait(&request) => self.add_waiting_request(&request, changes),
            Ok(request) => self.execute_request(request, changes),
            Err(why) => changes.push(FoldChange::OperatorRequestRefused { request: None, why }),
        }
    }

    /// Applies or refuses a verified request, and appends the resulting changes.
    pub(super) fn execute_request(
        &mut self,
        request: VerifiedOperatorRequest,
        changes: &mut Vec<FoldChange>,
    ) {
        let parties =
            EpochContext { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        let has_plan = |index| self.targets.newest_seq(index).is_some_and(|seq| seq > CycleNumber::ZERO);

        let decided = self.decide_request(&request, parties);
        let now = self.agreed.now();
        // The operator state consumes the request's counter even if the decision is a refusal.
        let verdict = match &decided {
            Ok(_) => Ok(()),
            Err(why) => Err(why.clone()),
        };
        match self.operations.apply_request(&request, parties, verdict, now, self.cycle, has_plan) {
            Ok(effects) => {
                let proposal = decided.ok().flatten();
                self.complete_request(request, effects, proposal, changes);
            }
            Err(why) => {
                let request = Some((request.digest(), request.operator().name.clone()));
                changes.push(FoldChange::OperatorRequestRefused { request, why });
            }
        }
    }

    /// Applies a request that the operator state has accepted to the rest of the state, and appends the
    /// resulting changes. `proposal` is the proposal that the request creates or changes, if any.
    fn complete_request(
        &mut self,
        request: VerifiedOperatorRequest,
        effects: RequestEffects,
        proposal: Option<Proposal>,
        changes: &mut Vec<FoldChange>,
    ) {
        let RequestEffects { target_indexes, adopted } = effects;
        let now = self.agreed.now();
        let updates = self.apply_action_to_other_state(&request, &target_indexes, proposal);
        let changes_keys = matches!(
            request.request().request,
            OperatorAction::BindAgent { .. }
                | OperatorAction::UnbindAgent { .. }
                | OperatorAction::ChangeAgents { .. }
        );

        // FOLD-H1, FOLD-O9: each affected shard gets a new head even if no mode has changed, so that the
        // request's result can name a head that reflects it.
        let shards: BTreeSet<usize> = target_indexes.iter().map(|index| index / SHARD_TARGETS).collect();
        // The changes for the heads are collected apart, because they must follow the request, which needs
        // their numbers.
        let mut heads = Vec::new();
        let head_numbers = shards.iter().filter_map(|shard| self.renew_head(*shard, &mut heads)).collect();
        changes.push(FoldChange::OperatorRequestLogged { request: Box::new(request), heads: head_numbers });
        changes.extend(heads);
        changes.extend(updates);
        for index in target_indexes {
            // FOLD-G4, FOLD-G5: a waiting plan that was rejected or stopped can never be applied.
            if self.operations.target(index).is_some_and(TargetControls::is_approval_denied) {
                changes.extend(self.targets.abandon_plan(index, now, &self.genesis));
            }
        }

        // Heads cover the targets and their agent keys, so a change of either refreshes them.
        if let Some((wanted, requests)) = adopted {
            self.change_policies(wanted.genesis, &requests, changes);
            self.refresh_shard_metadata(changes);
        } else if changes_keys {
            self.remove_outdated_lists();
            self.refresh_shard_metadata(changes);
        }
    }

    /// Applies the part of an accepted request that lies outside the operator state: to conduct, targets or
    /// proposals. Returns the resulting changes. `proposal` is the one that the request creates or changes, if any.
    fn apply_action_to_other_state(
        &mut self,
        request: &VerifiedOperatorRequest,
        target_indexes: &BTreeSet<usize>,
        proposal: Option<Proposal>,
    ) -> Vec<FoldChange> {
        let now = self.agreed.now();
        let mut updates = Vec::new();
        match &request.request().request {
            OperatorAction::Conduct { motion } => {
                let parties = EpochContext {
                    genesis: &self.genesis,
                    operators: &self.operators,
                    committee: &self.committee,
                };
                let facts = self.conduct.record_operator_vote(motion, request, parties, now);
                updates.extend(facts.into_iter().map(FoldChange::from));
            }
            // FOLD-O23: a suspended key's pending vote no longer counts.
            OperatorAction::Suspend { keyid } => self.conduct.drop_operator_vote(*keyid),
            OperatorAction::Resume { .. } => self.resume_targets(target_indexes),
            OperatorAction::Approve { .. } => {
                target_indexes.iter().for_each(|index| self.start_plan_evaluation(*index)); // FOLD-G6
            }
            OperatorAction::Proposal { action } => {
                self.apply_proposal_request(request.operator().into(), action, proposal, &mut updates);
            }
            OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }
            | OperatorAction::Stop { .. }
            | OperatorAction::StopWithDetails { .. }
            | OperatorAction::Reject { .. }
            | OperatorAction::Relearn { .. }
            | OperatorAction::ChangePolicies { .. }
            | OperatorAction::WithdrawPolicies {} => {}
        }
        updates
    }

    /// Starts the period after which the effect of the target's newest plan is evaluated, if the plan now has
    /// all its approvals (FOLD-G6).
    fn start_plan_evaluation(&mut self, index: usize) {
        let may_act = self.operations.target(index).is_some_and(TargetControls::is_plan_released);
        if may_act && let Some(now) = self.agreed.now() {
            self.targets.start_evaluation(index, now, &self.genesis, recent_values_lookup(&self.histories));
        }
    }
}
