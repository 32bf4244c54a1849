//! Decides when heads are derived (rules FOLD-H2 and FOLD-H3). The `targets` module builds their content.
//!
//! Invariant: no head is pending between two blocks, so the encoded state does not include pending heads.
//!
//! # Heads
//!
//! - **FOLD-H1** Targets are divided by index into shards of 256.
//! - **FOLD-H2** A head is derived for every shard when agreed time enters a new slot (agreed time / slot
//!   length). A head is also derived immediately for a target's shard when a plan is logged or a stop or
//!   resume is accepted. Its number is one higher than that of the shard's previous head.
//! - **FOLD-H3** Since rules 2, the number is incremented immediately, but the head is derived from the state
//!   at the end of the block. A block therefore produces at most one head per shard to sign, the newest.
//!   Agents never request the others.
//! - **FOLD-H4** Under rules 3, a head carries `stale_after` and the digest of its shard's roster (the
//!   owners, agent keys and labels of its targets). Every shard gets a new head when policies, targets,
//!   timing parameters or agent keys change.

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

    /// Builds the shard's newest head. Returns `None` if heads are omitted from the changes, or if there is
    /// no agreed time yet.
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
