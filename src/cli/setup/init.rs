//! `quorate init`: creates the files of a new cluster: keys, a signed root, a genesis file and a directory
//! for each replica.
//!
//! It starts nothing. Invariant: it never overwrites a file.

use serde::Serialize;
use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use crate::{ExitCode, Failure, common::runtime::run_async, output::CliOutput, team};
use quorate_config::{
    PolicyFile, ReplaySpeed,
    bootstrap::{
        AgentKeys, BootstrapConfig, BootstrapError, ReplicaLocation, check_parameters,
        create_cluster_with_peers, find_duplicate_address,
    },
};
use quorate_documents::root::is_address;
use quorate_runtime::clock;
use quorate_types::Digest;

const EXAMPLES: &str = "\
Examples:
  quorate init --engine airflow --url https://airflow.example --user quorate --password-file password
      one team on one machine; docs/one-team.md is the guide
  quorate init --dir cluster --policy examples/policies/airflow.toml
  quorate init --dir cluster --policy policy.toml \\
      --replica 10.0.0.1:7100=10.0.0.1:8100 --replica 10.0.0.2:7100=10.0.0.2:8100 \\
      --replica 10.0.0.3:7100=10.0.0.3:8100 --replica 10.0.0.4:7100=10.0.0.4:8100

With --policy, give each owner its replica's directory from DIR/replicas, and give every agent DIR/root.json. The owners' keys in \
DIR/owners sign the next root, so keep them offline.";

/// Create one team's deployment, or the files of a larger cluster
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct InitArgs {
    /// The output directory [default with --engine: $QUORATE_DIR, or else the one that `quorate up` uses]
    #[arg(long, value_name = "DIR", required_unless_present = "engine")]
    dir: Option<PathBuf>,
    /// Policy file with timing settings, targets and policies; `quorate config example` prints one
    #[arg(long, value_name = "FILE", required_unless_present = "engine", conflicts_with_all = ["url", "kubeconfig"])]
    policy: Option<PathBuf>,
    /// Number of replicas, all on this machine
    #[arg(long, value_name = "COUNT", default_value_t = 4, conflicts_with = "replica")]
    replicas: u16,
    /// First port for the replicas on this machine; each replica uses two ports, and a team three
    #[arg(long, value_name = "PORT", default_value_t = 7100, conflicts_with = "replica")]
    base_port: u16,
    /// A replica's peer address and HTTP API address, each as HOST:PORT; repeat for each replica. With a DNS
    /// name, the replica listens on all interfaces
    #[arg(long, value_name = "PEER=HTTP", value_parser = parse_replica_addresses)]
    replica: Vec<(String, SocketAddr)>,
    /// Generate one agent key for all targets, DIR/agent/agent.key, instead of one per target
    #[arg(long)]
    one_agent: bool,
    #[command(flatten)]
    team: team::init::TeamFlags,
}

fn parse_replica_addresses(text: &str) -> anyhow::Result<(String, SocketAddr)> {
    let Some((peer, http)) = text.split_once('=') else {
        anyhow::bail!("expected PEER=HTTP, such as 10.0.0.1:7100=10.0.0.1:8100");
    };
    for address in [peer, http] {
        anyhow::ensure!(is_address(address) && !is_mistyped_ip(address), "{address:?} is not HOST:PORT");
    }
    Ok((peer.to_owned(), bind_address(http)))
}

/// Returns whether the host in `HOST:PORT` looks like an IP address, but is not a valid one.
fn is_mistyped_ip(address: &str) -> bool {
    let (host, _port) = address.rsplit_once(':').unwrap_or_default();
    let is_numeric = host.contains([':', '['])
        || host.chars().all(|character| character.is_ascii_digit() || character == '.');
    is_numeric && address.parse::<SocketAddr>().is_err()
}

