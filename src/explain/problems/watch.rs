//! Remembers what a single moment does not show: how long each fault has lasted, and when the loop last made progress.
//!
//! Its [`PagingMemory`] outlives the process. Invariant: within a process, delays are measured on the monotonic clock, so a
//! step of the wall clock neither causes nor delays a page.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    Fault, Problem, ProblemKey, ProblemKind, SETTLING_TIME, Subject,
    bursts::PossibleBursts,
    caps::join_capped_pages,
    incidents::{self, Incidents},
    inputs::{Durations, InputActivity},
    list_problems,
    loop_faults::{Progress, state_faults},
    patterns::{MissingTargets, excuse_leaving_members, find_missing_targets, missing_target_faults},
    policies::{Review, ended_series_note},
    proposals::overdue_rollbacks,
    restarts::Starts,
    tracker::{Observation, Tracker},
};
use crate::{
    DecisionRecorder, LocalFacts,
    chain::{Evidence, PolicyReview, Verdict},
};
use quorate_cycle::Cycle;
use quorate_documents::engine_errors::EngineError;
use quorate_documents::genesis::Parameters;
use quorate_execute::dropped_plan::is_dropped_plan;
use quorate_knowledge::{fold::ReplicatedState, log::change::FoldChange, windows::snapshot::Finality};
use quorate_monitor::{Catalog, UnselectedSeries};
use quorate_paging::{Ending, Health, Incident, Input};
use quorate_types::{Millis, SourceId, TargetId, UnixMillis};

/// The kinds that a review of the policies judges. Their faults stay listed between two reviews.
pub(super) const POLICY_KINDS: [ProblemKind; 3] =
    [ProblemKind::Symptom, ProblemKind::Unanswered, ProblemKind::PolicyBlind];

/// One moment on both of a replica's clocks.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub wall: UnixMillis,
    /// The time on the monotonic clock, from any fixed start.
    pub elapsed: Millis,
}

/// What a replica stores, so that a restart changes no page.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PagingMemory {
    pub(super) faults: Tracker,
    /// Whether the readings of each policy that acts or pages show its symptom.
    pub(super) readings: BTreeMap<String, Health>,
    /// The policies that lack a value because a sender has ended its series, each with the time since when.
    ended_at: BTreeMap<String, UnixMillis>,
    /// The sources that export periodically, so that one that does not return after a restart is missed.
    pub(super) steady_sources: Vec<SourceId>,
    starts: Starts,
    /// The open pages. A new process needs them before it has the policies, which give their names and routes.
    pages: Vec<Incident>,
    /// The keys of those that are held back, because a page of the watcher stands for them.
    joined: BTreeSet<String>,
}

impl PagingMemory {
    /// Returns what is still known after the restore of a backup that has this memory.
    #[must_use]
    pub fn restored(mut self) -> Self {
        self.faults.doubt_after_restore();
        self.readings.retain(|_, readings| readings.is_paging());
        self.pages.iter_mut().for_each(|page| page.is_confirmed = false);
        Self { starts: Starts::default(), ..self }
    }

    pub fn joined_pages(&self) -> impl Iterator<Item = &String> {
        self.joined.iter()
    }

    pub fn paging_problems(&self) -> impl Iterator<Item = &Problem> {
        self.faults
            .entries
            .values()
            .filter(|entry| entry.health.is_paging())
            .map(|entry| &*entry.fault.problem)
    }
}

/// When a fault first appeared, and whether the newest assessment has it.
#[derive(Debug)]
struct Sighting {
    first: Moment,
    is_present: bool,
}

/// The state from which one replica lists its problems.
#[derive(Debug)]
pub struct ProblemWatch {
    replica: String,
    page_after: Millis,
    started: Moment,
    memory: PagingMemory,
    /// When this process first saw each fault that it sees now.
    first_seen: BTreeMap<ProblemKey, Sighting>,
    progress: Progress,
    inputs: InputActivity,
    missing_targets: MissingTargets,
    bursts: PossibleBursts,
    /// Why an agent has recently dropped a plan, by target.
    dropped_plans: BTreeMap<String, String>,
    /// The faults from the last review of the policies that do not page.
    notes: BTreeMap<ProblemKey, Fault>,
    has_watcher: bool,
}

