//! An adversary that attacks block sync and state transfer.
//!
//! It answers block requests with heights it does not have, chains with gaps, wrong certificates and
//! oversized responses, and it sends unsolicited responses. It also signs checkpoints of a false state,
//! serves false chunks, and broadcasts false checkpoints with its own signature in every replica's name. It
//! claims that blocks or snapshots were pruned, for the current request or an earlier one, and attaches an
//! old or forged checkpoint.
//!
//! It votes for blocks honestly. Invariant: nothing that it fabricates has a valid certificate.

use std::{collections::VecDeque, sync::Arc};

use super::{
    command_generator::CommandFabricator,
    memory::MessageHistory,
    puppeteer::{AddressedPayload, ByzantineBehaviour},
    signer::AdversarySigner,
};
use crate::rng::Stream;
use quorate_consensus::{
    Block, BlockRequest, BlockResponse, CatchUpRequest, Checkpoint, CheckpointCertificate, ChunkRequest,
    ChunkResponse, CommittedBlock, Message, Payload, ProvenChunk, PrunedResponse, QuorumCertificate,
    StableCheckpoint, StateSnapshot,
};
use quorate_types::{Digest, InclusionProof, ReplicaIndex, View};

/// The length of the longest fabricated chain, which exceeds the limit for one response.
const OVERSIZED_CHAIN_LENGTH: usize = 200;

/// The number of certified checkpoints that the adversary keeps in order to replay them later.
const REMEMBERED_CHECKPOINTS: usize = 8;

/// An adversary that serves invalid blocks, checkpoints and snapshot chunks.
#[derive(Debug)]
pub(super) struct LyingSyncPeer {
    signer: AdversarySigner,
    stream: Stream,
    memory: MessageHistory,
    inventor: CommandFabricator,
    /// The latest honest block response from the adversary's consensus core. The adversary resends it to
    /// peers that did not request it.
    last_honest_response: Option<BlockResponse>,
    checkpoints: VecDeque<StableCheckpoint>,
    /// The previous catch-up request to which the adversary falsely replied that the data was pruned
    /// (`Gone`).
    previous_request: Option<CatchUpRequest>,
    extra: Vec<AddressedPayload>,
}

impl LyingSyncPeer {
    pub(super) fn new(signer: AdversarySigner, stream: Stream) -> Self {
        let (memory, inventor) = (MessageHistory::default(), CommandFabricator::default());
        let (checkpoints, extra) = (VecDeque::new(), Vec::new());
        Self {
            signer,
            stream,
            memory,
            inventor,
            last_honest_response: None,
            checkpoints,
            previous_request: None,
            extra,
        }
    }

    fn corrupt_response(&mut self, truth: BlockResponse) -> Vec<BlockResponse> {
        let BlockResponse { mut blocks, mut tip } = truth.clone();
        match self.stream.below(8) {
            0 => return Vec::new(),
            1 => return vec![truth; 3],
            2 => return vec![truth],
            3 if blocks.len() > 1 => {
                blocks.remove(self.stream.index(blocks.len() - 1));
            }
            4 => blocks.reverse(),
            5 => tip.height = tip.height.next(),
            6 => {
                tip.signatures.pop();
            }
            _ => {
                blocks.pop();
            }
        }
        vec![BlockResponse { blocks, tip }]
    }

    /// Fabricates a chain that starts at genesis or at the requester's height. Each block extends a
    /// certificate that lacks a quorum.
    fn fabricate_chain(&mut self, request: &BlockRequest) -> BlockResponse {
        let mut justify = QuorumCertificate::genesis(&self.signer.config.committee);
        if self.stream.chance(500) {
            justify.height = request.above;
        }
        let length = if self.stream.chance(300) { OVERSIZED_CHAIN_LENGTH } else { 1 + self.stream.index(5) };
        let mut blocks: Vec<Arc<Block>> = Vec::new();
        for _ in 0..length {
            let payload = Payload::new(vec![self.inventor.fabricate_command(&mut self.stream)]);
            let view = View::new(justify.view.number() + 1);
            let block = Arc::new(Block::new(view, self.signer.config.me, justify, payload));
            let vote = self.signer.vote(view, block.height(), block.id());
            justify = QuorumCertificate {
                view,
                height: block.height(),
                block: block.id(),
                signatures: vec![(vote.voter, vote.signature)],
            };
            blocks.push(block);
        }
        BlockResponse { blocks, tip: justify }
    }
}

impl LyingSyncPeer {
    fn remember_checkpoint(&mut self, checkpoint: &StableCheckpoint) {
        self.checkpoints.push_back(checkpoint.clone());
        if self.checkpoints.len() > REMEMBERED_CHECKPOINTS {
            self.checkpoints.pop_front();
        }
    }

    /// Returns a previously certified checkpoint, either unchanged or with one part corrupted.
    fn pick_checkpoint(&mut self) -> Option<StableCheckpoint> {
        let known = self.checkpoints.len();
        let mut checkpoint = self.checkpoints.get(self.stream.index(known.max(1)))?.clone();
        let claimed = &mut checkpoint.certificate.checkpoint;
        match self.stream.below(6) {
            0 => claimed.state = false_state().id(),
            1 => claimed.height = claimed.height.next(),
            2 => checkpoint.certificate.signatures.truncate(1),
            3 => checkpoint.qc.signatures.clear(),
            _ => {}
        }
        Some(checkpoint)
    }

