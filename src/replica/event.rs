//! What a replica tells as it happens: one line an event, for people who watch and for programs.
//!
//! It is an account, not an interface of the loop: nothing is decided from it, and an event may be missed when
//! nobody reads fast enough.

use serde::{Deserialize, Serialize};
use std::fmt;

use quorate_consensus::certify::{Subject, SubjectKind};
use quorate_cycle::Alarm;
use quorate_documents::{finding::Symptom, genesis::some_names, plan::DesiredState, receipt::Outcome};
use quorate_knowledge::{conduct::Fact, evidence::EvidenceKind};
use quorate_types::{CycleNumber, Digest, Epoch, Height, TargetId, UnixMillis, WindowIndex};

/// Something that happened at a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum ReplicaEvent {
    /// It takes part.
    Ready {
        /// The replica.
        replica: String,
        /// Where its API and its door for telemetry listen, as a URL.
        http: String,
        /// The newest committed height, read back from its journal.
        height: Height,
    },
    /// A window is final.
    WindowFinal {
        /// The replica.
        replica: String,
        /// The control cycle.
        cycle: CycleNumber,
        /// The window.
        window: WindowIndex,
        /// Its close.
        close_ms: UnixMillis,
        /// Agreed time of its closing.
        agreed_ms: UnixMillis,
        /// Whether a quorum's reports were there.
        confirmed: bool,
        /// How many reports were logged.
        reports: usize,
        /// How many series they hold together.
        series: usize,
    },
    /// Analysis saw something.
    Found {
        /// The replica.
        replica: String,
        /// The control cycle.
        cycle: CycleNumber,
        /// The policy; absent for findings about the loop itself or an agent's claim.
        policy: Option<String>,
        /// What an agent says that the metrics contradict: target, series and receipt.
        claim: Option<String>,
        /// The symptom.
        symptom: String,
        /// What was seen: `low..high`, or one number when they are equal.
        observed: Option<String>,
        /// The value that `observed` was compared with.
        against: Option<String>,
        /// The window's close.
        close_ms: UnixMillis,
    },
    /// This replica derived a plan.
    PlanDerived {
        /// The replica.
        replica: String,
        /// The control cycle.
        cycle: CycleNumber,
        /// The target.
        target: TargetId,
        /// From which state.
        from: DesiredState,
        /// To which state.
        to: DesiredState,
        /// SHA-256 of the plan's body.
        digest: Digest,
    },
    /// A quorum endorsed the plan that this replica derived.
    PlanCertified {
        /// The replica.
        replica: String,
        /// The control cycle.
        cycle: CycleNumber,
        /// SHA-256 of the plan's body.
        digest: Digest,
        /// Whose signatures the certificate holds.
        signers: Vec<String>,
    },
    /// A plan takes effect.
    PlanLogged {
        /// The replica.
        replica: String,
        /// The control cycle.
        cycle: CycleNumber,
        /// The target.
        target: TargetId,
        /// SHA-256 of the plan's body.
        digest: Digest,
        /// Whose signatures the certificate holds.
        signers: Vec<String>,
        /// Milliseconds from the window's close to the logging, by this replica's clock.
        since_close_ms: u64,
    },
    /// A receipt was logged.
    ReceiptLogged {
        /// The replica.
        replica: String,
        /// The target.
        target: TargetId,
        /// The plan's sequence number.
        seq: CycleNumber,
        /// What became of the plan.
        outcome: Outcome,
        /// The target's state after.
        after: DesiredState,
    },
    /// The quorum judged a plan.
    EffectSettled {
        /// The replica.
        replica: String,
        /// The target.
        target: TargetId,
        /// The plan's sequence number.
        seq: CycleNumber,
        /// `better`, `worse` or `inconclusive`.
        effect: String,
    },
    /// An operator's request takes effect.
    OperatorRequest {
        /// The replica.
        replica: String,
        /// The operator.
        operator: String,
        /// SHA-256 of the request's body.
        digest: Digest,
        /// What was asked for, in words.
        request: String,
    },
    /// An operator's request was ordered and changed nothing.
    OperatorRequestRefused {
        /// The replica.
        replica: String,
        /// The operator.
        operator: String,
        /// SHA-256 of the request's body.
        digest: Digest,
        /// Why, in words.
        why: String,
    },
    /// Other policies are in force.
    PoliciesChanged {
        /// The replica.
        replica: String,
        /// How many there are.
        count: usize,
        /// Their digest.
        policies: Digest,
        /// The operators who signed for them.
        signed_by: Vec<String>,
        /// The targets that are new or have other limits.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        targets: Vec<TargetId>,
    },
    /// The owners' next root has ended the epoch.
    EpochEnded {
        /// The replica.
        replica: String,
        /// The next epoch.
        next: Epoch,
        /// How many replicas take part in it.
        replicas: usize,
    },
    /// A quorum certified this replica's state.
    Checkpoint {
        /// The replica.
        replica: String,
        /// The height of the block after which it is the state.
        height: Height,
        /// The state's root: equal at all replicas.
        state: Digest,
    },
    /// The replica goes on from a state that a quorum certified, which its peers gave it.
    Installed {
        /// The replica.
        replica: String,
        /// The height of the block after which it is the state.
        height: Height,
        /// The state's root.
        state: Digest,
    },
    /// A replica is proven to have broken a rule.
    Evidence {
        /// The replica that tells.
        replica: String,
        /// The replica whose key signed.
        offender: String,
        /// What it did.
        kind: EvidenceKind,
        /// What the statements are about.
        about: String,
        /// SHA-256 of the evidence.
        digest: Digest,
    },
    /// The committee holds something else of its members.
    Conduct {
        /// The replica that tells.
        replica: String,
        /// What.
        fact: Fact,
    },
    /// Operators should know.
    Alarm {
        /// The replica.
        replica: String,
        /// The replica that it names.
        by: String,
        /// What it is.
        detail: String,
    },
}

