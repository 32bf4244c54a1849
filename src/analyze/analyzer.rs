//! [`Analyzer`] runs the detectors of all policies on each closed window and collects their findings. It
//! decides whether a window can be trusted (rules ANA-W1 to ANA-W7). The detectors interpret the values.

mod condition;
mod policy;

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use self::{
    condition::ConditionDetector,
    policy::{PolicyAnalyzer, control_loop_finding, fallback_of_policy},
};
use crate::{
    budget::FindingBudgets,
    detector_io::{DetectorInput, TargetStates, WindowContext},
    scaling::{GainVerdict, LearnedScaling},
    series::DetectorNotReady,
};
use quorate_documents::{
    finding::{Certainty, Finding, Symptom},
    genesis::Genesis,
    policy::{ActionKind, Condition, Policy},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::{log::change::MergedWindow, windows::snapshot::Finality};
use quorate_types::{Millis, TargetId, UnixMillis, WindowIndex};

/// The state of all policies' detectors. It is part of the replicated state, so replicas that processed the
/// same closed windows have the same canonical bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct Analyzer {
    rules: Rules,
    window: Millis,
    policies: Vec<PolicyAnalyzer>,
    budgets: FindingBudgets,
    /// The newest proven finding of each policy that notifies, by its name (ANA-W6).
    notifying: BTreeMap<String, Option<Finding>>,
}

fn notifying_policies(genesis: &Genesis) -> impl Iterator<Item = &Policy> {
    genesis.policies.iter().filter(|policy| {
        genesis.rules.remembers_notifications()
            && policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Notify)
    })
}

/// Encodes the analyzer with its rules version first, in the same way as a genesis. Version 1 is omitted, and
/// a later version is written after a prefix of zero bytes. A decoder can distinguish the two cases, because
/// the next field is the window length, which is never zero.
impl BorshSerialize for Analyzer {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        (self.rules, self.window, &self.policies).serialize(writer)?;
        if self.rules.remembers_notifications() {
            self.notifying.serialize(writer)?;
        }
        self.budgets.write(self.rules, writer)
    }
}

impl BorshDeserialize for Analyzer {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (rules, mut reader) = Rules::read(reader)?;
        let (window, policies) = <(Millis, Vec<PolicyAnalyzer>)>::deserialize_reader(&mut reader)?;
        // The encoding has this field only from rules 4 on.
        let notifying = if rules.remembers_notifications() {
            BTreeMap::deserialize_reader(&mut reader)?
        } else {
            BTreeMap::new()
        };
        let budgets = FindingBudgets::read(rules, policies.len(), &mut reader)?;
        Ok(Self { rules, window, policies, budgets, notifying })
    }
}

impl Analyzer {
    /// Creates an analyzer that has not processed any window yet.
    #[must_use]
    pub fn new(genesis: &Genesis) -> Self {
        Self {
            rules: genesis.rules,
            window: genesis.parameters.window,
            policies: genesis
                .policies
                .iter()
                .map(|policy| PolicyAnalyzer::new(genesis.rules, policy))
                .collect(),
            budgets: FindingBudgets::new(genesis.rules, &genesis.policies),
            notifying: notifying_policies(genesis).map(|policy| (policy.name.clone(), None)).collect(),
        }
    }

    /// Returns whether the analyzer uses older rules than `genesis`, or a different window length.
    #[must_use]
    pub fn is_outdated(&self, genesis: &Genesis) -> bool {
        self.rules < genesis.rules || self.window != genesis.parameters.window
    }

    /// Returns a new analyzer for `genesis`, to replace this outdated one. Its detectors start over, but from
    /// rules 4 on, a threshold's or an expression's symptom that was already reported continues. Old and new
    /// policies are matched by position.
    #[doc(hidden)]
    #[must_use]
    pub fn renew(self, genesis: &Genesis) -> Self {
        let mut renewed = Self::new(genesis);
        if !genesis.rules.keeps_symptoms_across_epochs() {
            return renewed;
        }
        for (new, old) in renewed.policies.iter_mut().zip(&self.policies) {
            new.detector.inherit_reported_symptom(&old.detector, self.window, renewed.window);
        }
        renewed
    }

