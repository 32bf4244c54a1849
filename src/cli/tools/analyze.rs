//! `quorate analyze`: runs a detector over recorded series row by row, using the same code as the replicas.
//!
//! This module only selects where the scores are written. Invariant: the scores never overwrite the input
//! recording.

mod batch;
mod scoring;
mod series_table;
mod suggest;

use std::fs;

use anyhow::Context as _;

pub use self::scoring::AnalyzeArgs;
use self::scoring::{build_detector, score_to_csv};
use crate::{
    ExitCode, Failure,
    output::{CliOutput, is_stdout},
};

/// Runs `quorate analyze`.
///
/// # Errors
/// Returns a [`Failure`] if the recording is invalid, or a file cannot be read or written.
pub fn run(arguments: &AnalyzeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let Some(out) = &arguments.out else { return suggest::run(arguments, output) };
    let input = &arguments.input;
    let detector = build_detector(arguments)?;
    if input.is_dir() {
        return batch::run(arguments, &detector, out, output);
    }
    if let (Ok(input), Ok(out)) = (input.canonicalize(), out.canonicalize())
        && input == out
    {
        let what = "--in and --out are the same file: the result would overwrite the recording";
        return Err(Failure::usage_error(anyhow::anyhow!(what)));
    }
    let (table, done) = score_to_csv(arguments, detector, input).map_err(Failure::operation_error)?;
    if is_stdout(out) {
        output.document(&table)?;
        return Ok(ExitCode::Done);
    }
    fs::write(out, table)
        .with_context(|| format!("cannot write {}", out.display()))
        .map_err(Failure::operation_error)?;
    output.event(&done)?;
    Ok(ExitCode::Done)
}
