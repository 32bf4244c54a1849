//! `quorate backtest`: runs the production control loop on virtual time against a plant (a simulated system).
//! For the built-in queue, it can also compare other scaling strategies. `recorded` replays real metrics
//! instead.
//!
//! The loop is in [`quorate_backtest`]. This module handles flags, files and output. Invariant: the plant's
//! final state is always reported, however the run ends.

mod recorded;
mod report;

use anyhow::{Context as _, anyhow};
use serde::Serialize;
use std::{fmt, path::PathBuf, sync::Arc};

use crate::{
    ExitCode, Failure,
    common::{
        cluster::parse_target,
        report::parse_report_path,
        runtime::run_async,
        time::{TypedTime, format_weekday_and_date, parse_positive_duration, parse_time},
    },
    output::{CliOutput, print_error, terminal_width},
};
use quorate_backtest::{
    BacktestDetail, BacktestEndReason, BacktestEvent, BacktestResult, BacktestSettings, SettingsError,
    arrivals::{self, JobDurationModel, WorkloadJob},
    baseline::BaselineScenario,
    protocol::{CostAndViolations, OrderedTargetState, PlantAnswer},
    queue::{QueuePlant, QueueSettings},
    run_from,
};
use quorate_backtest_io::{
    charts::BacktestCharts,
    compare::{self, ComparisonRow},
    observer::{IdlePolicy, RunObserver},
    table_file,
};
use quorate_config::PolicyFile;
use quorate_dev::plant::ProcessPlant;
use quorate_documents::{
    genesis::Genesis,
    plan::{DesiredState, Plan},
    policy::{Target, TargetKind},
    rules::Rules,
};
use quorate_runtime::lifecycle::wait_for_shutdown_request;
use quorate_types::{Digest, Millis, TargetId, UnixMillis};

const EXAMPLES: &str = "\
Examples:
  quorate backtest --prometheus http://localhost:9090
      show what your team's policies would have done last week
  quorate backtest --policy POLICY.toml --prometheus http://localhost:9090 --since '7d ago'
      the same for any file; needs no cluster
  quorate backtest --policy POLICY.toml --prometheus http://localhost:9090 \\
      --map 'pool.depth=depth{env=\"prod\"}' --map-label pool_name=pool
      the same, where Prometheus has other names than the policies
  quorate backtest --policy POLICY.toml --history --since '2d ago'
      replay the cluster's stored windows, and compare with the policies in force
  quorate backtest --policy POLICY.toml --plant 'python3 examples/plants/drain.py'
      run against your own simulated system, or plant (spec/plant.md describes the protocol)
  quorate backtest --policy examples/policies/scaling.toml --plant queue \\
      --arrivals examples/traces/bursts.csv \\
      --job-time ContextTokens=0.5 --job-time GeneratedTokens=30 --compare
      run against the built-in queue, and compare the policy with other scaling strategies

Exit codes: 0 done, 1 the plant failed or the recorded metrics cannot be read, 4 the stored history cannot answer a \
policy, 78 a policy file is invalid.";

/// The `--plant` value that selects the built-in queue.
const QUEUE_PLANT_NAME: &str = "queue";

const DEFAULT_MAX_TIME: Millis = Millis::from_secs(24 * 3600);

/// Test a policy on recorded metrics, or against a simulated system
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("input").required(true).args(["plant", "prometheus", "history"]))]
pub struct BacktestArgs {
    /// The policy file [default with --prometheus or --history: the team's]
    #[arg(long, value_name = "FILE", required_unless_present_any = RECORDED)]
    policy: Option<PathBuf>,
    /// The simulated system (plant): a command that implements the plant protocol, or the built-in `queue`
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["since", "until", "compare_with", "limit", "map", "map_label", "prometheus_headers", "prometheus_ca"])]
    plant: Option<String>,
    /// Number of replicas to simulate
    #[arg(long = "replicas", value_name = "COUNT", conflicts_with_all = RECORDED, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=13))]
    replica_count: u16,
    /// Virtual time per simulation step; must divide the window length evenly
    #[arg(long, value_name = "DURATION", conflicts_with_all = RECORDED, default_value = "1s", value_parser = parse_positive_duration)]
    step: Millis,
    /// Maximum duration of the run, in virtual time [default: 24h, counted from the last of --arrivals]
    #[arg(long = "max-time", alias = "at-most", value_name = "DURATION", conflicts_with_all = RECORDED, value_parser = parse_positive_duration)]
    at_most: Option<Millis>,
    /// The virtual time at which the run starts, which matters to calendars [default: the first time in --arrivals, or
    /// 2027-01-15 08:00 UTC]
    #[arg(long, value_name = "TIME", conflicts_with_all = RECORDED, value_parser = parse_time)]
    start: Option<TypedTime>,
    /// Timeout for each response from the simulated system
    #[arg(long = "timeout", alias = "time-out", value_name = "DURATION", default_value = "10s", value_parser = parse_positive_duration)]
    time_out: Millis,
    /// Also write charts of the readings, states and plans to a self-contained page
    #[arg(long, value_name = "FILE.html", value_parser = parse_report_path)]
    report: Option<PathBuf>,
    #[command(flatten)]
    queue: QueueFlags,
    #[command(flatten)]
    recorded: recorded::MetricsReplayFlags,
}

