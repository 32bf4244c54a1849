//! PBFT-specific tests: pipelining, view changes and rejected messages.

use super::*;
use crate::{PbftMessage, PbftRecord, PrePrepare, Prepared, Status, ViewChange, limits::PBFT_WINDOW};

const PRIMARY: u16 = 1;

fn cluster() -> Cluster {
    Cluster::by(Protocol::Pbft, 4)
}

fn pbft(from: u16, message: PbftMessage) -> Input {
    Input::Message { from: ReplicaIndex::new(from), message: Message::Pbft(message) }
}

/// Returns the primary's proposals that have not been delivered yet.
fn proposals(cluster: &Cluster) -> Vec<PrePrepare> {
    let mut proposals: Vec<PrePrepare> = Vec::new();
    for (from, _, message) in &cluster.wires {
        if let Message::Pbft(PbftMessage::PrePrepare(proposal)) = message
            && from.place() == PRIMARY
            && !proposals.contains(proposal)
        {
            proposals.push(proposal.clone());
        }
    }
    proposals
}

/// Tests the primary's pipeline (rule PBFT-N1).
#[test]
fn the_primary_works_on_several_heights_at_once_and_on_no_more_than_the_watermarks_allow() {
    let mut cluster = cluster();
    for number in 0..2 * PBFT_WINDOW {
        cluster
            .give(PRIMARY, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
    }
    let proposed = proposals(&cluster);
    assert_eq!(proposed.len() as u64, PBFT_WINDOW, "the primary fills the window before any peer responds");
    assert!(proposed.windows(2).all(|pair| pair[1].block.parent() == pair[0].block.id()));
    cluster.settle();
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0]));
    assert_eq!(
        cluster.cores[0].committed_height().number(),
        PBFT_WINDOW + 1,
        "the remaining commands were committed in one block"
    );
}

/// Tests rule PBFT-V5. Only replica 0 sees the first block decided, and then it and the primary are
/// disconnected.
#[test]
fn what_one_replica_has_decided_the_next_view_decides_too() {
    let mut cluster = Cluster::by(Protocol::Pbft, 7);
    cluster.give(PRIMARY, Input::Submit(command("decided"))).expect("the command queue has capacity");
    while let Some((from, to, message)) = cluster.wires.pop_front() {
        let is_commit = matches!(message, Message::Pbft(PbftMessage::Commit(_)));
        if !is_commit || to.place() == 0 {
            cluster
                .give(to.place(), Input::Message { from, message })
                .expect("an honest message is accepted");
        }
    }
    let heights = |cluster: &Cluster| {
        cluster.cores.iter().map(|core| core.committed_height().number()).collect::<Vec<_>>()
    };
    assert_eq!(heights(&cluster), [1, 0, 0, 0, 0, 0, 0]);
    cluster.cut = vec![0, PRIMARY];
    for number in 0..6 {
        cluster.give(2, Input::Submit(command(&number.to_string()))).expect("the command queue has capacity");
        cluster.run_timers();
    }
    assert!(cluster.cores[2].view() > View::new(1), "{:?}", cluster.cores[2].view());
    assert!(heights(&cluster)[2..].iter().all(|height| *height > 1), "{:?}", heights(&cluster));
    assert_eq!(cluster.commits[0][0], cluster.commits[2][0], "the new primary proposed the same block again");
    cluster.cut.clear();
    for place in [0, PRIMARY] {
        cluster.give(2, Input::PeerConnected(ReplicaIndex::new(place))).expect("the input is accepted");
    }
    cluster.settle();
    while cluster.cores.iter().any(Core::is_awake) {
        cluster.run_timers();
    }
    assert!(cluster.commits.iter().all(|commits| *commits == cluster.commits[0]), "{:?}", heights(&cluster));
}

