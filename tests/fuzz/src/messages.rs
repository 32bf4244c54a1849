//! Fuzzes the input from peer links: frames, consensus messages and endorsements, and a replica that receives
//! them.
//!
//! Invariants: every message has exactly one encoding, and a replica can recover from its own journal
//! regardless of what its peers sent.

use std::{collections::BTreeSet, sync::Arc};

use borsh::BorshSerialize;
use bytes::BytesMut;

use crate::{
    script::FuzzScript,
    seeds::{Seed, encode_borsh, seed},
    world::{CLUSTER, REPLICA_COUNT, replica_index},
};
use quorate_consensus::{
    Block, BlockId, BlockRequest, BlockResponse, CatchUpRequest, Checkpoint, CheckpointCertificate,
    CheckpointVote, ChunkRequest, ChunkResponse, Command, Config, ConsensusRecord, Core, CoreRecovery,
    HighestCertificates, Input, Message, NewView, Output, Payload, PbftMessage, Proposal, PrunedResponse,
    QuorumCertificate, SignedTimeoutView, StableCheckpoint, StateSnapshot, Suspicion, SuspicionCertificate,
    Timeout, TimeoutCertificate, ViewChange, ViewTimeouts, Vote,
    batches::BatchTracker,
    certify::{CertificationEvent, Endorsement, EndorsementCollector, EndorsementSubject, SubjectKind},
};
use quorate_consensus_io::{task, transport::LinkFrame};
use quorate_documents::plan::PLAN_TYPE;
use quorate_knowledge::evidence::VerifiedEvidence;
use quorate_types::{
    Committee, Digest, Evidence, Height, Millis, Protocol, ReplicaIndex, SecretKey, Signature, StatementKind,
    View, statement_bytes,
};

/// The maximum number of steps that are generated from one fuzz input. More steps find no additional bugs.
const MAX_STEPS: usize = 64;

/// Decodes the input as a stream of frames from a peer's connection, and as the body of a gRPC call.
pub fn fuzz_frames(bytes: &[u8]) {
    let mut arrived = BytesMut::from(bytes);
    let mut again = Vec::new();
    while let Ok(Some(frame)) = LinkFrame::decode_from_buffer(&mut arrived) {
        again.extend(frame.to_bytes());
    }
    assert_eq!(bytes.get(..again.len()), Some(again.as_slice()), "frames re-encode to the received bytes");
    crate::grpc::check_framing(bytes);
}

/// Decodes the input as the payload of one data frame, and delivers it to HotStuff and PBFT replicas.
pub fn fuzz_messages(bytes: &[u8]) {
    let decoded = borsh::from_slice::<task::PeerPayload>(bytes);
    let commands = if let Ok(task::PeerPayload::Consensus(Message::Commands(commands))) = &decoded {
        Some(commands)
    } else {
        None
    };
    assert_eq!(
        task::decode_batch(&bytes.to_vec().into()).as_ref(),
        commands,
        "the link layer decodes the same batch"
    );
    let Ok(frame) = decoded else { return };
    assert_eq!(
        borsh::to_vec(&frame).expect("writing to memory does not fail"),
        bytes,
        "a message has one encoding"
    );
    let committee = CLUSTER.committee();
    match frame {
        task::PeerPayload::Consensus(message) => {
            verify(message.clone(), committee);
            // A PBFT replica rejects suspicion messages unread unless they are enabled.
            let mut with_suspicions = new_pbft_core();
            with_suspicions.enable_suspicions();
            for mut core in [CoreRecovery::new(config(0)).finish(), new_pbft_core(), with_suspicions] {
                deliver(&mut core, Millis::ZERO, replica_index(1), message.clone(), &mut Vec::new());
            }
        }
        task::PeerPayload::Batch(message) => {
            let mut batches = BatchTracker::new(replica_index(0), 0);
            batches.record_sent(Millis::ZERO, &Message::Commands(command_batch()));
            batches.handle(Millis::ZERO, replica_index(1), message);
            batches.handle_timer(Millis::from_secs(1));
            assert_eq!(batches.next_timeout(), None, "no message waits forever for a batch");
        }
        task::PeerPayload::Endorsement(endorsement) => {
            let mut collector = EndorsementCollector::new(Arc::new(committee.clone()), replica_index(0));
            // The `fuzz_endorsements` target checks whether it is accepted.
            let _ = collector.receive(replica_index(1), endorsement);
        }
    }
}

