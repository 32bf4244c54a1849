//! Which selector names which series, without trying each on each: from a selector to its series ([`SeriesLookup`]), and from a
//! series to the selectors of all policies and targets ([`SeriesSelection`]).
//!
//! Both file their entries under *terms*, hashes of what a series must have. A term only finds candidates and [`selects`] decides.
//! Invariant: the answers, and their order, are those of trying everything, whatever the hash function is.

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

/// Whether a selector names this series (MERGE-10).
#[must_use]
pub fn selects(rules: Rules, selector: &Selector, key: &SeriesKey) -> bool {
    let is = |found: &AttributeValue, value| {
        if rules.selectors_compare_as_text() { found.reads_like(value) } else { found == value }
    };
    let has =
        |attributes: &Attributes, name, value| attributes.get(name).is_some_and(|found| is(found, value));
    key.name == selector.name
        && selector.source.as_ref().is_none_or(|source| *source == key.source)
        && selector
            .attributes
            .iter()
            .all(|(name, value)| has(&key.attributes, name, value) || has(&key.resource, name, value))
}

/// Series with something known of each, found by selectors.
#[derive(Clone, Debug)]
pub struct SeriesLookup<'a, V> {
    rules: Rules,
    series: Vec<(&'a SeriesKey, &'a V)>,
    index: Index,
}

impl<'a, V> SeriesLookup<'a, V> {
    /// Indexes these series.
    #[must_use]
    pub fn new(rules: Rules, series: impl IntoIterator<Item = (&'a SeriesKey, &'a V)>) -> Self {
        let series: Vec<_> = series.into_iter().collect();
        let filed = series
            .iter()
            .enumerate()
            .flat_map(|(place, (key, _))| terms_of(key).map(move |term| (term, place)));
        Self { rules, index: Index::new(filed.collect()), series }
    }

    /// What is known of the series that a selector names, in the order in which they were given.
    pub fn selected(&self, selector: &Selector) -> impl Iterator<Item = &'a V> + Clone {
        self.entries(selector).map(|(_, known)| known)
    }

    /// Like [`Self::selected`], with each series' key.
    pub(crate) fn entries(
        &self,
        selector: &Selector,
    ) -> impl Iterator<Item = (&'a SeriesKey, &'a V)> + Clone {
        let fewest = terms_asked(selector).map(|term| self.index.under(term)).min_by_key(|filed| filed.len());
        let candidates = fewest.unwrap_or_default().iter().map(|(_, place)| self.series[*place]);
        candidates.filter(move |(key, _)| selects(self.rules, selector, key))
    }
}

/// What reports carry from rules 2 on: the series that policies and targets name, and heartbeats.
#[derive(Debug)]
pub struct SeriesSelection {
    /// Sorted, each once.
    selectors: Vec<Selector>,
    /// Each selector under the one of its terms that the fewest others have.
    index: Index,
    digest: Digest,
}

impl SeriesSelection {
    /// That of the policies and targets in force.
    #[must_use]
    pub fn of(genesis: &Genesis) -> Self {
        let read = genesis.policies.iter().flat_map(Policy::selectors);
        Self::new(read.chain(genesis.targets.iter().flat_map(|target| &target.seen)))
    }

    /// That of these selectors, in whatever order.
    #[must_use]
    pub fn new<'a>(selectors: impl IntoIterator<Item = &'a Selector>) -> Self {
        let selectors: Vec<Selector> = BTreeSet::from_iter(selectors).into_iter().cloned().collect();
        let mut asked: BTreeMap<u64, usize> = BTreeMap::new();
        selectors.iter().flat_map(terms_asked).for_each(|term| *asked.entry(term).or_default() += 1);
        let rarest = selectors.iter().enumerate().filter_map(|(place, selector)| {
            Some((terms_asked(selector).min_by_key(|term| asked[term])?, place))
        });
        Self { index: Index::new(rarest.collect()), digest: Digest::of_value(&selectors), selectors }
    }

    /// By which a report names it.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Its selectors, sorted.
    #[must_use]
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Whether reports carry this series.
    #[must_use]
    pub fn has(&self, key: &SeriesKey) -> bool {
        self.has_by(key, |_| true)
    }

    /// Returns whether a policy or target reads this series. Unlike [`Self::has`], it is false for other heartbeats.
    #[must_use]
    pub fn names(&self, key: &SeriesKey) -> bool {
        self.names_by(key, |_| true)
    }

    /// Returns whether a policy or target reads a metric of this source, with whatever attributes.
    #[must_use]
    pub fn names_metric(&self, source: &SourceId, name: &str) -> bool {
        self.has_selector_of(Some(source), name) || self.names_metric_of_any_source(name)
    }

    /// Returns whether a policy or target reads a metric without naming a source.
    #[must_use]
    pub fn names_metric_of_any_source(&self, name: &str) -> bool {
        self.has_selector_of(None, name)
    }

    fn has_selector_of(&self, source: Option<&SourceId>, name: &str) -> bool {
        let order =
            |selector: &Selector| (selector.source.as_ref(), selector.name.as_str()).cmp(&(source, name));
        self.selectors.binary_search_by(order).is_ok()
    }

    /// Like [`Self::has`], if only some selectors count, by their indexes.
    fn has_by(&self, key: &SeriesKey, counts: impl Fn(usize) -> bool) -> bool {
        is_heartbeat(key) || self.names_by(key, counts)
    }

    fn names_by(&self, key: &SeriesKey, counts: impl Fn(usize) -> bool) -> bool {
        let mut candidates = terms_of(key).flat_map(|term| self.index.under(term));
        candidates.any(|(_, place)| {
            counts(*place) && selects(Rules::OLDEST_WITH_SELECTION, &self.selectors[*place], key)
        })
    }
}

