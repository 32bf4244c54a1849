//! Tracks when an active symptom started and whether it has reached its hold time, the minimum duration
//! before it is reported (rule ANA-T2). The detectors decide whether the symptom is present.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::detector_io::WindowContext;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// A symptom that has started and not yet ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct ActiveSymptom {
    /// The cluster's agreed time at which the symptom started.
    pub(crate) since: UnixMillis,
    /// The window in which the symptom started.
    start_window: WindowIndex,
    /// Whether the symptom has lasted for the hold time, the minimum duration before it is reported.
    pub(crate) is_past_hold: bool,
}

/// The progress of an active symptom towards being reported. It is used only for explanations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SymptomProgress {
    pub(crate) started: UnixMillis,
    pub(crate) hold: Millis,
    pub(crate) is_reported: bool,
}

impl ActiveSymptom {
    /// Continues the symptom `before`, or starts a new symptom in the current window if there is none.
    /// `measured` is the time of the newest measurement that shows the symptom, in event time.
    pub(crate) fn start_or_extend(
        before: Option<Self>,
        moment: WindowContext,
        hold: Millis,
        measured: UnixMillis,
    ) -> Self {
        let mut symptom =
            before.unwrap_or(Self { since: moment.now, start_window: moment.window, is_past_hold: false });
        // ANA-T2: the hold time is measured in event time, so a window that closes late does not change it.
        let started = symptom.started_at(moment);
        // From rules 4 on, a value from before the start never completes a hold time, even one of zero.
        let can_complete_hold = measured >= started || !moment.rules.completes_holds_with_samples();
        symptom.is_past_hold |= can_complete_hold && measured.since(started) >= hold;
        symptom
    }

    /// Returns how far the symptom has come towards its hold time `hold`, with windows of length `window`.
    pub(crate) const fn progress(self, hold: Millis, window: Millis) -> SymptomProgress {
        SymptomProgress { started: self.start_window.end_time(window), hold, is_reported: self.is_past_hold }
    }

    /// Returns the same symptom after the window length has changed from `old` to `new`.
    pub(crate) fn with_window_length(self, old: Millis, new: Millis) -> Self {
        Self { start_window: WindowIndex::from_time(self.start_window.start(old), new), ..self }
    }

    /// Returns the event time at which the symptom started.
    pub(crate) fn started_at(self, moment: WindowContext) -> UnixMillis {
        self.start_window.end_time(moment.length)
    }
}
