//! The monitor's part: windows are closed on time, and what was seen in them is handed on.
//!
//! It neither reports nor decides. Invariant: windows come in order, each once.

use std::{collections::VecDeque, sync::Arc};

use quorate_cycle::Reporting;
use quorate_documents::genesis::Parameters;
use quorate_ingest::task::{Closing, MonitorHandle};
use quorate_knowledge::fold::State;
use quorate_monitor::{Catalog, Closed, Tally, UnselectedSeries};
use quorate_types::{UnixMillis, WindowIndex};

pub(super) struct Windows {
    monitor: MonitorHandle,
    reporting: Reporting,
    /// Those that the monitor sums up, oldest first. Nothing else waits for it.
    closings: VecDeque<Closing>,
    /// How many of them began before the policies in force did: which sources those meant by the others is not known any more.
    by_other_policies: usize,
}

impl Windows {
    pub(super) fn new(monitor: MonitorHandle, parameters: Parameters, now: UnixMillis) -> Self {
        let reporting = Reporting::resume_after(None, parameters, now);
        Self { monitor, reporting, closings: VecDeque::new(), by_other_policies: 0 }
    }

    /// Goes on after the newest window that was reported before a restart.
    pub(super) fn resume_after(
        &mut self,
        newest: Option<WindowIndex>,
        parameters: Parameters,
        now: UnixMillis,
    ) {
        self.reporting = Reporting::resume_after(newest, parameters, now);
    }

    /// Goes on after this window, of which the monitor still has all that came later.
    pub(super) const fn go_on_after(&mut self, window: WindowIndex, parameters: Parameters) {
        self.reporting = Reporting::go_on_after(window, parameters);
    }

    /// Other policies may be in force, which name other sources and series, and other times.
    pub(super) fn follow(&mut self, state: &State) {
        let genesis = state.genesis();
        self.reporting.retime(genesis.parameters);
        self.by_other_policies = self.closings.len();
        self.monitor.name_sources(genesis);
        self.monitor.select(Arc::clone(state.selection()));
    }

    /// Has the windows closed whose grace is over.
    pub(super) async fn close_due(&mut self, now: UnixMillis) {
        while let Some(window) = self.reporting.due(now) {
            self.closings.extend(self.monitor.begin_close(window).await);
        }
    }

    /// The oldest of these windows once it is closed, and what was seen in it, unless it was closed before; waits for ever while there
    /// is none. A caller that stops waiting may wait again.
    pub(super) async fn next(&mut self) -> (WindowIndex, Option<Closed>) {
        let Some(oldest) = self.closings.front_mut() else { return std::future::pending().await };
        let (window, mut closed) = (oldest.window(), oldest.closed().await.ok());
        self.closings.pop_front();
        let by_other_policies = self.by_other_policies > 0;
        self.by_other_policies = self.by_other_policies.saturating_sub(1);
        if let Some(Closed { unseen, .. }) = &mut closed {
            unseen.anything |= (unseen.others || unseen.unheard_others) && by_other_policies;
        }
        (window, closed)
    }

    /// What is posted and not reported.
    pub(super) fn unselected(&self) -> Arc<Vec<UnselectedSeries>> {
        self.monitor.counters().unselected()
    }

    /// Returns what has arrived under each metric name.
    pub(super) fn catalog(&self) -> Arc<Catalog> {
        self.monitor.counters().catalog()
    }

    /// What was taken of each source.
    pub(super) fn sources(&self) -> Tally {
        self.monitor.counters().sources()
    }
}
