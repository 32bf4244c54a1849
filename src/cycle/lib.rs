//! The control cycle of one replica, which connects the pure stages of the design in order.
//!
//! The cycle folds committed commands into the replicated state, analyzes each window that becomes final, and
//! derives plans. It endorses (signs) what this replica derived. A quorum of matching endorsements forms a
//! certificate, which the cycle submits to consensus.
//!
//! Like consensus, it is sans-IO: methods take inputs and the current time, and [`Cycle::poll_output`]
//! returns the resulting actions in order. It implements no protocol itself and reads no clock.
//! [`CycleDriver`] calls those methods in the order that a replica needs.
//!
//! Invariants: a [`CycleOutput::Seal`] is durable before any later output leaves the replica, and no output
//! carries a plan's bytes to a peer before a quorum has endorsed them.

mod aliases;
pub mod blocked_policies;
mod conduct;
mod confirmations;
mod driver;
mod ending;
mod epoch_chain;
pub mod health;
mod journal_mark;
mod planning;
mod reporting;
mod reports;
mod scaling;
mod signing_records;
mod snapshot;
mod submissions;
#[cfg(test)]
mod tests;
mod vetoes;
mod visibility;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use quorate_analyze::Analyzer;
use quorate_consensus::{
    Block,
    certify::{
        CertificationEvent, Endorsement, EndorsementCollector, EndorsementError, EndorsementSubject,
        SubjectKind,
    },
};
use quorate_documents::{
    advice::Advice,
    certified::{Certified, assume_verified},
    finding::Finding,
    genesis::{Genesis, GenesisError},
    head::{HEAD_TYPE, Head},
    observation::{
        ClockReading, MissedSamples, MissedSources, ReportHeader, UnconfirmedSources, WindowSummary,
    },
    plan::Plan,
    root::{Operators, VerifiedRoot},
};
use quorate_knowledge::{
    evidence::{EvidenceKind, MAX_PROOFS_PER_KIND, StatementSlot, VerifiedEvidence, first_invalid_signature},
    fold::{ReplicatedState, ValueOrigin},
    log::{
        change::{FoldChange, MergedWindow},
        command::{ControlCommand, EncodedCommand, SharedBody},
    },
    operator_request::OperatorAction,
};
use quorate_monitor::UnseenSources;
use quorate_plan::PlanningReport;
use quorate_types::{
    Committee, ConductCounter, CycleNumber, Digest, Envelope, Evidence, ReplicaIndex, SecretKey, SourceId,
    UnixMillis, WindowIndex,
};

use conduct::LocalConductCounts;
pub use driver::{
    BlockingConditions, CycleDriver, DriverOutput, DriverStart, DueCheckpoint, FinalState, HeldCertificates,
    OutgoingBatch, PolledConditions,
};
pub use ending::{EpochEndProof, EpochEndProofError};
pub use epoch_chain::{EpochChain, EpochProgress, EpochRole};
pub use journal_mark::JournalPosition;
use planning::PlanIdentity;
pub use quorate_analyze::{Contradiction, LearnedScaling, ScalingLimit};
pub use reporting::ReportSchedule;
use reports::DoubleReportDetector;
pub use signing_records::SigningRecord;
use signing_records::{SigningRecords, SigningStatus};
use submissions::PlanSubmission;
pub use vetoes::{RecentVetoes, Veto, VetoedChange, is_remedy, is_threshold_on_gauge, veto_of_rollback};
pub use visibility::{TelemetryProblemTracker, UndecidedReason, straddles_threshold, undecided_reason};

/// The configuration that a replica needs to run the control cycle.
#[derive(Clone, Debug)]
pub struct CycleConfig {
    /// The cluster's initial configuration, with the rules version of this epoch.
    pub genesis: Genesis,
    pub committee: Arc<Committee>,
    pub operators: Operators,
    /// The roots of earlier epochs, oldest first.
    pub former: Vec<Arc<VerifiedRoot>>,
    /// This replica's index in the committee.
    pub me: ReplicaIndex,
    pub key: SecretKey,
}

