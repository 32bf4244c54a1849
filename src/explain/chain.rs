//! Walks the chain from telemetry to effect for one policy, and stops at the first unsatisfied link.
//!
//! The links follow the order of the planner's checks. Invariant: a link is shown as satisfied only if it was
//! really checked.

mod agent;
mod blindness;
mod dead_ends;
mod demand;
mod evidence;
mod expressions;
mod inputs;
mod intent;
mod losses;
mod plan;
mod review;
mod verdict;
mod wording;

use self::{
    demand::Demand,
    losses::{Loss, repeated_gaps},
};
pub(crate) use self::{
    evidence::Evidence,
    plan::plan_awaiting_agent,
    review::{Pause, PolicyReview},
    verdict::{Judgement, Verdict},
};
use crate::{
    evaluation::Evaluation,
    explanation::{Explanation, Link, Obstacle, Step, StepState},
    holds,
    problems::InputActivity,
    text::{describe_change, describe_stop_details, escape_line, format_date},
    vetoes,
};
use quorate_cycle::Cycle;
use quorate_documents::{
    engine_errors::EngineError,
    finding::Certainty,
    observation::SeriesKey,
    policy::{ActionKind, Policy, PolicyAction, PolicyMode},
};
use quorate_knowledge::fold::TargetControls;
use quorate_monitor::Catalog;
use quorate_plan::{HoldReason, PolicyDecision, check_witness_independence};
use quorate_types::{TargetId, UnixMillis};

/// One replica's local observations, which are not in the log. They add detail to an explanation of the
/// current state, and are never stored.
#[derive(Clone, Copy, Default)]
pub struct LocalFacts<'a> {
    /// The metrics that this replica receives.
    pub catalog: Option<&'a Catalog>,
    /// What the replica lacks, if no new plans are being certified.
    pub stalled_without: Option<&'a str>,
    /// Returns the time since which a target has had no live agent.
    pub agent_silent_since: Option<&'a TargetLookup<'a, UnixMillis>>,
    /// Returns the newest error of a target's engine, as its agent reported it.
    pub engine_error: Option<&'a TargetLookup<'a, EngineError>>,
    /// What the replica has observed of the policies' inputs.
    pub inputs: Option<&'a InputActivity>,
}

type TargetLookup<'a, T> = dyn Fn(&TargetId) -> Option<T> + 'a;

impl std::fmt::Debug for LocalFacts<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalFacts").field("stalled_without", &self.stalled_without).finish_non_exhaustive()
    }
}

/// The result of checking some links: `Ok` if all of them are satisfied.
type Check = Result<(), Box<Obstacle>>;

/// The state of explaining one policy's decision in one cycle. Each check adds to `steps`.
struct ChainWalk<'a> {
    cycle: &'a Cycle,
    evaluation: &'a Evaluation,
    local: LocalFacts<'a>,
    index: usize,
    policy: &'a Policy,
    steps: Vec<Step>,
}

/// Explains why the policy at `index` is not acting. It checks the chain of preconditions ("links") from
/// telemetry to an applied plan, and returns the satisfied links followed by the first obstacle.
pub(crate) fn explain(
    cycle: &Cycle,
    evaluation: Option<&Evaluation>,
    index: usize,
    local: LocalFacts<'_>,
) -> Explanation {
    let policy = &cycle.state().genesis().policies[index];
    // Without a recent control cycle, there are no links to check.
    let (mut steps, obstacle) = match (local.stalled_without, evaluation) {
        (Some(without), _) => {
            let detail = format!("the replicas lack {without}");
            let stalled = Obstacle::new(
                Link::Cycle,
                StepState::Blocked,
                "stalled",
                "the control loop is not running",
                detail,
            );
            (Vec::new(), stalled.next("see `quorate status`"))
        }
        (None, None) => (
            Vec::new(),
            awaits_cycle("no control cycle has run since the replica started or the policies changed"),
        ),
        (None, Some(evaluation)) => {
            let mut walk = ChainWalk::new(cycle, evaluation, index, local);
            let obstacle = first_obstacle_with_notes(&mut walk);
            (walk.steps, obstacle)
        }
    };
    let Obstacle { step, reason, summary, until, next, plan } = *obstacle;
    steps.push(step);
    // Details can quote an engine or a sender, whose text must not control the reader's terminal.
    for step in &mut steps {
        step.detail = escape_line(&step.detail).into_owned();
    }
    steps.shrink_to_fit();
    Explanation {
        policy: policy.name.clone(),
        policy_digest: quorate_types::Digest::of_value(policy),
        target: policy.action.as_ref().map(|action| action.target.clone()),
        time_ms: cycle.state().now().unwrap_or_default(),
        reason: reason.to_owned(),
        summary,
        until_ms: until,
        next,
        plan,
        stopped: is_target_stopped(cycle, policy),
        steps,
    }
}

