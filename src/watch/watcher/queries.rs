//! Evaluates a watcher's queries at the start of every window, and posts their results as gauges.
//!
//! Invariant: a query that fails posts nothing, and no earlier result is posted in its place.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::{join, join_all};
use serde_json::{Value, json};

use super::{
    LOG_TARGET, MetricsTarget,
    outage::{Failures, ServerStatus, unreliable_until},
    shared::SharedState,
};
use crate::{config::PrometheusSettings, incidents::ENGINE_KEY_PREFIX};
use quorate_explain::text::format_count;
use quorate_paging::{Audience, Incident, Message, Urgency};
use quorate_runtime::{
    causes::error_chain,
    clock::wall_clock,
    http::client::ResponseLimits,
    prometheus::{
        GaugeQuery, Labels, PrometheusClient, QueryError, QueryResults, RecentSeries, RequestError, Response,
    },
};
use quorate_types::{Millis, UnixMillis, Utc, WindowIndex};

/// The name by which routes, silences and the status refer to the server.
pub(crate) const SERVER_NAME: &str = "prometheus";
/// A scrape is dated to its start, so a query waits for one part in this many of the interval.
const DELAY_DIVISOR: u64 = 5;
/// A longer wait could end after the replica has closed a window that is shorter than the interval.
const MAX_DELAY: Millis = Millis::from_secs(2);
/// The size of a response with the most series that a query may return, at 4 KiB each.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
/// The limits of the extra requests after a start or a failure. With the default `grace`, a result that has waited for
/// them is still on time.
const CATCH_UP_LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(3), body_bytes: 4 * MAX_RESPONSE_BYTES };
/// How often the server's status is requested, once in each interval, before it counts as having none. With the
/// default interval, the last posted value outlasts these attempts.
const MAX_STATUS_ATTEMPTS: u32 = 6;
/// The period whose series a new watcher restores. A series that has left the result gets `missing` for this long.
const RESTORED_PERIOD: Millis = Millis::from_secs(15 * 60);
/// It limits that period to 90 values for each series.
const MIN_RESTORED_STEP: Millis = Millis::from_secs(10);
/// How long a query must fail before a message is sent.
pub(super) const MIN_WARNING_FAILURE: Millis = Millis::from_secs(60);
const MAX_QUOTED_ERRORS: usize = 5;

/// A query with what it needs to be evaluated again and again.
#[derive(Debug)]
pub(crate) struct RunningQuery {
    pub(crate) query: GaugeQuery,
    client: PrometheusClient,
    interval: Millis,
    recent: RecentSeries,
    /// Whether any request has succeeded.
    has_responded: bool,
    /// The failed requests that `withheld_until` does not yet account for.
    failures: Option<Failures>,
    /// How often in a row the server's status could not be read. It is zero unless another attempt follows.
    failed_status_attempts: u32,
    withheld_until: UnixMillis,
}

impl RunningQuery {
    pub(crate) fn list(settings: &PrometheusSettings, client: &PrometheusClient) -> Vec<Self> {
        let start = |query: &GaugeQuery| Self {
            query: query.clone(),
            client: client.clone(),
            interval: settings.interval,
            recent: RecentSeries::default(),
            has_responded: false,
            failures: None,
            failed_status_attempts: 0,
            withheld_until: UnixMillis::ZERO,
        };
        settings.queries.iter().map(start).collect()
    }

    /// Returns the query's result at `at`, whether or not the server has had an outage.
    pub(crate) async fn evaluate_once(
        &mut self,
        at: UnixMillis,
    ) -> Result<BTreeMap<Labels, f64>, QueryError> {
        let response = self.request(at).await?;
        self.query.read(&response, at, &mut RecentSeries::default())
    }

