//! Shrinks proposals by referencing command batches by digest, so that a command crosses each link only once.
//!
//! [`BatchTracker`] sits between a [`Core`](crate::Core) and the network, for every protocol. Like the core
//! it is sans-IO, and it persists nothing across a restart. Invariant: the core only receives full proposals,
//! which it verifies and makes durable as usual. So this module can delay a decision but cannot change it.
//!
//! # Rules
//!
//! - **BATCH-1** A replica stores the batches that it sends and receives (CONS-D5), keyed by a digest of
//!   their commands that it computes itself. It keeps each batch until its last command is committed, subject
//!   to a per-submitter quota. Small batches are not stored, so a single command is sent inline in the block.
//!   A batch above the size limit for submitters is rejected.
//! - **BATCH-2** A leader sends a new proposal as an *outline*. Runs of commands from stored batches are
//!   replaced by references, and all other commands are sent inline. A retransmitted proposal is sent in
//!   full.
//! - **BATCH-3** The receiver reassembles the block. It rejects an outline that points past the end of a
//!   batch or exceeds the block limits. An outline that references different commands than the leader signed
//!   yields a different block, which the core rejects.
//! - **BATCH-4** An outline waits briefly for a batch that is still in flight, and later votes and proposals
//!   from the same sender queue behind it. On timeout the receiver drops the outline and sends the missing
//!   digests to the leader.
//! - **BATCH-5** The leader replies once with the full proposal. For a penalty period, it sends that peer all
//!   commands from the submitters of the missing batches inline. The period doubles on each repeat. So a
//!   submitter that withholds a batch, or sends two versions of it, costs the committee a few round trips but
//!   no view change.

mod outline;
mod store;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use crate::{
    chain::{block::Block, command::Command},
    limits::{MAX_BLOCK_BYTES, MAX_COMMAND_BYTES, PBFT_WINDOW},
    machine::InputRejection,
    message::Message,
    pbft::PbftMessage,
    voting::slot::Slot,
};
use outline::proposed_block;
pub use outline::{BatchMessage, ProposalOutline};
use quorate_types::{Digest, Height, Millis, ReplicaIndex};
use store::BatchStore;
pub use store::CommandRun;

/// The minimum size of a batch that is referenced by digest. A smaller batch fits into the same packet as the
/// proposal.
pub const MIN_REFERENCED_BATCH_BYTES: usize = 1024;

/// How long a proposal that references a missing batch waits for it (BATCH-4). The batch comes directly from
/// its submitter while the reference goes through the leader, so only scheduling or queueing delays can make
/// the batch late.
const BATCH_TIMEOUT: Millis = Millis::new(20);

/// The maximum number of messages per peer that queue behind a proposal with a missing batch. It is several
/// times the number of messages that a PBFT primary can have in flight.
const MAX_QUEUED_MESSAGES: usize = 32;

/// How long a submitter's commands are sent inline, instead of by reference, after one of its batches first
/// fails to reach a peer (BATCH-5). It is short, because one miss may be an accident. The period doubles on
/// each repeat, up to `LONGEST_PENALTY`.
const FIRST_PENALTY: Millis = Millis::new(50);
const LONGEST_PENALTY: Millis = Millis::from_secs(60);

/// The time after which a submitter's penalty is reset. The penalty is a period in which its commands are
/// sent inline because a peer missed one of its batches. If no batch is missed for this long after a penalty
/// ends, the next penalty is `FIRST_PENALTY` again.
const PENALTY_RESET_INTERVAL: Millis = Millis::from_secs(5);

/// An action for the driver. Actions must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutput {
    /// Deliver this peer's message to the core.
    Deliver(ReplicaIndex, Message),
    /// Send this leader the digests of the missing batches.
    Ask(ReplicaIndex, BatchMessage),
    /// Send this peer the full proposal.
    Answer(ReplicaIndex, Message),
    /// Record a rejected message from this peer.
    Refuse(ReplicaIndex, InputRejection),
}

/// A replica's stored batches, and the proposals that are waiting for a missing batch.
#[derive(Debug)]
pub struct BatchTracker {
    me: ReplicaIndex,
    store: BatchStore,
    committed: Height,
    peers: BTreeMap<ReplicaIndex, PeerBatchState>,
    outputs: VecDeque<BatchOutput>,
}

#[derive(Debug, Default)]
struct PeerBatchState {
    /// The peer's queued messages, each with its deadline (BATCH-4). A full message is stored as an
    /// [`ProposalOutline`] that references no batches.
    waiting_messages: VecDeque<(Millis, ProposalOutline)>,
    /// The slot of the newest proposal sent to the peer.
    newest_sent_slot: Option<Slot>,
    /// The proposals that were sent to the peer with batch references instead of commands, and that it may
    /// request in full. Each has the submitter of every referenced batch.
    resendable: BTreeMap<Slot, (Message, BTreeMap<Digest, ReplicaIndex>)>,
    /// For each submitter whose batch this peer missed, the period during which its commands are sent inline
    /// (BATCH-5).
    penalties: BTreeMap<ReplicaIndex, BatchPenalty>,
}

