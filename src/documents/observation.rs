//! The monitor's output: series, one replica's summary of one window, and the signed report that carries it.
//!
//! Summaries contain only fixed-point values and sorted collections. Two replicas that received the same
//! samples therefore produce the same bytes, in whatever order the samples arrived.

mod attributes;
pub mod buckets;
#[doc(hidden)]
pub mod combined;
mod incomplete;
mod ranges;
pub mod time_unit;

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::collections::{BTreeMap, BTreeSet};

pub use self::attributes::{AttributeValue, Attributes};
use crate::{
    observation::{
        buckets::Buckets,
        combined::{CombinedSeries, Freshness},
    },
    rules::Rules,
};
use quorate_types::{
    Digest, Domain, Quantity, ReplicaIndex, SecretKey, Signature, SourceId, StatementKind, UnixMillis,
    WindowIndex, statement_bytes,
};

/// The identity of a series: its source, metric and attributes, excluding attributes that differ between
/// processes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct SeriesKey {
    /// The source that sends the series, taken from its `service.name` attribute.
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// The data point's attributes.
    pub attributes: Attributes,
    /// The resource's attributes, without those that name a process or a run, and without `service.name`.
    pub resource: Attributes,
}

/// Returns whether an SDK counts the events beyond its cardinality limit in this series.
#[doc(hidden)]
#[must_use]
pub fn is_overflow(key: &SeriesKey) -> bool {
    combined::OVERFLOW_ATTRIBUTES.iter().any(|name| key.attributes.contains_key(name))
}

/// One replica's summary of one series in one window.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SeriesSummary {
    /// A gauge, or a sum that can decrease.
    Level {
        /// The value with the newest timestamp. Ties go to the largest value.
        last: Quantity,
        /// The smallest value.
        min: Quantity,
        /// The largest value.
        max: Quantity,
        /// The sum of all values, for the mean.
        sum: Quantity,
        /// The number of samples, which is at least 1.
        samples: u64,
    },
    /// A monotonic counter, summarized by its increase.
    Increase {
        /// The total increase, summed over all processes that export the series.
        increase: Quantity,
        /// The number of data points. Under rules 3, 0 means that the increase from one exporting process is
        /// unknown, so `increase` is a lower bound.
        samples: u64,
    },
    /// A histogram or summary metric: the count, sum and distribution of its new values.
    Distribution {
        /// The number of new values.
        count: u64,
        /// The sum of the new values.
        sum: Quantity,
        /// The number of data points. Under rules 3, 0 means that the new values from one exporting process
        /// are unknown and not included.
        samples: u64,
        /// The distribution of the new values, or empty if it is unknown.
        buckets: Buckets,
    },
    /// No sample in this window, although another series of the same metric has one (since rules version 3).
    Awaited(PendingSeries),
    /// The streams of all senders, whether or not the window has a sample (since rules version 4).
    Combined(CombinedSeries),
    /// Not a series, but the list of those that the replica may not know completely (since rules version 4).
    Incomplete(Box<IncompleteSeries>),
}

/// The series of which a replica may have missed samples within the last lookback.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct IncompleteSeries {
    pub everything: bool,
    /// Whether this applies to the sources that no policy names.
    pub unnamed_sources: bool,
    pub sources: BTreeSet<SourceId>,
    /// The sources of each affected metric. `None` stands for all sources.
    pub metrics: BTreeMap<String, BTreeSet<Option<SourceId>>>,
    pub series: BTreeSet<SeriesKey>,
    /// The source, name and attributes of each selector that was added. Other selectors are not affected, even if they match the same series.
    pub selectors: BTreeSet<(Option<SourceId>, String, Attributes)>,
    /// The sources of which a sender was found in this window to have stopped without a final export. Only counts of
    /// failures read this, because the lost events change other readings no more than a late export does.
    pub cut_off: BTreeSet<SourceId>,
}

/// The last known value of a series that is still being exported but has no sample in this window. Reports
/// include it, because a sum over the metric's series would otherwise be too small.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum PendingSeries {
    /// The last value of a gauge whose next sample is not due yet.
    Level(Quantity),
    /// The last value of a gauge whose next sample is overdue. The sample may be delayed, or the series may
    /// have ended.
    OverdueLevel(Quantity),
    /// The last increase of a counter or histogram.
    Increase(Quantity),
    /// The value is unknown, because the replica has not been receiving this metric for a full export
    /// interval yet.
    Unseen,
}

impl PendingSeries {
    /// The resource attribute that marks a series key as a wildcard. A wildcard key stands for all series
    /// with the same source and metric name, so it matches a selector regardless of attributes.
    pub const ANY_SERIES: &str = "quorate.unseen";
}

