//! Reads the states of all DAGs or all pools from Airflow's list endpoints, and caches them for all targets
//! of that Airflow.
//!
//! The first target that finds the list out of date refreshes it while the others wait. Invariant: cancelling
//! a refresh does not lose the pages already read.

use std::collections::BTreeMap;

use axum::http::Method;
use serde::{Deserialize, de::IgnoredAny};
use tokio::{sync::Mutex, time::Instant};

use super::api::Api;
use crate::{
    actuator::{ActuatorError, Listed},
    engine::Engine,
};
use quorate_documents::plan::DesiredState;
use quorate_runtime::{causes::with_causes, clock::wall_clock};
use quorate_types::{Millis, UnixMillis};

/// Airflow's default `maximum_page_limit`.
const PAGE: usize = 100;

/// The maximum number of entries to read: five times the largest fleet.
const MAX_ENTRIES: usize = 100_000;

/// The number of attempts per page before the scan fails. One lost request must not mark thousands of targets
/// as unreadable.
const ATTEMPTS: u8 = 3;

/// The cached list of all DAGs or all pools.
#[derive(Debug)]
pub(super) struct List {
    /// The request path and query, without the pagination parameters.
    path: &'static str,
    reads: Mutex<Reads>,
}

#[derive(Debug, Default)]
struct Reads {
    /// The latest finished scan, and its error if it failed.
    ended: Option<(Read, Option<String>)>,
    running: Option<Read>,
}

/// One scan of all pages of a list.
#[derive(Debug)]
struct Read {
    began: Instant,
    at: UnixMillis,
    /// The state of each entry by name. `None` means an unlimited pool.
    states: BTreeMap<String, Option<DesiredState>>,
    offset: usize,
    total: Option<usize>,
    /// Whether entries were added or removed between two pages, in which case others may have been skipped.
    has_shifted: bool,
    /// The number of failed attempts to fetch the next page.
    failures: u8,
}

#[derive(Deserialize)]
struct Page {
    #[serde(alias = "dags", alias = "pools")]
    entries: Vec<Entry>,
    total_entries: usize,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Entry {
    Dag {
        dag_id: String,
        is_paused: bool,
    },
    Pool {
        name: String,
        slots: i64,
    },
    /// An unrecognized entry. It is ignored so that the others can still be parsed.
    Other(IgnoredAny),
}

impl List {
    pub(super) fn of_dags() -> Self {
        Self { path: "/api/v2/dags?order_by=dag_id&exclude_stale=false", reads: Mutex::default() }
    }

    pub(super) fn of_pools() -> Self {
        Self { path: "/api/v2/pools?order_by=id", reads: Mutex::default() }
    }

    /// Returns the state of the entry called `name`. `what` describes the entry in error messages.
    pub(super) async fn find(
        &self,
        api: &Api,
        (name, what): (&str, String),
        engine: &Engine,
        max_age: Millis,
    ) -> Result<Listed, ActuatorError> {
        let asked = Instant::now();
        let mut reads = self.reads.lock().await;
        // Measure the age at the time of the call. Otherwise a list that takes longer than `max_age` to read
        // would be read again for every target.
        let is_old = |read: &Read| {
            asked.saturating_duration_since(read.began).as_millis() >= max_age.as_millis().into()
        };
        while reads.ended.as_ref().is_none_or(|(read, _)| is_old(read)) {
            let read = reads.running.get_or_insert_with(Read::begin);
            let error = match self.read_page(api, engine, read).await {
                Ok(false) => continue,
                Ok(true) => None,
                Err(error) => {
                    engine.heed(&error);
                    read.failures += 1;
                    if read.failures < ATTEMPTS {
                        continue;
                    }
                    Some(with_causes(&error))
                }
            };
            reads.ended = reads.running.take().map(|read| (read, error));
        }
        let (read, error) = reads.ended.as_ref().expect("the loop exits only after a scan has finished");
        let problem = match (error, read.states.get(name)) {
            (_, Some(state @ Some(_))) => return Ok(Listed { state: *state, at: read.at }),
            (None, None) if read.has_shifted => return Ok(Listed { state: None, at: read.at }),
            (_, Some(None)) => "the pool is unlimited; next: set its number of slots in Airflow".to_owned(),
            (Some(error), None) => error.clone(),
            (None, None) => {
                "Airflow does not list it; next: check its name and the user's permissions".to_owned()
            }
        };
        Err(ActuatorError::WrongAnswer { doing: format!("read {what}"), problem })
    }

    /// Reads the next page, and returns whether it was the last.
    async fn read_page(&self, api: &Api, engine: &Engine, read: &mut Read) -> Result<bool, ActuatorError> {
        let _turn = engine.routine_turn().await;
        let path = format!("{}&limit={PAGE}&offset={}", self.path, read.offset);
        let Page { entries, total_entries } = api.call("read the list", Method::GET, &path, None).await?;
        read.has_shifted |= read.total.replace(total_entries).is_some_and(|before| before != total_entries);
        (read.offset, read.failures) = (read.offset + entries.len(), 0);
        let is_last = entries.is_empty() || read.offset >= total_entries.min(MAX_ENTRIES);
        read.states.extend(entries.into_iter().filter_map(|entry| match entry {
            Entry::Dag { dag_id, is_paused: true } => Some((dag_id, Some(DesiredState::Paused {}))),
            Entry::Dag { dag_id, is_paused: false } => Some((dag_id, Some(DesiredState::Running {}))),
            Entry::Pool { name, slots } => {
                Some((name, u32::try_from(slots).ok().map(|slots| DesiredState::Slots { slots })))
            }
            Entry::Other(_) => None,
        }));
        Ok(is_last)
    }
}

impl Read {
    fn begin() -> Self {
        Self {
            began: Instant::now(),
            at: wall_clock(),
            states: BTreeMap::new(),
            offset: 0,
            total: None,
            has_shifted: false,
            failures: 0,
        }
    }
}
