//! The HTML and SVG that the console and the reports share: the style sheet, charts and hazard timelines.
//!
//! It fetches and decides nothing. Invariant: text is always escaped, and no markup has a script, an inline style or
//! the address of another server.

pub mod chart;
pub mod hazard;

use maud::{DOCTYPE, Html, html};

use quorate_explain::text::{escape_lines, format_date};
use quorate_types::UnixMillis;

/// The style sheet, for light and dark themes.
pub const STYLE_SHEET: &str = include_str!("style.css");

/// How much attention something needs. Each tone has a symbol as well as a colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    /// Something is broken or stopped.
    Bad,
    /// Something needs attention.
    Warning,
    /// Something is in progress.
    Active,
    /// Something works.
    Good,
    /// Nothing is happening.
    Quiet,
}

impl Tone {
    /// Returns the name of the CSS class.
    #[must_use]
    pub const fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warning => "warning",
            Self::Active => "active",
            Self::Good => "good",
            Self::Quiet => "quiet",
        }
    }
}

/// Returns a short label with the symbol and the colour of a tone.
#[must_use]
pub fn badge(tone: Tone, text: &str) -> Html {
    html! { span.badge.(tone.class()) { (text) } }
}

#[must_use]
pub fn date(at: UnixMillis) -> Html {
    html! { time { (format_date(at)) } }
}

/// Returns a table that scrolls sideways in a narrow window. `rows` are its `tr` elements.
#[must_use]
pub fn table(headings: &[&str], rows: &Html) -> Html {
    html! {
        div.scroll { table {
            thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
            tbody { (rows) }
        } }
    }
}

/// Returns a whole document. Control characters are made visible, so that a name cannot reverse the text around it.
#[must_use]
pub fn document(title: &str, head: &Html, body: &Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · quorate" }
                (head)
            }
            body { (body) }
        }
    };
    escape_lines(&page.into_string()).into_owned()
}

/// Returns a report: a document that needs no other file.
#[must_use]
pub fn report(title: &str, content: &Html) -> String {
    standalone_page(title, "report", None, content)
}

/// Returns a document like [`report`], which the browser loads again every `refresh_seconds`.
#[must_use]
pub fn live_page(title: &str, refresh_seconds: u64, content: &Html) -> String {
    standalone_page(title, "watch", Some(refresh_seconds), content)
}

/// Returns a page that needs no other file, and may load none. `kind` is shown in its header, and
/// `refresh_seconds` makes the browser reload it.
fn standalone_page(title: &str, kind: &str, refresh_seconds: Option<u64>, content: &Html) -> String {
    let head = html! {
        @if let Some(seconds) = refresh_seconds { meta http-equiv="refresh" content=(seconds); }
        meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'";
        style { (Html::from_already_escaped_const(STYLE_SHEET)) }
    };
    let body = html! {
        header.bar { span.brand { "quorate" } span.muted { (kind) } }
        main { h1 { (title) } (content) }
    };
    document(title, &head, &body)
}

#[cfg(test)]
mod tests {
    #[test]
    fn markup_and_control_characters_in_a_title_stay_text() {
        let page = super::report("<b>a\u{202e}b", &maud::html! {});
        assert!(page.contains(r"<h1>&lt;b&gt;a\u{202e}b</h1>"), "{page}");
    }
}
