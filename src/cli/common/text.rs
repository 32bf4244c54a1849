//! Text formatting that several commands share: modes, plan reasons, pending approvals and tables.
//!
//! Nothing here uses the network. Invariant: this text is for people only. Programs read the JSON records.

use std::fmt;

use quorate_api::status::AwaitedApprovals;
use quorate_documents::{head::Mode, plan::PlanReason};
use quorate_types::Utc;

/// Returns the display name of a mode.
pub(crate) const fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Act => "active",
        Mode::Waiting => "waiting",
        Mode::Hold => "hold",
        Mode::Revoked => "revoked",
    }
}

/// Describes the reason for a plan, as a phrase that follows "because of".
pub(crate) const fn describe_reason(reason: PlanReason) -> &'static str {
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

/// Parses the reason for a stop or a proposal.
pub(crate) fn parse_reason(text: &str) -> Result<String, String> {
    quorate_knowledge::proposal::check_reason(text).map(|()| text.to_owned())
}

/// Displays the approvals that a plan has received and needs, and their deadline.
pub(crate) struct ApprovalProgress<'a>(pub(crate) &'a AwaitedApprovals);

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

/// Writes a table with a header row. Each column is as wide as its widest cell.
pub(crate) fn write_table(
    f: &mut fmt::Formatter<'_>,
    heading: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> fmt::Result {
    let rows: Vec<Vec<String>> =
        [heading.iter().map(|cell| (*cell).to_owned()).collect()].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    rows.iter().try_for_each(|row| {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        writeln!(f, "{}", cells.join("  ").trim_end())
    })
}
