//! The end-to-end benchmark of the control loop. It runs a private development cluster with an anomaly in
//! every window, and measures the time from a window's last sample to the resulting plan.
//!
//! All times are taken when this process receives the cluster's events. Invariant: a cycle that did not
//! complete is counted as missed, never omitted.

use serde::Serialize;
use std::{collections::BTreeMap, path::PathBuf, time::Duration};
use tokio::time::Instant;

use crate::{Quantiles, quantiles::Durations};
use quorate_agent::AgentEvent;
use quorate_config::{GenesisDefaults, PolicyFile, bootstrap::ClusterLayout};
use quorate_dev::{DevCluster, DevClusterUpdate, DevConfig, DevDirectory, DevError, DevOptions, ReadyInfo};
use quorate_replica::ReplicaEvent;
use quorate_runtime::{
    clock,
    http::client::{HttpClient, HttpError, ResponseLimits},
};
use quorate_types::{CycleNumber, Millis, UnixMillis, WindowIndex};

/// A policy file with a permanent anomaly, and a target without a cooldown. A new plan follows as soon as the
/// last one is applied and settled, so some windows produce no plan.
const POLICY_TOML: &str = r#"
[cycle]
grace = "2s"

[[target]]
id = "bench/pool"
pool = { initial = 1, min = 1, max = 100000, max_step = 1 }
cooldown = "0s"
plans_per_hour = 3600

[[policy]]
name = "load"
series = { source = "bench", name = "bench.load" }
statistic = "last"
combine = "sum"
when = { above = 20, until = 5, for = "0s" }

[policy.then]
target = "bench/pool"
add_slots = 1
cooldown = "0s"
expiry = "15m"
risk = "low"
mode = "act"
on_stale = "hold"
verify_within = "10s"
judged = false
"#;

/// How long before the end of a window the benchmark sends that window's last sample. The margin is long
/// enough for the sample to arrive in time, and too short to affect the measured latency.
const LAST_SAMPLE_MARGIN: Millis = Millis::new(20);

/// The number of windows after which `--one-down` kills a replica. By then the replica has reported, as it
/// would have in a cluster that was running before the failure.
const WINDOWS_BEFORE_KILL: u64 = 3;

/// The number of unmeasured windows after the kill, in addition to those that cover the deadline. After both,
/// a killed replica counts as down (FOLD-W11).
const WINDOWS_UNTIL_DOWN: u64 = 4;

/// How long to wait for outstanding cycles after the last sample. A cycle that takes longer counts as missed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

const RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(5), body_bytes: 64 * 1024 };

/// The parameters of a control loop benchmark run.
#[derive(Clone, Debug)]
pub struct CycleBenchConfig {
    /// The cluster's directory, which must be new.
    pub folder: PathBuf,
    pub replicas: u16,
    /// The first of the replicas' ports.
    pub base_port: u16,
    /// The relay's port.
    pub otlp_port: u16,
    /// The factor by which all durations are shorter than their defaults.
    pub speed: u32,
    /// The number of windows to measure.
    pub cycles: u64,
    /// Whether the last replica is killed before the measurement.
    pub one_down: bool,
}

/// The results of a control loop benchmark run. All latencies start at a window's last sample, which is sent
/// just before the window closes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CycleBenchResults {
    pub one_down: bool,
    pub window_ms: u64,
    /// How long a closed window waits for late samples. This is included in every latency.
    pub grace_ms: u64,
    /// How long the cluster waits for the remaining replicas' reports of a window once a quorum has reported
    /// it. The cluster does not wait for a replica that is down, so no measured latency should include this.
    pub settle_ms: u64,
    /// The number of windows for which the agent applied no plan.
    pub missed: usize,
    /// The latency until the first replica has the plan's certificate.
    pub certified: Quantiles,
    /// The latency until the first replica has logged the plan.
    pub logged: Quantiles,
    /// The latency until the agent has applied the plan.
    pub applied: Quantiles,
}

