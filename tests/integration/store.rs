//! Tests the store against a real Postgres: exactly-once writes, reading data back, and refused writes.

mod archive;
mod budget;
mod documents;
mod expiry;
mod large_blocks;
mod pooler;
mod reader;
mod roles;
mod tls;
mod upkeep;

use std::{collections::BTreeMap, num::NonZeroU32, sync::Arc, time::Duration};

use crate::harness::postgres::fresh_database;
use documents::{certified_head, certified_plan, head, receipt, target};
use quorate_documents::{
    certified::Certified,
    finding::{ContradictedClaim, Finding, Interval, Symptom},
    head::Mode,
    observation::{AttributeValue, MissedSamples, MissedSources, SeriesKey, UnconfirmedSources},
    plan::{DesiredState, Plan},
    policy::Statistic,
    reading::IndicatorReading,
    receipt::{Receipt, ReceiptOutcome, Refusal},
    root::{Operator, Operators},
};
use quorate_knowledge::{
    StoreFailureKind,
    log::{
        change::{
            AdviceOutcome, FoldChange, MergedWindow, PlanEffect, PolicyChange, ReceiptOrder, TargetUpdate,
        },
        refusal::{OperatorRefusal, PlanRefusal, ReceiptRefusal, ReportRefusal},
    },
    operator_request::{
        AllTargets, OperatorAction, OperatorRequest, StopMode, TargetSelection, VerifiedOperatorRequest,
        policy_list::PolicyList,
    },
    windows::snapshot::{Finality, PendingAdvice},
};
use quorate_store::{
    AppliedBlock, ApplyError, ApplyOutcome, BlockHeader, ConnectError, LogGap, NewestDocuments,
    RecordHeadError, StoreCheckpoint, StoreIdentity, StoreWriter,
};
use quorate_types::{
    CycleNumber, Digest, Epoch, Height, Millis, Quantity, ReplicaIndex, SecretKey, SourceId, TargetId,
    UnixMillis, View, WindowIndex,
};
use reader::{StoredFinding, StoredWindow, TableReader, expected_stored_values};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

const WINDOW: Millis = Millis::from_secs(10);
/// 2026-11-20 00:00:00 UTC.
const MIDNIGHT: UnixMillis = UnixMillis::new(1_795_132_800_000);

fn identity() -> StoreIdentity {
    StoreIdentity {
        cluster: Digest::of(b"cluster"),
        epoch: Epoch::new(2),
        replica: ReplicaIndex::new(1),
        key: Digest::of(b"key"),
        begins: None,
    }
}

/// The view in which the replica last signed, which is stored with each block.
const SIGNED_VIEW: View = View::new(40);

async fn connect_writer(url: &str, identity: StoreIdentity) -> Result<StoreWriter, ConnectError> {
    StoreWriter::connect(url, identity, WINDOW, "quorate r1 (process 77)").await
}

async fn fresh_store() -> (StoreWriter, TableReader, String) {
    let url = fresh_database().await;
    let writer = connect_writer(&url, identity()).await.expect("the store opens");
    (writer, TableReader(url.clone()), url)
}

/// Returns all rows of a table as text, sorted.
async fn rows_of(url: &str, table: &str) -> Vec<String> {
    let mut connection = PgConnection::connect(url).await.expect("the server answers");
    sqlx::query_scalar(AssertSqlSafe(format!("SELECT t::text FROM {table} t ORDER BY 1")))
        .fetch_all(&mut connection)
        .await
        .expect("the table is there")
}

async fn count_rows(url: &str, table: &str) -> i64 {
    let mut connection = PgConnection::connect(url).await.expect("the server answers");
    sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {table}")))
        .fetch_one(&mut connection)
        .await
        .expect("the table is there")
}

fn block_digest_at(height: u64) -> Digest {
    Digest::of(format!("block {height}").as_bytes())
}

fn block(height: u64, changes: Vec<FoldChange>) -> AppliedBlock {
    let header = BlockHeader {
        height: Height::new(height),
        view: View::new(height + 3),
        digest: block_digest_at(height),
        parent: block_digest_at(height - 1),
        proposer: ReplicaIndex::new(2),
        commands: changes.len() as u64,
    };
    AppliedBlock { header, changes, bundles: Vec::new() }
}

