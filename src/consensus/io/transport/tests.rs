//! Tests of the links over real sockets.

use bytes::Bytes;
use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::client::TlsStream;

use super::{
    InboundFrame, LinkInbox, LinkSender, LinkTimings, LinksConfig, LinksError, MAX_FRAME_BYTES,
    MAX_INCOMING_FRAMES, MAX_OUTGOING_FRAMES, PeerLinks, SendError, SendPriority, fetch_epoch_end_proof,
    frame::{FrameReader, Greeting, Hello, LinkFrame, ProcessId, encode_frame},
};
use quorate_tls as tls;
use quorate_types::{Committee, Digest, Epoch, PublicKey, ReplicaIndex, SecretKey, UnixMillis};

/// Returns a fixed time, so the test clock never advances.
fn now() -> UnixMillis {
    UnixMillis::new(1_000_000)
}

/// Returns a fixed time 5 s ahead of `now`.
fn now_plus_5s() -> UnixMillis {
    UnixMillis::new(1_005_000)
}

fn replica_index(number: u16) -> ReplicaIndex {
    ReplicaIndex::new(number)
}

fn secret_key(number: u16) -> SecretKey {
    SecretKey::from_seed(&[u8::try_from(number + 1).expect("test committees are small"); 32])
}

fn committee(cluster: &str, epoch: u64, replicas: u16) -> Committee {
    let keys: Vec<PublicKey> = (0..replicas).map(|number| secret_key(number).public()).collect();
    Committee::new(Digest::of(cluster.as_bytes()), Epoch::new(epoch), keys).expect("the keys differ")
}

/// Returns the hello frame of a process in a two-replica committee.
fn hello_frame(process: u8) -> LinkFrame {
    let (hello, process) =
        (Hello::for_committee(&committee("c", 1, 2)), ProcessId::from_repeated_byte(process));
    LinkFrame::Hello(Greeting { hello, process, met: None })
}

/// Binds `count` listeners on free ports and returns them with their addresses.
async fn bind_listeners(count: u16) -> (Vec<Option<TcpListener>>, Vec<String>) {
    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..count {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        addresses.push(listener.local_addr().expect("it is bound").to_string());
        listeners.push(Some(listener));
    }
    (listeners, addresses)
}

struct LinkTestCluster {
    addresses: Vec<String>,
    replicas: Vec<Option<LinkTestReplica>>,
}

struct LinkTestReplica {
    links: PeerLinks,
    inbox: LinkInbox,
}

impl LinkTestReplica {
    fn start(committee: Committee, me: u16, listener: TcpListener, peers: Vec<String>) -> Self {
        let config = LinksConfig {
            past: super::PastEpochs::default(),
            committee,
            me: replica_index(me),
            secret: secret_key(me),
            listener,
            peers,
            now,
        };
        let (links, inbox) = PeerLinks::start(config).expect("the configuration is valid");
        Self { links, inbox }
    }

    fn sender(&self) -> LinkSender {
        self.links.sender()
    }

    async fn recv(&mut self) -> InboundFrame {
        with_deadline(self.inbox.recv()).await.expect("the links are running")
    }
}

impl LinkTestCluster {
    async fn with_replicas(replicas: u16) -> Self {
        let (mut listeners, addresses) = bind_listeners(replicas).await;
        let start = |me| {
            let listener = listeners[usize::from(me)].take().expect("each is taken once");
            Some(LinkTestReplica::start(committee("c", 1, replicas), me, listener, addresses.clone()))
        };
        let replicas = (0..replicas).map(start).collect();
        Self { addresses, replicas }
    }

    fn replica_mut(&mut self, number: usize) -> &mut LinkTestReplica {
        self.replicas[number].as_mut().expect("it was started")
    }

    async fn restart(&mut self, number: u16) {
        let replicas = u16::try_from(self.replicas.len()).expect("test committees are small");
        let address = &self.addresses[usize::from(number)];
        let listener = TcpListener::bind(address.as_str()).await.expect("its port is free again");
        let addresses = self.addresses.clone();
        self.replicas[usize::from(number)] =
            Some(LinkTestReplica::start(committee("c", 1, replicas), number, listener, addresses));
    }
}

