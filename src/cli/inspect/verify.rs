//! `quorate verify`: checks offline, from files only, that a quorum signed a plan.
//!
//! The command uses neither the network nor the clock. Invariant: exit code 0 means that every given document
//! was verified against the root.

use serde::Serialize;
use std::{fmt, path::PathBuf};

use crate::{
    ExitCode, Failure,
    common::roots::{RootFiles, missing_roots_hint},
    output::CliOutput,
};
use quorate_client::files::read_envelope;
use quorate_documents::{head::Mode, plan::DesiredState, root::Roots};
use quorate_execute::offline::{DocumentsRefusal, VerifiedDocuments, verify_by};
use quorate_types::{CycleNumber, Digest, HeadNumber, KeyId, TargetId, UnixMillis, Utc};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate verify --root root.json --plan plan.json
  quorate verify --root root.json --plan plan.json --head head.json -o jsonl
  quorate verify --root root.json --next-root root-2.json --next-root root-3.json --plan plan.json

All trust comes from the root: get it directly from the owners, not from the source of the plan. The plan's validity \
period is printed but not checked. examples/verify.py performs the same checks.";

/// Verify a plan against a root, offline
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct VerifyPlanArgs {
    #[command(flatten)]
    roots: RootFiles,
    /// The file with the plan's signed envelope
    #[arg(long, value_name = "FILE")]
    plan: PathBuf,
    /// The file with a head's signed envelope; the head must refer to this plan
    #[arg(long, value_name = "FILE")]
    head: Option<PathBuf>,
}

/// Runs `quorate verify`.
///
/// # Errors
/// Returns [`Failure`] with code 4 if a document fails verification, and 1 if a file cannot be read.
pub fn run(arguments: &VerifyPlanArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let roots = arguments.roots.read()?;
    let plan = read_envelope(&arguments.plan)?;
    let head = arguments.head.as_deref().map(read_envelope).transpose()?;
    let verified =
        verify_by(&roots, &plan, head.as_deref()).map_err(|error| explain_refusal(error, &plan, &roots))?;
    output.event(&VerifiedPlanReport::from_documents(&verified))?;
    Ok(ExitCode::Done)
}

/// Converts a verification error into a failure. If the plan or the head did not verify, the root of its
/// epoch may be missing from `roots`, so a hint is added. `plan` is the content of the plan's file.
fn explain_refusal(error: DocumentsRefusal, plan: &[u8], roots: &Roots) -> Failure {
    let is_uncertified = matches!(error, DocumentsRefusal::Plan(_) | DocumentsRefusal::Head(_));
    if !is_uncertified {
        return Failure::refusal_error(error);
    }
    // The epoch is unverified, and only improves the message.
    let failure = match claimed_epoch(plan) {
        Some(epoch) if roots.root_for_epoch(epoch).is_none() => Failure::refusal_error(anyhow::anyhow!(
            "the plan names epoch {epoch}, whose root was not given: {error}"
        )),
        Some(_) | None => Failure::refusal_error(error),
    };
    failure.with_hint(missing_roots_hint(roots))
}

/// Returns the epoch that a document claims, without verifying the document.
fn claimed_epoch(envelope: &[u8]) -> Option<quorate_types::Epoch> {
    let envelope = quorate_types::Envelope::from_json(envelope).ok()?;
    let body: serde_json::Value = serde_json::from_slice(envelope.unverified_body()).ok()?;
    body["epoch"].as_u64().map(quorate_types::Epoch::new)
}

/// The output of `quorate verify`: the contents of the verified documents.
#[derive(Debug, Serialize)]
struct VerifiedPlanReport {
    target: TargetId,
    seq: CycleNumber,
    plan: Digest,
    before: DesiredState,
    desired: DesiredState,
    rollback: DesiredState,
    issued_at: UnixMillis,
    not_before: UnixMillis,
    expires_at: UnixMillis,
    signers: Vec<PlanSigner>,
    replicas: usize,
    quorum: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    head: Option<HeadReport>,
}

#[derive(Debug, Serialize)]
struct PlanSigner {
    keyid: KeyId,
    owner: String,
}

#[derive(Debug, Serialize)]
struct HeadReport {
    number: HeadNumber,
    time: UnixMillis,
    mode: Mode,
}

