//! One replica's consensus as a state machine over time, inputs and outputs: what it has and does under every protocol.
//!
//! This file holds the type and the order of work after each input. How a quorum comes to agree is the protocol's: what only that
//! can answer stands in [`Agreement`]. Invariant: outputs are carried out in order, and what a [`Output::Persist`] holds is durable
//! before anything later leaves the replica.

mod blocks;
mod boundary;
mod checkpoints;
mod commands;
mod recovery;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use crate::{
    chain::{block::Block, tree::BlockTree},
    checkpoints::{checkpoint::StableCheckpoint, tracker::Checkpoints},
    conduct::{
        misbehaviour::{Checked, Spoken, Witness},
        observer::{Heard, Observer},
    },
    mempool::{
        digest_map::HashKey,
        pending::{Pending, Share},
        room::Room,
    },
    message::Message,
    storage::{base::RestatedSafety, record::Record},
    sync::{
        fetch::Fetch,
        rate_limiter::{Answer, RateLimiter},
        transfer::{Transfer, TransferProgress},
    },
    voting::{
        certificate::{BlockId, CertificateError, QuorumCertificate, Verified},
        signer::Signer,
        slot::Slot,
    },
};
use quorate_types::{Committee, ConductCounts, Height, Millis, ReplicaIndex, StatementKind, View};

pub use boundary::{Caution, Config, Input, InvalidProposal, Output, Rejected, ViewTimes};
pub use recovery::RecoveryError;

/// The kinds of votes, of all protocols.
const VOTES: [StatementKind; 3] = [StatementKind::Vote, StatementKind::Prepare, StatementKind::Commit];

/// How much a replica keeps of what peers and submitters sent; each has its bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buffered {
    /// Votes: at most one for each peer in each of two views; in PBFT two for each height between the watermarks.
    pub votes: usize,
    /// Timeouts, in PBFT view changes: at most one for each peer.
    pub timeouts: usize,
    /// Uncommitted blocks, at most [`MAX_TREE_BLOCKS`](crate::limits::MAX_TREE_BLOCKS).
    pub uncommitted_blocks: usize,
    /// Committed blocks, at most [`COMMITTED_BLOCKS_IN_MEMORY`](crate::limits::COMMITTED_BLOCKS_IN_MEMORY).
    pub committed_blocks: usize,
    /// Waiting commands of the submitter with the most, at most what all shares may have together.
    pub commands_of_one: usize,
    /// Peers whose next answer has its time: at most all.
    pub answers_noted: usize,
    /// Statements that later ones may contradict: for each of some ten views, or slots in PBFT, at most three a replica.
    pub statements: usize,
}

/// What only the protocol can do or answer.
pub(crate) trait Agreement {
    /// Takes a message by which replicas agree; the others are the same in every protocol.
    fn handle_statement(&mut self, now: Millis, from: ReplicaIndex, message: Message)
    -> Result<(), Rejected>;
    /// The time that [`Self::deadline`] named may have come.
    fn handle_timer(&mut self, now: Millis);
    /// Does all that the last input made possible.
    fn advance(&mut self, now: Millis);
    /// When the protocol's next timer ends.
    fn deadline(&self) -> Option<Millis>;
    /// The timer of a view right after a commit.
    fn usual_timer(&self) -> Millis;
    /// Waits for leaders as the application asks (rule CONS-O4).
    fn heed(&mut self, caution: Caution);
    /// This replica's own statements of the current view, and how it was entered, for a peer that may have missed them.
    fn own_statements(&self) -> Vec<Message>;

    /// What a peer must know before it hears that commands are committed for which it waits: it may rest then, and be behind.
    fn position(&self) -> Option<Message>;

    /// The current view.
    fn view(&self) -> View;
    /// Whether there is anything to agree on.
    fn is_awake(&self) -> bool;
    /// How many votes are kept, and how many timeouts or view changes.
    fn kept_statements(&self) -> (usize, usize);

    /// The highest certificate of a block.
    fn high_qc(&self) -> &Verified<QuorumCertificate>;
    /// Checks a certificate of a block. Another quorum's for the same statement is not worth a second check.
    fn verify_qc(&mut self, qc: &QuorumCertificate) -> Result<Verified<QuorumCertificate>, CertificateError>;
    /// Takes a certificate in: what it commits is put out, and what is missing is fetched.
    fn absorb_qc(&mut self, qc: &Verified<QuorumCertificate>);
    /// Whether all is here that a certificate commits in time.
    fn has_arrived(&self, qc: &QuorumCertificate) -> bool;
    /// The answer to a peer that asks for these blocks, lowest first; nothing if they would prove nothing to it.
    fn certify_answer(&self, chain: Vec<Arc<Block>>) -> Option<Message>;

    /// The newest committed block is another one: one was committed, or the replica begins there.
    fn tip_moved(&mut self);
    /// The replica began at a checkpoint: what waited for its ancestors may be whole now.
    fn go_on(&mut self);

