//! Reads one engine again and again, and updates its incidents.
//!
//! Invariant: every read ends, and its result is either the engine's pipelines or the reason why there are none.

use std::{num::NonZeroU16, sync::Arc, time::Duration};

use super::{LOG_TARGET, board::Snapshot, state::EngineMemory};
use crate::{
    Depth, Fleet, Report,
    config::EngineName,
    incidents::{Endings, EngineState},
    report::{EngineMessages, thing_name},
};
use quorate_engines::{
    Endpoint, Login, RequestError,
    airflow::{AirflowApi, reader::AirflowReader},
    facts::PoolLoad,
};
use quorate_paging::{Event, Labels};
use quorate_pipelines::Override;
use quorate_runtime::{
    causes::error_chain,
    clock::{Stopwatch, wall_clock},
};
use quorate_types::UnixMillis;

/// The most requests in a minute after the first read. It is needed only when many pipelines break at once, because each
/// is then read by itself.
const REQUESTS_PER_MINUTE: NonZeroU16 = NonZeroU16::new(240).expect("not zero");
/// The longest read. It is enough for 2,000 pipelines that break together.
const READ_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long the pools may delay a page.
const POOLS_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct EngineReader {
    name: EngineName,
    endpoint: Endpoint,
    login: Login,
    overrides: Vec<Override>,
    /// It is kept through failures, because it limits the attempts with a wrong password.
    api: Option<AirflowApi>,
    fleet: Option<Fleet>,
    pools: Vec<PoolLoad>,
    memory: EngineMemory,
    /// When the latest read ended, and whether it could list the pipelines.
    latest: Option<(Stopwatch, bool)>,
}

/// What a read has to report once.
#[derive(Debug, Default)]
pub(super) struct News {
    pub(super) endings: Endings,
    pub(super) events: Vec<Event>,
}

impl EngineReader {
    pub(super) fn new(
        name: EngineName,
        endpoint: Endpoint,
        login: Login,
        overrides: Vec<Override>,
        memory: EngineMemory,
    ) -> Self {
        let memory = EngineMemory { url: endpoint.url.clone(), ..memory };
        Self {
            name,
            endpoint,
            login,
            overrides,
            api: None,
            fleet: None,
            pools: Vec::new(),
            memory,
            latest: None,
        }
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(Snapshot {
            name: self.name.clone(),
            memory: self.memory.clone(),
            fleet: self.fleet.clone(),
            pools: self.pools.clone(),
            latest: self.latest,
        })
    }

    pub(super) async fn read(&mut self) -> News {
        let started = wall_clock();
        let vanished_before = self.fleet.as_ref().map(|fleet| fleet.vanished.clone());
        let result = tokio::time::timeout(READ_TIMEOUT, self.read_pipelines()).await;
        let was_readable = self.latest.map(|(_, is_readable)| is_readable);
        let is_readable = matches!(result, Ok(Ok(())));
        let mut news = News::default();
        if is_readable {
            let pools_error = self.read_details().await;
            news.endings = self.judge(pools_error.as_ref());
            news.events = self.list_newly_vanished(vanished_before.as_deref());
        } else {
            news.endings = self.record_failure(result.ok().and_then(Result::err).as_ref(), started);
        }
        if let Some(fleet) = self.fleet.as_ref().filter(|_| is_readable && was_readable != Some(true)) {
            tracing::info!(target: LOG_TARGET, engine = %self.name, "read {}", Report::new(fleet, None).summary);
        }
        self.latest = Some((Stopwatch::start(), is_readable));
        news
    }

    async fn read_pipelines(&mut self) -> Result<(), RequestError> {
        if let Some(fleet) = &mut self.fleet {
            return fleet.poll(Fleet::REFRESH_INTERVAL).await;
        }
        let api = if let Some(api) = &self.api {
            api.clone()
        } else {
            let (api, version) = AirflowApi::detect(self.endpoint.clone(), self.login.clone()).await?;
            tracing::info!(target: LOG_TARGET, engine = %self.name, "reading Airflow {version} at {}", self.endpoint.url);
            self.api.insert(api).clone()
        };
        let reader = AirflowReader::new(api.clone());
        let memory = self.memory.fleet.clone();
        self.fleet =
            Some(Fleet::resume(reader, self.overrides.clone(), memory, Depth::RecentRuns, &|_| ()).await?);
        api.set_budget(Some(REQUESTS_PER_MINUTE)).await;
        Ok(())
    }

