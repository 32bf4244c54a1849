//! Flags, formatting and helpers that several commands share.

pub(super) mod client_flags;
pub(super) mod cluster;
pub(super) mod connection;
pub(crate) mod engine;
pub(crate) mod files;
pub(super) mod motion;
pub(super) mod operator;
mod pending_plan;
pub(super) mod profile;
pub(super) mod proposals;
pub(super) mod protocol;
pub(crate) mod report;
pub(super) mod roots;
pub(super) mod runtime;
pub(crate) mod signing;
pub(super) mod text;
pub(super) mod time;
pub(crate) mod unmatched;
pub(crate) mod watcher;
