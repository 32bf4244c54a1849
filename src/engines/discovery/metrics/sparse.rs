//! Builds the samples of a metric that has a series only for what is unhealthy, such as a failing job.
//!
//! A missing series is unknown to a policy, so each series that a policy selects gets an explicit zero. Invariant: the
//! zeros depend on the policies, not on earlier samples, so a restart loses none.

use serde_json::{Value, json};

use super::gauge;
use quorate_documents::policy::Selector;

/// The number of series that are sent although no policy names them. Those with the highest values are chosen.
const MAX_UNSELECTED: usize = 20;

/// Returns the series of `metric` that the policies select, each as a JSON object of labels. A selector is
/// skipped if it has no labels, or has one that is not in `keys`.
pub(super) fn selected_labels(selectors: &[Selector], metric: &str, keys: &[&str]) -> Vec<Value> {
    let matching = selectors.iter().filter(|selector| {
        let uses_only_keys = selector.attributes.iter().all(|(key, _)| keys.contains(&key.as_str()));
        selector.name == metric && !selector.attributes.is_empty() && uses_only_keys
    });
    let labels = |selector: &Selector| {
        Value::from_iter(
            selector.attributes.iter().map(|(key, value)| (key.clone(), json!(value.to_string()))),
        )
    };
    matching.map(labels).collect()
}

/// Returns whether the JSON object `labels` has every key of `wanted`, with the same value.
pub(super) fn has_labels(labels: &Value, wanted: &Value) -> bool {
    wanted.as_object().into_iter().flatten().all(|(key, value)| labels[key] == *value)
}

/// Returns the gauges of a metric that may have too many series to send. `found` has the labels and value of
/// each series, highest first, and only its first few are sent. The series in `selected`, which policies
/// read, are always sent. One that is not in `found` is sent as zero if `is_healthy` confirms that, and is
/// omitted otherwise.
pub(super) fn samples(
    metric: &str,
    found: &[(Value, u64)],
    selected: &[Value],
    is_healthy: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    let mut sent: Vec<(&Value, u64)> = Vec::new();
    for (labels, value) in found {
        // Two jobs can share a name, and then only the higher value is sent.
        if sent.len() < MAX_UNSELECTED && sent.iter().all(|(other, _)| *other != labels) {
            sent.push((labels, *value));
        }
    }
    for wanted in selected {
        let (labels, value) = match found.iter().find(|(labels, _)| has_labels(labels, wanted)) {
            Some((labels, value)) => (labels, *value),
            None if is_healthy(wanted) => (wanted, 0),
            None => continue,
        };
        if sent.iter().all(|(other, _)| *other != labels) {
            sent.push((labels, value));
        }
    }
    sent.into_iter().map(|(labels, value)| gauge(metric, value, labels)).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use quorate_documents::observation::AttributeValue;

    pub(in crate::discovery::metrics) fn selector(metric: &str, key: &str, value: &str) -> Selector {
        let attributes = [(key.to_owned(), AttributeValue::Text(value.to_owned()))].into_iter().collect();
        Selector { source: None, name: metric.to_owned(), attributes }
    }

    #[test]
    fn a_selected_series_has_its_value_even_if_many_others_are_higher() {
        let found = Vec::from_iter((0..30).map(|job| (json!({ "job": job.to_string() }), 30 - job)));
        let selectors = [
            ("job", "0"),
            ("job", "29"),
            ("job", "well"),
            ("job", "well"),
            ("job", "unread"),
            ("jbo", "typo"),
        ]
        .map(|(key, value)| selector("failures", key, value));
        let selected = selected_labels(&selectors, "failures", &["job"]);
        let sent = samples("failures", &found, &selected, |labels| labels["job"] != "unread");
        let expected =
            [("29", 1), ("well", 0)].map(|(job, value)| gauge("failures", value, &json!({ "job": job })));
        assert_eq!(sent[MAX_UNSELECTED..], expected);
    }
}
