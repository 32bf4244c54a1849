//! Conduct in the replicated state: from what replicas say of each other, and from evidence, to patterns, standing, responses and the
//! threat level. It exists from rules 2 on.
//!
//! It verifies no evidence and merges no report. Invariant: whatever f replicas sign, an honest one keeps a standing of at least 60, the
//! same timer as all others, and the weight of its reports.
//!
//! Conduct is *judged* whenever a window closes. A replica is *suspect* while it shows a pattern or its quarantine has time left.
//!
//! # Statements
//!
//! - **COND-S1** Before its report, a replica signs its totals of the epoch: one statement a window, durable before it leaves. A missing one
//!   means that nothing has changed.
//! - **COND-S2** A statement whose signature or digest is wrong, that is not newer than its signer's newest, or whose window is more
//!   than three windows from agreed time, is refused. It counts against nobody, because anybody could have submitted it.
//! - **COND-S3** Two different ones on a window are evidence. One whose totals are oversized, malformed or lower than before counts against
//!   its signer, and says nothing of others.
//! - **COND-S4** What totals have risen by is *recent*, and loses a quarter with each judgement. An observer is *fresh* for three judgements.
//! - **COND-S5** An observer *does not hear* a peer of which its last two statements counted no message, though they did of another. It
//!   testifies to nothing else of that peer.
//!
//! # Patterns
//!
//! - **COND-P1** An observer testifies to a pattern when so many recent occasions, and so large a share of them, show it as the
//!   sensitivity says; half of that keeps a pattern up. Flooding is more than four times the median peer's messages.
//! - **COND-P2** A pattern needs f + 1 fresh witnesses, or as many more as the settings say, and its figure is the lowest among so many.
//!   So f liars make none and move no figure beyond what an honest replica saw.
//! - **COND-P3** A replica that so many do not hear is *selective* if f others do, otherwise *absent*. Then it shows no other pattern.
//! - **COND-P4** Missing reports, outlying ones (MERGE-13) and false statements need no witness: the log shows them.
//! - **COND-P5** While fewer than f + 1 observers are fresh, patterns stay as they are and cost nothing.
//! - **COND-P6** Where two replicas do not hear each other, their votes and proposals count neither for nor against them: each must fetch the
//!   other's blocks. So whoever is excused stands in the matrix with its bad link.
//!
//! # Standing
//!
//! - **COND-G1** Standing is 100 less what offences and patterns have cost, rounded, and at least 0.
//! - **COND-G2** An *offence* costs 60. It is the first logged evidence against a replica and all that follows for a quarter of the first
//!   quarantine, up to four proofs of each kind. What was proven once never counts again.
//! - **COND-G3** Each window with a pattern costs 1, all patterns together at most 40.
//! - **COND-G4** A window of *good votes* is one without a pattern in which f + 1 observers saw the replica vote. In 24 hours of them half
//!   of a loss returns.
//! - **COND-G5** In the next epoch a key keeps its record. A new key takes over the standing of one that its owner retires, the lowest
//!   first, and nothing else. Signatures name their epoch, so a retired key's change nothing.
//! - **COND-G6** Evidence leaves the state and the case when it is older than the retention.
//!
//! # Responses
//!
//! - **COND-R1** A replica with a pattern is noted. Once patterns have cost it 20 and one lasts, a quarantine is proposed to operators.
//! - **COND-R2** The f replicas with the lowest standings below 60 have less influence (CONS-O4).
//! - **COND-R3** An offence begins a quarantine in the command that logs it, twice as long as the one before. A window of good votes counts
//!   twice. Of more than f, the f that began first are in force. After 1,024 proofs no more are taken in the epoch; then its quarantine
//!   does not run out and cannot be lifted.
//! - **COND-R4** The values of quarantined replicas' reports are not merged, unless that would leave too few (MERGE-2) for the window or for
//!   an indicator. Their times count, and so do their reports for the closing of a window.
//! - **COND-R5** Evidence of two kinds, or three quarantines, propose a removal.
//! - **COND-R6** Less influence and quarantine take effect only while the owners have turned responses on. Every response is a fact either way.
//!
//! # Threat
//!
//! - **COND-T1** The danger is low without suspects, critical with more than f, high with one that has offended or shows another pattern than
//!   absence, lag, or missing or late votes; otherwise medium.
//! - **COND-T2** The level rises when the danger was higher in 3 judgements in a row, to the lowest of these, and at once for an offence.
//!   It falls after 30, to the highest of these.
//! - **COND-T3** A root that says `standby` ends no epoch when it is ordered: it waits, behind at most 7 others. It must follow the last of
//!   them or the root in force, pass FOLD-N6, have the same replicas and rules, and bring another protocol. Any other next root voids those that wait.
//! - **COND-T4** The first of them ends the epoch, by FOLD-N6, at a judgement whose level recommends its protocol, unless the owners have
//!   turned that off, a drill runs, or the last such switch was too recent. If FOLD-N6 refuses it, none waits any more. While a replica's
//!   standing is below 60 or its removal is proposed, the only switch is to the protocol of the level high.
//!
//! # Motions and drills
//!
//! - **COND-M1** A motion is carried once operators of enough owners have signed it alike: as many as sign a root; for a drill, the owners
//!   of all its replicas; for a drill's end, any one. Each operator stands behind one motion, until its request expires or a root begins that did
//!   not stand by.
//! - **COND-M2** A lift ends all responses to a replica and restores its standing. A new offence voids the signatures for one.
//! - **COND-M3** Operators can order only a quarantine that is proposed.
//! - **COND-D1** A drill begins only nine judgements after the last, while nobody is suspect and every replica's report was in the newest window.
//! - **COND-D2** It ends when its time is over, with any evidence, and when another replica shows a pattern or misses a window.
//! - **COND-D3** During a drill and for three judgements after it, nothing is counted of its replicas or by them. Evidence counts.

