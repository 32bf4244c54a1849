//! Lenient JSON deserializers for numbers, and visitors that skip unused data without storing it.
//!
//! Invariant: a list of numbers uses at most a few times the memory of its JSON text, and unknown fields use
//! none.

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;
use std::{fmt, marker::PhantomData};

use super::JsonMetric;

/// Any JSON value in a position where a number is expected.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum LenientNumber {
    #[default]
    Absent,
    Unsigned(u64),
    Signed(i64),
    Double(f64),
    Text(Box<str>),
    Wrong,
}

impl LenientNumber {
    /// Converts the value to `u64`, treating an absent value as zero.
    pub(super) fn to_u64_or_zero(&self) -> Option<u64> {
        if *self == Self::Absent { Some(0) } else { self.to_u64() }
    }

    pub(super) fn to_u64(&self) -> Option<u64> {
        match self {
            Self::Unsigned(number) => Some(*number),
            Self::Text(text) => text.parse().ok(),
            Self::Double(number) => exact_integer(*number).and_then(|number| u64::try_from(number).ok()),
            Self::Absent | Self::Signed(_) | Self::Wrong => None,
        }
    }

    pub(super) fn to_i64(&self) -> Option<i64> {
        match self {
            Self::Unsigned(number) => i64::try_from(*number).ok(),
            Self::Signed(number) => Some(*number),
            Self::Text(text) => text.parse().ok(),
            Self::Double(number) => exact_integer(*number),
            Self::Absent | Self::Wrong => None,
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "a client sent an integer for a double field")]
    pub(super) fn to_f64(&self) -> Option<f64> {
        match self {
            Self::Unsigned(number) => Some(*number as f64),
            Self::Signed(number) => Some(*number as f64),
            Self::Double(number) => Some(*number),
            // This also parses OTLP's "NaN", "Infinity" and "-Infinity".
            Self::Text(text) => text.parse().ok(),
            Self::Absent | Self::Wrong => None,
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the value is whole and below 2^53 in size")]
fn exact_integer(number: f64) -> Option<i64> {
    const EXACT_INTEGER_LIMIT: f64 = 9_007_199_254_740_992.0;
    (number.fract().abs() < f64::EPSILON && number.abs() < EXACT_INTEGER_LIMIT).then_some(number as i64)
}

impl<'de> Deserialize<'de> for LenientNumber {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(LenientNumberVisitor)
    }
}

struct LenientNumberVisitor;

impl<'de> Visitor<'de> for LenientNumberVisitor {
    type Value = LenientNumber;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number or a numeric string")
    }
    fn visit_u64<E: Error>(self, number: u64) -> Result<LenientNumber, E> {
        Ok(LenientNumber::Unsigned(number))
    }
    fn visit_i64<E: Error>(self, number: i64) -> Result<LenientNumber, E> {
        Ok(LenientNumber::Signed(number))
    }
    fn visit_f64<E: Error>(self, number: f64) -> Result<LenientNumber, E> {
        Ok(LenientNumber::Double(number))
    }
    fn visit_str<E: Error>(self, text: &str) -> Result<LenientNumber, E> {
        Ok(LenientNumber::Text(text.into()))
    }
    fn visit_unit<E: Error>(self) -> Result<LenientNumber, E> {
        Ok(LenientNumber::Absent)
    }
    fn visit_bool<E: Error>(self, _: bool) -> Result<LenientNumber, E> {
        Ok(LenientNumber::Wrong)
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<LenientNumber, A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(LenientNumber::Wrong)
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<LenientNumber, A::Error> {
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(LenientNumber::Wrong)
    }
}

/// A histogram's `min` or `max`. Anything but a finite number, quoted or not, counts as absent.
#[derive(Debug, Default)]
pub(super) struct HistogramExtreme(pub(super) Option<f64>);

impl<'de> Deserialize<'de> for HistogramExtreme {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The raw text is parsed here because `serde_json` would refuse the whole body for a number such as
        // 1e999.
        let raw = <&RawValue>::deserialize(deserializer)?;
        Ok(Self(raw.get().trim_matches('"').parse::<f64>().ok().filter(|number| number.is_finite())))
    }
}

/// A list of numbers, or `None` if any element is not a valid number.
#[derive(Debug)]
pub(super) struct NumberList<T>(pub(super) Option<Vec<T>>);

impl<T> Default for NumberList<T> {
    fn default() -> Self {
        Self(Some(Vec::new()))
    }
}

/// A numeric type that can be an element of [`NumberList`].
pub(super) trait FromLenientNumber: Sized {
    fn of(loose: &LenientNumber) -> Option<Self>;
}

impl FromLenientNumber for u64 {
    fn of(loose: &LenientNumber) -> Option<Self> {
        loose.to_u64()
    }
}

impl FromLenientNumber for f64 {
    fn of(loose: &LenientNumber) -> Option<Self> {
        loose.to_f64()
    }
}

impl<'de, T: FromLenientNumber> Deserialize<'de> for NumberList<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NumberListVisitor(PhantomData))
    }
}

