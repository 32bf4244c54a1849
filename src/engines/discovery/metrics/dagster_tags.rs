//! Applies the tag concurrency limits of Dagster's run queue, because Dagster does not report why a run waits.
//!
//! Invariant: a limit that cannot be read holds no run back.

use serde_json::Value;
use std::collections::BTreeMap;

use super::items;

/// Dagster's `tag_concurrency_limits`: rules that limit how many runs with a certain tag are in progress.
pub(crate) struct TagLimits {
    rules: Vec<Value>,
}

impl TagLimits {
    pub(crate) fn new(data: &Value) -> Self {
        let text = data["instance"]["runQueueConfig"]["tagConcurrencyLimitsYaml"].as_str();
        Self {
            rules: text.and_then(|text| yaml_serde::from_str::<Vec<Value>>(text).ok()).unwrap_or_default(),
        }
    }

    /// Returns the name and the size of each limit that applies to a run. Runs that get the same name share
    /// that limit.
    pub(super) fn of_run(&self, run: &Value) -> Vec<(String, u64)> {
        let mut limits = Vec::new();
        for (index, rule) in self.rules.iter().enumerate() {
            let Some(tag) = items(&run["tags"]).find(|tag| tag["key"] == rule["key"]) else { continue };
            let Some(value) = tag["value"].as_str() else { continue };
            let Some(size) = rule["limit"].as_u64() else { continue };
            let name = match rule["value"].as_str() {
                // The rule limits only one value of the tag, and the run has another.
                Some(limited_value) if limited_value != value => continue,
                // Each value of the tag has its own limit.
                None if rule["value"]["applyLimitPerUniqueValue"] == true => format!("tag {index} {value}"),
                // All matching runs share one limit.
                Some(_) | None => format!("tag {index} "),
            };
            limits.push((name, size));
        }
        limits
    }

    /// Counts how many of the `queued` runs could start together, beside the runs in progress.
    pub(crate) fn count_startable<'a>(&self, data: &Value, queued: impl Iterator<Item = &'a Value>) -> u64 {
        let mut used = BTreeMap::<String, u64>::new();
        for (name, _) in items(&data["running"]["results"]).flat_map(|run| self.of_run(run)) {
            *used.entry(name).or_default() += 1;
        }
        let mut startable = 0;
        for limits in queued.map(|run| self.of_run(run)) {
            if limits.iter().all(|(name, size)| used.get(name).unwrap_or(&0) < size) {
                startable += 1;
                for (name, _) in limits {
                    *used.entry(name).or_default() += 1;
                }
            }
        }
        startable
    }
}