    /// Replaces the policies in `before` with those of `genesis`, keeping the state of unchanged detectors
    /// (ANA-W7, FOLD-F2).
    pub fn change_policies(&mut self, before: &[Policy], genesis: &Genesis) {
        let old_indexes: BTreeMap<&String, usize> = before.iter().map(|old| &old.name).zip(0..).collect();
        let analyzer_for = |policy: &Policy| {
            let new = PolicyAnalyzer::new(genesis.rules, policy);
            let Some(&index) = old_indexes.get(&policy.name) else { return new };
            match self.policies.get(index) {
                Some(old) => carry_over_state(genesis.rules, &before[index], old, policy, new),
                None => new,
            }
        };
        self.policies = genesis.policies.iter().map(analyzer_for).collect();

        let is_unchanged =
            |policy: &Policy| old_indexes.get(&policy.name).is_some_and(|index| before[*index] == *policy);
        self.update_notifying_policies(genesis, is_unchanged);
        self.budgets.change_policies(genesis.rules, &genesis.policies);
    }

    /// Makes `notifying` list the notifying policies of `genesis`. An edited policy loses its remembered
    /// finding, because its old version produced it.
    fn update_notifying_policies(&mut self, genesis: &Genesis, is_unchanged: impl Fn(&Policy) -> bool) {
        let mut notifying = BTreeMap::new();
        for policy in notifying_policies(genesis) {
            let remembered_finding = match self.notifying.get(&policy.name) {
                Some(finding) if is_unchanged(policy) => finding.clone(),
                Some(_) | None => None,
            };
            notifying.insert(policy.name.clone(), remembered_finding);
        }
        self.notifying = notifying;
    }

    /// Returns whether the analyzer is configured as `genesis` specifies and its learned state is valid.
    #[must_use]
    pub fn matches_genesis(&self, genesis: &Genesis) -> bool {
        // Without its learned state, the analyzer must equal a new one.
        let mut without_state = self.clone();
        without_state.policies.iter_mut().for_each(PolicyAnalyzer::reset);
        without_state.budgets.reset();
        without_state.notifying.values_mut().for_each(|newest| *newest = None);
        without_state == Self::new(genesis)
            && self.budgets.is_valid()
            && self.policies.iter().all(PolicyAnalyzer::is_valid)
    }

    /// Returns the newest finding of each policy that counts events or notifies, in policy order (ANA-W6).
    pub fn remembered_findings(&self) -> impl Iterator<Item = &Finding> {
        self.policies.iter().filter_map(|analyzer| match self.notifying.get(&analyzer.policy) {
            Some(newest) => newest.as_ref(),
            None => analyzer.remembered_finding(),
        })
    }

    /// Returns the policies whose detectors cannot produce findings yet, each with the reason.
    pub fn unready_detectors(&self) -> impl Iterator<Item = (&str, DetectorNotReady)> {
        self.policies.iter().filter_map(|analyzer| match &analyzer.detector {
            ConditionDetector::Detection(detection) => {
                Some((analyzer.policy.as_str(), detection.not_ready_reason()?))
            }
            ConditionDetector::Capacity(capacity) => {
                Some((analyzer.policy.as_str(), capacity.not_ready_reason()?))
            }
            ConditionDetector::Scaling(scaler) => {
                Some((analyzer.policy.as_str(), scaler.not_ready_reason()?))
            }
            ConditionDetector::Threshold(_)
            | ConditionDetector::Brake { .. }
            | ConditionDetector::Absence(_)
            | ConditionDetector::Conservation(_)
            | ConditionDetector::Expression(_) => None,
        })
    }

    /// Returns the start and the hold time of the symptom of the policy at `index`, if that symptom is present
    /// but has not lasted long enough to be reported.
    #[must_use]
    pub fn pending_symptom(&self, index: usize) -> Option<(UnixMillis, Millis)> {
        let progress = self.policies.get(index)?.detector.progress(self.window)?;
        (!progress.is_reported && progress.hold > Millis::ZERO).then_some((progress.started, progress.hold))
    }

    /// Returns the start of the symptom of the policy at `index`, if it has been reported and has not ended.
    #[must_use]
    pub fn symptom_start(&self, index: usize) -> Option<UnixMillis> {
        let progress = self.policies.get(index)?.detector.progress(self.window)?;
        progress.is_reported.then_some(progress.started)
    }

    /// Returns the policies whose symptom has been reported and has not ended.
    pub fn policies_with_symptom(&self) -> impl Iterator<Item = &str> {
        let is_reported = |analyzer: &&PolicyAnalyzer| {
            analyzer.detector.progress(self.window).is_some_and(|progress| progress.is_reported)
        };
        self.policies.iter().filter(is_reported).map(|analyzer| analyzer.policy.as_str())
    }

