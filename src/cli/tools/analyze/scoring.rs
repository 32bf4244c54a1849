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

use super::recorded;
use crate::{Failure, common::table_file};
use quorate_analyze::series::{
    BurnRate, Detector, Incidents, LevelShift, Limit, Method, Outlier, SOON, Stall, Verdict,
};
use quorate_types::{Quantity, Sensitivity, Utc};

const EXAMPLES: &str = "\
Examples:
  quorate analyze --in latency.csv --out found.csv
      where the series is unlike everything that it was before
  quorate analyze --in disk.csv --out found.csv --detector limit --limit 500e9
      when a disk of 500 GB is full within four hours
  quorate analyze --in errors.csv --out found.csv --detector burn-rate --objective 0.999
      when shares of errors burn the budget of that objective too fast
  quorate analyze --in latency.csv --suggest
      what each detector would have found, at each sensitivity
  quorate analyze --in recordings --out scores
      every .csv of a folder, on all cores

A recording is a table as spreadsheets and dashboards save it, .gz or not, with the columns `timestamp` and `value` \
and a sample a row, oldest first. A timestamp is a date such as 2026-12-01 14:30:00, in UTC unless it says \
otherwise, or the seconds or milliseconds since 1970. The result has the header `timestamp,anomaly_score,finding` \
and a row for each row: a score from 0 to 1, and from 0.5 on what was seen, against what, and since when. `-` stands \
for standard input or output. What each detector does: docs/detectors.md.
Exit codes: 0 done, whatever was found; 1 the recording is wrong or a file cannot be read or written; 2 usage.";

/// Run a detector over a recorded series
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    /// The recorded series: a CSV file, or a directory of CSV files
    #[arg(long = "in", value_name = "FILE.csv")]
    pub(super) input: PathBuf,
    /// The output CSV file or directory; existing files are overwritten
    #[arg(long, value_name = "FILE.csv", required_unless_present = "suggest")]
    pub(super) out: Option<PathBuf>,
    /// Show what each detector would have found at each sensitivity, instead of writing scores
    #[arg(long, conflicts_with = "out")]
    pub(super) suggest: bool,
    /// Number of threads for scoring a directory [default: one per core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(super) threads: Option<u16>,
    /// The detector to run
    #[arg(long, value_name = "NAME", value_enum, default_value = "novelty")]
    pub(super) detector: Method,
    /// Sensitivity of the `novelty` and `outlier` detectors
    #[arg(long, value_name = "HOW", value_enum, default_value = "normal")]
    pub(super) sensitivity: Sensitivity,
    /// The upper limit that the series must not reach, for the `limit` detector
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true, value_parser = quantity, required_if_eq("detector", "limit"))]
    pub(super) limit: Option<Quantity>,
    /// The success ratio objective (SLO), for the `burn-rate` detector
    #[arg(long, value_name = "SHARE", value_parser = quantity, default_value = "0.999")]
    pub(super) objective: Quantity,
}

fn quantity(text: &str) -> Result<Quantity, String> {
    let number: f64 =
        text.parse().map_err(|_| "a value is a decimal number such as 0.5 or 2e9".to_owned())?;
    Quantity::from_f64(number).map_err(|error| error.to_string())
}

#[derive(Debug, Serialize)]
pub(super) struct Done {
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

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { recording, detector, rows, findings, empty, older, learned_from } = self;
        write!(f, "{}: {rows} rows, {findings} findings by {detector}", recording.display())?;
        if (rows - empty) as u64 <= *learned_from {
            write!(
                f,
                "\n  too short: it finds nothing in the first {learned_from} samples, from which it learns"
            )?;
        }
        if *empty > 0 {
            write!(f, "\n  rows without a value, left out: {empty}")?;
        }
        if *older > 0 {
            write!(
                f,
                "\n  rows that are older than one above them, and count at its time: {older}; sort the file by time"
            )?;
        }
        Ok(())
    }
}

/// Scores a recording, and returns the CSV table of scores with a summary.
pub(super) fn score(
    arguments: &Arguments,
    mut detector: Detector,
    input: &Path,
) -> anyhow::Result<(Vec<u8>, Done)> {
    let bytes = table_file::read(input)?;
    let (mut table, mut findings) = (csv::Writer::from_writer(Vec::new()), 0);
    let mut write = |row: [&str; 3]| table.write_record(row).expect("memory takes it");
    write(["timestamp", "anomaly_score", "finding"]);
    let counted = recorded::read(&bytes, |written, sample| {
        let verdict = sample.map_or(Verdict::QUIET, |sample| detector.look(sample));
        findings += usize::from(verdict.finding.is_some());
        let finding = verdict.finding.map(|finding| format!("{finding}; since {}", Utc(finding.since)));
        write([written, &verdict.score.to_string(), &finding.unwrap_or_default()]);
    });
    let counted = counted.with_context(|| format!("{} is not a recording", input.display()))?;
    let done = Done {
        recording: input.to_owned(),
        detector: arguments.detector.name(),
        rows: counted.rows,
        findings,
        empty: counted.empty,
        older: counted.older,
        learned_from: arguments.detector.learned_from(),
    };
    Ok((table.into_inner().expect("memory takes it"), done))
}

pub(super) fn detector(arguments: &Arguments) -> Result<Detector, Failure> {
    Ok(match arguments.detector {
        Method::Novelty => Detector::Incidents(Box::new(Incidents::new(arguments.sensitivity))),
        Method::Outlier => Detector::Outlier(Box::new(Outlier::new(arguments.sensitivity))),
        Method::LevelShift => Detector::LevelShift(LevelShift::new()),
        Method::BurnRate => Detector::BurnRate(BurnRate::new(arguments.objective).map_err(|error| {
            Failure::usage(anyhow::anyhow!("--objective {}: {error}", arguments.objective))
        })?),
        Method::Limit => {
            let limit = arguments.limit.expect("the parser requires it with this detector");
            Detector::Limit(Limit::new(limit, SOON))
        }
        Method::Stall => Detector::Stall(Stall::new()),
    })
}
