//! Tracks pending and recently committed commands, so that duplicates are not ordered again.
//!
//! A command is recorded once, on arrival, and is dropped together with its generation, so a commit costs
//! nothing here. Invariant: a command is remembered while it is pending, and for at least one and at most two
//! generations after its commit.

use super::digest_map::{DigestMap, HashKey};
use crate::limits::{DEDUP_WINDOW_BLOCKS, DEDUP_WINDOW_COMMANDS};
use quorate_types::Digest;

/// A sequence number assigned to each command on arrival.
pub(crate) type ArrivalNumber = u64;

/// A set of recent commands, kept in two generations. A generation ends after [`DEDUP_WINDOW_BLOCKS`]
/// committed blocks or [`DEDUP_WINDOW_COMMANDS`] committed commands, whichever comes first.
#[derive(Clone, Debug)]
pub(crate) struct RecentCommands {
    young: DigestMap<ArrivalNumber>,
    old: DigestMap<ArrivalNumber>,
    next: ArrivalNumber,
    /// The number of blocks committed since the current generation of this cache started. `commands` counts
    /// the commands in those blocks.
    blocks: u64,
    commands: usize,
}

impl RecentCommands {
    pub(crate) fn new(key: HashKey) -> Self {
        Self { young: DigestMap::new(key, 0), old: DigestMap::new(key, 0), next: 0, blocks: 0, commands: 0 }
    }

    pub(crate) const fn key(&self) -> HashKey {
        self.young.key()
    }

    pub(crate) fn arrival_number(&self, digest: &Digest) -> Option<ArrivalNumber> {
        self.young.get(digest).or_else(|| self.old.get(digest)).copied()
    }

    /// Records a command that is not yet pending, and returns its arrival sequence number.
    pub(crate) fn insert(&mut self, digest: Digest) -> ArrivalNumber {
        self.next += 1;
        self.young.insert(digest, self.next);
        self.next
    }

    /// Adds to the counts of committed blocks and commands. The cache has two generations. Once a count
    /// reaches its limit, the old generation is dropped and a new one starts with the pending commands in
    /// `waiting`, which must not be forgotten.
    pub(crate) fn record_commits(
        &mut self,
        blocks: u64,
        commands: usize,
        waiting: impl Iterator<Item = (Digest, ArrivalNumber)>,
    ) {
        self.blocks += blocks;
        self.commands += commands;
        if self.blocks >= DEDUP_WINDOW_BLOCKS || self.commands >= DEDUP_WINDOW_COMMANDS {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            waiting.for_each(|(digest, arrival_number)| self.young.insert(digest, arrival_number));
            self.blocks = 0;
            self.commands = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DEDUP_WINDOW_BLOCKS, DEDUP_WINDOW_COMMANDS, HashKey, RecentCommands};
    use quorate_types::Digest;

    #[test]
    fn commands_are_remembered_while_pending_and_for_one_to_two_generations() {
        let mut remembered = RecentCommands::new(HashKey::default());
        let waits = (Digest::ZERO, remembered.insert(Digest::ZERO));
        for block in 0..3 * DEDUP_WINDOW_BLOCKS {
            remembered.insert(Digest::of_value(&block));
            remembered.record_commits(1, 1, [waits].into_iter());
            let has = |block: u64| remembered.arrival_number(&Digest::of_value(&block)).is_some();
            assert!(has((block + 1).saturating_sub(DEDUP_WINDOW_BLOCKS)));
            assert!(!(block + 1).checked_sub(2 * DEDUP_WINDOW_BLOCKS).is_some_and(has));
            assert_eq!(remembered.arrival_number(&waits.0), Some(waits.1));
        }
    }

    #[test]
    fn the_cache_rotates_early_when_too_many_commands_commit() {
        let mut remembered = RecentCommands::new(HashKey::default());
        let digest = |number: usize| Digest::of_value(&(number as u64));
        for number in 0..2 * DEDUP_WINDOW_COMMANDS {
            remembered.insert(digest(number));
            remembered.record_commits(0, 1, std::iter::empty());
        }
        assert_eq!(remembered.arrival_number(&digest(DEDUP_WINDOW_COMMANDS - 1)), None);
        assert!(remembered.arrival_number(&digest(DEDUP_WINDOW_COMMANDS)).is_some());
    }
}
