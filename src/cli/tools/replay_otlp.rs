//! `quorate replay-otlp`: replays a recording to an ingest endpoint as if it were happening now, at a chosen
//! speed.
//!
//! Start and sample times are shifted to `t0 + (t - first) / speed`, where `t0` is the start of the replay
//! and `first` is the recorded time at which the first request arrived. Requests are sent at the same pace.
//! The rest of each body is unchanged. Invariant: no sample is sent before its shifted time.

use serde::Serialize;
use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, task::JoinSet};

use crate::{ClientFlags, ExitCode, Failure, output::CliOutput};
use quorate_ingest::{
    otlp::{decode, map_times},
    recording::{self, RecordedRequest},
};
use quorate_monitor::Batch;
use quorate_runtime::{
    clock::{Stopwatch, wall_clock},
    http::client::{HttpClient, HttpError, ResponseLimits},
};
use quorate_types::Millis;

/// The timeout and size limit for a response. An ingest endpoint's responses are only a few bytes.
const REQUEST_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(10), body_bytes: 64 * 1024 };

/// The maximum number of requests in flight. It is about as many as the processes of one workflow engine send
/// at once.
const MAX_IN_FLIGHT: usize = 16;

/// The number of consecutive unanswered requests after which the endpoint is considered down.
const MAX_UNANSWERED_REQUESTS: u64 = 20;

const EXAMPLES: &str = "\
Examples:
  quorate replay-otlp examples/airflow-incident.otlp.gz --to http://127.0.0.1:4318 --speed 20
      replay the 17-minute incident in about a minute, through the relay of `quorate dev`
  quorate replay-otlp FILE --to http://127.0.0.1:8101/v1/metrics --speed 1
      replay at the recorded speed

Start and sample times are shifted to the present: a time t becomes t0 + (t - first) / SPEED. Windows use the \
shifted times, so at speed 20, half a second of windows covers ten recorded seconds.
Exit codes: 0 all requests were accepted, 1 none were accepted, 2 usage error, 3 only some were accepted.";

/// Replay an OTLP recording to a relay or replica as if it were happening now
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct ReplayOtlpArgs {
    /// A compressed recording, or a directory that contains index.jsonl.
    #[arg(value_name = "FILE")]
    recording: PathBuf,
    /// URL of the ingest endpoint; /v1/metrics is added if it has no path.
    #[arg(long, value_name = "URL", value_parser = parse_ingest_url)]
    to: String,
    /// Replay speed, as a multiple of the recorded speed.
    #[arg(long, value_name = "X", default_value = "1", value_parser = ReplaySpeedFactor::parse)]
    speed: ReplaySpeedFactor,
    #[command(flatten)]
    reach: ClientFlags,
}

/// The replay speed factor, stored in thousandths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReplaySpeedFactor {
    milli: u32,
}

impl ReplaySpeedFactor {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the range is checked before"
    )]
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text.parse::<f64>() {
            Ok(factor) if (0.01..=10_000.0).contains(&factor) => {
                Ok(Self { milli: (factor * 1e3).round() as u32 })
            }
            Ok(_) | Err(_) => Err("a speed is a number from 0.01 to 10000"),
        }
    }

    fn scale_nanos(self, span: i128) -> i128 {
        span * 1_000 / i128::from(self.milli)
    }

    fn scale_duration(self, span: Millis) -> Duration {
        Duration::from_micros(span.as_millis().saturating_mul(1_000_000) / u64::from(self.milli))
    }
}

pub(crate) fn parse_ingest_url(text: &str) -> anyhow::Result<String> {
    let uri: axum::http::Uri = text.parse()?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none() {
        anyhow::bail!("expected an address such as http://127.0.0.1:4318");
    }
    let base = text.trim_end_matches('/');
    Ok(if uri.path() == "/" { format!("{base}/v1/metrics") } else { text.to_owned() })
}

