//! Tracks the names that `symlinks` facets link, such as a table and its directory. Links are kept longer
//! than the runs that reported them.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    event::{Dataset, DatasetMention},
    live::MAX_RETAINED_ITEMS,
};
use quorate_types::UnixMillis;

/// The known pairs of data set and symlink, each with the last time an event reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct DatasetLinks(BTreeMap<(Dataset, Dataset), UnixMillis>);

fn symlink_pairs(mentions: &[DatasetMention]) -> impl Iterator<Item = (&Dataset, &Dataset)> {
    let all =
        mentions.iter().flat_map(|mention| mention.symlinks.iter().map(move |link| (&mention.dataset, link)));
    all.filter(|(_, link)| !link.is_sql_name())
}

impl DatasetLinks {
    /// Records that the symlinks of `mentions` were reported at `at`. New links are dropped once the table is
    /// full.
    pub(crate) fn add(&mut self, mentions: &[DatasetMention], at: UnixMillis) {
        for (dataset, link) in symlink_pairs(mentions) {
            let pair = (dataset.clone(), link.clone());
            if let Some(last_reported) = self.0.get_mut(&pair) {
                *last_reported = at.max(*last_reported);
            } else if self.0.len() < 2 * MAX_RETAINED_ITEMS {
                self.0.insert(pair, at);
            }
        }
    }

    /// Keeps links from newest to oldest until `keeps` returns false, and drops the rest.
    pub(crate) fn retain_newest(&mut self, mut keeps: impl FnMut(&(Dataset, Dataset), UnixMillis) -> bool) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.0));
        all.sort_by_key(|(_, at)| Reverse(*at));
        self.0 = all.into_iter().take_while(|(pair, at)| keeps(pair, *at)).collect();
    }

    /// Maps each name that a `symlinks` facet links to the single name chosen to represent its data set. Uses
    /// both the stored links and those in `mentions`.
    pub(crate) fn representative_names<'a>(
        &'a self,
        mentions: impl Iterator<Item = &'a [DatasetMention]>,
    ) -> BTreeMap<&'a Dataset, &'a Dataset> {
        let all: BTreeSet<_> =
            self.0.keys().map(|(one, other)| (one, other)).chain(mentions.flat_map(symlink_pairs)).collect();
        let mut neighbours: BTreeMap<&Dataset, BTreeSet<&Dataset>> = BTreeMap::new();
        for &(one, other) in &all {
            neighbours.entry(one).or_default().insert(other);
            neighbours.entry(other).or_default().insert(one);
        }
        // Each connected group of names is represented by the data set of its first link in sorted order.
        // A name's neighbours are removed when it is visited, so each group is traversed only once.
        let mut groups = BTreeMap::new();
        for (first, _) in all {
            let mut next = vec![first];
            while let Some(name) = next.pop() {
                groups.entry(name).or_insert(first);
                next.extend(neighbours.remove(name).unwrap_or_default());
            }
        }
        groups
    }
}
