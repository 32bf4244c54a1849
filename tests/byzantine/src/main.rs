//! Test-only adversaries that run as real processes on the real transport. Each replaces a replica and uses
//! its key and configuration. Each behaviour has its own file.
//!
//! None of this code is part of `quorate` itself. Invariant: an adversary breaks no cryptography. It signs
//! only with the key of the replica that it replaces.

mod double_voter;
mod forger;
mod listener;
mod member;

use std::path::PathBuf;

use clap::Parser;
use quorate_config::{ReplicaConfig, ReplicaFlags};
use quorate_replica::Membership;

/// Run an adversary instead of a replica
#[derive(Debug, Parser)]
struct AdversaryArgs {
    /// How the adversary behaves
    #[arg(value_enum)]
    behaviour: AdversaryBehaviour,
    /// Configuration file of the replica to replace
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// File in which the `listener` adversary records the frames that it receives
    #[arg(long, value_name = "FILE", required_if_eq("behaviour", "listener"))]
    wire: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum AdversaryBehaviour {
    /// Votes for a second block in each view
    DoubleVoter,
    /// Reports samples that no source sent, and endorses plans that no other replica derives
    Forger,
    /// Votes, and records every frame that arrives
    Listener,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let AdversaryArgs { behaviour, config, wire } = AdversaryArgs::parse();
    // An adversary leaves real, permanent evidence, so it must never replace a production replica by mistake.
    anyhow::ensure!(
        config.canonicalize()?.ancestors().any(|directory| directory.join("dev.json").is_file()),
        "{}: adversaries run only in a cluster that `quorate dev` created",
        config.display()
    );
    let flags = ReplicaFlags { config: Some(config), ..ReplicaFlags::default() };
    let config = ReplicaConfig::resolve(flags)?;
    let membership = Membership::read(&config)?;
    match behaviour {
        AdversaryBehaviour::DoubleVoter => double_voter::run(&config, membership).await,
        AdversaryBehaviour::Forger => forger::run(&config, membership).await,
        AdversaryBehaviour::Listener => listener::run(&config, membership, &wire.unwrap_or_default()).await,
    }
}
