//! Monitors peers: collects evidence of equivocation, and counts behaviour that signatures cannot prove.

mod attendance;
pub(super) mod misbehaviour;
pub(super) mod observer;
