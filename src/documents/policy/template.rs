//! Templates, which are policies with `for_each`: matching their targets and creating an instance for each.
//!
//! This module does not depend on the genesis. Invariant: an instance depends only on its own target, so it
//! keeps its identity and learned state when other targets are added or removed.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use super::{Condition, DetectorSpec, Indicator, Policy, Selector, Target, TargetLabels};
use crate::observation::AttributeValue;
use quorate_types::{Digest, ShortName, TargetId};

/// The start of a `{target.KEY}` placeholder in a policy with `for_each`.
const PLACEHOLDER_PREFIX: &str = "{target.";
/// The maximum number of `except` patterns that contain a `*`. Each is matched against every target.
const MAX_EXCEPTED_PATTERNS: usize = 16;

/// The targets that a policy with `for_each` covers. The policy is expanded into one policy per target.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ForEach {
    /// The pattern for target names, where `*` matches any text.
    pub target: String,
    /// The names or patterns of targets to exclude.
    pub except: BTreeSet<String>,
}

impl ForEach {
    /// The placeholder that the action of a policy with `for_each` uses as its target name. Each per-target
    /// policy replaces it with the name of its own target.
    pub const OWN_TARGET: &str = ":each:";

    /// Validates the target pattern and the exceptions.
    ///
    /// # Errors
    /// Returns a message if a pattern is invalid or there are too many wildcard exceptions.
    pub fn check(&self) -> Result<(), &'static str> {
        // A pattern is valid if it would be a valid ID with a letter in place of each `*`.
        let is_pattern = |pattern: &String| TargetId::new(pattern.replace('*', "x")).is_ok();
        if !self.except.iter().chain([&self.target]).all(is_pattern) {
            return Err(
                "a `for_each` pattern must be 1 to 128 characters of a-z A-Z 0-9 . _ - / : *, where \
                 `*` matches any text",
            );
        }
        if self.wildcard_exceptions().count() > MAX_EXCEPTED_PATTERNS {
            return Err("at most 16 `except` entries may contain a `*`; list the other targets by name");
        }
        Ok(())
    }

    /// Returns a predicate that is true for each target that matches the name pattern and is not excluded by
    /// `except`.
    pub fn target_matcher(&self) -> impl Fn(&TargetId) -> bool {
        let patterns: Vec<&String> = self.wildcard_exceptions().collect();
        move |id| {
            matches_glob(&self.target, id)
                && !self.except.contains(id.as_str())
                && !patterns.iter().any(|pattern| matches_glob(pattern, id))
        }
    }

    fn wildcard_exceptions(&self) -> impl Iterator<Item = &String> {
        self.except.iter().filter(|name| name.contains('*'))
    }
}

/// Returns whether a target's name matches `pattern`, where `*` matches any text.
#[must_use]
pub fn matches_glob(pattern: &str, id: &TargetId) -> bool {
    quorate_types::matches_wildcards(pattern, id.as_str())
}

/// Returns the name of the policy that a policy with `for_each` generates for one target: `template@target`.
#[must_use]
pub fn instance_name(template: &str, target: &TargetId) -> String {
    format!("{template}@{target}")
}

/// Splits the name of a per-target policy, `template@target`, into the name of the policy with `for_each` and
/// the name of the target.
#[must_use]
pub fn split_instance_name(name: &str) -> Option<(&str, &str)> {
    name.split_once('@')
}

/// Returns the policy's name for use in a notification. Agents accept at most 64 characters and no `@`, so
/// `@` becomes `:` and the middle of a long name is replaced by a digest.
#[must_use]
pub fn notification_name(policy: &str) -> Option<ShortName> {
    let name = policy.replace('@', ":");
    ShortName::new(&name).ok().or_else(|| {
        let start = name.get(..20)?;
        let end = name.get(name.len().checked_sub(32)?..)?;
        let digest = Digest::of(policy.as_bytes()).to_string();
        ShortName::new(&format!("{start}..{}..{end}", &digest[..8])).ok()
    })
}

