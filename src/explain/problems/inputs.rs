//! Remembers what shows that a missing counter should be there: whether its source still sends, and whether a model's
//! other series show jobs that it should have counted.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::watch::{Moment, time_between};
use quorate_documents::policy::Indicator;
use quorate_monitor::Catalog;
use quorate_types::{Millis, Quantity, SourceId, UnixMillis, WindowIndex};

/// The number of sources that are remembered. The monitor has fewer at a time.
const MAX_SOURCES: usize = 1_024;

/// The number of windows after which jobs that went missing once, for example in a purge, no longer count.
const IMBALANCE_WINDOWS: u32 = 12;

/// The number of windows by which a backlog's gauge may show the last arrivals later than their counter.
const GAUGE_LAG_WINDOWS: u32 = 6;

/// What one replica has observed of the policies' inputs since its process started.
#[derive(Debug, Default)]
pub struct InputActivity {
    sources: BTreeMap<SourceId, SourceRun>,
    /// Whether every live source has had the time to send.
    is_complete: bool,
    balances: BTreeMap<String, JobBalance>,
    with_repeated_gaps: BTreeSet<String>,
    /// The sources that the policies named at their last review.
    pub(super) named_sources: Vec<SourceId>,
}

/// A source's newest run of exports without a long pause.
#[derive(Clone, Copy, Debug)]
struct SourceRun {
    accepted: u64,
    started: Millis,
    last: Moment,
    /// The time of the export before the last.
    previous: UnixMillis,
    /// Whether the source is known to export all the time, so that its silence is a loss. A periodic source
    /// becomes steady once it has exported for `page_after` without a long pause. Silence is normal for a
    /// source that only reports events.
    is_steady: bool,
    is_paused: bool,
}

/// What one window shows of a model's jobs. A counter is `None` if it had samples and now has none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobCounts {
    pub(crate) window: WindowIndex,
    pub(crate) arrived: Option<Quantity>,
    pub(crate) completed: Option<Quantity>,
    pub(crate) waiting: Quantity,
    /// The largest number of jobs that can be running.
    pub(crate) slots: Quantity,
}

/// Counts a model's jobs while a counter is missing. Jobs are conserved, so the others can prove that it should have risen.
#[derive(Clone, Copy, Debug)]
struct JobBalance {
    newest: JobCounts,
    /// While arrivals are missing: the limits within which the other series stay if no job arrives.
    without_arrivals: Option<ArrivalBounds>,
    /// While completions are missing: how many more jobs can start without a completion.
    without_completions: Option<Quantity>,
    /// The number of windows since `without_completions` last fell, while it is negative.
    unchanged_for: u32,
    /// The number of windows since a job completed or waited.
    idle_for: u32,
    /// The number of windows for which arrivals have been missing.
    missing_for: u32,
}

#[derive(Clone, Copy, Debug)]
struct ArrivalBounds {
    lowest_backlog: Quantity,
    /// How many more jobs can complete without an arrival.
    completions_left: Quantity,
}

impl ArrivalBounds {
    /// Returns the bounds from the window `now` on. Only the jobs that wait or run then can still complete.
    fn starting_at(now: JobCounts) -> Self {
        Self { lowest_backlog: now.waiting, completions_left: now.waiting.plus(now.slots) }
    }

    /// Returns the bounds after one more window without arrivals.
    fn after(self, now: JobCounts) -> Self {
        Self {
            lowest_backlog: self.lowest_backlog.min(now.waiting),
            completions_left: self.completions_left.minus(now.completed.unwrap_or(Quantity::ZERO)),
        }
    }
}

impl JobBalance {
    /// Returns an autoscaler's job balance after the window `now`. While its counter of arrivals or
    /// completions is missing, the balance tracks how many jobs can finish without an arrival, and how many
    /// can start without a completion. A negative number proves that the missing counter should have risen.
    fn after(before: Option<Self>, now: JobCounts) -> Self {
        // Policies can be reviewed several times in one window, which must count only once.
        if let Some(before) = before
            && before.newest.window == now.window
        {
            return before;
        }

        let has_completions = now.completed.is_some_and(|completed| completed > Quantity::ZERO);
        let is_idle = !has_completions && now.waiting == Quantity::ZERO;
        // `idle_for`, `missing_for` and `unchanged_for` count consecutive windows.
        let idle_for = match before {
            Some(before) if is_idle => before.idle_for.saturating_add(1),
            Some(_) | None => 0,
        };
        let missing_for = match before {
            Some(before) if before.without_arrivals.is_some() => before.missing_for.saturating_add(1),
            Some(_) | None => 0,
        };
        // The bounds start again after a long idle period. They also do so during the first windows without
        // arrivals, because the backlog's gauge can show the last arrivals later than their counter did.
        let must_restart = idle_for >= IMBALANCE_WINDOWS || missing_for < GAUGE_LAG_WINDOWS;
        let previous_bounds =
            if must_restart { None } else { before.and_then(|before| before.without_arrivals) };
        let without_arrivals = now.arrived.is_none().then(|| match previous_bounds {
            Some(bounds) => bounds.after(now),
            None => ArrivalBounds::starting_at(now),
        });

        // A deficit that has stopped growing was a one-off, such as a purge, so the count starts again.
        // A deficit means that more jobs have started than the slots allow without a completion.
        let before = before.filter(|before| before.unchanged_for < IMBALANCE_WINDOWS);
        let without_completions = now.completed.is_none().then(|| Self::free_slots(before, now));
        let unchanged_for = match before {
            Some(before) if before.has_steady_deficit(without_completions) => before.unchanged_for + 1,
            Some(_) | None => 0,
        };
        Self { newest: now, without_arrivals, without_completions, unchanged_for, idle_for, missing_for }
    }

