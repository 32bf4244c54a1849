//! The lists of targets and of policies, with search, filters and paging.

use axum::{
    extract::{Query, rejection::QueryRejection},
    response::Response,
};
use maud::{Html, html};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

use super::parameters;
use crate::{
    context::{Context, Loaded, Page},
    parts::{Trust, empty, named_link, paged, plan_address, tone_of},
};
use quorate_api::{charts::CurrentReadings, routes, status::TargetStatus};
use quorate_client::{ReplicaClient, answers::fetch_page, health::firing_policies};
use quorate_documents::{
    genesis::Genesis,
    head::Mode,
    policy::{Policy, PolicyMode, split_instance_name},
};
use quorate_explain::{
    PolicyThresholds,
    problems::{Problem, Severity, Subject},
    text::describe_selector,
};
use quorate_html::{Tone, badge, table};
use quorate_types::{CycleNumber, TargetId};

/// The number of readings that are shown for one target.
const MAX_READINGS: usize = 3;

/// The value and the label of each filter.
type Filters = [(&'static str, &'static str); 4];
const TARGET_FILTERS: Filters = [
    ("", "All targets"),
    ("attention", "Need attention"),
    ("stopped", "Stopped"),
    ("waiting", "Awaiting approval"),
];
const POLICY_FILTERS: Filters =
    [("", "All policies"), ("firing", "Firing"), ("blocked", "Blocked"), ("shadow", "In shadow mode")];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ListQuery {
    q: String,
    show: String,
    page: usize,
}

impl ListQuery {
    /// Returns whether every word of the search is part of one of the texts.
    fn matches(&self, texts: &[&str]) -> bool {
        if self.q.is_empty() {
            return true;
        }
        let all = texts.join(" ").to_lowercase();
        self.q.to_lowercase().split_whitespace().all(|word| all.contains(word))
    }

    /// Returns one page of a list, with its search form. `render_row` is called only for the rows that are
    /// shown.
    fn page<T>(
        &self,
        title: &str,
        filters: Filters,
        headings: &[&str],
        rows: &[T],
        render_row: impl Fn(&T) -> Html,
    ) -> Page {
        let path = title.to_lowercase();
        // `q` is the search text, and `show` the selected filter.
        let (shown, links) = paged(rows, self.page, &path, &[("q", &self.q), ("show", &self.show)]);
        // The form is in the part that is never refreshed, so that it keeps what the user types.
        let fixed = html! {
            h1 { (title) }
            form.actions role="search" action=(path) {
                input type="search" name="q" value=(self.q) placeholder="Search (press /)" aria-label={ "Search " (path) };
                select name="show" aria-label="Filter" {
                    @for (value, label) in filters { option value=(value) selected[self.show == value] { (label) } }
                }
                noscript { button { "Search" } }
            }
        };
        let content = html! { section.card {
            @if !rows.is_empty() {
                (table(headings, &html! { @for item in shown { (render_row(item)) } })) (links)
            } @else if self.q.is_empty() && self.show.is_empty() {
                (empty(&format!("The cluster has no {path}. Add some with `quorate policy apply`.")))
            } @else {
                (empty(&format!("No {path} match.")))
            }
        } };
        Page { fixed, ..Page::new(title, content) }
    }
}

/// Serves the list of targets, filtered by the query, with the most urgent first.
pub(crate) async fn targets(context: Context, query: Result<Query<ListQuery>, QueryRejection>) -> Response {
    let readings = fetch_readings(&context).await;
    let build = || {
        let query = parameters(query)?;
        let loaded = context.loaded()?;
        let states = States::new(loaded);
        let readings_by_target = group_readings_by_target(&loaded.genesis.policies, &readings);

        let is_shown = |row: &&TargetStatus| {
            states.passes_target_filter(row, &query.show) && query.matches(&[row.target.as_str(), &row.owner])
        };
        let mut rows = Vec::from_iter(loaded.agreement.status.targets.iter().filter(is_shown));
        rows.sort_by_cached_key(|row| {
            let (tone, _text) = states.of_target(row);
            sort_key_by_urgency(tone)
        });

        let render_row = |row: &&TargetStatus| {
            let (tone, state) = states.of_target(row);
            html! { tr {
                td.wide { (named_link("target", row.target.as_str())) }
                td { (badge(tone, &state)) }
                td.fit { @if let Some(state) = row.state { (state) } @else { span.muted { "not reported" } } }
                td { @for (metric, reading) in readings_by_target.get(&row.target).into_iter().flatten().take(MAX_READINGS) { div { (reading) " " span.muted { (metric) } } } }
                td.fit { @if row.seq != CycleNumber::ZERO { a href=(plan_address(row.target.as_str(), row.seq)) { "plan " (row.seq) } } }
                td.fit { (row.owner) }
                td.fit { (target_trust(&context, loaded, row)) }
            } }
        };
        let mut page = query.page(
            "Targets",
            TARGET_FILTERS,
            &["Target", "Status", "State", "Readings", "Newest plan", "Owner", "Source"],
            &rows,
            render_row,
        );
        if query.show == "stopped" && !rows.is_empty() && context.operator().is_some() {
            page.content = html! { div.heading { a.button href="confirm?action=resume" { "Resume all" } } (page.content) };
        }
        Ok(page)
    };
    context.respond("targets", build())
}

