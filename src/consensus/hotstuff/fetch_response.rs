//! Builds and verifies fetch responses: chains in which the next block's justification certifies each block
//! (rule CONS-F1).

use std::sync::Arc;

use super::{agreement::HotStuff, handlers::with_checked_justify};
use crate::{
    chain::block::Block,
    limits::MAX_FETCHED_BLOCKS,
    machine::{Agreement, InputRejection, Machine},
    message::BlockResponse,
    sync::fetch::CertifiedBlock,
    voting::certificate::QuorumCertificate,
};
use quorate_types::ReplicaIndex;

impl Machine<HotStuff> {
    /// Returns the longest prefix of `blocks` (lowest first) whose last block has a known certificate.
    pub(super) fn certified_prefix(&self, mut blocks: Vec<Arc<Block>>) -> Option<BlockResponse> {
        while let Some(last) = blocks.last() {
            if let Some(tip) = self.certificate_of(last) {
                return Some(BlockResponse { blocks, tip });
            }
            blocks.pop();
        }
        None
    }

    fn certificate_of(&self, block: &Block) -> Option<QuorumCertificate> {
        let highest = self.protocol.safety.high_qc().get();
        if highest.block == block.id() {
            return Some(highest.clone());
        }
        self.tree.certificate_of(block.id()).cloned()
    }

    /// Verifies and stores the certified chain in a fetch response (rule CONS-F1).
    pub(super) fn handle_block_response(
        &mut self,
        from: ReplicaIndex,
        response: BlockResponse,
    ) -> Result<(), InputRejection> {
        let was_requested = self.fetch.record_response(from);
        if !was_requested {
            return Err(InputRejection::Unsolicited);
        }
        let chain = self.verify_chain(response);
        let is_new = |core: &Self, block: &Block| !core.tree.contains(block.id());
        let chain = self.record_fetch_outcome(from, chain, is_new)?;
        for (block, certificate) in chain {
            self.store_block(&block);
            self.apply_qc(&certificate);
            // `apply_qc` ignores a QC that is not the highest, but such a QC may still commit blocks.
            self.commit_with_qc(certificate.get());
        }
        Ok(())
    }

    /// Returns the response's blocks above the committed height, each with its verified certificate. Fails
    /// unless they form a certified chain that extends a block which this replica has.
    fn verify_chain(&mut self, response: BlockResponse) -> Result<Vec<CertifiedBlock>, InputRejection> {
        let BlockResponse { mut blocks, tip } = response;
        if blocks.is_empty() || blocks.len() > MAX_FETCHED_BLOCKS {
            return Err(InputRejection::BrokenChain);
        }
        // Some or all of the blocks may have been committed since the request was sent.
        blocks.retain(|block| block.height() > self.tree.committed_height());
        let Some(first) = blocks.first() else { return Ok(Vec::new()) };
        // CONS-F1: the chain must extend a block that this replica has.
        if self.tree.path_from_tip(first.parent()).is_none() {
            return Err(InputRejection::BrokenChain);
        }
        let mut parent_certificate = self.verify_qc(first.justify())?;
        // Each block carries its parent's certificate (`justify`). The last block's certificate is `tip`.
        let certificates: Vec<_> =
            blocks.iter().skip(1).map(|block| block.justify().clone()).chain([tip]).collect();
        let mut chain = Vec::with_capacity(blocks.len());
        for (block, certificate) in blocks.into_iter().zip(certificates) {
            let certifies = certificate.block == block.id()
                && certificate.height == block.height()
                && certificate.view == block.view();
            // A block's parent must have been certified in an earlier view.
            if !certifies || block.justify().view >= block.view() {
                return Err(InputRejection::BrokenChain);
            }
            let certificate = self.verify_qc(&certificate)?;
            chain.push((with_checked_justify(block, &parent_certificate), certificate.clone()));
            parent_certificate = certificate;
        }
        Ok(chain)
    }
}
