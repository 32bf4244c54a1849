//! Judges what a policy's newest readings show, whatever its detector remembers.
//!
//! A gap in the data resets a detector, so the lack of a finding proves nothing. Invariant: only data that is there, or
//! a counter without events, is evidence of health.

use super::{ChainWalk, demand::Demand};
use quorate_documents::{
    finding::{Finding, Symptom},
    policy::{Condition, Indicator, SeriesAggregation, Statistic, ThresholdSide},
    reading::IndicatorReading,
};
use quorate_knowledge::windows::merge::selector_matches;
use quorate_types::{Millis, UnixMillis};

/// What one window shows of a policy's symptom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The detector reports the symptom, which is this old.
    Found { age: Millis },
    /// The condition holds, and the detector waits until it has done so for `hold`. A histogram `is_sparse`: it has a
    /// value only while it has events.
    Pending { hold: Millis, is_sparse: bool },
    /// The value is between the threshold and `until`, so it neither starts a symptom nor ends one. With
    /// `above = 100` and `until = 80`, 90 is such a value. A value is a range, and `is_certain` is false if
    /// one end of the range would count as recovered.
    Between { is_certain: bool },
    /// The value shows no symptom.
    Clear,
    /// A histogram has had no events for this long.
    Idle { age: Millis },
    /// The window shows neither the symptom nor its absence.
    Unknown,
}

