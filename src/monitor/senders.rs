//! The identity of senders, and the times of their exports.
//!
//! An export that leaves out a counter says something about that counter, so the exports of a sender are tracked even
//! if none of their series is selected.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher as _},
};

use crate::{
    point::{BatchPoint, SampleValue, UnixNanos},
    series::SERIES_IDLE_TIMEOUT,
};
use quorate_documents::observation::time_unit::TimeUnit;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// The points of one export may have timestamps that differ by up to one part in this many of a window.
const EXPORT_SPREAD_DIVISOR: u64 = 20;

/// The gauge that Prometheus writes for each scrape: 1 if it succeeded, and 0 if it failed.
pub const SCRAPE_METRIC: &str = "up";

/// Prometheus' default scrape timeout, by which a value can be newer than its timestamp.
pub(crate) const SCRAPE_TIMEOUT: Millis = Millis::from_secs(10);

/// How long after a new target's first failed scrape the target that it replaces may be removed.
const MAX_DEPLOY_TIME: Millis = Millis::from_secs(10 * 60);

/// The label that names a scraped sender. A series that has it therefore has no other sender.
pub const INSTANCE_LABEL: &str = "instance";

/// A hash of what identifies a sender. No result depends on its order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SenderId(u64);

impl SenderId {
    /// The sender of all points that name none.
    pub(crate) const UNKNOWN: Self = Self(0);
    pub(crate) const LAST: Self = Self(u64::MAX);

    /// Identifies a sender. `is_one_process` is false if several processes may share the identity.
    #[must_use]
    pub fn new(identity: impl Hash, is_one_process: bool) -> Self {
        let mut hasher = DefaultHasher::new();
        identity.hash(&mut hasher);
        Self(hasher.finish() << 1 | u64::from(is_one_process))
    }

    /// Hashes a value that does not identify a single process.
    pub(crate) fn from_hash(value: impl Hash) -> Self {
        Self::new(value, false)
    }

    /// Returns a shorter hash, which suffices to tell a few things apart.
    pub(crate) const fn shortened(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Returns whether each export has all of the sender's series.
    pub(crate) const fn is_one_process(self) -> bool {
        self.0 & 1 == 1
    }
}

/// Who sent a point, and what the point is.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PointContext {
    pub sender: SenderId,
    pub role: PointRole,
    /// The metric's unit, if it is one of time.
    pub unit: Option<TimeUnit>,
    /// A hash of the name and version of the point's OTLP instrumentation scope.
    pub scope: u32,
}

impl PointContext {
    #[must_use]
    pub const fn new(sender: SenderId, role: PointRole) -> Self {
        Self { sender, role, unit: None, scope: 0 }
    }
}

/// A point of a batch, with its sender and role.
#[derive(Clone, Copy)]
pub(crate) struct PointInContext<'a> {
    pub(crate) point: &'a BatchPoint<'a>,
    pub(crate) context: PointContext,
}

/// What a point shows besides its value: that its sender has exported, or that it is part of a classic
/// histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum PointRole {
    /// The point does not show that its sender has exported.
    #[default]
    Alone,
    /// The point is part of an export of its sender.
    Exported,
    /// The point shows whether Prometheus could scrape its sender. It has the hashes of the target's labels and of the
    /// labels that identify the server within a high-availability pair.
    Scraped { labels: SenderId, server: SenderId },
    /// The point's level is the number of a classic histogram's values up to this bound.
    Bucket(f64),
    /// The point's level is the sum of a classic histogram's values.
    BucketSum,
}

/// Returns by how much the timestamps within one export may differ.
pub(crate) const fn export_spread(window: Millis) -> Millis {
    Millis::new(window.as_millis() / EXPORT_SPREAD_DIVISOR)
}

/// A sender's newest export in one window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Export {
    pub(crate) at: UnixMillis,
    /// The hash of the target labels of all its scrapes in the window, or `None` if they differ. New labels rename
    /// every series of a target.
    pub(crate) labels: Option<SenderId>,
    /// The server that did all those scrapes, or `None` if there were several.
    server: Option<SenderId>,
}

impl Export {
    /// Adds another export of the same sender in the same window. Keeps the newer time, and the labels and the
    /// server only if both exports agree on them.
    fn merge(&mut self, other: Self) {
        self.at = self.at.max(other.at);
        if self.labels != other.labels {
            self.labels = None;
        }
        if self.server != other.server {
            self.server = None;
        }
    }
}

