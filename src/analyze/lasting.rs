//! A symptom that has begun and not ended, and whether it has lasted for its hold time (rule ANA-T2). It does not look at what
//! shows the symptom.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::sight::Moment;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// A symptom that has begun and not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Lasting {
    /// Agreed time when it began.
    pub(crate) since: UnixMillis,
    /// The window in which it began.
    from: WindowIndex,
    /// Whether it has lasted for the hold time.
    pub(crate) held: bool,
}

impl Lasting {
    /// What began before, or now, in the window of this moment, if it was measured up to this point of event time.
    pub(crate) fn until(before: Option<Self>, moment: Moment, hold: Millis, measured: UnixMillis) -> Self {
        let mut lasting = before.unwrap_or(Self { since: moment.now, from: moment.window, held: false });
        // ANA-T2.
        lasting.held |= measured.since(lasting.began(moment)) >= hold;
        lasting
    }

    /// When it began, in event time.
    pub(crate) fn began(self, moment: Moment) -> UnixMillis {
        self.from.close(moment.length)
    }
}
