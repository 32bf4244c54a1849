//! Novelty detection that remembers incidents. [`Novelty`] alone treats an outage as familiar after it has
//! happened once. This detector reports a remembered outage every time it recurs. Invariant: it reports
//! everything that novelty alone reports.
//!
//! - **INCIDENTS-1** A novelty finding that reaches [`INCIDENT_STRENGTH`] times its threshold is remembered
//!   as an incident. The incident covers its value, plus or minus [`MATCH_TOLERANCE`] times the value's
//!   distance from the recent mean.
//! - **INCIDENTS-2** A value that matches an incident is reported again, with strength
//!   [`RECURRENCE_STRENGTH`], if the series has not matched that incident for [`MIN_RECURRENCE_GAP`] samples.
//! - **INCIDENTS-3** A lasting or frequent value becomes normal. An incident is forgotten when the series
//!   stays at its value for [`MAX_INCIDENT_SAMPLES`] samples, or has recently returned to it
//!   [`MAX_RECURRENCES`] times. Only the newest [`MAX_INCIDENTS`] incidents are remembered.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Anomaly, Explanation},
    novelty::{MovingMean, Novelty},
    sample::{
        DetectorVerdict, SeriesSample, has_plausible_magnitude, is_plausible_non_negative, threshold_factor,
    },
};
use quorate_types::Sensitivity;

/// The anomaly strength at which a finding is remembered as an incident, as a multiple of the threshold for a
/// finding.
const INCIDENT_STRENGTH: f64 = 20.0;
/// How far a value may be from a remembered incident's value and still count as the same incident, as a
/// fraction of that incident's distance from the series' mean.
const MATCH_TOLERANCE: f64 = 0.2;
/// The minimum number of samples between two occurrences of a remembered incident's value for the second to
/// count as a recurrence. It is about half an hour at one sample per minute.
const MIN_RECURRENCE_GAP: u32 = 28;
/// The anomaly strength reported when a remembered incident recurs, as a multiple of the threshold for a
/// finding. It is the same at every sensitivity.
const RECURRENCE_STRENGTH: f64 = 1.25;
/// The maximum length of an incident, in samples.
const MAX_INCIDENT_SAMPLES: u32 = 300;
/// The number of recent recurrences at which a remembered incident is considered normal and is forgotten. The
/// recurrence count decays with a half-life of about 1,400 samples.
const MAX_RECURRENCES: f64 = 4.0;
const RECURRENCE_DECAY: f64 = 0.9995;
/// The maximum number of remembered incidents.
const MAX_INCIDENTS: usize = 8;
/// The length, in samples, of the moving average of each value's distance from the series' recent mean.
const MOVING_AVERAGE_SAMPLES: f64 = 2000.0;

/// The novelty detector that remembers incidents, and its state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct IncidentDetector {
    sensitivity: Sensitivity,
    novelty: Novelty,
    incidents: VecDeque<RememberedIncident>,
    /// The usual distance of a value from the recent mean.
    usual_distance: MovingMean,
}

/// An anomalous value that is reported again if it recurs. Any value within `tolerance` of it matches.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct RememberedIncident {
    value: f64,
    tolerance: f64,
    /// The number of samples since the series last matched this incident.
    samples_since_match: u32,
    /// The number of samples that had this incident's value during its latest occurrence.
    matching_samples: u32,
    /// The decaying count of recent recurrences.
    recurrences: f64,
}

/// How a value relates to the remembered incidents.
struct IncidentMatch {
    /// Whether the value is within the tolerance of an incident.
    is_known: bool,
    /// Whether that incident had been over for long enough to count as happening again.
    is_recurrence: bool,
}

impl IncidentDetector {
    /// Creates a detector that has seen no samples.
    #[must_use]
    pub fn new(sensitivity: Sensitivity) -> Self {
        Self { sensitivity, ..Self::default() }
    }

    pub(super) const fn novelty_detector(&self) -> &Novelty {
        &self.novelty
    }

