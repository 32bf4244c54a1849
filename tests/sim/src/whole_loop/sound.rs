//! The invariant **Sound**: the reason for every plan was true in the world. It reads only the ledger, and no production code.
//!
//! A reason is judged by what the engine really measured at its exports, whether or not those arrived.

use strum::VariantArray;

use super::{
    engine::{Measurement, WORKERS},
    ledger::{Body, Export, Ledger},
    network::IN_TIME,
    policy::{BACKLOG, FAILURES, FEW_JOBS, FEW_POLLERS, PolicyKind, SPAN, Watch},
    scenario::{ExportSettings, Scenario},
    time::{Seconds, WINDOW, window_end},
};
use quorate_monitor::Temporality;

/// The longest time for which a value is used without a newer one.
const LONGEST_HOLD: Seconds = 9 * WINDOW;

/// How far two clocks within the tolerance can differ.
const CLOCK_TOLERANCE: Seconds = 2;

/// Why a plan is accepted although its reason was false. Each is something that no replica could know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum Exception {
    /// The reason is true without the requests that left no trace in time: they were lost or held up before the first relay or replica,
    /// or sent to a relay that an operator has forgotten. That looks exactly like a worker that sent nothing.
    HiddenRequests,
    /// The reason is true of the data as it arrived. A cumulative counter does not say when it rose between two delivered samples, and
    /// the quantile of a lost request's values is unknown.
    PartialData,
    /// The source lied: its clock was ahead, and its request was held up until that time had come. It looks like a new sample.
    FalseTime,
}

/// A plan's reason, to be judged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) ledger: &'a Ledger,
    pub(super) watch: &'a Watch,
    /// The end of the window on which the plan was decided.
    pub(super) end: Seconds,
    /// The target's slots before and after the plan, if it has any.
    pub(super) slots: Option<(u32, u32)>,
}

/// A claim under at most one exception.
struct View<'a> {
    claim: Claim<'a>,
    settings: &'a ExportSettings,
    exception: Option<Exception>,
}

impl Claim<'_> {
    /// Returns whether the reason was true, given this exception.
    pub(super) fn holds(self, exception: Option<Exception>) -> bool {
        let watch = self.watch;
        let view = View { claim: self, settings: &self.scenario.engines[watch.engine], exception };
        if exception == Some(Exception::FalseTime) {
            return view.has_accepted_a_false_time();
        }
        let gap = view.settings.shortest_gap();
        let allowed = (gap * u64::from(watch.milli_intervals)).div_ceil(1_000);
        match watch.kind {
            PolicyKind::Absent => view.is_silent(allowed, |_| true),
            PolicyKind::Inactive => view.is_silent(allowed, |it| it.beats > 0),
            PolicyKind::Stall => {
                view.is_silent(3 * gap, |it| it.completed > 0) && view.lasts(0, |it| has_waiting_jobs(it, 1))
            }
            PolicyKind::Backlog => view.lasts(watch.hold, |window| has_waiting_jobs(window, BACKLOG)),
            PolicyKind::FewPollers => view.lasts(watch.hold, |window| view.has_few_pollers(window)),
            PolicyKind::FewJobs => view.count(SPAN, |it| it.completed) <= FEW_JOBS,
            PolicyKind::Failures => view.count(SPAN, |it| it.failed[watch.dag]) >= FAILURES,
            PolicyKind::Latency => view.lasts(0, |window| view.is_slow(window)),
            PolicyKind::Scale => match self.slots {
                Some((before, after)) if after < before => view.fits_into(after),
                Some(_) | None => view.count(3 * SPAN, |it| it.arrived + it.queue) > 0,
            },
        }
    }
}

