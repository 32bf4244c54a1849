//! The adaptive limit on the bytes of commands that a leader puts into a block (rule CONS-D3).
//!
//! Invariant: below [`NO_COOLDOWN_BYTES`] the limit grows with every commit, and it returns to the maximum
//! soon after any outage.

use crate::limits::{MAX_BLOCK_BYTES, MIN_BLOCK_SIZE_LIMIT};

/// The block size below which the block size limit grows back immediately after views fail, without a
/// cooldown. Views also fail for reasons other than block size, and faulty leaders can cause failures at
/// will. Such failures must not delay commands smaller than this.
const NO_COOLDOWN_BYTES: usize = MAX_BLOCK_BYTES / 4;

/// The number of commits before a leader first retries a block size at which views failed. This is only about
/// a second, because the size may not have caused the failure.
const INITIAL_COOLDOWN_COMMITS: u32 = 64;

/// The maximum number of commits before a leader retries a block size at which views failed. This is a minute
/// or more, so the views lost to each retry are comparatively few.
const MAX_COOLDOWN_COMMITS: u32 = 1 << 10;

#[derive(Clone, Debug)]
pub(crate) struct BlockSizeLimit {
    bytes: usize,
    /// Whether views have failed since the last commit.
    is_failing: bool,
    /// The block size at which views started to fail. The block size limit stays below it for another
    /// `cooldown_left` commits.
    failed_bytes: usize,
    cooldown_left: u32,
    /// The cooldown, in commits, that will apply the next time views fail. The block size that failed is not
    /// retried during the cooldown.
    next_cooldown: u32,
}

impl BlockSizeLimit {
    pub(crate) const fn at_maximum() -> Self {
        let bytes = MAX_BLOCK_BYTES;
        Self {
            bytes,
            is_failing: false,
            failed_bytes: bytes,
            cooldown_left: 0,
            next_cooldown: INITIAL_COOLDOWN_COMMITS,
        }
    }

    pub(crate) const fn limit_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the average number of bytes per block that an honest leader is guaranteed to give to each of
    /// `submitters` that has a backlog of commands.
    ///
    /// A leader shrinks its block size limit when views fail, and raises it again with each commit. `commits`
    /// is the number of commits since a view last failed, or `None` if none has.
    pub(crate) fn fair_share_bytes(&self, submitters: usize, commits: Option<u64>) -> u64 {
        let regrown_bytes = match commits {
            // The leader's limit may have shrunk to the minimum, and each commit raises it by that much.
            Some(commits) => commits.saturating_add(1).saturating_mul(MIN_BLOCK_SIZE_LIMIT as u64),
            // No view has failed, so the leader's limit has not shrunk.
            None => u64::MAX,
        };
        // Growth beyond `NO_COOLDOWN_BYTES` may be on hold after a failure, so it is not guaranteed.
        let block_bytes = regrown_bytes.min(self.bytes.min(NO_COOLDOWN_BYTES) as u64);
        // PBFT-V6: a fair share is half of an equal split.
        let equal_split = block_bytes / submitters as u64;
        equal_split / 2
    }

    /// Halves the block size limit, down to its minimum. Call it when a view ends without a certificate
    /// despite the maximum timeout.
    pub(crate) fn record_view_failure(&mut self) {
        // The first of several failures starts a cooldown for the size that failed. Small blocks are exempt,
        // because views also fail for other reasons.
        if !self.is_failing {
            self.is_failing = true;
            self.failed_bytes = self.bytes.max(NO_COOLDOWN_BYTES);
            self.cooldown_left = self.next_cooldown;
            self.next_cooldown = (self.next_cooldown * 2).min(MAX_COOLDOWN_COMMITS);
        }
        self.bytes = (self.bytes / 2).max(MIN_BLOCK_SIZE_LIMIT);
    }

