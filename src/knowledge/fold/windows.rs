//! Stores the reports for open windows and decides when each window closes (rules FOLD-W1 to FOLD-W12).
//!
//! This module does not merge reports. Invariant: it stores at most [`MAX_OPEN_WINDOWS`] reports per replica,
//! and only for open windows.
//!
//! # Windows
//!
//! [`crate::fold`] defines the terms *close*, *settled*, *due* and *passed*.
//!
//! - **FOLD-W1** The first window is the one that contains the first agreed time. Windows close in order.
//! - **FOLD-W2** A report is refused if there is no agreed time yet, if its window is closed, or if agreed
//!   time has passed the window's due point. Honest replicas do not report a window after its deadline.
//! - **FOLD-W3** A report that was signed before its window's close is refused, because it cannot cover the
//!   whole window.
//! - **FOLD-W4** A replica's second report on a window is refused, regardless of its content.
//! - **FOLD-W5** For each replica, the reports on the newest 8 open windows are kept. A report on an older
//!   window is refused, and a report on a newer window evicts the replica's oldest. There is no other limit
//!   on how far ahead a report may be: after a long outage the first reports are far ahead of agreed time,
//!   and only they can advance it.
//! - **FOLD-W6** A window with reports is final when (a) the reports of all n replicas are logged; or (b) the
//!   reports of a quorum are logged and agreed time has passed its settled point; or (c) agreed time has
//!   passed its due point; or (d) under rules 3, the reports of a quorum are logged and all other replicas
//!   are down (FOLD-W11).
//! - **FOLD-W7** The newest final window that does not wait (FOLD-W12) closes. Every older window with reports
//!   closes before it, in order. A closed window is *confirmed* if the reports of a quorum are logged, and
//!   *unconfirmed* otherwise.
//! - **FOLD-W8** A range of windows without reports closes as one gap, just before the next window with
//!   reports closes, however long ago the range was due. The gap therefore produces one finding, regardless
//!   of how agreed time advanced during it.
//! - **FOLD-W9** Every closed window gets the next cycle number. A gap also uses up a number, although it
//!   runs no cycle. A report from a replica that missed samples still counts for FOLD-W6 and FOLD-W7. See
//!   MERGE-1 and MERGE-9 for how it is merged.
//! - **FOLD-W10** A replica submits a tick when an open window has reports from a quorum but not from all
//!   replicas, the window is settled by the replica's clock but not by agreed time, and the replica's own
//!   time is still before the settled point. Its own time means both the time in the state and the newest
//!   time that it has submitted, which consensus keeps until it is committed.
//! - **FOLD-W11** A replica is *down* if its latest logged time (FOLD-T1) is more than the deadline plus one
//!   window before the end of the newest closed window. Late reports still record a replica's time, so a slow
//!   replica is down only if it lags so far that no window could accept its reports. The comparison uses a
//!   closed window and not agreed time, so the first window after an outage of the whole cluster waits for
//!   every replica. A replica without a logged time is not down. A replica that returns is awaited again once
//!   a report with a current time is logged, and may miss the windows that close before that. After
//!   consensus has stalled for longer than the deadline, the same applies to a replica whose queued reports are
//!   logged last.
//! - **FOLD-W12** Under rules 4, a window waits despite FOLD-W6(b) if it has fewer than 2f + 1 informed reports
//!   and pending reports could make up the difference. Newer windows wait with it. A report is *informed*
//!   unless it lists every series as incomplete, as it does for one lookback after a start, a stall or an
//!   overload. A report is *pending* if its replica has a logged time, is not down, and has reported neither
//!   this window nor a newer one. The wait ends at close + grace + three window lengths, or at the due point
//!   if that is earlier. Without this rule, one restart and one slow report would make a window unknown.

use std::{cell::LazyCell, collections::BTreeMap, io, sync::Arc};

use borsh::{BorshDeserialize, BorshSerialize};

use super::{agreed_time::AgreedTime, selections::SeriesSelectionHistory};
use crate::{
    log::refusal::ReportRefusal,
    windows::{
        merge::{ReportGroup, has_enough_reports},
        report::AwaitedSeries,
    },
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    observation::{MissedSamples, MissedSources, ReportHeader, UnconfirmedSources, WindowSummary},
    policy::Selector,
    rules::Rules,
};
use quorate_types::{CommitteeSize, Digest, ReplicaIndex, SourceId, UnixMillis, WindowIndex};

