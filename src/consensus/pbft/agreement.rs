//! The PBFT state of a replica, and its implementation of the `Agreement` trait.
//!
//! The protocol steps are in `steps` and `view_change`, and the message handlers are in `handlers`.
//! Invariant: per-slot state is kept only for the current view, and only between the watermarks.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    fairness::FairnessMonitor,
    message::{NewView, PbftMessage, PbftStatus, PreparedBlock, ViewChange},
    suspicion_table::SuspicionTable,
    timers::ProgressTimers,
};
use crate::{
    chain::block::Block,
    conduct::misbehaviour::{SignatureVerified, SlotStatement},
    limits::PBFT_WINDOW,
    machine::{Agreement, Config, InputRejection, Machine, RecoveryError, TimerAdjustment},
    message::Message,
    storage::{checkpoint_record::ProtocolSafetyState, record::ConsensusRecord},
    voting::{
        certificate::{BlockId, ConsensusVerifyError, QuorumCertificate, Verified},
        slot::Slot,
        votes::VoteCollector,
    },
};
use quorate_types::{Height, Millis, ReplicaIndex, StatementKind, View};

/// The replica state that is specific to PBFT.
#[derive(Clone, Debug)]
pub(crate) struct Pbft {
    pub(super) view: View,
    /// The new-view message that started the current view, or `None` in the first view.
    pub(super) new_view: Option<NewView>,
    /// The height of the highest decided block when the view started, or `None` in the first view.
    pub(super) started_above: Option<Height>,
    /// The height and ID of the block that the primary must propose again in this view (rule PBFT-V5).
    pub(super) reproposal: Option<(Height, BlockId)>,
    /// The primary's proposals in this view.
    pub(super) proposals: BTreeMap<Height, Arc<Block>>,
    pub(super) prepares: VoteCollector,
    pub(super) commits: VoteCollector,
    /// The block that this replica has voted to commit at the first uncommitted height. If it voted for
    /// several blocks there, this is the one from the latest view.
    pub(super) prepared: Option<PreparedBlock>,
    /// The certificates of decided blocks that are not committed yet, because the block or one of its
    /// ancestors is missing.
    pub(super) decided: BTreeMap<Height, Verified<QuorumCertificate>>,
    /// The certificate of the highest decided block.
    pub(super) high_qc: Verified<QuorumCertificate>,
    pub(super) last_view_change: Option<ViewChange>,
    /// Each replica's newest view change message that requests a view after the current one.
    pub(super) view_changes: BTreeMap<ReplicaIndex, Verified<ViewChange>>,
    pub(super) timers: ProgressTimers,
    pub(super) fairness: FairnessMonitor,
    pub(super) suspicions: SuspicionTable,
}

impl Pbft {
    pub(crate) fn new(config: &Config) -> Self {
        let size = config.committee.size();
        Self {
            view: View::new(1),
            new_view: None,
            started_above: None,
            reproposal: None,
            proposals: BTreeMap::new(),
            prepares: VoteCollector::new(StatementKind::Prepare, size),
            commits: VoteCollector::new(StatementKind::Commit, size),
            prepared: None,
            decided: BTreeMap::new(),
            high_qc: Verified::new_unchecked(QuorumCertificate::genesis(&config.committee)),
            last_view_change: None,
            view_changes: BTreeMap::new(),
            timers: ProgressTimers::new(size, config.times),
            fairness: FairnessMonitor::default(),
            suspicions: SuspicionTable::new(config.times),
        }
    }

    /// Returns the highest view that this replica is in or has requested.
    pub(super) fn target_view(&self) -> View {
        self.last_view_change.as_ref().map_or(self.view, |change| change.view.max(self.view))
    }
}

impl Machine<Pbft> {
    pub(super) fn primary(&self, view: View) -> ReplicaIndex {
        self.committee.size().leader(view)
    }

    /// Returns the consensus slot (a view and a height) for `height` in the current view.
    pub(super) const fn slot_at_height(&self, height: Height) -> Slot {
        Slot { view: self.protocol.view, height }
    }

    /// Returns whether messages for `height` are accepted: it must be uncommitted, and at most twice
    /// `PBFT_WINDOW` above the committed height. The extra margin allows for peers that have already
    /// committed more.
    pub(super) fn accepts_height(&self, height: Height) -> bool {
        self.accepted_heights().any(|accepted| accepted == height)
    }

    /// Returns the heights above the committed block for which this replica stores messages.
    pub(super) fn accepted_heights(&self) -> impl Iterator<Item = Height> {
        let committed = self.tree.committed_height().number();
        (1..=2 * PBFT_WINDOW).map_while(move |ahead| committed.checked_add(ahead)).map(Height::new)
    }

