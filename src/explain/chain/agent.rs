//! Finds out why plans do not reach a policy's target.
//!
//! Invariant: a receipt in the log outweighs what this replica has received, because an agent needs only f + 1 replicas.

use super::ChainWalk;
use crate::{
    explanation::{Link, Obstacle, StepState},
    text::format_date,
};
use quorate_documents::{engine_errors::EngineError, policy::PolicyAction};
use quorate_execute::dropped_plan::is_dropped_plan;
use quorate_plan::{HoldReason, PolicyDecision};
use quorate_types::{TargetId, UnixMillis};

fn blocked(reason: &'static str, summary: String, detail: String) -> Box<Obstacle> {
    Obstacle::new(Link::Agent, StepState::Blocked, reason, summary, detail)
}

impl ChainWalk<'_> {
    /// Returns why plans do not reach the target.
    pub(super) fn agent_obstacle(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        self.missing_agent().or_else(|| self.failed_plans(action))
    }

    /// Returns the obstacle if the target's agent cannot read it, or if the target has no live agent.
    pub(super) fn missing_agent(&self) -> Option<Box<Obstacle>> {
        let state = self.cycle.state();
        let target = &self.policy.action.as_ref()?.target;
        let view = state.target_view(state.genesis().target_index(target)?)?;
        if let Some(since) = view.unreadable_since {
            let detail = self
                .engine_error(target)
                .map_or_else(|| format!("it has failed since {}", format_date(since)), |error| error.text);
            let obstacle = blocked("unreadable", format!("the agent cannot read {target}"), detail);
            return Some(obstacle.next("run `quorate agent check` on the agent's machine"));
        }
        let agent_silent_since = self.local.agent_silent_since?;
        let since = agent_silent_since(target)?;
        if self.applies_plans_since(target, since) {
            return None; // The log shows a working agent, although this replica has no contact with it.
        }
        let detail = format!("no agent has served the target since {}", format_date(since));
        let obstacle = blocked("no_agent", format!("{target} has no live agent"), detail);
        Some(obstacle.next("start the agent, or read its log"))
    }

    /// Returns whether a plan from after `since` was applied, and none has failed after it.
    fn applies_plans_since(&self, target: &TargetId, since: UnixMillis) -> bool {
        let state = self.cycle.state();
        let target = state.genesis().target_index(target).and_then(|index| state.target(index));
        let mut plans = target.into_iter().flat_map(|target| &target.recent_plans);
        plans.any(|plan| plan.applied && plan.at > since) && self.unapplied_plans() == 0
    }

    /// Adds why the agent has recently dropped a plan for the target, if it has.
    pub(super) fn mention_dropped_plan(&mut self, target: &TargetId) {
        if let Some(error) = self.engine_error(target).filter(is_dropped_plan) {
            self.pass(Link::Agent, format!("the agent received plan {}, and {}", error.seq, error.text));
        }
    }

    fn engine_error(&self, target: &TargetId) -> Option<EngineError> {
        let look_up = self.local.engine_error?;
        look_up(target)
    }

    /// Returns the obstacle if the target's recent plans were dropped by the agent, refused by the engine, or
    /// not applied. A refusal or an overdue receipt counts at once, and the other failures only if they
    /// repeat. For a policy that needs approvals, only failures with an error from the agent count.
    fn failed_plans(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let state = self.cycle.state();
        let target = &action.target;
        let view = state.target_view(state.genesis().target_index(target)?)?;
        let unapplied_count = self.unapplied_plans().max(view.restraints.unapplied as usize);
        let has_failed_repeatedly = unapplied_count > 1;
        let needs_approval = action.controls.approvals.needed > 0;
        // An error with sequence number 0 comes from a periodic read, not from a plan.
        let plan_error = self.engine_error(target).filter(|error| error.seq.number() > 0);
        let obstacle = match plan_error {
            // One dropped plan is normal: the symptom may have ended before the replicas read that.
            Some(error) if is_dropped_plan(&error) && has_failed_repeatedly => blocked(
                "plans_dropped",
                "the agent keeps dropping its plans".to_owned(),
                error.text,
            )
            .next(
                "act on the agent's reason: ask the person who paused it, or compare the engine with `quorate why`",
            ),
            Some(error) if !is_dropped_plan(&error) && unapplied_count > 0 => {
                let stop_command = self.stop_command_before_resume(target);
                blocked("engine_refuses", format!("the engine refuses to change {target}"), error.text).next(
                    format!(
                        "fix that error, then end the backoff with {stop_command}`quorate resume --target {target}`"
                    ),
                )
            }
            // A plan that needs approval may have expired without it, which is not the agent's fault.
            Some(_) | None if needs_approval => return None,
            // It takes more than one plan, because a single one may have conflicted with a manual change.
            None if has_failed_repeatedly => {
                let detail = format!("the last {unapplied_count} plans for {target} were not applied");
                blocked("unapplied", "its plans are not applied".to_owned(), detail)
                    .next(format!("`quorate history --target {target}` shows what the agent reported"))
            }
            Some(_) | None => {
                // Too few plans have failed, but the newest one may never have got a receipt.
                let plan = self.overdue_plan()?;
                blocked("unapplied", "its plans are not applied".to_owned(), plan.describe())
                    .next("read the log of the target's agent")
            }
        };
        let is_in_future = |time: &UnixMillis| state.now().is_none_or(|now| *time > now);
        let backoff_until = view.restraints.backoff_until.filter(is_in_future);
        Some(obstacle.until(backoff_until))
    }

    /// Returns the advice to stop the target first if it is suspended, and otherwise an empty string. `quorate
    /// resume` alone does not end a suspension.
    fn stop_command_before_resume(&self, target: &TargetId) -> String {
        let (decision, _decided_in) = self.evaluation.decision(self.index);
        let is_suspended = matches!(decision, PolicyDecision::Held { why: HoldReason::KeepsFailing { .. } });
        if is_suspended { format!("`quorate stop --target {target}` and ") } else { String::new() }
    }
}
