//! The newest state of every engine, which the pager and the HTTP handlers share.
//!
//! Invariant: the pager always gets the incidents together with the state that they came from.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use serde_json::value::{RawValue, to_raw_value};

use super::{
    LOG_TARGET,
    queries::{MIN_WARNING_FAILURE, SERVER_NAME},
    snapshot::{LatestRead, Snapshot},
    state::WatchState,
};
use crate::{
    Entry, Fleet, PipelineExplanation, Report,
    history::{History, IncidentChange, IncidentEvent, list_changes},
    incidents::{Endings, FaultKind},
    status::{EngineStatus, ListedIncident, WatchStatus},
    unmatched::{list_unmatched_routes, list_unmatched_tables},
};
use quorate_api::watcher::{IncidentScope, ReportedIncident, WatcherReport};
use quorate_pager::{Assessment, Pager, PagerSettings, Sender, StateFile, host_name};
use quorate_paging::{Incident, Labels, Route};
use quorate_pipelines::{Override, Status};
use quorate_runtime::clock::{Stopwatch, wall_clock};
use quorate_types::Millis;

/// How long a process must have run before it calls the heartbeat, so that a crash loop does not look alive.
const MIN_WORKING_TIME: Millis = Millis::from_secs(60);

#[derive(Debug)]
pub(super) struct SharedState {
    pub(super) pager: Pager,
    sender_id: String,
    routes: Vec<Route>,
    overrides: Vec<Override>,
    started: Stopwatch,
    engines: Mutex<Vec<Arc<Snapshot>>>,
    history: Mutex<History>,
    /// The incident for the queries that fail now.
    query_incident: Mutex<Option<Incident>>,
    /// Why each of the tasks that failed in its latest attempt did so.
    errors: Mutex<BTreeMap<&'static str, String>>,
}

impl SharedState {
    /// Starts the pager with the incidents from the stored state, so that their pages stay open.
    pub(super) fn start(
        engines: Vec<Arc<Snapshot>>,
        WatchState { sender_id, history, .. }: WatchState,
        overrides: Vec<Override>,
        delivery: PagerSettings,
        file: StateFile,
    ) -> Self {
        let host = host_name().map_or_else(String::new, |host| format!(" on {host}"));
        let sender = Sender { id: sender_id.clone(), name: format!("the watcher{host}") };
        let routes = delivery.routes().to_vec();
        let uptime = Millis::ZERO;
        let first =
            Assessment { state: serialize_state(&sender_id, &engines, &history), ..assess(&engines, uptime) };
        let pager = Pager::start(delivery, sender, file, first);
        Self {
            pager,
            sender_id,
            routes,
            overrides,
            started: Stopwatch::start(),
            engines: Mutex::new(engines),
            history: Mutex::new(history),
            query_incident: Mutex::default(),
            errors: Mutex::default(),
        }
    }

    /// Replaces the snapshot of the engine at `index`, records how its incidents have changed, and passes
    /// them to the pager. Returns the same snapshot.
    pub(super) fn update(&self, index: usize, snapshot: Arc<Snapshot>, endings: Endings) -> Arc<Snapshot> {
        let mut engines = lock(&self.engines);
        let changes = list_changes(&engines[index].incidents(), &snapshot.incidents(), wall_clock());
        changes.iter().for_each(log_change);
        let mut history = lock(&self.history);
        history.extend(changes);
        engines[index] = Arc::clone(&snapshot);
        self.pager.publish(Assessment {
            endings,
            state: serialize_state(&self.sender_id, &engines, &history),
            ..self.assess(&engines)
        });
        snapshot
    }

    pub(super) fn publish(&self) {
        self.pager.publish(self.assess(&lock(&self.engines)));
    }

    fn assess(&self, engines: &[Arc<Snapshot>]) -> Assessment {
        let mut assessment = assess(engines, self.started.elapsed());
        let has_lasted =
            |incident: &Incident| wall_clock().since(incident.message.since) >= MIN_WARNING_FAILURE;
        assessment.incidents.extend(lock(&self.query_incident).clone().filter(has_lasted));
        assessment
    }

    pub(super) fn set_query_incident(&self, incident: Option<Incident>) {
        *lock(&self.query_incident) = incident;
    }

