//! The events that a replica emits, one line each, for operators and for programs.
//!
//! Events are informational. No decision depends on them, and they may be dropped if the reader is too slow.

use serde::{Deserialize, Serialize};
use std::fmt;

use quorate_consensus::certify::{EndorsementSubject, SubjectKind};
use quorate_cycle::CycleAlarm;
use quorate_documents::{
    finding::Symptom, genesis::format_truncated_names, plan::DesiredState, receipt::ReceiptOutcome,
};
use quorate_knowledge::{conduct::ConductFact, evidence::EvidenceKind};
use quorate_types::{CycleNumber, Digest, Epoch, Height, TargetId, UnixMillis, WindowIndex};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum ReplicaEvent {
    /// The replica has started and is participating in the cluster.
    Ready {
        replica: String,
        /// The URL of the replica's API and ingest endpoint.
        http: String,
        /// The newest committed height, recovered from the journal.
        height: Height,
    },
    /// A window was closed, and its merged contents can no longer change.
    WindowFinal {
        replica: String,
        cycle: CycleNumber,
        window: WindowIndex,
        /// The end time of the window.
        close_ms: UnixMillis,
        /// The agreed time at which the window was closed.
        agreed_ms: UnixMillis,
        /// Whether a quorum of replicas reported the window.
        confirmed: bool,
        /// The number of reports logged for the window.
        reports: usize,
        /// The number of series across the window's reports.
        series: usize,
    },
    /// Analysis produced a finding.
    Found {
        replica: String,
        cycle: CycleNumber,
        /// The policy that produced the finding. Absent for findings about the control loop itself, and for
        /// findings that the metrics contradict an agent's receipt.
        policy: Option<String>,
        /// If the metrics contradict what an agent reported in a receipt, a description of the target, the
        /// series and that receipt.
        claim: Option<String>,
        symptom: String,
        /// The observed value: `low..high`, or one number if both bounds are equal.
        observed: Option<String>,
        /// The value that `observed` was compared with.
        against: Option<String>,
        /// The end time of the window.
        close_ms: UnixMillis,
    },
    PlanDerived {
        replica: String,
        cycle: CycleNumber,
        target: TargetId,
        from: DesiredState,
        /// The state that the plan requests.
        to: DesiredState,
        /// SHA-256 of the plan's body.
        digest: Digest,
    },
    /// A quorum endorsed the plan that this replica derived.
    PlanCertified {
        replica: String,
        cycle: CycleNumber,
        /// SHA-256 of the plan's body.
        digest: Digest,
        /// The replicas that signed the certificate.
        signers: Vec<String>,
    },
    /// A plan was logged and takes effect.
    PlanLogged {
        replica: String,
        cycle: CycleNumber,
        target: TargetId,
        /// SHA-256 of the plan's body.
        digest: Digest,
        /// The replicas that signed the certificate.
        signers: Vec<String>,
        /// Milliseconds from the end of the window until the plan was logged, by this replica's clock.
        since_close_ms: u64,
    },
    ReceiptLogged {
        replica: String,
        target: TargetId,
        seq: CycleNumber,
        /// The outcome that the agent reported for the plan.
        outcome: ReceiptOutcome,
        /// The target's state after the agent handled the plan.
        after: DesiredState,
    },
    /// The quorum evaluated the effect of a plan.
    EffectSettled {
        replica: String,
        /// The target that the plan changed.
        target: TargetId,
        seq: CycleNumber,
        /// The plan's effect: `better`, `worse` or `inconclusive`.
        effect: String,
    },
    /// An operator's request takes effect.
    OperatorRequest {
        replica: String,
        operator: String,
        /// SHA-256 of the request's body.
        digest: Digest,
        /// A human-readable description of the request.
        request: String,
    },
    /// An operator's request was committed but refused, so it had no effect.
    OperatorRequestRefused {
        replica: String,
        operator: String,
        /// SHA-256 of the request's body.
        digest: Digest,
        why: String,
    },
    PoliciesChanged {
        replica: String,
        /// The number of policies now in force.
        count: usize,
        /// The digest of the new policies.
        policies: Digest,
        signed_by: Vec<String>,
        /// The targets that were added or whose limits changed.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        targets: Vec<TargetId>,
    },
    /// The epoch ended because the owners signed a new root.
    EpochEnded {
        replica: String,
        next: Epoch,
        /// The number of replicas in the next epoch.
        replicas: usize,
    },
    /// A quorum certified this replica's state.
    Checkpoint {
        replica: String,
        /// The height of the last block included in the state.
        height: Height,
        /// The state's root hash, which is the same on all replicas.
        state: Digest,
    },
    /// The replica installed a certified state that it fetched from its peers.
    Installed {
        replica: String,
        /// The height of the last block included in the state.
        height: Height,
        /// The state's root hash.
        state: Digest,
    },
    /// A replica is proven to have broken a rule.
    Evidence {
        replica: String,
        /// The replica whose key signed the offending statements.
        offender: String,
        kind: EvidenceKind,
        /// A description of what the offender's signed statements refer to.
        about: String,
        /// SHA-256 of the evidence.
        digest: Digest,
    },
    /// The committee's agreed assessment of its members' conduct has changed.
    Conduct {
        replica: String,
        /// The change in the conduct assessment.
        fact: ConductFact,
    },
    /// The replica raised an alarm that needs an operator's attention.
    Alarm {
        replica: String,
        /// The replica that the alarm is about.
        by: String,
        /// A human-readable description of the alarm.
        detail: String,
    },
}

