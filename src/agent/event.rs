//! The events that a running agent emits, as human-readable lines or as JSON.
//!
//! Invariant: events contain no secrets and no text from telemetry.

use serde::{Deserialize, Serialize};
use std::{fmt, path::PathBuf};

use crate::fault::ResponseFaultKind;
use quorate_documents::{plan::DesiredState, receipt::Refusal};
use quorate_types::{CycleNumber, Digest, Epoch, HeadNumber, KeyId, TargetId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum AgentEvent {
    /// A single-target agent has started.
    Started {
        /// The target that the agent serves.
        target: TargetId,
        /// The number of replicas that the agent polls.
        replicas: usize,
        /// The number of replicas that must respond before the agent acts.
        needed: usize,
    },
    /// An agent with many targets has started, or the number of targets listed in the cluster's heads has
    /// changed.
    Serving {
        /// The number of targets that the agent serves.
        targets: usize,
        /// The number of targets in the heads that the agent does not serve.
        others: usize,
        /// The patterns in the config file that have matched no target. Empty before the first head arrives.
        unmatched: Vec<String>,
    },
    /// The agent is not allowed to serve this target, or cannot serve it until it is restarted.
    NotServed { error: String },
    /// A setting was overridden, or a check could not be performed.
    Warning {
        /// The problem and how to fix it.
        message: String,
    },
    /// The number of responding replicas has changed.
    Answers {
        answered: usize,
        /// The number of replicas that must respond.
        needed: usize,
    },
    /// A replica sent an invalid response or none. Emitted on the 1st, 2nd, 4th, 8th (and so on) occurrence
    /// per replica and kind of fault.
    ReplicaFault {
        replica: String,
        kind: ResponseFaultKind,
        /// The number of times that this replica has had this kind of fault since the agent started.
        count: u64,
        /// A description of the replica's latest faulty response.
        why: String,
    },
    /// A new epoch has started, and its root is a valid successor of the current root.
    NextEpoch { epoch: Epoch },
    /// A document certified by the quorum cannot be used.
    DocumentRefused { why: String },
    /// The agent has verified that a plan is certified, is recent enough to apply, and stays within the
    /// target's limits.
    Verified {
        seq: CycleNumber,
        signers: Vec<KeyId>,
        replicas: usize,
        /// The number of the head that references the plan.
        head: HeadNumber,
    },
    /// The actuator has requested the change on the target.
    Applied { seq: CycleNumber, before: DesiredState, state: DesiredState },
    /// The target was read back after a change.
    ReadBack {
        /// The sequence number of the plan that caused the change.
        seq: CycleNumber,
        state: DesiredState,
    },
    /// The target was already in the plan's desired state.
    AlreadyThere { seq: CycleNumber, state: DesiredState },
    /// A certified plan was not applied.
    PlanRefused { seq: CycleNumber, why: Refusal },
    TakenBack {
        seq: CycleNumber,
        why: RollbackReason,
        /// The target's state after the rollback.
        state: DesiredState,
    },
    /// The target was changed externally after a plan was applied. The agent does not undo that change.
    Moved {
        /// The sequence number of the applied plan.
        seq: CycleNumber,
        /// The state that the plan had set.
        before: DesiredState,
        state: DesiredState,
    },
    /// The target could not be read or changed.
    TargetFailed {
        /// The plan's sequence number, or 0 if a periodic read of the target's state failed.
        seq: CycleNumber,
        error: String,
    },
    /// Enough replicas have committed a receipt.
    ReceiptSent {
        /// The number of replicas that accepted the receipt.
        replicas: usize,
    },
    /// Too few replicas accepted a receipt, so the agent will resend it.
    ReceiptDelayed {
        /// The number of replicas that accepted the receipt.
        replicas: usize,
        /// The number of replicas that must accept the receipt.
        needed: usize,
        /// The error from one of the replicas that did not accept the receipt.
        error: String,
    },
    /// A plan was only partly applied. The applied part is not rolled back.
    DoneInPart { seq: CycleNumber },
    /// The queue of unsent receipts was full, so the oldest unsent receipt was dropped. Later receipts also
    /// report the loss.
    ReceiptLost {
        /// The total number of receipts that this agent has ever dropped.
        lost: u64,
    },
    /// The reason why the agent is idle has changed.
    Idle {
        /// The reason why the agent is now idle.
        why: String,
    },
    /// The agent is stopping because two certified documents contradict each other.
    Equivocation {
        /// The digest that identifies the pair of conflicting documents. After investigating, an operator
        /// passes it to `quorate agent clear`.
        contradiction: Digest,
        /// The directory where the two conflicting documents are saved.
        folder: PathBuf,
    },
}

/// An event from a fleet agent, with the target that it concerns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetEvent {
    #[serde(flatten)]
    pub event: AgentEvent,
    /// The target that the event concerns, or `None` if it concerns all targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetId>,
}

impl From<AgentEvent> for TargetEvent {
    fn from(event: AgentEvent) -> Self {
        Self { event, target: None }
    }
}

