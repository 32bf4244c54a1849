//! [I/O] The links between the replicas of a committee: TCP, mutual TLS 1.3 with raw public keys, bounded
//! queues and reconnection.
//!
//! The transport carries opaque frames and does not interpret consensus messages. Delivery is best effort: a
//! frame may be lost with its connection or dropped from a full queue, and consensus resends what it needs.
//! Frames of one class from one peer arrive in order and at most once. Invariant: the sender of an
//! [`InboundFrame`] proved, in the TLS handshake of that connection, that it holds the committee's key at
//! index `from`.
//!
//! - **TRANSPORT-1** *Two connections per pair.* A replica sends on the connections that it dials and
//!   receives on those that it accepts. Only pongs travel in the opposite direction. Replicas therefore need
//!   not agree on which one dials. A newly accepted connection from a peer replaces the previous one.
//! - **TRANSPORT-2** *Authentication.* Each side presents its Ed25519 key (RFC 7250) and signs the handshake.
//!   The dialler accepts only the key of the replica that it dials. The acceptor accepts only committee keys.
//!   TLS sessions are never resumed.
//! - **TRANSPORT-3** *Hello.* Both sides then send their protocol version, cluster and epoch, and close the
//!   connection if any differ (but see TRANSPORT-8). Each side also sends a random process ID. The acceptor
//!   includes the ID of the last process that connected with the dialler's key. A restarted process gets a
//!   new ID, so if an ID reappears after a different one, two processes hold the key at the same time. Both
//!   sides detect this, but the dialler has to rely on the acceptor's report.
//! - **TRANSPORT-4** *Frames* have a length and a kind; see `frame`. The declared length is checked against a
//!   limit, and memory is allocated only as bytes arrive. A malformed frame closes the connection and is
//!   counted.
//! - **TRANSPORT-5** *Outgoing queues.* Each peer has one queue per [`SendPriority`], bounded in frames and
//!   bytes. When a queue is full, its oldest frame is dropped and counted, because the newest consensus
//!   messages matter most. Class priorities are applied again for each batch, and a batch ends after its
//!   first large frame. A small, high-priority frame therefore waits for at most one block: the one being
//!   written. Once a peer has been unreachable for 30 s, each failed dial empties its queues. When it
//!   returns, it fetches the missing blocks and consensus resends the rest. Minutes of outdated frames would
//!   only fill the memory of both sides.
//! - **TRANSPORT-6** *Incoming queues.* Each peer has one queue, bounded in frames and bytes. While it is
//!   full, that peer's connection is not read. [`LinkInbox::recv`] serves peers round-robin, so a flooding
//!   peer delays only itself. The consumer chooses which frames may overtake others from the same peer, and
//!   which frames are batches. Batches are decoded by the task that receives them.
//! - **TRANSPORT-7** *Liveness.* The dialler sends pings, and the pongs give the round-trip time and the
//!   clock offset. If a peer does not respond, or does not accept written data, for [`LINK_IDLE_TIMEOUT`],
//!   the dialler reconnects with jittered exponential backoff.
//! - **TRANSPORT-8** *Epochs.* If only the epochs differ, the side in the later epoch sends the end-of-epoch
//!   proof for the other side's epoch before the connection is closed. Former committee members are admitted
//!   only for this purpose.
//! - **TRANSPORT-9** *Probes.* A connection whose process ID starts with `\0probe\0\0` only requests the
//!   responses of TRANSPORT-3 and TRANSPORT-8. Its ID is not recorded, and it does not replace an existing
//!   connection.

mod accept;
mod dial;
mod error;
mod frame;
mod inbox;
mod links;
mod outbox;
mod past_epochs;
mod shared;
mod status;
#[cfg(test)]
mod tests;

pub use error::FrameError;
pub use frame::{
    Greeting, Hello, LINK_PROTOCOL_VERSION, LinkFrame, MAX_EPOCH_END_PROOF_BYTES, MAX_FRAME_BYTES, ProcessId,
};
pub use inbox::{InboundFrame, LinkInbox, MAX_INCOMING_BYTES, MAX_INCOMING_FRAMES};
pub use links::{LinkSender, LinksConfig, LinksError, PeerLinks, SendError, serve_epoch_end_proofs};
pub use outbox::{MAX_OUTGOING_BYTES, MAX_OUTGOING_FRAMES, SendPriority};
pub use past_epochs::{ProbeError, fetch_epoch_end_proof, peer_has_seen_key};
pub use shared::PastEpochs;
pub use status::{LinkStatus, LinksStatus};

use std::time::Duration;

/// The timeout for an unanswered ping, a blocked write or an idle connection. It is long enough to tolerate a
/// stall on a loaded machine, and short enough not to keep an operator waiting.
pub const LINK_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between pings. It is short enough to give a fresh clock offset in every 10 s window.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between logged failures of one peer, so that a flapping or hostile peer cannot flood
/// the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The total time allowed for connecting, the TLS handshake and the hello exchange.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum time that a shutdown waits for queued frames to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The link timings that tests override, so that they neither wait for the real idle timeout nor fail on a
/// slow machine.
#[derive(Clone, Copy, Debug)]
struct LinkTimings {
    ping: Duration,
    silence: Duration,
    flush: Duration,
}

impl LinkTimings {
    const DEFAULT: Self = Self { ping: PING_INTERVAL, silence: LINK_IDLE_TIMEOUT, flush: FLUSH_TIMEOUT };
}

/// The buffer size for reads and for coalescing small writes: four TLS records.
pub(crate) const BUFFER_BYTES: usize = 64 * 1024;
