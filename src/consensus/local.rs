//! A committee in one process, over a network that loses, delays and garbles on virtual time: to try consensus, and to test what is
//! built on it.
//!
//! Its replicas keep all in memory and never restart; `quorate-sim` is for that. Invariant: equal seeds and calls give equal results.

use std::{
    collections::{BTreeMap, btree_map::OccupiedEntry},
    sync::Arc,
};

use crate::{
    Caution, Command, CommittedBlock, Config, Core, Input, Message, Output, PeerAnswer, Recovery, Rejected,
    ViewTimes, limits::MAX_FETCHED_BLOCKS,
};
use quorate_types::{Committee, CommitteeError, Digest, Epoch, Millis, Protocol, ReplicaIndex, SecretKey};

/// After so long nothing more is expected: the longest views and many of them fit.
const PATIENCE: Millis = Millis::from_secs(3_600);

/// What the network does to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    /// Of a thousand messages, so many are lost.
    pub lost: u64,
    /// Of a thousand, so many arrive with a changed byte.
    pub garbled: u64,
    /// The longest that one takes; each takes a time of its own, so they overtake each other.
    pub delay: Millis,
    /// How many are on their way to a replica at most: the oldest give way to new ones.
    pub queue: usize,
}

impl Conditions {
    /// All messages arrive, within two milliseconds.
    pub const CALM: Self = Self { lost: 0, garbled: 0, delay: Millis::new(2), queue: usize::MAX };
    /// A bad day.
    pub const STORMY: Self = Self { lost: 50, garbled: 20, delay: Millis::new(80), queue: 256 };
}

/// In what a replica differs from an honest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// In nothing.
    Honest,
    /// It says nothing.
    Silent,
    /// All that it says leaves so much later.
    Late(Millis),
    /// Half of what it says is garbled, and its signatures with it.
    Byzantine,
}

/// What all replicas sent together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Messages, each once for each receiver.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A message on its way.
#[derive(Clone, Debug)]
struct Underway {
    from: ReplicaIndex,
    bytes: Vec<u8>,
}

/// The committee.
#[derive(Debug)]
pub struct LocalCommittee {
    committee: Arc<Committee>,
    conditions: Conditions,
    seed: u64,
    now: Millis,
    sent: u64,
    cores: Vec<Core>,
    /// By arrival, for each replica.
    queues: Vec<BTreeMap<(Millis, u64), Underway>>,
    /// All that each has committed, lowest first, and how much of it was taken.
    committed: Vec<(Vec<CommittedBlock>, usize)>,
    behaviours: Vec<Behaviour>,
    traffic: Traffic,
    /// The command that is agreed on, and where it is committed.
    awaited: Option<Digest>,
    found: BTreeMap<ReplicaIndex, CommittedBlock>,
}

/// Nobody committed a command within an hour of virtual time: more replicas are gone than the committee bears, or too much is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not every honest replica committed the command within an hour of virtual time")]
pub struct NotCommitted;

impl LocalCommittee {
    /// So many replicas that agree by this protocol. The seed decides what happens to which message.
    ///
    /// # Errors
    /// [`CommitteeError`] when no committee has that many replicas.
    pub fn new(
        protocol: Protocol,
        replicas: u16,
        conditions: Conditions,
        seed: u64,
    ) -> Result<Self, CommitteeError> {
        let keys: Vec<_> = (0..replicas)
            .map(|place| SecretKey::from_seed(Digest::of_value(&(seed, place)).as_bytes()))
            .collect();
        let members = keys.iter().map(SecretKey::public).collect();
        let committee = Committee::new(Digest::of_value(&seed), Epoch::new(1), members)?;
        let committee = Arc::new(committee.agreeing_by(protocol));
        let core = |(me, key)| {
            let (committee, times) = (Arc::clone(&committee), ViewTimes::default());
            Recovery::new(Config { committee, me, key, times, checkpoint_interval: 0 }).finish()
        };
        let places = committee.replicas();
        Ok(Self {
            cores: places.zip(keys).map(core).collect(),
            queues: vec![BTreeMap::new(); usize::from(replicas)],
            committed: vec![(Vec::new(), 0); usize::from(replicas)],
            behaviours: vec![Behaviour::Honest; usize::from(replicas)],
            traffic: Traffic::default(),
            awaited: None,
            found: BTreeMap::new(),
            committee,
            conditions,
            seed,
            now: Millis::ZERO,
            sent: 0,
        })
    }

