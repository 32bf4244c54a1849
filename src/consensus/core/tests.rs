//! Step-by-step tests of the core's rules. The replicas run in one process, and the test delivers their
//! messages.

mod checkpoints;
mod epochs;
mod evidence;
mod faulty;
mod fetching;
mod highest_numbers;
mod pbft;
mod restarts;
mod transfer;

use std::{collections::VecDeque, sync::Arc};

use super::{Config, Core, CoreRecovery, Input, InputRejection, Output};
use crate::{
    Block, BlockRequest, BlockResponse, CatchUpRequest, ChunkRequest, ChunkResponse, Command, CommittedBlock,
    ConsensusRecord, HighestCertificates, Message, Proposal, ProvenChunk, PrunedResponse, QuorumCertificate,
    SignedTimeoutView, StableCheckpoint, StateSnapshot, Timeout, TimeoutCertificate, ViewTimeouts, Vote,
    limits::{MAX_BLOCK_BYTES, MAX_GOSSIP_BYTES, MIN_BLOCK_SIZE_LIMIT},
    message::certificates_bytes,
    voting::certificate::{bytes_to_sign, proposal_statement, timeout_statement, vote_statement},
};
use quorate_types::{
    Committee, Digest, Epoch, Evidence, Height, InclusionProof, Millis, Protocol, ReplicaIndex, SecretKey,
    StatementKind, View, leaf_hash,
};

fn key(index: u16) -> SecretKey {
    SecretKey::from_seed(&[u8::try_from(index + 1).expect("the committee is small"); 32])
}

fn committee(replicas: u16) -> Arc<Committee> {
    committee_with_protocol(Protocol::HotStuff2, replicas)
}

fn committee_with_protocol(protocol: Protocol, replicas: u16) -> Arc<Committee> {
    let members = (0..replicas).map(|index| key(index).public()).collect();
    let committee =
        Committee::new(Digest::of(b"test"), Epoch::new(1), members).expect("the keys are distinct");
    Arc::new(committee.with_protocol(protocol))
}

fn config(replicas: u16, index: u16) -> Config {
    config_with_protocol(Protocol::HotStuff2, replicas, index)
}

fn config_with_protocol(protocol: Protocol, replicas: u16, index: u16) -> Config {
    Config {
        committee: committee_with_protocol(protocol, replicas),
        me: ReplicaIndex::new(index),
        key: key(index),
        times: ViewTimeouts::default(),
        checkpoint_interval: 2,
    }
}

/// Returns the bytes that the leader signs to propose `block` without a timeout certificate.
fn proposal_bytes(committee: &Committee, block: &Block) -> Vec<u8> {
    let certificates = Digest::of(&certificates_bytes(block.justify(), None));
    proposal_statement(committee, block.view(), block.id(), certificates)
}

fn command(text: &str) -> Command {
    Command::new(text.as_bytes().to_vec(), Vec::new()).expect("the size is within the limit")
}

/// An in-memory cluster that delivers messages instantly and in order, except to or from disconnected
/// replicas.
struct InMemoryCoreCluster {
    protocol: Protocol,
    now: Millis,
    cores: Vec<Core>,
    journals: Vec<Vec<ConsensusRecord>>,
    /// The evidence emitted so far, with the index of the replica that emitted it.
    evidence: Vec<(u16, Evidence)>,
    commits: Vec<Vec<Digest>>,
    committed: Vec<Vec<CommittedBlock>>,
    stable: Vec<Vec<StableCheckpoint>>,
    diverged: Vec<Vec<StableCheckpoint>>,
    installed: Vec<Vec<Height>>,
    /// For each replica, the checkpoint heights at which its application was asked to reload.
    reloads: Vec<Vec<Height>>,
    /// The snapshot from which all replicas serve chunks.
    served_snapshot: Option<StateSnapshot>,
    disconnected: Vec<u16>,
    in_flight: VecDeque<(ReplicaIndex, ReplicaIndex, Message)>,
}

