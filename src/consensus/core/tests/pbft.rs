//! PBFT-specific tests: pipelining, view changes and rejected messages.

use super::*;
use crate::{
    PbftMessage, PbftRecord, PbftStatus, PrePrepare, PreparedBlock, ViewChange, limits::PBFT_WINDOW,
};

const PRIMARY: u16 = 1;

fn pbft_cluster() -> InMemoryCoreCluster {
    InMemoryCoreCluster::with_protocol(Protocol::Pbft, 4)
}

fn pbft_input(from: u16, message: PbftMessage) -> Input {
    Input::Message { from: ReplicaIndex::new(from), message: Message::Pbft(message) }
}

/// Returns the primary's proposals that have not been delivered yet.
fn proposals(cluster: &InMemoryCoreCluster) -> Vec<PrePrepare> {
    let mut proposals: Vec<PrePrepare> = Vec::new();
    for (from, _, message) in &cluster.in_flight {
        if let Message::Pbft(PbftMessage::PrePrepare(proposal)) = message
            && from.as_u16() == PRIMARY
            && !proposals.contains(proposal)
        {
            proposals.push(proposal.clone());
        }
    }
    proposals
}

/// Tests the primary's pipeline (rule PBFT-N1).
#[test]
fn the_primary_pipelines_proposals_up_to_the_high_watermark() {
    let mut cluster = pbft_cluster();
    for number in 0..2 * PBFT_WINDOW {
        cluster
            .handle_input(PRIMARY, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
    }
    let proposed = proposals(&cluster);
    assert_eq!(proposed.len() as u64, PBFT_WINDOW, "the primary fills the window before any peer responds");
    assert!(proposed.windows(2).all(|pair| pair[1].block.parent() == pair[0].block.id()));
    cluster.deliver_all();
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0]));
    assert_eq!(
        cluster.cores[0].committed_height().number(),
        PBFT_WINDOW + 1,
        "the remaining commands were committed in one block"
    );
}

/// Tests that a view change preserves a decided block (rule PBFT-V5). Only replica 0 sees the first block
/// decided, and then it and the primary are disconnected.
#[test]
fn a_block_decided_at_one_replica_is_also_decided_in_the_next_view() {
    let mut cluster = InMemoryCoreCluster::with_protocol(Protocol::Pbft, 7);
    cluster.handle_input(PRIMARY, Input::Submit(command("decided"))).expect("the command queue has capacity");
    while let Some((from, to, message)) = cluster.in_flight.pop_front() {
        let is_commit = matches!(message, Message::Pbft(PbftMessage::Commit(_)));
        if !is_commit || to.as_u16() == 0 {
            cluster
                .handle_input(to.as_u16(), Input::Message { from, message })
                .expect("an honest message is accepted");
        }
    }
    let heights = |cluster: &InMemoryCoreCluster| {
        cluster.cores.iter().map(|core| core.committed_height().number()).collect::<Vec<_>>()
    };
    assert_eq!(heights(&cluster), [1, 0, 0, 0, 0, 0, 0]);
    cluster.disconnected = vec![0, PRIMARY];
    for number in 0..6 {
        cluster
            .handle_input(2, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.run_timers();
    }
    assert!(cluster.cores[2].view() > View::new(1), "{:?}", cluster.cores[2].view());
    assert!(heights(&cluster)[2..].iter().all(|height| *height > 1), "{:?}", heights(&cluster));
    assert_eq!(cluster.commits[0][0], cluster.commits[2][0], "the new primary proposed the same block again");
    cluster.disconnected.clear();
    for index in [0, PRIMARY] {
        cluster
            .handle_input(2, Input::PeerConnected(ReplicaIndex::new(index)))
            .expect("the input is accepted");
    }
    cluster.deliver_all();
    while cluster.cores.iter().any(Core::is_awake) {
        cluster.run_timers();
    }
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0]), "{:?}", heights(&cluster));
}