/// An action or event for the driver of a [`Cycle`]. The driver must handle outputs in order.
#[derive(Clone, Debug)]
pub enum CycleOutput {
    /// Write this signing record to the journal. It must be durable before any later output leaves the
    /// replica.
    Seal(SigningRecord),
    /// Send this endorsement to every other replica.
    Endorse(Endorsement),
    Submit(EncodedCommand),
    /// A committed block was applied to the replicated state.
    Folded(FoldedBlock),
    /// A control cycle ran. Carries this replica's findings and plans.
    Decided(CycleResult),
    /// A quorum certified a plan. The plan is not logged yet.
    PlanCertified(Box<Certified<Plan>>),
    /// A quorum certified the plan that a policy in shadow mode would have issued. That plan is never
    /// applied.
    AdviceCertified {
        /// The name of the policy.
        policy: String,
        /// The certified shadow-mode plan.
        advice: Box<Certified<Advice>>,
    },
    /// A quorum certified a head.
    HeadCertified(Box<Certified<Head>>),
    /// An anomaly that should be reported to operators.
    Alarm(CycleAlarm),
}

impl CycleOutput {
    /// Returns the result of a control cycle, if this output is one.
    #[must_use]
    pub const fn as_result(&self) -> Option<&CycleResult> {
        if let Self::Decided(result) = self { Some(result) } else { None }
    }
}

/// The kinds of document that a replica still computes but refuses to sign (endorse).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithheldEndorsements {
    /// The replica endorses everything that it derives.
    Nothing,
    /// The replica signs no plans, including shadow-mode plans, because its database is too far behind. Its
    /// peers can still certify them.
    Plans,
    /// The replica endorses nothing, because it has no record of what it signed before.
    Everything,
}

/// A committed block and the changes that it made to the replicated state.
#[derive(Clone, Debug)]
pub struct FoldedBlock {
    pub block: Arc<Block>,
    /// The changes that the block's commands made, in command order. A window's findings come before its
    /// [`FoldChange::WindowClosed`].
    pub changes: Vec<FoldChange>,
    /// The evidence bundles of the control cycles that this block triggered. See [`CycleResult::bundle`].
    pub bundles: Vec<Arc<[u8]>>,
}

#[derive(Clone, Debug)]
pub struct CycleResult {
    pub cycle: CycleNumber,
    /// The window that the cycle analyzed.
    pub window: WindowIndex,
    pub findings: Vec<Finding>,
    /// The decision of each policy.
    pub report: PlanningReport,
    /// The plans that were derived, with the digests of their bodies.
    pub plans: Vec<(Digest, Plan)>,
    /// The encoded [`EvidenceBundle`](quorate_plan::EvidenceBundle) that the plans were derived from and
    /// refer to. After a veto, some of them may refer to a second one in [`FoldedBlock::bundles`].
    pub bundle: Option<Arc<[u8]>>,
}

/// An anomaly that does not stop the control loop but should be reported to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CycleAlarm {
    /// A peer endorsed a different document from the one that this replica derived.
    Disagreement {
        /// The kind, sequence number and name of the endorsed document.
        subject: EndorsementSubject,
        /// The peer that sent the endorsement.
        by: ReplicaIndex,
        /// The digest that the peer endorsed.
        theirs: Digest,
        /// The digest that this replica derived, or `None` if it derived no such document.
        ours: Option<Digest>,
    },
    /// This replica computed a document that differs from one that it signed earlier with the same kind,
    /// sequence number and name. It does not sign the new one.
    OwnContradiction {
        /// The kind, sequence number and name of the document that was endorsed earlier.
        subject: EndorsementSubject,
        /// The digest that this replica endorsed earlier.
        endorsed: Digest,
        /// The digest that this replica derived now.
        derived: Digest,
    },
}

