//! Enumerates all twin and partition scripts (Bano et al., "Twins: BFT Systems Made Robust", 2021). One or
//! more replicas run as two processes with the same key, and every two-way partition of the processes is
//! tried for each of the first stages. A *stage* is a view. In PBFT, where views are long-lived, a new height
//! also starts a new stage.
//!
//! A message is delivered if its stage's partition puts both processes on the same side, and is lost
//! otherwise. Within a stage, messages arrive in send order. When no message is in flight, all timers expire.
//! If that makes no progress, the partition of the lowest stage heals, followed by the later ones. After the
//! scripted stages all processes are connected, and every honest replica must commit. Leaders rotate as
//! usual, so a twin's index determines which views it leads.
//!
//! Symmetry reduction: a partition and its complement are equivalent, and scripts that reach the same process
//! states with the same messages in flight are continued only once. Invariant: every script within the bound
//! is covered.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
};

use super::{
    REPLICAS,
    automaton::{
        Automaton, ModelEvent, ModelOutput, ModelReplica, ReplicaStateId, TIMER_EXPIRY, ViewStatement,
    },
    committee,
};
use quorate_consensus::{BlockId, Slot};
use quorate_types::{Millis, Protocol};

/// The maximum number of times that all timers may expire before a cluster of four commits after its
/// partition has healed. In that time each replica leads a view, and a restored link lets a lagging replica
/// catch up.
const MAX_TIMER_ROUNDS: u8 = 24;

/// The parameters and limits of an exhaustive search over network partitions with twins (replicas that run as
/// two processes with one key).
#[derive(Clone, Debug)]
pub struct TwinsSearchLimits {
    /// The consensus protocol.
    pub protocol: Protocol,
    /// The indices of the replicas that run as twins: two processes with the same key.
    pub twins: Vec<u8>,
    /// The number of stages (views, or in PBFT also heights) for which every partition is tried.
    pub stages: u32,
}

/// The statistics and result of an exhaustive search over network partitions with twins (replicas that run as
/// two processes with one key).
#[derive(Clone, Debug, Default)]
pub struct TwinsResult {
    /// The number of scripts (sequences of partitions, one per stage) that were covered.
    pub scripts: u64,
    /// The number of distinct final states. Each was run to completion once.
    pub ends: u64,
    /// The number of distinct global states in which a partition was chosen.
    pub states: usize,
    /// The total number of single-process steps.
    pub steps: u64,
    /// The number of distinct single-process states.
    pub local_states: usize,
    /// The number of final states in which a block from the partitioned part of the run was committed.
    pub with_commits: u64,
    /// The number of states in which the search chose a network partition while two honest replicas were
    /// locked on conflicting blocks.
    pub with_forks: u64,
    /// The number of final states in which an honest replica's lock on a block had been abandoned after it
    /// conflicted with another honest replica's lock.
    pub with_unlocks: u64,
    /// The number of final states in which two processes that share a key had signed conflicting votes.
    pub with_contradictions: u64,
    /// The first invariant violation, and the sequence of network partitions that led to it. Each partition
    /// is given as the list of processes on its first side.
    pub violation: Option<(String, Vec<Vec<usize>>)>,
}

impl fmt::Display for TwinsResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scripts, ends, states, steps, local_states, .. } = self;
        let Self { with_commits, with_forks, with_unlocks, with_contradictions, .. } = self;
        write!(
            f,
            "scripts={scripts} ends={ends} states={states} steps={steps} local_states={local_states} with_commits={with_commits} with_forks={with_forks} with_unlocks={with_unlocks} with_contradictions={with_contradictions}"
        )
    }
}

/// The states of all processes and the messages in flight between them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TwinsState {
    processes: Vec<ReplicaStateId>,
    /// The messages in flight: sending process, recipient and message ID.
    in_flight: VecDeque<(usize, Option<u8>, u32)>,
    /// The network partition that was chosen for each stage (a view, or in PBFT also a height), as a bit mask
    /// of the processes on its second side.
    script: Vec<u8>,
    /// The highest stage (a view, or in PBFT also a height) whose network partition has healed.
    healed: u64,
    rounds: u8,
    /// Whether the partitioned part of the run is over, so that all processes are connected.
    script_finished: bool,
    /// The stage (the view, or in PBFT also the height) that each process had reached when the timers last
    /// expired.
    stages_at_last_timeout: Vec<u64>,
    /// A locked block that conflicted with the highest lock, if that has occurred.
    forked: Option<BlockId>,
    contradicted: bool,
    votes: BTreeSet<(Slot, u8, BlockId)>,
}