    /// Returns what the policy at `index` has learned about its pool, if it sizes one.
    #[must_use]
    pub fn learned_scaling(&self, index: usize) -> Option<LearnedScaling> {
        Some(self.policies.get(index)?.detector.scaler()?.learned(self.window))
    }

    /// Returns since when the jobs of the goal at `index` have been waiting without a break, if they are.
    #[doc(hidden)]
    #[must_use]
    pub fn waiting_since(&self, index: usize) -> Option<UnixMillis> {
        self.policies.get(index)?.detector.scaler()?.waiting_since(self.window)
    }

    /// Returns the size that the load needs, if the policy at `index` sizes a pool and has an estimate
    /// (ANA-C11).
    #[must_use]
    pub fn capacity_floor(&self, index: usize, now: UnixMillis) -> Option<u32> {
        self.policies.get(index)?.detector.scaler()?.floor(now)
    }

    /// Returns the size that the load of the policy's pool is known to need.
    #[must_use]
    pub fn required_size(&self, index: usize, now: UnixMillis) -> Option<u32> {
        self.policies.get(index)?.detector.scaler()?.required_size(now)
    }

    /// Returns the verdicts on added workers that the newest window produced (ANA-L3).
    pub fn gain_verdicts(&self) -> impl Iterator<Item = GainVerdict> {
        self.policies
            .iter()
            .enumerate()
            .filter_map(|(index, analyzer)| analyzer.detector.scaler()?.verdict(index))
    }

    /// Discards what has been learned about the workers of these pools (ANA-L6).
    pub fn relearn(&mut self, targets: &BTreeSet<TargetId>) {
        for policy in &mut self.policies {
            if let ConditionDetector::Scaling(scaler) = &mut policy.detector
                && targets.contains(scaler.target())
            {
                scaler.relearn();
            }
        }
    }

    /// Like [`Self::advance_with_targets`], for a caller that does not have the targets' states. Under rules
    /// 3, policies that scale a pool then have no findings.
    pub fn advance(&mut self, closed: &MergedWindow, now: UnixMillis) -> Vec<Finding> {
        self.advance_with_targets(closed, now, &|_| None)
    }

    /// Processes the next closed window at agreed time `now` and returns its findings.
    ///
    /// At most one finding is about the control loop itself, and it comes first. The others follow in policy
    /// order, at most one per policy.
    pub fn advance_with_targets(
        &mut self,
        closed: &MergedWindow,
        now: UnixMillis,
        targets: TargetStates<'_>,
    ) -> Vec<Finding> {
        let (findings, _undecided) = self.evaluate_window(closed, now, targets, &|_| false);
        findings
    }

    /// Runs every policy's detector on a closed window. Returns the findings in policy order, and the names
    /// of the undecided policies, which have no finding but may have their symptom.
    ///
    /// `expects_values` returns whether the series of the policy at an index should have a value (FOLD-R14).
    #[doc(hidden)]
    pub fn evaluate_window(
        &mut self,
        closed: &MergedWindow,
        now: UnixMillis,
        targets: TargetStates<'_>,
        expects_values: &dyn Fn(usize) -> bool,
    ) -> (Vec<Finding>, BTreeSet<String>) {
        let moment = WindowContext { rules: self.rules, window: closed.window, length: self.window, now };
        let mut findings_by_policy = BTreeMap::new();
        let mut undecided = BTreeSet::new();
        let mut brake = None;
        for (index, extra_range) in self.evaluation_order() {
            let input = DetectorInput {
                // ANA-W4: a missing reading is unknown.
                own: closed.readings.get(index).copied().unwrap_or(IndicatorReading::Unknown),
                extra: closed.readings.get(extra_range).unwrap_or_default(),
                merged: &closed.series,
                by_report: closed.by_report.get(&index),
                findings: &findings_by_policy,
                undecided: &undecided,
                targets,
                brake,
            };
            let analyzer = &mut self.policies[index];
            let budget = self.budgets.policy_budget_mut(index);
            let finding = match closed.finality {
                Finality::Confirmed => analyzer.observe(moment, input, budget),
                // ANA-W3: an unconfirmed window must not use up the budget, so it gets a copy.
                Finality::Unconfirmed => analyzer.observe_unconfirmed(moment, input, budget.clone()),
            };

            if finding.is_none() && analyzer.may_hide_symptom(moment, input, || expects_values(index)) {
                undecided.insert(analyzer.policy.clone());
            }

            // A scaling goal also decides on its brake, a switch that makes jobs cheaper under overload.
            // The brake's own policies run later and read that decision.
            if let Some(scaler) = analyzer.detector.scaler() {
                let recommends_size =
                    finding.as_ref().is_some_and(|finding| finding.symptom == Symptom::Capacity);
                brake = if recommends_size { scaler.brake_change() } else { None };
            }

            if let Some(finding) = finding {
                remember_for_notification(&mut self.notifying, &analyzer.policy, &finding);
                findings_by_policy.insert(analyzer.policy.clone(), finding);
            }
        }

        let loop_finding = match closed.finality {
            Finality::Confirmed => None,
            // ANA-W3: too few reports are a problem of the control loop itself.
            Finality::Unconfirmed => Some(control_loop_finding(Symptom::Unconfirmed, moment)),
        };
        let policy_findings =
            self.policies.iter().filter_map(|analyzer| findings_by_policy.remove(&analyzer.policy));
        (loop_finding.into_iter().chain(policy_findings).collect(), undecided)
    }

