//! Keeps the replica's list of problems up to date, and passes its pages to delivery and to the history.
//!
//! Invariant: its state outlives epochs and restarts, so neither repeats a page nor restarts its delay.

use serde::{Deserialize, Serialize};
use serde_json::value::to_raw_value;
use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::{own_watcher::WatcherFollower, reviews::ReviewSchedule};
use crate::{PollFailureFile, observability::chat_events, status::problems::SharedProblems};
use quorate_api::status::{NotReadyReason, ServiceLevel, StatusSnapshot};
use quorate_config::OnCallSettings;
use quorate_documents::{engine_errors::EngineError, genesis::Genesis};
use quorate_execute::dropped_plan::is_dropped_plan;
use quorate_explain::{
    HistoryEntry, HistoryKind,
    problems::{
        Fault, Incidents, Moment, PagingMemory, Problem, ProblemKey, ProblemKind, ProblemWatch, Severity,
        Subject, service_level,
    },
    text::{escape_line, format_date},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_pager::{Assessment, PageLinks, Pager, Sender, StateFile, host_name};
use quorate_runtime::clock::{Stopwatch, steady_clock};
use quorate_types::{Digest, KeyId, Millis, ReplicaIndex, TargetId, UnixMillis};

/// How often the list is renewed while nothing urgent changes. Renewing it visits every target.
const RENEWAL_INTERVAL: Millis = Millis::from_secs(1);
/// The number of history entries that may wait for the next block: a start and an end for each policy of a large fleet.
const MAX_WAITING_ENTRIES: usize = 16_384;

/// The handle to the state, which only the control task of the current epoch uses.
#[derive(Clone, Debug)]
pub(crate) struct ProblemHandle(Arc<Mutex<ProblemState>>);

/// The replica that sends the pages.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) cluster: Digest,
    pub(crate) me: ReplicaIndex,
    /// The keys of pages have this instead of the index, which changes when an earlier replica is removed.
    pub(crate) key: KeyId,
}

impl Identity {
    /// Returns the ID and the name under which this replica sends pages.
    fn to_sender(self) -> Sender {
        let Self { cluster, me, key } = self;
        let cluster = format!("{:.8}", cluster.to_string());
        let host = host_name().map_or_else(String::new, |host| format!(" on {host}"));
        Sender {
            id: format!("quorate/{cluster}/{:.8}", key.to_string()),
            name: format!("server {me}{host}, in cluster {cluster}"),
        }
    }
}

#[derive(Debug)]
pub(super) struct ProblemState {
    pub(super) watch: ProblemWatch,
    pub(super) poll_failure: PollFailureFile,
    pub(super) follower: WatcherFollower,
    pager: Pager,
    settings: OnCallSettings,
    stopwatch: Stopwatch,
    shared: SharedProblems,
    pub(super) reviews: ReviewSchedule,
    /// When the list was last renewed, and the urgent facts at that time.
    renewed: Option<(Millis, UrgentFacts)>,
    open_pages: BTreeMap<ProblemKey, Problem>,
    /// The history entries that wait for the next block.
    pub(super) entries: Vec<HistoryEntry>,
}

/// The parts of the status whose change renews the list of problems at once.
#[derive(Debug, PartialEq, Eq)]
struct UrgentFacts {
    not_ready_reasons: Vec<NotReadyReason>,
    /// For each peer, whether it is connected and whether it has stopped voting.
    peer_states: Vec<(bool, bool)>,
    alarm_and_evidence_count: usize,
}

