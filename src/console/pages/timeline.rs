//! The chart of a target or a policy: readings against their thresholds, the target's state, and events.
//!
//! Invariant: if enough replicas answer, only what enough of them agree on is drawn.

use maud::{Html, html};
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use crate::{
    context::Context,
    history::History,
    parts::{Trust, named_link, or_failure, plan_address},
};
use quorate_api::{
    charts::{ReadingPoint, ReadingsPage, ThresholdPeriod},
    on_call::MAX_ITEMS_PER_PAGE,
    routes,
    status::TargetStatus,
};
use quorate_client::{
    ClientError, ReplicaClient,
    answers::{fetch_page_up_to, with_query},
    most_frequent,
};
use quorate_documents::{plan::DesiredState, policy::Policy};
use quorate_explain::{HistoryEntry, HistoryKind, PolicyThresholds};
use quorate_html::chart::{Chart, Mark, MarkKind, Panel, Plot, Point, Threshold};
use quorate_types::{Millis, UnixMillis};

/// The number of points that a chart aims for.
const POINTS: u64 = 900;
const MAX_PAGE_BYTES: usize = 1024 * 1024;
/// The number of versions of a condition that an honest replica returns at most.
const MAX_THRESHOLDS: usize = 100;
/// The number of a target's policies whose readings are drawn.
const MAX_POLICIES: usize = 4;

/// The length of the period that a chart shows.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(super) enum Span {
    #[serde(rename = "15m")]
    Minutes,
    #[default]
    #[serde(rename = "1h")]
    Hour,
    #[serde(rename = "6h")]
    Hours,
    #[serde(rename = "24h")]
    Day,
}

impl Span {
    pub(super) const ALL: [Self; 4] = [Self::Minutes, Self::Hour, Self::Hours, Self::Day];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Minutes => "15m",
            Self::Hour => "1h",
            Self::Hours => "6h",
            Self::Day => "24h",
        }
    }

    const fn length(self) -> Millis {
        Millis::from_secs(match self {
            Self::Minutes => 15 * 60,
            Self::Hour => 3600,
            Self::Hours => 6 * 3600,
            Self::Day => 24 * 3600,
        })
    }
}

/// Returns the time between two points of a chart. It is a whole number of windows, and gives at most about
/// [`POINTS`] points.
fn chart_step_ms(span: Span, window: Millis) -> u64 {
    let shortest_step_ms = span.length().as_millis() / POINTS;
    let windows_per_step = shortest_step_ms.div_ceil(window.as_millis()).max(1);
    windows_per_step * window.as_millis()
}

/// Returns the chart for the last `span`: a panel of readings for each of the first [`MAX_POLICIES`]
/// policies, a panel with the target's state if its status `row` is given, and marks for the events in the
/// history.
pub(super) async fn timeline(
    context: &Context,
    policies: &[&Policy],
    row: Option<&TargetStatus>,
    span: Span,
) -> Html {
    let Ok(loaded) = context.loaded() else { return html! {} };
    let step_ms = chart_step_ms(span, loaded.genesis.parameters.window);
    let end = loaded.view.fetched_ms.max(quorate_runtime::clock::wall_clock());
    let period = round_down_to_step(end.minus(span.length()), step_ms)..end;

    let subject = match row {
        Some(row) => ("target", row.target.to_string()),
        None => ("policy", policies.first().map_or_default(|policy| policy.name.clone())),
    };
    let filter = [subject, ("since", period.start.as_millis().to_string())];
    let readings = reading_panels(context, policies, &period, step_ms);
    // One more entry is requested to detect older ones, and all must fit in one response.
    let max_entries = MAX_ITEMS_PER_PAGE - 1;
    let (panels, history) = tokio::join!(readings, History::fetch(context, &filter, max_entries));

    // Show only the first error, and still draw what was fetched.
    let panel_error = panels.iter().find_map(|panel| panel.as_ref().err());
    let first_error = panel_error.or(history.as_ref().err());
    let failure = first_error.map(|error| or_failure(Err(error)));
    let mut panels = Vec::from_iter(panels.into_iter().filter_map(Result::ok));
    let entries = Vec::from_iter(history.iter().flat_map(History::confirmed));
    let start = fit_start(&panels, entries.first().map(|entry| entry.time_ms), &period, step_ms);
    let has_more = history.as_ref().is_ok_and(|history| history.has_more);
    if let Some(row) = row {
        // Only a complete history shows which state the target had at the start of the period.
        let is_known_from_start = history.as_ref().is_ok_and(History::is_complete);
        let caption = html! { "State of " (named_link("target", row.target.as_str())) span.muted { " as its agent reported it" } };
        let known_from = is_known_from_start.then_some(start);
        panels.push(Panel { caption, plot: Plot::States(states(&entries, row, known_from, end)) });
    }
    let marks = marks_for(policies, &entries);
    html! {
        @if let Some(failure) = failure { (failure) }
        (Chart { period: start..end, panels, marks }.render())
        @if has_more { p.muted { "Only the newest events of this period are marked." } }
        @if policies.len() > MAX_POLICIES { p.muted { "The other policies of this target have charts on their own pages." } }
    }
}