impl BacktestArgs {
    fn policy_file(&self) -> &std::path::Path {
        self.policy.as_deref().expect("with --plant, the parser requires --policy")
    }

    fn start_time(&self, of_trace: Option<UnixMillis>) -> UnixMillis {
        self.start.as_ref().map(|start| start.at).or(of_trace).unwrap_or(quorate_backtest::DEFAULT_START)
    }
}

/// The flags that select recorded metrics instead of a plant.
const RECORDED: [&str; 2] = ["prometheus", "history"];

/// Flags that configure the built-in queue.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --plant queue")]
#[group(conflicts_with_all = RECORDED)]
struct QueueFlags {
    /// CSV file of job arrivals, optionally gzipped, with a time column and either `count` or the columns
    /// named in --job-time
    #[arg(long, value_name = "FILE")]
    arrivals: Option<PathBuf>,
    /// Job duration: a fixed number of milliseconds, or COLUMN=MS for milliseconds per unit of that column;
    /// repeated values are added
    #[arg(long, value_name = "[COLUMN=]MS", value_parser = parse_job_time)]
    job_time: Vec<JobTime>,
    /// Time that a worker takes to start
    #[arg(long = "startup-time", alias = "start-up", value_name = "DURATION", default_value = "60s", value_parser = parse_positive_duration)]
    start_up: Millis,
    /// Maximum time that a job may wait; a longer wait is a violation
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_positive_duration)]
    wait_bound: Millis,
    /// The target that represents the worker pool; optional if the policy file has only one pool
    #[arg(long, value_name = "NAME", value_parser = parse_target)]
    target: Option<TargetId>,
    /// Interval between the queue's metric exports [default: every step]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration)]
    export_every: Option<Millis>,
    /// Compare, on the same arrivals: the policy with metrics every 10, 30 and 60 s, static pools, target
    /// tracking, a queue-length rule, and a schedule with perfect foresight
    #[arg(long)]
    compare: bool,
    /// Target utilisation for target tracking, in percent; may be repeated
    #[arg(long, value_name = "PERCENT", default_value = "70", value_delimiter = ',',
          value_parser = clap::value_parser!(u8).range(1..=100))]
    tracking_target: Vec<u8>,
}

#[derive(Clone, Debug)]
struct JobTime {
    column: Option<String>,
    micros: u64,
}

/// Parses a job time such as `0.5` or `ContextTokens=0.5`, in milliseconds with at most three decimal places.
fn parse_job_time(text: &str) -> anyhow::Result<JobTime> {
    let (column, number) = match text.rsplit_once('=') {
        Some((column, number)) => (Some(column.to_owned()), number),
        None => (None, text),
    };
    let micros = parse_millis_as_micros(number)
        .with_context(|| format!("{number:?} is not a number of milliseconds, such as 30 or 0.5"))?;
    Ok(JobTime { column, micros })
}

/// Parses a decimal number of milliseconds into microseconds, without rounding: `0.5` gives 500. Returns
/// `None` unless it has only digits, at most nine before the point and three after it.
fn parse_millis_as_micros(number: &str) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    // A fourth decimal would be less than a microsecond. Nine digits are over eleven days.
    if !is_digits(whole) || !is_digits(fraction) || fraction.len() > 3 || whole.len() > 9 {
        return None;
    }
    // Padding the fraction to three digits multiplies the number by 1,000.
    format!("{whole}{fraction:0<3}").parse().ok()
}