    /// Returns how many more jobs can start after the window `now`, if none has completed since the counter
    /// of completions went missing.
    fn free_slots(before: Option<Self>, now: JobCounts) -> Quantity {
        let Some(Self { without_completions: Some(free_slots), newest: previous, .. }) = before else {
            return now.slots; // The count starts in this window.
        };
        // Each job that arrived or left the backlog has taken a slot.
        let arrived = now.arrived.unwrap_or(Quantity::ZERO);
        free_slots.minus(arrived).plus(now.waiting).minus(previous.waiting)
    }

    /// Returns whether more jobs had started than there are slots, and `next_free_slots` is no lower.
    fn has_steady_deficit(&self, next_free_slots: Option<Quantity>) -> bool {
        self.without_completions
            .zip(next_free_slots)
            .is_some_and(|(free, next)| free < Quantity::ZERO && free <= next)
    }
}

/// The state of the sources from which an input can come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceState {
    /// The replica has only just started.
    Unknown,
    /// They have sent nothing since the replica started, and were not steady before.
    Absent,
    /// One of them sends, or they have only ever reported occasional events.
    Present,
    SilentSince(UnixMillis),
}

/// The durations by which activity is judged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Durations {
    pub(super) observed: Millis,
    pub(super) longest_pause: Millis,
    pub(super) steady_after: Millis,
}

impl InputActivity {
    /// Starts with the sources that were steady in an earlier process, so that they are missed if they never return.
    pub(super) fn new(steady: impl IntoIterator<Item = SourceId>, now: Moment) -> Self {
        let run = SourceRun {
            accepted: 0,
            started: now.elapsed,
            last: now,
            previous: UnixMillis::ZERO,
            is_steady: true,
            is_paused: false,
        };
        Self {
            sources: steady.into_iter().take(MAX_SOURCES).map(|source| (source, run)).collect(),
            ..Self::default()
        }
    }

    /// Returns the sources whose silence is a loss.
    pub fn steady_sources(&self) -> impl Iterator<Item = &SourceId> {
        self.sources.iter().filter(|(_, run)| run.is_steady).map(|(source, _)| source)
    }

    /// Records each source's total of accepted points, including those that no policy reads, and derives its
    /// state. A source is "paused" after `longest_pause` without an export. A periodic source becomes
    /// "steady", so that its silence counts as a loss, once it has exported for `steady_after` without a
    /// pause.
    pub(super) fn record_sources<'a>(
        &mut self,
        counts: impl Iterator<Item = (&'a SourceId, u64)>,
        is_periodic: impl Fn(&SourceId) -> bool,
        now: Moment,
        durations: Durations,
    ) {
        for (source, accepted) in counts.filter(|(_, accepted)| *accepted > 0) {
            if let Some(run) = self.sources.get_mut(source) {
                let has_exported = run.accepted != accepted;
                if has_exported {
                    run.record_export(accepted, now);
                    let has_run_long = time_between(run.started, now.elapsed) >= durations.steady_after;
                    run.is_steady = run.is_steady || (is_periodic(source) && has_run_long);
                }
            } else if self.sources.len() < MAX_SOURCES {
                let run = SourceRun {
                    accepted,
                    started: now.elapsed,
                    last: now,
                    previous: UnixMillis::ZERO,
                    is_steady: false,
                    is_paused: false,
                };
                self.sources.insert(source.clone(), run);
            }
        }
        for run in self.sources.values_mut() {
            run.is_paused = time_between(run.last.elapsed, now.elapsed) > durations.longest_pause;
        }
        // After observing for this long, every live source has exported, so the list of sources is complete.
        self.is_complete = durations.observed > durations.longest_pause;
    }