impl ChainWalk<'_> {
    /// Returns whether the newest window shows the policy's symptom, shows it developing, shows a recovery,
    /// or lacks the data to decide.
    pub(super) fn evidence(&self) -> Evidence {
        let now = self.evaluation.window.closed_at;
        if let Some(finding) = self.symptom()
            && self.shows_fault(finding)
        {
            return Evidence::Found { age: now.since(finding.since) };
        }
        if self.lacks_input() {
            return Evidence::Unknown;
        }
        if let Some((_, hold)) = self.cycle.pending_symptom(self.index) {
            return Evidence::Pending { hold, is_sparse: self.reads_histogram() };
        }
        // An unproven finding, or a symptom that the detector has not ended, rules out a recovery.
        let is_doubtful =
            self.evaluation.finding(self.index).is_some() || self.cycle.symptom_start(self.index).is_some();
        if self.symptom().is_none() && (is_doubtful || self.awaits_new_samples()) {
            return Evidence::Unknown;
        }
        self.threshold_evidence().unwrap_or(Evidence::Clear)
    }

    /// Returns whether a reading may have improved only because Prometheus cannot scrape one of the processes
    /// that report it. A mean, a quantile and a series with several senders silently leave that process out,
    /// whereas other readings become a range.
    pub(super) fn omits_failed_scrape(&self) -> bool {
        let Some(catalog) = self.local.catalog else { return false };
        let rules = self.cycle.state().genesis().rules;
        self.inputs().any(|(Indicator { selector, statistic, combine }, _)| {
            // Such a statistic is computed over the samples of all series together.
            let is_pooled = *combine == SeriesAggregation::Sum
                && (*statistic == Statistic::Mean || statistic.quantile().is_some());
            catalog.failing_series().any(|series| {
                let may_have_other_senders = !series.attributes.contains_key(quorate_monitor::INSTANCE_LABEL);
                let is_omitted = is_pooled || (may_have_other_senders && *statistic != Statistic::Increase);
                is_omitted && selector_matches(rules, selector, series)
            })
        })
    }

    /// Returns whether a proven finding shows that something is wrong.
    fn shows_fault(&self, finding: &Finding) -> bool {
        if finding.symptom == Symptom::Blind {
            return false; // This finding only triggers the fallback for missing data.
        }
        if finding.symptom != Symptom::Capacity {
            return true;
        }
        // An autoscaler has a finding in every window, even if its pool has the right size.
        let needs_more =
            |action| matches!(self.demand(action, finding), Demand::Change | Demand::BeyondLimit);
        self.goal_fault().is_some() || self.policy.action.as_ref().is_some_and(needs_more)
    }

    /// Returns whether the main input comes from a histogram, which has a value only while it has events. Quantiles
    /// always do, and so does the mean of a metric that is known not to be a gauge ("level").
    fn reads_histogram(&self) -> bool {
        let indicator = &self.policy.indicator;
        indicator.statistic.quantile().is_some()
            || (indicator.statistic == Statistic::Mean && self.is_level(indicator) == Some(false))
    }

    /// Returns what the reading of a threshold without a symptom shows: an idle histogram, missing data, or a
    /// value between the threshold and the recovery level. Returns `None` if the reading shows a recovery, is
    /// unknown or has never had a sample, or if the condition is no threshold on a metric.
    fn threshold_evidence(&self) -> Option<Evidence> {
        let Condition::Threshold { side, enter, leave, .. } = self.policy.condition else { return None };
        // A calendar's condition has the form of a threshold, but reads no metric.
        if self.policy.calendar_condition().is_some() {
            return None;
        }
        if let IndicatorReading::NoSamples { since: Some(since), .. } = self.reading() {
            return self.evidence_without_samples(since);
        }
        let value = self.reading().value()?;
        // A symptom starts at `enter` and ends at `leave`. Both tests are needed, because the two may be
        // equal.
        let is_unrecovered = |point| match side {
            ThresholdSide::Above => point >= enter || point > leave,
            ThresholdSide::Below => point <= enter || point < leave,
        };
        // The value is a range, so the result is certain only if both of its ends agree.
        match (is_unrecovered(value.low), is_unrecovered(value.high)) {
            (true, true) => Some(Evidence::Between { is_certain: true }),
            (true, false) | (false, true) => Some(Evidence::Between { is_certain: false }),
            (false, false) => None,
        }
    }

    /// Returns the evidence for a threshold whose input has had no samples after `since`. Returns `None` for a counter
    /// that had no events, which is a recovery.
    fn evidence_without_samples(&self, since: UnixMillis) -> Option<Evidence> {
        let indicator = &self.policy.indicator;
        if indicator.statistic == Statistic::Increase {
            let is_export_missing = self.counter_gap().is_some();
            return is_export_missing.then_some(Evidence::Unknown);
        }
        // Under rules that track senders, the catalog of received metrics shows whether an export of the
        // histogram is missing. Otherwise the histogram is merely idle.
        let is_export_missing =
            self.tracks_senders() && self.local.catalog.is_some_and(|catalog| catalog.is_missed(indicator));
        Some(if is_export_missing {
            Evidence::Unknown
        } else {
            Evidence::Idle { age: self.evaluation.window.closed_at.since(since) }
        })
    }

    /// Returns whether the condition cannot be decided, because of its own inputs or those of a policy that it refers to.
    fn lacks_input(&self) -> bool {
        self.lost_input().is_some()
            || self.referenced().any(|index| self.of_policy(index).lost_input().is_some())
    }

    /// Returns whether an input has no value because its sender has ended the last of its series. The monitor remembers
    /// that only briefly.
    pub(super) fn has_ended_input(&self) -> bool {
        if self.watches_silence() {
            return false; // An ended series is what it looks for.
        }
        let Some(catalog) = self.local.catalog else { return false };
        let state = self.cycle.state();
        let rules = state.genesis().rules;
        let mut inputs = self.inputs().zip(self.evaluation.indicator_indexes(self.index));
        inputs.any(|((indicator, reading), index)| {
            let IndicatorReading::NoSamples { .. } = reading else { return false };
            // Use the time of the last real sample. The reading's own `since` moves forward with each data
            // loss, and could pass the series' end marker if that loss has delayed it.
            let Some(since) = state.last_sampled(index) else { return false };
            let is_selected = |series| selector_matches(rules, &indicator.selector, series);
            let mut ended = catalog.ended_series(&indicator.selector);
            // A series that ended before the last sample does not explain the missing value.
            let has_ended = ended.any(|(series, at)| at >= since && is_selected(series));
            // A series that is missing because of a failed scrape has not ended on purpose.
            has_ended && !catalog.failing_series().any(is_selected)
        })
    }

    /// Returns whether the policy is a model, which decides only on new samples, and has none.
    pub(super) fn awaits_new_samples(&self) -> bool {
        matches!(self.policy.condition, Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. })
            && self.is_between_samples()
    }

    pub(super) fn has_input_without_value(&self) -> bool {
        self.inputs().any(|(_, reading)| reading.value().is_none())
    }
}
