//! Advisory notes about valid policies that never act, roll back capacity that is needed, or work against
//! each other.
//!
//! Invariant: this module never rejects a policy.

use std::collections::BTreeSet;

use quorate_documents::{
    genesis::Genesis,
    policy::{
        ActionKind, Condition, DetectorSpec, DirectionState, IfWorse, Indicator, Policy, PolicyAction,
        PolicyMode, Selector, Statistic, TargetKind, ThresholdSide,
    },
};
use quorate_types::{Millis, TargetId};

/// Returns the most important note about a policy's action, if there is one. `all` is the list of the file's
/// policies.
pub(super) fn policy_action_note(
    policy: &Policy,
    action: &PolicyAction,
    genesis: &Genesis,
    all: &[Policy],
) -> Option<String> {
    never_acts_note(&policy.name, action)
        .or_else(|| fallback_note(&policy.name, action))
        .or_else(|| rollback_note(policy, genesis))
        .or_else(|| oscillation_note(policy, action, all))
        .or_else(|| unbounded_change_note(policy, action, genesis))
}

/// Warns about a policy that can remove slots from a pool that another policy's capacity model or goal sizes.
pub(super) fn conflict_warning(policy: &Policy, all: &[Policy]) -> Option<String> {
    let is_goal = matches!(policy.condition, Condition::Goal(_));
    if !may_remove_slots(policy) {
        return None;
    }
    // Two goals would each report the other, so only the one whose name sorts first does. This also keeps a
    // goal from reporting itself.
    let reports_pair_with = |other: &Policy| {
        let are_both_goals = is_goal && matches!(other.condition, Condition::Goal(_));
        if are_both_goals { policy.name < other.name } else { true }
    };
    let sizes_the_pool = |other: &&Policy| {
        let scales = other.action.as_ref().is_some_and(|action| {
            action.change == ActionKind::Scale && action.controls.mode == PolicyMode::Act
        });
        scales && reports_pair_with(other) && may_share_a_target(policy, other)
    };
    let name = &policy.name;
    let other = &all.iter().find(sizes_the_pool)?.name;
    Some(if is_goal {
        format!(
            "policies {name} and {other} both size the same pool; unless their schedules differ, they undo each other"
        )
    } else {
        format!(
            "policy {name} can remove slots that {other} asks for; under rules 3 it stops at the size that the load \
             needs, and under earlier rules the two undo each other; use one `goal` for the pool instead"
        )
    })
}

/// Returns whether a policy can shrink a pool: it is a goal, or it subtracts or sets slots, and neither
/// shadow mode nor `down = false` prevents that. A calendar's `min` or `max` does not count.
fn may_remove_slots(policy: &Policy) -> bool {
    let Some(action) = &policy.action else { return false };
    if policy.calendar_bound().is_some() {
        return false; // A calendar's bound is meant to limit other policies.
    }
    let can_shrink = matches!(policy.condition, Condition::Goal(_))
        || matches!(action.change, ActionKind::AddSlots(..0) | ActionKind::SetSlots(_));
    let is_enabled =
        action.controls.mode == PolicyMode::Act && action.controls.down.way == DirectionState::Open;
    can_shrink && is_enabled
}

/// Warns about a goal whose `backlog` and `running` gauges select one pool, while its `completions` counter
/// may include the jobs of other pools.
pub(super) fn wider_series_warning(policy: &Policy) -> Option<String> {
    let Condition::Goal(goal) = &policy.condition else { return None };
    // With a count of arrivals, the readings themselves can reveal the mismatch at run time.
    if goal.counts_arrivals {
        return None;
    }
    let completions = &goal.completions.as_ref()?.selector;
    let backlog = &goal.backlog.selector;
    let running = &goal.running.as_ref()?.selector;
    let label = filter_missing_from_completions(backlog, running, completions)?;
    Some(format!(
        "policy {} selects its gauges by a `{label}` that `completions` lacks; if that counts other pools, jobs wait too \
         long without a page; select only this pool's jobs, or leave out `completions` and what needs it",
        policy.name
    ))
}

