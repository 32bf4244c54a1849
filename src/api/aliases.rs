//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use axum::Router;
use quorate_documents::{
    certified::Certified,
    finding::Finding,
    genesis::{Genesis, Parameters},
    plan::Plan,
    root::{Operators, Roots, VerifiedRoot},
};
use quorate_knowledge::{
    conduct::{ConductOverview, VerifiedCase},
    fold::{ProvenOffence, ReplicatedState},
    operator_request::TargetSelection,
    windows::snapshot::{AdviceRecord, TrackRecord},
};
use quorate_monitor::IngestTally;
use quorate_plan::PlanningReport;
use quorate_runtime::http::server::TlsFiles;
use quorate_types::{
    Committee, CommitteeSize, Digest, Envelope, Epoch, KeyId, ReplicaIndex, TargetId, UnixMillis,
};

use crate::{
    SeriesList, ServedPolicies,
    client::{
        ActiveStops, AwaitingPlan, ClusterTopology, CommittedRequest, OperatorClient, OperatorClientError,
        ReplicaClient, ReplicaClientError, ServedRoot, SubmitResponse,
    },
    listener::{Expiry, ListenerConfig, ListenerFlags, ListenerMetrics, UnprotectedAddress},
    status::{
        AdviceStatus, AlarmKind, AwaitedApprovals, BlockedPolicyStatus, EvidenceStatus, FindingStatus,
        Margin, PoliciesStatus, QuotaLoss, RecordStatus, SourceStatus, StatusSnapshot, StoreState,
    },
    tokens::{Denial, GuardCounters, ListedToken, TokenGuard, TokenName, TokenScope, Tokens},
};

