//! An in-process committee on a simulated network that drops, delays and corrupts messages in virtual time.
//! Use it to try out consensus and to test code built on it.
//!
//! The replicas keep everything in memory and never restart. Use `quorate-sim` to test restarts. Invariant:
//! the same seed and calls give the same results.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    Command, CommittedBlock, Config, Core, CoreRecovery, Input, InputRejection, Message, Output, PeerAnswer,
    TimerAdjustment, ViewTimeouts, limits::MAX_FETCHED_BLOCKS,
};
use quorate_types::{Committee, CommitteeError, Digest, Epoch, Millis, Protocol, ReplicaIndex, SecretKey};

/// How long to wait for a commit, in virtual time. This is enough for many views with the longest timeout.
const COMMIT_TIMEOUT: Millis = Millis::from_secs(3_600);

/// The fault settings of the simulated network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    /// The number of messages lost per thousand.
    pub lost: u64,
    /// The number of messages per thousand that arrive with a corrupted byte.
    pub garbled: u64,
    /// The maximum delay. Each message gets a random delay, so messages can be reordered.
    pub delay: Millis,
    /// The maximum number of messages in flight to one replica. Beyond that, the oldest are dropped.
    pub queue: usize,
}

impl Conditions {
    /// A reliable network that delivers every message within 2 ms.
    pub const CALM: Self = Self { lost: 0, garbled: 0, delay: Millis::new(2), queue: usize::MAX };
    /// An unreliable network with 5% loss, 2% corruption and delays of up to 80 ms.
    pub const STORMY: Self = Self { lost: 50, garbled: 20, delay: Millis::new(80), queue: 256 };
}

/// The behaviour of a simulated replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalReplicaBehaviour {
    /// The replica follows the protocol.
    Honest,
    /// The replica sends no messages.
    Silent,
    /// Every message from the replica is delayed by this duration.
    Late(Millis),
    /// Half of the replica's messages are corrupted, which also invalidates their signatures.
    Byzantine,
}

/// The total traffic sent by all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficTotals {
    /// The number of messages, counted once per receiver.
    pub messages: u64,
    /// The total size of the messages.
    pub bytes: u64,
}

/// An encoded message in the simulated network.
#[derive(Clone, Debug)]
struct InFlightMessage {
    from: ReplicaIndex,
    bytes: Vec<u8>,
}

/// A committee of replicas that runs in one process on a simulated network.
#[derive(Debug)]
pub struct LocalCommittee {
    committee: Arc<Committee>,
    conditions: Conditions,
    seed: u64,
    now: Millis,
    sent: u64,
    cores: Vec<Core>,
    /// The messages in flight to each replica, ordered by arrival time.
    queues: Vec<BTreeMap<(Millis, u64), InFlightMessage>>,
    /// For each replica, its committed blocks in order, and how many of them [`Self::take_committed`] has
    /// already returned.
    committed: Vec<(Vec<CommittedBlock>, usize)>,
    behaviours: Vec<LocalReplicaBehaviour>,
    traffic: TrafficTotals,
    /// The digest of the command that `agree` is waiting for. `found` holds the block in which each replica
    /// committed it.
    awaited: Option<Digest>,
    found: BTreeMap<ReplicaIndex, CommittedBlock>,
}

/// The error returned when a command is not committed within an hour of virtual time. Either more replicas
/// are faulty than the committee tolerates, or too many messages are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not every honest replica committed the command within an hour of virtual time")]
pub struct NotCommitted;

