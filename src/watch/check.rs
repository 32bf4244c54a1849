//! Compares a watcher's file with the pipelines that its engines have.
//!
//! Invariant: a name is reported only if every engine has answered, because the missing one may have it.

use crate::{
    WatchFile,
    config::EngineSettings,
    unmatched::{list_unmatched_routes, list_unmatched_tables, to_subject},
};
use quorate_engines::{AccessError, RequestError, reader::Purpose};
use quorate_paging::Labels as Subject;
use quorate_pipelines::Labels;
use quorate_runtime::{causes::error_chain, clock::wall_clock};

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
    let mut subjects = vec![Subject::named("quorate")];
    for engine in &file.engines {
        match list_pipelines(engine).await {
            Ok(listed) => {
                subjects.push(Subject::named(engine.name.to_string()));
                subjects.extend(listed.iter().map(|labels| to_subject(labels, engine.name.qualifier())));
                pipelines.extend(listed.into_iter().map(|labels| (&engine.name, labels)));
            }
            Err(error) => warnings.push(format!(
                "the engine {} cannot be read, so no names were checked: {}",
                engine.name,
                error_chain(&error)
            )),
        }
    }
    if warnings.is_empty() && !file.engines.is_empty() {
        let pipelines = Vec::from_iter(pipelines.iter().map(|(engine, labels)| (*engine, labels)));
        warnings.extend(list_unmatched_tables(&file.overrides, &pipelines));
        warnings.extend(list_unmatched_routes(&file.routes(), &subjects));
    }
    warnings
}

async fn list_pipelines(engine: &EngineSettings) -> Result<Vec<Labels>, ListingError> {
    let (reader, _) = engine.source.open()?.connect(Purpose::Scan).await?;
    let listing = reader.list(wall_clock()).await?;
    Ok(listing.pipelines.into_iter().map(|pipeline| pipeline.labels).collect())
}
