//! Validates a policy's `then` table, which defines the action on its target.

use std::ops::Range;
use toml::Spanned;

use super::{
    advice::adds_capacity,
    controls,
    fields::{exactly_one, parse_true_flag},
    target::{FileTarget, check_cooldown},
    text::ThenText,
    trust,
};
use quorate_documents::{
    genesis::{MAX_PLAN_LIFETIME, Parameters},
    pattern::Pattern,
    plan::OnStale,
    policy::{ActionKind, ForEach, IfWorse, Policy, PolicyAction, PolicyControls, Risk, TargetKind},
};
use quorate_runtime::config_file::{ConfigError, ConfigText, suggestion_suffix};
use quorate_types::{Millis, ShortName, TargetId, format_duration};

/// The targets that a file's policies can act on.
#[derive(Clone, Copy)]
pub(super) struct KnownTargets<'a> {
    /// The listed targets, sorted by name.
    pub(super) rows: &'a [FileTarget],
    pub(super) patterns: &'a [Pattern],
}

impl<'a> KnownTargets<'a> {
    /// Returns the listed targets that an action with this target changes.
    fn listed_targets_of(self, policy: &Policy, target: &TargetId) -> impl Iterator<Item = &'a FileTarget> {
        let matcher = template_of(policy, target).map(ForEach::target_matcher);
        self.rows.iter().filter(move |row| match &matcher {
            Some(covers) => covers(&row.id),
            None => row.id == *target,
        })
    }

    /// Returns the cooldown of an action's target, or the shortest among a template's targets.
    fn cooldown(self, policy: &Policy, target: &TargetId) -> Millis {
        let each = template_of(policy, target);
        let patterns =
            self.patterns.iter().filter(|pattern| each.is_some_and(|each| pattern.may_overlap(&each.target)));
        let of_rows = self.listed_targets_of(policy, target).map(|row| row.cooldown);
        of_rows.chain(patterns.map(|pattern| pattern.cooldown)).min().unwrap_or(Millis::ZERO)
    }

    /// Sets `if_worse = "keep"` if the policy adds capacity, and returns whether it does.
    pub(super) fn keep_added_capacity(self, policy: &mut Policy) -> bool {
        // A template is judged by its first listed target. One that covers only a pattern has none.
        let kind = policy
            .action
            .as_ref()
            .and_then(|action| self.listed_targets_of(policy, &action.target).next())
            .map(|row| &row.kind);
        let adds = adds_capacity(policy, kind);
        if adds && let Some(action) = &mut policy.action {
            action.controls.if_worse = IfWorse::Keep;
        }
        adds
    }
}

/// Returns the policy's `for_each`, if `target` is the placeholder for each target that it covers.
fn template_of<'a>(policy: &'a Policy, target: &TargetId) -> Option<&'a ForEach> {
    if target.as_str() == ForEach::OWN_TARGET { policy.for_each.as_deref() } else { None }
}

/// Validates a policy's `then` table, and fills in the defaults of its durations.
pub(super) fn check_then_clause(
    then: Spanned<ThenText>,
    policy: &Policy,
    targets: KnownTargets<'_>,
    parameters: &Parameters,
    source: ConfigText<'_>,
) -> Result<PolicyAction, ConfigError> {
    let table_span = then.span();
    let then = then.into_inner();
    let named_target = then.target.as_ref().map(|id| find_target(id, targets.rows, source)).transpose()?;
    // An error in a default has no key to point at, so it is reported at `target`, or else at the table.
    let error_span = then.target.as_ref().map_or(table_span.clone(), Spanned::span);
    if named_target.is_none() && policy.for_each.is_none() {
        return Err(source.error(table_span, "missing field `target`"));
    }

    let (change, span) = check_change(&then, table_span, source)?;
    let sets_bound = then.min.is_some() || then.max.is_some();
    if sets_bound && !may_set_bound(&then, policy) {
        let message = "`min` and `max` need a calendar as the condition, as in `when = { during = \"office\" }`, a low \
             risk, and no `up` or `down`";
        return Err(source.error(span, message));
    }
    // A template that names no target acts on each target that it covers.
    let (target, kind) = named_target.unwrap_or_else(|| placeholder_target(change, &then));
    if let Some(message) = change_error(change, &then, &target, &kind) {
        return Err(source.error(span, message));
    }

    let approvals = trust::check_approvals(&then, source)?;
    let expiry = check_expiry(&then, approvals.within, parameters, error_span.clone(), source)?;
    let cooldown = match &then.cooldown {
        Some(cooldown) => check_cooldown(cooldown, source)?,
        None => targets.cooldown(policy, &target),
    };
    let verify_within = check_verify_within(&then, policy, cooldown, expiry, error_span, source)?;

    let controls = controls::check_controls(&then, change, &kind, source)?;
    let controls = PolicyControls { approvals, ..controls };
    Ok(PolicyAction {
        witnesses: then.witness.map_or_else(Vec::new, |witness| witness.into_inner().into()),
        controls,
        cooldown,
        change,
        expiry,
        risk: then.risk,
        on_stale: then.on_stale,
        verify_within,
        target,
    })
}

