//! Verifies evidence: signed bytes that prove that a replica broke the protocol.
//!
//! The checks use only the signed bytes and share no code with the signer, so the fold, the CLI and any third
//! party with the root reach the same verdict. This module applies no penalties. Invariant: no combination of
//! statements signed by an honest replica with an intact journal yields a [`VerifiedEvidence`].
//!
//! An honest replica signs at most:
//!
//! - one vote, one proposal and one timeout per view (in PBFT, one vote of each kind per height and view),
//! - one checkpoint per height,
//! - one report and one conduct statement per window,
//! - one endorsement per subject.
//!
//! After a restart it resends the stored bytes. It proposes only as leader, and only with verified
//! certificates that justify entering the view.
//!
//! Evidence proves that the *key* broke one of these rules. The cause may be a malicious replica, a key used
//! by two processes, or a journal that was lost or rolled back.

use base64::Engine as _;
use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};
use strum::IntoStaticStr;

use quorate_documents::{observation::ReportHeader, rules::Rules};
use quorate_types::{
    Committee, Digest, Epoch, Evidence, Height, KeyId, MAX_CERTIFICATES_BYTES, ParsedStatement, Protocol,
    ReplicaIndex, Signature, SignedStatement, StatementKind, StrictJsonError, View, WindowIndex,
    from_strict_json, statement_bytes,
};

/// The value of the `type` field in an evidence document.
pub const EVIDENCE_TYPE: &str = "application/vnd.quorate.evidence.v1+json";

/// The maximum size of a signed statement, in bytes. A report header that names the maximum number of sources
/// takes about 700 bytes.
const MAX_STATEMENT_BYTES: usize = 768;

/// The maximum size of an evidence document, in bytes: its base64-encoded certificates plus the other fields.
pub const MAX_EVIDENCE_DOCUMENT_BYTES: usize = MAX_CERTIFICATES_BYTES / 3 * 4 + 8 * 1024;

/// How many pieces of evidence of each kind are kept per replica. More would prove nothing new, and the limit
/// stops a replica that violates the protocol in every view from filling the log or the replicated state.
pub const MAX_PROOFS_PER_KIND: usize = 4;

const NON_CONSENSUS_PROTOCOL_ID: u8 = 0;

/// The kind of offence that evidence proves.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    IntoStaticStr,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum EvidenceKind {
    /// Two votes in the same view for different blocks or heights.
    DoubleVote,
    /// Two different proposals for the same view.
    DoubleProposal,
    /// Two timeouts for the same view with different highest certificates.
    DoubleTimeout,
    /// Two different telemetry reports for the same window, or two different sets of counters about peers'
    /// conduct for the same window.
    DoubleReport,
    /// Signatures on two different versions of the same document: a plan or shadow-mode plan in one control
    /// cycle, or a head with a given number.
    DoubleEndorsement,
    /// A proposal that has an invalid certificate, comes from a replica that is not the leader, or lacks a
    /// certificate that justifies its view.
    InvalidCertificate,
    /// Two different checkpoints for the same height.
    DoubleCheckpoint,
}

impl EvidenceKind {
    /// Returns the name used in JSON, in Postgres and as a metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// What a signed message is about, such as a view, a window or a height. An honest replica signs at most one
/// message of each kind for each such subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum StatementSlot {
    View(View),
    Window(WindowIndex),
    /// A target's plan in a control cycle.
    Plan {
        cycle: u64,
        target: String,
    },
    Head {
        number: u64,
        /// The shard that the head belongs to.
        shard: String,
    },
    /// A block height.
    Height(Height),
    /// A policy's shadow-mode plan in a control cycle.
    Advice {
        cycle: u64,
        /// The policy that produced the shadow-mode plan.
        policy: String,
    },
    /// A height within a view. PBFT votes separately on each height.
    HeightInView {
        view: View,
        height: Height,
    },
}

impl fmt::Display for StatementSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::View(view) => write!(f, "view {}", view.number()),
            Self::Window(window) => write!(f, "window {}", window.index()),
            Self::Plan { cycle, target } => write!(f, "plan of {target} in cycle {cycle}"),
            Self::Head { number, shard } => write!(f, "head {number} of shard {shard}"),
            Self::Height(height) => write!(f, "height {}", height.number()),
            Self::Advice { cycle, policy } => write!(f, "advice of {policy} in cycle {cycle}"),
            Self::HeightInView { view, height } => {
                write!(f, "height {} in view {}", height.number(), view.number())
            }
        }
    }
}

