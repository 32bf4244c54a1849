//! `quorate-sim` runs simulation seeds and reports those that violate an invariant. The library runs the
//! simulations. This file parses arguments and prints results.
//!
//! Exit codes: 0 if every seed kept every invariant and the runs committed enough non-empty blocks, 1
//! otherwise, and 2 for invalid arguments.

use clap::{
    Parser,
    builder::{PossibleValuesParser, TypedValueParser},
};
use quorate_sim::{
    Scenario, SeedOutcome, SimulationReport,
    adversary::AdversaryKind,
    authority::{self, vetoes},
    conduct, epochs, liveness,
    report::BUSY_COMMITS_PER_HOUR,
    run, run_traced, stress, whole_loop,
};
use quorate_types::Protocol;
use std::{
    collections::BTreeMap,
    fmt::Display,
    io::{self, Write as _},
    num::NonZero,
    process::ExitCode,
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
};

/// Run the production consensus and journal code on virtual time, with seeded faults and adversaries.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct SimArgs {
    #[command(subcommand)]
    command: Option<SimCommand>,
    #[command(flatten)]
    run: SeedArgs,
    /// Number of replicas. By default the seed chooses 1, 4, 5, 6, 7 or 10
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    replicas: Option<u16>,
    /// Use only these kinds of adversary, as many as the committee tolerates. By default the seed chooses
    #[arg(long, value_delimiter = ',', value_enum)]
    byzantine: Vec<AdversaryKind>,
    /// Consensus protocol. By default the seed chooses
    #[arg(long, value_parser = protocol_parser())]
    protocol: Option<Protocol>,
}

fn protocol_parser() -> impl TypedValueParser<Value = Protocol> {
    PossibleValuesParser::new(Protocol::ALL.map(Protocol::name))
        .try_map(|name| Protocol::from_name(&name).ok_or("unknown protocol"))
}

/// Options that select the seeds and control how they run.
#[derive(Clone, Copy, Debug, clap::Args)]
struct SeedArgs {
    /// Number of seeds to run
    #[arg(long, default_value_t = 200, conflicts_with = "seed")]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0, conflicts_with = "seed")]
    first: u64,
    /// Run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds to run in parallel. Defaults to the number of CPUs
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// Start no more seeds after the first invariant violation
    #[arg(long)]
    stop: bool,
    /// Print every event of the run selected with --seed
    #[arg(long, requires = "seed")]
    trace: bool,
}

/// The subcommands of the simulator.
#[derive(Clone, Copy, Debug, clap::Subcommand)]
enum SimCommand {
    /// Run the liveness cases and print a table of the views and virtual time that each recovery took
    Liveness,
    /// Run each adversary with conduct responses enabled and print a table of the results
    Conduct,
    /// Simulate the whole control loop, from engines to agents, and check its plans and status against the
    /// ground truth
    WholeLoop(SeedArgs),
    /// Compare what agents may apply and undo with a reference model, over sequences of requests and faults
    Authority(SeedArgs),
    /// Compare the plans that replicas sign or veto with a reference model, while several authors compete
    Vetoes(SeedArgs),
    /// Run stress scenarios: large commands, overload, short pauses, unfair leaders and restarts at critical
    /// moments
    Stress {
        #[command(flatten)]
        seeds: SeedArgs,
        /// Consensus protocol. By default the seed chooses
        #[arg(long, value_parser = protocol_parser())]
        protocol: Option<Protocol>,
    },
    /// Simulate committees that grow, shrink and lose their quorum
    Epochs(SeedArgs),
}

/// The number of seeds between progress lines.
const SEEDS_PER_PROGRESS_LINE: u64 = 500;

