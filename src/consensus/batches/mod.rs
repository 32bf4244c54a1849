//! Proposals name batches by digest, so that a command crosses each link once.
//!
//! [`Batches`] stands between a [`Core`](crate::Core) and its links, for every protocol. It is sans-IO as well, and keeps nothing across a
//! restart. Invariant: the core gets whole proposals, which it verifies and makes durable like any other. So nothing here can change
//! what is decided, only when.
//!
//! # Rules
//!
//! - **BATCH-1** A replica keeps the batches that it sends and receives (CONS-D5) by the digest of their commands, which it computes itself.
//!   It keeps each until its last command is committed, within bounds for each submitter. Small batches are not kept, so a lone command
//!   travels inside the block. One that is larger than any submitter sends is refused.
//! - **BATCH-2** A leader sends a new proposal as an *outline*: runs of commands from batches that it keeps are named, the others are
//!   carried. A proposal that is sent again is whole.
//! - **BATCH-3** The receiver puts the block together. An outline that reaches past a batch or past the limits of a block is refused. One
//!   that names other commands than its leader signed for gives another block, which the core refuses.
//! - **BATCH-4** An outline waits a moment for a batch that is still on its way, and its sender's votes and proposals wait behind it. Then
//!   the receiver gives it up and tells the leader the missing digests.
//! - **BATCH-5** The leader answers with the whole proposal, once. For a while it names no batch of their submitters to that peer, and for
//!   twice as long each further time. So a submitter that withholds a batch, or sends it in two forms, costs the committee a few round
//!   trips, and no view.

mod outline;
mod store;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use crate::{
    chain::{block::Block, command::Command},
    limits::{MAX_BLOCK_BYTES, MAX_COMMAND_BYTES, PBFT_WINDOW},
    machine::Rejected,
    message::Message,
    pbft::PbftMessage,
    voting::slot::Slot,
};
use outline::proposed;
pub use outline::{BatchMessage, Outline};
use quorate_types::{Digest, Height, Millis, ReplicaIndex};
pub use store::Run;
use store::Store;

/// The fewest bytes of a batch that is worth naming: less fits into the packet that carries the proposal.
pub const LEAST_NAMED_BYTES: usize = 1024;

/// How long an outline waits (BATCH-4). A batch comes straight from its submitter and its name by way of the leader, so it is late only
/// by what a scheduler or a queue adds.
const WAIT: Millis = Millis::new(20);

/// How many messages of a peer wait at most: all that a primary says within its watermarks, several times over.
const MAX_HELD: usize = 32;

/// For how long a submitter's commands are carried after the first missing batch, which may be an accident, and at most (BATCH-5).
const FIRST_PENALTY: Millis = Millis::new(50);
const LONGEST_PENALTY: Millis = Millis::from_secs(60);

/// So long after a penalty has ended, the next is the first again.
const PROBATION: Millis = Millis::from_secs(5);

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutput {
    /// Give the core this peer's message.
    Deliver(ReplicaIndex, Message),
    /// Tell this leader what is missing.
    Ask(ReplicaIndex, BatchMessage),
    /// Send this peer the whole proposal.
    Answer(ReplicaIndex, Message),
    /// Count this against the peer.
    Refuse(ReplicaIndex, Rejected),
}

/// One replica's batches, and the proposals that wait for some.
#[derive(Debug)]
pub struct Batches {
    me: ReplicaIndex,
    store: Store,
    committed: Height,
    peers: BTreeMap<ReplicaIndex, Peer>,
    outputs: VecDeque<BatchOutput>,
}

#[derive(Debug, Default)]
struct Peer {
    /// Its messages that wait, each with its deadline (BATCH-4). A whole one is an outline without runs.
    held: VecDeque<(Millis, Outline)>,
    /// The newest proposal that it was sent.
    newest: Option<Slot>,
    /// The proposals that it may ask for, with the submitter of each named batch.
    outlined: BTreeMap<Slot, (Message, BTreeMap<Digest, ReplicaIndex>)>,
    /// By submitter.
    penalties: BTreeMap<ReplicaIndex, Penalty>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Penalty {
    span: Millis,
    until: Millis,
}

impl Penalty {
    fn renew(&mut self, now: Millis) {
        if self.until <= now {
            let doubled = if now < self.until.plus(PROBATION) { self.span.times(2) } else { Millis::ZERO };
            self.span = doubled.clamp(FIRST_PENALTY, LONGEST_PENALTY);
            self.until = now.plus(self.span);
        }
    }
}

impl Batches {
    /// Names batches of at least so many bytes, usually [`LEAST_NAMED_BYTES`]. All replicas of a committee should use the same number.
    #[must_use]
    pub fn new(me: ReplicaIndex, least_bytes: usize) -> Self {
        let store = Store::new(least_bytes);
        Self { me, store, committed: Height::ZERO, peers: BTreeMap::new(), outputs: VecDeque::new() }
    }

    /// The core sends a message, to one peer or to all.
    pub fn sent(&mut self, now: Millis, message: &Message) {
        if let Message::Commands(commands) = message {
            self.store.keep(now, self.me, commands); // BATCH-1
        }
    }

