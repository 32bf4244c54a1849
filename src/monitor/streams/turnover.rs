//! Finds the series of a metric that may have replaced others in a deploy.
//!
//! It does not pair them, because only a policy's selector decides which series are added up. Invariant: a metric has a
//! series that is [`Turnover::New`] only if it has one that is silent since before that one began, or that is the same
//! gauge of another release.

use std::{collections::BTreeMap, iter::repeat};

use crate::{
    point::MetricKind,
    series::{SeriesId, SeriesIndex, SeriesTable},
};
use quorate_documents::observation::{
    SeriesSummary,
    combined::{Freshness, Turnover},
};
use quorate_types::{Millis, UnixMillis};

/// The resource attributes that change with each release of a service.
const RELEASE_ATTRIBUTES: [&str; 3] = ["service.version", "k8s.replicaset.name", "k8s.replicaset.uid"];

#[derive(Clone, Copy)]
pub(super) struct Lifetime {
    /// The time of the first sample, if it is recent.
    pub(super) began: Option<UnixMillis>,
    pub(super) newest: UnixMillis,
}

/// Collects the series of one window whose values count as certain.
#[derive(Default)]
pub(super) struct TurnoverFinder {
    /// The new series, each with the time of its first sample.
    new: Vec<(SeriesId, UnixMillis)>,
    /// All of the series, each with the time of its newest sample.
    certain: Vec<(SeriesId, UnixMillis)>,
}

impl TurnoverFinder {
    pub(super) fn add(&mut self, series: SeriesId, freshness: Freshness, lifetime: Lifetime) {
        if freshness > Freshness::Overdue {
            if let Some(began) = lifetime.began {
                self.new.push((series, began));
            }
            self.certain.push((series, lifetime.newest));
        }
    }

    /// Marks the series that may have been replaced in a deploy, and those that may have replaced them. The
    /// samples of one export are at most `spread` apart.
    pub(super) fn mark(
        mut self,
        index: &SeriesIndex,
        spread: Millis,
        summaries: &mut SeriesTable<SeriesSummary>,
    ) {
        let metric_of = |series| index.entry(series).map(|entry| (&entry.key.source, &entry.key.name));
        let mut set_turnover = |series, turnover| {
            if let Some(SeriesSummary::Combined(combined)) = summaries.slot(series) {
                combined.turnover = turnover;
            }
        };
        let release_copies = self.gauges_of_several_releases(index);

        // Only a series that fell silent before another began can have been replaced. Most windows have none,
        // and so skip the slow lookups by metric name.
        let latest_start = self.new.iter().map(|(_, began)| *began).max().unwrap_or_default();
        self.certain.retain(|(_, newest)| newest.plus(spread) < latest_start);
        if self.certain.is_empty() {
            self.new.clear();
        }

        let mut latest_start_by_metric = BTreeMap::new();
        for (series, began) in &self.new {
            let latest = latest_start_by_metric.entry(metric_of(*series)).or_insert(*began);
            *latest = (*began).max(*latest);
        }

        // A series that has been silent since another of its metric began may have been replaced.
        // For each metric, the earliest time since which one of those series has been silent.
        let mut silent_since = BTreeMap::new();
        for (series, newest) in self.certain {
            let last_export_end = newest.plus(spread);
            let latest_start = latest_start_by_metric.get(&metric_of(series));
            if latest_start.is_some_and(|start| *start > last_export_end) {
                set_turnover(series, Turnover::MayBeReplaced);
                let earliest = silent_since.entry(metric_of(series)).or_insert(last_export_end);
                *earliest = last_export_end.min(*earliest);
            }
        }

        // A new series is a possible replacement only if another fell silent before it began.
        for (series, began) in self.new {
            if silent_since.get(&metric_of(series)).is_some_and(|since| *since < began) {
                set_turnover(series, Turnover::New);
            }
        }
        for (series, turnover) in release_copies {
            set_turnover(series, turnover);
        }
    }

    /// Returns the gauges that differ only in the release of their software, each with its mark. They may all
    /// measure the same thing, such as a queue, so their sum is not certain.
    fn gauges_of_several_releases(&self, index: &SeriesIndex) -> Vec<(SeriesId, Turnover)> {
        let is_release = |name: &String| RELEASE_ATTRIBUTES.contains(&name.as_str());
        // Group the gauges by their identity without the release attributes. Each group maps a resource,
        // which includes the release, to its series.
        let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (series, _) in &self.certain {
            let Some(entry) = index.entry(*series) else { continue };
            let key = &entry.key;
            if entry.kind != MetricKind::Gauge || !key.resource.keys().any(is_release) {
                continue;
            }
            let other_attributes = Vec::from_iter(key.resource.iter().filter(|(name, _)| !is_release(name)));
            let releases =
                groups.entry((&key.name, &key.attributes, &key.source, other_attributes)).or_default();
            releases.insert(&key.resource, *series);
        }
        // In each group, the first release is marked as replaced by the second, and the rest as further ones.
        // That turns their sum into a range.
        let marks =
            [Turnover::MayBeReplaced, Turnover::New].into_iter().chain(repeat(Turnover::FurtherRelease));
        let shared = groups.into_values().filter(|releases| releases.len() > 1);
        shared.flat_map(|releases| releases.into_values().zip(marks.clone())).collect()
    }
}
