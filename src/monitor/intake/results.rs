//! What a monitor returns for a batch and for a window.

use std::collections::BTreeSet;

use crate::{
    point::{Batch, RefusalCounts, RefusalExamples},
    quota::QuotaLossesBySource,
    reason::{RefusalReason, describe_refusals},
};
use quorate_documents::observation::WindowSummary;
use quorate_types::{Digest, SourceId, WindowIndex};

/// How many points of a batch were accepted and refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngestOutcome {
    /// The number of accepted points, including duplicates.
    pub accepted: u64,
    /// The number of points refused by the decoder or the monitor, by reason.
    pub rejected: RefusalCounts,
    /// The first refused point for each reason.
    pub examples: RefusalExamples,
    /// The batch's sources that recently reached a quota. The ingest endpoint sets this field even if it
    /// responds before the monitor has processed the batch.
    pub over_quota: QuotaLossesBySource,
}

impl IngestOutcome {
    /// Returns the result of decoding alone, before the monitor has ingested the batch.
    #[must_use]
    pub fn from_decoded_batch(batch: &Batch) -> Self {
        Self {
            accepted: batch.len() as u64,
            rejected: batch.refusal_counts().clone(),
            examples: batch.refusal_examples().clone(),
            over_quota: QuotaLossesBySource::new(),
        }
    }

    /// Returns whether every point was refused for an invalid metric name, source or attribute. The next
    /// request will then fail in the same way.
    #[must_use]
    pub fn has_only_naming_errors(&self) -> bool {
        let is_name = |reason: &RefusalReason| {
            matches!(reason, RefusalReason::BadName | RefusalReason::BadSource | RefusalReason::BadAttribute)
        };
        self.accepted == 0 && !self.rejected.is_empty() && self.rejected.keys().all(is_name)
    }

    /// Describes the refused points, with a count and an example per reason. Returns `None` if all points
    /// were accepted.
    #[must_use]
    pub fn describe_refused_points(&self) -> Option<String> {
        let example = |reason: &RefusalReason| self.examples.get(reason).map(|example| example.text.as_str());
        (!self.rejected.is_empty()).then(|| describe_refusals(&self.rejected, example))
    }
}

/// The summary of a closed window, which accepts no more samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowResult {
    pub window: WindowIndex,
    /// The summary of the samples received in the window.
    pub summary: WindowSummary,
    /// The sources whose samples the monitor may have missed in this window.
    pub unseen: UnseenSources,
    /// The number of series omitted from the summary, because they did not fit or because the same identity
    /// also arrived with another metric kind.
    pub left_out: usize,
}

/// The sources whose samples a monitor may have missed in a window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnseenSources {
    /// Whether samples of any source may have been missed.
    pub anything: bool,
    /// The sources with a dedicated quota whose samples may have been missed.
    pub sources: BTreeSet<SourceId>,
    /// Whether samples of the sources without a dedicated quota may have been missed.
    pub others: bool,
    /// The sources for which missing samples do not prove that nothing was sent, because some points were
    /// lost or a relay has not confirmed delivery. The samples that did arrive are valid.
    pub unheard: BTreeSet<SourceId>,
    /// Whether data might also have been lost for further sources, which no policy names and which are too
    /// many to list in `unheard`. Missing samples then do not prove that such a source sent nothing.
    pub unheard_others: bool,
    /// The digest of the selection (the set of series to report) that filtered the window, if any. Other
    /// series were ignored.
    pub selection: Option<Digest>,
}

impl UnseenSources {
    /// Returns a value meaning that samples of any source may have been missed.
    #[must_use]
    pub fn all_sources() -> Self {
        Self { anything: true, ..Self::default() }
    }

    /// Returns whether no samples of the selected series were missed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self { selection: self.selection, ..Self::default() }
    }
}

/// The error for a request to close a window that is older than the oldest open one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("window {window} is already closed; the oldest open window is {oldest_open}")]
pub struct AlreadyClosed {
    pub window: WindowIndex,
    pub oldest_open: WindowIndex,
}
