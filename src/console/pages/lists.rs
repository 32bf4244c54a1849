//! The lists of targets and of policies, with search, filters and paging.

use axum::{
    extract::{Query, rejection::QueryRejection},
    response::Response,
};
use maud::{Markup, html};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

use super::parameters;
use crate::{
    context::{Context, Loaded, Page},
    parts::{Trust, empty, named_link, paged, plan_address},
};
use quorate_api::status::{BlockedPolicyStatus, TargetStatus};
use quorate_client::health::{firing_policies, lacks_data};
use quorate_documents::{
    head::Mode,
    policy::{Policy, PolicyMode},
};
use quorate_explain::{PolicyThresholds, text::describe_selector};
use quorate_html::{Tone, badge, table};
use quorate_types::CycleNumber;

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
        self.q.is_empty() || {
            let all = texts.join(" ").to_lowercase();
            self.q.to_lowercase().split_whitespace().all(|word| all.contains(word))
        }
    }

    /// Returns a list's page. `row` is called only for the rows that are shown.
    fn page<T>(
        &self,
        (title, filters): (&str, Filters),
        headings: &[&str],
        rows: &[T],
        row: impl Fn(&T) -> Markup,
    ) -> Page {
        let path = title.to_lowercase();
        let (shown, links) = paged(rows, self.page, &path, &[("q", &self.q), ("show", &self.show)]);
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
                (table(headings, &html! { @for item in shown { (row(item)) } })) (links)
            } @else if self.q.is_empty() && self.show.is_empty() {
                (empty(&format!("The cluster has no {path}. Add some with `quorate policy apply`.")))
            } @else {
                (empty(&format!("No {path} match.")))
            }
        } };
        Page { fixed, ..Page::new(title, content) }
    }
}

pub(crate) async fn targets(context: Context, query: Result<Query<ListQuery>, QueryRejection>) -> Response {
    let build = || {
        let query = parameters(query)?;
        let loaded = context.loaded()?;
        let is_shown = |row: &&TargetStatus| {
            let passes = match query.show.as_str() {
                "attention" => target_state(row).0 <= Tone::Warning,
                "stopped" => !row.stopped_by.is_empty(),
                "waiting" => row.awaits.is_some(),
                _ => true,
            };
            passes && query.matches(&[row.target.as_str(), &row.owner])
        };
        let mut rows = Vec::from_iter(loaded.agreement.status.targets.iter().filter(is_shown));
        rows.sort_by_key(|row| target_state(row).0.min(Tone::Good));
        let row = |row: &&TargetStatus| {
            let (tone, state) = target_state(row);
            html! { tr {
                td.wide { (named_link("target", row.target.as_str())) }
                td { (badge(tone, state)) }
                td.fit { @if let Some(state) = row.state { (state) } @else { span.muted { "not reported" } } }
                td.fit { @if row.seq != CycleNumber::ZERO { a href=(plan_address(row.target.as_str(), row.seq)) { "plan " (row.seq) } } }
                td.fit { (row.owner) }
                td.fit { (target_trust(&context, loaded, row)) }
            } }
        };
        let mut page = query.page(
            ("Targets", TARGET_FILTERS),
            &["Target", "Status", "State", "Newest plan", "Owner", "Source"],
            &rows,
            row,
        );
        if query.show == "stopped" && !rows.is_empty() && context.operator().is_some() {
            page.content = html! { div.heading { a.button href="confirm?action=resume" { "Resume all" } } (page.content) };
        }
        Ok(page)
    };
    context.respond("targets", build())
}

/// Returns the most important thing about a target.
pub(super) fn target_state(row: &TargetStatus) -> (Tone, &'static str) {
    let states = [
        (!row.stopped_by.is_empty(), Tone::Bad, "stopped"),
        (row.unreadable_since_ms.is_some(), Tone::Warning, "unreadable"),
        (row.agent_silent_since_ms.is_some(), Tone::Warning, "no agent"),
        (row.contradicted_since_ms.is_some(), Tone::Warning, "contradicted"),
        (row.contested.is_some(), Tone::Warning, "reset from outside"),
        (row.backoff_until_ms.is_some(), Tone::Warning, "in backoff"),
        (row.unapplied_since_ms.is_some(), Tone::Warning, "no receipt"),
        (row.awaits.is_some(), Tone::Active, "awaiting approval"),
        (row.mode != Mode::Act, Tone::Quiet, "awaiting its next plan"),
    ];
    states
        .into_iter()
        .find(|(applies, ..)| *applies)
        .map_or((Tone::Good, "active"), |(_, tone, name)| (tone, name))
}

