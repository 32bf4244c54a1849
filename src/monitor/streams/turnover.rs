//! Finds the series of a metric that may have replaced others in a deploy.
//!
//! It does not pair them, because only a policy's selector decides which series are added up. Invariant: a metric has a
//! series that is [`Turnover::New`] only if it has one that is silent since before that one began.

use std::collections::BTreeMap;

use crate::series::{SeriesId, SeriesIndex, SeriesTable};
use quorate_documents::observation::{
    SeriesSummary,
    combined::{Freshness, Turnover},
};
use quorate_types::{Millis, UnixMillis};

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
            self.new.extend(lifetime.began.map(|began| (series, began)));
            self.certain.push((series, lifetime.newest));
        }
    }

    /// Sets the turnover of the summaries that have one. The samples of one export are at most `spread` apart.
    pub(super) fn mark(
        self,
        index: &SeriesIndex,
        spread: Millis,
        summaries: &mut SeriesTable<SeriesSummary>,
    ) {
        if self.new.is_empty() {
            return;
        }
        let metric_of = |series| index.entry(series).map(|entry| (&entry.key.source, &entry.key.name));
        let mut set = |series, turnover| {
            if let Some(SeriesSummary::Combined(combined)) = summaries.slot(series) {
                combined.turnover = turnover;
            }
        };
        let mut last_began = BTreeMap::new();
        for (series, began) in &self.new {
            let latest = last_began.entry(metric_of(*series)).or_insert(*began);
            *latest = (*began).max(*latest);
        }
        let mut silent_since = BTreeMap::new();
        for (series, newest) in self.certain {
            let newest = newest.plus(spread);
            if last_began.get(&metric_of(series)) > Some(&newest) {
                set(series, Turnover::MayBeReplaced);
                let earliest = silent_since.entry(metric_of(series)).or_insert(newest);
                *earliest = newest.min(*earliest);
            }
        }
        for (series, began) in self.new {
            if silent_since.get(&metric_of(series)).is_some_and(|since| *since < began) {
                set(series, Turnover::New);
            }
        }
    }
}
