//! Pending commands: accepts them from submitters and peers, and gossips them to peers.
//!
//! This module does not order commands. Invariant: a command in an uncommitted block stays pending until a
//! block that contains it is committed.

use std::sync::Arc;

use super::{Agreement, Machine, Output, Rejected};
use crate::{
    chain::{
        block::{Block, Payload},
        command::Command,
    },
    limits::{BATCH_BYTES, MAX_GOSSIP_COMMANDS},
    mempool::pending::{Admission, Admissions, Share},
    message::Message,
    storage::record::Record,
    sync::rate_limiter::Answer,
};
use quorate_types::{Digest, Millis, ReplicaIndex};

impl<P> Machine<P>
where
    Self: Agreement,
{
    pub(super) fn handle_submission(&mut self, share: Share, command: Command) -> Result<(), Rejected> {
        match self.pending.insert(self.me, share, command.clone()) {
            Admission::Waits => {
                self.spread(command);
                Ok(())
            }
            Admission::Known => Ok(()),
            Admission::Full => Err(Rejected::PendingFull),
        }
    }

    pub(super) fn handle_submissions(&mut self, commands: Vec<Command>) -> Result<(), Rejected> {
        let Admissions { new, is_full, .. } = self.pending.insert_batch(self.me, commands);
        self.pending.newest(self.me, new).into_iter().for_each(|command| self.spread(command));
        if is_full { Err(Rejected::PendingFull) } else { Ok(()) }
    }

    /// Broadcasts a command. If the last queued output is a batch with free space, the command joins that
    /// batch (rule CONS-D5).
    fn spread(&mut self, command: Command) {
        let bytes = command.size_bytes();
        if let Some(Output::Broadcast(Message::Commands(leaving))) = self.outputs.back_mut()
            && leaving.len() < MAX_GOSSIP_COMMANDS
            && bytes <= self.batch_room
        {
            self.batch_room -= bytes;
            leaving.push(command);
        } else {
            self.batch_room = BATCH_BYTES.saturating_sub(bytes);
            self.outputs.push_back(Output::Broadcast(Message::Commands(vec![command])));
        }
    }

    pub(super) fn handle_commands(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        commands: Vec<Command>,
    ) -> Result<(), Rejected> {
        let Admissions { committed, is_full, .. } = self.pending.insert_batch(from, commands);
        self.tell_committed(now, from, committed);
        if is_full { Err(Rejected::PendingFull) } else { Ok(()) }
    }

    /// Notifies a peer which of the commands that it sent are already committed (rule CONS-D1).
    fn tell_committed(&mut self, now: Millis, to: ReplicaIndex, committed: Vec<Digest>) {
        if !committed.is_empty() && self.rate_limiter.admit(now, to, Answer::Committed, 0) {
            let position = self.position();
            let messages = position.into_iter().chain([Message::Committed(committed)]);
            self.outputs.extend(messages.map(|message| Output::Send { to, message }));
        }
    }

    /// Records a peer's claim that these commands are committed. A command is dropped after f + 1 such claims
    /// (rule CONS-D1).
    pub(super) fn said_committed(&mut self, by: ReplicaIndex, digests: Vec<Digest>) {
        let one_honest = self.committee.size().one_honest();
        digests.into_iter().for_each(|digest| self.pending.said_committed(digest, by, one_honest));
    }
}

impl<P> Machine<P> {
    /// Rebroadcasts the oldest pending commands, because a peer that missed them may be idle.
    pub(crate) fn spread_oldest(&mut self) {
        let commands = self.pending.oldest(None);
        if !commands.is_empty() {
            self.batch_room = 0;
            self.outputs.push_back(Output::Broadcast(Message::Commands(commands)));
        }
    }

    /// Selects the commands for a block that extends `path`.
    pub(crate) fn payload_after(&mut self, path: &[Arc<Block>]) -> Payload {
        let earlier: Vec<_> = path.iter().map(|block| block.payload()).collect();
        self.pending.next_payload(&earlier, self.room.bytes())
    }

    /// Adds a block to the tree and the journal, and its commands to the pending queue. Does nothing if the
    /// block is already stored.
    pub(crate) fn store_block(&mut self, block: &Arc<Block>) {
        if self.tree.contains(block.id()) {
            return;
        }
        self.tree.insert(Arc::clone(block));
        self.outputs.push_back(Output::Persist(Record::Block(Arc::clone(block))));
        self.wait_for_commands_of(block);
    }

    /// Adds a block's commands to the pending queue, so that they reach all replicas even if the block is
    /// never committed.
    pub(crate) fn wait_for_commands_of(&mut self, block: &Block) {
        self.pending.insert_block(block.proposer(), block.payload());
    }
}
