//! `quorate-sim`: runs seeds and says which broke an invariant. The library runs them; this file reads arguments
//! and writes lines.
//!
//! Invariant: exit code 0 means that every seed kept every invariant and enough happened in them, 1 that not, 2 a wrong
//! argument.

use clap::{
    Parser,
    builder::{PossibleValuesParser, TypedValueParser},
};
use quorate_sim::{
    Outcome, Report, Scenario, adversary::AdversaryKind, conduct, epochs, liveness,
    report::BUSY_COMMITS_PER_HOUR, run, run_traced, stress, whole_loop,
};
use quorate_types::Protocol;
use std::{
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

/// Runs the production consensus and journal on virtual time under seeded faults and adversaries.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<SimCommand>,
    #[command(flatten)]
    run: Seeds,
    /// The committee's size; by default the seed chooses a small one: 1, 4, 5, 6, 7 or 10
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    replicas: Option<u16>,
    /// Adversaries of these kinds only, as many as the committee may have; by default the seed chooses
    #[arg(long, value_delimiter = ',', value_enum)]
    byzantine: Vec<AdversaryKind>,
    /// The protocol; by default the seed chooses
    #[arg(long, value_parser = protocol())]
    protocol: Option<Protocol>,
}

fn protocol() -> impl TypedValueParser<Value = Protocol> {
    PossibleValuesParser::new(Protocol::ALL.map(Protocol::name))
        .try_map(|name| Protocol::named(&name).ok_or("unknown"))
}

/// Which seeds to run, and how.
#[derive(Clone, Copy, Debug, clap::Args)]
struct Seeds {
    /// How many seeds to run
    #[arg(long, default_value_t = 200, conflicts_with = "seed")]
    seeds: u64,
    /// The first of them
    #[arg(long, default_value_t = 0, conflicts_with = "seed")]
    first: u64,
    /// Run this seed alone
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds to run at once; by default as many as there are processors
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// Begin no further seed once one broke an invariant
    #[arg(long)]
    stop: bool,
    /// Tell every event of the one seed
    #[arg(long, requires = "seed")]
    trace: bool,
}

/// What else it can do.
#[derive(Clone, Copy, Debug, clap::Subcommand)]
enum SimCommand {
    /// Run the cases of recovery and tell how many views and how much virtual time each took, as a table
    Liveness,
    /// Run each adversary against conduct and its responses, and tell what followed, as a table
    Conduct,
    /// Run the whole loop, from engines to agents, and check its plans and status against the truth
    WholeLoop(Seeds),
    /// Run large commands, overload, short pauses, unfair leaders and well-timed restarts
    Stress {
        #[command(flatten)]
        seeds: Seeds,
        /// The protocol; by default the seed chooses
        #[arg(long, value_parser = protocol())]
        protocol: Option<Protocol>,
    },
    /// Run committees that grow, shrink and lose their quorum
    Epochs(Seeds),
}

