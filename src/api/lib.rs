//! The wire types of a replica's HTTP API, and the client that calls it.
//!
//! Replicas, agents and the CLI share these types, so this module must not depend on any of them. The names and doc comments of the
//! types are the source of the schemas in `docs/openapi.json`.

pub mod client;
pub mod entrance;
mod outcome;
mod responses;
mod series;
pub mod status;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
pub mod tokens;

pub use outcome::{HeadMark, Outcome, RequestOutcome};
pub use responses::{Heads, Plans, ProvenOffences, ServedPolicies};
pub use series::{SeriesList, ServedSeries};