    /// Reads the causes and the pools. Returns why the pools could not be read, if so.
    async fn read_details(&mut self) -> Option<String> {
        let fleet = self.fleet.as_mut()?;
        fleet.refresh_causes().await;
        let can_run = |id: &str| fleet.entries.get(id).is_some_and(|entry| !entry.dag.is_paused);
        let pools =
            tokio::time::timeout(POOLS_TIMEOUT, fleet.reader.read_pools(can_run, fleet.listed_at)).await;
        self.pools.clear();
        match pools {
            Ok(Ok(pools)) => self.pools = pools,
            Ok(Err(error)) => return Some(error_chain(&error)),
            Err(_) => return Some(format!("reading the pools took over {} s", POOLS_TIMEOUT.as_secs())),
        }
        None
    }

    fn judge(&mut self, pools_error: Option<&String>) -> Endings {
        let Self { name, fleet: Some(fleet), memory: EngineMemory { url, fleet: stored, incidents }, .. } =
            self
        else {
            return Endings::new();
        };
        fleet.remember(|id| incidents.is_tracked(&name.pipeline_key(id)));
        stored.clone_from(&fleet.memory);
        // A component is known to have been down only when it was asked, however long the other reads took.
        let now = fleet.listed_at;
        let messages = EngineMessages { name, url, now };
        let mut endings =
            incidents.observe_queries(name, messages.about_failed_queries(fleet, pools_error), now);
        let state = match messages.about_outage(fleet) {
            Some(message) => EngineState::ComponentDown(message),
            None if fleet.components.is_ok() => EngineState::Working,
            None => EngineState::ComponentsUnknown,
        };
        endings.append(&mut incidents.observe_engine(name, state, now));
        // An empty list more likely means a lost permission or a failed deploy than that every pipeline was removed.
        if !fleet.is_scheduler_down() && !fleet.entries.is_empty() {
            endings.append(&mut incidents.observe_subjects(name, messages.sightings(fleet), now));
        }
        endings
    }

    /// Records a read that began at `started`, and could not list the pipelines. Without a `cause`, it took too long.
    fn record_failure(&mut self, cause: Option<&RequestError>, started: UnixMillis) -> Endings {
        let too_slow =
            || format!("reading its DAGs and their runs took over {} minutes", READ_TIMEOUT.as_secs() / 60);
        let error = cause.map_or_else(too_slow, |cause| error_chain(cause));
        let messages = EngineMessages { name: &self.name, url: &self.memory.url, now: started };
        let message = messages.about_unreadable_engine(error.clone(), cause);
        if self.latest.is_none_or(|(_, was_readable)| was_readable) {
            tracing::warn!(target: LOG_TARGET, engine = %self.name, error, next = message.next, "cannot read the engine; this pages after 3 minutes");
        }
        match &self.fleet {
            Some(fleet) => self.memory.fleet.outages.clone_from(&fleet.memory.outages),
            None => self.memory.fleet.start_outage(started),
        }
        // An upgrade from Airflow 2 to 3 removes the routes.
        if cause
            .and_then(RequestError::status)
            .is_some_and(|status| matches!(status.as_u16(), 404 | 405 | 410))
        {
            self.api = None;
            self.fleet = None;
        }
        self.memory.incidents.observe_engine(&self.name, EngineState::Unreadable(message), wall_clock())
    }

    /// The engine does not say whether such a pipeline was removed or is broken, so a person must look once.
    fn list_newly_vanished(&self, before: Option<&[String]>) -> Vec<Event> {
        let (Some(fleet), Some(before)) = (&self.fleet, before) else { return Vec::new() };
        let to_event = |name: &String| Event {
            subject: Labels::named(name),
            is_routine: false,
            time: fleet.listed_at,
            title: "No longer loaded",
            text: format!(
                "{} was removed, or its file crashes or hangs the parser. It is no longer watched.",
                thing_name(&format!("Airflow DAG {name}"), &self.name)
            ),
            command: "quorate status".to_owned(),
        };
        fleet.vanished.iter().filter(|name| !before.contains(name)).map(to_event).collect()
    }
}
