//! Finds the tables of a watcher's file that select no pipeline, which usually have a mistyped name.
//!
//! Invariant: a table without selectors is never reported.

use crate::EngineName;
use quorate_paging::{Labels as Subject, Route};
use quorate_pipelines::{Labels, Override};
use quorate_runtime::config_file::suggestion_suffix;

/// Returns a warning for each `[[pipeline]]` table that selects none of the pipelines.
pub(crate) fn list_unmatched_tables(
    overrides: &[Override],
    pipelines: &[(&EngineName, &Labels)],
) -> Vec<String> {
    let subjects =
        Vec::from_iter(pipelines.iter().map(|(engine, labels)| to_subject(labels, engine.qualifier())));
    let is_matched =
        |table: &Override| pipelines.iter().any(|(engine, labels)| engine.localize(table).matches(labels));
    let unmatched = overrides.iter().filter(|table| !is_matched(table));
    unmatched
        .filter_map(|table| describe("pipeline", [&table.name, &table.tag, &table.owner], &subjects))
        .collect()
}

pub(crate) fn list_unmatched_routes(routes: &[Route], subjects: &[Subject]) -> Vec<String> {
    let unmatched = routes.iter().filter(|route| !subjects.iter().any(|subject| route.matches(subject)));
    unmatched
        .filter_map(|route| describe("route", [&route.name, &route.tag, &route.owner], subjects))
        .collect()
}

/// Returns the values by which routes and silences select a pipeline. `engine` is its engine's name, unless that is the default.
pub(crate) fn to_subject(labels: &Labels, engine: Option<&str>) -> Subject {
    let mut names = vec![labels.name.clone()];
    names.extend(engine.map(|engine| format!("{engine}/{}", labels.name)));
    Subject { names, default_engine: None, owners: labels.owners.clone(), tags: labels.tags.clone() }
}

/// Describes a table that matches nothing, and suggests a known value for each selector that may be mistyped.
/// Returns `None` for a table without selectors.
fn describe(table: &str, [name, tag, owner]: [&Option<String>; 3], known: &[Subject]) -> Option<String> {
    let mut selectors = Vec::new();
    let mut add = |key: &str, given: &Option<String>, values: fn(&Subject) -> &[String]| {
        let Some(given) = given else { return };
        let values = known.iter().flat_map(values).map(String::as_str);
        let exists = values.clone().any(|value| value == given);
        let suggestion = if exists { String::new() } else { suggestion_suffix(given, values) };
        selectors.push(format!("{key} = {given:?}{suggestion}"));
    };
    add("name", name, |subject| &subject.names);
    add("tag", tag, |subject| &subject.tags);
    add("owner", owner, |subject| &subject.owners);
    if selectors.is_empty() {
        return None;
    }
    Some(format!("no pipeline matches the [[{table}]] table with {}", selectors.join(", ")))
}