/// Evidence that has been verified against one committee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedEvidence {
    evidence: Evidence,
    kind: EvidenceKind,
    slot: StatementSlot,
    digest: Digest,
    cluster: Digest,
    epoch: Epoch,
    keyid: KeyId,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvidenceError {
    /// A part of the evidence exceeds its size limit.
    #[error("{what} has {got} bytes; at most {most} are allowed")]
    TooLarge { what: &'static str, got: usize, most: usize },
    /// The document does not have the format that this version writes.
    #[error("the document is malformed: {0}")]
    Malformed(String),
    #[error("{0} is not in the committee")]
    Stranger(ReplicaIndex),
    #[error("a statement cannot be decoded as any kind that replicas sign")]
    NoStatement,
    #[error("a statement belongs to a different cluster, epoch or protocol than the root's committee")]
    Elsewhere,
    #[error("a signature of {0} does not verify")]
    BadSignature(ReplicaIndex),
    /// The two signed messages do not contradict each other: they are equal, they are about different views,
    /// windows or documents, or the protocol allows signing both.
    #[error("the two signed statements do not contradict each other, so they prove no offence")]
    NoContradiction,
    /// The two signed messages in the evidence are not in their canonical order, which is sorted by their
    /// bytes.
    #[error("the two statements must be sorted by their bytes")]
    OutOfOrder,
    #[error("the certificates in the evidence differ from those that the proposal's signature covers")]
    OtherCertificates,
    #[error("the proposal's certificates are valid, so it proves no offence")]
    CertificatesVerify,
    /// The offence, replica or committee named in the document differs from what its statements prove.
    #[error("the document claims {claimed:?}, but its statements prove {proven:?}")]
    OtherClaim {
        /// The offence, replica and committee that the document names.
        claimed: String,
        /// The offence, replica and committee that the signed statements prove.
        proven: String,
    },
}

impl VerifiedEvidence {
    /// Verifies evidence against the committee of its epoch.
    pub fn verify(evidence: Evidence, committee: &Committee) -> Result<Self, EvidenceError> {
        Self::verify_with_signature_index(evidence, None, committee)
    }

    /// Verifies evidence. If `index` is given, it checks only the signature at that index in a proposal's
    /// certificates.
    ///
    /// The replica that submits the evidence must then locate the invalid signature, so bogus evidence costs
    /// a verifier at most two signature checks.
    pub fn verify_with_signature_index(
        evidence: Evidence,
        index: Option<u16>,
        committee: &Committee,
    ) -> Result<Self, EvidenceError> {
        let AllegedOffence { offender, kind, slot } = AllegedOffence::from_evidence(&evidence, committee)?;
        let key = committee.key(offender).ok_or(EvidenceError::Stranger(offender))?;
        let check = |signed: &SignedStatement| {
            let verified = key.verify(&signed.bytes, &signed.signature);
            verified.map_err(|_| EvidenceError::BadSignature(offender))
        };
        match &evidence {
            Evidence::Contradiction { statements, .. } => statements.iter().try_for_each(check)?,
            Evidence::InvalidCertificate { proposal, certificates, .. } => {
                check(proposal)?;
                if is_proposer_entitled(&evidence, committee) {
                    require_invalid_certificate(certificates, index, committee)?;
                }
            }
        }
        Ok(Self {
            digest: Digest::of_value(&evidence),
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            keyid: key.id(),
            evidence,
            kind,
            slot,
        })
    }

    /// Returns what the evidence proves: the offender, the kind of offence, and the view, window or document
    /// that the offence concerns.
    #[must_use]
    pub fn offence(&self) -> AllegedOffence {
        AllegedOffence { offender: self.offender(), kind: self.kind, slot: self.slot.clone() }
    }

    #[must_use]
    pub const fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    #[must_use]
    pub const fn kind(&self) -> EvidenceKind {
        self.kind
    }

    /// Returns what the offending messages were signed for, such as a view, a window or a height.
    #[must_use]
    pub const fn slot(&self) -> &StatementSlot {
        &self.slot
    }

    /// Returns the replica whose key signed the statements.
    #[must_use]
    pub const fn offender(&self) -> ReplicaIndex {
        self.evidence.offender()
    }

    #[must_use]
    pub const fn keyid(&self) -> KeyId {
        self.keyid
    }

    /// Returns the epoch in which the offence occurred.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the SHA-256 digest of the canonical encoding, which identifies the evidence.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Serializes the evidence document as compact JSON.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.document()).expect("strings and integers are valid JSON")
    }

    /// Parses an evidence document and verifies it against the committee.
    ///
    /// # Errors
    /// Returns an [`EvidenceError`] if the document is invalid, or if the offence that it names differs from
    /// what its signed messages prove.
    pub fn from_json(bytes: &[u8], committee: &Committee) -> Result<Self, EvidenceError> {
        check_size("the document", bytes.len(), MAX_EVIDENCE_DOCUMENT_BYTES)?;
        let malformed = |error: StrictJsonError| EvidenceError::Malformed(error.to_string());
        let document: EvidenceDocument = from_strict_json(bytes).map_err(malformed)?;
        let verified = Self::verify(document.evidence()?, committee)?;
        let proven = verified.document();
        if document == proven {
            return Ok(verified);
        }
        Err(EvidenceError::OtherClaim {
            claimed: document.describe_offence(),
            proven: proven.describe_offence(),
        })
    }

    fn document(&self) -> EvidenceDocument {
        let (statements, certificates): (&[SignedStatement], &[u8]) = match &self.evidence {
            Evidence::Contradiction { statements, .. } => (statements, &[]),
            Evidence::InvalidCertificate { proposal, certificates, .. } => {
                (std::slice::from_ref(proposal), certificates)
            }
        };
        EvidenceDocument {
            document_type: EVIDENCE_TYPE.to_owned(),
            cluster: self.cluster,
            epoch: self.epoch,
            replica: self.offender(),
            keyid: self.keyid,
            kind: self.kind,
            about: self.slot.to_string(),
            digest: self.digest,
            statements: statements.iter().map(Base64Statement::encode).collect(),
            certificates: base64_engine().encode(certificates),
        }
    }
}

