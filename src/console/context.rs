//! The state for handling a console request, and the pages shown while data is loading or unavailable.

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use maud::{Html, html};
use std::{collections::BTreeMap, convert::Infallible, sync::Arc};
use tokio::sync::Mutex;

use super::{
    agreement::Agreement,
    parts::{Trust, notice, prose},
    source::{Link, Source, View},
    watcher::WatcherLink,
};
use quorate_client::{Progress, operator::RequestCommittedEvent, pending_plan::PlanDescriber};
use quorate_documents::{genesis::Genesis, root::Operator};
use quorate_html::Tone;
use quorate_types::Digest;

/// The state shared by all console requests.
pub(crate) struct Console {
    pub(crate) source: Source,
    pub(crate) watcher: Option<WatcherLink>,
    pub(crate) is_read_only: bool,
    pub(crate) plans: Mutex<PlanDescriber>,
    /// What waiting plans and policy changes would change, by the digests of the policies in force and of the item.
    pub(crate) changes: Mutex<BTreeMap<(Digest, Digest), String>>,
    pub(crate) progress: Progress,
    pub(crate) on_commit: Box<dyn Fn(&RequestCommittedEvent) + Send + Sync>,
}

/// The state for handling one page request.
pub(crate) struct Context {
    pub(crate) console: Arc<Console>,
    pub(crate) link: Arc<Link>,
    /// `None` until the first view has been fetched.
    pub(crate) view: Option<Arc<View>>,
}

pub(crate) struct Page {
    pub(crate) title: String,
    /// The part above `content` that is never replaced, because it has input fields.
    pub(crate) fixed: Html,
    pub(crate) content: Html,
    pub(crate) status: StatusCode,
    /// Whether the browser keeps `content` up to date.
    pub(crate) is_live: bool,
}

/// A view in which the replicas have confirmed the configuration.
#[derive(Clone, Copy)]
pub(crate) struct Loaded<'a> {
    pub(crate) view: &'a View,
    pub(crate) agreement: &'a Agreement,
    pub(crate) genesis: &'a Genesis,
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, content: Html) -> Self {
        Self { title: title.into(), fixed: html! {}, content, status: StatusCode::OK, is_live: true }
    }

    pub(crate) fn error(status: StatusCode, title: &str, message: &str) -> Self {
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
    pub(crate) fn operator(&self) -> Option<&Operator> {
        if self.console.is_read_only { None } else { self.link.operator() }
    }

    /// Returns how far something can be trusted that this many replicas report.
    pub(crate) fn trust(&self, count: usize) -> Trust {
        Trust::Reported { count, needed: self.link.replicas.needed, asked: self.link.replicas.urls.len() }
    }

    /// Returns a link to the replicas that last sent their status, or to all if none did.
    pub(crate) fn responding(&self) -> Link {
        match self.view.as_ref().map(|view| view.responding()) {
            Some(link) if !link.replicas.urls.is_empty() => link,
            Some(_) | None => Link::clone(&self.link),
        }
    }

    /// Returns the view, or a placeholder page while it is still loading.
    pub(crate) fn view(&self) -> Result<&View, Box<Page>> {
        self.view.as_deref().ok_or_else(|| {
            let content = html! { p.empty role="status" { "Asking the replicas…" } };
            Box::new(Page { status: StatusCode::ACCEPTED, ..Page::new("Loading", content) })
        })
    }

    /// Returns the view with its configuration, or a page that explains why it is unavailable.
    pub(crate) fn loaded(&self) -> Result<Loaded<'_>, Box<Page>> {
        let view = self.view()?;
        if let Some(agreement) = &view.agreement
            && let Some(genesis) = view.genesis()
        {
            return Ok(Loaded { view, agreement, genesis });
        }
        let mut message = format!(
            "Fewer than {} replicas give the same answer. The console keeps trying. Check their addresses, or run `quorate doctor`.\n",
            self.link.replicas.needed
        );
        for line in &view.statuses {
            if let Err(error) = &line.response {
                message += &format!("\n{}: {error}", line.url);
            }
        }
        Err(Box::new(Page::error(StatusCode::SERVICE_UNAVAILABLE, "The cluster cannot be reached", &message)))
    }
}
