//! What became of an operator's signature for a motion. Invariant: "carried" is said only when no signature is missing.

use serde::Serialize;
use std::fmt;

use crate::{
    knowledge::conduct::{Motion, OpenMotion, listed},
    types::Digest,
};

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "motion")]
pub(super) struct Seconded {
    motion: Motion,
    request: Digest,
    /// For which owners it is signed, while it waits.
    signed_for: Vec<String>,
    /// How many more owners' operators must sign; 0 when it is carried.
    missing: usize,
}

impl Seconded {
    pub(super) fn of(motion: Motion, request: Digest, open: Option<OpenMotion>) -> Self {
        let (signed_for, missing) =
            open.map(|open| (Vec::from_iter(open.signed_for), open.missing)).unwrap_or_default();
        Self { motion, request, signed_for, missing }
    }
}

impl fmt::Display for Seconded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { motion, signed_for, missing, .. } = self;
        match missing {
            0 => write!(f, "carried: {motion}"),
            1 => write!(
                f,
                "signed for {}: {motion}\n  next: an operator of 1 more owner runs the same command",
                listed(signed_for)
            ),
            _ => write!(
                f,
                "signed for {}: {motion}\n  next: operators of {missing} more owners run the same command",
                listed(signed_for)
            ),
        }
    }
}