    /// What a peer is sent in place of the core's message, if that has a shorter form (rule BATCH-2).
    pub fn outline(&mut self, now: Millis, to: ReplicaIndex, message: &Message) -> Option<BatchMessage> {
        let block = proposed(message)?;
        let (slot, peer) = (slot_of(block), self.peers.entry(to).or_default());
        if peer.newest >= Some(slot) {
            return None;
        }
        peer.newest = Some(slot);
        let mut runs = self.store.runs(block.payload().commands());
        runs.retain(|(submitter, _)| {
            peer.penalties.get(submitter).is_none_or(|penalty| penalty.until <= now)
        });
        if runs.is_empty() {
            return None;
        }
        let submitters = runs.iter().map(|(submitter, run)| (run.batch, *submitter)).collect();
        peer.outlined.insert(slot, (message.clone(), submitters));
        if peer.outlined.len() as u64 > PBFT_WINDOW {
            peer.outlined.pop_first();
        }
        let runs = runs.into_iter().map(|(_, run)| run).collect();
        Some(BatchMessage::Outline(Box::new(Outline::of(message, runs))))
    }

    /// A peer's message for the core has arrived.
    pub fn receive(&mut self, now: Millis, from: ReplicaIndex, message: Message) {
        let is_vote = matches!(
            message,
            Message::Vote(_) | Message::Pbft(PbftMessage::Prepare(_) | PbftMessage::Commit(_))
        );
        if is_vote || proposed(&message).is_some() {
            return self.hold(now, from, Outline { message, runs: Vec::new() });
        }
        if let Message::Commands(commands) = &message {
            // BATCH-1
            if commands.iter().map(Command::size_bytes).sum::<usize>() > MAX_COMMAND_BYTES {
                return self.outputs.push_back(BatchOutput::Refuse(from, Rejected::BatchOutOfBounds));
            }
            self.store.keep(now, from, commands);
        }
        self.outputs.push_back(BatchOutput::Deliver(from, message));
        self.release(None);
    }

    /// A peer's message about batches has arrived.
    pub fn handle(&mut self, now: Millis, from: ReplicaIndex, message: BatchMessage) {
        match message {
            BatchMessage::Outline(outline) if proposed(&outline.message).is_some() => {
                self.hold(now, from, *outline);
            }
            BatchMessage::Outline(_) => {
                self.outputs.push_back(BatchOutput::Refuse(from, Rejected::BatchOutOfBounds));
            }
            // BATCH-5
            BatchMessage::Missing { slot, batches } => {
                let peer = self.peers.entry(from).or_default();
                let Some((whole, submitters)) = peer.outlined.remove(&slot) else { return };
                for submitter in batches.iter().filter_map(|batch| submitters.get(batch)) {
                    peer.penalties.entry(*submitter).or_default().renew(now);
                }
                self.outputs.push_back(BatchOutput::Answer(from, whole));
            }
        }
    }

    /// The core has committed a block.
    pub fn committed(&mut self, now: Millis, block: &Block) {
        self.committed = block.height();
        self.store.forget(now, block.payload().commands());
        // A peer that is further behind fetches committed blocks.
        let is_recent =
            |slot: &Slot| slot.height.number().saturating_add(2 * PBFT_WINDOW) > block.height().number();
        self.peers.values_mut().for_each(|peer| peer.outlined.retain(|slot, _| is_recent(slot)));
    }

    /// When to call [`Self::handle_timer`]; `None` while nothing waits.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Millis> {
        self.peers.values().filter_map(|peer| peer.held.front()).map(|(deadline, _)| *deadline).min()
    }

    /// Gives up the outlines whose time is over. Call it after all that has arrived is handed in: their batches may be among that.
    pub fn handle_timer(&mut self, now: Millis) {
        self.release(Some(now));
    }

    /// The next thing to do; `None` when all is done.
    pub fn poll_output(&mut self) -> Option<BatchOutput> {
        self.outputs.pop_front()
    }

    fn hold(&mut self, now: Millis, from: ReplicaIndex, outline: Outline) {
        self.peers.entry(from).or_default().held.push_back((now.plus(WAIT), outline));
        self.release(None);
    }

    /// Rules BATCH-3 and BATCH-4.
    fn release(&mut self, timer: Option<Millis>) {
        for (from, Peer { held, .. }) in &mut self.peers {
            while let Some((deadline, outline)) = held.pop_front() {
                if outline.missing(&self.store).next().is_none() {
                    self.outputs.push_back(match outline.fill(&self.store) {
                        Some(message) => BatchOutput::Deliver(*from, message),
                        None => BatchOutput::Refuse(*from, Rejected::BatchOutOfBounds),
                    });
                    continue;
                }
                let open = proposed(&outline.message).filter(|block| block.height() > self.committed);
                let Some(slot) = open.map(slot_of) else { continue };
                let bytes: usize =
                    held.iter().filter_map(|(_, it)| proposed(&it.message)).map(Block::size_bytes).sum();
                if timer < Some(deadline) && held.len() < MAX_HELD && bytes < MAX_BLOCK_BYTES {
                    held.push_front((deadline, outline));
                    break;
                }
                let batches = outline.missing(&self.store).collect();
                self.outputs.push_back(BatchOutput::Refuse(*from, Rejected::BatchMissing));
                self.outputs.push_back(BatchOutput::Ask(*from, BatchMessage::Missing { slot, batches }));
            }
        }
    }
}

const fn slot_of(block: &Block) -> Slot {
    Slot { view: block.view(), height: block.height() }
}
