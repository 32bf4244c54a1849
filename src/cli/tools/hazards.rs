//! `quorate hazards`: finds races and deadlocks in recorded OpenLineage events, offline.
//!
//! It sends nothing. Invariant: input that had to be skipped is always reported.

use anyhow::anyhow;
use maud::html;
use serde_json::json;
use std::path::PathBuf;

use crate::{
    ExitCode, Failure,
    common::report::{parse_report_path, write_report},
    output::CliOutput,
};
use quorate_backtest_io::lineage::LineageRecording;
use quorate_html::hazard::hazard_card;
use quorate_lineage::{Confidence, Flaw, RecordingAnalysis};

const EXAMPLES: &str = "\
Examples:
  quorate hazards --in examples/lineage/airflow-races.jsonl.gz
      show a lost update, duplicated rows and a deadlock from a real Airflow, each with its timeline
  quorate hazards --in events.jsonl -o jsonl | jq 'select(.kind == \"lost_update\")'
      JSON output: one line per hazard, then a summary

A hazard is `proven` if both runs started from the same version of a table and wrote to it, `observed` if they performed \
conflicting operations at the same time, and `possible` otherwise. docs/hazards.md explains how to record events and \
which operations conflict.";

/// The number of hazards in a report, which keeps it small enough for a browser.
const MAX_REPORTED_HAZARDS: usize = 1000;

/// The kinds of input defect that exclude events, runs or pairs of runs from the analysis, and so can hide a
/// race or deadlock.
const HAZARD_HIDING_FLAWS: [Flaw; 5] =
    [Flaw::BadEvent, Flaw::EndBeforeStart, Flaw::ClockOff, Flaw::ReusedRunId, Flaw::TooManyAtOnce];

/// Find races and deadlocks between workflows in recorded OpenLineage events
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct HazardsArgs {
    /// Event files, directories (searched recursively), or - for standard input. Files contain JSON lines or
    /// JSON documents, optionally gzipped.
    #[arg(long = "in", value_name = "FILE", required = true, num_args = 1..)]
    inputs: Vec<PathBuf>,
    /// Also show hazards with confidence `possible`.
    #[arg(long)]
    all: bool,
    /// Exit with code 3 if a hazard is shown, or if some events or runs had to be left out of the analysis.
    #[arg(long)]
    check: bool,
    /// Also write the hazards and their timelines to a self-contained page.
    #[arg(long, value_name = "FILE.html", value_parser = parse_report_path)]
    report: Option<PathBuf>,
}

/// Finds hazards in recorded OpenLineage events, and prints them with the flaws of the input, such as events
/// that had to be skipped. With `--check`, the result is degraded if there is a hazard, or a flaw that could
/// hide one.
pub fn run(arguments: &HazardsArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let mut recording = LineageRecording::default();
    for input in &arguments.inputs {
        recording.read_recursively(input).map_err(Failure::operation_error)?;
    }
    let LineageRecording { events, skipped, .. } = recording;
    if events.is_empty() {
        let why = skipped.iter().next().map_or_default(|first| format!(" ({})", first.example));
        let failure = Failure::operation_error(anyhow!("the input contains no OpenLineage run event{why}"));
        return Err(
            failure.with_hint("record events with OpenLineage's file transport, as docs/hazards.md shows")
        );
    }

    let event_count = events.len();
    let min_confidence = if arguments.all { Confidence::Possible } else { Confidence::Observed };
    let RecordingAnalysis { runs, datasets, hazards, flaws } =
        quorate_lineage::analyze_recording(events, min_confidence);
    let flaws = Vec::from_iter(skipped.iter().chain(flaws.iter()));
    let hazard_count = hazards.len();
    let hint = if arguments.all { "" } else { "; --all also shows possible hazards" };
    let summary = format!(
        "events: {event_count}, runs: {runs}, data sets written: {datasets}, hazards: {hazard_count}{hint}"
    );

    if let Some(path) = &arguments.report {
        let content = html! {
            section.card { (summary) @for flaw in &flaws { p.muted { (flaw) } } }
            @for hazard in hazards.iter().take(MAX_REPORTED_HAZARDS) { (hazard_card(hazard, &html! {})) }
            @if hazard_count > MAX_REPORTED_HAZARDS { p.muted { "Only the first " (MAX_REPORTED_HAZARDS) " hazards are shown." } }
        };
        write_report(path, "Races and deadlocks", &content)?;
    }

    for hazard in &hazards {
        output.event(hazard)?;
        output.human_line("")?;
    }
    for flawed in &flaws {
        output.human_line(flawed)?;
    }
    output.human_line(summary)?;
    output.record(&json!({"summary": {"events": event_count, "runs": runs, "datasets": datasets, "hazards": hazard_count, "flaws": flaws}}))?;

    if !arguments.check {
        return Ok(ExitCode::Done);
    }
    let is_incomplete = flaws.iter().any(|flawed| HAZARD_HIDING_FLAWS.contains(&flawed.flaw));
    if is_incomplete {
        output.human_line(
            "the check fails, because part of the input was skipped and could contain a hazard",
        )?;
    }
    Ok(if hazard_count > 0 || is_incomplete { ExitCode::Degraded } else { ExitCode::Done })
}
