//! The identity of senders, and the times of their exports.
//!
//! An export that leaves out a counter says something about that counter, so the exports of a sender are tracked even
//! if none of their series is selected.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher as _},
};

use crate::point::UnixNanos;
use quorate_documents::observation::time_unit::TimeUnit;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// The points of one export may have timestamps that differ by up to one part in this many of a window.
const EXPORT_SPREAD_DIVISOR: u64 = 20;

/// A hash of what identifies a sender. No result depends on its order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
}

impl PointContext {
    #[must_use]
    pub const fn new(sender: SenderId, role: PointRole) -> Self {
        Self { sender, role, unit: None }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum PointRole {
    /// The point does not show that its sender has exported.
    #[default]
    Alone,
    /// The point is part of an export of its sender.
    Exported,
    /// The point shows that Prometheus has scraped its sender. It has the hashes of the target's labels and of the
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

#[derive(Clone, Copy, Debug)]
pub(crate) struct EarlierExport {
    pub(crate) export: Export,
    /// Whether one of the sender's counters was evicted, so that a counter that looks new may be old.
    pub(crate) has_evicted_counter: bool,
    /// The newest time at which two servers took turns to scrape the sender, or zero.
    pub(crate) paired_at: UnixMillis,
}

pub(crate) type WindowExports = BTreeMap<SenderId, Export>;

/// The newest exports of a partition's senders. A sender beyond the limit is not tracked, so it proves nothing.
#[derive(Clone, Debug)]
pub(crate) struct Exports {
    open: BTreeMap<WindowIndex, WindowExports>,
    closed: BTreeMap<SenderId, EarlierExport>,
    /// The export that was recorded last, which the next point usually belongs to.
    last: (SenderId, UnixNanos),
    limit: usize,
}

impl Exports {
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            open: BTreeMap::new(),
            closed: BTreeMap::new(),
            last: (SenderId::UNKNOWN, UnixNanos::ZERO),
            limit,
        }
    }

    /// Records the export that a point shows, if any.
    pub(crate) fn record(
        &mut self,
        PointContext { sender, role, .. }: PointContext,
        time: UnixNanos,
        window: Millis,
    ) {
        let at = time.to_millis();
        let (counts_at, labels, server) = match role {
            // An export at the very end of a window may have more points in the next one, so it counts there.
            PointRole::Exported if self.last != (sender, time) => {
                (at.plus(export_spread(window)), SenderId::UNKNOWN, SenderId::UNKNOWN)
            }
            PointRole::Scraped { labels, server } => (at, labels, server),
            PointRole::Exported | PointRole::Alone | PointRole::Bucket(_) | PointRole::BucketSum => return,
        };
        self.last = (sender, time);
        let exports = self.open.entry(WindowIndex::from_time(counts_at, window)).or_default();
        if exports.len() < self.limit || exports.contains_key(&sender) {
            let newest =
                exports.entry(sender).or_insert(Export { at, labels: Some(labels), server: Some(server) });
            newest.at = newest.at.max(at);
            newest.labels = newest.labels.filter(|known| *known == labels);
            newest.server = newest.server.filter(|known| *known == server);
        }
    }

    pub(crate) fn oldest_window(&self) -> Option<WindowIndex> {
        self.open.keys().next().copied()
    }

    /// Removes and returns the exports of a window. Pass them to [`Self::finish`] once it is closed.
    pub(crate) fn take(&mut self, window: WindowIndex) -> WindowExports {
        self.open.remove(&window).unwrap_or_default()
    }

    /// Remembers a closed window's exports, and forgets the senders that have not exported since `since`.
    pub(crate) fn finish(&mut self, exports: WindowExports, since: UnixMillis) {
        self.closed.retain(|sender, earlier| earlier.export.at >= since || exports.contains_key(sender));
        for (sender, export) in exports {
            if self.closed.len() < self.limit || self.closed.contains_key(&sender) {
                let first = EarlierExport { export, has_evicted_counter: false, paired_at: UnixMillis::ZERO };
                let earlier = self.closed.entry(sender).or_insert(first);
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

    pub(crate) fn record_evicted_counter(&mut self, sender: SenderId) {
        self.closed.entry(sender).and_modify(|earlier| earlier.has_evicted_counter = true);
    }
}