impl InMemoryCoreCluster {
    fn new(replicas: u16) -> Self {
        Self::with_protocol(Protocol::HotStuff2, replicas)
    }

    fn with_protocol(protocol: Protocol, replicas: u16) -> Self {
        let config = |index| config_with_protocol(protocol, replicas, index);
        let cores = (0..replicas).map(|index| CoreRecovery::new(config(index)).finish()).collect();
        Self { protocol, ..Self::from_cores(cores) }
    }

    fn from_cores(cores: Vec<Core>) -> Self {
        let replicas = cores.len();
        Self {
            protocol: Protocol::HotStuff2,
            now: Millis::ZERO,
            cores,
            journals: vec![Vec::new(); replicas],
            commits: vec![Vec::new(); replicas],
            committed: vec![Vec::new(); replicas],
            stable: vec![Vec::new(); replicas],
            diverged: vec![Vec::new(); replicas],
            installed: vec![Vec::new(); replicas],
            reloads: vec![Vec::new(); replicas],
            served_snapshot: None,
            disconnected: Vec::new(),
            in_flight: VecDeque::new(),
            evidence: Vec::new(),
        }
    }

    fn handle_input(&mut self, to: u16, input: Input) -> Result<(), InputRejection> {
        let result = self.cores[usize::from(to)].handle(self.now, input);
        self.drain_outputs(to);
        result
    }

    fn drain_outputs(&mut self, from: u16) {
        let me = ReplicaIndex::new(from);
        while let Some(output) = self.cores[usize::from(from)].poll_output() {
            match output {
                Output::Persist(record) | Output::Append(record) => {
                    self.journals[usize::from(from)].push(record);
                }
                Output::Send { to, message } => self.in_flight.push_back((me, to, message)),
                Output::Broadcast(message) => {
                    let replicas = u16::try_from(self.cores.len()).expect("the committee is small");
                    for to in (0..replicas).filter(|to| *to != from) {
                        self.in_flight.push_back((me, ReplicaIndex::new(to), message.clone()));
                    }
                }
                Output::Commit(committed) => {
                    self.commits[usize::from(from)].push(committed.block.id());
                    self.committed[usize::from(from)].push(committed);
                }
                Output::Stable { checkpoint, reload, .. } => {
                    let height = checkpoint.height();
                    self.reloads[usize::from(from)].extend(reload.then_some(height));
                    self.stable[usize::from(from)].push(checkpoint);
                }
                Output::Diverged { certified, .. } => self.diverged[usize::from(from)].push(certified),
                Output::Install { checkpoint, snapshot, .. } => {
                    assert_eq!(snapshot.id(), checkpoint.checkpoint().state);
                    self.installed[usize::from(from)].push(checkpoint.height());
                }
                Output::ServeFromJournal { to, request } => {
                    // The journal no longer has the blocks below a stable checkpoint.
                    let text = match self.stable[usize::from(from)].last().cloned() {
                        Some(checkpoint) => Some(Message::Gone(PrunedResponse {
                            asked: CatchUpRequest::Blocks(request),
                            checkpoint,
                        })),
                        None => response_from_journal(&self.journals[usize::from(from)], &request),
                    };
                    self.in_flight.extend(text.map(|text| (me, to, text)));
                }
                Output::ServeChunks { to, request } => {
                    let chunks =
                        self.served_snapshot.as_ref().map(|snapshot| chunk_response(snapshot, request));
                    self.in_flight.extend(chunks.map(|chunks| (me, to, Message::Chunks(chunks))));
                }
                Output::Evidence(evidence) => self.evidence.push((from, *evidence)),
            }
        }
    }

    fn deliver_all(&mut self) {
        while let Some((from, to, message)) = self.in_flight.pop_front() {
            if !self.disconnected.contains(&from.as_u16()) && !self.disconnected.contains(&to.as_u16()) {
                self.handle_input(to.as_u16(), Input::Message { from, message })
                    .expect("an honest message is accepted");
            }
        }
    }