/// Returns the batch of commands that the replica under test already has when it receives a proposal that
/// refers to that batch.
fn command_batch() -> Vec<Command> {
    (0..4).map(|number| Command::new([number], []).expect("the command is within the size limit")).collect()
}

/// Returns a proposal outline: a proposal that refers to the commands from `command_batch` instead of
/// carrying them.
pub(crate) fn proposal_outline() -> task::PeerPayload {
    let genesis = QuorumCertificate::genesis(CLUSTER.committee());
    let block = Arc::new(Block::new(View::new(1), replica_index(1), genesis, Payload::new(command_batch())));
    let whole = Message::Proposal(Proposal { block, entry: None, signature: Signature::from_bytes([0; 64]) });
    let mut leader = BatchTracker::new(replica_index(1), 0);
    leader.record_sent(Millis::ZERO, &Message::Commands(command_batch()));
    task::PeerPayload::Batch(
        leader.outline_proposal(Millis::ZERO, replica_index(0), &whole).expect("the leader has the batch"),
    )
}

fn verify(message: Message, committee: &Committee) {
    // The results are ignored. Verification only has to return without a panic.
    match message {
        Message::Proposal(proposal) => drop(proposal.verify(committee)),
        Message::Vote(vote) => drop(vote.verify(committee)),
        Message::Timeout(timeout) => drop(timeout.verify(committee)),
        Message::Certificates(HighestCertificates { high_qc, high_tc }) => {
            drop(high_qc.verify(committee));
            drop(high_tc.map(|tc| tc.verify(committee)));
        }
        Message::BlockResponse(BlockResponse { tip, .. }) => drop(tip.verify(committee)),
        Message::CheckpointVote(vote) => drop(vote.verify(committee)),
        Message::Checkpoint(stable) | Message::Gone(PrunedResponse { checkpoint: stable, .. }) => {
            drop(stable.verify(committee));
        }
        Message::Pbft(PbftMessage::ViewChange(change)) => drop(change.verify(committee)),
        Message::Pbft(_)
        | Message::Commands(_)
        | Message::BlockRequest(_)
        | Message::ChunkRequest(_)
        | Message::Chunks(_)
        | Message::Committed(_) => {}
    }
}

fn config(me: usize) -> Config {
    Config {
        committee: Arc::new(CLUSTER.committee().clone()),
        me: replica_index(me),
        key: CLUSTER.replicas[me].clone(),
        times: ViewTimeouts::default(),
        checkpoint_interval: 2,
    }
}

fn new_pbft_core() -> Core {
    let committee = Arc::new(CLUSTER.committee().clone().with_protocol(Protocol::Pbft));
    CoreRecovery::new(Config { committee, ..config(0) }).finish()
}

fn deliver(
    core: &mut Core,
    now: Millis,
    from: ReplicaIndex,
    message: Message,
    records: &mut Vec<ConsensusRecord>,
) {
    // Rejecting the message is a valid outcome.
    let _ = core.handle(now, Input::Message { from, message });
    let _ = process_outputs(core, records);
}

/// Processes the core's outputs. Returns whether the replica installed a checkpoint.
fn process_outputs(core: &mut Core, records: &mut Vec<ConsensusRecord>) -> bool {
    let mut installed = false;
    while let Some(signed) = core.poll_output() {
        match signed {
            Output::Persist(record) | Output::Append(record) => records.push(record),
            Output::Commit(committed) => {
                let (height, snapshot) = (committed.block.height(), state_snapshot(0).id());
                let installed = core.installed_height();
                let _ = core.handle(Millis::ZERO, Input::StateAt { height, snapshot, installed });
            }
            Output::Install { .. } => installed = true,
            Output::Evidence(evidence) => assert_evidence_verifies(*evidence),
            Output::Send { .. }
            | Output::Broadcast(_)
            | Output::ServeFromJournal { .. }
            | Output::ServeChunks { .. }
            | Output::Stable { .. }
            | Output::Diverged { .. } => {}
        }
    }
    installed
}

/// Asserts that evidence produced by a replica passes independent verification.
fn assert_evidence_verifies(evidence: Evidence) {
    let verified = VerifiedEvidence::verify(evidence, CLUSTER.committee());
    assert!(verified.is_ok(), "{verified:?}");
}

/// Returns a snapshot of the test application state numbered `which`. The replica under test has state
/// number 0.
fn state_snapshot(which: u8) -> StateSnapshot {
    StateSnapshot::from_bytes(&[which]).expect("the state is within the size limit")
}