/// The state machine that runs one replica's control cycle.
#[derive(Debug)]
pub struct Cycle {
    committee: Arc<Committee>,
    previous_root: Option<Arc<VerifiedRoot>>,
    me: ReplicaIndex,
    key: SecretKey,
    state: ReplicatedState,
    analyzer: Analyzer,
    /// The policies that the newest window left undecided. Only explanations read it, so no snapshot has it.
    undecided: BTreeSet<String>,
    collector: EndorsementCollector,
    signing_records: SigningRecords,
    reports: DoubleReportDetector,
    counts: LocalConductCounts,
    /// The evidence of misbehaviour that this replica has submitted to consensus, and that the replicated
    /// state would still accept.
    submitted_evidence: BTreeMap<(ReplicaIndex, EvidenceKind), BTreeMap<StatementSlot, VerifiedEvidence>>,
    /// Certified plans that are not logged yet.
    submissions: BTreeMap<EndorsementSubject, PlanSubmission>,
    /// The plans that the newest control cycle derived.
    newest_plans: BTreeSet<PlanIdentity>,
    /// The vetoes of the newest block that ran a control cycle. Only explanations read them.
    vetoes: Vec<VetoedChange>,
    /// The number of repeated plans that this replica signs per cycle while it is overloaded (rule DRIVER-6).
    repeat_limit: Option<u64>,
    /// The cycle number of the most recently certified plan, and the time of its certification.
    last_certified: (CycleNumber, UnixMillis),
    /// The latest local time that the caller passed in. Used only to stagger the replicas' submissions of
    /// certified plans.
    clock: UnixMillis,
    /// The latest timestamp that this replica has signed and submitted since it started.
    last_signed_time: UnixMillis,
    /// The number of the newest waiting request that this replica has confirmed, and the time at which it did.
    last_confirmation: (u64, UnixMillis),
    /// The kinds of document that this replica computes but currently does not sign.
    withheld: WithheldEndorsements,
    purpose: Purpose,
    outputs: VecDeque<CycleOutput>,
}

/// What a cycle's outputs are used for. No decision depends on it.
#[derive(Debug)]
enum Purpose {
    Replica,
    /// Filling a database, which needs no certificates.
    Storing,
    /// A backtest by a committee of one. It holds the summaries of its uncommitted reports, by the digests of the
    /// bodies that stand for them.
    Backtest(BTreeMap<Digest, Arc<WindowSummary>>),
}

impl Cycle {
    /// Creates a control cycle that has not applied any command yet.
    pub fn new(config: CycleConfig) -> Result<Self, GenesisError> {
        let CycleConfig { genesis, committee, operators, former, me, key } = config;
        let committees = former.iter().map(|root| root.committee().clone()).collect();
        // `genesis` carries this epoch's rules, but roots refer to the digest of the original genesis.
        let bootstrap = former.first().map_or_else(|| genesis.digest(), |root| root.root().genesis);
        let mut collector = EndorsementCollector::new(Arc::clone(&committee), me);
        collector.set_documents_per_cycle(genesis.policies.len());
        Ok(Self {
            analyzer: Analyzer::new(&genesis),
            undecided: BTreeSet::new(),
            state: ReplicatedState::new(genesis, Committee::clone(&committee), operators)?
                .with_history(bootstrap, committees),
            previous_root: former.last().cloned(),
            collector,
            signing_records: SigningRecords::default(),
            reports: DoubleReportDetector::default(),
            counts: LocalConductCounts::default(),
            submitted_evidence: BTreeMap::new(),
            submissions: BTreeMap::new(),
            newest_plans: BTreeSet::new(),
            vetoes: Vec::new(),
            repeat_limit: None,
            last_certified: (CycleNumber::ZERO, UnixMillis::ZERO),
            clock: UnixMillis::ZERO,
            last_signed_time: UnixMillis::ZERO,
            last_confirmation: (0, UnixMillis::ZERO),
            withheld: WithheldEndorsements::Nothing,
            purpose: Purpose::Replica,
            outputs: VecDeque::new(),
            committee,
            me,
            key,
        })
    }

    /// Skips the work that only peers, agents and Postgres need: heads, and the encoding of reports. The cycle must be
    /// the only member of its committee, and its snapshots cannot be restored.
    #[doc(hidden)]
    pub fn use_for_backtest(&mut self) {
        self.purpose = Purpose::Backtest(BTreeMap::new());
        self.state.fold_for_decisions_only();
    }

    /// Stops signing documents and collecting signatures for them.
    #[doc(hidden)]
    pub fn use_for_storing(&mut self) {
        self.purpose = Purpose::Storing;
    }

    /// Restores a signing record from the journal after a restart. Restore all records before committing the
    /// first block, so that the replica never signs anything that conflicts with an earlier signature.
    pub fn restore_signing_record(&mut self, seal: SigningRecord) {
        self.signing_records.insert(seal);
    }

