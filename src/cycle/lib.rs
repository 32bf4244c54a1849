//! The control cycle of one replica: the pure stages put together, in the order of the design.
//!
//! Committed commands are folded into the state; a window that becomes final is analyzed; a plan is derived;
//! what this replica derived it endorses; a quorum of equal endorsements is a certificate, which is submitted
//! to be ordered. It is sans-IO like consensus: methods take inputs and the time, [`Cycle::poll_output`] gives what to
//! do, in order. It holds no protocol of its own and reads no clock.
//!
//! Invariants: an [`Output::Seal`] is durable before any later output leaves the replica, and no output
//! carries a plan's bytes to a peer before a quorum has endorsed them.

mod conduct;
mod ending;
mod epoch_chain;
pub mod health;
pub mod hindered;
mod journal_mark;
mod reporting;
mod reports;
mod seals;
mod snapshot;
mod submissions;
#[cfg(test)]
mod tests;
mod visibility;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use quorate_analyze::Analyzer;
use quorate_consensus::{
    Block,
    certify::{Certification, Collector, Endorsement, EndorsementError, Subject, SubjectKind},
};
use quorate_documents::{
    advice::{ADVICE_TYPE, Advice},
    certified::{Certified, assume_verified},
    finding::Finding,
    genesis::{Genesis, GenesisError},
    head::{HEAD_TYPE, Head},
    observation::{Missed, MissedSources, ReportHeader, Tick, Unheard, WindowSummary},
    plan::{PLAN_TYPE, Plan},
    root::{Operators, VerifiedRoot},
};
use quorate_knowledge::{
    evidence::{EvidenceKind, MAX_PROOFS, Slot, VerifiedEvidence, false_signature},
    fold::State,
    log::{
        change::{Change, ClosedWindow},
        command::{ControlCommand, EncodedCommand, SharedBody},
    },
};
use quorate_monitor::Unseen;
use quorate_plan::{PlanningReport, plan};
use quorate_types::{
    Committee, ConductCounter, CycleNumber, Digest, Evidence, ReplicaIndex, SecretKey, SourceId, UnixMillis,
    WindowIndex,
};

use conduct::OwnCounts;
pub use ending::{Ending, EndingError};
pub use epoch_chain::{EpochChain, EpochProgress, Role};
pub use journal_mark::JournalMark;
pub use reporting::Reporting;
use reports::HeardReports;
pub use seals::Seal;
use seals::{Known, Seals};
use submissions::Submission;
pub use visibility::{Undecided, Visibility};

/// What a replica needs to take part in the control cycle.
#[derive(Clone, Debug)]
pub struct CycleConfig {
    /// What the cluster starts from, with the rules of the epoch.
    pub genesis: Genesis,
    /// The committee of the epoch.
    pub committee: Arc<Committee>,
    /// The operators of the epoch.
    pub operators: Operators,
    /// The roots of earlier epochs, the newest last.
    pub former: Vec<Arc<VerifiedRoot>>,
    /// This replica's place.
    pub me: ReplicaIndex,
    /// This replica's key.
    pub key: SecretKey,
}

/// What the driver must do, in order.
#[derive(Clone, Debug)]
pub enum Output {
    /// Write this to the journal. It must be durable before any later output leaves the replica.
    Seal(Seal),
    /// Send this endorsement to every other replica.
    Endorse(Endorsement),
    /// Have this command ordered.
    Submit(EncodedCommand),
    /// A committed block was folded.
    Folded(Folded),
    /// A control cycle ran: what it found and planned here.
    Decided(Decided),
    /// A quorum certified a plan; it is not logged yet.
    PlanCertified(Box<Certified<Plan>>),
    /// A quorum certified what a policy in shadow advises. Nothing follows from it.
    AdviceCertified {
        /// The policy.
        policy: String,
        /// Its advice.
        advice: Box<Certified<Advice>>,
    },
    /// A quorum certified a head.
    HeadCertified(Box<Certified<Head>>),
    /// Operators should know.
    Alarm(Alarm),
}

/// What a replica derives without endorsing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withheld {
    /// It endorses all that it derives.
    Nothing,
    /// It endorses no plan and no advice: its knowledge base is too far behind, and the judgement is left to the others.
    Plans,
    /// It endorses nothing: it does not know what it signed before.
    Everything,
}

