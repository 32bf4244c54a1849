//! When heads are derived (rules FOLD-H2 and FOLD-H3). What a head says is the targets' business.
//!
//! Invariant: no head is owed between two blocks, so a state's bytes need not say which are.

use super::State;
use crate::log::change::Change;
use quorate_types::{HeadNumber, Shard};

impl State {
    /// FOLD-H2: the shard gets a new head, of this number. Without agreed time there is none.
    pub(super) fn renew_head(
        &mut self,
        shard: usize,
        changes: &mut Vec<Change>,
    ) -> Option<(Shard, HeadNumber)> {
        self.agreed.now()?;
        let number = self.targets.next_head(shard)?;
        if self.genesis.rules.derives_heads_per_block() {
            self.owed_heads.insert(shard); // FOLD-H3
        } else {
            changes.extend(self.head(shard));
        }
        Some(number)
    }

    /// FOLD-H3: all commands of a block are applied. Gives the newest head of each shard whose number rose in it.
    pub fn end_block(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.owed_heads).into_iter().filter_map(|shard| self.head(shard)).collect()
    }

    fn head(&self, shard: usize) -> Option<Change> {
        let head =
            self.targets.head(shard, &self.genesis, &self.committee, &self.operations, self.agreed.now()?)?;
        Some(Change::HeadDerived(Box::new(head)))
    }
}
