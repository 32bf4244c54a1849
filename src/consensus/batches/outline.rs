//! A proposal without the commands that its receiver has, and the way back (rules BATCH-2, BATCH-3).
//!
//! Nobody signs an outline. Invariant: a block that is put together keeps the limits of one that is decoded.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::sync::Arc;

use super::store::{Run, Store};
use crate::{
    chain::{
        block::{Block, Payload, bounded_list},
        command::Command,
    },
    limits::{MAX_BLOCK_BYTES, MAX_BLOCK_COMMANDS},
    message::{Message, Proposal},
    pbft::{PbftMessage, PrePrepare},
    voting::slot::Slot,
};
use quorate_types::Digest;

/// What replicas say to each other about batches.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum BatchMessage {
    /// A proposal that names batches.
    Outline(Box<Outline>),
    /// Asks for the whole proposal (rule BATCH-4).
    Missing {
        /// Its block's view and height.
        slot: Slot,
        /// The batches that did not come.
        #[borsh(deserialize_with = "one_a_command")]
        batches: Vec<Digest>,
    },
}

/// A proposal that names batches.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Outline {
    /// The proposal, whose block has only the commands that are in no run.
    pub message: Message,
    /// The runs, in the block's order.
    #[borsh(deserialize_with = "one_a_command")]
    pub runs: Vec<Run>,
}

impl Outline {
    /// A proposal without these runs of its commands.
    pub(super) fn of(whole: &Message, runs: Vec<Run>) -> Self {
        let (commands, mut carried, mut next) = (commands_of(whole), Vec::new(), 0);
        for run in &runs {
            carried.extend_from_slice(&commands[next..usize::from(run.at)]);
            next = usize::from(run.at) + usize::from(run.count);
        }
        carried.extend_from_slice(&commands[next..]);
        Self { message: with_payload(whole.clone(), Payload::new(carried)), runs }
    }

    pub(super) fn missing(&self, store: &Store) -> impl Iterator<Item = Digest> {
        self.runs.iter().map(|run| run.batch).filter(|batch| store.get(batch).is_none())
    }

    /// The whole proposal; `None` when a run is out of order or out of bounds.
    pub(super) fn fill(self, store: &Store) -> Option<Message> {
        if self.runs.is_empty() {
            return Some(self.message);
        }
        let mut carried = commands_of(&self.message);
        let count = carried.len() + self.runs.iter().map(|run| usize::from(run.count)).sum::<usize>();
        let mut commands = (count <= MAX_BLOCK_COMMANDS).then(|| Vec::with_capacity(count))?;
        for run in &self.runs {
            let before = usize::from(run.at).checked_sub(commands.len())?;
            commands.extend_from_slice(carried.split_off(..before)?);
            commands.extend_from_slice(store.get(&run.batch)?.get(run.in_batch())?);
        }
        commands.extend_from_slice(carried);
        let payload = Payload::new(commands);
        (payload.size_bytes() <= MAX_BLOCK_BYTES).then(|| with_payload(self.message, payload))
    }
}

/// The block that a message proposes, in any protocol.
pub(super) fn proposed(message: &Message) -> Option<&Block> {
    let (Message::Proposal(Proposal { block, .. })
    | Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. }))) = message
    else {
        return None;
    };
    Some(block)
}

fn commands_of(message: &Message) -> &[Command] {
    proposed(message).map_or(&[], |block| block.payload().commands())
}

fn with_payload(mut message: Message, payload: Payload) -> Message {
    if let Message::Proposal(Proposal { block, .. })
    | Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. })) = &mut message
    {
        *block = Arc::new(Block::new(block.view(), block.proposer(), block.justify().clone(), payload));
    }
    message
}

fn one_a_command<T: BorshDeserialize, R: io::Read>(reader: &mut R) -> io::Result<Vec<T>> {
    bounded_list(reader, MAX_BLOCK_COMMANDS)
}
