//! Prints an agent's events and records them in its traces.
//!
//! JSON output has every event. Human-readable output has one line for all targets that become idle for the
//! same reason at about the same time.

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::mpsc;

use crate::{
    Failure,
    output::{CliOutput, OutputFormat},
    services::brief,
};
use quorate_agent::{AgentEvent, AgentTrace, TargetEvent};
use quorate_runtime::clock::wall_clock;
use quorate_types::TargetId;

/// How long events about targets that became idle are batched before they are printed as one line.
const IDLE_BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Prints and traces each event until the agent stops. In human-readable output, "idle" events are collected
/// in `idle_batch` with their reasons and printed together, so that a large fleet does not flood the
/// terminal. If `is_brief` is set, routine events are only traced.
pub(super) async fn print_agent_events(
    mut events: mpsc::Receiver<impl Into<TargetEvent>>,
    output: CliOutput,
    trace: AgentTrace,
    is_brief: bool,
) -> Result<(), Failure> {
    let started = tokio::time::Instant::now();
    let mut traces: BTreeMap<Option<TargetId>, AgentTrace> = BTreeMap::new();
    let mut idle_batch: BTreeMap<TargetId, String> = BTreeMap::new();
    let mut batch_timer = tokio::time::interval(IDLE_BATCH_INTERVAL);
    loop {
        let reported: TargetEvent = tokio::select! {
            reported = events.recv() => match reported {
                Some(reported) => reported.into(),
                None => return print_idle_targets(&mut idle_batch, output),
            },
            _ = batch_timer.tick(), if !idle_batch.is_empty() => {
                print_idle_targets(&mut idle_batch, output)?;
                continue;
            }
        };

        record_in_trace(&mut traces, &trace, &reported);
        if is_brief && brief::is_routine_for_agent(&reported.event, started.elapsed()) {
            continue;
        }

        if output.format() == OutputFormat::Human
            && let Some(target) = &reported.target
        {
            // The interval starts with the first event of a batch.
            if idle_batch.is_empty() {
                batch_timer.reset();
            }
            if let AgentEvent::Idle { why } = reported.event {
                idle_batch.insert(target.clone(), why);
                continue;
            }
            // This newer event makes the target's batched idle line obsolete.
            idle_batch.remove(target);
        }
        output.timestamped_event(&reported)?;
    }
}

/// Records the event in its target's trace, which starts as a copy of `template`. A target keeps its trace
/// only while it has a plan in progress.
fn record_in_trace(
    traces: &mut BTreeMap<Option<TargetId>, AgentTrace>,
    template: &AgentTrace,
    event: &TargetEvent,
) {
    let mut trace = traces.remove(&event.target).unwrap_or_else(|| template.clone());
    trace.record_event(event, wall_clock());
    if trace.has_active_plan() {
        traces.insert(event.target.clone(), trace);
    }
}

/// Empties the batch, and prints one line for each reason, with the first target and a count of the others.
fn print_idle_targets(idle: &mut BTreeMap<TargetId, String>, output: CliOutput) -> Result<(), Failure> {
    let mut by_reason: BTreeMap<String, (TargetId, usize)> = BTreeMap::new();
    for (target, why) in std::mem::take(idle) {
        let (_first, count) = by_reason.entry(why).or_insert((target, 0));
        *count += 1;
    }
    for (why, (first, count)) in by_reason {
        let others = if count == 1 { String::new() } else { format!(" and {} more", count - 1) };
        output.timestamped_event(&format!("{first}{others}: {why}"))?;
    }
    Ok(())
}
