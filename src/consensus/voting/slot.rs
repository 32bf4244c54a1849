//! Slots: what a statement is about, of which an honest replica signs one of each kind.
//!
//! Invariant: a replica comes to its slots in their order.

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{Height, StatementKind, View};

/// A view, and in PBFT a height in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Slot {
    /// The view.
    pub view: View,
    /// The height; zero where a statement is about the whole view.
    pub height: Height,
}

impl Slot {
    /// A whole view.
    #[must_use]
    pub const fn view(view: View) -> Self {
        Self { view, height: Height::ZERO }
    }

    /// The slot of a statement of this kind about a block of this height.
    #[must_use]
    pub const fn of(kind: StatementKind, view: View, height: Height) -> Self {
        match kind {
            StatementKind::Prepare | StatementKind::Commit => Self { view, height },
            StatementKind::Proposal
            | StatementKind::Vote
            | StatementKind::Timeout
            | StatementKind::Report
            | StatementKind::Tick
            | StatementKind::Conduct
            | StatementKind::Checkpoint
            | StatementKind::Endorsement
            | StatementKind::ViewChange
            | StatementKind::NewView => Self::view(view),
        }
    }
}