/// A committed block and what it changed.
#[derive(Clone, Debug)]
pub struct Folded {
    /// The block.
    pub block: Arc<Block>,
    /// What its commands changed, in the order of the commands. The findings of a window come before its
    /// [`Change::WindowClosed`].
    pub changes: Vec<Change>,
    /// The bundles of what was decided at it, see [`Decided::bundle`].
    pub bundles: Vec<Arc<[u8]>>,
}

/// One control cycle as this replica ran it.
#[derive(Clone, Debug)]
pub struct Decided {
    /// Its number.
    pub cycle: CycleNumber,
    /// The window that it is about.
    pub window: WindowIndex,
    /// What analysis found.
    pub findings: Vec<Finding>,
    /// What each policy did.
    pub report: PlanningReport,
    /// The plans that were derived, with the digests of their bodies.
    pub plans: Vec<(Digest, Plan)>,
    /// What they were derived from: the bytes of the [`EvidenceBundle`](quorate_plan::EvidenceBundle) that they name.
    pub bundle: Option<Arc<[u8]>>,
}

/// Something that the loop survives and operators should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// A replica endorses something else than this one derived.
    Disagreement {
        /// What it is about.
        subject: Subject,
        /// Who.
        by: ReplicaIndex,
        /// The digest that it names.
        theirs: Digest,
        /// The digest of what was derived here; `None` when nothing was.
        ours: Option<Digest>,
    },
    /// This replica endorsed another digest for the subject before: it signs nothing for it now.
    OwnContradiction {
        /// What it is about.
        subject: Subject,
        /// What was endorsed.
        endorsed: Digest,
        /// What was derived now.
        derived: Digest,
    },
}

/// One replica's control cycle.
#[derive(Debug)]
pub struct Cycle {
    committee: Arc<Committee>,
    /// The root of the epoch before.
    before: Option<Arc<VerifiedRoot>>,
    me: ReplicaIndex,
    key: SecretKey,
    state: State,
    analyzer: Analyzer,
    collector: Collector,
    seals: Seals,
    reports: HeardReports,
    counts: OwnCounts,
    /// The evidence that this replica has submitted and that may still be logged.
    accused: BTreeMap<(ReplicaIndex, EvidenceKind), BTreeMap<Slot, VerifiedEvidence>>,
    /// Certified plans that are not logged yet.
    submissions: BTreeMap<Subject, Submission>,
    /// How many plans the newest control cycle derived.
    planned: usize,
    /// The control cycle of the plan that was certified last, and when that was.
    last_certified: (CycleNumber, UnixMillis),
    /// The newest time that the driver told; it only spaces submissions.
    clock: UnixMillis,
    /// The newest time that this replica has signed and submitted since its start.
    told: UnixMillis,
    /// What is derived but not endorsed.
    withheld: Withheld,
    outputs: VecDeque<Output>,
}

impl Cycle {
    /// A control cycle before the first command.
    ///
    /// # Errors
    /// [`GenesisError`] when the genesis contradicts itself.
    pub fn new(config: CycleConfig) -> Result<Self, GenesisError> {
        let CycleConfig { genesis, committee, operators, former, me, key } = config;
        let committees = former.iter().map(|root| root.committee().clone()).collect();
        // The genesis has the rules of this epoch, and the roots name it as it was founded.
        let founding = former.first().map_or_else(|| genesis.digest(), |root| root.root().genesis);
        let mut collector = Collector::new(Arc::clone(&committee), me);
        collector.expect(genesis.policies.len());
        Ok(Self {
            analyzer: Analyzer::new(&genesis),
            state: State::new(genesis, Committee::clone(&committee), operators)?.after(founding, committees),
            before: former.last().cloned(),
            collector,
            seals: Seals::default(),
            reports: HeardReports::default(),
            counts: OwnCounts::default(),
            accused: BTreeMap::new(),
            submissions: BTreeMap::new(),
            planned: 0,
            last_certified: (CycleNumber::ZERO, UnixMillis::ZERO),
            clock: UnixMillis::ZERO,
            told: UnixMillis::ZERO,
            withheld: Withheld::Nothing,
            outputs: VecDeque::new(),
            committee,
            me,
            key,
        })
    }

    /// Takes back from the journal what this replica signed before a restart. All seals come before the first
    /// block: what was signed then must not be signed differently now.
    pub fn restore(&mut self, seal: Seal) {
        self.seals.keep(seal);
    }

