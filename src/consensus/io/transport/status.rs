//! The status that the links report.
//!
//! Invariant: counters never decrease while the links are running. All other fields hold the latest value.

use std::{collections::VecDeque, time::Duration};

use quorate_types::{ReplicaIndex, UnixMillis};

/// The number of recent pings used to estimate the round-trip time and the clock offset. The fastest one is
/// used, because it had the least delay and gives the best estimate.
const PING_SAMPLES: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinksStatus {
    /// The status of the link to each peer, ordered by replica index.
    pub peers: Vec<LinkStatus>,
    /// The number of accepted connections that closed before they were authenticated as a peer's.
    pub refused: u64,
    /// The reason the last unauthenticated connection closed.
    pub last_refusal: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    pub peer: ReplicaIndex,
    pub address: String,
    /// When the current outbound connection was established, or `None` if there is none.
    pub sending_since: Option<UnixMillis>,
    /// When the current inbound connection was established, or `None` if there is none.
    pub receiving_since: Option<UnixMillis>,
    /// The number of times this replica has connected to the peer.
    pub connects: u64,
    /// The number of frames waiting to be sent.
    pub queued_frames: usize,
    /// The number of bytes waiting to be sent.
    pub queued_bytes: usize,
    /// Frames dropped from full queues, or because the peer was unreachable for 30 s or more.
    pub dropped_frames: u64,
    /// Frames written to a connection.
    pub sent_frames: u64,
    /// The total size of the frames sent, in bytes.
    pub sent_bytes: u64,
    pub received_frames: u64,
    /// The total size of the frames received, in bytes.
    pub received_bytes: u64,
    /// The number of received frames still queued in the inbox.
    pub waiting_frames: usize,
    /// The number of connections closed because of an invalid frame.
    pub bad_frames: u64,
    /// The reason the last connection, in either direction, closed or could not be established.
    pub last_error: Option<String>,
    pub round_trip: Option<Duration>,
    /// The number of times a process reconnected after another process had connected with the same key. A
    /// non-zero value means that two processes hold the peer's key.
    pub returned_processes: u64,
    /// Whether the peer reported that another process connected with this replica's key after this process
    /// did.
    pub says_key_in_use: bool,
    /// The peer's clock offset from this replica's clock in milliseconds, positive if the peer is ahead. It
    /// is accurate to within half the round-trip time.
    pub clock_ahead_ms: Option<i64>,
}

impl LinkStatus {
    /// Returns the initial status of a link that has not connected yet.
    #[must_use]
    pub fn new(peer: ReplicaIndex, address: &str) -> Self {
        Self {
            peer,
            address: address.to_owned(),
            sending_since: None,
            receiving_since: None,
            connects: 0,
            queued_frames: 0,
            queued_bytes: 0,
            dropped_frames: 0,
            sent_frames: 0,
            sent_bytes: 0,
            received_frames: 0,
            received_bytes: 0,
            waiting_frames: 0,
            bad_frames: 0,
            last_error: None,
            round_trip: None,
            returned_processes: 0,
            says_key_in_use: false,
            clock_ahead_ms: None,
        }
    }
}

/// The most recent ping measurements of a connection.
#[derive(Debug, Default)]
pub(super) struct PingHistory(VecDeque<PingSample>);

#[derive(Clone, Copy, Debug)]
struct PingSample {
    round_trip: Duration,
    clock_ahead_ms: i64,
}

impl PingHistory {
    /// Stores an answered ping's round-trip time and how far the peer's clock is ahead, dropping the oldest
    /// sample if necessary. `sent` is measured by the local clock and `answered` by the peer's clock.
    pub(super) fn add(&mut self, sent: UnixMillis, answered: UnixMillis, round_trip: Duration) {
        // Assume that the peer read its clock halfway through the round trip.
        let one_way_ms = i128::try_from(round_trip.as_millis() / 2).unwrap_or(i128::MAX);
        let clock_difference_ms = i128::from(answered.as_millis()) - i128::from(sent.as_millis());
        let bounded = clock_difference_ms.saturating_sub(one_way_ms).clamp(i64::MIN.into(), i64::MAX.into());
        let clock_ahead_ms = i64::try_from(bounded).expect("it was clamped");
        if self.0.len() == PING_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(PingSample { round_trip, clock_ahead_ms });
    }

    /// Returns the round-trip time and clock offset of the fastest ping.
    pub(super) fn fastest_ping(&self) -> Option<(Duration, i64)> {
        let best = self.0.iter().min_by_key(|sample| sample.round_trip)?;
        Some((best.round_trip, best.clock_ahead_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_offset_comes_from_the_fastest_recent_ping() {
        let mut pings = PingHistory::default();
        assert_eq!(pings.fastest_ping(), None);
        let (sent, peers) = (UnixMillis::new(10_000), UnixMillis::new(9_510));
        pings.add(sent, peers, Duration::from_millis(20));
        pings.add(sent, UnixMillis::new(9_900), Duration::from_millis(800));
        assert_eq!(pings.fastest_ping(), Some((Duration::from_millis(20), -500)));
        for _ in 0..PING_SAMPLES {
            pings.add(sent, UnixMillis::new(10_100), Duration::from_millis(100));
        }
        assert_eq!(pings.fastest_ping(), Some((Duration::from_millis(100), 50)));
        pings.add(UnixMillis::ZERO, UnixMillis::new(u64::MAX), Duration::ZERO);
        assert_eq!(pings.fastest_ping(), Some((Duration::ZERO, i64::MAX)));
    }
}
