//! Turns the results of a `PromQL` query into the values of a gauge.
//!
//! Invariant: a watcher and a backtest send the same request, and interpret its result with the same function.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::IgnoredAny};
use std::{collections::BTreeMap, ops::RangeInclusive};

use super::{RequestError, Response};
use quorate_types::{Millis, UnixMillis};

/// The most series in a query's result. Ten such queries fill a report.
const MAX_SERIES: usize = 1_000;
/// How long a series that has left the result still gets the value for a missing result. A policy then has the time to
/// see that its symptom has ended.
const VANISHED_FOR: Millis = Millis::from_secs(15 * 60);

/// How long after a failed request an empty result is unknown. A restarted server needs two scrapes for a rate.
const RECOVERY_TIME: Millis = Millis::from_secs(150);

pub type Labels = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq)]
pub struct GaugeQuery {
    /// The gauge's name.
    pub name: String,
    pub expression: String,
    /// The value of an empty result and of NaN, or `None` if they are unknown.
    pub missing: Option<f64>,
}

#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("its result may be partial, because the server warns: {0}")]
    Partial(String),
    #[error("it returns over {MAX_SERIES} series; aggregate them, for example with `sum by`")]
    TooManySeries,
    #[error("it returns an infinite value; filter its divisor with `> 0`, or use `clamp_max`")]
    Infinite,
    #[error("it returns a histogram; use `histogram_quantile` or `histogram_count`")]
    Histogram,
    #[error("it returns series that differ only in their names; aggregate them")]
    SameLabels,
}

/// The data in the response to a range query.
#[derive(Debug, Deserialize)]
pub struct QueryResults {
    #[serde(deserialize_with = "quorate_types::null_as_empty")]
    result: Vec<Series>,
}

#[derive(Debug, Deserialize)]
struct Series {
    #[serde(deserialize_with = "quorate_types::null_as_empty")]
    metric: Labels,
    #[serde(default, deserialize_with = "quorate_types::null_as_empty")]
    values: Vec<(f64, String)>,
    #[serde(default, deserialize_with = "quorate_types::null_as_empty")]
    histograms: Vec<IgnoredAny>,
}

/// What a query's earlier results say about an empty one.
#[derive(Debug, Default)]
pub struct RecentSeries {
    last_seen: BTreeMap<Labels, UnixMillis>,
    recovered_at: Option<UnixMillis>,
}

impl GaugeQuery {
    /// The route of [`Self::parameters`]. Unlike an instant query, it returns a scalar in the same form as a vector.
    pub const PATH: &str = "/api/v1/query_range";

    /// Returns the parameters that evaluate the query at every `step` of `times`.
    #[must_use]
    pub fn parameters(&self, times: &RangeInclusive<UnixMillis>, step: Millis) -> String {
        let seconds = |millis: u64| format!("{}.{:03}", millis / 1000, millis % 1000);
        format!(
            "query={}&start={}&end={}&step={}",
            utf8_percent_encode(&self.expression, NON_ALPHANUMERIC),
            seconds(times.start().as_millis()),
            seconds(times.end().as_millis()),
            seconds(step.as_millis()),
        )
    }

    /// Returns the gauge's values at one of the times of a response. Pass the times in order, because
    /// `recent` remembers the series of earlier calls.
    ///
    /// If the query has a `missing` value, that replaces NaN and the series that have recently left the
    /// result. Otherwise, and just after an outage of the server, both are left out. Fails if the server
    /// warns that the response may be partial.
    pub fn read(
        &self,
        response: &Response<QueryResults>,
        at: UnixMillis,
        recent: &mut RecentSeries,
    ) -> Result<BTreeMap<Labels, f64>, QueryError> {
        if let Some(warning) = response.warnings().next() {
            return Err(QueryError::Partial(warning));
        }
        let mut values = values_at(response, at)?;
        if self.missing.is_some() {
            recent.record(values.keys(), at);
        }

        // Just after an outage, the server may lack data, so an absent value is unknown and is not filled in.
        let is_recovering = recent.recovered_at.is_some_and(|recovered_at| at < recovered_at);
        let missing = if is_recovering { None } else { self.missing };
        let Some(missing) = missing else {
            values.retain(|_, value| !value.is_nan());
            return Ok(values);
        };
        Ok(recent.fill_in(&values, missing))
    }
}

impl Series {
    /// Returns the value at a time. Text that is no number counts as NaN.
    fn value_at(&self, at: UnixMillis) -> Option<f64> {
        let seconds = std::time::Duration::from_millis(at.as_millis()).as_secs_f64();
        // The times are seconds in floating point, so they match within half a millisecond.
        let index = self.values.partition_point(|(time, _)| *time < seconds - 0.0005);
        let (time, text) = self.values.get(index)?;
        (*time < seconds + 0.0005).then(|| text.parse().unwrap_or(f64::NAN))
    }
}

impl RecentSeries {
    pub const fn record_failure(&mut self, at: UnixMillis) {
        self.recovered_at = Some(at.plus(RECOVERY_TIME));
    }