    /// Everything that this replica signed and must know again after a restart: what [`Self::restore`] takes.
    #[must_use]
    pub fn seals(&self) -> Vec<Seal> {
        self.seals.all()
    }

    /// Folds a committed block; blocks come in the order of their heights, each once. Those above the epoch's last are void
    /// (rule CONS-E2).
    pub fn commit(&mut self, block: &Arc<Block>) {
        if self.state.next_root().is_some() {
            return;
        }
        let mut folded = Folded { block: Arc::clone(block), changes: Vec::new(), bundles: Vec::new() };
        let before = self.outputs.len();
        let mut bodies = BTreeMap::new();
        for command in block.payload().commands() {
            let body = bodies
                .entry(command.body_digest())
                .or_insert_with(|| SharedBody::known(command.body(), command.body_digest()));
            self.fold(command.head(), body, &mut folded);
        }
        for head in self.state.end_block() {
            self.consider(&head, Vec::new(), &mut folded.changes);
            folded.changes.push(head);
        }
        if folded.changes.iter().any(|change| matches!(change, Change::PlanLogged(_))) {
            self.forget_logged();
        }
        // What changed is told before what was decided on it.
        self.outputs.insert(before, Output::Folded(folded));
    }

    /// Takes a peer's endorsement.
    ///
    /// # Errors
    /// [`EndorsementError`] when it is not the peer's own, or about no target or shard; nothing changes then.
    pub fn receive(&mut self, from: ReplicaIndex, endorsement: Endorsement) -> Result<(), EndorsementError> {
        let Subject { kind, of, .. } = &endorsement.subject;
        let is_known = match kind {
            SubjectKind::Plan => self.state.has_target(of),
            SubjectKind::Head => self.state.has_shard(of),
            SubjectKind::Advice => self.state.has_policy(of),
        };
        if !is_known {
            return match kind {
                // Policies and targets change, and a peer may be ahead or behind.
                SubjectKind::Plan | SubjectKind::Head
                    if !self.state.genesis().rules.reconfigures_within_an_epoch() =>
                {
                    Err(EndorsementError::UnknownSubject(from))
                }
                SubjectKind::Advice | SubjectKind::Plan | SubjectKind::Head => Ok(()),
            };
        }
        let said = self.collector.receive(from, endorsement)?;
        self.take(said);
        Ok(())
    }

    /// Signs and submits this replica's report on a window, once; a window that was reported before is
    /// not reported again, whatever the summary says.
    pub fn report(&mut self, window: WindowIndex, summary: WindowSummary, unseen: &Unseen, now: UnixMillis) {
        self.clock = self.clock.max(now);
        if self.seals.newest_report().is_some_and(|newest| window <= newest) {
            return;
        }
        let body = Digest::of_value(&summary);
        let missed = missed(unseen, self.state.genesis());
        let header = ReportHeader {
            replica: self.me,
            window,
            selection: unseen.selection,
            missed,
            signed_at: now,
            body,
        };
        self.submit_report(header, summary.into());
    }

    /// Reports again, in this epoch's name, what this replica reported last in the epoch before (rule FOLD-N2).
    pub fn report_again(&mut self, before: &Seal, now: UnixMillis) {
        let Seal::Report { window, head, body } = before else { return };
        if self.seals.newest_report().is_some() || self.state.newest_closed() >= Some(*window) {
            return;
        }
        if let Ok(ControlCommand::Report { report, summary }) =
            ControlCommand::decode(head, &SharedBody::of(body))
        {
            self.submit_report(ReportHeader { replica: self.me, signed_at: now, ..report.header }, summary);
        }
    }

    fn submit_report(&mut self, header: ReportHeader, summary: Arc<WindowSummary>) {
        let ReportHeader { window, signed_at, .. } = header;
        let report = header.sign(&self.committee.domain(0), &self.key);
        let command = ControlCommand::Report { report, summary }.encode();
        self.seal(Seal::Report { window, head: command.head.clone(), body: command.body.clone() });
        self.outputs.push_back(Output::Submit(command));
        self.told = self.told.max(signed_at);
    }

