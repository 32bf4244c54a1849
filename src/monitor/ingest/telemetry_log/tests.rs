//! Tests which logs a new monitor continues from, with real files.

use axum::body::Bytes;
use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{DIRECTORY, Event, LoggedRequest, Replay, TelemetryLog, writer::MAX_LOG_BYTES};
use crate::form::BodyFormat;
use quorate_documents::{
    genesis::Parameters,
    observation::{SeriesSummary, combined::CombinedValue},
    rules::Rules,
};
use quorate_monitor::{Monitor, MonitorParameters};
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

const WINDOW: Millis = Millis::from_secs(10);

fn time(seconds: u64) -> UnixMillis {
    UnixMillis::new(1_700_000_000_000 + 1_000 * seconds)
}

/// Starts a monitor at `now`, for a replica whose newest report ends at `reported_until`.
async fn start(log: &TelemetryLog, now: u64, reported_until: Option<u64>) -> Option<Monitor> {
    let parameters = MonitorParameters::from_cluster_parameters(Rules::Four, &Parameters::for_window(WINDOW));
    let replay = Replay {
        empty_monitor: Monitor::new(parameters, time(now)),
        started_at: time(now),
        reported_until: reported_until.map(time),
        types: Default::default(),
        hints: Default::default(),
    };
    let replayed = log.replay(replay).await;
    log.append(Event::Started, Bytes::new(), time(now), WINDOW, Millis::ZERO);
    Some(replayed?.monitor)
}

/// Logs a counter that rises by one in each of these windows, and reports each window but the last.
async fn run(log: &TelemetryLog, windows: std::ops::RangeInclusive<u64>) -> Vec<PathBuf> {
    for window in windows.clone() {
        let at = time(10 * window + 5);
        let body = format!(
            r#"{{"source": "app", "samples": [{{"name": "done", "kind": "counter", "value": {window}, "at_ms": {}}}]}}"#,
            at.as_millis()
        );
        let request = LoggedRequest::new(BodyFormat::Samples, None, None);
        log.append(Event::Request(request), body.into(), at, WINDOW, Millis::ZERO);
        if window < *windows.end() {
            let until = time(10 * window + 10);
            let closed = Event::Closed { until, lossy_sources: Vec::new(), is_any_lossy: false };
            log.append(closed, Bytes::new(), until, WINDOW, Millis::ZERO);
        }
    }
    log.flush().await
}

/// Returns the events that a new process reports for certain in its first window, if it can use the log.
async fn restart(directory: &Path, now: u64, reported_until: u64) -> Option<Quantity> {
    let log = TelemetryLog::open(directory);
    let monitor = start(&log, now, Some(reported_until)).await;
    log.flush().await;
    let mut monitor = monitor?;
    let closed = monitor.close(monitor.oldest_open_window()).expect("the window is open");
    let increases = closed.summary.series.into_values().filter_map(|summary| {
        let SeriesSummary::Combined(series) = summary else { return None };
        let CombinedValue::Growth(growth) = series.value else { return None };
        Some(growth.increases)
    });
    let dated = increases.flatten().filter(|(age, _)| age.windows().is_some());
    Some(dated.fold(Quantity::ZERO, |sum, (_, increase)| sum.plus(increase)))
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("it exists");
    change(&mut bytes);
    fs::write(path, bytes).expect("it is writable");
}

#[tokio::test]
async fn a_log_is_used_only_if_it_is_unbroken_up_to_the_newest_report() {
    type Damage = fn(&[PathBuf]);
    // There are four files of three windows each. The last has the report that ends at 110 s, and then one request.
    let rows: [(&str, Damage, u64, u64, Option<u64>); 8] = [
        ("intact", |_| {}, 122, 110, Some(1)),
        (
            "killed during a write",
            |files| edit(&files[3], |bytes| bytes.truncate(bytes.len() - 9)),
            122,
            110,
            Some(0),
        ),
        ("an old file is damaged", |files| edit(&files[1], |bytes| bytes[60] ^= 1), 122, 110, Some(1)),
        ("the newest file is damaged", |files| edit(&files[3], |bytes| bytes[60] ^= 1), 122, 110, None),
        ("the newest file is lost", |files| fs::remove_file(&files[3]).expect("it exists"), 122, 110, None),
        ("another release has reported since", |_| {}, 142, 130, None),
        ("it is two hours old", |_| {}, 7_322, 110, None),
        ("the clock was set back", |_| {}, 2, 0, None),
    ];
    for (what, damage, now, reported_until, expected) in rows {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let log = TelemetryLog::open(directory.path());
        start(&log, 0, None).await;
        let files = run(&log, 0..=11).await;
        assert_eq!(files.len(), 4);
        damage(&files);
        assert_eq!(
            restart(directory.path(), now, reported_until).await,
            expected.map(Quantity::from_u64),
            "{what}"
        );
    }
}

