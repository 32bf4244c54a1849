//! [`Budget`]: how much room a database may take.
//!
//! Invariant: under rules 1, whose first programs may return to the database, nothing is packed, and no day goes early unless
//! an operator asks for it.

use std::num::NonZeroU32;

use quorate_documents::rules::Rules;

/// Three to four days of 10,000 series, or two weeks of 2,500.
const DEFAULT_GB: u32 = 15;

/// How much room a database may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    /// Whether large windows are stored as arrays.
    pub may_pack: bool,
    /// What all tables together should stay below; no limit when absent.
    pub most_bytes: Option<i64>,
}

impl Budget {
    /// The budget under these rules, with the limit that an operator has set.
    #[must_use]
    pub fn new(rules: Rules, max_gb: Option<NonZeroU32>) -> Self {
        let may_pack = rules.packs_large_windows();
        let gb = max_gb.map(NonZeroU32::get).or(may_pack.then_some(DEFAULT_GB));
        Self { may_pack, most_bytes: gb.map(|gb| i64::from(gb) * 1_000_000_000) }
    }

    /// Above this the oldest day goes. The last tenth is for what comes until the next sweep.
    pub(crate) fn drops_above(self) -> Option<i64> {
        self.most_bytes.map(|most| most / 10 * 9)
    }

    /// How many bytes the bodies of heads may have together. Each repeats its whole shard, and the next one supersedes it.
    pub(crate) fn head_bytes(self) -> i64 {
        self.most_bytes.map_or(i64::MAX, |most| most / 100)
    }
}
