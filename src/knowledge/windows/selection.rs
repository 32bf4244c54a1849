//! Indexes that match selectors with series without comparing every pair. [`SeriesLookup`] finds the series
//! for a selector, and [`SeriesSelection`] finds the policy and target selectors for a series.
//!
//! Both are inverted indexes keyed by *terms*, which are hashes of the properties that a series must have. A
//! term only yields candidates, and [`selector_matches`] makes the final decision. Invariant: the results and
//! their order equal those of a linear scan, for any hash function.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher as _},
};

use quorate_documents::{
    genesis::Genesis,
    observation::{AttributeValue, Attributes, SeriesKey},
    policy::{Policy, Selector},
    rules::Rules,
};
use quorate_types::{Digest, SourceId};

/// Returns whether the selector matches this series (MERGE-10).
#[must_use]
pub fn selector_matches(rules: Rules, selector: &Selector, key: &SeriesKey) -> bool {
    let is_equal = |found: &AttributeValue, value| {
        if rules.selectors_compare_as_text() { found.has_same_text(value) } else { found == value }
    };
    let has = |attributes: &Attributes, name, value| {
        attributes.get(name).is_some_and(|found| is_equal(found, value))
    };
    key.name == selector.name
        && selector.source.as_ref().is_none_or(|source| *source == key.source)
        && selector
            .attributes
            .iter()
            .all(|(name, value)| has(&key.attributes, name, value) || has(&key.resource, name, value))
}

/// An index of series, each with an associated value, that can be searched by selector.
#[derive(Clone, Debug)]
pub struct SeriesLookup<'a, V> {
    rules: Rules,
    series: Vec<(&'a SeriesKey, &'a V)>,
    index: TermIndex,
}

impl<'a, V> SeriesLookup<'a, V> {
    #[must_use]
    pub fn new(rules: Rules, series: impl IntoIterator<Item = (&'a SeriesKey, &'a V)>) -> Self {
        let series: Vec<_> = series.into_iter().collect();
        let filed = series
            .iter()
            .enumerate()
            .flat_map(|(position, (key, _))| series_index_terms(key).map(move |term| (term, position)));
        Self { rules, index: TermIndex::new(filed.collect()), series }
    }

    /// Returns the values of the series that match the selector, in insertion order.
    pub fn matching_values(&self, selector: &Selector) -> impl Iterator<Item = &'a V> + Clone {
        self.entries(selector).map(|(_, known)| known)
    }

    /// Returns the matching series like [`Self::matching_values`], together with their keys.
    pub fn entries(&self, selector: &Selector) -> impl Iterator<Item = (&'a SeriesKey, &'a V)> + Clone {
        let candidates = self.index.candidates(selector).iter().map(|(_, index)| self.series[*index]);
        candidates.filter(move |(key, _)| selector_matches(self.rules, selector, key))
    }
}

/// The set of series that reports include since rules 2: those that policies and targets select, and
/// heartbeats.
#[derive(Debug)]
pub struct SeriesSelection {
    /// The selectors, sorted and deduplicated.
    selectors: Vec<Selector>,
    /// An inverted index of the selectors. Each selector is stored under the least common of its terms, which
    /// are hashes of its metric name, source and attributes.
    index: TermIndex,
    digest: Digest,
}

impl SeriesSelection {
    /// Builds the selection for the current policies and targets.
    #[must_use]
    pub fn from_genesis(genesis: &Genesis) -> Self {
        let read = genesis.policies.iter().flat_map(Policy::selectors);
        Self::new(read.chain(genesis.targets.iter().flat_map(|target| &target.seen)))
    }

