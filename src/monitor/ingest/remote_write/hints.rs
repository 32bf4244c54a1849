//! Infers metric types from how the active policies read each metric (REMOTE-7).

use std::collections::{BTreeMap, BTreeSet};

use super::has_counter_suffix;
use crate::body::assemble::DEFAULT_SERVICE_NAME;
use quorate_documents::{
    genesis::Genesis,
    policy::{Condition, Indicator, Selector, Statistic},
    rules::Rules,
};
use quorate_types::SourceId;

/// The types as which policies and targets use metrics.
#[derive(Debug, Default, PartialEq)]
pub struct TypeHints {
    numbers: BTreeMap<String, MetricUsage>,
    /// For each name that a part of a classic histogram can have, the names under which policies read it,
    /// each with the sources that they name (REMOTE-8).
    histograms: BTreeMap<String, BTreeMap<String, BTreeSet<Option<SourceId>>>>,
    /// The setting `ha_labels` (REMOTE-6).
    pub(crate) ha_labels: Vec<String>,
}

/// Whether policies and targets use one metric as a counter or as a gauge. Selectors that name a source are
/// recorded separately from those that match any source.
#[derive(Debug, Default, PartialEq)]
struct MetricUsage {
    any_source: TypeUsage,
    by_source: BTreeMap<String, TypeUsage>,
}

/// Whether policies use a metric as the type (counter or gauge) that its name suggests, as the other type, or
/// as both.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct TypeUsage {
    as_named: bool,
    as_other: bool,
}

impl TypeHints {
    /// Collects the metric types (counter or gauge) that the genesis's policies, template instances and
    /// targets imply.
    #[must_use]
    pub fn from_genesis(genesis: &Genesis) -> Self {
        let ha_labels = genesis.governance.ha_labels.iter().cloned().collect();
        let mut hints = Self { ha_labels, ..Self::default() };
        for indicator in genesis.indicators() {
            hints.add_indicator(indicator, genesis.rules);
        }
        for policy in &genesis.policies {
            if let Condition::Conservation { outflow, stock, .. } = &policy.condition {
                hints.add_counter(outflow);
                hints.add_gauge(stock);
            }
        }
        // `seen` selects the gauges that show a target's current state.
        for selector in genesis.present_targets().flat_map(|(_, target)| &target.seen) {
            hints.add_gauge(selector);
        }
        hints.drop_redundant_hints(genesis.rules.counters_override_metadata());
        hints
    }

    /// Adds the metric types that can provide the indicator's statistic.
    fn add_indicator(&mut self, indicator: &Indicator, rules: Rules) {
        let Indicator { selector, statistic, .. } = indicator;
        if rules.joins_classic_histograms() {
            // REMOTE-8: the name may be that of a histogram or summary, which arrives as `_count` and `_sum`.
            let may_read_count = matches!(statistic, Statistic::Mean | Statistic::Increase)
                && !has_counter_suffix(&selector.name);
            if may_read_count {
                self.add_histogram(selector, "count");
            }
        }
        match statistic {
            Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Mean => self.add_gauge(selector),
            Statistic::Increase => self.add_counter(selector),
            Statistic::P50 | Statistic::P90 | Statistic::P99 if rules.joins_classic_histograms() => {
                self.add_histogram(selector, "bucket");
            }
            // Neither a gauge nor a counter has quantiles.
            Statistic::P50 | Statistic::P90 | Statistic::P99 => {}
        }
    }

    /// Keeps only the hints that can change a metric's type, because every incoming series is looked up in
    /// them. Those contradict the type that the name suggests, or name a counter that overrides metadata.
    fn drop_redundant_hints(&mut self, counters_override_metadata: bool) {
        self.numbers.retain(|name, readers| {
            let contradicts_name =
                readers.any_source.as_other || readers.by_source.values().any(|usage| usage.as_other);
            contradicts_name || (has_counter_suffix(name) && counters_override_metadata)
        });
    }

    fn add_gauge(&mut self, selector: &Selector) {
        self.add(selector, false);
    }

    fn add_counter(&mut self, selector: &Selector) {
        self.add(selector, true);
    }

    /// Records whether a selector reads its metric as the type that the name suggests, or as the other type.
    fn add(&mut self, selector: &Selector, as_counter: bool) {
        let readers = self.numbers.entry(selector.name.clone()).or_default();
        let usage = match &selector.source {
            Some(source) => readers.by_source.entry(source.as_str().to_owned()).or_default(),
            None => &mut readers.any_source,
        };
        if as_counter == has_counter_suffix(&selector.name) {
            usage.as_named = true;
        } else {
            usage.as_other = true;
        }
    }

    /// `counts` is the suffix of the series that have the numbers of values.
    fn add_histogram(&mut self, selector: &Selector, counts: &str) {
        let family = &selector.name;
        for part in [format!("{family}_{counts}"), format!("{family}_sum")] {
            let readers = self.histograms.entry(part).or_default();
            readers.entry(selector.name.clone()).or_default().insert(selector.source.clone());
        }
    }

    /// Returns the names of the histograms that a series of this job is a part of.
    pub(super) fn histograms_of(&self, job: Option<&str>, name: &str) -> impl Iterator<Item = &str> {
        let is_job = move |source: &Option<SourceId>| {
            source.as_ref().is_none_or(|source| source.as_str() == job.unwrap_or(DEFAULT_SERVICE_NAME))
        };
        let readers = self.histograms.get(name).into_iter().flatten();
        readers.filter(move |(_, sources)| sources.iter().any(is_job)).map(|(name, _)| name.as_str())
    }

    /// Returns `Some(true)` if policies read this job's metric only as a counter, and `Some(false)` if only
    /// as a gauge. Returns `None` if they read it both ways or not at all. It may also return `None` if they
    /// read it as its name suggests, because such redundant hints are dropped.
    pub(super) fn is_read_as_counter(&self, job: Option<&str>, name: &str) -> Option<bool> {
        let readers = self.numbers.get(name)?;
        // Both the selectors without a source and those that name this job apply.
        let any = readers.any_source;
        let own = readers.by_source.get(job.unwrap_or(DEFAULT_SERVICE_NAME)).copied().unwrap_or_default();
        let as_named = any.as_named || own.as_named;
        let as_other = any.as_other || own.as_other;
        if as_named == as_other {
            return None; // Policies read it both ways, or not at all.
        }
        let is_named_like_counter = has_counter_suffix(name);
        Some(if as_named { is_named_like_counter } else { !is_named_like_counter })
    }
}