    fn run_timers(&mut self) {
        let is_cut = |index: usize| self.disconnected.iter().any(|cut| usize::from(*cut) == index);
        let up = self.cores.iter().enumerate().filter(|(index, _)| !is_cut(*index));
        let due = up
            .filter_map(|(_, core)| core.next_timeout())
            .min()
            .expect("at least one replica has a timer running");
        self.now = self.now.max(due);
        for index in 0..u16::try_from(self.cores.len()).expect("the committee is small") {
            if !self.disconnected.contains(&index) {
                self.handle_input(index, Input::Timer).expect("a timer input never fails");
            }
        }
        self.deliver_all();
    }

    /// Runs the cluster for `millis` milliseconds, and drops the messages for which
    /// `is_lost(from, to, message)` is true.
    fn run_with_message_loss(&mut self, millis: u64, is_lost: impl Fn(u16, u16, &Message) -> bool) {
        let end = self.now.plus(Millis::new(millis));
        loop {
            while let Some((from, to, message)) = self.in_flight.pop_front() {
                if !is_lost(from.as_u16(), to.as_u16(), &message) {
                    // A replica that has missed messages may reject later ones.
                    let _ = self.handle_input(to.as_u16(), Input::Message { from, message });
                }
            }
            let due = self.cores.iter().filter_map(Core::next_timeout).min().filter(|due| *due <= end);
            self.now = self.now.max(due.unwrap_or(end));
            if due.is_none() {
                return;
            }
            for index in 0..u16::try_from(self.cores.len()).expect("the committee is small") {
                self.handle_input(index, Input::Timer).expect("a timer input never fails");
            }
        }
    }

    fn restart(&mut self, index: u16) {
        let replicas = u16::try_from(self.cores.len()).expect("the committee is small");
        let mut recovery = CoreRecovery::new(config_with_protocol(self.protocol, replicas, index));
        let mut commits = Vec::new();
        for record in self.journals[usize::from(index)].clone() {
            let committed = recovery.replay_record(record).expect("the replica's own journal is consistent");
            commits.extend(committed.map(|committed| committed.block.id()));
        }
        self.commits[usize::from(index)] = commits;
        self.cores[usize::from(index)] = recovery.finish();
        self.drain_outputs(index);
    }
}

/// Returns up to two chunks of `snapshot`, starting at the requested index.
fn chunk_response(snapshot: &StateSnapshot, request: ChunkRequest) -> ChunkResponse {
    let ChunkRequest { height, root, first } = request;
    let leaves: Vec<_> = snapshot.chunks().iter().map(|chunk| leaf_hash(chunk)).collect();
    let chunks = snapshot.chunks().iter().enumerate().skip(first as usize).take(2);
    let chunks = chunks.map(|(index, bytes)| ProvenChunk {
        bytes: Arc::clone(bytes),
        proof: InclusionProof::build_for_leaf(&leaves, index).expect("the chunk index is in range"),
    });
    ChunkResponse { height, root, first, chunks: chunks.collect() }
}

/// Builds a fetch response that contains the first committed block above the requested height. That block's
/// certificate is taken from the next block.
fn response_from_journal(journal: &[ConsensusRecord], request: &BlockRequest) -> Option<Message> {
    let committed = |height: Height| {
        let id = journal.iter().find_map(|record| {
            let ConsensusRecord::Committed { height: of, block, .. } = record else { return None };
            (*of == height).then_some(*block)
        })?;
        journal.iter().find_map(|record| {
            let ConsensusRecord::Block(block) = record else { return None };
            (block.id() == id).then(|| Arc::clone(block))
        })
    };
    let block = committed(request.above.next())?;
    let tip = committed(request.above.next().next())?.justify().clone();
    Some(Message::BlockResponse(BlockResponse { blocks: vec![block], tip }))
}

