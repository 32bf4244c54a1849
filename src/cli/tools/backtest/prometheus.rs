//! Reads raw samples from a Prometheus-compatible server for a backtest, page by page.
//!
//! It sends one request at a time, shortens its pages when the server refuses one as too large, and waits when
//! the server is busy. Invariant: the cluster's token is never sent to this server.

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderName, HeaderValue, Method},
};
use serde::{Deserialize, de::DeserializeOwned};
use std::{
    io::Read as _,
    path::{Path, PathBuf},
    time::Duration,
};

use super::replays::Replays;
use crate::{Failure, output::print_error};
use quorate_backtest::recorded::prometheus::{
    MappingError, MetricQuery, NameMapping, RangeSeries, SamplePage, plan_queries, to_classic_name,
};
use quorate_client::answers::with_query;
use quorate_documents::policy::Policy;
use quorate_explain::text::{escape_line, format_count, format_date};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_runtime::{
    causes::error_chain,
    config_file::{closest_name, suggestion_suffix},
    http::client::{HttpClient, HttpError, ResponseLimits, is_confidential},
    secret_file::open_secret,
};
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// The timeout is slightly above the server's default of two minutes, so that its own error arrives first.
const RESPONSE_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(130), body_bytes: 128 * 1024 * 1024 };

/// The number of samples that a page aims for. A page then takes about 100 MB of memory.
const SAMPLES_PER_PAGE: usize = 200_000;

const FIRST_PAGE_STEPS: u64 = 8;

/// The maximum number of steps in a page, which is a day with 10 s windows.
const MAX_PAGE_STEPS: u64 = 8_640;

/// The number of times that a request is repeated if the server is busy, and the longest wait in between.
const MAX_RETRIES: u32 = 6;
const MAX_RETRY_WAIT: Duration = Duration::from_secs(60);

const MAX_HEADER_FILE_BYTES: u64 = 64 * 1024;

