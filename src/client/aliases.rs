//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{collections::BTreeMap, time::Duration};

use quorate_api::{SeriesList, ServedPolicies, status::StatusSnapshot};
use quorate_documents::{
    certified::Certified,
    plan::Plan,
    root::{Roots, VerifiedRoot},
};
use quorate_knowledge::{
    conduct::{ConductOverview, VerifiedCase},
    operator_request::TargetSelection,
};
use quorate_types::{Digest, Envelope, Epoch, KeyId, ReplicaIndex, TargetId, UnixMillis};

use crate::{
    ActiveStops, AwaitingPlan, ClusterTopology, CommittedRequest, OperatorClient, OperatorClientError,
    ReplicaClient, ReplicaClientError, ServedRoot, SubmitResponse,
};

quorate_types::aliases! {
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
    impl ReplicaClient: async fn advice(&self) -> Result<Vec<Envelope>, ReplicaClientError> = fetch_shadow_plans;
    impl ReplicaClient: async fn root(&self, epoch: Epoch) -> Result<Option<Vec<u8>>, ReplicaClientError> = fetch_root;
    impl ReplicaClient: async fn bundle(&self, digest: Digest) -> Result<Vec<u8>, ReplicaClientError> = fetch_bundle;
    impl ReplicaClient: async fn policies(&self) -> Result<ServedPolicies, ReplicaClientError> = fetch_policies;
    impl ReplicaClient: async fn series(&self) -> Result<SeriesList, ReplicaClientError> = fetch_series;
    impl ReplicaClient: async fn evidence(&self, digest: Digest) -> Result<String, ReplicaClientError> = fetch_evidence;
}
