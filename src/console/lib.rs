//! The web console, which runs on the operator's own machine.
//!
//! This process asks the replicas, verifies and signs, with the same code as the command line. The browser only
//! displays. Invariant: what is shown is marked as verified, confirmed or one replica's claim, and nothing is signed
//! that differs from what a confirmation page showed.

mod actions;
mod agreement;
mod context;
mod error;
mod guard;
mod history;
mod layout;
mod pages;
mod parts;
mod source;
mod waiting;
mod watcher;

pub use error::ConsoleError;

use axum::{Router, http::header, middleware, routing::get};
use serde::Serialize;
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};
use tokio::{
    sync::{Mutex, watch},
    task::{JoinError, JoinHandle},
};

use self::{
    context::Console,
    source::{Link, Source},
    watcher::WatcherLink,
};
use quorate_client::{ClusterAccess, Progress, ProgressLevel, operator::RequestCommittedEvent};
use quorate_config::key_file::random_secret_key;
use quorate_runtime::http::server;
use quorate_types::Digest;

/// The cluster that a console shows, and what the console may do.
#[derive(Debug)]
pub struct ConsoleSettings {
    /// It must name a root.
    pub access: ClusterAccess,
    /// The file with the URL of the team's watcher, which changes at each start.
    pub watcher_url_file: Option<PathBuf>,
    /// The port on 127.0.0.1, or 0 for any free one.
    pub port: u16,
    /// Whether to offer no actions, and use the key only to connect.
    pub is_read_only: bool,
    /// The receiver of warnings.
    pub progress: Progress,
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "console_ready")]
pub struct RunningConsole {
    /// The address for the browser. It contains the secret that allows signing.
    pub url: String,
    /// The operator whose key signs, unless the console is read-only.
    pub operator: Option<String>,
    #[serde(skip)]
    stop: watch::Sender<bool>,
    #[serde(skip)]
    server: JoinHandle<()>,
}

impl RunningConsole {
    /// Starts serving, and calls `on_commit` for each request that the console gets committed. The replicas are
    /// asked only while a browser shows a page.
    pub async fn start(
        settings: ConsoleSettings,
        on_commit: impl Fn(&RequestCommittedEvent) + Send + Sync + 'static,
    ) -> Result<Self, ConsoleError> {
        let ConsoleSettings { access, watcher_url_file, port, is_read_only, progress } = settings;
        let link = Link::open(&access, None).await?;
        link.check_replica_count()?;
        if link.signer.is_some() && link.operator().is_none() && !is_read_only {
            let warning = "this key does not belong to any operator in the root, so the console is read-only";
            progress.report(ProgressLevel::Warning, warning);
        }
        let operator =
            if is_read_only { None } else { link.operator().map(|operator| operator.name.clone()) };
        let listener = server::listen(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
        let address = listener.local_addr()?;
        // The secret is the first segment of every address. Its 32 hexadecimal digits are 128 random bits.
        let random = Digest::of(&random_secret_key()?.to_seed()[..]);
        let secret = format!("{:.32}", random.to_string());
        let console = Console {
            watcher: watcher_url_file.map(|file| WatcherLink::new(file, &access)).transpose()?,
            source: Source::start(access, link),
            is_read_only,
            plans: Mutex::default(),
            changes: Mutex::default(),
            progress,
            on_commit: Box::new(on_commit),
        };
        let (stop, stopping) = watch::channel(false);
        let server = tokio::spawn(server::serve(listener, router(console, &secret), stopping));
        Ok(Self { url: format!("http://{address}/{secret}/"), operator, stop, server })
    }

    /// Finishes the requests in flight, and stops serving.
    pub async fn stop(self) -> Result<(), JoinError> {
        self.stop.send_replace(true);
        self.server.await
    }
}

/// Builds the console's routes, behind the check of `secret`.
///
/// Every path is one step below the secret, so that all links are relative and no page contains the secret.
fn router(console: Console, secret: &str) -> Router {
    let asset = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(header::CONTENT_TYPE, kind)], text) })
    };
    Router::new()
        .route("/{secret}/", get(pages::overview::show))
        .route("/{secret}/silence", get(pages::pipelines::ask).post(pages::pipelines::silence))
        .route("/{secret}/targets", get(pages::lists::targets))
        .route("/{secret}/policies", get(pages::lists::policies))
        .route("/{secret}/target", get(pages::detail::target))
        .route("/{secret}/policy", get(pages::detail::policy))
        .route("/{secret}/plan", get(pages::plan::show))
        .route("/{secret}/review", get(pages::review::show))
        .route("/{secret}/committee", get(pages::committee::show))
        .route("/{secret}/hazards", get(pages::hazards::show))
        .route("/{secret}/confirm", get(actions::show).post(actions::sign))
        .route("/{secret}/style.css", asset("text/css; charset=utf-8", quorate_html::STYLE_SHEET))
        .route("/{secret}/live.js", asset("text/javascript; charset=utf-8", include_str!("live.js")))
        .route("/{secret}/icon.svg", asset("image/svg+xml", include_str!("icon.svg")))
        .fallback(pages::not_found)
        .with_state(Arc::new(console))
        .layer(middleware::from_fn_with_state(Digest::of(secret.as_bytes()), guard::check))
}
