//! Tests that limit how much one faulty replica can slow down the others (rules HS-P5, HS-P6).

use std::collections::BTreeMap;

use super::*;

/// Returns a timeout certificate for `view` whose highest QC is genesis.
pub(super) fn timeout_certificate(view: u64) -> TimeoutCertificate {
    let (committee, view) = (committee(4), View::new(view));
    let timeouts = [1, 2, 3].map(|sender| SignedTimeoutView {
        signer: ReplicaIndex::new(sender),
        high_qc_view: View::ZERO,
        signature: key(sender).sign(&timeout_statement(&committee, view, View::ZERO)),
    });
    TimeoutCertificate { view, timeouts: timeouts.to_vec(), high_qc: QuorumCertificate::genesis(&committee) }
}

/// Returns replica 1's proposal on top of genesis, for a view that it leads.
fn proposal_for_view(view: u64) -> Proposal {
    let committee = committee(4);
    let (justify, leader) = (QuorumCertificate::genesis(&committee), ReplicaIndex::new(1));
    let block = Arc::new(Block::new(View::new(view), leader, justify, crate::Payload::default()));
    let entry = (view > 1).then(|| timeout_certificate(view - 1));
    let certificates = Digest::of(&certificates_bytes(block.justify(), entry.as_ref()));
    let statement = proposal_statement(&committee, block.view(), block.id(), certificates);
    Proposal { signature: key(1).sign(&statement), block, entry }
}

