//! A development cluster on one machine. It runs replicas as child processes, the relay and agents, all on
//! loopback. It uses either a private Postgres server or existing databases.
//!
//! All state is stored in one directory, so a second start resumes the cluster, no matter how or when the
//! first run stopped. The cluster is only for evaluation and testing, because one party holds all keys.
//! Invariant: no child process outlives the cluster, even after a crash.

mod agents;
mod aliases;
mod child;
mod cluster;
mod database;
mod directory;
mod error;
mod leftovers;
pub mod plant;
mod ports;
pub mod postgres;
mod settings;

pub use child::SpawnError;
pub use cluster::{DevCluster, DevClusterUpdate, DevConfig, ReadyInfo};
pub use database::{DatabaseTemplate, DatabaseTemplateError, DevDatabaseError};
pub use directory::{DevDirectory, DevDirectoryError};
pub use error::DevError;
pub use ports::{PortsInUseError, UnavailablePort};
pub use settings::{DevOptions, DevSettings, DevSettingsError};
