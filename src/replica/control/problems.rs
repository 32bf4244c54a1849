//! Keeps the replica's list of problems up to date, and passes the start and the end of each page to chat and to the
//! history.
//!
//! Invariant: its state outlives epochs, so a new epoch neither repeats a page nor restarts its delay.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::{names_file::NamesFile, reviews::ReviewSchedule};
use crate::{observability::webhook::WebhookQueue, status::problems::SharedProblems};
use quorate_api::status::{NotReadyReason, ServiceLevel, StatusSnapshot};
use quorate_explain::{
    HistoryEntry,
    problems::{Moment, Problem, ProblemKey, ProblemWatch, Severity},
};
use quorate_runtime::clock::{Stopwatch, steady_clock};
use quorate_types::{Millis, SourceId};

/// How often the list is renewed while nothing urgent changes. Renewing it visits every target.
const RENEWAL_INTERVAL: Millis = Millis::from_secs(1);
/// The number of history entries that may wait for the next block: a start and an end for each policy of a large fleet.
const MAX_WAITING_ENTRIES: usize = 16_384;

/// The handle to the state, which only the control task of the current epoch uses.
#[derive(Clone, Debug)]
pub(crate) struct ProblemHandle(Arc<Mutex<ProblemState>>);

#[derive(Debug)]
pub(super) struct ProblemState {
    pub(super) watch: ProblemWatch,
    /// The sources that export periodically, so that one that does not return after a restart is missed.
    sources_file: NamesFile,
    pages_file: NamesFile,
    blind_file: NamesFile,
    stopwatch: Stopwatch,
    shared: SharedProblems,
    pub(super) reviews: ReviewSchedule,
    /// When the list was last renewed, and the urgent facts at that time.
    renewed: Option<(Millis, UrgentFacts)>,
    paging: BTreeMap<ProblemKey, Problem>,
    /// The history entries that wait for the next block.
    pub(super) entries: Vec<HistoryEntry>,
}

/// The reasons for not being ready, the state of each link, and the number of alarms and proofs.
type UrgentFacts = (Vec<NotReadyReason>, Vec<(bool, bool)>, usize);

impl ProblemHandle {
    pub(crate) fn new(page_after: Millis, data_dir: &Path, shared: SharedProblems) -> Self {
        let sources_file = NamesFile::read(data_dir.join("steady-sources"));
        let pages_file = NamesFile::read(data_dir.join("unconfirmed-pages"));
        let blind_file = NamesFile::read(data_dir.join("blind-pages"));
        let steady_sources = sources_file.names().filter_map(|name| SourceId::new(name).ok()).collect();
        let now = Moment { wall: steady_clock(), elapsed: Millis::ZERO };
        let mut watch = ProblemWatch::new(page_after, steady_sources, now);
        watch.restore_pages(pages_file.names(), blind_file.names());
        Self(Arc::new(Mutex::new(ProblemState {
            watch,
            sources_file,
            pages_file,
            blind_file,
            stopwatch: Stopwatch::start(),
            shared,
            reviews: ReviewSchedule::default(),
            renewed: None,
            paging: BTreeMap::new(),
            entries: Vec::new(),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ProblemState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProblemState {
    pub(super) fn now(&self) -> Moment {
        Moment { wall: steady_clock(), elapsed: self.stopwatch.elapsed() }
    }

    /// Returns whether the list must be renewed now, and if so assumes that it will be.
    pub(super) fn start_renewal(&mut self, status: &StatusSnapshot) -> bool {
        let urgent = (
            status.not_ready.iter().map(|not_ready| not_ready.reason).collect(),
            status.peers.iter().map(|peer| (peer.connected, peer.not_voting)).collect(),
            status.alarms.len() + status.evidence.len(),
        );
        let now = self.stopwatch.elapsed();
        let is_current =
            |(at, facts): &(Millis, UrgentFacts)| now < at.plus(RENEWAL_INTERVAL) && *facts == urgent;
        let is_due = self.reviews.is_due(now) || !self.renewed.as_ref().is_some_and(is_current);
        if is_due {
            self.renewed = Some((now, urgent));
        }
        is_due
    }

    pub(super) fn add_entries(&mut self, entries: Vec<HistoryEntry>) {
        let capacity = MAX_WAITING_ENTRIES - self.entries.len();
        self.entries.extend(entries.into_iter().take(capacity));
    }

    pub(super) fn publish(&mut self, problems: Vec<Problem>, webhook: Option<&WebhookQueue>) {
        let pages = problems.iter().filter(|problem| problem.severity == Severity::Page);
        let mut ended =
            std::mem::replace(&mut self.paging, pages.map(|page| (page.key(), page.clone())).collect());
        let started = Vec::from_iter(
            self.paging.iter().filter(|(key, _)| ended.remove(key).is_none()).map(|(_, page)| page),
        );
        if let Some(webhook) = webhook {
            webhook.notify_pages(&started, &ended, &problems);
        }
        // An outage has an entry of its own, and other replicas could not confirm a local problem.
        let changes =
            started.iter().map(|page| (*page, true)).chain(ended.values().map(|page| (page, false)));
        let recorded =
            changes.filter(|(page, _)| page.level() != ServiceLevel::Holding && !page.kind.is_local());
        let entries =
            Vec::from_iter(recorded.map(|(page, has_started)| HistoryEntry::for_page(page, has_started)));
        self.add_entries(entries);
        self.shared.publish(problems);
        self.sources_file.save(self.watch.inputs().steady_sources().map(SourceId::as_str));
        self.pages_file.save(self.watch.unconfirmed_pages());
        self.blind_file.save(self.watch.blind_pages());
    }
}
