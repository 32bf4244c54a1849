//! The page of everything that waits for operators.

use axum::{
    extract::{Query, rejection::QueryRejection},
    response::Response,
};
use maud::html;
use serde::Deserialize;

use super::parameters;
use crate::{
    context::{Context, Page},
    parts::{card, empty, first_row, notice, paged},
    waiting::{Waiting, all_items, describe_changes, review_table},
};
use quorate_html::Tone;

#[derive(Deserialize)]
pub(crate) struct ReviewQuery {
    #[serde(default)]
    page: usize,
}

/// Serves the list of what waits for a signature, split by whether this operator can add one.
pub(crate) async fn show(context: Context, query: Result<Query<ReviewQuery>, QueryRejection>) -> Response {
    let build = async {
        let query = parameters(query)?;
        let loaded = context.loaded()?;
        let (mut mine, mut others): (Vec<_>, Vec<_>) =
            all_items(loaded, context.operator()).into_iter().partition(|item| item.needs_me);
        // Fetching what an item would change is costly, so skip the items of earlier pages.
        for items in [&mut mine, &mut others] {
            let first = first_row(items.len(), query.page);
            describe_changes(&context, loaded, &mut items[first..]).await;
        }
        let list = |items: &[Waiting]| {
            let (shown, links) = paged(items, query.page, "review", &[]);
            html! { @if items.is_empty() { (empty("Nothing needs a signature.")) } @else { (review_table(&context, shown)) (links) } }
        };
        let content = html! {
            h1 { "Review" }
            @if loaded.view.proposals.is_none() { (notice(Tone::Warning, &html! { "Too few replicas agree on the proposals, so none are listed." })) }
            (card(if context.operator().is_some() { "Waiting for you" } else { "Waiting for operators" }, &html! {}, &list(&mine)))
            @if !others.is_empty() { (card("Waiting for others", &html! {}, &list(&others))) }
        };
        Ok(Page::new("Review", content))
    };
    context.respond("review", build.await)
}
