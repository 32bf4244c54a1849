//! The half of a replay that turns recorded samples into closed windows. No decision affects it, so it can run ahead of
//! the other half on another thread.
//!
//! Invariant: it closes each window at the tick at which the committee asks for it (BACKTEST-L2).

use std::{collections::BTreeMap, sync::Arc};

use super::{RecordedStep, stored::StoredSummary};
use crate::committee::new_monitor;
use quorate_cycle::ReportSchedule;
use quorate_documents::genesis::{Genesis, Parameters};
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_monitor::{Monitor, WindowResult};
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// What a [`ReplayMonitor`] passes to its [`ReplayLoop`](super::ReplayLoop), in order.
#[derive(Debug)]
pub enum ReplayInput {
    /// The recording has a step that ends at this time.
    Step(UnixMillis),
    /// A window that the committee will ask for.
    Window(Box<WindowResult>),
    /// All windows that are due by this time have been passed.
    RunUntil(UnixMillis),
    /// The description of samples that the monitor refused.
    Refused(String),
}

#[derive(Debug)]
pub struct ReplayMonitor {
    monitor: Monitor,
    parameters: Parameters,
    schedule: ReportSchedule,
    next_tick: UnixMillis,
    /// The end of the newest step.
    end: UnixMillis,
    /// The stored statistics of the open windows, if a cluster's history is replayed.
    stored: Option<BTreeMap<WindowIndex, StoredSummary>>,
}

impl ReplayMonitor {
    pub(crate) fn new(genesis: &Genesis, start: UnixMillis, is_stored: bool) -> Self {
        Self {
            monitor: new_monitor(genesis, Arc::new(SeriesSelection::from_genesis(genesis)), start),
            parameters: genesis.parameters,
            schedule: ReportSchedule::resume_after(None, genesis.parameters, start),
            next_tick: start,
            end: start,
            stored: is_stored.then(BTreeMap::new),
        }
    }

    /// Ingests the samples of `step`, and calls `pass` with each resulting input for the control loop. Steps
    /// must be fed in time order.
    pub fn feed(&mut self, step: &RecordedStep, pass: &mut dyn FnMut(ReplayInput)) {
        self.end = step.end;
        pass(ReplayInput::Step(step.end));
        // The samples arrive in the last millisecond of their step, so their window is still open.
        let now = step.end.minus(Millis::new(1));
        self.run_until(now, pass);
        if let Some(refused) = self.monitor.ingest(&step.batch, now).describe_refused_points() {
            pass(ReplayInput::Refused(refused));
        }
        if let (Some(windows), Some(stored)) = (&mut self.stored, &step.stored) {
            windows.insert(stored.window, stored.clone());
        }
    }

    /// Closes the last windows.
    pub fn finish(mut self, pass: &mut dyn FnMut(ReplayInput)) {
        self.run_until(self.end.plus(self.parameters.deadline), pass);
    }

    /// Closes and passes on each window that is due by `until`, and then lets the loop run to that time.
    fn run_until(&mut self, until: UnixMillis, pass: &mut dyn FnMut(ReplayInput)) {
        while self.next_tick <= until {
            while let Some(window) = self.schedule.take_due_window(self.next_tick) {
                // The loop catches up first. Otherwise all windows of a long gap would be in memory at once.
                pass(ReplayInput::RunUntil(self.next_tick.minus(Millis::new(1))));
                pass(ReplayInput::Window(Box::new(self.close(window))));
            }
            self.next_tick = self.next_tick.plus(ReportSchedule::check_interval(&self.parameters));
        }
        pass(ReplayInput::RunUntil(until));
    }

    /// Closes a window. If a cluster's history is replayed, the stored statistics replace the monitor's.
    fn close(&mut self, window: WindowIndex) -> WindowResult {
        let mut closed = self.monitor.close(window).expect("windows are closed once, in order");
        let Some(history) = &mut self.stored else { return closed };
        match history.remove(&window) {
            Some(stored) => stored.apply(self.monitor.rules(), &mut closed.summary, &mut closed.unseen),
            // BACKTEST-R3: a window that the history lacks is unknown, and is never read as silence.
            None => closed.unseen.anything = true,
        }
        closed
    }
}