    /// Records signed statements, and emits evidence if they conflict with earlier ones (rule CONS-Y1).
    pub(super) fn record_statements(
        &mut self,
        statements: impl IntoIterator<Item = SlotStatement>,
        checked: SignatureVerified,
    ) {
        let current = self.slot_at_height(self.tree.committed_height());
        self.check_for_equivocation(current, statements, checked);
    }

    pub(super) fn status_message(&self) -> Message {
        let view = self.protocol.view;
        let decided = self.protocol.high_qc.get().clone();
        Message::Pbft(PbftMessage::Status(PbftStatus { view, decided }))
    }
}

impl Agreement for Machine<Pbft> {
    fn handle_statement(
        &mut self,
        now: Millis,
        from: ReplicaIndex,
        message: Message,
    ) -> Result<(), InputRejection> {
        match message {
            Message::Pbft(message) => self.handle_pbft(now, from, message),
            // These belong to HotStuff, or are handled by the shared state machine.
            Message::Proposal(_)
            | Message::Vote(_)
            | Message::Timeout(_)
            | Message::Certificates(_)
            | Message::BlockResponse(_)
            | Message::Commands(_)
            | Message::BlockRequest(_)
            | Message::CheckpointVote(_)
            | Message::Checkpoint(_)
            | Message::Gone(_)
            | Message::ChunkRequest(_)
            | Message::Chunks(_)
            | Message::Committed(_) => Err(InputRejection::OtherProtocol),
        }
    }

    /// Runs the periodic progress check, which resends what peers may lack. Gives up on the view if the
    /// primary treats a submitter unfairly, or the view timer has expired.
    fn handle_timer(&mut self, now: Millis) {
        let view = self.protocol.target_view();
        let fairness = &self.protocol.fairness;
        // PBFT-V6: a forwarded command that waits behind this replica's own commands is not being censored.
        let oldest_commands = self
            .pending
            .oldest_command_per_submitter()
            .filter(|(submitter, _)| !fairness.is_queued_behind_own_commands(*submitter));
        if let Some(progress) = self.protocol.timers.check_progress(now, view, oldest_commands) {
            if progress.is_stuck {
                self.resend_messages();
            }
            if progress.has_delayed_command {
                self.rebroadcast_oldest_commands();
            }
            // A submitter's share of the blocks can be judged only while blocks are being committed.
            let can_judge_shares = !progress.is_stuck;
            let is_primary_unfair =
                progress.has_censored_submitter || (can_judge_shares && self.check_fairness(now));
            if is_primary_unfair {
                self.reset_command_waits();
                self.give_up_on_view(now);
            }
        }
        if self.protocol.timers.view_timer_expired(now) {
            self.give_up_on_view(now);
        }
    }

    /// Takes protocol steps until none is possible, and then starts or stops the view timer.
    fn advance(&mut self, now: Millis) {
        while self.try_propose()
            || self.try_prepare()
            || self.try_commit()
            || self.try_decide()
            || self.try_join_view_change()
            || self.try_start_view()
        {}
        // CONS-O3: the primary is judged on its delay only while it has work and has not proposed. A peer's
        // command does not count as work, because it may not have reached the primary.
        let awaits_proposal = self.protocol.proposals.is_empty() && self.pending.has_pending_from(self.me);
        self.observer.update_proposal_wait(now, self.view(), awaits_proposal);
        // PBFT-I1: an idle replica expects no proposal, so its view must not time out.
        if self.is_awake() {
            let view = self.protocol.target_view();
            self.protocol.timers.start(now, view);
        } else {
            self.protocol.timers.stop();
            self.reset_command_waits();
        }
    }

    fn deadline(&self) -> Option<Millis> {
        self.protocol.timers.deadline()
    }

    fn base_view_timeout(&self) -> Millis {
        self.protocol.timers.base_timeout()
    }

    fn set_timer_adjustment(&mut self, adjustment: TimerAdjustment) {
        self.protocol.timers.set_timer_adjustment(adjustment);
    }

    fn own_statements(&self) -> Vec<Message> {
        let open = self.protocol.proposals.values().flat_map(|block| self.own_messages_for(block));
        [self.status_message()]
            .into_iter()
            .chain(open.map(Message::Pbft))
            .chain(self.own_view_change())
            .collect()
    }

    fn position(&self) -> Option<Message> {
        Some(self.status_message())
    }

    fn view(&self) -> View {
        self.protocol.view
    }

    /// Returns whether there is a pending command or an uncommitted proposal (rule PBFT-I1).
    fn is_awake(&self) -> bool {
        !self.pending.is_empty() || !self.protocol.proposals.is_empty()
    }

    fn stored_statement_counts(&self) -> (usize, usize) {
        (self.protocol.prepares.len() + self.protocol.commits.len(), self.protocol.view_changes.len())
    }

