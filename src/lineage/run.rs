//! Assembles runs from their events: when each run ran, and whether its timestamps are trustworthy.
//!
//! This module does not compare accesses. Invariant: a run does not depend on the order or repetition of its
//! events.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::{
    RulesVersion,
    event::{Dataset, EventContent, ExclusionReason, LineageEvent, RunMetadata, RunName, RunPhase},
    flaws::{Flaw, Flaws},
    live::TrackerHistory,
    order::MAX_ANCESTORS,
    rows::NameHash,
    statements,
};
use quorate_types::{Millis, UnixMillis};

/// How long a task may still send events after its workflow has ended. This is also the allowed clock skew
/// between the two.
pub(crate) const WORKFLOW_END_GRACE: Millis = Millis::from_secs(30);

/// The maximum delivery delay of an event, equal to the relay's default `--max-age`. A larger delay indicates
/// a wrong clock.
pub(crate) const MAX_DELIVERY_DELAY: Millis = Millis::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum RunEnding {
    Completed,
    Failed,
    /// The run reported no end, and its next attempt started.
    Retried,
    /// The run reported no end, and its workflow ended.
    Orphaned,
    /// The run has sent no event since an ancestor failed or its parent ended. It may still be running.
    Abandoned,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct LineageRun {
    pub(crate) name: RunName,
    pub(crate) facts: RunMetadata,
    /// The time of the run's latest event of any type.
    pub(crate) last_event_at: UnixMillis,
    /// The times of the run's first and last START events. A run can have several, because Spark starts and
    /// completes one run several times. The fields `runs` and `ends` hold the same time range for the run's
    /// RUNNING events and end events.
    starts: Option<EventTimeRange>,
    runs: Option<EventTimeRange>,
    ends: Option<EventTimeRange>,
    has_failed: bool,
    /// The end inferred from other runs, if this run reported none.
    presumed: Option<(UnixMillis, RunEnding)>,
    has_two_jobs: bool,
    exclusion: ExclusionReason,
    is_outside_workflow: bool,
}

type EventTimeRange = (UnixMillis, UnixMillis);

fn extend_time_range(span: &mut Option<EventTimeRange>, at: UnixMillis) {
    *span = Some(span.map_or((at, at), |(first, last)| (first.min(at), last.max(at))));
}

impl LineageRun {
    pub(crate) fn start_time(&self) -> Option<UnixMillis> {
        self.starts.map(|(first, _)| first)
    }

    /// Returns the times of the first and last events that show the run as running.
    pub(crate) fn observed_range(&self) -> Option<EventTimeRange> {
        let (first, _) = self.starts.or(self.runs).or(self.ends)?;
        let (_, last) = self.ends.or(self.runs).or(self.starts)?;
        Some((first, last))
    }

    /// Returns the time of the first event that shows the run as running.
    pub(crate) fn first_observed_at(&self) -> Option<UnixMillis> {
        self.observed_range().map(|(first, _)| first)
    }

    /// Returns the time of the run's reported or presumed end.
    pub(crate) fn end_time(&self) -> Option<UnixMillis> {
        self.end_time_and_outcome().map(|(at, _)| at)
    }

    pub(crate) fn end_time_and_outcome(&self) -> Option<(UnixMillis, RunEnding)> {
        let ending = if self.has_failed { RunEnding::Failed } else { RunEnding::Completed };
        self.ends.map(|(_, last)| (last, ending)).or(self.presumed)
    }

    pub(crate) fn exclude(&mut self, reason: ExclusionReason) {
        self.exclusion = self.exclusion.max(reason);
    }

    pub(crate) const fn has_reported_end(&self) -> bool {
        self.ends.is_some()
    }

    /// Returns whether the run has valid timestamps, was seen running, and may still send events.
    pub(crate) fn is_open(&self, now: UnixMillis) -> bool {
        let may_still_report = match self.end_time_and_outcome() {
            None | Some((_, RunEnding::Abandoned)) => true,
            Some((at, RunEnding::Orphaned)) => now < at.plus(WORKFLOW_END_GRACE),
            Some((_, RunEnding::Completed | RunEnding::Failed | RunEnding::Retried)) => false,
        };
        may_still_report && self.observed_range().is_some() && self.timestamp_problem().is_none()
    }

    /// Returns the data quality problem that makes the run's timestamps unusable, if any. Of several
    /// problems, the most specific is returned, so a wrong clock comes last.
    pub(crate) fn timestamp_problem(&self) -> Option<Flaw> {
        match self.exclusion {
            // One of the run's events was rejected.
            ExclusionReason::Rejected => return Some(Flaw::BadEvent),
            // The run's end may have been among missed events.
            ExclusionReason::Unconfirmed => return Some(Flaw::NoEnd),
            ExclusionReason::None | ExclusionReason::Late | ExclusionReason::ClockOff => {}
        }
        if self.has_two_jobs {
            return Some(Flaw::ReusedRunId);
        }
        if let Some(flaw) = self.start_and_end_conflict() {
            return Some(flaw);
        }
        let has_wrong_time = self.exclusion != ExclusionReason::None || self.is_outside_workflow;
        has_wrong_time.then_some(Flaw::ClockOff)
    }

    /// Returns the flaw of a run that ended before it started, or started again long after it had ended.
    fn start_and_end_conflict(&self) -> Option<Flaw> {
        let (first_start, last_start) = self.starts?;
        let (first_end, last_end) = self.ends?;
        if last_end < first_start {
            return Some(Flaw::EndBeforeStart);
        }
        let restarts_after_end = last_start > first_end.plus(WORKFLOW_END_GRACE);
        restarts_after_end.then_some(Flaw::ReusedRunId)
    }

    /// Returns the flaw of a run that was seen running but lacks its start event, or `is_over` and lacks its
    /// end event.
    fn missing_event(&self, is_over: bool) -> Option<Flaw> {
        self.observed_range()?;
        if self.starts.is_none() {
            return Some(Flaw::NoStart);
        }
        (is_over && self.ends.is_none()).then_some(Flaw::NoEnd)
    }

    fn attempt(&self) -> Option<u64> {
        self.facts.task.as_ref()?.attempt
    }

    /// Returns the key shared by all attempts of a task: workflow run, job name and map index.
    fn task_instance_key(&self) -> Option<(NameHash, &str, Option<u64>)> {
        Some((self.facts.parent?, &self.name.job, self.facts.task.as_ref().and_then(|task| task.map_index)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Runs(pub(crate) BTreeMap<NameHash, LineageRun>, #[borsh(skip)] pub(crate) RunContext);

/// The data needed to interpret the events of runs: the rules version, and the history that the live hazard
/// detector keeps between windows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunContext {
    pub(crate) version: RulesVersion,
    pub(crate) history: TrackerHistory,
}

/// The start time and the attempt number of each run, by [`LineageRun::task_instance_key`].
type TaskAttempts<'a> = BTreeMap<(NameHash, &'a str, Option<u64>), BTreeMap<UnixMillis, Option<u64>>>;

/// What a run's workflow and its later attempts imply about it.
#[derive(Default)]
struct Inference {
    presumed_end: Option<(UnixMillis, RunEnding)>,
    is_outside_workflow: bool,
}

impl Runs {
    pub(crate) const fn context(&self) -> &RunContext {
        &self.1
    }

    pub(crate) const fn context_mut(&mut self) -> &mut RunContext {
        &mut self.1
    }

    pub(crate) fn get(&self, key: &NameHash) -> Option<&LineageRun> {
        self.0.get(key)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&NameHash, &LineageRun)> {
        self.0.iter()
    }

    /// Iterates over all runs, including those whose timestamps are not trustworthy.
    pub(crate) fn all(&self) -> impl Iterator<Item = &LineageRun> {
        self.0.values()
    }

    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut LineageRun> {
        self.0.values_mut()
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&LineageRun) -> bool) {
        self.0.retain(|_, run| keeps(run));
    }

    pub(crate) fn remove(&mut self, key: &NameHash) {
        self.0.remove(key);
    }

    pub(crate) fn uses_rules_3(&self) -> bool {
        self.context().version >= RulesVersion::Three
    }

    /// Maps each name that a `symlinks` facet links to the single name chosen to represent its data set. The
    /// map is empty under rules 2.
    pub(crate) fn representative_names(&self) -> BTreeMap<&Dataset, &Dataset> {
        let links = &self.context().history.links;
        if !self.uses_rules_3() {
            return links.representative_names(std::iter::empty());
        }
        links.representative_names(self.all().map(|run| &run.facts.mentions[..]))
    }

    /// Adds an event to its run. Returns whether the event may reveal a previously unknown overlap in the
    /// past.
    pub(crate) fn add(&mut self, event: LineageEvent) -> bool {
        let at = event.timestamp();
        let EventContent::Run(phase, facts) = event.content else { return false };
        let follows_symlinks = self.uses_rules_3();
        if follows_symlinks {
            self.context_mut().history.links.add(&facts.mentions, at);
        }
        let run = self.0.entry(event.run.key).or_insert_with(|| LineageRun {
            name: event.run.clone(),
            facts: RunMetadata::default(),
            last_event_at: at,
            starts: None,
            runs: None,
            ends: None,
            has_failed: false,
            presumed: None,
            has_two_jobs: false,
            exclusion: ExclusionReason::None,
            is_outside_workflow: false,
        });
        // If one of these facts changes, the run may overlap others in a way that was not known.
        let overlap_facts = |run: &LineageRun| {
            let presumed_end = if run.has_reported_end() { None } else { run.presumed };
            (run.start_time(), run.facts.mentions.len(), presumed_end)
        };
        let before = overlap_facts(run);
        run.has_two_jobs |= run.name != event.run;
        // Of conflicting names, keep the least, so that event order does not matter. A placeholder's name may
        // be incomplete.
        if event.run < run.name && event.exclusion != ExclusionReason::Rejected {
            run.name = event.run;
        }
        run.exclude(event.exclusion);
        run.has_failed |= phase == RunPhase::Fail;
        run.last_event_at = run.last_event_at.max(at);
        run.facts.merge(*facts);
        match phase {
            RunPhase::Start => extend_time_range(&mut run.starts, at),
            RunPhase::Running => extend_time_range(&mut run.runs, at),
            RunPhase::Complete | RunPhase::Fail => extend_time_range(&mut run.ends, at),
            RunPhase::Other => {}
        }
        before != overlap_facts(run)
    }

    /// Updates each run with what can be inferred from its workflow run and its later attempts, such as an
    /// end that it never reported. An inferred end is kept even after those related runs are evicted.
    pub(crate) fn infer_from_related_runs(&mut self) {
        // Rules 2 know neither statements as child runs nor jobs that outlive their parents.
        if self.uses_rules_3() {
            self.exclude_parents_of_lost_statements();
            // The first pass finds the retried tasks, and the second one the jobs that they leave behind.
            self.infer_missing_ends();
        }
        self.infer_missing_ends();
    }

    /// Excludes each run that has an excluded SQL statement as a child run, because its effect is then unknown.
    fn exclude_parents_of_lost_statements(&mut self) {
        let mut parents = Vec::new();
        for run in self.all().filter(|run| run.exclusion != ExclusionReason::None) {
            if let Some(parent) = statements::statement_parent(self, run) {
                parents.push((parent.name.key, run.exclusion));
            }
        }
        for (parent, reason) in parents {
            self.0.entry(parent).and_modify(|parent| parent.exclude(reason));
        }
    }

    /// Sets each run's presumed end, and flags the runs whose times contradict those of their workflow.
    fn infer_missing_ends(&mut self) {
        // The start of a task's next attempt shows that the previous one has ended.
        let mut attempts = TaskAttempts::new();
        for run in self.valid_runs() {
            if let Some((instance, start)) = run.task_instance_key().zip(run.start_time()) {
                attempts.entry(instance).or_default().insert(start, run.attempt());
            }
        }
        // These are collected first, because inferring reads the other runs.
        let inferences: Vec<_> =
            self.all().map(|run| self.infer(run, &attempts).unwrap_or_default()).collect();
        for (run, inference) in self.all_mut().zip(inferences) {
            run.presumed = inference.presumed_end;
            run.is_outside_workflow |= inference.is_outside_workflow;
        }
    }

    /// Returns what related runs imply about `run`, or `None` if it has no parent or was never seen running.
    fn infer(&self, run: &LineageRun, attempts: &TaskAttempts<'_>) -> Option<Inference> {
        let (first, last) = run.observed_range()?;
        let task_instance = run.task_instance_key()?;
        // A job submitted by a task may outlive the task, so a parent that is a task does not count as the
        // workflow.
        let workflow = self
            .parent(run)
            .filter(|parent| parent.facts.task.is_none() && parent.timestamp_problem().is_none());
        let workflow_start = workflow.and_then(LineageRun::start_time);
        let workflow_end = workflow.and_then(|workflow| workflow.ends).map(|(_, at)| at);
        // A detached job outlives its parent, but a task does not outlive its workflow.
        let may_outlive = self.uses_rules_3() && run.facts.task.is_none();
        let is_early = workflow_start.is_some_and(|start| first.plus(WORKFLOW_END_GRACE) < start);
        let is_late = !may_outlive && workflow_end.is_some_and(|end| last > end.plus(MAX_DELIVERY_DELAY));
        let is_outside_workflow = is_early || is_late;
        if run.has_reported_end() {
            return Some(Inference { presumed_end: None, is_outside_workflow });
        }

        // The run reported no end. It is presumed to have ended when it was retried, when an enclosing run
        // ended, or at an end that was inferred earlier, whichever comes first.
        let by_retry = attempts.get(&task_instance).and_then(|starts| end_by_retry(run, last, starts));
        // An abandoned job may still be running, whereas an orphaned task has ended with its workflow.
        // Neither has ended before it was `last` seen running.
        let by_ancestor = if may_outlive {
            let ended = workflow_end.into_iter().chain(self.first_ancestor_failure(run)).min();
            ended.map(|at| (at.max(last), RunEnding::Abandoned))
        } else {
            workflow_end.map(|at| (at.max(last), RunEnding::Orphaned))
        };
        // An end that was inferred before stays valid, unless the run has been seen running since.
        let inferred_earlier = run.presumed.filter(|(at, _)| *at >= last);
        let presumed_end = [by_retry, by_ancestor, inferred_earlier].into_iter().flatten().min();
        Some(Inference { presumed_end, is_outside_workflow })
    }

    /// Returns the earliest time at which an ancestor of `run` failed or was retried.
    fn first_ancestor_failure(&self, run: &LineageRun) -> Option<UnixMillis> {
        let ancestors = std::iter::successors(self.parent(run), |run| self.parent(run)).take(MAX_ANCESTORS);
        let ends = ancestors.filter_map(LineageRun::end_time_and_outcome);
        let failures = ends.filter(|(_, ending)| matches!(ending, RunEnding::Failed | RunEnding::Retried));
        failures.map(|(at, _)| at).min()
    }

    pub(crate) fn parent(&self, run: &LineageRun) -> Option<&LineageRun> {
        self.get(&run.facts.parent?)
    }

    /// Returns the outermost run that a run is part of, or the run itself.
    pub(crate) fn outermost_run(&self, run: &LineageRun) -> NameHash {
        let ancestors = std::iter::successors(run.facts.parent, |key| self.get(key)?.facts.parent);
        ancestors.take(MAX_ANCESTORS).last().unwrap_or(run.name.key)
    }

    /// Returns the runs whose timestamps are trustworthy.
    pub(crate) fn valid_runs(&self) -> impl Iterator<Item = &LineageRun> {
        self.all().filter(|run| run.timestamp_problem().is_none())
    }

    /// Records the data quality problems of all runs in `flaws`. `now` is `None` when analyzing a recording,
    /// where no more end events can arrive.
    pub(crate) fn record_data_problems(&self, now: Option<UnixMillis>, flaws: &mut Flaws) {
        for run in self.all() {
            let RunMetadata { script, mentions, .. } = &run.facts;
            let is_over = now.is_none_or(|now| !run.is_open(now));
            // A statement's outputs are reported by its parent run.
            let lacks_outputs = is_over
                && statements::statement_parent(self, run).is_none()
                && mentions.iter().all(|mention| mention.write.is_none());
            if let Some(flaw) = run.timestamp_problem().or_else(|| run.missing_event(is_over)) {
                flaws.record(flaw, &run.name);
            }
            let Some(script) = script else { continue };
            if !script.is_fully_parsed {
                flaws.record(Flaw::UnreadableSql, &run.name);
            } else if script.has_writes() && lacks_outputs {
                flaws.record(Flaw::NoOutputs, &run.name);
            }
        }
    }
}

/// Returns the start of the attempt that replaced `run`, as that run's end. `last` is when the run was last seen,
/// and `starts` has the attempt number for each start of its task.
fn end_by_retry(
    run: &LineageRun,
    last: UnixMillis,
    starts: &BTreeMap<UnixMillis, Option<u64>>,
) -> Option<(UnixMillis, RunEnding)> {
    let (next_start, next_attempt) = starts.range(last.plus(Millis::new(1))..).next()?;
    let is_same_attempt = next_attempt.is_some() && *next_attempt == run.attempt();
    if is_same_attempt { None } else { Some((*next_start, RunEnding::Retried)) }
}