#[test]
fn a_single_command_commits_at_every_replica_and_then_all_go_idle() {
    for (replicas, protocol) in
        [1, 2, 3, 4, 5, 6, 7].into_iter().flat_map(|size| Protocol::ALL.map(|by| (size, by)))
    {
        let mut cluster = InMemoryCoreCluster::with_protocol(protocol, replicas);
        cluster.handle_input(0, Input::Submit(command("one"))).expect("the command queue has capacity");
        cluster.deliver_all();
        for core in &cluster.cores {
            assert_eq!(core.committed_height().number(), 1, "n={replicas} {protocol:?}");
            assert_eq!(core.next_timeout(), None, "an idle replica has no timer, n={replicas} {protocol:?}");
        }
        assert!(cluster.commits.windows(2).all(|pair| pair[0] == pair[1]));
    }
}

#[test]
fn commands_submitted_together_are_sent_in_one_batch() {
    // Replica 0 does not lead view 1, so it only broadcasts the submitted commands.
    let mut core = CoreRecovery::new(config(4, 0)).finish();
    let large =
        Command::new(vec![7; MAX_GOSSIP_BYTES], Vec::new()).expect("the command is within the size limit");
    for command in [command("one"), command("two"), large, command("three")] {
        core.handle(Millis::ZERO, Input::Submit(command)).expect("the command queue has capacity");
    }
    let together = std::iter::from_fn(|| core.poll_output()).map(|output| {
        let Output::Broadcast(Message::Commands(commands)) = output else { panic!("{output:?}") };
        commands.len()
    });
    assert_eq!(together.collect::<Vec<_>>(), [2, 1, 1]);
}

#[test]
fn commands_commit_one_after_the_other_in_the_same_order_everywhere() {
    let mut cluster = InMemoryCoreCluster::new(4);
    for number in 0..20u16 {
        cluster
            .handle_input(number % 4, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0] && commits.len() >= 20));
}

#[test]
fn a_timeout_certificate_skips_a_dead_leader() {
    for dead in 0..4 {
        let mut cluster = InMemoryCoreCluster::new(4);
        cluster.disconnected = vec![dead];
        let submitter = (dead + 1) % 4;
        for number in 0..4 {
            cluster
                .handle_input(submitter, Input::Submit(command(&number.to_string())))
                .expect("the command queue has capacity");
            cluster.deliver_all();
            let mut rounds = 0;
            while cluster.cores[usize::from(submitter)].is_awake() {
                cluster.run_timers();
                rounds += 1;
                assert!(rounds < 8, "dead={dead}");
            }
        }
        let heights: Vec<_> = cluster.cores.iter().map(|core| core.committed_height().number()).collect();
        assert!(heights.iter().filter(|height| **height >= 4).count() == 3, "dead={dead} {heights:?}");
    }
}

#[test]
fn the_certificate_in_a_proposal_for_a_past_view_is_still_applied() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let payload = || crate::Payload::default();
    let first = Block::new(View::new(1), ReplicaIndex::new(1), genesis.clone(), payload());
    let second = Arc::new(Block::new(View::new(2), ReplicaIndex::new(2), certificate(4, &first), payload()));
    let timeouts = [0, 1, 2].map(|sender| SignedTimeoutView {
        signer: ReplicaIndex::new(sender),
        high_qc_view: View::ZERO,
        signature: key(sender).sign(&timeout_statement(&committee, View::new(2), View::ZERO)),
    });
    let tc = TimeoutCertificate { view: View::new(2), timeouts: timeouts.to_vec(), high_qc: genesis.clone() };
    let from = ReplicaIndex::new(2);
    let over = HighestCertificates { high_qc: genesis, high_tc: Some(tc) };
    cluster
        .handle_input(3, Input::Message { from, message: Message::Certificates(over) })
        .expect("the message is valid");
    assert_eq!((cluster.cores[3].view(), cluster.cores[3].high_qc().get().view), (View::new(3), View::ZERO));
    let signature = key(2).sign(&proposal_bytes(&committee, &second));
    let late = Message::Proposal(Proposal { block: second, entry: None, signature });
    cluster
        .handle_input(3, Input::Message { from, message: late })
        .expect("a late but valid proposal is accepted");
    assert_eq!(cluster.cores[3].high_qc().get().view, View::new(1));
}