/// Three Byzantine peers of the replica under test, which sign whatever the fuzz input selects.
#[derive(Debug)]
struct ByzantinePeers {
    committee: Committee,
    blocks: Vec<Arc<Block>>,
    certificates: Vec<QuorumCertificate>,
    timeouts: Vec<TimeoutCertificate>,
}

/// Fuzzes one replica's consensus core with peers that may sign anything.
pub fn fuzz_replica(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    let committee = CLUSTER.committee().clone();
    let genesis = QuorumCertificate::genesis(&committee);
    let mut peers =
        ByzantinePeers { committee, blocks: Vec::new(), certificates: vec![genesis], timeouts: Vec::new() };
    let (mut core, mut records, mut now) = (CoreRecovery::new(config(0)).finish(), Vec::new(), Millis::ZERO);
    let mut is_installed = false;
    for _ in 0..MAX_STEPS {
        if script.is_exhausted() {
            break;
        }
        match script.pick(8) {
            0 => {
                now = now.plus(Millis::new(script.read_u64().min(60_000)));
                let _ = core.handle(now, Input::Timer);
            }
            1 => {
                let _ = core.handle(now, Input::PeerConnected(replica_index(script.pick(REPLICA_COUNT))));
            }
            2 => {
                let command = Command::new(script.take(8).to_vec(), script.take(4).to_vec());
                let _ =
                    core.handle(now, Input::Submit(command.expect("the command is within the size limit")));
            }
            _ => {
                let (from, message) = peers.generate_message(&mut script, core.view());
                if let Some(message) = message {
                    let _ = core.handle(now, Input::Message { from, message });
                }
            }
        }
        is_installed |= process_outputs(&mut core, &mut records);
    }
    assert_one_vote_per_view(&records);
    if is_installed {
        // The journal now starts with a checkpoint record, which the driver writes and this target does not.
        return;
    }
    let (mut recovery, mut replayed) = (CoreRecovery::new(config(0)), Height::ZERO);
    for record in records {
        let committed = recovery.replay_record(record).expect("a replica recovers from its own journal");
        replayed = committed.map_or(replayed, |committed| committed.block.height());
    }
    assert_eq!(replayed, core.committed_height(), "the journal holds every commit");
    // Recovery applies the commit rule to the journal's highest certificate. The live replica may have
    // skipped that certificate because it already had another one.
    assert!(recovery.finish().committed_height() >= replayed, "recovery keeps every commit");
}

fn assert_one_vote_per_view(records: &[ConsensusRecord]) {
    let mut last = View::ZERO;
    for record in records {
        if let ConsensusRecord::Vote { vote, .. } = record {
            assert!(vote.view > last, "a second vote in view {}", vote.view);
            last = vote.view;
        }
    }
}

impl ByzantinePeers {
    /// Generates the next message and its sender. Some messages are corrupted.
    fn generate_message(
        &mut self,
        script: &mut FuzzScript<'_>,
        view: View,
    ) -> (ReplicaIndex, Option<Message>) {
        let from = replica_index(1 + script.pick(REPLICA_COUNT - 1));
        let message = match script.pick(16) {
            0 => return (from, borsh::from_slice(script.read_bytes()).ok()),
            1 | 2 => self.proposal(script, view),
            3 => Message::Vote(self.vote(script, from, view)),
            4 => Message::Timeout(self.timeout(script, from, view)),
            5 => {
                let (high_qc, high_tc) = (self.certificate(script), self.entry_certificate(script, view));
                Message::Certificates(HighestCertificates { high_qc, high_tc })
            }
            6 => Message::Commands(commands(script)),
            9 => {
                let checkpoint = self.checkpoint(script);
                let signature = self.sign(from, StatementKind::Checkpoint, &checkpoint);
                Message::CheckpointVote(CheckpointVote { checkpoint, voter: from, signature })
            }
            10 => Message::Checkpoint(self.stable_checkpoint(script)),
            11 => {
                let asked = if script.read_bool() {
                    CatchUpRequest::Blocks(self.block_request(script))
                } else {
                    CatchUpRequest::Chunks(self.chunk_request(script))
                };
                Message::Gone(PrunedResponse { asked, checkpoint: self.stable_checkpoint(script) })
            }
            12 => Message::ChunkRequest(self.chunk_request(script)),
            13 => {
                let (height, which) = (self.certificate(script).height, script.read_u8() % 2);
                let chunk = borsh::to_vec(&(vec![script.read_u8() % 2], Vec::<Digest>::new()));
                let chunk = borsh::from_slice(&chunk.expect("writing to memory does not fail"));
                let root = state_snapshot(which).id().root();
                Message::Chunks(ChunkResponse { height, root, first: 0, chunks: chunk.into_iter().collect() })
            }
            7 => Message::BlockRequest(self.block_request(script)),
            8 => Message::BlockResponse(BlockResponse {
                blocks: self.blocks.iter().rev().take(script.pick(8)).rev().map(Arc::clone).collect(),
                tip: self.certificate(script),
            }),
            14 => {
                let some = commands(script).into_iter().map(|command| command.digest());
                Message::Committed(some.collect())
            }
            _ => {
                let message = self.proposal(script, view);
                let mut bytes = borsh::to_vec(&message).expect("writing to memory does not fail");
                script.mutate(&mut bytes);
                return (from, borsh::from_slice(&bytes).ok());
            }
        };
        (from, Some(message))
    }

