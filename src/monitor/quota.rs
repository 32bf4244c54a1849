//! Tracks which sources recently reached a quota, for their exporters and for the status.
//!
//! Most quota losses are detected only when a window closes, after the response was sent, so they are
//! reported in later responses. This module does not enforce any quota.
//!
//! Invariant: the number of tracked sources is bounded, whatever names clients make up.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

use crate::{
    point::Batch,
    series::{MAX_SERIES_PER_SOURCE, MAX_SOURCES},
    streams::quota::MAX_STREAMS,
};
use quorate_types::{Millis, SourceId, UnixMillis};

/// How long data loss caused by a quota keeps being reported in responses. This exceeds any usual export
/// interval, so the exporter sees the warning in the response to its next request.
const QUOTA_WARNING_DURATION: Millis = Millis::from_secs(300);

/// The data that a source lost in the newest window in which it reached a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OverQuota {
    /// Data points refused because the source exceeded its series quota.
    pub too_many_series: u64,
    /// Data points refused because the source exceeded its memory quota.
    pub without_room: u64,
    /// Series that did not fit into the report.
    pub left_out: u64,
    /// Cumulative streams whose last value was evicted.
    pub forgotten: u64,
}

impl fmt::Display for OverQuota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let losses = [
            (
                self.too_many_series,
                format!("points exceeded the limit of {MAX_SERIES_PER_SOURCE} series per source"),
            ),
            (self.without_room, "points exceeded the memory quota".to_owned()),
            (self.left_out, "series did not fit into the report".to_owned()),
            (
                self.forgotten,
                format!(
                    "cumulative series were evicted from memory because they exceeded the limit of \
                         {MAX_STREAMS} per source"
                ),
            ),
        ];
        let losses: Vec<_> = losses
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{count} {what}"))
            .collect();
        write!(
            f,
            "reached a quota in the last 5 minutes: in one window {}; policies cannot read the dropped \
                 data, so send or select fewer series",
            losses.join(", ")
        )
    }
}

/// The sources that recently reached a quota, with what each lost.
pub type QuotaLossesBySource = BTreeMap<SourceId, OverQuota>;

impl Batch {
    /// Returns the entries of `all` whose sources have points in this batch.
    #[must_use]
    pub fn filter_quota_losses(&self, all: &QuotaLossesBySource) -> QuotaLossesBySource {
        if all.is_empty() {
            return QuotaLossesBySource::new();
        }
        let own = self.sources_without_repeats().filter_map(|source| all.get_key_value(source));
        own.map(|(source, over)| (source.clone(), *over)).collect()
    }
}

/// The data that sources have recently lost to their quotas.
#[derive(Clone, Debug)]
pub(crate) struct Quotas {
    /// The data that each source has lost to quotas since the newest window closed.
    lost: QuotaLossesBySource,
    /// Each source's most recent quota losses, with the end time of their window.
    reached: BTreeMap<SourceId, (OverQuota, UnixMillis)>,
}

impl Quotas {
    pub(crate) const fn new() -> Self {
        Self { lost: BTreeMap::new(), reached: BTreeMap::new() }
    }

    /// Returns the counts of data that a source has lost to quotas since the newest window closed. Call it
    /// only for a source that has series or that a policy or token names.
    pub(crate) fn losses_mut(&mut self, source: &SourceId) -> &mut OverQuota {
        self.lost.entry(source.clone()).or_default()
    }

    /// Returns whether there is capacity to track a source whose name a client may have made up.
    pub(crate) fn has_capacity_for(&self, source: &SourceId) -> bool {
        self.lost.len() + self.reached.len() < MAX_SOURCES
            || self.lost.contains_key(source)
            || self.reached.contains_key(source)
    }

    /// Publishes the losses of the window that ended at `close`, and expires old entries.
    pub(crate) fn close(&mut self, close: UnixMillis) {
        let lost =
            std::mem::take(&mut self.lost).into_iter().filter(|(_, lost)| *lost != OverQuota::default());
        self.reached.extend(lost.map(|(source, lost)| (source, (lost, close))));
        self.reached.retain(|_, (_, at)| close.since(*at) < QUOTA_WARNING_DURATION);
    }

    pub(crate) fn sources_over_quota(&self) -> QuotaLossesBySource {
        self.reached.iter().map(|(source, (over, _))| (source.clone(), *over)).collect()
    }
}