    /// Returns the indexes of the policies in evaluation order, in which policies with an expression
    /// condition come last (ANA-X1).
    ///
    /// Each index comes with the position of that policy's additional readings in a window's list of
    /// readings. That list holds each policy's main reading first, followed by the additional readings in
    /// policy order.
    fn evaluation_order(&self) -> Vec<(usize, Range<usize>)> {
        let mut end = self.policies.len();
        let mut order: Vec<(usize, Range<usize>)> = Vec::with_capacity(end);
        for (index, analyzer) in self.policies.iter().enumerate() {
            let start = end;
            end += usize::from(analyzer.extra_readings);
            order.push((index, start..end));
        }
        order.sort_by_key(|(index, _)| self.policies[*index].detector.reads_other_findings());
        order
    }

    /// Skips a run of windows that no replica reported, ending with `last`, at agreed time `now`. Returns the
    /// finding for the gap.
    #[must_use = "the returned finding reports the skipped windows"]
    pub fn skip_unreported_windows(&mut self, last: WindowIndex, now: UnixMillis) -> Finding {
        // ANA-W5: a hold time must be observed in full, so one that is still running starts over.
        for analyzer in &mut self.policies {
            analyzer.detector.handle_gap();
        }
        control_loop_finding(
            Symptom::Gap,
            WindowContext { rules: self.rules, window: last, length: self.window, now },
        )
    }
}

/// Stores a proven finding of a notifying policy, so that a notification that has to wait is sent even if its
/// symptom has ended by then (ANA-W6). Ignores any other finding.
fn remember_for_notification(
    notifying: &mut BTreeMap<String, Option<Finding>>,
    policy: &str,
    finding: &Finding,
) {
    if finding.symptom.certainty() == Certainty::Proven
        && let Some(remembered_finding) = notifying.get_mut(policy)
    {
        *remembered_finding = Some(finding.clone());
    }
}

/// Returns the `new` analyzer of an edited policy with the state of the `old` one, or without any state if the
/// edit has made that state invalid (ANA-W7).
fn carry_over_state(
    rules: Rules,
    old_policy: &Policy,
    old: &PolicyAnalyzer,
    new_policy: &Policy,
    new: PolicyAnalyzer,
) -> PolicyAnalyzer {
    let reads_same_values =
        old_policy.indicator == new_policy.indicator && old_policy.over == new_policy.over;
    if !reads_same_values || !can_keep_state(rules, &old_policy.condition, &new_policy.condition) {
        return new;
    }
    // `blindness` times the lack of data that triggers the fallback, so a new fallback resets it.
    let same_fallback = fallback_of_policy(old_policy) == fallback_of_policy(new_policy);
    let blindness = if same_fallback { old.blindness.clone() } else { new.blindness };
    PolicyAnalyzer { blindness, detector: new.detector.with_state_of(&old.detector), ..old.clone() }
}

/// Returns whether a detector's state for the `old` condition is also valid for the `new` one (ANA-W7).
fn can_keep_state(rules: Rules, old: &Condition, new: &Condition) -> bool {
    // From rules 2 on, a capacity model or goal keeps its state under new settings, if its series are the
    // same.
    let is_capacity =
        |condition: &Condition| matches!(condition, Condition::Capacity(_) | Condition::Goal(_));
    old == new
        || rules.keeps_retuned_capacity_models()
            && is_capacity(old)
            && is_capacity(new)
            && old.additional_indicators() == new.additional_indicators()
}

#[cfg(test)]
mod tests;