#[derive(Clone, Copy, Debug, Default)]
struct BatchPenalty {
    duration: Millis,
    until: Millis,
}

/// Whether to drop the queued proposals that have waited too long for a batch.
#[derive(Clone, Copy)]
enum Deadlines {
    Ignore,
    CheckAt(Millis),
}

impl BatchPenalty {
    /// Starts a penalty period, during which one submitter's commands are sent to a peer in full, unless one
    /// is running. It is twice as long as the last one if that ended recently.
    fn renew(&mut self, now: Millis) {
        let is_running = now < self.until;
        if is_running {
            return;
        }
        let ended_recently = now < self.until.plus(PENALTY_RESET_INTERVAL);
        let duration = if ended_recently { self.duration.times(2) } else { FIRST_PENALTY };
        self.duration = duration.clamp(FIRST_PENALTY, LONGEST_PENALTY);
        self.until = now.plus(self.duration);
    }
}

impl BatchTracker {
    /// Creates an instance that replaces batches of at least `least_bytes` bytes with their digests in
    /// proposals. The usual value is [`MIN_REFERENCED_BATCH_BYTES`]. All replicas of a committee should use
    /// the same value.
    #[must_use]
    pub fn new(me: ReplicaIndex, least_bytes: usize) -> Self {
        let store = BatchStore::new(least_bytes);
        Self { me, store, committed: Height::ZERO, peers: BTreeMap::new(), outputs: VecDeque::new() }
    }

    /// Records a message that the core sends to one peer or to all.
    pub fn record_sent(&mut self, now: Millis, message: &Message) {
        if let Message::Commands(commands) = message {
            self.store.insert(now, self.me, commands); // BATCH-1: a proposal may refer to this batch.
        }
    }

    /// Returns an outline of the proposal `message` to send to peer `to` instead, or `None` if the message
    /// must be sent in full (rule BATCH-2). An outline replaces runs of commands by references to the batches
    /// in which their submitters already broadcast them.
    ///
    /// A retransmission, a proposal without such a run, and any other kind of message are sent in full.
    pub fn outline_proposal(
        &mut self,
        now: Millis,
        to: ReplicaIndex,
        message: &Message,
    ) -> Option<BatchMessage> {
        let block = proposed_block(message)?;
        let slot = slot_of(block);
        let peer = self.peers.entry(to).or_default();
        let is_retransmission = peer.newest_sent_slot.is_some_and(|newest_sent| slot <= newest_sent);
        if is_retransmission {
            return None;
        }
        peer.newest_sent_slot = Some(slot);
        let mut runs = self.store.find_runs(block.payload().commands());
        // BATCH-5: a submitter is penalized if this peer recently lacked one of its batches. Its commands are
        // then sent in full.
        runs.retain(|(submitter, _)| {
            peer.penalties.get(submitter).is_none_or(|penalty| penalty.until <= now)
        });
        if runs.is_empty() {
            return None;
        }
        let submitter_of_batch = runs.iter().map(|(submitter, run)| (run.batch, *submitter)).collect();
        // The peer may lack one of the batches and request the full proposal.
        peer.resendable.insert(slot, (message.clone(), submitter_of_batch));
        // Keep only as many full proposals for resending as a leader can have in flight.
        if peer.resendable.len() as u64 > PBFT_WINDOW {
            peer.resendable.pop_first();
        }
        let runs = runs.into_iter().map(|(_, run)| run).collect();
        Some(BatchMessage::Outline(Box::new(ProposalOutline::from_proposal(message, runs))))
    }

    /// Handles a peer's message that is addressed to the core. Proposals and votes are delivered in the order
    /// of their arrival, and other messages at once. A batch of commands is also stored, because later
    /// proposals may refer to it.
    pub fn receive(&mut self, now: Millis, from: ReplicaIndex, message: Message) {
        let is_vote = matches!(
            message,
            Message::Vote(_) | Message::Pbft(PbftMessage::Prepare(_) | PbftMessage::Commit(_))
        );
        // BATCH-4: these must not overtake an earlier proposal that is waiting for a batch.
        if is_vote || proposed_block(&message).is_some() {
            let without_batch_references = ProposalOutline { message, runs: Vec::new() };
            return self.enqueue(now, from, without_batch_references);
        }
        if let Message::Commands(commands) = &message {
            // BATCH-1: a batch above the size limit is rejected.
            if commands.iter().map(Command::size_bytes).sum::<usize>() > MAX_COMMAND_BYTES {
                return self.outputs.push_back(BatchOutput::Refuse(from, InputRejection::BatchOutOfBounds));
            }
            self.store.insert(now, from, commands);
        }
        self.outputs.push_back(BatchOutput::Deliver(from, message));
        // A queued proposal may have been waiting for this message's batch.
        self.drain_queues(Deadlines::Ignore);
    }

