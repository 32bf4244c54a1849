//! `quorate evidence`: lists and exports proofs of replica misbehaviour, and verifies them.
//!
//! `verify` works offline. Invariant: if `verify` exits with 0, the offender's own signatures prove the
//! printed offence, under the committee of one of the given roots.

use std::{fmt, path::PathBuf};

use serde::Serialize;

use crate::{
    ExitCode, Failure,
    common::{
        cluster::parse_first_address,
        connection::AccessFlags,
        roots::{RootFiles, verify_in_any_epoch},
        runtime::run_async,
    },
    output::CliOutput,
};
use quorate_api::status::EvidenceStatus;
use quorate_client::{ReplicaClient, files::read_document};
use quorate_knowledge::evidence::{EvidenceKind, MAX_EVIDENCE_DOCUMENT_BYTES, VerifiedEvidence};
use quorate_types::{Digest, Epoch, KeyId, Utc};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate evidence list --replica https://10.0.0.1:8100
  quorate evidence show DIGEST --replica https://10.0.0.1:8100 > evidence.json
  quorate evidence verify evidence.json --root root.json

Evidence proves that a replica's key signed messages that an honest replica with an intact journal would never sign together. \
The replica may be malicious, run twice with the same key, or have lost its journal. docs/security.md explains how to find the cause.

Exit codes: 0 done, 1 the replica does not respond or a file cannot be read, 4 the evidence is invalid.";

/// Show and verify proofs of replica misbehaviour
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct EvidenceArgs {
    #[command(subcommand)]
    command: EvidenceCommand,
}

#[derive(Debug, clap::Subcommand)]
enum EvidenceCommand {
    /// Verify a piece of evidence against a root, offline
    Verify(VerifyArguments),
    /// List the evidence that a replica holds
    List(EvidenceQueryArgs),
    /// Print one evidence document, as input for `verify`
    Show(ShowArguments),
}

#[derive(Debug, clap::Args)]
struct VerifyArguments {
    /// The evidence document, as printed by `show`
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    roots: RootFiles,
}

#[derive(Debug, clap::Args)]
struct EvidenceQueryArgs {
    /// The replica's address [default: one in the root, or else the first of `quorate dev`]
    #[arg(long, env = "QUORATE_REPLICAS", hide_env_values = true, value_name = "URL", value_parser = parse_first_address)]
    replica: Option<String>,
    #[command(flatten)]
    access: AccessFlags,
}

#[derive(Debug, clap::Args)]
struct ShowArguments {
    /// The digest of the evidence, as shown by `list` and `quorate status`
    #[arg(value_name = "DIGEST")]
    digest: Digest,
    #[command(flatten)]
    ask: EvidenceQueryArgs,
}

/// Runs `quorate evidence`.
///
/// # Errors
/// Returns [`Failure`] with code 4 if the evidence is invalid, and 1 if a file cannot be read or the replica
/// does not respond.
pub fn run(arguments: EvidenceArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        EvidenceCommand::Verify(arguments) => verify(&arguments, output),
        EvidenceCommand::List(arguments) => run_async(list(arguments, output)),
        EvidenceCommand::Show(arguments) => run_async(show(arguments, output)),
    }
}

fn verify(arguments: &VerifyArguments, output: CliOutput) -> Result<ExitCode, Failure> {
    let roots = arguments.roots.read()?;
    let document = read_document(&arguments.file, MAX_EVIDENCE_DOCUMENT_BYTES)?;
    let verified = verify_in_any_epoch(&roots, &arguments.file, |committee| {
        VerifiedEvidence::from_json(&document, committee)
    })?;
    output.event(&VerifiedOffenceReport::from_evidence(&verified))?;
    Ok(ExitCode::Done)
}

async fn list(arguments: EvidenceQueryArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let offences = arguments.client().await?.fetch_offences().await?;
    for status in &offences.evidence {
        output.event(&EvidenceLine(status))?;
    }
    if offences.evidence.is_empty() {
        output.human_line("no evidence against any replica")?;
    }
    Ok(ExitCode::Done)
}

/// Prints the exact bytes that the replica serves. Changing any byte makes verification fail.
async fn show(arguments: ShowArguments, output: CliOutput) -> Result<ExitCode, Failure> {
    let document = arguments.ask.client().await?.fetch_evidence(arguments.digest).await?;
    output.document(&document)?;
    Ok(ExitCode::Done)
}

impl EvidenceQueryArgs {
    async fn client(&self) -> Result<ReplicaClient, Failure> {
        Ok(self.access.access_to(self.replica.as_deref()).connect_to_one().await?)
    }
}

/// The output of `quorate evidence verify`: the offence that a document proves.
#[derive(Debug, Serialize)]
struct VerifiedOffenceReport {
    replica: String,
    keyid: KeyId,
    epoch: Epoch,
    kind: EvidenceKind,
    about: String,
    digest: Digest,
}

impl VerifiedOffenceReport {
    fn from_evidence(verified: &VerifiedEvidence) -> Self {
        Self {
            replica: verified.offender().to_string(),
            keyid: verified.keyid(),
            epoch: verified.epoch(),
            kind: verified.kind(),
            about: verified.slot().to_string(),
            digest: verified.digest(),
        }
    }
}

impl fmt::Display for VerifiedOffenceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "verified: {} by {} in epoch {}", self.kind.as_str(), self.replica, self.epoch)?;
        writeln!(f, "  about      {}", self.about)?;
        writeln!(f, "  signed by  {}", self.keyid)?;
        write!(f, "  digest     {}", self.digest)
    }
}

#[derive(Debug, Serialize)]
#[serde(transparent)]
struct EvidenceLine<'a>(&'a EvidenceStatus);

impl fmt::Display for EvidenceLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EvidenceStatus { replica, kind, about, digest, at_ms } = self.0;
        write!(f, "{digest} {replica} {}: {about}", kind.as_str())?;
        at_ms.map_or(Ok(()), |at| write!(f, ", logged at {}", Utc(at)))
    }
}

#[cfg(test)]
mod tests {
    use super::{VerifyArguments, verify};
    use crate::{ExitCode, output::CliOutput};
    use quorate_documents::fixtures::{committee, double_report, verified_root};
    use quorate_knowledge::evidence::VerifiedEvidence;
    use std::fs;

    #[test]
    fn evidence_fails_verification_if_any_byte_changes() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| directory.path().join(name);
        let document = VerifiedEvidence::verify(double_report(1), &committee())
            .expect("the evidence is valid")
            .to_json();
        fs::write(path("root"), verified_root().envelope().to_json()).expect("the directory is writable");
        let code = |bytes: &[u8]| {
            fs::write(path("file"), bytes).expect("the directory is writable");
            let arguments = VerifyArguments {
                file: path("file"),
                roots: super::RootFiles::from_pinned_root(path("root")),
            };
            verify(&arguments, CliOutput::default()).map_err(|failure| failure.code())
        };
        assert_eq!(code(&document), Ok(ExitCode::Done));
        for at in 0..document.len() {
            let mut changed = document.clone();
            changed[at] ^= 1;
            assert_eq!(code(&changed), Err(ExitCode::Refused), "byte {at}");
        }
        let missing = VerifyArguments {
            file: path("missing"),
            roots: super::RootFiles::from_pinned_root(path("root")),
        };
        let failed = verify(&missing, CliOutput::default()).map_err(|failure| failure.code());
        assert_eq!(failed, Err(ExitCode::Failed));
    }
}
