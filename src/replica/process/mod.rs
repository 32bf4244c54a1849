//! The tasks and HTTP servers of a replica's process, and the state that outlasts an epoch.
//!
//! These modules start, connect and stop tasks, and decide nothing for the control loop.

pub(crate) mod exit;
pub(crate) mod keyed_api;
pub(crate) mod lineage_file;
pub(crate) mod running;
pub(crate) mod servers;
