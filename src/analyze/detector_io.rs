//! The input that a detector receives for a closed window, and the symptom that it returns.
//!
//! This module does not evaluate policy conditions. Invariant: a reading that is missing from the window is
//! unknown (ANA-W4).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    finding::{Finding, Interval, Symptom},
    observation::SeriesKey,
    plan::DesiredState,
    policy::{
        Statistic,
        expression::{Truth, ValueRange as Values},
    },
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::windows::merge::PerReportValues;
use quorate_types::{Millis, Quantity, TargetId, UnixMillis, WindowIndex};

/// Every series of a closed window, with each statistic merged separately.
pub(crate) type MergedWindowSeries = BTreeMap<SeriesKey, BTreeMap<Statistic, Interval>>;

/// A function that returns a target's last known state.
pub type TargetStates<'a> = &'a dyn Fn(&TargetId) -> Option<DesiredState>;

/// A goal's wish to change its brake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct BrakeChange {
    pub(crate) engages: bool,
    /// The wait that jobs can expect at full quality and the allowed wait, in seconds.
    pub(crate) waits: (Quantity, Quantity),
}

/// Everything that one policy's detector may read about a closed window.
#[derive(Clone, Copy)]
pub(crate) struct DetectorInput<'a> {
    /// The reading of the policy's main series.
    pub(crate) own: IndicatorReading,
    /// The readings that the detector needs besides that of the policy's main series. Empty if the window
    /// lacks them.
    pub(crate) extra: &'a [IndicatorReading],
    /// The merged statistics of each single series, for a detector that adds them up itself.
    pub(crate) merged: &'a MergedWindowSeries,
    /// The values of the policy's series in each replica's report. Set only if the reports differ and the
    /// policy compares several series.
    pub(crate) by_report: Option<&'a PerReportValues>,
    /// The findings of the detectors that have already run on this window, by policy name.
    pub(crate) findings: &'a BTreeMap<String, Finding>,
    /// The policies whose condition could not be decided in this window.
    pub(crate) undecided: &'a BTreeSet<String>,
    /// Returns the last known state of a target.
    pub(crate) targets: TargetStates<'a>,
    /// How the last goal that has run on this window wants to change its brake.
    pub(crate) brake: Option<BrakeChange>,
}

impl DetectorInput<'_> {
    /// Returns the reading of the policy's main series for index 0, and one of its additional readings for a
    /// higher index.
    pub(crate) fn reading(&self, index: usize) -> IndicatorReading {
        if index == 0 {
            return self.own;
        }
        // ANA-W4: a missing reading is unknown.
        self.extra.get(index - 1).copied().unwrap_or(IndicatorReading::Unknown)
    }

    /// Returns whether the predicate `holds` is true for so many replicas' reports that at least one of them
    /// must be honest (ANA-X6). For a series with new samples, the predicate receives the value in that
    /// report. For any other series, it receives the value merged from all reports.
    ///
    /// Each series is merged separately. So the merged values may combine one replica's `errors` with
    /// another's `requests`, into a ratio that no honest replica has measured.
    pub(crate) fn matches_an_honest_report(&self, holds: impl Fn(&[Option<Values>]) -> bool) -> bool {
        // Without separate values, the reports agree or there is only one series, so no mixture is possible.
        let Some(PerReportValues { reports, one_honest }) = self.by_report else { return true };
        let input_range = |index: usize, reported: Option<Quantity>| match self.reading(index) {
            IndicatorReading::Fresh(_) => reported.map(Values::from_exact_value),
            not_fresh @ (IndicatorReading::Held { .. }
            | IndicatorReading::NoSamples { .. }
            | IndicatorReading::Unknown) => not_fresh.value().map(Values::from),
        };
        let mut matching_reports = 0;
        // Identical reports are stored once, with their number. `one_honest` is f + 1.
        for (values, report_count) in reports {
            let inputs: Vec<_> =
                values.iter().enumerate().map(|(index, value)| input_range(index, *value)).collect();
            if holds(&inputs) {
                matching_reports += report_count;
            }
        }
        matching_reports >= *one_honest
    }

    /// Returns whether it is unknown if this policy's condition holds, for example because its expression
    /// lacks samples or cannot be computed.
    pub(crate) fn is_undecided(&self, policy: &str) -> bool {
        self.undecided.contains(policy)
    }

    /// Returns whether a policy's symptom is present, or `None` if that is unknown (ANA-X1).
    pub(crate) fn symptom_truth(&self, policy: &str) -> Option<Truth> {
        if self.is_undecided(policy) {
            return None;
        }
        Truth::from_finding(self.findings.get(policy))
    }
}

/// The window that a detector is processing, with its timing and the rules in force.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WindowContext {
    /// The version of the decision logic in force.
    pub(crate) rules: Rules,
    pub(crate) window: WindowIndex,
    /// The length of every window.
    pub(crate) length: Millis,
    /// The agreed time at which the window closed.
    pub(crate) now: UnixMillis,
}

impl WindowContext {
    /// Returns the end of the window, in event time.
    pub(crate) fn window_end(self) -> UnixMillis {
        self.window.end_time(self.length)
    }

    /// Returns whether the reading is a range that only awaits its next sample (ANA-T7).
    pub(crate) fn awaits_sample(self, reading: IndicatorReading) -> bool {
        let IndicatorReading::Held { value, .. } = reading else { return false };
        self.rules.holds_between_samples() && value.low < value.high && !value.is_unbounded()
    }

    /// Returns the event time up to which a reading has been measured. Under rules version 1, a value
    /// repeated from an earlier window counts as a new measurement.
    pub(crate) fn last_measured_at(self, reading: IndicatorReading) -> UnixMillis {
        match reading {
            IndicatorReading::Held { since, .. } if self.rules.holds_by_measured_time() => since,
            IndicatorReading::Held { .. }
            | IndicatorReading::Fresh(_)
            | IndicatorReading::NoSamples { .. }
            | IndicatorReading::Unknown => self.window_end(),
        }
    }
}

/// A detector's result for one window. The analyzer adds the policy and the window to make it a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct DetectedSymptom {
    pub(crate) symptom: Symptom,
    /// When the symptom began.
    pub(crate) since: UnixMillis,
    pub(crate) observed: Option<Interval>,
    /// The threshold or expected value that the observation was compared with.
    pub(crate) against: Quantity,
}
