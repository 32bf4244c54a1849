//! PBFT statements without their signatures, and the rules for the order in which a replica may send them.
//!
//! Invariant: messages that differ only in the signers of their certificates are the same statement.

use std::{collections::BTreeSet, mem::discriminant, rc::Rc};

use crate::models::index_of;
use quorate_consensus::{BlockId, Message, PbftMessage, PrePrepare, QuorumCertificate, ViewChange, Vote};
use quorate_types::{Height, View};

/// All statements that one replica has sent.
pub(super) type StatementSet = Rc<BTreeSet<PbftStatement>>;

/// A block at a view and height, which is the subject of votes and certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PbftBallot {
    pub(super) view: View,
    pub(super) height: Height,
    pub(super) block: BlockId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VotePhase {
    Prepare,
    Commit,
}

/// The decided and prepared blocks that a view change reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ViewChangeSummary {
    pub(super) sender: u8,
    /// The latest decided block, or `None` for genesis.
    pub(super) decided: Option<PbftBallot>,
    pub(super) prepared: Option<PbftBallot>,
}

impl ViewChangeSummary {
    fn from_view_change(change: &ViewChange) -> Self {
        let ballot =
            |qc: &QuorumCertificate| PbftBallot { view: qc.view, height: qc.height, block: qc.block };
        Self {
            sender: index_of(change.sender),
            decided: (change.decided.height > Height::ZERO).then(|| ballot(&change.decided)),
            prepared: change.prepared.as_ref().map(|prepared| ballot(&prepared.certificate)),
        }
    }
}

/// A PBFT message without signatures. A primary's prepare also represents its proposal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PbftStatement {
    Prepare(PbftBallot),
    Commit(PbftBallot),
    ViewChange(View, ViewChangeSummary),
    NewView(View, Vec<ViewChangeSummary>),
}

impl PbftStatement {
    pub(super) fn from_message(message: &Message) -> Option<Self> {
        let Message::Pbft(message) = message else { return None };
        let ballot = |vote: &Vote| PbftBallot { view: vote.view, height: vote.height, block: vote.block };
        match message {
            PbftMessage::PrePrepare(PrePrepare { prepare, .. }) | PbftMessage::Prepare(prepare) => {
                Some(Self::Prepare(ballot(prepare)))
            }
            PbftMessage::Commit(commit) => Some(Self::Commit(ballot(commit))),
            PbftMessage::ViewChange(change) => {
                Some(Self::ViewChange(change.view, ViewChangeSummary::from_view_change(change)))
            }
            PbftMessage::NewView(begun) => Some(Self::NewView(
                begun.view,
                begun.changes.iter().map(ViewChangeSummary::from_view_change).collect(),
            )),
            PbftMessage::Status(_)
            | PbftMessage::Wanted(_)
            | PbftMessage::Suspicion(_)
            | PbftMessage::Suspected(_)
            | PbftMessage::Block(_)
            | PbftMessage::Decided(_) => None,
        }
    }

    pub(super) const fn slot(&self) -> (View, Height) {
        match self {
            Self::Prepare(ballot) | Self::Commit(ballot) => (ballot.view, ballot.height),
            Self::ViewChange(view, _) | Self::NewView(view, _) => (*view, Height::ZERO),
        }
    }
}

/// Checks that a replica sends one statement of each kind per slot, none in a view it has left, and none that
/// its peers must reject.
pub(super) fn check_statements<'a>(
    mut earlier: Vec<&'a PbftStatement>,
    says: &'a [PbftStatement],
) -> Result<(), String> {
    for new in says {
        if earlier.contains(&new) {
            continue;
        }
        let is_second =
            |old: &PbftStatement| discriminant(old) == discriminant(new) && old.slot() == new.slot();
        if let Some(old) = earlier.iter().find(|old| is_second(old) || old.slot().0 > new.slot().0) {
            return Err(format!("contradicts {old:?} with {new:?}"));
        }
        if let PbftStatement::ViewChange(view, ViewChangeSummary { decided, prepared, .. }) = new
            && decided.iter().chain(prepared).any(|ballot| ballot.view >= *view)
        {
            return Err(format!(
                "sent a view change with a certificate from the requested view or a later one: {new:?}"
            ));
        }
        earlier.push(new);
    }
    Ok(())
}
