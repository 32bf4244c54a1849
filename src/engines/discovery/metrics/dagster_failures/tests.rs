//! Tests the counts on histories that are too long for the scorecard, which checks the queries against a real Dagster.

use axum::{Json, Router};
use serde_json::{Value, json};

use super::{EngineClient, MetricsPoller, UnixMillis};
use crate::discovery::{EngineKind, metrics::sparse::tests::selector};
use quorate_runtime::http::client::HttpClient;

const UNNAMED: &str = "__ASSET_JOB";

/// Returns a run of these assets. It materializes them all, except those whose names start with `!`.
fn run(job: &str, assets: &[&str], status: &str) -> Value {
    let key = |asset: &&str| json!({ "path": [asset.trim_start_matches('!')] });
    let selection = Some(Vec::from_iter(assets.iter().map(key))).filter(|keys| !keys.is_empty());
    let written =
        assets.iter().filter(|asset| !asset.starts_with('!')).map(|asset| json!({ "assetKey": key(asset) }));
    json!({
        "jobName": job, "status": status, "assetSelection": selection, "assetMaterializations": Vec::from_iter(written), "tags": [],
    })
}

fn tagged(mut run: Value, key: &str, value: &str) -> Value {
    run["tags"].as_array_mut().expect("it is a list").push(json!({ "key": key, "value": value }));
    run
}

fn respond(runs: &[Value], variables: &Value) -> Value {
    if let Some(run) = runs.iter().find(|run| run["id"] == variables["run"]) {
        return json!({ "runOrError": run });
    }
    let limit = serde_json::from_value(variables["limit"].clone()).expect("there is a limit");
    let contains = |list: &Value, item: &Value| list.as_array().expect("it is a list").contains(item);
    let allows = |wanted: &Value, found: &Value| wanted.is_null() || wanted == found;
    let filter = &variables["filter"];
    if filter.is_null() {
        let is_partitioned = variables["asset"]["path"][0] != "unpartitioned";
        let partition = |run: &Value| json!(run["tags"][0]["value"].as_str().filter(|_| is_partitioned));
        let own = runs.iter().filter(|run| {
            contains(&run["assetMaterializations"], &json!({ "assetKey": variables["asset"] }))
                && allows(&variables["partitions"][0], &partition(run))
        });
        let events = Vec::from_iter(
            own.take(limit).map(|run| json!({ "partition": partition(run), "runOrError": run })),
        );
        return json!({ "assetOrError": { "assetMaterializations": events } });
    }
    let start = runs.iter().position(|run| run["id"] == variables["cursor"]).map_or(0, |index| index + 1);
    let matching = runs[start..].iter().filter(|run| {
        contains(&filter["statuses"], &run["status"])
            && allows(&filter["pipelineName"], &run["jobName"])
            && (filter["tags"].is_null() || contains(&run["tags"], &filter["tags"][0]))
            && run["creationTime"].as_f64() > filter["createdAfter"].as_f64()
    });
    json!({ "runsOrError": { "results": Vec::from_iter(matching.take(limit)) } })
}

/// Returns the counts for these runs, which are in the order of their creation.
async fn counts(history: &[Vec<Value>]) -> Value {
    poll(&mut MetricsPoller::new(UnixMillis::ZERO), history).await
}

async fn poll(poller: &mut MetricsPoller, history: &[Vec<Value>]) -> Value {
    let mut runs = history.concat();
    for (number, run) in (1..).zip(&mut runs) {
        run["id"] = json!(format!("run-{number}"));
        run["creationTime"] = json!(number);
    }
    runs.reverse();
    let router = Router::new().fallback(async move |Json(body): Json<Value>| {
        Json(json!({ "data": respond(&runs, &body["variables"]) }))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, router).into_future());
    let api = EngineClient::open(
        EngineKind::Dagster,
        crate::Endpoint::new(HttpClient::new(), &url),
        crate::Login::Anonymous,
    );
    json!(poller.dagster_failures(&api, UnixMillis::ZERO).await.expect("the server answers"))
}