/// The maximum number of open windows for which one replica's reports are stored (FOLD-W5). It is two more
/// than the number of windows that can be open under the default deadline, so a brief disruption loses no
/// reports. It is also small enough that a replica cannot exhaust its peers' memory.
pub(super) const MAX_OPEN_WINDOWS: usize = 8;

/// The number of window lengths after `grace` for which a window waits for pending reports (FOLD-W12). It
/// follows neither `settle` nor `deadline`, which may be so long that the reports would be evicted first.
const PENDING_REPORT_WINDOWS: u64 = 3;

/// A logged report, stored until its window closes.
#[derive(Clone, Debug)]
pub(super) struct StoredReport {
    pub(super) header: ReportHeader,
    /// The report's body, shared between reports whose bodies are equal.
    pub(super) summary: Arc<WindowSummary>,
}

/// The reports on one window.
pub(super) type ReportsByReplica = BTreeMap<ReplicaIndex, StoredReport>;

/// A window that has just closed, with its reports and any gap that precedes it.
#[derive(Debug)]
pub(super) struct ClosingWindow {
    /// The first and last index of the windows without reports that directly precede this window.
    pub(super) gap: Option<(WindowIndex, WindowIndex)>,
    pub(super) window: WindowIndex,
    pub(super) reports: ReportsByReplica,
}

/// All windows that are not closed.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenWindows {
    /// The oldest open window; `None` before the first agreed time.
    next: Option<WindowIndex>,
    /// The reports of each window that has any. The inner maps are never empty.
    reported: BTreeMap<WindowIndex, ReportsByReplica>,
}

impl OpenWindows {
    /// Opens the cluster's first window, whose index is `first`, unless a window has already been opened
    /// (FOLD-W1).
    pub(super) fn open_first_window(&mut self, first: WindowIndex) {
        self.next.get_or_insert(first);
    }

    /// Returns the summary of a stored report whose body has this digest.
    pub(super) fn find_summary(&self, body: Digest) -> Option<&Arc<WindowSummary>> {
        let mut held = self.reported.values().flat_map(ReportsByReplica::values);
        held.find(|held| held.header.body == body).map(|held| &held.summary)
    }

    /// Stores a report whose signature and body have been checked.
    pub(super) fn insert_report(
        &mut self,
        mut report: StoredReport,
        agreed: &AgreedTime,
        parameters: &Parameters,
    ) -> Result<(), ReportRefusal> {
        let replica = report.header.replica;
        let window = report.header.window;
        let is_closed = self.next.is_none_or(|next| window < next);
        if is_closed || agreed.has_passed(window_deadline(window, parameters)) {
            return Err(ReportRefusal::OutsideOpenWindows); // FOLD-W2
        }
        if report.header.signed_at < window.end_time(parameters.window) {
            // FOLD-W3: a report that was signed this early cannot cover the whole window.
            return Err(ReportRefusal::OutsideOpenWindows);
        }
        self.reserve_report_slot(replica, window)?;
        let reports = self.reported.entry(window).or_default();

        // Identical bodies share one allocation.
        if let Some(equal) = reports.values().find(|stored| stored.header.body == report.header.body) {
            report.summary = Arc::clone(&equal.summary);
        }
        reports.insert(replica, report);
        Ok(())
    }

    /// Checks that the replica may report this window, and evicts its oldest report if it has too many.
    fn reserve_report_slot(
        &mut self,
        replica: ReplicaIndex,
        window: WindowIndex,
    ) -> Result<(), ReportRefusal> {
        let own_windows = || {
            let with_own_report = self.reported.iter().filter(|(_, reports)| reports.contains_key(&replica));
            with_own_report.map(|(window, _)| *window)
        };
        if own_windows().any(|reported| reported == window) {
            return Err(ReportRefusal::Duplicate); // FOLD-W4
        }
        let oldest = own_windows().next();
        if own_windows().count() >= MAX_OPEN_WINDOWS
            && let Some(oldest) = oldest
        {
            if window < oldest {
                // FOLD-W5: only a replica's newest reports are kept.
                return Err(ReportRefusal::OutsideOpenWindows);
            }
            self.evict_report(replica, oldest); // FOLD-W5
        }
        Ok(())
    }

    /// Drops all stored reports when the epoch changes (FOLD-N2).
    pub(super) fn clear_reports(&mut self) {
        self.reported.clear();
    }

    /// Switches to a new window length (FOLD-N9). The first new window is the first one that starts after all
    /// closed windows.
    pub(super) fn change_window_length(&mut self, resized: impl Fn(WindowIndex) -> WindowIndex) {
        self.next = self.newest_closed_window().map(|closed| resized(closed).next()).or(self.next);
    }

