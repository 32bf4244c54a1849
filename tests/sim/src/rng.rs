//! Deterministic random numbers derived from the seed. Each purpose has a separate stream, so a change to one
//! kind of fault does not affect the others.
//!
//! The generator is not cryptographic and reads no entropy. Invariant: the same seed and purpose give the
//! same stream on every machine. The generator is xoshiro256** by Blackman and Vigna, seeded by splitmix64.

/// The purpose of a random stream. Each purpose has a separate stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Cause {
    /// Committee, length and intensity of the run.
    Scenario = 1,
    /// The loss, delay, duplication and reordering of messages.
    Network = 2,
    /// The unsynced bytes that survive a crash.
    Disk = 3,
    /// The times of replica crashes, and how long each replica stays down.
    Crash = 4,
    /// The offset and drift of the replicas' clocks.
    Clock = 5,
    /// The commands that clients submit, and their times.
    Workload = 6,
    /// The actions of adversaries.
    Adversary = 7,
    /// Disk failures and disk corruption.
    Damage = 8,
    /// Slow links, slow replicas and clock jumps.
    Slowness = 9,
    /// The telemetry that monitors receive or miss.
    Telemetry = 10,
    /// Cut links and partitions.
    Links = 11,
    /// The network's loss rate and delay distribution.
    Weather = 12,
    /// The choice of Byzantine replicas and their behaviour. For an adversary that runs two instances with
    /// one key, also the instance that each replica is connected to.
    Casting = 13,
    /// Operator requests and agent receipts.
    Requests = 14,
    /// The replica that joins late, and the checkpoint interval.
    Join = 15,
    /// The choice of consensus protocol.
    Protocol = 16,
    /// The attacks of adversaries on batches.
    Batches = 17,
    /// The scenario of a whole-loop run, and its engines' jobs.
    WholeLoop = 18,
    /// The victims, times and sizes of a stress scenario.
    Stress = 19,
    /// The scenario of a whole-loop run with proposals, and the requests of its operators and proposers.
    Proposals = 20,
}

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Stream([u64; 4]);

impl Stream {
    /// Creates the stream for a seed and a purpose. `position` selects a substream, for example one per
    /// replica.
    #[must_use]
    pub const fn new(seed: u64, cause: Cause, position: u64) -> Self {
        let mut state = mix_bits(mix_bits(mix_bits(seed) ^ cause as u64) ^ position);
        let mut words = [0; 4];
        let mut index = 0;
        while index < words.len() {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            words[index] = mix_bits(state);
            index += 1;
        }
        Self(words)
    }

    /// Returns the next 64 random bits.
    pub const fn next(&mut self) -> u64 {
        let s = &mut self.0;
        let result = s[1].wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = s[1] << 17;
        s[2] ^= s[0];
        s[3] ^= s[1];
        s[1] ^= s[2];
        s[0] ^= s[3];
        s[2] ^= shifted;
        s[3] = s[3].rotate_left(45);
        result
    }

    /// Returns a number below `end`, which must not be zero. The modulo bias is below 2^-40 for the ranges
    /// used here.
    pub const fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// Returns a number from `first` to `last`, inclusive.
    pub const fn between(&mut self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    /// Returns `true` with a probability of `per_mille` in 1000.
    pub const fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Returns a random index into a list of this length, which must not be zero.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("the index is below a usize length")
    }
}

/// Applies the splitmix64 finalizer, in which every input bit affects every output bit.
pub(crate) const fn mix_bits(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
