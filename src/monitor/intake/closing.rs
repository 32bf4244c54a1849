//! Closes a window, and builds the summary for its report.

use std::collections::{BTreeMap, BTreeSet};

use super::{AlreadyClosed, MAX_SUMMARY_BYTES, Monitor, UnseenSources, WindowResult};
use crate::{
    capacity::ReportCapacity,
    loss::LossCause,
    partition::{SortedSummaries, SourcePartition, SummariesByKind},
    point::LINEAGE_SOURCE,
    recent_losses::LostPart,
    streams::Closing,
};
use quorate_documents::observation::{IncompleteSeries, SeriesKey, SeriesSummary, WindowSummary};
use quorate_knowledge::windows::selection::{SeriesSelection, is_heartbeat};
use quorate_types::{SourceId, UnixMillis, WindowIndex};

impl Monitor {
    /// Closes a window and any earlier open windows, and returns the window's summary.
    ///
    /// # Errors
    /// Returns [`AlreadyClosed`] if the window is already closed or ended before the monitor started.
    pub fn close(&mut self, window: WindowIndex) -> Result<WindowResult, AlreadyClosed> {
        // The first report after a restart also carries the increases of the windows that were never
        // reported.
        let unreported = if window < self.oldest_open { None } else { self.finish_unreported(window) };
        let mut summaries = self.close_partitions(window)?;
        if let Some(unreported) = unreported {
            unreported.add_to(&mut summaries, window, self.parameters.window);
        }
        let selection = self.selecting.close(window);
        let mut heartbeats = SortedSummaries::new();
        let mut awaited = SummariesByKind::new();
        let lower_bounds = std::mem::take(&mut self.lower_bounds);
        // Without a selection, as under rules 1, a report carries every series.
        if let Some(selection) = &selection {
            heartbeats = self.apply_selection(&mut summaries, selection);
        }
        // Rules 4 list what may be incomplete. Earlier rules list the series that await an export instead.
        let mut incomplete = None;
        if self.parameters.rules.tracks_senders() {
            drop_replaced_series(&mut summaries);
            self.update_catalog(window, &summaries);
            incomplete = self.list_incomplete_series(window, &mut summaries, lower_bounds);
        } else if let Some(selection) = &selection {
            awaited = self.awaited_series(window, selection, lower_bounds);
        }
        self.drop_deselected_series();

        let (summary, left_out) = self.summarize(window, summaries, awaited, heartbeats, incomplete);
        // `unseen` lists the sources that may have lost samples in this window.
        let unseen = self.coverage.close(window, |source| self.dedicated.contains_key(source));
        self.export_tracker.record_data_losses(&unseen, window, self.parameters.window);
        self.crashes.record_unseen(&unseen);
        self.update_source_statistics(window, &unseen);
        let selection = selection.map(|selection| selection.digest());
        Ok(WindowResult { window, summary, unseen: UnseenSources { selection, ..unseen }, left_out })
    }

    /// Removes the series that `selection` does not include from `summaries`. Also takes out the heartbeats
    /// (series that show that an engine is running) that no policy reads, which have the lowest priority in a
    /// report, and returns those that have a sample.
    fn apply_selection(
        &self,
        summaries: &mut SortedSummaries,
        selection: &SeriesSelection,
    ) -> SortedSummaries {
        // After a policy change, series of the other selection may be left over. Their samples are incomplete
        // here, and differ between replicas.
        if self.selecting.has_leftovers() {
            summaries.retain(|((key, _), _)| selection.includes_series(key));
        }
        let is_unread = |key: &SeriesKey| is_heartbeat(key) && !selection.is_read_by_selector(key);
        let unread = summaries.extract_if(.., |((key, _), _)| is_unread(key));
        unread.filter(|(_, summary)| !summary.is_awaiting_sample()).collect()
    }

    /// Frees the series that no open window selects any more, if a policy change has left some.
    fn drop_deselected_series(&mut self) {
        if self.selecting.take_cleanup_flag() {
            for partition in self.dedicated.values_mut().chain([&mut self.others]) {
                partition.drop_unselected_series(&mut self.selecting);
            }
        }
    }