/// Tests how the block size limit adapts (rule CONS-D3).
#[test]
fn blocks_shrink_when_views_fail_at_the_maximum_timeout_and_grow_with_commits() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let high_qc = QuorumCertificate::genesis(&committee);
    let mut rooms = Vec::new();
    for view in (1..=18).map(View::new) {
        let timeouts = [1, 2, 3].map(|sender| SignedTimeoutView {
            signer: ReplicaIndex::new(sender),
            high_qc_view: View::ZERO,
            signature: key(sender).sign(&timeout_statement(&committee, view, View::ZERO)),
        });
        let high_tc =
            Some(TimeoutCertificate { view, timeouts: timeouts.to_vec(), high_qc: high_qc.clone() });
        let message = Message::Certificates(HighestCertificates { high_qc: high_qc.clone(), high_tc });
        cluster
            .handle_input(0, Input::Message { from: ReplicaIndex::new(1), message })
            .expect("the message is valid");
        rooms.push(cluster.cores[0].hotstuff().block_size_limit.limit_bytes());
    }
    assert_eq!(rooms[..9], [MAX_BLOCK_BYTES; 9], "blocks keep their size while the timeout can still grow");
    assert_eq!(rooms[9..12], [MAX_BLOCK_BYTES / 2, MAX_BLOCK_BYTES / 4, MAX_BLOCK_BYTES / 8]);
    assert_eq!(rooms[17], MIN_BLOCK_SIZE_LIMIT);

    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.cores[0].hotstuff_mut().block_size_limit.record_view_failure();
    for number in 0..MAX_BLOCK_BYTES / MIN_BLOCK_SIZE_LIMIT {
        cluster
            .handle_input(0, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    assert_eq!(cluster.cores[0].hotstuff().block_size_limit.limit_bytes(), MAX_BLOCK_BYTES);
}

#[test]
fn a_second_proposal_for_one_view_gets_no_vote() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let proposal = |text: &str| {
        let payload = crate::Payload::new(vec![command(text)]);
        let justify = QuorumCertificate::genesis(&committee);
        let leader = ReplicaIndex::new(1);
        let block = Arc::new(Block::new(View::new(1), leader, justify, payload));
        let signature = key(1).sign(&proposal_bytes(&committee, &block));
        Message::Proposal(Proposal { block, entry: None, signature })
    };
    let from = ReplicaIndex::new(1);
    cluster
        .handle_input(0, Input::Message { from, message: proposal("a") })
        .expect("the first proposal is valid");
    let second = cluster.handle_input(0, Input::Message { from, message: proposal("b") });
    assert_eq!(second, Err(InputRejection::SecondProposal));
    let votes = cluster.journals[0].iter().filter(|record| matches!(record, ConsensusRecord::Vote { .. }));
    assert_eq!(votes.count(), 1);
}

#[test]
fn a_proposal_from_a_non_leader_is_rejected() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let me = ReplicaIndex::new(2);
    let justify = QuorumCertificate::genesis(&committee);
    let block = Arc::new(Block::new(View::new(1), me, justify, crate::Payload::default()));
    let signature = key(2).sign(&proposal_bytes(&committee, &block));
    let message = Message::Proposal(Proposal { block, entry: None, signature });
    let refused = cluster.handle_input(0, Input::Message { from: me, message });
    assert!(matches!(refused, Err(InputRejection::Proposal(_))), "{refused:?}");
}

