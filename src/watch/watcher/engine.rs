//! Reads one engine again and again, and updates its incidents.
//!
//! Invariant: every read ends, and its result is either the engine's pipelines or the reason why there are none.

#[cfg(test)]
mod large_fleet_tests;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU16,
    sync::Arc,
    time::Duration,
};

use super::{
    LOG_TARGET, ReplicaAddress,
    snapshot::{LatestRead, Snapshot},
    state::EngineMemory,
};
use crate::{
    Depth, Fleet, Report,
    config::EngineName,
    incidents::{Endings, EngineState, FaultKind, Finding, Incidents},
    report::EngineMessages,
};
use quorate_engines::{
    RequestError,
    reader::{Connector, Purpose, Reader},
};
use quorate_paging::Message;
use quorate_pipelines::Override;
use quorate_runtime::{
    causes::error_chain,
    clock::{Stopwatch, wall_clock},
};
use quorate_types::UnixMillis;

/// The most requests in a minute after the first read. It is reached only when many pipelines break at once, because each
/// is then read by itself.
const MAX_REQUESTS_PER_MINUTE: NonZeroU16 = NonZeroU16::new(240).expect("not zero");
/// The longest read. The histories have shorter deadlines of their own, after which they wait for the next poll.
const READ_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long the pools may delay a page.
const POOLS_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct EngineReader {
    connector: Connector,
    overrides: Vec<Override>,
    /// It is kept through failures, because it limits the attempts with a wrong password.
    reader: Option<Arc<dyn Reader>>,
    current: Snapshot,
    has_awaited_retry: bool,
    /// The keys of the open pages whose pipelines are paused, if the latest read could not tell by whom.
    held_pages: BTreeSet<String>,
    /// When this process first saw the current pause of each pipeline, by ID.
    pauses_seen: BTreeMap<String, UnixMillis>,
}

impl EngineReader {
    pub(super) fn new(
        name: EngineName,
        connector: Connector,
        overrides: Vec<Override>,
        memory: EngineMemory,
    ) -> Self {
        let namespace = connector.namespace().map(str::to_owned);
        let memory = EngineMemory { url: connector.url().to_owned(), namespace, ..memory };
        let current = Snapshot { name, memory, fleet: None, pools: Vec::new(), latest: LatestRead::None };
        Self {
            connector,
            overrides,
            reader: None,
            current,
            has_awaited_retry: false,
            held_pages: BTreeSet::new(),
            pauses_seen: BTreeMap::new(),
        }
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(self.current.clone())
    }

    /// Reads the engine once, and updates its incidents. Returns the pages that have ended, each with the
    /// reason.
    pub(super) async fn read(&mut self, replica: Option<&ReplicaAddress>) -> Endings {
        let started = wall_clock();
        match tokio::time::timeout(READ_TIMEOUT, self.read_pipelines()).await {
            Ok(Ok(())) => {
                let mut endings = self.read_remedies(replica).await;
                let pools_error = self.read_details().await;
                endings.extend(self.record_success(pools_error.as_ref()));
                endings
            }
            Ok(Err(error)) => self.record_failure(Some(&error), started),
            Err(_timed_out) => self.record_failure(None, started),
        }
    }

    /// Polls the fleet for changes. If there is none yet, or it is too far behind, reads the engine from
    /// scratch.
    async fn read_pipelines(&mut self) -> Result<(), RequestError> {
        if let Some(fleet) = &mut self.current.fleet
            && !fleet.is_far_behind()
        {
            return fleet.poll(Fleet::REFRESH_INTERVAL).await;
        }
        self.current.fleet = None;
        let reader = if let Some(reader) = &self.reader {
            Arc::clone(reader)
        } else {
            let (reader, product) = self.connector.connect(Purpose::Watch).await?;
            tracing::info!(target: LOG_TARGET, engine = %self.current.name, "reading {product} at {}", self.connector.url());
            Arc::clone(self.reader.insert(reader))
        };
        // The first read is limited only by the engine's own quota. Later polls are throttled below.
        reader.set_budget(reader.quota()).await;
        // With a quota, read only the problems now. Later polls fetch the runs of the pipelines that are
        // well.
        let depth = if reader.quota().is_some() { Depth::Problems } else { Depth::RecentRuns };
        let memory = self.current.memory.fleet.clone();
        let fleet = Fleet::resume(
            Arc::clone(&reader),
            self.overrides.clone(),
            memory,
            depth,
            Purpose::Watch,
            &|_| (),
        )
        .await?;
        self.current.fleet = Some(fleet);
        reader.set_budget(reader.quota().or(Some(MAX_REQUESTS_PER_MINUTE))).await;
        Ok(())
    }

