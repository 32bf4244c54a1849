//! `quorate hazards`: finds races and deadlocks in recorded OpenLineage events, offline.
//!
//! It uses the ingest endpoint's decoder and sends nothing. Invariant: a line that is not a valid event is
//! counted and reported, and processing continues.

use anyhow::{Context as _, anyhow};
use flate2::bufread::MultiGzDecoder;
use maud::html;
use serde_json::{json, value::RawValue};
use std::{
    collections::BTreeSet,
    fmt::Display,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read as _},
    path::{Path, PathBuf},
};

use crate::{
    ExitCode, Failure,
    common::report::{parse_report_path, write_report},
    output::{CliOutput, STDIO_PATH},
};
use quorate_html::hazard::hazard_card;
use quorate_lineage::{Confidence, Flaw, Flaws, LineageEvent, RecordingAnalysis};
use quorate_runtime::text_file;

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

/// The maximum size of one line, or of a file that is a single pretty-printed document.
const MAX_DOCUMENT_BYTES: u64 = 256 * 1024 * 1024;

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

/// Runs `quorate hazards`.
pub fn run(arguments: &HazardsArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let mut recording = LineageRecording::default();
    arguments
        .inputs
        .iter()
        .try_for_each(|input| recording.read_recursively(input))
        .map_err(Failure::operation_error)?;
    let LineageRecording { events, skipped, .. } = recording;
    if events.is_empty() {
        let why = skipped.iter().next().map(|first| format!(" ({})", first.example)).unwrap_or_default();
        let failure = Failure::operation_error(anyhow!("the input contains no OpenLineage run event{why}"));
        return Err(
            failure.with_hint("record events with OpenLineage's file transport, as docs/hazards.md shows")
        );
    }
    let (count, least) =
        (events.len(), if arguments.all { Confidence::Possible } else { Confidence::Observed });
    let RecordingAnalysis { runs, datasets, hazards, flaws } =
        quorate_lineage::analyze_recording(events, least);
    let (flaws, found): (Vec<_>, _) = (skipped.iter().chain(flaws.iter()).collect(), hazards.len());
    let hint = if arguments.all { "" } else { "; --all also shows possible hazards" };
    let summary =
        format!("events: {count}, runs: {runs}, data sets written: {datasets}, hazards: {found}{hint}");
    if let Some(path) = &arguments.report {
        let content = html! {
            section.card { (summary) @for flaw in &flaws { p.muted { (flaw) } } }
            @for hazard in hazards.iter().take(MAX_REPORTED_HAZARDS) { (hazard_card(hazard, &html! {})) }
            @if found > MAX_REPORTED_HAZARDS { p.muted { "Only the first " (MAX_REPORTED_HAZARDS) " hazards are shown." } }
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
    output.record(&json!({"summary": {"events": count, "runs": runs, "datasets": datasets, "hazards": found, "flaws": flaws}}))?;
    let is_incomplete = flaws.iter().any(|flawed| HAZARD_HIDING_FLAWS.contains(&flawed.flaw));
    if arguments.check && is_incomplete {
        output.human_line(
            "the check fails, because part of the input was skipped and could contain a hazard",
        )?;
    }
    Ok(if arguments.check && (found > 0 || is_incomplete) { ExitCode::Degraded } else { ExitCode::Done })
}

#[derive(serde::Deserialize)]
struct MarquezPage<'a> {
    #[serde(borrow)]
    events: &'a RawValue,
}

#[derive(Default)]
struct LineageRecording {
    events: Vec<LineageEvent>,
    skipped: Flaws,
    /// The directories already visited. Symbolic links can lead to a directory twice or form a cycle.
    directories: BTreeSet<PathBuf>,
}

impl LineageRecording {
    /// Reads a file or a directory. By default OpenLineage's file transport writes a file for each event.
    fn read_recursively(&mut self, path: &Path) -> anyhow::Result<()> {
        let unreadable = || format!("cannot read {}", path.display());
        if !path.is_dir() {
            return self.read_event_file(path).with_context(unreadable);
        }
        if !self.directories.insert(path.canonicalize().with_context(unreadable)?) {
            return Ok(());
        }
        let entries = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let entries: BTreeSet<PathBuf> = entries.with_context(unreadable)?;
        for entry in entries {
            if entry.is_dir() || entry.is_file() {
                self.read_recursively(&entry)?;
            } else {
                self.skipped
                    .record(Flaw::BadEvent, format_args!("{}: it is not a regular file", entry.display()));
            }
        }
        Ok(())
    }

    fn read_event_file(&mut self, path: &Path) -> io::Result<()> {
        let mut input: Box<dyn BufRead> = if path == Path::new(STDIO_PATH) {
            Box::new(io::stdin().lock())
        } else {
            Box::new(BufReader::new(File::open(path)?))
        };
        if input.fill_buf()?.starts_with(&[0x1f, 0x8b]) {
            input = Box::new(BufReader::new(MultiGzDecoder::new(input)));
        }
        match input.fill_buf()? {
            [0xef, 0xbb, 0xbf, ..] => input.consume(3),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                let mut bounded = input.take(MAX_DOCUMENT_BYTES);
                let text = text_file::read_from(&mut bounded);
                if bounded.limit() == 0 {
                    return Err(io::Error::other(
                        "the file is UTF-16 and larger than 256 MiB; save it as UTF-8",
                    ));
                }
                input = Box::new(io::Cursor::new(text?));
            }
            _ => {}
        }
        let (mut text, mut is_first) = (Vec::new(), true);
        for line in 1_u64.. {
            text.clear();
            let mut bounded = input.by_ref().take(MAX_DOCUMENT_BYTES);
            if bounded.read_until(b'\n', &mut text)? == 0 {
                break;
            }
            let is_indented = is_first && matches!(text.trim_ascii().last(), Some(b'{' | b'[' | b','));
            if is_indented {
                bounded.read_to_end(&mut text)?;
            }
            if bounded.limit() == 0 {
                return Err(io::Error::other(format!(
                    "line {line} starts a document of more than 256 MiB; write one event per line"
                )));
            }
            is_first &= text.trim_ascii().is_empty();
            let documents = || {
                serde_json::Deserializer::from_slice(&text)
                    .into_iter()
                    .collect::<Result<Vec<&RawValue>, _>>()
                    .ok()
            };
            match is_indented.then(documents).flatten() {
                Some(documents) => {
                    documents
                        .iter()
                        .for_each(|it| self.add_events_from_document(it.get().as_bytes(), &path.display()));
                }
                // Parse line by line. This also handles a truncated first line that looked like the start of
                // a document.
                None => {
                    for (line, text) in (line..).zip(text.split(|byte| *byte == b'\n')) {
                        self.add_events_from_document(text, &format_args!("{}:{line}", path.display()));
                    }
                }
            }
        }
        Ok(())
    }

    fn add_events_from_document(&mut self, document: &[u8], location: &dyn Display) {
        if document.trim_ascii().is_empty() {
            return;
        }
        let mut skip =
            |why: &dyn Display| self.skipped.record(Flaw::BadEvent, format_args!("{location}: {why}"));
        // Marquez wraps the event list in an object.
        let page = document
            .trim_ascii_start()
            .starts_with(b"{")
            .then(|| serde_json::from_slice::<MarquezPage<'_>>(document).ok());
        let document = page.flatten().map_or(document, |page| page.events.get().as_bytes());
        let events = quorate_lineage::decode(document).inspect_err(|why| skip(why)).unwrap_or_default();
        self.events.extend(events.into_iter().filter_map(|event| event.inspect_err(|why| skip(why)).ok()?));
    }
}

#[cfg(test)]
mod tests {
    use super::{Flaw, LineageRecording, fs, json};

    #[test]
    fn event_files_are_read_recursively_and_skipped_entries_are_counted() {
        let home = tempfile::tempdir().expect("a directory for the test");
        let (top, below) = (home.path(), home.path().join("2026/03"));
        let event = json!({"eventTime": "2026-03-01T12:00:00Z", "run": {"runId": "a"}, "job": {"namespace": "n", "name": "j"}});
        let list = format!("\u{feff}{:#}", json!([event, event]));
        fs::create_dir_all(&below).expect("the directory is writable");
        for (path, bytes) in [
            (below.join("list.json"), list.clone().into_bytes()),
            (below.join("utf16.json"), list.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            (top.join("marquez.json"), json!({"events": [event], "totalCount": 1}).to_string().into_bytes()),
        ] {
            fs::write(path, bytes).expect("the directory is writable");
        }
        std::os::unix::fs::symlink(top, below.join("circle")).expect("the directory is writable");
        std::os::unix::fs::symlink("nowhere", top.join("broken")).expect("the directory is writable");
        let mut recording = LineageRecording::default();
        recording.read_recursively(top).expect("it can be read");
        assert_eq!((recording.events.len(), recording.skipped.count(Flaw::BadEvent)), (5, 1));
    }
}
