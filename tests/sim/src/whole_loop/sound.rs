//! The invariant **Sound**: the reason for every plan was really true. The check uses no production code.
//!
//! A reason is checked against what the processes measured at each export, whether or not the export arrived. Failures
//! are checked against the times at which they happened.

use strum::VariantArray;

use super::{
    engine::{EngineSnapshot, Measurement},
    fault_effects::is_undisturbed,
    ledger::{ExportRecord, Ledger},
    network::ARRIVAL_DEADLINE,
    policy::{
        AGGREGATION_PERIOD, BACKLOG_THRESHOLD, FAILURE_THRESHOLD, GOAL_WAIT, PolicyKind, PolicyWithTarget,
    },
    scenario::LoopScenario,
    time::{LOOKBACK, Seconds, WINDOW, window_end},
    truth::{EngineTruth, Sample, TrueRange},
};

/// The maximum difference between two replicas' clocks if both are within the cluster's clock tolerance.
const CLOCK_TOLERANCE: Seconds = 2;

/// The number of windows with complete samples after which an earlier arrival rate no longer affects a capacity model,
/// and a goal.
const CAPACITY_MEMORY: usize = 6;
const GOAL_MEMORY: usize = 18;

/// An exception under which the simulator accepts a plan whose stated reason was false. Each covers a case
/// that no replica could detect, and includes the exceptions before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum FalseReasonException {
    /// The plan's stated reason is true without the processes that have started and not exported yet.
    NewWorker,
    /// The plan's stated reason is true if the processes are tasks that export once. None has exported twice yet.
    OnlyFirstExports,
    /// The plan's stated reason is true if requests whose loss no replica could detect are ignored. Those
    /// were lost or delayed before the first relay or replica, or sent to a deregistered relay. They are
    /// indistinguishable from a worker that sent nothing.
    HiddenRequests,
    /// The plan's stated reason is true if the samples' timestamps are trusted. An exporter's clock was
    /// ahead, and its request was delayed until the time in its timestamps, so an old sample looked new.
    FalseTime,
}

/// The result of checking a plan's reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    True,
    Excused(FalseReasonException),
    False,
}

/// A plan's reason, with the context needed to check it against the ground truth.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatedPlanReason<'a> {
    pub(super) scenario: &'a LoopScenario,
    pub(super) ledger: &'a Ledger,
    pub(super) history: &'a [EngineSnapshot],
    pub(super) watch: &'a PolicyWithTarget,
    /// The end of the window on which the plan was decided.
    pub(super) end: Seconds,
    /// The time since which the policy has been in force under rules 4.
    pub(super) in_force_since: Seconds,
    /// The target's slots before and after the plan, if it has any.
    pub(super) slots: Option<(u32, u32)>,
    /// Whether the plan's reason is that a bottleneck keeps more slots from finishing more jobs.
    pub(super) cites_bottleneck: bool,
    /// The time up to which job failures were already handled by a plan or a manual change. Earlier failures do not
    /// justify this plan.
    pub(super) answered_until: Seconds,
}

/// A plan's reason, with the measurements against which it is checked.
struct ReasonCheck<'a> {
    claim: StatedPlanReason<'a>,
    exception: Option<FalseReasonException>,
    truth: EngineTruth<'a>,
}

