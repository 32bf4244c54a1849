//! `quorate analyze`: runs a detector over recorded series row by row, using the same code as the replicas.
//!
//! Invariant: the scores never overwrite the input recording.

use std::{
    fmt, fs,
    num::NonZero,
    path::{Path, PathBuf},
    thread,
};

use anyhow::{Context as _, anyhow};
use serde::Serialize;
use strum::VariantArray as _;

use crate::{
    ExitCode, Failure,
    common::report::{file_name, parse_report_path, write_report},
    output::{CliOutput, is_stdout, print_error},
};
use quorate_analyze::series::{
    AutoDetector, BurnRate, DEFAULT_HORIZON, DetectionMethod, IncidentDetector, LevelShift, LimitForecast,
    Outlier, SeriesDetector, SeriesSample, Stall,
};
use quorate_backtest_io::{
    scoring::{score_directory, score_to_csv},
    series_chart::RecordingChart,
    series_table, table_file,
};
use quorate_runtime::causes::error_chain;
use quorate_types::{Quantity, Sensitivity, UnixMillis, Utc};

/// The maximum number of alarm times in a human-readable line.
const MAX_LISTED_ALARMS: usize = 5;

const EXAMPLES: &str = "\
Examples:
  quorate analyze --in latency.csv --out found.csv
      find sudden changes and unusual values
  quorate analyze --in disk.csv --out found.csv --detector limit --limit 500e9
      find when a 500 GB disk is predicted to fill within four hours
  quorate analyze --in errors.csv --out found.csv --detector burn-rate --objective 0.999
      find when the error ratio burns the objective's error budget too fast
  quorate analyze --in latency.csv --suggest
      show what each detector would have found, at each sensitivity
  quorate analyze --in recordings --out scores
      score every .csv file in a directory, on all cores

A recording is a CSV file, optionally gzipped, as exported by spreadsheets and dashboards. It has the columns \
`timestamp` and `value`, and one sample per row, oldest first. A timestamp is a date such as 2026-12-01 14:30:00 (UTC \
unless it has an offset), or seconds or milliseconds since 1970. The result has the header \
`timestamp,anomaly_score,finding` and one row per input row, with a score from 0 to 1. At 0.5 and above, the finding \
gives the observation, its baseline and its start time. `-` means standard input or output. docs/scaling.md \
describes the detectors.
Exit codes: 0 success, with or without findings; 1 the recording is invalid or a file cannot be read or written; \
2 usage error.";

/// Run a detector over a recorded series
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct AnalyzeArgs {
    /// The recorded series: a CSV file, or a directory of CSV files
    #[arg(long = "in", value_name = "FILE.csv")]
    input: PathBuf,
    /// The output CSV file or directory; existing files are overwritten
    #[arg(long, value_name = "FILE.csv", required_unless_present_any = ["suggest", "report"])]
    out: Option<PathBuf>,
    /// Write a chart of the recording with its findings to a self-contained page
    #[arg(long, value_name = "FILE.html", value_parser = parse_report_path, conflicts_with = "suggest")]
    report: Option<PathBuf>,
    /// Show what each detector would have found at each sensitivity, instead of writing scores
    #[arg(long, conflicts_with = "out")]
    suggest: bool,
    /// Number of threads for scoring a directory [default: one per core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// The detector to run
    #[arg(long, value_name = "NAME", value_enum, default_value = "auto")]
    detector: DetectionMethod,
    /// Sensitivity of the `auto`, `novelty` and `outlier` detectors
    #[arg(long, value_name = "HOW", value_enum, default_value = "normal")]
    sensitivity: Sensitivity,
    /// The upper limit that the series must not reach, for the `limit` detector
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true, value_parser = parse_quantity, required_if_eq("detector", "limit"))]
    limit: Option<Quantity>,
    /// The success ratio objective (SLO), for the `burn-rate` detector
    #[arg(long, value_name = "SHARE", value_parser = parse_quantity, default_value = "0.999")]
    objective: Quantity,
}

fn parse_quantity(text: &str) -> anyhow::Result<Quantity> {
    let number: f64 = text.parse().ok().context("expected a decimal number such as 0.5 or 2e9")?;
    Ok(Quantity::from_f64(number)?)
}

