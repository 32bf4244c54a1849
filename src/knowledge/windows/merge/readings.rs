//! Merges what the reports of one window say about an indicator, under rules 4 (rules MERGE-18 to MERGE-21).

use std::collections::BTreeSet;

use super::{CountedReports, MergeOutcome, has_enough_reports};
pub(crate) use crate::windows::combined::Continuity;
use crate::windows::{combined::ReportReading, query::Query};
use quorate_documents::{
    finding::Interval,
    observation::combined::IncreaseAge,
    policy::{Indicator, LabelFilter, Statistic},
};
use quorate_types::{Millis, Quantity};

/// An indicator's merged value, and what else the fold needs to turn it into a reading.
#[derive(Clone, Debug)]
pub(crate) struct MergedIndicator {
    pub(crate) outcome: MergeOutcome,
    /// Whether the value includes a sample from this window.
    pub(crate) is_sampled: bool,
    /// Whether the value comes from a gauge or an up-down counter.
    pub(crate) is_level: bool,
    /// The longest export interval of the matching series, which is zero if it is unknown. `None` if there are no series.
    pub(crate) interval: Option<Millis>,
    /// How the lower end of the window's increase is divided by age, youngest first.
    pub(crate) increases: Vec<(IncreaseAge, Quantity)>,
    pub(crate) continuity: Continuity,
}

impl CountedReports<'_> {
    pub(crate) fn merge_reading(&self, indicator: &Indicator, query: Query) -> MergedIndicator {
        self.merge_filtered_reading(indicator, None, query)
    }

    /// Merges an indicator across the reports, using only the series that `filter` allows. A flag is set only
    /// if f + 1 reports agree on it, so that an honest one does.
    pub(crate) fn merge_filtered_reading(
        &self,
        indicator: &Indicator,
        filter: Option<&LabelFilter>,
        query: Query,
    ) -> MergedIndicator {
        let selector = &indicator.selector;
        let mut readings = Vec::with_capacity(self.counted);
        let mut without_samples = 0;
        for (group, indexed) in self.distinct.iter().zip(&self.indexed) {
            if self.is_usable_for_selector(group, selector) {
                let reading = match filter {
                    Some(filter) => indexed.read_filtered(indicator, filter, query),
                    None => indexed.read(indicator, query),
                };
                if reading.value.is_none() && reading.is_complete {
                    without_samples += group.reports;
                }
                readings.push((reading, group.reports));
            }
        }
        let all_readings =
            || readings.iter().flat_map(|(reading, reports)| std::iter::repeat_n(reading, *reports));
        let with_value = || all_readings().filter(|reading| reading.value.is_some());
        // MERGE-19: a restarted replica lacks the delta counters that have not risen since, so they count as zero.
        let treats_missing_as_zero = indicator.statistic == Statistic::Increase
            && !query.needs_sample
            && with_value().count() >= self.size.weak_quorum();
        let zeros = if treats_missing_as_zero { std::mem::take(&mut without_samples) } else { 0 };
        let merge = |value: &dyn Fn(&ReportReading) -> Option<Interval>| {
            let zeros = std::iter::repeat_n(Interval::point(Quantity::ZERO), zeros);
            self.merge(&mut with_value().filter_map(value).chain(zeros).collect::<Vec<_>>(), without_samples)
        };
        // MERGE-20: the increases up to each age are merged, so a faulty replica cannot make one look recent.
        let ages: BTreeSet<IncreaseAge> =
            with_value().flat_map(|reading| reading.increases.keys().copied()).collect();
        let mut sum_of_younger = Quantity::ZERO;
        let mut increases = Vec::new();
        for age in ages {
            let up_to_age = |reading: &ReportReading| {
                let parts = reading.increases.range(..=age).map(|(_, increase)| *increase);
                Some(Interval::point(parts.fold(Quantity::ZERO, Quantity::plus)))
            };
            if let MergeOutcome::Value(Interval { low, .. }) = merge(&up_to_age)
                && low > sum_of_younger
            {
                increases.push((age, low.minus(sum_of_younger)));
                sum_of_younger = low;
            }
        }

        // MERGE-18: use the longest export interval that f + 1 reports reach, so that faulty replicas cannot
        // inflate it. An interval of zero is unknown, and 2f + 1 reports must state a known one.
        let intervals = all_readings().filter_map(|reading| reading.interval);
        let has_series = intervals.clone().count() >= self.size.weak_quorum();
        let mut known_intervals: Vec<Millis> =
            intervals.filter(|interval| *interval > Millis::ZERO).collect();
        known_intervals.sort_unstable_by(|one, other| other.cmp(one));
        let interval = if has_enough_reports(self.size, known_intervals.len()) {
            known_intervals.get(self.size.max_faults())
        } else {
            None
        };
        MergedIndicator {
            outcome: merge(&|reading| reading.value),
            is_sampled: with_value().filter(|reading| reading.is_sampled).count() >= self.size.weak_quorum(),
            is_level: with_value().filter(|reading| reading.is_level).count() >= self.size.weak_quorum(),
            interval: has_series.then(|| interval.copied().unwrap_or(Millis::ZERO)),
            increases,
            continuity: self.merge_continuity(&all_readings().map(|reading| reading.continuity)),
        }
    }

    /// Returns the totals and the flag that at least one honest replica reports (MERGE-21).
    fn merge_continuity(&self, reports: &(impl Iterator<Item = Continuity> + Clone)) -> Continuity {
        let enough = self.size.weak_quorum();
        let totals = || reports.clone().filter_map(|report| report.totals);
        Continuity {
            totals: totals().find(|one| totals().filter(|other| other == one).count() >= enough),
            has_cut_off_sender: reports.clone().filter(|report| report.has_cut_off_sender).count() >= enough,
        }
    }
}
