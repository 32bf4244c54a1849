//! What a link's data frames hold, and what their first bytes tell before the task sees them.
//!
//! Invariant: [`batch_in`] finds exactly the commands that decoding the frame would give.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

use crate::transport::BUFFER_BYTES;
use quorate_consensus::{Command, Message, batches::BatchMessage, certify::Endorsement, read_batch};

/// What travels between two replicas in one frame.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub enum Frame {
    /// For consensus.
    Consensus(Message),
    /// For certification.
    Endorsement(Endorsement),
    /// About batches.
    Batch(BatchMessage),
}

/// How the bytes of [`Frame::Endorsement`] begin.
const ENDORSEMENT: u8 = 1;

/// Whether a frame passes the others of its peer: an endorsement is small, and what it is about waits for it, not for the blocks
/// that came before.
pub(super) fn passes(frame: &[u8]) -> bool {
    frame.first() == Some(&ENDORSEMENT)
}

/// How the bytes of a [`Frame::Consensus`] with [`Message::Commands`] begin.
const BATCH: [u8; 2] = [0, 4];

/// The commands of a frame that is a sound batch, without a copy of their bytes.
#[must_use]
pub fn batch_in(frame: &Bytes) -> Option<Vec<Command>> {
    let commands = frame.strip_prefix(&BATCH)?;
    // A smaller frame shares the memory of its connection, which a command must not keep alive.
    read_batch(if frame.len() > BUFFER_BYTES {
        frame.slice_ref(commands)
    } else {
        Bytes::copy_from_slice(commands)
    })
}
