//! Holds a replica's newest list of problems for the API and the metrics.
//!
//! Invariant: a list that the control task has stopped updating is served with a problem that says so.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_api::{
    status::{StatusSnapshot, infer_problems},
    watcher::ReportedIncident,
};
use quorate_explain::problems::{Problem, ProblemKind, Severity, Subject};
use quorate_runtime::clock::{Stopwatch, steady_clock};
use quorate_types::Millis;

/// The age from which a list shows that the control task hangs, for example on a disk. It is renewed every second.
const MAX_AGE: Millis = Millis::from_secs(120);

/// How long after a scrape the metrics count as watched. Prometheus drops a series that is scraped less often.
const SCRAPE_LIFETIME: Millis = Millis::from_secs(300);

#[derive(Clone, Debug, Default)]
pub(crate) struct SharedProblems(Arc<Mutex<Published>>);

#[derive(Debug, Default)]
struct Published {
    /// The newest list with its age, once there is one.
    list: Option<(Vec<Problem>, Stopwatch)>,
    /// Those of the watcher beside this replica. Only the metrics show them.
    incidents: Vec<ReportedIncident>,
    has_destinations: bool,
    last_scrape: Option<Stopwatch>,
}

impl SharedProblems {
    pub(crate) fn publish(&self, problems: Vec<Problem>) {
        self.lock().list = Some((problems, Stopwatch::start()));
    }

    pub(crate) fn publish_incidents(&self, incidents: &[ReportedIncident]) {
        self.lock().incidents = incidents.to_vec();
    }

    pub(crate) fn incidents(&self) -> Vec<ReportedIncident> {
        self.lock().incidents.clone()
    }

    pub(crate) fn set_has_destinations(&self, has_destinations: bool) {
        self.lock().has_destinations = has_destinations;
    }

    pub(crate) fn record_scrape(&self) {
        self.lock().last_scrape = Some(Stopwatch::start());
    }

    /// Returns whether a page could reach anyone.
    pub(crate) fn can_page(&self) -> bool {
        let published = self.lock();
        published.has_destinations
            || published.last_scrape.is_some_and(|scrape| scrape.elapsed() <= SCRAPE_LIFETIME)
    }

    fn lock(&self) -> MutexGuard<'_, Published> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the newest list of problems. Until there is one, they are inferred from `status`. If the list
    /// is older than `MAX_AGE`, it gets a page about the hung control task, which replaces any other stall.
    pub(crate) fn current(&self, status: &StatusSnapshot) -> Vec<Problem> {
        let newest = self.lock().list.clone();
        let Some((mut problems, published)) = newest else { return infer_problems(status) };
        // The control task renews the list every second, so an old list means that the task hangs.
        if published.elapsed() > MAX_AGE {
            let mut hung =
                Problem::new(ProblemKind::Stalled, Subject::Cluster, "the replica's control task hangs");
            hung.severity = Severity::Page;
            hung.since_ms = Some(steady_clock().minus(published.elapsed()));
            problems.retain(|problem| problem.kind != ProblemKind::Stalled);
            problems.insert(0, hung);
        }
        problems
    }
}
