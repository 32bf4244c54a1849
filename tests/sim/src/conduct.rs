//! Generates the table in `src/consensus/conduct/results.md`, which shows how the committee responds to each
//! adversary and to honest replicas with faults.
//!
//! Each row is one run of four replicas with no other faults, 10 s windows and conduct responses (penalties
//! for misbehaviour) enabled. Invariant: the faulty or Byzantine replica is r1.

use clap::ValueEnum as _;
use std::{collections::BTreeSet, fmt, sync::Arc};

use crate::{
    Scenario, SeedOutcome, adversary::AdversaryKind, disk::Crash, liveness::baseline_scenario,
    requests::enable_conduct_penalties, run, scenario::ScenarioFault, telemetry::SimulatedTelemetry,
};
use quorate_knowledge::conduct::{ConductFact, ConductResponse, ThreatLevel, comma_separated};
use quorate_types::{Protocol, ReplicaIndex};

/// How long the fault or attack lasts. The run then continues for ten more windows.
pub const FAULT_DURATION_MS: u64 = 300_000;

/// The replica that is faulty or Byzantine.
pub const FAULTY_REPLICA: ReplicaIndex = ReplicaIndex::new(1);

/// The header rows of the Markdown table.
pub const TABLE_HEADER: &str = "| r1 | detected (seconds) | responses | highest threat level | final state | honest replicas flagged \
     |\n|---|---|---|---|---|---|";

/// Returns a scenario with only honest replicas and no faults.
#[must_use]
pub fn fault_free_scenario(replicas: usize, protocol: Protocol) -> Scenario {
    let everybody: Vec<_> = (0..).map(ReplicaIndex::new).take(replicas).collect();
    Scenario {
        protocol,
        adversaries_report: true,
        errands: enable_conduct_penalties(&everybody).into(),
        telemetry: Some(Arc::new(SimulatedTelemetry::from_seed(1, FAULT_DURATION_MS, true))),
        ..baseline_scenario(replicas, FAULT_DURATION_MS)
    }
}

/// The result of one simulation run with a faulty or Byzantine replica. It becomes one row of the table in
/// `src/consensus/conduct/results.md`.
#[derive(Debug)]
pub struct ConductRow {
    /// The fault that replica r1 has in this run, or the kind of adversary that it is.
    pub name: String,
    /// The outcome of the run.
    pub outcome: SeedOutcome,
    is_honest: bool,
}

/// Runs one simulation for each row of the table in `src/consensus/conduct/results.md`, with the given
/// protocol.
pub fn run_all_rows(protocol: Protocol) -> impl Iterator<Item = ConductRow> {
    let (other, for_ms) = (ReplicaIndex::new(2), FAULT_DURATION_MS);
    let crash = |away_ms| {
        (
            60_000,
            ScenarioFault::Crash { replica: FAULTY_REPLICA, after_outputs: 0, crash: Crash::Power, away_ms },
        )
    };
    let cut = |from, to| (0, ScenarioFault::Cut { from, to, for_ms });
    let failures = [
        ("honest", vec![]),
        ("honest, down for 15 s", vec![crash(15_000)]),
        ("honest, down for 2 min", vec![crash(120_000)]),
        (
            "honest, 600 ms slower",
            vec![(0, ScenarioFault::Slow { replica: FAULTY_REPLICA, by_ms: 600, for_ms })],
        ),
        ("honest, no link to r2", vec![cut(FAULTY_REPLICA, other), cut(other, FAULTY_REPLICA)]),
    ];
    let honest = failures.into_iter().map(move |(name, faults)| {
        (name.to_owned(), Scenario { faults, ..fault_free_scenario(4, protocol) })
    });
    let adversaries = AdversaryKind::ALL.into_iter().map(move |kind| {
        let name = kind.to_possible_value().map_or_default(|value| format!("`{}`", value.get_name()));
        let adversaries_report = kind != AdversaryKind::LyingReporter;
        (
            name,
            Scenario {
                adversaries: vec![(FAULTY_REPLICA, kind)],
                adversaries_report,
                ..fault_free_scenario(4, protocol)
            },
        )
    });
    honest.chain(adversaries).map(|(name, scenario)| ConductRow {
        name,
        is_honest: scenario.adversaries.is_empty(),
        outcome: run(scenario),
    })
}

