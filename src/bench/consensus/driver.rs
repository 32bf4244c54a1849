//! The benchmark driver. It starts the replica processes, makes one of them run the client, and measures the
//! resource usage of all of them.
//!
//! Invariant: no process or journal is left behind, however the driver exits.

use serde::Serialize;
use std::{
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::Instant,
};

use super::protocol::{BenchDriverCommand, BenchReplicaCounters, BenchReplicaMessage, ClientLoad};
use crate::{BenchTempDir, BenchTempDirError, ProcessUsage, Quantiles, UsageError};
use quorate_types::Protocol;

const LOG_TARGET: &str = "quorate::bench::consensus::driver";

/// The warm-up time before measuring. It lets connections, caches and the journal's first segment reach a
/// steady state.
const WARM_UP_TIME: Duration = Duration::from_secs(2);

/// The timeout for a replica's response, in addition to the duration of the load.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct ConsensusBenchConfig {
    pub replicas: u16,
    pub protocol: Protocol,
    /// The number of commands that the client keeps in flight.
    pub outstanding: usize,
    pub command_bytes: usize,
    /// Whether the last replica is stopped before the load starts.
    pub one_down: bool,
    /// The duration of the measurement.
    pub measure: Duration,
    /// The directory in which the journals are created.
    pub folder: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ConsensusBenchResults {
    pub replicas: u16,
    pub protocol: Protocol,
    /// The number of commands that the client kept in flight.
    pub outstanding: usize,
    pub command_bytes: usize,
    /// The duration of the measurement.
    pub seconds: f64,
    pub commands_per_second: f64,
    /// Committed non-empty blocks per second.
    pub blocks_per_second: f64,
    /// The mean number of commands in a non-empty block.
    pub commands_per_block: f64,
    /// The number of empty blocks committed per non-empty block.
    pub empty_blocks_per_block: f64,
    /// The time from submitting a command until the client sees its commit.
    pub latency: Quantiles,
    /// The CPU cores used by all replicas and the client together.
    pub cores: f64,
    /// The journal flushes per replica and non-empty block.
    pub flushes_per_block: f64,
    /// The highest peak memory of any replica, in bytes.
    pub peak_bytes: u64,
    /// The fraction by which the bytes sent exceed the minimum, which is one copy of each command to every
    /// other running replica.
    pub wire_overhead: f64,
    pub one_down: bool,
}

