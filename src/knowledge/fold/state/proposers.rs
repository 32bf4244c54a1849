//! Disables and enables proposers (rules FOLD-Q9 and FOLD-Q11).

use super::{
    ReplicatedState,
    proposal_requests::{Verdict, refuse},
};
use crate::proposal::{Party, ProposalRefusal};
use quorate_documents::{
    governance::Proposer,
    policy::{Target, matches_glob},
    root::RequestKind,
};
use quorate_types::KeyId;

impl ReplicatedState {
    fn find_proposer(&self, name: &str) -> Verdict<&Proposer> {
        let proposer = self.genesis.governance.proposers.get(name);
        proposer.ok_or_else(|| ProposalRefusal::new("unknown", format!("there is no proposer {name:?}")))
    }

    /// Returns the targets on which the right to control this proposer depends. Rules 3 check none.
    fn guarded_targets(&self, proposer: &Proposer) -> Vec<&Target> {
        let targets = self.genesis.present_targets().map(|(_, target)| target);
        let is_guarded = |target: &&Target| {
            self.genesis.rules.guards_proposal_requests()
                && proposer.targets.iter().any(|pattern| matches_glob(pattern, &target.id))
        };
        targets.filter(is_guarded).collect()
    }

    fn covers_any(&self, operator: KeyId, targets: &[&Target]) -> bool {
        let scope = self.operators.scope_of(operator);
        targets.is_empty() || targets.iter().any(|target| scope.covers(&target.id))
    }

    /// Checks that the proposer exists, and that the operator's scope includes one of its targets.
    pub(super) fn check_may_control(&self, operator: KeyId, name: &str) -> Verdict {
        if self.covers_any(operator, &self.guarded_targets(self.find_proposer(name)?)) {
            return Ok(());
        }
        let scope = self.operators.scope_of(operator);
        refuse("scope", format!("your scope includes no target of proposer {name}; it allows: {scope}"))
    }

    /// Checks that the operator may control the proposer `name`, and that enabling it would lift at least one
    /// operator's request to disable it.
    pub(super) fn check_may_enable(&self, operator: KeyId, name: &str) -> Verdict {
        self.check_may_control(operator, name)?;
        if self.disablers_overruled_by(operator, self.find_proposer(name)?).is_empty() {
            return refuse(
                "not_disabled",
                "you have not disabled this proposer; `quorate proposer list` shows who has, if anyone",
            );
        }
        Ok(())
    }

    /// Returns the keys that have disabled the proposer, and whose requests the operator may undo: its own, and
    /// those that it may take over from operators who can no longer undo them (FOLD-Q9).
    fn disablers_overruled_by(&self, operator: KeyId, proposer: &Proposer) -> Vec<KeyId> {
        let targets = self.guarded_targets(proposer);
        let may_take_over = self.may_take_over(operator, &targets);
        let record = self.proposals.proposer(proposer.key_id());
        let disablers = record.into_iter().flat_map(|record| record.disabled_by.keys().copied());
        let may_undo =
            |by: &KeyId| *by == operator || (may_take_over && !self.can_undo_own_request(*by, &targets));
        disablers.filter(may_undo).collect()
    }

    /// Returns whether the operator may undo another's request to disable a proposer of these targets. It needs
    /// all of them in scope, and must act for the owner of one (FOLD-Q11).
    fn may_take_over(&self, operator: KeyId, targets: &[&Target]) -> bool {
        let scope = self.operators.scope_of(operator);
        let owner = self.operators.find_by_key(operator).map(|operator| &operator.owner);
        let covers_all = targets.iter().all(|target| scope.covers(&target.id));
        let owns_one = targets.iter().any(|target| Some(&target.owner) == owner);
        covers_all && (owns_one || targets.is_empty())
    }

    /// Returns whether the key that disabled a proposer of these targets still has the right to enable it.
    fn can_undo_own_request(&self, key: KeyId, targets: &[&Target]) -> bool {
        let is_active_operator =
            self.operators.find_by_key(key).is_some() && !self.operations.suspended.contains(&key);
        is_active_operator
            && self.operators.scope_of(key).allows(RequestKind::Resume)
            && self.covers_any(key, targets)
    }

    pub(super) fn disable_proposer(&mut self, operator: Party, name: &str) {
        let Ok(key) = self.find_proposer(name).map(Proposer::key_id) else { return };
        self.proposals.proposers.entry(key).or_default().disabled_by.insert(operator.keyid, operator.name);
    }

    pub(super) fn enable_proposer(&mut self, operator: KeyId, name: &str) {
        let Ok(proposer) = self.find_proposer(name) else { return };
        let key = proposer.key_id();
        let overruled = self.disablers_overruled_by(operator, proposer);
        self.proposals.proposers.entry(key).or_default().disabled_by.retain(|by, _| !overruled.contains(by));
    }
}
