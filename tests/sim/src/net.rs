//! The simulated network, which decides whether and when a message is delivered.
//!
//! It never handles message contents, and only returns the delay of each copy. Invariant: once all faults
//! have healed, every message arrives exactly once, within [`HEALED_MAX_DELAY_MS`].

use std::collections::{BTreeMap, BTreeSet};

use crate::rng::Stream;
use quorate_types::ReplicaIndex;

/// The longest delay once all faults have healed, in milliseconds.
pub const HEALED_MAX_DELAY_MS: u64 = 50;

/// A distribution of message delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelayDistribution {
    /// Uniformly distributed up to a maximum.
    Uniform {
        /// The maximum delay in milliseconds.
        most_ms: u64,
    },
    /// A nearly constant delay, so messages are rarely reordered.
    Steady {
        /// The base delay in milliseconds.
        ms: u64,
        /// The maximum extra delay in milliseconds.
        jitter_ms: u64,
    },
    /// A geometrically distributed number of steps of `step_ms`, plus up to one step of jitter. Each
    /// additional step is half as likely as the previous one.
    Halving {
        /// The length of one step in milliseconds.
        step_ms: u64,
    },
    /// Bimodal: a fast route and a slow route.
    TwoRoutes {
        /// The maximum delay of the fast route, in milliseconds.
        quick_ms: u64,
        /// The minimum delay of the slow route, in milliseconds. The maximum is 50% higher.
        slow_ms: u64,
        /// The probability, per mille, that a message takes the slow route.
        slow_per_mille: u64,
    },
    /// Usually short, but a few messages take up to 50 times as long.
    LongTail {
        /// The maximum delay of a normal message, in milliseconds.
        usual_ms: u64,
        /// The probability, per mille, that a message is in the long tail.
        late_per_mille: u64,
    },
}

/// The loss, duplication, reordering and delay settings of all links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkConditions {
    /// The probability, per mille, that a message is lost.
    pub loss_per_mille: u64,
    /// The probability, per mille, that a message is delivered twice.
    pub duplicates_per_mille: u64,
    /// The probability, per mille, that a message is delayed so that later ones overtake it.
    pub reordered_per_mille: u64,
    /// The distribution of message delays.
    pub delay: DelayDistribution,
}

impl LinkConditions {
    /// Healthy links, with short delays and no loss or duplication.
    pub const CALM: Self = Self {
        loss_per_mille: 0,
        duplicates_per_mille: 0,
        reordered_per_mille: 0,
        delay: DelayDistribution::Uniform { most_ms: HEALED_MAX_DELAY_MS },
    };
}

/// The message delivery counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficStats {
    /// The number of messages sent.
    pub sent: u64,
    /// The number of messages dropped on a cut link.
    pub cut_off: u64,
    /// The number of messages lost at random.
    pub lost: u64,
    /// The number of messages delivered twice.
    pub doubled: u64,
    /// The number of message copies that were given an extra delay to reorder them.
    pub held_back: u64,
    /// The number of message copies that arrived before an earlier message on the same link.
    pub overtaking: u64,
    /// The number of message copies that took one second or longer to arrive.
    pub late: u64,
}

impl TrafficStats {
    /// Adds the counters of another run.
    pub const fn add(&mut self, other: Self) {
        let Self { sent, cut_off, lost, doubled, held_back, overtaking, late } = other;
        self.sent += sent;
        self.cut_off += cut_off;
        self.lost += lost;
        self.doubled += doubled;
        self.held_back += held_back;
        self.overtaking += overtaking;
        self.late += late;
    }
}

type Link = (ReplicaIndex, ReplicaIndex);

/// The simulated links between all pairs of replicas. Each direction is independent.
#[derive(Debug)]
pub struct SimNetwork {
    conditions: LinkConditions,
    cut: BTreeSet<Link>,
    /// The time until which each stalled link delivers nothing. The queued messages arrive afterwards.
    stalled_until: BTreeMap<Link, u64>,
    /// For each slow replica, the maximum extra delay in both directions and the time at which it ends, in
    /// milliseconds.
    slow: BTreeMap<ReplicaIndex, (u64, u64)>,
    /// The latest scheduled arrival time on each link.
    last_arrival: BTreeMap<Link, u64>,
    traffic: TrafficStats,
    stream: Stream,
}

/// The maximum ratio of a long-tail delay to a normal delay.
const LONG_TAIL_FACTOR: u64 = 50;

/// The maximum extra delay of a reordered message. It is several times the normal delay but shorter than a
/// view.
const MAX_REORDER_DELAY_MS: u64 = 700;

/// The delay at which a message counts as late. Equal to the shortest view timeout.
const LATE_THRESHOLD_MS: u64 = 1_000;

