//! A replica's part in the cluster's epochs: its identity, its journals, and how it joins and leaves.
//!
//! These modules run before and after an epoch's tasks. Invariant: a replica whose journal is missing enters
//! an epoch only if this is its first start in that epoch.

pub(crate) mod first_start;
pub(crate) mod history;
pub(crate) mod leaving;
pub(crate) mod membership;
pub(crate) mod preflight;
