//! Validates `fallback`: the state to which a policy moves its target after its input has been unusable for a
//! long time. Invariant: the fallback state is valid for the target.

use toml::Spanned;

use super::text::FallbackText;
use quorate_documents::policy::{ActionKind, Fallback, TargetKind};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::Millis;

/// Validates a policy's `fallback`: it must specify exactly one change, which must suit a target of this
/// kind.
pub(super) fn check_fallback(
    text: &Spanned<FallbackText>,
    kind: &TargetKind,
    source: ConfigText<'_>,
) -> Result<Fallback, ConfigError> {
    let FallbackText { set_slots, set, choose, pause, resume, after } = text.get_ref();
    let refused = |message: String| Err(source.error(text.span(), message));
    if after.get_ref().0 == Millis::ZERO {
        return Err(source.error(
            after.span(),
            "`after` must be more than 0, so that a single window in which the replicas disagree does \
                 not trigger the fallback",
        ));
    }
    let is_number = matches!(kind, TargetKind::Number { .. });
    let change = match (set_slots, set, choose, pause, resume) {
        (Some(slots), None, None, None, None) if !is_number => ActionKind::SetSlots(*slots),
        (None, Some(value), None, None, None) if is_number => ActionKind::SetSlots(*value),
        (None, None, Some(choice), None, None) => ActionKind::Choose(*choice),
        (None, None, None, Some(true), None) => ActionKind::Pause,
        (None, None, None, None, Some(true)) => ActionKind::Resume,
        (_, _, _, _, _) => {
            let message = "a fallback needs exactly one of `set_slots` (for a pool), `set` (for a \
                           number), `choose` (for a choice), `pause = true` or `resume = true` (for a \
                           switch)";
            return refused(message.to_owned());
        }
    };
    match (change, kind) {
        (
            ActionKind::SetSlots(amount),
            TargetKind::Pool { min, max, .. } | TargetKind::Number { min, max, .. },
        ) if !(*min..=*max).contains(&amount) => {
            refused(format!("the fallback value must be within the target's limits, {min} to {max}"))
        }
        (ActionKind::Choose(choice), TargetKind::Choice { values, .. }) if !values.contains(&choice) => {
            refused(format!("{choice} is not one of the target's values"))
        }
        (ActionKind::SetSlots(_), TargetKind::Pool { .. } | TargetKind::Number { .. })
        | (ActionKind::Choose(_), TargetKind::Choice { .. })
        | (ActionKind::Pause | ActionKind::Resume, TargetKind::Switch { .. }) => {
            Ok(Fallback { change, after: after.get_ref().0 })
        }
        (_, TargetKind::Pool { .. }) => refused("the target is a pool: use `set_slots`".to_owned()),
        (_, TargetKind::Number { .. }) => refused("the target is a number: use `set`".to_owned()),
        (_, TargetKind::Choice { .. }) => refused("the target is a choice: use `choose`".to_owned()),
        (_, TargetKind::Switch { .. }) => {
            refused("the target is a switch: use `pause = true` or `resume = true`".to_owned())
        }
        (_, TargetKind::Tasks { .. } | TargetKind::Notice | TargetKind::Removed) => {
            refused("the target has no state to fall back to".to_owned())
        }
    }
}
