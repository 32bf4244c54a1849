//! The response of `GET /v1/series`: the series that a replica has received recently.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use quorate_documents::{
    observation::{AttributeValue, Attributes, SeriesKey},
    rules::Rules,
};
use quorate_types::SourceId;

/// A series, with the fields by which a policy can select it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedSeries {
    /// The source that sends the series.
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// The attributes of the series and of its resource. Fractional numbers, lists and maps are omitted,
    /// because policies cannot match them.
    pub attributes: Map<String, Value>,
    /// The statistics available for the series, named as in policy files.
    pub statistics: Vec<String>,
    /// The time between the last two windows that had samples. Under rules 4, it is the time between two
    /// exports of one sender, if that is known. Absent until there are two such windows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apart_ms: Option<u64>,
}

impl ServedSeries {
    /// Returns the key that selectors are matched against.
    #[must_use]
    pub fn key(&self) -> SeriesKey {
        let attributes: Attributes = (self.attributes.iter())
            .filter_map(|(name, value)| Some((name.clone(), attribute_value_from_json(value)?)))
            .collect();
        SeriesKey {
            source: self.source.clone(),
            name: self.name.clone(),
            attributes,
            resource: Attributes::new(),
        }
    }
}

fn attribute_value_from_json(value: &Value) -> Option<AttributeValue> {
    match value {
        Value::String(text) => Some(AttributeValue::Text(text.clone())),
        Value::Bool(flag) => Some(AttributeValue::Bool(*flag)),
        Value::Number(number) => number.as_i64().map(AttributeValue::Integer),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// The series that a replica has received recently.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SeriesList {
    /// The rules version, which determines how series attributes are matched against those in a policy.
    #[serde(default = "first_rules")]
    pub rules: u32,
    /// The series that this replica includes in its reports, sorted by source and name, followed by the
    /// series that no policy or target selects.
    pub series: Vec<ServedSeries>,
    /// The histograms that have explicit bounds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub histograms: Vec<ServedHistogram>,
}

/// The bucket bounds of a received histogram.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedHistogram {
    /// The source that sends the histogram.
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// The upper bounds of the buckets, in ascending order.
    pub bounds: Vec<f64>,
}

/// Returns the default for `rules`. A replica that omits the field supports only the oldest rules.
const fn first_rules() -> u32 {
    Rules::OLDEST.number()
}
