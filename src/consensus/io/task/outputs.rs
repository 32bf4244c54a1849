//! [I/O] Executes the core's outputs: writes records to the journal, and sends frames and events.
//!
//! Invariant: a record that must be durable is synced before any later output leaves the replica.

use borsh::BorshSerialize as _;
use bytes::Bytes;
use tokio::time::Instant;

use super::{
    frame::PeerPayload,
    injected_faults::OutgoingFrame,
    interface::ConsensusEvent,
    state::{ConsensusTask, LOG_TARGET, PendingOutput},
};
use crate::transport::SendPriority;
use quorate_consensus::{
    ArchiveError, ConsensusRecord, Input, Message, Output, PeerAnswer, journal::JournalError,
};
use quorate_disk::Disk;
use quorate_types::ReplicaIndex;

impl<D: Disk> ConsensusTask<D> {
    /// Executes the core's outputs: syncs the journal if a pending output must wait for a record, and then
    /// releases all pending outputs in order. Finally writes the queued batches of commands to the journal.
    pub(super) fn flush_outputs(&mut self) -> Result<(), JournalError> {
        self.collect_outputs()?;
        // The sync can wait until there is an output to release, so that more records share it.
        if self.must_sync && !self.pending_outputs.is_empty() {
            let began = Instant::now();
            // The delay is zero unless a drill simulates a slow disk.
            std::thread::sleep(self.faults.sync_delay);
            self.history.sync()?;
            self.must_sync = false;
            self.status.syncs += 1;
            self.status.sync_time += began.elapsed();
            // Everything signed so far is durable now, so the status may show it.
            let signed = self.core.signed_slot();
            self.status.signed = signed.view;
            self.status.signed_height = signed.height;
        }
        self.release_pending_outputs();
        // EARLY-1: batches of commands are written last, so that they delay no message.
        self.history.write_queued_batches()
    }

