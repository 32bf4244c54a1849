//! Lets a monitor continue after a downtime, once the requests of its predecessor have been replayed into it.
//!
//! Invariant: each increase of a window that was never reported is in exactly one later report, with its true age.

use std::collections::BTreeMap;

use super::{Monitor, MonitorParameters};
use crate::{
    coverage::{CoverageTracker, LossScope},
    partition::{SortedSummaries, SourcePartition},
    point::MetricKind,
    tally::IngestTally,
};
use quorate_documents::observation::{
    SeriesKey, SeriesSummary,
    combined::{CombinedGrowth, CombinedSeries, CombinedValue, Freshness, IncreaseAge, Turnover},
};
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// How old a sample from the downtime may be. A relay delivers those after the restart, and they use the quota of new ones.
const MAX_BACKLOG: Millis = Millis::from_secs(5 * 60);

/// How long after a start the first reported window ends, at least. A relay retries every 5 s, and sooner after a short
/// downtime. What it delivers after that window's report is late.
const WAIT_FOR_RELAYS: Millis = Millis::from_secs(8);

/// A series' increases, by the time at which their period starts, if that is known.
type IncreasesByStart = BTreeMap<Option<UnixMillis>, Quantity>;

/// The windows between the predecessor's last report and this monitor's first.
#[derive(Clone, Debug)]
pub(super) struct Unreported {
    /// The oldest of them that still accepts samples.
    pub(super) oldest_open: WindowIndex,
    increases: BTreeMap<(SeriesKey, MetricKind), IncreasesByStart>,
}

impl Monitor {
    /// Returns a monitor with the same policies and no data, which started at `started_at` with this window length.
    #[doc(hidden)]
    #[must_use]
    pub fn to_empty(&self, window: Millis, started_at: UnixMillis) -> Self {
        let mut monitor = Self::new(self.parameters.with_window(window), started_at);
        for source in self.dedicated.keys() {
            monitor.reserve_partition(source);
        }
        monitor.priority_sources.clone_from(&self.priority_sources);
        monitor.selecting = self.selecting.to_empty();
        monitor.lookback = self.lookback;
        monitor.policy_reads.clone_from(&self.policy_reads);
        monitor
    }

    /// Continues at `now` after a replay of the telemetry log, with this window length. Records the time
    /// since the last report as a loss, and keeps that time's increases for the next report. Needs rules 4.
    #[doc(hidden)]
    pub fn resume(&mut self, window: Millis, now: UnixMillis) {
        let old_window = self.parameters.window;
        let mut unreported = self
            .unreported
            .take()
            .unwrap_or(Unreported { oldest_open: self.oldest_open, increases: BTreeMap::new() });
        // The coverage tracker is replaced below, so keep its losses.
        for scope in self.coverage.scopes_without_samples(now) {
            self.recent_losses.record_scope(scope, |source| self.dedicated.contains_key(source), now);
        }
        let downtime = now.since(unreported.oldest_open.start(old_window));
        // In a long downtime, any sender may have been replaced.
        if downtime > self.lookback {
            let has_quota = |_: &_| true; // Not used for a loss of all sources.
            self.recent_losses.record_scope(&LossScope::All, has_quota, now);
        }
        // Give relays time to deliver their backlog before the first report. A short downtime needs less.
        let ready_at = now.plus(downtime.min(WAIT_FOR_RELAYS));
        let first_reported = WindowIndex::from_time(ready_at, window);
        if window == old_window {
            // Recent windows stay open for that backlog.
            self.close_unreported(&mut unreported, WindowIndex::from_time(now.minus(MAX_BACKLOG), window));
            self.oldest_open = self.oldest_open.max(first_reported);
            self.recent_losses.record_downtime(now);
        } else {
            // Windows of the old length cannot continue, so close all of them.
            let after_all_windows = WindowIndex::new(u64::MAX);
            self.close_unreported(&mut unreported, after_all_windows);
            self.parameters = self.parameters.with_window(window);
            self.selecting = self.selecting.to_empty();
            self.oldest_open = first_reported;
            unreported.oldest_open = WindowIndex::from_time(now, window);
            // The current window lacks the samples of those windows, so only an export after it makes a sender exact.
            self.recent_losses.record_downtime(unreported.oldest_open.end_time(window));
        }

        self.unreported = Some(unreported);
        // The monitor counts as listening only from `ready_at`, so the first report declares a loss.
        self.coverage = CoverageTracker::new(self.parameters.rules, window, ready_at);
        self.tally = IngestTally::new();
    }

