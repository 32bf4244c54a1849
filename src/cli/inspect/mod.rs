//! Commands that show and verify what a cluster has done.

pub mod api;
pub(super) mod audit;
pub mod debug;
pub(super) mod doctor;
pub mod evidence;
pub(super) mod history;
pub mod plan;
pub mod plans;
pub(super) mod scan;
pub mod status;
pub mod verify;
pub(super) mod version;
pub(super) mod why;