impl ProblemWatch {
    /// Resumes from the stored `memory`, and records this start of the process.
    #[must_use]
    pub fn new(replica: &str, page_after: Millis, mut memory: PagingMemory, now: Moment) -> Self {
        memory.starts.record(now.wall);
        // This makes the caller store the memory, with the new start.
        memory.faults.has_changed = true;
        let mut watch = Self {
            replica: replica.to_owned(),
            page_after,
            started: now,
            inputs: InputActivity::new(memory.steady_sources.clone(), now),
            memory,
            first_seen: BTreeMap::new(),
            progress: Progress::new(now),
            missing_targets: MissingTargets::new(),
            bursts: PossibleBursts::default(),
            dropped_plans: BTreeMap::new(),
            notes: BTreeMap::new(),
            has_watcher: false,
        };
        // A process that keeps restarting may never get to its first assessment.
        let restarts = Vec::from_iter(watch.restart_fault(now));
        watch.track_components(&restarts, None, now);
        watch
    }

    #[must_use]
    pub const fn inputs(&self) -> &InputActivity {
        &self.inputs
    }

    #[must_use]
    pub const fn memory(&self) -> &PagingMemory {
        &self.memory
    }

    /// Stores which pages are held back, so that a new process does not send them.
    pub fn set_joined_pages(&mut self, keys: BTreeSet<String>) {
        self.memory.faults.has_changed |= self.memory.joined != keys;
        self.memory.joined = keys;
    }

    /// Records whether a watcher beside this replica pages for each broken pipeline.
    pub const fn set_has_watcher(&mut self, has_watcher: bool) {
        self.has_watcher = has_watcher;
    }

    /// Returns whether the memory has changed since the last call.
    pub fn take_memory_change(&mut self) -> bool {
        std::mem::take(&mut self.memory.faults.has_changed)
    }

    /// Returns whether this process has run for long enough to notice a problem, and has seen a window close.
    #[must_use]
    pub fn is_watching(&self, now: Moment) -> bool {
        self.uptime(now) >= SETTLING_TIME.min(self.page_after)
            && self.progress.last_window.elapsed > self.started.elapsed
    }

    /// Records how many points of each source this replica has accepted, and stores which sources export
    /// periodically.
    pub fn record_sources<'a>(
        &mut self,
        accepted: impl Iterator<Item = (&'a SourceId, u64)>,
        catalog: &Catalog,
        parameters: &Parameters,
        now: Moment,
    ) {
        let durations = Durations {
            observed: self.uptime(now),
            longest_pause: parameters.longest_hold,
            steady_after: self.page_after,
        };
        self.inputs.record_sources(accepted, |source| catalog.is_periodic(source), now, durations);
        if !self.inputs.steady_sources().eq(&self.memory.steady_sources) {
            self.memory.steady_sources = self.inputs.steady_sources().cloned().collect();
            self.memory.faults.has_changed = true;
        }
    }

    /// Records a change of the replicated state. Returns whether it calls for [`Self::review_policies`].
    pub fn record_change(&mut self, change: &FoldChange, now: Moment) -> bool {
        // A window without a quorum of reports leads to no plan, so it is no progress.
        if matches!(change, FoldChange::WindowClosed(closed) if closed.finality == Finality::Confirmed) {
            self.progress.last_window = now;
        }
        matches!(change, FoldChange::WindowClosed(_) | FoldChange::OperatorRequestLogged { .. })
    }

    pub const fn record_head(&mut self, now: Moment) {
        self.progress.last_head = now;
    }