impl LocalCommittee {
    /// Creates a committee of `replicas` replicas that run `protocol`. The seed determines which messages are
    /// dropped, delayed or corrupted.
    pub fn new(
        protocol: Protocol,
        replicas: u16,
        conditions: Conditions,
        seed: u64,
    ) -> Result<Self, CommitteeError> {
        let keys: Vec<_> = (0..replicas)
            .map(|index| SecretKey::from_seed(Digest::of_value(&(seed, index)).as_bytes()))
            .collect();
        let members = keys.iter().map(SecretKey::public).collect();
        let committee = Committee::new(Digest::of_value(&seed), Epoch::new(1), members)?;
        let committee = Arc::new(committee.with_protocol(protocol));
        let core = |(me, key)| {
            let committee = Arc::clone(&committee);
            let times = ViewTimeouts::default();
            let no_checkpoints = 0;
            CoreRecovery::new(Config { committee, me, key, times, checkpoint_interval: no_checkpoints })
                .finish()
        };
        let indices = committee.replicas();
        let blocks_taken = 0;
        Ok(Self {
            cores: indices.zip(keys).map(core).collect(),
            queues: vec![BTreeMap::new(); usize::from(replicas)],
            committed: vec![(Vec::new(), blocks_taken); usize::from(replicas)],
            behaviours: vec![LocalReplicaBehaviour::Honest; usize::from(replicas)],
            traffic: TrafficTotals::default(),
            awaited: None,
            found: BTreeMap::new(),
            committee,
            conditions,
            seed,
            now: Millis::ZERO,
            sent: 0,
        })
    }

    /// Returns the committee against which certificates are verified.
    #[must_use]
    pub fn committee(&self) -> &Committee {
        &self.committee
    }

    /// Returns the virtual time since the committee was created.
    #[must_use]
    pub const fn now(&self) -> Millis {
        self.now
    }

    /// Sets a replica's behaviour from now on. If more than f replicas are faulty, nothing is committed.
    pub fn behave(&mut self, replica: ReplicaIndex, behaviour: LocalReplicaBehaviour) {
        self.behaviours[replica.as_usize()] = behaviour;
    }

    /// Passes a request to shorten the view timeouts of certain leaders (`caution`) to all replicas.
    pub fn set_timer_adjustment(&mut self, caution: &TimerAdjustment) {
        for core in &mut self.cores {
            // Only messages and commands can be rejected.
            let _ = core.handle(self.now, Input::Caution(caution.clone()));
        }
    }

    /// Returns the traffic sent since the committee was created.
    #[must_use]
    pub const fn traffic(&self) -> TrafficTotals {
        self.traffic
    }

    /// Submits a command to replica `at`, and advances time until every honest replica has committed it.
    /// Returns the block that contains the command and its certificate, as committed by that replica. A
    /// command that was committed before this call is found too.
    ///
    /// # Errors
    /// Returns [`NotCommitted`] if an honest replica has not committed the command within an hour of virtual
    /// time.
    pub fn agree(&mut self, at: ReplicaIndex, command: &Command) -> Result<CommittedBlock, NotCommitted> {
        let until = self.now.plus(COMMIT_TIMEOUT);
        // `deliver_input` adds each replica to `found` when it commits the `awaited` command.
        self.awaited = Some(command.digest());
        self.found = BTreeMap::new();
        // If the mempool is full, the command is not committed and the wait below fails.
        let _ = self.deliver_input(at, Input::Submit(command.clone()));
        let is_honest =
            |replica: &ReplicaIndex| self.behaviours[replica.as_usize()] == LocalReplicaBehaviour::Honest;
        let honest: Vec<_> = self.committee.replicas().filter(is_honest).collect();
        while !honest.iter().all(|replica| self.found.contains_key(replica)) {
            // Stop waiting when the time is up or no events remain.
            if self.now > until || !self.step() {
                // The command may have been committed before this call.
                self.find_earlier_commits(&honest, command)?;
                break;
            }
        }
        let found = std::mem::take(&mut self.found);
        // If replica `at` is faulty, it may not have committed the command, so use an honest replica's block.
        found.get(&at).or_else(|| found.get(honest.first()?)).cloned().ok_or(NotCommitted)
    }

