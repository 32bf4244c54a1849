//! Runs a replay's control loop on a thread of its own, while the caller reads the next samples and closes their windows.
//!
//! Invariant: the loop gets its inputs in the order in which the monitor passed them.

use std::{
    panic::resume_unwind,
    sync::mpsc::{SyncSender, sync_channel},
    thread::{self, JoinHandle},
};

use crate::charts::BacktestCharts;
use quorate_backtest::recorded::{RecordedStep, Replay, ReplayInput, ReplayMonitor, ReplayOutcome};

/// The inputs of 32 windows, which keep the thread busy while the next page of a large fleet is read.
const MAX_QUEUED_INPUTS: usize = 128;

#[derive(Debug)]
pub(crate) struct ReplayWorker {
    monitor: ReplayMonitor,
    inputs: SyncSender<ReplayInput>,
    thread: JoinHandle<(ReplayOutcome, Option<BacktestCharts>)>,
}

impl ReplayWorker {
    /// Moves the replay's control loop to a new thread, which also fills `charts` if they are given.
    pub(crate) fn start(replay: Replay, mut charts: Option<BacktestCharts>) -> Self {
        let Replay { monitor, mut control } = replay;
        let (inputs, received) = sync_channel(MAX_QUEUED_INPUTS);
        let thread = thread::spawn(move || {
            for input in received {
                control.handle(input, &mut |change| {
                    if let Some(charts) = &mut charts {
                        charts.record(change);
                    }
                });
            }
            (control.into_outcome(), charts)
        });
        Self { monitor, inputs, thread }
    }

    /// Blocks while the thread is too far behind.
    pub(crate) fn feed(&mut self, step: &RecordedStep) {
        self.monitor.feed(step, &mut |input| send(&self.inputs, input));
    }

    pub(crate) fn finish(self) -> (ReplayOutcome, Option<BacktestCharts>) {
        self.monitor.finish(&mut |input| send(&self.inputs, input));
        drop(self.inputs);
        self.thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

fn send(inputs: &SyncSender<ReplayInput>, input: ReplayInput) {
    inputs.send(input).expect("the thread runs until the last input");
}
