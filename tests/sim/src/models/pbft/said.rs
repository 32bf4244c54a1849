//! What replicas say in PBFT, without signatures, and what one of them may say after what.
//!
//! Invariant: messages that differ only in who signed their certificates are one statement.

use std::{collections::BTreeSet, mem::discriminant, rc::Rc};

use crate::models::place;
use quorate_consensus::{BlockId, Message, PbftMessage, PrePrepare, QuorumCertificate, ViewChange, Vote};
use quorate_types::{Height, View};

/// All that one replica has said.
pub(super) type Said = Rc<BTreeSet<Statement>>;

/// A block in a slot: what votes and certificates are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ballot {
    pub(super) view: View,
    pub(super) height: Height,
    pub(super) block: BlockId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Prepare,
    Commit,
}

/// What a view change claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    pub(super) sender: u8,
    /// `None` is the genesis.
    pub(super) decided: Option<Ballot>,
    pub(super) prepared: Option<Ballot>,
}

impl Claim {
    fn of(change: &ViewChange) -> Self {
        let ballot = |qc: &QuorumCertificate| Ballot { view: qc.view, height: qc.height, block: qc.block };
        Self {
            sender: place(change.sender),
            decided: (change.decided.height > Height::ZERO).then(|| ballot(&change.decided)),
            prepared: change.prepared.as_ref().map(|prepared| ballot(&prepared.certificate)),
        }
    }
}

/// A primary's prepare stands for its proposal, too.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Statement {
    Prepare(Ballot),
    Commit(Ballot),
    ViewChange(View, Claim),
    NewView(View, Vec<Claim>),
}

impl Statement {
    pub(super) fn of(message: &Message) -> Option<Self> {
        let Message::Pbft(message) = message else { return None };
        let ballot = |vote: &Vote| Ballot { view: vote.view, height: vote.height, block: vote.block };
        match message {
            PbftMessage::PrePrepare(PrePrepare { prepare, .. }) | PbftMessage::Prepare(prepare) => {
                Some(Self::Prepare(ballot(prepare)))
            }
            PbftMessage::Commit(commit) => Some(Self::Commit(ballot(commit))),
            PbftMessage::ViewChange(change) => Some(Self::ViewChange(change.view, Claim::of(change))),
            PbftMessage::NewView(begun) => {
                Some(Self::NewView(begun.view, begun.changes.iter().map(Claim::of).collect()))
            }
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

/// A replica makes one statement of a kind for a slot, none in a view that it has left, and none that its peers must refuse.
pub(super) fn check<'a>(mut earlier: Vec<&'a Statement>, says: &'a [Statement]) -> Result<(), String> {
    for new in says {
        if earlier.contains(&new) {
            continue;
        }
        let is_second = |old: &Statement| discriminant(old) == discriminant(new) && old.slot() == new.slot();
        if let Some(old) = earlier.iter().find(|old| is_second(old) || old.slot().0 > new.slot().0) {
            return Err(format!("contradicts {old:?} by {new:?}"));
        }
        if let Statement::ViewChange(view, Claim { decided, prepared, .. }) = new
            && decided.iter().chain(prepared).any(|ballot| ballot.view >= *view)
        {
            return Err(format!("asks for a view that it knows to have begun: {new:?}"));
        }
        earlier.push(new);
    }
    Ok(())
}
