//! Decodes the statements that replicas sign. It finds each one's subject, and the offence that two different
//! statements on that subject would prove. It verifies no signatures.
//!
//! Invariant: a body is decoded in full, so missing or trailing bytes are rejected.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::fmt;
use strum::IntoStaticStr;

use super::error::{EvidenceError, check_size};
use quorate_documents::{observation::ReportHeader, rules::Rules};
use quorate_types::{
    Committee, Digest, Evidence, Height, ParsedStatement, Protocol, ReplicaIndex, SignedStatement,
    StatementKind, View, WindowIndex,
};

/// The maximum size of a signed statement, in bytes. A report header that names the maximum number of sources
/// takes about 700 bytes.
const MAX_STATEMENT_BYTES: usize = 768;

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

/// Returns whether every report and conduct statement in the evidence is valid under these rules. Programs
/// that support only older rules cannot decode newer ones. A statement whose kind cannot be read is skipped
/// here.
#[must_use]
pub fn is_supported_by_rules(evidence: &Evidence, rules: Rules) -> bool {
    // The other kind of evidence holds only a proposal, which all rules support.
    let Evidence::Contradiction { statements, .. } = evidence else { return true };
    statements.iter().filter_map(|signed| ParsedStatement::read(&signed.bytes)).all(|statement| {
        if statement.kind == StatementKind::Conduct {
            rules.tracks_conduct()
        } else if statement.kind == StatementKind::Report {
            decode_body::<ReportHeader>(statement.body).is_ok_and(|header| header.is_valid_under(rules))
        } else {
            true
        }
    })
}

/// Decodes a signed message. Returns what it was signed for, such as a view or a window, and the kind of
/// offence that two different messages for that subject would prove. Fails if the message is malformed, was
/// signed for another committee, or cannot prove an offence.
pub(super) fn classify_statement(
    signed: &SignedStatement,
    offender: ReplicaIndex,
    committee: &Committee,
) -> Result<(EvidenceKind, StatementSlot), EvidenceError> {
    let statement = decode_statement(signed)?;
    // A signature names the protocol that it was made for: the committee's, or a fixed ID outside consensus.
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
        // A replica may sign any number of ticks (clock readings).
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

    Ok((kind, decode_slot(statement.kind, statement.body, offender)?))
}

/// Decodes the body of a statement by `offender`, and returns what it was signed for.
fn decode_slot(
    kind: StatementKind,
    body: &[u8],
    offender: ReplicaIndex,
) -> Result<StatementSlot, EvidenceError> {
    let slot = match kind {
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
            // The fold accepts a report only from the replica that it names.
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
        // A tick has no slot, so two ticks never contradict each other.
        StatementKind::Tick => return Err(EvidenceError::NoContradiction),
    };
    Ok(slot)
}

const fn is_pbft_only(kind: StatementKind) -> bool {
    matches!(
        kind,
        StatementKind::Prepare | StatementKind::Commit | StatementKind::ViewChange | StatementKind::NewView
    )
}

/// Checks the size of a signed statement and decodes it.
pub(super) fn decode_statement(signed: &SignedStatement) -> Result<ParsedStatement<'_>, EvidenceError> {
    check_size("a statement", signed.bytes.len(), MAX_STATEMENT_BYTES)?;
    ParsedStatement::read(&signed.bytes).ok_or(EvidenceError::NoStatement)
}

/// Checks that a proposal's signed statement covers these certificates, and returns the proposal's view.
pub(super) fn proposal_view(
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

/// Decodes a statement body, and rejects missing or trailing bytes.
pub(super) fn decode_body<T: BorshDeserialize>(body: &[u8]) -> Result<T, EvidenceError> {
    borsh::from_slice(body).map_err(|_| EvidenceError::NoStatement)
}

// These bodies have every signed field, even an unused one, so that no other bytes are accepted.
#[derive(BorshDeserialize)]
struct VoteStatementBody {
    view: View,
    height: Height,
    block: Digest,
}

#[derive(BorshDeserialize)]
struct ProposalStatementBody {
    view: View,
    block: Digest,
    certificates: Digest,
}

#[derive(BorshDeserialize)]
struct TimeoutStatementBody {
    view: View,
    high_qc_view: View,
}

#[derive(BorshDeserialize)]
struct ViewChangeStatementBody {
    view: View,
    certificates: Digest,
}

#[derive(BorshDeserialize)]
struct EndorsementStatementBody {
    kind: EndorsedDocumentKind,
    number: u64,
    of: String,
    digest: Digest,
}

#[derive(BorshDeserialize)]
struct CheckpointStatementBody {
    height: Height,
    view: View,
    block: Digest,
    state: (Digest, u32, u64),
}

#[derive(BorshDeserialize)]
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