impl fmt::Display for TargetEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(target) = &self.target {
            write!(f, "{target}: ")?;
        }
        self.event.fmt(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RollbackReason {
    /// The agent has received no new head for too long, and the plan's `on_stale` setting requires a rollback
    /// in that case.
    Stale,
    /// After the change, the target was in neither its previous state nor the requested one.
    LandedElsewhere,
}

impl fmt::Display for AgentEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started { target, replicas, needed } => {
                write!(
                    f,
                    "agent of {target}: polling {replicas} replicas, of which {needed} must respond \
                     before the agent acts"
                )
            }
            Self::Serving { targets, others, unmatched } => {
                write_serving_summary(f, *targets, *others, unmatched)
            }
            Self::NotServed { error } => write!(f, "not served by this agent: {error}"),
            Self::Warning { message } => write!(f, "warning: {message}"),
            Self::Answers { answered, needed } => {
                write!(f, "{answered} replicas are responding, {needed} are needed")
            }
            Self::ReplicaFault { replica, kind, count, why } => {
                write!(f, "{replica}: {kind} ({count} so far): {why}")
            }
            Self::NextEpoch { epoch } => write!(f, "epoch {epoch} has started: switching to its root"),
            Self::DocumentRefused { why } => write!(f, "rejected a document signed by the quorum: {why}"),
            Self::Verified { seq, signers, replicas, head } => {
                write!(
                    f,
                    "verified plan {seq} under head {head} ({} of {replicas} signatures:",
                    signers.len()
                )?;
                signers.iter().try_for_each(|signer| write!(f, " {signer:?}"))?;
                f.write_str(")")
            }
            Self::Applied { seq, before, state } => write!(f, "applied plan {seq}: {before} -> {state}"),
            Self::ReadBack { seq: _, state } => write!(f, "read back {state} from the target"),
            Self::AlreadyThere { seq, state } => {
                write!(f, "plan {seq} changes nothing: the target's state is already {state}")
            }
            Self::PlanRefused { seq, why } => write!(f, "refused plan {seq}: {}", describe_refusal(*why)),
            Self::TakenBack { seq, why, state } => {
                let why = match why {
                    RollbackReason::Stale => "the newest head from the replicas is stale",
                    RollbackReason::LandedElsewhere => "the target ended up in an unexpected state",
                };
                write!(f, "rolled back plan {seq} because {why}: the target's state is now {state}")
            }
            Self::Moved { seq, before, state } => {
                write!(f, "someone else has changed the target since plan {seq}: {before} -> {state}")
            }
            Self::TargetFailed { seq: CycleNumber::ZERO, error } => f.write_str(error),
            Self::TargetFailed { seq, error } => write!(f, "plan {seq}: {error}"),
            Self::ReceiptSent { replicas } => write!(f, "receipt sent to {replicas} replicas"),
            Self::ReceiptDelayed { replicas, needed, error } => {
                write!(
                    f,
                    "receipt accepted by {replicas} replicas, {needed} are needed; trying again ({error})"
                )
            }
            Self::DoneInPart { seq } => {
                write!(f, "plan {seq} was only partly applied; the applied part is not rolled back")
            }
            Self::ReceiptLost { lost } => {
                write!(f, "too many unsent receipts: dropped the oldest ({lost} dropped so far)")
            }
            Self::Idle { why } => f.write_str(why),
            Self::Equivocation { contradiction, folder: directory } => write!(
                f,
                "stopping: the quorum signed two different documents with the same sequence number \
                     (contradiction ID {contradiction}; both documents are saved in {})",
                directory.display()
            ),
        }
    }
}

/// Writes how many of the cluster's targets the agent serves. `others` counts those that it does not serve,
/// and `unmatched` has the configured name patterns that match no target.
fn write_serving_summary(
    f: &mut fmt::Formatter<'_>,
    targets: usize,
    others: usize,
    unmatched: &[String],
) -> fmt::Result {
    if targets + others == 0 {
        return f.write_str("waiting for the first heads, which list the targets");
    }
    write!(f, "serving {targets} of {} targets", targets + others)?;
    match unmatched {
        [] => Ok(()),
        // Four or more patterns are abbreviated.
        [first, second, _, _, ..] => {
            write!(f, "; no target matches {first}, {second} and {} more patterns", unmatched.len() - 2)
        }
        few => write!(f, "; no target matches {}", few.join(", ")),
    }
}

const fn describe_refusal(why: Refusal) -> &'static str {
    match why {
        Refusal::Expired => "it has expired",
        Refusal::Precondition => "the target is not in the state that the plan requires as its precondition",
        Refusal::TargetFailed => "the target could not be read or changed",
        Refusal::Limits => "its change is outside the limits that the plan itself states",
        Refusal::Contradiction => "the quorum signed two different documents with the same sequence number",
    }
}

#[cfg(test)]
mod tests {
    use super::AgentEvent;
    use quorate_documents::plan::DesiredState;
    use quorate_types::{CycleNumber, Digest, HeadNumber};

    #[test]
    fn events_format_as_text_and_as_json() {
        let verified = AgentEvent::Verified {
            seq: CycleNumber::new(37),
            signers: vec![Digest::ZERO, Digest::ZERO],
            replicas: 4,
            head: HeadNumber::new(8),
        };
        assert_eq!(
            verified.to_string(),
            "verified plan 37 under head 8 (2 of 4 signatures: 00000000.. 00000000..)"
        );
        let applied = AgentEvent::Applied {
            seq: CycleNumber::new(37),
            before: DesiredState::Slots { slots: 3 },
            state: DesiredState::Slots { slots: 6 },
        };
        assert_eq!(applied.to_string(), "applied plan 37: 3 slots -> 6 slots");
        let json = serde_json::to_value(&applied).expect("it has a JSON form");
        assert_eq!(json["event"], "applied");
        assert_eq!(json["state"]["slots"], 6);
    }
}
