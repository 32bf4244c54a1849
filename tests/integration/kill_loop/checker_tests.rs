//! Tests the kill loop's equivocation checker with synthetic statements. It must report every conflict and
//! never accuse an honest replica.
//!
//! The statements are made up, but keys, signatures and encodings come from the production code. Invariant:
//! each case differs from honest behaviour in exactly one way.

use std::{panic, sync::Arc};

use borsh::BorshSerialize;

use super::statements::Statements;
use crate::harness::journal::JournalAudit;
use quorate_consensus::{
    Block, Checkpoint, CheckpointVote, Message, Payload, PbftMessage, Proposal, QuorumCertificate,
    SignedTimeoutView, StateSnapshot, Timeout, TimeoutCertificate, Vote,
    certify::{Endorsement, EndorsementSubject, SubjectKind},
};
use quorate_consensus_io::task::PeerPayload;
use quorate_documents::observation::{MissedSamples, ReportHeader, WindowSummary};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{
    Committee, Digest, Epoch, Protocol, ReplicaIndex, SecretKey, Signature, StatementKind, UnixMillis, View,
    WindowIndex, statement_bytes,
};

const HOTSTUFF2_CODE: u8 = 1;
const NO_PROTOCOL: u8 = 0;

/// The input of one test case: frames with their senders, followed by journals with their replicas.
#[derive(Default)]
struct CheckerInput {
    frames: Vec<(u16, PeerPayload)>,
    journals: Vec<(u16, JournalAudit)>,
}

impl CheckerInput {
    fn from_messages(messages: impl IntoIterator<Item = Message>) -> Self {
        let frames = messages.into_iter().map(|message| (0, PeerPayload::Consensus(message))).collect();
        Self { frames, journals: Vec::new() }
    }

    fn from_journals(journals: impl IntoIterator<Item = (u16, JournalAudit)>) -> Self {
        Self { frames: Vec::new(), journals: journals.into_iter().collect() }
    }

    fn with_journal(mut self, of: u16, journal: JournalAudit) -> Self {
        self.journals.push((of, journal));
        self
    }
}

fn key(index: u16) -> SecretKey {
    SecretKey::from_seed(&[u8::try_from(index).expect("the value is within the limit") + 1; 32])
}

fn committee() -> Committee {
    let keys = (0..4).map(|index| key(index).public()).collect();
    Committee::new(Digest::of(b"judged"), Epoch::new(1), keys).expect("four distinct keys")
}

fn sign(index: u16, kind: StatementKind, protocol: u8, body: &impl BorshSerialize) -> Signature {
    let body = borsh::to_vec(body).expect("writing to memory does not fail");
    key(index).sign(&statement_bytes(kind, &committee().domain(protocol), &body))
}

/// Builds a block on top of `justify`, which certifies the first block or genesis. `mark` distinguishes
/// blocks of the same view.
fn block(view: u64, justify: QuorumCertificate, mark: u8) -> Arc<Block> {
    let command =
        quorate_consensus::Command::new(vec![mark], Vec::new()).expect("the value is within the limit");
    let payload = Payload::new(vec![command]);
    Arc::new(Block::new(View::new(view), ReplicaIndex::new(1), justify, payload))
}

fn first_block(mark: u8) -> Arc<Block> {
    block(1, QuorumCertificate::genesis(&committee()), mark)
}

fn vote(voter: u16, block: &Block) -> Vote {
    let body = (block.view(), block.height(), block.id());
    let signature = sign(voter, StatementKind::Vote, HOTSTUFF2_CODE, &body);
    let voter = ReplicaIndex::new(voter);
    Vote { view: block.view(), height: block.height(), block: block.id(), voter, signature }
}

fn certificate(voters: &[u16], block: &Block) -> QuorumCertificate {
    let votes = voters.iter().map(|voter| vote(*voter, block));
    let signatures = votes.map(|vote| (vote.voter, vote.signature)).collect();
    QuorumCertificate { view: block.view(), height: block.height(), block: block.id(), signatures }
}

fn proposal(block: Arc<Block>) -> Message {
    let entry = None;
    let certificates = Digest::of_value(&(block.justify(), &entry));
    let body = (block.view(), block.id(), certificates);
    let signature = sign(1, StatementKind::Proposal, HOTSTUFF2_CODE, &body);
    Message::Proposal(Proposal { block, entry, signature })
}

