//! For how long a policy with a fallback has seen nothing that it can judge by (rules ANA-F1 and ANA-F2). What blinds it is the
//! detectors' to say.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{lasting::Lasting, sight::Moment};
use quorate_types::{Millis, Quantity, UnixMillis};

/// The running state of one policy.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Blindness {
    after: Millis,
    lasting: Option<Lasting>,
}

impl Blindness {
    pub(crate) const fn new(after: Millis) -> Self {
        Self { after, lasting: None }
    }

    /// Once the policy has been blind for long enough: since when, and how many seconds are enough.
    pub(crate) fn look(&mut self, moment: Moment, is_blind: bool) -> Option<(UnixMillis, Quantity)> {
        self.lasting = is_blind.then(|| Lasting::until(self.lasting, moment, self.after, moment.close()));
        let lasting = self.lasting.filter(|lasting| lasting.held)?;
        let seconds = Quantity::from_nanos(i128::from(self.after.as_millis()) * 1_000_000);
        Some((lasting.since, seconds))
    }

    /// As it was before the first window.
    pub(crate) const fn begin_anew(&mut self) {
        self.lasting = None;
    }
}
