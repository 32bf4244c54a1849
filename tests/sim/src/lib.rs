//! A deterministic simulator. It runs the production consensus core, journal and control cycle on virtual
//! time, with seeded network faults, disk faults, crashes and adversaries. Invariants are implemented
//! independently and checked after every event.
//!
//! It uses no real clock and no entropy, so the seed determines the run. Invariant: equal seeds produce equal
//! traces.

pub mod adversary;
pub mod application;
pub mod authority;
mod ballots;
pub mod conduct;
pub mod conduct_history;
mod control;
pub mod control_model;
pub mod disk;
pub mod epochs;
pub mod invariants;
pub mod liveness;
pub mod models;
pub mod net;
pub mod node;
pub mod report;
pub mod requests;
pub mod rng;
pub mod scenario;
pub mod statements;
pub mod stress;
pub mod telemetry;
pub mod trace;
pub mod whole_loop;
pub mod wire;
pub mod world;

pub use report::{SeedOutcome, SimulationReport};
pub use scenario::Scenario;
pub use world::{run, run_traced};
