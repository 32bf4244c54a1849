//! Tests that limit how much one faulty replica can slow down the others (rules HS-P5, HS-P6).

use std::collections::BTreeMap;

use super::*;

/// Returns a timeout certificate for `view` whose highest QC is genesis.
fn ended(view: u64) -> TimeoutCertificate {
    let (committee, view) = (committee(4), View::new(view));
    let timeouts = [1, 2, 3].map(|sender| SignedTimeoutView {
        signer: ReplicaIndex::new(sender),
        high_qc_view: View::ZERO,
        signature: key(sender).sign(&timeout_statement(&committee, view, View::ZERO)),
    });
    TimeoutCertificate { view, timeouts: timeouts.to_vec(), high_qc: QuorumCertificate::genesis(&committee) }
}

/// Returns replica 1's proposal on top of genesis, for a view that it leads.
fn proposal_in(view: u64) -> Proposal {
    let committee = committee(4);
    let (justify, leader) = (QuorumCertificate::genesis(&committee), ReplicaIndex::new(1));
    let block = Arc::new(Block::new(View::new(view), leader, justify, crate::Payload::default()));
    let entry = (view > 1).then(|| ended(view - 1));
    let certificates = Digest::of(&certificates_bytes(block.justify(), entry.as_ref()));
    let statement = proposal_statement(&committee, block.view(), block.id(), certificates);
    Proposal { signature: key(1).sign(&statement), block, entry }
}

/// Returns a cluster whose replica 0 has passed views 1 to 4. Replica 1 led view 1 and sent nothing.
fn after_a_silent_turn() -> Cluster {
    let mut cluster = Cluster::new(4);
    cluster.give(0, Input::Submit(command("one"))).expect("the command queue has capacity");
    cluster.now = cluster.cores[0].next_timeout().expect("replica 0 is waiting for replica 1's proposal");
    cluster.give(0, Input::Timer).expect("a timer input never fails");
    for view in 1..=4 {
        let high_qc = QuorumCertificate::genesis(&committee(4));
        let message = Message::Certificates(Certificates { high_qc, high_tc: Some(ended(view)) });
        cluster
            .give(0, Input::Message { from: ReplicaIndex::new(2), message })
            .expect("the message is valid");
    }
    assert_eq!(cluster.cores[0].view(), View::new(5), "replica 1 leads again");
    cluster
}

/// Tests when a leader stops counting as silent (rule HS-P5).
#[test]
fn only_what_is_new_in_its_view_ends_the_silence_of_a_leader() {
    let certified = |view| {
        let high_qc = certificate(4, &proposal_in(view).block);
        Message::Certificates(Certificates { high_qc, high_tc: None })
    };
    let cases = [
        ("the leader's proposal for the view that it missed", Message::Proposal(proposal_in(1)), false),
        ("a certificate for a past view", certified(1), false),
        ("the leader's proposal for the current view", Message::Proposal(proposal_in(5)), true),
        ("the certificate that ends this view", certified(5), true),
    ];
    for (what, message, is_heard) in cases {
        let mut cluster = after_a_silent_turn();
        assert!(
            cluster.cores[0].hotstuff().misses(ReplicaIndex::new(1)),
            "replica 1 missed its turn as leader"
        );
        for from in [1, 3, 1] {
            let message = message.clone();
            // A duplicate may be rejected. The test checks only its effect on the state.
            let _ = cluster.give(0, Input::Message { from: ReplicaIndex::new(from), message });
        }
        assert_eq!(cluster.cores[0].hotstuff().misses(ReplicaIndex::new(1)), !is_heard, "{what}");
    }
}

/// Tests the handling of stale timeouts (rule HS-P6).
#[test]
fn a_timeout_that_teaches_nothing_is_answered_and_not_verified() {
    let committee = committee(4);
    let genesis = QuorumCertificate::genesis(&committee);
    let news = certificate(4, &proposal_in(1).block);
    let cases = [
        ("all certificates are already known", 3, &genesis, Some(ended(2)), true),
        ("a QC higher than the replica's highest", 3, &news, Some(ended(2)), false),
        ("a certificate that leads to a later view", 3, &genesis, Some(ended(5)), false),
        ("a timeout for the current view", 5, &genesis, None, false),
    ];
    for (what, view, high_qc, entry, is_dropped) in cases {
        let mut cluster = after_a_silent_turn();
        cluster.wires.clear();
        let (view, from) = (View::new(view), ReplicaIndex::new(3));
        // The signature is not the sender's, so the timeout is rejected if it is verified.
        let signature = key(2).sign(&timeout_statement(&committee, view, high_qc.view));
        let timeout = Timeout { view, high_qc: high_qc.clone(), entry, sender: from, signature };
        let taken = cluster.give(0, Input::Message { from, message: Message::Timeout(timeout) });
        assert_eq!(taken.is_ok(), is_dropped, "{what}: {taken:?}");
        let is_answer = |(_, to, message): &(ReplicaIndex, ReplicaIndex, Message)| {
            *to == from && matches!(message, Message::Certificates(_))
        };
        assert_eq!(cluster.wires.iter().any(is_answer), is_dropped, "{what}");
    }
}

