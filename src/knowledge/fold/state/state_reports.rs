//! Applies agents' state reports, and handles plan withdrawals, halts of policy templates, and changes to the
//! owners, agent keys and labels of targets (rules FOLD-S1 to FOLD-S10, FOLD-H4).

use std::collections::{BTreeMap, BTreeSet};

use super::ReplicatedState;
use crate::{
    fold::{target_controls::TargetControls, tracking::TargetView},
    log::{change::FoldChange, refusal::ReceiptRefusal},
    windows::restraints::TemplateHalt,
};
use quorate_documents::{
    head::SHARD_TARGETS,
    receipt::Receipt,
    state_report::{STATE_REPORT_LIFETIME, VerifiedStateReport},
};
use quorate_types::{Digest, TargetId, UnixMillis};

impl ReplicatedState {
    /// Returns the cluster's current view of the target at this index.
    #[must_use]
    pub fn target_view(&self, index: usize) -> Option<TargetView> {
        self.targets.belief(index)
    }

    /// Returns the policy templates that were halted because their plans failed or were undone, by name.
    #[must_use]
    pub const fn halted_templates(&self) -> &BTreeMap<String, TemplateHalt> {
        self.targets.halts()
    }

    /// Verifies an agent's state report and applies its observations (FOLD-S1).
    pub(super) fn apply_state_report(&mut self, envelope: &[u8], changes: &mut Vec<FoldChange>) {
        let controls = |target: &TargetId| self.operations.target(self.genesis.target_index(target)?);
        let agents = |target: &TargetId| controls(target).map(TargetControls::bound_agent_keys);
        let refused =
            |why: String| FoldChange::ReceiptRefused { target: None, why: ReceiptRefusal::NotVerified(why) };
        let verified = match VerifiedStateReport::verify(envelope, agents, self.committee.cluster()) {
            Ok(verified) => verified,
            Err(error) => return changes.push(refused(format!("invalid state report: {error}"))),
        };
        let Some(now) = self.agreed.now() else { return };
        if now.since(verified.report().at) > STATE_REPORT_LIFETIME {
            return changes.push(refused("a state report has expired".to_owned()));
        }
        let digest = Digest::of(verified.envelope().unverified_body());
        for (target, observation) in &verified.report().targets {
            // One report can cover many targets, but counts only for those to which its key is bound.
            let is_bound = |index: &usize| {
                self.operations.target(*index).is_some_and(|controls| controls.is_bound(verified.signer()))
            };
            if let Some(index) = self.genesis.target_index(target).filter(is_bound) {
                changes.extend(self.targets.observe(index, observation, digest, &self.genesis, now));
                self.update_resumable_flag(index);
            }
        }
    }

    /// Applies the state that a receipt reports as an observation of the target (FOLD-S2).
    pub(super) fn observe_receipt(&mut self, index: usize, receipt: &Receipt) -> Option<FoldChange> {
        if !self.genesis.rules.observes_targets() {
            return None;
        }
        let now = self.agreed.now()?;
        let fact = self.targets.observe_receipt(index, receipt, &self.genesis, now);
        self.update_resumable_flag(index);
        fact
    }

    /// Withdraws plans that have had no receipt for too long, and halts failing policy templates, after a
    /// window has closed (FOLD-S7, FOLD-S9).
    pub(super) fn withdraw_plans_and_halt_templates(
        &mut self,
        now: UnixMillis,
        changes: &mut Vec<FoldChange>,
    ) {
        if !self.genesis.rules.withdraws_unanswered_plans() {
            return;
        }
        let withdrawn = self.targets.withdraw_unanswered(&self.genesis, &self.operations, now);
        for (index, _) in &withdrawn {
            self.hold_plan(*index);
        }
        let shards: BTreeSet<usize> = withdrawn.iter().map(|(index, _)| index / SHARD_TARGETS).collect();
        changes.extend(withdrawn.into_iter().map(|(_, change)| change));
        for shard in shards {
            self.renew_head(shard, changes);
        }
        changes.extend(self.targets.halt_templates(&self.genesis, now));
        // New backoffs and halts change which targets an operator may resume.
        self.operations.resumable = self.targets.resumable(&self.genesis);
    }

    /// Clears the recorded failures of the targets at these indexes, and restarts the policy templates that
    /// those failures halted, after an operator has resumed the targets (FOLD-E6, FOLD-S10).
    pub(super) fn resume_targets(&mut self, indices: &BTreeSet<usize>) {
        for index in indices {
            self.targets.clear_failures_on_resume(*index, self.genesis.rules);
            self.targets.clear_halts(&self.genesis.targets[*index].id);
        }
        self.operations.resumable = self.targets.resumable(&self.genesis);
    }

    /// Recomputes whether an operator may resume the target at this index although it is not stopped, for
    /// example because it is in backoff (FOLD-S10).
    pub(super) fn update_resumable_flag(&mut self, index: usize) {
        let is_listed_in_halt = || {
            self.halted_templates()
                .values()
                .any(|halt| halt.targets.contains(&self.genesis.targets[index].id))
        };
        if self.targets.needs_resume(index) || is_listed_in_halt() {
            self.operations.resumable.insert(index);
        } else {
            self.operations.resumable.remove(&index);
        }
    }

    /// Invalidates each shard's roster (its targets' owners, agent keys and labels) after policies, targets,
    /// timing parameters or agent keys have changed. Under rules 3, also starts a new head for every shard
    /// (FOLD-H4).
    pub(super) fn refresh_shard_metadata(&mut self, changes: &mut Vec<FoldChange>) {
        let shards = self.targets.invalidate_metadata_digests();
        if self.genesis.rules.heads_carry_rosters() {
            self.operations.resumable = self.targets.resumable(&self.genesis);
            for shard in shards {
                self.renew_head(shard, changes);
            }
        }
    }
}
