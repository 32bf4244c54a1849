//! Pairs each new worker with the one that it has replaced, so that a deploy does not double a counter's rate. It does
//! not affect the number of events.
//!
//! Invariant: one rate of each pair counts.

use std::collections::BTreeSet;

use super::{Closing, Freshness, Part, StreamValue, is_overdue};
use quorate_types::{Millis, Quantity, UnixMillis};

/// Returns the positions of the parts whose rate another one already stands for. Of the counters that seem to have
/// ended, each new worker replaces the one that did so nearest to its start.
pub(super) fn duplicate_rates(
    parts: &[Part<'_>],
    recent_times: &[UnixMillis],
    closing: &Closing<'_>,
) -> BTreeSet<usize> {
    let mut duplicates = BTreeSet::new();
    if !parts.iter().any(|part| part.freshness == Freshness::Carried && part.seems_ended(closing)) {
        return duplicates;
    }
    // An expired counter has no part, but keeps its successor from replacing another one.
    let expired = recent_times.iter().copied().filter(|newest| *newest < closing.oldest_live());
    let mut ended = BTreeSet::from_iter(expired.zip(parts.len()..));
    let mut new = BTreeSet::new();
    let fastest = parts.iter().filter_map(|part| part.stream.gaps.interval(closing.lookback)).min();
    for (index, part) in parts.iter().enumerate() {
        if part.seems_ended(closing) {
            ended.insert((part.stream.newest, index));
        } else if let Some(start) = fastest.and_then(|interval| part.recent_start(interval, closing)) {
            new.insert((start, index));
        }
    }
    for (start, successor) in new {
        let stream = parts[successor].stream;
        let before = ended.range(..(start, 0)).next_back();
        let after = ended.range((start, 0)..(stream.first, 0)).next();
        let nearest =
            before.into_iter().chain(after).min_by_key(|(at, _)| at.since(start).max(start.since(*at)));
        let Some(&(at, predecessor)) = nearest else { continue };
        ended.remove(&(at, predecessor));
        if let Some(old) = parts.get(predecessor).filter(|old| old.freshness == Freshness::Carried) {
            // A first export includes the time before the worker was ready.
            let is_starting = stream.first == stream.newest && parts[successor].rate() < old.rate();
            duplicates.insert(if is_starting { successor } else { predecessor });
        }
    }
    duplicates
}

impl Part<'_> {
    /// Returns about when a new worker started. A process whose export covers much less than the `interval` of the
    /// others is a task.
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
        pace.increase.divided_by(pace.elapsed.max(counter.period).as_millis())
    }
}
