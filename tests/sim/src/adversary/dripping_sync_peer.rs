//! An adversary that keeps every committed block and answers each block request with only the next one. A
//! replica that is far behind therefore keeps making slow progress, and is never notified that the other
//! replicas have pruned those blocks.
//!
//! It is otherwise honest, except that it serves no snapshots and signs the first checkpoint it receives for
//! each height. Invariant: all data that it serves is valid.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use quorate_consensus::{BlockResponse, CheckpointVote, CommittedBlock, Message, PbftMessage};
use quorate_types::{Height, Protocol, ReplicaIndex};

/// An adversary that answers block requests with one block at a time.
#[derive(Debug)]
pub(super) struct DrippingSyncPeer {
    signer: AdversarySigner,
    /// The highest height for which it has signed a checkpoint.
    signed: Height,
    archive: BTreeMap<Height, CommittedBlock>,
    extra: Vec<AddressedPayload>,
}

impl DrippingSyncPeer {
    pub(super) const fn new(signer: AdversarySigner) -> Self {
        Self { signer, signed: Height::ZERO, archive: BTreeMap::new(), extra: Vec::new() }
    }
}

impl ByzantineBehaviour for DrippingSyncPeer {
    fn on_receive(&mut self, from: ReplicaIndex, message: &Message) -> bool {
        if let Message::CheckpointVote(CheckpointVote { checkpoint, .. }) = message
            && checkpoint.height > self.signed
        {
            self.signed = checkpoint.height;
            let vote = self.signer.checkpoint(*checkpoint);
            self.extra.extend(self.signer.address_to_all_peers(Message::CheckpointVote(vote)));
        }
        let Message::BlockRequest(request) = message else { return true };
        let Some(next) = self.archive.get(&request.above.next()) else { return true };
        let answer = if self.signer.config.committee.protocol() == Protocol::Pbft {
            Message::Pbft(PbftMessage::Decided(vec![next.clone()]))
        } else {
            let (blocks, tip) = (vec![Arc::clone(&next.block)], next.certificate.clone());
            Message::BlockResponse(BlockResponse { blocks, tip })
        };
        self.extra.push((from, answer.into()));
        false
    }

    fn on_commit(&mut self, committed: CommittedBlock) {
        self.archive.insert(committed.block.height(), committed);
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
