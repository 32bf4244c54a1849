//! The trace of a run: a running digest of all events, and optional human-readable lines.
//!
//! The trace does not affect the run. Invariant: two runs with equal digests had the same events in the same
//! order.

use std::fmt;

use crate::{rng::mix_bits, wire::WirePayload};
use quorate_consensus::{
    CatchUpRequest, CheckpointVote, ChunkResponse, Message, PbftMessage, PbftStatus, PrePrepare, Proposal,
    PrunedResponse, QuorumCertificate, TimeoutCertificate, ViewChange, certify::Endorsement,
};
use quorate_types::Signature;

/// A callback that receives the human-readable trace lines.
pub type TraceSink<'a> = &'a mut dyn FnMut(&str);

/// The trace of one run.
pub struct Trace<'a> {
    digest: u64,
    events: u64,
    lines: Option<TraceSink<'a>>,
}

impl fmt::Debug for Trace<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").field("digest", &self.digest).field("events", &self.events).finish()
    }
}

impl<'a> Trace<'a> {
    /// Creates an empty trace. Human-readable lines are passed to `lines`, if it is set.
    #[must_use]
    pub const fn new(lines: Option<TraceSink<'a>>) -> Self {
        Self { digest: 0, events: 0, lines }
    }

    /// Records an event. Mixes `words` into the digest, and emits `line` if human-readable output is enabled.
    pub fn record_event(&mut self, now_ms: u64, words: &[u64], line: impl FnOnce() -> String) {
        self.events += 1;
        self.digest = words.iter().fold(mix_bits(self.digest ^ now_ms), |digest, word| {
            mix_bits(digest.rotate_left(17) ^ mix_bits(word.wrapping_add(0x9e37_79b9_7f4a_7c15)))
        });
        if let Some(lines) = &mut self.lines {
            lines(&format!("{:>8}.{:03}  {}", now_ms / 1000, now_ms % 1000, line()));
        }
    }

    /// Returns the digest of all events.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the number of events recorded.
    #[must_use]
    pub const fn event_count(&self) -> u64 {
        self.events
    }
}

/// Reduces a message to three numbers for the trace digest.
#[must_use]
pub fn fingerprint(words: &WirePayload) -> [u64; 3] {
    match words {
        WirePayload::Consensus(message) => fingerprint_of_message(message),
        WirePayload::Endorsement(endorsement) => {
            [8, endorsement.subject.number, signature_prefix(endorsement.signature)]
        }
    }
}

fn fingerprint_of_message(message: &Message) -> [u64; 3] {
    match message {
        Message::Proposal(proposal) => {
            [1, proposal.block.view().number(), signature_prefix(proposal.signature)]
        }
        Message::Vote(vote) => [2, vote.view.number(), signature_prefix(vote.signature)],
        Message::Timeout(timeout) => [3, timeout.view.number(), signature_prefix(timeout.signature)],
        Message::Certificates(certificates) => {
            let high_tc = certificates.high_tc.as_ref().map_or(0, |tc| tc.view.number());
            [4, certificates.high_qc.view.number(), high_tc]
        }
        Message::Commands(commands) => [5, commands.len() as u64, 0],
        Message::BlockRequest(request) => [6, request.target_height.number(), request.above.number()],
        Message::BlockResponse(response) => [7, response.blocks.len() as u64, response.tip.view.number()],
        Message::CheckpointVote(vote) => {
            [9, vote.checkpoint.height.number(), signature_prefix(vote.signature)]
        }
        Message::Checkpoint(stable) => [10, stable.height().number(), stable.qc.view.number()],
        Message::Gone(PrunedResponse { checkpoint, .. }) => {
            [11, checkpoint.height().number(), checkpoint.qc.view.number()]
        }
        Message::ChunkRequest(request) => [12, request.height.number(), u64::from(request.first)],
        Message::Chunks(chunks) => [13, chunks.height.number(), chunks.chunks.len() as u64],
        Message::Committed(digests) => [14, digests.len() as u64, 0],
        Message::Pbft(message) => fingerprint_of_pbft(message),
    }
}

fn fingerprint_of_pbft(message: &PbftMessage) -> [u64; 3] {
    match message {
        PbftMessage::PrePrepare(PrePrepare { prepare, .. }) => {
            [15, prepare.view.number(), signature_prefix(prepare.signature)]
        }
        PbftMessage::Prepare(vote) => [16, vote.view.number(), signature_prefix(vote.signature)],
        PbftMessage::Commit(vote) => [17, vote.view.number(), signature_prefix(vote.signature)],
        PbftMessage::ViewChange(change) => [18, change.view.number(), signature_prefix(change.signature)],
        PbftMessage::NewView(new_view) => [19, new_view.view.number(), signature_prefix(new_view.signature)],
        PbftMessage::Status(status) => [20, status.view.number(), status.decided.height.number()],
        PbftMessage::Suspicion(suspicion) => {
            [40, suspicion.view.number(), signature_prefix(suspicion.signature)]
        }
        PbftMessage::Suspected(certificate) => [41, certificate.view.number(), 0],
        PbftMessage::Wanted(block) => [21, prefix_as_u64(block.as_bytes()), 0],
        PbftMessage::Block(block) => [22, block.height().number(), prefix_as_u64(block.id().as_bytes())],
        PbftMessage::Decided(blocks) => {
            [23, blocks.len() as u64, blocks.first().map_or(0, |first| first.block.height().number())]
        }
    }
}