    /// Copies a closed window's diagnostics into the catalog: export intervals, counters whose first value
    /// was too large to count, and series that have ended or lack a target.
    fn update_catalog(&mut self, window: WindowIndex, summaries: &SortedSummaries) {
        let end = window.end_time(self.parameters.window);
        self.catalog.record_export_intervals(summaries, self.parameters.window, end);
        let partitions = self.dedicated.values_mut().chain([&mut self.others]);
        self.catalog
            .record_large_first_values(partitions.flat_map(SourcePartition::take_large_first_values), end);
        let partitions = self.dedicated.values_mut().chain([&mut self.others]);
        let ended = partitions.flat_map(SourcePartition::take_ended_series);
        self.catalog.record_ended_series(ended, end, self.lookback.times(2));
        let partitions = self.dedicated.values_mut().chain([&mut self.others]);
        self.catalog.record_failing_series(partitions.flat_map(SourcePartition::take_failing_series));
    }

    /// Returns a report's list of the series that may be incomplete, if there are any. Also removes
    /// misleading totals from `summaries`, and records which senders are back after a downtime.
    fn list_incomplete_series(
        &mut self,
        window: WindowIndex,
        summaries: &mut SortedSummaries,
        lower_bounds: Vec<SeriesKey>,
    ) -> Option<IncompleteSeries> {
        let end = window.end_time(self.parameters.window);
        let partitions = self.dedicated.values_mut().chain([&mut self.others]);
        // A series is cut off if one of its senders seems to have crashed before its final export.
        let cut_off = Vec::from_iter(partitions.flat_map(SourcePartition::take_cut_off_series));
        let mut list =
            IncompleteSeries { series: lower_bounds.into_iter().collect(), ..IncompleteSeries::default() };
        match &self.policy_reads {
            Some(reads) => self.crashes.record(reads, &cut_off, end, &mut list),
            // Without the policies, a crashed sender must affect its whole source.
            None => list.cut_off = cut_off.into_iter().map(|series| series.source).collect(),
        }
        let list = self.recent_losses.complete_list(list);
        self.crashes.hide_totals_and_store_list(summaries, list.as_ref(), end, self.lookback);

        let partitions = self.dedicated.values().chain([&self.others]);
        self.recent_losses
            .record_exports(|since| partitions.flat_map(move |partition| partition.senders_since(since)));
        list
    }

    /// Builds a report's body. In order of priority, it holds the list of `incomplete` series, the `sampled`
    /// series, the `awaited` ones that did not export in this window, and `heartbeats` that no policy reads.
    /// Records omitted sampled series as losses, and returns the body with their number.
    fn summarize(
        &mut self,
        window: WindowIndex,
        sampled: SortedSummaries,
        awaited: SummariesByKind,
        heartbeats: SortedSummaries,
        incomplete: Option<IncompleteSeries>,
    ) -> (WindowSummary, usize) {
        let rules = self.parameters.rules;
        let start = window.start(self.parameters.window);
        let kind_conflicts = count_kind_conflicts(&sampled);
        let capacity = ReportCapacity { series: self.parameters.series_limit, bytes: MAX_SUMMARY_BYTES };
        let list =
            incomplete.map(|list| (IncompleteSeries::key(), SeriesSummary::Incomplete(Box::new(list))));
        // The list gets its space first, and joins the summary after the sampled series have been chosen.
        let mut reserved = WindowSummary { series: list.into_iter().collect() };
        // The list of incomplete series counts only towards the byte limit. Every replica has one after it
        // starts, and it must not displace a series.
        let for_series = if reserved.series.is_empty() {
            capacity
        } else {
            ReportCapacity { series: capacity.series, ..capacity.remaining_after(&reserved) }
        };
        let (mut summary, left_out) = self.fill_report(sampled, &awaited, for_series);
        summary.series.extend(reserved.series.pop_first());
        if !awaited.is_empty() {
            self.add_series_awaiting_export(&mut summary, awaited, capacity, start);
        }
        // Heartbeats that no policy reads use only the remaining capacity. Omitting them is not a loss.
        if !heartbeats.is_empty() {
            let (mut heartbeats, _left_out) =
                capacity.remaining_after(&summary).allocate(heartbeats, &self.priority_sources, rules);
            summary.series.append(&mut heartbeats.series);
        }
        self.active_sources.close_and_add_heartbeats(window, &mut summary, capacity);
        self.record_omitted_series(&left_out, &kind_conflicts, start);
        (summary, left_out.values().sum())
    }

