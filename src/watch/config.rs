//! A watcher's file: its engines, where its pages go, and what a team needs from its pipelines.
//!
//! `quorate scan` reads only the last from it. Invariant: an unknown key, and a table that sets nothing, are errors.

mod engine;
mod queries;
#[cfg(test)]
mod tests;

pub use engine::{EngineName, EngineSettings};
pub use queries::PrometheusSettings;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use toml::Spanned;

use self::{
    engine::{RawEngine, read_engines},
    queries::{RawPrometheus, RawQuery, read_queries},
};
use quorate_api::listener::ListenerConfig;
use quorate_pager::{DestinationText, PagerSettings, PagerText, RouteText};
use quorate_pipelines::{Override, Settings};
use quorate_runtime::{
    config_file::{ConfigError, ConfigText, DurationText},
    http::server::TlsFiles,
    text_file,
};
use quorate_types::SourceId;

/// A file with every key, its default and the reason for it.
pub const WATCH_EXAMPLE: &str = include_str!("watch.example.toml");

/// A file that has been checked. The files that it names have not been read, and their paths are complete.
#[derive(Debug, Default)]
pub struct WatchFile {
    pub engines: Vec<EngineSettings>,
    pub overrides: Vec<Override>,
    /// It is `None` without queries.
    pub prometheus: Option<PrometheusSettings>,
    pub state_dir: Option<PathBuf>,
    pub http: Option<SocketAddr>,
    pub listener: ListenerConfig,
    pub metrics_to: Option<String>,
    pub source: Option<SourceId>,
    pub replica: Option<String>,
    pub metrics_ca_file: Option<PathBuf>,
    pub metrics_token_file: Option<PathBuf>,
    pub webhook_url_file: Option<PathBuf>,
    path: PathBuf,
    text: String,
    raw: RawFile,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    state_dir: Option<PathBuf>,
    http: Option<SocketAddr>,
    tls_certificate: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tokens: Option<PathBuf>,
    metrics_to: Option<String>,
    source: Option<SourceId>,
    replica: Option<String>,
    metrics_ca_file: Option<PathBuf>,
    metrics_token_file: Option<PathBuf>,
    webhook_url_file: Option<PathBuf>,
    heartbeat_url_file: Option<PathBuf>,
    heartbeat_url_env: Option<String>,
    send_error_text: Option<bool>,
    #[serde(default)]
    engine: Vec<Spanned<RawEngine>>,
    #[serde(default)]
    destination: Vec<Spanned<DestinationText>>,
    #[serde(default)]
    route: Vec<RouteText>,
    #[serde(default)]
    pipeline: Vec<Spanned<RawOverride>>,
    prometheus: Option<RawPrometheus>,
    #[serde(default)]
    query: Vec<RawQuery>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOverride {
    name: Option<String>,
    tag: Option<String>,
    owner: Option<String>,
    deadline: Option<Spanned<DurationText>>,
    every: Option<Spanned<DurationText>>,
    ignore: Option<bool>,
    min_allowance: Option<Spanned<DurationText>>,
    min_period: Option<Spanned<DurationText>>,
}

impl WatchFile {
    /// Returns whether a file has keys that only a watcher's file has. An unreadable file has none.
    #[must_use]
    pub fn is_watch_file(path: &Path) -> bool {
        let Ok(text) = text_file::read(path) else { return false };
        // Look at the lines first, so that a file with a syntax error can still be recognized.
        let has_line = |name: &str| text.lines().any(|line| line.replace([' ', '\t'], "").starts_with(name));
        let has_destination = has_line("[[destination]]") || has_line("webhook_url_file=");
        let has_watcher_key = has_line("metrics_to=") || has_line("[[query]]");
        // An agent's file has `state_dir` too, but no destinations for pages.
        if has_watcher_key || (has_line("state_dir=") && has_destination) {
            return true;
        }
        if !has_line("[[engine]]") && !has_line("[[pipeline]]") {
            return false;
        }
        // An agent's file has `[[engine]]` tables too, so their keys must decide.
        has_watcher_tables(&text)
    }

    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = text_file::read(path).map_err(|error| {
            ConfigError::for_whole_file(&path.display().to_string(), format!("cannot be read: {error}"))
        })?;
        Self::parse(path, &text)
    }

