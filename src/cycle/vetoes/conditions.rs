//! Decides which veto applies to a change.
//!
//! Invariant: no limit keeps a plan from being rolled back.

use std::{cell::OnceCell, collections::BTreeMap};

use super::{
    Veto,
    calendars::resumed_in_period,
    limits::SharedLimits,
    own_names::{excepted_or_frozen, find_template_exception},
};
use crate::{Cycle, scaling::acting_target};
use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::Genesis,
    plan::{DesiredState, PlanReason},
    policy::{ActionKind, Condition, Indicator, JobSeries, Policy, Selector, Statistic},
    reading::IndicatorReading,
    root::RECOVERY_SEQUENCE_OFFSET,
};
use quorate_knowledge::{
    fold::ReplicatedState,
    proposal::{Proposal, ProposalState},
    windows::snapshot::{Snapshot, TargetState},
};
use quorate_plan::{PlanSource, calendar_hold};
use quorate_types::{TargetId, UnixMillis};

const PAUSED: DesiredState = DesiredState::Paused {};
const RUNNING: DesiredState = DesiredState::Running {};

/// What a plan would do, or what a policy in shadow mode advises.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) source: PlanSource<'a>,
    pub(super) target: &'a TargetId,
    pub(super) from: DesiredState,
    pub(super) to: DesiredState,
    pub(super) purpose: Purpose,
}

/// Why a change is made, which decides the vetoes that apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It responds to a symptom, a calendar or a proposal.
    Response,
    /// Its policy has had no usable readings for too long.
    Fallback,
    /// It undoes an earlier plan.
    Rollback,
}

impl From<PlanReason> for Purpose {
    fn from(reason: PlanReason) -> Self {
        match reason {
            PlanReason::Threshold
            | PlanReason::Absence
            | PlanReason::Capacity
            | PlanReason::Detector
            | PlanReason::Expression
            | PlanReason::Proposal => Self::Response,
            PlanReason::Fallback => Self::Fallback,
            PlanReason::Rollback => Self::Rollback,
        }
    }
}

/// The pauses that a change may end although they are meant for a person.
#[derive(Clone, Copy, Debug)]
struct ResumeRights {
    may_end_paged_pause: bool,
    may_end_manual_pause: bool,
}

impl ResumeRights {
    fn of(change: Change<'_>) -> Self {
        match change.source {
            PlanSource::Proposal(proposal) => {
                let is_signed_by_person = !proposal.is_from_proposer || !proposal.approved_by.is_empty();
                Self { may_end_paged_pause: is_signed_by_person, may_end_manual_pause: is_signed_by_person }
            }
            PlanSource::Policy(policy) => {
                let action = policy.action.as_ref().map(|action| action.change);
                Self {
                    // A policy's condition states when the cause is fixed, but a calendar's only states the time.
                    may_end_paged_pause: !is_calendar(policy),
                    may_end_manual_pause: action == Some(ActionKind::ResumeManualPause)
                        && change.purpose != Purpose::Fallback,
                }
            }
        }
    }
}

/// Checks the changes of one control cycle, in the planner's order.
pub(crate) struct VetoCheck<'a> {
    cycle: &'a Cycle,
    state: &'a ReplicatedState,
    genesis: &'a Genesis,
    pub(super) snapshot: &'a Snapshot<'a>,
    pub(super) findings: &'a [Finding],
    /// Most cycles make no plan, and counting visits every target.
    limits: OnceCell<SharedLimits<'a>>,
    /// The findings of this window, by policy.
    current: OnceCell<BTreeMap<&'a str, &'a Finding>>,
}

impl<'a> VetoCheck<'a> {
    pub(crate) const fn new(cycle: &'a Cycle, snapshot: &'a Snapshot<'a>, findings: &'a [Finding]) -> Self {
        Self {
            cycle,
            state: &cycle.state,
            genesis: snapshot.genesis,
            snapshot,
            findings,
            limits: OnceCell::new(),
            current: OnceCell::new(),
        }
    }

    /// Returns the first reason not to sign a change that the planner allows, or `None` if there is none. Exceptions
    /// and freezes come first, then the checks that depend on the change's author, and then the shared limits.
    pub(super) fn veto(&self, change: Change<'_>) -> Option<Veto> {
        let index = self.genesis.target_index(change.target)?;
        // A rollback returns early, because no shared limit may delay it.
        let author_veto = match (change.source, change.purpose) {
            (PlanSource::Policy(_), Purpose::Rollback) => {
                return self.doubtful_resume(change, index);
            }
            (PlanSource::Proposal(proposal), Purpose::Rollback) => {
                return veto_of_rollback(self.state, proposal);
            }
            (PlanSource::Policy(policy), Purpose::Response) => self
                .stale_evidence(change, policy, index)
                .or_else(|| resumed_in_period(self.state, change, index))
                .or_else(|| self.missing_completions(change, policy)),
            (PlanSource::Policy(_), Purpose::Fallback)
            | (PlanSource::Proposal(_), Purpose::Response | Purpose::Fallback) => None,
        };
        excepted_or_frozen(self.state, change, index)
            .or_else(|| self.doubtful_resume(change, index))
            .or(author_veto)
            .or_else(|| self.limits().veto(change, index))
            .or_else(|| self.resumed_at_cap(change, index))
    }