impl ProblemHandle {
    /// Restores the open pages and timers from `data_dir`, and starts the pager, which delivers pages.
    pub(crate) fn start(
        settings: OnCallSettings,
        identity: Identity,
        data_dir: &Path,
        shared: SharedProblems,
    ) -> Self {
        let now = Moment { wall: steady_clock(), elapsed: Millis::ZERO };
        let mut state_file = StateFile::read(data_dir);
        state_file.set_identity(&identity);
        let saved = load_paging_memory(&state_file, data_dir, now.wall);
        let open_pages = saved.paging_problems().map(|page| (page.key(), page.clone())).collect();
        // `watch` decides when this replica's problems page.
        let mut watch = ProblemWatch::new(&identity.me.to_string(), settings.page_after, saved, now);
        let sender = identity.to_sender();
        // `follower` tracks the pages of the pipeline watcher, a separate process, so that one cause pages once.
        let mut follower = WatcherFollower::new(data_dir, watch.memory(), now.wall);

        // There is no replicated state and no list of problems yet, so this has only the stored pages.
        let first_assessment = assess(&mut watch, &mut follower, &[], None, &settings.links, now);
        let pager = Pager::start(settings.delivery.clone(), sender, state_file, first_assessment);
        shared.set_has_destinations(pager.has_destinations());
        Self(Arc::new(Mutex::new(ProblemState {
            watch,
            poll_failure: PollFailureFile::new(data_dir),
            follower,
            pager,
            settings,
            stopwatch: Stopwatch::start(),
            shared,
            reviews: ReviewSchedule::default(),
            renewed: None,
            open_pages,
            entries: Vec::new(),
        })))
    }

