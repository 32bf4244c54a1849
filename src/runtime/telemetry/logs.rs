//! Logs on standard error, for people or in JSON, one event a line.
//!
//! Results of commands are not logs: they go through `cli::output`. Invariant: a closed standard error
//! loses log lines and nothing else.

use std::io::{self, IsTerminal};

use serde::Deserialize;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{Layer, Registry, filter::Targets, layer::SubscriberExt, util::SubscriberInitExt};

/// The form of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// Why logging could not begin.
#[derive(Debug, thiserror::Error)]
pub enum LogsError {
    /// The filter does not parse.
    #[error("the log filter {filter:?} is not valid")]
    Filter {
        /// As it was given.
        filter: String,
        /// Why not.
        #[source]
        source: tracing_subscriber::filter::ParseError,
    },
    /// The process logs already.
    #[error("logging was started twice in one process")]
    StartedTwice(#[source] tracing_subscriber::util::TryInitError),
}

/// Starts logging for the whole process. The filter is a list of `target=level`, for example
/// `info,quorate::consensus=debug`; without a level of its own a target logs from `info` up.
pub(super) fn start(
    format: LogFormat,
    filter: &str,
    spans: Option<impl Layer<Registry> + Send + Sync>,
) -> Result<(), LogsError> {
    let filter = parse_filter(filter)?;
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(format == LogFormat::Text && io::stderr().is_terminal())
        // Its complaint about a closed standard error would go to standard error, and panic.
        .log_internal_errors(false);
    let lines = match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    // The filter is for lines alone: which spans are exported is not the log's business.
    let lines = lines.with_filter(filter);
    tracing_subscriber::registry().with(spans).with(lines).try_init().map_err(LogsError::StartedTwice)
}

fn parse_filter(filter: &str) -> Result<Targets, LogsError> {
    // Nothing between two commas would mean `error`.
    let named: Vec<&str> = filter.split(',').map(str::trim).filter(|level| !level.is_empty()).collect();
    let levels: Targets = if named.is_empty() {
        Targets::new()
    } else {
        let refused = |source| LogsError::Filter { filter: filter.to_owned(), source };
        named.join(",").parse().map_err(refused)?
    };
    Ok(if levels.default_level().is_none() { levels.with_default(LevelFilter::INFO) } else { levels })
}

#[cfg(test)]
mod tests {
    use tracing::{Level, level_filters::LevelFilter};

    use super::parse_filter;

    #[test]
    fn a_filter_that_does_not_parse_is_refused_and_an_empty_one_means_info() {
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
