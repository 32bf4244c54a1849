//! The control loop's commands and their encoding. Consensus treats each command as two opaque byte strings.

use borsh::{BorshDeserialize, BorshSerialize};

use std::{cell::OnceCell, sync::Arc};

use super::confirmation::Confirmation;
use crate::conduct::ConductStatement;
use quorate_documents::observation::{SignedClockReading, SignedReport, WindowSummary};
use quorate_types::{Digest, Evidence};

/// A command that the control loop submits to consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlCommand {
    /// One replica's report on one window.
    Report {
        /// The report's header and the reporting replica's signature.
        report: SignedReport,
        /// The summary of the telemetry that the replica received.
        summary: Arc<WindowSummary>,
    },
    /// One replica's signed clock reading.
    Tick(SignedClockReading),
    /// A plan's envelope with a quorum of signatures.
    Certified {
        /// The signed envelope as JSON.
        envelope: Vec<u8>,
    },
    Receipt {
        /// The signed envelope as JSON.
        envelope: Vec<u8>,
    },
    OperatorRequest {
        /// The signed envelope as JSON.
        envelope: Vec<u8>,
    },
    /// Evidence that a replica broke a protocol rule.
    Evidence(Evidence),
    /// Evidence of a proposal with an invalid certificate, together with the index of the invalid signature
    /// (since rules version 2).
    EvidenceAt {
        /// The proposal and its certificates.
        evidence: Evidence,
        /// The index of the invalid signature. See
        /// [`first_invalid_signature`](crate::evidence::first_invalid_signature).
        place: u16,
    },
    /// The root that starts the next epoch. Versions of quorate that predate this command ignore it (rule
    /// FOLD-N6).
    Root {
        /// The signed envelope as JSON.
        envelope: Vec<u8>,
    },
    /// One replica's counts of the messages, votes and proposals that it observed from its peers (since rules
    /// version 2).
    Conduct(ConductStatement),
    /// An agent's report of its targets' observed states (since rules version 3).
    StateReport {
        /// The signed envelope as JSON.
        envelope: Vec<u8>,
    },
    /// A replica's confirmation that waiting requests were committed in time (since rules version 4).
    Confirmation(Confirmation),
    /// An agent's comparison of a pattern's members with its engine (since rules version 4).
    ObjectList {
        /// The signed envelope as JSON.
        envelope: Vec<u8>,
    },
}

/// A command as consensus carries it, in two parts. The `head` is specific to the command. The `body` is
/// stored once per block for all commands that have the same body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedCommand {
    /// The part that is specific to this command.
    pub head: Vec<u8>,
    /// The part that may be shared: a report's summary. Empty for other commands.
    pub body: Vec<u8>,
}

impl EncodedCommand {
    /// Encodes a report whose summary is already encoded as `body`.
    #[must_use]
    pub fn from_report(report: SignedReport, body: Vec<u8>) -> Self {
        Self::from_parts(&CommandHead::Report(report), body)
    }

    fn from_parts(head: &CommandHead, body: Vec<u8>) -> Self {
        Self { head: borsh::to_vec(head).expect("writing to memory does not fail"), body }
    }
}

/// A command body shared within one block. It is decoded at most once, because a leader could reference a
/// body of several megabytes from thousands of commands.
#[derive(Clone, Debug)]
pub struct SharedBody<'a> {
    bytes: &'a [u8],
    digest: Digest,
    summary: OnceCell<Option<Arc<WindowSummary>>>,
}

impl<'a> SharedBody<'a> {
    /// Wraps the bytes and computes their digest.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self::with_digest(bytes, Digest::of(bytes))
    }

    /// Wraps the bytes with a precomputed digest. The caller must ensure that the digest is correct.
    #[must_use]
    pub const fn with_digest(bytes: &'a [u8], digest: Digest) -> Self {
        Self { bytes, digest, summary: OnceCell::new() }
    }

    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the SHA-256 digest of the body.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Caches an already decoded summary, so that the body is not decoded again. The caller must ensure that
    /// the summary matches the bytes.
    pub fn cache_summary(&self, summary: &Arc<WindowSummary>) {
        self.summary.get_or_init(|| Some(Arc::clone(summary)));
    }

    fn cached_summary(&self) -> Option<Arc<WindowSummary>> {
        self.summary.get_or_init(|| borsh::from_slice(self.bytes).ok().map(Arc::new)).clone()
    }
}

/// The error returned when bytes cannot be decoded as a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the command's {part} is malformed")]
pub struct MalformedCommand {
    part: &'static str,
}

#[derive(BorshSerialize, BorshDeserialize)]
enum CommandHead {
    Report(SignedReport),
    Tick(SignedClockReading),
    Certified(Vec<u8>),
    Receipt(Vec<u8>),
    OperatorRequest(Vec<u8>),
    Evidence(Evidence),
    EvidenceAt(Evidence, u16),
    Root(Vec<u8>),
    Conduct(ConductStatement),
    StateReport(Vec<u8>),
    Confirmation(Confirmation),
    ObjectList(Vec<u8>),
}

