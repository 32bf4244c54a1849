//! Buffers events until they are due for processing (rules LIVE-1, LIVE-5, LIVE-6 and LIVE-8).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    event::{EventContent, ExclusionReason, LineageEvent, NANOS_PER_MILLI, RunPhase, encoded_size},
    live::{MAX_IDLE_TIME, PROCESSING_DELAY, Tracker},
    rows::NameHash,
    run::{MAX_DELIVERY_DELAY, WORKFLOW_END_GRACE},
};
use quorate_types::{Millis, UnixMillis};

/// The maximum number of buffered events: one minute at 2,000 events per second. [`MAX_BUFFERED_BYTES`]
/// limits their total size.
const MAX_BUFFERED_EVENTS: usize = 120_000;
const MAX_BUFFERED_BYTES: usize = 64 * 1024 * 1024;

/// The maximum number of events that are remembered to detect duplicates. They add 2.4 MB to the saved state.
const MAX_DEDUPLICATED_EVENTS: usize = 100_000;

/// The maximum time for which a run's late START event is buffered while waiting for the run's end event. It
/// is much shorter than the time for which ended runs are kept.
const MAX_WAIT_FOR_END_EVENT: Millis = Millis::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventTimeError {
    /// The event is too old. The value is its age in seconds.
    #[error("by this replica's clock the event is {0} s old")]
    Late(u64),
    /// The event is in the future by this number of seconds.
    #[error("by this replica's clock the event is {0} s in the future")]
    Future(u64),
}

/// The times and digests of the newest events that were accepted under rules 3.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct SeenEvents(BTreeSet<(UnixMillis, NameHash)>);

/// The start of each run, or zero for a run that has only reported its end.
type RunStartTimes = BTreeMap<NameHash, UnixMillis>;

/// A buffer of events that are not yet due for processing.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct EventInbox {
    events: BTreeSet<LineageEvent>,
    bytes: usize,
    /// The start times of the runs whose events are still accepted if they arrive late. It is `None` under
    /// rules 2, which accept no late events.
    #[borsh(skip)]
    current_runs: Option<RunStartTimes>,
    /// For each run, the arrival times of the first and the last late event from that run or its child runs.
    #[borsh(skip)]
    bursts: BTreeMap<NameHash, (UnixMillis, UnixMillis)>,
    #[borsh(skip)]
    seen: SeenEvents,
}

impl EventInbox {
    /// Rebuilds the list of runs whose late events are still accepted (LIVE-6): the runs of the buffered events,
    /// and the tracker's current runs.
    pub fn sync_with_tracker(&mut self, tracker: &Tracker) {
        if !tracker.uses_rules_3() {
            self.current_runs = None; // Rules 2 accept no late events.
            return;
        }
        let mut start_times = run_start_times(self.events.iter());
        for run in tracker.current_runs() {
            // If the start is unknown, none of the run's events is too early.
            start_times.insert(run.name.key, run.start_time().unwrap_or(UnixMillis::ZERO));
        }
        self.current_runs = Some(start_times);
    }

    /// Returns the events remembered for duplicate detection. They are saved separately, because the inbox's
    /// own encoding must stay compatible with rules 2.
    #[must_use]
    pub const fn seen_events(&self) -> &SeenEvents {
        &self.seen
    }

    pub fn restore_seen_events(&mut self, seen: SeenEvents) {
        self.seen = seen;
    }

    #[must_use]
    pub fn has_capacity_for(&self, events: &[LineageEvent]) -> bool {
        self.events.len() + events.len() <= MAX_BUFFERED_EVENTS
            && self.bytes + encoded_size(&events) <= MAX_BUFFERED_BYTES
    }

    /// Returns why [`Self::add`] would reject an event that arrives now.
    #[must_use]
    pub fn check_time(&self, event: &LineageEvent, now: UnixMillis) -> Option<EventTimeError> {
        let age = now.since(event.timestamp());
        let ahead_by = event.timestamp().since(now);
        if ahead_by > WORKFLOW_END_GRACE {
            return Some(EventTimeError::Future(ahead_by.as_millis() / 1_000));
        }
        if age <= MAX_DELIVERY_DELAY || self.accepts_old_event(event) {
            return None;
        }
        Some(EventTimeError::Late(age.as_millis() / 1_000))
    }