/// Returns whether a policy may use `min` or `max`: it follows a calendar and has a low risk. A bound is stored as
/// a fixed size with one direction disabled, so it also conflicts with `up` and `down`.
fn may_set_bound(then: &ThenText, policy: &Policy) -> bool {
    let sets_direction = then.up.is_some() || then.down.is_some();
    policy.calendar_condition().is_some() && then.risk == Risk::Low && !sets_direction
}

/// Returns how long a plan has to take effect: the policy's `verify_within`, or its default.
fn check_verify_within(
    then: &ThenText,
    policy: &Policy,
    cooldown: Millis,
    expiry: Millis,
    error_span: Range<usize>,
    source: ConfigText<'_>,
) -> Result<Millis, ConfigError> {
    // By default, a plan has until the end of the cooldown to take effect. Without a cooldown, it has until
    // it expires.
    let default_within = if cooldown == Millis::ZERO { expiry } else { cooldown };
    // If the policy counts events over a period, those from before the plan take that long to age out.
    let default_within = default_within.plus(policy.summed_period().unwrap_or(Millis::ZERO));
    let verify_within = then.verify_within.as_ref().map_or(default_within, |within| within.get_ref().0);
    if verify_within == Millis::ZERO {
        let error_span = then.verify_within.as_ref().map_or(error_span, Spanned::span);
        return Err(source.error(error_span, "verify_within must be more than 0"));
    }
    Ok(verify_within)
}

/// The default time after which a plan expires: about as long as an operator may need to notice the plan. A
/// plan that has not been applied by then is out of date.
const DEFAULT_EXPIRY: Millis = Millis::from_secs(15 * 60);

/// Returns how long a plan stays valid. It must not expire while it may still be waiting for approvals or to
/// be logged. An error is reported at `default_span` if `then` has no `expiry`.
fn check_expiry(
    then: &ThenText,
    approval_timeout: Millis,
    parameters: &Parameters,
    default_span: Range<usize>,
    source: ConfigText<'_>,
) -> Result<Millis, ConfigError> {
    let (expiry, span) = match &then.expiry {
        Some(written) => (written.get_ref().0, written.span()),
        None => (DEFAULT_EXPIRY.plus(approval_timeout), default_span),
    };
    let min_expiry = parameters.activation_limit.plus(approval_timeout);
    if (min_expiry..=MAX_PLAN_LIFETIME).contains(&expiry) {
        return Ok(expiry);
    }
    let limit = format_duration(parameters.activation_limit);
    let approvals = match approval_timeout {
        Millis::ZERO => String::new(),
        within => format!(
            " plus the time limit for approvals ({}), because agents refuse expired plans,",
            format_duration(within)
        ),
    };
    let message = format!("expiry must be at least activation_limit ({limit}){approvals} and at most 24h");
    Err(source.error(span, message))
}

/// Looks up a target by ID in `targets`, which must be sorted by ID. If there is none, the error suggests a
/// similar ID.
fn find_target(
    id: &Spanned<super::text::TargetName>,
    targets: &[FileTarget],
    source: ConfigText<'_>,
) -> Result<(TargetId, TargetKind), ConfigError> {
    let span = id.span();
    let id = &id.get_ref().0;
    let index = targets.binary_search_by_key(&id, |target| &target.id).map_err(|_| {
        let known = targets.iter().map(|target| target.id.as_str());
        source.error(span, format!("there is no target {id}{}", suggestion_suffix(id.as_str(), known)))
    })?;
    Ok((id.clone(), targets[index].kind.clone()))
}

/// Returns a placeholder target that stands for all targets of a policy template. Each instance is checked
/// against its real target later, when the genesis is built.
fn placeholder_target(change: ActionKind, then: &ThenText) -> (TargetId, TargetKind) {
    // `add` and `set` need a number, but parse to the same actions as the keys for pools.
    let kind = if then.add.is_some() || then.set.is_some() {
        TargetKind::Number { unit: String::new(), initial: 0, min: 0, max: u32::MAX, max_step: u32::MAX }
    } else {
        // A choice target must also allow the value that the fallback chooses.
        let fallback_choice = then.fallback.as_ref().and_then(|text| text.get_ref().choose);
        change.most_permissive_target_kind(fallback_choice.map(ActionKind::Choose))
    };
    (TargetId::new(ForEach::OWN_TARGET).expect("a valid name"), kind)
}

