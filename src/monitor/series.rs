//! The series index: the identity of each series, and the limits on how many series a source may have.
//!
//! A series is identified by the canonical bytes of its [`SeriesKey`] and by its kind. Attributes that
//! identify a process or a run are excluded ([`is_process_attribute`]). Otherwise an engine that starts a
//! process per task would create a new series per task.
//!
//! Invariant: two live entries never have the same identity and kind.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    before_rules_4::awaited::SeriesExportState,
    point::{BatchPoint, MetricKind, UnixNanos},
    reason::RefusalReason,
};
use quorate_documents::observation::{Attributes, SeriesKey, SeriesSummary, time_unit::TimeUnit};
use quorate_knowledge::windows::selection::is_heartbeat;
use quorate_types::{Millis, SourceId, UnixMillis};

/// The maximum number of sources that no policy or token names, and that therefore share one partition. A
/// handful is typical, and each may have 10,000 series.
pub const MAX_SOURCES: usize = 64;

/// The maximum number of series per source, which equals the capacity of one report.
pub const MAX_SERIES_PER_SOURCE: usize = 10_000;

/// The maximum size of a series' identity, in bytes.
pub const MAX_IDENTITY_BYTES: usize = 4 * 1_024;

/// The maximum total size of all series identities (encoded names and attributes) in a partition. A single
/// source cannot reach it, so it limits only the partition that several sources share.
const MAX_TOTAL_IDENTITY_BYTES: usize = MAX_SERIES_PER_SOURCE * MAX_IDENTITY_BYTES;

/// How long a series may have no samples before it is evicted. This exceeds any export interval in practical
/// use.
pub const SERIES_IDLE_TIMEOUT: Millis = Millis::from_secs(3600);

/// Resource attributes that identify a process, a container or a run, and are therefore excluded from a
/// series' identity. A name that ends with a dot is a prefix.
pub const PROCESS_ATTRIBUTES: [&str; 14] = [
    "service.instance.id",
    "process.",
    "telemetry.sdk.",
    "telemetry.distro.",
    "telemetry.auto.",
    "container.id",
    "container.name",
    "k8s.pod.",
    "k8s.job.",
    "k8s.container.restart_count",
    "faas.instance",
    "prefect.flow-run.",
    "prefect.task-run.",
    "airflow.task_instance.",
];

/// Returns whether a resource attribute identifies a process, a container or a run.
#[must_use]
pub fn is_process_attribute(attribute: &str) -> bool {
    PROCESS_ATTRIBUTES
        .iter()
        .any(|name| if name.ends_with('.') { attribute.starts_with(name) } else { attribute == *name })
}

/// A series' slot in the index. It is valid only within the monitor that assigned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SeriesId(u32);

/// A map from series IDs to values. IDs are dense, so it is a vector.
#[derive(Clone, Debug)]
pub(crate) struct SeriesTable<V>(Vec<Option<V>>);

impl<V> SeriesTable<V> {
    pub(crate) fn for_index(index: &SeriesIndex) -> Self {
        Self(std::iter::repeat_with(|| None).take(index.entries.len()).collect())
    }

    /// Returns a series' slot. Panics if the series was added to the index after this table was created.
    pub(crate) fn slot(&mut self, id: SeriesId) -> &mut Option<V> {
        &mut self.0[id.0 as usize]
    }
}

/// One series in the index.
#[derive(Clone, Debug)]
pub(crate) struct SeriesEntry {
    pub(crate) key: Arc<SeriesKey>,
    pub(crate) kind: MetricKind,
    /// The unit of the point that arrived last, if it is one of time.
    pub(crate) unit: Option<TimeUnit>,
    /// The time of the newest sample when a point last stated another unit than the one before it. It is zero if
    /// none has, and `None` before the first point.
    pub(crate) unit_changed_at: Option<UnixMillis>,
    /// The canonical bytes of `key`, with which points are compared without being decoded.
    pub(crate) identity: Box<[u8]>,
    /// A hash of `identity` and `kind`, by which the series is looked up.
    pub(crate) fingerprint: u64,
    pub(crate) last_sample: UnixMillis,
    /// The start time up to which this series' cumulative streams might have been evicted. A stream that
    /// started later has never been evicted.
    pub(crate) forgotten: UnixNanos,
    /// The series' export timing under rules 3. It is boxed to keep the entry small: every point looks up its entry, but
    /// the timing is needed only when a window closes.
    pub(crate) cadence: Option<Box<SeriesExportState>>,
}

/// The counts by which one source's series are limited.
#[derive(Clone, Debug, Default)]
struct IndexedSource {
    series: usize,
    /// The number of the source's series that have no attributes and whose metric name ends in `heartbeat`.
    heartbeats: usize,
    /// The start time up to which this source's cumulative streams might have been lost because their whole
    /// series was evicted.
    forgotten: UnixNanos,
}

