//! The one message about everything that was already broken when a watcher first read its engine.
//!
//! Invariant: nothing joins it later, so it cannot hide a new incident.

use super::{
    ENGINE_KEY_PREFIX, incident,
    subject::{Announcement, Open, Tracked},
};
use crate::config::EngineName;
use quorate_explain::text::{format_count, format_date};
use quorate_paging::{Incident, Message, Urgency};

pub(super) const DORMANT: &str =
    "It had been broken for over 30 days when quorate first started, so it does not page.";

pub(super) fn key(name: &EngineName) -> String {
    format!("{ENGINE_KEY_PREFIX}{name}/first-start")
}

pub(super) fn urgency<'a>(subjects: impl Iterator<Item = &'a Tracked>) -> Urgency {
    if members(subjects).any(pages) { Urgency::Page } else { Urgency::Warning }
}

/// Returns the summary while it has a member of its own urgency. It leads with the most recent of those.
pub(super) fn build<'a>(
    name: &EngineName,
    urgency: Urgency,
    subjects: impl Iterator<Item = &'a Tracked>,
) -> Option<Incident> {
    let mut members = Vec::from_iter(members(subjects));
    members.sort_by_key(|open| (!pages(open), std::cmp::Reverse(open.message.since)));
    let counted = members.iter().filter(|open| urgency == Urgency::Warning || pages(open));
    let subjects = Vec::from_iter(counted.map(|open| open.subject.clone()));
    let (lead, others) = members.split_first().filter(|_| !subjects.is_empty())?;
    let mut message =
        Message { related: others.iter().map(|open| describe(open)).collect(), ..lead.message.clone() };
    if subjects.len() > 1 {
        message.title += &format!(" (and {})", format_count(subjects.len() - 1, "more problem"));
    }
    if lead.announcement == Announcement::Dormant {
        DORMANT.clone_into(&mut message.action);
    }
    if !others.is_empty() {
        message.seen += " These were also broken when quorate first started, and share this message:";
        message.next += " `quorate status` lists all problems.";
    }
    Some(incident(key(name), urgency, subjects, message))
}

fn members<'a>(subjects: impl Iterator<Item = &'a Tracked>) -> impl Iterator<Item = &'a Open> {
    let open = subjects.filter_map(|tracked| tracked.open.as_ref());
    open.filter(|open| matches!(open.announcement, Announcement::InSummary | Announcement::Dormant))
}

fn pages(open: &Open) -> bool {
    open.urgency == Urgency::Page && open.announcement == Announcement::InSummary
}

fn describe(open: &Open) -> String {
    let level = match open.announcement {
        _ if pages(open) => "",
        Announcement::Dormant => "; too old to page",
        Announcement::Page | Announcement::Warning { .. } | Announcement::InSummary | Announcement::None => {
            "; a warning"
        }
    };
    format!("{} (since {}{level})", open.message.title, format_date(open.message.since))
}
