//! Validates the condition `failing`.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use toml::Spanned;

use super::{
    expression::ParsedCondition,
    fields::check_series,
    text::{SeriesText, WhenText},
};
use crate::values::AttributeLiteral;
use quorate_documents::policy::{Condition, Failing, Indicator, LabelFilter, SeriesAggregation, Statistic};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::SourceId;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with `times`, `failures` and `successes`")]
pub(super) struct FailingText {
    times: u32,
    failures: CounterText,
    successes: CounterText,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a series, such as { name = \"runs.failed\" }")]
struct CounterText {
    name: Spanned<String>,
    source: Option<SourceId>,
    #[serde(default)]
    attributes: BTreeMap<String, AttributeLiteral>,
    #[serde(default)]
    only: BTreeMap<String, BTreeSet<String>>,
    #[serde(default)]
    except: BTreeMap<String, BTreeSet<String>>,
}

impl CounterText {
    fn check(self, source: ConfigText<'_>) -> Result<(Indicator, LabelFilter), ConfigError> {
        let Self { name, source: sender, attributes, only, except } = self;
        let selector = check_series(SeriesText { name, source: sender, attributes }, source)?;
        let indicator =
            Indicator { selector, statistic: Statistic::Increase, combine: SeriesAggregation::Sum };
        Ok((indicator, LabelFilter { only, except }))
    }
}

/// Validates the condition. `other_keys` is the rest of its `when`, and `has_series` is whether its policy
/// names a series.
pub(super) fn check_failing(
    text: Spanned<FailingText>,
    other_keys: &WhenText,
    has_series: bool,
    source: ConfigText<'_>,
) -> Result<ParsedCondition, ConfigError> {
    let span = text.span();
    let has_modifier =
        other_keys.hold.is_some() || other_keys.over.is_some() || other_keys.sensitivity.is_some();
    if has_series || has_modifier || other_keys.has_non_detector_condition() || other_keys.has_detector() {
        let message = "`failing` names its own series, and takes no `series`, `statistic`, `combine` or other keys in `when`";
        return Err(source.error(span, message));
    }
    let FailingText { times, failures, successes } = text.into_inner();
    let (indicator, failure_filter) = failures.check(source)?;
    let (successes, success_filter) = successes.check(source)?;
    let failing = Failing { times, failure_filter, successes, success_filter };
    failing.check(&indicator).map_err(|why| source.error(span, why))?;
    Ok(ParsedCondition { indicator, condition: Condition::Failing(Box::new(failing)), offsets: Vec::new() })
}
