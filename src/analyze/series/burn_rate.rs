//! The multi-window burn rate detector for an error budget (Beyer et al., The Site Reliability Workbook,
//! 2018, chapter 5). Its input is the number of errors and the total number of events. In a series of error
//! ratios, each value counts as one event. Invariant: a finding requires both windows of a pair to exceed the
//! rate, so it starts late and ends early.
//!
//! - **BURN-1** A window's burn rate is its error ratio divided by the budget, which is 1 - objective.
//! - **BURN-2** [`ALERT_CONDITIONS`] lists the window pairs, each with a factor, a long window and a short
//!   window. A pair's strength is the smaller of its two rates divided by the factor. The strongest pair
//!   determines the verdict.
//! - **BURN-3** A window is used only once samples cover all of it. Half an hour of samples cannot give a
//!   three-day rate.
//! - **BURN-4** Each window is divided into [`BUCKETS_PER_WINDOW`] time slots, plus the newest slot, which is
//!   still filling. A window is therefore accurate to a twelfth of its length. A slot without events does not
//!   affect the ratio.
//! - **BURN-5** `since` is the time of the first finding in a run of consecutive findings.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{
    explanation::{Anomaly, Explanation},
    sample::{
        DetectorVerdict, FINDING_THRESHOLD, MAX_COUNT, SeriesSample, duration_to_seconds,
        is_plausible_non_negative,
    },
};
use crate::zero::AtLeastZero as _;
use quorate_types::{Millis, Quantity, UnixMillis};

const MINUTE_MS: u64 = 60_000;
/// The burn rate alert conditions. Each is a burn rate threshold, followed by the lengths in milliseconds of
/// a long and a short window that must both exceed it.
const ALERT_CONDITIONS: [(f64, u64, u64); 3] = [
    (14.4, 60 * MINUTE_MS, 5 * MINUTE_MS),
    (6.0, 360 * MINUTE_MS, 30 * MINUTE_MS),
    (1.0, 4320 * MINUTE_MS, 360 * MINUTE_MS),
];
/// The number of time buckets (slots) into which each sliding window is divided.
const BUCKETS_PER_WINDOW: u64 = 12;
/// The length of a sliding window's ring buffer: its [`BUCKETS_PER_WINDOW`] complete time slots plus the one
/// that is filling.
const BUFFER_LEN: usize = 13;

/// The burn rate detector and its state.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct BurnRate {
    budget: f64,
    first_sample_at: Option<UnixMillis>,
    windows: Vec<(BurnWindow, BurnWindow)>,
    found_since: Option<UnixMillis>,
}

/// The error and event counts in one sliding window.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct BurnWindow {
    length: Millis,
    /// The index of the newest time bucket of the sliding window, counted from the Unix epoch.
    newest: u64,
    slots: [BurnRateBucket; BUFFER_LEN],
}

/// The errors and the total events in one time slot of a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
struct BurnRateBucket {
    errors: f64,
    events: f64,
}

/// The error for an objective that is not strictly between 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an objective must be greater than 0 and less than 1, such as 0.999")]
pub struct InvalidObjective;

impl BurnRate {
    /// Creates a detector for `objective`, the promised success ratio.
    ///
    /// # Errors
    /// Returns [`InvalidObjective`] unless the objective is strictly between 0 and 1.
    pub fn new(objective: Quantity) -> Result<Self, InvalidObjective> {
        if objective <= Quantity::ZERO || objective >= Quantity::ONE {
            return Err(InvalidObjective);
        }
        Ok(Self::with_error_budget(Quantity::ONE.minus(objective).to_f64()))
    }

    fn with_error_budget(budget: f64) -> Self {
        let pair = |(_, long, short)| (BurnWindow::new(long), BurnWindow::new(short));
        Self {
            budget,
            first_sample_at: None,
            windows: ALERT_CONDITIONS.into_iter().map(pair).collect(),
            found_since: None,
        }
    }

    /// Resets the detector to its initial state.
    pub(super) fn reset(&mut self) {
        *self = Self::with_error_budget(self.budget);
    }

