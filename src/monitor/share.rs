//! A share: all that the monitor keeps of one source, or of all sources that have no share of their own.
//!
//! Each share has limits of its own, on series, on remembered streams and on the samples of open windows. Whoever posts more loses
//! its own oldest streams and newest samples. Invariant: nothing that is posted to one share changes what another one gives.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    point::{MetricKind, Point, UnixNanos},
    reason::Reason,
    selecting::Selecting,
    series::{Entry, SERIES_IDLE, SeriesId, SeriesIndex},
    streams::Streams,
    unselected::{Unselected, UnselectedSeries},
    windows::{ClosedWindow, ShareLimits, Windows},
};
use quorate_documents::{
    observation::{Awaited, SeriesKey, SeriesSummary},
    rules::Rules,
};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

/// The most series of a source that are kept only because their names end in `heartbeat`. They must not use up its quota.
const MAX_HEARTBEATS: usize = 64;

/// Every series of a closed window with its kind.
pub(crate) type Kinds = BTreeMap<(SeriesKey, MetricKind), SeriesSummary>;

/// What is kept of one source, or of several.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    index: SeriesIndex,
    streams: Streams,
    windows: Windows,
    pub(crate) unselected: Unselected,
}

impl Share {
    /// That of all sources without their own, for a monitor that began to listen then.
    pub(crate) const fn of_others(rules: Rules, limits: ShareLimits, started_at: UnixMillis) -> Self {
        Self {
            index: SeriesIndex::new(),
            streams: Streams::new(rules, limits.streams, UnixNanos::from_millis(started_at)),
            windows: Windows::of_several(rules, limits),
            unselected: Unselected::new(),
        }
    }

    pub(crate) const fn set_series_quota(&mut self, series: usize) {
        self.index.quota = series;
    }

    /// Takes out what is known of a source, which has a share of its own from now on.
    pub(crate) fn split(&mut self, limits: ShareLimits, source: &SourceId) -> Self {
        let (index, moved) = self.index.split(source);
        Self {
            index,
            streams: self.streams.split(&moved),
            windows: self.windows.split(source, &moved, limits),
            unselected: self.unselected.split(source),
        }
    }

    /// Takes a point of this source into its window, or passes over it if nobody wants its series.
    pub(crate) fn take(
        &mut self,
        point: &Point<'_>,
        source: &str,
        window: WindowIndex,
        per_stream: usize,
        selecting: &mut Selecting,
        on_new_series: impl FnOnce(&SeriesKey, bool),
    ) -> Result<(), Reason> {
        match self.place(point, source, selecting, on_new_series)? {
            Some(series) => self.windows.add(window, series, point, source, per_stream)?,
            None => selecting.pass_over(window),
        }
        Ok(())
    }

    /// The place of the point's series, if that is wanted.
    fn place(
        &mut self,
        point: &Point<'_>,
        source: &str,
        selecting: &Selecting,
        on_new_series: impl FnOnce(&SeriesKey, bool),
    ) -> Result<Option<SeriesId>, Reason> {
        if self.unselected.passes_over(point, source) {
            return Ok(None);
        }
        if let Some(series) = self.index.find(point) {
            return Ok(Some(series));
        }
        let key = point.series_key();
        let is_wanted = selecting.wants(&key);
        on_new_series(&key, is_wanted);
        let is_surplus = || self.index.heartbeats_of(source) >= MAX_HEARTBEATS && !selecting.names(&key);
        if !is_wanted || is_surplus() {
            let series =
                UnselectedSeries::new(point.identity, point.sample.kind, point.sample.time.to_millis());
            self.unselected.add(key.source, point.fingerprint, series);
            return Ok(None);
        }
        let series = self.index.add(point, key)?;
        if let Some(passed) = self.unselected.remove(point, source) {
            self.index.forget_stream(series, UnixNanos::from_millis(passed.plus(Millis::new(1))));
        }
        Ok(Some(series))
    }

