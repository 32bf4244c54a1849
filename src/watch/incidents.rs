//! The incidents of one engine: at most one for each pipeline, one for the engine's outage, and one for its failing queries.
//!
//! It has no clock and sends nothing. Invariants: all of it can be stored, so a restart changes no incident; and while the
//! engine is down, no pipeline's incident opens or ends.

mod subject;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::subject::{Announcement, Tracked};
use crate::{config::EngineName, report::MIN_PAGING_OUTAGE};
use quorate_paging::{Audience, Ending, Health, Incident, Input, Labels, Message, Urgency};
use quorate_pipelines::Verdict;
use quorate_types::{Millis, UnixMillis};

/// How long one pipeline or one query must be unreadable for a page. A pipeline is tried three times in it.
const MIN_PAGING_UNKNOWN: Millis = Millis::from_secs(10 * 60);
/// How long an engine must work again. That takes two reads in a row, without which no pipeline's clock advances.
const LASTING_GOOD: Millis = Millis::from_secs(20);

/// Why the pages that have just ended did so, by their keys.
pub(crate) type Endings = BTreeMap<String, Ending>;

/// What one read shows about a pipeline, or about something else that can warn.
#[derive(Clone, Debug)]
pub(crate) struct Sighting<'a> {
    pub(crate) key: String,
    pub(crate) finding: Finding<'a>,
    pub(crate) subject: Labels,
    /// It is empty for a pipeline that is well.
    pub(crate) message: Message,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Finding<'a> {
    Judged(&'a Verdict),
    Unreadable,
    /// Something that is not a pipeline, and is listed only while it is wrong.
    Warning,
}

