//! Describes a proposal's state to people.
//!
//! Invariant: a proposal whose plan ran out of time without a receipt is never described as not applied.

use crate::vetoes;
use quorate_cycle::Veto;
use quorate_knowledge::{
    fold::Withdrawal,
    proposal::{Proposal, ProposalState},
};

/// The fold's reason for a plan that has expired without a receipt. It is replicated state, so it never changes.
const EXPIRED_WITHOUT_RECEIPT: &str = "no agent applied its plan in time";

/// Returns whether the fold has refused a proposal only for lack of a receipt. An agent may have made the change,
/// and then have lost its engine or died.
#[must_use]
pub fn is_outcome_unknown(state: &ProposalState) -> bool {
    let ProposalState::Refused { why } = state else { return false };
    why == EXPIRED_WITHOUT_RECEIPT || *why == Withdrawal::Unanswered.to_string()
}

/// Describes the state in words that can follow the proposal's label.
#[must_use]
pub fn describe_state(proposal: &Proposal) -> String {
    if is_outcome_unknown(&proposal.state) {
        return format!("may or may not have been applied: {}", Withdrawal::Unanswered);
    }
    proposal.describe_state()
}

/// Explains why a vetoed proposal waits, and adds the next step if a person has one to take.
#[must_use]
pub fn describe_veto(veto: &Veto) -> String {
    let next_step = vetoes::obstacle(veto).next.map_or_else(String::new, |next| format!("; {next}"));
    format!("it waits, vetoed because {veto}{next_step}")
}

/// Returns the proposal's label, followed by its state.
#[must_use]
pub fn describe_proposal(proposal: &Proposal) -> String {
    format!("{} {}", proposal.label(), describe_state(proposal))
}