#[derive(Debug)]
struct TwinsSearch {
    bound: TwinsSearchLimits,
    /// The replica index, and therefore the key, of each process.
    replica_indices: Vec<u8>,
    automaton: Automaton,
    seen: BTreeSet<TwinsState>,
    enumerated: TwinsResult,
}

/// Runs every sequence of network partitions within the bound, and stops at the first invariant violation.
#[must_use]
pub fn enumerate(bound: TwinsSearchLimits) -> TwinsResult {
    let replica_indices: Vec<u8> = (0..REPLICAS).chain(bound.twins.iter().copied()).collect();
    let mut enumeration = TwinsSearch {
        replica_indices,
        // In PBFT a quorum never waits for a timer. Without a command limit, a lagging replica would never
        // get a turn to request blocks.
        automaton: Automaton::new(committee(bound.protocol), 0).with_commands(bound.stages + 2),
        seen: BTreeSet::new(),
        enumerated: TwinsResult::default(),
        bound,
    };
    enumeration.run();
    let TwinsSearch { bound, replica_indices, automaton, seen, mut enumerated } = enumeration;
    enumerated.states = seen.len();
    enumerated.local_states = automaton.state_count();
    let partitions = 1_u64 << (replica_indices.len() - 1);
    enumerated.scripts = partitions.pow(bound.stages);
    enumerated
}

impl TwinsSearch {
    fn run(&mut self) {
        let mut world = TwinsState {
            processes: Vec::new(),
            in_flight: VecDeque::new(),
            script: Vec::new(),
            healed: 0,
            rounds: 0,
            script_finished: false,
            stages_at_last_timeout: Vec::new(),
            forked: None,
            contradicted: false,
            votes: BTreeSet::new(),
        };
        for (process, at) in self.replica_indices.clone().into_iter().enumerate() {
            let client = u8::from(process >= usize::from(REPLICAS));
            let step = self.automaton.start(at, client);
            world.processes.push(step.to);
            self.enqueue_messages(&mut world, process, &step.sent);
        }
        let mut open = vec![world];
        while let Some(world) = open.pop() {
            if self.enumerated.violation.is_some() {
                return;
            }
            open.extend(self.run_until_next_choice(world));
        }
    }

    /// Advances a run until its next network partition must be chosen, and returns one state for each
    /// possible partition.
    fn run_until_next_choice(&mut self, mut world: TwinsState) -> Vec<TwinsState> {
        loop {
            if self.is_finished(&world) {
                self.record_final_state(&world);
                return Vec::new();
            }
            let Some((from, to, message)) = world.in_flight.front().copied() else {
                if world.rounds == MAX_TIMER_ROUNDS {
                    self.record_violation(&world, "the honest replicas do not commit".to_owned());
                    return Vec::new();
                }
                self.expire_timers(&mut world);
                continue;
            };
            let stage = self.message_stage(&world, from, message);
            let chosen = world.script.len() as u64;
            if stage > chosen {
                if chosen < u64::from(self.bound.stages) {
                    return self.branch_on_partitions(world);
                }
                if !world.script_finished {
                    world.script_finished = true;
                    if !self.is_unvisited_state(&world) {
                        return Vec::new();
                    }
                }
            }
            world.in_flight.pop_front();
            for process in 0..self.replica_indices.len() {
                let addressed = process != from && to.is_none_or(|to| to == self.replica_indices[process]);
                if addressed
                    && self.replica_indices[process] != self.replica_indices[from]
                    && is_delivered(&world, stage, from, process)
                {
                    let from = self.replica_indices[from];
                    self.step(&mut world, process, ModelEvent::Receive { from, message });
                }
            }
            if let Some(broken) = self.find_violation(&world) {
                self.record_violation(&world, broken);
                return Vec::new();
            }
        }
    }