/// The exported form of evidence: the exact signed bytes in base64, with a readable summary of what they
/// prove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EvidenceDocument {
    #[serde(rename = "type")]
    document_type: String,
    cluster: Digest,
    epoch: Epoch,
    replica: ReplicaIndex,
    keyid: KeyId,
    kind: EvidenceKind,
    about: String,
    digest: Digest,
    statements: Vec<Base64Statement>,
    /// The proposal's certificates in base64. Empty unless the evidence is a single proposal.
    certificates: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "SignedStatement"))]
#[serde(deny_unknown_fields)]
struct Base64Statement {
    statement: String,
    signature: String,
}

impl Base64Statement {
    fn encode(statement: &SignedStatement) -> Self {
        let SignedStatement { bytes, signature } = statement;
        Self {
            statement: base64_engine().encode(bytes),
            signature: base64_engine().encode(signature.as_bytes()),
        }
    }

    fn decode(&self) -> Result<SignedStatement, EvidenceError> {
        let signature: [u8; 64] = decode_base64("signature", &self.signature)?
            .try_into()
            .map_err(|_| EvidenceError::Malformed("a signature must be 64 bytes long".to_owned()))?;
        let bytes = decode_base64("statement", &self.statement)?;
        Ok(SignedStatement { bytes, signature: Signature::from_bytes(signature) })
    }
}

impl EvidenceDocument {
    /// Decodes the evidence in the document without verifying it.
    fn evidence(&self) -> Result<Evidence, EvidenceError> {
        let offender = self.replica;
        let certificates = decode_base64("certificates", &self.certificates)?;
        match self.statements.as_slice() {
            [first, second] if certificates.is_empty() => {
                Ok(Evidence::Contradiction { offender, statements: [first.decode()?, second.decode()?] })
            }
            [proposal] => {
                Ok(Evidence::InvalidCertificate { offender, proposal: proposal.decode()?, certificates })
            }
            _ => Err(EvidenceError::Malformed(
                "evidence must contain either two signed statements, or one statement with certificates"
                    .to_owned(),
            )),
        }
    }

    /// Describes what the document claims to prove.
    fn describe_offence(&self) -> String {
        let Self { document_type, cluster, epoch, replica, keyid, kind, about, digest, .. } = self;
        let kind = kind.as_str();
        format!(
            "{document_type} {digest}: {kind} by {replica} ({keyid}), {about}, epoch {epoch} of {cluster}"
        )
    }
}