/// Formats a finding's numbers, starting with a colon. Returns an empty string if it has none.
///
/// The wording is neutral because the meaning of `against` varies. For a threshold, it is the trigger value
/// in the symptom's first window, and the recovery value in later windows. Without an observed value it is
/// the longest allowed time without activity, in seconds: no samples for `absent`, and no increase for
/// `inactive`.
#[must_use]
pub fn format_observation(observed: Option<&str>, against: Option<&str>) -> String {
    match (observed, against) {
        (Some(observed), Some(against)) => format!(": {observed}, compared with {against}"),
        (Some(observed), None) => format!(": {observed}"),
        (None, Some(allowed)) => format!(": no activity for longer than {allowed} s"),
        (None, None) => String::new(),
    }
}

/// Formats a finding's numbers like [`format_observation`], and explains a `disputed` symptom, whose observed
/// range is too wide for a decision.
#[must_use]
pub fn finding_details(symptom: &str, observed: Option<&str>, against: Option<&str>) -> String {
    // A capacity finding is compared with a limit only while a bottleneck sets one. Otherwise `against` is 0.
    let against = against.filter(|value| symptom != Symptom::Capacity.as_str() || *value != "0");
    let mut details = format_observation(observed, against);
    if symptom == Symptom::Disputed.as_str() {
        details.push_str(
            "; the value is known only as a range that is too wide to evaluate the condition (because \
                 replica reports differ, a histogram bucket is wide or samples were lost)",
        );
    }
    details
}

/// Describes an alarm for operators: which document two replicas, or this replica at two times, derived
/// differently.
#[must_use]
pub(crate) fn describe_alarm(alarm: &CycleAlarm) -> String {
    let name = |subject: &EndorsementSubject| match subject.kind {
        SubjectKind::Plan => format!("plan {} for {}", subject.number, subject.of),
        SubjectKind::Head => format!("head {} of shard {}", subject.number, subject.of),
        SubjectKind::Advice => format!("shadow-mode plan {} of policy {}", subject.number, subject.of),
    };
    match alarm {
        CycleAlarm::Disagreement { subject, by, theirs, ours: Some(ours) } => {
            format!("{by} signed the digest {theirs} for {}, but this replica derived {ours}", name(subject))
        }
        CycleAlarm::Disagreement { subject, by, theirs, ours: None } => {
            format!("{by} signed the digest {theirs} for {}, but this replica derived nothing", name(subject))
        }
        CycleAlarm::OwnContradiction { subject, endorsed, derived } => format!(
            "{} had the digest {endorsed} when this replica signed it, but now has the digest \
                 {derived}; refusing to sign it again",
            name(subject)
        ),
    }
}

const fn outcome_name(outcome: &ReceiptOutcome) -> &'static str {
    match outcome {
        ReceiptOutcome::Applied {} => "applied",
        ReceiptOutcome::Noop {} => "nothing to do",
        ReceiptOutcome::Refused { .. } => "refused",
        ReceiptOutcome::Reverted {} => "reverted",
        ReceiptOutcome::Partial {} => "applied in part",
    }
}