/// Returns a key that sorts the most urgent rows first. Good and quiet rows are equal, and so keep their
/// order.
fn sort_key_by_urgency(tone: Tone) -> Tone {
    if tone == Tone::Quiet { Tone::Good } else { tone }
}

/// Returns each target's pairs of a metric's name and its reading. `readings` has one for each policy name.
fn group_readings_by_target<'a>(
    policies: &'a [Policy],
    readings: &'a BTreeMap<String, String>,
) -> BTreeMap<&'a TargetId, Vec<(&'a String, &'a String)>> {
    let mut by_target: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for policy in policies {
        if let Some(action) = &policy.action
            && let Some(reading) = readings.get(&policy.name)
        {
            let metric = &policy.indicator.selector.name;
            by_target.entry(&action.target).or_default().push((metric, reading));
        }
    }
    // Several policies of a target often have the same reading.
    by_target.values_mut().for_each(Vec::dedup);
    by_target
}

/// Returns the main reading of each policy on which enough replicas agree. Earlier releases serve none.
async fn fetch_readings(context: &Context) -> BTreeMap<String, String> {
    let ask = |replica: ReplicaClient| async move {
        fetch_page::<CurrentReadings>(&replica, routes::CURRENT_READINGS, &[]).await
    };
    let is_never_empty = |_: &CurrentReadings| false;
    let Ok(answers) = context.responding().replicas.ask_all(ask, is_never_empty).await else {
        return BTreeMap::new();
    };
    // The number of replicas that report each pair of a policy's name and its reading.
    let mut counts = BTreeMap::<(&String, &String), usize>::new();
    for reading in answers.by_url.iter().flat_map(|(_, page)| &page.readings) {
        *counts.entry(reading).or_default() += 1;
    }
    let confirmed = counts.into_iter().filter(|(_, count)| *count >= answers.needed);
    confirmed.map(|((policy, reading), _)| (policy.clone(), reading.clone())).collect()
}

fn describe_problem(problem: &Problem) -> (Tone, String) {
    (tone_of(problem.severity), problem.kind.as_str().replace('_', " "))
}

pub(super) fn target_trust(context: &Context, loaded: Loaded<'_>, row: &TargetStatus) -> Trust {
    context.trust(loaded.agreement.target(&row.target).map_or(0, |(_, count)| count))
}

/// The most important thing about each target and policy.
pub(super) struct States<'a> {
    loaded: Loaded<'a>,
    firing: BTreeSet<&'a str>,
    learning: BTreeSet<&'a str>,
    /// The most urgent problem of each subject.
    problems: BTreeMap<&'a Subject, &'a Problem>,
    /// A page about one of each target's policies.
    pages: BTreeMap<&'a TargetId, &'a Problem>,
}

impl<'a> States<'a> {
    /// Indexes the cluster's findings and problems by target and policy.
    pub(super) fn new(loaded: Loaded<'a>) -> Self {
        let status = &loaded.agreement.status;
        // A detector is still learning, or has seen only a constant value so far.
        let learning =
            status.hindered.iter().filter(|blocked| ["learning", "constant"].contains(&blocked.by.as_str()));
        let mut problems = Vec::from_iter(loaded.view.health.iter());
        // Sort the most urgent last, because a later entry in the maps replaces an earlier one.
        problems.sort_by_key(|problem| std::cmp::Reverse((problem.severity, problem.kind)));

        let pages = paging_problems_by_target(loaded.genesis, &problems);
        Self {
            loaded,
            pages,
            firing: firing_policies(status).collect(),
            learning: learning.map(|blocked| blocked.policy.as_str()).collect(),
            problems: problems.into_iter().map(|problem| (&problem.subject, problem)).collect(),
        }
    }

    /// Returns whether the list of targets shows this one under `filter`. An unknown filter shows all.
    fn passes_target_filter(&self, row: &TargetStatus, filter: &str) -> bool {
        match filter {
            "attention" => {
                let (tone, _text) = self.of_target(row);
                // Tones are ordered from the most to the least urgent.
                tone <= Tone::Warning
            }
            "stopped" => !row.stopped_by.is_empty(),
            "waiting" => row.awaits.is_some(),
            _ => true,
        }
    }

    /// Returns whether the list of policies shows this one under `filter`. An unknown filter shows all.
    fn passes_policy_filter(&self, policy: &Policy, filter: &str) -> bool {
        match filter {
            "firing" => self.firing.contains(policy.name.as_str()),
            "blocked" => self.blocked(policy).is_some(),
            "shadow" => self.mode(policy) == "shadow",
            _ => true,
        }
    }

