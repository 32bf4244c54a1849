//! What a fleet has seen, and the engine forgets or does not tell: pauses, outages, missed runs, the last successes
//! and the first failures.
//!
//! Invariant: it has no verdicts, and a bounded number of runs and due times of each pipeline.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Entry, Fleet};
use crate::incidents::MIN_ABSENCE;
use quorate_engines::{
    facts::{Component, LoadError},
    reader::{Definition, History, Retention},
};
use quorate_pipelines::{Interval, Pause, Run, RunState, Status, Trigger, Verdict};
use quorate_types::{Millis, UnixMillis};

/// The longest time between two reads in which the engine is assumed to have stayed as it was. A watcher that is down
/// for longer learns nothing about the rest.
pub(crate) const MAX_READ_GAP: Millis = Millis::from_secs(2 * 60);
/// The number of successes from which the rule learns an allowance.
const REMEMBERED_SUCCESSES: usize = 3;
/// The lost due times to remember after the last success, and again after its repair. They are enough to learn the period.
const REMEMBERED_LOSSES: usize = 20;
/// How long a due time must have had no run to be remembered as missed. A healthy engine can be a little late.
const MIN_MISSED_AGE: Millis = Millis::from_secs(60);
/// The most outages to remember. Older ones matter only to a pipeline that has paged long ago.
const MAX_OUTAGES: usize = 1_000;

/// What a watcher saves about one engine across restarts, because the engine's records do not show it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FleetMemory {
    /// When the latest list of pipelines was requested. It is zero before the first.
    pub(super) listed_at: UnixMillis,
    pub(crate) outages: Vec<Interval>,
    /// When a read last showed that the latest outage lasts.
    outage_seen_at: UnixMillis,
    /// Each component's heartbeat at the last read that showed it healthy.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    heartbeats: BTreeMap<String, UnixMillis>,
    /// When each pipeline that the engine has stopped loading was first missed. It is zero for those before the first list.
    pub(crate) vanished: BTreeMap<String, UnixMillis>,
    pipelines: BTreeMap<String, PipelineMemory>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct PipelineMemory {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pauses: Vec<Pause>,
    /// The due time of a run that the engine has not created. Airflow and Temporal move their own forward.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_due: Option<UnixMillis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<UnixMillis>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    successes: Vec<Run>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<(Run, Retention)>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    lost_due_times: BTreeSet<UnixMillis>,
    /// The latest listing, if the engine can hide the pipeline, or a change of its schedule would go unnoticed.
    #[serde(skip_serializing_if = "Option::is_none")]
    definition: Option<Definition>,
    #[serde(skip_serializing_if = "Option::is_none")]
    absent_since: Option<UnixMillis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reruns_after: Option<UnixMillis>,
}

impl FleetMemory {
    /// Records the heartbeat of a healthy component. If the component is down, it discards a heartbeat that is older
    /// than the recorded one: that belongs to an earlier process, and would backdate the outage.
    pub(super) fn check_heartbeat(&mut self, component: &mut Component) {
        let Some(heartbeat) = component.last_heartbeat else { return };
        if component.is_healthy {
            self.heartbeats.insert(component.name.to_owned(), heartbeat);
        } else if self.heartbeats.get(component.name).is_some_and(|recorded| heartbeat < *recorded) {
            component.last_heartbeat = None;
        }
    }

    /// Records that the engine is down at `now`. `start` applies only if no outage is open yet.
    pub(crate) fn record_outage(&mut self, start: UnixMillis, now: UnixMillis) {
        self.outage_seen_at = now;
        if self.outages.last().is_none_or(|latest| latest.end.is_some()) {
            self.outages.push(Interval { start, end: None });
        }
        if self.outages.len() > MAX_OUTAGES {
            self.outages.remove(0);
        }
    }

    pub(super) fn end_outage(&mut self, now: UnixMillis) {
        if let Some(latest) = self.outages.last_mut() {
            // If the watcher was down too, the outage ends shortly after it was last observed.
            latest.end.get_or_insert(now.min(self.outage_seen_at.max(latest.start).plus(MAX_READ_GAP)));
        }
    }

