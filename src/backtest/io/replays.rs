//! The state of a backtest on recorded metrics, which both inputs feed.

use std::{collections::BTreeSet, fmt, ops::Range, time::Duration};
use tokio::time::Instant;

use crate::{charts::BacktestCharts, worker::ReplayWorker};
use quorate_backtest::{
    SettingsError,
    recorded::{Coverage, RecordedStep, Replay, ReplayOutcome, declared_name},
};
use quorate_documents::genesis::{Genesis, format_truncated_names};
use quorate_explain::text::{format_date, format_elapsed};
use quorate_plan::check_witness_independence;
use quorate_types::{Millis, UnixMillis};

/// The longest period. A year of 10 s windows takes many minutes, so a longer one is most likely a typing error.
pub const MAX_PERIOD: Millis = Millis::from_secs(366 * 86_400);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The replays of the policy file and of its baseline, which start with the first recorded data.
#[derive(Debug)]
pub struct Replays {
    /// The policies under test.
    pub file: Genesis,
    /// The policies that the file is compared with.
    pub baseline: Option<Genesis>,
    /// The series that were read so far.
    pub coverage: Coverage,
    /// The reasons why the result may differ from that of a cluster.
    pub warnings: Vec<String>,
    /// The charts of the policy file, if a report was asked for.
    pub charts: Option<BacktestCharts>,
    /// The policies of the baseline that the recorded data cannot answer.
    pub(crate) not_compared: BTreeSet<String>,
    pub(crate) requested: Range<UnixMillis>,
    pub(crate) replayed: Option<Range<UnixMillis>>,
    pub(crate) on_progress: fn(fmt::Arguments<'_>),
    running: Vec<ReplayWorker>,
    last_progress: Instant,
}

impl Replays {
    /// Prepares the replays. `on_progress` receives a line for people every few seconds, and before each retry.
    pub fn new(
        file: Genesis,
        baseline: Option<Genesis>,
        requested: Range<UnixMillis>,
        on_progress: fn(fmt::Arguments<'_>),
    ) -> Self {
        Self {
            file,
            baseline,
            coverage: Coverage::default(),
            warnings: Vec::new(),
            charts: None,
            not_compared: BTreeSet::new(),
            requested,
            replayed: None,
            on_progress,
            running: Vec::new(),
            last_progress: Instant::now(),
        }
    }

    /// Returns the period that was replayed so far, or the requested one if there was no data yet.
    pub fn period(&self) -> &Range<UnixMillis> {
        self.replayed.as_ref().unwrap_or(&self.requested)
    }

    /// Ends the replays. Returns the outcomes of the policy file and of the baseline, which is empty if there is none.
    pub fn finish(&mut self) -> [ReplayOutcome; 2] {
        self.warn_about_witnesses();
        // The first worker replays the policy file and holds the charts. A second one replays the baseline.
        let mut results = self.running.drain(..).map(ReplayWorker::finish);
        // If no data arrived, no replay was started.
        let (file, charts) = results.next().unwrap_or_else(|| (ReplayOutcome::default(), self.charts.take()));
        let (mut baseline, _no_charts) = results.next().unwrap_or_default();
        self.charts = charts;
        // Leave out the baseline's policies that the recorded data could not answer.
        baseline.totals.retain(|name, _| !self.not_compared.contains(name));
        baseline.events.retain(|event| !self.not_compared.contains(declared_name(&event.policy)));
        [file, baseline]
    }

    /// Returns warnings about series that were not recorded, or only in part.
    pub fn coverage_warnings(&self) -> Vec<String> {
        let all = self.coverage.by_selector(&self.file);
        let replayed = self.period();
        let longest_hold = self.file.parameters.longest_hold;
        // Series export at different times, so up to a tenth of the period may be missing at either end.
        let slack = Millis::new(replayed.end.since(replayed.start).as_millis() / 10).max(longest_hold);
        let mut partly_recorded = Vec::new();
        let mut with_gaps = Vec::new();
        for coverage in &all {
            let name = &coverage.text;
            if let Some(first) = coverage.first_ms
                && let Some(last) = coverage.last_ms
                && (first.since(replayed.start) > slack || replayed.end.since(last) > slack)
            {
                partly_recorded.push(format!("{name} ({} to {})", format_date(first), format_date(last)));
            }
            if coverage.longest_gap_ms > longest_hold {
                with_gaps.push(format!("{name} (up to {})", format_elapsed(coverage.longest_gap_ms)));
            }
        }

        let hold = format_elapsed(longest_hold);
        let gap_problem =
            format!("policies read no value where samples are further apart than `longest_hold` ({hold})");
        let names_by_problem = [
            ("not recorded", format_truncated_names(self.never_recorded())),
            ("recorded for only a part of the period", format_truncated_names(partly_recorded)),
            (&gap_problem, format_truncated_names(with_gaps)),
        ];
        let found = names_by_problem.iter().filter(|(_, names)| !names.is_empty());
        found.map(|(problem, names)| format!("{problem}: {names}")).collect()
    }

    /// Returns the text of each selector, of the file or of its baseline, that matched no recorded series.
    fn never_recorded(&self) -> BTreeSet<String> {
        let geneses = std::iter::once(&self.file).chain(&self.baseline);
        let selectors = geneses.flat_map(|genesis| self.coverage.by_selector(genesis));
        selectors.filter(|coverage| coverage.series == 0).map(|coverage| coverage.text).collect()
    }

    /// Warns about policies that act in the replay, but would stay in shadow mode for lack of an independent
    /// witness.
    fn warn_about_witnesses(&mut self) {
        let genesis = &self.file;
        for (declared, instances) in genesis.declarations() {
            let problem = genesis.policies[instances].iter().find_map(|policy| {
                check_witness_independence(policy, policy.action.as_ref()?, genesis).err()
            });
            let name = &declared.name;
            self.warnings.extend(
                problem.map(|why| format!("in a cluster, policy {name} would stay in shadow mode: {why}")),
            );
        }
    }

    /// Returns the policy file and the baseline.
    pub(crate) fn geneses(&self) -> Vec<&Genesis> {
        std::iter::once(&self.file).chain(&self.baseline).collect()
    }

    /// Passes `step`, whose length is `length`, to the replay of the policy file, and to that of the baseline
    /// if there is one. The first call starts them.
    pub(crate) fn feed(&mut self, step: &RecordedStep, length: Millis) -> Result<(), SettingsError> {
        let start = self.replayed.as_ref().map_or(step.end.minus(length), |replayed| replayed.start);
        // The replays start with the first step, which determines their start time.
        if self.running.is_empty() {
            let create = |genesis| Replay::new(genesis, start, step.stored.is_some());
            let replays: Vec<_> = self.geneses().into_iter().map(create).collect::<Result<_, _>>()?;
            // The first replay, that of the policy file, gets the charts.
            self.running =
                replays.into_iter().map(|replay| ReplayWorker::start(replay, self.charts.take())).collect();
        }
        for worker in &mut self.running {
            worker.feed(step);
        }
        self.replayed = Some(start..step.end);
        self.show_progress(step.end);
        Ok(())
    }

    /// Reports how far the backtest is, unless it did so recently.
    pub(crate) fn show_progress(&mut self, reached: UnixMillis) {
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            let start = self.period().start;
            let percent =
                100 * reached.since(start).as_millis() / self.requested.end.since(start).as_millis().max(1);
            (self.on_progress)(format_args!("{percent}%, at {}", format_date(reached)));
        }
    }

    /// Adds a warning from a server to the report, unless it is there already.
    pub(crate) fn warn(&mut self, warning: String) {
        // A server can put the time into each warning.
        const MAX_WARNINGS: usize = 20;
        if self.warnings.len() < MAX_WARNINGS && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}