impl StatedPlanReason<'_> {
    pub(super) fn verdict(self) -> Verdict {
        if self.was_reason_true(None) {
            return Verdict::True;
        }
        let mut exceptions = FalseReasonException::VARIANTS.iter().copied();
        exceptions
            .find(|exception| self.was_reason_true(Some(*exception)))
            .map_or(Verdict::False, Verdict::Excused)
    }

    /// Returns whether the plan's stated reason was true, allowing for `exception` if one is given.
    fn was_reason_true(self, exception: Option<FalseReasonException>) -> bool {
        let Self { scenario, ledger, watch, end, .. } = self;
        let truth = EngineTruth::new(scenario, ledger, watch.engine, exception);
        let check = ReasonCheck { claim: self, exception, truth };
        let truth = &check.truth;
        let interval = scenario.engines[watch.engine].shortest_interval();
        let usual = scenario.engines[watch.engine].silence_interval();
        let allowed = (usual * u64::from(watch.milli_intervals)).div_ceil(1_000);
        let has_waiting = |end, jobs| truth.level(end, |measured| measured.queue).may_reach(jobs);
        let lacks_pollers =
            |end| truth.level(end, |measured| measured.pollers).may_be_at_most(watch.low_threshold);
        match watch.kind {
            PolicyKind::Absent => check.is_engine_silent(allowed, |_| true),
            PolicyKind::Inactive => check.is_engine_silent(allowed, |measured| measured.beats > 0),
            PolicyKind::Stall => {
                // The workers' exports may be spread evenly over the interval.
                let workers = scenario.engines[watch.engine].workers as u64;
                let usual = (interval / workers / WINDOW).max(1) * WINDOW;
                check.is_engine_silent(3 * usual, |measured| measured.completed > 0) && has_waiting(end, 1)
            }
            PolicyKind::Backlog => check.has_symptom_lasted(|end, has_begun| {
                has_waiting(end, if has_begun { watch.min_continuing_backlog() } else { BACKLOG_THRESHOLD })
            }),
            PolicyKind::FewPollers => check.has_symptom_lasted(|end, _| lacks_pollers(end)),
            PolicyKind::Expression => check.has_symptom_lasted(|end, _| {
                let pollers = truth.level(end, |measured| measured.pollers);
                has_waiting(end, BACKLOG_THRESHOLD)
                    || lacks_pollers(end)
                    || pollers.may_reach(watch.high_threshold())
            }),
            PolicyKind::FewCompletions => check.has_symptom_lasted(|end, _| {
                let completed = |window: &[Sample]| total(window, |measured| measured.completed);
                truth.sum_of_newest(end, completed).may_be_at_most(watch.low_threshold)
            }),
            PolicyKind::FewJobs => truth
                .exported_events(end, watch.setup.span, |measured| measured.completed)
                .may_be_at_most(watch.low_threshold),
            PolicyKind::Failures => check.has_many_failures(),
            PolicyKind::Latency => check.has_high_latency(),
            PolicyKind::Scale | PolicyKind::Goal => self.slots.is_some_and(|(before, after)| {
                if after < before { check.are_slots_enough(after) } else { check.are_slots_needed(after) }
            }),
        }
    }
}

fn total(window: &[Sample], events: impl Fn(&Measurement) -> u64) -> i64 {
    window.iter().map(|sample| events(&sample.truth)).sum::<u64>().cast_signed()
}

