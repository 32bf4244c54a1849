//! Closes the monitor's windows and passes their contents to the control task.
//!
//! This module does not send reports or make decisions. Invariant: windows are returned in order, each once.

use std::{collections::VecDeque, sync::Arc};

use quorate_cycle::Cycle;
use quorate_ingest::task::{MonitorHandle, PendingClose};
use quorate_knowledge::fold::ReplicatedState;
use quorate_monitor::{Catalog, IngestTally, UnselectedSeries, WindowResult};
use quorate_types::WindowIndex;

pub(super) struct WindowCloser {
    monitor: MonitorHandle,
    /// The windows that the monitor is still summarizing, oldest first. They are queued here so that the
    /// control task does not block on the monitor.
    closings: VecDeque<PendingClose>,
    /// The number of entries in `closings` that started before the policies last changed. For these windows,
    /// it is no longer known which sources the policies named.
    closings_under_old_policies: usize,
}

impl WindowCloser {
    pub(super) const fn new(monitor: MonitorHandle) -> Self {
        Self { monitor, closings: VecDeque::new(), closings_under_old_policies: 0 }
    }

    /// Applies the policies in force, which may have changed the sources and the series.
    pub(super) fn apply_policies(&mut self, state: &ReplicatedState) {
        self.closings_under_old_policies = self.closings.len();
        self.monitor.set_sources_from_genesis(state.genesis());
        self.apply_members(state);
    }

    /// Applies a change of members, which changes the series but not the sources.
    pub(super) fn apply_members(&self, state: &ReplicatedState) {
        self.monitor.set_selection(Arc::clone(state.selection()));
        self.monitor.set_policy_reads(state.genesis());
    }

    /// Starts the monitor, now that the journal has given it the policies in force.
    pub(super) fn finish_replay(&self, cycle: &Cycle) {
        let window = cycle.state().genesis().parameters.window;
        self.monitor.replay_log(cycle.newest_reported_window().map(|reported| reported.end_time(window)));
    }

    pub(super) fn awaits_senders(&self) -> bool {
        self.monitor.counters().awaits_senders()
    }

    pub(super) async fn begin_close(&mut self, window: WindowIndex) {
        self.closings.extend(self.monitor.begin_close(window).await);
    }

    pub(super) fn is_closing(&self) -> bool {
        !self.closings.is_empty()
    }

    /// Waits for the oldest pending window to close and returns it, or `None` if it was already closed.
    ///
    /// Never resolves if no window is pending. This method is cancel safe.
    pub(super) async fn next_closed_window(&mut self) -> Option<WindowResult> {
        let Some(oldest) = self.closings.front_mut() else { return std::future::pending().await };
        let mut closed = oldest.wait_until_closed().await.ok();
        self.closings.pop_front();
        let is_under_old_policies = self.closings_under_old_policies > 0;
        self.closings_under_old_policies = self.closings_under_old_policies.saturating_sub(1);
        if is_under_old_policies && let Some(WindowResult { unseen: losses, .. }) = &mut closed {
            // A loss among the sources that the old policies did not name may affect a source that the new
            // ones do, so it counts as a possible loss for every source (`anything`).
            let has_loss_in_unnamed_sources = losses.others || losses.unheard_others;
            losses.anything |= has_loss_in_unnamed_sources;
        }
        closed
    }

    /// Returns the series that are received but not included in reports.
    pub(super) fn unselected_series(&self) -> Arc<Vec<UnselectedSeries>> {
        self.monitor.counters().unselected_series()
    }

    pub(super) fn catalog(&self) -> Arc<Catalog> {
        self.monitor.counters().catalog()
    }

    pub(super) fn ingest_counts(&self) -> IngestTally {
        self.monitor.counters().counts_by_source()
    }
}
