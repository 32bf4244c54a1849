//! Time ranges in which samples may have been lost. The caller tracks which sources they apply to.
//!
//! Invariant: a recorded range is discarded only after every window that it overlaps has closed. At worst it
//! is widened.

use quorate_types::UnixMillis;

/// The maximum number of stored time ranges in which samples may have been lost. Further ranges are merged
/// into the last one.
const MAX_GAPS: usize = 64;

/// A list of inclusive time ranges.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gaps(Vec<(UnixMillis, UnixMillis)>);

impl Gaps {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (UnixMillis, UnixMillis)> {
        self.0.iter().copied()
    }

    /// Records that samples with timestamps from `from` to `to` may have been lost.
    pub(crate) fn record(&mut self, from: UnixMillis, to: UnixMillis) {
        let full = self.0.len() >= MAX_GAPS;
        match self.0.last_mut() {
            // Widen the last range if the new one starts inside it, or if there is no capacity for another.
            Some((start, end)) if full || (*start <= from && from <= *end) => {
                *start = (*start).min(from);
                *end = (*end).max(to);
            }
            Some(_) | None => self.0.push((from, to)),
        }
    }

    /// Returns whether any gap overlaps the half-open range from `start` to `close`.
    pub(crate) fn overlaps(&self, start: UnixMillis, close: UnixMillis) -> bool {
        self.0.iter().any(|(from, to)| *from < close && *to >= start)
    }

    /// Discards the gaps that ended before `time`.
    pub(crate) fn forget_before(&mut self, time: UnixMillis) {
        self.0.retain(|(_, to)| *to >= time);
    }
}
