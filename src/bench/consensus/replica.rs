//! One replica of the consensus benchmark: its links, journal and consensus task, and optionally the client.
//!
//! It only executes the driver's commands. Invariant: it exits when its driver exits.

use std::{path::PathBuf, time::Duration};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines, Stdin},
    net::TcpListener,
    task::JoinHandle,
};

use super::{
    client::{Client, Phase, TaskEnded},
    protocol::{Counts, Order, Said},
};
use quorate_consensus::{Config, journal::JournalError};
use quorate_consensus_io::{
    task::{self, Event, Handles, StartError},
    transport::{LinkSender, Links, LinksConfig, LinksError, Past},
};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_runtime::clock;
use quorate_types::{Committee, CommitteeError, Digest, Epoch, Protocol, ReplicaIndex, SecretKey};

/// The interval at which the replica checks whether all links are up.
const LINK_POLL: Duration = Duration::from_millis(10);

/// The configuration of one benchmark replica.
#[derive(Clone, Debug)]
pub struct Seat {
    /// The replica's index in the committee.
    pub place: u16,
    /// The number of replicas.
    pub replicas: u16,
    /// The consensus protocol.
    pub protocol: Protocol,
    /// The journal's directory.
    pub journal: PathBuf,
}

/// A failure of a benchmark replica.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError<E> {
    /// A message to the driver cannot be written.
    #[error("cannot write to the benchmark driver")]
    Say(#[source] E),
    /// A command from the driver is invalid.
    #[error("invalid command from the benchmark driver: {0}")]
    Order(String),
    /// The committee is invalid.
    #[error(transparent)]
    Committee(#[from] CommitteeError),
    /// A system call failed.
    #[error(transparent)]
    System(#[from] std::io::Error),
    /// The journal cannot be opened.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The links to the peers cannot be started.
    #[error(transparent)]
    Links(#[from] LinksError),
    /// The consensus task exited unexpectedly.
    #[error("the consensus task exited unexpectedly")]
    TaskEnded,
}

impl<E> From<TaskEnded> for ReplicaError<E> {
    fn from(TaskEnded: TaskEnded) -> Self {
        Self::TaskEnded
    }
}

/// Returns a replica's key. Benchmark keys need not be secret, because the cluster runs on loopback for a few
/// seconds and controls nothing.
fn key(place: u16) -> SecretKey {
    SecretKey::from_seed(Digest::of_value(&("quorate bench", place)).as_bytes())
}

/// Runs the replica until the driver closes standard input.
///
/// # Errors
/// Returns [`ReplicaError`] if the replica cannot start, or if it fails while running.
pub async fn run<E>(seat: Seat, mut say: impl FnMut(&Said) -> Result<(), E>) -> Result<(), ReplicaError<E>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    say(&Said::Listening { address }).map_err(ReplicaError::Say)?;
    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    let addresses = match next_order(&mut orders).await? {
        Some(Order::Meet { addresses }) => addresses,
        Some(Order::Load(_) | Order::Count) => {
            return Err(ReplicaError::Order("the first command must provide the peer addresses".to_owned()));
        }
        None => return Ok(()),
    };
    let (handles, consensus, links) = start(&seat, listener, addresses)?;
    let sender = links.sender();
    while !all_linked(&sender) {
        tokio::time::sleep(LINK_POLL).await;
    }
    say(&Said::Linked).map_err(ReplicaError::Say)?;
    let obeyed = obey(handles, &sender, &mut orders, &mut say).await;
    let ended = consensus.await;
    links.shutdown().await;
    match ended {
        Ok(Ok(())) => obeyed,
        Ok(Err(_)) | Err(_) => Err(ReplicaError::TaskEnded),
    }
}

type Consensus = JoinHandle<Result<(), JournalError>>;

fn start<E>(
    seat: &Seat,
    listener: TcpListener,
    peers: Vec<String>,
) -> Result<(Handles, Consensus, Links), ReplicaError<E>> {
    let members = (0..seat.replicas).map(|place| key(place).public()).collect();
    let committee = Committee::new(Digest::of(b"quorate bench"), Epoch::new(1), members)?;
    let committee = committee.agreeing_by(seat.protocol);
    let (me, secret) = (ReplicaIndex::new(seat.place), key(seat.place));
    let config = Config::new(committee.clone(), me, secret.clone());
    let (opened, _) = task::open(config, &seat.journal, Salt::new([0; SALT_BYTES]))?;
    let (links, inbox) = Links::start(LinksConfig {
        past: Past::default(),
        committee,
        me,
        secret,
        listener,
        peers,
        now: clock::wall_clock,
    })?;
    let (handles, ends) = task::channels();
    // Run consensus on a dedicated thread, as a real replica does.
    let runtime = tokio::runtime::Handle::current();
    let running = task::run(opened, links.sender(), inbox, ends);
    let consensus = tokio::task::spawn_blocking(move || runtime.block_on(running));
    Ok((handles, consensus, links))
}

fn all_linked(links: &LinkSender) -> bool {
    links.status().peers.iter().all(|link| link.sending_since.is_some() && link.receiving_since.is_some())
}

async fn next_order<E>(orders: &mut Lines<BufReader<Stdin>>) -> Result<Option<Order>, ReplicaError<E>> {
    let Some(line) = orders.next_line().await? else { return Ok(None) };
    serde_json::from_str(&line).map(Some).map_err(|error| ReplicaError::Order(error.to_string()))
}

async fn obey<E>(
    handles: Handles,
    links: &LinkSender,
    orders: &mut Lines<BufReader<Stdin>>,
    say: &mut impl FnMut(&Said) -> Result<(), E>,
) -> Result<(), ReplicaError<E>> {
    let Handles { requests, mut events, status } = handles;
    let mut client: Option<Client> = None;
    let mut counts = Counts::default();
    loop {
        let due = client.as_ref().map(Client::due);
        let turn = async {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
                   order = next_order(orders) => match order? {
                       Some(Order::Load(load)) => {
                           let mut new = Client::new(load, requests.clone());
                           new.refill().await?;
                           client = Some(new);
                       }
                       Some(Order::Count) => {
                           counts.syncs = status.borrow().syncs;
        counts.sent_bytes = links.status().peers.iter().map(|link| link.sent_bytes).sum();
                           say(&Said::Counted(counts)).map_err(ReplicaError::Say)?;
                       }
                       Some(Order::Meet { .. }) => {
                           return Err(ReplicaError::Order("the peers are already connected".to_owned()));
                       }
                       None => return Ok(()),
                   },
                   event = events.recv() => match event {
                       Some(Event::Committed(committed)) => {
                           let payload = committed.block.payload();
                           let commands = payload.commands().len() as u64;
                           counts.blocks += 1;
                           counts.full_blocks += u64::from(commands > 0);
                           counts.commands += commands;
                           if let Some(client) = &mut client {
                               client.committed(payload);
                               client.refill().await?;
                           }
                       }
                       Some(
                           Event::Endorsement { .. }
                           | Event::PeerConnected(_)
                           | Event::Stable(_)
                           | Event::Diverged { .. }
                           | Event::Installed { .. }
                           | Event::Evidence(_),
                       ) => {}
                       None => return Err(ReplicaError::TaskEnded),
                   },
                   () = turn => {
                       let phase = client.as_mut().map(Client::turn);
                       let said = match phase {
                           Some(Phase::Measuring) => Said::Measuring,
                           Some(Phase::Measured(quantiles)) => {
                               client = None;
                               Said::Measured(quantiles)
                           }
                           None => continue,
                       };
                       say(&said).map_err(ReplicaError::Say)?;
                   }
               }
    }
}
