//! Outputs committed blocks in order, fetches missing blocks, and serves blocks to peers (rules CONS-F1,
//! CONS-F2).
//!
//! The protocol decides what is committed. Invariant: heights are committed in order, each exactly once.

use std::sync::Arc;

use super::{Agreement, InputRejection, Machine, Output};
use crate::{
    chain::block::Block,
    limits::{MAX_FETCHED_BLOCKS, MAX_FETCHED_BYTES},
    message::{BlockRequest, Message},
    storage::record::ConsensusRecord,
    sync::{fetch::CertifiedBlock, rate_limiter::ResponseKind},
    voting::certificate::QuorumCertificate,
};
use quorate_types::{Height, Millis, ReplicaIndex};

impl<P> Machine<P>
where
    Self: Agreement,
{
    /// Commits the next block of the chain: removes its commands from the mempool, appends a commit record to
    /// the journal, and passes the block to the application.
    pub(crate) fn commit(&mut self, block: Arc<Block>, certificate: QuorumCertificate) {
        self.pending.commit_block(block.payload());
        self.block_size_limit.record_commit();
        let committed = self.tree.commit(block, certificate);
        self.checkpoints.record_commit(&committed);
        self.outputs.push_back(Output::Append(ConsensusRecord::Committed {
            height: committed.block.height(),
            block: committed.block.id(),
            certificate: committed.certificate.clone(),
        }));
        self.outputs.push_back(Output::Commit(committed));
    }

    /// Sends a block request to the next peer if one is due. Ends the fetch once all its blocks have arrived.
    pub(super) fn request_blocks(&mut self, now: Millis) {
        let has_all_blocks = self.fetch.target().is_some_and(|target| {
            target.get().height <= self.tree.committed_height() || self.has_blocks_for(target.get())
        });
        if has_all_blocks {
            self.fetch.clear_target();
            return;
        }
        if let Some((to, request)) = self.fetch.next_request(self.me, self.tree.committed_height(), now) {
            self.outputs.push_back(Output::Send { to, message: Message::BlockRequest(request) });
        }
    }

    /// Serves a block request from memory, or asks the driver to serve it from the journal if the blocks are
    /// older. Sends nothing if the peer is over its rate limit, or if this replica has none of the blocks.
    pub(super) fn answer_block_request(&mut self, now: Millis, to: ReplicaIndex, request: BlockRequest) {
        if !self.rate_limiter.allows_response(now, to, ResponseKind::Blocks) {
            return;
        }
        if request.above.next() < self.tree.lowest_height_in_memory() {
            // The core never sees the size of that response, so charge the maximum.
            self.rate_limiter.record_response(now, to, ResponseKind::Blocks, MAX_FETCHED_BYTES);
            self.outputs.push_back(Output::ServeFromJournal { to, request });
            return;
        }
        let committed = self.tree.recent_blocks_above(request.above).map(|recent| Arc::clone(&recent.block));
        let mut chain: Vec<Arc<Block>> = committed.collect();
        match self.tree.path_from_tip(request.target) {
            Some(path) => chain.extend(path),
            // An unknown target may be above the local committed height, so the committed blocks up to it are
            // still useful.
            None => chain.retain(|block| block.height() <= request.target_height),
        }
        // The requester may already have some of the uncommitted blocks too.
        chain.retain(|block| block.height() > request.above);
        let chain = truncate_to_response_limit(chain);
        let bytes = chain.iter().map(|block| block.size_bytes()).sum();
        if let Some(message) = self.build_fetch_response(chain) {
            self.rate_limiter.record_response(now, to, ResponseKind::Blocks, bytes);
            self.outputs.push_back(Output::Send { to, message });
        }
    }

    /// Records whether a peer's fetch response was invalid, delivered new blocks, or delivered none. `chain`
    /// is the result of verifying the response, and is returned unchanged.
    pub(crate) fn record_fetch_outcome(
        &mut self,
        from: ReplicaIndex,
        chain: Result<Vec<CertifiedBlock>, InputRejection>,
        is_new: impl Fn(&Self, &Block) -> bool,
    ) -> Result<Vec<CertifiedBlock>, InputRejection> {
        let chain = chain.inspect_err(|_| self.fetch.record_invalid_chain(from))?;
        let reached: Option<Height> = chain.last().map(|(block, _)| block.height());
        let has_new_block = chain.iter().any(|(block, _)| is_new(self, block));
        match reached {
            Some(reached) if has_new_block => self.fetch.record_progress(from, reached),
            Some(_) | None => self.fetch.record_no_new_blocks(from, reached),
        }
        Ok(chain)
    }
}

/// Truncates `chain` to the blocks that fit in one fetch response. The first block is always included, so
/// that every response lets the requester make progress.
fn truncate_to_response_limit(mut chain: Vec<Arc<Block>>) -> Vec<Arc<Block>> {
    let mut bytes = 0;
    let mut count = 0;
    for block in chain.iter().take(MAX_FETCHED_BLOCKS) {
        if count > 0 && bytes + block.size_bytes() > MAX_FETCHED_BYTES {
            break;
        }
        // A block without commands has a size of 0, and is charged 1 byte. It is `take` that bounds the
        // number of such blocks.
        bytes += block.size_bytes().max(1);
        count += 1;
    }
    chain.truncate(count);
    chain
}
