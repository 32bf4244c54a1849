//! The execute stage: the documents that replicas serve to agents, and the logic by which an agent decides
//! what to do with them.
//!
//! This crate performs no I/O. The HTTP interface and the agent's files, network access and actuators are in
//! the service crates. Invariant: only a [`Certified`](quorate_documents::certified::Certified) plan is
//! served or applied.

pub mod agent;
mod aliases;
pub mod dropped_plan;
pub mod feed;
pub mod offline;
