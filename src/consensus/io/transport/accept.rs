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
    frame::{Frame, FrameReader, HEADER_BYTES, control},
    inbox::ReaderGone,
    shared::{Peer, Shared, lock},
    tls,
};
use quorate_types::ReplicaIndex;

/// The maximum number of unauthenticated connections. When another one arrives, the oldest connection from
/// the IP address with the most connections is closed. A real peer authenticates within milliseconds, so an
/// attacker that only holds connections open cannot lock peers out, no matter how fast it opens new ones.
const HANDSHAKES: usize = 256;

/// The backoff after `accept` fails because no file descriptor is available.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection that has not been authenticated yet.
struct Handshake {
    from: IpAddr,
    task: AbortHandle,
    done: Arc<AtomicBool>,
}

/// Accepts connections until it is cancelled. Cancelling it also closes all accepted connections.
pub(super) async fn accept_all(
    shared: Arc<Shared>,
    listener: TcpListener,
    acceptor: TlsAcceptor,
) -> Infallible {
    let mut connections = JoinSet::new();
    let mut handshakes: VecDeque<Handshake> = VecDeque::new();
    loop {
        let (tcp, from) = match listener.accept().await {
            Ok((tcp, from)) => (tcp, from.ip()),
            Err(error) => {
                shared.refuse(&LinkError::Io(error));
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        handshakes.retain(|handshake| !handshake.done.load(Ordering::Relaxed));
        if handshakes.len() >= HANDSHAKES
            && let Some(oldest) = oldest_of_the_most(handshakes.iter().map(|handshake| handshake.from))
                .and_then(|place| handshakes.remove(place))
        {
            oldest.task.abort();
            shared.refuse(&LinkError::HandshakeTimeout);
        }
        let done = Arc::new(AtomicBool::new(false));
        let task = connections.spawn(receive(Arc::clone(&shared), acceptor.clone(), tcp, Arc::clone(&done)));
        handshakes.push_back(Handshake { from, task, done });
    }
}

/// Returns the index of the oldest connection from the address with the most connections. On a tie, the
/// address that connected first is chosen.
fn oldest_of_the_most(from: impl Iterator<Item = IpAddr>) -> Option<usize> {
    let mut seen: BTreeMap<IpAddr, (usize, Reverse<usize>)> = BTreeMap::new();
    for (place, address) in from.enumerate() {
        seen.entry(address).or_insert((0, Reverse(place))).0 += 1;
    }
    seen.into_values().max().map(|(_, Reverse(first))| first)
}

/// Handles one accepted connection from the handshake until it closes.
async fn receive(shared: Arc<Shared>, acceptor: TlsAcceptor, tcp: TcpStream, done: Arc<AtomicBool>) {
    let opened = timeout(HANDSHAKE_TIMEOUT, Connection::open(&shared, &acceptor, tcp)).await;
    done.store(true, Ordering::Relaxed);
    let (mut connection, greeted) = match opened.unwrap_or(Err(LinkError::HandshakeTimeout)) {
        Ok(Some(opened)) => opened,
        Ok(None) => return,
        Err(error) => return shared.refuse(&error),
    };
    let Some(peer) = shared.peer(connection.from) else { return };
    if let Err(error) = greeted {
        return peer.record(&error);
    }
    let error = connection.serve_until_replaced(&shared, peer).await;
    peer.record(&error);
}

struct Connection {
    from: ReplicaIndex,
    stream: TlsStream<TcpStream>,
    arriving: FrameReader,
}

impl Connection {
    /// Performs the TLS handshake and the hello exchange. Returns the connection and the result of checking
    /// the peer's hello, or `None` for a probe.
    async fn open(
        shared: &Shared,
        acceptor: &TlsAcceptor,
        tcp: TcpStream,
    ) -> Result<Option<(Self, Result<(), LinkError>)>, LinkError> {
        tcp.set_nodelay(true)?;
        let mut stream = acceptor.accept(tcp).await.map_err(LinkError::Handshake)?;
        let key = tls::peer_key(stream.get_ref().1.peer_certificates()).ok_or(LinkError::Closed)?;
        // A key that is not in the committee belongs to a member of an earlier epoch.
        let from = shared.committee.place_of(&key);
        let mut arriving = FrameReader::default();
        let greeted = match arriving.greeting(&mut stream).await {
            Ok(theirs) => Ok(theirs),
            Err(wrong @ LinkError::Frame(_)) => Err(wrong),
            Err(gone) => return Err(gone),
        };
        let process = greeted.as_ref().ok().filter(|theirs| theirs.hello == shared.hello);
        let met = process.and_then(|theirs| shared.peer(from?)?.meet(theirs.process));
        // Always reply, so that the remote side can see what differs.
        stream.write_all(&control(&Frame::Hello(shared.greeting(met)))).await?;
        stream.flush().await?;
        let is_probe = greeted.as_ref().is_ok_and(|theirs| theirs.process.is_probe());
        let greeted = match greeted {
            Ok(theirs) if theirs.hello == shared.hello => Ok(()),
            Ok(theirs) => Err(shared.bridge(theirs.hello, &mut stream, &mut arriving).await),
            Err(wrong) => Err(wrong),
        };
        if is_probe {
            return Ok(None);
        }
        let from = from.ok_or(LinkError::Closed)?;
        Ok(Some((Self { from, stream, arriving }, greeted)))
    }

    /// Serves this connection as the peer's current one until it closes or a newer one replaces it. Returns
    /// the reason it ended.
    async fn serve_until_replaced(&mut self, shared: &Shared, peer: &Peer) -> LinkError {
        let mut newest = {
            let mut status = lock(&peer.status);
            status.receiving_since = Some((shared.now)());
            peer.receiving.send_modify(|number| *number += 1);
            peer.receiving.subscribe()
        };
        tokio::select! {
            error = self.serve(shared, peer) => {
                let mut status = lock(&peer.status);
                if matches!(newest.has_changed(), Ok(false)) {
                    status.receiving_since = None;
                }
                error
            }
            _ = newest.changed() => LinkError::Replaced,
        }
    }

    async fn serve(&mut self, shared: &Shared, peer: &Peer) -> LinkError {
        loop {
            // The timeout applies to each read, so a large frame on a slow network does not time out while
            // bytes keep arriving.
            let frame = match timeout(shared.times.silence, self.arriving.read(&mut self.stream)).await {
                Ok(Ok(Some(frame))) => frame,
                Ok(Ok(None)) => continue,
                Ok(Err(error)) => return error,
                Err(_) => return LinkError::Silent,
            };
            let step = match frame {
                Frame::Data(frame) => {
                    {
                        let mut status = lock(&peer.status);
                        status.received_frames += 1;
                        status.received_bytes += (HEADER_BYTES + frame.len()) as u64;
                    }
                    let pushed = shared.mailroom.push(self.from, frame).await;
                    pushed.map_err(|ReaderGone| LinkError::ShutDown)
                }
                Frame::Ping { number } => self.answer(number, shared).await,
                Frame::Hello(_) | Frame::Pong { .. } | Frame::Ended(_) => Err(FrameError::Unexpected.into()),
            };
            if let Err(error) = step {
                return error;
            }
        }
    }

    async fn answer(&mut self, number: u64, shared: &Shared) -> Result<(), LinkError> {
        let pong = control(&Frame::Pong { number, time: (shared.now)() });
        let answering = async {
            self.stream.write_all(&pong).await?;
            self.stream.flush().await
        };
        Ok(timeout(shared.times.silence, answering).await.map_err(|_| LinkError::Silent)??)
    }
}

#[cfg(test)]
mod tests {
    use super::oldest_of_the_most;
    use std::net::IpAddr;

    #[test]
    fn the_oldest_connection_of_the_address_with_most_gives_way() {
        let place =
            |last: &[u8]| oldest_of_the_most(last.iter().map(|last| IpAddr::from([127, 0, 0, *last])));
        assert_eq!(place(&[]), None);
        assert_eq!(place(&[1, 2, 3]), Some(0), "on a tie the oldest connection is evicted");
        assert_eq!(place(&[1, 2, 2, 3, 2]), Some(1), "an older connection from another address is kept");
    }
}
