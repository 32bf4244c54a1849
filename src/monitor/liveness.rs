//! Tracks which sources sent any data in each open window. A report that is filtered by a selection includes
//! one heartbeat series per such source. Otherwise a cluster whose policies select only rare series would
//! look like one that receives no telemetry.
//!
//! Invariant: a heartbeat never displaces another series from the report.

use std::collections::{BTreeMap, BTreeSet};

use crate::{capacity::ReportCapacity, series::MAX_SOURCES};
use quorate_documents::observation::{Attributes, SeriesKey, SeriesSummary, WindowSummary};
use quorate_types::{Quantity, SourceId, WindowIndex};

/// The name of the synthetic heartbeat series, a gauge with the value 1.
const HEARTBEAT_METRIC_NAME: &str = "quorate.heartbeat";

/// The sources that have sent data, for each open window.
#[derive(Clone, Debug)]
pub(crate) struct ActiveSources(BTreeMap<WindowIndex, BTreeSet<SourceId>>);

impl ActiveSources {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Records that a point from this source was accepted. A source without a dedicated partition is recorded
    /// only while the window has fewer than `MAX_SOURCES` sources.
    pub(crate) fn record(&mut self, window: WindowIndex, source: &str, has_partition: impl FnOnce() -> bool) {
        let sources = self.0.entry(window).or_default();
        if !sources.contains(source) && (sources.len() < MAX_SOURCES || has_partition()) {
            sources.extend(SourceId::new(source));
        }
    }

    /// Closes a window and all earlier ones. Adds a synthetic heartbeat series to the summary for each source
    /// that sent data in the window, as far as the summary has capacity.
    pub(crate) fn close_and_add_heartbeats(
        &mut self,
        window: WindowIndex,
        summary: &mut WindowSummary,
        capacity: ReportCapacity,
    ) {
        let sources = self.0.remove(&window).unwrap_or_default();
        self.0.retain(|open, _| *open > window);
        if sources.is_empty() || summary.series.len() >= capacity.series {
            return;
        }
        let one = Quantity::ONE;
        let mut bytes = borsh::object_length(summary).unwrap_or(capacity.bytes);
        for source in sources {
            let key = SeriesKey {
                source,
                name: HEARTBEAT_METRIC_NAME.to_owned(),
                attributes: Attributes::new(),
                resource: Attributes::new(),
            };
            let level = SeriesSummary::Level { last: one, min: one, max: one, sum: one, samples: 1 };
            bytes += borsh::object_length(&(&key, &level)).unwrap_or(capacity.bytes);
            if summary.series.len() < capacity.series && bytes <= capacity.bytes {
                summary.series.entry(key).or_insert(level);
            }
        }
    }
}