fn signature_prefix(signature: Signature) -> u64 {
    prefix_as_u64(&signature.as_bytes()[..])
}

fn prefix_as_u64(bytes: &[u8]) -> u64 {
    bytes.iter().take(8).fold(0, |word, byte| word << 8 | u64::from(*byte))
}

/// Returns a human-readable description of a message.
#[must_use]
pub fn describe(words: &WirePayload) -> String {
    match words {
        WirePayload::Consensus(message) => describe_message(message),
        WirePayload::Endorsement(Endorsement { subject, digest, .. }) => {
            format!("endorses {:?} {} {}: {digest:?}", subject.kind, subject.of, subject.number)
        }
    }
}

fn describe_message(message: &Message) -> String {
    let entry = |tc: &Option<TimeoutCertificate>| match tc {
        Some(tc) => format!(" after TC({})", tc.view),
        None => String::new(),
    };
    match message {
        Message::Proposal(Proposal { block, entry: tc, .. }) => {
            let (view, height, id, commands) =
                (block.view(), block.height(), block.id(), block.payload().commands().len());
            let justify = block.justify().view;
            format!(
                "proposal v{view} h{height} {id:?} on QC({justify}){} with {commands} commands",
                entry(tc)
            )
        }
        Message::Vote(vote) => format!("vote v{} h{} {:?}", vote.view, vote.height, vote.block),
        Message::Timeout(timeout) => {
            format!("timeout v{} with QC({}){}", timeout.view, timeout.high_qc.view, entry(&timeout.entry))
        }
        Message::Certificates(certificates) => {
            format!("certificates QC({}){}", certificates.high_qc.view, entry(&certificates.high_tc))
        }
        Message::Commands(commands) => format!("{} commands", commands.len()),
        Message::BlockRequest(request) => {
            format!("requests heights above {} up to {}", request.above, request.target_height)
        }
        Message::BlockResponse(response) => {
            let heights = response.blocks.first().zip(response.blocks.last());
            let heights = heights.map(|(first, last)| format!("{}..={}", first.height(), last.height()));
            format!("sends heights {}", heights.unwrap_or_default())
        }
        Message::CheckpointVote(CheckpointVote { checkpoint, .. }) => {
            format!("checkpoint vote h{} {:?}", checkpoint.height, checkpoint.state.root())
        }
        Message::Committed(digests) => format!("has committed {} of these commands", digests.len()),
        Message::Gone(PrunedResponse { asked, checkpoint }) => {
            let what = match asked {
                CatchUpRequest::Blocks(request) => format!("blocks above h{}", request.above),
                CatchUpRequest::Chunks(request) => format!("the state at h{}", request.height),
            };
            format!("no longer has {what}; offers checkpoint h{}", checkpoint.height())
        }
        Message::ChunkRequest(request) => {
            format!("requests the state at h{} from chunk {}", request.height, request.first)
        }
        Message::Chunks(chunks) => {
            let ChunkResponse { height, first, chunks, .. } = chunks;
            format!("sends {} chunks from {first} of the state at h{height}", chunks.len())
        }
        Message::Pbft(message) => describe_pbft(message),
        Message::Checkpoint(stable) => {
            format!("certified checkpoint h{} {:?}", stable.height(), stable.checkpoint().state.root())
        }
    }
}

fn describe_pbft(message: &PbftMessage) -> String {
    match message {
        PbftMessage::PrePrepare(PrePrepare { block, prepare }) => {
            let (view, height, id) = (prepare.view, block.height(), block.id());
            format!("pre-prepare v{view} h{height} {id:?} with {} commands", block.payload().commands().len())
        }
        PbftMessage::Prepare(vote) => format!("prepare v{} h{} {:?}", vote.view, vote.height, vote.block),
        PbftMessage::Commit(vote) => format!("commit v{} h{} {:?}", vote.view, vote.height, vote.block),
        PbftMessage::ViewChange(ViewChange { view, decided, prepared, .. }) => {
            let prepared = prepared.as_ref().map(|prepared| {
                let QuorumCertificate { view, height, block, .. } = &prepared.certificate;
                format!(" with v{view} h{height} {block:?}")
            });
            format!("view change to v{view} from h{}{}", decided.height, prepared.unwrap_or_default())
        }
        PbftMessage::NewView(new_view) => format!("new view v{}", new_view.view),
        PbftMessage::Status(PbftStatus { view, decided }) => format!("is at v{view} h{}", decided.height),
        PbftMessage::Suspicion(suspicion) => format!("suspicion for v{}", suspicion.view),
        PbftMessage::Suspected(certificate) => format!("a quorum's suspicions for v{}", certificate.view),
        PbftMessage::Wanted(block) => format!("requests {block:?}"),
        PbftMessage::Block(block) => format!("sends h{} {:?}", block.height(), block.id()),
        PbftMessage::Decided(blocks) => {
            let heights = blocks.first().zip(blocks.last());
            let heights =
                heights.map(|(first, last)| format!("{}..={}", first.block.height(), last.block.height()));
            format!("sends heights {}", heights.unwrap_or_default())
        }
    }
}
