//! Which sources reached a quota lately, for their exporters and for the status.
//!
//! Most of it shows only when a window closes, after the request was answered, so it is told with later answers. It limits nothing
//! itself. Invariant: the sources kept are bounded, whatever names clients invent.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

use crate::{
    point::Batch,
    series::{MAX_SERIES_PER_SOURCE, MAX_SOURCES},
    streams::MAX_STREAMS,
};
use quorate_types::{Millis, SourceId, UnixMillis};

/// For how long it is told: longer than any usual export interval, so that the exporter's next request hears of it.
const TOLD_FOR: Millis = Millis::from_secs(300);

/// What a source lost in the newest window in which it reached a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OverQuota {
    /// Data points of series beyond the most that a source may have.
    pub too_many_series: u64,
    /// Data points for which its share of memory had no room.
    pub without_room: u64,
    /// Series for which the report had no room.
    pub left_out: u64,
    /// Cumulative streams whose last value was forgotten.
    pub forgotten: u64,
}

impl fmt::Display for OverQuota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let losses = [
            (
                self.too_many_series,
                format!("points were of series beyond the {MAX_SERIES_PER_SOURCE} of one source"),
            ),
            (self.without_room, "points found no room in its share".to_owned()),
            (self.left_out, "series found no room in the report".to_owned()),
            (
                self.forgotten,
                format!("cumulative streams were forgotten, beyond the {MAX_STREAMS} of one source"),
            ),
        ];
        let losses: Vec<_> = losses
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{count} {what}"))
            .collect();
        write!(
            f,
            "reached a quota in the last 5 minutes: in one window {}; no policy sees these, so post or select fewer series",
            losses.join(", ")
        )
    }
}

/// The sources that reached a quota lately.
pub type OverQuotas = BTreeMap<SourceId, OverQuota>;

impl Batch {
    /// Those of these sources that have points in it.
    #[must_use]
    pub fn over_quota(&self, all: &OverQuotas) -> OverQuotas {
        if all.is_empty() {
            return OverQuotas::new();
        }
        let own = self.source_runs().filter_map(|source| all.get_key_value(source));
        own.map(|(source, over)| (source.clone(), *over)).collect()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Quotas {
    /// Since the newest window closed.
    lost: OverQuotas,
    /// With the close of the window.
    reached: BTreeMap<SourceId, (OverQuota, UnixMillis)>,
}

impl Quotas {
    pub(crate) const fn new() -> Self {
        Self { lost: BTreeMap::new(), reached: BTreeMap::new() }
    }

    /// What a source with series or a name of its own has lost since the newest window closed.
    pub(crate) fn of(&mut self, source: &SourceId) -> &mut OverQuota {
        self.lost.entry(source.clone()).or_default()
    }

    /// Whether there is room for a source that anybody may have invented.
    pub(crate) fn has_room_for(&self, source: &SourceId) -> bool {
        self.lost.len() + self.reached.len() < MAX_SOURCES
            || self.lost.contains_key(source)
            || self.reached.contains_key(source)
    }

    /// A window has closed at this time.
    pub(crate) fn close(&mut self, close: UnixMillis) {
        let lost =
            std::mem::take(&mut self.lost).into_iter().filter(|(_, lost)| *lost != OverQuota::default());
        self.reached.extend(lost.map(|(source, lost)| (source, (lost, close))));
        self.reached.retain(|_, (_, at)| close.since(*at) < TOLD_FOR);
    }

    pub(crate) fn reached(&self) -> OverQuotas {
        self.reached.iter().map(|(source, (over, _))| (source.clone(), *over)).collect()
    }
}
