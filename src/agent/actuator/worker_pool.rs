//! The built-in target: a worker pool inside the agent's process. It runs at most one job per slot, persists
//! its slot count and paused flag across restarts, and exports OTLP metrics.
//!
//! One task owns the pool, and other tasks send it requests. Invariant: the slot count and paused flag are
//! written to disk before they take effect.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use opentelemetry_proto::tonic::{
    collector::metrics::v1::ExportMetricsServiceRequest,
    common::v1::{AnyValue, KeyValue, any_value},
    metrics::v1::{Gauge, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, metric, number_data_point},
    resource::v1::Resource,
};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Interval, MissedTickBehavior},
};

use super::{Actuator, ActuatorError, describe_target_kind};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Limits, Plan},
};
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_runtime::{
    clock::wall_clock,
    durable::replace_file,
    http::client::{HttpClient, ResponseLimits},
};
use quorate_types::{TargetId, UnixMillis};

const LOG_TARGET: &str = "quorate::agent::actuator::worker_pool";

/// The maximum number of queued jobs. Further jobs are dropped, because a longer queue serves no purpose.
const MAX_QUEUED_JOBS: u64 = 100_000;
/// The capacity of the request channel. It is small because only one agent uses the pool.
const REQUEST_CHANNEL_CAPACITY: usize = 4;
/// The timeout and response size limit for a metrics export. A collector's response is empty or one line.
const EXPORT_RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(5), body_bytes: 64 * 1024 };

#[derive(Clone, Debug)]
pub struct WorkerPoolSettings {
    /// The target's name, exported as the `pool` attribute of its metrics.
    pub target: TargetId,
    /// The file that stores the slot count and paused flag.
    pub state_file: PathBuf,
    /// The number of slots before the first plan.
    pub initial_slots: u32,
    /// The interval between job arrivals, or `None` for no jobs.
    pub job_every: Option<Duration>,
    /// How long a job runs.
    pub job_takes: Duration,
    /// The exporter for the pool's metrics, or `None` to export nothing.
    pub metrics: Option<PoolMetrics>,
}

/// An exporter that posts the metrics of any number of pools in one request. It stops when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct PoolMetrics(Arc<Mutex<BTreeMap<TargetId, PoolGauges>>>);

/// A pool's numbers of slots, running jobs and queued jobs.
type PoolGauges = [u64; 3];

impl PoolMetrics {
    /// Starts posting metrics to `address` (with `/v1/metrics` appended) once per `period`. Requires a tokio
    /// runtime.
    #[must_use]
    pub fn start(address: String, period: Duration) -> Self {
        let exporter = Self(Arc::default());
        // The task holds a weak reference, so that it ends with the last clone of the exporter.
        let shared = Arc::downgrade(&exporter.0);
        let client = HttpClient::new().direct();
        let started = wall_clock();
        tokio::spawn(async move {
            let mut exports = new_interval(period);
            loop {
                exports.tick().await;
                let Some(pools) = shared.upgrade() else { return };
                let pools = pools.lock().unwrap_or_else(PoisonError::into_inner).clone();
                if !pools.is_empty() {
                    export_metrics(&client, &address, build_metrics_request(&pools, started, wall_clock()))
                        .await;
                }
            }
        });
        exporter
    }

    fn set_gauges(&self, pool: &TargetId, levels: PoolGauges) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(pool.clone(), levels);
    }
}

#[derive(Debug, thiserror::Error)]
pub enum WorkerPoolError {
    /// The state file could not be read.
    #[error("cannot read the worker pool's state from {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("the worker pool's state in {} is damaged: {error}", path.display())]
    Damaged { path: PathBuf, error: serde_json::Error },
}

