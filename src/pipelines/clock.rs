//! Counted time (term 2): the time outside a pipeline's pauses and the engine's outages.
//!
//! Invariant: a moment that is in several of those periods is left out once.

use crate::{Interval, Pipeline};
use quorate_types::{Millis, UnixMillis};

/// Measures counted time up to a fixed present.
pub(crate) struct Stopwatch {
    /// The pauses and outages, in order of their starts. They may overlap.
    stops: Vec<Interval>,
    now: UnixMillis,
}

impl Stopwatch {
    pub(crate) fn new(pipeline: &Pipeline, outages: &[Interval], now: UnixMillis) -> Self {
        let pauses = pipeline.pauses.iter().map(|pause| pause.during);
        let mut stops = Vec::from_iter(pauses.chain(outages.iter().copied()));
        stops.sort_by_key(|stop| stop.start);
        Self { stops, now }
    }

    /// Returns the time from `start` until now, without the pauses and outages.
    pub(crate) fn since(&self, start: UnixMillis) -> Millis {
        let mut counted = Millis::ZERO;
        // Add up the gaps between the stops (pauses and outages), which are sorted by their start. Stops can
        // overlap, so this only ever moves forward, and `since` is zero for a stop that starts before it.
        let mut covered_until = start;
        for stop in &self.stops {
            let gap_end = stop.start.min(self.now);
            counted = counted.plus(gap_end.since(covered_until));
            let stop_end = stop.end.unwrap_or(self.now).max(stop.start);
            covered_until = covered_until.max(stop_end);
        }
        counted.plus(self.now.since(covered_until))
    }

    /// Returns when `limit` will be reached since `start`, unless time stops again. It is `None` while time stands still.
    pub(crate) fn reaches(&self, start: UnixMillis, limit: Millis) -> Option<UnixMillis> {
        let mut resumes = self.now.max(start);
        for stop in &self.stops {
            if stop.contains(resumes) {
                resumes = stop.end?;
            }
        }
        Some(resumes.plus(limit).minus(self.since(start)))
    }
}