/// Fetches a panel of readings for each of the first [`MAX_POLICIES`] policies.
async fn reading_panels(
    context: &Context,
    policies: &[&Policy],
    period: &Range<UnixMillis>,
    step_ms: u64,
) -> Vec<Result<Panel, ClientError>> {
    let mut panels = Vec::new();
    for policy in policies.iter().take(MAX_POLICIES) {
        panels.push(reading_panel(context, policy, period, step_ms).await);
    }
    panels
}

/// Returns the chart's marks for the history `entries`. Findings of other policies than these get none.
fn marks_for(policies: &[&Policy], entries: &[&HistoryEntry]) -> Vec<Mark> {
    let is_foreign_finding = |entry: &HistoryEntry| {
        entry.kind == HistoryKind::Finding
            && !policies.iter().any(|policy| entry.policies.contains(&policy.name))
    };
    entries.iter().filter(|entry| !is_foreign_finding(entry)).filter_map(|entry| mark(entry)).collect()
}

/// Rounds the start of a chart down to a whole step, so that every request gives the same points.
fn round_down_to_step(start: UnixMillis, step_ms: u64) -> UnixMillis {
    UnixMillis::new(start.as_millis() / step_ms * step_ms)
}

/// Returns where the time axis starts: at the first reading or event, because a young cluster has less to
/// show than the whole `period`.
fn fit_start(
    panels: &[Panel],
    first_event: Option<UnixMillis>,
    period: &Range<UnixMillis>,
    step_ms: u64,
) -> UnixMillis {
    /// The axis is at least this long, however recent the first point is.
    const MIN_STEPS: u64 = 12;
    let first_point = |panel: &Panel| match &panel.plot {
        Plot::Readings(points, _) => points.first().map(|point| point.at),
        Plot::States(_) => None,
    };
    let start = panels.iter().filter_map(first_point).chain(first_event).min().unwrap_or(period.start);
    start.min(period.end.minus(Millis::new(MIN_STEPS * step_ms)))
}

