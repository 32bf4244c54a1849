//! View changes: requesting a new primary, and starting its view (rules PBFT-V1 to PBFT-V5).
//!
//! Invariant: a replica enters a view only with a quorum of valid view changes, and never returns to an
//! earlier view.

use std::cmp::Reverse;

use super::{
    agreement::Pbft,
    fairness::FairnessMonitor,
    message::{NewView, PbftMessage, PbftRecord, PreparedBlock, ViewChange, new_view_body, view_change_body},
    selection::NewViewSelection,
};
use crate::{
    conduct::misbehaviour::{SignatureVerified, SlotStatement},
    limits::PBFT_WINDOW,
    machine::{Agreement, InputRejection, Machine, Output},
    message::Message,
    storage::record::ConsensusRecord,
    voting::{
        certificate::{QuorumCertificate, Verified},
        slot::Slot,
    },
};
use quorate_types::{Millis, ReplicaIndex, StatementKind, View};

impl Machine<Pbft> {
    /// Requests the next view, because nothing was committed in time. If an earlier request still lacks a
    /// quorum, resends that request instead, so that this replica does not run ahead of its peers (rule
    /// PBFT-V1).
    pub(super) fn give_up_on_view(&mut self, now: Millis) {
        self.observer.abandon_view(self.protocol.view, self.primary(self.protocol.view));
        let target = self.protocol.target_view();
        let requests_for_target =
            self.protocol.view_changes.values().filter(|change| change.get().view >= target).count();
        let has_open_request = target != self.protocol.view;
        let has_quorum = requests_for_target >= self.committee.size().quorum();
        if !has_open_request || has_quorum {
            let is_repeated = self.protocol.suspicions.last_suspicion_time(self.me, target.next()).is_some();
            // CONS-D3: if even the longest timeout was too short, blocks may be too large. Count each view
            // once.
            if self.protocol.timers.has_max_timeout(target) && !is_repeated {
                self.block_size_limit.record_view_failure();
            }
            if self.protocol.suspicions.is_enabled {
                // PBFT-V7: a suspicion is not binding, so this replica keeps voting until a quorum agrees.
                self.broadcast_suspicion(now, target.next());
            } else {
                self.request_view(target.next());
            }
        } else {
            self.resend_messages();
        }
    }

    /// Forwards to the primary the commands of a submitter that gets too little of the blocks (rule PBFT-V6).
    /// Returns whether the primary has left forwarded commands pending for too long.
    pub(super) fn check_fairness(&mut self, now: Millis) -> bool {
        let view = self.protocol.view;
        let primary = self.primary(view);
        // There is nobody to check if this replica is the primary, or is already leaving the view.
        if primary == self.me || self.protocol.target_view() != view {
            return false;
        }
        let height = self.tree.committed_height();
        // This replica is catching up, and old blocks cannot contain the commands that are pending now.
        if self.protocol.high_qc.get().height.number() > height.number().saturating_add(PBFT_WINDOW) {
            self.protocol.fairness.skip_to(height);
            return false;
        }
        let commits_in_view =
            self.protocol.started_above.map(|start| height.number().saturating_sub(start.number()));
        let fair_share =
            self.block_size_limit.fair_share_bytes(self.committee.size().replicas(), commits_in_view);
        let Pbft { fairness, timers, .. } = &mut self.protocol;
        let due_since = fairness.check_backlogs(self.me, &self.pending, height, fair_share, now);
        let max_wait = timers.max_command_wait(view);
        self.forward_underserved_commands(now, primary);
        due_since.is_some_and(|since| since.plus(max_wait) <= now)
    }

    /// Forwards the oldest commands of one submitter that gets less than its fair share of the blocks, in
    /// case the primary never received them.
    fn forward_underserved_commands(&mut self, now: Millis, primary: ReplicaIndex) {
        let Pbft { fairness, timers, .. } = &mut self.protocol;
        // Forward the same commands at most once per timeout. An honest primary may just be busy.
        let one_timeout_ago = now.as_millis().checked_sub(timers.base_timeout().as_millis()).map(Millis::new);
        let Some(submitter) = fairness.next_to_forward(one_timeout_ago) else { return };
        let commands = self.pending.oldest_commands_to_gossip(Some(submitter));
        // The primary queues forwarded commands behind this replica's own.
        let own_newest = if submitter == self.me {
            None
        } else {
            let own = self.pending.newest_arrival_per_submitter().find(|(whose, _)| *whose == self.me);
            own.map(|(_, arrival_number)| arrival_number)
        };
        let newest_forwarded = commands.last().and_then(|command| self.pending.arrival_number(command));
        if let Some(newest_forwarded) = newest_forwarded {
            fairness.record_forwarded(submitter, newest_forwarded, own_newest, now);
        }
        self.outputs.push_back(Output::Send { to: primary, message: Message::Commands(commands) });
    }

    /// Resets the measured wait time of every pending command.
    pub(super) fn reset_command_waits(&mut self) {
        self.protocol.timers.reset_command_waits();
        self.protocol.fairness = FairnessMonitor::default();
    }

