//! The signed documents (root, plan, head, receipt, shadow-mode plan) and the certificates that authorize
//! them.
//!
//! A root commits to a genesis, so this crate also defines the genesis and the policies, findings and
//! observations that it refers to. This crate and `quorate-execute` are enough to verify a plan. Neither
//! performs I/O.

pub mod advice;
mod aliases;
pub mod certified;
pub mod engine_errors;
pub mod finding;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod fixtures;
pub mod genesis;
pub mod governance;
pub mod head;
pub mod object_list;
pub mod observation;
pub mod pattern;
pub mod plan;
pub mod policy;
pub mod reading;
pub mod receipt;
pub mod root;
pub mod roster;
pub mod rules;
pub mod state_report;
