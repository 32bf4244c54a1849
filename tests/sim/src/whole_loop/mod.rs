//! Simulates the whole control loop, from engines to agents, and checks it against the simulation's ground
//! truth.
//!
//! It runs the production monitor, control cycle, relay confirmation and agent rules. Consensus is replaced
//! by an ideal log, because the rest of this crate tests it. `tests/sim/README.md` describes the invariants.
//! Invariant: equal seeds have equal traces.

mod agent;
mod cluster;
mod contained;
mod engine;
mod explained;
mod exporter;
mod fault;
mod fault_effects;
mod honest;
mod ledger;
mod manual_changes;
mod network;
mod operator;
mod paged;
mod policy;
mod proposals;
mod relay;
mod replica;
mod responsive;
mod root;
mod scenario;
mod senders;
mod setup;
mod sound;
mod status;
mod summary;
mod target;
mod time;
mod truth;
mod worker;
mod world;

use scenario::LoopScenario;
pub use summary::{LoopOutcome, LoopSummary};

/// Runs one seed.
#[must_use]
pub fn run(seed: u64) -> LoopOutcome {
    run_scenarios(seed, None)
}

/// Runs one seed and passes each line of its trace to `trace`.
pub fn run_traced(seed: u64, trace: &mut dyn FnMut(&str)) -> LoopOutcome {
    run_scenarios(seed, Some(trace))
}

/// Runs the seed's scenario. An even seed then also runs a scenario with proposals and calendars, and an odd one may
/// run its scenario again without faults.
fn run_scenarios(seed: u64, mut trace: Option<&mut dyn FnMut(&str)>) -> LoopOutcome {
    let reborrowed = trace.as_mut().map(|trace| &mut **trace as &mut dyn FnMut(&str));
    let mut outcome = world::run(&LoopScenario::draw(seed), reborrowed);
    let second = if outcome.violation.is_some() {
        None
    } else if seed.is_multiple_of(2) {
        Some(proposals::run(seed, trace))
    } else {
        paged::without_faults(LoopScenario::draw(seed)).map(|healthy| world::run(&healthy, trace))
    };
    if let Some(second) = second {
        outcome.violation = second.violation;
        second
            .counts
            .into_iter()
            .for_each(|(event, count)| *outcome.counts.entry(event).or_default() += count);
    }
    outcome
}
