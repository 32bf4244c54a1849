//! The pieces that several pages share: trust marks, links, cards and paging.

use maud::{Html, Output, ToHtml, html};

use quorate_client::{ClientError, Diagnosis as _, answers::with_query};
use quorate_explain::{problems::Severity, text::format_count};
use quorate_html::Tone;
use quorate_types::CycleNumber;

const PAGE_ROWS: usize = 100;

/// How far something that is shown can be trusted.
#[derive(Clone, Copy)]
pub(crate) enum Trust {
    /// This process checked signatures against the pinned root.
    Verified,
    /// `count` replicas gave this unsigned answer. `needed` of them include an honest one.
    Reported { count: usize, needed: usize, asked: usize },
}

impl Trust {
    pub(crate) const fn is_claim(self) -> bool {
        matches!(self, Self::Reported { count, needed, .. } if count < needed)
    }
}

impl ToHtml for Trust {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! { @match *self {
            Self::Verified => span.trust.verified title="The console checked the signatures against the pinned root." { "✓ verified" },
            Self::Reported { count, needed, asked } => @if count >= needed {
                span.trust title="Enough replicas agree that at least one of them is honest. They did not sign it." {
                    "confirmed " (count) "/" (asked)
                }
            } @else {
                span.trust.claimed title="Too few replicas report this to rule out a faulty one." {
                    "claim of " (format_count(count, "replica"))
                }
            },
        } });
    }
}

/// Returns text from the command-line interface, with what it has in backticks as code.
pub(crate) fn prose(text: &str) -> Html {
    // With an unpaired backtick, the whole text stays plain. Otherwise every second part is code.
    let is_balanced = text.matches('`').count().is_multiple_of(2);
    html! {
        @for (index, part) in text.splitn(if is_balanced { usize::MAX } else { 1 }, '`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

pub(crate) const fn tone_of(severity: Severity) -> Tone {
    match severity {
        Severity::Page => Tone::Bad,
        Severity::Warning => Tone::Warning,
        Severity::Note => Tone::Active,
    }
}

pub(crate) fn notice(tone: Tone, content: &Html) -> Html {
    html! { p.notice.(tone.class()) { (content) } }
}

/// Returns a section with a heading. `beside` is shown beside the heading.
pub(crate) fn card(title: &str, beside: &Html, content: &Html) -> Html {
    html! { section.card { header { h2 { (title) } (beside) } (content) } }
}

pub(crate) fn empty(text: &str) -> Html {
    html! { p.empty { (prose(text)) } }
}

/// Returns a section's content, or why it could not be fetched.
pub(crate) fn or_failure(content: Result<Html, &ClientError>) -> Html {
    content.unwrap_or_else(|error| notice(Tone::Warning, &prose(&error.describe())))
}

/// Returns the relative address of a page with these parameters.
pub(crate) fn address(path: &str, query: &[(&str, &str)]) -> String {
    with_query(path, &Vec::from_iter(query.iter().map(|(key, value)| (*key, Some((*value).to_owned())))))
}

/// Returns a link to the page of a `target` or a `policy`.
pub(crate) fn named_link(path: &str, name: &str) -> Html {
    html! { a href=(address(path, &[("name", name)])) { (name) } }
}

pub(crate) fn plan_address(target: &str, seq: CycleNumber) -> String {
    address("plan", &[("target", target), ("seq", &seq.to_string())])
}

/// Returns the index of the first row on a page of a list. A page beyond the end is the last one.
pub(crate) fn first_row(rows: usize, page: usize) -> usize {
    page.min(rows.saturating_sub(1) / PAGE_ROWS) * PAGE_ROWS
}

/// Returns the rows of one page of a list, and the links to the others.
pub(crate) fn paged<'a, T>(
    rows: &'a [T],
    page: usize,
    path: &str,
    query: &[(&str, &str)],
) -> (&'a [T], Html) {
    // Pages count from 0. A number beyond the end selects the last page.
    let page = first_row(rows.len(), page) / PAGE_ROWS;
    let first = page * PAGE_ROWS;
    let shown = first..rows.len().min(first + PAGE_ROWS);
    let link = |page: usize| address(path, &[query, &[("page", &page.to_string())]].concat());
    let links = html! {
        @if rows.len() > PAGE_ROWS { div.actions.pages {
            span.muted { (shown.start + 1) " to " (shown.end) " of " (rows.len()) }
            @if page > 0 { a.button.small href=(link(page - 1)) { "Previous" } }
            @if shown.end < rows.len() { a.button.small href=(link(page + 1)) { "Next" } }
        } }
    };
    (&rows[shown], links)
}
