//! The simulated world: an event queue over virtual time, the replicas, the network between them, and the
//! final checks.
//!
//! This module generates no random numbers. The scenario, network, disks and adversaries have their own
//! streams. Invariant: events run in time order, then in creation order, and the invariants are checked after
//! each one.

mod batches;
mod clients;
mod database;
mod faults;
mod final_checks;
mod progress_checks;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    adversary::{Adversary, AdversaryKind, new_adversary, with_reports},
    conduct_history::ConductHistory,
    disk::SimDisk,
    invariants::Invariants,
    liveness::RecoveryBounds,
    net::SimNetwork,
    node::{NodeEffect, SimNode},
    report::{AdversaryStats, MessageRejection, SeedOutcome},
    requests::CommandSigner,
    rng::{Cause, Stream},
    scenario::Scenario,
    stress::StressKind,
    telemetry::policy_list_variant,
    trace::{Trace, TraceSink, describe, fingerprint},
    wire::{RoundTripCodec, SimMessage, WirePayload},
};
use quorate_consensus::{
    Command, CommandClass, CommittedBlock, Config, Input, InputRejection, Message, Slot, ViewTimeouts,
    batches::BatchTracker,
};
use quorate_cycle::{CycleAlarm, FoldedBlock};
use quorate_knowledge::log::change::FoldChange;
use quorate_types::{Committee, Digest, Epoch, Evidence, ReplicaIndex, SecretKey};

/// The maximum duration of a view, in milliseconds: the 8 s timeout, plus 5% for the slowest clock, plus two
/// message delays.
const LONGEST_VIEW_MS: u64 = 8_500;

/// The maximum number of events after all faults end. A run that reaches it is considered never to become
/// idle.
const MAX_EVENTS: u64 = 2_000_000;

/// Returns the time after all faults end within which every honest replica must commit all earlier commands.
///
/// The replicas need one view to synchronize. Fewer than a third are faulty, so any n consecutive views
/// include two consecutive honest leaders. The second leader's certificate commits the first leader's block,
/// which contains all of that leader's pending commands. A leader that lacks a block must fetch it and may
/// miss its turn, which adds one more round.
#[must_use]
pub const fn liveness_bound_ms(replicas: usize) -> u64 {
    (2 * replicas as u64 + 3) * LONGEST_VIEW_MS
}

#[derive(Debug)]
enum Participant {
    Honest(Box<SimNode>),
    Adversary(Box<dyn Adversary>),
}

#[derive(Debug)]
enum WorldEvent {
    Arrive(Box<SimMessage>),
    BatchMessage {
        from: ReplicaIndex,
        to: ReplicaIndex,
        bytes: Vec<u8>,
    },
    BatchTimer(ReplicaIndex),
    Connect {
        at: ReplicaIndex,
        peer: ReplicaIndex,
    },
    Wake(ReplicaIndex),
    Submit(usize),
    /// The scheduled operator request with this index is due.
    Errand(usize),
    /// An operator or an agent submits a command.
    HandIn {
        command: Command,
        at: Vec<ReplicaIndex>,
    },
    Fault(usize),
    Mend {
        from: ReplicaIndex,
        to: ReplicaIndex,
    },
    Restart(ReplicaIndex),
    /// A replica's disk has free space again.
    DiskFreed(ReplicaIndex),
    /// The commit deadline of a submitted command expires.
    Deadline(usize),
    Overload,
    Heal,
    Judge,
}

/// A submitted command.
#[derive(Debug)]
struct TrackedCommand {
    command: Command,
    at: ReplicaIndex,
    /// The start count of the replica that received the command, which shows whether it has restarted since.
    /// It is `None` if the replica was down.
    incarnation: Option<u64>,
}