    /// Submits the newest sealed report again, with the bytes that were signed, and evidence that was seen in the log
    /// and is not logged: a replica that starts again cannot know whether anybody received it.
    pub fn resubmit(&mut self) {
        self.outputs.extend(self.seals.newest_report_command().map(Output::Submit));
        let evidence = self.accused.values().flat_map(BTreeMap::values);
        let unknown = evidence.filter(|evidence| self.state.admits(&evidence.claim()).is_ok());
        let commands = unknown.map(|evidence| self.accusation(evidence)).collect::<Vec<_>>();
        self.outputs.extend(commands.into_iter().map(Output::Submit));
    }

    /// Does what is due by this replica's clock: ticks, and certificates whose turn it is.
    pub fn tick(&mut self, now: UnixMillis) {
        if self.state.wants_tick(self.me, self.told, now) {
            self.told = now;
            let tick = Tick { replica: self.me, signed_at: now };
            let signed = tick.sign(&self.committee.domain(0), &self.key);
            self.outputs.push_back(Output::Submit(ControlCommand::Tick(signed).encode()));
        }
        self.pass(now);
    }

    /// Does what is due without signing anything: for a replica whose clock is off, or whose journal was lost.
    pub fn pass(&mut self, now: UnixMillis) {
        self.clock = self.clock.max(now);
        self.submit_due();
    }

    /// Stops endorsing, or goes on. What is not endorsed here is derived all the same, and the others'
    /// endorsements of it are collected.
    pub const fn withhold(&mut self, withheld: Withheld) {
        self.withheld = withheld;
    }

    /// Has evidence ordered, unless it proves nothing that is not known.
    pub fn accuse(&mut self, evidence: Evidence) {
        let Ok(verified) = self.state.judge(evidence) else { return };
        let accused = self.accused.entry((verified.offender(), verified.kind())).or_default();
        if accused.len() < MAX_PROOFS && !accused.contains_key(verified.slot()) {
            accused.insert(verified.slot().clone(), verified.clone());
            self.outputs.push_back(Output::Submit(self.accusation(&verified)));
        }
    }

    /// The command that has evidence ordered (rule FOLD-V5).
    fn accusation(&self, verified: &VerifiedEvidence) -> EncodedCommand {
        let evidence = verified.evidence().clone();
        let place = false_signature(&evidence, &self.committee);
        match place.filter(|_| self.state.genesis().rules.evidence_names_the_false_signature()) {
            Some(place) => ControlCommand::EvidenceAt { evidence, place }.encode(),
            None => ControlCommand::Evidence(evidence).encode(),
        }
    }

    /// This replica's newest endorsements, for a peer that comes back.
    #[must_use]
    pub fn endorsements(&self) -> Vec<Endorsement> {
        self.collector.own()
    }

    /// The most endorsements that are kept of one peer's, see [`Collector::most_of_one_peer`].
    #[must_use]
    pub fn kept_of_one_peer(&self) -> usize {
        self.collector.most_of_one_peer()
    }

