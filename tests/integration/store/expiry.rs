//! Rows outside the audit trail expire with the windows.

use super::*;
use quorate_knowledge::conduct::ConductFact;

const DAY: Millis = Millis::from_secs(86_400);

/// Stores one block for each of the last five days. Each block has a window, a series unique to that day, and
/// a row for each of the other tables.
async fn store_five_days() -> (StoreWriter, String) {
    let (mut writer, _, url) = fresh_store().await;
    for height in 1..=5 {
        let start = MIDNIGHT.minus(DAY.times(5 - height));
        let mut window = closed_window(start, 2 * height);
        let values = BTreeMap::from([(Statistic::Last, interval(1, 1, 1))]);
        window.series =
            ["always".to_owned(), format!("day {height}")].map(|name| (series(&name), values.clone())).into();
        let (first, cycle) = (WindowIndex::new(height), CycleNumber::new(2 * height - 1));
        let advice = PendingAdvice {
            seq: cycle,
            digest: Digest::ZERO,
            by: start,
            from: DesiredState::Running {},
            to: DesiredState::Paused {},
            newest_plan: Digest::ZERO,
            seen: Vec::new(),
        };
        let plan = certified_plan(height);
        let changes = vec![
            FoldChange::TimeMoved(start),
            FoldChange::Gap { first, last: first, cycle },
            FoldChange::WindowClosed(window),
            FoldChange::Conduct(ConductFact::Standing { replica: ReplicaIndex::new(0), standing: 50 }.into()),
            FoldChange::AdviceScored {
                policy: "backlog".to_owned(),
                target: target(),
                advice: advice.into(),
                regret: AdviceOutcome::Unknown,
            },
            FoldChange::PlanLogged(plan.clone().into()),
            receipt_logged_change(receipt(plan.digest(), ReceiptOutcome::Applied {}, height)),
        ];
        writer.apply(&block(height, changes), SIGNED_VIEW).await.expect("the block has the next height");
    }
    (writer, url)
}

async fn sweep_with_retention(writer: &mut StoreWriter, days: u32) {
    let days = NonZeroU32::new(days).expect("it is not zero");
    while writer.sweep(days, MIDNIGHT).await.expect("nothing blocks it").has_more {}
}

#[tokio::test]
async fn everything_but_the_audit_trail_expires_with_the_windows() {
    let (mut writer, url) = store_five_days().await;
    for (days, left) in [(14, 5), (2, 3)] {
        sweep_with_retention(&mut writer, days).await;
        for table in ["merged_windows", "conduct_facts", "advice", "window_gaps", "block_headers"] {
            assert_eq!(count_rows(&url, table).await, left, "{table} within {days} days");
        }
        assert_eq!(
            (count_rows(&url, "series").await, count_rows(&url, "all_values").await),
            (left + 1, 2 * left)
        );
        for table in ["plans", "certificates", "receipts"] {
            assert_eq!(count_rows(&url, table).await, 5, "{table}");
        }
    }
}

#[tokio::test]
async fn no_series_expires_while_a_window_stored_by_an_older_version_remains() {
    let (mut writer, url) = store_five_days().await;
    let as_an_earlier_program = "UPDATE merged_windows SET marks_series = DEFAULT WHERE height = 3;
                                 UPDATE series SET last_used = NULL WHERE name = 'day 3'";
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    sqlx::raw_sql(as_an_earlier_program).execute(&mut connection).await.expect("the rows exist");
    sweep_with_retention(&mut writer, 2).await;
    assert_eq!((count_rows(&url, "series").await, count_rows(&url, "all_values").await), (6, 6));
    sweep_with_retention(&mut writer, 1).await;
    assert_eq!((count_rows(&url, "series").await, count_rows(&url, "all_values").await), (3, 4));
}
