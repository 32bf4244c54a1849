//! Evicts old runs, steps and links, so that the tracker's memory stays bounded.
//!
//! - **LIVE-3** Runs are closed and evicted by event time alone, oldest first.

use std::collections::BTreeSet;

use super::{MAX_IDLE_TIME, RetentionBudget, Tracker, WindowAccumulator};
use crate::{
    rows::NameHash,
    run::{LineageRun, MAX_DELIVERY_DELAY},
    statements,
};
use quorate_types::{Millis, UnixMillis};

/// How long an ended run is kept under rules 3. A dbt command may report nothing until it ends, and must then
/// be compared with all concurrent runs.
const ENDED_RUN_RETENTION: Millis = Millis::from_secs(3 * 3_600);

/// The numbers of open runs that an eviction kept and dropped.
pub(super) struct OpenRunCounts {
    pub(super) kept: usize,
    pub(super) dropped: usize,
}

impl Tracker {
    /// Evicts old steps, links and runs (LIVE-3). From rules 3 on, the data sets of a run that is dropped
    /// while open become unknown in `window`.
    pub(super) fn evict(&mut self, window: &mut WindowAccumulator) -> OpenRunCounts {
        let now = self.now;
        self.evict_steps();

        let needed_from = self.start_of_needed_period();
        self.evict_links();

        let retained_runs = self.runs_to_retain(needed_from);
        let mut open_budget = RetentionBudget::default();
        let mut ended_budget = RetentionBudget::default();
        let mut kept = 0;
        let mut dropped = 0;
        // Visit the newest runs first, so that the oldest ones exceed the budgets.
        for (last_active_at, key) in self.runs_by_last_activity().into_iter().rev() {
            let run = self.runs.get(&key).expect("each key is removed at most once");
            let is_recent = now.since(last_active_at) < MAX_IDLE_TIME;
            if run.is_open(now) {
                if is_recent && open_budget.admit(run) {
                    kept += 1;
                    continue;
                }
                dropped += 1;
                if self.runs.uses_rules_3() {
                    // Races with a run that is dropped while open can no longer be detected.
                    window.unknown.extend(run.facts.mentions.iter().map(|mention| mention.dataset.clone()));
                }
            } else {
                let may_affect_races = last_active_at >= needed_from || retained_runs.contains(&key);
                if is_recent && may_affect_races && ended_budget.admit(run) {
                    continue;
                }
                // A run that starts before this time may have overlapped one that is no longer known.
                self.forgotten_until = self.forgotten_until.max(last_active_at);
            }
            self.runs.remove(&key);
        }
        OpenRunCounts { kept, dropped }
    }

    /// Returns the time from which ended runs must be kept. A run may name its outputs only when it ends, so
    /// this is no later than the start of any current run.
    fn start_of_needed_period(&self) -> UnixMillis {
        let retention = if self.uses_rules_3() { ENDED_RUN_RETENTION } else { MAX_DELIVERY_DELAY };
        let starts = self.current_runs().filter_map(LineageRun::first_observed_at);
        starts.fold(self.now.minus(retention), UnixMillis::min)
    }

    /// Returns the time of each run's last activity, with its key. A SQL statement is needed for as long as the
    /// run that it belongs to, so it takes the later of their times.
    fn runs_by_last_activity(&self) -> BTreeSet<(UnixMillis, NameHash)> {
        let activity_times = self.runs.iter().map(|(key, run)| {
            let own = last_activity(run);
            let parent = statements::statement_parent(&self.runs, run);
            (parent.map_or(own, |parent| last_activity(parent).max(own)), *key)
        });
        activity_times.collect()
    }

    /// Keeps only the newest steps that are within the delivery delay and fit their budget.
    fn evict_steps(&mut self) {
        let now = self.now;
        let mut budget = RetentionBudget::default();
        let steps = std::mem::take(&mut self.steps).into_iter().rev();
        self.steps = steps
            .take_while(|step| now.since(step.timestamp()) < MAX_DELIVERY_DELAY && budget.admit(step))
            .collect();
    }

    /// Keeps only the newest links that are not idle and fit their budget.
    fn evict_links(&mut self) {
        let now = self.now;
        let mut budget = RetentionBudget::default();
        let links = &mut self.runs.context_mut().history.links;
        links.retain_newest(|pair, at| now.since(at) < MAX_IDLE_TIME && budget.admit(pair));
    }

    /// Returns the runs that must stay in memory under rules 3 even if they ended before `needed_from`,
    /// because they may still affect race detection.
    fn runs_to_retain(&self, needed_from: UnixMillis) -> BTreeSet<NameHash> {
        if !self.uses_rules_3() {
            return BTreeSet::new();
        }
        // A run's children and upstream tasks determine how it writes, so a workflow is evicted as a whole.
        let recent = self.runs.all().filter(|run| last_activity(run) >= needed_from);
        let workflows: BTreeSet<NameHash> = recent.map(|run| self.runs.outermost_run(run)).collect();
        let is_needed = |run: &&LineageRun| {
            let may_report_end = !run.has_reported_end()
                && (run.observed_range().is_some() || run.timestamp_problem().is_some());
            // RACE-6: versions can prove a lost update even between runs that never overlapped.
            let has_version =
                run.facts.mentions.iter().any(|mention| mention.write.is_some() && mention.version.is_some());
            may_report_end || has_version || workflows.contains(&self.runs.outermost_run(run))
        };
        self.runs.all().filter(is_needed).map(|run| run.name.key).collect()
    }
}

/// Returns the time of a run's last event or of its presumed end, whichever is later.
fn last_activity(run: &LineageRun) -> UnixMillis {
    run.end_time_and_outcome().map_or(run.last_event_at, |(end, _)| end.max(run.last_event_at))
}
