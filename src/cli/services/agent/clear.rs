//! `quorate agent clear`: lets an agent continue after it stopped because a quorum signed conflicting
//! documents.
//!
//! It contacts no replica and changes no target. Invariant: it clears only the contradiction (the pair of
//! conflicting documents) whose digest the caller gives, and keeps every high-water mark and both documents.

use serde::Serialize;
use std::{fmt, path::PathBuf};

use crate::{ExitCode, Failure, common::cluster::parse_target, output::CliOutput};
use quorate_agent::{AgentStateDir, StateFile, StateFileError};
use quorate_client::files::read_root;
use quorate_execute::agent::Equivocation;
use quorate_types::{Digest, TargetId};

const EXAMPLES: &str = "\
Examples:
  quorate agent clear --root root.json --target extract_pool --state-dir state \\
      --contradiction 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08

An agent exits with code 4 when a quorum has signed two different documents with the same number (a contradiction). \
This means that more replicas are faulty than the committee tolerates. The agent saves both documents in its state \
directory. Before you clear the contradiction, show them to the owners, identify the replicas that signed both, and \
compare the target's state with each document.

The agent keeps its high-water marks, so it continues only with a head or plan that has a higher number than the \
conflicting documents.

Exit codes: 0 cleared, 1 failed, 2 usage error, 4 refused because there is no such contradiction.";

/// Unblock an agent that stopped because a quorum signed conflicting documents
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct AgentClearArgs {
    /// The trusted root file, as provided by the owners
    #[arg(long, env = "QUORATE_ROOT", value_name = "FILE")]
    root: PathBuf,
    /// The target's name, as in the policy file; omit it for an agent that runs with --config
    #[arg(long, value_name = "NAME", value_parser = parse_target)]
    target: Option<TargetId>,
    /// The agent's state directory
    #[arg(long, value_name = "DIR")]
    state_dir: PathBuf,
    /// The digest that the agent reported for the two conflicting documents (the contradiction) that you have
    /// investigated
    #[arg(long, value_name = "DIGEST")]
    contradiction: Digest,
}

/// Clears a contradiction (two conflicting documents that a quorum signed) from the agent's state, so that
/// the agent can run again.
pub(super) fn run(arguments: &AgentClearArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let AgentClearArgs { root, target, state_dir, contradiction } = arguments;
    let root = read_root(root)?;
    let require_same_contradiction = |recorded: Option<&Equivocation>| {
        let found = match recorded.map(Equivocation::digest) {
            Some(recorded) if recorded == *contradiction => return Ok(()),
            Some(recorded) => format!(
                "it stopped because of a different contradiction (pair of conflicting signed documents), \
                 {recorded}"
            ),
            None => "the agent is not halted, so there is nothing to clear".to_owned(),
        };
        Err(Failure::refusal_error(anyhow::anyhow!(
            "the agent in {} has not stopped because of contradiction {contradiction}: {found}",
            state_dir.display()
        )))
    };
    // A single-target agent stores the contradiction in its state file, and one with `--config` in its
    // directory.
    if let Some(target) = target {
        let (file, mut state) = StateFile::open(state_dir, &root, target).map_err(state_failure)?;
        require_same_contradiction(state.equivocation())?;
        state.clear_equivocation(*contradiction);
        file.save(&state).map_err(state_failure)?;
    } else {
        let directory = AgentStateDir::open(state_dir, &root).map_err(state_failure)?;
        require_same_contradiction(directory.read_equivocation_proof().map_err(state_failure)?.as_ref())?;
        directory.clear_equivocation_proof().map_err(state_failure)?;
    }
    output
        .event(&ContradictionClearedEvent { contradiction: *contradiction, state_dir: state_dir.clone() })?;
    Ok(ExitCode::Done)
}

#[derive(Debug, Serialize)]
struct ContradictionClearedEvent {
    contradiction: Digest,
    state_dir: PathBuf,
}

impl fmt::Display for ContradictionClearedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { contradiction, state_dir } = self;
        write!(f, "cleared {contradiction}; the two conflicting documents stay in {}", state_dir.display())
    }
}

/// Converts an error in the agent's state directory into a [`Failure`] with an exit code and a hint.
pub(super) fn state_failure(error: StateFileError) -> Failure {
    match &error {
        StateFileError::Damaged(_) | StateFileError::Unusable { .. } => Failure::refusal_error(error)
            .with_hint(
                "restore the state directory from a backup, or manually compare the target with the newest \
             head before you start with an empty directory",
            ),
        StateFileError::OtherAgent { .. } => Failure::usage_error(error).with_hint(
            "give each agent its own state directory, and use --target only with the directory of a \
                 single-target agent",
        ),
        StateFileError::Taken(_)
        | StateFileError::Folder { .. }
        | StateFileError::Roots { .. }
        | StateFileError::Write { .. } => Failure::operation_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::{AgentClearArgs, run};
    use crate::{ExitCode, output::CliOutput};
    use quorate_agent::StateFile;
    use quorate_documents::{
        fixtures::{certified_head, head, target, verified_root},
        head::Mode,
    };
    use quorate_execute::agent::Equivocation;
    use quorate_types::Digest;

    #[test]
    fn conflicting_documents_are_cleared_only_if_their_digest_is_given() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let root = directory.path().join("root.json");
        let state_dir = directory.path().join("state");
        std::fs::write(&root, verified_root().envelope().to_json()).expect("the directory is writable");
        let proof = Equivocation {
            kept: certified_head(&head(7, Mode::Act)).envelope().clone(),
            other: certified_head(&head(7, Mode::Hold)).envelope().clone(),
        };
        let open = || {
            StateFile::open(&state_dir, &verified_root(), &target())
                .expect("the state file belongs to this agent")
        };
        let code = |contradiction| {
            let root = root.clone();
            let state_dir = state_dir.clone();
            match run(
                &AgentClearArgs { root, target: Some(target()), state_dir, contradiction },
                CliOutput::default(),
            ) {
                Ok(code) => code,
                Err(failure) => failure.code(),
            }
        };
        assert_eq!(
            code(proof.digest()),
            ExitCode::Refused,
            "the agent is not halted, so there is nothing to clear"
        );
        {
            let (file, mut state) = open();
            state.store_head_if_newer(&certified_head(&head(7, Mode::Act)));
            state.stop_on_equivocation(proof.clone());
            file.save(&state).expect("the directory is writable");
        }
        assert_eq!(code(Digest::ZERO), ExitCode::Refused);
        assert_eq!(open().1.equivocation(), Some(&proof));
        assert_eq!(code(proof.digest()), ExitCode::Done);
        let state = open().1;
        assert_eq!(state.equivocation(), None);
        assert_eq!(state.head().map(|mark| mark.number.number()), Some(7), "the high-water marks are kept");
    }
}
