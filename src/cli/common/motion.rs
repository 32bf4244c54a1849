//! Reports the result of an operator's signature on a motion, which is a proposal that operators vote on.
//!
//! Invariant: a motion is reported as passed only if no signature is missing.

use serde::Serialize;
use std::fmt;

use crate::Failure;
use quorate_knowledge::conduct::{Motion, OpenMotion, ReplicaSummary, comma_separated};
use quorate_types::Digest;

/// Looks up `motion`, a proposal that operators vote on, among the pending proposals in `open`. Returns
/// `None` if it is no longer pending because it has passed.
///
/// # Errors
/// Returns [`Failure`] with code 4 if a motion to lift a quarantine is no longer pending but the replica's
/// conduct record was not cleared, which means that new evidence cancelled the motion (rule COND-M2).
pub(crate) fn find_pending_motion(
    motion: &Motion,
    open: Vec<OpenMotion>,
    replicas: &[ReplicaSummary],
) -> Result<Option<OpenMotion>, Failure> {
    let open = open.into_iter().find(|open| open.motion == *motion);
    if let (None, Motion::Lift { replica }) = (&open, motion)
        && replicas.get(replica.as_usize()).is_some_and(|summary| summary.quarantines > 0)
    {
        return Err(Failure::refusal_error(anyhow::anyhow!(
            "new evidence against {replica} has cancelled the operators' vote to lift its quarantine"
        ))
        .with_hint(format!("inspect the evidence with `quorate replica show {replica}`")));
    }
    Ok(open)
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "motion")]
pub(crate) struct MotionSignedEvent {
    motion: Motion,
    request: Digest,
    /// The owners whose operators have voted for the proposal. Filled in only while the proposal needs more
    /// votes.
    signed_for: Vec<String>,
    /// The number of additional owners whose operators must vote for the proposal. 0 if it has passed.
    missing: usize,
}

impl MotionSignedEvent {
    pub(crate) fn new(motion: Motion, request: Digest, open: Option<OpenMotion>) -> Self {
        let (signed_for, missing) =
            open.map(|open| (Vec::from_iter(open.signed_for), open.missing)).unwrap_or_default();
        Self { motion, request, signed_for, missing }
    }
}

impl fmt::Display for MotionSignedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { motion, signed_for, missing, .. } = self;
        match missing {
            0 => write!(f, "vote passed: {motion}"),
            1 => write!(
                f,
                "signed by operators of {}: {motion}\n  next: an operator of 1 more owner must run the \
                     same command",
                comma_separated(signed_for)
            ),
            _ => write!(
                f,
                "signed by operators of {}: {motion}\n  next: operators of {missing} more owners must \
                     run the same command",
                comma_separated(signed_for)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::find_pending_motion;
    use crate::ExitCode;
    use quorate_knowledge::conduct::{Motion, OpenMotion, ReplicaSummary};
    use quorate_types::{Millis, ReplicaIndex};

    #[test]
    fn a_quarantine_lift_cancelled_by_evidence_is_not_reported_as_passed() {
        let replica = ReplicaIndex::new(0);
        let lift = Motion::Lift { replica };
        let waiting = OpenMotion { motion: lift.clone(), signed_for: ["acme".into()].into(), missing: 2 };
        let after = |open, quarantines| {
            let summary = ReplicaSummary {
                replica,
                owner: "acme".into(),
                standing: 40,
                patterns: vec![],
                offences: vec![],
                responses: [].into(),
                quarantines,
                quarantine_left_ms: Millis::ZERO,
            };
            find_pending_motion(&lift, open, &[summary]).map_err(|failure| failure.code())
        };
        assert_eq!(after(vec![waiting.clone()], 1), Ok(Some(waiting)));
        assert_eq!(after(vec![], 0), Ok(None));
        assert_eq!(after(vec![], 1), Err(ExitCode::Refused));
    }
}