mod motions;
mod overview;
mod patterns;
mod record;
mod standby;
mod testimony;
mod threat;

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeSet;

use self::{
    motions::Motions,
    patterns::Jury,
    record::ReplicaRecord,
    standby::StandbyRoots,
    testimony::{Testimony, excuse_bad_links},
    threat::ThreatGauge,
};
use crate::{
    conduct::{
        ConductSettings, ConductStatement, DrillEnd, DrillRecord, Fact, Motion, Response, Standby,
        ThreatLevel,
    },
    evidence::{EvidenceClaim, VerifiedEvidence},
    fold::{next_root::judge_root, operations::Operations, parties::Parties},
    log::refusal::{EvidenceRefusal, OperatorRefusal, ReportRefusal, RootRefusal},
    operator_request::VerifiedOperatorRequest,
};
use quorate_documents::root::Operator;
use quorate_types::{
    Committee, CommitteeSize, Digest, Evidence, Millis, PublicKey, ReplicaIndex, UnixMillis, WindowIndex,
};

pub use standby::is_standby;

/// How far from agreed time a statement's window may be: as far as a report's usually may.
const NEAR_WINDOWS: u64 = 3;

/// For how many judgements after a drill its replicas are excused: they need time to catch up.
const EXCUSED_JUDGEMENTS: u8 = 3;

/// So many judgements lie between two drills. Otherwise an owner could drill its replica for ever, and no pattern would show.
const JUDGEMENTS_BETWEEN_DRILLS: u8 = 9;

/// What the committee holds of its members.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Conduct {
    size: CommitteeSize,
    settings: ConductSettings,
    /// By the observer's place.
    testimonies: Vec<Testimony>,
    /// By place.
    records: Vec<ReplicaRecord>,
    /// Agreed time of the newest judgement.
    judged: Option<UnixMillis>,
    threat: ThreatGauge,
    standby: StandbyRoots,
    motions: Motions,
    /// The one that runs, or ran last.
    drill: Option<DrillRecord>,
    /// How many judgements must pass before the next may begin.
    drill_pause: u8,
}

/// What the log shows of a window that closes.
pub(super) struct Attendance {
    pub(super) now: UnixMillis,
    pub(super) window: Millis,
    pub(super) reported: BTreeSet<ReplicaIndex>,
    pub(super) outlying: BTreeSet<ReplicaIndex>,
}

