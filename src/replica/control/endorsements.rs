//! What this replica signed, on its way out: through the journal's owner, which lets nothing leave before the notes that it
//! depends on are durable.
//!
//! It signs nothing and decides nothing. Invariant: notes go in one request with what depends on them.

use tokio::sync::{mpsc, oneshot};

use crate::api::Submission;
use quorate_consensus::{Command, EpochEnd, certify::Endorsement};
use quorate_consensus_io::task::ConsensusRequest;
use quorate_cycle::{Cycle, Seal};
use quorate_knowledge::log::command::EncodedCommand;
use quorate_types::{Height, ReplicaIndex};

const LOG_TARGET: &str = "quorate::replica::control::endorsements";

/// What one step of the cycle led to.
#[derive(Debug, Default)]
pub(super) struct Leaving {
    notes: Vec<Vec<u8>>,
    endorsements: Vec<Endorsement>,
    commands: Vec<Command>,
}

impl Leaving {
    pub(super) fn note(&mut self, seal: &Seal) {
        self.notes.push(note(seal));
    }

    pub(super) fn endorse(&mut self, endorsement: Endorsement) {
        self.endorsements.push(endorsement);
    }

    pub(super) fn submit(&mut self, command: EncodedCommand) {
        match Command::new(command.head, command.body) {
            Ok(command) => self.commands.push(command),
            Err(error) => tracing::error!(target: LOG_TARGET, %error, "a command is too large to be ordered"),
        }
    }

    pub(super) fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// What left before a restart does not leave again.
    pub(super) fn keep_notes_only(&mut self) {
        self.endorsements.clear();
        self.commands.clear();
    }

    const fn is_empty(&self) -> bool {
        self.notes.is_empty() && self.endorsements.is_empty() && self.commands.is_empty()
    }
}

/// The way to the task that owns consensus and the journal.
#[derive(Debug)]
pub(super) struct Endorsements(pub(super) mpsc::Sender<ConsensusRequest>);

impl Endorsements {
    /// Sends it all in one request. When something else waits for the notes, it comes back once they are durable; it says whether
    /// they are.
    pub(super) async fn send(&self, leaving: Leaving, is_awaited: bool) -> bool {
        if leaving.is_empty() {
            return true;
        }
        let (told, durable) = oneshot::channel();
        let Leaving { notes, endorsements: then, commands: submit } = leaving;
        self.request(ConsensusRequest::Endorse { notes, then, submit, durable: is_awaited.then_some(told) })
            .await;
        !is_awaited || durable.await.is_ok()
    }

    /// Has a receipt or an operator's request ordered, which the API has verified.
    pub(super) async fn order(&self, submission: Submission) {
        let Submission { command, share, answer } = submission;
        self.request(ConsensusRequest::Submit { share, command, answer: Some(answer) }).await;
    }

    /// Tells a peer that comes back what it may lack.
    pub(super) async fn remind(&self, peer: ReplicaIndex, cycle: &Cycle) {
        self.request(ConsensusRequest::Remind { to: peer, endorsements: cycle.endorsements() }).await;
    }

    /// An endorsement of this peer does not verify.
    pub(super) async fn refuse(&self, peer: ReplicaIndex) {
        self.request(ConsensusRequest::Unsound(peer)).await;
    }

    /// Names the state at a checkpoint's height, with everything signed that must be known after a restart. `installed` is the height
    /// of the newest state that consensus gave, `ends` is there when the epoch ends with it.
    pub(super) async fn name_state(
        &self,
        height: Height,
        cycle: &Cycle,
        installed: Height,
        ends: Option<EpochEnd>,
    ) {
        match cycle.snapshot_in_chunks() {
            Ok(snapshot) => {
                let notes = cycle.seals().iter().map(note).collect();
                self.request(ConsensusRequest::Checkpoint { height, snapshot, notes, installed, ends }).await;
            }
            Err(error) => {
                tracing::error!(
                    target: LOG_TARGET, %height, %error, "there is no checkpoint: the journal is not pruned"
                );
            }
        }
    }

    pub(super) async fn request(&self, request: ConsensusRequest) {
        if self.0.send(request).await.is_err() {
            tracing::error!(target: LOG_TARGET, "consensus is gone");
        }
    }
}

/// Encodes a seal without spare capacity. `borsh::to_vec` reserves 1 KiB, and a checkpoint holds 17 notes per target.
fn note(seal: &Seal) -> Vec<u8> {
    let mut note = Vec::with_capacity(borsh::object_length(seal).expect("counting bytes does not fail"));
    borsh::to_writer(&mut note, seal).expect("writing to memory does not fail");
    note
}