#[test]
fn a_vote_with_the_wrong_height_does_not_corrupt_the_certificate() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let payload = crate::Payload::new(vec![command("a")]);
    let leader = ReplicaIndex::new(1);
    let justify = QuorumCertificate::genesis(&committee);
    let block = Arc::new(Block::new(View::new(1), leader, justify, payload));
    let vote = |voter: u16, height: Height| {
        let statement = vote_statement(&committee, block.view(), height, block.id());
        let signature = key(voter).sign(&statement);
        let voter = ReplicaIndex::new(voter);
        Message::Vote(Vote { view: block.view(), height, block: block.id(), voter, signature })
    };
    let signature = key(1).sign(&proposal_bytes(&committee, &block));
    let proposal = Message::Proposal(Proposal { block: Arc::clone(&block), entry: None, signature });
    // The bad vote comes from the voter with the lowest index, so it would be first in the certificate.
    cluster
        .handle_input(3, Input::Message { from: ReplicaIndex::new(0), message: vote(0, Height::new(9)) })
        .expect("the vote is signed by a committee member");
    cluster
        .handle_input(3, Input::Message { from: leader, message: proposal })
        .expect("the message is valid");
    for voter in [1, 2] {
        let message = vote(voter, block.height());
        cluster
            .handle_input(3, Input::Message { from: ReplicaIndex::new(voter), message })
            .expect("the message is valid");
    }
    let high_qc = cluster.cores[3].high_qc().get().clone();
    assert_eq!(high_qc.block, block.id());
    assert!(high_qc.verify(&committee).is_ok(), "the certificate verifies at other replicas");
}

/// Returns a certificate for `block`, signed by the quorum of replicas with the lowest indexes.
fn certificate(replicas: u16, block: &Block) -> QuorumCertificate {
    let committee = committee(replicas);
    certificate_signed_by((0..replicas).take(committee.size().quorum()), &committee, block)
}

fn certificate_signed_by(
    voters: impl IntoIterator<Item = u16>,
    committee: &Committee,
    block: &Block,
) -> QuorumCertificate {
    let statement = vote_statement(committee, block.view(), block.height(), block.id());
    let vote = |voter| (ReplicaIndex::new(voter), key(voter).sign(&statement));
    let signatures = voters.into_iter().map(vote).collect();
    QuorumCertificate { view: block.view(), height: block.height(), block: block.id(), signatures }
}

#[test]
fn idle_replicas_help_an_active_one_to_commit_and_then_go_idle_again() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let view = View::new(1);
    for sender in [0, 3] {
        let timeout = Timeout {
            view,
            high_qc: QuorumCertificate::genesis(&committee),
            entry: None,
            sender: ReplicaIndex::new(sender),
            signature: key(sender).sign(&timeout_statement(&committee, view, View::ZERO)),
        };
        // These replicas timed out before they crashed, and their journals record it.
        cluster.journals[usize::from(sender)].push(ConsensusRecord::Timeout(timeout));
        cluster.restart(sender);
    }
    cluster.deliver_all();
    for core in &cluster.cores {
        assert!(
            core.committed_height() > Height::ZERO,
            "a timeout certificate leads to a commit even without commands"
        );
        assert_eq!(core.next_timeout(), None, "the replicas are idle again");
    }
}

#[test]
fn a_timeout_for_the_current_view_counts_even_with_an_invalid_old_certificate() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let view = View::new(1);
    for sender in [0, 1, 3] {
        // This certificate has no signatures. It does not lead to a later view, so it is never verified.
        let entry = TimeoutCertificate { view: View::ZERO, timeouts: Vec::new(), high_qc: genesis.clone() };
        let timeout = Timeout {
            view,
            high_qc: genesis.clone(),
            entry: Some(entry),
            sender: ReplicaIndex::new(sender),
            signature: key(sender).sign(&timeout_statement(&committee, view, View::ZERO)),
        };
        let from = ReplicaIndex::new(sender);
        cluster
            .handle_input(2, Input::Message { from, message: Message::Timeout(timeout) })
            .expect("the message is valid");
        let own =
            cluster.journals[2].iter().filter(|record| matches!(record, ConsensusRecord::Timeout(_))).count();
        assert_eq!(
            own,
            usize::from(sender > 0),
            "HS-P4: a single peer's timeout does not make the replica time out"
        );
    }
    assert!(cluster.cores[2].view() > view, "three timeouts end the view");
}

