//! The part of a report that says which series the replica may not know completely (since rules 4).
//!
//! A value lasts for one lookback. After a start, a loss or a new selector, a replica may therefore lack senders for
//! that long, although it receives everything in the current window.

use super::{Attributes, IncompleteSeries, SeriesKey, SeriesSummary, WindowSummary};
use crate::policy::Selector;
use quorate_types::SourceId;

impl IncompleteSeries {
    /// Returns the key under which a report stores this list. No client can send a metric without a name.
    #[must_use]
    pub fn key() -> SeriesKey {
        SeriesKey {
            source: SourceId::new("quorate").expect("the name is valid"),
            name: String::new(),
            attributes: Attributes::new(),
            resource: Attributes::new(),
        }
    }

    /// Returns whether this list marks the selector as incomplete through its source, its metric, or the
    /// selector itself. The individual [`Self::series`] are not considered.
    #[must_use]
    pub fn covers(&self, selector: &Selector) -> bool {
        if self.everything || self.covers_source_or_metric(selector) {
            return true;
        }
        // Checking for an empty set first avoids the clones.
        !self.selectors.is_empty()
            && self.selectors.contains(&(
                selector.source.clone(),
                selector.name.clone(),
                selector.attributes.clone(),
            ))
    }

    /// Returns whether this list marks a source that the selector may match as incomplete, entirely or for
    /// the selector's metric.
    fn covers_source_or_metric(&self, selector: &Selector) -> bool {
        let sources_lacking_metric = self.metrics.get(&selector.name);
        let Some(source) = &selector.source else {
            // A selector without a source may match any of them, so every entry affects it.
            return self.unnamed_sources || !self.sources.is_empty() || sources_lacking_metric.is_some();
        };
        let every_source = None;
        self.sources.contains(source)
            || sources_lacking_metric
                .is_some_and(|sources| sources.contains(&every_source) || sources.contains(&selector.source))
    }

    /// Returns whether a sender of the selector's source was cut off. Its last events may belong to any series.
    #[must_use]
    pub fn has_cut_off_sender(&self, selector: &Selector) -> bool {
        self.cut_off.iter().any(|source| selector.source.as_ref().is_none_or(|selected| selected == source))
    }
}

impl WindowSummary {
    /// Returns the series that the replica may not know completely, if there are any.
    #[doc(hidden)]
    #[must_use]
    pub fn incomplete_series(&self) -> Option<&IncompleteSeries> {
        let SeriesSummary::Incomplete(incomplete) = self.series.get(&IncompleteSeries::key())? else {
            return None;
        };
        Some(incomplete)
    }
}
