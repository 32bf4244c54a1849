//! Applies reports and ticks to the state, and closes the windows that they complete (rules FOLD-C2 to
//! FOLD-C4).

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use super::{MAX_REPORT_BODY_BYTES, State};
use crate::{
    fold::{
        readings::{progress, rises},
        windows::{Closing, HeldReport, Reports, awaited, counted, is_incomplete, is_too_new},
    },
    log::{
        change::{Change, ClosedWindow},
        command::SharedBody,
        refusal::ReportRefusal,
    },
    windows::{
        merge::{ByReport, CountedReports},
        snapshot::Finality,
        uneven,
    },
};
use quorate_documents::{
    observation::{Missed, SeriesKey, SignedReport, SignedTick, WindowSummary},
    policy::{Condition, Policy, Selector},
    reading::Reading,
};
use quorate_types::{ReplicaIndex, UnixMillis, WindowIndex};

/// The protocol number in the signing domain of statements that are not consensus messages.
const NO_PROTOCOL: u8 = 0;

impl State {
    pub(super) fn report(
        &mut self,
        report: &SignedReport,
        summary: Arc<WindowSummary>,
        body: &SharedBody<'_>,
        changes: &mut Vec<Change>,
    ) {
        let header = &report.header;
        let replica = header.replica;
        let statement = header.statement(&self.committee.domain(NO_PROTOCOL));
        let key = self.committee.key(replica);
        if key.is_none_or(|key| key.verify(&statement, &report.signature).is_err()) {
            changes.push(Change::ReportRefused { replica, why: ReportRefusal::BadSignature }); // FOLD-C2
            return;
        }
        self.take_time(replica, header.signed_at, changes); // FOLD-C3, FOLD-T1
        let series_limit = self.genesis.parameters.series_limit as usize;
        let kept = if body.size_bytes() > MAX_REPORT_BODY_BYTES
            || summary.series.len() > series_limit
            || body.digest() != header.body
        {
            Err(ReportRefusal::BadBody)
        } else {
            let held = HeldReport { header: header.clone(), summary };
            self.windows.keep(held, &self.agreed, &self.genesis.parameters)
        };
        if let Err(why) = kept {
            changes.push(Change::ReportRefused { replica, why });
        }
        self.close_windows(changes); // FOLD-C4
    }

    pub(super) fn tick(&mut self, signed: &SignedTick, changes: &mut Vec<Change>) {
        let replica = signed.tick.replica;
        let statement = signed.tick.statement(&self.committee.domain(NO_PROTOCOL));
        let key = self.committee.key(replica);
        if key.is_none_or(|key| key.verify(&statement, &signed.signature).is_err()) {
            changes.push(Change::ReportRefused { replica, why: ReportRefusal::BadSignature }); // FOLD-C2
            return;
        }
        self.take_time(replica, signed.tick.signed_at, changes);
        self.close_windows(changes); // FOLD-C4
    }

    fn take_time(&mut self, replica: ReplicaIndex, time: UnixMillis, changes: &mut Vec<Change>) {
        let length = self.genesis.parameters.window;
        let Some(now) = self.agreed.take(replica, time, length) else { return };
        changes.push(Change::TimeMoved(now)); // FOLD-T3
        self.windows.begin(WindowIndex::containing(now, length)); // FOLD-W1
        for shard in self.targets.enter_slot(&self.genesis, now) {
            self.renew_head(shard, changes); // FOLD-H2
        }
    }

