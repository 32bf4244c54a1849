//! Watching peers: evidence of equivocation, and counts of behaviour that no signature proves.

pub(super) mod misbehaviour;
pub(super) mod observer;