/// A failed consensus benchmark run.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The directory for the journals cannot be created.
    #[error(transparent)]
    Folder(#[from] BenchTempDirError),
    #[error("replica {place} {what}")]
    Replica { place: u16, what: String },
    /// The resource usage of a process cannot be read.
    #[error(transparent)]
    Usage(#[from] UsageError),
}

/// Runs a cluster under one load and measures it.
///
/// # Errors
/// Returns [`BenchError`] if a process cannot be started or exits early.
pub async fn measure(setting: &ConsensusBenchConfig) -> Result<ConsensusBenchResults, BenchError> {
    let directory = BenchTempDir::new(&setting.folder)?;
    let mut replicas = Vec::new();
    for index in 0..setting.replicas {
        replicas.push(BenchReplicaProcess::start(index, setting, directory.path())?);
    }
    // Each replica picks its own port, so collect all addresses before the replicas connect.
    let mut addresses = Vec::new();
    for replica in &mut replicas {
        let output = replica.receive(Duration::ZERO).await?;
        let BenchReplicaMessage::Listening { address } = output else {
            return Err(replica.unexpected_message_error(&output));
        };
        addresses.push(address);
    }
    for replica in &mut replicas {
        replica.send(&BenchDriverCommand::Meet { addresses: addresses.clone() }).await?;
    }
    for replica in &mut replicas {
        replica.expect_message(&BenchReplicaMessage::Linked, Duration::ZERO).await?;
    }

    if setting.one_down
        && let Some(last) = replicas.pop()
    {
        last.stop().await;
    }
    // The other replicas need a few timeouts to detect a stopped one.
    let warm_up = if setting.one_down { 2 * WARM_UP_TIME } else { WARM_UP_TIME };
    let load = ClientLoad {
        outstanding: setting.outstanding,
        command_bytes: setting.command_bytes,
        warm_up_ms: duration_to_millis(warm_up),
        measure_ms: duration_to_millis(setting.measure),
    };

    // The first replica also runs the client.
    replicas[0].send(&BenchDriverCommand::Load(load)).await?;
    replicas[0].expect_message(&BenchReplicaMessage::Measuring, warm_up).await?;
    let before = CounterSnapshot::capture_counters(&mut replicas).await?;
    let output = replicas[0].receive(setting.measure).await?;
    let BenchReplicaMessage::Measured(latency) = output else {
        return Err(replicas[0].unexpected_message_error(&output));
    };
    let after = CounterSnapshot::capture_counters(&mut replicas).await?;
    for replica in replicas {
        replica.stop().await;
    }
    Ok(compute_results(setting, &before, &after, latency))
}

fn duration_to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A snapshot of the benchmark replicas' counters at one point in time.
struct CounterSnapshot {
    at: Instant,
    /// The counters of the replica that runs the client.
    counts: BenchReplicaCounters,
    /// The journal flushes of all replicas together.
    syncs: u64,
    sent_bytes: u64,
    cpu_time: Duration,
    peak_bytes: u64,
}

impl CounterSnapshot {
    /// Reads the resource usage and the counters of all replicas.
    async fn capture_counters(replicas: &mut [BenchReplicaProcess]) -> Result<Self, BenchError> {
        let mut snapshot = Self {
            at: Instant::now(),
            counts: BenchReplicaCounters::default(),
            syncs: 0,
            sent_bytes: 0,
            cpu_time: Duration::ZERO,
            peak_bytes: 0,
        };
        for replica in &mut *replicas {
            let usage = ProcessUsage::read_for_process(replica.id)?;
            snapshot.cpu_time += usage.processor;
            snapshot.peak_bytes = snapshot.peak_bytes.max(usage.peak_bytes);
        }
        for (index, replica) in replicas.iter_mut().enumerate() {
            replica.send(&BenchDriverCommand::Count).await?;
            let output = replica.receive(Duration::ZERO).await?;
            let BenchReplicaMessage::Counted(counts) = output else {
                return Err(replica.unexpected_message_error(&output));
            };
            snapshot.syncs += counts.syncs;
            snapshot.sent_bytes += counts.sent_bytes;
            // All replicas commit the same blocks, so only those of the client's replica are counted.
            if index == 0 {
                snapshot.counts = counts;
            }
        }
        Ok(snapshot)
    }
}

/// Computes rates from the difference between two snapshots.
#[expect(clippy::cast_precision_loss, reason = "counters of some seconds are far below 2^52")]
fn compute_results(
    setting: &ConsensusBenchConfig,
    before: &CounterSnapshot,
    after: &CounterSnapshot,
    latency: Quantiles,
) -> ConsensusBenchResults {
    let seconds = (after.at - before.at).as_secs_f64();
    let blocks = (after.counts.blocks - before.counts.blocks) as f64;
    // A block counts as full if it has at least one command.
    let full_blocks = (after.counts.full_blocks - before.counts.full_blocks) as f64;
    let commands = (after.counts.commands - before.counts.commands) as f64;
    let running_replicas = f64::from(setting.replicas - u16::from(setting.one_down));
    let syncs = (after.syncs - before.syncs) as f64 / running_replicas;
    // Each command must reach every other running replica once.
    let min_sent_bytes = commands * setting.command_bytes as f64 * (running_replicas - 1.0);
    let sent_bytes = (after.sent_bytes - before.sent_bytes) as f64;
    // Figures per block refer to full blocks only.
    let per_block = |count: f64| if full_blocks > 0.0 { count / full_blocks } else { 0.0 };
    ConsensusBenchResults {
        replicas: setting.replicas,
        protocol: setting.protocol,
        outstanding: setting.outstanding,
        command_bytes: setting.command_bytes,
        seconds,
        commands_per_second: commands / seconds,
        blocks_per_second: full_blocks / seconds,
        commands_per_block: per_block(commands),
        empty_blocks_per_block: per_block(blocks - full_blocks),
        latency,
        cores: (after.cpu_time - before.cpu_time).as_secs_f64() / seconds,
        flushes_per_block: per_block(syncs),
        peak_bytes: after.peak_bytes,
        // The share of bytes that were sent beyond that minimum.
        wire_overhead: if min_sent_bytes > 0.0 { sent_bytes / min_sent_bytes - 1.0 } else { 0.0 },
        one_down: setting.one_down,
    }
}

/// A replica process. It exits when its standard input closes, and is killed when this value is dropped.
struct BenchReplicaProcess {
    index: u16,
    id: u32,
    process: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl BenchReplicaProcess {
    fn start(index: u16, setting: &ConsensusBenchConfig, directory: &Path) -> Result<Self, BenchError> {
        let failed =
            |error: io::Error| BenchError::Replica { place: index, what: format!("cannot start: {error}") };
        let mut process = Command::new(std::env::current_exe().map_err(failed)?)
            .args([
                "bench",
                "replica",
                "--place",
                &index.to_string(),
                "--replicas",
                &setting.replicas.to_string(),
            ])
            .args(["--protocol", setting.protocol.name()])
            .arg("--journal")
            .arg(directory.join(format!("r{index}")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let (Some(stdin), Some(output), Some(id)) =
            (process.stdin.take(), process.stdout.take(), process.id())
        else {
            return Err(failed(io::ErrorKind::BrokenPipe.into()));
        };
        Ok(Self { index, id, process, stdin, stdout: BufReader::new(output).lines() })
    }

    async fn send(&mut self, order: &BenchDriverCommand) -> Result<(), BenchError> {
        let mut line = serde_json::to_vec(order).expect("a driver command serializes to JSON");
        line.push(b'\n');
        let written = self.stdin.write_all(&line).await;
        written.map_err(|error| self.error(format!("cannot receive commands: {error}")))
    }

    /// Reads the replica's next message. `busy` is how long the replica is expected to work before it
    /// responds.
    async fn receive(&mut self, busy: Duration) -> Result<BenchReplicaMessage, BenchError> {
        let line = match tokio::time::timeout(busy + RESPONSE_TIMEOUT, self.stdout.next_line()).await {
            Ok(Ok(Some(line))) => line,
            Ok(Ok(None)) => return Err(self.error("exited unexpectedly")),
            Ok(Err(error)) => return Err(self.error(format!("has unreadable output: {error}"))),
            Err(_) => return Err(self.error("did not respond in time")),
        };
        serde_json::from_str(&line).map_err(|error| self.error(format!("sent an invalid message: {error}")))
    }

    async fn expect_message(
        &mut self,
        expected: &BenchReplicaMessage,
        busy: Duration,
    ) -> Result<(), BenchError> {
        let output = self.receive(busy).await?;
        if output == *expected { Ok(()) } else { Err(self.unexpected_message_error(&output)) }
    }

    fn unexpected_message_error(&self, output: &BenchReplicaMessage) -> BenchError {
        self.error(format!("sent the unexpected message {output:?}"))
    }

    fn error(&self, what: impl Into<String>) -> BenchError {
        BenchError::Replica { place: self.index, what: what.into() }
    }

    async fn stop(self) {
        let Self { mut process, stdin, .. } = self;
        drop(stdin);
        if tokio::time::timeout(RESPONSE_TIMEOUT, process.wait()).await.is_err() {
            tracing::warn!(target: LOG_TARGET, place = self.index, "killing a replica that did not exit in time");
        }
    }
}
