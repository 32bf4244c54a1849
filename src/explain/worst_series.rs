//! Names the series that hold a paging policy's maximum or minimum past its threshold.
//!
//! A window has only the series that were sampled in it, so they are kept between exports. Invariant: the names depend
//! only on the logged windows of the last `longest_hold`, so replicas agree on them, also soon after a restart.

use std::collections::{BTreeMap, BTreeSet};

use crate::text::escape_line;
use quorate_documents::{
    genesis::Genesis,
    observation::SeriesKey,
    policy::{Condition, Policy, Selector, SeriesAggregation, ThresholdSide},
};
use quorate_knowledge::{log::change::MergedWindow, windows::selection::SeriesLookup};
use quorate_types::{Quantity, UnixMillis};

/// The limits that keep a page short, whatever a sender puts into its attributes.
const MAX_NAMED_SERIES: usize = 3;
const MAX_NAME_CHARS: usize = 120;

/// The series that have not recovered, by policy name, each with its severity and the end of its newest window.
#[derive(Debug, Default)]
pub(crate) struct WorstSeries(BTreeMap<String, BTreeMap<SeriesKey, (Quantity, UnixMillis)>>);

impl WorstSeries {
    /// Returns, for each paging threshold policy, the series that have not recovered after `window`, so that
    /// a page can name them. A "severity" is a value that is oriented so that higher is worse, on either side
    /// of a threshold.
    pub(crate) fn after(mut self, window: &MergedWindow, genesis: &Genesis) -> Self {
        let firing = find_firing_policies(window, genesis);
        let mut next = Self::default();
        if firing.is_empty() {
            return next;
        }
        // Only the metrics of firing policies are indexed, because a window can have many series.
        let metrics: BTreeSet<&str> =
            firing.iter().map(|(policy, ..)| policy.indicator.selector.name.as_str()).collect();
        let sampled = window.series.iter().filter(|(key, _)| metrics.contains(key.name.as_str()));
        let lookup = SeriesLookup::new(genesis.rules, sampled);
        let now = window.window.end_time(genesis.parameters.window);
        for (policy, threshold, worst) in firing {
            let mut series = self.0.remove(&policy.name).unwrap_or_default();
            // Drop the series that have expired. Also drop those whose stored value is worse than the
            // policy's reading, which is the worst of all series: that value must be out of date.
            series.retain(|_, (severity, seen)| {
                *severity <= worst && now.since(*seen) <= genesis.parameters.longest_hold
            });
            for (key, statistics) in lookup.entries(&policy.indicator.selector) {
                let Some(value) = statistics.get(&policy.indicator.statistic) else { continue };
                let severity = threshold.severity(value.median);
                if threshold.is_unrecovered(severity) {
                    series.insert(key.clone(), (severity, now));
                } else {
                    series.remove(key);
                }
            }
            next.0.insert(policy.name.clone(), series);
        }
        next
    }

    /// Returns a text to follow the symptom, such as ` in {job=a}, {job=b}, {job=c} and 2 more`, with the worst first.
    /// It has no values, so that replicas which are a window apart usually give the same text.
    pub(crate) fn describe(&self, policy: &Policy) -> Option<String> {
        let (names, more) = self.worst(policy)?;
        Some(format!(" in {{{}}}{more}", names.join("}, {")))
    }

    /// Names the same series in words, such as `job a, job b, job c and 2 more`.
    pub(crate) fn name(&self, policy: &Policy) -> Option<String> {
        let (names, more) = self.worst(policy)?;
        Some(format!("{}{more}", names.join(", ").replace('=', " ")))
    }

