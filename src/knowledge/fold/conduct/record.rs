//! The conduct record of one replica: the standing that it has lost to offences and patterns, and its
//! quarantines (rules COND-G1 to COND-G6, COND-R1 to COND-R5).
//!
//! A record does not depend on other replicas. Invariant: without an offence, the standing is at least 60 and
//! only operators can start a quarantine.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    observer_record::INCIDENT_FIXED_POINT_SCALE,
    patterns::{LoggedIncidents, MisbehaviourPatterns},
};
use crate::{
    conduct::{ConductFact, ConductPattern, ConductResponse, ConductSettings, LoggedOffence, ReplicaSummary},
    evidence::{AllegedOffence, EvidenceKind, MAX_PROOFS_PER_KIND, VerifiedEvidence},
    log::refusal::EvidenceRefusal,
};
use quorate_types::{Digest, Millis, ReplicaIndex, UnixMillis};

/// One point of standing, in fixed point. The resolution is high because a replica regains less than 0.01% of
/// its lost standing in one 10 s window.
const STANDING_SCALE: u64 = 1_000_000_000;

const FULL_STANDING: u8 = 100;
const OFFENCE_COST: u64 = 60 * STANDING_SCALE;
const MAX_PATTERN_COST: u64 = 40 * STANDING_SCALE;

/// The amount of standing that a replica must lose through repeated misbehaviour before a quarantine is
/// proposed.
const QUARANTINE_PROPOSAL_COST: u64 = 20 * STANDING_SCALE;

/// The standing below which a replica gets a shorter view timeout as leader. Misbehaviour without proof can
/// lower the standing to exactly this value, but not below it.
const MIN_TRUSTED_STANDING: u8 = 60;

/// The time constant for recovering standing: 24 hours divided by ln 2, in milliseconds. Each window recovers
/// `window / RECOVERY_MS` of the loss, so the loss halves in a day.
const STANDING_RECOVERY_TIME_CONSTANT_MS: u128 = 124_648_852;

/// The number of quarantines after which the replica's removal is proposed.
const QUARANTINES_BEFORE_REMOVAL: u32 = 3;

/// The maximum number of offences that a replica's conduct record lists. The oldest are dropped first.
const MAX_OFFENCES: usize = 32;

/// The maximum number of proofs counted against one replica in an epoch. Reaching it takes hours of
/// continuous offences of every kind.
const MAX_COUNTED_PROOFS: usize = 1_024;

/// One replica's misbehaviour and its consequences. An *offence* is proven by the replica's own signatures. A
/// *pattern*, such as late votes, is only observed, and so costs less standing.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct ReplicaRecord {
    /// The standing lost to offences, in fixed point with unit [`STANDING_SCALE`].
    lost_to_offences: u64,
    lost_to_patterns: u64,
    pub(super) logged: LoggedIncidents,
    pub(super) has_reported: bool,
    pub(super) patterns: MisbehaviourPatterns,
    /// The proven offences, oldest first.
    offences: Vec<LoggedOffence>,
    /// The number of entries in `offences` that were recorded before operators last restored the replica's
    /// standing. These offences no longer count against it.
    lifted: u32,
    /// The remaining time during which new evidence is added to the replica's newest offence, instead of
    /// being penalized as a separate offence. The next field, `proofs`, counts that offence's proofs by kind.
    offence_left: Millis,
    proofs: BTreeMap<EvidenceKind, u32>,
    /// One digest for each offence proven against the replica in this epoch, computed from the offence's kind
    /// and subject.
    counted: BTreeSet<Digest>,
    quarantines: u32,
    /// The start time and the remaining duration of the current quarantine.
    quarantine: Option<(UnixMillis, Millis)>,
    /// The sanctions against the replica, such as quarantine, as they were last reported.
    pub(super) responses: BTreeSet<ConductResponse>,
    /// The loss of standing in the last event about it, so that only a change causes another event.
    last_emitted_loss: u8,
}

