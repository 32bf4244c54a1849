//! The starts and ends of a watcher's newest incidents.
//!
//! Invariant: it has at most [`MAX_EVENTS`], because it is stored with the watcher's state.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use quorate_paging::{Incident, Urgency};
use quorate_types::UnixMillis;

const MAX_EVENTS: usize = 1_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename = "incident")]
pub struct IncidentEvent {
    pub time_ms: UnixMillis,
    pub change: IncidentChange,
    pub key: String,
    /// The name of the pipeline, the file or the engine.
    pub name: String,
    pub title: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentChange {
    Page,
    Warning,
    Ended,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct History(pub(crate) VecDeque<IncidentEvent>);

impl IncidentChange {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Warning => "warning",
            Self::Ended => "ended",
        }
    }
}

impl History {
    pub(crate) fn extend(&mut self, events: Vec<IncidentEvent>) {
        self.0.extend(events);
        self.0.drain(..self.0.len().saturating_sub(MAX_EVENTS));
    }
}

/// Returns an event for each incident that has started, changed its urgency or ended between two lists.
pub(crate) fn list_changes(before: &[Incident], after: &[Incident], now: UnixMillis) -> Vec<IncidentEvent> {
    let to_event = |incident: &Incident, change| IncidentEvent {
        time_ms: now,
        change,
        key: incident.key.clone(),
        name: incident.subjects.iter().flat_map(|subject| &subject.names).next().cloned().unwrap_or_default(),
        title: incident.message.title.clone(),
    };
    let mut before = BTreeMap::from_iter(before.iter().map(|incident| (&incident.key, incident)));
    let mut events = Vec::new();
    for incident in after {
        let earlier = before.remove(&incident.key);
        if earlier.is_some_and(|earlier| earlier.urgency == incident.urgency) {
            continue;
        }
        match incident.urgency {
            Urgency::Page => events.push(to_event(incident, IncidentChange::Page)),
            Urgency::Warning => {
                // A page that becomes a warning has ended at its destinations.
                events.extend(earlier.map(|page| to_event(page, IncidentChange::Ended)));
                events.push(to_event(incident, IncidentChange::Warning));
            }
        }
    }
    // Those that remain in `before` are no longer open.
    events.extend(before.into_values().map(|incident| to_event(incident, IncidentChange::Ended)));
    events
}
