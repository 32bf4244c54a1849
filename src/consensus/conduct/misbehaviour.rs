//! Detects provable misbehaviour. Keeps the most recent signed consensus statements, and produces evidence
//! when two statements from one replica conflict or when a signed proposal contains an invalid certificate.
//!
//! The recipient of the evidence verifies it independently. Invariants:
//!
//! - Evidence contains only bytes that the offender signed (CONS-Y3), so a replica cannot be framed with
//!   bytes that others attach.
//! - An honest replica signs at most one statement of each kind per view (HS-V1, HS-B3, HS-P3) and
//!   retransmits the stored bytes (HS-R1), so identical statements are never evidence.
//! - The number of stored statements and the amount of evidence per offender are bounded.

use borsh::BorshSerialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use crate::{
    checkpoints::checkpoint::{CheckpointVote, checkpoint_statement},
    message::{Proposal, Timeout},
    voting::{
        certificate::{QuorumCertificate, TimeoutCertificate, check_signature},
        slot::Slot,
        vote::Vote,
    },
};
use quorate_types::{
    Committee, Evidence, MAX_CERTIFICATES_BYTES, Millis, ReplicaIndex, Signature, SignedStatement,
    StatementKind, View, statement_bytes,
};

/// The number of past views for which signed statements are kept. In PBFT, it is also the number of heights
/// kept on either side of the newest decided height. Conflicting statements arrive with the certificates of
/// the next views, within a few round trips.
const RETAINED_SLOTS: u64 = 8;

/// The maximum number of offences reported per replica and kind. The first report already proves the
/// misbehaviour.
pub(crate) const MAX_REPORTED_OFFENCES: usize = 4;

/// The interval after which the limit on reported offences resets (rule CONS-Y4).
const REPORT_LIMIT_RESET_INTERVAL: Millis = Millis::from_secs(60);

/// A kind of provable misbehaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ConsensusOffence {
    /// Two different statements of this kind for one slot.
    Contradiction(StatementKind),
    InvalidCertificate,
}

/// A replica's signed statement about a slot. An honest replica signs at most one of each kind per slot.
#[derive(Clone, Debug)]
pub(crate) struct SlotStatement {
    kind: StatementKind,
    slot: Slot,
    signer: ReplicaIndex,
    body: Vec<u8>,
    signature: Signature,
}

/// Whether a statement's signature has already been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignatureVerified {
    /// The signature is valid.
    Yes,
    /// The signature is only verified if the statement would become evidence.
    No,
}

impl SlotStatement {
    pub(crate) fn new(
        kind: StatementKind,
        slot: Slot,
        signer: ReplicaIndex,
        body: &impl BorshSerialize,
        signature: Signature,
    ) -> Self {
        let body = borsh::to_vec(body).expect("writing to memory does not fail");
        Self { kind, slot, signer, body, signature }
    }

    /// Creates a statement from a vote of the given kind.
    pub(crate) fn from_vote(kind: StatementKind, vote: &Vote) -> Self {
        let Vote { view, height, block, voter, signature } = vote;
        Self::new(kind, Slot::for_statement(kind, *view, *height), *voter, &(view, height, block), *signature)
    }

    pub(crate) fn from_proposal(proposal: &Proposal) -> Self {
        let block = &proposal.block;
        let signed = (block.view(), block.id(), proposal.certificates_digest());
        let slot = Slot::for_view(block.view());
        Self::new(StatementKind::Proposal, slot, block.proposer(), &signed, proposal.signature)
    }

    pub(crate) fn from_timeout(timeout: &Timeout) -> Self {
        let Timeout { view, high_qc, sender, signature, .. } = timeout;
        Self::new(StatementKind::Timeout, Slot::for_view(*view), *sender, &(view, high_qc.view), *signature)
    }

    /// Returns a statement of the given kind for each vote in a quorum certificate.
    pub(crate) fn from_quorum_certificate(
        kind: StatementKind,
        qc: &QuorumCertificate,
    ) -> impl Iterator<Item = Self> {
        let slot = Slot::for_statement(kind, qc.view, qc.height);
        qc.signatures.iter().map(move |(signer, signature)| {
            Self::new(kind, slot, *signer, &(qc.view, qc.height, qc.block), *signature)
        })
    }

    /// Returns a statement for each timeout in a timeout certificate.
    pub(crate) fn from_timeout_certificate(tc: &TimeoutCertificate) -> impl Iterator<Item = Self> {
        tc.timeouts.iter().map(|timeout| {
            let signed = (tc.view, timeout.high_qc_view);
            Self::new(
                StatementKind::Timeout,
                Slot::for_view(tc.view),
                timeout.signer,
                &signed,
                timeout.signature,
            )
        })
    }

    fn to_signed_statement(&self, committee: &Committee) -> SignedStatement {
        let bytes = statement_bytes(self.kind, &committee.consensus_domain(), &self.body);
        SignedStatement { bytes, signature: self.signature }
    }
}

/// Stores the statements that replicas have recently signed, and detects conflicts between them.
#[derive(Clone)]
pub(crate) struct EquivocationDetector {
    committee: Arc<Committee>,
    /// The first statement received for each slot, replica and kind.
    statements: BTreeMap<Slot, BTreeMap<(ReplicaIndex, StatementKind), SlotStatement>>,
    /// The slots for which each offence of each replica has been reported.
    reported: BTreeMap<(ReplicaIndex, ConsensusOffence), BTreeSet<Slot>>,
    /// When the record of reported offences is cleared.
    reset_at: Option<Millis>,
}

/// Omits the stored statements, because they do not affect what a replica signs or commits.
impl fmt::Debug for EquivocationDetector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EquivocationDetector").finish_non_exhaustive()
    }
}