impl ReplicaRecord {
    /// Returns the replica's standing, from 0 to 100 (COND-G1).
    pub(super) fn standing(&self) -> u8 {
        let lost =
            self.lost_to_offences.saturating_add(self.lost_to_patterns).saturating_add(STANDING_SCALE / 2)
                / STANDING_SCALE;
        FULL_STANDING.saturating_sub(u8::try_from(lost).unwrap_or(FULL_STANDING))
    }

    pub(super) fn is_distrusted(&self) -> bool {
        self.standing() < MIN_TRUSTED_STANDING
    }

    pub(super) fn quarantined_since(&self) -> Option<UnixMillis> {
        self.quarantine.map(|(since, _)| since)
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.quarantine.is_some() || !self.patterns.is_empty()
    }

    /// Returns whether the replica appears malicious (COND-T1). That is the case if it is quarantined with a
    /// proven offence, or if it misbehaves in a way that being down or slow does not explain.
    pub(super) fn is_hostile(&self) -> bool {
        let is_proven_offender = self.quarantine.is_some() && !self.offence_kinds().is_empty();
        is_proven_offender || self.patterns.keys().any(|pattern| !pattern.is_passive())
    }

    pub(super) fn has_any_penalty(&self) -> bool {
        self.standing() < FULL_STANDING || self.quarantines > 0 || !self.responses.is_empty()
    }

    /// Returns whether the maximum number of proofs against this replica has been logged in this epoch, so
    /// that further offences would go unpunished (COND-R3).
    pub(super) fn is_at_proof_limit(&self) -> bool {
        self.counted.len() >= MAX_COUNTED_PROOFS
    }

    /// Returns the kinds of offence that were proven since operators last restored the replica's standing.
    fn offence_kinds(&self) -> BTreeSet<EvidenceKind> {
        self.offences.iter().skip(self.lifted as usize).map(|offence| offence.kind).collect()
    }

    /// Checks that evidence of this alleged offence is new and within the limits on the number of proofs
    /// (COND-G2).
    pub(super) fn check_admissible(&self, claim: &AllegedOffence) -> Result<(), EvidenceRefusal> {
        let is_kind_at_limit =
            self.proofs.get(&claim.kind).is_some_and(|proofs| *proofs as usize >= MAX_PROOFS_PER_KIND);
        if self.counted.contains(&offence_digest(claim)) {
            return Err(EvidenceRefusal::Duplicate);
        }
        if is_kind_at_limit || self.is_at_proof_limit() {
            return Err(EvidenceRefusal::Enough);
        }
        Ok(())
    }

    /// Records verified evidence. If it starts a new offence, lowers the standing and starts a quarantine
    /// (COND-G2).
    pub(super) fn record_offence(
        &mut self,
        evidence: &VerifiedEvidence,
        now: UnixMillis,
        settings: &ConductSettings,
    ) {
        // An offence lasts a quarter of the quarantine time, and `offence_left` is what remains of that
        // period. Evidence that arrives within it belongs to the same offence, and costs nothing more.
        let is_new_offence = self.offence_left == Millis::ZERO;
        if is_new_offence {
            self.offence_left = Millis::new(settings.quarantine_ms.as_millis() / 4);
            self.lost_to_offences = self
                .lost_to_offences
                .saturating_add(OFFENCE_COST)
                .min(u64::from(FULL_STANDING) * STANDING_SCALE);
            self.quarantine(now, settings);
        }
        *self.proofs.entry(evidence.kind()).or_default() += 1;
        self.counted.insert(offence_digest(&evidence.offence()));
        self.offences.push(LoggedOffence {
            kind: evidence.kind(),
            epoch: evidence.epoch(),
            about: evidence.slot().to_string(),
            digest: evidence.digest(),
            at_ms: now,
        });
        self.drop_oldest_offences(self.offences.len().saturating_sub(MAX_OFFENCES));
    }

