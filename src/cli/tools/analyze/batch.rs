//! Runs `quorate analyze` over a directory of recordings, in parallel on all cores.
//!
//! Files are assigned to threads round-robin. Each thread writes its own results and shares no mutable state.
//! Invariant: the results do not depend on the number of threads.

use std::{
    collections::BTreeMap,
    fs,
    num::NonZero,
    path::{Path, PathBuf},
    thread,
};

use anyhow::Context as _;

use super::scoring::{AnalyzeArgs, ScoringSummary, score_to_csv};
use crate::{
    ExitCode, Failure,
    output::{CliOutput, print_error},
};
use quorate_analyze::series::SeriesDetector;

/// The input and output paths for one recording.
struct ScoringJob {
    input: PathBuf,
    out: PathBuf,
}

/// Scores every recording in the `--in` directory, and writes each result to a file of the same name in
/// `out`.
///
/// # Errors
/// Returns a [`Failure`] if a directory cannot be read or written, or a recording is invalid. The valid
/// recordings are still scored.
pub(super) fn run(
    arguments: &AnalyzeArgs,
    detector: &SeriesDetector,
    out: &Path,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let jobs = list_scoring_jobs(&arguments.input, out).map_err(Failure::operation_error)?;
    fs::create_dir_all(out)
        .with_context(|| format!("cannot create the directory {}", out.display()))
        .map_err(Failure::operation_error)?;
    let cores = || thread::available_parallelism().map_or(1, NonZero::get);
    let threads = arguments.threads.map_or_else(cores, usize::from).min(jobs.len());
    let score_every = |first: usize| -> Vec<anyhow::Result<ScoringSummary>> {
        jobs.iter()
            .skip(first)
            .step_by(threads)
            .map(|job| score_recording(arguments, detector.clone(), job))
            .collect()
    };
    let parts: Vec<Vec<_>> = thread::scope(|scope| {
        let started: Vec<_> = (0..threads).map(|first| scope.spawn(move || score_every(first))).collect();
        started
            .into_iter()
            .map(|thread| thread.join().expect("no recording makes a detector panic"))
            .collect()
    });
    // Report the results in file order.
    let mut parts: Vec<_> = parts.into_iter().map(Vec::into_iter).collect();
    let mut wrong = 0;
    for index in 0..jobs.len() {
        match parts[index % threads].next().expect("each was scored") {
            Ok(done) => output.event(&done)?,
            Err(error) => {
                wrong += 1;
                print_error(format_args!("{error:#}"));
            }
        }
    }
    if wrong > 0 {
        let what =
            format!("{wrong} of {} recordings could not be analyzed; see the reasons above", jobs.len());
        return Err(Failure::operation_error(anyhow::anyhow!(what)));
    }
    Ok(ExitCode::Done)
}

fn score_recording(
    arguments: &AnalyzeArgs,
    detector: SeriesDetector,
    job: &ScoringJob,
) -> anyhow::Result<ScoringSummary> {
    let (table, done) = score_to_csv(arguments, detector, &job.input, |_, _| {})?;
    fs::write(&job.out, table).with_context(|| format!("cannot write {}", job.out.display()))?;
    Ok(done)
}

/// Returns a job for each `.csv` or `.csv.gz` file in the directory, sorted by name.
fn list_scoring_jobs(directory: &Path, out: &Path) -> anyhow::Result<Vec<ScoringJob>> {
    let cannot = || format!("cannot read the directory {}", directory.display());
    let mut jobs: BTreeMap<PathBuf, ScoringJob> = BTreeMap::new();
    for entry in fs::read_dir(directory).with_context(cannot)? {
        let input = entry.with_context(cannot)?.path();
        let is_packed = input.extension().is_some_and(|end| end == "gz");
        let plain = if is_packed { input.with_extension("") } else { input.clone() };
        let Some(name) = plain.file_name().filter(|_| plain.extension().is_some_and(|end| end == "csv"))
        else {
            continue;
        };
        let job = ScoringJob { out: out.join(name), input };
        if job.out.exists() && fs::canonicalize(&job.out).ok() == fs::canonicalize(&job.input).ok() {
            anyhow::bail!(
                "--in and --out are the same directory: the results would overwrite the recordings"
            );
        }
        if let Some(other) = jobs.insert(job.out.clone(), job) {
            anyhow::bail!("{} exists both compressed and uncompressed; keep only one", other.input.display());
        }
    }
    anyhow::ensure!(!jobs.is_empty(), "{} has no .csv or .csv.gz file", directory.display());
    Ok(jobs.into_values().collect())
}