/// The offence that evidence claims to prove. It is read from the statements without verifying any signature
/// or certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllegedOffence {
    /// The replica whose key allegedly signed the statements.
    pub offender: ReplicaIndex,
    /// The alleged kind of offence.
    pub kind: EvidenceKind,
    /// What the offending messages were signed for, such as a view, a window or a height.
    pub slot: StatementSlot,
}

impl AllegedOffence {
    /// Extracts the alleged offender, kind of offence and subject from evidence, without verifying it. This
    /// is cheap, and the result is correct if the evidence verifies.
    pub fn from_evidence(evidence: &Evidence, committee: &Committee) -> Result<Self, EvidenceError> {
        let offender = evidence.offender();
        let (kind, slot) = match evidence {
            Evidence::Contradiction { statements: [first, second], .. } => {
                if first.bytes == second.bytes {
                    return Err(EvidenceError::NoContradiction);
                }
                if first.bytes > second.bytes {
                    return Err(EvidenceError::OutOfOrder);
                }
                let claimed = classify_statement(first, offender, committee)?;
                // The bytes differ, so two statements of the same kind and subject contradict each other.
                let are_of_a_kind = decode_statement(first)?.kind == decode_statement(second)?.kind;
                if !are_of_a_kind || claimed != classify_statement(second, offender, committee)? {
                    return Err(EvidenceError::NoContradiction);
                }
                claimed
            }
            Evidence::InvalidCertificate { proposal, certificates, .. } => {
                check_size("the certificates", certificates.len(), MAX_CERTIFICATES_BYTES)?;
                let view = proposal_view(proposal, certificates, committee)?;
                (EvidenceKind::InvalidCertificate, StatementSlot::View(view))
            }
        };
        Ok(Self { offender, kind, slot })
    }
}

/// Returns whether every report in the evidence is valid under these rules. Programs that support only older
/// rules cannot decode newer reports.
#[must_use]
pub fn is_supported_by_rules(evidence: &Evidence, rules: Rules) -> bool {
    let Evidence::Contradiction { statements, .. } = evidence else { return true };
    statements.iter().filter_map(|signed| ParsedStatement::read(&signed.bytes)).all(|statement| {
        if statement.kind == StatementKind::Conduct {
            return rules.tracks_conduct();
        }
        statement.kind != StatementKind::Report
            || decode_body::<ReportHeader>(statement.body).is_ok_and(|header| header.is_valid_under(rules))
    })
}

/// For evidence about a proposal, returns whether the signer was allowed to propose, assuming that the
/// proposal's certificates are valid. The signer must be the view's leader, and the certificates must justify
/// entering the view (HS-B2). Returns `true` for other kinds of evidence.
#[must_use]
pub fn is_proposer_entitled(evidence: &Evidence, committee: &Committee) -> bool {
    let Evidence::InvalidCertificate { offender, proposal, certificates } = evidence else { return true };
    let Ok(view) = proposal_view(proposal, certificates, committee) else { return true };
    let Ok((justify, entry)) = decode_certificates(certificates) else { return true };
    let precedes = |certified: View| certified.number().checked_add(1) == Some(view.number());
    let enters_by = |entry: DecodedTimeoutCertificate| {
        let is_stale = committee.protocol() == Protocol::HotStuff2 && justify.view < entry.high_qc.view;
        precedes(entry.view) && justify.view < view && !is_stale
    };
    committee.size().leader(view) == *offender && (precedes(justify.view) || entry.is_some_and(enters_by))
}

