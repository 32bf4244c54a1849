//! Chooses the series to include in a report when not all of them fit.
//!
//! Sources that policies name have priority, because any client can make up other sources. One eighth of the
//! report is reserved for the other sources. Within each group, capacity is divided fairly by how much of the
//! report each source's series need, so no source can starve another: a source that needs less than its fair
//! share keeps all of its series. Within a source, series are taken in key order, which is the same on every
//! replica and in every window.
//!
//! Invariant: every omitted series is counted.

use std::collections::{BTreeMap, BTreeSet};

use crate::partition::SortedSummaries;
use quorate_documents::{
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    rules::Rules,
};
use quorate_types::SourceId;

/// One part in this many of a report's capacity is reserved for sources that no policy names. Policies can
/// still read those sources' series through selectors that specify no source.
const UNNAMED_RESERVE_DIVISOR: usize = 8;

/// An amount of space in a report, as a number of series and their encoded size. It is used for both limits
/// and usage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReportCapacity {
    pub(crate) series: usize,
    pub(crate) bytes: usize,
}

/// A series that competes for space in a report that cannot hold all series.
struct CandidateSeries {
    /// Whether the series belongs to a source that no policy names.
    is_unnamed: bool,
    /// The sort key that decides which series fit into a report: the share of the report that this series and
    /// the earlier series of its source need together.
    rank: u128,
    bytes: usize,
    key: SeriesKey,
    summary: SeriesSummary,
}

impl ReportCapacity {
    /// Returns the capacity that remains after `summary`.
    pub(crate) fn remaining_after(self, summary: &WindowSummary) -> Self {
        let bytes = borsh::object_length(summary).unwrap_or(self.bytes);
        Self {
            series: self.series.saturating_sub(summary.series.len()),
            bytes: self.bytes.saturating_sub(bytes),
        }
    }

    /// Returns the sort key that decides which series fit into a report. `needed` is the capacity that the
    /// series and all earlier series of its source need together. Rules 1 consider only bytes, so many small
    /// series can displace a large one.
    fn allocation_sort_key(self, needed: Self, rules: Rules) -> u128 {
        let product = |needed: usize, limit: usize| needed as u128 * limit as u128;
        if rules.report_quotas_count_series() {
            // The larger of the two shares, both multiplied by `self.series * self.bytes` to stay exact.
            product(needed.bytes, self.series).max(product(needed.series, self.bytes))
        } else {
            needed.bytes as u128
        }
    }

    /// Returns the series that fit and the number of omitted series per source. `priority_sources`, which are
    /// those that a policy names, go first.
    /// If a series key occurs with two metric kinds, only the kind that sorts first is included.
    pub(crate) fn allocate(
        self,
        mut summaries: SortedSummaries,
        priority_sources: &BTreeSet<SourceId>,
        rules: Rules,
    ) -> (WindowSummary, BTreeMap<SourceId, usize>) {
        let mut left_out: BTreeMap<SourceId, usize> = BTreeMap::new();
        summaries.dedup_by(|((key, kind), _), ((before, kind_before), _)| {
            // The kinds are compared first, because that is much cheaper than comparing keys.
            let is_second_kind = kind != kind_before && key == before;
            if is_second_kind {
                *left_out.entry(key.source.clone()).or_default() += 1;
            }
            is_second_kind
        });
        // A series whose size cannot be computed counts as large as the whole report.
        let sizes: Vec<usize> = summaries
            .iter()
            .map(|((key, _), summary)| borsh::object_length(&(key, summary)).unwrap_or(self.bytes))
            .collect();
        let series = summaries.into_iter().map(|((key, _), summary)| (key, summary));

        // Usually everything fits, and no ranking is needed.
        if sizes.len() <= self.series && sizes.iter().sum::<usize>() <= self.bytes {
            return (WindowSummary { series: series.collect() }, left_out);
        }
        let candidates = self.rank_candidates(series.zip(sizes), priority_sources, rules);
        let summary = self.take_candidates(candidates, &mut left_out);
        (summary, left_out)
    }

    /// Takes the candidates that fit into this capacity, and counts the rest by source in `left_out`. The
    /// candidates are in order of priority: first those of sources that a policy names, then the others.
    fn take_candidates(
        self,
        candidates: Vec<CandidateSeries>,
        left_out: &mut BTreeMap<SourceId, usize>,
    ) -> WindowSummary {
        let named_count = candidates.partition_point(|candidate| !candidate.is_unnamed);
        // Reserve capacity for the sources that no policy names, but no more than they need.
        let others = &candidates[named_count..];
        let others_bytes: usize = others.iter().map(|candidate| candidate.bytes).sum();
        let reserve = Self {
            series: others.len().min(self.series / UNNAMED_RESERVE_DIVISOR),
            bytes: others_bytes.min(self.bytes / UNNAMED_RESERVE_DIVISOR),
        };
        let named_limit = Self { series: self.series - reserve.series, bytes: self.bytes - reserve.bytes };
        let other_count = others.len();

        let mut series = Vec::with_capacity(candidates.len().min(self.series));
        let mut taken = Self::default();
        let mut candidates = candidates.into_iter();
        // The named sources go first and must leave the reserve free. The others may then fill the report.
        for (group_size, limit) in [(named_count, named_limit), (other_count, self)] {
            let mut bytes_needed = taken.bytes;
            for CandidateSeries { bytes, key, summary, .. } in candidates.by_ref().take(group_size) {
                // Omitted series count too, so that no smaller series of a later rank takes their place.
                bytes_needed += bytes;
                if taken.series < limit.series && bytes_needed <= limit.bytes {
                    taken = Self { series: taken.series + 1, bytes: bytes_needed };
                    series.push((key, summary));
                } else {
                    *left_out.entry(key.source).or_default() += 1;
                }
            }
        }
        WindowSummary { series: series.into_iter().collect() }
    }

