//! The payload of a link's data frames, and functions that classify a frame by its first bytes before it
//! reaches the task.
//!
//! Invariant: [`decode_batch`] returns exactly the commands that fully decoding the frame would produce.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

use crate::transport::BUFFER_BYTES;
use quorate_consensus::{Command, Message, batches::BatchMessage, certify::Endorsement, read_batch};

/// The payload of one data frame between two replicas.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub enum PeerPayload {
    Consensus(Message),
    /// An endorsement, used to certify a document.
    Endorsement(Endorsement),
    /// A message of the batch layer, which disseminates commands.
    Batch(BatchMessage),
}

/// The first byte of an encoded [`PeerPayload::Endorsement`].
const ENDORSEMENT_TAG: u8 = 1;

/// Returns whether a frame may overtake other frames from the same peer. Endorsements may: they are small,
/// and certifying a document should not have to wait for earlier blocks.
pub(super) fn is_priority_frame(frame: &[u8]) -> bool {
    frame.first() == Some(&ENDORSEMENT_TAG)
}

/// The first bytes of an encoded [`PeerPayload::Consensus`] that contains [`Message::Commands`].
const BATCH_PREFIX: [u8; 2] = [0, 4];

/// Returns the commands in a frame if it is a valid batch. The commands of a large frame are not copied.
#[must_use]
pub fn decode_batch(frame: &Bytes) -> Option<Vec<Command>> {
    let commands = frame.strip_prefix(&BATCH_PREFIX)?;
    // A small frame shares its connection's read buffer. Copy it, so that a command does not keep that buffer
    // alive.
    let bytes =
        if frame.len() > BUFFER_BYTES { frame.slice_ref(commands) } else { Bytes::copy_from_slice(commands) };
    read_batch(bytes)
}
