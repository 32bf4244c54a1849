//! The response of `GET /v1/series`: the series that a replica has received recently.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use quorate_documents::{
    observation::{AttributeValue, Attributes, SeriesKey},
    rules::Rules,
};
use quorate_types::SourceId;

/// A series, as a policy can name it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedSeries {
    /// The engine that posts it.
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// Its attributes and those of its resource; left out are those that no policy can name: numbers with a fraction, lists
    /// and maps.
    pub attributes: Map<String, Value>,
    /// The statistics that it has, by their names in policy files.
    pub statistics: Vec<String>,
    /// How long the last two windows with samples lie apart, once there were two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apart_ms: Option<u64>,
}

impl ServedSeries {
    /// The identity with which selectors are compared.
    #[must_use]
    pub fn key(&self) -> SeriesKey {
        let attributes: Attributes = (self.attributes.iter())
            .filter_map(|(name, value)| Some((name.clone(), attribute(value)?)))
            .collect();
        let (source, name) = (self.source.clone(), self.name.clone());
        SeriesKey { source, name, attributes, resource: Attributes::new() }
    }
}

fn attribute(value: &Value) -> Option<AttributeValue> {
    let text = value.as_str().map(|text| AttributeValue::Text(text.to_owned()));
    text.or_else(|| value.as_bool().map(AttributeValue::Bool))
        .or_else(|| value.as_i64().map(AttributeValue::Integer))
}

/// What is served.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SeriesList {
    /// By which rules the cluster compares their attributes with those that a policy names.
    #[serde(default = "first_rules")]
    pub rules: u32,
    /// The reported series, sorted by source and name, then those that no policy or target names.
    pub series: Vec<ServedSeries>,
    /// The histograms that have explicit bounds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub histograms: Vec<ServedHistogram>,
}

/// The bucket bounds with which a histogram arrives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServedHistogram {
    /// The source that posts it.
    pub source: SourceId,
    /// The metric's name.
    pub name: String,
    /// The upper bounds of its buckets, in rising order.
    pub bounds: Vec<f64>,
}

/// A replica that does not say them knows no others.
const fn first_rules() -> u32 {
    Rules::OLDEST.number()
}
