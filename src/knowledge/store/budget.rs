//! The disk space limit of a database. See [`StorageBudget`].
//!
//! Invariant: under rules 1, no window is packed, and no day is dropped early unless an operator sets a
//! limit. The replica may still be downgraded to a program that supports only rules 1.

use std::num::NonZeroU32;

use quorate_documents::rules::Rules;

/// The default size limit of a replica's database, in GB. That is enough for three to four days of history
/// with 10,000 series, or two weeks with 2,500 series.
const DEFAULT_BUDGET_GB: u32 = 15;

/// The disk space limit of a database, and whether it may use compact storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageBudget {
    /// Whether the values of a window with many series may be stored compactly, as arrays instead of one row
    /// each.
    pub may_pack: bool,
    /// The limit on the total size of all tables, in bytes. `None` means no limit.
    pub most_bytes: Option<i64>,
}

impl StorageBudget {
    /// Creates the budget for these rules and the operator's configured limit, if any.
    #[must_use]
    pub fn new(rules: Rules, max_gb: Option<NonZeroU32>) -> Self {
        let may_pack = rules.packs_large_windows();
        let gb = max_gb.map(NonZeroU32::get).or(may_pack.then_some(DEFAULT_BUDGET_GB));
        Self { may_pack, most_bytes: gb.map(|gb| i64::from(gb) * 1_000_000_000) }
    }

    /// Returns the database size above which the oldest day of data is dropped. This is 90% of the size
    /// limit, which leaves headroom until old data is next deleted.
    pub(crate) fn eviction_threshold_bytes(self) -> Option<i64> {
        self.most_bytes.map(|most| most / 10 * 9)
    }

    /// Returns the limit on the total size of stored heads, in bytes. The limit is small because old heads
    /// are redundant: each head lists every target of its shard and supersedes the previous head.
    pub(crate) fn max_head_bytes(self) -> i64 {
        self.most_bytes.map_or(i64::MAX, |most| most / 100)
    }
}
