//! Starting, using and ending the links of a replica.
//!
//! The connections themselves are in `dial` and `accept`. Invariant: every task of the links ends when
//! [`Links`] is shut down or dropped.

use bytes::Bytes;
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
};
use tokio::{net::TcpListener, sync::watch, task::JoinSet, time::timeout};
use tokio_rustls::rustls;

use super::{
    Times, accept, dial,
    frame::{Hello, MAX_FRAME_BYTES, Process},
    inbox::Inbox,
    outbox::Class,
    shared::{Past, Peer, Shared, lock},
    status::LinksStatus,
    tls,
};
use quorate_types::{Committee, ReplicaIndex, SecretKey, UnixMillis};

/// What the links of a replica need.
#[derive(Debug)]
pub struct LinksConfig {
    /// The committee of the epoch.
    pub committee: Committee,
    /// This replica's place.
    pub me: ReplicaIndex,
    /// This replica's key.
    pub secret: SecretKey,
    /// Where peers connect to.
    pub listener: TcpListener,
    /// All replicas' addresses by place, as `host:port`, resolved at every connecting. The own one is not used.
    pub peers: Vec<String>,
    /// What is known of earlier epochs, for peers who are still in one.
    pub past: Past,
    /// The wall clock, for the difference to the peers' clocks and for the status.
    pub now: fn() -> UnixMillis,
}

/// Why links cannot start.
#[derive(Debug, thiserror::Error)]
pub enum LinksError {
    /// The place and the key do not belong together.
    #[error("this replica's key is not the committee's key at place {me}")]
    NotMyPlace {
        /// The place.
        me: ReplicaIndex,
    },
    /// There must be one address per replica.
    #[error("{got} addresses were given for a committee of {replicas}")]
    Addresses {
        /// The committee's size.
        replicas: usize,
        /// How many there were.
        got: usize,
    },
    /// No randomness for the number by which peers tell this process from others.
    #[error("the system gives no random numbers: {0}")]
    Random(String),
    /// The TLS library refuses the configuration.
    #[error("TLS cannot be set up")]
    Tls(#[from] rustls::Error),
}

/// Why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The place is this replica's own or outside the committee.
    #[error("there is no peer at place {0}")]
    NoSuchPeer(ReplicaIndex),
    /// No peer would take it.
    #[error("a frame of {bytes} bytes is over the limit of {MAX_FRAME_BYTES}")]
    TooLong {
        /// Its size.
        bytes: usize,
    },
}

/// The running links of a replica. Dropping them ends all connections at once.
#[derive(Debug)]
pub struct Links {
    sender: LinkSender,
    closing: watch::Sender<bool>,
    accepting: JoinSet<Infallible>,
    dialling: JoinSet<()>,
}

/// Sends frames and tells the status. Clones use the same links.
#[derive(Clone, Debug)]
pub struct LinkSender(Arc<Shared>);

impl Links {
    /// Starts dialling all peers and accepting their connections. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`LinksError`] when the configuration contradicts itself.
    pub fn start(config: LinksConfig) -> Result<(Self, Inbox), LinksError> {
        Self::start_with(config, Times::USUAL)
    }

    pub(super) fn start_with(config: LinksConfig, times: Times) -> Result<(Self, Inbox), LinksError> {
        let LinksConfig { committee, me, secret, listener, peers: addresses, past, now } = config;
        let size = committee.size();
        if committee.key(me) != Some(&secret.public()) {
            return Err(LinksError::NotMyPlace { me });
        }
        if addresses.len() != size.replicas() {
            return Err(LinksError::Addresses { replicas: size.replicas(), got: addresses.len() });
        }
        let others: Vec<_> =
            committee.iter().filter(|(place, _)| *place != me).map(|(place, key)| (place, *key)).collect();
        let admitted = others.iter().map(|(_, key)| *key).chain(past.members.iter().copied());
        let acceptor = tls::acceptor(&secret, admitted.collect())?;
        let (inbox, mailroom) = Inbox::new(size);
        let shared = Arc::new(Shared {
            hello: Hello::of(&committee),
            process: Process::draw().map_err(|error| LinksError::Random(error.to_string()))?,
            now,
            times,
            mailroom,
            peers: others
                .iter()
                .map(|(place, _)| (*place, Peer::new(*place, &addresses[place.as_usize()])))
                .collect(),
            refused: Mutex::default(),
            past,
            later: watch::Sender::new(None),
            committee,
        });
        let (closing, closed) = watch::channel(false);
        let mut dialling = JoinSet::new();
        for (place, key) in others {
            let target = dial::Target {
                place,
                address: addresses[place.as_usize()].clone(),
                connector: tls::connector(&secret, key)?,
            };
            dialling.spawn(dial::keep_connected(Arc::clone(&shared), target, closed.clone()));
        }
        let mut accepting = JoinSet::new();
        accepting.spawn(accept::accept_all(Arc::clone(&shared), listener, acceptor));
        let sender = LinkSender(shared);
        Ok((Self { sender, closing, accepting, dialling }, inbox))
    }