    fn evict_report(&mut self, replica: ReplicaIndex, window: WindowIndex) {
        if let Some(reports) = self.reported.get_mut(&window) {
            reports.remove(&replica);
            if reports.is_empty() {
                self.reported.remove(&window);
            }
        }
    }

    /// Removes and returns the windows that close now, oldest first (FOLD-W6 to FOLD-W8, FOLD-W12).
    pub(super) fn close(
        &mut self,
        size: CommitteeSize,
        agreed: &AgreedTime,
        parameters: &Parameters,
        rules: Rules,
    ) -> Vec<ClosingWindow> {
        let newest_final = self.newest_final_window(size, agreed, parameters, rules);
        let (Some(last_closing), Some(mut oldest_open)) = (newest_final, self.next) else {
            return Vec::new();
        };
        let still_open = self.reported.split_off(&last_closing.next());
        let closing = std::mem::replace(&mut self.reported, still_open);
        let mut closings = Vec::with_capacity(closing.len());
        for (window, reports) in closing {
            // FOLD-W8: the windows without reports before this one close with it, as one gap.
            let gap = (oldest_open < window).then(|| (oldest_open, WindowIndex::new(window.index() - 1)));
            closings.push(ClosingWindow { gap, window, reports });
            oldest_open = window.next();
        }
        self.next = Some(last_closing.next());
        closings
    }

    /// Returns the newest window that needs no further reports. Windows close in order, so it also closes all older
    /// ones (FOLD-W7).
    fn newest_final_window(
        &self,
        size: CommitteeSize,
        agreed: &AgreedTime,
        parameters: &Parameters,
        rules: Rules,
    ) -> Option<WindowIndex> {
        let is_down = |replica| rules.skips_down_replicas() && self.is_down(replica, agreed, parameters);
        let lacks_only_down_replicas = |reports: &ReportsByReplica| {
            let mut replicas = (0..).map(ReplicaIndex::new).take(size.replicas());
            replicas.all(|replica| reports.contains_key(&replica) || is_down(replica))
        };
        let is_final = |window: WindowIndex, reports: &ReportsByReplica| {
            let has_quorum = reports.len() >= size.quorum();
            let has_all_reports = reports.len() == size.replicas();
            let has_waited_for_the_rest = agreed.has_passed(quorum_close_time(window, parameters));
            let is_past_deadline = agreed.has_passed(window_deadline(window, parameters));
            has_all_reports // FOLD-W6a
                || (has_quorum && has_waited_for_the_rest) // FOLD-W6b
                || is_past_deadline // FOLD-W6c
                || (has_quorum && lacks_only_down_replicas(reports)) // FOLD-W6d
        };
        let mut newest_final = None;
        for (&window, reports) in &self.reported {
            if rules.awaits_pending_reports()
                && self.awaits_pending_reports(window, reports, size, agreed, parameters)
            {
                break; // FOLD-W12: a window that waits for pending reports also holds back all newer ones.
            }
            if is_final(window, reports) {
                newest_final = Some(window);
            }
        }
        newest_final
    }

    /// Returns whether a window can be merged only with reports that are still pending, and may still wait
    /// for them (FOLD-W12).
    ///
    /// For example, three of four replicas have reported, which is a quorum. But one of them has just
    /// restarted, so only two reports are useful, and the readings would be unknown. The fourth report is
    /// then worth a wait.
    fn awaits_pending_reports(
        &self,
        window: WindowIndex,
        reports: &ReportsByReplica,
        size: CommitteeSize,
        agreed: &AgreedTime,
        parameters: &Parameters,
    ) -> bool {
        // After a restart, a replica lists every series as incomplete, so its report does not help a merge.
        let is_useful =
            |report: &&StoredReport| report.summary.incomplete_series().is_none_or(|list| !list.everything);
        let useful = reports.values().filter(is_useful).count();

        let is_pending = |replica: &ReplicaIndex| {
            let is_up =
                agreed.replica_time(*replica).is_some() && !self.is_down(*replica, agreed, parameters);
            // A replica that has reported this window or a newer one will not report this one later.
            let has_moved_on =
                || self.reported.range(window..).any(|(_, reports)| reports.contains_key(replica));
            is_up && !has_moved_on()
        };
        let pending = (0..).map(ReplicaIndex::new).take(size.replicas()).filter(is_pending).count();
        // Wait a few windows beyond the time at which reports are due, but never past the window's deadline.
        let wait_until = window
            .end_time(parameters.window)
            .plus(parameters.grace)
            .plus(parameters.window.times(PENDING_REPORT_WINDOWS))
            .min(window_deadline(window, parameters));
        let needs_pending_reports =
            !has_enough_reports(size, useful) && has_enough_reports(size, useful + pending);
        needs_pending_reports && !agreed.has_passed(wait_until)
    }

