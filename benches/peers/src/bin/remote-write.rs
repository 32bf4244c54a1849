//! Posts Prometheus remote write 1.0 requests to a receiver that the `run` script has started, and prints the
//! number of samples sent.
//!
//! Every receiver gets the same series and values. Only the timestamps differ. Invariant: any non-success
//! response makes the program exit with an error.

use std::{
    thread,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Result, ensure};
use clap::Parser as _;
use prost::Message as _;

/// The maximum number of series that quorate accepts from one source.
const SERIES: usize = 10_000;
const SERIES_PER_TARGET: usize = 1_000;
const SERIES_PER_METRIC: usize = 20;
const CONNECTIONS: usize = 2;

/// How far in the future samples are dated. This is needed because the ingest benchmark
/// (`quorate bench door`) closes a window without a grace period.
const AHEAD: Duration = Duration::from_secs(2);

/// Post 10,000 series, half gauges and half counters, over two connections
#[derive(Debug, clap::Parser)]
struct Arguments {
    /// URL of the remote write receiver
    url: String,
    /// Number of labels per series, including `__name__`
    #[arg(long, value_parser = clap::value_parser!(u8).range(4..=12))]
    labels: u8,
    /// Number of samples per request, each from a different series
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    samples: u16,
    /// How long to post, in seconds; every series is sent at least once
    #[arg(long)]
    seconds: u16,
    /// Minimum interval between two samples of a series, in milliseconds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    interval_ms: u16,
}

#[derive(Clone, prost::Message)]
struct WriteRequest {
    #[prost(message, repeated, tag = "1")]
    series: Vec<Series>,
}

#[derive(Clone, prost::Message)]
struct Series {
    #[prost(message, repeated, tag = "1")]
    labels: Vec<Label>,
    #[prost(message, required, tag = "2")]
    sample: Sample,
}

#[derive(Clone, prost::Message)]
struct Label {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Clone, prost::Message)]
struct Sample {
    #[prost(double, tag = "1")]
    value: f64,
    #[prost(int64, tag = "2")]
    time_ms: i64,
}

fn main() -> Result<()> {
    let arguments = &Arguments::parse();
    let all: Vec<Series> = (0..SERIES).map(|number| series(number, arguments.labels.into())).collect();
    let samples: Result<usize> = thread::scope(|scope| {
        // Each series uses one connection, like a Prometheus remote write shard, so its samples arrive in
        // order.
        let connections: [_; CONNECTIONS] = std::array::from_fn(|shard| {
            let chunks = all.chunks(arguments.samples.into()).skip(shard).step_by(CONNECTIONS);
            let requests = chunks.map(|series| WriteRequest { series: series.to_vec() }).collect();
            scope.spawn(move || post(arguments, requests))
        });
        connections.into_iter().map(|connection| connection.join().expect("posting does not panic")).sum()
    });
    println!("{}", samples?);
    Ok(())
}

/// Builds one series. No two have the same labels, even without their names. The labels after the fourth are typical
/// of a Kubernetes scrape.
fn series(number: usize, labels: usize) -> Series {
    let (target, metric) = (number / SERIES_PER_TARGET, number % SERIES_PER_TARGET / SERIES_PER_METRIC);
    let unit = if metric.is_multiple_of(2) { "seconds_total" } else { "ratio" };
    let mut all = [
        ("__name__", format!("airflow_task_metric_{metric}_{unit}")),
        ("job", "airflow".to_owned()),
        ("instance", format!("worker-{target}:9102")),
        ("task_id", format!("extract_{}", number % SERIES_PER_TARGET)),
        ("dag_id", format!("nightly_{}", number % 4)),
        ("namespace", "data-platform".to_owned()),
        ("pod", format!("airflow-worker-7d9f8b6c54-x2k4{target}")),
        ("container", "worker".to_owned()),
        ("service", "airflow-worker".to_owned()),
        ("endpoint", "metrics".to_owned()),
        ("cluster", "production-west".to_owned()),
        ("prometheus", "monitoring/main".to_owned()),
    ];
    all[..labels].sort_unstable();
    let labels = all.into_iter().take(labels).map(|(name, value)| Label { name: name.to_owned(), value });
    Series { labels: labels.collect(), sample: Sample::default() }
}

fn post(arguments: &Arguments, mut requests: Vec<WriteRequest>) -> Result<usize> {
    let client = reqwest::blocking::Client::builder().no_proxy().build()?;
    let (mut snappy, mut random) = (snap::raw::Encoder::new(), fastrand::Rng::with_seed(0));
    let end = UNIX_EPOCH.elapsed()? + Duration::from_secs(arguments.seconds.into());
    let mut samples = 0;
    loop {
        let began = UNIX_EPOCH.elapsed()?;
        let time_ms = i64::try_from((began + AHEAD).as_millis())?;
        for request in &mut requests {
            for (place, Series { sample, .. }) in request.series.iter_mut().enumerate() {
                // Half of the values are integers, like real counts.
                let step = if place.is_multiple_of(2) { f64::from(random.u8(..10)) } else { random.f64() };
                *sample = Sample { value: sample.value + step, time_ms };
            }
            let response = client
                .post(&arguments.url)
                .header("Content-Type", "application/x-protobuf")
                .header("Content-Encoding", "snappy")
                .header("X-Prometheus-Remote-Write-Version", "0.1.0")
                .body(snappy.compress_vec(&request.encode_to_vec())?)
                .send()?;
            let status = response.status();
            ensure!(status.is_success(), "the receiver returned {status}: {}", response.text()?);
            samples += request.series.len();
        }
        let next = began + Duration::from_millis(arguments.interval_ms.into());
        thread::sleep(next.saturating_sub(UNIX_EPOCH.elapsed()?));
        if UNIX_EPOCH.elapsed()? >= end {
            return Ok(samples);
        }
    }
}