/// Decodes a signed message. Returns what it was signed for, such as a view or a window, and the kind of
/// offence that two different messages for that subject would prove.
fn classify_statement(
    signed: &SignedStatement,
    offender: ReplicaIndex,
    committee: &Committee,
) -> Result<(EvidenceKind, StatementSlot), EvidenceError> {
    let statement = decode_statement(signed)?;
    let consensus = committee.protocol().number();
    let (kind, protocol) = match statement.kind {
        StatementKind::Vote | StatementKind::Prepare | StatementKind::Commit => {
            (EvidenceKind::DoubleVote, consensus)
        }
        StatementKind::Proposal | StatementKind::NewView => (EvidenceKind::DoubleProposal, consensus),
        StatementKind::Timeout | StatementKind::ViewChange => (EvidenceKind::DoubleTimeout, consensus),
        StatementKind::Checkpoint => (EvidenceKind::DoubleCheckpoint, consensus),
        StatementKind::Report | StatementKind::Conduct => {
            (EvidenceKind::DoubleReport, NON_CONSENSUS_PROTOCOL_ID)
        }
        StatementKind::Endorsement => (EvidenceKind::DoubleEndorsement, NON_CONSENSUS_PROTOCOL_ID),
        // A replica may sign any number of ticks.
        StatementKind::Tick => return Err(EvidenceError::NoContradiction),
    };
    if is_pbft_only(statement.kind) && committee.protocol() != Protocol::Pbft {
        // Older programs cannot decode PBFT statements, and may still be running in a committee that uses
        // another protocol.
        return Err(EvidenceError::NoStatement);
    }
    if statement.domain != committee.domain(protocol) {
        return Err(EvidenceError::Elsewhere);
    }
    let body = statement.body;
    let slot = match statement.kind {
        StatementKind::Vote => StatementSlot::View(decode_body::<VoteStatementBody>(body)?.view),
        StatementKind::Prepare | StatementKind::Commit => {
            let VoteStatementBody { view, height, .. } = decode_body(body)?;
            StatementSlot::HeightInView { view, height }
        }
        StatementKind::Proposal => StatementSlot::View(decode_body::<ProposalStatementBody>(body)?.view),
        StatementKind::Timeout => StatementSlot::View(decode_body::<TimeoutStatementBody>(body)?.view),
        StatementKind::ViewChange | StatementKind::NewView => {
            StatementSlot::View(decode_body::<ViewChangeStatementBody>(body)?.view)
        }
        StatementKind::Report => {
            let header: ReportHeader = decode_body(body)?;
            if header.replica != offender {
                return Err(EvidenceError::NoContradiction);
            }
            StatementSlot::Window(header.window)
        }
        StatementKind::Conduct => StatementSlot::Window(decode_body::<ConductStatementBody>(body)?.window),
        StatementKind::Endorsement => decode_body::<EndorsementStatementBody>(body)?.slot(),
        StatementKind::Checkpoint => {
            StatementSlot::Height(decode_body::<CheckpointStatementBody>(body)?.height)
        }
        StatementKind::Tick => return Err(EvidenceError::NoContradiction),
    };
    Ok((kind, slot))
}

const fn is_pbft_only(kind: StatementKind) -> bool {
    matches!(
        kind,
        StatementKind::Prepare | StatementKind::Commit | StatementKind::ViewChange | StatementKind::NewView
    )
}

/// Checks the size of a signed statement and decodes it.
fn decode_statement(signed: &SignedStatement) -> Result<ParsedStatement<'_>, EvidenceError> {
    check_size("a statement", signed.bytes.len(), MAX_STATEMENT_BYTES)?;
    ParsedStatement::read(&signed.bytes).ok_or(EvidenceError::NoStatement)
}

/// Checks that a proposal's signed statement covers these certificates, and returns the proposal's view.
fn proposal_view(
    signed: &SignedStatement,
    certificates: &[u8],
    committee: &Committee,
) -> Result<View, EvidenceError> {
    let statement = decode_statement(signed)?;
    if statement.kind != StatementKind::Proposal || statement.domain != committee.consensus_domain() {
        return Err(EvidenceError::Elsewhere);
    }
    let proposal: ProposalStatementBody = decode_body(statement.body)?;
    if Digest::of(certificates) != proposal.certificates {
        return Err(EvidenceError::OtherCertificates);
    }
    Ok(proposal.view)
}

/// Succeeds if one of a proposal's certificates is invalid. Checks only the signature at index `index` if it
/// is given, and otherwise all signatures.
fn require_invalid_certificate(
    certificates: &[u8],
    index: Option<u16>,
    committee: &Committee,
) -> Result<(), EvidenceError> {
    let Some(signatures) = signatures_to_verify(certificates, committee)? else { return Ok(()) };
    let (first, count) = match index {
        Some(index) => (usize::from(index), 1),
        None => (0, usize::MAX),
    };
    let mut checked = signatures.iter().skip(first).take(count);
    if checked.all(|signed| signed.is_valid_signature(committee)) {
        return Err(EvidenceError::CertificatesVerify);
    }
    Ok(())
}

