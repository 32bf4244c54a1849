//! The strict parser for all signed JSON from other parties. It accepts only integers, strings, arrays and
//! objects.
//!
//! It is stricter than serde's derived deserializers, which accept an array for a struct and ignore unknown
//! fields of a tagged enum. Whitespace and field order may vary, because signatures cover the bytes rather
//! than the value. Invariant: the result serializes back to the JSON value that was parsed, so no part of the
//! input is ignored.

use serde::{
    Deserialize, Serialize,
    de::{self, DeserializeOwned},
};
use serde_json::{Map, Value};
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StrictJsonError(String);

/// Parses a value from JSON strictly.
///
/// # Errors
/// Returns [`StrictJsonError`] for floats, booleans and nulls, for duplicate, unknown or missing fields, for
/// an array instead of an object, and for trailing data.
pub fn from_strict_json<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Result<T, StrictJsonError> {
    let refused = |error: serde_json::Error| StrictJsonError(error.to_string());
    let StrictJsonValue(parsed) = serde_json::from_slice(bytes).map_err(refused)?;
    let value = T::deserialize(&parsed).map_err(refused)?;
    // Any input that the deserializer ignored is missing after a round trip.
    let round_trip = serde_json::to_value(&value).map_err(refused)?;
    if round_trip == parsed {
        Ok(value)
    } else {
        Err(StrictJsonError("the JSON has unknown fields or a non-canonical structure".to_owned()))
    }
}

/// A JSON value that contains only integers, strings, arrays and objects without duplicate keys.
struct StrictJsonValue(Value);

impl<'de> Deserialize<'de> for StrictJsonValue {
    fn deserialize<D: de::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StrictJsonVisitor).map(Self)
    }
}

struct StrictJsonVisitor;

// A visitor rejects every type that it has no method for: here booleans, floats and null.
impl<'de> de::Visitor<'de> for StrictJsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer, a string, an array or an object")
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(StrictJsonValue(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some((name, StrictJsonValue(value))) = fields.next_entry::<String, StrictJsonValue>()? {
            if object.contains_key(&name) {
                return Err(de::Error::custom(format_args!("duplicate field {name:?}")));
            }
            object.insert(name, value);
        }
        Ok(object.into())
    }
}

#[cfg(test)]
mod tests {
    use super::from_strict_json;
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct StrictTestDocument {
        number: u64,
        state: StrictTestState,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind", rename_all = "snake_case")]
    enum StrictTestState {
        Level { of: i32 },
        Off {},
    }

    #[test]
    fn field_order_and_whitespace_are_ignored() {
        let read =
            from_strict_json(br#" {"state": {"of":-3, "kind":"level"}, "number": 18446744073709551615} "#);
        assert_eq!(
            read,
            Ok(StrictTestDocument { number: u64::MAX, state: StrictTestState::Level { of: -3 } })
        );
    }

    #[test]
    fn non_strict_json_is_rejected() {
        let cases = [
            ("a float", r#"{"number":1.0,"state":{"kind":"off"}}"#),
            ("an exponent", r#"{"number":1e2,"state":{"kind":"off"}}"#),
            ("minus zero", r#"{"number":-0,"state":{"kind":"off"}}"#),
            ("more than 64 bits", r#"{"number":18446744073709551616,"state":{"kind":"off"}}"#),
            ("a leading zero", r#"{"number":01,"state":{"kind":"off"}}"#),
            ("a boolean", r#"{"number":true,"state":{"kind":"off"}}"#),
            ("null", r#"{"number":null,"state":{"kind":"off"}}"#),
            ("a number as a string", r#"{"number":"1","state":{"kind":"off"}}"#),
            ("an unknown field", r#"{"number":1,"state":{"kind":"off"},"more":1}"#),
            ("an unknown field inside", r#"{"number":1,"state":{"kind":"off","more":1}}"#),
            ("a repeated field", r#"{"number":1,"number":1,"state":{"kind":"off"}}"#),
            ("a repeated tag", r#"{"number":1,"state":{"kind":"off","kind":"off"}}"#),
            ("a repeated field inside", r#"{"number":1,"state":{"kind":"level","of":1,"of":1}}"#),
            ("a repeated name in another spelling", r#"{"number":1,"n\u0075mber":1,"state":{"kind":"off"}}"#),
            ("an array for an object", r#"[1,{"kind":"off"}]"#),
            ("an array for an enum", r#"{"number":1,"state":["level",3]}"#),
            ("a missing field", r#"{"number":1}"#),
            ("a second value", r#"{"number":1,"state":{"kind":"off"}} 1"#),
            ("empty input", ""),
            ("truncated input", r#"{"number":1,"#),
            ("bytes that are not UTF-8", "{\"number\":1,\"state\":{\"kind\":\"\u{0}\"}}"),
        ];
        for (what, text) in cases {
            assert!(from_strict_json::<StrictTestDocument>(text.as_bytes()).is_err(), "{what}: {text}");
        }
        assert!(
            from_strict_json::<StrictTestDocument>(b"{\"number\":1,\"state\":{\"kind\":\"\xff\"}}").is_err()
        );
    }

    #[test]
    fn deep_nesting_fails_without_a_stack_overflow() {
        assert!(from_strict_json::<StrictTestDocument>("[".repeat(60_000).as_bytes()).is_err());
    }
}