/// Formats a finding's numbers, starting with a colon. Returns an empty string if it has none.
///
/// The wording is neutral because the meaning of `against` varies. For a threshold it is the bound that starts the symptom in the first
/// window, and the bound that ends it afterwards. Without an observed value it is the longest allowed time without
/// activity, in seconds: no samples for `absent`, and no increase for `inactive`.
#[must_use]
pub fn seen(observed: Option<&str>, against: Option<&str>) -> String {
    match (observed, against) {
        (Some(observed), Some(against)) => format!(": {observed}, compared with {against}"),
        (Some(observed), None) => format!(": {observed}"),
        (None, Some(allowed)) => format!(": no activity for longer than {allowed} s"),
        (None, None) => String::new(),
    }
}

/// Formats a finding's numbers like [`seen`], and explains a `disputed` symptom.
#[must_use]
pub fn finding_details(symptom: &str, observed: Option<&str>, against: Option<&str>) -> String {
    let mut details = seen(observed, against);
    if symptom == Symptom::Disputed.as_str() {
        details.push_str(
            "; the range is too wide to decide (differing reports, a histogram bucket or lost samples)",
        );
    }
    details
}

/// An alarm in words.
#[must_use]
pub(crate) fn describe(alarm: &Alarm) -> String {
    let name = |subject: &Subject| match subject.kind {
        SubjectKind::Plan => format!("plan {} for {}", subject.number, subject.of),
        SubjectKind::Head => format!("head {} of shard {}", subject.number, subject.of),
        SubjectKind::Advice => format!("advice {} of {}", subject.number, subject.of),
    };
    match alarm {
        Alarm::Disagreement { subject, by, theirs, ours: Some(ours) } => {
            format!("{by} endorses {theirs} as {}; this replica derived {ours}", name(subject))
        }
        Alarm::Disagreement { subject, by, theirs, ours: None } => {
            format!("{by} endorses {theirs} as {}; this replica derived nothing", name(subject))
        }
        Alarm::OwnContradiction { subject, endorsed, derived } => format!(
            "{} was endorsed as {endorsed} before and is {derived} now: it is not signed again",
            name(subject)
        ),
    }
}

const fn outcome_name(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Applied {} => "applied",
        Outcome::Noop {} => "nothing to do",
        Outcome::Refused { .. } => "refused",
        Outcome::Reverted {} => "reverted",
        Outcome::Partial {} => "applied in part",
    }
}

impl fmt::Display for ReplicaEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready { replica, http, height } => {
                write!(f, "{replica} ready: {http}, height {height}")
            }
            Self::WindowFinal { replica, cycle, window, confirmed, reports, series, .. } => {
                let how = if *confirmed { "final" } else { "closed unconfirmed" };
                write!(
                    f,
                    "{replica} cycle {cycle}: window {window} {how}, {reports} reports, {series} series"
                )
            }
            Self::Found { replica, cycle, policy, claim, symptom, observed, against, .. } => {
                let about = policy.as_deref().or(claim.as_deref()).unwrap_or("the loop");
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
                write!(
                    f,
                    "{replica} receipt for plan {seq} of {target}: {}, now {after}",
                    outcome_name(outcome)
                )
            }
            Self::EffectSettled { replica, target, seq, effect } => {
                write!(f, "{replica} plan {seq} of {target} judged {effect}")
            }
            Self::OperatorRequest { replica, operator, request, .. } => {
                write!(f, "{replica} operator {operator}: {request}")
            }
            Self::OperatorRequestRefused { replica, operator, why, .. } => {
                write!(f, "{replica} refused a request of operator {operator}: {why}")
            }
            Self::PoliciesChanged { replica, count, policies, signed_by, targets } => {
                let signers = signed_by.join(", ");
                write!(f, "{replica} in force: {count} policies ({policies:?})")?;
                match targets.as_slice() {
                    [] => {}
                    [target] => write!(f, ", target {target} as changed")?,
                    more => write!(f, ", targets {} as changed", some_names(more))?,
                }
                write!(f, ", signed by {signers}")
            }
            Self::EpochEnded { replica, next, replicas } => {
                write!(f, "{replica} goes on to epoch {next}, with {replicas} replicas")
            }
            Self::Checkpoint { replica, height, state } => {
                write!(f, "{replica} checkpoint at height {height}, state {state:?}")
            }
            Self::Installed { replica, height, state } => {
                write!(f, "{replica} continues from height {height}, with the state {state:?} from its peers")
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
    use super::finding_details;

    #[test]
    fn a_finding_does_not_claim_to_clear_at_the_bound_that_started_it() {
        assert_eq!(finding_details("threshold", Some("50"), Some("30")), ": 50, compared with 30");
        assert_eq!(finding_details("absence", None, Some("30")), ": no activity for longer than 30 s");
    }

    #[test]
    fn a_disputed_finding_names_every_possible_cause() {
        assert_eq!(
            finding_details("disputed", Some("1..5"), Some("2")),
            ": 1..5, compared with 2; the range is too wide to decide (differing reports, a histogram bucket or lost samples)"
        );
    }
}
