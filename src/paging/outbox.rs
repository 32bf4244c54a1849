//! Compares what one destination has confirmed with what it should have.
//!
//! It sends nothing itself. Invariant: a page is forgotten only after the destination has confirmed its end.

mod chat;
mod page;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use self::chat::ChatQueue;
pub use self::page::{Member, Page};
use crate::{Audience, Channel, Ending, Event, Incident, Message};
use quorate_types::{Millis, UnixMillis};

/// The number of pages that a destination gets in [`FLOOD_PERIOD`]. Further ones share one summary.
const MAX_NEW_PAGES: usize = 3;
const FLOOD_PERIOD: Millis = Millis::from_secs(15 * 60);
/// How long a destination must fail before the others report it.
const FAILURE_DELAY: Millis = Millis::from_secs(300);

/// One request to a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notification {
    /// The current state of a page, which may be that it has ended.
    Page(Page),
    /// New warnings, by their keys.
    Warnings(BTreeMap<String, Message>),
    /// Events, and the number of further ones. Without any, it only checks that the chat works again.
    Events { listed: Vec<Event>, unlisted: usize },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Delivered,
    /// The request may have arrived or not.
    Failed(String),
    /// The destination refuses this request, and would refuse it again.
    Rejected(String),
}

/// The newest error of a destination, and the time of the first in a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub since: UnixMillis,
    pub error: String,
    /// Whether attempts have failed for five minutes, or a page was rejected. Time without attempts proves nothing.
    pub is_lasting: bool,
}

/// What one destination has been sent, and what it must still be sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outbox {
    fingerprint: String,
    pub(crate) pages: BTreeMap<String, Page>,
    /// When each recent page that counts towards the limit first arrived.
    arrivals: Vec<UnixMillis>,
    pub(crate) chat: ChatQueue,
    pub(crate) failure: Option<Failure>,
}

impl Outbox {
    /// Prepares an outbox that an earlier process has stored.
    pub(crate) fn resume(&mut self, fingerprint: &str, now: UnixMillis) {
        if self.fingerprint != fingerprint {
            fingerprint.clone_into(&mut self.fingerprint);
            self.pages.values_mut().for_each(Page::forget_delivery);
        }
        self.chat.resume(now);
    }

    /// Updates the existing pages from the `open` incidents, and adds pages for new ones. Returns whether the
    /// outbox has changed and must be stored.
    pub(crate) fn update(
        &mut self,
        channel: Channel,
        open: &BTreeMap<&str, &Incident>,
        ending: impl Fn(&str) -> Ending,
        now: UnixMillis,
    ) -> bool {
        let mut has_changed = false;
        for page in self.pages.values_mut() {
            has_changed |= page.follow(channel, open, &ending, now);
        }
        // An incident that was restored from a backup gets no new page until fresh data confirms it.
        let known = BTreeSet::from_iter(self.pages.values().flat_map(Page::open_keys));
        let new = open.values().filter(|incident| incident.is_confirmed && !known.contains(&*incident.key));
        let mut new = Vec::from_iter(new);
        // The oldest incidents get their own pages before the limit on new pages is reached.
        new.sort_by_key(|incident| incident.message.since);
        // `arrivals` has the times at which recent pages were first delivered, which count towards that
        // limit. One in the future means that the clock was set back.
        self.arrivals.retain(|arrival| *arrival <= now && now.since(*arrival) < FLOOD_PERIOD);
        for incident in new {
            self.admit(incident, now);
            has_changed = true;
        }
        has_changed
    }

    /// Queues the open warnings for the chat. Problems that already existed when quorate first started share one
    /// page. A warning of that kind is listed in that page instead, if the page has not been sent yet.
    pub(crate) fn update_warnings(&mut self, open: &BTreeMap<&str, &Incident>, now: UnixMillis) {
        for warning in open.values() {
            if let Audience::FirstStart(key) = &warning.audience
                && let Some(page) = self.pages.get_mut(key)
                && page.is_undelivered_new_page()
                && self.chat.mark_as_posted(&warning.key, now)
            {
                page.warnings.push(warning.message.clone());
            }
        }
        self.chat.update(open, now);
    }

