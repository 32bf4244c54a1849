//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::fmt;

use quorate_types::UnixMillis;

use crate::{EventInbox, Flaw, Flaws, LineageEvent, SeenEvents, Tracker};

quorate_types::aliases! {
    impl EventInbox: const fn seen(&self) -> &SeenEvents = seen_events;
    impl EventInbox: fn follow(&mut self, tracker: &Tracker) = sync_with_tracker;
    impl EventInbox: fn has_room(&self, events: &[LineageEvent]) -> bool = has_capacity_for;
    impl Flaws: fn note(&mut self, flaw: Flaw, example: impl fmt::Display) = record;
    impl LineageEvent: const fn at(&self) -> UnixMillis = timestamp;
    impl LineageEvent: fn gap() -> Self = unreadable_request_placeholder;
    impl Tracker: fn miss(&mut self, at: UnixMillis) = record_missed_events;
}