    /// Returns the tone and text of a target's badge. A stop comes first, then a paging problem of one of its
    /// policies, then a problem of its own.
    pub(super) fn of_target(&self, row: &TargetStatus) -> (Tone, String) {
        if !row.stopped_by.is_empty() {
            return (Tone::Bad, "stopped".to_owned());
        }
        let own_problem = self.problems.get(&Subject::Target(row.target.to_string()));
        let (tone, state) = match self.pages.get(&row.target).or(own_problem) {
            Some(problem) => return describe_problem(problem),
            None if row.awaits.is_some() => (Tone::Active, "awaiting approval"),
            None if row.mode != Mode::Act => (Tone::Quiet, "awaiting its next plan"),
            None => (Tone::Good, "active"),
        };
        (tone, state.to_owned())
    }

    /// Returns what keeps a policy, or its whole template, from doing its job.
    fn blocked(&self, policy: &Policy) -> Option<&Problem> {
        let template = split_instance_name(&policy.name).map(|(template, _)| template);
        let names = std::iter::once(policy.name.as_str()).chain(template);
        let problems = names.filter_map(|name| self.problems.get(&Subject::Policy(name.to_owned())).copied());
        problems.filter(|problem| problem.severity != Severity::Note).min_by_key(|problem| problem.severity)
    }

    /// Returns the tone and text of a policy's badge.
    pub(super) fn of_policy(&self, policy: &Policy) -> (Tone, String) {
        let (tone, state) = match self.blocked(policy) {
            Some(problem) => return describe_problem(problem),
            None if self.firing.contains(policy.name.as_str()) => (Tone::Warning, "firing"),
            None if self.learning.contains(policy.name.as_str()) => (Tone::Active, "learning"),
            // Its finding is a recommended size, not a symptom.
            None if policy.recommends() => (Tone::Good, "scaling"),
            None => (Tone::Quiet, "not firing"),
        };
        (tone, state.to_owned())
    }

    /// Describes what a policy does when it fires.
    pub(super) fn mode(&self, policy: &Policy) -> &'static str {
        let genesis = self.loaded.genesis;
        let Some(action) = &policy.action else {
            return if genesis.governance.asks_for_page(&policy.name) { "pages" } else { "only watches" };
        };
        // A policy acts only if both it and its target are in act mode, and a risky one has an independent
        // witness.
        let acts = action.controls.mode == PolicyMode::Act
            && genesis.target(&action.target).is_some_and(|target| target.mode == PolicyMode::Act)
            && quorate_plan::check_witness_independence(policy, action, genesis).is_ok();
        if acts { "acts" } else { "shadow" }
    }
}

/// Returns the problems of policies that page people, by the target of each policy, on which they are shown
/// too. If a target has several, the last in `problems` is kept.
fn paging_problems_by_target<'a>(
    genesis: &'a Genesis,
    problems: &[&'a Problem],
) -> BTreeMap<&'a TargetId, &'a Problem> {
    let mut by_target = BTreeMap::new();
    for problem in problems {
        if problem.severity == Severity::Page
            && let Subject::Policy(name) = &problem.subject
            && let Some(index) = genesis.policy_index(name)
            && let Some(action) = &genesis.policies[index].action
        {
            by_target.insert(&action.target, *problem);
        }
    }
    by_target
}

/// Serves the list of policies, filtered by the query. Firing policies come first, then the most urgent.
pub(crate) async fn policies(context: Context, query: Result<Query<ListQuery>, QueryRejection>) -> Response {
    let readings = fetch_readings(&context).await;
    let build = || {
        let query = parameters(query)?;
        let loaded = context.loaded()?;
        let states = States::new(loaded);
        let is_shown = |policy: &&Policy| {
            let passes_filter = states.passes_policy_filter(policy, &query.show);
            let target = policy.action.as_ref().map_or("", |action| action.target.as_str());
            passes_filter && query.matches(&[&policy.name, target, &policy.indicator.selector.name])
        };
        let mut rows = Vec::from_iter(loaded.genesis.policies.iter().filter(is_shown));
        rows.sort_by_cached_key(|policy| {
            let is_firing = states.firing.contains(policy.name.as_str());
            let (tone, _text) = states.of_policy(policy);
            (std::cmp::Reverse(is_firing), sort_key_by_urgency(tone))
        });
        let render_row = |policy: &&Policy| {
            let (tone, state) = states.of_policy(policy);
            html! { tr {
                td { (named_link("policy", &policy.name)) }
                td { (badge(tone, &state)) }
                td.fit { @if let Some(reading) = readings.get(&policy.name) { (reading) } }
                td.wide { (describe_selector(&policy.indicator.selector)) small { (PolicyThresholds::from_policy(policy).condition) } }
                td { @if let Some(action) = &policy.action { (named_link("target", action.target.as_str())) } }
                td.fit { (states.mode(policy)) }
            } }
        };
        Ok(query.page(
            "Policies",
            POLICY_FILTERS,
            &["Policy", "Status", "Now", "Reads", "Target", "Mode"],
            &rows,
            render_row,
        ))
    };
    context.respond("policies", build())
}
