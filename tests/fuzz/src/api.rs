//! Fuzzes a replica's API with arbitrary methods, paths, queries and bodies, against a feed with one plan and
//! one head.
//!
//! It uses no socket and no clock, so a long-polling request is left pending. Invariant: no response has a
//! status that indicates an internal error, and every response body is JSON.

use std::{
    pin::pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll, Waker},
};

use axum::{
    Router,
    body::Body,
    http::{Method, Request, StatusCode},
};
use http_body_util::BodyExt as _;
use tokio::sync::watch;
use tower::ServiceExt as _;

use crate::{
    commands::{head, plan, receipt, signed_stop_request},
    evidence::double_vote,
    script::FuzzScript,
    seeds::{Seed, example_state_report, length_prefixed, seed},
    world::{CLUSTER, replica_index, signed_envelope},
};
use quorate_api::{routes, status::StatusSnapshot};
use quorate_documents::{
    certified::Certified, head::HEAD_TYPE, plan::PLAN_TYPE, state_report::STATE_REPORT_TYPE,
};
use quorate_execute::feed::{AGENT_HEADER, Feed, HEADS_HEADER, RULES_HEADER};
use quorate_knowledge::log::command::{ControlCommand, SharedBody};
use quorate_replica::api::{
    ActivePolicies, AgentActivity, AgentApi, ClosedEpoch, EpochMembers, RefusedDocuments, create_queues,
    router, with_empty_on_call_sources,
};
use quorate_types::Digest;

/// The start of each request's path. The fuzz input supplies the rest.
const REQUEST_PATHS: [&str; 34] = [
    "/v1/heads",
    "/v1/plans",
    "/v1/roots/1",
    "/v1/roots/",
    "/v1/receipts",
    "/v1/operator-requests",
    "/v1/operator-requests/",
    "/",
    "/v1/evidence",
    "/v1/evidence/",
    "/v1/replicas",
    "/v1/replicas/",
    routes::NEXT_ROOT,
    routes::STATE_REPORTS,
    routes::ADVICE,
    routes::HAZARDS,
    routes::HISTORY,
    routes::OUTDATED_AGENTS,
    routes::POLICIES,
    routes::POLICIES_TEXT,
    routes::PROPOSALS,
    routes::PROPOSAL_CHECK,
    routes::READINGS,
    routes::REMOVED_TARGETS,
    routes::REVIEW,
    routes::SERIES,
    routes::STATUS_SUMMARY,
    routes::STATUS_TARGETS,
    routes::WHY,
    routes::WINDOWS,
    "/v1/audit/",
    "/v1/bundles/",
    "/v1/review/changes/",
    "/v1/rosters/",
];

const REQUEST_HEADERS: [&str; 3] = [HEADS_HEADER, AGENT_HEADER, RULES_HEADER];

/// A runtime that exists only so that timers can be created. It runs no tasks.
static TIMER_RUNTIME: LazyLock<tokio::runtime::Runtime> = LazyLock::new(|| {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime with only timers can always be built")
});

static FEED: LazyLock<Arc<Feed>> = LazyLock::new(|| {
    let targets = CLUSTER.genesis.targets.iter().map(|target| target.id.clone());
    let mut feed = Feed::new(CLUSTER.root.clone(), targets);
    let plan = plan(1, 1);
    let certified = |kind: &str, body: Vec<u8>| signed_envelope(kind, body, &CLUSTER.replicas);
    let verified = Certified::verify(&certified(PLAN_TYPE, plan.to_bytes()), CLUSTER.committee());
    assert!(feed.log_plan(verified.expect("the plan is certified")));
    let head = certified(HEAD_TYPE, head(&plan, 1).to_bytes());
    assert!(feed.publish_head(Certified::verify(&head, CLUSTER.committee()).expect("the head is certified")));
    Arc::new(feed)
});

/// Fuzzes one replica with a sequence of API requests.
pub fn fuzz_requests(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    let mut state = CLUSTER.initial_state();
    let proven = ControlCommand::Evidence(double_vote(1, 1)).encode();
    drop(state.apply(&proven.head, &SharedBody::new(&proven.body)));
    let (operators, committee) = (CLUSTER.root.operators().clone(), CLUSTER.committee().clone());
    let members = EpochMembers { operators, committee, key: CLUSTER.replicas[0].clone() };
    let (_feed, feed) = watch::channel(Arc::clone(&FEED));
    let (_operations, operations) = watch::channel(Arc::new(state.operator_state().clone()));
    let (_in_force, in_force) = watch::channel(ActivePolicies::new(&CLUSTER.genesis));
    let (_series, series) = watch::channel(Arc::default());
    let (_evidence, evidence) = watch::channel(Arc::new(state.evidence().clone()));
    let (_requests, requests) = watch::channel(Arc::default());
    let refused = RefusedDocuments::default();
    // The queue has no consumer, so submissions stay in it.
    let (submitter, _submissions) = create_queues(refused.clone());
    let api = AgentApi {
        beliefs: watch::channel(Arc::default()).1,
        feed,
        members: Arc::new(members),
        in_force,
        operations,
        requests,
        series,
        evidence,
        conduct: watch::channel(state.conduct().cloned().map(Arc::new)).1,
        submitter,
        refused,
        heard: AgentActivity::default(),
        closed: ClosedEpoch::default(),
    };
    let status = StatusSnapshot::new_at_startup(CLUSTER.committee(), replica_index(0), &CLUSTER.genesis, 64);
    let (_status, status) = watch::channel(status);
    let routes = with_empty_on_call_sources(router(api), status.clone())
        .merge(quorate_replica::status::router(status));
    for _ in 0..8 {
        if script.is_exhausted() {
            break;
        }
        if let Some(request) = generate_request(&mut script) {
            send_and_check(routes.clone(), request);
        }
    }
}

