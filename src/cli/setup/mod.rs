//! Commands that create and check keys, roots, tokens and configuration.

pub mod config;
pub mod init;
pub mod join;
pub mod key;
pub(super) mod profile;
pub mod root;
pub mod token;
