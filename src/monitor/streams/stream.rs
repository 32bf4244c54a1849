//! One sender's stream of one series: its last value, and when its next sample is due.

use super::{Closing, counter::Counter};
use crate::{point::UnixNanos, series::SERIES_IDLE_TIMEOUT, windows::StreamKey};
use quorate_documents::observation::combined::{Totals, longest_export_interval, overdue_after};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The number of gaps between samples from which the export interval is taken. The two servers of a high-availability
/// pair need two, and four let a faster interval take effect soon.
const RECENT_GAPS: usize = 4;

/// The number of lookbacks for which a level without an export interval is kept, to learn whether it is merely slow.
const SLOW_LEVEL_LOOKBACKS: u64 = 10;

/// What is known about a stream in the window that is being closed, besides its samples.
#[derive(Clone, Copy)]
pub(super) struct StreamWindow<'a> {
    pub(super) closing: &'a Closing<'a>,
    pub(super) key: &'a StreamKey,
    /// The time before which the series may have lost samples, if that is recent.
    pub(super) lost_until: Option<UnixMillis>,
    /// The time of the sender's newest export in the window.
    pub(super) export: Option<UnixMillis>,
    /// The time of the sender's newest scrape, if it failed.
    pub(super) failed_scrape: Option<UnixMillis>,
    /// Whether the sender's earlier export was a scrape.
    pub(super) is_scraped: bool,
    /// Whether Prometheus has removed the sender as a target in the window.
    pub(super) is_removed: bool,
    /// Whether two servers have recently taken turns to scrape the sender.
    pub(super) is_paired: bool,
}

impl StreamWindow<'_> {
    /// Returns the gap that a stream with this interval may have after one server of a pair has stopped. For
    /// example, two servers that each scrape every 30 s can give a sample every 15 s. With one left, the gap
    /// doubles.
    pub(super) fn allow_for_pair(&self, interval: Millis) -> Millis {
        let of_one_server = interval.times(2).min(longest_export_interval(self.closing.lookback));
        if self.is_paired { interval.max(of_one_server) } else { interval }
    }
}

/// The value and timing of one series from one sender. It is *live* while that value is valid: until an end
/// marker, or until one lookback (the setting `longest_hold`) has passed without a sample.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    /// The times of the first and the newest sample, which are zero until there is one.
    pub(super) first: UnixMillis,
    pub(super) newest: UnixMillis,
    /// The recent times between samples, from which the export interval is estimated.
    pub(super) gaps: Gaps,
    /// Whether an end marker has followed the newest sample.
    pub(super) has_ended: bool,
    /// Whether the stream has ended only because the scrapes of its sender fail, or because its samples are too rare.
    pub(super) is_unreachable: bool,
    /// Whether a failed scrape would explain why the stream has no newer sample. That lasts while nothing arrives from
    /// the target, as in an outage of Prometheus or a relay.
    pub(super) awaits_scrape: bool,
    /// Whether the stream is a level that is kept only because of `awaits_scrape`. A new sample replaces it.
    pub(super) is_dormant: bool,
    /// Whether the newest sample came clearly before it was due, as the export of a process that shuts down does. It is
    /// `None` while the stream has shown no export interval.
    pub(super) is_early: Option<bool>,
    /// Whether the stream's process had exported before the stream began, unlike a task that exports once.
    pub(super) has_periodic_sender: bool,
    pub(super) value: StreamValue,
}

/// The last value of a gauge or an up-down counter (`Level`), or the state of a counter or histogram.
#[derive(Clone, Debug)]
pub(super) enum StreamValue {
    Level(Quantity),
    Counter(Box<Counter>),
}

/// The longest gap before a sample in each of the last windows with samples, in milliseconds and newest first. Zero
/// stands for no gap yet.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gaps([u32; RECENT_GAPS]);

impl Gaps {
    pub(super) fn push(&mut self, gap: Millis) {
        if gap > Millis::ZERO {
            self.0.rotate_right(1);
            self.0[0] = u32::try_from(gap.as_millis()).unwrap_or(u32::MAX);
        }
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Millis> {
        self.0.into_iter().filter(|gap| *gap > 0).map(|gap| Millis::new(gap.into()))
    }

    /// Returns whether the only gap so far is two or three times `interval`, to within 5%. One or two lost
    /// exports would leave such a gap.
    fn may_be_lost_exports(self, interval: Millis) -> bool {
        let [only, earlier, ..] = self.0.map(u64::from);
        earlier == 0
            && [2, 3].iter().any(|count| interval.times(*count).as_millis().abs_diff(only) <= only / 20)
    }

    /// Returns the export interval. A gap longer than the lookback was an outage.
    pub(super) fn interval(self, lookback: Millis) -> Option<Millis> {
        self.iter().filter(|gap| *gap <= lookback).max()
    }

    /// Returns the usual time between the stream's samples, or `None` if it is unknown. One long gap does not
    /// make the next one normal. The lookback is how long a value stays valid without a new sample.
    pub(super) fn usual(self, lookback: Millis) -> Option<Millis> {
        let mut sorted = self.0;
        sorted.sort_unstable();
        let [_, third_longest, second_longest, _] = sorted.map(|gap| Millis::new(gap.into()));
        let has_three_gaps = third_longest > Millis::ZERO; // Unused slots are zero.
        let is_slow_stream = second_longest > lookback;
        // In both cases, the longest gap can be ignored as an outlier.
        if has_three_gaps || is_slow_stream { Some(second_longest) } else { self.interval(lookback) }
    }
}

/// Returns whether a sample that is expected every `interval` is overdue after `gap`.
pub(super) fn is_overdue(gap: Millis, interval: Millis) -> bool {
    gap > overdue_after(interval)
}

impl Stream {
    pub(super) fn level() -> Self {
        Self::new(StreamValue::Level(Quantity::ZERO))
    }