/// Returns the label (or `source`) by which a goal's two gauges select their pool, if its `completions`
/// counter does not select the same pool.
fn filter_missing_from_completions<'a>(
    backlog: &'a Selector,
    running: &Selector,
    completions: &Selector,
) -> Option<&'a str> {
    // If the counter has a filter of its own, assume that this selects the pool in another way.
    let has_own_filter = selects_jobs_differently(completions, backlog);
    for (label, value) in &backlog.attributes {
        // A label that differs between the two gauges selects a job state, and not a pool.
        let selects_pool = running.attributes.get(label) == Some(value);
        let counter_matches = match completions.attributes.get(label) {
            Some(counter_value) => counter_value == value,
            None => has_own_filter,
        };
        if selects_pool && !counter_matches {
            return Some(label);
        }
    }
    let lacks_source = backlog.source.is_some() && completions.source.is_none();
    (lacks_source && !has_own_filter).then_some("source")
}

/// Returns whether a goal's counter selects its jobs by a source or a label that the backlog does not use, for
/// example by the DAG that uses the pool. A label for the jobs' outcome does not count.
fn selects_jobs_differently(completions: &Selector, backlog: &Selector) -> bool {
    let has_own_source = completions.source.is_some() && completions.source != backlog.source;
    let has_own_label = completions.attributes.keys().any(|label| {
        let selects_outcome = matches!(label.as_str(), "state" | "status");
        !selects_outcome && !backlog.attributes.contains_key(label)
    });
    has_own_source || has_own_label
}

/// Warns about a policy that selects series by one of `ha_labels`. Those labels distinguish the servers of a
/// high-availability Prometheus pair, and are dropped from the series of remote write.
pub(super) fn dropped_label_warning(policy: &Policy, ha_labels: &BTreeSet<String>) -> Option<String> {
    let is_selected =
        |label: &&String| policy.selectors().iter().any(|selector| selector.attributes.contains_key(label));
    let label = ha_labels.iter().find(is_selected)?;
    Some(format!(
        "policy {} selects series by `{label}`, but `ha_labels` drops that label from remote write, so no such series \
         matches; remove it from the policy",
        policy.name
    ))
}

/// Returns whether the actions of two declared policies may change the same target.
pub(super) fn may_share_a_target(one: &Policy, other: &Policy) -> bool {
    let (Some(first), Some(second)) = (&one.action, &other.action) else { return false };
    let covers = |policy: &Policy, target: &TargetId| {
        policy.for_each.as_ref().is_some_and(|each| each.target_matcher()(target))
    };
    match (one.acts_on_each_target(), other.acts_on_each_target()) {
        (false, false) => first.target == second.target,
        (false, true) => covers(other, &first.target),
        (true, false) => covers(one, &second.target),
        (true, true) => patterns_may_overlap(one, other),
    }
}

/// Returns whether two templates may cover the same target, judging by the text before their first `*`.
fn patterns_may_overlap(one: &Policy, other: &Policy) -> bool {
    // A template that excludes the other's whole pattern shares no target with it.
    if let (Some(one), Some(other)) = (&one.for_each, &other.for_each)
        && (one.except.contains(&other.target) || other.except.contains(&one.target))
    {
        return false;
    }
    let one = literal_prefix(one);
    let other = literal_prefix(other);
    one.starts_with(other) || other.starts_with(one)
}

/// Returns the text before the first `*` of a template's `for_each` pattern.
fn literal_prefix(policy: &Policy) -> &str {
    policy.for_each.as_ref().and_then(|each| each.target.split('*').next()).unwrap_or("")
}

/// Warns about a template that can change all its targets at once, unless it only notifies or sets a
/// calendar's bound. A single cause, such as a database outage, triggers every instance in the same window.
fn unbounded_change_note(policy: &Policy, action: &PolicyAction, genesis: &Genesis) -> Option<String> {
    // If the template covers only the members of one pattern, that pattern's `max_changing` is the limit.
    let has_pattern_limit = policy.for_each.as_ref().is_some_and(|each| {
        let covers = each.target_matcher();
        genesis.pattern(&each.target).is_some() && !genesis.signed_targets().iter().any(|row| covers(&row.id))
    });
    let has_limit =
        has_pattern_limit || policy.has_pause_cap(genesis.rules) || action.controls.changing_milli.is_some();
    let is_meant_for_all_targets = action.change == ActionKind::Notify || policy.calendar_bound().is_some();
    if !policy.acts_on_each_target() || has_limit || is_meant_for_all_targets {
        return None;
    }
    Some(format!(
        "policy {} does not limit how many of its targets change at once; set `changing_at_once = 0.1` to \
         limit it to 10%",
        policy.name
    ))
}

