//! Backtest: runs the production control loop on virtual time against a plant (a simulation of the controlled
//! system), to measure what a policy does before it is trusted.
//!
//! The monitors, the control cycles and the agent logic are the production code. The clock is virtual, and
//! the log, the network links and the disks are modelled as delays. The backtest adds no decision logic to
//! the loop. Results do not depend on the machine: the same policies, plant and settings produce the same
//! bytes, which a digest summarises.
//!
//! [`recorded`] runs the same loop on recorded metrics instead of a plant.
//!
//! # The loop
//!
//! - **BACKTEST-L1** Time advances in steps. At the end of each step, the plant receives an
//!   [order](protocol::PlantOrder) with the current time and the states that the agents have set so far. It
//!   answers with the samples of the step, which all replicas ingest at that time. An order takes effect at
//!   its timestamp; everything earlier ran under the previous orders.
//! - **BACKTEST-L2** Each replica checks its clock twenty times per window. A window is reported once its
//!   grace period is over. The control cycle generates its own timer events and submissions.
//! - **BACKTEST-L3** A submitted command is committed 100 ms later, together with all commands submitted in
//!   the meantime, in submission order. No consensus protocol runs: with honest replicas it would produce the
//!   same log, only with different timing.
//! - **BACKTEST-L4** An endorsement reaches the other replicas after 20 ms. Certificates, logged plans and
//!   heads follow as in production. Planning, signing and logging are unchanged.
//! - **BACKTEST-L5** Once a new head is certified at enough replicas to include an honest one, the agents of
//!   its shard poll 500 ms later, which is the longest interval between two polls. They verify everything
//!   against the root and apply the plan to the target.
//! - **BACKTEST-L6** Receipts are ordered like any other command.
//! - **BACKTEST-L7** The backtest ends when the plant reports that it is done, when the time limit is
//!   reached, or when the plant fails. The result then contains the plant's last answer.

mod agent;
mod aliases;
mod committee;
mod counter_starts;
mod keys;
mod run;

pub mod arrivals;
pub mod baseline;
pub mod protocol;
pub mod queue;
pub mod recorded;

pub use keys::{OWNER_NAME, agent_key};
pub use quorate_cycle::VetoedChange;
pub use run::{
    BacktestDetail, BacktestEndReason, BacktestEvent, BacktestPlant, BacktestResult, BacktestSettings,
    DEFAULT_START, PlantFailure, SettingsError, run, run_from,
};

#[cfg(test)]
mod tests;