struct NumberListVisitor<T>(PhantomData<T>);

impl<'de, T: FromLenientNumber> Visitor<'de> for NumberListVisitor<T> {
    type Value = NumberList<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of numbers")
    }
    fn visit_unit<E: Error>(self) -> Result<NumberList<T>, E> {
        Ok(NumberList::default())
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<NumberList<T>, A::Error> {
        let mut numbers = Some(Vec::new());
        while let Some(loose) = seq.next_element::<LenientNumber>()? {
            match (&mut numbers, T::of(&loose)) {
                (Some(numbers), Some(number)) => numbers.push(number),
                // The rest of an invalid list must still be consumed.
                (None, _) | (_, None) => numbers = None,
            }
        }
        Ok(NumberList(numbers))
    }
}

/// The number of data points in a metric of an unknown kind.
#[derive(Debug, Default)]
struct UnknownPointCount(u64);

impl<'de> Deserialize<'de> for UnknownPointCount {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(UnknownMetricVisitor)
    }
}

/// A visitor that accepts any value and counts the elements of its `dataPoints` list.
struct UnknownMetricVisitor;

impl<'de> Visitor<'de> for UnknownMetricVisitor {
    type Value = UnknownPointCount;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }
    fn visit_bool<E: Error>(self, _: bool) -> Result<UnknownPointCount, E> {
        Ok(UnknownPointCount(0))
    }
    fn visit_u64<E: Error>(self, _: u64) -> Result<UnknownPointCount, E> {
        Ok(UnknownPointCount(0))
    }
    fn visit_i64<E: Error>(self, _: i64) -> Result<UnknownPointCount, E> {
        Ok(UnknownPointCount(0))
    }
    fn visit_f64<E: Error>(self, _: f64) -> Result<UnknownPointCount, E> {
        Ok(UnknownPointCount(0))
    }
    fn visit_str<E: Error>(self, _: &str) -> Result<UnknownPointCount, E> {
        Ok(UnknownPointCount(0))
    }
    fn visit_unit<E: Error>(self) -> Result<UnknownPointCount, E> {
        Ok(UnknownPointCount(0))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<UnknownPointCount, A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(UnknownPointCount(0))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<UnknownPointCount, A::Error> {
        let mut points = 0;
        while let Some(name) = map.next_key::<String>()? {
            if name == "dataPoints" {
                let list = map.next_value::<Option<Vec<IgnoredAny>>>()?;
                points += list.map_or(0, |list| list.len() as u64);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(UnknownPointCount(points))
    }
}

impl<'de> Deserialize<'de> for JsonMetric {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MetricVisitor)
    }
}

struct MetricVisitor;

impl<'de> Visitor<'de> for MetricVisitor {
    type Value = JsonMetric;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a metric")
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonMetric, A::Error> {
        fn next_optional_value<'de, A: MapAccess<'de>, T: DeserializeOwned>(
            map: &mut A,
        ) -> Result<Option<T>, A::Error> {
            map.next_value()
        }
        let mut metric = JsonMetric::default();
        while let Some(name) = map.next_key::<String>()? {
            match name.as_str() {
                "name" => metric.name = next_optional_value(&mut map)?,
                "gauge" => metric.gauge = next_optional_value(&mut map)?,
                "sum" => metric.sum = next_optional_value(&mut map)?,
                "histogram" => metric.histogram = next_optional_value(&mut map)?,
                "exponentialHistogram" => metric.exponential_histogram = next_optional_value(&mut map)?,
                "summary" => metric.summary = next_optional_value(&mut map)?,
                // A unit of the wrong type does not invalidate the request.
                "unit" => metric.unit = map.next_value::<serde_json::Value>()?.as_str().map(str::to_owned),
                "description" | "metadata" => {
                    map.next_value::<IgnoredAny>()?;
                }
                // Any other key may be a metric kind from a newer OTLP, whose points count as refused.
                _ => metric.unknown_points += map.next_value::<UnknownPointCount>()?.0,
            }
        }
        Ok(metric)
    }
}
