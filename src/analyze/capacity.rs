//! The capacity model: how many slots a load asks for (rules ANA-C1 to ANA-C9). It knows no target and does not know how many
//! slots there are; what follows from its answer is planning's business.
//!
//! Invariant: the answer's ends are computed from the ends of the readings, so that every choice of points in them
//! asks for a number of slots between the two; only the forecast adds to all of it, and never takes away.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use crate::{
    series::Hindrance,
    sight::{Moment, Sighting},
};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::Capacity as Model,
    reading::Reading,
    rules::Rules,
};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The longest export interval that the loop learns by default, unless nine windows are longer.
const LONG_SILENCE: Millis = Millis::from_secs(90);
/// Calculations are in whole millionths, so that products of two values of up to 10^12 fit in 128 bits.
const MICROS: i128 = 1_000_000;
/// The largest value that is told apart: 10^12.
const MOST: i128 = 1_000_000_000_000 * MICROS;
/// Rates are in billionths of a job in a second: of jobs that take an hour, few arrive in one.
const NANOS: i128 = 1_000 * MICROS;
/// The largest rate that is told apart: 10^9 jobs in a second.
const MOST_RATE: i128 = 1_000_000_000 * NANOS;
/// A trend is kept in parts of a billionth, so that what each window changes is not lost in rounding.
const FINE: i128 = 1_000_000;
/// No recommendation asks for more slots.
const MOST_SLOTS: i128 = 1_000_000;
/// How much of the older jobs' time counts still in each window: 15 sixteenths, so that some sixteen windows tell how
/// long a job takes.
const OLD_SHARE: (i128, i128) = (15, 16);
/// A trend takes up a quarter of each new change; less where jobs last for more windows than that.
const TREND_SHARE: i128 = 4;
/// After how many times the time that a change takes to be believed no arrival is no load (ANA-C9).
const QUIET: i128 = 2;

/// The lowest, the middle and the highest of what may be true.
type Ends = [i128; 3];

/// The detector with its running state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Capacity {
    utilization_milli: u32,
    drain: Millis,
    lead: Millis,
    smooth: Millis,
    keep: Millis,
    memory: Memory,
}

/// What it remembers, in millionths but for the rate and its trend.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Memory {
    /// Jobs that arrive in a second, in billionths; nothing before the first window.
    rate: Option<Ends>,
    /// By how much the middle rate rises in a second, in billionths and [`FINE`] parts of them.
    trend: i128,
    last: Last,
    /// How long finished jobs were worked on, older ones counted less, in seconds.
    work: Ends,
    /// How many they were.
    completions: Ends,
    /// When each recommendation that still counts was made, and its highest number of slots.
    recommended: VecDeque<(UnixMillis, i128)>,
}

/// The last window with samples. Rules 1 remember no arrival, and write an option.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum Last {
    /// There was none, or nobody knows what came since.
    #[default]
    Unknown,
    /// It closed then.
    Closed(UnixMillis),
    /// The same, and when jobs arrived last.
    Arrived { closed: UnixMillis, arrival: UnixMillis },
}

impl Last {
    /// The next window with samples.
    const fn then(self, rules: Rules, closed: UnixMillis, has_arrivals: bool) -> Self {
        match (rules.tracks_last_arrival(), self) {
            (false, _) => Self::Closed(closed),
            (true, Self::Arrived { arrival, .. }) if !has_arrivals => Self::Arrived { closed, arrival },
            (true, _) => Self::Arrived { closed, arrival: closed },
        }
    }

    const fn closed(self) -> Option<UnixMillis> {
        match self {
            Self::Unknown => None,
            Self::Closed(closed) | Self::Arrived { closed, .. } => Some(closed),
        }
    }
}

/// The readings of one window beside the arrivals.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Side {
    /// How long the jobs that were finished in it were worked on.
    pub(crate) work: Reading,
    /// How many these were.
    pub(crate) completions: Reading,
    /// How many jobs wait at its end.
    pub(crate) backlog: Reading,
}

impl Capacity {
    pub(crate) fn new(model: &Model) -> Self {
        let Model { utilization_milli, drain, lead, smooth, keep, .. } = *model;
        Self { utilization_milli, drain, lead, smooth, keep, memory: Memory::default() }
    }

    /// Returns why it recommends nothing although it knows the load: it needs a finished job first (ANA-C1).
    pub(crate) fn hindrance(&self) -> Option<Hindrance> {
        (self.memory.rate.is_some() && self.job(1).is_none()).then_some(Hindrance::NoFinishedJob)
    }

    pub(crate) fn begin_anew(&mut self) {
        self.memory = Memory::default();
    }

    /// Goes on with what another one of the same series has learned (ANA-W7).
    pub(crate) fn remember(&mut self, other: &Self) {
        self.memory = other.memory.clone();
    }

