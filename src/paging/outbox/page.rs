//! One page at one destination: what it is about, and how much of that has arrived.
//!
//! Invariant: a page ends with the last of its members, and never opens again.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{FLOOD_PERIOD, Outcome};
use crate::{Audience, Channel, Ending, Incident, Message};
use quorate_types::{Millis, UnixMillis};

/// The interval between two requests about an open page, and between repetitions.
const UPDATE_INTERVAL: Millis = Millis::from_secs(60);
/// The interval before a pager is sent a change. It shows no new message, and a change can be a new member.
const PAGER_UPDATE_INTERVAL: Millis = Millis::from_secs(15);
/// How long a rejected request waits. The refusal may have come from a proxy, so the page is not given up.
const REJECTED_WAIT: Millis = Millis::from_secs(15 * 60);
/// How often a state is repeated after a failure, because the failed request may still arrive and undo it.
const REPEATS_AFTER_FAILURE: u8 = 2;
/// How often Alertmanager is sent an end again, as its documentation asks of clients.
const ALERTMANAGER_END_REPEATS: u8 = 5;

/// One alert at one destination, with the state of its delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub key: String,
    kind: PageKind,
    /// The incidents, by their keys. Only a summary or a first start has several.
    pub members: BTreeMap<String, Member>,
    /// The warnings that the first message about a first start also lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Message>,
    pub opened: UnixMillis,
    pub ended: Option<UnixMillis>,
    /// Counts the changes that the destination must be sent.
    revision: u64,
    /// What the destination has accepted so far, or `None` if nothing has arrived.
    delivery: Option<Delivery>,
    /// How many more times the current state is sent after it has arrived.
    repeats: u8,
    /// When the last attempt to send it was made, whatever its outcome.
    #[serde(skip)]
    attempted: UnixMillis,
    /// Whether the last attempt was rejected. A restart, which may have corrected a key, tries again at once.
    #[serde(skip)]
    was_rejected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PageKind {
    /// A page for one incident.
    Single,
    /// One page for the incidents that exceed the limit on new pages.
    Summary,
    /// One page for the problems that already existed when quorate first started.
    FirstStart,
    Test,
}

/// An incident as part of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub message: Message,
    /// Why the incident has ended, or `None` while it is open.
    pub ending: Option<Ending>,
    /// Whether the incident is known to be current. One that comes from a backup is not, until it is seen
    /// again.
    is_confirmed: bool,
}

/// The successful deliveries of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Delivery {
    /// When the page first arrived.
    first: UnixMillis,
    /// When it last arrived. The wait before the next update counts from here.
    last: UnixMillis,
    /// The revision that last arrived. If the page has another one, the destination needs an update.
    revision: u64,
}

impl Page {
    /// Opens a page for one incident. `earlier` is an ended page with the same key.
    ///
    /// A request that timed out may still arrive late, and overwrite a newer state at the destination. So
    /// after a failure, a page's state is sent a few more times (`repeats`). The new page inherits the
    /// repeats of `earlier`. Otherwise a late "resolved" for the earlier page could close the new one for
    /// good.
    pub(super) fn for_incident(
        key: &str,
        incident: &Incident,
        earlier: Option<&Self>,
        now: UnixMillis,
    ) -> Self {
        let kind = match incident.audience {
            Audience::Routed | Audience::AllExcept(_) => PageKind::Single,
            Audience::FirstStart(_) => PageKind::FirstStart,
            Audience::Test => PageKind::Test,
        };
        let repeats = earlier.map_or(0, |earlier| earlier.repeats);
        Self { repeats, ..Self::new(key.to_owned(), kind, incident, now) }
    }

    pub(super) fn summary(first: &Incident, now: UnixMillis) -> Self {
        Self::new(format!("summary/{}", now.as_millis()), PageKind::Summary, first, now)
    }

