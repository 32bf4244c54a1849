//! `quorate bench`: benchmarks the production code on this machine.
//!
//! It prints the measurements and applies no pass or fail thresholds.

use std::{fmt, path::PathBuf, time::Duration};

use serde::Serialize;

use crate::{
    ExitCode, Failure,
    common::protocol,
    output::{CliOutput, OutputFormat},
};
use quorate_bench::{
    BenchTempDir, Quantiles, circuit_breaker, consensus, cycle, detectors, evidence, fixed_rate, fleet,
    footprint, history, ingest, lineage,
};
use quorate_runtime::lifecycle::wait_for_shutdown_request;
use quorate_types::Protocol;

const EXAMPLES: &str = "\
Examples:
  quorate bench consensus
  quorate bench consensus --replicas 7 --outstanding 1,300 --seconds 30 -o jsonl
  quorate bench ingest
  quorate bench detectors
  quorate bench fleet --rows rest,plans
  quorate bench history --targets 500

Other load affects the results. Use a release build on an idle machine.";

/// The output of a child process, which the benchmark that started it reads.
const DRIVER: CliOutput = CliOutput::new(OutputFormat::Jsonl);

/// Run benchmarks on this machine
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct BenchArgs {
    #[command(subcommand)]
    what: BenchSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum BenchSubcommand {
    Consensus(ConsensusArguments),
    Ingest(IngestArguments),
    Lineage(LineageArguments),
    Cycle(CycleArguments),
    /// Measure the CPU and memory use of a cluster that receives no telemetry
    Idle(FootprintArguments),
    /// Measure the CPU and memory use of a cluster with 10,000 series per window
    Memory(FootprintArguments),
    Fleet(FleetArguments),
    History(HistoryArguments),
    /// Measure the default detector on anomaly-free series: time per sample, state size and false alarms
    Detectors,
    /// Measure the cost of checking a circuit breaker and recording a call's outcome
    #[command(name = "dependencies", alias = "edges")]
    Edges,
    /// Measure the cost of verifying evidence against a replica
    Evidence,
    /// Run one replica process for `bench consensus`
    #[command(hide = true)]
    Replica(BenchReplicaArgs),
    /// Run the ingest endpoint for `bench ingest`
    #[command(hide = true)]
    Door,
}

/// Measure consensus throughput and latency with one client and replica processes on loopback, using TLS and
/// journals
#[derive(Debug, clap::Args)]
struct ConsensusArguments {
    /// Number of replicas
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=13))]
    replicas: u16,
    /// The consensus protocol
    #[arg(long, value_name = "NAME", value_parser = protocol::protocol_name_parser(), default_value = Protocol::default().name())]
    protocol: Protocol,
    /// Number of commands that the client keeps in flight; each value is measured separately
    #[arg(
        long,
        value_name = "COUNT,..",
        value_delimiter = ',',
        default_values_t = [1, 100, 1_000, 3_000],
        value_parser = clap::value_parser!(u16).range(1..=16_384)
    )]
    outstanding: Vec<u16>,
    /// Duration of each measurement in seconds, after a 2 s warm-up
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=600))]
    seconds: u16,
    /// Size of each command, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 512, value_parser = clap::value_parser!(u32).range(8..=1_048_576))]
    command_bytes: u32,
    /// Stop the highest-numbered replica before measuring, so that its turns as leader fail; needs at least
    /// four replicas
    #[arg(long)]
    one_down: bool,
    /// Directory for the temporary journals; put it on the disk that you want to measure
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

