//! Checks a proposed change against its target's limits and its proposer's grant (FOLD-Q1, FOLD-Q2).
//!
//! The fold, a dry run and the planner all use these checks, so they give the same answer. The plan checker does
//! not use them.

use serde::{Deserialize, Serialize};
use std::fmt;

use super::ProposedChange;
use crate::windows::{restraints::TargetBlockers, snapshot::TargetState};
use quorate_documents::{
    genesis::Genesis,
    governance::{ChangeKind, Governance, Proposer},
    plan::DesiredState,
    policy::{Target, TargetKind, matches_glob},
};
use quorate_types::{Millis, ShortName, TargetId, UnixMillis, Utc, format_duration};

/// How far ahead to look for the end of a freeze.
const FREEZE_HORIZON: Millis = Millis::from_secs(32 * 86_400);

/// The reason why a request about a proposal is refused, or why an approved proposal must wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProposalRefusal {
    /// A short name for the limit, such as `step` or `cooldown`.
    pub limit: String,
    /// The reason in words.
    pub why: String,
    /// The allowed state that is nearest to the proposed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nearest: Option<Box<DesiredState>>,
    /// The time from which this limit no longer applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_ms: Option<UnixMillis>,
}

impl ProposalRefusal {
    pub(crate) fn new(limit: &str, why: impl Into<String>) -> Self {
        Self { limit: limit.to_owned(), why: why.into(), nearest: None, retry_ms: None }
    }

    /// Returns the refusal for a target that a calendar freezes at `now`, or `None` if none does.
    #[must_use]
    pub fn for_freeze(governance: &Governance, target: &TargetId, now: UnixMillis) -> Option<Self> {
        // A calendar that cannot be evaluated at `now` counts as a freeze.
        let (name, calendar) =
            governance.freezes_for(target).find(|(_, calendar)| calendar.contains(now) != Some(false))?;
        let note =
            if calendar.contains(now).is_none() { ", whose time zone offsets have run out," } else { "" };
        let refusal = Self::new("freeze", format!("calendar {name}{note} freezes the target"));
        Some(refusal.until(calendar.next_change(now, FREEZE_HORIZON)))
    }

    pub(crate) fn until(self, retry_ms: Option<UnixMillis>) -> Self {
        Self { retry_ms, ..self }
    }
}

impl fmt::Display for ProposalRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)?;
        self.retry_ms.iter().try_for_each(|time| write!(f, " until {}", Utc(*time)))?;
        self.nearest.iter().try_for_each(|state| write!(f, "; the nearest allowed value is {state}"))
    }
}

type Verdict<T = ()> = Result<T, ProposalRefusal>;

fn refuse<T>(limit: &str, why: impl Into<String>) -> Verdict<T> {
    Err(ProposalRefusal::new(limit, why))
}

/// The configuration and current state of a proposal's target.
#[derive(Clone, Copy, Debug)]
pub struct TargetFacts<'a> {
    /// The configuration in force.
    pub genesis: &'a Genesis,
    /// The target's limits.
    pub target: &'a Target,
    /// The target's state and recent plans.
    pub state: &'a TargetState,
    /// Manual changes to the target, and its backoff.
    pub blockers: TargetBlockers,
    pub is_stopped: bool,
    /// The agreed time.
    pub now: UnixMillis,
}

