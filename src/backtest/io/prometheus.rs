//! Reads raw samples from a Prometheus-compatible server for a backtest, page by page.
//!
//! It sends one request at a time, shortens its pages when the server refuses one as too large, and waits when
//! the server is busy. A gauge that a watcher gets from a query is evaluated for the past too.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use std::{error::Error, ops::Range, time::Duration};

use crate::replays::Replays;
use quorate_backtest::recorded::prometheus::{
    MappingError, MetricQuery, NameMapping, RangeSeries, SamplePage, plan_queries, to_classic_name,
};
use quorate_documents::policy::{Policy, Statistic};
use quorate_explain::text::{escape_line, format_count, format_date};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_runtime::{
    config_file::suggestion_suffix,
    http::client::ResponseLimits,
    prometheus::{
        GaugeQuery, PrometheusClient, QueryResults as GaugeResults, RecentSeries, RequestFailure, Response,
    },
};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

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

/// The reason why a server's samples could not be replayed. Texts from the server are escaped and shortened.
#[derive(Debug, thiserror::Error)]
pub enum PrometheusError {
    /// The policies are invalid.
    #[error(transparent)]
    Config(Box<dyn Error + Send + Sync>),
    #[error("cannot use the mapping: {error}{suggestion}")]
    Mapping { error: MappingError, suggestion: String },
    #[error("{1}")]
    Request(RequestFailure, String),
    #[error("{url} has no samples for any policy from {} to {}", format_date(period.start), format_date(period.end))]
    NoSamples { url: String, period: Range<UnixMillis>, suggestions: Vec<String> },
}

/// The queries whose results a watcher posts as gauges.
#[derive(Debug)]
pub struct WatcherQueries {
    pub source: SourceId,
    pub interval: Millis,
    pub queries: Vec<GaugeQuery>,
}

/// Reads one Prometheus-compatible server.
#[derive(Debug)]
pub struct PrometheusReader {
    client: PrometheusClient,
    url: String,
    watcher: Option<WatcherQueries>,
}

#[derive(Deserialize)]
struct Matrix {
    #[serde(deserialize_with = "quorate_types::null_as_empty")]
    result: Vec<RangeSeries>,
}

/// A watcher's query, with the state of its evaluation.
struct Gauge {
    source: SourceId,
    interval: Millis,
    query: GaugeQuery,
    recent: RecentSeries,
}

impl Gauge {
    /// Returns the times at which the watcher would have evaluated it.
    fn times_in(&self, period: &Range<UnixMillis>) -> Vec<UnixMillis> {
        let index = |time: UnixMillis| time.as_millis().div_ceil(self.interval.as_millis());
        (index(period.start)..index(period.end))
            .map(|index| WindowIndex::new(index).start(self.interval))
            .collect()
    }
}

/// The results of one query for one page.
#[derive(Default)]
struct QueryResults {
    samples: Vec<RangeSeries>,
    ends: Vec<RangeSeries>,
}

/// The responses from which the watcher's gauges are computed for one page.
struct GaugePage<'a> {
    responses: Vec<GaugeResponse<'a>>,
    /// The response to [`scrape_count_query`], which shows when the server was running.
    scrapes: Response<GaugeResults>,
}

/// A gauge with the server's response for the times at which it is evaluated in one page.
struct GaugeResponse<'a> {
    gauge: &'a mut Gauge,
    times: Vec<UnixMillis>,
    response: Response<GaugeResults>,
}

impl GaugeResponse<'_> {
    /// Adds the values that a watcher would have posted to `page`. `scrapes` is the response to
    /// [`scrape_count_query`] for the same times.
    fn add_to(self, page: &mut SamplePage<'_>, scrapes: &Response<GaugeResults>, replays: &mut Replays) {
        let Gauge { source, query, recent, .. } = self.gauge;
        let scrape_count = scrape_count_query();
        for at in self.times {
            let has_scrapes = scrape_count.read(scrapes, at, recent).is_ok_and(|count| !count.is_empty());
            if !has_scrapes {
                // The server was not running, so the watcher's request would have failed.
                recent.record_failure(at);
            }
            match query.read(&self.response, at, recent) {
                Ok(values) => page.add_gauge(source, &query.name, at, values, &mut replays.coverage),
                Err(error) => replays.warn(format!(
                    "the query {} has no value at some times: {}",
                    query.name,
                    escape_line(&error.to_string())
                )),
            }
        }
    }
}