/// Fetches a policy's readings and thresholds for `period`, and returns the panel of those on which replicas
/// agree.
async fn reading_panel(
    context: &Context,
    policy: &Policy,
    period: &Range<UnixMillis>,
    step_ms: u64,
) -> Result<Panel, ClientError> {
    let query = [
        ("since", Some(period.start.as_millis().to_string())),
        ("until", Some(period.end.as_millis().to_string())),
        ("step", Some(step_ms.to_string())),
        ("policy", Some(policy.name.clone())),
    ];
    let path = with_query(routes::READINGS, &query);
    let ask = |replica: ReplicaClient| {
        let path = path.clone();
        async move { fetch_page_up_to::<ReadingsPage>(&replica, &path, MAX_PAGE_BYTES).await }
    };
    let answers = context.responding().replicas.ask_all(ask, |page| page.points.is_empty()).await?;
    let pages = Vec::from_iter(answers.by_url.iter().map(|(_, page)| page));
    // With fewer than f + 1 answers, draw what all of them share. The caption then marks it as a claim.
    let min_replicas = answers.needed.min(answers.by_url.len());
    let AgreedPoints { points, shared_by } = agreed_points(&pages, min_replicas);
    let thresholds = agreed_thresholds(&pages, min_replicas, period.end);
    let trust: Trust = context.trust(shared_by);
    // A missing bound means that the range is open on that side.
    let point = |reading: &ReadingPoint| Point {
        at: reading.at_ms,
        low: reading.low.unwrap_or(f64::NEG_INFINITY),
        median: reading.median,
        high: reading.high.unwrap_or(f64::INFINITY),
    };
    // `starts_at` and `ends_at` are not times, but the values at which the symptom starts and ends.
    let threshold = |period: Range<UnixMillis>, condition: &ThresholdPeriod| {
        Some(Threshold { period, starts_at: condition.starts_at?, ends_at: condition.ends_at? })
    };
    let indicator = PolicyThresholds::from_policy(policy).indicator;
    let has_changed = thresholds.iter().any(|(_, condition)| condition.indicator != indicator);
    let caption = html! {
        (named_link("policy", &policy.name)) span.muted { " " (indicator) @if has_changed { " (it read something else earlier in this period)" } }
        @if !points.is_empty() { " " (trust) }
    };
    let plot = Plot::Readings(
        points.into_iter().map(point).collect(),
        thresholds.into_iter().filter_map(|(period, condition)| threshold(period, condition)).collect(),
    );
    Ok(Panel { caption, plot })
}

/// The points of a chart on which enough replicas agree.
struct AgreedPoints<'a> {
    points: Vec<&'a ReadingPoint>,
    /// The lowest number of replicas behind any of the points, or 0 if there is no point.
    shared_by: usize,
}

/// Returns the points that at least `min_replicas` replicas have. `pages` has one page from each replica.
fn agreed_points<'a>(pages: &[&'a ReadingsPage], min_replicas: usize) -> AgreedPoints<'a> {
    let mut by_time = BTreeMap::<_, Vec<&ReadingPoint>>::new();
    for page in pages {
        // The map keeps one point for each time, so that no replica counts twice.
        for (at, point) in BTreeMap::from_iter(page.points.iter().map(|point| (point.at_ms, point))) {
            by_time.entry(at).or_default().push(point);
        }
    }
    let mut points = Vec::new();
    let mut replica_counts = Vec::new();
    for versions in by_time.values() {
        if let Some((point, count)) = most_frequent(versions, |version| *version)
            && count >= min_replicas
        {
            points.push(*point);
            replica_counts.push(count);
        }
    }
    AgreedPoints { points, shared_by: replica_counts.into_iter().min().unwrap_or(0) }
}

/// Returns the periods up to `end` in which at least `min_replicas` replicas report the same condition for a
/// policy, each with that condition. The replicas' own periods differ, because each starts recording at
/// another time. So the time axis is cut wherever any period starts or ends, and each piece is decided
/// separately.
fn agreed_thresholds<'a>(
    pages: &[&'a ReadingsPage],
    min_replicas: usize,
    end: UnixMillis,
) -> Vec<(Range<UnixMillis>, &'a ThresholdPeriod)> {
    let periods = |page: &&'a ReadingsPage| page.thresholds.iter().take(MAX_THRESHOLDS);
    // What is compared: the indicator, and the values at which the symptom starts and ends.
    let content =
        |condition: &'a ThresholdPeriod| (&condition.indicator, condition.starts_at, condition.ends_at);
    let boundaries = threshold_boundaries(pages, end);
    let mut agreed: Vec<(Range<UnixMillis>, &ThresholdPeriod)> = Vec::new();
    for &[from, until] in boundaries.array_windows() {
        let covers = |condition: &&ThresholdPeriod| {
            (condition.since_ms..condition.until_ms.unwrap_or(end)).contains(&from)
        };
        let versions = Vec::from_iter(pages.iter().filter_map(|page| periods(page).find(covers)));
        let Some((chosen, count)) = most_frequent(&versions, |version| content(version)) else { continue };
        if count < min_replicas {
            continue;
        }
        // Merge adjacent periods with the same condition.
        match agreed.last_mut() {
            Some((period, last)) if period.end == from && content(last) == content(chosen) => {
                period.end = until;
            }
            Some(_) | None => agreed.push((from..until, chosen)),
        }
    }
    agreed
}