/// Warns about a policy that pauses or resumes a CronJob, as far as the target's name shows that it is one.
pub(super) fn cron_job_note(policy: &Policy) -> Option<String> {
    let action = policy.action.as_ref()?;
    let target = match &policy.for_each {
        Some(each) if policy.acts_on_each_target() => each.target.as_str(),
        Some(_) | None => action.target.as_str(),
    };
    let is_switch =
        matches!(action.change, ActionKind::Pause | ActionKind::Resume | ActionKind::ResumeManualPause);
    let is_cron_job = target.split('/').any(|part| matches!(part, "cronjob" | "cronjobs"));
    (is_switch && is_cron_job).then(|| {
        format!(
            "policy {} can suspend or resume a CronJob; when it is resumed, Kubernetes starts its last missed run at once, \
             unless that is older than its `startingDeadlineSeconds`",
            policy.name
        )
    })
}

/// Warns about a policy whose condition a known measurement artifact can trigger. Replicas cannot distinguish
/// such a reading from a true one (ADR 0028).
pub(super) fn false_reading_note(policy: &Policy) -> Option<String> {
    let action = policy.action.as_ref()?;
    // A notification changes nothing, and a witness must confirm the symptom from other data.
    if action.change == ActionKind::Notify || !action.witnesses.is_empty() {
        return None;
    }
    // A period (`over`) smooths out the artifact, and a calendar reads no metrics.
    if policy.over.is_some() || policy.calendar_condition().is_some() {
        return None;
    }
    // `hold` is the condition's `for`. If it is zero, one window is enough to trigger the policy.
    let risk = match &policy.condition {
        Condition::Threshold { side: ThresholdSide::Below, hold: Millis::ZERO, .. }
            if policy.indicator.statistic == Statistic::Increase =>
        {
            "a rolling deploy makes its counter read too low; add `for` or `over`"
        }
        Condition::Absence { .. } => {
            "a sender flushes early, which shortens its usual interval; give `absent` a duration"
        }
        Condition::Detection { detection, hold: Millis::ZERO }
            if matches!(**detection, DetectorSpec::Limit { .. }) =>
        {
            "`reaches` mistakes one jump, such as a change of unit, for a trend; add `for`"
        }
        Condition::Threshold { .. }
        | Condition::Detection { .. }
        | Condition::Inactivity { .. }
        | Condition::Expression { .. }
        | Condition::Conservation { .. }
        | Condition::Capacity(_)
        | Condition::Goal(_)
        | Condition::Brake { .. }
        | Condition::Failing(_) => return None,
    };
    Some(format!("policy {} can act wrongly when {risk}", policy.name))
}

/// Warns that a witness also guards a fallback. Otherwise one source could cause a plan by falling silent.
fn fallback_note(name: &str, action: &PolicyAction) -> Option<String> {
    let (Some(_), Some(witness)) = (&action.controls.fallback, action.witnesses.first()) else { return None };
    Some(format!(
        "policy {name} applies its fallback only while its witness {witness} has a finding; to act on missing data alone, \
         add a policy with `absent`"
    ))
}

/// Returns a note if the policy never acts: its direction of change is disabled, or it is in shadow mode.
fn never_acts_note(name: &str, action: &PolicyAction) -> Option<String> {
    let is_up_disabled = action.controls.up.way == DirectionState::Paused;
    let is_down_disabled = action.controls.down.way == DirectionState::Paused;
    let is_direction_disabled = if matches!(action.change, ActionKind::AddSlots(1..)) {
        is_up_disabled
    } else if matches!(action.change, ActionKind::AddSlots(..0)) {
        is_down_disabled
    } else {
        // Any other change may go either way.
        is_up_disabled && is_down_disabled
    };
    match (is_direction_disabled, action.controls.mode) {
        (true, PolicyMode::Act | PolicyMode::Shadow) => Some(format!(
            "policy {name} never acts: `up = false` or `down = false` disables the direction in which \
                 it would change its target"
        )),
        (false, PolicyMode::Shadow) => Some(format!(
            "policy {name} is in shadow mode: it reports what it would do and never acts; set `mode = \
                 \"act\"` to enable it"
        )),
        (false, PolicyMode::Act) => None,
    }
}

