//! Tests of the rule as a whole, through the crate's public interface.
//!
//! Invariant: expected values come from spec/pipelines.md, never from the code under test.

mod engine;
mod histories;
mod oracle;
mod properties;
mod situations;

use quorate_types::{Millis, UnixMillis};

use crate::{Interval, Pipeline, Settings, Verdict, judge};

// The tests compute with plain milliseconds, so that they share no arithmetic with the product.
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// A midnight that is late enough for any history to start before it.
const ORIGIN: u64 = 1_000 * DAY;

/// All inputs of one verdict.
#[derive(Clone, Debug)]
struct Snapshot {
    pipeline: Pipeline,
    settings: Settings,
    outages: Vec<Interval>,
    now: u64,
    /// Every pause and outage starts and ends at a multiple of this duration.
    tick: u64,
}

impl Snapshot {
    fn judge(&self) -> Verdict {
        judge(&self.pipeline, &self.settings, &self.outages, time(self.now))
    }

    /// Returns the same records at another time.
    fn at(&self, now: u64) -> Self {
        Self { now, ..self.clone() }
    }
}

const fn time(millis: u64) -> UnixMillis {
    UnixMillis::new(millis)
}

const fn duration(millis: u64) -> Millis {
    Millis::new(millis)
}