/// Returns the bind address for an advertised `HOST:PORT`. A DNS name other than `localhost` does not
/// identify an interface, so it binds to all of them.
pub(super) fn bind_address(address: &str) -> SocketAddr {
    address.parse().unwrap_or_else(|_| {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let ip =
            if host.eq_ignore_ascii_case("localhost") { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        SocketAddr::from((ip, port.parse().unwrap_or_default()))
    })
}

/// Creates a team's directory if `--engine` is given, and otherwise the files of a cluster.
pub fn run(arguments: &InitArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    if let Some(starter) = arguments.team.engine {
        return run_async(team::init::run(
            starter,
            &arguments.team,
            arguments.dir.as_deref(),
            arguments.base_port,
            output,
        ));
    }

    let directory = arguments.dir.clone().expect("the parser requires both");
    let policy = arguments.policy.as_ref().expect("the parser requires both");
    let policies = PolicyFile::read(policy).map_err(Failure::config_error)?;
    check_parameters(policies.parameters()).map_err(bootstrap_failure)?;

    // Each replica has a peer address and an HTTP address. `--replica` lists them, and without it,
    // `--replicas` is the number of replicas to place on this machine.
    let addresses = if arguments.replica.is_empty() {
        let local = local_addresses(arguments.replicas, arguments.base_port).ok_or_else(|| {
            Failure::usage_error(anyhow::anyhow!(
                "--base-port is too high: there are not enough ports above it for all replicas"
            ))
        })?;
        local.into_iter().map(|(peer, http)| (peer.to_string(), http)).collect()
    } else {
        arguments.replica.clone()
    };
    let peers: Vec<String> = addresses.iter().map(|(peer, _)| peer.clone()).collect();
    if let Some(address) = find_duplicate_address(peers.iter().map(String::as_str)) {
        return Err(Failure::usage_error(anyhow::anyhow!(
            "--replica: two replicas have the same address, {address}"
        )));
    }

    let bootstrap = BootstrapConfig {
        folder: directory,
        policies,
        speed: ReplaySpeed::REAL_TIME,
        replicas: addresses
            .into_iter()
            .map(|(peer, http)| ReplicaLocation { peer: bind_address(&peer), http, database_url_file: None })
            .collect(),
        now: clock::wall_clock(),
    };
    let agent_keys = if arguments.one_agent { AgentKeys::Shared } else { AgentKeys::Separate };
    let (layout, root, _) =
        create_cluster_with_peers(&bootstrap, agent_keys, &peers).map_err(bootstrap_failure)?;
    output.event(&ClusterCreatedEvent {
        root: layout.root_path(),
        cluster: root.committee().cluster(),
        replicas: bootstrap.replicas.len(),
        quorum: root.committee().size().quorum(),
    })?;
    Ok(ExitCode::Done)
}

/// Returns each replica's peer and HTTP addresses on loopback, using consecutive ports from `base_port`, or
/// `None` if the ports run out.
pub(crate) fn local_addresses(replicas: u16, base_port: u16) -> Option<Vec<(SocketAddr, SocketAddr)>> {
    let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let ports = |index: u16| {
        let peer = base_port.checked_add(index.checked_mul(2)?)?;
        Some((address(peer), address(peer.checked_add(1)?)))
    };
    (0..replicas).map(ports).collect()
}

/// Converts an error in creating a cluster's files into a failure with the matching exit code.
pub(crate) fn bootstrap_failure(error: BootstrapError) -> Failure {
    match &error {
        BootstrapError::NoSuchOwner(_) => Failure::config_error(error).with_hint(
            "use only the listed owners; there is one owner per replica, so add replicas if you need \
                 more owners",
        ),
        BootstrapError::Config(_) | BootstrapError::Incomplete(_) | BootstrapError::Interval(_) => {
            Failure::config_error(error)
        }
        BootstrapError::Size(_) => Failure::usage_error(error),
        BootstrapError::Exists { .. }
        | BootstrapError::Io { .. }
        | BootstrapError::Key(_)
        | BootstrapError::Root(_) => Failure::operation_error(error),
    }
}

#[derive(Debug, Serialize)]
struct ClusterCreatedEvent {
    root: PathBuf,
    cluster: Digest,
    replicas: usize,
    quorum: usize,
}

impl fmt::Display for ClusterCreatedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "created cluster {} of {} replicas, quorum {}; root file: {}",
            self.cluster,
            self.replicas,
            self.quorum,
            self.root.display()
        )
    }
}
