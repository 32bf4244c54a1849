//! The resource attributes that identify this process in every exported span.
//!
//! The precedence is that of the OpenTelemetry specification, from lowest to highest: the default service
//! name, `OTEL_RESOURCE_ATTRIBUTES`, `OTEL_SERVICE_NAME`, and the attributes that the program sets. The SDK's
//! own detector is not used, because it does not percent-decode values.

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use percent_encoding::percent_decode_str;

const LOG_TARGET: &str = "quorate::process::telemetry::resource";
const ATTRIBUTES_VARIABLE: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// Builds the OpenTelemetry resource of the replica or agent named `instance`. A later attribute overrides an
/// earlier one, so the environment can change the service's name, but not its version or instance.
pub(super) fn from_environment(instance: &str) -> Resource {
    let attributes = read_variable(ATTRIBUTES_VARIABLE).and_then(|list| parse_attributes(&list));
    let name = read_variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    Resource::builder_empty()
        .with_attribute(KeyValue::new("service.name", "quorate"))
        .with_attributes(attributes.unwrap_or_default())
        .with_attributes(name)
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", instance.to_owned()))
        .build()
}

/// Logs a warning if [`from_environment`] ignores a malformed attribute list. This is a separate step because
/// logging starts after the exporter.
pub(super) fn warn_about_malformed_attributes() {
    if read_variable(ATTRIBUTES_VARIABLE).is_some_and(|list| parse_attributes(&list).is_none()) {
        tracing::warn!(
            target: LOG_TARGET,
            "ignoring {ATTRIBUTES_VARIABLE}: expected key=value pairs, separated by commas and percent-encoded"
        );
    }
}

/// Reads an environment variable. The specification treats an empty value as unset.
fn read_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Parses `key=value,key=value`. One malformed entry invalidates the whole list, as the specification
/// recommends.
fn parse_attributes(list: &str) -> Option<Vec<KeyValue>> {
    let decode = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into_owned());
    let parse_entry = |entry: &str| {
        let (key, value) = entry.split_once('=')?;
        Some(KeyValue::new(decode(key).filter(|key| !key.is_empty())?, decode(value)?))
    };
    list.split(',').filter(|entry| !entry.trim().is_empty()).map(parse_entry).collect()
}

#[cfg(test)]
mod tests {
    use super::{KeyValue, parse_attributes};

    #[test]
    fn attributes_are_percent_decoded_and_one_malformed_entry_invalidates_all() {
        let expected = vec![KeyValue::new("team", "data, ops"), KeyValue::new("query", "a=b")];
        assert_eq!(parse_attributes("team = data%2C%20ops, query=a=b,"), Some(expected));
        for malformed in ["a=1,b", "=1", "a=%ff"] {
            assert_eq!(parse_attributes(malformed), None, "{malformed}");
        }
    }
}
