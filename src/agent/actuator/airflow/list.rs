//! Reads the states of all DAGs or all pools from Airflow's list endpoints, and caches them for all targets
//! of that Airflow.
//!
//! The first target that finds the list out of date refreshes it while the others wait. Invariant: cancelling
//! a refresh does not lose the pages already read.

use std::collections::BTreeMap;

use axum::http::Method;
use serde::{Deserialize, de::IgnoredAny};
use tokio::{sync::Mutex, time::Instant};

use super::settings::AirflowTarget;
use crate::{
    actuator::{ActuatorError, ListedTargetState, switch_state},
    engine::EngineLimiter,
};
use quorate_documents::plan::DesiredState;
use quorate_engines::airflow::{AirflowApi, Page, counts_as_paused, page_path};
use quorate_runtime::{causes::error_chain, clock::wall_clock};
use quorate_types::{Millis, UnixMillis};

/// The maximum number of DAGs or pools to read from Airflow: five times the number of targets in the largest
/// supported fleet.
const MAX_LIST_ENTRIES: usize = 100_000;

/// The number of attempts to fetch one page of Airflow's DAG or pool list before reading the list fails. One
/// lost request must not mark thousands of targets as unreadable.
const MAX_PAGE_ATTEMPTS: u8 = 3;

/// The cached list of all DAGs or all pools.
#[derive(Debug)]
pub(super) struct AirflowListCache {
    /// The request path and query, without the pagination parameters.
    path: &'static str,
    scans: Mutex<ListScans>,
}

#[derive(Debug, Default)]
struct ListScans {
    finished: Option<FinishedScan>,
    running: Option<ListScan>,
}

#[derive(Debug)]
struct FinishedScan {
    scan: ListScan,
    /// The error that ended the scan before its last page, if any.
    error: Option<String>,
}

/// One pass over all pages of Airflow's DAG or pool list.
#[derive(Debug)]
struct ListScan {
    started: Instant,
    at: UnixMillis,
    /// The state of each DAG or pool, by name. `None` means a pool with unlimited slots.
    states: BTreeMap<String, Option<DesiredState>>,
    offset: usize,
    total: Option<usize>,
    /// Whether DAGs or pools were added or removed between two page requests. If so, this scan may have
    /// skipped some of them.
    has_shifted: bool,
    /// The number of failed attempts to fetch the next page.
    failures: u8,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum AirflowListEntry {
    Dag {
        dag_id: String,
        is_paused: bool,
        scheduling_state: Option<String>,
    },
    Pool {
        name: String,
        slots: i64,
    },
    /// A list entry that is not a recognizable DAG or pool. It is ignored so that the other entries can still
    /// be parsed.
    Other(IgnoredAny),
}

/// Whether a page was the last one of its list.
enum PageRead {
    MoreFollow,
    Last,
}

impl AirflowListCache {
    pub(super) fn new(path: &'static str) -> Self {
        Self { path, scans: Mutex::default() }
    }

    /// Returns the state of the DAG or pool called `name`, and first reads the list again if it is `max_age`
    /// old. `target` describes the DAG or pool in errors.
    pub(super) async fn find_target_state(
        &self,
        api: &AirflowApi,
        name: &str,
        target: &AirflowTarget,
        engine: &EngineLimiter,
        max_age: Millis,
    ) -> Result<ListedTargetState, ActuatorError> {
        let called_at = Instant::now();
        let mut scans = self.scans.lock().await;
        // Measure the age at the time of the call. Otherwise a list that takes longer than `max_age` to read
        // would be read again for every target.
        let is_old = |scan: &ListScan| {
            called_at.saturating_duration_since(scan.started).as_millis() >= max_age.as_millis().into()
        };
        // A scan is one pass over all pages. A cancelled caller leaves it running, and the next continues it.
        // A continued scan may be too old when it finishes, and then the loop starts another.
        while scans.finished.as_ref().is_none_or(|finished| is_old(&finished.scan)) {
            let scan = scans.running.get_or_insert_with(ListScan::start);
            let error =
                self.read_remaining_pages(api, engine, scan).await.err().map(|error| error_chain(&error));
            scans.finished = scans.running.take().map(|scan| FinishedScan { scan, error });
        }

        let finished = scans.finished.as_ref().expect("the loop exits only after a scan has finished");
        finished.target_state(name, target)
    }