impl fmt::Display for ReplicaEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready { replica, http, height } => write!(f, "{replica} ready: {http}, height {height}"),
            Self::WindowFinal { replica, cycle, window, confirmed, reports, series, .. } => {
                let how = if *confirmed { "final" } else { "closed unconfirmed" };
                write!(
                    f,
                    "{replica} cycle {cycle}: window {window} {how}, {reports} reports, {series} series"
                )
            }
            Self::Found { replica, cycle, policy, claim, symptom, observed, against, .. } => {
                let about = policy.as_deref().or(claim.as_deref()).unwrap_or("about the cluster");
                let seen = finding_details(symptom, observed.as_deref(), against.as_deref());
                write!(f, "{replica} cycle {cycle}: finding {symptom} ({about}){seen}")
            }
            Self::PlanDerived { replica, cycle, target, from, to, digest } => {
                write!(f, "{replica} cycle {cycle}: derived {target} {from} -> {to}, plan {digest:?}")
            }
            Self::PlanCertified { replica, cycle, digest, signers } => {
                write!(f, "{replica} cycle {cycle}: plan {digest:?} certified by {}", signers.join(" "))
            }
            Self::PlanLogged { replica, cycle, target, digest, signers, since_close_ms } => write!(
                f,
                "{replica} cycle {cycle}: plan {digest:?} for {target} logged {since_close_ms} ms after its \
                 window, signed by {}",
                signers.join(" ")
            ),
            Self::ReceiptLogged { replica, target, seq, outcome, after } => {
                let outcome = outcome_name(outcome);
                write!(f, "{replica} receipt for plan {seq} of {target}: {outcome}, target is now {after}")
            }
            Self::EffectSettled { replica, target, seq, effect } => {
                write!(f, "{replica} evaluated the effect of plan {seq} of {target}: {effect}")
            }
            Self::OperatorRequest { replica, operator, request, .. } => {
                write!(f, "{replica} operator {operator}: {request}")
            }
            Self::OperatorRequestRefused { replica, operator, why, .. } => {
                write!(f, "{replica} refused a request from operator {operator}: {why}")
            }
            Self::PoliciesChanged { replica, count, policies, signed_by, targets } => {
                let signers = signed_by.join(", ");
                write!(f, "{replica} in force: {count} policies ({policies:?})")?;
                match targets.as_slice() {
                    [] => {}
                    [target] => write!(f, ", target {target} changed")?,
                    more => write!(f, ", targets {} changed", format_truncated_names(more))?,
                }
                write!(f, ", signed by {signers}")
            }
            Self::EpochEnded { replica, next, replicas } => {
                write!(f, "{replica} moves to epoch {next}, with {replicas} replicas")
            }
            Self::Checkpoint { replica, height, state } => {
                write!(f, "{replica} checkpoint at height {height}, state {state:?}")
            }
            Self::Installed { replica, height, state } => {
                write!(
                    f,
                    "{replica} continues from height {height}, after downloading the state {state:?} from \
                     its peers"
                )
            }
            Self::Conduct { replica, fact } => write!(f, "{replica}: {fact}"),
            Self::Evidence { replica, offender, kind, about, .. } => {
                write!(f, "{replica} EVIDENCE against {offender}: {}, {about}", kind.as_str())
            }
            Self::Alarm { replica, by, detail } => write!(f, "{replica} ALARM about {by}: {detail}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Digest, ReplicaEvent, finding_details};

    #[test]
    fn a_policy_change_without_targets_can_be_read_back() {
        let event = ReplicaEvent::PoliciesChanged {
            replica: "r0".to_owned(),
            count: 1,
            policies: Digest::ZERO,
            signed_by: vec!["ana".to_owned()],
            targets: Vec::new(),
        };
        let json = serde_json::to_string(&event).expect("it serializes");
        assert_eq!(serde_json::from_str::<ReplicaEvent>(&json).expect(&json), event);
    }

    #[test]
    fn finding_details_describe_the_compared_value_in_neutral_words() {
        assert_eq!(finding_details("threshold", Some("50"), Some("30")), ": 50, compared with 30");
        assert_eq!(finding_details("absence", None, Some("30")), ": no activity for longer than 30 s");
    }

    #[test]
    fn a_disputed_finding_names_every_possible_cause() {
        assert_eq!(
            finding_details("disputed", Some("1..5"), Some("2")),
            ": 1..5, compared with 2; the value is known only as a range that is too wide to evaluate \
                 the condition (because replica reports differ, a histogram bucket is wide or samples were \
                 lost)"
        );
    }
}
