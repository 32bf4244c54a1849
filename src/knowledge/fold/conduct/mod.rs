//! Tracks the conduct of replicas in the replicated state. It derives patterns, standing, responses and the
//! threat level from evidence and from the statements that replicas sign about each other. It requires rules
//! 2 or later.
//!
//! Evidence is verified and reports are merged elsewhere. Invariant: regardless of what f replicas sign, an
//! honest replica keeps a standing of at least 60, the same view timeout as all others, and the weight of its
//! reports.
//!
//! Conduct is *evaluated* whenever a window closes. A replica is *suspect* while it shows a pattern or its
//! quarantine has time left.
//!
//! # Statements
//!
//! - **COND-S1** Before its report, a replica signs its counter totals for the epoch. It signs one statement
//!   per window and makes it durable before sending it. A missing statement means that the totals are
//!   unchanged.
//! - **COND-S2** A statement is refused if its signature or digest is wrong, if it is not newer than its
//!   signer's newest statement, or if its window is more than three windows from agreed time. A refused
//!   statement counts against no replica, because anyone could have submitted it.
//! - **COND-S3** Two different statements by one replica on the same window are evidence. A statement whose
//!   totals are oversized, malformed or lower than before counts against its signer, and its counts for other
//!   replicas are ignored.
//! - **COND-S4** Increases in the totals are added to the *recent* counts, which decay by 25% at each
//!   evaluation. An observer is *fresh* for three evaluations after a statement.
//! - **COND-S5** A peer is *silent* for an observer if the observer's last two statements counted no message
//!   from that peer, but did count messages from another peer. The observer's other counts for a silent peer
//!   are ignored.
//!
//! # Patterns
//!
//! - **COND-P1** An observer reports a pattern when both the number and the percentage of recent incidents
//!   reach the thresholds of the sensitivity setting. Half of these thresholds is enough to keep a pattern
//!   active. Flooding means more than four times as many messages as the median peer.
//! - **COND-P2** A pattern must be reported by f + 1 fresh observers, or more if the settings require it. Its
//!   percentage is the highest that this many observers reach. So f lying replicas can neither create a
//!   pattern nor raise a percentage above what an honest replica observed.
//! - **COND-P3** A replica that is silent for that many observers is *selective* if f other observers receive
//!   its messages, and *absent* otherwise. An absent replica shows no other pattern.
//! - **COND-P4** Missing reports, outlying reports (MERGE-13) and false statements need no observers, because
//!   the log shows them.
//! - **COND-P5** While fewer than f + 1 observers are fresh, patterns do not change and cost no standing.
//! - **COND-P6** If two replicas are silent for each other, their votes and proposals count neither for nor
//!   against them, because each must fetch the other's blocks. A replica that is exempt in this way appears
//!   in the reachability matrix with its broken link.
//!
//! # Standing
//!
//! - **COND-G1** Standing is 100 minus the cost of offences and patterns, rounded, and at least 0.
//! - **COND-G2** An *offence* costs 60. It consists of the first logged evidence against a replica and all
//!   further evidence within a quarter of the first quarantine's duration, up to four proofs of each kind.
//!   The same proven act never counts twice.
//! - **COND-G3** Each window with a pattern costs 1. All patterns together cost at most 40.
//! - **COND-G4** A window has *good votes* if the replica shows no pattern and f + 1 observers saw it vote.
//!   In 24 hours of such windows, the replica recovers half of its lost standing.
//! - **COND-G5** A key keeps its record in the next epoch. A new key inherits only the standing of a key that
//!   its owner retires, starting with the lowest standing. Signatures name their epoch, so those of a retired
//!   key have no effect.
//! - **COND-G6** Evidence is removed from the state and from the case when it is older than the retention
//!   period.
//!
//! # Responses
//!
//! - **COND-R1** A replica with a pattern is noted. Once patterns have cost it 20 and one is still active, a
//!   quarantine is proposed to operators.
//! - **COND-R2** Of the replicas with a standing below 60, the f with the lowest standing have less influence
//!   (CONS-O4).
//! - **COND-R3** An offence starts a quarantine in the command that logs it. Each quarantine is twice as long
//!   as the previous one, and a window with good votes counts double towards it. If more than f replicas are
//!   quarantined, only the f quarantines that started first are enforced. After 1,024 proofs against a
//!   replica, no more are accepted in the epoch, and its quarantine neither expires nor can be lifted.
//! - **COND-R4** The values in the reports of quarantined replicas are not merged, unless that would leave
//!   too few reports (MERGE-2) for the window or for an indicator. Their times still count, and their reports
//!   still count towards closing a window.
//! - **COND-R5** Evidence of two kinds, or three quarantines, cause a removal to be proposed.
//! - **COND-R6** Less influence and quarantine are enforced only while the owners have turned responses on.
//!   Every response is recorded as a fact either way.
//!
//! # Threat
//!
//! - **COND-T1** The *danger* is the threat level that a single evaluation indicates. It is low if there are
//!   no suspects, and critical if there are more than f. It is high if a suspect has an offence or shows a
//!   pattern other than absence, lag, or missing or late votes. Otherwise it is medium.
//! - **COND-T2** If the danger is above the threat level in 3 consecutive evaluations, the level rises to the
//!   lowest of these dangers. An offence raises it immediately. If the danger is below the level in 30
//!   consecutive evaluations, the level falls to the highest of these dangers.
//! - **COND-T3** A root marked `standby` does not end the epoch when it is ordered. It is queued behind at
//!   most 7 others. It must succeed the last queued root or, if there is none, the current root. It must also
//!   pass FOLD-N6, have the same replicas and rules, and name a different protocol. Any other next root
//!   clears the queue.
//! - **COND-T4** The first queued root ends the epoch, subject to FOLD-N6, at an evaluation whose threat
//!   level recommends its protocol. This does not happen if the owners have turned switching off, a drill is
//!   running, or the last switch was too recent. If FOLD-N6 refuses the root, the queue is cleared. While any
//!   replica has a standing below 60 or is proposed for removal, the cluster switches only to the protocol
//!   for threat level high.
//!
//! # Motions and drills
//!
//! - **COND-M1** A motion passes once operators of enough owners have signed the same motion. The default is
//!   the number of owners that must sign a root. Starting a drill needs the owners of all its replicas, and
//!   ending one needs any single owner. Each operator supports one motion at a time, until the request
//!   expires or a root that is not a standby root takes effect.
//! - **COND-M2** A lift ends all responses to a replica and restores its standing. A new offence discards the
//!   pending signatures for a lift.
//! - **COND-M3** Operators can order a quarantine only if one is proposed.
//! - **COND-D1** A drill can start only if nine evaluations have passed since the last drill, no replica is
//!   suspect, and every replica reported in the newest window.
//! - **COND-D2** A drill ends when its duration has elapsed, when any evidence is logged, or when a replica
//!   outside the drill shows a pattern or misses a window.
//! - **COND-D3** During a drill and for three evaluations after it, counts about its replicas and from its
//!   replicas are ignored. Evidence still counts.