/// Walks the chain to its first obstacle, and adds notes on a pause or an undo of the policy's target.
fn first_obstacle_with_notes(walk: &mut ChainWalk<'_>) -> Box<Obstacle> {
    let mut obstacle = walk.first_obstacle();
    obstacle = walk.with_unknown_pause(obstacle);
    obstacle.step.detail.extend(walk.undo_note());
    // The page outlasts the symptom, so every reason of the policy must mention it.
    if walk.has_paused_its_target() && walk.would_page() {
        obstacle.step.detail += "; this policy has paused its target, and pages while it stays paused";
        obstacle.next.get_or_insert_with(|| "fix the cause, then resume the target in the engine".to_owned());
    }
    obstacle
}

/// Returns whether one burst of the events of `series` may have met the condition of the policy at `index`.
pub(crate) fn is_undecided_by(
    cycle: &Cycle,
    evaluation: &Evaluation,
    index: usize,
    series: &SeriesKey,
    catalog: Option<&Catalog>,
) -> bool {
    ChainWalk::new(cycle, evaluation, index, LocalFacts { catalog, ..LocalFacts::default() })
        .is_undecided_by(series)
}

pub(crate) fn would_respond(cycle: &Cycle, evaluation: &Evaluation, index: usize) -> bool {
    ChainWalk::new(cycle, evaluation, index, LocalFacts::default()).would_respond()
}

/// Returns whether a series that the policy at `index` needs has stopped.
pub(crate) fn has_stopped_input(
    cycle: &Cycle,
    evaluation: &Evaluation,
    index: usize,
    local: LocalFacts<'_>,
) -> bool {
    ChainWalk::new(cycle, evaluation, index, local)
        .lost_input()
        .is_some_and(|lost| matches!(lost.loss, Loss::Stopped(_) | Loss::SourceSilent(_)))
}

pub(crate) fn is_target_stopped(cycle: &Cycle, policy: &Policy) -> bool {
    let state = cycle.state();
    let index = policy.action.as_ref().and_then(|action| state.genesis().target_index(&action.target));
    index.and_then(|index| state.operator_state().target(index)).is_some_and(TargetControls::is_stopped)
}

fn awaits_cycle(detail: &str) -> Box<Obstacle> {
    Obstacle::new(Link::Cycle, StepState::Waiting, "next_cycle", "the next control cycle decides", detail)
}

impl<'a> ChainWalk<'a> {
    fn new(cycle: &'a Cycle, evaluation: &'a Evaluation, index: usize, local: LocalFacts<'a>) -> Self {
        let policy = &cycle.state().genesis().policies[index];
        Self { cycle, evaluation, local, index, policy, steps: Vec::new() }
    }

    fn of_policy(&self, index: usize) -> Self {
        Self::new(self.cycle, self.evaluation, index, self.local)
    }

    /// Returns the index of the policy's target, if the policy has an action.
    fn target_index(&self) -> Option<usize> {
        let action = self.policy.action.as_ref()?;
        self.cycle.state().genesis().target_index(&action.target)
    }

    /// Records that `link` is satisfied.
    fn pass(&mut self, link: Link, detail: impl Into<String>) {
        self.steps.push(Step { link, state: StepState::Ok, detail: detail.into() });
    }