/// Progress is told each time that so many seeds are done.
const PROGRESS_SEEDS: u64 = 500;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let done = match arguments.command {
        Some(SimCommand::Liveness) => tell_liveness(),
        Some(SimCommand::Conduct) => tell_conduct(),
        Some(SimCommand::WholeLoop(seeds)) => simulate_whole_loop(seeds),
        Some(SimCommand::Stress { seeds, protocol }) => simulate_stress(seeds, protocol),
        Some(SimCommand::Epochs(seeds)) => simulate_epochs(seeds),
        None => simulate(&arguments),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        // Nobody reads on: there is nobody to tell.
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

/// Says whether all cases kept their bounds.
fn tell_liveness() -> io::Result<bool> {
    let mut all = true;
    for protocol in Protocol::ALL {
        let head = "| after | n | variants | views | virtual time |\n|---|---|---|---|---|";
        writeln!(io::stdout(), "\n{}:\n\n{head}", protocol.name())?;
        for case in liveness::cases() {
            let recovered = case.run(protocol);
            all &= recovered.broken.is_none();
            writeln!(io::stdout(), "{recovered}")?;
        }
    }
    Ok(all)
}

/// Says whether no run broke an invariant.
fn tell_conduct() -> io::Result<bool> {
    let mut all = true;
    for protocol in Protocol::ALL {
        let rows: Vec<_> = conduct::rows(protocol).collect();
        write!(io::stdout(), "\n{}:\n\n{}", protocol.name(), conduct::table(&rows))?;
        for (row, violation) in rows.iter().filter_map(|row| Some((row, row.outcome.violation.as_ref()?))) {
            all = false;
            writeln!(io::stdout(), "{}: {violation}", row.name)?;
        }
    }
    Ok(all)
}

/// Says whether all went well.
fn simulate(arguments: &Arguments) -> io::Result<bool> {
    let report = match arguments.run.seed {
        Some(seed) => one_seed(seed, arguments)?,
        None => many_seeds(arguments)?,
    };
    write!(io::stdout(), "{}", report.details())?;
    // One seed may be any.
    let idle = arguments.run.seed.is_none() && !report.is_busy();
    if idle {
        let commits = report.busy_commits_per_hour();
        writeln!(
            io::stdout(),
            "too idle: {commits} non-empty commits per cluster-hour, at least {BUSY_COMMITS_PER_HOUR} are needed"
        )?;
    }
    writeln!(io::stdout(), "{report}")?;
    Ok(report.violations == 0 && !idle)
}

fn scenario(seed: u64, arguments: &Arguments) -> Scenario {
    let scenario =
        Scenario::with_adversaries(seed, arguments.replicas.map(usize::from), &arguments.byzantine);
    let protocol = arguments.protocol.unwrap_or(scenario.protocol);
    Scenario { protocol, ..scenario }
}

fn one_seed(seed: u64, arguments: &Arguments) -> io::Result<Report> {
    let scenario = scenario(seed, arguments);
    let outcome =
        if arguments.run.trace { print_trace(|trace| run_traced(scenario, trace))? } else { run(scenario) };
    tell_violation(&mut io::stdout(), &outcome, arguments)?;
    let mut report = Report::default();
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

fn many_seeds(arguments: &Arguments) -> io::Result<Report> {
    let mut report = Report::default();
    let is_violation = |outcome: &Outcome| outcome.violation.is_some();
    in_parallel(
        arguments.run,
        |seed| run(scenario(seed, arguments)),
        is_violation,
        |outcome| {
            tell_violation(&mut io::stdout(), &outcome, arguments)?;
            report.add(&outcome);
            if report.seeds % PROGRESS_SEEDS == 0 && report.seeds < arguments.run.seeds {
                let (ms, seed) = report.slowest;
                writeln!(io::stderr(), "{report}; slowest to settle: seed {seed}, {ms} ms after healing")?;
            }
            Ok(())
        },
    )?;
    Ok(report)
}

/// Runs the seeds and passes each outcome to `collect`. Runs share nothing, so an outcome is the same whatever runs beside it.
fn in_parallel<T: Send>(
    seeds: Seeds,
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
                let places = std::iter::repeat_with(|| taken.fetch_add(1, Ordering::Relaxed));
                for place in places.take_while(|place| *place < seeds.seeds) {
                    let outcome = run(seeds.first.wrapping_add(place));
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

/// Runs the seeds, or the one seed with its trace, and passes each outcome to `collect`.
fn each_seed<T: Send>(
    seeds: Seeds,
    run: impl Fn(u64, Option<&mut dyn FnMut(&str)>) -> T + Sync,
    is_violation: impl Fn(&T) -> bool + Sync,
    mut collect: impl FnMut(T) -> io::Result<()>,
) -> io::Result<()> {
    match seeds.seed {
        Some(seed) if seeds.trace => collect(print_trace(|trace| run(seed, Some(trace)))?),
        Some(seed) => collect(run(seed, None)),
        None => in_parallel(seeds, |seed| run(seed, None), is_violation, collect),
    }
}

fn print_violation(command: &str, seed: u64, violation: Option<impl Display>) -> io::Result<()> {
    let Some(violation) = violation else { return Ok(()) };
    writeln!(io::stdout(), "seed {seed}: {violation}\n  replay: quorate-sim {command} --seed {seed} --trace")
}

fn protocol_flag(protocol: Option<Protocol>) -> String {
    protocol.map_or(String::new(), |protocol| format!(" --protocol {}", protocol.name()))
}

/// Returns whether no seed broke an invariant.
fn simulate_whole_loop(seeds: Seeds) -> io::Result<bool> {
    let mut summary = whole_loop::Summary::default();
    each_seed(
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

/// Returns whether no seed broke an invariant.
fn simulate_stress(seeds: Seeds, protocol: Option<Protocol>) -> io::Result<bool> {
    let (mut report, command) = (Report::default(), format!("stress{}", protocol_flag(protocol)));
    each_seed(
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
    writeln!(io::stdout(), "{}{report}", report.details())?;
    Ok(report.violations == 0)
}

/// Returns whether no seed broke an invariant.
fn simulate_epochs(seeds: Seeds) -> io::Result<bool> {
    let (mut all, mut runs, mut violations) = (epochs::Told::default(), 0, 0);
    each_seed(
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

fn tell_violation(out: &mut impl io::Write, outcome: &Outcome, arguments: &Arguments) -> io::Result<()> {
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
