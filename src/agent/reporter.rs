//! Sends the workers' observations to the replicas as state reports.
//!
//! It sends a change at once, and everything regularly. That shows which targets have a live agent, and repairs whatever the cluster has
//! missed, so nothing needs to be stored or retried.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{sync::Notify, time::Instant};

use crate::common::{Common, REST};
use quorate_documents::state_report::{Found, MAX_REPORTED_TARGETS, Observation, StateReport};
use quorate_runtime::clock::wall_clock;
use quorate_types::TargetId;

/// How soon everything is sent again after too few replicas took a report.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// The newest observation of each target that the agent could act on.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    newest: Mutex<Newest>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Newest {
    all: BTreeMap<TargetId, Observation>,
    unsent: BTreeSet<TargetId>,
}

impl Observations {
    pub(crate) fn record(&self, target: &TargetId, observation: Observation) {
        let mut newest = self.lock();
        let before = newest.all.insert(target.clone(), observation);
        let is_same =
            |before: Observation| (before.seq, before.found) == (observation.seq, observation.found);
        // After a plan, its receipt has the news.
        if before.is_none_or(|before| !is_same(before) && observation.found != Found::Served) {
            newest.unsent.insert(target.clone());
            self.changed.notify_one();
        }
    }

    /// Stops reporting a target, so that the agent no longer counts as alive for it.
    pub(crate) fn forget(&self, target: &TargetId) {
        self.lock().all.remove(target);
    }

    fn lock(&self) -> MutexGuard<'_, Newest> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends reports until it is dropped.
pub(crate) async fn report_states(common: &Common) -> ! {
    let observations = &common.observations;
    let period = || Duration::from_millis(common.observe_every(&common.view.borrow()).as_millis());
    let mut all_due = Instant::now();
    loop {
        drop(tokio::time::timeout_at(all_due, observations.changed.notified()).await);
        // Changes often come together.
        tokio::time::sleep(REST).await;
        let mut targets = std::mem::take(&mut observations.lock().unsent);
        if Instant::now() >= all_due {
            all_due = Instant::now() + period();
            targets = observations.lock().all.keys().cloned().collect();
        }
        let mut is_taken = true;
        for batch in Vec::from_iter(targets).chunks(MAX_REPORTED_TARGETS) {
            let lists = send(common, batch).await;
            is_taken &= lists.is_some();
            for news in lists.into_iter().flatten() {
                is_taken &= send(common, &news).await.is_some();
            }
        }
        if !is_taken {
            all_due = all_due.min(Instant::now() + RETRY_AFTER);
        }
    }
}

/// Sends the newest observations of these targets. Returns the replicas' different lists of news, or `None` if too few took the report.
async fn send(common: &Common, targets: &[TargetId]) -> Option<BTreeSet<Vec<TargetId>>> {
    let cluster = common.view.borrow().roots.newest().committee().cluster();
    let newest = |target: &TargetId| Some((target.clone(), *common.observations.lock().all.get(target)?));
    let report =
        StateReport { v: 1, cluster, at: wall_clock(), targets: targets.iter().filter_map(newest).collect() };
    if report.targets.is_empty() {
        return Some(BTreeSet::new());
    }
    let lists = common.replicas.send_state_report(&report.sign(&common.key)).await?;
    let known =
        |news: BTreeSet<TargetId>| news.into_iter().filter(|it| report.targets.contains_key(it)).collect();
    Some(lists.into_iter().map(known).collect())
}