mod motions;
mod observer_record;
mod overview;
mod patterns;
mod record;
mod standby;
mod threat;

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;

use self::{
    motions::PendingOperatorVotes,
    observer_record::{ObserverRecord, exempt_broken_links},
    patterns::RecentObservers,
    record::ReplicaRecord,
    standby::PresignedRootQueue,
    threat::ThreatLevelTracker,
};
use crate::{
    conduct::{
        ConductFact, ConductResponse, ConductSettings, ConductStatement, DrillEnd, DrillRecord, Motion,
        StandbyRootSummary, ThreatLevel,
    },
    evidence::{AllegedOffence, VerifiedEvidence},
    fold::{epoch_context::EpochContext, next_root::verify_next_root, operations::OperatorState},
    log::refusal::{EvidenceRefusal, OperatorRefusal, ReportRefusal, RootRefusal},
    operator_request::VerifiedOperatorRequest,
};
use quorate_documents::root::Operator;
use quorate_types::{
    Committee, CommitteeSize, Digest, Evidence, Millis, PublicKey, ReplicaIndex, UnixMillis, WindowIndex,
};

pub use standby::contains_standby_root;

/// The maximum distance, in windows, between the cluster's agreed time and the window for which a replica
/// signs its counters about peers. Counters for a more distant window are refused. Reports are normally
/// within the same distance.
const MAX_STATEMENT_DISTANCE_WINDOWS: u64 = 3;

