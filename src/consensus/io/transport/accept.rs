//! Inbound connections, which a replica accepts from its peers and receives frames on. See rules TRANSPORT-1,
//! TRANSPORT-3, TRANSPORT-6 and TRANSPORT-7.
//!
//! Invariant: nothing is read into the inbox until the remote side has been authenticated as a peer.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::{
    HANDSHAKE_TIMEOUT,
    error::{FrameError, LinkError},
    frame::{FrameReader, HEADER_BYTES, LinkFrame, ProcessId, encode_frame},
    inbox::InboxClosedError,
    shared::{PeerLinkState, SharedLinkState, lock},
};
use quorate_tls as tls;
use quorate_types::ReplicaIndex;

/// The maximum number of unauthenticated connections. When another one arrives, the oldest connection from
/// the IP address with the most connections is closed. A real peer authenticates within milliseconds, so an
/// attacker that only holds connections open cannot lock peers out, no matter how fast it opens new ones.
const MAX_PENDING_HANDSHAKES: usize = 256;

/// The backoff after `accept` fails because no file descriptor is available.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A connection that has not been authenticated yet.
struct Handshake {
    from: IpAddr,
    task: AbortHandle,
    done: Arc<AtomicBool>,
}

/// Accepts connections until it is cancelled. Cancelling it also closes all accepted connections.
pub(super) async fn accept_all(
    shared: Arc<SharedLinkState>,
    listener: TcpListener,
    acceptor: TlsAcceptor,
) -> Infallible {
    let mut connections = JoinSet::new();
    let mut handshakes: VecDeque<Handshake> = VecDeque::new();
    loop {
        let (tcp, from) = match listener.accept().await {
            Ok((tcp, from)) => (tcp, from.ip()),
            Err(error) => {
                // The process may be out of file descriptors, so back off instead of spinning.
                shared.record_refusal(&LinkError::Io(error));
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        // Forget the connections that have closed, and the handshakes that have finished.
        while connections.try_join_next().is_some() {}
        handshakes.retain(|handshake| !handshake.done.load(Ordering::Relaxed));
        // Evict instead of refusing, so that connections that never authenticate cannot lock peers out.
        if handshakes.len() >= MAX_PENDING_HANDSHAKES
            && let Some(oldest) = eviction_index(handshakes.iter().map(|handshake| handshake.from))
                .and_then(|index| handshakes.remove(index))
        {
            oldest.task.abort();
            shared.record_refusal(&LinkError::HandshakeTimeout);
        }
        // The connection's task sets this once its handshake has ended.
        let done = Arc::new(AtomicBool::new(false));
        let task = connections.spawn(handle_connection(
            Arc::clone(&shared),
            acceptor.clone(),
            tcp,
            Arc::clone(&done),
        ));
        handshakes.push_back(Handshake { from, task, done });
    }
}

/// Returns the index of the oldest connection from the address with the most connections. On a tie, the
/// address that connected first is chosen.
fn eviction_index(from: impl Iterator<Item = IpAddr>) -> Option<usize> {
    let mut count_and_first_index: BTreeMap<IpAddr, (usize, Reverse<usize>)> = BTreeMap::new();
    for (index, address) in from.enumerate() {
        let (connections, _first_index) = count_and_first_index.entry(address).or_insert((0, Reverse(index)));
        *connections += 1;
    }
    count_and_first_index.into_values().max().map(|(_, Reverse(first))| first)
}

/// Handles one accepted connection from the handshake until it closes. Sets `done` when the handshake ends,
/// so that the connection can no longer be evicted.
async fn handle_connection(
    shared: Arc<SharedLinkState>,
    acceptor: TlsAcceptor,
    tcp: TcpStream,
    done: Arc<AtomicBool>,
) {
    let opened = timeout(HANDSHAKE_TIMEOUT, InboundConnection::open(&shared, &acceptor, tcp)).await;
    done.store(true, Ordering::Relaxed);
    match opened.unwrap_or(Err(LinkError::HandshakeTimeout)) {
        Ok(HandshakeOutcome::Connected(mut connection)) => {
            // A replica that has left the committee accepts connections, but has no peers.
            let Some(peer) = shared.peer(connection.from) else { return };
            let error = connection.serve_until_replaced(&shared, peer).await;
            peer.record_error(&error);
        }
        Ok(HandshakeOutcome::BadHello(connection, error)) => {
            if let Some(peer) = shared.peer(connection.from) {
                peer.record_error(&error);
            }
        }
        // A probe only needs the response to its hello.
        Ok(HandshakeOutcome::Probe) => {}
        Err(error) => shared.record_refusal(&error),
    }
}

/// The result of a handshake with an authenticated remote side.
enum HandshakeOutcome {
    /// A member of the committee sent a hello that matches this replica's.
    Connected(InboundConnection),
    /// A member of the committee sent an invalid or different hello.
    BadHello(InboundConnection, LinkError),
    /// The connection only queries this replica.
    Probe,
}

/// The verdict on the remote side's hello frame.
enum HelloOutcome {
    Accepted,
    /// The hello is invalid, or names another protocol version, cluster or epoch.
    Rejected(LinkError),
    /// The connection only queries this replica.
    Probe,
}

struct InboundConnection {
    from: ReplicaIndex,
    stream: TlsStream<TcpStream>,
    reader: FrameReader,
}

impl InboundConnection {
    /// Performs the TLS handshake and exchanges hello frames, which name the protocol version, cluster and
    /// epoch.
    async fn open(
        shared: &SharedLinkState,
        acceptor: &TlsAcceptor,
        tcp: TcpStream,
    ) -> Result<HandshakeOutcome, LinkError> {
        tcp.set_nodelay(true)?;
        let mut stream = acceptor.accept(tcp).await.map_err(LinkError::Handshake)?;
        let (_, session) = stream.get_ref();
        let key = tls::peer_key(session.peer_certificates()).ok_or(LinkError::Closed)?;
        let member = shared.committee.index_of(&key);
        let mut reader = FrameReader::default();
        let hello = exchange_hellos(shared, member, &mut stream, &mut reader).await?;
        match (hello, member) {
            (HelloOutcome::Probe, _) => Ok(HandshakeOutcome::Probe),
            (HelloOutcome::Accepted, Some(from)) => {
                Ok(HandshakeOutcome::Connected(Self { from, stream, reader }))
            }
            (HelloOutcome::Rejected(error), Some(from)) => {
                Ok(HandshakeOutcome::BadHello(Self { from, stream, reader }, error))
            }
            // The key belongs to a member of an earlier epoch. The exchange above has sent it any proof that
            // its epoch has ended, so close the connection.
            (HelloOutcome::Accepted | HelloOutcome::Rejected(_), None) => Err(LinkError::Closed),
        }
    }

    /// Serves this connection as the peer's current one until it closes or a newer one replaces it. Returns
    /// the reason it ended.
    async fn serve_until_replaced(&mut self, shared: &SharedLinkState, peer: &PeerLinkState) -> LinkError {
        // Raising the connection number ends the peer's previous connection, as the next one will end this
        // one.
        let mut connection_number = {
            let mut status = lock(&peer.status);
            status.receiving_since = Some((shared.now)());
            peer.receiving.send_modify(|number| *number += 1);
            peer.receiving.subscribe()
        };
        tokio::select! {
            error = self.serve(shared, peer) => {
                let mut status = lock(&peer.status);
                // If a newer connection exists, the status already describes that one.
                let is_still_newest = matches!(connection_number.has_changed(), Ok(false));
                if is_still_newest {
                    status.receiving_since = None;
                }
                error
            }
            _ = connection_number.changed() => LinkError::Replaced,
        }
    }

    /// Reads frames into the inbox and answers pings until the connection ends. Returns the reason it ended.
    async fn serve(&mut self, shared: &SharedLinkState, peer: &PeerLinkState) -> LinkError {
        loop {
            // The timeout applies to each read, so a large frame on a slow network does not time out while
            // bytes keep arriving.
            let frame = match timeout(shared.timings.silence, self.reader.read(&mut self.stream)).await {
                Ok(Ok(Some(frame))) => frame,
                // Bytes arrived, but the frame is still incomplete.
                Ok(Ok(None)) => continue,
                Ok(Err(error)) => return error,
                Err(_) => return LinkError::Silent,
            };
            let step = match frame {
                LinkFrame::Data(frame) => {
                    {
                        let mut status = lock(&peer.status);
                        status.received_frames += 1;
                        status.received_bytes += (HEADER_BYTES + frame.len()) as u64;
                    }
                    let pushed = shared.inbox_sender.push(self.from, frame).await;
                    pushed.map_err(|InboxClosedError| LinkError::ShutDown)
                }
                LinkFrame::Ping { number } => self.send_pong(number, shared).await,
                // After the handshake, the dialling side sends only data and pings.
                LinkFrame::Hello(_) | LinkFrame::Pong { .. } | LinkFrame::Ended(_) => {
                    Err(FrameError::Unexpected.into())
                }
            };
            if let Err(error) = step {
                return error;
            }
        }
    }

    async fn send_pong(&mut self, number: u64, shared: &SharedLinkState) -> Result<(), LinkError> {
        let pong = encode_frame(&LinkFrame::Pong { number, time: (shared.now)() });
        let answering = async {
            self.stream.write_all(&pong).await?;
            self.stream.flush().await
        };
        Ok(timeout(shared.timings.silence, answering).await.map_err(|_| LinkError::Silent)??)
    }
}

/// Reads the remote side's hello, and replies with this replica's. The reply is sent even if the hello is
/// invalid or differs, so that the remote side can see what differs. `member` is the remote side's index in
/// the committee, or `None` for a member of an earlier epoch.
async fn exchange_hellos(
    shared: &SharedLinkState,
    member: Option<ReplicaIndex>,
    stream: &mut TlsStream<TcpStream>,
    reader: &mut FrameReader,
) -> Result<HelloOutcome, LinkError> {
    let theirs = match reader.read_greeting(stream).await {
        Ok(theirs) => theirs,
        Err(invalid @ LinkError::Frame(_)) => {
            // The peer is authenticated, so an invalid frame is recorded for it instead of as a refusal.
            send_hello(shared, stream, None).await?;
            return Ok(HelloOutcome::Rejected(invalid));
        }
        Err(disconnected) => return Err(disconnected),
    };
    let outcome = if theirs.hello == shared.hello {
        // TRANSPORT-3: the reply names the last process that used the peer's key, to reveal a duplicate key.
        let peer = member.and_then(|member| shared.peer(member));
        let previous_process = peer.and_then(|peer| peer.record_process(theirs.process));
        send_hello(shared, stream, previous_process).await?;
        HelloOutcome::Accepted
    } else {
        send_hello(shared, stream, None).await?;
        HelloOutcome::Rejected(shared.handle_hello_mismatch(theirs.hello, stream, reader).await)
    };
    // A probe wants only the reply, whether or not its hello matches.
    Ok(if theirs.process.is_probe() { HelloOutcome::Probe } else { outcome })
}

/// Sends this replica's hello, which names the previous process that connected with the remote side's key.
async fn send_hello(
    shared: &SharedLinkState,
    stream: &mut TlsStream<TcpStream>,
    previous_process: Option<ProcessId>,
) -> std::io::Result<()> {
    stream.write_all(&encode_frame(&LinkFrame::Hello(shared.build_greeting(previous_process)))).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::eviction_index;
    use std::net::IpAddr;

    #[test]
    fn the_oldest_connection_of_the_busiest_address_is_evicted() {
        let index = |last: &[u8]| eviction_index(last.iter().map(|last| IpAddr::from([127, 0, 0, *last])));
        assert_eq!(index(&[]), None);
        assert_eq!(index(&[1, 2, 3]), Some(0), "on a tie the oldest connection is evicted");
        assert_eq!(index(&[1, 2, 2, 3, 2]), Some(1), "an older connection from another address is kept");
    }
}
