//! The absence detector: reports a series that used to have samples and has gone silent (rules ANA-A1 to
//! ANA-A5). The series' reading for the window provides both the actual and the allowed duration of the
//! silence.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{
    active_symptom::SymptomProgress,
    detector_io::{DetectedSymptom, WindowContext},
};
use quorate_documents::{finding::Symptom, reading::IndicatorReading};
use quorate_types::{Millis, Quantity};

/// The state of a policy that waits for a series to go silent.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct AbsenceDetector {
    /// The allowed silence, in thousandths of the series' usual interval. 3,000 allows three intervals.
    after_milli_intervals: u32,
    /// Set while the series is reported as absent. It stays active through a window in which
    /// it is unknown whether the series had samples (ANA-W5).
    active: Option<DetectedSymptom>,
}

impl AbsenceDetector {
    pub(crate) const fn new(after_milli_intervals: u32) -> Self {
        Self { after_milli_intervals, active: None }
    }

    pub(crate) const fn reset(&mut self) {
        self.active = None;
    }

    pub(crate) fn progress(&self) -> Option<SymptomProgress> {
        Some(SymptomProgress { started: self.active?.since, hold: Millis::ZERO, is_reported: true })
    }

    /// Processes one window's reading, and returns the absence to report, if there is one.
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        reading: IndicatorReading,
    ) -> Option<DetectedSymptom> {
        match reading {
            IndicatorReading::NoSamples { .. } => {
                let absence_in_window = self.check_silence(moment, reading);
                // An absence that is already active keeps its start time.
                self.active = self.active.or(absence_in_window);
                // ANA-A5: from rules 3 on, each window must prove the silence again, because the source may
                // have recovered during a window with unknown content.
                if absence_in_window.is_none() && moment.rules.absence_is_proven_again() {
                    return None;
                }
            }
            // ANA-A4: any value ends an absence immediately.
            IndicatorReading::Fresh(_) | IndicatorReading::Held { .. } => self.active = None,
            // An unknown reading does not count as silence.
            IndicatorReading::Unknown => return None,
        }
        self.active
    }

    /// Returns whether the lack of a finding proves that the series is not silent. Returns false after a
    /// window with uncertain data, until an absence that was already active has been observed again (ANA-A5).
    pub(crate) fn is_conclusive(&self, moment: WindowContext, reading: IndicatorReading) -> bool {
        let awaits_new_proof = self.active.is_some()
            && matches!(reading, IndicatorReading::NoSamples { .. })
            && moment.rules.absence_is_proven_again()
            && self.check_silence(moment, reading).is_none();
        !awaits_new_proof
    }

    /// Returns an absence if the series has been silent for longer than allowed (ANA-A1 to ANA-A3). The
    /// policy sets that limit in thousandths of the series' learned interval between samples, and the finding
    /// reports it as `against`.
    fn check_silence(&self, moment: WindowContext, reading: IndicatorReading) -> Option<DetectedSymptom> {
        let window_end = moment.window_end();
        let (since, allowed_us) = reading.detect_absence(window_end, self.after_milli_intervals)?;
        let allowed_ns = i128::try_from(allowed_us).unwrap_or(i128::MAX).saturating_mul(1000);
        Some(DetectedSymptom {
            symptom: Symptom::Absence,
            since,
            observed: None,
            against: Quantity::from_nanos(allowed_ns),
        })
    }
}
