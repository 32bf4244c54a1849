//! Displays a plan that waits for approval.

use std::fmt;

use crate::output::Printed;
use quorate_client::{
    pending_plan::{PendingPlanEvent, PlanContext},
    text::{ApprovalProgress, describe_reason},
};
use quorate_documents::policy::Risk;
use quorate_explain::text::{describe_change, format_date};

impl fmt::Display for Printed<'_, PendingPlanEvent> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PendingPlanEvent { digest, plan, awaits, others, signers, context } = self.0;
        let risk = match plan.risk {
            Risk::Low => "low",
            Risk::Medium => "medium",
            Risk::High => "high",
        };
        writeln!(
            f,
            "plan {} for {}, {risk} risk, certified by {}",
            plan.seq,
            plan.target,
            signers.join(", ")
        )?;
        writeln!(f, "  digest     {digest}")?;
        match context {
            Some(PlanContext { policy, indicator, reading, condition, finding }) => {
                let read_at = format_date(plan.issued_at);
                writeln!(f, "  policy     {policy}\n  reading    {reading} ({indicator}), as of {read_at}")?;
                writeln!(f, "  condition  {condition}\n  found      {finding}")?;
            }
            None => writeln!(
                f,
                "  policy     {:?}; no replica has the readings of this plan any more",
                plan.policy
            )?,
        }
        let change = describe_change(plan.preconditions.state, plan.desired, Some(&plan.limits));
        writeln!(f, "  changes    {change}, because of {}", describe_reason(plan.reason))?;
        writeln!(f, "  rollback   {}", plan.rollback)?;
        writeln!(
            f,
            "  issued     {}, expires {}",
            format_date(plan.issued_at),
            format_date(plan.expires_at)
        )?;
        write!(f, "  approvals  {}", ApprovalProgress(awaits))?;
        // This operator's approval alone would not be enough, so show who else can approve.
        if awaits.missing_count() > 1 {
            let others = Vec::from_iter(others.iter().map(String::as_str)).join(", ");
            write!(f, "; operators of these owners can also approve: {others}")?;
        }
        Ok(())
    }
}