pub(super) fn target_trust(context: &Context, loaded: Loaded<'_>, row: &TargetStatus) -> Trust {
    context.trust(loaded.agreement.target(&row.target).map_or(0, |(_, count)| count))
}

/// The policies that are firing or blocked.
pub(super) struct PolicyStates<'a> {
    loaded: Loaded<'a>,
    firing: BTreeSet<&'a str>,
    blocked: BTreeMap<&'a str, &'a BlockedPolicyStatus>,
}

impl<'a> PolicyStates<'a> {
    pub(super) fn new(loaded: Loaded<'a>) -> Self {
        let status = &loaded.agreement.status;
        let blocked =
            status.hindered.iter().filter(|blocked| blocked.by != BlockedPolicyStatus::INSIDE_BUCKET);
        Self {
            loaded,
            firing: firing_policies(status).collect(),
            blocked: blocked.map(|blocked| (blocked.policy.as_str(), blocked)).collect(),
        }
    }

    fn blocked(&self, policy: &Policy) -> Option<&BlockedPolicyStatus> {
        let template = policy.name.split('@').next().unwrap_or_default();
        self.blocked.get(policy.name.as_str()).or_else(|| self.blocked.get(template)).copied()
    }

    pub(super) fn state(&self, policy: &Policy) -> (Tone, &'static str) {
        match self.blocked(policy) {
            _ if self.firing.contains(policy.name.as_str()) => (Tone::Warning, "firing"),
            Some(blocked) if lacks_data(blocked) => (Tone::Bad, "no data"),
            Some(blocked) if ["learning", "constant"].contains(&blocked.by.as_str()) => {
                (Tone::Active, "learning")
            }
            Some(_) => (Tone::Bad, "blocked"),
            None if policy.recommends() => (Tone::Good, "scaling"),
            None => (Tone::Quiet, "not firing"),
        }
    }

    pub(super) fn mode(&self, policy: &Policy) -> &'static str {
        let Some(action) = &policy.action else { return "only watches" };
        let genesis = self.loaded.genesis;
        let acts = action.controls.mode == PolicyMode::Act
            && genesis.target(&action.target).is_some_and(|target| target.mode == PolicyMode::Act)
            && quorate_plan::check_witness_independence(policy, action, genesis).is_ok();
        if acts { "acts" } else { "shadow" }
    }
}

pub(crate) async fn policies(context: Context, query: Result<Query<ListQuery>, QueryRejection>) -> Response {
    let build = || {
        let query = parameters(query)?;
        let loaded = context.loaded()?;
        let states = PolicyStates::new(loaded);
        let is_shown = |policy: &&Policy| {
            let passes = match query.show.as_str() {
                "firing" => states.firing.contains(policy.name.as_str()),
                "blocked" => states.blocked(policy).is_some(),
                "shadow" => states.mode(policy) == "shadow",
                _ => true,
            };
            let target = policy.action.as_ref().map_or("", |action| action.target.as_str());
            passes && query.matches(&[&policy.name, target, &policy.indicator.selector.name])
        };
        let mut rows = Vec::from_iter(loaded.genesis.policies.iter().filter(is_shown));
        rows.sort_by_cached_key(|policy| {
            (!states.firing.contains(policy.name.as_str()), states.state(policy).0.min(Tone::Good))
        });
        let row = |policy: &&Policy| {
            let (tone, state) = states.state(policy);
            html! { tr {
                td { (named_link("policy", &policy.name)) }
                td { (badge(tone, state)) }
                td.wide { (describe_selector(&policy.indicator.selector)) small { (PolicyThresholds::from_policy(policy).condition) } }
                td { @if let Some(action) = &policy.action { (named_link("target", action.target.as_str())) } }
                td.fit { (states.mode(policy)) }
            } }
        };
        Ok(query.page(
            ("Policies", POLICY_FILTERS),
            &["Policy", "Status", "Reads", "Target", "Mode"],
            &rows,
            row,
        ))
    };
    context.respond("policies", build())
}
