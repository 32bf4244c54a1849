//! Pending commands: accepts them from submitters and peers, and gossips them to peers.
//!
//! This module does not order commands. Invariant: a command in an uncommitted block stays pending until a
//! block that contains it is committed.

use std::sync::Arc;

use super::{Agreement, InputRejection, Machine, Output};
use crate::{
    chain::{
        block::{Block, Payload},
        command::Command,
    },
    limits::{BATCH_BYTES, MAX_GOSSIP_COMMANDS},
    mempool::pending::{BatchAdmission, CommandClass, MempoolAdmission},
    message::Message,
    storage::record::ConsensusRecord,
    sync::rate_limiter::ResponseKind,
};
use quorate_types::{Digest, Millis, ReplicaIndex};

impl<P> Machine<P>
where
    Self: Agreement,
{
    /// Queues one of this replica's commands against the quota of `class`, and broadcasts it if it is new.
    pub(super) fn handle_submission(
        &mut self,
        class: CommandClass,
        command: Command,
    ) -> Result<(), InputRejection> {
        match self.pending.insert(self.me, class, command.clone()) {
            MempoolAdmission::Waits => {
                // The command is new, and now waits for a block.
                self.broadcast_command(command);
                Ok(())
            }
            MempoolAdmission::Known => Ok(()),
            MempoolAdmission::Full => Err(InputRejection::PendingFull),
        }
    }

    /// Queues several of this replica's commands, and broadcasts the new ones. Fails if the quota ran out.
    /// The commands that fitted stay queued.
    pub(super) fn handle_submissions(&mut self, commands: Vec<Command>) -> Result<(), InputRejection> {
        let BatchAdmission { new, is_full, .. } = self.pending.insert_batch(self.me, commands);
        for command in self.pending.newest_commands(self.me, new) {
            self.broadcast_command(command);
        }
        if is_full { Err(InputRejection::PendingFull) } else { Ok(()) }
    }

    /// Broadcasts a command. If the last queued output is a batch with free space, the command joins that
    /// batch (rule CONS-D5).
    fn broadcast_command(&mut self, command: Command) {
        let bytes = command.size_bytes();
        if let Some(Output::Broadcast(Message::Commands(batch))) = self.outputs.back_mut()
            && batch.len() < MAX_GOSSIP_COMMANDS
            && bytes <= self.batch_bytes_left
        {
            self.batch_bytes_left -= bytes;
            batch.push(command);
        } else {
            self.batch_bytes_left = BATCH_BYTES.saturating_sub(bytes);
            self.outputs.push_back(Output::Broadcast(Message::Commands(vec![command])));
        }
    }

    /// Queues the commands that a peer forwarded, and replies with those that are already committed. Fails if
    /// the peer's quota ran out. The commands that fitted stay queued.
    pub(super) fn handle_commands(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        commands: Vec<Command>,
    ) -> Result<(), InputRejection> {
        let BatchAdmission { committed, is_full, .. } = self.pending.insert_batch(from, commands);
        self.send_committed_digests(now, from, committed);
        if is_full { Err(InputRejection::PendingFull) } else { Ok(()) }
    }

    /// Notifies a peer which of the commands that it sent are already committed (rule CONS-D1).
    fn send_committed_digests(&mut self, now: Millis, to: ReplicaIndex, committed: Vec<Digest>) {
        if !committed.is_empty() && self.rate_limiter.try_admit_response(now, to, ResponseKind::Committed, 0)
        {
            // Send this replica's progress first, or the peer might go idle while it is still behind.
            let position = self.position();
            let messages = position.into_iter().chain([Message::Committed(committed)]);
            self.outputs.extend(messages.map(|message| Output::Send { to, message }));
        }
    }

    /// Records that peer `by` reports these commands as committed. A pending command is dropped once f + 1
    /// peers have reported it (rule CONS-D1).
    pub(super) fn handle_committed_digests(&mut self, by: ReplicaIndex, digests: Vec<Digest>) {
        let one_honest = self.committee.size().weak_quorum();
        digests.into_iter().for_each(|digest| self.pending.record_commit_report(digest, by, one_honest));
    }
}

impl<P> Machine<P> {
    /// Rebroadcasts the oldest pending commands, because a peer that missed them may be idle.
    pub(crate) fn rebroadcast_oldest_commands(&mut self) {
        let commands = self.pending.oldest_commands_to_gossip(None);
        if !commands.is_empty() {
            // Keep new commands from being appended to this message.
            self.batch_bytes_left = 0;
            self.outputs.push_back(Output::Broadcast(Message::Commands(commands)));
        }
    }

    /// Selects the commands for a block that extends `path`.
    pub(crate) fn select_payload_after(&mut self, path: &[Arc<Block>]) -> Payload {
        let earlier: Vec<_> = path.iter().map(|block| block.payload()).collect();
        self.pending.next_payload(&earlier, self.block_size_limit.limit_bytes())
    }

    /// Adds a block to the tree and the journal, and its commands to the pending queue. Does nothing if the
    /// block is already stored.
    pub(crate) fn store_block(&mut self, block: &Arc<Block>) {
        if self.tree.contains(block.id()) {
            return;
        }
        self.tree.insert(Arc::clone(block));
        self.outputs.push_back(Output::Persist(ConsensusRecord::Block(Arc::clone(block))));
        self.add_pending_commands_of(block);
    }

    /// Adds a block's commands to the pending queue, so that they reach all replicas even if the block is
    /// never committed.
    pub(crate) fn add_pending_commands_of(&mut self, block: &Block) {
        self.pending.insert_block(block.proposer(), block.payload());
    }
}
