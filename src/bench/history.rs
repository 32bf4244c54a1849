//! The memory of a replica after every target of a fleet has had many plans.
//!
//! A complete replica, the only member of its committee, runs in this process. The driver posts telemetry and
//! receipts over HTTP, and skips the wall clock ahead by a quarter of an hour after each round, so a day
//! passes in minutes. Invariant: a round ends only when every target's plan and receipt are logged and
//! stored.

use std::{fmt, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use axum::http::StatusCode;
use serde::Serialize;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    ProcessUsage, UsageError,
    fleet::load::{FleetSize, HIGH_BACKLOG, backlog_requests},
    ingest::{
        RequestBodies, {self},
    },
};
use quorate_api::status::StatusSnapshot;
use quorate_client::{ReplicaClient, ReplicaClientError};
use quorate_config::{
    PolicyFile, ReplaySpeed, ReplicaConfig, ReplicaFlags,
    bootstrap::{BootstrapConfig, BootstrapError, ReplicaLocation, create_cluster},
};
use quorate_dev::postgres::{EnsureDatabaseError, PostgresError, PrivatePostgres};
use quorate_documents::{
    plan::DesiredState,
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome},
};
use quorate_replica::{Membership, Replica, ReplicaError, ReplicaEvent};
use quorate_runtime::{
    clock::{
        Stopwatch, wall_clock, {self},
    },
    config_file::ConfigError,
    http::client::{HttpClient, HttpError, ResponseLimits},
    telemetry::CycleTracer,
};
use quorate_types::{CycleNumber, Digest, Envelope, Millis, SecretKey, TargetId, WindowIndex, encode_pae};

const OVERLOAD_BACKOFF: Duration = Duration::from_millis(20);

const PROBE_INTERVAL: Duration = Duration::from_millis(10);

const WINDOW_LENGTH: Millis = Millis::new(500);

/// Settings that are appended to the benchmark's policy file. They turn off the evaluation of each plan's
/// effect, because the backlog never falls and every plan would be rolled back. Short windows keep the
/// benchmark fast, and a short deadline limits how many empty windows the replica reports when the benchmark
/// moves the clock forward.
const EXTRA_POLICY_TOML: &str = r#"judged = false

[cycle]
window = "500ms"
grace = "200ms"
settle = "100ms"
deadline = "3s"
activation_limit = "120s"
head_slot = "10s"
stale_after = "30s"
longest_hold = "500ms"
"#;

/// The simulated time between two rounds, in each of which every target gets one plan. It is the shortest
/// interval that the targets' `plans_per_hour = 4` allows.
const ROUND_INTERVAL: Millis = Millis::from_secs(15 * 60);

/// When the benchmark moves the wall clock forward, it stops this long before the start of a window. The
/// replica treats the jump as a process suspension, which must not overlap that window.
const CLOCK_JUMP_MARGIN: Millis = Millis::new(150);

/// How long the benchmark waits for plans before it posts the backlog metrics again.
const REPOST_DELAY: Duration = Duration::from_secs(5);

const ROUND_TIMEOUT: Duration = Duration::from_secs(180);

/// How many receipts are in flight at once.
const MAX_RECEIPTS_IN_FLIGHT: usize = 32;

const RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(30), body_bytes: 64 * 1024 };

#[derive(Clone, Debug)]
pub struct HistoryBenchConfig {
    /// An empty directory for the replica.
    pub directory: PathBuf,
    /// The replica's peer port. Its HTTP port is the next one.
    pub base_port: u16,
    /// The number of targets, each with an instance of one policy.
    pub targets: usize,
    /// The number of plans for each target.
    pub plans: u16,
    /// Whether the replica has a private Postgres.
    pub has_database: bool,
}

