//! Translates engines' lists without a server, for the fuzz target and for tests.
//!
//! Invariant: it calls the readers' own translations, and adds none.

use serde::Deserialize;

use super::{Definition, argo, dagster, kubernetes, prefect, temporal};
use quorate_pipelines::{Pipeline, Runs};
use quorate_types::UnixMillis;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Lists {
    cronjobs: Vec<kubernetes::CronJob>,
    jobs: Vec<kubernetes::Job>,
    cronworkflows: Vec<argo::CronWorkflow>,
    workflows: Vec<argo::Workflow>,
    schedules: Vec<temporal::wire::Schedule>,
    executions: Vec<temporal::wire::Execution>,
    deployments: Vec<prefect::wire::Deployment>,
    flow_runs: Vec<prefect::wire::FlowRun>,
    repositories: Vec<dagster::workspace::Repository>,
}

/// Translates one JSON object with lists of several engines. Each Schedule or deployment gets all runs of its engine.
#[must_use]
pub fn translate_lists(json: &[u8], now: UnixMillis) -> Vec<(Definition, Pipeline)> {
    let lists: Lists = serde_json::from_slice(json).unwrap_or_default();
    let mut pipelines = Vec::new();
    let mut add = |definition: Definition, runs: Runs| {
        let mut records = Pipeline { runs, ..Pipeline::default() };
        definition.describe(&mut records, None, now);
        pipelines.push((definition, records));
    };
    let cron_jobs = kubernetes::to_definitions(&lists.cronjobs, &lists.jobs);
    for mut definition in
        cron_jobs.into_iter().chain(argo::to_definitions(&lists.cronworkflows, &lists.workflows, now))
    {
        let listed = definition.listed_runs.take().unwrap_or_default();
        add(definition, listed.runs);
    }
    for definition in lists.schedules.into_iter().map(temporal::wire::Schedule::into_definition) {
        let runs = temporal::wire::to_runs(&definition, &lists.executions);
        add(definition, runs);
    }
    for deployment in lists.deployments {
        add(
            deployment.into_definition("flow"),
            lists.flow_runs.iter().map(prefect::wire::FlowRun::to_run).collect(),
        );
    }
    for repository in lists.repositories {
        for definition in repository.list_pipelines("location", now, now) {
            add(definition, Runs::default());
        }
    }
    pipelines
}
