//! Which sources posted anything in each open window. A report by a selection says so by a heartbeat for each: otherwise a cluster whose
//! policies name only rare series could not be told from one that gets no telemetry.
//!
//! Invariant: a heartbeat takes the place of no series.

use std::collections::{BTreeMap, BTreeSet};

use crate::{room::Room, series::MAX_SOURCES};
use quorate_documents::observation::{Attributes, SeriesKey, SeriesSummary, WindowSummary};
use quorate_types::{Quantity, SourceId, WindowIndex};

/// The name of that series, a level of 1.
const HEARTBEAT: &str = "quorate.heartbeat";

#[derive(Clone, Debug)]
pub(crate) struct Alive(BTreeMap<WindowIndex, BTreeSet<SourceId>>);

impl Alive {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// A point of this source counts. Sources without a share of their own are noted while there are few.
    pub(crate) fn note(&mut self, window: WindowIndex, source: &str, has_share: impl FnOnce() -> bool) {
        let sources = self.0.entry(window).or_default();
        if !sources.contains(source) && (sources.len() < MAX_SOURCES || has_share()) {
            sources.extend(SourceId::new(source));
        }
    }

    /// Closes a window and those before it, and adds its heartbeats as far as there is room.
    pub(crate) fn close(&mut self, window: WindowIndex, summary: &mut WindowSummary, room: Room) {
        let sources = self.0.remove(&window).unwrap_or_default();
        self.0.retain(|open, _| *open > window);
        let (one, mut bytes) = (Quantity::ONE, borsh::object_length(summary).unwrap_or(room.bytes));
        for source in sources {
            let key = SeriesKey {
                source,
                name: HEARTBEAT.to_owned(),
                attributes: Attributes::new(),
                resource: Attributes::new(),
            };
            let level = SeriesSummary::Level { last: one, min: one, max: one, sum: one, samples: 1 };
            bytes += borsh::object_length(&(&key, &level)).unwrap_or(room.bytes);
            if summary.series.len() < room.series && bytes <= room.bytes {
                summary.series.entry(key).or_insert(level);
            }
        }
    }
}
