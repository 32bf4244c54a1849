//! Computes the true value of a metric from what each process measured, as `spec/readings.md` defines it. It
//! reads only the ledger and uses no production code.
//!
//! A value is a range only where no replica can know more. For example, a process that has ended looks alive until its
//! next export is overdue.

use super::{
    engine::Measurement,
    ledger::{ExportRecord, Ledger},
    scenario::LoopScenario,
    senders::{ExportSettings, Transport, WorkerProcess},
    sound::FalseReasonException,
    time::{LOOKBACK, Seconds, WINDOW, window_end},
};

/// One export, with the events since the previous sample of its stream.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    at: Seconds,
    /// The time since the previous sample.
    pub(super) period: Seconds,
    pub(super) truth: Measurement,
    is_delivered: bool,
}

/// The samples of one process, oldest first.
struct Sender<'a> {
    index: usize,
    process: &'a WorkerProcess,
    /// The first stream has every export. The others lack exports whose loss no replica could detect.
    streams: Vec<Vec<Sample>>,
}

/// The lowest and the highest true value.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrueRange {
    /// `None` if a running process has not exported yet, so that its part is unknown.
    pub(super) low: Option<i64>,
    pub(super) high: i64,
}

impl TrueRange {
    const ZERO: Self = Self { low: Some(0), high: 0 };

    fn plus(self, other: Self) -> Self {
        Self { low: self.low.zip(other.low).map(|(one, other)| one + other), high: self.high + other.high }
    }

    pub(super) fn may_reach(self, bound: u64) -> bool {
        self.high >= bound.cast_signed()
    }

    pub(super) fn may_be_at_most(self, bound: u64) -> bool {
        self.low.is_some_and(|low| low <= bound.cast_signed())
    }
}

/// The measurements of one engine, as they look if `exception` and the exceptions before it apply.
pub(super) struct EngineTruth<'a> {
    scenario: &'a LoopScenario,
    ledger: &'a Ledger,
    engine: usize,
    settings: &'a ExportSettings,
    exception: Option<FalseReasonException>,
    senders: Vec<Sender<'a>>,
}

/// Returns the samples in a stream's newest window with samples before `end`.
fn newest_window(stream: &[Sample], end: Seconds) -> &[Sample] {
    let before = &stream[..stream.partition_point(|sample| sample.at < end)];
    let start = before.last().map_or(0, |newest| window_end(newest.at) - WINDOW);
    &before[before.partition_point(|sample| sample.at < start)..]
}

impl Sender<'_> {
    const fn has_ended(&self, end: Seconds) -> bool {
        self.process.life.end < end
    }

    /// Returns the time of the newest sample before `end` that certainly reached the loop.
    fn newest_delivered(&self, end: Seconds) -> Option<Seconds> {
        self.streams[0].iter().rfind(|sample| sample.at < end && sample.is_delivered).map(|sample| sample.at)
    }
}

impl<'a> EngineTruth<'a> {
    pub(super) fn new(
        scenario: &'a LoopScenario,
        ledger: &'a Ledger,
        engine: usize,
        exception: Option<FalseReasonException>,
    ) -> Self {
        let settings = &scenario.engines[engine];
        let mut truth = Self { scenario, ledger, engine, settings, exception, senders: Vec::new() };
        for (index, process) in ledger.processes[engine].iter().enumerate() {
            let mut streams = vec![truth.stream(index, |_| false)];
            if exception >= Some(FalseReasonException::HiddenRequests) {
                // A request that misses its deadline may still reach some replicas in time.
                streams.push(truth.stream(index, |export| export.is_hidden));
                streams
                    .push(truth.stream(index, |export| export.is_hidden && !export.is_delivered(scenario)));
            }
            truth.senders.push(Sender { index, process, streams });
        }
        truth
    }

    /// Returns the time at which an export counts.
    pub(super) fn time_of(&self, export: &ExportRecord) -> Seconds {
        let is_believed = self.exception == Some(FalseReasonException::FalseTime)
            && export.accepted_by.len() > self.scenario.tolerated_faults();
        export.false_time.filter(|_| is_believed).unwrap_or(export.at)
    }