/// What one read shows about the engine itself.
#[derive(Clone, Debug)]
pub(crate) enum EngineState {
    Working,
    /// Its pipelines can be listed, but the state of its components cannot be read.
    ComponentsUnknown,
    ComponentDown(Message),
    Unreadable(Message),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Incidents {
    outage: EngineFault,
    /// Whether a needed component was down when their state was last known.
    has_component_down: bool,
    failed_queries: EngineFault,
    /// The urgency of the first start's summary. It is `None` until the pipelines have been judged once.
    first_summary: Option<Urgency>,
    subjects: BTreeMap<String, Tracked>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct EngineFault {
    health: Health,
    /// The newest description, while it is not healthy.
    message: Option<Message>,
}

impl Incidents {
    pub(crate) fn observe_engine(
        &mut self,
        name: &EngineName,
        state: EngineState,
        now: UnixMillis,
    ) -> Endings {
        let fault = match state {
            EngineState::ComponentsUnknown if self.has_component_down => return Endings::new(),
            EngineState::ComponentsUnknown => None,
            EngineState::Unreadable(message) => Some(message),
            EngineState::Working => {
                self.has_component_down = false;
                None
            }
            EngineState::ComponentDown(message) => {
                self.has_component_down = true;
                Some(message)
            }
        };
        self.outage.observe(outage_key(name), fault, MIN_PAGING_OUTAGE, now)
    }

    /// Takes the queries that have failed in a read that could list the pipelines.
    pub(crate) fn observe_queries(
        &mut self,
        name: &EngineName,
        fault: Option<Message>,
        now: UnixMillis,
    ) -> Endings {
        self.failed_queries.observe(failed_queries_key(name), fault, MIN_PAGING_UNKNOWN, now)
    }

    /// Takes everything that a working engine lists.
    pub(crate) fn observe_subjects(
        &mut self,
        name: &EngineName,
        sightings: Vec<Sighting<'_>>,
        now: UnixMillis,
    ) -> Endings {
        let is_first_start = self.first_summary.is_none();
        let mut sightings = BTreeMap::from_iter(sightings.into_iter().map(|it| (it.key.clone(), it)));
        for key in sightings.keys() {
            self.subjects.entry(key.clone()).or_default();
        }
        let mut endings = Endings::new();
        for (key, tracked) in &mut self.subjects {
            let announced_in = tracked.open.as_ref().map(|open| open.announcement);
            let ending = match sightings.remove(key) {
                Some(sighting) => tracked.observe(sighting, is_first_start, now),
                None => tracked.observe_absence(now),
            };
            let key =
                if announced_in == Some(Announcement::InSummary) { summary::key(name) } else { key.clone() };
            endings.extend(ending.map(|ending| (key, ending)));
        }
        self.subjects.retain(|_, tracked| !tracked.is_spent(now));
        if is_first_start {
            self.first_summary = Some(summary::urgency(self.subjects.values()));
        }
        endings
    }

    pub(crate) fn is_tracked(&self, key: &str) -> bool {
        self.subjects.contains_key(key)
    }

    /// Returns whether a pipeline has a page of its own, or is a reason why the summary is one.
    pub(crate) fn is_paging(&self, key: &str) -> bool {
        let open = self.subjects.get(key).and_then(|tracked| tracked.open.as_ref());
        open.is_some_and(|open| open.urgency == Urgency::Page && open.announcement != Announcement::Dormant)
    }

    /// Returns what the destinations should have.
    pub(crate) fn to_deliver(&self, name: &EngineName) -> Vec<Incident> {
        let mut incidents = self.list_engine_faults(name);
        incidents.retain(|incident| incident.urgency == Urgency::Page);
        incidents.extend(
            self.first_summary.and_then(|urgency| summary::build(name, urgency, self.subjects.values())),
        );
        for (key, open) in
            self.subjects.iter().filter_map(|(key, tracked)| Some((key, tracked.open.as_ref()?)))
        {
            let key = match open.announcement {
                Announcement::Page => key.clone(),
                // A chat posts a key only once, so each warning that the rule allows has its own.
                Announcement::Warning { at } => format!("{key}@{}", at.as_millis()),
                Announcement::InSummary | Announcement::Dormant | Announcement::None => continue,
            };
            incidents.push(incident(key, open.urgency, vec![open.subject.clone()], open.message.clone()));
        }
        incidents
    }

    /// Returns every incident by itself, also those that are part of the summary or were not announced.
    pub(crate) fn list(&self, name: &EngineName) -> Vec<Incident> {
        let mut incidents = self.list_engine_faults(name);
        for (key, open) in
            self.subjects.iter().filter_map(|(key, tracked)| Some((key, tracked.open.as_ref()?)))
        {
            let mut listed =
                incident(key.clone(), open.urgency, vec![open.subject.clone()], open.message.clone());
            if open.announcement == Announcement::Dormant {
                listed.urgency = Urgency::Warning;
                listed.message.action = summary::DORMANT.to_owned();
            }
            incidents.push(listed);
        }
        incidents
    }

    fn list_engine_faults(&self, name: &EngineName) -> Vec<Incident> {
        let faults = [(outage_key(name), &self.outage), (failed_queries_key(name), &self.failed_queries)];
        let to_incident = |(key, fault): (String, &EngineFault)| {
            let urgency = if fault.health.is_paging() { Urgency::Page } else { Urgency::Warning };
            Some(incident(key, urgency, vec![Labels::named(name.to_string())], fault.message.clone()?))
        };
        faults.into_iter().filter_map(to_incident).collect()
    }
}

impl EngineFault {
    fn observe(
        &mut self,
        key: String,
        fault: Option<Message>,
        page_after: Millis,
        now: UnixMillis,
    ) -> Endings {
        let was_paging = self.health.is_paging();
        let input = match &fault {
            Some(message) => Input::Bad { age: now.since(message.since), page_after: Some(page_after) },
            None => Input::Good { lasts: LASTING_GOOD },
        };
        self.health = self.health.after(input, now);
        let message = fault.or(self.message.take());
        self.message = self.health.since().zip(message).map(|(since, message)| Message { since, ..message });
        Endings::from_iter((was_paging && !self.health.is_paging()).then_some((key, Ending::Recovered)))
    }
}

fn outage_key(name: &EngineName) -> String {
    format!("engine/{name}/down")
}

fn failed_queries_key(name: &EngineName) -> String {
    format!("engine/{name}/partly-unknown")
}

fn incident(key: String, urgency: Urgency, subjects: Vec<Labels>, message: Message) -> Incident {
    Incident { key, urgency, audience: Audience::Routed, subjects, message, is_confirmed: true }
}