#[derive(Debug)]
struct ConsensusWorld<'a> {
    scenario: Scenario,
    now_ms: u64,
    events: BTreeMap<(u64, u64), WorldEvent>,
    events_created: u64,
    all_replicas: Vec<ReplicaIndex>,
    participants: BTreeMap<ReplicaIndex, Participant>,
    /// The time of each replica's next queued wake-up.
    wakes: BTreeMap<ReplicaIndex, u64>,
    /// The downtime of each replica that is about to crash, in milliseconds.
    downtime_ms: BTreeMap<ReplicaIndex, u64>,
    network: SimNetwork,
    codec: RoundTripCodec,
    /// The command batches that each replica holds, keyed by the replica and the number of times it has
    /// started.
    batches: BTreeMap<(ReplicaIndex, u64), BatchTracker>,
    invariants: Invariants,
    chronicle: ConductHistory,
    submitted: Vec<TrackedCommand>,
    signer: CommandSigner,
    /// The number of events at the time when all faults ended.
    events_at_healing: Option<u64>,
    /// The highest view and height that any replica had reached when all faults ended.
    healed_at: Option<(u64, u64)>,
    recovered: Option<RecoveryBounds>,
    signed_views: Vec<u64>,
    /// The replicas that are down permanently.
    gone: BTreeSet<ReplicaIndex>,
    /// The commands that some honest replica has not committed yet. It is `None` until all faults end.
    waiting: Option<Vec<Digest>>,
    settled_after_ms: Option<u64>,
    faults: BTreeMap<&'static str, u64>,
    reached: BTreeMap<AdversaryKind, AdversaryStats>,
    databases: database::Databases,
    /// The size of the largest message that the links deliver, while such a limit applies.
    max_message_bytes: Option<usize>,
    /// The last consensus slot that each non-faulty replica had signed before the probe commands. Those
    /// commands are submitted at the end of a run to check that every replica still votes.
    before_probes: Option<BTreeMap<ReplicaIndex, Slot>>,
    finished: bool,
    trace: Trace<'a>,
}

/// Runs a scenario.
#[must_use]
pub fn run(scenario: Scenario) -> SeedOutcome {
    ConsensusWorld::new(scenario, None).run()
}

/// Runs a scenario and passes a description of every event to `lines`.
#[must_use]
pub fn run_traced(scenario: Scenario, lines: TraceSink<'_>) -> SeedOutcome {
    ConsensusWorld::new(scenario, Some(lines)).run()
}

impl<'a> ConsensusWorld<'a> {
    fn new(scenario: Scenario, lines: Option<TraceSink<'a>>) -> Self {
        let keys: Vec<_> = (1..).map(key).take(scenario.replicas).collect();
        let members = keys.iter().map(SecretKey::public).collect();
        let committee = Committee::new(Digest::of(b"simulated cluster"), Epoch::new(1), members);
        let committee = committee.expect("the keys are distinct and the size was checked");
        let committee = Arc::new(committee.with_protocol(scenario.protocol));
        let all_replicas: Vec<_> = committee.replicas().collect();
        let mut participants = BTreeMap::new();
        for (replica, key) in all_replicas.iter().zip(keys) {
            let config = Config {
                committee: Arc::clone(&committee),
                me: *replica,
                key,
                times: ViewTimeouts::default(),
                checkpoint_interval: scenario.checkpoint_interval,
            };
            participants.insert(*replica, new_participant(&scenario, config));
        }
        let network = SimNetwork::new(scenario.weather, Stream::new(scenario.seed, Cause::Network, 0));
        let mut world = Self {
            faults: BTreeMap::new(),
            reached: BTreeMap::new(),
            now_ms: 0,
            events: BTreeMap::new(),
            events_created: 0,
            all_replicas,
            participants,
            wakes: BTreeMap::new(),
            downtime_ms: BTreeMap::new(),
            network,
            codec: RoundTripCodec::default(),
            batches: BTreeMap::new(),
            chronicle: ConductHistory::default(),
            invariants: Invariants::new(
                committee,
                scenario.adversaries.len() + scenario.damaged.len(),
                scenario
                    .telemetry
                    .as_ref()
                    .map_or_else(Vec::new, |telemetry| policy_list_variant(telemetry.window(), 0)),
            ),
            submitted: Vec::new(),
            signer: CommandSigner::new(scenario.seed),
            events_at_healing: None,
            healed_at: None,
            recovered: None,
            signed_views: Vec::new(),
            gone: BTreeSet::new(),
            waiting: None,
            settled_after_ms: None,
            databases: database::Databases::default(),
            max_message_bytes: None,
            before_probes: None,
            finished: false,
            trace: Trace::new(lines),
            scenario,
        };
        world.schedule_events();
        world
    }

    fn schedule_events(&mut self) {
        for replica in self.all_replicas.clone() {
            let first_ms = self.scenario.first_start_ms(replica);
            self.schedule_event(first_ms, WorldEvent::Restart(replica));
        }
        for index in 0..self.scenario.submissions.len() {
            self.schedule_event(self.scenario.submissions[index].at_ms, WorldEvent::Submit(index));
        }
        for index in 0..self.scenario.errands.len() {
            self.schedule_event(self.scenario.errands[index].at_ms, WorldEvent::Errand(index));
        }
        for index in 0..self.scenario.faults.len() {
            self.schedule_event(self.scenario.faults[index].0, WorldEvent::Fault(index));
        }
        if self.scenario.stress == Some(StressKind::Overload) {
            self.schedule_event(0, WorldEvent::Overload);
        }
        self.schedule_event(self.scenario.heal_ms, WorldEvent::Heal);
    }