/// Tests equivocation by the primary (rules PBFT-N2 and CONS-Y1).
#[test]
fn a_second_proposal_for_a_slot_is_rejected_and_produces_evidence() {
    let mut cluster = pbft_cluster();
    cluster.handle_input(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    let first = proposals(&cluster).remove(0);
    cluster.in_flight.clear();
    let payload = crate::Payload::new(vec![command("other")]);
    let link = first.block.justify().clone();
    let block = Arc::new(Block::new(first.block.view(), ReplicaIndex::new(PRIMARY), link, payload));
    let output = bytes_to_sign(
        &committee_with_protocol(Protocol::Pbft, 4),
        StatementKind::Prepare,
        &(block.view(), block.height(), block.id()),
    );
    let prepare = Vote { block: block.id(), signature: key(PRIMARY).sign(&output), ..first.prepare.clone() };
    cluster
        .handle_input(0, pbft_input(PRIMARY, PbftMessage::PrePrepare(first)))
        .expect("the first proposal is accepted");
    let refused =
        cluster.handle_input(0, pbft_input(PRIMARY, PbftMessage::PrePrepare(PrePrepare { block, prepare })));
    assert_eq!(refused, Err(InputRejection::SecondVote));
    assert!(
        matches!(cluster.evidence.as_slice(), [(0, evidence)] if evidence.offender().as_u16() == PRIMARY)
    );
}

/// Tests a proposal that conflicts with a decided block which the replica has not fetched yet (rule PBFT-N5).
#[test]
fn a_proposal_for_a_decided_height_gets_no_vote() {
    let committee = committee_with_protocol(Protocol::Pbft, 4);
    let proposals_of = |texts: &[&str]| {
        let mut cluster = pbft_cluster();
        for text in texts {
            cluster.handle_input(PRIMARY, Input::Submit(command(text))).expect("the queue has capacity");
        }
        proposals(&cluster)
    };
    let chain = proposals_of(&["one", "two"]);
    for (decided, gets_vote) in [(None, true), (Some(&chain[0]), false), (Some(&chain[1]), false)] {
        let mut cluster = pbft_cluster();
        if let Some(proposal) = decided {
            let decided = certificate_signed_by([1, 2, 3], &committee, &proposal.block);
            let status = PbftMessage::Status(PbftStatus { view: View::new(1), decided });
            cluster.handle_input(0, pbft_input(2, status)).expect("the certificate is valid");
        }
        let other = PbftMessage::PrePrepare(proposals_of(&["other"]).remove(0));
        cluster.handle_input(0, pbft_input(PRIMARY, other)).expect("the proposal is valid");
        let mut sent = cluster.in_flight.iter();
        let has_voted = sent.any(|(.., message)| matches!(message, Message::Pbft(PbftMessage::Prepare(_))));
        assert_eq!(has_voted, gets_vote, "decided: {decided:?}");
    }
}

/// Tests recovery after a restart (rule PBFT-R1).
#[test]
fn a_restarted_replica_resends_its_vote_instead_of_signing_another() {
    let mut cluster = pbft_cluster();
    cluster.disconnected = vec![2, 3];
    cluster.handle_input(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.deliver_all();
    let prepared = |record: &ConsensusRecord| matches!(record, ConsensusRecord::Pbft(PbftRecord::Prepare(_)));
    for index in [0, PRIMARY] {
        assert_eq!(cluster.journals[usize::from(index)].iter().filter(|record| prepared(record)).count(), 1);
        cluster.restart(index);
    }
    cluster.disconnected.clear();
    cluster.deliver_all();
    assert!(cluster.commits.iter().all(|commits| commits.len() == 1), "{:?}", cluster.commits);
    for index in [0, PRIMARY] {
        let own = cluster.journals[usize::from(index)].iter().filter(|record| prepared(record)).count();
        assert_eq!(own, 1, "the stored vote was reused");
    }
}

#[test]
fn messages_of_another_protocol_are_refused() {
    let mut hotstuff = InMemoryCoreCluster::new(4);
    hotstuff.handle_input(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    let is_proposal = |message: &Message| matches!(message, Message::Proposal(_));
    let proposal = hotstuff
        .in_flight
        .iter()
        .find(|(.., message)| is_proposal(message))
        .expect("the leader has sent a proposal");
    let message = proposal.2.clone();
    let mut cluster = pbft_cluster();
    let from = ReplicaIndex::new(PRIMARY);
    assert_eq!(cluster.handle_input(0, Input::Message { from, message }), Err(InputRejection::OtherProtocol));
    cluster.handle_input(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    let proposal = PbftMessage::PrePrepare(proposals(&cluster).remove(0));
    assert_eq!(hotstuff.handle_input(0, pbft_input(PRIMARY, proposal)), Err(InputRejection::OtherProtocol));
}

/// Returns a valid view change from a replica that has decided no block.
fn view_change(sender: u16, view: u64, prepared: Option<PreparedBlock>) -> PbftMessage {
    let committee = committee_with_protocol(Protocol::Pbft, 4);
    let (view, decided) = (View::new(view), QuorumCertificate::genesis(&committee));
    let body = (view, Digest::of_value(&(&decided, &prepared)));
    let signature = key(sender).sign(&bytes_to_sign(&committee, StatementKind::ViewChange, &body));
    PbftMessage::ViewChange(ViewChange {
        view,
        decided,
        prepared,
        sender: ReplicaIndex::new(sender),
        signature,
    })
}

/// Tests how the new primary selects view changes (rule PBFT-V4).
#[test]
fn a_new_view_omits_a_view_change_whose_block_is_unavailable() {
    let committee = committee_with_protocol(Protocol::Pbft, 4);
    let payload = crate::Payload::new(vec![command("unavailable block")]);
    let link = QuorumCertificate::genesis(&committee);
    let block = Block::new(View::new(1), ReplicaIndex::new(PRIMARY), link, payload);
    let (view, height, id) = (View::new(1), block.height(), block.id());
    let output = bytes_to_sign(&committee, StatementKind::Prepare, &(view, height, id));
    let signatures = [0, 1, 3].map(|index| (ReplicaIndex::new(index), key(index).sign(&output))).to_vec();
    let certificate = QuorumCertificate { view, height, block: id, signatures };
    let prepared = PreparedBlock { header: block.header(), certificate };
    let mut cluster = pbft_cluster();
    cluster.handle_input(2, pbft_input(0, view_change(0, 2, Some(prepared)))).expect("the message is valid");
    assert!(
        cluster
            .in_flight
            .iter()
            .any(|(.., message)| matches!(message, Message::Pbft(PbftMessage::Wanted(_))))
    );
    for sender in [1, 3] {
        assert_eq!(cluster.cores[2].view(), View::new(1));
        cluster
            .handle_input(2, pbft_input(sender, view_change(sender, 2, None)))
            .expect("the message is valid");
    }
    assert_eq!(
        cluster.cores[2].view(),
        View::new(2),
        "the new primary and the other two replicas form a quorum"
    );
}

/// Tests rule PBFT-V2. Every peer would reject a view change whose decided certificate is below its sender's
/// committed height.
#[test]
fn blocks_fetched_beyond_the_request_raise_the_highest_certificate() {
    let mut cluster = pbft_cluster();
    cluster.disconnected = vec![3];
    for number in 0..3 {
        cluster
            .handle_input(PRIMARY, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    let decided = cluster.committed[0].clone();
    let status = PbftStatus { view: View::new(1), decided: decided[0].certificate.clone() };
    cluster.handle_input(3, pbft_input(0, PbftMessage::Status(status))).expect("the certificate is valid");
    let is_request = |message: &Message| matches!(message, Message::BlockRequest(_));
    let asked = cluster
        .in_flight
        .iter()
        .find(|(.., message)| is_request(message))
        .expect("the replica requests the missing block")
        .1;
    cluster
        .handle_input(3, pbft_input(asked.as_u16(), PbftMessage::Decided(decided)))
        .expect("the response matches a request");
    assert_eq!(cluster.cores[3].committed_height(), Height::new(3));
    assert_eq!(cluster.cores[3].high_qc().get().height, Height::new(3));
}

/// Tests rule PBFT-N4. After a restart, a replica may vote to commit a block that it has not prepared.
#[test]
fn a_block_is_stored_before_its_commit_is_signed() {
    let mut cluster = pbft_cluster();
    (0..3).for_each(|number| {
        cluster
            .handle_input(PRIMARY, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
    });
    let mut held = Vec::new();
    while let Some((from, to, message)) = cluster.in_flight.pop_front() {
        if let (3, Message::Pbft(message)) = (to.as_u16(), &message) {
            held.push((from.as_u16(), message.clone()));
        } else if to.as_u16() != 3 {
            cluster
                .handle_input(to.as_u16(), Input::Message { from, message })
                .expect("an honest message is accepted");
        }
    }
    let deliver = |cluster: &mut InMemoryCoreCluster, is_wanted: &dyn Fn(&PbftMessage) -> bool| {
        for (from, message) in held.iter().filter(|(_, message)| is_wanted(message)) {
            cluster
                .handle_input(3, pbft_input(*from, message.clone()))
                .expect("an honest message is accepted");
        }
        cluster.in_flight.clear();
    };
    let proposes = |message: &PbftMessage| {
        if let PbftMessage::PrePrepare(proposal) = message { proposal.block.height().number() } else { 0 }
    };
    deliver(&mut cluster, &|message| proposes(message) > 1);
    deliver(
        &mut cluster,
        &|message| matches!(message, PbftMessage::Commit(vote) if vote.height.number() == 2),
    );
    cluster.restart(3);
    deliver(&mut cluster, &|message| {
        proposes(message) == 1 || matches!(message, PbftMessage::Prepare(vote) if vote.height.number() == 1)
    });
    let commits =
        |record: &ConsensusRecord| matches!(record, ConsensusRecord::Pbft(PbftRecord::Commit { .. }));
    assert!(cluster.journals[3].iter().any(commits));
    let is_its_block = |record: &ConsensusRecord| matches!(record, ConsensusRecord::Block(block) if block.height().number() == 1);
    let until_the_commit =
        cluster.journals[3].iter().position(commits).expect("the journal contains the commit vote") + 1;
    cluster.journals[3].truncate(until_the_commit);
    assert!(cluster.journals[3].iter().any(is_its_block));
    cluster.restart(3);
    // Reproduce a format 2 journal, which could hold a commit vote without its block.
    cluster.journals[3].truncate(until_the_commit);
    cluster.journals[3].retain(|record| !is_its_block(record));
    cluster.restart(3);
}

/// Tests that the block size limit recovers (rule CONS-D3).
#[test]
fn a_large_command_is_committed_once_the_network_can_deliver_it() {
    let mut cluster = pbft_cluster();
    cluster
        .handle_input(
            0,
            Input::Submit(Command::new([1], vec![7; 500_000]).expect("the command is within the size limit")),
        )
        .expect("the command queue has capacity");
    let is_large = |message: &Message| matches!(message, Message::Pbft(PbftMessage::PrePrepare(it)) if it.block.size_bytes() > 100_000);
    cluster.run_with_message_loss(120_000, |_, _, message| is_large(message));
    assert_eq!(cluster.cores[0].pending_commands(), 1);
    cluster.run_with_message_loss(60_000, |_, _, _| false);
    assert_eq!(cluster.cores[0].pending_commands(), 0);
}

/// Tests that an unfair primary is replaced (rule PBFT-V6). The primary fills blocks with its own commands,
/// and in each step includes only one in ten of each other submitter's commands.
#[test]
fn a_primary_that_throttles_other_submitters_is_replaced() {
    let mut cluster = pbft_cluster();
    let numbered = |submitter: u16, number: u64| command(&format!("{submitter} {number}"));
    for step in 0..50 {
        for submitter in [0, 2, 3] {
            let batch = (0..10).map(|number| numbered(submitter, 10 * step + number)).collect();
            cluster.handle_input(submitter, Input::QueueAll(batch)).expect("the command queue has capacity");
            cluster.handle_input(submitter, Input::Seal).expect("the input is accepted");
            let (from, message) =
                (ReplicaIndex::new(submitter), Message::Commands(vec![numbered(submitter, step)]));
            cluster
                .handle_input(PRIMARY, Input::Message { from, message })
                .expect("the command queue has capacity");
        }
        cluster
            .handle_input(PRIMARY, Input::Submit(numbered(PRIMARY, step)))
            .expect("the command queue has capacity");
        cluster.run_with_message_loss(200, |_, to, message| {
            to == PRIMARY && matches!(message, Message::Commands(_))
        });
    }
    assert_eq!((cluster.cores[0].view(), cluster.cores[0].pending_commands()), (View::new(2), 0));
}

/// Tests that the fairness check does not blame an honest primary (rule PBFT-V6).
#[test]
fn commands_withheld_from_the_primary_cause_no_view_change() {
    let mut cluster = pbft_cluster();
    for step in 0..30 {
        cluster
            .handle_input(3, Input::Submit(command(&format!("hidden {step}"))))
            .expect("the command queue has capacity");
        cluster
            .handle_input(0, Input::Submit(command(&format!("open {step}"))))
            .expect("the command queue has capacity");
        cluster.run_with_message_loss(200, |from, to, message| {
            (from, to) == (3, PRIMARY) && matches!(message, Message::Commands(_))
        });
    }
    assert!(cluster.cores.iter().all(|core| core.view() == View::new(1) && core.pending_commands() < 5));
}

fn cluster_with_suspicions() -> InMemoryCoreCluster {
    let mut cluster = pbft_cluster();
    cluster.cores.iter_mut().for_each(Core::enable_suspicions);
    cluster
}

/// Tests that a replica can still vote after it has sent a suspicion, a non-binding request for a later view
/// (rule PBFT-V7).
#[test]
fn a_replica_votes_again_after_a_temporary_network_outage() {
    let mut cluster = cluster_with_suspicions();
    for paused in [3, 2] {
        cluster
            .handle_input(paused, Input::Submit(command(&format!("during {paused}"))))
            .expect("the command queue has capacity");
        cluster.run_with_message_loss(2_500, |_, to, _| to == paused);
        cluster.run_with_message_loss(20_000, |_, _, _| false);
    }
    cluster.handle_input(2, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.run_with_message_loss(100, |from, _, _| from == 0);
    for core in &cluster.cores[1..] {
        assert_eq!(
            (core.view(), core.committed_height()),
            (View::new(1), Height::new(3)),
            "both previously paused replicas vote in the quorum"
        );
    }
}

/// Tests that a certificate of suspicions (non-binding requests for a later view) survives a restart (rule
/// PBFT-V7).
#[test]
fn a_restarted_replica_resends_a_certificate_for_a_view_change_that_only_it_holds() {
    let mut cluster = cluster_with_suspicions();
    cluster.handle_input(0, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.run_with_message_loss(1_000, |from, to, message| {
        from == PRIMARY
            || matches!(message, Message::Pbft(_))
                && (to != 3 || !matches!(message, Message::Pbft(PbftMessage::Suspicion(_))))
    });
    let asked = |journal: &Vec<ConsensusRecord>| {
        journal.iter().any(|it| matches!(it, ConsensusRecord::Pbft(PbftRecord::ViewChange(_))))
    };
    assert_eq!(cluster.journals.iter().map(asked).collect::<Vec<_>>(), [false, false, false, true]);
    cluster.restart(3);
    cluster.cores[3].enable_suspicions();
    cluster.run_with_message_loss(0, |from, _, _| from == PRIMARY);
    assert_eq!((cluster.cores[0].view(), cluster.cores[0].pending_commands()), (View::new(2), 0));
}

/// Tests the validation of suspicions, which are non-binding requests for a later view (rule PBFT-V7).
#[test]
fn forged_or_too_few_requests_for_a_later_view_cause_no_view_change() {
    let (mut cluster, view) = (cluster_with_suspicions(), View::new(2));
    let bytes =
        crate::voting::certificate::suspicion_bytes(&committee_with_protocol(Protocol::Pbft, 4), view);
    let stolen = crate::Suspicion { view, signature: key(2).sign(&bytes) };
    assert!(cluster.handle_input(0, pbft_input(3, PbftMessage::Suspicion(stolen))).is_err());
    for keys in [&[1, 2][..], &[1, 2, 2]] {
        let signatures =
            (1..).map(ReplicaIndex::new).zip(keys.iter().map(|of| key(*of).sign(&bytes))).collect();
        let certificate = crate::SuspicionCertificate { view, signatures };
        assert!(cluster.handle_input(0, pbft_input(3, PbftMessage::Suspected(certificate))).is_err());
    }
    cluster
        .handle_input(0, pbft_input(2, PbftMessage::Suspicion(stolen)))
        .expect("a suspicion from its own signer is accepted");
    let joins = |(.., message): &(_, _, Message)| matches!(message, Message::Pbft(PbftMessage::Suspicion(_)));
    assert!(!cluster.in_flight.iter().any(joins) && cluster.journals[0].is_empty());
}
