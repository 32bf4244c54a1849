//! Applies the rules on observed states (FOLD-S2 to FOLD-S10) to all targets.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use super::TargetTable;
use crate::{
    fold::{
        claim::AgentReportedState,
        operations::OperatorState,
        provenance::Provenance,
        record::observations::ManualChange,
        sliding_counts::SlidingCounts,
        tracking::{ObservationTime, TargetTrackingState, TargetView},
    },
    log::change::{FoldChange, TargetUpdate},
    windows::restraints::{PlanningBlockers, ProposalInputs, TargetBlockers, TemplateHalt},
};
use quorate_documents::{
    genesis::{ChangingTargets, Genesis, PLAN_HISTORY_RETENTION, Template},
    plan::PlanReason,
    policy::Policy,
    receipt::Receipt,
    state_report::TargetObservation,
};
use quorate_types::{Digest, TargetId, UnixMillis};

fn build_target_update(target: &TargetId, fact: TargetUpdate) -> FoldChange {
    FoldChange::Target { target: target.clone(), fact: Box::new(fact) }
}

impl TargetTable {
    /// Encodes the parts of the state that exist only under rules 3: each target's observations and manual
    /// changes, and the recent failures of policy templates.
    pub(in crate::fold) fn write_tracking<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.records.iter().try_for_each(|record| record.tracking.serialize(writer))?;
        self.setbacks.serialize(writer)
    }

    /// Decodes the targets' observations and manual changes, and the recent failures of policy templates, as
    /// encoded by [`Self::write_tracking`].
    pub(in crate::fold) fn read_tracking<R: io::Read>(&mut self, reader: &mut R) -> io::Result<()> {
        for record in &mut self.records {
            record.tracking = TargetTrackingState::deserialize_reader(reader)?;
        }
        self.setbacks = BorshDeserialize::deserialize_reader(reader)?;
        Ok(())
    }

    pub(in crate::fold) fn write_provenance<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.records
            .iter()
            .flat_map(|record| &record.provenance)
            .try_for_each(|known| known.serialize(writer))
    }

    /// Decodes the origin of each target's state, as encoded by [`Self::write_provenance`].
    pub(in crate::fold) fn read_provenance<R: io::Read>(&mut self, reader: &mut R) -> io::Result<()> {
        for record in &mut self.records {
            let provenance = Provenance::deserialize_reader(reader)?;
            if !provenance.is_within_limits() {
                return Err(io::ErrorKind::InvalidData.into());
            }
            record.provenance = Some(provenance);
        }
        Ok(())
    }

    /// Returns the record of which plans may be in force on the target at this index, and who paused it.
    /// Returns `None` under rules 1 to 3, which keep no such record, or if the index is out of range.
    pub(in crate::fold) fn provenance(&self, index: usize) -> Option<&Provenance> {
        self.records.get(index)?.provenance.as_ref()
    }

    pub(in crate::fold) fn set_provenance(&mut self, index: usize, provenance: Provenance) {
        self.records[index].provenance = Some(provenance);
    }

    pub(in crate::fold) fn provenance_mut(&mut self, index: usize) -> Option<&mut Provenance> {
        self.records.get_mut(index)?.provenance.as_mut()
    }

    pub(in crate::fold) fn doubt_running_states(&mut self) {
        self.records.iter_mut().for_each(super::TargetRecord::doubt_running_state);
    }

    pub(in crate::fold) fn belief(&self, index: usize) -> Option<TargetView> {
        self.records.get(index).map(super::TargetRecord::belief)
    }

    pub(in crate::fold) fn is_withdrawn(&self, index: usize) -> bool {
        self.records.get(index).is_some_and(|record| record.tracking.withdrawal.is_some())
    }

    pub(in crate::fold) const fn halts(&self) -> &BTreeMap<String, TemplateHalt> {
        &self.setbacks.halts
    }

    /// Applies an agent's observation of one target's state. `report` is the digest of the agent's report
    /// that contains the observation (FOLD-S2). Returns `None` if the observation adds nothing new.
    pub(in crate::fold) fn observe(
        &mut self,
        index: usize,
        observation: &TargetObservation,
        report: Digest,
        genesis: &Genesis,
        now: UnixMillis,
    ) -> Option<FoldChange> {
        let (record, target) = self.records.get_mut(index).zip(genesis.targets.get(index))?;
        if !record.belief().would_change_state(&target.kind, observation) {
            return None;
        }
        let before = record.state.state;
        let (update, undone_policy) = record.track_observation(
            observation,
            ObservationTime::new(now, observation.at, genesis),
            genesis,
        );
        if record.state.state != before {
            // FOLD-D2: from now on, the metrics are compared with the newly reported state.
            record.claim = Some(AgentReportedState::new(observation.seq, report));
        }

        // FOLD-S9: a plan that was undone by hand counts towards halting its template.
        if let Some(policy) = undone_policy {
            self.setbacks.record_failure(&policy, &target.id, now, genesis);
        }
        Some(build_target_update(&target.id, update))
    }

    /// Treats a receipt as an observation (FOLD-S2). Call it before [`Self::log_receipt`], and only for a
    /// receipt with the newest counter of its key. Returns the manual change that the receipt reveals, if
    /// any.
    pub(in crate::fold) fn observe_receipt(
        &mut self,
        index: usize,
        receipt: &Receipt,
        genesis: &Genesis,
        now: UnixMillis,
    ) -> Option<FoldChange> {
        // A receipt for an older plan than the last reported one describes a past state.
        let record = self.records.get_mut(index).filter(|record| receipt.seq >= record.reported)?;
        let ManualChange { fact, setback_for } =
            record.track_receipt(receipt, ObservationTime::new(now, receipt.at, genesis), genesis)?;
        // FOLD-S9: a plan that was undone by hand counts towards halting its template.
        if let Some(policy) = setback_for {
            self.setbacks.record_failure(&policy, &receipt.target, now, genesis);
        }
        Some(build_target_update(&receipt.target, fact))
    }

    /// Withdraws the plans that have had no receipt for too long (FOLD-S7). Returns the index of each
    /// affected target, with the state change that records the withdrawal.
    pub(in crate::fold) fn withdraw_unanswered(
        &mut self,
        genesis: &Genesis,
        operations: &OperatorState,
        now: UnixMillis,
    ) -> Vec<(usize, FoldChange)> {
        // Only the configured limits are needed here, not the targets that are changing.
        let limits = LazyCell::new(|| ChangingTargets::new(genesis, []));
        let mut withdrawn = Vec::new();
        for (index, target) in genesis.present_targets() {
            let Some(record) = self.records.get_mut(index) else { continue };
            let is_proposal = || record.newest_plan_has_reason(PlanReason::Proposal);
            // Whether any policy's `changing_at_once` applies to this target's unanswered plan.
            let is_limited =
                record.newest_plan_lacks_receipt() && limits.has_target_limit(genesis, index, is_proposal());
            if record.track_unanswered(operations.target(index), is_limited, now, genesis) {
                let update = TargetUpdate::PlanWithdrawn(record.state.newest_seq);
                withdrawn.push((index, build_target_update(&target.id, update)));
            }
        }
        withdrawn
    }

    /// Halts the templates whose plans failed or were undone on too many targets (FOLD-S9).
    pub(in crate::fold) fn halt_templates(&mut self, genesis: &Genesis, now: UnixMillis) -> Vec<FoldChange> {
        // Counts the targets of one pattern, or of none, to which a template's plans were applied in the last
        // hour. The template's failures are measured against that number.
        let count_changed_targets = |template: &Template, pattern: Option<&str>| {
            let instances = genesis.policies[template.places.clone()].iter().zip(&template.targets);
            let has_changed = |(policy, index): &(&Policy, &usize)| {
                let mut plans = self.records[**index].state.recent_plans.iter();
                plans.any(|plan| {
                    plan.applied && plan.policy == policy.name && now.since(plan.at) < PLAN_HISTORY_RETENTION
                })
            };
            instances
                .filter(has_changed)
                .filter(|(_, index)| genesis.targets[**index].pattern() == pattern)
                .count()
        };
        let halted = self.setbacks.halt_failing_templates(now, genesis, count_changed_targets).into_iter();
        halted
            .map(|(template, target)| build_target_update(&target, TargetUpdate::HaltedTemplate(template)))
            .collect()
    }

    /// Restarts the policy templates that were halted because of `target`, after an operator resumes it
    /// (FOLD-S10).
    pub(in crate::fold) fn clear_halts(&mut self, target: &TargetId) {
        self.setbacks.resume(target);
    }

    /// Drops outdated records of failed plans and halted policy templates after the policies or targets
    /// change (FOLD-S10). `before` holds the previous policies, as declared.
    pub(in crate::fold) fn update_halts(&mut self, before: &[Policy], genesis: &Genesis) {
        self.setbacks.remove_outdated(before, genesis);
    }

    /// Returns the indexes of the targets that can be resumed without being stopped first (FOLD-S10).
    pub(in crate::fold) fn resumable(&self, genesis: &Genesis) -> BTreeSet<usize> {
        let own = self.records.iter().enumerate().filter(|(_, record)| record.tracking.needs_resume());
        let named = self.setbacks.halts.values().flat_map(|halt| &halt.targets);
        own.map(|(index, _)| index).chain(named.filter_map(|target| genesis.target_index(target))).collect()
    }

    /// Returns whether the target at index `index` gets no plans because it is in backoff, or because its
    /// plans were repeatedly undone by hand (FOLD-S10).
    pub(in crate::fold) fn needs_resume(&self, index: usize) -> bool {
        self.records.get(index).is_some_and(|record| record.tracking.needs_resume())
    }

    /// Returns the conditions that restrict planning: manual changes and backoffs of individual targets,
    /// halted policy templates, and policies whose triggering events were already handled.
    pub(in crate::fold) fn restraints(&self, genesis: &Genesis, counts: &SlidingCounts) -> PlanningBlockers {
        if !genesis.rules.observes_targets() {
            // Rules 1 and 2 have none of these restrictions.
            return PlanningBlockers::default();
        }
        let tracked = genesis.present_targets().filter_map(|(index, target)| {
            let restraints = self.records.get(index)?.restraints();
            (restraints != TargetBlockers::default()).then(|| (target.id.clone(), restraints))
        });
        // FOLD-S6: events count as handled up to the policy's last applied plan or the last manual change.
        let answered_until = |policy: &Policy| {
            let tracking =
                &self.records.get(genesis.target_index(&policy.action.as_ref()?.target)?)?.tracking;
            tracking.answered.get(&policy.name).copied().max(tracking.restraints.changed_by_hand)
        };
        // The empty fields depend on more than the targets, so the callers fill them in.
        PlanningBlockers {
            targets: tracked.collect(),
            halts: self.setbacks.halts.clone(),
            proposals: ProposalInputs::default(),
            floors: BTreeMap::new(),
            pauses: BTreeMap::new(),
            minimums: BTreeMap::new(),
            answered: counts.policies_with_handled_events(genesis, answered_until).collect(),
        }
    }
}