    fn drop_oldest_offences(&mut self, oldest: usize) {
        self.offences.drain(..oldest);
        self.lifted = self.lifted.saturating_sub(u32::try_from(oldest).unwrap_or(u32::MAX));
    }

    /// Starts a quarantine that is twice as long as the previous one, up to the maximum (COND-R3).
    pub(super) fn quarantine(&mut self, now: UnixMillis, settings: &ConductSettings) {
        let lasts = settings.quarantine_ms.times(2_u64.saturating_pow(self.quarantines));
        let since = self.quarantined_since().unwrap_or(now);
        self.quarantine = Some((since, lasts.min(ConductSettings::LONGEST_QUARANTINE)));
        self.quarantines = self.quarantines.saturating_add(1);
    }

    fn count_down_quarantine(&mut self, span: Millis) {
        let span = if self.is_at_proof_limit() { Millis::ZERO } else { span };
        let left = self.quarantine.map(|(since, left)| (since, saturating_sub(left, span)));
        self.quarantine = left.filter(|(_, left)| *left > Millis::ZERO);
    }

    /// Advances this conduct record by the time elapsed since the last evaluation. Shortens the remaining
    /// quarantine and the period in which new evidence is added to the newest offence, and drops expired
    /// evidence (rules COND-G2, COND-G6, COND-R3).
    pub(super) fn advance_time(&mut self, elapsed: Millis, now: UnixMillis, settings: &ConductSettings) {
        self.count_down_quarantine(elapsed);
        self.offence_left = saturating_sub(self.offence_left, elapsed);
        if self.offence_left == Millis::ZERO {
            // The limit on the number of proofs applies to one offence.
            self.proofs.clear();
        }
        // Evidence that was logged before there was an agreed time is dated at the first evaluation.
        for offence in &mut self.offences {
            if offence.at_ms == UnixMillis::ZERO {
                offence.at_ms = now;
            }
        }
        let expired =
            self.offences.partition_point(|offence| now.since(offence.at_ms) > settings.retention_ms);
        self.drop_oldest_offences(expired);
    }

    /// Returns whether the replica's conduct record lists the evidence with this digest.
    pub(super) fn lists_evidence(&self, digest: Digest) -> bool {
        self.offences.iter().any(|offence| offence.digest == digest)
    }

    /// Counts an invalid conduct statement against the replica. It is weighted so that a single one is
    /// reported as misbehaviour at every sensitivity setting (COND-S3).
    pub(super) const fn count_false_statement(&mut self) {
        self.logged.false_statements =
            self.logged.false_statements.saturating_add(4 * INCIDENT_FIXED_POINT_SCALE);
    }

    /// Records whether the replica reported on a closed window, and whether its report was an outlier
    /// (COND-P4).
    pub(super) fn record_participation(&mut self, has_reported: bool, is_outlying: bool) {
        self.has_reported = has_reported;
        self.logged = self.logged.apply_decay();
        self.logged.windows += INCIDENT_FIXED_POINT_SCALE;
        self.logged.unreported += INCIDENT_FIXED_POINT_SCALE * u64::from(!has_reported);
        self.logged.outlying += INCIDENT_FIXED_POINT_SCALE * u64::from(is_outlying);
    }

    /// Replaces the patterns of misbehaviour that the replica shows. Returns an event for each pattern that
    /// started or ended.
    pub(super) fn set_misbehaviour_patterns(
        &mut self,
        replica: ReplicaIndex,
        found: MisbehaviourPatterns,
    ) -> Vec<ConductFact> {
        let before = std::mem::replace(&mut self.patterns, found);
        if self.patterns.contains_key(&ConductPattern::Absent) {
            self.logged.unreported = 0; // Avoids a false lagging pattern when the replica is back up.
        }
        let ended = before.keys().filter(|pattern| !self.patterns.contains_key(pattern));
        let began = self.patterns.values().filter(|noted| !before.contains_key(&noted.pattern));
        let ended = ended.map(|pattern| ConductFact::PatternEnded { replica, pattern: *pattern });
        ended.chain(began.map(|noted| ConductFact::PatternBegan { replica, noted: noted.clone() })).collect()
    }

