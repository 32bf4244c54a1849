//! The frame around every page: navigation, the stop button, and the notices about stale or unconfirmed data.

use axum::response::{self, IntoResponse, Response};
use maud::{Html, html};

use super::{
    context::{Context, Page},
    parts::notice,
    waiting::items_to_review,
};
use quorate_documents::genesis::Genesis;
use quorate_explain::text::{format_count, format_date, format_time};
use quorate_html::{Tone, document};

/// The path and the name of each section.
const SECTIONS: [(&str, &str); 6] = [
    (".", "Overview"),
    ("targets", "Targets"),
    ("policies", "Policies"),
    ("review", "Review"),
    ("committee", "Committee"),
    ("hazards", "Hazards"),
];

impl Context {
    /// Puts the frame around a page. `section` is the path of the section that it belongs to.
    pub(crate) fn respond(&self, section: &str, page: Result<Page, Box<Page>>) -> Response {
        // An error is a page too. If `is_live` is set, a script refreshes `content`, but never `fixed`.
        let Page { title, fixed, content, status, is_live } = page.unwrap_or_else(|page| *page);
        let head = html! {
            link rel="stylesheet" href="style.css";
            link rel="icon" href="icon.svg";
            script src="live.js" defer {}
        };
        let body = html! {
            a.skip href="#main" { "Skip to the content" }
            header.bar {
                span.brand { "quorate" }
                (self.navigation(section))
                span.muted { (self.operator().map_or("read-only", |operator| &operator.name)) }
                @if self.operator().is_some() { a.button.bad href="confirm?action=stop" { "Stop all" } }
            }
            main #main tabindex="-1" {
                p.notice.bad #offline role="alert" hidden {
                    "The console does not respond, so this page is out of date. If you restarted it, open its new address."
                }
                (fixed)
                div data-live[is_live] { @if is_live { (self.warnings()) } (content) }
                footer { (self.footer()) }
            }
        };
        (status, response::Html(document(&title, &head, &body))).into_response()
    }

    /// Returns the links to the sections that the cluster uses, and to the `current` one.
    fn navigation(&self, current: &str) -> Html {
        let waiting_count = self.loaded().map_or(0, |loaded| items_to_review(loaded, self.operator()).len());
        let sections = SECTIONS.into_iter().filter(|(path, _)| *path == current || self.uses(path));
        html! {
            nav aria-label="Sections" {
                @for (path, name) in sections {
                    a href=(path) aria-current=[(path == current).then_some("page")] {
                        (name)
                        @if path == "review" && waiting_count > 0 { " (" (waiting_count) ")" }
                    }
                }
            }
        }
    }

    /// Returns whether the console's section with this path is relevant to the cluster. Only `committee`,
    /// `hazards` and `review` are optional.
    pub(crate) fn uses(&self, section: &str) -> bool {
        let root = self.link.roots.newest_root();
        let genesis = self.view.as_ref().and_then(|view| view.genesis());
        match section {
            "committee" => root.committee().size().replicas() > 1,
            "hazards" => genesis.is_some_and(reads_lineage),
            "review" => {
                let has_several_operators = root.operators().iter().count() > 1;
                let has_waiting_items =
                    || self.loaded().is_ok_and(|loaded| !items_to_review(loaded, None).is_empty());
                has_several_operators || genesis.is_some_and(needs_approvals) || has_waiting_items()
            }
            _ => true,
        }
    }

    pub(crate) fn quorum_warning(&self) -> Html {
        html! { @if self.view.as_ref().is_some_and(|view| view.lacks_quorum()) {
            (notice(Tone::Bad, &html! { "The replicas report that the quorum is lost. Until it is back, no plan, stop or approval can be committed. To stop all changes, stop the agents." }))
        } }
    }

    /// Returns the notices about a page's data as a whole, such as that it is outdated, or that too few
    /// replicas answered.
    fn warnings(&self) -> Html {
        let Some(view) = &self.view else { return html! {} };
        let responding = view.agreement.as_ref().map_or(0, |agreement| agreement.answered);
        // If no replica responds, there is no data to warn about.
        let is_below = |minimum: usize| responding > 0 && responding < minimum;
        let needed_to_confirm = self.link.replicas.needed;
        let quorum = self.link.roots.newest_root().committee().size().quorum();
        html! {
            (self.quorum_warning())
            @if view.is_outdated() {
                (notice(Tone::Warning, &html! { "This is the state at " (format_date(view.fetched_ms)) ". The console is asking the replicas again." }))
            } @else if is_below(needed_to_confirm) {
                (notice(Tone::Warning, &html! {
                    "Only " (format_count(responding, "replica")) " answered. Whatever is not marked as verified is an unconfirmed claim."
                }))
            } @else if is_below(quorum) {
                (notice(Tone::Warning, &html! {
                    "Only " (responding) " replicas answered, which is less than a quorum. Whatever they disagree on is missing or may be false."
                }))
            }
        }
    }

    /// Returns the footer's text: the cluster's ID, its epoch if it has several replicas, and when the data
    /// was fetched.
    fn footer(&self) -> String {
        let committee = self.link.roots.newest_root().committee();
        let mut footer = format!("Cluster {:.12}", committee.cluster().to_string());
        if self.uses("committee") {
            footer += &format!(" · epoch {}", committee.epoch());
        }
        if let Some(view) = &self.view {
            footer += &format!(" · updated {}", format_time(view.fetched_ms));
        }
        footer
    }
}

/// Returns whether the configuration has a proposer, or a policy whose plans need approval.
fn needs_approvals(genesis: &Genesis) -> bool {
    let mut actions = genesis.declarations().filter_map(|(policy, _)| policy.action.as_ref());
    !genesis.governance.proposers.is_empty() || actions.any(|action| action.controls.approvals.needed > 0)
}

/// Returns whether the configuration names the source of lineage events, in which hazards are found.
fn reads_lineage(genesis: &Genesis) -> bool {
    genesis.named_sources().iter().any(|source| source.as_str() == quorate_monitor::LINEAGE_SOURCE)
}
