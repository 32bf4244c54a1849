//! Validates a policy's controls (settings such as its mode, step size and rate limits), and checks that they
//! are allowed with its action. The action itself is validated elsewhere. Invariant: omitted controls get the
//! most conservative default. In particular, a policy without `mode` is in shadow mode.

use toml::Spanned;

use super::{fallback::check_fallback, fields::check_fraction, text::ThenText};
use quorate_documents::{
    genesis::PLAN_HISTORY_RETENTION,
    policy::{ActionKind, DirectionLimits, DirectionState, PolicyControls, SuccessCriterion, TargetKind},
};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText};
use quorate_types::Millis;

/// Validates a policy's controls, such as its mode, step size and rate limits, for its action and its kind of
/// target.
pub(super) fn check_controls(
    then: &ThenText,
    change: ActionKind,
    kind: &TargetKind,
    source: ConfigText<'_>,
) -> Result<PolicyControls, ConfigError> {
    let common_controls = PolicyControls {
        mode: then.mode,
        plans_per_hour: check_plans_per_hour(then.plans_per_hour.as_ref(), source)?,
        changing_milli: then
            .changing_at_once
            .as_ref()
            .map(|share| check_fraction("changing_at_once", share, source))
            .transpose()?,
        judged: if then.judged == Some(false) {
            SuccessCriterion::ByNothing
        } else {
            SuccessCriterion::BySymptom
        },
        if_worse: then.if_worse.unwrap_or_default(),
        fallback: then.fallback.as_ref().map(|text| check_fallback(text, kind, source)).transpose()?,
        ..PolicyControls::default()
    };
    // The remaining controls apply only to pools and numbers.
    let (TargetKind::Pool { max_step: target_max_step, .. }
    | TargetKind::Number { max_step: target_max_step, .. }) = *kind
    else {
        reject_numeric_controls(then, source)?;
        return Ok(common_controls);
    };
    check_step(then, change, target_max_step, source)?;
    let max_step = then.max_step.as_ref().map(|own| *own.get_ref());
    // A direction's own dead band overrides the one for both directions.
    let dead_band_or_default = |own: &Option<Spanned<u32>>| {
        check_dead_band(own.as_ref().or(then.dead_band.as_ref()), max_step.unwrap_or(target_max_step), source)
    };
    // A calendar's `max` only ever lowers the target, so it disables `up`. Likewise, `min` disables `down`.
    Ok(PolicyControls {
        max_step,
        up: DirectionLimits {
            way: if then.max.is_some() { DirectionState::Paused } else { direction_state(then.up.as_ref()) },
            slots_per_hour: check_slots_per_hour(then.up_per_hour.as_ref(), source)?,
            after_reversal: check_delay(then.up_after_down.as_ref(), source)?,
            dead_band: dead_band_or_default(&then.up_dead_band)?,
        },
        down: DirectionLimits {
            way: if then.min.is_some() {
                DirectionState::Paused
            } else {
                direction_state(then.down.as_ref())
            },
            slots_per_hour: check_slots_per_hour(then.down_per_hour.as_ref(), source)?,
            after_reversal: check_delay(then.down_after_up.as_ref(), source)?,
            dead_band: dead_band_or_default(&then.down_dead_band)?,
        },
        ..common_controls
    })
}

/// Returns an error if `then` sets a key that applies only to pool and number targets.
fn reject_numeric_controls(then: &ThenText, source: ConfigText<'_>) -> Result<(), ConfigError> {
    let spans = [
        ("max_step", then.max_step.as_ref().map(Spanned::span)),
        ("up", then.up.as_ref().map(Spanned::span)),
        ("down", then.down.as_ref().map(Spanned::span)),
        ("dead_band", then.dead_band.as_ref().map(Spanned::span)),
        ("up_dead_band", then.up_dead_band.as_ref().map(Spanned::span)),
        ("down_dead_band", then.down_dead_band.as_ref().map(Spanned::span)),
        ("up_per_hour", then.up_per_hour.as_ref().map(Spanned::span)),
        ("down_per_hour", then.down_per_hour.as_ref().map(Spanned::span)),
        ("up_after_down", then.up_after_down.as_ref().map(Spanned::span)),
        ("down_after_up", then.down_after_up.as_ref().map(Spanned::span)),
    ];
    match spans.into_iter().find_map(|(key, span)| span.map(|span| (key, span))) {
        Some((key, span)) => {
            let target = then.target.as_ref().map_or("such a target", |target| target.get_ref().0.as_str());
            let message = format!("`{key}` applies only to pools and numbers, and {target} is neither");
            Err(source.error(span, message))
        }
        None => Ok(()),
    }
}

