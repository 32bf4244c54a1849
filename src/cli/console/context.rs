//! The state for handling a console request, and the pages shown while data is loading or unavailable.

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use maud::{Markup, html};
use std::{convert::Infallible, sync::Arc};
use tokio::sync::Mutex;

use super::{
    agreement::Agreement,
    parts::{Trust, notice, prose},
    source::{Link, Source, View},
};
use crate::output::CliOutput;
use quorate_client::pending_plan::PlanDescriber;
use quorate_documents::{genesis::Genesis, root::Operator};
use quorate_html::Tone;

/// The state shared by all console requests.
pub(super) struct Console {
    pub(super) source: Source,
    pub(super) is_read_only: bool,
    pub(super) plans: Mutex<PlanDescriber>,
    /// The output to which signed requests are logged.
    pub(super) output: CliOutput,
}

/// The state for handling one page request.
pub(super) struct Context {
    pub(super) console: Arc<Console>,
    pub(super) link: Arc<Link>,
    /// `None` until the first view has been fetched.
    pub(super) view: Option<Arc<View>>,
}

/// A page's own content.
pub(super) struct Page {
    pub(super) title: String,
    /// The part above `content` that is never replaced, because it has input fields.
    pub(super) fixed: Markup,
    pub(super) content: Markup,
    pub(super) status: StatusCode,
    /// Whether the browser keeps `content` up to date.
    pub(super) is_live: bool,
}

/// A view in which the replicas have confirmed the configuration.
#[derive(Clone, Copy)]
pub(super) struct Loaded<'a> {
    pub(super) view: &'a View,
    pub(super) agreement: &'a Agreement,
    pub(super) genesis: &'a Genesis,
}

impl Page {
    pub(super) fn new(title: impl Into<String>, content: Markup) -> Self {
        Self { title: title.into(), fixed: html! {}, content, status: StatusCode::OK, is_live: true }
    }

    pub(super) fn error(status: StatusCode, title: &str, message: &str) -> Self {
        let content = html! { div.narrow { h1 { (title) } (notice(Tone::Bad, &prose(message))) } };
        Self { status, ..Self::new(title, content) }
    }
}

impl FromRequestParts<Arc<Console>> for Context {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, console: &Arc<Console>) -> Result<Self, Infallible> {
        // A stop must not wait for a view.
        let is_urgent = parts.uri.path().ends_with("/confirm");
        let (link, view) = if is_urgent { console.source.latest() } else { console.source.fresh().await };
        Ok(Self { console: Arc::clone(console), link, view })
    }
}

impl Context {
    /// Returns the operator as whom the console signs.
    pub(super) fn operator(&self) -> Option<&Operator> {
        self.link.operator().filter(|_| !self.console.is_read_only)
    }

    /// Returns how far something can be trusted that this many replicas report.
    pub(super) fn trust(&self, count: usize) -> Trust {
        Trust::Reported { count, needed: self.link.replicas.needed, asked: self.link.replicas.urls.len() }
    }

    /// Returns a link to the replicas that last sent their status, or to all if none did.
    pub(super) fn responding(&self) -> Link {
        let responding = self.view.as_ref().map(|view| view.responding());
        responding.filter(|it| !it.replicas.urls.is_empty()).unwrap_or_else(|| Link::clone(&self.link))
    }

    /// Returns the view, or a placeholder page while it is still loading.
    pub(super) fn view(&self) -> Result<&View, Box<Page>> {
        self.view.as_deref().ok_or_else(|| {
            let content = html! { p.empty role="status" { "Asking the replicas…" } };
            Box::new(Page { status: StatusCode::ACCEPTED, ..Page::new("Loading", content) })
        })
    }

    /// Returns the view with its configuration, or a page that explains why it is unavailable.
    pub(super) fn loaded(&self) -> Result<Loaded<'_>, Box<Page>> {
        let view = self.view()?;
        let loaded = view.agreement.as_ref().zip(view.genesis());
        loaded.map(|(agreement, genesis)| Loaded { view, agreement, genesis }).ok_or_else(|| {
            let errors = view.statuses.iter().filter_map(|it| Some(format!("\n{}: {}", it.url, it.response.as_ref().err()?)));
            let message = format!(
                "Fewer than {} replicas give the same answer. The console keeps trying. Check their addresses, or run `quorate doctor`.\n{}",
                self.link.replicas.needed,
                String::from_iter(errors)
            );
            Box::new(Page::error(StatusCode::SERVICE_UNAVAILABLE, "The cluster cannot be reached", &message))
        })
    }
}
