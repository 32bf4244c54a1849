//! `GET /v1/roots/{epoch}` returns the signed root that started an epoch. `POST /v1/roots` submits the root
//! for the next epoch.
//!
//! Invariant: a root that the committed state already rejects is never queued.

use axum::{
    Json, Router,
    body::Bytes,
    extract::{
        DefaultBodyLimit, Path, Query, State,
        rejection::{BytesRejection, PathRejection, QueryRejection},
    },
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::watch;

use super::{
    AgentApi, ApiError, RejectionStage, SubmissionKind, agent_activity::SILENCE_TIMEOUT, outdated_agents,
};
use quorate_api::routes;
use quorate_consensus::CLOSED_EPOCH_VIEW;
use quorate_consensus_io::task::ConsensusStatus;
use quorate_cycle::EpochEndProof;
use quorate_documents::{
    genesis::{Genesis, format_truncated_names},
    root::VerifiedRoot,
    rules::Rules,
};
use quorate_knowledge::{
    conduct::StandbyRootSummary,
    fold::{check_root_may_be_ordered, contains_standby_root, verify_next_root},
    log::{command::ControlCommand, refusal::RootRefusal},
};
use quorate_runtime::clock;
use quorate_types::{Committee, Digest, Envelope, Epoch, KeyId, MAX_ENVELOPE_BYTES};

const LOG_TARGET: &str = "quorate::replica::api::roots";

pub(super) fn router() -> Router<AgentApi> {
    let next = post(post_root).layer(DefaultBodyLimit::max(MAX_ENVELOPE_BYTES));
    Router::new().route(routes::NEXT_ROOT, next).route(routes::ROOT, get(get_root))
}

#[cfg(test)]
pub(super) fn describe(document: &mut super::OpenApiBuilder) {
    document
        .get("/v1/roots/{epoch}", "The signed root that started an epoch")
        .path_parameter::<Epoch>("epoch", "The epoch's number; the first is 1")
        .json_response::<Envelope>(200, "The root")
        .error_responses(&[(400, "The epoch is not a number"), (404, "This replica has no such root")]);
    document
        .post("/v1/roots", "Post the root for the next epoch")
        .query_parameters::<SubmitRootQuery>()
        .json_request_body::<Envelope>("The root, signed by owners of both the current and the next epoch")
        .json_response::<QueuedRootResponse>(
            200,
            "This replica has accepted and co-signed the root, or the root is already committed as the \
                 current root or as a standby root (a pre-signed next root that switches the consensus protocol)",
        )
        .json_response::<QueuedRootResponse>(
            202,
            "The root is queued for consensus, or it was accepted as a recovery root, which restarts \
                 the cluster after a lost quorum. The new epoch has started once `GET /v1/roots/EPOCH` \
                 returns the root",
        )
        .error_responses(&[
            (400, "A parameter is malformed"),
            (403, "Too few owners have signed the root, or it is not a valid successor of the current root"),
            (
                409,
                "The cluster could not continue with this root, or an active agent may be too old to \
                     support the root's rules version",
            ),
            (413, "The root is too large"),
            (
                503,
                "The queue is full, or the replica is shutting down: retry after `Retry-After`, or use \
                 another replica",
            ),
        ]);
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct SubmitRootQuery {
    /// Accept an upgrade to newer rules even if active agents do not support them.
    force: Option<bool>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "QueuedRoot"))]
struct QueuedRootResponse {
    /// The epoch that the root starts.
    epoch: Epoch,
    /// The SHA-256 digest of the root's body.
    digest: Digest,
    /// The status of the root: `accepted`, `queued` or `committed`.
    status: &'static str,
    /// The root with this replica's signature added, present only if the status is `accepted`. Post it to the
    /// next replica. It is queued once a quorum has signed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    envelope: Option<Envelope>,
}

