//! Backtest results for policies that size a pool: bottlenecks, and series that the simulated system did not
//! send.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_backtest::protocol::PlantAnswer;
use quorate_documents::{
    finding::{Finding, Symptom},
    genesis::Genesis,
    policy::{ActionKind, Statistic},
};
use quorate_explain::text::describe_symptom;
use quorate_runtime::config_file::suggestion_suffix;
use quorate_types::{Millis, Quantity, UnixMillis, format_duration};

/// The longest pause of a gauge that is not reported. It is above every usual export interval.
const MAX_SILENCE: Millis = Millis::from_secs(300);

/// A pool that is kept below the size that its load needs, because more workers did not help.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "bottleneck")]
pub(super) struct BottleneckLine {
    after_ms: u64,
    policy: String,
    text: String,
}

impl BottleneckLine {
    /// Returns a line for each policy that is limited now and is not in `limited` yet, and updates that set.
    pub(super) fn find(
        after: Millis,
        findings: &[Finding],
        genesis: &Genesis,
        limited: &mut BTreeSet<String>,
    ) -> Vec<Self> {
        let line = |finding: &Finding| {
            let policy = genesis
                .policy(finding.policy.as_ref()?)
                .filter(|it| it.action.as_ref().is_some_and(|it| it.change == ActionKind::Scale))?;
            if finding.symptom == Symptom::Capacity && finding.against > Some(Quantity::ZERO) {
                let (policy, text) = (policy.name.clone(), describe_symptom(policy, finding));
                limited.insert(policy.clone()).then_some(Self { after_ms: after.as_millis(), policy, text })
            } else {
                limited.remove(&policy.name);
                None
            }
        };
        findings.iter().filter_map(line).collect()
    }
}

impl fmt::Display for BottleneckLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after_ms, policy, text } = self;
        write!(f, "{:>8}.{:03} s  {policy} found a bottleneck: {text}", after_ms / 1000, after_ms % 1000)
    }
}

/// The metrics that a plant has sent, by name.
#[derive(Default)]
pub(super) struct SentSeries {
    /// The time of each metric's last sample, and its longest pause before that.
    times: BTreeMap<String, (UnixMillis, Millis)>,
    now: UnixMillis,
}

impl SentSeries {
    pub(super) fn record(&mut self, answer: &PlantAnswer) {
        let now = answer.now_ms;
        self.now = now;
        for sample in &answer.samples {
            match self.times.get_mut(&sample.name) {
                Some((last, pause)) => (*last, *pause) = (now, now.since(*last).max(*pause)),
                None => drop(self.times.insert(sample.name.clone(), (now, Millis::ZERO))),
            }
        }
    }

    /// Returns a warning for each series that a pool is sized by and that is missing, or is a gauge that paused.
    pub(super) fn warnings(&self, genesis: &Genesis) -> Vec<String> {
        let mut warnings = Vec::new();
        for (policy, _) in genesis.declarations() {
            if policy.action.as_ref().is_none_or(|it| it.change != ActionKind::Scale) {
                continue;
            }
            for indicator in
                std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators())
            {
                let (policy, name) = (&policy.name, &indicator.selector.name);
                let (pause, text) = (
                    self.times.get(name).map(|(last, pause)| self.now.since(*last).max(*pause)),
                    name.escape_debug(),
                );
                match pause {
                    None => warnings.push(format!(
                        "policy {policy} reads {text}, which the plant never sent{}",
                        suggestion_suffix(name, self.times.keys().map(String::as_str))
                    )),
                    Some(pause) if indicator.statistic == Statistic::Last && pause > MAX_SILENCE => {
                        warnings.push(format!(
                            "policy {policy} could not resize its pool while {text} had no samples for {}; export \
                             this gauge even when it is 0",
                            format_duration(pause)
                        ));
                    }
                    Some(_) => {}
                }
            }
        }
        warnings
    }
}
