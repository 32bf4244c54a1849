//! The block tree. Committed blocks form a chain that ends at the tip, and uncommitted blocks branch from the
//! tip.
//!
//! Invariant: the committed chain only grows, one direct child at a time, and each height is committed once.
//! The only exception is a jump to a certified checkpoint.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use crate::{
    chain::{block::Block, command::Command},
    limits::{COMMITTED_BLOCKS_IN_MEMORY, COMMITTED_BYTES_IN_MEMORY, MAX_TREE_BLOCKS},
    voting::certificate::{BlockId, QuorumCertificate},
};
use quorate_types::{Committee, Height, ReplicaIndex, View};

/// A committed block and its quorum certificate.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CommittedBlock {
    /// The committed block.
    pub block: Arc<Block>,
    /// A quorum's votes for the block.
    pub certificate: QuorumCertificate,
}

#[derive(Clone, Debug)]
pub(crate) struct BlockTree {
    committed_height: Height,
    committed_id: BlockId,
    committed_view: View,
    recent: VecDeque<CommittedBlock>,
    /// The total size of the commands in `recent`.
    recent_bytes: usize,
    uncommitted: BTreeMap<BlockId, Arc<Block>>,
}

impl BlockTree {
    pub(crate) fn new(committee: &Committee) -> Self {
        let genesis = QuorumCertificate::genesis(committee);
        Self {
            committed_height: genesis.height,
            committed_id: genesis.block,
            committed_view: View::ZERO,
            recent: VecDeque::new(),
            recent_bytes: 0,
            uncommitted: BTreeMap::new(),
        }
    }

    pub(crate) const fn committed_height(&self) -> Height {
        self.committed_height
    }

    pub(crate) fn uncommitted_block_count(&self) -> usize {
        self.uncommitted.len()
    }

    pub(crate) const fn committed_view(&self) -> View {
        self.committed_view
    }

    /// Looks up a block among the uncommitted and the recently committed blocks.
    pub(crate) fn get(&self, id: BlockId) -> Option<&Arc<Block>> {
        self.uncommitted.get(&id).or_else(|| self.recent_block(id).map(|committed| &committed.block))
    }

    pub(crate) fn recent_block(&self, id: BlockId) -> Option<&CommittedBlock> {
        self.recent.iter().rev().find(|committed| committed.block.id() == id)
    }

    /// Returns the height of the lowest committed block in memory. If there is none, returns the committed
    /// height plus one.
    pub(crate) fn lowest_height_in_memory(&self) -> Height {
        self.recent.front().map_or_else(|| self.committed_height.next(), |committed| committed.block.height())
    }

    /// Returns the committed blocks in memory above `height`, lowest first.
    pub(crate) fn recent_blocks_above(&self, height: Height) -> impl Iterator<Item = &CommittedBlock> {
        self.recent.iter().filter(move |committed| committed.block.height() > height)
    }

    /// Returns a certificate for a block, taken from a child in the tree or from the block's commit.
    pub(crate) fn certificate_of(&self, id: BlockId) -> Option<&QuorumCertificate> {
        self.uncommitted
            .values()
            .map(|block| block.justify())
            .find(|justify| justify.block == id)
            .or_else(|| self.recent_block(id).map(|committed| &committed.certificate))
    }

    pub(crate) fn contains(&self, id: BlockId) -> bool {
        id == self.committed_id || self.get(id).is_some()
    }

    pub(crate) fn insert(&mut self, block: Arc<Block>) {
        self.uncommitted.insert(block.id(), block);
    }

    /// Returns the blocks after the committed tip up to and including `id`, lowest first. Returns `None` if
    /// an ancestor is missing or the block does not descend from the tip.
    pub(crate) fn path_from_tip(&self, id: BlockId) -> Option<Vec<Arc<Block>>> {
        let mut path = Vec::new();
        let mut at = id;
        while at != self.committed_id {
            let block = self.uncommitted.get(&at)?;
            path.push(Arc::clone(block));
            at = block.parent();
        }
        path.reverse();
        Some(path)
    }

    /// Returns the commands of all uncommitted blocks with their proposers. Used after a restart.
    pub(crate) fn uncommitted_commands(&self) -> Vec<(ReplicaIndex, Command)> {
        self.uncommitted
            .values()
            .flat_map(|block| {
                block.payload().commands().iter().map(|command| (block.proposer(), command.clone()))
            })
            .collect()
    }

    /// Moves the tip to a committed block that is not stored locally, skipping all blocks up to it.
    pub(crate) fn skip_to_committed_block(&mut self, height: Height, view: View, id: BlockId) {
        assert!(height > self.committed_height, "the committed chain only grows");
        self.committed_height = height;
        self.committed_view = view;
        self.committed_id = id;
        self.recent.clear();
        self.recent_bytes = 0;
        self.uncommitted.retain(|_, block| block.height() > height);
    }

    /// Drops the committed blocks up to `height` from memory, but keeps the newest committed block. The
    /// dropped blocks can no longer be served to peers from this tree.
    pub(crate) fn forget_through(&mut self, height: Height) {
        while self.recent.len() > 1
            && self.recent.front().is_some_and(|oldest| oldest.block.height() <= height)
        {
            self.evict_oldest_committed();
        }
    }

    fn evict_oldest_committed(&mut self) {
        if let Some(oldest) = self.recent.pop_front() {
            self.recent_bytes -= oldest.block.size_bytes();
        }
    }