/// The process's memory usage after a round in which every target got one more plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct HistoryBenchResults {
    pub targets: usize,
    /// The logged plans of each target so far, each with a receipt.
    pub plans: u16,
    pub resident_bytes: u64,
    /// The highest resident memory since the start.
    pub peak_bytes: u64,
    /// The real time since the start.
    pub elapsed_ms: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum HistoryBenchError {
    /// The policy file or the replica's configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The cluster's files cannot be written.
    #[error(transparent)]
    Founding(#[from] BootstrapError),
    #[error(transparent)]
    Postgres(#[from] PostgresError),
    #[error(transparent)]
    Database(#[from] EnsureDatabaseError),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The plans cannot be read back.
    #[error(transparent)]
    Client(#[from] ReplicaClientError),
    /// `/proc` cannot be read.
    #[error(transparent)]
    Usage(#[from] UsageError),
    #[error("the benchmark was interrupted")]
    Interrupted,
    /// The replica did not do the work that was to be measured.
    #[error("the run is incomplete: {0}")]
    Incomplete(String),
}

/// Measures how a replica's memory grows with its history. In each round, every target gets one plan and one
/// receipt, and `show` receives the memory usage. It moves the clock of the whole process, so nothing else may
/// run in that process.
///
/// # Errors
/// Returns [`HistoryBenchError`] if the replica fails, a round does not complete or `interrupt` resolves.
pub async fn measure(
    setting: &HistoryBenchConfig,
    show: impl FnMut(HistoryBenchResults),
    interrupt: impl Future<Output = ()> + Unpin,
) -> Result<(), HistoryBenchError> {
    let agent = SecretKey::from_seed(&[7; 32]); // Any fixed seed will do.
    let (mut flags, cluster) = prepare_cluster(setting, &agent)?;
    let mut postgres = None;
    if setting.has_database {
        let server = postgres.insert(PrivatePostgres::start_temporary().await?);
        server.ensure_database("history").await?;
        flags.database_url = Some(server.url("history"));
    }
    let config = ReplicaConfig::resolve(flags)?;
    let member = Membership::read(&config)?;
    let mut replica = Box::pin(Replica::start(&config, member, CycleTracer::new_disabled())).await?;
    let driver = HistoryBenchDriver {
        url: format!("http://{}", config.http),
        client: HttpClient::new(),
        agent: Arc::new(agent),
        cluster,
        status: replica.status.clone(),
        round: watch::Sender::default(),
    };
    let record = |event| {
        driver.round.send_if_modified(|round| round.record(event, setting.targets));
        Ok::<_, HistoryBenchError>(())
    };
    // Forwarding events ends only if the replica fails or the benchmark is interrupted.
    let result = tokio::select! {
        result = Box::pin(driver.run(setting, show)) => result,
        ended = Box::pin(replica.forward_events(record, interrupt)) => match ended? {
            Some(error) => Err(error.into()),
            None => Err(HistoryBenchError::Interrupted),
        },
    };
    replica.stop().await;
    if let Some(postgres) = postgres {
        postgres.stop().await?;
    }
    result
}

/// Writes the files of a cluster with one replica. Returns the replica's flags and the cluster's ID.
fn prepare_cluster(
    setting: &HistoryBenchConfig,
    agent: &SecretKey,
) -> Result<(ReplicaFlags, Digest), HistoryBenchError> {
    let policies =
        FleetSize::with_pool_count(setting.targets).policy_file(&agent.public()) + EXTRA_POLICY_TOML;
    let address = |offset| SocketAddr::from(([127, 0, 0, 1], setting.base_port.saturating_add(offset)));
    let (layout, root, _genesis) = create_cluster(&BootstrapConfig {
        folder: setting.directory.clone(),
        policies: PolicyFile::parse("policy.toml", &policies)?,
        speed: ReplaySpeed::REAL_TIME,
        replicas: vec![ReplicaLocation { peer: address(0), http: address(1), database_url_file: None }],
        now: wall_clock(),
    })?;
    let flags = ReplicaFlags { config: Some(layout.replica_config_path(0)), ..ReplicaFlags::default() };
    Ok((flags, root.committee().cluster()))
}

/// Simulates the engine and the agent of all targets.
struct HistoryBenchDriver {
    url: String,
    client: HttpClient,
    agent: Arc<SecretKey>,
    cluster: Digest,
    status: watch::Receiver<StatusSnapshot>,
    round: watch::Sender<RoundProgress>,
}

/// The replica's progress in the current benchmark round, in which every target gets one plan and one
/// receipt.
#[derive(Default)]
struct RoundProgress {
    derived: usize,
    logged: Vec<LoggedPlan>,
    receipts: usize,
}

#[derive(Clone)]
struct LoggedPlan {
    target: TargetId,
    seq: CycleNumber,
    digest: Digest,
}

impl RoundProgress {
    /// Counts a derived plan, a logged plan or a logged receipt, and returns whether that count has just
    /// reached `targets`. Other events are ignored.
    fn record(&mut self, event: ReplicaEvent, targets: usize) -> bool {
        if let ReplicaEvent::PlanDerived { .. } = event {
            self.derived += 1;
            return self.derived == targets;
        }
        if let ReplicaEvent::PlanLogged { target, cycle, digest, .. } = event {
            self.logged.push(LoggedPlan { target, seq: cycle, digest });
            return self.logged.len() == targets;
        }
        if let ReplicaEvent::ReceiptLogged { .. } = event {
            self.receipts += 1;
            return self.receipts == targets;
        }
        false
    }
}

impl HistoryBenchDriver {
    /// Runs rounds in which every target gets one more plan, and calls `show` with this process's memory usage
    /// after each.
    async fn run(
        &self,
        setting: &HistoryBenchConfig,
        mut show: impl FnMut(HistoryBenchResults),
    ) -> Result<(), HistoryBenchError> {
        let targets = setting.targets;
        let stopwatch = Stopwatch::start();
        let queues_per_pool = 1;
        let mut bodies = backlog_requests(0..targets, queues_per_pool, HIGH_BACKLOG);
        for plans in 1..=setting.plans {
            self.round.send_replace(RoundProgress::default());
            skip_to_next_round();
            timeout(ROUND_TIMEOUT, self.run_round(setting, &mut bodies, plans)).await.map_err(|_| {
                let RoundProgress { logged, receipts, .. } = &*self.round.borrow();
                HistoryBenchError::Incomplete(format!(
                    "round {plans} timed out with only {} plans and {receipts} receipts for {targets} \
                         targets; use a release build or fewer --targets",
                    logged.len()
                ))
            })??;
            let ProcessUsage { resident_bytes, peak_bytes, .. } =
                ProcessUsage::read_for_process(std::process::id())?;
            show(HistoryBenchResults {
                targets,
                plans,
                resident_bytes,
                peak_bytes,
                elapsed_ms: stopwatch.elapsed().as_millis(),
            });
        }
        // Without a database, the replica serves only recent plans.
        if setting.has_database { self.check_all_plans_served(setting.plans.into()).await } else { Ok(()) }
    }

    /// Triggers one plan for every target, sends the receipts, and waits until all of them are logged and
    /// stored. `number` counts the rounds from 1.
    async fn run_round(
        &self,
        setting: &HistoryBenchConfig,
        bodies: &mut RequestBodies,
        number: u16,
    ) -> Result<(), HistoryBenchError> {
        let targets = setting.targets;
        let mut round = self.round.subscribe();
        loop {
            self.post_backlogs(bodies).await;
            // Post again if some targets still have no plan.
            if timeout(REPOST_DELAY, round.wait_for(|round| round.derived >= targets)).await.is_ok() {
                break;
            }
        }
        drop(round.wait_for(|round| round.logged.len() >= targets).await);
        let logged = round.borrow().logged.clone();

        let mut senders = JoinSet::new();
        for plans in logged.chunks(targets.div_ceil(MAX_RECEIPTS_IN_FLIGHT)) {
            let receipts = plans.iter().map(|plan| self.receipt(plan, number)).collect();
            let url = format!("{}/v1/receipts", self.url);
            senders.spawn(send_receipts(self.client.clone(), url, Arc::clone(&self.agent), receipts));
        }
        senders.join_all().await.into_iter().collect::<Result<(), _>>()?;
        drop(round.wait_for(|round| round.receipts >= targets).await);
        if setting.has_database {
            // Wait until Postgres has caught up, so that pending writes do not count as memory.
            let height = self.status.borrow().height;
            let mut status = self.status.clone();
            drop(status.wait_for(|status| status.store.applied_height >= height).await);
        }
        Ok(())
    }

    /// Posts every target's backlog at the start of a window, and tries again until the replica has accepted
    /// all of it.
    async fn post_backlogs(&self, bodies: &mut RequestBodies) {
        let url = format!("{}/v1/metrics", self.url);
        // After the clock has jumped, the replica rejects points until it has caught up. A probe for a pool
        // that does not exist detects when it is ready.
        let unknown_pool = usize::MAX - 1..usize::MAX;
        let queues = 1;
        let backlog = 0;
        let mut probe = backlog_requests(unknown_pool, queues, backlog);
        loop {
            while ingest::post(&self.client, &url, probe.body_at(0, wall_clock())).await.is_err() {
                sleep(PROBE_INTERVAL).await;
            }
            // The next window starts when the current one ends.
            let start = WindowIndex::from_time(wall_clock(), WINDOW_LENGTH).end_time(WINDOW_LENGTH);
            sleep(Duration::from_millis(start.since(wall_clock()).as_millis())).await;
            let mut is_accepted = true;
            for request in 0..bodies.request_count() {
                is_accepted &= ingest::post(&self.client, &url, bodies.body_at(request, start)).await.is_ok();
            }
            if is_accepted {
                return;
            }
        }
    }

    /// Builds the receipt for a target's plan of round `number`. A pool starts with one slot and each plan
    /// adds one, so it has `number` slots before this plan.
    fn receipt(&self, plan: &LoggedPlan, number: u16) -> Receipt {
        Receipt {
            v: 1,
            cluster: self.cluster,
            target: plan.target.clone(),
            seq: plan.seq,
            plan: plan.digest,
            outcome: ReceiptOutcome::Applied {},
            before: DesiredState::Slots { slots: number.into() },
            after: DesiredState::Slots { slots: u32::from(number) + 1 },
            at: wall_clock(),
            counter: number.into(),
            refused_documents: 0,
            lost_receipts: 0,
        }
    }

    /// Checks that the replica still serves all plans of one target, so that memory was not saved by losing
    /// them.
    async fn check_all_plans_served(&self, plans: usize) -> Result<(), HistoryBenchError> {
        let Some(LoggedPlan { target, .. }) = self.round.borrow().logged.first().cloned() else {
            return Ok(());
        };
        let history =
            ReplicaClient::new(self.client.clone(), &self.url).fetch_plans(&target, plans + 1).await?;
        if history.plans.len() == plans && history.unavailable.is_none() {
            return Ok(());
        }
        let served = history.plans.len();
        Err(HistoryBenchError::Incomplete(format!(
            "the replica serves {served} plans of {target}, not {plans}"
        )))
    }
}

#[expect(clippy::disallowed_methods, reason = "this benchmark owns its process")]
fn skip_to_next_round() {
    let now = wall_clock();
    let window =
        WindowIndex::from_time(now.plus(ROUND_INTERVAL).plus(CLOCK_JUMP_MARGIN), WINDOW_LENGTH).next();
    clock::skip_ahead(window.start(WINDOW_LENGTH).minus(CLOCK_JUMP_MARGIN).since(now));
}

/// Signs and posts each receipt, and retries while the replica is overloaded.
async fn send_receipts(
    client: HttpClient,
    url: String,
    key: Arc<SecretKey>,
    receipts: Vec<Receipt>,
) -> Result<(), HistoryBenchError> {
    for receipt in receipts {
        let body = receipt.to_bytes();
        let signature = key.sign(&encode_pae(RECEIPT_TYPE, &body));
        let envelope = Envelope::new(RECEIPT_TYPE, body, vec![(key.public().id(), signature)]).to_json();
        loop {
            let response = client.post(&url, "application/json", envelope.clone(), RESPONSE_LIMITS).await?;
            match response.status {
                // A conflict means that an earlier attempt was logged.
                StatusCode::ACCEPTED | StatusCode::CONFLICT => break,
                StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                    sleep(OVERLOAD_BACKOFF).await;
                }
                status => {
                    return Err(HistoryBenchError::Incomplete(format!(
                        "a receipt was rejected with {status}"
                    )));
                }
            }
        }
    }
    Ok(())
}

impl fmt::Display for HistoryBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { targets, plans, resident_bytes, peak_bytes, elapsed_ms } = self;
        let resident = resident_bytes / 1_000_000;
        let peak = peak_bytes / 1_000_000;
        write!(
            f,
            "{targets} targets, {plans} plans each: {resident} MB resident, peak {peak} MB, {} s \
                 elapsed",
            elapsed_ms / 1000
        )
    }
}
