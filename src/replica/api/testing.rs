//! A test harness that serves a replica's API for the fixture cluster and sends requests to it.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{Request, StatusCode},
};
use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio::sync::watch;
use tower::ServiceExt as _;

use super::{
    ActivePolicies, AgentActivity, AgentApi, ClosedEpoch, CommandSubmission, EpochMembers, RefusedDocuments,
    RequestLog, SubmissionReceiver, create_queues, router,
};
use quorate_consensus::InputRejection;
use quorate_documents::{
    fixtures::{agent_key, committee, policy_without_action, replica_keys, target, verified_root},
    genesis::{Genesis, Parameters},
    policy::{PolicyMode, Target, TargetKind},
    rules::Rules,
};
use quorate_execute::feed::Feed;
use quorate_knowledge::{
    fold::{OperatorState, ReplicatedState},
    log::{
        change::FoldChange,
        command::{ControlCommand, SharedBody},
    },
};
use quorate_runtime::http::openapi_check::assert_matches_openapi;
use quorate_types::{Evidence, Height, Millis};

pub(super) struct ApiHarness {
    pub(super) api: AgentApi,
    pub(super) feed: watch::Sender<Arc<Feed>>,
    /// The submitted commands, oldest first. A real control task would pass them to consensus.
    pub(super) taken: Vec<ControlCommand>,
    /// The reply that the mock consensus gives to each submission.
    pub(super) answer: Result<(), InputRejection>,
    submissions: Option<SubmissionReceiver>,
    operations: watch::Sender<Arc<OperatorState>>,
    requests: watch::Sender<Arc<RequestLog>>,
}

