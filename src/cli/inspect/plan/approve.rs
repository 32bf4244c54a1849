//! `quorate plan approve` and `quorate plan reject`: submit an operator's decision on a plan that is waiting
//! for approval.
//!
//! Invariant: the plan's certificate is verified and the plan is printed before the decision is signed.

use serde::Serialize;
use std::{collections::BTreeSet, fmt};

use super::source::PlanName;
use crate::{
    ExitCode, Failure,
    common::{
        operator::{OperatorArguments, OperatorSession},
        text::{ApprovalProgress, describe_reason},
    },
    output::CliOutput,
};
use quorate_api::{client::AwaitingPlan, status::AwaitedApprovals};
use quorate_documents::{
    plan::Plan,
    policy::Risk,
    root::{Operator, Operators},
};
use quorate_knowledge::operator_request::OperatorAction;
use quorate_types::{Digest, Utc};

/// An operator's decision on a pending plan.
#[derive(Clone, Copy, Debug)]
pub(super) enum ApprovalDecision {
    /// Allow agents to apply the plan.
    Approve,
    /// Withdraw the plan.
    Reject,
}

/// Prints the plan, then signs and submits the operator's decision.
///
/// # Errors
/// Returns [`Failure`] with code 4 if no such plan is pending or the request is refused, and 1 if the outcome
/// is unknown.
pub(super) async fn run(
    name: PlanName,
    word: ApprovalDecision,
    arguments: OperatorArguments,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let session = OperatorSession::open(arguments, output).await?;
    let awaiting = session.plans_awaiting_approval().await?;
    let (named, others): (Vec<AwaitingPlan>, Vec<AwaitingPlan>) =
        awaiting.into_iter().partition(|awaiting| name.matches_plan(awaiting.seq, awaiting.plan));
    let [awaiting] = named.as_slice() else { return Err(no_unique_match_error(&name, &named, &others)) };
    let plan = session.fetch_pending_plan(awaiting).await?;
    let operators = session.replicas.root.operators();
    output.event(&PendingPlanEvent::new(plan.document(), awaiting, session.operator(), operators))?;
    let (target, plan) = (awaiting.target.clone(), awaiting.plan);
    session
        .submit_and_report(match word {
            ApprovalDecision::Approve => OperatorAction::Approve { target, plan },
            ApprovalDecision::Reject => OperatorAction::Reject { target, plan },
        })
        .await
}

fn no_unique_match_error(name: &PlanName, named: &[AwaitingPlan], others: &[AwaitingPlan]) -> Failure {
    let list = |plans: &[AwaitingPlan]| {
        let plans =
            plans.iter().map(|AwaitingPlan { target, seq, plan, .. }| format!("{target} {seq} ({plan})"));
        plans.collect::<Vec<_>>().join(", ")
    };
    if !named.is_empty() {
        let error = anyhow::anyhow!("{} plans {name} are waiting for approval: {}", named.len(), list(named));
        return Failure::refusal_error(error).with_hint("select one of these plans by its digest");
    }
    let error = anyhow::anyhow!("no plan {name} is waiting for approval");
    Failure::refusal_error(error).with_hint(if others.is_empty() {
        "no plans are pending; `quorate plan list` lists the plans with their targets' modes".to_owned()
    } else {
        format!("pending plans: {}", list(others))
    })
}

/// The pending plan, printed before the operator's decision is signed.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "awaiting")]
struct PendingPlanEvent<'a> {
    digest: Digest,
    plan: &'a Plan,
    awaits: &'a AwaitedApprovals,
    /// The other owners whose operators can still approve the plan.
    others: BTreeSet<&'a str>,
}

impl<'a> PendingPlanEvent<'a> {
    fn new(
        plan: &'a Plan,
        awaiting: &'a AwaitingPlan,
        me: Option<&Operator>,
        operators: &'a Operators,
    ) -> Self {
        let awaits = &awaiting.awaits;
        let has_approved = |owner: &str| awaits.approved_by.iter().any(|given| given.owner == owner);
        let is_mine = |owner: &str| me.is_some_and(|me| me.owner == owner);
        let others = operators.iter().map(|(_, operator)| operator.owner.as_str());
        let others = others.filter(|owner| !is_mine(owner) && !has_approved(owner)).collect();
        Self { digest: awaiting.plan, plan, awaits, others }
    }
}

impl fmt::Display for PendingPlanEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { digest, plan, awaits, others } = self;
        let risk = match plan.risk {
            Risk::Low => "low",
            Risk::Medium => "medium",
            Risk::High => "high",
        };
        writeln!(f, "plan {} for {}, {risk} risk, certified", plan.seq, plan.target)?;
        writeln!(f, "  digest     {digest}")?;
        let why = describe_reason(plan.reason);
        writeln!(f, "  changes    {} -> {}, because of {why}", plan.preconditions.state, plan.desired)?;
        writeln!(f, "  rollback   {}", plan.rollback)?;
        writeln!(f, "  issued     {}, expires {}", Utc(plan.issued_at), Utc(plan.expires_at))?;
        write!(f, "  approvals  {}", ApprovalProgress(awaits))?;
        if awaits.missing_count() > 1 {
            let others: Vec<&str> = others.iter().copied().collect();
            write!(
                f,
                "; after your approval, operators of these owners can also approve: {}",
                others.join(", ")
            )?;
        }
        Ok(())
    }
}