    /// Returns whether something other than a wrong clock explains why `event` is old (LIVE-6).
    fn accepts_old_event(&self, event: &LineageEvent) -> bool {
        let Some(current_runs) = &self.current_runs else {
            return false; // Rules 2 accept no old events.
        };
        // dbt reports its runs only when its command ends.
        let is_dbt_run = event.is_from_dbt && matches!(event.content, EventContent::Run(..));
        let is_duplicate = || self.seen.0.contains(&(event.timestamp(), NameHash::hash_value(event)));
        event.is_placeholder() || is_dbt_run || is_late_delivery(current_runs, event) || is_duplicate()
    }

    /// Adds an event that arrives at `now`. If its timestamp is rejected, a placeholder is buffered instead, which
    /// records what the lost event was about.
    ///
    /// # Errors
    /// Returns [`EventTimeError`] if the event's timestamp is too far from `now`.
    pub fn add(&mut self, event: LineageEvent, now: UnixMillis) -> Result<(), EventTimeError> {
        if let Some(time_error) = self.check_time(&event, now) {
            self.add_placeholder_for_rejected(event, now);
            return Err(time_error);
        }
        self.add_accepted(event, now);
        Ok(())
    }

    const fn uses_rules_3(&self) -> bool {
        self.current_runs.is_some()
    }

    /// Buffers a placeholder for an event whose timestamp was rejected.
    fn add_placeholder_for_rejected(&mut self, event: LineageEvent, now: UnixMillis) {
        if self.uses_rules_3() {
            // This placeholder marks the rejected event's data sets as unknown.
            self.buffer(event.into_skewed_placeholder().with_time(now));
        } else if let EventContent::Run(..) = event.content {
            // LIVE-5: the rejected event may have been the run's end, so its run is excluded.
            let nanos = now.as_millis().saturating_mul(NANOS_PER_MILLI);
            let content = EventContent::Run(RunPhase::Other, Box::default());
            self.buffer(LineageEvent { nanos, content, exclusion: ExclusionReason::ClockOff, ..event });
        }
    }

    /// Buffers an event whose timestamp was accepted, unless it is a duplicate.
    fn add_accepted(&mut self, mut event: LineageEvent, now: UnixMillis) {
        if !self.uses_rules_3() {
            return self.buffer(event); // Rules 2 track neither duplicates nor late events.
        }
        if event.is_placeholder() {
            return self.buffer(event.with_time(now)); // A placeholder has no time of its own.
        }
        let is_new = self.seen.0.insert((event.timestamp(), NameHash::hash_value(&event)));
        if is_new {
            self.track_lateness(&mut event, now);
            self.buffer(event);
        }
    }

    fn buffer(&mut self, event: LineageEvent) {
        let bytes = encoded_size(&event);
        if self.events.insert(event) {
            self.bytes += bytes;
        }
    }

    /// Records how late an accepted event is, from rules 3 on. An old event is marked as late unless its run or
    /// its parent is known to have been in progress at its timestamp.
    fn track_lateness(&mut self, event: &mut LineageEvent, now: UnixMillis) {
        let Some(run_starts) = &mut self.current_runs else { return };
        let age = now.since(event.timestamp());
        let is_unexplained = age > MAX_DELIVERY_DELAY && !is_late_delivery(run_starts, event);
        if is_unexplained {
            // dbt may send even its own START at its end, so the event that explains this one is still to come.
            event.exclusion = event.exclusion.max(ExclusionReason::Late);
        } else {
            // Remember since when this run is known to be in progress, which explains its later old events.
            let start = run_starts.entry(event.run.key).or_insert(earliest_start(event));
            *start = event.timestamp().min(*start);
        }
        // LIVE-8: a job's events may arrive as one late burst, and are held until that burst is over.
        if age > PROCESSING_DELAY
            && let Some(parent) = non_airflow_parent_run(event)
        {
            self.record_late_arrival(parent, now);
        }
        if is_unexplained {
            self.record_late_arrival(event.run.key, now);
        }
    }

    /// Starts or extends the burst of late events from `run` and its child runs (LIVE-8).
    fn record_late_arrival(&mut self, run: NameHash, now: UnixMillis) {
        let (_, last) = self.bursts.entry(run).or_insert((now, now));
        *last = now;
    }

