//! Starting, using and shutting down a replica's links.
//!
//! The connections themselves are implemented in `dial` and `accept`. Invariant: all link tasks stop when
//! [`PeerLinks`] is shut down or dropped.

use bytes::Bytes;
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
};
use tokio::{net::TcpListener, sync::watch, task::JoinSet, time::timeout};
use tokio_rustls::rustls;

use super::{
    LinkTimings, accept, dial,
    frame::{Hello, MAX_FRAME_BYTES, ProcessId},
    inbox::LinkInbox,
    outbox::SendPriority,
    shared::{PastEpochs, PeerLinkState, SharedLinkState, lock},
    status::LinksStatus,
};
use quorate_tls as tls;
use quorate_types::{Committee, ReplicaIndex, SecretKey, UnixMillis};

/// The configuration of a replica's links.
#[derive(Debug)]
pub struct LinksConfig {
    /// The committee of the epoch.
    pub committee: Committee,
    /// This replica's index in the committee.
    pub me: ReplicaIndex,
    /// This replica's key.
    pub secret: SecretKey,
    /// The listener that accepts connections from peers.
    pub listener: TcpListener,
    /// The `host:port` address of every replica, by index. Names are resolved on each connection attempt.
    /// This replica's own entry is unused.
    pub peers: Vec<String>,
    /// The end-of-epoch proofs and former members of earlier epochs, used to answer peers that are still in
    /// one of those epochs.
    pub past: PastEpochs,
    /// The wall clock, used to measure clock offsets to peers and for timestamps in the status.
    pub now: fn() -> UnixMillis,
}

/// An error that prevents the links from starting.
#[derive(Debug, thiserror::Error)]
pub enum LinksError {
    /// This replica's key does not match the committee's key at its index.
    #[error("this replica's key does not match the committee's key for replica {me}")]
    NotMyPlace {
        /// This replica's configured index.
        me: ReplicaIndex,
    },
    /// The number of addresses differs from the number of replicas.
    #[error("{got} addresses were given for a committee of {replicas} replicas")]
    Addresses {
        /// The committee's size.
        replicas: usize,
        /// The number of addresses given.
        got: usize,
    },
    /// The random process ID could not be generated.
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(String),
    /// The TLS library rejected the configuration.
    #[error("TLS cannot be set up")]
    Tls(#[from] rustls::Error),
}

/// The reason a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The destination index is this replica's own or is outside the committee.
    #[error("replica {0} is not a peer of this replica")]
    NoSuchPeer(ReplicaIndex),
    /// The frame exceeds the size that peers accept.
    #[error("a frame of {bytes} bytes is over the limit of {MAX_FRAME_BYTES}")]
    TooLong { bytes: usize },
}

/// The running links of a replica. Dropping this value closes all connections immediately.
#[derive(Debug)]
pub struct PeerLinks {
    sender: LinkSender,
    closing: watch::Sender<bool>,
    accepting: JoinSet<Infallible>,
    dialling: JoinSet<()>,
}

/// A handle for sending frames and reading the link status. Clones share the same links.
#[derive(Clone, Debug)]
pub struct LinkSender(Arc<SharedLinkState>);

impl PeerLinks {
    /// Starts dialling all peers and accepting their connections. Must be called within a tokio runtime.
    pub fn start(config: LinksConfig) -> Result<(Self, LinkInbox), LinksError> {
        Self::start_with_timings(config, LinkTimings::DEFAULT)
    }

    /// Checks the configuration, then spawns one task that accepts connections and one per peer that dials
    /// it.
    pub(super) fn start_with_timings(
        config: LinksConfig,
        timings: LinkTimings,
    ) -> Result<(Self, LinkInbox), LinksError> {
        let LinksConfig { committee, me, secret, listener, peers: addresses, past, now } = config;
        let size = committee.size();
        if committee.key(me) != Some(&secret.public()) {
            return Err(LinksError::NotMyPlace { me });
        }
        if addresses.len() != size.replicas() {
            return Err(LinksError::Addresses { replicas: size.replicas(), got: addresses.len() });
        }
        let others: Vec<_> =
            committee.iter().filter(|(index, _)| *index != me).map(|(index, key)| (index, *key)).collect();

        // TRANSPORT-8: former members may connect too, to receive the proof that their epoch has ended.
        let admitted = others.iter().map(|(_, key)| *key).chain(past.members.iter().copied());
        let acceptor = tls::build_acceptor(&secret, admitted.collect())?;
        let (inbox, inbox_sender) = LinkInbox::new(size);
        let shared = Arc::new(SharedLinkState {
            hello: Hello::for_committee(&committee),
            process: ProcessId::random().map_err(|error| LinksError::Random(error.to_string()))?,
            now,
            timings,
            inbox_sender,
            peers: others
                .iter()
                .map(|(index, _)| (*index, PeerLinkState::new(*index, &addresses[index.as_usize()])))
                .collect(),
            refused: Mutex::default(),
            past,
            epoch_ending: watch::Sender::new(None),
            committee,
        });

        // Sending `true` makes the dialling tasks flush their queues and stop.
        let (closing, closed) = watch::channel(false);
        let mut dialling = JoinSet::new();
        for (index, key) in others {
            let target = dial::DialTarget {
                index,
                address: addresses[index.as_usize()].clone(),
                connector: tls::build_connector(&secret, key)?,
            };
            dialling.spawn(dial::keep_connected(Arc::clone(&shared), target, closed.clone()));
        }
        let mut accepting = JoinSet::new();
        accepting.spawn(accept::accept_all(Arc::clone(&shared), listener, acceptor));
        let sender = LinkSender(shared);
        Ok((Self { sender, closing, accepting, dialling }, inbox))
    }

