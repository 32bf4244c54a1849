//! Converts a proposal to an outline, which omits commands that the receiver already has, and back again
//! (rules BATCH-2, BATCH-3).
//!
//! Outlines are not signed. Invariant: a reassembled block is subject to the same limits as a decoded block.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::sync::Arc;

use super::store::{BatchStore, CommandRun};
use crate::{
    chain::{
        block::{Block, Payload, read_bounded_list},
        command::Command,
    },
    limits::{MAX_BLOCK_BYTES, MAX_BLOCK_COMMANDS},
    message::{Message, Proposal},
    pbft::{PbftMessage, PrePrepare},
    voting::slot::Slot,
};
use quorate_types::Digest;

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum BatchMessage {
    /// A proposal that references batches by digest.
    Outline(Box<ProposalOutline>),
    /// A request for the full proposal (rule BATCH-4).
    Missing {
        /// The view and height of the proposed block.
        slot: Slot,
        /// The digests of the batches that did not arrive.
        #[borsh(deserialize_with = "read_list_within_command_limit")]
        batches: Vec<Digest>,
    },
}

/// A proposal in which runs of commands are replaced by references to batches.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ProposalOutline {
    /// The proposal. Its block contains only the commands that are not referenced in `runs`.
    pub message: Message,
    /// The referenced runs of commands, in block order.
    #[borsh(deserialize_with = "read_list_within_command_limit")]
    pub runs: Vec<CommandRun>,
}

impl ProposalOutline {
    /// Builds a shortened proposal (an outline) from a full one, by removing the commands that `runs`
    /// references in stored batches.
    pub(super) fn from_proposal(whole: &Message, runs: Vec<CommandRun>) -> Self {
        let commands = commands_of(whole);
        let mut inline = Vec::new();
        let mut previous_run_end = 0;
        for run in &runs {
            let run_start = usize::from(run.at);
            inline.extend_from_slice(&commands[previous_run_end..run_start]);
            previous_run_end = run_start + usize::from(run.count);
        }
        inline.extend_from_slice(&commands[previous_run_end..]);
        Self { message: with_payload(whole.clone(), Payload::new(inline)), runs }
    }

    pub(super) fn missing_batches(&self, store: &BatchStore) -> impl Iterator<Item = Digest> {
        self.runs.iter().map(|run| run.batch).filter(|batch| store.get(batch).is_none())
    }

    /// Rebuilds the full proposal, by inserting each run (a range of commands in a stored batch) between the
    /// commands that were sent inline. Returns `None` if a run's batch is not stored, a run is out of order
    /// or out of bounds, or the block would be too large.
    pub(super) fn reassemble(self, store: &BatchStore) -> Option<Message> {
        if self.runs.is_empty() {
            return Some(self.message);
        }
        let mut inline = commands_of(&self.message);
        let count = inline.len() + self.runs.iter().map(|run| usize::from(run.count)).sum::<usize>();
        // BATCH-3: the reassembled block must obey the same count and size limits as a decoded one.
        if count > MAX_BLOCK_COMMANDS {
            return None;
        }
        let mut commands = Vec::with_capacity(count);
        for run in &self.runs {
            // `run.at` is the run's index in the block, so inline commands fill the gap up to it.
            let gap = usize::from(run.at).checked_sub(commands.len())?;
            let inline_before_run = inline.split_off(..gap)?;
            commands.extend_from_slice(inline_before_run);
            let batch = store.get(&run.batch)?;
            commands.extend_from_slice(batch.get(run.range_in_batch())?);
        }
        commands.extend_from_slice(inline);
        let payload = Payload::new(commands);
        (payload.size_bytes() <= MAX_BLOCK_BYTES).then(|| with_payload(self.message, payload))
    }
}

pub(super) fn proposed_block(message: &Message) -> Option<&Block> {
    let (Message::Proposal(Proposal { block, .. })
    | Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. }))) = message
    else {
        return None;
    };
    Some(block)
}

fn commands_of(message: &Message) -> &[Command] {
    proposed_block(message).map_or(&[], |block| block.payload().commands())
}

fn with_payload(mut message: Message, payload: Payload) -> Message {
    if let Message::Proposal(Proposal { block, .. })
    | Message::Pbft(PbftMessage::PrePrepare(PrePrepare { block, .. })) = &mut message
    {
        *block = Arc::new(Block::new(block.view(), block.proposer(), block.justify().clone(), payload));
    }
    message
}

fn read_list_within_command_limit<T: BorshDeserialize, R: io::Read>(reader: &mut R) -> io::Result<Vec<T>> {
    read_bounded_list(reader, MAX_BLOCK_COMMANDS)
}