/// Why a statement says nothing of others.
pub(super) enum StatementRefusal {
    Refused(ReportRefusal),
    /// Its signer has signed another one on the window.
    Contradicts(Box<Evidence>),
}

impl Conduct {
    pub(super) fn new(size: CommitteeSize) -> Self {
        Self {
            size,
            settings: ConductSettings::default(),
            testimonies: vec![Testimony::default(); size.replicas()],
            records: vec![ReplicaRecord::default(); size.replicas()],
            judged: None,
            threat: ThreatGauge::default(),
            standby: StandbyRoots::default(),
            motions: Motions::default(),
            drill: None,
            drill_pause: 0,
        }
    }

    /// Whether it can be of a committee of this size.
    pub(super) fn fits(&self, size: CommitteeSize) -> bool {
        self.size == size && [self.testimonies.len(), self.records.len()] == [size.replicas(); 2]
    }

    /// The settings in force.
    #[must_use]
    pub const fn settings(&self) -> &ConductSettings {
        &self.settings
    }

    /// The threat level in force.
    #[must_use]
    pub const fn threat_level(&self) -> ThreatLevel {
        self.threat.level()
    }

    /// COND-R6: the replicas to which this response applies and takes effect.
    #[must_use]
    pub fn in_force(&self, response: Response) -> BTreeSet<ReplicaIndex> {
        let counts = self.settings.respond || !response.needs_consent();
        self.each()
            .filter(|(_, record)| counts && record.responses.contains(&response))
            .map(|(replica, _)| replica)
            .collect()
    }

    /// The drill that runs.
    #[must_use]
    pub fn drill(&self) -> Option<&DrillRecord> {
        self.drill.as_ref().filter(|drill| drill.end.is_none())
    }

    /// The roots that stand by, in order.
    pub fn standby(&self) -> impl Iterator<Item = Standby> {
        self.standby.iter()
    }

    fn each(&self) -> impl Iterator<Item = (ReplicaIndex, &ReplicaRecord)> {
        self.size.places().zip(&self.records)
    }

    /// COND-D3.
    fn excused(&self) -> BTreeSet<ReplicaIndex> {
        let drill =
            self.drill.as_ref().filter(|_| self.drill_pause > JUDGEMENTS_BETWEEN_DRILLS - EXCUSED_JUDGEMENTS);
        drill.map(|record| record.drill.replicas.clone()).unwrap_or_default()
    }

    /// COND-S2 to COND-S5: takes a statement, and gives the links of which it says something new.
    pub(super) fn hear(
        &mut self,
        statement: &ConductStatement,
        committee: &Committee,
        now: Option<WindowIndex>,
    ) -> Result<Vec<Fact>, StatementRefusal> {
        let (signed, excused) = (statement.signed, self.excused());
        let observer = signed.header.observer;
        if !signed.verifies(committee) {
            return Err(StatementRefusal::Refused(ReportRefusal::BadSignature)); // COND-S2
        }
        let testimony = &mut self.testimonies[observer.as_usize()];
        match testimony.newest() {
            Some(newest)
                if newest.header.window == signed.header.window && newest.header != signed.header =>
            {
                let [first, second] = [newest, signed].map(|signed| signed.as_evidence(committee));
                return Err(StatementRefusal::Contradicts(
                    Evidence::contradiction(observer, first, second).into(),
                )); // COND-S3
            }
            Some(newest) if newest.header.window >= signed.header.window => {
                return Err(StatementRefusal::Refused(ReportRefusal::Duplicate)); // COND-S2
            }
            Some(_) | None => {}
        }
        // Without a bound, a liar could make facts as fast as commands are ordered.
        if now.is_none_or(|now| now.index().abs_diff(signed.header.window.index()) > NEAR_WINDOWS) {
            return Err(StatementRefusal::Refused(ReportRefusal::OutsideOpenWindows)); // COND-S2
        }
        if Digest::of(&statement.totals) != signed.header.totals {
            return Err(StatementRefusal::Refused(ReportRefusal::BadBody)); // COND-S2
        }
        testimony.take(signed, statement.read(self.size), self.size, &excused).ok_or_else(|| {
            self.records[observer.as_usize()].count_false_statement(); // COND-S3
            StatementRefusal::Refused(ReportRefusal::BadBody)
        })
    }

