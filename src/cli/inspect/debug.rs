//! `quorate debug`: collects diagnostics for remote troubleshooting, without secrets.
//!
//! The command only queries replicas and copies files. Invariant: passwords in URLs are never written to the
//! bundle.

use std::{
    fs::{
        File, {self},
    },
    io::{Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use serde::Serialize;

use crate::{
    ExitCode, Failure,
    common::{connection::ClusterFlags, runtime::run_async},
    output::CliOutput,
};
use quorate_client::{ReplicaClient, access::Connection};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate debug bundle --out fault-4711 --config replica.toml --log /var/log/quorate.log
  tar czf fault-4711.tar.gz fault-4711

The bundle contains the names of series, policies and targets. Review it before you share it.";

/// The paths to fetch from each replica, each with the name of the file that stores the response.
const BUNDLE_ENDPOINTS: [(&str, &str); 5] = [
    ("/v1/status", "status.json"),
    ("/readyz", "ready.json"),
    ("/metrics", "metrics.txt"),
    ("/v1/policies", "policies.json"),
    ("/v1/series", "series.json"),
];

/// The number of bytes copied from the end of each log.
const LOG_TAIL_BYTES: u64 = 10 * 1024 * 1024;

/// The maximum size of a response. A list of 10,000 series takes a few MiB.
const MAX_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

/// Collect diagnostics for troubleshooting
#[derive(Debug, clap::Args)]
pub struct DebugArgs {
    #[command(subcommand)]
    what: DebugCommand,
}

#[derive(Debug, clap::Subcommand)]
enum DebugCommand {
    Bundle(BundleArguments),
}

/// Write status, metrics, policies, configuration and logs to a directory, without secrets
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
struct BundleArguments {
    /// The output directory; it must not exist yet
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// A replica configuration file to include
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// A log file whose last 10 MiB are included; repeat for each file
    #[arg(long = "log", value_name = "FILE")]
    logs: Vec<PathBuf>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Runs `quorate debug`.
///
/// # Errors
/// Returns [`Failure`] if the output directory cannot be created, or a file cannot be read or written.
pub fn run(arguments: DebugArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let DebugCommand::Bundle(arguments) = arguments.what;
    run_async(write_debug_bundle(arguments, output))
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "bundle_written")]
struct BundleWrittenEvent {
    folder: PathBuf,
    files: usize,
    /// The URLs that could not be fetched, each with its error.
    missing: Vec<String>,
}

impl std::fmt::Display for BundleWrittenEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "wrote {} files to {}", self.files, self.folder.display())?;
        self.missing.iter().try_for_each(|missing| write!(f, "\n  missing: {missing}"))
    }
}

/// Writes the version, the given files and each replica's responses to a new directory. A failed request only
/// makes the result degraded, because the replica may be the thing that is broken.
async fn write_debug_bundle(arguments: BundleArguments, output: CliOutput) -> Result<ExitCode, Failure> {
    let BundleArguments { out: directory, config, logs, cluster } = arguments;
    let Connection { client, urls: replicas, .. } = cluster.to_access().connect().await?;
    let file_failure = |path: &Path, error: std::io::Error| {
        Failure::operation_error(anyhow::Error::new(error).context(format!("cannot use {}", path.display())))
    };
    fs::create_dir(&directory).map_err(|error| file_failure(&directory, error))?;
    let mut written = BundleWrittenEvent { folder: directory.clone(), files: 0, missing: Vec::new() };
    let mut add_file = |name: String, bytes: &[u8]| {
        let path = find_unused_path(&directory, &name);
        written.files += 1;
        fs::write(&path, bytes).map_err(|error| file_failure(&path, error))
    };

    add_file("version.txt".to_owned(), format!("quorate {}\n", env!("CARGO_PKG_VERSION")).as_bytes())?;
    for path in config.iter().chain(&logs) {
        let text = read_tail(path).map_err(|error| file_failure(path, error))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        add_file(name, redact_urls(&text).as_bytes())?;
    }

    let mut missing = Vec::new();
    for (index, replica) in replicas.iter().enumerate() {
        let replica = ReplicaClient::new(client.clone(), replica);
        for (path, file) in BUNDLE_ENDPOINTS {
            match replica.get(path, MAX_RESPONSE_BYTES).await {
                Ok(answer) => add_file(format!("replica-{index}-{file}"), &answer)?,
                Err(error) => missing.push(format!("{}{path}: {error}", replica.url())),
            }
        }
    }
    written.missing = missing;
    output.event(&written)?;
    Ok(if written.missing.is_empty() { ExitCode::Done } else { ExitCode::Degraded })
}

/// Returns the path for a new file in `directory`. If `name` is taken, it gets a number, as in `2-quorate.log`.
fn find_unused_path(directory: &Path, name: &str) -> PathBuf {
    let mut path = directory.join(name);
    let mut number = 1;
    while path.exists() {
        number += 1;
        path = directory.join(format!("{number}-{name}"));
    }
    path
}

fn read_tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Redacts everything after the scheme in each URL that contains user information or a query string.
fn redact_urls(text: &str) -> String {
    let mut redacted = String::new();
    let mut rest = text;
    while let Some(separator) = rest.find("://") {
        let (before, after) = rest.split_at(separator + "://".len());
        let end = after.find(|character: char| character.is_whitespace() || "\"'".contains(character));
        let (address, next) = after.split_at(end.unwrap_or(after.len()));
        redacted.push_str(before);
        redacted.push_str(if address.contains(['@', '?']) { "(secret)" } else { address });
        rest = next;
    }
    redacted + rest
}

#[cfg(test)]
mod tests {
    use super::{find_unused_path, redact_urls};

    #[test]
    fn files_with_the_same_name_are_numbered() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        for expected in ["quorate.log", "2-quorate.log", "3-quorate.log"] {
            let path = find_unused_path(directory.path(), "quorate.log");
            assert_eq!(path, directory.path().join(expected));
            std::fs::write(path, "").expect("the directory is writable");
        }
    }

    #[test]
    fn urls_with_user_information_or_a_query_string_are_redacted() {
        let rows = [
            (
                "database_url = \"postgres://me:hunter2@db/q\"\nlog = \"json\"",
                "database_url = \"postgres://(secret)\"\nlog = \"json\"",
            ),
            (
                "postgres:///q?host=%2Frun&password=hunter2 then http://10.0.0.1:8100/",
                "postgres://(secret) then http://10.0.0.1:8100/",
            ),
            ("nothing", "nothing"),
            ("http://", "http://"),
        ];
        for (text, expected) in rows {
            assert_eq!(redact_urls(text), expected);
        }
    }
}
