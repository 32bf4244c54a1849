//! The client of the replicas' API, for the command line, the console, agents and relays.
//!
//! | to | use |
//! |---|---|
//! | ask all replicas, and compare their answers | [`Round`], with an [`Agreement`] |
//! | follow the chain of roots | [`roots`] |
//! | read from one replica | [`ReplicaClient`] |
//! | connect as the user's flags or [`profile`] say | [`ClusterAccess`] |
//! | read what f + 1 replicas confirm | [`ClusterConnection`] |
//! | read what each replica claims, even without a quorum | [`answers`], [`status`], [`why`], [`history`] |
//! | sign a request | [`OperatorSession`] |
//!
//! This crate prints nothing and parses no flags. Invariant: no single replica is trusted.

pub mod access;
mod aliases;
pub mod answers;
pub mod audit;
mod connection;
mod error;
pub mod files;
pub mod health;
pub mod history;
pub mod operator;
mod operator_client;
pub mod paging;
pub mod pending_plan;
pub mod policy_change;
pub mod profile;
mod progress;
mod replica_client;
pub mod roots;
mod round;
mod session;
pub mod status;
pub mod text;
pub mod why;

pub use access::ClusterAccess;
pub use connection::{ClusterConnection, served_genesis};
pub use error::{
    ClientError, Diagnosis, ErrorKind, NoAnswer, STOP_THE_AGENTS, describe_error, describe_targets,
};
pub use operator::OperatorSession;
pub use operator_client::{
    ActiveStops, AwaitingPlan, ClusterTopology, CommittedRequest, OperatorClient, OperatorClientError,
    ServedRoot, SubmitResponse,
};
pub use progress::{Progress, ProgressLevel};
pub use replica_client::{PlanHistory, ReplicaClient, ReplicaClientError, RootChainError};
pub use round::{Agreement, Round, most_frequent};
pub use session::user_directory;
