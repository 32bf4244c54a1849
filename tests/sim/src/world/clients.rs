//! Submits and resubmits the commands of clients, operators and agents.
//!
//! This module signs nothing. `CommandSigner` does the signing. Invariant: a command is registered with the
//! invariant checks before any replica receives it.

use super::{ConsensusWorld, Participant, TrackedCommand, WorldEvent, index_as_u64};
use crate::{
    requests::{RequestKind, operator_key},
    telemetry::wall_clock,
};
use quorate_consensus::{Command, CommandClass, Input};
use quorate_cycle::FoldedBlock;
use quorate_types::ReplicaIndex;

impl ConsensusWorld<'_> {
    pub(super) fn submit(&mut self, index: usize) {
        let submission = &self.scenario.submissions[index];
        let at = submission.at;
        let command = Command::new(format!("command {index}").into_bytes(), submission.body.clone());
        let command = command.expect("the command is within the size limit");
        self.trace.record_event(self.now_ms, &[13, index_as_u64(at), index as u64], || {
            format!("{at}: command {index}")
        });
        self.invariants.record_submitted(&command);
        self.submitted.push(TrackedCommand { command: command.clone(), at, incarnation: None });
        self.start_deadline();
        self.submit_false_batches(index);
        self.submit_to_replica(self.submitted.len() - 1);
    }

    /// Submits a client's command to its replica, if that replica is up.
    pub(super) fn submit_to_replica(&mut self, index: usize) {
        let submitted = &mut self.submitted[index];
        let at = submitted.at;
        if let Some(Participant::Honest(node)) = self.participants.get_mut(&at)
            && node.core().is_some()
        {
            submitted.incarnation = Some(node.incarnation());
            let taken = node.handle(self.now_ms, Input::Submit(submitted.command.clone()));
            self.invariants.require(taken.is_ok(), || format!("{at} has no capacity for a command"));
        }
        self.drain_outputs(at);
    }

    /// Signs and submits a scheduled operator request, or replays an earlier command.
    pub(super) fn submit_scheduled_request(&mut self, index: usize) {
        let errand = self.scenario.errands[index].clone();
        let command = match errand.what {
            RequestKind::Again(number) => self.signer.earlier_command(number),
            RequestKind::Request { by, request, lasts, overlooks } => {
                let expires_at = wall_clock(self.now_ms, 0).plus(lasts);
                let mut stops = self.invariants.stop_counters();
                if let Some(overlooked) = overlooks {
                    stops.remove(&operator_key(overlooked).public().id());
                }
                let policies = self.invariants.policies_digest();
                let committee = self.invariants.committee();
                let seen = (stops, &self.invariants.newest_plans());
                let (signed, command) =
                    self.signer.request(committee, by, request, seen, policies, expires_at);
                self.trace.record_event(self.now_ms, &[26, by.into()], || {
                    format!("operator {by} signs {} (counter {})", signed.request, signed.counter)
                });
                self.invariants.record_request(by, &signed);
                Some(command)
            }
        };
        if let Some(command) = command {
            self.submit_to_replicas(CommandClass::Urgent, &command, &errand.at);
        }
    }

    /// Submits the same command to each of these replicas.
    pub(super) fn submit_to_replicas(&mut self, share: CommandClass, command: &Command, at: &[ReplicaIndex]) {
        self.invariants.record_submitted(command);
        for replica in at.iter().copied() {
            let words = [27, index_as_u64(replica), u64::from(command.digest().as_bytes()[0])];
            self.trace.record_event(self.now_ms, &words, || format!("{replica}: {:?}", command.digest()));
            match self.participants.get_mut(&replica) {
                Some(Participant::Honest(node)) => {
                    let taken = node.handle(self.now_ms, Input::SubmitFor(share, command.clone()));
                    self.invariants
                        .require(taken.is_ok(), || format!("{replica} has no capacity for a command"));
                }
                Some(Participant::Adversary(adversary)) => adversary.submit(self.now_ms, command),
                None => {}
            }
            self.drain_outputs(replica);
        }
    }

    /// Handles a block that a replica has folded, and schedules the agents' receipts for newly logged plans.
    pub(super) fn on_folded(&mut self, replica: ReplicaIndex, folded: &FoldedBlock) {
        self.record_conduct(replica, folded);
        for logged in self.invariants.check_folded_block(folded) {
            let now = wall_clock(self.now_ms, 0);
            let answer =
                self.signer.receipt(logged.place, &logged.plan, logged.digest, now, &self.all_replicas);
            if let Some(answer) = answer {
                self.invariants.record_receipt(&answer.envelope);
                let event = WorldEvent::HandIn { command: answer.command, at: answer.at };
                self.schedule_event(self.now_ms + answer.after_ms, event);
            }
        }
    }
}
