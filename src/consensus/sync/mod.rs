//! Catching up: fetching blocks and state from peers, and limiting how often peers are served.

pub(super) mod fetch;
pub(super) mod named;
pub(super) mod rate_limiter;
pub(super) mod transfer;