    /// Returns the veto for a remedy's pause that fits its cap only because people have resumed other
    /// targets.
    fn resumed_at_cap(&self, change: Change<'_>, index: usize) -> Option<Veto> {
        let PlanSource::Policy(policy) = change.source else { return None };
        // The fold lowers a count of failures in this situation (FOLD-R13), but cannot lower a gauge.
        if !is_remedy(policy) {
            return None;
        }
        self.limits().veto_after_resumes(change, index, self.finding_of(policy)?.since)
    }

    /// Counts a change that has passed [`Self::veto`] towards the limits.
    pub(super) fn accept(&mut self, change: Change<'_>) {
        self.limits(); // Initializes the limits.
        if let Some(limits) = self.limits.get_mut()
            && let Some(index) = self.genesis.target_index(change.target)
        {
            limits.count(change, index);
        }
    }

    /// Returns the purpose of the plan that a policy derives from its finding in this window.
    pub(super) fn purpose_of(&self, policy: &Policy) -> Purpose {
        let is_blind = self.finding_of(policy).is_some_and(|finding| finding.symptom == Symptom::Blind);
        if is_blind { Purpose::Fallback } else { Purpose::Response }
    }

    fn limits(&self) -> &SharedLimits<'a> {
        self.limits.get_or_init(|| SharedLimits::new(self.state, self.snapshot))
    }

    fn finding_of(&self, policy: &Policy) -> Option<&Finding> {
        let current = self.current.get_or_init(|| {
            let findings = self.findings.iter().filter(|finding| finding.window == self.snapshot.window);
            findings.filter_map(|finding| Some((finding.policy.as_deref()?, finding))).collect()
        });
        current.get(policy.name.as_str()).copied()
    }

    /// Returns the veto for a change whose gauge reading, or whose symptom, predates the target's last change.
    ///
    /// For example, a gauge is exported once a minute, and a plan has just added workers. The held value
    /// still shows the old backlog, and would add workers a second time.
    fn stale_evidence(&self, change: Change<'_>, policy: &Policy, index: usize) -> Option<Veto> {
        // A retry or a notification does not change what a gauge shows.
        if !change.to.is_persistent() {
            return None;
        }
        // A policy on a counter has the fold's own rule for events that it has answered (FOLD-S6).
        if !compares_gauges(policy) && !policy.condition.watches_silence() {
            return None;
        }
        let view = self.state.target_view(index)?;

        let by_hand = view.restraints.changed_by_hand;
        if change.to == PAUSED
            && let Some(at) = later_of(by_hand, proposed_resume(self.state, change.target))
            && self.finding_of(policy)?.since <= at
        {
            // A person resumed the target despite this symptom, and must not be overruled for the same symptom.
            return Some(Veto::ResumedByPerson { at });
        }
        if policy.condition.watches_silence() {
            return None; // Its symptom is that no sample arrives.
        }
        // A plan that needs approval is applied long after it was logged, so use the agent's observation if
        // later.
        let by_plan =
            last_applied_plan(self.state.target(index)?).map(|logged| logged.max(view.observed_at()));
        // If the target was never changed, no sample can be stale.
        let changed_at = later_of(by_hand, by_plan)?;
        self.stale_sample(policy, changed_at)
    }

    /// Returns the veto for a policy whose newest sample may be from before its target was changed.
    fn stale_sample(&self, policy: &Policy, changed_at: UnixMillis) -> Option<Veto> {
        let index = self.genesis.policy_index(&policy.name)?;
        // Any input may be the one that shows the symptom, so the least recently sampled one counts.
        let inputs = self.deciding_inputs(policy, index).into_iter();
        let sampled_until = inputs.filter_map(|input| self.state.last_sampled(input)).min()?;
        // The sample may be from any time in its window.
        let sampled_from = sampled_until.minus(self.genesis.parameters.window);
        (sampled_from < changed_at).then_some(Veto::StaleSample { changed_at })
    }

    /// Returns the positions in `Genesis::indicators` of the inputs that decide the policy at `index`. An
    /// expression can be true while one of its inputs has no value, and must not wait for that one.
    fn deciding_inputs(&self, policy: &Policy, index: usize) -> Vec<usize> {
        let Condition::Expression { others, .. } = &policy.condition else { return vec![index] };
        // The main inputs of all policies come first, and then their additional ones in the same order.
        let additional_count = |policy: &Policy| policy.condition.additional_indicators().len();
        let of_earlier_policies: usize = self.genesis.policies[..index].iter().map(additional_count).sum();
        let first_additional = self.genesis.policies.len() + of_earlier_policies;
        let mut inputs = vec![index];
        inputs.extend(first_additional..first_additional + others.len());
        inputs.retain(|input| {
            self.snapshot.readings.get(*input).is_some_and(|reading| reading.value().is_some())
        });
        inputs
    }

    /// Returns the veto for a scaling policy (a goal) that would grow its pool only because its `completions`
    /// counter, which counts finished jobs, has stopped.
    fn missing_completions(&self, change: Change<'_>, policy: &Policy) -> Option<Veto> {
        // A pool without workers has nothing that could export the counter.
        let from = change.from.numeric_value()?;
        let to = change.to.numeric_value()?;
        let grows = from > 0 && to > from;
        if !grows || !matches!(policy.condition, Condition::Goal(_)) {
            return None;
        }
        let index = self.genesis.policy_index(&policy.name)?;
        let counter_stopped_at = self.completions_stopped_at(policy, index)?;
        let learned = self.cycle.learned_scaling(index)?;
        // Many engines export a counter only while it rises, so the silence of an idle pool says nothing.
        let was_busy =
            self.cycle.analyzer.waiting_since(index).is_some_and(|since| since < counter_stopped_at);
        // In both cases the goal asks for a slot for each job, although the jobs may be finishing unseen.
        let assumes_stall = learned.is_stalled || (learned.lacks_completions && was_busy);
        assumes_stall.then_some(Veto::MissingCompletions)
    }

    /// Returns when the `completions` counter of the goal at this index had its last sample, if it has stopped. A
    /// goal whose counter has never had one works by its gauges, like one that names no counter.
    fn completions_stopped_at(&self, goal: &Policy, index: usize) -> Option<UnixMillis> {
        let position = JobSeries::Completions.position_in(&goal.job_series())?;
        let readings = self.genesis.readings_for_policy(index, &self.snapshot.readings);
        let IndicatorReading::NoSamples { since, .. } = *readings.get(position)? else { return None };
        since
    }

    /// Returns the veto for a resume of a pause that only a person should end.
    fn doubtful_resume(&self, change: Change<'_>, index: usize) -> Option<Veto> {
        if change.to != RUNNING {
            return None;
        }
        let rights = ResumeRights::of(change);
        if !rights.may_end_paged_pause
            && let Some(veto) = self.paged_pause(change.target, index)
        {
            return Some(veto);
        }
        if rights.may_end_manual_pause {
            return None;
        }
        // A person may have renewed either of these pauses unseen, so they are treated as manual ones.
        self.pause_from_before_restore(change.target)
            .or_else(|| self.pause_from_before_return(change.target, index))
    }

    /// Returns the veto for ending a pause for which a person was paged, either by its policy or, if that is a
    /// remedy, by the watcher whose gauges it reads.
    fn paged_pause(&self, target: &TargetId, index: usize) -> Option<Veto> {
        let pauser = self.pausing_policy(target, index)?;
        let has_paged = self.genesis.governance.asks_for_page(&pauser.name) || is_remedy(pauser);
        (has_paged && !is_calendar(pauser)).then(|| Veto::PagedPause { paused_by: pauser.name.clone() })
    }

    /// Returns the veto for ending a pause from before a recovery, which has lost part of the target's history.
    fn pause_from_before_restore(&self, target: &TargetId) -> Option<Veto> {
        let paused_in = self.state.newest_plan(target)?.document().seq;
        let cycles_since_pause = self.snapshot.cycle.number().saturating_sub(paused_in.number());
        // Only a recovery lets the cycle number leap this far (FOLD-N8).
        let precedes_recovery = cycles_since_pause >= RECOVERY_SEQUENCE_OFFSET;
        precedes_recovery.then_some(Veto::PauseFromBeforeRestore)
    }

    /// Returns the veto for ending a pause with which a member has returned to its pattern. No agent read the
    /// target while it was not a member.
    fn pause_from_before_return(&self, target: &TargetId, index: usize) -> Option<Veto> {
        // Only a receipt gives a pause an author. A returning member gets the author back (FOLD-M7), but not the
        // receipt. It also loses the plan if another target has taken its index.
        let has_author = self.state.paused_by(index).is_some();
        let has_lost_receipt =
            self.state.plan_without_receipt(index).is_some_and(|plan| plan.document().desired == PAUSED);
        let has_lost_plan = self.state.newest_plan(target).is_none();
        (has_author && (has_lost_receipt || has_lost_plan)).then_some(Veto::PauseFromBeforeReturn)
    }

    fn pausing_policy(&self, target: &TargetId, index: usize) -> Option<&Policy> {
        if self.genesis.rules.derives_modes() {
            return self.genesis.policy(self.state.paused_by(index)?);
        }
        // Earlier rules do not record who paused a target.
        let plan = self.state.newest_plan(target)?.document();
        if plan.desired == PAUSED { self.state.policy_of_plan(plan) } else { None }
    }
}

