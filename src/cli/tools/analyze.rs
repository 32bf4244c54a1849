//! `quorate analyze`: runs a detector over recorded series row by row, using the same code as the replicas.
//!
//! This module only selects where the scores are written. Invariant: the scores never overwrite the input
//! recording.

mod batch;
mod chart;
mod scoring;
mod series_table;
mod suggest;

use std::fs;

use anyhow::Context as _;

pub use self::scoring::AnalyzeArgs;
use self::scoring::{build_detector, score_to_csv};
use crate::{
    ExitCode, Failure,
    common::report::{file_name, write_report},
    output::{CliOutput, is_stdout},
};

/// Runs `quorate analyze`.
pub fn run(arguments: &AnalyzeArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    if arguments.suggest {
        return suggest::run(arguments, output);
    }
    let (input, out) = (&arguments.input, arguments.out.as_ref());
    let detector = build_detector(arguments)?;
    if input.is_dir() {
        let one_only =
            || Failure::usage_error(anyhow::anyhow!("--report draws one recording, but --in is a directory"));
        return batch::run(
            arguments,
            &detector,
            out.filter(|_| arguments.report.is_none()).ok_or_else(one_only)?,
            output,
        );
    }
    for (flag, path) in [("--out", out), ("--report", arguments.report.as_ref())] {
        if path
            .and_then(|it| it.canonicalize().ok())
            .is_some_and(|it| input.canonicalize().is_ok_and(|input| input == it))
        {
            let what = format!("--in and {flag} are the same file: the result would overwrite the recording");
            return Err(Failure::usage_error(anyhow::anyhow!(what)));
        }
    }
    let mut chart = arguments.report.as_ref().map(|path| (path, chart::RecordingChart::new()));
    let on_sample =
        |sample, verdict: &_| chart.iter_mut().for_each(|(_, chart)| chart.record(sample, verdict));
    let (table, done) =
        score_to_csv(arguments, detector, input, on_sample).map_err(Failure::operation_error)?;
    if let Some((path, chart)) = chart {
        let summary = done.to_string().replacen(&input.display().to_string(), &file_name(input), 1);
        write_report(path, &format!("Findings in {}", file_name(input)), &chart.render(&summary))?;
    }
    let Some(out) = out else { return Ok(output.event(&done).map(|()| ExitCode::Done)?) };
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