    /// Gives a new incident its own page, or adds it to a shared one. Incidents that already existed when quorate
    /// first started share one page. Once the limit on new pages is reached, the others share a summary.
    fn admit(&mut self, incident: &Incident, now: UnixMillis) {
        // If the incident has returned, an open summary must stop listing it as ended.
        for page in self.pages.values_mut().filter(|page| page.ended.is_none()) {
            page.members.remove(&incident.key);
        }
        let Audience::FirstStart(shared_key) = &incident.audience else {
            return self.open_page(&incident.key, incident, now);
        };
        match self.pages.get_mut(shared_key) {
            // The first such incident opens the shared page.
            None => self.open_page(shared_key, incident, now),
            Some(shared) if shared.is_undelivered_new_page() => shared.join(incident),
            // The incident is late because it was silenced. The shared page may have been acknowledged by
            // now, which would hide it, so it is treated like any other.
            Some(_) => self.open_page(
                &incident.key,
                &Incident { audience: Audience::Routed, ..incident.clone() },
                now,
            ),
        }
    }

    /// Opens a page with this `key` for the incident. If the limit on new pages is reached, it adds the incident to
    /// a summary instead. A test page is exempt from the limit.
    fn open_page(&mut self, key: &str, incident: &Incident, now: UnixMillis) {
        // Undelivered pages count towards the limit too, so the end of a destination's outage causes no
        // flood.
        let undelivered = self.pages.values().filter(|page| page.is_undelivered_new_page()).count();
        let recently_delivered = self.arrivals.len();
        let is_within_limit = recently_delivered + undelivered < MAX_NEW_PAGES;
        if incident.audience == Audience::Test || is_within_limit {
            let page = Page::for_incident(key, incident, self.pages.get(key), now);
            self.pages.insert(key.to_owned(), page);
        } else if let Some(summary) = self.pages.values_mut().find(|page| page.can_be_joined(now)) {
            summary.join(incident);
        } else {
            let summary = Page::summary(incident, now);
            self.pages.insert(summary.key.clone(), summary);
        }
    }

    /// Returns the most urgent request. Pass its outcome to [`Self::finish`] before asking for another.
    pub(crate) fn next(&mut self, channel: Channel, now: UnixMillis) -> Option<Notification> {
        let mut due = Vec::from_iter(self.pages.values().filter(|page| page.is_due(channel, now)));
        if channel == Channel::Chat {
            // In a chat the last message counts, so an incident's old page must end before its new one is
            // posted.
            let ended = due.iter().copied().filter(|page| page.ended.is_some());
            let ending = BTreeSet::from_iter(ended.flat_map(|page| page.members.keys().map(String::as_str)));
            due.retain(|page| page.open_keys().all(|key| !ending.contains(key)));
        }
        if let Some(page) = due.into_iter().min_by_key(|page| page.place_in_queue()) {
            return Some(Notification::Page(page.clone()));
        }
        // A failed chat with nothing to send is probed to detect its recovery. A rejected page would keep it
        // marked as failing anyway.
        let needs_probe = channel == Channel::Chat && self.failure.is_some() && !self.has_rejected_page(now);
        self.chat.next(needs_probe, now)
    }

    /// Records the outcome of a request, and updates whether the destination counts as failing.
    pub(crate) fn finish(&mut self, channel: Channel, sent: Notification, outcome: Outcome, now: UnixMillis) {
        match sent {
            Notification::Page(sent) => self.finish_page(channel, &sent, &outcome, now),
            Notification::Warnings(sent) => self.chat.finish_warnings(&sent, &outcome, now),
            Notification::Events { listed, unlisted } => self.chat.finish_events(listed, unlisted, &outcome),
        }
        match outcome {
            // The destination is still failing while it rejects another page.
            Outcome::Delivered if self.has_rejected_page(now) => {}
            Outcome::Delivered => self.failure = None,
            Outcome::Failed(error) | Outcome::Rejected(error) => {
                let since = self.failure.as_ref().map_or(now, |failure| failure.since);
                // A lasting failure causes a page to the other destinations.
                let was_lasting = self.failure.as_ref().is_some_and(|failure| failure.is_lasting);
                let is_lasting =
                    now.since(since) >= FAILURE_DELAY || self.has_rejected_page(now) || was_lasting;
                self.failure = Some(Failure { since, error, is_lasting });
            }
        }
    }

    /// Records the outcome for one page, and forgets the page once its end has been delivered.
    fn finish_page(&mut self, channel: Channel, sent: &Page, outcome: &Outcome, now: UnixMillis) {
        let Some(page) = self.pages.get_mut(&sent.key) else { return };
        let had_arrived = page.has_arrived();
        page.finish(channel, sent, outcome, now);
        // A page's first delivery counts towards the limit on new pages.
        if !had_arrived && page.has_arrived() && sent.is_undelivered_new_page() {
            self.arrivals.push(now);
        }
        if page.is_done() {
            self.pages.remove(&sent.key);
        }
    }

    fn has_rejected_page(&self, now: UnixMillis) -> bool {
        self.pages.values().any(|page| page.is_rejected(now))
    }
}
