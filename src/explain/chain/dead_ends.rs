//! Finds the reason why no plan can answer a symptom, such as a pool at its `max` or a missing agent.

use super::{ChainWalk, demand::Demand};
use crate::{explanation::Obstacle, holds, text::describe_symptom};
use quorate_documents::{
    finding::Finding,
    governance::SizeBounds,
    policy::{ActionKind, PolicyAction},
};

impl ChainWalk<'_> {
    /// Returns the obstacle if waiting would not produce a plan that ends the symptom: the target is at a
    /// limit or is being removed, its agent fails, or the policy's goal is missed. Returns `None` otherwise,
    /// and if there is no symptom.
    pub(super) fn dead_end(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let finding = self.symptom()?;
        match self.demand(action, finding) {
            // The target has the requested state, but a goal can be missed all the same.
            Demand::Met => self.goal_fault(),
            Demand::BeyondLimit => Some(self.limit_obstacle(action, finding)),
            Demand::Optional | Demand::Change => self
                .leaving_obstacle(action)
                .or_else(|| self.agent_obstacle(action))
                .or_else(|| self.goal_fault()),
        }
    }

    /// Returns why an autoscaler misses its goal for the jobs' waiting time, although its pool has the size
    /// that it asks for, or is about to. Series that contradict each other are reported even if the goal is
    /// met. Otherwise returns `None` unless the policy keeps missing a goal.
    pub(super) fn goal_fault(&self) -> Option<Box<Obstacle>> {
        let learned = self.cycle.learned_scaling(self.index)?;
        if let Some(contradiction) = learned.contradiction {
            return Some(holds::contradictory_series(contradiction));
        }
        if !learned.keeps_missing {
            return None;
        }
        // A lost series that the goal depends on is the more specific cause.
        Some(match self.lost_input() {
            Some(lost) if !self.works_around(&lost) => self.loss_obstacle(&lost),
            Some(_) | None => holds::missed_goal(),
        })
    }

    /// Describes the limit that keeps the target from changing further while the symptom lasts.
    fn limit_obstacle(&self, action: &PolicyAction, finding: &Finding) -> Box<Obstacle> {
        if let Some(limit) = self.scaling_limit(action) {
            return limit;
        }
        let state = self.target_state().map_or_else(String::new, |state| format!(" at {state}"));
        let band = match action.controls.up.dead_band {
            // Every step is at least 1, so such a dead band forbids nothing.
            ..=1 => String::new(),
            band => format!("; its dead band forbids a step of less than {band}"),
        };
        let symptom = describe_symptom(self.policy, finding);
        let detail =
            format!("{symptom}, with {}{state}{band}{}", action.target, self.lowered_max_note(action));
        // Raising `max` would not help a policy that sets a fixed size, reduces its target or makes a choice.
        if matches!(action.change, ActionKind::SetSlots(_)) || self.should_end_symptom(action) {
            holds::at_set_size(detail)
        } else {
            holds::at_maximum(detail)
        }
    }

    /// Returns why an autoscaling policy keeps its pool below the size that the load needs: contradictory
    /// metrics, a bottleneck elsewhere, or the pool's `max`. Returns `None` if none of these applies.
    pub(super) fn scaling_limit(&self, action: &PolicyAction) -> Option<Box<Obstacle>> {
        let learned = self.cycle.learned_scaling(self.index);
        // Contradictory series come first, because the limit and the needed size are computed from them.
        if let Some(contradiction) = learned.and_then(|learned| learned.contradiction) {
            return Some(holds::contradictory_series(contradiction));
        }
        if let Some(limit) = learned.and_then(|learned| learned.limit) {
            return Some(holds::bottleneck(limit, action));
        }
        let (need, max) = self.cycle.required_size_above_max(self.index)?;
        let obstacle = holds::at_maximum(format!(
            "its load and backlog need {need} slots, but its `max` is {max}{}",
            self.lowered_max_note(action)
        ));
        Some(obstacle.next(if learned.is_some_and(|learned| learned.is_checking) {
            "the pool is kept smaller, to measure whether its workers slow each other down; wait for the result"
        } else if learned.is_some_and(|learned| learned.is_stalled) {
            "no job finishes, so check that the workers start and that `completions` counts, before you raise `max`"
        } else {
            "check that all workers have started; then find the source of the load, or raise `max` with `quorate policy \
             apply`"
        }))
    }

    /// Names the policy that has lowered the target's `max`, if one has.
    fn lowered_max_note(&self, action: &PolicyAction) -> String {
        let SizeBounds { max, max_by, .. } = self.cycle.state().size_bounds(&action.target);
        max_by.map_or_else(String::new, |policy| {
            format!("; the calendar of policy {policy} allows at most {max} now")
        })
    }
}