/// Measure telemetry ingestion: the decoder and monitor alone, through the HTTP endpoint, and at fixed
/// request rates
#[derive(Debug, clap::Args)]
struct IngestArguments {
    /// Duration of each measurement, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=600))]
    seconds: u16,
    /// Number of connections to the ingest endpoint, each with one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=64))]
    connections: u16,
    /// Open-loop request rates per second, independent of responses; each value is measured separately
    #[arg(
        long,
        value_name = "COUNT,..",
        value_delimiter = ',',
        default_values_t = [1_000, 10_000],
        value_parser = clap::value_parser!(u32).range(1..=100_000)
    )]
    rates: Vec<u32>,
    /// Number of data points for each of the 20 metrics in a request of the fixed-rate measurement; 1 is
    /// typical of a short-lived process
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    rate_points: u16,
    /// Also measure the ingest endpoint with OTLP/gRPC
    #[arg(long)]
    grpc: bool,
}

/// Measure the CPU time to turn OpenLineage events, sent over HTTP, into series that count races and
/// deadlocks
#[derive(Debug, clap::Args)]
struct LineageArguments {
    /// How long to send events, in seconds; the benchmark then waits another 22 s until all events are
    /// counted
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u16).range(1..=600))]
    seconds: u16,
    /// Maximum number of events per second
    #[arg(long, value_name = "COUNT", default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    rate: u32,
}

/// Measure the latency from a window's last sample until the plan is certified, logged and applied
#[derive(Debug, clap::Args)]
struct CycleArguments {
    /// Number of windows to measure
    #[arg(long, value_name = "COUNT", default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..))]
    cycles: u16,
    /// Factor by which all default durations are shortened; 10 gives 1 s windows
    #[arg(long, value_name = "FACTOR", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=50))]
    speed: u16,
    /// Kill the highest-numbered replica before the measurement starts
    #[arg(long)]
    one_down: bool,
    #[command(flatten)]
    cluster: ClusterArguments,
}

#[derive(Debug, clap::Args)]
struct FootprintArguments {
    /// Duration of the measurement in seconds, after a 30 s warm-up
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u16).range(10..))]
    seconds: u16,
    #[command(flatten)]
    cluster: ClusterArguments,
}

/// Measure the capacity of one committee with thousands of targets, series and plans
#[derive(Debug, clap::Args)]
struct FleetArguments {
    /// The scenarios (table rows) to run; each takes about a minute [default: all]
    #[arg(long, value_name = "ROW,..", value_delimiter = ',')]
    rows: Vec<fleet::FleetScenario>,
    /// Number of targets, which also determines the number of series and plans
    #[arg(long, value_name = "COUNT", default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(5..=5_000))]
    targets: u16,
    /// Number of 10 s windows over which CPU time is measured, both idle and with series
    #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    windows: u16,
    #[command(flatten)]
    cluster: ClusterArguments,
}

/// Measure a replica's memory while every target gets many plans and receipts
#[derive(Debug, clap::Args)]
struct HistoryArguments {
    /// The number of targets
    #[arg(long, value_name = "COUNT", default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    targets: u16,
    /// The number of plans for each target
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    plans: u16,
    /// Run without Postgres, which is faster but leaves out the replica's write queue
    #[arg(long)]
    no_database: bool,
    /// The first of the replica's two ports
    #[arg(long, value_name = "PORT", default_value_t = 7900)]
    base_port: u16,
    /// The parent directory for the replica's temporary files
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

/// Flags for a temporary cluster like that of `quorate dev`
#[derive(Debug, clap::Args)]
struct ClusterArguments {
    /// Number of replicas
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=13))]
    replicas: u16,
    /// First port for the replicas; each replica uses two ports
    #[arg(long, value_name = "PORT", default_value_t = 7900)]
    base_port: u16,
    /// The relay's port
    #[arg(long, value_name = "PORT", default_value_t = 4918)]
    otlp_port: u16,
    /// Parent directory for the temporary cluster; put it on the disk that you want to measure
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

#[derive(Debug, clap::Args)]
struct BenchReplicaArgs {
    #[arg(long)]
    place: u16,
    #[arg(long)]
    replicas: u16,
    #[arg(long, value_parser = protocol::protocol_name_parser())]
    protocol: Protocol,
    #[arg(long)]
    journal: PathBuf,
}

