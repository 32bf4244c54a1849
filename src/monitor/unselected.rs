//! The series in a partition that no policy or target selects. They are counted and listed to help policy
//! authors, but their samples are not stored.
//!
//! The list also avoids matching every point against the selection.
//!
//! Invariant: a skipped stream is never counted from zero later, whether or not it is listed. Otherwise its
//! whole history would appear as one window's increase.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    point::{BatchPoint, MetricKind},
    senders::SenderId,
    series::MAX_SOURCES,
};
use quorate_documents::observation::SeriesKey;
use quorate_types::{Millis, SourceId, UnixMillis};

/// The memory limit for a partition's list of series that no policy or target selects. It is enough for about
/// 250,000 series with five short attributes. Further series are skipped without being listed.
const MAX_LIST_BYTES: usize = 64 * 1024 * 1024;

/// The memory use of one entry in the list of unselected series, excluding the series' encoded name and
/// attributes.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// How long the sender whose interval is measured may be silent before another one is chosen. It covers two exports
/// with the default of the OpenTelemetry SDKs.
const SENDER_TIMEOUT: Millis = Millis::from_secs(130);

/// A series that is received but not included in reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnselectedSeries {
    identity: Arc<[u8]>,
    pub kind: MetricKind,
    /// The time of the series' newest sample.
    pub last: UnixMillis,
    /// The interval between the two newest samples of one sender, or zero until there are two.
    pub apart: Millis,
    /// That sender, and the time of its newest sample.
    followed: (SenderId, UnixMillis),
    /// Whether the series has been checked against the current selection (the set of series that reports
    /// include).
    is_checked: bool,
}

impl UnselectedSeries {
    pub(crate) fn new(identity: &[u8], kind: MetricKind, last: UnixMillis, sender: SenderId) -> Self {
        Self {
            identity: identity.into(),
            kind,
            last,
            apart: Millis::ZERO,
            followed: (sender, last),
            is_checked: true,
        }
    }

    #[must_use]
    pub fn key(&self) -> SeriesKey {
        borsh::from_slice(&self.identity).expect("an identity is the canonical bytes of a series key")
    }

    fn matches(&self, identity: &[u8], kind: MetricKind) -> bool {
        *self.identity == *identity && self.kind == kind
    }

    /// Records a sample of the series. Its interval is measured on one sender, because several senders fill
    /// each other's gaps.
    fn record_sample(&mut self, sender: SenderId, time: UnixMillis) {
        self.is_checked = true;
        self.last = self.last.max(time);
        let (followed, previous) = self.followed;
        if sender == followed && time > previous {
            self.apart = time.since(previous);
            self.followed = (sender, time);
        } else if time.since(previous) > SENDER_TIMEOUT {
            // The followed sender has gone silent, so follow this one instead.
            self.followed = (sender, time);
        }
    }

    fn memory_bytes(&self) -> usize {
        self.identity.len() + ENTRY_OVERHEAD_BYTES
    }
}

/// The series of one partition whose samples are skipped, as far as a memory limit allows listing them.
#[derive(Clone, Debug)]
pub(crate) struct UnselectedList {
    /// The listed series, by source and fingerprint.
    listed: BTreeMap<SourceId, BTreeMap<u64, UnselectedSeries>>,
    bytes: usize,
    /// The time of the newest sample among the unselected series that were not listed because of the memory
    /// limit.
    unlisted: Option<UnixMillis>,
    /// The value of `unlisted` when the set of selected series last changed. If a newly selected series was
    /// never listed, its samples might have been skipped up to this time, but not later.
    unlisted_before: Option<UnixMillis>,
}

impl UnselectedList {
    pub(crate) const fn new() -> Self {
        Self { listed: BTreeMap::new(), bytes: 0, unlisted: None, unlisted_before: None }
    }