impl TargetFacts<'_> {
    /// Checks the limits that waiting does not lift. `grant` is that of the proposer, if one made the proposal.
    ///
    /// # Errors
    /// Returns the first limit that the change exceeds.
    pub fn check_change(&self, change: &ProposedChange, grant: Option<&Proposer>) -> Verdict {
        let ProposedChange { target, from, to, hold, .. } = change;
        if grant.is_some_and(|grant| !grant.targets.iter().any(|pattern| matches_glob(pattern, target))) {
            return refuse("grant", format!("the proposer's `targets` do not include {target}"));
        }
        let kind = self.check_states(change)?;
        if let Some(grant) = grant {
            check_granted(grant, kind)?;
            if hold.is_some() {
                check_granted(grant, ChangeKind::Hold)?;
            }
        }
        self.check_bounds((*from, *to), grant.and_then(|grant| grant.max_step))?;
        self.check_hold_duration(*hold)?;
        let is_from_proposer = grant.is_some();
        self.check_not_stopped_or_paused(is_from_proposer)
    }

    /// Checks that the change leads from the target's current state to another state of its kind, and returns the
    /// kind of the change.
    fn check_states(&self, change: &ProposedChange) -> Verdict<ChangeKind> {
        let ProposedChange { target, from, to, .. } = change;
        let kind = match ChangeKind::between(*from, *to) {
            Some(kind) if self.target.kind.accepts_state_kind(*to) => kind,
            Some(_) | None => {
                return refuse(
                    "kind",
                    format!("{target} cannot be set to {to}; {}", describe_kind(&self.target.kind)),
                );
            }
        };
        if *from != self.state.state {
            return refuse(
                "state",
                format!("the proposal assumes {from}, but the target is now at {}", self.state.state),
            );
        }
        if from == to {
            return refuse("no_change", format!("the target is already at {to}"));
        }
        Ok(kind)
    }

    /// Checks the duration of a temporary change (a hold), if the proposal asks for one.
    fn check_hold_duration(&self, hold: Option<Millis>) -> Verdict {
        let max_hold = self.genesis.governance.proposals.max_hold;
        if hold.is_some_and(|hold| hold > max_hold || hold == Millis::ZERO) {
            return refuse(
                "max_hold",
                format!(
                    "a hold must last more than 0s and at most {} (`max_hold`)",
                    format_duration(max_hold)
                ),
            );
        }
        Ok(())
    }

    /// Checks that no operator has stopped the target, and that a proposer does not undo a manual pause.
    fn check_not_stopped_or_paused(&self, is_from_proposer: bool) -> Verdict {
        if self.is_stopped {
            return refuse("stopped", "an operator has stopped the target");
        }
        if is_from_proposer && self.blockers.is_paused_by_hand {
            // This text is stored in the replicated state, so earlier rules keep theirs.
            let by = if self.genesis.rules.derives_modes() {
                "by an operator or outside quorate"
            } else {
                "outside quorate"
            };
            return refuse(
                "paused_by_hand",
                format!("the target was paused {by}, so only an operator can propose to resume it"),
            );
        }
        Ok(())
    }

    /// Checks that one plan may move the target between two states. `own_step` is the proposer's `max_step`,
    /// if it has one.
    ///
    /// # Errors
    /// Returns the limit that the change exceeds, with the nearest allowed state.
    pub fn check_bounds(&self, (from, to): (DesiredState, DesiredState), own_step: Option<u32>) -> Verdict {
        let kind = &self.target.kind;
        if let TargetKind::Choice { values, .. } = kind {
            return check_listed_choices(values, from, to);
        }

        // The other kinds have no numeric limits.
        let (TargetKind::Pool { min, max, max_step, .. } | TargetKind::Number { min, max, max_step, .. }) =
            kind
        else {
            return Ok(());
        };
        let (Some(current), Some(wanted)) = (from.numeric_value(), to.numeric_value()) else { return Ok(()) };
        if !(*min..=*max).contains(&current) {
            return refuse(
                "bounds",
                format!("the target is at {from}, outside its limits of {min} to {max}"),
            );
        }
        let step = own_step.unwrap_or(u32::MAX).min(*max_step);
        let within_bounds = wanted.clamp(*min, *max);
        let nearest = within_bounds.clamp(current.saturating_sub(step), current.saturating_add(step));
        if nearest == wanted {
            return Ok(());
        }

        // Name the limit that decides the nearest allowed value.
        let refusal = if nearest == within_bounds {
            ProposalRefusal::new("bounds", format!("the target's limits are {min} to {max}"))
        } else {
            let whose = if step == *max_step { "target" } else { "proposer" };
            ProposalRefusal::new(
                "step",
                format!("one change may be at most {step} (the {whose}'s `max_step`)"),
            )
        };
        let state = if matches!(to, DesiredState::Slots { .. }) {
            DesiredState::Slots { slots: nearest }
        } else {
            DesiredState::Number { value: nearest }
        };

        // Do not suggest the value that the target already has.
        Err(ProposalRefusal { nearest: (nearest != current).then(|| Box::new(state)), ..refusal })
    }

    pub(crate) fn check_uncontradicted(&self) -> Verdict {
        if self.state.contradiction.is_some() {
            return refuse(
                "contradicted",
                "the metrics contradict the state that the target's agent reports",
            );
        }
        Ok(())
    }

    /// Checks the limits that pass with time. `has_finding` returns whether a policy has a proven finding.
    /// `too_many` is set if too many targets are changing, and its second number is the limit.
    ///
    /// # Errors
    /// Returns the first limit that applies now.
    pub fn check_timing(
        &self,
        change: &ProposedChange,
        has_finding: impl Fn(&str) -> bool,
        too_many: Option<(usize, usize)>,
    ) -> Verdict {
        let Self { genesis, target, state, blockers, now, .. } = *self;
        // Refuses only if the limit has an end that still lies ahead.
        let refuse_if_before = |limit, why: &str, until: Option<UnixMillis>| {
            if until.is_some_and(|until| now < until) {
                return Err(ProposalRefusal::new(limit, why).until(until));
            }
            Ok(())
        };
        if let Some(freeze) = ProposalRefusal::for_freeze(&genesis.governance, &target.id, now) {
            return Err(freeze);
        }
        if let Some(policy) = change.finding.as_ref().filter(|policy| !has_finding(policy)) {
            return refuse("finding", format!("policy {policy} has no finding now"));
        }
        self.check_uncontradicted()?;
        if blockers.has_too_many_undone_plans() {
            return refuse(
                "contested",
                "something outside quorate keeps undoing the target's plans; see `quorate resume`",
            );
        }
        refuse_if_before(
            "backoff",
            "the target's last plans were not applied, so it is in backoff",
            blockers.backoff_until,
        )?;
        refuse_if_before(
            "budget",
            "the target has used up its `plans_per_hour`",
            state.hourly_limit_end(target.plans_per_hour, genesis.rules),
        )?;

        // The cooldown runs from the last plan or the last manual change, whichever makes it end later.
        let manual_cooldown_end = blockers.changed_by_hand.map(|at| at.plus(target.cooldown));
        let last_plan_at = state.recent_plans.iter().map(|plan| plan.at).max();
        let cooldown = state.cooldown_with_jitter(target.cooldown, genesis.parameters.window, &target.id);
        refuse_if_before(
            "cooldown",
            "the target is in cooldown",
            last_plan_at.map(|at| at.plus(cooldown)).max(manual_cooldown_end),
        )?;
        if let Some((_, most)) = too_many {
            return refuse(
                "blast_radius",
                format!("other targets are changing, and `changing_at_once` allows at most {most} at a time"),
            );
        }
        Ok(())
    }
}

