//! Applies reports and ticks (replicas' signed clock readings) to the state, and closes the windows that they
//! complete (rules FOLD-C2 to FOLD-C4).

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use super::{MAX_REPORT_BODY_BYTES, ReplicatedState};
use crate::{
    fold::{
        readings::{IndicatorHistory, Silence, indicator_usages, periods, treat_zero_increase_as_no_samples},
        sliding_counts::SlidingCounts,
        streaks::StreakInput,
        windows::{
            ClosingWindow, ReportsByReplica, StoredReport, awaited_series, is_selector_too_new,
            is_sum_incomplete, weighted_summaries,
        },
    },
    log::{
        change::{FoldChange, MergedWindow},
        command::SharedBody,
        refusal::ReportRefusal,
    },
    windows::{
        merge::{CountedReports, PerReportValues, has_source, readings::MergedIndicator},
        selection::selector_matches,
        snapshot::Finality,
        uneven_telemetry,
    },
};
use quorate_documents::{
    genesis::Genesis,
    observation::{MissedSamples, SeriesKey, SignedClockReading, SignedReport, WindowSummary},
    policy::{Condition, Selector},
    reading::IndicatorReading,
};
use quorate_types::{ReplicaIndex, UnixMillis, WindowIndex};

/// The protocol number in the signing domain of statements that are not consensus messages.
const NON_CONSENSUS_PROTOCOL_ID: u8 = 0;

impl ReplicatedState {
    /// Verifies a replica's report, records its time, stores it, and closes the windows that are then ready.
    pub(super) fn apply_report(
        &mut self,
        report: &SignedReport,
        summary: Arc<WindowSummary>,
        body: &SharedBody<'_>,
        changes: &mut Vec<FoldChange>,
    ) {
        let header = &report.header;
        let replica = header.replica;
        let statement = header.signing_bytes(&self.committee.domain(NON_CONSENSUS_PROTOCOL_ID));
        let key = self.committee.key(replica);
        if key.is_none_or(|key| key.verify(&statement, &report.signature).is_err()) {
            changes.push(FoldChange::ReportRefused { replica, why: ReportRefusal::BadSignature }); // FOLD-C2
            return;
        }
        // FOLD-C3, FOLD-T1: the time counts even if the body or the window is refused.
        self.record_replica_time(replica, header.signed_at, changes);
        let series_limit = self.genesis.parameters.series_limit as usize;

        // The list of incomplete series is stored like a series, but does not count towards the limit.
        let series_count = summary.series.len() - usize::from(summary.incomplete_series().is_some());
        let stored = if body.size_bytes() > MAX_REPORT_BODY_BYTES
            || series_count > series_limit
            || body.digest() != header.body
        {
            Err(ReportRefusal::BadBody)
        } else {
            let stored_report = StoredReport { header: header.clone(), summary };
            self.windows.insert_report(stored_report, &self.agreed, &self.genesis.parameters)
        };
        if let Err(why) = stored {
            changes.push(FoldChange::ReportRefused { replica, why });
        }
        self.close_windows(changes); // FOLD-C4
    }

    /// Verifies a replica's signed clock reading, records its time, and closes the windows that are then
    /// ready.
    pub(super) fn apply_clock_reading(&mut self, signed: &SignedClockReading, changes: &mut Vec<FoldChange>) {
        let replica = signed.tick.replica;
        let statement = signed.tick.signing_bytes(&self.committee.domain(NON_CONSENSUS_PROTOCOL_ID));
        let key = self.committee.key(replica);
        if key.is_none_or(|key| key.verify(&statement, &signed.signature).is_err()) {
            changes.push(FoldChange::ReportRefused { replica, why: ReportRefusal::BadSignature }); // FOLD-C2
            return;
        }
        self.record_replica_time(replica, signed.tick.signed_at, changes);
        self.close_windows(changes); // FOLD-C4
    }

    /// Records a replica's signed time. If the agreed time advances into a new time slot, every shard gets a
    /// new head.
    fn record_replica_time(
        &mut self,
        replica: ReplicaIndex,
        time: UnixMillis,
        changes: &mut Vec<FoldChange>,
    ) {
        let length = self.genesis.parameters.window;
        let Some(now) = self.agreed.record_replica_time(replica, time, length) else { return };
        changes.push(FoldChange::TimeMoved(now)); // FOLD-T3
        self.windows.open_first_window(WindowIndex::from_time(now, length)); // FOLD-W1
        for shard in self.targets.advance_time_slot(&self.genesis, now) {
            self.renew_head(shard, changes); // FOLD-H2
        }
    }