#[tokio::test]
async fn a_rare_asset_is_counted_in_varying_sets_among_many_other_runs() {
    let others = vec![run(UNNAMED, &["hourly"], "SUCCESS"); 450];
    let day = |assets: &[&str], status| [vec![run(UNNAMED, assets, status)], others.clone()].concat();
    let history = [
        day(&["!daily"], "FAILURE"),
        day(&["daily"], "SUCCESS"),
        day(&["!daily", "!hourly"], "FAILURE"),
        day(&["!daily", "weekly"], "FAILURE"),
    ];
    assert_eq!(counts(&history).await, json!([[{ "asset": "daily" }, 2]]));
}

#[tokio::test]
async fn only_the_assets_that_a_run_did_not_write_are_failing_until_any_run_of_them_succeeds() {
    let mut poller = MetricsPoller::new(UnixMillis::ZERO);
    let failures = vec![run(UNNAMED, &["healthy", "!broken", "!optional"], "FAILURE"); 12];
    let failing = json!([[{ "asset": "broken" }, 10], [{ "asset": "optional" }, 10]]);
    for _ in 0..2 {
        assert_eq!(poll(&mut poller, std::slice::from_ref(&failures)).await, failing);
    }
    let successes = vec![run("named", &["broken"], "SUCCESS"), run(UNNAMED, &["!optional"], "SUCCESS")];
    assert_eq!(poll(&mut poller, &[failures, successes]).await, json!([]));
}

#[tokio::test]
async fn an_asset_and_its_separate_checks_do_not_hide_each_other() {
    let with_checks = |assets, checks: Value, status| {
        let mut run = run(UNNAMED, assets, status);
        run["assetCheckSelection"] = checks;
        vec![run]
    };
    let named = |name, status| {
        with_checks(&[], json!([{ "name": name, "assetKey": { "path": ["orders"] } }]), status)
    };
    let check = |status| named("unique", status);
    let failing = json!([[{ "asset": "orders" }, 2]]);
    assert_eq!(counts(&[vec![run(UNNAMED, &["orders"], "FAILURE"); 2], check("SUCCESS")]).await, failing);
    assert_eq!(counts(&[check("FAILURE"), check("FAILURE"), named("fresh", "SUCCESS")]).await, failing);
    let history = |checks| [check("FAILURE"), check("FAILURE"), with_checks(&["orders"], checks, "SUCCESS")];
    assert_eq!(counts(&history(json!([]))).await, failing);
    assert_eq!(counts(&history(Value::Null)).await, json!([]));
    let retry = tagged(check("SUCCESS").remove(0), "dagster/is_asset_resume_retry", "true");
    assert_eq!(counts(&[vec![run(UNNAMED, &["orders"], "FAILURE"), retry]]).await, json!([]));
}

#[tokio::test]
async fn only_the_whole_job_or_the_same_ops_end_a_count() {
    let of_op = |op, status| {
        let mut run = run("named", &[], status);
        run["solidSelection"] = json!([op]);
        run
    };
    let history = vec![run("named", &[], "FAILURE"), of_op("good", "FAILURE"), of_op("good", "SUCCESS")];
    assert_eq!(counts(&[history]).await, json!([[{ "job": "named" }, 1]]));
    assert_eq!(counts(&[vec![of_op("bad", "FAILURE"), run("named", &[], "SUCCESS")]]).await, json!([]));
}

#[tokio::test]
async fn a_backfill_repairs_its_partition_and_an_asset_without_partitions_is_not_blamed() {
    let of_day = |job, assets, status| tagged(run(job, assets, status), "dagster/partition", "monday");
    let history = vec![
        of_day("named", &[], "FAILURE"),
        tagged(of_day("named", &[], "SUCCESS"), "dagster/backfill", "abc"),
        of_day(UNNAMED, &["unpartitioned", "!sales"], "FAILURE"),
        of_day(UNNAMED, &["sales"], "SUCCESS"),
    ];
    assert_eq!(counts(&[history]).await, json!([]));
}

