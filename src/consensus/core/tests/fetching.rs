//! Tests of fetching missed blocks: which peer is asked, and how responses are handled (rules CONS-F1,
//! CONS-F2).

use super::*;

#[test]
fn a_replica_that_was_down_fetches_the_blocks_it_missed() {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.disconnected = vec![3];
    for number in 0..10 {
        cluster
            .handle_input(0, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
        while cluster.cores[0].is_awake() {
            cluster.run_timers();
        }
    }
    cluster.disconnected.clear();
    cluster.handle_input(0, Input::PeerConnected(ReplicaIndex::new(3))).expect("the input is accepted");
    cluster.deliver_all();
    assert_eq!(cluster.commits[3], cluster.commits[0]);
}

#[test]
fn blocks_that_do_not_fit_in_one_response_are_fetched_in_several() {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.disconnected = vec![3];
    // Consecutive blocks of 2.5 MiB each. A response holds two, but some of them need three blocks to be
    // committed.
    for number in 0..6u8 {
        let large =
            Command::new(vec![number], vec![number; 5 << 19]).expect("the command is within the size limit");
        cluster.handle_input(0, Input::Submit(large)).expect("the command queue has capacity");
        cluster.deliver_all();
        while cluster.cores[0].is_awake() {
            cluster.run_timers();
        }
    }
    cluster.disconnected.clear();
    cluster.handle_input(0, Input::PeerConnected(ReplicaIndex::new(3))).expect("the input is accepted");
    cluster.deliver_all();
    for _ in 0..20 {
        cluster.now = cluster.now.plus(Millis::from_secs(1));
        for index in 0..4 {
            cluster.handle_input(index, Input::Timer).expect("a timer input never fails");
        }
        cluster.deliver_all();
    }
    assert_eq!(cluster.commits[3], cluster.commits[0]);
}

#[test]
fn a_burst_of_identical_requests_gets_one_response() {
    let mut cluster = InMemoryCoreCluster::new(4);
    for number in 0..4 {
        cluster
            .handle_input(number, Input::Submit(command(&number.to_string())))
            .expect("the command queue has capacity");
        cluster.deliver_all();
    }
    let tip = cluster.cores[0].high_qc().get().clone();
    let request = BlockRequest { above: Height::ZERO, target: tip.block, target_height: tip.height };
    let late = Timeout {
        view: View::new(1),
        high_qc: QuorumCertificate::genesis(&committee(4)),
        entry: None,
        sender: ReplicaIndex::new(3),
        signature: key(3).sign(&timeout_statement(&committee(4), View::new(1), View::ZERO)),
    };
    let asked =
        [Message::BlockRequest(request), Message::Timeout(late), Message::Commands(vec![command("0")])];
    cluster.now = Millis::from_secs(1_000);
    for message in asked {
        cluster.in_flight.clear();
        for _ in 0..10 {
            let from = ReplicaIndex::new(3);
            cluster
                .handle_input(0, Input::Message { from, message: message.clone() })
                .expect("an honest message is accepted");
        }
        assert_eq!(cluster.in_flight.len(), 1, "{message:?}: {:?}", cluster.in_flight);
    }
}

/// Drains the in-flight messages, and returns the block requests among them with their recipients.
fn take_block_requests(cluster: &mut InMemoryCoreCluster) -> Vec<(ReplicaIndex, BlockRequest)> {
    let mut requests = Vec::new();
    for (_, to, message) in std::mem::take(&mut cluster.in_flight) {
        if let Message::BlockRequest(request) = message {
            requests.push((to, request));
        }
    }
    requests
}

/// Returns a chain with one block for each of the first `views` views, each with its certificate.
fn certified_chain(views: u64) -> Vec<(Arc<Block>, QuorumCertificate)> {
    let mut chain = Vec::new();
    let mut justify = QuorumCertificate::genesis(&committee(4));
    for view in 1..=views {
        let payload = crate::Payload::new(vec![command(&view.to_string())]);
        let leader = ReplicaIndex::new(u16::try_from(view % 4).expect("the remainder is below 4"));
        let block = Arc::new(Block::new(View::new(view), leader, justify, payload));
        justify = certificate(4, &block);
        chain.push((block, justify.clone()));
    }
    chain
}

/// Delivers a quorum certificate to replica 3.
fn deliver_certificate(cluster: &mut InMemoryCoreCluster, high_qc: &QuorumCertificate) {
    let certificates = HighestCertificates { high_qc: high_qc.clone(), high_tc: None };
    let from = ReplicaIndex::new(1);
    cluster
        .handle_input(3, Input::Message { from, message: Message::Certificates(certificates) })
        .expect("the message is valid");
}

/// Delivers a fetch response with one block to replica 3.
fn deliver_response(
    cluster: &mut InMemoryCoreCluster,
    from: ReplicaIndex,
    (block, tip): &(Arc<Block>, QuorumCertificate),
) -> Result<(), InputRejection> {
    let response = BlockResponse { blocks: vec![Arc::clone(block)], tip: tip.clone() };
    cluster.handle_input(3, Input::Message { from, message: Message::BlockResponse(response) })
}

#[test]
fn a_response_without_new_blocks_does_not_trigger_an_immediate_request() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let chain = certified_chain(2);
    deliver_certificate(&mut cluster, &chain[1].1);
    let (peer, _) = *take_block_requests(&mut cluster).first().expect("the certified block is missing");
    deliver_response(&mut cluster, peer, &chain[0]).expect("the block is part of the chain");
    let (second, _) =
        *take_block_requests(&mut cluster).first().expect("a useful response triggers the next request");
    assert_ne!(second, peer, "requests rotate among the signers");
    deliver_response(&mut cluster, second, &chain[0]).expect("the repeated block is still part of the chain");
    assert_eq!(take_block_requests(&mut cluster), [], "a response without new blocks triggers no request");
    assert_eq!(
        deliver_response(&mut cluster, second, &chain[0]),
        Err(InputRejection::Unsolicited),
        "only one response per request is accepted"
    );
    cluster.now = cluster.cores[3].next_timeout().expect("the fetch is still in progress");
    cluster.handle_input(3, Input::Timer).expect("a timer input never fails");
    let next = take_block_requests(&mut cluster);
    assert!(next.len() == 1 && next[0].0 != second, "the next signer is asked: {next:?}");
}

