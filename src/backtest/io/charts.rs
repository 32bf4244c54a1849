//! The report of `quorate backtest`: for each target, its policies' readings, its state and its plans.
//!
//! Invariant: the memory for readings is bounded, whatever the length of the run.

use maud::{Html, html};
use std::{collections::BTreeMap, ops::Range};

use quorate_documents::{genesis::Genesis, plan::DesiredState};
use quorate_explain::{
    PolicyThresholds,
    text::{describe_change, format_count},
};
use quorate_html::chart::{Chart, Mark, MarkKind, Panel, Plot, Series, Threshold};
use quorate_knowledge::log::change::FoldChange;
use quorate_types::{TargetId, UnixMillis};

/// The number of points of one reading, and of all readings together.
const MAX_POINTS: usize = 1000;
const MAX_TOTAL_POINTS: usize = 1_000_000;
/// The number of charts in a report, and of readings in a chart.
const MAX_CHARTS: usize = 20;
const MAX_READINGS: usize = 6;

/// The data of a report, collected from the changes of the replicated state.
#[derive(Debug)]
pub struct BacktestCharts {
    genesis: Genesis,
    period: Option<Range<UnixMillis>>,
    /// The main reading of each policy.
    readings: Vec<Series>,
    plans: BTreeMap<TargetId, Vec<PlanStep>>,
}

#[derive(Debug)]
struct PlanStep {
    at: UnixMillis,
    from: DesiredState,
    to: DesiredState,
}

impl BacktestCharts {
    pub fn new(genesis: &Genesis) -> Self {
        let series = Series::new(MAX_POINTS.min(MAX_TOTAL_POINTS / genesis.policies.len().max(1)));
        Self {
            genesis: genesis.clone(),
            period: None,
            readings: vec![series; genesis.policies.len()],
            plans: BTreeMap::new(),
        }
    }

    /// Adds a closed window's readings or a logged plan. Other changes are ignored.
    pub fn record(&mut self, change: &FoldChange) {
        if let FoldChange::WindowClosed(window) = change {
            let start = window.window.start(self.genesis.parameters.window);
            // The charted period runs from the first window's start until the newest one closed.
            let period = self.period.get_or_insert(start..start);
            period.end = window.closed_at;
            for (series, reading) in self.readings.iter_mut().zip(&window.readings) {
                if let Some(value) = reading.value() {
                    series.push(start, value);
                }
            }
        } else if let FoldChange::PlanLogged(certified) = change {
            let plan = certified.document();
            let step = PlanStep { at: plan.issued_at, from: plan.preconditions.state, to: plan.desired };
            self.plans.entry(plan.target.clone()).or_default().push(step);
        }
    }

    /// Returns the content of the report, with `summary` above the charts.
    pub fn render(&self, summary: &Html) -> Html {
        // The policies of one target share a chart. A policy without a target gets its own. Each group has
        // a target and a title as its key, and the indexes of its policies as its value.
        let mut groups: BTreeMap<(Option<&TargetId>, &str), Vec<usize>> = BTreeMap::new();
        for (index, policy) in self.genesis.policies.iter().enumerate() {
            let target = policy.action.as_ref().map(|action| &action.target);
            let name = target.map_or(policy.name.as_str(), TargetId::as_str);
            groups.entry((target, name)).or_default().push(index);
        }
        let plans = |target: Option<&TargetId>| {
            target.and_then(|id| self.plans.get(id)).map_or(&[][..], Vec::as_slice)
        };
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|((target, _), _)| std::cmp::Reverse(plans(*target).len()));
        html! {
            section.card { (summary) }
            @for ((target, name), policies) in groups.iter().take(MAX_CHARTS) { section.card {
                header { h2 { (name) } @if target.is_some() { span.muted { (format_count(plans(*target).len(), "plan")) } } }
                (self.chart(*target, policies, plans(*target)).render())
            } }
            @if groups.len() > MAX_CHARTS { p.muted { "Only the " (MAX_CHARTS) " targets with the most plans are shown." } }
        }
    }

    /// Builds one chart: a panel for each policy's reading, one for the target's planned state, and a mark
    /// for each plan. `policies` are indexes into the genesis's policies.
    fn chart(&self, target: Option<&TargetId>, policies: &[usize], plans: &[PlanStep]) -> Chart {
        let period = self.period.clone().unwrap_or_default();
        let reading = |index: &usize| {
            let PolicyThresholds { policy, indicator, condition, bounds, .. } =
                PolicyThresholds::from_policy(&self.genesis.policies[*index]);
            let threshold = bounds.map(|(starts, ends)| Threshold {
                period: period.clone(),
                starts_at: starts.to_f64(),
                ends_at: ends.to_f64(),
            });
            let caption = html! { (policy) span.muted { " " (indicator) } small { (condition) } };
            Panel { caption, plot: Plot::Readings(self.readings[*index].points(), Vec::from_iter(threshold)) }
        };
        let mut panels = Vec::from_iter(policies.iter().take(MAX_READINGS).map(reading));
        if let Some(target) = target.and_then(|id| self.genesis.target(id)) {
            let states = std::iter::once((period.start, target.kind.initial_state()))
                .chain(plans.iter().map(|plan| (plan.at, plan.to)));
            panels.push(Panel { caption: html! { "Planned state" }, plot: Plot::States(states.collect()) });
        }
        let mark = |plan: &PlanStep| Mark {
            at: plan.at,
            kind: MarkKind::Plan,
            text: describe_change(plan.from, plan.to, None),
            link: None,
        };
        Chart { period, panels, marks: plans.iter().map(mark).collect() }
    }
}
