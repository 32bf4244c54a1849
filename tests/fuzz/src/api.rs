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
    world::{CLUSTER, signed_envelope},
};
use quorate_documents::{certified::Certified, head::HEAD_TYPE, plan::PLAN_TYPE};
use quorate_execute::feed::Feed;
use quorate_knowledge::log::command::{ControlCommand, SharedBody};
use quorate_replica::api::{
    ActivePolicies, AgentActivity, AgentApi, ClosedEpoch, EpochMembers, RefusedDocuments, create_queues,
    router,
};

const REQUEST_PATHS: [&str; 12] = [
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
];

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
    for _ in 0..8 {
        if script.is_exhausted() {
            break;
        }
        if let Some(request) = generate_request(&mut script) {
            send_and_check(&api, request);
        }
    }
}

fn generate_request(script: &mut FuzzScript<'_>) -> Option<Request<Body>> {
    let path = REQUEST_PATHS[script.pick(REQUEST_PATHS.len())];
    let method = if script.pick(4) == 0 { Method::POST } else { Method::GET };
    let mut uri = path.as_bytes().to_vec();
    if script.read_bool() {
        uri.push(b'?');
    }
    let length = usize::from(script.read_u8());
    uri.extend_from_slice(script.take(length));
    let body = match script.pick(4) {
        0 => script.read_bytes().to_vec(),
        1 => receipt(&plan(1, script.read_u64()), script.read_u64(), &CLUSTER.agents[script.pick(3)]),
        2 => signed_stop_request(script.read_u64(), &CLUSTER.operators[script.pick(3)]),
        _ => {
            let mut changed = signed_stop_request(1, &CLUSTER.operators[0]);
            script.mutate(&mut changed);
            changed
        }
    };
    let method = if body.is_empty() { method } else { Method::POST };
    Request::builder().method(method).uri(uri.as_slice()).body(Body::from(body)).ok()
}

fn send_and_check(api: &AgentApi, request: Request<Body>) {
    let _timers = TIMER_RUNTIME.enter();
    let answer = async {
        let response = router(api.clone()).oneshot(request).await.expect("a router does not fail");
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