/// The number of conduct evaluations (one per window) after a fault-injection drill during which the drill's
/// replicas are not penalized, so that they can catch up.
const EXEMPT_EVALUATIONS_AFTER_DRILL: u8 = 3;

/// The minimum number of conduct evaluations (one per window) between two fault-injection drills. Replicas in
/// a drill are not penalized, so without this gap an owner could hide a replica's misbehaviour by running
/// drills continuously.
const EVALUATIONS_BETWEEN_DRILLS: u8 = 9;

/// The agreed conduct state of the committee: each replica's record, the cluster-wide threat level,
/// pre-signed roots for protocol switches, pending operator votes and fault-injection drills.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConductState {
    size: CommitteeSize,
    settings: ConductSettings,
    /// The counts that each replica has reported about its peers, indexed by observer.
    observers: Vec<ObserverRecord>,
    /// The conduct record of each replica, indexed by replica.
    records: Vec<ReplicaRecord>,
    /// The agreed time at which conduct was last evaluated.
    evaluated_at: Option<UnixMillis>,
    threat: ThreatLevelTracker,
    standby: PresignedRootQueue,
    motions: PendingOperatorVotes,
    /// The running drill, or the most recent one.
    drill: Option<DrillRecord>,
    /// The number of conduct evaluations that must pass before the next fault-injection drill may start.
    drill_cooldown: u8,
}

/// The replicas that submitted a report for a window that is being closed, and those among them whose values
/// were outliers.
pub(super) struct WindowParticipation {
    pub(super) now: UnixMillis,
    pub(super) window: Millis,
    pub(super) reported: BTreeSet<ReplicaIndex>,
    pub(super) outlying: BTreeSet<ReplicaIndex>,
}

/// The reason that a replica's signed counters about its peers were not accepted.
pub(super) enum StatementRefusal {
    Refused(ReportRefusal),
    /// The signer has already signed different counters for the same window.
    Contradicts(Box<Evidence>),
}

impl ConductState {
    pub(super) fn new(size: CommitteeSize) -> Self {
        Self {
            size,
            settings: ConductSettings::default(),
            observers: vec![ObserverRecord::default(); size.replicas()],
            records: vec![ReplicaRecord::default(); size.replicas()],
            evaluated_at: None,
            threat: ThreatLevelTracker::default(),
            standby: PresignedRootQueue::default(),
            motions: PendingOperatorVotes::default(),
            drill: None,
            drill_cooldown: 0,
        }
    }

    /// Returns whether the per-replica data matches a committee of this size.
    pub(super) fn matches_committee_size(&self, size: CommitteeSize) -> bool {
        self.size == size && self.observers.len() == size.replicas() && self.records.len() == size.replicas()
    }

    #[must_use]
    pub const fn settings(&self) -> &ConductSettings {
        &self.settings
    }

    /// Returns the current cluster-wide threat level.
    #[must_use]
    pub const fn threat_level(&self) -> ThreatLevel {
        self.threat.level()
    }

    /// Returns the replicas on which this sanction, such as a quarantine, is currently enforced (COND-R6).
    #[must_use]
    pub fn replicas_under_response(&self, response: ConductResponse) -> BTreeSet<ReplicaIndex> {
        let is_enforced = self.settings.respond || !response.needs_consent();
        self.indexed_records()
            .filter(|(_, record)| is_enforced && record.responses.contains(&response))
            .map(|(replica, _)| replica)
            .collect()
    }

    /// Returns the running drill, if any.
    #[must_use]
    pub fn drill(&self) -> Option<&DrillRecord> {
        self.drill.as_ref().filter(|drill| drill.end.is_none())
    }