/// The flags for `--prometheus`.
#[derive(Debug, clap::Args)]
pub(super) struct PrometheusFlags {
    /// Read a policy's metric from these Prometheus series; repeat for each metric [default: the same name,
    /// with the source as `job`]
    #[arg(long, value_name = "[SOURCE:]METRIC=SELECTOR", value_parser = parse_pair)]
    map: Vec<(String, String)>,
    /// Read a policy's attribute from this Prometheus label; repeat for each attribute
    #[arg(long, value_name = "ATTRIBUTE=LABEL", value_parser = parse_pair)]
    map_label: Vec<(String, String)>,
    /// A file with one `Name: value` line for each header to send, such as Authorization or X-Scope-OrgID
    #[arg(long, value_name = "FILE")]
    prometheus_headers: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the server [default: the system's trust store]
    #[arg(long, value_name = "FILE")]
    prometheus_ca: Option<PathBuf>,
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').map(|(ours, theirs)| (ours.trim().to_owned(), theirs.trim().to_owned()));
    pair.filter(|(ours, theirs)| !ours.is_empty() && !theirs.is_empty())
        .ok_or_else(|| "expected NAME_IN_THE_POLICY=NAME_IN_PROMETHEUS".to_owned())
}

struct Server {
    client: HttpClient,
    url: String,
    headers: HeaderMap,
    has_answered: bool,
}

enum QueryError {
    /// The request may succeed for a shorter period.
    TooLarge(String),
    Failed(Failure),
}

#[derive(Deserialize)]
struct Response<T> {
    data: T,
    #[serde(default)]
    warnings: Vec<String>,
    #[serde(default, rename = "isPartial")]
    is_partial: bool,
}

#[derive(Deserialize)]
struct Matrix {
    result: Vec<RangeSeries>,
}

/// Replays the requested period, and returns a description of the input.
pub(super) async fn replay(
    url: &str,
    flags: &PrometheusFlags,
    replays: &mut Replays,
) -> Result<String, Failure> {
    let mut server = Server::new(url, flags)?;
    let geneses = replays.geneses();
    let selection =
        SeriesSelection::new(geneses.iter().flat_map(|it| &it.policies).flat_map(Policy::selectors));
    let mapping = NameMapping { metrics: flags.map.clone(), labels: flags.map_label.clone() };
    let queries = plan_queries(&geneses, &mapping).map_err(|error| mapping_failure(&error, &selection))?;
    // A step must lie within one window of each replay.
    let step = Millis::new(
        geneses.iter().map(|it| it.parameters.window.as_millis()).fold(0, greatest_common_divisor),
    );
    let [mut next, end] = [replays.requested.start, replays.requested.end]
        .map(|time| WindowIndex::from_time(time, step).index());
    let (mut steps, mut most_steps, mut skipped) = (FIRST_PAGE_STEPS, MAX_PAGE_STEPS, 0);
    while next < end {
        steps = steps.min(end - next);
        let [from, to] = [next, next + steps].map(|index| WindowIndex::new(index).start(step));
        let results = match server.query_all(&queries, from, to, replays).await {
            Ok(results) => results,
            Err(QueryError::TooLarge(_)) if steps > 1 => {
                steps /= 2;
                most_steps = steps;
                continue;
            }
            Err(QueryError::TooLarge(message)) => {
                let error =
                    anyhow::anyhow!("{} rejects the query even for one window: {message}", server.url);
                return Err(Failure::operation_error(error).with_hint("select fewer series with --map"));
            }
            Err(QueryError::Failed(failure)) => return Err(failure),
        };
        let mut page = SamplePage::new(&selection, from, step, usize::try_from(steps).unwrap_or(usize::MAX));
        queries
            .iter()
            .zip(results)
            .for_each(|(query, results)| page.add(query, &results, &mut replays.coverage));
        (next, skipped) = (next + steps, skipped + page.skipped);
        steps = match page.fetched {
            fetched if fetched < SAMPLES_PER_PAGE / 2 => most_steps.min(2 * steps),
            fetched if fetched > 2 * SAMPLES_PER_PAGE => steps.div_ceil(2),
            _ => steps,
        };
        for recorded in page.into_steps() {
            if replays.replayed.is_some() || !recorded.batch.is_empty() {
                replays.feed(&recorded, step)?;
            }
        }
        replays.show_progress(to);
    }
    if skipped > 0 {
        let samples = format_count(skipped, "sample");
        replays.warnings.push(format!(
            "left out {samples}: not finite, native histograms, or histograms without all buckets or `_sum`"
        ));
    }
    let hints = server.suggest_mappings(&queries, replays).await;
    if replays.replayed.is_none() {
        let (since, until) = (format_date(replays.requested.start), format_date(replays.requested.end));
        let error = anyhow::anyhow!("{} has no samples for any policy from {since} to {until}", server.url);
        return Err(Failure::operation_error(error).with_hint(hints.join("\n        ")));
    }
    replays.warnings.extend(hints);
    Ok(server.url)
}

fn greatest_common_divisor(one: u64, other: u64) -> u64 {
    if other == 0 { one } else { greatest_common_divisor(other, one % other) }
}

fn mapping_failure(error: &MappingError, selection: &SeriesSelection) -> Failure {
    let selectors = selection.selectors().iter();
    let suggestion = match error {
        MappingError::UnknownMetric(name) => suggestion_suffix(name, selectors.map(|it| it.name.as_str())),
        MappingError::UnknownAttribute(name) => {
            suggestion_suffix(name, selectors.flat_map(|it| it.attributes.keys()).map(String::as_str))
        }
        MappingError::AmbiguousMetric(_)
        | MappingError::ConflictingTypes(_)
        | MappingError::Duplicate(_)
        | MappingError::NotASelector(_) => String::new(),
    };
    Failure::usage_error(anyhow::anyhow!("cannot use the mapping: {error}{suggestion}"))
}

impl Server {
    fn new(url: &str, flags: &PrometheusFlags) -> Result<Self, Failure> {
        if url.contains(['@', '?', '#']) {
            let error = anyhow::anyhow!(
                "the --prometheus URL must not contain a user name, a password, a query or a fragment"
            );
            return Err(Failure::usage_error(error)
                .with_hint("put `Authorization: Basic ...` into --prometheus-headers"));
        }
        let client = HttpClient::with_ca(flags.prometheus_ca.as_deref()).map_err(Failure::config_error)?;
        client.check_address(url).map_err(Failure::usage_error)?;
        let headers = flags.prometheus_headers.as_deref().map(read_headers).transpose()?.unwrap_or_default();
        if headers.contains_key("authorization") && !is_confidential(url) {
            return Err(Failure::usage_error(HttpError::TokenInClear(url.to_owned())));
        }
        Ok(Self { client, url: url.trim_end_matches('/').to_owned(), headers, has_answered: false })
    }

