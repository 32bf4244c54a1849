//! The knowledge base: the [`fold`], which builds the replicated state from committed commands, and the types
//! that it reads and writes.
//!
//! The same log always produces the same state. `quorate-store` copies that state to Postgres, and the fold
//! never reads it back.

mod aliases;
pub mod conduct;
pub mod evidence;
pub mod fold;
pub mod log;
pub mod operator_request;
pub mod proposal;
mod store_failure;
pub mod windows;

pub use store_failure::StoreFailureKind;
