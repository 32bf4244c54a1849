//! Tests of the operator client against replicas that are busy, unresponsive or malicious.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{Path, RawQuery},
    http::StatusCode,
    routing::{get, post},
};
use serde_json::{Value, json};

use super::{OperatorClient, OperatorClientError, SubmitResponse};
use quorate_api::{
    HeadMark, ServedPolicies,
    pages::PoliciesPage,
    status::{PoliciesStatus, StatusSnapshot, StopStatus},
    testing::snapshot,
};
use quorate_documents::{
    fixtures::{
        certified_head, committee, head, next_root, operator_keys, owner_keys, root, signed_envelope, target,
        verified_root,
    },
    head::{Head, Mode},
    root::{ROOT_TYPE, Root, VerifiedRoot},
};
use quorate_knowledge::operator_request::{OperatorAction, OperatorRequest, StopMode, TargetSelection};
use quorate_runtime::http::client::HttpClient;
use quorate_types::{Digest, Envelope, Epoch, HeadNumber, Shard, UnixMillis};

/// The client's timeout in these tests, long enough for a heavily loaded machine. Tests that expect a timeout
/// use a shorter one.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn serve(routes: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, routes).into_future());
    address
}

async fn client(replicas: Vec<Router>, patience: Duration) -> OperatorClient {
    let mut addresses = Vec::new();
    for replica in replicas {
        addresses.push(serve(replica).await);
    }
    OperatorClient::new(HttpClient::new(), &addresses, patience)
}

/// Returns a replica that accepts every connection and never responds.
fn unresponsive_replica() -> Router {
    Router::new().fallback(std::future::pending::<()>)
}

fn replica_serving_root(envelope: &[u8]) -> Router {
    let root: Value = serde_json::from_slice(envelope).expect("it is JSON");
    Router::new().route("/v1/roots/1", get(async move || Json(root)))
}

/// Returns a root that the test cluster does not use, as a malicious replica might serve it.
fn forged_root() -> Vec<u8> {
    let own = Root { operators: Vec::new(), ..root() };
    signed_envelope(ROOT_TYPE, own.to_bytes(), &owner_keys())
}

#[tokio::test]
async fn one_replica_cannot_forge_or_delay_an_unpinned_root() {
    let honest = || replica_serving_root(&verified_root().envelope().to_json());
    let liar = || replica_serving_root(&forged_root());
    for other in [liar(), unresponsive_replica(), Router::new()] {
        let client = client(vec![honest(), other, honest(), honest()], TIMEOUT).await;
        let served = client.fetch_first_root(|_, _| {}).await.expect("three of four serve it");
        assert_eq!(served.root, verified_root());
        assert_eq!(served.served_by, 3, "the root is accepted as soon as more than half serve it");
    }
    // With as many malicious replicas as honest ones, no root has a majority, and the client fails without
    // waiting.
    let client = client(vec![honest(), liar(), honest(), liar()], TIMEOUT).await;
    let refused = client.fetch_first_root(|_, _| {}).await.expect_err("two against two");
    assert!(refused.to_string().contains("--root"), "{refused}");
}

fn stop_request() -> OperatorRequest {
    OperatorRequest {
        v: 1,
        cluster: committee().cluster(),
        epoch: Epoch::new(1),
        counter: 7,
        expires_at: UnixMillis::new(4_000_000_000_000),
        request: OperatorAction::Stop {
            targets: TargetSelection::These([target()].into()),
            mode: StopMode::Hold,
        },
    }
}

fn signed_stop_request() -> (Envelope, Digest) {
    (stop_request().sign(&operator_keys()[0]), Digest::of(&stop_request().to_bytes()))
}

fn committed_outcome_json(digest: Digest, number: u64) -> Value {
    json!({
        "digest": digest,
        "operator": "ana",
        "height": 7,
        "status": "committed",
        "request": stop_request().request,
        "heads": [{"shard": 0, "number": number}],
    })
}

/// Returns a mock replica that responds to each submitted request with the HTTP status that `taken` returns.
/// If `number` is set, the replica reports every request as committed, and as reflected in the head with that
/// number.
fn mock_replica(
    taken: impl Fn() -> StatusCode + Clone + Send + Sync + 'static,
    number: Option<u64>,
) -> Router {
    let take = post(async move || (taken(), Json(json!({"error": "it says no"}))));
    let end = get(async move |Path(digest): Path<Digest>| match number {
        Some(number) => Ok(Json(committed_outcome_json(digest, number))),
        None => Err(StatusCode::NOT_FOUND),
    });
    Router::new().route("/v1/operator-requests", take).route("/v1/operator-requests/{digest}", end)
}

