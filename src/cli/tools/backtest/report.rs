//! Prints the result of a backtest on recorded metrics: the timeline, the totals, and what was not recorded.

use serde::Serialize;
use std::{collections::BTreeSet, fmt, path::Path};

use crate::{
    Failure,
    common::report::{file_name, write_report},
    output::{CliOutput, OutputError, OutputFormat},
};
use quorate_backtest::recorded::{
    PolicyTotals, ReplayEvent, ReplayEventKind, ReplayOutcome, SelectorCoverage, Side, compare,
};
use quorate_backtest_io::{charts::BacktestCharts, replays::Replays};
use quorate_explain::text::{format_count, format_date, format_elapsed};
use quorate_types::{Millis, UnixMillis};

const NO_REACTION: &str = "Recorded metrics do not react to these plans. Every plan was assumed to be approved and \
applied, starting from each target's `initial` state.";

/// Prints the report, with at most `limit` timeline lines in human-readable output. `input` describes the
/// metrics' origin, and `baseline_name` the policies that the file is compared with.
pub(super) fn print(
    replays: &Replays,
    [file, baseline]: [ReplayOutcome; 2],
    input: &str,
    baseline_name: &str,
    limit: usize,
    output: CliOutput,
) -> Result<(), OutputError> {
    let compared_with = replays.baseline.as_ref().map(|_| baseline_name);
    let timeline = compare(file.events, baseline.events);
    if let Some(baseline) = compared_with
        && !timeline.is_empty()
    {
        output.human_line(format_args!(
            "+ only with this file, - only with {baseline}, ~ in both, at different times"
        ))?;
    }
    print_timeline(&timeline, compared_with.is_some(), limit, output)?;
    for policy in file.totals.keys().chain(baseline.totals.keys()).collect::<BTreeSet<_>>() {
        let file = file.totals.get(policy);
        let baseline = baseline.totals.get(policy);
        output.event(&TotalsLine { policy, file, baseline, is_compared: compared_with.is_some() })?;
    }
    for coverage in &replays.coverage.by_selector(&replays.file) {
        output.record(&CoverageRecord { coverage })?;
    }

    let mut warnings = replays.coverage_warnings();
    warnings.extend(replays.warnings.iter().cloned());
    warnings.extend(file.refused.map(|why| format!("a replica would refuse some samples: {why}")));
    warnings.iter().try_for_each(|warning| output.warn(warning))?;

    // A plan's side shows whether the file, the baseline or both made it. Shifted means both, at different
    // times.
    let planned = timeline.iter().filter(|(_, event)| matches!(event.kind, ReplayEventKind::Plan { .. }));
    let plans = |wanted| planned.clone().filter(|(side, _)| *side == wanted).count();
    output.event(&EndLine {
        input,
        since_ms: replays.period().start,
        until_ms: replays.period().end,
        series: replays.coverage.series_count(),
        plans: plans(Side::File) + plans(Side::Both) + plans(Side::Shifted),
        comparison: compared_with.map(|with| Comparison {
            with,
            same_plans: plans(Side::Both),
            shifted_plans: plans(Side::Shifted),
            new_plans: plans(Side::File),
            dropped_plans: plans(Side::Baseline),
        }),
        warnings: &warnings,
        note: NO_REACTION,
    })
}

/// Returns the totals of the policy file and the warnings, for the top of an HTML report.
pub(super) fn html_summary(replays: &Replays, outcome: &ReplayOutcome) -> maud::Html {
    let coverage = replays.coverage_warnings();
    maud::html! {
        (NO_REACTION)
        pre { @for (policy, totals) in &outcome.totals {
            span { (TotalsLine { policy, file: Some(totals), baseline: None, is_compared: false }) }
        } }
        @for warning in coverage.iter().chain(&replays.warnings) { p { (quorate_html::badge(quorate_html::Tone::Warning, "warning")) " " (warning) } }
    }
}

/// Writes the HTML report for the policy file at `policy`.
pub(super) fn write_charts(
    path: &Path,
    policy: &Path,
    charts: &BacktestCharts,
    summary: &maud::Html,
) -> Result<(), Failure> {
    write_report(path, &format!("Backtest of {}", file_name(policy)), &charts.render(summary))
}

