//! `quorate console`: serves a web console on the operator's own machine.
//!
//! This process asks the replicas, verifies and signs, with the same code as the other commands. The browser only
//! displays. Invariant: what is shown is marked as verified, confirmed or one replica's claim, and nothing is signed
//! that differs from what a confirmation page showed.

mod actions;
mod agreement;
mod context;
mod guard;
mod history;
mod layout;
mod pages;
mod parts;
mod source;
mod waiting;

use axum::{Router, http::header, middleware, routing::get};
use serde::Serialize;
use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};
use tokio::{
    sync::{Mutex, watch},
    task::JoinHandle,
};

use self::{
    context::Console,
    source::{Link, Source},
};
use crate::{ExitCode, Failure, common::connection::ClusterFlags, output::CliOutput};
use quorate_config::key_file::random_secret_key;
use quorate_runtime::{http::server, lifecycle::wait_for_shutdown_request};
use quorate_types::Digest;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate console
      use the root and the key of your profile
  quorate console --root root.json --operator-key operator.key
  quorate console --root root.json --replica https://10.0.0.1:8100 --replica https://10.0.0.2:8100
      without a key, the console is read-only; this needs a root without API addresses, or a token

Open the printed address in a browser on this machine. It contains a secret that lasts until the console exits. Anyone on \
this machine who has the address can sign with your key, so do not share it. docs/console.md describes the pages.

Exit codes: 0 shut down on request, 1 the port is in use, 2 no root is pinned or too few replicas are listed, 4 the key \
cannot be used or the replicas refuse it.";

/// Serve a web console on this machine: health, charts, reviews and stops
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct ConsoleArgs {
    /// The port on 127.0.0.1 [default: one that the system picks]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub(crate) port: u16,
    /// Offer no actions, and use the key only to connect
    #[arg(long)]
    pub(crate) read_only: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
}

/// A console that is being served.
#[derive(Serialize)]
#[serde(tag = "event", rename = "console_ready")]
pub(crate) struct RunningConsole {
    pub(crate) url: String,
    /// The operator whose key signs, unless the console is read-only.
    operator: Option<String>,
    #[serde(skip)]
    server: (watch::Sender<bool>, JoinHandle<()>),
}

pub(crate) async fn run(arguments: ConsoleArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let console = start(arguments, output).await?;
    output.event(&console)?;
    wait_for_shutdown_request().await;
    let (stop, server) = console.server;
    stop.send_replace(true);
    server.await.map_err(Failure::operation_error)?;
    Ok(ExitCode::Done)
}

/// Starts serving. The replicas are asked only while a browser shows a page.
pub(crate) async fn start(arguments: ConsoleArgs, output: CliOutput) -> Result<RunningConsole, Failure> {
    let ConsoleArgs { port, read_only, cluster } = arguments;
    let link = Link::open(&cluster, None).await?;
    link.check_replica_count()?;
    if link.signer.is_some() && link.operator().is_none() && !read_only {
        output.warn("this key does not belong to any operator in the root, so the console is read-only")?;
    }
    let operator = link.operator().filter(|_| !read_only).map(|it| it.name.clone());
    let listener = server::listen(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .await
        .map_err(Failure::operation_error)?;
    let address = listener.local_addr().map_err(Failure::operation_error)?;
    let seed = random_secret_key().map_err(Failure::operation_error)?.to_seed();
    let secret = format!("{:.32}", Digest::of(&seed[..]).to_string());
    let console = Console {
        source: Source::start(cluster, link),
        is_read_only: read_only,
        plans: Mutex::default(),
        output,
    };
    let (stop, stopping) = watch::channel(false);
    let server = tokio::spawn(server::serve(listener, router(console, &secret), stopping));
    Ok(RunningConsole { url: format!("http://{address}/{secret}/"), operator, server: (stop, server) })
}

/// Every path is one step below the secret, so that all links are relative and no page contains the secret.
fn router(console: Console, secret: &str) -> Router {
    let asset = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(header::CONTENT_TYPE, kind)], text) })
    };
    Router::new()
        .route("/{secret}/", get(pages::overview::show))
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

impl fmt::Display for RunningConsole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.operator {
            Some(operator) => write!(f, "console, signing as {operator}: {}", self.url),
            None => write!(f, "console, read-only: {}", self.url),
        }
    }
}
