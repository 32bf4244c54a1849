//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::path::PathBuf;

use quorate_knowledge::{
    fold::EpochContext,
    log::change::{FoldChange, MergedWindow},
};
use quorate_types::{Digest, Epoch, Height, Millis, TargetId, UnixMillis};

use crate::{
    EpochHistory, Membership, PendingMember, Replica, ReplicaError, ReplicaEvent,
    api::{
        ActivePolicies, AgentActivity, EpochMembers, KnownSeries, PendingDocuments, RefusedDocuments,
        RejectionStage, RequestLog, SubmissionKind, Submitter,
    },
    observability::metrics::Metrics,
};

quorate_types::aliases! {
    impl AgentActivity: fn last_asked(&self, target: &TargetId) -> Option<UnixMillis> = last_request_time;
    impl EpochHistory: fn journal(&self, epoch: Epoch) -> PathBuf = journal_path;
    impl EpochMembers: const fn parties['a](&'a self, in_force: &'a ActivePolicies) -> EpochContext<'a> = epoch_context;
    impl KnownSeries: fn see(&mut self, closed: &MergedWindow, most: usize) = record_window;
    impl Metrics: fn changed(&self, change: &FoldChange) = record_change;
    impl Metrics: fn plan_took(&self, took: Millis) = record_plan_latency;
    impl PendingDocuments: fn ordered(&self, digests: impl IntoIterator<Item = Digest>) = mark_ordered;
    impl PendingMember: async fn begins(self) -> Result<Membership, ReplicaError> = wait_for_epoch;
    impl RefusedDocuments: fn count(&self, kind: SubmissionKind, stage: RejectionStage, reason: &'static str) = increment;
    impl Replica: async fn watch[E](&mut self, tell: impl FnMut(ReplicaEvent) -> Result<(), E>, end: impl Future<Output = ()> + Unpin) -> Result<Option<ReplicaError>, E> = forward_events;
    impl RequestLog: fn note(&mut self, change: &FoldChange, height: Height) -> bool = record_outcome;
    impl Submitter: const fn waiting(&self) -> &PendingDocuments = pending_documents;
}