    /// Records the jobs of each model that lacks a counter.
    pub(super) fn record_jobs<'a>(&mut self, models: impl Iterator<Item = (&'a str, JobCounts)>) {
        let before = std::mem::take(&mut self.balances);
        for (policy, jobs) in models {
            let balance = JobBalance::after(before.get(policy).copied(), jobs);
            self.balances.insert(policy.to_owned(), balance);
        }
    }

    /// Returns whether jobs must have arrived since a model's counter of arrivals had a sample.
    pub(crate) fn has_uncounted_arrivals(&self, policy: &str) -> bool {
        let Some(balance) = self.balances.get(policy) else { return false };
        let Some(bounds) = balance.without_arrivals else { return false };
        balance.newest.waiting > bounds.lowest_backlog || bounds.completions_left < Quantity::ZERO
    }

    /// Returns whether jobs must have completed since a model's counter of completions had a sample.
    pub(crate) fn has_uncounted_completions(&self, policy: &str) -> bool {
        self.balances
            .get(policy)
            .and_then(|balance| balance.without_completions)
            .is_some_and(|free| free < Quantity::ZERO)
    }

    pub(super) fn has_sending_source(&self) -> bool {
        self.sources.values().any(|run| run.accepted > 0 && !run.is_paused)
    }

    /// Iterates over the steady sources that policies name and that have stopped, with the time of their last export.
    pub(super) fn silent_named_sources(&self) -> impl Iterator<Item = (&SourceId, UnixMillis)> {
        let runs = self.named_sources.iter().filter_map(|source| self.sources.get_key_value(source));
        runs.filter(|(_, run)| run.is_steady && run.is_paused).map(|(source, run)| (source, run.last.wall))
    }

    /// Returns the source that an input names. If it names none, returns those that have sent its metric, or else all.
    fn sources_of(&self, input: &Indicator, catalog: Option<&Catalog>) -> Vec<(&SourceId, &SourceRun)> {
        if let Some(source) = &input.selector.source {
            return Vec::from_iter(self.sources.get_key_value(source));
        }
        let senders = catalog.into_iter().flat_map(|catalog| catalog.senders_of(&input.selector.name));
        let senders = Vec::from_iter(senders.filter_map(|source| self.sources.get_key_value(source)));
        if senders.is_empty() { self.sources.iter().collect() } else { senders }
    }

    /// Returns whether an input comes from a periodic source, and it is certain that none of its sources has
    /// exported in `period`.
    pub(crate) fn awaits_export(
        &self,
        input: &Indicator,
        catalog: &Catalog,
        period: Range<UnixMillis>,
    ) -> bool {
        let sources = self.sources_of(input, Some(catalog));
        // Only the last two exports are stored. If the earlier one is too recent, it may lie in the period.
        let may_have_exported =
            |run: &SourceRun| run.previous >= period.start || period.contains(&run.last.wall);
        let is_periodic = sources.iter().any(|(source, _)| catalog.is_periodic(source));
        is_periodic && !sources.iter().any(|(_, run)| may_have_exported(run))
    }

    /// Records the policies whose readings show a symptom that gaps keep from their detector.
    pub(super) fn record_repeated_gaps(&mut self, policies: BTreeSet<String>) {
        self.with_repeated_gaps = policies;
    }

    pub(crate) fn has_repeated_gaps(&self, policy: &str) -> bool {
        self.with_repeated_gaps.contains(policy)
    }

    /// Returns whether the sources of an input still send.
    pub(crate) fn source_state(&self, input: &Indicator, catalog: Option<&Catalog>) -> SourceState {
        let runs = Vec::from_iter(self.sources_of(input, catalog).into_iter().map(|(_, run)| run));
        match runs.iter().map(|run| run.last.wall).max() {
            None if self.is_complete => SourceState::Absent,
            None => SourceState::Unknown,
            // Silence is a loss only if all sources are silent, and one of them used to export periodically.
            Some(last) if runs.iter().all(|run| run.is_paused) && runs.iter().any(|run| run.is_steady) => {
                SourceState::SilentSince(last)
            }
            Some(_) => SourceState::Present,
        }
    }
}

impl SourceRun {
    /// Records an export that has brought the source's total to `accepted`. After a pause, it starts a new run.
    const fn record_export(&mut self, accepted: u64, now: Moment) {
        if self.is_paused {
            self.started = now.elapsed;
            self.is_paused = false;
        }
        self.accepted = accepted;
        self.previous = self.last.wall;
        self.last = now;
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Durations, Indicator, InputActivity, JobCounts, Millis, Moment, Quantity, SourceId, SourceState,
        UnixMillis, WindowIndex,
    };
    use quorate_documents::policy::{Selector, SeriesAggregation, Statistic};

    const LONGEST_PAUSE: Millis = Millis::from_secs(120);

