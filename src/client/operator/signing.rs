//! Signs an operator's request and waits until it is committed.
//!
//! A key's request counters must increase in log order (FOLD-O2), so some concurrent requests are refused for
//! a stale counter. Such a request can never take effect, so a stop, a resume, a proposal or a request to
//! disable a proposer is signed again with a higher counter. Other requests are not retried, because the
//! concurrent request that was committed first may have been meant to cancel them. A counter given with
//! `--counter` is never replaced.
//!
//! A request is valid in one epoch only. If that epoch ends without it, it is signed again for the next one.

use std::time::Duration;

use super::OperatorSession;
use crate::{
    ClientError, ClusterConnection, CommittedRequest, OperatorClientError, Progress, ProgressLevel,
    SubmitResponse, error::is_unknown_request,
};
use quorate_config::{PolicyFile, signer::PORTABLE_MESSAGE_BYTES};
use quorate_documents::{root::VerifiedRoot, rules::Rules};
use quorate_knowledge::{
    conduct::Motion,
    operator_request::{
        MAX_TARGET_CHANGE_BYTES, OPERATOR_REQUEST_TYPE, OperatorAction, OperatorRequest, REQUEST_LIFETIME,
    },
    proposal::ProposalAction,
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Digest, Envelope, Millis, UnixMillis, encode_pae};

/// How long an operator's signature on a policy change or another proposal stays valid. It gives the other
/// owners' operators a working day to review.
const PROPOSAL_SIGNATURE_LIFETIME: Millis = Millis::from_secs(86_400);

/// The upper bound of the backoff before the first retry of a refused request. It doubles after each refusal,
/// up to [`MAX_BACKOFF`].
const FIRST_BACKOFF: Duration = Duration::from_millis(50);

/// The maximum backoff: long enough to spread out hundreds of concurrent commands, and short enough for an
/// emergency stop.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The delay before a request that the replicas refused for its epoch is sent again.
const EPOCH_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How to continue with a request whose epoch ended before its outcome arrived.
enum StepAfterEpochChange {
    /// Sign it for the new epoch. `may_be_duplicate` is set if the first copy may have been committed too.
    SignAgain { may_be_duplicate: bool },
    /// Ask the replicas for the outcome of the first copy.
    LookUpOutcome,
}

/// How often the replicas refused one delivery of a request.
#[derive(Default)]
struct RefusalCounts {
    /// The refusals because the request is for another epoch than the replica's.
    for_epoch: usize,
    for_other_reasons: usize,
}

impl RefusalCounts {
    fn record(&mut self, response: &SubmitResponse) {
        if response.is_other_epoch() {
            self.for_epoch += 1;
        } else if matches!(response, SubmitResponse::Refused(_)) {
            self.for_other_reasons += 1;
        }
    }

    /// Returns whether the epoch is the sole reason for refusal, or f + 1 replicas give it. One faulty
    /// replica can then neither hide the others' reason, nor end the retries with a reason of its own.
    fn blames_epoch(&self, root: &VerifiedRoot) -> bool {
        let is_sole_reason = self.for_epoch > 0 && self.for_other_reasons == 0;
        is_sole_reason || self.for_epoch >= root.committee().size().weak_quorum()
    }
}

impl OperatorSession {
    /// Signs the request, sends it to all replicas and waits until it is committed.
    pub async fn commit(
        &self,
        request: OperatorAction,
    ) -> Result<(OperatorRequest, CommittedRequest), ClientError> {
        self.commit_from(&mut self.replicas.root.clone(), request).await
    }

    /// Signs and sends the request, and returns it with its committed outcome. Updates `root` if a new epoch
    /// starts meanwhile. The error is [`ClientError::OutcomeUnknown`] if the old epoch may have committed it.
    pub(super) async fn commit_from(
        &self,
        root: &mut VerifiedRoot,
        request: OperatorAction,
    ) -> Result<(OperatorRequest, CommittedRequest), ClientError> {
        let mut may_be_committed = false;
        let result = self.commit_across_epochs(root, request, &mut may_be_committed).await;
        result.map_err(
            |error| if may_be_committed { ClientError::OutcomeUnknown(Box::new(error)) } else { error },
        )
    }