    /// Builds a selection from these selectors. Their order does not matter.
    #[must_use]
    pub fn new<'a>(selectors: impl IntoIterator<Item = &'a Selector>) -> Self {
        let selectors: Vec<Selector> = BTreeSet::from_iter(selectors).into_iter().cloned().collect();
        let mut term_counts: BTreeMap<u64, usize> = BTreeMap::new();
        for term in selectors.iter().flat_map(selector_index_terms) {
            *term_counts.entry(term).or_default() += 1;
        }
        // Index each selector under its rarest term, so that a lookup finds few candidates. A term is the
        // hash of a metric's name, alone or with a source or one attribute.
        let rarest = selectors.iter().enumerate().filter_map(|(position, selector)| {
            Some((selector_index_terms(selector).min_by_key(|term| term_counts[term])?, position))
        });
        Self { index: TermIndex::new(rarest.collect()), digest: Digest::of_value(&selectors), selectors }
    }

    /// Returns the digest by which reports refer to this selection.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    #[must_use]
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    #[must_use]
    pub fn includes_series(&self, key: &SeriesKey) -> bool {
        self.includes_with_selector_filter(key, |_| true)
    }

    /// Returns whether a policy or target reads this series. Unlike [`Self::includes_series`], it returns
    /// `false` for a heartbeat that no selector matches.
    #[must_use]
    pub fn is_read_by_selector(&self, key: &SeriesKey) -> bool {
        self.matches_with_selector_filter(key, |_| true)
    }

    /// Returns whether a policy or target reads this metric from this source, ignoring attributes.
    #[must_use]
    pub fn selects_metric(&self, source: &SourceId, name: &str) -> bool {
        self.has_selector_for_metric(Some(source), name) || self.selects_metric_from_any_source(name)
    }

    /// Returns whether a policy or target reads a metric without naming a source.
    #[must_use]
    pub fn selects_metric_from_any_source(&self, name: &str) -> bool {
        self.has_selector_for_metric(None, name)
    }

    /// Returns whether a selector that names `attribute` reads this series.
    #[doc(hidden)]
    #[must_use]
    pub fn is_read_by_attribute(&self, key: &SeriesKey, attribute: &str) -> bool {
        self.matches_with_selector_filter(key, |index| {
            self.selectors[index].attributes.contains_key(attribute)
        })
    }

    fn has_selector_for_metric(&self, source: Option<&SourceId>, name: &str) -> bool {
        let order =
            |selector: &Selector| (selector.source.as_ref(), selector.name.as_str()).cmp(&(source, name));
        self.selectors.binary_search_by(order).is_ok()
    }

    /// Returns whether reports include this series, like [`Self::includes_series`], but considers only some
    /// selectors. `counts` receives a selector's index and returns whether to consider it.
    fn includes_with_selector_filter(&self, key: &SeriesKey, counts: impl Fn(usize) -> bool) -> bool {
        is_heartbeat(key) || self.matches_with_selector_filter(key, counts)
    }

    fn matches_with_selector_filter(&self, key: &SeriesKey, counts: impl Fn(usize) -> bool) -> bool {
        let mut candidates = series_index_terms(key).flat_map(|term| self.index.lookup(term));
        candidates.any(|(_, index)| {
            counts(*index) && selector_matches(Rules::OLDEST_WITH_SELECTION, &self.selectors[*index], key)
        })
    }
}

/// The part of the current selection (the set of series that reports include) that an earlier selection also
/// covered (MERGE-12).
#[derive(Clone, Copy, Debug)]
pub struct EarlierSelection<'a> {
    pub(crate) in_force: &'a SeriesSelection,
    /// For each current selector, the number of consecutive earlier selections that contained it.
    pub(crate) ages: &'a [u8],
    /// The number of selection changes since the earlier selection was current.
    pub(crate) age: u8,
}

impl EarlierSelection<'_> {
    /// Returns whether the earlier selection contained this selector, and therefore all of its series.
    #[must_use]
    pub fn has_selector(&self, selector: &Selector) -> bool {
        self.in_force.selectors.binary_search(selector).is_ok_and(|index| self.ages[index] >= self.age)
    }

    /// Returns whether the earlier selection is known to have included this series.
    #[must_use]
    pub fn includes_series(&self, key: &SeriesKey) -> bool {
        self.in_force.includes_with_selector_filter(key, |index| self.ages[index] >= self.age)
    }
}

/// Returns whether the series is a workflow engine's heartbeat metric. Such series are always included in
/// reports, so that the stored history shows whether the engine was running. Series with attributes are
/// excluded, because there may be thousands of them.
#[must_use]
pub fn is_heartbeat(key: &SeriesKey) -> bool {
    key.attributes.is_empty() && key.name.ends_with("heartbeat")
}

/// An inverted index, stored as sorted pairs of term and entry index.
#[derive(Clone, Debug)]
struct TermIndex(Vec<(u64, usize)>);

impl TermIndex {
    fn new(mut filed: Vec<(u64, usize)>) -> Self {
        filed.sort_unstable();
        // A series and its resource may have the same attribute.
        filed.dedup();
        Self(filed)
    }

    /// Returns the index entries that may match the selector, as pairs of a term and a position. A match must
    /// have all of the selector's terms (hashes of its metric, source and attributes), so the entries of its
    /// rarest term are enough. The search stops at a term with at most one entry.
    fn candidates(&self, selector: &Selector) -> &[(u64, usize)] {
        // This avoids hashing the selector's terms.
        if self.0.is_empty() {
            return &[];
        }
        let mut fewest: Option<&[(u64, usize)]> = None;
        for entries in selector_index_terms(selector).map(|term| self.lookup(term)) {
            if entries.len() <= 1 {
                return entries;
            }
            if fewest.is_none_or(|fewest| entries.len() < fewest.len()) {
                fewest = Some(entries);
            }
        }
        fewest.unwrap_or_default()
    }

    fn lookup(&self, term: u64) -> &[(u64, usize)] {
        let from = &self.0[self.0.partition_point(|(other, _)| *other < term)..];
        // Most terms of a fleet have one entry, which needs no second search.
        let from = if from.get(1).is_some_and(|(other, _)| *other != term) { &from[..1] } else { from };
        &from[..from.partition_point(|(other, _)| *other == term)]
    }
}

