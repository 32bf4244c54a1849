//! One replica of commonware's simplex. The `run` script starts four replicas and reads the output of the
//! first.
//!
//! This file configures commonware's runtime, network and engine, and `application` supplies the blocks.
//! Invariant: the process exits when its standard input closes.

mod application;
mod block;
mod meter;
mod store;

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroUsize,
    path::PathBuf,
    process, thread,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser as _;
use commonware_allocator::mimalloc;
use commonware_consensus::{
    simplex::{self, Engine, Floor, ForwardPolicy, SkipPolicy, elector::RoundRobin, scheme::ed25519::Scheme},
    types::{Epoch, TermLength, ViewDelta},
};
use commonware_cryptography::{ChaCha20Poly1305, Sha256, Signer as _, ed25519::PrivateKey};
use commonware_p2p::{Address, AddressableManager as _, Receiver, Recipients, Sender, authenticated::lookup};
use commonware_parallel::Sequential;
use commonware_runtime::{
    Quota, Runner as _, Spawner as _, Supervisor as _,
    buffer::paged::{CacheRef, page_size},
    tokio as runtime,
};
use commonware_stream::{
    SakeCups,
    cups::{self, Cups},
    sake::{self, Sake},
};
use commonware_utils::{
    NZDuration, NZU32, NZUsize,
    ordered::{Map, Set},
};

use crate::application::Application;

/// The allocator that commonware ships and runs its own benchmarks with.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc::new(mimalloc::Config::DEFAULT);

const NAMESPACE: &[u8] = b"quorate-peers";

/// The message size limit, which exceeds the largest block that `--commands` allows.
const MAX_MESSAGE_BYTES: u32 = 33 << 20;

