//! Checks properties beyond safety: commit deadlines, bounded memory, a stable view under overload, and that
//! replicas resume voting.

use std::collections::{BTreeMap, BTreeSet};

use super::{ConsensusWorld, Participant, TrackedCommand, WorldEvent, liveness_bound_ms};
use crate::{
    scenario::{ClientSubmission, ScenarioFault},
    stress::StressKind,
    wire::WirePayload,
};
use quorate_consensus::{Command, Core, Input, Message, PbftMessage, Slot};
use quorate_knowledge::conduct::ConductFact;
use quorate_types::{Protocol, ReplicaIndex};

/// The number of commands that each replica under load keeps pending in an overload scenario. They fill more
/// than two blocks.
const BACKLOG_COMMANDS: usize = 9_000;

/// The number of commands in one batch. The backlogs are refilled every `REFILL_INTERVAL_MS` milliseconds.
const COMMANDS_PER_BATCH: usize = 1_000;
const REFILL_INTERVAL_MS: u64 = 200;

/// The number of replicas, starting at r0, that submit the overload.
const LOADED_REPLICAS: usize = 3;

/// The memory that pending commands may retain beyond twice their size: 8 MB between two compactions, plus
/// one block.
const MEMORY_SLACK_BYTES: usize = 14 << 20;

/// The number of probe commands that are submitted at the end of a run, 500 ms apart, to check that every
/// replica still votes. A healthy replica might miss the vote on one probe by chance, but not on all of them.
const PROBE_COUNT: u64 = 8;

