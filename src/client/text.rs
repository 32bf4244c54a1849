//! The wording that the command line and the console share: modes, plan reasons and pending approvals.
//!
//! Invariant: this text is for people only. Programs read the JSON records.

use std::fmt;

use quorate_api::status::AwaitedApprovals;
use quorate_documents::{head::Mode, plan::PlanReason};
use quorate_types::Utc;

pub const fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Act => "active",
        Mode::Waiting => "waiting",
        Mode::Hold => "hold",
        Mode::Revoked => "revoked",
    }
}

/// Describes the reason for a plan, as a phrase that follows "because of".
pub const fn describe_reason(reason: PlanReason) -> &'static str {
    match reason {
        PlanReason::Threshold => "a threshold",
        PlanReason::Absence => "missing activity",
        PlanReason::Capacity => "the load",
        PlanReason::Detector => "a detector",
        PlanReason::Expression => "an expression",
        PlanReason::Fallback => "telemetry that was missing, or that the replicas disagreed on, for too long",
        PlanReason::Rollback => "a plan that made things worse, or the end of a hold",
        PlanReason::Proposal => "a proposal",
    }
}

/// Displays the approvals that a plan has received and needs, and their deadline.
#[derive(Debug)]
pub struct ApprovalProgress<'a>(pub &'a AwaitedApprovals);

impl fmt::Display for ApprovalProgress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AwaitedApprovals { needed, of_owner, until_ms, approved_by } = self.0;
        write!(f, "{} of {needed}", approved_by.len())?;
        if *of_owner {
            f.write_str(", including the target's owner")?;
        }
        write!(f, ", until {}", Utc(*until_ms))?;
        let by: Vec<String> =
            approved_by.iter().map(|given| format!("{} ({})", given.operator, given.owner)).collect();
        if by.is_empty() { Ok(()) } else { write!(f, "; approved by {}", by.join(", ")) }
    }
}
