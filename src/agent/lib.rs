//! The running agent: it pulls from the replicas, lets the pure rules of [`quorate_execute::agent`] decide,
//! keeps its state on disk, acts through an actuator and sends receipts.
//!
//! One follower asks for heads, one task fetches rosters, one sends state reports, and each target has a worker of its own.
//! [`Agent`] and [`FleetAgent`] differ only in how they
//! come by their workers and where marks are kept.
//!
//! It has no opinion of its own: nothing here looks into a plan to decide anything. Invariant: what the
//! agent is about to do is on disk before it does it, and a receipt before it is sent.

pub mod actuator;
mod common;
pub mod config;
mod engine;
mod error;
mod event;
mod fault;
mod fleet;
mod follow;
pub mod insight;
mod listener;
mod pull;
mod reporter;
mod roster;
mod run;
mod state_file;
mod supervise;
mod trace;
mod worker;

pub use engine::Engine;
pub use error::AgentError;
pub use event::{Event, TargetEvent};
pub use fault::FaultKind;
pub use fleet::{FleetAgent, FleetSettings, Targets};
pub use insight::{AgentStatus, Insight, TargetStatus};
pub use pull::{Replicas, ReplicasError};
pub use run::{Agent, AgentSettings};
pub use state_file::{StateFile, StateFileError, StateFolder};
pub use trace::AgentTrace;
