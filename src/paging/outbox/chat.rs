//! Batches the warnings and events of one chat.
//!
//! Events are not stored, because the history has them. Invariant: an event that is dropped is counted.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{Notification, Outcome};
use crate::{Event, Incident, Message};
use quorate_types::{Millis, UnixMillis};

/// How long a warning waits for others.
const BATCH_WAIT: Millis = Millis::from_secs(30);
/// The shortest time between two messages with warnings.
const BATCH_INTERVAL: Millis = Millis::from_secs(300);
/// The shortest time between two posts of one warning.
const REPOST_AFTER: Millis = Millis::from_secs(86_400);
/// How long a warning must have been absent to be a new one. A restarted sender lists it again within this time.
const FORGET_AFTER: Millis = Millis::from_secs(3_600);
/// The number of events that one message lists.
const MAX_EVENTS: usize = 20;

/// The warnings and events that wait to be posted to one chat. Warnings are posted in batches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ChatQueue {
    /// The warnings that have been posted, by key, so that they are not posted at every poll.
    posted: BTreeMap<String, PostedWarning>,
    /// The earliest time at which the next batch of warnings may be posted.
    next_batch: UnixMillis,
    #[serde(skip)]
    warnings: BTreeMap<String, Message>,
    #[serde(skip)]
    events: Vec<Event>,
    /// The number of events that did not fit or could not be delivered. The next message gives only this
    /// number.
    #[serde(skip)]
    unlisted_events: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PostedWarning {
    at: UnixMillis,
    #[serde(skip)]
    last_open: UnixMillis,
}

impl ChatQueue {
    pub(super) fn resume(&mut self, now: UnixMillis) {
        self.posted.values_mut().for_each(|posted| posted.last_open = now);
    }

    /// Queues the `open` warnings that have not been posted yet. One that ends before its batch is never
    /// posted.
    pub(crate) fn update(&mut self, open: &BTreeMap<&str, &Incident>, now: UnixMillis) {
        // A warning can be posted again only once its post is old and it has been absent for a while.
        self.posted.retain(|key, posted| {
            if open.contains_key(key.as_str()) {
                posted.last_open = now;
            }
            now.since(posted.at) < REPOST_AFTER || now.since(posted.last_open) < FORGET_AFTER
        });
        // The next batch is at most one interval away, even if the clock was set back.
        self.next_batch = self.next_batch.min(now.plus(BATCH_INTERVAL));
        // While nothing is queued, keep the next batch a short wait away, so that others can join the first
        // warning.
        if self.warnings.is_empty() {
            self.next_batch = self.next_batch.max(now.plus(BATCH_WAIT));
        }
        let new = open.values().filter(|warning| !self.posted.contains_key(&warning.key));
        self.warnings = new.map(|warning| (warning.key.clone(), warning.message.clone())).collect();
    }

    /// Records that another message has a warning. Returns `false` if the warning was posted before.
    pub(super) fn mark_as_posted(&mut self, key: &str, now: UnixMillis) -> bool {
        let is_new = !self.posted.contains_key(key);
        self.posted.entry(key.to_owned()).or_insert(PostedWarning { at: now, last_open: now });
        is_new
    }

    /// Queues an event. In a burst, the oldest routine event is dropped first.
    pub(crate) fn push(&mut self, event: Event) {
        self.events.push(event);
        if self.events.len() > MAX_EVENTS {
            let oldest_routine = self.events.iter().position(|event| event.is_routine);
            self.events.remove(oldest_routine.unwrap_or(0));
            self.unlisted_events += 1;
        }
    }

    /// Returns the warnings if their batch is due, or else the queued events. `needs_probe` asks for a
    /// message even without events, to test a chat that was failing.
    pub(super) fn next(&mut self, needs_probe: bool, now: UnixMillis) -> Option<Notification> {
        if !self.warnings.is_empty() && now >= self.next_batch {
            Some(Notification::Warnings(self.warnings.clone()))
        } else if needs_probe || !self.events.is_empty() {
            let listed = std::mem::take(&mut self.events);
            Some(Notification::Events { listed, unlisted: std::mem::take(&mut self.unlisted_events) })
        } else {
            None
        }
    }

    /// Records the outcome of a batch of warnings. They stay queued unless they were delivered.
    pub(super) fn finish_warnings(
        &mut self,
        sent: &BTreeMap<String, Message>,
        outcome: &Outcome,
        now: UnixMillis,
    ) {
        // A failed batch stays due for a retry. A rejected one waits for the next interval.
        if matches!(outcome, Outcome::Failed(_)) {
            return;
        }
        self.next_batch = now.plus(BATCH_INTERVAL);
        if *outcome == Outcome::Delivered {
            for key in sent.keys() {
                self.warnings.remove(key);
                self.posted.insert(key.clone(), PostedWarning { at: now, last_open: now });
            }
        }
    }

    /// Records the outcome of a message with events. `unlisted` is the number that it only counted.
    pub(super) fn finish_events(&mut self, listed: Vec<Event>, unlisted: usize, outcome: &Outcome) {
        match outcome {
            Outcome::Delivered => {}
            // The same text would be rejected again, so the next message only counts these events.
            Outcome::Rejected(_) => self.unlisted_events += unlisted + listed.len(),
            Outcome::Failed(_) => {
                self.unlisted_events += unlisted;
                // Queue them again, ahead of those that arrived in the meantime.
                let newer = std::mem::replace(&mut self.events, listed);
                newer.into_iter().for_each(|event| self.push(event));
            }
        }
    }
}
