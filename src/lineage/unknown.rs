//! Finds the data sets and resources on which a hazard may have been missed (rule LIVE-7).

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    access::OPEN_ACCESS_END_TIME,
    event::{Dataset, EventContent, ExclusionReason, LineageEvent},
    live::MAX_INCOMPLETE_DURATION,
    rows::NameHash,
    run::{LineageRun, Runs},
};
use quorate_types::UnixMillis;

/// The parts of a tracker's state that determine on which data sets a hazard may have been missed in a
/// window.
pub(crate) struct UncertaintyCheck<'a> {
    pub(crate) runs: &'a Runs,
    /// The runs for which new information arrived in this window.
    pub(crate) updated_runs: &'a BTreeSet<NameHash>,
    pub(crate) now: UnixMillis,
    pub(crate) forgotten_until: UnixMillis,
}

impl<'a> UncertaintyCheck<'a> {
    /// Returns the data sets on which a hazard may have been missed, possibly with duplicates.
    pub(crate) fn uncertain_datasets(&self) -> impl Iterator<Item = Dataset> + use<'a> {
        let mut affected_runs: BTreeMap<NameHash, &LineageRun> = BTreeMap::new();
        for run in self.runs.all().filter(|run| self.may_have_missed_race(run)) {
            // A run without data sets may be a SQL statement that works on those of its parent.
            let affected =
                if run.facts.mentions.is_empty() { self.runs.parent(run).unwrap_or(run) } else { run };
            affected_runs.insert(affected.name.key, affected);
        }
        let mentions = affected_runs.into_values().flat_map(|run| &run.facts.mentions);
        mentions.map(|mention| &mention.dataset).chain(self.datasets_shared_with_excluded_runs()).cloned()
    }

    /// Returns whether a run that reports only a SQL statement was excluded from hazard detection or arrived
    /// too late, and its parent run is unknown. Such a statement may have accessed any data set.
    pub(crate) fn has_lost_sql_without_parent(&self) -> bool {
        self.updated_runs.iter().filter_map(|key| self.runs.get(key)).any(|run| {
            let facts = &run.facts;
            let is_statement = facts.script.is_some() && facts.mentions.is_empty() && facts.task.is_none();
            let is_lost = run.timestamp_problem().is_some()
                || run.start_time().is_some_and(|start| start < self.forgotten_until);
            is_statement && is_lost && facts.parent.is_some() && self.runs.parent(run).is_none()
        })
    }

    /// Returns whether a race of this run may have been missed in this window, because the run is excluded or
    /// the runs that it overlapped are not all known.
    fn may_have_missed_race(&self, run: &LineageRun) -> bool {
        let is_updated = self.updated_runs.contains(&run.name.key);
        if run.timestamp_problem().is_some() {
            let may_be_running =
                !run.has_reported_end() && self.now.since(run.last_event_at) <= MAX_INCOMPLETE_DURATION;
            return is_updated || may_be_running;
        }
        let has_new_activity = is_updated && run.observed_range().is_some();
        let may_overlap_evicted_runs = run.start_time().is_none_or(|start| start < self.forgotten_until);
        has_new_activity && (may_overlap_evicted_runs || self.may_lack_upstream_overlaps(run))
    }

    /// Returns whether `run` has upstream tasks in a workflow that is excluded. Its change may have started in
    /// one of them, and the runs that overlapped that task are retained only for a valid workflow.
    fn may_lack_upstream_overlaps(&self, run: &LineageRun) -> bool {
        let has_upstream_tasks = run.facts.task.as_ref().is_some_and(|task| !task.upstream.is_empty());
        has_upstream_tasks
            && self.runs.parent(run).is_some_and(|workflow| workflow.timestamp_problem().is_some())
    }

    /// Returns the data sets on which a current run may overlap a run that is excluded from detection.
    fn datasets_shared_with_excluded_runs(&self) -> Vec<&'a Dataset> {
        let excluded = Vec::from_iter(self.runs.all().filter(|run| run.timestamp_problem().is_some()));
        if excluded.is_empty() {
            return Vec::new();
        }
        let groups = self.runs.representative_names();
        let representative = |dataset: &'a Dataset| groups.get(dataset).copied().unwrap_or(dataset);
        // For each data set, the latest end of an excluded run that writes it, and of one that reads it.
        let mut writer_ends: BTreeMap<&Dataset, UnixMillis> = BTreeMap::new();
        let mut reader_ends: BTreeMap<&Dataset, UnixMillis> = BTreeMap::new();
        for run in excluded {
            let end = if run.has_reported_end() { run.last_event_at } else { OPEN_ACCESS_END_TIME };
            for mention in &run.facts.mentions {
                let ends = if mention.write.is_some() { &mut writer_ends } else { &mut reader_ends };
                let latest = ends.entry(representative(&mention.dataset)).or_insert(end);
                *latest = end.max(*latest);
            }
        }
        let is_current =
            |run: &&LineageRun| self.updated_runs.contains(&run.name.key) || run.is_open(self.now);
        let mut shared = Vec::new();
        for run in self.runs.valid_runs().filter(is_current) {
            for mention in &run.facts.mentions {
                let dataset = representative(&mention.dataset);
                // A run whose start is unknown may have started at any time.
                let may_start_by = |end: &UnixMillis| run.start_time().is_none_or(|start| start <= *end);
                let overlaps_writer = writer_ends.get(dataset).is_some_and(may_start_by);
                let overlaps_reader = reader_ends.get(dataset).is_some_and(may_start_by);
                // Two readers do not race, so an excluded reader matters only to a writer.
                if overlaps_writer || (mention.write.is_some() && overlaps_reader) {
                    shared.push(dataset);
                }
            }
        }
        shared
    }
}

/// Returns the resources used by programs for which a step (a lock or access event) was lost.
pub(crate) fn resources_with_lost_steps(steps: &BTreeSet<LineageEvent>) -> impl Iterator<Item = Dataset> {
    let lost = steps.iter().filter(|step| step.exclusion != ExclusionReason::None);
    let runs: BTreeSet<NameHash> = lost.map(|step| step.run.key).collect();
    steps.iter().filter(move |step| runs.contains(&step.run.key)).filter_map(|step| {
        let EventContent::Step(_, name) = &step.content else { return None };
        Some(Dataset { namespace: step.run.namespace.clone(), name: name.clone() })
    })
}
