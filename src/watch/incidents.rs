//! The incidents of one engine: at most one for each pipeline, and one for each kind of fault of the engine itself.
//!
//! It has no clock and sends nothing. Invariants: all of it can be stored, so a restart changes no incident; and while the
//! engine is down, no pipeline's incident opens or ends.

mod subject;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::subject::Tracked;
pub(crate) use self::subject::{DORMANT_SUFFIX, MIN_ABSENCE};
use crate::{config::EngineName, fleet::MAX_READ_GAP, report::MIN_PAGING_OUTAGE};
use quorate_paging::{Audience, Ending, Health, Incident, Input, Labels, Message, Urgency};
use quorate_pipelines::Verdict;
use quorate_types::{Millis, UnixMillis};

/// How long one pipeline or one query must be unreadable for a page.
const MIN_PAGING_UNKNOWN: Millis = Millis::from_secs(10 * 60);
/// How long an engine must work again. That takes two reads in a row, without which no pipeline's clock advances.
const LASTING_GOOD: Millis = Millis::from_secs(20);

/// The start of the keys of incidents that are about a whole engine.
pub(crate) const ENGINE_KEY_PREFIX: &str = "engine/";

/// Why the pages that have just ended did so, by their keys.
pub(crate) type Endings = BTreeMap<String, Ending>;

/// What one read shows about a pipeline, or about something else that can warn.
#[derive(Clone, Debug)]
pub(crate) struct Observation<'a> {
    pub(crate) key: String,
    pub(crate) finding: Finding<'a>,
    pub(crate) subject: Labels,
    /// It is empty for a pipeline that is well.
    pub(crate) message: Message,
}

/// What the latest poll has found out about one subject of incidents, such as a pipeline or a file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Finding<'a> {
    Judged(&'a Verdict),
    Unreadable,
    /// Its read waits for the quota.
    Unread,
    /// Something that is not a pipeline, and is listed only while it is wrong.
    Warning,
}

/// What one read shows about whether runs can start and be seen.
#[derive(Clone, Debug)]
pub(crate) enum EngineState {
    Working,
    /// Its pipelines can be listed, but the state of its scheduler cannot be read.
    SchedulerUnknown,
    SchedulerDown(Message),
    Unreadable(Message),
}