    /// Records the latest result of a repeated task, and logs when it starts or stops failing. `task` is a
    /// verb phrase, such as "post the gauges".
    pub(super) fn set_error(&self, task: &'static str, error: Option<String>) {
        let mut errors = lock(&self.errors);
        match (errors.remove(task), &error) {
            (None, Some(error)) => {
                tracing::warn!(target: LOG_TARGET, error, "cannot {task}; it keeps trying");
            }
            (Some(_), None) => tracing::info!(target: LOG_TARGET, "it can {task} again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        if let Some(error) = error {
            errors.insert(task, error);
        }
    }

    pub(super) fn history(&self) -> Vec<IncidentEvent> {
        lock(&self.history).0.iter().cloned().collect()
    }

    pub(super) fn is_new(&self) -> bool {
        self.started.elapsed() < MIN_WORKING_TIME
    }

    /// Returns the incidents for the replica beside this watcher.
    pub(super) fn report(&self) -> WatcherReport {
        let mut incidents = Vec::new();
        for engine in self.engines() {
            for incident in engine.incidents() {
                let no_silences = &[];
                let listed = ListedIncident::new(&engine.name, incident, no_silences);
                let scope = if listed.key == FaultKind::Outage.key(&engine.name) {
                    IncidentScope::Outage
                } else if listed.is_about_engine() {
                    IncidentScope::Engine
                } else {
                    IncidentScope::Pipeline
                };
                incidents.push(ReportedIncident {
                    scope,
                    is_page: listed.level == Status::Page,
                    engine: listed.engine,
                    name: listed.name,
                });
            }
        }
        WatcherReport { at: wall_clock(), incidents, is_delivery_failing: self.pager.is_delivery_failing() }
    }

    pub(super) fn engines(&self) -> Vec<Arc<Snapshot>> {
        lock(&self.engines).clone()
    }

    /// Returns everything that a route or a silence can select, or `None` while an engine has not been read.
    pub(super) fn subjects(&self) -> Option<Vec<Labels>> {
        let engines = self.engines();
        let destinations = self.pager.circuit_breakers().map(|breaker| Labels::named(breaker.status().name));
        let own = destinations.chain(["quorate", SERVER_NAME].map(Labels::named));
        let are_all_read = engines.iter().all(|engine| engine.fleet.is_some());
        are_all_read.then(|| engines.iter().flat_map(|engine| engine.subjects()).chain(own).collect())
    }

    pub(super) fn status(&self) -> WatchStatus {
        let engines = self.engines();
        let silences = self.pager.silences();
        let mut incidents = Vec::new();
        for engine in &engines {
            let listed = engine.incidents().into_iter();
            incidents.extend(listed.map(|incident| ListedIncident::new(&engine.name, incident, &silences)));
        }
        let of_queries = lock(&self.query_incident).clone();
        incidents.extend(of_queries.map(|incident| ListedIncident::new(&SERVER_NAME, incident, &silences)));
        incidents.sort_by_key(|incident| (incident.level, incident.since_ms));
        let to_status = |engine: &Arc<Snapshot>| {
            let summary = engine.fleet.as_ref().map(|fleet| Report::new(fleet, None).summary);
            EngineStatus {
                name: engine.name.to_string(),
                url: engine.memory.url.clone(),
                read_at_ms: summary.as_ref().map(|summary| summary.at_ms),
                pipelines: summary.as_ref().map(|summary| summary.pipelines),
                unknown: summary.as_ref().map(|summary| summary.unknown),
                not_judged: summary.as_ref().map(|summary| summary.manual + summary.ignored),
                vanished: summary.map_or_default(|summary| summary.vanished),
            }
        };
        WatchStatus {
            at_ms: wall_clock(),
            engines: engines.iter().map(to_status).collect(),
            incidents,
            silences,
            destinations: self.pager.circuit_breakers().map(|breaker| breaker.status()).collect(),
            notes: self.list_notes(&engines),
        }
    }

    /// Lists the watcher's own failures, and the settings that match no pipeline.
    fn list_notes(&self, engines: &[Arc<Snapshot>]) -> Vec<String> {
        let mut notes = Vec::from_iter(
            lock(&self.errors).iter().map(|(task, error)| format!("the watcher cannot {task}: {error}")),
        );
        notes.extend(self.pager.save_error().map(|error| format!("the state cannot be saved: {error}")));
        // A setting counts as unmatched only once every engine has been read.
        if let Some(subjects) = self.subjects() {
            let mut pipelines = Vec::new();
            for engine in engines {
                let entries = engine.fleet.iter().flat_map(Fleet::entries);
                pipelines.extend(entries.map(|entry| (&engine.name, &entry.definition.labels)));
            }
            notes.extend(list_unmatched_tables(&self.overrides, &pipelines));
            notes.extend(list_unmatched_routes(&self.routes, &subjects));
        }
        notes
    }

    /// Explains each pipeline that is called `name`, which may have the form `engine/pipeline`.
    pub(super) fn explain(&self, name: &str) -> Vec<PipelineExplanation> {
        let status = self.status();
        let mut explanations = Vec::new();
        for engine in self.engines() {
            let Some(fleet) = &engine.fleet else { continue };
            let without_engine = name.strip_prefix(&format!("{}/", engine.name)).unwrap_or(name);
            let has_name = |entry: &&Entry| {
                let own_name = &entry.definition.labels.name;
                own_name == name || own_name == without_engine
            };
            for entry in fleet.entries().filter(has_name) {
                let key = engine.name.pipeline_key(&entry.definition.id);
                let is_paging = engine.is_paging(entry);
                let mut explanation =
                    PipelineExplanation::new(&engine.name.to_string(), fleet, entry, is_paging);
                for incident in &status.incidents {
                    if incident.is_about_engine() && incident.engine == explanation.engine {
                        explanation.add("engine", &incident.title);
                    } else if incident.key == key {
                        explanation.add("incident", &incident.describe_delivery(&status));
                    }
                }
                explanations.push(explanation);
            }
        }
        explanations
    }
}

/// Collects the engines' incidents for the pager, and decides whether the watcher is working, which lets the
/// pager send its heartbeat.
fn assess(engines: &[Arc<Snapshot>], uptime: Millis) -> Assessment {
    Assessment {
        incidents: engines
            .iter()
            .flat_map(|engine| engine.memory.incidents.to_deliver(&engine.name))
            .collect(),
        // Each engine must have been tried. One that cannot be read has its own page, so the heartbeat
        // continues.
        is_working: uptime >= MIN_WORKING_TIME
            && engines.iter().all(|engine| !matches!(engine.latest, LatestRead::None)),
        ..Assessment::default()
    }
}

fn serialize_state(sender_id: &str, engines: &[Arc<Snapshot>], history: &History) -> Option<Box<RawValue>> {
    let engines = engines.iter().map(|engine| (engine.name.to_string(), engine.memory.clone())).collect();
    to_raw_value(&WatchState { sender_id: sender_id.to_owned(), engines, history: history.clone() }).ok()
}

fn log_change(IncidentEvent { change, key, title, .. }: &IncidentEvent) {
    if *change == IncidentChange::Page {
        tracing::warn!(target: LOG_TARGET, key, "page: {title}");
    } else {
        tracing::info!(target: LOG_TARGET, key, "{}: {title}", change.as_str());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
