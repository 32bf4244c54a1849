//! Tests the counts on histories that are too long for the scorecard, which checks the queries against a real Dagster.

use axum::{Json, Router};
use serde_json::{Value, json};

use super::{EngineClient, MetricsPoller, UnixMillis};
use crate::discovery::EngineKind;
use quorate_runtime::http::client::HttpClient;

const UNNAMED: &str = "__ASSET_JOB";

fn run(job: &str, assets: &[&str], status: &str) -> Value {
    let selection = Vec::from_iter(assets.iter().map(|asset| json!({ "path": [asset] })));
    json!({ "jobName": job, "status": status, "assetSelection": selection, "tags": [] })
}

fn tagged(mut run: Value, key: &str, value: &str) -> Value {
    run["tags"] = json!([{ "key": key, "value": value }]);
    run
}

/// Answers both queries. Every run materializes its assets, even if it then fails, except the asset `optional`.
fn respond(runs: &[Value], variables: &Value) -> Value {
    let limit = serde_json::from_value(variables["limit"].clone()).expect("there is a limit");
    let contains = |list: &Value, item| list.as_array().expect("it is a list").contains(item);
    let (asset, filter) = (&variables["asset"], &variables["filter"]);
    if filter.is_null() {
        let own = runs
            .iter()
            .filter(|run| contains(&run["assetSelection"], asset) && asset["path"][0] != "optional");
        let events = Vec::from_iter(own.take(limit).map(|run| json!({ "runOrError": run })));
        return json!({ "assetOrError": { "assetMaterializations": events, "assetObservations": [] } });
    }
    let start = runs.iter().position(|run| run["id"] == variables["cursor"]).map_or(0, |index| index + 1);
    let matching = runs[start..].iter().filter(|run| {
        contains(&filter["statuses"], &run["status"])
            && (filter["pipelineName"].is_null() || filter["pipelineName"] == run["jobName"])
            && run["creationTime"].as_f64() > filter["createdAfter"].as_f64()
    });
    json!({ "runsOrError": { "results": Vec::from_iter(matching.take(limit)) } })
}

/// Returns the counts for these runs, which are in the order of their creation.
async fn counts(history: &[Vec<Value>]) -> Value {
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
    let api = EngineClient::new(EngineKind::Dagster, HttpClient::new(), &url);
    let now = UnixMillis::ZERO;
    json!(MetricsPoller::new(now).dagster_failures(&api, now).await.expect("the server answers"))
}

#[tokio::test]
async fn a_rare_asset_is_counted_in_varying_sets_among_many_other_runs() {
    let others = vec![run(UNNAMED, &["hourly"], "SUCCESS"); 450];
    let day =
        |companion, status| [vec![run(UNNAMED, &["daily", companion], status)], others.clone()].concat();
    let history = [
        day("hourly", "FAILURE"),
        day("hourly", "SUCCESS"),
        day("hourly", "FAILURE"),
        day("weekly", "FAILURE"),
    ];
    assert_eq!(counts(&history).await, json!([[{ "asset": "daily" }, 2], [{ "asset": "weekly" }, 1]]));
}

#[tokio::test]
async fn an_asset_recovers_in_any_successful_run() {
    let failures = vec![run(UNNAMED, &["broken", "fixed", "optional"], "FAILURE"); 12];
    let successes = vec![run("named", &["fixed"], "SUCCESS"), run(UNNAMED, &["optional"], "SUCCESS")];
    assert_eq!(counts(&[failures, successes]).await, json!([[{ "asset": "broken" }, 10]]));
}

#[tokio::test]
async fn backfills_and_retried_attempts_do_not_count() {
    let failure = run("orders", &["orders"], "FAILURE");
    let history = [
        vec![failure.clone(), run("orders", &[], "SUCCESS"), failure.clone()],
        vec![tagged(failure.clone(), "dagster/will_retry", "true"); 3],
        vec![tagged(failure.clone(), "dagster/will_retry", "false")],
        vec![tagged(failure, "dagster/backfill", "abc"); 250],
        vec![run(UNNAMED, &["orders"], "FAILURE"), run(UNNAMED, &[], "FAILURE")],
    ];
    let expected = json!([[{ "job": "orders" }, 2], [{ "job": UNNAMED }, 1], [{ "asset": "orders" }, 1]]);
    assert_eq!(counts(&history).await, expected);
}
