//! Reads the tables back with queries that are independent of the production code.

use std::collections::BTreeMap;

use quorate_documents::{
    finding::{Finding, Interval},
    observation::{MissedSamples, SeriesKey},
    plan::DesiredState,
    reading::IndicatorReading,
};
use quorate_knowledge::log::change::MergedWindow;
use quorate_types::{Digest, Quantity, UnixMillis};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Row as _, postgres::PgRow};

/// A reader for a replica's database that opens a new connection for each query.
pub(super) struct TableReader(pub(super) String);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoredPlan {
    pub(super) seq: i64,
    pub(super) state: String,
    pub(super) effect: Option<String>,
    pub(super) body: Vec<u8>,
    pub(super) envelope: Vec<u8>,
    pub(super) logged_at: UnixMillis,
}

/// The low, median and high values in billionths, by series key and statistic.
pub(super) type StoredValues = BTreeMap<(Vec<u8>, String), [i128; 3]>;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoredReading {
    kind: String,
    value: Option<[i128; 3]>,
    since: Option<i64>,
    learned_interval_ms: Option<i64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoredWindow {
    pub(super) cycle: i64,
    index: i64,
    closed_at: i64,
    finality: String,
    reporters: Vec<i32>,
    partial_reporters: Vec<i32>,
    missed_sources: Option<String>,
    readings: Vec<StoredReading>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoredFinding {
    pub(super) cycle: i64,
    policy: Option<String>,
    symptom: String,
    window: i64,
    since: i64,
    observed: Option<[i128; 3]>,
    against: Option<i128>,
    claim: Option<serde_json::Value>,
}

impl TableReader {
    async fn query_rows(&self, query: String) -> Vec<PgRow> {
        let mut connection = PgConnection::connect(&self.0).await.expect("the server answers");
        sqlx::query(AssertSqlSafe(query)).fetch_all(&mut connection).await.expect("the tables are there")
    }

    /// Returns the height, digest and agreed time of the newest applied block.
    pub(super) async fn newest_applied_block(&self) -> (i64, Vec<u8>, i64) {
        let rows = self
            .query_rows("SELECT height, digest, to_unix_ms(agreed_time) FROM applied_height".into())
            .await;
        (rows[0].get(0), rows[0].get(1), rows[0].get(2))
    }

    /// Returns all logged plans, oldest first.
    pub(super) async fn plans(&self) -> Vec<StoredPlan> {
        let query = "SELECT seq, state, effect, body, envelope, to_unix_ms(logged_at) AS logged_at
                     FROM plans JOIN certificates ON plan = digest ORDER BY seq";
        let plan = |row: &PgRow| StoredPlan {
            seq: row.get("seq"),
            state: row.get("state"),
            effect: row.get("effect"),
            body: row.get("body"),
            envelope: row.get("envelope"),
            logged_at: UnixMillis::new(row.get::<i64, _>("logged_at").unsigned_abs()),
        };
        self.query_rows(query.into()).await.iter().map(plan).collect()
    }

    /// Returns the state of the only stored plan.
    pub(super) async fn plan_state(&self) -> String {
        let plans = self.plans().await;
        let [plan] = plans.as_slice() else { panic!("{plans:?}") };
        plan.state.clone()
    }

    /// Returns the outcome, the states before and after, and the envelope of each of a plan's receipts,
    /// oldest first.
    pub(super) async fn receipts(&self, plan: Digest) -> Vec<(String, DesiredState, DesiredState, Vec<u8>)> {
        let query = format!(
            "SELECT outcome, state_before::text, state_after::text, envelope
             FROM receipts WHERE plan = '\\x{plan}' ORDER BY height, ordinal"
        );
        let state = |row: &PgRow, column| serde_json::from_str(row.get(column)).expect("a state in JSON");
        let receipt = |row: &PgRow| (row.get(0), state(row, 1), state(row, 2), row.get(3));
        self.query_rows(query).await.iter().map(receipt).collect()
    }

    /// Returns all closed windows, oldest first.
    pub(super) async fn windows(&self) -> Vec<StoredWindow> {
        let query =
            "SELECT to_unix_ms(start_at) AS start, cycle, window_index, to_unix_ms(closed_at) AS closed_at,
                            finality, reporters, partial_reporters, missed_sources::text
                     FROM merged_windows ORDER BY start_at";
        let mut windows = Vec::new();
        for row in self.query_rows(query.into()).await {
            windows.push(StoredWindow {
                cycle: row.get("cycle"),
                index: row.get("window_index"),
                closed_at: row.get("closed_at"),
                finality: row.get("finality"),
                reporters: row.get("reporters"),
                partial_reporters: row.get("partial_reporters"),
                missed_sources: row.get("missed_sources"),
                readings: self.readings(row.get("start")).await,
            });
        }
        windows
    }

    async fn readings(&self, start: i64) -> Vec<StoredReading> {
        let query = format!(
            "SELECT kind, low::text, median::text, high::text, to_unix_ms(since) AS since, learned_interval_ms
             FROM all_readings WHERE start_at = from_unix_ms({start}) ORDER BY policy"
        );
        let reading = |row: &PgRow| StoredReading {
            kind: row.get("kind"),
            value: interval_from_columns(row, ["low", "median", "high"]),
            since: row.get("since"),
            learned_interval_ms: row.get("learned_interval_ms"),
        };
        self.query_rows(query).await.iter().map(reading).collect()
    }

    /// Returns every statistic of every series in the window that starts at `start`.
    pub(super) async fn values(&self, start: UnixMillis) -> StoredValues {
        let query = format!(
            "SELECT key, statistic, low::text, median::text, high::text
             FROM all_values JOIN series ON id = series WHERE start_at = from_unix_ms({})",
            start.as_millis()
        );
        let value = |row: &PgRow| {
            let ends =
                interval_from_columns(row, ["low", "median", "high"]).expect("the columns are not null");
            ((row.get("key"), row.get("statistic")), ends)
        };
        self.query_rows(query).await.iter().map(value).collect()
    }

    /// Returns all findings, newest first.
    pub(super) async fn findings(&self) -> Vec<StoredFinding> {
        let query =
            "SELECT cycle, policy, symptom, window_index, to_unix_ms(since) AS since, observed_low::text,
                            observed_median::text, observed_high::text, against::text, claim::text
                     FROM findings ORDER BY height DESC, ordinal DESC";
        let finding = |row: &PgRow| StoredFinding {
            cycle: row.get("cycle"),
            policy: row.get("policy"),
            symptom: row.get("symptom"),
            window: row.get("window_index"),
            since: row.get("since"),
            observed: interval_from_columns(row, ["observed_low", "observed_median", "observed_high"]),
            against: row.get::<Option<&str>, _>("against").map(parse_billionths),
            claim: row.get::<Option<&str>, _>("claim").map(|json| serde_json::from_str(json).expect("JSON")),
        };
        self.query_rows(query.into()).await.iter().map(finding).collect()
    }

    /// Returns the number, body and envelope of the newest certified head.
    pub(super) async fn head(&self) -> Option<(i64, Vec<u8>, Vec<u8>)> {
        let query = "SELECT number, body, envelope FROM heads WHERE envelope IS NOT NULL ORDER BY number DESC LIMIT 1";
        self.query_rows(query.into()).await.first().map(|row| (row.get(0), row.get(1), row.get(2)))
    }
}

/// Parses a `numeric(39, 9)` as billionths. Postgres prints nine decimal places, so removing the point is
/// enough.
fn parse_billionths(decimal: &str) -> i128 {
    decimal.replacen('.', "", 1).parse().expect("a number of billionths")
}

fn interval_from_columns(row: &PgRow, columns: [&str; 3]) -> Option<[i128; 3]> {
    let [low, median, high] = columns.map(|column| row.get::<Option<&str>, _>(column).map(parse_billionths));
    Some([low?, median?, high?])
}

fn interval_nanos(interval: &Interval) -> [i128; 3] {
    [interval.low, interval.median, interval.high].map(Quantity::as_nanos)
}

fn unix_millis_as_i64(time: UnixMillis) -> i64 {
    i64::try_from(time.as_millis()).expect("the time fits in an i64")
}

fn to_i64(number: u64) -> i64 {
    i64::try_from(number).expect("a small number")
}

impl From<&IndicatorReading> for StoredReading {
    fn from(reading: &IndicatorReading) -> Self {
        let (kind, value, since, learned) = match reading {
            IndicatorReading::Fresh(value) => ("fresh", Some(value), None, None),
            IndicatorReading::Held { value, since } => ("held", Some(value), Some(*since), None),
            IndicatorReading::NoSamples { since, learned_interval_ms } => {
                ("no_samples", None, *since, Some(*learned_interval_ms))
            }
            IndicatorReading::Unknown => ("unknown", None, None, None),
        };
        Self {
            kind: kind.to_owned(),
            value: value.map(interval_nanos),
            since: since.map(unix_millis_as_i64),
            learned_interval_ms: learned.map(to_i64),
        }
    }
}

impl From<&MergedWindow> for StoredWindow {
    fn from(closed: &MergedWindow) -> Self {
        let reporters = |wanted| {
            let of_kind = closed
                .reporters
                .iter()
                .filter(move |(_, missed)| (*missed == MissedSamples::Anything) == wanted);
            of_kind.map(|(replica, _)| i32::from(replica.as_u16())).collect()
        };
        Self {
            cycle: to_i64(closed.cycle.number()),
            index: to_i64(closed.window.index()),
            closed_at: unix_millis_as_i64(closed.closed_at),
            finality: closed.finality.as_str().to_owned(),
            reporters: reporters(false),
            partial_reporters: reporters(true),
            missed_sources: missed_sources(closed),
            readings: closed.readings.iter().map(StoredReading::from).collect(),
        }
    }
}

/// Returns a JSON object that maps each replica to the names of the sources whose samples it missed.
fn missed_sources(closed: &MergedWindow) -> Option<String> {
    let missed = closed.reporters.iter().filter_map(|(replica, missed)| match missed {
        MissedSamples::Of(sources) => {
            Some(format!("\"{replica}\": [\"{}\"]", sources.names().join("\", \"")))
        }
        MissedSamples::Nothing | MissedSamples::Anything => None,
    });
    let missed: Vec<String> = missed.collect();
    (!missed.is_empty()).then(|| format!("{{{}}}", missed.join(", ")))
}

impl StoredFinding {
    pub(super) fn from_finding(cycle: u64, finding: &Finding) -> Self {
        Self {
            cycle: to_i64(cycle),
            policy: finding.policy.clone(),
            symptom: finding.symptom.as_str().to_owned(),
            window: to_i64(finding.window.index()),
            since: unix_millis_as_i64(finding.since),
            observed: finding.observed.as_ref().map(interval_nanos),
            against: finding.against.map(Quantity::as_nanos),
            claim: finding.claim.as_ref().map(|claim| serde_json::to_value(claim).expect("valid JSON")),
        }
    }
}

/// Returns the values that the store should hold for the window's series.
pub(super) fn expected_stored_values(closed: &MergedWindow) -> StoredValues {
    let of_series = |(key, statistics): (&SeriesKey, &BTreeMap<_, Interval>)| {
        let key = borsh::to_vec(key).expect("writing to memory does not fail");
        let value = |(statistic, interval): (&quorate_documents::policy::Statistic, &Interval)| {
            ((key.clone(), statistic.as_str().to_owned()), interval_nanos(interval))
        };
        statistics.iter().map(value).collect::<Vec<_>>()
    };
    closed.series.iter().flat_map(of_series).collect()
}