/// The handle with which the API starts the next epoch after a lost quorum. It applies only if this replica
/// has closed the current epoch, that is, permanently stopped signing in it (rule CONS-E4).
#[derive(Clone, Debug)]
pub struct ClosedEpoch {
    /// The consensus status, which shows whether this replica has closed the epoch.
    pub consensus: watch::Receiver<ConsensusStatus>,
    /// The channel that receives the encoded record of how the epoch ended.
    pub ended: watch::Sender<Option<Bytes>>,
}

impl Default for ClosedEpoch {
    /// Creates a handle for an epoch that is not closed.
    fn default() -> Self {
        let (_, consensus) = watch::channel(ConsensusStatus::default());
        Self { consensus, ended: watch::Sender::new(None) }
    }
}

impl ClosedEpoch {
    /// Ends the current epoch with a recovery root, which the owners sign to restart the cluster after a lost
    /// quorum. Fails unless this replica has closed the epoch (permanently stopped signing in it).
    fn end_with_recovery_root(&self, next: &VerifiedRoot, committee: &Committee) -> Result<(), RootRefusal> {
        if self.consensus.borrow().forgotten != Some(CLOSED_EPOCH_VIEW) {
            return Err(RootRefusal::NotClosed(committee.epoch()));
        }
        let ending =
            borsh::to_vec(&EpochEndProof::from_recovery_root(next)).expect("writing to memory does not fail");
        self.ended.send_replace(Some(ending.into()));
        Ok(())
    }
}