#[tokio::test]
async fn a_log_from_the_future_is_not_used_although_its_last_request_came_after_the_clock_was_set_back() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = TelemetryLog::open(directory.path());
    start(&log, 200, None).await;
    run(&log, 20..=22).await;
    run(&log, 3..=3).await;
    assert!(start(&log, 36, None).await.is_none());

    // The records that follow are a new log.
    run(&log, 4..=6).await;
    assert_eq!(restart(directory.path(), 72, 60).await, Some(Quantity::ONE));
}

#[tokio::test]
async fn old_files_are_still_deleted_after_the_clock_was_set_back_by_a_day() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = TelemetryLog::open(directory.path());
    start(&log, 86_400, None).await;
    run(&log, 8_640..=8_650).await;
    let files = run(&log, 0..=100).await;
    assert!((10..=12).contains(&files.len()), "five minutes are ten files: {files:?}");
}

#[tokio::test]
async fn old_files_are_still_deleted_after_the_clock_was_set_back_between_two_processes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = TelemetryLog::open(directory.path());
    start(&log, 0, None).await;
    run(&log, 0..=3).await;
    run(&log, 8_640..=8_650).await;

    let log = TelemetryLog::open(directory.path());
    start(&log, 200, None).await;
    let files = run(&log, 20..=120).await;
    assert!((10..=12).contains(&files.len()), "five minutes are ten files: {files:?}");
}

#[tokio::test]
async fn a_process_that_never_reports_leaves_its_events_to_the_next() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = TelemetryLog::open(directory.path());
    start(&log, 0, None).await;
    run(&log, 0..=2).await;
    let log = TelemetryLog::open(directory.path());
    start(&log, 31, Some(20)).await;
    run(&log, 3..=3).await;
    assert_eq!(restart(directory.path(), 42, 20).await, Some(Quantity::from_u64(2)));
}

#[tokio::test]
async fn a_loss_is_replayed_although_a_sender_from_before_a_downtime_is_still_awaited() {
    for is_any_lossy in [false, true] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let log = TelemetryLog::open(directory.path());
        start(&log, 0, None).await;
        run(&log, 0..=12).await;
        start(&log, 126, Some(120)).await;
        for (until, is_any_lossy) in [(140, true), (150, is_any_lossy)] {
            let closed = Event::Closed { until: time(until), lossy_sources: Vec::new(), is_any_lossy };
            log.append(closed, Bytes::new(), time(until), WINDOW, Millis::ZERO);
        }
        let mut monitor = start(&log, 151, Some(150)).await.expect("the log is unbroken");
        let mut close = |at| monitor.close(WindowIndex::from_time(time(at), WINDOW)).expect("it is open");
        close(155);
        let lacks_everything = close(165).summary.incomplete_series().is_some_and(|list| list.everything);
        assert_eq!(lacks_everything, is_any_lossy);
    }
}

#[tokio::test]
async fn the_log_keeps_five_minutes_and_gives_up_if_one_does_not_fit() {
    // The limit leaves out the newest file and the headers, which matters only at such a small size.
    for (max_bytes, windows, kept_bytes) in
        [(MAX_LOG_BYTES, 100, 6_000..8_000), (3_200, 100, 3_000..3_800), (320, 20, 0..1)]
    {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let log = TelemetryLog::open_with_limit(directory.path(), max_bytes);
        start(&log, 0, None).await;
        let kept = run(&log, 0..=windows).await;
        let bytes: u64 = kept.iter().map(|path| path.metadata().expect("it exists").len()).sum();
        assert!(kept_bytes.contains(&bytes), "{bytes} of {max_bytes} bytes");
        let expected = (bytes > 0).then_some(Quantity::ONE);
        assert_eq!(restart(directory.path(), 10 * windows + 12, 10 * windows).await, expected, "{max_bytes}");
    }
}

#[tokio::test]
async fn a_log_that_cannot_be_written_stops_nothing() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    fs::write(directory.path().join(DIRECTORY), "").expect("it is writable");
    let log = TelemetryLog::open(directory.path());
    assert!(start(&log, 0, None).await.is_none());
    assert!(run(&log, 0..=3).await.is_empty());
}