    /// Updates the pages of every policy, and its "notes": the faults that are listed without paging. Does
    /// nothing until a window has been confirmed under the policies in force.
    pub fn review_policies(
        &mut self,
        recorder: &DecisionRecorder,
        cycle: &Cycle,
        local: LocalFacts<'_>,
        now: Moment,
    ) {
        let Some(evaluation) = recorder.confirmed_evaluation() else { return };
        let genesis = cycle.state().genesis();
        self.inputs.named_sources = genesis.named_sources().into_iter().cloned().collect();
        self.inputs.record_jobs(recorder.jobs_of_models_without_a_counter());
        let review = Review {
            now: self.clock(now),
            uptime: self.uptime(now),
            page_after: self.page_after,
            parameters: &genesis.parameters,
        };
        self.bursts.update(recorder, cycle, local.catalog, review);
        let local = LocalFacts { inputs: Some(&self.inputs), ..local };
        // Only these kinds can outlast a review. Drop the others now, so that new notes reuse their memory.
        let lasting_kinds = [ProblemKind::Held, ProblemKind::Unanswered];
        let mut earlier_notes = std::mem::take(&mut self.notes);
        earlier_notes.retain(|key, _| lasting_kinds.contains(&key.kind));
        let mut notes = Vec::new();
        let mut with_gaps = BTreeSet::new();
        for (index, name) in genesis.policies.iter().map(|policy| &policy.name).enumerate() {
            let mut policy = PolicyReview::new(cycle, evaluation, index, local);
            // A failed scrape may only keep an open page from ending. If it also kept an old symptom alive
            // without a page, the next spike would page at once.
            let pages =
                [ProblemKind::Symptom, ProblemKind::Unanswered].map(|kind| kind.about(policy.subject()));
            if pages.iter().any(|key| self.memory.faults.health(key).is_paging()) {
                policy.distrust_health_if_scrapes_fail();
            }
            notes.extend(self.memory.follow_policy(name, &policy, self.bursts.due(name, review.now), review));
            // Without a new decision, the notes of the previous review still apply.
            if policy.verdict() == Some(Verdict::Unchanged) {
                let keys = lasting_kinds.map(|kind| kind.about(policy.subject()));
                notes.extend(keys.iter().filter_map(|key| earlier_notes.remove(key)));
            }
            // The readings have shown the symptom for long enough, but gaps keep restarting the detector.
            let readings_show_symptom =
                self.memory.readings.get(name).is_some_and(|readings| readings.is_paging());
            if readings_show_symptom && matches!(policy.evidence, Evidence::Pending { .. }) {
                with_gaps.insert(name.clone());
            }
        }
        self.inputs.record_repeated_gaps(with_gaps);
        // Drop the state of removed policies.
        self.memory.readings.retain(|name, _| genesis.policy(name).is_some());
        self.memory.ended_at.retain(|name, _| genesis.policy(name).is_some());
        // A template that has paused as many targets as it may gets one page for all of them.
        notes.extend(join_capped_pages(&mut self.memory.faults, cycle));
        self.notes = notes.into_iter().map(|fault| (fault.problem.key(), fault)).collect();
    }

    /// Looks for series that a template would read if they had a target. `unselected` are those that no policy reads.
    pub fn review_series(&mut self, unselected: &[UnselectedSeries], state: &ReplicatedState, now: Moment) {
        self.missing_targets = find_missing_targets(unselected, state, now.wall);
    }

    /// Takes the agents' recent errors.
    pub fn record_engine_errors(&mut self, errors: &BTreeMap<TargetId, EngineError>) {
        let dropped = errors.iter().filter(|(_, error)| is_dropped_plan(error));
        self.dropped_plans =
            dropped.map(|(target, error)| (target.to_string(), error.text.clone())).collect();
    }

