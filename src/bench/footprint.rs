//! Measures the CPU and memory usage of each process of a running cluster.
//!
//! Postgres is not included. Invariant: a process that has exited is reported as an error, never as zero
//! usage.

use serde::Serialize;
use std::{collections::BTreeMap, path::PathBuf, time::Duration};
use tokio::time::Instant;

use crate::{
    ProcessUsage, UsageError,
    ingest::{self, IngestBenchError},
};
use quorate_dev::{DevCluster, DevClusterUpdate, DevConfig, DevDirectory, DevError, DevOptions};

/// The warm-up time before measuring, after which startup is complete and the first windows have closed.
const WARM_UP_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct FootprintBenchConfig {
    /// The cluster's directory, which must be new.
    pub folder: PathBuf,
    pub replicas: u16,
    /// The first of the replicas' ports.
    pub base_port: u16,
    /// The relay's port.
    pub otlp_port: u16,
    /// The duration of the measurement.
    pub measure: Duration,
    /// Whether the benchmark posts telemetry. If so, it posts [`ingest::SERIES_COUNT`] series once per
    /// window.
    pub telemetry: bool,
}

/// The resource usage of one process.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Footprint {
    pub process: String,
    /// The CPU usage, in percent of one core.
    pub core_percent: f64,
    /// The resident memory at the end of the measurement, in bytes.
    pub resident_bytes: u64,
    pub peak_bytes: u64,
}

/// A failed footprint benchmark run.
#[derive(Debug, thiserror::Error)]
pub enum FootprintError {
    /// The cluster failed to start.
    #[error(transparent)]
    Cluster(#[from] DevError),
    /// The resource usage of a process cannot be read.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// The relay did not accept the telemetry.
    #[error(transparent)]
    Telemetry(#[from] IngestBenchError),
}

/// Starts a cluster with the default policies and agents, and measures its processes.
pub async fn measure_footprint(setting: &FootprintBenchConfig) -> Result<Vec<Footprint>, FootprintError> {
    let directory = DevDirectory::acquire(&setting.folder).map_err(DevError::from)?;
    let config = DevConfig {
        asked: DevOptions {
            replicas: Some(setting.replicas),
            base_port: Some(setting.base_port),
            otlp_port: Some(setting.otlp_port),
            ..DevOptions::default()
        },
        otlp_traces: None,
        agents: true,
        grpc_port: None,
    };
    let mut processes = BTreeMap::new();
    let mut otlp = String::new();
    // Nothing interrupts this cluster, but the sender must stay alive.
    let (_never, interrupted) = tokio::sync::watch::channel(false);
    let mut cluster = DevCluster::start(directory, config, interrupted, &mut |update| {
        if let DevClusterUpdate::Ready(info) = update {
            processes = info.processes;
            otlp = info.otlp;
        }
    })
    .await?;
    let posting = async {
        if setting.telemetry {
            ingest::post_every_window(&format!("{otlp}/v1/metrics")).await
        } else {
            std::future::pending().await
        }
    };
    let measured = tokio::select! {
        measured = measure_processes(setting.measure, &mut cluster, &processes) => measured,
        // Posting ends only with an error.
        failed = posting => failed.map(|never| match never {}).map_err(FootprintError::from),
    };
    cluster.stop(&mut |_| {}).await;
    measured
}

/// Waits for the warm-up, and then measures each process for the duration `measure`. `processes` maps names
/// to process IDs.
async fn measure_processes(
    measure: Duration,
    cluster: &mut DevCluster,
    processes: &BTreeMap<String, u32>,
) -> Result<Vec<Footprint>, FootprintError> {
    drain_events_for(cluster, WARM_UP_TIME).await;
    let began = Instant::now();
    let before =
        processes.values().map(|id| ProcessUsage::read_for_process(*id)).collect::<Result<Vec<_>, _>>()?;
    drain_events_for(cluster, measure).await;
    let mut footprints = Vec::new();
    for ((process, id), before) in processes.iter().zip(before) {
        let usage = ProcessUsage::read_for_process(*id)?;
        let busy = usage.processor.saturating_sub(before.processor);
        footprints.push(Footprint {
            process: process.clone(),
            core_percent: 100.0 * busy.as_secs_f64() / began.elapsed().as_secs_f64(),
            resident_bytes: usage.resident_bytes,
            peak_bytes: usage.peak_bytes,
        });
    }
    Ok(footprints)
}

/// Waits for `time` while draining the processes' output, because they would otherwise block on writing it.
async fn drain_events_for(cluster: &mut DevCluster, time: Duration) {
    let until = Instant::now() + time;
    while tokio::time::timeout_at(until, cluster.next()).await.is_ok() {}
}