    /// Returns the queued standby roots (roots signed in advance to switch the consensus protocol), in order.
    pub fn standby_roots(&self) -> impl Iterator<Item = StandbyRootSummary> {
        self.standby.iter()
    }

    fn indexed_records(&self) -> impl Iterator<Item = (ReplicaIndex, &ReplicaRecord)> {
        self.size.indices().zip(&self.records)
    }

    /// Returns the replicas that are exempt from evaluation because of a current or recent drill (COND-D3).
    fn exempt_replicas(&self) -> BTreeSet<ReplicaIndex> {
        let is_recent = self.drill_cooldown > EVALUATIONS_BETWEEN_DRILLS - EXEMPT_EVALUATIONS_AFTER_DRILL;
        match &self.drill {
            Some(record) if is_recent => record.drill.replicas.clone(),
            Some(_) | None => BTreeSet::new(),
        }
    }

    /// Validates and records a replica's signed counters about its peers (COND-S2 to COND-S5). Returns an
    /// event for each link between replicas that went up or down. `now` is the window that contains the
    /// agreed time.
    pub(super) fn apply_statement(
        &mut self,
        statement: &ConductStatement,
        committee: &Committee,
        now: Option<WindowIndex>,
    ) -> Result<Vec<ConductFact>, StatementRefusal> {
        let signed = statement.signed;
        let exempt = self.exempt_replicas();
        let observer = signed.header.observer;
        if !signed.has_valid_signature(committee) {
            return Err(StatementRefusal::Refused(ReportRefusal::BadSignature)); // COND-S2
        }
        let observer_record = &mut self.observers[observer.as_usize()];
        if let Some(newest) = observer_record.newest_statement() {
            // COND-S3: two different statements on the same window are evidence.
            if newest.header.window == signed.header.window && newest.header != signed.header {
                let first = newest.as_evidence(committee);
                let second = signed.as_evidence(committee);
                let evidence = Evidence::from_contradiction(observer, first, second);
                return Err(StatementRefusal::Contradicts(evidence.into()));
            }
            // COND-S2: totals are cumulative, so a statement that is not newer adds nothing.
            if newest.header.window >= signed.header.window {
                return Err(StatementRefusal::Refused(ReportRefusal::Duplicate)); // COND-S2
            }
        }
        // Without this bound, a faulty replica could produce facts as fast as commands are ordered.
        let distance = now.map(|now| now.index().abs_diff(signed.header.window.index()));
        if distance.is_none_or(|windows| windows > MAX_STATEMENT_DISTANCE_WINDOWS) {
            return Err(StatementRefusal::Refused(ReportRefusal::OutsideOpenWindows)); // COND-S2
        }
        if Digest::of(&statement.totals) != signed.header.totals {
            return Err(StatementRefusal::Refused(ReportRefusal::BadBody)); // COND-S2
        }
        let totals = statement.decode_totals(self.size);
        let Some(facts) = observer_record.apply_statement(signed, totals, self.size, &exempt) else {
            // COND-S3: the signature covers these invalid totals, so they count against the signer.
            self.records[observer.as_usize()].count_false_statement();
            return Err(StatementRefusal::Refused(ReportRefusal::BadBody));
        };
        Ok(facts)
    }

    /// Checks whether the offence that `claim` alleges would count against the offender if it were proven
    /// (COND-G2).
    pub(super) fn check_admissible(&self, claim: &AllegedOffence) -> Result<(), EvidenceRefusal> {
        let Some(record) = self.records.get(claim.offender.as_usize()) else { return Ok(()) };
        record.check_admissible(claim)
    }

    /// Records logged evidence against its offender, and updates the sanctions against replicas and the
    /// cluster-wide threat level (COND-G2, COND-R3).
    pub(super) fn record_offence(
        &mut self,
        evidence: &VerifiedEvidence,
        now: Option<UnixMillis>,
    ) -> Vec<ConductFact> {
        let offender = evidence.offender();
        let now = now.unwrap_or_default();
        // COND-D2: a real fault ends a drill, because both together could exceed the f tolerated faults.
        let mut facts = Vec::from_iter(self.end_drill(DrillEnd::Failure { replica: offender }));
        self.records[offender.as_usize()].record_offence(evidence, now, &self.settings);
        // COND-M2: operators who signed to lift the restrictions did so before this offence.
        self.motions.discard_signatures(&Motion::Lift { replica: offender });
        self.update_responses(&mut facts);
        // COND-T2: an offence raises the threat level without hysteresis.
        facts.extend(self.threat.raise_immediately(
            self.indicated_threat_level(),
            now,
            self.describe_suspects(),
        ));
        facts
    }

