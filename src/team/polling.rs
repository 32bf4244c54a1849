//! Polls the metrics of a team's Prefect or Dagster, while a policy in force reads one of them.
//!
//! Invariant: only an answer from a replica stops the polling, so a policy never lacks data because of a failed request.

use serde_json::{Value, json};
use std::{path::Path, time::Duration};
use tokio::{sync::watch, time::MissedTickBehavior};

use crate::{TeamDirectory, TeamError, engine::listers};
use quorate_agent::EngineLister;
use quorate_client::{ClientError, ClusterAccess, ReplicaClient, served_genesis};
use quorate_config::PolicyFile;
use quorate_documents::{
    genesis::Genesis,
    policy::{Policy, Selector},
};
use quorate_engines::discovery::{EngineKind, MetricsPoller, Poll};
use quorate_replica::{PollFailure, PollFailureFile};
use quorate_runtime::{
    causes::error_chain,
    clock::wall_clock,
    http::client::{HttpClient, ResponseLimits},
};

const LOG_TARGET: &str = "quorate::team::poll";
/// The default length of a window.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The delay between requests for the policies while the replica is starting.
const STARTUP_DELAY: Duration = Duration::from_secs(1);
const POST_LIMITS: ResponseLimits = ResponseLimits { timeout: POLL_INTERVAL, body_bytes: 64 * 1_024 };

/// What the policies need from the poller.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Demand {
    Nothing,
    /// The selectors may be empty, for example for a template that has no targets yet.
    Metrics(Vec<Selector>),
}

impl Demand {
    /// Collects the selectors of the metrics that must be polled from `engine` for these policies and
    /// targets.
    fn new(engine: EngineKind, genesis: &Genesis) -> Self {
        let of_policies = genesis.policies.iter().flat_map(Policy::selectors);
        let of_targets = genesis.targets.iter().flat_map(|target| &target.seen);
        let selectors = Vec::from_iter(
            of_policies.chain(of_targets).filter(|selector| engine.is_polled_for(selector)).cloned(),
        );
        // A template without targets has no policies yet, but still keeps the polling on.
        let mut of_templates = genesis.templates().iter().flat_map(|template| template.policy.selectors());
        let needs_polling =
            !selectors.is_empty() || of_templates.any(|selector| engine.is_polled_for(selector));
        if needs_polling { Self::Metrics(selectors) } else { Self::Nothing }
    }
}

fn find_polled(directory: &TeamDirectory) -> Result<Option<EngineLister>, TeamError> {
    Ok(listers(directory)?.into_iter().find(|lister| !lister.engine().polled_metrics().is_empty()))
}

/// Returns whether [`poll_metrics`] will have anything to deliver. It judges by the policy file, because the policies in
/// force are unknown until the replica runs.
#[must_use]
pub fn needs_polling(directory: &TeamDirectory) -> bool {
    let Ok(Some(lister)) = find_polled(directory) else { return false };
    let Ok(file) = PolicyFile::read(&directory.policy()) else { return true };
    Demand::new(lister.engine(), file.placeholder_genesis()) != Demand::Nothing
}

/// Polls Prefect or Dagster for the metrics that the policies read, and posts them to the replica at `url`.
/// It never returns. `access` is used to fetch the policies in force. Failures are written to a file in the
/// replica's `data_dir`, and the replica reports them as a problem.
pub async fn poll_metrics(
    directory: &TeamDirectory,
    access: &ClusterAccess,
    data_dir: &Path,
    client: &HttpClient,
    url: &str,
) {
    let url = format!("{}/v1/samples", url.trim_end_matches('/'));
    let lister = loop {
        match find_polled(directory) {
            Ok(Some(lister)) => break lister,
            // The team's engine pushes its own metrics.
            Ok(None) => return std::future::pending().await,
            // The agent reports an error in its configuration.
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let (sender, demand) = watch::channel(Demand::Metrics(Vec::new()));
    let file = PollFailureFile::new(data_dir);
    // The two run concurrently, so that a slow request for the policies cannot delay a poll. A gap in the
    // samples would restart the time for which a condition has held.
    tokio::join!(
        Box::pin(follow_policies(access, lister.engine(), sender)),
        Box::pin(poll_on_demand(&lister, demand, &file, client, &url)),
    );
}

/// Keeps `demand` up to date with the policies in force, and never returns.
async fn follow_policies(access: &ClusterAccess, engine: EngineKind, demand: watch::Sender<Demand>) {
    let started = tokio::time::Instant::now();
    let mut replica = None;
    loop {
        let mut delay = POLL_INTERVAL;
        match fetch_genesis(access, &mut replica).await {
            Ok(genesis) => drop(demand.send_replace(Demand::new(engine, &genesis))),
            // The replica is probably still starting.
            Err(_) if started.elapsed() < POLL_INTERVAL => delay = STARTUP_DELAY,
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, "cannot check which metrics the policies read: {}", error_chain(&error));
            }
        }
        tokio::time::sleep(delay).await;
    }
}

