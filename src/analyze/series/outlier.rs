//! Outliers: a value farther from the series' level than values usually are, and unlike what comes at its time of day. Invariant: what is
//! found is not learned, so the next one like it is found as well.
//!
//! - **OUTLIER-1** The level follows a value by [`LEVEL`]. The first [`WARM_UP`] samples are only learned from.
//! - **OUTLIER-2** The usual distance is what all but one in [`TAIL`] of the last [`KEPT`] distances from the level keep, on the wider side,
//!   and at least [`FARTHEST`] of the farthest. It is taken anew every [`EVERY`] samples. Where the values were all one, it is a millionth
//!   of the level.
//! - **OUTLIER-3** The strength is the distance in units of [`BOUND`] usual ones, but never more than by how many usual ones the value is past
//!   all those of the last [`DAYS`] days within an hour of its time of day: what comes every day is no surprise.
//! - **OUTLIER-4** Nothing is learned from a value that is found, until [`LASTS`] were found in a row: that is the new normal, and the detector
//!   begins anew there.
//! - **OUTLIER-5** What happens often is no surprise: a finding is [`BOUND`] times as far away as the [`OFTEN`]th largest one lately. These
//!   fade by half in some 3,500 samples.
//! - **OUTLIER-6** A finding lasts until the value is back within half the distance at which it began. Otherwise an incident near the bound
//!   would be many findings, and its values between them would be learned.
//! - **OUTLIER-7** In a count of rare events, which rests at zero and has been away from it by whole numbers, one event is a usual distance.
//! - **OUTLIER-8** A value that comes less than [`BRIEF`] after the one before begins a finding only if it is [`ALONE`] times as far away as
//!   the bound; a nearer one waits for the next to be found, too. The more often a series is sampled, the more lone spikes it has in a day,
//!   and the less each says. For OUTLIER-4 to OUTLIER-6 a value that waits counts as found: it may be the first of an incident.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Explanation, Seen},
    sample::{MOST, Sample, Verdict, bar, count, is_count, is_number},
};
use quorate_types::{Millis, Sensitivity, UnixMillis};

/// How much the level follows.
const LEVEL: f64 = 0.01;
/// How many samples are only learned from.
pub(super) const WARM_UP: u64 = 200;
/// How many distances are kept.
const KEPT: usize = 1000;
/// One distance in so many is past the usual one.
const TAIL: usize = 50;
/// The share of the farthest distance that is usual at least.
const FARTHEST: f64 = 0.25;
/// After how many samples the usual distance is taken anew.
const EVERY: u64 = 16;
/// The distance that is just a finding, in usual ones and in such as come often.
const BOUND: f64 = 2.0;
/// For how many days it is remembered what came at which time.
const DAYS: usize = 8;
const HOURS: usize = 24;
const HOUR_MS: u64 = 3_600_000;
/// How many findings in a row are the new normal.
const LASTS: u32 = 300;
/// How many findings lately are often.
const OFTEN: usize = 5;
/// What is left of a finding's distance from sample to sample.
const FADES: f64 = 0.9998;
/// From this span between samples on, one stands for long enough to be an incident, and waiting for the next would cost too much time.
const BRIEF: Millis = Millis::from_secs(300);
/// The distance at which one brief value needs no second, in bounds.
const ALONE: f64 = 3.0;

/// The detector with its running state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Outlier {
    sensitivity: Sensitivity,
    level: f64,
    /// The samples that were learned from.
    samples: u64,
    /// The last distances from the level, in single precision, the oldest first.
    distances: VecDeque<f32>,
    middle: f64,
    usual: f64,
    hours: [VecDeque<Day>; HOURS],
    /// The largest findings lately, largest first.
    largest: [f64; OFTEN],
    /// How many were found in a row, and how far away the farthest is.
    row: (u32, f64),
    /// The time of the sample before.
    before: UnixMillis,
}

/// What came in one hour of one day.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Day {
    day: u32,
    low: f32,
    high: f32,
}

impl Default for Outlier {
    fn default() -> Self {
        Self::new(Sensitivity::Normal)
    }
}

impl Outlier {
    /// The detector before the first sample.
    #[must_use]
    pub const fn new(sensitivity: Sensitivity) -> Self {
        Self {
            sensitivity,
            level: 0.0,
            samples: 0,
            distances: VecDeque::new(),
            middle: 0.0,
            usual: 0.0,
            hours: [const { VecDeque::new() }; HOURS],
            largest: [0.0; OFTEN],
            row: (0, 0.0),
            before: UnixMillis::ZERO,
        }
    }

    /// How many samples it has learned from.
    pub(super) const fn samples(&self) -> u64 {
        self.samples
    }

    pub(super) fn begin_anew(&mut self) {
        *self = Self::new(self.sensitivity);
    }

