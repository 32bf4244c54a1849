//! Health measurements of consensus, links, clocks and disks, as the status reports them.

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use quorate_types::ReplicaIndex;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum VitalKind {
    /// Microseconds from the submission of an own command to its commit.
    CommitTime,
    /// Microseconds that a ping of a peer takes.
    RoundTrip,
    /// Microseconds by which a peer's votes follow the own ones.
    VoteDelay,
    /// Microseconds that a flush of the journal takes.
    FlushTime,
    /// Microseconds by which this clock is ahead of the committee's median.
    ClockOffset,
    /// Bytes that are left on the journal's disk.
    DiskRoom,
}

/// One measure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Vital {
    /// What is measured.
    pub kind: VitalKind,
    /// Of which peer; absent where it is of this replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<ReplicaIndex>,
    /// The median of the last six windows.
    pub now: i64,
    /// The median of the older half of up to two days; absent at first.
    pub usual: Option<i64>,
    /// What operators should know; absent while all is well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