fn build_timeout(sender: u16, high_qc: QuorumCertificate, entry: Option<TimeoutCertificate>) -> Message {
    let view = View::new(5);
    let signature = sign(sender, StatementKind::Timeout, HOTSTUFF2_CODE, &(view, high_qc.view));
    Message::Timeout(Timeout { view, high_qc, entry, sender: ReplicaIndex::new(sender), signature })
}

fn timeout(sender: u16, high_qc: QuorumCertificate) -> Message {
    build_timeout(sender, high_qc, None)
}

/// Builds a timeout message that carries a timeout certificate for the previous view, signed by `signers`.
fn timeout_with_certificate(signers: &[u16]) -> Message {
    let genesis = QuorumCertificate::genesis(&committee());
    let view = View::new(4);
    let parts = signers.iter().map(|signer| SignedTimeoutView {
        signer: ReplicaIndex::new(*signer),
        high_qc_view: genesis.view,
        signature: sign(*signer, StatementKind::Timeout, HOTSTUFF2_CODE, &(view, genesis.view)),
    });
    let entry = TimeoutCertificate { view, timeouts: parts.collect(), high_qc: genesis.clone() };
    build_timeout(0, genesis, Some(entry))
}

fn report_message(signed_at: u64) -> Message {
    let summary = WindowSummary::default();
    let header = ReportHeader {
        replica: ReplicaIndex::new(2),
        window: WindowIndex::new(7),
        selection: None,
        missed: MissedSamples::Nothing,
        signed_at: UnixMillis::new(signed_at),
        body: Digest::of_value(&summary),
    };
    let report = header.sign(&committee().domain(NO_PROTOCOL), &key(2));
    let command = ControlCommand::Report { report, summary: summary.into() }.encode();
    let command =
        quorate_consensus::Command::new(command.head, command.body).expect("the value is within the limit");
    Message::Commands(vec![command])
}

fn example_plan_subject() -> EndorsementSubject {
    EndorsementSubject { kind: SubjectKind::Plan, number: 3, of: "airflow/extract_pool".to_owned() }
}

fn endorsement(digest: &[u8]) -> PeerPayload {
    let digest = Digest::of(digest);
    let pledge = sign(2, StatementKind::Endorsement, NO_PROTOCOL, &(example_plan_subject(), digest));
    let signature = key(2).sign(b"the document");
    let signer = ReplicaIndex::new(2);
    PeerPayload::Endorsement(Endorsement {
        subject: example_plan_subject(),
        digest,
        signer,
        signature,
        pledge,
    })
}

fn checkpoint(state: &[u8]) -> Message {
    let block = first_block(0);
    let state = StateSnapshot::from_bytes(state).expect("the value is within the limit").id();
    let checkpoint = Checkpoint { height: block.height(), view: block.view(), block: block.id(), state };
    let signature = sign(0, StatementKind::Checkpoint, HOTSTUFF2_CODE, &checkpoint);
    Message::CheckpointVote(CheckpointVote { checkpoint, voter: ReplicaIndex::new(0), signature })
}

/// Returns proposals that carry the certificates of the first block and of its child, which together commit
/// the first block.
fn committing_proposals(mark: u8) -> Vec<Message> {
    let parent = first_block(mark);
    let child = block(2, certificate(&[0, 1, 2], &parent), mark);
    let grandchild = block(3, certificate(&[0, 1, 2], &child), mark);
    [parent, child, grandchild].map(proposal).into()
}

fn journal_with_votes(blocks: &[&Block]) -> JournalAudit {
    let mut rules = JournalAudit::default();
    rules.votes = blocks.iter().map(|block| (block.view(), block.id())).collect();
    rules
}

fn journal_with_commit(block: &Block) -> JournalAudit {
    let mut rules = JournalAudit::default();
    rules.committed = [(block.height(), block.id())].into();
    rules
}

/// Runs the equivocation checker under HotStuff-2. Returns its message for the first conflict, or `None` if
/// there is no conflict.
fn first_conflict(shown: &CheckerInput) -> Option<String> {
    first_conflict_under(Protocol::HotStuff2, shown)
}

