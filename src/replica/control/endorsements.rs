//! Sends this replica's signed messages through the consensus task. That task owns the journal and sends
//! nothing until the journal records that it depends on are durable.
//!
//! This module neither signs nor decides anything. Invariant: journal records go in the same request as the
//! messages that depend on them.

use tokio::sync::{mpsc, oneshot};

use crate::api::CommandSubmission;
use quorate_consensus::{Command, certify::Endorsement};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::{Cycle, DueCheckpoint, SigningRecord};
use quorate_knowledge::log::command::EncodedCommand;
use quorate_types::ReplicaIndex;

const LOG_TARGET: &str = "quorate::replica::control::endorsements";

/// A handle for sending requests to the task that owns consensus and the journal.
#[derive(Debug)]
pub(super) struct ConsensusRequestSender(pub(super) mpsc::Sender<ConsensusRequest>);

impl ConsensusRequestSender {
    /// Sends signing records and the messages that depend on them in one request. `durable` is notified once
    /// the records are durable.
    pub(super) async fn send(
        &self,
        records: Vec<SigningRecord>,
        endorsements: Vec<Endorsement>,
        commands: Vec<Command>,
        durable: Option<oneshot::Sender<()>>,
    ) {
        let notes = records.into_iter().map(|record| encode_signing_record(&record)).collect();
        self.request(ConsensusRequest::Endorse { notes, then: endorsements, submit: commands, durable })
            .await;
    }

    /// Submits a receipt or operator request, already verified by the API, for ordering.
    pub(super) async fn submit_for_ordering(&self, submission: CommandSubmission) {
        let CommandSubmission { command, share, answer } = submission;
        self.request(ConsensusRequest::Submit { share, command, answer: Some(answer) }).await;
    }

    /// Resends this replica's endorsements to a peer that has reconnected and may have missed them.
    pub(super) async fn resend_endorsements(&self, peer: ReplicaIndex, cycle: &Cycle) {
        self.request(ConsensusRequest::Remind { to: peer, endorsements: cycle.endorsements() }).await;
    }

    pub(super) async fn report_invalid_endorsement(&self, peer: ReplicaIndex) {
        self.request(ConsensusRequest::Unsound(peer)).await;
    }

    /// Sends the state snapshot at a checkpoint height to the consensus task, together with the records of
    /// what this replica has signed, which must survive a restart.
    pub(super) async fn submit_checkpoint(&self, checkpoint: DueCheckpoint, cycle: &Cycle) {
        let DueCheckpoint { height, installed, ends } = checkpoint;
        // The records come first, so that their unencoded copy is freed before the snapshot is taken.
        let notes = cycle.signing_records().iter().map(encode_signing_record).collect();
        match cycle.snapshot_in_chunks() {
            Ok(snapshot) => {
                self.request(ConsensusRequest::Checkpoint { height, snapshot, notes, installed, ends }).await;
            }
            Err(error) => {
                tracing::error!(
                    target: LOG_TARGET, %height, %error, "cannot create a checkpoint, so the journal is not pruned"
                );
            }
        }
    }

    pub(super) async fn request(&self, request: ConsensusRequest) {
        if self.0.send(request).await.is_err() {
            tracing::error!(target: LOG_TARGET, "cannot send a request: the consensus task has exited");
        }
    }
}

/// Converts the cycle's commands for consensus, and drops those that are too large.
pub(super) fn to_commands(encoded: Vec<EncodedCommand>) -> Vec<Command> {
    let mut commands = Vec::with_capacity(encoded.len());
    for EncodedCommand { head, body } in encoded {
        match Command::new(head, body) {
            Ok(command) => commands.push(command),
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "a command is too large to be submitted to consensus");
            }
        }
    }
    commands
}

/// Encodes a signing record without spare capacity. `borsh::to_vec` reserves 1 KiB, and a checkpoint holds 17
/// records per target.
fn encode_signing_record(seal: &SigningRecord) -> Vec<u8> {
    let mut note = Vec::with_capacity(borsh::object_length(seal).expect("counting bytes does not fail"));
    borsh::to_writer(&mut note, seal).expect("writing to memory does not fail");
    note
}
