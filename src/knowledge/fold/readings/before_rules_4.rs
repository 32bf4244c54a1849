//! Readings under rules 1 to 3, which learn how long a value lasts from the gaps between merged values (rules FOLD-R1
//! to FOLD-R5).

use super::{IndicatorHistory, MAX_RECENT_VALUES, MAX_STORED_INTERVALS};
use crate::windows::{
    merge::MergeOutcome,
    snapshot::{Finality, IndicatorObservation},
};
use quorate_documents::{
    finding::Interval,
    genesis::{Genesis, Parameters},
    reading::IndicatorReading,
};
use quorate_types::{Millis, WindowIndex};

impl IndicatorHistory {
    /// Returns the reading for a closed window and updates the history. `is_staggered` is true if some of the
    /// indicator's series are exported in other windows.
    pub(in crate::fold) fn update_and_read(
        &mut self,
        window: WindowIndex,
        finality: Finality,
        merged: MergeOutcome,
        is_staggered: bool,
        genesis: &Genesis,
    ) -> IndicatorReading {
        let parameters = &genesis.parameters;
        let reading = match merged {
            MergeOutcome::Value(value) => IndicatorReading::Fresh(value), // FOLD-R1
            MergeOutcome::Unknown => IndicatorReading::Unknown,           // FOLD-R1
            MergeOutcome::NoSamples => self.reading_without_samples(window, genesis),
        };
        match (finality, merged) {
            (Finality::Confirmed, MergeOutcome::Value(value)) => {
                self.record_value(window, value, is_staggered, parameters);
            }
            (Finality::Confirmed, MergeOutcome::NoSamples) => {}
            (Finality::Confirmed, MergeOutcome::Unknown)
            | (
                Finality::Unconfirmed,
                MergeOutcome::Value(_) | MergeOutcome::NoSamples | MergeOutcome::Unknown,
            ) => {
                // FOLD-R4: only the known values of confirmed windows are stored.
                self.mark_uncertain(window);
            }
        }
        reading
    }

    /// Returns the reading for a window without samples: the last value while it is recent enough to reuse,
    /// and `NoSamples` after that (FOLD-R2, FOLD-R5).
    fn reading_without_samples(&self, window: WindowIndex, genesis: &Genesis) -> IndicatorReading {
        let learned = self.learned_interval();
        let parameters = &genesis.parameters;
        let Some(IndicatorObservation { window: last, value }) = self.values.back().copied() else {
            return self.silence(self.learned_interval(), parameters);
        };
        let since = last.end_time(parameters.window);
        let age = window.end_time(parameters.window).since(since);
        // If senders export in different windows, the interval is learned only after two rounds of exports.
        // Until then, use the longest recent gap, so that a condition's hold time does not restart in every
        // gap.
        let is_learning =
            self.distances.is_empty() && self.values.len() > 2 && genesis.rules.reports_await_series();
        let interval = if is_learning {
            let gaps = self.recent_sample_intervals(None, parameters);
            gaps.filter(|gap| *gap <= parameters.longest_hold).max().unwrap_or(learned)
        } else {
            learned
        };
        // A value is held for 1.5 export intervals, which tolerates a late sample, but never beyond
        // `longest_hold`.
        if age.times(2) <= interval.times(3) && age <= parameters.longest_hold {
            IndicatorReading::Held { value, since }
        } else {
            self.silence(self.learned_interval(), parameters)
        }
    }

    /// Stores the value of a window that had a quorum of reports, and the time since the previous value
    /// (FOLD-R3, FOLD-R4).
    fn record_value(
        &mut self,
        window: WindowIndex,
        value: Interval,
        is_staggered: bool,
        parameters: &Parameters,
    ) {
        if let Some(distance) = self.measure_export_interval(window, is_staggered, parameters) {
            self.distances.push_back(distance.as_millis());
            if self.distances.len() > MAX_STORED_INTERVALS {
                self.distances.pop_front();
            }
        }
        self.push_value(window, value);
    }

    /// Returns the measurement of a metric's export interval that a window with samples provides. Returns
    /// `None` if there is no usable measurement, for example after an outage. `is_staggered` is true if the
    /// metric's senders export in different windows.
    fn measure_export_interval(
        &self,
        window: WindowIndex,
        is_staggered: bool,
        parameters: &Parameters,
    ) -> Option<Millis> {
        let gaps = self.recent_sample_intervals(Some(window), parameters);
        let is_usual = |gap: &Millis| *gap <= parameters.longest_hold;
        let last_gap = gaps.clone().last()?;
        // FOLD-R3, FOLD-R4: a gap is no export interval if it may hide a missed sample, or is as long as an
        // outage.
        let may_have_missed_sample = self.last_uncertain.is_some();
        if may_have_missed_sample || !is_usual(&last_gap) {
            return None;
        }
        if !is_staggered {
            return Some(last_gap);
        }
        // Use the longest gap. Workers that export 10 s apart once a minute are silent for 50 s in every
        // round, although half of the gaps are 10 s.
        let longest = gaps.max()?;
        let has_full_history = self.values.len() == MAX_RECENT_VALUES;
        (has_full_history && is_usual(&longest)).then_some(longest)
    }

    /// Returns the time between each two successive windows in which a value was stored. If `next` is given,
    /// it is treated as one more such window.
    fn recent_sample_intervals(
        &self,
        next: Option<WindowIndex>,
        parameters: &Parameters,
    ) -> impl Iterator<Item = Millis> + Clone {
        let windows = self.values.iter().map(|seen| seen.window).chain(next);
        let ends = windows.map(|window| window.end_time(parameters.window));
        ends.clone().skip(1).zip(ends).map(|(later, earlier)| later.since(earlier))
    }
}
