//! What monitors see: series, one replica's summary of one window, and the signed report that carries it.
//!
//! Summaries hold fixed-point values only, and everything in them is sorted, so that two replicas that saw
//! the same samples build the same bytes in whatever order the samples came.

pub mod buckets;
mod ranges;

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{
    borrow::Borrow,
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    fmt, iter,
    ops::{Deref, Index},
    slice,
    sync::{Arc, OnceLock},
};

use crate::{observation::buckets::Buckets, rules::Rules};
use quorate_types::{
    Digest, Domain, Quantity, ReplicaIndex, SecretKey, Signature, SourceId, StatementKind, UnixMillis,
    WindowIndex, statement_bytes,
};

/// An attribute's value. Numbers with a fraction, lists and maps are kept as their compact JSON text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum AttributeValue {
    /// A string.
    Text(String),
    /// A truth value.
    Bool(bool),
    /// An integer.
    Integer(i64),
    /// Any other value, as compact JSON.
    Other(String),
}

impl AttributeValue {
    /// Whether people read both alike, as the number 429 and the text "429".
    #[must_use]
    pub fn reads_like(&self, other: &Self) -> bool {
        self == other
            || (std::mem::discriminant(self) != std::mem::discriminant(other)
                && self.to_string() == other.to_string())
    }
}

impl fmt::Display for AttributeValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Other(text) => f.write_str(text),
            Self::Bool(truth) => write!(f, "{truth}"),
            Self::Integer(number) => write!(f, "{number}"),
        }
    }
}

/// Attributes, sorted by name, each name once. A replica holds the identity of each series several times, and has ten thousand: so copies
/// share them, and they are a list, a fifth of the size of a map with the same encoding and order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize)]
pub struct Attributes(Arc<Sorted>);

type Attribute = (String, AttributeValue);

#[derive(Debug, Default, BorshSerialize)]
struct Sorted {
    list: Box<[Attribute]>,
    /// Built only for programs that take attributes as a map.
    #[borsh(skip)]
    map: OnceLock<BTreeMap<String, AttributeValue>>,
}

impl PartialEq for Sorted {
    fn eq(&self, other: &Self) -> bool {
        self.list == other.list
    }
}

impl Eq for Sorted {}

impl PartialOrd for Sorted {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Sorted {
    fn cmp(&self, other: &Self) -> Ordering {
        if std::ptr::eq(self, other) { Ordering::Equal } else { self.list.cmp(&other.list) }
    }
}

impl Deref for Attributes {
    type Target = BTreeMap<String, AttributeValue>;

    fn deref(&self) -> &Self::Target {
        self.0.map.get_or_init(|| self.0.list.iter().cloned().collect())
    }
}

impl Attributes {
    fn of_map(map: BTreeMap<String, AttributeValue>) -> Self {
        Self(Arc::new(Sorted { list: map.into_iter().collect(), map: OnceLock::new() }))
    }

    /// None.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an attribute, or gives it another value; gives the one before.
    pub fn insert(&mut self, name: String, value: AttributeValue) -> Option<AttributeValue> {
        let before = self.get(&name).cloned();
        *self = self.0.list.iter().cloned().chain([(name, value)]).collect();
        before
    }

    /// The value of the attribute with this name.
    #[must_use]
    pub fn get<Name: Borrow<str> + ?Sized>(&self, name: &Name) -> Option<&AttributeValue> {
        let place = self.0.list.binary_search_by(|(other, _)| other.as_str().cmp(name.borrow())).ok()?;
        Some(&self.0.list[place].1)
    }

    /// Whether there is one with this name.
    #[must_use]
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Names and values.
    pub fn iter(&self) -> <&Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    /// The names.
    pub fn keys(&self) -> impl Iterator<Item = &String> + Clone {
        self.0.list.iter().map(|(name, _)| name)
    }

    /// The values.
    pub fn values(&self) -> impl Iterator<Item = &AttributeValue> + Clone {
        self.0.list.iter().map(|(_, value)| value)
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.list.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.list.is_empty()
    }
}

/// As with a map, it panics when there is no such attribute.
impl Index<&str> for Attributes {
    type Output = AttributeValue;

    fn index(&self, name: &str) -> &AttributeValue {
        self.get(name).expect("the caller knows that it is there")
    }
}

/// Read as a map, which refuses names that are out of order.
impl BorshDeserialize for Attributes {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        BTreeMap::deserialize_reader(reader).map(Self::of_map)
    }
}