    /// Updates the replica's standing for one window. Misbehaviour costs one point, and voting without
    /// misbehaving restores part of the lost standing (COND-G3, COND-G4).
    pub(super) fn update_standing(&mut self, has_voted: bool, window: Millis) {
        if !self.patterns.is_empty() {
            self.lost_to_patterns =
                self.lost_to_patterns.saturating_add(STANDING_SCALE).min(MAX_PATTERN_COST);
        } else if has_voted {
            // Both losses decay exponentially, by the window's fraction of the time constant. Rounding up
            // lets them reach zero.
            for lost in [&mut self.lost_to_offences, &mut self.lost_to_patterns] {
                let recovered = (u128::from(*lost) * u128::from(window.as_millis()))
                    .div_ceil(STANDING_RECOVERY_TIME_CONSTANT_MS);
                *lost = lost.saturating_sub(u64::try_from(recovered).unwrap_or(u64::MAX));
            }
            self.count_down_quarantine(window); // COND-R3: a window with good votes counts double.
        }
    }

    /// Returns the sanctions against this replica that follow from its own record alone, regardless of other
    /// replicas (COND-R1, COND-R5).
    pub(super) fn penalties_from_own_record(&self) -> BTreeSet<ConductResponse> {
        let mut responses = BTreeSet::new();
        if !self.patterns.is_empty() {
            responses.insert(ConductResponse::Noted);
            if self.lost_to_patterns >= QUARANTINE_PROPOSAL_COST && self.quarantine.is_none() {
                responses.insert(ConductResponse::QuarantineProposed);
            }
        }
        // COND-R5: two kinds of proven offence, or repeated quarantines, are grounds for removal.
        if self.offence_kinds().len() >= 2 || self.quarantines >= QUARANTINES_BEFORE_REMOVAL {
            responses.insert(ConductResponse::RemovalProposed);
        }
        responses
    }

    /// Replaces the sanctions against the replica, such as quarantine. Returns an event for each change to
    /// these sanctions or to the replica's standing. `is_enforced` is the owners' `respond` setting.
    pub(super) fn set_penalties(
        &mut self,
        replica: ReplicaIndex,
        responses: BTreeSet<ConductResponse>,
        is_enforced: bool,
    ) -> Vec<ConductFact> {
        let mut facts = Vec::new();
        let standing = self.standing();
        let loss = FULL_STANDING - standing;
        if loss != self.last_emitted_loss {
            self.last_emitted_loss = loss;
            facts.push(ConductFact::Standing { replica, standing });
        }
        let before = std::mem::replace(&mut self.responses, responses);
        for response in before.difference(&self.responses) {
            facts.push(ConductFact::ResponseEnded { replica, response: *response });
        }
        for response in self.responses.difference(&before) {
            facts.push(ConductFact::ResponseBegan {
                replica,
                response: *response,
                in_force: is_enforced || !response.needs_consent(),
                reasons: self.penalty_reasons(),
            });
        }
        facts
    }

    /// Returns human-readable reasons for the sanctions against the replica.
    pub(super) fn penalty_reasons(&self) -> Vec<String> {
        let proven = self.offence_kinds().into_iter().map(|kind| format!("{} (proven)", kind.as_str()));
        let mut reasons: Vec<_> = proven.chain(self.patterns.keys().map(ConductPattern::to_string)).collect();
        if self.quarantines > 1 {
            reasons.push(format!("{} quarantines", self.quarantines));
        }
        // A low standing can outlast the offences and patterns that caused it.
        if reasons.is_empty() {
            reasons.push(format!("a standing of {}", self.standing()));
        }
        reasons
    }

