//! The absence detector: reports a series that used to have samples and has gone silent (rules ANA-A1 to
//! ANA-A5). The reading itself tracks the length of the silence and computes the allowed length.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::sight::{Moment, Sighting};
use quorate_documents::{finding::Symptom, reading::Reading};
use quorate_types::Quantity;

/// The absence detector and its state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Absence {
    after_milli_intervals: u32,
    /// The active absence, if any. Windows with unknown content do not end it (ANA-W5).
    found: Option<Sighting>,
}

impl Absence {
    pub(crate) const fn new(after_milli_intervals: u32) -> Self {
        Self { after_milli_intervals, found: None }
    }

    pub(crate) const fn begin_anew(&mut self) {
        self.found = None;
    }

    pub(crate) fn look(&mut self, moment: Moment, reading: Reading) -> Option<Sighting> {
        match reading {
            Reading::NoSamples { .. } => {
                let proven = self.look_at_silence(moment, reading);
                self.found = self.found.or(proven);
                // ANA-A5. The source may have recovered during a window with unknown content.
                if proven.is_none() && moment.rules.absence_is_proven_again() {
                    return None;
                }
            }
            Reading::Fresh(_) | Reading::Held { .. } => self.found = None, // ANA-A4
            // An unknown reading does not count as silence.
            Reading::Unknown => return None,
        }
        self.found
    }

    /// Returns false while an earlier absence is being confirmed again (ANA-A5). During that time, the lack
    /// of a finding does not mean that the series has recovered.
    pub(crate) fn is_decided(&self, moment: Moment, reading: Reading) -> bool {
        let is_pending = self.found.is_some() && matches!(reading, Reading::NoSamples { .. });
        !(is_pending
            && moment.rules.absence_is_proven_again()
            && self.look_at_silence(moment, reading).is_none())
    }

    /// Returns an absence if the series has been silent for longer than allowed (ANA-A1 to ANA-A3).
    fn look_at_silence(&self, moment: Moment, reading: Reading) -> Option<Sighting> {
        let close = moment.close();
        let (since, allowed_us) = reading.absent_after(close, self.after_milli_intervals)?;
        let against = i128::try_from(allowed_us).unwrap_or(i128::MAX).saturating_mul(1000);
        Some(Sighting {
            symptom: Symptom::Absence,
            since,
            observed: None,
            against: Quantity::from_nanos(against),
        })
    }
}