impl FromIterator<(String, AttributeValue)> for Attributes {
    fn from_iter<I: IntoIterator<Item = (String, AttributeValue)>>(attributes: I) -> Self {
        Self::of_map(BTreeMap::from_iter(attributes))
    }
}

impl<const COUNT: usize> From<[(String, AttributeValue); COUNT]> for Attributes {
    fn from(attributes: [(String, AttributeValue); COUNT]) -> Self {
        attributes.into_iter().collect()
    }
}

impl<'a> IntoIterator for &'a Attributes {
    type Item = (&'a String, &'a AttributeValue);
    type IntoIter = iter::Map<slice::Iter<'a, Attribute>, fn(&Attribute) -> (&String, &AttributeValue)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.list.iter().map(|(name, value)| (name, value))
    }
}

/// The identity of a series: what it measures and where, without what changes from process to process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct SeriesKey {
    /// The engine that posts it (`service.name`).
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// The data point's attributes.
    pub attributes: Attributes,
    /// The resource's attributes, without those that name a process or a run, and without `service.name`.
    pub resource: Attributes,
}

/// One series in one window, as one replica saw it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SeriesSummary {
    /// A value at points in time: gauges and sums that may fall.
    Level {
        /// The value with the newest time; the largest of those with equal time.
        last: Quantity,
        /// The smallest value.
        min: Quantity,
        /// The largest value.
        max: Quantity,
        /// The sum of all values, for the mean.
        sum: Quantity,
        /// How many values there were; at least 1.
        samples: u64,
    },
    /// A sum that only rises, by how much it rose.
    Increase {
        /// The rise over all of the series' streams.
        increase: Quantity,
        /// How many data points there were. Under rules 3, 0 means that a stream's rise is unknown, so this is a lower bound.
        samples: u64,
    },
    /// A histogram or a summary, by how many values it gained, their sum, and where they lie.
    Distribution {
        /// How many values came.
        count: u64,
        /// The sum of the values that came.
        sum: Quantity,
        /// How many data points there were. Under rules 3, 0 means that a stream's new values are unknown and not included.
        samples: u64,
        /// Where the values lie; empty when that is not known.
        buckets: Buckets,
    },
    /// No sample in this window, although another series of the same metric has one (rules 3).
    Awaited(Awaited),
}

/// A series that still exports, but did not in this window. A sum without it would be too small.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Awaited {
    /// The last value of a gauge whose next sample is not due yet.
    Level(Quantity),
    /// The last value of a gauge whose next sample is due. It may be delayed, or the series may have ended.
    OverdueLevel(Quantity),
    /// The last increase of a counter or histogram.
    Increase(Quantity),
    /// Its value is not known, because the replica has not received one whole round of exports yet.
    Unseen,
}

impl Awaited {
    /// The resource attribute of the key that stands for any series of its source and metric, whatever a selector asks for.
    pub const ANY_SERIES: &str = "quorate.unseen";
}

impl SeriesSummary {
    /// Returns whether the series had no sample in the window.
    #[must_use]
    pub const fn is_awaited(&self) -> bool {
        matches!(self, Self::Awaited(_))
    }

    /// Returns whether a data point only set a cumulative stream's baseline, so that part of the rise is unknown (rules 3).
    #[must_use]
    pub const fn is_partial(&self) -> bool {
        matches!(self, Self::Increase { samples: 0, .. } | Self::Distribution { samples: 0, .. })
    }
}

/// The shared body of a report: byte-identical at all replicas that saw the same samples.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct WindowSummary {
    /// Every selected series with a sample in the window, and those that are [`Awaited`].
    pub series: BTreeMap<SeriesKey, SeriesSummary>,
}

impl WindowSummary {
    /// Returns whether the programs that have only these rules can decode it.
    #[must_use]
    pub fn is_of(&self, rules: Rules) -> bool {
        let is_exact = |summary: &SeriesSummary| matches!(summary, SeriesSummary::Distribution { buckets, .. } if buckets.is_exact());
        (rules.quantiles_are_intervals() || !self.series.values().any(is_exact))
            && (rules.reports_await_series() || !self.series.values().any(SeriesSummary::is_awaited))
    }
}

/// What a replica may have missed of a window: in a restart or a gap, or because more telemetry came than it could take.
///
/// The first two are written as a truth value is, which is what rules 1 have in their place.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Missed {
    /// Nothing.
    #[default]
    Nothing,
    /// Samples of any source: the report counts for none.
    Anything,
    /// Something of some sources (rules 2).
    Of(MissedSources),
}

