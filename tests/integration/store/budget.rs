//! Tests packing large windows into arrays, and what is deleted when a database exceeds its size budget.

use super::*;
use quorate_documents::rules::Rules;
use quorate_store::StorageBudget;

pub(super) const PACKING_BUDGET: StorageBudget = StorageBudget { may_pack: true, most_bytes: None };
const DAY: Millis = Millis::from_secs(86_400);

/// Returns the standard test window with so many extra series and readings that the store packs them into
/// arrays. The set of series varies with `cycle`.
pub(super) fn large_window(start: UnixMillis, cycle: u64) -> MergedWindow {
    let mut window = closed_window(start, cycle);
    window.readings = window.readings.iter().cycle().take(1_100).copied().collect();
    for number in (0..1_500_u64).filter(|number| !(number + cycle).is_multiple_of(7)) {
        // The values, in billionths, range from negative numbers to numbers that do not fit in 64 bits.
        let value = (i128::from(number) - 700).pow(7);
        let statistics = [
            (Statistic::Last, interval(value, value, value)),
            (
                [Statistic::Max, Statistic::P99][usize::from(number.is_multiple_of(3))],
                interval(value - 1, value, value + value.abs() % 2),
            ),
        ];
        window.series.insert(series(&format!("many {number}")), statistics.into());
    }
    window
}

#[tokio::test]
async fn large_windows_come_back_exactly_and_are_packed_only_under_rules_2() {
    let windows = [large_window(MIDNIGHT.minus(WINDOW), 1), large_window(MIDNIGHT, 2)];
    for rules in [Rules::One, Rules::Two] {
        let (mut writer, store, url) = fresh_store().await;
        writer.set_budget(StorageBudget::new(rules, None));
        writer
            .apply(&block(1, windows.clone().map(FoldChange::WindowClosed).into()), SIGNED_VIEW)
            .await
            .expect("the block has the next height");
        for window in &windows {
            assert_eq!(store.values(window.window.start(WINDOW)).await, expected_stored_values(window));
        }
        assert_eq!(store.windows().await, windows.each_ref().map(StoredWindow::from));
        let statistics = async |table| {
            count_rows(&url, &format!("(SELECT DISTINCT start_at, statistic FROM {table}) AS s")).await
        };
        assert_eq!(statistics("window_values").await, statistics("all_values").await, "dashboards list them");
        let rows = match rules {
            Rules::One => (count_rows(&url, "dashboard_values").await, 2_200),
            Rules::Two | Rules::Three | Rules::Four => (statistics("all_values").await, 0),
        };
        assert_eq!(
            (count_rows(&url, "window_values").await, count_rows(&url, "readings").await),
            rows,
            "{rules}"
        );
    }
}

async fn sweep_to_budget(writer: &mut StoreWriter, most_bytes: Option<i64>) {
    writer.set_budget(StorageBudget { most_bytes, ..PACKING_BUDGET });
    let keep = NonZeroU32::new(14).expect("not zero");
    while writer.sweep(keep, MIDNIGHT).await.expect("no other session holds a lock").has_more {}
}

#[tokio::test]
async fn a_database_over_its_size_budget_drops_its_oldest_days_but_keeps_today_and_all_plans() {
    let (mut writer, store, url) = fresh_store().await;
    writer.set_budget(PACKING_BUDGET);
    let mut changes =
        vec![FoldChange::TimeMoved(MIDNIGHT), FoldChange::PlanLogged(Box::new(certified_plan(7)))];
    changes
        .extend((1..=4).map(|cycle| {
            FoldChange::WindowClosed(large_window(MIDNIGHT.minus(DAY.times(4 - cycle)), cycle))
        }));
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("the block has the next height");
    sweep_to_budget(&mut writer, None).await;
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    let size = "SELECT sum(pg_total_relation_size(relid))::bigint FROM pg_stat_user_tables";
    let bytes: i64 = sqlx::query_scalar(size).fetch_one(&mut connection).await.expect("it is a number");
    for (most, left) in [(2 * bytes, &[1, 2, 3, 4][..]), ((bytes - 1) / 9 * 10, &[2, 3, 4]), (1, &[4])] {
        sweep_to_budget(&mut writer, Some(most)).await;
        assert_eq!(store.windows().await.iter().map(|window| window.cycle).collect::<Vec<_>>(), left);
        assert_eq!(
            list_partitions(&url).await.iter().filter(|name| name.starts_with("packed")).count(),
            2 * left.len()
        );
    }
    assert_eq!(count_rows(&url, "plans").await, 1);
}