/// Prints the events. Each has a side: the tested file, the baseline that it is compared with, or both.
/// `limit` applies only to human-readable output.
fn print_timeline(
    timeline: &[(Side, ReplayEvent)],
    is_compared: bool,
    limit: usize,
    output: CliOutput,
) -> Result<(), OutputError> {
    let limit = if output.format() == OutputFormat::Human { limit } else { usize::MAX };
    // If lines must be left out, the differences matter most, so the events that both sides share are hidden.
    let differs = |side: &Side| matches!(side, Side::File | Side::Baseline);
    let hides_shared = timeline.len() > limit && timeline.iter().any(|(side, _)| differs(side));
    let may_show = |side: &Side| differs(side) || !hides_shared;
    let shown: Vec<_> = timeline.iter().filter(|(side, _)| may_show(side)).take(limit).collect();
    for (side, event) in &shown {
        output.event(&TimelineLine { side: is_compared.then_some(*side), event })?;
    }
    if shown.len() < timeline.len() {
        let hidden = format_count(timeline.len() - shown.len(), "other event");
        output.human_line(format_args!("... and {hidden}; raise --limit to see all"))?;
    }
    if timeline.is_empty() { Ok(()) } else { output.human_line("") }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "series")]
struct CoverageRecord<'a> {
    #[serde(flatten)]
    coverage: &'a SelectorCoverage<'a>,
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "timeline")]
struct TimelineLine<'a> {
    /// Absent if nothing is compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    side: Option<Side>,
    #[serde(flatten)]
    event: &'a ReplayEvent,
}

impl fmt::Display for TimelineLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = match self.side {
            None => "",
            Some(Side::Both) => "  ",
            Some(Side::Shifted) => "~ ",
            Some(Side::File) => "+ ",
            Some(Side::Baseline) => "- ",
        };
        let ReplayEvent { at_ms, policy, kind, text, .. } = self.event;
        write!(f, "{mark}{}  ", format_date(*at_ms))?;
        match kind {
            ReplayEventKind::Fired => write!(f, "fired    {policy}: {text}"),
            ReplayEventKind::Cleared => write!(f, "cleared  {policy}"),
            ReplayEventKind::Plan { .. } => write!(f, "plan     {text} (by {policy})"),
            ReplayEventKind::Vetoed => write!(f, "veto     {text} (by {policy})"),
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "policy")]
struct TotalsLine<'a> {
    policy: &'a str,
    file: Option<&'a PolicyTotals>,
    baseline: Option<&'a PolicyTotals>,
    #[serde(skip)]
    is_compared: bool,
}

impl fmt::Display for TotalsLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.policy, self.file.map_or("not in this file".to_owned(), describe_totals))?;
        if self.is_compared {
            let now = self.file.map(describe_totals);
            match self.baseline.map(describe_totals) {
                None => f.write_str(" (new)")?,
                Some(before) if now.as_ref() == Some(&before) => f.write_str(" (as before)")?,
                Some(before) => write!(f, " (before: {before})")?,
            }
        }
        // For a policy that never acted, show what prevented it.
        if let Some(totals) = self.file
            && totals.plans == 0
            && let Some(why) = &totals.last_held
        {
            write!(f, "; last held back: {why}")?;
        }
        Ok(())
    }
}

/// Describes how often and for how long a policy fired, and how many plans it made.
fn describe_totals(totals: &PolicyTotals) -> String {
    let count = |count, noun| format_count(usize::try_from(count).unwrap_or(usize::MAX), noun);
    let plans = count(totals.plans, "plan");
    let lasted = format_elapsed(Millis::new(totals.firing_ms));
    match (totals.fired, totals.plans) {
        (0, 0) => "never fired".to_owned(),
        (0, _) => plans,
        (fired, _) => format!("fired {} for {lasted} in total, {plans}", count(fired, "time")),
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "replayed")]
struct EndLine<'a> {
    input: &'a str,
    since_ms: UnixMillis,
    until_ms: UnixMillis,
    series: usize,
    plans: usize,
    comparison: Option<Comparison<'a>>,
    warnings: &'a [String],
    note: &'static str,
}

#[derive(Serialize)]
struct Comparison<'a> {
    with: &'a str,
    same_plans: usize,
    shifted_plans: usize,
    new_plans: usize,
    dropped_plans: usize,
}

impl fmt::Display for EndLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { input, since_ms, until_ms, series, plans, comparison, note, .. } = self;
        let since = format_date(*since_ms);
        let until = format_date(*until_ms);
        let plans = format_count(*plans, "plan");
        write!(f, "\n{plans} from {since} to {until}, with {series} series from {input}")?;
        if let Some(Comparison { with, same_plans, shifted_plans, new_plans, dropped_plans }) = comparison {
            write!(
                f,
                "\ncompared with {with}: {same_plans} the same, {shifted_plans} at another time, {new_plans} new, \
                 {dropped_plans} no longer made"
            )?;
        }
        write!(f, "\n{note}")
    }
}