    pub(super) fn reset(&mut self) {
        *self = Self::new(self.sensitivity);
    }

    /// Scores the next sample and learns from it.
    pub fn observe(&mut self, sample: SeriesSample) -> DetectorVerdict {
        let value = sample.value.to_f64();
        let mean = self.novelty.long_mean();
        let novelty_finding = self.novelty.score_and_learn(sample);
        // The first sample has no mean to be compared with.
        let Some(mean) = mean else { return DetectorVerdict::QUIET };
        let distance = (value - mean).abs();
        let IncidentMatch { is_known, is_recurrence } = self.update_incidents(value);
        let is_strong_finding = novelty_finding.is_some_and(|(strength, _)| strength >= INCIDENT_STRENGTH);
        if is_strong_finding && !is_known {
            self.remember_incident(value, distance);
        }
        let usual = self.usual_distance.mean();
        self.usual_distance.push(distance, MOVING_AVERAGE_SAMPLES);
        let verdict = novelty_finding.map_or(DetectorVerdict::QUIET, |(strength, explanation)| {
            DetectorVerdict::new(strength / threshold_factor(self.sensitivity), explanation)
        });
        // INCIDENTS-2: a repeated incident is no longer novel, but must still be reported.
        if is_recurrence && verdict.finding.is_none() {
            let seen = Anomaly::Surprise { value, predicted: mean, usual };
            return DetectorVerdict::new(RECURRENCE_STRENGTH, Explanation { seen, since: sample.at });
        }
        verdict
    }

    /// Remembers a value that was `distance` from the mean, so that it is reported again when it recurs
    /// (INCIDENTS-1). Forgets the oldest incident if the list is full.
    fn remember_incident(&mut self, value: f64, distance: f64) {
        if self.incidents.len() == MAX_INCIDENTS {
            self.incidents.pop_front();
        }
        self.incidents.push_back(RememberedIncident {
            value,
            tolerance: MATCH_TOLERANCE * distance,
            samples_since_match: 0,
            matching_samples: 1,
            recurrences: 0.0,
        });
    }

    pub(super) fn is_valid(&self) -> bool {
        let Self { sensitivity: _, novelty, incidents, usual_distance } = self;
        novelty.is_valid()
            && incidents.len() <= MAX_INCIDENTS
            && incidents.iter().all(RememberedIncident::is_valid)
            && usual_distance.is_valid()
    }

    /// Compares the value with the remembered incidents, updates their counters, and forgets those that have
    /// become normal.
    fn update_incidents(&mut self, value: f64) -> IncidentMatch {
        let mut is_known = false;
        let mut is_recurrence = false;
        for incident in &mut self.incidents {
            incident.recurrences *= RECURRENCE_DECAY;
            if (value - incident.value).abs() > incident.tolerance {
                incident.samples_since_match = incident.samples_since_match.saturating_add(1);
                continue;
            }
            is_known = true;
            // INCIDENTS-2: a match after a long enough gap is a recurrence.
            if incident.samples_since_match >= MIN_RECURRENCE_GAP {
                is_recurrence = true;
                incident.matching_samples = 0;
                incident.recurrences += 1.0;
            }
            incident.samples_since_match = 0;
            incident.matching_samples += 1;
        }
        // INCIDENTS-3: a lasting or frequent value becomes normal.
        self.incidents.retain(|incident| {
            incident.matching_samples < MAX_INCIDENT_SAMPLES && incident.recurrences < MAX_RECURRENCES
        });
        IncidentMatch { is_known, is_recurrence }
    }
}

impl RememberedIncident {
    fn is_valid(&self) -> bool {
        let Self { value, tolerance, samples_since_match: _, matching_samples, recurrences } = *self;
        has_plausible_magnitude(value)
            && is_plausible_non_negative(tolerance)
            && matching_samples < MAX_INCIDENT_SAMPLES
            && (0.0..MAX_RECURRENCES).contains(&recurrences)
    }
}
