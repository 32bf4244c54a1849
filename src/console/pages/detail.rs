//! The pages of one target and of one policy: the chart, `why` and the history.

use axum::{
    extract::{Query, rejection::QueryRejection},
    response::Response,
};
use maud::{Html, html};
use serde::Deserialize;

use super::{
    lists::{States, target_trust},
    missing, parameters,
    timeline::{Span, timeline},
};
use crate::{
    context::{Context, Loaded, Page},
    history::History,
    parts::{Trust, address, card, empty, named_link, notice, or_failure, plan_address, prose, tone_of},
};
use quorate_api::status::TargetStatus;
use quorate_client::{
    ClientError,
    text::mode_name,
    why::{WhyLine, fetch_all, merge},
};
use quorate_documents::policy::{Policy, Target};
use quorate_explain::{
    Explanation, PolicyThresholds, Step, StepState,
    problems::Subject,
    proposals::describe_proposal,
    text::{describe_limits, describe_stop_details, format_date, format_duration},
};
use quorate_html::{Tone, badge, date};
use quorate_types::{CycleNumber, TargetId};

const MAX_ENTRIES: usize = 30;
const MAX_REASONS: usize = 20;

#[derive(Deserialize)]
pub(crate) struct DetailQuery {
    name: String,
    #[serde(default)]
    span: Span,
}

type Parameters = Result<Query<DetailQuery>, QueryRejection>;

pub(crate) async fn target(context: Context, query: Parameters) -> Response {
    context.respond("targets", build_target(&context, query).await)
}

pub(crate) async fn policy(context: Context, query: Parameters) -> Response {
    context.respond("policies", build_policy(&context, query).await)
}

/// Builds the page of one target, with the policies that act on it.
async fn build_target(context: &Context, query: Parameters) -> Result<Page, Box<Page>> {
    let query = parameters(query)?;
    let loaded = context.loaded()?;
    let id = TargetId::new(&query.name).ok();
    let found = id.and_then(|id| loaded.genesis.target(&id).zip(loaded.agreement.target(&id)));
    // `target` is its configuration, and `row` its status as the replicas report it.
    let (target, (row, _replica_count)) =
        found.ok_or_else(|| missing(&format!("No target is named {:?}.", query.name)))?;
    let acts_on_target =
        |policy: &&Policy| policy.action.as_ref().is_some_and(|action| action.target == target.id);
    let policies = Vec::from_iter(loaded.genesis.policies.iter().filter(acts_on_target));
    let (tone, state) = States::new(loaded).of_target(row);
    let content = html! {
        div.heading { h1 { (target.id) } (badge(tone, &state)) (target_trust(context, loaded, row)) (buttons(context, row)) }
        (restrictions(loaded, row))
        (sections(context, "target", &query, &policies, Some(row), &target_facts(loaded, target, row)).await)
    };
    Ok(Page::new(&query.name, content))
}

/// Builds the page of one policy, with the stops and buttons of its target if it has one. Any other name is
/// looked up as a template (a policy with `for_each`).
async fn build_policy(context: &Context, query: Parameters) -> Result<Page, Box<Page>> {
    let query = parameters(query)?;
    let loaded = context.loaded()?;
    let Some(policy) = loaded.genesis.policy(&query.name) else {
        // A template is not among the policies. Only its instances are.
        return build_template(loaded, &query.name);
    };
    // The status of the policy's target, as the replicas report it.
    let row =
        policy.action.as_ref().and_then(|action| loaded.agreement.target(&action.target)).map(|(row, _)| row);
    let states = States::new(loaded);
    let thresholds = PolicyThresholds::from_policy(policy);
    let (tone, state) = states.of_policy(policy);
    let facts = html! { dl.facts {
        dt { "Reads" } dd { (thresholds.indicator) }
        dt { "Condition" } dd { (thresholds.condition) }
        dt { "Mode" } dd { (states.mode(policy)) }
        @if let Some(action) = &policy.action {
            dt { "Target" } dd { (named_link("target", action.target.as_str())) }
            dt { "Cooldown" } dd { (format_duration(action.cooldown)) }
        }
        @if let Some(record) = row.and_then(|row| row.records.iter().find(|record| record.policy == policy.name)) {
            dt { "Effects" } dd { (record.better) " better, " (record.worse) " worse, " (record.inconclusive) " inconclusive" }
        }
    } };
    let content = html! {
        div.heading { h1 { (policy.name) } (badge(tone, &state)) @if let Some(row) = row { (buttons(context, row)) } }
        @if let Some(row) = row { (restrictions(loaded, row)) }
        (sections(context, "policy", &query, &[policy], row, &facts).await)
    };
    Ok(Page::new(&query.name, content))
}

