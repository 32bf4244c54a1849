//! The adaptive limit on the bytes of commands that a leader puts into a block (rule CONS-D3).
//!
//! Invariant: below [`ALWAYS_TRIED`] the limit grows with every commit, and it returns to the maximum soon
//! after any outage.

use crate::limits::{LEAST_BLOCK_ROOM, MAX_BLOCK_BYTES};

/// The size up to which the limit regrows without a cooldown. Views also fail for reasons other than block
/// size, and faulty leaders can cause failures at will. Those failures must not delay commands below this
/// size.
const ALWAYS_TRIED: usize = MAX_BLOCK_BYTES / 4;

/// The number of commits before a size that failed is first retried. This is only about a second, because the
/// size may not have caused the failure.
const FIRST_HOLD: u32 = 64;

/// The maximum cooldown, in commits. This is a minute or more, so the views lost to each retry are
/// comparatively few.
const LONGEST_HOLD: u32 = 1 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Room {
    bytes: usize,
    /// Whether views have failed since the last commit.
    is_failing: bool,
    /// The size at which views started to fail. The limit stays below it for the remaining commits of the
    /// cooldown.
    failed: usize,
    held: u32,
    /// The cooldown, in commits, for the next size that fails.
    hold: u32,
}

impl Room {
    /// Creates a limit that starts at the maximum block size.
    pub(crate) const fn whole() -> Self {
        let bytes = MAX_BLOCK_BYTES;
        Self { bytes, is_failing: false, failed: bytes, held: 0, hold: FIRST_HOLD }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the average bytes per block that an honest leader is guaranteed to give a submitter with a
    /// backlog. `commits` is the number of commits since views last failed. It is needed because the leader's
    /// limit may have shrunk further than this replica's.
    pub(crate) fn fair_share(&self, submitters: usize, commits: Option<u64>) -> u64 {
        let regrown =
            commits.map_or(u64::MAX, |it| it.saturating_add(1).saturating_mul(LEAST_BLOCK_ROOM as u64));
        regrown.min(self.bytes.min(ALWAYS_TRIED) as u64) / (2 * submitters) as u64
    }

    /// Halves the limit after a view with the longest timeout ended without a certificate.
    pub(crate) fn view_failed(&mut self) {
        if !self.is_failing {
            (self.is_failing, self.failed, self.held) = (true, self.bytes.max(ALWAYS_TRIED), self.hold);
            self.hold = (self.hold * 2).min(LONGEST_HOLD);
        }
        self.bytes = (self.bytes / 2).max(LEAST_BLOCK_ROOM);
    }

    /// Raises the limit after a commit, unless a cooldown prevents it.
    pub(crate) fn committed(&mut self) {
        self.is_failing = false;
        self.held = self.held.saturating_sub(1);
        let grown = (self.bytes + LEAST_BLOCK_ROOM).min(MAX_BLOCK_BYTES);
        if grown < self.failed || self.held == 0 {
            self.bytes = grown;
        }
        if self.bytes == MAX_BLOCK_BYTES {
            self.hold = FIRST_HOLD;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FIRST_HOLD, LONGEST_HOLD, Room};
    use crate::limits::{LEAST_BLOCK_ROOM, MAX_BLOCK_BYTES};

    #[test]
    fn it_halves_while_views_fail_and_is_whole_again_soon_after_any_outage() {
        let mut room = Room::whole();
        for outage in [1, 2, 1_000] {
            for failed in 1..=outage {
                room.view_failed();
                assert_eq!(room.bytes(), (MAX_BLOCK_BYTES >> failed.min(60)).max(LEAST_BLOCK_ROOM));
            }
            let commits = (1..).find(|_| {
                room.committed();
                room.bytes() == MAX_BLOCK_BYTES
            });
            let whole = MAX_BLOCK_BYTES / LEAST_BLOCK_ROOM;
            assert!(commits <= Some(whole.max(FIRST_HOLD as usize)), "{commits:?} after {outage}");
        }
    }

    #[test]
    fn a_fair_share_is_never_more_than_a_leader_with_the_smallest_blocks_gives() {
        let (mut leader, restarted) = (Room::whole(), Room::whole());
        (0..20).for_each(|_| leader.view_failed());
        for commits in 0..100 {
            assert!(restarted.fair_share(4, Some(commits)) <= leader.bytes() as u64 / 8, "after {commits}");
            leader.committed();
        }
        assert_eq!(restarted.fair_share(4, Some(100)), restarted.fair_share(4, None));
    }

    /// Simulates a command that is too large for the network and stays pending forever. Views fail whenever
    /// it fits into a block.
    #[test]
    fn a_size_that_fails_each_time_is_tried_ever_more_rarely() {
        let mut room = Room::whole();
        let too_large = MAX_BLOCK_BYTES / 3;
        let mut tried = Vec::new();
        for commit in 0..10_000_u32 {
            if room.bytes() >= too_large {
                tried.push(commit);
                while room.bytes() >= too_large {
                    room.view_failed();
                }
            }
            room.committed();
        }
        assert!(tried.len() < 20, "{tried:?}");
        let last = tried
            .windows(2)
            .next_back()
            .expect("the size was tried more than once")
            .iter()
            .rev()
            .copied()
            .reduce(|a, b| a - b);
        assert!(last >= Some(LONGEST_HOLD), "{tried:?}");
    }

    /// Simulates 13 replicas, 4 of them faulty, where a run of seven leaders makes views fail in every
    /// rotation regardless of block size.
    #[test]
    fn views_that_fail_whatever_their_size_do_not_make_it_ever_smaller() {
        let mut room = Room::whole();
        for round in 0..10_000 {
            room.view_failed();
            (0..9).for_each(|_| room.committed());
            assert!(room.bytes() >= 18 * LEAST_BLOCK_ROOM, "{} in round {round}", room.bytes());
        }
        let commits = (1..).find(|_| {
            room.committed();
            room.bytes() == MAX_BLOCK_BYTES
        });
        assert!(commits <= Some(LONGEST_HOLD + 100), "{commits:?}");
    }
}