#[tokio::test]
async fn the_success_of_a_part_hides_no_job_and_no_partition() {
    let of_region =
        |assets, status, region| tagged(run(UNNAMED, assets, status), "dagster/partition", region);
    let day = [
        vec![run("named", &[], "FAILURE"), of_region(&["!sales"], "FAILURE", "eu")],
        vec![run("named", &["part"], "SUCCESS"); 150],
        vec![of_region(&["sales"], "SUCCESS", "us")],
    ];
    let history =
        [vec![run("named", &[], "FAILURE"), run("named", &[], "SUCCESS")], day.concat(), day.concat()];
    assert_eq!(
        counts(&history).await,
        json!([[{ "job": "named" }, 2], [{ "asset": "sales", "partition": "eu" }, 2]])
    );
}

#[tokio::test]
async fn backfills_and_retried_attempts_do_not_count() {
    let failure = run("orders", &[], "FAILURE");
    let history = [
        vec![failure.clone(), run("orders", &[], "SUCCESS"), failure.clone()],
        vec![tagged(failure.clone(), "dagster/will_retry", "true"); 3],
        vec![tagged(failure.clone(), "dagster/will_retry", "false")],
        vec![tagged(failure, "dagster/backfill", "abc"); 250],
    ];
    assert_eq!(counts(&history).await, json!([[{ "job": "orders" }, 2]]));
}

#[tokio::test]
async fn each_backfill_of_declarative_automation_counts_once() {
    let failure = tagged(run(UNNAMED, &["!sales"], "FAILURE"), "dagster/auto_materialize", "true");
    let history = ["a", "b", "c"].map(|id| vec![tagged(failure.clone(), "dagster/backfill", id); 5]);
    assert_eq!(counts(&history).await, json!([[{ "asset": "sales" }, 3]]));
}

#[tokio::test]
async fn a_job_of_the_same_name_in_another_code_location_hides_nothing() {
    let located = |location, status| tagged(run("daily", &[], status), "dagster/code_location", location);
    let day = vec![located("finance", "FAILURE"), located("sales", "SUCCESS")];
    assert_eq!(counts(&[day.clone(), day]).await, json!([[{ "job": "daily" }, 2]]));
}

#[tokio::test]
async fn a_success_that_wrote_nothing_is_found_among_many_other_runs() {
    let failure = run(UNNAMED, &["!optional"], "FAILURE");
    let history = [
        vec![failure.clone(), run(UNNAMED, &["!optional"], "SUCCESS")],
        vec![run("frequent", &[], "SUCCESS"); 450],
        vec![failure],
    ];
    assert_eq!(counts(&history).await, json!([[{ "asset": "optional" }, 1]]));
}

#[tokio::test]
async fn repeating_the_failed_assets_of_a_job_ends_its_count() {
    let repair = tagged(run("named", &["part"], "SUCCESS"), "dagster/is_asset_resume_retry", "true");
    let history = vec![run("named", &[], "FAILURE"), run("other", &[], "FAILURE"), repair];
    assert_eq!(counts(&[history]).await, json!([[{ "job": "other" }, 1]]));
}

#[tokio::test]
async fn materializing_all_assets_that_a_job_did_not_write_ends_its_count() {
    let mut failure = run("nightly", &["healthy", "!orders", "!users"], "FAILURE");
    let planned = failure["assetSelection"].take();
    failure["executionPlan"] = json!({ "assetKeys": planned });
    let mut poller = MetricsPoller::new(UnixMillis::ZERO);
    let mut history = vec![vec![failure.clone(); 5]];
    for (next, expected) in [
        (run(UNNAMED, &["orders"], "SUCCESS"), json!([[{ "job": "nightly" }, 5]])),
        (run(UNNAMED, &["users"], "SUCCESS"), json!([])),
        (failure.clone(), json!([[{ "job": "nightly" }, 1]])),
        (run("other", &["orders", "users"], "SUCCESS"), json!([])),
        (tagged(run(UNNAMED, &["orders", "users"], "SUCCESS"), "dagster/sensor_name", "eager"), json!([])),
        (failure, json!([[{ "job": "nightly" }, 2]])),
    ] {
        history.push(vec![next]);
        assert_eq!(poll(&mut poller, &history).await, expected);
        assert_eq!(counts(&history).await, expected, "after a restart");
    }
}

