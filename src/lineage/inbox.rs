//! Holds events until they count (rules LIVE-1, LIVE-5 and LIVE-6).

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    event::{Content, Event, NANOS_PER_MILLI, Phase, weight},
    live::Tracker,
    rows::Key,
    run::{GRACE, MAX_DELAY},
};
use quorate_types::UnixMillis;

/// The most events that wait, and their bytes: a minute of 2,000 a second.
const MAX_WAITING: usize = 120_000;
const MAX_WAITING_BYTES: usize = 64 * 1024 * 1024;

/// Why an event's time cannot be believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Untimely {
    /// It is so many seconds old.
    #[error("by this replica's clock the event is {0} s old")]
    Late(u64),
    /// It lies so many seconds ahead.
    #[error("by this replica's clock the event comes from {0} s ahead")]
    Future(u64),
}

/// Events that do not count yet.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct Inbox {
    events: BTreeSet<Event>,
    bytes: usize,
    /// The starts of the runs that may have late events. Without it, no event is late.
    #[borsh(skip)]
    current: Option<BTreeMap<Key, UnixMillis>>,
}

impl Inbox {
    /// Learns from the tracker which runs may have late events (LIVE-6).
    pub fn follow(&mut self, tracker: &Tracker) {
        self.current = tracker.is_of_rules_3().then(|| {
            let waiting = self
                .events
                .iter()
                .filter(|event| !event.is_clock_off)
                .map(|event| (event.run.key, event.at()));
            // The earliest time of a run comes last, and stays.
            waiting.rev().chain(tracker.current_runs()).collect()
        });
    }

    fn is_only_late(&self, event: &Event) -> bool {
        let (Some(current), Content::Run(_, facts)) = (&self.current, &event.content) else { return false };
        let mut starts = facts.parent.iter().chain([&event.run.key]).filter_map(|run| current.get(run));
        starts.any(|start| *start <= event.at().plus(GRACE))
    }

    /// Whether it can take these events.
    #[must_use]
    pub fn has_room(&self, events: &[Event]) -> bool {
        self.events.len() + events.len() <= MAX_WAITING && self.bytes + weight(&events) <= MAX_WAITING_BYTES
    }

    /// Takes an event that arrives now.
    ///
    /// # Errors
    /// [`Untimely`] when its clock is off.
    pub fn add(&mut self, mut event: Event, now: UnixMillis) -> Result<(), Untimely> {
        let (age, lead) = (now.since(event.at()), event.at().since(now));
        let late = (age > MAX_DELAY && !self.is_only_late(&event))
            .then_some(Untimely::Late(age.as_millis() / 1_000));
        let untimely = late.or((lead > GRACE).then_some(Untimely::Future(lead.as_millis() / 1_000)));
        // LIVE-5
        if let Some(untimely) = untimely {
            let Content::Run(..) = event.content else { return Err(untimely) };
            let (nanos, content) =
                (now.as_millis().saturating_mul(NANOS_PER_MILLI), Content::Run(Phase::Other, Box::default()));
            event = Event { nanos, content, is_clock_off: true, ..event };
        } else if let Some(current) = &mut self.current {
            let start = current.entry(event.run.key).or_insert(event.at());
            *start = event.at().min(*start);
        }
        let bytes = weight(&event);
        if self.events.insert(event) {
            self.bytes += bytes;
        }
        untimely.map_or(Ok(()), Err)
    }

    /// Takes out the events from before this time, the oldest first (LIVE-1).
    pub fn take_before(&mut self, time: UnixMillis) -> Vec<Event> {
        let due: Vec<Event> = self.events.extract_if(.., |event| event.at() < time).collect();
        self.bytes = self.bytes.saturating_sub(due.iter().map(weight).sum());
        due
    }

    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}