/// A handle to a worker pool. Dropping the last handle stops the pool and its running jobs.
#[derive(Clone, Debug)]
pub struct WorkerPool {
    requests: mpsc::Sender<PoolRequest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WorkerPoolState {
    slots: u32,
    paused: bool,
}

#[derive(Debug)]
enum PoolRequest {
    Read(oneshot::Sender<WorkerPoolState>),
    Set(DesiredState, oneshot::Sender<io::Result<()>>),
}

impl WorkerPool {
    /// Starts the pool from its state file, or with the initial slots if the file does not exist. Requires a
    /// tokio runtime.
    pub fn start(settings: WorkerPoolSettings) -> Result<Self, WorkerPoolError> {
        let path = settings.state_file.clone();
        let state = match std::fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).map_err(|error| WorkerPoolError::Damaged { path, error })?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                WorkerPoolState { slots: settings.initial_slots, paused: false }
            }
            Err(source) => return Err(WorkerPoolError::Read { path, source }),
        };
        let (requests, received) = mpsc::channel(REQUEST_CHANNEL_CAPACITY);
        let pool = WorkerPoolTask { state, queued: 0, running: JoinSet::new(), settings };
        tokio::spawn(pool.run(received));
        Ok(Self { requests })
    }

    async fn read_state(&self) -> Result<WorkerPoolState, ActuatorError> {
        let (answer, answered) = oneshot::channel();
        self.requests.send(PoolRequest::Read(answer)).await.map_err(|_| stopped_error())?;
        answered.await.map_err(|_| stopped_error())
    }
}

fn stopped_error() -> ActuatorError {
    ActuatorError::Pool("the pool has stopped".to_owned())
}

impl Actuator for WorkerPool {
    async fn read(&self, plan: &Plan) -> Result<DesiredState, ActuatorError> {
        let WorkerPoolState { slots, paused } = self.read_state().await?;
        match (&plan.limits, paused) {
            (Limits::Slots { .. }, _) => Ok(DesiredState::Slots { slots }),
            // For a worker pool, the number is how many jobs run concurrently.
            (Limits::Number { .. }, _) => Ok(DesiredState::Number { value: slots }),
            (Limits::Switch {}, true) => Ok(DesiredState::Paused {}),
            (Limits::Switch {}, false) => Ok(DesiredState::Running {}),
            (Limits::Tasks { .. } | Limits::Choice { .. } | Limits::Notice {}, _) => {
                let actuator = "a worker pool, which has slots and can be paused".to_owned();
                Err(ActuatorError::OtherKind { plan: describe_target_kind(plan), actuator })
            }
        }
    }

    async fn set(&self, plan: &Certified<Plan>, aim: ApplyGoal, _: PlanAttempt) -> Result<(), ActuatorError> {
        let (reply, replied) = oneshot::channel();
        let request = PoolRequest::Set(aim.target_state_for(plan.document()), reply);
        self.requests.send(request).await.map_err(|_| stopped_error())?;
        let saved = replied.await.map_err(|_| stopped_error())?;
        saved.map_err(|error| ActuatorError::Pool(format!("cannot save the state: {error}")))
    }
}

struct WorkerPoolTask {
    state: WorkerPoolState,
    queued: u64,
    running: JoinSet<()>,
    settings: WorkerPoolSettings,
}

impl WorkerPoolTask {
    /// Starts queued jobs and handles requests, until the last handle to the pool is dropped.
    async fn run(mut self, mut requests: mpsc::Receiver<PoolRequest>) {
        let mut arrivals = self.settings.job_every.map(new_interval);
        loop {
            self.start_jobs();
            if let Some(metrics) = &self.settings.metrics {
                let gauges = [self.state.slots.into(), self.running.len() as u64, self.queued];
                metrics.set_gauges(&self.settings.target, gauges);
            }
            tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => self.handle_request(request),
                    None => return,
                },
                () = wait_for_interval(&mut arrivals) => self.queued = (self.queued + 1).min(MAX_QUEUED_JOBS),
                // A job has finished, so the next iteration can start another.
                Some(_) = self.running.join_next() => {}
            }
        }
    }

    fn start_jobs(&mut self) {
        while !self.state.paused && self.queued > 0 && self.running.len() < self.state.slots as usize {
            self.queued -= 1;
            self.running.spawn(tokio::time::sleep(self.settings.job_takes));
        }
    }

    fn handle_request(&mut self, request: PoolRequest) {
        // Ignore send errors: the caller has stopped waiting for the reply.
        match request {
            PoolRequest::Read(answer) => drop(answer.send(self.state)),
            PoolRequest::Set(state, answer) => drop(answer.send(self.apply_state(state))),
        }
    }

    /// Saves the new slot count or paused flag to disk, and then applies it.
    fn apply_state(&mut self, state: DesiredState) -> io::Result<()> {
        let next = match state {
            DesiredState::Slots { slots } | DesiredState::Number { value: slots } => {
                WorkerPoolState { slots, ..self.state }
            }
            DesiredState::Paused {} => WorkerPoolState { paused: true, ..self.state },
            DesiredState::Running {} => WorkerPoolState { paused: false, ..self.state },
            DesiredState::Retried { .. }
            | DesiredState::Chosen { .. }
            | DesiredState::Untold {}
            | DesiredState::Told { .. } => {
                return Err(io::Error::other("a worker pool supports only slots and pausing"));
            }
        };
        replace_file(&self.settings.state_file, &serde_json::to_vec(&next)?)?;
        self.state = next;
        Ok(())
    }
}