impl ConsensusWorld<'_> {
    fn core(&self, replica: ReplicaIndex) -> Option<&Core> {
        let Some(Participant::Honest(node)) = self.participants.get(&replica) else { return None };
        node.core()
    }

    fn correct_replicas(&self) -> impl Iterator<Item = ReplicaIndex> {
        self.all_replicas.iter().copied().filter(|replica| self.scenario.is_correct(*replica))
    }

    /// Starts the deadline of the newest submitted command.
    pub(super) fn start_deadline(&mut self) {
        if let Some(deadline_ms) = self.scenario.stress.and_then(StressKind::deadline_ms) {
            self.schedule_event(self.now_ms + deadline_ms, WorldEvent::Deadline(self.submitted.len() - 1));
        }
    }

    pub(super) fn check_committed_by_deadline(&mut self, index: usize) {
        let TrackedCommand { command, at, .. } = &self.submitted[index];
        let lacking = self
            .correct_replicas()
            .find(|replica| !self.invariants.has_committed(*replica, command.digest()));
        self.invariants.require(lacking.is_none(), || format!("a command of {at} has missed its deadline"));
    }

    /// Submits batches of commands to refill the pending queues of the replicas under load. Only the last
    /// command of each batch gets a commit deadline, because the others are committed before it.
    pub(super) fn top_up_backlogs(&mut self) {
        for at in self.all_replicas.clone().into_iter().take(LOADED_REPLICAS) {
            let waiting = self.core(at).map_or(usize::MAX, Core::pending_commands);
            for _ in 0..(LOADED_REPLICAS * BACKLOG_COMMANDS)
                .saturating_sub(waiting)
                .div_ceil(LOADED_REPLICAS * COMMANDS_PER_BATCH)
                .min(3)
            {
                let head = |number| (format!("{} {number}", self.submitted.len()), []);
                let batch = Command::new_batch(&Vec::from_iter((0..COMMANDS_PER_BATCH).map(head)))
                    .expect("the commands are within the size limit");
                batch.iter().for_each(|command| self.invariants.record_submitted(command));
                let Some(Participant::Honest(node)) = self.participants.get_mut(&at) else { continue };
                let (command, incarnation) =
                    (batch[COMMANDS_PER_BATCH - 1].clone(), Some(node.incarnation()));
                let queued = node.handle(self.now_ms, Input::QueueAll(batch));
                if node.handle(self.now_ms, Input::Seal).and(queued).is_ok() {
                    self.submitted.push(TrackedCommand { command, at, incarnation });
                    self.start_deadline();
                }
                self.drain_outputs(at);
            }
        }
        if self.now_ms + REFILL_INTERVAL_MS < self.scenario.heal_ms {
            self.schedule_event(self.now_ms + REFILL_INTERVAL_MS, WorldEvent::Overload);
        }
    }

    pub(super) fn check_no_view_change_under_overload(&mut self, replica: ReplicaIndex, words: &WirePayload) {
        let gives_up = matches!(
            words,
            WirePayload::Consensus(Message::Timeout(_) | Message::Pbft(PbftMessage::ViewChange(_)))
        );
        let is_overload = self.scenario.stress == Some(StressKind::Overload);
        self.invariants.require(!(gives_up && is_overload), || {
            format!("{replica} abandons an honest leader under overload")
        });
    }

    pub(super) fn check_pending_command_memory(&mut self, replica: ReplicaIndex) {
        let Some((needed, held)) = self.core(replica).map(Core::pending_memory) else { return };
        self.invariants.require(held <= 2 * needed + MEMORY_SLACK_BYTES, || {
            format!("{replica} retains {held} bytes for {needed} bytes of pending commands")
        });
    }

    /// Ends a run after its final checks, or first submits probe commands to verify that every non-faulty
    /// replica still votes.
    ///
    /// Random scenarios skip the probes in three cases. An adversary may withhold its proposals from a
    /// replica, a replica that stays slow may receive none in time, and without suspicions a PBFT replica may
    /// wait alone for the next view.
    pub(super) fn finish_or_probe(&mut self) {
        // The only replica of a committee sends no votes.
        let signed = |replica| {
            let (core, is_alone) = (self.core(replica)?, self.scenario.replicas == 1);
            Some((replica, if is_alone { core.signed_slot() } else { self.databases.newest_vote(replica) }))
        };
        let stays_slow = |(at_ms, fault): &(u64, ScenarioFault)| {
            *at_ms > self.scenario.heal_ms && matches!(fault, ScenarioFault::Slow { .. })
        };
        let now: BTreeMap<ReplicaIndex, Slot> = self.correct_replicas().filter_map(signed).collect();
        let is_owed = self.scenario.stress.is_some()
            || self.scenario.adversaries.is_empty()
                && !self.scenario.faults.iter().any(stays_slow)
                && (self.scenario.protocol != Protocol::Pbft || self.scenario.uses_suspicions());
        if let (None, true, Some(at)) = (&self.before_probes, is_owed, now.keys().next().copied()) {
            self.before_probes = Some(now);
            self.events.retain(|_, event| !matches!(event, WorldEvent::Judge));
            for number in 0..PROBE_COUNT {
                let at_ms = self.now_ms + 500 * number;
                self.schedule_event(at_ms, WorldEvent::Submit(self.scenario.submissions.len()));
                self.scenario.submissions.push(ClientSubmission { at_ms, at, body: Vec::new() });
            }
            let bound_ms = liveness_bound_ms(self.scenario.replicas);
            return self.schedule_event(self.now_ms + bound_ms + 500 * PROBE_COUNT, WorldEvent::Judge);
        }
        for (replica, before) in self.before_probes.iter().flatten() {
            self.invariants
                .require(now.get(replica) > Some(before), || format!("{replica} does not vote again"));
        }
        self.check_misbehaviour_patterns_cleared();
        self.finished = true;
    }

    /// Checks that the cluster has cleared every misbehaviour pattern that it recorded during a `Pauses`
    /// scenario, in which replicas are briefly isolated. Random scenarios end too soon after their faults for
    /// this check.
    fn check_misbehaviour_patterns_cleared(&mut self) {
        let mut open = BTreeSet::new();
        for (_, fact) in self.chronicle.facts() {
            if let ConductFact::PatternBegan { replica, noted } = fact {
                open.insert((*replica, noted.pattern));
            } else if let ConductFact::PatternEnded { replica, pattern } = fact {
                open.remove(&(*replica, *pattern));
            }
        }
        let is_owed = self.scenario.stress == Some(StressKind::Pauses);
        self.invariants.require(open.is_empty() || !is_owed, || format!("patterns do not clear: {open:?}"));
    }
}