    /// Returns the uncommitted blocks, lowest first.
    pub(crate) fn uncommitted_blocks(&self) -> Vec<Arc<Block>> {
        let above = |block: &&Arc<Block>| block.height() > self.committed_height;
        let mut blocks: Vec<_> = self.uncommitted.values().filter(above).cloned().collect();
        blocks.sort_by_key(|block| block.height());
        blocks
    }

    /// Returns the ID of the newest committed block.
    pub(crate) const fn committed_id(&self) -> BlockId {
        self.committed_id
    }

    /// Returns the certificate of the newest committed block, if it is in memory.
    pub(crate) fn tip_certificate(&self) -> Option<&QuorumCertificate> {
        self.recent.back().map(|committed| &committed.certificate)
    }

    /// Commits `block`, which must be a child of the tip, and makes it the new tip. Evicts the oldest
    /// committed blocks from memory if they exceed its limits.
    pub(crate) fn commit(&mut self, block: Arc<Block>, certificate: QuorumCertificate) -> CommittedBlock {
        assert_eq!(block.parent(), self.committed_id, "a committed block's parent is the tip");
        assert_eq!(
            block.height(),
            self.committed_height.next(),
            "each commit must increase the height by one"
        );
        assert_eq!(certificate.block, block.id(), "the certificate must be for the committed block");
        self.committed_height = block.height();
        self.committed_id = block.id();
        self.committed_view = block.view();
        self.recent_bytes += block.size_bytes();
        let committed = CommittedBlock { block, certificate };
        self.recent.push_back(committed.clone());
        // Always keep the newest block, whatever its size. It is needed as the next block's parent, along
        // with its certificate.
        while self.recent.len() > 1
            && (self.recent.len() > COMMITTED_BLOCKS_IN_MEMORY
                || self.recent_bytes > COMMITTED_BYTES_IN_MEMORY)
        {
            self.evict_oldest_committed();
        }
        committed
    }

    /// Drops the uncommitted blocks that are not in `open`.
    pub(crate) fn retain_uncommitted(&mut self, open: &BTreeSet<BlockId>) {
        let height = self.committed_height;
        self.uncommitted.retain(|id, block| block.height() > height && open.contains(id));
    }

    /// Drops blocks that can no longer be committed. If the tree is still too large, keeps only `keep` and
    /// its ancestors, provided that none of them is missing.
    pub(crate) fn prune(&mut self, keep: BlockId) {
        let height = self.committed_height;
        self.uncommitted.retain(|_, block| block.height() > height);
        if self.uncommitted.len() > MAX_TREE_BLOCKS
            && let Some(kept) = self.path_from_tip(keep)
        {
            self.uncommitted = kept.into_iter().map(|block| (block.id(), block)).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BlockTree;
    use crate::{
        Block, Command, Payload, QuorumCertificate,
        limits::{COMMITTED_BLOCKS_IN_MEMORY, COMMITTED_BYTES_IN_MEMORY},
    };
    use quorate_types::{Committee, Digest, Epoch, Height, ReplicaIndex, SecretKey, View};
    use std::sync::Arc;

    /// Commits `blocks` blocks of `block_bytes` bytes each, and returns how many stay in memory.
    fn blocks_kept_in_memory(blocks: u64, block_bytes: usize) -> usize {
        let key = SecretKey::from_seed(&[1; 32]).public();
        let committee = Committee::new(Digest::of(b"test"), Epoch::new(1), vec![key]).expect("one key");
        let mut tree = BlockTree::new(&committee);
        let mut justify = QuorumCertificate::genesis(&committee);
        for number in 1..=blocks {
            // Use two commands, because a single command cannot be as large as a block.
            let half = [vec![0; block_bytes / 2], vec![1; block_bytes - block_bytes / 2]];
            let commands = half.map(|body| Command::new(Vec::new(), body).expect("small"));
            let payload = Payload::new(commands.to_vec());
            let view = View::new(number);
            let block = Arc::new(Block::new(view, ReplicaIndex::new(0), justify, payload));
            let signatures = Vec::new();
            justify = QuorumCertificate { view, height: block.height(), block: block.id(), signatures };
            tree.insert(Arc::clone(&block));
            tree.commit(block, justify.clone());
            tree.prune(justify.block);
        }
        assert_eq!(
            tree.recent_blocks_above(Height::ZERO).last().map(|newest| newest.block.id()),
            Some(justify.block)
        );
        assert_eq!(tree.recent_bytes, tree.recent.iter().map(|kept| kept.block.size_bytes()).sum::<usize>());
        tree.recent.len()
    }

    #[test]
    fn committed_blocks_in_memory_are_bounded_by_count_and_size_but_include_the_newest() {
        let small = COMMITTED_BLOCKS_IN_MEMORY as u64;
        assert_eq!(blocks_kept_in_memory(small - 1, 8), COMMITTED_BLOCKS_IN_MEMORY - 1);
        assert_eq!(blocks_kept_in_memory(2 * small, 8), COMMITTED_BLOCKS_IN_MEMORY);
        assert_eq!(blocks_kept_in_memory(9, COMMITTED_BYTES_IN_MEMORY / 3), 3);
        assert_eq!(blocks_kept_in_memory(9, COMMITTED_BYTES_IN_MEMORY / 2), 2);
        assert_eq!(blocks_kept_in_memory(9, COMMITTED_BYTES_IN_MEMORY / 2 + 2), 1);
    }
}
