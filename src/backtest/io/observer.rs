//! Explains a backtest against a plant: policies that made no plan, bottlenecks of pools, and series that the
//! plant did not send. It has no influence on the run.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_backtest::{
    VetoedChange,
    protocol::{PlantAnswer, PlantSampleKind},
};
use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::Genesis,
    policy::{ActionKind, Indicator, Policy, Statistic},
};
use quorate_explain::text::{describe_symptom, describe_veto};
use quorate_plan::{HoldReason, PolicyDecision, PolicyReport};
use quorate_runtime::config_file::suggestion_suffix;
use quorate_types::{Millis, Quantity, UnixMillis, format_duration};

/// The longest pause of a gauge that is not reported. It is above every usual export interval.
const MAX_SILENCE: Millis = Millis::from_secs(300);

/// A pool that is kept below the size that its load needs, because more workers did not help.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "bottleneck")]
pub struct BottleneckLine {
    after_ms: u64,
    policy: String,
    text: String,
}

impl fmt::Display for BottleneckLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after_ms, policy, text } = self;
        write!(f, "{:>8}.{:03} s  {policy} found a bottleneck: {text}", after_ms / 1000, after_ms % 1000)
    }
}

/// The start of a veto.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "veto")]
pub struct VetoLine {
    after_ms: u64,
    policy: String,
    text: String,
}

impl fmt::Display for VetoLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after_ms, policy, text } = self;
        write!(f, "{:>8}.{:03} s  {text} (by {policy})", after_ms / 1000, after_ms % 1000)
    }
}

/// A policy that made no plan.
#[derive(Debug, Serialize)]
pub struct IdlePolicy {
    policy: String,
    /// What it last did or tried to do, or why it did not fire.
    why: String,
}

impl fmt::Display for IdlePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "policy {} made no plan; {}", self.policy, self.why)
    }
}

/// What the policies and the plant have done so far.
#[derive(Debug, Default)]
pub struct RunObserver {
    /// Each policy's last action or attempt, which is more informative than a later quiet decision.
    decisions: BTreeMap<String, PolicyDecision>,
    planned: BTreeSet<String>,
    /// The reason of each policy's last veto.
    vetoes: BTreeMap<String, String>,
    /// The policies whose pool has a bottleneck now.
    limited: BTreeSet<String>,
    timing_by_metric: BTreeMap<String, SampleTiming>,
    /// The names of the metrics that are gauges.
    gauges: BTreeSet<String>,
    now: UnixMillis,
}

/// When the plant has sent one metric.
#[derive(Debug)]
struct SampleTiming {
    last_sample_at: UnixMillis,
    /// The longest time between two of its samples.
    longest_pause: Millis,
}

impl RunObserver {
    /// Records which policies made a plan, and each policy's most informative decision so far.
    pub fn record_decisions(&mut self, reports: &[PolicyReport]) {
        // A decision is quiet if the policy did not try to act. That includes a window without a usable
        // reading, of which every run starts with some.
        let is_quiet = |decision: &PolicyDecision| {
            matches!(
                decision,
                PolicyDecision::Quiet { .. } | PolicyDecision::Held { why: HoldReason::Unconfirmed }
            )
        };
        for PolicyReport { policy, decision } in reports {
            if matches!(decision, PolicyDecision::Fired { .. } | PolicyDecision::TookBack { .. }) {
                self.planned.insert(policy.clone());
            }
            // A quiet decision never replaces an attempt to act.
            if !is_quiet(decision) || self.decisions.get(policy).is_none_or(is_quiet) {
                self.decisions.insert(policy.clone(), decision.clone());
            }
        }
    }

    /// Records a finding of a policy that sizes a pool. Returns a line to print if the finding is the first
    /// to show a bottleneck, which is a limit that more workers would not lift. After a finding without one,
    /// the next bottleneck is reported again. `after` is the time since the start of the backtest.
    pub fn record_finding(
        &mut self,
        after: Millis,
        finding: &Finding,
        genesis: &Genesis,
    ) -> Option<BottleneckLine> {
        let policy = genesis.policy(finding.policy.as_ref()?).filter(|policy| sizes_a_pool(policy))?;
        // A model sets `against` to the size that the load needs only if a bottleneck caps the pool.
        let has_bottleneck = finding.symptom == Symptom::Capacity
            && finding.against.is_some_and(|needed| needed > Quantity::ZERO);
        if !has_bottleneck {
            self.limited.remove(&policy.name);
            return None;
        }
        let is_new = self.limited.insert(policy.name.clone());
        is_new.then(|| BottleneckLine {
            after_ms: after.as_millis(),
            policy: policy.name.clone(),
            text: describe_symptom(policy, finding),
        })
    }

