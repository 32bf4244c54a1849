//! Applies YAML's merge keys (`<<`) as kubectl does.
//!
//! Unlike the YAML specification, kubectl sets a mapping's keys in the order of the file, so a merge also replaces the keys before it.

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::{Map, Value};
use std::fmt;

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum YamlNode {
    Mapping(Entries),
    Sequence(Vec<Self>),
    Scalar(Value),
}

/// The entries of a mapping in their order, with repeated keys.
pub(super) struct Entries(Vec<(Value, YamlNode)>);

impl YamlNode {
    /// Converts this YAML value to JSON, and expands its merge keys (`<<`). A key that is no string becomes
    /// one.
    pub(super) fn into_merged(self) -> Value {
        match self {
            Self::Scalar(value) => value,
            Self::Sequence(items) => items.into_iter().map(Self::into_merged).collect(),
            Self::Mapping(Entries(entries)) => {
                let mut mapping = Map::new();
                for (key, value) in entries {
                    let key = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
                    set(&mut mapping, key, value.into_merged());
                }
                Value::Object(mapping)
            }
        }
    }
}

/// Sets a key of `mapping`, or merges other mappings into it if the key is `<<`. A merge of anything else
/// stays as an unknown key.
fn set(mapping: &mut Map<String, Value>, key: String, value: Value) {
    match (key.as_str(), value) {
        ("<<", Value::Object(merged)) => mapping.extend(merged),
        // In a list, the first mapping wins, so it is merged last.
        ("<<", Value::Array(list)) => {
            list.into_iter().rev().for_each(|merged| set(mapping, key.clone(), merged));
        }
        (_, value) => drop(mapping.insert(key, value)),
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut mapping: A) -> Result<Self, A::Error> {
        while let Some(entry) = mapping.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}