/// Returns the index of the first invalid signature in a proposal's certificates, counting distinct
/// signatures in signer order.
///
/// Returns 0 if the certificates are invalid regardless of their signatures. Returns `None` if the evidence
/// is of another kind or proves nothing.
#[must_use]
pub fn first_invalid_signature(evidence: &Evidence, committee: &Committee) -> Option<u16> {
    let Evidence::InvalidCertificate { certificates, .. } = evidence else { return None };
    let Some(signatures) = signatures_to_verify(certificates, committee).ok()? else { return Some(0) };
    let index = signatures.iter().position(|signed| !signed.is_valid_signature(committee))?;
    u16::try_from(index).ok()
}

/// Returns the distinct signatures to verify in a proposal's certificates, or `None` if the certificates are
/// invalid regardless of their signatures.
///
/// Duplicates are common, because the highest quorum certificate in a timeout certificate is usually also the
/// certificate of the proposed block's parent.
fn signatures_to_verify(
    certificates: &[u8],
    committee: &Committee,
) -> Result<Option<BTreeSet<ClaimedSignature>>, EvidenceError> {
    let (justify, entry) = decode_certificates(certificates)?;
    let Some(mut signatures) = justify.signatures(committee) else { return Ok(None) };
    if let Some(entry) = entry {
        let Some(in_entry) = entry.signatures(committee) else { return Ok(None) };
        signatures.extend(in_entry);
    }
    Ok(Some(signatures))
}

/// Decodes the certificate of a proposed block's parent, and the timeout certificate if the proposal has one.
fn decode_certificates(
    certificates: &[u8],
) -> Result<(DecodedQuorumCertificate, Option<DecodedTimeoutCertificate>), EvidenceError> {
    decode_body(certificates)
}

/// An unverified signature from a certificate, with its signer and the bytes that it should cover.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimedSignature {
    signer: ReplicaIndex,
    statement: SignedStatement,
}

impl ClaimedSignature {
    fn is_valid_signature(&self, committee: &Committee) -> bool {
        let SignedStatement { bytes, signature } = &self.statement;
        committee.key(self.signer).is_some_and(|key| key.verify(bytes, signature).is_ok())
    }
}

#[derive(BorshDeserialize)]
#[expect(dead_code, reason = "every signed field is decoded, so that no other bytes are accepted")]
struct VoteStatementBody {
    view: View,
    height: Height,
    block: Digest,
}

#[derive(BorshDeserialize)]
#[expect(dead_code, reason = "every signed field is decoded, so that no other bytes are accepted")]
struct ProposalStatementBody {
    view: View,
    block: Digest,
    certificates: Digest,
}

#[derive(BorshDeserialize)]
#[expect(dead_code, reason = "every signed field is decoded, so that no other bytes are accepted")]
struct TimeoutStatementBody {
    view: View,
    high_qc_view: View,
}

#[derive(BorshDeserialize)]
#[expect(dead_code, reason = "every signed field is decoded, so that no other bytes are accepted")]
struct ViewChangeStatementBody {
    view: View,
    certificates: Digest,
}

#[derive(BorshDeserialize)]
#[expect(dead_code, reason = "every signed field is decoded, so that no other bytes are accepted")]
struct EndorsementStatementBody {
    kind: EndorsedDocumentKind,
    number: u64,
    of: String,
    digest: Digest,
}

#[derive(BorshDeserialize)]
#[expect(dead_code, reason = "every signed field is decoded, so that no other bytes are accepted")]
struct CheckpointStatementBody {
    height: Height,
    view: View,
    block: Digest,
    state: (Digest, u32, u64),
}

#[derive(BorshDeserialize)]
#[expect(dead_code, reason = "every signed field is decoded, so that no other bytes are accepted")]
struct ConductStatementBody {
    observer: ReplicaIndex,
    window: WindowIndex,
    totals: Digest,
}

#[derive(BorshDeserialize)]
enum EndorsedDocumentKind {
    Plan,
    Head,
    Advice,
}

impl EndorsementStatementBody {
    fn slot(self) -> StatementSlot {
        let Self { kind, number, of, .. } = self;
        match kind {
            EndorsedDocumentKind::Plan => StatementSlot::Plan { cycle: number, target: of },
            EndorsedDocumentKind::Head => StatementSlot::Head { number, shard: of },
            EndorsedDocumentKind::Advice => StatementSlot::Advice { cycle: number, policy: of },
        }
    }
}

/// A quorum certificate, decoded independently of the consensus crate.
#[derive(BorshDeserialize)]
struct DecodedQuorumCertificate {
    view: View,
    height: Height,
    block: Digest,
    signatures: Vec<(ReplicaIndex, Signature)>,
}

