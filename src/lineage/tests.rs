//! Tests hazard detection on events in the form that clients send.

mod bad_input;
mod deadlocks;
mod engines;
mod equivalence;
mod live;
mod locks;
mod lost;
mod names;
mod races;

use serde_json::Value;

use super::{
    Confidence, LineageEvent, RecordingAnalysis, analyze_recording, decode,
    testing::{Edit, REBUILD_SQL, complete_event, run_event, start_event, time_at_second},
};

const READ_THEN_UPDATE_SQL: &str =
    "CREATE TEMP TABLE seen AS SELECT n FROM t; UPDATE t SET n = seen.n - 1 FROM seen";
const APPEND_SQL: &str = "INSERT INTO t SELECT * FROM u";
const READ_SQL: &str = "SELECT * FROM t";

fn decode_events(events: &[Value]) -> Vec<LineageEvent> {
    let events = decode(&serde_json::to_vec(events).expect("it is JSON")).expect("it is a list");
    events.into_iter().filter_map(|event| event.expect("it is an event")).collect()
}

/// Analyzes the events, and checks that reversing and duplicating them gives the same hazards.
fn analyze_events(events: &[Value]) -> RecordingAnalysis {
    let events = decode_events(events);
    let again =
        analyze_recording(events.iter().rev().chain(&events).cloned().collect(), Confidence::Possible);
    let examined = analyze_recording(events, Confidence::Possible);
    assert_eq!(examined.hazards, again.hazards);
    examined
}

fn hazard_summary(events: &[Value]) -> String {
    summarize_hazards(&analyze_events(events))
}

fn summarize_hazards(analysis: &RecordingAnalysis) -> String {
    analysis
        .hazards
        .iter()
        .map(|it| format!("{} {}", <&str>::from(it.confidence), <&str>::from(it.kind)))
        .collect::<Vec<_>>()
        .join(", ")
}