impl ControlCommand {
    #[must_use]
    pub fn encode(self) -> EncodedCommand {
        let (head, body) = match self {
            Self::Report { report, summary } => (
                CommandHead::Report(report),
                borsh::to_vec(&*summary).expect("writing to memory does not fail"),
            ),
            Self::Tick(tick) => (CommandHead::Tick(tick), Vec::new()),
            Self::Certified { envelope } => (CommandHead::Certified(envelope), Vec::new()),
            Self::Receipt { envelope } => (CommandHead::Receipt(envelope), Vec::new()),
            Self::OperatorRequest { envelope } => (CommandHead::OperatorRequest(envelope), Vec::new()),
            Self::Evidence(evidence) => (CommandHead::Evidence(evidence), Vec::new()),
            Self::EvidenceAt { evidence, place: index } => {
                (CommandHead::EvidenceAt(evidence, index), Vec::new())
            }
            Self::Root { envelope } => (CommandHead::Root(envelope), Vec::new()),
            Self::StateReport { envelope } => (CommandHead::StateReport(envelope), Vec::new()),
            Self::ObjectList { envelope } => (CommandHead::ObjectList(envelope), Vec::new()),
            Self::Confirmation(signed) => (CommandHead::Confirmation(signed), Vec::new()),
            Self::Conduct(statement) => (CommandHead::Conduct(statement), Vec::new()),
        };
        EncodedCommand::from_parts(&head, body)
    }

    /// Returns the signed report in a command's head, or `None` if the command is not a report. It does not
    /// need the body.
    #[must_use]
    pub fn decode_report_header(head: &[u8]) -> Option<SignedReport> {
        match borsh::from_slice(head) {
            Ok(CommandHead::Report(report)) => Some(report),
            Ok(
                CommandHead::Tick(_)
                | CommandHead::Certified(_)
                | CommandHead::Receipt(_)
                | CommandHead::OperatorRequest(_)
                | CommandHead::Evidence(_)
                | CommandHead::EvidenceAt(..)
                | CommandHead::Root(_)
                | CommandHead::StateReport(_)
                | CommandHead::Confirmation(_)
                | CommandHead::ObjectList(_)
                | CommandHead::Conduct(_),
            )
            | Err(_) => None,
        }
    }

    /// Decodes a command. Non-canonical encodings are rejected.
    ///
    /// # Errors
    /// Returns [`MalformedCommand`] if the head or the body is not in the form that [`Self::encode`] writes.
    pub fn decode(head: &[u8], body: &SharedBody<'_>) -> Result<Self, MalformedCommand> {
        let malformed = |part| MalformedCommand { part };
        let head: CommandHead = borsh::from_slice(head).map_err(|_| malformed("head"))?;
        let command = match head {
            CommandHead::Report(report) => {
                let summary = body.cached_summary().ok_or(malformed("body"))?;
                return Ok(Self::Report { report, summary });
            }
            CommandHead::Tick(tick) => Self::Tick(tick),
            CommandHead::Certified(envelope) => Self::Certified { envelope },
            CommandHead::Receipt(envelope) => Self::Receipt { envelope },
            CommandHead::OperatorRequest(envelope) => Self::OperatorRequest { envelope },
            CommandHead::Evidence(evidence) => Self::Evidence(evidence),
            CommandHead::EvidenceAt(evidence, index) => Self::EvidenceAt { evidence, place: index },
            CommandHead::Root(envelope) => Self::Root { envelope },
            CommandHead::StateReport(envelope) => Self::StateReport { envelope },
            CommandHead::ObjectList(envelope) => Self::ObjectList { envelope },
            CommandHead::Confirmation(signed) => Self::Confirmation(signed),
            CommandHead::Conduct(statement) => Self::Conduct(statement),
        };
        // Only a report has a body.
        if body.size_bytes() == 0 { Ok(command) } else { Err(malformed("body")) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{ControlCommand, SharedBody};
    use quorate_documents::{
        fixtures::{committee, replica_keys},
        observation::{MissedSamples, ReportHeader, WindowSummary},
    };
    use quorate_types::{Digest, ReplicaIndex, UnixMillis, WindowIndex};

    fn encoded_report_command(replica: u16) -> super::EncodedCommand {
        let summary = WindowSummary::default();
        let header = ReportHeader {
            replica: ReplicaIndex::new(replica),
            window: WindowIndex::new(7),
            selection: None,
            missed: MissedSamples::Nothing,
            signed_at: UnixMillis::new(80_000),
            body: Digest::of_value(&summary),
        };
        let report = header.sign(&committee().domain(0), &replica_keys()[usize::from(replica)]);
        ControlCommand::Report { report, summary: summary.into() }.encode()
    }

    #[test]
    fn a_body_that_many_commands_share_is_decoded_once() {
        let (one, other) = (encoded_report_command(0), encoded_report_command(1));
        assert_eq!(one.body, other.body);
        let body = SharedBody::new(&one.body);
        let summary = |head: &[u8]| match ControlCommand::decode(head, &body) {
            Ok(ControlCommand::Report { summary, .. }) => summary,
            other => panic!("{other:?}"),
        };
        assert!(Arc::ptr_eq(&summary(&one.head), &summary(&other.head)));
    }
}
