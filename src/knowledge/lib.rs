//! The knowledge base: the model that the stages of the control loop share, the fold that builds the
//! replicated state from committed commands, and the Postgres store behind it.
//!
//! The model and the fold are pure: equal logs give equal state. Only `store` touches the world, and the
//! fold never reads it.

pub mod conduct;
pub mod evidence;
pub mod fold;
pub mod log;
pub mod operator_request;
mod store_trouble;
pub mod windows;

pub use store_trouble::StoreTrouble;
