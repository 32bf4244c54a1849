//! Reruns the main package's golden digest tests (`tests/determinism.rs`) with the pure library built alone
//! and optimised. Invariant: both builds produce the same digests.

#[path = "../../determinism.rs"]
mod digests;
