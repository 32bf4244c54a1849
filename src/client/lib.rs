//! Clients for the replicas' API.

mod aliases;
mod operator_client;
mod replica_client;
pub mod roots;
mod round;

pub use operator_client::{
    ActiveStops, AwaitingPlan, ClusterTopology, CommittedRequest, OperatorClient, OperatorClientError,
    ServedRoot, SubmitResponse,
};
pub use replica_client::{PlanHistory, ReplicaClient, ReplicaClientError, RootChainError};
pub use round::{Agreement, Round, most_frequent};
