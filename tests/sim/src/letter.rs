//! What travels between replicas: consensus' messages and endorsements, with sender and receiver.
//!
//! It carries nothing anywhere. Invariant: what arrives is what a link would decode from the words' bytes.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::adversary::Side;
use quorate_consensus::{Message, PbftMessage, certify::Endorsement, read_batch};
use quorate_types::{ReplicaIndex, View};

/// What one replica says to another.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Words {
    /// Consensus.
    Consensus(Message),
    /// A signature over a document that the sender derived.
    Endorsement(Endorsement),
}

impl From<Message> for Words {
    fn from(message: Message) -> Self {
        Self::Consensus(message)
    }
}

impl From<Endorsement> for Words {
    fn from(endorsement: Endorsement) -> Self {
        Self::Endorsement(endorsement)
    }
}

/// The view of a vote, or of a word about a view that is given up; `None` of all else.
#[must_use]
pub const fn voted_view(message: &Message) -> Option<View> {
    match message {
        Message::Vote(vote) | Message::Pbft(PbftMessage::Prepare(vote) | PbftMessage::Commit(vote)) => {
            Some(vote.view)
        }
        Message::Timeout(timeout) => Some(timeout.view),
        Message::Pbft(PbftMessage::ViewChange(change)) => Some(change.view),
        Message::Proposal(_)
        | Message::Certificates(_)
        | Message::Commands(_)
        | Message::BlockRequest(_)
        | Message::BlockResponse(_)
        | Message::CheckpointVote(_)
        | Message::Checkpoint(_)
        | Message::Gone(_)
        | Message::ChunkRequest(_)
        | Message::Chunks(_)
        | Message::Committed(_)
        | Message::Pbft(_) => None,
    }
}

/// Passes words through their encoding, and knows for a while what came out: a broadcast reaches every replica, and the same
/// bytes always mean the same.
#[derive(Debug, Default)]
pub struct Codec {
    lately: BTreeMap<Vec<u8>, Option<Words>>,
}

impl Codec {
    /// So many are kept, then none: a broadcast reaches all replicas within far fewer.
    const MOST: usize = 1024;

    /// Larger words are not kept.
    const LARGE_BYTES: usize = 64 * 1024;

    /// What a link would decode from the words' bytes, if anything.
    ///
    /// # Panics
    /// Never: writing to memory does not fail.
    #[must_use]
    pub fn pass(&mut self, words: &Words) -> Option<Words> {
        let bytes = borsh::to_vec(words).expect("writing to memory does not fail");
        if bytes.len() > Self::LARGE_BYTES {
            // As on a link, a batch's commands stay in the bytes in which they came.
            let Words::Consensus(Message::Commands(commands)) = words else {
                return borsh::from_slice(&bytes).ok();
            };
            let batch = read_batch(borsh::to_vec(commands).ok()?.into())?;
            return Some(Message::Commands(batch).into());
        }
        if let Some(known) = self.lately.get(&bytes) {
            return known.clone();
        }
        let decoded = borsh::from_slice(&bytes).ok();
        if self.lately.len() >= Self::MOST {
            self.lately.clear();
        }
        self.lately.insert(bytes, decoded.clone());
        decoded
    }
}

/// Words between two replicas.
#[derive(Clone, Debug)]
pub struct Letter {
    /// Who sends it.
    pub from: ReplicaIndex,
    /// To whom.
    pub to: ReplicaIndex,
    /// What it says.
    pub words: Words,
    /// What one adversary tells another with it. Honest replicas do not see it.
    pub mark: Option<Side>,
}
