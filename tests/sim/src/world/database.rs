//! Models the journal position that each replica's database records, and the check against it at startup.
//!
//! The record is derived from the messages that the replica sent, not from its own state. Invariants: an
//! intact journal is never refused, and no replica with a database starts on a journal that lacks a recorded
//! signature.

use std::collections::BTreeMap;

use super::{ConsensusWorld, Participant};
use crate::{disk::Crash, stress::StressKind, wire::WirePayload};
use quorate_consensus::{Message, PbftMessage, PrePrepare, Slot};
use quorate_cycle::JournalPosition;
use quorate_types::{Epoch, Height, ReplicaIndex};

const EPOCH: Epoch = Epoch::new(1);

#[derive(Debug, Default)]
pub(super) struct Databases {
    newest_vote: BTreeMap<ReplicaIndex, Slot>,
    recorded: BTreeMap<ReplicaIndex, JournalPosition>,
}

impl Databases {
    pub(super) fn record_sent(&mut self, replica: ReplicaIndex, words: &WirePayload) {
        let slot = if let WirePayload::Consensus(Message::Vote(vote)) = words {
            Slot::for_view(vote.view)
        } else if let WirePayload::Consensus(Message::Pbft(
            PbftMessage::Prepare(vote)
            | PbftMessage::Commit(vote)
            | PbftMessage::PrePrepare(PrePrepare { prepare: vote, .. }),
        )) = words
        {
            Slot { view: vote.view, height: vote.height }
        } else {
            return;
        };
        let newest = self.newest_vote.entry(replica).or_default();
        *newest = slot.max(*newest);
    }

    pub(super) fn newest_vote(&self, replica: ReplicaIndex) -> Slot {
        self.newest_vote.get(&replica).copied().unwrap_or_default()
    }

    /// Records the replica's journal position in its simulated database. Does nothing before the replica's
    /// first vote, because a journal that loses only blocks from before that vote has lost no signature and
    /// must not be refused at startup.
    pub(super) fn store(&mut self, replica: ReplicaIndex, height: Height) {
        if let Some(signed) = self.newest_vote.get(&replica).copied() {
            self.recorded.insert(replica, JournalPosition { epoch: EPOCH, signed, height });
        }
    }
}

impl ConsensusWorld<'_> {
    /// Returns whether a replica that has just opened its journal may run. In random scenarios it always may,
    /// as if it had no database.
    pub(super) fn check_journal(&mut self, replica: ReplicaIndex) -> bool {
        let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) else { return true };
        let Some((core, recorded)) = node.core().zip(self.databases.recorded.get(&replica)) else {
            return true;
        };
        let found =
            JournalPosition { epoch: EPOCH, signed: core.signed_slot(), height: core.committed_height() };
        let is_refused = found.is_older_than(*recorded);
        let is_whole = self.scenario.is_correct(replica) && self.scenario.plants.is_empty();
        self.invariants.require(!(is_refused && is_whole), || {
            format!("{replica}'s database refuses its intact journal")
        });
        if self.scenario.stress != Some(StressKind::OlderJournal) {
            return true;
        }
        self.invariants.require(is_refused || found.signed >= recorded.signed, || {
            format!("{replica} starts on a journal that lacks signatures recorded in its database")
        });
        if is_refused {
            node.crash(Crash::Process);
            self.gone.insert(replica);
            *self.faults.entry("journal refused by the database").or_default() += 1;
        }
        !is_refused
    }
}