/// Builds an OTLP request with three gauges, each with one point for every pool.
fn build_metrics_request(
    pools: &BTreeMap<TargetId, PoolGauges>,
    started: UnixMillis,
    now: UnixMillis,
) -> ExportMetricsServiceRequest {
    // The names and units, in the order of `PoolGauges`.
    let gauges =
        [("worker_pool.slots", "{slot}"), ("worker_pool.running", "{job}"), ("worker_pool.queued", "{job}")];
    let nanos = |time: UnixMillis| time.as_millis().saturating_mul(1_000_000);
    let point = |pool: &TargetId, value: u64| NumberDataPoint {
        attributes: vec![string_attribute("pool", pool.as_str())],
        start_time_unix_nano: nanos(started),
        time_unix_nano: nanos(now),
        value: Some(number_data_point::Value::AsInt(i64::try_from(value).unwrap_or(i64::MAX))),
        ..NumberDataPoint::default()
    };
    let gauge = |index: usize, name: &str, unit: &str| Metric {
        name: name.to_owned(),
        unit: unit.to_owned(),
        data: Some(metric::Data::Gauge(Gauge {
            data_points: pools.iter().map(|(pool, levels)| point(pool, levels[index])).collect(),
        })),
        ..Metric::default()
    };
    let scope = ScopeMetrics {
        metrics: gauges
            .into_iter()
            .enumerate()
            .map(|(index, (name, unit))| gauge(index, name, unit))
            .collect(),
        ..ScopeMetrics::default()
    };
    let resource = Resource {
        attributes: vec![string_attribute("service.name", "quorate-worker-pool")],
        ..Resource::default()
    };
    ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics {
            resource: Some(resource),
            scope_metrics: vec![scope],
            ..ResourceMetrics::default()
        }],
    }
}

fn string_attribute(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value), ..KeyValue::default() }
}