    /// Evaluates the conduct of all replicas after a window has closed. Returns the resulting changes to the
    /// conduct state. A pattern is a kind of repeated misbehaviour, and an observer is a replica that reports
    /// counts about its peers.
    pub(super) fn evaluate(&mut self, participation: &WindowParticipation) -> Vec<ConductFact> {
        let now = participation.now;
        let exempt = self.exempt_replicas();
        let mut facts = Vec::new();
        let elapsed = self.evaluated_at.map_or(Millis::ZERO, |before| now.since(before));
        self.evaluated_at = Some(now);
        exempt_broken_links(&mut self.observers, self.size);
        let recent_observers = RecentObservers::new(&self.observers, self.size, &self.settings);
        for (replica, record) in self.size.indices().zip(&mut self.records) {
            record.advance_time(elapsed, now, &self.settings);
            // COND-P5: with fewer than f + 1 recent observers, all could be faulty, so patterns stay as they
            // are.
            let Some(observers) = &recent_observers else { continue };
            if exempt.contains(&replica) {
                continue; // COND-D3: a drill must not cost its replicas any standing.
            }
            record.record_participation(
                participation.reported.contains(&replica),
                participation.outlying.contains(&replica),
            );
            let patterns = observers.detect_misbehaviour(replica, &record.logged, &record.patterns, now);
            facts.extend(record.set_misbehaviour_patterns(replica, patterns));
            record.update_standing(observers.has_seen_votes(replica), participation.window);
        }
        self.observers.iter_mut().for_each(ObserverRecord::decay); // COND-S4
        self.motions.drop_expired_signatures(now);
        facts.extend(self.update_drill(participation));
        self.update_responses(&mut facts);
        facts.extend(self.threat.update(self.indicated_threat_level(), now, self.describe_suspects()));
        facts
    }

    /// Returns up to f replicas, those with the lowest `rank`. A replica whose rank is `None` is left out.
    fn lowest_ranked(&self, rank: fn(&ReplicaRecord) -> Option<u64>) -> BTreeSet<ReplicaIndex> {
        let ranked: BTreeSet<_> =
            self.indexed_records().filter_map(|(replica, record)| Some((rank(record)?, replica))).collect();
        ranked.into_iter().take(self.size.max_faults()).map(|(_, replica)| replica).collect()
    }

    /// Recomputes the sanctions against each replica, such as quarantine, and appends an entry to `facts` for
    /// each change (COND-R1 to COND-R5).
    fn update_responses(&mut self, facts: &mut Vec<ConductFact>) {
        // COND-R2, COND-R3: at most f replicas can be faulty, so each sanction applies to at most f: those
        // with the lowest standing, and those that were quarantined first.
        let distrusted =
            self.lowest_ranked(|record| record.is_distrusted().then(|| record.standing().into()));
        let quarantined = self.lowest_ranked(|record| record.quarantined_since().map(UnixMillis::as_millis));
        for (replica, record) in self.size.indices().zip(&mut self.records) {
            let mut responses = record.penalties_from_own_record();
            if distrusted.contains(&replica) {
                responses.insert(ConductResponse::LessInfluence);
            }
            if quarantined.contains(&replica) {
                responses.insert(ConductResponse::Quarantine);
            }
            facts.extend(record.set_penalties(replica, responses, self.settings.respond));
        }
    }

    fn suspect_replicas(&self) -> impl Iterator<Item = (ReplicaIndex, &ReplicaRecord)> {
        self.indexed_records().filter(|(_, record)| record.is_suspect())
    }

