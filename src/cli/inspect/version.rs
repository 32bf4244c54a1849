//! `quorate version`: prints the release, the commit, and the rules and formats that this binary supports.

use std::fmt;

use serde::Serialize;

use crate::{ExitCode, Failure, output::CliOutput};
use quorate_consensus::journal::JOURNAL_FORMAT_VERSION;
use quorate_consensus_io::transport::LINK_PROTOCOL_VERSION;
use quorate_documents::rules::Rules;
use quorate_relay::queue::QUEUE_FORMAT_VERSION;

/// Show the release, and the rules and formats that it supports
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate version
  quorate version -o jsonl

To move a cluster to newer rules, see docs/upgrade.md.")]
pub(crate) struct VersionArgs {}

#[derive(Serialize)]
struct VersionReport {
    version: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<&'static str>,
    rules: Vec<u32>,
    default_rules: u32,
    link_protocol: u32,
    journal_format: u32,
    relay_queue_format: u32,
}

impl fmt::Display for VersionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules: Vec<String> = self.rules.iter().map(u32::to_string).collect();
        writeln!(f, "quorate {}", self.version)?;
        if let Some(commit) = self.commit {
            writeln!(f, "commit              {commit}")?;
        }
        writeln!(f, "rules               {} (new clusters use {})", rules.join(", "), self.default_rules)?;
        writeln!(f, "link protocol       {}", self.link_protocol)?;
        writeln!(f, "journal format      {}", self.journal_format)?;
        write!(f, "relay queue format  {}", self.relay_queue_format)
    }
}

pub(crate) fn run(output: CliOutput) -> Result<ExitCode, Failure> {
    output.event(&VersionReport {
        version: env!("CARGO_PKG_VERSION"),
        commit: option_env!("QUORATE_COMMIT").filter(|commit| !commit.is_empty()),
        rules: (Rules::OLDEST.number()..=Rules::NEWEST.number()).collect(),
        default_rules: Rules::NEWEST.number(),
        link_protocol: LINK_PROTOCOL_VERSION,
        journal_format: JOURNAL_FORMAT_VERSION,
        relay_queue_format: QUEUE_FORMAT_VERSION,
    })?;
    Ok(ExitCode::Done)
}