    /// Returns the names of the policy's worst series, and a suffix such as " and 3 more". Returns `None` if
    /// the policy is no threshold, or has no unrecovered series with a name.
    fn worst(&self, policy: &Policy) -> Option<(Vec<String>, String)> {
        let threshold = Threshold::of(policy)?;
        let series = self.0.get(&policy.name)?.iter();
        let mut series: Vec<_> = series.map(|(key, (severity, _last_seen))| (key, *severity)).collect();
        series.sort_by_key(|(_, severity)| std::cmp::Reverse(*severity));
        let enter = threshold.severity(threshold.enter);
        let (_key, highest_severity) = *series.first()?;
        // Prefer the series that are past the threshold to those that are still recovering.
        if highest_severity >= enter {
            series.retain(|(_, severity)| *severity >= enter);
        }
        let named = series.iter().take(MAX_NAMED_SERIES);
        let names: Vec<String> =
            named.filter_map(|(key, _)| describe_series(key, &policy.indicator.selector)).collect();
        let more = match series.len() - names.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        (!names.is_empty()).then_some((names, more))
    }
}

/// Returns each paging threshold policy whose reading in `window` has not recovered, with its threshold and the
/// reading's severity.
fn find_firing_policies<'a>(
    window: &MergedWindow,
    genesis: &'a Genesis,
) -> Vec<(&'a Policy, Threshold, Quantity)> {
    let mut firing = Vec::new();
    for (policy, reading) in genesis.policies.iter().zip(&window.readings) {
        let Some(threshold) = Threshold::of(policy) else { continue };
        let Some(value) = reading.value() else { continue };
        let worst = threshold.severity(value.median);
        if threshold.is_unrecovered(worst) && genesis.governance.asks_for_page(&policy.name) {
            firing.push((policy, threshold, worst));
        }
    }
    firing
}

/// A threshold that one sample of one series can pass.
#[derive(Clone, Copy)]
struct Threshold {
    side: ThresholdSide,
    enter: Quantity,
    leave: Quantity,
}

impl Threshold {
    /// Returns the policy's threshold, if its reading is the value of the worst single series.
    fn of(policy: &Policy) -> Option<Self> {
        let Condition::Threshold { side, enter, leave, .. } = policy.condition else { return None };
        let worst = match side {
            ThresholdSide::Above => SeriesAggregation::Max,
            ThresholdSide::Below => SeriesAggregation::Min,
        };
        (policy.indicator.combine == worst && policy.over.is_none()).then_some(Self { side, enter, leave })
    }

    /// Orients a value so that larger is worse.
    fn severity(self, value: Quantity) -> Quantity {
        match self.side {
            ThresholdSide::Above => value,
            ThresholdSide::Below => Quantity::ZERO.minus(value),
        }
    }

    /// Returns whether a value of this severity keeps a symptom going. That is so if it is worse than the
    /// level at which the symptom ends (`leave`). The second test matters if both levels are equal: a value
    /// exactly on them starts the symptom, so it must not also end it.
    fn is_unrecovered(self, severity: Quantity) -> bool {
        severity > self.severity(self.leave) || severity >= self.severity(self.enter)
    }
}

/// Names a series by the attributes that the selector does not fix, such as `dag_id=etl`. A series without
/// attributes of its own is named by those of its resource. Returns `None` if that leaves none.
fn describe_series(key: &SeriesKey, selector: &Selector) -> Option<String> {
    let attributes = if key.attributes.is_empty() { &key.resource } else { &key.attributes };
    // `telemetry.*` attributes describe the exporting SDK, not the series.
    let open = attributes.iter().filter(|(name, _)| {
        !name.starts_with("telemetry.") && !selector.attributes.contains_key(name.as_str())
    });
    let pairs: Vec<String> = open.map(|(name, value)| format!("{name}={value}")).collect();
    // A closing brace would let the rest of a value read as part of the page.
    let mut text = escape_line(&pairs.join(",").replace('{', "(").replace('}', ")")).into_owned();
    if let Some((end, _)) = text.char_indices().nth(MAX_NAME_CHARS) {
        text.replace_range(end.., "...");
    }
    (!text.is_empty()).then_some(text)
}