    /// Returns whether a replica has been silent for the deadline plus one window (FOLD-W11).
    fn is_down(&self, replica: ReplicaIndex, agreed: &AgreedTime, parameters: &Parameters) -> bool {
        let newest = self.newest_closed_window().zip(agreed.replica_time(replica));
        newest.is_some_and(|(closed, time)| {
            time.plus(parameters.deadline).plus(parameters.window) < closed.end_time(parameters.window)
        })
    }

    /// Returns whether `replica` should submit a tick (its signed clock reading), because a window with a
    /// quorum of reports is only waiting for agreed time to advance (FOLD-W10). `reported` is the newest time
    /// that the replica has already submitted.
    pub(super) fn should_submit_clock_reading(
        &self,
        replica: ReplicaIndex,
        reported: UnixMillis,
        clock: UnixMillis,
        size: CommitteeSize,
        agreed: &AgreedTime,
        parameters: &Parameters,
    ) -> bool {
        let own_time = agreed.replica_time(replica).map_or(reported, |logged| logged.max(reported));
        self.reported.iter().any(|(window, reports)| {
            let closes_at = quorum_close_time(*window, parameters);
            let has_only_quorum = (size.quorum()..size.replicas()).contains(&reports.len());
            // A tick helps only if the replica's clock has reached the closing time and its signed times have
            // not.
            has_only_quorum && clock >= closes_at && !agreed.has_passed(closes_at) && own_time < closes_at
        })
    }

    /// Returns whether every stored report is for its own open window and from a committee member, and no
    /// replica has more than [`MAX_OPEN_WINDOWS`].
    pub(super) fn is_valid_for(&self, size: CommitteeSize) -> bool {
        let mut reports_per_replica: BTreeMap<ReplicaIndex, usize> = BTreeMap::new();
        let is_open = |window: &WindowIndex| self.next.is_some_and(|next| next <= *window);
        for (window, reports) in &self.reported {
            let is_for_window = |report: &StoredReport| report.header.window == *window;
            if !is_open(window) || reports.is_empty() || !reports.values().all(is_for_window) {
                return false;
            }
            for replica in reports.keys() {
                *reports_per_replica.entry(*replica).or_default() += 1;
            }
        }
        reports_per_replica
            .iter()
            .all(|(replica, count)| replica.as_usize() < size.replicas() && *count <= MAX_OPEN_WINDOWS)
    }

    /// Returns the window before the oldest open one, or `None` before the first agreed time.
    pub(super) fn newest_closed_window(&self) -> Option<WindowIndex> {
        self.next?.index().checked_sub(1).map(WindowIndex::new)
    }
}

/// Encodes the oldest open window, then each distinct report body keyed by its digest, then the report
/// headers.
impl BorshSerialize for OpenWindows {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let held = self.reported.values().flat_map(ReportsByReplica::values);
        let bodies: BTreeMap<Digest, &WindowSummary> =
            held.map(|held| (held.header.body, &*held.summary)).collect();
        let headers: Vec<&ReportHeader> =
            self.reported.values().flat_map(ReportsByReplica::values).map(|held| &held.header).collect();
        (self.next, bodies, headers).serialize(writer)
    }
}

impl BorshDeserialize for OpenWindows {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let refused = |why| io::Error::new(io::ErrorKind::InvalidData, why);
        let (next, bodies, headers): (_, BTreeMap<Digest, Arc<WindowSummary>>, Vec<ReportHeader>) =
            BorshDeserialize::deserialize_reader(reader)?;
        if bodies.iter().any(|(digest, body)| *digest != Digest::of_value(body)) {
            return Err(refused("a report's body does not match its digest"));
        }
        let mut reported: BTreeMap<WindowIndex, ReportsByReplica> = BTreeMap::new();
        for header in headers {
            let summary =
                bodies.get(&header.body).cloned().ok_or_else(|| refused("a report's body is missing"))?;
            let reports = reported.entry(header.window).or_default();
            reports.insert(header.replica, StoredReport { header, summary });
        }
        Ok(Self { next, reported })
    }
}

/// Returns the time from which a quorum of reports is enough to close the window.
fn quorum_close_time(window: WindowIndex, parameters: &Parameters) -> UnixMillis {
    window.end_time(parameters.window).plus(parameters.grace).plus(parameters.settle)
}