    /// Returns all signing records that must survive a restart, in the form that
    /// [`Self::restore_signing_record`] accepts.
    #[must_use]
    pub fn signing_records(&self) -> Vec<SigningRecord> {
        self.signing_records.records_to_persist()
    }

    /// Applies a committed block to the replicated state. Blocks must be passed in height order, each exactly
    /// once. Blocks after the epoch's last block are ignored (rule CONS-E2).
    pub fn commit(&mut self, block: &Arc<Block>) {
        if self.state.next_root().is_some() {
            return;
        }
        let mut folded = FoldedBlock { block: Arc::clone(block), changes: Vec::new(), bundles: Vec::new() };
        let first_new_output = self.outputs.len();
        let mut bodies = BTreeMap::new();
        for command in block.payload().commands() {
            let body = bodies
                .entry(command.body_digest())
                .or_insert_with(|| SharedBody::with_digest(command.body(), command.body_digest()));
            if let Purpose::Backtest(summaries) = &mut self.purpose
                && let Some(summary) = summaries.remove(&body.digest())
            {
                body.cache_summary(&summary);
            }
            self.apply_command(command.head(), body, &mut folded);
        }
        for head in self.state.end_block() {
            self.process_change(&head, Vec::new(), &mut folded.changes);
            folded.changes.push(head);
        }
        if folded.changes.iter().any(|change| matches!(change, FoldChange::PlanLogged(_))) {
            self.drop_logged_submissions();
        }
        // Emit the state changes before the decisions that are based on them.
        self.outputs.insert(first_new_output, CycleOutput::Folded(folded));
    }

    /// Handles an endorsement from a peer.
    ///
    /// # Errors
    /// Returns [`EndorsementError`] if the endorsement is not the peer's own, or refers to an unknown target
    /// or shard. The state is then unchanged.
    pub fn receive_endorsement(
        &mut self,
        from: ReplicaIndex,
        endorsement: Endorsement,
    ) -> Result<(), EndorsementError> {
        let EndorsementSubject { kind, of, .. } = &endorsement.subject;
        let is_known = match kind {
            SubjectKind::Plan => self.state.has_target(of),
            SubjectKind::Head => self.state.has_shard(of),
            SubjectKind::Advice => self.state.has_policy(of),
        };
        if !is_known {
            // Policies and targets change, and a peer may be ahead or behind.
            let may_have_changed =
                *kind == SubjectKind::Advice || self.state.genesis().rules.reconfigures_within_an_epoch();
            return if may_have_changed { Ok(()) } else { Err(EndorsementError::UnknownSubject(from)) };
        }
        let output = self.collector.receive(from, endorsement)?;
        self.handle_certifications(output);
        Ok(())
    }

    /// Signs and submits this replica's report for a window. Does nothing if the window was already reported,
    /// even if the summary differs.
    pub fn report_window(
        &mut self,
        window: WindowIndex,
        summary: WindowSummary,
        unseen: &UnseenSources,
        now: UnixMillis,
    ) {
        self.clock = self.clock.max(now);
        if self.signing_records.newest_reported_window().is_some_and(|newest| window <= newest) {
            return;
        }
        let body = self.encode_summary(window, summary);
        let missed = encode_missed_samples(unseen, self.state.genesis());
        let header = ReportHeader {
            replica: self.me,
            window,
            selection: unseen.selection,
            missed,
            signed_at: now,
            body: Digest::of(&body),
        };
        self.submit_report(header, body);
    }

    fn encode_summary(&mut self, window: WindowIndex, summary: WindowSummary) -> Vec<u8> {
        let Purpose::Backtest(summaries) = &mut self.purpose else {
            return borsh::to_vec(&summary).expect("writing to memory does not fail");
        };
        // A backtest skips the encoding, so the body only has to identify the summary.
        let body = window.index().to_le_bytes().to_vec();
        summaries.insert(Digest::of(&body), Arc::new(summary));
        body
    }

