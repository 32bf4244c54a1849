//! Commands on their way into a block: from submitters, from peers, to peers.
//!
//! It orders none. Invariant: a command that is in a block here waits like any other until one with it is committed.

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

    /// Sends a command to all, in one batch with those that were put out just before it and have not left (rule CONS-D5).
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

    /// Tells a peer which of its commands are committed (rule CONS-D1).
    fn tell_committed(&mut self, now: Millis, to: ReplicaIndex, committed: Vec<Digest>) {
        if !committed.is_empty() && self.rate_limiter.admit(now, to, Answer::Committed, 0) {
            let position = self.position();
            let messages = position.into_iter().chain([Message::Committed(committed)]);
            self.outputs.extend(messages.map(|message| Output::Send { to, message }));
        }
    }

    /// Rule CONS-D1.
    pub(super) fn said_committed(&mut self, by: ReplicaIndex, digests: Vec<Digest>) {
        let one_honest = self.committee.size().one_honest();
        digests.into_iter().for_each(|digest| self.pending.said_committed(digest, by, one_honest));
    }
}

impl<P> Machine<P> {
    /// Some peer may lack the commands that this replica waits for, and rest.
    pub(crate) fn spread_oldest(&mut self) {
        let commands = self.pending.oldest(None);
        if !commands.is_empty() {
            self.batch_room = 0;
            self.outputs.push_back(Output::Broadcast(Message::Commands(commands)));
        }
    }

    /// The commands of a block that follows these.
    pub(crate) fn payload_after(&mut self, path: &[Arc<Block>]) -> Payload {
        let earlier: Vec<_> = path.iter().map(|block| block.payload()).collect();
        self.pending.next_payload(&earlier, self.room.bytes())
    }

    /// Puts a block into the tree and the journal, once, and its commands among the waiting ones.
    pub(crate) fn store_block(&mut self, block: &Arc<Block>) {
        if self.tree.contains(block.id()) {
            return;
        }
        self.tree.insert(Arc::clone(block));
        self.outputs.push_back(Output::Persist(Record::Block(Arc::clone(block))));
        self.wait_for_commands_of(block);
    }

    /// A block's commands wait like any others: whether it is committed or not, all shall know them.
    pub(crate) fn wait_for_commands_of(&mut self, block: &Block) {
        self.pending.insert_block(block.proposer(), block.payload());
    }
}