/// Runs the selected benchmark and prints its results.
pub async fn run(arguments: BenchArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.what {
        BenchSubcommand::Consensus(arguments) => measure_consensus(arguments, output).await?,
        BenchSubcommand::Ingest(arguments) => measure_ingest(&arguments, output).await?,
        BenchSubcommand::Lineage(LineageArguments { seconds, rate }) => {
            output.human_line(format_args!(
                "sending events for {seconds} s, then waiting until all are counted"
            ))?;
            let figures = lineage::measure(Duration::from_secs(seconds.into()), rate).await;
            output.event(&figures.map_err(Failure::operation_error)?)?;
        }
        BenchSubcommand::Cycle(arguments) => measure_cycles(arguments, output).await?,
        BenchSubcommand::Idle(arguments) => {
            let sends_telemetry = false;
            measure_footprint(arguments, sends_telemetry, output).await?;
        }
        BenchSubcommand::Memory(arguments) => {
            let sends_telemetry = true;
            measure_footprint(arguments, sends_telemetry, output).await?;
        }
        BenchSubcommand::Fleet(arguments) => Box::pin(measure_fleet(arguments, output)).await?,
        BenchSubcommand::History(arguments) => Box::pin(measure_history(arguments, output)).await?,
        BenchSubcommand::Detectors => {
            for kind in quorate_analyze::series::clean::CleanSeries::ALL {
                output.event(&detectors::measure(kind))?;
            }
        }
        BenchSubcommand::Evidence => output.event(&evidence::measure())?,
        // This measures the circuit breakers that guard a process's dependencies.
        BenchSubcommand::Edges => output.event(&circuit_breaker::measure())?,
        // The last two are child processes of other benchmarks, which read their JSON output: a consensus
        // replica, and an ingest endpoint (`Door`).
        BenchSubcommand::Replica(BenchReplicaArgs { place, replicas, protocol, journal }) => {
            let config = consensus::BenchReplicaConfig { place, replicas, protocol, journal };
            consensus::run(config, |text| DRIVER.record(text)).await.map_err(Failure::operation_error)?;
        }
        BenchSubcommand::Door => {
            let served = ingest::serve_endpoint(|address| DRIVER.record(address)).await;
            served.map_err(Failure::operation_error)?;
        }
    }
    Ok(ExitCode::Done)
}

/// Runs the consensus benchmark once for each number of commands in flight (`outstanding`), and prints a row
/// for each.
async fn measure_consensus(arguments: ConsensusArguments, output: CliOutput) -> Result<(), Failure> {
    let ConsensusArguments { replicas, protocol, outstanding, seconds, command_bytes, one_down, dir } =
        arguments;
    if one_down && replicas < 4 {
        return Err(Failure::usage_error(anyhow::anyhow!(
            "{replicas} replicas cannot tolerate a failure: use --replicas 4 or more"
        )));
    }
    output.human_line(format_args!(
        "{replicas} replicas running {} on loopback, with TLS and journals in {}; distinct commands of \
         {command_bytes} bytes",
        protocol.name(),
        dir.display()
    ))?;
    output.human_line(
        "in flight  commands/s   blocks/s  commands/block   p50 ms   p99 ms  cores  flushes/block  \
         peak MB       wire overhead",
    )?;
    for outstanding in outstanding {
        let setting = consensus::ConsensusBenchConfig {
            replicas,
            protocol,
            outstanding: outstanding.into(),
            command_bytes: command_bytes as usize,
            one_down,
            measure: Duration::from_secs(seconds.into()),
            folder: dir.clone(),
        };
        let figures = consensus::measure(&setting).await.map_err(Failure::operation_error)?;
        output.event(&ConsensusBenchRow(figures))?;
    }
    Ok(())
}

#[derive(Serialize)]
#[serde(transparent)]
struct ConsensusBenchRow(consensus::ConsensusBenchResults);