    fn schedule_event(&mut self, at_ms: u64, event: WorldEvent) {
        self.events_created += 1;
        self.events.insert((at_ms.max(self.now_ms), self.events_created), event);
    }

    fn run(mut self) -> SeedOutcome {
        while !self.finished
            && let Some(((at_ms, _), event)) = self.events.pop_first()
        {
            self.now_ms = at_ms;
            self.invariants.set_time(at_ms);
            self.handle_event(event);
            self.finish_if_idle();
            let events = self.events_at_healing.map_or(0, |before| self.trace.event_count() - before);
            self.invariants.require(events < MAX_EVENTS, || "the cluster does not become idle".to_owned());
            self.finished |= self.invariants.violation().is_some();
        }
        self.count_disk_faults();
        SeedOutcome {
            seed: self.scenario.seed,
            virtual_ms: self.now_ms,
            commits: self.invariants.committed_height_count(),
            busy_commits: self.invariants.non_empty_height_count(),
            recovered: self.recovered,
            signed_views: self.signed_views,
            traffic: self.network.traffic(),
            orders: self.invariants.control_counts(),
            faults: self.faults,
            reached: self.reached,
            settled_after_ms: self.settled_after_ms,
            trace: self.trace.digest(),
            witnessed: self.invariants.offences_detected().clone(),
            chronicle: self.chronicle.clone(),
            proven: self.invariants.offences_proven().clone(),
            violation: self.invariants.violation().cloned(),
        }
    }

    fn handle_event(&mut self, event: WorldEvent) {
        match event {
            WorldEvent::Arrive(letter) => self.receive(*letter),
            WorldEvent::BatchMessage { from, to, bytes } => self.receive_batch_message(from, to, &bytes),
            WorldEvent::BatchTimer(replica) => self.drain_batch_outputs(replica),
            WorldEvent::Connect { at, peer } => self.connect(at, peer),
            WorldEvent::Wake(replica) => self.wake(replica),
            WorldEvent::Submit(index) => self.submit(index),
            WorldEvent::Errand(index) => self.submit_scheduled_request(index),
            WorldEvent::HandIn { command, at } => {
                self.submit_to_replicas(CommandClass::Ordinary, &command, &at);
            }
            WorldEvent::Fault(index) => self.inject_fault(index),
            WorldEvent::Mend { from, to } => self.restore_link(from, to),
            WorldEvent::Restart(replica) => self.restart(replica),
            WorldEvent::DiskFreed(replica) => self.free_disk_space(replica),
            WorldEvent::Deadline(position) => self.check_committed_by_deadline(position),
            WorldEvent::Overload => self.top_up_backlogs(),
            WorldEvent::Heal => self.heal_all_faults(),
            WorldEvent::Judge => self.run_final_checks(),
        }
    }

    fn deliver_message(&mut self, letter: SimMessage) {
        let (from, to) = (letter.from, letter.to);
        let [kind, one, two] = fingerprint(&letter.words);
        let words = [10, index_as_u64(from), index_as_u64(to), kind, one, two];
        self.trace
            .record_event(self.now_ms, &words, || format!("{from} -> {to}: {}", describe(&letter.words)));
        match self.participants.get_mut(&to) {
            Some(Participant::Honest(node)) => {
                let decoded = self.codec.round_trip(&letter.words);
                let same = decoded.as_ref() == Some(&letter.words);
                let answer = decoded.map(|words| match words {
                    WirePayload::Consensus(message) => node
                        .handle(self.now_ms, Input::Message { from, message })
                        .map_err(MessageRejection::ByConsensus),
                    WirePayload::Endorsement(endorsement) => {
                        let taken = node.receive_endorsement(from, endorsement);
                        if taken { Ok(()) } else { Err(MessageRejection::Endorsement) }
                    }
                });
                if let (WirePayload::Consensus(Message::Timeout(timeout)), Some(Ok(()))) =
                    (&letter.words, &answer)
                {
                    self.invariants.record_timeout_received(to, timeout);
                }
                match self.scenario.adversary_kind_of(from) {
                    None => {
                        self.invariants.require(same, || {
                            format!("a message from honest {from} changed when encoded and decoded")
                        });
                        // A replica with a damaged disk may contradict messages whose record it has lost.
                        if self.scenario.is_correct(from) {
                            self.check_honest_message_is_valid(from, to, answer.unwrap_or(Ok(())));
                        }
                    }
                    Some(kind) => self.reached.entry(kind).or_default().count_message(answer),
                }
            }
            Some(Participant::Adversary(adversary)) => adversary.receive(self.now_ms, letter),
            None => {}
        }
        self.drain_outputs(to);
    }