/// A sender's newest export in a closed window, and what else is remembered about that sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarlierExport {
    pub(crate) export: Export,
    /// Whether one of the sender's counters was evicted, so that a counter that looks new may be old.
    pub(crate) has_evicted_counter: bool,
    /// The newest time at which two servers took turns to scrape the sender, or zero.
    pub(crate) paired_at: UnixMillis,
}

/// The reason why Prometheus has no new samples from a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MissedScrape {
    /// The scrape failed (`up` is 0), so the target may still be running.
    Failed,
    /// The sender is no longer a target.
    Removed,
}

/// One failed scrape or removal of a target. The time comes first, so the greater of two is the newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ScrapeFailure {
    at: UnixMillis,
    missed: MissedScrape,
    /// The hash of the target's labels.
    labels: SenderId,
}

/// A target whose newest scrape failed.
#[derive(Clone, Copy, Debug)]
struct FailingTarget {
    failed_at: UnixMillis,
    /// The hash of the target's labels.
    labels: SenderId,
    /// When it was added, if its scrapes have failed ever since.
    added_at: Option<UnixMillis>,
}

/// The time of each failing target's newest scrape. It covers all sources, because a target's series can name another job.
pub(crate) type FailedScrapes = BTreeMap<SenderId, UnixMillis>;

/// The newest export of each sender in one window.
pub(crate) type WindowExports = BTreeMap<SenderId, Export>;

/// The newest exports of a partition's senders. A sender beyond the limit is not tracked, so it proves nothing.
#[derive(Clone, Debug)]
pub(crate) struct Exports {
    open: BTreeMap<WindowIndex, WindowExports>,
    closed: BTreeMap<SenderId, EarlierExport>,
    /// The newest of each sender's failed scrapes and removals in each open window.
    open_failures: BTreeMap<WindowIndex, BTreeMap<SenderId, ScrapeFailure>>,
    failing: BTreeMap<SenderId, FailingTarget>,
    /// The targets that were removed in the newest closed window.
    removed: BTreeSet<SenderId>,
    /// The senders whose series come from another one's failing scrapes, as with `honor_labels`, each with that one.
    scraped_through: BTreeMap<SenderId, SenderId>,
    /// When each sender left whose successor may be a target that has never been scraped.
    replaced: BTreeMap<SenderId, UnixMillis>,
    /// The newest failed scrape of such a successor.
    successor_failed_at: UnixMillis,
    /// The export that was recorded last, which the next point usually belongs to.
    last: (SenderId, UnixNanos),
    limit: usize,
}