fn first_conflict_under(protocol: Protocol, shown: &CheckerInput) -> Option<String> {
    let mut wire = Vec::new();
    for (from, frame) in &shown.frames {
        let frame = borsh::to_vec(frame).expect("writing to memory does not fail");
        (ReplicaIndex::new(*from), frame).serialize(&mut wire).expect("writing to memory does not fail");
    }
    let judge = || {
        let mut statements = Statements::new(committee().with_protocol(protocol));
        statements.check_recorded_frames(&wire);
        for (of, journal) in &shown.journals {
            statements.check_journal(ReplicaIndex::new(*of), journal);
        }
    };
    let output = panic::catch_unwind(panic::AssertUnwindSafe(judge)).err()?;
    Some(output.downcast_ref::<String>().expect("the panic has a formatted message").clone())
}

#[test]
fn the_equivocation_checker_accuses_no_honest_replica() {
    let (one, other) = (first_block(0), first_block(1));
    let votes = [0, 1, 2].map(|voter| Message::Vote(vote(voter, &one)));
    let later = block(2, certificate(&[0, 1, 2], &one), 0);
    let cases = [
        ("nothing", CheckerInput::default()),
        ("a vote that is sent again", CheckerInput::from_messages([votes[0].clone(), votes[0].clone()])),
        (
            "votes and their certificate",
            CheckerInput::from_messages(votes.into_iter().chain([proposal(Arc::clone(&later))])),
        ),
        (
            "two members vote differently",
            CheckerInput::from_messages([Message::Vote(vote(0, &one)), Message::Vote(vote(1, &other))]),
        ),
        (
            "two certificates of one block",
            CheckerInput::from_messages([
                timeout(0, certificate(&[0, 1, 2], &one)),
                timeout(1, certificate(&[1, 2, 3], &one)),
            ]),
        ),
        (
            "a report and an endorsement twice",
            CheckerInput {
                frames: vec![
                    (2, PeerPayload::Consensus(report_message(1))),
                    (2, PeerPayload::Consensus(report_message(1))),
                    (2, endorsement(b"plan")),
                    (2, endorsement(b"plan")),
                ],
                journals: Vec::new(),
            },
        ),
        (
            "the journal contains the vote seen on the wire",
            CheckerInput::from_messages([Message::Vote(vote(0, &one))])
                .with_journal(0, journal_with_votes(&[&one, &later])),
        ),
        (
            "the vote seen on the wire is older than the journal",
            CheckerInput::from_messages([Message::Vote(vote(0, &one))])
                .with_journal(0, journal_with_votes(&[&later])),
        ),
        (
            "commits by certificates and in journals agree",
            CheckerInput::from_messages(committing_proposals(0)).with_journal(3, journal_with_commit(&one)),
        ),
        (
            "a timeout certificate of a quorum",
            CheckerInput::from_messages([timeout_with_certificate(&[0, 1, 2])]),
        ),
    ];
    for (name, shown) in cases {
        assert_eq!(first_conflict(&shown), None, "{name}");
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table of cases, each a few lines")]
fn the_equivocation_checker_reports_every_conflict() {
    let (one, other) = (first_block(0), first_block(1));
    let later = block(2, certificate(&[0, 1, 2], &one), 0);
    let another_key = Vote { signature: vote(1, &one).signature, ..vote(0, &one) };
    let differ = "say different things";
    let cases = [
        (
            "two votes in a view",
            differ,
            CheckerInput::from_messages([Message::Vote(vote(0, &one)), Message::Vote(vote(0, &other))]),
        ),
        (
            "a vote and another one in a certificate",
            differ,
            CheckerInput::from_messages([
                Message::Vote(vote(0, &other)),
                timeout(1, certificate(&[0, 1, 2], &one)),
            ]),
        ),
        (
            "two proposals in a view",
            differ,
            CheckerInput::from_messages([proposal(Arc::clone(&one)), proposal(Arc::clone(&other))]),
        ),
        (
            "two timeouts in a view",
            differ,
            CheckerInput::from_messages([
                timeout(0, QuorumCertificate::genesis(&committee())),
                timeout(0, certificate(&[0, 1, 2], &one)),
            ]),
        ),
        (
            "two reports on a window",
            differ,
            CheckerInput::from_messages([report_message(1), report_message(2)]),
        ),
        (
            "two endorsements of a subject",
            differ,
            CheckerInput {
                frames: vec![(2, endorsement(b"plan")), (2, endorsement(b"another"))],
                journals: Vec::new(),
            },
        ),
        (
            "two checkpoints at a height",
            differ,
            CheckerInput::from_messages([checkpoint(b"state"), checkpoint(b"another")]),
        ),
        (
            "another vote in the journal",
            differ,
            CheckerInput::from_messages([Message::Vote(vote(0, &one))])
                .with_journal(0, journal_with_votes(&[&other])),
        ),
        (
            "a vote that the journal does not hold",
            "which its journal does not hold",
            CheckerInput::from_messages([Message::Vote(vote(0, &later))])
                .with_journal(0, journal_with_votes(&[&one])),
        ),
        (
            "a vote that its member did not sign",
            "did not sign",
            CheckerInput::from_messages([Message::Vote(another_key)]),
        ),
        (
            "a certificate of less than a quorum",
            "a certificate of 2",
            CheckerInput::from_messages([timeout(0, certificate(&[0, 1], &one))]),
        ),
        (
            "a certificate of one member twice",
            "a certificate of 2",
            CheckerInput::from_messages([timeout(0, certificate(&[0, 1, 1], &one))]),
        ),
        (
            "a timeout certificate of less than a quorum",
            "a timeout certificate of 2",
            CheckerInput::from_messages([timeout_with_certificate(&[0, 1])]),
        ),
        (
            "two blocks committed at a height",
            "have different blocks committed",
            CheckerInput::from_journals([(0, journal_with_commit(&one)), (1, journal_with_commit(&other))]),
        ),
        (
            "another block than the certificates commit",
            "have different blocks committed",
            CheckerInput::from_messages(committing_proposals(0)).with_journal(3, journal_with_commit(&other)),
        ),
    ];
    for (name, expected, shown) in cases {
        let output = first_conflict(&shown).unwrap_or_default();
        assert!(output.contains(expected), "{name}: {output:?}");
    }
}

#[test]
fn the_equivocation_checker_reports_conflicts_in_pbft() {
    const PBFT_CODE: u8 = 3;
    let (one, other) = (first_block(0), first_block(1));
    let signed = |kind, voter, view: u64, block: &Block| {
        let view = View::new(view);
        let signature = sign(voter, kind, PBFT_CODE, &(view, block.height(), block.id()));
        Vote { view, signature, ..vote(voter, block) }
    };
    let prepare = |view, block| PbftMessage::Prepare(signed(StatementKind::Prepare, 0, view, block));
    let decided = |voters: &[u16], view, block: &Block| {
        let votes = voters.iter().map(|voter| signed(StatementKind::Commit, *voter, view, block));
        let signatures = votes.map(|vote| (vote.voter, vote.signature)).collect();
        let view = View::new(view);
        let decided = QuorumCertificate { view, height: block.height(), block: block.id(), signatures };
        PbftMessage::Status(quorate_consensus::PbftStatus { view, decided })
    };
    let commit = PbftMessage::Commit(signed(StatementKind::Commit, 0, 1, &other));
    let cases = [
        (None, [prepare(1, &one), prepare(2, &other)]),
        (Some("say different things"), [prepare(1, &one), prepare(1, &other)]),
        (Some("say different things"), [commit, decided(&[0, 1, 2], 1, &one)]),
        (Some("different blocks committed"), [decided(&[0, 1, 2], 1, &one), decided(&[1, 2, 3], 2, &other)]),
        (Some("a certificate of 2"), [prepare(1, &one), decided(&[0, 1], 1, &one)]),
        (Some("did not sign"), [prepare(1, &one), PbftMessage::Prepare(vote(0, &one))]),
    ];
    for (expected, messages) in cases {
        let output =
            first_conflict_under(Protocol::Pbft, &CheckerInput::from_messages(messages.map(Message::Pbft)));
        assert_eq!(output.is_some(), expected.is_some(), "{output:?}");
        assert!(
            output.as_ref().zip(expected).is_none_or(|(output, expected)| output.contains(expected)),
            "{output:?}"
        );
    }
}