    /// Checks the text of the file at `path`. Relative paths in it start at its directory.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let name = path.display().to_string();
        let source = ConfigText { file: &name, text };
        let raw = source.parse::<RawFile>()?;
        let directory = path.with_file_name("");
        let resolve = |file: &Option<PathBuf>| file.as_ref().map(|file| directory.join(file));
        if raw.tls_certificate.is_some() != raw.tls_key.is_some() {
            return Err(ConfigError::for_whole_file(
                &name,
                "set both `tls_certificate` and `tls_key`, or neither",
            ));
        }
        if raw.heartbeat_url_file.is_some() && raw.heartbeat_url_env.is_some() {
            return Err(ConfigError::for_whole_file(
                &name,
                "set either `heartbeat_url_file` or `heartbeat_url_env`, not both",
            ));
        }
        let tls = resolve(&raw.tls_certificate).zip(resolve(&raw.tls_key));
        Ok(Self {
            engines: read_engines(&raw.engine, source, &directory)?,
            overrides: raw
                .pipeline
                .iter()
                .map(|table| read_override(table, source))
                .collect::<Result<_, _>>()?,
            prometheus: read_queries(raw.prometheus.as_ref(), &raw.query, source, &directory)?,
            state_dir: resolve(&raw.state_dir),
            http: raw.http,
            listener: ListenerConfig {
                tls: tls.map(|(certificate, key)| TlsFiles { certificate, key }),
                tokens: resolve(&raw.tokens),
            },
            metrics_to: raw.metrics_to.clone(),
            source: raw.source.clone(),
            replica: raw.replica.clone(),
            metrics_ca_file: resolve(&raw.metrics_ca_file),
            metrics_token_file: resolve(&raw.metrics_token_file),
            webhook_url_file: raw.webhook_url_file.clone(),
            path: path.to_owned(),
            text: text.to_owned(),
            raw,
        })
    }

    /// Returns the source under which the gauges are posted.
    #[must_use]
    pub fn source_or_default(&self) -> SourceId {
        self.source.clone().unwrap_or_else(|| SourceId::new("watch").expect("the name is valid"))
    }

    /// Checks the destinations and routes, without reading their secrets.
    pub fn check_delivery(&self) -> Result<(), ConfigError> {
        self.pager_text(&self.path.display().to_string()).check()
    }

    /// Checks the destinations and routes, and reads their secrets.
    pub fn read_delivery(&self) -> Result<PagerSettings, ConfigError> {
        self.pager_text(&self.path.display().to_string()).read(&self.path.with_file_name(""))
    }

    pub(crate) fn routes(&self) -> Vec<quorate_paging::Route> {
        self.raw.route.iter().map(RouteText::to_route).collect()
    }

    fn pager_text<'a>(&'a self, file: &'a str) -> PagerText<'a> {
        PagerText {
            source: ConfigText { file, text: &self.text },
            destinations: &self.raw.destination,
            routes: &self.raw.route,
            webhook_url_file: self.webhook_url_file.as_deref(),
            heartbeat_url_file: self.raw.heartbeat_url_file.as_deref(),
            heartbeat_url_env: self.raw.heartbeat_url_env.as_deref(),
            send_error_text: self.raw.send_error_text,
        }
    }
}

/// Returns whether a TOML file has a `[[pipeline]]` table, or an `[[engine]]` table of a watcher. A syntax error counts
/// as no match, because every kind of file reports it in the same way.
fn has_watcher_tables(text: &str) -> bool {
    let table = toml::from_str::<toml::Table>(text).unwrap_or_default();
    let mut engines = table.get("engine").and_then(toml::Value::as_array).into_iter().flatten();
    // An agent's file has `[[engine]]` tables too, but without `type` or `url`.
    table.contains_key("pipeline") || engines.any(|engine| engine.get("type").or(engine.get("url")).is_some())
}

/// Checks a `[[pipeline]]` table, which must have at least one setting besides its selectors.
fn read_override(table: &Spanned<RawOverride>, source: ConfigText<'_>) -> Result<Override, ConfigError> {
    let duration = |text: &Option<Spanned<DurationText>>| {
        let Some(text) = text else { return Ok(None) };
        let DurationText(duration) = *text.get_ref();
        if duration < Settings::MIN_DURATION {
            return Err(source.error(text.span(), "the duration must be at least 1s"));
        }
        Ok(Some(duration))
    };
    let RawOverride { name, tag, owner, deadline, every, ignore, min_allowance, min_period } =
        table.get_ref();
    let settings = Override {
        deadline: duration(deadline)?,
        every: duration(every)?,
        ignore: *ignore,
        min_allowance: duration(min_allowance)?,
        min_period: duration(min_period)?,
        ..Override::default()
    };
    if settings == Override::default() {
        return Err(
            source.error(table.span(), "this table sets nothing; add `deadline`, `every` or `ignore`")
        );
    }
    Ok(Override { name: name.clone(), tag: tag.clone(), owner: owner.clone(), ..settings })
}