    /// Signs this replica's last report from the previous epoch again for this epoch, and submits it (rule
    /// FOLD-N2).
    pub fn resubmit_report_in_new_epoch(&mut self, before: &SigningRecord, now: UnixMillis) {
        let SigningRecord::Report { window, head, body } = before else { return };
        let has_reported = self.signing_records.newest_reported_window().is_some();
        let is_closed = self.state.newest_closed_window().is_some_and(|closed| closed >= *window);
        if has_reported || is_closed {
            return;
        }
        if let Ok(ControlCommand::Report { report, .. }) =
            ControlCommand::decode(head, &SharedBody::new(body))
        {
            self.submit_report(
                ReportHeader { replica: self.me, signed_at: now, ..report.header },
                body.clone(),
            );
        }
    }

    fn submit_report(&mut self, header: ReportHeader, body: Vec<u8>) {
        let ReportHeader { window, signed_at, .. } = header;
        let report = header.sign(&self.committee.domain(0), &self.key);
        let command = EncodedCommand::from_report(report, body);
        self.record_signature(SigningRecord::Report {
            window,
            head: command.head.clone(),
            body: command.body.clone(),
        });
        self.outputs.push_back(CycleOutput::Submit(command));
        self.last_signed_time = self.last_signed_time.max(signed_at);
    }

    /// Submits this replica's newest signed report to consensus again, with its original bytes. Also
    /// resubmits evidence of misbehaviour that the replica found in committed commands, unless that evidence
    /// is already logged. Call this after a restart, when it is unknown whether any peer received them.
    pub fn resubmit_after_restart(&mut self) {
        self.outputs.extend(self.signing_records.newest_report_command().map(CycleOutput::Submit));
        for evidence in self.submitted_evidence.values().flat_map(BTreeMap::values) {
            if self.state.check_evidence_admissible(&evidence.offence()).is_ok() {
                let command = self.evidence_command(evidence);
                self.outputs.push_back(CycleOutput::Submit(command));
            }
        }
    }

    /// Runs the periodic work that is due at local time `now`. It submits this replica's signed clock reading
    /// if the cluster's agreed time cannot advance without one, and confirms waiting requests. It also submits
    /// certified plans to consensus; replicas take turns at this, to avoid duplicates.
    pub fn run_periodic_work(&mut self, now: UnixMillis) {
        if self.state.should_submit_clock_reading(self.me, self.last_signed_time, now) {
            self.last_signed_time = now;
            let tick = ClockReading { replica: self.me, signed_at: now };
            let signed = tick.sign(&self.committee.domain(0), &self.key);
            self.outputs.push_back(CycleOutput::Submit(ControlCommand::Tick(signed).encode()));
        }
        self.confirm_waiting_requests(now);
        self.run_periodic_work_without_signing(now);
    }

    /// Runs the periodic work like [`Self::run_periodic_work`], but signs nothing. Use it when the replica's
    /// clock is skewed or its journal was lost.
    pub fn run_periodic_work_without_signing(&mut self, now: UnixMillis) {
        self.clock = self.clock.max(now);
        self.submit_due_certificates();
    }

    /// Sets which kinds of document this replica refuses to sign. The replica still computes those documents
    /// and collects its peers' signatures on them.
    pub const fn set_withheld_endorsements(&mut self, withheld: WithheldEndorsements) {
        self.withheld = withheld;
    }

    /// Submits evidence of misbehaviour to consensus, unless it proves nothing new.
    pub fn submit_evidence(&mut self, evidence: Evidence) {
        let Ok(verified) = self.state.verify_evidence(evidence) else { return };
        let accused = self.submitted_evidence.entry((verified.offender(), verified.kind())).or_default();
        if accused.len() < MAX_PROOFS_PER_KIND && !accused.contains_key(verified.slot()) {
            accused.insert(verified.slot().clone(), verified.clone());
            self.outputs.push_back(CycleOutput::Submit(self.evidence_command(&verified)));
        }
    }

    /// Builds the command that submits evidence to consensus (rule FOLD-V5).
    fn evidence_command(&self, verified: &VerifiedEvidence) -> EncodedCommand {
        let evidence = verified.evidence().clone();
        if self.state.genesis().rules.evidence_names_the_false_signature()
            && let Some(index) = first_invalid_signature(&evidence, &self.committee)
        {
            return ControlCommand::EvidenceAt { evidence, place: index }.encode();
        }
        ControlCommand::Evidence(evidence).encode()
    }