/// The distinct attribute sets of the indexed series, with the number of uses of each. The metrics of one
/// task or process usually have the same attributes. One copy saves memory, and stays in the CPU cache while
/// a window closes.
#[derive(Clone, Debug)]
struct SharedAttributes(BTreeMap<Attributes, usize>);

impl SharedAttributes {
    /// Replaces `attributes` with the shared copy, and counts one more use.
    fn share(&mut self, attributes: &mut Attributes) {
        attributes.cache_encoding();
        let entry = self.0.entry(attributes.clone());
        *attributes = entry.key().clone();
        *entry.or_default() += 1;
    }

    /// Counts one use less, and drops the shared copy after the last.
    fn release(&mut self, attributes: &Attributes) {
        match self.0.get_mut(attributes) {
            Some(uses @ 2..) => *uses -= 1,
            Some(_) | None => drop(self.0.remove(attributes)),
        }
    }
}

/// All series with samples in the last hour.
#[derive(Clone, Debug)]
pub(crate) struct SeriesIndex {
    by_fingerprint: BTreeSet<(u64, SeriesId)>,
    /// The likely series of the next point. Senders mostly export their series in the same order every time.
    expected: SeriesId,
    /// The series in report order. Comparing keys is slow, so a series is sorted once, not in every window.
    by_key: BTreeSet<(Arc<SeriesKey>, MetricKind, SeriesId)>,
    entries: Vec<Option<SeriesEntry>>,
    free: Vec<SeriesId>,
    attributes: SharedAttributes,
    sources: BTreeMap<SourceId, IndexedSource>,
    /// The start time up to which cumulative streams might have been evicted, across all sources that no
    /// longer have any series.
    forgotten: UnixNanos,
    /// The total size of all series' identities, in bytes.
    identities: usize,
    /// The maximum number of series per source.
    pub(crate) quota: usize,
}

impl SeriesIndex {
    pub(crate) const fn new() -> Self {
        Self {
            by_fingerprint: BTreeSet::new(),
            expected: SeriesId(0),
            attributes: SharedAttributes(BTreeMap::new()),
            by_key: BTreeSet::new(),
            entries: Vec::new(),
            free: Vec::new(),
            sources: BTreeMap::new(),
            forgotten: UnixNanos::ZERO,
            identities: 0,
            quota: MAX_SERIES_PER_SOURCE,
        }
    }

    /// Moves a source into a new index without losing any state. Returns that index and a map from old to new
    /// series IDs.
    pub(crate) fn split(&mut self, source: &SourceId) -> (Self, BTreeMap<SeriesId, SeriesId>) {
        let mut own = Self { forgotten: self.forgotten, quota: self.quota, ..Self::new() };
        let mut moved = BTreeMap::new();
        for id in self.ids_where(|entry| entry.key.source == *source) {
            if let Some(entry) = self.remove_entry(id) {
                moved.insert(id, own.insert_entry(entry));
            }
        }
        if let Some(known) = self.sources.remove(source) {
            own.sources.insert(source.clone(), known);
        }
        (own, moved)
    }

    /// Returns the ID of the point's series if it is in the index, and updates its last sample time.
    pub(crate) fn find_and_touch(&mut self, point: &BatchPoint<'_>) -> Option<SeriesId> {
        let is_match = |id: &SeriesId| {
            self.entry(*id).is_some_and(|entry| {
                entry.fingerprint == point.fingerprint
                    && *entry.identity == *point.identity
                    && entry.kind == point.sample.kind
            })
        };
        // Senders mostly repeat their order, so try the successor of the previous series before searching.
        let id = if is_match(&self.expected) {
            self.expected
        } else {
            let candidates = self.by_fingerprint.range((point.fingerprint, SeriesId(0))..);
            candidates
                .take_while(|(fingerprint, _)| *fingerprint == point.fingerprint)
                .map(|(_, id)| *id)
                .find(is_match)?
        };
        self.expected = SeriesId(id.0 + 1);
        let entry = self.entries.get_mut(id.0 as usize)?.as_mut()?;
        entry.last_sample = entry.last_sample.max(point.sample.time.to_millis());
        Some(id)
    }

