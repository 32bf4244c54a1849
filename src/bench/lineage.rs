//! Posts OpenLineage events to the HTTP ingest endpoint, one per request, and measures the CPU time of the
//! endpoint's process.
//!
//! The events were recorded from a real Airflow, and get new times, run IDs and tables. Invariant: the
//! measured time includes the analysis of every event.

use flate2::read::GzDecoder;
use serde::Serialize;
use serde_json::Value;
use std::{fmt, io, time::Duration};
use tokio::time::Instant;

use crate::ingest::{EndpointProcess, IngestBenchError, RESPONSE_LIMITS, WINDOW_LENGTH};
use quorate_lineage::PROCESSING_DELAY;
use quorate_runtime::{
    clock::wall_clock,
    http::{client::HttpClient, server::LINEAGE_PATHS},
};

const RECORDED_EVENTS_GZIP: &[u8] = include_bytes!("../../examples/lineage/airflow-races.jsonl.gz");

/// The number of different database names that are substituted into the recorded OpenLineage events when they
/// are replayed. The events write to five tables per database.
const DATABASE_COUNT: usize = 200;

/// The prefix that all run IDs in the recorded OpenLineage events share.
const RUN_ID_PREFIX: &str = "01a2940";
const EVENT_TIME_PLACEHOLDER: &str = "@time";

#[derive(Clone, Debug, Serialize)]
pub struct LineageBenchResults {
    events: u32,
    bytes_per_event: usize,
    posted_per_second: f64,
    events_per_processor_second: f64,
    peak_bytes: u64,
}

impl fmt::Display for LineageBenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { events, bytes_per_event, posted_per_second, events_per_processor_second, peak_bytes } =
            self;
        write!(
            f,
            "{events} events of {bytes_per_event} bytes, posted at {posted_per_second:.0} per second: \
                 {events_per_processor_second:.0} events per CPU second, peak memory {} MB",
            peak_bytes / 1_000_000
        )
    }
}

fn load_event_templates() -> io::Result<Vec<String>> {
    let template = |line| {
        let mut event = serde_json::from_str::<Value>(line)?["event"].take();
        event["eventTime"] = EVENT_TIME_PLACEHOLDER.into();
        Ok(event.to_string())
    };
    io::read_to_string(GzDecoder::new(RECORDED_EVENTS_GZIP))?.lines().map(template).collect()
}

/// Posts up to `rate` events per second, and waits until all of them have been processed.
pub async fn measure(measure: Duration, rate: u32) -> Result<LineageBenchResults, IngestBenchError> {
    let templates = load_event_templates()?;
    let endpoint = EndpointProcess::start().await?;
    let client = HttpClient::new();
    let url = endpoint.url.replace("/v1/metrics", LINEAGE_PATHS[0]);
    let began = Instant::now();
    let before = endpoint.usage()?;
    let mut events = 0;
    // Replay the recording repeatedly. Each round gets its own run IDs, so that its runs are new.
    let rounds = (0_usize..).flat_map(|round| templates.iter().map(move |template| (round, template)));
    for (round, template) in rounds {
        if began.elapsed() >= measure {
            break;
        }
        let due = began + Duration::from_secs(1) * events / rate;
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        let now = jiff::Timestamp::from_millisecond(wall_clock().as_millis().cast_signed())
            .map_err(io::Error::other)?;
        // The rounds are spread over several databases, by renaming the one in the recording.
        let body = template
            .replace(EVENT_TIME_PLACEHOLDER, &now.to_string())
            .replace(RUN_ID_PREFIX, &format!("{round:07x}"))
            .replace("warehouse.", &format!("warehouse{}.", round % DATABASE_COUNT));
        let answer = client.post(&url, "application/json", body, RESPONSE_LIMITS).await?;
        let is_accepted =
            serde_json::from_slice::<Value>(&answer.body).is_ok_and(|reported| reported["accepted"] == 1);
        if !is_accepted {
            return Err(IngestBenchError::NotCounted(format!(
                "an event was not accepted: the ingest endpoint responded with {}",
                answer.status
            )));
        }
        events += 1;
    }
    let elapsed = began.elapsed();
    // Events are analyzed after a delay, when their window closes. That work must be measured too.
    let analysis_delay = Duration::from_millis(PROCESSING_DELAY.plus(WINDOW_LENGTH).as_millis());
    let margin = Duration::from_secs(2);
    tokio::time::sleep(analysis_delay + margin).await;
    let after = endpoint.usage()?;
    endpoint.stop().await?;
    Ok(LineageBenchResults {
        events,
        bytes_per_event: templates.iter().map(String::len).sum::<usize>() / templates.len(),
        posted_per_second: f64::from(events) / elapsed.as_secs_f64(),
        events_per_processor_second: f64::from(events)
            / after.processor.saturating_sub(before.processor).as_secs_f64(),
        peak_bytes: after.peak_bytes,
    })
}
