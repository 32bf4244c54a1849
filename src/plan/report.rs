//! The planner's account of a cycle: for each policy what it did, or why it did nothing. It is for people,
//! logs and the API; nothing is decided from it. Invariant: it has one line for each policy of the genesis.

use serde::Serialize;
use std::fmt;

use crate::check::Violation;
use quorate_documents::{genesis::some_names, plan::DesiredState};
use quorate_types::{TargetId, UnixMillis, Utc};

/// What planning did in one cycle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PlanningReport {
    /// One line for each policy, in the genesis' order.
    pub policies: Vec<PolicyReport>,
}

/// What one policy did in one cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PolicyReport {
    /// The policy's name.
    pub policy: String,
    /// What it did.
    pub decision: Decision,
}

/// What a policy did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "decision", rename_all = "snake_case")]
pub enum Decision {
    /// It has nothing to act on.
    Quiet {
        /// Why not.
        why: Quiet,
    },
    /// Its symptom is there, and it has no action: the finding is all it gives.
    Found,
    /// Its symptom is there, and it does not act now.
    Held {
        /// Why not.
        why: Hold,
    },
    /// It made a plan.
    Fired {
        /// For which target.
        target: TargetId,
        /// From which state.
        from: DesiredState,
        /// To which state.
        to: DesiredState,
        /// What made the change smaller than the policy asks, if anything did.
        limited_by: Option<Limit>,
    },
    /// Its last plan made things worse: it made one that takes it back.
    TookBack {
        /// For which target.
        target: TargetId,
        /// From which state.
        from: DesiredState,
        /// To which state.
        to: DesiredState,
    },
    /// It is in shadow: this is the plan that it would have made.
    Advised {
        /// For which target.
        target: TargetId,
        /// From which state.
        from: DesiredState,
        /// To which state.
        to: DesiredState,
        /// What made the change smaller than the policy asks, if anything did.
        limited_by: Option<Limit>,
        /// Why it only advises.
        why: Shadow,
    },
}

impl Decision {
    /// What keeps the policy from seeing anything until people have looked or its series comes: a name for metrics, and a line
    /// for people.
    #[must_use]
    pub fn hindrance(&self) -> Option<(&'static str, String)> {
        match self {
            Self::Quiet { why: why @ Quiet::NeverSeen } => Some(("never_seen", why.to_string())),
            Self::Quiet { why: why @ Quiet::IntervalNotLearned } => {
                Some(("interval_not_learned", why.to_string()))
            }
            Self::Quiet { why: why @ Quiet::NoValue { never_seen: true, .. } } => {
                Some(("never_seen", why.to_string()))
            }
            Self::Quiet { why: Quiet::NoSymptom | Quiet::NoValue { .. } }
            | Self::Held { .. }
            | Self::Found
            | Self::Fired { .. }
            | Self::TookBack { .. }
            | Self::Advised { .. } => None,
        }
    }
}

/// What makes a change smaller than a policy asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// The least or the most that the target may have.
    Bounds,
    /// The target's largest change by one plan.
    TargetStep,
    /// The policy's.
    PolicyStep,
    /// What the policy may still move in this direction in the hour.
    SlotsPerHour,
}

/// Why a policy only advises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Shadow {
    /// Its mode says so.
    Mode,
    /// Its target's mode says so.
    Target,
    /// Its risk is above low, and no witness sees sources of another owner.
    Unwitnessed,
}

/// Why a policy has nothing to act on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Quiet {
    /// Its symptom is not there.
    NoSymptom,
    /// Its series was never seen: it may not exist yet, or its name may be misspelt.
    NeverSeen,
    /// The interval between its series' samples is not learned yet, so that silence cannot be judged.
    IntervalNotLearned,
    /// Its expression hangs on a part that has no value: a series without samples, or a division by what may be zero.
    NoValue {
        /// The part, as the expression says it.
        part: String,
        /// Whether it is a series that never had samples.
        never_seen: bool,
    },
}

