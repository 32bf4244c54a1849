//! The statistics that the monitor's task publishes for the status, the metrics and the ingest endpoint.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use quorate_monitor::{
    Catalog, IngestOutcome, IngestTally, QuotaLossesBySource, RefusalReason, UnselectedSeries,
};

/// The monitor's statistics since it started.
#[derive(Debug, Default)]
pub struct MonitorCounters {
    accepted: AtomicU64,
    rejected: [AtomicU64; RefusalReason::ALL.len()],
    pub(super) overloaded: AtomicU64,
    pub(super) series: AtomicU64,
    pub(super) streams: AtomicU64,
    pub(super) sources: Mutex<IngestTally>,
    pub(super) over_quota: Mutex<Arc<QuotaLossesBySource>>,
    pub(super) unselected: Mutex<Arc<Vec<UnselectedSeries>>>,
    pub(super) catalog: Mutex<Arc<Catalog>>,
    pub(super) awaits_senders: AtomicBool,
}

impl MonitorCounters {
    /// Creates counters with the given per-source counts, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn from_tally(sources: IngestTally) -> Self {
        Self { sources: Mutex::new(sources), ..Self::default() }
    }

    /// Returns the number of accepted points, including duplicates from retries.
    #[must_use]
    pub fn accepted_points(&self) -> u64 {
        self.accepted.load(Relaxed)
    }

    pub fn rejected_points(&self) -> impl Iterator<Item = (RefusalReason, u64)> {
        RefusalReason::ALL.into_iter().zip(self.rejected.iter().map(|points| points.load(Relaxed)))
    }

    /// Returns the number of batches dropped because the queue was full.
    #[must_use]
    pub fn dropped_batch_count(&self) -> u64 {
        self.overloaded.load(Relaxed)
    }

    /// Returns the number of known series, as of the newest closed window.
    #[must_use]
    pub fn series_count(&self) -> u64 {
        self.series.load(Relaxed)
    }

    /// Returns the number of tracked cumulative streams, as of the newest closed window.
    #[must_use]
    pub fn stream_count(&self) -> u64 {
        self.streams.load(Relaxed)
    }

    /// Returns the counts for each source, as of the newest closed window.
    #[must_use]
    pub fn counts_by_source(&self) -> IngestTally {
        // The tally is always replaced as a whole, so a poisoned lock is safe to use.
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the sources that recently reached a quota, as of the newest closed window.
    #[must_use]
    pub fn sources_over_quota(&self) -> Arc<QuotaLossesBySource> {
        Arc::clone(&self.over_quota.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the series that no policy or target selects, as of the newest closed window.
    #[must_use]
    pub fn unselected_series(&self) -> Arc<Vec<UnselectedSeries>> {
        Arc::clone(&self.unselected.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the catalog of received metrics, as of the newest closed window.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns whether the newest closed window lacked a sender that is known from before a restart.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_senders(&self) -> bool {
        self.awaits_senders.load(Relaxed)
    }

    pub(super) fn record(&self, ingested: &IngestOutcome) {
        self.accepted.fetch_add(ingested.accepted, Relaxed);
        for (reason, points) in &ingested.rejected {
            self.rejected[*reason as usize].fetch_add(*points, Relaxed);
        }
    }
}