    /// Takes the pipelines that have vanished by now. `previous` is the time of the list before.
    pub(super) fn record_vanished(&mut self, names: &[String], previous: UnixMillis) {
        // Zero means that there was no earlier list, so it is unknown when these vanished.
        let now = if previous == UnixMillis::ZERO { previous } else { self.listed_at };
        let first_missed = |name: &String| self.vanished.get(name).copied().unwrap_or(now);
        self.vanished = names.iter().map(|name| (name.clone(), first_missed(name))).collect();
    }

    /// Returns the pipelines that the engine has stopped listing because of this error.
    pub(super) fn list_hidden_by(&self, error: &LoadError) -> Vec<Definition> {
        let definitions = self.pipelines.values().filter_map(|known| known.definition.as_ref());
        let mut hidden =
            Vec::from_iter(definitions.filter(|known| known.source.as_ref() == Some(&error.file)).cloned());
        for definition in &mut hidden {
            definition.load_error = Some(error.clone());
        }
        hidden
    }

    /// Completes a new entry with what is remembered about its pipeline. A pause or resume that is not
    /// remembered happened between the `previous` listing and `now`.
    pub(super) fn recall(&self, mut entry: Entry, previous: UnixMillis, now: UnixMillis) -> Entry {
        let Some(known) = self.pipelines.get(&entry.definition.id) else { return entry };
        entry.records.pauses.clone_from(&known.pauses);
        entry.records.next_due = known.next_due;
        entry.records.created = known.created;
        entry.reruns_after = known.reruns_after.unwrap_or_default();
        entry.remembered_successes.clone_from(&known.successes);
        entry.remembered_failure.clone_from(&known.failure);
        entry.lost_due_times.clone_from(&known.lost_due_times);
        if let Some(earlier) = &known.definition {
            entry.definition.record_schedule_change(earlier, now);
        }
        let was_paused = known.pauses.iter().any(|pause| pause.during.end.is_none());
        entry.record_pause_change(was_paused, entry.definition.is_paused, previous, now);
        entry
    }

    /// Judges each stored definition by its remembered runs alone. It is for the fuzz target.
    pub(crate) fn judge_stored_pipelines(mut self, now: UnixMillis) -> Vec<Entry> {
        self.end_outage(now);
        let judge = |definition| {
            let entry = self.recall(Entry::new(definition, &[], now), self.listed_at, now);
            entry.with_history(History::default(), None, &self.outages, now)
        };
        self.pipelines.values().filter_map(|known| known.definition.clone()).map(judge).collect()
    }
}

impl Fleet {
    /// Copies what must survive a restart from the entries into the memory. A pipeline that the engine no
    /// longer lists is forgotten, unless `may_return` is true for its ID.
    pub(crate) fn remember(&mut self, may_return: impl Fn(&str) -> bool) {
        let now = self.listed_at;
        self.memory.pipelines.retain(|id, known| may_return(id) || known.is_kept_while_absent(now));
        for (id, entry) in &mut self.entries {
            if let Some(verdict) = entry.verdict() {
                let lacks_creation_time = verdict.status == Status::Unknown;
                let lost_due_times = list_lost_due_times(entry, verdict);
                remember_runs(entry, verdict.repaired_at());
                entry.lost_due_times = lost_due_times;
                // A verdict is unknown only if there is no time from which to count missed runs. The pipeline
                // exists now, so take that as its creation.
                if lacks_creation_time {
                    entry.records.created = Some(now);
                    entry.rejudge(&self.memory.outages, now);
                }
            }
            self.memory.pipelines.insert(id.clone(), PipelineMemory::of(entry, now));
        }
    }
}