/// The mapping from recorded timestamps to replay timestamps.
#[derive(Clone, Copy, Debug)]
struct TimeShift {
    /// The recorded time at which the first request arrived, in nanoseconds.
    first: u64,
    /// The start time of the replay, in nanoseconds.
    started: u64,
    speed: ReplaySpeedFactor,
}

impl TimeShift {
    /// Maps a recorded timestamp to replay time. A result before 1970 is clamped to 1 ns, because zero means
    /// "unknown".
    fn to_replay_time(self, time: u64) -> u64 {
        let span = self.speed.scale_nanos(i128::from(time) - i128::from(self.first));
        u64::try_from((i128::from(self.started) + span).max(1)).unwrap_or(u64::MAX)
    }
}

/// Estimates when the first request arrived on the recording's clock, using the fact that no sample is newer
/// than its request's arrival.
fn estimate_first_request_time(requests: &[RecordedRequest]) -> Option<u64> {
    let arrival = |request: &RecordedRequest| {
        let batch = decode_recorded(request).ok()?;
        let newest = batch.points().map(|point| point.sample.time.as_nanos()).max()?;
        newest.checked_sub(request.received_at_ms.saturating_mul(1_000_000))
    };
    requests.iter().filter_map(arrival).max()
}

fn decode_recorded(request: &RecordedRequest) -> Result<Batch, quorate_ingest::body::DecodeError> {
    decode(&request.body, request.content_type.as_deref(), request.content_encoding.as_deref())
}

/// Runs `quorate replay-otlp`. The result is done if the endpoint accepted every request, degraded if it
/// accepted only some, and failed if it accepted none.
pub async fn run(arguments: ReplayOtlpArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let ReplayOtlpArgs { recording, to, speed, reach } = arguments;
    let client = reach.client(std::slice::from_ref(&to))?;
    let mut requests = recording::read(&recording).map_err(Failure::operation_error)?;
    requests.retain(RecordedRequest::is_metrics);
    requests.sort_by_key(|request| request.received_at_ms);
    let Some(first) = estimate_first_request_time(&requests) else {
        let error = anyhow::anyhow!("{} contains no readable metrics request", recording.display());
        return Err(Failure::operation_error(error));
    };
    // OTLP times are in nanoseconds, so `first` and `started` are too.
    let nanos_per_milli = 1_000_000;
    let started = wall_clock().as_millis().saturating_mul(nanos_per_milli);
    let replay = OtlpReplayer {
        client,
        to,
        shift: TimeShift { first, started, speed },
        clock: Stopwatch::start(),
        summary: ReplaySummary::default(),
        unanswered_in_a_row: 0,
    };
    let summary = replay.send_all(requests, output).await?;
    output.event(&summary)?;
    Ok(match summary.accepted_count() {
        accepted if accepted == summary.requests => ExitCode::Done,
        0 => ExitCode::Failed,
        _ => ExitCode::Degraded,
    })
}

struct OtlpReplayer {
    client: HttpClient,
    to: String,
    shift: TimeShift,
    clock: Stopwatch,
    summary: ReplaySummary,
    unanswered_in_a_row: u64,
}

enum ReplayOutcome {
    Answered(u16),
    Unanswered(HttpError),
    Unreadable,
}