    /// Records the block in which each of `replicas` has committed `command`. Fails if one has not.
    fn find_earlier_commits(
        &mut self,
        replicas: &[ReplicaIndex],
        command: &Command,
    ) -> Result<(), NotCommitted> {
        for replica in replicas {
            // Search all of its blocks, including those that `take_committed` has already returned.
            let (blocks, _) = &self.committed[replica.as_usize()];
            let earlier =
                blocks.iter().find(|committed| committed.block.payload().commands().contains(command));
            self.found.insert(*replica, earlier.ok_or(NotCommitted)?.clone());
        }
        Ok(())
    }

    /// Returns the blocks that a replica has committed since the previous call, lowest first.
    pub fn take_committed(&mut self, replica: ReplicaIndex) -> impl Iterator<Item = CommittedBlock> + '_ {
        let (committed, taken) = &mut self.committed[replica.as_usize()];
        let from = std::mem::replace(taken, committed.len());
        committed[from..].iter().cloned()
    }

    /// Returns when a replica's next message arrives or its next timer expires, whichever is earlier.
    fn next_event_time(&self, replica: ReplicaIndex) -> Option<Millis> {
        let arrival = self.queues[replica.as_usize()].keys().next().map(|(arrives_at, _)| *arrives_at);
        let timer = self.cores[replica.as_usize()].next_timeout();
        arrival.into_iter().chain(timer).min()
    }

    /// Processes the next message arrival or timer. Returns `false` if no events remain.
    fn step(&mut self) -> bool {
        let events =
            self.committee.replicas().filter_map(|replica| Some((self.next_event_time(replica)?, replica)));
        let Some((due, replica)) = events.min() else { return false };
        self.now = self.now.max(due);
        let queue = &mut self.queues[replica.as_usize()];
        // The queue is ordered by arrival time. If no message has arrived, the event is the replica's timer.
        let has_arrived = queue.first_key_value().is_some_and(|((arrives_at, _), _)| *arrives_at <= self.now);
        let arrived = if has_arrived { queue.pop_first() } else { None };
        let input = match arrived {
            // Drop a message that does not decode, as a real connection would.
            Some((_, InFlightMessage { from, bytes })) => {
                borsh::from_slice(&bytes).ok().map(|message| Input::Message { from, message })
            }
            None => Some(Input::Timer),
        };
        if let Some(input) = input {
            // A rejected message has no effect.
            let _ = self.deliver_input(replica, input);
        }
        true
    }

    /// Passes an input to replica `to`, and executes the resulting outputs.
    fn deliver_input(&mut self, to: ReplicaIndex, input: Input) -> Result<(), InputRejection> {
        let result = self.cores[to.as_usize()].handle(self.now, input);
        while let Some(output) = self.cores[to.as_usize()].poll_output() {
            match output {
                Output::Send { to: peer, message } => self.send(to, peer, &message),
                Output::Broadcast(message) => {
                    let peers = self.committee.replicas().filter(|peer| *peer != to);
                    peers.for_each(|peer| self.send(to, peer, &message));
                }
                Output::Commit(committed) => {
                    let commands = committed.block.payload().commands();
                    if commands.iter().any(|command| self.awaited == Some(command.digest())) {
                        self.found.insert(to, committed.clone());
                    }
                    let (blocks, _) = &mut self.committed[to.as_usize()];
                    blocks.push(committed);
                }
                Output::ServeFromJournal { to: peer, request } => {
                    let (blocks, _) = &self.committed[to.as_usize()];
                    let above = blocks.iter().filter(|committed| committed.block.height() > request.above);
                    let blocks = above.take(MAX_FETCHED_BLOCKS).cloned().collect();
                    let answer = PeerAnswer::from_blocks(self.committee.protocol(), blocks).into_message();
                    if let Some(answer) = answer {
                        self.send(to, peer, &answer);
                    }
                }
                // There is no journal or application here, so nothing needs to be written or checkpointed.
                Output::Persist(_)
                | Output::Append(_)
                | Output::ServeChunks { .. }
                | Output::Evidence(_)
                | Output::Stable { .. }
                | Output::Diverged { .. }
                | Output::Install { .. } => {}
            }
        }
        result
    }

    /// Puts a message in flight, after applying the network's faults and the sender's behaviour. The rates of
    /// loss and corruption are per thousand messages.
    fn send(&mut self, from: ReplicaIndex, to: ReplicaIndex, message: &Message) {
        const BYZANTINE_GARBLED_PER_THOUSAND: u64 = 500;
        let Conditions { lost, garbled, delay, queue: queue_capacity } = self.conditions;
        let (garbled, extra_delay) = match self.behaviours[from.as_usize()] {
            LocalReplicaBehaviour::Honest => (garbled, Millis::ZERO),
            LocalReplicaBehaviour::Silent => return,
            LocalReplicaBehaviour::Late(by) => (garbled, by),
            LocalReplicaBehaviour::Byzantine => (BYZANTINE_GARBLED_PER_THOUSAND, Millis::ZERO),
        };
        let mut bytes = borsh::to_vec(message).expect("writing to memory does not fail");
        self.sent += 1;
        self.traffic.messages += 1;
        self.traffic.bytes += bytes.len() as u64;
        if self.random_below("loss", 1_000) < lost {
            return;
        }
        if self.random_below("garbling", 1_000) < garbled {
            // Flip one random bit.
            let index = self.random_below("place", bytes.len() as u64);
            let bit = self.random_below("bit", 8);
            bytes[usize::try_from(index).unwrap_or(0)] ^= 1 << bit;
        }
        let latency = Millis::new(1 + self.random_below("delay", delay.as_millis().max(1)));
        let queue = &mut self.queues[to.as_usize()];
        queue.insert((self.now.plus(latency).plus(extra_delay), self.sent), InFlightMessage { from, bytes });
        // A full queue drops the message that would arrive first.
        if queue.len() > queue_capacity {
            queue.pop_first();
        }
    }

    /// Returns a pseudo-random number less than `below`, derived from the seed, the message number and the
    /// label `what`.
    fn random_below(&self, what: &str, below: u64) -> u64 {
        let digest = Digest::of_value(&(self.seed, self.sent, what));
        digest.as_bytes().iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)) % below
    }
}

