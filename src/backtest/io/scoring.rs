//! Scores recorded series with one detector.
//!
//! The whole recording is read before any output is written, so an invalid line never leaves a partial
//! result. The detector still receives one sample at a time, with no lookahead. Invariant: there is one
//! output row per input row, in the same order.

use std::{
    collections::BTreeMap,
    fmt, fs,
    path::{Path, PathBuf},
    thread,
};

use serde::Serialize;

use crate::{
    series_table,
    table_file::{self, FileError, cannot},
};
use quorate_analyze::series::{DetectionMethod, DetectorVerdict, SeriesDetector, SeriesSample};
use quorate_tables::TableError;
use quorate_types::Utc;

/// The reason why a recording, or a directory of them, could not be scored.
#[derive(Debug, thiserror::Error)]
pub enum ScoringError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is not a recording", .0.display())]
    Invalid(PathBuf, #[source] TableError),
    #[error("--in and --out are the same directory: the results would overwrite the recordings")]
    SameDirectory,
    #[error("{} exists both compressed and uncompressed; keep only one", .0.display())]
    Duplicate(PathBuf),
    #[error("{} has no .csv or .csv.gz file", .0.display())]
    NoRecording(PathBuf),
}

/// The counts of one recording's rows and findings.
#[derive(Debug, Serialize)]
pub struct ScoringSummary {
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
        let samples = (rows - empty) as u64;
        if samples <= *learned_from {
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
pub fn score_to_csv(
    method: DetectionMethod,
    mut detector: SeriesDetector,
    input: &Path,
    mut on_sample: impl FnMut(SeriesSample, &DetectorVerdict),
) -> Result<(Vec<u8>, ScoringSummary), ScoringError> {
    let bytes = table_file::read(input)?;
    let mut table = csv::Writer::from_writer(Vec::new());
    let mut findings = 0;
    let mut write = |row: [&str; 3]| table.write_record(row).expect("writing to memory cannot fail");
    write(["timestamp", "anomaly_score", "finding"]);
    let counted = series_table::parse_csv_samples(&bytes, |timestamp_text, sample| {
        let verdict = sample.map_or(DetectorVerdict::QUIET, |sample| detector.observe(sample));
        if let Some(sample) = sample {
            on_sample(sample, &verdict);
        }
        findings += usize::from(verdict.finding.is_some());
        let finding = verdict.finding.map(|finding| format!("{finding}; since {}", Utc(finding.since)));
        write([timestamp_text, &verdict.score.to_string(), &finding.unwrap_or_default()]);
    });
    let counted = counted.map_err(|error| ScoringError::Invalid(input.to_owned(), error))?;
    let summary = ScoringSummary {
        recording: input.to_owned(),
        detector: method.name(),
        rows: counted.rows,
        findings,
        empty: counted.empty,
        older: counted.older,
        learned_from: method.warm_up_samples(),
    };
    Ok((table.into_inner().expect("writing to memory cannot fail"), summary))
}

/// Scores every recording in `directory` into a file of the same name in `out`. Returns the result for each,
/// sorted by name. The results do not depend on the number of threads.
pub fn score_directory(
    method: DetectionMethod,
    detector: &SeriesDetector,
    directory: &Path,
    out: &Path,
    threads: usize,
) -> Result<Vec<Result<ScoringSummary, ScoringError>>, ScoringError> {
    let inputs = list_recordings(directory, out)?;
    fs::create_dir_all(out).map_err(cannot("create the directory", out.display()))?;
    let score = |input: &Path, result: &Path| {
        let (table, summary) = score_to_csv(method, detector.clone(), input, |_, _| {})?;
        fs::write(result, table).map_err(cannot("write", result.display()))?;
        Ok(summary)
    };
    // Each thread takes every nth recording, starting at `first`.
    let score_every_nth = |first: usize| {
        let assigned = inputs.iter().skip(first).step_by(threads);
        Vec::from_iter(assigned.map(|(result, input)| (result, score(input, result))))
    };
    let results: BTreeMap<_, _> = thread::scope(|scope| {
        let first_indexes = 0..threads.min(inputs.len());
        let started: Vec<_> =
            first_indexes.map(|first| scope.spawn(move || score_every_nth(first))).collect();
        started
            .into_iter()
            .flat_map(|thread| thread.join().expect("no recording makes a detector panic"))
            .collect()
    });
    Ok(results.into_values().collect())
}

/// Returns each `.csv` or `.csv.gz` file in the directory, by the path of its result.
fn list_recordings(directory: &Path, out: &Path) -> Result<BTreeMap<PathBuf, PathBuf>, ScoringError> {
    let unreadable = cannot("read the directory", directory.display());
    let mut inputs = BTreeMap::new();
    for entry in fs::read_dir(directory).map_err(&unreadable)? {
        let input = entry.map_err(&unreadable)?.path();
        let is_packed = input.extension().is_some_and(|end| end == "gz");
        let plain = if is_packed { input.with_extension("") } else { input.clone() };
        let is_table = plain.extension().is_some_and(|end| end == "csv");
        if !is_table {
            continue;
        }
        let Some(name) = plain.file_name() else { continue };
        let result = out.join(name);
        let would_overwrite_input =
            result.exists() && fs::canonicalize(&result).ok() == fs::canonicalize(&input).ok();
        if would_overwrite_input {
            return Err(ScoringError::SameDirectory);
        }
        // `a.csv` and `a.csv.gz` would have the same result file.
        if let Some(other) = inputs.insert(result, input) {
            return Err(ScoringError::Duplicate(other));
        }
    }
    if inputs.is_empty() { Err(ScoringError::NoRecording(directory.to_owned())) } else { Ok(inputs) }
}