fn whole_job(assets: &[&str], status: &str) -> Value {
    let mut run = run("named", assets, status);
    let planned = run["assetSelection"].take();
    run["executionPlan"] = json!({ "assetKeys": planned });
    run
}

#[tokio::test]
async fn a_first_attempt_that_fails_its_check_is_no_success() {
    let first = tagged(whole_job(&["orders"], "FAILURE"), "dagster/will_retry", "true");
    let history = vec![vec![first, run("named", &["orders"], "FAILURE")]; 3];
    assert_eq!(counts(&history).await, json!([[{ "asset": "orders" }, 3]]));
}

#[tokio::test]
async fn a_backfill_cancels_exactly_the_failures_of_its_partition() {
    let write = run(UNNAMED, &["sales"], "SUCCESS");
    for (failure, success) in [
        (run("named", &[], "FAILURE"), run("named", &[], "SUCCESS")),
        (whole_job(&["!sales"], "FAILURE"), write.clone()),
        (run(UNNAMED, &["!sales"], "FAILURE"), write),
    ] {
        let mut poller = MetricsPoller::new(UnixMillis::ZERO);
        let mut history =
            Vec::from(["a", "b", "c"].map(|day| vec![tagged(failure.clone(), "dagster/partition", day)]));
        for (day, expected) in [("old", Some(3)), ("a", Some(2)), ("c", Some(1)), ("b", None)] {
            history.push(vec![tagged(
                tagged(success.clone(), "dagster/partition", day),
                "dagster/backfill",
                day,
            )]);
            assert_eq!(poll(&mut poller, &history).await[0][1].as_u64(), expected, "{day}");
        }
    }
}

#[tokio::test]
async fn a_region_has_its_own_count_and_a_bad_day_counts_once() {
    let cell = |day: &str, region: &str, status: &str| {
        let run = tagged(run("named", &[], status), "dagster/partition", &format!("{day}|{region}"));
        tagged(tagged(run, "dagster/partition/date", day), "dagster/partition/region", region)
    };
    let days =
        ["2026-01-01", "2026-01-02"].map(|day| vec![cell(day, "eu", "FAILURE"), cell(day, "us", "SUCCESS")]);
    assert_eq!(counts(&days).await[0], json!([{ "job": "named", "partition": "eu" }, 2]));
    let regions = ["eu", "us"].map(|region| vec![cell("2026-01-01", region, "FAILURE")]);
    assert_eq!(counts(&regions).await[0][1], 1);
}

#[tokio::test]
async fn the_runs_of_one_tick_count_once() {
    let history = ["1", "2"].map(|tick| vec![tagged(run("named", &[], "FAILURE"), "dagster/tick", tick); 5]);
    assert_eq!(counts(&history).await, json!([[{ "job": "named" }, 2]]));
}

#[tokio::test]
async fn a_selected_job_is_zero_only_if_it_is_known_to_be_healthy() {
    let failed = |job: &str, times| vec![run(job, &[], "FAILURE"); times];
    let succeeded = vec![run("own", &[], "SUCCESS")];
    let earlier_in_turn = Vec::from_iter((0..20).flat_map(|job| failed(&format!("job-{job}"), 1)));
    for (situation, history, is_zero) in [
        ("it has never failed", vec![failed("other", 1)], true),
        ("it has recovered", vec![failed("own", 1), succeeded.clone()], true),
        ("it has recovered in a truncated list", vec![failed("own", 300), succeeded], true),
        ("its failure is cut off", vec![failed("own", 1), failed("other", 300)], false),
        ("its failure is not read yet", vec![failed("own", 1), earlier_in_turn], false),
    ] {
        let mut poller = MetricsPoller::new(UnixMillis::ZERO);
        let counts: Vec<(Value, u64)> =
            serde_json::from_value(poll(&mut poller, &history).await).expect("they are counts");
        let samples = poller.failure_samples(&counts, &[selector(super::METRIC, "job", "own")]);
        let zero = super::gauge(super::METRIC, 0, &json!({ "job": "own" }));
        assert_eq!(samples.contains(&zero), is_zero, "{situation}");
    }
}
