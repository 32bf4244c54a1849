//! The records of what a replica did: events, metrics, traces, recent history and chat messages.
//!
//! Invariant: no decision of the control loop depends on them.

pub(crate) mod chat_events;
pub(crate) mod event;
pub mod metrics;
pub(crate) mod recent_history;
pub(crate) mod tracing_cycle;