    /// Returns one state for each possible network partition of the next stage (a view, or in PBFT also a
    /// height). Returns no states if `world` was already visited.
    fn branch_on_partitions(&mut self, mut world: TwinsState) -> Vec<TwinsState> {
        let locks: Vec<_> = self.honest_replicas(&world).map(|local| local.core.high_qc().get()).collect();
        let highest = locks.iter().max_by_key(|qc| qc.view).expect("at least one replica is honest");
        let beside = locks.iter().find(|qc| !self.automaton.is_descendant(highest.block, qc.block));
        let beside = beside.map(|qc| qc.block);
        self.enumerated.with_forks += u64::from(beside.is_some());
        world.forked = beside.or(world.forked);
        if !self.is_unvisited_state(&world) {
            return Vec::new();
        }
        let partitions = 1_u8 << (self.replica_indices.len() - 1);
        (0..partitions)
            .map(|partition| {
                let mut next = world.clone();
                next.script.push(partition);
                next
            })
            .collect()
    }

    /// Returns whether the search has not reached this state before. The comparison ignores the network
    /// partitions of stages (views) that every process has left, except in PBFT, where votes from an earlier
    /// stage still count.
    fn is_unvisited_state(&mut self, world: &TwinsState) -> bool {
        let lowest = match self.bound.protocol {
            Protocol::HotStuff2 | Protocol::ChainedHotStuff => self.process_stages(world).into_iter().min(),
            Protocol::Pbft => None,
        };
        let left = usize::try_from(lowest.unwrap_or_default().saturating_sub(1)).unwrap_or(0);
        let mut likeness = world.clone();
        likeness.script.iter_mut().take(left).for_each(|partition| *partition = 0);
        self.seen.insert(likeness)
    }

    /// Expires all timers. If the previous expiry led to no progress, reconnects the links and heals the
    /// current stage's partition instead.
    fn expire_timers(&mut self, world: &mut TwinsState) {
        world.rounds += 1;
        let stages = self.process_stages(world);
        if world.stages_at_last_timeout != stages {
            world.stages_at_last_timeout = stages;
            for process in 0..self.replica_indices.len() {
                self.step(world, process, ModelEvent::Timer);
            }
            return;
        }
        world.stages_at_last_timeout.clear();
        world.healed = stages.into_iter().min().unwrap_or_default().max(world.healed + 1);
        for process in 0..self.replica_indices.len() {
            let own = self.replica_indices[process];
            for peer in (0..REPLICAS).filter(|peer| *peer != own) {
                self.step(world, process, ModelEvent::Reaches(peer));
            }
        }
    }

    fn step(&mut self, world: &mut TwinsState, process: usize, event: ModelEvent) {
        self.enumerated.steps += 1;
        let step = self.automaton.step(world.processes[process], now(world), event);
        world.processes[process] = step.to;
        self.enqueue_messages(world, process, &step.sent);
    }

    fn enqueue_messages(&mut self, world: &mut TwinsState, process: usize, sent: &[ModelOutput]) {
        for ModelOutput { to, message } in sent {
            if let ViewStatement::Vote(vote) = self.automaton.classify_message(*message)
                && self.bound.twins.contains(&self.replica_indices[process])
            {
                let at = self.replica_indices[process];
                let slot = self.automaton.slot(vote.view, vote.height);
                let other = world
                    .votes
                    .iter()
                    .any(|(of, by, block)| (*of, *by) == (slot, at) && *block != vote.block);
                world.contradicted |= other;
                world.votes.insert((slot, at, vote.block));
            }
            world.in_flight.push_back((process, *to, *message));
        }
    }

    /// Returns the stage (a view, or in PBFT also a height) whose network partition applies to a message. A
    /// proposal, vote or timeout belongs to the stage of its view and height. Any other message belongs to
    /// the sender's current stage.
    fn message_stage(&self, world: &TwinsState, from: usize, message: u32) -> u64 {
        match self.automaton.classify_message(message) {
            ViewStatement::Proposal(proposal) => stage_of_slot(Slot::for_view(proposal.block.view())),
            ViewStatement::Vote(vote) => stage_of_slot(self.automaton.slot(vote.view, vote.height)),
            ViewStatement::Timeout(timeout) => stage_of_slot(Slot::for_view(timeout.view)),
            ViewStatement::Other => self.replica_stage(self.automaton.replica_state(world.processes[from])),
        }
    }