    pub(crate) fn pager(&self) -> Pager {
        self.lock().pager.clone()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ProblemState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProblemState {
    pub(super) fn now(&self) -> Moment {
        Moment { wall: steady_clock(), elapsed: self.stopwatch.elapsed() }
    }

    /// Returns whether the list of problems must be renewed now, and if so records the renewal. That is the
    /// case if the list is old, an urgent fact has changed, or a review of the policies is due.
    pub(super) fn start_renewal(&mut self, status: &StatusSnapshot) -> bool {
        let urgent_facts = UrgentFacts {
            not_ready_reasons: status.not_ready.iter().map(|not_ready| not_ready.reason).collect(),
            peer_states: status.peers.iter().map(|peer| (peer.connected, peer.not_voting)).collect(),
            alarm_and_evidence_count: status.alarms.len() + status.evidence.len(),
        };
        let now = self.stopwatch.elapsed();
        let is_current = self
            .renewed
            .as_ref()
            .is_some_and(|(at, facts)| now < at.plus(RENEWAL_INTERVAL) && *facts == urgent_facts);
        let is_due = self.reviews.is_due(now) || !is_current;
        if is_due {
            self.renewed = Some((now, urgent_facts));
        }
        is_due
    }

    pub(super) fn add_entries(&mut self, entries: Vec<HistoryEntry>) {
        let capacity = MAX_WAITING_ENTRIES - self.entries.len();
        self.entries.extend(entries.into_iter().take(capacity));
    }

    /// Posts those of a block's history entries to chat that are recent, and of a kind that people should
    /// see. Shadow plans are posted only if the settings ask for them.
    pub(super) fn post_entries(&self, entries: &[HistoryEntry], genesis: &Genesis) {
        let is_wanted = |entry: &&HistoryEntry| {
            self.settings.webhook_shadow_plans || entry.kind != HistoryKind::ShadowPlan
        };
        for entry in entries.iter().filter(is_wanted) {
            if let Some(event) = chat_events::for_entry(entry, genesis, steady_clock()) {
                self.pager.push_event(&event);
            }
        }
    }

    pub(super) fn post_engine_error(&self, target: &TargetId, error: &EngineError, genesis: &Genesis) {
        let text = (!self.settings.delivery.omits_error_text()).then_some(&*error.text);
        let mut event = chat_events::for_engine_error(target, text, genesis, steady_clock());
        if is_dropped_plan(error) {
            event.title = "Plan dropped";
        }
        self.pager.push_event(&event);
    }

    /// Returns a note for each silence, so that every view of the problems shows it.
    pub(super) fn silence_faults(&self, replica: &str) -> impl Iterator<Item = Fault> {
        self.pager.silences().into_iter().map(move |silence| {
            let name = if silence.name == "*" { "everything" } else { &silence.name };
            let cause = format!(
                "{name} is silenced until {} (reason given: {:?})",
                format_date(silence.until),
                silence.reason
            );
            Fault::new(ProblemKind::Silenced, Subject::Replica(replica.to_owned()), escape_line(&cause))
        })
    }

    /// Sends the list of problems to the pager and the API, and adds a history entry for each page that has
    /// started or ended.
    pub(super) fn publish(&mut self, problems: Vec<Problem>, state: &ReplicatedState) {
        let now = self.now();
        let links = &self.settings.links;
        self.pager.publish(assess(&mut self.watch, &mut self.follower, &problems, Some(state), links, now));
        self.shared.publish_incidents(self.follower.incidents(now.wall));

        let pages = problems.iter().filter(|problem| problem.severity == Severity::Page);
        let current: BTreeMap<_, _> = pages.map(|page| (page.key(), page.clone())).collect();
        let entries = entries_for_changed_pages(&self.open_pages, &current);
        self.open_pages = current;
        self.add_entries(entries);
        self.shared.publish(problems);
    }
}

/// Returns the open pages and timers that an earlier process has saved in `file`.
fn load_paging_memory(file: &StateFile, data_dir: &Path, now: UnixMillis) -> PagingMemory {
    match file.sender_state::<PagingMemory>() {
        // The file comes from a backup, so its pages must be confirmed again.
        Some(memory) if file.is_restored() => memory.restored(),
        Some(memory) => memory,
        // Without saved state, import the lists of names that an earlier release may have left.
        None => {
            let read_and_remove = |name: &str| {
                let text = fs::read_to_string(data_dir.join(name)).unwrap_or_default();
                // Remove the list, because it would be out of date if it were ever read again.
                drop(fs::remove_file(data_dir.join(name)));
                text
            };
            PagingMemory::from_name_lists(read_and_remove, now)
        }
    }
}

/// Groups the problems into incidents for the pager, without those that the pipeline watcher's pages cover.
/// `watch` decides when this replica's problems page, and `follower` tracks the watcher's pages. Both are
/// updated.
fn assess(
    watch: &mut ProblemWatch,
    follower: &mut WatcherFollower,
    problems: &[Problem],
    state: Option<&ReplicatedState>,
    links: &PageLinks,
    now: Moment,
) -> Assessment {
    watch.set_has_watcher(follower.has_watcher());
    let mut incidents = watch.incidents(problems, state, now);
    follower.remove_covered_incidents(&mut incidents, state.map(ReplicatedState::genesis), now);
    watch.set_joined_pages(follower.joined_keys());
    let Incidents { open: mut incidents, endings } = incidents;
    for incident in &mut incidents {
        incident.message.link = links.find(&incident.subjects);
    }
    // The pager saves this state to disk, so it is passed on only if it has changed.
    let changed_memory = if watch.take_memory_change() { to_raw_value(watch.memory()).ok() } else { None };
    Assessment {
        incidents,
        endings,
        state: changed_memory,
        is_working: watch.is_watching(now) && service_level(problems) != ServiceLevel::Holding,
        is_other_sender_failing: follower.is_delivery_failing(),
    }
}

/// Returns a history entry for each page that has started or ended between `previous` and `current`, except
/// for outages and for problems that only this replica can observe.
fn entries_for_changed_pages(
    previous: &BTreeMap<ProblemKey, Problem>,
    current: &BTreeMap<ProblemKey, Problem>,
) -> Vec<HistoryEntry> {
    // Two kinds of page stay out of the history: an outage (the level `Holding`), which has its own
    // entry, and a local problem, which other replicas could not confirm.
    let is_recorded = |page: &Problem| page.level() != ServiceLevel::Holding && !page.kind.is_local();
    let mut entries = Vec::new();
    for (key, page) in current {
        if !previous.contains_key(key) && is_recorded(page) {
            let has_started = true;
            entries.push(HistoryEntry::for_page(page, has_started));
        }
    }
    for (key, page) in previous {
        if !current.contains_key(key) && is_recorded(page) {
            let has_started = false;
            entries.push(HistoryEntry::for_page(page, has_started));
        }
    }
    entries
}
