//! Constructors for types with private fields, for use in other crates' tests.

use crate::{HotStuffSafety, QuorumCertificate};
use quorate_types::View;

/// Returns the safety record of a replica that has signed nothing.
pub fn empty_safety(high_qc: QuorumCertificate) -> HotStuffSafety {
    HotStuffSafety {
        vote: None,
        timeout: None,
        proposal: None,
        proposed: View::ZERO,
        checkpoints: Vec::new(),
        high_qc,
        high_tc: None,
        forgotten: None,
    }
}
