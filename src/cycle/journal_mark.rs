//! Detects whether a journal is a stale copy, by comparing it with the position recorded in the replica's
//! database.

use quorate_consensus::Slot;
use quorate_types::{Epoch, Height};

/// How far a replica's journal has advanced: its epoch, newest signature and newest committed block. It is
/// used to detect a journal that was restored from an old copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalPosition {
    pub epoch: Epoch,
    /// The newest consensus slot (view and height) for which the journal holds a signature. The height is
    /// zero if it was not recorded, so a zero height is no evidence that a journal is stale.
    pub signed: Slot,
    /// The height of the journal's newest committed block.
    pub height: Height,
}

impl JournalPosition {
    /// Returns whether this journal is stale: `recorded`, the position stored in the database, has a later
    /// epoch or a later signature.
    ///
    /// A lower committed height does not make a journal stale, because a crash can lose the newest blocks but
    /// never a signature. The exception is a completely empty journal, because databases from the oldest
    /// releases did not record signatures.
    #[must_use]
    pub fn is_older_than(self, recorded: Self) -> bool {
        let is_empty = self.signed == Slot::default() && self.height == Height::ZERO;
        (recorded.epoch, recorded.signed) > (self.epoch, self.signed)
            || recorded.epoch == self.epoch && is_empty && recorded.height > Height::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::{Epoch, Height, JournalPosition, Slot};
    use quorate_types::View;

    #[test]
    fn a_journal_is_older_when_a_signature_is_missing_or_it_is_empty() {
        // Each array is [epoch, signed view, signed height, committed height]. The journal's comes first,
        // then the database's.
        let rows = [
            ([2, 0, 0, 0], [2, 0, 0, 0], false, "both are new"),
            ([2, 0, 0, 0], [2, 0, 0, 5], true, "blocks were committed, but the journal is empty"),
            ([2, 0, 0, 3], [2, 0, 0, 5], false, "blocks were stored before the first signature"),
            ([2, 0, 0, 5], [2, 7, 0, 5], true, "the signatures are gone"),
            ([2, 6, 0, 5], [2, 7, 0, 5], true, "an older copy"),
            ([2, 7, 0, 3], [2, 7, 0, 5], false, "the newest blocks were not flushed"),
            ([2, 9, 0, 8], [2, 7, 0, 5], false, "the database lags"),
            ([2, 1, 9, 8], [2, 1, 120, 119], true, "an older copy from the same PBFT view"),
            ([2, 1, 9, 8], [2, 1, 9, 119], false, "it fetched blocks without voting, and did not flush them"),
            ([2, 1, 9, 8], [2, 1, 0, 119], false, "the database has no signed height"),
            ([2, 2, 0, 8], [2, 1, 9, 8], false, "it has since requested the next view"),
            ([3, 0, 0, 0], [2, 7, 0, 5], false, "each epoch has its own journal"),
            ([1, 9, 0, 8], [2, 1, 0, 9], true, "a copy from an earlier epoch"),
        ];
        let mark = |[epoch, view, signed, height]: [u64; 4]| JournalPosition {
            epoch: Epoch::new(epoch),
            signed: Slot { view: View::new(view), height: Height::new(signed) },
            height: Height::new(height),
        };
        for (journal, recorded, expected, why) in rows {
            assert_eq!(mark(journal).is_older_than(mark(recorded)), expected, "{why}");
        }
    }
}
