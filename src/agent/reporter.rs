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

/// Sends state reports until the future is dropped.
pub(crate) async fn report_states(common: &AgentContext) -> ! {
    let observations = &common.observations;
    let period = || Duration::from_millis(common.observation_interval(&common.view.borrow()).as_millis());
    let mut all_due = Instant::now();
    loop {
        drop(tokio::time::timeout_at(all_due, observations.changed.notified()).await);
        // Wait briefly to batch changes, which often arrive together.
        tokio::time::sleep(MIN_POLL_INTERVAL).await;
        let mut targets = std::mem::take(&mut observations.lock().unsent);
        let has_unsent_error = std::mem::take(&mut observations.lock().has_unsent_error);
        if has_unsent_error || Instant::now() >= all_due {
            send_errors(common);
        }
        if Instant::now() >= all_due {
            all_due = Instant::now() + period();
            targets = observations.lock().all.keys().cloned().collect();
        }
        let mut is_accepted = true;
        for batch in Vec::from_iter(targets).chunks(MAX_REPORTED_TARGETS) {
            let Some(news_by_replica) = send_observations(common, batch).await else {
                is_accepted = false;
                continue;
            };
            // A replica submits a report to consensus only if every entry is new to it.
            for news in news_by_replica {
                is_accepted &= send_observations(common, &news).await.is_some();
            }
        }
        if !is_accepted {
            all_due = all_due.min(Instant::now() + REPORT_RETRY_DELAY);
        }
    }
}

/// Sends the errors that still apply, those of changes first. A lost report is made up for by the next one.
fn send_errors(common: &AgentContext) {
    let cluster = common.view.borrow().roots.newest_root().committee().cluster();
    let newest = common.observations.lock();
    let of_step = |wanted| newest.errors.iter().filter(move |(_, (step, _))| *step == wanted);
    let errors = of_step(FailedStep::Change).chain(of_step(FailedStep::Read)).take(MAX_SENT_ERRORS);
    let errors = Vec::from_iter(errors.map(|(target, (_, error))| (target.clone(), error.clone())));
    drop(newest);
    for batch in errors.chunks(MAX_REPORTED_ERRORS) {
        let report =
            EngineErrorReport { v: 1, cluster, at: wall_clock(), errors: batch.iter().cloned().collect() };
        common.replicas.send_engine_errors(&report.sign(&common.key));
    }
}

/// Sends the latest observed states of these targets to the replicas. Each replica responds with the targets
/// whose state is new to it. Returns those lists without duplicates, or `None` if too few replicas accepted
/// the report.
async fn send_observations(common: &AgentContext, targets: &[TargetId]) -> Option<BTreeSet<Vec<TargetId>>> {
    let cluster = common.view.borrow().roots.newest_root().committee().cluster();
    let newest = |target: &TargetId| Some((target.clone(), *common.observations.lock().all.get(target)?));
    let report =
        StateReport { v: 1, cluster, at: wall_clock(), targets: targets.iter().filter_map(newest).collect() };
    if report.targets.is_empty() {
        return Some(BTreeSet::new());
    }
    let lists = common.replicas.send_state_report(&report.sign(&common.key)).await?;
    let known = |news: BTreeSet<TargetId>| {
        news.into_iter().filter(|target| report.targets.contains_key(target)).collect()
    };
    Some(lists.into_iter().map(known).collect())
}