    /// Closes each window that is ready: merges its reports into readings, and then evaluates everything that
    /// is due.
    fn close_windows(&mut self, changes: &mut Vec<FoldChange>) {
        let Some(now) = self.agreed.now() else { return };
        let size = self.committee.size();
        for closing in self.windows.close(size, &self.agreed, &self.genesis.parameters, self.genesis.rules) {
            if let Some((first, last)) = closing.gap {
                self.record_gap(first, last, changes);
            }
            // COND-R4: the values from quarantined replicas are left out.
            let trusted = self.trusted_reports(&closing.reports);
            let mut closed = self.merge(&closing, &trusted, now);
            self.read_calendars(&mut closed);

            let awaited = LazyCell::new(|| awaited_series(&trusted, self.genesis.rules));
            // A sum over a selector's series can be too low for two reasons. Too few reports may have all of
            // its series (incomplete), or too few may have been built since the selector was added (too new).
            let is_incomplete =
                |selector: &Selector| is_sum_incomplete(selector, &trusted, &awaited, &self.genesis, size);
            let is_too_new =
                |selector: &Selector| is_selector_too_new(selector, &trusted, &self.selections, size);
            let is_partial = |selector: &Selector| is_too_new(selector) || is_incomplete(selector);
            invalidate_partial_balances(&self.genesis, &mut closed, is_too_new, is_incomplete);

            // FOLD-E1, FOLD-D1, FOLD-E8: evaluate plans, agents' reported states and shadow-mode plans.
            let effects =
                self.targets.evaluate_due_plans(&closed, &self.genesis, &self.operations, &self.histories);
            let contradicted = self.targets.check_reported_states(&closed, &self.genesis, size, is_partial);
            let scored = self.targets.evaluate_shadow_plans(&closed, &self.genesis); // FOLD-E8
            changes.push(FoldChange::WindowClosed(closed));
            changes.extend(effects.into_iter().chain(contradicted).chain(scored));
            self.end_stops_and_enforce_freezes(now, changes);
            self.withdraw_plans_and_halt_templates(now, changes);
            self.evaluate_conduct(&closing.reports, now, changes);
        }
    }

    /// Records that the windows from `first` to `last` closed without being evaluated.
    fn record_gap(&mut self, first: WindowIndex, last: WindowIndex, changes: &mut Vec<FoldChange>) {
        self.cycle = self.cycle.next(); // FOLD-W9: a gap uses up a cycle number, but runs no cycle.
        self.histories.iter_mut().for_each(|history| history.mark_uncertain(last)); // FOLD-R4
        // FOLD-R12: the gap may hide a success.
        self.streaks.skip_until(last.end_time(self.genesis.parameters.window));
        changes.push(FoldChange::Gap { first, last, cycle: self.cycle });
    }

    /// Starts the next cycle, merges the `trusted` reports of a window, and updates the history of each
    /// indicator.
    fn merge(
        &mut self,
        closing: &ClosingWindow,
        trusted: &ReportsByReplica,
        now: UnixMillis,
    ) -> MergedWindow {
        let size = self.committee.size();
        self.cycle = self.cycle.next(); // FOLD-W9
        let finality = if closing.reports.len() >= size.quorum() {
            Finality::Confirmed // FOLD-W7
        } else {
            Finality::Unconfirmed // FOLD-W7
        };
        let reports = weighted_summaries(trusted, &self.genesis, &self.selections);
        let named_sources = self.genesis.named_sources();
        let summaries: Vec<_> =
            closing.reports.iter().map(|(replica, report)| (*replica, &*report.summary)).collect();
        let is_read = |key: &SeriesKey| {
            named_sources.contains(&key.source)
                || self.selections.current_selection().is_read_by_selector(key)
        };

        // For the status page, find the replicas that received other telemetry than the rest.
        let uneven = uneven_telemetry::compare(&summaries, is_read, size);
        let counted = CountedReports::new(self.genesis.rules, size, reports, named_sources);

        // Merging every series is costly, so skip it if nothing reads the result.
        let needs_series = !self.is_for_decisions_only || reads_single_series(&self.genesis);
        let series = if needs_series { counted.merge_all_series() } else { BTreeMap::new() };
        let is_sending = &|source: &_| has_source(&series, source);
        let pauses = &self.pause_quotas();
        let input = StreakInput { window: closing.window, finality, reports: &counted, is_sending, pauses };

        // Count the consecutive failures for each policy with `failing`.
        let streaks = self.streaks.read(&self.genesis, &self.targets, &input);
        let mut readings = read_indicators(
            &self.genesis,
            &counted,
            streaks,
            closing.window,
            finality,
            &mut self.histories,
            &mut self.sliding_counts,
        );
        // Under rules 4, an increase covers its sender's export interval, so increases over different
        // intervals must be made comparable (FOLD-R15).
        let increases_cover_periods = self.genesis.rules.tracks_senders();
        if increases_cover_periods {
            periods::align(&self.genesis, &self.histories, &mut readings);
        }
        MergedWindow {
            window: closing.window,
            cycle: self.cycle,
            closed_at: now,
            finality,
            reporters: self.missed_samples_by_reporter(closing, trusted),
            readings,
            series,
            by_report: self.per_report_values(&counted),
            uneven,
        }
    }

    /// Returns each replica that has reported the window, with the samples that it may have missed.
    fn missed_samples_by_reporter(
        &self,
        closing: &ClosingWindow,
        trusted: &ReportsByReplica,
    ) -> Vec<(ReplicaIndex, MissedSamples)> {
        let reporters = closing.reports.values().map(|report| {
            let header = &report.header;
            // COND-R4, MERGE-12: a report that was not merged counts as having missed everything.
            let is_merged =
                self.selections.lookup(header.selection).is_ok() && trusted.contains_key(&header.replica);
            (header.replica, if is_merged { header.missed.clone() } else { MissedSamples::Anything })
        });
        reporters.collect()
    }