    /// Removes and returns the events from before `time`, oldest first (LIVE-1). Events in an ongoing burst
    /// of late events stay until their run's end arrives.
    pub fn take_before(&mut self, time: UnixMillis) -> Vec<LineageEvent> {
        // A burst continues while late events keep arriving, up to a time limit.
        self.bursts.retain(|_, (first_arrival, last_arrival)| {
            *last_arrival >= time && time.since(*first_arrival) < MAX_WAIT_FOR_END_EVENT
        });
        self.accept_delayed_events();
        let ends = self
            .events
            .iter()
            .filter(|event| is_end_event(event) && event.exclusion != ExclusionReason::Late);
        let ended: BTreeSet<NameHash> = ends.map(|event| event.run.key).collect();
        // LIVE-8: dbt sends all STARTs before the first end, so its models would appear to run concurrently.
        let awaits_end = |event: &LineageEvent| {
            let is_parent_in_burst =
                non_airflow_parent_run(event).is_some_and(|parent| self.bursts.contains_key(&parent));
            let is_in_own_burst =
                event.exclusion == ExclusionReason::Late && self.bursts.contains_key(&event.run.key);
            (is_parent_in_burst || is_in_own_burst) && !ended.contains(&event.run.key)
        };
        let due: Vec<LineageEvent> =
            self.events.extract_if(.., |event| event.timestamp() < time && !awaits_end(event)).collect();
        self.bytes = self.bytes.saturating_sub(due.iter().map(encoded_size).sum());

        self.forget_oldest_seen_events(time);
        due
    }

    /// Bounds the memory for duplicate detection, by count and by age at `time`.
    fn forget_oldest_seen_events(&mut self, time: UnixMillis) {
        let seen = &mut self.seen.0;
        while seen.len() > MAX_DEDUPLICATED_EVENTS
            || seen.first().is_some_and(|(at, _)| time.since(*at) > MAX_IDLE_TIME)
        {
            seen.pop_first();
        }
    }

    /// Accepts buffered events that were excluded as too old, if a newer event shows that their run or its
    /// parent run was in progress at their timestamp.
    fn accept_delayed_events(&mut self) {
        let Some(current) = &self.current_runs else { return };
        let is_explained = |event: &LineageEvent| {
            event.exclusion == ExclusionReason::Late && is_late_delivery(current, event)
        };
        for event in Vec::from_iter(self.events.extract_if(.., is_explained)) {
            let bytes = encoded_size(&event);
            // An equal event may already be buffered, and then only one of them takes up space.
            if !self.events.insert(LineageEvent { exclusion: ExclusionReason::None, ..event }) {
                self.bytes = self.bytes.saturating_sub(bytes);
            }
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}

/// Returns the parent run of the run that sent this event. Returns `None` for an Airflow task, because the
/// parent is only used to accept late batches of events, and Airflow tasks send theirs immediately.
fn non_airflow_parent_run(event: &LineageEvent) -> Option<NameHash> {
    let EventContent::Run(_, facts) = &event.content else { return None };
    if facts.task.is_some() { None } else { facts.parent }
}

/// Returns the start time of each run, ignoring events that are excluded from detection. The events must be
/// sorted.
fn run_start_times<'a>(events: impl DoubleEndedIterator<Item = &'a LineageEvent>) -> RunStartTimes {
    let timely = events.filter(|event| event.exclusion == ExclusionReason::None);
    // For duplicate keys, the last entry wins.
    timely.rev().map(|event| (event.run.key, earliest_start(event))).collect()
}

const fn is_end_event(event: &LineageEvent) -> bool {
    matches!(event.content, EventContent::Run(RunPhase::Complete | RunPhase::Fail, _))
}

/// Returns the earliest time at which a run can have started, given its first event. Returns zero for an end
/// event, which gives no lower bound.
const fn earliest_start(event: &LineageEvent) -> UnixMillis {
    if is_end_event(event) { UnixMillis::ZERO } else { event.timestamp() }
}

/// Returns whether an old event is explained by late delivery rather than a wrong clock (LIVE-6).
fn is_late_delivery(current: &RunStartTimes, event: &LineageEvent) -> bool {
    let EventContent::Run(_, facts) = &event.content else { return false };
    let mut starts = facts.parent.iter().chain([&event.run.key]).filter_map(|run| current.get(run));
    starts.any(|start| *start <= event.timestamp().plus(WORKFLOW_END_GRACE))
}

/// Accepts the old events of a recording that were merely delivered late (LIVE-6). The recording must include
/// arrival times, and the events must be sorted.
pub(crate) fn accept_late_events(events: &mut [LineageEvent]) {
    let timely = run_start_times(events.iter());
    for event in events {
        if event.exclusion == ExclusionReason::Late && is_late_delivery(&timely, event) {
            event.exclusion = ExclusionReason::None;
        }
    }
}
