//! Collects every statement that replicas signed, from the recorded network traffic and from the journals,
//! and checks for conflicts. A replica that signed two different statements for one slot has equivocated. Two
//! different blocks committed at one height are a conflict too.
//!
//! The rules for signing, certifying and committing are reimplemented here, independently of the replicas'
//! code. Signatures are verified, so no replica is blamed for a message that another one sent. Invariant: the
//! checker panics at the first conflict, and names the sources of both statements.

mod pbft;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use borsh::{BorshDeserialize as _, BorshSerialize};

use crate::harness::{
    cluster::REPLICAS,
    journal::{JournalAudit, proposal_digest},
};
use quorate_consensus::{
    Block, BlockId, BlockResponse, CheckpointCertificate, HighestCertificates, Message, Proposal,
    PrunedResponse, QuorumCertificate, StableCheckpoint, Timeout, TimeoutCertificate, Vote,
    certify::{Endorsement, EndorsementSubject},
};
use quorate_consensus_io::task::PeerPayload;
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{Committee, Digest, Height, Protocol, ReplicaIndex, Signature, View, WindowIndex};

/// The quorum size: more than two thirds of the replicas.
const QUORUM: usize = REPLICAS - (REPLICAS - 1) / 3;

/// The numeric codes of the statement kinds, as defined in spec/statements.md.
mod kind {
    pub(super) const PROPOSAL_KIND: u8 = 1;
    pub(super) const VOTE_KIND: u8 = 2;
    pub(super) const TIMEOUT_KIND: u8 = 3;
    pub(super) const REPORT_KIND: u8 = 4;
    pub(super) const CHECKPOINT_KIND: u8 = 6;
    pub(super) const ENDORSEMENT_KIND: u8 = 7;
}

/// The protocol code of signed statements that are not consensus messages.
const NO_PROTOCOL: u8 = 0;

/// A position, such as a view or a window, for which a replica may sign only one statement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SigningPosition {
    Vote(View),
    Proposal(View),
    Timeout(View),
    Endorsement(EndorsementSubject),
    Report(WindowIndex),
    Checkpoint(Height),
    /// A PBFT statement, identified by its kind, view and height.
    Pbft(&'static str, View, Height),
}

impl SigningPosition {
    /// Returns whether two signing positions (such as views or windows) belong to the same kind of statement.
    /// If they do, the statement at the lower position was signed first.
    fn is_in_same_sequence(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Endorsement(one), Self::Endorsement(two)) => one.kind == two.kind,
            (Self::Pbft(one, ..), Self::Pbft(two, ..)) => one == two,
            (
                Self::Vote(_)
                | Self::Proposal(_)
                | Self::Timeout(_)
                | Self::Endorsement(_)
                | Self::Report(_)
                | Self::Checkpoint(_)
                | Self::Pbft(..),
                _,
            ) => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

/// The fields of a block seen on the wire that determine whether it commits its parent.
#[derive(Clone, Copy, Debug)]
struct BlockLinks {
    view: View,
    parent: BlockId,
    justified: View,
    justified_block: BlockId,
    justified_height: Height,
}

/// All signed statements that were observed, each with its signer and where it was first seen: in network
/// traffic or in a journal.
#[derive(Debug)]
pub(crate) struct Statements {
    committee: Committee,
    by_slot: BTreeMap<(ReplicaIndex, SigningPosition), (Digest, String)>,
    /// The number of messages of each kind that were seen on the wire.
    pub(crate) received: BTreeMap<&'static str, usize>,
    blocks: BTreeMap<BlockId, BlockLinks>,
    /// The certified block of each view, with its height.
    certified: BTreeMap<View, (BlockId, Height)>,
    /// The digests of the certificates that were already checked.
    certificates: BTreeSet<Digest>,
    /// The block of each height, and where it was first seen to be committed.
    committed: BTreeMap<Height, (BlockId, String)>,
    /// Where the statement that is being checked was seen: in network traffic or in a journal.
    source: String,
}

impl Statements {
    pub(crate) const fn new(committee: Committee) -> Self {
        Self {
            committee,
            by_slot: BTreeMap::new(),
            received: BTreeMap::new(),
            blocks: BTreeMap::new(),
            certified: BTreeMap::new(),
            certificates: BTreeSet::new(),
            committed: BTreeMap::new(),
            source: String::new(),
        }
    }

    /// Returns the number of distinct statements.
    pub(crate) fn count(&self) -> usize {
        self.by_slot.len()
    }

    /// Returns the number of heights that were seen to be committed.
    pub(crate) fn committed_height_count(&self) -> usize {
        self.committed.len()
    }

