//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{collections::BTreeSet, sync::Arc};

use quorate_documents::{genesis::Parameters, rules::Rules};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

use crate::{
    Amount, Batch, IngestOutcome, IngestTally, Monitor, MonitorParameters, QuotaLossesBySource,
    RefusalCounts, RefusalExamples, RefusalReason, SourceCounts, UnseenSources, UnselectedSeries,
};

quorate_types::aliases! {
    impl Amount: fn risen_since(&self, earlier: &Self) -> Self = increase_since;
    impl Batch: const fn refused(&self) -> &RefusalCounts = refusal_counts;
    impl Batch: const fn examples(&self) -> &RefusalExamples = refusal_examples;
    impl Batch: fn other_source(&self, than: &BTreeSet<SourceId>) -> Option<&str> = first_source_not_in;
    impl Batch: fn over_quota(&self, all: &QuotaLossesBySource) -> QuotaLossesBySource = filter_quota_losses;
    impl IngestOutcome: fn as_decoded(batch: &Batch) -> Self = from_decoded_batch;
    impl IngestOutcome: fn is_misnamed(&self) -> bool = has_only_naming_errors;
    impl IngestOutcome: fn refused_in_words(&self) -> Option<String> = describe_refused_points;
    impl Monitor: fn select(&mut self, selection: Arc<SeriesSelection>) = set_selection;
    impl Monitor: const fn window(&self) -> Millis = window_length;
    impl Monitor: const fn oldest_open(&self) -> WindowIndex = oldest_open_window;
    impl Monitor: const fn sources(&self) -> &IngestTally = counts_by_source;
    impl Monitor: fn over_quota(&self) -> QuotaLossesBySource = sources_over_quota;
    impl Monitor: fn unselected(&self) -> impl Iterator<Item = &UnselectedSeries> = unselected_series;
    impl Monitor: fn note_gap(&mut self, from: UnixMillis, to: UnixMillis) = record_overload;
    impl Monitor: fn name_sources(&mut self, sources: BTreeSet<SourceId>) = set_named_sources;
    impl Monitor: fn keep_share(&mut self, source: &SourceId) -> bool = reserve_partition;
    impl Monitor: const fn newest_taken(&self, now: UnixMillis) -> UnixMillis = latest_accepted_timestamp;
    impl Monitor: fn note_gap_of(&mut self, source: &SourceId, from: UnixMillis, to: UnixMillis) = record_source_overload;
    impl Monitor: fn note_gap_of_others(&mut self, from: UnixMillis, to: UnixMillis) = record_shared_partition_overload;
    impl MonitorParameters: const fn of(rules: Rules, parameters: &Parameters) -> Self = from_cluster_parameters;
    impl RefusalReason: fn example(self, metric: &str, source: &str) -> String = format_example;
    impl SourceCounts: fn refused_in_words(&self) -> String = describe_refused_points;
    impl UnseenSources: fn of_any() -> Self = all_sources;
}
