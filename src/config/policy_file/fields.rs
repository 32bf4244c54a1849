//! Validates the values that several tables of a policy file have: names, series, fractions and flags.

use std::{collections::BTreeSet, ops::Range};

use toml::Spanned;

use super::text::SeriesText;
use crate::{resolve_target_name, values::Decimal};
use quorate_documents::policy::Selector;
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::{PublicKey, SecretKey, ShortName, TargetId};

/// The maximum length of a metric name. It equals OpenTelemetry's limit for instrument names.
const MAX_METRIC_NAME_BYTES: usize = 255;

/// Returns a key for targets and patterns that are only validated. No limit depends on it.
pub(super) fn placeholder_key() -> PublicKey {
    SecretKey::from_seed(&[0; 32]).public()
}

/// Returns the value that is set, or `None` unless exactly one of the alternatives is set.
pub(super) fn exactly_one<T>(alternatives: impl IntoIterator<Item = Option<T>>) -> Option<T> {
    let mut values = alternatives.into_iter().flatten();
    let first = values.next()?;
    values.next().is_none().then_some(first)
}

/// Parses a flag that must be `true` or omitted. If it is set, returns `meaning` with the flag's location.
pub(super) fn parse_true_flag<T>(
    flag: Option<&Spanned<bool>>,
    meaning: T,
    source: ConfigText<'_>,
) -> Result<Option<(T, Range<usize>)>, ConfigError> {
    match flag {
        Some(flag) if *flag.get_ref() => Ok(Some((meaning, flag.span()))),
        Some(flag) => {
            Err(source
                .error(flag.span(), "this key can only be true; omit it instead of setting it to false"))
        }
        None => Ok(None),
    }
}

/// Converts the names in exceptions or freezes, which may be spelled as in the engine, to target IDs.
///
/// Refuses a glob with a character that no ID has. It cannot be signed as written, and with that character replaced it
/// would match unrelated objects.
pub(super) fn resolve_names<'a>(
    names: impl IntoIterator<Item = &'a Spanned<String>>,
    source: ConfigText<'_>,
) -> Result<BTreeSet<String>, ConfigError> {
    let is_invalid = |letter: &char| *letter != '*' && TargetId::new(*letter).is_err();
    let resolve = |entry: &Spanned<String>| {
        let name = entry.get_ref();
        if name.contains('*')
            && let Some(letter) = name.chars().find(is_invalid)
        {
            let message = format!(
                "{name:?} has both a `*` and {letter:?}, but a wildcard may contain only a-z A-Z 0-9 . _ - / : *; \
                 list each object by its full name instead, which may contain other characters"
            );
            return Err(source.error(entry.span(), message));
        }
        Ok(resolve_target_name(name))
    };
    names.into_iter().map(resolve).collect()
}

pub(super) fn check_policy_name(name: &Spanned<String>, source: ConfigText<'_>) -> Result<(), ConfigError> {
    if ShortName::new(name.get_ref()).is_err() {
        let message = "a policy name must have 1 to 64 characters of a-z A-Z 0-9 . _ - / :";
        return Err(source.error(name.span(), message));
    }
    Ok(())
}

pub(super) fn check_series(series: SeriesText, source: ConfigText<'_>) -> Result<Selector, ConfigError> {
    if !(1..=MAX_METRIC_NAME_BYTES).contains(&series.name.get_ref().len()) {
        return Err(source.error(series.name.span(), "a metric name must have 1 to 255 bytes"));
    }
    let attributes = series.attributes.into_iter().map(|(name, value)| (name, value.0)).collect();
    Ok(Selector { source: series.source, name: series.name.into_inner(), attributes })
}

/// Validates a fraction from 0.001 to 1 and returns it in thousandths.
pub(super) fn check_fraction(
    key: &str,
    share: &Spanned<Decimal>,
    source: ConfigText<'_>,
) -> Result<u32, ConfigError> {
    to_thousandths(share.get_ref()).filter(|milli| (1..=1000).contains(milli)).ok_or_else(|| {
        let message =
            format!("`{key}` must be a fraction from 0.001 to 1, with at most three decimal places");
        source.error(share.span(), message)
    })
}

pub(super) fn to_thousandths(number: &Decimal) -> Option<u32> {
    number.0.times(1000).to_i64().and_then(|milli| u32::try_from(milli).ok())
}