impl OtlpReplayer {
    /// Sends each request when it is due at the replay speed, with at most [`MAX_IN_FLIGHT`] in flight.
    async fn send_all(
        mut self,
        requests: Vec<RecordedRequest>,
        output: CliOutput,
    ) -> Result<ReplaySummary, Failure> {
        let permits = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
        let mut in_flight = JoinSet::new();
        let total = requests.len();
        // `received_at_ms` counts from the start of the recording.
        let recording_length_ms = requests.last().map_or(0, |request| request.received_at_ms);
        let mut next_percent = 10;
        for (number, request) in requests.into_iter().enumerate() {
            let due = self.shift.speed.scale_duration(Millis::new(request.received_at_ms));
            let elapsed = Duration::from_millis(self.clock.elapsed().as_millis());
            tokio::time::sleep(due.saturating_sub(elapsed)).await;
            let received_at_ms = request.received_at_ms;
            let permit = Arc::clone(&permits).acquire_owned().await;
            let client = self.client.clone();
            let to = self.to.clone();
            let shift = self.shift;
            in_flight.spawn(async move {
                let sent = send_recorded_request(&client, &to, &request, shift).await;
                drop(permit);
                sent
            });
            // Collect outcomes during the replay, so that an endpoint that is down ends it early.
            while let Some(sent) = in_flight.try_join_next() {
                self.record_outcome(sent.map_err(Failure::operation_error)?)?;
            }
            // Report progress at every 10% of the recording.
            while recording_length_ms > 0 && received_at_ms * 100 / recording_length_ms >= next_percent {
                let progress =
                    ReplayProgress { recorded_s: received_at_ms / 1_000, sent: number + 1, of: total };
                output.event(&progress)?;
                next_percent += 10;
            }
        }
        while let Some(sent) = in_flight.join_next().await {
            self.record_outcome(sent.map_err(Failure::operation_error)?)?;
        }
        self.summary.seconds = self.clock.elapsed().as_millis() / 1_000;
        Ok(self.summary)
    }

    /// Counts one request's outcome. Fails if the first request, or too many in a row, got no response.
    fn record_outcome(&mut self, sent: ReplayOutcome) -> Result<(), Failure> {
        self.summary.requests += 1;
        match sent {
            ReplayOutcome::Answered(status) => {
                self.unanswered_in_a_row = 0;
                *self.summary.answers.entry(status).or_default() += 1;
            }
            ReplayOutcome::Unanswered(error) => {
                self.summary.unanswered += 1;
                self.unanswered_in_a_row += 1;
                // Fail fast if the first request gets no response, because the endpoint is probably not
                // running.
                if self.summary.requests == 1 || self.unanswered_in_a_row >= MAX_UNANSWERED_REQUESTS {
                    let next = "is `quorate dev`, a relay or a replica running at that address?";
                    return Err(Failure::operation_error(error).with_hint(next));
                }
            }
            ReplayOutcome::Unreadable => self.summary.unreadable += 1,
        }
        Ok(())
    }
}

/// Shifts the times in a recorded request's body to those of the replay, and posts it to the URL `to`.
async fn send_recorded_request(
    client: &HttpClient,
    to: &str,
    request: &RecordedRequest,
    shift: TimeShift,
) -> ReplayOutcome {
    let content_type = request.content_type.as_deref();
    let encoding = request.content_encoding.as_deref();
    let Ok(body) = map_times(&request.body, content_type, encoding, &|time| shift.to_replay_time(time))
    else {
        return ReplayOutcome::Unreadable;
    };
    match client.post(to, content_type.unwrap_or_default(), body, REQUEST_LIMITS).await {
        Ok(answer) => ReplayOutcome::Answered(answer.status.as_u16()),
        Err(error) => ReplayOutcome::Unanswered(error),
    }
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "replay_progress")]
struct ReplayProgress {
    /// The position in the recording, in seconds.
    recorded_s: u64,
    sent: usize,
    of: usize,
}

impl fmt::Display for ReplayProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "replay: {} s of the recording played, {} of {} requests sent",
            self.recorded_s, self.sent, self.of
        )
    }
}

#[derive(Debug, Default, Serialize)]
#[serde(tag = "event", rename = "replay_done")]
struct ReplaySummary {
    requests: u64,
    /// The number of responses with each HTTP status.
    answers: BTreeMap<u16, u64>,
    /// The number of requests that got no response.
    unanswered: u64,
    /// The number of requests that could not be decoded as metrics and were not sent.
    unreadable: u64,
    seconds: u64,
}

