//! Remembers for one lookback which series may have lost samples, under rules 4. Until then, a sender whose only recent
//! export was lost is unknown to the replica.
//!
//! Invariant: when a limit is reached, a loss is widened and never dropped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{coverage::LossScope, senders::SenderId, series::MAX_SOURCES};
use quorate_documents::observation::{IncompleteSeries, SeriesKey};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{SourceId, UnixMillis};

/// The number of series, and of metrics, of one source whose losses are tracked separately. It covers one late export
/// of a typical process.
const MAX_PARTS_PER_SOURCE: usize = 256;

/// The size above which a report lists whole metrics instead of series and selectors: a twelfth of a report.
const MAX_LIST_BYTES: usize = 256 * 1_024;

/// The part of a source that a lost point could belong to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LostPart<'a> {
    Series(&'a SeriesKey),
    /// A series for which a sender exported NaN, an infinity or an overflow. The other senders' samples have all arrived.
    Value(&'a SeriesKey),
    Metric(&'a str),
    Source,
}

/// The end of the newest window with a loss, for each part of one source.
#[derive(Clone, Debug, Default)]
struct SourceLosses {
    all: Option<UnixMillis>,
    metrics: BTreeMap<String, UnixMillis>,
    series: BTreeMap<SeriesKey, UnixMillis>,
    values: BTreeMap<SeriesKey, UnixMillis>,
}

/// A time in which the replica was not listening, although it knows the senders from before.
#[derive(Clone, Debug, Default)]
struct Downtime {
    /// The time from which an export makes its sender exact again. It can lie ahead after a change of the window.
    until: UnixMillis,
    /// The senders of each series that have not exported it since.
    awaited: BTreeMap<SeriesKey, BTreeSet<SenderId>>,
    /// Whether the first report is still to come, in which any series may lack a sample.
    affects_all: bool,
}

/// The losses of samples within the last lookback (the setting `longest_hold`).
///
/// A loss matters beyond its own window. Suppose that a worker exports once a minute, and its first export is
/// lost. The replica does not know that the worker exists, so its sums are too low until the next export.
#[derive(Clone, Debug)]
pub(crate) struct RecentLosses {
    /// This replica's last downtime, until every sender from before it has exported again or a lookback has
    /// passed.
    downtime: Option<Downtime>,
    /// The end of the newest loss that may affect any source. The monitor's start counts as one.
    all: Option<UnixMillis>,
    /// The newest loss that may affect any source without a dedicated partition.
    others: Option<UnixMillis>,
    sources: BTreeMap<SourceId, SourceLosses>,
    /// The selection of the newest closed window.
    selection: Option<Arc<SeriesSelection>>,
    /// The selectors that were added, each with the start of the first window that had them.
    added: Vec<(UnixMillis, Arc<SeriesSelection>)>,
}

impl RecentLosses {
    pub(crate) const fn new(started_at: UnixMillis) -> Self {
        Self {
            downtime: None,
            all: Some(started_at),
            others: None,
            sources: BTreeMap::new(),
            selection: None,
            added: Vec::new(),
        }
    }

    /// Records that samples from before `until` may have been lost.
    pub(crate) fn record_scope(
        &mut self,
        scope: &LossScope,
        has_quota: impl Fn(&SourceId) -> bool,
        until: UnixMillis,
    ) {
        match scope {
            LossScope::All => self.all = self.all.max(Some(until)),
            LossScope::Others => self.others = self.others.max(Some(until)),
            LossScope::Source(source) => self.record(source, has_quota(source), LostPart::Source, until),
            LossScope::PartOf(_) => {} // The affected series were recorded when their points were refused.
        }
    }

    /// Records that a part of a source may have lost samples from before `until`. `has_quota` means that the
    /// source has a dedicated partition, which exempts it from the limit on tracked sources.
    pub(crate) fn record(
        &mut self,
        source: &SourceId,
        has_quota: bool,
        part: LostPart<'_>,
        until: UnixMillis,
    ) {
        // Too many sources are tracked, so the loss is widened to all that have no dedicated partition.
        if !has_quota && self.sources.len() >= MAX_SOURCES && !self.sources.contains_key(source) {
            self.others = self.others.max(Some(until));
            return;
        }
        let losses = self.sources.entry(source.clone()).or_default();
        let lost_at = match part {
            LostPart::Series(key)
                if losses.series.len() < MAX_PARTS_PER_SOURCE || losses.series.contains_key(key) =>
            {
                losses.series.entry(key.clone()).or_insert(until)
            }
            LostPart::Value(key)
                if losses.values.len() < MAX_PARTS_PER_SOURCE || losses.values.contains_key(key) =>
            {
                losses.values.entry(key.clone()).or_insert(until)
            }
            // Too many series are tracked, so the loss is widened to the metric.
            LostPart::Series(key) | LostPart::Value(key) => {
                return self.record(source, has_quota, LostPart::Metric(&key.name), until);
            }
            LostPart::Metric(name)
                if losses.metrics.len() < MAX_PARTS_PER_SOURCE || losses.metrics.contains_key(name) =>
            {
                losses.metrics.entry(name.to_owned()).or_insert(until)
            }
            // If too many metrics are tracked, the loss is widened to the source.
            LostPart::Metric(_) | LostPart::Source => losses.all.get_or_insert(until),
        };
        *lost_at = until.max(*lost_at);
    }

    /// Records that the replica lacks samples until `until`. A restart does not shorten an earlier downtime.
    pub(crate) fn record_downtime(&mut self, until: UnixMillis) {
        let downtime = self.downtime.get_or_insert_default();
        downtime.until = downtime.until.max(until);
        downtime.affects_all = true;
    }

    pub(crate) const fn has_downtime(&self) -> bool {
        self.downtime.is_some()
    }

    /// Keeps each series incomplete until these senders have exported it after the downtime.
    pub(crate) fn await_senders<'a>(&mut self, senders: impl Iterator<Item = (&'a SeriesKey, SenderId)>) {
        let Some(downtime) = &mut self.downtime else { return };
        for (series, sender) in senders {
            downtime.awaited.entry(series.clone()).or_default().insert(sender);
        }
    }

    /// After a downtime of this replica, stops waiting for the senders that have exported again, and ends the
    /// downtime's loss once all have. `senders_since` lists the series and senders with a sample since a
    /// given time.
    pub(crate) fn record_exports<'a, I>(&mut self, senders_since: impl FnOnce(UnixMillis) -> I)
    where
        I: Iterator<Item = (&'a SeriesKey, SenderId)>,
    {
        let Some(downtime) = &mut self.downtime else { return };
        // The first report after the downtime has been built. Later ones lack only the awaited series.
        downtime.affects_all = false;
        for (series, sender) in senders_since(downtime.until) {
            if let Some(awaited) = downtime.awaited.get_mut(series) {
                awaited.remove(&sender);
            }
        }
        downtime.awaited.retain(|_, senders| !senders.is_empty());
        self.downtime.take_if(|downtime| downtime.awaited.is_empty());
    }

    /// Gives a source that now gets a dedicated partition the losses of the shared one.
    pub(crate) fn inherit_shared_losses(&mut self, source: &SourceId) {
        if let Some(until) = self.others {
            self.record(source, true, LostPart::Source, until);
        }
    }

    /// Records the selection of the window that starts at `start` and is being closed. Added selectors are
    /// remembered, because the earlier samples of their series were not stored.
    pub(crate) fn record_selection(&mut self, selection: &Arc<SeriesSelection>, start: UnixMillis) {
        let before = self.selection.replace(Arc::clone(selection));
        if let Some(before) = before
            && before.digest() != selection.digest()
        {
            let added = selection
                .selectors()
                .iter()
                .filter(|selector| before.selectors().binary_search(selector).is_err());
            self.added.push((start, Arc::new(SeriesSelection::new(added))));
        }
    }

    /// Forgets the losses that ended at or before `time`.
    pub(crate) fn forget_until(&mut self, time: UnixMillis) {
        let is_recent = |until: &UnixMillis| *until > time;
        self.downtime.take_if(|downtime| !is_recent(&downtime.until));
        self.all = self.all.filter(is_recent);
        self.others = self.others.filter(is_recent);
        self.added.retain(|(since, _)| is_recent(since));
        self.sources.retain(|_, losses| {
            losses.all = losses.all.filter(is_recent);
            losses.metrics.retain(|_, until| is_recent(until));
            losses.series.retain(|_, until| is_recent(until));
            losses.values.retain(|_, until| is_recent(until));
            losses.all.is_some() || losses.metrics.len() + losses.series.len() + losses.values.len() > 0
        });
    }

    /// Returns the time before which the series may have lost samples, if that is recent.
    pub(crate) fn lost_until(&self, key: &SeriesKey, has_quota: bool) -> Option<UnixMillis> {
        self.lost_while_running(key, has_quota).max(self.down_until(key))
    }

    fn lost_while_running(&self, key: &SeriesKey, has_quota: bool) -> Option<UnixMillis> {
        let own = self.sources.get(&key.source).and_then(|losses| {
            losses.all.max(losses.metrics.get(&key.name).max(losses.series.get(key)).copied())
        });
        let shared = if has_quota { None } else { self.others };
        own.max(self.all).max(shared)
    }

    fn down_until(&self, key: &SeriesKey) -> Option<UnixMillis> {
        let downtime = self.downtime.as_ref()?;
        (downtime.affects_all || downtime.awaited.contains_key(key)).then_some(downtime.until)
    }

    /// Returns whether the replica has received every sample of the series for a whole lookback.
    pub(crate) fn is_complete(&self, key: &SeriesKey, has_quota: bool) -> bool {
        self.down_until(key).is_none() && self.is_complete_but_for_downtime(key, has_quota)
    }

    pub(crate) fn is_complete_but_for_downtime(&self, key: &SeriesKey, has_quota: bool) -> bool {
        self.lost_while_running(key, has_quota).is_none()
            && self.sources.get(&key.source).is_none_or(|losses| !losses.values.contains_key(key))
            && !self.added.iter().any(|(_, added)| added.is_read_by_selector(key))
    }

    /// Adds the recent losses to a report's `list` of incomplete series, and returns it unless it is empty.
    /// The result marks everything as incomplete if a loss may affect any source, or if the list cannot be
    /// shortened to fit.
    pub(crate) fn complete_list(&self, mut list: IncompleteSeries) -> Option<IncompleteSeries> {
        // A loss that may affect any source makes a detailed list pointless.
        let everything = IncompleteSeries { everything: true, ..IncompleteSeries::default() };
        if self.all.is_some() || self.downtime.as_ref().is_some_and(|downtime| downtime.affects_all) {
            return Some(everything);
        }
        list.unnamed_sources = self.others.is_some();
        list.series.extend(self.downtime.iter().flat_map(|downtime| downtime.awaited.keys()).cloned());
        list.selectors.extend(
            self.added.iter().flat_map(|(_, added)| added.selectors()).map(|selector| {
                (selector.source.clone(), selector.name.clone(), selector.attributes.clone())
            }),
        );
        for (source, losses) in &self.sources {
            if losses.all.is_some() {
                list.sources.insert(source.clone());
                continue;
            }
            list.series.extend(losses.series.keys().chain(losses.values.keys()).cloned());
            for metric in losses.metrics.keys() {
                list.metrics.entry(metric.clone()).or_default().insert(Some(source.clone()));
            }
        }
        // Shorten a list that is too large by naming whole metrics, and failing that, everything.
        if !fits_in_report(&list) {
            widen_to_metrics(&mut list);
        }
        if list == IncompleteSeries::default() {
            return None;
        }
        Some(if fits_in_report(&list) { list } else { everything })
    }
}

fn fits_in_report(list: &IncompleteSeries) -> bool {
    borsh::object_length(list).is_ok_and(|bytes| bytes <= MAX_LIST_BYTES)
}

/// Replaces each series and selector in `list` by its whole metric, which takes less space.
fn widen_to_metrics(list: &mut IncompleteSeries) {
    let series = std::mem::take(&mut list.series).into_iter().map(|key| (key.name, Some(key.source)));
    let selectors = std::mem::take(&mut list.selectors).into_iter().map(|(source, name, _)| (name, source));
    for (metric, source) in series.chain(selectors) {
        list.metrics.entry(metric).or_default().insert(source);
    }
}