    /// Raises the block size limit after a commit. During the cooldown after a view failure, the limit stays
    /// below the size that failed.
    pub(crate) fn record_commit(&mut self) {
        self.is_failing = false;
        self.cooldown_left = self.cooldown_left.saturating_sub(1);
        let grown = (self.bytes + MIN_BLOCK_SIZE_LIMIT).min(MAX_BLOCK_BYTES);
        if grown < self.failed_bytes || self.cooldown_left == 0 {
            self.bytes = grown;
        }
        // The limit has fully recovered, so forget the earlier failures.
        if self.bytes == MAX_BLOCK_BYTES {
            self.next_cooldown = INITIAL_COOLDOWN_COMMITS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BlockSizeLimit, INITIAL_COOLDOWN_COMMITS, MAX_COOLDOWN_COMMITS};
    use crate::limits::{MAX_BLOCK_BYTES, MIN_BLOCK_SIZE_LIMIT};

    #[test]
    fn the_limit_halves_while_views_fail_and_recovers_soon_after_any_outage() {
        let mut capacity = BlockSizeLimit::at_maximum();
        for outage in [1, 2, 1_000] {
            for failed in 1..=outage {
                capacity.record_view_failure();
                assert_eq!(
                    capacity.limit_bytes(),
                    (MAX_BLOCK_BYTES >> failed.min(60)).max(MIN_BLOCK_SIZE_LIMIT)
                );
            }
            let commits = (1..).find(|_| {
                capacity.record_commit();
                capacity.limit_bytes() == MAX_BLOCK_BYTES
            });
            let whole = MAX_BLOCK_BYTES / MIN_BLOCK_SIZE_LIMIT;
            assert!(
                commits <= Some(whole.max(INITIAL_COOLDOWN_COMMITS as usize)),
                "{commits:?} after {outage}"
            );
        }
    }

    #[test]
    fn the_fair_share_never_exceeds_what_a_leader_with_the_smallest_blocks_can_include() {
        let (mut leader, restarted) = (BlockSizeLimit::at_maximum(), BlockSizeLimit::at_maximum());
        (0..20).for_each(|_| leader.record_view_failure());
        for commits in 0..100 {
            assert!(
                restarted.fair_share_bytes(4, Some(commits)) <= leader.limit_bytes() as u64 / 8,
                "after {commits}"
            );
            leader.record_commit();
        }
        assert_eq!(restarted.fair_share_bytes(4, Some(100)), restarted.fair_share_bytes(4, None));
    }

    /// Simulates a command that is too large for the network and stays pending forever. Views fail whenever
    /// it fits into a block.
    #[test]
    fn a_size_that_always_fails_is_retried_with_backoff() {
        let mut capacity = BlockSizeLimit::at_maximum();
        let too_large = MAX_BLOCK_BYTES / 3;
        let mut tried = Vec::new();
        for commit in 0..10_000_u32 {
            if capacity.limit_bytes() >= too_large {
                tried.push(commit);
                while capacity.limit_bytes() >= too_large {
                    capacity.record_view_failure();
                }
            }
            capacity.record_commit();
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
        assert!(last >= Some(MAX_COOLDOWN_COMMITS), "{tried:?}");
    }

    /// Simulates 13 replicas, 4 of them faulty, where a run of seven leaders makes views fail in every
    /// rotation regardless of block size.
    #[test]
    fn view_failures_unrelated_to_block_size_do_not_keep_shrinking_the_limit() {
        let mut capacity = BlockSizeLimit::at_maximum();
        for round in 0..10_000 {
            capacity.record_view_failure();
            (0..9).for_each(|_| capacity.record_commit());
            assert!(
                capacity.limit_bytes() >= 18 * MIN_BLOCK_SIZE_LIMIT,
                "{} in round {round}",
                capacity.limit_bytes()
            );
        }
        let commits = (1..).find(|_| {
            capacity.record_commit();
            capacity.limit_bytes() == MAX_BLOCK_BYTES
        });
        assert!(commits <= Some(MAX_COOLDOWN_COMMITS + 100), "{commits:?}");
    }
}
