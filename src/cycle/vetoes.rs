//! The conditions under which a replica does not sign a plan that it has derived (ADR 0028).
//!
//! They are not part of the versioned rules, so any release may change them. Invariant: each is a function of the
//! replicated state and the plan, so replicas of one release veto the same plans.

mod calendars;
mod conditions;
mod limits;
mod own_names;
mod pauses;
mod replanning;

use std::{
    collections::BTreeMap,
    fmt,
    mem::{Discriminant, discriminant},
};

use crate::Cycle;
pub(crate) use conditions::VetoCheck;
pub use conditions::{is_remedy, is_threshold_on_gauge, veto_of_rollback};
pub use own_names::own_name;
pub use pauses::{AutomaticPause, automatic_pause, list_resumes};
use quorate_documents::plan::DesiredState;
use quorate_knowledge::proposal::Proposal;
use quorate_types::{CycleNumber, TargetId, UnixMillis, Utc};
pub(crate) use replanning::{Planned, plan_with_vetoes};

/// The number of cycles without a veto after which it counts as new. A goal plans only in windows with new samples.
const REPEAT_CYCLES: u64 = 60;

/// The reason why a replica does not sign a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Veto {
    /// The gauge behind a threshold has no sample from after the target's last change or receipt.
    StaleSample { changed_at: UnixMillis },
    /// A person resumed the target while the gauge already showed the symptom.
    ResumedByPerson { at: UnixMillis },
    /// A calendar would pause a target that a person has resumed during its current period.
    ResumedInPeriod { at: UnixMillis },
    /// A goal would give each job a slot, as in a stall, but its `completions` have stopped arriving.
    MissingCompletions,
    /// The members that are changing or have a waiting plan use up the pattern's `max_changing`.
    TooManyChanging { pattern: String, most: usize },
    /// The pauses of all policies and proposers use up a template's cap.
    PauseCap { template: String, most: usize },
    /// A template's cap held a remedy's pause back, and people have since resumed the targets that it did pause.
    ResumedAtCap { template: String },
    /// A calendar, or a proposer without an approval, would resume a pause that pages.
    PagedPause { paused_by: String },
    /// A person may have renewed the pause in the history that a restore lost.
    PauseFromBeforeRestore,
    /// A person may have renewed the pause while the target was not a member of its pattern.
    PauseFromBeforeReturn,
    /// The end of a hold would resume a target that a calendar wants paused.
    ScheduledPause { policy: String },
    /// An exception or a freeze, which `rule` describes, matches the target's name in its engine but not its ID.
    /// `needs_person` is whether it may keep an earlier plan's change in place for good.
    OwnName { rule: String, needs_person: bool },
}

impl fmt::Display for Veto {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StaleSample { changed_at } => {
                write!(
                    f,
                    "the gauge has no sample since the target changed or got a receipt at {}",
                    Utc(*changed_at)
                )
            }
            Self::ResumedByPerson { at } => {
                write!(f, "a person resumed the target at {}, and the symptom is not new", Utc(*at))
            }
            Self::ResumedInPeriod { at } => {
                write!(f, "a person resumed the target at {}, during this period of the calendar", Utc(*at))
            }
            Self::MissingCompletions => f.write_str(
                "`completions` has stopped arriving, so it is unknown whether more workers would help",
            ),
            Self::TooManyChanging { pattern, most } => write!(
                f,
                "changes in progress and plans that wait for approval use up `max_changing = {most}` of {pattern}"
            ),
            Self::PauseCap { template, most } => {
                write!(
                    f,
                    "policies and proposers together have reached the cap of {template} on pauses, which is {most}"
                )
            }
            Self::ResumedAtCap { template } => {
                write!(
                    f,
                    "people have resumed targets at the cap of {template}, so a common cause may be fixed"
                )
            }
            Self::PagedPause { paused_by } => {
                write!(f, "{paused_by} paused the target and pages, so only a person resumes it")
            }
            Self::PauseFromBeforeRestore => {
                f.write_str("the pause is from before a restore, so a person may have renewed it since")
            }
            Self::PauseFromBeforeReturn => f.write_str(
                "the pause is from before the target left its pattern, so a person may have renewed it since",
            ),
            Self::ScheduledPause { policy } => write!(f, "{policy} keeps the target paused at this time"),
            Self::OwnName { rule, .. } => write!(f, "{rule} matches the target's name in its engine"),
        }
    }
}

/// A change that a control cycle derived and vetoed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VetoedChange {
    pub cycle: CycleNumber,
    /// The policy's name, or the proposal's label.
    pub author: String,
    pub target: TargetId,
    pub from: DesiredState,
    pub to: DesiredState,
    pub veto: Veto,
    /// Whether the author is in shadow mode. Its advice is recorded and signed all the same.
    pub is_advice: bool,
}

/// Distinguishes a new veto from its repetition in later cycles.
#[derive(Debug, Default)]
pub struct RecentVetoes {
    by_author: BTreeMap<String, (Discriminant<Veto>, CycleNumber)>,
    pruned_in: CycleNumber,
}

impl RecentVetoes {
    /// Records a veto, and returns whether it is new.
    pub fn insert(&mut self, vetoed: &VetoedChange) -> bool {
        let VetoedChange { cycle, author, veto, .. } = vetoed;
        if self.pruned_in != *cycle {
            self.pruned_in = *cycle;
            self.by_author.retain(|_, (_, last)| last.number() + REPEAT_CYCLES >= cycle.number());
        }
        let earlier = self.by_author.insert(author.clone(), (discriminant(veto), *cycle));
        earlier.is_none_or(|(kind, _)| kind != discriminant(veto))
    }
}

impl Cycle {
    /// Iterates over the vetoes of a control cycle in the newest block that ran one.
    pub fn vetoes_in(&self, cycle: CycleNumber) -> impl Iterator<Item = &VetoedChange> {
        self.vetoes.iter().filter(move |vetoed| vetoed.cycle == cycle)
    }

    /// Returns why the newest control cycle signed no plan for this proposal, if it vetoed one.
    #[must_use]
    pub fn veto_of_proposal(&self, proposal: &Proposal) -> Option<&Veto> {
        let label = proposal.label();
        let mut newest = self.vetoes_in(self.state.cycle());
        newest.find(|vetoed| vetoed.author == label).map(|vetoed| &vetoed.veto)
    }
}
