//! The outbound connection, which a replica dials to one peer and sends frames on. See rules TRANSPORT-1,
//! TRANSPORT-3, TRANSPORT-5 and TRANSPORT-7.
//!
//! Invariant: frames are dequeued only while the connection is established, and are written in order.

use bytes::Bytes;
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{AsyncWriteExt as _, BufWriter},
    net::TcpStream,
    sync::watch,
    time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{
    BUFFER_BYTES, HANDSHAKE_TIMEOUT,
    error::{FrameError, LinkError},
    frame::{FrameReader, HEADER_BYTES, LinkFrame, ProcessId, data_header, encode_frame},
    shared::{PeerLinkState, SharedLinkState, lock},
    status::PingHistory,
};
use quorate_tls as tls;
use quorate_types::{ReplicaIndex, UnixMillis};

/// The initial reconnect backoff. It is short because a restarting peer is soon back up.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// The maximum reconnect backoff, so that a peer that was down for hours is reconnected within seconds.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// How long frames are queued for a peer that cannot be reached (TRANSPORT-5). This is long enough for the
/// peer to restart.
pub(super) const MAX_QUEUEING_OUTAGE: Duration = Duration::from_secs(30);

/// The number of bytes dequeued per batch: several TLS records, but far too few to delay a ping noticeably.
const BATCH_BYTES: usize = 256 * 1024;

pub(super) struct DialTarget {
    pub(super) index: ReplicaIndex,
    pub(super) address: String,
    pub(super) connector: TlsConnector,
}