async fn deliver(client: &OperatorClient) -> (Result<u64, OperatorClientError>, Vec<SubmitResponse>) {
    let (envelope, digest) = signed_stop_request();
    let mut received = Vec::new();
    let delivered = client
        .deliver_request(&envelope, digest, &verified_root(), |_, response| received.push(response.clone()))
        .await;
    (delivered.map(|committed| committed.marks[0].number.number()), received)
}

#[tokio::test]
async fn a_request_is_retried_on_busy_replicas() {
    let asked = Arc::new(AtomicUsize::new(0));
    let busy = || {
        let asked = Arc::clone(&asked);
        mock_replica(
            move || match asked.fetch_add(1, Ordering::Relaxed) {
                0..6 => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::ACCEPTED,
            },
            Some(12),
        )
    };
    let client = client(vec![busy(), busy(), unresponsive_replica(), unresponsive_replica()], TIMEOUT).await;
    let (delivered, received) = deliver(&client).await;
    assert_eq!(delivered.expect("two of four replicas are enough"), 12);
    assert!(asked.load(Ordering::Relaxed) >= 8, "each replica was retried until it accepted");
    assert!(
        received.contains(&SubmitResponse::Taken)
            && received.iter().any(|response| matches!(response, SubmitResponse::Unanswered(_)))
    );
}

#[tokio::test]
async fn one_malicious_replica_cannot_forge_reject_or_delay_an_outcome() {
    let honest = || mock_replica(|| StatusCode::ACCEPTED, Some(12));
    let liars = [
        mock_replica(|| StatusCode::ACCEPTED, Some(13)),
        mock_replica(|| StatusCode::FORBIDDEN, None),
        mock_replica(|| StatusCode::ACCEPTED, None),
        unresponsive_replica(),
    ];
    for liar in liars {
        let client = client(vec![liar, honest(), honest(), honest()], TIMEOUT).await;
        assert_eq!(deliver(&client).await.0.expect("three replicas agree"), 12);
    }
    // A request that three replicas reject is rejected, even if a malicious replica accepts it.
    let refuses = || mock_replica(|| StatusCode::CONFLICT, None);
    let takes = mock_replica(|| StatusCode::ACCEPTED, Some(13));
    let client = client(vec![takes, refuses(), refuses(), refuses()], TIMEOUT).await;
    let refused = deliver(&client).await.0.expect_err("three refuse it");
    assert!(matches!(&refused, OperatorClientError::Refused(words) if words == &["it says no"]), "{refused}");
}

/// Returns a replica that restarted after the request was ordered, and stores only whether it took effect.
fn restarted_replica(took_effect: bool) -> Router {
    let reported = move |digest: Digest| {
        Json(json!({
            "digest": digest, "operator": "ana", "status": "ordered_before", "took_effect": took_effect,
        }))
    };
    let take = post(async move || reported(signed_stop_request().1));
    let end = get(async move |Path(digest): Path<Digest>| reported(digest));
    Router::new().route("/v1/operator-requests", take).route("/v1/operator-requests/{digest}", end)
}

#[tokio::test]
async fn restarted_replicas_still_confirm_whether_a_request_took_effect() {
    let knows = || mock_replica(|| StatusCode::ACCEPTED, Some(12));
    let (envelope, digest) = signed_stop_request();
    let root = verified_root();
    // Two replicas report that it took effect. In the first case a third disagrees. In the second case one of
    // the two still has the block.
    for (replicas, patience) in [
        (
            vec![
                restarted_replica(true),
                restarted_replica(true),
                unresponsive_replica(),
                restarted_replica(false),
            ],
            TIMEOUT,
        ),
        (
            vec![restarted_replica(true), knows(), unresponsive_replica(), unresponsive_replica()],
            Duration::from_secs(3),
        ),
    ] {
        let client = client(replicas, patience).await;
        let delivered = client.deliver_request(&envelope, digest, &root, |_, _| {}).await;
        match delivered {
            Ok(committed) => {
                assert!(committed.outcome.outcome.took_effect() && committed.marks.is_empty());
            }
            Err(error) => panic!("{error}"),
        }
    }
    let client = client(
        vec![restarted_replica(false), restarted_replica(false), unresponsive_replica(), knows()],
        TIMEOUT,
    )
    .await;
    let refused = client
        .deliver_request(&envelope, digest, &root, |_, _| {})
        .await
        .expect_err("two replicas report a rejection");
    assert!(refused.to_string().contains("refused earlier"), "{refused}");
}

