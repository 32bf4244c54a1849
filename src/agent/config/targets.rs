//! Creates an actuator for each target that an agent's config file matches.
//!
//! Invariant: all targets of one engine share one connection pool, one login and one concurrency limit.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    ActuatorConfig, AgentFile, EngineConfig, ExecCommandConfig, PlaceholderError, TargetSelector,
    pattern::{NameCaptures, fill_placeholders, placeholder_names},
};
use crate::{
    actuator::{
        AirflowActuator, AirflowSettingsError, AirflowTarget, AnyActuator, ExecActuator, HttpActuator,
        HttpFile, KedaActuator, KubernetesCluster, PoolMetrics, WorkerPool, WorkerPoolError,
        WorkerPoolSettings,
    },
    engine::EngineLimiter,
    engine_login::EngineLogin,
    fleet::TargetProvider,
    lister::EngineLister,
    state_file::target_file_path,
};
use quorate_engines::{
    Endpoint, HeaderFile, RequestError,
    discovery::{EngineClient, EngineKind},
    kubernetes::{KubeconfigError, ResourceNameError},
};
use quorate_runtime::{
    causes::error_chain,
    config_file::ConfigError,
    http::client::{ClientSettingsError, HttpClient},
};
use quorate_types::TargetId;

/// The targets that an agent's config file matches, and the means to create their actuators.
#[derive(Debug)]
pub struct ConfiguredTargets {
    tables: Vec<EngineTargetTable>,
    listers: Vec<EngineLister>,
    state_dir: PathBuf,
    owners: Option<BTreeSet<String>>,
}

#[derive(Debug)]
struct EngineTargetTable {
    selector: TargetSelector,
    /// The indexes of this table's target name patterns that have matched at least one target.
    matched: BTreeSet<usize>,
    engine: EngineLimiter,
    prototype: ActuatorPrototype,
}

/// The prototype from which each target's actuator is created.
#[derive(Debug)]
enum ActuatorPrototype {
    Airflow(AirflowActuator, AirflowTarget),
    Kubernetes(KubernetesCluster, String),
    Keda { is_read_only: bool },
    Http(HttpActuator),
    Exec(ExecCommandConfig),
    WorkerPool { slots: u32, metrics: Option<PoolMetrics> },
}

/// The reason why an engine's actuators cannot be prepared, or one of them cannot be created.
#[derive(Debug, thiserror::Error)]
enum SetupError {
    #[error("{}", error_chain(.0))]
    Client(ClientSettingsError),
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error("{}", error_chain(.0))]
    HeaderFile(RequestError),
    #[error("{}", error_chain(.0))]
    Airflow(AirflowSettingsError),
    #[error(transparent)]
    HttpFile(#[from] ConfigError),
    /// The placeholders of a request file do not fit the table's target name patterns.
    #[error("{}: {why}", path.display())]
    Placeholders { path: PathBuf, why: PlaceholderError },
    #[error(transparent)]
    ResourceName(#[from] ResourceNameError),
    #[error(
        "a target's label cannot be part of a program's path; pass the label as an argument to the program"
    )]
    LabelInProgram,
    #[error("{}", error_chain(.0))]
    WorkerPool(WorkerPoolError),
}

impl ConfiguredTargets {
    /// Reads the files and secrets that the engines need. Sends no requests. Requires a tokio runtime.
    pub fn open(file: &AgentFile, state_directory: &Path) -> Result<Self, ConfigError> {
        let mut tables = Vec::new();
        let mut listers = Vec::new();
        for engine in &file.engines {
            let refused =
                |why| ConfigError::for_whole_file(&file.name, format!("engine {}: {why}", engine.name));
            tables.extend(open_engine(engine, &mut listers).map_err(refused)?);
        }
        Ok(Self { tables, listers, state_dir: state_directory.to_owned(), owners: file.owners.clone() })
    }

    /// Makes the actuators free of side effects until a plan is applied: they export no metrics and store nothing.
    #[must_use]
    pub fn for_check(mut self) -> Self {
        for table in &mut self.tables {
            if let ActuatorPrototype::WorkerPool { metrics, .. } = &mut table.prototype {
                *metrics = None;
            } else if let ActuatorPrototype::Keda { is_read_only } = &mut table.prototype {
                *is_read_only = true;
            }
        }
        self
    }

    /// Returns whether some target is changed by a command or by the requests in a file, which cannot be tried out.
    #[must_use]
    pub fn has_own_requests(&self) -> bool {
        self.tables
            .iter()
            .any(|table| matches!(table.prototype, ActuatorPrototype::Http(_) | ActuatorPrototype::Exec(_)))
    }

