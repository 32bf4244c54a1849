//! Rate-limits the responses to each peer (rule CONS-L3), because small, repeated requests can trigger large
//! responses.
//!
//! This module sends nothing. Invariant: it stores one timestamp per peer and response kind, whatever the
//! peer sends.

use std::collections::BTreeMap;

use crate::limits::{
    CHUNK_BURST_ALLOWANCE, FETCH_ANSWER_BYTES_PER_MS, FETCH_ANSWER_INTERVAL, STALE_ANSWER_INTERVAL,
};
use quorate_types::{Millis, ReplicaIndex};

/// A kind of response that is rate-limited separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResponseKind {
    /// The newest certificates, sent in reply to a stale message (rule HS-P6).
    Certificates,
    /// The list of the peer's commands that are already committed (rule CONS-D1).
    Committed,
    /// The stable checkpoint, sent in reply to a late checkpoint vote (rule CONS-K1).
    Checkpoint,
    /// Blocks that the peer requested (rule CONS-F1).
    Blocks,
    /// Snapshot chunks that the peer requested (rule CONS-K4).
    Chunks,
}

/// The earliest time at which each peer may receive its next response of each kind. Every response moves that
/// time forward.
#[derive(Clone, Debug, Default)]
pub(crate) struct RateLimiter(BTreeMap<ReplicaIndex, BTreeMap<ResponseKind, Millis>>);

impl RateLimiter {
    /// Returns the number of peers that have received a response.
    pub(crate) fn peer_count(&self) -> usize {
        self.0.len()
    }

    /// Returns whether a peer may receive this kind of response now. Chunks have a burst allowance, because
    /// the next chunk request follows each response immediately.
    pub(crate) fn allows_response(&self, now: Millis, to: ReplicaIndex, answer: ResponseKind) -> bool {
        let credit = if answer == ResponseKind::Chunks { CHUNK_BURST_ALLOWANCE } else { Millis::ZERO };
        let allowed_at = self.0.get(&to).and_then(|answers| answers.get(&answer));
        allowed_at.is_none_or(|allowed_at| *allowed_at <= now.plus(credit))
    }

    /// Counts a response with `bytes` bytes of blocks or snapshot chunks against a peer's rate limit.
    pub(crate) fn record_response(
        &mut self,
        now: Millis,
        to: ReplicaIndex,
        kind: ResponseKind,
        bytes: usize,
    ) {
        let min_interval = match kind {
            ResponseKind::Certificates | ResponseKind::Committed | ResponseKind::Checkpoint => {
                STALE_ANSWER_INTERVAL
            }
            ResponseKind::Blocks | ResponseKind::Chunks => FETCH_ANSWER_INTERVAL,
        };
        let transfer_time = Millis::new(u64::try_from(bytes / FETCH_ANSWER_BYTES_PER_MS).unwrap_or(u64::MAX));
        let allowed_at = self.0.entry(to).or_default().entry(kind).or_default();
        // Each response delays the next by its transfer time at the permitted rate, or by the minimum
        // interval.
        *allowed_at = now.max(*allowed_at).plus(transfer_time.max(min_interval));
    }

    /// Returns whether a peer may receive this kind of response now. If so, counts the response against the
    /// peer's rate limit.
    pub(crate) fn try_admit_response(
        &mut self,
        now: Millis,
        to: ReplicaIndex,
        kind: ResponseKind,
        bytes: usize,
    ) -> bool {
        let allowed = self.allows_response(now, to, kind);
        if allowed {
            self.record_response(now, to, kind, bytes);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::{RateLimiter, ResponseKind};
    use quorate_types::{Millis, ReplicaIndex};

    /// Tests the per-peer rate limit on responses (rule CONS-L3).
    #[test]
    fn a_flooding_peer_is_limited_per_response_kind_without_delaying_other_peers() {
        let mebibyte = 1 << 20;
        let cases = [
            (ResponseKind::Certificates, 0, 10),
            (ResponseKind::Committed, 0, 10),
            (ResponseKind::Checkpoint, 0, 10),
            (ResponseKind::Blocks, 1, 200),
            (ResponseKind::Blocks, mebibyte, 63),
            (ResponseKind::Chunks, mebibyte, 63 + 4),
        ];
        for (answer, bytes, in_a_second) in cases {
            let mut limiter = RateLimiter::default();
            for peer in [1, 2].map(ReplicaIndex::new) {
                let asks = (0..10_000).map(|tenth| Millis::new(tenth / 10));
                let given = asks.filter(|now| limiter.try_admit_response(*now, peer, answer, bytes)).count();
                assert_eq!(given, in_a_second, "{answer:?} of {bytes} bytes");
            }
            assert_eq!(limiter.peer_count(), 2);
        }
    }
}