/// A failed control loop benchmark run.
#[derive(Debug, thiserror::Error)]
pub enum CycleBenchError {
    #[error(transparent)]
    Cluster(#[from] DevError),
    #[error("{}: {error}", path.display())]
    Policy {
        path: PathBuf,
        #[source]
        error: std::io::Error,
    },
    #[error("the relay did not accept a sample: {0}")]
    Sample(String),
    #[error("replica {0} cannot be killed")]
    Kill(String),
}

impl From<HttpError> for CycleBenchError {
    fn from(error: HttpError) -> Self {
        Self::Sample(error.to_string())
    }
}

/// Starts a cluster, measures its control cycles and stops it.
pub async fn measure_cycles(setting: &CycleBenchConfig) -> Result<CycleBenchResults, CycleBenchError> {
    let policy = setting.folder.join("bench-policy.toml");
    std::fs::create_dir_all(&setting.folder)
        .and_then(|()| std::fs::write(&policy, POLICY_TOML))
        .map_err(|error| CycleBenchError::Policy { path: policy.clone(), error })?;
    let directory = DevDirectory::acquire(&setting.folder.join("cluster")).map_err(DevError::from)?;
    let config = DevConfig {
        asked: DevOptions {
            replicas: Some(setting.replicas),
            base_port: Some(setting.base_port),
            otlp_port: Some(setting.otlp_port),
            speed: Some(setting.speed.to_string()),
            policy: Some(policy),
            database: None,
        },
        otlp_traces: None,
        agents: true,
        grpc_port: None,
    };
    let mut ready = None;
    // Nothing interrupts this cluster, but the sender must stay alive.
    let (_never, interrupted) = tokio::sync::watch::channel(false);
    let mut cluster = DevCluster::start(directory, config, interrupted, &mut |update| {
        if let DevClusterUpdate::Ready(info) = update {
            ready = Some(info);
        }
    })
    .await?;
    let measured = match ready {
        Some(info) => measure_on_cluster(setting, &mut cluster, &info).await,
        None => Err(CycleBenchError::Sample("the cluster did not report its addresses".to_owned())),
    };
    cluster.stop(&mut |_| {}).await;
    measured
}

/// Posts one sample at the end of each window, and measures the time until the resulting plan is certified,
/// logged and applied.
async fn measure_on_cluster(
    setting: &CycleBenchConfig,
    cluster: &mut DevCluster,
    info: &ReadyInfo,
) -> Result<CycleBenchResults, CycleBenchError> {
    let genesis_path = ClusterLayout::new(setting.folder.join("cluster")).genesis_path();
    let policy_file = PolicyFile::read(&genesis_path).map_err(DevError::from)?;
    let parameters = policy_file.genesis(&GenesisDefaults::default()).map_err(DevError::from)?.parameters;
    let client = HttpClient::new();
    let mut event_times = CycleEventTimes::default();
    let first = WindowIndex::from_time(clock::wall_clock(), parameters.window).next();
    let mut window = first;
    // With `one_down`, a replica is killed after a few windows. The measurement starts once the others have
    // had time to count it as down.
    let deadline_windows = parameters.deadline.as_millis().div_ceil(parameters.window.as_millis());
    let first_measured = first.index() + WINDOWS_BEFORE_KILL + deadline_windows + WINDOWS_UNTIL_DOWN;
    let end_index = first_measured + setting.cycles;

    while window.index() < end_index {
        let due = window.end_time(parameters.window).minus(LAST_SAMPLE_MARGIN);
        let wait = Duration::from_millis(due.since(clock::wall_clock()).as_millis());
        record_events_until(cluster, &mut event_times, Instant::now() + wait).await;
        if setting.one_down && window.index() == first.index() + WINDOWS_BEFORE_KILL {
            kill_last_replica(setting, info)?;
        }
        // Earlier windows get a sample too, but only those with a send time count in the results.
        if window.index() >= first_measured {
            event_times.sent.insert(window, Instant::now());
        }
        post_sample(&client, &info.otlp, clock::wall_clock()).await?;
        window = window.next();
    }

    record_events_until(cluster, &mut event_times, Instant::now() + DRAIN_TIMEOUT).await;
    let certified = event_times.latencies_since_sample(&event_times.certified);
    let logged = event_times.latencies_since_sample(&event_times.logged);
    let applied = event_times.latencies_since_sample(&event_times.applied);
    Ok(CycleBenchResults {
        one_down: setting.one_down,
        window_ms: parameters.window.as_millis(),
        grace_ms: parameters.grace.as_millis(),
        settle_ms: parameters.settle.as_millis(),
        missed: event_times.sent.len().saturating_sub(applied.count),
        certified,
        logged,
        applied,
    })
}

fn kill_last_replica(setting: &CycleBenchConfig, info: &ReadyInfo) -> Result<(), CycleBenchError> {
    let name = format!("r{}", setting.replicas - 1);
    let id = info.processes.get(&name).and_then(|id| i32::try_from(*id).ok());
    id.and_then(rustix::process::Pid::from_raw)
        .and_then(|id| rustix::process::kill_process(id, rustix::process::Signal::KILL).ok())
        .ok_or(CycleBenchError::Kill(name))
}

/// The time at which the benchmark first received each event of each control cycle.
#[derive(Debug, Default)]
struct CycleEventTimes {
    sent: BTreeMap<WindowIndex, Instant>,
    windows: BTreeMap<CycleNumber, WindowIndex>,
    certified: BTreeMap<CycleNumber, Instant>,
    logged: BTreeMap<CycleNumber, Instant>,
    applied: BTreeMap<CycleNumber, Instant>,
}

impl CycleEventTimes {
    /// Records the arrival time of an event. Every replica emits the same events, and the first one counts.
    fn record(&mut self, json: &str) {
        let now = Instant::now();
        match serde_json::from_str(json) {
            Ok(ReplicaEvent::WindowFinal { cycle, window, .. }) => {
                self.windows.insert(cycle, window);
            }
            Ok(ReplicaEvent::PlanCertified { cycle, .. }) => {
                self.certified.entry(cycle).or_insert(now);
            }
            Ok(ReplicaEvent::PlanLogged { cycle, .. }) => {
                self.logged.entry(cycle).or_insert(now);
            }
            Ok(
                ReplicaEvent::Ready { .. }
                | ReplicaEvent::Found { .. }
                | ReplicaEvent::PlanDerived { .. }
                | ReplicaEvent::ReceiptLogged { .. }
                | ReplicaEvent::EffectSettled { .. }
                | ReplicaEvent::OperatorRequest { .. }
                | ReplicaEvent::OperatorRequestRefused { .. }
                | ReplicaEvent::PoliciesChanged { .. }
                | ReplicaEvent::EpochEnded { .. }
                | ReplicaEvent::Checkpoint { .. }
                | ReplicaEvent::Installed { .. }
                | ReplicaEvent::Evidence { .. }
                | ReplicaEvent::Conduct { .. }
                | ReplicaEvent::Alarm { .. },
            ) => {}
            // An event that is not from a replica is from the agent.
            Err(_) => {
                if let Ok(AgentEvent::Applied { seq, .. }) = serde_json::from_str(json) {
                    self.applied.entry(seq).or_insert(now);
                }
            }
        }
    }