    /// Checks the policy's preconditions ("links") and returns the first that is not satisfied. A plan in
    /// flight takes precedence, then the inputs, then the planner's decision.
    fn first_obstacle(&mut self) -> Box<Obstacle> {
        // Gaps keep restarting the detector, so the other links would only ever show a pending symptom.
        if self.local.inputs.is_some_and(|inputs| inputs.has_repeated_gaps(&self.policy.name)) {
            return repeated_gaps();
        }
        // The policy's own links are recorded even if a dependency's lost input is the obstacle.
        let own_inputs = self.check_inputs();
        let inputs = match self.blind_dependency() {
            Some(obstacle) => Err(obstacle),
            None => own_inputs,
        };
        // A plan in flight matters even if its symptom has ended.
        let walked = self.check_plan_in_flight().and(inputs).and_then(|()| self.check_decision());
        // An agent usually drops a plan because its symptom has ended, so this is added whatever the
        // obstacle.
        if let Some(action) = &self.policy.action {
            self.mention_dropped_plan(&action.target);
        }
        // If every link is satisfied, the last cycle's decision is out of date.
        walked.err().unwrap_or_else(|| awaits_cycle("the state has changed since the last control cycle"))
    }

    /// Extends `obstacle` if the target pages because it was found paused, and quorate may have paused it.
    fn with_unknown_pause(&self, mut obstacle: Box<Obstacle>) -> Box<Obstacle> {
        let state = self.cycle.state();
        let pauses = self.policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause);
        let pages_for_pause = |index| state.has_pause_of_unknown_origin(index) && !state.is_taken_over(index);
        // Only a policy that pauses can have caused the pause. An operator's stop ends the page.
        if !pauses || !self.target_index().is_some_and(pages_for_pause) {
            return obstacle;
        }
        let detail = "the target was found paused, perhaps by a failed or lost plan, so it pages";
        let next = "check its latest runs, then resume the target in the engine; to keep it paused, `quorate stop` \
                    for that target ends the page";
        // The pause replaces a reason that needs no attention, and is appended to any other.
        if obstacle.step.state == StepState::Quiet {
            let summary = "its target was found paused";
            return Obstacle::new(Link::Target, StepState::Blocked, "found_paused", summary, detail)
                .next(next);
        }
        obstacle.step.detail += &format!("; {detail}");
        obstacle.next.get_or_insert_with(|| next.to_owned());
        obstacle
    }

    /// Checks the preconditions between a finding and a plan, in order, and records those that are satisfied.
    /// Returns the first obstacle as the error, or `Ok` if the last cycle's reason no longer holds.
    fn check_decision(&mut self) -> Check {
        let Some(action) = &self.policy.action else {
            let detail = if self.would_page() {
                "the policy has no action, and pages while its symptom lasts"
            } else {
                "the policy has no action, so it only reports a finding"
            };
            return Err(Obstacle::new(
                Link::Mode,
                StepState::Quiet,
                "no_action",
                "its condition holds, but it has no action",
                detail,
            ));
        };
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        if let PolicyDecision::Held { why: why @ HoldReason::Unwitnessed { .. } } = decision {
            return Err(holds::obstacle(why, self.policy, action));
        }
        self.pass_witnesses(action);
        if let Some(shadow) = self.shadow_obstacle(action) {
            return Err(shadow);
        }
        self.pass(Link::Mode, "act");
        self.check_stops(action)?;
        if let Some(leaving) = self.leaving_obstacle(action) {
            return Err(leaving);
        }
        if let Some(veto) = self.evaluation.veto(self.index) {
            return Err(vetoes::obstacle(veto));
        }
        self.check_lasting_obstacles(action)?;
        self.check_planner_decision(action)
    }

    /// Records the witness link as satisfied if every witness has a proven symptom. The planner may have stopped
    /// before it checked them.
    fn pass_witnesses(&mut self, action: &PolicyAction) {
        if !action.witnesses.is_empty() && action.witnesses.iter().all(|name| self.has_proven_symptom(name)) {
            self.pass(Link::Witness, format!("confirmed by {}", action.witnesses.join(", ")));
        }
    }

    /// Returns, as the error, an obstacle that does not end by itself: a template's halt, or a dead end such as a
    /// pool at its `max`. These explain more than the cooldown or budget that the planner may have named.
    fn check_lasting_obstacles(&self, action: &PolicyAction) -> Check {
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        // A halt still allows rollbacks, so it only explains a decision to hold back.
        if matches!(decision, PolicyDecision::Held { .. })
            && let Some(halt) = self.halt(action)
        {
            return Err(halt);
        }
        let is_held_by_people = self.pending_approval().is_some()
            || matches!(decision, PolicyDecision::Held { why } if holds::verdict(why) == Verdict::Held);
        if is_held_by_people {
            return Ok(()); // Their choice takes precedence over a dead end.
        }
        let Some(dead_end) = self.dead_end(action) else { return Ok(()) };
        // A freeze may apply although the planner gave another reason.
        Err(self.deliberate_hold(action).unwrap_or(dead_end))
    }

    fn has_proven_symptom(&self, policy: &str) -> bool {
        let Some(index) = self.cycle.state().genesis().policy_index(policy) else { return false };
        self.evaluation.finding(index).is_some_and(|finding| finding.symptom.certainty() == Certainty::Proven)
    }

    /// Returns, as the error, why the planner held back in its last decision, or how far its plan has come.
    /// Returns `Ok` if that decision is out of date.
    fn check_planner_decision(&mut self, action: &PolicyAction) -> Check {
        let (decision, decided_in) = self.evaluation.decision(self.index);
        match decision {
            // `check_stops` has found no stop, so this one was lifted after the last cycle.
            PolicyDecision::Held { why: HoldReason::Stopped { .. } } => Ok(()),
            PolicyDecision::Held { why: HoldReason::Awaiting { .. } }
                if self.newest_plan().is_none_or(|plan| !plan.is_in_flight()) =>
            {
                // The plan was applied or rejected after the last cycle.
                match self.newest_plan() {
                    Some(plan) if plan.record.policy == self.policy.name => {
                        self.check_new_plan(plan.document.seq, plan.record.from, plan.record.to)
                    }
                    Some(_) | None => Ok(()),
                }
            }
            PolicyDecision::Held { why } => {
                let obstacle = self.explain_hold(why, action);
                let window = &self.evaluation.window;
                // A capacity model's decision can be several windows old, so its hold may have expired since.
                let has_ended = decided_in < window.cycle
                    && obstacle.until.is_some_and(|until| until <= window.closed_at);
                if has_ended { Ok(()) } else { Err(obstacle) }
            }
            PolicyDecision::Fired { from, to, .. } => {
                // A plan was derived, so every limit was satisfied.
                for (link, detail) in holds::LIMIT_CHECKS {
                    self.pass(link, detail);
                }
                self.check_new_plan(decided_in, *from, *to)
            }
            PolicyDecision::TookBack { from, to, .. } => self.check_new_plan(decided_in, *from, *to),
            // Earlier links explain these decisions. All of those are satisfied now, so the state has
            // changed.
            PolicyDecision::Quiet { .. } | PolicyDecision::Found | PolicyDecision::Advised { .. } => Ok(()),
        }
    }

    /// Returns the obstacle if the policy or its target is in shadow mode, or it lacks a required witness.
    fn shadow_obstacle(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        let genesis = self.cycle.state().genesis();
        let target = genesis.target(&action.target);
        let next = if action.controls.mode == PolicyMode::Shadow {
            "to let it act, run `quorate policy enable` with the policy's name and file"
        } else if target.is_some_and(|target| target.mode == PolicyMode::Shadow) {
            "to let it act, set the target's `mode` to \"act\" and run `quorate policy apply`"
        } else if check_witness_independence(self.policy, action, genesis).is_err() {
            "a policy above low risk acts only with a `witness` that reads another owner's sources; add one"
        } else {
            return None;
        };
        let detail = if let PolicyDecision::Advised { from, to, .. } = decision {
            let limits = target.map(|target| target.kind.limits());
            let veto = self.evaluation.veto(self.index);
            let veto =
                veto.map_or_else(String::new, |veto| format!(", which would be vetoed, because {veto}"));
            format!("shadow; it would plan {}{veto}", describe_change(*from, *to, limits.as_ref()))
        } else if let PolicyDecision::Held { why } = decision {
            format!("shadow; it would not act now anyway: {why}")
        } else {
            "shadow".to_owned()
        };
        Some(
            Obstacle::new(Link::Mode, StepState::Blocked, "shadow", "it is in shadow mode", detail)
                .next(next),
        )
    }

    /// Checks the current stops, because a stop takes effect between two cycles.
    fn check_stops(&self, action: &PolicyAction) -> Check {
        let state = self.cycle.state();
        let controls = state
            .genesis()
            .target_index(&action.target)
            .and_then(|index| state.operator_state().target(index));
        let Some(controls) = controls else { return Ok(()) };
        let stops = controls.stops().map(|(key, stop)| {
            let by = state
                .operators()
                .find_by_key(key)
                .map_or("a former operator or a lost quorum", |operator| &operator.name);
            let since = stop.since.map_or_else(String::new, |since| format!(" since {}", format_date(since)));
            let details = controls.stop_details(key);
            format!("{by}{since}{}", describe_stop_details(details.until, details.reason.as_deref()))
        });
        let stops: Vec<String> = stops.collect();
        if stops.is_empty() {
            return Ok(());
        }
        let detail = format!("stopped by {}", stops.join(", and by "));
        Err(Obstacle::new(Link::Stop, StepState::Blocked, "stopped", "its target is stopped", detail)
            .next(format!("`quorate resume --target {}` lifts the stop", action.target)))
    }

    /// Marks the first `count` of the planner's limit checks as satisfied, except for the link `failing`.
    fn pass_limits(&mut self, count: usize, failing: Link) {
        for (link, detail) in holds::LIMIT_CHECKS.into_iter().take(count).filter(|(link, _)| *link != failing)
        {
            self.pass(link, detail);
        }
    }

    /// Returns the obstacle for the planner's reason `why`, and records the limits that the planner has
    /// passed.
    fn explain_hold(&mut self, why: &HoldReason, action: &PolicyAction) -> Box<Obstacle> {
        // A model may have nothing to change only because its pool has reached a limit.
        if *why == HoldReason::Noop
            && let Some(limit) = self.scaling_limit(action)
        {
            return limit;
        }
        let mut obstacle = holds::obstacle(why, self.policy, action);
        if *why == HoldReason::PausedByHand
            && let Some(index) = self.cycle.state().genesis().target_index(&action.target)
            && let Some(proposal) = self.cycle.state().paused_by(index)
        {
            obstacle.step.detail += &format!("; {proposal} paused it");
        }
        // The planner checks its limits first. If nothing is left to do, no plan follows when the limit ends,
        // so that is the better explanation.
        let is_limit = holds::LIMIT_CHECKS.iter().any(|(link, _)| *link == obstacle.step.link);
        if is_limit && let Some(why) = self.reason_for_no_change(action) {
            return holds::obstacle(&why, self.policy, action);
        }
        self.pass_limits(holds::passed_limit_checks(why), obstacle.step.link);
        // These holds result from the newest plan, except for the cooldown after a manual change.
        let is_after_plan = matches!(obstacle.step.link, Link::Cooldown | Link::Effect | Link::Approval)
            && !matches!(why, HoldReason::ChangedByHand { .. });
        if is_after_plan && let Some(plan) = self.newest_plan() {
            obstacle.step.detail += &format!("; the newest is {}", plan.describe());
            obstacle = obstacle.about(plan.document.seq);
        }
        obstacle
    }

    /// Returns why the policy's symptom asks for no further change, or `None` if it does or there is no symptom.
    fn reason_for_no_change(&self, action: &PolicyAction) -> Option<HoldReason> {
        if self.demand(action, self.symptom()?) != Demand::Met {
            None
        } else if self.evaluation.is_answered(&self.policy.name) {
            Some(HoldReason::Answered)
        } else {
            Some(HoldReason::Noop)
        }
    }
}