/// The base timeout. No replica fails in this benchmark, so no timer should ever fire.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Run one replica of commonware's simplex on the loopback interface
#[derive(Clone, Debug, clap::Parser)]
struct Arguments {
    /// This replica's index in --ports; replica 0 takes the measurements
    #[arg(long)]
    place: u8,
    /// The ports of all replicas
    #[arg(long, value_delimiter = ',', required = true)]
    ports: Vec<u16>,
    /// An empty directory for the journal and the blocks
    #[arg(long)]
    dir: PathBuf,
    /// Number of commands that a leader generates per block; if omitted, replica 0 submits one command at a
    /// time
    #[arg(long)]
    commands: Option<u16>,
    /// Do not write blocks to disk; the engine still syncs its journal of votes
    #[arg(long)]
    no_sync: bool,
    /// Leader rotation strategy
    #[arg(long)]
    leaders: Leaders,
    /// Number of runtime worker threads
    #[arg(long)]
    workers: NonZeroUsize,
    /// How long to measure after the warm-up, in seconds
    #[arg(long)]
    seconds: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Leaders {
    /// A new leader in each view, which waits for the parent block's certificate
    Rotating,
    /// A new leader in each view, which proposes before the parent block is certified
    Pipelined,
    /// One leader for 16 views, with votes up to two views ahead
    Stable,
}

impl Leaders {
    fn elector(self) -> RoundRobin<Sha256> {
        let rotating = RoundRobin::<Sha256>::default();
        match self {
            Self::Rotating | Self::Pipelined => rotating,
            Self::Stable => rotating.with_term(TermLength::new(NZU32!(16)), 3 * TIMEOUT, ViewDelta::new(2)),
        }
    }
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    ensure!(usize::from(arguments.place) < arguments.ports.len(), "--place is not an index in --ports");
    thread::spawn(|| process::exit(io::copy(&mut io::stdin(), &mut io::sink()).is_err().into()));
    let config = runtime::Config::new()
        .with_worker_threads(arguments.workers.get())
        .with_storage_directory(arguments.dir.join("journal"));
    runtime::Runner::new(config).start(|context| replica(context, arguments))
}

async fn replica(context: runtime::Context, arguments: Arguments) -> Result<()> {
    let key = PrivateKey::from_seed(arguments.place.into());
    let keys = (0_u64..).take(arguments.ports.len()).map(|seed| PrivateKey::from_seed(seed).public_key());
    let addresses = arguments.ports.iter().map(|port| Address::from(loopback(*port)));
    let config = network_config(key.clone(), &arguments);
    let (mut network, mut oracle) = lookup::Network::new(context.child("network"), config);
    ensure!(
        oracle.track(0, Map::from_iter_dedup(keys.clone().zip(addresses))).accepted(),
        "cannot register the peers with the network"
    );

    // The rate limit is never reached. The burst determines the size of the mailboxes.
    let quota = Quota::per_second(NZU32!(1_000_000)).allow_burst(NZU32!(256));
    let [votes, certificates, resolver, blocks, commands, probes] =
        [0, 1, 2, 3, 4, 5].map(|channel| network.register(channel, quota));
    let _network = network.start();
    wait_for_links(probes, arguments.ports.len() - 1).await;

    let (application, mailbox) = Application::new(&arguments, blocks.0, commands.0)?;
    let config = simplex::Config {
        scheme: Scheme::signer(NAMESPACE, Set::from_iter_dedup(keys), key).context("not a participant")?,
        elector: arguments.leaders.elector(),
        blocker: oracle,
        automaton: mailbox.clone(),
        relay: mailbox.clone(),
        reporter: mailbox,
        track_historical_votes: false,
        strategy: Sequential,
        partition: "votes".to_owned(),
        mailbox_size: NZUsize!(1024),
        epoch: Epoch::new(0),
        floor: Floor::Genesis(block::GENESIS),
        replay_buffer: NZUsize!(64 * 1024),
        write_buffer: NZUsize!(64 * 1024),
        page_cache: CacheRef::new(page_size(4096), NZUsize!(256)),
        leader_timeout: TIMEOUT,
        certification_timeout: 2 * TIMEOUT,
        timeout_retry: TIMEOUT,
        view_retention: ViewDelta::new(10),
        skip: SkipPolicy::Disabled,
        fetch_timeout: NZDuration!(TIMEOUT),
        fetch_retry_delay: Duration::from_millis(100),
        forward: ForwardPolicy::Disabled,
    };
    let engine = Engine::new(context.child("engine"), config).start(votes, certificates, resolver);
    let application = context.child("application").spawn(move |_| application.run(blocks.1, commands.1));
    tokio::select! {
        ended = application => ended?,
        ended = engine => bail!("the engine stopped: {ended:?}"),
    }
}

/// Waits until every link is up. This must happen before the first block is sent, because missed blocks are
/// never fetched.
///
/// Only a message from the peer proves that a link works: when two replicas dial each other at once, a
/// connection can look open and then be dropped.
async fn wait_for_links((mut sender, mut receiver): (impl Sender, impl Receiver), peers: usize) {
    let mut heard = BTreeSet::new();
    while sender.send(Recipients::All, vec![0_u8], false).len() < peers || heard.len() < peers {
        let next = tokio::time::Instant::now() + Duration::from_millis(10);
        while let Ok(Ok((peer, _))) = tokio::time::timeout_at(next, receiver.recv()).await {
            heard.insert(peer);
        }
    }
}

fn network_config(
    signer: PrivateKey,
    arguments: &Arguments,
) -> lookup::Config<SakeCups<PrivateKey, ChaCha20Poly1305>> {
    let handshake =
        Sake { signer, synchrony_bound: TIMEOUT, max_handshake_age: TIMEOUT, version: sake::Version::V1 };
    let mut config = lookup::Config::local(
        Cups::<_, ChaCha20Poly1305>::new(handshake, cups::Version::V1),
        NAMESPACE,
        loopback(arguments.ports[usize::from(arguments.place)]),
        NZUsize!(arguments.ports.len()),
        MAX_MESSAGE_BYTES,
        NZUsize!(1024),
    );
    // With the defaults, four replicas take seconds to connect.
    config.dial_frequency = Duration::from_millis(50);
    config.peer_connection_cooldown = Duration::from_millis(100);
    config
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