/// Returns the times up to `end` at which any replica's threshold period starts or ends, in order.
fn threshold_boundaries(pages: &[&ReadingsPage], end: UnixMillis) -> Vec<UnixMillis> {
    let mut boundaries = BTreeSet::new();
    for page in pages {
        for period in page.thresholds.iter().take(MAX_THRESHOLDS) {
            boundaries.insert(period.since_ms.min(end));
            boundaries.insert(period.until_ms.unwrap_or(end).min(end));
        }
    }
    Vec::from_iter(boundaries)
}

/// Returns the states that an agent reported, each with the time from which it applies. The state before the
/// first change is included only if `known_from` gives its start.
fn states(
    entries: &[&HistoryEntry],
    row: &TargetStatus,
    known_from: Option<UnixMillis>,
    end: UnixMillis,
) -> Vec<(UnixMillis, DesiredState)> {
    let changes = Vec::from_iter(entries.iter().filter(|entry| may_change_state(entry)));
    let Some(first_change) = changes.first() else {
        // Nothing changed, so the current state is the only one.
        let Some(state) = row.state else { return Vec::new() };
        // If its start is unknown, it is only certain at the `end` of the chart's period.
        return vec![(known_from.unwrap_or(end), state)];
    };

    let mut states = Vec::new();
    if let Some(start) = known_from
        && let Some((before, _)) = first_change.states
    {
        states.push((start, before));
    }
    for entry in &changes {
        if let Some((_, after)) = entry.states {
            states.push((entry.time_ms, after));
        }
    }
    states
}

/// Returns whether the target's state may have changed with this entry. Entries from earlier releases do not
/// record the states before and after, so only a refusal among those is certainly no change.
fn may_change_state(entry: &HistoryEntry) -> bool {
    let is_old_refusal = entry.states.is_none() && entry.outcome.as_deref() == Some("refused");
    matches!(entry.kind, HistoryKind::Receipt | HistoryKind::ManualChange) && !is_old_refusal
}

/// Returns the chart's mark for a history entry, if its kind of event is marked.
fn mark(entry: &HistoryEntry) -> Option<Mark> {
    let kind = match (entry.kind, entry.outcome.as_deref()) {
        (HistoryKind::Finding, Some("started")) => MarkKind::Finding,
        (HistoryKind::Plan, _) => MarkKind::Plan,
        (HistoryKind::ManualChange, _) | (HistoryKind::Receipt, Some("overridden")) => MarkKind::ManualChange,
        (HistoryKind::PolicyChange, _) => MarkKind::PolicyChange,
        (HistoryKind::Stop, _) => MarkKind::Stop,
        (HistoryKind::Resume, _) => MarkKind::Resume,
        _ => return None,
    };
    let link = entry.targets.first().zip(entry.plan).map(|(target, seq)| plan_address(target, seq));
    Some(Mark { at: entry.time_ms, kind, text: format!("{}: {}", entry.who, entry.what), link })
}

#[cfg(test)]
mod tests {
    use super::{ReadingsPage, ThresholdPeriod, UnixMillis, agreed_thresholds};

    #[test]
    fn a_threshold_is_drawn_from_the_time_at_which_enough_replicas_have_it() {
        let page = |(since, value): (u64, f64)| {
            let since_ms = UnixMillis::new(since);
            let indicator = String::new();
            let condition = String::new();
            let period = ThresholdPeriod {
                since_ms,
                until_ms: None,
                indicator,
                condition,
                starts_at: Some(value),
                ends_at: None,
            };
            ReadingsPage { points: Vec::new(), thresholds: vec![period; 3] }
        };
        let pages = [(10, 20.0), (20, 20.0), (30, 20.0), (0, 777.0)].map(page);
        let agreed = agreed_thresholds(&pages.each_ref(), 2, UnixMillis::new(50));
        assert_eq!(agreed, [(UnixMillis::new(20)..UnixMillis::new(50), &pages[1].thresholds[0])]);
    }
}
