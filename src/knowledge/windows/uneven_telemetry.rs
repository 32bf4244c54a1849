//! Finds replicas that receive less or more telemetry than the others (rule MERGE-16). The result is shown in
//! the status and affects no decision.

use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::observation::{SeriesKey, WindowSummary};
use quorate_types::{CommitteeSize, ReplicaIndex, SourceId};

/// The maximum number of sources that are listed for one replica as missing, or as extra, compared with the
/// other replicas' telemetry. A faulty replica can invent thousands of sources.
const MAX_SOURCES: usize = 16;

/// How one replica's telemetry from a source differs from that of the other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TelemetryDifference {
    /// The replica has nothing from a source that more than f replicas report.
    Missing,
    /// The replica reports a series that at most f replicas have. Either the source sends only to those
    /// replicas, or they invented the series.
    Extra,
}

/// A replica whose telemetry from one source differs from that of the other replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnevenTelemetry {
    /// The replica whose report differs.
    pub replica: ReplicaIndex,
    /// How the replica's report differs.
    pub difference: TelemetryDifference,
    /// The source whose telemetry differs.
    pub source: SourceId,
}

/// Compares the reports of one window, and returns the replicas that received less or more telemetry than the
/// others. It considers only the series for which `is_read` returns `true`.
pub(crate) fn compare(
    reports: &[(ReplicaIndex, &WindowSummary)],
    is_read: impl Fn(&SeriesKey) -> bool,
    size: CommitteeSize,
) -> Vec<UnevenTelemetry> {
    // Identical reports share one allocation, so comparing pointers is enough.
    let Some((_, first)) = reports.first() else { return Vec::new() };
    if reports.iter().all(|(_, summary)| std::ptr::eq(*summary, *first)) {
        return Vec::new();
    }
    let mut report_counts: BTreeMap<&SeriesKey, usize> = BTreeMap::new();
    for key in reports.iter().flat_map(|(_, summary)| sampled_keys(summary)).filter(|key| is_read(key)) {
        *report_counts.entry(key).or_default() += 1;
    }

    // A series in at most f reports may have been invented by faulty replicas. One without a count is not
    // read, and so is never extra.
    let is_extra = |key: &SeriesKey| report_counts.get(key).is_some_and(|count| *count <= size.max_faults());
    let common_sources: BTreeSet<&SourceId> =
        report_counts.keys().filter(|key| !is_extra(key)).map(|key| &key.source).collect();
    let mut uneven = Vec::new();
    for (replica, summary) in reports {
        let own_sources: BTreeSet<&SourceId> = sampled_keys(summary).map(|key| &key.source).collect();
        let extra_sources: BTreeSet<&SourceId> =
            sampled_keys(summary).filter(|key| is_extra(key)).map(|key| &key.source).collect();
        for (difference, sources) in [
            (TelemetryDifference::Missing, &common_sources - &own_sources),
            (TelemetryDifference::Extra, extra_sources),
        ] {
            let to_entry =
                |source: &SourceId| UnevenTelemetry { replica: *replica, difference, source: source.clone() };
            uneven.extend(sources.into_iter().take(MAX_SOURCES).map(to_entry));
        }
    }
    uneven
}

fn sampled_keys(summary: &WindowSummary) -> impl Iterator<Item = &SeriesKey> {
    summary.series.iter().filter(|(_, series)| !series.is_awaiting_sample()).map(|(key, _)| key)
}
