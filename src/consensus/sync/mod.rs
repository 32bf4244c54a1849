//! Catch-up: fetches blocks and state from peers, and rate-limits responses to peers.

pub(super) mod checkpoint_offers;
pub(super) mod fetch;
pub(super) mod rate_limiter;
pub(super) mod transfer;
