//! Compares a watcher's file with the pipelines that its engines have, and tries its queries.
//!
//! Invariant: a name is reported only if every engine has answered, because the missing one may have it.

use crate::{
    WatchFile,
    config::{EngineSettings, PrometheusSettings},
    unmatched::{list_unmatched_routes, list_unmatched_tables, to_subject},
    watcher::queries::{RunningQuery, SERVER_NAME, newest_due_time},
};
use futures_util::future::join_all;
use quorate_engines::{AccessError, RequestError, reader::Purpose};
use quorate_explain::text::escape_line;
use quorate_paging::Labels as Subject;
use quorate_pipelines::Labels;
use quorate_runtime::{causes::error_chain, clock::wall_clock, prometheus::PrometheusClient};

#[derive(Debug, thiserror::Error)]
enum ListingError {
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Returns a warning for each table that selects no pipeline, or for each engine that cannot be read.
pub async fn check_names(file: &WatchFile) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut pipelines = Vec::new();
    // Routes can also select the incidents of quorate itself and of the Prometheus server.
    let mut subjects = vec![Subject::named("quorate"), Subject::named(SERVER_NAME)];
    for engine in &file.engines {
        match list_pipelines(engine).await {
            Ok(listed) => {
                subjects.push(Subject::named(engine.name.to_string()));
                let own = listed.iter().map(|labels| to_subject(labels, engine.name.qualifier()));
                subjects.extend(own.map(|subject| engine.name.qualify(subject)));
                pipelines.extend(listed.into_iter().map(|labels| (&engine.name, labels)));
            }
            Err(error) => warnings.push(format!(
                "the engine {} cannot be read, so no names were checked: {}",
                engine.name,
                error_chain(&error)
            )),
        }
    }
    // A name counts as unmatched only if every engine was listed: an unreadable one may have it.
    if warnings.is_empty() && !file.engines.is_empty() {
        let pipelines = Vec::from_iter(pipelines.iter().map(|(engine, labels)| (*engine, labels)));
        warnings.extend(list_unmatched_tables(&file.overrides, &pipelines));
        warnings.extend(list_unmatched_routes(&file.routes(), &subjects));
    }
    warnings
}

/// Runs each query once. Returns `(notes, warnings)`: a note for each result, and a warning for each failure.
pub async fn check_queries(
    settings: &PrometheusSettings,
    client: &PrometheusClient,
) -> (Vec<String>, Vec<String>) {
    let at = newest_due_time(settings.interval);
    let mut queries = RunningQuery::list(settings, client);
    // Turn off the substitute for a missing result, so that the note can show whether a value is real.
    queries.iter_mut().for_each(|running| running.query.missing = None);
    let results = join_all(queries.iter_mut().map(|query| query.evaluate_once(at))).await;
    let mut notes = Vec::new();
    let mut warnings = Vec::new();
    for (query, result) in settings.queries.iter().zip(results) {
        let name = &query.name;
        let values = match result {
            Ok(values) => values,
            Err(error) => {
                warnings.push(format!("the query {name} fails: {}", escape_line(&error_chain(&error))));
                continue;
            }
        };
        notes.push(match (values.first_key_value(), query.missing) {
            (Some((labels, value)), _) => {
                format!("the query {name} returns {} series, such as {labels:?} = {value}", values.len())
            }
            (None, Some(value)) => format!("the query {name} returns no number now, which counts as {value}"),
            (None, None) => format!("the query {name} returns no number now, so its gauge is unknown"),
        });
    }
    (notes, warnings)
}

async fn list_pipelines(engine: &EngineSettings) -> Result<Vec<Labels>, ListingError> {
    let (reader, _) = engine.source.open()?.connect(Purpose::Scan).await?;
    let listing = reader.list(wall_clock()).await?;
    Ok(listing.pipelines.into_iter().map(|pipeline| pipeline.labels).collect())
}
