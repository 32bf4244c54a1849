//! The protocol-independent part of a replica's consensus state machine.
//!
//! This file defines the type and the order of work after each input. Each protocol supplies its own logic
//! through the [`Agreement`] trait. Invariant: outputs are executed in order, and the record in an
//! [`Output::Persist`] is durable before any later output leaves the replica.

mod blocks;
mod checkpoints;
mod commands;
mod interface;
mod recovery;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use crate::{
    chain::{block::Block, tree::BlockTree},
    checkpoints::{checkpoint::StableCheckpoint, tracker::CheckpointTracker},
    conduct::{
        misbehaviour::{EquivocationDetector, SignatureVerified, SlotStatement},
        observer::{ConductObserver, ObservedMessage},
    },
    mempool::{
        block_size_limit::BlockSizeLimit,
        digest_map::HashKey,
        pending::{CommandClass, Mempool},
    },
    message::Message,
    storage::{checkpoint_record::ProtocolSafetyState, record::ConsensusRecord},
    sync::{
        fetch::BlockFetcher,
        rate_limiter::{RateLimiter, ResponseKind},
        transfer::{StateTransfer, TransferProgress},
    },
    voting::{
        certificate::{BlockId, ConsensusVerifyError, QuorumCertificate, Verified},
        signer::ConsensusSigner,
        slot::Slot,
    },
};
use quorate_types::{Committee, ConductCounts, Height, Millis, ReplicaIndex, StatementKind, View};

pub use interface::{Config, Input, InputRejection, InvalidProposal, Output, TimerAdjustment, ViewTimeouts};
pub use recovery::RecoveryError;

/// The statement kinds that are votes, across all protocols.
const VOTE_KINDS: [StatementKind; 3] = [StatementKind::Vote, StatementKind::Prepare, StatementKind::Commit];

/// The number of items from peers and submitters that a replica holds in memory. Each count is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferUsage {
    /// The number of votes: at most one per peer in each of two views. In PBFT, at most two per peer for each
    /// height between the watermarks.
    pub votes: usize,
    /// The number of timeouts, or of view changes in PBFT: at most one per peer.
    pub timeouts: usize,
    /// The number of uncommitted blocks: at most [`MAX_TREE_BLOCKS`](crate::limits::MAX_TREE_BLOCKS).
    pub uncommitted_blocks: usize,
    /// The number of committed blocks: at most
    /// [`COMMITTED_BLOCKS_IN_MEMORY`](crate::limits::COMMITTED_BLOCKS_IN_MEMORY).
    pub committed_blocks: usize,
    /// The largest number of pending commands from one submitter: at most the sum of its quotas.
    pub commands_of_one: usize,
    /// The number of peers that the response rate limiter tracks: at most all peers.
    pub answers_noted: usize,
    /// The number of signed statements kept to detect equivocation: at most three per replica for each of
    /// about ten views (slots in PBFT).
    pub statements: usize,
}

/// The operations that each consensus protocol implements for the shared state machine.
pub(crate) trait Agreement {
    /// Handles a protocol-specific message, such as a proposal or a vote. The shared state machine handles
    /// all other messages.
    fn handle_statement(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        message: Message,
    ) -> Result<(), InputRejection>;
    /// Handles a timer input. The time returned by [`Self::deadline`] may or may not have passed.
    fn handle_timer(&mut self, now: Millis);
    /// Takes every protocol step that the last input made possible.
    fn advance(&mut self, now: Millis);
    /// Returns when the protocol's next timer expires.
    fn deadline(&self) -> Option<Millis>;
    /// Returns the view timeout that applies right after a commit.
    fn base_view_timeout(&self) -> Millis;
    /// Applies the shorter leader timeouts that the application requests (rule CONS-O4).
    fn set_timer_adjustment(&mut self, adjustment: TimerAdjustment);
    /// Returns this replica's signed messages for the current view and the proof of entering it, for a peer
    /// that may have missed them.
    fn own_statements(&self) -> Vec<Message>;

    /// Returns a message that shows how far this replica has progressed. It is sent to a peer just before the
    /// notification that the peer's pending commands are committed. Without this message, the peer might go
    /// idle while it is still behind.
    fn position(&self) -> Option<Message>;

    fn view(&self) -> View;
    /// Returns whether the replica has work to agree on, as opposed to being idle.
    fn is_awake(&self) -> bool;
    /// Returns the number of stored votes, and the number of stored timeouts or view changes.
    fn stored_statement_counts(&self) -> (usize, usize);