    /// Creates a counter. A cumulative one counts from zero if `zero_at` is given.
    pub(super) fn counter(zero_at: Option<UnixMillis>, has_periodic_sender: bool) -> Self {
        Self { has_periodic_sender, ..Self::new(StreamValue::Counter(Box::new(Counter::new(zero_at)))) }
    }

    fn new(value: StreamValue) -> Self {
        Self {
            first: UnixMillis::ZERO,
            newest: UnixMillis::ZERO,
            gaps: Gaps::default(),
            has_ended: false,
            is_unreachable: false,
            awaits_scrape: false,
            is_dormant: false,
            is_early: None,
            has_periodic_sender: false,
            value,
        }
    }

    /// Records the times of a window's samples, oldest first. Returns the longest gap before one of them.
    ///
    /// Also sets `is_early`, because a process that shuts down cleanly exports before it is due.
    pub(super) fn advance(&mut self, times: impl Iterator<Item = UnixMillis>, lookback: Millis) -> Millis {
        let mut longest = Millis::ZERO;
        for time in times {
            // `first` is zero until the stream has a sample.
            if self.first == UnixMillis::ZERO {
                self.first = time;
            } else if time > self.newest {
                let gap = time.since(self.newest);
                longest = longest.max(gap);
                // A sample can be early only against a real interval, not an outage or a gap with lost
                // exports. It must be early even against the shortest recent gap.
                self.is_early = match self.gaps.iter().min() {
                    Some(interval) if interval <= lookback && !self.gaps.may_be_lost_exports(gap) => {
                        Some(gap.times(20) < interval.times(19)) // More than 5% before it was due.
                    }
                    Some(_) | None => None,
                };
            }
            self.newest = self.newest.max(time);
            self.has_ended = false;
        }
        longest
    }

    /// Applies the window's end marker, if it has one. Prometheus also writes end markers when a scrape
    /// fails, which does not show that the sender has exited. The stream then counts as unreachable, as does a
    /// slow gauge between its exports.
    pub(super) fn apply_end_marker(&mut self, marker: Option<UnixMillis>, window: &StreamWindow<'_>) {
        let ends_now = !self.has_ended && marker.is_some_and(|marker| marker >= self.newest);
        self.has_ended |= ends_now;

        // A value can also just expire, because a restarted Prometheus writes no markers for its earlier series.
        let is_live = self.is_live(window.closing);
        let has_lost_value = ends_now || (self.awaits_scrape && !is_live);
        let is_scrape_failing = has_lost_value && self.has_recent_failed_scrape(window);
        self.is_unreachable = is_scrape_failing || self.awaits_slow_export(window.closing);

        // Remember whether a failed scrape in a later window could still explain this stream's silence.
        self.awaits_scrape = if is_live {
            window.is_scraped
        } else {
            is_scrape_failing || (self.awaits_scrape && !self.is_gone(ends_now, window))
        };
    }

    /// Returns whether a stream without a value will not return, given that no scrape of its sender is failing.
    fn is_gone(&self, ends_now: bool, window: &StreamWindow<'_>) -> bool {
        // An outage can delay a marker, and the failed scrape that wrote it is then too old to count.
        let has_timely_marker = ends_now && self.newest >= window.closing.oldest_live();
        has_timely_marker
            || window.export.is_some()
            || window.is_removed
            || window.closing.end().since(self.newest) > SERIES_IDLE_TIMEOUT
    }

    /// Returns whether a scrape of the sender has failed since the stream's last sample, and that sample is
    /// recent enough for the stream to be kept.
    fn has_recent_failed_scrape(&self, window: &StreamWindow<'_>) -> bool {
        let age = window.closing.end().since(self.newest);
        age <= SERIES_IDLE_TIMEOUT && window.failed_scrape.is_some_and(|failed_at| failed_at > self.newest)
    }