/// Awaits a future and panics if it takes longer than 30 s.
async fn with_deadline<T>(waiting: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(30), waiting).await.expect("it happens within the deadline")
}

async fn wait_until(condition: impl Fn() -> bool) {
    with_deadline(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// Opens a raw connection that has completed the TLS handshake but has not sent a hello.
async fn connect(address: &str, as_secret: &SecretKey, to: u16) -> TlsStream<TcpStream> {
    let connector = tls::build_connector(as_secret, secret_key(to).public()).expect("TLS is set up");
    let tcp = TcpStream::connect(address).await.expect("the replica is listening");
    connector.connect(tls::server_name(), tcp).await.expect("the server presents the expected key")
}

/// Reads until the remote side closes the connection.
async fn wait_for_close(stream: &mut TlsStream<TcpStream>) {
    let mut rest = Vec::new();
    // A clean close and an error both count as closed.
    let _end = with_deadline(stream.read_to_end(&mut rest)).await;
}

#[tokio::test]
async fn four_replicas_reach_each_other_and_measure_their_clocks() {
    let mut cluster = LinkTestCluster::with_replicas(4).await;
    for from in 0..4_u8 {
        let sender = cluster.replica_mut(from.into()).sender();
        sender.broadcast(&Bytes::from(vec![from; 1000]), SendPriority::Urgent).expect("it is short");
        sender.broadcast(&Bytes::from(vec![from; 200_000]), SendPriority::Bulk).expect("it is short");
    }
    for to in 0..4 {
        let mut received = Vec::new();
        for _ in 0..6 {
            let InboundFrame { from, frame, .. } = cluster.replica_mut(to).recv().await;
            assert!(frame.iter().all(|byte| u16::from(*byte) == from.as_u16()), "sent by {from}");
            received.push((from.as_u16(), frame.len()));
        }
        received.sort_unstable();
        let expected: Vec<_> = (0..4_u16)
            .filter(|from| usize::from(*from) != to)
            .flat_map(|from| [(from, 1000), (from, 200_000)])
            .collect();
        assert_eq!(received, expected);
    }
    for number in 0..4 {
        let sender = cluster.replica_mut(number).sender();
        wait_until(|| sender.status().peers.iter().all(|peer| peer.round_trip.is_some())).await;
        let status = sender.status();
        assert_eq!(status.peers.len(), 3);
        for peer in status.peers {
            assert_eq!((peer.sent_frames, peer.sent_bytes), (2, 201_010), "to {}", peer.peer);
            assert_eq!((peer.received_frames, peer.received_bytes), (2, 201_010), "from {}", peer.peer);
            assert_eq!((peer.connects, peer.dropped_frames, peer.bad_frames), (1, 0, 0));
            assert_eq!((peer.sending_since, peer.receiving_since), (Some(now()), Some(now())));
            assert_eq!(peer.last_error, None);
        }
    }
}

#[tokio::test]
async fn a_replica_detects_that_the_clock_of_a_peer_is_ahead() {
    let (mut listeners, addresses) = bind_listeners(2).await;
    let mut start = |me: u16, now| {
        let listener = listeners[usize::from(me)].take().expect("each is taken once");
        let (committee, peers) = (committee("c", 1, 2), addresses.clone());
        PeerLinks::start(LinksConfig {
            past: super::PastEpochs::default(),
            committee,
            me: replica_index(me),
            secret: secret_key(me),
            listener,
            peers,
            now,
        })
        .expect("the configuration is valid")
    };
    let (right, _right_inbox) = start(0, now);
    let (wrong, _wrong_inbox) = start(1, now_plus_5s);
    for (links, expected) in [(&right, 5000_i64), (&wrong, -5000)] {
        let sender = links.sender();
        wait_until(|| sender.status().peers[0].clock_ahead_ms.is_some()).await;
        let peer = &sender.status().peers[0];
        let half = peer.round_trip.expect("it was measured").as_millis() / 2;
        let difference = peer.clock_ahead_ms.expect("it was measured") - expected;
        assert_eq!(u128::from(difference.unsigned_abs()), half, "the test clocks do not advance");
    }
}

#[tokio::test]
async fn an_unknown_key_is_rejected_in_the_handshake() {
    let mut cluster = LinkTestCluster::with_replicas(2).await;
    let stranger = SecretKey::from_seed(&[99; 32]);
    let mut stream = connect(&cluster.addresses[0], &stranger, 0).await;
    // The write may succeed, because the hello can be sent before the rejection arrives.
    let _sent = stream.write_all(&encode_frame(&hello_frame(9))).await;
    wait_for_close(&mut stream).await;
    let sender = cluster.replica_mut(0).sender();
    wait_until(|| sender.status().refused == 1).await;
    let refusal = sender.status().last_refusal.expect("there was one");
    assert!(refusal.contains(&stranger.public().id().to_string()), "{refusal}");
}

#[tokio::test]
async fn a_replica_at_the_address_of_another_replica_is_rejected() {
    let (mut listeners, mut addresses) = bind_listeners(3).await;
    addresses.swap(1, 2);
    let listener = listeners[0].take().expect("it is there");
    let asking = LinkTestReplica::start(committee("c", 1, 3), 0, listener, addresses.clone());
    let listener = listeners[1].take().expect("it is there");
    let _answering = LinkTestReplica::start(committee("c", 1, 3), 1, listener, addresses);
    let sender = asking.sender();
    wait_until(|| sender.status().peers[1].last_error.is_some()).await;
    let error = sender.status().peers[1].last_error.clone().expect("there is one");
    assert!(error.contains(&secret_key(1).public().id().to_string()), "{error}");
    assert_eq!(sender.status().peers[1].sending_since, None);
}

#[tokio::test]
async fn a_cluster_or_epoch_mismatch_is_reported_on_both_sides() {
    for (cluster, epoch) in [("other", 1), ("c", 2)] {
        let (mut listeners, addresses) = bind_listeners(2).await;
        let listener = listeners[0].take().expect("it is there");
        let one = LinkTestReplica::start(committee("c", 1, 2), 0, listener, addresses.clone());
        let listener = listeners[1].take().expect("it is there");
        let other = LinkTestReplica::start(committee(cluster, epoch, 2), 1, listener, addresses);
        one.sender()
            .send(replica_index(1), Bytes::from_static(b"x"), SendPriority::Urgent)
            .expect("there is a peer");
        for replica in [&one, &other] {
            let sender = replica.sender();
            wait_until(|| sender.status().peers[0].last_error.is_some()).await;
            let peer = sender.status().peers[0].clone();
            let error = peer.last_error.expect("there is one");
            assert!(error.contains("the peer uses") && error.contains("this replica uses"), "{error}");
            assert!(error.contains("epoch"), "{error}");
            assert_eq!((peer.sending_since, peer.received_frames), (None, 0));
        }
        assert_eq!(
            one.sender().status().peers[0].queued_frames,
            1,
            "the frame must not be sent to the wrong cluster"
        );
    }
}

#[tokio::test]
async fn a_replica_in_a_later_epoch_sends_the_epoch_end_proof_to_peers_and_former_members() {
    let (mut listeners, addresses) = bind_listeners(3).await;
    let mut start = |me: u16, epoch, replicas: u16, past| {
        let listener = listeners[usize::from(me)].take().expect("each is taken once");
        let (committee, peers) = (committee("c", epoch, replicas), addresses[..replicas.into()].to_vec());
        let config = LinksConfig {
            past,
            committee,
            me: replica_index(me),
            secret: secret_key(me),
            listener,
            peers,
            now,
        };
        PeerLinks::start(config).expect("the configuration is valid").0
    };
    let ended = Bytes::from_static(b"so it ended");
    let past = super::PastEpochs {
        endings: BTreeMap::from([(Epoch::new(1), ended.clone())]),
        members: vec![secret_key(2).public()],
    };
    let ahead = start(0, 2, 2, past);
    let behind = start(1, 1, 3, super::PastEpochs::default());
    let reported = with_deadline(behind.epoch_ending_channel().subscribe().wait_for(Option::is_some))
        .await
        .expect("the links are running")
        .clone();
    assert_eq!(reported, Some(ended.clone()));
    assert_eq!(*ahead.epoch_ending_channel().borrow(), None, "its own epoch has not ended");

    // The third replica is not a member of epoch 2, but still receives the ending.
    let cluster = Digest::of(b"c");
    let ask = async |epoch, asking, replica: u16| {
        let peer = (secret_key(replica).public(), addresses[usize::from(replica)].as_str());
        fetch_epoch_end_proof(cluster, Epoch::new(epoch), &secret_key(asking), peer).await
    };
    assert_eq!(ask(1, 2, 0).await.expect("a former member is admitted"), Some(ended));
    assert_eq!(ask(1, 2, 1).await.expect("it is a peer"), None, "this replica has no ending for the epoch");
    assert!(ask(1, 3, 0).await.is_err(), "an unknown key is rejected");
}

#[tokio::test]
async fn a_restarted_peer_is_reconnected_and_receives_the_queued_frames() {
    let mut cluster = LinkTestCluster::with_replicas(3).await;
    let sender = cluster.replica_mut(0).sender();
    sender
        .send(replica_index(1), Bytes::from_static(b"before"), SendPriority::Urgent)
        .expect("there is a peer");
    assert_eq!(cluster.replica_mut(1).recv().await.frame, "before");
    cluster.replicas[1] = None;
    wait_until(|| sender.status().peers[0].sending_since.is_none()).await;
    sender
        .send(replica_index(1), Bytes::from_static(b"while away"), SendPriority::Urgent)
        .expect("there is a peer");
    cluster.restart(1).await;
    assert_eq!(cluster.replica_mut(1).recv().await.frame, "while away");
    let status = sender.status();
    assert_eq!(status.peers[0].connects, 2);
    assert!(status.peers[0].last_error.is_some());
    assert_eq!(
        (status.peers[0].returned_processes, status.peers[0].says_key_in_use),
        (0, false),
        "a restart is not reported as a duplicate key"
    );
    let back = cluster.replica_mut(1).sender();
    back.send(replica_index(0), Bytes::from_static(b"back"), SendPriority::Urgent).expect("there is a peer");
    assert_eq!(cluster.replica_mut(0).recv().await.frame, "back");
    wait_until(|| sender.status().peers[0].receiving_since.is_some()).await;
}

#[tokio::test]
async fn an_invalid_frame_closes_the_connection_and_is_counted() {
    let mut cluster = LinkTestCluster::with_replicas(2).await;
    cluster.replicas[1] = None;
    let hello = encode_frame(&hello_frame(9));
    let too_long = u32::try_from(MAX_FRAME_BYTES + 1).expect("it fits").to_le_bytes();
    let bad = [
        [too_long.as_slice(), &[0]].concat(),
        vec![0, 0, 0, 0, 77],
        hello.clone(),
        encode_frame(&LinkFrame::Pong { number: 1, time: now() }),
    ];
    let sender = cluster.replica_mut(0).sender();
    for (count, frame) in (1..).zip(bad) {
        let mut stream = connect(&cluster.addresses[0], &secret_key(1), 0).await;
        stream.write_all(&hello).await.expect("it is read");
        let good = encode_frame(&LinkFrame::Data(Bytes::from_static(b"good")));
        stream.write_all(&[good, frame].concat()).await.expect("it is read");
        wait_for_close(&mut stream).await;
        wait_until(|| sender.status().peers[0].bad_frames == count).await;
        assert_eq!(cluster.replica_mut(0).recv().await.frame, "good");
    }
    let mut stream = connect(&cluster.addresses[0], &secret_key(1), 0).await;
    stream
        .write_all(&encode_frame(&LinkFrame::Data(Bytes::from_static(b"no hello"))))
        .await
        .expect("it is read");
    wait_for_close(&mut stream).await;
    wait_until(|| sender.status().peers[0].bad_frames == 5).await;
    assert_eq!(cluster.replica_mut(0).inbox.try_recv(), None);
}

#[tokio::test]
async fn a_newer_connection_of_a_peer_replaces_the_older() {
    let mut cluster = LinkTestCluster::with_replicas(2).await;
    cluster.replicas[1] = None;
    let hello = encode_frame(&hello_frame(9));
    let mut streams = Vec::new();
    for _ in 0..2 {
        let mut stream = connect(&cluster.addresses[0], &secret_key(1), 0).await;
        stream.write_all(&hello).await.expect("it is read");
        let answer = with_deadline(FrameReader::default().next(&mut stream)).await.expect("a hello comes");
        let LinkFrame::Hello(answer) = answer else { panic!("{answer:?}") };
        assert_eq!(answer.hello, Hello::for_committee(&committee("c", 1, 2)));
        // A pong shows that the connection is being served.
        stream.write_all(&encode_frame(&LinkFrame::Ping { number: 5 })).await.expect("it is read");
        let answer = with_deadline(FrameReader::default().next(&mut stream)).await.expect("a pong comes");
        assert_eq!(answer, LinkFrame::Pong { number: 5, time: now() });
        streams.push(stream);
    }
    wait_for_close(&mut streams[0]).await;
    streams[1]
        .write_all(&encode_frame(&LinkFrame::Data(Bytes::from_static(b"x"))))
        .await
        .expect("it is read");
    assert_eq!(cluster.replica_mut(0).recv().await.from, replica_index(1));
    assert!(cluster.replica_mut(0).sender().status().peers[0].receiving_since.is_some());
}

#[tokio::test]
async fn a_process_id_that_reappears_after_another_reveals_a_duplicate_key() {
    let mut cluster = LinkTestCluster::with_replicas(2).await;
    cluster.replicas[1] = None;
    let sender = cluster.replica_mut(0).sender();
    // Reconnects and a restart (7, then 8) are normal. When 7 connects again after 8, both must be running.
    let mut before = None;
    for (process, returned) in [(7, 0), (7, 0), (8, 0), (8, 0), (7, 1), (7, 1), (8, 2)] {
        let mut stream = connect(&cluster.addresses[0], &secret_key(1), 0).await;
        stream.write_all(&encode_frame(&hello_frame(process))).await.expect("it is read");
        let answer = with_deadline(FrameReader::default().next(&mut stream)).await.expect("a hello comes");
        let LinkFrame::Hello(answer) = answer else { panic!("{answer:?}") };
        if before.is_some() {
            assert_eq!(answer.met, before, "the response names the previous process");
        }
        before = Some(ProcessId::from_repeated_byte(process));
        assert_eq!(sender.status().peers[0].returned_processes, returned, "process {process}");
    }
}

#[tokio::test]
async fn a_duplicate_key_is_reported_to_both_processes() {
    let mut cluster = LinkTestCluster::with_replicas(2).await;
    let (peer, first) = (cluster.replica_mut(0).sender(), cluster.replica_mut(1).sender());
    wait_until(|| first.status().peers[0].connects > 0).await;
    // Start a second process with the same key. No peer dials it, but it dials out like the first.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let copy = LinkTestReplica::start(committee("c", 1, 2), 1, listener, cluster.addresses.clone());
    let second = copy.sender();
    for sender in [&first, &second] {
        wait_until(|| sender.status().peers[0].says_key_in_use).await;
    }
    wait_until(|| peer.status().peers[0].returned_processes > 0).await;
    assert!(!peer.status().peers[0].says_key_in_use, "the peer's own key is not duplicated");
}

#[tokio::test]
async fn a_replica_that_does_not_read_does_not_delay_other_peers() {
    let mut cluster = LinkTestCluster::with_replicas(3).await;
    let sender = cluster.replica_mut(0).sender();
    let large = Bytes::from(vec![1; 1_000_000]);
    for _ in 0..200 {
        sender.send(replica_index(1), large.clone(), SendPriority::Urgent).expect("there is a peer");
    }
    for index in 0..50_u8 {
        sender
            .send(replica_index(2), Bytes::from(vec![index]), SendPriority::Urgent)
            .expect("there is a peer");
        assert_eq!(cluster.replica_mut(2).recv().await.frame[..], [index]);
    }
    let peer = sender.status().peers[0].clone();
    assert!(peer.dropped_frames > 0 && peer.queued_bytes > 0, "{peer:?}");
}

#[tokio::test]
async fn a_flood_from_one_peer_does_not_delay_a_vote_from_another() {
    let mut cluster = LinkTestCluster::with_replicas(3).await;
    let (flooding, voting) = (cluster.replica_mut(1).sender(), cluster.replica_mut(2).sender());
    for _ in 0..MAX_OUTGOING_FRAMES {
        flooding
            .send(replica_index(0), Bytes::from_static(b"flood"), SendPriority::Urgent)
            .expect("there is a peer");
    }
    let reading = cluster.replica_mut(0).sender();
    wait_until(|| reading.status().peers[0].waiting_frames == MAX_INCOMING_FRAMES).await;
    voting
        .send(replica_index(0), Bytes::from_static(b"vote"), SendPriority::Urgent)
        .expect("there is a peer");
    wait_until(|| reading.status().peers[1].waiting_frames == 1).await;
    let first = [cluster.replica_mut(0).recv().await, cluster.replica_mut(0).recv().await];
    assert!(first.iter().any(|inbound| inbound.frame == "vote"), "{first:?}");
}

/// Timings with a short idle timeout.
const SHORT_TIMEOUTS: LinkTimings = LinkTimings {
    ping: Duration::from_millis(20),
    silence: Duration::from_millis(200),
    ..LinkTimings::DEFAULT
};

/// Timings that give a shutdown ample time on a slow machine, with pongs constantly in flight.
const LONG_FLUSH_TIMEOUT: LinkTimings =
    LinkTimings { ping: Duration::from_millis(1), flush: Duration::from_secs(30), ..LinkTimings::DEFAULT };

#[tokio::test]
async fn an_unresponsive_peer_is_detected_and_redialled() {
    for waiting in [0, 40] {
        let (mut listeners, addresses) = bind_listeners(2).await;
        let (committee, listener) = (committee("c", 1, 2), listeners[0].take().expect("it is there"));
        let config = LinksConfig {
            past: super::PastEpochs::default(),
            committee,
            me: replica_index(0),
            secret: secret_key(0),
            listener,
            peers: addresses,
            now,
        };
        let (links, _inbox) =
            PeerLinks::start_with_timings(config, SHORT_TIMEOUTS).expect("the configuration is valid");
        let sender = links.sender();
        for _ in 0..waiting {
            sender
                .send(replica_index(1), Bytes::from(vec![0; 1_000_000]), SendPriority::Bulk)
                .expect("there is a peer");
        }
        let acceptor =
            tls::build_acceptor(&secret_key(1), vec![secret_key(0).public()]).expect("TLS is set up");
        let mut silent = Vec::new();
        for connects in 1..=2 {
            let (tcp, _) = with_deadline(listeners[1].as_ref().expect("it is there").accept())
                .await
                .expect("the replica dials");
            let mut stream = with_deadline(acceptor.accept(tcp)).await.expect("it has its key");
            with_deadline(FrameReader::default().next(&mut stream)).await.expect("a hello comes");
            let hello = encode_frame(&hello_frame(9));
            stream.write_all(&hello).await.expect("it is read");
            silent.push(stream);
            wait_until(|| sender.status().peers[0].connects == connects).await;
            wait_until(|| sender.status().peers[0].sending_since.is_none()).await;
        }
        assert_eq!(sender.status().peers[0].last_error.as_deref(), Some("timed out waiting for the peer"));
    }
}

#[tokio::test]
async fn an_idle_inbound_connection_is_closed() {
    let (mut listeners, addresses) = bind_listeners(2).await;
    let (committee, listener) = (committee("c", 1, 2), listeners[0].take().expect("it is there"));
    let peers = addresses.clone();
    let config = LinksConfig {
        past: super::PastEpochs::default(),
        committee,
        me: replica_index(0),
        secret: secret_key(0),
        listener,
        peers,
        now,
    };
    let (links, _inbox) =
        PeerLinks::start_with_timings(config, SHORT_TIMEOUTS).expect("the configuration is valid");
    let mut stream = connect(&addresses[0], &secret_key(1), 0).await;
    let hello = encode_frame(&hello_frame(9));
    stream.write_all(&hello).await.expect("it is read");
    let sender = links.sender();
    wait_until(|| sender.status().peers[0].receiving_since.is_some()).await;
    wait_for_close(&mut stream).await;
    wait_until(|| sender.status().peers[0].receiving_since.is_none()).await;
}

#[tokio::test]
async fn a_slow_frame_does_not_time_out_while_bytes_keep_arriving() {
    let (mut listeners, addresses) = bind_listeners(2).await;
    let (committee, listener) = (committee("c", 1, 2), listeners[0].take().expect("it is there"));
    let peers = addresses.clone();
    let config = LinksConfig {
        past: super::PastEpochs::default(),
        committee,
        me: replica_index(0),
        secret: secret_key(0),
        listener,
        peers,
        now,
    };
    let (_links, mut inbox) =
        PeerLinks::start_with_timings(config, SHORT_TIMEOUTS).expect("the configuration is valid");
    let mut stream = connect(&addresses[0], &secret_key(1), 0).await;
    stream.write_all(&encode_frame(&hello_frame(9))).await.expect("it is read");
    let body = Bytes::from(vec![7; 8_000]);
    for piece in encode_frame(&LinkFrame::Data(body.clone())).chunks(1_000) {
        stream.write_all(piece).await.expect("the connection is open");
        stream.flush().await.expect("the connection is open");
        tokio::time::sleep(SHORT_TIMEOUTS.silence / 4).await;
    }
    assert_eq!(
        with_deadline(inbox.recv()).await,
        Some(InboundFrame { from: replica_index(1), frame: body, batch: None })
    );
}

#[tokio::test(start_paused = true)]
async fn frames_are_queued_during_a_short_outage_and_dropped_during_a_long_one() {
    // The peer's socket stays open but never responds.
    let (mut listeners, addresses) = bind_listeners(2).await;
    let listener = listeners[0].take().expect("it is there");
    let sending = LinkTestReplica::start(committee("c", 1, 2), 0, listener, addresses);
    let sender = sending.sender();
    let outage = super::dial::MAX_QUEUEING_OUTAGE;
    for (wait, queued, dropped) in [(outage / 2, 1, 0), (outage, 0, 2), (outage / 2, 0, 3)] {
        sender
            .send(replica_index(1), Bytes::from_static(b"vote"), SendPriority::Urgent)
            .expect("there is a peer");
        tokio::time::sleep(wait).await;
        let peer = &sender.status().peers[0];
        assert_eq!((peer.queued_frames, peer.dropped_frames), (queued, dropped));
    }
}

#[tokio::test]
async fn an_outage_is_measured_from_the_end_of_the_last_connection() {
    let mut cluster = LinkTestCluster::with_replicas(2).await;
    let sender = cluster.replica_mut(0).sender();
    let send = || sender.send(replica_index(1), Bytes::from_static(b"vote"), SendPriority::Urgent);
    send().expect("there is a peer");
    assert_eq!(cluster.replica_mut(1).recv().await.frame, "vote");
    tokio::time::pause();
    tokio::time::advance(super::dial::MAX_QUEUEING_OUTAGE).await;
    cluster.replicas[1] = None;
    tokio::time::resume();
    wait_until(|| sender.status().peers[0].sending_since.is_none()).await;
    send().expect("there is a peer");
    tokio::time::pause();
    tokio::time::sleep(super::dial::MAX_QUEUEING_OUTAGE / 2).await;
    let peer = &sender.status().peers[0];
    assert_eq!((peer.queued_frames, peer.dropped_frames), (1, 0));
}

#[tokio::test]
async fn a_full_queue_drops_its_oldest_frames() {
    let (mut listeners, addresses) = bind_listeners(2).await;
    let listener = listeners[0].take().expect("it is there");
    drop(listeners);
    let sending = LinkTestReplica::start(committee("c", 1, 2), 0, listener, addresses.clone());
    let sender = sending.sender();
    for index in 0..MAX_OUTGOING_FRAMES + 10 {
        sender
            .send(replica_index(1), Bytes::from(index.to_string()), SendPriority::Urgent)
            .expect("there is a peer");
    }
    let peer = sender.status().peers[0].clone();
    assert_eq!((peer.dropped_frames, peer.queued_frames), (10, MAX_OUTGOING_FRAMES));
    let listener = TcpListener::bind(&addresses[1]).await.expect("the port is free again");
    let mut receiving = LinkTestReplica::start(committee("c", 1, 2), 1, listener, addresses);
    for index in 10..MAX_OUTGOING_FRAMES + 10 {
        assert_eq!(receiving.recv().await.frame, index.to_string());
    }
}

#[tokio::test]
async fn an_undeliverable_frame_is_rejected_immediately() {
    let mut cluster = LinkTestCluster::with_replicas(2).await;
    let sender = cluster.replica_mut(0).sender();
    for to in [0, 2] {
        let refused = sender.send(replica_index(to), Bytes::new(), SendPriority::Urgent);
        assert_eq!(refused, Err(SendError::NoSuchPeer(replica_index(to))));
    }
    let bytes = MAX_FRAME_BYTES + 1;
    let refused = sender.broadcast(&Bytes::from(vec![0; bytes]), SendPriority::Bulk);
    assert_eq!(refused, Err(SendError::TooLong { bytes }));
    sender
        .broadcast(&Bytes::from(vec![0; bytes - 1]), SendPriority::Bulk)
        .expect("the limit itself is allowed");
    assert_eq!(cluster.replica_mut(1).recv().await.frame.len(), bytes - 1);
}

#[tokio::test]
async fn a_shutdown_flushes_queued_frames_and_closes_the_inbox() {
    let (mut listeners, addresses) = bind_listeners(2).await;
    let (committee, listener) = (committee("c", 1, 2), listeners[0].take().expect("it is there"));
    let peers = addresses.clone();
    let config = LinksConfig {
        past: super::PastEpochs::default(),
        committee: committee.clone(),
        me: replica_index(0),
        secret: secret_key(0),
        listener,
        peers,
        now,
    };
    let (ending, mut inbox) =
        PeerLinks::start_with_timings(config, LONG_FLUSH_TIMEOUT).expect("the configuration is valid");
    let listener = listeners[1].take().expect("it is there");
    let mut receiving = LinkTestReplica::start(committee, 1, listener, addresses.clone());
    let sender = ending.sender();
    wait_until(|| sender.status().peers[0].round_trip.is_some()).await;
    for _ in 0..100 {
        sender
            .send(replica_index(1), Bytes::from(vec![7; 10_000]), SendPriority::Bulk)
            .expect("there is a peer");
    }
    with_deadline(ending.shutdown()).await;
    assert_eq!(with_deadline(inbox.recv()).await, None);
    for _ in 0..100 {
        assert_eq!(receiving.recv().await.frame.len(), 10_000);
    }
    TcpListener::bind(&addresses[0]).await.expect("the port is free again");
}

#[tokio::test]
async fn an_inconsistent_configuration_is_rejected() {
    let (mut listeners, addresses) = bind_listeners(2).await;
    let mut config = |me: u16, key: u16, peers: &[String]| LinksConfig {
        past: super::PastEpochs::default(),
        committee: committee("c", 1, 2),
        me: replica_index(me),
        secret: secret_key(key),
        listener: listeners.pop().flatten().expect("there is another"),
        peers: peers.to_vec(),
        now,
    };
    let swapped = PeerLinks::start(config(0, 1, &addresses)).map(|_| ());
    assert!(matches!(swapped, Err(LinksError::NotMyPlace { me }) if me == replica_index(0)));
    let short = PeerLinks::start(config(0, 0, &addresses[..1])).map(|_| ());
    assert!(matches!(short, Err(LinksError::Addresses { replicas: 2, got: 1 })));
}

#[tokio::test]
async fn idle_unauthenticated_connections_do_not_lock_out_peers() {
    let (mut listeners, addresses) = bind_listeners(2).await;
    let listener = listeners[0].take().expect("it is there");
    let mut replica = LinkTestReplica::start(committee("c", 1, 2), 0, listener, addresses.clone());
    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(TcpStream::connect(&addresses[0]).await.expect("the replica is listening"));
    }
    let sender = replica.sender();
    wait_until(|| sender.status().refused >= 44).await;
    let listener = listeners[1].take().expect("it is there");
    let peer = LinkTestReplica::start(committee("c", 1, 2), 1, listener, addresses);
    peer.sender()
        .send(replica_index(0), Bytes::from_static(b"x"), SendPriority::Urgent)
        .expect("there is a peer");
    assert_eq!(replica.recv().await.frame, "x");
    assert_eq!(idle.len(), 300);
}

/// The handles must be `Send` and `Sync`, because several threads use them.
#[test]
fn handles_can_be_sent_between_threads() {
    fn assert_send_and_sync<T: Send + Sync>() {}
    assert_send_and_sync::<LinkSender>();
    assert_send_and_sync::<LinkInbox>();
    assert_send_and_sync::<Arc<PeerLinks>>();
}