/// Returns a query that has a value whenever the server scraped any target.
fn scrape_count_query() -> GaugeQuery {
    GaugeQuery { name: String::new(), expression: "count(up)".to_owned(), missing: None }
}

/// The length of the next page, and its upper limit, in steps.
struct PageLength {
    steps: u64,
    max_steps: u64,
}

impl PageLength {
    /// Halves the length, and never lets it grow beyond that again.
    const fn halve_permanently(&mut self) {
        self.steps /= 2;
        self.max_steps = self.steps;
    }

    /// Doubles or halves the length if the last page's number of `samples` was far from [`SAMPLES_PER_PAGE`].
    fn adapt_to(&mut self, samples: usize) {
        if samples < SAMPLES_PER_PAGE / 2 {
            self.steps = self.max_steps.min(2 * self.steps);
        } else if samples > 2 * SAMPLES_PER_PAGE {
            self.steps = self.steps.div_ceil(2);
        }
    }
}

/// Feeds the steps of a page to the replays. They start with the first sample, so that the time before it is
/// not read as silence.
fn replay_page(page: SamplePage<'_>, step: Millis, replays: &mut Replays) -> Result<(), PrometheusError> {
    for recorded in page.into_steps() {
        let has_started = replays.replayed.is_some();
        if has_started || !recorded.batch.is_empty() {
            replays.feed(&recorded, step).map_err(config_error)?;
        }
    }
    Ok(())
}

/// Returns advice for a query that matched nothing. `names` are the names of all metrics on the server.
fn suggest_mapping(query: &MetricQuery, names: &[String], replays: &Replays) -> String {
    let metric = &query.metric;
    let asked = &query.selectors[0];
    let indicators = replays.file.indicators().filter(|indicator| indicator.selector.name == *metric);
    let statistics: Vec<_> = indicators.map(|indicator| indicator.statistic).collect();
    match find_exported_name(metric, &statistics, names) {
        // The right name was already requested, so the labels or the period must be wrong.
        Some(name) if asked.contains(&format!("\"{name}\"")) => format!(
            "nothing matches {asked}, but the server has {metric} with other labels or at other times; check \
             --since, --until, --map and --map-label",
            metric = escape_line(name)
        ),
        Some(name) => format!("nothing matches {asked}; try --map '{metric}={}'", escape_line(name)),
        None => format!("nothing matches {asked}; name the series with --map '{metric}=SELECTOR'"),
    }
}

/// Adds the name of the failed query to a request error. Returns any other error unchanged.
fn name_failed_query(error: PrometheusError, name: &str) -> PrometheusError {
    let PrometheusError::Request(failure, why) = error else { return error };
    PrometheusError::Request(failure, format!("the query {name}: {why}"))
}

