//! Sends the target states that the workers observe to the replicas as state reports, and the errors of their
//! engines.
//!
//! A change is sent immediately, and all observations are sent periodically. The periodic report shows which
//! targets have a live agent and makes up for any report that the cluster missed, so reports need not be
//! persisted or retried individually.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use crate::{
    context::{AgentContext, MIN_POLL_INTERVAL},
    observations::FailedStep,
};
use quorate_documents::{
    engine_errors::{EngineErrorReport, MAX_REPORTED_ERRORS},
    state_report::{MAX_REPORTED_TARGETS, StateReport},
};
use quorate_runtime::clock::wall_clock;
use quorate_types::TargetId;

/// The delay before the agent resends all observed target states, after too few replicas accepted a state
/// report.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(3);

/// The number of errors that are reported at a time. An engine's outage fails thousands of targets in the same way.
const MAX_SENT_ERRORS: usize = 8 * MAX_REPORTED_ERRORS;

/// Reports the targets' states and errors to the replicas, until the future is dropped. Changes are sent at
/// once, and a full report is sent periodically.
pub(crate) async fn report_states(context: &AgentContext) -> ! {
    let observations = &context.observations;
    let period = || Duration::from_millis(context.observation_interval(&context.view.borrow()).as_millis());
    let mut full_report_at = Instant::now();
    loop {
        // Wait for a change, or until the next full report is due.
        drop(tokio::time::timeout_at(full_report_at, observations.changed.notified()).await);
        // Wait briefly to batch changes, which often arrive together.
        tokio::time::sleep(MIN_POLL_INTERVAL).await;
        let mut targets = std::mem::take(&mut observations.lock().unsent);
        let has_unsent_error = std::mem::take(&mut observations.lock().has_unsent_error);
        if has_unsent_error || Instant::now() >= full_report_at {
            send_errors(context);
        }
        if Instant::now() >= full_report_at {
            full_report_at = Instant::now() + period();
            targets = observations.lock().all.keys().cloned().collect();
        }

        let is_accepted = send_in_batches(context, &Vec::from_iter(targets)).await;
        // Single reports are not retried. An early full report makes up for them.
        if !is_accepted {
            full_report_at = full_report_at.min(Instant::now() + REPORT_RETRY_DELAY);
        }
    }
}

/// Reports the states of `targets`, and returns whether enough replicas accepted every report.
async fn send_in_batches(context: &AgentContext, targets: &[TargetId]) -> bool {
    let mut is_accepted = true;
    for batch in targets.chunks(MAX_REPORTED_TARGETS) {
        let Some(new_targets_by_replica) = send_observations(context, batch).await else {
            is_accepted = false;
            continue;
        };
        // A replica submits a report to consensus only if every entry is new to it, so each replica's list of
        // new targets becomes a report of its own, which again goes to all replicas.
        for new_targets in new_targets_by_replica {
            is_accepted &= send_observations(context, &new_targets).await.is_some();
        }
    }
    is_accepted
}

/// Sends the engine errors that still apply to the replicas, up to a limit. Failed changes come before failed
/// reads. It does not wait or retry, because the next report repeats the errors.
fn send_errors(context: &AgentContext) {
    let cluster = context.view.borrow().roots.newest_root().committee().cluster();
    let observations = context.observations.lock();
    let mut errors = Vec::new();
    for wanted_step in [FailedStep::Change, FailedStep::Read] {
        for (target, (step, error)) in &observations.errors {
            if *step == wanted_step && errors.len() < MAX_SENT_ERRORS {
                errors.push((target.clone(), error.clone()));
            }
        }
    }
    drop(observations);
    for batch in errors.chunks(MAX_REPORTED_ERRORS) {
        let report =
            EngineErrorReport { v: 1, cluster, at: wall_clock(), errors: batch.iter().cloned().collect() };
        context.replicas.send_engine_errors(&report.sign(&context.key));
    }
}

/// Sends the latest observed states of these targets to the replicas. Each replica responds with the targets
/// whose state is new to it. Returns those lists without duplicates, or `None` if too few replicas accepted
/// the report.
async fn send_observations(context: &AgentContext, targets: &[TargetId]) -> Option<BTreeSet<Vec<TargetId>>> {
    let cluster = context.view.borrow().roots.newest_root().committee().cluster();
    let latest_observation =
        |target: &TargetId| Some((target.clone(), *context.observations.lock().all.get(target)?));
    let report = StateReport {
        v: 1,
        cluster,
        at: wall_clock(),
        targets: targets.iter().filter_map(latest_observation).collect(),
    };
    if report.targets.is_empty() {
        return Some(BTreeSet::new());
    }
    let lists = context.replicas.send_state_report(&report.sign(&context.key)).await?;
    // A faulty replica could name targets that were not in the report.
    let only_reported = |new_targets: BTreeSet<TargetId>| {
        new_targets.into_iter().filter(|target| report.targets.contains_key(target)).collect()
    };
    Some(lists.into_iter().map(only_reported).collect())
}