/// Accepts a root for the next epoch. The response's status shows what happened:
///
/// - `committed`: the root is already in force.
/// - `accepted`: too few replicas have signed it, so it is returned with this replica's signature.
/// - `queued`: it was passed to consensus.
///
/// Two kinds of root are special. A standby root is stored for later use. A recovery root restarts a cluster
/// that has lost its quorum, so it bypasses consensus, although its status is `queued`.
#[tracing::instrument(target = LOG_TARGET, name = "root", skip_all)]
async fn post_root(
    State(api): State<AgentApi>,
    query: Result<Query<SubmitRootQuery>, QueryRejection>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, ApiError> {
    let Query(SubmitRootQuery { force }) = query?;
    let envelope = body?;
    let current_root = Arc::clone(api.feed.borrow().newest_root());
    if body_digest(&envelope) == Some(current_root.committee().root()) {
        // The root is already in force, so this is a repeated request.
        let epoch = current_root.committee().epoch();
        let digest = current_root.committee().root();
        return Ok(
            Json(QueuedRootResponse { epoch, digest, status: "committed", envelope: None }).into_response()
        );
    }
    // A standby root is signed in advance and stored, and does not start an epoch now.
    if contains_standby_root(&envelope) {
        return submit_standby_root(&api, &envelope, current_root.root().genesis).await;
    }

    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let context = api.members.epoch_context(&in_force);
    let next_root = verify_next_root(
        &envelope,
        context,
        current_root.root().genesis,
        &operations,
        Some(clock::wall_clock()),
    );
    let next_root = next_root.map_err(|why| reject_root(&api, &why))?;
    if force != Some(true)
        && let Some(rules) = next_root.root().rules.and_then(Rules::from_number)
    {
        check_agents_support_rules(&api, &in_force.genesis, rules)?;
    }

    let epoch = next_root.committee().epoch();
    let digest = next_root.committee().root();
    let queued = QueuedRootResponse { epoch, digest, status: "queued", envelope: None };
    // A recovery root follows a lost quorum, so consensus cannot order it.
    if next_root.root().recovery.is_some() {
        api.closed
            .end_with_recovery_root(&next_root, &api.members.committee)
            .map_err(|why| reject_root(&api, &why))?;
        return Ok((StatusCode::ACCEPTED, Json(queued)).into_response());
    }
    let has_enough_signatures = check_root_may_be_ordered(&next_root, context).is_ok();
    if !has_enough_signatures {
        // Add this replica's signature. The client takes the root from one replica to the next.
        let envelope = Some(next_root.add_replica_signature(&api.members.key));
        return Ok(Json(QueuedRootResponse { epoch, digest, status: "accepted", envelope }).into_response());
    }
    queue_root(&api, &next_root, &envelope).await?;
    Ok((StatusCode::ACCEPTED, Json(queued)).into_response())
}

/// Queues a verified root for consensus. The quota of pending documents is charged to its first signer.
async fn queue_root(api: &AgentApi, root: &VerifiedRoot, envelope: &[u8]) -> Result<(), ApiError> {
    let signer = root.envelope().signatures().first().map_or(KeyId::ZERO, |(signer, _)| *signer);
    let command = ControlCommand::Root { envelope: envelope.to_vec() };
    api.submitter.submit(SubmissionKind::Root, signer, command).await?;
    Ok(())
}

/// Returns the digest of an envelope's unverified body, or `None` if the envelope is malformed.
fn body_digest(envelope: &[u8]) -> Option<Digest> {
    let envelope = Envelope::from_json(envelope).ok()?;
    Some(Digest::of(envelope.unverified_body()))
}

/// Rejects an upgrade to `rules` if an agent that does not support them is active, or might be.
///
/// A single replica might not have seen that agent, but the check is still effective. A quorum must accept
/// new rules, and every quorum includes one of the f + 1 replicas that a working agent polls. Standby roots
/// (pre-signed next roots that switch the consensus protocol) need no check, because they cannot change the
/// rules.
fn check_agents_support_rules(api: &AgentApi, genesis: &Genesis, rules: Rules) -> Result<(), ApiError> {
    if rules == genesis.rules || !rules.requires_upgraded_agents() {
        return Ok(());
    }
    let outdated = outdated_agents::find_outdated_agents(api, rules);
    let seconds = SILENCE_TIMEOUT.as_millis() / 1_000;
    let mut targets: Vec<String> = outdated.targets.iter().map(ToString::to_string).collect();
    if outdated.unnamed {
        targets.push("an unnamed target (see `quorate cluster show`)".to_owned());
    }
    if targets.is_empty() && outdated.complete {
        // No outdated agent was seen, and every active agent has had time to send a request.
        return Ok(());
    }
    let has_seen_outdated_agent = !targets.is_empty();
    let why = if has_seen_outdated_agent {
        format!(
            "agents that are too old for {rules} are serving {}, and could roll plans back. Upgrade or \
                 stop them",
            format_truncated_names(&targets)
        )
    } else {
        format!(
            "this replica or its epoch started less than {seconds} s ago, so an agent that is too old \
                 for {rules} may not have contacted it yet. Check that all agents are upgraded"
        )
    };
    api.refused.increment(SubmissionKind::Root, RejectionStage::Api, "outdated_agents");
    Err(ApiError::Conflict(format!(
        "{why}, wait {seconds} s and submit the root again, or override this check with `quorate cluster submit --force`"
    )))
}

/// Validates a standby root (a pre-signed next root that switches the consensus protocol) and queues it for
/// ordering (rule COND-T3).
async fn submit_standby_root(api: &AgentApi, envelope: &[u8], genesis: Digest) -> Result<Response, ApiError> {
    // Standby roots are part of the conduct state, which rules 1 do not have.
    let conduct = api.conduct_state().map_err(|_| reject_root(api, &RootRefusal::STANDBY_TOO_SOON))?;
    let digest = body_digest(envelope);
    // The root is already stored, so this is a repeated request.
    if let Some(StandbyRootSummary { epoch, digest, .. }) =
        conduct.standby_roots().find(|root| Some(root.digest) == digest)
    {
        return Ok(
            Json(QueuedRootResponse { epoch, digest, status: "committed", envelope: None }).into_response()
        );
    }
    let in_force = Arc::clone(&api.in_force.borrow());
    let operations = Arc::clone(&api.operations.borrow());
    let parties = (api.members.epoch_context(&in_force), &*operations);
    let checked = conduct.check_standby_root(envelope, parties, genesis, Some(clock::wall_clock()));
    let StandbyRootSummary { epoch, digest, .. } = checked.map_err(|why| reject_root(api, &why))?;
    let command = ControlCommand::Root { envelope: envelope.to_vec() };
    // All standby roots share one quota of pending documents.
    api.submitter.submit(SubmissionKind::Root, KeyId::ZERO, command).await?;
    Ok((StatusCode::ACCEPTED, Json(QueuedRootResponse { epoch, digest, status: "queued", envelope: None }))
        .into_response())
}

/// Counts a refused root, and returns its error: 403 if it fails verification, and otherwise 409.
fn reject_root(api: &AgentApi, why: &RootRefusal) -> ApiError {
    api.refused.increment(SubmissionKind::Root, RejectionStage::Api, why.as_str());
    match why {
        RootRefusal::NotVerified(_) => ApiError::Refused(why.to_string()),
        RootRefusal::AlreadyEnded
        | RootRefusal::TooFewAccept { .. }
        | RootRefusal::Rules { .. }
        | RootRefusal::TooFewStay { .. }
        | RootRefusal::InForce(_)
        | RootRefusal::AgentKeyTaken(_)
        | RootRefusal::Expires(_)
        | RootRefusal::ParametersTooSoon
        | RootRefusal::NotClosed(_)
        | RootRefusal::Standby(_) => ApiError::Conflict(why.to_string()),
    }
}

async fn get_root(
    State(api): State<AgentApi>,
    path: Result<Path<u64>, PathRejection>,
) -> Result<Json<Envelope>, ApiError> {
    let Path(epoch) = path?;
    let root = api.feed.borrow().root(Epoch::new(epoch)).map(|root| root.envelope().clone());
    root.map(Json).ok_or_else(|| ApiError::NotFound(format!("this replica has no root for epoch {epoch}")))
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderMap, StatusCode};
    use serde_json::{Value, json};
    use tokio::sync::watch;

    use crate::api::{ActivePolicies, AgentActivity, testing::ApiHarness};
    use quorate_consensus::CLOSED_EPOCH_VIEW;
    use quorate_consensus_io::task::ConsensusStatus;
    use quorate_cycle::EpochEndProof;
    use quorate_documents::{
        fixtures::{
            agent_key, next_root, owner_keys, replica_keys, roots, signed_envelope, target, verified_root,
        },
        genesis::Genesis,
        root::{ROOT_TYPE, RecoveryPoint, Root, VerifiedRoot},
        rules::Rules,
    };
    use quorate_execute::feed::{AGENT_HEADER, Feed, TARGET_HEADER};
    use quorate_knowledge::log::command::ControlCommand;
    use quorate_runtime::clock::wall_clock;
    use quorate_types::{Digest, Height, UnixMillis};

    /// The request with which an agent of the first release polls for heads.
    const ANONYMOUS_POLL_URI: &str = "/v1/heads?shard=0&after=0&wait=0";

    /// Creates a replica that has run under these rules for a long time.
    fn replica_with_rules(rules: Rules) -> ApiHarness {
        let mut replica = ApiHarness::new();
        let genesis = Genesis { rules, ..replica.api.in_force.borrow().genesis.clone() };
        replica.api.in_force = watch::channel(ActivePolicies::new(&genesis)).1;
        replica.api.heard = AgentActivity::with_start_time(UnixMillis::new(0));
        replica
    }

    fn root_with_rules(rules: Rules) -> Vec<u8> {
        signed_envelope(
            ROOT_TYPE,
            Root { rules: Some(rules.number()), ..next_root() }.to_bytes(),
            &owner_keys(),
        )
    }

    /// Checks that the upgrade to rules 3 is rejected with the `expected` text, and accepted when forced.
    async fn assert_needs_force(replica: &mut ApiHarness, expected: &str) {
        let (status, body) = replica.post("/v1/roots", root_with_rules(Rules::Three)).await;
        assert_eq!(status, StatusCode::CONFLICT, "{body}");
        assert!(
            body["error"].as_str().is_some_and(|why| why.contains(expected) && why.contains("--force")),
            "{body}"
        );
        assert_eq!(replica.rejection_count("outdated_agents"), 1);
        let (status, body) = replica.post("/v1/roots?force=true", root_with_rules(Rules::Three)).await;
        assert_eq!((status, &body["status"]), (StatusCode::OK, &json!("accepted")));
    }

    #[tokio::test]
    async fn an_outdated_agent_blocks_a_rules_upgrade_and_the_error_names_its_target() {
        for (name, value) in
            [(TARGET_HEADER, target().to_string()), (AGENT_HEADER, agent_key().public().id().to_string())]
        {
            let mut replica = replica_with_rules(Rules::Two);
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().expect("a value"));
            replica.api.heard.record_supported_rules(&headers, false, wall_clock());
            assert_needs_force(&mut replica, target().as_str()).await;
            let expected = json!({"targets": [target()], "count": 1, "unnamed": false, "complete": true});
            assert_eq!(replica.get("/v1/outdated-agents?rules=3").await, (StatusCode::OK, expected));
            assert_eq!(replica.get("/v1/outdated-agents?rules=2").await.1["count"], 0);
            assert_eq!(replica.get("/v1/outdated-agents?rules=99").await.0, StatusCode::BAD_REQUEST);
        }
    }

    #[tokio::test]
    async fn an_unnamed_agent_blocks_a_rules_upgrade_but_the_cli_does_not() {
        let mut replica = replica_with_rules(Rules::Two);
        replica.get("/v1/heads").await;
        assert_eq!(replica.post("/v1/roots", root_with_rules(Rules::Three)).await.0, StatusCode::OK);
        replica.get(ANONYMOUS_POLL_URI).await;
        assert_needs_force(&mut replica, "an unnamed target").await;
    }

    #[tokio::test]
    async fn a_replica_that_has_just_started_refuses_a_rules_upgrade() {
        let mut replica = replica_with_rules(Rules::Two);
        replica.api.heard = AgentActivity::default();
        assert_needs_force(&mut replica, "started less than 60 s ago").await;
    }

    #[tokio::test]
    async fn outdated_agents_block_only_roots_that_require_upgraded_agents() {
        for (before, after) in
            [(Rules::One, Rules::Two), (Rules::Two, Rules::Two), (Rules::Three, Rules::Three)]
        {
            let mut replica = replica_with_rules(before);
            replica.get(ANONYMOUS_POLL_URI).await;
            let (status, body) = replica.post("/v1/roots", root_with_rules(after)).await;
            assert!(status.is_success(), "{before} to {after}: {body}");
        }
    }

    #[tokio::test]
    async fn a_root_is_served_by_its_epoch() {
        let replica = ApiHarness::new();
        assert_eq!(replica.get("/v1/roots/1").await, (StatusCode::OK, json!(verified_root().envelope())));
        let (status, body) = replica.get("/v1/roots/2").await;
        assert_eq!(status, StatusCode::NOT_FOUND);
        assert_eq!(body, json!({"error": "this replica has no root for epoch 2"}));
        assert_eq!(replica.get("/v1/roots/one").await.0, StatusCode::BAD_REQUEST);
    }

    #[tokio::test]
    async fn only_a_root_that_is_valid_for_the_next_epoch_is_queued() {
        let mut replica = ApiHarness::new();
        let signed =
            |root: &Root, owners: usize| signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys()[..owners]);
        let soon = Root { not_after: UnixMillis::new(1), ..next_root() };
        let short = "the root expires at 1970-01-01 00:00:00.001 UTC: it must remain valid for at least 24 more hours";
        for (envelope, status, reason, why) in [
            (b"{".to_vec(), StatusCode::FORBIDDEN, "not_verified", None),
            (signed(&next_root(), 2), StatusCode::FORBIDDEN, "not_verified", None),
            (signed(&soon, 4), StatusCode::CONFLICT, "expires", Some(short)),
        ] {
            let before = replica.rejection_count(reason);
            let (got, body) = replica.post("/v1/roots", envelope).await;
            assert_eq!(got, status, "{body}");
            assert!(why.is_none_or(|why| body == json!({"error": why})), "{body}");
            assert_eq!(replica.rejection_count(reason), before + 1);
        }
        assert_eq!(replica.taken, []);

        // If replicas may run older binaries, a quorum of them must co-sign the root, one after another.
        let genesis = Genesis { rules: Rules::One, ..replica.api.in_force.borrow().genesis.clone() };
        replica.api.in_force = watch::channel(ActivePolicies::new(&genesis)).1;
        replica.api.heard = AgentActivity::with_start_time(UnixMillis::new(0));
        let mut envelope = signed(&next_root(), 3);
        let (status, body) = replica.post("/v1/roots", envelope.clone()).await;
        assert_eq!((status, &body["status"]), (StatusCode::OK, &json!("accepted")));
        assert_eq!(replica.taken, []);
        envelope = serde_json::to_vec(&body["envelope"]).expect("it is an envelope");
        for key in &replica_keys()[1..3] {
            let before = verified_root();
            let next = VerifiedRoot::verify_successor(before.as_predecessor(), &envelope)
                .expect("it is a valid successor");
            envelope = next.add_replica_signature(key).to_json();
        }
        let (status, body) = replica.post("/v1/roots", envelope.clone()).await;
        assert_eq!((status, &body["status"]), (StatusCode::ACCEPTED, &json!("queued")));
        assert_eq!(replica.taken, [ControlCommand::Root { envelope: envelope.clone() }]);

        // A client that missed the start of the new epoch may resubmit the root.
        let mut roots = roots();
        roots.append_successor(&envelope).expect("the root was accepted");
        replica.update_feed(|feed| *feed = Feed::with_roots(roots, [target()]));
        let (status, body) = replica.post("/v1/roots", envelope).await;
        assert_eq!((status, &body["status"]), (StatusCode::OK, &json!("committed")));
        let (status, root) = replica.get("/v1/roots/2").await;
        assert_eq!((status, root["payload"] == Value::Null), (StatusCode::OK, false));
    }

    #[tokio::test]
    async fn a_recovery_root_is_accepted_only_for_a_closed_epoch() {
        let mut replica = ApiHarness::new();
        let recovery = RecoveryPoint { height: Height::new(7), state: Digest::ZERO, chunks: 1, bytes: 9 };
        let next = Root { recovery: Some(recovery), ..next_root() };
        let envelope = signed_envelope(ROOT_TYPE, next.to_bytes(), &owner_keys());
        let (status, body) = replica.post("/v1/roots", envelope.clone()).await;
        assert_eq!(status, StatusCode::CONFLICT);
        assert!(body["error"].as_str().is_some_and(|why| why.contains("cluster close")), "{body}");

        let consensus = ConsensusStatus { forgotten: Some(CLOSED_EPOCH_VIEW), ..ConsensusStatus::default() };
        replica.api.closed.consensus = watch::channel(consensus).1;
        let (status, body) = replica.post("/v1/roots", envelope).await;
        assert_eq!((status, &body["status"]), (StatusCode::ACCEPTED, &json!("queued")));
        assert_eq!(replica.taken, [], "a recovery root bypasses consensus");
        let ended = replica.api.closed.ended.borrow().clone().expect("the epoch is over");
        let ending: EpochEndProof = borsh::from_slice(&ended).expect("it was written");
        assert_eq!(ending.verify(&verified_root()).map(|root| root.root().clone()), Ok(next));
    }
}