#[tokio::test]
async fn a_request_is_retried_after_too_many_requests() {
    let asked = Arc::new(AtomicUsize::new(0));
    let full = || {
        let asked = Arc::clone(&asked);
        mock_replica(
            move || match asked.fetch_add(1, Ordering::Relaxed) {
                0..8 => StatusCode::TOO_MANY_REQUESTS,
                _ => StatusCode::ACCEPTED,
            },
            Some(12),
        )
    };
    let client = client(vec![full(), full(), full(), full()], TIMEOUT).await;
    assert_eq!(deliver(&client).await.0.expect("the replicas eventually accept it"), 12);
}

#[tokio::test]
async fn an_unaccepted_or_uncommitted_request_fails_at_the_deadline() {
    let busy = || mock_replica(|| StatusCode::SERVICE_UNAVAILABLE, None);
    let short = Duration::from_millis(500);
    let nobody = client(vec![busy(), busy()], short).await;
    let error = deliver(&nobody).await.0.expect_err("no replica accepts it");
    assert!(matches!(error, OperatorClientError::Unanswered(_)), "{error}");
    let taken =
        client(vec![mock_replica(|| StatusCode::ACCEPTED, None), busy()], Duration::from_secs(3)).await;
    let error = deliver(&taken).await.0.expect_err("it is never committed");
    assert!(
        matches!(&error, OperatorClientError::NotCommitted { taken: 1, given: 2, said: response } if response.len() == 1),
        "{error}"
    );
}

#[tokio::test]
async fn active_stops_need_f_plus_one_matching_replicas() {
    let stopped = |counters: &[u64]| {
        let mut status = snapshot();
        status.targets[0].stopped_by = counters
            .iter()
            .map(|counter| StopStatus {
                reason: None,
                until_ms: None,
                operator: "bea".to_owned(),
                mode: Mode::Hold,
                keyid: operator_keys()[1].public().id(),
                counter: *counter,
                since_ms: None,
            })
            .collect();
        status
    };
    let serving = |status: StatusSnapshot| Router::new().route("/v1/status", get(async move || Json(status)));
    let pool = snapshot().targets[0].target.clone();
    // A malicious replica reports a stop that no operator issued, so that resuming it would also lift a later
    // stop.
    let replicas = vec![
        serving(stopped(&[u64::MAX])),
        serving(stopped(&[5])),
        unresponsive_replica(),
        serving(stopped(&[5])),
    ];
    let client = client(replicas, TIMEOUT).await;
    let these = |name| TargetSelection::These([name].into());
    let in_force = client.fetch_active_stops(&these(pool.clone()), &verified_root(), |_, _| {}).await;
    let in_force = in_force.expect("two of four replicas agree");
    assert_eq!((in_force.said_by, in_force.stops[&pool][0].counter), (2, 5));
    let unknown = client.fetch_active_stops(&these(target()), &verified_root(), |_, _| {}).await;
    assert!(matches!(unknown, Err(OperatorClientError::UnknownTarget(_))), "{unknown:?}");
}

#[tokio::test]
async fn policies_are_returned_once_enough_replicas_serve_the_awaited_version() {
    let served = |in_force: &[u8]| {
        let status = PoliciesStatus { in_force: Digest::of(in_force), ..PoliciesStatus::default() };
        ServedPolicies { status, text: String::new() }
    };
    let serving =
        |served: ServedPolicies| Router::new().route("/v1/policies", get(async move || Json(served)));
    // One replica is malicious, and one has not applied the change yet.
    let new = served(b"new");
    let old = served(b"old");
    let replicas =
        vec![serving(served(b"a lie")), serving(new.clone()), serving(old.clone()), serving(new.clone())];
    let client = client(replicas, TIMEOUT).await;
    let changed = |response: &ServedPolicies| response.status.in_force != old.status.in_force;
    let response = client.await_policies(&verified_root(), changed, |_, _| {}).await;
    assert_eq!(response.expect("two of four replicas agree"), new);
}

#[tokio::test]
async fn each_refusal_of_a_root_is_reported_once() {
    let answering =
        |status: StatusCode, body: Value| Router::new().route("/v1/roots", post((status, Json(body))));
    let refusing = || answering(StatusCode::CONFLICT, json!({"error": "an agent is too old"}));
    let before = verified_root();
    let envelope = signed_envelope(ROOT_TYPE, next_root().to_bytes(), &owner_keys());
    let next = VerifiedRoot::verify_successor(before.as_predecessor(), &envelope).expect("it follows");
    for other in [refusing(), answering(StatusCode::OK, json!({"status": "accepted"}))] {
        let client = client(vec![refusing(), other], TIMEOUT).await;
        let mut reports = 0;
        client.submit_root(&before, &next, |_, _| reports += 1).await.expect_err("no replica queues it");
        assert_eq!(reports, 2);
    }
}

