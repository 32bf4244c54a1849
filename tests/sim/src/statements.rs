//! The byte strings that consensus signs, reimplemented from `spec/statements.md` and the rules. Adversaries
//! use them to sign, and the invariant checks use them to verify.
//!
//! This module shares no code with the replica's signing. Invariant: the bytes equal those that honest
//! replicas sign.

use borsh::BorshSerialize;
use quorate_consensus::{
    BlockId, Checkpoint, PreparedBlock, QuorumCertificate, TimeoutCertificate, ViewChange,
    certify::EndorsementSubject,
};
use quorate_types::{Committee, Digest, Height, Protocol, View};

const SIGNING_PREFIX: &[u8] = b"quorate/1\0";
const PROPOSAL_KIND: u8 = 1;
const VOTE_KIND: u8 = 2;
const TIMEOUT_KIND: u8 = 3;
const CHECKPOINT_KIND: u8 = 6;
const ENDORSEMENT_KIND: u8 = 7;
const PREPARE_KIND: u8 = 8;
const COMMIT_KIND: u8 = 9;
const VIEW_CHANGE_KIND: u8 = 10;
const NEW_VIEW_KIND: u8 = 11;
const NO_PROTOCOL: u8 = 0;

/// The offset of the message kind in the signed bytes.
pub const KIND_OFFSET: usize = SIGNING_PREFIX.len();
/// The offset of the cluster ID in the signed bytes.
pub const CLUSTER_OFFSET: usize = KIND_OFFSET + 1;
/// The offset of the epoch in the signed bytes.
pub const EPOCH_OFFSET: usize = CLUSTER_OFFSET + 32;
/// The offset of the protocol in the signed bytes.
pub const PROTOCOL_OFFSET: usize = EPOCH_OFFSET + 8;

/// Returns the signed bytes of a vote that certifies a block. In PBFT that is the commit vote.
#[must_use]
pub fn vote_statement(committee: &Committee, view: View, height: Height, block: BlockId) -> Vec<u8> {
    let kind = if committee.protocol() == Protocol::Pbft { COMMIT_KIND } else { VOTE_KIND };
    vote_bytes(committee, kind, view, height, block)
}

/// Returns the signed bytes of a PBFT prepare.
#[must_use]
pub fn prepare_statement(committee: &Committee, view: View, height: Height, block: BlockId) -> Vec<u8> {
    vote_bytes(committee, PREPARE_KIND, view, height, block)
}

fn vote_bytes(committee: &Committee, kind: u8, view: View, height: Height, block: BlockId) -> Vec<u8> {
    let mut body = Vec::with_capacity(48);
    body.extend_from_slice(&view.number().to_le_bytes());
    body.extend_from_slice(&height.number().to_le_bytes());
    body.extend_from_slice(block.as_bytes());
    signed_bytes(committee, kind, protocol_code(committee), &body)
}

/// Returns the signed bytes of a proposal: the view, the block ID and the digest of its certificates.
#[must_use]
pub fn proposal_statement(
    committee: &Committee,
    view: View,
    block: BlockId,
    justify: &QuorumCertificate,
    entry: Option<&TimeoutCertificate>,
) -> Vec<u8> {
    let certificates = borsh::to_vec(&(justify, entry)).expect("writing to memory does not fail");
    let mut body = Vec::with_capacity(72);
    body.extend_from_slice(&view.number().to_le_bytes());
    body.extend_from_slice(block.as_bytes());
    body.extend_from_slice(Digest::of(&certificates).as_bytes());
    signed_bytes(committee, PROPOSAL_KIND, protocol_code(committee), &body)
}

/// Returns the signed bytes of an endorsement: its subject and digest.
#[must_use]
pub fn endorsement_statement(committee: &Committee, subject: &EndorsementSubject, digest: Digest) -> Vec<u8> {
    let mut body = borsh::to_vec(subject).expect("writing to memory does not fail");
    body.extend_from_slice(digest.as_bytes());
    signed_bytes(committee, ENDORSEMENT_KIND, NO_PROTOCOL, &body)
}

/// Returns the signed bytes of a view change: the view and the digest of its decided and prepared
/// certificates.
#[must_use]
pub fn view_change_statement(
    committee: &Committee,
    view: View,
    decided: &QuorumCertificate,
    prepared: Option<&PreparedBlock>,
) -> Vec<u8> {
    signed_bytes(
        committee,
        VIEW_CHANGE_KIND,
        protocol_code(committee),
        &encode_view_and_digest(view, &(decided, prepared)),
    )
}

/// Returns the signed bytes of a new-view message: the view and the digest of its view changes.
#[must_use]
pub fn new_view_statement(committee: &Committee, view: View, changes: &[ViewChange]) -> Vec<u8> {
    signed_bytes(committee, NEW_VIEW_KIND, protocol_code(committee), &encode_view_and_digest(view, &changes))
}

fn encode_view_and_digest(view: View, rest: &impl BorshSerialize) -> Vec<u8> {
    let rest = borsh::to_vec(rest).expect("writing to memory does not fail");
    [view.number().to_le_bytes().as_slice(), Digest::of(&rest).as_bytes()].concat()
}

/// Returns the signed bytes of a timeout.
#[must_use]
pub fn timeout_statement(committee: &Committee, view: View, high_qc_view: View) -> Vec<u8> {
    let mut body = Vec::with_capacity(16);
    body.extend_from_slice(&view.number().to_le_bytes());
    body.extend_from_slice(&high_qc_view.number().to_le_bytes());
    signed_bytes(committee, TIMEOUT_KIND, protocol_code(committee), &body)
}

/// Returns the signed bytes of a checkpoint vote.
#[must_use]
pub fn checkpoint_statement(committee: &Committee, checkpoint: &Checkpoint) -> Vec<u8> {
    let Checkpoint { height, view, block, state } = checkpoint;
    let mut body = Vec::with_capacity(92);
    body.extend_from_slice(&height.number().to_le_bytes());
    body.extend_from_slice(&view.number().to_le_bytes());
    body.extend_from_slice(block.as_bytes());
    body.extend_from_slice(state.root().as_bytes());
    body.extend_from_slice(&state.chunk_count().to_le_bytes());
    body.extend_from_slice(&state.size_bytes().to_le_bytes());
    signed_bytes(committee, CHECKPOINT_KIND, protocol_code(committee), &body)
}

fn protocol_code(committee: &Committee) -> u8 {
    match committee.protocol() {
        Protocol::HotStuff2 => 1,
        Protocol::ChainedHotStuff => 2,
        Protocol::Pbft => 3,
    }
}

fn signed_bytes(committee: &Committee, kind: u8, protocol: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = SIGNING_PREFIX.to_vec();
    bytes.push(kind);
    bytes.extend_from_slice(committee.cluster().as_bytes());
    bytes.extend_from_slice(&committee.epoch().number().to_le_bytes());
    bytes.push(protocol);
    bytes.extend_from_slice(&(body.len() as u64).to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}