    /// Returns this replica's newest endorsements, to be resent to a peer that reconnects.
    #[must_use]
    pub fn endorsements(&self) -> Vec<Endorsement> {
        self.collector.own_recent_endorsements()
    }

    /// Returns the largest number of endorsements stored for any one peer. See
    /// [`EndorsementCollector::max_stored_per_peer`].
    #[must_use]
    pub fn max_endorsements_per_peer(&self) -> usize {
        self.collector.max_stored_per_peer()
    }

    /// Returns the next output in order, or `None` if there is none.
    pub fn poll_output(&mut self) -> Option<CycleOutput> {
        if self.outputs.is_empty() {
            // Release the queue's memory after a window with thousands of plans.
            self.outputs.shrink_to(64);
        }
        self.outputs.pop_front()
    }

    #[must_use]
    pub const fn state(&self) -> &ReplicatedState {
        &self.state
    }

    /// Returns the policies whose anomaly detectors cannot produce findings yet. Each item is the policy's
    /// name, a machine-readable reason and a description.
    pub fn unready_detectors(&self) -> impl Iterator<Item = (&str, &'static str, String)> {
        self.analyzer.unready_detectors().map(|(policy, why)| (policy, why.name(), why.to_string()))
    }

    /// See [`Analyzer::pending_symptom`].
    #[must_use]
    pub fn pending_symptom(&self, index: usize) -> Option<(UnixMillis, quorate_types::Millis)> {
        self.analyzer.pending_symptom(index)
    }

    /// Returns whether a policy has no finding in the newest window, but may have its symptom.
    #[doc(hidden)]
    #[must_use]
    pub fn is_undecided(&self, policy: &str) -> bool {
        self.undecided.contains(policy)
    }

    /// See [`Analyzer::symptom_start`].
    #[must_use]
    pub fn symptom_start(&self, index: usize) -> Option<UnixMillis> {
        self.analyzer.symptom_start(index)
    }

    /// See [`Analyzer::policies_with_symptom`].
    pub fn policies_with_symptom(&self) -> impl Iterator<Item = &str> {
        self.analyzer.policies_with_symptom()
    }

    /// Returns the newest window that this replica has reported, including before a restart.
    #[must_use]
    pub const fn newest_reported_window(&self) -> Option<WindowIndex> {
        self.signing_records.newest_reported_window()
    }

    fn apply_command(&mut self, head: &[u8], body: &SharedBody<'_>, folded: &mut FoldedBlock) {
        let applied = self.state.apply_in_block(head, body);
        let closed = self.state.newest_closed_window();
        if let Some(evidence) = self.reports.inspect_command(head, &applied.changes, closed, &self.committee)
        {
            self.submit_evidence(evidence);
        }
        let newest = applied.newest_closed_window().map(MergedWindow::without_series);
        // The first control cycle of a block discards the vetoes of the previous block.
        let is_first_cycle = newest.is_some()
            && !folded.changes.iter().any(|change| matches!(change, FoldChange::WindowClosed(_)));
        if is_first_cycle {
            self.vetoes.clear();
        }
        let mut findings = Vec::new();
        for change in applied.changes {
            findings = self.process_change(&change, findings, &mut folded.changes);
            folded.changes.push(change);
        }
        if let Some(closed) = newest {
            self.derive_and_endorse_plans(&closed, findings, folded);
        }
    }