    fn block_request(&self, script: &mut FuzzScript<'_>) -> BlockRequest {
        let (target, target_height) = self.pick_block(script);
        BlockRequest { target, target_height, above: Height::new(script.read_u64()) }
    }

    fn chunk_request(&self, script: &mut FuzzScript<'_>) -> ChunkRequest {
        let (height, which) = (self.certificate(script).height, script.read_u8() % 2);
        ChunkRequest { height, root: state_snapshot(which).id().root(), first: u32::from(which) }
    }

    fn proposal(&mut self, script: &mut FuzzScript<'_>, view: View) -> Message {
        let view = nearby_view(script, view);
        let leader =
            if script.pick(4) == 0 { replica_index(script.pick(REPLICA_COUNT)) } else { self.leader(view) };
        let justify = self.certificate(script);
        let block = Arc::new(Block::new(view, leader, justify, Payload::new(commands(script))));
        self.blocks.push(Arc::clone(&block));
        // Every proposed block gets a certificate that later messages can use.
        let certificate = self.certify(script, view, block.height(), block.id());
        self.certificates.push(certificate);
        let entry = self.entry_certificate(script, view);
        let certificates =
            borsh::to_vec(&(block.justify(), &entry)).expect("writing to memory does not fail");
        let signed = (view, block.id(), Digest::of(&certificates));
        let signature = self.sign(leader, StatementKind::Proposal, &signed);
        Message::Proposal(Proposal { block, entry, signature })
    }

    fn vote(&self, script: &mut FuzzScript<'_>, voter: ReplicaIndex, view: View) -> Vote {
        let (block, height) = self.pick_block(script);
        let view = nearby_view(script, view);
        let signature = self.sign(voter, StatementKind::Vote, &(view, height, block));
        Vote { view, height, block, voter, signature }
    }

    fn timeout(&self, script: &mut FuzzScript<'_>, sender: ReplicaIndex, view: View) -> Timeout {
        let (view, high_qc) = (nearby_view(script, view), self.certificate(script));
        let signature = self.sign(sender, StatementKind::Timeout, &(view, high_qc.view));
        Timeout { view, high_qc, entry: self.timeouts.last().cloned(), sender, signature }
    }

    /// Generates a timeout certificate for the previous view, or `None`.
    fn entry_certificate(&mut self, script: &mut FuzzScript<'_>, view: View) -> Option<TimeoutCertificate> {
        if script.read_bool() {
            return None;
        }
        let (view, high_qc) = (view.previous()?, self.certificate(script));
        let part = |signer: ReplicaIndex| SignedTimeoutView {
            signer,
            high_qc_view: high_qc.view,
            signature: self.sign(signer, StatementKind::Timeout, &(view, high_qc.view)),
        };
        let timeouts = (1..REPLICA_COUNT).map(|signer| part(replica_index(signer))).collect();
        let certificate = TimeoutCertificate { view, timeouts, high_qc };
        self.timeouts.push(certificate.clone());
        Some(certificate)
    }

    fn certify(
        &self,
        script: &mut FuzzScript<'_>,
        view: View,
        height: Height,
        block: BlockId,
    ) -> QuorumCertificate {
        let signers = if script.pick(8) == 0 { 2 } else { 1 }..REPLICA_COUNT;
        let sign = |signer: usize| {
            let signer = replica_index(signer);
            (signer, self.sign(signer, StatementKind::Vote, &(view, height, block)))
        };
        QuorumCertificate { view, height, block, signatures: signers.map(sign).collect() }
    }

