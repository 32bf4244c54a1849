//! The knowledge base: the model that the stages of the control loop share, the fold that builds the
//! replicated state from committed commands, and the Postgres store behind it.
//!
//! The model and the fold are pure: equal logs give equal state. Only `store` touches the world, and the
//! fold never reads it.

pub mod advice;
pub mod buckets;
pub mod certified;
pub mod change;
pub mod command;
pub mod conduct;
pub mod evidence;
pub mod expression;
pub mod finding;
#[cfg(test)]
pub(crate) mod fixtures;
pub mod fold;
pub mod genesis;
pub mod head;
pub mod merge;
pub mod observation;
pub mod operator_request;
pub mod plan;
pub mod policy;
pub mod policy_list;
pub mod receipt;
pub mod refusal;
pub mod root;
pub mod rules;
pub mod selection;
pub mod snapshot;
pub mod source_owners;
#[cfg(feature = "service")]
pub mod store;
mod store_trouble;
pub mod target_list;
pub mod times_change;

pub use store_trouble::StoreTrouble;