    fn replica_stage(&self, local: &ModelReplica) -> u64 {
        stage_of_slot(self.automaton.slot(local.core.view(), local.core.committed_height().next()))
    }

    fn process_stages(&self, world: &TwinsState) -> Vec<u64> {
        world.processes.iter().map(|state| self.replica_stage(self.automaton.replica_state(*state))).collect()
    }

    fn honest_replicas<'a>(&'a self, world: &'a TwinsState) -> impl Iterator<Item = &'a ModelReplica> {
        let states = world.processes.iter().zip(&self.replica_indices);
        states
            .filter(|(_, at)| !self.bound.twins.contains(at))
            .map(|(state, _)| self.automaton.replica_state(*state))
    }

    /// Returns whether every honest replica has committed a block that was proposed after the partitioned
    /// part of the run.
    fn is_finished(&self, world: &TwinsState) -> bool {
        self.honest_replicas(world)
            .all(|local| local.committed.last().is_some_and(|block| !self.is_from_partitioned_stage(*block)))
    }

    /// Returns whether a block was proposed during the partitioned part of the run.
    fn is_from_partitioned_stage(&self, block: BlockId) -> bool {
        let block = self.automaton.block(block).expect("a committed block is stored in the automaton");
        stage_of_slot(self.automaton.slot(block.view(), block.height())) <= u64::from(self.bound.stages)
    }

    fn record_final_state(&mut self, world: &TwinsState) {
        let honest = self.honest_replicas(world).next().expect("at least one replica is honest");
        let early = honest.committed.first().is_some_and(|block| self.is_from_partitioned_stage(*block));
        let gave_way = world.forked.is_some_and(|block| !honest.committed.contains(&block));
        self.enumerated.ends += 1;
        self.enumerated.with_commits += u64::from(early);
        self.enumerated.with_unlocks += u64::from(gave_way);
        self.enumerated.with_contradictions += u64::from(world.contradicted);
    }

    /// Checks the invariants after a message, and returns the violation if any.
    fn find_violation(&self, world: &TwinsState) -> Option<String> {
        let longest = self
            .honest_replicas(world)
            .map(|local| &local.committed)
            .max_by_key(|committed| committed.len())?;
        self.honest_replicas(world).find_map(|local| {
            if !longest.starts_with(&local.committed) {
                return Some("two honest replicas committed different blocks at one height".to_owned());
            }
            let lost = local.core.lost_journal_view().is_some();
            lost.then(|| "an honest replica wrongly concluded that it lost its journal".to_owned())
        })
    }

    fn record_violation(&mut self, world: &TwinsState, what: String) {
        let side = |partition: &u8| {
            (0..self.replica_indices.len()).filter(|process| partition >> process & 1 == 0).collect()
        };
        self.enumerated.violation = Some((what, world.script.iter().map(side).collect()));
    }
}

/// Returns the current time. All clocks agree, and time advances by the longest timeout whenever the timers
/// expire.
fn now(world: &TwinsState) -> Millis {
    Millis::new(TIMER_EXPIRY.as_millis() * u64::from(world.rounds))
}

/// Returns the stage of a consensus slot. Each view is a stage, and in PBFT each new height also starts one.
const fn stage_of_slot(slot: Slot) -> u64 {
    slot.view.number() + slot.height.number().saturating_sub(1)
}

/// Returns whether a message is delivered between two processes under the network partition of `stage` (a
/// view, or in PBFT also a height).
fn is_delivered(world: &TwinsState, stage: u64, from: usize, to: usize) -> bool {
    let index = usize::try_from(stage).ok().and_then(|stage| stage.checked_sub(1));
    match index.and_then(|index| world.script.get(index)) {
        Some(partition) if stage > world.healed => partition >> from & 1 == partition >> to & 1,
        Some(_) | None => true,
    }
}
