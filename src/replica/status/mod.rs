//! The replica's status: the measurements that it is built from, and the routes that serve it.
//!
//! Invariant: no decision of the control loop depends on the status.

pub(crate) mod builder;
pub(crate) mod endpoint;
pub(crate) mod external;
pub mod health;
pub(crate) mod problems;
pub(crate) mod trend;
pub(crate) mod vitals;

pub use endpoint::router;