quorate_types::aliases! {
    impl AdviceStatus: fn of(policy: &str, record: &AdviceRecord) -> Self = from_record;
    impl AwaitedApprovals: fn missing(&self) -> u32 = missing_count;
    impl BlockedPolicyStatus: fn failing(state: &ReplicatedState) -> impl Iterator<Item = Self> = list_with_failing_plans;
    impl BlockedPolicyStatus: fn unseeing(report: &PlanningReport) -> impl Iterator<Item = Self> = list_without_data;
    impl EvidenceStatus: fn of(proven: ProvenOffence<'_>) -> Self = from_offence;
    impl FindingStatus: fn of(finding: &Finding) -> Self = from_finding;
    impl GuardCounters: fn of(&self, denial: Denial) -> u64 = denied_count;
    impl ListenerConfig: fn allows(&self, address: SocketAddr) -> Result<(), UnprotectedAddress> = check_address;
    impl ListenerFlags: fn tls(&self) -> Option<TlsFiles> = tls_files;
    impl ListenerMetrics: fn expiries(&self) -> Vec<Expiry> = credential_expiries;
    impl Margin: fn of(size: CommitteeSize, missing: BTreeSet<ReplicaIndex>, conduct: Option<&ConductOverview>, operators: &Operators) -> Self = compute;
    impl OperatorClient: async fn conduct(&self, root: &VerifiedRoot, is_awaited: impl Fn(&ConductOverview) -> bool, progress: impl FnMut(&str, &SubmitResponse)) -> Result<(Option<ConductOverview>, Vec<StatusSnapshot>), OperatorClientError> = await_conduct;
    impl OperatorClient: async fn conduct_after(&self, root: &VerifiedRoot, request: (KeyId, u64), progress: impl FnMut(&str, &SubmitResponse)) -> Result<ConductOverview, OperatorClientError> = conduct_after_request;
    impl OperatorClient: fn extended(&self, by: Duration) -> Self = with_extended_deadline;
    impl OperatorClient: async fn case(&self, replica: ReplicaIndex, root: &VerifiedRoot, progress: impl FnMut(&str, &SubmitResponse)) -> Result<VerifiedCase, OperatorClientError> = fetch_conduct_case;
    impl OperatorClient: async fn deliver(&self, envelope: &Envelope, digest: Digest, root: &VerifiedRoot, progress: impl FnMut(&str, &SubmitResponse)) -> Result<CommittedRequest, OperatorClientError> = deliver_request;
    impl OperatorClient: async fn root(&self, progress: impl FnMut(&str, &SubmitResponse)) -> Result<ServedRoot, OperatorClientError> = fetch_first_root;
    impl OperatorClient: async fn agents(&self, root: &VerifiedRoot, progress: impl FnMut(&str, &SubmitResponse)) -> Result<BTreeMap<TargetId, Vec<KeyId>>, OperatorClientError> = fetch_agent_keys;
    impl OperatorClient: async fn plan(&self, awaiting: &AwaitingPlan, roots: &Roots) -> Result<Certified<Plan>, OperatorClientError> = fetch_pending_plan;
    impl OperatorClient: async fn counter_and_time(&self, key: KeyId, root: &VerifiedRoot, progress: impl FnMut(&str, &SubmitResponse)) -> Result<(u64, UnixMillis), OperatorClientError> = fetch_counter_and_time;
    impl OperatorClient: async fn policies(&self, root: &VerifiedRoot, is_awaited: impl Fn(&ServedPolicies) -> bool, progress: impl FnMut(&str, &SubmitResponse)) -> Result<ServedPolicies, OperatorClientError> = await_policies;
    impl OperatorClient: fn given(&self) -> usize = replica_count;
    impl OperatorClient: async fn in_force(&self, targets: &TargetSelection, root: &VerifiedRoot, progress: impl FnMut(&str, &SubmitResponse)) -> Result<ActiveStops, OperatorClientError> = fetch_active_stops;
    impl OperatorClient: async fn awaiting(&self, root: &VerifiedRoot, progress: impl FnMut(&str, &SubmitResponse)) -> Result<Vec<AwaitingPlan>, OperatorClientError> = fetch_pending_plans;
    impl OperatorClient: async fn roots_after(&self, pinned: VerifiedRoot) -> Roots = fetch_root_chain;
    impl OperatorClient: async fn surroundings(&self, root: &VerifiedRoot, progress: impl FnMut(&str, &SubmitResponse)) -> ClusterTopology = fetch_topology;
    impl PoliciesStatus: fn of(state: &ReplicatedState) -> Self = from_state;
    impl RecordStatus: fn of(policy: &str, record: &TrackRecord) -> Self = from_track_record;
    impl ReplicaClient: async fn advice(&self) -> Result<Vec<Envelope>, ReplicaClientError> = fetch_shadow_plans;
    impl ReplicaClient: async fn root(&self, epoch: Epoch) -> Result<Option<Vec<u8>>, ReplicaClientError> = fetch_root;
    impl ReplicaClient: async fn bundle(&self, digest: Digest) -> Result<Vec<u8>, ReplicaClientError> = fetch_bundle;
    impl ReplicaClient: async fn policies(&self) -> Result<ServedPolicies, ReplicaClientError> = fetch_policies;
    impl ReplicaClient: async fn series(&self) -> Result<SeriesList, ReplicaClientError> = fetch_series;
    impl ReplicaClient: async fn evidence(&self, digest: Digest) -> Result<String, ReplicaClientError> = fetch_evidence;
    impl SourceStatus: fn all(tally: &IngestTally) -> Vec<Self> = list_from_tally;
    impl SourceStatus: fn mostly_refused(&self) -> Option<String> = rejected_points_warning;
    impl SourceStatus: fn stopped(&self) -> Option<String> = unknown_silence_message;
    impl SourceStatus: fn above_its_share(&self) -> Option<QuotaLoss<'_>> = quota_loss;
    impl StatusSnapshot: fn starting(committee: &Committee, me: ReplicaIndex, genesis: &Genesis, lag_max_heights: u64) -> Self = new_at_startup;
    impl StatusSnapshot: fn raise(&mut self, kind: AlarmKind, replica: &str, detail: String, now: UnixMillis) = raise_alarm;
    impl StatusSnapshot: fn weigh(&mut self, parameters: &Parameters, is_settled: bool) = update_service_level;
    impl StoreState: fn all() -> impl Iterator<Item = Self> = all_states;
    impl TokenGuard: fn expiries(&self) -> Vec<(TokenName, UnixMillis)> = token_expiries;
    impl TokenGuard: fn protect(self, routes: Router) -> Router = protect_routes;
    impl Tokens: fn listed(&self) -> &[ListedToken] = entries;
    impl Tokens: fn admit(&self, text: &str, scopes: &[TokenScope], now: UnixMillis) -> Result<&ListedToken, Denial> = authorize;
}
