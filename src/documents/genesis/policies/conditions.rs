//! Validates a policy's condition and the series that it reads.

use crate::{
    genesis::{MAX_CONSERVATION_WINDOWS, PLAN_HISTORY_RETENTION, Parameters},
    plan::DecimalValue,
    policy::{
        ActionKind, Condition, DetectorSpec, Indicator, JobSeries, Policy, SeriesAggregation, Statistic,
        ThresholdSide,
    },
};
use quorate_types::{Millis, Quantity, Sensitivity};

/// The maximum horizon of a forecast of when a series will reach a limit. A trend fitted to recent values
/// cannot predict further ahead.
const MAX_FORECAST_HORIZON: Millis = Millis::from_secs(30 * 24 * 3600);
/// The maximum period (`over`) across which a policy may sum events. It is long enough to include one run of
/// a monthly job.
const MAX_EVENT_COUNT_PERIOD: Millis = Millis::from_secs(31 * 24 * 3600);

/// Validates a policy's `over` setting (the period across which it sums events, or its duration of silence),
/// and the statistic that a policy with an `inactive` condition reads.
pub fn check_event_count_period(policy: &Policy) -> Result<(), &'static str> {
    if matches!(policy.condition, Condition::Inactivity { .. })
        && policy.indicator.statistic != Statistic::Increase
    {
        return Err(
            "`inactive` watches a counter, so the statistic must be `increase`; use `absent` for a gauge",
        );
    }
    let Some(over) = policy.over else { return Ok(()) };
    // A duration of silence is encoded as exactly one interval (1000 thousandths), whose length is `over`.
    let is_silence_duration = matches!(
        policy.condition,
        Condition::Absence { after_milli_intervals: 1000 }
            | Condition::Inactivity { after_milli_intervals: 1000 }
    );
    if is_silence_duration { check_silence_duration(over) } else { check_summed_period(policy, over) }
}

fn check_silence_duration(duration: Millis) -> Result<(), &'static str> {
    if duration == Millis::ZERO || duration > MAX_EVENT_COUNT_PERIOD {
        return Err("the duration of `absent` or `inactive` must be more than 0 and at most 31 days");
    }
    Ok(())
}

/// Validates a policy that sums events across the period `over`.
fn check_summed_period(policy: &Policy, over: Millis) -> Result<(), &'static str> {
    let is_sum = policy.indicator.statistic == Statistic::Increase
        && policy.indicator.combine == SeriesAggregation::Sum;
    if !is_sum || !matches!(policy.condition, Condition::Threshold { .. }) {
        return Err(
            "`over` sums events, so it requires `above` or `below`, the statistic `increase`, and no \
             `combine`",
        );
    }
    if over == Millis::ZERO || over > MAX_EVENT_COUNT_PERIOD {
        return Err("`over` must be more than 0 and at most 31 days");
    }
    if policy.evaluates_plan_effects()
        && policy.action.as_ref().is_some_and(|action| action.verify_within < over)
    {
        return Err("`verify_within` must be at least `over`; otherwise events from before a plan would be \
                 counted when that plan's effect is evaluated");
    }
    Ok(())
}

/// Validates the settings of a condition that do not depend on the rest of its policy.
pub(super) fn check_condition(condition: &Condition) -> Result<(), &'static str> {
    let no_unit = "";
    let fits_in_plan = |value: &Quantity| DecimalValue::from_quantity_exact(*value, no_unit).is_some();
    match condition {
        Condition::Threshold { side: ThresholdSide::Above, enter, leave, .. } if leave > enter => Err(
            "the threshold that ends the symptom must not exceed the one that starts it, for an `above` threshold",
        ),
        Condition::Threshold { side: ThresholdSide::Below, enter, leave, .. } if leave < enter => Err(
            "the threshold that ends the symptom must not be below the one that starts it, for a `below` threshold",
        ),
        Condition::Threshold { enter, leave, .. } if !fits_in_plan(enter) || !fits_in_plan(leave) => {
            Err("enter and leave must have at most 18 digits to fit into a plan")
        }
        Condition::Absence { after_milli_intervals } | Condition::Inactivity { after_milli_intervals }
            if *after_milli_intervals < 1000 =>
        {
            Err("the limit for `absent` or `inactive` must be at least one learned interval of the series \
                 (which is encoded as 1000)")
        }
        Condition::Capacity(capacity) if !(1..=1000).contains(&capacity.utilization_milli) => {
            Err("utilization must be more than 0 and at most 1")
        }
        Condition::Capacity(capacity) if capacity.drain == Millis::ZERO => {
            Err("drain must be more than 0, because a queue cannot be emptied instantly")
        }
        Condition::Capacity(capacity)
            if [capacity.drain, capacity.lead, capacity.smooth, capacity.keep]
                .iter()
                .any(|duration| *duration > PLAN_HISTORY_RETENTION) =>
        {
            Err("the capacity model's `drain`, `lead`, `smooth` and `keep` must each be at most 1 hour")
        }
        Condition::Threshold { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Capacity(_)
        | Condition::Goal(_)
        | Condition::Brake { .. }
        | Condition::Failing(_)
        | Condition::Detection { .. } => Ok(()),
        Condition::Expression { expression, .. } => expression.check().map_err(|error| error.why),
    }
}

