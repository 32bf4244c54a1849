//! Validates a policy's `when` table and the series that it reads.
//!
//! Thresholds, `absent` and `inactive` are validated here. The other kinds of condition have their own modules.

use std::ops::Range;

use toml::Spanned;

use super::{
    expression::{self, ParsedCondition},
    failing,
    fields::{check_series, to_thousandths},
    governance, scaling,
    text::{PolicyText, WhenText},
};
use crate::values::{Decimal, SilenceLimit};
use quorate_documents::{
    plan::DecimalValue,
    policy::{Condition, Indicator, ThresholdSide},
};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText};
use quorate_types::{Millis, Quantity};

impl PolicyText {
    /// Validates the policy's input and condition: a calendar, an expression over named inputs, or a
    /// condition on one series.
    pub(super) fn check_condition(
        self,
        table_span: Range<usize>,
        source: ConfigText<'_>,
    ) -> Result<ParsedCondition, ConfigError> {
        let when = self.when.get_ref();
        if let Some(schedule) =
            governance::check_schedule(when.during.as_ref(), when.outside.as_ref(), source)?
        {
            if self.has_keys_beside_calendar() {
                let message = format!(
                    "a calendar as a condition takes no series and no other keys; to limit when this policy acts, move `{}` to `then`",
                    schedule.keyword()
                );
                return Err(source.error(self.when.span(), message));
            }
            let (indicator, condition) = schedule.to_condition();
            return Ok(ParsedCondition { indicator, condition, offsets: Vec::new() });
        }

        let Some(expression) = &when.expr else { return self.check_series_condition(table_span, source) };
        if when.has_non_detector_condition() || when.has_detector() {
            let message = "`expr` can only be combined with `for`";
            return Err(source.error(expression.span(), message));
        }
        if self.has_series_keys() {
            let message = "an expression reads the series under [policy.inputs]; remove `series`, `statistic` \
                 and `combine`";
            return Err(source.error(table_span, message));
        }
        let hold = when.hold.as_ref().map_or(Millis::ZERO, |hold| hold.get_ref().0);
        expression::check_expression(expression, self.inputs, hold, source)
    }

    /// Returns whether the policy has any of the keys that describe a single input.
    fn has_series_keys(&self) -> bool {
        self.series.is_some() || self.statistic.is_some() || self.combine.is_some()
    }

    /// Returns whether the policy has an input, or any key in `when` other than `during` and `outside`.
    fn has_keys_beside_calendar(&self) -> bool {
        let when = self.when.get_ref();
        let has_input = self.has_series_keys() || !self.inputs.is_empty();
        let has_timing = when.hold.is_some() || when.over.is_some() || when.sensitivity.is_some();
        let has_other_condition =
            when.expr.is_some() || when.has_non_detector_condition() || when.has_detector();
        has_input || has_timing || has_other_condition
    }

    /// Validates a condition that is neither a calendar nor an expression.
    fn check_series_condition(
        self,
        table_span: Range<usize>,
        source: ConfigText<'_>,
    ) -> Result<ParsedCondition, ConfigError> {
        if let Some(name) = self.inputs.keys().next() {
            let message = "`inputs` can only be used with an expression: `when = { expr = \"...\" }`";
            return Err(source.error(name.span(), message));
        }
        let has_series = self.has_series_keys();
        let mut when = self.when;
        // `failing` names its own two counters.
        if let Some(failing) = when.get_mut().failing.take() {
            return failing::check_failing(failing, when.get_ref(), has_series, source);
        }
        // A goal's `series` counts arrivals and is optional. Without it, the backlog is the policy's
        // indicator.
        if self.series.is_none()
            && let Some(goal) = when.get_mut().goal.take()
        {
            if self.statistic.is_some() || self.combine.is_some() {
                return Err(
                    source.error(table_span, "a goal without `series` takes no `statistic` or `combine`")
                );
            }
            let counts_arrivals = false;
            let goal = Box::new(scaling::check_goal(goal, when.get_ref(), counts_arrivals, source)?);
            let indicator = goal.backlog.clone();
            return Ok(ParsedCondition { indicator, condition: Condition::Goal(goal), offsets: Vec::new() });
        }
        let missing = |key| source.error(table_span.clone(), format!("missing field `{key}`"));
        let indicator = Indicator {
            selector: check_series(self.series.ok_or_else(|| missing("series"))?, source)?,
            statistic: self.statistic.ok_or_else(|| missing("statistic"))?,
            combine: self.combine.unwrap_or_default(),
        };
        Ok(ParsedCondition { indicator, condition: check_when_clause(when, source)?, offsets: Vec::new() })
    }
}