    /// ANA-C7: a window about which nothing is known ends the trend, and nobody knows when the next jobs arrived (ANA-C2).
    pub(crate) const fn lose_sight(&mut self) {
        self.memory.trend = 0;
        self.memory.last = Last::Unknown;
    }

    pub(crate) fn look(&mut self, moment: Moment, arrivals: Reading, side: Side) -> Option<Sighting> {
        // ANA-C10. A counter may be silent because nothing arrives. A gauge is silent only while its exporter is down.
        let is_down = matches!(
            (arrivals, side.backlog),
            (Reading::NoSamples { .. }, Reading::NoSamples { learned_interval_ms: 1.., .. })
        );
        if is_down && moment.rules.partial_values_are_bounds() {
            self.lose_sight();
        }
        let wanted = self.learn(moment, arrivals, side).or_else(|| first_slot(moment, arrivals, side))?;
        let [low, median, high] = wanted.map(|slots| Quantity::from_nanos(slots * Quantity::ONE.as_nanos()));
        Some(Sighting {
            symptom: Symptom::Capacity,
            since: moment.now,
            observed: Some(Interval { low, median, high }),
            against: Quantity::ZERO,
        })
    }

    /// Learns from a window with arrivals, and says how many slots the load asks for if all else is known.
    fn learn(&mut self, moment: Moment, arrivals: Reading, side: Side) -> Option<Ends> {
        let readings = [arrivals, side.work, side.completions, side.backlog];
        // ANA-C10.
        let is_partial = moment.rules.partial_values_are_bounds()
            && (self.memory.last == Last::Unknown
                || self.is_first_rate_of_a_long_silence(moment)
                || readings.iter().filter_map(Reading::value).any(Interval::is_open));
        let ends = |reading| ends(moment.rules, reading);
        let arrivals = ends(arrivals)?;
        // The ratio of two bounds bounds nothing.
        let exact = |reading: Reading| {
            ends(reading).filter(|_| !is_partial || !reading.value().is_some_and(Interval::is_open))
        };
        if let (Some(work), Some(completions)) = (exact(side.work), exact(side.completions)) {
            self.learn_work(work, completions);
        }
        let has_rate = self.memory.rate.is_some();
        // A rate from before a gap is no reason to add slots to an engine that shows no work.
        let is_idle = arrivals[0] == 0 && side.backlog.value().is_some_and(|it| it.low <= Quantity::ZERO);
        if is_partial && is_idle && self.memory.last == Last::Unknown {
            self.memory.rate = self.memory.rate.map(|[_, median, high]| [0, median, high]);
        }
        self.learn_arrivals(moment, arrivals);
        let wanted = side.backlog.value().and_then(|it| self.wanted(moment.rules, ends_of(moment.rules, it)));
        // The rate has learned from a partial count even if this window recommends nothing.
        let is_open = is_partial && (has_rate || wanted.is_some());
        let upper = if is_open { MOST_SLOTS } else { wanted?[2] };
        let (recommended, now) = (&mut self.memory.recommended, moment.close());
        recommended.push_back((now, upper));
        // ANA-C6.
        while recommended.front().is_some_and(|(at, _)| at.plus(self.keep) <= now) {
            recommended.pop_front();
        }
        let highest = recommended.iter().map(|(_, slots)| *slots).max().unwrap_or(upper);
        wanted.map(|[low, median, _]| [low, median, highest])
    }

    /// ANA-C10: before an export interval is known, a long silence may be a slow exporter or an engine that was down.
    fn is_first_rate_of_a_long_silence(&self, moment: Moment) -> bool {
        let is_long = |since| moment.close().since(since) > LONG_SILENCE.max(moment.length.times(9));
        self.memory.rate.is_none() && self.memory.last.closed().is_some_and(is_long)
    }

    /// ANA-C1.
    fn learn_work(&mut self, work: Ends, completions: Ends) {
        let has_finished = completions[2] > 0;
        let aged = |old: i128, new: i128| {
            if has_finished { old * OLD_SHARE.0 / OLD_SHARE.1 + new } else { old + new }
        };
        for end in 0..3 {
            self.memory.work[end] = aged(self.memory.work[end], work[end]);
            self.memory.completions[end] = aged(self.memory.completions[end], completions[end]);
        }
    }

    /// ANA-C2 and ANA-C9.
    fn learn_arrivals(&mut self, moment: Moment, arrivals: Ends) {
        let now = moment.close();
        let last = self.memory.last.then(moment.rules, now, arrivals[2] > 0);
        match (std::mem::replace(&mut self.memory.last, last).closed(), self.memory.rate) {
            (Some(since), _) => self.learn_rate(arrivals, now.since(since)),
            (None, None) if !moment.rules.tracks_last_arrival() => self.learn_rate(arrivals, moment.length),
            // Nobody knows over which time these have arrived.
            (None, _) => {}
        }
        let believed_ms = i128::from(self.smooth.as_millis()).max(self.job(2).unwrap_or(0) / 1000);
        if let Last::Arrived { arrival, .. } = last
            && i128::from(now.since(arrival).as_millis()) > QUIET * believed_ms
        {
            (self.memory.rate, self.memory.trend) = (self.memory.rate.map(|_| [0; 3]), 0);
        }
    }