    /// Returns the gauge's values at `at`. For a while after an outage of the server, it returns none.
    async fn evaluate(&mut self, at: UnixMillis) -> Result<BTreeMap<Labels, f64>, QueryError> {
        let response = self.request(at).await.inspect_err(|_| self.record_failure(at))?;
        if !self.has_responded || self.failures.is_some() || self.failed_status_attempts > 0 {
            self.catch_up(at).await;
        }
        let values = self.query.read(&response, at, &mut self.recent)?;
        Ok(if at <= self.withheld_until { BTreeMap::new() } else { values })
    }

    async fn request(&mut self, at: UnixMillis) -> Result<Response<QueryResults>, RequestError> {
        // The query starts a short delay into its window, and its result is useless once that window has
        // ended.
        let timeout = Duration::from_millis(self.interval.as_millis() - delay(self.interval).as_millis());
        let limits = ResponseLimits { timeout, body_bytes: MAX_RESPONSE_BYTES };
        let parameters = self.query.parameters(&(at..=at), self.interval);
        self.client.get(GaugeQuery::PATH, &parameters, limits).await
    }

    fn record_failure(&mut self, at: UnixMillis) {
        let first = self.failures.map_or(at, |failures| failures.first);
        self.failures = Some(Failures { first, last: at });
        self.recent.record_failure(at);
    }

    /// Asks Prometheus whether it has restarted, and withholds the query's results until they are reliable
    /// again. After the watcher's start, it also restores which series the query has had recently.
    async fn catch_up(&mut self, at: UnixMillis) {
        let client = self.client.clone();
        let restore = async {
            if !self.has_responded {
                self.restore_recent_series(at).await;
                // The previous watcher's last request may have failed.
                self.recent.record_failure(at);
            }
        };
        let (status, ()) = join(ServerStatus::fetch(&client, CATCH_UP_LIMITS), restore).await;
        self.has_responded = true;
        if status.should_retry && self.failed_status_attempts + 1 < MAX_STATUS_ATTEMPTS {
            // The server may have just restarted, so withhold this result and ask again in the next interval.
            self.failed_status_attempts += 1;
            self.withheld_until = self.withheld_until.max(at);
            return;
        }
        self.failed_status_attempts = 0;

        let until = unreliable_until(&self.query.expression, status, self.failures.take());
        self.withheld_until = self.withheld_until.max(until);
        if at <= until {
            tracing::info!(
                target: LOG_TARGET,
                query = self.query.name,
                until = %Utc(until),
                "Prometheus has just started or was unreachable, so the query's results are not posted yet"
            );
        }
    }

    /// Reads the query's recent results, so that a series which left them before the watcher's start still gets the
    /// `missing` value.
    async fn restore_recent_series(&mut self, at: UnixMillis) {
        if self.query.missing.is_none() {
            return;
        }
        let step = self.interval.max(MIN_RESTORED_STEP);
        // Round the start of the period down to a whole step.
        let mut time = WindowIndex::from_time(at.minus(RESTORED_PERIOD), step).start(step);
        let parameters = self.query.parameters(&(time..=at), step);
        match self.client.get(GaugeQuery::PATH, &parameters, CATCH_UP_LIMITS).await {
            Ok(response) => {
                while time < at {
                    // This records the result's series in `self.recent`. The values are too old to post, and
                    // an invalid result only adds no series.
                    self.query.read(&response, time, &mut self.recent).ok();
                    time = time.plus(step);
                }
            }
            Err(error) => tracing::warn!(
                target: LOG_TARGET,
                query = self.query.name,
                %error,
                "cannot read the query's recent results, so a series that has already left them gets no value"
            ),
        }
    }

    /// Evaluates the query and posts its gauge. Returns an error message if either step fails.
    async fn post(&mut self, at: UnixMillis, target: &MetricsTarget) -> Option<String> {
        let values = match self.evaluate(at).await {
            Ok(values) => values,
            Err(error) => return Some(format!("{}: {}", self.query.name, error_chain(&error))),
        };
        let to_sample = |labels: Labels, value: f64| -> Value {
            json!({ "name": self.query.name, "kind": "gauge", "value": value, "at_ms": at, "attributes": labels })
        };
        let samples = Vec::from_iter(values.into_iter().map(|(labels, value)| to_sample(labels, value)));
        let posted = target.post_samples(&samples).await;
        posted.err().map(|error| format!("{}: cannot post it: {}", self.query.name, error_chain(&error)))
    }
}

