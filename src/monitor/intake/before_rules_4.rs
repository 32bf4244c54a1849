//! Lists the series that are active but did not export in a window, as reports do under rules 3.

use std::{collections::BTreeMap, sync::Arc};

use super::Monitor;
use crate::{
    before_rules_4::awaited::{condense_by_metric, lower_bound_entry},
    capacity::ReportCapacity,
    loss::LossCause,
    partition::{SortedSummaries, SourcePartition, SummariesByKind},
};
use quorate_documents::observation::{PendingSeries, SeriesKey, SeriesSummary, WindowSummary};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{SourceId, UnixMillis, WindowIndex};

impl Monitor {
    /// Returns the series that are active but did not export in this window, under rules 3. Also returns a
    /// marker for each series in `lower_bounds`, whose value may be too low.
    pub(super) fn awaited_series(
        &mut self,
        window: WindowIndex,
        selection: &Arc<SeriesSelection>,
        lower_bounds: Vec<SeriesKey>,
    ) -> SummariesByKind {
        self.export_tracker.record_series_selection(selection, window, self.parameters.window);
        let entries = self.dedicated.values().chain([&self.others]).flat_map(SourcePartition::entries);
        let mut awaited = self.export_tracker.awaited_series(
            entries,
            |source| self.dedicated.contains_key(source),
            |name| selection.selects_metric_from_any_source(name),
            window,
            self.parameters.window,
        );
        awaited.retain(|(key, _), summary| {
            // An `Unseen` entry can stand for any series of its metric, so its attributes need not match.
            let is_placeholder = *summary == SeriesSummary::Awaited(PendingSeries::Unseen);
            if is_placeholder {
                selection.selects_metric(&key.source, &key.name)
            } else {
                selection.is_read_by_selector(key)
            }
        });
        awaited.extend(
            lower_bounds.into_iter().filter(|key| selection.is_read_by_selector(key)).map(lower_bound_entry),
        );
        awaited
    }

    /// Fits the `sampled` series into a report, and returns it with the number of omitted series per source.
    ///
    /// If all of them fit, the caller adds the `awaited` series afterwards. Otherwise a source with too many
    /// series would leave no capacity for the awaited series of other sources, so those are included here,
    /// unless they would displace the sampled series of a source that fitted.
    pub(super) fn fill_report(
        &self,
        sampled: SortedSummaries,
        awaited: &SummariesByKind,
        capacity: ReportCapacity,
    ) -> (WindowSummary, BTreeMap<SourceId, usize>) {
        let allocate =
            |summaries| capacity.allocate(summaries, &self.priority_sources, self.parameters.rules);
        if awaited.is_empty() {
            return allocate(sampled);
        }
        let (summary, left_out) = allocate(sampled.clone());
        if left_out.is_empty() {
            return (summary, left_out);
        }

        // The report is full. Allocate again, with the awaited series of the sources that fitted.
        let mut all = SummariesByKind::from_iter(sampled);
        let fitting = awaited
            .iter()
            .filter(|((key, _), _)| !left_out.contains_key(&key.source) && !summary.series.contains_key(key));
        all.extend(fitting.map(|(key, series)| (key.clone(), series.clone())));
        let (with_awaited, left_out_with_awaited) = allocate(all.into_iter().collect());
        // The awaited series must not cost another source its sampled ones, so use the second result only if
        // it omits series of the same sources as the first.
        let cuts_same_sources = left_out_with_awaited.keys().eq(left_out.keys());
        if cuts_same_sources { (with_awaited, left_out_with_awaited) } else { (summary, left_out) }
    }

    /// Adds the series that are active but did not export in this window, using the report's remaining
    /// capacity. A source whose series do not fit gets one entry per metric instead. If even those do not
    /// fit, a loss is recorded at `start`, the start of the window.
    pub(super) fn add_series_awaiting_export(
        &mut self,
        summary: &mut WindowSummary,
        mut awaited: SummariesByKind,
        capacity: ReportCapacity,
        start: UnixMillis,
    ) {
        awaited.retain(|(key, _), _| !summary.series.contains_key(key));
        let fit = |awaited: SummariesByKind| {
            let awaited = awaited.into_iter().collect();
            capacity.remaining_after(summary).allocate(awaited, &self.priority_sources, self.parameters.rules)
        };
        let (mut fitting, mut left_out) = fit(awaited.clone());
        if !left_out.is_empty() {
            let surplus = awaited.extract_if(.., |(key, _), _| left_out.contains_key(&key.source)).collect();
            awaited.append(&mut condense_by_metric(&surplus));
            (fitting, left_out) = fit(awaited);
        }
        summary.series.append(&mut fitting.series);
        for source in left_out.keys() {
            self.record_loss(source, LossCause::ReportFull, start, start);
        }
    }
}