    /// Checks that a message from an honest replica is never refused as invalid. It may be refused as late,
    /// early or over a limit.
    fn check_honest_message_is_valid(
        &mut self,
        from: ReplicaIndex,
        to: ReplicaIndex,
        answer: Result<(), MessageRejection>,
    ) {
        let Err(refused) = answer else { return };
        let rejected = match refused {
            MessageRejection::ByConsensus(rejected) => rejected,
            MessageRejection::Endorsement => {
                return self
                    .invariants
                    .require(false, || format!("{to} refused an endorsement of honest {from}"));
            }
        };
        let wrong = match rejected {
            InputRejection::Certificate(_)
            | InputRejection::Proposal(_)
            | InputRejection::SecondProposal
            | InputRejection::SecondVote
            | InputRejection::SecondCheckpoint
            | InputRejection::FalseChunk
            | InputRejection::BatchOutOfBounds
            | InputRejection::OtherProtocol => true,
            InputRejection::ViewAhead
            | InputRejection::Unsolicited
            | InputRejection::BrokenChain
            | InputRejection::BatchMissing
            | InputRejection::PendingFull => false,
        };
        self.invariants.require(!wrong, || format!("{to} refused a message of honest {from}: {rejected}"));
    }

    fn connect(&mut self, at: ReplicaIndex, peer: ReplicaIndex) {
        self.trace.record_event(self.now_ms, &[11, index_as_u64(at), index_as_u64(peer)], || {
            format!("{at} connects to {peer}")
        });
        match self.participants.get_mut(&at) {
            Some(Participant::Honest(node)) => {
                let taken = node.on_connected(self.now_ms, peer);
                self.invariants.require(taken.is_ok(), || format!("{at} refused a new link"));
            }
            Some(Participant::Adversary(adversary)) => adversary.connected(self.now_ms, peer),
            None => {}
        }
        self.drain_outputs(at);
    }

    fn wake(&mut self, replica: ReplicaIndex) {
        self.wakes.remove(&replica);
        let now_ms = self.now_ms;
        let is_due = |due_ms: Option<u64>| due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        match self.participants.get_mut(&replica) {
            Some(Participant::Honest(node)) if is_due(node.next_wake_ms()) => {
                self.trace.record_event(now_ms, &[12, index_as_u64(replica)], || format!("{replica}: timer"));
                let taken = node.wake(now_ms);
                self.invariants.require(taken.is_ok(), || format!("{replica} refused its own timer"));
            }
            Some(Participant::Adversary(adversary)) if is_due(adversary.next_wake_ms()) => {
                adversary.timer(now_ms);
            }
            Some(Participant::Honest(_) | Participant::Adversary(_)) | None => {}
        }
        self.drain_outputs(replica);
    }

    /// Executes all pending outputs of a replica, and schedules its next wake-up.
    fn drain_outputs(&mut self, replica: ReplicaIndex) {
        while let Some(effect) = self.step(replica) {
            self.handle_effect(replica, effect);
        }
        let due_ms = match self.participants.get_mut(&replica) {
            Some(Participant::Honest(node)) => {
                if let Some(core) = node.core() {
                    let endorsements = node.max_endorsements_per_peer();
                    self.invariants.check_memory_is_bounded(replica, core.buffer_usage(), endorsements);
                    if self.scenario.is_correct(replica) && !core.is_signing_disabled() {
                        self.invariants.check_joins_peer_timeouts(replica, core.view());
                    }
                }
                node.next_wake_ms()
            }
            Some(Participant::Adversary(adversary)) => {
                let letters = adversary.take_outgoing_messages();
                let due_ms = adversary.next_wake_ms();
                for letter in letters {
                    self.invariants.record_adversary_message(&letter.words);
                    self.send(&letter);
                }
                due_ms
            }
            None => None,
        };
        if let Some(due_ms) = due_ms.map(|due_ms| due_ms.max(self.now_ms))
            && self.wakes.get(&replica).is_none_or(|known_ms| due_ms < *known_ms)
        {
            self.wakes.insert(replica, due_ms);
            self.schedule_event(due_ms, WorldEvent::Wake(replica));
        }
    }