impl ConductRow {
    /// Returns the misbehaviour patterns, evidence and failed links recorded for replica r1, each with the
    /// time by which all replicas had applied that record.
    #[must_use]
    pub fn detections(&self) -> Vec<(String, u64)> {
        let mut seen: Vec<(String, u64)> = Vec::new();
        for entry in self.outcome.chronicle.entries.values() {
            let proofs = entry.proven.iter().map(|(_, kind)| format!("**{}**", kind.as_str()));
            let observed = entry.facts.iter().filter_map(|fact| {
                if let ConductFact::PatternBegan { replica: FAULTY_REPLICA, noted } = fact {
                    return Some(noted.pattern.to_string());
                }
                matches!(fact, ConductFact::Link { peer: FAULTY_REPLICA, heard: false, .. })
                    .then(|| "unheard".to_owned())
            });
            for what in proofs.chain(observed) {
                if seen.iter().all(|(known, _)| *known != what) {
                    seen.push((what, entry.known_ms));
                }
            }
        }
        seen
    }

    /// Returns the honest replicas for which the cluster recorded a misbehaviour pattern.
    #[must_use]
    pub fn flagged_honest_replicas(&self) -> BTreeSet<ReplicaIndex> {
        let noted = self
            .outcome
            .chronicle
            .facts()
            .filter(|(_, fact)| matches!(fact, ConductFact::PatternBegan { .. }));
        noted
            .filter_map(|(_, fact)| fact.replica())
            .filter(|it| self.is_honest || *it != FAULTY_REPLICA)
            .collect()
    }

    /// Returns the milliseconds from the first detection of evidence until all replicas had logged it.
    #[must_use]
    pub fn evidence_latency_ms(&self) -> Option<u64> {
        let logged = self.outcome.chronicle.entries.values().find(|entry| !entry.proven.is_empty())?;
        logged.known_ms.checked_sub(self.outcome.chronicle.witnessed_ms?)
    }

    /// Returns the longest delay, in milliseconds, from the end of a window until all replicas had recorded a
    /// misbehaviour pattern that an adversary showed in that window.
    #[must_use]
    pub fn pattern_latency_ms(&self) -> Option<u64> {
        let began = self
            .outcome
            .chronicle
            .facts()
            .filter(|(_, fact)| !self.is_honest && matches!(fact, ConductFact::PatternBegan { .. }));
        began.filter_map(|(entry, _)| entry.known_ms.checked_sub(entry.window_end_ms?)).max()
    }
}

impl fmt::Display for ConductRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut followed, mut lasting) = (BTreeSet::<ConductResponse>::new(), BTreeSet::new());
        let (mut last, mut threat) = (100, ThreatLevel::Low);
        for (_, fact) in self.outcome.chronicle.facts() {
            if let ConductFact::ResponseBegan { replica: FAULTY_REPLICA, response, .. } = fact {
                followed.insert(*response);
                lasting.insert(*response);
            } else if let ConductFact::ResponseEnded { replica: FAULTY_REPLICA, response } = fact {
                lasting.remove(response);
            } else if let ConductFact::Standing { replica: FAULTY_REPLICA, standing } = fact {
                last = *standing;
            } else if let ConductFact::Threat { change } = fact {
                threat = threat.max(change.level);
            }
        }
        let seen = comma_separated(
            self.detections().iter().map(|(what, at_ms)| format!("{what} {}", at_ms.div_ceil(1_000))),
        );
        let end = comma_separated(
            [format!("standing {last}")].into_iter().chain(lasting.iter().map(ToString::to_string)),
        );
        let [seen, followed, noted] =
            [seen, comma_separated(followed), comma_separated(self.flagged_honest_replicas())]
                .map(|cell| if cell.is_empty() { "-".to_owned() } else { cell });
        write!(f, "| {} | {seen} | {followed} | {threat} | {end} | {noted} |", self.name)
    }
}

/// Renders the table for `src/consensus/conduct/results.md`, which shows the response to each fault and
/// adversary, followed by a summary of detection latencies.
#[must_use]
pub fn render_table(rows: &[ConductRow]) -> String {
    let lines: Vec<String> = rows.iter().map(ConductRow::to_string).collect();
    let [evidence, patterns] =
        [ConductRow::evidence_latency_ms, ConductRow::pattern_latency_ms].map(|took| {
            let times = || rows.iter().filter_map(took);
            format!("{} to {} ms", times().min().unwrap_or(0), times().max().unwrap_or(0))
        });
    format!(
        "{TABLE_HEADER}\n{}\n\nAll replicas had logged the first evidence {evidence} after one detected it, \
         and had recorded an adversary's patterns {patterns} after the end of their window.\n",
        lines.join("\n")
    )
}