/// Tests the case in which a peer's fetch response has space for only one block, and the requesting replica
/// already has the first uncommitted block.
#[test]
fn a_fetch_continues_above_a_known_uncommitted_block() {
    let mut cluster = InMemoryCoreCluster::new(4);
    let chain = certified_chain(6);
    deliver_certificate(&mut cluster, &chain[2].1);
    for block in &chain[..3] {
        let (peer, _) = *take_block_requests(&mut cluster).first().expect("the missing block is requested");
        deliver_response(&mut cluster, peer, block).expect("the next block of the chain is accepted");
    }
    deliver_certificate(&mut cluster, &chain[5].1);
    let (peer, request) =
        *take_block_requests(&mut cluster).first().expect("the three missing blocks are requested");
    assert_eq!(request.above, Height::new(2), "the third block is not committed yet");
    deliver_response(&mut cluster, peer, &chain[2]).expect("the requested block is accepted");
    cluster.now = cluster.now.plus(Millis::from_secs(10));
    cluster.handle_input(3, Input::Timer).expect("a timer input never fails");
    for block in &chain[3..] {
        let (peer, request) =
            *take_block_requests(&mut cluster).first().expect("the missing block is requested");
        assert_eq!(request.above.next(), block.0.height());
        deliver_response(&mut cluster, peer, block).expect("the next block of the chain is accepted");
    }
    assert_eq!(cluster.cores[3].committed_height(), Height::new(5));
}
