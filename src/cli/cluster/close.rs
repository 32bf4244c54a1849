//! `quorate cluster close`: signs a replica's final vote in an epoch that has lost its quorum.
//!
//! The command works offline on the replica's data directory. Invariant: the vote is written to the draft
//! only after the replica has become unable to sign anything else in that epoch.

use std::{fmt, path::Path};

use serde::Serialize;

use super::draft::{draft_failure, new_draft};
use crate::{ExitCode, Failure, output::CliOutput, services::run};
use quorate_config::{ReplicaFlags, draft::Draft};
use quorate_replica::Membership;
use quorate_types::{Epoch, Height};

pub(crate) const HELP_EXAMPLES: &str = "\
Examples:
  quorate cluster close next.toml --epoch 2 --config replica.toml
      run this on the machine of each surviving replica, while the replica is stopped

Use this command only if replicas are permanently lost and the survivors cannot form a quorum. The replica stops voting in \
that epoch, which cannot be undone, and adds its latest state to the draft. The owners then sign the next root as usual, and \
the new epoch starts from the highest state in the draft. docs/recovery.md describes what can be lost.

Exit codes: 0 closed, 1 disk error, 4 the replica is still running or cannot close the epoch.";

/// Stops the replica from voting in the epoch, and adds its signed final state (its closing vote) to the
/// draft of the next root.
///
/// # Errors
/// Returns [`Failure`] if the replica is not in that epoch, is still running, or cannot produce a closing
/// vote.
pub(crate) fn close_epoch(
    file: &Path,
    epoch: Epoch,
    replica: ReplicaFlags,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let config = run::resolve_config(replica)?;
    let mut member = Membership::read(&config).map_err(run::replica_failure)?;
    let draft = Draft::read(file).map_err(Failure::config_error)?;
    let closing = member.close(epoch).map_err(run::replica_failure)?;
    // A cluster's first root does not record the rules version, so the genesis provides it.
    let rules = member.root.root().rules.unwrap_or(member.genesis.rules.number());
    let mut draft = draft.unwrap_or_else(|| new_draft(&member.root, &member.addresses(&config), Some(rules)));
    draft.add_closing_statement(&closing, &member.root);
    draft.write(file).map_err(draft_failure)?;

    let replica = closing.vote.voter.to_string();
    let height = closing.vote.checkpoint.height;
    output.event(&EpochClosedEvent { epoch, replica, height, file: file.display().to_string() })?;
    Ok(ExitCode::Done)
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "epoch_closed")]
struct EpochClosedEvent {
    epoch: Epoch,
    replica: String,
    height: Height,
    file: String,
}

impl fmt::Display for EpochClosedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { epoch, replica, height, file } = self;
        write!(
            f,
            "{replica} has closed epoch {epoch} at height {height}\n  next: restart the replica and \
             pass {file} to the other surviving replicas; then run `quorate cluster propose {file}`"
        )
    }
}