/// Returns the deadline at which the window closes, however few reports it has.
fn window_deadline(window: WindowIndex, parameters: &Parameters) -> UnixMillis {
    window.end_time(parameters.window).plus(parameters.deadline)
}

/// Groups the reports that have the same body, missed sources and series selection, and returns each group's
/// summary with its number of reports. Skips reports that are not usable for any source (MERGE-1, MERGE-9,
/// MERGE-12).
pub(super) fn weighted_summaries<'a>(
    reports: &'a ReportsByReplica,
    genesis: &Genesis,
    selections: &'a SeriesSelectionHistory,
) -> Vec<ReportGroup<'a>> {
    let named_sources_digest = LazyCell::new(|| Digest::of_value(&genesis.named_sources()));
    let is_usable = |report: &&StoredReport| match &report.header.missed {
        MissedSamples::Nothing => true,
        MissedSamples::Anything => false,
        // "All unnamed sources" has a clear meaning only if the set of named sources has not changed since.
        MissedSamples::Of(MissedSources { unnamed, .. }) => {
            unnamed.is_none_or(|digest| digest == *named_sources_digest)
        }
    };
    let mut groups: BTreeMap<_, ReportGroup<'_>> = BTreeMap::new();
    for report in reports.values().filter(is_usable) {
        // Skip a report whose series selection is no longer known.
        let Ok(earlier) = selections.lookup(report.header.selection) else { continue };
        let summary = &report.summary;
        let missed = &report.header.missed;
        let group = groups.entry((report.header.body, missed, report.header.selection));
        group.or_insert(ReportGroup { summary, reports: 0, missed, earlier }).reports += 1;
    }
    groups.into_values().collect()
}

/// Returns whether a series selector was added so recently that too few of a window's reports were built with
/// it. A report that was built without the selector may lack some of the series that it matches (MERGE-12).
pub(super) fn is_selector_too_new(
    selector: &Selector,
    reports: &ReportsByReplica,
    selections: &SeriesSelectionHistory,
    size: CommitteeSize,
) -> bool {
    let has_selector = |report: &&StoredReport| {
        // `Ok(None)` means that the report uses the current selection.
        let selection = selections.lookup(report.header.selection);
        selection.is_ok_and(|earlier| earlier.is_none_or(|earlier| earlier.has_selector(selector)))
    };
    let with_selector = reports.values().filter(has_selector).count();
    // If every report has the selector, a shortage of reports is not due to its age.
    with_selector < reports.len() && !has_enough_reports(size, with_selector)
}

/// Returns, for each report, the series that are still active but did not export a sample in the report's
/// window.
pub(super) fn awaited_series(reports: &ReportsByReplica, rules: Rules) -> Vec<AwaitedSeries<'_>> {
    reports.values().map(|held| AwaitedSeries::new(rules, &held.summary)).collect()
}

/// Returns whether too few reports contain all of a selector's series to compute their sum (MERGE-14 and
/// MERGE-17). Applies only from rules 3 on. `awaited` has, for each report, the active series that did not
/// export in this window.
pub(super) fn is_sum_incomplete(
    selector: &Selector,
    reports: &ReportsByReplica,
    awaited: &[AwaitedSeries<'_>],
    genesis: &Genesis,
    size: CommitteeSize,
) -> bool {
    let source = selector.source.as_ref();
    let is_complete = |report: &StoredReport| !may_lack_source(&report.header.missed, source, genesis);
    let complete_reports = reports
        .values()
        .zip(awaited)
        .filter(|(report, awaited)| is_complete(report) && !awaited.may_be_incomplete_for(selector));
    let checks_completeness = genesis.rules.partial_values_are_bounds();
    checks_completeness && !has_enough_reports(size, complete_reports.count())
}

/// Returns whether a report that has `missed` these samples may lack some of `source`. `None` is any source.
fn may_lack_source(missed: &MissedSamples, source: Option<&SourceId>, genesis: &Genesis) -> bool {
    let unconfirmed = match missed {
        MissedSamples::Nothing => return false,
        MissedSamples::Anything => return true,
        // The samples of these sources may still be in flight.
        MissedSamples::Of(MissedSources { unheard, .. }) => unheard,
    };
    if !unconfirmed.includes(source) {
        return false;
    }
    if matches!(unconfirmed, UnconfirmedSources::Marked { .. }) {
        // `Marked` holds the sources as a bitmap, which counts as including all of them until it is resolved
        // against the named sources. That is slow, so it is done last.
        return unconfirmed.resolve_bitmap(&genesis.named_sources()).includes(source);
    }
    true
}