fn main() -> ExitCode {
    let arguments = SimArgs::parse();
    let done = match arguments.command {
        Some(SimCommand::Liveness) => run_liveness_cases(),
        Some(SimCommand::Conduct) => run_conduct_table(),
        Some(SimCommand::WholeLoop(seeds)) => simulate_whole_loop(seeds),
        Some(SimCommand::Authority(seeds)) => check_authority(seeds),
        Some(SimCommand::Vetoes(seeds)) => check_vetoes(seeds),
        Some(SimCommand::Stress { seeds, protocol }) => simulate_stress(seeds, protocol),
        Some(SimCommand::Epochs(seeds)) => simulate_epochs(seeds),
        None => simulate(&arguments),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        // An I/O error means that the output is closed, so it cannot be reported.
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

/// The number of sequences from which every ordered pair of operations must occur.
const SEQUENCES_FOR_ALL_PAIRS: u64 = 100_000;

/// Runs the selected sequences. Returns whether all agree with the model, and enough pairs of operations occurred.
fn check_authority(seeds: SeedArgs) -> io::Result<bool> {
    let mut summary = authority::SequenceSummary::default();
    let mut collect = |outcome: authority::SequenceOutcome| {
        summary.add(&outcome);
        outcome.violation.map_or(Ok(()), |why| writeln!(io::stdout(), "seed {}: {why}", outcome.seed))
    };
    let untraced = |seed| authority::run(seed, &mut |_| {});
    match seeds.seed {
        Some(seed) if seeds.trace => collect(print_trace(|trace| authority::run(seed, trace))?)?,
        Some(seed) => collect(untraced(seed))?,
        None => run_in_parallel(seeds, untraced, |outcome| outcome.violation.is_some(), collect)?,
    }
    writeln!(io::stdout(), "{summary}")?;
    Ok(summary.violations == 0
        && (summary.sequences < SEQUENCES_FOR_ALL_PAIRS || summary.missing_pairs().is_empty()))
}

/// Runs the selected sequences. Returns whether all agree with the model.
fn check_vetoes(seeds: SeedArgs) -> io::Result<bool> {
    let mut violations = 0;
    let mut sequences_by_veto = BTreeMap::<String, u64>::new();
    let mut collect = |outcome: vetoes::VetoOutcome| {
        violations += u64::from(outcome.violation.is_some());
        outcome.vetoes.into_iter().for_each(|veto| *sequences_by_veto.entry(veto).or_default() += 1);
        outcome.violation.map_or(Ok(()), |why| writeln!(io::stdout(), "seed {}: {why}", outcome.seed))
    };
    let untraced = |seed| vetoes::run(seed, &mut |_| {});
    match seeds.seed {
        Some(seed) if seeds.trace => collect(print_trace(|trace| vetoes::run(seed, trace))?)?,
        Some(seed) => collect(untraced(seed))?,
        None => run_in_parallel(seeds, untraced, |outcome| outcome.violation.is_some(), collect)?,
    }
    writeln!(io::stdout(), "violations={violations} sequences with each veto={sequences_by_veto:?}")?;
    Ok(violations == 0)
}

/// Runs and prints the liveness cases. Returns whether all stayed within their limits.
fn run_liveness_cases() -> io::Result<bool> {
    let mut all = true;
    for protocol in Protocol::ALL {
        let head = "| after | n | variants | views | virtual time |\n|---|---|---|---|---|";
        writeln!(io::stdout(), "\n{}:\n\n{head}", protocol.name())?;
        for case in liveness::liveness_cases() {
            let recovered = case.run(protocol);
            all &= recovered.broken.is_none();
            writeln!(io::stdout(), "{recovered}")?;
        }
    }
    Ok(all)
}

/// Simulates each fault and adversary, and prints the table of the cluster's responses for
/// `src/consensus/conduct/results.md`. Returns whether no run violated an invariant.
fn run_conduct_table() -> io::Result<bool> {
    let mut all = true;
    for protocol in Protocol::ALL {
        let rows: Vec<_> = conduct::run_all_rows(protocol).collect();
        write!(io::stdout(), "\n{}:\n\n{}", protocol.name(), conduct::render_table(&rows))?;
        for (row, violation) in rows.iter().filter_map(|row| Some((row, row.outcome.violation.as_ref()?))) {
            all = false;
            writeln!(io::stdout(), "{}: {violation}", row.name)?;
        }
    }
    Ok(all)
}

/// Runs the selected seeds. Returns whether they kept every invariant and committed enough non-empty blocks.
fn simulate(arguments: &SimArgs) -> io::Result<bool> {
    let report = match arguments.run.seed {
        Some(seed) => run_one_seed(seed, arguments)?,
        None => run_many_seeds(arguments)?,
    };
    write!(io::stdout(), "{}", report.format_details())?;
    // A single seed may be idle, so activity is only checked for a range of seeds.
    let idle = arguments.run.seed.is_none() && !report.has_enough_commits();
    if idle {
        let commits = report.busy_commits_per_hour();
        writeln!(
            io::stdout(),
            "too little activity: {commits} non-empty commits per cluster-hour, but at least \
             {BUSY_COMMITS_PER_HOUR} are required"
        )?;
    }
    writeln!(io::stdout(), "{report}")?;
    Ok(report.violations == 0 && !idle)
}

fn scenario(seed: u64, arguments: &SimArgs) -> Scenario {
    let scenario =
        Scenario::with_adversaries(seed, arguments.replicas.map(usize::from), &arguments.byzantine);
    let protocol = arguments.protocol.unwrap_or(scenario.protocol);
    Scenario { protocol, ..scenario }
}

fn run_one_seed(seed: u64, arguments: &SimArgs) -> io::Result<SimulationReport> {
    let scenario = scenario(seed, arguments);
    let outcome =
        if arguments.run.trace { print_trace(|trace| run_traced(scenario, trace))? } else { run(scenario) };
    write_violation(&mut io::stdout(), &outcome, arguments)?;
    let mut report = SimulationReport::default();
    report.add(&outcome);
    Ok(report)
}

/// Calls `run` with a function that prints each line.
fn print_trace<T>(run: impl FnOnce(&mut dyn FnMut(&str)) -> T) -> io::Result<T> {
    let mut out = io::stdout().lock();
    let mut failed = None;
    let outcome = run(&mut |line| failed = failed.take().or_else(|| writeln!(out, "{line}").err()));
    failed.map_or(Ok(outcome), Err)
}

fn run_many_seeds(arguments: &SimArgs) -> io::Result<SimulationReport> {
    let mut report = SimulationReport::default();
    let is_violation = |outcome: &SeedOutcome| outcome.violation.is_some();
    run_in_parallel(
        arguments.run,
        |seed| run(scenario(seed, arguments)),
        is_violation,
        |outcome| {
            write_violation(&mut io::stdout(), &outcome, arguments)?;
            report.add(&outcome);
            if report.seeds % SEEDS_PER_PROGRESS_LINE == 0 && report.seeds < arguments.run.seeds {
                let (ms, seed) = report.slowest;
                writeln!(
                    io::stderr(),
                    "{report}; slowest to converge: seed {seed}, {ms} ms after the faults ended"
                )?;
            }
            Ok(())
        },
    )?;
    Ok(report)
}

/// Runs the seeds in parallel and passes each outcome to `collect`. Runs share no state, so parallelism does
/// not affect an outcome.
fn run_in_parallel<T: Send>(
    seeds: SeedArgs,
    run: impl Fn(u64) -> T + Sync,
    is_violation: impl Fn(&T) -> bool + Sync,
    collect: impl FnMut(T) -> io::Result<()>,
) -> io::Result<()> {
    let processors = || thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
    let jobs = seeds.jobs.unwrap_or_else(processors).get();
    let taken = AtomicU64::new(0);
    thread::scope(|scope| {
        let (sender, outcomes) = mpsc::sync_channel(jobs);
        for _ in 0..jobs {
            let (sender, taken, run, is_violation) = (sender.clone(), &taken, &run, &is_violation);
            scope.spawn(move || {
                let indices = std::iter::repeat_with(|| taken.fetch_add(1, Ordering::Relaxed));
                for index in indices.take_while(|index| *index < seeds.seeds) {
                    let outcome = run(seeds.first.wrapping_add(index));
                    if seeds.stop && is_violation(&outcome) {
                        taken.store(seeds.seeds, Ordering::Relaxed);
                    }
                    if sender.send(outcome).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        outcomes.into_iter().try_for_each(collect)
    })
}

/// Runs a range of seeds, or a single seed with optional tracing, and passes each outcome to `collect`.
fn run_each_seed<T: Send>(
    seeds: SeedArgs,
    run: impl Fn(u64, Option<&mut dyn FnMut(&str)>) -> T + Sync,
    is_violation: impl Fn(&T) -> bool + Sync,
    mut collect: impl FnMut(T) -> io::Result<()>,
) -> io::Result<()> {
    match seeds.seed {
        Some(seed) if seeds.trace => collect(print_trace(|trace| run(seed, Some(trace)))?),
        Some(seed) => collect(run(seed, None)),
        None => run_in_parallel(seeds, |seed| run(seed, None), is_violation, collect),
    }
}

fn print_violation(command: &str, seed: u64, violation: Option<impl Display>) -> io::Result<()> {
    let Some(violation) = violation else { return Ok(()) };
    writeln!(io::stdout(), "seed {seed}: {violation}\n  replay: quorate-sim {command} --seed {seed} --trace")
}

fn protocol_flag(protocol: Option<Protocol>) -> String {
    protocol.map_or(String::new(), |protocol| format!(" --protocol {}", protocol.name()))
}

/// Runs the whole-loop simulation. Returns whether no seed violated an invariant.
fn simulate_whole_loop(seeds: SeedArgs) -> io::Result<bool> {
    let mut summary = whole_loop::LoopSummary::default();
    run_each_seed(
        seeds,
        |seed, trace| {
            trace.map_or_else(|| whole_loop::run(seed), |trace| whole_loop::run_traced(seed, trace))
        },
        |outcome| outcome.violation.is_some(),
        |outcome| {
            summary.add(&outcome);
            print_violation("whole-loop", outcome.seed, outcome.violation)
        },
    )?;
    writeln!(io::stdout(), "{summary}")?;
    Ok(summary.violations == 0)
}

/// Runs the stress scenarios. Returns whether no seed violated an invariant.
fn simulate_stress(seeds: SeedArgs, protocol: Option<Protocol>) -> io::Result<bool> {
    let (mut report, command) = (SimulationReport::default(), format!("stress{}", protocol_flag(protocol)));
    run_each_seed(
        seeds,
        |seed, trace| match trace {
            Some(trace) => run_traced(stress::scenario(seed, protocol), trace),
            None => run(stress::scenario(seed, protocol)),
        },
        |outcome| outcome.violation.is_some(),
        |outcome| {
            report.add(&outcome);
            print_violation(&command, outcome.seed, outcome.violation)
        },
    )?;
    writeln!(io::stdout(), "{}{report}", report.format_details())?;
    Ok(report.violations == 0)
}

/// Runs the multi-epoch simulation. Returns whether no seed violated an invariant.
fn simulate_epochs(seeds: SeedArgs) -> io::Result<bool> {
    let (mut all, mut runs, mut violations) = (epochs::EpochRunStats::default(), 0, 0);
    run_each_seed(
        seeds,
        |seed, trace| (seed, epochs::run_traced(seed, trace)),
        |(_, outcome)| outcome.is_err(),
        |(seed, outcome)| {
            (runs, violations) = (runs + 1, violations + u64::from(outcome.is_err()));
            print_violation("epochs", seed, outcome.map(|counts| all.add(counts)).err())
        },
    )?;
    writeln!(io::stdout(), "{all}\nseeds={runs} violations={violations}")?;
    Ok(violations == 0)
}

fn write_violation(out: &mut impl io::Write, outcome: &SeedOutcome, arguments: &SimArgs) -> io::Result<()> {
    let Some(violation) = &outcome.violation else { return Ok(()) };
    let seed = outcome.seed;
    writeln!(out, "seed {seed}: {violation}")?;
    let replicas = arguments.replicas.map_or(String::new(), |replicas| format!(" --replicas {replicas}"));
    let protocol = protocol_flag(arguments.protocol);
    let kinds: Vec<_> = arguments.byzantine.iter().filter_map(clap::ValueEnum::to_possible_value).collect();
    let kinds: Vec<_> = kinds.iter().map(clap::builder::PossibleValue::get_name).collect();
    let byzantine =
        if kinds.is_empty() { String::new() } else { format!(" --byzantine {}", kinds.join(",")) };
    writeln!(out, "  replay: quorate-sim --seed {seed}{replicas}{protocol}{byzantine} --trace")
}