    fn handle_effect(&mut self, replica: ReplicaIndex, effect: NodeEffect) {
        let sound = self.scenario.is_correct(replica);
        match effect {
            NodeEffect::Inside => {}
            NodeEffect::Sent { to, words } => {
                self.databases.record_sent(replica, &words);
                self.check_no_view_change_under_overload(replica, &words);
                self.send(&SimMessage { from: replica, to, words, mark: None });
            }
            NodeEffect::Committed(committed) => self.on_commit(replica, &committed),
            NodeEffect::Stable(checkpoint) => {
                let height = checkpoint.height();
                let words = [23, index_as_u64(replica), height.number()];
                self.trace.record_event(self.now_ms, &words, || {
                    format!("{replica}: checkpoint h{height} is stable")
                });
                self.invariants.check_checkpoint(replica, &checkpoint);
            }
            NodeEffect::Diverged(checkpoint) => {
                let height = checkpoint.height();
                self.trace.record_event(self.now_ms, &[24, index_as_u64(replica), height.number()], || {
                    format!("{replica} has a different state at h{height}")
                });
                self.invariants.require(false, || {
                    format!("{replica} has diverged from the certified state at h{height}")
                });
            }
            NodeEffect::Installed(begun) => {
                let height = begun.checkpoint.height();
                let words = [25, index_as_u64(replica), height.number()];
                self.trace
                    .record_event(self.now_ms, &words, || format!("{replica} installs checkpoint h{height}"));
                *self.faults.entry("state transferred").or_default() += 1;
                self.invariants.check_state_transfer(replica, &begun);
                self.remove_committed();
            }
            NodeEffect::Folded(folded) => self.on_folded(replica, &folded),
            NodeEffect::Submitted(command) => {
                self.invariants.record_submitted(&command);
                let words = [19, index_as_u64(replica), u64::from(command.digest().as_bytes()[0])];
                self.trace.record_event(self.now_ms, &words, || {
                    format!("{replica} submits {:?}", command.digest())
                });
            }
            NodeEffect::Decided(decided) => {
                let words = [20, index_as_u64(replica), decided.cycle.number(), decided.plans.len() as u64];
                self.trace.record_event(self.now_ms, &words, || {
                    let decisions = decided.report.policies.iter().map(|line| line.decision.to_string());
                    let decisions = decisions.collect::<Vec<_>>().join("; ");
                    format!("{replica} decides cycle {}: {decisions}", decided.cycle)
                });
                self.invariants.check_derived_plans(replica, &decided);
            }
            NodeEffect::Certified(target, seq, digest) => {
                let words = [21, index_as_u64(replica), seq];
                self.trace.record_event(self.now_ms, &words, || {
                    format!("{replica} certifies {target} {seq}: {digest:?}")
                });
                self.invariants.check_plan_certificate(replica, target, seq, digest);
            }
            NodeEffect::Alarm(alarm) => {
                self.trace.record_event(self.now_ms, &[22, index_as_u64(replica)], || {
                    format!("{replica}: {alarm:?}")
                });
                self.check_alarm_blames_only_faulty_replicas(replica, sound, &alarm);
            }
            NodeEffect::Witnessed(evidence) => self.on_evidence(replica, &evidence),
            NodeEffect::Crashed(why) => self.on_crash(replica, why),
        }
    }

    fn on_commit(&mut self, replica: ReplicaIndex, committed: &CommittedBlock) {
        let (height, id) = (committed.block.height(), committed.block.id());
        let words = [18, index_as_u64(replica), height.number()];
        self.trace.record_event(self.now_ms, &words, || {
            let commands = committed.block.payload().commands().len();
            format!("{replica} commits h{height} {id:?} with {commands} commands")
        });
        let root = match self.participants.get(&replica) {
            Some(Participant::Honest(node)) => node.state_root(),
            Some(Participant::Adversary(_)) | None => None,
        };
        self.invariants.check_applied_block(replica, committed, root);
        self.databases.store(replica, height);
        self.check_pending_command_memory(replica);
        self.release_committed_batches(replica, &committed.block);
        self.record_recovery(replica);
        self.remove_committed();
    }

