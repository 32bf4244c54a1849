//! The messages between the driver and its replicas: one JSON object per line, on standard input and output.
//!
//! Invariant: a process exits if it reads a line that it cannot parse.

use serde::{Deserialize, Serialize};

use crate::Quantiles;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BenchDriverCommand {
    /// Connect to the replicas at these addresses.
    Meet {
        /// The addresses of all replicas by index, including the receiver's own.
        addresses: Vec<String>,
    },
    /// Run the client with this load.
    Load(ClientLoad),
    /// Report the counters.
    Count,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClientLoad {
    /// The number of commands in flight at any time.
    pub(super) outstanding: usize,
    pub(super) command_bytes: usize,
    /// The warm-up time before the measurement starts.
    pub(super) warm_up_ms: u64,
    /// The duration of the measurement.
    pub(super) measure_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BenchReplicaMessage {
    Listening {
        address: String,
    },
    /// The replica is connected to all other replicas.
    Linked,
    Measuring,
    /// The measurement has finished, with these latencies from submission to commit.
    Measured(Quantiles),
    /// The replica's counters.
    Counted(BenchReplicaCounters),
}

/// A replica's counters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BenchReplicaCounters {
    /// Committed blocks.
    pub blocks: u64,
    /// Committed blocks that contain commands.
    pub full_blocks: u64,
    /// Committed commands.
    pub commands: u64,
    /// Flushes of the journal.
    pub syncs: u64,
    /// The total size of the frames that the replica sent.
    pub sent_bytes: u64,
}