    /// The next thing to do, in order; `None` when all is done.
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            // A window with thousands of plans must not keep its queue's memory.
            self.outputs.shrink_to(64);
        }
        self.outputs.pop_front()
    }

    /// The replicated state.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// The policies whose detectors cannot find anything yet, each with the name of the reason and the reason itself.
    pub fn hindered(&self) -> impl Iterator<Item = (&str, &'static str, String)> {
        self.analyzer.hindered().map(|(policy, why)| (policy, why.name(), why.to_string()))
    }

    /// The newest window that this replica reported, also before a restart.
    #[must_use]
    pub const fn newest_report(&self) -> Option<WindowIndex> {
        self.seals.newest_report()
    }

    fn fold(&mut self, head: &[u8], body: &SharedBody<'_>, folded: &mut Folded) {
        let applied = self.state.apply_in_block(head, body);
        let closed = self.state.newest_closed();
        if let Some(evidence) = self.reports.hear(head, &applied.changes, closed, &self.committee) {
            self.accuse(evidence);
        }
        let newest = applied.newest_closed().map(ClosedWindow::without_series);
        let mut findings = Vec::new();
        for change in applied.changes {
            findings = self.consider(&change, findings, &mut folded.changes);
            folded.changes.push(change);
        }
        if let Some(closed) = newest {
            self.decide(&closed, findings, folded);
        }
    }

    /// Analyzes every closed window and gap in order, and endorses heads; gives the findings of the newest.
    fn consider(
        &mut self,
        change: &Change,
        mut findings: Vec<Finding>,
        changes: &mut Vec<Change>,
    ) -> Vec<Finding> {
        match change {
            Change::WindowClosed(closed) => {
                let now = self.state.now().unwrap_or(closed.closed_at);
                let found = self.analyzer.advance(closed, now);
                let cycle = closed.cycle;
                changes.extend(found.iter().cloned().map(|finding| Change::Found { cycle, finding }));
                found
            }
            Change::Gap { last, cycle, .. } => {
                let now = self.state.now().unwrap_or_default();
                let finding = self.analyzer.pass_gap(*last, now);
                changes.push(Change::Found { cycle: *cycle, finding });
                findings
            }
            Change::HeadDerived(head) => {
                let subject = Subject {
                    number: head.number.number(),
                    kind: SubjectKind::Head,
                    of: head.shard.to_string(),
                };
                self.endorse(&subject, HEAD_TYPE, head.to_bytes());
                findings
            }
            Change::PoliciesChanged(change) => {
                self.analyzer.change_policies(&change.ran, self.state.genesis());
                self.collector.expect(self.state.genesis().policies.len());
                self.drop_removed_seals();
                findings
            }
            Change::EvidenceLogged(_) => {
                for accused in self.accused.values_mut() {
                    accused.retain(|_, evidence| self.state.admits(&evidence.claim()).is_ok());
                }
                findings
            }
            Change::Found { finding, .. } => {
                findings.push(finding.clone());
                findings
            }
            Change::TimeMoved(_)
            | Change::PlanLogged(_)
            | Change::PlanRefused { .. }
            | Change::ReceiptLogged { .. }
            | Change::ReceiptRefused { .. }
            | Change::ReportRefused { .. }
            | Change::EffectSettled { .. }
            | Change::AdviceScored { .. }
            | Change::OperatorRequestLogged { .. }
            | Change::OperatorRequestRefused { .. }
            | Change::EvidenceRefused { .. }
            | Change::Conduct(_)
            | Change::EpochEnded(_)
            | Change::RootRefused(_)
            | Change::Target { .. }
            | Change::Malformed => findings,
        }
    }

    /// Derives the plans and the advice of the newest closed window, and endorses them.
    fn decide(&mut self, closed: &ClosedWindow, findings: Vec<Finding>, folded: &mut Folded) {
        let earlier = self.analyzer.remembered().filter(|finding| finding.window != closed.window);
        let known: Vec<Finding> = findings.iter().chain(earlier).cloned().collect();
        let planned = plan(&self.state.snapshot(closed), &known);
        self.planned = planned.plans.len();
        let mut plans = Vec::with_capacity(planned.plans.len());
        for plan in planned.plans {
            let mut body = plan.to_bytes();
            body.shrink_to_fit();
            let subject = Subject {
                number: plan.seq.number(),
                kind: SubjectKind::Plan,
                of: plan.target.as_str().to_owned(),
            };
            plans.push((Digest::of(&body), plan, subject, body));
        }
        let bundle = planned.bundle.map(Arc::from);
        folded.bundles.extend(bundle.clone());
        self.outputs.push_back(Output::Decided(Decided {
            cycle: closed.cycle,
            window: closed.window,
            findings,
            report: planned.report,
            plans: plans.iter().map(|(digest, plan, ..)| (*digest, plan.clone())).collect(),
            bundle,
        }));
        for (_, _, subject, body) in plans {
            self.endorse(&subject, PLAN_TYPE, body);
        }
        for (policy, advice) in planned.advice {
            folded.changes.extend(self.state.advise(&policy, &advice));
            let subject = Subject { number: closed.cycle.number(), kind: SubjectKind::Advice, of: policy };
            self.endorse(&subject, ADVICE_TYPE, advice.to_bytes());
        }
        let unfounded = self.collector.settle_plans(closed.cycle.number());
        self.take(unfounded);
    }

    fn endorse(&mut self, subject: &Subject, document_type: &str, body: Vec<u8>) {
        let is_withheld = match self.withheld {
            Withheld::Nothing => false,
            Withheld::Plans => subject.kind != SubjectKind::Head,
            Withheld::Everything => true,
        };
        if is_withheld {
            let said = self.collector.collect(subject, document_type, body);
            return self.take(said);
        }
        let derived = Digest::of(&body);
        match self.seals.endorsed(subject) {
            Known::Endorsed(endorsed) if endorsed != derived => {
                let alarm = Alarm::OwnContradiction { subject: subject.clone(), endorsed, derived };
                self.outputs.push_back(Output::Alarm(alarm));
                let said = self.collector.collect(subject, document_type, body);
                return self.take(said);
            }
            Known::Endorsed(_) => {}
            Known::New => self.seal(Seal::Endorsed { subject: subject.clone(), digest: derived }),
            Known::Forgotten => {
                let said = self.collector.collect(subject, document_type, body);
                return self.take(said);
            }
        }
        if let Some((endorsement, said)) = self.collector.endorse(subject, document_type, body, &self.key) {
            self.outputs.push_back(Output::Endorse(endorsement));
            self.take(said);
        }
    }

    fn drop_removed_seals(&mut self) {
        let state = &self.state;
        let present: BTreeSet<&str> =
            state.genesis().present_targets().map(|(_, it)| it.id.as_str()).collect();
        self.seals.drop_removed(state.cycle().number(), |kind, name| match kind {
            SubjectKind::Plan => !present.contains(name),
            SubjectKind::Advice => !state.has_policy(name),
            SubjectKind::Head => false,
        });
    }

    fn seal(&mut self, seal: Seal) {
        self.seals.keep(seal.clone());
        self.outputs.push_back(Output::Seal(seal));
    }

    #[expect(clippy::disallowed_methods, reason = "the collector has verified each signature")]
    fn take(&mut self, said: Vec<Certification>) {
        for certification in said {
            match certification {
                Certification::Certified { subject, envelope } => match subject.kind {
                    SubjectKind::Plan => {
                        let mut envelope_json = envelope.to_json();
                        envelope_json.shrink_to_fit();
                        // A peer that comes back may endorse again what was logged long ago.
                        if let Ok(certified) = assume_verified::<Plan>(envelope)
                            && !self.state.is_logged(&certified.document().target, certified.document().seq)
                        {
                            self.await_logging(subject, envelope_json, &certified);
                            self.outputs.push_back(Output::PlanCertified(Box::new(certified)));
                        }
                    }
                    SubjectKind::Head => {
                        if let Ok(certified) = assume_verified(envelope) {
                            self.outputs.push_back(Output::HeadCertified(Box::new(certified)));
                        }
                    }
                    SubjectKind::Advice => {
                        if let Ok(certified) = assume_verified(envelope) {
                            let (policy, advice) = (subject.of, Box::new(certified));
                            self.outputs.push_back(Output::AdviceCertified { policy, advice });
                        }
                    }
                },
                Certification::Proven(evidence) => self.accuse(evidence),
                Certification::Contradicted { subject, by, theirs, ours } => {
                    self.counts.endorsements.add(by, ConductCounter::OtherEndorsements, 1);
                    self.outputs.push_back(Output::Alarm(Alarm::Disagreement { subject, by, theirs, ours }));
                }
            }
        }
    }
}

