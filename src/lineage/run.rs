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
        Some((self.starts.or(self.runs).or(self.ends)?.0, self.ends.or(self.runs).or(self.starts)?.1))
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

    pub(crate) fn is_open(&self, now: UnixMillis) -> bool {
        let may_report = |(at, ending): (UnixMillis, RunEnding)| {
            ending == RunEnding::Abandoned
                || ending == RunEnding::Orphaned && now < at.plus(WORKFLOW_END_GRACE)
        };
        self.observed_range().is_some()
            && self.timestamp_problem().is_none()
            && self.end_time_and_outcome().is_none_or(may_report)
    }

    /// Returns the data quality problem that makes the run's timestamps unusable, if any.
    pub(crate) fn timestamp_problem(&self) -> Option<Flaw> {
        let both = self.starts.zip(self.ends);
        if self.exclusion == ExclusionReason::Rejected {
            Some(Flaw::BadEvent)
        } else if self.exclusion == ExclusionReason::Unconfirmed {
            Some(Flaw::NoEnd)
        } else if self.has_two_jobs {
            Some(Flaw::ReusedRunId)
        } else if both.is_some_and(|(starts, ends)| ends.1 < starts.0) {
            Some(Flaw::EndBeforeStart)
        } else if both.is_some_and(|(starts, ends)| starts.1 > ends.0.plus(WORKFLOW_END_GRACE)) {
            Some(Flaw::ReusedRunId)
        } else {
            (self.exclusion != ExclusionReason::None || self.is_outside_workflow).then_some(Flaw::ClockOff)
        }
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

impl Runs {
    pub(crate) fn uses_rules_3(&self) -> bool {
        self.1.version >= RulesVersion::Three
    }

    /// Maps each name that a `symlinks` facet links to the single name chosen to represent its data set. The
    /// map is empty under rules 2.
    pub(crate) fn representative_names(&self) -> BTreeMap<&Dataset, &Dataset> {
        let runs = self.0.values().filter(|_| self.uses_rules_3());
        self.1.history.links.representative_names(runs.map(|run| &run.facts.mentions[..]))
    }

    /// Adds an event to its run. Returns whether the event may reveal a previously unknown overlap in the
    /// past.
    pub(crate) fn add(&mut self, event: LineageEvent) -> bool {
        let at = event.timestamp();
        let EventContent::Run(phase, facts) = event.content else { return false };
        if self.uses_rules_3() {
            self.1.history.links.add(&facts.mentions, at);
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
        let news = |run: &LineageRun| {
            (run.start_time(), run.facts.mentions.len(), run.presumed.filter(|_| run.ends.is_none()))
        };
        let before = news(run);
        run.has_two_jobs |= run.name != event.run;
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
        before != news(run)
    }

    /// Updates each run with what can be inferred from its workflow run and its later attempts, such as an
    /// end that it never reported. An inferred end is kept even after those related runs are evicted.
    pub(crate) fn infer_from_related_runs(&mut self) {
        if self.uses_rules_3() {
            let lost = self.0.values().filter(|run| run.exclusion != ExclusionReason::None);
            // If one of a run's statements is lost, the run's effect is unknown.
            let owners = lost
                .filter_map(|run| Some((statements::statement_parent(self, run)?.name.key, run.exclusion)));
            for (owner, exclusion) in Vec::from_iter(owners) {
                self.0.entry(owner).and_modify(|owner| owner.exclude(exclusion));
            }
            // The first pass finds the retried tasks, and the second one the jobs that they leave behind.
            self.infer_missing_ends();
        }
        self.infer_missing_ends();
    }

    fn infer_missing_ends(&mut self) {
        let mut attempts: BTreeMap<_, BTreeMap<UnixMillis, Option<u64>>> = BTreeMap::new();
        for run in self.valid_runs() {
            if let Some((instance, start)) = run.task_instance_key().zip(run.start_time()) {
                attempts.entry(instance).or_default().insert(start, run.attempt());
            }
        }
        let settle = |run: &LineageRun| {
            let (first, last) = run.observed_range()?;
            // A job submitted by a task may outlive the task.
            let workflow = self
                .parent(run)
                .filter(|parent| parent.facts.task.is_none() && parent.timestamp_problem().is_none());
            let ended = workflow.and_then(|workflow| workflow.ends).map(|(_, at)| at);
            let is_early = workflow
                .and_then(LineageRun::start_time)
                .is_some_and(|start| first.plus(WORKFLOW_END_GRACE) < start);
            // A detached job outlives its parent, but a task does not outlive its workflow.
            let may_outlive = self.uses_rules_3() && run.facts.task.is_none();
            let is_outside =
                is_early || !may_outlive && ended.is_some_and(|at| last > at.plus(MAX_DELIVERY_DELAY));
            let ancestors =
                std::iter::successors(self.parent(run), |run| self.parent(run)).take(MAX_ANCESTORS);
            let failures = ancestors
                .filter_map(LineageRun::end_time_and_outcome)
                .filter(|(_, ending)| matches!(ending, RunEnding::Failed | RunEnding::Retried));
            let failed = failures.map(|(at, _)| at).min().filter(|_| may_outlive);
            let unreported = if may_outlive { RunEnding::Abandoned } else { RunEnding::Orphaned };
            let next = attempts
                .get(&run.task_instance_key()?)
                .and_then(|all| all.range(last.plus(Millis::new(1))..).next());
            let retried = next.filter(|(_, attempt)| attempt.is_none() || **attempt != run.attempt());
            let ends = [
                retried.map(|(at, _)| (*at, RunEnding::Retried)),
                ended.into_iter().chain(failed).min().map(|at| (at.max(last), unreported)),
            ];
            let noted = run.presumed.filter(|(at, _)| *at >= last);
            Some((ends.into_iter().flatten().chain(noted).min().filter(|_| run.ends.is_none()), is_outside))
        };
        let settled: Vec<_> = self.0.values().map(settle).collect();
        for (run, settled) in self.0.values_mut().zip(settled) {
            let (presumed, is_outside) = settled.unwrap_or_default();
            run.presumed = presumed;
            run.is_outside_workflow |= is_outside;
        }
    }

    pub(crate) fn parent(&self, run: &LineageRun) -> Option<&LineageRun> {
        self.0.get(&run.facts.parent?)
    }

    /// Returns the outermost run that a run is part of, or the run itself.
    pub(crate) fn outermost_run(&self, run: &LineageRun) -> NameHash {
        let ancestors = std::iter::successors(run.facts.parent, |key| self.0.get(key)?.facts.parent);
        ancestors.take(MAX_ANCESTORS).last().unwrap_or(run.name.key)
    }

    /// Returns the runs whose timestamps are trustworthy.
    pub(crate) fn valid_runs(&self) -> impl Iterator<Item = &LineageRun> {
        self.0.values().filter(|run| run.timestamp_problem().is_none())
    }

    /// Records the data quality problems of all runs in `flaws`. `now` is `None` when analyzing a recording,
    /// where no more end events can arrive.
    pub(crate) fn record_data_problems(&self, now: Option<UnixMillis>, flaws: &mut Flaws) {
        for run in self.0.values() {
            let RunMetadata { script, mentions, .. } = &run.facts;
            let is_over = now.is_none_or(|now| !run.is_open(now));
            let no_start = (run.starts.is_none() && run.observed_range().is_some()).then_some(Flaw::NoStart);
            let no_end =
                (run.ends.is_none() && run.observed_range().is_some() && is_over).then_some(Flaw::NoEnd);
            let lacks_outputs = is_over
                && statements::statement_parent(self, run).is_none()
                && mentions.iter().all(|mention| mention.write.is_none());
            let of_sql = script.as_ref().and_then(|script| match script.is_fully_parsed {
                false => Some(Flaw::UnreadableSql),
                true => (script.has_writes() && lacks_outputs).then_some(Flaw::NoOutputs),
            });
            for flaw in run.timestamp_problem().or(no_start).or(no_end).into_iter().chain(of_sql) {
                flaws.record(flaw, &run.name);
            }
        }
    }
}