    fn high_qc(&self) -> &Verified<QuorumCertificate>;
    /// Verifies a quorum certificate. It skips the signature checks if the highest QC already certifies the
    /// same block in the same view.
    fn verify_qc(
        &mut self,
        qc: &QuorumCertificate,
    ) -> Result<Verified<QuorumCertificate>, ConsensusVerifyError>;
    /// Applies a verified certificate: outputs the blocks that it commits, and fetches any that are missing.
    fn apply_qc(&mut self, qc: &Verified<QuorumCertificate>);
    /// Returns whether the replica has all the blocks that `qc` will eventually commit.
    fn has_blocks_for(&self, qc: &QuorumCertificate) -> bool;
    /// Builds a fetch response from `chain`, lowest block first. Returns `None` if the requester could not
    /// verify any of the blocks.
    fn build_fetch_response(&self, chain: Vec<Arc<Block>>) -> Option<Message>;

    /// Updates the protocol state after the newest committed block changed, through a commit or an installed
    /// checkpoint.
    fn on_committed_block_changed(&mut self);
    /// Resumes after a checkpoint is installed. Blocks that were waiting for their ancestors may now be
    /// committed.
    fn resume_after_checkpoint(&mut self);

    /// Returns the safety state to store in a checkpoint record (rule CONS-K3).
    fn safety_state_to_store(&self) -> ProtocolSafetyState;
    fn recover_certificate(&mut self, qc: &Verified<QuorumCertificate>);
    /// Replays a protocol-specific journal record.
    fn recover(&mut self, record: ConsensusRecord) -> Result<(), RecoveryError>;
    fn recover_safety(&mut self, safety: ProtocolSafetyState) -> Result<(), RecoveryError>;
    /// Resumes from the end of the journal, and returns the messages to resend.
    fn resume(&mut self) -> Vec<Message>;
}

/// The consensus state machine of one replica that runs protocol `P`.
#[derive(Clone, Debug)]
pub(crate) struct Machine<P> {
    pub(crate) committee: Arc<Committee>,
    pub(crate) me: ReplicaIndex,
    pub(crate) signer: ConsensusSigner,
    pub(crate) tree: BlockTree,
    /// During replay, the blocks that are stored only in segments before the newest checkpoint record. Those
    /// segments will be deleted, so the blocks are persisted again.
    blocks_to_rewrite: BTreeSet<BlockId>,
    pub(crate) equivocation_detector: EquivocationDetector,
    pub(crate) observer: ConductObserver,
    pub(crate) pending: Mempool,
    /// The free space, in bytes, in the most recent batch of commands that is queued for broadcast.
    batch_bytes_left: usize,
    pub(crate) block_size_limit: BlockSizeLimit,
    pub(crate) fetch: BlockFetcher,
    pub(crate) checkpoints: CheckpointTracker,
    pub(crate) transfer: StateTransfer,
    pub(crate) rate_limiter: RateLimiter,
    /// The view of a message that this replica signed but that is missing from its journal. Once it is set,
    /// the replica stops signing.
    pub(crate) lost_journal_view: Option<View>,
    /// Whether another process is signing with this replica's key. If so, the replica stops signing until it
    /// is restarted.
    key_in_use: bool,
    /// Whether no input has been handled since startup, so that no timer has been set yet.
    is_just_started: bool,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) protocol: P,
}

impl<P> Machine<P> {
    pub(crate) fn new(config: Config, protocol: P) -> Self {
        let Config { committee, me, key, times, checkpoint_interval } = config;
        let size = committee.size();
        Self {
            pending: Mempool::new(HashKey::from_secret_key(&key)),
            batch_bytes_left: 0,
            signer: ConsensusSigner::new(Arc::clone(&committee), me, key),
            tree: BlockTree::new(&committee),
            blocks_to_rewrite: BTreeSet::new(),
            equivocation_detector: EquivocationDetector::new(Arc::clone(&committee)),
            observer: ConductObserver::new(me, size, times.base),
            block_size_limit: BlockSizeLimit::at_maximum(),
            fetch: BlockFetcher::default(),
            checkpoints: CheckpointTracker::new(size, checkpoint_interval),
            transfer: StateTransfer::new(me, size),
            rate_limiter: RateLimiter::default(),
            lost_journal_view: None,
            key_in_use: false,
            is_just_started: true,
            outputs: VecDeque::new(),
            committee,
            me,
            protocol,
        }
    }

