//! Simulates the whole control loop, from engines to agents, and checks it against the simulation's ground
//! truth.
//!
//! It runs the production monitor, control cycle, relay confirmation and agent rules. Consensus is replaced
//! by an ideal log, because the rest of this crate tests it. `docs/simulator.md` describes the invariants.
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
mod policy;
mod relay;
mod replica;
mod responsive;
mod root;
mod scenario;
mod setup;
mod sound;
mod status;
mod summary;
mod target;
mod time;
mod worker;
mod world;

pub use summary::{LoopOutcome, LoopSummary};

/// Runs one seed.
#[must_use]
pub fn run(seed: u64) -> LoopOutcome {
    world::run(&scenario::LoopScenario::draw(seed), None)
}

/// Runs one seed and passes each line of its trace to `trace`.
pub fn run_traced(seed: u64, trace: &mut dyn FnMut(&str)) -> LoopOutcome {
    world::run(&scenario::LoopScenario::draw(seed), Some(trace))
}