#[tokio::test]
async fn an_older_replicas_unpaged_status_is_read_even_above_the_page_size_limit() {
    let body = serde_json::to_string(&snapshot()).expect("it is JSON")
        + &" ".repeat(super::endpoint::RESPONSE_LIMITS.body_bytes);
    let earlier = Router::new().route("/v1/status", get(body));
    let client = client(vec![earlier], TIMEOUT).await;
    let (_, time) =
        client.fetch_counter_and_time(Digest::ZERO, &verified_root(), |_, _| {}).await.expect("it answers");
    assert_eq!(time, snapshot().agreed_time_ms);
}

#[tokio::test]
async fn paged_policies_match_the_unpaged_policies_of_an_older_replica() {
    let served = ServedPolicies { status: PoliciesStatus::default(), text: "onetwo".to_owned() };
    let page = async |RawQuery(query): RawQuery| {
        let (text, next) =
            if query.as_deref() == Some("offset=3") { ("two", None) } else { ("one", Some(3)) };
        Json(PoliciesPage {
            status: PoliciesStatus::default(),
            digest: Digest::of(b"onetwo"),
            text: text.to_owned(),
            next,
        })
    };
    let earlier = Router::new().route("/v1/policies", get(Json(served.clone())));
    let client = client(vec![Router::new().route("/v1/policies/text", get(page)), earlier], TIMEOUT).await;
    assert_eq!(
        client.await_policies(&verified_root(), |_| true, |_, _| {}).await.expect("both agree"),
        served
    );
}

#[tokio::test]
async fn heads_are_read_one_shard_at_a_time() {
    let heads = async |RawQuery(query): RawQuery| {
        let shard =
            query.and_then(|query| query.strip_prefix("shard=")?.parse().ok()).filter(|shard| *shard < 3);
        let head =
            shard.map(|shard| certified_head(&Head { shard: Shard::new(shard), ..head(8, Mode::Hold) }));
        Json(json!({"heads": Vec::from_iter(head.map(|head| head.envelope().clone()))}))
    };
    let replica = || Router::new().route("/v1/heads", get(heads));
    let client = client(vec![replica(), unresponsive_replica(), replica()], TIMEOUT).await;
    let mark = |shard| HeadMark { shard: Shard::new(shard), number: HeadNumber::new(8) };
    for (marks, expected) in [(vec![mark(0), mark(2)], vec![0, 2]), (vec![], vec![0, 1, 2])] {
        let heads = client.await_heads(&marks, &verified_root()).await.expect("they are served");
        assert!(heads.iter().map(|head| head.document().shard).eq(expected.into_iter().map(Shard::new)));
    }
}

#[tokio::test]
async fn a_later_root_is_adopted_once_a_majority_of_the_replicas_serve_it() {
    let next = || signed_envelope(ROOT_TYPE, next_root().to_bytes(), &owner_keys());
    let serving = || Router::new().route("/v1/roots/2", get(next()));
    let restarting = || {
        let is_up = Arc::new(AtomicBool::new(false));
        let answer = move || async move {
            let was_up = is_up.swap(true, Ordering::Relaxed);
            was_up.then(next).ok_or(StatusCode::SERVICE_UNAVAILABLE)
        };
        Router::new().route("/v1/roots/2", get(answer))
    };
    let forging = || Router::new().route("/v1/roots/2", get(forged_root()));
    let down = || Router::new().fallback(StatusCode::SERVICE_UNAVAILABLE);
    for (replicas, epoch) in [
        (vec![serving(), serving(), serving(), down()], 2),
        (vec![serving(), serving(), Router::new(), Router::new()], 1),
        (vec![forging(), forging(), forging(), forging()], 1),
        (vec![Router::new(), Router::new(), down(), unresponsive_replica()], 1),
        (vec![serving(), Router::new(), restarting(), restarting()], 2),
        (vec![serving()], 2),
    ] {
        let client = client(replicas, TIMEOUT).await;
        let roots = client.fetch_root_chain(verified_root()).await;
        assert_eq!(roots.newest_root().committee().epoch(), Epoch::new(epoch));
        assert!(!client.time_left().is_zero(), "replicas that are down must not use up the deadline");
    }
}