/// The faults of an engine that can page. Each has its own key, so that an acknowledged one cannot hide a worse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// It cannot be read, or its scheduler is down.
    Outage,
    /// Another needed component is down.
    Component,
    FailedQueries,
    /// The replica beside this watcher does not answer, so nothing is done about this engine.
    Replica,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Incidents {
    outage: EngineFault,
    /// Whether the scheduler was down when its state was last known.
    pub(crate) was_scheduler_down: bool,
    component: EngineFault,
    failed_queries: EngineFault,
    replica: EngineFault,
    subjects: BTreeMap<String, Tracked>,
    /// It is `None` until the pipelines have been judged once.
    subjects_seen_at: Option<UnixMillis>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct EngineFault {
    health: Health,
    /// The newest description, while it is not healthy.
    message: Option<Message>,
    seen_at: Option<UnixMillis>,
    /// Whether it comes from a backup, and no read has shown the fault since.
    #[serde(default)]
    is_restored: bool,
}

impl Incidents {
    /// Marks every incident as coming from a backup. It may have ended since, so it is not sent until a read
    /// shows it again. The marks are stored, and so outlast a restart.
    pub(crate) fn mark_as_restored(&mut self) {
        for fault in [&mut self.outage, &mut self.component, &mut self.failed_queries, &mut self.replica] {
            fault.is_restored = true;
        }
        self.subjects.values_mut().for_each(Tracked::mark_as_restored);
    }

    /// Updates the outage incident from one read of the engine. Returns the ending of its page, if that has
    /// ended.
    pub(crate) fn observe_engine(
        &mut self,
        name: &EngineName,
        state: EngineState,
        now: UnixMillis,
    ) -> Endings {
        let fault = match state {
            // A failed health check neither ends a scheduler's outage nor starts one.
            EngineState::SchedulerUnknown if self.was_scheduler_down => return Endings::new(),
            EngineState::SchedulerUnknown => None,
            EngineState::Unreadable(message) => Some(message),
            EngineState::Working => {
                self.was_scheduler_down = false;
                None
            }
            EngineState::SchedulerDown(message) => {
                self.was_scheduler_down = true;
                Some(message)
            }
        };
        self.observe_fault(name, FaultKind::Outage, fault, now)
    }

    /// Updates one kind of engine fault. `fault` describes it, or is `None` if a read has shown that there is
    /// none. Returns the ending of its page, if that has ended.
    pub(crate) fn observe_fault(
        &mut self,
        name: &EngineName,
        kind: FaultKind,
        fault: Option<Message>,
        now: UnixMillis,
    ) -> Endings {
        let has_ended = match kind {
            FaultKind::Outage => self.outage.observe(fault, MIN_PAGING_OUTAGE, now),
            FaultKind::Component => self.component.observe(fault, MIN_PAGING_OUTAGE, now),
            FaultKind::Replica => self.replica.observe(fault, MIN_PAGING_UNKNOWN, now),
            FaultKind::FailedQueries => self.failed_queries.observe(fault, MIN_PAGING_UNKNOWN, now),
        };
        if has_ended { Endings::from([(kind.key(name), Ending::Recovered)]) } else { Endings::new() }
    }

    pub(crate) const fn component_fault(&self) -> Option<&Message> {
        self.component.message.as_ref()
    }

    pub(crate) const fn is_first_start(&self) -> bool {
        self.subjects_seen_at.is_none()
    }

    /// Updates the incidents from everything that a working engine lists, and returns the pages that have
    /// ended. `is_unknown` returns whether a key is missing only because a query failed.
    pub(crate) fn observe_subjects(
        &mut self,
        observations: Vec<Observation<'_>>,
        is_unknown: impl Fn(&str) -> bool,
        now: UnixMillis,
    ) -> Endings {
        let is_first_start = self.is_first_start();
        let unobserved = measure_unobserved(&mut self.subjects_seen_at, now);
        let mut observations =
            BTreeMap::from_iter(observations.into_iter().map(|seen| (seen.key.clone(), seen)));
        for key in observations.keys() {
            self.subjects.entry(key.clone()).or_default();
        }
        let mut endings = Endings::new();
        for (key, tracked) in &mut self.subjects {
            // Time in which nothing was read must not count towards a page or a removal.
            tracked.skip_time(unobserved);
            let ending = match observations.remove(key) {
                Some(observation) => tracked.observe(observation, is_first_start, now),
                None if is_unknown(key) => None,
                None => tracked.observe_absence(now),
            };
            if let Some(ending) = ending {
                endings.insert(key.clone(), ending);
            }
        }
        self.subjects.retain(|_, tracked| !tracked.is_spent(now));
        endings
    }

    pub(crate) fn is_tracked(&self, key: &str) -> bool {
        self.subjects.contains_key(key)
    }

    pub(crate) fn is_paging(&self, key: &str) -> bool {
        let incident = self.subjects.get(key).and_then(|tracked| tracked.to_incident(key));
        incident.is_some_and(|incident| incident.urgency == Urgency::Page)
    }

    /// Returns the incidents to send. An engine fault is sent only once it has lasted long enough to page.
    pub(crate) fn to_deliver(&self, name: &EngineName) -> Vec<Incident> {
        let mut incidents = self.list_engine_faults(name);
        incidents.retain(|incident| incident.urgency == Urgency::Page);
        let first_start = format!("{ENGINE_KEY_PREFIX}{name}/first-start");
        let tracked = self.subjects.iter().filter_map(|(key, tracked)| tracked.to_deliver(key, &first_start));
        incidents.extend(tracked.map(|incident| qualify(incident, name)));
        incidents
    }

    /// Returns every incident, also those that are not sent.
    pub(crate) fn list(&self, name: &EngineName) -> Vec<Incident> {
        let mut incidents = self.list_engine_faults(name);
        let tracked = self.subjects.iter().filter_map(|(key, tracked)| tracked.to_incident(key));
        incidents.extend(tracked.map(|incident| qualify(incident, name)));
        incidents
    }

    /// Returns an incident for each current fault of the engine. It is a warning until its page is due.
    fn list_engine_faults(&self, name: &EngineName) -> Vec<Incident> {
        let faults = [
            (FaultKind::Outage, &self.outage),
            (FaultKind::Component, &self.component),
            (FaultKind::FailedQueries, &self.failed_queries),
            (FaultKind::Replica, &self.replica),
        ];
        let to_incident = |kind: FaultKind, fault: &EngineFault| {
            let urgency = if fault.health.is_paging() { Urgency::Page } else { Urgency::Warning };
            let open =
                incident(kind.key(name), urgency, Labels::named(name.to_string()), fault.message.clone()?);
            Some(Incident { is_confirmed: !fault.is_restored, ..open })
        };
        faults.into_iter().filter_map(|(kind, fault)| to_incident(kind, fault)).collect()
    }
}

fn qualify(incident: Incident, engine: &EngineName) -> Incident {
    let subjects = incident.subjects.into_iter().map(|subject| engine.qualify(subject)).collect();
    Incident { subjects, ..incident }
}

impl FaultKind {
    pub(crate) fn key(self, name: &EngineName) -> String {
        let fault = match self {
            Self::Outage => "down",
            Self::Component => "component",
            Self::FailedQueries => "partly-unknown",
            Self::Replica => "no-replica",
        };
        format!("{ENGINE_KEY_PREFIX}{name}/{fault}")
    }
}

impl EngineFault {
    /// Records a read that found the `fault`, or none. The fault pages once it has lasted for `page_after`.
    /// Returns whether its page has just ended.
    fn observe(&mut self, fault: Option<Message>, page_after: Millis, now: UnixMillis) -> bool {
        let was_paging = self.health.is_paging();
        // A fresh read confirms a fault that was restored from a backup.
        if fault.is_some() {
            self.is_restored = false;
        }
        let input = match &fault {
            Some(message) => Input::Bad { age: now.since(message.since), page_after: Some(page_after) },
            None => Input::Good { lasts: LASTING_GOOD },
        };
        // Time in which nothing was read must not count towards a page or a recovery.
        let unobserved = measure_unobserved(&mut self.seen_at, now);
        self.health = self.health.without_time(unobserved).after(input, now);
        // The message stays until the recovery has lasted. A newer one replaces its text, but not its start
        // time.
        let earlier = self.message.take();
        let since = earlier.as_ref().map(|message| message.since).or(self.health.since());
        if self.health != Health::Healthy
            && let Some(since) = since
            && let Some(message) = fault.or(earlier)
        {
            self.message = Some(Message { since, ..message });
        }
        was_paging && !self.health.is_paging()
    }
}

/// Sets `seen_at` to `now`, and returns by how much the time since the last observation exceeds
/// [`MAX_READ_GAP`].
fn measure_unobserved(seen_at: &mut Option<UnixMillis>, now: UnixMillis) -> Millis {
    seen_at.replace(now).map_or(Millis::ZERO, |previous| now.since(previous.plus(MAX_READ_GAP)))
}

fn incident(key: String, urgency: Urgency, subject: Labels, message: Message) -> Incident {
    Incident {
        key,
        urgency,
        audience: Audience::Routed,
        subjects: vec![subject],
        message,
        is_confirmed: true,
    }
}