fn is_calendar(policy: &Policy) -> bool {
    policy.calendar_condition().is_some()
}

/// Returns the later of two times, or the only one that is known.
fn later_of(one: Option<UnixMillis>, other: Option<UnixMillis>) -> Option<UnixMillis> {
    one.max(other)
}

/// Returns the veto that would now delay the rollback of a proposal's temporary change (its hold). It applies
/// if the rollback would resume a target that a calendar's policy currently wants paused.
#[must_use]
pub fn veto_of_rollback(state: &ReplicatedState, proposal: &Proposal) -> Option<Veto> {
    if proposal.change.from != RUNNING || !proposal.holds_target() {
        return None;
    }
    let genesis = state.genesis();
    let now = state.now()?;
    let pauser = policies_for(genesis, &proposal.change.target)
        .find(|policy| wants_scheduled_pause(policy, genesis, now))?;
    Some(Veto::ScheduledPause { policy: pauser.name.clone() })
}

/// Returns whether the policy's condition is a calendar by which it would pause its target at `now`.
fn wants_scheduled_pause(policy: &Policy, genesis: &Genesis, now: UnixMillis) -> bool {
    let is_pause = policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause);
    if !is_pause {
        return false;
    }
    let Some(schedule) = policy.calendar_condition() else { return false };
    let calendar = genesis.governance.calendars.get(&schedule.calendar);
    let is_due = calendar.and_then(|calendar| calendar.contains(now)) == Some(schedule.is_during);
    let is_in_shadow_mode = acting_target(policy, genesis).is_none();
    let is_excepted = find_template_exception(genesis, policy).is_some();
    is_due && !is_in_shadow_mode && !is_excepted && calendar_hold(genesis, policy, now).is_none()
}

