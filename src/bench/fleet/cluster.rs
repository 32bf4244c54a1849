//! A private cluster with a fleet of targets. This module starts it, posts telemetry to it, records its
//! events and stops it.
//!
//! Invariant: every wait here also reads the processes' output, because they would otherwise block on writing
//! it.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, timeout_at};

use super::{FleetBenchConfig, FleetError, load::FleetSize};
use crate::{
    ProcessUsage,
    ingest::{self, RequestBodies},
};
use quorate_config::key_file::generate_secret_key;
use quorate_dev::{DevCluster, DevClusterUpdate, DevConfig, DevDirectory, DevError, DevOptions, ReadyInfo};
use quorate_documents::{genesis::Parameters, rules::Rules};
use quorate_replica::ReplicaEvent;
use quorate_runtime::{clock::wall_clock, http::client::HttpClient};
use quorate_types::{Digest, Millis, UnixMillis, WindowIndex};

pub(super) const WINDOW_LENGTH: Millis = Millis::from_secs(10);

/// The duration over which the benchmark spreads the telemetry requests of one window.
const POSTING_PERIOD: Millis = Millis::from_secs(5);

pub(super) fn parameters() -> Parameters {
    Parameters::defaults_for_rules(Rules::NEWEST, WINDOW_LENGTH)
}

/// Returns the time at which the replicas are due to report this window. The cluster cannot close the window
/// earlier.
pub(super) fn reports_due_at(window: WindowIndex) -> UnixMillis {
    window.end_time(WINDOW_LENGTH).plus(parameters().grace)
}

pub(super) struct FleetCluster {
    cluster: DevCluster,
    pub(super) info: ReadyInfo,
    pub(super) events: FleetEvents,
    client: HttpClient,
}

/// The events received from the replicas, with their arrival times.
#[derive(Debug, Default)]
pub(super) struct FleetEvents {
    /// The number of series in each window that closed with enough reports.
    pub(super) series: BTreeMap<WindowIndex, usize>,
    /// When each plan was first certified.
    pub(super) certified: BTreeMap<Digest, UnixMillis>,
    /// For each plan, the number of replicas that have logged it and the time at which the last of them did.
    pub(super) logged: BTreeMap<Digest, (usize, UnixMillis)>,
    /// When any replica first logged a plan.
    pub(super) first_logged: Option<UnixMillis>,
    /// The number of logged receipts, summed over all replicas.
    pub(super) receipts: usize,
}

impl FleetCluster {
    /// Runs a measurement on a new cluster in the directory `name`, whose `agent.key` is the agent key of all
    /// targets.
    ///
    /// `port_range` selects the ports, so clusters that run at the same time need different values.
    pub(super) async fn measure_on_new_cluster<T>(
        setting: &FleetBenchConfig,
        name: &str,
        port_range: u16,
        shape: FleetSize,
        measure: impl AsyncFnOnce(&mut Self) -> Result<T, FleetError>,
    ) -> Result<T, FleetError> {
        let directory = setting.folder.join(name);
        let policy = directory.join("policy.toml");
        let write_error = |error| DevError::Write { path: policy.clone(), error };
        std::fs::create_dir_all(&directory).map_err(write_error)?;
        let agent = generate_secret_key(&directory.join("agent.key"))?;
        std::fs::write(&policy, shape.policy_file(&agent.public())).map_err(write_error)?;
        let asked = DevOptions {
            replicas: Some(setting.replicas),
            // Each replica uses two ports: one for its peers and one for HTTP.
            base_port: Some(setting.base_port.saturating_add(port_range * 2 * setting.replicas)),
            otlp_port: Some(setting.otlp_port.saturating_add(port_range)),
            policy: Some(policy),
            ..DevOptions::default()
        };
        let directory = DevDirectory::acquire(&directory.join("cluster")).map_err(DevError::from)?;
        let config = DevConfig { asked, ..DevConfig::default() };
        let mut ready = None;
        let mut on_update = |update| {
            if let DevClusterUpdate::Ready(info) = update {
                ready = Some(*info);
            }
        };
        let mut interrupted = setting.interrupted.clone();
        let cluster =
            Box::pin(DevCluster::start(directory, config, interrupted.clone(), &mut on_update)).await?;
        let info = ready.expect("a started cluster has reported its addresses");
        let mut fleet = Self { cluster, info, events: FleetEvents::default(), client: HttpClient::new() };
        let measured = tokio::select! {
            measured = Box::pin(measure(&mut fleet)) => measured,
            Ok(_) = interrupted.wait_for(|interrupted| *interrupted) => Err(DevError::Interrupted.into()),
        };
        fleet.cluster.stop(&mut |_| {}).await;
        measured
    }

    /// Returns the next window to start. It is the first one for which all replicas can receive complete
    /// telemetry.
    pub(super) fn next_window() -> WindowIndex {
        WindowIndex::from_time(wall_clock(), WINDOW_LENGTH).next()
    }

    /// Records the cluster's events until the time `until`.
    pub(super) async fn wait(&mut self, until: UnixMillis) {
        let until = Instant::now() + Duration::from_millis(until.since(wall_clock()).as_millis());
        while let Ok(update) = timeout_at(until, self.cluster.next()).await {
            if let DevClusterUpdate::Event { json, .. } = update
                && let Ok(event) = serde_json::from_str(&json)
            {
                self.events.record(&event, wall_clock());
            }
        }
    }

    /// Posts all telemetry request bodies to the relay, spread over the first half of a window.
    pub(super) async fn post(
        &mut self,
        bodies: &mut RequestBodies,
        window: WindowIndex,
    ) -> Result<(), FleetError> {
        let url = format!("{}/v1/metrics", self.info.otlp);
        let requests = bodies.request_count();
        for request in 0..requests {
            let offset = Millis::new(POSTING_PERIOD.as_millis() * request as u64 / requests as u64);
            let time = window.start(WINDOW_LENGTH).plus(offset);
            self.wait(time).await;
            ingest::post(&self.client, &url, bodies.body_at(request, time)).await?;
        }
        Ok(())
    }

    /// Returns each replica's resource usage so far.
    pub(super) fn resource_usage(&self) -> Result<Vec<ProcessUsage>, FleetError> {
        let replicas =
            (0..self.info.replicas.len()).filter_map(|index| self.info.processes.get(&format!("r{index}")));
        Ok(replicas.map(|process| ProcessUsage::read_for_process(*process)).collect::<Result<_, _>>()?)
    }
}

impl FleetEvents {
    /// Returns whether a window was confirmed with at least `expected` series.
    pub(super) fn has_series(&self, window: WindowIndex, expected: usize) -> bool {
        self.series.get(&window).is_some_and(|series| *series >= expected)
    }

    /// Records an event that a replica emitted at `now`. Every replica emits the same events, so a plan counts
    /// as certified at its first event, and as logged at its last.
    fn record(&mut self, event: &ReplicaEvent, now: UnixMillis) {
        if let ReplicaEvent::WindowFinal { window, confirmed: true, series, .. } = event {
            self.series.insert(*window, *series);
        } else if let ReplicaEvent::PlanCertified { digest, .. } = event {
            self.certified.entry(*digest).or_insert(now);
        } else if let ReplicaEvent::PlanLogged { digest, .. } = event {
            let (replicas_that_logged, last_logged_at) = self.logged.entry(*digest).or_default();
            *replicas_that_logged += 1;
            *last_logged_at = now;
            self.first_logged.get_or_insert(now);
        } else if let ReplicaEvent::ReceiptLogged { .. } = event {
            self.receipts += 1;
        }
    }
}