    /// A handle to send with.
    #[must_use]
    pub fn sender(&self) -> LinkSender {
        self.sender.clone()
    }

    /// How this replica's epoch ended, as soon as anybody has said so: a peer of a later one, or who has this sender. It is not verified.
    #[must_use]
    pub fn later(&self) -> watch::Sender<Option<Bytes>> {
        self.sender.0.later.clone()
    }

    /// Ends the links: nothing is accepted any more, and what is queued is sent where that is quick.
    pub async fn shutdown(mut self) {
        self.accepting.shutdown().await;
        self.closing.send_replace(true);
        let all_ended = async { while self.dialling.join_next().await.is_some() {} };
        // Whoever has not taken the rest by then does without it.
        let _late = timeout(self.sender.0.times.flush, all_ended).await;
        self.dialling.shutdown().await;
    }
}

/// Serves the endings of earlier epochs to their members and to those of `committee`, for a replica that has left (TRANSPORT-8).
/// It returns only if it cannot start.
pub async fn serve_endings(
    committee: Committee,
    secret: &SecretKey,
    listener: TcpListener,
    past: Past,
) -> LinksError {
    let admitted = committee.iter().map(|(_, key)| *key).chain(past.members.iter().copied());
    let (_, mailroom) = Inbox::new(committee.size());
    let (acceptor, process) = match (tls::acceptor(secret, admitted.collect()), Process::draw()) {
        (Ok(acceptor), Ok(process)) => (acceptor, process),
        (Err(error), _) => return error.into(),
        (_, Err(error)) => return LinksError::Random(error.to_string()),
    };
    // Without peers, no connection outlasts its handshake.
    let shared = Shared {
        hello: Hello::of(&committee),
        process,
        now: UnixMillis::default,
        times: Times::USUAL,
        mailroom,
        peers: BTreeMap::new(),
        refused: Mutex::default(),
        past,
        later: watch::Sender::new(None),
        committee,
    };
    match accept::accept_all(Arc::new(shared), listener, acceptor).await {}
}

impl Drop for Links {
    fn drop(&mut self) {
        self.sender.0.mailroom.close();
    }
}

impl LinkSender {
    /// Queues a frame for a peer. It never waits; the oldest frame of a full queue is dropped.
    ///
    /// # Errors
    /// [`SendError`] when it cannot ever be sent.
    pub fn send(&self, to: ReplicaIndex, frame: Bytes, class: Class) -> Result<(), SendError> {
        check_length(&frame)?;
        self.0.peer(to).ok_or(SendError::NoSuchPeer(to))?.queue(frame, class);
        Ok(())
    }

    /// Queues a frame for all peers, who share its bytes.
    ///
    /// # Errors
    /// [`SendError::TooLong`].
    pub fn broadcast(&self, frame: &Bytes, class: Class) -> Result<(), SendError> {
        check_length(frame)?;
        self.0.peers.values().for_each(|peer| peer.queue(frame.clone(), class));
        Ok(())
    }

    /// The state of all links.
    #[must_use]
    pub fn status(&self) -> LinksStatus {
        let (refused, last_refusal) = lock(&self.0.refused).clone();
        let peers = self.0.peers.values().map(|peer| {
            let mut status = lock(&peer.status).clone();
            let outbox = lock(&peer.outbox);
            (status.queued_frames, status.queued_bytes) = (outbox.frames(), outbox.bytes());
            status.waiting_frames = self.0.mailroom.waiting(status.peer);
            status
        });
        LinksStatus { peers: peers.collect(), refused, last_refusal }
    }
}

const fn check_length(frame: &Bytes) -> Result<(), SendError> {
    if frame.len() > MAX_FRAME_BYTES { Err(SendError::TooLong { bytes: frame.len() }) } else { Ok(()) }
}