fn policies_for<'a>(genesis: &'a Genesis, target: &TargetId) -> impl Iterator<Item = &'a Policy> {
    let policies = genesis.policies.iter();
    policies.filter(move |policy| policy.action.as_ref().is_some_and(|action| action.target == *target))
}

/// Returns when an operator's proposal last resumed the target.
pub(super) fn proposed_resume(state: &ReplicatedState, target: &TargetId) -> Option<UnixMillis> {
    let proposals = state.proposals().by_target().get(target)?;
    let resumes = proposals.iter().filter(|proposal| {
        !proposal.is_from_proposer
            && proposal.change.to == RUNNING
            && proposal.state == ProposalState::Applied
    });
    resumes.map(|proposal| proposal.updated_ms).max()
}

pub(super) fn last_applied_plan(target: &TargetState) -> Option<UnixMillis> {
    target.recent_plans.iter().rfind(|plan| plan.applied).map(|plan| plan.at)
}

/// Returns whether a policy acts on a watcher's gauges. The watcher then pages for whatever it cannot fix.
#[doc(hidden)]
#[must_use]
pub fn is_remedy(policy: &Policy) -> bool {
    let is_from_watcher = |selector: &&Selector| {
        selector.name.starts_with("quorate_pipeline_") || selector.name.starts_with("quorate_pool_")
    };
    policy.action.is_some() && policy.selectors().iter().any(is_from_watcher)
}

/// Returns whether the policy compares a level with a threshold, so that one reading can show its recovery.
#[must_use]
pub fn is_threshold_on_gauge(policy: &Policy) -> bool {
    matches!(policy.condition, Condition::Threshold { .. })
        && is_level(&policy.indicator)
        && !is_calendar(policy)
}

/// Returns whether the policy is a threshold on a level, or an expression that reads only levels.
fn compares_gauges(policy: &Policy) -> bool {
    let Condition::Expression { others, .. } = &policy.condition else {
        return is_threshold_on_gauge(policy);
    };
    is_level(&policy.indicator) && others.iter().all(is_level)
}

const fn is_level(indicator: &Indicator) -> bool {
    matches!(indicator.statistic, Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Mean)
}