/// Of which sources something was missed: the report counts for all others.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct MissedSources {
    /// These, each of which the genesis or its policies name.
    pub named: BTreeSet<SourceId>,
    /// And any that they do not name: the digest of those that they name, because that changes.
    pub unnamed: Option<Digest>,
    /// Of these the report has what came, but what did not come may be on its way: it says nothing of their silence (MERGE-11).
    pub unheard: Unheard,
}

/// The sources of which a report may lack samples, although it counts for those that it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Unheard {
    /// None.
    #[default]
    Nobody,
    /// These, which the genesis or its policies name, and perhaps some that they do not name.
    Of(BTreeSet<SourceId>),
    /// Any.
    Anybody,
    /// Like `Of`, for more names than fit into a header (rules 3).
    Marked {
        /// The digest of the sources that the genesis and its policies name.
        named: Digest,
        /// One bit for each of those sources, in their order, lowest bit first.
        bits: Vec<u8>,
    },
}

impl Unheard {
    /// Encodes some of the named sources so that they fit into a header.
    #[must_use]
    pub fn of(sources: BTreeSet<SourceId>, named: &BTreeSet<&SourceId>, rules: Rules) -> Self {
        if fits(&sources) {
            return Self::Of(sources);
        }
        if !rules.partial_values_are_bounds() || named.len() > 8 * MAX_MARKED_BYTES {
            return Self::Anybody;
        }
        let mut bits = vec![0; named.len().div_ceil(8)];
        for (index, source) in named.iter().enumerate() {
            bits[index / 8] |= u8::from(sources.contains(*source)) << (index % 8);
        }
        Self::Marked { named: Digest::of_value(named), bits }
    }

    /// Replaces marks with names. Marks that were made for other named sources could mean any source.
    #[must_use]
    pub fn resolved(&self, named: &BTreeSet<&SourceId>) -> Self {
        match self {
            Self::Marked { named: digest, bits } if *digest == Digest::of_value(named) => {
                let is_marked =
                    |index: usize| bits.get(index / 8).is_none_or(|byte| byte >> (index % 8) & 1 == 1);
                let marked = named.iter().enumerate().filter(|(index, _)| is_marked(*index));
                Self::Of(marked.map(|(_, source)| (*source).clone()).collect())
            }
            Self::Marked { .. } => Self::Anybody,
            Self::Nobody | Self::Of(_) | Self::Anybody => self.clone(),
        }
    }

    /// Whether one of these is the source, or any where it is not said.
    #[must_use]
    pub fn includes(&self, source: Option<&SourceId>) -> bool {
        match self {
            Self::Nobody => false,
            Self::Of(sources) => source.is_none_or(|source| sources.contains(source)),
            Self::Anybody | Self::Marked { .. } => true,
        }
    }
}

impl MissedSources {
    /// What people are told of them.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let unnamed = self.unnamed.map(|_| "sources that no policy names".to_owned());
        let unheard = match &self.unheard {
            Unheard::Nobody => Vec::new(),
            Unheard::Of(sources) if sources.is_empty() => {
                vec!["whether sources are silent that no policy names".to_owned()]
            }
            Unheard::Of(sources) => {
                sources.iter().map(|source| format!("whether {source} is silent")).collect()
            }
            Unheard::Anybody => vec!["whether any source is silent".to_owned()],
            Unheard::Marked { bits, .. } => {
                let sources: u32 = bits.iter().map(|byte| byte.count_ones()).sum();
                vec![format!("whether {sources} sources are silent")]
            }
        };
        self.named.iter().map(ToString::to_string).chain(unnamed).chain(unheard).collect()
    }
}

/// The most bytes that the names of missed sources take in a report's header, which must fit into evidence. A replica that misses
/// samples of more sources has missed anything; one that does not hear of more has heard of none.
const MAX_MISSED_NAMES_BYTES: usize = 256;

/// The most bytes of marks. With their digest they take the space of both lists of names.
const MAX_MARKED_BYTES: usize = 2 * MAX_MISSED_NAMES_BYTES - 32;

fn fits(sources: &BTreeSet<SourceId>) -> bool {
    let bytes: usize = sources.iter().map(|source| size_of::<u32>() + source.as_str().len()).sum();
    bytes <= MAX_MISSED_NAMES_BYTES
}

impl Missed {
    /// The shortest way to say it.
    #[must_use]
    pub fn of(mut sources: MissedSources) -> Self {
        if sources == MissedSources::default() {
            return Self::Nothing;
        }
        if matches!(&sources.unheard, Unheard::Of(unheard) if !fits(unheard)) {
            sources.unheard = Unheard::Anybody;
        }
        let missed = Self::Of(sources);
        if missed.is_of(Rules::NEWEST) { missed } else { Self::Anything }
    }