    fn new(key: String, kind: PageKind, incident: &Incident, now: UnixMillis) -> Self {
        let mut page = Self {
            key,
            kind,
            members: BTreeMap::new(),
            warnings: Vec::new(),
            opened: now,
            ended: None,
            revision: 0,
            delivery: None,
            repeats: 0,
            attempted: UnixMillis::ZERO,
            was_rejected: false,
        };
        page.join(incident);
        page
    }

    #[must_use]
    pub fn is_summary(&self) -> bool {
        self.kind == PageKind::Summary
    }

    #[must_use]
    pub fn is_first_start(&self) -> bool {
        self.kind == PageKind::FirstStart
    }

    #[must_use]
    pub fn is_test(&self) -> bool {
        self.kind == PageKind::Test
    }

    /// Returns whether the destination has confirmed some state of this page.
    #[must_use]
    pub const fn has_arrived(&self) -> bool {
        self.delivery.is_some()
    }

    pub(super) fn join(&mut self, incident: &Incident) {
        let member = Member { message: incident.message.clone(), ending: None, is_confirmed: true };
        self.members.insert(incident.key.clone(), member);
        self.revision += 1;
    }

    /// An older summary may have been acknowledged, and would hide a new member.
    pub(super) fn can_be_joined(&self, now: UnixMillis) -> bool {
        self.is_summary()
            && self.ended.is_none()
            && self.delivery.is_none_or(|delivery| now.since(delivery.first) < FLOOD_PERIOD)
    }

    /// Returns whether this page is open, has not arrived yet, and will count towards the limit on new pages.
    pub(super) fn is_undelivered_new_page(&self) -> bool {
        matches!(self.kind, PageKind::Single | PageKind::FirstStart)
            && self.delivery.is_none()
            && self.ended.is_none()
    }

    pub(super) fn open_keys(&self) -> impl Iterator<Item = &str> {
        self.members.iter().filter(|(_, member)| member.ending.is_none()).map(|(key, _)| key.as_str())
    }

    pub(super) const fn forget_delivery(&mut self) {
        self.delivery = None;
    }

    /// Makes a pending update due at once, without the usual wait since the last delivery.
    pub(crate) fn skip_update_wait(&mut self) {
        if let Some(delivery) = &mut self.delivery
            && delivery.revision != self.revision
        {
            delivery.last = UnixMillis::ZERO;
        }
    }

    /// Corrects the times that a clock which was set back has left in the future.
    fn limit_times(&mut self, now: UnixMillis) {
        self.attempted = self.attempted.min(now);
        self.opened = self.opened.min(now);
        self.ended = self.ended.map(|ended| ended.min(now));
        if let Some(delivery) = &mut self.delivery {
            delivery.first = delivery.first.min(now);
            delivery.last = delivery.last.min(now);
        }
    }

    /// Updates the page's members (the incidents that it covers) from the `open` incidents, and ends the page once
    /// all have ended. `ending` returns why an incident has ended. Each change that the destination must receive
    /// increments the revision. Returns whether the page must be stored again.
    pub(super) fn follow(
        &mut self,
        channel: Channel,
        open: &BTreeMap<&str, &Incident>,
        ending: impl Fn(&str) -> Ending,
        now: UnixMillis,
    ) -> bool {
        self.limit_times(now);
        let mut has_changed = false;
        for (key, member) in self.members.iter_mut().filter(|(_, member)| member.ending.is_none()) {
            let Some(incident) = open.get(key.as_str()) else {
                member.ending = Some(ending(key));
                self.revision += 1;
                has_changed = true;
                continue;
            };
            if incident.is_confirmed && !member.is_confirmed {
                // The member was restored from a backup, and fresh data now confirms it. The destination may
                // have closed the page since the backup, so send it again.
                self.delivery = None;
            }
            let is_news = member.is_outdated_by(incident, channel);
            if is_news {
                self.revision += 1;
            }
            has_changed |= is_news || member.is_confirmed != incident.is_confirmed;
            member.is_confirmed = incident.is_confirmed;
            member.message.clone_from(&incident.message);
        }
        if self.ended.is_none() && self.open_keys().next().is_none() {
            self.end(channel, now);
        }
        has_changed
    }

