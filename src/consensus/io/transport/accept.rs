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
    frame::{FrameReader, HEADER_BYTES, LinkFrame, encode_frame},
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
    let (mut connection, hello_check) = match opened.unwrap_or(Err(LinkError::HandshakeTimeout)) {
        Ok(Some(opened)) => opened,
        // A probe only needs the response to its hello.
        Ok(None) => return,
        Err(error) => return shared.record_refusal(&error),
    };
    // A replica that has left the committee accepts connections, but has no peers.
    let Some(peer) = shared.peer(connection.from) else { return };
    if let Err(error) = hello_check {
        return peer.record_error(&error);
    }
    let error = connection.serve_until_replaced(&shared, peer).await;
    peer.record_error(&error);
}

struct InboundConnection {
    from: ReplicaIndex,
    stream: TlsStream<TcpStream>,
    reader: FrameReader,
}

impl InboundConnection {
    /// Performs the TLS handshake and exchanges hello frames, which name the protocol version, cluster and
    /// epoch. Returns the connection, along with an error if the peer's hello is invalid or differs from this
    /// replica's. Returns `None` if the connection is a probe, which only queries this replica.
    async fn open(
        shared: &SharedLinkState,
        acceptor: &TlsAcceptor,
        tcp: TcpStream,
    ) -> Result<Option<(Self, Result<(), LinkError>)>, LinkError> {
        tcp.set_nodelay(true)?;
        let mut stream = acceptor.accept(tcp).await.map_err(LinkError::Handshake)?;
        let (_, session) = stream.get_ref();
        let key = tls::peer_key(session.peer_certificates()).ok_or(LinkError::Closed)?;
        // A key that is not in the committee belongs to a member of an earlier epoch.
        let from = shared.committee.index_of(&key);
        let mut reader = FrameReader::default();
        let their_greeting = match reader.read_greeting(&mut stream).await {
            Ok(theirs) => Ok(theirs),
            // The peer is authenticated, so an invalid frame is recorded for it instead of as a refusal.
            Err(invalid @ LinkError::Frame(_)) => Err(invalid),
            Err(disconnected) => return Err(disconnected),
        };

        // TRANSPORT-3: the response names the last process that used the peer's key, to reveal a duplicate
        // key.
        let previous_process = match &their_greeting {
            Ok(theirs) if theirs.hello == shared.hello => {
                let peer = from.and_then(|from| shared.peer(from));
                peer.and_then(|peer| peer.record_process(theirs.process))
            }
            Ok(_) | Err(_) => None,
        };
        // Always reply, so that the remote side can see what differs.
        stream.write_all(&encode_frame(&LinkFrame::Hello(shared.build_greeting(previous_process)))).await?;
        stream.flush().await?;

        let is_probe = their_greeting.as_ref().is_ok_and(|theirs| theirs.process.is_probe());
        let hello_check = match their_greeting {
            Ok(theirs) if theirs.hello == shared.hello => Ok(()),
            Ok(theirs) => Err(shared.handle_hello_mismatch(theirs.hello, &mut stream, &mut reader).await),
            Err(invalid) => Err(invalid),
        };
        if is_probe {
            return Ok(None);
        }
        // A former member is admitted only to receive the proof that its epoch has ended.
        let from = from.ok_or(LinkError::Closed)?;
        Ok(Some((Self { from, stream, reader }, hello_check)))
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
