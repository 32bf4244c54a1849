//! Logging to standard error as text or JSON, with one event per line.
//!
//! Command results are not logs and go through `cli::output`. Invariant: if standard error is closed, log
//! lines are lost but nothing else is affected.

use std::io::{self, IsTerminal};

use serde::Deserialize;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{Layer, Registry, filter::Targets, layer::SubscriberExt, util::SubscriberInitExt};

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

#[derive(Debug, thiserror::Error)]
pub enum LogsError {
    #[error("the log filter {filter:?} is not valid")]
    Filter {
        filter: String,
        #[source]
        source: tracing_subscriber::filter::ParseError,
    },
    #[error("logging was started twice in one process")]
    StartedTwice(#[source] tracing_subscriber::util::TryInitError),
}

/// Starts logging for the whole process. The filter is a list of `target=level`, for example
/// `info,quorate::consensus=debug`. If the filter sets no default level, other targets log at `info` and
/// above.
pub(super) fn start(
    format: LogFormat,
    filter: &str,
    spans: Option<impl Layer<Registry> + Send + Sync>,
) -> Result<(), LogsError> {
    let filter = parse_filter(filter)?;
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| WithoutLogins)
        .with_ansi(format == LogFormat::Text && io::stderr().is_terminal())
        // Otherwise a failed write to standard error would be reported on standard error, which panics.
        .log_internal_errors(false);
    let lines = match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    // Apply the filter only to log lines, so that it does not affect which spans are exported.
    let lines = lines.with_filter(filter);
    tracing_subscriber::registry().with(spans).with(lines).try_init().map_err(LogsError::StartedTwice)
}

/// Parses a list of `target=level`. Unless the list sets a default level, that is `info`.
fn parse_filter(filter: &str) -> Result<Targets, LogsError> {
    // Skip empty entries, which would be parsed as the level `error`.
    let entries: Vec<&str> = filter.split(',').map(str::trim).filter(|level| !level.is_empty()).collect();
    let levels: Targets = if entries.is_empty() {
        Targets::new()
    } else {
        let refused = |source| LogsError::Filter { filter: filter.to_owned(), source };
        entries.join(",").parse().map_err(refused)?
    };
    Ok(if levels.default_level().is_none() { levels.with_default(LevelFilter::INFO) } else { levels })
}

/// Standard error, without the logins in URLs. It receives each event in one piece.
struct WithoutLogins;

impl io::Write for WithoutLogins {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        io::stderr().write_all(crate::http::client::without_logins(&text).as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

#[cfg(test)]
mod tests {
    use tracing::{Level, level_filters::LevelFilter};

    use super::parse_filter;

    #[test]
    fn an_invalid_filter_is_rejected_and_an_empty_one_means_info() {
        assert!(parse_filter("quorate=loud").is_err());
        for empty in ["", " ", ","] {
            assert_eq!(parse_filter(empty).expect("it is empty").default_level(), Some(LevelFilter::INFO));
        }
        let one_louder = parse_filter("warn, quorate::consensus=debug").expect("it is a list");
        assert_eq!(one_louder.default_level(), Some(LevelFilter::WARN));
        assert!(one_louder.would_enable("quorate::consensus::task", &Level::DEBUG));
        let one_only = parse_filter("quorate::consensus=debug").expect("it is a list");
        assert!(one_only.would_enable("quorate::monitor", &Level::INFO));
    }
}
