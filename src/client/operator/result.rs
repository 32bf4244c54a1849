//! The result of a committed request, with the modes of its targets from certified heads.

use serde::Serialize;
use std::fmt;

use crate::text::mode_name;
use quorate_documents::{
    certified::Certified,
    head::{Head, Mode},
};
use quorate_explain::text::format_time;
use quorate_knowledge::operator_request::{OperatorAction, TargetSelection};
use quorate_types::{Digest, HeadNumber, Height, Shard, TargetId, UnixMillis};

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "ordered")]
pub struct RequestCommittedEvent {
    pub(super) request: OperatorAction,
    pub(super) digest: Digest,
    pub(super) operator: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) height: Option<Height>,
    pub(super) said_by: usize,
    pub(super) asked: usize,
    pub(super) root_pinned: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) root_served_by: Option<usize>,
    pub(super) targets: Vec<TargetModeLine>,
    /// Whether the stop was committed without its reason and end, because the rules do not support them.
    #[serde(skip)]
    pub lacks_stop_details: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct TargetModeLine {
    pub(super) target: TargetId,
    mode: Mode,
    shard: Shard,
    head: HeadNumber,
    time_ms: UnixMillis,
    signers: usize,
}

impl RequestCommittedEvent {
    /// Returns whether the request is a stop, and one of its targets was resumed before the next head.
    pub fn is_undone_stop(&self) -> bool {
        self.request.stopped_targets().is_some() && self.targets.iter().any(|line| line.mode < Mode::Hold)
    }
}

impl fmt::Display for RequestCommittedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request, operator, height, said_by: confirmed_by, asked, root_served_by, targets, .. } =
            self;
        // A result has no height if the same request was committed earlier.
        let when = match height {
            Some(_) => "committed",
            None => "already in effect (`quorate status` shows the current state)",
        };
        write!(f, "operator {operator}: {request}: {when}, confirmed by {confirmed_by} of {asked} replicas")?;
        for TargetModeLine { target, mode, time_ms, signers, .. } in targets {
            // The head after an approval or a resume may not show `Act` yet, so explain what the target waits
            // for.
            let mode = match (mode, request) {
                (Mode::Act, _) => mode_name(*mode),
                (Mode::Waiting, OperatorAction::Approve { .. }) => "waiting for the remaining approvals",
                (Mode::Waiting, OperatorAction::Reject { .. }) => "waiting for its next plan",
                (Mode::Waiting, OperatorAction::Resume { .. }) => "active; its next plan applies",
                (Mode::Hold, OperatorAction::Resume { .. }) => {
                    "on hold until the next plan, or longer if it still has a stop"
                }
                (Mode::Revoked, OperatorAction::Resume { .. }) => {
                    "revoked until the next plan, or longer if it still has a stop"
                }
                (Mode::Waiting | Mode::Hold | Mode::Revoked, _) => mode_name(*mode),
            };
            write!(f, "\n  {target}: {mode} (signed by {signers} replicas at {})", format_time(*time_ms))?;
        }
        if let Some(served_by) = root_served_by {
            write!(
                f,
                "\n  the root is not pinned: the signatures were verified against the root that {served_by} \
                     of {asked} replicas serve; pin a root with --root"
            )?;
        }
        Ok(())
    }
}

/// Returns the mode of each selected target, with the head that certifies it.
pub(super) fn target_mode_lines(heads: &[Certified<Head>], targets: &TargetSelection) -> Vec<TargetModeLine> {
    let mut lines = Vec::new();
    for head in heads {
        let Head { shard, number, time, targets: entries, .. } = head.document();
        let wanted = entries.iter().filter(|entry| match targets {
            TargetSelection::All(_) => true,
            TargetSelection::These(names) => names.contains(&entry.target),
        });
        lines.extend(wanted.map(|entry| TargetModeLine {
            target: entry.target.clone(),
            mode: entry.mode,
            shard: *shard,
            head: *number,
            time_ms: *time,
            signers: head.signers().len(),
        }));
    }
    lines
}