    /// Adds the point's series to the index, unless that exceeds a limit on series, sources or memory.
    pub(crate) fn add(&mut self, point: &BatchPoint<'_>, key: SeriesKey) -> Result<SeriesId, RefusalReason> {
        // `identities` is the size of all series' identities. Only several sources together reach its limit.
        if self.identities + point.identity.len() > MAX_TOTAL_IDENTITY_BYTES {
            return Err(RefusalReason::TooManySources);
        }
        let sources = self.sources.len();
        let heartbeats = usize::from(is_heartbeat(&key));
        match self.sources.get_mut(&key.source) {
            Some(source) if source.series >= self.quota => return Err(RefusalReason::TooManySeries),
            Some(source) => {
                source.series += 1;
                source.heartbeats += heartbeats;
            }
            None if sources >= MAX_SOURCES => return Err(RefusalReason::TooManySources),
            None => {
                // The source may have been evicted before, so it inherits the eviction time of all removed
                // sources.
                let source = IndexedSource { series: 1, heartbeats, forgotten: self.forgotten };
                self.sources.insert(key.source.clone(), source);
            }
        }
        Ok(self.insert_entry(SeriesEntry {
            key: Arc::new(key),
            kind: point.sample.kind,
            unit: None,
            unit_changed_at: None,
            identity: point.identity.into(),
            fingerprint: point.fingerprint,
            last_sample: point.sample.time.to_millis(),
            forgotten: UnixNanos::ZERO,
            cadence: None,
        }))
    }