    /// What a base restates of what this replica has signed (rule CONS-K3).
    fn restate(&self) -> RestatedSafety;
    /// Takes back a certificate of a block.
    fn recover_certificate(&mut self, qc: &Verified<QuorumCertificate>);
    /// Takes back a record of the protocol's.
    fn recover(&mut self, record: Record) -> Result<(), RecoveryError>;
    /// Takes back what a base restates.
    fn recover_safety(&mut self, safety: RestatedSafety) -> Result<(), RecoveryError>;
    /// Goes on where the journal ends; gives what is said again.
    fn resume(&mut self) -> Vec<Message>;
}

/// One replica's consensus by the protocol `P`.
#[derive(Clone, Debug)]
pub(crate) struct Machine<P> {
    pub(crate) committee: Arc<Committee>,
    pub(crate) me: ReplicaIndex,
    pub(crate) signer: Signer,
    pub(crate) tree: BlockTree,
    /// During replay: the blocks that only segments before the newest base hold. Those will be removed, so these are stored again.
    unrestated: BTreeSet<BlockId>,
    pub(crate) witness: Witness,
    pub(crate) observer: Observer,
    pub(crate) pending: Pending,
    /// How many more bytes fit the batch that was put out last.
    batch_room: usize,
    pub(crate) room: Room,
    pub(crate) fetch: Fetch,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) transfer: Transfer,
    pub(crate) rate_limiter: RateLimiter,
    /// Proof that this replica signed more than its journal knows: it signs nothing any more.
    pub(crate) forgotten: Option<View>,
    /// Whether another process signs with this replica's key: it signs nothing until it is started again.
    key_in_use: bool,
    /// Whether no input has come since the start: the timers have never been looked at.
    fresh: bool,
    pub(crate) outputs: VecDeque<Output>,
    /// What the protocol alone has.
    pub(crate) protocol: P,
}

impl<P> Machine<P> {
    pub(crate) fn new(config: Config, protocol: P) -> Self {
        let Config { committee, me, key, times, checkpoint_interval } = config;
        let size = committee.size();
        Self {
            pending: Pending::new(HashKey::of(&key)),
            batch_room: 0,
            signer: Signer::new(Arc::clone(&committee), me, key),
            tree: BlockTree::new(&committee),
            unrestated: BTreeSet::new(),
            witness: Witness::new(Arc::clone(&committee)),
            observer: Observer::new(me, size, times.base),
            room: Room::whole(),
            fetch: Fetch::default(),
            checkpoints: Checkpoints::new(size, checkpoint_interval),
            transfer: Transfer::new(me, size),
            rate_limiter: RateLimiter::default(),
            forgotten: None,
            key_in_use: false,
            fresh: true,
            outputs: VecDeque::new(),
            committee,
            me,
            protocol,
        }
    }

    /// Whether this replica signs nothing (rules CONS-R2, CONS-R3).
    pub(crate) const fn is_silent(&self) -> bool {
        self.forgotten.is_some() || self.key_in_use
    }

    pub(crate) const fn forgotten(&self) -> Option<View> {
        self.forgotten
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.batch_room = 0;
        self.outputs.pop_front()
    }

    pub(crate) fn signed_slot(&self) -> Slot {
        self.signer.signed_slot()
    }

    pub(crate) const fn observed(&self) -> &ConductCounts {
        self.observer.counts()
    }

    pub(crate) fn pending_commands(&self) -> usize {
        self.pending.len()
    }

    pub(crate) const fn committed_height(&self) -> Height {
        self.tree.committed_height()
    }

    pub(crate) fn fetching(&self) -> Option<Height> {
        self.fetch.target().map(|target| target.get().height)
    }

    pub(crate) fn transfer(&self) -> Option<TransferProgress> {
        self.transfer.progress()
    }

    pub(crate) fn stable_checkpoint(&self) -> Option<&StableCheckpoint> {
        self.checkpoints.stable().map(Verified::get)
    }

    pub(crate) const fn installed(&self) -> Height {
        self.checkpoints.installed()
    }

    /// Rule CONS-R2: a statement of this replica's that its journal does not hold.
    pub(crate) fn remember_forgotten(&mut self, view: View) {
        if self.forgotten < Some(view) {
            self.forgotten = Some(view);
            self.outputs.push_back(Output::Persist(Record::Forgotten(view)));
        }
    }

    /// Looks for own signatures in a verified QC (rule CONS-R2).
    pub(crate) fn look_for_own_vote(&mut self, kind: StatementKind, qc: &QuorumCertificate) {
        if self.signer.has_forgotten(kind, qc) {
            self.remember_forgotten(qc.view);
        }
    }

    /// Rule CONS-Y1.
    pub(crate) fn witness(
        &mut self,
        current: Slot,
        spoken: impl IntoIterator<Item = Spoken>,
        checked: Checked,
    ) {
        for spoken in spoken {
            let evidence = self.witness.hear(current, spoken, checked);
            self.outputs.extend(evidence.map(|evidence| Output::Evidence(Box::new(evidence))));
        }
    }