    /// Moves a source's series into a new list.
    pub(crate) fn split(&mut self, source: &SourceId) -> Self {
        let mut own = Self { listed: self.listed.remove_entry(source).into_iter().collect(), ..*self };
        own.bytes = own.iter().map(UnselectedSeries::memory_bytes).sum();
        self.bytes -= own.bytes;
        own
    }

    /// Marks every listed series for rechecking, because the set of series that policies and targets select
    /// has changed.
    pub(crate) fn invalidate(&mut self) {
        for series in self.listed.values_mut().flat_map(BTreeMap::values_mut) {
            series.is_checked = false;
        }
        self.unlisted_before = self.unlisted;
    }

    /// Returns whether the point's series is already known to be unselected, and if so records the point's
    /// time.
    pub(crate) fn try_skip(&mut self, point: &BatchPoint<'_>, sender: SenderId, source: &str) -> bool {
        let listed = self.listed.get_mut(source).and_then(|listed| listed.get_mut(&point.fingerprint));
        // After a change of the selection, a series is unchecked and must be matched against it again.
        let Some(series) =
            listed.filter(|series| series.is_checked && series.matches(point.identity, point.sample.kind))
        else {
            return false;
        };
        series.record_sample(sender, point.sample.time.to_millis());
        true
    }

    /// Lists a series that no policy or target selects. If it cannot be listed, only the time of its newest
    /// sample is recorded.
    pub(crate) fn add(&mut self, source: SourceId, fingerprint: u64, series: UnselectedSeries) {
        let has_capacity = self.bytes + series.memory_bytes() <= MAX_LIST_BYTES
            && (self.listed.len() < MAX_SOURCES || self.listed.contains_key(&source));
        match self.listed.get_mut(&source).and_then(|listed| listed.get_mut(&fingerprint)) {
            Some(known) if known.matches(&series.identity, series.kind) => {
                let (sender, time) = series.followed;
                known.record_sample(sender, time);
            }
            None if has_capacity => {
                self.bytes += series.memory_bytes();
                self.listed.entry(source).or_default().insert(fingerprint, series);
            }
            // The list is full, or fingerprints collide. Remember only that samples were skipped until now.
            Some(_) | None => self.unlisted = self.unlisted.max(Some(series.last)),
        }
    }

    /// Removes the point's series, which is now selected. Returns the time up to which its samples may have
    /// been skipped.
    pub(crate) fn remove(&mut self, point: &BatchPoint<'_>, source: &str) -> Option<UnixMillis> {
        let is_match =
            |_: &u64, series: &mut UnselectedSeries| series.matches(point.identity, point.sample.kind);
        let only_this_fingerprint = point.fingerprint..=point.fingerprint;
        let Some((_, series)) = self
            .listed
            .get_mut(source)
            .and_then(|listed| listed.extract_if(only_this_fingerprint, is_match).next())
        else {
            // The series may have been skipped without being listed.
            return self.unlisted_before;
        };
        self.bytes -= series.memory_bytes();
        Some(series.last)
    }

    /// Evicts the series without samples since `since`.
    pub(crate) fn forget_idle(&mut self, since: UnixMillis) {
        for (_, idle) in
            self.listed.values_mut().flat_map(|listed| listed.extract_if(.., |_, series| series.last < since))
        {
            self.bytes -= idle.memory_bytes();
            // `unlisted` is the time up to which series that are not listed had their samples skipped. It
            // keeps a returning counter from being counted from zero.
            self.unlisted = self.unlisted.max(Some(idle.last));
            // The selection has changed since its last sample, so the series may already be selected.
            // `unlisted_before` is the same time for such series.
            if !idle.is_checked {
                self.unlisted_before = self.unlisted_before.max(Some(idle.last));
            }
        }
        self.listed.retain(|_, listed| !listed.is_empty());
    }

    pub(crate) fn source_series_count(&self, source: &str) -> usize {
        self.listed.get(source).map_or(0, BTreeMap::len)
    }

    pub(crate) fn len(&self) -> usize {
        self.listed.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &UnselectedSeries> {
        self.listed.values().flat_map(BTreeMap::values)
    }
}