/// Returns the value of the placeholder `{target.KEY}`: the target's label `key` if it has one, and otherwise
/// the matching segment of the target's name. For example, `dag` and `dag_id` resolve to `etl` for
/// `airflow/dag/etl`. The key `id` gives the whole name, and `name` its last segment.
fn resolve_placeholder<'a>(key: &str, id: &'a TargetId, labels: &'a TargetLabels) -> Option<&'a str> {
    if let Some(label) = labels.get(key) {
        return Some(label);
    }
    let mut segments = id.as_str().split('/');
    match key {
        "id" => Some(id.as_str()),
        "name" => segments.next_back(),
        _ => {
            // The value is the segment after the one that names the kind.
            let kind = key.strip_suffix("_id").or(key.strip_suffix("_name")).unwrap_or(key);
            segments.find(|segment| *segment == kind)?;
            segments.next()
        }
    }
}

impl Selector {
    /// Returns whether the metric name or an attribute contains a `{target.KEY}` placeholder.
    #[must_use]
    pub fn has_placeholder(&self) -> bool {
        let is_templated = |value: &AttributeValue| {
            let AttributeValue::Text(text) = value else { return false };
            text.contains(PLACEHOLDER_PREFIX)
        };
        self.name.contains(PLACEHOLDER_PREFIX) || self.attributes.values().any(is_templated)
    }

    /// Replaces each `{target.KEY}` placeholder with its value for a target.
    ///
    /// # Errors
    /// Returns a message if a placeholder is not closed or has no value.
    pub fn fill_placeholders(&mut self, id: &TargetId, labels: &TargetLabels) -> Result<(), String> {
        let fill = |text: &str| {
            // Every part but the first starts with the key of a placeholder, and continues with plain text.
            let mut parts = text.split(PLACEHOLDER_PREFIX);
            let mut filled = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let (key, rest) = part.split_once('}').ok_or("a placeholder is missing its closing `}`")?;
                let missing =
                    || format!("the target has no label `{key}` to fill in the policy's placeholder");
                filled.extend([resolve_placeholder(key, id, labels).ok_or_else(missing)?, rest]);
            }
            Ok::<_, String>(filled)
        };
        let attributes = self.attributes.iter().map(|(name, value)| match value {
            AttributeValue::Text(text) => Ok((name.clone(), AttributeValue::Text(fill(text)?))),
            AttributeValue::Other(_) | AttributeValue::Bool(_) | AttributeValue::Integer(_) => {
                Ok((name.clone(), value.clone()))
            }
        });
        let attributes = attributes.collect::<Result<_, String>>()?;
        self.name = fill(&self.name)?;
        self.attributes = attributes;
        Ok(())
    }
}

impl Policy {
    /// Returns whether the policy has `for_each` and its action changes each covered target, rather than one
    /// fixed target.
    #[must_use]
    pub fn acts_on_each_target(&self) -> bool {
        let own = self.action.as_ref().filter(|action| action.target.as_str() == ForEach::OWN_TARGET);
        self.for_each.is_some() && own.is_some()
    }

    /// Iterates over the names of the policies whose findings this policy depends on: those that must have a
    /// finding before it acts (`witnesses`), and those that its expression refers to.
    pub fn policy_dependencies(&self) -> impl Iterator<Item = &str> {
        let referenced = if let Condition::Expression { expression, .. } = &self.condition {
            Some(expression.referenced_policies().map(|(_, name)| name))
        } else {
            None
        };
        let witnesses = self.action.iter().flat_map(|action| &action.witnesses).map(String::as_str);
        witnesses.chain(referenced.into_iter().flatten())
    }

