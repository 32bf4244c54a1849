//! Exposes the production reader and rule as JSON lines, so that the Python tests can compare them with an engine's own records.
//!
//! It adds no logic of its own. Invariant: each line of input gets one line of output.

use std::{
    io::{BufRead as _, Write as _, stdin, stdout},
    num::NonZeroU16,
    path::PathBuf,
    sync::Arc,
};

use clap::Parser;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use quorate_engines::{
    EngineAccess, SecretSource,
    reader::{EngineRoute, EngineSource, EngineType, Purpose},
};
use quorate_pipelines::{Labels, Pipeline, Settings, judge, replay};
use quorate_runtime::causes::error_chain;
use quorate_types::{Millis, UnixMillis};
use quorate_watch::{Depth, Entry, Fleet};

#[derive(Parser)]
enum Command {
    /// Poll an engine for each line `poll`, or `poll quiet`, and print what the reader then holds
    Follow(Box<FollowArgs>),
    /// Print the notices for each line's records
    Replay,
    /// Print the verdict on each line's records
    Judge,
}

#[derive(clap::Args)]
struct FollowArgs {
    #[arg(long)]
    url: Option<String>,
    #[arg(long, default_value = "airflow")]
    engine: EngineType,
    #[arg(long)]
    namespace: Option<String>,
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    #[arg(long)]
    user: Option<String>,
    #[arg(long, alias = "engine-token-file")]
    password_file: Option<PathBuf>,
    #[arg(long)]
    engine_ca: Option<PathBuf>,
    #[arg(long)]
    refresh_seconds: Option<u64>,
    /// The budget after the first read; 0 means none
    #[arg(long, default_value_t = Fleet::REQUESTS_PER_MINUTE.get())]
    requests_per_minute: u16,
}

#[derive(Deserialize)]
struct Past {
    records: Pipeline,
    since: UnixMillis,
    now: UnixMillis,
}

#[derive(Deserialize)]
struct Present {
    records: Pipeline,
    tags: Vec<String>,
    now: UnixMillis,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match Command::parse() {
        Command::Follow(arguments) => follow(&arguments).await,
        Command::Judge => stdin().lock().lines().try_for_each(|line| {
            let Present { records, tags, now } = serde_json::from_str(&line?)?;
            let (settings, _) = Settings::for_pipeline(&Labels { tags, ..Labels::default() }, &[]);
            let verdict = judge(&records, &settings, &[], now);
            let problems = verdict.problems.iter().map(|problem| json!([problem.reason, problem.since]));
            print(&json!({ "status": verdict.status, "problems": Vec::from_iter(problems), "norms": verdict.norms }))
        }),
        Command::Replay => stdin().lock().lines().try_for_each(|line| {
            let Past { records, since, now } = serde_json::from_str(&line?)?;
            print(&json!(replay(&records, &Settings::default(), since, now)))
        }),
    }
}

async fn follow(arguments: &FollowArgs) -> anyhow::Result<()> {
    let mut fleet = None;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        print(&match poll(arguments, &mut fleet).await {
            Ok(fleet) if line.ends_with("quiet") => json!({ "count": fleet.entries().count() }),
            Ok(fleet) => json!({ "pipelines": Vec::from_iter(fleet.entries().map(describe)) }),
            Err(error) => json!({ "error": error_chain(&*error) }),
        })?;
    }
    Ok(())
}

async fn poll<'a>(arguments: &FollowArgs, fleet: &'a mut Option<Fleet>) -> anyhow::Result<&'a Fleet> {
    if let Some(fleet) = fleet {
        fleet.poll(arguments.refresh_seconds.map_or(Fleet::REFRESH_INTERVAL, Millis::from_secs)).await?;
        return Ok(fleet);
    }
    let ca_file = arguments.engine_ca.clone();
    let route = match &arguments.url {
        Some(url) => EngineRoute::Url(EngineAccess {
            url: url.clone(),
            user: arguments.user.clone(),
            secret: arguments.password_file.clone().map(SecretSource::File),
            ca_file,
            header_file: None,
            allows_http: false,
        }),
        None => EngineRoute::Kubeconfig { file: arguments.kubeconfig.clone(), context: None, ca_file },
    };
    let source = EngineSource { engine: arguments.engine, route, namespace: arguments.namespace.clone() };
    // Only a watcher reads a CronWorkflow whose newest Workflow is deleted. For Prefect, a watcher's quota would be slow.
    let purpose = if source.engine == EngineType::Argo { Purpose::Watch } else { Purpose::Scan };
    let (reader, _) = source.open()?.connect(purpose).await?;
    let read = Fleet::read(Arc::clone(&reader), Vec::new(), Depth::Problems, &|_| ()).await?;
    reader.set_budget(NonZeroU16::new(arguments.requests_per_minute)).await;
    Ok(fleet.insert(read))
}

fn describe(entry: &Entry) -> Value {
    let problems = entry
        .verdict()
        .iter()
        .flat_map(|verdict| &verdict.problems)
        .map(|problem| problem.reason)
        .collect::<Vec<_>>();
    json!({ "id": entry.definition.id, "name": entry.definition.labels.name, "status": entry.status(), "reasons": problems, "records": entry.records })
}

fn print(line: &Value) -> anyhow::Result<()> {
    Ok(writeln!(stdout().lock(), "{line}")?)
}