    /// Returns whether the first report after a downtime is still to come.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_unreported_windows(&self) -> bool {
        self.unreported.is_some()
    }

    /// Returns whether some sender from before a downtime has not exported since.
    #[doc(hidden)]
    #[must_use]
    pub const fn awaits_senders(&self) -> bool {
        self.recent_losses.has_downtime()
    }

    /// Closes the unreported windows before `first`, and lists the senders that must export again.
    pub(super) fn finish_unreported(&mut self, first: WindowIndex) -> Option<Unreported> {
        let mut unreported = self.unreported.take()?;
        let known_since = unreported.oldest_open.start(self.parameters.window).minus(self.lookback);
        self.close_unreported(&mut unreported, first);
        let partitions = self.dedicated.values().chain([&self.others]);
        self.recent_losses
            .await_senders(partitions.flat_map(|partition| partition.senders_since(known_since)));
        Some(unreported)
    }

    /// Closes the windows before `until` without reporting them, and adds their increases to `unreported`.
    fn close_unreported(&mut self, unreported: &mut Unreported, until: WindowIndex) {
        let length = self.parameters.window;
        let saved_oldest_open = self.oldest_open;
        while let Some(window) = self.partitions().filter_map(SourcePartition::oldest_window).min()
            && window < until
        {
            // `close_partitions` refuses windows before `oldest_open`, so move that back until the loop ends.
            self.oldest_open = window;
            for (series, summary) in self.close_partitions(window).unwrap_or_default() {
                let SeriesSummary::Combined(CombinedSeries { value: CombinedValue::Growth(growth), .. }) =
                    summary
                else {
                    continue; // Only increases are carried over. A later sample replaces a level.
                };
                for (age, increase) in growth.increases {
                    // `age` is how many windows ago the increase's period began, if known. Store that as a
                    // time, because the window that reports it is not known yet.
                    let start = age.windows().map(|age| window.start(length).minus(length.times(age)));
                    let sum =
                        unreported.increases.entry(series.clone()).or_default().entry(start).or_default();
                    *sum = sum.plus(increase);
                }
            }
        }
        self.oldest_open = saved_oldest_open;
        unreported.oldest_open = unreported.oldest_open.max(until);
    }
}

impl Unreported {
    /// Adds the increases to the summaries of the first window that is reported.
    pub(super) fn add_to(self, summaries: &mut SortedSummaries, window: WindowIndex, length: Millis) {
        let mut by_series = BTreeMap::from_iter(std::mem::take(summaries));
        for (series, increases) in self.increases {
            // A series that has no value in this window gets an empty entry to carry its increases.
            let summary = by_series.entry(series).or_insert(SeriesSummary::Combined(CombinedSeries {
                freshness: Freshness::Overdue,
                interval: Millis::ZERO,
                value: CombinedValue::Unchanged,
                totals: None,
                turnover: Turnover::None,
            }));
            let age_of = |start: UnixMillis| {
                let first = WindowIndex::from_time(start, length);
                IncreaseAge::from_windows(window.index().saturating_sub(first.index()))
            };
            let aged = increases
                .into_iter()
                .map(|(start, increase)| (start.map_or(IncreaseAge::UNKNOWN, age_of), increase));
            if let SeriesSummary::Combined(combined) = summary {
                add_increases(combined, aged);
            }
        }
        summaries.extend(by_series);
    }
}

/// Adds increases from unreported windows to a series' summary, and marks the series as sampled. Any level
/// that it had is replaced. Each increase comes with the age of its period's start, and those of the same age
/// are summed.
fn add_increases(series: &mut CombinedSeries, increases: impl Iterator<Item = (IncreaseAge, Quantity)>) {
    let mut growth = match std::mem::replace(&mut series.value, CombinedValue::Unchanged) {
        CombinedValue::Growth(growth) => *growth,
        CombinedValue::Level(_) | CombinedValue::Unchanged => CombinedGrowth::default(),
    };
    // The fold counts events only from a series that is marked as sampled, so this one must be marked. But
    // its `newest` increase was carried over from an earlier window, and would then look new. So move that
    // increase to `doubtful`, where it raises only the upper bound, and drop its rate.
    if series.freshness != Freshness::Sampled {
        series.freshness = Freshness::Sampled;
        growth = CombinedGrowth {
            doubtful: growth.newest.plus(growth.doubtful),
            lacks_rates: true,
            unit: growth.unit,
            ..CombinedGrowth::default()
        };
    }
    let mut by_age = BTreeMap::from_iter(growth.increases);
    for (age, increase) in increases {
        let sum = by_age.entry(age).or_default();
        *sum = sum.plus(increase);
    }
    growth.increases = Vec::from_iter(by_age);
    series.value = CombinedValue::Growth(Box::new(growth));
}

impl MonitorParameters {
    fn with_window(self, window: Millis) -> Self {
        if window == self.window { self } else { Self { window, ahead: window.times(2), ..self } }
    }
}
