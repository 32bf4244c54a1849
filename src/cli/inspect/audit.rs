//! `quorate audit`: exports the cluster's signed documents to a directory, and verifies such an export offline.

mod export;
mod layout;
mod verify;

use crate::{ExitCode, Failure, common::runtime::run_async, output::CliOutput};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate audit export audit-2026-03 --root root.json
  quorate audit verify audit-2026-03 --root root.json

`verify` proves that the export has exactly the plans that the cluster logged up to the time of its head. For requests \
and receipts it proves who signed them, but not that none is missing. docs/on-call.md has the details.

Exit codes: 0 done, 1 failed, 3 the export declares that plans are missing, or lacks the keys of some receipts, 4 the export is altered or invalid.";

/// Export the signed plans, requests and receipts, or verify an export offline
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    command: AuditCommand,
}

#[derive(Debug, clap::Subcommand)]
enum AuditCommand {
    /// Write roots, plans, requests and receipts from a replica's database to a directory
    Export(export::ExportArgs),
    /// Check an export against the cluster's first root, without a network
    Verify(verify::VerifyArgs),
}

pub(crate) fn run(arguments: AuditArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        AuditCommand::Export(arguments) => run_async(export::run(arguments, output)),
        AuditCommand::Verify(arguments) => verify::run(&arguments, output),
    }
}