#[test]
fn a_timeout_of_a_later_view_needs_its_certificate() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let forged = TimeoutCertificate { view: View::new(7), timeouts: Vec::new(), high_qc: genesis.clone() };
    for (entry, is_forged) in [(None, false), (Some(forged), true)] {
        let view = View::new(8);
        let timeout = Timeout {
            view,
            high_qc: genesis.clone(),
            entry,
            sender: ReplicaIndex::new(0),
            signature: key(0).sign(&timeout_statement(&committee, view, View::ZERO)),
        };
        let from = ReplicaIndex::new(0);
        let refused = cluster.handle_input(2, Input::Message { from, message: Message::Timeout(timeout) });
        match refused {
            Err(InputRejection::Certificate(_)) => assert!(is_forged),
            other => assert_eq!((other, is_forged), (Err(InputRejection::ViewAhead), false)),
        }
        assert_eq!(cluster.cores[2].view(), View::new(1));
    }
}

#[test]
fn commands_of_a_proposal_that_got_no_vote_are_eventually_broadcast() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let block_in = |view: u64, justify: QuorumCertificate| {
        let payload = crate::Payload::new(vec![command(&view.to_string())]);
        let leader = ReplicaIndex::new(u16::try_from(view % 4).expect("the remainder is below 4"));
        Arc::new(Block::new(View::new(view), leader, justify, payload))
    };
    // Only replica 3 receives the second block, and it never receives the parent.
    let parent = block_in(1, QuorumCertificate::genesis(&committee(4)));
    let block = block_in(2, certificate(4, &parent));
    let signature = key(2).sign(&proposal_bytes(&committee(4), &block));
    let message = Message::Proposal(Proposal { block: Arc::clone(&block), entry: None, signature });
    cluster
        .handle_input(3, Input::Message { from: ReplicaIndex::new(2), message })
        .expect("the message is valid");
    assert!(
        !cluster.journals[3].iter().any(|record| matches!(record, ConsensusRecord::Vote { .. })),
        "HS-V1"
    );
    cluster.in_flight.clear();
    cluster.now = Millis::from_secs(20);
    cluster.handle_input(3, Input::Timer).expect("a timer input never fails");
    let reported = cluster.in_flight.iter().any(|(_, _, message)| match message {
        Message::Commands(commands) => *commands == block.payload().commands(),
        Message::Proposal(_)
        | Message::Vote(_)
        | Message::Timeout(_)
        | Message::Certificates(_)
        | Message::BlockRequest(_)
        | Message::BlockResponse(_)
        | Message::CheckpointVote(_)
        | Message::Checkpoint(_)
        | Message::Gone(_)
        | Message::ChunkRequest(_)
        | Message::Chunks(_)
        | Message::Committed(_)
        | Message::Pbft(_) => false,
    });
    assert!(reported, "the commands must be broadcast, or only this replica stays active");
}

#[test]
fn a_replica_with_both_the_qc_and_the_tc_of_a_view_goes_idle() {
    let committee = committee(4);
    let view = View::new(1);
    let block = Arc::new(Block::new(
        view,
        ReplicaIndex::new(1),
        QuorumCertificate::genesis(&committee),
        crate::Payload::default(),
    ));
    let signature = key(1).sign(&proposal_bytes(&committee, &block));
    let high_qc = certificate(4, &block);
    // All replicas voted in view 1, and three of them also timed out before they received each other's votes.
    let timeouts = [0, 1, 3].map(|sender| SignedTimeoutView {
        signer: ReplicaIndex::new(sender),
        high_qc_view: View::ZERO,
        signature: key(sender).sign(&timeout_statement(&committee, view, View::ZERO)),
    });
    let genesis = QuorumCertificate::genesis(&committee);
    let tc = TimeoutCertificate { view, timeouts: timeouts.to_vec(), high_qc: genesis.clone() };
    let both = [
        Message::Certificates(HighestCertificates { high_qc: genesis, high_tc: Some(tc) }),
        Message::Certificates(HighestCertificates { high_qc, high_tc: None }),
    ];
    for order in [[0, 1], [1, 0]] {
        let mut core = CoreRecovery::new(config(4, 0)).finish();
        let proposal = Proposal { block: Arc::clone(&block), entry: None, signature };
        let messages =
            [Message::Proposal(proposal)].into_iter().chain(order.map(|which| both[which].clone()));
        for message in messages {
            let from = ReplicaIndex::new(1);
            core.handle(Millis::ZERO, Input::Message { from, message }).expect("the message is valid");
        }
        assert_eq!(core.view(), view.next());
        assert!(
            !core.is_awake(),
            "the replica must be idle, like its peers that have the previous view's QC: {order:?}"
        );
        assert_eq!(core.next_timeout(), None, "{order:?}");
    }
}