    /// Returns the replica's current problems, and updates which of them page. It combines `faults`, which
    /// the replica's components report at this moment, with the faults of the loop, the state and the
    /// policies.
    pub fn assess(&mut self, faults: Vec<Fault>, state: &ReplicatedState, now: Moment) -> Vec<Problem> {
        let mut faults = self.progress.add_faults(faults, &self.inputs, state, now);
        faults.extend(self.restart_fault(now));
        faults.extend(state_faults(state).chain(missing_target_faults(&self.missing_targets)));
        faults.extend(overdue_rollbacks(state, &self.dropped_plans));
        faults.extend(self.notes.values().cloned());
        faults.extend(self.paging_policy_faults().cloned());
        // A policy may have been removed since the last review.
        let is_of_removed_policy = |problem: &Problem| {
            POLICY_KINDS.contains(&problem.kind)
                && matches!(&problem.subject, Subject::Policy(name) if state.genesis().policy(name).is_none())
        };
        faults.retain(|fault| !is_of_removed_policy(&fault.problem));
        excuse_leaving_members(&mut faults, state);
        let first_seen = self.record_first_seen(&mut faults, now);
        self.track_components(&faults, Some(state), now);
        // A fault is listed once it pages, or has lasted for its `shown_after`.
        let listed = faults.into_iter().zip(first_seen).filter_map(|(mut fault, first)| {
            let is_paging = fault.may_page && self.memory.faults.health(&fault.problem.key()).is_paging();
            fault.is_paging = Some(is_paging);
            let has_lasted =
                time_between(first.elapsed, now.elapsed) >= fault.shown_after.min(self.page_after);
            (is_paging || has_lasted).then_some(fault)
        });
        list_problems(listed.collect())
    }

    /// Returns the faults of policies that page. They are judged only in a review, and stay listed in between.
    fn paging_policy_faults(&self) -> impl Iterator<Item = &Fault> {
        let paging = self.memory.faults.entries.values().filter(|entry| entry.health.is_paging());
        paging.map(|entry| &entry.fault).filter(|fault| POLICY_KINDS.contains(&fault.problem.kind))
    }

    /// Records and returns when this process first saw each fault, and uses that as the start time of those without
    /// one. Forgets all other faults.
    fn record_first_seen(&mut self, faults: &mut [Fault], now: Moment) -> Vec<Moment> {
        self.first_seen.values_mut().for_each(|seen| seen.is_present = false);
        let mut moments = Vec::with_capacity(faults.len());
        for fault in faults {
            let new = Sighting { first: now, is_present: true };
            let seen = self.first_seen.entry(fault.problem.key()).or_insert(new);
            seen.is_present = true;
            fault.set_since(fault.problem.since_ms.or(Some(seen.first.wall)));
            moments.push(seen.first);
        }
        self.first_seen.retain(|_, seen| seen.is_present);
        moments
    }

    /// Returns the open pages and warnings to deliver, and why the pages that have just ended did so.
    /// `problems` is the newest list, and `state` is `None` until the replica has one.
    pub fn incidents(
        &mut self,
        problems: &[Problem],
        state: Option<&ReplicatedState>,
        now: Moment,
    ) -> Incidents {
        let clock = self.clock(now);
        let genesis = state.map(ReplicatedState::genesis);
        let mut open = incidents::pages(
            &mut self.memory.faults,
            &self.memory.pages,
            problems,
            genesis,
            clock,
            self.page_after,
            self.has_watcher,
        );
        // Without the policies, a page lacks its names and routes, so the stored version is used.
        if state.is_none() {
            open.retain(|page| self.memory.pages.iter().all(|stored| stored.key != page.key));
            open.extend_from_slice(&self.memory.pages);
        }
        // Keep a copy for the next call and the next start.
        self.memory.pages.clone_from(&open);
        // A brief warning, such as one that a start causes, is not worth a message.
        // It must last for half of the time after which a fault pages.
        let has_lasted = |problem: &Problem| {
            let seen = self.first_seen.get(&problem.key());
            seen.is_some_and(|seen| time_between(seen.first.elapsed, now.elapsed).times(2) >= self.page_after)
        };
        let words = |key: &ProblemKey| {
            let tracked = self.memory.faults.entries.get(key).map(|entry| &entry.fault);
            tracked.or(self.notes.get(key)).map(|fault| &*fault.words)
        };
        open.extend(incidents::warnings(problems, &open, has_lasted, words, genesis));
        Incidents { open, endings: std::mem::take(&mut self.memory.faults.endings) }
    }

