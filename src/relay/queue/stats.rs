//! The types for delivery outcomes and queue statistics.
//!
//! This module only defines types. Invariant: counters cover the time since the queue was opened, and lag
//! values are current.

use serde::Serialize;

use super::{clients::QueueClient, recovery::DamagedRange};
use quorate_disk::DiskError;
use quorate_types::UnixMillis;

/// The number of bodies dropped before delivery to a replica, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DroppedBodies {
    /// Bodies dropped because they exceeded the maximum age.
    pub age: u64,
    /// Bodies dropped because the queue was full.
    pub bytes: u64,
    /// Bodies dropped because their data on disk is corrupt or unreadable.
    pub damage: u64,
}

impl DroppedBodies {
    /// Returns the number of bodies dropped for any reason.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.age + self.bytes + self.damage
    }
}

/// The final result of delivering a body to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The replica accepted the body.
    Sent,
    /// The replica permanently rejected the body.
    Refused,
    /// The body exceeded the maximum age before the replica responded.
    TooOld,
}

/// The backlog of bodies queued for a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Lag {
    pub bodies: u64,
    /// The total size of the queued bodies in bytes.
    pub bytes: u64,
    /// The arrival time of the oldest queued body, or `None` if there is none.
    #[serde(skip)]
    pub oldest_at: Option<UnixMillis>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaQueueStatus {
    /// The backlog queued for the replica.
    pub lag: Lag,
    /// The number of bodies that the replica accepted since startup.
    pub sent: u64,
    /// The number of bodies that the replica rejected since startup.
    pub refused: u64,
    /// The number of bodies dropped before delivery since startup.
    pub dropped: DroppedBodies,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientProgress {
    /// The client that sent the bodies.
    pub speaker: QueueClient,
    /// The sequence number of the client's first body without a final delivery outcome. If every body has
    /// one, this is the newest durable sequence number plus one.
    pub next: u64,
    /// The number of the client's bodies that were rejected, dropped or rewritten under a new sequence number
    /// since startup.
    pub lost: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueStatus {
    /// The statistics for each replica, in configuration order.
    pub lanes: Vec<ReplicaQueueStatus>,
    /// The total size of the queue's files in bytes.
    pub bytes: u64,
    pub segments: u64,
    /// The error that makes the queue unwritable, if any.
    pub broken: Option<DiskError>,
    /// The number of bodies made durable since startup.
    pub committed: u64,
    /// The number of failed writes since startup.
    pub failures: u64,
    pub read_failures: u64,
    /// The most recent file range that was skipped as unreadable.
    pub unreadable: Option<DamagedRange>,
}
