//! The newest races and deadlocks, each as a timeline of its runs.

use axum::response::Response;
use maud::html;

use crate::{
    context::{Context, Page},
    parts::{empty, or_failure},
};
use quorate_api::{charts::HazardsPage, routes};
use quorate_client::{ReplicaClient, answers::fetch_page_up_to};
use quorate_html::hazard::hazard_card;
use quorate_lineage::Hazard;

/// The number of hazards that are taken from each replica, and that are shown.
const MAX_HAZARDS: usize = 100;
const MAX_PAGE_BYTES: usize = 8 * 1024 * 1024;
/// The longest timeline that is shown. An honest replica's are shorter.
const MAX_TIMELINE_ENTRIES: usize = 1000;

/// Serves the page of races and deadlocks, merged from the replicas' lists.
pub(crate) async fn show(context: Context) -> Response {
    let ask = |replica: ReplicaClient| async move {
        fetch_page_up_to::<HazardsPage>(&replica, routes::HAZARDS, MAX_PAGE_BYTES).await
    };
    let answers = context.responding().replicas.ask_all(ask, |page| page.hazards.is_empty()).await;
    let list = answers.as_ref().map(|answers| {
        let hazards = merge_hazards(answers.by_url.iter().map(|(_, page)| page), answers.needed);
        html! {
            @if hazards.is_empty() { section.card {
                (empty("No races or deadlocks since the replicas started. They are found in OpenLineage events, which docs/hazards.md shows how to send."))
            } }
            @for (hazard, count) in hazards.iter().take(MAX_HAZARDS) { (hazard_card(hazard, &html! { (context.trust(*count)) })) }
        }
    });
    context.respond("hazards", Ok(Page::new("Hazards", html! { h1 { "Hazards" } (or_failure(list)) })))
}

/// Returns each distinct hazard with the number of replicas that report it. Those that `needed` replicas
/// report come first, and each of the two groups is sorted newest first. Oversized lists are truncated, and
/// hazards with oversized timelines are dropped.
fn merge_hazards<'a>(
    pages: impl Iterator<Item = &'a HazardsPage>,
    needed: usize,
) -> Vec<(&'a Hazard, usize)> {
    let lists = Vec::from_iter(pages.map(|page| &page.hazards[..page.hazards.len().min(MAX_HAZARDS)]));
    let mut hazards: Vec<(&Hazard, usize)> = Vec::new();
    for hazard in lists.iter().copied().flatten() {
        // Only a faulty replica sends such a long timeline.
        let is_oversized = hazard.timeline.len() > MAX_TIMELINE_ENTRIES;
        if is_oversized || hazards.iter().any(|(known, _)| *known == hazard) {
            continue;
        }
        let reported_by = lists.iter().filter(|list| list.contains(hazard)).count();
        hazards.push((hazard, reported_by));
    }
    // Claims come last, so that one replica cannot push confirmed hazards out of view.
    hazards.sort_by_key(|(hazard, reported_by)| {
        let is_claim = *reported_by < needed;
        let ended_at = hazard.timeline.last().map(|last| last.at_ms);
        (is_claim, std::cmp::Reverse(ended_at))
    });
    hazards
}