    /// Fetches what the replica's policies have done about the pipelines, and tracks whether the replica
    /// answers. Returns the ending of the page about the replica, if that has ended.
    async fn read_remedies(&mut self, replica: Option<&ReplicaAddress>) -> Endings {
        let Snapshot { name, fleet: Some(fleet), memory, latest, .. } = &mut self.current else {
            return Endings::new();
        };
        let mut fault = None;
        if let Some(replica) = replica {
            let answer = replica.fetch_remedies().await;
            let undecided = fleet.apply_remedies(name, answer.as_ref().ok(), &mut self.pauses_seen).await;
            // An open page stays open until it is known whether quorate or a person paused its pipeline.
            let keys = undecided.iter().map(|id| name.pipeline_key(id));
            self.held_pages = keys.filter(|key| memory.incidents.is_paging(key)).collect();
            match answer {
                Ok(served) => memory.resumes.record(name, fleet, &served.remedies, wall_clock()),
                // Ignore a failure in the first read: the replica starts with the watcher, and takes longer.
                Err(_) if matches!(latest, LatestRead::None) => return Endings::new(),
                Err(error) => {
                    let messages = EngineMessages { name, url: &memory.url, now: wall_clock() };
                    fault = Some(messages.about_replica(error_chain(&error)));
                }
            }
        }
        memory.incidents.observe_fault(name, FaultKind::Replica, fault, wall_clock())
    }

    /// Reads the causes of problems and the load of the pools. Returns the error if the pools could not be
    /// read.
    async fn read_details(&mut self) -> Option<String> {
        let fleet = self.current.fleet.as_mut()?;
        let reader = Arc::clone(&fleet.reader);
        let unpaused = fleet.entries().filter(|entry| !entry.definition.is_paused);
        let unpaused = BTreeSet::from_iter(unpaused.map(|entry| entry.definition.id.clone()));
        let can_run = |id: &str| unpaused.contains(id);
        let pools = reader.read_pools(&can_run, fleet.listed_at);
        let (pools, ()) = tokio::join!(tokio::time::timeout(POOLS_TIMEOUT, pools), fleet.refresh_causes());
        // A failed read must not leave old values in the gauges.
        self.current.pools.clear();
        match pools {
            Ok(Ok(pools)) => self.current.pools = pools,
            Ok(Err(error)) => return Some(error_chain(&error)),
            Err(_) => return Some(format!("reading the pools took over {} s", POOLS_TIMEOUT.as_secs())),
        }
        None
    }