    /// Returns the cluster-wide threat level that follows from the replicas that are currently misbehaving or
    /// quarantined, before hysteresis is applied (COND-T1).
    fn indicated_threat_level(&self) -> ThreatLevel {
        match self.suspect_replicas().count() {
            0 => ThreatLevel::Low,
            suspects if suspects > self.size.max_faults() => ThreatLevel::Critical,
            _ if self.suspect_replicas().any(|(_, record)| record.is_hostile()) => ThreatLevel::High,
            _ => ThreatLevel::Medium,
        }
    }

    fn describe_suspects(&self) -> Vec<String> {
        self.suspect_replicas()
            .map(|(replica, record)| format!("{replica} {}", record.penalty_reasons().join(", ")))
            .collect()
    }

    /// Checks that an action that an operator votes for, such as a quarantine or a drill, could be applied in
    /// the current state.
    pub(super) fn check_operator_vote(
        &self,
        motion: &Motion,
        operator: &Operator,
        parties: EpochContext<'_>,
    ) -> Result<(), OperatorRefusal> {
        let refuse = |why: String| Err(OperatorRefusal::Motion(why));
        let record_of = |replica: &ReplicaIndex| {
            let record = self.records.get(replica.as_usize());
            record.ok_or_else(|| OperatorRefusal::Motion(format!("there is no replica {replica}")))
        };
        match motion {
            Motion::Settings { settings } => {
                settings.check(self.size).map_err(OperatorRefusal::Motion)?;
                if *settings == self.settings {
                    return refuse("these settings are already in effect".to_owned());
                }
            }
            Motion::Lift { replica } => {
                let record = record_of(replica)?;
                // No more evidence against it is accepted in this epoch, so new offences would go unpunished.
                if record.is_at_proof_limit() {
                    return refuse(format!(
                        "{replica} has too many offences in this epoch for its restrictions to be lifted: \
                         replace its key"
                    ));
                }
                if !record.has_any_penalty() {
                    return refuse(format!("{replica} has full standing and no restrictions to lift"));
                }
            }
            Motion::Quarantine { replica } => {
                // COND-M3: operators can only confirm a quarantine that the committee has proposed.
                if !record_of(replica)?.responses.contains(&ConductResponse::QuarantineProposed) {
                    return refuse(format!(
                        "no quarantine is proposed for {replica}: one is proposed only after a persistent \
                         pattern of misbehaviour"
                    ));
                }
            }
            Motion::Drill { drill } => {
                drill.check(self.size).map_err(OperatorRefusal::Motion)?;
                self.check_drill_may_start()?;
                let Operator { name, owner, .. } = operator;
                let is_run_by_owner =
                    |replica: &ReplicaIndex| parties.operators.owner_of(*replica) == Some(owner.as_str());
                // COND-M1: a drill needs the consent of its replicas' owners, so no other signature counts.
                if !drill.replicas.iter().any(is_run_by_owner) {
                    return refuse(format!(
                        "{name} acts for {owner}, who runs none of the drill's replicas; only an operator \
                         of an owner that runs one of them may sign for the drill"
                    ));
                }
            }
            Motion::EndDrill {} => {
                if self.drill().is_none() {
                    return refuse("no drill is running".to_owned());
                }
            }
        }
        Ok(())
    }

    /// Checks that a drill may start: the drill cooldown has ended and all replicas are healthy (COND-D1).
    fn check_drill_may_start(&self) -> Result<(), OperatorRefusal> {
        if self.drill_cooldown > 0 {
            let why = "another drill is running or ended recently; wait nine windows after it ends";
            return Err(OperatorRefusal::Motion(why.to_owned()));
        }
        let unhealthy =
            self.indexed_records().find(|(_, record)| record.is_suspect() || !record.has_reported);
        if let Some((replica, _)) = unhealthy {
            return Err(OperatorRefusal::Motion(format!(
                "{replica} is suspect or missed the last window; a drill can start only when all \
                 replicas are healthy"
            )));
        }
        Ok(())
    }

