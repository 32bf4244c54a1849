//! The overview: health, problems with their next step, what waits for the operator, and recent activity.

use axum::response::Response;
use maud::{Html, html};

use crate::{
    context::{Context, Loaded, Page},
    history::History,
    parts::{address, card, empty, named_link, or_failure, prose, tone_of},
    waiting::{describe_changes, items_to_review, review_table},
};
use quorate_api::status::{ServiceLevel, StatusSnapshot};
use quorate_client::health::{Health, firing_policies};
use quorate_explain::{
    problems::{Area, Problem, ProblemKind, ProblemLine, Severity, Subject, summarize},
    text::format_time,
};
use quorate_html::{Tone, badge};

const MAX_PROBLEMS: usize = 12;
const MAX_LISTED: usize = 5;
const MAX_ENTRIES: usize = 12;

/// Serves the overview, which starts with the pipelines if the team has a watcher.
pub(crate) async fn show(context: Context) -> Response {
    let (pipelines, page) = tokio::join!(super::pipelines::section(&context), build(&context));
    // Even an error page gets the pipelines, which matter most while the replica is down.
    let mut page = page.unwrap_or_else(|page| *page);
    if let Some(section) = pipelines {
        page.content = html! { (section.content) (page.content) };
        if !section.is_healthy {
            "(!) Overview".clone_into(&mut page.title);
        }
    }
    context.respond(".", Ok(page))
}

/// Builds the part of the overview about quorate itself: health, problems, items to review and recent
/// activity.
async fn build(context: &Context) -> Result<Page, Box<Page>> {
    let loaded @ Loaded { view, agreement, .. } = context.loaded()?;
    // The console checks the age of the signed heads itself, in case the replicas wrongly report good health.
    let stale = if view.health.level == ServiceLevel::Holding {
        None // The replicas already report that nothing is certified.
    } else {
        stale_head(loaded)
    };
    let (tone, headline) = if stale.is_some() {
        (Tone::Bad, "nothing has been certified recently, so agents apply nothing")
    } else {
        (tone_of_health(&view.health), view.health.headline())
    };
    // What waits for operators has its own section.
    let mut problems = summarize(stale.iter().chain(view.health.iter()), view.fetched_ms);
    problems.retain(|line| line.cause().kind != ProblemKind::AwaitingReview);

    let history = History::fetch(context, &[], MAX_ENTRIES).await;
    let review = review_card(context, loaded).await;
    let activity = history.as_ref().map(|history| {
        history.table(MAX_ENTRIES, "Nothing has happened yet. Findings and plans will appear here.")
    });

    let has_stops = agreement.status.targets.iter().any(|row| !row.stopped_by.is_empty());
    let resume_button = html! { @if has_stops && context.operator().is_some() {
        div.actions { a.button.small href="confirm?action=resume" { "Resume all" } }
    } };
    let (first_letter, rest) = headline.split_at(1);
    // With a watcher, the pipelines provide the page's main heading.
    let content = html! {
        @if context.console.watcher.is_some() {
            h2 { "quorate itself: " (badge(tone, headline)) }
        } @else {
            h1.health.(tone.class()) { (first_letter.to_uppercase()) (rest) }
        }
        (tiles(context, loaded))
        div.columns {
            (card("Problems", &resume_button, &problem_list(context, &view.health, &problems)))
            @if context.uses("review") { (review) }
        }
        (card("Recent activity", &html! {}, &or_failure(activity)))
    };
    Ok(Page::new(if tone == Tone::Good { "Overview" } else { "(!) Overview" }, content))
}

/// Returns the card with the first items that wait for a signature.
async fn review_card(context: &Context, loaded: Loaded<'_>) -> Html {
    let mut waiting = items_to_review(loaded, context.operator());
    let listed_count = waiting.len().min(MAX_LISTED);
    describe_changes(context, loaded, &mut waiting[..listed_count]).await;
    let review_title = if context.operator().is_some() { "Waiting for you" } else { "Waiting for operators" };
    let to_review = html! {
        @if waiting.is_empty() { (empty("Nothing needs a signature.")) } @else { (review_table(context, &waiting[..listed_count])) }
        @if waiting.len() > MAX_LISTED { p { a href="review" { "All " (waiting.len()) " items" } } }
    };
    card(review_title, &html! {}, &to_review)
}

fn tone_of_health(health: &Health) -> Tone {
    match health.level {
        ServiceLevel::Holding | ServiceLevel::Blind => Tone::Bad,
        ServiceLevel::Full | ServiceLevel::Degraded => health.severity().map_or(Tone::Good, tone_of),
    }
}