    fn latencies_since_sample(&self, received: &BTreeMap<CycleNumber, Instant>) -> Quantiles {
        let mut durations = Durations::default();
        for (cycle, at) in received {
            if let Some(sent) = self.windows.get(cycle).and_then(|window| self.sent.get(window)) {
                durations.add(*at - *sent);
            }
        }
        durations.quantiles()
    }
}

async fn record_events_until(cluster: &mut DevCluster, event_times: &mut CycleEventTimes, until: Instant) {
    while let Ok(update) = tokio::time::timeout_at(until, cluster.next()).await {
        if let DevClusterUpdate::Event { json, .. } = update {
            event_times.record(&json);
        }
    }
}

/// Posts one sample of the gauge that the benchmark's policy reads, with a value that triggers a plan.
async fn post_sample(client: &HttpClient, relay: &str, time: UnixMillis) -> Result<(), CycleBenchError> {
    let nanos = u128::from(time.as_millis()) * 1_000_000;
    let body = serde_json::json!({"resourceMetrics": [{
        "resource": {"attributes": [{"key": "service.name", "value": {"stringValue": "bench"}}]},
        "scopeMetrics": [{"metrics": [{
            "name": "bench.load",
            "gauge": {"dataPoints": [{"timeUnixNano": nanos.to_string(), "asInt": "100"}]},
        }]}],
    }]});
    let url = format!("{relay}/v1/metrics");
    let answer = client.post(&url, "application/json", body.to_string(), RESPONSE_LIMITS).await?;
    if answer.status.is_success() {
        return Ok(());
    }
    Err(CycleBenchError::Sample(String::from_utf8_lossy(&answer.body).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::{CycleEventTimes, POLICY_TOML};
    use quorate_config::PolicyFile;
    use quorate_types::{CycleNumber, WindowIndex};
    use std::time::Duration;
    use tokio::time::Instant;

    #[test]
    fn the_benchmark_policy_is_valid() {
        let policies = PolicyFile::parse("the bench's policy", POLICY_TOML).expect("it is a policy file");
        assert_eq!(policies.targets().count(), 1);
    }

    #[test]
    fn cycle_latency_starts_at_the_last_sample_of_its_window() {
        let (mut seen, start) = (CycleEventTimes::default(), Instant::now());
        let window = WindowIndex::new(7);
        seen.sent.insert(window, start);
        seen.windows.insert(CycleNumber::new(3), window);
        seen.applied.insert(CycleNumber::new(3), start + Duration::from_millis(12));
        // One cycle whose window has no recorded sample, and one whose window is unknown.
        seen.windows.insert(CycleNumber::new(4), WindowIndex::new(8));
        seen.applied.extend([4, 5].map(|cycle| (CycleNumber::new(cycle), start + Duration::from_secs(9))));
        let quantiles = seen.latencies_since_sample(&seen.applied);
        assert_eq!((quantiles.count, quantiles.p50_us), (1, 12_000));
    }
}