/// Validates the `when` of a policy with a `series`: a goal, a detector, a capacity model, a limit on
/// silence, or a threshold.
fn check_when_clause(when: Spanned<WhenText>, source: ConfigText<'_>) -> Result<Condition, ConfigError> {
    let table_span = when.span();
    let mut text = when.into_inner();
    if let Some(goal) = text.goal.take() {
        // The policy has a `series`, which for a goal counts the arriving jobs.
        let counts_arrivals = true;
        return Ok(Condition::Goal(Box::new(scaling::check_goal(goal, &text, counts_arrivals, source)?)));
    }
    if let Some(condition) = text.take_detector_condition(table_span.clone(), source)? {
        return Ok(condition);
    }
    if let (Some(_), Some(inactive)) = (&text.absent, &text.inactive) {
        return Err(source.error(
            inactive.span(),
            "`inactive` already covers `absent`, because it also fires when samples stop: use only one of \
             them",
        ));
    }

    let silence = text.absent.as_ref().or(text.inactive.as_ref());
    match (&text.above, &text.below, silence, text.capacity.take()) {
        (Some(above), None, None, None) => {
            check_threshold(ThresholdSide::Above, above.0, &text, table_span, source)
        }
        (None, Some(below), None, None) => {
            check_threshold(ThresholdSide::Below, below.0, &text, table_span, source)
        }
        (None, None, None, Some(capacity)) => {
            if text.until.is_some() || text.hold.is_some() {
                let message = "a capacity model is evaluated in every window; remove `until` and `for`";
                return Err(source.error(capacity.span(), message));
            }
            scaling::check_capacity_model(capacity.into_inner(), source)
        }
        (None, None, Some(limit), None) => check_silence_condition(limit, &text, source),
        (_, _, _, _) => {
            let message = "a condition needs exactly one of `above`, `below`, `absent`, `inactive`, `failing`, `goal`, `capacity`, \
                 `unusual`, `burns`, `reaches`, `stalls_while`, `expr`, `during` and `outside`";
            Err(source.error(table_span, message))
        }
    }
}

/// Validates an `absent` or `inactive` condition. `limit` is the value of whichever of the two `text` has.
fn check_silence_condition(
    limit: &Spanned<SilenceLimit>,
    text: &WhenText,
    source: ConfigText<'_>,
) -> Result<Condition, ConfigError> {
    let silence_key = if text.inactive.is_some() { "inactive" } else { "absent" };
    check_no_timing_keys(silence_key, text.until.as_ref(), text.hold.as_ref(), source)?;
    if text.over.is_some() {
        let message =
            format!("`{silence_key}` takes no `over`; for a fixed duration, write `{silence_key} = \"5m\"`");
        return Err(source.error(limit.span(), message));
    }
    let after_milli_intervals = check_silence_limit(silence_key, limit, source)?;
    Ok(match text.inactive {
        Some(_) => Condition::Inactivity { after_milli_intervals },
        None => Condition::Absence { after_milli_intervals },
    })
}

/// Validates a threshold condition. Its symptom starts at the value `enter`, and ends at that of `until`.
fn check_threshold(
    side: ThresholdSide,
    enter: Quantity,
    text: &WhenText,
    table_span: Range<usize>,
    source: ConfigText<'_>,
) -> Result<Condition, ConfigError> {
    let Some(until) = &text.until else {
        let message = "`until` is missing: set it to the value at which the symptom ends";
        return Err(source.error(table_span, message));
    };
    let leave = until.get_ref().0;
    let recovers_on_healthy_side = match side {
        ThresholdSide::Above => leave < enter,
        ThresholdSide::Below => leave > enter,
    };
    if !recovers_on_healthy_side {
        let message =
            "`until` must be on the healthy side of the threshold: less than `above`, or more than `below`";
        return Err(source.error(until.span(), message));
    }
    let no_unit = "";
    let fits_in_plan = |value| DecimalValue::from_quantity_exact(value, no_unit).is_some();
    if !fits_in_plan(enter) || !fits_in_plan(leave) {
        return Err(
            source.error(table_span, "a threshold has more than 18 digits, the most that a plan can store")
        );
    }
    let hold = text.hold.as_ref().map_or(Millis::ZERO, |hold| hold.get_ref().0);
    Ok(Condition::Threshold { side, enter, leave, hold })
}

/// Checks that the condition `key`, which watches for missing samples, has neither `until` nor `for`.
fn check_no_timing_keys(
    key: &str,
    until: Option<&Spanned<Decimal>>,
    hold: Option<&Spanned<DurationText>>,
    source: ConfigText<'_>,
) -> Result<(), ConfigError> {
    if let Some(until) = until {
        return Err(source.error(
            until.span(),
            "a symptom about a missing series ends with the next sample, so it needs no \
                         recovery threshold; remove `until`",
        ));
    }
    if let Some(hold) = hold {
        let message = format!("`{key}` already sets how long the condition must last; remove `for`");
        return Err(source.error(hold.span(), message));
    }
    Ok(())
}

/// Validates how long a series may be silent, and returns that in thousandths of its sample interval.
fn check_silence_limit(
    key: &str,
    limit: &Spanned<SilenceLimit>,
    source: ConfigText<'_>,
) -> Result<u32, ConfigError> {
    const ONE_INTERVAL: u32 = 1000;
    // A fixed duration is stored as the policy's period, which then counts as exactly one interval.
    let SilenceLimit::Intervals(intervals) = limit.get_ref() else { return Ok(ONE_INTERVAL) };
    let allowed = ONE_INTERVAL..=1000 * ONE_INTERVAL;
    to_thousandths(intervals).filter(|milli| allowed.contains(milli)).ok_or_else(|| {
        let message = format!(
            "`{key}` is a multiple of the series' usual sample interval and must be 1 to 1000, with at \
                 most three decimal places"
        );
        source.error(limit.span(), message)
    })
}
