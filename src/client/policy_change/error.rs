//! The reasons why a policy change cannot be prepared or signed.

use crate::{ClientError, Diagnosis, ErrorKind};
use quorate_config::{IncompleteTarget, PolicyDiffEntry};
use quorate_documents::{genesis::GenesisError, rules::Rules};
use quorate_types::{Digest, TargetId};

#[derive(Debug, thiserror::Error)]
pub enum PolicyChangeError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("there is no target {0}")]
    UnknownTarget(TargetId),
    #[error(transparent)]
    IncompleteTarget(#[from] IncompleteTarget),
    #[error(transparent)]
    Invalid(#[from] GenesisError),
    #[error("the file changes settings that a policy update cannot change:\n{}", join_lines(.0))]
    FixedSettings(Vec<PolicyDiffEntry>, Rules),
    #[error("{0}")]
    InvalidTargets(String),
    /// The replicas refused the change, and could not report which targets were removed earlier.
    #[error(transparent)]
    RefusedWithoutRemovedTargets(ClientError),
    #[error("a different policy change took effect in the meantime")]
    Overtaken,
    #[error("no replica has a request for the policy change {0:?} that applies to the policies in force")]
    NotPending(Digest),
}

fn join_lines(entries: &[PolicyDiffEntry]) -> String {
    Vec::from_iter(entries.iter().map(ToString::to_string)).join("\n")
}

/// Returns whether a file names older rules than the cluster's, as a file saved before a move does.
fn lowers_rules(entry: &PolicyDiffEntry) -> bool {
    // The text of rules 1 omits the key.
    let number = |text: &Option<String>| text.as_ref()?.parse::<u32>().ok();
    entry.keys.get("rules").is_some_and(|(active, wanted)| number(wanted) < number(active))
}

impl Diagnosis for PolicyChangeError {
    fn kind(&self) -> ErrorKind {
        match self {
            Self::Client(error) => error.kind(),
            Self::NotPending(_) => ErrorKind::Failed,
            Self::IncompleteTarget(_) => ErrorKind::Configuration,
            Self::UnknownTarget(_)
            | Self::Invalid(_)
            | Self::FixedSettings(..)
            | Self::InvalidTargets(_)
            | Self::RefusedWithoutRemovedTargets(_)
            | Self::Overtaken => ErrorKind::Refused,
        }
    }

    fn next_step(&self) -> Option<String> {
        let step = match self {
            Self::Client(error) => return error.next_step(),
            Self::Invalid(_) | Self::InvalidTargets(_) => return None,
            Self::FixedSettings(entries, rules) if entries.iter().any(lowers_rules) => {
                let number = rules.number();
                return Some(format!(
                    "a cluster cannot return to older rules: set `rules = {number}` under [cycle], then run \
                     `quorate policy diff FILE` before you apply it, because defaults such as `if_worse` differ"
                ));
            }
            Self::FixedSettings(_, rules) if rules.reconfigures_within_an_epoch() => {
                "this change needs a new epoch: `quorate cluster propose --help`"
            }
            // Only older rules get here, under which targets and timing are fixed for an epoch.
            Self::UnknownTarget(_) | Self::FixedSettings(..) => {
                "changing timing parameters, targets or their limits needs a new root; start from the output of \
                 `quorate policy show`"
            }
            Self::IncompleteTarget(_) => {
                "a new target needs `owner` and `agent`; set `agent` to the public key that `quorate key new` creates \
                 on the agent's machine"
            }
            Self::RefusedWithoutRemovedTargets(_) => {
                "if the file adds a target that was removed earlier, upgrade the replicas first: they could not \
                 report which targets were removed"
            }
            Self::Overtaken => "compare again with `quorate policy diff FILE`",
            Self::NotPending(_) => "ask an operator who signed it to run `quorate policy apply` again",
        };
        Some(step.to_owned())
    }
}