fn generate_request(script: &mut FuzzScript<'_>) -> Option<Request<Body>> {
    let path = REQUEST_PATHS[script.pick(REQUEST_PATHS.len())];
    let (choice, mut request) = (usize::from(script.read_u8()), Request::builder());
    for (_, name) in REQUEST_HEADERS.iter().enumerate().filter(|(bit, _)| choice >> (2 + bit) & 1 == 1) {
        request = request.header(*name, script.read_bytes());
    }
    let method = if choice.is_multiple_of(4) { Method::POST } else { Method::GET };
    let mut uri = path.as_bytes().to_vec();
    if script.read_bool() {
        uri.push(b'?');
    }
    let length = usize::from(script.read_u8());
    uri.extend_from_slice(script.take(length));
    let body = match script.pick(6) {
        0 => script.read_bytes().to_vec(),
        1 => receipt(&plan(1, script.read_u64()), script.read_u64(), &CLUSTER.agents[script.pick(3)]),
        2 => signed_stop_request(script.read_u64(), &CLUSTER.operators[script.pick(3)]),
        4 => CLUSTER.sign_next_root(script.read_bytes().to_vec()),
        5 => signed_envelope(STATE_REPORT_TYPE, script.read_bytes().to_vec(), [&CLUSTER.agents[0]]),
        _ => {
            let mut changed = signed_stop_request(1, &CLUSTER.operators[0]);
            script.mutate(&mut changed);
            changed
        }
    };
    let method = if body.is_empty() { method } else { Method::POST };
    request.method(method).uri(uri.as_slice()).body(Body::from(body)).ok()
}

fn send_and_check(routes: Router, request: Request<Body>) {
    let _timers = TIMER_RUNTIME.enter();
    let answer = async {
        let response = routes.oneshot(request).await.expect("a router does not fail");
        let status = response.status();
        (status, response.into_body().collect().await.expect("the body is in memory").to_bytes())
    };
    let mut answer = pin!(answer);
    if let Poll::Ready((status, body)) = answer.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        let is_busy = status == StatusCode::SERVICE_UNAVAILABLE;
        assert!(is_busy || !status.is_server_error(), "{status}");
        let unrouted =
            [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&status) && body.is_empty();
        assert!(unrouted || serde_json::from_slice::<serde_json::Value>(&body).is_ok(), "{status}: {body:?}");
    }
}

/// Returns a valid request for each route that has parameters.
pub(crate) fn seeds() -> Vec<Seed> {
    let start = |path: &str| {
        let index = REQUEST_PATHS.iter().position(|known| *known == path).expect("the path is listed");
        u8::try_from(index).expect("there are few paths")
    };
    let (digest, keyid) = (Digest::ZERO.to_string(), CLUSTER.proposer.public().id());
    let check = format!("?keyid={keyid}&target=pool&hold=1000&to=%7B%22kind%22:%22paused%22%7D");
    let requests = [
        (routes::HISTORY, "?since=1&until=2&target=pool&policy=backlog&plans=true&plan=1&before=7.1&limit=5"),
        (routes::OUTDATED_AGENTS, "?rules=3"),
        (routes::POLICIES_TEXT, "?offset=10"),
        (routes::PROPOSALS, "?target=pool&after=dag"),
        (routes::PROPOSAL_CHECK, &check),
        (routes::READINGS, "?policy=backlog&since=0&until=60000&step=10000"),
        (routes::REMOVED_TARGETS, "?after=dag"),
        (routes::REVIEW, "?after=a"),
        (routes::STATUS_TARGETS, "?after=dag&names=pool,tasks"),
        (routes::WHY, "?name=backlgo&after=a"),
        (routes::WINDOWS, "?metrics=queue&statistics=last,p99&since=0&until=9"),
        ("/v1/audit/", "plans?after=7.1"),
        ("/v1/bundles/", &digest),
        ("/v1/replicas/", "r1/case"),
        ("/v1/review/changes/", &digest),
        ("/v1/rosters/", "0"),
    ];
    let mut seeds = Vec::from_iter(requests.map(|(path, rest)| {
        let length = u8::try_from(rest.len()).expect("a seed is small");
        let name = path.trim_start_matches("/v1/").trim_end_matches('/').replace('/', "-");
        seed("api", name, [&[start(path), 1, 0, length], rest.as_bytes()].concat())
    }));
    let headers = ["0,0", &keyid.to_string(), "3"].map(|value| length_prefixed(value.as_bytes())).concat();
    let post = |path, kind, body: &[u8]| [&[start(path), 0, 0, 0, kind], &*length_prefixed(body)].concat();
    seeds.extend([
        seed("api", "headers", [&[start(routes::HEADS), 0b1_1101], &*headers].concat()),
        seed("api", "next-root", post(routes::NEXT_ROOT, 4, &CLUSTER.next_root().to_bytes())),
        seed("api", "state-report", post(routes::STATE_REPORTS, 5, &example_state_report())),
    ]);
    seeds
}