impl EquivocationDetector {
    pub(crate) const fn new(committee: Arc<Committee>) -> Self {
        Self { committee, statements: BTreeMap::new(), reported: BTreeMap::new(), reset_at: None }
    }

    /// Resets the limit on reported offences once a minute.
    pub(crate) fn reset_report_limit_if_due(&mut self, now: Millis) {
        if self.reset_at.take_if(|reset_at| *reset_at <= now).is_some() {
            self.reported.clear();
        } else if !self.reported.is_empty() {
            self.reset_at.get_or_insert(now.plus(REPORT_LIMIT_RESET_INTERVAL));
        }
    }

    /// Returns the number of stored statements. Only a few recent slots are stored, each with at most three
    /// statements per replica.
    pub(crate) fn len(&self) -> usize {
        self.statements.values().map(BTreeMap::len).sum()
    }

    /// Drops the statements for slots that are far from `current`.
    pub(crate) fn prune_distant_slots(&mut self, current: Slot) {
        self.statements.retain(|slot, _| is_in_retained_range(*slot, current));
    }

    /// Records a signed statement, and returns evidence if its signer made a different one of the same kind
    /// in the same slot (a view, and in PBFT a height). `current` is this replica's slot. A statement whose
    /// signature the caller has not `checked` is compared, but never stored. There is no evidence for a slot
    /// far from `current`, for an offence that was already reported, or beyond the limit on reports.
    pub(crate) fn record_statement(
        &mut self,
        current: Slot,
        statement: SlotStatement,
        checked: SignatureVerified,
    ) -> Option<Evidence> {
        // Only slots near the current one are tracked, which bounds memory.
        if !is_in_retained_range(statement.slot, current) {
            return None;
        }
        let signer = statement.signer;
        let slot = statement.slot;
        let key = (signer, statement.kind);
        let Some(known) = self.statements.get(&slot).and_then(|received| received.get(&key)) else {
            if checked == SignatureVerified::Yes {
                self.statements.entry(slot).or_default().insert(key, statement);
            }
            return None;
        };
        let offence = ConsensusOffence::Contradiction(statement.kind);
        // An identical statement is only a retransmission.
        if known.body == statement.body || self.is_report_suppressed(signer, offence, slot) {
            return None;
        }
        let first = known.to_signed_statement(&self.committee);
        let second = statement.to_signed_statement(&self.committee);
        // Evidence needs a valid signature, so do the check that the caller skipped.
        if checked == SignatureVerified::No
            && check_signature(&self.committee, signer, &second.bytes, &second.signature).is_err()
        {
            return None;
        }
        self.reported.entry((signer, offence)).or_default().insert(slot);
        Some(Evidence::from_contradiction(signer, first, second))
    }

    /// Returns evidence for a validly signed proposal whose certificates are invalid or do not entitle the
    /// signer to propose. Returns `None` if the offence was already reported, the limit on reports is
    /// reached, or the certificates are too large.
    pub(crate) fn invalid_certificate_evidence(&mut self, proposal: &Proposal) -> Option<Evidence> {
        let statement = SlotStatement::from_proposal(proposal);
        let offender = statement.signer;
        let slot = statement.slot;
        if self.is_report_suppressed(offender, ConsensusOffence::InvalidCertificate, slot) {
            return None;
        }
        let certificates = proposal.certificates_bytes();
        if certificates.len() > MAX_CERTIFICATES_BYTES {
            // This is too large for evidence. Do not mark it as reported, so that it cannot block offences
            // that can be reported.
            return None;
        }
        self.reported.entry((offender, ConsensusOffence::InvalidCertificate)).or_default().insert(slot);
        let proposal = statement.to_signed_statement(&self.committee);
        Some(Evidence::InvalidCertificate { offender, proposal, certificates })
    }

    /// Returns evidence for two conflicting, verified checkpoint votes from one replica for the same height.
    /// Returns `None` if the offence was already reported, or the limit on reports is reached.
    pub(crate) fn conflicting_checkpoint_evidence(
        &mut self,
        first: &CheckpointVote,
        second: &CheckpointVote,
    ) -> Option<Evidence> {
        let offence = ConsensusOffence::Contradiction(StatementKind::Checkpoint);
        // A replica signs one checkpoint vote per height, so the height alone identifies the offence.
        let slot = Slot { view: View::ZERO, height: first.checkpoint.height };
        if self.is_report_suppressed(first.voter, offence, slot) {
            return None;
        }
        self.reported.entry((first.voter, offence)).or_default().insert(slot);
        let [first_statement, second_statement] = [first, second].map(|vote| SignedStatement {
            bytes: checkpoint_statement(&self.committee, &vote.checkpoint),
            signature: vote.signature,
        });
        Some(Evidence::from_contradiction(first.voter, first_statement, second_statement))
    }

    fn is_report_suppressed(&self, offender: ReplicaIndex, offence: ConsensusOffence, about: Slot) -> bool {
        let reported = self.reported.get(&(offender, offence));
        reported.is_some_and(|reported| reported.len() >= MAX_REPORTED_OFFENCES || reported.contains(&about))
    }
}

/// Returns whether `slot` is close enough to `current` for its statements to be kept. A statement about a
/// whole view has height 0, so only its view is compared.
fn is_in_retained_range(slot: Slot, current: Slot) -> bool {
    let view = slot.view.number();
    let height = slot.height.number();
    slot.view <= current.view.next()
        && current.view.number() <= view.saturating_add(RETAINED_SLOTS)
        && (height == 0 || height.abs_diff(current.height.number()) <= RETAINED_SLOTS)
}
