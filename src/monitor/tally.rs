//! What each source sent: how many of its points count, how many do not, and why.
//!
//! Only sources with series, or that policies or tokens name, have counts of their own, so that nobody fills the table with names;
//! what others sent is counted together. Invariant: there are no more counts than such sources, and one.

use std::collections::BTreeMap;

use crate::{
    coverage::Incomplete,
    point::Refused,
    quota::OverQuota,
    reason::{Reason, refused_in_words},
};
use quorate_types::SourceId;

/// What became of a source's points since it was first seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceCounts {
    /// How many series it has.
    pub series: usize,
    /// How many of them no policy or target names.
    pub unselected: usize,
    /// The quota that it reached lately.
    pub over_quota: Option<OverQuota>,
    /// Points that count, resends among them.
    pub accepted: u64,
    /// Points that do not, and why.
    pub refused: Refused,
    /// The latest that was told of each reason.
    pub examples: BTreeMap<Reason, String>,
    /// How many of its series the newest report has no room for.
    pub left_out: usize,
    /// Cumulative streams that were forgotten because the source has more than its share: how much they rise is not known when they
    /// come back.
    pub forgotten: u64,
    /// Whether the newest report does not say that it is silent, because a relay that carries it is away or behind.
    pub unheard: bool,
    /// Why its silence is unknown, if it is.
    pub incomplete: Option<Incomplete>,
}

impl SourceCounts {
    /// How many points do not count.
    #[must_use]
    pub fn refused_points(&self) -> u64 {
        self.refused.values().sum()
    }

    /// Why they do not, with an example of each reason.
    #[must_use]
    pub fn refused_in_words(&self) -> String {
        refused_in_words(&self.refused, |reason| self.examples.get(reason).map(String::as_str))
    }
}

/// Counts by source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Of each source that has series, or is named.
    pub by_source: BTreeMap<SourceId, SourceCounts>,
    /// Of all others together.
    pub others: SourceCounts,
}

impl Tally {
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

    /// So many points of a source count.
    pub(crate) fn accept(&mut self, source: &str, has_series: bool, points: u64) {
        if has_series
            && !self.by_source.contains_key(source)
            && let Ok(source) = SourceId::new(source)
        {
            self.tell_apart(&source);
        }
        self.by_source.get_mut(source).unwrap_or(&mut self.others).accepted += points;
    }

    /// From now on this source has counts of its own.
    pub(crate) fn tell_apart(&mut self, source: &SourceId) {
        if !self.by_source.contains_key(source) {
            self.by_source.insert(source.clone(), SourceCounts::default());
        }
    }

    pub(crate) fn refuse(&mut self, source: Option<&SourceId>, reason: Reason, points: u64) {
        *self.of(source).refused.entry(reason).or_default() += points;
    }

    /// Takes up an example of refused points.
    pub(crate) fn explain(&mut self, source: Option<&SourceId>, reason: Reason, example: &str) {
        self.of(source).examples.insert(reason, example.to_owned());
    }

    fn of(&mut self, source: Option<&SourceId>) -> &mut SourceCounts {
        source.and_then(|source| self.by_source.get_mut(source)).unwrap_or(&mut self.others)
    }

    /// Takes up how many series of each source the newest report leaves out.
    pub(crate) fn leave_out(&mut self, left_out: &BTreeMap<SourceId, usize>) {
        for (source, counts) in &mut self.by_source {
            counts.left_out = left_out.get(source).copied().unwrap_or_default();
        }
    }

    /// Counts streams that were forgotten for want of room.
    pub(crate) fn forget(&mut self, forgotten: &BTreeMap<SourceId, u64>) {
        for (source, streams) in forgotten {
            if let Some(counts) = self.by_source.get_mut(source) {
                counts.forgotten += streams;
            }
        }
    }

    /// Takes up how many series each source has; the counts of those that have none and are not named are no longer their own.
    pub(crate) fn settle(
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