/// Encodes what the monitor may have missed by the sources that the policies in force name, because all replicas know those.
fn missed(unseen: &Unseen, genesis: &Genesis) -> Missed {
    let Unseen { anything, sources, others, unheard, unheard_others, selection: _ } = unseen;
    let (rules, known) = (genesis.rules, genesis.named_sources());
    let named_of = |sources: &BTreeSet<SourceId>| -> BTreeSet<SourceId> {
        sources.iter().filter(|source| known.contains(source)).cloned().collect()
    };
    let unheard_of = |sources: &BTreeSet<SourceId>, others: bool| {
        if sources.is_empty() && !others {
            Unheard::Nobody
        } else {
            Unheard::of(named_of(sources), &known, rules)
        }
    };
    if rules.partial_values_are_bounds() {
        // MERGE-14: the samples that did arrive count, however the others were lost.
        let unheard = if *anything {
            Unheard::Anybody
        } else {
            unheard_of(&(sources | unheard), *others || *unheard_others)
        };
        return Missed::of(MissedSources { unheard, ..MissedSources::default() });
    }
    if *anything {
        return Missed::Anything;
    }
    if !rules.reports_name_missed_sources() {
        return if sources.is_empty() && !others { Missed::Nothing } else { Missed::Anything };
    }
    let named = named_of(sources);
    let unnamed = (*others || named.len() < sources.len()).then(|| Digest::of_value(&known));
    Missed::of(MissedSources { named, unnamed, unheard: unheard_of(unheard, *unheard_others) })
}