    /// Looks at the next sample.
    pub fn look(&mut self, sample: Sample) -> Verdict {
        let value = sample.value.to_f64();
        let span = sample.at.since(std::mem::replace(&mut self.before, sample.at));
        self.largest.iter_mut().for_each(|distance| *distance *= FADES);
        // OUTLIER-1.
        if self.samples < WARM_UP {
            self.learn(sample.at, value);
            return Verdict::QUIET;
        }
        let level = self.level + self.middle;
        let distance = (value - level).abs();
        // OUTLIER-2.
        let usual = self.usual.max(1e-6 * (level.abs() + 1e-3));
        // OUTLIER-3 and OUTLIER-5.
        let begins = bar(self.sensitivity) * BOUND * usual.max(self.largest[OFTEN - 1]);
        // OUTLIER-6.
        let least = if self.row.0 == 0 { begins } else { begins / BOUND };
        let came = self.nearest_of_hour(sample.at, value);
        let strength =
            (distance / least).min(came.map_or(f64::INFINITY, |came| (value - came).abs() / usual));
        let predicted = came.filter(|came| (value - came).abs() < distance).unwrap_or(level);
        // OUTLIER-8.
        let is_alone = self.row.0 == 0 && span < BRIEF;
        let told = if is_alone { strength.min(distance / (ALONE * begins)) } else { strength };
        if strength < 1.0 {
            self.end_row();
            self.learn(sample.at, value);
        } else {
            // OUTLIER-4.
            self.row = (self.row.0 + 1, self.row.1.max(distance));
            if self.row.0 == LASTS {
                self.end_row();
                let (hours, largest) = (std::mem::take(&mut self.hours), self.largest);
                *self = Self { hours, largest, ..Self::new(self.sensitivity) };
                self.learn(sample.at, value);
            }
        }
        Verdict::new(told, Explanation { seen: Seen::Surprise { value, predicted, usual }, since: sample.at })
    }

    pub(super) fn is_sound(&self) -> bool {
        let Self { sensitivity: _, level, samples, distances, middle, usual, hours, largest, row, before: _ } =
            self;
        let is_day = |day: &Day| day.low.is_finite() && day.high.is_finite();
        is_number(*level)
            && *samples < MOST
            && distances.len() <= KEPT
            && distances.iter().all(|distance| distance.is_finite())
            && is_number(*middle)
            && is_count(*usual)
            && hours.iter().all(|days| days.len() <= DAYS && days.iter().all(is_day))
            && largest.iter().copied().all(is_count)
            && row.0 < LASTS
            && is_count(row.1)
    }

    fn learn(&mut self, at: UnixMillis, value: f64) {
        if self.samples == 0 {
            self.level = value;
        }
        self.samples += 1;
        let distance = value - self.level;
        self.level += distance * LEVEL.max(1.0 / count(self.samples));
        if self.distances.len() == KEPT {
            self.distances.pop_front();
        } else if self.distances.is_empty() {
            // Exactly: doubling would take more memory than the state's bound.
            self.distances.reserve_exact(KEPT);
        }
        self.distances.push_back(single(distance));
        if self.samples.is_multiple_of(EVERY) {
            self.measure();
        }
        self.remember(at, single(value));
    }

    /// OUTLIER-2.
    fn measure(&mut self) {
        let mut sorted: Vec<f32> = self.distances.iter().copied().collect();
        sorted.sort_unstable_by(f32::total_cmp);
        let (last, tail) = (sorted.len() - 1, sorted.len() / TAIL);
        let at = |place: usize| f64::from(sorted[place]);
        let middle = at(last / 2);
        let wider = |place: usize| (at(last - place) - middle).max(middle - at(place));
        (self.middle, self.usual) = (middle, wider(tail).max(FARTHEST * wider(0)));
        if self.counts_rare_events() {
            self.usual = self.usual.max(1.0);
        }
    }

    /// OUTLIER-7.
    fn counts_rare_events(&self) -> bool {
        let days = || self.hours.iter().flatten();
        (0.0..0.5).contains(&self.level)
            && days().all(|day| day.low.fract() == 0.0 && day.high.fract() == 0.0)
            && days().any(|day| day.high > 0.0)
    }

    fn remember(&mut self, at: UnixMillis, value: f32) {
        let (hour, day) = hour_of(at);
        let days = &mut self.hours[hour];
        match days.back_mut().filter(|newest| newest.day == day) {
            Some(today) => (today.low, today.high) = (today.low.min(value), today.high.max(value)),
            None => {
                if days.len() == DAYS {
                    days.pop_front();
                }
                days.push_back(Day { day, low: value, high: value });
            }
        }
    }

    /// Of what came on earlier days within an hour of this time of day, the nearest to a value.
    fn nearest_of_hour(&self, at: UnixMillis, value: f64) -> Option<f64> {
        let (hour, today) = hour_of(at);
        let near = [hour + HOURS - 1, hour, hour + 1].into_iter().flat_map(|hour| &self.hours[hour % HOURS]);
        let earlier = near.filter(|day| day.day != today);
        let came = earlier.map(|day| value.clamp(f64::from(day.low), f64::from(day.high)));
        came.min_by(|one, other| (value - one).abs().total_cmp(&(value - other).abs()))
    }

    fn end_row(&mut self) {
        let mut next = std::mem::take(&mut self.row).1;
        for distance in &mut self.largest {
            if *distance < next {
                std::mem::swap(distance, &mut next);
            }
        }
    }
}

/// The hour of the day, and the day, in UTC.
fn hour_of(at: UnixMillis) -> (usize, u32) {
    let hours = at.as_millis() / HOUR_MS;
    let day = u32::try_from(hours / HOURS as u64).unwrap_or(u32::MAX);
    (usize::try_from(hours % HOURS as u64).expect("it is below 24"), day)
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "rounding is meant; a quantity is far from the range's ends"
)]
const fn single(value: f64) -> f32 {
    value as f32
}
