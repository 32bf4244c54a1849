//! Which series there are: the identity of each, and the bounds on how many a source may have.
//!
//! A series is known by the canonical bytes of its [`SeriesKey`] and by its kind. What names a process or a
//! run is not part of it ([`names_a_process`]): an engine that starts a process for every task would make a
//! new series for every task. Invariant: two live entries never have the same identity and kind.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    awaited::Cadence,
    point::{MetricKind, Point, UnixNanos},
    reason::Reason,
};
use quorate_documents::observation::{SeriesKey, SeriesSummary};
use quorate_knowledge::windows::selection::is_heartbeat;
use quorate_types::{Millis, SourceId, UnixMillis};

/// The most sources without a share of their own that one monitor keeps apart: a handful is usual, and each may hold ten thousand series.
pub const MAX_SOURCES: usize = 64;

/// The most series that a source may have: what one report can carry.
pub const MAX_SERIES_PER_SOURCE: usize = 10_000;

/// The most bytes of a series' identity.
pub const MAX_IDENTITY_BYTES: usize = 4 * 1_024;

/// The most bytes that the identities in a share have together. One source cannot reach it; those without a share of their own have it
/// together.
const MAX_IDENTITIES_BYTES: usize = MAX_SERIES_PER_SOURCE * MAX_IDENTITY_BYTES;

/// A series without samples for so long makes room for others: long enough for any export interval in use.
pub const SERIES_IDLE: Millis = Millis::from_secs(3600);

/// Resource attributes that name a process, a container or a run, and so are not part of a series' identity.
/// A name that ends with a dot stands for all names that begin with it.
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

/// Whether a resource attribute names a process, a container or a run.
#[must_use]
pub fn names_a_process(attribute: &str) -> bool {
    PROCESS_ATTRIBUTES
        .iter()
        .any(|name| if name.ends_with('.') { attribute.starts_with(name) } else { attribute == *name })
}

/// A series' place in the index. It says nothing outside the one monitor that gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SeriesId(u32);

/// What the index knows of a series.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: Arc<SeriesKey>,
    pub(crate) kind: MetricKind,
    pub(crate) identity: Box<[u8]>,
    pub(crate) fingerprint: u64,
    pub(crate) last_sample: UnixMillis,
    /// Streams of the series that started no later than this may have been forgotten.
    pub(crate) forgotten: UnixNanos,
    /// Boxed, because each point looks up its entry and only a closing window needs this.
    pub(crate) cadence: Option<Box<Cadence>>,
}

#[derive(Clone, Debug, Default)]
struct Source {
    series: usize,
    /// How many of them are named like a heartbeat.
    heartbeats: usize,
    /// Streams that started no later than this may belong to a series that was dropped.
    forgotten: UnixNanos,
}

/// All series with samples in the last hour.
#[derive(Clone, Debug)]
pub(crate) struct SeriesIndex {
    by_fingerprint: BTreeMap<u64, Vec<SeriesId>>,
    entries: Vec<Option<Entry>>,
    free: Vec<SeriesId>,
    sources: BTreeMap<SourceId, Source>,
    /// The newest such mark of all sources that have no series any more.
    forgotten: UnixNanos,
    /// How many bytes the identities of all series have.
    identities: usize,
    /// The most series of one source.
    pub(crate) quota: usize,
}

impl SeriesIndex {
    pub(crate) const fn new() -> Self {
        Self {
            by_fingerprint: BTreeMap::new(),
            entries: Vec::new(),
            free: Vec::new(),
            sources: BTreeMap::new(),
            forgotten: UnixNanos::ZERO,
            identities: 0,
            quota: MAX_SERIES_PER_SOURCE,
        }
    }

    /// Takes out a source, with the new place of each of its series. Nothing is forgotten by that.
    pub(crate) fn split(&mut self, source: &SourceId) -> (Self, BTreeMap<SeriesId, SeriesId>) {
        let (mut own, mut moved) = (Self::new(), BTreeMap::new());
        (own.forgotten, own.quota) = (self.forgotten, self.quota);
        let is_its = |entry: &Option<Entry>| entry.as_ref().is_some_and(|entry| entry.key.source == *source);
        let places: Vec<SeriesId> =
            (0..).map(SeriesId).zip(&self.entries).filter(|(_, e)| is_its(e)).map(|(id, _)| id).collect();
        for id in places {
            if let Some(entry) = self.take_out(id) {
                moved.insert(id, own.put(entry));
            }
        }
        if let Some(known) = self.sources.remove(source) {
            own.sources.insert(source.clone(), known);
        }
        (own, moved)
    }

    /// The place of the point's series, if it is known.
    pub(crate) fn find(&mut self, point: &Point<'_>) -> Option<SeriesId> {
        let time = point.sample.time.to_millis();
        let candidates = self.by_fingerprint.get(&point.fingerprint).map_or(&[][..], Vec::as_slice);
        for id in candidates {
            if let Some(entry) = self.entries.get_mut(id.0 as usize).and_then(Option::as_mut)
                && *entry.identity == *point.identity
                && entry.kind == point.sample.kind
            {
                entry.last_sample = entry.last_sample.max(time);
                return Some(*id);
            }
        }
        None
    }

