//! Finds a replica that keeps restarting. Each of its processes may end before it could notice anything else.
//!
//! Invariant: the fault needs nothing but the times of the starts.

use serde::{Deserialize, Serialize};

use super::{Fault, ProblemKind, Subject};
use crate::text::format_elapsed;
use quorate_types::{Millis, UnixMillis};

/// The number of starts within [`PERIOD`] that is a fault. Someone who edits the configuration causes fewer.
const REPEATED_STARTS: usize = 5;
const PERIOD: Millis = Millis::from_secs(15 * 60);
/// How long a process must run to end the fault. It takes about two minutes to have complete readings.
const STABLE_AFTER: Millis = Millis::from_secs(180);

/// The times of the newest starts, the oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Starts(Vec<UnixMillis>);

impl Starts {
    pub(super) fn record(&mut self, now: UnixMillis) {
        let Self(starts) = self;
        starts.retain(|start| *start <= now && now.since(*start) < PERIOD);
        starts.push(now);
        let excess = starts.len().saturating_sub(REPEATED_STARTS);
        starts.drain(..excess);
    }

    /// Returns a fault if the replica has started too often, and this process has not run for long enough to
    /// end that.
    pub(super) fn fault(&self, replica: &str, uptime: Millis, page_after: Millis) -> Option<Fault> {
        let Self(starts) = self;
        if starts.len() < REPEATED_STARTS || uptime >= STABLE_AFTER.min(page_after) {
            return None;
        }
        let first = starts.first()?;
        let last = starts.last()?;
        let cause =
            format!("it has started {REPEATED_STARTS} times in {}", format_elapsed(last.since(*first)));
        Some(
            Fault::new(ProblemKind::Restarting, Subject::Replica(replica.to_owned()), cause)
                .since(Some(*first)),
        )
    }
}
