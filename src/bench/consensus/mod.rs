//! The consensus benchmark: n quorate processes on loopback with TLS and journals, one of which also runs the
//! client.
//!
//! `driver` starts the processes and measures their resource usage. `replica` is the code that each process
//! runs, and `protocol` defines the messages between the two. Only consensus runs, without windows, plans or
//! Postgres.

mod client;
mod driver;
mod protocol;
mod replica;

pub use driver::{BenchError, ConsensusBenchConfig, ConsensusBenchResults, measure};
pub use protocol::BenchReplicaMessage;
pub use replica::{BenchReplicaConfig, BenchReplicaError, run};