    /// Records the start of a veto, and returns its line.
    pub fn record_veto(&mut self, after: Millis, vetoed: &VetoedChange, genesis: &Genesis) -> VetoLine {
        self.vetoes.insert(vetoed.author.clone(), vetoed.veto.to_string());
        VetoLine {
            after_ms: after.as_millis(),
            policy: vetoed.author.clone(),
            text: describe_veto(vetoed, genesis),
        }
    }

    /// Records which metrics the plant sent in one step.
    pub fn record_answer(&mut self, answer: &PlantAnswer) {
        self.now = answer.now_ms;
        for sample in &answer.samples {
            if sample.kind == PlantSampleKind::Gauge && !self.gauges.contains(&sample.name) {
                self.gauges.insert(sample.name.clone());
            }
            if let Some(timing) = self.timing_by_metric.get_mut(&sample.name) {
                timing.longest_pause = self.now.since(timing.last_sample_at).max(timing.longest_pause);
                timing.last_sample_at = self.now;
            } else {
                let timing = SampleTiming { last_sample_at: self.now, longest_pause: Millis::ZERO };
                self.timing_by_metric.insert(sample.name.clone(), timing);
            }
        }
    }

    /// Returns the longest time without a sample of a metric, up to now, or `None` if it never had one.
    fn longest_pause(&self, metric: &str) -> Option<Millis> {
        let timing = self.timing_by_metric.get(metric)?;
        Some(self.now.since(timing.last_sample_at).max(timing.longest_pause))
    }

    /// Returns the policies that have made no plan so far.
    pub fn idle_policies(&self) -> Vec<IdlePolicy> {
        let describe = |policy: &String, last: &PolicyDecision| match self.vetoes.get(policy) {
            // The planner reports only the finding of a vetoed policy.
            Some(veto) if *last == PolicyDecision::Found => format!("vetoed: {veto}"),
            Some(_) | None => last.to_string(),
        };
        let idle = self.decisions.iter().filter(|(policy, _)| !self.planned.contains(*policy));
        idle.map(|(policy, last)| IdlePolicy { policy: policy.clone(), why: describe(policy, last) })
            .collect()
    }

    /// Returns a warning for each series that a pool is sized by and that is missing, of the wrong kind, or a gauge
    /// that paused.
    pub fn warnings(&self, genesis: &Genesis) -> Vec<String> {
        let mut warnings = Vec::new();
        for (policy, _) in genesis.declarations().filter(|(policy, _)| sizes_a_pool(policy)) {
            let additional = policy.condition.additional_indicators();
            for indicator in std::iter::once(&policy.indicator).chain(additional) {
                warnings.extend(self.warning_for(&policy.name, indicator));
            }
        }
        warnings
    }

    /// Returns why `policy` could not read one of its series during the run, if there was such a problem.
    fn warning_for(&self, policy: &str, indicator: &Indicator) -> Option<String> {
        let name = &indicator.selector.name;
        let text = name.escape_debug();
        let Some(pause) = self.longest_pause(name) else {
            let suggestion = suggestion_suffix(name, self.timing_by_metric.keys().map(String::as_str));
            return Some(format!("policy {policy} reads {text}, which the plant never sent{suggestion}"));
        };
        // The statistic `Last` needs a gauge, and a model's other inputs need counters.
        let needs_gauge = indicator.statistic == Statistic::Last;
        if self.gauges.contains(name) != needs_gauge {
            let needed = if needs_gauge { "a gauge" } else { "a counter" };
            return Some(format!("policy {policy} cannot read {text}, because it needs {needed} there"));
        }
        if needs_gauge && pause > MAX_SILENCE {
            return Some(format!(
                "policy {policy} could not resize its pool while {text} had no samples for {}; export this \
                 gauge even when it is 0",
                format_duration(pause)
            ));
        }
        None
    }
}

fn sizes_a_pool(policy: &Policy) -> bool {
    policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Scale)
}
