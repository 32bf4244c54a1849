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
    client::{BenchClient, ClientPhase, TaskExitedError},
    protocol::{BenchDriverCommand, BenchReplicaCounters, BenchReplicaMessage},
};
use quorate_consensus::{Config, journal::JournalError};
use quorate_consensus_io::{
    task::{self, ConsensusEvent, ConsensusHandles, StartError},
    transport::{LinkSender, LinksConfig, LinksError, PastEpochs, PeerLinks},
};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_runtime::clock;
use quorate_types::{Committee, CommitteeError, Digest, Epoch, Protocol, ReplicaIndex, SecretKey};

/// The interval at which the replica checks whether all links are up.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub struct BenchReplicaConfig {
    /// The replica's index in the committee.
    pub place: u16,
    pub replicas: u16,
    pub protocol: Protocol,
    /// The journal's directory.
    pub journal: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum BenchReplicaError<E> {
    #[error("cannot write to the benchmark driver")]
    Say(#[source] E),
    /// A command from the driver is invalid.
    #[error("invalid command from the benchmark driver: {0}")]
    Order(String),
    #[error(transparent)]
    Committee(#[from] CommitteeError),
    #[error(transparent)]
    System(#[from] std::io::Error),
    /// The journal cannot be opened.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The links to the peers cannot be started.
    #[error(transparent)]
    Links(#[from] LinksError),
    #[error("the consensus task exited unexpectedly")]
    TaskEnded,
}

impl<E> From<TaskExitedError> for BenchReplicaError<E> {
    fn from(TaskExitedError: TaskExitedError) -> Self {
        Self::TaskEnded
    }
}

/// Returns a replica's key. Benchmark keys need not be secret, because the cluster runs on loopback for a few
/// seconds and controls nothing.
fn replica_secret_key(index: u16) -> SecretKey {
    SecretKey::from_seed(Digest::of_value(&("quorate bench", index)).as_bytes())
}

/// Runs the replica until the driver closes standard input.
///
/// # Errors
/// Returns [`BenchReplicaError`] if the replica cannot start, or if it fails while running.
pub async fn run<E>(
    setting: BenchReplicaConfig,
    mut send_to_driver: impl FnMut(&BenchReplicaMessage) -> Result<(), E>,
) -> Result<(), BenchReplicaError<E>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    send_to_driver(&BenchReplicaMessage::Listening { address }).map_err(BenchReplicaError::Say)?;
    let mut driver_input = BufReader::new(tokio::io::stdin()).lines();
    let addresses = match next_command(&mut driver_input).await? {
        Some(BenchDriverCommand::Meet { addresses }) => addresses,
        Some(BenchDriverCommand::Load(_) | BenchDriverCommand::Count) => {
            return Err(BenchReplicaError::Order(
                "the first command must provide the peer addresses".to_owned(),
            ));
        }
        None => return Ok(()), // The driver has closed standard input.
    };
    let (handles, consensus, links) = start(&setting, listener, addresses)?;
    let sender = links.sender();
    while !all_peers_connected(&sender) {
        tokio::time::sleep(LINK_POLL_INTERVAL).await;
    }
    send_to_driver(&BenchReplicaMessage::Linked).map_err(BenchReplicaError::Say)?;
    let commands_result = handle_commands(handles, &sender, &mut driver_input, &mut send_to_driver).await;
    // The handles are dropped by now, which ends the consensus task.
    let consensus_result = consensus.await;
    links.shutdown().await;
    match consensus_result {
        Ok(Ok(())) => commands_result,
        Ok(Err(_)) | Err(_) => Err(BenchReplicaError::TaskEnded),
    }
}

type ConsensusTaskHandle = JoinHandle<Result<(), JournalError>>;

/// Opens the journal, and starts the links to the peers and the consensus task.
fn start<E>(
    setting: &BenchReplicaConfig,
    listener: TcpListener,
    peers: Vec<String>,
) -> Result<(ConsensusHandles, ConsensusTaskHandle, PeerLinks), BenchReplicaError<E>> {
    let members = (0..setting.replicas).map(|index| replica_secret_key(index).public()).collect();
    let committee = Committee::new(Digest::of(b"quorate bench"), Epoch::new(1), members)?;
    let committee = committee.with_protocol(setting.protocol);
    let me = ReplicaIndex::new(setting.place);
    let secret = replica_secret_key(setting.place);
    let config = Config::new(committee.clone(), me, secret.clone());
    // The benchmark has no application state to restore, so it drops the recovered history.
    let (mut opened, _) = task::open(config, &setting.journal, Salt::new([0; SALT_BYTES]))?;
    opened.write_batches_on_arrival();
    let (links, inbox) = PeerLinks::start(LinksConfig {
        past: PastEpochs::default(),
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

fn all_peers_connected(links: &LinkSender) -> bool {
    links.status().peers.iter().all(|link| link.sending_since.is_some() && link.receiving_since.is_some())
}

async fn next_command<E>(
    driver_input: &mut Lines<BufReader<Stdin>>,
) -> Result<Option<BenchDriverCommand>, BenchReplicaError<E>> {
    let Some(line) = driver_input.next_line().await? else { return Ok(None) };
    serde_json::from_str(&line).map(Some).map_err(|error| BenchReplicaError::Order(error.to_string()))
}

/// Executes the driver's commands, counts committed blocks and runs the client, until standard input closes.
async fn handle_commands<E>(
    handles: ConsensusHandles,
    links: &LinkSender,
    driver_input: &mut Lines<BufReader<Stdin>>,
    send_to_driver: &mut impl FnMut(&BenchReplicaMessage) -> Result<(), E>,
) -> Result<(), BenchReplicaError<E>> {
    let ConsensusHandles { requests, mut events, status } = handles;
    let mut client: Option<BenchClient> = None;
    let mut counts = BenchReplicaCounters::default();
    loop {
        // The client has two timed phases: the warm-up and the measurement.
        let due = client.as_ref().map(BenchClient::phase_deadline);
        let phase_end = async {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            command = next_command(driver_input) => match command? {
                Some(BenchDriverCommand::Load(load)) => {
                    let mut new = BenchClient::new(load, requests.clone());
                    new.top_up_commands().await?;
                    client = Some(new);
                }
                Some(BenchDriverCommand::Count) => {
                    counts.syncs = status.borrow().syncs;
                    counts.sent_bytes = links.status().peers.iter().map(|link| link.sent_bytes).sum();
                    send_to_driver(&BenchReplicaMessage::Counted(counts)).map_err(BenchReplicaError::Say)?;
                }
                Some(BenchDriverCommand::Meet { .. }) => {
                    return Err(BenchReplicaError::Order("the peers are already connected".to_owned()));
                }
                None => return Ok(()),
            },
            event = events.recv() => match event {
                Some(ConsensusEvent::Committed(committed)) => {
                    let payload = committed.block.payload();
                    let commands = payload.commands().len() as u64;
                    counts.blocks += 1;
                    counts.full_blocks += u64::from(commands > 0);
                    counts.commands += commands;
                    if let Some(client) = &mut client {
                        client.on_commit(payload);
                        client.top_up_commands().await?;
                    }
                }
                Some(
                    ConsensusEvent::Endorsement { .. }
                    | ConsensusEvent::PeerConnected(_)
                    | ConsensusEvent::Stable(_)
                    | ConsensusEvent::Diverged { .. }
                    | ConsensusEvent::Installed { .. }
                    | ConsensusEvent::Evidence(_),
                ) => {}
                None => return Err(BenchReplicaError::TaskEnded),
            },
            () = phase_end => {
                let Some(running) = &mut client else { continue };
                let output = match running.advance_phase() {
                    ClientPhase::Measuring => BenchReplicaMessage::Measuring,
                    ClientPhase::Measured(quantiles) => {
                        client = None;
                        BenchReplicaMessage::Measured(quantiles)
                    }
                };
                send_to_driver(&output).map_err(BenchReplicaError::Say)?;
            }
        }
    }
}