    /// Processes one change of the replicated state. It analyzes a window that closed or a range of skipped
    /// windows, or signs a new head. Returns the findings of the newest window.
    fn process_change(
        &mut self,
        change: &FoldChange,
        mut findings: Vec<Finding>,
        changes: &mut Vec<FoldChange>,
    ) -> Vec<Finding> {
        match change {
            FoldChange::WindowClosed(closed) => self.analyze_window(closed, changes),
            FoldChange::Gap { last, cycle, .. } => {
                let now = self.state.now().unwrap_or_default();
                let finding = self.analyzer.skip_unreported_windows(*last, now);
                changes.push(FoldChange::Found { cycle: *cycle, finding });
                findings
            }
            FoldChange::HeadDerived(head) => {
                let subject = EndorsementSubject {
                    number: head.number.number(),
                    kind: SubjectKind::Head,
                    of: head.shard.to_string(),
                };
                self.endorse(&subject, HEAD_TYPE, head.to_bytes());
                findings
            }
            FoldChange::PoliciesChanged(change) => {
                self.analyzer.change_policies(&change.ran, self.state.genesis());
                self.collector.set_documents_per_cycle(self.state.genesis().policies.len());
                self.drop_obsolete_signing_records();
                findings
            }
            FoldChange::EvidenceLogged(_) => {
                for accused in self.submitted_evidence.values_mut() {
                    accused.retain(|_, evidence| {
                        self.state.check_evidence_admissible(&evidence.offence()).is_ok()
                    });
                }
                findings
            }
            FoldChange::Found { finding, .. } => {
                findings.push(finding.clone());
                findings
            }
            FoldChange::OperatorRequestLogged { request, .. } => {
                if let OperatorAction::Relearn { targets } = &request.request().request {
                    self.analyzer.relearn(targets);
                }
                findings
            }
            FoldChange::TimeMoved(_)
            | FoldChange::PlanLogged(_)
            | FoldChange::PlanRefused { .. }
            | FoldChange::ReceiptLogged { .. }
            | FoldChange::ReceiptRefused { .. }
            | FoldChange::ReportRefused { .. }
            | FoldChange::EffectSettled { .. }
            | FoldChange::AdviceScored { .. }
            | FoldChange::OperatorRequestRefused { .. }
            | FoldChange::EvidenceRefused { .. }
            | FoldChange::Conduct(_)
            | FoldChange::EpochEnded(_)
            | FoldChange::RootRefused(_)
            | FoldChange::Target { .. }
            | FoldChange::Malformed => findings,
        }
    }

    /// Evaluates the policies on a closed window, appends the results to `changes`, and returns the findings.
    fn analyze_window(&mut self, closed: &MergedWindow, changes: &mut Vec<FoldChange>) -> Vec<Finding> {
        let now = self.state.now().unwrap_or(closed.closed_at);
        let state = &self.state;
        let target_state = |id: &_| {
            let index = state.genesis().target_index(id)?;
            state.target(index).map(|target| target.state)
        };
        let expects_values = |index| state.value_origin(index) != ValueOrigin::Events;
        let (found, undecided) = self.analyzer.evaluate_window(closed, now, &target_state, &expects_values);
        self.undecided = undecided;
        self.record_gains(changes);
        let cycle = closed.cycle;
        changes.extend(found.iter().cloned().map(|finding| FoldChange::Found { cycle, finding }));
        found
    }

    /// Signs a document and collects signatures for it. If this replica may not sign it, it collects only those of
    /// its peers.
    fn endorse(&mut self, subject: &EndorsementSubject, document_type: &str, body: Vec<u8>) {
        if matches!(self.purpose, Purpose::Storing) {
            return;
        }
        let is_withheld = match self.withheld {
            WithheldEndorsements::Nothing => false,
            WithheldEndorsements::Plans => subject.kind != SubjectKind::Head,
            WithheldEndorsements::Everything => true,
        };
        if is_withheld {
            return self.collect_without_signing(subject, document_type, body);
        }
        let derived = Digest::of(&body);
        match self.signing_records.signing_status(subject) {
            SigningStatus::Endorsed(endorsed) if endorsed != derived => {
                let alarm = CycleAlarm::OwnContradiction { subject: subject.clone(), endorsed, derived };
                self.outputs.push_back(CycleOutput::Alarm(alarm));
                return self.collect_without_signing(subject, document_type, body);
            }
            SigningStatus::Endorsed(_) => {}
            SigningStatus::New => {
                self.record_signature(SigningRecord::Endorsed { subject: subject.clone(), digest: derived });
            }
            // This replica may have signed a different document with this subject.
            SigningStatus::Forgotten => return self.collect_without_signing(subject, document_type, body),
        }
        if let Some((endorsement, output)) = self.collector.endorse(subject, document_type, body, &self.key) {
            self.outputs.push_back(CycleOutput::Endorse(endorsement));
            self.handle_certifications(output);
        }
    }

    fn collect_without_signing(&mut self, subject: &EndorsementSubject, document_type: &str, body: Vec<u8>) {
        let output = self.collector.start_collecting(subject, document_type, body);
        self.handle_certifications(output);
    }