    fn certificate(&self, script: &mut FuzzScript<'_>) -> QuorumCertificate {
        let back = script.pick(self.certificates.len());
        let certificate = self.certificates.iter().rev().nth(back);
        certificate.cloned().unwrap_or_else(|| QuorumCertificate::genesis(&self.committee))
    }

    fn checkpoint(&self, script: &mut FuzzScript<'_>) -> Checkpoint {
        let of = self.certificate(script);
        let state = state_snapshot(script.read_u8() % 2).id();
        Checkpoint { height: of.height, view: of.view, block: of.block, state }
    }

    fn stable_checkpoint(&self, script: &mut FuzzScript<'_>) -> StableCheckpoint {
        let qc = self.certificate(script);
        let state = state_snapshot(script.read_u8() % 2).id();
        let checkpoint = Checkpoint { height: qc.height, view: qc.view, block: qc.block, state };
        let sign = |signer: usize| {
            (replica_index(signer), self.sign(replica_index(signer), StatementKind::Checkpoint, &checkpoint))
        };
        let signatures = (1..REPLICA_COUNT).map(sign).collect();
        StableCheckpoint { certificate: CheckpointCertificate { checkpoint, signatures }, qc }
    }

    fn pick_block(&self, script: &mut FuzzScript<'_>) -> (BlockId, Height) {
        let back = script.pick(self.blocks.len() + 1);
        let block = self.blocks.iter().rev().nth(back);
        block.map_or((QuorumCertificate::genesis(&self.committee).block, Height::ZERO), |block| {
            (block.id(), block.height())
        })
    }

    fn leader(&self, view: View) -> ReplicaIndex {
        self.committee
            .replicas()
            .nth(usize::try_from(view.number() % REPLICA_COUNT as u64).unwrap_or(0))
            .expect("the index is below the committee size")
    }

    fn sign(&self, signer: ReplicaIndex, kind: StatementKind, body: &impl BorshSerialize) -> Signature {
        let body = borsh::to_vec(body).expect("writing to memory does not fail");
        let key = &CLUSTER.replicas[signer.as_usize()];
        key.sign(&statement_bytes(kind, &self.committee.consensus_domain(), &body))
    }
}

fn nearby_view(script: &mut FuzzScript<'_>, view: View) -> View {
    match script.pick(8) {
        0 => View::new(script.read_u64()),
        1 => view.next(),
        2 => view.previous().unwrap_or(view),
        _ => view,
    }
}

fn commands(script: &mut FuzzScript<'_>) -> Vec<Command> {
    let count = usize::from(b"\0\0\0\x01\x01\x02\x03"[script.pick(7)]);
    let one = |_| {
        let (head, body) = (script.take(4).to_vec(), script.take(2).to_vec());
        Command::new(head, body).expect("the command is within the size limit")
    };
    (0..count).map(one).collect()
}

/// Fuzzes the endorsement collector with peers that may endorse anything.
pub fn fuzz_endorsements(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    let committee = Arc::new(CLUSTER.committee().clone());
    let mut collector = EndorsementCollector::new(Arc::clone(&committee), replica_index(0));
    let mut certified = BTreeSet::new();
    for _ in 0..4 * MAX_STEPS {
        if script.is_exhausted() {
            break;
        }
        let subject = generate_subject(&mut script);
        let body = vec![b'0' + script.read_u8() % 2];
        let signed = match script.pick(6) {
            0 => collector
                .endorse(&subject, PLAN_TYPE, body, &CLUSTER.replicas[0])
                .map_or_else(Vec::new, |(_, signed)| signed),
            1 => collector.start_collecting(&subject, PLAN_TYPE, body),
            2 => collector.mark_plans_derived_through(script.read_u64()),
            3 => {
                let decoded = borsh::from_slice::<Endorsement>(script.read_bytes());
                decoded
                    .ok()
                    .and_then(|endorsement| collector.receive(replica_index(1), endorsement).ok())
                    .unwrap_or_default()
            }
            _ => {
                let from = 1 + script.pick(REPLICA_COUNT - 1);
                let endorsement = endorsement(subject, &body, from, &CLUSTER.replicas[from]);
                collector.receive(replica_index(from), endorsement).unwrap_or_default()
            }
        };
        for signed in signed {
            match signed {
                CertificationEvent::Certified { subject, envelope } => {
                    let keys = committee.iter().map(|(_, key)| key);
                    envelope
                        .verify(PLAN_TYPE, keys, committee.size().quorum())
                        .expect("a certificate verifies");
                    certified.insert(subject);
                }
                CertificationEvent::Proven(evidence) => {
                    assert_ne!(
                        evidence.offender(),
                        replica_index(0),
                        "the local replica never contradicts itself"
                    );
                    assert_evidence_verifies(evidence);
                }
                CertificationEvent::Contradicted { by, .. } => {
                    assert_ne!(by, replica_index(0), "the local replica never contradicts itself");
                }
            }
        }
    }
    assert!(
        collector.own_recent_endorsements().iter().all(|own| own.signer == replica_index(0)),
        "only the local replica's endorsements are resent"
    );
}