/// Returns the one change that `then` specifies, and the location of its key.
fn check_change(
    then: &ThenText,
    table_span: Range<usize>,
    source: ConfigText<'_>,
) -> Result<(ActionKind, Range<usize>), ConfigError> {
    let add_change = |add: &Option<Spanned<i32>>| {
        add.as_ref().map(|amount| (ActionKind::AddSlots(*amount.get_ref()), amount.span()))
    };
    let set_change = |set: &Option<Spanned<u32>>| {
        set.as_ref().map(|value| (ActionKind::SetSlots(*value.get_ref()), value.span()))
    };
    let changes = [
        add_change(&then.add_slots),
        set_change(&then.set_slots),
        add_change(&then.add),
        set_change(&then.set),
        // A bound is a fixed size. `check_controls` disables one direction to make it a minimum or maximum.
        set_change(&then.min),
        set_change(&then.max),
        parse_true_flag(then.pause.as_ref(), ActionKind::Pause, source)?,
        parse_true_flag(then.resume.as_ref(), ActionKind::Resume, source)?,
        parse_true_flag(then.retry.as_ref(), ActionKind::Retry, source)?,
        parse_true_flag(then.scale.as_ref(), ActionKind::Scale, source)?,
        then.choose.as_ref().map(|choice| (ActionKind::Choose(*choice.get_ref()), choice.span())),
        parse_true_flag(then.notify.as_ref(), ActionKind::Notify, source)?,
    ];
    let Some((change, span)) = exactly_one(changes) else {
        let message = "an action needs exactly one of `add_slots`, `set_slots`, `scale = true` (for a pool), `add`, \
             `set` (for a number), `min`, `max` (for either, during a calendar), `pause = true`, `resume = true` (for a switch), `retry = true` (for \
             tasks), `choose` (for a choice) or `notify = true` (for a notification target)";
        return Err(source.error(table_span, message));
    };
    // `undo_manual_pause = true` lets a resume also undo a pause that a person made.
    match then.undo_manual_pause.as_ref().filter(|undo| *undo.get_ref()) {
        None => Ok((change, span)),
        Some(_) if change == ActionKind::Resume => Ok((ActionKind::ResumeManualPause, span)),
        Some(undo) => Err(source.error(undo.span(), "`undo_manual_pause` needs `resume = true`")),
    }
}

/// Returns the reason why the change cannot be applied to this target, if there is one.
fn change_error(change: ActionKind, then: &ThenText, id: &TargetId, kind: &TargetKind) -> Option<String> {
    // Pools and numbers share their `ActionKind`s, so only the key shows which of them was meant.
    let is_pool_key = then.add_slots.is_some() || then.set_slots.is_some();
    let is_number_key = then.add.is_some() || then.set.is_some();
    match (change, kind) {
        (_, TargetKind::Number { .. }) if is_pool_key => {
            Some(format!("{id} is a number: use `add` or `set`"))
        }
        (_, TargetKind::Pool { .. }) if is_number_key => {
            Some(format!("{id} is a pool: use `add_slots` or `set_slots`"))
        }
        (ActionKind::AddSlots(0), TargetKind::Pool { .. } | TargetKind::Number { .. }) => {
            Some("adding 0 changes nothing; use a positive or negative amount".to_owned())
        }
        (
            ActionKind::AddSlots(amount),
            TargetKind::Pool { max_step, .. } | TargetKind::Number { max_step, .. },
        ) if amount.unsigned_abs() > *max_step => {
            Some(format!("one plan may change {id} by at most {max_step} (the target's `max_step`)"))
        }
        (
            ActionKind::SetSlots(value),
            TargetKind::Pool { min, max, .. } | TargetKind::Number { min, max, .. },
        ) if !(*min..=*max).contains(&value) => {
            Some(format!("the value of {id} must be from {min} to {max}"))
        }
        (ActionKind::Choose(choice), TargetKind::Choice { values, .. }) if !values.contains(&choice) => {
            let values: Vec<&str> = values.iter().map(ShortName::as_str).collect();
            let hint = suggestion_suffix(choice.as_str(), values.iter().copied());
            Some(format!("{choice} is not one of the values of {id}: {}{hint}", values.join(", ")))
        }
        (ActionKind::Retry | ActionKind::Notify, TargetKind::Tasks { .. } | TargetKind::Notice)
            if matches!(then.on_stale, OnStale::Rollback) =>
        {
            Some("a retry or a notification cannot be rolled back: on_stale must be \"hold\"".to_owned())
        }
        // These are the valid combinations. Any other gets a hint at the keys for its kind of target.
        (
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_),
            TargetKind::Pool { .. } | TargetKind::Number { .. },
        )
        | (ActionKind::Scale, TargetKind::Pool { .. })
        | (
            ActionKind::Pause | ActionKind::Resume | ActionKind::ResumeManualPause,
            TargetKind::Switch { .. },
        )
        | (ActionKind::Retry, TargetKind::Tasks { .. })
        | (ActionKind::Choose(_), TargetKind::Choice { .. })
        | (ActionKind::Notify, TargetKind::Notice) => None,
        (_, TargetKind::Pool { .. }) => {
            Some(format!("{id} is a pool: use `add_slots`, `set_slots` or `scale`"))
        }
        (_, TargetKind::Number { .. }) => Some(format!("{id} is a number: use `add` or `set`")),
        (_, TargetKind::Switch { .. }) => Some(format!("{id} is a switch: use `pause` or `resume`")),
        (_, TargetKind::Tasks { .. }) => Some(format!("{id} is a set of tasks: use `retry`")),
        (_, TargetKind::Choice { .. }) => Some(format!("{id} is a choice: use `choose`")),
        (_, TargetKind::Notice) => Some(format!("{id} is a notification target: use `notify`")),
        (_, TargetKind::Removed) => Some(format!("{id} was removed")),
    }
}
