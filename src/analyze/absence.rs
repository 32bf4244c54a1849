//! The absence detector: a series that was there and has fallen silent (rules ANA-A1 to ANA-A5). The reading carries how long the
//! silence lasts, and how long it may is known there.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::sight::{Moment, Sighting};
use quorate_documents::{finding::Symptom, reading::Reading};
use quorate_types::Quantity;

/// The detector.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Absence {
    after_milli_intervals: u32,
    /// The absence that lasts. Windows that nobody saw do not end it (ANA-W5).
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
                // ANA-A5. The source may have recovered in a window of which nothing is known.
                if proven.is_none() && moment.rules.absence_is_proven_again() {
                    return None;
                }
            }
            Reading::Fresh(_) | Reading::Held { .. } => self.found = None, // ANA-A4
            // What is unknown is not silent.
            Reading::Unknown => return None,
        }
        self.found
    }

    /// Returns false while an earlier absence is being proved again (ANA-A5): having no finding then does not show a recovery.
    pub(crate) fn is_decided(&self, moment: Moment, reading: Reading) -> bool {
        let is_pending = self.found.is_some() && matches!(reading, Reading::NoSamples { .. });
        !(is_pending
            && moment.rules.absence_is_proven_again()
            && self.look_at_silence(moment, reading).is_none())
    }

    /// ANA-A1 to ANA-A3.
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