#[test]
fn a_replica_that_entered_the_view_without_the_newest_certificate_is_sent_it() {
    let mut cluster = InMemoryCoreCluster::new(4);
    // All replicas vote in view 1, but replica 0 receives no votes and advances with the timeout certificate
    // instead.
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let payload = crate::Payload::new(vec![command("one")]);
    let block = Arc::new(Block::new(View::new(1), ReplicaIndex::new(1), genesis.clone(), payload));
    let high_qc = certificate(4, &block);
    let certificates = Message::Certificates(HighestCertificates { high_qc: high_qc.clone(), high_tc: None });
    cluster
        .handle_input(3, Input::Message { from: ReplicaIndex::new(1), message: certificates })
        .expect("the message is valid");
    let signed = |sender: u16, view: View, high_qc: &QuorumCertificate| Timeout {
        view,
        high_qc: high_qc.clone(),
        entry: None,
        sender: ReplicaIndex::new(sender),
        signature: key(sender).sign(&timeout_statement(&committee, view, high_qc.view)),
    };
    let timeouts = [0, 1, 2].map(|sender| {
        let timeout = signed(sender, View::new(1), &genesis);
        SignedTimeoutView { signer: timeout.sender, high_qc_view: View::ZERO, signature: timeout.signature }
    });
    let entry =
        TimeoutCertificate { view: View::new(1), timeouts: timeouts.to_vec(), high_qc: genesis.clone() };
    let behind = Timeout { entry: Some(entry), ..signed(0, View::new(2), &genesis) };
    cluster.in_flight.clear();
    let from = ReplicaIndex::new(0);
    cluster
        .handle_input(3, Input::Message { from, message: Message::Timeout(behind) })
        .expect("the message is valid");
    let answer = Message::Certificates(HighestCertificates { high_qc, high_tc: None });
    assert!(cluster.in_flight.contains(&(ReplicaIndex::new(3), from, answer)), "{:?}", cluster.in_flight);
}

/// Tests rule CONS-D3. Every third proposal is lost, so blocks are certified, but never three in a row.
#[test]
fn leaders_propose_empty_blocks_when_uncommitted_blocks_pile_up() {
    let mut cluster = InMemoryCoreCluster::with_protocol(Protocol::ChainedHotStuff, 4);
    let is_lost = |_, _, message: &Message| matches!(message, Message::Proposal(proposal) if proposal.block.view().number().is_multiple_of(3));
    let large = |number: u8| {
        Command::new([number], vec![number; 2 << 20]).expect("the command is within the size limit")
    };
    (0..24).for_each(|number| {
        cluster
            .handle_input(u16::from(number % 4), Input::Submit(large(number)))
            .expect("the command queue has capacity");
    });
    cluster.run_with_message_loss(120_000, is_lost);
    let machine = cluster.cores[0].hotstuff();
    let path = machine
        .tree
        .path_from_tip(cluster.cores[0].high_qc().get().block)
        .expect("the replica has voted for every block on the path");
    let bytes: usize = path.iter().map(|block| block.size_bytes()).sum();
    let most = crate::limits::MAX_UNCOMMITTED_BYTES;
    assert!((most..most + MAX_BLOCK_BYTES).contains(&bytes), "{bytes} bytes in {} blocks", path.len());
    cluster.run_with_message_loss(60_000, |_, _, _| false);
    assert_eq!(cluster.cores[0].pending_commands(), 0);
}