    /// Gives the point's series a place.
    pub(crate) fn add(&mut self, point: &Point<'_>, key: SeriesKey) -> Result<SeriesId, Reason> {
        if self.identities + point.identity.len() > MAX_IDENTITIES_BYTES {
            return Err(Reason::TooManySources);
        }
        let (sources, heartbeats) = (self.sources.len(), usize::from(is_heartbeat(&key)));
        match self.sources.get_mut(&key.source) {
            Some(source) if source.series >= self.quota => return Err(Reason::TooManySeries),
            Some(source) => {
                source.series += 1;
                source.heartbeats += heartbeats;
            }
            None if sources >= MAX_SOURCES => return Err(Reason::TooManySources),
            None => {
                let source = Source { series: 1, heartbeats, forgotten: self.forgotten };
                self.sources.insert(key.source.clone(), source);
            }
        }
        Ok(self.put(Entry {
            key: Arc::new(key),
            kind: point.sample.kind,
            identity: point.identity.into(),
            fingerprint: point.fingerprint,
            last_sample: point.sample.time.to_millis(),
            forgotten: UnixNanos::ZERO,
            cadence: None,
        }))
    }

    /// Gives an entry a place.
    fn put(&mut self, entry: Entry) -> SeriesId {
        let id = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            let place = u32::try_from(self.entries.len() - 1);
            SeriesId(place.expect("sources and their series are bounded far below 2^32"))
        });
        self.by_fingerprint.entry(entry.fingerprint).or_default().push(id);
        self.identities += entry.identity.len();
        self.entries[id.0 as usize] = Some(entry);
        id
    }

    /// Takes the entry at a place away.
    fn take_out(&mut self, id: SeriesId) -> Option<Entry> {
        let entry = self.entries.get_mut(id.0 as usize).and_then(Option::take)?;
        self.free.push(id);
        self.identities -= entry.identity.len();
        if let Some(places) = self.by_fingerprint.get_mut(&entry.fingerprint) {
            places.retain(|place| *place != id);
            if places.is_empty() {
                self.by_fingerprint.remove(&entry.fingerprint);
            }
        }
        Some(entry)
    }

    /// What is known of a series that a window or a stream holds.
    pub(crate) fn entry(&self, id: SeriesId) -> Option<&Entry> {
        self.entries.get(id.0 as usize).and_then(Option::as_ref)
    }

    /// Returns all entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().flatten()
    }

    /// Records a series' summary of a closed window, with the time of its newest sample there.
    pub(crate) fn note_export(
        &mut self,
        id: SeriesId,
        time: UnixMillis,
        summary: &SeriesSummary,
        window: Millis,
    ) {
        if let Some(entry) = self.entries.get_mut(id.0 as usize).and_then(Option::as_mut) {
            let cadence = Cadence::after(entry.cadence.as_deref().copied(), time, summary, window);
            **entry.cadence.get_or_insert_with(|| Box::new(cadence)) = cadence;
        }
    }

    /// How many series a source has.
    pub(crate) fn series_of(&self, source: &str) -> usize {
        self.sources.get(source).map_or(0, |source| source.series)
    }

    /// Returns how many of a source's series are named like a heartbeat.
    pub(crate) fn heartbeats_of(&self, source: &str) -> usize {
        self.sources.get(source).map_or(0, |source| source.heartbeats)
    }

    /// The newest start of a stream of this series that may have been seen and forgotten.
    pub(crate) fn forgotten(&self, id: SeriesId) -> UnixNanos {
        self.entry(id).map_or(UnixNanos::ZERO, |entry| {
            let source = self.sources.get(&entry.key.source).map_or(UnixNanos::ZERO, |s| s.forgotten);
            entry.forgotten.max(source)
        })
    }

    /// Notes that a stream of this series is no longer kept.
    pub(crate) fn forget_stream(&mut self, id: SeriesId, start: UnixNanos) {
        if let Some(entry) = self.entries.get_mut(id.0 as usize).and_then(Option::as_mut) {
            entry.forgotten = entry.forgotten.max(start);
        }
    }

    /// The series of which this holds.
    pub(crate) fn those(&self, holds: impl Fn(&Entry) -> bool) -> Vec<SeriesId> {
        let places = (0..).map(SeriesId).zip(&self.entries);
        places.filter(|(_, e)| e.as_ref().is_some_and(&holds)).map(|(id, _)| id).collect()
    }

    /// Drops a series, of whose streams the newest started at `newest_start`.
    pub(crate) fn drop_series(&mut self, id: SeriesId, newest_start: UnixNanos) {
        let Some(entry) = self.take_out(id) else { return };
        if let Some(source) = self.sources.get_mut(&entry.key.source) {
            source.series -= 1;
            source.heartbeats -= usize::from(is_heartbeat(&entry.key));
            source.forgotten = source.forgotten.max(entry.forgotten).max(newest_start);
            if source.series == 0 {
                self.forgotten = self.forgotten.max(source.forgotten);
                self.sources.remove(&entry.key.source);
            }
        }
    }

    /// How many series there are.
    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }
}
