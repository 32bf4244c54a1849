//! The state of a backtest on recorded metrics, which both inputs feed.

use std::{collections::BTreeSet, ops::Range, time::Duration};
use tokio::time::Instant;

use crate::{Failure, output::print_error};
use quorate_backtest::recorded::{Coverage, RecordedStep, Replay, ReplayOutcome};
use quorate_documents::genesis::Genesis;
use quorate_explain::text::format_date;
use quorate_types::{Millis, UnixMillis};

/// The longest period. A year of 10 s windows takes many minutes, so a longer one is most likely a typing error.
pub(super) const MAX_PERIOD: Millis = Millis::from_secs(366 * 86_400);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The replays of the policy file and of its baseline, which start with the first recorded data.
pub(super) struct Replays {
    pub(super) file: Genesis,
    /// The policies that the file is compared with.
    pub(super) baseline: Option<Genesis>,
    /// The policies of the baseline that the recorded data cannot answer.
    pub(super) not_compared: BTreeSet<String>,
    pub(super) coverage: Coverage,
    pub(super) requested: Range<UnixMillis>,
    /// The period that was replayed so far.
    pub(super) replayed: Option<Range<UnixMillis>>,
    pub(super) warnings: Vec<String>,
    /// The charts of the policy file, if a report was asked for.
    pub(super) charts: Option<super::charts::BacktestCharts>,
    running: Vec<Replay>,
    last_progress: Instant,
}

impl Replays {
    pub(super) fn new(file: Genesis, baseline: Option<Genesis>, requested: Range<UnixMillis>) -> Self {
        Self {
            file,
            baseline,
            not_compared: BTreeSet::new(),
            coverage: Coverage::default(),
            requested,
            replayed: None,
            warnings: Vec::new(),
            charts: None,
            running: Vec::new(),
            last_progress: Instant::now(),
        }
    }

    /// Ends the replays. Returns the outcome of the policy file, and then that of the baseline, if any.
    pub(super) fn finish(&mut self) -> Vec<ReplayOutcome> {
        let mut charts = self.charts.as_mut();
        let finish = |replay: Replay| {
            let mut charts = charts.take();
            replay.finish_with_changes(&mut |change| charts.iter_mut().for_each(|it| it.record(change)))
        };
        self.running.drain(..).map(finish).collect()
    }

    /// Returns the policy file and the baseline.
    pub(super) fn geneses(&self) -> Vec<&Genesis> {
        std::iter::once(&self.file).chain(&self.baseline).collect()
    }

    /// Runs both replays to the end of `step`, whose length is `length`.
    pub(super) fn feed(&mut self, step: &RecordedStep, length: Millis) -> Result<(), Failure> {
        let start = self.replayed.as_ref().map_or(step.end.minus(length), |replayed| replayed.start);
        if self.running.is_empty() {
            let create = |genesis| Replay::new(genesis, start, step.stored.is_some());
            let running: Result<_, _> = self.geneses().into_iter().map(create).collect();
            self.running = running.map_err(Failure::config_error)?;
        }
        // The first replay is that of the policy file.
        let mut charts = self.charts.as_mut();
        for replay in &mut self.running {
            let mut charts = charts.take();
            replay.feed_with_changes(step, &mut |change| charts.iter_mut().for_each(|it| it.record(change)));
        }
        self.replayed = Some(start..step.end);
        self.show_progress(step.end);
        Ok(())
    }

    /// Prints how far the backtest is, unless it did so recently.
    pub(super) fn show_progress(&mut self, reached: UnixMillis) {
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            let start = self.replayed.as_ref().unwrap_or(&self.requested).start;
            let percent =
                100 * reached.since(start).as_millis() / self.requested.end.since(start).as_millis().max(1);
            print_error(format_args!("... {percent}%, at {}", format_date(reached)));
        }
    }

    /// Adds a warning from a server to the report, unless it is there already.
    pub(super) fn warn(&mut self, warning: String) {
        // A server can put the time into each warning.
        const MAX_WARNINGS: usize = 20;
        if self.warnings.len() < MAX_WARNINGS && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}
