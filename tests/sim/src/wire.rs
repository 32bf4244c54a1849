//! The messages that simulated replicas exchange: consensus messages and endorsements, with sender and
//! recipient.
//!
//! Delivery is implemented elsewhere. Invariant: a recipient gets exactly what a real link would decode from
//! the encoded message.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::adversary::TwinSide;
use quorate_consensus::{Message, PbftMessage, certify::Endorsement, read_batch};
use quorate_types::{ReplicaIndex, View};

/// The content of a message from one replica to another.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum WirePayload {
    /// A consensus protocol message.
    Consensus(Message),
    /// A signature over a document that the sender derived.
    Endorsement(Endorsement),
}

impl From<Message> for WirePayload {
    fn from(message: Message) -> Self {
        Self::Consensus(message)
    }
}

impl From<Endorsement> for WirePayload {
    fn from(endorsement: Endorsement) -> Self {
        Self::Endorsement(endorsement)
    }
}

/// Returns the view of a vote, timeout or view change, and `None` for any other message.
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

/// Round-trips messages through their wire encoding. Results are cached, because a broadcast delivers the
/// same bytes to every replica.
#[derive(Debug, Default)]
pub struct RoundTripCodec {
    cache: BTreeMap<Vec<u8>, Option<WirePayload>>,
}

impl RoundTripCodec {
    /// The number of entries at which the cache of decoded messages is cleared. It is far more than the
    /// number of messages that are sent while one broadcast reaches all replicas.
    const MAX_CACHE_ENTRIES: usize = 1024;

    /// The size above which messages are not cached.
    const MAX_CACHED_BYTES: usize = 64 * 1024;

    /// Encodes and decodes a message as a real link would. Returns `None` if decoding fails.
    #[must_use]
    pub fn round_trip(&mut self, words: &WirePayload) -> Option<WirePayload> {
        let bytes = borsh::to_vec(words).expect("writing to memory does not fail");
        if bytes.len() > Self::MAX_CACHED_BYTES {
            // As on a real link, the commands of a batch share the receive buffer.
            let WirePayload::Consensus(Message::Commands(commands)) = words else {
                return borsh::from_slice(&bytes).ok();
            };
            let batch = read_batch(borsh::to_vec(commands).ok()?.into())?;
            return Some(Message::Commands(batch).into());
        }
        if let Some(known) = self.cache.get(&bytes) {
            return known.clone();
        }
        let decoded = borsh::from_slice(&bytes).ok();
        if self.cache.len() >= Self::MAX_CACHE_ENTRIES {
            self.cache.clear();
        }
        self.cache.insert(bytes, decoded.clone());
        decoded
    }
}

/// A message between two replicas, with its sender and recipient.
#[derive(Clone, Debug)]
pub struct SimMessage {
    /// The sending replica.
    pub from: ReplicaIndex,
    /// The receiving replica.
    pub to: ReplicaIndex,
    /// The content of the message.
    pub words: WirePayload,
    /// If the sender is a twin (two instances with one key), the instance that sent the message. Only other
    /// adversaries can read this field.
    pub mark: Option<TwinSide>,
}
