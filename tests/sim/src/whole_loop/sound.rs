//! The invariant **Sound**: the reason for every plan was really true. The check reads only the ledger and
//! uses no production code.
//!
//! A reason is checked against what the workers measured at each export, whether or not the export arrived. A
//! sum is taken over each worker's newest measurement.

use strum::VariantArray;

use super::{
    engine::{IncidentKind, Measurement, WORKER_COUNT},
    fault_effects::is_undisturbed,
    ledger::{ExportRecord, Ledger},
    network::ARRIVAL_DEADLINE,
    policy::{
        AGGREGATION_PERIOD, BACKLOG_THRESHOLD, FAILURE_THRESHOLD, LOW_JOB_THRESHOLD, LOW_POLLER_THRESHOLD,
        PolicyKind, PolicyWithTarget,
    },
    scenario::{ExportSettings, LoopScenario},
    time::{Seconds, WINDOW, window_end},
};
use quorate_monitor::Temporality;

/// The maximum time for which the control loop keeps using a series' last value if no newer one arrives.
const MAX_LAST_VALUE_AGE: Seconds = 9 * WINDOW;

/// The maximum difference between two replicas' clocks if both are within the cluster's clock tolerance.
const CLOCK_TOLERANCE: Seconds = 2;

/// An exception under which the simulator accepts a plan whose stated reason was false. Each covers a case
/// that no replica could detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum FalseReasonException {
    /// The plan's stated reason is true if requests whose loss no replica could detect are ignored. Those
    /// were lost or delayed before the first relay or replica, or sent to a deregistered relay. They are
    /// indistinguishable from a worker that sent nothing.
    HiddenRequests,
    /// The plan's stated reason is true for the data that arrived. A cumulative counter does not show when it
    /// increased between two delivered samples, and the quantile of a lost request's values is unknown.
    PartialData,
    /// The plan's stated reason is true after ignoring a worker that was down when its last export was due
    /// and has not exported since it restarted.
    NewWorker,
    /// The plan's stated reason is true if the samples' timestamps are trusted. An exporter's clock was
    /// ahead, and its request was delayed until the time in its timestamps, so an old sample looked new.
    /// Requests that are still delayed are ignored, because no replica could detect them.
    FalseTime,
}

/// A plan's reason, with the context needed to check it against the ground truth.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatedPlanReason<'a> {
    pub(super) scenario: &'a LoopScenario,
    pub(super) ledger: &'a Ledger,
    pub(super) watch: &'a PolicyWithTarget,
    /// The end of the window on which the plan was decided.
    pub(super) end: Seconds,
    /// The last time at which the cluster ran rules version 2, if it ever did.
    pub(super) upgraded: Option<Seconds>,
    /// The target's slots before and after the plan, if it has any.
    pub(super) slots: Option<(u32, u32)>,
    /// Whether the plan's reason is that a bottleneck keeps more slots from finishing more jobs.
    pub(super) cites_bottleneck: bool,
    /// The time up to which job failures were already handled by a plan or a manual change. Failures exported
    /// earlier do not justify this plan.
    pub(super) answered_until: Seconds,
}

/// The samples against which a plan's stated reason is checked, adjusted for at most one
/// [`FalseReasonException`].
struct ReasonSamples<'a> {
    claim: StatedPlanReason<'a>,
    settings: &'a ExportSettings,
    exception: Option<FalseReasonException>,
    /// The exports before the end of the window on which the plan was decided, oldest first.
    samples: Vec<ExportSample<'a>>,
}

/// One telemetry export, as the check of a plan's reason interprets it while allowing for at most one
/// [`FalseReasonException`].
#[derive(Clone, Copy)]
struct ExportSample<'a> {
    export: &'a ExportRecord,
    at: Seconds,
    /// Whether the check of a plan's reason is allowed to either count or ignore this sample.
    is_optional: bool,
}