    /// Updates the memory and all incidents after the pipelines were read. Returns the pages that have ended.
    fn record_success(&mut self, pools_error: Option<&String>) -> Endings {
        let Snapshot { name, fleet: Some(fleet), memory, latest, .. } = &mut self.current else {
            return Endings::new();
        };
        let incidents = &mut memory.incidents;
        fleet.remember(|id| incidents.is_tracked(&name.pipeline_key(id)));
        memory.fleet.clone_from(&fleet.memory);
        // Log only the first success, and a recovery.
        if !matches!(latest, LatestRead::Succeeded(_)) {
            tracing::info!(target: LOG_TARGET, engine = %name, "read {}", Report::new(fleet, None).summary);
        }
        *latest = LatestRead::Succeeded(Stopwatch::start());
        // Use the time of the health check, so that slow reads after it do not lengthen a component's outage.
        let now = fleet.listed_at;
        let messages = EngineMessages { name, url: &memory.url, now };
        let state = match messages.about_scheduler(fleet) {
            Some(message) => EngineState::SchedulerDown(message),
            None if fleet.components.is_ok() => EngineState::Working,
            None => EngineState::SchedulerUnknown,
        };
        let mut endings = incidents.observe_engine(name, state, now);
        // The outage has its own page, and no other incident opens or ends while it lasts.
        if fleet.is_scheduler_down() {
            return endings;
        }
        let failed_queries = messages.about_failed_queries(fleet, pools_error);
        endings.extend(incidents.observe_fault(name, FaultKind::FailedQueries, failed_queries, now));
        endings.extend(observe_components(incidents, &messages, fleet));

        // At the first start, one summary lists every broken pipeline. If some could not be read, it waits
        // for one more read, so that a brief error does not keep them out of it.
        let has_unreadable = fleet.entries().any(|entry| entry.unreadable_since().is_some());
        if incidents.is_first_start() && has_unreadable && !self.has_awaited_retry {
            self.has_awaited_retry = true;
            return endings;
        }
        // An empty list more likely means a lost permission or a failed deploy than that every pipeline was removed.
        if !fleet.entries.is_empty() {
            let is_unknown = |key: &str| messages.is_unknown(fleet, key);
            let mut observations = messages.observations(fleet);
            // It is still unknown who paused these pipelines. Their verdicts assume a person, and would end a
            // page that must stay open if it was quorate. So treat them as unread, which changes nothing.
            for held in observations.iter_mut().filter(|seen| self.held_pages.contains(&seen.key)) {
                held.finding = Finding::Unread;
            }
            endings.extend(incidents.observe_subjects(observations, is_unknown, now));
        }
        endings
    }

    /// Records a read that began at `started`, and could not list the pipelines. Without a `cause`, it took too long.
    fn record_failure(&mut self, cause: Option<&RequestError>, started: UnixMillis) -> Endings {
        let Snapshot { name, fleet, memory, latest, .. } = &mut self.current;
        let too_slow = || {
            format!("reading its pipelines and their runs took over {} minutes", READ_TIMEOUT.as_secs() / 60)
        };
        let error = cause.map_or_else(too_slow, |cause| error_chain(cause));
        let message = EngineMessages { name, url: &memory.url, now: started }
            .about_unreadable_engine(error.clone(), cause);
        // Log only the first failure in a row.
        if !matches!(latest, LatestRead::Failed) {
            tracing::warn!(target: LOG_TARGET, engine = %name, error, next = message.next, "cannot read the engine; this pages after 3 minutes");
        }
        *latest = LatestRead::Failed;
        let now = wall_clock();
        if let Some(fleet) = fleet {
            memory.fleet.outages.clone_from(&fleet.memory.outages);
        }
        memory.fleet.record_outage(started, now);
        // An upgrade from Airflow 2 to 3 removes the routes, so connect again to detect the new API.
        // These statuses are Not Found, Method Not Allowed and Gone.
        if matches!(cause.and_then(RequestError::status).map(u16::from), Some(404 | 405 | 410)) {
            self.reader = None;
            *fleet = None;
        }
        memory.incidents.observe_engine(name, EngineState::Unreadable(message), now)
    }
}

/// Updates the incident about the engine's needed components that are down. Returns the pages that have ended.
fn observe_components(incidents: &mut Incidents, messages: &EngineMessages<'_>, fleet: &Fleet) -> Endings {
    let down = messages.about_needed_components(fleet);
    let is_unknown = |open: &Message| messages.is_unknown_component(fleet, &open.thing);
    if down.is_none() && incidents.component_fault().is_some_and(is_unknown) {
        // An open fault must not end merely because that component's state could not be read.
        return Endings::new();
    }
    incidents.observe_fault(messages.name, FaultKind::Component, down, messages.now)
}
