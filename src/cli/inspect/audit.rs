//! `quorate audit`: exports the cluster's signed documents to a directory, and verifies such an export offline.

use std::{fmt, fs, path::PathBuf};

use crate::{
    ExitCode, Failure,
    common::{operator::ReplicaQueryArgs, runtime::run_async},
    output::{CliOutput, Printed, print_error},
};
use quorate_client::{
    audit::{self, AuditReport, ExportedEvent, HEAD_FILE},
    files::{read_envelope, read_root},
};
use quorate_explain::text::format_date;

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
    Export(ExportArgs),
    /// Check an export against the cluster's first root, without a network
    Verify(VerifyArgs),
}

#[derive(Debug, clap::Args)]
struct ExportArgs {
    /// The directory to write; it must be new or empty
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    replicas: ReplicaQueryArgs,
}

#[derive(Debug, clap::Args)]
struct VerifyArgs {
    /// The directory that `quorate audit export` wrote
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The cluster's first root, from a source that you trust. A later root also works
    #[arg(long, env = "QUORATE_ROOT", value_name = "FILE")]
    root: PathBuf,
}

pub(crate) fn run(arguments: AuditArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        AuditCommand::Export(arguments) => run_async(export(arguments, output)),
        AuditCommand::Verify(arguments) => verify(&arguments, output),
    }
}

/// Exports the signed documents to an empty directory. The result is degraded if logged plans are missing.
async fn export(
    ExportArgs { directory, replicas }: ExportArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    if fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_some()) {
        let error = anyhow::anyhow!("{} is not empty", directory.display());
        return Err(Failure::usage_error(error).with_hint("name a new directory"));
    }
    let on_count = |count, kind: &str| print_error(format_args!("... {count} {kind}"));
    let exported = audit::export(&replicas.connect(output).await?, &directory, on_count).await?;
    output.event(&Printed(&exported))?;
    Ok(if exported.plans < exported.logged { ExitCode::Degraded } else { ExitCode::Done })
}

fn verify(VerifyArgs { directory, root }: &VerifyArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let pinned = read_root(root)?;
    let head = read_envelope(&directory.join(HEAD_FILE))?;
    let report = audit::verify_export(directory, &pinned, &head).map_err(Failure::refusal_error)?;
    output.event(&Printed(&report))?;
    let has_all_keys = report.receipts_of_unknown_keys + report.proposals_of_unknown_keys == 0;
    Ok(if report.complete && has_all_keys { ExitCode::Done } else { ExitCode::Degraded })
}

impl fmt::Display for Printed<'_, ExportedEvent> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ExportedEvent { directory, replica, roots, plans, logged, requests, receipts, has_gaps } = self.0;
        let directory = directory.display();
        writeln!(f, "exported from {replica} to {directory}")?;
        writeln!(f, "  roots {roots}, plans {plans} of {logged}, requests {requests}, receipts {receipts}")?;
        if *has_gaps {
            writeln!(f, "  no replica has a complete database: this one continued from a checkpoint")?;
        }
        write!(f, "  next: `quorate audit verify {directory} --root FILE`")
    }
}

impl fmt::Display for Printed<'_, AuditReport> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AuditReport {
            cluster,
            epoch,
            time_ms,
            complete,
            plans,
            logged,
            requests,
            receipts,
            receipts_of_unknown_keys,
            proposals_of_unknown_keys,
        } = self.0;
        writeln!(f, "cluster {cluster:?}, epochs 1 to {epoch}, up to {}", format_date(*time_ms))?;
        if *complete {
            writeln!(f, "  plans     {plans}: certified, and exactly the plans that were logged until then")?;
        } else {
            writeln!(
                f,
                "  plans     {plans} of {logged}: certified, but NOT proven to be complete or to have been logged"
            )?;
            writeln!(f, "            the export declares that its database continued from a checkpoint")?;
        }
        // The totals include the documents that could not be verified for lack of a key.
        let verified = requests - proposals_of_unknown_keys;
        writeln!(
            f,
            "  requests  {verified}: signed by operators or proposers; nothing proves that they are complete or took effect"
        )?;
        if *proposals_of_unknown_keys > 0 {
            writeln!(
                f,
                "            {proposals_of_unknown_keys} more proposals are NOT verified, because the export lacks their keys"
            )?;
        }
        let verified = receipts - receipts_of_unknown_keys;
        write!(
            f,
            "  receipts  {verified}: signed by agent keys that the export names; nothing proves that they are complete"
        )?;
        if *receipts_of_unknown_keys > 0 {
            write!(
                f,
                "\n            {receipts_of_unknown_keys} more are NOT verified, because the export lacks their keys"
            )?;
        }
        Ok(())
    }
}