impl<'a> StatedPlanReason<'a> {
    /// Returns whether the plan's stated reason was true, allowing for `exception` if one is given.
    pub(super) fn was_reason_true(self, exception: Option<FalseReasonException>) -> bool {
        let (watch, view) = (self.watch, self.samples_for_exception(exception));
        let gap = if self.may_use_old_interval() { WINDOW } else { view.settings.usual_silence() };
        let allowed = (gap * u64::from(watch.milli_intervals)).div_ceil(1_000);
        let has_waiting = |end, jobs| view.max_gauge_sum(end, |it| it.queue) >= jobs;
        match watch.kind {
            PolicyKind::Absent => view.is_engine_silent(allowed, |_| true),
            PolicyKind::Inactive => view.is_engine_silent(allowed, |it| it.beats > 0),
            PolicyKind::Stall => {
                view.is_engine_silent(3 * gap, |it| it.completed > 0)
                    && view.has_symptom_lasted(0, |end, _| has_waiting(end, 1))
            }
            PolicyKind::Backlog => view.has_symptom_lasted(watch.hold, |end, has_begun| {
                has_waiting(end, if has_begun { watch.min_continuing_backlog() } else { BACKLOG_THRESHOLD })
            }),
            PolicyKind::FewPollers => view.has_symptom_lasted(watch.hold, |end, _| {
                let fewest = |window: &[&Measurement]| window.iter().map(|it| it.pollers).min().unwrap_or(0);
                view.min_worker_sum(end, fewest).is_some_and(|pollers| pollers <= LOW_POLLER_THRESHOLD)
            }),
            PolicyKind::FewCompletions => view.has_symptom_lasted(watch.hold, |end, _| {
                let completed = |window: &[&Measurement]| window.iter().map(|it| it.completed).sum();
                view.min_worker_sum(end, completed).is_some_and(|jobs| jobs <= watch.few_completions)
            }),
            PolicyKind::FewJobs => {
                view.count_events(AGGREGATION_PERIOD, |it| it.completed) <= LOW_JOB_THRESHOLD
            }
            PolicyKind::Failures => {
                let span = watch.setup.span.min(self.end.saturating_sub(self.answered_until));
                view.count_events(span, |it| it.failed[watch.dag]) >= FAILURE_THRESHOLD
            }
            PolicyKind::Latency => view.has_symptom_lasted(0, |end, _| view.has_high_latency(end)),
            PolicyKind::Scale => match self.slots {
                Some((before, after)) if after < before => {
                    let was_hung = self.scenario.incidents.iter().any(|it| {
                        (it.kind, it.engine) == (IncidentKind::Hung, watch.engine)
                            && (it.during.start..it.during.end + 3 * AGGREGATION_PERIOD).contains(&self.end)
                    });
                    view.can_serve(after, |it| it.arrived)
                        || self.cites_bottleneck && was_hung && view.can_serve(after, |it| it.completed)
                }
                Some(_) | None => view.count_events(3 * AGGREGATION_PERIOD, |it| it.arrived + it.queue) > 0,
            },
        }
    }

    /// Returns whether the loop may still use an export interval that it learned under rules version 2. If
    /// the workers export at different times, that interval is the shorter gap between their exports.
    fn may_use_old_interval(self) -> bool {
        let delivered = |upgraded| {
            let exports = self.ledger.exports_between(self.watch.engine, upgraded, self.end).iter();
            exports.filter(|it| it.is_delivered(self.scenario)).count()
        };
        self.scenario.engines[self.watch.engine].is_staggered()
            && self.watch.kind == PolicyKind::Absent
            && self.upgraded.is_some_and(|upgraded| delivered(upgraded) <= 2 * WORKER_COUNT)
    }

    fn samples_for_exception(self, exception: Option<FalseReasonException>) -> ReasonSamples<'a> {
        let hides =
            matches!(exception, Some(FalseReasonException::HiddenRequests | FalseReasonException::FalseTime));
        let sample = |export: &'a ExportRecord| {
            let is_believed = exception == Some(FalseReasonException::FalseTime)
                && export.accepted_by.len() > self.scenario.tolerated_faults();
            match export.false_time.filter(|_| is_believed) {
                Some(at) => ExportSample { export, at, is_optional: false },
                None => ExportSample { export, at: export.at, is_optional: hides && export.is_hidden },
            }
        };
        let exports = self.ledger.exports_between(self.watch.engine, 0, self.end).iter();
        let mut samples: Vec<_> = exports.map(sample).filter(|sample| sample.at < self.end).collect();
        samples.sort_by_key(|sample| sample.at);
        ReasonSamples { claim: self, settings: &self.scenario.engines[self.watch.engine], exception, samples }
    }
}