    /// Returns each query's samples from `from` to `to`, and possibly a few from just outside.
    async fn query_all(
        &mut self,
        queries: &[MetricQuery],
        from: UnixMillis,
        to: UnixMillis,
        replays: &mut Replays,
    ) -> Result<Vec<Vec<RangeSeries>>, QueryError> {
        // Whole seconds work with every server.
        let time = to.as_millis().div_ceil(1000);
        let range = time + 1 - from.as_millis() / 1000;
        let mut results = Vec::new();
        for query in queries {
            let mut series = Vec::new();
            for selector in &query.selectors {
                let parameters =
                    [("query", Some(format!("{selector}[{range}s]"))), ("time", Some(time.to_string()))];
                let response: Response<Matrix> = self.get("/api/v1/query", &parameters).await?;
                let partial = response.is_partial.then(|| "a response is partial".to_owned());
                for warning in response.warnings.into_iter().chain(partial) {
                    replays.warn(format!("samples may be missing; the server warns: {}", shorten(&warning)));
                }
                series.extend(response.data.result);
            }
            results.push(series);
        }
        Ok(results)
    }

    async fn get<T: DeserializeOwned>(
        &mut self,
        path: &str,
        query: &[(&str, Option<String>)],
    ) -> Result<T, QueryError> {
        let (shown, mut retries) = (format!("{}{path}", self.url), 0);
        let failed = |message: String, hint| {
            QueryError::Failed(Failure::operation_error(anyhow::anyhow!(message)).with_hint(hint))
        };
        let check_url =
            "--prometheus takes the URL without /api/v1, such as http://HOST:9090 or https://HOST/prometheus";
        loop {
            let address = with_query(&shown, query);
            let response =
                self.client.send(Method::GET, &address, self.headers.clone(), Bytes::new(), RESPONSE_LIMITS);
            let (message, wait) = match response.await.map_err(|error| error.with_address(&shown)) {
                Ok(response) if response.status.is_success() => {
                    self.has_answered = true;
                    return serde_json::from_slice(&response.body).map_err(|error| {
                        failed(
                            format!(
                                "{shown} does not respond like Prometheus: {}",
                                shorten(&error.to_string())
                            ),
                            check_url,
                        )
                    });
                }
                Ok(response) => {
                    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
                    let text = String::from_utf8_lossy(&response.body);
                    let why = shorten(body["error"].as_str().unwrap_or(text.trim()));
                    let is_limit = body["errorType"] == "timeout"
                        || ["limit", "exceed", "too many"].iter().any(|it| why.contains(it));
                    let message = format!("{shown} responds with {}: {why}", response.status);
                    match response.status.as_u16() {
                        413 | 422 | 504 => return Err(QueryError::TooLarge(message)),
                        400 | 500 | 503 if is_limit => return Err(QueryError::TooLarge(message)),
                        429 | 500 | 502 | 503 => (message, response.retry_after),
                        400 => return Err(failed(message, "check the selectors in --map")),
                        401 | 403 => {
                            return Err(failed(message, "pass credentials with --prometheus-headers"));
                        }
                        _ => return Err(failed(message, check_url)),
                    }
                }
                Err(error @ (HttpError::Timeout { .. } | HttpError::TooLarge { .. }))
                    if self.has_answered =>
                {
                    return Err(QueryError::TooLarge(error.to_string()));
                }
                Err(error @ HttpError::Unreachable { .. }) if self.has_answered => {
                    (error_chain(&error), None)
                }
                Err(error) => {
                    return Err(failed(error_chain(&error), "check --prometheus and --prometheus-ca"));
                }
            };
            if retries == MAX_RETRIES {
                return Err(failed(message, "check that the server is running and not overloaded"));
            }
            let wait = wait.unwrap_or(Duration::from_secs(1 << retries)).min(MAX_RETRY_WAIT);
            print_error(format_args!("... {message}; retrying in {} s", wait.as_secs()));
            tokio::time::sleep(wait).await;
            retries += 1;
        }
    }