/// Returns a genesis with the fixture's target, which belongs to owner-0, and one policy without an action.
pub(crate) fn genesis() -> Genesis {
    let target = Target {
        id: target(),
        kind: TargetKind::Pool { initial: 3, min: 1, max: 12, max_step: 4 },
        cooldown: Millis::ZERO,
        plans_per_hour: 4,
        owner: "owner-0".to_owned(),
        agent: agent_key().public(),
        seen: Vec::new(),
        labels: Default::default(),
        mode: PolicyMode::Act,
    };
    let parameters = Parameters::for_window(Millis::from_secs(10));
    let policies = vec![policy_without_action("waiting")];
    Genesis {
        rules: Rules::NEWEST,
        parameters,
        targets: vec![target],
        sources: Vec::new(),
        policies,
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

/// Creates the API state of a replica that has not committed any block.
pub fn api_with_feed(feed: watch::Receiver<Arc<Feed>>) -> (AgentApi, SubmissionReceiver) {
    let operators = verified_root().operators().clone();
    let state =
        ReplicatedState::new(genesis(), committee(), operators.clone()).expect("the genesis is valid");
    let refused = RefusedDocuments::default();
    let (submitter, submissions) = create_queues(refused.clone());
    let api = AgentApi {
        feed,
        members: Arc::new(EpochMembers { operators, committee: committee(), key: replica_keys()[0].clone() }),
        in_force: watch::channel(ActivePolicies::new(&genesis())).1,
        // A watch channel's value stays readable after its sender is dropped.
        operations: watch::channel(Arc::new(state.operator_state().clone())).1,
        beliefs: watch::channel(Arc::new(state.target_view(0).into_iter().collect())).1,
        requests: watch::channel(Arc::default()).1,
        series: watch::channel(Arc::default()).1,
        evidence: watch::channel(Arc::default()).1,
        conduct: watch::channel(None).1,
        heard: AgentActivity::default(),
        submitter,
        refused,
        closed: ClosedEpoch::default(),
    };
    (api, submissions)
}

impl ApiHarness {
    /// Creates a replica whose mock consensus accepts every submission.
    pub(super) fn new() -> Self {
        let (feed, seen) = watch::channel(Arc::new(Feed::new(verified_root(), [target()])));
        let (requests, outcomes) = watch::channel(Arc::default());
        let (api, submissions) = api_with_feed(seen);
        let (operations, ordered) = watch::channel(Arc::clone(&api.operations.borrow()));
        let api = AgentApi { requests: outcomes, operations: ordered, ..api };
        let submissions = Some(submissions);
        Self { api, feed, taken: Vec::new(), answer: Ok(()), submissions, operations, requests }
    }

    /// Simulates the control task exiting.
    pub(super) fn stop(&mut self) {
        self.submissions = None;
    }

    /// Marks the agent's receipt with this counter as logged.
    pub(super) fn log_receipt(&self, counter: u64) {
        let taken = |operations: &mut Arc<OperatorState>| {
            Arc::make_mut(operations).consume_receipt_counter(0, agent_key().public().id(), counter)
        };
        self.operations
            .send_modify(|operations| assert!(taken(operations).is_some(), "it is not logged yet"));
    }

    /// Simulates an operator request being ordered in a block that this replica did not see.
    pub(super) fn simulate_ordered_request(&self, envelope: &[u8]) {
        let operators = verified_root().operators().clone();
        let mut state =
            ReplicatedState::new(genesis(), committee(), operators).expect("the genesis is valid");
        let command = ControlCommand::OperatorRequest { envelope: envelope.to_vec() }.encode();
        state.apply(&command.head, &SharedBody::new(&command.body));
        self.operations.send_replace(Arc::new(state.operator_state().clone()));
    }

    /// Simulates a restart by rebuilding the request log from the current state.
    pub(super) fn restart(&self) {
        let mut log = RequestLog::default();
        log.restore(&self.operations.borrow(), &self.api.members.operators);
        self.requests.send_replace(Arc::new(log));
    }

    /// Records `change` in the request log as committed at `height`.
    pub(super) fn record_change(&self, change: &FoldChange, height: Height) {
        self.requests.send_modify(|log| {
            Arc::make_mut(log).record_outcome(change, height);
        });
    }

    /// Applies `evidence` as if it had been ordered.
    pub(super) fn log_evidence(&mut self, evidence: Evidence) {
        let mut state = ReplicatedState::new(genesis(), committee(), verified_root().operators().clone())
            .expect("the genesis is valid");
        let command = ControlCommand::Evidence(evidence).encode();
        state.apply(&command.head, &SharedBody::new(&command.body));
        self.api.evidence = watch::channel(Arc::new(state.evidence().clone())).1;
    }

    /// Returns the number of documents rejected for this reason.
    pub(super) fn rejection_count(&self, reason: &str) -> u64 {
        self.api
            .refused
            .counts()
            .iter()
            .filter(|(_, _, why, _)| *why == reason)
            .map(|(.., count)| count)
            .sum()
    }

    pub(super) fn update_feed(&self, change: impl FnOnce(&mut Feed)) {
        self.feed.send_modify(|feed| change(Arc::make_mut(feed)));
    }

    pub(super) async fn get(&self, uri: &str) -> (StatusCode, Value) {
        self.send(Request::get(uri).body(Body::empty()).expect("a valid request")).await
    }

    /// Sends a GET request and returns the raw body, for responses that are not JSON.
    pub(super) async fn get_bytes(&self, uri: &str) -> (StatusCode, Vec<u8>) {
        let request = Request::get(uri).body(Body::empty()).expect("a valid request");
        send_bytes(self.api.clone(), request).await
    }

    pub(super) async fn post(&mut self, uri: &str, body: Vec<u8>) -> (StatusCode, Value) {
        let request = Request::post(uri).body(Body::from(body)).expect("a valid request");
        let api = self.api.clone();
        let Some(submissions) = &mut self.submissions else { return send(api, request).await };
        let control = async {
            while let Some(CommandSubmission { command, answer, .. }) = submissions.next().await {
                self.taken.push(
                    ControlCommand::decode(command.head(), &SharedBody::new(command.body()))
                        .expect("the command decodes"),
                );
                answer.send(self.answer).expect("the submitter is waiting");
            }
        };
        tokio::select! {
            answer = send(api, request) => answer,
            () = control => unreachable!("the submission queue stays open while the API exists"),
        }
    }

    async fn send(&self, request: Request<Body>) -> (StatusCode, Value) {
        send(self.api.clone(), request).await
    }
}

async fn send(api: AgentApi, request: Request<Body>) -> (StatusCode, Value) {
    let (status, body) = send_bytes(api, request).await;
    (status, serde_json::from_slice(&body).expect("the response is JSON"))
}

async fn send_bytes(api: AgentApi, request: Request<Body>) -> (StatusCode, Vec<u8>) {
    let method = request.method().to_string();
    let target = request.uri().to_string();
    let response = router(api).oneshot(request).await.expect("a router does not fail");
    let response = assert_matches_openapi(&method, &target, response).await;
    let status = response.status();
    let body = response.into_body().collect().await.expect("the body is in memory").to_bytes();
    (status, body.to_vec())
}