impl PrometheusReader {
    #[must_use]
    pub fn new(client: PrometheusClient, watcher: Option<WatcherQueries>) -> Self {
        Self { url: client.url().to_owned(), client, watcher }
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
        let mut queries =
            plan_queries(&geneses, mapping).map_err(|error| mapping_error(error, &selection))?;
        let mut gauges = self.take_gauges(&selection, &mut queries);
        // A step must lie within one window of each replay.
        let windows = geneses.iter().map(|genesis| genesis.parameters.window.as_millis());
        let step = Millis::new(windows.fold(0, greatest_common_divisor));
        // The period is fetched in pages. `next` and `end` count steps since 1970.
        let mut next = WindowIndex::from_time(replays.requested.start, step).index();
        let end = WindowIndex::from_time(replays.requested.end, step).index();
        let mut length = PageLength { steps: FIRST_PAGE_STEPS, max_steps: MAX_PAGE_STEPS };
        let mut skipped = 0;
        let mut has_samples = false;
        while next < end {
            length.steps = length.steps.min(end - next);
            let steps = length.steps;
            let from = WindowIndex::new(next).start(step);
            let to = WindowIndex::new(next + steps).start(step);
            let mut page =
                SamplePage::new(&selection, from, step, usize::try_from(steps).unwrap_or(usize::MAX));
            match self.fill_page(&mut page, &queries, &mut gauges, from..to, step, replays).await {
                Err(PrometheusError::Request(RequestFailure::TooLarge, _)) if steps > 1 => {
                    length.halve_permanently();
                    continue;
                }
                Err(PrometheusError::Request(failure @ RequestFailure::TooLarge, why)) => {
                    let message = format!("{} rejects the query even for one window: {why}", self.url);
                    return Err(PrometheusError::Request(failure, message));
                }
                other => other?,
            }
            has_samples |= page.has_samples;
            next += steps;
            skipped += page.skipped;
            length.adapt_to(page.fetched);
            replay_page(page, step, replays)?;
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

    /// Returns the watcher's queries that a policy reads, and removes their gauges from the stored metrics to fetch.
    fn take_gauges(&mut self, selection: &SeriesSelection, stored: &mut Vec<MetricQuery>) -> Vec<Gauge> {
        let Some(WatcherQueries { source, interval, mut queries }) = self.watcher.take() else {
            return Vec::new();
        };
        queries.retain(|query| selection.selects_metric(&source, &query.name));
        let is_computed_by_watcher = |metric: &MetricQuery| {
            metric.is_only_for(&source) && queries.iter().any(|query| query.name == metric.metric)
        };
        stored.retain(|metric| !is_computed_by_watcher(metric));
        let to_gauge =
            |query| Gauge { source: source.clone(), interval, query, recent: RecentSeries::default() };
        queries.into_iter().map(to_gauge).collect()
    }

    /// Adds the raw samples of `queries` in `period` to `page`, and the values that a watcher would have
    /// posted for `gauges`.
    async fn fill_page(
        &mut self,
        page: &mut SamplePage<'_>,
        queries: &[MetricQuery],
        gauges: &mut [Gauge],
        period: Range<UnixMillis>,
        step: Millis,
        replays: &mut Replays,
    ) -> Result<(), PrometheusError> {
        // A page is repeated with a shorter period if any request is too large, so all are sent before any is used.
        let results = self.query_all(queries, period.clone(), step, replays).await?;
        let gauge_page = self.query_gauges(gauges, &period, replays).await?;

        for (query, results) in queries.iter().zip(results) {
            page.add(query, &results.samples, &mut replays.coverage);
            page.add_ends(query, &results.ends, replays.file.parameters.grace);
        }
        if let Some(GaugePage { responses, scrapes }) = gauge_page {
            for response in responses {
                response.add_to(page, &scrapes, replays);
            }
        }
        Ok(())
    }

    /// Requests each gauge's values at the times in `period` at which a watcher would have evaluated it.
    /// Returns `None` if there are no such times.
    async fn query_gauges<'a>(
        &mut self,
        gauges: &'a mut [Gauge],
        period: &Range<UnixMillis>,
        replays: &Replays,
    ) -> Result<Option<GaugePage<'a>>, PrometheusError> {
        let mut responses = Vec::new();
        let mut scrapes = None;
        for gauge in gauges {
            let times = gauge.times_in(period);
            let Some((first, last)) = times.first().zip(times.last()) else { continue };
            let parameters = |query: &GaugeQuery| query.parameters(&(*first..=*last), gauge.interval);
            let response = self.get(GaugeQuery::PATH, &parameters(&gauge.query), replays).await;
            let response = response.map_err(|error| name_failed_query(error, &gauge.query.name))?;
            // All gauges have the same times, so one request for the server's scrapes serves them all.
            if scrapes.is_none() {
                scrapes =
                    Some(self.get(GaugeQuery::PATH, &parameters(&scrape_count_query()), replays).await?);
            }
            responses.push(GaugeResponse { gauge, times, response });
        }
        Ok(scrapes.map(|scrapes| GaugePage { responses, scrapes }))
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
        // The times are rounded outwards to whole seconds, which every server accepts.
        let end_seconds = period.end.as_millis().div_ceil(1000);
        let seconds = |millis: u64| format!("{}.{:03}", millis / 1000, millis % 1000);
        // These are for the query of end markers below, which is evaluated at each step boundary.
        let range_parameters = format!(
            "start={}&end={}&step={}&lookback_delta={}",
            seconds(period.start.as_millis()),
            seconds(period.end.as_millis()),
            seconds(step.as_millis()),
            seconds(lookback.times(2).as_millis()),
        );
        let mut all = Vec::new();
        for query in queries {
            // Some queries also need samples from before the period.
            let start_seconds = period.start.minus(query.lead(lookback)).as_millis() / 1000;
            // A range selector excludes its start, so it gets one more second.
            let range_seconds = end_seconds + 1 - start_seconds;
            let mut results = QueryResults::default();
            for selector in &query.selectors {
                let expression = format!("{selector}[{range_seconds}s]");
                results
                    .samples
                    .extend(self.query("query", &expression, &format!("time={end_seconds}"), replays).await?);
            }
            // Rules 4 use the markers that end a series. Raw samples omit them, so they take a second query.
            if needs_ends {
                results.ends = self
                    .query("query_range", &query.ended_series(lookback), &range_parameters, replays)
                    .await?;
            }
            all.push(results);
        }
        Ok(all)
    }

