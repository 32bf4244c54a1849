//! Decimals and attribute values in configuration files.

use serde::{
    Deserialize, Deserializer,
    de::{Error, Visitor},
};
use std::fmt;

use quorate_documents::observation::AttributeValue;
use quorate_types::{Millis, Quantity, parse_duration};

/// A decimal number, written as a TOML number or, for exact precision, as a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decimal(pub(crate) Quantity);

/// How long a series may be silent: a multiple of its interval, or a duration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SilenceLimit {
    Intervals(Decimal),
    Duration(Millis),
}

/// An attribute value to match: a string, an integer or a boolean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AttributeLiteral(pub(crate) AttributeValue);

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct DecimalVisitor;
        impl Visitor<'_> for DecimalVisitor {
            type Value = Decimal;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number, such as 20, 1.5 or \"0.000000001\"")
            }
            fn visit_i64<E: Error>(self, number: i64) -> Result<Decimal, E> {
                Ok(Decimal(Quantity::from_i64(number)))
            }
            fn visit_u64<E: Error>(self, number: u64) -> Result<Decimal, E> {
                Ok(Decimal(Quantity::from_u64(number)))
            }
            fn visit_f64<E: Error>(self, number: f64) -> Result<Decimal, E> {
                Quantity::from_f64(number).map(Decimal).map_err(E::custom)
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Decimal, E> {
                text.parse().map(Decimal).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(DecimalVisitor)
    }
}

impl<'de> Deserialize<'de> for SilenceLimit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = toml::Value::deserialize(deserializer)?;
        let duration = value.as_str().and_then(parse_duration).map(Self::Duration);
        Decimal::deserialize(value).map(Self::Intervals).ok().or(duration).ok_or_else(|| {
            Error::custom(
                "expected a multiple of the series' interval, such as 1.5, or a duration, such as \"5m\"",
            )
        })
    }
}

impl<'de> Deserialize<'de> for AttributeLiteral {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AttributeLiteralVisitor;
        impl Visitor<'_> for AttributeLiteralVisitor {
            type Value = AttributeLiteral;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, an integer, true or false")
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<AttributeLiteral, E> {
                Ok(AttributeLiteral(AttributeValue::Text(text.to_owned())))
            }
            fn visit_i64<E: Error>(self, number: i64) -> Result<AttributeLiteral, E> {
                Ok(AttributeLiteral(AttributeValue::Integer(number)))
            }
            fn visit_bool<E: Error>(self, truth: bool) -> Result<AttributeLiteral, E> {
                Ok(AttributeLiteral(AttributeValue::Bool(truth)))
            }
        }
        deserializer.deserialize_any(AttributeLiteralVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::{AttributeLiteral, Decimal};
    use quorate_documents::observation::AttributeValue;
    use quorate_runtime::config_file::DurationText;
    use quorate_types::{Millis, Quantity, format_duration};

    fn parse_toml_value<T: serde::de::DeserializeOwned>(value: &str) -> Option<T> {
        #[derive(serde::Deserialize)]
        struct SingleValueTable<T> {
            value: T,
        }
        toml::from_str(&format!("value = {value}")).ok().map(|line: SingleValueTable<T>| line.value)
    }

    #[test]
    fn durations_need_a_unit() {
        let rows = [
            ("\"500ms\"", Some(500)),
            ("\"10s\"", Some(10_000)),
            ("\"15m\"", Some(900_000)),
            ("\"2h\"", Some(7_200_000)),
            ("\"0s\"", Some(0)),
            ("\"7d\"", Some(604_800_000)),
            ("\"1h30m\"", Some(5_400_000)),
            ("\"10\"", None),
            ("10", None),
            ("\"1.5s\"", None),
            ("\"-1s\"", None),
            ("\"s\"", None),
            ("\"\"", None),
            ("\"18446744073709551615h\"", None),
        ];
        for (text, millis) in rows {
            assert_eq!(
                parse_toml_value(text),
                millis.map(|millis| DurationText(Millis::new(millis))),
                "{text}"
            );
        }
    }

    #[test]
    fn durations_round_trip_through_text() {
        for (millis, text) in [(0, "0ms"), (1, "1ms"), (1500, "1500ms"), (90_000, "90s"), (7_200_000, "2h")] {
            assert_eq!(format_duration(Millis::new(millis)), text);
            assert_eq!(parse_toml_value(&format!("{text:?}")), Some(DurationText(Millis::new(millis))));
        }
    }

    #[test]
    fn decimals_are_exact() {
        let rows =
            [("20", 20_000_000_000), ("1.5", 1_500_000_000), ("0.1", 100_000_000), ("\"-0.000000001\"", -1)];
        for (text, nanos) in rows {
            assert_eq!(parse_toml_value(text), Some(Decimal(Quantity::from_nanos(nanos))), "{text}");
        }
        for text in ["nan", "inf", "\"1e3\"", "true"] {
            assert_eq!(parse_toml_value::<Decimal>(text), None, "{text}");
        }
    }

    #[test]
    fn attributes_are_strings_integers_or_booleans() {
        assert_eq!(parse_toml_value("\"1\""), Some(AttributeLiteral(AttributeValue::Text("1".to_owned()))));
        assert_eq!(parse_toml_value("1"), Some(AttributeLiteral(AttributeValue::Integer(1))));
        assert_eq!(parse_toml_value("true"), Some(AttributeLiteral(AttributeValue::Bool(true))));
        assert_eq!(parse_toml_value::<AttributeLiteral>("1.5"), None);
        assert_eq!(parse_toml_value::<AttributeLiteral>("[1]"), None);
    }
}