    /// Records a loss for each source with series that were `left_out` of the report on the window that
    /// begins at `start`. `kind_conflicts` counts those that were omitted because their key has a second
    /// metric kind. The rest did not fit.
    fn record_omitted_series(
        &mut self,
        left_out: &BTreeMap<SourceId, usize>,
        kind_conflicts: &BTreeMap<SourceId, usize>,
        start: UnixMillis,
    ) {
        self.tally.record_omitted(left_out);
        for (source, series) in left_out {
            let without_space = series - kind_conflicts.get(source).unwrap_or(&0);
            self.quotas.losses_mut(source).left_out = without_space as u64;
            let loss = if without_space > 0 { LossCause::ReportFull } else { LossCause::TwoTypes };
            self.record_loss(source, loss, start, start);
        }
    }

    /// Updates each source's quota and loss statistics for the status, after `window` has closed.
    fn update_source_statistics(&mut self, window: WindowIndex, unseen: &UnseenSources) {
        self.quotas.close(window.end_time(self.parameters.window));
        // A source that policies may read gets counters even without series, so the status shows its loss.
        let is_read =
            |source: &&SourceId| self.dedicated.contains_key(*source) || self.selecting.reads_any_source();
        for source in unseen.unheard.union(&unseen.sources).filter(is_read) {
            self.tally.track_source(source);
        }
        let over_quota = self.quotas.sources_over_quota();
        for (source, counts) in &mut self.tally.by_source {
            let partition = self.dedicated.get(source).unwrap_or(&self.others);
            counts.unselected = partition.unselected.source_series_count(source.as_str());
            counts.over_quota = over_quota.get(source).copied();
            counts.incomplete = self.coverage.recent_data_loss(source, window);
            counts.unheard = self.coverage.lacks_relay_confirmation(source, window);
        }
    }

    /// Like [`Self::close`], but returns each series with its metric kind, for inspecting a recording.
    ///
    /// # Errors
    /// Returns [`AlreadyClosed`] if the window is already closed or ended before the monitor started.
    pub fn close_by_kind(&mut self, window: WindowIndex) -> Result<SummariesByKind, AlreadyClosed> {
        let summaries = self.close_partitions(window)?;
        self.coverage.drop_losses_before(window.end_time(self.parameters.window));
        Ok(summaries.into_iter().collect())
    }

    /// Closes a window in every partition, records the losses that this reveals, and returns the summaries in
    /// key order.
    pub(super) fn close_partitions(&mut self, window: WindowIndex) -> Result<SortedSummaries, AlreadyClosed> {
        if window < self.oldest_open {
            return Err(AlreadyClosed { window, oldest_open: self.oldest_open });
        }
        let length = self.parameters.window;
        let mut summaries = Vec::new();
        let mut evicted = BTreeMap::new();
        let mut without_baseline = BTreeSet::new();
        self.update_recent_losses(window);
        // A scrape target's series can name another source, so each partition needs the failures of all.
        let partitions = self.dedicated.values_mut().chain([&mut self.others]);
        let failed_scrapes =
            &partitions.flat_map(|partition| partition.exports().failed_scrapes(window)).collect();
        // Only a dedicated partition has a quota of its own.
        let dedicated = self.dedicated.values_mut().map(|partition| (partition, true));
        for (partition, has_quota) in dedicated.chain([(&mut self.others, false)]) {
            let closing = Closing {
                window,
                length,
                lookback: self.lookback,
                losses: &self.recent_losses,
                failed_scrapes,
                sums: self.policy_reads.as_ref().map(|reads| &reads.sums),
                has_quota,
            };
            evicted.extend(partition.close(&closing, &mut summaries, &mut without_baseline));
        }
        self.record_evicted_streams(&evicted, window);
        for source in &without_baseline {
            self.record_loss(source, LossCause::NoBaseline, window.start(length), window.start(length));
        }
        self.oldest_open = window.next();
        let dedicated_partitions = &self.dedicated;
        let others = &self.others;
        self.tally.update_series_counts(
            |source| dedicated_partitions.get(source).unwrap_or(others).source_series_count(source.as_str()),
            |source| dedicated_partitions.contains_key(source),
        );
        // Each source is in one partition, which has sorted its series.
        summaries.sort_by(|((one, _), _), ((other, _), _)| one.source.cmp(&other.source));
        Ok(summaries)
    }