impl SeriesSummary {
    /// Returns whether the series had no sample in the window.
    #[must_use]
    pub const fn is_awaiting_sample(&self) -> bool {
        matches!(
            self,
            Self::Awaited(_)
                | Self::Incomplete(_)
                | Self::Combined(CombinedSeries {
                    freshness: Freshness::Carried
                        | Freshness::Overdue
                        | Freshness::Unreachable
                        | Freshness::LongUnreachable,
                    ..
                })
        )
    }

    /// Returns whether part of the series' increase is unknown. This happens when the window contains the
    /// first data point of a cumulative counter, which has no earlier value to subtract (since rules version
    /// 3).
    #[must_use]
    pub const fn is_partial(&self) -> bool {
        matches!(self, Self::Increase { samples: 0, .. } | Self::Distribution { samples: 0, .. })
    }
}

/// The body of a report. It is byte-identical on all replicas that received the same samples.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct WindowSummary {
    /// The series that the report covers: those with a sample in the window, and those that are still
    /// exported but have no sample in it ([`SeriesSummary::Awaited`]).
    pub series: BTreeMap<SeriesKey, SeriesSummary>,
}

impl WindowSummary {
    /// Returns whether a release that supports only these rules can decode the summary.
    #[must_use]
    pub fn is_valid_under(&self, rules: Rules) -> bool {
        self.series.values().all(|summary| match summary {
            SeriesSummary::Level { .. } | SeriesSummary::Increase { .. } => true,
            SeriesSummary::Distribution { buckets, .. } => {
                rules.quantiles_are_intervals() || !buckets.is_exact()
            }
            SeriesSummary::Awaited(_) => rules.reports_await_series(),
            SeriesSummary::Combined(series) => rules.tracks_senders() && series.is_well_formed(),
            SeriesSummary::Incomplete(_) => rules.tracks_senders(),
        })
    }
}

/// The samples that a replica may have missed in a window, because of a restart, a gap, or overload.
///
/// The first two variants encode like a `bool`, which is the type of this field under rules 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum MissedSamples {
    /// No samples were missed.
    #[default]
    Nothing,
    /// Samples of any source may be missing, so the report is ignored for every source.
    Anything,
    /// Samples of only the listed sources may be missing (since rules version 2).
    Of(MissedSources),
}

/// The sources whose samples a replica may have missed. Its report is still used for all other sources.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct MissedSources {
    /// The sources whose samples may have been missed, limited to those that the genesis or its policies
    /// name.
    pub named: BTreeSet<SourceId>,
    /// Present only if samples may also have been missed from sources that the genesis does not name. It is
    /// the digest of the set of named sources, which is needed because that set can change.
    pub unnamed: Option<Digest>,
    /// The sources whose samples may still be in flight. The samples that did arrive are used, but a lack of
    /// samples does not prove that these sources sent none (MERGE-11).
    pub unheard: UnconfirmedSources,
}

/// The sources for which a replica cannot confirm that all samples of a window have arrived. Its report may
/// lack some of their samples, but the samples that it has are still used.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum UnconfirmedSources {
    /// The samples of every source are confirmed to have arrived.
    #[default]
    Nobody,
    /// Samples from the listed sources may still be in flight. The list covers only sources that the genesis
    /// or its policies name, so other sources may be affected too.
    Of(BTreeSet<SourceId>),
    /// Samples from any source may still be in flight.
    Anybody,
    /// Like [`Self::Of`], but with the sources encoded as a bitmap. Used when their names do not fit into a
    /// report header (since rules version 3).
    Marked {
        /// The digest of the sources that the genesis and its policies name.
        named: Digest,
        /// One bit for each source that the genesis or its policies name, in sorted order, least significant
        /// bit first. A set bit means that samples of that source may be missing.
        bits: Vec<u8>,
    },
}

impl UnconfirmedSources {
    /// Encodes `sources` in the most precise form that fits into a report header: a list of names, else a
    /// bitmap with one bit for each of `named` (all sources that the genesis names), else "any source".
    #[must_use]
    pub fn from_sources(sources: BTreeSet<SourceId>, named: &BTreeSet<&SourceId>, rules: Rules) -> Self {
        if fits_in_header(&sources) {
            return Self::Of(sources);
        }
        // The bitmap needs rules 3, and must itself fit into the header.
        let rules_allow_bitmap = rules.partial_values_are_bounds();
        if !rules_allow_bitmap || named.len() > 8 * MAX_SOURCE_BITMAP_BYTES {
            return Self::Anybody;
        }
        let mut bits = vec![0; named.len().div_ceil(8)];
        for (index, source) in named.iter().enumerate() {
            if sources.contains(*source) {
                bits[index / 8] |= 1 << (index % 8);
            }
        }
        // The digest lets a reader check that it has the same list of sources as the bitmap was built for.
        Self::Marked { named: Digest::of_value(named), bits }
    }

