//! Reports the result of an operator's signature on a motion, which is a proposal that operators vote on.
//!
//! Invariant: a motion is reported as passed only if no signature is missing.

use serde::Serialize;
use std::fmt;

use quorate_knowledge::conduct::{Motion, OpenMotion, comma_separated};
use quorate_types::Digest;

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
            open.map_or_default(|open| (Vec::from_iter(open.signed_for), open.missing));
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