/// Tests equivocation by the primary (rules PBFT-N2 and CONS-Y1).
#[test]
fn a_second_proposal_for_a_slot_is_refused_and_proven() {
    let mut cluster = cluster();
    cluster.give(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    let first = proposals(&cluster).remove(0);
    cluster.wires.clear();
    let payload = crate::Payload::new(vec![command("other")]);
    let link = first.block.justify().clone();
    let block = Arc::new(Block::new(first.block.view(), ReplicaIndex::new(PRIMARY), link, payload));
    let said = statement(
        &committee_by(Protocol::Pbft, 4),
        StatementKind::Prepare,
        &(block.view(), block.height(), block.id()),
    );
    let prepare = Vote { block: block.id(), signature: key(PRIMARY).sign(&said), ..first.prepare.clone() };
    cluster.give(0, pbft(PRIMARY, PbftMessage::PrePrepare(first))).expect("the first proposal is accepted");
    let refused = cluster.give(0, pbft(PRIMARY, PbftMessage::PrePrepare(PrePrepare { block, prepare })));
    assert_eq!(refused, Err(Rejected::SecondVote));
    assert!(matches!(cluster.evidence.as_slice(), [(0, evidence)] if evidence.offender().place() == PRIMARY));
}

/// Tests recovery after a restart (rule PBFT-R1).
#[test]
fn a_replica_that_restarts_votes_for_nothing_else_in_a_slot_and_says_again_what_it_said() {
    let mut cluster = cluster();
    cluster.cut = vec![2, 3];
    cluster.give(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.settle();
    let prepared = |record: &Record| matches!(record, Record::Pbft(PbftRecord::Prepare(_)));
    for place in [0, PRIMARY] {
        assert_eq!(cluster.journals[usize::from(place)].iter().filter(|record| prepared(record)).count(), 1);
        cluster.restart(place);
    }
    cluster.cut.clear();
    cluster.settle();
    assert!(cluster.commits.iter().all(|commits| commits.len() == 1), "{:?}", cluster.commits);
    for place in [0, PRIMARY] {
        let own = cluster.journals[usize::from(place)].iter().filter(|record| prepared(record)).count();
        assert_eq!(own, 1, "the stored vote was reused");
    }
}

#[test]
fn messages_of_another_protocol_are_refused() {
    let mut hotstuff = Cluster::new(4);
    hotstuff.give(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    let is_proposal = |message: &Message| matches!(message, Message::Proposal(_));
    let proposal = hotstuff
        .wires
        .iter()
        .find(|(.., message)| is_proposal(message))
        .expect("the leader has sent a proposal");
    let message = proposal.2.clone();
    let mut cluster = cluster();
    let from = ReplicaIndex::new(PRIMARY);
    assert_eq!(cluster.give(0, Input::Message { from, message }), Err(Rejected::OtherProtocol));
    cluster.give(PRIMARY, Input::Submit(command("one"))).expect("the command queue has capacity");
    let proposal = PbftMessage::PrePrepare(proposals(&cluster).remove(0));
    assert_eq!(hotstuff.give(0, pbft(PRIMARY, proposal)), Err(Rejected::OtherProtocol));
}

/// Returns a valid view change from a replica that has decided no block.
fn view_change(sender: u16, view: u64, prepared: Option<Prepared>) -> PbftMessage {
    let committee = committee_by(Protocol::Pbft, 4);
    let (view, decided) = (View::new(view), QuorumCertificate::genesis(&committee));
    let body = (view, Digest::of_value(&(&decided, &prepared)));
    let signature = key(sender).sign(&statement(&committee, StatementKind::ViewChange, &body));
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
fn a_view_begins_without_a_view_change_that_names_a_block_which_nobody_gives() {
    let committee = committee_by(Protocol::Pbft, 4);
    let payload = crate::Payload::new(vec![command("unavailable block")]);
    let link = QuorumCertificate::genesis(&committee);
    let block = Block::new(View::new(1), ReplicaIndex::new(PRIMARY), link, payload);
    let (view, height, id) = (View::new(1), block.height(), block.id());
    let said = statement(&committee, StatementKind::Prepare, &(view, height, id));
    let signatures = [0, 1, 3].map(|place| (ReplicaIndex::new(place), key(place).sign(&said))).to_vec();
    let certificate = QuorumCertificate { view, height, block: id, signatures };
    let prepared = Prepared { header: block.header(), certificate };
    let mut cluster = cluster();
    cluster.give(2, pbft(0, view_change(0, 2, Some(prepared)))).expect("the message is valid");
    assert!(
        cluster.wires.iter().any(|(.., message)| matches!(message, Message::Pbft(PbftMessage::Wanted(_))))
    );
    for sender in [1, 3] {
        assert_eq!(cluster.cores[2].view(), View::new(1));
        cluster.give(2, pbft(sender, view_change(sender, 2, None))).expect("the message is valid");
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
fn whoever_is_given_more_than_it_asked_for_knows_all_of_it_as_decided() {
    let mut cluster = cluster();
    cluster.cut = vec![3];
    for number in 0..3 {
        cluster
            .give(PRIMARY, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.settle();
    }
    let decided = cluster.committed[0].clone();
    let status = Status { view: View::new(1), decided: decided[0].certificate.clone() };
    cluster.give(3, pbft(0, PbftMessage::Status(status))).expect("the certificate is valid");
    let is_request = |message: &Message| matches!(message, Message::BlockRequest(_));
    let asked = cluster
        .wires
        .iter()
        .find(|(.., message)| is_request(message))
        .expect("the replica requests the missing block")
        .1;
    cluster
        .give(3, pbft(asked.place(), PbftMessage::Decided(decided)))
        .expect("the response matches a request");
    assert_eq!(cluster.cores[3].committed_height(), Height::new(3));
    assert_eq!(cluster.cores[3].high_qc().get().height, Height::new(3));
}

/// Tests rule PBFT-N4. After a restart, a replica may vote to commit a block that it has not prepared.
#[test]
fn a_block_is_stored_before_its_commit_is_signed() {
    let mut cluster = cluster();
    (0..3).for_each(|number| {
        cluster
            .give(PRIMARY, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity")
    });
    let mut held = Vec::new();
    while let Some((from, to, message)) = cluster.wires.pop_front() {
        if let (3, Message::Pbft(message)) = (to.place(), &message) {
            held.push((from.place(), message.clone()));
        } else if to.place() != 3 {
            cluster
                .give(to.place(), Input::Message { from, message })
                .expect("an honest message is accepted");
        }
    }
    let deliver = |cluster: &mut Cluster, is_wanted: &dyn Fn(&PbftMessage) -> bool| {
        for (from, message) in held.iter().filter(|(_, message)| is_wanted(message)) {
            cluster.give(3, pbft(*from, message.clone())).expect("an honest message is accepted");
        }
        cluster.wires.clear();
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
    let commits = |record: &Record| matches!(record, Record::Pbft(PbftRecord::Commit { .. }));
    assert!(cluster.journals[3].iter().any(commits));
    let is_its_block =
        |record: &Record| matches!(record, Record::Block(block) if block.height().number() == 1);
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
fn a_large_command_is_committed_once_the_links_carry_it_again() {
    let mut cluster = cluster();
    cluster
        .give(
            0,
            Input::Submit(Command::new([1], vec![7; 500_000]).expect("the command is within the size limit")),
        )
        .expect("the command queue has capacity");
    let is_large = |message: &Message| matches!(message, Message::Pbft(PbftMessage::PrePrepare(it)) if it.block.size_bytes() > 100_000);
    cluster.run_losing(120_000, |_, _, message| is_large(message));
    assert_eq!(cluster.cores[0].pending_commands(), 1);
    cluster.run_losing(60_000, |_, _, _| false);
    assert_eq!(cluster.cores[0].pending_commands(), 0);
}

/// Tests rule PBFT-V6. The primary fills blocks with its own commands, and in each step includes only one in
/// ten from each other submitter.
#[test]
fn a_primary_that_throttles_other_submitters_is_replaced() {
    let mut cluster = cluster();
    let numbered = |submitter: u16, number: u64| command(&format!("{submitter} {number}"));
    for step in 0..50 {
        for submitter in [0, 2, 3] {
            let batch = (0..10).map(|number| numbered(submitter, 10 * step + number)).collect();
            cluster.give(submitter, Input::QueueAll(batch)).expect("the command queue has capacity");
            cluster.give(submitter, Input::Seal).expect("the input is accepted");
            let (from, message) =
                (ReplicaIndex::new(submitter), Message::Commands(vec![numbered(submitter, step)]));
            cluster.give(PRIMARY, Input::Message { from, message }).expect("the command queue has capacity");
        }
        cluster
            .give(PRIMARY, Input::Submit(numbered(PRIMARY, step)))
            .expect("the command queue has capacity");
        cluster.run_losing(200, |_, to, message| to == PRIMARY && matches!(message, Message::Commands(_)));
    }
    assert_eq!((cluster.cores[0].view(), cluster.cores[0].pending_commands()), (View::new(2), 0));
}

/// Tests that the fairness check does not blame an honest primary (rule PBFT-V6).
#[test]
fn commands_that_their_submitter_keeps_from_the_primary_cause_no_view_change() {
    let mut cluster = cluster();
    for step in 0..30 {
        cluster
            .give(3, Input::Submit(command(&format!("hidden {step}"))))
            .expect("the command queue has capacity");
        cluster
            .give(0, Input::Submit(command(&format!("open {step}"))))
            .expect("the command queue has capacity");
        cluster.run_losing(200, |from, to, message| {
            (from, to) == (3, PRIMARY) && matches!(message, Message::Commands(_))
        });
    }
    assert!(cluster.cores.iter().all(|core| core.view() == View::new(1) && core.pending_commands() < 5));
}

fn suspecting_cluster() -> Cluster {
    let mut cluster = cluster();
    cluster.cores.iter_mut().for_each(Core::enable_suspicions);
    cluster
}

/// Tests that a suspicion does not stop its sender from voting (rule PBFT-V7).
#[test]
fn a_replica_votes_again_after_its_links_have_paused() {
    let mut cluster = suspecting_cluster();
    for paused in [3, 2] {
        cluster
            .give(paused, Input::Submit(command(&format!("during {paused}"))))
            .expect("the command queue has capacity");
        cluster.run_losing(2_500, |_, to, _| to == paused);
        cluster.run_losing(20_000, |_, _, _| false);
    }
    cluster.give(2, Input::Submit(command("after"))).expect("the command queue has capacity");
    cluster.run_losing(100, |from, _, _| from == 0);
    for core in &cluster.cores[1..] {
        assert_eq!(
            (core.view(), core.committed_height()),
            (View::new(1), Height::new(3)),
            "both previously paused replicas vote in the quorum"
        );
    }
}

/// Tests that a suspicion certificate survives a restart (rule PBFT-V7).
#[test]
fn a_replica_that_alone_saw_a_quorum_of_suspicions_takes_the_others_along_after_a_restart() {
    let mut cluster = suspecting_cluster();
    cluster.give(0, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.run_losing(1_000, |from, to, message| {
        from == PRIMARY
            || matches!(message, Message::Pbft(_))
                && (to != 3 || !matches!(message, Message::Pbft(PbftMessage::Suspicion(_))))
    });
    let asked = |journal: &Vec<Record>| {
        journal.iter().any(|it| matches!(it, Record::Pbft(PbftRecord::ViewChange(_))))
    };
    assert_eq!(cluster.journals.iter().map(asked).collect::<Vec<_>>(), [false, false, false, true]);
    cluster.restart(3);
    cluster.cores[3].enable_suspicions();
    cluster.run_losing(0, |from, _, _| from == PRIMARY);
    assert_eq!((cluster.cores[0].view(), cluster.cores[0].pending_commands()), (View::new(2), 0));
}

/// Tests the validation of suspicions (rule PBFT-V7).
#[test]
fn forged_or_too_few_suspicions_change_no_view() {
    let (mut cluster, view) = (suspecting_cluster(), View::new(2));
    let bytes = crate::voting::certificate::suspicion_bytes(&committee_by(Protocol::Pbft, 4), view);
    let stolen = crate::Suspicion { view, signature: key(2).sign(&bytes) };
    assert!(cluster.give(0, pbft(3, PbftMessage::Suspicion(stolen))).is_err());
    for keys in [&[1, 2][..], &[1, 2, 2]] {
        let signatures =
            (1..).map(ReplicaIndex::new).zip(keys.iter().map(|of| key(*of).sign(&bytes))).collect();
        let certificate = crate::SuspicionCertificate { view, signatures };
        assert!(cluster.give(0, pbft(3, PbftMessage::Suspected(certificate))).is_err());
    }
    cluster
        .give(0, pbft(2, PbftMessage::Suspicion(stolen)))
        .expect("a suspicion from its own signer is accepted");
    let joins = |(.., message): &(_, _, Message)| matches!(message, Message::Pbft(PbftMessage::Suspicion(_)));
    assert!(!cluster.wires.iter().any(joins) && cluster.journals[0].is_empty());
}
