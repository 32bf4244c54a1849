//! Reads raw samples from a Prometheus-compatible server for a backtest, page by page.
//!
//! It sends one request at a time, shortens its pages when the server refuses one as too large, and waits when
//! the server is busy. Invariant: the cluster's token is never sent to this server.

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderName, HeaderValue, Method},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use std::{error::Error, io::Read as _, ops::Range, path::Path, time::Duration};

use crate::replays::Replays;
use quorate_backtest::recorded::prometheus::{
    MappingError, MetricQuery, NameMapping, RangeSeries, SamplePage, plan_queries, to_classic_name,
};
use quorate_documents::policy::{Policy, Statistic};
use quorate_explain::text::{escape_line, format_count, format_date};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_runtime::{
    causes::error_chain,
    config_file::{ConfigError, suggestion_suffix},
    http::client::{HttpClient, HttpError, HttpResponse, ResponseLimits, is_confidential},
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

/// The reason why a server's samples could not be replayed. Texts from the server are escaped and shortened.
#[derive(Debug, thiserror::Error)]
pub enum PrometheusError {
    #[error("the --prometheus URL must not contain a user name, a password, a query or a fragment")]
    UrlHasExtras,
    #[error(transparent)]
    Address(#[from] HttpError),
    /// The CA file, the header file or the policies are invalid.
    #[error(transparent)]
    Config(Box<dyn Error + Send + Sync>),
    #[error("cannot use the mapping: {error}{suggestion}")]
    Mapping { error: MappingError, suggestion: String },
    #[error("{1}")]
    Request(RequestFailure, String),
    #[error("{url} has no samples for any policy from {} to {}", format_date(period.start), format_date(period.end))]
    NoSamples { url: String, period: Range<UnixMillis>, suggestions: Vec<String> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    Unreachable,
    NotPrometheus,
    Unauthorized,
    InvalidQuery,
    TooLarge,
    Overloaded,
}

/// A client for one Prometheus-compatible server.
#[derive(Debug)]
pub struct PrometheusReader {
    client: HttpClient,
    url: String,
    headers: HeaderMap,
    has_answered: bool,
}

#[derive(Deserialize)]
struct Response<T> {
    data: T,
    #[serde(default, deserialize_with = "quorate_types::null_as_empty")]
    warnings: Vec<String>,
    #[serde(default, rename = "isPartial")]
    is_partial: bool,
}

#[derive(Deserialize)]
struct Matrix {
    #[serde(deserialize_with = "quorate_types::null_as_empty")]
    result: Vec<RangeSeries>,
}

/// The results of one query for one page.
#[derive(Default)]
struct QueryResults {
    samples: Vec<RangeSeries>,
    ends: Vec<RangeSeries>,
}

impl PrometheusReader {
    /// Reads the files of CA certificates and of `Name: value` headers. Sends no request.
    pub fn new(url: &str, ca: Option<&Path>, headers: Option<&Path>) -> Result<Self, PrometheusError> {
        if url.contains(['@', '?', '#']) {
            return Err(PrometheusError::UrlHasExtras);
        }
        let client = HttpClient::with_ca(ca).map_err(config_error)?;
        client.check_address(url)?;
        let headers = headers.map(read_headers).transpose()?.unwrap_or_default();
        if headers.contains_key("authorization") && !is_confidential(url) {
            return Err(HttpError::TokenInClear(url.to_owned()).into());
        }
        Ok(Self { client, url: url.trim_end_matches('/').to_owned(), headers, has_answered: false })
    }

    /// Replays the requested period, and returns a description of the input.
    pub async fn replay(
        mut self,
        mapping: &NameMapping,
        replays: &mut Replays,
    ) -> Result<String, PrometheusError> {
        let geneses = replays.geneses();
        let policies = geneses.iter().flat_map(|genesis| &genesis.policies);
        let selection = SeriesSelection::new(policies.flat_map(Policy::selectors));
        let queries = plan_queries(&geneses, mapping).map_err(|error| mapping_error(error, &selection))?;
        // A step must lie within one window of each replay.
        let windows = geneses.iter().map(|genesis| genesis.parameters.window.as_millis());
        let step = Millis::new(windows.fold(0, greatest_common_divisor));
        let mut next = WindowIndex::from_time(replays.requested.start, step).index();
        let end = WindowIndex::from_time(replays.requested.end, step).index();
        let mut steps = FIRST_PAGE_STEPS;
        let mut most_steps = MAX_PAGE_STEPS;
        let mut skipped = 0;
        let mut has_samples = false;
        while next < end {
            steps = steps.min(end - next);
            let from = WindowIndex::new(next).start(step);
            let to = WindowIndex::new(next + steps).start(step);
            let results = match self.query_all(&queries, from..to, step, replays).await {
                Err(PrometheusError::Request(RequestFailure::TooLarge, _)) if steps > 1 => {
                    steps /= 2;
                    most_steps = steps;
                    continue;
                }
                Err(PrometheusError::Request(failure @ RequestFailure::TooLarge, why)) => {
                    let message = format!("{} rejects the query even for one window: {why}", self.url);
                    return Err(PrometheusError::Request(failure, message));
                }
                results => results?,
            };
            let mut page =
                SamplePage::new(&selection, from, step, usize::try_from(steps).unwrap_or(usize::MAX));
            for (query, results) in queries.iter().zip(results) {
                page.add(query, &results.samples, &mut replays.coverage);
                page.add_ends(query, &results.ends, replays.file.parameters.grace);
            }
            has_samples |= page.has_samples;
            next += steps;
            skipped += page.skipped;
            steps = match page.fetched {
                fetched if fetched < SAMPLES_PER_PAGE / 2 => most_steps.min(2 * steps),
                fetched if fetched > 2 * SAMPLES_PER_PAGE => steps.div_ceil(2),
                _ => steps,
            };
            for recorded in page.into_steps() {
                if replays.replayed.is_some() || !recorded.batch.is_empty() {
                    replays.feed(&recorded, step).map_err(config_error)?;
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
        let suggestions = self.suggest_mappings(&queries, replays).await;
        if !has_samples {
            let period = replays.requested.clone();
            return Err(PrometheusError::NoSamples { url: self.url, period, suggestions });
        }
        replays.warnings.extend(suggestions);
        Ok(self.url)
    }

    /// Returns each query's samples in `period`, and possibly some from outside.
    async fn query_all(
        &mut self,
        queries: &[MetricQuery],
        period: Range<UnixMillis>,
        step: Millis,
        replays: &mut Replays,
    ) -> Result<Vec<QueryResults>, PrometheusError> {
        let lookback = replays.file.parameters.longest_hold;
        let needs_ends = replays.geneses().iter().any(|genesis| genesis.rules.tracks_senders());
        // Whole seconds work with every server.
        let time = period.end.as_millis().div_ceil(1000);
        let seconds = |millis: u64| format!("{}.{:03}", millis / 1000, millis % 1000);
        let steps = format!(
            "start={}&end={}&step={}&lookback_delta={}",
            seconds(period.start.as_millis()),
            seconds(period.end.as_millis()),
            seconds(step.as_millis()),
            seconds(lookback.times(2).as_millis()),
        );
        let mut all = Vec::new();
        for query in queries {
            let range = time + 1 - period.start.minus(query.lead(lookback)).as_millis() / 1000;
            let mut results = QueryResults::default();
            for selector in &query.selectors {
                let expression = format!("{selector}[{range}s]");
                results
                    .samples
                    .extend(self.query("query", &expression, &format!("time={time}"), replays).await?);
            }
            if needs_ends {
                results.ends =
                    self.query("query_range", &query.ended_series(lookback), &steps, replays).await?;
            }
            all.push(results);
        }
        Ok(all)
    }

    async fn query(
        &mut self,
        route: &str,
        expression: &str,
        times: &str,
        replays: &mut Replays,
    ) -> Result<Vec<RangeSeries>, PrometheusError> {
        let parameters = format!("query={}&{times}", utf8_percent_encode(expression, NON_ALPHANUMERIC));
        let response: Response<Matrix> = self.get(&format!("/api/v1/{route}"), &parameters, replays).await?;
        let partial = response.is_partial.then(|| "a response is partial".to_owned());
        for warning in response.warnings.into_iter().chain(partial) {
            replays.warn(format!("samples may be missing; the server warns: {}", shorten(&warning)));
        }
        Ok(response.data.result)
    }

    async fn get<T: DeserializeOwned>(
        &mut self,
        path: &str,
        query: &str,
        replays: &Replays,
    ) -> Result<T, PrometheusError> {
        let shown = format!("{}{path}", self.url);
        let address = format!("{shown}?{query}");
        let mut retries = 0;
        loop {
            let response = self
                .client
                .send(Method::GET, &address, self.headers.clone(), Bytes::new(), RESPONSE_LIMITS)
                .await;
            let retry_after = response.as_ref().ok().and_then(|response| response.retry_after);
            let (failure, message) = match response.map_err(|error| error.with_address(&shown)) {
                Ok(response) if response.status.is_success() => {
                    self.has_answered = true;
                    let why = match serde_json::from_slice(&response.body) {
                        Ok(parsed) => return Ok(parsed),
                        Err(error) => shorten(&error.to_string()),
                    };
                    (
                        RequestFailure::NotPrometheus,
                        format!("{shown} does not respond like Prometheus: {why}"),
                    )
                }
                Ok(response) => classify_refusal(&shown, &response),
                Err(error @ (HttpError::Timeout { .. } | HttpError::TooLarge { .. }))
                    if self.has_answered =>
                {
                    (RequestFailure::TooLarge, error.to_string())
                }
                Err(error @ HttpError::Unreachable { .. }) if self.has_answered => {
                    (RequestFailure::Overloaded, error_chain(&error))
                }
                Err(error) => (RequestFailure::Unreachable, error_chain(&error)),
            };
            if failure != RequestFailure::Overloaded || retries == MAX_RETRIES {
                return Err(PrometheusError::Request(failure, message));
            }
            let wait = retry_after.unwrap_or(Duration::from_secs(1 << retries)).min(MAX_RETRY_WAIT);
            (replays.on_progress)(format_args!("{message}; retrying in {} s", wait.as_secs()));
            tokio::time::sleep(wait).await;
            retries += 1;
        }
    }

    /// Returns a next step for each metric of the policy file that has no samples at all.
    async fn suggest_mappings(&mut self, queries: &[MetricQuery], replays: &Replays) -> Vec<String> {
        const MAX_SUGGESTIONS: usize = 10;
        let coverage = replays.coverage.by_selector(&replays.file);
        let is_missing = |query: &&MetricQuery| {
            let of_metric = coverage.iter().filter(|covered| covered.selector.name == query.metric);
            of_metric.map(|covered| covered.series).max() == Some(0)
        };
        let missing: Vec<_> = queries.iter().filter(is_missing).take(MAX_SUGGESTIONS).collect();
        if missing.is_empty() {
            return Vec::new();
        }
        // The names only improve the hints, so a failure to list them is not an error.
        let response =
            self.get::<Response<Option<Vec<String>>>>("/api/v1/label/__name__/values", "", replays).await;
        let names = response.ok().and_then(|response| response.data).unwrap_or_default();
        let suggest = |query: &MetricQuery| {
            let metric = &query.metric;
            let asked = &query.selectors[0];
            let indicators = replays.file.indicators().filter(|indicator| indicator.selector.name == *metric);
            let statistics: Vec<_> = indicators.map(|indicator| indicator.statistic).collect();
            match find_exported_name(metric, &statistics, &names) {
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

/// Finds the name that an exporter gives `metric`, with a suffix that fits how it is read. A similar name is another metric.
fn find_exported_name<'a>(metric: &str, statistics: &[Statistic], names: &'a [String]) -> Option<&'a str> {
    const UNITS: [&str; 5] = ["", "_seconds", "_milliseconds", "_bytes", "_ratio"];
    let suffixes: &[&str] = if statistics.iter().any(|statistic| statistic.quantile().is_some()) {
        &["_bucket"]
    } else if statistics.contains(&Statistic::Mean) {
        &["_bucket", ""]
    } else if statistics.contains(&Statistic::Increase) {
        &["_total", "_count", ""]
    } else {
        &[""]
    };
    let classic = to_classic_name(metric);
    let mut candidates =
        suffixes.iter().flat_map(|suffix| UNITS.map(|unit| format!("{classic}{unit}{suffix}")));
    candidates.find_map(|candidate| names.iter().find(|name| **name == candidate)).map(String::as_str)
}

fn classify_refusal(shown: &str, response: &HttpResponse) -> (RequestFailure, String) {
    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let text = String::from_utf8_lossy(&response.body);
    let why = shorten(body["error"].as_str().unwrap_or(text.trim()));
    let is_limit = body["errorType"] == "timeout"
        || ["limit", "exceed", "too many"].iter().any(|word| why.contains(word));
    let failure = match response.status.as_u16() {
        413 | 422 | 504 => RequestFailure::TooLarge,
        400 | 500 | 503 if is_limit => RequestFailure::TooLarge,
        429 | 500 | 502 | 503 => RequestFailure::Overloaded,
        400 => RequestFailure::InvalidQuery,
        401 | 403 => RequestFailure::Unauthorized,
        _ => RequestFailure::NotPrometheus,
    };
    (failure, format!("{shown} responds with {}: {why}", response.status))
}

fn greatest_common_divisor(one: u64, other: u64) -> u64 {
    if other == 0 { one } else { greatest_common_divisor(other, one % other) }
}

fn config_error(error: impl Error + Send + Sync + 'static) -> PrometheusError {
    PrometheusError::Config(Box::new(error))
}

fn mapping_error(error: MappingError, selection: &SeriesSelection) -> PrometheusError {
    let metrics = selection.selectors().iter().map(|selector| selector.name.as_str());
    let attributes = selection.selectors().iter().flat_map(|selector| selector.attributes.keys());
    let suggestion = match &error {
        MappingError::UnknownMetric(name) => suggestion_suffix(name, metrics),
        MappingError::UnknownAttribute(name) => suggestion_suffix(name, attributes.map(String::as_str)),
        MappingError::AmbiguousMetric(_)
        | MappingError::ConflictingTypes(_)
        | MappingError::Duplicate(_)
        | MappingError::NotASelector(_) => String::new(),
    };
    PrometheusError::Mapping { error, suggestion }
}

/// Returns the start of a server's message as one line.
fn shorten(text: &str) -> String {
    escape_line(&text.chars().take(300).collect::<String>()).into_owned()
}

fn read_headers(path: &Path) -> Result<HeaderMap, PrometheusError> {
    let invalid = |why: String| config_error(ConfigError::for_whole_file(&path.display().to_string(), why));
    let mut text = String::new();
    let mut file = open_secret(path).map_err(config_error)?.take(MAX_HEADER_FILE_BYTES + 1);
    let length = file.read_to_string(&mut text).map_err(|error| invalid(error.to_string()))?;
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

#[cfg(test)]
mod tests {
    use super::{Matrix, Response, Statistic, find_exported_name};

    #[test]
    fn null_is_an_empty_list() {
        let series = |data: &str| {
            let response =
                serde_json::from_str::<Response<Matrix>>(&format!(r#"{{"warnings": null, "data": {data}}}"#));
            response.map(|response| response.data.result.len()).ok()
        };
        assert_eq!(series(r#"{"result": null}"#), Some(0));
        assert_eq!(series(r#"{"result": [{"metric": null, "values": null, "histograms": null}]}"#), Some(1));
        assert_eq!(series("{}"), None, "a missing list is unknown");
    }

    #[test]
    fn only_the_same_metric_with_a_fitting_suffix_is_suggested() {
        let names =
            ["run_milliseconds_bucket", "run_milliseconds_count", "pool_open_slots"].map(str::to_owned);
        let find = |metric: &str, statistic| find_exported_name(metric, &[statistic], &names);
        assert_eq!(find("run", Statistic::Increase), Some("run_milliseconds_count"));
        assert_eq!(find("run", Statistic::Mean), Some("run_milliseconds_bucket"));
        assert_eq!(find("pool.open_slots", Statistic::Last), Some("pool_open_slots"));
        for metric in ["run", "pool.open", "pool.running_slots"] {
            assert_eq!(find(metric, Statistic::Last), None, "{metric}");
        }
    }
}