impl PipelineMemory {
    /// Returns what must survive a restart of a listed pipeline.
    fn of(entry: &Entry, now: UnixMillis) -> Self {
        // If the engine skips a named time while the watcher is down, nothing else shows that it was due.
        let has_named_due = entry.definition.named_due().is_some();
        // The definition restores a pipeline that a load error hides, and reveals a changed schedule.
        let is_needed_later =
            entry.definition.source.is_some() || entry.definition.infers_missed_runs() || has_named_due;
        Self {
            pauses: entry.records.pauses.clone(),
            next_due: entry.records.next_due.filter(|due| has_named_due || *due <= now),
            created: entry.records.created,
            successes: entry.remembered_successes.clone(),
            failure: entry.remembered_failure.clone(),
            lost_due_times: entry.lost_due_times.clone(),
            definition: is_needed_later.then(|| entry.definition.clone()),
            absent_since: None,
            reruns_after: (entry.reruns_after > UnixMillis::ZERO).then_some(entry.reruns_after),
        }
    }

    /// Records that the pipeline is absent, and returns whether to keep it. A stored definition is kept for
    /// [`MIN_ABSENCE`]: a starting engine can omit a code location's pipelines before it reports the load error.
    fn is_kept_while_absent(&mut self, now: UnixMillis) -> bool {
        if self.definition.is_none() {
            return false;
        }
        let absent_since = *self.absent_since.get_or_insert(now);
        now.since(absent_since) < MIN_ABSENCE
    }
}

/// Saves the runs that are still needed after the engine deletes them: the newest successes, and the first
/// failure since the last automatic success. `repaired_at` is the time of a resume or manual success that has
/// put off the page.
fn remember_runs(entry: &mut Entry, repaired_at: Option<UnixMillis>) {
    let runs = &entry.records.runs;
    let newest_success = runs.iter().rfind(|run| run.succeeded_at().is_some());
    // Keep the manual success that was the repair. Otherwise each later one would count as a new repair.
    let repair = runs.iter().find(|run| repaired_at.is_some() && run.succeeded_at() == repaired_at);
    let manual_success = repair.or(newest_success).filter(|run| !run.is_automatic());
    let automatic_successes = runs.automatic_successes().rev().take(REMEMBERED_SUCCESSES);
    entry.remembered_successes = automatic_successes.chain(manual_success).cloned().collect();

    let since_last_success = runs.automatic().rev().take_while(|run| run.succeeded_at().is_none());
    // A placeholder run, which the engine cannot show, is not remembered.
    let is_real_failure = |run: &&Run| run.failed_at().is_some() && Definition::can_show(&run.id);
    let oldest_failure = since_last_success.filter(is_real_failure).last();
    entry.remembered_failure = oldest_failure.map(|run| (run.clone(), entry.definition.retention));
}

/// Returns the due times since the last automatic success whose runs have failed or been missed. The watcher
/// remembers them for an engine that deletes failed runs, so that they stay owed.
///
/// To bound the memory, it keeps two groups of up to [`REMEMBERED_LOSSES`] times:
///
/// - The oldest ones. The repair is the first resume or manual success after the first loss, so without them
///   a later one would count as a new repair.
/// - The oldest ones that are still owed after that repair. The pipeline's debt starts with them.
fn list_lost_due_times(entry: &Entry, verdict: &Verdict) -> BTreeSet<UnixMillis> {
    // Other engines keep their runs. The runs of an ignored pipeline are not read, so all of them seem missed.
    if !entry.definition.infers_missed_runs() || entry.settings.ignore {
        return BTreeSet::new();
    }
    let records = &entry.records;
    let last_success = records.runs.automatic_successes().next_back().map_or_default(|run| run.due);
    let since_success =
        records.runs.iter().filter(|run| run.trigger == Trigger::Schedule && run.due > last_success);
    let is_lost = |run: &&Run| {
        let may_still_start = run.state == RunState::Missed && entry.read_at.since(run.due) < MIN_MISSED_AGE;
        !may_still_start && records.pause_at(run.due).is_none()
    };
    // The engine may skip the times after an open run on purpose.
    let lost = since_success.take_while(|run| run.state != RunState::Open).filter(is_lost).map(|run| run.due);
    let is_owed = |due: &UnixMillis| verdict.debt.as_ref().is_some_and(|debt| *due >= debt.oldest_due);
    let owed = lost.clone().filter(is_owed);
    lost.take(REMEMBERED_LOSSES).chain(owed.take(REMEMBERED_LOSSES)).collect()
}