fn new_interval(period: Duration) -> Interval {
    // A zero period would busy-loop, so use at least 1 ms.
    let mut interval = tokio::time::interval(period.max(Duration::from_millis(1)));
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

async fn wait_for_interval(interval: &mut Option<Interval>) {
    match interval {
        Some(interval) => drop(interval.tick().await),
        None => std::future::pending().await,
    }
}

/// Posts one metrics export. A failure is not retried, because the next export replaces the gauges.
async fn export_metrics(client: &HttpClient, address: &str, request: ExportMetricsServiceRequest) {
    let url = format!("{}/v1/metrics", address.trim_end_matches('/'));
    match client.post(&url, "application/x-protobuf", request.encode_to_vec(), EXPORT_RESPONSE_LIMITS).await {
        Ok(answer) if answer.status.is_success() => {}
        Ok(answer) => tracing::warn!(
            target: LOG_TARGET, %url, status = %answer.status, "the collector rejected the worker pool's metrics"
        ),
        Err(error) => tracing::warn!(
            target: LOG_TARGET, %url, %error, "cannot export the worker pool's metrics"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::{Actuator as _, ExportMetricsServiceRequest, WorkerPool, WorkerPoolSettings};
    use axum::{Router, body::Bytes, routing::post};
    use opentelemetry_proto::tonic::metrics::v1::{metric::Data, number_data_point::Value};
    use prost::Message as _;
    use quorate_documents::{
        fixtures::{certified_plan, plan, target},
        plan::{DesiredState, Limits, Plan, Preconditions},
    };
    use quorate_execute::agent::{ApplyGoal, PlanAttempt};
    use std::{collections::BTreeMap, path::Path, time::Duration};
    use tokio::sync::mpsc;

    fn settings(directory: &Path) -> WorkerPoolSettings {
        WorkerPoolSettings {
            target: target(),
            state_file: directory.join("pool"),
            initial_slots: 3,
            job_every: None,
            job_takes: Duration::from_millis(1),
            metrics: None,
        }
    }

    fn slots_state(slots: u32) -> DesiredState {
        DesiredState::Slots { slots }
    }

    #[tokio::test]
    async fn a_pool_keeps_its_slots_across_a_restart() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let pool = WorkerPool::start(settings(directory.path())).expect("it is new");
        assert_eq!(pool.read(&plan()).await.expect("it runs"), slots_state(3));
        pool.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST).await.expect("it runs");
        assert_eq!(pool.read(&plan()).await.expect("it runs"), slots_state(6));
        let again = WorkerPool::start(settings(directory.path())).expect("the state file is intact");
        assert_eq!(again.read(&plan()).await.expect("it runs"), slots_state(6));
        again.set(&certified_plan(&plan()), ApplyGoal::Rollback, PlanAttempt::FIRST).await.expect("it runs");
        assert_eq!(again.read(&plan()).await.expect("it runs"), slots_state(3));
    }

    #[tokio::test]
    async fn a_pool_can_be_paused_and_resumed_and_keeps_its_slots() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let pool = WorkerPool::start(settings(directory.path())).expect("it is new");
        let pause = Plan {
            limits: Limits::Switch {},
            preconditions: Preconditions { state: DesiredState::Running {} },
            desired: DesiredState::Paused {},
            rollback: DesiredState::Running {},
            ..plan()
        };
        assert_eq!(pool.read(&pause).await.expect("it runs"), DesiredState::Running {});
        pool.set(&certified_plan(&pause), ApplyGoal::Desired, PlanAttempt::FIRST).await.expect("it runs");
        assert_eq!(pool.read(&pause).await.expect("it runs"), DesiredState::Paused {});
        assert_eq!(pool.read(&plan()).await.expect("it runs"), slots_state(3));
        pool.set(&certified_plan(&pause), ApplyGoal::Rollback, PlanAttempt::FIRST).await.expect("it runs");
        assert_eq!(pool.read(&pause).await.expect("it runs"), DesiredState::Running {});
    }

    #[tokio::test]
    async fn a_corrupt_pool_state_file_is_rejected() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("pool"), b"{\"slots\":3}").expect("the directory is writable");
        assert!(WorkerPool::start(settings(directory.path())).is_err());
    }

    #[tokio::test]
    async fn metrics_show_jobs_running_up_to_the_slot_count_and_the_rest_queued() {
        let (sender, mut exports) = mpsc::channel::<Bytes>(1);
        let receive = move |body: Bytes| async move { drop(sender.send(body).await) };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = format!("http://{}", listener.local_addr().expect("it is bound"));
        let routes = Router::new().route("/v1/metrics", post(receive));
        tokio::spawn(axum::serve(listener, routes).into_future());

        let directory = tempfile::tempdir().expect("a temporary directory");
        let pool = WorkerPool::start(WorkerPoolSettings {
            job_every: Some(Duration::from_millis(1)),
            job_takes: Duration::from_secs(600),
            metrics: Some(super::PoolMetrics::start(address, Duration::from_millis(5))),
            ..settings(directory.path())
        })
        .expect("it is new");
        let mut seen = BTreeMap::new();
        while seen.get("worker_pool.running") != Some(&3) || seen.get("worker_pool.queued") < Some(&5) {
            seen = decode_gauges(&exports.recv().await.expect("it exports"));
        }
        assert_eq!(seen.get("worker_pool.slots"), Some(&3));
        pool.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST).await.expect("it runs");
        while seen.get("worker_pool.running") != Some(&6) {
            seen = decode_gauges(&exports.recv().await.expect("it exports"));
        }
        assert_eq!(seen.get("worker_pool.slots"), Some(&6));
    }

    fn decode_gauges(body: &[u8]) -> BTreeMap<String, i64> {
        let request = ExportMetricsServiceRequest::decode(body).expect("it is OTLP");
        let metrics = request.resource_metrics.iter().flat_map(|resource| &resource.scope_metrics);
        metrics
            .flat_map(|scope| &scope.metrics)
            .map(|metric| match &metric.data {
                Some(Data::Gauge(gauge)) => match gauge.data_points[0].value {
                    Some(Value::AsInt(value)) => (metric.name.clone(), value),
                    other => panic!("{other:?}"),
                },
                other => panic!("{other:?}"),
            })
            .collect()
    }
}