fn delay(interval: Millis) -> Millis {
    Millis::new(interval.as_millis() / DELAY_DIVISOR).min(MAX_DELAY)
}

/// Returns the start of the newest window whose queries are due.
pub(crate) fn newest_due_time(interval: Millis) -> UnixMillis {
    WindowIndex::from_time(wall_clock().minus(delay(interval)), interval).start(interval)
}

/// Posts every query's gauge once in each interval, for ever, and keeps an incident open while any fails.
pub(super) async fn keep_posting(
    settings: &PrometheusSettings,
    client: &PrometheusClient,
    target: &MetricsTarget,
    shared: &SharedState,
) {
    let interval = settings.interval;
    let mut queries = RunningQuery::list(settings, client);
    let mut failing_since = None;
    loop {
        let at = newest_due_time(interval);
        let errors = join_all(queries.iter_mut().map(|query| query.post(at, target))).await;
        let errors = Vec::from_iter(errors.into_iter().flatten());
        // Log only when failures start or end.
        match (errors.first(), failing_since) {
            (Some(error), None) => {
                tracing::warn!(target: LOG_TARGET, error, "a query fails, so its gauge has no value");
            }
            (None, Some(_)) => tracing::info!(target: LOG_TARGET, "every query works again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        failing_since = if errors.is_empty() { None } else { failing_since.or(Some(at)) };
        shared.set_query_incident(failing_since.map(|since| to_incident(errors, since, client.url())));
        // The next window's queries are due a short delay after it starts. Wake up just after that.
        let next = at.plus(interval).plus(delay(interval)).plus(Millis::new(1));
        // Sleep for at most one interval, in case the clock was set back.
        tokio::time::sleep(Duration::from_millis(next.since(wall_clock()).min(interval).as_millis())).await;
    }
}

/// Returns the incident for failing queries. It only warns, because a replica pages for each policy that
/// needs a missing gauge.
fn to_incident(mut errors: Vec<String>, since: UnixMillis, url: &str) -> Incident {
    let seen = format!("Some or all values are missing for {}.", format_count(errors.len(), "gauge"));
    errors.truncate(MAX_QUOTED_ERRORS);
    Incident {
        key: format!("{ENGINE_KEY_PREFIX}{SERVER_NAME}/queries"),
        urgency: Urgency::Warning,
        audience: Audience::Routed,
        subjects: vec![quorate_paging::Labels::named(SERVER_NAME)],
        message: Message {
            thing: "Prometheus".to_owned(),
            title: "Prometheus queries are failing".to_owned(),
            since,
            seen,
            action: "quorate keeps trying. No policy acts on a missing value.".to_owned(),
            next: "Run `quorate check` on the watcher's file, which tries each query. If the error is about posting, check `metrics_to`.".to_owned(),
            link: Some(url.to_owned()),
            related: Vec::new(),
            errors,
        },
        is_confirmed: true,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::{Router, extract::RawQuery, http::StatusCode, routing::get};
    use serde_json::{Value, json};
    use tokio::net::TcpListener;

    use super::{GaugeQuery, Millis, PrometheusClient, RecentSeries, RunningQuery, UnixMillis};

    /// Returns the gauge of a watcher that starts at the first of these `seconds`. The server started at
    /// `server_start`, and has a lookback of four minutes. Its only series left the result after second 3,500, and
    /// the request for second 3,800 fails.
    async fn evaluate(server_start: &str, seconds: &[u64]) -> Vec<String> {
        evaluate_with_status_errors(server_start, Vec::new(), seconds).await
    }

    /// Works like [`evaluate`], but the first requests for the server's start fail with `errors`.
    async fn evaluate_with_status_errors(
        server_start: &str,
        errors: Vec<StatusCode>,
        seconds: &[u64],
    ) -> Vec<String> {
        let errors = Arc::new(Mutex::new(errors.into_iter()));
        let body = |data: Value| json!({ "data": data }).to_string();
        let info = body(json!({ "startTime": server_start }));
        let runtime_info = move || async move { errors.lock().unwrap().next().map_or(Ok(info), Err) };
        let flags = body(json!({ "query.lookback-delta": "4m" }));
        let query_range = move |RawQuery(parameters): RawQuery| async move {
            let parameters = parameters.unwrap_or_default();
            if parameters.contains("start=3800.000") {
                return Err(StatusCode::SERVICE_UNAVAILABLE);
            }
            let is_past = parameters.contains("start=2700.000&end=3600.000&step=10.000");
            let series = json!({ "metric": { "queue": "a" }, "values": [[3_500, "500"]] });
            Ok(body(json!({ "result": Vec::from_iter(is_past.then_some(series)) })))
        };
        let server = Router::new()
            .route("/api/v1/status/runtimeinfo", get(runtime_info))
            .route("/api/v1/status/flags", get(|| async { flags }))
            .route(GaugeQuery::PATH, get(query_range));
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", socket.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(socket, server).into_future());

        let mut query = RunningQuery {
            query: GaugeQuery {
                name: "depth".to_owned(),
                expression: "depth > 100".to_owned(),
                missing: Some(0.0),
            },
            client: PrometheusClient::new(&url, None, None).expect("the URL is valid"),
            interval: Millis::from_secs(10),
            recent: RecentSeries::default(),
            has_responded: false,
            failures: None,
            failed_status_attempts: 0,
            withheld_until: UnixMillis::ZERO,
        };
        let mut gauges = Vec::new();
        for second in seconds {
            gauges.push(match query.evaluate(UnixMillis::new(second * 1_000)).await {
                Ok(values) => format!("{values:?}").replace('"', ""),
                Err(_) => "error".to_owned(),
            });
        }
        gauges
    }

    #[tokio::test]
    async fn a_new_watcher_delays_missing_and_then_gives_it_to_a_series_that_left_earlier() {
        let gauges = evaluate("1970-01-01T00:00:00Z", &[3_600, 3_740, 3_750]).await;
        assert_eq!(gauges, ["{}", "{}", "{{queue: a}: 0.0}"]);
    }

    #[tokio::test]
    async fn a_status_that_fails_with_a_server_error_is_requested_again_up_to_six_times() {
        let seconds = [3_600, 3_750, 3_760, 3_770, 3_780, 3_790, 3_830, 3_840];
        for (errors, withheld) in [
            (vec![StatusCode::SERVICE_UNAVAILABLE], 7),
            (vec![StatusCode::SERVICE_UNAVAILABLE; 9], 5),
            (vec![StatusCode::NOT_FOUND], 1),
        ] {
            let gauges = evaluate_with_status_errors("1970-01-01T00:59:50Z", errors, &seconds).await;
            assert_eq!(gauges.iter().position(|gauge| gauge != "{}"), Some(withheld));
        }
    }

    #[tokio::test]
    async fn a_failed_request_delays_missing() {
        let gauges = evaluate("1970-01-01T00:00:00Z", &[3_600, 3_800, 3_940, 3_950]).await;
        assert_eq!(gauges, ["{}", "error", "{}", "{{queue: a}: 0.0}"]);
    }

    #[tokio::test]
    async fn a_new_watcher_posts_nothing_for_a_lookback_after_the_start_of_the_server() {
        let gauges = evaluate("1970-01-01T00:59:50.03230507Z", &[3_600, 3_830, 3_840]).await;
        assert_eq!(gauges, ["{}", "{}", "{{queue: a}: 0.0}"]);
    }
}