/// Checks that the policy's own `max_step` is within the target's, and allows the policy's change.
fn check_step(
    then: &ThenText,
    change: ActionKind,
    target_max_step: u32,
    source: ConfigText<'_>,
) -> Result<(), ConfigError> {
    let Some(written) = &then.max_step else { return Ok(()) };
    let policy_max_step = *written.get_ref();
    if !(1..=target_max_step).contains(&policy_max_step) {
        let message =
            format!("the policy's max_step must be from 1 to the target's max_step ({target_max_step})");
        return Err(source.error(written.span(), message));
    }
    if let ActionKind::AddSlots(slots) = change
        && slots.unsigned_abs() > policy_max_step
    {
        return Err(source.error(written.span(), format!("a step of {slots} is more than max_step allows")));
    }
    Ok(())
}

/// Returns the dead band, which is the smallest change that is worth a plan, or 0 if none is set.
fn check_dead_band(
    given: Option<&Spanned<u32>>,
    max_step: u32,
    source: ConfigText<'_>,
) -> Result<u32, ConfigError> {
    let Some(given) = given else { return Ok(0) };
    let slots = *given.get_ref();
    if !(1..=max_step).contains(&slots) {
        let message = format!(
            "a dead band (the smallest change that is worth a plan) must be from 1 to the largest step \
                 ({max_step}), or else the policy could never create a plan"
        );
        return Err(source.error(given.span(), message));
    }
    Ok(slots)
}

/// Returns the policy's own limit on plans per hour, which must not be 0, or `None` if it sets none.
fn check_plans_per_hour(
    given: Option<&Spanned<u32>>,
    source: ConfigText<'_>,
) -> Result<Option<u32>, ConfigError> {
    let Some(given) = given else { return Ok(None) };
    if *given.get_ref() == 0 {
        let message = "a limit on plans per hour must be at least 1; to pause a policy, set `mode = \"shadow\"` \
                 or `up = false`";
        return Err(source.error(given.span(), message));
    }
    Ok(Some(*given.get_ref()))
}

/// Returns the value of `up_per_hour` or `down_per_hour`, which must not be 0.
fn check_slots_per_hour(
    given: Option<&Spanned<u32>>,
    source: ConfigText<'_>,
) -> Result<Option<u32>, ConfigError> {
    let Some(given) = given else { return Ok(None) };
    if *given.get_ref() == 0 {
        let message = "a limit on the change per hour must be at least 1; to disable a direction, set \
                       `up = false` or `down = false`";
        return Err(source.error(given.span(), message));
    }
    Ok(Some(*given.get_ref()))
}

/// Returns how long a policy must wait before it reverses the direction of the last change, by default 0.
fn check_delay(given: Option<&Spanned<DurationText>>, source: ConfigText<'_>) -> Result<Millis, ConfigError> {
    let Some(given) = given else { return Ok(Millis::ZERO) };
    let delay = given.get_ref().0;
    if delay > PLAN_HISTORY_RETENTION {
        return Err(source.error(
            given.span(),
            "the delay must be at most 1h, because the plan history covers only that long",
        ));
    }
    Ok(delay)
}

fn direction_state(open: Option<&Spanned<bool>>) -> DirectionState {
    match open.map(Spanned::get_ref) {
        None | Some(true) => DirectionState::Open,
        Some(false) => DirectionState::Paused,
    }
}
