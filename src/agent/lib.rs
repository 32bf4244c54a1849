//! The agent runtime. It pulls heads and plans from the replicas, calls the pure decision logic in
//! [`quorate_execute::agent`], persists its state, applies plans through an actuator and sends receipts.
//!
//! One task (the follower) polls for heads, one fetches rosters (each shard's targets with their owners and
//! agent keys), one sends state reports, and each target has a worker task. [`Agent`] and [`FleetAgent`]
//! differ only in how they create workers and where they store high-water marks.
//!
//! This crate never inspects a plan to make a decision. Invariant: every action is written to disk before it
//! is performed, and every receipt before it is sent.

pub mod actuator;
mod aliases;
pub mod check;
pub mod config;
mod context;
mod engine;
mod engine_login;
mod error;
mod event;
mod event_sink;
mod fault;
mod fleet;
mod follow;
pub mod insight;
mod lister;
mod listing;
mod observations;
mod own_lists;
mod pull;
mod reporter;
mod roster;
mod run;
mod state_file;
mod supervise;
mod trace;
mod view;
mod worker;

pub use engine::EngineLimiter;
pub use error::AgentError;
pub use event::{AgentEvent, TargetEvent};
pub use fault::ResponseFaultKind;
pub use fleet::{FleetAgent, FleetSettings, TargetProvider};
pub use insight::{AgentStatus, AgentStatusHandle, AgentTargetStatus};
pub use lister::{EngineLister, ListingError};
pub use pull::{AgentReplicaClient, ReplicasError};
pub use run::{Agent, AgentSettings};
pub use state_file::{AgentStateDir, StateFile, StateFileError};
pub use trace::AgentTrace;
