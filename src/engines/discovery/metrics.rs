//! Reads the metrics of Prefect and Dagster from their APIs, because neither exports any about its queues.
//!
//! The samples are those of `examples/engines/poll.py`, in the format of `/v1/samples`. Invariant: a value that cannot be
//! read is left out and reported as missing, and its failed runs are counted by a later poll.

mod dagster;
mod dagster_failures;
mod dagster_progress;
mod dagster_stalls;
mod dagster_tags;
mod dagster_triggers;
mod failing_jobs;
mod prefect;
mod sparse;

pub(crate) use dagster::{limits_runs, needs_pool};
pub(crate) use dagster_tags::TagLimits;

use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

use super::{EngineClient, EngineKind, ListError};
use crate::RequestError;
use dagster_failures::DagsterJob;
use dagster_progress::RunProgress;
use dagster_triggers::FailingTriggers;
use failing_jobs::FailingJobs;
use quorate_documents::policy::Selector;
use quorate_runtime::causes::error_chain;
use quorate_types::UnixMillis;

/// The number of runs in one response. It is Prefect's limit.
const RUNS_PER_PAGE: usize = 200;

impl EngineKind {
    /// Returns the names of all metrics that a [`MetricsPoller`] reads from this engine.
    #[must_use]
    pub const fn polled_metrics(self) -> &'static [&'static str] {
        match self {
            Self::Prefect => prefect::METRICS,
            Self::Dagster => dagster::METRICS,
            Self::Airflow | Self::Kubernetes => &[],
        }
    }

    /// Returns whether `selector` can match a series that a [`MetricsPoller`] reads from this engine.
    #[must_use]
    pub fn is_polled_for(self, selector: &Selector) -> bool {
        self.polled_metrics().contains(&selector.name.as_str())
            && selector.source.as_ref().is_none_or(|source| source.as_str() == <&str>::from(self))
    }
}

/// The result of one poll. A query that fails costs only its own metrics.
#[derive(Debug, Default)]
pub struct Poll {
    /// The samples, without their time.
    pub samples: Vec<Value>,
    /// The metrics that lack some or all of their series because of `errors`.
    pub missing: BTreeSet<&'static str>,
    pub errors: Vec<String>,
}

impl Poll {
    /// Adds the samples of the query for `metric`, or its error.
    fn add(&mut self, metric: &'static str, read: Result<impl IntoIterator<Item = Value>, ListError>) {
        match read {
            Ok(samples) => self.samples.extend(samples),
            Err(error) => self.add_error(metric, &[metric], &error),
        }
    }

    fn add_error(&mut self, what: &str, metrics: &[&'static str], error: &ListError) {
        self.missing.extend(metrics);
        self.errors.push(format!("cannot read {what}: {}", describe(error)));
    }
}

/// Describes an error with the engine's own message first, because `quorate status` shortens long lines.
fn describe(error: &ListError) -> String {
    let ListError::Request(RequestError::Refused { address, status, excerpt, .. }) = error else {
        return error_chain(error);
    };
    // The excerpt of a GraphQL response may end within its message, so it is not valid JSON.
    let rest = excerpt.split_once("\"message\":").map_or(excerpt.as_str(), |(_, rest)| rest.trim_start());
    let message = serde_json::Deserializer::from_str(rest).into_iter::<String>().next().and_then(Result::ok);
    format!("{} ({address} returned {status})", message.as_deref().unwrap_or(rest))
}

#[derive(Debug)]
pub struct MetricsPoller {
    started_at: UnixMillis,
    /// The time up to which the failed runs of each Prefect pool were delivered. Dagster's key is empty.
    delivered: BTreeMap<String, UnixMillis>,
    /// The same for the newest poll, until it is delivered.
    polled: BTreeMap<String, UnixMillis>,
    prefect_deployments: FailingJobs<String, String>,
    /// Dagster's runs are identified by their creation time.
    dagster_jobs: FailingJobs<DagsterJob, f64>,
    dagster_progress: RunProgress,
    dagster_triggers: FailingTriggers,
}

impl MetricsPoller {
    #[must_use]
    pub const fn new(now: UnixMillis) -> Self {
        Self {
            started_at: now,
            delivered: BTreeMap::new(),
            polled: BTreeMap::new(),
            prefect_deployments: FailingJobs::new(),
            dagster_jobs: FailingJobs::new(),
            dagster_progress: RunProgress::new(now),
            dagster_triggers: FailingTriggers::new(),
        }
    }

    /// Reads all metrics. `selectors` are those of the policies, whose series are sent even while they are zero.
    pub async fn poll(&mut self, api: &EngineClient, selectors: &[Selector], now: UnixMillis) -> Poll {
        self.polled.clear();
        let mut poll = Poll::default();
        let read = match api.engine {
            EngineKind::Prefect => self.read_prefect(api, selectors, now, &mut poll).await,
            EngineKind::Dagster => self.read_dagster(api, selectors, now, &mut poll).await,
            EngineKind::Airflow | EngineKind::Kubernetes => Ok(()),
        };
        // The server does not respond, so the whole poll is given up: each further query would time out too.
        if let Err(error) = read {
            self.polled.clear();
            poll = Poll::default();
            poll.add_error("any metric", api.engine.polled_metrics(), &error);
        }
        poll
    }

    /// Records that the newest poll's samples were delivered.
    pub fn confirm(&mut self) {
        self.delivered.append(&mut self.polled);
    }

    /// Returns the time up to which the failed runs under this key of `delivered` have been reported.
    fn counted_until(&self, key: &str) -> UnixMillis {
        self.delivered.get(key).copied().unwrap_or(self.started_at)
    }
}

/// Returns whether the request failed below the API, such as by a timeout, and was not refused by the engine.
const fn is_unanswered(error: &ListError) -> bool {
    matches!(error, ListError::Request(RequestError::Http(_)))
}

/// Iterates over a JSON array. Any other value counts as empty.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn gauge(name: &str, value: u64, attributes: &Value) -> Value {
    json!({ "name": name, "kind": "gauge", "value": value, "attributes": attributes })
}

fn increase(name: &str, value: u64, attributes: &Value) -> Value {
    json!({ "name": name, "kind": "increase", "value": value, "attributes": attributes })
}
