//! Computes the increases of one counter or histogram stream, each with the period that it covers.
//!
//! 1. A cumulative sample adds its difference from the previous one, in timestamp order. The first sample counts from
//!    zero only if the counter is known to be new. Otherwise the increase is anything up to its value.
//! 2. [`CounterDrop`] decides whether a decrease is a reset. If that is unclear, the increase is anything up to the
//!    new value, and so is a large step back towards the earlier total.
//! 3. A delta covers the period that it states. An export without the delta shows that the counter did not rise.
//! 4. An increase that covers an unusually long gap may belong to earlier exports, so it is doubtful as the newest one.

use std::collections::BTreeMap;

use super::{
    Closing, MIN_STORED_TOTAL,
    drops::CounterDrop,
    stream::{Gaps, StreamWindow, is_overdue},
};
use crate::{
    point::{Amount, UnixNanos},
    samples::SampleSet,
    senders::{SCRAPE_TIMEOUT, export_spread},
    series::SERIES_IDLE_TIMEOUT,
    windows::CumulativeSamples,
};
use quorate_documents::observation::combined::IncreaseAge;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// The most steps in which a sender is believed to correct a dip. Smaller steps are new events.
const MAX_CORRECTION_STEPS: i64 = 10;

/// The increases of a series in one window, by the age of their period's start.
pub(super) type IncreasesByAge = BTreeMap<IncreaseAge, Quantity>;

/// The state of one counter or histogram stream. Most fields describe its newest window with samples.
#[derive(Clone, Debug, Default)]
pub(super) struct Counter {
    /// The running total of a cumulative stream.
    total: Option<RunningTotal>,
    /// The increase that certainly belongs to the newest window with samples.
    pub(super) newest: Amount,
    /// A further increase that may belong to earlier exports instead. It raises only the upper bound.
    pub(super) doubtful: Amount,
    /// The longest period that one of those increases covers.
    pub(super) period: Millis,
    /// The time that all of those increases cover, in milliseconds.
    covered: u32,
    /// The pace in each of the last two windows with samples, newest first.
    paces: [Pace; 2],
    /// Whether the newest window's increase covers an outage.
    pub(super) is_catching_up: bool,
    /// Whether the newest window has an increase that is only known to be at most the running total.
    pub(super) is_undated: bool,
    /// Whether the running total fell in the newest window with samples.
    pub(super) was_reset: bool,
    /// Whether the newest export left the counter out.
    is_left_out: bool,
}

/// The known increase in a window with samples, and the time since the window with samples before it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    pub(super) increase: Quantity,
    pub(super) elapsed: Millis,
}

/// The newest total of a cumulative stream, its time, and any recent fall that the sender may still correct.
#[derive(Clone, Debug, Default)]
struct RunningTotal {
    amount: Amount,
    at: UnixMillis,
    dip: Option<Box<Dip>>,
}

/// What a new sample of a running total shows, compared with the previous one.
#[derive(Default)]
struct TotalStep {
    /// The increase and the start of its period. `None` means that it is anything up to the new total.
    known_increase: Option<(Amount, UnixMillis)>,
    /// A further rise that may only undo an earlier dip, and so may not be new events.
    correction: Option<Amount>,
    /// The dip that the total is in after this step.
    dip: Option<Box<Dip>>,
}

impl TotalStep {
    const fn known(increase: Amount, since: UnixMillis) -> Self {
        Self { known_increase: Some((increase, since)), correction: None, dip: None }
    }
}

impl RunningTotal {
    /// Creates the state after a sample. Its `dip` ends if the total has recovered, or if it is too old to be
    /// corrected.
    fn new(amount: Amount, at: UnixMillis, mut dip: Option<Box<Dip>>) -> Self {
        dip.take_if(|dip| amount.value >= dip.peak.value || at.since(dip.at) > SERIES_IDLE_TIMEOUT);
        Self { amount, at, dip }
    }

    /// Returns the step for a fall that may be a reset or an error, so that the increase is unknown.
    fn unclear_fall_to(&mut self, total: &Amount, at: UnixMillis) -> TotalStep {
        let dip = Dip::deepen(self.dip.take(), &self.amount, total.value, at);
        TotalStep { dip: Some(dip), ..TotalStep::default() }
    }

    /// Returns the step for a fall while the sender kept running.
    fn fall_without_restart_to(&mut self, total: &Amount, at: UnixMillis) -> TotalStep {
        let dip = Dip::without_restart(self.dip.take(), &self.amount, total.value, at);
        TotalStep { dip, ..TotalStep::known(total.increase_since(&self.amount), self.at) }
    }