    /// Returns the state at `end` of a source that sent every 10 s until `last`.
    fn state_after(last: u64, end: u64, is_named: bool) -> SourceState {
        let source = SourceId::new("engine").expect("a valid name");
        let mut activity = InputActivity::default();
        for second in (0..=end).step_by(10) {
            let elapsed = Millis::from_secs(second);
            let now = Moment { wall: UnixMillis::new(second * 1_000), elapsed };
            let durations = Durations {
                observed: elapsed,
                longest_pause: LONGEST_PAUSE,
                steady_after: Millis::from_secs(600),
            };
            activity.record_sources([(&source, second.min(last))].into_iter(), |_| true, now, durations);
        }
        let selector = Selector {
            source: is_named.then_some(source),
            name: "failures".to_owned(),
            attributes: [].into(),
        };
        let input = Indicator { selector, statistic: Statistic::Increase, combine: SeriesAggregation::Sum };
        activity.source_state(&input, None)
    }

    #[test]
    fn only_a_source_that_has_sent_steadily_can_fall_silent() {
        for (last, end, state) in [
            (0, 60, SourceState::Unknown),
            (0, 200, SourceState::Absent),
            (60, 900, SourceState::Present),
            (700, 800, SourceState::Present),
            (700, 900, SourceState::SilentSince(UnixMillis::new(700_000))),
        ] {
            assert_eq!(
                [true, false].map(|is_named| state_after(last, end, is_named)),
                [state; 2],
                "{last}, {end}"
            );
        }
    }

    #[test]
    fn a_backlog_proves_lost_arrivals_unless_it_rose_just_after_the_last_ones() {
        for (rises_at, completed, is_lost) in [(2, 0, false), (2, 10, false), (20, 0, true)] {
            let mut activity = InputActivity::default();
            for window in 0..60_u64 {
                let worked = window.checked_sub(rises_at).map(|windows| windows * completed);
                let jobs = JobCounts {
                    window: WindowIndex::new(window),
                    arrived: None,
                    completed: Some(Quantity::from_u64(worked.map_or(0, |_| completed))),
                    waiting: Quantity::from_u64(worked.map_or(0, |worked| 900 - worked)),
                    slots: Quantity::from_u64(10),
                };
                activity.record_jobs([("goal", jobs)].into_iter());
            }
            assert_eq!(activity.has_uncounted_arrivals("goal"), is_lost, "{rises_at}, {completed}");
        }
    }

    #[test]
    fn surplus_completions_stop_counting_once_the_queue_is_idle() {
        let mut activity = InputActivity::default();
        let is_lost_in = |window| {
            let jobs = JobCounts {
                window: WindowIndex::new(window),
                arrived: None,
                completed: (window < 8).then(|| Quantity::from_u64(100)),
                waiting: Quantity::ZERO,
                slots: Quantity::from_u64(10),
            };
            activity.record_jobs([("goal", jobs)].into_iter());
            activity.has_uncounted_arrivals("goal").then_some(window)
        };
        assert_eq!(Vec::from_iter((0..100).filter_map(is_lost_in)), Vec::from_iter(6..19));
    }

    #[test]
    fn a_missing_counter_is_lost_only_if_the_other_series_prove_it() {
        // The arrivals, completions and backlogs of the last three windows with 10 slots, and whether each counter is lost.
        for (name, arrived, completed, backlogs, lost) in [
            ("a backlog drains", None, Some(100), [900, 800, 700], [false, false]),
            ("the last long jobs finish", None, Some(4), [0, 0, 0], [false, false]),
            ("jobs wait behind long ones", Some(5), None, [5, 10, 15], [false, false]),
            ("nothing moves", None, None, [900, 900, 900], [false, false]),
            ("jobs keep completing", None, Some(100), [0, 0, 0], [true, false]),
            ("the backlog grows", None, None, [900, 900, 950], [true, false]),
            ("jobs keep leaving the backlog", Some(100), None, [900, 900, 900], [false, true]),
        ] {
            let mut activity = InputActivity::default();
            let earlier = std::iter::repeat_n(backlogs[0], if arrived.is_none() { 5 } else { 0 });
            for (window, waiting) in (0..).zip(earlier.chain(backlogs)) {
                let jobs = JobCounts {
                    window: WindowIndex::new(window),
                    arrived: arrived.map(Quantity::from_u64),
                    completed: completed.map(Quantity::from_u64),
                    waiting: Quantity::from_u64(waiting),
                    slots: Quantity::from_u64(10),
                };
                // An operator's request causes a second review of the same window.
                (0..2).for_each(|_| activity.record_jobs([("goal", jobs)].into_iter()));
            }
            assert_eq!(
                [activity.has_uncounted_arrivals("goal"), activity.has_uncounted_completions("goal")],
                lost,
                "{name}"
            );
        }
    }
}