impl DecodedQuorumCertificate {
    /// Returns the signatures to verify, or `None` if the certificate is invalid regardless of its
    /// signatures.
    fn signatures(&self, committee: &Committee) -> Option<BTreeSet<ClaimedSignature>> {
        let Self { view, height, block, signatures } = self;
        if *view == View::ZERO {
            let epoch = ("quorate genesis", committee.cluster(), committee.epoch());
            let genesis = match committee.origin() {
                Some(origin) => (origin.start_height(), Digest::of_value(&(epoch, origin))),
                // The genesis block of a later epoch cannot be derived from its root alone, so accept any
                // block rather than accuse the proposer.
                None if committee.epoch() > Epoch::new(1) => (*height, *block),
                None => (Height::ZERO, Digest::of_value(&epoch)),
            };
            let is_genesis = (*height, *block) == genesis && signatures.is_empty();
            return is_genesis.then(BTreeSet::new);
        }
        let bytes = consensus_statement(committee, StatementKind::Vote, &(view, height, block));
        let signed = |(signer, signature): &(ReplicaIndex, Signature)| {
            let statement = SignedStatement { bytes: bytes.clone(), signature: *signature };
            ClaimedSignature { signer: *signer, statement }
        };
        is_quorum(committee, signatures.iter().map(|(signer, _)| *signer))
            .then(|| signatures.iter().map(signed).collect())
    }
}

/// A timeout certificate, decoded independently of the consensus crate.
#[derive(BorshDeserialize)]
struct DecodedTimeoutCertificate {
    view: View,
    timeouts: Vec<(ReplicaIndex, View, Signature)>,
    high_qc: DecodedQuorumCertificate,
}

impl DecodedTimeoutCertificate {
    /// Returns the signatures to verify, like [`DecodedQuorumCertificate::signatures`].
    fn signatures(&self, committee: &Committee) -> Option<BTreeSet<ClaimedSignature>> {
        let Self { view, timeouts, high_qc } = self;
        let highest = timeouts.iter().map(|(_, high_qc_view, _)| *high_qc_view).max();
        let is_formed = is_quorum(committee, timeouts.iter().map(|(signer, ..)| *signer))
            && highest == Some(high_qc.view)
            && high_qc.view < *view;
        if !is_formed {
            return None;
        }
        let mut all = high_qc.signatures(committee)?;
        all.extend(timeouts.iter().map(|(signer, high_qc_view, signature)| {
            let bytes = consensus_statement(committee, StatementKind::Timeout, &(view, high_qc_view));
            ClaimedSignature { signer: *signer, statement: SignedStatement { bytes, signature: *signature } }
        }));
        Some(all)
    }
}

/// Returns whether the signers are a quorum of distinct committee members, in ascending order.
fn is_quorum(committee: &Committee, signers: impl Iterator<Item = ReplicaIndex>) -> bool {
    let signers: Vec<ReplicaIndex> = signers.collect();
    let size = committee.size();
    (size.quorum()..=size.replicas()).contains(&signers.len())
        && signers.is_sorted_by(|earlier, later| earlier < later)
        && signers.iter().all(|signer| committee.key(*signer).is_some())
}

fn consensus_statement(committee: &Committee, kind: StatementKind, body: &impl BorshSerialize) -> Vec<u8> {
    let body = borsh::to_vec(body).expect("writing to memory does not fail");
    statement_bytes(kind, &committee.consensus_domain(), &body)
}

/// Decodes a statement body, and rejects missing or trailing bytes.
fn decode_body<T: BorshDeserialize>(body: &[u8]) -> Result<T, EvidenceError> {
    borsh::from_slice(body).map_err(|_| EvidenceError::NoStatement)
}

const fn check_size(what: &'static str, got: usize, most: usize) -> Result<(), EvidenceError> {
    if got > most { Err(EvidenceError::TooLarge { what, got, most }) } else { Ok(()) }
}

const fn base64_engine() -> &'static base64::engine::GeneralPurpose {
    &base64::engine::general_purpose::STANDARD
}

fn decode_base64(field: &str, text: &str) -> Result<Vec<u8>, EvidenceError> {
    base64_engine().decode(text).map_err(|error| EvidenceError::Malformed(format!("{field}: {error}")))
}

#[cfg(test)]
#[path = "evidence/tests.rs"]
mod tests;
