//! [I/O] Serves the application's requests to the consensus task.

use tokio::sync::mpsc;

use super::{
    frame::PeerPayload,
    interface::ConsensusRequest,
    state::{ConsensusTask, LOG_TARGET, PendingOutput},
};
use crate::transport::SendPriority;
use quorate_consensus::{
    Command, CommandClass, Input, InputRejection, journal::JournalError, limits::MAX_GOSSIP_COMMANDS,
};
use quorate_disk::Disk;
use quorate_types::ConductCounter;

impl<D: Disk> ConsensusTask<D> {
    /// Serves queued requests up to and including the first that is not a `Submit`, so that commands that
    /// arrive together are sent as one batch.
    pub(super) fn serve_batch(
        &mut self,
        first: ConsensusRequest,
        requests: &mut mpsc::Receiver<ConsensusRequest>,
    ) -> Result<(), JournalError> {
        let queued_requests = std::iter::from_fn(|| requests.try_recv().ok());
        // One batch holds at most this many commands.
        for request in [first].into_iter().chain(queued_requests).take(MAX_GOSSIP_COMMANDS) {
            let is_command = matches!(request, ConsensusRequest::Submit { .. });
            self.serve_request(request)?;
            if !is_command {
                break;
            }
        }
        Ok(())
    }

    /// Serves one request from the application. Its frames and responses wait in `pending_outputs` until the
    /// journal is synced, except for the responses to reads.
    pub(super) fn serve_request(&mut self, request: ConsensusRequest) -> Result<(), JournalError> {
        match request {
            ConsensusRequest::Submit { share: class, command, answer } => {
                let result = self.submit(class, command);
                if let Some(answer) = answer {
                    self.pending_outputs.push(PendingOutput::Answer(answer, result));
                }
            }
            ConsensusRequest::SubmitAll(commands) => self.submit_own_commands(commands),
            ConsensusRequest::Endorse { notes, then: endorsements, submit, durable } => {
                // Collect the core's earlier outputs first, to preserve their order.
                self.collect_outputs()?;
                // CERT-1: the application's records of what it signed must be durable before the signatures
                // are sent.
                for note in notes {
                    self.history.append_application_record(&note)?;
                    self.must_sync = true;
                }
                let frames = endorsements.into_iter().map(|endorsement| PendingOutput::Frame {
                    to: None,
                    frame: PeerPayload::Endorsement(endorsement),
                    class: SendPriority::Expedited,
                });
                self.pending_outputs.extend(frames);
                self.pending_outputs.extend(durable.map(PendingOutput::Durable));
                self.submit_own_commands(submit);
            }
            // A peer has reconnected, and may have missed these endorsements.
            ConsensusRequest::Remind { to, endorsements } => {
                let frames = endorsements.into_iter().map(|endorsement| PendingOutput::Frame {
                    to: Some(to),
                    frame: PeerPayload::Endorsement(endorsement),
                    class: SendPriority::Expedited,
                });
                self.pending_outputs.extend(frames);
            }
            ConsensusRequest::Checkpoint { height, snapshot, notes, installed, ends } => {
                // `installed` is the height of the last checkpoint that the application loaded. If it
                // differs from the core's, a reset is still queued and this snapshot is stale.
                if installed == self.core.installed_height() {
                    let state = snapshot.id();
                    self.history.stage_snapshot(height, snapshot, notes);
                    // `ends` is set if this block is the last of its epoch.
                    let input = match ends {
                        Some(end) => Input::Ends { end, snapshot: state, installed },
                        None => Input::StateAt { height, snapshot: state, installed },
                    };
                    self.pass_local_input_to_core(input);
                }
            }
            // One of the peer's endorsements failed verification.
            ConsensusRequest::Unsound(peer) => {
                self.record_invalid_message(peer, ConductCounter::RefusedSignatures);
            }
            // The timeouts of some leaders are to be shortened (CONS-O4).
            ConsensusRequest::Heed(adjustment) => self.pass_local_input_to_core(Input::Caution(adjustment)),
            // A drill has started or stopped.
            ConsensusRequest::Hinder(faults) => {
                let previous = std::mem::replace(&mut self.faults, faults);
                // The peers that were cut off have missed frames, as if their links had been down.
                for peer in previous.cut {
                    self.handle_reconnect(peer);
                }
            }
            // The application still needs these blocks, so they must not be pruned from the journal.
            ConsensusRequest::KeepAbove(height) => self.history.retain_blocks_above(height),
            ConsensusRequest::ReadBase { for_height, answer } => {
                // Ignore the error if the requester has dropped its receiver.
                drop(answer.send(self.history.checkpoint_record_for(for_height)));
            }
            ConsensusRequest::Read { above, answer } => {
                // Ignore the error if the requester has dropped its receiver.
                drop(answer.send(self.history.read_blocks_above(above)));
            }
        }
        Ok(())
    }

    /// Queues a command in the mempool, against the quota of `class`.
    pub(super) fn submit(&mut self, class: CommandClass, command: Command) -> Result<(), InputRejection> {
        let now = self.now();
        let result = self.core.handle(now, Input::Queue(class, command));
        self.has_new_commands = true;
        if result.is_err() {
            self.status.without_room += 1;
        }
        result
    }

    /// Queues this replica's own commands in the mempool, and keeps those that do not fit for a retry.
    fn submit_own_commands(&mut self, commands: Vec<Command>) {
        self.has_new_commands |= !commands.is_empty();
        if self.core.handle(self.now(), Input::QueueAll(commands.clone())).is_ok() {
            return;
        }
        // Not all of them fit. Submit them singly to find out which, since the mempool ignores duplicates.
        for command in commands {
            if let Err(error) = self.submit(CommandClass::Own, command.clone()) {
                tracing::warn!(target: LOG_TARGET, %error, "the mempool rejected one of this replica's own commands; it will be retried");
                self.overflow.push(command);
            }
        }
    }
}
