//! The golden digests of the main package (`tests/determinism.rs`) once more: here the pure library is built alone and
//! optimised. Invariant: there is one set of digests.

#[path = "../../determinism.rs"]
mod digests;