/// Validates the settings of a policy that uses a detector.
pub fn check_detection(policy: &Policy) -> Result<(), &'static str> {
    let Condition::Detection { detection, hold } = &policy.condition else { return Ok(()) };
    if detection.fires_on_single_value() && *hold > Millis::ZERO {
        return Err("this detector fires on a single value, so it cannot have a hold time (`for`)");
    }
    let reads_increase = policy.indicator.statistic == Statistic::Increase;
    match detection.as_ref() {
        DetectorSpec::BurnRate { objective, .. }
            if *objective <= Quantity::ZERO || *objective >= Quantity::ONE =>
        {
            Err("the objective must be a fraction above 0 and below 1, such as 0.999")
        }
        DetectorSpec::BurnRate { .. } if !reads_increase => {
            Err("a burn rate counts errors, so the statistic must be `increase`")
        }
        DetectorSpec::Stall { .. } if !reads_increase => {
            Err("a stall detector counts completions, so the statistic must be `increase`")
        }
        DetectorSpec::Frozen if reads_increase => {
            Err("`frozen` applies to gauges, because a steady counter always has the same increase; use \
                 `stalls_while` for a counter")
        }
        DetectorSpec::Limit { within, .. } if *within == Millis::ZERO || *within > MAX_FORECAST_HORIZON => {
            Err("the forecast period of a limit must be more than 0 and at most 30 days")
        }
        DetectorSpec::Novelty
        | DetectorSpec::Holt
        | DetectorSpec::Range
        | DetectorSpec::LevelShift
        | DetectorSpec::BurnRate { .. }
        | DetectorSpec::Limit { .. }
        | DetectorSpec::Stall { .. }
        | DetectorSpec::Outlier
        | DetectorSpec::Frozen
        | DetectorSpec::Auto
        | DetectorSpec::Tuned { sensitivity: Sensitivity::Low | Sensitivity::High, .. } => Ok(()),
        DetectorSpec::Tuned { sensitivity: Sensitivity::Normal, .. } => {
            Err("normal sensitivity is the default and must be omitted")
        }
    }
}

/// Validates the policies that size a pool, which are those with a capacity model or a goal.
///
/// A goal's settings must be valid. A main series that counts arriving jobs must be read as an increase. Such
/// a policy may have no action other than `scale`. No other policy may use `scale`, because only these
/// produce a slot count.
pub fn check_capacity(policy: &Policy) -> Result<(), &'static str> {
    if let Condition::Goal(goal) = &policy.condition {
        goal.check(policy)?;
    }
    let computes_a_size = matches!(policy.condition, Condition::Capacity(_) | Condition::Goal(_));
    let main_series_counts_arrivals = policy.job_series().first() == Some(&JobSeries::Arrivals);
    if main_series_counts_arrivals && policy.indicator.statistic != Statistic::Increase {
        return Err("a capacity model or a goal counts arrivals, so the statistic must be `increase`");
    }
    match policy.action.as_ref().map(|action| action.change) {
        Some(ActionKind::Scale) if !computes_a_size => {
            Err("the `scale` action needs a goal or a capacity model as the policy's condition")
        }
        Some(ActionKind::Scale) | None => Ok(()),
        Some(_) if computes_a_size => {
            Err("the only action allowed with a capacity model or a goal is `scale`")
        }
        Some(_) => Ok(()),
    }
}

/// Validates the metric query, sources, tolerance and period of a conservation check, which verifies that
/// inflow minus outflow equals the change in stock.
pub(super) fn check_conservation(policy: &Policy, parameters: &Parameters) -> Result<(), &'static str> {
    let Condition::Conservation { outflow, stock, tolerance, over } = &policy.condition else {
        return Ok(());
    };
    let Indicator { selector: inflow, statistic, combine } = &policy.indicator;
    if *statistic != Statistic::Increase || *combine != SeriesAggregation::Sum {
        return Err(
            "a conservation check must read its inflow with the statistic `increase`, summed over all \
             matching series",
        );
    }
    if inflow.source.is_none() || [outflow, stock].iter().any(|part| part.source != inflow.source) {
        return Err("all series of a conservation check must name the same source");
    }
    if policy.action.is_some() {
        return Err(
            "a conservation check cannot have an action, because it does not identify the cause of a \
             mismatch",
        );
    }
    if *tolerance < Quantity::ZERO {
        return Err("tolerance must not be below zero");
    }
    let longest = parameters.window.times(MAX_CONSERVATION_WINDOWS);
    if *over < parameters.window || *over > longest {
        return Err("`over` must be a duration of 1 to 512 windows");
    }
    Ok(())
}