impl<'a> ReasonSamples<'a> {
    /// Returns the samples in the `span` seconds before `end`.
    fn samples_before(&self, end: Seconds, span: Seconds) -> &[ExportSample<'a>] {
        let [start, end] =
            [end.saturating_sub(span), end].map(|time| self.samples.partition_point(|it| it.at < time));
        &self.samples[start..end]
    }

    /// Returns a worker's samples before `end`, newest first.
    fn samples_of_worker(
        &self,
        worker: usize,
        end: Seconds,
    ) -> impl Iterator<Item = &ExportSample<'a>> + Clone {
        self.samples_before(end, end).iter().rev().filter(move |sample| sample.export.worker == worker)
    }

    /// Returns the samples that could be a worker's current value in the window that ends at `end`, newest
    /// first. These are all its samples in that window, plus earlier ones back to the first sample that the
    /// check is not allowed to ignore.
    fn current_samples(&self, worker: usize, end: Seconds) -> Vec<ExportSample<'a>> {
        let mut current: Vec<ExportSample<'a>> = Vec::new();
        for sample in self.samples_of_worker(worker, end) {
            if sample.at + WINDOW < end && current.iter().any(|it| !it.is_optional) {
                break;
            }
            current.push(*sample);
        }
        current
    }

    /// Returns the largest sum that the workers' gauges can have at the end of a window, using the highest
    /// current sample of each worker.
    fn max_gauge_sum(&self, end: Seconds, gauge: impl Fn(&Measurement) -> u64) -> u64 {
        let highest =
            |worker| self.current_samples(worker, end).iter().map(|it| gauge(&it.export.truth)).max();
        (0..WORKER_COUNT).filter_map(highest).sum()
    }

    /// Returns the smallest sum that the workers' values can have at the end of a window, or `None` if a
    /// worker has not exported in this run yet. `value` computes one worker's value from its measurements in
    /// one window.
    fn min_worker_sum(&self, end: Seconds, value: impl Fn(&[&Measurement]) -> u64) -> Option<u64> {
        // Without any request in the window there is no sum, rather than a sum of zero.
        let has_sum = self.samples_before(end, WINDOW).iter().any(|sample| !sample.is_optional);
        let lowest = |worker| {
            let current = self.current_samples(worker, end);
            let newest = current.first()?.at;
            if self.exception == Some(FalseReasonException::NewWorker)
                && newest + self.settings.interval < end
            {
                return Some(0);
            }
            let window = current.iter().filter(|it| window_end(it.at) == window_end(newest));
            let counted = window.filter(|it| !(has_sum && it.is_optional));
            Some(value(&counted.map(|it| &it.export.truth).collect::<Vec<_>>()))
        };
        (0..WORKER_COUNT).map(lowest).sum()
    }

    /// Returns the undelivered measurements just before `time`, which a cumulative stream adds to its next
    /// sample.
    fn undelivered_before(&self, time: Seconds) -> impl Iterator<Item = &Measurement> {
        let applies = self.exception == Some(FalseReasonException::PartialData)
            && self.settings.temporality == Temporality::Cumulative;
        let is_carried =
            move |it: &&ExportSample<'_>| applies && !it.export.is_delivered(self.claim.scenario);
        let carried = (0..WORKER_COUNT)
            .flat_map(move |worker| self.samples_of_worker(worker, time).take_while(is_carried));
        carried.map(|sample| &sample.export.truth)
    }

    /// Returns the number of events that were exported in the last `span` seconds before the end of the
    /// window on which the plan was decided.
    fn count_events(&self, span: Seconds, events: impl Fn(&Measurement) -> u64) -> u64 {
        let samples = self.samples_before(self.claim.end, span).iter().filter(|sample| !sample.is_optional);
        let earlier = self.undelivered_before(self.claim.end.saturating_sub(span));
        samples.map(|sample| &sample.export.truth).chain(earlier).map(events).sum()
    }

    /// Returns whether `slots` can serve the true rate of `jobs`. The rate may be measured over the capacity
    /// model's `keep` period or from the newest exports.
    fn can_serve(&self, slots: u32, jobs: fn(&Measurement) -> u64) -> bool {
        let newest = |window: &[&Measurement]| window.first().map_or(0, |newest| jobs(newest));
        let slots = u64::from(slots);
        self.count_events(AGGREGATION_PERIOD, jobs) <= slots * AGGREGATION_PERIOD
            || self
                .min_worker_sum(self.claim.end, newest)
                .is_some_and(|jobs| jobs <= slots * self.settings.interval)
    }

    /// Returns whether the engine showed no activity in the last `span` seconds. A delayed request that
    /// arrives in that period counts as activity.
    fn is_engine_silent(&self, span: Seconds, is_sign: impl Fn(&Measurement) -> bool) -> bool {
        let (start, end) = (self.claim.end.saturating_sub(span), self.claim.end);
        let arrives_late = |export: &ExportRecord| {
            let earliest =
                (window_end(export.at) + ARRIVAL_DEADLINE + CLOCK_TOLERANCE).max(start) + CLOCK_TOLERANCE;
            export.arrived.is_some_and(|arrived| (earliest..end - CLOCK_TOLERANCE).contains(&arrived))
        };
        let mut signs = self.samples.iter().filter(|sample| is_sign(&sample.export.truth));
        !signs.any(|sample| if sample.is_optional { arrives_late(sample.export) } else { sample.at >= start })
    }

    /// Returns whether a symptom is present in the newest window that has exports, and had lasted for `hold`
    /// by then.
    ///
    /// Once the symptom has lasted that long, a window in which the control loop could get no value does not
    /// end it. The previous value stays current until the next one is overdue by half an export interval. The
    /// callback `shows` returns whether the symptom is present, given the end of a window and whether the
    /// symptom has already started.
    fn has_symptom_lasted(&self, hold: Seconds, shows: impl Fn(Seconds, bool) -> bool) -> bool {
        let (mut since, mut has_lasted, mut shown, mut current_for) = (None, false, None, 0);
        for window in self.samples.chunk_by(|one, next| window_end(one.at) == window_end(next.at)) {
            let end = window_end(window[0].at);
            if shows(end, since.is_some()) {
                has_lasted |= end - *since.get_or_insert(end) >= hold;
                (shown, current_for) = (Some(end), MAX_LAST_VALUE_AGE);
            } else if window.iter().any(|sample| !sample.is_optional) {
                current_for = self.settings.longest_gap() * 3 / 2;
                let has_value = self.claim.watch.kind != PolicyKind::Latency
                    || window.iter().any(|sample| sample.export.truth.completed > 0);
                if !has_lasted || has_value && self.has_complete_data(end) {
                    (since, has_lasted) = (None, false);
                }
            }
        }
        has_lasted && shown.is_some_and(|shown| self.claim.end - shown <= current_for)
    }

    /// Returns whether the loop had every worker's newest export when this window closed, and no reason to
    /// suspect a loss.
    fn has_complete_data(&self, end: Seconds) -> bool {
        let StatedPlanReason { scenario, ledger, watch, .. } = self.claim;
        let has_newest = |worker| {
            // A counter that exported in an earlier window counts only as a range.
            let span = if watch.kind == PolicyKind::FewCompletions { WINDOW } else { self.settings.interval };
            self.samples_of_worker(worker, end).next().is_some_and(|ExportSample { export, at, .. }| {
                at + span >= end && !export.is_hidden && export.is_delivered(scenario)
            })
        };
        (0..WORKER_COUNT).all(has_newest) && is_undisturbed(scenario, ledger, watch.engine, end)
    }

    /// Returns whether at least 10% of the jobs in a window reached the latency threshold.
    fn has_high_latency(&self, end: Seconds) -> bool {
        let is_slow = |measurements: &mut dyn Iterator<Item = &Measurement>| {
            let latencies: Vec<u64> = measurements.flat_map(|it| &it.latencies).copied().collect();
            let slow = latencies.iter().filter(|latency| **latency >= self.claim.watch.latency).count();
            slow > 0 && 10 * slow >= latencies.len()
        };
        let window = self.samples_before(end, WINDOW);
        let truths = || window.iter().map(|sample| &sample.export.truth);
        if self.exception != Some(FalseReasonException::PartialData) {
            let mut certain = window.iter().filter(|it| !it.is_optional).map(|it| &it.export.truth);
            return is_slow(&mut truths()) || is_slow(&mut certain);
        }
        let earlier: Vec<_> = self.undelivered_before(end - WINDOW).collect();
        let is_partial = !earlier.is_empty()
            || !window.iter().all(|sample| sample.export.is_delivered(self.claim.scenario));
        is_partial && truths().chain(earlier).any(|it| is_slow(&mut std::iter::once(it)))
    }
}