    /// Marks the page as ended, which the destination must receive.
    fn end(&mut self, channel: Channel, now: UnixMillis) {
        self.ended = Some(now);
        self.revision += 1;
        // The end is a different request, so it need not wait after a rejection.
        self.was_rejected = false;
        if channel == Channel::Alertmanager {
            self.repeats = ALERTMANAGER_END_REPEATS;
        }
    }

    /// Returns whether the destination should be sent this page now: as a new page, a change or a repeat.
    pub(super) fn is_due(&self, channel: Channel, now: UnixMillis) -> bool {
        // A page restored from a backup is held until fresh data confirms one of its incidents.
        let is_confirmed = self.members.values().any(|member| member.ending.is_none() && member.is_confirmed);
        let awaits_confirmation = self.ended.is_none() && !is_confirmed;
        if self.is_rejected(now) || awaits_confirmation {
            return false;
        }
        let Some(delivery) = self.delivery else { return true };
        let is_outdated = delivery.revision != self.revision;
        if is_outdated && self.ended.is_some() {
            return true; // The end of a page does not wait for the interval.
        }
        // Alertmanager forgets alerts when it restarts, so they are always repeated.
        let is_repeated = self.repeats > 0 || channel == Channel::Alertmanager;
        // A pager shows no new message for a change, so it can be updated sooner than a chat.
        let interval =
            if is_outdated && channel != Channel::Chat { PAGER_UPDATE_INTERVAL } else { UPDATE_INTERVAL };
        (is_outdated || is_repeated) && now.since(delivery.last) >= interval
    }

    /// Orders the pages so that one which always fails cannot starve the others, and new ones come before ends.
    pub(super) const fn place_in_queue(&self) -> (UnixMillis, bool, bool, UnixMillis) {
        (self.attempted, self.ended.is_some(), matches!(self.kind, PageKind::Summary), self.opened)
    }

    pub(super) fn is_rejected(&self, now: UnixMillis) -> bool {
        self.was_rejected && now.since(self.attempted) < REJECTED_WAIT
    }

    /// Records the outcome of the request that carried `sent`, an earlier copy of this page.
    pub(super) fn finish(&mut self, channel: Channel, sent: &Self, outcome: &Outcome, now: UnixMillis) {
        self.attempted = now;
        self.was_rejected = matches!(outcome, Outcome::Rejected(_));
        match outcome {
            // The incident has ended and returned while the request was in flight.
            Outcome::Delivered if sent.opened != self.opened => {}
            Outcome::Delivered => {
                // This state had arrived before, so the request was one of the repeats.
                if self.is_current() {
                    self.repeats = self.repeats.saturating_sub(1);
                }
                // Only the first message lists the warnings.
                self.warnings.clear();
                let first = self.delivery.map_or(now, |delivery| delivery.first);
                self.delivery = Some(Delivery { first, last: now, revision: sent.revision });
            }
            // The failed request may still arrive and overwrite a newer state, so later states are repeated.
            Outcome::Failed(_) if channel != Channel::Chat => {
                self.repeats = self.repeats.max(REPEATS_AFTER_FAILURE);
            }
            Outcome::Failed(_) | Outcome::Rejected(_) => {}
        }
    }

    pub(crate) fn is_current(&self) -> bool {
        self.delivery.is_some_and(|delivery| delivery.revision == self.revision)
    }

    pub(super) fn is_done(&self) -> bool {
        self.ended.is_some() && self.is_current() && self.repeats == 0
    }
}

impl Member {
    /// Returns whether `incident` has changed enough to be sent again: it has another title or action, or more
    /// related problems.
    fn is_outdated_by(&self, incident: &Incident, channel: Channel) -> bool {
        let new = &incident.message;
        // A changed action is no news in a chat, which gets separate messages about plans.
        let has_new_action = channel != Channel::Chat && new.action != self.message.action;
        new.title != self.message.title || new.related.len() > self.message.related.len() || has_new_action
    }
}