impl ReplaySummary {
    fn accepted_count(&self) -> u64 {
        self.answers.range(200..300).map(|(_, requests)| requests).sum()
    }
}

impl fmt::Display for ReplaySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "replay: done in {} s: {} of {} requests accepted",
            self.seconds,
            self.accepted_count(),
            self.requests
        )?;
        for (status, requests) in self.answers.iter().filter(|(status, _)| !(200..300).contains(*status)) {
            write!(f, ", {requests} answered with {status}")?;
        }
        for (label, requests) in [("unanswered", self.unanswered), ("unreadable", self.unreadable)] {
            if requests > 0 {
                write!(f, ", {requests} {label}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{ReplaySpeedFactor, TimeShift, estimate_first_request_time, parse_ingest_url};
    use quorate_ingest::{otlp, recording};
    use std::path::Path;

    const NANOS_PER_SECOND: u64 = 1_000_000_000;

    #[test]
    fn timestamps_are_shifted_and_scaled() {
        let shift = TimeShift {
            first: 500 * NANOS_PER_SECOND,
            started: 9_000 * NANOS_PER_SECOND,
            speed: ReplaySpeedFactor { milli: 20_000 },
        };
        let table = [(500, 9_000_000), (520, 9_001_000), (480, 8_999_000), (501, 9_000_050)];
        for (recorded_s, replayed_ms) in table {
            assert_eq!(
                shift.to_replay_time(recorded_s * NANOS_PER_SECOND),
                replayed_ms * NANOS_PER_SECOND / 1_000,
                "{recorded_s}"
            );
        }
        assert_eq!(
            TimeShift { started: 1, ..shift }.to_replay_time(0),
            1,
            "a timestamp never maps to zero, which means unknown"
        );
    }

    #[test]
    fn no_recorded_sample_is_sent_before_its_shifted_timestamp() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/airflow-incident.otlp.gz");
        let requests = recording::read(&file).expect("the recording is there");
        let first = estimate_first_request_time(&requests).expect("it holds samples");
        let shift =
            TimeShift { first, started: 9_000 * NANOS_PER_SECOND, speed: ReplaySpeedFactor { milli: 7_300 } };
        for request in &requests {
            let body = otlp::map_times(&request.body, request.content_type.as_deref(), None, &|time| {
                shift.to_replay_time(time)
            });
            let body = body.expect("the engine's bodies are well-formed");
            let batch = otlp::decode(&body, request.content_type.as_deref(), None)
                .expect("the shifted bodies are well-formed");
            let sent_at = 9_000 * NANOS_PER_SECOND + request.received_at_ms * 1_000_000 * 10 / 73;
            let newest = batch.points().map(|point| point.sample.time.as_nanos()).max();
            assert!(newest.is_none_or(|newest| newest <= sent_at + 1), "request {}", request.n);
        }
    }

    #[test]
    fn ingest_urls_and_replay_speeds_are_validated() {
        let endpoint = |text| parse_ingest_url(text).ok();
        assert_eq!(endpoint("http://127.0.0.1:4318").as_deref(), Some("http://127.0.0.1:4318/v1/metrics"));
        assert_eq!(endpoint("http://127.0.0.1:4318/").as_deref(), Some("http://127.0.0.1:4318/v1/metrics"));
        assert_eq!(endpoint("http://[::1]:1/x").as_deref(), Some("http://[::1]:1/x"));
        for text in ["127.0.0.1:4318", "ftp://localhost", "", "/v1/metrics"] {
            assert_eq!(endpoint(text), None, "{text:?}");
        }
        for (text, milli) in
            [("20", Some(20_000)), ("0.5", Some(500)), ("0", None), ("-1", None), ("x", None), ("NaN", None)]
        {
            assert_eq!(ReplaySpeedFactor::parse(text).ok().map(|speed| speed.milli), milli, "{text:?}");
        }
    }
}
