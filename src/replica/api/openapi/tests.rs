//! Checks that docs/openapi.json describes exactly the routes that a replica serves.

use std::{collections::BTreeSet, fs, path::Path, sync::Arc};

use axum::{
    Router,
    body::Body,
    http::{Request, header},
};
use serde_json::Value;
use tokio::sync::watch;
use tower::ServiceExt as _;

use super::{describe::OpenApiBuilder, telemetry};
use crate::{
    api::{self, testing::api_with_feed},
    observability::metrics::{self, MetricSources, Metrics},
    process::{
        running::{epoch_routes, start_monitor},
        servers::cross_epoch_routes,
    },
    status,
    status::health,
};
use quorate_api::{listener::ListenerMetrics, testing::snapshot};
use quorate_documents::fixtures::verified_root;
use quorate_execute::feed::Feed;
use quorate_ingest::otlp::{METRICS_PATHS, TRACE_AND_LOG_PATHS};

/// The path of the committed OpenAPI document. `just references` regenerates it.
const OPENAPI_PATH: &str = "docs/openapi.json";

/// Builds the OpenAPI document from the descriptions of all routes.
fn generate_document() -> Value {
    let mut document = OpenApiBuilder::new();
    let all = [
        api::advice::describe,
        api::audit::describe,
        api::history::describe,
        api::windows::describe,
        api::charts::describe,
        api::review::describe,
        api::premise::describe,
        api::remedies::describe,
        api::proposals::describe,
        api::why::describe,
        api::bundles::describe,
        api::conduct::describe,
        api::offences::describe,
        api::engine_errors::describe,
        api::heads::describe,
        api::paging::describe,
        api::operator_requests::describe,
        api::outdated_agents::describe,
        api::plans::describe,
        api::policies::describe,
        api::receipts::describe,
        api::removed_targets::describe,
        api::rosters::describe,
        api::state_reports::describe,
        api::object_lists::describe,
        api::patterns::describe,
        api::roots::describe,
        api::series::describe,
        health::describe,
        metrics::describe,
        status::endpoint::describe,
        telemetry::describe,
        super::describe,
    ];
    all.into_iter().for_each(|describe| describe(&mut document));
    document.finish()
}

#[test]
fn the_committed_document_matches_the_routes_and_their_types() {
    let described = generate_document();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(OPENAPI_PATH);
    if std::env::var_os("QUORATE_WRITE_REFERENCES").is_some() {
        let text = serde_json::to_string_pretty(&described).expect("a JSON value can be serialized");
        fs::write(&path, text + "\n").expect("the directory is writable");
    }
    let committed = fs::read(&path).expect("it is committed");
    let committed: Value = serde_json::from_slice(&committed).expect("it is JSON");
    assert!(committed == described, "{OPENAPI_PATH} is out of date: run `just references` to regenerate it");
}

/// Builds a router with all routes of a replica.
fn replica_router() -> Router {
    let (_, feed) = watch::channel(Arc::new(Feed::new(verified_root(), [])));
    let (agents, _) = api_with_feed(feed);
    let genesis = agents.in_force.borrow().genesis.clone();
    let (monitor, endpoint, endpoint_counters) =
        start_monitor(&genesis, Default::default(), Default::default(), None);
    let sources = MetricSources {
        status: watch::channel(snapshot()).1,
        consensus: watch::channel(Default::default()).1,
        monitor: Arc::clone(monitor.counters()),
        entrance: ListenerMetrics::default(),
        door: endpoint_counters,
        refused: agents.refused.clone(),
        journal: "/".into(),
    };
    cross_epoch_routes(endpoint, sources.status.clone()).merge(epoch_routes(agents, &Metrics::new(), sources))
}

/// Returns every path that a router serves. Parses its `Debug` output, because axum has no API for listing
/// routes.
fn served_paths(router: &Router) -> BTreeSet<String> {
    let shown = format!("{router:?}");
    let routes =
        shown.split("RouteId(").map(|route| route.trim_start_matches(|digit: char| digit.is_ascii_digit()));
    let paths = routes.filter_map(|route| Some(route.strip_prefix("): \"")?.split_once('"')?.0));
    // Wildcard paths are the fallback for unmatched requests.
    paths.filter(|path| !path.contains('*')).map(str::to_owned).collect()
}

#[tokio::test]
async fn every_route_is_described_and_every_described_one_is_served() {
    let router = replica_router();
    let mut served = BTreeSet::new();
    for path in served_paths(&router) {
        // No route accepts PATCH, so the `Allow` header of the response lists the supported methods.
        let uri = path.replace(['{', '}'], "");
        let request = Request::patch(uri).body(Body::empty()).expect("a valid request");
        let response = router.clone().oneshot(request).await.expect("a router does not fail");
        let methods = response.headers()[header::ALLOW].to_str().expect("methods are text").to_lowercase();
        // Every route that accepts GET also accepts HEAD.
        let methods = methods.split(',').filter(|method| *method != "head");
        served.extend(methods.map(|method| format!("{method} {path}")));
    }
    let document = generate_document();
    let paths = document["paths"].as_object().expect("paths have names");
    let operations = paths.iter().flat_map(|(path, operations)| {
        let methods = operations.as_object().expect("methods have names").keys();
        methods.map(move |method| format!("{method} {path}"))
    });
    // Aliases of these paths, which the document mentions only in its descriptions.
    let aliases = METRICS_PATHS.iter().chain(&TRACE_AND_LOG_PATHS).map(|path| format!("post {path}"));
    let described: BTreeSet<String> = operations.chain(aliases).collect();
    assert_eq!(served, described);
    assert!(served.len() > 25, "{served:?}");
}

#[tokio::test]
async fn every_route_has_its_scopes_listed_and_readers_may_see_conduct() {
    use quorate_api::{
        routes::scopes_for_path,
        tokens::{TokenScope, required_scopes},
    };
    for path in served_paths(&replica_router()) {
        assert!(
            scopes_for_path(&path).is_some() || required_scopes(&path) == [TokenScope::Ingest],
            "{path} is not in quorate_api::routes"
        );
    }
    assert!(
        ["/v1/replicas", "/v1/replicas/r0/case"]
            .iter()
            .all(|path| required_scopes(path).contains(&TokenScope::Read))
    );
    assert_eq!(required_scopes("/v1/replicas/r0/case/more"), [TokenScope::Operator]);
}