/// Returns the keys under which a series is indexed: hashes of its metric name, source and attributes. They
/// include every index key of any selector that matches the series.
fn series_index_terms(key: &SeriesKey) -> impl Iterator<Item = u64> {
    hash_index_terms(&key.name, Some(&key.source), key.attributes.iter().chain(&key.resource))
}

fn selector_index_terms(selector: &Selector) -> impl Iterator<Item = u64> {
    hash_index_terms(&selector.name, selector.source.as_ref(), selector.attributes.iter())
}

/// Returns the terms under which a series or a selector is indexed: the hash of its metric with each
/// attribute, with its source, and alone.
fn hash_index_terms<'a>(
    metric: &str,
    source: Option<&SourceId>,
    attributes: impl Iterator<Item = (&'a String, &'a AttributeValue)>,
) -> impl Iterator<Item = u64> {
    let metric = hash(metric);
    // Values are hashed by their text form, because the selector value `"1"` may match the integer 1
    // (MERGE-10).
    let attributes = attributes.map(move |(name, value)| match value {
        AttributeValue::Text(text) | AttributeValue::Other(text) => hash((metric, name, text)),
        AttributeValue::Bool(_) | AttributeValue::Integer(_) => hash((metric, name, value.to_string())),
    });
    attributes.chain(source.into_iter().map(move |source| hash((metric, source)))).chain([metric])
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, option, prelude::*};

    use super::{
        AttributeValue, Attributes, Rules, Selector, SeriesKey, SeriesLookup, SeriesSelection, SourceId,
        selector_matches, series_index_terms,
    };

    fn arbitrary_attributes() -> impl Strategy<Value = Attributes> {
        let value = prop_oneof![
            "0|1|true".prop_map(AttributeValue::Text),
            (0..2_i64).prop_map(AttributeValue::Integer),
            Just(AttributeValue::Bool(true)),
        ];
        vec(("[xy]", value), 0..3).prop_map(Attributes::from_iter)
    }

    fn arbitrary_source() -> impl Strategy<Value = SourceId> {
        "[st]".prop_map(|name| SourceId::new(name).expect("a valid name"))
    }

    fn arbitrary_series_key() -> impl Strategy<Value = SeriesKey> {
        (arbitrary_source(), "[ab]", arbitrary_attributes(), arbitrary_attributes())
            .prop_map(|(source, name, attributes, resource)| SeriesKey { source, name, attributes, resource })
    }

    fn arbitrary_selector() -> impl Strategy<Value = Selector> {
        (option::of(arbitrary_source()), "[ab]", arbitrary_attributes())
            .prop_map(|(source, name, attributes)| Selector { source, name, attributes })
    }

    proptest! {
        #[test]
        fn the_index_returns_the_same_results_as_a_linear_scan(keys in vec(arbitrary_series_key(), 0..20), selectors in vec(arbitrary_selector(), 0..5)) {
            for rules in [Rules::One, Rules::Two] {
                let lookup = SeriesLookup::new(rules, keys.iter().zip(&keys));
                for selector in &selectors {
                    prop_assert!(lookup.matching_values(selector).eq(keys.iter().filter(|key| selector_matches(rules, selector, key))));
                }
            }
            let selection = SeriesSelection::new(&selectors);
            for key in &keys {
                prop_assert_eq!(selection.includes_series(key), selectors.iter().any(|selector| selector_matches(Rules::Two, selector, key)));
            }
            prop_assert_eq!(selection.digest(), SeriesSelection::new(selectors.iter().rev().chain(&selectors)).digest());
        }
    }

    #[test]
    fn looking_up_a_series_among_many_similar_selectors_yields_a_single_candidate() {
        let source = SourceId::new("airflow").expect("a valid name");
        let failed = ("a_state".to_owned(), AttributeValue::Text("failed".to_owned()));
        let of = |dag| {
            let attributes =
                Attributes::from([failed.clone(), ("dag".to_owned(), AttributeValue::Integer(dag))]);
            let selector = Selector {
                source: Some(source.clone()),
                name: "finish".to_owned(),
                attributes: attributes.clone(),
            };
            (
                SeriesKey {
                    source: source.clone(),
                    name: selector.name.clone(),
                    attributes,
                    resource: Attributes::new(),
                },
                selector,
            )
        };
        let (keys, selectors): (Vec<_>, Vec<_>) = (0..500).map(of).unzip();
        let (lookup, selection) =
            (SeriesLookup::new(Rules::Two, keys.iter().zip(&keys)), SeriesSelection::new(&selectors));
        for (key, selector) in keys.iter().zip(&selectors) {
            assert_eq!(lookup.matching_values(selector).size_hint().1, Some(1));
            assert_eq!(series_index_terms(key).flat_map(|term| selection.index.lookup(term)).count(), 1);
        }
    }
}