    /// Returns whether this replica has stopped signing, because its journal was lost or another process uses
    /// its key (rules CONS-R2, CONS-R3).
    pub(crate) const fn is_signing_disabled(&self) -> bool {
        self.lost_journal_view.is_some() || self.key_in_use
    }

    pub(crate) const fn lost_journal_view(&self) -> Option<View> {
        self.lost_journal_view
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        // The driver is sending the outputs, so later commands start a new batch.
        self.batch_bytes_left = 0;
        self.outputs.pop_front()
    }

    pub(crate) fn signed_slot(&self) -> Slot {
        self.signer.newest_signed_slot()
    }

    pub(crate) const fn conduct_counts(&self) -> &ConductCounts {
        self.observer.conduct_counts()
    }

    pub(crate) fn pending_commands(&self) -> usize {
        self.pending.len()
    }

    pub(crate) const fn committed_height(&self) -> Height {
        self.tree.committed_height()
    }

    pub(crate) fn fetch_target_height(&self) -> Option<Height> {
        self.fetch.target().map(|target| target.get().height)
    }

    pub(crate) fn transfer_progress(&self) -> Option<TransferProgress> {
        self.transfer.progress()
    }

    pub(crate) fn stable_checkpoint(&self) -> Option<&StableCheckpoint> {
        self.checkpoints.stable_checkpoint().map(Verified::get)
    }

    pub(crate) const fn installed_height(&self) -> Height {
        self.checkpoints.installed_height()
    }

    /// Records that a message which this replica signed in `view` is missing from its journal. This disables
    /// signing (rule CONS-R2). Only the highest such view is kept.
    pub(crate) fn mark_journal_lost(&mut self, view: View) {
        if self.lost_journal_view < Some(view) {
            self.lost_journal_view = Some(view);
            self.outputs.push_back(Output::Persist(ConsensusRecord::Forgotten(view)));
        }
    }

    /// Searches a verified QC for a vote of this replica that is missing from its journal (rule CONS-R2).
    pub(crate) fn detect_lost_journal_in_qc(&mut self, kind: StatementKind, qc: &QuorumCertificate) {
        if self.signer.has_unrecorded_vote_in(kind, qc) {
            self.mark_journal_lost(qc.view);
        }
    }

    /// Records signed statements, and emits evidence if they conflict with earlier ones (rule CONS-Y1).
    pub(crate) fn check_for_equivocation(
        &mut self,
        current: Slot,
        statements: impl IntoIterator<Item = SlotStatement>,
        checked: SignatureVerified,
    ) {
        for statement in statements {
            let evidence = self.equivocation_detector.record_statement(current, statement, checked);
            self.outputs.extend(evidence.map(|evidence| Output::Evidence(Box::new(evidence))));
        }
    }

    /// Sends `messages` to a lagging peer, subject to the rate limit.
    pub(crate) fn reply_to_lagging_peer(
        &mut self,
        now: Millis,
        to: ReplicaIndex,
        messages: impl IntoIterator<Item = Message>,
    ) {
        // These messages are small, so only their frequency is limited.
        let charged_bytes = 0;
        if self.rate_limiter.try_admit_response(now, to, ResponseKind::Certificates, charged_bytes) {
            self.outputs.extend(messages.into_iter().map(|message| Output::Send { to, message }));
        }
    }
}