    /// Returns a next step for each metric of the policy file that has no samples at all.
    async fn suggest_mappings(&mut self, queries: &[MetricQuery], replays: &Replays) -> Vec<String> {
        const MAX_SUGGESTIONS: usize = 10;
        let coverage = replays.coverage.by_selector(&replays.file);
        let is_missing = |query: &&MetricQuery| {
            let counts = coverage.iter().filter(|it| it.selector.name == query.metric).map(|it| it.series);
            counts.max() == Some(0)
        };
        let missing: Vec<_> = queries.iter().filter(is_missing).take(MAX_SUGGESTIONS).collect();
        if missing.is_empty() {
            return Vec::new();
        }
        // The names only improve the hints, so a failure to list them is not an error.
        let names: Vec<String> = self
            .get::<Response<_>>("/api/v1/label/__name__/values", &[])
            .await
            .map(|it| it.data)
            .unwrap_or_default();
        let suggest = |query: &MetricQuery| {
            let (metric, asked) = (&query.metric, &query.selectors[0]);
            let classic = to_classic_name(metric);
            let longer = names
                .iter()
                .find(|name| **name == classic)
                .or_else(|| names.iter().find(|name| name.starts_with(&classic)));
            match longer
                .map(String::as_str)
                .or_else(|| closest_name(&classic, names.iter().map(String::as_str)))
            {
                Some(name) if asked.contains(&format!("\"{name}\"")) => format!(
                    "nothing matches {asked}, but the server has {metric} with other labels or at other times; check \
                     --since, --until, --map and --map-label",
                    metric = escape_line(name)
                ),
                Some(name) => format!("nothing matches {asked}; try --map '{metric}={}'", escape_line(name)),
                None => format!("nothing matches {asked}; name the series with --map '{metric}=SELECTOR'"),
            }
        };
        missing.into_iter().map(suggest).collect()
    }
}

/// Returns the start of a server's message as one line.
fn shorten(text: &str) -> String {
    escape_line(&text.chars().take(300).collect::<String>()).into_owned()
}

fn read_headers(path: &Path) -> Result<HeaderMap, Failure> {
    let invalid = |why: String| Failure::config_error(anyhow::anyhow!("{}: {why}", path.display()));
    let mut text = String::new();
    let file = open_secret(path).map_err(Failure::config_error)?;
    let length = file
        .take(MAX_HEADER_FILE_BYTES + 1)
        .read_to_string(&mut text)
        .map_err(|error| invalid(error.to_string()))?;
    if length as u64 > MAX_HEADER_FILE_BYTES {
        return Err(invalid("the file is larger than 64 KiB".to_owned()));
    }
    let lines =
        text.trim_start_matches('\u{feff}').lines().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    let parse = |(line, number): (&str, usize)| {
        let header = line.split_once(':').and_then(|(name, value)| {
            Some((HeaderName::try_from(name.trim()).ok()?, HeaderValue::try_from(value.trim()).ok()?))
        });
        header.ok_or_else(|| invalid(format!("line {number} does not have the form `Name: value`")))
    };
    lines.map(parse).collect()
}