    /// Returns the protocol's numeric code, as defined in spec/statements.md.
    const fn protocol(&self) -> u8 {
        match self.committee.protocol() {
            Protocol::HotStuff2 => 1,
            Protocol::ChainedHotStuff => 2,
            Protocol::Pbft => 3,
        }
    }

    fn record_statement(&mut self, who: ReplicaIndex, slot: SigningPosition, what: Digest) {
        let source = &self.source;
        let key = (who, slot);
        if let Some((earlier, seen)) = self.by_slot.get(&key) {
            assert_eq!(*earlier, what, "{key:?}: {seen} and {source} say different things");
        } else {
            self.by_slot.insert(key, (what, source.clone()));
        }
    }

    fn record_commit(&mut self, height: Height, block: BlockId) {
        let source = &self.source;
        let (earlier, seen) = self.committed.entry(height).or_insert_with(|| (block, source.clone()));
        assert_eq!(*earlier, block, "{seen} and {source} have different blocks committed at height {height}");
    }

    /// Asserts that `who` signed this statement. The signed bytes are the product name and version, kind,
    /// cluster, epoch, protocol, length and body.
    fn assert_signed(
        &self,
        who: ReplicaIndex,
        (kind, protocol): (u8, u8),
        body: &impl BorshSerialize,
        signature: &Signature,
    ) {
        let body = borsh::to_vec(body).expect("writing to memory does not fail");
        let domain = (self.committee.cluster(), self.committee.epoch(), protocol);
        let domain = borsh::to_vec(&domain).expect("writing to memory does not fail");
        let length = (body.len() as u64).to_le_bytes();
        let bytes = [b"quorate/1\0".as_slice(), &[kind], &domain, &length, &body].concat();
        let key = self.committee.key(who).expect("the signer is a committee member");
        let verified = key.verify(&bytes, signature);
        assert!(verified.is_ok(), "{}: a statement of kind {kind} that {who} did not sign", self.source);
    }

    /// Checks the network frames that are recorded in `file`.
    pub(crate) fn check_recording(&mut self, file: &Path) {
        self.check_recorded_frames(&fs::read(file).expect("the listener wrote it"));
    }

    /// Checks a byte stream of consecutive pairs of sender and frame.
    pub(crate) fn check_recorded_frames(&mut self, bytes: &[u8]) {
        self.source = "the wire".to_owned();
        let mut rest = bytes;
        while !rest.is_empty() {
            let (from, frame): (ReplicaIndex, Vec<u8>) =
                <_>::deserialize(&mut rest).expect("the listener exited cleanly");
            let frame: PeerPayload = borsh::from_slice(&frame).expect("replicas send nothing malformed");
            self.check_frame(from, frame);
        }
        self.derive_commits();
    }

    /// Records the commits that follow from the quorum certificates in the recorded network traffic.
    /// HotStuff-2 commits a block once it and a child are certified in consecutive views. Chained HotStuff
    /// needs a grandchild too.
    fn derive_commits(&mut self) {
        let follows_its_parent = |block: &&BlockLinks| {
            let is_next = block.justified.number() + 1 == block.view.number();
            is_next && block.parent == block.justified_block && block.justified > View::ZERO
        };
        let mut committed = Vec::new();
        for (view, (block, _)) in &self.certified {
            let Some(newest) = self.blocks.get(block) else { continue };
            assert_eq!(newest.view, *view, "a certificate's view differs from its block's view");
            let mut child = Some(newest).filter(follows_its_parent);
            if self.committee.protocol() == Protocol::ChainedHotStuff {
                child = child.and_then(|it| self.blocks.get(&it.parent)).filter(follows_its_parent);
            }
            committed.extend(child.map(|child| (child.justified_height, child.parent)));
        }
        committed.into_iter().for_each(|(height, block)| self.record_commit(height, block));
    }

