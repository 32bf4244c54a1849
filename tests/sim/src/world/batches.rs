//! Runs the production [`BatchTracker`] layer between each replica and the network, and implements the
//! attacks on batches and block outlines (proposals that refer to commands by batch).
//!
//! Outlines reference every batch, however small. Invariant: the invariant checks see each message as the
//! consensus core emitted it, and adversaries receive full proposals.

use super::{ConsensusWorld, Participant, WorldEvent, index_as_u64};
use crate::{
    scenario::BatchAttack,
    wire::{SimMessage, WirePayload},
};
use quorate_consensus::{
    Block, Command, InputRejection, Message,
    batches::{BatchMessage, BatchOutput, BatchTracker},
    limits::MAX_COMMAND_BYTES,
};
use quorate_types::{Digest, Millis, ReplicaIndex};

impl ConsensusWorld<'_> {
    /// Returns the command batches that a replica holds and the current time, or `None` if the scenario uses
    /// no batches or the replica is down.
    fn batches_of(&mut self, replica: ReplicaIndex) -> Option<(&mut BatchTracker, Millis)> {
        self.scenario.batches?;
        let life = match self.participants.get(&replica)? {
            Participant::Honest(node) => node.core().map(|_| node.incarnation())?,
            Participant::Adversary(_) => 0,
        };
        let batches = self.batches.entry((replica, life)).or_insert_with(|| BatchTracker::new(replica, 0));
        Some((batches, Millis::new(self.now_ms)))
    }

    fn batch_attack_of(&self, replica: ReplicaIndex) -> Option<BatchAttack> {
        self.scenario.batches.filter(|_| !self.scenario.is_honest(replica))
    }

    /// Sends a message. If possible, a proposal is sent in its compact form, which refers to batches of
    /// commands instead of carrying the commands.
    pub(super) fn send(&mut self, letter: &SimMessage) {
        let SimMessage { from, to, .. } = *letter;
        let Some(mut message) = self.compact_proposal(letter) else { return self.transmit(letter) };
        if let (Some(trick), BatchMessage::Outline(outline)) = (self.batch_attack_of(from), &mut message) {
            let run = &mut outline.runs[0];
            match trick {
                BatchAttack::Withholds | BatchAttack::TwoForms => {}
                BatchAttack::OtherCommands => run.count -= 1,
                BatchAttack::TooLarge => run.count = u16::MAX,
                BatchAttack::NeverDelivers => run.batch = Digest::of(b"a batch of another epoch"),
            }
        }
        self.post_batch_message(from, to, &message);
    }

    fn compact_proposal(&mut self, letter: &SimMessage) -> Option<BatchMessage> {
        let WirePayload::Consensus(message) = &letter.words else { return None };
        let is_for_honest = self.scenario.is_honest(letter.to);
        let (batches, now) = self.batches_of(letter.from)?;
        batches.record_sent(now, message);
        batches.outline_proposal(now, letter.to, message).filter(|_| is_for_honest)
    }

    fn post_batch_message(&mut self, from: ReplicaIndex, to: ReplicaIndex, message: &BatchMessage) {
        let bytes = borsh::to_vec(message).expect("writing to memory does not fail");
        for delay_ms in self.network.delays_ms(self.now_ms, from, to) {
            self.schedule_event(
                self.now_ms + delay_ms,
                WorldEvent::BatchMessage { from, to, bytes: bytes.clone() },
            );
        }
    }

    /// Makes the adversaries submit their own batches alongside a client's command.
    pub(super) fn submit_false_batches(&mut self, index: usize) {
        let Some(trick) = self.scenario.batches else { return };
        for (from, _) in self.scenario.adversaries.clone() {
            let command = |part: u8, bytes| {
                let head = format!("batch {index} of {from}, {part}").into_bytes();
                Command::new(head, vec![part; bytes]).expect("the command is within the size limit")
            };
            for to in self.all_replicas.clone() {
                let batch = match (trick, (to.as_usize() + index).is_multiple_of(2)) {
                    (BatchAttack::Withholds | BatchAttack::TwoForms, true) => [command(0, 0), command(1, 0)],
                    (BatchAttack::TwoForms, false) => [command(1, 0), command(0, 0)],
                    (BatchAttack::TooLarge, true) if index == 0 => {
                        [0, 1].map(|it| command(it, MAX_COMMAND_BYTES / 2))
                    }
                    _ => continue,
                };
                let words = WirePayload::Consensus(Message::Commands(batch.into()));
                self.invariants.record_adversary_message(&words);
                self.send(&SimMessage { from, to, words, mark: None });
            }
        }
    }

    /// Handles a message that arrives from the network.
    pub(super) fn receive(&mut self, letter: SimMessage) {
        let SimMessage { from, to, .. } = letter;
        let is_honest = self.scenario.is_honest(to);
        let (WirePayload::Consensus(message), Some((batches, now))) = (&letter.words, self.batches_of(to))
        else {
            return self.deliver_message(letter);
        };
        batches.receive(now, from, message.clone());
        if is_honest {
            return self.drain_batch_outputs(to);
        }
        while batches.poll_output().is_some() {}
        self.deliver_message(letter);
    }

    pub(super) fn receive_batch_message(&mut self, from: ReplicaIndex, to: ReplicaIndex, bytes: &[u8]) {
        let Ok(message) = borsh::from_slice(bytes) else {
            let is_honest = self.scenario.is_honest(from);
            return self
                .invariants
                .require(!is_honest, || format!("an outline of honest {from} does not decode"));
        };
        let what = match message {
            BatchMessage::Outline(_) => "outline",
            BatchMessage::Missing { .. } => "batch missing",
        };
        self.trace.record_event(self.now_ms, &[28, index_as_u64(from), index_as_u64(to)], || {
            format!("{from} -> {to}: {what}")
        });
        if self.batch_attack_of(to) != Some(BatchAttack::NeverDelivers)
            && let Some((batches, now)) = self.batches_of(to)
        {
            batches.handle(now, from, message);
            self.drain_batch_outputs(to);
        }
    }

    pub(super) fn release_committed_batches(&mut self, replica: ReplicaIndex, committed: &Block) {
        if let Some((batches, now)) = self.batches_of(replica) {
            batches.record_commit(now, committed);
        }
    }

    pub(super) fn drain_batch_outputs(&mut self, me: ReplicaIndex) {
        let Some((batches, now)) = self.batches_of(me) else { return };
        batches.handle_timer(now);
        if let Some(due) = batches.next_timeout() {
            self.schedule_event(due.as_millis(), WorldEvent::BatchTimer(me));
        }
        while let Some(output) = self.batches_of(me).and_then(|(batches, _)| batches.poll_output()) {
            match output {
                BatchOutput::Deliver(from, message) => {
                    self.deliver_message(SimMessage { from, to: me, words: message.into(), mark: None });
                }
                BatchOutput::Ask(to, missing) => self.post_batch_message(me, to, &missing),
                BatchOutput::Answer(to, whole) => {
                    *self.faults.entry("proposal sent again whole").or_default() += 1;
                    self.transmit(&SimMessage { from: me, to, words: whole.into(), mark: None });
                }
                BatchOutput::Refuse(_, InputRejection::BatchMissing) => {
                    *self.faults.entry("batch missing").or_default() += 1;
                }
                BatchOutput::Refuse(from, rejected) => {
                    *self.faults.entry("batch refused").or_default() += 1;
                    let is_honest = self.scenario.is_honest(from);
                    self.invariants.require(!is_honest, || format!("{me} refused honest {from}: {rejected}"));
                }
            }
        }
    }
}
