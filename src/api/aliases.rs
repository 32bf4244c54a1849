//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{collections::BTreeSet, net::SocketAddr};

use axum::Router;
use quorate_documents::{
    finding::Finding,
    genesis::{Genesis, Parameters},
    root::Operators,
};
use quorate_knowledge::{
    conduct::ConductOverview,
    fold::{ProvenOffence, ReplicatedState},
    windows::snapshot::{AdviceRecord, TrackRecord},
};
use quorate_monitor::IngestTally;
use quorate_plan::PlanningReport;
use quorate_runtime::http::server::TlsFiles;
use quorate_types::{Committee, CommitteeSize, ReplicaIndex, UnixMillis};

use crate::{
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
    impl PoliciesStatus: fn of(state: &ReplicatedState) -> Self = from_state;
    impl RecordStatus: fn of(policy: &str, record: &TrackRecord) -> Self = from_track_record;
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
