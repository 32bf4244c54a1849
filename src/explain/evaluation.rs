//! The readings, findings and decisions of the newest control cycle, for each policy.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use crate::worst_series::WorstSeries;
use quorate_cycle::{Cycle, CycleResult, Veto};
use quorate_documents::{finding::Finding, genesis::Genesis, policy::Condition, reading::IndicatorReading};
use quorate_knowledge::log::change::MergedWindow;
use quorate_plan::{PolicyDecision, QuietReason};
use quorate_types::CycleNumber;

const NO_SYMPTOM: PolicyDecision = PolicyDecision::Quiet { why: QuietReason::NoSymptom };

/// The inputs and results of one control cycle, by policy index.
#[derive(Debug)]
pub(crate) struct Evaluation {
    pub(crate) window: MergedWindow,
    /// The position of each policy's additional readings.
    extra_reading_positions: Vec<Range<usize>>,
    /// The decisions other than "no symptom", each with the cycle that made it.
    decisions: BTreeMap<usize, (PolicyDecision, CycleNumber)>,
    findings: BTreeMap<usize, Finding>,
    vetoes: BTreeMap<usize, Veto>,
    /// Why detectors cannot produce findings yet.
    unready: BTreeMap<usize, String>,
    /// The policies whose events a plan or a manual change has already responded to.
    answered: BTreeSet<String>,
    pub(crate) worst_series: WorstSeries,
}

impl Evaluation {
    /// Collects the results of the control cycle that `window` started, keyed by policy index. `genesis` was
    /// in force then, and `before` is the previous cycle's evaluation.
    pub(crate) fn new(
        window: &MergedWindow,
        result: &CycleResult,
        cycle: &Cycle,
        genesis: &Genesis,
        mut before: Option<Self>,
    ) -> Self {
        // "No symptom" is the default, and is not stored.
        let decisions =
            result.report.policies.iter().enumerate().filter(|(_, line)| line.decision != NO_SYMPTOM);
        let findings = result
            .findings
            .iter()
            .filter_map(|finding| Some((genesis.policy_index(finding.policy.as_deref()?)?, finding.clone())));
        let vetoes = cycle
            .vetoes_in(result.cycle)
            .filter_map(|vetoed| Some((genesis.policy_index(&vetoed.author)?, vetoed.veto.clone())));
        let unready = cycle
            .unready_detectors()
            // A bottleneck does not prevent findings. The chain reports it at a later link.
            .filter(|(_, detector, _)| *detector != "bottleneck")
            .filter_map(|(policy, _, why)| Some((genesis.policy_index(policy)?, why)));
        // The policies that have already responded to their events (`answered`) matter only to explain why
        // one holds back, so they are not computed otherwise.
        let has_holds =
            result.report.policies.iter().any(|line| matches!(line.decision, PolicyDecision::Held { .. }));
        let earlier_worst_series = match &mut before {
            Some(before) => std::mem::take(&mut before.worst_series),
            None => WorstSeries::default(),
        };
        let mut this = Self {
            worst_series: earlier_worst_series.after(window, genesis),
            window: window.without_series(),
            extra_reading_positions: extra_reading_ranges(genesis),
            decisions: decisions
                .map(|(index, line)| (index, (line.decision.clone(), result.cycle)))
                .collect(),
            findings: findings.collect(),
            vetoes: vetoes.collect(),
            unready: unready.collect(),
            answered: if has_holds { cycle.state().answered_policies() } else { BTreeSet::new() },
        };
        if let Some(before) = before {
            this.keep_capacity_decisions(before, genesis);
        }
        this
    }

    /// Copies each capacity model's decision, finding and veto from `before`, the previous cycle's
    /// evaluation, if this window has no new sample for that model. Such a model decides only in windows with
    /// new samples.
    fn keep_capacity_decisions(&mut self, mut before: Self, genesis: &Genesis) {
        for (index, decision) in before.decisions {
            let is_capacity = genesis
                .policies
                .get(index)
                .is_some_and(|policy| matches!(policy.condition, Condition::Capacity(_)));
            let is_between_samples =
                matches!(self.window.readings.get(index), Some(IndicatorReading::Held { .. }));
            if is_capacity
                && is_between_samples
                && !self.decisions.contains_key(&index)
                && let Some(finding) = before.findings.remove(&index)
            {
                self.decisions.insert(index, decision);
                self.findings.insert(index, finding);
                self.vetoes.extend(before.vetoes.remove_entry(&index));
            }
        }
    }

