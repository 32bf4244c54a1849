//! The overview: health, problems with their next step, what waits for the operator, and recent activity.

use axum::response::Response;
use maud::{Markup, html};

use crate::{
    context::{Context, Loaded, Page},
    history::History,
    parts::{Trust, card, empty, named_link, or_failure, prose},
    waiting::{items_to_review, review_table},
};
use quorate_api::status::{ServiceLevel, StatusSnapshot};
use quorate_client::{
    health::{Health, Problem, firing_policies, review_problem},
    status::overall_health,
};
use quorate_explain::text::{format_elapsed, format_time};
use quorate_html::Tone;

const MAX_PROBLEMS: usize = 12;
const MAX_LISTED: usize = 5;
const MAX_ENTRIES: usize = 12;

pub(crate) async fn show(context: Context) -> Response {
    context.respond(".", build(&context).await)
}

async fn build(context: &Context) -> Result<Page, Box<Page>> {
    let loaded @ Loaded { view, agreement, .. } = context.loaded()?;
    let summary = Health { lines: &view.statuses };
    let mut problems = summary.problems(&agreement.status);
    let mut headline = summary.headline(&agreement.status, &problems);
    let level = overall_health(&view.statuses).0;
    let mut tone = match level {
        ServiceLevel::Holding | ServiceLevel::Blind => Tone::Bad,
        ServiceLevel::Full if problems.is_empty() => Tone::Good,
        ServiceLevel::Full | ServiceLevel::Degraded => Tone::Warning,
    };
    // What waits for operators has its own section.
    let review = review_problem(&agreement.status);
    problems.retain(|problem| review.as_ref().is_none_or(|review| review.text != problem.text));
    if problems.is_empty() && level == ServiceLevel::Full && review.is_some() {
        (tone, headline) = (Tone::Active, "running, and something waits for a signature".to_owned());
    }
    if let Some(problem) = stale_head(loaded) {
        problems.insert(0, problem);
        if level != ServiceLevel::Holding {
            (tone, headline) = (Tone::Bad, "no recent head is certified, so agents apply nothing".to_owned());
        }
    }
    let history = History::fetch(context, &[], MAX_ENTRIES).await;
    let waiting = items_to_review(loaded, context.operator());
    let whom = if context.operator().is_some() { "Waiting for you" } else { "Waiting for operators" };
    let to_review = html! {
        @if waiting.is_empty() { (empty("Nothing needs a signature.")) } @else { (review_table(context, &waiting[..waiting.len().min(MAX_LISTED)])) }
        @if waiting.len() > MAX_LISTED { p { a href="review" { "All " (waiting.len()) " items" } } }
    };
    let activity = history.as_ref().map(|history| {
        history.table(MAX_ENTRIES, "Nothing has happened yet. Findings and plans will appear here.")
    });
    let has_stops = agreement.status.targets.iter().any(|row| !row.stopped_by.is_empty());
    let resume = html! { @if has_stops && context.operator().is_some() {
        div.actions { a.button.small href="confirm?action=resume" { "Resume all" } }
    } };
    let (first, rest) = headline.split_at(1);
    let content = html! {
        h1.health.(tone.class()) { (first.to_uppercase()) (rest) }
        (tiles(context, loaded))
        div.columns {
            (card("Problems", &resume, &problem_list(context, &problems)))
            (card(whom, &html! {}, &to_review))
        }
        (card("Recent activity", &html! {}, &or_failure(activity)))
    };
    Ok(Page::new(if tone == Tone::Good { "Overview" } else { "(!) Overview" }, content))
}

/// Returns a problem if no quorum has signed a head recently. Replicas cannot hide this, unlike the rest of their health.
fn stale_head(Loaded { view, genesis, .. }: Loaded<'_>) -> Option<Problem> {
    let text = match &view.heads {
        Some(heads) if view.fetched_ms.since(heads.time) <= genesis.parameters.stale_after => return None,
        Some(heads) => format!("the newest certified head is from {}", format_time(heads.time)),
        None => "no replica serves a head that this epoch's committee has certified".to_owned(),
    };
    Some(Problem::new(
        text,
        "check that a quorum of replicas runs, and that this machine's clock is right".to_owned(),
    ))
}

fn problem_list(context: &Context, problems: &[Problem]) -> Markup {
    html! {
        @if problems.is_empty() { (empty("No problems.")) }
        ul.list { @for Problem { text, next, reporters } in problems.iter().take(MAX_PROBLEMS) { li {
            (text) " "
            @if let Some(count) = reporters { (context.trust(*count)) }
            small { "Next: " (prose(next)) }
        } } }
        @if problems.len() > MAX_PROBLEMS { p.muted { (prose("`quorate status --details` lists the others.")) } }
    }
}

fn tiles(context: &Context, Loaded { view, agreement, genesis }: Loaded<'_>) -> Markup {
    let status = &agreement.status;
    let ready = view
        .statuses
        .iter()
        .filter(|line| line.response.as_ref().is_ok_and(StatusSnapshot::is_ready))
        .count();
    let stopped = status.targets.iter().filter(|row| !row.stopped_by.is_empty()).count();
    let firing = Vec::from_iter(firing_policies(status));
    let tile = |link: &str, name: &str, value: String, note: Markup| html! { a.card href=(link) { small { (name) } b { (value) } small { (note) } } };
    let quorum = context.link.roots.newest_root().committee().size().quorum();
    html! {
        div.tiles {
            (tile("committee", "Replicas ready", format!("{ready} of {}", view.statuses.len()), html! { "a quorum is " (quorum) }))
            @if let Some(heads) = &view.heads {
                @let age = format!("{} ago", format_elapsed(view.fetched_ms.since(heads.time)));
                (tile("committee", "Newest head", age, html! { (heads.signers) " signatures " (Trust::Verified) }))
            }
            (tile(if stopped > 0 { "targets?show=stopped" } else { "targets" }, "Targets", status.targets.len().to_string(), html! { (stopped) " stopped" }))
            (tile(if firing.is_empty() { "policies" } else { "policies?show=firing" }, "Policies firing", firing.len().to_string(), html! { "of " (genesis.policies.len()) }))
        }
        @if !firing.is_empty() { p.notice.warning {
            "Firing now: "
            @for (index, policy) in firing.iter().take(MAX_LISTED).enumerate() { @if index > 0 { ", " } (named_link("policy", policy)) }
            @if firing.len() > MAX_LISTED { " and " a href="policies?show=firing" { (firing.len() - MAX_LISTED) " more" } }
        } }
    }
}
