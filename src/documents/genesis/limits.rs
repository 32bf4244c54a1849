//! The limits that apply to listed targets and to the members of patterns alike.

use crate::policy::{TargetKind, TargetLabels};
use quorate_types::Millis;

/// The maximum number of per-target policy instances that all `for_each` templates may expand to: four for
/// each of 5,000 targets. Every instance is evaluated in every window.
pub const MAX_INSTANCES: usize = 20_000;
/// The upper limit of a target's `plans_per_hour`. One plan per second is more than any window length
/// produces.
pub const MAX_PLANS_PER_HOUR: u32 = 3600;
/// The maximum number of tasks that one plan may retry, counting both failed tasks and the downstream tasks
/// that wait for them. That many fit on one page of a workflow engine's API, which the agent reads before and
/// after the retry. If more tasks fail at once, a retry is unlikely to fix the cause.
pub const MAX_RETRIED_TASKS: u32 = 100;
/// The maximum number of labels on a target. Labels are used to select the target's series, and a few are
/// enough for that.
const MAX_LABELS: usize = 8;
/// The maximum length of a label's key or value. It fits the longest Airflow and Kubernetes names.
const MAX_LABEL_BYTES: usize = 255;
/// The maximum number of values of a choice target (one that is set to one of several named values). Every
/// plan for the target lists all of them.
pub const MAX_CHOICES_PER_TARGET: usize = 32;
/// The maximum length of a number target's unit, in bytes. It fits a few words.
pub const MAX_UNIT_BYTES: usize = 64;
/// How long the plan history is kept. A cooldown cannot be longer, because the plan that started it would
/// already be dropped.
pub const PLAN_HISTORY_RETENTION: Millis = Millis::from_secs(3600);

/// Validates a target's labels.
pub fn check_labels(labels: &TargetLabels) -> Result<(), &'static str> {
    let is_text =
        |text: &String| (1..=MAX_LABEL_BYTES).contains(&text.len()) && !text.contains(char::is_control);
    let is_key =
        |key: &String| is_text(key) && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if labels.len() <= MAX_LABELS && labels.keys().all(is_key) && labels.values().all(is_text) {
        return Ok(());
    }
    Err("a target may have at most 8 labels; keys may contain only letters, digits and `_`, and values \
         must be 1 to 255 bytes without control characters")
}

/// Checks that a target's limits are consistent with each other, and that they allow a plan to change the
/// target.
pub fn check_target_limits(kind: &TargetKind) -> Result<(), &'static str> {
    match kind {
        TargetKind::Pool { initial, min, max, .. } | TargetKind::Number { initial, min, max, .. }
            if !(min..=max).contains(&initial) =>
        {
            Err("min <= initial <= max must hold")
        }
        TargetKind::Pool { max_step: 0, .. } | TargetKind::Number { max_step: 0, .. } => {
            Err("max_step must be at least 1")
        }
        TargetKind::Number { unit, .. }
            if !(1..=MAX_UNIT_BYTES).contains(&unit.len()) || unit.chars().any(char::is_control) =>
        {
            Err("unit must have 1 to 64 bytes and no control characters")
        }
        TargetKind::Tasks { most, within }
            if !(1..=MAX_RETRIED_TASKS).contains(most) || *within == Millis::ZERO =>
        {
            Err("`most` must be from 1 to 100 (the number of tasks that one plan may retry), and `within` \
                 must be more than 0 (the maximum age of a failure to retry)")
        }
        TargetKind::Choice { values, .. } if !(2..=MAX_CHOICES_PER_TARGET).contains(&values.len()) => {
            Err("`values` must list 2 to 32 names")
        }
        TargetKind::Choice { values, .. }
            if (1..values.len()).any(|at| values[..at].contains(&values[at])) =>
        {
            Err("`values` contains a duplicate name")
        }
        TargetKind::Choice { initial, values } if !values.contains(initial) => {
            Err("initial must be one of the values")
        }
        TargetKind::Pool { .. }
        | TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Number { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed => Ok(()),
    }
}
