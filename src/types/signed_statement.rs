//! The wire format of evidence: signed statements that together prove that a replica violated the protocol.
//!
//! This module verifies nothing, so each receiver must verify the evidence itself. Invariant: the included
//! signatures cover everything that a receiver needs to verify it. Evidence contains no unsigned assertions.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{ids::ReplicaIndex, keys::Signature};

/// The output of [`crate::statement_bytes`], with a signature over it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct SignedStatement {
    /// The exact bytes that were signed.
    pub bytes: Vec<u8>,
    /// The signature over `bytes`.
    pub signature: Signature,
}

/// The maximum size of a proposal's certificates in evidence, in bytes. A committee of 100 replicas needs
/// about 22,000.
pub const MAX_CERTIFICATES_BYTES: usize = 48 * 1024;

/// Proof that a replica violated the protocol. It is untrusted until it has been verified.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Evidence {
    /// Equivocation: two conflicting statements, of which an honest replica would sign at most one.
    Contradiction {
        /// The replica that signed both statements.
        offender: ReplicaIndex,
        /// The two statements, sorted by their bytes.
        statements: [SignedStatement; 2],
    },
    /// A proposal whose signature covers a certificate that does not verify.
    InvalidCertificate {
        /// The replica that signed the proposal.
        offender: ReplicaIndex,
        /// The proposal's statement, which holds the certificates' digest.
        proposal: SignedStatement,
        /// The encoded certificates: the proposal's justification and, if there is one, its timeout
        /// certificate.
        certificates: Vec<u8>,
    },
}

impl Evidence {
    /// Creates evidence from two conflicting statements. The result does not depend on their order.
    #[must_use]
    pub fn from_contradiction(offender: ReplicaIndex, one: SignedStatement, other: SignedStatement) -> Self {
        let statements = if one <= other { [one, other] } else { [other, one] };
        Self::Contradiction { offender, statements }
    }

    #[must_use]
    pub const fn offender(&self) -> ReplicaIndex {
        match self {
            Self::Contradiction { offender, .. } | Self::InvalidCertificate { offender, .. } => *offender,
        }
    }
}
