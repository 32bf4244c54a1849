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
        let readings = self.read_usable_reports(indicator, filter, query);
        let proves_silence = |reading: &ReportReading| reading.value.is_none() && reading.is_complete;
        let silent_reports: usize =
            readings.iter().filter(|(reading, _)| proves_silence(reading)).map(|(_, reports)| reports).sum();

        let all_readings =
            || readings.iter().flat_map(|(reading, reports)| std::iter::repeat_n(reading, *reports));
        let with_value = || all_readings().filter(|reading| reading.value.is_some());
        // MERGE-19: a restarted replica lacks the delta counters that have not risen since, so they count as zero.
        let treats_missing_as_zero = indicator.statistic == Statistic::Increase
            && !query.needs_sample
            && with_value().count() >= self.size.weak_quorum();
        let (zero_count, without_samples) =
            if treats_missing_as_zero { (silent_reports, 0) } else { (0, silent_reports) };

        // Merges one value from each reading, which `value` selects. It serves for the reading itself and for
        // its increases up to each age.
        let merge = |value: &dyn Fn(&ReportReading) -> Option<Interval>| {
            let zeros = std::iter::repeat_n(Interval::point(Quantity::ZERO), zero_count);
            self.merge(&mut with_value().filter_map(value).chain(zeros).collect::<Vec<_>>(), without_samples)
        };
        let ages = with_value().flat_map(|reading| reading.increases.keys().copied()).collect();
        let merge_up_to = |age| merge(&|reading| Some(increase_up_to(reading, age)));
        let increases = merge_increases(ages, merge_up_to);
        MergedIndicator {
            outcome: merge(&|reading| reading.value),
            is_sampled: with_value().filter(|reading| reading.is_sampled).count() >= self.size.weak_quorum(),
            is_level: with_value().filter(|reading| reading.is_level).count() >= self.size.weak_quorum(),
            interval: self.merge_export_interval(all_readings().filter_map(|reading| reading.interval)),
            increases,
            continuity: self.merge_continuity(&all_readings().map(|reading| reading.continuity)),
        }
    }

    /// Reads the indicator from each group of identical reports that may count for it. Returns each reading with the
    /// number of reports in its group.
    fn read_usable_reports(
        &self,
        indicator: &Indicator,
        filter: Option<&LabelFilter>,
        query: Query,
    ) -> Vec<(ReportReading, usize)> {
        let mut readings = Vec::with_capacity(self.counted);
        for (group, indexed) in self.distinct.iter().zip(&self.indexed) {
            if self.is_usable_for_selector(group, &indicator.selector) {
                let reading = match filter {
                    Some(filter) => indexed.read_filtered(indicator, filter, query),
                    None => indexed.read(indicator, query),
                };
                readings.push((reading, group.reports));
            }
        }
        readings
    }

    /// Returns the longest export interval that f + 1 reports reach, so that faulty replicas cannot inflate
    /// it (MERGE-18). Zero means unknown, and `None` that fewer than f + 1 reports have a series.
    fn merge_export_interval(&self, intervals: impl Iterator<Item = Millis> + Clone) -> Option<Millis> {
        if intervals.clone().count() < self.size.weak_quorum() {
            return None;
        }
        let mut known: Vec<Millis> = intervals.filter(|interval| *interval > Millis::ZERO).collect();
        if !has_enough_reports(self.size, known.len()) {
            return Some(Millis::ZERO);
        }
        // Sort the longest first, and skip the f that faulty replicas may have reported.
        known.sort_unstable_by(|one, other| other.cmp(one));
        Some(known.get(self.size.max_faults()).copied().unwrap_or(Millis::ZERO))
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

/// Splits a counter's certain increase by the age of the period that each part covers, and returns the parts
/// youngest first (MERGE-20). `merge_up_to` merges the reports' total increases up to an age, and each part
/// is the difference from the previous total. That keeps a faulty replica from making an increase look
/// recent.
///
/// For example, the merged totals are 2 up to age 0, and 5 up to age 3. The parts are then 2 of age 0 and 3
/// of age 3.
fn merge_increases(
    ages: BTreeSet<IncreaseAge>,
    merge_up_to: impl Fn(IncreaseAge) -> MergeOutcome,
) -> Vec<(IncreaseAge, Quantity)> {
    let mut sum_of_younger = Quantity::ZERO;
    let mut increases = Vec::new();
    for age in ages {
        if let MergeOutcome::Value(Interval { low, .. }) = merge_up_to(age)
            && low > sum_of_younger
        {
            increases.push((age, low.minus(sum_of_younger)));
            sum_of_younger = low;
        }
    }
    increases
}

/// Returns the sum of a report's increases that are no older than `age`.
fn increase_up_to(reading: &ReportReading, age: IncreaseAge) -> Interval {
    let parts = reading.increases.range(..=age).map(|(_, increase)| *increase);
    Interval::point(parts.fold(Quantity::ZERO, Quantity::plus))
}