    /// Scores the next sample, whose value is an error ratio.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        self.count(sample.at, sample.value, Quantity::ONE)
    }

    /// Adds the errors and events since the previous call and returns the verdict. `events` is the total,
    /// including the errors.
    ///
    /// A burn rate is the error ratio divided by the error budget. Each alert condition has a long and a
    /// short window, and the one that most exceeds its allowed rate decides.
    pub fn count(&mut self, at: UnixMillis, errors: Quantity, events: Quantity) -> DetectorVerdict {
        let events = events.to_f64().at_least_zero();
        // Errors are a part of the events, so the error ratio must stay between 0 and 1.
        let errors = errors.to_f64().clamp(0.0, events);
        let first = *self.first_sample_at.get_or_insert(at);
        let history_length = at.since(first);
        // The strongest alert condition so far: its strength, and what it saw.
        let mut worst: Option<(f64, Anomaly)> = None;
        for ((long, short), (allowed_rate, ..)) in self.windows.iter_mut().zip(ALERT_CONDITIONS) {
            long.push(at, errors, events);
            short.push(at, errors, events);
            // BURN-3: a window is used only once samples cover all of it.
            if history_length < long.length {
                continue;
            }
            // BURN-1, BURN-2: both windows must exceed the allowed rate, so the smaller rate counts.
            let long_rate = long.error_ratio() / self.budget;
            let short_rate = short.error_ratio() / self.budget;
            let strength = long_rate.min(short_rate) / allowed_rate;
            if worst.is_none_or(|(worst_strength, _)| strength > worst_strength) {
                let hours = duration_to_seconds(long.length) / 3600.0;
                let anomaly =
                    Anomaly::Burning { long: long_rate, short: short_rate, allowed: allowed_rate, hours };
                worst = Some((strength, anomaly));
            }
        }
        // The samples do not cover any long window yet.
        let Some((strength, seen)) = worst else {
            return DetectorVerdict::QUIET;
        };
        let since = self.found_since.unwrap_or(at);
        let verdict = DetectorVerdict::new(strength, Explanation { seen, since });
        // BURN-5: consecutive findings keep the time of the first one.
        self.found_since = (verdict.score >= FINDING_THRESHOLD).then_some(since);
        verdict
    }

    /// Handles missed samples by giving the next finding a new start time, because the missed samples may
    /// have had no errors.
    pub(super) const fn handle_gap(&mut self) {
        self.found_since = None;
    }

    pub(super) fn is_valid(&self) -> bool {
        let Self { budget, first_sample_at: _, windows, found_since: _ } = self;
        let lengths = windows.iter().map(|(long, short)| (long.length.as_millis(), short.length.as_millis()));
        (0.0..1.0).contains(budget)
            && *budget > 0.0
            && lengths.eq(ALERT_CONDITIONS.map(|(_, long, short)| (long, short)))
            && windows.iter().all(|(long, short)| long.is_valid() && short.is_valid())
    }
}

impl BurnWindow {
    fn new(length_ms: u64) -> Self {
        Self { length: Millis::new(length_ms), newest: 0, slots: [BurnRateBucket::default(); BUFFER_LEN] }
    }

    /// Adds the counts to the time slot that contains `at`, or to the newest slot if that is later.
    fn push(&mut self, at: UnixMillis, errors: f64, events: f64) {
        let slot_count = self.slots.len() as u64;
        let slot_ms = self.length.as_millis() / BUCKETS_PER_WINDOW;
        let slot_number = (at.as_millis() / slot_ms).max(self.newest);
        // BURN-4: clear the slots that time has moved into, because they still hold older counts. One lap of
        // the ring buffer clears them all.
        let entered_slots = self.newest + 1..=slot_number;
        for entered in entered_slots.rev().take(self.slots.len()) {
            self.slots[buffer_index(entered, slot_count)] = BurnRateBucket::default();
        }
        self.newest = slot_number;
        let slot = &mut self.slots[buffer_index(slot_number, slot_count)];
        slot.errors += errors;
        slot.events += events;
    }

    fn error_ratio(&self) -> f64 {
        let errors: f64 = self.slots.iter().map(|slot| slot.errors).sum();
        let events: f64 = self.slots.iter().map(|slot| slot.events).sum();
        if events > 0.0 { errors / events } else { 0.0 }
    }

    fn is_valid(&self) -> bool {
        let counts = |slot: &BurnRateBucket| {
            is_plausible_non_negative(slot.errors) && is_plausible_non_negative(slot.events)
        };
        self.newest < MAX_COUNT && self.slots.iter().all(counts)
    }
}

fn buffer_index(slot: u64, slot_count: u64) -> usize {
    usize::try_from(slot % slot_count).expect("the index is below 13")
}
