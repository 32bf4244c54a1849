//! Sends this replica's signed messages through the consensus task. That task owns the journal and sends
//! nothing until the journal records that it depends on are durable.
//!
//! This module neither signs nor decides anything. Invariant: journal records go in the same request as the
//! messages that depend on them.

use tokio::sync::{mpsc, oneshot};

use crate::api::CommandSubmission;
use quorate_consensus::{Command, EpochEnd, certify::Endorsement};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::{Cycle, SigningRecord};
use quorate_knowledge::log::command::EncodedCommand;
use quorate_types::{Height, ReplicaIndex};

const LOG_TARGET: &str = "quorate::replica::control::endorsements";

/// The journal records, endorsements and commands produced by one step of the cycle.
#[derive(Debug, Default)]
pub(super) struct OutgoingBatch {
    notes: Vec<Vec<u8>>,
    endorsements: Vec<Endorsement>,
    commands: Vec<Command>,
}

impl OutgoingBatch {
    pub(super) fn add_signing_record(&mut self, seal: &SigningRecord) {
        self.notes.push(encode_signing_record(seal));
    }

    pub(super) fn endorse(&mut self, endorsement: Endorsement) {
        self.endorsements.push(endorsement);
    }

    pub(super) fn submit(&mut self, command: EncodedCommand) {
        match Command::new(command.head, command.body) {
            Ok(command) => self.commands.push(command),
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "a command is too large to be submitted to consensus");
            }
        }
    }

    pub(super) fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// Drops the batch's signatures and commands and keeps only its journal records, so that messages sent
    /// before a restart are not sent again.
    pub(super) fn keep_records_only(&mut self) {
        self.endorsements.clear();
        self.commands.clear();
    }

    const fn is_empty(&self) -> bool {
        self.notes.is_empty() && self.endorsements.is_empty() && self.commands.is_empty()
    }
}

/// A handle for sending requests to the task that owns consensus and the journal.
#[derive(Debug)]
pub(super) struct ConsensusRequestSender(pub(super) mpsc::Sender<ConsensusRequest>);

impl ConsensusRequestSender {
    /// Sends the batch in one request. If `is_awaited` is set, waits for the journal records to be durable
    /// and returns false if that fails.
    pub(super) async fn send(&self, leaving: OutgoingBatch, is_awaited: bool) -> bool {
        if leaving.is_empty() {
            return true;
        }
        let (reported, durable) = oneshot::channel();
        let OutgoingBatch { notes, endorsements: then, commands: submit } = leaving;
        self.request(ConsensusRequest::Endorse {
            notes,
            then,
            submit,
            durable: is_awaited.then_some(reported),
        })
        .await;
        !is_awaited || durable.await.is_ok()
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

    /// Reports to consensus that this peer sent an invalid endorsement.
    pub(super) async fn report_invalid_endorsement(&self, peer: ReplicaIndex) {
        self.request(ConsensusRequest::Unsound(peer)).await;
    }

    /// Sends the state snapshot at a checkpoint height to the consensus task, together with the records of
    /// what this replica has signed, which must survive a restart. `installed` is the height of the newest
    /// state that consensus installed. `ends` is set if this checkpoint ends the epoch.
    pub(super) async fn submit_checkpoint(
        &self,
        height: Height,
        cycle: &Cycle,
        installed: Height,
        ends: Option<EpochEnd>,
    ) {
        match cycle.snapshot_in_chunks() {
            Ok(snapshot) => {
                let notes = cycle.signing_records().iter().map(encode_signing_record).collect();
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

/// Encodes a signing record without spare capacity. `borsh::to_vec` reserves 1 KiB, and a checkpoint holds 17
/// records per target.
fn encode_signing_record(seal: &SigningRecord) -> Vec<u8> {
    let mut note = Vec::with_capacity(borsh::object_length(seal).expect("counting bytes does not fail"));
    borsh::to_writer(&mut note, seal).expect("writing to memory does not fail");
    note
}
