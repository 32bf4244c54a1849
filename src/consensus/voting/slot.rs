//! Slots, the positions in the protocol for which an honest replica signs at most one statement of each kind.
//!
//! Invariant: a replica moves through slots in ascending order.

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{Height, StatementKind, View};

/// A position in the protocol: a view and, in PBFT, a height within that view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Slot {
    pub view: View,
    /// The slot's height, or zero for a statement that applies to the whole view.
    pub height: Height,
}

impl Slot {
    /// Returns the slot that covers a whole view.
    #[must_use]
    pub const fn for_view(view: View) -> Self {
        Self { view, height: Height::ZERO }
    }

    /// Returns the slot for a statement of `kind` about a block at `height` in `view`.
    #[must_use]
    pub const fn for_statement(kind: StatementKind, view: View, height: Height) -> Self {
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
            | StatementKind::NewView => Self::for_view(view),
        }
    }
}
