//! Fuzzes what a monitor remembers between requests and windows: a few processes export, restart and fail, and the
//! reports pass through the fold and the detectors.
//!
//! Invariant: two monitors that receive a window's requests in opposite orders build the same summary, and the fold
//! accepts it.

mod requests;

use std::sync::{Arc, LazyLock};

use self::requests::Process;
use crate::{
    commands::{LogGenerator, generate_and_commit_blocks, new_cycle, signed_report},
    script::FuzzScript,
    seeds::{LIST_DAG, LIST_POOL, Seed, seed},
    world::{CLUSTER, REPLICA_COUNT},
};
use quorate_analyze::Analyzer;
use quorate_ingest::form::BodyFormat;
use quorate_knowledge::{
    fold::ReplicatedState,
    log::{change::FoldChange, command::SharedBody},
};
use quorate_monitor::{Batch, LossCause, Monitor, MonitorParameters};
use quorate_types::{Millis, SourceId, UnixMillis, WindowIndex};

/// The number of windows after which an input ends. It covers several lookbacks.
const MAX_WINDOWS: usize = 48;

const PROCESS_COUNT: usize = 4;

/// The state in which every run starts. Each pattern has a member, so that its template reads the senders too.
static INITIAL_STATE: LazyLock<ReplicatedState> = LazyLock::new(|| {
    let clocks: &[u8] = &[5, 1, 1, 1, 1];
    // Members change at most every 30 s.
    let script = [clocks, LIST_DAG, &[0, 30], clocks, LIST_POOL].concat();
    let mut cycle = new_cycle(0);
    drop(generate_and_commit_blocks(
        &mut LogGenerator::new(),
        &mut FuzzScript::new(&script),
        &mut cycle,
        usize::MAX,
    ));
    cycle.state().clone()
});

/// Runs a script of exports, restarts and losses.
pub fn fuzz_senders(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    let mut run = Run::new();
    while run.closed_windows < MAX_WINDOWS && !script.is_exhausted() {
        run.step(&mut script);
    }
    run.close_window();
}

struct Run {
    window: WindowIndex,
    processes: [Process; PROCESS_COUNT],
    /// The requests that arrive before the window closes.
    batches: Vec<Batch>,
    monitors: [Monitor; 2],
    state: ReplicatedState,
    analyzer: Analyzer,
    closed_windows: usize,
    /// The number of readings that had a value, which shows whether a seed reaches the policies.
    values: usize,
}

impl Run {
    fn new() -> Self {
        let state = INITIAL_STATE.clone();
        let start = state.now().expect("the replicas have sent their clocks");
        Self {
            window: WindowIndex::from_time(start, CLUSTER.genesis.parameters.window),
            processes: std::array::from_fn(|id| Process::new(id, start)),
            batches: Vec::new(),
            monitors: [start; 2].map(|start| new_monitor(&state, start)),
            analyzer: Analyzer::new(state.genesis()),
            state,
            closed_windows: 0,
            values: 0,
        }
    }

    fn step(&mut self, script: &mut FuzzScript<'_>) {
        let start = self.window.start(CLUSTER.genesis.parameters.window);
        let kind = script.pick(8);
        if kind == 0 {
            return self.close_window();
        }
        let process = &mut self.processes[script.pick(PROCESS_COUNT)];
        let time = match script.read_u8() {
            twentieths @ 0..=249 => start.plus(Millis::new(u64::from(twentieths) * 50)),
            250.. => UnixMillis::new(script.read_u64()),
        };
        let (format, body) = match kind {
            1 | 2 => process.export_otlp(script, time),
            3 | 4 => process.scrape(script, time),
            5 => return process.restart(time),
            6 => {
                let source = SourceId::new("engine").expect("a valid name");
                for monitor in &mut self.monitors {
                    monitor.record_loss(&source, LossCause::RelayUnconfirmed, start, start);
                }
                return;
            }
            _ => {
                self.monitors = [start; 2].map(|start| new_monitor(&self.state, start));
                return;
            }
        };
        let batch =
            BodyFormat::decode_for(format, self.state.genesis(), &body).expect("the request is well-formed");
        self.batches.push(batch);
    }

    fn close_window(&mut self) {
        let parameters = &CLUSTER.genesis.parameters;
        let end = self.window.end_time(parameters.window);
        let [forward, backward] = &mut self.monitors;
        for (first, last) in self.batches.iter().zip(self.batches.iter().rev()) {
            drop(forward.ingest(first, end));
            drop(backward.ingest(last, end));
        }
        self.batches.clear();
        let summary = forward.close(self.window).expect("the window is open").summary;
        let other = backward.close(self.window).expect("the window is open").summary;
        assert_eq!(summary, other, "the order of arrival does not matter");
        for replica in 0..REPLICA_COUNT {
            let signed_at = end.plus(parameters.grace).as_millis();
            let report = signed_report(replica, self.window, signed_at, false, summary.clone()).encode();
            let applied = self.state.apply(&report.head, &SharedBody::new(&report.body));
            assert_ne!(applied.changes, [FoldChange::Malformed], "the fold accepts an honest report");
            for closed in applied.closed_windows() {
                self.values += closed.readings.iter().filter(|reading| reading.value().is_some()).count();
                drop(self.analyzer.advance(closed, closed.closed_at));
            }
        }
        self.window = WindowIndex::from_time(end, parameters.window);
        self.closed_windows += 1;
    }
}

fn new_monitor(state: &ReplicatedState, start: UnixMillis) -> Monitor {
    let genesis = state.genesis();
    let parameters = MonitorParameters::from_cluster_parameters(genesis.rules, &genesis.parameters);
    let mut monitor = Monitor::new(parameters, start);
    monitor.set_named_sources(genesis.named_sources().into_iter().cloned().collect());
    monitor.set_selection(Arc::clone(state.selection()));
    monitor
}

/// Returns scripts in which two processes export every metric in each window, and one of them is replaced.
pub(crate) fn seeds() -> Vec<Seed> {
    let script = |kind: u8, form: u8| {
        let export = |process: u8| [kind, process, 20 + 40 * process, form, 0b1_1111, 0, 3];
        let window = |second: u8| [&export(0)[..], &export(second), &[0]].concat();
        [window(1).repeat(11), vec![5, 2, 0], window(2).repeat(4)].concat()
    };
    vec![
        seed("senders", "cumulative", script(1, 0)),
        seed("senders", "delta", script(1, 1)),
        seed("senders", "scraped", script(3, 0)),
    ]
}

#[cfg(test)]
mod tests {
    use super::{CLUSTER, FuzzScript, Run, seeds};

    #[test]
    fn the_seeds_give_the_policies_values() {
        for (_, name, bytes) in seeds() {
            let mut script = FuzzScript::new(&bytes);
            let mut run = Run::new();
            while !script.is_exhausted() {
                run.step(&mut script);
            }
            assert_eq!(run.state.genesis().targets.len(), CLUSTER.genesis.targets.len() + 2, "{name}");
            assert_eq!(run.closed_windows, 15, "{name}");
            assert!(run.values > 5 * run.closed_windows, "{name}: {}", run.values);
        }
    }
}