    /// Creates the policy that this template produces for one target. If the template refers to another
    /// template named in `templates`, the new policy refers to that template's policy for the same target.
    ///
    /// # Errors
    /// Returns a message if a placeholder is not closed or has no value.
    pub fn instantiate(&self, target: &Target, templates: &BTreeSet<&str>) -> Result<Self, String> {
        let mut instance = Self {
            name: instance_name(&self.name, &target.id),
            indicator: self.indicator.clone(),
            condition: self.condition.clone(),
            action: self.action.clone(),
            for_each: None,
            over: self.over,
        };
        let refer_to_instance = |name: &mut String| {
            if templates.contains(name.as_str()) {
                *name = instance_name(name, &target.id);
            }
        };
        if let Some(action) = &mut instance.action {
            action.witnesses.iter_mut().for_each(refer_to_instance);
            if self.acts_on_each_target() {
                action.target = target.id.clone();
            }
        }

        if let Condition::Expression { expression, .. } = &mut instance.condition {
            expression.referenced_policies_mut().for_each(refer_to_instance);
        }
        for indicator in instance.indicators_mut() {
            indicator.selector.fill_placeholders(&target.id, &target.labels)?;
        }
        Ok(instance)
    }

    /// Returns every indicator (metric query) that the policy reads, starting with its main one. A
    /// conservation check's outflow and stock are plain selectors, and are not included.
    fn indicators_mut(&mut self) -> Vec<&mut Indicator> {
        let mut indicators = vec![&mut self.indicator];
        match &mut self.condition {
            Condition::Threshold { .. }
            | Condition::Absence { .. }
            | Condition::Inactivity { .. }
            | Condition::Brake { .. }
            | Condition::Conservation { .. } => {}
            Condition::Goal(goal) => {
                let optional = [&mut goal.work, &mut goal.completions, &mut goal.running];
                indicators.extend(optional.into_iter().flatten().chain([&mut goal.backlog]));
            }
            Condition::Failing(failing) => indicators.push(&mut failing.successes),
            Condition::Capacity(model) => {
                indicators.extend([&mut model.work, &mut model.completions, &mut model.backlog]);
            }
            Condition::Detection { detection, .. } => {
                if let DetectorSpec::BurnRate { of: other, .. } | DetectorSpec::Stall { backlog: other } =
                    detection.as_mut()
                {
                    indicators.push(other);
                }
            }
            Condition::Expression { others, .. } => indicators.extend(others),
        }
        indicators
    }
}

#[cfg(test)]
mod tests {
    use super::{TargetLabels, matches_glob, notification_name, resolve_placeholder};
    use quorate_types::TargetId;

    fn etl_target_id() -> TargetId {
        TargetId::new("airflow/dag/etl").expect("a valid name")
    }

    #[test]
    fn a_star_matches_any_text() {
        for pattern in ["*", "airflow/*", "airflow/dag/etl", "airflow/dag/etl*", "*/dag/*", "a**l", "*l*l"] {
            assert!(matches_glob(pattern, &etl_target_id()), "{pattern}");
        }
        for pattern in ["airflow/dag", "dag/*", "*/pool/*", "airflow/dag/et*tl", "*l*l*l"] {
            assert!(!matches_glob(pattern, &etl_target_id()), "{pattern}");
        }
    }

    #[test]
    fn a_placeholder_resolves_to_a_label_and_falls_back_to_the_target_name() {
        let labels = TargetLabels::from([("dag".to_owned(), "ETL".to_owned())]);
        let rows = [
            ("dag", Some("ETL")),
            ("dag_id", Some("etl")),
            ("name", Some("etl")),
            ("id", Some("airflow/dag/etl")),
            ("pool", None),
            ("etl", None),
        ];
        for (key, value) in rows {
            assert_eq!(resolve_placeholder(key, &etl_target_id(), &labels), value, "{key}");
        }
    }

    #[test]
    fn long_per_target_policy_names_stay_distinct_in_notifications() {
        assert_eq!(notification_name("late@dag/a").expect("it is short").as_str(), "late:dag/a");
        let long =
            |middle| notification_name(&format!("late@{0}{middle}{0}", "x".repeat(50))).expect("it is cut");
        assert_ne!(long('a'), long('b'));
    }
}