impl SimNetwork {
    /// Creates a fully connected network with the given link conditions.
    #[must_use]
    pub fn new(conditions: LinkConditions, stream: Stream) -> Self {
        Self {
            conditions,
            cut: BTreeSet::new(),
            stalled_until: BTreeMap::new(),
            slow: BTreeMap::new(),
            last_arrival: BTreeMap::new(),
            traffic: TrafficStats::default(),
            stream,
        }
    }

    /// Returns the delivery counters so far.
    #[must_use]
    pub const fn traffic(&self) -> TrafficStats {
        self.traffic
    }

    /// Stalls one direction of a link until `until_ms`.
    pub fn stall(&mut self, from: ReplicaIndex, to: ReplicaIndex, until_ms: u64) {
        self.stalled_until.insert((from, to), until_ms);
    }

    /// Delays a replica's messages by up to `by_ms` until `until_ms`.
    pub fn slow_down(&mut self, replica: ReplicaIndex, by_ms: u64, until_ms: u64) {
        self.slow.insert(replica, (by_ms, until_ms));
    }

    /// Cuts one direction of a link.
    pub fn cut_link(&mut self, from: ReplicaIndex, to: ReplicaIndex) {
        self.cut.insert((from, to));
    }

    /// Restores one direction of a link. Returns whether it was cut.
    pub fn restore_link(&mut self, from: ReplicaIndex, to: ReplicaIndex) -> bool {
        self.cut.remove(&(from, to))
    }

    /// Returns whether the link from `from` to `to` is up.
    #[must_use]
    pub fn is_link_up(&self, from: ReplicaIndex, to: ReplicaIndex) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Restores all links and clears all network faults.
    pub fn heal_all(&mut self) {
        self.cut.clear();
        self.stalled_until.clear();
        self.slow.clear();
        self.conditions = LinkConditions::CALM;
    }

    /// Returns one delay, in milliseconds, for each time that a message is delivered: none if it is lost, and
    /// two if it is duplicated.
    pub fn delays_ms(&mut self, now_ms: u64, from: ReplicaIndex, to: ReplicaIndex) -> Vec<u64> {
        self.traffic.sent += 1;
        if !self.is_link_up(from, to) {
            self.traffic.cut_off += 1;
            return Vec::new();
        }
        if self.stream.chance(self.conditions.loss_per_mille) {
            self.traffic.lost += 1;
            return Vec::new();
        }
        let doubled = self.stream.chance(self.conditions.duplicates_per_mille);
        self.traffic.doubled += u64::from(doubled);
        let copies = if doubled { 2 } else { 1 };
        (0..copies).map(|_| self.copy_delay_ms(now_ms, from, to)).collect()
    }

    /// Returns the delay of one copy of a message, in milliseconds.
    fn copy_delay_ms(&mut self, now_ms: u64, from: ReplicaIndex, to: ReplicaIndex) -> u64 {
        let clogged_ms =
            self.stalled_until.get(&(from, to)).map_or(0, |until_ms| until_ms.saturating_sub(now_ms));
        let slow = [from, to].into_iter().filter_map(|end| self.slow.get(&end));
        let slow_ms: u64 = slow.filter(|(_, until_ms)| now_ms < *until_ms).map(|(by_ms, _)| by_ms).sum();
        let held_back = self.stream.chance(self.conditions.reordered_per_mille);
        let held_back_ms = if held_back { self.stream.between(1, MAX_REORDER_DELAY_MS) } else { 0 };
        let delay_ms = clogged_ms + self.delay_ms() + self.stream.below(slow_ms + 1) + held_back_ms;
        let newest = self.last_arrival.entry((from, to)).or_default();
        self.traffic.held_back += u64::from(held_back);
        self.traffic.overtaking += u64::from(now_ms + delay_ms < *newest);
        self.traffic.late += u64::from(delay_ms >= LATE_THRESHOLD_MS);
        *newest = (*newest).max(now_ms + delay_ms);
        delay_ms
    }

    fn delay_ms(&mut self) -> u64 {
        let stream = &mut self.stream;
        match self.conditions.delay {
            DelayDistribution::Uniform { most_ms } => stream.between(1, most_ms.max(1)),
            DelayDistribution::Steady { ms, jitter_ms } => ms + stream.below(jitter_ms + 1),
            DelayDistribution::Halving { step_ms } => {
                let steps = u64::from(stream.next().trailing_zeros());
                1 + steps * step_ms + stream.below(step_ms + 1)
            }
            DelayDistribution::TwoRoutes { quick_ms, slow_ms, slow_per_mille } => {
                if stream.chance(slow_per_mille) {
                    slow_ms + stream.below(slow_ms / 2 + 1)
                } else {
                    stream.between(1, quick_ms.max(1))
                }
            }
            DelayDistribution::LongTail { usual_ms, late_per_mille } => {
                let most_ms =
                    if stream.chance(late_per_mille) { usual_ms * LONG_TAIL_FACTOR } else { usual_ms };
                stream.between(1, most_ms.max(1))
            }
        }
    }
}