impl fmt::Display for ConsensusBenchRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(figures) = self;
        let millis = |micros: u32| f64::from(micros) / 1e3;
        write!(
            f,
            "{:>9}  {:>10.0}  {:>9.1}  {:>14.1}  {:>7.2}  {:>7.2}  {:>5.2}  {:>13.2}  {:>7}  {:>16.1} %",
            figures.outstanding,
            figures.commands_per_second,
            figures.blocks_per_second,
            figures.commands_per_block,
            millis(figures.latency.p50_us),
            millis(figures.latency.p99_us),
            figures.cores,
            figures.flushes_per_block,
            figures.peak_bytes / 1_000_000,
            100.0 * figures.wire_overhead
        )
    }
}

/// Measures how fast telemetry is decoded, and then the ingest endpoint: at full speed, over gRPC if that is
/// requested, and at each of the fixed rates.
async fn measure_ingest(arguments: &IngestArguments, output: CliOutput) -> Result<(), Failure> {
    let duration = Duration::from_secs(arguments.seconds.into());
    output.human_line(format_args!(
        "{} points per request, {} series, half of them gauges and half cumulative sums",
        ingest::POINTS_PER_REQUEST,
        ingest::SERIES_COUNT
    ))?;
    let decoding = ingest::measure_decoding(duration).map_err(Failure::operation_error)?;
    output.event(&decoding)?;
    let endpoint = ingest::measure_endpoint(duration, arguments.connections.into())
        .await
        .map_err(Failure::operation_error)?;
    output.event(&endpoint)?;
    if arguments.grpc {
        let grpc = ingest::measure_grpc_endpoint(duration, arguments.connections.into()).await;
        output.event(&grpc.map_err(Failure::operation_error)?)?;
    }
    for rate in &arguments.rates {
        let at_fixed_rate =
            fixed_rate::measure_fixed_rate(duration, *rate, arguments.rate_points.into()).await;
        output.event(&at_fixed_rate.map_err(Failure::operation_error)?)?;
    }
    Ok(())
}

/// Measures the latency from a window's last sample to the applied plan, in a temporary cluster.
async fn measure_cycles(arguments: CycleArguments, output: CliOutput) -> Result<(), Failure> {
    let ClusterArguments { replicas, base_port, otlp_port, dir } = arguments.cluster;
    let directory = BenchTempDir::new(&dir).map_err(Failure::operation_error)?;
    let setting = cycle::CycleBenchConfig {
        folder: directory.path().to_owned(),
        replicas,
        base_port,
        otlp_port,
        speed: arguments.speed.into(),
        cycles: arguments.cycles.into(),
        one_down: arguments.one_down,
    };
    let figures = cycle::measure_cycles(&setting).await.map_err(Failure::operation_error)?;
    output.event(&CycleReport(figures))?;
    Ok(())
}

#[derive(Serialize)]
#[serde(transparent)]
struct CycleReport(cycle::CycleBenchResults);

impl fmt::Display for CycleReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(figures) = self;
        let replicas = if figures.one_down { "one replica down" } else { "all replicas up" };
        writeln!(
            f,
            "windows of {} ms, grace {} ms, settle {} ms, {replicas}, {} windows missed; latency from \
                 a window's last sample:",
            figures.window_ms, figures.grace_ms, figures.settle_ms, figures.missed
        )?;
        let line = |name: &str, quantiles: &Quantiles| {
            let millis = |micros: u32| f64::from(micros) / 1e3;
            let p50 = millis(quantiles.p50_us);
            let p99 = millis(quantiles.p99_us);
            format!(
                "  to {name:<22} p50 {p50:>7.1} ms, p99 {p99:>7.1} ms, over {} measurements",
                quantiles.count
            )
        };
        writeln!(f, "{}", line("the certificate", &figures.certified))?;
        writeln!(f, "{}", line("the logged plan", &figures.logged))?;
        write!(f, "{}", line("the applied plan", &figures.applied))
    }
}