    /// Converts a bitmap of sources back to source names. If the bitmap was built for a set other than
    /// `named`, the result is [`Self::Anybody`].
    #[must_use]
    pub fn resolve_bitmap(&self, named: &BTreeSet<&SourceId>) -> Self {
        match self {
            Self::Marked { named: digest, bits } if *digest == Digest::of_value(named) => {
                let is_marked = |index: usize| match bits.get(index / 8) {
                    Some(byte) => byte & (1 << (index % 8)) != 0,
                    // A bitmap that is too short leaves the remaining sources unconfirmed.
                    None => true,
                };
                let marked = named.iter().enumerate().filter(|(index, _)| is_marked(*index));
                Self::Of(marked.map(|(_, source)| (*source).clone()).collect())
            }
            Self::Marked { .. } => Self::Anybody,
            Self::Nobody | Self::Of(_) | Self::Anybody => self.clone(),
        }
    }

    /// Returns whether samples from `source` may still be in flight. For `None`, returns whether that is true
    /// of any source.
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
    /// Returns a human-readable description of each source, or group of sources, for which the report may be
    /// incomplete. Keep the wording: it is stored in `merged_windows.missed_sources` and printed as `missed`
    /// by `quorate plan explain -o jsonl`.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        // `named` and `unnamed` are sources whose samples were missed. Those of `unheard` may be in flight.
        let unnamed = self.unnamed.map(|_| "sources that no policy names".to_owned());
        let unheard = match &self.unheard {
            UnconfirmedSources::Nobody => Vec::new(),
            // The list omits sources that no policy names, so an empty one means that only those are
            // affected.
            UnconfirmedSources::Of(sources) if sources.is_empty() => {
                vec!["whether sources are silent that no policy names".to_owned()]
            }
            UnconfirmedSources::Of(sources) => {
                sources.iter().map(|source| format!("whether {source} is silent")).collect()
            }
            UnconfirmedSources::Anybody => vec!["whether any source is silent".to_owned()],
            UnconfirmedSources::Marked { bits, .. } => {
                let sources: u32 = bits.iter().map(|byte| byte.count_ones()).sum();
                vec![format!("whether {sources} sources are silent")]
            }
        };
        self.named.iter().map(ToString::to_string).chain(unnamed).chain(unheard).collect()
    }
}

/// The maximum size of a list of source names in a report header. It keeps the header small enough to be used
/// as evidence. If a list would be larger, the report marks all sources as missed or unconfirmed. Under rules
/// 3, it uses a bitmap instead, if that fits.
const MAX_MISSED_NAMES_BYTES: usize = 256;

/// The maximum size of a report header's bitmap of the sources whose samples may still be in flight. The
/// bitmap and its 32-byte digest together take the space that two lists of source names would otherwise use.
const MAX_SOURCE_BITMAP_BYTES: usize = 2 * MAX_MISSED_NAMES_BYTES - 32;

fn fits_in_header(sources: &BTreeSet<SourceId>) -> bool {
    let bytes: usize = sources.iter().map(|source| size_of::<u32>() + source.as_str().len()).sum();
    bytes <= MAX_MISSED_NAMES_BYTES
}

impl MissedSamples {
    /// Returns the most precise form of `sources` that fits into a report header. A list that is too long is
    /// widened to any source.
    #[must_use]
    pub fn from_sources(mut sources: MissedSources) -> Self {
        if sources == MissedSources::default() {
            return Self::Nothing;
        }
        if matches!(&sources.unheard, UnconfirmedSources::Of(unheard) if !fits_in_header(unheard)) {
            sources.unheard = UnconfirmedSources::Anybody;
        }
        let missed = Self::Of(sources);
        // Here, the value can only be invalid because its lists are too large for the header.
        if missed.is_valid_under(Rules::NEWEST) { missed } else { Self::Anything }
    }

    /// Returns whether a report may contain this value under these rules. Releases that support only rules 1
    /// cannot decode the newer variants.
    #[must_use]
    pub fn is_valid_under(&self, rules: Rules) -> bool {
        match self {
            Self::Nothing | Self::Anything => true,
            Self::Of(sources) => {
                let unheard_fit = match &sources.unheard {
                    UnconfirmedSources::Nobody | UnconfirmedSources::Anybody => true,
                    UnconfirmedSources::Of(unheard) => fits_in_header(unheard),
                    UnconfirmedSources::Marked { bits, .. } => {
                        let rules_allow_bitmap = rules.partial_values_are_bounds();
                        // A bitmap takes the space of both lists of names, so the other list must be empty.
                        rules_allow_bitmap
                            && sources.named.is_empty()
                            && bits.len() <= MAX_SOURCE_BITMAP_BYTES
                    }
                };
                // An empty list must be encoded as `Nothing`.
                let is_empty = *sources == MissedSources::default();
                rules.reports_name_missed_sources()
                    && !is_empty
                    && unheard_fit
                    && fits_in_header(&sources.named)
            }
        }
    }
}