    /// Continues `scan` to the last page. Fails once the same page has failed `MAX_PAGE_ATTEMPTS` times in a
    /// row.
    async fn read_remaining_pages(
        &self,
        api: &AirflowApi,
        engine: &EngineLimiter,
        scan: &mut ListScan,
    ) -> Result<(), ActuatorError> {
        loop {
            match self.read_page(api, engine, scan).await {
                Ok(PageRead::MoreFollow) => {}
                Ok(PageRead::Last) => return Ok(()),
                Err(error) => {
                    engine.back_off(&error);
                    scan.failures += 1;
                    if scan.failures >= MAX_PAGE_ATTEMPTS {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Fetches the next page of the DAG or pool list, and adds its entries to `scan`.
    async fn read_page(
        &self,
        api: &AirflowApi,
        engine: &EngineLimiter,
        scan: &mut ListScan,
    ) -> Result<PageRead, ActuatorError> {
        let _permit = engine.acquire_for_periodic_read().await;
        let path = page_path(self.path, scan.offset);
        let Page::<AirflowListEntry> { entries, total_entries } =
            api.call("read the list of pools or DAGs", Method::GET, &path, None).await?;
        let previous_total = scan.total.replace(total_entries);
        // If the total has changed, entries have moved between pages, and the scan may miss some.
        scan.has_shifted |= previous_total.is_some_and(|total| total != total_entries);
        scan.offset += entries.len();
        scan.failures = 0;
        let is_last = entries.is_empty() || scan.offset >= total_entries.min(MAX_LIST_ENTRIES);
        scan.states.extend(entries.into_iter().filter_map(|entry| match entry {
            AirflowListEntry::Dag { dag_id, is_paused, scheduling_state } => {
                Some((dag_id, Some(switch_state(counts_as_paused(is_paused, scheduling_state.as_deref())))))
            }
            AirflowListEntry::Pool { name, slots } => {
                // An unlimited pool has -1 slots, and so no state.
                Some((name, u32::try_from(slots).ok().map(|slots| DesiredState::Slots { slots })))
            }
            AirflowListEntry::Other(_) => None,
        }));
        Ok(if is_last { PageRead::Last } else { PageRead::MoreFollow })
    }
}

impl FinishedScan {
    /// Returns the state that the scan found for the DAG or pool `name`, or an error that explains its
    /// absence. The result is `Ok` without a state if the scan may have skipped it. `target` describes it in
    /// errors.
    fn target_state(&self, name: &str, target: &AirflowTarget) -> Result<ListedTargetState, ActuatorError> {
        let Self { scan, error } = self;
        let failed =
            |problem: String| ActuatorError::WrongAnswer { doing: format!("read {target}"), problem };
        match (scan.states.get(name), error) {
            // A state that was read is valid even if a later page failed.
            (Some(Some(state)), _) => Ok(ListedTargetState { state: Some(*state), at: scan.at }),
            // Only an unlimited pool is listed without a state.
            (Some(None), _) => {
                Err(failed("the pool is unlimited; next: set its number of slots in Airflow".to_owned()))
            }
            (None, Some(error)) => Err(failed(error.clone())),
            // Entries moved between pages during the scan, which may have skipped the target.
            (None, None) if scan.has_shifted => Ok(ListedTargetState { state: None, at: scan.at }),
            (None, None) => Err(failed(
                "Airflow does not list it; next: check the name of the pool or DAG, and the Airflow \
                 user's permissions"
                    .to_owned(),
            )),
        }
    }
}

impl ListScan {
    fn start() -> Self {
        Self {
            started: Instant::now(),
            at: wall_clock(),
            states: BTreeMap::new(),
            offset: 0,
            total: None,
            has_shifted: false,
            failures: 0,
        }
    }
}
