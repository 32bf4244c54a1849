//! A real Prometheus server, and the PromQL that each reading of a gauge or a quantile stands for.

use serde_json::Value;
use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::{
    cluster::Firings,
    senders::{DURATION, Job, LOOKBACK, Time, WINDOW},
};
use quorate_documents::{
    genesis::Genesis,
    policy::{Indicator, SeriesAggregation, Statistic},
};

pub(crate) struct Prometheus {
    process: Child,
    address: SocketAddr,
    directory: tempfile::TempDir,
}

impl Prometheus {
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("prometheus.yml"), "").expect("the directory is writable");
        let address =
            TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port");
        let process = Command::new("prometheus")
            .current_dir(directory.path())
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                "--web.enable-remote-write-receiver",
            ])
            .args([format!("--web.listen-address={address}"), format!("--query.lookback-delta={LOOKBACK}ms")])
            .stderr(Stdio::null())
            .spawn();
        let server = Self { process: process.expect("Prometheus is installed"), address, directory };
        let is_ready = |_| {
            std::thread::sleep(Duration::from_millis(100));
            server.request("GET /-/ready", "text/plain", &[]).is_ok()
        };
        assert!((0..1_200).any(is_ready), "Prometheus did not start");
        server
    }

    fn request(&self, line: &str, content_type: &str, body: &[u8]) -> anyhow::Result<String> {
        let mut stream = TcpStream::connect(self.address)?;
        write!(
            stream,
            "{line} HTTP/1.0\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )?;
        stream.write_all(body)?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        anyhow::ensure!(response.starts_with("HTTP/1.0 20"), "{response}");
        Ok(response.split_once("\r\n\r\n").unwrap_or_default().1.to_owned())
    }

    /// Runs `quorate backtest` on the samples of this server.
    pub(crate) fn backtest(&self, genesis: &Genesis, origin: i64) -> Firings {
        let policy = self.directory.path().join("policy.toml");
        std::fs::write(&policy, quorate_config::policy_text(genesis)).expect("the directory is writable");
        let date = |time| jiff::Timestamp::from_millisecond(origin + time).expect("a valid time").to_string();
        let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["backtest", "-o", "jsonl", "--prometheus", &format!("http://{}", self.address)])
            .args(["--since", &date(0), "--until", &date(DURATION), "--policy"])
            .arg(policy)
            .output()
            .expect("the program runs");
        assert!(output.status.success(), "{output:?}");
        let firing = |event: Value| {
            let fired = Some(&event).filter(|event| event["kind"] == "fired")?;
            Some((fired["at_ms"].as_i64()? - origin, fired["policy"].as_str()?.to_owned()))
        };
        let events = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        events.filter_map(|event| firing(event.expect("a JSON line"))).collect()
    }

    pub(crate) fn write(&self, body: &[u8]) {
        self.request("POST /api/v1/write", "application/x-protobuf", body)
            .expect("Prometheus stores the samples");
    }

    /// Returns the value of a query at the end of each window in which it has one.
    pub(crate) fn query(&self, query: &str, origin: i64) -> BTreeMap<Time, f64> {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let form =
            format!("query={escaped}&start={}&end={}&step=10", origin / 1_000, (origin + DURATION) / 1_000);
        let response =
            self.request("POST /api/v1/query_range", "application/x-www-form-urlencoded", form.as_bytes());
        let response: Value =
            serde_json::from_str(&response.expect("the query is valid")).expect("the response is JSON");
        let samples = response["data"]["result"][0]["values"].as_array().into_iter().flatten();
        let samples = samples.filter_map(|sample| {
            let value: f64 = sample[1].as_str()?.parse().ok()?;
            value.is_finite().then_some((sample[0].as_i64()? * 1_000 - origin, value))
        });
        samples.collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the query whose result the indicator's reading must contain.
pub(crate) fn promql(job: &Job, indicator: &Indicator) -> String {
    let name = &indicator.selector.name;
    let outer = match indicator.combine {
        SeriesAggregation::Sum => "sum",
        SeriesAggregation::Min => "min",
        SeriesAggregation::Max => "max",
    };
    let series = if job.transport.is_scraped() { "instance" } else { "queue" };
    let is_pooled = indicator.combine == SeriesAggregation::Sum;
    if name == "latency" {
        // Each sender's increase in its newest window with samples.
        let newest = |selector: &str| {
            let all = format!("{selector},job=\"{}\"}}", job.name);
            let before = format!("({all} offset 10s or min_over_time({all}[10s]))");
            let in_window = format!("(last_over_time({all}[10s]) - {before})");
            format!("({in_window} or (last_over_time({in_window}[90s:10s]) and {all}))")
        };
        // `rate` would extrapolate. Whole-numbered weights keep the sums exact.
        let weight =
            format!("floor(86400000 / clamp_min({}, {WINDOW}))", newest("latency_covered{queue!=\"\""));
        let newest = |selector: &str| format!("({} * on (instance) group_left {weight})", newest(selector));
        let by = if is_pooled { "job" } else { series };
        let Some(thousandths) = indicator.statistic.quantile() else {
            let count = newest("latency_bucket{le=\"+Inf\"");
            let sum = newest("latency_sum{queue!=\"\"");
            return format!("{outer}(sum by ({by}) ({sum}) / (sum by ({by}) ({count}) > 0))");
        };
        let buckets = newest("latency_bucket{queue!=\"\"");
        return format!(
            "{outer}(histogram_quantile({thousandths} / 1000, sum by (le, {by}) ({buckets})) >= 0)"
        );
    }
    let is_shared = name == "depth" && !job.transport.is_scraped();
    let prefix = if is_shared && indicator.statistic == Statistic::Last { "shared_" } else { "" };
    let last = format!("{prefix}{name}{{job=\"{}\"}}", job.name);
    let in_window = |function: &str, otherwise: &str| {
        format!("(({function}_over_time({last}[10s]) and {last}) or {otherwise})")
    };
    let of_sender = match indicator.statistic {
        Statistic::Min => in_window("min", &last),
        Statistic::Max => in_window("max", &last),
        Statistic::Mean => in_window("avg", &last),
        Statistic::Last | Statistic::Increase | Statistic::P50 | Statistic::P90 | Statistic::P99 => {
            last.clone()
        }
    };
    let mean_by = |label: &str| {
        let count = in_window("count", &format!("({last} * 0 + 1)"));
        format!("sum by ({label}) ({}) / sum by ({label}) ({count})", in_window("sum", &last))
    };
    if is_shared && matches!(indicator.statistic, Statistic::Min | Statistic::Max) {
        format!("{outer}({} by (queue) ({of_sender}))", indicator.statistic.as_str())
    } else if is_shared && indicator.statistic == Statistic::Mean && !is_pooled {
        format!("{outer}({})", mean_by("queue"))
    } else if !is_pooled || indicator.statistic != Statistic::Mean {
        format!("{outer}(sum by ({series}) ({of_sender}))")
    } else if name == "depth" || job.transport.is_scraped() {
        mean_by("job")
    } else {
        format!("avg(sum by (queue) ({of_sender}))")
    }
}