    fn check_frame(&mut self, from: ReplicaIndex, frame: PeerPayload) {
        let kind = match frame {
            PeerPayload::Batch(_) => panic!("the listener records complete proposals, never batches"),
            PeerPayload::Endorsement(endorsement) => {
                self.check_endorsement(from, endorsement);
                "endorsement"
            }
            PeerPayload::Consensus(Message::Proposal(proposal)) => {
                self.check_proposal(proposal);
                "proposal"
            }
            PeerPayload::Consensus(Message::Vote(vote)) => {
                let Vote { view, height, block, voter, signature } = vote;
                self.assert_signed(
                    voter,
                    (kind::VOTE_KIND, self.protocol()),
                    &(view, height, block),
                    &signature,
                );
                self.record_statement(voter, SigningPosition::Vote(view), block);
                "vote"
            }
            PeerPayload::Consensus(Message::Timeout(timeout)) => {
                let Timeout { view, high_qc, entry, sender, signature } = timeout;
                self.check_timeout(sender, view, high_qc.view, &signature);
                self.check_quorum_certificate(high_qc);
                self.check_timeout_certificate(entry);
                "timeout"
            }
            PeerPayload::Consensus(Message::Certificates(HighestCertificates { high_qc, high_tc })) => {
                self.check_quorum_certificate(high_qc);
                self.check_timeout_certificate(high_tc);
                "certificates"
            }
            PeerPayload::Consensus(Message::Commands(commands)) => {
                commands.iter().for_each(|command| self.check_report_command(command.head()));
                "commands"
            }
            PeerPayload::Consensus(Message::CheckpointVote(vote)) => {
                self.check_checkpoint(vote.voter, &vote.checkpoint, vote.checkpoint.height, &vote.signature);
                "checkpoint vote"
            }
            PeerPayload::Consensus(
                Message::Checkpoint(stable) | Message::Gone(PrunedResponse { checkpoint: stable, asked: _ }),
            ) => {
                let StableCheckpoint { certificate, qc } = stable;
                let CheckpointCertificate { checkpoint, signatures } = certificate;
                self.record_commit(checkpoint.height, checkpoint.block);
                for (voter, signature) in signatures {
                    self.check_checkpoint(voter, &checkpoint, checkpoint.height, &signature);
                }
                self.check_quorum_certificate(qc);
                "checkpoint"
            }
            PeerPayload::Consensus(Message::Pbft(message)) => self.check_pbft_message(from, message),
            PeerPayload::Consensus(Message::BlockRequest(_)) => "block request",
            PeerPayload::Consensus(Message::ChunkRequest(_)) => "chunk request",
            PeerPayload::Consensus(Message::Chunks(_)) => "chunks",
            PeerPayload::Consensus(Message::Committed(_)) => "committed commands",
            PeerPayload::Consensus(Message::BlockResponse(BlockResponse { blocks, tip })) => {
                blocks.iter().for_each(|block| self.check_block(block));
                self.check_quorum_certificate(tip);
                "block response"
            }
        };
        *self.received.entry(kind).or_default() += 1;
    }

    fn check_endorsement(&mut self, from: ReplicaIndex, endorsement: Endorsement) {
        // Only the pledge is verified. The other signature covers a document that is not available here.
        let Endorsement { subject, digest, signer, signature: _, pledge } = endorsement;
        assert_eq!(signer, from, "an endorsement's signer is not its sender");
        self.assert_signed(signer, (kind::ENDORSEMENT_KIND, NO_PROTOCOL), &(&subject, digest), &pledge);
        self.record_statement(signer, SigningPosition::Endorsement(subject), digest);
    }

    fn check_proposal(&mut self, proposal: Proposal) {
        let output = proposal_digest(&proposal);
        let Proposal { block, entry, signature } = proposal;
        let certificates = Digest::of_value(&(block.justify(), &entry));
        let body = (block.view(), block.id(), certificates);
        self.assert_signed(block.proposer(), (kind::PROPOSAL_KIND, self.protocol()), &body, &signature);
        self.record_statement(block.proposer(), SigningPosition::Proposal(block.view()), output);
        self.check_block(&block);
        self.check_timeout_certificate(entry);
    }

    fn check_timeout(&mut self, who: ReplicaIndex, view: View, high_qc: View, signature: &Signature) {
        self.assert_signed(who, (kind::TIMEOUT_KIND, self.protocol()), &(view, high_qc), signature);
        self.record_statement(who, SigningPosition::Timeout(view), view_digest(high_qc));
    }

    fn check_checkpoint(
        &mut self,
        who: ReplicaIndex,
        checkpoint: &impl BorshSerialize,
        height: Height,
        signature: &Signature,
    ) {
        self.assert_signed(who, (kind::CHECKPOINT_KIND, self.protocol()), checkpoint, signature);
        self.record_statement(who, SigningPosition::Checkpoint(height), Digest::of_value(checkpoint));
    }

    fn check_block(&mut self, block: &Block) {
        let justify = block.justify();
        let seen = BlockLinks {
            view: block.view(),
            parent: block.parent(),
            justified: justify.view,
            justified_block: justify.block,
            justified_height: justify.height,
        };
        self.blocks.insert(block.id(), seen);
        // A PBFT block only links to its parent.
        if self.committee.protocol() != Protocol::Pbft {
            self.check_quorum_certificate(justify.clone());
        }
        for command in block.payload().commands() {
            self.check_report_command(command.head());
        }
    }

