//! Tests at the highest view and the highest height, which only a quorum of faulty replicas can reach.
//!
//! No higher view or height exists, so the replica makes no more progress. It must not hang or panic on
//! any input.

use super::{faulty::timeout_certificate, *};
use crate::{Checkpoint, CheckpointCertificate, checkpoints::checkpoint::checkpoint_statement};

const PEERS: [u16; 3] = [1, 2, 3];

fn deliver(cluster: &mut InMemoryCoreCluster, from: u16, message: Message) {
    let from = ReplicaIndex::new(from);
    cluster.handle_input(0, Input::Message { from, message }).expect("the message is valid");
}

#[test]
fn a_quorum_in_the_highest_view_leaves_a_hotstuff_replica_in_that_view() {
    let (committee, view) = (committee(4), View::new(u64::MAX));
    let genesis = QuorumCertificate::genesis(&committee);
    let vote = |peer| {
        let (height, block) = (Height::new(1), genesis.block);
        let signature = key(peer).sign(&vote_statement(&committee, view, height, block));
        Message::Vote(Vote { view, height, block, voter: ReplicaIndex::new(peer), signature })
    };
    let timeout = |peer| {
        let signature = key(peer).sign(&timeout_statement(&committee, view, View::ZERO));
        let sender = ReplicaIndex::new(peer);
        Message::Timeout(Timeout { view, high_qc: genesis.clone(), entry: None, sender, signature })
    };
    for messages in [PEERS.map(vote), PEERS.map(timeout)] {
        let mut cluster = InMemoryCoreCluster::new(4);
        let high_tc = Some(timeout_certificate(u64::MAX - 1));
        deliver(
            &mut cluster,
            1,
            Message::Certificates(HighestCertificates { high_qc: genesis.clone(), high_tc }),
        );
        for (peer, message) in PEERS.into_iter().zip(messages) {
            deliver(&mut cluster, peer, message);
        }
        assert_eq!(cluster.cores[0].view(), view);
    }
}

#[test]
fn a_replica_installs_a_checkpoint_at_the_highest_height_and_stays_there() {
    let (view, height) = (View::new(1), Height::new(u64::MAX));
    let snapshot = StateSnapshot::from_bytes(b"state").expect("the size is within the limit");
    for protocol in [Protocol::HotStuff2, Protocol::ChainedHotStuff, Protocol::Pbft] {
        let committee = committee_with_protocol(protocol, 4);
        let signed_by_peers = |statement: Vec<u8>| {
            Vec::from(PEERS.map(|peer| (ReplicaIndex::new(peer), key(peer).sign(&statement))))
        };
        let genesis = QuorumCertificate::genesis(&committee);
        let block = Block::new(view, ReplicaIndex::new(1), genesis, crate::Payload::default()).id();
        let signatures = signed_by_peers(vote_statement(&committee, view, height, block));
        let qc = QuorumCertificate { view, height, block, signatures };
        let checkpoint = Checkpoint { height, view, block, state: snapshot.id() };
        let signatures = signed_by_peers(checkpoint_statement(&committee, &checkpoint));
        let stable = StableCheckpoint { certificate: CheckpointCertificate { checkpoint, signatures }, qc };

        let mut cluster = InMemoryCoreCluster::with_protocol(protocol, 4);
        deliver(&mut cluster, 1, Message::Checkpoint(stable.clone()));
        for _ in 0..50 {
            let Some((_, peer, request)) = cluster.in_flight.pop_front() else {
                cluster.now = cluster.now.plus(Millis::from_secs(1));
                cluster.handle_input(0, Input::Timer).expect("a timer input never fails");
                continue;
            };
            if let Message::BlockRequest(request) = request {
                let pruned =
                    PrunedResponse { asked: CatchUpRequest::Blocks(request), checkpoint: stable.clone() };
                deliver(&mut cluster, peer.as_u16(), Message::Gone(pruned));
            } else if let Message::ChunkRequest(request) = request {
                deliver(&mut cluster, peer.as_u16(), Message::Chunks(chunk_response(&snapshot, request)));
            }
        }
        cluster.handle_input(0, Input::Submit(command("one"))).expect("the command queue has capacity");
        assert_eq!(cluster.cores[0].committed_height(), height, "{protocol:?}");
    }
}

#[test]
fn a_view_timeout_of_1_ms_grows_to_the_maximum() {
    let times = ViewTimeouts { base: Millis::new(1), most: Millis::new(8) };
    assert_eq!([1, u64::MAX].map(|failed| times.timeout_after_failures(failed)), [2, 8].map(Millis::new));
}
