//! `quorate api`: prints the replica's HTTP API as an OpenAPI document, without contacting a replica.
//!
//! Invariant: replicas of the same version serve the same document.

use crate::{ExitCode, Failure, output::Output};
use quorate_replica::api::OPENAPI;

/// Print the HTTP API of a replica as an OpenAPI document
#[derive(Debug, clap::Args)]
pub struct Arguments {}

/// Runs `quorate api`.
///
/// # Errors
/// Returns [`Failure`] if standard output cannot be written.
pub fn run(_: &Arguments, output: Output) -> Result<ExitCode, Failure> {
    output.document(OPENAPI)?;
    Ok(ExitCode::Done)
}
