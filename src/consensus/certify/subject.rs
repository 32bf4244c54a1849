//! The subject of an endorsement, which identifies the endorsed document without its contents.

use borsh::{BorshDeserialize, BorshSerialize};

/// Identifies the document that is endorsed, by kind, sequence number and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct EndorsementSubject {
    pub kind: SubjectKind,
    /// The sequence number. For a plan, including a shadow-mode plan, it is the control cycle. For a head, it
    /// is the head's number. Larger is newer.
    pub number: u64,
    /// The name of the target, shard or policy that the document applies to.
    pub of: String,
}

/// The kinds of documents that a quorum certifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum SubjectKind {
    Plan,
    Head,
    /// The plan that a policy in shadow mode would have produced.
    Advice,
}

impl SubjectKind {
    /// Returns whether the sequence number of this kind of document is a control cycle, so that the document
    /// can be derived only in that cycle.
    pub(super) const fn is_per_cycle(self) -> bool {
        match self {
            Self::Plan | Self::Advice => true,
            Self::Head => false,
        }
    }
}
