//! Validates the conditions that size a pool: `capacity` and `goal`.

use toml::Spanned;

use super::{
    fields::{check_fraction, check_series},
    target::FileTarget,
    text::{BacklogText, BrakeText, CapacityText, GoalText, SeriesText, WhenText},
};
use quorate_documents::{
    genesis::PLAN_HISTORY_RETENTION,
    policy::{
        Brake, CapacityModelSpec, Condition, Goal, Indicator, SeriesAggregation, Statistic, TargetKind,
    },
};
use quorate_runtime::config_file::{ConfigError, ConfigText, suggestion_suffix};
use quorate_types::Millis;

fn summed_indicator(
    series: SeriesText,
    statistic: Statistic,
    source: ConfigText<'_>,
) -> Result<Indicator, ConfigError> {
    Ok(Indicator { selector: check_series(series, source)?, statistic, combine: SeriesAggregation::Sum })
}

/// Validates a `capacity` condition, which sizes a pool from its measured work, completions and backlog.
pub(super) fn check_capacity_model(
    text: CapacityText,
    source: ConfigText<'_>,
) -> Result<Condition, ConfigError> {
    let utilization_milli = check_fraction("utilization", &text.utilization, source)?;
    if text.drain.get_ref().0 == Millis::ZERO {
        let message = "`drain` must be more than 0, because a pool cannot empty a queue instantly";
        return Err(source.error(text.drain.span(), message));
    }
    let smooth = text.smooth.as_ref();
    for duration in [Some(&text.drain), Some(&text.lead), smooth, Some(&text.keep)].into_iter().flatten() {
        if duration.get_ref().0 > PLAN_HISTORY_RETENTION {
            return Err(
                source.error(duration.span(), "`drain`, `lead`, `smooth` and `keep` must be at most 1h")
            );
        }
    }
    Ok(Condition::Capacity(Box::new(CapacityModelSpec {
        utilization_milli,
        drain: text.drain.get_ref().0,
        lead: text.lead.get_ref().0,
        smooth: smooth.map_or(Millis::ZERO, |smooth| smooth.get_ref().0),
        keep: text.keep.get_ref().0,
        work: summed_indicator(text.work, Statistic::Increase, source)?,
        completions: summed_indicator(text.completions, Statistic::Increase, source)?,
        backlog: summed_indicator(text.backlog, Statistic::Last, source)?,
    })))
}

/// Validates a goal. `rest` has the other keys of its `when`, and `counts_arrivals` is whether the policy has
/// a `series`, which counts the arriving jobs.
pub(super) fn check_goal(
    text: Spanned<GoalText>,
    rest: &WhenText,
    counts_arrivals: bool,
    source: ConfigText<'_>,
) -> Result<Goal, ConfigError> {
    let has_modifier = rest.hold.is_some() || rest.over.is_some() || rest.sensitivity.is_some();
    if rest.has_non_detector_condition() || rest.has_detector() || has_modifier {
        return Err(source.error(text.span(), "a goal takes no other keys in `when`"));
    }
    let span = text.span();
    let text = text.into_inner();
    let optional = |series: Option<SeriesText>, statistic| {
        series.map(|series| summed_indicator(series, statistic, source)).transpose()
    };
    let BacklogText { name, source: series_source, attributes, combine } = text.backlog;
    if combine == SeriesAggregation::Min {
        return Err(source.error(span, "the `combine` of a backlog must be \"sum\" or \"max\""));
    }
    let backlog =
        summed_indicator(SeriesText { name, source: series_source, attributes }, Statistic::Last, source)?;
    let goal = Goal {
        wait: text.wait.0,
        startup: text.startup.map_or(Goal::DEFAULT_STARTUP, |startup| startup.0),
        concurrency: text.concurrency.unwrap_or(1),
        brake: text.brake.map(Spanned::into_inner).map(|BrakeText { target, on, off }| Brake {
            target,
            on,
            off,
        }),
        counts_arrivals,
        work: optional(text.work, Statistic::Increase)?,
        completions: optional(text.completions, Statistic::Increase)?,
        backlog: Indicator { combine, ..backlog },
        running: optional(text.running, Statistic::Last)?,
    };
    goal.check_settings().map_err(|message| source.error(span, message))?;
    Ok(goal)
}

/// Checks that a goal's brake names a choice target and two of its values. A brake trades the quality of jobs
/// for their cost.
pub(super) fn check_brake(
    text: &Spanned<BrakeText>,
    targets: &[FileTarget],
    source: ConfigText<'_>,
) -> Result<(), ConfigError> {
    let BrakeText { target, on, off } = text.get_ref();
    let message = match targets.iter().find(|known| known.id == *target).map(|known| &known.kind) {
        Some(TargetKind::Choice { values, .. }) if values.contains(on) && values.contains(off) => {
            return Ok(());
        }
        Some(TargetKind::Choice { values, .. }) => format!("`on` and `off` must each be one of {values:?}"),
        Some(_) => format!("a brake must be a target of kind `choice`, but {target} is not"),
        None => {
            let known = targets.iter().map(|known| known.id.as_str());
            format!("there is no target {target}{}", suggestion_suffix(target.as_str(), known))
        }
    };
    Err(source.error(text.span(), message))
}