    /// Restores the replica's full standing, and clears its patterns of misbehaviour and its quarantines
    /// (COND-M2). Proven offences stay in its record, but do not count again. Returns an event for each
    /// pattern that ended.
    pub(super) fn restore_standing(&mut self, replica: ReplicaIndex) -> Vec<ConductFact> {
        let ended = self.set_misbehaviour_patterns(replica, MisbehaviourPatterns::new());
        self.lost_to_offences = 0;
        self.lost_to_patterns = 0;
        self.logged = LoggedIncidents::default();
        self.quarantine = None;
        self.quarantines = 0;
        self.offence_left = Millis::ZERO;
        self.proofs.clear();
        // `lifted` is the number of oldest offences that no longer count, which is now all of them.
        self.lifted = u32::try_from(self.offences.len()).unwrap_or(u32::MAX);
        ended
    }

    /// Returns the conduct record that this replica keeps in the next epoch (COND-G5). The lists of peers
    /// that reported its misbehaviour are cleared, because replica indexes may change.
    pub(super) fn for_next_epoch(&self) -> Self {
        let mut next = Self { counted: BTreeSet::new(), has_reported: false, ..self.clone() };
        next.patterns.values_mut().for_each(|noted| noted.witnesses.clear());
        next
    }

    /// Returns the conduct record for a replica key that replaces this replica's key. The new record inherits
    /// only the standing (COND-G5).
    pub(super) fn for_replacement_key(&self) -> Self {
        let Self { lost_to_offences, lost_to_patterns, .. } = *self;
        Self { lost_to_offences, lost_to_patterns, ..Self::default() }
    }

    pub(super) fn summary(&self, replica: ReplicaIndex, owner: &str) -> ReplicaSummary {
        ReplicaSummary {
            replica,
            owner: owner.to_owned(),
            standing: self.standing(),
            patterns: self.patterns.values().cloned().collect(),
            offences: self.offences.clone(),
            responses: self.responses.clone(),
            quarantines: self.quarantines,
            quarantine_left_ms: self.quarantine.map_or(Millis::ZERO, |(_, left)| left),
        }
    }
}

fn offence_digest(claim: &AllegedOffence) -> Digest {
    Digest::of_value(&(claim.kind, &claim.slot))
}

const fn saturating_sub(span: Millis, by: Millis) -> Millis {
    Millis::new(span.as_millis().saturating_sub(by.as_millis()))
}

#[cfg(test)]
mod tests {
    use super::{ConductSettings, MAX_COUNTED_PROOFS, OFFENCE_COST, ReplicaRecord};
    use quorate_types::{Digest, Millis, UnixMillis};

    /// Checks rule COND-R3.
    #[test]
    fn a_replica_at_the_proof_limit_stays_in_quarantine() {
        for (proofs, stays) in [(MAX_COUNTED_PROOFS - 1, false), (MAX_COUNTED_PROOFS, true)] {
            let counted = (0..proofs as u64).map(|number| Digest::of_value(&number)).collect();
            let (mut record, settings) =
                (ReplicaRecord { counted, ..ReplicaRecord::default() }, ConductSettings::default());
            record.quarantine(UnixMillis::ZERO, &settings);
            record.advance_time(ConductSettings::LONGEST_QUARANTINE, UnixMillis::ZERO, &settings);
            assert_eq!(record.quarantined_since().is_some(), stays);
        }
    }

    /// Checks rule COND-G4.
    #[test]
    fn a_day_of_good_votes_gradually_recovers_half_of_the_lost_standing() {
        for (seconds, has_voted, expected) in
            [(10, true, [70, 85]), (1, true, [70, 85]), (300, true, [70, 85]), (10, false, [40, 40])]
        {
            let mut record = ReplicaRecord { lost_to_offences: OFFENCE_COST, ..ReplicaRecord::default() };
            let after_each_day = [(); 2].map(|()| {
                for _ in 0..86_400 / seconds {
                    let before = record.standing();
                    record.update_standing(has_voted, Millis::from_secs(seconds));
                    assert!(record.standing() - before <= 1);
                }
                record.standing()
            });
            assert_eq!(after_each_day, expected, "windows of {seconds} s");
        }
    }
}