    fn record<'a>(&mut self, series: impl Iterator<Item = &'a Labels>, at: UnixMillis) {
        self.last_seen.extend(series.map(|labels| (labels.clone(), at)));
        // Labels that keep changing must not make the gauge grow without limit.
        let kept_for = if self.last_seen.len() > 2 * MAX_SERIES { Millis::ZERO } else { VANISHED_FOR };
        self.last_seen.retain(|_, seen| at.since(*seen) <= kept_for);
    }

    /// Returns a value for each recent series: its own in `values`, or `missing` if that is absent or NaN. If
    /// there are no recent series, returns `missing` for one series without labels.
    fn fill_in(&self, values: &BTreeMap<Labels, f64>, missing: f64) -> BTreeMap<Labels, f64> {
        let mut filled = BTreeMap::new();
        for labels in self.last_seen.keys() {
            let value = match values.get(labels) {
                Some(value) if !value.is_nan() => *value,
                Some(_) | None => missing,
            };
            filled.insert(labels.clone(), value);
        }
        if filled.is_empty() {
            // No series is known, so a single one without labels carries the value.
            filled.insert(Labels::new(), missing);
        }
        filled
    }
}

/// Returns the value at `at` of each series in a response, by its labels. Fails for results that a gauge
/// cannot represent.
fn values_at(response: &Response<QueryResults>, at: UnixMillis) -> Result<BTreeMap<Labels, f64>, QueryError> {
    let mut values = BTreeMap::new();
    for series in &response.data.result {
        if !series.histograms.is_empty() {
            return Err(QueryError::Histogram);
        }
        let Some(value) = series.value_at(at) else { continue };
        if value.is_infinite() {
            return Err(QueryError::Infinite);
        }
        // The gauge has its own name, so only the other labels identify a series.
        let mut labels = series.metric.clone();
        labels.remove("__name__");
        if values.insert(labels, value).is_some() {
            return Err(QueryError::SameLabels);
        }
        if values.len() > MAX_SERIES {
            return Err(QueryError::TooManySeries);
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::{GaugeQuery, MAX_SERIES, RecentSeries, UnixMillis};
    use serde_json::{Value, json};

    /// Returns the values at each of these times, or the error.
    fn read(missing: Option<f64>, body: Value, seconds: &[u64]) -> Vec<String> {
        let query = GaugeQuery { name: "gauge".to_owned(), expression: String::new(), missing };
        let response = serde_json::from_value(body).expect("it is a response");
        let mut recent = RecentSeries::default();
        let describe =
            |second: &u64| match query.read(&response, UnixMillis::new(second * 1_000), &mut recent) {
                Ok(values) => format!("{values:?}").replace('"', ""),
                Err(error) => error.to_string(),
            };
        seconds.iter().map(describe).collect()
    }

    #[test]
    fn an_empty_result_nan_and_a_series_that_has_left_mean_what_the_query_declares() {
        let series = json!({"metric": {"__name__": "x", "queue": "a"}, "values": [[20, "2.5"], [30, "NaN"]]});
        let body = json!({"data": {"result": [series]}});
        let times = [10, 20, 30, 40, 940];
        let a = |value| format!("{{{{queue: a}}: {value}}}");
        let declared = ["{{}: 1.0}".to_owned(), a("2.5"), a("1.0"), a("1.0"), "{{}: 1.0}".to_owned()];
        assert_eq!(read(Some(1.0), body.clone(), &times), declared);
        assert_eq!(read(None, body, &times), ["{}", &a("2.5"), "{}", "{}", "{}"]);
    }

    #[test]
    fn an_empty_result_is_unknown_soon_after_a_failed_request() {
        let query = GaugeQuery { name: "gauge".to_owned(), expression: String::new(), missing: Some(0.0) };
        let response = serde_json::from_value(json!({"data": {"result": []}})).expect("it is a response");
        let mut recent = RecentSeries::default();
        recent.record_failure(UnixMillis::new(10_000));
        let count = |at| query.read(&response, UnixMillis::new(at), &mut recent).expect("it is valid").len();
        assert_eq!([150_000, 160_000].map(count), [0, 1]);
    }

    #[test]
    fn a_series_that_leaves_soon_after_a_failed_request_gets_the_missing_value_later() {
        let query = GaugeQuery { name: "gauge".to_owned(), expression: String::new(), missing: Some(0.0) };
        let series = json!({"metric": {"queue": "a"}, "values": [[20, "500"]]});
        let response =
            serde_json::from_value(json!({"data": {"result": [series]}})).expect("it is a response");
        let mut recent = RecentSeries::default();
        recent.record_failure(UnixMillis::new(10_000));
        let describe = |at| {
            format!("{:?}", query.read(&response, UnixMillis::new(at), &mut recent).expect("it is valid"))
        };
        assert_eq!(
            [20_000, 160_000].map(describe),
            [r#"{{"queue": "a"}: 500.0}"#, r#"{{"queue": "a"}: 0.0}"#]
        );
    }

    #[test]
    fn a_doubtful_result_has_no_values() {
        let series = |name: &str, id: usize, value: &str| json!({"metric": {"__name__": name, "id": id.to_string()}, "values": [[10, value]]});
        let data = |result: Vec<Value>| json!({"data": {"result": result}});
        for (body, expected) in [
            (json!({"data": {"result": []}, "warnings": ["a store is down"]}), "a store is down"),
            (json!({"data": {"result": []}, "isPartial": true}), "partial"),
            (json!({"data": {"result": []}, "warnings": ["PromQL info: not a counter"]}), "{{}: 0.0}"),
            (data((0..=MAX_SERIES).map(|id| series("x", id, "1")).collect()), "over 1000 series"),
            (data(vec![series("x", 1, "+Inf")]), "infinite"),
            (data(vec![series("x", 1, "1"), series("y", 1, "1")]), "only in their names"),
            (data(vec![json!({"metric": {}, "histograms": [[10, {}]]})]), "a histogram"),
        ] {
            let found = read(Some(0.0), body, &[10]).concat();
            assert!(found.contains(expected), "{found}");
        }
    }
}