    /// Returns the step for an ordinary new total. The part of it that undoes an earlier dip may be a
    /// correction, and only the rest is known to be new events.
    fn rise_to(&mut self, total: &Amount) -> TotalStep {
        let dip = self.dip.take();
        let corrected = dip.as_ref().and_then(|dip| dip.corrected(&self.amount, total));
        let correction = corrected.map(|corrected| corrected.increase_since(&self.amount));
        let increase = total.increase_since(corrected.unwrap_or(&self.amount));
        TotalStep { known_increase: Some((increase, self.at)), correction, dip }
    }
}

/// A fall of a running total without a clear restart of its sender. It may have been an error, which the sender will correct.
#[derive(Clone, Debug)]
struct Dip {
    /// The total before the fall, and the lowest one since.
    peak: Amount,
    bottom: Quantity,
    at: UnixMillis,
    /// The most steps in which the sender is believed to correct it.
    steps: i64,
}

impl Dip {
    /// Returns the dip after a fall from `before` to `after`, which may continue an `earlier` one.
    fn deepen(earlier: Option<Box<Self>>, before: &Amount, after: Quantity, at: UnixMillis) -> Box<Self> {
        let mut dip = earlier.unwrap_or_else(|| {
            Box::new(Self { peak: before.clone(), bottom: after, at, steps: MAX_CORRECTION_STEPS })
        });
        dip.bottom = dip.bottom.min(after);
        dip.at = at;
        dip
    }

    /// Returns the dip after a running total fell from `before` to `after` although its sender kept running.
    /// A dip remembers the peak total, so that a later return to it is not counted as new events. `earlier`
    /// is the dip in progress, if any.
    ///
    /// Returns `None` if the peak is so small that new events could easily reach it again.
    ///
    /// For example, an exporter reads a total of 5,000 from a database, then 0 because a query failed, and
    /// then 5,010. Only 10 events are certainly new.
    fn without_restart(
        earlier: Option<Box<Self>>,
        before: &Amount,
        after: Quantity,
        at: UnixMillis,
    ) -> Option<Box<Self>> {
        // The earlier dip continues only if the total has not risen since.
        let continued = earlier.filter(|dip| dip.bottom == before.value);
        let mut dip = Self::deepen(continued, before, after, at);
        // After a deep fall, the observed system may have been reset, so only a return in one step counts as
        // a correction.
        let comes_back = || false; // Only the depth of the fall matters here.
        let is_deep_fall =
            matches!(CounterDrop::classify(dip.peak.value, after, comes_back), CounterDrop::Reset);
        if is_deep_fall {
            dip.steps = 1;
        }
        (dip.peak.value >= MIN_STORED_TOTAL).then_some(dip)
    }

    /// Returns the total up to which the step from `before` to `after` may be a correction, and not new
    /// events. Returns `None` if the step is too small to undo the dip within `steps` steps.
    ///
    /// For example, a total fell from 1,000 to 800, and `steps` is 10. A rise of 20 or more may then be a
    /// correction, but only up to 1,000.
    fn corrected<'a>(&'a self, before: &Amount, after: &'a Amount) -> Option<&'a Amount> {
        let regained = if after.value < self.peak.value { after } else { &self.peak };
        let step = regained.value.minus(before.value);
        (step.times(self.steps) >= self.peak.value.minus(self.bottom)).then_some(regained)
    }
}

impl Counter {
    pub(super) fn new(zero_at: Option<UnixMillis>) -> Self {
        Self { total: zero_at.map(|at| RunningTotal { at, ..RunningTotal::default() }), ..Self::default() }
    }

    /// Clears the counter for a new window with samples, keeping its running total and the previous window's
    /// pace (its increase and the time that took). `elapsed` is the time since the previous sample, or zero
    /// without one. `gaps` are the recent times between samples.
    pub(super) fn begin_window(&mut self, elapsed: Millis, gaps: Gaps, closing: &Closing<'_>) {
        let [previous, _] = self.paces;
        // `pace` may average this window with the previous one. Forget a previous one that covers an outage,
        // unless this one is too short to give a rate by itself.
        let follows_outage = self.is_catching_up || previous.elapsed > closing.lookback;
        let usual_gap = || gaps.usual(closing.lookback).unwrap_or(closing.length);
        let is_short = || elapsed.times(2) < usual_gap();
        let earlier = if !follows_outage || is_short() { previous } else { Pace::default() };
        let paces = [Pace { increase: Quantity::ZERO, elapsed }, earlier];
        *self = Self { total: self.total.take(), paces, ..Self::default() };
    }