    /// COND-G2: whether evidence that claims this would count.
    pub(super) fn admits(&self, claim: &EvidenceClaim) -> Result<(), EvidenceRefusal> {
        self.records.get(claim.offender.as_usize()).map_or(Ok(()), |record| record.admits(claim))
    }

    /// COND-G2, COND-R3: takes logged evidence.
    pub(super) fn convict(&mut self, evidence: &VerifiedEvidence, now: Option<UnixMillis>) -> Vec<Fact> {
        let (offender, now) = (evidence.offender(), now.unwrap_or_default());
        let mut facts = Vec::from_iter(self.end_drill(DrillEnd::Failure { replica: offender })); // COND-D2
        self.records[offender.as_usize()].convict(evidence, now, &self.settings);
        self.motions.void(&Motion::Lift { replica: offender }); // COND-M2
        self.respond(&mut facts);
        facts.extend(self.threat.alert(self.danger(), now, self.reasons())); // COND-T2
        facts
    }

    /// Judges conduct, because a window has closed.
    pub(super) fn judge(&mut self, attendance: &Attendance) -> Vec<Fact> {
        let (now, excused, mut facts) = (attendance.now, self.excused(), Vec::new());
        let elapsed = self.judged.replace(now).map_or(Millis::ZERO, |before| now.since(before));
        excuse_bad_links(&mut self.testimonies, self.size);
        let jury = Jury::new(&self.testimonies, self.size, &self.settings);
        for (replica, record) in self.size.places().zip(&mut self.records) {
            record.age(elapsed, now, &self.settings);
            let Some(jury) = jury.as_ref().filter(|_| !excused.contains(&replica)) else { continue }; // COND-P5, COND-D3
            record.attend(attendance.reported.contains(&replica), attendance.outlying.contains(&replica));
            let found = jury.patterns(replica, &record.logged, &record.patterns, now);
            facts.extend(record.note(replica, found));
            record.settle(jury.has_seen_votes(replica), attendance.window);
        }
        self.testimonies.iter_mut().for_each(Testimony::age); // COND-S4
        self.motions.expire(now);
        facts.extend(self.watch_drill(attendance));
        self.respond(&mut facts);
        facts.extend(self.threat.weigh(self.danger(), now, self.reasons()));
        facts
    }

    /// COND-R1 to COND-R5: brings all responses up to date, and tells what has changed.
    fn respond(&mut self, facts: &mut Vec<Fact>) {
        let first = |rank: fn(&ReplicaRecord) -> Option<u64>| -> BTreeSet<ReplicaIndex> {
            let ranked: BTreeSet<_> =
                self.each().filter_map(|(replica, record)| Some((rank(record)?, replica))).collect();
            ranked.into_iter().take(self.size.faults()).map(|(_, replica)| replica).collect()
        };
        let distrusted = first(|record| record.is_distrusted().then(|| record.standing().into())); // COND-R2
        let quarantined = first(|record| record.quarantined_since().map(UnixMillis::as_millis)); // COND-R3
        for (replica, record) in self.size.places().zip(&mut self.records) {
            let mut responses = record.proposals();
            responses.extend(distrusted.contains(&replica).then_some(Response::LessInfluence));
            responses.extend(quarantined.contains(&replica).then_some(Response::Quarantine));
            facts.extend(record.respond(replica, responses, self.settings.respond));
        }
    }

    fn suspects(&self) -> impl Iterator<Item = (ReplicaIndex, &ReplicaRecord)> {
        self.each().filter(|(_, record)| record.is_suspect())
    }

    /// COND-T1.
    fn danger(&self) -> ThreatLevel {
        match self.suspects().count() {
            0 => ThreatLevel::Low,
            suspects if suspects > self.size.faults() => ThreatLevel::Critical,
            _ if self.suspects().any(|(_, record)| record.is_hostile()) => ThreatLevel::High,
            _ => ThreatLevel::Medium,
        }
    }

    fn reasons(&self) -> Vec<String> {
        self.suspects()
            .map(|(replica, record)| format!("{replica} {}", record.reasons().join(", ")))
            .collect()
    }