    /// ANA-C3.
    fn learn_rate(&mut self, arrivals: Ends, passed: Millis) {
        let passed_ms = i128::from(passed.as_millis().max(1));
        let new = arrivals.map(|number| (number * 1_000_000 / passed_ms).min(MOST_RATE));
        let Some(old) = self.memory.rate else {
            self.memory.rate = Some(new);
            return;
        };
        // Jobs that are done within the time itself have arrived at that rate.
        let longer_ms = self.job(1).unwrap_or(0) / 1000 - passed_ms;
        let smooth_ms = i128::from(self.smooth.as_millis()).max(longer_ms);
        // Rounded down, so that a rate of nothing is reached.
        let moved = |old: i128, new: i128| old + ((new - old) * passed_ms).div_euclid(passed_ms + smooth_ms);
        let rate = [moved(old[0], new[0]), moved(old[1], new[1]), moved(old[2], new[2])];
        let risen = (rate[1] - old[1]) * 1000 * FINE / passed_ms;
        self.memory.trend += (risen - self.memory.trend) / (longer_ms / passed_ms).max(TREND_SHARE);
        self.memory.rate = Some(rate);
    }

    /// How long a job takes, in millionths of a second: the least, the middle or the most of what may be true. `None` while
    /// nobody knows.
    fn job(&self, end: usize) -> Option<i128> {
        let completions = self.memory.completions[2 - end];
        (completions > 0).then(|| (self.memory.work[end] * MICROS / completions).min(MOST))
    }

    /// ANA-C3 to ANA-C5: for each end, the slots for the load and for the backlog.
    fn wanted(&self, rules: Rules, backlog: Ends) -> Option<Ends> {
        let rate = self.memory.rate?;
        let lead_ms = i128::from(self.lead.as_millis());
        let rise = self.memory.trend.clamp(0, MOST_RATE * FINE) * lead_ms / 1000 / FINE;
        let mut wanted = [0; 3];
        for end in 0..3 {
            let job = self.job(end)?;
            let rise = if rules.caps_forecast_rise() { rise.min(rate[end]) } else { rise }; // ANA-C3
            let least = i128::from(rules.keeps_a_slot_for_backlog() && backlog[end] > 0); // ANA-C8
            let working = ((rate[end] + rise).min(MOST_RATE) * job / NANOS).min(MOST);
            let load = working * 1000 / i128::from(self.utilization_milli.max(1)); // ANA-C4
            let drain_ms = i128::from(self.drain.as_millis().max(1));
            let waiting = (product(backlog[end], job) * 1000 / drain_ms).min(backlog[end]); // ANA-C5
            wanted[end] = ((load + waiting + MICROS - 1) / MICROS).clamp(least, MOST_SLOTS);
        }
        Some(wanted)
    }
}

/// ANA-C8: where jobs wait and nobody knows yet how many slots they ask for, at least one, and no fewer than there are.
fn first_slot(moment: Moment, arrivals: Reading, side: Side) -> Option<Ends> {
    let may_be_first = match arrivals {
        Reading::Fresh(_) | Reading::NoSamples { since: None, .. } => moment.rules.keeps_a_slot_for_backlog(),
        Reading::Held { .. } | Reading::NoSamples { .. } | Reading::Unknown => false,
    };
    let waits = side.backlog.value().is_some_and(|backlog| backlog.low > Quantity::ZERO);
    (may_be_first && waits).then_some([1, 1, MOST_SLOTS])
}

/// The product of two values in millionths; it is at most 10^12.
const fn product(one: i128, other: i128) -> i128 {
    let product = one * other / MICROS;
    if product > MOST { MOST } else { product }
}

/// The ends of what was counted since the last samples, in millionths; `None` where there are none.
fn ends(rules: Rules, reading: Reading) -> Option<Ends> {
    match reading {
        Reading::Fresh(value) => Some(ends_of(rules, value)),
        Reading::Held { .. } | Reading::NoSamples { .. } | Reading::Unknown => None,
    }
}

/// An open end would distort what the model learns for hours, so the median takes its place (ANA-C10).
fn ends_of(rules: Rules, value: Interval) -> Ends {
    let Interval { low, median, high } = value;
    let high = if rules.partial_values_are_bounds() && value.is_open_above() { median } else { high };
    let nanos_per_micro = Quantity::ONE.as_nanos() / MICROS;
    [low, median, high].map(|value| (value.as_nanos() / nanos_per_micro).clamp(0, MOST))
}

#[cfg(test)]
mod tests;