    /// Handles a peer's outline (a proposal that references batches by digest), or its request for a full
    /// proposal.
    pub fn handle(&mut self, now: Millis, from: ReplicaIndex, message: BatchMessage) {
        match message {
            BatchMessage::Outline(outline) if proposed_block(&outline.message).is_some() => {
                self.enqueue(now, from, *outline);
            }
            // Only a proposal can be sent as an outline.
            BatchMessage::Outline(_) => {
                self.outputs.push_back(BatchOutput::Refuse(from, InputRejection::BatchOutOfBounds));
            }
            // BATCH-5: reply once with the full proposal, and penalize the submitters of the missing batches.
            BatchMessage::Missing { slot, batches } => {
                let peer = self.peers.entry(from).or_default();
                let Some((full_proposal, submitter_of_batch)) = peer.resendable.remove(&slot) else { return };
                for submitter in batches.iter().filter_map(|batch| submitter_of_batch.get(batch)) {
                    peer.penalties.entry(*submitter).or_default().renew(now);
                }
                self.outputs.push_back(BatchOutput::Answer(from, full_proposal));
            }
        }
    }

    /// Drops the batches and proposals that are no longer needed now that the core has committed `block`.
    pub fn record_commit(&mut self, now: Millis, block: &Block) {
        self.committed = block.height();
        self.store.remove_committed(now, block.payload().commands());
        // A peer that is further behind fetches committed blocks instead.
        let is_recent =
            |slot: &Slot| slot.height.number().saturating_add(2 * PBFT_WINDOW) > block.height().number();
        self.peers.values_mut().for_each(|peer| peer.resendable.retain(|slot, _| is_recent(slot)));
    }

    /// Returns when to call [`Self::handle_timer`], or `None` if no proposal is waiting for a missing batch.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Millis> {
        self.peers
            .values()
            .filter_map(|peer| peer.waiting_messages.front())
            .map(|(deadline, _)| *deadline)
            .min()
    }

    /// Drops the proposals that have waited too long for a missing batch. Pass in all received messages
    /// first, because they may contain the missing batches.
    pub fn handle_timer(&mut self, now: Millis) {
        self.drain_queues(Deadlines::CheckAt(now));
    }

    /// Returns the next action for the driver, or `None` if there is none.
    pub fn poll_output(&mut self) -> Option<BatchOutput> {
        self.outputs.pop_front()
    }

    fn enqueue(&mut self, now: Millis, from: ReplicaIndex, outline: ProposalOutline) {
        self.peers.entry(from).or_default().waiting_messages.push_back((now.plus(BATCH_TIMEOUT), outline));
        self.drain_queues(Deadlines::Ignore);
    }

    /// Delivers each peer's queued messages in order, as far as the batches that they refer to are stored. A
    /// proposal that lacks a batch waits until its deadline passes or the peer's queue is full. It is then
    /// dropped and requested in full (rules BATCH-3 and BATCH-4). If its height is already committed, it is
    /// only dropped.
    fn drain_queues(&mut self, deadlines: Deadlines) {
        for (from, PeerBatchState { waiting_messages, .. }) in &mut self.peers {
            while let Some((deadline, outline)) = waiting_messages.pop_front() {
                let has_all_batches = outline.missing_batches(&self.store).next().is_none();
                if has_all_batches {
                    self.outputs.push_back(match outline.reassemble(&self.store) {
                        Some(message) => BatchOutput::Deliver(*from, message),
                        None => BatchOutput::Refuse(*from, InputRejection::BatchOutOfBounds),
                    });
                    continue;
                }
                // Only a proposal refers to batches, so this always finds a block.
                let Some(block) = proposed_block(&outline.message) else { continue };
                if block.height() <= self.committed {
                    continue; // The proposal is obsolete.
                }
                let slot = slot_of(block);
                let has_expired = matches!(deadlines, Deadlines::CheckAt(now) if deadline <= now);
                if !has_expired && !is_queue_full(waiting_messages) {
                    // Keep waiting for the batch. The later messages must not overtake this one.
                    waiting_messages.push_front((deadline, outline));
                    break;
                }
                // Stop waiting, and ask the peer for the full proposal.
                let batches = outline.missing_batches(&self.store).collect();
                self.outputs.push_back(BatchOutput::Refuse(*from, InputRejection::BatchMissing));
                self.outputs.push_back(BatchOutput::Ask(*from, BatchMessage::Missing { slot, batches }));
            }
        }
    }
}

const fn slot_of(block: &Block) -> Slot {
    Slot { view: block.view(), height: block.height() }
}

/// Returns whether the messages that wait behind a peer's proposal have reached their limit in number or size.
fn is_queue_full(waiting_messages: &VecDeque<(Millis, ProposalOutline)>) -> bool {
    let queued_blocks = waiting_messages.iter().filter_map(|(_, queued)| proposed_block(&queued.message));
    let queued_bytes: usize = queued_blocks.map(Block::size_bytes).sum();
    waiting_messages.len() >= MAX_QUEUED_MESSAGES || queued_bytes >= MAX_BLOCK_BYTES
}
