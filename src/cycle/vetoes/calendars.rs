//! Keeps a calendar from undoing a person's resume.
//!
//! Invariant: the veto ends with the calendar's period, and neither a restart nor a gap in the windows ends it sooner.

use super::{
    Veto,
    conditions::{Change, proposed_resume},
};
use quorate_documents::plan::DesiredState;
use quorate_knowledge::fold::ReplicatedState;
use quorate_plan::PlanSource;

/// Returns the veto for a calendar's pause of the target at `index`, if a person has resumed it in this period.
pub(super) fn resumed_in_period(state: &ReplicatedState, change: Change<'_>, index: usize) -> Option<Veto> {
    let PlanSource::Policy(policy) = change.source else { return None };
    if change.to != (DesiredState::Paused {}) {
        return None;
    }
    let calendar = state.genesis().governance.calendars.get(&policy.calendar_condition()?.calendar)?;
    let by_hand = state.target_view(index)?.restraints.changed_by_hand;
    let at = by_hand.max(proposed_resume(state, change.target))?;
    let now = state.now()?;
    let is_same_period = calendar.next_change(at, now.since(at)).is_none();
    is_same_period.then_some(Veto::ResumedInPeriod { at })
}