    /// Whether a motion could be carried as things are.
    pub(super) fn check(
        &self,
        motion: &Motion,
        operator: &Operator,
        parties: Parties<'_>,
    ) -> Result<(), OperatorRefusal> {
        let record = |replica: &ReplicaIndex| {
            self.records.get(replica.as_usize()).ok_or_else(|| format!("there is no replica {replica}"))
        };
        let require = |holds: bool, why: String| if holds { Ok(()) } else { Err(why) };
        let checked = match motion {
            Motion::Settings { settings } => settings.check(self.size).and_then(|()| {
                require(*settings != self.settings, "these settings are in force already".to_owned())
            }),
            Motion::Lift { replica } => record(replica).and_then(|record| {
                require(
                    !record.is_full(),
                    format!("{replica} has offended too often in this epoch: replace its key"),
                )?;
                require(
                    record.has_anything_to_lift(),
                    format!("{replica} has its whole standing, and nothing to lift"),
                )
            }),
            Motion::Quarantine { replica } => record(replica).and_then(|record| {
                let why =
                    format!("no quarantine is proposed for {replica}: only a lasting pattern proposes one");
                require(record.responses.contains(&Response::QuarantineProposed), why) // COND-M3
            }),
            Motion::Drill { drill } => {
                drill.check(self.size).and_then(|()| self.check_calm()).and_then(|()| {
                    let Operator { name, owner, .. } = operator;
                    let runs =
                        |replica: &ReplicaIndex| parties.operators.owner_of(*replica) == Some(owner.as_str());
                    let why = format!("{name} acts for {owner}, who runs none of the drill's replicas");
                    require(drill.replicas.iter().any(runs), why) // COND-M1
                })
            }
            Motion::EndDrill {} => require(self.drill().is_some(), "no drill runs".to_owned()),
        };
        checked.map_err(OperatorRefusal::Motion)
    }

    /// COND-D1.
    fn check_calm(&self) -> Result<(), String> {
        let is_faulty = |(_, record): &(_, &ReplicaRecord)| record.is_suspect() || !record.has_reported;
        match self.each().find(is_faulty) {
            _ if self.drill_pause > 0 => {
                Err("another drill runs or has just ended; wait for nine windows after it".to_owned())
            }
            Some((replica, _)) => {
                Err(format!("{replica} is suspect or missed the last window, and a drill needs all replicas"))
            }
            None => Ok(()),
        }
    }

    /// COND-M1: takes an operator's signature for a motion that has passed [`Self::check`], and carries it out with the last one.
    pub(super) fn second(
        &mut self,
        motion: &Motion,
        request: &VerifiedOperatorRequest,
        parties: Parties<'_>,
        now: Option<UnixMillis>,
    ) -> Vec<Fact> {
        let (now, mut facts) = (now.unwrap_or_default(), Vec::new());
        self.motions.expire(now);
        if !self.motions.sign(motion, request, parties.operators) {
            return facts;
        }
        match motion {
            Motion::Settings { settings } => {
                let before = std::mem::replace(&mut self.settings, *settings);
                facts.push(Fact::Settings { settings: *settings });
                if before.respond != settings.respond {
                    // COND-R6: they begin anew, in force or only shown.
                    self.records
                        .iter_mut()
                        .for_each(|record| record.responses.retain(|it| !it.needs_consent()));
                }
            }
            Motion::Lift { replica } => facts.extend(self.records[replica.as_usize()].lift(*replica)), // COND-M2
            Motion::Quarantine { replica } => {
                self.records[replica.as_usize()].quarantine(now, &self.settings);
            }
            Motion::Drill { drill } => {
                let record =
                    DrillRecord { request: request.digest(), drill: drill.clone(), began_ms: now, end: None };
                (self.drill, self.drill_pause) = (Some(record), JUDGEMENTS_BETWEEN_DRILLS);
                facts.push(Fact::DrillBegan { drill: drill.clone() });
            }
            Motion::EndDrill {} => {
                facts.extend(self.end_drill(DrillEnd::Aborted { operator: request.operator().name.clone() }));
            }
        }
        self.respond(&mut facts);
        facts
    }

