//! Decides for how long a query's results are unreliable after an outage of Prometheus.
//!
//! A rate is too low while its range overlaps the gap. A restarted server also writes no staleness marker for a series
//! that ended during the gap, so a sum includes both that series and its successor for one lookback.
//!
//! Invariant: a watcher that has just started does not assume that the server was running before.

use std::collections::BTreeMap;

use futures_util::future::join;
use serde::Deserialize;

use quorate_engines::reader::Time;
use quorate_runtime::{
    http::client::ResponseLimits,
    prometheus::{PrometheusClient, RequestError, RequestFailure},
};
use quorate_types::{Millis, UnixMillis, parse_duration};

/// The longest wait for a range or a lookback to pass. It is half of the default time after which a policy without
/// data pages.
const MAX_WAIT: Millis = Millis::from_secs(5 * 60);
/// The default of Prometheus's flag `--query.lookback-delta`.
const DEFAULT_LOOKBACK: Millis = Millis::from_secs(5 * 60);

/// The server's own status. Other servers with the same query API may report none of it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerStatus {
    started_at: Option<UnixMillis>,
    /// How long the server returns the last sample of a series that has no staleness marker.
    lookback: Option<Millis>,
    /// Whether a part is unknown because of a failure that may pass, such as a timeout.
    pub(super) should_retry: bool,
}

#[derive(Deserialize)]
struct RuntimeInfo {
    #[serde(rename = "startTime")]
    start_time: Time,
}

impl ServerStatus {
    /// Requests the status. A part that cannot be read stays unknown.
    pub(super) async fn fetch(client: &PrometheusClient, limits: ResponseLimits) -> Self {
        let mut info_client = client.clone();
        let mut flags_client = client.clone();
        let (info, flags) = join(
            info_client.get::<RuntimeInfo>("/api/v1/status/runtimeinfo", "", limits),
            flags_client.get::<BTreeMap<String, String>>("/api/v1/status/flags", "", limits),
        )
        .await;
        let should_retry = info.as_ref().is_err_and(is_transient) || flags.as_ref().is_err_and(is_transient);
        let lookback = flags.ok().and_then(|flags| parse_duration(flags.data.get("query.lookback-delta")?));
        Self {
            started_at: info.ok().map(|info| info.data.start_time.0),
            // Zero selects the default.
            lookback: lookback.filter(|lookback| *lookback > Millis::ZERO),
            should_retry,
        }
    }
}

const fn is_transient(error: &RequestError) -> bool {
    match error.failure {
        // The client reports a timeout as `TooLarge`.
        RequestFailure::Unreachable | RequestFailure::Overloaded | RequestFailure::TooLarge => true,
        RequestFailure::NotPrometheus | RequestFailure::Unauthorized | RequestFailure::InvalidQuery => false,
    }
}

/// The times of the first and the last of a query's consecutive failed requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failures {
    pub(super) first: UnixMillis,
    pub(super) last: UnixMillis,
}

/// Returns the last time at which the results of `expression` may be wrong because of an outage. `failures` are the
/// requests that failed just before the server reported its `status`.
///
/// For example, Prometheus stops at 10:00 and starts again at 10:02. A query with `[5m]` then covers the gap
/// until 10:07, which is the result. So may a recording rule, whose range is not in the query.
pub(super) fn unreliable_until(
    expression: &str,
    status: ServerStatus,
    failures: Option<Failures>,
) -> UnixMillis {
    // `range` is the longest `[5m]` in the query, and `lookback` is how long Prometheus keeps returning the
    // last sample of a series.
    let range = longest_range(expression).min(MAX_WAIT);
    let lookback = status.lookback.unwrap_or(DEFAULT_LOOKBACK).min(MAX_WAIT);
    // Repeated failures mean that the server may have missed scrapes, even if it has not restarted. A rate is
    // then too low until its range has moved past them.
    let repeated = failures.filter(|failures| failures.first < failures.last);
    let after_failures = repeated.map_or(UnixMillis::ZERO, |failures| failures.last.plus(range));

    // A server that does not report its start is assumed to have restarted after repeated failures.
    let Some(started_at) = status.started_at.or(repeated.map(|failures| failures.last)) else {
        return after_failures;
    };
    // A restart also leaves a gap, and the query's text does not show how far back a recording rule or an
    // `offset` reads. One lookback covers the usual five minutes. It also covers a series that ended during
    // the gap, which the server returns beside its successor for that long.
    let after_restart = started_at.plus(range.max(lookback));
    after_failures.max(after_restart)
}

/// Returns the longest period in brackets, as in `rate(jobs[5m])`.
fn longest_range(expression: &str) -> Millis {
    let ranges = expression
        .split('[')
        .skip(1)
        .filter_map(|rest| parse_duration(rest.split([']', ':']).next()?.trim()));
    ranges.max().unwrap_or(Millis::ZERO)
}

#[cfg(test)]
mod tests {
    use super::{Failures, Millis, ServerStatus, UnixMillis, longest_range, unreliable_until};

    #[test]
    fn the_longest_range_includes_subqueries_and_no_character_class() {
        let expressions =
            ["sum(up)", "rate(a{id=~'[0-9]'}[1m]) / rate(b[90s])", "max_over_time(rate(a[1m])[1h:1m])"];
        assert_eq!(
            expressions.map(|expression| longest_range(expression).as_millis() / 1_000),
            [0, 90, 3_600]
        );
    }

    #[test]
    fn a_long_lookback_withholds_results_for_only_five_minutes() {
        let lookback = Some(Millis::from_secs(3_600));
        let status = ServerStatus { started_at: Some(UnixMillis::ZERO), lookback, should_retry: false };
        assert_eq!(unreliable_until("sum(x)", status, None), UnixMillis::new(300_000));
    }

    #[test]
    fn results_are_unreliable_for_the_range_and_after_a_restart_for_the_lookback() {
        let time = |seconds: u64| UnixMillis::new(seconds * 1_000);
        for (case, expression, started_at, failures, expected) in [
            ("a short restart", "sum(x)", Some(1_100), Some((1_000, 1_090)), 1_400),
            ("a restart within one failure", "sum(x)", Some(1_005), Some((1_000, 1_000)), 1_305),
            ("a long restart", "rate(x[2m])", Some(1_600), Some((1_000, 1_590)), 1_900),
            ("a recording rule", "job:x:rate5m", Some(1_250), Some((1_000, 1_240)), 1_550),
            ("a restart before the watcher's start", "sum(x)", Some(1_100), None, 1_400),
            ("failures without a restart", "rate(x[2m])", Some(0), Some((1_000, 1_090)), 1_210),
            ("failures of a server without a status", "sum(x)", None, Some((1_000, 1_090)), 1_390),
            ("one failure of such a server", "rate(x[2m])", None, Some((1_000, 1_000)), 0),
        ] {
            let status = ServerStatus { started_at: started_at.map(time), ..ServerStatus::default() };
            let failures = failures.map(|(first, last)| Failures { first: time(first), last: time(last) });
            assert_eq!(unreliable_until(expression, status, failures), time(expected), "{case}");
        }
    }
}
