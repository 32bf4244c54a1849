//! Chooses the destinations of a subject.
//!
//! Invariant: a subject that no route matches goes everywhere, so a mistyped route loses no page.

use std::collections::BTreeSet;

use crate::Labels;

/// How a destination keeps pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// It only shows messages, and also gets warnings and events.
    Chat,
    /// It keeps a page open by its key until that is resolved.
    Pager,
    /// It forgets pages when it restarts, so they are sent again and again.
    Alertmanager,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub name: String,
    pub channel: Channel,
    /// A digest of its address. If that changes, the open pages are sent again.
    pub fingerprint: String,
}

/// Sends the subjects that match all of its selectors to the destinations in `to`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    pub name: Option<String>,
    pub owner: Option<String>,
    pub tag: Option<String>,
    pub to: Vec<String>,
}

impl Route {
    #[must_use]
    pub fn matches(&self, subject: &Labels) -> bool {
        self.name.as_ref().is_none_or(|name| subject.has_name(name))
            && self.owner.as_ref().is_none_or(|owner| subject.owners.contains(owner))
            && self.tag.as_ref().is_none_or(|tag| subject.tags.contains(tag))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Routing {
    pub(crate) destinations: Vec<Destination>,
    pub(crate) routes: Vec<Route>,
}

impl Routing {
    /// Returns the destinations of the first route that matches.
    pub(crate) fn for_page(&self, subject: &Labels) -> BTreeSet<&str> {
        match self.routes.iter().find(|route| route.matches(subject)) {
            Some(route) => route.to.iter().map(String::as_str).collect(),
            None => self.names().collect(),
        }
    }

    /// Returns the chats among the subject's destinations, or all chats if it has none.
    pub(crate) fn for_chat(&self, subject: &Labels) -> BTreeSet<&str> {
        let chats = self.destinations.iter().filter(|destination| destination.channel == Channel::Chat);
        let chats = BTreeSet::from_iter(chats.map(|chat| chat.name.as_str()));
        let routed = &chats & &self.for_page(subject);
        if routed.is_empty() { chats } else { routed }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.destinations.iter().map(|destination| destination.name.as_str())
    }
}
