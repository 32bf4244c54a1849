//! `quorate plan approve` and `quorate plan reject`: submit an operator's decision on a plan that is waiting
//! for approval.
//!
//! Invariant: the plan's certificate is verified and the plan is printed before the decision is signed.

use super::source::PlanName;
use crate::{
    ExitCode, Failure,
    common::operator::{OperatorArguments, submit_and_report},
    output::{CliOutput, Printed},
};
use quorate_client::{AwaitingPlan, pending_plan::PlanDescriber};
use quorate_knowledge::operator_request::OperatorAction;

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
    decision: ApprovalDecision,
    arguments: OperatorArguments,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let mut session = arguments.open_session(output).await?;
    let awaiting = session.plans_awaiting_approval().await?;
    let (named, others): (Vec<AwaitingPlan>, Vec<AwaitingPlan>) =
        awaiting.into_iter().partition(|awaiting| name.matches_plan(awaiting.seq, awaiting.plan));
    let [awaiting] = named.as_slice() else { return Err(no_unique_match_error(&name, &named, &others)) };
    // Describing the plan can wait for optional details. The deadline is restored afterwards, so that this
    // does not use up the time for signing.
    let time_left = session.replicas.client.time_left();
    let plan = PlanDescriber::default().describe(&session.replicas, awaiting, session.operator()).await?;
    output.event(&Printed(&plan))?;
    session.replicas.client.restart_deadline(time_left);
    let target = awaiting.target.clone();
    let plan = awaiting.plan;
    let action = match decision {
        ApprovalDecision::Approve => OperatorAction::Approve { target, plan },
        ApprovalDecision::Reject => OperatorAction::Reject { target, plan },
    };
    submit_and_report(&session, action, output).await
}

/// Returns the failure for a name that matches several waiting plans (`named`) or none. `others` are the
/// waiting plans that it does not match.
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