    /// Returns whether this replica may sign a view change for `view`: the view has not started, signing is
    /// enabled, and this replica has not requested that view or a later one.
    pub(super) fn may_request_view(&self, view: View) -> bool {
        // A block that was decided in a view proves that the view has started.
        let has_begun = self.protocol.view.max(self.protocol.high_qc.get().view) >= view;
        !has_begun
            && !self.is_signing_disabled()
            && self.signer.last_signed_slot(StatementKind::ViewChange).view < view
    }

    /// Returns this replica's view change message for a view that has not started yet, if there is one. If a
    /// quorum of suspicions (non-binding requests for that view) triggered it, their certificate comes first.
    pub(super) fn own_view_change(&self) -> Vec<Message> {
        let mut messages = Vec::new();
        if let Some(change) = &self.protocol.last_view_change
            && change.view > self.protocol.view
        {
            if let Some(certificate) = &self.protocol.suspicions.certificate
                && certificate.view == change.view
            {
                messages.push(Message::Pbft(PbftMessage::Suspected(certificate.clone())));
            }
            messages.push(Message::Pbft(PbftMessage::ViewChange(change.clone())));
        }
        messages
    }

    /// Signs, persists and broadcasts a view change for `view` (rule PBFT-V2). Does nothing if that view has
    /// started, or if this replica has already requested it or may not sign.
    pub(super) fn request_view(&mut self, view: View) {
        if !self.may_request_view(view) {
            return;
        }
        let decided = self.protocol.high_qc.get().clone();
        // The block that this replica voted to commit may have been decided since.
        let prepared =
            self.protocol.prepared.clone().filter(|prepared| prepared.header.height > decided.height);
        let body = view_change_body(view, &decided, prepared.as_ref());
        let signature = self.signer.sign(StatementKind::ViewChange, Slot::for_view(view), &body);
        let change = ViewChange { view, decided, prepared, sender: self.me, signature };
        self.outputs
            .push_back(Output::Persist(ConsensusRecord::Pbft(PbftRecord::ViewChange(change.clone()))));
        self.protocol.view_changes.insert(self.me, Verified::new_unchecked(change.clone()));
        self.protocol.last_view_change = Some(change);
        self.outputs.extend(self.own_view_change().into_iter().map(Output::Broadcast));
        self.protocol.timers.reset_view_timer();
    }

    /// Requests a later view if f + 1 peers have requested one (rule PBFT-V3). Returns whether it did.
    pub(super) fn try_join_view_change(&mut self) -> bool {
        let target = self.protocol.target_view();
        let others = self.protocol.view_changes.iter().filter(|(sender, _)| **sender != self.me);
        let mut requested_views: Vec<_> =
            others.map(|(_, change)| change.get().view).filter(|view| *view > target).collect();
        requested_views.sort_by_key(|view| Reverse(*view));
        // At least one honest peer has requested the (f + 1)-th highest view or a later one.
        let Some(view) = requested_views.get(self.committee.size().max_faults()).copied() else {
            return false;
        };
        self.request_view(view);
        self.protocol.target_view() > target
    }

    /// Verifies and stores a replica's request for a later view, and applies the certificates in it (rule
    /// PBFT-V2). Ignores a request for a view that has started, or one that is not newer than its sender's
    /// last.
    pub(super) fn handle_view_change(
        &mut self,
        from: ReplicaIndex,
        change: ViewChange,
    ) -> Result<(), InputRejection> {
        let known = self.protocol.view_changes.get(&change.sender).map(Verified::get);
        let is_for_future_view = change.view > self.protocol.view;
        let is_newest_from_sender = known.is_none_or(|known| known.view < change.view);
        if !is_for_future_view || !is_newest_from_sender {
            if known == Some(&change) {
                // The view change was resent, so retry the request for its block in case that was lost.
                self.request_prepared_block(from, &change);
            }
            return Ok(());
        }
        let change = change.verify(&self.committee)?;
        let ViewChange { view, decided, sender, .. } = change.get();
        if *sender == self.me {
            // CONS-R2: this replica's newest journaled view change is already in the table, so this one is
            // missing from the journal.
            self.mark_journal_lost(*view);
            return Ok(());
        }

        self.inspect_signatures_in(change.get());
        self.apply_qc(&Verified::new_unchecked(decided.clone()));
        self.request_prepared_block(from, change.get());
        self.protocol.view_changes.insert(change.get().sender, change);
        Ok(())
    }

    /// Checks the signatures in a verified view change for equivocation, and for votes of this replica that its
    /// journal lacks.
    fn inspect_signatures_in(&mut self, change: &ViewChange) {
        let ViewChange { view, decided, prepared, sender, signature } = change;
        let signed = SlotStatement::new(
            StatementKind::ViewChange,
            Slot::for_view(*view),
            *sender,
            &view_change_body(*view, decided, prepared.as_ref()),
            *signature,
        );
        self.record_statements([signed], SignatureVerified::Yes);
        if let Some(PreparedBlock { certificate, .. }) = prepared {
            self.detect_lost_journal_in_qc(StatementKind::Prepare, certificate);
            self.record_statements(
                SlotStatement::from_quorum_certificate(StatementKind::Prepare, certificate),
                SignatureVerified::Yes,
            );
        }
        self.detect_lost_journal_in_qc(StatementKind::Commit, decided);
    }