    /// Checks that a certificate has a quorum of distinct voters, and records their votes. Each certificate
    /// is checked only once.
    fn check_quorum_certificate(&mut self, certificate: QuorumCertificate) {
        if self.committee.protocol() == Protocol::Pbft {
            return self.check_pbft_certificate("commit", certificate);
        }
        if certificate.view == View::ZERO || !self.certificates.insert(Digest::of_value(&certificate)) {
            return;
        }
        let QuorumCertificate { view, height, block, signatures } = certificate;
        let signers: BTreeSet<ReplicaIndex> = signatures.iter().map(|(signer, _)| *signer).collect();
        assert!(signers.len() >= QUORUM, "a certificate of {} in view {view}", signers.len());
        for (voter, signature) in signatures {
            self.assert_signed(voter, (kind::VOTE_KIND, self.protocol()), &(view, height, block), &signature);
            self.record_statement(voter, SigningPosition::Vote(view), block);
        }
        let earlier = self.certified.insert(view, (block, height));
        assert!(
            earlier.is_none_or(|earlier| earlier == (block, height)),
            "two certified blocks in view {view}"
        );
    }

    fn check_timeout_certificate(&mut self, certificate: Option<TimeoutCertificate>) {
        let Some(certificate) = certificate else { return };
        if !self.certificates.insert(Digest::of_value(&certificate)) {
            return;
        }
        let TimeoutCertificate { view, timeouts, high_qc } = certificate;
        let signers: BTreeSet<ReplicaIndex> = timeouts.iter().map(|part| part.signer).collect();
        assert!(signers.len() >= QUORUM, "a timeout certificate of {} in view {view}", signers.len());
        let highest = timeouts.iter().map(|part| part.high_qc_view).max();
        assert_eq!(
            highest,
            Some(high_qc.view),
            "a timeout certificate carries the highest quorum certificate of its signers"
        );
        for part in timeouts {
            self.check_timeout(part.signer, view, part.high_qc_view, &part.signature);
        }
        self.check_quorum_certificate(high_qc);
    }

    fn check_report_command(&mut self, head: &[u8]) {
        let Some(report) = ControlCommand::decode_report_header(head) else { return };
        let header = &report.header;
        self.assert_signed(header.replica, (kind::REPORT_KIND, NO_PROTOCOL), header, &report.signature);
        *self.received.entry("report").or_default() += 1;
        // The signature covers the command's whole head, including the timestamp.
        self.record_statement(header.replica, SigningPosition::Report(header.window), Digest::of(head));
    }

    /// Checks the statements in a replica's journal. Every statement of that replica on the wire must be in
    /// the journal too, unless it is older than all journal entries of its kind.
    pub(crate) fn check_journal(&mut self, who: ReplicaIndex, journal: &JournalAudit) {
        self.source = format!("the journal of {who}");
        let mut own: BTreeMap<SigningPosition, Digest> = BTreeMap::new();
        own.extend(journal.votes.iter().map(|(view, block)| (SigningPosition::Vote(*view), *block)));
        own.extend(
            journal.proposals.iter().map(|(view, output)| (SigningPosition::Proposal(*view), *output)),
        );
        own.extend(
            journal.timeouts.iter().map(|(view, high)| (SigningPosition::Timeout(*view), view_digest(*high))),
        );
        own.extend(
            journal.reports.iter().map(|(window, head)| (SigningPosition::Report(*window), Digest::of(head))),
        );
        own.extend(
            journal
                .endorsed
                .iter()
                .map(|(subject, digest)| (SigningPosition::Endorsement(subject.clone()), *digest)),
        );
        own.extend(
            journal
                .checkpoints
                .iter()
                .map(|(height, output)| (SigningPosition::Checkpoint(*height), *output)),
        );
        own.extend(
            journal
                .pbft
                .iter()
                .map(|((kind, view, height), output)| (SigningPosition::Pbft(kind, *view, *height), *output)),
        );
        let mut oldest: Vec<&SigningPosition> = Vec::new();
        for slot in own.keys() {
            if !oldest.iter().any(|other| other.is_in_same_sequence(slot)) {
                oldest.push(slot);
            }
        }
        for (_, slot) in self.by_slot.keys().filter(|(signer, _)| *signer == who) {
            let oldest = oldest.iter().find(|other| other.is_in_same_sequence(slot));
            let is_forgotten = oldest.is_none_or(|oldest| slot < *oldest);
            assert!(
                is_forgotten || own.contains_key(slot),
                "{who} signed {slot:?}, which its journal does not hold"
            );
        }
        for (slot, digest) in own {
            self.record_statement(who, slot, digest);
        }
        for (height, block) in &journal.committed {
            self.record_commit(*height, *block);
        }
    }
}

fn view_digest(view: View) -> Digest {
    Digest::of(&view.number().to_le_bytes())
}