    /// Who decides: what certificates are verified against.
    #[must_use]
    pub fn committee(&self) -> &Committee {
        &self.committee
    }

    /// The virtual time since the beginning.
    #[must_use]
    pub const fn now(&self) -> Millis {
        self.now
    }

    /// From now on this replica behaves so. At most f may be other than honest, or nothing is decided.
    pub fn behave(&mut self, replica: ReplicaIndex, behaviour: Behaviour) {
        self.behaviours[replica.as_usize()] = behaviour;
    }

    /// From now on all replicas wait for leaders with this caution.
    pub fn heed(&mut self, caution: &Caution) {
        for core in &mut self.cores {
            // Only messages and commands are ever refused.
            let _ = core.handle(self.now, Input::Caution(caution.clone()));
        }
    }

    /// What was sent since the beginning.
    #[must_use]
    pub const fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Hands a command in at a replica, and lets time pass until every honest one has committed it. Gives the block that has it, as the
    /// replica committed it, with its certificate.
    ///
    /// # Errors
    /// [`NotCommitted`].
    pub fn agree(&mut self, at: ReplicaIndex, command: &Command) -> Result<CommittedBlock, NotCommitted> {
        let until = self.now.plus(PATIENCE);
        (self.awaited, self.found) = (Some(command.digest()), BTreeMap::new());
        // One that finds no room is not committed, either.
        let _ = self.give(at, Input::Submit(command.clone()));
        let is_honest = |replica: &ReplicaIndex| self.behaviours[replica.as_usize()] == Behaviour::Honest;
        let honest: Vec<_> = self.committee.replicas().filter(is_honest).collect();
        while !honest.iter().all(|replica| self.found.contains_key(replica)) {
            if self.now > until || !self.step() {
                // It may have been committed before this call.
                for replica in &honest {
                    let mut blocks = self.committed[replica.as_usize()].0.iter();
                    let earlier = blocks.find(|it| it.block.payload().commands().contains(command));
                    self.found.insert(*replica, earlier.ok_or(NotCommitted)?.clone());
                }
            }
        }
        let found = std::mem::take(&mut self.found);
        found.get(&at).or_else(|| found.get(honest.first()?)).cloned().ok_or(NotCommitted)
    }

