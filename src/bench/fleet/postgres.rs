//! Measures how fast a replica's database grows with two reported gauges per target.
//!
//! All nine decimal places of the values are random, so that Postgres cannot compress them. Invariant: sizes
//! are file sizes, including indexes.

use std::fmt;

use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use serde::Serialize;
use sqlx::{Connection as _, PgConnection};

use super::{
    FleetBenchConfig, FleetError,
    cluster::{FleetCluster, WINDOW_LENGTH},
    load::{FleetSize, gauge_requests},
};
use crate::random::BenchRng;
use quorate_documents::rules::Rules;
use quorate_runtime::clock::wall_clock;
use quorate_store::StorageBudget;
use quorate_types::{Millis, WindowIndex};

/// The interval between queries for the newest stored window.
const POLL_INTERVAL: Millis = Millis::new(200);

const QUEUES_PER_POOL: usize = 2;
const MILLIS_PER_DAY: i64 = 86_400_000;

/// The maximum time after the end of a window that the benchmark waits for the window to be stored in
/// Postgres.
const STORE_TIMEOUT: Millis = Millis::from_secs(60);

/// The query for the database size. It excludes `heads`, which has a separate budget and does not grow over
/// time, and `series`, which is complete after the first window.
const SIZE_QUERY: &str = "
    SELECT coalesce((SELECT max(window_index) FROM merged_windows), 0), sum(pg_total_relation_size(relid))::bigint
    FROM pg_stat_user_tables WHERE relname NOT IN ('heads', 'series')";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DatabaseGrowth {
    /// The number of series in each window.
    pub series: usize,
    /// The database growth in bytes per day at this number of series, excluding the `heads` table.
    pub bytes_per_day: i64,
    /// The default of `database_max_gb`, in bytes.
    pub most_bytes: i64,
}

/// Returns a value between about -1,000,000 and 0, which is too low to trigger the policy.
fn random_value_below_threshold(random: &mut BenchRng) -> Value {
    /// The divisor that scales the range of a `u32` to about one million.
    const SCALE: f64 = 4_297.0;
    let high_bits = u32::try_from(random.next() >> 32).expect("32 bits");
    Value::AsDouble(-f64::from(high_bits) / SCALE)
}

/// Posts random gauges for several windows, and extrapolates the growth of one replica's database to a day.
pub(super) async fn measure_growth(setting: &FleetBenchConfig) -> Result<DatabaseGrowth, FleetError> {
    let series = setting.targets * QUEUES_PER_POOL;

    let port_range = 0;
    FleetCluster::measure_on_new_cluster(
        setting,
        "postgres",
        port_range,
        FleetSize::with_pool_count(setting.targets),
        async |fleet| {
            let sizes = record_sizes(setting, fleet).await?;
            let (first_window, bytes_before) = sizes[0];
            let (last_window, bytes_after) = sizes[sizes.len() - 1];
            // A rate needs two different windows, and would be too low if any window lacked series.
            let is_incomplete = |window| !fleet.events.has_series(WindowIndex::new(window), series);
            if first_window == last_window || (first_window..=last_window).any(is_incomplete) {
                return Err(FleetError::Behind { series });
            }
            let elapsed_ms = WINDOW_LENGTH.times(last_window - first_window).as_millis().cast_signed();
            Ok(DatabaseGrowth {
                series,
                bytes_per_day: (bytes_after - bytes_before) * MILLIS_PER_DAY / elapsed_ms,
                most_bytes: StorageBudget::new(Rules::NEWEST, None).most_bytes.unwrap_or(i64::MAX),
            })
        },
    )
    .await
}

/// Posts gauges in each of the next windows, and polls the first replica's database until it has stored them.
/// Returns the newest stored window and the database's size in bytes, for each poll. The list starts once the
/// first window is stored, because that also creates the day's tables.
async fn record_sizes(
    setting: &FleetBenchConfig,
    fleet: &mut FleetCluster,
) -> Result<Vec<(u64, i64)>, FleetError> {
    let mut random = BenchRng::new(1);
    let mut value = || random_value_below_threshold(&mut random);
    let mut database = PgConnection::connect(&fleet.info.databases[0]).await?;
    let first = FleetCluster::next_window().index();
    let last = first + u64::from(setting.windows);
    let deadline = WindowIndex::new(last).end_time(WINDOW_LENGTH).plus(STORE_TIMEOUT);

    let mut sizes = Vec::new();
    let mut next_to_post = first;
    loop {
        let is_post_due =
            next_to_post <= last && wall_clock() >= WindowIndex::new(next_to_post).start(WINDOW_LENGTH);
        if is_post_due {
            // Each series gets two samples in the window.
            let mut sample = || gauge_requests(0..setting.targets, QUEUES_PER_POOL, &mut value);
            fleet.post(&mut sample().concat(sample()), WindowIndex::new(next_to_post)).await?;
            next_to_post += 1;
        }

        let (newest_stored, bytes): (i64, i64) = sqlx::query_as(SIZE_QUERY).fetch_one(&mut database).await?;
        let newest_stored = newest_stored.unsigned_abs();
        if newest_stored >= first {
            sizes.push((newest_stored, bytes));
        }

        fleet.wait(wall_clock().plus(POLL_INTERVAL)).await;
        if wall_clock() > deadline {
            return Err(FleetError::Behind { series: setting.targets * QUEUES_PER_POOL });
        }
        if newest_stored >= last {
            return Ok(sizes);
        }
    }
}

impl fmt::Display for DatabaseGrowth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let per_day = self.bytes_per_day / 1_000_000;
        let most = self.most_bytes / 1_000_000_000;
        write!(
            f,
            "{per_day} MB per day; the oldest day of data is dropped before the database reaches {most} GB"
        )
    }
}