impl VerifiedPlanReport {
    fn from_documents(verified: &VerifiedDocuments) -> Self {
        let root = verified.root.root();
        let plan = verified.plan.document();
        let owner_of = |key: &KeyId| {
            let owner = root.replicas.iter().find(|replica| replica.keyid == *key);
            owner.map_or_else(String::new, |replica| replica.owner.clone())
        };
        let head = verified.head.as_ref().and_then(|head| {
            let head = head.document();
            let entry = head.targets.iter().find(|entry| entry.target == plan.target)?;
            Some(HeadReport { number: head.number, time: head.time, mode: entry.mode })
        });
        let size = verified.root.committee().size();
        Self {
            target: plan.target.clone(),
            seq: plan.seq,
            plan: verified.plan.digest(),
            before: plan.preconditions.state,
            desired: plan.desired,
            rollback: plan.rollback,
            issued_at: plan.issued_at,
            not_before: plan.not_before,
            expires_at: plan.expires_at,
            signers: verified
                .plan
                .signers()
                .iter()
                .map(|keyid| PlanSigner { keyid: *keyid, owner: owner_of(keyid) })
                .collect(),
            replicas: size.replicas(),
            quorum: size.quorum(),
            head,
        }
    }
}

impl fmt::Display for VerifiedPlanReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "verified: plan {} for {}", self.seq, self.target)?;
        let signers = self.signers.len();
        writeln!(f, "  signed by  {signers} of {} replicas; {} are needed", self.replicas, self.quorum)?;
        for PlanSigner { keyid, owner } in &self.signers {
            writeln!(f, "             {keyid:?} of {owner}")?;
        }
        writeln!(f, "  changes    {} to {}", self.before, self.desired)?;
        writeln!(f, "  rollback   {}", self.rollback)?;
        writeln!(f, "  issued     {}", Utc(self.issued_at))?;
        writeln!(f, "  from       {}", Utc(self.not_before))?;
        writeln!(f, "  until      {}", Utc(self.expires_at))?;
        write!(f, "  digest     {}", self.plan)?;
        if let Some(HeadReport { number, time, mode }) = &self.head {
            let verdict = match mode {
                Mode::Act if *time > self.expires_at => "has expired",
                Mode::Act => "may be applied",
                Mode::Waiting => "is not approved, or no longer valid",
                Mode::Hold => "is on hold",
                Mode::Revoked => "is withdrawn",
            };
            write!(
                f,
                "\n  head {number}: the plan is the target's newest and {verdict}, as of {}",
                Utc(*time)
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{VerifiedPlanReport, VerifyPlanArgs, run};
    use crate::{ExitCode, output::CliOutput};
    use quorate_documents::{
        fixtures::{
            certified_head, certified_plan, head, plan, replica_keys, signed_envelope, verified_root,
        },
        head::Mode,
        plan::PLAN_TYPE,
    };
    use quorate_execute::offline::verify_documents;
    use std::fs;

    #[test]
    fn the_report_shows_signers_change_times_and_mode() {
        let root = verified_root().envelope().to_json();
        let plan = certified_plan(&plan());
        let head = certified_head(&head(7, Mode::Hold)).envelope().to_json();
        let verified = verify_documents(&root, &plan.envelope().to_json(), Some(&head));
        let account =
            VerifiedPlanReport::from_documents(&verified.expect("the documents belong together")).to_string();
        for part in [
            "plan 37 for extract_pool",
            "3 of 4 replicas; 3 are needed",
            "of owner-0",
            "3 slots to 6 slots",
            "1970-01-01 00:31:40.000 UTC",
            "head 7: the plan is the target's newest and is on hold",
        ] {
            assert!(account.contains(part), "{part} is missing in\n{account}");
        }
    }

    #[test]
    fn exit_codes_distinguish_invalid_from_unreadable_files() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| directory.path().join(name);
        fs::write(path("root"), verified_root().envelope().to_json()).expect("the directory is writable");
        fs::write(path("plan"), certified_plan(&plan()).envelope().to_json()).expect("it is writable");
        fs::write(path("few"), signed_envelope(PLAN_TYPE, plan().to_bytes(), &replica_keys()[..2]))
            .expect("it is writable");
        let code = |plan: &str| {
            let arguments = VerifyPlanArgs {
                roots: super::RootFiles::from_pinned_root(path("root")),
                plan: path(plan),
                head: None,
            };
            match run(&arguments, CliOutput::default()) {
                Ok(code) => code,
                Err(failure) => failure.code(),
            }
        };
        for malformed in ["{", r#"{"payload":"*","payloadType":"x","signatures":[]}"#] {
            fs::write(path("broken"), malformed).expect("it is writable");
            let [of_root, of_plan] = [("broken", "plan"), ("root", "broken")].map(|(root, plan)| {
                let arguments = VerifyPlanArgs {
                    roots: super::RootFiles::from_pinned_root(path(root)),
                    plan: path(plan),
                    head: None,
                };
                run(&arguments, CliOutput::default()).expect_err("it is not an envelope").to_string()
            });
            for reported in [of_root, of_plan] {
                assert_eq!(reported.matches("malformed").count(), 1, "the cause is printed once: {reported}");
            }
        }
        assert_eq!(code("plan"), ExitCode::Done);
        assert_eq!(code("few"), ExitCode::Refused);
        assert_eq!(code("missing"), ExitCode::Failed);
    }
}