    /// What a replica has committed and nobody has taken yet, lowest first.
    pub fn take_committed(&mut self, replica: ReplicaIndex) -> impl Iterator<Item = CommittedBlock> + '_ {
        let (committed, taken) = &mut self.committed[replica.as_usize()];
        let from = std::mem::replace(taken, committed.len());
        committed[from..].iter().cloned()
    }

    /// The next thing that happens: a message arrives, or a timer ends. `false` when all is at rest.
    fn step(&mut self) -> bool {
        let arrivals = self.queues.iter().map(|queue| queue.first_key_value().map(|((due, _), _)| *due));
        let timers = self.cores.iter().map(Core::next_timeout);
        let due = arrivals.zip(timers).map(|(arrival, timer)| arrival.into_iter().chain(timer).min());
        let next =
            due.zip(self.committee.replicas()).filter_map(|(due, replica)| Some((due?, replica))).min();
        let Some((due, replica)) = next else { return false };
        self.now = self.now.max(due);
        let queue = &mut self.queues[replica.as_usize()];
        let arrived =
            queue.first_entry().filter(|first| first.key().0 <= self.now).map(OccupiedEntry::remove);
        let input = match arrived {
            // What does not decode, a link would drop.
            Some(Underway { from, bytes }) => {
                borsh::from_slice(&bytes).ok().map(|message| Input::Message { from, message })
            }
            None => Some(Input::Timer),
        };
        // A message that is refused changes nothing.
        let _ = input.map(|input| self.give(replica, input));
        true
    }

    fn give(&mut self, to: ReplicaIndex, input: Input) -> Result<(), Rejected> {
        let taken = self.cores[to.as_usize()].handle(self.now, input);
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
                    self.committed[to.as_usize()].0.push(committed);
                }
                Output::ServeFromJournal { to: peer, request } => {
                    let above = self.committed[to.as_usize()].0.iter();
                    let above = above.filter(|committed| committed.block.height() > request.above);
                    let blocks = above.take(MAX_FETCHED_BLOCKS).cloned().collect();
                    let answer = PeerAnswer::of(self.committee.protocol(), blocks).into_message();
                    answer.into_iter().for_each(|answer| self.send(to, peer, &answer));
                }
                // Without a journal and an application there is nothing to write or to name.
                Output::Persist(_)
                | Output::Append(_)
                | Output::ServeChunks { .. }
                | Output::Evidence(_)
                | Output::Stable { .. }
                | Output::Diverged { .. }
                | Output::Install { .. } => {}
            }
        }
        taken
    }

    fn send(&mut self, from: ReplicaIndex, to: ReplicaIndex, message: &Message) {
        let Conditions { lost, garbled, delay, queue: most } = self.conditions;
        let (garbled, later) = match self.behaviours[from.as_usize()] {
            Behaviour::Honest => (garbled, Millis::ZERO),
            Behaviour::Silent => return,
            Behaviour::Late(by) => (garbled, by),
            Behaviour::Byzantine => (500, Millis::ZERO),
        };
        let mut bytes = borsh::to_vec(message).expect("writing to memory does not fail");
        self.sent += 1;
        self.traffic.messages += 1;
        self.traffic.bytes += bytes.len() as u64;
        if self.draw("loss", 1_000) < lost {
            return;
        }
        if self.draw("garbling", 1_000) < garbled {
            let (place, bit) = (self.draw("place", bytes.len() as u64), self.draw("bit", 8));
            bytes[usize::try_from(place).unwrap_or(0)] ^= 1 << bit;
        }
        let takes = Millis::new(1 + self.draw("delay", delay.as_millis().max(1)));
        let queue = &mut self.queues[to.as_usize()];
        queue.insert((self.now.plus(takes).plus(later), self.sent), Underway { from, bytes });
        if queue.len() > most {
            queue.pop_first();
        }
    }

    /// A number below a bound, from the seed, the message's number and what it is for.
    fn draw(&self, what: &str, below: u64) -> u64 {
        let digest = Digest::of_value(&(self.seed, self.sent, what));
        digest.as_bytes().iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)) % below
    }
}

#[cfg(test)]
mod tests {
    use super::{Behaviour, Conditions, LocalCommittee, NotCommitted};
    use crate::Command;
    use quorate_types::{Protocol, ReplicaIndex};

    fn command(number: u16) -> Command {
        Command::new(number.to_le_bytes().to_vec(), Vec::new()).expect("small")
    }

    #[test]
    fn honest_replicas_agree_on_a_stormy_network_beside_a_byzantine_one() {
        for protocol in Protocol::ALL {
            let mut committee = LocalCommittee::new(protocol, 4, Conditions::STORMY, 7).expect("four");
            committee.behave(ReplicaIndex::new(3), Behaviour::Byzantine);
            for number in 0..20 {
                let at = ReplicaIndex::new(number % 3);
                let committed = committee.agree(at, &command(number)).expect("one of four may be Byzantine");
                committed.certificate.clone().verify(committee.committee()).expect("a quorum signed it");
                assert_eq!(committed.certificate.block, committed.block.id());
            }
            committee.agree(ReplicaIndex::new(0), &command(0)).expect("it is committed already");
            let [one, other] = [0, 1].map(|place| {
                committee
                    .take_committed(ReplicaIndex::new(place))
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
        let mut committee = LocalCommittee::new(Protocol::Pbft, 4, nothing_arrives, 1).expect("four");
        assert_eq!(committee.agree(ReplicaIndex::new(0), &command(1)), Err(NotCommitted));
    }
}