    /// Drains the core's outputs: appends records to the journal and queues everything else for release.
    pub(super) fn collect_outputs(&mut self) -> Result<(), JournalError> {
        if self.has_new_commands {
            self.has_new_commands = false;
            // Submitted commands were only queued in the core. No more are ready, so `Seal` lets it act on
            // them.
            self.pass_local_input_to_core(Input::Seal);
        }
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Persist(record) => {
                    if !self.must_sync {
                        // Outputs that precede this record need not wait for its sync.
                        self.release_pending_outputs();
                    }
                    self.append(&record)?;
                    self.must_sync = true;
                }
                // Unlike a persisted record, this one need not be durable before later outputs are released.
                Output::Append(record) => self.append(&record)?,
                Output::Send { to, message } => self.send(Some(to), message),
                Output::Broadcast(message) => {
                    // EARLY-1: if the message is a batch of commands, it is also written to the journal.
                    self.history.queue_batch(&message);
                    self.send(None, message);
                }
                Output::Commit(committed) => {
                    self.batches.record_commit(self.now(), &committed.block);
                    self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Committed(committed)));
                }
                Output::Stable { checkpoint, restated, reload } => {
                    self.handle_stable_checkpoint(checkpoint, &restated, reload)?;
                }
                Output::Evidence(evidence) => {
                    self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Evidence(evidence)));
                }
                Output::Diverged { certified, own } => {
                    self.pending_outputs
                        .push(PendingOutput::Event(ConsensusEvent::Diverged { certified, own }));
                }
                Output::Install { checkpoint, snapshot, restated } => {
                    self.install_checkpoint(checkpoint, snapshot, &restated)?;
                }
                Output::ServeFromJournal { to, request } => {
                    self.send_journal_response(to, self.history.answer_block_request(&request));
                }
                Output::ServeChunks { to, request } => {
                    let answer = self.history.answer_chunk_request(&request);
                    self.send_journal_response(to, answer);
                }
            }
        }
        Ok(())
    }

    fn append(&mut self, record: &ConsensusRecord) -> Result<(), JournalError> {
        self.history.append(record)
    }

    /// Sends a peer the blocks or chunks that were read from the journal for its request. If the read failed,
    /// the peer gets no response, and asks another replica after its deadline.
    fn send_journal_response(&mut self, to: ReplicaIndex, answer: Result<PeerAnswer, ArchiveError>) {
        match answer {
            Ok(answer) => {
                if let Some(message) = answer.into_message() {
                    self.send(Some(to), message);
                }
            }
            Err(error) => tracing::error!(
                target: LOG_TARGET, %error, "cannot read the journal to answer a peer's request"
            ),
        }
    }

    /// Queues a message for one peer, or for all if `to` is `None`. A broadcast proposal is sent as an
    /// outline, with references instead of commands, to each peer that should have those batches. A fault
    /// drill may drop the message instead.
    fn send(&mut self, to: Option<ReplicaIndex>, message: Message) {
        if self.faults.should_drop_message(&message) {
            return;
        }
        let class = send_priority(&message);
        let now = self.now();
        self.batches.record_sent(now, &message);
        if to.is_some() {
            // Only a broadcast is shortened to an outline.
            return self.queue_frame(to, PeerPayload::Consensus(message), class);
        }
        let outlines: Vec<_> = self
            .peers
            .iter()
            .map(|peer| (*peer, self.batches.outline_proposal(now, *peer, &message)))
            .collect();
        if outlines.iter().all(|(_, outline)| outline.is_none()) {
            // No peer gets an outline, so encode the full message once for all of them.
            return self.queue_frame(None, PeerPayload::Consensus(message), class);
        }
        for (peer, outline) in outlines {
            let frame = match outline {
                Some(outline) => PeerPayload::Batch(outline),
                None => PeerPayload::Consensus(message.clone()),
            };
            self.queue_frame(Some(peer), frame, class);
        }
    }

    /// Releases all pending outputs in order: frames to the links, responses and events to the application.
    fn release_pending_outputs(&mut self) {
        for output in std::mem::take(&mut self.pending_outputs) {
            match output {
                PendingOutput::Frame { to, frame, class } => self.transmit(to, &frame, class),
                // Ignore the error if the requester has dropped its receiver.
                PendingOutput::Answer(answer, result) => drop(answer.send(result)),
                PendingOutput::Durable(durable) => drop(durable.send(())),
                PendingOutput::Event(event) => self.backlog.push(event),
            }
        }
        // Also send the frames whose injected link delay has passed.
        while let Some(frame) = self.delayed_frames.pop_due(Instant::now()) {
            self.send_to_links(frame);
        }
        self.forward_events();
    }

    /// Encodes a frame and sends it, or holds it back while a drill delays the links.
    fn transmit(&mut self, to: Option<ReplicaIndex>, frame: &PeerPayload, class: SendPriority) {
        let mut bytes = Vec::with_capacity(borsh::object_length(frame).unwrap_or(0));
        frame.serialize(&mut bytes).expect("writing to memory does not fail");
        let frame = OutgoingFrame { to, bytes: Bytes::from(bytes), class };
        // Even after the drill has ended, a frame must not overtake those that are still delayed.
        if self.faults.link_delay.is_zero() && self.delayed_frames.next_send_time().is_none() {
            self.send_to_links(frame);
        } else {
            self.delayed_frames.push(Instant::now() + self.faults.link_delay, frame);
        }
    }

    /// Sends a frame to one peer or to all, except to the peers that a drill has cut off.
    fn send_to_links(&self, frame: OutgoingFrame) {
        let OutgoingFrame { to, bytes, class } = frame;
        let cut = &self.faults.cut;
        let sent = match to {
            Some(peer) if cut.contains(&peer) => Ok(()),
            Some(peer) => self.links.send(peer, bytes, class),
            None if cut.is_empty() => self.links.broadcast(&bytes, class),
            None => {
                // A broadcast would also reach the peers that a drill has cut off.
                for peer in &self.peers {
                    self.send_to_links(OutgoingFrame { to: Some(*peer), bytes: bytes.clone(), class });
                }
                return;
            }
        };
        if let Err(error) = sent {
            tracing::error!(target: LOG_TARGET, %error, "cannot send a frame to a peer");
        }
    }

    /// Moves events from the backlog to the application's channel until it is full. This never blocks, so
    /// consensus continues while the application is slow.
    fn forward_events(&mut self) {
        while !self.backlog.is_empty()
            && let Ok(permit) = self.events.try_reserve()
            && let Some(event) = self.backlog.pop()
        {
            permit.send(event);
        }
    }
}

/// Returns `Urgent` for the messages that a view needs and for small requests, and `Bulk` for those that can
/// wait.
fn send_priority(message: &Message) -> SendPriority {
    match message {
        Message::Pbft(message) if message.is_bulk() => SendPriority::Bulk,
        Message::Proposal(_)
        | Message::Vote(_)
        | Message::Timeout(_)
        | Message::Certificates(_)
        | Message::BlockRequest(_)
        | Message::ChunkRequest(_)
        | Message::Pbft(_) => SendPriority::Urgent,
        Message::Commands(_)
        | Message::BlockResponse(_)
        | Message::CheckpointVote(_)
        | Message::Checkpoint(_)
        | Message::Gone(_)
        | Message::Chunks(_)
        | Message::Committed(_) => SendPriority::Bulk,
    }
}
