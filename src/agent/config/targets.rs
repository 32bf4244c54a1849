//! Creates an actuator for each target that an agent's config file matches.
//!
//! Invariant: all targets of one engine share one connection pool, one login and one concurrency limit.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    AgentFile, Command, Cover, EngineTable, Through,
    pattern::{Parts, fill, parts_in},
};
use crate::{
    actuator::{
        Airflow, AirflowTarget, AnyActuator, Exec, Http, HttpFile, PoolMetrics, WorkerPool,
        WorkerPoolSettings,
    },
    engine::Engine,
    fleet::Targets,
    state_file::target_file,
};
use quorate_runtime::{
    causes::with_causes,
    config_file::ConfigError,
    http::client::{ClientSettings, HttpClient},
};
use quorate_types::TargetId;

/// The targets that an agent's config file matches, and the means to create their actuators.
#[derive(Debug)]
pub struct FileTargets {
    tables: Vec<Table>,
    state_folder: PathBuf,
    owners: Option<BTreeSet<String>>,
}

#[derive(Debug)]
struct Table {
    cover: Cover,
    /// The indexes of the patterns that have matched at least one target.
    matched: BTreeSet<usize>,
    engine: Engine,
    model: Model,
}

/// The prototype from which each target's actuator is created.
#[derive(Debug)]
enum Model {
    Airflow(Airflow, AirflowTarget),
    Http(Http),
    Exec(Command),
    WorkerPool { slots: u32, metrics: Option<PoolMetrics> },
}

impl FileTargets {
    /// Reads the files and secrets that the engines need. Sends no requests. Requires a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the engine and what is missing or invalid.
    pub fn open(file: &AgentFile, state_folder: &Path) -> Result<Self, ConfigError> {
        let mut tables = Vec::new();
        for engine in &file.engines {
            let refused = |why| ConfigError::of_file(&file.name, format!("engine {}: {why}", engine.name));
            tables.extend(open_engine(engine).map_err(refused)?);
        }
        Ok(Self { tables, state_folder: state_folder.to_owned(), owners: file.owners.clone() })
    }

    /// Returns one actuator per Airflow and kind of target, for checking logins and versions.
    pub fn airflows(&self) -> impl Iterator<Item = &Airflow> {
        let mut seen = Vec::new();
        self.tables.iter().filter_map(move |table| {
            let Model::Airflow(airflow, target) = &table.model else { return None };
            let kind = (table.engine.name(), std::mem::discriminant(target));
            (!seen.contains(&kind)).then(|| {
                seen.push(kind);
                airflow
            })
        })
    }
}

fn open_engine(table: &EngineTable) -> Result<Vec<Table>, String> {
    let settings = ClientSettings { ca: table.ca_file.clone(), token_file: None, is_for_engines: true };
    let client = HttpClient::with(&settings).map_err(|error| with_causes(&error))?;
    let engine = table
        .reads_per_second
        .into_iter()
        .fold(Engine::new(&table.name, table.at_once), Engine::with_reads_per_second);
    let metrics = table.pool_metrics.as_ref().map(|metrics| {
        PoolMetrics::start(metrics.otlp.clone(), Duration::from_millis(metrics.every.0.as_millis()))
    });
    let mut tables: Vec<Table> = Vec::new();
    for (cover, through) in &table.targets {
        let model = match through {
            Through::Airflow(settings) => {
                let shared = tables.iter().find_map(|earlier| {
                    let Model::Airflow(airflow, _) = &earlier.model else { return None };
                    Some(airflow.for_target(settings.target.clone()))
                });
                let airflow = shared.unwrap_or_else(|| Airflow::new(settings.clone(), client.clone()));
                Model::Airflow(airflow.map_err(|error| with_causes(&error))?, settings.target.clone())
            }
            Through::Http(path) => {
                let file = HttpFile::read(path).map_err(|error| error.to_string())?;
                let checked = cover.check_use(&file.labels().collect::<Vec<_>>(), file.suits_any_target());
                checked.map_err(|why| format!("{}: {why}", path.display()))?;
                Model::Http(Http::new(file, client.clone()))
            }
            Through::Exec(command) => Model::Exec(command.clone()),
            Through::WorkerPool { slots } => Model::WorkerPool { slots: *slots, metrics: metrics.clone() },
        };
        tables.push(Table { cover: cover.clone(), matched: BTreeSet::new(), engine: engine.clone(), model });
    }
    Ok(tables)
}

impl Targets for FileTargets {
    type Actuator = AnyActuator;

    fn actuator(&mut self, target: &TargetId) -> Option<Result<(AnyActuator, Engine), String>> {
        self.actuator_with_labels(target, &Parts::new())
    }

    fn actuator_with_labels(
        &mut self,
        target: &TargetId,
        labels: &Parts,
    ) -> Option<Result<(AnyActuator, Engine), String>> {
        self.tables.iter_mut().find_map(|Table { cover, matched, engine, model }| {
            let (place, parts) = cover.parts(target, labels)?;
            matched.insert(place);
            Some(model.actuator(target, parts, &self.state_folder).map(|actuator| (actuator, engine.clone())))
        })
    }

    fn covers(&self, target: &TargetId, labels: &Parts) -> bool {
        self.tables.iter().any(|table| table.cover.parts(target, labels).is_some())
    }

    fn owners(&self) -> Option<BTreeSet<String>> {
        self.owners.clone()
    }

    fn unmatched(&self) -> Vec<String> {
        let unmatched = self.tables.iter().flat_map(|table| {
            table.cover.ids.iter().enumerate().filter(|(place, _)| !table.matched.contains(place))
        });
        unmatched.map(|(_, id)| id.to_string()).collect()
    }
}

impl Model {
    fn actuator(&self, target: &TargetId, parts: Parts, state_folder: &Path) -> Result<AnyActuator, String> {
        let fill = |text: &String| fill(text, target, &parts);
        match self {
            Self::Airflow(airflow, template) => {
                let mut own = template.clone();
                *own.name_mut() = fill(own.name_mut());
                airflow.for_target(own).map(AnyActuator::Airflow).map_err(|error| with_causes(&error))
            }
            Self::Http(http) => Ok(AnyActuator::Http(http.for_target(parts))),
            Self::Exec(Command { program, arguments, timeout }) => {
                let is_odd = |value: &String| !target.as_str().contains(value) || value.contains('/');
                if parts_in(program).filter_map(|key| parts.get(key)).any(is_odd) {
                    return Err(
                        "a label cannot be part of a program's path; pass it as an argument".to_owned()
                    );
                }
                Ok(AnyActuator::Exec(Exec::new(
                    fill(program),
                    arguments.iter().map(fill).collect(),
                    *timeout,
                )))
            }
            Self::WorkerPool { slots, metrics } => {
                let pool = WorkerPool::start(WorkerPoolSettings {
                    target: target.clone(),
                    state_file: target_file(state_folder, target, "pool"),
                    initial_slots: *slots,
                    job_every: None,
                    job_takes: Duration::ZERO,
                    metrics: metrics.clone(),
                });
                pool.map(AnyActuator::WorkerPool).map_err(|error| with_causes(&error))
            }
        }
    }
}