/// Keeps a connection to one peer open, redialling after each failure, until the links shut down.
pub(super) async fn keep_connected(
    shared: Arc<SharedLinkState>,
    target: DialTarget,
    mut closing: watch::Receiver<bool>,
) {
    let Some(peer) = shared.peer(target.index) else { return };
    let mut backoff = INITIAL_BACKOFF;
    let mut unreachable_since = Instant::now();
    loop {
        let connecting = timeout(HANDSHAKE_TIMEOUT, OutboundConnection::open(&shared, &target));
        let connected = tokio::select! {
            connected = connecting => connected.unwrap_or(Err(LinkError::HandshakeTimeout)),
            () = wait_for_shutdown(&mut closing) => return,
        };
        let error = match connected {
            Ok(mut connection) => {
                peer.mark_connected((shared.now)(), connection.reports_other_process(shared.process));
                let connected_at = Instant::now();
                let ended = connection.serve(&shared, peer, &mut closing).await;
                unreachable_since = Instant::now();
                // A peer that accepts and closes immediately must not be redialled in a tight loop.
                let has_lasted = connected_at.elapsed() >= MAX_BACKOFF;
                if has_lasted {
                    backoff = INITIAL_BACKOFF;
                }
                ended
            }
            Err(error) => error,
        };
        lock(&peer.status).sending_since = None;
        if matches!(error, LinkError::ShutDown) {
            return;
        }
        peer.record_error(&error);
        // TRANSPORT-5: after a long outage the queued frames are outdated, and the peer fetches what it
        // missed.
        if unreachable_since.elapsed() >= MAX_QUEUEING_OUTAGE {
            peer.drop_queued_frames();
        }
        tokio::select! {
            () = sleep(add_jitter(backoff)) => {}
            () = wait_for_shutdown(&mut closing) => return,
        }
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

/// Resolves when the links shut down.
async fn wait_for_shutdown(closing: &mut watch::Receiver<bool>) {
    drop(closing.wait_for(|closing| *closing).await);
}

/// Returns a random duration between 50% and 100% of `delay`, so that replicas that restart together do not
/// dial in lockstep.
fn add_jitter(delay: Duration) -> Duration {
    // If no random number is available, use the full delay.
    let random = getrandom::u32().unwrap_or(u32::MAX);
    delay / 2 + (delay / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
}

struct OutboundConnection {
    /// The previous process that connected with this replica's key, as reported by the peer.
    previous_process: Option<ProcessId>,
    stream: BufWriter<TlsStream<TcpStream>>,
    reader: FrameReader,
    idle_timeout: Duration,
    ticks: Interval,
    pings: PingHistory,
    ping: Option<SentPing>,
    next_ping: u64,
}

struct SentPing {
    number: u64,
    sent: UnixMillis,
    sent_at: Instant,
}

impl OutboundConnection {
    /// Connects to the peer, performs the TLS handshake, and exchanges hello frames. Fails if the peer's
    /// protocol version, cluster or epoch differs.
    async fn open(shared: &SharedLinkState, target: &DialTarget) -> Result<Self, LinkError> {
        let tcp = TcpStream::connect(&target.address)
            .await
            .map_err(|error| LinkError::Connect { address: target.address.clone(), error })?;
        tcp.set_nodelay(true)?;
        let tls = target.connector.connect(tls::server_name(), tcp).await.map_err(LinkError::Handshake)?;
        let mut stream = BufWriter::with_capacity(BUFFER_BYTES, tls);
        // Only the accepting side reports a previous process.
        let greeting = shared.build_greeting(None);
        stream.write_all(&encode_frame(&LinkFrame::Hello(greeting))).await?;
        stream.flush().await?;
        let mut reader = FrameReader::default();
        let theirs = reader.read_greeting(&mut stream).await?;
        if theirs.hello != shared.hello {
            return Err(shared.handle_hello_mismatch(theirs.hello, &mut stream, &mut reader).await);
        }
        let mut ticks = interval(shared.timings.ping);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let pings = PingHistory::default();
        let idle_timeout = shared.timings.silence;
        Ok(Self {
            previous_process: theirs.met,
            stream,
            reader,
            idle_timeout,
            ticks,
            pings,
            ping: None,
            next_ping: 1,
        })
    }

    /// Returns whether the peer last saw this replica's key in a process other than `own`, which may still be
    /// running (TRANSPORT-3). A probe does not count.
    fn reports_other_process(&self, own: ProcessId) -> bool {
        self.previous_process.is_some_and(|previous| previous != own && !previous.is_probe())
    }

    /// Sends queued frames until the connection ends, and returns the reason it ended.
    async fn serve(
        &mut self,
        shared: &SharedLinkState,
        peer: &PeerLinkState,
        closing: &mut watch::Receiver<bool>,
    ) -> LinkError {
        // The previous connection may have consumed the notification for frames that are still queued.
        peer.waiting.notify_one();
        loop {
            // The order of the branches matters. A pong that arrived during a long write must be read before
            // its ping is checked for a timeout, and queued writes must not starve the other branches.
            let step = tokio::select! {
                biased;
                frame = self.reader.next(&mut self.stream) => match frame {
                    Ok(frame) => self.handle_pong(peer, &frame),
                    Err(error) => Err(error),
                },
                () = wait_for_shutdown(closing) => {
                    // Best effort: frames that cannot be sent in time are dropped.
                    let _ended = timeout(shared.timings.flush, self.flush_and_close(peer)).await;
                    Err(LinkError::ShutDown)
                }
                _ = self.ticks.tick() => self.ping_or_time_out(shared.now).await,
                () = peer.waiting.notified() => self.write_batch(peer).await,
            };
            if let Err(error) = step {
                return error;
            }
        }
    }

    /// Handles the pong for the outstanding ping, and updates the peer's round-trip time and clock offset.
    /// Fails on any other frame.
    fn handle_pong(&mut self, peer: &PeerLinkState, frame: &LinkFrame) -> Result<(), LinkError> {
        let ping = self.ping.take();
        // The only frame that a peer may send on this connection is the response to the outstanding ping.
        let LinkFrame::Pong { number, time } = frame else { return Err(FrameError::Unexpected.into()) };
        let Some(ping) = ping.filter(|ping| ping.number == *number) else {
            return Err(FrameError::Unexpected.into());
        };
        self.pings.add(ping.sent, *time, ping.sent_at.elapsed());
        // The fastest recent ping had the least delay, so it gives the best estimate.
        if let Some((round_trip, clock_ahead_ms)) = self.pings.fastest_ping() {
            let mut status = lock(&peer.status);
            status.round_trip = Some(round_trip);
            status.clock_ahead_ms = Some(clock_ahead_ms);
        }
        Ok(())
    }

    /// Sends a ping unless one is outstanding. Fails if the outstanding ping has gone unanswered for too
    /// long.
    async fn ping_or_time_out(&mut self, now: fn() -> UnixMillis) -> Result<(), LinkError> {
        match &self.ping {
            Some(ping) if ping.sent_at.elapsed() > self.idle_timeout => Err(LinkError::Silent),
            Some(_) => Ok(()),
            None => {
                let number = self.next_ping;
                self.write(&encode_frame(&LinkFrame::Ping { number })).await?;
                self.flush().await?;
                self.next_ping += 1;
                self.ping = Some(SentPing { number, sent: now(), sent_at: Instant::now() });
                Ok(())
            }
        }
    }

    /// Writes one batch of queued frames and counts it in the status.
    async fn write_batch(&mut self, peer: &PeerLinkState) -> Result<(), LinkError> {
        let (batch, has_more) = {
            let mut outbox = lock(&peer.outbox);
            (outbox.take_batch(BATCH_BYTES), !outbox.is_empty())
        };
        for frame in &batch {
            self.write(&data_header(frame)).await?;
            self.write(frame).await?;
        }
        self.flush().await?;
        if has_more {
            // Schedule the next batch instead of looping, so that pings and a shutdown are handled in
            // between.
            peer.waiting.notify_one();
        }
        let bytes: usize = batch.iter().map(|frame| HEADER_BYTES + Bytes::len(frame)).sum();
        let mut status = lock(&peer.status);
        status.sent_frames += batch.len() as u64;
        status.sent_bytes += bytes as u64;
        Ok(())
    }

    /// Writes `bytes` in chunks. The timeout applies to each chunk, so a slow network does not fail a large
    /// write.
    async fn write(&mut self, bytes: &[u8]) -> Result<(), LinkError> {
        for piece in bytes.chunks(BUFFER_BYTES) {
            timeout(self.idle_timeout, self.stream.write_all(piece))
                .await
                .map_err(|_| LinkError::Silent)??;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), LinkError> {
        Ok(timeout(self.idle_timeout, self.stream.flush()).await.map_err(|_| LinkError::Silent)??)
    }

    /// Writes all queued frames, and then closes the connection without losing any of them.
    async fn flush_and_close(&mut self, peer: &PeerLinkState) -> Result<(), LinkError> {
        while !lock(&peer.outbox).is_empty() {
            self.write_batch(peer).await?;
        }
        self.stream.shutdown().await?;
        // Closing a socket with unread data resets the connection, and the peer loses any data that it has
        // not read yet. So wait for the peer to close first.
        while self.reader.next(&mut self.stream).await.is_ok() {}
        Ok(())
    }
}
