//! Applies the rules on observed states (FOLD-S2 to FOLD-S10) to all targets.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::collections::{BTreeMap, BTreeSet};

use super::Targets;
use crate::{
    fold::{
        claim::Claimed,
        operations::Operations,
        record::observing::ManualChange,
        spans::Spans,
        tracking::{Belief, Tracking, When},
    },
    log::change::{Change, TargetFact},
    windows::restraints::{Halt, Restraints, TargetRestraints},
};
use quorate_documents::{
    genesis::{Genesis, REMEMBERED, Template},
    policy::Policy,
    receipt::Receipt,
    state_report::Observation,
};
use quorate_types::{Digest, TargetId, UnixMillis};

fn change(target: &TargetId, fact: TargetFact) -> Change {
    Change::Target { target: target.clone(), fact: Box::new(fact) }
}

impl Targets {
    /// Encodes the tracking state and the template setbacks, which exist only under rules 3.
    pub(in crate::fold) fn write_tracking<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.records.iter().try_for_each(|record| record.tracking.serialize(writer))?;
        self.setbacks.serialize(writer)
    }

    /// Reads what [`Self::write_tracking`] wrote.
    pub(in crate::fold) fn read_tracking<R: io::Read>(&mut self, reader: &mut R) -> io::Result<()> {
        for record in &mut self.records {
            record.tracking = Tracking::deserialize_reader(reader)?;
        }
        self.setbacks = BorshDeserialize::deserialize_reader(reader)?;
        Ok(())
    }

    pub(in crate::fold) fn belief(&self, place: usize) -> Option<Belief> {
        self.records.get(place).map(super::TargetRecord::belief)
    }

    pub(in crate::fold) fn is_withdrawn(&self, place: usize) -> bool {
        self.records.get(place).is_some_and(|record| record.tracking.withdrawal.is_some())
    }

    pub(in crate::fold) const fn halts(&self) -> &BTreeMap<String, Halt> {
        &self.setbacks.halts
    }

    /// Applies one observation from the state report whose digest is `report` (FOLD-S2).
    pub(in crate::fold) fn observe(
        &mut self,
        place: usize,
        (observation, report): (&Observation, Digest),
        genesis: &Genesis,
        now: UnixMillis,
    ) -> Option<Change> {
        let (record, target) = self.records.get_mut(place).zip(genesis.targets.get(place))?;
        if !record.belief().is_news(&target.kind, observation) {
            return None;
        }
        let before = record.state.state;
        let (fact, setback_for) =
            record.track_observation(observation, When::new(now, observation.at, genesis), genesis);
        if record.state.state != before {
            record.claimed = Some(Claimed::new(observation.seq, report)); // FOLD-D2
        }
        if let Some(policy) = setback_for {
            self.setbacks.record(&policy, &target.id, now, genesis);
        }
        Some(change(&target.id, fact))
    }

    /// Treats a receipt as an observation (FOLD-S2). Call it before [`Self::log_receipt`], and only for a
    /// receipt with the newest counter of its key.
    pub(in crate::fold) fn observe_receipt(
        &mut self,
        place: usize,
        receipt: &Receipt,
        genesis: &Genesis,
        now: UnixMillis,
    ) -> Option<Change> {
        let record = self.records.get_mut(place).filter(|record| receipt.seq >= record.reported)?;
        let ManualChange { fact, setback_for } =
            record.track_receipt(receipt, When::new(now, receipt.at, genesis), genesis)?;
        if let Some(policy) = setback_for {
            self.setbacks.record(&policy, &receipt.target, now, genesis);
        }
        Some(change(&receipt.target, fact))
    }

    /// Withdraws the plans that have had no receipt for too long (FOLD-S7). Returns the index of each
    /// affected target with its change.
    pub(in crate::fold) fn withdraw_unanswered(
        &mut self,
        genesis: &Genesis,
        operations: &mut Operations,
        now: UnixMillis,
    ) -> Vec<(usize, Change)> {
        let mut withdrawn = Vec::new();
        for (place, target) in genesis.present_targets() {
            let Some(record) = self.records.get_mut(place) else { continue };
            if record.track_unanswered(operations.target(place), now, genesis) {
                operations.withdraw(place);
                withdrawn
                    .push((place, change(&target.id, TargetFact::PlanWithdrawn(record.state.newest_seq))));
            }
        }
        withdrawn
    }

    /// Halts the templates whose plans failed or were undone on too many targets (FOLD-S9).
    pub(in crate::fold) fn halt_templates(&mut self, genesis: &Genesis, now: UnixMillis) -> Vec<Change> {
        let changed = |template: &Template| {
            let instances = genesis.policies[template.places.clone()].iter().zip(&template.targets);
            let has_changed = |(policy, place): &(&Policy, &usize)| {
                let mut plans = self.records[**place].state.recent_plans.iter();
                plans
                    .any(|plan| plan.applied && plan.policy == policy.name && now.since(plan.at) < REMEMBERED)
            };
            instances.filter(has_changed).count()
        };
        let halted = self.setbacks.halt(now, genesis, changed).into_iter();
        halted.map(|(template, target)| change(&target, TargetFact::HaltedTemplate(template))).collect()
    }

    /// Clears the template halts that name `target`, after an operator resumes it (FOLD-S10).
    pub(in crate::fold) fn end_halts(&mut self, target: &TargetId) {
        self.setbacks.resume(target);
    }

    /// Updates the template halts after the policies or targets change (FOLD-S10). `before` holds the
    /// previous policies, as declared.
    pub(in crate::fold) fn follow_templates(&mut self, before: &[Policy], genesis: &Genesis) {
        self.setbacks.follow(before, genesis);
    }

    /// Returns the indexes of the targets that can be resumed without being stopped first (FOLD-S10).
    pub(in crate::fold) fn resumable(&self, genesis: &Genesis) -> BTreeSet<usize> {
        let own = self.records.iter().enumerate().filter(|(_, record)| record.tracking.needs_resume());
        let named = self.setbacks.halts.values().flat_map(|halt| &halt.targets);
        own.map(|(place, _)| place).chain(named.filter_map(|target| genesis.place(target))).collect()
    }

    /// Returns whether the target at index `place` is in backoff or contested by repeated manual changes
    /// (FOLD-S10).
    pub(in crate::fold) fn needs_resume(&self, place: usize) -> bool {
        self.records.get(place).is_some_and(|record| record.tracking.needs_resume())
    }

    /// Returns the conditions that restrict planning: per-target restraints, halted templates, and events
    /// that were already handled.
    pub(in crate::fold) fn restraints(&self, genesis: &Genesis, spans: &Spans) -> Restraints {
        if !genesis.rules.observes_targets() {
            return Restraints::default();
        }
        let tracked = genesis.present_targets().filter_map(|(place, target)| {
            let restraints = self.records.get(place)?.restraints();
            (restraints != TargetRestraints::default()).then(|| (target.id.clone(), restraints))
        });
        let answered_until = |policy: &Policy| {
            let tracking = &self.records.get(genesis.place(&policy.action.as_ref()?.target)?)?.tracking;
            tracking.answered.get(&policy.name).copied().max(tracking.restraints.changed_by_hand)
        };
        Restraints {
            targets: tracked.collect(),
            halts: self.setbacks.halts.clone(),
            answered: spans.answered(genesis, answered_until).collect(),
        }
    }
}