    /// Advances the paging state of each of `faults` that may page, except those of policies, and of each
    /// tracked fault that is no longer among them. `state` is `None` while the replica has none.
    fn track_components(&mut self, faults: &[Fault], state: Option<&ReplicatedState>, now: Moment) {
        let mut present = BTreeSet::new();
        for fault in faults.iter().filter(|fault| fault.may_page) {
            let key = fault.problem.key();
            // `review_policies` starts the pages of policies.
            if !POLICY_KINDS.contains(&key.kind) {
                self.track_present_fault(&key, fault, now);
            }
            present.insert(key);
        }
        let absent = self.memory.faults.entries.iter().filter(|(key, _)| !present.contains(key));
        let observations = Vec::from_iter(absent.filter_map(|(key, entry)| {
            let observation = self.judge_absent_fault(key, entry.health, state, now)?;
            Some((key.clone(), observation))
        }));
        for (key, observation) in observations {
            self.memory.faults.observe(&key, observation, self.has_finished_starting(now), self.clock(now));
        }
    }

    /// Records that a component's fault is present, so that it pages once its delay has passed.
    fn track_present_fault(&mut self, key: &ProblemKey, fault: &Fault, now: Moment) {
        let Some(kind_delay) = key.kind.paging().delay(self.page_after) else {
            return; // This kind never pages.
        };
        let has_finished_starting = self.has_finished_starting(now);
        let is_urgent = kind_delay == Millis::ZERO;
        let page_after = if has_finished_starting || is_urgent {
            Some(kind_delay.plus(fault.shown_after).plus(fault.extra_delay))
        } else {
            None // The start itself may have caused the fault, so it does not page yet.
        };
        let bad = Observation::of(Input::Bad { age: Millis::ZERO, page_after }, fault.clone());
        self.memory.faults.observe(key, bad, has_finished_starting, self.clock(now));
    }

    /// Returns what it means that a tracked fault is no longer reported: a recovery, or another ending such
    /// as the removal of its subject. Returns `None` if its absence proves nothing.
    fn judge_absent_fault(
        &self,
        key: &ProblemKey,
        health: Health,
        state: Option<&ReplicatedState>,
        now: Moment,
    ) -> Option<Observation> {
        if let Some(ending) = state.and_then(|state| incidents::why_gone(key, state)) {
            return Some(Observation::gone(ending));
        }
        let is_paging = health.is_paging();
        if POLICY_KINDS.contains(&key.kind) {
            // Once there is a state, a policy's open page is always reported, unless its subject was removed.
            let was_removed = state.is_some() && is_paging;
            return was_removed.then(|| Observation::gone(Ending::Removed));
        }
        if !self.has_finished_starting(now) {
            return None; // The process may not have noticed the fault again yet.
        }
        // A page ends only after a lasting recovery, so that a flapping fault pages once.
        let recovery_time = if is_paging { SETTLING_TIME.min(self.page_after) } else { Millis::ZERO };
        Some(Input::Good { lasts: recovery_time }.into())
    }

    /// Returns whether this process has had the time to connect to its peers and to see what is wrong.
    fn has_finished_starting(&self, now: Moment) -> bool {
        self.uptime(now) >= SETTLING_TIME.min(self.page_after)
    }

    fn restart_fault(&self, now: Moment) -> Option<Fault> {
        self.memory.starts.fault(&self.replica, self.uptime(now), self.page_after)
    }

    const fn uptime(&self, now: Moment) -> Millis {
        time_between(self.started.elapsed, now.elapsed)
    }

