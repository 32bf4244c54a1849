//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::sync::Arc;

use axum::http::{Extensions, StatusCode};
use quorate_documents::genesis::Genesis;
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{
    Batch, IngestOutcome, IngestTally, Origins, QuotaLossesBySource, UnselectedSeries, WindowResult,
};
use quorate_types::UnixMillis;
use tokio::sync::oneshot;

use crate::{
    body::{DecodeError, Encoding},
    endpoint::EndpointCounters,
    form::{BodyFormat, IngestProtocol},
    lineage::EventsOutcome,
    origins::SharedOrigins,
    otlp::OtlpFormat,
    permits::{AllowedSources, PermitPool, TenantQuota},
    task::{CloseError, IngestError, MonitorCounters, MonitorHandle, PendingClose},
};

quorate_types::aliases! {
    impl AllowedSources: fn check(extensions: &Extensions, batch: &Batch) -> Result<(), (StatusCode, String)> = check_sources_allowed;
    impl Encoding: fn of_header(header: Option<&str>) -> Result<Self, DecodeError> = from_header;
    impl EndpointCounters: fn dropped(&self) -> u64 = dropped_requests;
    impl EndpointCounters: fn refused(&self) -> u64 = refused_requests;
    impl EndpointCounters: fn overloaded(&self) -> u64 = overload_rejections;
    impl EndpointCounters: fn taken(&self) -> u64 = accepted_requests;
    impl EventsOutcome: fn as_decoded(batch: &Batch) -> Self = from_decoded_batch;
    impl IngestProtocol: fn form(self, content_type: Option<&str>) -> Result<BodyFormat, DecodeError> = body_format;
    impl MonitorCounters: fn overloads(&self) -> u64 = dropped_batch_count;
    impl MonitorCounters: fn series(&self) -> u64 = series_count;
    impl MonitorCounters: fn streams(&self) -> u64 = stream_count;
    impl MonitorCounters: fn sources(&self) -> IngestTally = counts_by_source;
    impl MonitorCounters: fn over_quota(&self) -> Arc<QuotaLossesBySource> = sources_over_quota;
    impl MonitorCounters: fn unselected(&self) -> Arc<Vec<UnselectedSeries>> = unselected_series;
    #[cfg(any(test, feature = "testing"))]
    impl MonitorCounters: fn of(sources: IngestTally) -> Self = from_tally;
    impl MonitorHandle: fn queue(&self, batch: Batch, client: Option<&AllowedSources>) -> Result<oneshot::Receiver<IngestOutcome>, IngestError> = enqueue_batch;
    impl MonitorHandle: fn select(&self, selection: Arc<SeriesSelection>) = set_selection;
    impl MonitorHandle: fn queued(&self) -> (usize, usize) = queued_batches_and_bytes;
    impl MonitorHandle: fn note_missed(&self, client: Option<&AllowedSources>, from: UnixMillis, to: UnixMillis) = record_missed_samples;
    impl MonitorHandle: fn name_sources(&self, genesis: &Genesis) = set_sources_from_genesis;
    impl OtlpFormat: fn of_content_type(content_type: Option<&str>) -> Result<Self, DecodeError> = from_content_type;
    impl PendingClose: async fn closed(&mut self) -> Result<WindowResult, CloseError> = wait_until_closed;
    impl PermitPool: fn of(&self, client: Option<&AllowedSources>) -> TenantQuota = quota_for;
    impl SharedOrigins: fn with[T](&self, access: impl FnOnce(&mut Origins) -> T) -> T = with_locked_origins;
}