/// What an earlier selection has of the one in force (MERGE-12).
#[derive(Clone, Copy, Debug)]
pub struct EarlierSelection<'a> {
    pub(crate) in_force: &'a SeriesSelection,
    /// For each selector in force, how many selections in a row had it before.
    pub(crate) ages: &'a [u8],
    /// How many selections ago it was in force.
    pub(crate) age: u8,
}

impl EarlierSelection<'_> {
    /// Whether it has this selector, and so all of its series.
    #[must_use]
    pub fn has_selector(&self, selector: &Selector) -> bool {
        self.in_force.selectors.binary_search(selector).is_ok_and(|place| self.ages[place] >= self.age)
    }

    /// Whether it is known to have this series.
    #[must_use]
    pub fn has(&self, key: &SeriesKey) -> bool {
        self.in_force.has_by(key, |place| self.ages[place] >= self.age)
    }
}

/// An engine's own sign of life: by it the knowledge base tells whether the engine ran, whatever policies read. One with attributes
/// may be one of thousands.
#[must_use]
pub fn is_heartbeat(key: &SeriesKey) -> bool {
    key.attributes.is_empty() && key.name.ends_with("heartbeat")
}

/// Places by terms, sorted.
#[derive(Clone, Debug)]
struct Index(Vec<(u64, usize)>);

impl Index {
    fn new(mut filed: Vec<(u64, usize)>) -> Self {
        filed.sort_unstable();
        // A series and its resource may have the same attribute.
        filed.dedup();
        Self(filed)
    }

    fn under(&self, term: u64) -> &[(u64, usize)] {
        let from = &self.0[self.0.partition_point(|(other, _)| *other < term)..];
        &from[..from.partition_point(|(other, _)| *other == term)]
    }
}

/// A series has every term of a selector that names it.
fn terms_of(key: &SeriesKey) -> impl Iterator<Item = u64> {
    terms(&key.name, Some(&key.source), key.attributes.iter().chain(&key.resource))
}

fn terms_asked(selector: &Selector) -> impl Iterator<Item = u64> {
    terms(&selector.name, selector.source.as_ref(), selector.attributes.iter())
}

fn terms<'a>(
    metric: &str,
    source: Option<&SourceId>,
    attributes: impl Iterator<Item = (&'a String, &'a AttributeValue)>,
) -> impl Iterator<Item = u64> {
    let metric = hash(metric);
    // MERGE-10: by what they read like.
    let attributes = attributes.map(move |(name, value)| match value {
        AttributeValue::Text(text) | AttributeValue::Other(text) => hash((metric, name, text)),
        AttributeValue::Bool(_) | AttributeValue::Integer(_) => hash((metric, name, value.to_string())),
    });
    attributes.chain(source.map(|source| hash((metric, source)))).chain([metric])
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
        selects, terms_of,
    };

    fn attributes() -> impl Strategy<Value = Attributes> {
        let value = prop_oneof![
            "0|1|true".prop_map(AttributeValue::Text),
            (0..2_i64).prop_map(AttributeValue::Integer),
            Just(AttributeValue::Bool(true)),
        ];
        vec(("[xy]", value), 0..3).prop_map(Attributes::from_iter)
    }

    fn source() -> impl Strategy<Value = SourceId> {
        "[st]".prop_map(|name| SourceId::new(name).expect("a valid name"))
    }

    fn key() -> impl Strategy<Value = SeriesKey> {
        (source(), "[ab]", attributes(), attributes())
            .prop_map(|(source, name, attributes, resource)| SeriesKey { source, name, attributes, resource })
    }

    fn selector() -> impl Strategy<Value = Selector> {
        (option::of(source()), "[ab]", attributes()).prop_map(|(source, name, attributes)| Selector {
            source,
            name,
            attributes,
        })
    }

    proptest! {
        #[test]
        fn an_index_answers_as_trying_everything_does(keys in vec(key(), 0..20), selectors in vec(selector(), 0..5)) {
            for rules in [Rules::One, Rules::Two] {
                let lookup = SeriesLookup::new(rules, keys.iter().zip(&keys));
                for selector in &selectors {
                    prop_assert!(lookup.selected(selector).eq(keys.iter().filter(|key| selects(rules, selector, key))));
                }
            }
            let selection = SeriesSelection::new(&selectors);
            for key in &keys {
                prop_assert_eq!(selection.has(key), selectors.iter().any(|selector| selects(Rules::Two, selector, key)));
            }
            prop_assert_eq!(selection.digest(), SeriesSelection::new(selectors.iter().rev().chain(&selectors)).digest());
        }
    }

    #[test]
    fn an_instance_and_its_series_find_each_other_without_trying_the_others() {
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
            assert_eq!(lookup.selected(selector).size_hint().1, Some(1));
            assert_eq!(terms_of(key).flat_map(|term| selection.index.under(term)).count(), 1);
        }
    }
}
