//! [`OperatorClient`] reads the current state from all replicas, submits a signed request to them, and waits
//! for its outcome and for the certified heads that reflect it.
//!
//! It does not trust any single replica:
//!
//! - It accepts the current state or an outcome once f+1 replicas return the same value (or all given
//!   replicas, if there are fewer).
//! - It accepts a head only if the head verifies against the root.
//! - It accepts a first root that was not pinned once more than half of the given replicas serve it.
//!
//! Each replica is polled independently, so an unresponsive, slow or malicious replica cannot delay a result
//! that the others agree on. The responses needed for a signed request do not grow with the fleet, unless the
//! replica runs an earlier release. Invariant: every wait ends at the deadline.

mod client;
mod conduct;
mod delivery;
pub(crate) mod endpoint;
mod epochs;
mod pagination;
mod poll;
mod queries;
mod response;
mod suspension;
#[cfg(test)]
mod tests;

pub use client::OperatorClient;
pub use delivery::CommittedRequest;
pub use epochs::ClusterTopology;
pub use queries::{ActiveStops, AwaitingPlan, ServedRoot};
pub use response::{OperatorClientError, SubmitResponse};