    fn on_evidence(&mut self, replica: ReplicaIndex, evidence: &Evidence) {
        let words = [26, index_as_u64(replica), index_as_u64(evidence.offender())];
        self.trace.record_event(self.now_ms, &words, || format!("{replica} detects {evidence:?}"));
        let sound = self.scenario.is_correct(evidence.offender());
        self.invariants.check_evidence(replica, evidence, sound);
        self.chronicle.record_evidence_detected(self.now_ms);
    }

    pub(super) fn record_conduct(&mut self, replica: ReplicaIndex, folded: &FoldedBlock) {
        let logged = |change: &FoldChange| {
            let FoldChange::EvidenceLogged(evidence) = change else { return None };
            Some((evidence.offender(), evidence.kind()))
        };
        let harm = self.chronicle.record_block(self.now_ms, replica, folded, &self.scenario);
        self.invariants.require(harm.is_none(), || harm.unwrap_or_default());
        for (offender, kind) in folded.changes.iter().filter_map(logged) {
            let words = [27, index_as_u64(replica), index_as_u64(offender)];
            self.trace.record_event(self.now_ms, &words, || format!("{replica} logs {kind:?} by {offender}"));
            self.invariants.check_logged_evidence(
                replica,
                offender,
                kind,
                self.scenario.is_correct(offender),
            );
        }
    }

    /// Checks that an alarm blames only Byzantine replicas or replicas with a damaged disk.
    fn check_alarm_blames_only_faulty_replicas(
        &mut self,
        replica: ReplicaIndex,
        sound: bool,
        alarm: &CycleAlarm,
    ) {
        let justified = match alarm {
            CycleAlarm::Disagreement { by, .. } => !sound || !self.scenario.is_correct(*by),
            CycleAlarm::OwnContradiction { .. } => !sound,
        };
        self.invariants.require(justified, || {
            format!("{replica} raised an alarm about a non-faulty replica: {alarm:?}")
        });
    }

    /// Returns the next output of an honest replica, and checks the invariants on any message that it sends.
    fn step(&mut self, replica: ReplicaIndex) -> Option<NodeEffect> {
        let Some(Participant::Honest(node)) = self.participants.get_mut(&replica) else { return None };
        match node.step(self.now_ms) {
            Ok(effect) => {
                if let Some(NodeEffect::Sent { words, .. }) = &effect {
                    let sound = self.scenario.is_correct(replica);
                    self.invariants.check_honest_message(replica, words, sound.then(|| node.disk()));
                }
                effect
            }
            Err(error) => {
                self.invariants.require(false, || format!("{replica}'s journal failed: {error}"));
                None
            }
        }
    }

    fn transmit(&mut self, letter: &SimMessage) {
        if self
            .max_message_bytes
            .is_some_and(|most| borsh::object_length(&letter.words).is_ok_and(|bytes| bytes > most))
        {
            return;
        }
        for delay_ms in self.network.delays_ms(self.now_ms, letter.from, letter.to) {
            self.schedule_event(self.now_ms + delay_ms, WorldEvent::Arrive(Box::new(letter.clone())));
        }
    }
}

fn index_as_u64(replica: ReplicaIndex) -> u64 {
    u64::from(replica.as_u16())
}

fn key(index: u8) -> SecretKey {
    SecretKey::from_seed(&[index; 32])
}

fn new_participant(scenario: &Scenario, config: Config) -> Participant {
    let (seed, me) = (scenario.seed, config.me);
    let index = index_as_u64(me);
    if let Some((_, kind)) = scenario.adversaries.iter().find(|(whose, _)| *whose == me) {
        let stream = Stream::new(seed, Cause::Adversary, index);
        let adversary = new_adversary(*kind, config.clone(), &scenario.sides, stream);
        return Participant::Adversary(if scenario.adversaries_report {
            with_reports(adversary, config)
        } else {
            adversary
        });
    }
    let plant = scenario.plants.iter().find(|(whose, _)| *whose == me).map(|(_, plant)| *plant);
    let disk = SimDisk::new(Stream::new(seed, Cause::Disk, index));
    let salts = Stream::new(seed, Cause::Disk, index + 1000);
    let clock = scenario.clocks[me.as_usize()];
    let telemetry = scenario.telemetry.clone();
    let mut node = SimNode::new(config, clock, disk, salts, scenario.segment_bytes, plant, telemetry);
    node.uses_suspicions = scenario.uses_suspicions();
    // Scenarios without suspicions stand for earlier rules.
    node.writes_batches = scenario.uses_suspicions();
    Participant::Honest(Box::new(node))
}
