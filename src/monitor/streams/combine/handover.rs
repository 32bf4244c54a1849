//! Pairs each new worker with the one that it has replaced, so that a deploy does not double a counter's rate. It does
//! not affect the number of events.
//!
//! Invariant: one rate of each pair counts.

use std::collections::BTreeSet;

use super::{Closing, Freshness, Part, StreamValue, is_overdue};
use quorate_types::{Millis, Quantity, UnixMillis};

/// Returns the indexes of the `parts` (a series' senders) whose rate must not count, because a deploy would
/// otherwise double the total. Each new worker is paired with the counter that seems to have ended nearest to
/// its start, and only one rate of the pair counts.
///
/// `recent_times` has the time of each recent counter's last sample, including those whose value has expired.
///
/// For example, a worker finishes 10 jobs a second and is replaced. Its rate is carried forward until its
/// next export is due. Together with its successor's rate, the series would show 20 jobs a second.
pub(super) fn duplicate_rates(
    parts: &[Part<'_>],
    recent_times: &[UnixMillis],
    closing: &Closing<'_>,
) -> BTreeSet<usize> {
    let mut duplicates = BTreeSet::new();
    // A rate can count twice only if an ended counter's value is still carried.
    if !parts.iter().any(|part| part.freshness == Freshness::Carried && part.seems_ended(closing)) {
        return duplicates;
    }
    let mut ended = find_ended_counters(parts, recent_times, closing);
    for (start, successor) in find_new_workers(parts, closing) {
        let stream = parts[successor].stream;
        let Some((at, predecessor)) = nearest_ended(&ended, start, stream.first) else { continue };
        ended.remove(&(at, predecessor));
        // An expired predecessor has no part, and only a carried one still has a rate that could count twice.
        if let Some(old) = parts.get(predecessor).filter(|old| old.freshness == Freshness::Carried) {
            let duplicate = if is_warming_up(&parts[successor], old) { successor } else { predecessor };
            duplicates.insert(duplicate);
        }
    }
    duplicates
}

/// Returns whether a `new` worker has exported only once, with a lower rate than the `old` one that it replaces.
/// A first export includes the time before the worker was ready, so the old rate is then the better estimate.
fn is_warming_up(new: &Part<'_>, old: &Part<'_>) -> bool {
    let has_exported_once = new.stream.first == new.stream.newest;
    has_exported_once && new.rate() < old.rate()
}

/// Returns the time of the last sample and the index of each counter that seems to have ended.
///
/// An expired counter has no part, so it gets an index beyond `parts`. Pairing it keeps its successor from
/// replacing another counter.
fn find_ended_counters(
    parts: &[Part<'_>],
    recent_times: &[UnixMillis],
    closing: &Closing<'_>,
) -> BTreeSet<(UnixMillis, usize)> {
    let expired = recent_times.iter().copied().filter(|newest| *newest < closing.oldest_live());
    let unused_indexes = parts.len()..;
    let mut ended = BTreeSet::from_iter(expired.zip(unused_indexes));
    for (index, part) in parts.iter().enumerate() {
        if part.seems_ended(closing) {
            ended.insert((part.stream.newest, index));
        }
    }
    ended
}

/// Returns the start time and the index of each worker that started recently and has not ended. The result is
/// empty while no sender's export interval is known.
fn find_new_workers(parts: &[Part<'_>], closing: &Closing<'_>) -> BTreeSet<(UnixMillis, usize)> {
    let intervals = parts.iter().filter_map(|part| part.stream.gaps.interval(closing.lookback));
    let Some(shortest_interval) = intervals.min() else { return BTreeSet::new() };
    let running = parts.iter().enumerate().filter(|(_, part)| !part.seems_ended(closing));
    running
        .filter_map(|(index, part)| Some((part.recent_start(shortest_interval, closing)?, index)))
        .collect()
}

/// Returns the counter that ended nearest to a worker's `start`, among those that ended before the worker's
/// `first_export`. Each counter in `ended` is the time of its last sample and its index.
fn nearest_ended(
    ended: &BTreeSet<(UnixMillis, usize)>,
    start: UnixMillis,
    first_export: UnixMillis,
) -> Option<(UnixMillis, usize)> {
    // The set is ordered by time first, so `(time, lowest_index)` precedes every other entry of that time.
    let lowest_index = 0;
    let before_start = ended.range(..(start, lowest_index)).next_back();
    let after_start = ended.range((start, lowest_index)..(first_export, lowest_index)).next();
    let distance = |at: UnixMillis| at.since(start).max(start.since(at));
    before_start.into_iter().chain(after_start).copied().min_by_key(|(at, _)| distance(*at))
}

impl Part<'_> {
    /// Returns about when this worker started, or `None` if it is not a new worker. `interval` is the
    /// shortest export interval in its series. A process whose export covers less than half of that is a
    /// short task, not a worker.
    fn recent_start(&self, interval: Millis, closing: &Closing<'_>) -> Option<UnixMillis> {
        let StreamValue::Counter(counter) = &self.stream.value else { return None };
        let is_worker = counter.period.times(2) >= interval && !self.stream.has_periodic_sender;
        let is_new = !is_overdue(closing.end().since(self.stream.first), counter.period);
        (is_worker && is_new).then(|| self.stream.first.minus(counter.period))
    }

    /// Returns whether the newest sample was a final export, or the next one is due.
    fn seems_ended(&self, closing: &Closing<'_>) -> bool {
        let age = closing.end().since(self.stream.newest);
        let is_due = self.stream.gaps.interval(closing.lookback).is_some_and(|interval| age > interval);
        is_due || self.stream.is_early == Some(true)
    }

    /// Returns a counter's events per millisecond.
    fn rate(&self) -> Option<Quantity> {
        let StreamValue::Counter(counter) = &self.stream.value else { return None };
        let pace = counter.pace();
        // A first export has no elapsed time, so the period that it covers is used.
        pace.increase.divided_by(pace.elapsed.max(counter.period).as_millis())
    }
}