/// Builds the page of a policy with `for_each`, which shows its problems and links to its instances.
fn build_template(loaded: Loaded<'_>, name: &str) -> Result<Page, Box<Page>> {
    if loaded.genesis.declarations().all(|(declared, _)| declared.name != name) {
        return Err(missing(&format!("No policy is named {name:?}. It may have been removed.")));
    }
    // An instance is named `TEMPLATE@TARGET`, so this searches for all of them.
    let instances = address("policies", &[("q", &format!("{name}@"))]);
    let subject = Subject::Policy(name.to_owned());
    let content = html! {
        h1 { (name) }
        @for problem in loaded.view.health.iter().filter(|problem| problem.subject == subject) {
            p { (badge(tone_of(problem.severity), problem.severity.into())) " " (problem.headline(None)) }
            @for detail in &problem.details { p { (detail) } }
        }
        p { "This policy has " a href=(instances) { "one instance for each of its targets" } "." }
    };
    Ok(Page::new(name, content))
}

/// Returns the timeline, the explanation, the `facts` and the history of a target or a policy. `kind` is
/// `target` or `policy`.
async fn sections(
    context: &Context,
    kind: &'static str,
    DetailQuery { name, span }: &DetailQuery,
    policies: &[&Policy],
    row: Option<&TargetStatus>,
    facts: &Html,
) -> Html {
    let filter = [(kind, name.clone())];
    let (chart, reasons, history) = tokio::join!(
        timeline(context, policies, row, *span),
        reasons(context, name, policies),
        History::fetch(context, &filter, MAX_ENTRIES)
    );
    let period_buttons = html! { div.actions { @for option in Span::ALL {
        a.button.small href=(address(kind, &[("name", name), ("span", option.name())])) aria-current=[(option == *span).then_some("true")] { (option.name()) }
    } } };
    html! {
        (card("Timeline", &period_buttons, &chart))
        div.columns {
            (card("Why", &html! {}, &or_failure(reasons.as_ref().map(Html::clone))))
            (card("Details", &html! {}, facts))
        }
        (card("History", &html! {}, &or_failure(history.as_ref().map(|history| history.table(MAX_ENTRIES, "Nothing has happened yet.")))))
    }
}

/// Returns the buttons to review a target's plan, resume it or stop it. A read-only console has none.
pub(super) fn buttons(context: &Context, row: &TargetStatus) -> Html {
    let link = |action: &str| address("confirm", &[("action", action), ("target", row.target.as_str())]);
    // A resume also clears a conflict or a backoff.
    let may_resume = !row.stopped_by.is_empty() || row.contested.is_some() || row.backoff_until_ms.is_some();
    html! { @if context.operator().is_some() { div.actions {
        @if row.awaits.is_some() { a.button href={ (link("plan")) "&digest=" (row.plan) } { "Review plan " (row.seq) } }
        @if may_resume { a.button href=(link("resume")) { "Resume" } }
        a.button.bad href=(link("stop")) { "Stop target" }
    } } }
}