    /// Records an operator's signature for a proposed action that has passed [`Self::check_operator_vote`],
    /// and applies the action if it now has enough signatures (COND-M1). Returns the resulting events, or
    /// none while signatures are missing.
    pub(super) fn record_operator_vote(
        &mut self,
        motion: &Motion,
        request: &VerifiedOperatorRequest,
        parties: EpochContext<'_>,
        now: Option<UnixMillis>,
    ) -> Vec<ConductFact> {
        let now = now.unwrap_or_default();
        let mut facts = Vec::new();
        self.motions.drop_expired_signatures(now);
        let has_passed = self.motions.record_signature(motion, request, parties.operators);
        if !has_passed {
            return facts;
        }
        match motion {
            Motion::Settings { settings } => {
                let before = std::mem::replace(&mut self.settings, *settings);
                facts.push(ConductFact::Settings { settings: *settings });
                if before.respond != settings.respond {
                    // COND-R6: the `respond` setting decides whether the sanctions that need the owners'
                    // consent are enforced. Clear them, so that they are announced again with their new
                    // status.
                    for record in &mut self.records {
                        record.responses.retain(|response| !response.needs_consent());
                    }
                }
            }
            // COND-M2
            Motion::Lift { replica } => {
                facts.extend(self.records[replica.as_usize()].restore_standing(*replica));
            }
            Motion::Quarantine { replica } => {
                self.records[replica.as_usize()].quarantine(now, &self.settings);
            }
            Motion::Drill { drill } => {
                let record =
                    DrillRecord { request: request.digest(), drill: drill.clone(), began_ms: now, end: None };
                self.drill = Some(record);
                self.drill_cooldown = EVALUATIONS_BETWEEN_DRILLS;
                facts.push(ConductFact::DrillBegan { drill: drill.clone() });
            }
            Motion::EndDrill {} => {
                facts.extend(self.end_drill(DrillEnd::Aborted { operator: request.operator().name.clone() }));
            }
        }
        self.update_responses(&mut facts);
        facts
    }

    /// Ends the running drill if it has failed or completed (COND-D2). If no drill is running, counts down
    /// the drill cooldown. Returns the event about the drill's end, if it ended.
    fn update_drill(&mut self, participation: &WindowParticipation) -> Option<ConductFact> {
        let Some(DrillRecord { drill, began_ms, .. }) = self.drill() else {
            self.drill_cooldown = self.drill_cooldown.saturating_sub(1);
            return None;
        };
        // Only the drill's own replicas are expected to fail. Any other failure is real.
        let has_failed = |(replica, record): &(ReplicaIndex, &ReplicaRecord)| {
            !drill.replicas.contains(replica)
                && (record.is_suspect() || !participation.reported.contains(replica))
        };
        // Allow one more window, because agreed time was up to one window behind when the drill started.
        let is_over = participation.now >= began_ms.plus(drill.lasts_ms).plus(participation.window);
        let failed = self.indexed_records().find(has_failed).map(|(replica, _)| replica);
        match failed {
            Some(replica) => self.end_drill(DrillEnd::Failure { replica }),
            None if is_over => self.end_drill(DrillEnd::Completed),
            None => None,
        }
    }

    fn end_drill(&mut self, end: DrillEnd) -> Option<ConductFact> {
        let running = self.drill.as_mut().filter(|drill| drill.end.is_none())?;
        running.end = Some(end.clone());
        Some(ConductFact::DrillEnded { end })
    }