    /// Requests the prepared block that `change` names, if this replica is the primary of the requested view
    /// and lacks the block. As primary, it may have to propose the block again.
    fn request_prepared_block(&mut self, from: ReplicaIndex, change: &ViewChange) {
        if let Some(prepared) = change.prepared.as_ref().filter(|prepared| !self.has_block(prepared))
            && self.primary(change.view) == self.me
        {
            let message = Message::Pbft(PbftMessage::Wanted(prepared.certificate.block));
            self.outputs.push_back(Output::Send { to: from, message });
        }
    }

    /// Returns whether this replica has the prepared block, or has already committed its height.
    fn has_block(&self, prepared: &PreparedBlock) -> bool {
        prepared.header.height <= self.tree.committed_height()
            || self.tree.contains(prepared.certificate.block)
    }

    /// Starts the requested view if this replica is its primary and has a quorum of view changes (rule
    /// PBFT-V4). Returns whether it did.
    pub(super) fn try_start_view(&mut self) -> bool {
        let view = self.protocol.target_view();
        let size = self.committee.size();
        let has_requested_view_change = view != self.protocol.view;
        if !has_requested_view_change || self.primary(view) != self.me || self.is_signing_disabled() {
            return false;
        }
        let changes =
            self.protocol.view_changes.values().map(Verified::get).filter(|change| change.view == view);
        // Skip view changes whose prepared block is unavailable, so that they cannot block the new view.
        let changes =
            changes.filter(|change| change.prepared.as_ref().is_none_or(|prepared| self.has_block(prepared)));
        let changes: Vec<_> = changes.take(size.quorum()).cloned().collect();
        if changes.len() < size.quorum() {
            return false;
        }

        let signature =
            self.signer.sign(StatementKind::NewView, Slot::for_view(view), &new_view_body(view, &changes));
        let new_view = NewView { view, changes, signature };
        self.outputs.push_back(Output::Persist(ConsensusRecord::Pbft(PbftRecord::NewView(new_view.clone()))));
        self.outputs.push_back(Output::Broadcast(Message::Pbft(PbftMessage::NewView(new_view.clone()))));
        self.enter_view(new_view);
        true
    }

    /// Verifies the primary's message that starts a later view, persists it, and enters that view (rule
    /// PBFT-V4). Ignores a message for the current or an earlier view. One that this replica signed itself
    /// shows that its journal was lost, and stops all further signing.
    pub(super) fn handle_new_view(&mut self, new_view: NewView) -> Result<(), InputRejection> {
        let view = new_view.view;
        if view <= self.protocol.view {
            return Ok(());
        }
        let leader = self.primary(view);
        let new_view = new_view.verify(&self.committee, leader, &self.protocol.view_changes)?.into_inner();
        if leader == self.me {
            // CONS-R2: this replica signed the message, but its journal does not contain it.
            self.mark_journal_lost(view);
            return Ok(());
        }
        let body = new_view_body(view, &new_view.changes);
        let signed = SlotStatement::new(
            StatementKind::NewView,
            Slot::for_view(view),
            leader,
            &body,
            new_view.signature,
        );
        self.record_statements([signed], SignatureVerified::Yes);
        self.outputs.push_back(Output::Persist(ConsensusRecord::Pbft(PbftRecord::NewView(new_view.clone()))));
        self.enter_view(new_view);
        Ok(())
    }

    /// Enters the view of a verified new-view message (rule PBFT-V5).
    fn enter_view(&mut self, new_view: NewView) {
        if let Some(decided) = self.switch_view(new_view) {
            self.apply_qc(&decided);
            self.prune_unneeded_blocks();
        }
    }

    /// Switches to the view that `new_view` starts, and drops the old view's proposals and votes. Returns the
    /// certificate of the highest decided block for the caller to apply, or `None` if the message has no view
    /// changes.
    pub(super) fn switch_view(&mut self, new_view: NewView) -> Option<Verified<QuorumCertificate>> {
        let NewViewSelection { decided, reproposal } =
            NewViewSelection::from_view_changes(&new_view.changes)?;
        let decided = decided.clone();
        let view = new_view.view;
        self.protocol.reproposal =
            reproposal.map(|reproposal| (reproposal.header.height, reproposal.certificate.block));
        self.protocol.view = view;
        self.protocol.started_above = Some(decided.height);
        self.protocol.new_view = Some(new_view);

        self.protocol.proposals.clear();
        self.protocol.view_changes.retain(|_, change| change.get().view > view);
        self.protocol.timers.reset_view_timer();
        self.reset_command_waits();
        let next = self.slot_at_height(self.tree.committed_height().next());
        self.protocol.prepares.prune_before(next);
        self.protocol.commits.prune_before(next);
        self.equivocation_detector.prune_distant_slots(next);
        Some(Verified::new_unchecked(decided))
    }
}