    /// Stores an entry in a free slot and returns its ID. To save memory, equal attributes are stored once
    /// for all series.
    fn insert_entry(&mut self, mut entry: SeriesEntry) -> SeriesId {
        let key = Arc::make_mut(&mut entry.key);
        self.attributes.share(&mut key.attributes);
        self.attributes.share(&mut key.resource);
        let id = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            let index = u32::try_from(self.entries.len() - 1);
            SeriesId(index.expect("sources and their series are bounded far below 2^32"))
        });
        self.by_fingerprint.insert((entry.fingerprint, id));
        self.by_key.insert((Arc::clone(&entry.key), entry.kind, id));
        self.identities += entry.identity.len();
        self.entries[id.0 as usize] = Some(entry);
        id
    }

    fn remove_entry(&mut self, id: SeriesId) -> Option<SeriesEntry> {
        let entry = self.entries.get_mut(id.0 as usize).and_then(Option::take)?;
        self.free.push(id);
        self.by_key.remove(&(Arc::clone(&entry.key), entry.kind, id));
        self.identities -= entry.identity.len();
        self.by_fingerprint.remove(&(entry.fingerprint, id));
        self.attributes.release(&entry.key.attributes);
        self.attributes.release(&entry.key.resource);
        Some(entry)
    }

    pub(crate) fn entry(&self, id: SeriesId) -> Option<&SeriesEntry> {
        self.entries.get(id.0 as usize).and_then(Option::as_ref)
    }

    /// Records the time unit of a series' newest point, and when the unit last changed.
    pub(crate) fn set_unit(&mut self, id: SeriesId, unit: Option<TimeUnit>) {
        if let Some(Some(entry)) = self.entries.get_mut(id.0 as usize) {
            let effective_unit =
                |unit: Option<TimeUnit>| unit.unwrap_or_else(|| TimeUnit::default_for(&entry.key.name));
            let is_same = entry.unit == unit || effective_unit(entry.unit) == effective_unit(unit);
            entry.unit_changed_at = match entry.unit_changed_at {
                None => Some(UnixMillis::ZERO), // This is the first point. Zero means "never changed".
                Some(at) if is_same => Some(at),
                Some(_) => Some(entry.last_sample),
            };
            entry.unit = unit;
        }
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &SeriesEntry> {
        self.entries.iter().flatten()
    }

    /// Returns all series, sorted by key and kind.
    pub(crate) fn in_key_order(&self) -> impl Iterator<Item = &(Arc<SeriesKey>, MetricKind, SeriesId)> {
        self.by_key.iter()
    }

    /// Returns whether a series with the entry's key has also arrived with this kind.
    pub(crate) fn has_kind(&self, entry: &SeriesEntry, kind: MetricKind) -> bool {
        let next = self.by_key.range((Arc::clone(&entry.key), kind, SeriesId(0))..).next();
        next.is_some_and(|(key, found, _)| *key == entry.key && *found == kind)
    }

    /// Updates a series' export timing, using its summary of a closed window and the time of its newest
    /// sample in that window.
    pub(crate) fn record_export_timing(
        &mut self,
        id: SeriesId,
        time: UnixMillis,
        summary: &SeriesSummary,
        window: Millis,
    ) {
        if let Some(entry) = self.entries.get_mut(id.0 as usize).and_then(Option::as_mut) {
            let cadence = SeriesExportState::updated_with_sample(
                entry.cadence.as_deref().copied(),
                time,
                summary,
                window,
            );
            match &mut entry.cadence {
                Some(boxed) => **boxed = cadence,
                None => entry.cadence = Some(Box::new(cadence)),
            }
        }
    }

    pub(crate) fn source_series_count(&self, source: &str) -> usize {
        self.sources.get(source).map_or(0, |source| source.series)
    }

    /// Returns the number of a source's series that have no attributes and whose metric name ends in
    /// `heartbeat`.
    pub(crate) fn heartbeat_series_count(&self, source: &str) -> usize {
        self.sources.get(source).map_or(0, |source| source.heartbeats)
    }

    /// Returns a time such that streams of this series that started at or before it may already have been
    /// evicted.
    pub(crate) fn latest_evicted_start(&self, id: SeriesId) -> UnixNanos {
        let Some(entry) = self.entry(id) else { return UnixNanos::ZERO };
        let of_source =
            self.sources.get(&entry.key.source).map_or(UnixNanos::ZERO, |source| source.forgotten);
        entry.forgotten.max(of_source)
    }

    /// Records that a stream of this series with the given `start` time was evicted, so that it is not
    /// counted from zero if it returns.
    pub(crate) fn record_evicted_start(&mut self, id: SeriesId, start: UnixNanos) {
        if let Some(entry) = self.entries.get_mut(id.0 as usize).and_then(Option::as_mut) {
            entry.forgotten = entry.forgotten.max(start);
        }
    }

    pub(crate) fn ids_where(&self, holds: impl Fn(&SeriesEntry) -> bool) -> Vec<SeriesId> {
        let indices = (0..).map(SeriesId).zip(&self.entries);
        indices.filter(|(_, entry)| entry.as_ref().is_some_and(&holds)).map(|(id, _)| id).collect()
    }

    /// Removes a series. `newest_start` is the start time of its newest stream.
    pub(crate) fn drop_series(&mut self, id: SeriesId, newest_start: UnixNanos) {
        let Some(entry) = self.remove_entry(id) else { return };
        if let Some(source) = self.sources.get_mut(&entry.key.source) {
            source.series -= 1;
            source.heartbeats -= usize::from(is_heartbeat(&entry.key));
            // `forgotten` is the latest start time of any removed counter. Pass it on to the source, and then
            // to the index, so that a counter that returns is not taken for a new one and counted from zero.
            source.forgotten = source.forgotten.max(entry.forgotten).max(newest_start);
            if source.series == 0 {
                self.forgotten = self.forgotten.max(source.forgotten);
                self.sources.remove(&entry.key.source);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }
}

#[cfg(test)]
mod tests {
    use super::{Attributes, SeriesId, SeriesIndex, SeriesKey, SourceId, UnixNanos};
    use crate::{Batch, MetricKind, MetricSample, SampleValue};
    use quorate_documents::observation::AttributeValue;
    use quorate_types::Quantity;

    fn add(index: &mut SeriesIndex, source: &str, name: &str, task: i64) -> SeriesId {
        let key = SeriesKey {
            source: SourceId::new(source).unwrap(),
            name: name.to_owned(),
            attributes: [("task".to_owned(), AttributeValue::Integer(task))].into(),
            resource: Attributes::new(),
        };
        let (start, time, measure) = (UnixNanos::ZERO, UnixNanos::new(1), SampleValue::Level(Quantity::ONE));
        let mut batch = Batch::default();
        batch.push(&key, MetricSample { kind: MetricKind::Gauge, start, time, measure });
        index.add(&batch.points().next().unwrap(), key).unwrap()
    }

    fn order(index: &SeriesIndex) -> Vec<SeriesId> {
        index.in_key_order().map(|(_, _, id)| *id).collect()
    }

    #[test]
    fn series_stay_in_key_order_when_ids_are_reused() {
        let mut index = SeriesIndex::new();
        let [b2, a, b1] = [("b", 2), ("a", 1), ("b", 1)].map(|(name, task)| add(&mut index, "s", name, task));
        assert_eq!(order(&index), [a, b1, b2]);
        index.drop_series(a, UnixNanos::ZERO);
        let c = add(&mut index, "s", "c", 1);
        assert_eq!((c, order(&index)), (a, vec![b1, b2, c]));
    }

    #[test]
    fn shared_attributes_are_freed_with_their_last_series() {
        let mut index = SeriesIndex::new();
        let [one, other] = ["a", "b"].map(|name| add(&mut index, "s", name, 1));
        add(&mut index, "moved", "a", 2);
        let first_name = |id| index.entry(id).unwrap().key.attributes.keys().next().unwrap().as_ptr();
        assert_eq!(first_name(one), first_name(other));

        let (moved, _) = index.split(&SourceId::new("moved").unwrap());
        index.drop_series(one, UnixNanos::ZERO);
        // The second set is the empty one of the resource.
        assert_eq!((index.attributes.0.len(), moved.attributes.0.len()), (2, 2));
        index.drop_series(other, UnixNanos::ZERO);
        assert!(index.attributes.0.is_empty() && index.by_key.is_empty() && index.by_fingerprint.is_empty());
    }
}