    /// Signs and sends the request until it has an outcome, and returns both. It may be signed again after a
    /// new epoch, and after the errors that [`Self::retry_reason`] accepts, such as a stale counter (the
    /// key's request sequence number).
    ///
    /// Sets `may_be_committed` while the outcome of a copy from an earlier epoch is unknown.
    async fn commit_across_epochs(
        &self,
        root: &mut VerifiedRoot,
        request: OperatorAction,
        may_be_committed: &mut bool,
    ) -> Result<(OperatorRequest, CommittedRequest), ClientError> {
        let ClusterConnection { client, progress, .. } = &self.replicas;
        let mut backoff = FIRST_BACKOFF;
        // The counter of the last refused attempt, or 0 before the first.
        let mut refused_counter = 0;
        loop {
            let (signed, envelope) = self.sign(request.clone(), refused_counter, root).await?;
            let digest = Digest::of(&signed.to_bytes());
            let delivered = match client.within_epoch(root, self.deliver(&signed, &envelope, root)).await {
                Ok(delivered) => delivered,
                // A new epoch started first, and it is unknown whether the old one committed the request.
                Err(next_root) => {
                    *root = *next_root;
                    *may_be_committed = true;
                    let next_step = self.step_after_epoch_change(&request, signed.counter, root).await?;
                    match next_step {
                        StepAfterEpochChange::SignAgain { may_be_duplicate } => {
                            *may_be_committed = may_be_duplicate;
                            progress.report(
                                ProgressLevel::Step,
                                "a new epoch has started; signing the request again",
                            );
                            continue;
                        }
                        StepAfterEpochChange::LookUpOutcome => {
                            let outcome = client.await_outcome(&envelope, digest, root).await;
                            *may_be_committed = !matches!(outcome, Err(OperatorClientError::Refused(_)));
                            outcome
                        }
                    }
                }
            };
            let error = match delivered {
                Ok(committed) => return Ok((signed, committed)),
                Err(error) => error,
            };
            match self.retry_reason(&request, &error) {
                Some(why) if client.time_left() > backoff => progress.report(ProgressLevel::Step, why),
                Some(_) | None => return Err(error.into()),
            }
            tokio::time::sleep(with_jitter(backoff, digest)).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
            refused_counter = signed.counter;
        }
    }

    /// Decides how to continue with a request that was signed with `counter` in the epoch before that of
    /// `root`, and whose outcome is unknown.
    async fn step_after_epoch_change(
        &self,
        request: &OperatorAction,
        counter: u64,
        root: &VerifiedRoot,
    ) -> Result<StepAfterEpochChange, ClientError> {
        // A stop is urgent, and a second copy does no harm, so it is signed again without a lookup. That
        // needs a new counter, so it is impossible if the user chose the counter.
        let may_choose_counter = self.counter.is_none();
        if may_choose_counter && request.stopped_targets().is_some() {
            return Ok(StepAfterEpochChange::SignAgain { may_be_duplicate: true });
        }
        if self.replicas.client.has_used_counter(self.key_id(), counter, root).await? {
            // This request may be the one that used the counter.
            Ok(StepAfterEpochChange::LookUpOutcome)
        } else {
            // The old epoch ended without the request.
            Ok(StepAfterEpochChange::SignAgain { may_be_duplicate: false })
        }
    }

