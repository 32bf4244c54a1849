//! The HTTP API that replicas, relays and agents serve: its wire types and its access control ([`listener`],
//! [`tokens`], [`keys`]).
//!
//! The names and doc comments of the wire types are the source of the schemas in `docs/openapi.json`.

mod aliases;
pub mod charts;
pub mod keys;
pub mod listener;
pub mod on_call;
mod outcome;
mod outdated_agents;
pub mod pages;
pub mod paging;
pub mod patterns;
pub mod premise;
pub mod proposals;
mod responses;
pub mod routes;
mod series;
pub mod status;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
pub mod tokens;
pub mod watcher;

pub use outcome::{HeadMark, RequestEffect, RequestOutcome};
pub use outdated_agents::OutdatedAgents;
pub use responses::{Heads, PlanPage, Plans, ProvenOffences, ServedPolicies, StateReportResponse};
pub use series::{SeriesList, ServedHistogram, ServedSeries};
