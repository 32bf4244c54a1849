//! The relay: a single telemetry ingest endpoint for an engine, which forwards each request body to every
//! replica.
//!
//! The relay decodes a body only to reject what no replica would accept, and forwards the client's original
//! bytes. It does not wait for replicas: a 200 response means that the body is durable in the relay's queue.
//! One sender per replica retries the body until that replica responds, so a replica that is down does not
//! delay the others. Each sender serves clients round-robin, and clients share the queue fairly, so one
//! client has little effect on the others. The relay makes no decisions about telemetry.
//!
//! Invariant: for each replica, every body acknowledged with 200 is sent, refused, dropped and counted, or
//! still queued, even after a crash.
//!
//! | module | purpose |
//! |---|---|
//! | `endpoint` | the HTTP ingest endpoint: validation and backpressure |
//! | `queue` | on-disk format, recovery, limits and fair scheduling; its only I/O is through a disk trait |
//! | `writer` | the thread that owns the queue; group commit |
//! | `sender` | one task per replica: sending, backoff, reachability and per-client backpressure |
//! | `heartbeats` | a second task per replica: confirms the time up to which all data was delivered |
//! | `kafka` | with the `kafka` feature: passes the records of a topic to the ingest endpoint |
//! | `metrics`, `status` | Prometheus metrics and status output |
//! | `run` | starts and connects the components |

mod aliases;
mod endpoint;
mod heartbeats;
#[cfg(feature = "kafka")]
pub mod kafka;
mod metrics;
mod notices;
pub mod queue;
mod run;
mod sender;
mod status;
#[cfg(test)]
mod tests;
mod writer;

pub use run::{Relay, RelayConfig, RelayDestination, RelayError};
pub use status::{QueueHealth, RelayEndpointStatus, RelayStatus, ReplicaReachability, ReplicaStatus};