    fn high_qc(&self) -> &Verified<QuorumCertificate> {
        &self.protocol.high_qc
    }

    /// Verifies `qc`, unless the highest QC already certifies the same block. Also checks its votes for
    /// equivocation, and for a vote of this replica that is missing from the journal.
    fn verify_qc(
        &mut self,
        qc: &QuorumCertificate,
    ) -> Result<Verified<QuorumCertificate>, ConsensusVerifyError> {
        if qc.certifies_same_block(self.protocol.high_qc.get()) {
            return Ok(self.protocol.high_qc.clone());
        }
        let verified = qc.clone().verify(&self.committee)?;
        self.detect_lost_journal_in_qc(StatementKind::Commit, verified.get());
        self.record_statements(
            SlotStatement::from_quorum_certificate(StatementKind::Commit, verified.get()),
            SignatureVerified::Yes,
        );
        Ok(verified)
    }

    /// Marks the certified block as decided, and commits it once its ancestors are committed (rule PBFT-N5).
    fn apply_qc(&mut self, qc: &Verified<QuorumCertificate>) {
        // Raise the highest QC, as during recovery.
        self.recover_certificate(qc);
        let height = qc.get().height;
        if height <= self.tree.committed_height() {
            return;
        }
        // Only nearby certificates are stored, which bounds memory. Blocks further ahead are fetched with
        // theirs.
        if self.accepts_height(height) {
            self.protocol.decided.entry(height).or_insert_with(|| qc.clone());
        }
        self.commit_decided();
    }

    fn has_blocks_for(&self, qc: &QuorumCertificate) -> bool {
        qc.height <= self.tree.committed_height()
    }

    fn build_fetch_response(&self, chain: Vec<Arc<Block>>) -> Option<Message> {
        let committed = chain.iter().map_while(|block| self.tree.recent_block(block.id()).cloned());
        let committed: Vec<_> = committed.collect();
        // If no block is committed, send the first without a certificate. The requester already has the
        // certificate of the newest block that it lacks.
        let next = chain.into_iter().next().map(PbftMessage::Block);
        let answer = if committed.is_empty() { next } else { Some(PbftMessage::Decided(committed)) };
        answer.map(Message::Pbft)
    }

    /// Records the progress, and drops all per-height state at or below the committed height.
    fn on_committed_block_changed(&mut self) {
        let committed = self.tree.committed_height();
        let pbft = &mut self.protocol;
        pbft.timers.record_commit(pbft.view);
        pbft.reproposal.take_if(|(height, _)| *height <= committed);
        pbft.proposals.retain(|height, _| *height > committed);
        pbft.prepared.take_if(|prepared| prepared.header.height <= committed);
        pbft.decided.retain(|height, _| *height > committed);
        let next = Slot { view: pbft.view, height: committed.next() };
        pbft.prepares.prune_before(next);
        pbft.commits.prune_before(next);
        self.equivocation_detector.prune_distant_slots(next);
    }

    fn resume_after_checkpoint(&mut self) {
        self.fetch.clear_target();
        self.commit_decided();
    }

    fn safety_state_to_store(&self) -> ProtocolSafetyState {
        ProtocolSafetyState::Pbft(Box::new(self.safety_state()))
    }

    fn recover_certificate(&mut self, qc: &Verified<QuorumCertificate>) {
        if qc.get().height > self.protocol.high_qc.get().height {
            self.protocol.high_qc = qc.clone();
        }
    }

    /// Restores a block or one of this replica's PBFT messages from a journal record. Fails on any other
    /// record.
    fn recover(&mut self, record: ConsensusRecord) -> Result<(), RecoveryError> {
        match record {
            ConsensusRecord::Block(block) => {
                self.tree.insert(block);
                Ok(())
            }
            ConsensusRecord::Pbft(record) => self.recover_record(record),
            // These belong to HotStuff, or are replayed by the shared state machine.
            ConsensusRecord::Proposal { .. }
            | ConsensusRecord::Vote { .. }
            | ConsensusRecord::Timeout(_)
            | ConsensusRecord::CheckpointVote(_)
            | ConsensusRecord::Forgotten(_)
            | ConsensusRecord::Committed { .. } => Err(RecoveryError::AnotherProtocol),
        }
    }

    fn recover_safety(&mut self, safety: ProtocolSafetyState) -> Result<(), RecoveryError> {
        match safety {
            ProtocolSafetyState::Pbft(safety) => self.recover_safety_state(*safety),
            ProtocolSafetyState::HotStuff(_) => Err(RecoveryError::AnotherProtocol),
        }
    }

    fn resume(&mut self) -> Vec<Message> {
        let high_qc = self.protocol.high_qc.clone();
        self.apply_qc(&high_qc);
        self.own_statements()
    }
}