fn generate_subject(script: &mut FuzzScript<'_>) -> EndorsementSubject {
    let kind = if script.read_bool() { SubjectKind::Plan } else { SubjectKind::Head };
    EndorsementSubject { kind, number: script.read_u64(), of: ["pool", "dag", ""][script.pick(3)].to_owned() }
}

/// Returns peer `from`'s endorsement of `body`.
#[must_use]
pub fn endorsement(subject: EndorsementSubject, body: &[u8], from: usize, key: &SecretKey) -> Endorsement {
    Endorsement::sign(subject, PLAN_TYPE, body, CLUSTER.committee(), (replica_index(from), key))
}

/// Returns the kinds of PBFT message that the recorded run of four honest replicas lacks, as replica 1
/// would send them.
pub(crate) fn pbft_seeds() -> Vec<Seed> {
    let committee = CLUSTER.committee().clone().with_protocol(Protocol::Pbft);
    // Replica 1 is the primary of this view.
    let (view, genesis) = (View::new(5), QuorumCertificate::genesis(&committee));
    let block = Arc::new(Block::new(view, replica_index(1), genesis.clone(), Payload::new(command_batch())));
    let peers =
        ByzantinePeers { committee, blocks: Vec::new(), certificates: Vec::new(), timeouts: Vec::new() };
    let quorum = [1, 2, 3].map(replica_index);
    let changes = Vec::from(quorum.map(|sender| {
        let body = (view, Digest::of_value(&(&genesis, None::<()>)));
        let signature = peers.sign(sender, StatementKind::ViewChange, &body);
        ViewChange { view, decided: genesis.clone(), prepared: None, sender, signature }
    }));
    let signature = peers.sign(quorum[0], StatementKind::NewView, &(view, Digest::of_value(&changes)));
    let suspicion = encode_borsh(&(b"quorate/suspicion/1\0", peers.committee.consensus_domain(), view));
    let suspicions = quorum.map(|signer| (signer, CLUSTER.replicas[signer.as_usize()].sign(&suspicion)));
    let messages = [
        ("pbft-new-view", PbftMessage::NewView(NewView { view, changes, signature })),
        ("pbft-wanted", PbftMessage::Wanted(block.id())),
        ("pbft-block", PbftMessage::Block(block)),
        ("pbft-suspicion", PbftMessage::Suspicion(Suspicion { view, signature: suspicions[0].1 })),
        (
            "pbft-suspected",
            PbftMessage::Suspected(SuspicionCertificate { view, signatures: suspicions.into() }),
        ),
    ];
    let encode = |message| encode_borsh(&task::PeerPayload::Consensus(Message::Pbft(message)));
    messages.map(|(name, message)| seed("messages", name, encode(message))).into()
}

#[cfg(test)]
mod tests {
    use super::{Input, Millis, new_pbft_core, pbft_seeds, replica_index, task};
    use quorate_consensus::InputRejection;

    #[test]
    fn the_pbft_seeds_decode_and_have_valid_signatures() {
        for (_, name, bytes) in pbft_seeds() {
            let Ok(task::PeerPayload::Consensus(message)) = borsh::from_slice(&bytes) else {
                panic!("{name} does not decode");
            };
            let mut core = new_pbft_core();
            core.enable_suspicions();
            let result = core.handle(Millis::ZERO, Input::Message { from: replica_index(1), message });
            // A new replica has not requested any block.
            let expected = if name == "pbft-block" { Err(InputRejection::Unsolicited) } else { Ok(()) };
            assert_eq!(result, expected, "{name}");
        }
    }
}
