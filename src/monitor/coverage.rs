//! Decides, for each window and source, whether the replica can show that it lost no data. Only then does a
//! source without samples count as silent.
//!
//! Invariant: a loss is discarded only after every window that it overlaps has closed. At worst its time
//! range is widened.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    gaps::Gaps,
    intake::UnseenSources,
    loss::{LossCause, LossMarker},
};
use quorate_documents::rules::Rules;
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

/// The maximum number of sources without a dedicated quota whose losses are tracked by name. Clients can make
/// up any number of source names.
const MAX_TRACKED_SOURCES: usize = 2_048;

/// The number of windows for which a source's recurring data loss is still shown in the status. This is 90 s
/// by default, longer than the usual export interval.
const RECURRING_LOSS_WINDOWS: u64 = 9;

/// The sources that a loss of samples may affect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LossScope {
    /// All sources.
    All,
    /// All sources without a dedicated quota.
    Others,
    /// A single source.
    Source(SourceId),
    /// Some series of a source, which the report's body lists (since rules 4). It is tracked only for the status.
    PartOf(SourceId),
}

/// The data loss that prevents the replica from concluding that a source is silent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncompleteData {
    /// The cause of the data loss in the most recent affected window.
    pub cause: LossCause,
    /// The start of the first window with a loss.
    pub since: UnixMillis,
    /// The relay that has not confirmed delivery of the source's data. It is set only if the missing
    /// confirmation caused the data loss and the relay is sending nothing.
    pub relay: Option<String>,
}

/// A sequence of windows with data loss, separated only by short periods without loss.
#[derive(Clone, Debug)]
struct LossStreak {
    incomplete: IncompleteData,
    first: WindowIndex,
    last: WindowIndex,
    /// Whether the losses recurred after a window without any.
    has_recurred: bool,
}

/// The data losses, by source and cause, that affect the windows that are still open.
#[derive(Clone, Debug)]
pub(crate) struct CoverageTracker {
    rules: Rules,
    window: Millis,
    listening_since: UnixMillis,
    losses: BTreeMap<LossScope, BTreeMap<LossCause, Gaps>>,
    /// For each source whose data a relay has not confirmed as delivered, the name of that relay, if it is
    /// sending nothing. Entries are kept until the next window closes.
    relays: BTreeMap<SourceId, String>,
    streaks: BTreeMap<SourceId, LossStreak>,
}

impl CoverageTracker {
    pub(crate) const fn new(rules: Rules, window: Millis, listening_since: UnixMillis) -> Self {
        Self {
            rules,
            window,
            listening_since,
            losses: BTreeMap::new(),
            relays: BTreeMap::new(),
            streaks: BTreeMap::new(),
        }
    }

    /// Returns the scope under which a source's losses are recorded.
    pub(crate) fn scope_of(&self, source: &SourceId, has_quota: bool) -> LossScope {
        let scope = LossScope::Source(source.clone());
        let is_kept =
            has_quota || self.losses.len() < MAX_TRACKED_SOURCES || self.losses.contains_key(&scope);
        if is_kept { scope } else { LossScope::Others }
    }

    /// Records a loss in every window that overlaps the range from `from` to `to`.
    pub(crate) fn record(&mut self, scope: LossScope, loss: LossCause, from: UnixMillis, to: UnixMillis) {
        // Round to whole windows, so that all losses in one window form a single gap.
        let [from, to] = [from, to].map(|time| WindowIndex::from_time(time, self.window).start(self.window));
        self.losses.entry(scope).or_default().entry(loss).or_default().record(from, to);
    }

    /// Records, for the status only, that some series of a source lost samples from `from` to `to`.
    pub(crate) fn record_part(
        &mut self,
        source: &SourceId,
        has_quota: bool,
        loss: LossCause,
        from: UnixMillis,
        to: UnixMillis,
    ) {
        let scope = LossScope::PartOf(source.clone());
        // Clients can make up source names, so only a source with its own partition is exempt from the limit.
        if has_quota || self.losses.len() < MAX_TRACKED_SOURCES || self.losses.contains_key(&scope) {
            self.record(scope, loss, from, to);
        }
    }

    /// Returns the scopes of which the monitor itself may lack samples from before `end`.
    pub(crate) fn scopes_without_samples(&self, end: UnixMillis) -> impl Iterator<Item = &LossScope> {
        let has_loss = move |(loss, gaps): (&LossCause, &Gaps)| {
            loss.drops_samples() && gaps.overlaps(UnixMillis::ZERO, end)
        };
        self.losses.iter().filter(move |(_, losses)| losses.iter().any(has_loss)).map(|(scope, _)| scope)
    }

    pub(crate) fn record_unresponsive_relay(&mut self, source: SourceId, relay: String) {
        self.relays.insert(source, relay);
    }

    /// Gives a source that now gets a dedicated quota its own copy of the data losses that were recorded for
    /// all sources without one. Those losses may have affected it.
    pub(crate) fn inherit_shared_losses(&mut self, source: &SourceId) {
        let shared = self.losses.get(&LossScope::Others).cloned().unwrap_or_default();
        for (loss, gaps) in shared {
            for (from, to) in gaps.iter() {
                self.record(LossScope::Source(source.clone()), loss, from, to);
            }
        }
    }

