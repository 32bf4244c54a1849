//! One team's deployment: a watcher, a replica, its agent and its database in one directory. Also backs up and restores replicas.
//!
//! It only arranges the parts that any cluster has, and makes no decisions. Invariant: a directory appears complete or
//! not at all.

mod archive;
mod backup;
mod compression;
mod create;
mod database;
mod directory;
mod edit;
mod engine;
mod error;
mod polling;
mod requests;
mod restore;
mod starter;
mod supervise;
mod switch;
mod unpacking;
mod watcher;

pub use backup::{Backup, back_up};
pub use create::{EngineAccess, TeamSettings, create};
pub use directory::{DIRECTORY_VARIABLE, TeamDirectory};
pub use engine::{check_permissions, list_members, list_objects};
pub use error::TeamError;
pub use polling::{needs_polling, poll_metrics};
pub use restore::{RestoreOutcome, RestoreSettings, remember_root, restore};
pub use starter::{Starter, prometheus_names};
pub use supervise::Supervisor;
pub use switch::switch_to_remedies;
pub use watcher::{WatcherSetup, add_watcher, has_watcher_state};
