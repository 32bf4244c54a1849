//! Closes the monitor's windows on schedule and passes their contents to the control task.
//!
//! This module does not send reports or make decisions. Invariant: windows are returned in order, each once.

use std::{collections::VecDeque, sync::Arc};

use quorate_cycle::ReportSchedule;
use quorate_documents::genesis::Parameters;
use quorate_ingest::task::{MonitorHandle, PendingClose};
use quorate_knowledge::fold::ReplicatedState;
use quorate_monitor::{Catalog, IngestTally, MAX_OPEN_WINDOWS, UnselectedSeries, WindowResult};
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// Returns how much later windows are closed after an epoch's last block.
///
/// The next epoch gets only the newest report, so a window stays in the monitor until its deadline. It must
/// close eventually, because the monitor rejects points once too many windows are open.
pub(super) fn delay_at_epoch_end(parameters: &Parameters) -> Millis {
    let until_deadline = parameters.deadline.as_millis().saturating_sub(parameters.grace.as_millis());
    Millis::new(until_deadline).min(parameters.window.times(MAX_OPEN_WINDOWS / 2))
}

pub(super) struct WindowCloser {
    monitor: MonitorHandle,
    reporting: ReportSchedule,
    /// The windows that the monitor is still summarizing, oldest first. They are queued here so that the
    /// control task does not block on the monitor.
    closings: VecDeque<PendingClose>,
    /// The number of entries in `closings` that started before the policies last changed. For these windows,
    /// it is no longer known which sources the policies named.
    closings_under_old_policies: usize,
}

impl WindowCloser {
    pub(super) fn new(monitor: MonitorHandle, parameters: Parameters, now: UnixMillis) -> Self {
        let reporting = ReportSchedule::resume_after(None, parameters, now);
        Self { monitor, reporting, closings: VecDeque::new(), closings_under_old_policies: 0 }
    }

    /// Resumes after the newest window that was reported before a restart.
    pub(super) fn resume_after_restart(
        &mut self,
        newest: Option<WindowIndex>,
        parameters: Parameters,
        now: UnixMillis,
    ) {
        self.reporting = ReportSchedule::resume_after(newest, parameters, now);
    }

    /// Resumes with the oldest window whose deadline has not passed, because the monitor of the previous epoch
    /// may still hold it. The monitor skips those that it has closed.
    pub(super) fn resume_with_open_windows(&mut self, parameters: Parameters, now: UnixMillis) {
        let expired = now.minus(parameters.deadline).minus(parameters.window);
        self.schedule_after_window(WindowIndex::from_time(expired, parameters.window), parameters);
    }

    /// Schedules the next window to close as the one after `window`. The monitor still holds all data for
    /// later windows.
    pub(super) const fn schedule_after_window(&mut self, window: WindowIndex, parameters: Parameters) {
        self.reporting = ReportSchedule::continue_after(window, parameters);
    }

    /// Applies the policies in force, which may have changed the sources, the series and the timing.
    pub(super) fn apply_policies(&mut self, state: &ReplicatedState) {
        let genesis = state.genesis();
        self.reporting.set_parameters(genesis.parameters);
        self.closings_under_old_policies = self.closings.len();
        self.monitor.set_sources_from_genesis(genesis);
        self.monitor.set_selection(Arc::clone(state.selection()));
    }

    /// Starts closing the windows whose grace period has passed.
    pub(super) async fn close_due_windows(&mut self, now: UnixMillis) {
        while let Some(window) = self.reporting.take_due_window(now) {
            self.closings.extend(self.monitor.begin_close(window).await);
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        !self.closings.is_empty()
    }

    /// Waits for the oldest pending window to close and returns its index and contents. The contents are
    /// `None` if it was already closed.
    ///
    /// Never resolves if no window is pending. This method is cancel safe.
    pub(super) async fn next_closed_window(&mut self) -> (WindowIndex, Option<WindowResult>) {
        let Some(oldest) = self.closings.front_mut() else { return std::future::pending().await };
        let (window, mut closed) = (oldest.window(), oldest.wait_until_closed().await.ok());
        self.closings.pop_front();
        let by_other_policies = self.closings_under_old_policies > 0;
        self.closings_under_old_policies = self.closings_under_old_policies.saturating_sub(1);
        if let Some(WindowResult { unseen, .. }) = &mut closed {
            unseen.anything |= (unseen.others || unseen.unheard_others) && by_other_policies;
        }
        (window, closed)
    }

    /// Returns the series that are received but not included in reports.
    pub(super) fn unselected_series(&self) -> Arc<Vec<UnselectedSeries>> {
        self.monitor.counters().unselected_series()
    }

    /// Returns the catalog of received data, by metric name.
    pub(super) fn catalog(&self) -> Arc<Catalog> {
        self.monitor.counters().catalog()
    }

    /// Returns the ingest counts for each source.
    pub(super) fn ingest_counts(&self) -> IngestTally {
        self.monitor.counters().counts_by_source()
    }
}