/// Runs `quorate analyze`: scores one recording or a directory of them, or compares the detectors.
pub fn run(arguments: &AnalyzeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    if arguments.suggest {
        return suggest(arguments, output);
    }
    let detector = build_detector(arguments)?;
    let input = &arguments.input;
    if input.is_dir() {
        return analyze_directory(arguments, &detector, output);
    }

    check_input_is_kept(arguments)?;

    let mut chart = arguments.report.as_ref().map(|path| (path, RecordingChart::default()));
    let on_sample = |sample, verdict: &_| {
        if let Some((_, chart)) = &mut chart {
            chart.record(sample, verdict);
        }
    };
    let (table, scored) =
        score_to_csv(arguments.detector, detector, input, on_sample).map_err(Failure::operation_error)?;
    if let Some((path, chart)) = chart {
        // A report may be passed on, so it shows the file's name without its directories.
        let summary = scored.to_string().replacen(&input.display().to_string(), &file_name(input), 1);
        write_report(path, &format!("Findings in {}", file_name(input)), &chart.render(&summary))?;
    }

    match &arguments.out {
        // The table is the only output, because nothing else may follow it there.
        Some(out) if is_stdout(out) => output.document(&table)?,
        Some(out) => {
            fs::write(out, table)
                .with_context(|| format!("cannot write {}", out.display()))
                .map_err(Failure::operation_error)?;
            output.event(&scored)?;
        }
        None => output.event(&scored)?,
    }
    Ok(ExitCode::Done)
}

/// Fails if `--out` or `--report` would overwrite the input.
fn check_input_is_kept(arguments: &AnalyzeArgs) -> Result<(), Failure> {
    let input = &arguments.input;
    let is_input =
        |path: &Path| path.canonicalize().is_ok_and(|path| input.canonicalize().ok() == Some(path));
    for (flag, path) in [("--out", &arguments.out), ("--report", &arguments.report)] {
        if path.as_deref().is_some_and(is_input) {
            let error =
                anyhow!("--in and {flag} are the same file: the result would overwrite the recording");
            return Err(Failure::usage_error(error));
        }
    }
    Ok(())
}

/// Scores every recording in a directory. It fails at the end if any could not be scored.
fn analyze_directory(
    arguments: &AnalyzeArgs,
    detector: &SeriesDetector,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    // A directory needs `--out` and no `--report`. The parser requires one of the two, so a missing `--out`
    // also means that `--report` was given.
    let (Some(out), None) = (&arguments.out, &arguments.report) else {
        return Err(Failure::usage_error(anyhow!("--report draws one recording, but --in is a directory")));
    };
    let cores = || thread::available_parallelism().map_or(1, NonZero::get);
    let threads = arguments.threads.map_or_else(cores, usize::from);
    let results = score_directory(arguments.detector, detector, &arguments.input, out, threads)
        .map_err(Failure::operation_error)?;
    for result in &results {
        match result {
            Ok(done) => output.event(done)?,
            Err(error) => print_error(error_chain(error)),
        }
    }
    match results.iter().filter(|result| result.is_err()).count() {
        0 => Ok(ExitCode::Done),
        failed => Err(Failure::operation_error(anyhow!(
            "{failed} of {} recordings could not be analyzed; see the reasons above",
            results.len()
        ))),
    }
}

/// Creates the detector that `--detector` selects, with the settings of the other flags.
fn build_detector(arguments: &AnalyzeArgs) -> Result<SeriesDetector, Failure> {
    Ok(match arguments.detector {
        DetectionMethod::Novelty => {
            SeriesDetector::Incidents(Box::new(IncidentDetector::new(arguments.sensitivity)))
        }
        DetectionMethod::Outlier => SeriesDetector::Outlier(Box::new(Outlier::new(arguments.sensitivity))),
        DetectionMethod::Auto => SeriesDetector::Auto(Box::new(AutoDetector::new(arguments.sensitivity))),
        DetectionMethod::LevelShift => SeriesDetector::LevelShift(LevelShift::new()),
        DetectionMethod::BurnRate => {
            SeriesDetector::BurnRate(BurnRate::new(arguments.objective).map_err(|error| {
                Failure::usage_error(anyhow!("--objective {}: {error}", arguments.objective))
            })?)
        }
        DetectionMethod::Limit => {
            let limit = arguments.limit.expect("the parser requires it with this detector");
            SeriesDetector::Limit(LimitForecast::new(limit, DEFAULT_HORIZON))
        }
        DetectionMethod::Stall => SeriesDetector::Stall(Stall::new()),
    })
}