    /// Returns the values from each individual report, for every policy that compares several series
    /// (MERGE-8).
    fn per_report_values(&self, counted: &CountedReports<'_>) -> BTreeMap<usize, PerReportValues> {
        let policies = self.genesis.policies.iter().enumerate();
        let values_by_policy = policies.filter_map(|(index, policy)| match &policy.condition {
            Condition::Expression { others, .. } if !others.is_empty() => {
                let indicators: Vec<_> = std::iter::once(&policy.indicator).chain(others).collect();
                Some((index, counted.values_per_report(&indicators)?))
            }
            Condition::Expression { .. }
            | Condition::Threshold { .. }
            | Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Conservation { .. }
            | Condition::Capacity(_)
            | Condition::Goal(_)
            | Condition::Brake { .. }
            | Condition::Failing(_)
            | Condition::Detection { .. } => None,
        });
        values_by_policy.collect()
    }
}

/// Returns whether a decision can depend on [`MergedWindow::series`].
fn reads_single_series(genesis: &Genesis) -> bool {
    let mut conditions = genesis.declarations().map(|(policy, _)| &policy.condition);
    conditions.any(|condition| matches!(condition, Condition::Conservation { .. } | Condition::Failing(_)))
        || genesis.targets.iter().any(|target| !target.seen.is_empty())
}

/// Sets the reading of each conservation check to unknown if one of its sums may lack series (MERGE-12). Such
/// a check balances inflow, outflow and stock, so a missing part would look like a leak. A selector
/// `is_too_new` if too few reports were made with it, and `is_incomplete` if too few have all its series.
fn invalidate_partial_balances(
    genesis: &Genesis,
    closed: &mut MergedWindow,
    is_too_new: impl Fn(&Selector) -> bool,
    is_incomplete: impl Fn(&Selector) -> bool,
) {
    let rules = genesis.rules;
    let is_partial = |selector: &Selector| is_too_new(selector) || is_incomplete(selector);
    // Under rules 4, a window between two exports has no series, and that is not a loss (ANA-B2). So a
    // balance is due only if one of its series is present, or its selector is too new to tell.
    let expects_values = |selector| {
        !rules.tracks_senders()
            || is_too_new(selector)
            || closed.series.keys().any(|key| selector_matches(rules, selector, key))
    };
    for (policy, reading) in genesis.policies.iter().zip(&mut closed.readings) {
        let Condition::Conservation { outflow, stock, .. } = &policy.condition else { continue };
        let inflow = &policy.indicator.selector;
        let is_balance_due = || [inflow, outflow, stock].into_iter().any(expects_values);
        let may_lack_series = || is_partial(outflow) || is_partial(stock) || is_incomplete(inflow);
        if is_balance_due() && may_lack_series() {
            *reading = IndicatorReading::Unknown;
        }
    }
}

/// Returns the reading of each indicator in a closed window, and updates what the fold remembers about them.
/// `streaks` holds the counts of consecutive failures, which replace the merged values at their indexes.
fn read_indicators(
    genesis: &Genesis,
    counted: &CountedReports<'_>,
    mut streaks: BTreeMap<usize, MergedIndicator>,
    window: WindowIndex,
    finality: Finality,
    histories: &mut [IndicatorHistory],
    counts: &mut SlidingCounts,
) -> Vec<IndicatorReading> {
    let indicators = genesis.indicators().zip(indicator_usages(genesis)).zip(histories).enumerate();
    let readings = indicators.map(|(index, ((indicator, usage), history))| {
        // For a policy that waits for a counter to stop rising, an increase of zero is the silence that it
        // looks for.
        let adapt_to_policy = |outcome| match usage.silence {
            Some(Silence::NoIncrease) => treat_zero_increase_as_no_samples(outcome), // FOLD-R8
            Some(Silence::NoSamples) | None => outcome,
        };
        // Under rules 4, reports carry values forward. Earlier rules infer that from the history.
        if genesis.rules.tracks_senders() {
            let query = history.query(usage, window, genesis.parameters.window);
            let mut merged =
                streaks.remove(&index).unwrap_or_else(|| counted.merge_reading(indicator, query));
            merged.outcome = adapt_to_policy(merged.outcome);
            let silent_since = history.silent_since(genesis.parameters.window);
            counts.replace_with_sum(genesis, index, window, finality, silent_since, &mut merged);
            history.read(window, finality, &merged, usage, &genesis.parameters)
        } else {
            let merged = adapt_to_policy(counted.merge_indicator(indicator, usage.increases));
            let merged = counts.add_and_sum(genesis, index, window, finality, merged);
            let is_staggered = counted.has_awaited_series(&indicator.selector);
            history.update_and_read(window, finality, merged, is_staggered, genesis)
        }
    });
    readings.collect()
}