    /// Returns the wall-clock time without the steps that it has made since the process started.
    const fn clock(&self, now: Moment) -> UnixMillis {
        self.started.wall.plus(self.uptime(now))
    }
}

impl PagingMemory {
    /// Updates a policy's three possible pages: for its symptom, for the loop's lack of an answer, and for
    /// missing data. `burst` is a due page for a possible burst of events. Returns the faults to list without
    /// paging. `name` is the policy's.
    fn follow_policy(
        &mut self,
        name: &str,
        policy: &PolicyReview<'_>,
        burst: Option<&Fault>,
        review: Review<'_>,
    ) -> Vec<Fault> {
        let keys = POLICY_KINDS.map(|kind| kind.about(Subject::Policy(name.to_owned())));
        // An expression can be true without the input that has ended, and a loss can hide that input's return.
        let recently = review.now.minus(review.parameters.longest_hold);
        let ended_at = self.update_ended(name, policy, review.now).filter(|at| {
            !policy.is_true_expression() && !policy.may_have_lost_samples_after(recently.max(*at))
        });
        // Prometheus also ends a series that only one scrape omits. So an ended series is missing data at
        // first, which ends no page and keeps the age of the symptom.
        let is_removed = ended_at.is_some_and(|at| review.now.since(at) >= review.parameters.longest_hold);
        let readings = self.update_readings(name, policy, is_removed, review);
        // One observation for each of `keys`, in the same order.
        let observations = if is_removed {
            review.ended(policy)
        } else {
            let [_, answer_health, data_health] = keys.each_ref().map(|key| self.faults.health(key));
            let was_blind = data_health != Health::Healthy;
            // A possible burst of events pages at once, as blindness.
            let data = match burst {
                Some(burst) => Observation::of(super::policies::PAGE_NOW, burst.clone()),
                None if ended_at.is_some() && !data_health.is_paging() => ended_series_note(policy),
                None => review.judge_missing_data_page(policy, data_health),
            };
            [
                review.judge_symptom_page(policy, readings),
                review.judge_unanswered_page(policy, readings, answer_health, was_blind),
                data,
            ]
        };
        let mut notes = Vec::new();
        for (key, observation) in keys.iter().zip(observations) {
            if let Some(fault) = self.faults.observe(key, observation, review.is_warm(), review.now) {
                notes.push(fault.paging_only_if(false));
            }
        }
        if policy.verdict() == Some(Verdict::Held) {
            notes.push(policy.fault(ProblemKind::Held));
        }
        notes
    }

    /// Returns since when the sender has ended the policy's series, if it has. That is stored, because the monitor
    /// forgets it soon.
    fn update_ended(&mut self, name: &str, policy: &PolicyReview<'_>, now: UnixMillis) -> Option<UnixMillis> {
        let before = self.ended_at.remove(name);
        let ended_at = policy.has_ended(before.is_some()).then_some(before.unwrap_or(now));
        if let Some(at) = ended_at {
            self.ended_at.insert(name.to_owned(), at);
        }
        self.faults.has_changed |= ended_at != before;
        ended_at
    }

    /// Updates and returns the health of a policy's readings. They count as healthy if its series `is_removed`, or
    /// the policy neither acts nor pages.
    fn update_readings(
        &mut self,
        name: &str,
        policy: &PolicyReview<'_>,
        is_removed: bool,
        review: Review<'_>,
    ) -> Health {
        let before = self.readings.remove(name).unwrap_or_default();
        let is_followed = !is_removed && (policy.has_action() || policy.would_page());
        let readings =
            if is_followed { review.readings_after(before, policy.evidence) } else { Health::Healthy };
        if readings != Health::Healthy {
            self.readings.insert(name.to_owned(), readings);
        }
        self.faults.has_changed |= readings != before;
        readings
    }
}

pub(super) const fn time_between(earlier: Millis, later: Millis) -> Millis {
    Millis::new(later.as_millis().saturating_sub(earlier.as_millis()))
}
