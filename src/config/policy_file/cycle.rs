//! Validates the `[cycle]` table, which has the rules version and the timing parameters.

use toml::Spanned;

use super::{fields::check_fraction, text::CycleText};
use quorate_documents::{genesis::Parameters, rules::Rules};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText};
use quorate_types::Millis;

/// The default window length. Ten seconds is long enough for several metric exports from an engine that
/// exports frequently. It is a sixth of the OpenTelemetry SDKs' default export interval.
const DEFAULT_WINDOW: Millis = Millis::from_secs(10);

pub(super) fn check_rules(number: &Spanned<u32>, source: ConfigText<'_>) -> Result<Rules, ConfigError> {
    let unknown = || {
        let newest = Rules::NEWEST.number();
        let message =
            format!("this version of quorate supports rules 1 to {newest}; omit `rules` to use the newest");
        source.error(number.span(), message)
    };
    Rules::from_number(*number.get_ref()).ok_or_else(unknown)
}

/// Validates the timing parameters. Omitted keys get the defaults for these rules and the window length.
pub(super) fn check_cycle(
    text: Option<&Spanned<CycleText>>,
    rules: Rules,
    source: ConfigText<'_>,
) -> Result<Parameters, ConfigError> {
    let Some(text) = text else {
        return Ok(Parameters::defaults_for_rules(rules, DEFAULT_WINDOW));
    };
    let span = text.span();
    let text = text.get_ref();
    let defaults =
        Parameters::defaults_for_rules(rules, text.window.map_or(DEFAULT_WINDOW, |window| window.0));
    let or_default = |given: Option<DurationText>, default| given.map_or(default, |given| given.0);
    let parameters = Parameters {
        window: defaults.window,
        grace: or_default(text.grace, defaults.grace),
        settle: or_default(text.settle, defaults.settle),
        deadline: or_default(text.deadline, defaults.deadline),
        activation_limit: or_default(text.activation_limit, defaults.activation_limit),
        head_slot: or_default(text.head_slot, defaults.head_slot),
        stale_after: or_default(text.stale_after, defaults.stale_after),
        longest_hold: or_default(text.longest_hold, defaults.longest_hold),
        series_limit: text.series_limit.unwrap_or(defaults.series_limit),
        checkpoint_interval: text.checkpoint_interval.unwrap_or(defaults.checkpoint_interval),
        changing_milli: match &text.changing_at_once {
            Some(share) => check_fraction("changing_at_once", share, source)?,
            None => defaults.changing_milli,
        },
    };
    match parameters.check() {
        Err(error) => Err(source.error(span, error.to_string())),
        Ok(()) => Ok(parameters),
    }
}
