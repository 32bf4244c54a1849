//! The exchange between replicas in different epochs (TRANSPORT-8): the replica in the later epoch sends
//! proof that the earlier epoch has ended. The proof is opaque to this module, and the recipient verifies it.
//!
//! Invariant: no other data is exchanged across epochs.

use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{
    HANDSHAKE_TIMEOUT,
    error::LinkError,
    frame::{FrameReader, Greeting, Hello, LinkFrame, ProcessId, encode_frame},
    shared::SharedLinkState,
};
use quorate_tls as tls;
use quorate_types::{Digest, Epoch, PublicKey, SecretKey};

/// An error from querying a peer about an epoch.
#[derive(Debug, thiserror::Error)]
#[error("{address}: {error}")]
pub struct ProbeError {
    address: String,
    error: LinkError,
}

impl SharedLinkState {
    /// Handles a handshake in which the two sides' protocol version, cluster or epoch differ. If only the
    /// epochs differ, the side in the later epoch sends proof that the other side's epoch has ended. Returns
    /// an error that describes the mismatch.
    pub(super) async fn handle_hello_mismatch<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        theirs: Hello,
        stream: &mut S,
        reader: &mut FrameReader,
    ) -> LinkError {
        if theirs.is_earlier_epoch_of(&self.hello)
            && let Some(ending) = self.past.endings.get(&theirs.epoch())
        {
            send_epoch_end_proof(ending, stream, reader).await;
        } else if self.hello.is_earlier_epoch_of(&theirs)
            && let Ok(LinkFrame::Ended(ending)) = reader.next(stream).await
        {
            // This replica is the one that is behind. Publish the proof, which its recipient verifies.
            self.epoch_ending.send_replace(Some(ending));
        }
        LinkError::Hello { ours: self.hello.to_string(), theirs: theirs.to_string() }
    }
}

/// Sends an end-of-epoch proof. Errors are ignored, because the remote side retries.
async fn send_epoch_end_proof<S: AsyncRead + AsyncWrite + Unpin>(
    ending: &Bytes,
    stream: &mut S,
    reader: &mut FrameReader,
) {
    let send = async {
        stream.write_all(&encode_frame(&LinkFrame::Ended(ending.clone()))).await?;
        stream.flush().await
    };
    if send.await.is_ok() {
        // Closing a socket with unread data resets the connection, so wait for the remote side to close
        // first.
        while reader.next(stream).await.is_ok() {}
    }
}

/// Fetches the end-of-epoch proof for `epoch` from a peer. Returns `None` if the peer has not seen the epoch
/// end.
///
/// # Errors
/// Returns [`ProbeError`] if the peer does not respond or rejects this replica's key. That can happen if the
/// key is not in the committee of the peer's current epoch.
pub async fn fetch_epoch_end_proof(
    cluster: Digest,
    epoch: Epoch,
    secret: &SecretKey,
    peer: (PublicKey, &str),
) -> Result<Option<Bytes>, ProbeError> {
    let (key, address) = peer;
    let response = probe_with_timeout(Hello::in_epoch(cluster, epoch), secret, key, address).await?;
    Ok(response.ending)
}

/// Asks a peer, given by its key and address, whether a replica with the key `secret` has connected to it in
/// this epoch. Queries like this one (probes) do not count. The peer keeps this information only until it
/// restarts.
pub async fn peer_has_seen_key(
    cluster: Digest,
    epoch: Epoch,
    secret: &SecretKey,
    peer: (PublicKey, &str),
) -> Result<bool, ProbeError> {
    let (key, address) = peer;
    let response = probe_with_timeout(Hello::in_epoch(cluster, epoch), secret, key, address).await?;
    Ok(response.previous_process.is_some_and(|process| !process.is_probe()))
}

/// A peer's reply to a probe. Each caller uses one of the two fields.
struct ProbeResponse {
    /// The last process that connected to the peer with this replica's key (TRANSPORT-3). It shows that the
    /// replica has run before, so [`peer_has_seen_key`] uses it to help detect a lost journal. It is `None`
    /// if the peer has seen no such process since it started, or is in another epoch.
    previous_process: Option<ProcessId>,
    /// The proof that the probed epoch has ended, if the peer is in a later one. It is not yet verified.
    ending: Option<Bytes>,
}

async fn probe_with_timeout(
    hello: Hello,
    secret: &SecretKey,
    peer: PublicKey,
    address: &str,
) -> Result<ProbeResponse, ProbeError> {
    let result = timeout(HANDSHAKE_TIMEOUT, probe(hello, secret, peer, address)).await;
    let result = result.unwrap_or(Err(LinkError::HandshakeTimeout));
    result.map_err(|error| ProbeError { address: address.to_owned(), error })
}

/// Exchanges hello frames with a peer without opening a link (TRANSPORT-9). The peer's hello names the last
/// process that connected with the key `secret`, if any. If the peer is in a later epoch, also reads its
/// proof that the epoch in `hello` has ended.
async fn probe(
    hello: Hello,
    secret: &SecretKey,
    peer: PublicKey,
    address: &str,
) -> Result<ProbeResponse, LinkError> {
    let tcp = TcpStream::connect(address)
        .await
        .map_err(|error| LinkError::Connect { address: address.to_owned(), error })?;
    let connector = tls::build_connector(secret, peer)
        .map_err(|error| LinkError::Handshake(std::io::Error::other(error)))?;
    let mut stream = connector.connect(tls::server_name(), tcp).await.map_err(LinkError::Handshake)?;
    let process = ProcessId::random_probe().map_err(|error| LinkError::Io(std::io::Error::other(error)))?;
    stream.write_all(&encode_frame(&LinkFrame::Hello(Greeting { hello, process, met: None }))).await?;
    stream.flush().await?;
    let mut reader = FrameReader::default();
    let Greeting { hello: theirs, met: previous_process, .. } = reader.read_greeting(&mut stream).await?;
    if !hello.is_earlier_epoch_of(&theirs) {
        return Ok(ProbeResponse { previous_process, ending: None });
    }
    match reader.next(&mut stream).await? {
        LinkFrame::Ended(ending) => Ok(ProbeResponse { previous_process, ending: Some(ending) }),
        LinkFrame::Data(_) | LinkFrame::Hello(_) | LinkFrame::Ping { .. } | LinkFrame::Pong { .. } => {
            Err(super::FrameError::Unexpected.into())
        }
    }
}