    /// Answers a peer that is behind, unless it was just answered.
    pub(crate) fn answer_stale(
        &mut self,
        now: Millis,
        to: ReplicaIndex,
        messages: impl IntoIterator<Item = Message>,
    ) {
        if self.rate_limiter.admit(now, to, Answer::Certificates, 0) {
            self.outputs.extend(messages.into_iter().map(|message| Output::Send { to, message }));
        }
    }
}

impl<P> Machine<P>
where
    Self: Agreement,
{
    pub(crate) fn handle(&mut self, now: Millis, input: Input) -> Result<(), Rejected> {
        self.witness.renew(now);
        let voted = VOTES.map(|kind| self.signer.newest(kind));
        let result = match input {
            Input::Message { from, message } => {
                let heard = Heard::of(from, &message);
                let result = self.handle_message(now, from, message);
                self.observer.hear((now, self.usual_timer()), from, heard, result.err());
                result
            }
            Input::Submit(command) => self.handle_submission(Share::Own, command),
            Input::SubmitFor(share, command) => self.handle_submission(share, command),
            Input::Queue(share, command) => return self.handle_submission(share, command),
            Input::QueueAll(commands) => return self.handle_submissions(commands),
            Input::Seal => Ok(()),
            Input::PeerConnected(peer) => {
                self.observer.attendance.reconnected(peer);
                self.redeliver_to(peer);
                Ok(())
            }
            Input::StateAt { height, snapshot, installed } => {
                self.handle_state(height, snapshot, installed);
                Ok(())
            }
            Input::Ends { end, snapshot, installed } => {
                self.handle_end(end, snapshot, installed);
                Ok(())
            }
            Input::Begin(snapshot) => {
                self.handle_beginning(snapshot);
                Ok(())
            }
            Input::Reloaded(height) => {
                self.checkpoints.begin_at(height);
                Ok(())
            }
            Input::KeyInUse => {
                self.key_in_use = true;
                Ok(())
            }
            Input::Caution(caution) => {
                self.heed(caution);
                Ok(())
            }
            Input::Timer => {
                self.handle_timer(now);
                Ok(())
            }
        };
        self.fresh = false;
        self.advance(now);
        for (kind, before) in VOTES.into_iter().zip(voted) {
            let slot = self.signer.newest(kind);
            if slot != before {
                self.observer.await_votes(now, (kind, slot));
            }
        }
        self.request_blocks(now);
        self.request_chunks(now);
        self.resend_checkpoint(now);
        result
    }

    fn handle_message(&mut self, now: Millis, from: ReplicaIndex, message: Message) -> Result<(), Rejected> {
        match message {
            Message::Proposal(_)
            | Message::Vote(_)
            | Message::Timeout(_)
            | Message::Certificates(_)
            | Message::BlockResponse(_)
            | Message::Pbft(_) => self.handle_statement(now, from, message),
            Message::Commands(commands) => self.handle_commands(now, from, commands),
            Message::Committed(digests) => {
                self.said_committed(from, digests);
                Ok(())
            }
            Message::BlockRequest(request) => {
                self.answer_block_request(now, from, request);
                Ok(())
            }
            Message::CheckpointVote(vote) => self.handle_checkpoint_vote(now, from, vote),
            Message::Checkpoint(checkpoint) => self.handle_checkpoint(checkpoint),
            Message::Gone(gone) => self.handle_gone(from, gone),
            Message::ChunkRequest(request) => {
                self.answer_chunk_request(now, from, request);
                Ok(())
            }
            Message::Chunks(chunks) => self.handle_chunks(from, chunks),
        }
    }

    /// Right after the start that is at once: what the journal left unfinished needs its timers though no peer speaks.
    pub(crate) fn next_timeout(&self) -> Option<Millis> {
        if self.fresh {
            return Some(Millis::ZERO);
        }
        let deadlines = [
            self.deadline(),
            self.fetch.deadline(),
            self.transfer.deadline(),
            self.checkpoints.resend_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(crate) fn buffered(&self) -> Buffered {
        let (votes, timeouts) = self.kept_statements();
        Buffered {
            votes,
            timeouts,
            uncommitted_blocks: self.tree.uncommitted_blocks(),
            committed_blocks: self.tree.recent_above(Height::ZERO).count(),
            commands_of_one: self.pending.most_of_one(),
            answers_noted: self.rate_limiter.peers(),
            statements: self.witness.len(),
        }
    }

    /// Sends a peer what it may have missed: this view's own messages, checkpoints, own waiting commands.
    fn redeliver_to(&mut self, to: ReplicaIndex) {
        let mut messages = self.own_statements();
        messages.extend(self.checkpoints.stable().map(|stable| Message::Checkpoint(stable.get().clone())));
        messages.extend(self.signer.checkpoint_votes().cloned().map(Message::CheckpointVote));
        let commands = self.pending.oldest(Some(self.me));
        if !commands.is_empty() {
            messages.push(Message::Commands(commands));
        }
        self.outputs.extend(messages.into_iter().map(|message| Output::Send { to, message }));
    }
}