/// The alarms that one detector would have raised at one sensitivity.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "suggestion")]
struct DetectorSuggestion {
    detector: &'static str,
    sensitivity: Sensitivity,
    /// The start time of each finding.
    alarms_at_ms: Vec<UnixMillis>,
    alarms_a_day: f64,
}

impl fmt::Display for DetectorSuggestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { detector, sensitivity, alarms_at_ms, alarms_a_day } = self;
        let sensitivity = <&str>::from(*sensitivity);
        let alarms = alarms_at_ms.len();
        write!(f, "{detector:<12} {sensitivity:<12} {alarms:>6} {alarms_a_day:>9.1}  ")?;
        let named: Vec<String> =
            alarms_at_ms.iter().take(MAX_LISTED_ALARMS).map(|at| Utc(*at).to_string()).collect();
        let more = if alarms > MAX_LISTED_ALARMS { ", ..." } else { "" };
        write!(f, "{}{more}", named.join(", "))
    }
}

/// Prints what each detector would have found, at each sensitivity. It recommends none, because only the user
/// knows which findings were real incidents.
fn suggest(arguments: &AnalyzeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let bytes = table_file::read(&arguments.input).map_err(Failure::operation_error)?;
    let mut samples: Vec<SeriesSample> = Vec::new();
    series_table::parse_csv_samples(&bytes, |_, sample| samples.extend(sample))
        .with_context(|| arguments.input.display().to_string())
        .map_err(Failure::operation_error)?;
    output.human_line("detector     sensitivity  alarms   per day  alarm start times")?;
    let print = |detector, sensitivity| -> Result<(), Failure> {
        let wanted = AnalyzeArgs { detector, sensitivity, ..arguments.clone() };
        Ok(output.event(&build_suggestion(&wanted, &samples)?)?)
    };
    for method in [DetectionMethod::Auto, DetectionMethod::Novelty, DetectionMethod::Outlier] {
        Sensitivity::VARIANTS.iter().try_for_each(|sensitivity| print(method, *sensitivity))?;
    }
    // This detector has no sensitivity.
    print(DetectionMethod::LevelShift, Sensitivity::Normal)?;
    output.human_line("Choose the setting that finds the incidents you know of, with few other alarms.")?;
    Ok(ExitCode::Done)
}

/// Runs one detector over the samples. Consecutive samples with a finding count as one alarm.
fn build_suggestion(wanted: &AnalyzeArgs, samples: &[SeriesSample]) -> Result<DetectorSuggestion, Failure> {
    const SECONDS_PER_DAY: f64 = 86_400.0;
    let mut detector = build_detector(wanted)?;
    let mut was_firing = false;
    let mut alarms_at_ms = Vec::new();
    for sample in samples {
        let is_firing = detector.observe(*sample).finding.is_some();
        if is_firing && !was_firing {
            alarms_at_ms.push(sample.at);
        }
        was_firing = is_firing;
    }
    let recording_ms =
        samples.first().zip(samples.last()).map_or(0, |(first, last)| last.at.since(first.at).as_millis());
    let days = std::time::Duration::from_millis(recording_ms).as_secs_f64() / SECONDS_PER_DAY;
    let alarms = u32::try_from(alarms_at_ms.len()).unwrap_or(u32::MAX);
    let alarms_a_day = if days > 0.0 { f64::from(alarms) / days } else { 0.0 };
    Ok(DetectorSuggestion {
        detector: wanted.detector.name(),
        sensitivity: wanted.sensitivity,
        alarms_at_ms,
        alarms_a_day,
    })
}
