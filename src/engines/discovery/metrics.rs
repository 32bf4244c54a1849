//! Reads the metrics of Prefect and Dagster from their APIs, because neither exports any about its queues.
//!
//! The samples are those of `examples/engines/poll.py`, in the format of `/v1/samples`. Invariant: a value that cannot be
//! read is left out, and its failed runs are counted by a later poll.

mod dagster;
mod dagster_failures;
mod dagster_progress;
mod dagster_stalls;
mod dagster_tags;
mod dagster_triggers;
mod failing_jobs;
mod prefect;

use serde_json::{Value, json};
use std::collections::BTreeMap;

use super::{EngineClient, EngineKind, ListError};
use dagster_failures::DagsterJob;
use dagster_progress::RunProgress;
use dagster_triggers::FailingTriggers;
use failing_jobs::FailingJobs;
use quorate_types::UnixMillis;

const LOG_TARGET: &str = "quorate::engines::metrics";
/// The number of failing jobs that get a series. Those with the most failures are chosen.
const MAX_REPORTED_JOBS: usize = 20;
/// The number of runs in one response. It is Prefect's limit.
const RUNS_PER_PAGE: usize = 200;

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

    /// Returns the samples, without their time. Other engines have none.
    pub async fn poll(&mut self, api: &EngineClient, now: UnixMillis) -> Result<Vec<Value>, ListError> {
        self.polled.clear();
        let (mut samples, failures) = match api.engine {
            EngineKind::Prefect => {
                (self.read_prefect(api, now).await?, self.prefect_failures(api, now).await)
            }
            EngineKind::Dagster => {
                (self.read_dagster(api, now).await?, self.dagster_failures(api, now).await)
            }
            EngineKind::Airflow | EngineKind::Kubernetes => return Ok(Vec::new()),
        };
        let name = format!("{}.failures_in_a_row", <&str>::from(api.engine));
        match failures {
            Ok(counts) => {
                samples.push(gauge(&name, 0, &json!({})));
                let mut highest = Vec::new();
                for (labels, count) in counts {
                    // Two jobs can share a name.
                    if highest.len() < MAX_REPORTED_JOBS && !highest.contains(&labels) {
                        samples.push(gauge(&name, count, &labels));
                        highest.push(labels);
                    }
                }
            }
            Err(error) => tracing::warn!(target: LOG_TARGET, "cannot read {name}: {error}"),
        }
        Ok(samples)
    }

    /// Records that the newest poll's samples were delivered.
    pub fn confirm(&mut self) {
        self.delivered.append(&mut self.polled);
    }

    fn counted_until(&self, key: &str) -> UnixMillis {
        self.delivered.get(key).copied().unwrap_or(self.started_at)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn gauge(name: &str, value: u64, attributes: &Value) -> Value {
    json!({ "name": name, "kind": "gauge", "value": value, "attributes": attributes })
}

fn increase(name: &str, value: u64, attributes: &Value) -> Value {
    json!({ "name": name, "kind": "increase", "value": value, "attributes": attributes })
}