    /// Returns whether the stream is a gauge whose value has expired before its next export is due.
    fn awaits_slow_export(&self, closing: &Closing<'_>) -> bool {
        let age = closing.end().since(self.newest);
        let is_expired_gauge = !self.is_live(closing) && self.may_be_slow_level(closing);
        is_expired_gauge && self.gaps.iter().any(|gap| !is_overdue(age, gap))
    }

    /// Returns whether the stream is a level whose samples may be over a lookback apart.
    pub(super) fn may_be_slow_level(&self, closing: &Closing<'_>) -> bool {
        matches!(self.value, StreamValue::Level(_))
            && !self.has_ended
            && self.gaps.interval(closing.lookback).is_none()
            && closing.end().since(self.newest) <= closing.lookback.times(SLOW_LEVEL_LOOKBACKS)
    }

    /// Returns whether the stream has a value at the end of the window.
    pub(super) fn is_live(&self, closing: &Closing<'_>) -> bool {
        !self.has_ended && self.newest >= closing.oldest_live()
    }

    /// Returns whether the newest sample is known to be the sender's newest, and the next one is not overdue.
    pub(super) fn is_on_time(&self, window: &StreamWindow<'_>) -> bool {
        let age = window.closing.end().since(self.newest);
        Some(self.newest) >= window.lost_until
            && self.gaps.interval(window.closing.lookback).is_some_and(|interval| !is_overdue(age, interval))
    }

    /// Returns the export interval, once the stream has been watched for long enough to have shown its longest gap.
    ///
    /// The lookback is how long a value stays valid without a new sample. A longer gap is an outage.
    pub(super) fn established_interval(&self, window: &StreamWindow<'_>) -> Option<Millis> {
        let closing = window.closing;
        // A short task exports once, and then again as it exits. That single short gap is not an export
        // interval. So the stream needs a full set of `RECENT_GAPS` gaps. Alternatively, it must be a
        // lookback old, and have exported for half of that time, not counting outages.
        let outages = self.gaps.iter().filter(|gap| *gap > closing.lookback).fold(Millis::ZERO, Millis::plus);
        let exporting_time = self.newest.since(self.first.plus(outages));
        let has_lasted = self.first <= closing.oldest_live() && exporting_time.times(2) >= closing.lookback;
        let is_established = self.gaps.iter().count() == RECENT_GAPS || has_lasted;
        if !is_established {
            return None;
        }
        let interval = self.gaps.interval(closing.lookback)?;
        Some(window.allow_for_pair(interval))
    }

    /// Returns whether the stream is a counter that should have a further sample, because its newest was no final export.
    pub(super) fn is_unfinished(&self, window: &StreamWindow<'_>) -> bool {
        let StreamValue::Counter(counter) = &self.value else { return false };
        // If processes share an identity, a missing delta may only mean that the counter has stopped rising.
        // Two servers that take turns to scrape leave uneven gaps, so an early sample is then no sign of a
        // final export.
        (counter.has_total() || window.key.sender.is_one_process())
            && (self.is_early != Some(true) || window.is_paired)
    }

    /// Returns whether the stream is a counter whose newest increase is only known to be at most its running
    /// total.
    pub(super) fn is_undated(&self) -> bool {
        matches!(&self.value, StreamValue::Counter(counter) if counter.is_undated)
    }

    pub(super) fn was_reset_in(&self, closing: &Closing<'_>) -> bool {
        matches!(&self.value, StreamValue::Counter(counter) if counter.was_reset)
            && self.newest >= closing.start()
    }

    /// Returns the running total, if the stream has a start time. Without one, the totals from before and
    /// after a restart of the sender cannot be distinguished.
    pub(super) fn totals(&self, key: &StreamKey) -> Option<Totals> {
        let StreamValue::Counter(counter) = &self.value else { return None };
        if key.start == UnixNanos::ZERO {
            return None;
        }
        Totals::of_stream(key.start.as_nanos(), counter.total()?)
    }

    /// Returns whether the stream is a counter with a sample in the last two lookbacks. Its own value may
    /// have expired, but a stream that still has a value may be its successor.
    pub(super) fn is_recent_counter(&self, closing: &Closing<'_>) -> bool {
        matches!(self.value, StreamValue::Counter(_))
            && self.newest >= closing.oldest_live().minus(closing.lookback)
    }

    pub(super) fn is_regular_counter(&self, closing: &Closing<'_>) -> bool {
        matches!(self.value, StreamValue::Counter(_)) && self.gaps.interval(closing.lookback).is_some()
    }

    /// Returns whether the stream is a running total, which the next increase is computed from.
    pub(super) fn has_total(&self) -> bool {
        matches!(&self.value, StreamValue::Counter(counter) if counter.has_total())
    }

    pub(super) fn bucket_count(&self) -> usize {
        match &self.value {
            StreamValue::Level(_) => 0,
            StreamValue::Counter(counter) => counter.bucket_count(),
        }
    }
}
