//! Reads the metrics of Prefect and Dagster from their APIs, because neither exports any about its queues.
//!
//! The samples are those of `examples/engines/poll.py`, in the format of `/v1/samples`. Invariant: a value that cannot be
//! read is left out, and its failed runs are counted by a later poll.

mod dagster;
mod prefect;

use serde_json::{Value, json};
use std::collections::BTreeMap;

use super::{EngineClient, EngineKind, ListError};
use quorate_types::{Millis, UnixMillis};

const LOG_TARGET: &str = "quorate::engines::metrics";
/// A job's failures in a row are counted if one of them is at most this old. It covers a daily job's next run.
const FAILURE_AGE: Millis = Millis::from_secs(26 * 3_600);
const MAX_IN_A_ROW: usize = 10;
/// The number of jobs whose runs one poll reads.
const MAX_FAILING_JOBS: usize = 20;
/// The number of runs in one response. It is Prefect's limit.
const RUNS_PER_PAGE: usize = 200;

/// One run that has ended.
struct Run {
    id: String,
    /// The name under which its failures are counted.
    job: String,
    /// The job or deployment by which the engine lists it.
    definition: String,
    has_failed: bool,
}

#[derive(Debug)]
pub struct MetricsPoller {
    started_at: UnixMillis,
    /// The time up to which the failed runs of each Prefect pool were delivered. Dagster's key is empty.
    delivered: BTreeMap<String, UnixMillis>,
    /// The same for the newest poll, until it is delivered.
    polled: BTreeMap<String, UnixMillis>,
    /// The jobs that have succeeded since they failed, each with its newest failed run.
    recovered: BTreeMap<String, String>,
}

impl MetricsPoller {
    #[must_use]
    pub const fn new(now: UnixMillis) -> Self {
        Self {
            started_at: now,
            delivered: BTreeMap::new(),
            polled: BTreeMap::new(),
            recovered: BTreeMap::new(),
        }
    }

    /// Returns the samples, without their time. Other engines have none.
    pub async fn poll(&mut self, api: &EngineClient, now: UnixMillis) -> Result<Vec<Value>, ListError> {
        self.polled.clear();
        let (mut samples, failures, label) = match api.engine {
            EngineKind::Prefect => {
                (self.read_prefect(api, now).await?, self.prefect_failures(api, now).await, "deployment")
            }
            EngineKind::Dagster => {
                (self.read_dagster(api, now).await?, self.dagster_failures(api, now).await, "job")
            }
            EngineKind::Airflow | EngineKind::Kubernetes => return Ok(Vec::new()),
        };
        let name = format!("{}.failures_in_a_row", <&str>::from(api.engine));
        match failures {
            Ok(counts) => {
                samples.push(gauge(&name, 0, &json!({})));
                samples
                    .extend(counts.iter().map(|(job, count)| gauge(&name, *count, &json!({ label: job }))));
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

    /// Returns the jobs whose newest runs must be read. `failed` has the recently failed runs, newest first.
    fn suspects<'a>(&mut self, failed: &'a [Run]) -> Vec<&'a Run> {
        let mut jobs = BTreeMap::<&str, (usize, &Run)>::new();
        for run in failed {
            jobs.entry(&run.job).or_insert((0, run)).0 += 1;
        }
        self.recovered.retain(|job, id| jobs.get(job.as_str()).is_some_and(|(_, newest)| newest.id == *id));
        let mut suspects =
            Vec::from_iter(jobs.into_values().filter(|(_, run)| !self.recovered.contains_key(&run.job)));
        suspects.sort_by_key(|(failures, _)| std::cmp::Reverse(*failures));
        suspects.into_iter().take(MAX_FAILING_JOBS).map(|(_, run)| run).collect()
    }

    /// Returns a suspect's failures since its last success, if there are any. `newest` has its runs, newest first.
    fn count_failures(&mut self, suspect: &Run, newest: &[Run]) -> Option<(String, u64)> {
        let own = newest.iter().filter(|run| run.job == suspect.job);
        let count = own.take(MAX_IN_A_ROW).take_while(|run| run.has_failed).count() as u64;
        if count == 0 {
            self.recovered.insert(suspect.job.clone(), suspect.id.clone());
        }
        (count > 0).then(|| (suspect.job.clone(), count))
    }
}

fn gauge(name: &str, value: u64, attributes: &Value) -> Value {
    json!({ "name": name, "kind": "gauge", "value": value, "attributes": attributes })
}

fn increase(name: &str, value: u64, attributes: &Value) -> Value {
    json!({ "name": name, "kind": "increase", "value": value, "attributes": attributes })
}

#[cfg(test)]
mod tests {
    use super::{MetricsPoller, Run, UnixMillis};

    #[test]
    fn each_job_has_its_own_count_and_a_recovered_one_is_read_again_only_after_a_new_failure() {
        let run = |(id, job, has_failed): (&str, &str, bool)| Run {
            id: id.to_owned(),
            job: job.to_owned(),
            definition: String::new(),
            has_failed,
        };
        let mut poller = MetricsPoller::new(UnixMillis::ZERO);
        let mut poll = |runs: &[(&str, &str, bool)]| {
            let failed = Vec::from_iter(runs.iter().copied().filter(|(.., has_failed)| *has_failed).map(run));
            let all = Vec::from_iter(runs.iter().copied().map(run));
            let suspects = poller.suspects(&failed);
            Vec::from_iter(
                suspects.iter().map(|suspect| poller.count_failures(suspect, &all).map(|(_, count)| count)),
            )
        };
        let runs = [
            ("5", "fixed", true),
            ("4", "broken", true),
            ("3", "fixed", false),
            ("2", "broken", true),
            ("1", "fixed", true),
        ];
        assert_eq!(poll(&runs[1..]), [Some(2), None]);
        assert_eq!(poll(&runs[1..]), [Some(2)]);
        assert_eq!(poll(&runs), [Some(2), Some(1)]);
    }
}