/// Why one of two policies that want to change a target comes before the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Precedence {
    /// It takes back its last plan, which made things worse.
    TakesBack,
    /// Fewer of its last plans made things worse.
    FailedLess,
    /// It stands before the other one in the genesis.
    StandsFirst,
}

/// Why a policy does not act on its symptom.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Hold {
    /// The symptom is there for some values that may be true and not for others.
    Disputed,
    /// Too few reports say so.
    Unconfirmed,
    /// A detector found it, after more findings of its kind within an hour than are believed.
    Withheld,
    /// One of its witnesses has not found anything in this window, or nothing that is proven.
    Unwitnessed {
        /// Which policy.
        by: String,
    },
    /// The target's newest plan waits for operators' approvals.
    Awaiting {
        /// Until when they may come.
        until: UnixMillis,
    },
    /// The genesis has no such target.
    UnknownTarget,
    /// Another policy has planned for the target in this cycle, and this one would have as well.
    TargetTaken {
        /// Which policy.
        by: String,
        /// What this one would have made of the target.
        wanted: DesiredState,
        /// Why the other one came first.
        because: Precedence,
    },
    /// Operators have stopped the target.
    Stopped {
        /// Which operators, by name.
        by: Vec<String>,
    },
    /// The metrics say otherwise of the target than its agent.
    Contradicted {
        /// What the agent says.
        said: DesiredState,
        /// What the metrics say: `low..high`, or one number when they are equal.
        seen: String,
        /// Since when.
        since: UnixMillis,
    },
    /// The action is not one for this kind of target, or the target is in a state of another kind.
    WrongKind,
    /// The target lies outside its bounds.
    OutOfBounds,
    /// The policy would add slots, and operators have paused it in that direction.
    UpPaused,
    /// The policy would take slots away, and operators have paused it in that direction.
    DownPaused,
    /// What is left of the change is less than the policy's dead band.
    DeadBand {
        /// The fewest slots that a plan of it moves.
        slots: u32,
    },
    /// The policy has moved as many slots in this direction as it may in an hour.
    SlotsPerHour {
        /// Until when there is no room.
        until: Option<UnixMillis>,
    },
    /// The target was moved the other way a short while ago.
    Reversal {
        /// Until when the policy waits.
        until: UnixMillis,
    },
    /// The policy's last plan for the target, or another one where this needs approvals, is applied, and whether it helped is not
    /// known yet.
    Judging {
        /// It is judged after the first window that ends then or later.
        by: UnixMillis,
    },
    /// The policy is blind, and has been at its fallback a short while ago.
    FellBack {
        /// Until when it does not go there again.
        until: UnixMillis,
    },
    /// Other targets are changing, and with this one they would be too many.
    TooManyChanging {
        /// How many others are.
        others: usize,
        /// How many may be, this one included.
        most: usize,
    },
    /// The policy's last plans made things worse: it rests longer.
    BackedOff {
        /// How many in a row.
        times: u32,
        /// Until when.
        until: UnixMillis,
    },
    /// The policy's last plans made things worse, and it is not tried again before an operator stops and resumes
    /// the target.
    KeepsFailing {
        /// How many in a row.
        times: u32,
    },
    /// The policy had all its plans of the hour.
    PolicyPlansPerHour {
        /// Until when there is no room.
        until: Option<UnixMillis>,
    },
    /// The policy rests after its last plan.
    PolicyCooldown {
        /// Until when.
        until: UnixMillis,
    },
    /// The target rests after its last plan.
    TargetCooldown {
        /// Until when.
        until: UnixMillis,
    },
    /// The target has had its plans for the hour.
    PlansPerHour {
        /// Until when; never when it gets none.
        until: Option<UnixMillis>,
    },
    /// The target already is as the policy wants it.
    Noop,
    /// People were told of this very symptom.
    Told,
    /// A threshold has more digits than a plan can carry.
    Unrepresentable,
    /// The policy's template has stopped, because its plans were judged worse or undone on several targets.
    Halted {
        /// When it stopped.
        since: UnixMillis,
        /// Some of those targets.
        targets: Vec<TargetId>,
    },
    /// Something else keeps resetting the target.
    Contested {
        /// How many plans it has undone.
        times: u32,
    },
    /// A person has paused the target, and the policy would resume it.
    PausedByHand,
    /// The target is in its cooldown after a manual change.
    ChangedByHand {
        /// When the cooldown ends.
        until: UnixMillis,
    },
    /// The target's last plans were not applied.
    Unapplied {
        /// How many in a row.
        times: u32,
        /// When the backoff ends.
        until: UnixMillis,
    },
    /// The count reaches the threshold only with events that a plan or a person has already answered.
    Answered,
    /// The checker refused the plan.
    Rejected {
        /// Which invariants it breaks.
        violations: Vec<Violation>,
    },
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quiet { why } => write!(f, "quiet: {why}"),
            Self::Found => f.write_str("found: the policy has no action"),
            Self::Held { why } => write!(f, "held: {why}"),
            Self::Fired { target, from, to, limited_by } => {
                write!(f, "fired: {target} from {from} to {to}{}", note(*limited_by))
            }
            Self::TookBack { target, from, to } => {
                write!(f, "took back what made things worse: {target} from {from} to {to}")
            }
            Self::Advised { target, from, to, limited_by, why } => {
                let why = match why {
                    Shadow::Mode => "",
                    Shadow::Target => " by the target's `mode`",
                    Shadow::Unwitnessed => " for lack of a witness of another owner",
                };
                write!(f, "advised, in shadow{why}: {target} from {from} to {to}{}", note(*limited_by))
            }
        }
    }
}