    /// Returns the message for the user if the request should be signed again after this error, or else
    /// `None`.
    fn retry_reason(&self, request: &OperatorAction, error: &OperatorClientError) -> Option<&'static str> {
        // A counter that the user chose is never replaced.
        if self.counter.is_some() {
            return None;
        }
        let lost_race = self.retries_stale_counter(request) && error.is_stale_counter_error();
        if lost_race || error.is_identical_request() {
            Some(
                "another request was committed first; retrying with a higher counter (the key's request sequence number)",
            )
        } else if error.is_expired() {
            Some("the agreed time has caught up after an outage; signing the request again")
        } else {
            None
        }
    }

    /// Returns whether the request is signed again if a concurrent one used a higher counter. That applies to
    /// a stop, a resume, a new proposal and disabling a proposer, unless the user chose the counter. It is
    /// unsafe for other requests, because the concurrent one may have been meant to cancel them.
    const fn retries_stale_counter(&self, request: &OperatorAction) -> bool {
        self.counter.is_none()
            && matches!(
                request,
                OperatorAction::Stop { .. }
                    | OperatorAction::StopWithDetails { .. }
                    | OperatorAction::Resume { .. }
                    | OperatorAction::Proposal {
                        action: ProposalAction::Submit(_) | ProposalAction::Disable { .. }
                    }
            )
    }

    /// Sends the request and waits for its outcome. It is sent again while the replicas refuse it for its
    /// epoch: either they are about to start that epoch, or the caller is about to discover theirs.
    async fn deliver(
        &self,
        signed: &OperatorRequest,
        envelope: &Envelope,
        root: &VerifiedRoot,
    ) -> Result<CommittedRequest, OperatorClientError> {
        let ClusterConnection { client, progress, .. } = &self.replicas;
        let digest = Digest::of(&signed.to_bytes());
        let mut print = progress.of_responses();
        loop {
            let mut refusals = RefusalCounts::default();
            let on_response = |replica: &str, response: &SubmitResponse| {
                refusals.record(response);
                // A refusal that leads to another attempt would only alarm the user.
                if !self.leads_to_retry(&signed.request, response) {
                    print(replica, response);
                }
            };
            let delivered = client.deliver_request(envelope, digest, root, on_response).await;
            let is_refused = matches!(delivered, Err(OperatorClientError::Refused(_)));
            let is_between_epochs = is_refused && refusals.blames_epoch(root);
            let has_time_to_retry = client.time_left() > MAX_BACKOFF;
            if !(is_between_epochs && has_time_to_retry) {
                return delivered;
            }
            tokio::time::sleep(EPOCH_RETRY_INTERVAL).await;
        }
    }

    /// Returns whether this session handles the response by sending `request` again, or another in its place.
    fn leads_to_retry(&self, request: &OperatorAction, response: &SubmitResponse) -> bool {
        // If the cluster does not support a stop with details, a plain stop is sent.
        let falls_back = matches!(request, OperatorAction::StopWithDetails { .. })
            && matches!(response, SubmitResponse::Refused(why) if is_unknown_request(why));
        let gets_new_counter = self.retries_stale_counter(request) && response.is_stale_counter_error();
        response.is_other_epoch() || falls_back || gets_new_counter
    }

    /// Signs the request. Unless `--counter` was given, the request's counter is higher than both the newest
    /// counter that this key has used and `refused_counter`.
    async fn sign(
        &self,
        request: OperatorAction,
        refused_counter: u64,
        root: &VerifiedRoot,
    ) -> Result<(OperatorRequest, Envelope), ClientError> {
        let ClusterConnection { client, progress, .. } = &self.replicas;
        let committee = root.committee();
        let (last_counter, agreed_time) =
            client.fetch_counter_and_time(self.key.public().id(), root, progress.of_responses()).await?;
        let now = request_time(agreed_time, wall_clock(), progress);
        // A signature that waits for other owners' signatures lasts longer. A drill keeps the short lifetime.
        let lifetime = match &request {
            OperatorAction::Conduct { motion: Motion::Drill { .. } | Motion::EndDrill {} } => {
                REQUEST_LIFETIME
            }
            OperatorAction::ChangePolicies { .. } | OperatorAction::Conduct { .. } => {
                PROPOSAL_SIGNATURE_LIFETIME
            }
            OperatorAction::Stop { .. }
            | OperatorAction::Resume { .. }
            | OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }
            | OperatorAction::Approve { .. }
            | OperatorAction::Reject { .. }
            | OperatorAction::Suspend { .. }
            | OperatorAction::Relearn { .. }
            | OperatorAction::StopWithDetails { .. }
            | OperatorAction::Proposal { .. }
            | OperatorAction::WithdrawPolicies {} => REQUEST_LIFETIME,
        };
        // After an outage, `now` may be the agreed time, which is then behind. A stop that counted from it
        // would expire or end too early, so a stop uses the local clock if that is later.
        let is_stop = request.stopped_targets().is_some();
        let valid_from = if is_stop { now.max(wall_clock()) } else { now };
        // The counter is normally the current time. But an earlier request may have used a later time, if it
        // was signed on a machine whose clock was ahead.
        let lowest_unused = last_counter.max(refused_counter).saturating_add(1);
        let signed = OperatorRequest {
            v: 1,
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            counter: self.counter.unwrap_or(now.as_millis().max(lowest_unused)),
            expires_at: valid_from.plus(lifetime),
            request,
        };
        let by_digest = self.should_sign_by_digest(&signed).await?;
        let envelope = signed.sign_with(self.key_id(), by_digest, |message| self.key.sign(message))?;
        let bytes = envelope.to_json().len();
        if bytes > MAX_TARGET_CHANGE_BYTES {
            return Err(ClientError::RequestTooLarge(bytes));
        }
        Ok((signed, envelope))
    }

    /// Returns whether the request may be too long for an external signer, and the cluster accepts a signature
    /// over its digest (FOLD-O25).
    async fn should_sign_by_digest(&self, request: &OperatorRequest) -> Result<bool, ClientError> {
        let length = encode_pae(OPERATOR_REQUEST_TYPE, &request.to_bytes()).len();
        let is_external_signer = self.key.secret_key().is_none();
        if !is_external_signer || length <= PORTABLE_MESSAGE_BYTES {
            return Ok(false);
        }
        // A first root does not state its rules, so they are then read from the policies.
        let rules = match self.replicas.root.root().known_rules() {
            Some(number) => Rules::from_number(number),
            None => {
                let served = self.replicas.await_policies(|_| true).await?;
                PolicyFile::parse("the policies in force", &served.text)
                    .ok()
                    .map(|file| file.placeholder_genesis().rules)
            }
        };
        // Signatures over a digest were introduced together with authentication by key, in rules 3.
        Ok(rules.is_some_and(Rules::authenticates_by_key))
    }
}