    /// Returns one actuator per Airflow and kind of target, for checking logins and versions.
    pub fn airflow_actuators(&self) -> impl Iterator<Item = &AirflowActuator> {
        let mut seen = Vec::new();
        self.tables.iter().filter_map(move |table| {
            let ActuatorPrototype::Airflow(airflow, target) = &table.prototype else { return None };
            let kind = (table.engine.name(), std::mem::discriminant(target));
            if seen.contains(&kind) {
                return None;
            }
            seen.push(kind);
            Some(airflow)
        })
    }
}

/// Prepares each `[[engine.target]]` table of an engine, with a prototype from which its targets' actuators
/// are created. Also adds a client for each of the engine's APIs to `listers`, for discovering objects.
fn open_engine(
    config: &EngineConfig,
    listers: &mut Vec<EngineLister>,
) -> Result<Vec<EngineTargetTable>, SetupError> {
    let client = HttpClient::with_ca(config.ca_file.as_deref()).map_err(SetupError::Client)?;
    let engine = create_limiter(config);
    let metrics = config.pool_metrics.as_ref().map(|metrics| {
        PoolMetrics::start(metrics.otlp.clone(), Duration::from_millis(metrics.every.0.as_millis()))
    });
    let cluster = config.kubernetes.as_ref().map(KubernetesCluster::open).transpose()?;
    let header_file = config.header_file.as_deref().map(HeaderFile::open).transpose();
    let header_file = header_file.map_err(SetupError::HeaderFile)?;
    let endpoint =
        |url: &str| Endpoint { header_file: header_file.clone(), ..Endpoint::new(client.clone(), url) };

    let airflow_api = config.airflow.as_ref().map(|settings| settings.open_api(endpoint(&settings.url)));
    // One lister for each of the engine's APIs.
    let mut clients = Vec::from_iter(airflow_api.as_ref().map(EngineClient::for_airflow));
    for EngineLogin { engine, url, login } in &config.logins {
        clients.push(EngineClient::open(*engine, endpoint(url), login.clone()));
    }
    clients.extend(cluster.as_ref().map(|cluster| EngineClient::for_cluster(cluster.api())));
    let prefect = clients.iter().find(|client| client.engine() == EngineKind::Prefect).cloned();
    let selectors = Vec::from_iter(config.targets.iter().map(|(selector, _)| selector.clone()));
    listers.extend(clients.into_iter().map(|client| EngineLister { client, selectors: selectors.clone() }));

    let mut tables: Vec<EngineTargetTable> = Vec::new();
    for (selector, actuator) in &config.targets {
        let prototype = match actuator {
            ActuatorConfig::Airflow { settings, reruns } => {
                // Reuse an earlier table's actuator, so that all targets share its token and cached lists.
                let airflow = match find_airflow_actuator(&tables) {
                    Some(earlier) => earlier.for_target(settings.target.clone()),
                    None => AirflowActuator::with_shared_api(settings.clone(), &client, airflow_api.clone()),
                };
                ActuatorPrototype::Airflow(
                    airflow.map_err(SetupError::Airflow)?.with_reruns(*reruns),
                    settings.target.clone(),
                )
            }
            ActuatorConfig::Kubernetes(object) => ActuatorPrototype::Kubernetes(
                cluster.clone().expect("the file was validated"),
                object.clone(),
            ),
            ActuatorConfig::Keda => ActuatorPrototype::Keda { is_read_only: false },
            ActuatorConfig::Http(path) => {
                let file = read_http_file(path, selector)?;
                ActuatorPrototype::Http(HttpActuator::new(file, client.clone()).with_prefect(prefect.clone()))
            }
            ActuatorConfig::Exec(command) => ActuatorPrototype::Exec(command.clone()),
            ActuatorConfig::WorkerPool { slots } => {
                ActuatorPrototype::WorkerPool { slots: *slots, metrics: metrics.clone() }
            }
        };
        tables.push(EngineTargetTable {
            selector: selector.clone(),
            matched: BTreeSet::new(),
            engine: engine.clone(),
            prototype,
        });
    }
    Ok(tables)
}

/// Creates the limiter for the concurrency, retries and read rate that all targets of an engine share.
fn create_limiter(config: &EngineConfig) -> EngineLimiter {
    let mut engine = EngineLimiter::new(&config.name, config.max_concurrency).with_retry_curve(config.retry);
    if let Some(reads) = config.reads_per_second {
        engine = engine.with_reads_per_second(reads);
    }
    engine
}