    /// COND-D2.
    fn watch_drill(&mut self, attendance: &Attendance) -> Option<Fact> {
        let Some(DrillRecord { drill, began_ms, .. }) = self.drill() else {
            self.drill_pause = self.drill_pause.saturating_sub(1);
            return None;
        };
        let has_failed = |(replica, record): &(ReplicaIndex, &ReplicaRecord)| {
            !drill.replicas.contains(replica)
                && (record.is_suspect() || !attendance.reported.contains(replica))
        };
        // Agreed time was up to a window old when the drill began.
        let is_over = attendance.now >= began_ms.plus(drill.lasts_ms).plus(attendance.window);
        let failure = self.each().find(has_failed).map(|(replica, _)| DrillEnd::Failure { replica });
        self.end_drill(failure.or(is_over.then_some(DrillEnd::Completed))?)
    }

    fn end_drill(&mut self, end: DrillEnd) -> Option<Fact> {
        self.drill.as_mut().filter(|drill| drill.end.is_none())?.end = Some(end.clone());
        Some(Fact::DrillEnded { end })
    }

    /// COND-T3: whether a standby root would be kept.
    ///
    /// # Errors
    /// [`RootRefusal`] says why not.
    pub fn check_standby(
        &self,
        envelope: &[u8],
        (parties, operations): (Parties<'_>, &Operations),
        founding: Digest,
        now: Option<UnixMillis>,
    ) -> Result<Standby, RootRefusal> {
        self.standby.check(parties, |before| judge_root(envelope, before, founding, operations, now))
    }

    /// COND-T3.
    pub(super) fn keep_standby(&mut self, root: Standby, envelope: &[u8]) -> Fact {
        self.standby.keep(root, envelope);
        Fact::Standby { root }
    }

    /// COND-T4: the envelope of the root that is to end the epoch now.
    pub(super) fn due_standby(&self, now: UnixMillis) -> Option<&[u8]> {
        let has_offender = self
            .records
            .iter()
            .any(|it| it.is_distrusted() || it.responses.contains(&Response::RemovalProposed));
        let is_wise = !has_offender || self.threat.level().protocol() == ThreatLevel::High.protocol();
        let may_switch = self.settings.switch && self.drill().is_none() && is_wise;
        self.standby
            .due(self.threat.level().protocol(), now, self.settings.switch_pause_ms)
            .filter(|_| may_switch)
    }

    /// COND-T4: that root has ended the epoch, which the one of this committee follows.
    pub(super) fn switch(&mut self, next: &Committee, now: UnixMillis) -> Fact {
        self.standby.switched(now);
        self.threat.switched((next.epoch(), next.protocol()), now, self.reasons())
    }

    /// COND-T4: it cannot.
    pub(super) fn void_standby(&mut self) {
        self.standby.void();
    }

    /// COND-G5: what the next epoch begins with.
    pub(super) fn succeed(&mut self, before: Parties<'_>, after: Parties<'_>) {
        let retires = |(place, key): &(ReplicaIndex, &PublicKey)| {
            after.committee.place_of(key).is_none() && before.operators.owner_of(*place).is_some()
        };
        let mut retired: Vec<_> = before.committee.iter().filter(retires).map(|(place, _)| place).collect();
        retired.sort_by_key(|place| self.records[place.as_usize()].standing());
        let record = |(place, key)| match before.committee.place_of(key) {
            Some(former) => self.records[former.as_usize()].succeeded(),
            None => {
                let owner = after.operators.owner_of(place);
                let at = retired.iter().position(|former| before.operators.owner_of(*former) == owner);
                at.map_or_else(ReplicaRecord::default, |at| {
                    self.records[retired.remove(at).as_usize()].inherited()
                })
            }
        };
        self.records = after.committee.iter().map(record).collect();
        self.size = after.committee.size();
        self.testimonies = vec![Testimony::default(); self.size.replicas()];
        if !self.standby.succeed(after.committee.root()) {
            self.motions = Motions::default(); // COND-M1
        }
        self.end_drill(DrillEnd::EpochEnded);
        self.drill_pause = 0;
        // The committee may bear fewer faults now.
        self.respond(&mut Vec::new());
    }
}
