//! `quorate api`: prints the replica's HTTP API as an OpenAPI document, without contacting a replica.
//!
//! Invariant: replicas of the same version serve the same document.

use crate::{ExitCode, Failure, output::CliOutput};
use quorate_replica::api::OPENAPI_JSON;

/// Print the HTTP API of a replica as an OpenAPI document
#[derive(Debug, clap::Args)]
pub struct ApiArgs {}

/// Runs `quorate api`.
pub fn run(_: &ApiArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    output.document(OPENAPI_JSON)?;
    Ok(ExitCode::Done)
}