/// Checks that both states are among the `values` that a choice target allows.
fn check_listed_choices(values: &[ShortName], from: DesiredState, to: DesiredState) -> Verdict {
    let is_listed = |state| values.iter().any(|choice| state == DesiredState::Chosen { choice: *choice });
    if !is_listed(from) || !is_listed(to) {
        return refuse("bounds", format!("the current and the wanted value must each be one of {values:?}"));
    }
    Ok(())
}

/// Checks that a proposer's grant includes this kind of change.
fn check_granted(grant: &Proposer, kind: ChangeKind) -> Verdict {
    if grant.changes.contains(&kind) {
        return Ok(());
    }
    refuse("grant", format!("the proposer's `changes` do not include \"{}\"", <&str>::from(kind)))
}

const fn describe_kind(kind: &TargetKind) -> &'static str {
    match kind {
        TargetKind::Pool { .. } => "it is a pool (--slots)",
        TargetKind::Number { .. } => "it is a number (--value)",
        TargetKind::Switch { .. } => "it is a switch (--pause or --resume)",
        TargetKind::Choice { .. } => "it is a choice (--choose)",
        TargetKind::Tasks { .. } | TargetKind::Notice | TargetKind::Removed => {
            "retries and notifications cannot be proposed"
        }
    }
}