    /// Orders series for admission to a report: those of `priority_sources` before the others, and then by
    /// rank. `series` must be in key order, each with its size in bytes.
    fn rank_candidates(
        self,
        series: impl ExactSizeIterator<Item = ((SeriesKey, SeriesSummary), usize)>,
        priority_sources: &BTreeSet<SourceId>,
        rules: Rules,
    ) -> Vec<CandidateSeries> {
        let mut candidates: Vec<CandidateSeries> = Vec::with_capacity(series.len());
        let mut needed_by_source = Self::default();
        let mut is_unnamed = false;
        for ((key, summary), bytes) in series {
            // A series ranks by the space that its source needs up to and including it. With series of equal
            // size, every source's first series thus comes before any source's second. So a source with 10
            // series fits completely, even beside one with 100,000.
            let starts_source = candidates.last().is_none_or(|previous| previous.key.source != key.source);
            if starts_source {
                needed_by_source = Self::default();
                is_unnamed = !priority_sources.contains(&key.source);
            }
            needed_by_source.series += 1;
            needed_by_source.bytes += bytes;
            let rank = self.allocation_sort_key(needed_by_source, rules);
            candidates.push(CandidateSeries { is_unnamed, rank, bytes, key, summary });
        }
        candidates.sort_by_key(|candidate| (candidate.is_unnamed, candidate.rank));
        candidates
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::{ReportCapacity, Rules, SeriesKey, SeriesSummary, SourceId};
    use crate::MetricKind;
    use quorate_types::Quantity;

    fn source_id(name: &str) -> SourceId {
        SourceId::new(name).expect("it is a valid name")
    }

    fn series_of_source(
        of: &str,
        count: usize,
    ) -> impl Iterator<Item = ((SeriesKey, MetricKind), SeriesSummary)> {
        let key = move |n| SeriesKey {
            source: source_id(of),
            name: format!("m{n:04}"),
            attributes: Default::default(),
            resource: Default::default(),
        };
        let summary = SeriesSummary::Increase { increase: Quantity::ZERO, samples: 1 };
        (0..count).map(move |n| ((key(n), MetricKind::RisingSum), summary.clone()))
    }

    #[test]
    fn a_source_with_many_series_does_not_starve_other_sources() {
        // All names have the same length, so every series has the same size.
        let kinds = || {
            series_of_source("a", 100)
                .chain(series_of_source("b", 10))
                .chain(series_of_source("c", 60))
                .collect()
        };
        let one =
            borsh::object_length(&series_of_source("a", 1).map(|((key, _), summary)| (key, summary)).next())
                .expect("the series is serializable")
                - 1;
        for capacity in [
            ReportCapacity { series: 70, bytes: usize::MAX },
            ReportCapacity { series: usize::MAX, bytes: 70 * one },
        ] {
            let (summary, left_out) = capacity.allocate(kinds(), &BTreeSet::new(), Rules::NEWEST);
            let of = |name: &str| summary.series.keys().filter(|key| key.source == source_id(name)).count();
            assert_eq!([of("a"), of("b"), of("c")], [30, 10, 30], "{capacity:?}");
            assert_eq!(
                left_out,
                BTreeMap::from([(source_id("a"), 70), (source_id("c"), 30)]),
                "{capacity:?}"
            );
        }
        let (summary, left_out) = ReportCapacity { series: 170, bytes: 170 * one }.allocate(
            kinds(),
            &BTreeSet::new(),
            Rules::NEWEST,
        );
        assert_eq!((summary.series.len(), left_out.len()), (170, 0));
    }

    #[test]
    fn unnamed_sources_do_not_displace_a_source_that_policies_name() {
        let names: Vec<String> = (0..50).map(|n| format!("invented-{n:02}")).collect();
        let invented = names.iter().flat_map(|name| series_of_source(name, 100));
        let capacity = ReportCapacity { series: 100, bytes: usize::MAX };
        let first = BTreeSet::from([source_id("named")]);
        let (summary, left_out) =
            capacity.allocate(invented.chain(series_of_source("named", 60)).collect(), &first, Rules::NEWEST);
        assert!(!left_out.contains_key(&source_id("named")), "{left_out:?}");
        assert_eq!(summary.series.len(), 100, "the other sources fill the remaining capacity");
    }

    #[test]
    fn many_small_series_do_not_displace_a_few_large_ones() {
        let large = |(key, _)| {
            let value = Quantity::from_i64(1);
            (key, SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 })
        };
        let capacity = ReportCapacity { series: 10, bytes: 1_000_000 };
        let kept = |rules| {
            let kinds =
                series_of_source("large", 5).map(large).chain(series_of_source("small", 20)).collect();
            let (summary, _) = capacity.allocate(kinds, &BTreeSet::new(), rules);
            summary.series.keys().filter(|key| key.source == source_id("large")).count()
        };
        assert_eq!((kept(Rules::Two), kept(Rules::One)), (5, 3));
    }

    #[test]
    fn a_source_that_policies_name_cannot_use_the_capacity_reserved_for_other_sources() {
        let capacity = ReportCapacity { series: 80, bytes: usize::MAX };
        let first = BTreeSet::from([source_id("named")]);
        for (others, expected) in [(3, 3), (10, 10), (60, 10)] {
            let kinds = series_of_source("named", 100).chain(series_of_source("other", others)).collect();
            let (summary, _) = capacity.allocate(kinds, &first, Rules::NEWEST);
            let found = summary.series.keys().filter(|key| key.source == source_id("other")).count();
            assert_eq!((found, summary.series.len()), (expected, 80), "of {others}");
        }
    }
}
