//! Tracks how long a policy with a fallback has been blind, that is, without usable readings (rules ANA-F1
//! and ANA-F2). The detectors decide whether the policy is blind in a given window.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{lasting::Lasting, sight::Moment};
use quorate_types::{Millis, Quantity, UnixMillis};

/// A timer for how long one policy has been without usable readings.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Blindness {
    after: Millis,
    lasting: Option<Lasting>,
}

impl Blindness {
    pub(crate) const fn new(after: Millis) -> Self {
        Self { after, lasting: None }
    }

    /// Records whether the policy is blind in this window. Once it has been blind for `after`, returns the
    /// time at which it became blind and `after` in seconds.
    pub(crate) fn look(&mut self, moment: Moment, is_blind: bool) -> Option<(UnixMillis, Quantity)> {
        self.lasting = is_blind.then(|| Lasting::until(self.lasting, moment, self.after, moment.close()));
        let lasting = self.lasting.filter(|lasting| lasting.held)?;
        let seconds = Quantity::from_nanos(i128::from(self.after.as_millis()) * 1_000_000);
        Some((lasting.since, seconds))
    }

    /// Resets the timer to its initial state.
    pub(crate) const fn begin_anew(&mut self) {
        self.lasting = None;
    }
}
