//! Spans of time of which samples may have been missed. It does not know whose. Invariant: a span that was noted is forgotten
//! only once every window that it touches is closed; at worst it has grown.

use quorate_types::UnixMillis;

/// How many gaps are remembered; more of them within one deadline are one long gap.
const MAX_GAPS: usize = 64;

/// Spans from a first to a last time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gaps(Vec<(UnixMillis, UnixMillis)>);

impl Gaps {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (UnixMillis, UnixMillis)> {
        self.0.iter().copied()
    }

    /// Notes that samples with times from `from` to `to` may have been missed.
    pub(crate) fn note(&mut self, from: UnixMillis, to: UnixMillis) {
        let full = self.0.len() >= MAX_GAPS;
        match self.0.last_mut() {
            Some((start, end)) if full || (*start <= from && from <= *end) => {
                *start = (*start).min(from);
                *end = (*end).max(to);
            }
            Some(_) | None => self.0.push((from, to)),
        }
    }

    /// Whether one touches the span from `start` to just before `close`.
    pub(crate) fn touch(&self, start: UnixMillis, close: UnixMillis) -> bool {
        self.0.iter().any(|(from, to)| *from < close && *to >= start)
    }

    /// Forgets those that ended before this time.
    pub(crate) fn forget_before(&mut self, time: UnixMillis) {
        self.0.retain(|(_, to)| *to >= time);
    }
}