impl Exports {
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            open: BTreeMap::new(),
            closed: BTreeMap::new(),
            open_failures: BTreeMap::new(),
            failing: BTreeMap::new(),
            removed: BTreeSet::new(),
            scraped_through: BTreeMap::new(),
            replaced: BTreeMap::new(),
            successor_failed_at: UnixMillis::ZERO,
            last: (SenderId::UNKNOWN, UnixNanos::ZERO),
            limit,
        }
    }

    /// Records that a scrape failed or its target was removed, if the point shows that. `window` is the
    /// point's own window, or the oldest open one if the point is late: a scrape that times out is dated to
    /// its start, so it is often late.
    pub(crate) fn record_missed_scrape(
        &mut self,
        point: &BatchPoint<'_>,
        context: PointContext,
        window: WindowIndex,
    ) {
        let Some(missed) = missed_scrape(point, context.role) else { return };
        let labels =
            if let PointRole::Scraped { labels, .. } = context.role { labels } else { SenderId::UNKNOWN };
        let failure = ScrapeFailure { at: point.sample.time.to_millis(), missed, labels };
        let failures = self.open_failures.entry(window).or_default();
        if failures.len() < self.limit || failures.contains_key(&context.sender) {
            let newest_in_window = failures.entry(context.sender).or_insert(failure);
            *newest_in_window = failure.max(*newest_in_window);
        }
    }

    /// Records that the point's sender has exported, if the point shows that. Only the newest export per
    /// sender and window is kept, for a limited number of senders. `window` is the length of a window.
    pub(crate) fn record(
        &mut self,
        point: &BatchPoint<'_>,
        PointContext { sender, role, .. }: PointContext,
        window: Millis,
    ) {
        let time = point.sample.time;
        let at = time.to_millis();
        if point.sample.measure == SampleValue::Ended || missed_scrape(point, role).is_some() {
            return;
        }
        let repeats_last_export = self.last == (sender, time);
        // `labels` identifies a scrape target's labels, and `server` the Prometheus server that scraped it.
        let (counts_at, labels, server) = match role {
            PointRole::Exported if repeats_last_export => return,
            // An export at the very end of a window may have more points in the next one, so it counts there.
            PointRole::Exported => (at.plus(export_spread(window)), SenderId::UNKNOWN, SenderId::UNKNOWN),
            PointRole::Scraped { labels, server } => (at, labels, server),
            // These points do not show that the sender has sent all of its series.
            PointRole::Alone | PointRole::Bucket(_) | PointRole::BucketSum => return,
        };
        self.last = (sender, time);
        let exports = self.open.entry(WindowIndex::from_time(counts_at, window)).or_default();
        if exports.len() < self.limit || exports.contains_key(&sender) {
            let export = Export { at, labels: Some(labels), server: Some(server) };
            exports.entry(sender).or_insert(export).merge(export);
        }
    }

    pub(crate) fn has_senders(&self) -> bool {
        !self.closed.is_empty() || !self.failing.is_empty()
    }

    pub(crate) fn oldest_window(&self) -> Option<WindowIndex> {
        self.open.keys().next().into_iter().chain(self.open_failures.keys().next()).min().copied()
    }

    /// Removes and returns the exports of a window, and updates which senders' scrapes are failing. Failures
    /// from before `since` are forgotten. Pass the result to [`Self::finish`] once the window is closed.
    /// `knows_all_targets` is whether a target that is seen for the first time must have just been added.
    pub(crate) fn start_closing(
        &mut self,
        window: WindowIndex,
        since: UnixMillis,
        knows_all_targets: bool,
    ) -> WindowExports {
        let exports = self.open.remove(&window).unwrap_or_default();
        self.removed.clear();
        let failures = self.open_failures.remove(&window).unwrap_or_default();
        for (sender, ScrapeFailure { at, missed, labels }) in failures {
            if missed == MissedScrape::Removed {
                self.failing.remove(&sender);
                self.removed.insert(sender);
            } else if self.failing.len() < self.limit || self.failing.contains_key(&sender) {
                let added_at = match self.failing.get(&sender) {
                    Some(target) => target.added_at,
                    None => (knows_all_targets && !self.closed.contains_key(&sender)).then_some(at),
                };
                self.failing.insert(sender, FailingTarget { failed_at: at, labels, added_at });
            }
        }
        // Targets with different labels can share an `instance`, and one's success says nothing about the other.
        self.failing.retain(|sender, FailingTarget { failed_at: at, labels, .. }| {
            let has_recovered = |export: &Export| export.at > *at && export.labels == Some(*labels);
            *at >= since && !exports.get(sender).is_some_and(has_recovered)
        });
        exports
    }

    /// Returns whether Prometheus removed this target in the newest closed window.
    pub(crate) fn is_removed(&self, sender: SenderId) -> bool {
        self.removed.contains(&sender)
    }

    /// Returns whether the sender has exported at `time` or later. `closing` are the exports of the window being closed.
    pub(crate) fn has_exported_since(
        &self,
        sender: SenderId,
        time: UnixMillis,
        closing: &WindowExports,
    ) -> bool {
        let earlier = self.closed.get(&sender).map(|earlier| &earlier.export);
        let newer =
            [closing].into_iter().chain(self.open.values()).filter_map(|exports| exports.get(&sender));
        newer.chain(earlier).any(|export| export.at >= time)
    }

    /// Iterates over the senders whose scrapes may be failing in `window`, with the times of the failures, oldest first.
    pub(crate) fn failed_scrapes(&self, window: WindowIndex) -> impl Iterator<Item = (SenderId, UnixMillis)> {
        let open = self.open_failures.range(..=window).flat_map(|(_, failures)| failures);
        let new = open
            .filter(|(_, failure)| failure.missed == MissedScrape::Failed)
            .map(|(sender, failure)| (*sender, failure.at));
        self.failing.iter().map(|(sender, target)| (*sender, target.failed_at)).chain(new)
    }

    /// Links each sender that has no `up` series of its own to the failed scrape that wrote its end markers.
    ///
    /// A scrape target can expose series with another `instance` label, as a Pushgateway does. When its
    /// scrape fails, Prometheus writes end markers for those series, but `up = 0` only for the target.
    /// Without this link, they would seem to have ended, although they are only unreachable. The markers and
    /// that `up` sample have the same timestamp, which identifies the target.
    pub(crate) fn attribute_end_markers(
        &mut self,
        markers: impl Iterator<Item = (SenderId, UnixMillis)>,
        failed: &FailedScrapes,
    ) {
        // `scraped_through` maps each such sender to its scrape target. A link ends when the target recovers.
        self.scraped_through.retain(|_, target| failed.contains_key(target));
        let by_time = LazyCell::new(|| BTreeMap::from_iter(failed.iter().map(|(target, at)| (*at, *target))));
        // `closed` has the senders with exports of their own in earlier windows.
        for (sender, at) in markers.filter(|(sender, _)| !self.closed.contains_key(sender)) {
            if let Some(target) = by_time.get(&at)
                && self.scraped_through.len() < self.limit
            {
                self.scraped_through.insert(sender, *target);
            }
        }
    }

    /// Records the senders that have `left`. Each counts as failing for as long as some target that was added
    /// shortly before it left has never been scraped.
    ///
    /// A deploy removes the old pod, and its successor may have the same values. A sum without both would
    /// seem exact and too low. Later targets do not count, because some pod is starting throughout a rollout.
    pub(crate) fn await_successors(&mut self, left: BTreeSet<SenderId>, now: UnixMillis) {
        let added = self.failing.values().filter_map(|target| Some((target.added_at?, target.failed_at)));
        let added = BTreeMap::from_iter(added);
        self.successor_failed_at = added.values().copied().max().unwrap_or_default();
        let capacity = self.limit.saturating_sub(self.replaced.len());
        self.replaced.extend(left.into_iter().take(capacity).map(|sender| (sender, now)));
        self.replaced.retain(|_, left_at| {
            let mut successors = added.range(left_at.minus(MAX_DEPLOY_TIME)..=*left_at);
            successors.next().is_some() && now.since(*left_at) <= SERIES_IDLE_TIMEOUT
        });
    }

    /// Returns the time of a sender's newest scrape, if it failed, or else that of its successor.
    pub(crate) fn failed_scrape(&self, sender: SenderId, failed: &FailedScrapes) -> Option<UnixMillis> {
        let own = self.failing.get(&sender).map(|target| &target.failed_at);
        own.or_else(|| failed.get(self.scraped_through.get(&sender)?))
            .or_else(|| self.replaced.contains_key(&sender).then_some(&self.successor_failed_at))
            .copied()
    }

    /// Remembers a closed window's exports, and forgets the senders that have not exported since `since`.
    pub(crate) fn finish(&mut self, exports: WindowExports, since: UnixMillis) {
        self.closed.retain(|sender, earlier| earlier.export.at >= since || exports.contains_key(sender));
        for (sender, export) in exports {
            if self.closed.len() < self.limit || self.closed.contains_key(&sender) {
                let first = EarlierExport { export, has_evicted_counter: false, paired_at: UnixMillis::ZERO };
                let earlier = self.closed.entry(sender).or_insert(first);
                // Two servers within the window (`None`), or another one than before, show that a
                // high-availability pair of Prometheus servers scrapes the sender.
                if export.server.is_none() || export.server != earlier.export.server {
                    earlier.paired_at = export.at;
                }
                earlier.export = export;
            }
        }
    }

    /// Returns a sender's newest export in the windows that are closed.
    pub(crate) fn earlier(&self, sender: SenderId) -> Option<EarlierExport> {
        self.closed.get(&sender).copied()
    }

    /// Returns whether the sender is one process that has exported before, unlike a task that exports once.
    pub(crate) fn is_periodic(&self, sender: SenderId) -> bool {
        sender.is_one_process() && self.closed.contains_key(&sender)
    }

    pub(crate) fn record_evicted_counter(&mut self, sender: SenderId) {
        self.closed.entry(sender).and_modify(|earlier| earlier.has_evicted_counter = true);
    }
}

pub(crate) fn is_failed_scrape(point: &BatchPoint<'_>, role: PointRole) -> bool {
    missed_scrape(point, role) == Some(MissedScrape::Failed)
}

/// Returns whether the point shows a failed scrape (`up = 0`) or a removed scrape target (the end marker of
/// `up`), or `None` for any other point. `up` comes from Prometheus or from the receiver of an OpenTelemetry
/// Collector.
#[inline]
fn missed_scrape(point: &BatchPoint<'_>, role: PointRole) -> Option<MissedScrape> {
    let missed = match point.sample.measure {
        SampleValue::Level(Quantity::ZERO) => MissedScrape::Failed,
        SampleValue::Ended => MissedScrape::Removed,
        SampleValue::Level(_) | SampleValue::Growth(..) => return None,
    };
    let is_about_scrape = match role {
        PointRole::Scraped { .. } => true,
        PointRole::Exported => point.name() == SCRAPE_METRIC,
        PointRole::Alone | PointRole::Bucket(_) | PointRole::BucketSum => false,
    };
    is_about_scrape.then_some(missed)
}