    /// Turns a window's running totals into increases, and adds them to the counter and to `increases`. An
    /// increase whose period is unknown is added as doubtful. `gaps` are the stream's gaps before this
    /// window.
    ///
    /// A total that only arrived out of order is skipped. `totals.restarts` means that the counter can reset
    /// without a new start time.
    pub(super) fn add_totals(
        &mut self,
        totals: &CumulativeSamples,
        gaps: Gaps,
        window: &StreamWindow<'_>,
        increases: &mut IncreasesByAge,
    ) {
        let closing = window.closing;
        // Two servers that scrape one target may read different caches, so their totals can be further out of
        // order.
        let max_reordering = if window.is_paired { closing.lookback } else { SCRAPE_TIMEOUT };
        let mut samples = totals.samples.values_by_time();
        while let Some((time, total)) = samples.next() {
            let time = time.to_millis();
            let has_fallen = self.total().is_some_and(|previous| previous > total.value);
            let may_have_reset = totals.restarts && has_fallen;
            let TotalStep { known_increase, correction, dip } = match &mut self.total {
                // The first total may be old, so the increase is unknown.
                None => TotalStep::default(),
                Some(last) if may_have_reset => {
                    let comes_back = || samples.clone().any(|(_, later)| later.value >= last.amount.value);
                    match CounterDrop::classify(last.amount.value, total.value, comes_back) {
                        CounterDrop::Reset => TotalStep::known(total.clone(), last.at),
                        CounterDrop::OutOfOrder if time.since(last.at) <= max_reordering => continue,
                        CounterDrop::OutOfOrder | CounterDrop::Unclear => last.unclear_fall_to(total, time),
                    }
                }
                // The stream has a start time, which is unchanged, so the sender has not restarted.
                Some(last) if has_fallen && window.key.start > UnixNanos::ZERO => {
                    last.fall_without_restart_to(total, time)
                }
                Some(last) => last.rise_to(total),
            };

            // Store the new total, and count the step. An undated increase is only an upper bound.
            self.was_reset |= may_have_reset;
            self.total = Some(RunningTotal::new(total.clone(), time, dip));
            if let Some(correction) = correction {
                self.add_undated(&correction, increases);
            }
            let Some((increase, since)) = known_increase else {
                self.add_undated(total, increases);
                continue;
            };
            let covers_outage = covers_outage(since, time, gaps, window);
            self.add(&increase, since, time, covers_outage, closing, increases);
        }
    }

    /// Adds a window's delta samples to the counter and to `increases`, each for the period that it states.
    pub(super) fn add_deltas(
        &mut self,
        deltas: &SampleSet<(UnixNanos, Amount)>,
        closing: &Closing<'_>,
        increases: &mut IncreasesByAge,
    ) {
        for (time, (start, increase)) in deltas.retained_samples() {
            // A delta without a start time has no known period.
            let since = if *start == UnixNanos::ZERO { time } else { start };
            let covers_outage = false;
            self.add(increase, since.to_millis(), time.to_millis(), covers_outage, closing, increases);
        }
    }

    /// Adds an increase over the period from `since` to `until`, to the counter and to `increases`. If that
    /// period covers an outage, the increase may belong to earlier exports, so it is doubtful.
    fn add(
        &mut self,
        increase: &Amount,
        since: UnixMillis,
        until: UnixMillis,
        covers_outage: bool,
        closing: &Closing<'_>,
        increases: &mut IncreasesByAge,
    ) {
        if covers_outage {
            self.add_doubtful(increase);
        } else {
            self.newest = self.newest.plus(increase);
        }
        self.is_catching_up |= covers_outage;
        self.period = self.period.max(until.since(since));
        self.covered =
            self.covered.saturating_add(u32::try_from(until.since(since).as_millis()).unwrap_or(u32::MAX));
        let [newest_pace, _] = &mut self.paces;
        newest_pace.increase = newest_pace.increase.plus(increase.value);
        let age_in_windows =
            closing.window.index().saturating_sub(WindowIndex::from_time(since, closing.length).index());
        add_increase(increases, IncreaseAge::from_windows(age_in_windows), increase.value);
    }

    /// Adds an amount that may consist of events from any time.
    fn add_undated(&mut self, amount: &Amount, increases: &mut IncreasesByAge) {
        self.add_doubtful(amount);
        self.is_undated |= amount.value > Quantity::ZERO;
        add_increase(increases, IncreaseAge::UNKNOWN, amount.value);
    }

