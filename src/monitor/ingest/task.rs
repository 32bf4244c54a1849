//! The task that owns the [`Monitor`], and the handle used to reach it.
//!
//! Batches and close requests share one bounded FIFO queue. The task applies no ingest rules itself. It logs
//! each source's rejected points at most once a minute.
//!
//! This file starts the task. `handle` sends the messages in `queue`, and `worker` processes them. `counters` and
//! `warnings` report the results, and `history` connects the task to the telemetry log.
//!
//! Invariant: a window closes only after all batches queued before the close request have been processed.

mod counters;
mod handle;
mod history;
mod queue;
mod warnings;
mod worker;

use std::{collections::BTreeMap, sync::Arc};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

#[doc(hidden)]
pub use self::warnings::LogThrottle;
pub use self::{
    counters::MonitorCounters,
    handle::{CloseError, IngestError, MonitorHandle, PendingClose},
    queue::{MAX_QUEUED_BATCHES, MAX_QUEUED_BYTES},
};
use self::{
    queue::{BYTES_PER_PERMIT, MAX_QUEUED_CLOSE_REQUESTS},
    worker::MonitorTask,
};
use crate::{
    lineage::SharedLineageState, origins::SharedOrigins, permits::PermitPool, remote_write::MetricTypes,
    telemetry_log::TelemetryLog,
};
use quorate_monitor::Monitor;
use quorate_types::{Millis, UnixMillis};

/// The number of relay heartbeats requested per window, subject to a minimum and a maximum interval. Several
/// heartbeats arrive between the end of a window and its report, so losing one is harmless.
const HEARTBEATS_PER_WINDOW: u64 = 20;
const MIN_HEARTBEAT_INTERVAL_MS: u64 = 20;
const MAX_HEARTBEAT_INTERVAL_MS: u64 = 500;

/// Starts the task that owns a monitor. `clock` is used to reject samples that are too far in the future.
#[must_use]
pub fn spawn(monitor: Monitor, clock: fn() -> UnixMillis) -> (MonitorHandle, JoinHandle<()>) {
    spawn_with_lineage(monitor, SharedLineageState::default(), clock)
}

/// Starts the task like [`spawn`], with existing lineage state.
#[must_use]
pub fn spawn_with_lineage(
    monitor: Monitor,
    lineage: SharedLineageState,
    clock: fn() -> UnixMillis,
) -> (MonitorHandle, JoinHandle<()>) {
    spawn_resumed(monitor, lineage, SharedOrigins::default(), clock)
}

/// Starts the task like [`spawn`], with the lineage state and source origins from an earlier monitor or
/// process.
#[must_use]
pub fn spawn_resumed(
    monitor: Monitor,
    lineage: SharedLineageState,
    origins: SharedOrigins,
    clock: fn() -> UnixMillis,
) -> (MonitorHandle, JoinHandle<()>) {
    let (handle, task) = create_shared_task(monitor, lineage, origins, clock);
    (handle, tokio::spawn(task.run()))
}

/// Starts the monitor task, which writes its requests to `log`, and returns its handle. The task only queues
/// requests until [`MonitorHandle::replay_log`] is called.
#[doc(hidden)]
#[must_use]
pub fn spawn_with_log(
    monitor: Monitor,
    lineage: SharedLineageState,
    origins: SharedOrigins,
    log: TelemetryLog,
    clock: fn() -> UnixMillis,
) -> MonitorHandle {
    let (handle, task) = create_shared_task(monitor, lineage, origins, clock);
    tokio::spawn(task.run_after_replay(log, &handle));
    handle
}

/// Creates the monitor task and its handle with the given lineage state and origins, without starting the
/// task.
fn create_shared_task(
    monitor: Monitor,
    lineage: SharedLineageState,
    origins: SharedOrigins,
    clock: fn() -> UnixMillis,
) -> (MonitorHandle, MonitorTask) {
    let (mut handle, mut task) = create_task(monitor, clock);
    handle.origins = origins.clone();
    task.origins = origins;
    lineage.set_rules(handle.rules);
    handle.lineage = lineage.clone();
    task.lineage = lineage;
    (handle, task)
}

/// Creates the monitor task and its handle, without starting the task.
pub(crate) fn create_task(monitor: Monitor, clock: fn() -> UnixMillis) -> (MonitorHandle, MonitorTask) {
    // Permits limit the number of batches, and the channel is larger than that limit, so it is never full
    // when a batch is sent.
    let (sender, messages) = mpsc::channel(2 * MAX_QUEUED_BATCHES + MAX_QUEUED_CLOSE_REQUESTS);
    let handle = MonitorHandle {
        rules: monitor.rules(),
        messages: sender,
        batches: PermitPool::new(MAX_QUEUED_BATCHES),
        memory: PermitPool::new(MAX_QUEUED_BYTES / BYTES_PER_PERMIT),
        counters: Arc::default(),
        dropped: Arc::default(),
        origins: SharedOrigins::default(),
        type_hints: watch::Sender::default(),
        lineage: SharedLineageState::default(),
        heartbeat: Millis::new(
            (monitor.window_length().as_millis() / HEARTBEATS_PER_WINDOW)
                .clamp(MIN_HEARTBEAT_INTERVAL_MS, MAX_HEARTBEAT_INTERVAL_MS),
        ),
        named_sources: watch::Sender::default(),
        selection: watch::Sender::default(),
        lookback: watch::Sender::default(),
        renamed: watch::Sender::default(),
        policy_reads: watch::Sender::default(),
        metric_types: MetricTypes::default(),
        start: watch::Sender::default(),
        clock,
    };
    let task = MonitorTask {
        monitor,
        clock,
        messages,
        counters: Arc::clone(&handle.counters),
        dropped: Arc::clone(&handle.dropped),
        origins: handle.origins.clone(),
        lineage: handle.lineage.clone(),
        named_sources: handle.named_sources.subscribe(),
        selection: handle.selection.subscribe(),
        lookback: handle.lookback.subscribe(),
        renamed: handle.renamed.subscribe(),
        policy_reads: handle.policy_reads.subscribe(),
        telemetry_log: None,
        log_state: BTreeMap::new(),
    };
    (handle, task)
}

#[cfg(test)]
mod tests;