/// Runs the selected scenarios (`rows`), or else all of them, on a temporary cluster with many targets.
async fn measure_fleet(arguments: FleetArguments, output: CliOutput) -> Result<(), Failure> {
    let FleetArguments { rows, targets, windows, cluster } = arguments;
    let ClusterArguments { replicas, base_port, otlp_port, dir } = cluster;
    let directory = BenchTempDir::new(&dir).map_err(Failure::operation_error)?;
    let (interrupt, interrupted) = tokio::sync::watch::channel(false);
    tokio::spawn(async move {
        wait_for_shutdown_request().await;
        interrupt.send_replace(true);
    });
    let all_rows = clap::ValueEnum::value_variants();
    let rows = if rows.is_empty() { all_rows.to_vec() } else { rows };
    let setting = fleet::FleetBenchConfig {
        folder: directory.path().to_owned(),
        replicas,
        base_port,
        otlp_port,
        targets: targets.into(),
        windows,
        rows,
        interrupted,
    };
    output.human_line(format_args!(
        "{replicas} replicas with default timing, a relay and Postgres; each row takes about a minute"
    ))?;
    // Defer output errors until the clusters have shut down cleanly.
    let mut print_result = Ok(());
    let show = |figures: &fleet::FleetBenchResults| {
        if print_result.is_ok() {
            print_result = output.event(figures);
        }
    };
    fleet::run_scenarios(&setting, show).await.map_err(Failure::operation_error)?;
    Ok(print_result?)
}

/// Runs the history benchmark on one temporary replica, and prints each result as it arrives.
async fn measure_history(arguments: HistoryArguments, output: CliOutput) -> Result<(), Failure> {
    let HistoryArguments { targets, plans, no_database, base_port, dir } = arguments;
    let directory = BenchTempDir::new(&dir).map_err(Failure::operation_error)?;
    let setting = history::HistoryBenchConfig {
        directory: directory.path().to_owned(),
        base_port,
        targets: targets.into(),
        plans,
        has_database: !no_database,
    };
    // Defer output errors until the replica has shut down cleanly.
    let mut print_result = Ok(());
    let show = |figures: history::HistoryBenchResults| {
        if print_result.is_ok() {
            print_result = output.event(&figures);
        }
    };
    // A task listens from the start, so that an interrupt during startup also stops Postgres.
    let interrupt = tokio::spawn(wait_for_shutdown_request());
    let interrupt = Box::pin(async { drop(interrupt.await) });
    history::measure(&setting, show, interrupt).await.map_err(Failure::operation_error)?;
    Ok(print_result?)
}

/// Prints the CPU and memory use of each process in a temporary cluster, which gets load if `telemetry` is
/// set.
async fn measure_footprint(
    arguments: FootprintArguments,
    telemetry: bool,
    output: CliOutput,
) -> Result<(), Failure> {
    let ClusterArguments { replicas, base_port, otlp_port, dir } = arguments.cluster;
    let directory = BenchTempDir::new(&dir).map_err(Failure::operation_error)?;
    let setting = footprint::FootprintBenchConfig {
        folder: directory.path().to_owned(),
        replicas,
        base_port,
        otlp_port,
        measure: Duration::from_secs(arguments.seconds.into()),
        telemetry,
    };
    output.human_line("process                     % of a core  resident MB  peak MB")?;
    let footprints = footprint::measure_footprint(&setting).await.map_err(Failure::operation_error)?;
    for footprint in footprints {
        output.event(&FootprintRow(footprint))?;
    }
    Ok(())
}

#[derive(Serialize)]
#[serde(transparent)]
struct FootprintRow(footprint::Footprint);

impl fmt::Display for FootprintRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(footprint) = self;
        write!(
            f,
            "{:<26}  {:>11.2}  {:>11}  {:>7}",
            footprint.process,
            footprint.core_percent,
            footprint.resident_bytes / 1_000_000,
            footprint.peak_bytes / 1_000_000
        )
    }
}
