//! The reasons why evidence fails to verify.

use quorate_types::ReplicaIndex;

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

pub(super) const fn check_size(what: &'static str, got: usize, most: usize) -> Result<(), EvidenceError> {
    if got > most { Err(EvidenceError::TooLarge { what, got, most }) } else { Ok(()) }
}
