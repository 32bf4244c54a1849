//! Evaluates a watcher's queries at the start of every window, and posts their results as gauges.
//!
//! Invariant: a query that fails posts nothing, and no earlier result is posted in its place.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{LOG_TARGET, MetricsTarget, shared::SharedState};
use crate::{config::PrometheusSettings, incidents::ENGINE_KEY_PREFIX};
use quorate_explain::text::format_count;
use quorate_paging::{Audience, Incident, Message, Urgency};
use quorate_runtime::{
    causes::error_chain,
    clock::wall_clock,
    http::client::ResponseLimits,
    prometheus::{GaugeQuery, Labels, PrometheusClient, QueryError, RecentSeries},
};
use quorate_types::{Millis, UnixMillis, WindowIndex, parse_duration};

/// The name by which routes, silences and the status refer to the server.
pub(crate) const SERVER_NAME: &str = "prometheus";
/// A scrape is dated to its start, so a query waits for one part in this many of the interval.
const DELAY_DIVISOR: u64 = 5;
/// A longer wait could end after the replica has closed a window that is shorter than the interval.
const MAX_DELAY: Millis = Millis::from_secs(2);
/// It is half of the default time after which a policy without data pages.
const MAX_WITHHELD: Millis = Millis::from_secs(5 * 60);
/// The size of a response with the most series that a query may return, at 4 KiB each.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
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
    failures_in_a_row: u32,
    withheld_until: UnixMillis,
}

impl RunningQuery {
    pub(crate) fn list(settings: &PrometheusSettings, client: &PrometheusClient) -> Vec<Self> {
        let start = |query: &GaugeQuery| Self {
            query: query.clone(),
            client: client.clone(),
            interval: settings.interval,
            recent: RecentSeries::default(),
            failures_in_a_row: 0,
            withheld_until: UnixMillis::ZERO,
        };
        settings.queries.iter().map(start).collect()
    }

    /// Returns the gauge's values at `at`. For a while after an outage of the server, it returns none.
    pub(crate) async fn evaluate(&mut self, at: UnixMillis) -> Result<BTreeMap<Labels, f64>, QueryError> {
        // The query starts a short delay into its window, and its result is useless once that window has
        // ended.
        let timeout = Duration::from_millis(self.interval.as_millis() - delay(self.interval).as_millis());
        let limits = ResponseLimits { timeout, body_bytes: MAX_RESPONSE_BYTES };
        let parameters = self.query.parameters(&(at..=at), self.interval);
        let response = self.client.get(GaugeQuery::PATH, &parameters, limits).await;
        self.failures_in_a_row = if response.is_ok() { 0 } else { self.failures_in_a_row.saturating_add(1) };
        // Repeated failures mean that the server may have missed scrapes. A rate is too low while its range
        // overlaps that gap, so the values are withheld for that long.
        if self.failures_in_a_row > 1 {
            self.withheld_until = at.plus(longest_range(&self.query.expression).min(MAX_WITHHELD));
        }
        let response = response.inspect_err(|_| self.recent.record_failure(at))?;
        let values = self.query.read(&response, at, &mut self.recent)?;
        Ok(if at <= self.withheld_until { BTreeMap::new() } else { values })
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

/// Returns the longest period in brackets, as in `rate(jobs[5m])`.
fn longest_range(expression: &str) -> Millis {
    let ranges = expression
        .split('[')
        .skip(1)
        .filter_map(|rest| parse_duration(rest.split([']', ':']).next()?.trim()));
    ranges.max().unwrap_or(Millis::ZERO)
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
    let seen = format!("No value is posted for {}.", format_count(errors.len(), "gauge"));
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
    use super::longest_range;

    #[test]
    fn the_longest_range_includes_subqueries_and_no_character_class() {
        let expressions =
            ["sum(up)", "rate(a{id=~'[0-9]'}[1m]) / rate(b[90s])", "max_over_time(rate(a[1m])[1h:1m])"];
        assert_eq!(
            expressions.map(|expression| longest_range(expression).as_millis() / 1_000),
            [0, 90, 3_600]
        );
    }
}