    fn drop_obsolete_signing_records(&mut self) {
        let state = &self.state;
        let present: BTreeSet<&str> =
            state.genesis().present_targets().map(|(_, target)| target.id.as_str()).collect();
        self.signing_records.prune_removed_subjects(state.cycle().number(), |kind, name| match kind {
            SubjectKind::Plan => !present.contains(name),
            SubjectKind::Advice => !state.has_policy(name),
            SubjectKind::Head => false,
        });
    }

    fn record_signature(&mut self, seal: SigningRecord) {
        self.signing_records.insert(seal.clone());
        self.outputs.push_back(CycleOutput::Seal(seal));
    }

    fn handle_certifications(&mut self, output: Vec<CertificationEvent>) {
        for certification in output {
            match certification {
                CertificationEvent::Certified { subject, envelope } => {
                    self.handle_certificate(subject, envelope);
                }
                CertificationEvent::Proven(evidence) => self.submit_evidence(evidence),
                CertificationEvent::Contradicted { subject, by, theirs, ours } => {
                    self.counts.endorsements.add(by, ConductCounter::OtherEndorsements, 1);
                    self.outputs.push_back(CycleOutput::Alarm(CycleAlarm::Disagreement {
                        subject,
                        by,
                        theirs,
                        ours,
                    }));
                }
            }
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the collector has verified each signature")]
    fn handle_certificate(&mut self, subject: EndorsementSubject, envelope: Envelope) {
        match subject.kind {
            SubjectKind::Plan => {
                let mut envelope_json = envelope.to_json();
                envelope_json.shrink_to_fit();
                let Ok(certified) = assume_verified::<Plan>(envelope) else { return };
                let plan = certified.document();
                // A peer that reconnects may resend its endorsement of a plan that was logged long ago.
                if !self.state.is_plan_logged(&plan.target, plan.seq) {
                    self.schedule_submission(subject, envelope_json, &certified);
                    self.outputs.push_back(CycleOutput::PlanCertified(Box::new(certified)));
                }
            }
            SubjectKind::Head => {
                if let Ok(certified) = assume_verified(envelope) {
                    self.outputs.push_back(CycleOutput::HeadCertified(Box::new(certified)));
                }
            }
            SubjectKind::Advice => {
                if let Ok(certified) = assume_verified(envelope) {
                    let advice = Box::new(certified);
                    self.outputs.push_back(CycleOutput::AdviceCertified { policy: subject.of, advice });
                }
            }
        }
    }
}

/// Converts the list of sources whose samples this replica may have missed to the compact form that a report
/// carries. That form lists only sources that the current policies and targets name, because every replica
/// has the same list of those.
fn encode_missed_samples(unseen: &UnseenSources, genesis: &Genesis) -> MissedSamples {
    let UnseenSources { anything, sources, others, unheard, unheard_others, selection: _ } = unseen;
    let rules = genesis.rules;
    let known = genesis.named_sources();
    let only_named = |sources: &BTreeSet<SourceId>| -> BTreeSet<SourceId> {
        sources.iter().filter(|source| known.contains(source)).cloned().collect()
    };
    let to_unconfirmed = |sources: &BTreeSet<SourceId>, others: bool| {
        if sources.is_empty() && !others {
            UnconfirmedSources::Nobody
        } else {
            UnconfirmedSources::from_sources(only_named(sources), &known, rules)
        }
    };
    if rules.partial_values_are_bounds() {
        // MERGE-14: the samples that did arrive count, regardless of how the others were lost.
        let unheard = if *anything {
            UnconfirmedSources::Anybody
        } else {
            to_unconfirmed(&(sources | unheard), *others || *unheard_others)
        };
        return MissedSamples::from_sources(MissedSources { unheard, ..MissedSources::default() });
    }
    if *anything {
        return MissedSamples::Anything;
    }
    if !rules.reports_name_missed_sources() {
        return if sources.is_empty() && !others { MissedSamples::Nothing } else { MissedSamples::Anything };
    }
    let named = only_named(sources);
    let misses_unnamed_sources = *others || named.len() < sources.len();
    let unnamed = misses_unnamed_sources.then(|| Digest::of_value(&known));
    MissedSamples::from_sources(MissedSources {
        named,
        unnamed,
        unheard: to_unconfirmed(unheard, *unheard_others),
    })
}