    /// Series that nobody wants any more give up their samples and their part of the quota.
    pub(crate) fn drop_leftovers(&mut self, selecting: &mut Selecting) {
        let leftovers = self.index.those(|entry| !selecting.wants(&entry.key));
        self.windows.drop_series(&leftovers).into_iter().for_each(|window| selecting.pass_over(window));
        for series in leftovers {
            if let Some(Entry { key, kind, identity, fingerprint, last_sample, .. }) =
                self.index.entry(series)
            {
                self.unselected.add(
                    key.source.clone(),
                    *fingerprint,
                    UnselectedSeries::new(identity, *kind, *last_sample),
                );
            }
            self.streams.drop_series(series);
            self.index.drop_series(series, UnixNanos::ZERO);
        }
    }

    /// Closes a window, and those before it that are still open, into `kinds`. Gives how many streams of each source were forgotten for
    /// want of room.
    pub(crate) fn close(
        &mut self,
        window: WindowIndex,
        length: Millis,
        kinds: &mut Vec<((SeriesKey, MetricKind), SeriesSummary)>,
        without_baseline: &mut BTreeSet<SourceId>,
    ) -> BTreeMap<SourceId, u64> {
        while let Some(oldest) = self.windows.oldest().filter(|oldest| *oldest < window) {
            let ClosedWindow { ended, .. } = self.close_window(oldest, length);
            self.drop_ended(&ended);
        }
        let closed = self.close_window(window, length);
        let entries = closed.without_baseline.iter().filter_map(|series| self.index.entry(*series));
        without_baseline.extend(entries.map(|entry| entry.key.source.clone()));
        let ClosedWindow { mut summaries, ended, .. } = closed;
        // Sorting references is much cheaper than moving keys and summaries.
        let mut sorted: Vec<_> = summaries
            .iter_mut()
            .filter_map(|(id, summary)| Some((self.index.entry(*id)?, summary)))
            .collect();
        sorted
            .sort_unstable_by(|(one, _), (other, _)| one.key.cmp(&other.key).then(one.kind.cmp(&other.kind)));
        kinds.extend(sorted.into_iter().map(|(entry, summary)| {
            (
                ((*entry.key).clone(), entry.kind),
                std::mem::replace(summary, SeriesSummary::Awaited(Awaited::Unseen)),
            )
        }));
        self.drop_ended(&ended);
        self.make_room(window.start(length).minus(SERIES_IDLE))
    }

    fn close_window(&mut self, window: WindowIndex, length: Millis) -> ClosedWindow {
        let closed = self.windows.close(window, &mut self.streams, &self.index);
        for (series, time) in &closed.newest {
            if let Some(summary) = closed.summaries.get(series) {
                self.index.note_export(*series, time.to_millis(), summary, length);
            }
        }
        closed
    }

    /// Returns the series that it keeps samples of.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.index.entries()
    }

    /// Levels that ended and did not come back make room at once. What counts up keeps its place, because its
    /// streams may go on.
    fn drop_ended(&mut self, ended: &BTreeMap<SeriesId, UnixNanos>) {
        for (series, time) in ended {
            let gone = |entry: &Entry| {
                matches!(entry.kind, MetricKind::Gauge | MetricKind::Sum)
                    && entry.last_sample <= time.to_millis()
            };
            if self.index.entry(*series).is_some_and(gone) {
                self.index.drop_series(*series, UnixNanos::ZERO);
            }
        }
    }

    fn make_room(&mut self, idle_since: UnixMillis) -> BTreeMap<SourceId, u64> {
        self.unselected.forget_idle(idle_since);
        for series in self.index.those(|entry| entry.last_sample < idle_since) {
            let newest_start = self.streams.drop_series(series);
            self.index.drop_series(series, newest_start);
        }
        self.streams.forget_idle(&mut self.index, idle_since);
        self.streams.evict(&mut self.index)
    }

    /// How many series a source has, selected or not.
    pub(crate) fn series_of(&self, source: &str) -> usize {
        self.index.series_of(source) + self.unselected.series_of(source)
    }

    /// How many series there are.
    pub(crate) fn series_count(&self) -> usize {
        self.index.len() + self.unselected.len()
    }

    /// How many cumulative streams it knows the last value of.
    pub(crate) fn stream_count(&self) -> usize {
        self.streams.len()
    }
}
