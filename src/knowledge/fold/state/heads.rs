//! Decides when heads are derived (rules FOLD-H2 and FOLD-H3). The `targets` module builds their content.
//!
//! Invariant: no head is pending between two blocks, so the encoded state does not include pending heads.

use super::ReplicatedState;
use crate::log::change::FoldChange;
use quorate_types::{HeadNumber, Shard};

impl ReplicatedState {
    /// Increments the shard's head number, so that a new head is published, and returns that number
    /// (FOLD-H2). Returns `None` if the replicas have not yet agreed on a first time.
    pub(super) fn renew_head(
        &mut self,
        shard: usize,
        changes: &mut Vec<FoldChange>,
    ) -> Option<(Shard, HeadNumber)> {
        self.agreed.now()?;
        let number = self.targets.increment_head_number(shard)?;
        if self.genesis.rules.derives_heads_per_block() {
            self.pending_heads.insert(shard); // FOLD-H3: the head is derived at the end of the block.
        } else {
            changes.extend(self.derive_head(shard));
        }
        Some(number)
    }

    /// Finishes a block after all its commands are applied. Returns the newest head of each shard whose head
    /// number increased in the block (FOLD-H3).
    pub fn end_block(&mut self) -> Vec<FoldChange> {
        std::mem::take(&mut self.pending_heads)
            .into_iter()
            .filter_map(|shard| self.derive_head(shard))
            .collect()
    }

    fn derive_head(&self, shard: usize) -> Option<FoldChange> {
        if self.is_for_decisions_only {
            return None;
        }
        let head = self.targets.build_head(
            shard,
            &self.genesis,
            &self.committee,
            &self.operations,
            self.agreed.now()?,
        )?;
        Some(FoldChange::HeadDerived(Box::new(head)))
    }
}