/// Returns whether a policy's plans add capacity, and are then judged by their effect on the symptom. `kind`
/// is the kind of its target (any one, for a template), or `None` if no such target is listed.
pub(super) fn adds_capacity(policy: &Policy, kind: Option<&TargetKind>) -> bool {
    let adds = match (policy.action.as_ref().map(|action| action.change), kind) {
        // Raising a number does not always add capacity: it may be a rate limit.
        (Some(ActionKind::AddSlots(1..)), _) => kind.is_none_or(|kind| policy.regards_as_capacity(kind)),
        // A fixed size counts as an increase if it exceeds the pool's initial size.
        (Some(ActionKind::SetSlots(slots)), Some(TargetKind::Pool { initial, .. })) => slots > *initial,
        (_, _) => false,
    };
    adds && policy.evaluates_plan_effects()
}

/// Returns the warnings that depend on a cluster's rules version: a policy that would roll back added
/// capacity whenever the load keeps growing, or a calendar's bound that other policies can undo.
#[must_use]
pub fn warnings_under_rules(genesis: &Genesis) -> Vec<String> {
    let weak_bound = |policy: &Policy| {
        let is_weak = policy.calendar_bound().is_some() && !genesis.rules.calendars_set_bounds();
        is_weak.then(|| {
            format!(
                "other policies can undo the bound of policy {}; only rules 4 make them respect it",
                policy.name
            )
        })
    };
    genesis
        .declarations()
        .filter_map(|(policy, _)| rollback_note(policy, genesis).or_else(|| weak_bound(policy)))
        .collect()
}

/// Warns about a policy that adds capacity, and rolls it back if the symptom gets worse.
fn rollback_note(policy: &Policy, genesis: &Genesis) -> Option<String> {
    let action = policy.action.as_ref().filter(|action| action.controls.if_worse == IfWorse::Rollback)?;
    let template = genesis.templates().iter().find(|template| template.policy.name == policy.name);
    let first_of_template = || genesis.targets.get(*template?.targets.first()?);
    // A template's action names no real target, so its first target supplies the kind.
    let target = genesis.target(&action.target).or_else(first_of_template);
    adds_capacity(policy, target.map(|target| &target.kind)).then(|| {
        format!(
            "policy {} rolls back the slots that it added if {} keeps getting worse after a plan, although a growing \
             load is the likelier cause; set `if_worse = \"keep\"` to keep them",
            policy.name, policy.indicator.selector.name
        )
    })
}

/// Returns a warning if two policies could oscillate: one makes the work cheaper, so the other's capacity
/// model sees less load and removes pool slots, and then the load returns.
fn oscillation_note(policy: &Policy, action: &PolicyAction, all: &[Policy]) -> Option<String> {
    let is_model = matches!(policy.condition, Condition::Capacity(_));
    // The cycle needs a capacity model that may remove slots.
    if !is_model || action.controls.down.way == DirectionState::Paused {
        return None;
    }
    let inputs_of = |policy: &Policy| -> Vec<Indicator> {
        std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators()).cloned().collect()
    };
    let own_inputs = inputs_of(policy);
    let changes_another_target = |other: &&Policy| {
        let Some(other_action) = &other.action else { return false };
        other_action.target != action.target && other_action.change != ActionKind::Notify
    };
    // A series that both policies read is taken as the sign that they react to the same load.
    all.iter().filter(changes_another_target).find_map(|other| {
        let shared_input = inputs_of(other)
            .into_iter()
            .find(|one| own_inputs.iter().any(|own| own.selector == one.selector))?;
        let name = &policy.name;
        let other = &other.name;
        let series = shared_input.selector.name;
        Some(format!(
            "policies {name} and {other} both read {series} and may oscillate: when {other} reduces \
             the load, {name} removes slots, and the load returns; replace both with a `goal` that has \
             a `brake`, as in examples/policies/service.toml"
        ))
    })
}