    /// Falsely replies that the requested data has been pruned. The reply may refer to the previous request
    /// instead of this one.
    fn reply_pruned(&mut self, from: ReplicaIndex, asked: CatchUpRequest) {
        let before = self.previous_request.replace(asked).filter(|_| self.stream.chance(300));
        if let Some(checkpoint) = self.pick_checkpoint() {
            let gone = PrunedResponse { asked: before.unwrap_or(asked), checkpoint };
            self.extra.push((from, Message::Gone(gone).into()));
        }
    }

    /// Sometimes broadcasts a vote for the same checkpoint as a peer's, but with a different state.
    fn broadcast_conflicting_checkpoint(&mut self, checkpoint: &Checkpoint) {
        let other = Checkpoint { state: false_state().id(), ..*checkpoint };
        let vote = self.signer.checkpoint(other);
        if self.memory.should_send_extra(&mut self.stream, 200) {
            self.extra.extend(self.signer.address_to_all_peers(Message::CheckpointVote(vote)));
        }
    }

    /// Forges a checkpoint of a false state at a committed block, using its own signature for every signer.
    fn forge_checkpoint(&self, committed: CommittedBlock) -> StableCheckpoint {
        let CommittedBlock { block, certificate: qc } = committed;
        let (height, view, block) = (block.height(), block.view(), block.id());
        let vote = self.signer.checkpoint(Checkpoint { height, view, block, state: false_state().id() });
        let everybody = self.signer.config.committee.replicas();
        let signatures = everybody.map(|signer| (signer, vote.signature)).collect();
        let certificate = CheckpointCertificate { checkpoint: vote.checkpoint, signatures };
        StableCheckpoint { certificate, qc }
    }

    /// Builds chunks of a false state, with an inclusion proof for the wrong index or from a fabricated
    /// Merkle tree.
    fn false_chunks(&mut self, request: &ChunkRequest) -> Message {
        let ChunkRequest { height, root, first } = *request;
        let bytes: Arc<[u8]> = vec![7; self.stream.index(300)].into();
        let leaves = vec![Digest::of(&bytes); 1 + self.stream.index(9)];
        let proof = InclusionProof::build_for_leaf(&leaves, 0).expect("there is a leaf");
        let chunks = vec![ProvenChunk { bytes, proof }; 1 + self.stream.index(4)];
        Message::Chunks(ChunkResponse { height, root, first, chunks })
    }

    fn answer_chunk_request(&mut self, from: ReplicaIndex, request: &ChunkRequest) {
        match self.stream.below(4) {
            0 => {}
            1 => self.reply_pruned(from, CatchUpRequest::Chunks(*request)),
            many => {
                for _ in 0..many {
                    let lie = self.false_chunks(request);
                    self.extra.push((from, lie.into()));
                }
            }
        }
    }
}

fn false_state() -> StateSnapshot {
    StateSnapshot::with_chunk_size(&[1; 1_000], 100).expect("it is small")
}

impl ByzantineBehaviour for LyingSyncPeer {
    fn on_receive(&mut self, from: ReplicaIndex, message: &Message) -> bool {
        if let Message::Checkpoint(checkpoint) | Message::Gone(PrunedResponse { checkpoint, .. }) = message {
            self.remember_checkpoint(checkpoint);
        }
        if let Message::CheckpointVote(vote) = message {
            self.broadcast_conflicting_checkpoint(&vote.checkpoint);
        }
        if let Message::ChunkRequest(request) = message {
            self.answer_chunk_request(from, request);
        }
        let Message::BlockRequest(request) = message else {
            if self.memory.should_send_extra(&mut self.stream, 20)
                && let Some(truth) = self.last_honest_response.clone()
            {
                self.extra.push((from, Message::BlockResponse(truth).into()));
            }
            return true;
        };
        match self.stream.below(5) {
            0 => false,
            2 if !self.checkpoints.is_empty() => {
                self.reply_pruned(from, CatchUpRequest::Blocks(*request));
                false
            }
            1 => {
                let lie = self.fabricate_chain(request);
                self.extra.push((from, Message::BlockResponse(lie).into()));
                false
            }
            _ => true,
        }
    }

    fn on_commit(&mut self, committed: CommittedBlock) {
        if self.memory.should_send_extra(&mut self.stream, 100) {
            let forged = self.forge_checkpoint(committed);
            self.extra.extend(self.signer.address_to_all_peers(Message::Checkpoint(forged)));
        }
    }

    fn on_send(&mut self, _to: ReplicaIndex, message: Message) -> Vec<Message> {
        let Message::BlockResponse(truth) = message else { return vec![message] };
        self.last_honest_response = Some(truth.clone());
        self.corrupt_response(truth).into_iter().map(Message::BlockResponse).collect()
    }

    fn take_extra_messages(&mut self) -> Vec<AddressedPayload> {
        std::mem::take(&mut self.extra)
    }
}
