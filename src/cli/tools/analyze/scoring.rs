//! Defines the arguments of `quorate analyze`, and scores one recording with one detector.
//!
//! The whole recording is read before any output is written, so an invalid line never leaves a partial
//! result. The detector still receives one sample at a time, with no lookahead. Invariant: there is one
//! output row per input row, in the same order.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use serde::Serialize;

use super::series_table;
use crate::{
    Failure,
    common::{report::parse_report_path, table_file},
};
use quorate_analyze::series::{
    AutoDetector, BurnRate, DEFAULT_HORIZON, DetectionMethod, DetectorVerdict, IncidentDetector, LevelShift,
    LimitForecast, Outlier, SeriesDetector, SeriesSample, Stall,
};
use quorate_types::{Quantity, Sensitivity, Utc};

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
gives the observation, its baseline and its start time. `-` means standard input or output. docs/detectors.md \
describes the detectors.
Exit codes: 0 success, with or without findings; 1 the recording is invalid or a file cannot be read or written; \
2 usage error.";

/// Run a detector over a recorded series
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct AnalyzeArgs {
    /// The recorded series: a CSV file, or a directory of CSV files
    #[arg(long = "in", value_name = "FILE.csv")]
    pub(super) input: PathBuf,
    /// The output CSV file or directory; existing files are overwritten
    #[arg(long, value_name = "FILE.csv", required_unless_present_any = ["suggest", "report"])]
    pub(super) out: Option<PathBuf>,
    /// Write a chart of the recording with its findings to a self-contained page
    #[arg(long, value_name = "FILE.html", value_parser = parse_report_path, conflicts_with = "suggest")]
    pub(super) report: Option<PathBuf>,
    /// Show what each detector would have found at each sensitivity, instead of writing scores
    #[arg(long, conflicts_with = "out")]
    pub(super) suggest: bool,
    /// Number of threads for scoring a directory [default: one per core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(super) threads: Option<u16>,
    /// The detector to run
    #[arg(long, value_name = "NAME", value_enum, default_value = "auto")]
    pub(super) detector: DetectionMethod,
    /// Sensitivity of the `auto`, `novelty` and `outlier` detectors
    #[arg(long, value_name = "HOW", value_enum, default_value = "normal")]
    pub(super) sensitivity: Sensitivity,
    /// The upper limit that the series must not reach, for the `limit` detector
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true, value_parser = parse_quantity, required_if_eq("detector", "limit"))]
    pub(super) limit: Option<Quantity>,
    /// The success ratio objective (SLO), for the `burn-rate` detector
    #[arg(long, value_name = "SHARE", value_parser = parse_quantity, default_value = "0.999")]
    pub(super) objective: Quantity,
}

fn parse_quantity(text: &str) -> Result<Quantity, String> {
    let number: f64 = text.parse().map_err(|_| "expected a decimal number such as 0.5 or 2e9".to_owned())?;
    Quantity::from_f64(number).map_err(|error| error.to_string())
}

#[derive(Debug, Serialize)]
pub(super) struct ScoringSummary {
    recording: PathBuf,
    detector: &'static str,
    rows: usize,
    findings: usize,
    /// The number of rows without a value, which were not passed to the detector.
    empty: usize,
    /// The number of rows that are older than an earlier row.
    older: usize,
    /// The number of initial samples that the detector uses only for training.
    learned_from: u64,
}

impl fmt::Display for ScoringSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { recording, detector, rows, findings, empty, older, learned_from } = self;
        write!(f, "{}: {rows} rows, {findings} findings by {detector}", recording.display())?;
        if (rows - empty) as u64 <= *learned_from {
            write!(
                f,
                "\n  the recording is too short: the detector trains on the first {learned_from} \
                     samples and reports no findings in them"
            )?;
        }
        if *empty > 0 {
            write!(f, "\n  rows skipped because they have no value: {empty}")?;
        }
        if *older > 0 {
            write!(
                f,
                "\n  out-of-order rows, scored at the newest preceding timestamp: {older}; sort the \
                 file by time"
            )?;
        }
        Ok(())
    }
}

/// Scores a recording, and returns the CSV table of scores with a summary. `on_sample` receives each sample.
pub(super) fn score_to_csv(
    arguments: &AnalyzeArgs,
    mut detector: SeriesDetector,
    input: &Path,
    mut on_sample: impl FnMut(SeriesSample, &DetectorVerdict),
) -> anyhow::Result<(Vec<u8>, ScoringSummary)> {
    let bytes = table_file::read(input)?;
    let (mut table, mut findings) = (csv::Writer::from_writer(Vec::new()), 0);
    let mut write = |row: [&str; 3]| table.write_record(row).expect("writing to memory cannot fail");
    write(["timestamp", "anomaly_score", "finding"]);
    let counted = series_table::parse_csv_samples(&bytes, |written, sample| {
        let verdict = sample.map_or(DetectorVerdict::QUIET, |sample| detector.observe(sample));
        sample.into_iter().for_each(|sample| on_sample(sample, &verdict));
        findings += usize::from(verdict.finding.is_some());
        let finding = verdict.finding.map(|finding| format!("{finding}; since {}", Utc(finding.since)));
        write([written, &verdict.score.to_string(), &finding.unwrap_or_default()]);
    });
    let counted = counted.with_context(|| format!("{} is not a recording", input.display()))?;
    let done = ScoringSummary {
        recording: input.to_owned(),
        detector: arguments.detector.name(),
        rows: counted.rows,
        findings,
        empty: counted.empty,
        older: counted.older,
        learned_from: arguments.detector.warm_up_samples(),
    };
    Ok((table.into_inner().expect("writing to memory cannot fail"), done))
}

pub(super) fn build_detector(arguments: &AnalyzeArgs) -> Result<SeriesDetector, Failure> {
    Ok(match arguments.detector {
        DetectionMethod::Novelty => {
            SeriesDetector::Incidents(Box::new(IncidentDetector::new(arguments.sensitivity)))
        }
        DetectionMethod::Outlier => SeriesDetector::Outlier(Box::new(Outlier::new(arguments.sensitivity))),
        DetectionMethod::Auto => SeriesDetector::Auto(Box::new(AutoDetector::new(arguments.sensitivity))),
        DetectionMethod::LevelShift => SeriesDetector::LevelShift(LevelShift::new()),
        DetectionMethod::BurnRate => {
            SeriesDetector::BurnRate(BurnRate::new(arguments.objective).map_err(|error| {
                Failure::usage_error(anyhow::anyhow!("--objective {}: {error}", arguments.objective))
            })?)
        }
        DetectionMethod::Limit => {
            let limit = arguments.limit.expect("the parser requires it with this detector");
            SeriesDetector::Limit(LimitForecast::new(limit, DEFAULT_HORIZON))
        }
        DetectionMethod::Stall => SeriesDetector::Stall(Stall::new()),
    })
}