/// Checks that HS-P6 does not skip a stale timeout whose certificate reveals a lost journal (rule CONS-R2).
#[test]
fn a_timeout_of_a_view_that_is_over_still_shows_that_the_journal_is_lost() {
    let committee = committee(4);
    let mut cluster = after_a_silent_turn();
    let high_qc = signed_by([1, 2, 3], &committee, &proposal_in(9).block);
    let message = Message::Certificates(Certificates { high_qc, high_tc: None });
    cluster.give(0, Input::Message { from: FAR, message }).expect("the certificate is valid");
    assert!(cluster.cores[0].forgotten().is_none(), "only other replicas signed the certificate");

    let (view, high_qc) = (View::new(6), certificate(4, &proposal_in(5).block));
    let signature = key(3).sign(&timeout_statement(&committee, view, high_qc.view));
    let from = ReplicaIndex::new(3);
    let timeout = Timeout { view, high_qc, entry: None, sender: from, signature };
    cluster
        .give(0, Input::Message { from, message: Message::Timeout(timeout) })
        .expect("the signature is valid");
    assert_eq!(cluster.cores[0].forgotten(), Some(View::new(5)));
}

/// The one replica with high latency to all others. The others have low latency to each other.
const FAR: ReplicaIndex = ReplicaIndex::new(2);

/// A test cluster with simulated network latency.
struct Distant {
    cluster: Cluster,
    travelling: BTreeMap<(Millis, usize), (ReplicaIndex, ReplicaIndex, Message)>,
    sent: usize,
}

impl Distant {
    /// Delivers the next message or fires the next timers. It keeps a command pending, so the cluster never
    /// goes idle.
    fn step(&mut self, is_cut_off: bool) {
        let Self { cluster, travelling, sent } = self;
        if cluster.cores[1].pending_commands() == 0 {
            cluster
                .give(1, Input::Submit(command(&sent.to_string())))
                .expect("the command queue has capacity");
        }
        for (from, to, message) in std::mem::take(&mut cluster.wires) {
            let is_far = from == FAR || to == FAR;
            if !(is_far && is_cut_off) {
                let arrives = cluster.now.plus(Millis::new(if is_far { 200 } else { 1 }));
                *sent += 1;
                travelling.insert((arrives, *sent), (from, to, message));
            }
        }
        let timer = cluster.cores.iter().filter_map(Core::next_timeout).min();
        let arrival = travelling.first_key_value().map(|((at, _), _)| *at);
        let next =
            timer.into_iter().chain(arrival).min().expect("a timer is running or a message is in flight");
        cluster.now = cluster.now.max(next);
        if arrival == Some(next)
            && let Some((_, (from, to, message))) = travelling.pop_first()
        {
            // A message that arrives too late or too early may be rejected.
            let _ = cluster.give(to.place(), Input::Message { from, message });
        } else {
            (0..4).for_each(|place| cluster.give(place, Input::Timer).expect("a timer input never fails"));
        }
    }

    fn are_all_without(&self) -> bool {
        [0, 1, 3].iter().all(|near| self.cluster.cores[*near].hotstuff().misses(FAR))
    }
}

/// Tests that a silent leader occasionally gets a full timeout (rule HS-P5).
#[test]
fn a_leader_whose_round_trip_is_longer_than_the_short_timer_comes_back() {
    let mut distant = Distant { cluster: Cluster::new(4), travelling: BTreeMap::new(), sent: 0 };
    while !distant.are_all_without() {
        distant.step(true);
    }
    let back = distant.cluster.cores[1].view().number();
    while distant.are_all_without() {
        distant.step(false);
        let rounds = (distant.cluster.cores[1].view().number() - back) / 4;
        assert!(rounds <= 17, "replica 2 should get a full timeout within 17 rounds");
    }
}