    /// Returns the samples of a process without the missing ones. A running total adds their events to its next one.
    fn stream(&self, index: usize, is_missing: impl Fn(&ExportRecord) -> bool) -> Vec<Sample> {
        let mut samples = Vec::new();
        let mut missed = Measurement::default();
        let mut since = self.ledger.processes[self.engine][index].life.start;
        for export in self.ledger.exports[self.engine].iter().filter(|export| export.process == index) {
            let truth = export.truth.with_events_of(&std::mem::take(&mut missed));
            if !is_missing(export) {
                let period = export.at + 1 - std::mem::replace(&mut since, export.at + 1);
                let is_delivered = !export.is_hidden && export.is_delivered(self.scenario);
                samples.push(Sample { at: self.time_of(export), period, truth, is_delivered });
            } else if self.settings.transport != Transport::Delta {
                missed = truth;
            }
        }
        samples.sort_by_key(|sample| sample.at);
        samples
    }

    /// Returns whether any process exported in the window that ends at `end`.
    pub(super) fn has_sample(&self, end: Seconds) -> bool {
        let mut newest =
            self.senders.iter().filter_map(|sender| newest_window(&sender.streams[0], end).last());
        newest.any(|sample| sample.at + WINDOW >= end)
    }

    /// Returns whether an export at the very end of the previous window omitted a delta, which shows only in this one.
    pub(super) fn shows_missing_delta(&self, end: Seconds, events: fn(&Measurement) -> u64) -> bool {
        let mut samples = self.senders.iter().flat_map(|sender| &sender.streams[0]);
        self.settings.transport == Transport::Delta
            && samples.any(|sample| sample.at + WINDOW + 1 == end && events(&sample.truth) == 0)
    }