#[cfg(test)]
mod tests {
    use super::{Conditions, LocalCommittee, LocalReplicaBehaviour, NotCommitted};
    use crate::Command;
    use quorate_types::{Protocol, ReplicaIndex};

    fn command(number: u16) -> Command {
        Command::new(number.to_le_bytes().to_vec(), Vec::new()).expect("small")
    }

    #[test]
    fn honest_replicas_agree_despite_a_lossy_network_and_a_byzantine_replica() {
        for protocol in Protocol::ALL {
            let mut committee = LocalCommittee::new(protocol, 4, Conditions::STORMY, 7)
                .expect("four is a valid committee size");
            committee.behave(ReplicaIndex::new(3), LocalReplicaBehaviour::Byzantine);
            for number in 0..20 {
                let at = ReplicaIndex::new(number % 3);
                let committed = committee.agree(at, &command(number)).expect("one of four may be Byzantine");
                committed.certificate.clone().verify(committee.committee()).expect("a quorum signed it");
                assert_eq!(committed.certificate.block, committed.block.id());
            }
            committee.agree(ReplicaIndex::new(0), &command(0)).expect("it is committed already");
            let [one, other] = [0, 1].map(|index| {
                committee
                    .take_committed(ReplicaIndex::new(index))
                    .map(|block| block.block.id())
                    .collect::<Vec<_>>()
            });
            assert!(
                one.len() >= 20 && one.iter().zip(&other).all(|(one, other)| one == other),
                "{protocol:?}"
            );
        }
    }

    #[test]
    fn without_a_quorum_nothing_is_committed_and_the_wait_ends() {
        let nothing_arrives = Conditions { lost: 1_000, ..Conditions::CALM };
        let mut committee = LocalCommittee::new(Protocol::Pbft, 4, nothing_arrives, 1)
            .expect("four is a valid committee size");
        assert_eq!(committee.agree(ReplicaIndex::new(0), &command(1)), Err(NotCommitted));
    }
}