/// Returns a notice for each stop and proposal of a target.
fn restrictions(loaded: Loaded<'_>, row: &TargetStatus) -> Html {
    let proposals = loaded
        .view
        .proposals
        .iter()
        .flatten()
        .map(|status| &status.proposal)
        .filter(|proposal| proposal.change.target == row.target);
    html! {
        @for stop in &row.stopped_by {
            (notice(Tone::Bad, &html! {
                "Stopped by " (stop.operator)
                @if let Some(since) = stop.since_ms { " since " (date(since)) }
                (describe_stop_details(stop.until_ms, stop.reason.as_deref()))
            }))
        }
        @for proposal in proposals { (notice(Tone::Active, &html! { (describe_proposal(proposal)) " (" (proposal.change) ")" })) }
    }
}

/// Returns a target's state, limits, owner and newest plan as a definition list.
fn target_facts(loaded: Loaded<'_>, target: &Target, row: &TargetStatus) -> Html {
    let heads = loaded.view.heads.as_ref();
    html! { dl.facts {
        dt { "State" } dd { @if let Some(state) = row.state { (state) } @else { "not reported by an agent" } }
        dt { "Limits" } dd { (describe_limits(&target.kind.limits())) }
        dt { "Pace" } dd { "at most " (target.plans_per_hour) " plans an hour, at least " (format_duration(target.cooldown)) " apart" }
        dt { "Owner" } dd { (target.owner) }
        dt { "Newest plan" } dd {
            @if row.seq == CycleNumber::ZERO { "none" } @else { a href=(plan_address(target.id.as_str(), row.seq)) { "plan " (row.seq) } }
        }
        @if let Some((heads, entry)) = heads.and_then(|heads| Some((heads, heads.entries.get(&target.id)?))) {
            dt { "Plan's mode" } dd { (mode_name(entry.mode)) " " (Trust::Verified) small { "signed at " (date(heads.time)) } }
        }
    } }
}

/// Fetches the output of `quorate why` for the target or policy `name`, and renders up to [`MAX_REASONS`]
/// explanations that are about `policies`. With more than two, only the first has its steps listed.
async fn reasons(context: &Context, name: &str, policies: &[&Policy]) -> Result<Html, ClientError> {
    let past_time = None; // Explain the present.
    let ask = |replica| fetch_all(replica, name.to_owned(), past_time);
    let answers = context.responding().replicas.ask_all(ask, std::collections::BTreeMap::is_empty).await?;
    let mut lines = merge(&answers, past_time);
    // A replica could invent policies, and a policy may have the name of a target.
    lines.retain(|line| policies.iter().any(|policy| policy.name == line.explanation.policy));
    let shows_steps = |index: usize| index == 0 || lines.len() <= 2;
    Ok(html! {
        @if lines.is_empty() { (empty("No policy acts on this target.")) }
        @for (index, line) in lines.iter().take(MAX_REASONS).enumerate() { (reason(context, line, shows_steps(index))) }
        @if lines.len() > MAX_REASONS { p.muted { (prose("`quorate why` lists the others.")) } }
    })
}

/// Renders the explanation of one policy, and its steps if `shows_steps` is set.
fn reason(context: &Context, line: &WhyLine<'_>, shows_steps: bool) -> Html {
    let Explanation { policy, summary, until_ms, next, steps, .. } = line.explanation;
    let tone = |state: StepState| match state {
        StepState::Blocked => Tone::Bad,
        StepState::Waiting => Tone::Active,
        StepState::Quiet => Tone::Quiet,
        StepState::Ok => Tone::Good,
    };
    html! { div.reason {
        header {
            h3 { (named_link("policy", policy)) ": " (summary) @if let Some(until) = until_ms { ", until " (format_date(*until)) } }
            (context.trust(line.confirmed_by))
        }
        @if shows_steps { table.steps { @for Step { link, state, detail } in steps { tr {
            td.fit { (badge(tone(*state), state.into())) }
            td.fit.muted { (<&str>::from(link).replace('_', " ")) }
            td { (detail) }
        } } } }
        @if let Some(next) = next { p { "Next: " (prose(next)) } }
    } }
}