/// Runs `quorate backtest` on recorded metrics, or against a plant, which is a simulated system that reacts
/// to the plans. The plant is the built-in queue, or a command that runs as a child process.
pub fn run(arguments: &BacktestArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let Some(plant) = &arguments.plant else {
        let report = arguments.report.as_deref();
        return run_async(recorded::run(arguments.policy.as_deref(), &arguments.recorded, report, output));
    };
    let file = PolicyFile::read(arguments.policy_file()).map_err(Failure::config_error)?;
    file.policy_notes().chain(file.conflict_warnings()).try_for_each(|note| output.human_line(note))?;
    let genesis = recorded::complete_genesis(&file, Rules::NEWEST)?;
    let settings = BacktestSettings {
        replicas: usize::from(arguments.replica_count),
        step: arguments.step,
        at_most: arguments.at_most.unwrap_or(DEFAULT_MAX_TIME),
    };
    if plant == QUEUE_PLANT_NAME {
        return run_queue(arguments, &genesis, settings, output);
    }
    if arguments.queue.arrivals.is_some() || arguments.queue.compare {
        let what =
            "--arrivals and --compare work only with the built-in simulated system: pass --plant queue";
        return Err(Failure::usage_error(anyhow!(what)));
    }
    let mut plant = ProcessPlant::start(plant, arguments.time_out)
        .context("cannot start a shell to run the --plant command")
        .map_err(Failure::operation_error)?;

    stop_on_shutdown_request(&plant);
    let no_recorded_start = None;
    run_and_print(
        arguments,
        &genesis,
        arguments.start_time(no_recorded_start),
        settings,
        &mut plant,
        output,
    )?;
    Ok(ExitCode::Done)
}

/// Starts a thread that stops the plant on Ctrl-C, because the backtest blocks the main thread.
fn stop_on_shutdown_request(plant: &ProcessPlant) {
    let stopper = plant.stop_handle();
    std::thread::spawn(move || {
        run_async(async {
            wait_for_shutdown_request().await;
            stopper.stop();
            // The main thread reports how far the loop got and then exits the process.
            std::future::pending::<Result<(), Failure>>().await
        })
    });
}

/// Runs the control loop against a simulated system (the plant), and returns its result. Prints each finding,
/// veto and logged plan as it occurs, and the outcome even if the plant fails.
fn run_and_print(
    arguments: &BacktestArgs,
    genesis: &Genesis,
    start: UnixMillis,
    settings: BacktestSettings,
    plant: &mut impl quorate_backtest::BacktestPlant,
    output: CliOutput,
) -> Result<BacktestResult, Failure> {
    output.human_line(format_args!("the run starts on {}", format_weekday_and_date(start)))?;
    for (name, calendar) in &genesis.governance.calendars {
        let has_known_offset = calendar.contains(start).is_some();
        if has_known_offset {
            continue;
        }
        output.warn(format_args!(
            "the time zone of calendar {name} has no offset for that date, so its freezes apply at all times; choose \
             another date with --start"
        ))?;
    }

    let mut print_result = Ok(());
    let mut observer = RunObserver::default();
    let mut charts = arguments.report.as_ref().map(|path| (path, BacktestCharts::new(genesis)));
    // `after` is the simulated time since the start.
    let mut on_detail = |detail: BacktestDetail<'_>| match detail {
        // The callback cannot stop the run, so the first output error is kept until the end.
        _ if print_result.is_err() => {}
        BacktestDetail::Event(BacktestEvent::Logged(after, plan)) => {
            print_result = output.event(&PlanLine::from_plan(after, plan));
        }
        BacktestDetail::Event(BacktestEvent::Decided(after, decided)) => {
            observer.record_decisions(&decided.report.policies);
            let record = |finding| observer.record_finding(after, finding, genesis);
            print_result =
                decided.findings.iter().filter_map(record).try_for_each(|line| output.event(&line));
        }
        BacktestDetail::Event(BacktestEvent::Answered(_, answer)) => observer.record_answer(answer),
        BacktestDetail::Vetoed(after, vetoed) => {
            print_result = output.event(&observer.record_veto(after, vetoed, genesis));
        }
        BacktestDetail::Changed(change) => {
            if let Some((_, charts)) = &mut charts {
                charts.record(change);
            }
        }
    };
    let finished = run_from(start, genesis, settings, plant, &mut on_detail)?;
    print_result?;

    // An error in writing the report is returned last, so that the outcome is still printed.
    let end = BacktestEndRecord::new(start, &finished, &observer, genesis);
    let report_result = charts.map(|(path, charts)| {
        let summary = maud::html! { "The times are those of the simulation." pre { (end) } };
        report::write_charts(path, arguments.policy_file(), &charts, &summary)
    });
    output.event(&end)?;
    if let BacktestEndReason::Failed(failure) = finished.ended {
        return Err(Failure::operation_error(failure));
    }
    report_result.transpose()?;
    Ok(finished)
}