impl ReasonCheck<'_> {
    /// Returns the ends of the windows up to the one on which the plan was decided, oldest first.
    fn windows(&self) -> impl DoubleEndedIterator<Item = Seconds> + use<> {
        (1..=self.claim.end / WINDOW).map(|window| window * WINDOW)
    }

    fn has_many_failures(&self) -> bool {
        let StatedPlanReason { history, watch, end, answered_until, .. } = self.claim;
        let span = watch.setup.span.min(end.saturating_sub(answered_until));
        if self.exception == Some(FalseReasonException::FalseTime) {
            let exported = self.truth.exported_events(end, span, |measured| measured.failed[watch.dag]);
            let is_false = |export: &ExportRecord| self.truth.time_of(export) != export.at;
            return self.claim.ledger.exports[watch.engine].iter().any(is_false)
                && exported.may_reach(FAILURE_THRESHOLD);
        }
        let failed = |time| EngineSnapshot::before(history, time).failed[watch.dag];
        failed(end) - failed(end.saturating_sub(span)) >= FAILURE_THRESHOLD
    }

    /// Returns the rate of `jobs` in a window, in thousandths per second. Every job takes one slot for one second.
    fn rate(&self, end: Seconds, jobs: fn(&Measurement) -> u64) -> TrueRange {
        self.truth.sum_of_newest(end, |window| {
            let period: Seconds = window.iter().map(|sample| sample.period).sum();
            1_000 * total(window, jobs) / period.cast_signed()
        })
    }

    /// Returns the rate of arrivals under [`FalseReasonException::OnlyFirstExports`], or zero if that does not apply.
    fn rate_of_tasks(&self, end: Seconds) -> i64 {
        let StatedPlanReason { ledger, watch, in_force_since, .. } = self.claim;
        let has_worker = ledger.processes[watch.engine].iter().any(|process| {
            process.exports.iter().filter(|at| (in_force_since..end).contains(at)).count() > 1
        });
        let is_excused = self.exception >= Some(FalseReasonException::OnlyFirstExports);
        if !is_excused || has_worker || end <= in_force_since + LOOKBACK {
            return 0;
        }
        1_000 * self.truth.exported_events(end, WINDOW, |measured| measured.arrived).high
            / WINDOW.cast_signed()
    }

    /// Returns whether the policy's settings call for this many slots, at the highest recent arrival rate.
    fn are_slots_needed(&self, slots: u32) -> bool {
        let StatedPlanReason { watch, end, .. } = self.claim;
        let is_goal = watch.kind == PolicyKind::Goal;
        let mut complete =
            self.windows().rev().filter(|end| self.truth.has_sample(*end) && self.is_complete(*end));
        let oldest = complete.nth(if is_goal { GOAL_MEMORY } else { CAPACITY_MEMORY });
        let recent = self.windows().filter(|end| Some(*end) >= oldest);
        let highest = |end| self.rate(end, |measured| measured.arrived).high.max(self.rate_of_tasks(end));
        let rate = recent.map(highest).max().unwrap_or(0);
        let waiting = 1_000 * self.truth.level(end, |measured| measured.queue).high;
        let needed = if !is_goal {
            rate * 5 / 4 + waiting / AGGREGATION_PERIOD.cast_signed()
        } else if self.has_recently_hung() {
            // Every running or waiting job gets a worker (ANA-G9).
            let running = self.claim.slots.map_or(0, |(before, _)| 1_000 * i64::from(before));
            (rate * 3 / 2 + 2 * waiting / GOAL_WAIT.cast_signed() + 1_000).max(running + waiting)
        } else if self.windows().any(|end| self.is_complete(end)) {
            // A goal keeps spare workers, and a margin for the variance of the arrivals. New workers get half of their
            // start-up time for the jobs that are late.
            rate * 3 / 2 + 2 * waiting / GOAL_WAIT.cast_signed() + 1_000
        } else {
            // Until a goal has measured a job's duration, it may ask for one worker for each waiting job.
            rate * 3 / 2 + waiting + 1_000
        };
        1_000 * i64::from(slots) <= needed + 1_000
    }

    /// Returns whether the engine hung during a period that the newest exports cover.
    fn has_recently_hung(&self) -> bool {
        let StatedPlanReason { scenario, history, watch, end, .. } = self.claim;
        let start = end.saturating_sub(2 * scenario.engines[watch.engine].longest_gap());
        (start..=end).any(|time| EngineSnapshot::before(history, time).is_hung)
    }

    /// Returns whether this many slots can serve the newest rate of jobs, or its recent average.
    fn are_slots_enough(&self, slots: u32) -> bool {
        let StatedPlanReason { history, watch, end, cites_bottleneck, .. } = self.claim;
        let is_goal = watch.kind == PolicyKind::Goal;
        // A goal follows a rise of the rate slowly.
        let period = if is_goal { 2 * AGGREGATION_PERIOD } else { AGGREGATION_PERIOD };
        let can_serve = |jobs| {
            let recent = self.windows().filter(|window| window + period > end);
            let rates = Vec::from_iter(recent.filter_map(|end| self.rate(end, jobs).low));
            // A goal lets the queue absorb a rate that is slightly too high.
            let capacity = 1_000 * (u64::from(slots) + u64::from(is_goal));
            self.rate(end, jobs).may_be_at_most(capacity)
                || !rates.is_empty()
                    && rates.iter().sum::<i64>() <= (capacity * rates.len() as u64).cast_signed()
        };
        let was_hung = (end.saturating_sub(3 * AGGREGATION_PERIOD)..=end)
            .any(|time| EngineSnapshot::before(history, time).is_hung);
        can_serve(|measured| measured.arrived)
            || cites_bottleneck && was_hung && can_serve(|measured| measured.completed)
    }

    /// Returns whether the engine showed no activity in the last `span` seconds. A delayed request that
    /// arrives in that period counts as activity.
    fn is_engine_silent(&self, span: Seconds, is_sign: impl Fn(&Measurement) -> bool) -> bool {
        let StatedPlanReason { ledger, watch, end, .. } = self.claim;
        let start = end.saturating_sub(span);
        let is_inside = |export: &ExportRecord| {
            let at = self.truth.time_of(export);
            // A gauge that ends in the window of its last sample has no value there.
            let marker = ledger.processes[watch.engine][export.process].end_marker;
            if watch.kind == PolicyKind::Absent && marker.map(window_end) == Some(window_end(at)) {
                return false;
            }
            if !export.is_hidden
                || at != export.at
                || self.exception < Some(FalseReasonException::HiddenRequests)
            {
                return (start..end).contains(&at);
            }
            let earliest = (window_end(at) + ARRIVAL_DEADLINE + CLOCK_TOLERANCE).max(start) + CLOCK_TOLERANCE;
            export.arrived.is_some_and(|arrived| (earliest..end - CLOCK_TOLERANCE).contains(&arrived))
        };
        !ledger
            .exports_between(watch.engine, 0, end)
            .iter()
            .any(|export| is_sign(&export.truth) && is_inside(export))
    }

    /// Returns whether a symptom is present, and had lasted for the policy's `for` in a window with a sample.
    ///
    /// Once the symptom has lasted that long, a window in which the reading may be a range does not end it. The callback
    /// `shows` returns whether the symptom is present, given the end of a window and whether the symptom has already
    /// started.
    fn has_symptom_lasted(&self, shows: impl Fn(Seconds, bool) -> bool) -> bool {
        let mut since = None;
        let mut has_lasted = false;
        let mut is_present = false;
        for end in self.windows() {
            is_present = shows(end, since.is_some());
            if is_present {
                let duration = end - *since.get_or_insert(end);
                let has_sample = self.truth.has_sample(end)
                    || self.claim.watch.kind == PolicyKind::FewCompletions
                        && self.truth.shows_missing_delta(end, |measured| measured.completed);
                has_lasted |= duration >= self.claim.watch.hold && has_sample;
            } else if !has_lasted || self.is_complete(end) && self.has_steady_senders(end) {
                since = None;
                has_lasted = false;
            }
            // Earlier rules may have misread the senders, and their symptom lasts until it is shown to have ended.
            has_lasted |= Some(end) <= self.claim.ledger.upgraded;
        }
        has_lasted && is_present
    }

    /// Returns whether the loop had every export of the lookback before this window closed, and no reason to suspect a
    /// loss.
    fn is_complete(&self, end: Seconds) -> bool {
        let StatedPlanReason { scenario, ledger, watch, in_force_since, .. } = self.claim;
        end > in_force_since + LOOKBACK + 2 * WINDOW && is_undisturbed(scenario, ledger, watch.engine, end)
    }

    fn has_steady_senders(&self, end: Seconds) -> bool {
        let StatedPlanReason { ledger, watch, .. } = self.claim;
        !ledger.has_changed_senders(watch.engine, end.saturating_sub(LOOKBACK + WINDOW)..end)
    }

    /// Returns whether at least 10% of the newest jobs reached the latency threshold. A histogram without new values
    /// keeps its quantiles for one lookback.
    fn has_high_latency(&self) -> bool {
        let StatedPlanReason { watch, end, .. } = self.claim;
        let slow = |measured: &Measurement| {
            measured.latencies.iter().filter(|latency| **latency >= watch.latency).count() as u64
        };
        let jobs = |window: &[Sample]| total(window, |measured| measured.completed);
        // Each sender's jobs count in proportion to their rate.
        let excess_rate = |window: &[Sample]| {
            let period: Seconds = window.iter().map(|sample| sample.period).sum();
            1_000_000 * (10 * total(window, slow) - jobs(window)) / period.max(WINDOW).cast_signed()
        };
        let is_slow = |end| {
            self.truth.sum_of_newest(end, |window| total(window, slow)).may_reach(1)
                && self.truth.sum_of_newest(end, excess_rate).may_reach(0)
        };
        is_slow(end)
            || self.truth.sum_of_newest(end, jobs).may_be_at_most(0)
                && self.windows().any(|earlier| earlier + LOOKBACK >= end && is_slow(earlier))
    }
}