/// Fetches the policies in force. `connected` keeps a client for as long as it works.
async fn fetch_genesis(
    access: &ClusterAccess,
    connected: &mut Option<ReplicaClient>,
) -> Result<Genesis, ClientError> {
    let replica = match connected.take() {
        Some(replica) => replica,
        None => access.connect_to_one().await?,
    };
    let genesis = replica.with_members(served_genesis(&replica.fetch_policies().await?)?).await?;
    *connected = Some(replica);
    Ok(genesis)
}

/// Polls the engine periodically while `demand` asks for it, and passes failures to the replica through
/// `file`.
async fn poll_on_demand(
    lister: &EngineLister,
    mut demand: watch::Receiver<Demand>,
    file: &PollFailureFile,
    client: &HttpClient,
    url: &str,
) {
    let mut poller = MetricsPoller::new(wall_clock());
    // Wait for the policies in force, but start polling anyway if the replica does not respond.
    drop(tokio::time::timeout(POLL_INTERVAL, demand.changed()).await);
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let current = demand.borrow().clone();
        let failure = match current {
            Demand::Metrics(selectors) => poll_once(lister, &mut poller, &selectors, client, url).await,
            Demand::Nothing => {
                // Reset the poller, or the runs that fail meanwhile would later arrive as one burst.
                poller = MetricsPoller::new(wall_clock());
                None
            }
        };
        for error in failure.iter().flat_map(|failure| &failure.errors) {
            tracing::warn!(target: LOG_TARGET, "{error}");
        }
        if let Err(error) = file.write(failure.as_ref()) {
            tracing::warn!(target: LOG_TARGET, "cannot pass the result of a poll to the replica: {error}");
        }
    }
}

/// Polls the engine and posts the samples. Returns what failed, or `None` if everything succeeded.
async fn poll_once(
    lister: &EngineLister,
    poller: &mut MetricsPoller,
    selectors: &[Selector],
    client: &HttpClient,
    url: &str,
) -> Option<PollFailure> {
    let source = <&str>::from(lister.engine());
    let Poll { samples, mut missing, mut errors } =
        poller.poll(lister.client(), selectors, wall_clock()).await;
    if !samples.is_empty() {
        match post(source, samples, client, url).await {
            Ok(()) => poller.confirm(),
            Err(error) => {
                missing.extend(lister.engine().polled_metrics());
                errors.insert(0, format!("no metrics were delivered: {}", error_chain(&error)));
            }
        }
    }
    let metrics = missing.into_iter().map(str::to_owned).collect();
    (!errors.is_empty()).then(|| PollFailure { at: wall_clock(), source: source.to_owned(), metrics, errors })
}

/// Posts samples to the replica, stamped with the current time.
async fn post(
    source: &str,
    mut samples: Vec<Value>,
    client: &HttpClient,
    url: &str,
) -> Result<(), TeamError> {
    // A slow poll would be too late for the window in which it began.
    let now = wall_clock();
    samples.iter_mut().for_each(|sample| sample["at_ms"] = json!(now));
    let body = json!({ "source": source, "samples": samples }).to_string();
    let answer = client.post(url, "application/json", body, POST_LIMITS).await?;
    if !answer.status.is_success() {
        return Err(TeamError::MetricsRefused { url: url.to_owned(), status: answer.status.as_u16() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Demand, EngineKind, PolicyFile, PollFailure};
    use quorate_types::{Millis, UnixMillis};

    fn policy(keys: &str) -> PolicyFile {
        let text = format!(
            "[[pattern]]\ntarget = 'prefect/work-pool/*'\npool = {{ min = 1, max = 8, max_step = 1, ceiling = 8 }}\n\
             cooldown = '2m'\nplans_per_hour = 10\nmax_members = 10\nmax_changing = 1\n\
             [[policy]]\nname = 'p'\nstatistic = 'last'\nwhen = {{ above = 1, until = 0 }}\npage = true\n{keys}"
        );
        PolicyFile::parse("policy.toml", &text).expect("it is valid")
    }

    #[test]
    fn only_a_policy_that_can_read_a_polled_series_starts_the_poller() {
        for (keys, is_polled) in [
            ("series = { source = 'prefect', name = 'prefect.flow_runs' }", true),
            ("series = { name = 'prefect.flow_runs' }", true),
            ("series = { name = 'prefect.flow_runs' }\nfor_each = { target = 'prefect/work-pool/*' }", true),
            ("series = { source = 'other', name = 'prefect.flow_runs' }", false),
            ("series = { source = 'prefect', name = 'prefect.custom' }", false),
            ("series = { name = 'dagster.runs' }", false),
        ] {
            let demand = Demand::new(EngineKind::Prefect, policy(keys).placeholder_genesis());
            assert_eq!(demand != Demand::Nothing, is_polled, "{keys}");
        }
    }

    #[test]
    fn the_failure_of_a_poller_that_has_exited_expires() {
        let file = policy("series = { name = 'prefect.flow_runs' }");
        let metrics = ["prefect.flow_runs".to_owned()].into();
        let failure =
            PollFailure { at: UnixMillis::ZERO, source: "prefect".to_owned(), metrics, errors: Vec::new() };
        for (age, is_fault) in [(300, true), (3_600, false)] {
            let now = UnixMillis::ZERO.plus(Millis::from_secs(age));
            assert_eq!(failure.fault("r0", file.placeholder_genesis(), now).is_some(), is_fault);
        }
    }
}