impl View<'_> {
    fn exports(&self, span: Seconds) -> &[Export] {
        let Claim { ledger, watch, end, .. } = self.claim;
        ledger.between(watch.engine, end.saturating_sub(span), end)
    }

    fn counts(&self, body: &Body) -> bool {
        !body.is_hidden || self.exception != Some(Exception::HiddenRequests)
    }

    fn is_delivered(&self, body: &Body) -> bool {
        body.accepted_by + self.claim.scenario.tolerated() >= self.claim.scenario.clocks.len()
    }

    /// Returns whether replicas accepted a sample with a false time that the plan may rest on.
    fn has_accepted_a_false_time(&self) -> bool {
        let recent = self.claim.end.saturating_sub(LONGEST_HOLD)..self.claim.end;
        let mut bodies = self.exports(self.claim.end).iter().flat_map(|export| &export.bodies);
        bodies.any(|body| {
            body.false_time.is_some_and(|time| recent.contains(&time))
                && body.accepted_by > self.claim.scenario.tolerated()
        })
    }

    /// Returns the undelivered measurements just before `time`, which a cumulative stream adds to its next sample.
    fn carried_over(&self, worker: usize, time: Seconds) -> impl Iterator<Item = &Measurement> {
        let applies = self.exception == Some(Exception::PartialData)
            && self.settings.temporality == Temporality::Cumulative;
        let earlier = self.claim.ledger.between(self.claim.watch.engine, 0, time).iter().rev();
        let bodies = earlier.map(move |export| &export.bodies[worker]);
        bodies.take_while(move |body| applies && !self.is_delivered(body)).map(|body| &body.truth)
    }

    /// Returns the number of events that were exported in the span.
    fn count(&self, span: Seconds, events: impl Fn(&Measurement) -> u64) -> u64 {
        let bodies =
            self.exports(span).iter().flat_map(|export| &export.bodies).filter(|body| self.counts(body));
        let earlier =
            (0..WORKERS).flat_map(|worker| self.carried_over(worker, self.claim.end.saturating_sub(span)));
        bodies.map(|body| &body.truth).chain(earlier).map(events).sum()
    }

    /// Returns whether so many slots serve the true load, either of the span for which recommendations are kept or of the newest export.
    fn fits_into(&self, slots: u32) -> bool {
        let newest = self.exports(WINDOW).last().into_iter().flat_map(|export| &export.bodies);
        let newest: u64 = newest.filter(|body| self.counts(body)).map(|body| body.truth.arrived).sum();
        let slots = u64::from(slots);
        self.count(SPAN, |it| it.arrived) <= slots * SPAN || newest <= slots * self.settings.interval
    }

    /// Returns whether the engine gave no sign of life in the span. A hidden request that arrives late is such a sign.
    fn is_silent(&self, span: Seconds, is_sign: impl Fn(&Measurement) -> bool) -> bool {
        let (start, end) = (self.claim.end.saturating_sub(span), self.claim.end);
        let arrives_late = |export: &Export, body: &Body| {
            let earliest = (window_end(export.at) + IN_TIME + CLOCK_TOLERANCE).max(start) + CLOCK_TOLERANCE;
            body.arrived.is_some_and(|arrived| (earliest..end - CLOCK_TOLERANCE).contains(&arrived))
        };
        !self.exports(end).iter().any(|export| {
            let mut signs = export.bodies.iter().filter(|body| is_sign(&body.truth));
            signs.any(|body| if self.counts(body) { export.at >= start } else { arrives_late(export, body) })
        })
    }

    /// Returns whether a symptom showed in the engine's current values, and has at some time lasted for `hold`.
    ///
    /// A value is current until the next one is half an interval overdue.
    fn lasts(&self, hold: Seconds, shows: impl Fn(&[Export]) -> bool) -> bool {
        let windows =
            self.exports(self.claim.end).chunk_by(|one, next| window_end(one.at) == window_end(next.at));
        let (mut since, mut has_lasted, mut newest, mut newest_shown) = (None, false, 0, None);
        for window in windows {
            let end = window_end(window[0].at);
            if shows(window) {
                has_lasted |= end - *since.get_or_insert(end) >= hold;
                (newest, newest_shown) = (end, Some(end));
            } else if window.iter().flat_map(|export| &export.bodies).any(|body| self.counts(body)) {
                (since, newest) = (None, end);
            }
        }
        let is_current = |shown: Seconds| {
            self.claim.end - shown
                <= if shown == newest { LONGEST_HOLD } else { self.settings.longest_gap() * 3 / 2 }
        };
        has_lasted && newest_shown.is_some_and(is_current)
    }

    fn has_few_pollers(&self, window: &[Export]) -> bool {
        let fewest = |worker: usize| {
            let bodies = window.iter().map(|export| &export.bodies[worker]);
            let has_any = bodies.clone().any(|body| self.counts(body));
            bodies.map(|body| body.truth.pollers).min().filter(|_| has_any)
        };
        let all_hidden = (0..WORKERS).all(|worker| fewest(worker).is_none());
        let truly = || {
            window
                .iter()
                .any(|it| it.bodies.iter().map(|body| body.truth.pollers).sum::<u64>() <= FEW_POLLERS)
        };
        if all_hidden { truly() } else { (0..WORKERS).filter_map(fewest).sum::<u64>() <= FEW_POLLERS }
    }

    /// Returns whether at least a tenth of the jobs in a window reached the threshold on the latency.
    fn is_slow(&self, window: &[Export]) -> bool {
        let is_slow = |measurements: &mut dyn Iterator<Item = &Measurement>| {
            let latencies: Vec<u64> = measurements.flat_map(|it| &it.latencies).copied().collect();
            let slow = latencies.iter().filter(|latency| **latency >= self.claim.watch.latency).count();
            slow > 0 && 10 * slow >= latencies.len()
        };
        let bodies = || window.iter().flat_map(|export| &export.bodies);
        if self.exception != Some(Exception::PartialData) {
            return is_slow(&mut bodies().map(|body| &body.truth));
        }
        let earlier: Vec<_> =
            (0..WORKERS).flat_map(|worker| self.carried_over(worker, window[0].at)).collect();
        let is_partial = !earlier.is_empty() || !bodies().all(|body| self.is_delivered(body));
        is_partial
            && bodies().map(|body| &body.truth).chain(earlier).any(|it| is_slow(&mut std::iter::once(it)))
    }
}

fn has_waiting_jobs(window: &[Export], jobs: u64) -> bool {
    let longest = |worker: usize| window.iter().map(|export| export.bodies[worker].truth.queue).max();
    (0..WORKERS).filter_map(longest).sum::<u64>() >= jobs
}
