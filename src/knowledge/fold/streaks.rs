//! Keeps a [`Streak`] for each policy with `failing`, and feeds it the reports of each window.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    streak::{Span, Streak, Switch},
    targets::TargetTable,
};
use crate::windows::{
    merge::{CountedReports, MergeOutcome, readings::MergedIndicator},
    query::{IncreaseMode, Query},
    restraints::PauseQuota,
    snapshot::Finality,
};
use quorate_documents::{
    genesis::Genesis,
    plan::DesiredState,
    policy::{Condition, Failing, Policy, TargetKind, split_instance_name},
};
use quorate_types::{Quantity, SourceId, TargetId, UnixMillis, WindowIndex};

/// The counts, by the index of their policy.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Streaks(BTreeMap<usize, Streak>);

/// A closed window, as far as the counts need it.
pub(super) struct StreakInput<'a> {
    pub(super) window: WindowIndex,
    pub(super) finality: Finality,
    pub(super) reports: &'a CountedReports<'a>,
    pub(super) is_sending: &'a dyn Fn(&SourceId) -> bool,
    pub(super) pauses: &'a BTreeMap<String, PauseQuota>,
}

impl Streaks {
    /// Adds a window to the count of each policy with `failing`. Returns each such policy's count of
    /// consecutive failures and its successes, by their positions in `Genesis::indicators`.
    pub(super) fn read(
        &mut self,
        genesis: &Genesis,
        targets: &TargetTable,
        input: &StreakInput<'_>,
    ) -> BTreeMap<usize, MergedIndicator> {
        let span = Span::new(input.window, &genesis.parameters);
        let query = Query::new(IncreaseMode::InWindow);
        let resumed_groups = self.groups_with_a_resume(genesis, targets);
        let mut readings = BTreeMap::new();

        // The successes are an additional indicator, and those follow the main indicators of all policies.
        let mut successes_position = genesis.policies.len();
        for (index, policy) in genesis.policies.iter().enumerate() {
            if let Some(failing) = failing_of(policy) {
                let read =
                    |indicator, filter| input.reports.merge_filtered_reading(indicator, Some(filter), query);
                let mut failures = read(&policy.indicator, &failing.failure_filter);
                let successes = read(&failing.successes, &failing.success_filter);
                let streak = self.0.entry(index).or_insert_with(|| Streak::new(span));
                streak.follow_switch(switch_of(policy, genesis, targets).unwrap_or_default(), span);
                follow_pause_cap(streak, failing, pause_group(policy, genesis), input, &resumed_groups);
                if let Some(source) = &failing.successes.selector.source {
                    streak.follow_source((input.is_sending)(source), span);
                }
                failures.outcome = match input.finality {
                    Finality::Confirmed => streak.count(&failures, &successes, span),
                    Finality::Unconfirmed => {
                        // A window without a quorum of reports may hide a success.
                        streak.record_gap(input.window.end_time(genesis.parameters.window));
                        MergeOutcome::Unknown
                    }
                };
                // The count is current in every window, even without a new sample.
                failures.is_sampled = true;
                readings.extend([(index, failures), (successes_position, successes)]);
            }
            successes_position += policy.condition.additional_indicators().len();
        }
        readings
    }

    fn groups_with_a_resume(&self, genesis: &Genesis, targets: &TargetTable) -> BTreeSet<String> {
        let group = |(index, streak): (&usize, &Streak)| {
            let policy = &genesis.policies[*index];
            let is_resumed = streak.is_resumed(switch_of(policy, genesis, targets)?);
            if is_resumed { pause_group(policy, genesis) } else { None }
        };
        self.0.iter().filter_map(group).collect()
    }

    /// Records that no replica reported the windows before `end`.
    pub(super) fn skip_until(&mut self, end: UnixMillis) {
        self.0.values_mut().for_each(|streak| streak.record_gap(end));
    }

    /// Keeps the count of each policy that reads the same series for the same target as one in `before`, whatever else has
    /// changed (FOLD-F1).
    pub(super) fn change_policies(&mut self, before: &[Policy], genesis: &Genesis) {
        let old = std::mem::take(&mut self.0);
        let mut by_identity = BTreeMap::new();
        for (index, streak) in &old {
            if let Some(key) = before.get(*index).and_then(identity) {
                by_identity.insert(key, streak);
            }
        }
        for (index, policy) in genesis.policies.iter().enumerate() {
            if let Some(key) = identity(policy)
                && let Some(&streak) = by_identity.get(&key)
            {
                self.0.insert(index, streak.clone());
            }
        }
    }

    pub(super) fn is_consistent_with(&self, genesis: &Genesis) -> bool {
        self.0.keys().all(|index| genesis.policies.get(*index).and_then(failing_of).is_some())
    }
}

/// Passes on to a streak whether its `group` of template instances has paused as many targets as it may, and
/// whether one of them was resumed. After a resume in a group that was at its cap in the previous window, a
/// running target's count is limited to one below the threshold. It is then paused only if it fails again.
fn follow_pause_cap(
    streak: &mut Streak,
    failing: &Failing,
    group: Option<String>,
    input: &StreakInput<'_>,
    resumed_groups: &BTreeSet<String>,
) {
    // A policy without a group gets the empty name.
    let group = group.unwrap_or_default();
    let is_at_cap = input.pauses.get(&group).is_some_and(|quota| quota.is_used_up());
    let below_threshold = failing.threshold().minus(Quantity::ONE);
    streak.follow_cap(is_at_cap, resumed_groups.contains(&group), below_threshold);
}

fn failing_of(policy: &Policy) -> Option<&Failing> {
    if let Condition::Failing(failing) = &policy.condition { Some(failing) } else { None }
}

fn identity(policy: &Policy) -> Option<impl Ord> {
    let Failing { times: _, failure_filter, successes, success_filter } = failing_of(policy)?;
    Some((&policy.indicator, failure_filter, successes, success_filter, watched_target(policy)))
}

/// Returns the name of the target whose runs the policy counts: that of an instance, or else that of its action.
fn watched_target(policy: &Policy) -> Option<&str> {
    let own = split_instance_name(&policy.name).map(|(_, target)| target);
    own.or_else(|| Some(policy.action.as_ref()?.target.as_str()))
}

/// Returns the key of the quota that an instance's pauses use.
fn pause_group(policy: &Policy, genesis: &Genesis) -> Option<String> {
    let (template, _) = split_instance_name(&policy.name)?;
    Some(genesis.target(&policy.action.as_ref()?.target)?.halt_name(template))
}

/// Returns the state of the switch whose runs the policy counts, or `None` if its target is not a switch.
fn switch_of(policy: &Policy, genesis: &Genesis, targets: &TargetTable) -> Option<Switch> {
    let index = genesis.target_index(&TargetId::new(watched_target(policy)?).ok()?)?;
    if !matches!(genesis.targets[index].kind, TargetKind::Switch { .. }) {
        return None;
    }
    let view = targets.belief(index)?;
    Some(Switch {
        is_paused: view.state == Some(DesiredState::Paused {}),
        is_paused_by_hand: view.restraints.is_paused_by_hand,
        changed_by_hand: view.restraints.changed_by_hand,
        is_unreadable: view.unreadable_since.is_some(),
    })
}