    /// Adds the count and the sum of `amount` to the doubtful increase, without a histogram's buckets.
    fn add_doubtful(&mut self, amount: &Amount) {
        self.doubtful = self.doubtful.plus(&Amount::new(amount.value, amount.sum));
    }

    /// Returns the time of the sender's export in this window, if that export omits this delta counter and so
    /// shows that it has not risen since its last sample at `newest`.
    ///
    /// A sender of deltas exports a counter only when it has risen. So its other metrics show that it is
    /// alive, and that the increase is zero.
    pub(super) fn omitting_export_time(
        &self,
        newest: UnixMillis,
        gaps: Gaps,
        window: &StreamWindow<'_>,
    ) -> Option<UnixMillis> {
        let closing = window.closing;
        if self.has_total() {
            return None; // Omitting a cumulative counter does not show that it is unchanged.
        }
        let export = window.export?;
        if export <= newest.plus(export_spread(closing.length)) {
            return None; // It may be the export that had the newest sample.
        }
        // If processes share an identity, the export may be another one's, so the counter must also be overdue.
        let interval = gaps.interval(closing.lookback).unwrap_or(self.period);
        let is_late = interval > Millis::ZERO && is_overdue(export.since(newest), interval);
        // `is_left_out` means that the previous export was already taken to omit this counter.
        (window.key.sender.is_one_process() || self.is_left_out || is_late).then_some(export)
    }

    pub(super) const fn mark_left_out(&mut self) {
        self.is_left_out = true;
    }

    /// Returns the time that the increases in the newest window with samples cover.
    pub(super) fn covered(&self) -> Millis {
        Millis::new(self.covered.into())
    }

    /// Returns the known increase in the newest window with samples, and the time since the one before.
    pub(super) const fn newest_pace(&self) -> Pace {
        self.paces[0]
    }

    /// Returns the newest window's increase. If that covers an outage, returns only the share of one export interval.
    pub(super) fn increase_per_export(&self, gaps: Gaps, lookback: Millis) -> Quantity {
        if !self.is_catching_up {
            return self.newest.value;
        }
        // Any but the shortest gap may be another outage.
        let interval = gaps.iter().fold(lookback, Millis::min);
        let Pace { increase, elapsed } = self.newest_pace();
        let exports = elapsed.as_millis().checked_div(interval.as_millis());
        exports.and_then(|exports| increase.divided_by(exports)).unwrap_or(increase)
    }

    /// Returns an increase and its period, from which the stream's rate follows. A period of less than half
    /// the previous one, such as that of a final export, would give an erratic rate, so the two are joined.
    pub(super) fn pace(&self) -> Pace {
        let [newest, earlier] = self.paces;
        if newest.elapsed.times(2) < earlier.elapsed {
            Pace {
                increase: newest.increase.plus(earlier.increase),
                elapsed: newest.elapsed.plus(earlier.elapsed),
            }
        } else {
            newest
        }
    }

    pub(super) fn total(&self) -> Option<Quantity> {
        self.total.as_ref().map(|total| total.amount.value)
    }

    pub(super) const fn has_total(&self) -> bool {
        self.total.is_some()
    }

    pub(super) fn bucket_count(&self) -> usize {
        self.newest.bucket_count() + self.total.as_ref().map_or(0, |total| total.amount.bucket_count())
    }
}

/// Returns whether the period between two samples is an outage. `gaps` are the stream's gaps before this window.
///
/// For example, a sender exports every 10 s, and then nothing arrives for 2 minutes. The next increase has
/// the events of twelve exports, and would look like a burst if it counted as one.
fn covers_outage(since: UnixMillis, until: UnixMillis, gaps: Gaps, window: &StreamWindow<'_>) -> bool {
    let closing = window.closing;
    let gap = until.since(since);
    let follows_loss = window.lost_until.is_some_and(|lost_until| since < lost_until);
    let is_unusual = match gaps.usual(closing.lookback) {
        // Two servers that take turns to scrape leave uneven gaps, so one with a lost sample can look normal.
        Some(_) if follows_loss && window.is_paired => true,
        Some(usual) => is_overdue(gap, window.allow_for_pair(usual)),
        // Without a usual gap, only an expired value or a known loss indicates an outage.
        None => gap > closing.lookback || follows_loss,
    };
    // A gap within this window, or of at most half a window, is too short to count.
    is_unusual && since < closing.start() && gap.times(2) > closing.length
}

fn add_increase(increases: &mut IncreasesByAge, age: IncreaseAge, increase: Quantity) {
    if increase > Quantity::ZERO {
        let sum = increases.entry(age).or_default();
        *sum = sum.plus(increase);
    }
}
