//! Novelty with a memory for incidents. To [`Novelty`] an outage is familiar once it has been there; a remembered one is found again
//! each time. Invariant: it finds all that novelty alone finds.
//!
//! - **INCIDENTS-1** A finding of novelty that is [`STRONG`] times its bound is an incident: its value, give or take [`REACH`] of its
//!   distance from the mean of the last values.
//! - **INCIDENTS-2** A value at that of an incident is found again once the series has been away from there for [`AWAY`] samples. Its
//!   strength is [`AGAIN`].
//! - **INCIDENTS-3** What lasts is the new normal, and what happens often is no incident: one is forgotten when the series stays there
//!   for [`STAYS`] samples, or has lately come back [`OFTEN`] times. At most [`KNOWN`] are remembered, the newest.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::VecDeque;

use super::{
    explanation::{Explanation, Seen},
    novelty::{Mean, Novelty},
    sample::{Sample, Verdict, bar, is_count, is_number},
};
use quorate_types::Sensitivity;

/// How much stronger than its bound a finding is that is remembered.
const STRONG: f64 = 20.0;
/// How near a value is the same, in the incident's distance from the mean.
const REACH: f64 = 0.2;
/// For how many samples the series is elsewhere before it comes back: half an hour of metrics that come once a minute.
const AWAY: u32 = 28;
/// The strength of what comes back, in the bound of any sensitivity.
const AGAIN: f64 = 1.25;
/// For how many samples an incident lasts at most.
const STAYS: u32 = 300;
/// How many returns are often, and what is left of one from sample to sample: half of it after some 1,400.
const OFTEN: f64 = 4.0;
const FADES: f64 = 0.9995;
/// How many incidents are remembered.
const KNOWN: usize = 8;
/// In how many samples the usual distance from the mean is forgotten.
const SPAN: f64 = 2000.0;

/// The detector with its running state.
#[derive(Clone, Debug, Default, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct Incidents {
    sensitivity: Sensitivity,
    novelty: Novelty,
    known: VecDeque<Incident>,
    /// How far values are from the mean of the last ones.
    usual: Mean,
}

#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
struct Incident {
    value: f64,
    reach: f64,
    /// For how many samples the series has been elsewhere.
    away: u32,
    /// For how many it was there before that.
    stayed: u32,
    /// How often it came back lately.
    returns: f64,
}

impl Incidents {
    /// The detector before the first sample.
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

    /// Looks at the next sample.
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

    /// Whether a value is that of an incident, and whether the series has just come back there.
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