    /// Whether a report says so under these rules. To the programs of rules 1 other bytes are not a report.
    #[must_use]
    pub fn is_of(&self, rules: Rules) -> bool {
        match self {
            Self::Nothing | Self::Anything => true,
            Self::Of(sources) => {
                let fits = match &sources.unheard {
                    Unheard::Nobody | Unheard::Anybody => true,
                    Unheard::Of(unheard) => fits(unheard),
                    Unheard::Marked { bits, .. } => {
                        rules.partial_values_are_bounds()
                            && sources.named.is_empty()
                            && bits.len() <= MAX_MARKED_BYTES
                    }
                };
                rules.reports_name_missed_sources()
                    && *sources != MissedSources::default()
                    && fits
                    && self::fits(&sources.named)
            }
        }
    }
}

/// What is one replica's own in a report. It stands outside the body, so that equal bodies stay equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportHeader {
    /// Who reports.
    pub replica: ReplicaIndex,
    /// On which window.
    pub window: WindowIndex,
    /// The digest of the selection by which it was made (rules 2). Without one it has all series.
    pub selection: Option<Digest>,
    /// What the replica may have missed of the window.
    pub missed: Missed,
    /// When it was signed, by the replica's clock.
    pub signed_at: UnixMillis,
    /// SHA-256 of the body's canonical bytes.
    pub body: Digest,
}

/// What stands before a selection. No [`Missed`] begins with it, so a header without one has the bytes of rules 1.
const SELECTION_MARK: u8 = 0xff;

impl BorshSerialize for ReportHeader {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        (self.replica, self.window).serialize(writer)?;
        if let Some(selection) = self.selection {
            (SELECTION_MARK, selection).serialize(writer)?;
        }
        (&self.missed, self.signed_at, self.body).serialize(writer)
    }
}

impl BorshDeserialize for ReportHeader {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (replica, window, mut next): (_, _, u8) = BorshDeserialize::deserialize_reader(reader)?;
        let mut selection = None;
        if next == SELECTION_MARK {
            selection = Some(Digest::deserialize_reader(reader)?);
            next = u8::deserialize_reader(reader)?;
        }
        let missed = borsh::de::EnumExt::deserialize_variant(reader, next)?;
        let (signed_at, body) = BorshDeserialize::deserialize_reader(reader)?;
        Ok(Self { replica, window, selection, missed, signed_at, body })
    }
}

/// A report's header with its replica's signature.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedReport {
    /// The header.
    pub header: ReportHeader,
    /// The replica's signature over the header as a statement of kind `Report`.
    pub signature: Signature,
}

impl ReportHeader {
    /// Whether it is a report's header under these rules.
    #[must_use]
    pub fn is_of(&self, rules: Rules) -> bool {
        self.missed.is_of(rules) && (self.selection.is_none() || rules.reports_carry_a_selection())
    }

    /// The bytes that the replica signs.
    ///
    /// # Panics
    /// Never: writing to memory does not fail.
    #[must_use]
    pub fn statement(&self, domain: &Domain) -> Vec<u8> {
        let body = borsh::to_vec(self).expect("writing to memory does not fail");
        statement_bytes(StatementKind::Report, domain, &body)
    }

    /// The header with its signature.
    #[must_use]
    pub fn sign(self, domain: &Domain, key: &SecretKey) -> SignedReport {
        let signature = key.sign(&self.statement(domain));
        SignedReport { header: self, signature }
    }
}

/// A replica's signed time without a report: it moves agreed time on when windows wait for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Tick {
    /// Who says so.
    pub replica: ReplicaIndex,
    /// Its clock.
    pub signed_at: UnixMillis,
}

/// A tick with its replica's signature.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedTick {
    /// The tick.
    pub tick: Tick,
    /// The replica's signature over the tick as a statement of kind `Tick`.
    pub signature: Signature,
}

impl Tick {
    /// The bytes that the replica signs.
    ///
    /// # Panics
    /// Never: writing to memory does not fail.
    #[must_use]
    pub fn statement(&self, domain: &Domain) -> Vec<u8> {
        let body = borsh::to_vec(self).expect("writing to memory does not fail");
        statement_bytes(StatementKind::Tick, domain, &body)
    }

    /// The tick with its signature.
    #[must_use]
    pub fn sign(self, domain: &Domain, key: &SecretKey) -> SignedTick {
        let signature = key.sign(&self.statement(domain));
        SignedTick { tick: self, signature }
    }
}
