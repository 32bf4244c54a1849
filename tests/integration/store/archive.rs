//! Checks that the API serves plans and bundles from Postgres after they were evicted from memory, and
//! reports those that it cannot serve.

use super::*;
use axum::Extension;
use quorate_api::Plans;
use quorate_client::ReplicaClient;
use quorate_documents::fixtures;
use quorate_execute::feed::Feed;
use quorate_replica::api::{router, testing::api_with_feed};
use quorate_runtime::http::client::HttpClient;
use quorate_store::ArchiveReader;
use quorate_types::{Envelope, from_strict_json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Returns a chain of plans with the sequence numbers 10, 20 and so on.
fn plan_chain(length: u64) -> Vec<Certified<Plan>> {
    let mut plans: Vec<Certified<Plan>> = Vec::new();
    for number in 1..=length {
        let prev = plans.last().map_or(Digest::ZERO, Certified::digest);
        plans.push(fixtures::certified_plan(&Plan {
            seq: CycleNumber::new(10 * number),
            prev,
            ..fixtures::plan()
        }));
    }
    plans
}

async fn store_plans(plans: &[Certified<Plan>]) -> (StoreWriter, String) {
    let (mut writer, _, url) = fresh_store().await;
    let changes = plans.iter().map(|plan| FoldChange::PlanLogged(plan.clone().into())).collect();
    writer.apply(&block(1, changes), SIGNED_VIEW).await.expect("the block has the next height");
    (writer, url)
}

/// Serves the API with these plans in memory. If `in_memory` is empty, the plans' target is treated as
/// removed from the cluster.
async fn serve(in_memory: &[Certified<Plan>], database: &str) -> ReplicaClient {
    let mut feed = Feed::new(fixtures::verified_root(), in_memory.first().map(|_| target()));
    in_memory.iter().for_each(|plan| assert!(feed.log_plan(plan.clone())));
    let (api, _) = api_with_feed(tokio::sync::watch::channel(Arc::new(feed)).1);
    let url = database.to_owned();
    let routes = router(api).layer(Extension(Arc::new(ArchiveReader::new(move || url.clone()))));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, routes).into_future());
    ReplicaClient::new(HttpClient::new(), &url)
}

fn envelopes(plans: &[Certified<Plan>]) -> Vec<Envelope> {
    plans.iter().map(|plan| plan.envelope().clone()).collect()
}

/// Requests and parses plans as released agents and clients do. Also returns whether the response is marked
/// as incomplete.
async fn request_as_old_client(replica: &ReplicaClient, after: u64) -> (Vec<Envelope>, bool) {
    let address = replica.url().trim_start_matches("http://");
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let request = format!("GET /v1/plans?target={}&after={after} HTTP/1.0\r\n\r\n", target());
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("the request gets a response");
    let (headers, body) = response.split_once("\r\n\r\n").expect("it is HTTP");
    let Plans { plans } = from_strict_json(body.as_bytes()).expect("it has no unknown field");
    (plans, headers.contains("quorate-plans-unavailable: true"))
}

#[tokio::test]
async fn evicted_plans_are_served_from_the_database_to_new_and_old_clients() {
    let plans = plan_chain(70);
    // The database is one plan behind the feed.
    let (_writer, url) = store_plans(&plans[..69]).await;
    let replica = serve(&plans[68..], &url).await;
    for (limit, first) in [(1, 69), (20, 50), (100, 0)] {
        let history = replica.fetch_plans(&target(), limit).await.expect("the request gets a response");
        assert_eq!((Vec::from(history.plans), history.unavailable), (envelopes(&plans[first..]), None));
    }
    let newest_64 = (envelopes(&plans[6..22]), false);
    assert_eq!(request_as_old_client(&replica, 0).await, newest_64);
    let named_by_an_old_head = (envelopes(&plans[66..]), false);
    assert_eq!(request_as_old_client(&replica, 669).await, named_by_an_old_head);
}

#[tokio::test]
async fn plans_that_the_database_lacks_or_cannot_serve_are_reported_as_unavailable() {
    let plans = plan_chain(4);
    let (_writer, url) = store_plans(&[plans[0].clone(), plans[2].clone()]).await;
    let cases = [
        (url.clone(), 3, "does not have the requested plans"),
        (url.replace("test_", "missing_"), 1, "cannot read"),
    ];
    for (url, served, reason) in cases {
        let replica = serve(&plans[3..], &url).await;
        let history = replica.fetch_plans(&target(), 20).await.expect("the request gets a response");
        assert_eq!(history.plans.len(), served);
        assert!(history.unavailable.as_ref().is_some_and(|it| it.contains(reason)), "{history:?}");
        assert!(request_as_old_client(&replica, 0).await.1);
        assert_eq!(request_as_old_client(&replica, 39).await, (envelopes(&plans[3..]), false));
        assert_eq!(
            replica.fetch_plans(&target(), 1).await.expect("the request gets a response").unavailable,
            None
        );
    }
}

#[tokio::test]
async fn a_removed_targets_plans_are_served_even_after_the_connection_was_cut() {
    let plans = plan_chain(2);
    let (_writer, url) = store_plans(&plans).await;
    let replica = serve(&[], &url).await;
    assert_eq!(request_as_old_client(&replica, 0).await, (envelopes(&plans), false));
    let cut = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
               WHERE datname = current_database() AND application_name = 'quorate archive reader'";
    let mut connection = PgConnection::connect(&url).await.expect("the server answers");
    assert_eq!(sqlx::query(cut).fetch_all(&mut connection).await.expect("it is allowed").len(), 1);
    assert_eq!(request_as_old_client(&replica, 0).await, (envelopes(&plans), false));
}

#[tokio::test]
async fn a_restart_loads_bundles_within_a_byte_limit_and_the_rest_is_served_from_the_database() {
    let (mut writer, _, url) = fresh_store().await;
    let bundles = [vec![1; 10], vec![2; 8 << 20], vec![3; 10]];
    for (height, bundle) in (1..).zip(&bundles) {
        let block = AppliedBlock { bundles: vec![bundle.as_slice().into()], ..block(height, Vec::new()) };
        writer.apply(&block, SIGNED_VIEW).await.expect("the block has the next height");
    }
    assert!(writer.newest_documents(64).await.expect("the server answers").bundles == bundles[2..]);
    let replica = serve(&[], &url).await;
    assert_eq!(replica.fetch_bundle(Digest::of(&bundles[0])).await.expect("it is stored"), bundles[0]);
    let missing = replica.fetch_bundle(Digest::ZERO).await.expect_err("it was never stored").to_string();
    assert!(missing.contains("404") && missing.contains("is not in the replica's database"), "{missing}");
}
