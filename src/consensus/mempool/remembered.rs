//! Which commands wait or were committed lately, so that a further copy is not ordered again.
//!
//! A command is written down once, when it comes, and forgotten with its generation: its commit costs nothing here. Invariant: a command
//! is remembered while it waits, and after its commit for one generation at least and two at most.

use super::digest_map::{DigestMap, HashKey};
use crate::limits::{REMEMBERED_BLOCKS, REMEMBERED_COMMANDS};
use quorate_types::Digest;

/// The number that a command got when it came. Numbers rise.
pub(crate) type Ticket = u64;

/// A generation ends after [`REMEMBERED_BLOCKS`] or [`REMEMBERED_COMMANDS`] committed ones, whichever comes first.
#[derive(Clone, Debug)]
pub(crate) struct Remembered {
    young: DigestMap<Ticket>,
    old: DigestMap<Ticket>,
    next: Ticket,
    /// What was committed in the young generation.
    blocks: u64,
    commands: usize,
}

impl Remembered {
    pub(crate) fn new(key: HashKey) -> Self {
        Self { young: DigestMap::new(key, 0), old: DigestMap::new(key, 0), next: 0, blocks: 0, commands: 0 }
    }

    pub(crate) const fn key(&self) -> HashKey {
        self.young.key()
    }

    pub(crate) fn ticket(&self, digest: &Digest) -> Option<Ticket> {
        self.young.get(digest).or_else(|| self.old.get(digest)).copied()
    }

    /// Remembers a command that does not wait yet.
    pub(crate) fn insert(&mut self, digest: Digest) -> Ticket {
        self.next += 1;
        self.young.insert(digest, self.next);
        self.next
    }

    /// Counts what was committed. If that ends a generation, those that still wait begin the next.
    pub(crate) fn count(
        &mut self,
        blocks: u64,
        commands: usize,
        waiting: impl Iterator<Item = (Digest, Ticket)>,
    ) {
        self.blocks += blocks;
        self.commands += commands;
        if self.blocks >= REMEMBERED_BLOCKS || self.commands >= REMEMBERED_COMMANDS {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
            waiting.for_each(|(digest, ticket)| self.young.insert(digest, ticket));
            (self.blocks, self.commands) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HashKey, REMEMBERED_BLOCKS, REMEMBERED_COMMANDS, Remembered};
    use quorate_types::Digest;

    #[test]
    fn commands_are_remembered_for_so_many_blocks_and_while_they_wait() {
        let mut remembered = Remembered::new(HashKey::default());
        let waits = (Digest::ZERO, remembered.insert(Digest::ZERO));
        for block in 0..3 * REMEMBERED_BLOCKS {
            remembered.insert(Digest::of_value(&block));
            remembered.count(1, 1, [waits].into_iter());
            let has = |block: u64| remembered.ticket(&Digest::of_value(&block)).is_some();
            assert!(has((block + 1).saturating_sub(REMEMBERED_BLOCKS)));
            assert!(!(block + 1).checked_sub(2 * REMEMBERED_BLOCKS).is_some_and(has));
            assert_eq!(remembered.ticket(&waits.0), Some(waits.1));
        }
    }

    #[test]
    fn so_many_commands_end_a_generation_sooner() {
        let mut remembered = Remembered::new(HashKey::default());
        let digest = |number: usize| Digest::of_value(&(number as u64));
        for number in 0..2 * REMEMBERED_COMMANDS {
            remembered.insert(digest(number));
            remembered.count(0, 1, std::iter::empty());
        }
        assert_eq!(remembered.ticket(&digest(REMEMBERED_COMMANDS - 1)), None);
        assert!(remembered.ticket(&digest(REMEMBERED_COMMANDS)).is_some());
    }
}
