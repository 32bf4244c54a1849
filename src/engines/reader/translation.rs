//! Translates engines' responses without a server, for the fuzz target and for tests.
//!
//! Invariant: it calls the readers' own translations, and adds none.

use serde::Deserialize;
use serde_json::Value;

use super::{Definition, argo, cluster, dagster, kubernetes, prefect, temporal};
use crate::{
    Endpoint, Login,
    discovery::{EngineClient, EngineKind},
};
use quorate_pipelines::{Pipeline, Runs};
use quorate_runtime::http::client::HttpClient;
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
    let json: Value = serde_json::from_slice(json).unwrap_or_default();
    parse_details(&json, now);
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
    let described = temporal::wire::ScheduleInfo::deserialize(&json["info"]).unwrap_or_default();
    for definition in lists.schedules.into_iter().map(temporal::wire::Schedule::into_definition) {
        let runs = temporal::wire::to_runs(&definition, &lists.executions);
        let runs = temporal::complete_runs(&definition, &described, &runs);
        add(definition, runs);
    }
    for deployment in lists.deployments {
        add(
            deployment.into_definition("flow"),
            lists.flow_runs.iter().map(prefect::wire::FlowRun::to_run).collect(),
        );
    }
    // Dagster's runs are joined by a reader, which sends no request for that.
    let client =
        EngineClient::open(EngineKind::Dagster, Endpoint::new(HttpClient::new(), ""), Login::Anonymous);
    let reader = dagster::DagsterReader::new(client.connection);
    for repository in lists.repositories {
        for definition in repository.list_pipelines("location", now, now) {
            let runs = reader.translate_runs(&json, &definition);
            add(definition, runs);
        }
    }
    pipelines
}

/// Parses the responses about pools, causes and health. The results are unused: the fuzzer only has to run the parsers.
fn parse_details(json: &Value, now: UnixMillis) {
    dagster::pools::translate_pools(json, now);
    prefect::pools::translate_pools(json, now);
    drop(dagster::instance::Health::deserialize(json));
    drop(dagster::instance::Pools::deserialize(json));
    drop(dagster::runs::ExplainedData::deserialize(json));
    drop(dagster::workspace::WorkspaceData::deserialize(json));
    drop(prefect::causes::EventCount::deserialize(json));
    drop(prefect::causes::Log::deserialize(json));
    drop(prefect::causes::Queue::deserialize(json));
    drop(temporal::causes::DescribedWorkflow::deserialize(json));
    drop(temporal::causes::HistoryResponse::deserialize(json));
    drop(cluster::Event::deserialize(json));
}
