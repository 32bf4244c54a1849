//! Tracks how long a policy with a fallback has been blind, that is, without usable readings (rules ANA-F1
//! and ANA-F2). The detectors decide whether the policy is blind in a given window.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{active_symptom::ActiveSymptom, detector_io::WindowContext};
use quorate_types::{Millis, Quantity, UnixMillis};

/// A timer for how long one policy has been without usable readings.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct MissingDataTimer {
    after: Millis,
    active: Option<ActiveSymptom>,
}

impl MissingDataTimer {
    pub(crate) const fn new(after: Millis) -> Self {
        Self { after, active: None }
    }

    /// Records whether the policy lacks usable readings in this window. Returns `None` until it has lacked
    /// them for the configured duration `after`. From then on, returns the time since which it has lacked
    /// them, and `after` in seconds.
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        is_blind: bool,
    ) -> Option<(UnixMillis, Quantity)> {
        if !is_blind {
            self.active = None;
            return None;
        }
        let blindness = ActiveSymptom::start_or_extend(self.active, moment, self.after, moment.window_end());
        self.active = Some(blindness);
        if !blindness.is_past_hold {
            return None;
        }
        let seconds = Quantity::from_nanos(i128::from(self.after.as_millis()) * 1_000_000);
        Some((blindness.since, seconds))
    }

    /// Resets the timer to its initial state.
    pub(crate) const fn reset(&mut self) {
        self.active = None;
    }
}
