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
mod endorsing;
mod epoch_chain;
mod evidence;
mod folding;
pub mod health;
mod journal_mark;
mod output;
mod own_reports;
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

use conduct::LocalConductCounts;
use planning::PlanIdentity;
use reports::DoubleReportDetector;
use signing_records::SigningRecords;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};
use submissions::PlanSubmission;

use quorate_analyze::Analyzer;
use quorate_consensus::certify::{EndorsementCollector, EndorsementSubject};
use quorate_documents::{
    genesis::{Genesis, GenesisError},
    observation::{ClockReading, WindowSummary},
    root::{Operators, VerifiedRoot},
};
use quorate_knowledge::{
    evidence::{EvidenceKind, StatementSlot, VerifiedEvidence},
    fold::ReplicatedState,
    log::command::ControlCommand,
};
use quorate_types::{Committee, CycleNumber, Digest, ReplicaIndex, SecretKey, UnixMillis, WindowIndex};

pub use driver::{
    BlockingConditions, CycleDriver, DriverOutput, DriverStart, DueCheckpoint, FinalState, HeldCertificates,
    OutgoingBatch, PolledConditions,
};
pub use ending::{EpochEndProof, EpochEndProofError};
pub use epoch_chain::{EpochChain, EpochProgress, EpochRole};
pub use journal_mark::JournalPosition;
pub use output::{CycleAlarm, CycleOutput, CycleResult, FoldedBlock};
pub use quorate_analyze::{Contradiction, LearnedScaling, ScalingLimit};
pub use reporting::ReportSchedule;
pub use signing_records::SigningRecord;
pub use vetoes::{
    AutomaticPause, RecentVetoes, Veto, VetoedChange, automatic_pause, is_remedy, is_threshold_on_gauge,
    list_resumes, own_name, veto_of_rollback,
};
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
        // `former` holds the roots of the earlier epochs, oldest first.
        let former_committees = former.iter().map(|root| root.committee().clone()).collect();
        // `genesis` carries this epoch's rules, but roots refer to the digest of the original genesis.
        let original_genesis_digest =
            former.first().map_or_else(|| genesis.digest(), |root| root.root().genesis);
        let mut collector = EndorsementCollector::new(Arc::clone(&committee), me);
        collector.set_documents_per_cycle(genesis.policies.len());
        Ok(Self {
            analyzer: Analyzer::new(&genesis),
            undecided: BTreeSet::new(),
            state: ReplicatedState::new(genesis, Committee::clone(&committee), operators)?
                .with_history(original_genesis_digest, former_committees),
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
    pub fn restore_signing_record(&mut self, record: SigningRecord) {
        self.signing_records.insert(record);
    }

    /// Returns all signing records that must survive a restart, in the form that
    /// [`Self::restore_signing_record`] accepts.
    #[must_use]
    pub fn signing_records(&self) -> Vec<SigningRecord> {
        self.signing_records.records_to_persist()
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
            let signed = tick.sign(&self.committee.domain(reports::NO_CONSENSUS_PROTOCOL), &self.key);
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
}
