//! Watching peers: evidence of equivocation, and counts of behaviour that no signature proves.

mod attendance;
pub(super) mod misbehaviour;
pub(super) mod observer;