/// Returns a problem if no quorum has signed a head recently. Heads are verified, so faulty replicas cannot
/// hide this problem, as they could those that they report themselves.
fn stale_head(Loaded { view, genesis, .. }: Loaded<'_>) -> Option<Problem> {
    let text = match &view.heads {
        Some(heads) if view.fetched_ms.since(heads.time) <= genesis.parameters.stale_after => return None,
        Some(heads) => format!("the replicas last signed for their targets at {}", format_time(heads.time)),
        None => "no replica serves a signed state of the targets".to_owned(),
    };
    let next = "check that the replicas run, and that this machine's clock is right".to_owned();
    Some(Problem {
        next,
        severity: Severity::Page,
        ..Problem::new(ProblemKind::Stalled, Subject::Cluster, text)
    })
}

/// Returns the list of problems, each with its next step.
fn problem_list(context: &Context, health: &Health, lines: &[ProblemLine<'_>]) -> Html {
    // Returns the number of replicas that report a problem, or `None` if no agreement can be expected.
    let reported_by = |cause: &Problem| {
        // A line borrows its problems from `health`, so their addresses identify them. One that the console
        // has added is not found there.
        let merged = health.problems.iter().find(|merged| std::ptr::eq(&merged.problem, cause))?;
        let is_found_by_console = merged.reported_by == 0;
        let is_visible_to_one_replica = cause.kind.is_local();
        if is_found_by_console || is_visible_to_one_replica { None } else { Some(merged.reported_by) }
    };
    html! {
        @if lines.is_empty() { (empty("No problems.")) }
        ul.list {
            @for line in lines.iter().take(MAX_PROBLEMS) {
                li {
                    (badge(tone_of(line.severity), line.severity.into())) " " (line.headline) " "
                    @if let Some(count) = reported_by(line.cause()) { (context.trust(count)) }
                    @for detail in line.details.iter().take(MAX_LISTED) { small { (detail) } }
                    small { "Next: " a href=(next_page(line)) { (prose(&line.next)) } }
                }
            }
        }
        @if lines.len() > MAX_PROBLEMS { p.muted { (prose("`quorate status --details` lists the others.")) } }
    }
}

/// Returns the address of the page on which a problem's next step is taken or explained.
fn next_page(line: &ProblemLine<'_>) -> String {
    let cause = line.cause();
    // A line has its causes first, then their consequences. If the second problem is of the same kind as the
    // first, the line is about several subjects, and links to a filtered list.
    let has_one_subject = line.problems.get(1).is_none_or(|next| next.kind != cause.kind);
    match &cause.subject {
        Subject::Policy(name) if has_one_subject => address("policy", &[("name", name)]),
        Subject::Target(name) if has_one_subject => address("target", &[("name", name)]),
        Subject::Target(_) => address("targets", &[("show", "attention")]),
        Subject::Policy(_) | Subject::Source(_) => address("policies", &[("show", "blocked")]),
        Subject::Cluster if cause.kind.area() == Area::Telemetry => {
            address("policies", &[("show", "blocked")])
        }
        Subject::Cluster | Subject::Replica(_) => "committee".to_owned(),
    }
}

/// Returns the tiles that count ready replicas, targets and firing policies, and a notice that names those
/// policies.
fn tiles(context: &Context, Loaded { view, agreement, genesis }: Loaded<'_>) -> Html {
    let status = &agreement.status;
    let ready = view
        .statuses
        .iter()
        .filter(|line| line.response.as_ref().is_ok_and(StatusSnapshot::is_ready))
        .count();
    let stopped = status.targets.iter().filter(|row| !row.stopped_by.is_empty()).count();
    let firing = Vec::from_iter(firing_policies(status));
    let tile = |link: &str, name: &str, value: String, note: Html| {
        html! { a.card href=(link) { small { (name) } b { (value) } small { (note) } } }
    };
    let quorum = context.link.roots.newest_root().committee().size().quorum();
    let quorum_note = html! { @if quorum > 1 { "a quorum is " (quorum) } };
    let targets_link = if stopped > 0 { "targets?show=stopped" } else { "targets" };
    let policies_link = if firing.is_empty() { "policies" } else { "policies?show=firing" };
    html! {
        div.tiles {
            (tile("committee", "Replicas ready", format!("{ready} of {}", view.statuses.len()), quorum_note))
            (tile(targets_link, "Targets", status.targets.len().to_string(), html! { (stopped) " stopped" }))
            (tile(policies_link, "Policies firing", firing.len().to_string(), html! { "of " (genesis.policies.len()) }))
        }
        @if !firing.is_empty() { p.notice.warning {
            "Firing now: "
            @for (index, policy) in firing.iter().take(MAX_LISTED).enumerate() { @if index > 0 { ", " } (named_link("policy", policy)) }
            @if firing.len() > MAX_LISTED { " and " a href="policies?show=firing" { (firing.len() - MAX_LISTED) " more" } }
        } }
    }
}