#[tokio::test]
async fn an_evidence_bundle_is_stored_once_under_its_digest() {
    let (mut writer, _, url) = fresh_store().await;
    let bundle = b"what was seen".to_vec();
    for height in 1..=2 {
        let block = AppliedBlock { bundles: vec![bundle.clone().into()], ..block(height, Vec::new()) };
        writer.apply(&block, SIGNED_VIEW).await.expect("the block is valid");
    }
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let row = format!(r#"("\\x{}",1,"\\x{}")"#, Digest::of(&bundle), hex(&bundle));
    assert_eq!(rows_of(&url, "evidence_bundles").await, [row]);
    let newest = writer.newest_documents(9).await.expect("the server answers");
    assert_eq!(newest, NewestDocuments { plans: Vec::new(), bundles: vec![bundle] });
}

fn receipt_logged_change((receipt, envelope): (Receipt, Vec<u8>)) -> FoldChange {
    FoldChange::ReceiptLogged { receipt: Box::new(receipt), envelope, turn: ReceiptOrder::Newest }
}

fn interval(low: i128, median: i128, high: i128) -> Interval {
    Interval {
        low: Quantity::from_nanos(low),
        median: Quantity::from_nanos(median),
        high: Quantity::from_nanos(high),
    }
}

fn series(name: &str) -> SeriesKey {
    let attributes = [
        ("pool", AttributeValue::Text("extract".to_owned())),
        ("nul\0", AttributeValue::Text("a\0b".to_owned())),
        ("deep", AttributeValue::Other(r#"{"x":"\u0000","y":1e999999}"#.to_owned())),
        ("ok", AttributeValue::Bool(true)),
        ("n", AttributeValue::Integer(i64::MIN)),
    ];
    SeriesKey {
        source: SourceId::new("airflow").expect("a valid name"),
        name: name.to_owned(),
        attributes: attributes.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        resource: Default::default(),
    }
}

/// Returns a window with every kind of reading, every statistic, and the smallest and largest values.
fn closed_window(start: UnixMillis, cycle: u64) -> MergedWindow {
    let value = interval(-1, 0, 1_500_000_000);
    let widest = interval(i128::MIN, -1_000_000_001, i128::MAX);
    let named = [SourceId::new("airflow").expect("a valid name")].into();
    let missed = MissedSamples::from_sources(MissedSources {
        named,
        unnamed: Some(Digest::ZERO),
        unheard: UnconfirmedSources::Anybody,
    });
    MergedWindow {
        window: WindowIndex::from_time(start, WINDOW),
        cycle: CycleNumber::new(cycle),
        closed_at: start.plus(Millis::from_secs(15)),
        finality: Finality::Confirmed,
        reporters: vec![
            (ReplicaIndex::new(0), MissedSamples::Nothing),
            (ReplicaIndex::new(1), MissedSamples::Anything),
            (ReplicaIndex::new(3), missed),
        ],
        readings: vec![
            IndicatorReading::Fresh(value),
            IndicatorReading::Held { value, since: start },
            IndicatorReading::NoSamples { since: None, learned_interval_ms: 0 },
            IndicatorReading::NoSamples { since: Some(start), learned_interval_ms: 10_000 },
            IndicatorReading::Unknown,
        ],
        series: BTreeMap::from([
            (series("queued"), BTreeMap::from([(Statistic::Last, value), (Statistic::Mean, widest)])),
            (series(&"long".repeat(10_000)), BTreeMap::from([(Statistic::Increase, value)])),
            (series("nul\0name"), BTreeMap::from([(Statistic::Min, value), (Statistic::Max, widest)])),
        ]),
        by_report: BTreeMap::new(),
        uneven: Vec::new(),
    }
}

#[tokio::test]
async fn a_block_is_stored_once_however_often_it_is_applied() {
    let (mut writer, store, url) = fresh_store().await;
    let first =
        block(1, vec![FoldChange::TimeMoved(MIDNIGHT), FoldChange::WindowClosed(closed_window(MIDNIGHT, 1))]);
    assert_eq!(
        writer.apply(&first, SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
    assert_eq!(
        writer.apply(&first, SIGNED_VIEW).await.expect("the input is recognized"),
        ApplyOutcome::AlreadyApplied
    );
    assert_eq!(
        writer.apply(&block(2, vec![]), SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
    assert_eq!(
        writer.apply(&first, SIGNED_VIEW).await.expect("the input is recognized"),
        ApplyOutcome::AlreadyApplied
    );
    let agreed_ms = i64::try_from(MIDNIGHT.as_millis()).expect("the time fits in an i64");
    assert_eq!(store.newest_applied_block().await, (2, block_digest_at(2).as_bytes().to_vec(), agreed_ms));
    assert_eq!(count_rows(&url, "block_headers").await, 2);
    assert_eq!(count_rows(&url, "merged_windows").await, 1);
    assert_eq!(count_rows(&url, "window_values").await, 5);
}

#[tokio::test]
async fn a_batch_of_blocks_writes_the_same_rows_as_single_blocks() {
    let plan = certified_plan(7);
    let later = MIDNIGHT.plus(WINDOW);
    let of_window = vec![
        FoldChange::TimeMoved(MIDNIGHT),
        FoldChange::WindowClosed(closed_window(MIDNIGHT, 1)),
        FoldChange::PlanLogged(Box::new(plan.clone())),
    ];
    let of_receipt = vec![
        FoldChange::Malformed,
        receipt_logged_change(receipt(plan.digest(), ReceiptOutcome::Applied {}, 1)),
        FoldChange::TimeMoved(later),
        FoldChange::WindowClosed(closed_window(later, 2)),
    ];
    let bundles = vec![b"what was seen".as_slice().into()];
    let of_receipt = AppliedBlock { bundles, ..block(3, of_receipt) };
    let blocks =
        [block(1, of_window), block(2, Vec::new()), of_receipt, block(4, vec![FoldChange::Malformed])];

    let (mut writer, _, alone) = fresh_store().await;
    for block in &blocks {
        writer.apply(block, SIGNED_VIEW).await.expect("the block has the next height");
    }
    let applied = writer.applied_height();
    assert_eq!((applied.height, applied.agreed_time), (Height::new(4), later));
    let (mut writer, _, together) = fresh_store().await;
    writer.apply(&blocks[0], SIGNED_VIEW).await.expect("the block has the next height");
    let blocks: Vec<_> = blocks.iter().collect();
    for outcome in [ApplyOutcome::Applied, ApplyOutcome::AlreadyApplied] {
        assert_eq!(writer.apply_all(&blocks, SIGNED_VIEW).await.expect("they follow each other"), outcome);
        assert_eq!(writer.applied_height(), applied);
    }
    let mut connection = PgConnection::connect(&alone).await.expect("the server answers");
    let tables: Vec<String> = sqlx::query_scalar(
        r"SELECT tablename::text FROM pg_tables WHERE schemaname = 'public' AND tablename !~ '^_'",
    )
    .fetch_all(&mut connection)
    .await
    .expect("the catalogue answers");
    for table in tables {
        assert_eq!(rows_of(&together, &table).await, rows_of(&alone, &table).await, "{table}");
    }
}

#[tokio::test]
async fn a_batch_is_rolled_back_if_one_block_is_refused() {
    let (mut writer, _, url) = fresh_store().await;
    let plan = || vec![FoldChange::PlanLogged(Box::new(certified_plan(7)))];
    let mut orphan = block(2, Vec::new());
    orphan.header.parent = Digest::of(b"another");
    let refused = [
        [block(1, Vec::new()), block(3, Vec::new())],
        [block(1, Vec::new()), orphan],
        [block(1, plan()), block(2, plan())],
    ];
    for blocks in &refused {
        let refused = writer.apply_all(&blocks.iter().collect::<Vec<_>>(), SIGNED_VIEW).await;
        refused.expect_err("the second cannot follow the first");
        assert_eq!(
            (writer.applied_height().height, count_rows(&url, "block_headers").await),
            (Height::ZERO, 0)
        );
    }
}

#[tokio::test]
async fn a_block_that_skips_a_height_is_rejected_as_out_of_order() {
    let (mut writer, _, url) = fresh_store().await;
    for (height, parent) in [(2, 1), (7, 6)] {
        let refused =
            writer.apply(&block(height, vec![]), SIGNED_VIEW).await.expect_err("block 1 is missing");
        let ApplyError::OutOfOrder { expected, got } = refused else { panic!("{refused:?} for {parent}") };
        assert_eq!((expected, got), (Height::new(1), Height::new(height)));
    }
    assert_eq!(count_rows(&url, "block_headers").await, 0);
}

#[tokio::test]
async fn a_store_continues_from_a_checkpoint_and_reports_the_gap() {
    let (mut writer, store, url) = fresh_store().await;
    let (known, newest) = (certified_plan(4), certified_plan(9));
    let changes = vec![FoldChange::PlanLogged(Box::new(known.clone()))];
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("it is stored");
    let base = StoreCheckpoint {
        height: Height::new(8),
        block: block_digest_at(8),
        state: Digest::of(b"state"),
        agreed_time: MIDNIGHT,
        plans: vec![Arc::new(known), Arc::new(newest.clone())],
    };
    for outcome in [ApplyOutcome::Applied, ApplyOutcome::AlreadyApplied] {
        assert_eq!(
            writer.skip_to_checkpoint(&base, SIGNED_VIEW).await.expect("the input is accepted"),
            outcome
        );
    }
    let agreed_ms = i64::try_from(MIDNIGHT.as_millis()).expect("the time fits in an i64");
    assert_eq!(store.newest_applied_block().await, (8, base.block.as_bytes().to_vec(), agreed_ms));
    let plans = store.plans().await;
    assert_eq!(plans.iter().map(|plan| plan.seq).collect::<Vec<_>>(), [4, 9]);
    assert_eq!(plans[1].envelope, newest.envelope().to_json());

    let inside = writer.apply(&block(5, Vec::new()), SIGNED_VIEW).await.expect("the block is valid");
    assert_eq!(inside, ApplyOutcome::AlreadyApplied, "what is missing is not filled in");
    let other = BlockHeader { parent: block_digest_at(70), ..block(9, Vec::new()).header };
    let other = AppliedBlock { header: other, ..block(9, Vec::new()) };
    let refused = writer.apply(&other, SIGNED_VIEW).await;
    assert!(matches!(refused, Err(ApplyError::Diverged { .. })), "{refused:?}");
    writer.apply(&block(9, Vec::new()), SIGNED_VIEW).await.expect("the store continues above the checkpoint");

    writer.close().await;
    let again = connect_writer(&url, identity()).await.expect("no other writer holds the database");
    assert_eq!(again.newest_log_gap(), Some(LogGap { first: Height::new(2), last: Height::new(8) }));
}

#[tokio::test]
async fn a_different_block_at_an_applied_height_or_on_another_parent_is_a_divergence() {
    let (mut writer, _, url) = fresh_store().await;
    writer.apply(&block(1, vec![]), SIGNED_VIEW).await.expect("the block has the next height");
    writer.apply(&block(2, vec![]), SIGNED_VIEW).await.expect("the block has the next height");
    for height in [1, 2] {
        let mut other = block(height, vec![]);
        other.header.digest = Digest::of(b"another");
        let refused = writer.apply(&other, SIGNED_VIEW).await.expect_err("the stored digest differs");
        let ApplyError::Diverged { stored, got, .. } = refused else { panic!("{refused:?}") };
        assert_eq!((stored, got), (block_digest_at(height), Digest::of(b"another")));
    }
    let mut orphan = block(3, vec![]);
    orphan.header.parent = Digest::of(b"another");
    let refused = writer.apply(&orphan, SIGNED_VIEW).await.expect_err("the parent is not the newest block");
    assert!(matches!(refused, ApplyError::Diverged { .. }), "{refused:?}");
    assert!(!refused.failure_kind().is_transient());
    assert_eq!(count_rows(&url, "block_headers").await, 2);
}

#[tokio::test]
async fn a_block_that_fails_halfway_leaves_no_rows() {
    let (mut writer, _, url) = fresh_store().await;
    let window = FoldChange::WindowClosed(closed_window(MIDNIGHT, 1));
    let plan = || FoldChange::PlanLogged(Box::new(certified_plan(7)));
    let refused = writer.apply(&block(1, vec![window.clone(), plan(), plan()]), SIGNED_VIEW).await;
    let refused = refused.expect_err("one plan is logged twice");
    assert!(refused.to_string().contains("plans"), "{refused}");
    assert!(!refused.failure_kind().is_transient());
    for table in
        ["block_headers", "merged_windows", "window_values", "readings", "series", "plans", "certificates"]
    {
        assert_eq!(count_rows(&url, table).await, 0, "{table}");
    }
    assert_eq!(list_partitions(&url).await, Vec::<String>::new());
    assert_eq!(
        writer
            .apply(&block(1, vec![window, plan()]), SIGNED_VIEW)
            .await
            .expect("the block has the next height"),
        ApplyOutcome::Applied
    );
}

#[tokio::test]
async fn a_connection_lost_in_the_middle_leaves_nothing_and_the_block_can_be_stored_again() {
    let (mut writer, _, url) = fresh_store().await;
    let mut other = PgConnection::connect(&url).await.expect("the server answers");
    let mut blocking = other.begin().await.expect("the server answers");
    sqlx::query("LOCK TABLE series IN ACCESS EXCLUSIVE MODE")
        .execute(&mut *blocking)
        .await
        .expect("nothing else is using it");
    let first = block(1, vec![FoldChange::WindowClosed(closed_window(MIDNIGHT, 1))]);
    let attempt = tokio::spawn({
        let first = first.clone();
        async move { writer.apply(&first, SIGNED_VIEW).await }
    });
    terminate_waiting_backend(&url).await;
    let refused = attempt.await.expect("the task ends").expect_err("its connection was cut");
    assert!(refused.failure_kind().is_transient(), "{refused:?}");
    blocking.rollback().await.expect("the server answers");
    for table in ["block_headers", "merged_windows", "series"] {
        assert_eq!(count_rows(&url, table).await, 0, "{table}");
    }
    assert_eq!(list_partitions(&url).await, Vec::<String>::new());
    let mut writer = connect_writer(&url, identity()).await.expect("the server answers");
    assert_eq!(
        writer.apply(&first, SIGNED_VIEW).await.expect("the block has the next height"),
        ApplyOutcome::Applied
    );
}

/// Waits until a session of this database waits for a lock, then cuts its connection.
async fn terminate_waiting_backend(url: &str) {
    let mut connection = PgConnection::connect(url).await.expect("the server answers");
    for _ in 0..1_000 {
        let cut: Option<bool> = sqlx::query_scalar(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
             WHERE datname = current_database() AND wait_event_type = 'Lock'",
        )
        .fetch_optional(&mut connection)
        .await
        .expect("the server answers");
        if cut == Some(true) {
            return;
        }
        // Poll, because Postgres sends no notification when a session starts to wait.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no session came to wait for the lock");
}

async fn list_partitions(url: &str) -> Vec<String> {
    let mut connection = PgConnection::connect(url).await.expect("the server answers");
    sqlx::query_scalar("SELECT inhrelid::regclass::text FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid WHERE c.relkind = 'r' ORDER BY 1")
        .fetch_all(&mut connection)
        .await
        .expect("the catalogue answers")
}

#[tokio::test]
async fn windows_are_read_back_exactly_from_their_daily_partitions() {
    let (mut writer, store, url) = fresh_store().await;
    let evening = closed_window(MIDNIGHT.minus(WINDOW), 1);
    let morning = closed_window(MIDNIGHT, 2);
    let changes = vec![
        FoldChange::WindowClosed(evening.clone()),
        FoldChange::WindowClosed(morning.clone()),
        FoldChange::Gap { first: WindowIndex::new(5), last: WindowIndex::new(9), cycle: CycleNumber::new(3) },
    ];
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("the block has the next height");
    assert_eq!(
        list_partitions(&url).await,
        [
            "findings_20261119",
            "findings_20261120",
            "merged_windows_20261119",
            "merged_windows_20261120",
            "readings_20261119",
            "readings_20261120",
            "window_values_20261119",
            "window_values_20261120",
        ]
    );
    assert_eq!(count_rows(&url, "ONLY merged_windows_20261119").await, 1);
    assert_eq!(count_rows(&url, "series").await, 3);
    assert_eq!(count_rows(&url, "window_gaps").await, 1);
    assert_eq!(count_rows(&url, "dashboard_values").await, 10);
    for window in [&evening, &morning] {
        assert_eq!(store.values(window.window.start(WINDOW)).await, expected_stored_values(window));
    }
    assert_eq!(store.windows().await, [&evening, &morning].map(StoredWindow::from));
}

#[tokio::test]
async fn plans_come_back_byte_for_byte_and_their_state_follows_the_receipts() {
    let (mut writer, store, url) = fresh_store().await;
    let (first, second) = (certified_plan(7), certified_plan(9));
    let logged_plan = |plan: &Certified<Plan>| FoldChange::PlanLogged(Box::new(plan.clone()));
    let changes = vec![FoldChange::TimeMoved(MIDNIGHT), logged_plan(&first), logged_plan(&second)];
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("the block has the next height");
    let plans = store.plans().await;
    assert_eq!(plans[0].body, first.envelope().unverified_body());
    assert_eq!(plans[0].envelope, first.envelope().to_json());
    assert_eq!((plans[0].state.as_str(), plans[0].logged_at), ("logged", MIDNIGHT));
    assert_eq!(count_rows(&url, "certificate_signatures").await, 6);
    let newest = writer.newest_documents(9).await.expect("the server answers");
    assert!(newest.plans.contains(&first.envelope().to_json()) && newest.plans.len() == 2);

    let applied = receipt(first.digest(), ReceiptOutcome::Applied {}, 1);
    let refused = receipt(second.digest(), ReceiptOutcome::Refused { why: Refusal::Precondition }, 2);
    let settled = FoldChange::EffectSettled {
        target: target(),
        seq: CycleNumber::new(7),
        plan: first.digest(),
        effect: PlanEffect::Better,
    };
    let changes =
        vec![receipt_logged_change(applied.clone()), receipt_logged_change(refused.clone()), settled];
    writer.apply(&block(2, changes), SIGNED_VIEW).await.expect("the block has the next height");
    let plans = store.plans().await;
    let states: Vec<_> = plans.iter().map(|plan| (plan.seq, &*plan.state, plan.effect.as_deref())).collect();
    assert_eq!(states, [(7, "applied", Some("better")), (9, "refused", None)]);
    let (receipt, envelope) = refused;
    let stored = ("refused".to_owned(), receipt.before, receipt.after, envelope);
    assert_eq!(store.receipts(second.digest()).await, [stored]);
}

#[tokio::test]
async fn a_refused_or_partial_receipt_does_not_override_a_plan_that_another_agent_applied() {
    let (applied, noop, reverted) =
        (ReceiptOutcome::Applied {}, ReceiptOutcome::Noop {}, ReceiptOutcome::Reverted {});
    let partial = || ReceiptOutcome::Partial {};
    let refused = || ReceiptOutcome::Refused { why: Refusal::Precondition };
    let rows = [
        (vec![applied.clone(), refused()], "applied"),
        (vec![noop.clone(), refused()], "noop"),
        (vec![applied.clone(), reverted.clone(), refused()], "reverted"),
        (vec![refused(), applied.clone()], "applied"),
        (vec![refused(), refused()], "refused"),
        (vec![applied.clone(), partial()], "applied"),
        (vec![refused(), partial()], "partial"),
        (vec![partial(), refused()], "partial"),
        (vec![partial(), applied.clone()], "applied"),
        (vec![applied, reverted, noop], "noop"),
    ];
    for (outcomes, expected) in rows {
        let (mut writer, store, _) = fresh_store().await;
        let plan = certified_plan(7);
        let logged_plan = FoldChange::PlanLogged(Box::new(plan.clone()));
        writer.apply(&block(1, vec![logged_plan]), SIGNED_VIEW).await.expect("the block has the next height");
        for (height, outcome) in (2..).zip(&outcomes) {
            let change = receipt_logged_change(receipt(plan.digest(), outcome.clone(), height));
            writer
                .apply(&block(height, vec![change]), SIGNED_VIEW)
                .await
                .expect("the block has the next height");
        }
        assert_eq!(store.plan_state().await, expected, "{outcomes:?}");
        assert_eq!(store.receipts(plan.digest()).await.len(), outcomes.len(), "each is kept");
    }
}

/// Returns the change that the fold emits when an operator stops all targets.
fn logged_request(counter: u64) -> FoldChange {
    operator_request_change(
        OperatorAction::Stop { targets: TargetSelection::All(AllTargets::All), mode: StopMode::Hold },
        counter,
    )
}

/// Returns the change that the fold emits for an operator's request.
fn operator_request_change(request: OperatorAction, counter: u64) -> FoldChange {
    let key = SecretKey::from_seed(&[31; 32]);
    let (cluster, epoch) = (identity().cluster, identity().epoch);
    let operator = Operator { name: "ana".to_owned(), key: key.public(), owner: "owner-0".to_owned() };
    let operators = Operators::new([operator], &[], 1);
    let expires_at = UnixMillis::new(4_000_000_000_000);
    let envelope =
        OperatorRequest { v: 1, cluster, epoch, counter, expires_at, request }.sign(&key).to_json();
    let request = VerifiedOperatorRequest::verify(&envelope, &operators, cluster, epoch);
    let request = Box::new(request.expect("it is signed"));
    FoldChange::OperatorRequestLogged { request, heads: Vec::new() }
}

#[tokio::test]
async fn untrusted_input_never_makes_a_block_unstorable() {
    let (mut writer, store, url) = fresh_store().await;
    let plan = certified_plan(7);
    let (mut wild, envelope) = receipt(plan.digest(), ReceiptOutcome::Noop {}, u64::MAX);
    wild.at = UnixMillis::new(u64::MAX);
    wild.refused_documents = u64::MAX;
    let detail = "\0".repeat(100_000);
    let changes = vec![
        FoldChange::PlanLogged(Box::new(plan.clone())),
        receipt_logged_change((wild, envelope.clone())),
        FoldChange::PlanRefused { plan: None, why: PlanRefusal::NotCertified(detail.clone()) },
        FoldChange::PlanRefused { plan: Some(Digest::of(b"late")), why: PlanRefusal::Late },
        FoldChange::ReceiptRefused {
            target: Some(target()),
            why: ReceiptRefusal::NotVerified(detail.clone()),
        },
        FoldChange::ReceiptRefused { target: None, why: ReceiptRefusal::UnboundKey(Digest::ZERO) },
        FoldChange::OperatorRequestRefused { request: None, why: OperatorRefusal::NotVerified(detail) },
        logged_request(u64::MAX),
        FoldChange::ReportRefused { replica: ReplicaIndex::new(u16::MAX), why: ReportRefusal::BadBody },
        FoldChange::Malformed,
    ];
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("the block has the next height");
    assert_eq!(count_rows(&url, "refusals").await, 7);
    writer
        .apply(&block(2, vec![FoldChange::Malformed; 4_000]), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    assert_eq!(count_rows(&url, "refusals").await, 8, "identical refusals share one row");
    assert_eq!(count_rows(&url, "operator_requests").await, 1);
    let receipts = store.receipts(plan.digest()).await;
    assert_eq!(receipts.first().map(|(.., stored)| stored), Some(&envelope));
}

#[tokio::test]
async fn a_policy_change_is_stored_with_its_operators_and_their_requests() {
    let (mut writer, _, url) = fresh_store().await;
    let list = PolicyList::try_from("AAAAAA==".to_owned()).expect("an empty list");
    let request = OperatorAction::ChangePolicies {
        in_force: Digest::ZERO,
        policies: list,
        targets: None,
        sources: None,
        times: None,
    };
    let signed_by = [("ana", b"first"), ("bea", b"other")];
    let change = PolicyChange {
        before: Vec::new(),
        after: Vec::new(),
        ran: Vec::new(),
        digests: (Digest::ZERO, quorate_documents::genesis::policies_digest(&[])),
        targets: Vec::new(),
        signed_by: signed_by.map(|(name, request)| (name.to_owned(), Digest::of(request))).into(),
    };
    let changes = vec![operator_request_change(request, 1), FoldChange::PoliciesChanged(Box::new(change))];
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("the block has the next height");
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    let (kind, operators, requests): (String, Vec<String>, Vec<Vec<u8>>) = sqlx::query_as(
        "SELECT r.kind, c.operators, c.requests FROM policy_changes c JOIN operator_requests r USING (height)
         WHERE c.in_force = sha256(c.policies)",
    )
    .fetch_one(&mut connection)
    .await
    .expect("it is there");
    assert_eq!((kind.as_str(), operators), ("change_policies", vec!["ana".to_owned(), "bea".to_owned()]));
    assert_eq!(requests[1], Digest::of(b"other").as_bytes());
}

#[tokio::test]
async fn findings_come_back_newest_first() {
    let (mut writer, store, _) = fresh_store().await;
    let loud = Finding {
        policy: Some("backlog".to_owned()),
        symptom: Symptom::Threshold,
        window: WindowIndex::from_time(MIDNIGHT, WINDOW),
        since: MIDNIGHT,
        observed: Some(interval(-1_500_000_000, 0, i128::MAX)),
        against: Some(Quantity::from_nanos(i128::MIN)),
        claim: None,
    };
    let claim = ContradictedClaim {
        target: target(),
        seq: CycleNumber::new(7),
        receipt: Digest::of(b"r"),
        series: "pool.slots".to_owned(),
    };
    let contradicted = Finding {
        policy: None,
        claim: Some(Box::new(claim)),
        symptom: Symptom::Contradicted,
        ..loud.clone()
    };
    let silent =
        Finding { policy: None, symptom: Symptom::Gap, observed: None, against: None, ..loud.clone() };
    let found = |cycle, finding: &Finding| FoldChange::Found {
        cycle: CycleNumber::new(cycle),
        finding: finding.clone(),
    };
    writer
        .apply(&block(1, vec![found(1, &loud), found(1, &silent)]), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    writer
        .apply(&block(2, vec![found(2, &contradicted)]), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    let stored = [(2, &contradicted), (1, &silent), (1, &loud)];
    assert_eq!(
        store.findings().await,
        stored.map(|(cycle, finding)| StoredFinding::from_finding(cycle, finding))
    );
    let detected = [
        Symptom::Novelty,
        Symptom::Holt,
        Symptom::Range,
        Symptom::LevelShift,
        Symptom::BurnRate,
        Symptom::Limit,
        Symptom::Stall,
        Symptom::Withheld,
        Symptom::Outlier,
    ]
    .map(|symptom| Finding { symptom, ..loud.clone() });
    writer
        .apply(&block(3, detected.iter().map(|finding| found(3, finding)).collect()), SIGNED_VIEW)
        .await
        .expect("the table accepts every symptom name");
    let newest = store.findings().await;
    assert!(
        newest
            .iter()
            .take(detected.len())
            .rev()
            .eq(&detected.map(|finding| StoredFinding::from_finding(3, &finding)))
    );
}

#[tokio::test]
async fn scored_shadow_mode_plans_are_counted_by_policy_and_target() {
    let (mut writer, _, url) = fresh_store().await;
    let state = |slots| DesiredState::Slots { slots };
    let scored = |seq, regret| {
        let advice = PendingAdvice {
            seq: CycleNumber::new(seq),
            digest: Digest::of(b"advice"),
            by: MIDNIGHT,
            from: state(3),
            to: state(6),
            newest_plan: Digest::ZERO,
            seen: Vec::new(),
        };
        FoldChange::AdviceScored {
            policy: "backlog".to_owned(),
            target: target(),
            advice: Box::new(advice),
            regret,
        }
    };
    let regrets =
        [AdviceOutcome::Regretted, AdviceOutcome::Needless, AdviceOutcome::Regretted, AdviceOutcome::Unknown];
    let changes = (1..).zip(regrets).map(|(seq, regret)| scored(seq, regret)).collect();
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("the block has the next height");
    assert_eq!(rows_of(&url, "policy_regrets").await, [format!("(backlog,{},2,1,1)", target())]);
}

#[tokio::test]
async fn a_head_and_its_certificate_can_be_stored_in_either_order() {
    let (mut writer, store, url) = fresh_store().await;
    let derived = |number| FoldChange::HeadDerived(Box::new(head(number, Mode::Act)));
    let certified = |number| certified_head(number, Mode::Act);
    assert_eq!(store.head().await, None);
    writer.apply(&block(1, vec![derived(1)]), SIGNED_VIEW).await.expect("the block has the next height");
    assert_eq!(store.head().await, None);
    for number in [1, 1, 2] {
        writer.record_certified_head(&certified(number)).await.expect("the state agrees");
    }
    writer
        .apply(&block(2, vec![derived(2), derived(3)]), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    let newest = (2, head(2, Mode::Act).to_bytes(), certified(2).envelope().to_json());
    assert_eq!(store.head().await, Some(newest));
    assert_eq!(count_rows(&url, "heads").await, 3);
}

#[tokio::test]
async fn a_head_that_differs_from_the_certified_one_is_a_divergence_in_either_order() {
    let (mut writer, _, url) = fresh_store().await;
    writer
        .apply(&block(1, vec![FoldChange::HeadDerived(Box::new(head(1, Mode::Act)))]), SIGNED_VIEW)
        .await
        .expect("the block has the next height");
    let refused = writer.record_certified_head(&certified_head(1, Mode::Hold)).await;
    assert!(matches!(refused, Err(RecordHeadError::Diverged { .. })), "{refused:?}");
    writer.record_certified_head(&certified_head(2, Mode::Hold)).await.expect("nothing is derived yet");
    let refused = writer
        .apply(&block(2, vec![FoldChange::HeadDerived(Box::new(head(2, Mode::Act)))]), SIGNED_VIEW)
        .await;
    assert!(matches!(refused, Err(ApplyError::Diverged { .. })), "{refused:?}");
    assert_eq!(count_rows(&url, "block_headers").await, 1);
}

#[tokio::test]
async fn the_error_names_a_corrupt_row() {
    let (writer, _, url) = fresh_store().await;
    writer.close().await;
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    sqlx::raw_sql("UPDATE applied_height SET agreed_time = '1969-01-01'")
        .execute(&mut connection)
        .await
        .expect("the timestamp is valid");
    let refused = connect_writer(&url, identity()).await.expect_err("agreed time is after 1970").to_string();
    assert_eq!(refused, "table applied_height, row singleton, column agreed_time: the value is negative");
}

#[tokio::test]
async fn the_first_observed_state_of_a_target_is_there_for_dashboards() {
    let (mut writer, _, url) = fresh_store().await;
    let fact = Box::new(TargetUpdate::Observed(DesiredState::Slots { slots: 7 }));
    let change = FoldChange::Target { target: TargetId::new("pool").expect("the name is valid"), fact };
    writer.apply(&block(1, vec![change]), SIGNED_VIEW).await.expect("the block has the next height");
    assert_eq!(
        rows_of(&url, "(SELECT target, state_after ->> 'slots' FROM target_states)").await,
        ["(pool,7)"]
    );
}