#[tokio::test]
async fn heads_are_kept_as_long_as_windows_unless_they_exceed_their_budget() {
    let (mut writer, _, url) = fresh_store().await;
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    let hourly = "INSERT INTO heads (epoch, shard, number, digest, agreed_time, body, height)
                  SELECT 1, 0, 1000 - age, sha256(''), from_unix_ms($1) - age * interval '1 hour', repeat('x', 1000)::bytea, 1
                  FROM generate_series(0, 999) AS age";
    let now = i64::try_from(MIDNIGHT.as_millis()).expect("it fits");
    sqlx::query(hourly).bind(now).execute(&mut connection).await.expect("the heads are inserted");
    for (most, left) in [(None, 14 * 24 + 1), (Some(10_000_000), 101), (Some(1), 1)] {
        sweep_to_budget(&mut writer, most).await;
        assert_eq!(
            (count_rows(&url, "heads").await, count_rows(&url, "heads WHERE number = 1000").await),
            (left, 1)
        );
    }
}

#[tokio::test]
async fn readings_follow_their_policy_when_its_position_changes() {
    use quorate_explain::{BlockRecord, PolicyThresholds};
    let policy = |name: String| PolicyThresholds {
        policy: name,
        target: None,
        indicator: String::new(),
        condition: String::new(),
        bounds: Some((Quantity::from_i64(20), Quantity::from_i64(5))),
    };
    for rules in [Rules::One, Rules::Two] {
        let (mut writer, _, url) = fresh_store().await;
        writer.set_budget(StorageBudget::new(rules, None));
        for (height, position) in [(1, 469), (2, 470), (3, 470)] {
            let start = MIDNIGHT.plus(WINDOW.times(height));
            let mut window = large_window(start, height);
            let value = |index| IndicatorReading::Fresh(Interval::point(Quantity::from_i64(index)));
            window.readings = (0..1_100).map(value).collect();
            window.readings[470] =
                IndicatorReading::Fresh(Interval::point(Quantity::from_u64(height)).without_upper_bound());
            let names =
                (0..1_100).map(|it| if it == position { "moves".to_owned() } else { format!("p{it}") });
            let record = BlockRecord {
                thresholds: Some((start, names.map(policy).collect())),
                ..BlockRecord::default()
            };
            let block = block(height, vec![FoldChange::WindowClosed(window)]);
            writer
                .apply_with_records(&[&block], &[&record], SIGNED_VIEW)
                .await
                .expect("the block has the next height");
        }
        let archive = url.clone();
        let reader = quorate_store::ArchiveReader::new(move || archive.clone());
        let period = MIDNIGHT..MIDNIGHT.plus(WINDOW.times(9));
        let page = reader.fetch_readings("moves", period, WINDOW).await.expect("the server answers");
        let page: quorate_api::charts::ReadingsPage = serde_json::from_slice(&page).expect("it is a page");
        let points = Vec::from_iter(page.points.iter().map(|it| (it.median, it.high)));
        assert_eq!(points, [(469.0, Some(469.0)), (2.0, None), (3.0, None)], "{rules:?}");
        assert_eq!(Vec::from_iter(page.thresholds.iter().map(|it| it.starts_at)), [Some(20.0); 2]);
    }
}