impl<P> Machine<P>
where
    Self: Agreement,
{
    /// Handles one input, takes every protocol step that it makes possible, and sends the requests that are
    /// due. `Queue` and `QueueAll` are the exceptions: they only queue commands, so that many can share one
    /// block.
    pub(crate) fn handle(&mut self, now: Millis, input: Input) -> Result<(), InputRejection> {
        self.equivocation_detector.reset_report_limit_if_due(now);
        let voted_before = VOTE_KINDS.map(|kind| self.signer.last_signed_slot(kind));
        let result = match input {
            Input::Message { from, message } => {
                let received = ObservedMessage::from_message(from, &message);
                let result = self.handle_message(now, from, message);
                self.observer.record_message(now, self.base_view_timeout(), from, received, result.err());
                result
            }
            Input::Submit(command) => self.handle_submission(CommandClass::Own, command),
            Input::SubmitFor(class, command) => self.handle_submission(class, command),
            // Queued commands are acted on at the next input of another kind.
            Input::Queue(class, command) => return self.handle_submission(class, command),
            Input::QueueAll(commands) => return self.handle_submissions(commands),
            // This input only triggers the steps below, for the commands that were queued.
            Input::Seal => Ok(()),
            Input::PeerConnected(peer) => {
                self.observer.attendance.record_reconnect(peer);
                self.redeliver_to(peer);
                Ok(())
            }
            Input::StateAt { height, snapshot, installed } => {
                self.handle_state(height, snapshot, installed);
                Ok(())
            }
            Input::Ends { end, snapshot, installed } => {
                self.handle_epoch_end(end, snapshot, installed);
                Ok(())
            }
            Input::Begin(snapshot) => {
                self.handle_initial_state(snapshot);
                Ok(())
            }
            Input::Reloaded(height) => {
                self.checkpoints.record_install(height);
                Ok(())
            }
            // Another process signs with this replica's key, so this one must stop signing.
            Input::KeyInUse => {
                self.key_in_use = true;
                Ok(())
            }
            Input::Caution(adjustment) => {
                self.set_timer_adjustment(adjustment);
                Ok(())
            }
            Input::Timer => {
                self.handle_timer(now);
                Ok(())
            }
        };

        self.is_just_started = false;
        self.advance(now);
        // CONS-O2: if this replica has just voted, measure how long its peers' votes take.
        for (kind, before) in VOTE_KINDS.into_iter().zip(voted_before) {
            let slot = self.signer.last_signed_slot(kind);
            if slot != before {
                self.observer.start_timing_votes(now, (kind, slot));
            }
        }
        self.request_blocks(now);
        self.request_chunks(now);
        self.resend_checkpoint(now);
        result
    }

    /// Passes a peer's message to its handler. Proposals, votes and the other messages of a specific protocol
    /// go to [`Agreement::handle_statement`].
    fn handle_message(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        message: Message,
    ) -> Result<(), InputRejection> {
        match message {
            Message::Proposal(_)
            | Message::Vote(_)
            | Message::Timeout(_)
            | Message::Certificates(_)
            | Message::BlockResponse(_)
            | Message::Pbft(_) => self.handle_statement(now, from, message),
            Message::Commands(commands) => self.handle_commands(now, from, commands),
            Message::Committed(digests) => {
                self.handle_committed_digests(from, digests);
                Ok(())
            }
            Message::BlockRequest(request) => {
                self.answer_block_request(now, from, request);
                Ok(())
            }
            Message::CheckpointVote(vote) => self.handle_checkpoint_vote(now, from, vote),
            Message::Checkpoint(checkpoint) => self.handle_checkpoint(checkpoint),
            Message::Gone(gone) => self.handle_pruned_response(from, gone),
            Message::ChunkRequest(request) => {
                self.answer_chunk_request(now, from, request);
                Ok(())
            }
            Message::Chunks(chunks) => self.handle_chunks(from, chunks),
        }
    }

    /// Returns the earliest timer deadline. Right after startup it is immediate, because unfinished work in
    /// the journal needs timers even if no peer sends anything.
    pub(crate) fn next_timeout(&self) -> Option<Millis> {
        if self.is_just_started {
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

    pub(crate) fn buffer_usage(&self) -> BufferUsage {
        let (votes, timeouts) = self.stored_statement_counts();
        BufferUsage {
            votes,
            timeouts,
            uncommitted_blocks: self.tree.uncommitted_block_count(),
            committed_blocks: self.tree.recent_blocks_above(Height::ZERO).count(),
            commands_of_one: self.pending.longest_queue_len(),
            answers_noted: self.rate_limiter.peer_count(),
            statements: self.equivocation_detector.len(),
        }
    }

    /// Resends what a peer may have missed: this replica's messages for the current view, its checkpoints and
    /// its oldest pending commands.
    fn redeliver_to(&mut self, to: ReplicaIndex) {
        let mut messages = self.own_statements();
        messages.extend(
            self.checkpoints.stable_checkpoint().map(|stable| Message::Checkpoint(stable.get().clone())),
        );
        messages.extend(self.signer.checkpoint_votes().cloned().map(Message::CheckpointVote));
        let commands = self.pending.oldest_commands_to_gossip(Some(self.me));
        if !commands.is_empty() {
            messages.push(Message::Commands(commands));
        }
        self.outputs.extend(messages.into_iter().map(|message| Output::Send { to, message }));
    }
}