    /// Runs a query on `route`, and adds the server's warnings to the report. `times` has the URL parameters
    /// for the time.
    async fn query(
        &mut self,
        route: &str,
        expression: &str,
        times: &str,
        replays: &mut Replays,
    ) -> Result<Vec<RangeSeries>, PrometheusError> {
        let parameters = format!("query={}&{times}", utf8_percent_encode(expression, NON_ALPHANUMERIC));
        let response: Response<Matrix> = self.get(&format!("/api/v1/{route}"), &parameters, replays).await?;
        for warning in response.warnings() {
            replays.warn(format!("samples may be missing; the server warns: {}", escape_line(&warning)));
        }
        Ok(response.data.result)
    }

    /// Sends a request, and retries it up to `MAX_RETRIES` times while the server is overloaded. It waits as
    /// long as the server asks, or else backs off exponentially, but never longer than `MAX_RETRY_WAIT`.
    async fn get<T: DeserializeOwned>(
        &mut self,
        path: &str,
        query: &str,
        replays: &Replays,
    ) -> Result<Response<T>, PrometheusError> {
        let mut retries = 0;
        loop {
            let error = match self.client.get(path, query, RESPONSE_LIMITS).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let message = escape_line(&error.message).into_owned();
            if error.failure != RequestFailure::Overloaded || retries == MAX_RETRIES {
                return Err(PrometheusError::Request(error.failure, message));
            }
            let wait = error.retry_after.unwrap_or(Duration::from_secs(1 << retries)).min(MAX_RETRY_WAIT);
            (replays.on_progress)(format_args!("{message}; retrying in {} s", wait.as_secs()));
            tokio::time::sleep(wait).await;
            retries += 1;
        }
    }

    /// Returns a next step for each metric of the policy file that has no samples at all, up to
    /// `MAX_SUGGESTIONS` of them.
    async fn suggest_mappings(&mut self, queries: &[MetricQuery], replays: &Replays) -> Vec<String> {
        const MAX_SUGGESTIONS: usize = 10;
        let coverage = replays.coverage.by_selector(&replays.file);
        let is_missing = |query: &&MetricQuery| {
            let of_metric = coverage.iter().filter(|covered| covered.selector.name == query.metric);
            // This is `None` for a metric that only the baseline reads.
            let most_series = of_metric.map(|covered| covered.series).max();
            most_series == Some(0)
        };
        let missing: Vec<_> = queries.iter().filter(is_missing).take(MAX_SUGGESTIONS).collect();
        if missing.is_empty() {
            return Vec::new();
        }
        // The names only improve the hints, so a failure to list them is not an error.
        let response = self.get::<Option<Vec<String>>>("/api/v1/label/__name__/values", "", replays).await;
        let names = response.ok().and_then(|response| response.data).unwrap_or_default();
        missing.into_iter().map(|query| suggest_mapping(query, &names, replays)).collect()
    }
}

/// Finds `metric` among the server's `names`. Exporters replace its dots, and append a unit and a suffix for its
/// type. The `statistics` that policies read determine which types are possible.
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