    /// Drops what [`Self::new`] would carry over by policy index.
    pub(crate) fn without_decisions(self) -> Self {
        Self { decisions: BTreeMap::new(), ..self }
    }

    /// Re-indexes this evaluation for the policies of `after`, which only adds or removes members of
    /// patterns. `old_indexes[i]` is the previous index of policy `i`, or `None` for a new one, whose
    /// readings are unknown.
    pub(crate) fn for_other_members(mut self, after: &Genesis, old_indexes: &[Option<usize>]) -> Self {
        // The readings start with the main one of each policy, at the policy's index. The additional readings
        // of all policies follow.
        let extra_reading_positions = extra_reading_ranges(after);
        let mut readings = vec![IndicatorReading::Unknown; after.indicators().count()];
        for (new_index, old_index) in old_indexes.iter().enumerate() {
            let Some(old_index) = *old_index else { continue };
            let new_positions = std::iter::once(new_index).chain(extra_reading_positions[new_index].clone());
            for (position, reading) in new_positions.zip(self.readings(old_index)) {
                readings[position] = reading;
            }
        }
        self.window.readings = readings;
        Self {
            extra_reading_positions,
            decisions: reindex(self.decisions, old_indexes),
            findings: reindex(self.findings, old_indexes),
            vetoes: reindex(self.vetoes, old_indexes),
            unready: reindex(self.unready, old_indexes),
            ..self
        }
    }

    /// Returns a policy's decision and the cycle that made it.
    pub(crate) fn decision(&self, policy: usize) -> (&PolicyDecision, CycleNumber) {
        self.decisions
            .get(&policy)
            .map_or((&NO_SYMPTOM, self.window.cycle), |(decision, cycle)| (decision, *cycle))
    }

    pub(crate) fn finding(&self, policy: usize) -> Option<&Finding> {
        self.findings.get(&policy)
    }

    pub(crate) fn veto(&self, policy: usize) -> Option<&Veto> {
        self.vetoes.get(&policy)
    }

    pub(crate) fn unready_reason(&self, policy: usize) -> Option<&str> {
        self.unready.get(&policy).map(String::as_str)
    }

    pub(crate) fn is_answered(&self, policy: &str) -> bool {
        self.answered.contains(policy)
    }

    /// Returns the positions of a policy's indicators among those of all policies, with the main one first.
    pub(crate) fn indicator_indexes(&self, policy: usize) -> impl Iterator<Item = usize> + use<> {
        std::iter::once(policy).chain(self.extra_reading_positions.get(policy).cloned().unwrap_or_default())
    }

    /// Returns a policy's readings, with that of its main indicator first.
    pub(crate) fn readings(&self, policy: usize) -> impl Iterator<Item = IndicatorReading> {
        let reading = |index| self.window.readings.get(index).copied().unwrap_or(IndicatorReading::Unknown);
        self.indicator_indexes(policy).map(reading)
    }
}

/// Moves each value from its policy's old index to the new one, and drops those of removed policies.
fn reindex<T>(mut by_old_index: BTreeMap<usize, T>, old_indexes: &[Option<usize>]) -> BTreeMap<usize, T> {
    let mut by_new_index = BTreeMap::new();
    for (new_index, old_index) in old_indexes.iter().enumerate() {
        if let Some(old_index) = old_index
            && let Some(value) = by_old_index.remove(old_index)
        {
            by_new_index.insert(new_index, value);
        }
    }
    by_new_index
}

/// Returns the positions of each policy's additional readings, which follow the main readings of all
/// policies.
fn extra_reading_ranges(genesis: &Genesis) -> Vec<Range<usize>> {
    let mut end = genesis.policies.len();
    let ranges = genesis.policies.iter().map(|policy| {
        let start = end;
        end += policy.condition.additional_indicators().len();
        start..end
    });
    ranges.collect()
}
