//! Applies the routes and silences to a sender's incidents, and keeps an outbox for each destination.
//!
//! The caller passes all open incidents each time. Invariant: once its requests succeed, each destination has exactly
//! the open pages that are routed to it and not silenced.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Audience, Destination, Ending, Event, Failure, Incident, Labels, Notification, Outcome, Page, Route,
    Urgency, outbox::Outbox, routing::Routing,
};
use quorate_types::UnixMillis;

/// The number of silences that a sender keeps. Each is compared with every incident.
pub const MAX_SILENCES: usize = 256;

/// Holds back the pages and warnings of the subjects that have a matching name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// A name in which `*` stands for any text.
    pub name: String,
    pub until: UnixMillis,
    pub reason: String,
}

/// What a [`Dispatcher`] needs after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryState {
    outboxes: BTreeMap<String, Outbox>,
    silences: Vec<Silence>,
}

impl DeliveryState {
    /// Replaces the silences with those of `other`, and returns whether that has changed them.
    pub fn take_silences_from(&mut self, other: Self) -> bool {
        let has_changed = self.silences != other.silences;
        self.silences = other.silences;
        has_changed
    }
}

#[derive(Debug)]
pub struct Dispatcher {
    routing: Routing,
    state: DeliveryState,
}

impl Dispatcher {
    /// Resumes delivery from a stored `state`. The outboxes of destinations that no longer exist are dropped.
    #[must_use]
    pub fn new(
        destinations: Vec<Destination>,
        routes: Vec<Route>,
        mut state: DeliveryState,
        now: UnixMillis,
    ) -> Self {
        let mut stored = std::mem::take(&mut state.outboxes);
        for destination in &destinations {
            let mut outbox = stored.remove(&destination.name).unwrap_or_default();
            outbox.resume(&destination.fingerprint, now);
            state.outboxes.insert(destination.name.clone(), outbox);
        }
        Self { routing: Routing { destinations, routes }, state }
    }

    #[must_use]
    pub const fn state(&self) -> &DeliveryState {
        &self.state
    }

    /// Routes all open incidents to the outboxes, except the silenced ones. `ending` gives the reason for a
    /// page whose incident is no longer open. Returns whether the state must be stored before the next
    /// request.
    pub fn update<'a>(
        &mut self,
        incidents: impl IntoIterator<Item = &'a Incident>,
        ending: impl Fn(&str) -> Ending,
        now: UnixMillis,
    ) -> bool {
        self.state.silences.retain(|silence| now < silence.until);
        let mut silenced = BTreeSet::new();
        // Both maps hold incidents by destination name, and then by incident key.
        let mut pages = BTreeMap::<&str, BTreeMap<&str, &Incident>>::new();
        let mut warnings = BTreeMap::<&str, BTreeMap<&str, &Incident>>::new();
        for incident in incidents {
            if self.is_silenced(incident) {
                silenced.insert(incident.key.as_str());
                continue;
            }
            let wanted = if incident.urgency == Urgency::Page { &mut pages } else { &mut warnings };
            for name in destinations_of(&self.routing, incident) {
                wanted.entry(name).or_default().insert(&incident.key, incident);
            }
        }
        let ending = |key: &str| if silenced.contains(key) { Ending::Silenced } else { ending(key) };
        let mut has_changed = false;
        for Destination { name, channel, .. } in &self.routing.destinations {
            let Some(outbox) = self.state.outboxes.get_mut(name) else { continue };
            let open_pages = pages.remove(name.as_str()).unwrap_or_default();
            let open_warnings = warnings.remove(name.as_str()).unwrap_or_default();
            has_changed |= outbox.update(*channel, &open_pages, ending, now);
            outbox.update_warnings(&open_warnings, now);
        }
        has_changed
    }

    /// Makes every change that has not arrived due at once, for a sender that is about to exit.
    pub fn hurry(&mut self) {
        let outboxes = self.state.outboxes.values_mut();
        outboxes.flat_map(|outbox| outbox.pages.values_mut()).for_each(Page::skip_update_wait);
    }

    pub fn push_event(&mut self, event: &Event) {
        for name in self.routing.for_chat(&event.subject) {
            if let Some(outbox) = self.state.outboxes.get_mut(name) {
                outbox.chat.push(event.clone());
            }
        }
    }

    /// Returns the next request to a destination. Pass its outcome to [`Self::finish`] before asking for another.
    pub fn next(&mut self, destination: &Destination, now: UnixMillis) -> Option<Notification> {
        self.state.outboxes.get_mut(&destination.name)?.next(destination.channel, now)
    }

    pub fn finish(
        &mut self,
        destination: &Destination,
        sent: Notification,
        outcome: Outcome,
        now: UnixMillis,
    ) {
        if let Some(outbox) = self.state.outboxes.get_mut(&destination.name) {
            outbox.finish(destination.channel, sent, outcome, now);
        }
    }

    #[must_use]
    pub fn failure(&self, destination: &str) -> Option<&Failure> {
        self.state.outboxes.get(destination)?.failure.as_ref()
    }

    #[must_use]
    pub fn page(&self, destination: &str, key: &str) -> Option<&Page> {
        self.state.outboxes.get(destination)?.pages.get(key)
    }

    /// Returns whether no page is open, and every destination has confirmed the ends.
    #[must_use]
    pub fn have_all_pages_ended(&self) -> bool {
        let mut pages = self.state.outboxes.values().flat_map(|outbox| outbox.pages.values());
        pages.all(|page| page.ended.is_some() && page.is_current())
    }

    #[must_use]
    pub fn silences(&self) -> &[Silence] {
        &self.state.silences
    }

    /// Adds a silence in place of any with the same name. One that has already ended only removes that.
    pub fn set_silence(&mut self, silence: Silence, now: UnixMillis) {
        self.state.silences.retain(|known| known.name != silence.name);
        if now < silence.until {
            self.state.silences.push(silence);
        }
    }

    /// Returns whether silences cover every subject of the incident.
    fn is_silenced(&self, incident: &Incident) -> bool {
        let patterns = || self.state.silences.iter().map(|silence| &silence.name);
        let is_covered = |subject: &Labels| patterns().any(|pattern| subject.has_name(pattern));
        let are_all_covered = incident.subjects.iter().all(is_covered);
        match &incident.audience {
            Audience::Routed | Audience::FirstStart(_) => are_all_covered,
            // This page reports that delivery to the destination `failing` keeps failing. A silence on that
            // destination covers it only by exact name, because a pattern for a team's pipelines often
            // matches the team's pager too.
            Audience::AllExcept(failing) => are_all_covered || patterns().any(|pattern| pattern == failing),
            // A test page must arrive whatever is silenced.
            Audience::Test => false,
        }
    }
}

/// Returns the names of the destinations that get an incident. Warnings go only to chats.
fn destinations_of<'a>(routing: &'a Routing, incident: &Incident) -> BTreeSet<&'a str> {
    let subjects = incident.subjects.iter();
    match (&incident.audience, incident.urgency) {
        (_, Urgency::Warning) => subjects.flat_map(|subject| routing.for_chat(subject)).collect(),
        (Audience::Routed | Audience::FirstStart(_), Urgency::Page) => {
            subjects.flat_map(|subject| routing.for_page(subject)).collect()
        }
        (Audience::AllExcept(failing), Urgency::Page) => {
            routing.names().filter(|name| name != failing).collect()
        }
        (Audience::Test, Urgency::Page) => routing.names().collect(),
    }
}