/// The replica-specific part of a report. It is separate from the body, so that replicas with the same
/// samples have identical bodies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportHeader {
    pub replica: ReplicaIndex,
    /// The window that the report covers.
    pub window: WindowIndex,
    /// The digest of the filter that decided which series the report includes (since rules version 2). If it
    /// is `None`, the report contains all series.
    pub selection: Option<Digest>,
    /// The samples that the replica may have missed in the window.
    pub missed: MissedSamples,
    /// The time of signing, by the replica's clock.
    pub signed_at: UnixMillis,
    /// SHA-256 of the body's canonical bytes.
    pub body: Digest,
}

/// The tag byte that precedes [`ReportHeader::selection`] in an encoded report header. No encoded
/// [`MissedSamples`] starts with this byte, so a header without that field keeps its rules 1 encoding.
const SELECTION_TAG: u8 = 0xff;

impl BorshSerialize for ReportHeader {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        (self.replica, self.window).serialize(writer)?;
        if let Some(selection) = self.selection {
            (SELECTION_TAG, selection).serialize(writer)?;
        }
        (&self.missed, self.signed_at, self.body).serialize(writer)
    }
}

impl BorshDeserialize for ReportHeader {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        // The byte after the window is either `SELECTION_TAG`, or already the variant tag of `missed`.
        let (replica, window, mut tag): (_, _, u8) = BorshDeserialize::deserialize_reader(reader)?;
        let mut selection = None;
        if tag == SELECTION_TAG {
            selection = Some(Digest::deserialize_reader(reader)?);
            tag = u8::deserialize_reader(reader)?;
        }
        let missed = borsh::de::EnumExt::deserialize_variant(reader, tag)?;
        let (signed_at, body) = BorshDeserialize::deserialize_reader(reader)?;
        Ok(Self { replica, window, selection, missed, signed_at, body })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedReport {
    pub header: ReportHeader,
    /// The replica's signature over the header as a statement of kind `Report`.
    pub signature: Signature,
}

impl ReportHeader {
    #[must_use]
    pub fn is_valid_under(&self, rules: Rules) -> bool {
        self.missed.is_valid_under(rules) && (self.selection.is_none() || rules.reports_carry_a_selection())
    }

    #[must_use]
    pub fn signing_bytes(&self, domain: &Domain) -> Vec<u8> {
        let body = borsh::to_vec(self).expect("writing to memory does not fail");
        statement_bytes(StatementKind::Report, domain, &body)
    }

    #[must_use]
    pub fn sign(self, domain: &Domain, key: &SecretKey) -> SignedReport {
        let signature = key.sign(&self.signing_bytes(domain));
        SignedReport { header: self, signature }
    }
}

/// A replica's clock reading, sent without a report. It advances the cluster's agreed time when open windows
/// cannot close until that time has passed.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ClockReading {
    pub replica: ReplicaIndex,
    /// The time of signing, by the replica's clock.
    pub signed_at: UnixMillis,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedClockReading {
    /// The clock reading that was signed.
    pub tick: ClockReading,
    /// The replica's signature over the clock reading, as a statement of kind `Tick`.
    pub signature: Signature,
}

impl ClockReading {
    #[must_use]
    pub fn signing_bytes(&self, domain: &Domain) -> Vec<u8> {
        let body = borsh::to_vec(self).expect("writing to memory does not fail");
        statement_bytes(StatementKind::Tick, domain, &body)
    }

    #[must_use]
    pub fn sign(self, domain: &Domain, key: &SecretKey) -> SignedClockReading {
        let signature = key.sign(&self.signing_bytes(domain));
        SignedClockReading { tick: self, signature }
    }
}

#[cfg(test)]
mod tests {
    use super::{AttributeValue, Attributes};

    #[test]
    fn attributes_with_unsorted_or_repeated_names_are_refused() {
        for (names, is_valid) in [(["a", "b"], true), (["b", "a"], false), (["a", "a"], false)] {
            let list = Vec::from_iter(names.into_iter().zip((0..).map(AttributeValue::Integer)));
            let bytes = borsh::to_vec(&list).expect("writing to memory does not fail");
            assert_eq!(borsh::from_slice::<Attributes>(&bytes).is_ok(), is_valid, "{names:?}");
        }
    }
}