/// Returns the actuator of the first table that controls Airflow.
fn find_airflow_actuator(tables: &[EngineTargetTable]) -> Option<&AirflowActuator> {
    tables.iter().find_map(|table| {
        let ActuatorPrototype::Airflow(actuator, _) = &table.prototype else { return None };
        Some(actuator)
    })
}

/// Reads an `http_file`, and checks that its placeholders fit the selected targets.
fn read_http_file(path: &Path, selector: &TargetSelector) -> Result<HttpFile, SetupError> {
    let file = HttpFile::read(path)?;
    let labels: Vec<&str> = file.target_label_names().collect();
    if let Err(why) = selector.check_placeholders(&labels, file.is_target_independent()) {
        return Err(SetupError::Placeholders { path: path.to_owned(), why });
    }
    Ok(file)
}

impl TargetProvider for ConfiguredTargets {
    type Actuator = AnyActuator;

    fn actuator(&mut self, target: &TargetId) -> Option<Result<(AnyActuator, EngineLimiter), String>> {
        self.actuator_with_labels(target, &NameCaptures::new())
    }

    /// Creates the target's actuator from the first table that selects it, and returns it with its engine's
    /// limiter. Returns `None` if no table selects the target.
    fn actuator_with_labels(
        &mut self,
        target: &TargetId,
        labels: &NameCaptures,
    ) -> Option<Result<(AnyActuator, EngineLimiter), String>> {
        self.tables.iter_mut().find_map(|EngineTargetTable { selector, matched, engine, prototype }| {
            let (index, parts) = selector.match_target(target, labels)?;
            // Patterns that never match are reported by `unmatched`.
            matched.insert(index);
            Some(match prototype.create_actuator(target, parts, &self.state_dir) {
                Ok(actuator) => Ok((actuator, engine.clone())),
                Err(error) => Err(error.to_string()),
            })
        })
    }

    fn covers(&self, target: &TargetId, labels: &NameCaptures) -> bool {
        self.tables.iter().any(|table| table.selector.match_target(target, labels).is_some())
    }

    fn owners(&self) -> Option<BTreeSet<String>> {
        self.owners.clone()
    }

    fn listers(&self) -> Vec<EngineLister> {
        self.listers.clone()
    }

    fn unmatched(&self) -> Vec<String> {
        let unmatched = self.tables.iter().flat_map(|table| {
            table.selector.ids.iter().enumerate().filter(|(index, _)| !table.matched.contains(index))
        });
        unmatched.map(|(_, id)| id.to_string()).collect()
    }
}

impl ActuatorPrototype {
    /// Creates the target's actuator, with `parts` (captured from its name or labels) filled into the
    /// placeholders.
    fn create_actuator(
        &self,
        target: &TargetId,
        parts: NameCaptures,
        state_directory: &Path,
    ) -> Result<AnyActuator, SetupError> {
        let fill = |text: &String| fill_placeholders(text, target, &parts);
        match self {
            Self::Airflow(airflow, template) => {
                let mut filled = template.clone();
                *filled.name_mut() = fill(filled.name_mut());
                airflow.for_target(filled).map(AnyActuator::Airflow).map_err(SetupError::Airflow)
            }
            Self::Kubernetes(cluster, object) => {
                let resource = fill(object).parse()?;
                Ok(AnyActuator::Kubernetes(cluster.actuator(resource)))
            }
            Self::Keda { is_read_only } => {
                Ok(AnyActuator::Keda(KedaActuator::new(state_directory, target, *is_read_only)))
            }
            Self::Http(http) => Ok(AnyActuator::Http(http.clone_with_labels(parts))),
            Self::Exec(ExecCommandConfig { program, arguments, timeout }) => {
                // A label can be any text, so in the program's path it could select another program. Only a
                // piece of the target's own name, without `/`, is safe there.
                let is_safe_in_path =
                    |value: &String| target.as_str().contains(value) && !value.contains('/');
                let mut values_in_path = placeholder_names(program).filter_map(|key| parts.get(key));
                if !values_in_path.all(is_safe_in_path) {
                    return Err(SetupError::LabelInProgram);
                }
                Ok(AnyActuator::Exec(ExecActuator::new(
                    fill(program),
                    arguments.iter().map(fill).collect(),
                    *timeout,
                )))
            }
            Self::WorkerPool { slots, metrics } => {
                let pool = WorkerPool::start(WorkerPoolSettings {
                    target: target.clone(),
                    state_file: target_file_path(state_directory, target, "pool"),
                    initial_slots: *slots,
                    job_every: None,
                    job_takes: Duration::ZERO,
                    metrics: metrics.clone(),
                });
                pool.map(AnyActuator::WorkerPool).map_err(SetupError::WorkerPool)
            }
        }
    }
}