const fn note(limited_by: Option<Limit>) -> &'static str {
    match limited_by {
        None => "",
        Some(Limit::Bounds) => ", limited by the target's bounds",
        Some(Limit::TargetStep) => ", limited by the target's largest step",
        Some(Limit::PolicyStep) => ", limited by the policy's largest step",
        Some(Limit::SlotsPerHour) => ", limited by the policy's slots per hour",
    }
}

impl fmt::Display for Quiet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSymptom => f.write_str("no symptom"),
            Self::NeverSeen => f.write_str("it has not read a value yet"),
            Self::IntervalNotLearned => f.write_str("its series' interval is not learned yet"),
            Self::NoValue { part, never_seen: false } => {
                write!(f, "it cannot be told, because this has no value: {part}")
            }
            Self::NoValue { part, never_seen: true } => {
                write!(f, "it cannot be told, because this has not had a value yet: {part}")
            }
        }
    }
}

impl fmt::Display for Precedence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TakesBack => "it takes back what made things worse",
            Self::FailedLess => "fewer plans in a row of it made things worse",
            Self::StandsFirst => "it comes before this one in the policy file",
        })
    }
}

impl fmt::Display for Hold {
    #[expect(clippy::too_many_lines, reason = "one arm for each reason")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disputed => f.write_str("the reading is a range, and only part of it shows the symptom"),
            Self::Unconfirmed => f.write_str("too few reports count"),
            Self::Withheld => f.write_str("its detector's kind had all its findings of the hour"),
            Self::Unwitnessed { by } => write!(f, "its witness {by} has found nothing that is proven"),
            Self::Awaiting { until } => {
                write!(f, "the target's newest plan waits for operators' approvals until {}", Utc(*until))
            }
            Self::UnknownTarget => f.write_str("the genesis has no such target"),
            Self::TargetTaken { by, wanted, because } => {
                write!(f, "it wants {wanted}, and policy {by} comes first: {because}")
            }
            Self::Stopped { by } => write!(f, "the target is stopped by {}", by.join(", ")),
            Self::Contradicted { said, seen, since } => {
                write!(f, "the target's agent says {said}, and its series say {seen} since {since}")
            }
            Self::WrongKind => f.write_str("the action does not fit the target"),
            Self::OutOfBounds => f.write_str("the target lies outside its bounds"),
            Self::UpPaused => f.write_str("the policy may not add slots: `up` is false"),
            Self::DownPaused => f.write_str("the policy may not take slots away: `down` is false"),
            Self::DeadBand { slots } => {
                write!(f, "the change would be smaller than {slots} slots: `dead_band`")
            }
            Self::SlotsPerHour { until: Some(until) } => {
                write!(f, "the policy's slots per hour in this direction are used up until {}", Utc(*until))
            }
            Self::SlotsPerHour { until: None } => f.write_str("the policy moves no slots in this direction"),
            Self::Reversal { until } => {
                write!(f, "the target was moved the other way: the policy waits until {}", Utc(*until))
            }
            Self::Judging { by } => {
                write!(f, "the target's last plan is judged with the first window that ends at {by} or later")
            }
            Self::FellBack { until } => {
                write!(f, "the policy is blind, and does not go to its fallback again before {}", Utc(*until))
            }
            Self::TooManyChanging { others, most } => {
                write!(
                    f,
                    "other targets are changing ({others}), and at most {most} may at once: `changing_at_once`"
                )
            }
            Self::BackedOff { times, until } => {
                write!(
                    f,
                    "{times} plans of the policy in a row made it worse: it rests until {}",
                    Utc(*until)
                )
            }
            Self::KeepsFailing { times } => write!(
                f,
                "{times} plans of the policy in a row made it worse: it is not tried again before an operator \
                 stops and resumes the target"
            ),
            Self::PolicyPlansPerHour { until: Some(until) } => {
                write!(f, "the policy's plans per hour are used up until {}", Utc(*until))
            }
            Self::PolicyPlansPerHour { until: None } => f.write_str("the policy gets no plans"),
            Self::PolicyCooldown { until } => write!(f, "the policy rests until {}", Utc(*until)),
            Self::TargetCooldown { until } => write!(f, "the target rests until {}", Utc(*until)),
            Self::PlansPerHour { until: Some(until) } => {
                write!(f, "plans per hour are used up until {}", Utc(*until))
            }
            Self::PlansPerHour { until: None } => f.write_str("the target gets no plans"),
            Self::Noop => f.write_str("the target already is as the policy wants it"),
            Self::Told => f.write_str("people were told of it"),
            Self::Unrepresentable => f.write_str("a threshold has more digits than a plan can carry"),
            Self::Halted { since, targets } => {
                write!(
                    f,
                    "halted since {}, because its plans were judged worse or undone on {}",
                    Utc(*since),
                    some_names(targets)
                )?;
                targets.iter().take(1).try_for_each(|target| {
                    write!(f, "; `quorate resume --target {target}` lets it act again")
                })
            }
            Self::Contested { times } => write!(
                f,
                "something else has reset the target after {times} plans; it gets no plan until `quorate resume`"
            ),
            Self::PausedByHand => f.write_str(
                "the target was paused, but not by a plan, and the policy lacks `undo_manual_pause = true`",
            ),
            Self::ChangedByHand { until } => {
                write!(f, "the target was changed by hand; cooldown until {}", Utc(*until))
            }
            Self::Unapplied { times, until } => {
                write!(
                    f,
                    "the target's plans were not applied ({times} in a row); backoff until {}",
                    Utc(*until)
                )
            }
            Self::Answered => {
                f.write_str("too few of the counted events came after the target's last change")
            }
            Self::Rejected { violations } => {
                f.write_str("the checker refused the plan: ")?;
                for (index, violation) in violations.iter().enumerate() {
                    let comma = if index == 0 { "" } else { ", " };
                    write!(f, "{comma}{violation}")?;
                }
                Ok(())
            }
        }
    }
}
