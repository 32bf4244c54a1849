//! Finds replicas that receive less or more telemetry than the others (rule MERGE-16). The result is shown in the status and decides nothing.

use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::observation::{SeriesKey, WindowSummary};
use quorate_types::{CommitteeSize, ReplicaIndex, SourceId};

/// The most sources that are listed for one replica and difference. A faulty replica can invent thousands.
const MAX_SOURCES: usize = 16;

/// How one replica's telemetry of a source differs from the others'.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// It has nothing of a source that more than f replicas report.
    Missing,
    /// It reports a series that at most f replicas have. The source posts only to them, or they invent it.
    Extra,
}

/// A replica whose report of a source differs from the others'.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Uneven {
    /// The replica.
    pub replica: ReplicaIndex,
    /// How its report differs.
    pub difference: Difference,
    /// The source concerned.
    pub source: SourceId,
}

/// Compares the reports of one window. Only the series for which `is_read` holds count.
pub(crate) fn compare(
    reports: &[(ReplicaIndex, &WindowSummary)],
    is_read: impl Fn(&SeriesKey) -> bool,
    size: CommitteeSize,
) -> Vec<Uneven> {
    // Equal reports share one summary.
    if reports.iter().all(|(_, summary)| std::ptr::eq(*summary, reports[0].1)) {
        return Vec::new();
    }
    let mut series: BTreeMap<&SeriesKey, usize> = BTreeMap::new();
    for key in reports.iter().flat_map(|(_, summary)| sampled(summary)).filter(|key| is_read(key)) {
        *series.entry(key).or_default() += 1;
    }
    let is_common = |key: &SeriesKey| series.get(key).is_none_or(|reports| *reports > size.faults());
    let common: BTreeSet<&SourceId> =
        series.keys().filter(|key| is_common(key)).map(|key| &key.source).collect();
    let mut uneven = Vec::new();
    for (replica, summary) in reports {
        let own: BTreeSet<&SourceId> = sampled(summary).map(|key| &key.source).collect();
        let extra: BTreeSet<&SourceId> =
            sampled(summary).filter(|key| !is_common(key)).map(|key| &key.source).collect();
        for (difference, sources) in [(Difference::Missing, &common - &own), (Difference::Extra, extra)] {
            let of = |source: &SourceId| Uneven { replica: *replica, difference, source: source.clone() };
            uneven.extend(sources.into_iter().take(MAX_SOURCES).map(of));
        }
    }
    uneven
}

fn sampled(summary: &WindowSummary) -> impl Iterator<Item = &SeriesKey> {
    summary.series.iter().filter(|(_, series)| !series.is_awaited()).map(|(key, _)| key)
}