/// Runs the policies against the built-in queue. With `--compare`, other scaling strategies get the same
/// jobs.
fn run_queue(
    arguments: &BacktestArgs,
    genesis: &Genesis,
    settings: BacktestSettings,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let flags = &arguments.queue;
    let pool = QueuePoolTarget::from_genesis(genesis, flags.target.as_ref())?;
    let (jobs, trace_start) = read_jobs(flags)?;
    let start = arguments.start_time(trace_start);
    let last_arrival = Millis::new(jobs.last().map_or(0, |job| job.at_ms));
    let settings = BacktestSettings {
        at_most: arguments.at_most.unwrap_or(last_arrival.plus(DEFAULT_MAX_TIME)),
        ..settings
    };
    let queue = QueueSettings { start_up: flags.start_up, wait_bound: flags.wait_bound };
    // The comparison needs a plant in its initial state, so the run below uses a copy.
    let unused_plant = QueuePlant::new(queue, pool.target.clone(), Arc::clone(&jobs), pool.initial);
    // An export interval of zero means every step.
    let mut plant = unused_plant.clone().with_export_interval(flags.export_every.unwrap_or(Millis::ZERO));
    let finished = run_and_print(arguments, genesis, start, settings, &mut plant, output)?;
    if !flags.compare {
        return Ok(ExitCode::Done);
    }

    let scenario = BaselineScenario {
        settings: queue,
        target: pool.target.clone(),
        jobs,
        step: arguments.step,
        at_most: settings.at_most,
    };
    let print_row = |row: ComparisonRow| output.event(&row).map_err(Failure::from);
    output.human_line(ComparisonRow::TABLE_HEADER)?;
    print_row(ComparisonRow::from_run("quorate".to_owned(), &plant, &finished))?;
    compare::measure_export_intervals(start, genesis, settings, &unused_plant, print_progress, print_row)?;
    let bounds = (pool.min, pool.max);
    compare::measure_baselines(
        &scenario,
        pool.initial,
        bounds,
        &flags.tracking_target,
        print_progress,
        print_row,
    )?;
    Ok(ExitCode::Done)
}

/// Prints which part of a comparison is running if the output is a terminal, because it can take a minute.
fn print_progress(rule: &str) {
    if terminal_width().is_some() {
        print_error(format_args!("... {rule}"));
    }
}

impl From<SettingsError> for Failure {
    fn from(error: SettingsError) -> Self {
        Self::config_error(error)
    }
}

struct QueuePoolTarget {
    target: TargetId,
    initial: u32,
    min: u32,
    max: u32,
}

impl QueuePoolTarget {
    /// Finds the pool with the given name, or else the only pool in the policy file.
    fn from_genesis(genesis: &Genesis, named: Option<&TargetId>) -> Result<Self, Failure> {
        let pool = |target: &Target| {
            let TargetKind::Pool { initial, min, max, .. } = target.kind else { return None };
            Some(Self { target: target.id.clone(), initial, min, max })
        };
        let is_meant = |target: &&Target| named.is_none_or(|named| *named == target.id);
        let mut pools: Vec<Self> = genesis.targets.iter().filter(is_meant).filter_map(pool).collect();
        if pools.len() > 1 {
            let error = anyhow!("the policy file has several pools; select the queue's pool with --target");
            return Err(Failure::usage_error(error));
        }
        pools.pop().ok_or_else(|| {
            let named = named.map_or("pool".to_owned(), |named| format!("pool {named}"));
            Failure::usage_error(anyhow!("the policy file has no {named} for the queue's workers"))
        })
    }
}

