//! Ingest statistics per source: how many points were accepted, how many were refused, and why.
//!
//! Only sources that have series, or that a policy or token names, get their own counters, so a client cannot
//! fill the table with made-up names. All other sources are counted together.
//!
//! Invariant: there is at most one entry per such source, plus one for the rest.

use std::collections::BTreeMap;

use crate::{
    coverage::IncompleteData,
    point::RefusalCounts,
    quota::OverQuota,
    reason::{RefusalReason, describe_refusals},
};
use quorate_types::SourceId;

/// The ingest statistics of a source since it was first seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceCounts {
    /// The number of series that the source has.
    pub series: usize,
    /// The number of the source's series that no policy or target selects.
    pub unselected: usize,
    /// The data that the source lost to quotas, if it recently reached one.
    pub over_quota: Option<OverQuota>,
    /// The number of accepted points, including duplicates.
    pub accepted: u64,
    /// The number of refused points, by reason.
    pub refused: RefusalCounts,
    /// The most recent example of a refused point for each reason.
    pub examples: BTreeMap<RefusalReason, String>,
    /// The number of the source's series that did not fit into the newest report.
    pub left_out: usize,
    /// The number of cumulative streams evicted because the source exceeded its quota. If such a stream sends
    /// again, its increase is unknown.
    pub forgotten: u64,
    /// Whether one of the source's relays is down or lagging, so that missing samples in the newest report do
    /// not prove that the source sent nothing.
    pub unheard: bool,
    /// The source's data loss, if any. While data is being lost, missing samples do not prove that the source
    /// sent nothing.
    pub incomplete: Option<IncompleteData>,
}

impl SourceCounts {
    #[must_use]
    pub fn refused_points(&self) -> u64 {
        self.refused.values().sum()
    }

    #[must_use]
    pub fn describe_refused_points(&self) -> String {
        describe_refusals(&self.refused, |reason| self.examples.get(reason).map(String::as_str))
    }
}

/// The ingest statistics of all sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngestTally {
    /// The statistics of each source that has series or that a policy or token names.
    pub by_source: BTreeMap<SourceId, SourceCounts>,
    /// The combined statistics of all sources that have no series and that no policy or token names.
    pub others: SourceCounts,
}

impl IngestTally {
    pub(crate) const fn new() -> Self {
        let counts = SourceCounts {
            series: 0,
            unselected: 0,
            over_quota: None,
            accepted: 0,
            refused: BTreeMap::new(),
            examples: BTreeMap::new(),
            left_out: 0,
            forgotten: 0,
            unheard: false,
            incomplete: None,
        };
        Self { by_source: BTreeMap::new(), others: counts }
    }

    pub(crate) fn count_accepted(&mut self, source: &str, has_series: bool, points: u64) {
        if has_series
            && !self.by_source.contains_key(source)
            && let Ok(source) = SourceId::new(source)
        {
            self.track_source(&source);
        }
        self.by_source.get_mut(source).unwrap_or(&mut self.others).accepted += points;
    }

    /// Gives a source its own counters.
    pub(crate) fn track_source(&mut self, source: &SourceId) {
        if !self.by_source.contains_key(source) {
            self.by_source.insert(source.clone(), SourceCounts::default());
        }
    }

    pub(crate) fn count_refused(&mut self, source: Option<&SourceId>, reason: RefusalReason, points: u64) {
        *self.counts_mut(source).refused.entry(reason).or_default() += points;
    }

    pub(crate) fn record_example(&mut self, source: Option<&SourceId>, reason: RefusalReason, example: &str) {
        self.counts_mut(source).examples.insert(reason, example.to_owned());
    }

    fn counts_mut(&mut self, source: Option<&SourceId>) -> &mut SourceCounts {
        source.and_then(|source| self.by_source.get_mut(source)).unwrap_or(&mut self.others)
    }

    /// Records how many series of each source the newest report omits.
    pub(crate) fn record_omitted(&mut self, left_out: &BTreeMap<SourceId, usize>) {
        for (source, counts) in &mut self.by_source {
            counts.left_out = left_out.get(source).copied().unwrap_or_default();
        }
    }

    /// Counts the streams that were evicted to stay within the quota.
    pub(crate) fn record_evicted(&mut self, forgotten: &BTreeMap<SourceId, u64>) {
        for (source, streams) in forgotten {
            if let Some(counts) = self.by_source.get_mut(source) {
                counts.forgotten += streams;
            }
        }
    }

    /// Updates each source's series count. A source that has no series, and that no policy or token names, is
    /// merged into `others`.
    pub(crate) fn update_series_counts(
        &mut self,
        series_of: impl Fn(&SourceId) -> usize,
        is_named: impl Fn(&SourceId) -> bool,
    ) {
        let others = &mut self.others;
        self.by_source.retain(|source, counts| {
            counts.series = series_of(source);
            let stays = counts.series > 0 || is_named(source);
            if !stays {
                others.accepted += counts.accepted;
                others.forgotten += counts.forgotten;
                for (reason, points) in &counts.refused {
                    *others.refused.entry(*reason).or_default() += points;
                }
                others.examples.append(&mut counts.examples);
            }
            stays
        });
    }
}