    /// Checks that a standby root (a root signed in advance to switch the consensus protocol) can be queued
    /// (COND-T3).
    pub fn check_standby_root(
        &self,
        envelope: &[u8],
        (parties, operations): (EpochContext<'_>, &OperatorState),
        bootstrap: Digest,
        now: Option<UnixMillis>,
    ) -> Result<StandbyRootSummary, RootRefusal> {
        self.standby.check(parties, |before| verify_next_root(envelope, before, bootstrap, operations, now))
    }

    /// Queues a validated standby root, which is signed in advance to switch the consensus protocol
    /// (COND-T3).
    pub(super) fn queue_standby_root(&mut self, root: StandbyRootSummary, envelope: &[u8]) -> ConductFact {
        self.standby.push(root, envelope);
        ConductFact::Standby { root }
    }

    /// Returns the envelope of the queued, pre-signed root that should end the epoch and switch the consensus
    /// protocol now, if there is one (COND-T4).
    pub(super) fn standby_root_to_activate(&self, now: UnixMillis) -> Option<&[u8]> {
        let has_offender = self.records.iter().any(|record| {
            record.is_distrusted() || record.responses.contains(&ConductResponse::RemovalProposed)
        });
        let recommended = self.threat.level().protocol();
        // A malicious replica could exploit PBFT's stable leader. So with an offender in the committee, the
        // cluster switches only to the protocol for threat level high.
        let is_protocol_allowed = !has_offender || recommended == ThreatLevel::High.protocol();
        if !self.settings.switch || self.drill().is_some() || !is_protocol_allowed {
            return None;
        }
        self.standby.root_to_activate(recommended, now, self.settings.switch_pause_ms)
    }

    /// Records that a pre-signed root has ended the epoch to switch the consensus protocol. `next` is the
    /// committee of the next epoch (COND-T4).
    pub(super) fn record_protocol_switch(&mut self, next: &Committee, now: UnixMillis) -> ConductFact {
        self.standby.record_protocol_switch(now);
        self.threat.record_protocol_switch(next.epoch(), next.protocol(), now, self.describe_suspects())
    }

    /// Clears the queue of pre-signed roots for protocol switches, after the first root in the queue was
    /// refused (COND-T4).
    pub(super) fn clear_standby_roots(&mut self) {
        self.standby.clear();
    }

    /// Drops the pending vote of an operator, if any.
    pub(super) fn drop_operator_vote(&mut self, key: quorate_types::KeyId) {
        self.motions.drop_signature(key);
    }

    /// Carries the conduct state over to the next epoch (COND-G5). Each key that stays keeps its record. What
    /// replicas observed about their peers is cleared, and a running drill ends.
    pub(super) fn start_next_epoch(&mut self, before: EpochContext<'_>, after: EpochContext<'_>) {
        self.records = self.records_for_next_epoch(before, after);
        self.size = after.committee.size();
        self.observers = vec![ObserverRecord::default(); self.size.replicas()];
        let is_standby_root = self.standby.start_next_epoch(after.committee.root());
        if !is_standby_root {
            // COND-M1: any other root may change the replicas that the pending votes refer to.
            self.motions = PendingOperatorVotes::default();
        }
        self.end_drill(DrillEnd::EpochEnded);
        self.drill_cooldown = 0;
        // Recompute the responses, because the new committee may tolerate fewer faults.
        let mut unreported_facts = Vec::new();
        self.update_responses(&mut unreported_facts);
    }

    /// Returns a record for each replica of the next committee: its own if its key stays, or else an inherited one.
    fn records_for_next_epoch(
        &self,
        before: EpochContext<'_>,
        after: EpochContext<'_>,
    ) -> Vec<ReplicaRecord> {
        let is_retired = |(index, key): &(ReplicaIndex, &PublicKey)| {
            after.committee.index_of(key).is_none() && before.operators.owner_of(*index).is_some()
        };
        let mut retired: Vec<_> =
            before.committee.iter().filter(is_retired).map(|(index, _)| index).collect();
        retired.sort_by_key(|index| self.records[index.as_usize()].standing());
        let record_for = |(index, key)| {
            if let Some(former) = before.committee.index_of(key) {
                return self.records[former.as_usize()].for_next_epoch();
            }
            // A new key inherits the lowest standing among the keys that its owner retires, so that replacing
            // a key does not restore the standing.
            let owner = after.operators.owner_of(index);
            let has_same_owner = |former: &ReplicaIndex| before.operators.owner_of(*former) == owner;
            let Some(position) = retired.iter().position(has_same_owner) else {
                return ReplicaRecord::default();
            };
            // Each retired key is inherited from only once.
            let former = retired.remove(position);
            self.records[former.as_usize()].for_replacement_key()
        };
        after.committee.iter().map(record_for).collect()
    }
}
