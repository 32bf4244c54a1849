//! Novelty detection that remembers incidents. [`Novelty`] alone treats an outage as familiar after it has
//! happened once. This detector reports a remembered outage every time it recurs. Invariant: it reports
//! everything that novelty alone reports.
//!
//! - **INCIDENTS-1** A novelty finding that reaches [`STRONG`] times its threshold is remembered as an
//!   incident. The incident covers its value, plus or minus [`REACH`] times the value's distance from the
//!   recent mean.
//! - **INCIDENTS-2** A value that matches an incident is reported again, with strength [`AGAIN`], if the
//!   series has not matched that incident for [`AWAY`] samples.
//! - **INCIDENTS-3** A lasting or frequent value becomes normal. An incident is forgotten when the series
//!   stays at its value for [`STAYS`] samples, or has recently returned to it [`OFTEN`] times. Only the
//!   newest [`KNOWN`] incidents are remembered.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Explanation, Seen},
    novelty::{Mean, Novelty},
    sample::{Sample, Verdict, bar, is_count, is_number},
};
use quorate_types::Sensitivity;

/// The strength at which a finding is remembered as an incident, as a multiple of the threshold.
const STRONG: f64 = 20.0;
/// The tolerance for matching an incident, as a fraction of the incident's distance from the mean.
const REACH: f64 = 0.2;
/// The number of non-matching samples after which a match counts as a recurrence: about half an hour at one
/// sample per minute.
const AWAY: u32 = 28;
/// The strength of a recurrence, relative to the threshold. It is the same at every sensitivity.
const AGAIN: f64 = 1.25;
/// The maximum length of an incident, in samples.
const STAYS: u32 = 300;
/// The number of recurrences at which an incident is forgotten. The count decays with a half-life of about
/// 1,400 samples.
const OFTEN: f64 = 4.0;
const FADES: f64 = 0.9995;
/// The maximum number of remembered incidents.
const KNOWN: usize = 8;
/// The number of samples over which the usual distance from the mean is averaged.
const SPAN: f64 = 2000.0;

/// The novelty detector that remembers incidents, and its state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Incidents {
    sensitivity: Sensitivity,
    novelty: Novelty,
    known: VecDeque<Incident>,
    /// The usual distance of a value from the recent mean.
    usual: Mean,
}

#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Incident {
    value: f64,
    reach: f64,
    /// The number of samples since the series last matched this incident.
    away: u32,
    /// The number of matching samples in the latest occurrence.
    stayed: u32,
    /// The decaying count of recent recurrences.
    returns: f64,
}

impl Incidents {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub fn new(sensitivity: Sensitivity) -> Self {
        Self { sensitivity, ..Self::default() }
    }

    pub(super) const fn novelty(&self) -> &Novelty {
        &self.novelty
    }

    pub(super) fn begin_anew(&mut self) {
        *self = Self::new(self.sensitivity);
    }

    /// Scores the next sample and learns from it.
    pub fn look(&mut self, sample: Sample) -> Verdict {
        let (value, mean) = (sample.value.to_f64(), self.novelty.long_mean());
        let novel = self.novelty.see(sample);
        let Some(mean) = mean else { return Verdict::QUIET };
        let distance = (value - mean).abs();
        let (is_known, is_back) = self.recall(value);
        if !is_known && novel.is_some_and(|(strength, _)| strength >= STRONG) {
            if self.known.len() == KNOWN {
                self.known.pop_front();
            }
            // INCIDENTS-1.
            let reach = REACH * distance;
            self.known.push_back(Incident { value, reach, away: 0, stayed: 1, returns: 0.0 });
        }
        let usual = self.usual.mean();
        self.usual.push(distance, SPAN);
        let verdict = novel.map_or(Verdict::QUIET, |(strength, explanation)| {
            Verdict::new(strength / bar(self.sensitivity), explanation)
        });
        if is_back && verdict.finding.is_none() {
            let seen = Seen::Surprise { value, predicted: mean, usual };
            return Verdict::new(AGAIN, Explanation { seen, since: sample.at });
        }
        verdict
    }

    pub(super) fn is_sound(&self) -> bool {
        let Self { sensitivity: _, novelty, known, usual } = self;
        novelty.is_sound() && known.len() <= KNOWN && known.iter().all(Incident::is_sound) && usual.is_sound()
    }

    /// Updates the remembered incidents. Returns whether the value matches one, and whether that match is a
    /// recurrence.
    fn recall(&mut self, value: f64) -> (bool, bool) {
        let (mut is_known, mut is_back) = (false, false);
        for incident in &mut self.known {
            incident.returns *= FADES;
            if (value - incident.value).abs() > incident.reach {
                incident.away = incident.away.saturating_add(1);
                continue;
            }
            is_known = true;
            // INCIDENTS-2.
            if incident.away >= AWAY {
                is_back = true;
                (incident.stayed, incident.returns) = (0, incident.returns + 1.0);
            }
            (incident.away, incident.stayed) = (0, incident.stayed + 1);
        }
        // INCIDENTS-3.
        self.known.retain(|incident| incident.stayed < STAYS && incident.returns < OFTEN);
        (is_known, is_back)
    }
}

impl Incident {
    fn is_sound(&self) -> bool {
        let Self { value, reach, away: _, stayed, returns } = *self;
        is_number(value) && is_count(reach) && stayed < STAYS && (0.0..OFTEN).contains(&returns)
    }
}