/// Returns a cluster whose replica 0 has passed views 1 to 4. Replica 1 led view 1 and sent nothing.
fn cluster_after_silent_leader() -> InMemoryCoreCluster {
    let mut cluster = InMemoryCoreCluster::new(4);
    cluster.handle_input(0, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.now = cluster.cores[0].next_timeout().expect("replica 0 is waiting for replica 1's proposal");
    cluster.handle_input(0, Input::Timer).expect("a timer input never fails");
    for view in 1..=4 {
        let high_qc = QuorumCertificate::genesis(&committee(4));
        let message =
            Message::Certificates(HighestCertificates { high_qc, high_tc: Some(timeout_certificate(view)) });
        cluster
            .handle_input(0, Input::Message { from: ReplicaIndex::new(2), message })
            .expect("the message is valid");
    }
    assert_eq!(cluster.cores[0].view(), View::new(5), "replica 1 leads again");
    cluster
}

/// Tests which messages clear the "silent" status of a leader that failed to propose in its turn (rule
/// HS-P5).
#[test]
fn a_leader_counts_as_silent_until_a_proposal_or_certificate_for_the_current_view_arrives() {
    let certified = |view| {
        let high_qc = certificate(4, &proposal_for_view(view).block);
        Message::Certificates(HighestCertificates { high_qc, high_tc: None })
    };
    let cases = [
        ("the leader's proposal for the view that it missed", Message::Proposal(proposal_for_view(1)), false),
        ("a certificate for a past view", certified(1), false),
        ("the leader's proposal for the current view", Message::Proposal(proposal_for_view(5)), true),
        ("the certificate that ends this view", certified(5), true),
    ];
    for (what, message, is_received) in cases {
        let mut cluster = cluster_after_silent_leader();
        assert!(
            cluster.cores[0].hotstuff().is_leader_silent(ReplicaIndex::new(1)),
            "replica 1 missed its turn as leader"
        );
        for from in [1, 3, 1] {
            let message = message.clone();
            // A duplicate may be rejected. The test checks only its effect on the state.
            let _ = cluster.handle_input(0, Input::Message { from: ReplicaIndex::new(from), message });
        }
        assert_eq!(
            cluster.cores[0].hotstuff().is_leader_silent(ReplicaIndex::new(1)),
            !is_received,
            "{what}"
        );
    }
}

/// Tests the handling of stale timeouts (rule HS-P6).
#[test]
fn a_stale_timeout_is_answered_without_being_verified() {
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let news = certificate(4, &proposal_for_view(1).block);
    let cases = [
        ("all certificates are already known", 3, &genesis, Some(timeout_certificate(2)), true),
        ("a QC higher than the replica's highest", 3, &news, Some(timeout_certificate(2)), false),
        ("a certificate that leads to a later view", 3, &genesis, Some(timeout_certificate(5)), false),
        ("a timeout for the current view", 5, &genesis, None, false),
    ];
    for (what, view, high_qc, entry, is_dropped) in cases {
        let mut cluster = cluster_after_silent_leader();
        cluster.in_flight.clear();
        let (view, from) = (View::new(view), ReplicaIndex::new(3));
        // The signature is not the sender's, so the timeout is rejected if it is verified.
        let signature = key(2).sign(&timeout_statement(&committee, view, high_qc.view));
        let timeout = Timeout { view, high_qc: high_qc.clone(), entry, sender: from, signature };
        let taken = cluster.handle_input(0, Input::Message { from, message: Message::Timeout(timeout) });
        assert_eq!(taken.is_ok(), is_dropped, "{what}: {taken:?}");
        let is_answer = |(_, to, message): &(ReplicaIndex, ReplicaIndex, Message)| {
            *to == from && matches!(message, Message::Certificates(_))
        };
        assert_eq!(cluster.in_flight.iter().any(is_answer), is_dropped, "{what}");
    }
}

/// Checks that a timeout for a past view, which is normally not verified (rule HS-P6), is still processed if
/// its certificate shows that this replica's journal was lost (rule CONS-R2).
#[test]
fn a_timeout_for_a_past_view_still_reveals_a_lost_journal() {
    let committee = committee(4);
    let mut cluster = cluster_after_silent_leader();
    let high_qc = certificate_signed_by([1, 2, 3], &committee, &proposal_for_view(9).block);
    let message = Message::Certificates(HighestCertificates { high_qc, high_tc: None });
    cluster
        .handle_input(0, Input::Message { from: DISTANT_REPLICA, message })
        .expect("the certificate is valid");
    assert!(cluster.cores[0].lost_journal_view().is_none(), "only other replicas signed the certificate");

    let (view, high_qc) = (View::new(6), certificate(4, &proposal_for_view(5).block));
    let signature = key(3).sign(&timeout_statement(&committee, view, high_qc.view));
    let from = ReplicaIndex::new(3);
    let timeout = Timeout { view, high_qc, entry: None, sender: from, signature };
    cluster
        .handle_input(0, Input::Message { from, message: Message::Timeout(timeout) })
        .expect("the signature is valid");
    assert_eq!(cluster.cores[0].lost_journal_view(), Some(View::new(5)));
}

/// The one replica with high latency to all others. The others have low latency to each other.
const DISTANT_REPLICA: ReplicaIndex = ReplicaIndex::new(2);

/// A test cluster with simulated network latency.
struct ClusterWithLatency {
    cluster: InMemoryCoreCluster,
    in_flight: BTreeMap<(Millis, usize), (ReplicaIndex, ReplicaIndex, Message)>,
    sent: usize,
}

impl ClusterWithLatency {
    /// Delivers the next message or fires the next timers. It keeps a command pending, so the cluster never
    /// goes idle.
    fn step(&mut self, is_cut_off: bool) {
        let Self { cluster, in_flight, sent } = self;
        if cluster.cores[1].pending_commands() == 0 {
            cluster
                .handle_input(1, Input::Submit(command(&sent.to_string())))
                .expect("the command queue has capacity");
        }
        for (from, to, message) in std::mem::take(&mut cluster.in_flight) {
            let is_far = from == DISTANT_REPLICA || to == DISTANT_REPLICA;
            if !(is_far && is_cut_off) {
                let arrives = cluster.now.plus(Millis::new(if is_far { 200 } else { 1 }));
                *sent += 1;
                in_flight.insert((arrives, *sent), (from, to, message));
            }
        }
        let timer = cluster.cores.iter().filter_map(Core::next_timeout).min();
        let arrival = in_flight.first_key_value().map(|((at, _), _)| *at);
        let next =
            timer.into_iter().chain(arrival).min().expect("a timer is running or a message is in flight");
        cluster.now = cluster.now.max(next);
        if arrival == Some(next)
            && let Some((_, (from, to, message))) = in_flight.pop_first()
        {
            // A message that arrives too late or too early may be rejected.
            let _ = cluster.handle_input(to.as_u16(), Input::Message { from, message });
        } else {
            (0..4).for_each(|index| {
                cluster.handle_input(index, Input::Timer).expect("a timer input never fails");
            });
        }
    }

    fn is_distant_replica_marked_silent(&self) -> bool {
        [0, 1, 3].iter().all(|near| self.cluster.cores[*near].hotstuff().is_leader_silent(DISTANT_REPLICA))
    }
}

/// Tests that a leader with a shortened timeout, because it missed its turn, occasionally gets a full timeout
/// (rule HS-P5).
#[test]
fn a_leader_whose_round_trip_exceeds_the_short_timeout_recovers() {
    let mut distant =
        ClusterWithLatency { cluster: InMemoryCoreCluster::new(4), in_flight: BTreeMap::new(), sent: 0 };
    while !distant.is_distant_replica_marked_silent() {
        distant.step(true);
    }
    let back = distant.cluster.cores[1].view().number();
    while distant.is_distant_replica_marked_silent() {
        distant.step(false);
        let rounds = (distant.cluster.cores[1].view().number() - back) / 4;
        assert!(rounds <= 17, "replica 2 should get a full timeout within 17 rounds");
    }
}
