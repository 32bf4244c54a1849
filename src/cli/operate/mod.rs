//! Commands with which operators change a running cluster.

pub(super) mod console;
pub(super) mod drill;
pub(super) mod operator;
pub(super) mod paging;
pub mod policy;
pub(super) mod proposal;
pub(crate) mod propose;
pub mod relearn;
pub(crate) mod replica;
pub mod resume;
pub(super) mod review;
pub mod stop;
pub mod targets;
