//! This replica's part in a drill: the fault that it injects, and the baseline that it compares with.
//!
//! The fold decides when a drill starts.

pub(crate) mod drill;
pub(crate) mod pace;
