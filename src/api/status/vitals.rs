//! Health measurements of consensus, links, clocks and disks, as the status reports them.

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use quorate_types::ReplicaIndex;

/// The kind of a health measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum VitalKind {
    /// The time from submitting one of this replica's commands to its commit, in microseconds.
    CommitTime,
    /// The round-trip time of a ping to a peer, in microseconds.
    RoundTrip,
    /// The delay of a peer's votes after this replica's own votes, in microseconds.
    VoteDelay,
    /// The duration of a journal flush, in microseconds.
    FlushTime,
    /// How far this replica's clock is ahead of the committee's median, in microseconds.
    ClockOffset,
    /// The free space on the journal's disk, in bytes.
    DiskRoom,
}

/// One health measurement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Vital {
    /// The quantity that is measured.
    pub kind: VitalKind,
    /// The peer that the measurement is about. Absent if it is about this replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<ReplicaIndex>,
    /// The current value, which is the median of the last six windows.
    pub now: i64,
    /// The baseline value of the measurement. The replica keeps up to two days of history, and this is the
    /// median of the older half. Absent until there is enough history.
    pub usual: Option<i64>,
    /// A warning for operators. Absent while the value is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