    /// Closes a window. Returns the data losses that the replica's report on that window must declare, and
    /// discards those that affect no later window. `has_quota` returns whether a source has a dedicated
    /// partition.
    pub(crate) fn close(
        &mut self,
        window: WindowIndex,
        has_quota: impl Fn(&SourceId) -> bool,
    ) -> UnseenSources {
        let start = window.start(self.window);
        let window_end = window.end_time(self.window);
        // The replica started after the window did, so it may have missed samples of any source.
        if self.listening_since > start {
            self.record(LossScope::All, LossCause::NotListening, start, start);
        }
        let mut unseen = UnseenSources::default();
        let mut causes = BTreeMap::new();
        for (scope, losses) in &self.losses {
            for (loss, _) in losses.iter().filter(|(_, gaps)| gaps.overlaps(start, window_end)) {
                let Some(mark) = loss.report_marker(self.rules) else { continue };
                mark_unseen(&mut unseen, scope, mark, &has_quota);
                // The status shows one cause per source: the most specific, which sorts last.
                if let LossScope::Source(source) | LossScope::PartOf(source) = scope {
                    let cause = causes.entry(source.clone()).or_insert(*loss);
                    *cause = (*loss).max(*cause);
                }
            }
        }
        self.update_loss_streaks(window, causes);
        self.drop_losses_before(window_end);
        unseen
    }

    pub(crate) fn drop_losses_before(&mut self, time: UnixMillis) {
        self.losses.retain(|_, losses| {
            losses.retain(|_, gaps| {
                gaps.forget_before(time);
                gaps.iter().next().is_some()
            });
            !losses.is_empty()
        });
    }

    /// Starts or extends the streak of each source that lost data in `window`, and ends the other streaks.
    fn update_loss_streaks(&mut self, window: WindowIndex, causes: BTreeMap<SourceId, LossCause>) {
        let lossy: BTreeSet<&SourceId> = causes.keys().collect();
        self.streaks.retain(|source, streak| {
            let is_recent = window.index().saturating_sub(streak.last.index()) <= RECURRING_LOSS_WINDOWS;
            let cause = streak.incomplete.cause;
            // A loss that shows only with each export skips windows, so its streak is kept for a while.
            let may_recur = cause.recurs_with_exports() || cause == LossCause::RelayUnconfirmed;
            lossy.contains(source) || (is_recent && may_recur)
        });
        // These are the silent relays that were recorded for this window, by source.
        let mut relays = std::mem::take(&mut self.relays);
        for (source, cause) in causes {
            let before = self.streaks.get(&source);
            let first = before.map_or(window, |streak| streak.first);
            let has_skipped_window = |streak: &LossStreak| streak.last.next() < window;
            let has_recurred = before.is_some_and(|streak| streak.has_recurred || has_skipped_window(streak));
            let incomplete =
                IncompleteData { cause, since: first.start(self.window), relay: relays.remove(&source) };
            self.streaks.insert(source, LossStreak { incomplete, first, last: window, has_recurred });
        }
    }

    /// Returns whether one of the source's relays failed to confirm that it delivered all data for this
    /// closed window.
    pub(crate) fn lacks_relay_confirmation(&self, source: &SourceId, window: WindowIndex) -> bool {
        self.streaks.get(source).is_some_and(|streak| {
            streak.last == window && streak.incomplete.cause == LossCause::RelayUnconfirmed
        })
    }

    /// Returns the source's data loss, if it lost samples in this closed window or repeatedly just before it.
    pub(crate) fn recent_data_loss(&self, source: &SourceId, window: WindowIndex) -> Option<IncompleteData> {
        // Intermittent losses stay visible between their windows.
        let is_shown = |streak: &&LossStreak| {
            // One late export can affect two windows, so only a longer streak counts as repeated. Other
            // causes, such as a relay's outage, count only if they have returned after a window without loss.
            let is_repeated = if streak.incomplete.cause.recurs_with_exports() {
                streak.last > streak.first.next()
            } else {
                streak.has_recurred
            };
            streak.last == window || is_repeated
        };
        self.streaks.get(source).filter(is_shown).map(|streak| streak.incomplete.clone())
    }
}

/// Adds a loss in `scope` to the sources that a report declares.
///
/// `Missed` means that samples were lost. `Unproven`, which a report calls unheard, means only that the source's
/// silence proves nothing. `others` are the sources without a dedicated partition, for which `has_quota` returns
/// false.
fn mark_unseen(
    unseen: &mut UnseenSources,
    scope: &LossScope,
    mark: LossMarker,
    has_quota: impl Fn(&SourceId) -> bool,
) {
    match (scope, mark) {
        // The report's body lists these series, so the source as a whole is not marked.
        (LossScope::PartOf(_), _) => {}
        (LossScope::All, _) => unseen.anything = true,
        (LossScope::Source(source), LossMarker::Missed) if has_quota(source) => {
            unseen.sources.insert(source.clone());
        }
        (LossScope::Source(_) | LossScope::Others, LossMarker::Missed) => unseen.others = true,
        (LossScope::Source(source), LossMarker::Unproven) => {
            unseen.unheard.insert(source.clone());
        }
        (LossScope::Others, LossMarker::Unproven) => unseen.unheard_others = true,
    }
}