    /// Returns the number of events that were exported in the `span` seconds before `end`.
    pub(super) fn exported_events(
        &self,
        end: Seconds,
        span: Seconds,
        events: impl Fn(&Measurement) -> u64,
    ) -> TrueRange {
        let count = |stream: &Vec<Sample>| {
            let inside = stream.iter().filter(|sample| sample.at < end && sample.at + span >= end);
            inside.map(|sample| events(&sample.truth)).sum::<u64>().cast_signed()
        };
        let of_sender = |sender: &Sender<'_>| TrueRange {
            low: sender.streams.iter().map(count).min(),
            high: count(&sender.streams[0]),
        };
        self.senders.iter().map(of_sender).fold(TrueRange::ZERO, TrueRange::plus)
    }

    /// Returns the sum of `value`, which is computed from each process's newest window with samples.
    pub(super) fn sum_of_newest(&self, end: Seconds, value: impl Fn(&[Sample]) -> i64) -> TrueRange {
        let parts = self.senders.iter().map(|sender| self.part(sender, end, &value));
        parts.fold(TrueRange::ZERO, TrueRange::plus)
    }

    /// Returns the sum of a level over all its series.
    pub(super) fn level(&self, end: Seconds, level: fn(&Measurement) -> u64) -> TrueRange {
        let last = |window: &[Sample]| window.last().map_or(0, |last| level(&last.truth).cast_signed());
        if !self.settings.has_up_down_counters {
            let gauges = (0..self.settings.groups).map(|group| self.gauge(group, end, &last));
            return gauges.fold(TrueRange::ZERO, TrueRange::plus);
        }
        let counted = self.senders.iter().filter(|sender| !self.is_replaced(sender, end));
        counted.map(|sender| self.part(sender, end, &last)).fold(TrueRange::ZERO, TrueRange::plus)
    }

    /// Returns the value of one gauge, which is the newest sample of any of its senders.
    fn gauge(&self, group: usize, end: Seconds, last: &impl Fn(&[Sample]) -> i64) -> TrueRange {
        let senders = self.senders.iter().filter(|sender| sender.process.group == group);
        let senders = senders.filter(|sender| sender.process.life.start < end);
        // An end marker or a loss can uncover an older sample of another sender.
        let certain = |sender: &Sender<'_>| {
            let times = sender.streams.iter().map(|stream| {
                let newest = newest_window(stream, end).last()?;
                Some(if newest.is_delivered { newest.at } else { window_end(newest.at) - WINDOW })
            });
            times.min().flatten().filter(|_| !sender.has_ended(end))
        };
        let oldest = senders.clone().filter_map(certain).max();
        let is_candidate = |sender: &&Sender<'_>| {
            newest_window(&sender.streams[0], end).last().map(|newest| newest.at) >= oldest
        };
        let parts = senders.filter(is_candidate).map(|sender| match oldest {
            Some(oldest) => {
                let samples = sender.streams[0].iter().filter(|sample| (oldest..end).contains(&sample.at));
                let values = samples.map(|sample| last(std::slice::from_ref(sample)));
                let expired = (oldest + LOOKBACK < end).then_some(0);
                TrueRange { low: values.clone().chain(expired).min(), high: values.max().unwrap_or(0) }
            }
            None => self.part(sender, end, last),
        });
        let either = |one: TrueRange, other: TrueRange| TrueRange {
            low: one.low.min(other.low),
            high: one.high.max(other.high),
        };
        parts.reduce(either).unwrap_or(TrueRange::ZERO)
    }

    /// Returns what one process adds to a sum.
    fn part(&self, sender: &Sender<'_>, end: Seconds, value: &impl Fn(&[Sample]) -> i64) -> TrueRange {
        let has_ended = sender.has_ended(end);
        let newest = newest_window(&sender.streams[0], end).last().map(|newest| newest.at);
        let Some(newest) = newest else {
            let is_new = !sender.process.predates_run() && self.exception.is_some();
            let is_zero = has_ended || is_new || sender.process.life.start >= end;
            return TrueRange { low: is_zero.then_some(0), high: 0 };
        };
        let mut values = Vec::from_iter(has_ended.then_some(0));
        let mut before_loss = Vec::new();
        for stream in &sender.streams {
            let mut window = newest_window(stream, end);
            let at = window.last().map(|last| last.at).filter(|at| at + LOOKBACK >= end);
            if at != Some(newest)
                && at.is_none_or(|at| is_overdue(at, self.settings.shortest_interval(), end))
            {
                values.push(0);
            }
            if at.is_none_or(|at| has_ended && !self.looks_alive(sender, at, end)) {
                continue;
            }
            values.push(value(window));
            // A lower bound uses the samples that did arrive in the window.
            while let [earlier @ .., lost] = window
                && !lost.is_delivered
                && lost.at + WINDOW >= end
                && !earlier.is_empty()
            {
                before_loss.push(value(earlier));
                window = earlier;
            }
        }
        TrueRange {
            low: values.iter().copied().min(),
            high: values.into_iter().chain(before_loss).max().unwrap_or(0),
        }
    }

    /// Returns whether a process that has ended may still count, because its sample from `at` is not overdue or nothing
    /// newer has arrived.
    fn looks_alive(&self, sender: &Sender<'_>, at: Seconds, end: Seconds) -> bool {
        let interval = self.ledger.apparent_interval(self.scenario, self.engine, sender.index, end);
        let mut running = self.senders.iter().filter(|other| !other.has_ended(end));
        !is_overdue(at, interval, end) || running.all(|other| other.newest_delivered(end) <= Some(at))
    }

    /// Returns whether a process has ended, and a new sender of its series has appeared since its last export.
    fn is_replaced(&self, sender: &Sender<'_>, end: Seconds) -> bool {
        let is_successor = |other: &Sender<'_>| {
            other.process.group == sender.process.group
                && other.process.exports.first() > sender.process.exports.last()
                && other.newest_delivered(end).is_some()
        };
        sender.has_ended(end) && self.senders.iter().any(is_successor)
    }
}

/// Returns whether a sample from the middle of the second `at` is more than 1.5 intervals old at `end`.
const fn is_overdue(at: Seconds, interval: Seconds, end: Seconds) -> bool {
    2 * (end - at) - 1 > 3 * interval
}