    fn close_windows(&mut self, changes: &mut Vec<Change>) {
        let Some(now) = self.agreed.now() else { return };
        let size = self.committee.size();
        for closing in self.windows.close(size, &self.agreed, &self.genesis.parameters) {
            if let Some((first, last)) = closing.gap {
                self.cycle = self.cycle.next(); // FOLD-W9
                self.memories.iter_mut().for_each(|memory| memory.interrupt(last)); // FOLD-R4
                changes.push(Change::Gap { first, last, cycle: self.cycle });
            }
            let trusted = self.trusted(&closing.reports); // COND-R4
            let mut closed = self.merge(&closing, &trusted, now);
            let awaited = LazyCell::new(|| awaited(&trusted, self.genesis.rules));
            let is_incomplete =
                |selector: &Selector| is_incomplete(selector, &trusted, &awaited, &self.genesis, size);
            let is_partial = |selector: &Selector| {
                is_too_new(selector, &trusted, &self.selections, size) || is_incomplete(selector)
            };
            for (policy, reading) in self.genesis.policies.iter().zip(&mut closed.readings) {
                if let Condition::Conservation { outflow, stock, .. } = &policy.condition
                    && (is_partial(outflow) || is_partial(stock) || is_incomplete(&policy.indicator.selector))
                {
                    *reading = Reading::Unknown; // MERGE-12
                }
            }
            let effects = self.targets.settle_effects(&closed, &self.genesis, &self.operations); // FOLD-E1
            let contradicted = self.targets.compare_claims(&closed, &self.genesis, size, is_partial); // FOLD-D1
            let scored = self.targets.score_advice(&closed, &self.genesis); // FOLD-E8
            changes.push(Change::WindowClosed(closed));
            changes.extend(effects.into_iter().chain(contradicted).chain(scored));
            self.review_targets(now, changes);
            self.judge_conduct(&closing.reports, now, changes);
        }
    }

    fn merge(&mut self, closing: &Closing, trusted: &Reports, now: UnixMillis) -> ClosedWindow {
        let size = self.committee.size();
        self.cycle = self.cycle.next(); // FOLD-W9
        let finality = if closing.reports.len() >= size.quorum() {
            Finality::Confirmed // FOLD-W7
        } else {
            Finality::Unconfirmed // FOLD-W7
        };
        let reports = counted(trusted, &self.genesis, &self.selections);
        let named = self.genesis.named_sources();
        let summaries: Vec<_> =
            closing.reports.iter().map(|(replica, held)| (*replica, &*held.summary)).collect();
        let is_read = |key: &SeriesKey| named.contains(&key.source) || self.selections.in_force().names(key);
        let uneven = uneven::compare(&summaries, is_read, size);
        let counted = CountedReports::new(self.genesis.rules, size, reports, named);
        let indicators = self.genesis.indicators().zip(rises(&self.genesis.policies));
        let readings =
            indicators.zip(&mut self.memories).enumerate().map(|(place, ((indicator, rises), memory))| {
                let mut merged = counted.read(indicator, rises);
                if let Some(Policy { condition: Condition::Inactivity { .. }, .. }) =
                    self.genesis.policies.get(place)
                {
                    merged = progress(merged); // FOLD-R8
                }
                let merged = self.spans.count(&self.genesis, place, (closing.window, finality), merged);
                memory.read(
                    closing.window,
                    finality,
                    merged,
                    counted.awaits(&indicator.selector),
                    &self.genesis,
                )
            });
        ClosedWindow {
            window: closing.window,
            cycle: self.cycle,
            closed_at: now,
            finality,
            reporters: closing
                .reports
                .values()
                .map(|held| match self.selections.named(held.header.selection) {
                    Ok(_) if trusted.contains_key(&held.header.replica) => {
                        (held.header.replica, held.header.missed.clone())
                    }
                    Ok(_) | Err(_) => (held.header.replica, Missed::Anything), // COND-R4, MERGE-12
                })
                .collect(),
            readings: readings.collect(),
            series: counted.all_series(),
            by_report: self.compared(&counted),
            uneven,
        }
    }

    /// Returns the values from each individual report, for every policy that compares several series
    /// (MERGE-8).
    fn compared(&self, counted: &CountedReports<'_>) -> BTreeMap<usize, ByReport> {
        let policies = self.genesis.policies.iter().enumerate();
        let compared = policies.filter_map(|(place, policy)| match &policy.condition {
            Condition::Expression { others, .. } if !others.is_empty() => {
                let compared: Vec<_> = std::iter::once(&policy.indicator).chain(others).collect();
                Some((place, counted.by_report(&compared)?))
            }
            Condition::Expression { .. }
            | Condition::Threshold { .. }
            | Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Conservation { .. }
            | Condition::Capacity(_)
            | Condition::Detection { .. } => None,
        });
        compared.collect()
    }
}
