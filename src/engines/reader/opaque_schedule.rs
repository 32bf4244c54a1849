//! Estimates when a schedule that quorate cannot evaluate is due, for an engine that creates its runs in advance.
//!
//! The estimate applies only while no run is planned. Invariant: it owes no run that a working scheduler has declined
//! to plan.

use quorate_pipelines::{Runs, Trigger};
use quorate_types::{Millis, UnixMillis};

/// The period to assume until a schedule has had two runs.
const DEFAULT_PERIOD: Millis = Millis::from_secs(86_400);

/// An active schedule whose due times only the engine can compute.
#[derive(Clone, Debug)]
pub(crate) struct OpaqueSchedule {
    /// The approximate time between runs, if the schedule states it.
    pub(crate) period: Option<Millis>,
    /// The time from which it may have no further run.
    pub(crate) may_end_from: Option<UnixMillis>,
    /// When the engine's scheduler last created a future run of any pipeline.
    pub(crate) scheduler_seen_at: Option<UnixMillis>,
}

impl OpaqueSchedule {
    /// Returns when the next run is probably due, or `None` if the lack of a planned run is no fault.
    /// `last_activity` is the due time of the last scheduled run, or a later change of the schedule.
    pub(super) fn estimate_next_due(
        &self,
        runs: &Runs,
        last_activity: UnixMillis,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        // A scheduler that has worked since would have planned the next run, unless that is far away or does not exist.
        let was_considered = self.scheduler_seen_at.is_some_and(|seen| seen > last_activity);
        let may_have_ended = self.may_end_from.is_some_and(|end| end <= now);
        if was_considered || may_have_ended {
            return None;
        }
        let period = self.period.or_else(|| find_last_gap(runs)).unwrap_or(DEFAULT_PERIOD);
        Some(last_activity.plus(period))
    }
}

/// Returns the time between the last two due times that have a scheduled run.
fn find_last_gap(runs: &Runs) -> Option<Millis> {
    let mut newest_first =
        runs.iter().rev().filter(|run| run.trigger == Trigger::Schedule).map(|run| run.due);
    let last = newest_first.next()?;
    Some(last.since(newest_first.find(|due| *due < last)?))
}
