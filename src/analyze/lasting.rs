//! Tracks when an active symptom started and whether it has reached its hold time (rule ANA-T2). The
//! detectors decide whether the symptom is present.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::sight::Moment;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// A symptom that has started and not yet ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Lasting {
    /// The agreed time at which the symptom started.
    pub(crate) since: UnixMillis,
    /// The window in which the symptom started.
    from: WindowIndex,
    /// Whether the symptom has lasted for the hold time.
    pub(crate) held: bool,
}

impl Lasting {
    /// Extends the symptom in `before`, or starts one in the current window. `measured` is the event time up
    /// to which the symptom has been measured.
    pub(crate) fn until(before: Option<Self>, moment: Moment, hold: Millis, measured: UnixMillis) -> Self {
        let mut lasting = before.unwrap_or(Self { since: moment.now, from: moment.window, held: false });
        // ANA-T2.
        lasting.held |= measured.since(lasting.began(moment)) >= hold;
        lasting
    }

    /// Returns the event time at which the symptom started.
    pub(crate) fn began(self, moment: Moment) -> UnixMillis {
        self.from.close(moment.length)
    }
}