/// Returns a random fraction of `backoff`. Concurrent requests have different digests, so the first byte of a
/// request's digest serves as the random number.
fn with_jitter(backoff: Duration, request: Digest) -> Duration {
    backoff * u32::from(request.as_bytes()[0]) / 256
}

/// The maximum difference between the local clock and the cluster's agreed time. Beyond it, requests use the
/// agreed time.
///
/// The tolerance is needed because agreed time advances only once per window, and not at all without
/// telemetry.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(120);

/// Returns the time from which a request's expiry is computed. It is normally the local time `wall`. If the
/// two differ by more than [`CLOCK_TOLERANCE`], it is the cluster's `agreed` time instead, provided that
/// there is one.
fn request_time(agreed: UnixMillis, wall: UnixMillis, progress: &Progress) -> UnixMillis {
    let ahead = wall.since(agreed);
    let behind = agreed.since(wall);
    // The agreed time is zero until the cluster has agreed on one.
    if agreed == UnixMillis::ZERO || ahead.max(behind) <= CLOCK_TOLERANCE {
        return wall;
    }
    let (difference, direction) = if ahead > behind { (ahead, "ahead of") } else { (behind, "behind") };
    let seconds = difference.as_millis() / 1000;
    progress.report(
        ProgressLevel::Step,
        format_args!(
            "this machine's clock is {seconds} s {direction} the cluster's agreed time; using the \
             agreed time for the request"
        ),
    );
    agreed
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Arc, Mutex},
        time::Duration,
    };

    use axum::{
        Json, Router,
        extract::Path,
        http::StatusCode,
        routing::{get, post},
    };
    use serde_json::json;

    use super::{Digest, Envelope, OperatorAction, OperatorRequest, OperatorSession};
    use crate::{ClusterConnection, Diagnosis as _, ErrorKind, OperatorClient};
    use quorate_api::testing::snapshot;
    use quorate_documents::fixtures::{operator_keys, roots};
    use quorate_knowledge::{
        log::refusal::OperatorRefusal,
        operator_request::{AllTargets, StopMode, TargetSelection},
    };
    use quorate_runtime::http::client::HttpClient;

    const STOP_ACTION: OperatorAction =
        OperatorAction::Stop { targets: TargetSelection::All(AllTargets::All), mode: StopMode::Hold };

    /// Submits a stop request to a mock replica that refuses it twice: first on submission, and then in the
    /// state machine after it is committed. Returns the request counter of each attempt.
    async fn commit_stop_with_refusals(
        why: &OperatorRefusal,
        counter: Option<u64>,
    ) -> (Result<(), ErrorKind>, Vec<u64>) {
        let counters = Arc::new(Mutex::new(Vec::new()));
        let sent = Arc::clone(&counters);
        let text = why.to_string();
        let receive = post(async move |Json(envelope): Json<Envelope>| {
            let request: OperatorRequest =
                serde_json::from_slice(envelope.unverified_body()).expect("a request");
            let mut sent = sent.lock().expect("no panic");
            sent.push(request.counter);
            (
                if sent.len() == 1 { StatusCode::CONFLICT } else { StatusCode::ACCEPTED },
                Json(json!({"error": text})),
            )
        });
        let sent = Arc::clone(&counters);
        let reason = why.as_str();
        let text = why.to_string();
        let outcome = get(async move |Path(digest): Path<Digest>| {
            match sent.lock().expect("no panic").len() {
                0 | 1 => Err(StatusCode::NOT_FOUND),
                2 => Ok(Json(
                    json!({"digest": digest, "operator": "ana", "status": "refused", "reason": reason, "why": text}),
                )),
                _ => Ok(Json(
                    json!({"digest": digest, "operator": "ana", "status": "committed", "request": STOP_ACTION, "heads": []}),
                )),
            }
        });
        let routes = Router::new()
            .route("/v1/status", get(Json(snapshot())))
            .route("/v1/operator-requests", receive)
            .route("/v1/operator-requests/{digest}", outcome);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, routes).into_future());

        let client = OperatorClient::new(HttpClient::new(), &[url], Duration::from_secs(60));
        let replicas = ClusterConnection::with_roots(client, roots());
        let session = OperatorSession { replicas, key: operator_keys()[0].clone().into(), counter };
        let result = session.commit(STOP_ACTION).await.map(drop).map_err(|error| error.kind());
        (result, counters.lock().expect("no panic").clone())
    }

    #[tokio::test]
    async fn a_stop_refused_for_a_stale_counter_is_signed_again_with_a_higher_counter() {
        let (result, counters) =
            commit_stop_with_refusals(&OperatorRefusal::OldCounter { got: 1, last: 2 }, None).await;
        assert_eq!((result, counters.len()), (Ok(()), 3));
        assert!(counters.is_sorted_by(|earlier, later| earlier < later), "{counters:?}");
    }

    #[tokio::test]
    async fn a_stop_is_not_retried_with_an_explicit_counter_or_after_other_refusals() {
        for (why, counter) in [
            (OperatorRefusal::OldCounter { got: 1, last: 2 }, Some(1)),
            (OperatorRefusal::CounterAhead { got: 2, most: 1 }, None),
        ] {
            let (result, counters) = commit_stop_with_refusals(&why, counter).await;
            assert_eq!((result, counters.len()), (Err(ErrorKind::Refused), 1), "{why}");
        }
    }
}
