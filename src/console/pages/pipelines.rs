//! The incidents with which the overview starts, and the form that silences one.
//!
//! Invariant: it says that no pipeline has a problem only if the watcher has read them all.

use axum::{
    Form,
    extract::{
        Query,
        rejection::{FormRejection, QueryRejection},
    },
    http::StatusCode,
    response::{IntoResponse as _, Redirect, Response},
};
use maud::{Html, html};
use serde::Deserialize;

use super::{missing, parameters};
use crate::{
    context::{Context, Page},
    parts::{address, card, named_link, notice, prose},
    watcher::{Incident, Pipelines},
};
use quorate_api::paging::{SilenceRequest, check_paging_scope};
use quorate_explain::{remedies::pipeline_of, text::format_count};
use quorate_html::{Tone, badge, date};
use quorate_types::parse_duration;

const MAX_INCIDENTS: usize = 50;

#[derive(Deserialize)]
pub(crate) struct Subject {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Entered {
    lasts: String,
    reason: String,
}

/// The overview's section about pipelines.
pub(super) struct PipelinesSection {
    pub(super) content: Html,
    /// Whether every pipeline has been read, and there is no incident.
    pub(super) is_healthy: bool,
}

/// Returns the section about pipelines, or `None` if the team has no watcher.
pub(super) async fn section(context: &Context) -> Option<PipelinesSection> {
    let pipelines = match context.console.watcher.as_ref()?.fetch().await {
        Ok(pipelines) => pipelines,
        Err(error) => {
            let content = html! { h1.health.bad { "The pipelines are unknown" } (notice(Tone::Bad, &prose(&error.to_string()))) };
            return Some(PipelinesSection { content, is_healthy: false });
        }
    };
    let (tone, headline) = headline(&pipelines);
    let incidents = &pipelines.incidents;
    let list = html! {
        ul.list { @for incident in incidents.iter().take(MAX_INCIDENTS) { (describe(context, incident)) } }
        @if incidents.len() > MAX_INCIDENTS { p.muted { (prose("`quorate status` lists the others.")) } }
    };
    let content = html! {
        h1.health.(tone.class()) { (headline) }
        @if !incidents.is_empty() { (card("Incidents", &html! {}, &list)) }
    };
    Some(PipelinesSection { content, is_healthy: tone == Tone::Good })
}

/// Returns the overview's main heading. It is good only if there is no incident and every pipeline has been
/// read.
fn headline(Pipelines { engines, incidents }: &Pipelines) -> (Tone, String) {
    // An incident either pages a person, or is only a warning.
    let pages = incidents.iter().filter(|incident| incident.is_page()).count();
    let total = format_count(engines.iter().filter_map(|engine| engine.pipelines).sum(), "pipeline");
    let unknown: usize = engines.iter().filter_map(|engine| engine.unknown).sum();
    if !incidents.is_empty() {
        let warnings = format_count(incidents.len() - pages, "warning");
        let tone = if pages > 0 { Tone::Bad } else { Tone::Warning };
        (tone, format!("{total}: {} and {warnings}", format_count(pages, "page")))
    } else if let Some(unread) = engines.iter().find(|engine| engine.pipelines.is_none()) {
        (Tone::Warning, format!("The pipelines of {} have not been read yet", unread.name))
    } else if unknown > 0 {
        (Tone::Warning, format!("{total}: {unknown} unknown"))
    } else {
        (Tone::Good, format!("{total}: none has a problem"))
    }
}

/// Returns an incident's list item, with links to its remedy policies and to the engine.
fn describe(context: &Context, incident: &Incident) -> Html {
    let policies = context.loaded().map_or(&[][..], |loaded| &loaded.genesis.policies);
    let remedies = policies
        .iter()
        .filter(|policy| pipeline_of(policy).is_some_and(|(_, pipeline)| pipeline == incident.name));
    // Other schemes, such as `javascript:`, must not become links.
    let link = incident.url.as_ref().filter(|url| url.starts_with("https://") || url.starts_with("http://"));
    html! { li {
        (badge(if incident.is_page() { Tone::Bad } else { Tone::Warning }, &incident.level)) " "
        strong { (incident.title) } " since " (date(incident.since_ms))
        small { (incident.seen) }
        @for error in &incident.errors { small { code { (error) } } }
        small { (incident.action) @for remedy in remedies { " " (named_link("policy", &remedy.name)) } }
        small { "Next: " (prose(&incident.next)) }
        @if let Some(until) = incident.silenced_until_ms { small { "Silenced until " (date(until)) } }
        div.actions {
            @if let Some(url) = link { a.button.small href=(url) rel="noreferrer" { "Open in the engine" } }
            @if may_silence(context) && incident.silenced_until_ms.is_none() {
                a.button.small href=(address("silence", &[("name", &incident.name)])) { "Silence" }
            }
        }
    } }
}

pub(crate) async fn ask(context: Context, subject: Result<Query<Subject>, QueryRejection>) -> Response {
    let entered = Entered { lasts: "2h".to_owned(), ..Entered::default() };
    context.respond(".", parameters(subject).map(|subject| form(&subject.name, &entered, None)))
}

/// Returns whether the console's operator may silence pages. The watcher has no list of keys, so it cannot
/// check that itself.
fn may_silence(context: &Context) -> bool {
    let operators = context.link.roots.newest_root().operators();
    context
        .operator()
        .is_some_and(|operator| check_paging_scope(operators.scope_of(operator.key.id())).is_ok())
}

/// Handles the submitted silence form. It returns to the overview, or shows the form again with the problem.
pub(crate) async fn silence(
    context: Context,
    subject: Result<Query<Subject>, QueryRejection>,
    entered: Result<Form<Entered>, FormRejection>,
) -> Response {
    let Form(entered) = entered.unwrap_or_default();
    match submit_silence(&context, subject, &entered).await {
        Ok(()) => Redirect::to(".").into_response(),
        Err(page) => context.respond(".", Err(page)),
    }
}

/// Validates the form, and sends the silence to the watcher. The error is the page to show instead.
async fn submit_silence(
    context: &Context,
    subject: Result<Query<Subject>, QueryRejection>,
    entered: &Entered,
) -> Result<(), Box<Page>> {
    let Subject { name } = parameters(subject)?;
    let watcher = context.console.watcher.as_ref().ok_or_else(|| missing("This team has no watcher."))?;
    let show_form_again =
        |status, problem: &str| Box::new(Page { status, ..form(&name, entered, Some(problem)) });
    if context.operator().is_none() {
        return Err(show_form_again(StatusCode::FORBIDDEN, "This console is read-only."));
    }
    if !may_silence(context) {
        return Err(show_form_again(
            StatusCode::FORBIDDEN,
            "A silence needs a key that may stop every target.",
        ));
    }
    let duration_ms = parse_duration(entered.lasts.trim())
        .ok_or_else(|| show_form_again(StatusCode::BAD_REQUEST, "Give a duration, such as 30m or 2h."))?;
    let request = SilenceRequest { name: name.clone(), duration_ms, reason: entered.reason.clone() };
    let refusal = watcher.silence(&request).await;
    match refusal {
        Some(reason) => Err(show_form_again(StatusCode::BAD_REQUEST, &reason)),
        None => Ok(()),
    }
}

/// Builds the form that silences the incident `name`, with the `problem` of the last attempt if there was
/// one.
fn form(name: &str, entered: &Entered, problem: Option<&str>) -> Page {
    let title = format!("Silence {name}");
    let content = html! { div.narrow {
        h1 { (title) }
        @if let Some(problem) = problem { (notice(Tone::Warning, &prose(problem))) }
        form.card method="post" {
            "Its page ends, and returns if it is still broken when the silence ends. quorate keeps acting."
            label { "For how long, such as 30m or 2h" input type="text" name="lasts" value=(entered.lasts) required; }
            label { "Reason" input type="text" name="reason" value=(entered.reason) required autofocus; }
            div.actions { button { "Silence" } a.button href="." { "Cancel" } }
        }
    } };
    Page { is_live: false, ..Page::new(title, content) }
}
