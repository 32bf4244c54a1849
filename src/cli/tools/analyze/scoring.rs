//! One recording under one detector: what `quorate analyze` is asked for, and the table of scores.
//!
//! It reads the whole recording first, so that a wrong line leaves no half a result; the detector is still shown one
//! sample at a time and nothing of what follows. Invariant: one row out for each row in, in its order.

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
    /// The recorded series, a CSV file, or a folder of such
    #[arg(long = "in", value_name = "FILE.csv")]
    pub(super) input: PathBuf,
    /// Where the scores go, a CSV file or a folder; files that are there are replaced
    #[arg(long, value_name = "FILE.csv", required_unless_present = "suggest")]
    pub(super) out: Option<PathBuf>,
    /// Say what each detector would have found, at each sensitivity, and write no scores
    #[arg(long, conflicts_with = "out")]
    pub(super) suggest: bool,
    /// How many threads score a folder [default: one for each core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(super) threads: Option<u16>,
    /// Which detector
    #[arg(long, value_name = "NAME", value_enum, default_value = "novelty")]
    pub(super) detector: Method,
    /// How readily `novelty` and `outlier` speak
    #[arg(long, value_name = "HOW", value_enum, default_value = "normal")]
    pub(super) sensitivity: Sensitivity,
    /// What the series must not reach from below, for `limit`
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true, value_parser = quantity, required_if_eq("detector", "limit"))]
    pub(super) limit: Option<Quantity>,
    /// The share of successes that is promised, for `burn-rate`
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
    /// Rows without a value, which no detector was shown.
    empty: usize,
    /// Rows that are older than one above them.
    older: usize,
    /// How many samples the detector only learns from at first.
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

/// The table of a recording's scores, and what is told of it.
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