    /// Records the numbers of streams that each source lost to its quota when `window` closed.
    fn record_evicted_streams(&mut self, evicted: &BTreeMap<SourceId, u64>, window: WindowIndex) {
        let series_combine_streams = self.parameters.rules.tracks_senders();
        if series_combine_streams {
            // An evicted stream's value is missing from its series, and which series that was is not
            // recorded.
            let window_end = window.end_time(self.parameters.window);
            for source in evicted.keys() {
                let has_quota = self.dedicated.contains_key(source);
                self.recent_losses.record(source, has_quota, LostPart::Source, window_end);
            }
        }
        self.tally.record_evicted(evicted);
        for (source, streams) in evicted {
            self.quotas.losses_mut(source).forgotten = *streams;
        }
    }

    /// Records the losses and the selection of the window being closed, and forgets those that are older than
    /// the lookback. Only rules 4 record any.
    fn update_recent_losses(&mut self, window: WindowIndex) {
        let end = window.end_time(self.parameters.window);
        if self.parameters.rules.tracks_senders() {
            for scope in self.coverage.scopes_without_samples(end) {
                self.recent_losses.record_scope(scope, |source| self.dedicated.contains_key(source), end);
            }
            if let Some(selection) = self.selecting.selection_for_window(window) {
                self.recent_losses.record_selection(selection, window.start(self.parameters.window));
            }
        }
        self.recent_losses.forget_until(end.minus(self.lookback));
    }
}

/// Drops the values that are carried over from an earlier window but must not be reported: those of lineage,
/// which is derived again in every window, and those of a series that now arrives with another metric kind.
fn drop_replaced_series(summaries: &mut SortedSummaries) {
    summaries
        .retain(|((key, _), summary)| !summary.is_awaiting_sample() || key.source.as_str() != LINEAGE_SOURCE);
    // The summaries are sorted, so two kinds of one series are neighbours.
    summaries.dedup_by(|next, kept| {
        let ((next_key, next_kind), _) = &*next;
        let ((kept_key, kept_kind), kept_summary) = &*kept;
        let is_second_kind = next_kind != kept_kind && next_key == kept_key;
        if !is_second_kind {
            return false;
        }
        // `dedup_by` can remove only `next`, so move a carried value there.
        if kept_summary.is_awaiting_sample() {
            std::mem::swap(next, kept);
        }
        let (_, next_summary) = next;
        next_summary.is_awaiting_sample()
    });
}

/// Counts, per source, the series that a report omits because the same identity also has another metric kind.
/// These are not omitted for lack of capacity.
fn count_kind_conflicts(summaries: &SortedSummaries) -> BTreeMap<SourceId, usize> {
    let mut counts = BTreeMap::new();
    // The summaries are sorted, so the kinds of one key are neighbours.
    for (((key, kind), _), ((next_key, next_kind), _)) in summaries.iter().zip(summaries.iter().skip(1)) {
        // The kinds are compared first, because that is much cheaper than comparing keys.
        if kind != next_kind && key == next_key {
            *counts.entry(key.source.clone()).or_default() += 1;
        }
    }
    counts
}
