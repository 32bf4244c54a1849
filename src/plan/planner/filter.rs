//! The hook with which a caller rejects plans while a cycle is being planned.

use quorate_documents::{plan::Plan, policy::Policy};
use quorate_knowledge::proposal::Proposal;

/// The policy or the proposal from which a plan was derived.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum PlanSource<'a> {
    Policy(&'a Policy),
    Proposal(&'a Proposal),
}

/// Decides whether to keep a plan. It is called once for each plan, in order.
#[doc(hidden)]
pub type PlanFilter<'a> = dyn FnMut(PlanSource<'_>, &Plan) -> bool + 'a;
