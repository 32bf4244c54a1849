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
mod exporter;
mod fault;
mod honest;
mod ledger;
mod network;
mod obstruction;
mod operator;
mod people;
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

pub use summary::{Outcome, Summary};

/// Runs one seed.
#[must_use]
pub fn run(seed: u64) -> Outcome {
    world::run(&scenario::Scenario::draw(seed), None)
}

/// Runs one seed and passes each line of its trace to `trace`.
pub fn run_traced(seed: u64, trace: &mut dyn FnMut(&str)) -> Outcome {
    world::run(&scenario::Scenario::draw(seed), Some(trace))
}