    /// Returns a handle for sending frames.
    #[must_use]
    pub fn sender(&self) -> LinkSender {
        self.sender.clone()
    }

    /// Returns the channel that holds the encoded proof that this replica's epoch has ended, once one is
    /// reported. A peer in a later epoch can set it, and so can any holder of the returned sender. The proof
    /// is not verified.
    #[must_use]
    pub fn epoch_ending_channel(&self) -> watch::Sender<Option<Bytes>> {
        self.sender.0.epoch_ending.clone()
    }

    /// Shuts the links down: stops accepting connections and briefly tries to send the queued frames.
    pub async fn shutdown(mut self) {
        self.accepting.shutdown().await;
        self.closing.send_replace(true);
        let all_ended = async { while self.dialling.join_next().await.is_some() {} };
        // Frames that are still unsent after the timeout are dropped.
        let _late = timeout(self.sender.0.timings.flush, all_ended).await;
        self.dialling.shutdown().await;
    }
}

/// Serves the end-of-epoch proofs of earlier epochs to those epochs' members and to the members of
/// `committee` (TRANSPORT-8). A replica runs this after it has left the committee. It returns only if it
/// cannot start.
///
/// The proof is sent during the handshake, to a remote side whose hello names an earlier epoch (see
/// `SharedLinkState::handle_hello_mismatch`). Accepting connections is therefore all that this has to do.
pub async fn serve_epoch_end_proofs(
    committee: Committee,
    secret: &SecretKey,
    listener: TcpListener,
    past: PastEpochs,
) -> LinksError {
    let admitted = committee.iter().map(|(_, key)| *key).chain(past.members.iter().copied());
    // The inbox is a placeholder: no data frame is ever read, so its receiving end is dropped.
    let (_, inbox_sender) = LinkInbox::new(committee.size());
    let (acceptor, process) = match (tls::build_acceptor(secret, admitted.collect()), ProcessId::random()) {
        (Ok(acceptor), Ok(process)) => (acceptor, process),
        (Err(error), _) => return error.into(),
        (_, Err(error)) => return LinksError::Random(error.to_string()),
    };
    // There are no peers, so every connection closes after its handshake.
    let shared = SharedLinkState {
        hello: Hello::for_committee(&committee),
        process,
        // The clock is a placeholder too. It is read only after a handshake, for pongs and peer statuses.
        now: UnixMillis::default,
        timings: LinkTimings::DEFAULT,
        inbox_sender,
        peers: BTreeMap::new(),
        refused: Mutex::default(),
        past,
        epoch_ending: watch::Sender::new(None),
        committee,
    };
    let never_returns = accept::accept_all(Arc::new(shared), listener, acceptor);
    match never_returns.await {}
}

impl Drop for PeerLinks {
    fn drop(&mut self) {
        self.sender.0.inbox_sender.close();
    }
}

impl LinkSender {
    /// Queues a frame for a peer. This never blocks: if the queue is full, its oldest frame is dropped.
    ///
    /// # Errors
    /// Returns [`SendError`] if the frame is too large or `to` is not a peer.
    pub fn send(&self, to: ReplicaIndex, frame: Bytes, class: SendPriority) -> Result<(), SendError> {
        check_length(&frame)?;
        self.0.peer(to).ok_or(SendError::NoSuchPeer(to))?.enqueue_frame(frame, class);
        Ok(())
    }

    /// Queues a frame for all peers without copying its bytes.
    pub fn broadcast(&self, frame: &Bytes, class: SendPriority) -> Result<(), SendError> {
        check_length(frame)?;
        self.0.peers.values().for_each(|peer| peer.enqueue_frame(frame.clone(), class));
        Ok(())
    }

    /// Returns the status of all links.
    #[must_use]
    pub fn status(&self) -> LinksStatus {
        let (refused, last_refusal) = lock(&self.0.refused).clone();
        let peers = self.0.peers.values().map(|peer| {
            let mut status = lock(&peer.status).clone();
            let outbox = lock(&peer.outbox);
            status.queued_frames = outbox.frame_count();
            status.queued_bytes = outbox.queued_bytes();
            status.waiting_frames = self.0.inbox_sender.queued_frame_count(status.peer);
            status
        });
        LinksStatus { peers: peers.collect(), refused, last_refusal }
    }
}

const fn check_length(frame: &Bytes) -> Result<(), SendError> {
    if frame.len() > MAX_FRAME_BYTES { Err(SendError::TooLong { bytes: frame.len() }) } else { Ok(()) }
}