/// Reads the jobs from `--arrivals`. Also returns the time of the first row, if the file has real dates.
fn read_jobs(flags: &QueueFlags) -> Result<(Arc<[WorkloadJob]>, Option<UnixMillis>), Failure> {
    let Some(path) = &flags.arrivals else {
        return Err(Failure::usage_error(anyhow!("--plant queue needs --arrivals FILE")));
    };
    if flags.job_time.is_empty() {
        return Err(Failure::usage_error(anyhow!("--plant queue needs --job-time: how long a job takes")));
    }
    // A job takes a fixed time, plus a time for each unit in the named columns of its row.
    let mut work = JobDurationModel::default();
    for time in &flags.job_time {
        match &time.column {
            Some(column) => work.per.push((column.clone(), time.micros)),
            None => work.base_us += time.micros,
        }
    }
    let bytes = table_file::read(path).map_err(Failure::operation_error)?;
    let (jobs, date) = arrivals::parse_with_date(&bytes, &work)
        .map_err(|error| Failure::config_error(anyhow!("{}: {error}", path.display())))?;
    Ok((jobs.into(), date))
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "plan")]
struct PlanLine {
    after_ms: u64,
    target: TargetId,
    from: DesiredState,
    to: DesiredState,
}

impl PlanLine {
    fn from_plan(after: Millis, plan: &Plan) -> Self {
        Self {
            after_ms: after.as_millis(),
            target: plan.target.clone(),
            from: plan.preconditions.state,
            to: plan.desired,
        }
    }
}

impl fmt::Display for PlanLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after_ms, target, from, to } = self;
        write!(f, "{:>8}.{:03} s  {target}: {from} -> {to}", after_ms / 1000, after_ms % 1000)
    }
}

/// Writes a line for each of the first 20 items, and then the number of others, which it calls `noun`.
fn write_list<T>(
    f: &mut fmt::Formatter<'_>,
    noun: &str,
    items: &[T],
    line: impl Fn(&T) -> String,
) -> fmt::Result {
    const MAX_LINES: usize = 20;
    items.iter().take(MAX_LINES).try_for_each(|item| write!(f, "\n  {}", line(item)))?;
    match items.len().saturating_sub(MAX_LINES) {
        0 => Ok(()),
        more => write!(f, "\n  and {more} more {noun}; `-o jsonl` lists them"),
    }
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "ended")]
struct BacktestEndRecord<'a> {
    ended: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    start_ms: UnixMillis,
    after_ms: u64,
    plans: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<CostAndViolations>,
    desired: &'a [OrderedTargetState],
    last: Option<&'a PlantAnswer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    without_a_plan: Vec<IdlePolicy>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    digest: Digest,
}

impl<'a> BacktestEndRecord<'a> {
    /// Summarizes a finished run that began at the simulated time `start_ms`. The `observer` adds the
    /// policies that made no plan, and its warnings.
    fn new(
        start_ms: UnixMillis,
        finished: &'a BacktestResult,
        observer: &RunObserver,
        genesis: &Genesis,
    ) -> Self {
        let (ended, why) = match &finished.ended {
            BacktestEndReason::Done => ("done", None),
            BacktestEndReason::TimeOver => ("time_over", None),
            BacktestEndReason::Failed(failure) => ("failed", Some(failure.to_string())),
        };
        Self {
            ended,
            why,
            start_ms,
            after_ms: finished.after.as_millis(),
            plans: finished.plans,
            account: finished.account,
            desired: &finished.desired,
            last: finished.last.as_ref(),
            without_a_plan: observer.idle_policies(),
            warnings: observer.warnings(genesis),
            digest: finished.digest,
        }
    }
}

impl fmt::Display for BacktestEndRecord<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ended = match self.ended {
            "done" => "the plant finished",
            "failed" => "the plant failed",
            _ => "the time limit was reached",
        };
        write!(f, "{ended} after {} s, {} plans logged", self.after_ms / 1000, self.plans)?;
        if let Some(account) = &self.account {
            let hours = compare::millis_to_hours(account.worker_ms);
            write!(f, "\n  {} violation minutes, {hours:.2} worker-hours", account.violation_minutes)?;
        }
        write_list(f, "targets", self.desired, |order| format!("{}: {}", order.target, order.state))?;
        let samples = self.last.map_or(&[][..], |answer| &answer.samples);
        write_list(f, "samples", samples, |sample| format!("{} = {}", sample.name, sample.value))?;
        write_list(f, "policies", &self.without_a_plan, IdlePolicy::to_string)?;
        self.warnings.iter().try_for_each(|warning| write!(f, "\n  warning: {warning}"))?;
        write!(f, "\n  digest {}", self.digest)
    }
}
