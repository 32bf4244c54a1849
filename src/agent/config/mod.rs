//! The config file of a fleet agent (an agent with many targets). It lists the replicas, the engines, and the
//! targets of each engine.
//!
//! Parsing it does not open the files that it refers to; [`ConfiguredTargets::open`] does that. Invariant: if
//! an `[[engine.target]]` table uses a placeholder such as `{target.NAME}`, each target name pattern in that
//! table defines `NAME`.

mod pattern;
mod targets;
mod text;

pub use pattern::TargetPattern;
pub use targets::ConfiguredTargets;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    num::NonZeroU16,
    path::{Path, PathBuf},
    time::Duration,
};

use toml::Spanned;

use self::{
    pattern::{NameCaptures, placeholder_names},
    text::{
        RawAgentFile, RawAirflowConfig, RawEngineConfig, RawListingConfig, RawPoolMetricsConfig,
        RawTargetConfig, StringOrList,
    },
};
use crate::actuator::{AirflowLogin, AirflowSettings, AirflowTarget, PASSWORD_VARIABLE, SecretSource};
use crate::engine_login::EngineLogin;
use quorate_documents::pattern::may_overlap;
use quorate_engines::{
    Login,
    discovery::EngineKind,
    kubernetes::{KubernetesResource, KubernetesSettings},
};
use quorate_runtime::{
    config_file::{ConfigError, ConfigText, DurationText},
    http::client::{HttpClient, is_confidential, split_login},
};
use quorate_types::{Millis, ShortName, TargetId};

const LOG_TARGET: &str = "quorate::agent::config";

/// An example config file that uses every key.
pub const AGENT_EXAMPLE: &str = include_str!("agent.example.toml");

/// The default number of concurrent requests per engine. A plan takes three or four requests, so an engine
/// that responds in 100 ms can apply 1,000 plans within 10 s.
const DEFAULT_CONCURRENCY: NonZeroU16 = NonZeroU16::new(48).expect("not zero");
/// The default for Airflow, whose API server has 15 database connections by default and also serves the running tasks.
const AIRFLOW_CONCURRENCY: NonZeroU16 = NonZeroU16::new(8).expect("not zero");
/// The default `reads_per_second` for Airflow. It can be low, because Airflow's list endpoints return 5,000
/// DAGs in 50 requests.
const AIRFLOW_READS_PER_SECOND: NonZeroU16 = NonZeroU16::new(4).expect("not zero");
/// The default command timeout, the same as for `--command-timeout`.
const COMMAND_TIMEOUT: Millis = Millis::from_secs(30);
/// The default timeout for requests to Airflow and Kubernetes, the same as for `--airflow-timeout`.
const REQUEST_TIMEOUT: Millis = Millis::from_secs(10);

/// A validated agent config file. Command-line flags can supply the settings that it omits.
#[derive(Debug, Default)]
pub struct AgentFile {
    pub root_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub state_dir: Option<PathBuf>,
    pub replicas: Vec<String>,
    /// The file with the CA certificate that signed the replicas' TLS certificates.
    pub ca_file: Option<PathBuf>,
    /// The file with the token that authenticates the agent to the replicas.
    pub token_file: Option<PathBuf>,
    /// The time without a new head after which heads are considered stale.
    pub stale_after: Option<Millis>,
    /// The maximum allowed difference between the local clock and the quorum's time.
    pub clock_tolerance: Option<Millis>,
    /// The directory where signed documents are saved.
    pub envelopes_dir: Option<PathBuf>,
    /// The listen address for status and metrics.
    pub http: Option<SocketAddr>,
    pub otlp_traces: Option<String>,
    name: String,
    /// The owners whose targets the agent serves. If unset, the agent saves the owners of the targets that it
    /// serves at its first start, and later serves only those owners.
    owners: Option<BTreeSet<String>>,
    engines: Vec<EngineConfig>,
}

#[derive(Debug)]
struct EngineConfig {
    name: String,
    max_concurrency: NonZeroU16,
    retry: quorate_runtime::circuit_breaker::RetryCurve,
    reads_per_second: Option<NonZeroU16>,
    ca_file: Option<PathBuf>,
    header_file: Option<PathBuf>,
    /// The settings that all of the engine's Airflow targets have in common.
    airflow: Option<AirflowSettings>,
    kubernetes: Option<KubernetesSettings>,
    /// The logins with which the objects of patterns are listed in Prefect and Dagster.
    logins: Vec<EngineLogin>,
    pool_metrics: Option<RawPoolMetricsConfig>,
    targets: Vec<(TargetSelector, ActuatorConfig)>,
}

/// The patterns that select the targets of one `[[engine.target]]` table.
#[derive(Clone, Debug)]
pub(crate) struct TargetSelector {
    ids: Vec<TargetPattern>,
    except: Vec<TargetPattern>,
}

/// The actuator settings of one `[[engine.target]]` table, with placeholders not yet substituted.
#[derive(Debug)]
enum ActuatorConfig {
    Airflow {
        settings: AirflowSettings,
        reruns: bool,
    },
    /// The object, as `KIND/NAMESPACE/NAME`.
    Kubernetes(String),
    Keda,
    Http(PathBuf),
    Exec(ExecCommandConfig),
    WorkerPool {
        slots: u32,
    },
}

#[derive(Clone, Debug)]
struct ExecCommandConfig {
    program: String,
    arguments: Vec<String>,
    timeout: Duration,
}

/// The reason why an actuator's placeholders do not fit the target name patterns of its table.
#[derive(Debug, thiserror::Error)]
enum PlaceholderError {
    #[error("{{target.{name}}} has no value, because the pattern {pattern} has no {{{name}}}")]
    Undefined { name: String, pattern: TargetPattern },
    #[error(
        "these targets would all change the same resource: make the resource depend on the target, \
         with {{target}} (the full target name) or {{target.NAME}} (the part of the name that {{NAME}} \
         matches in `id`)"
    )]
    SharedResource,
}

/// The reason why the `kubernetes` key of an `[[engine.target]]` table is invalid.
#[derive(Debug, thiserror::Error)]
enum KubernetesKeyError {
    #[error("this target's engine needs `kubernetes = {{}}`, or `kubernetes = {{ kubeconfig = ... }}`")]
    NoCluster,
    /// `example` is `object` with its placeholders filled in. The message quotes what the user wrote.
    #[error("{}", error.to_string().replace(example, object))]
    InvalidName { error: quorate_engines::kubernetes::ResourceNameError, example: String, object: String },
}

impl AgentFile {
    /// Returns whether the file looks like an agent's config file, and not like a policy file.
    #[must_use]
    pub fn is_config_file(path: &Path) -> bool {
        /// A few `[[target]]` tables may be mistakes for `[[engine.target]]`. A file with more is not worth parsing.
        const MOST_STRAY_TARGETS: usize = 1_000;
        let table = quorate_runtime::text_file::read(path)
            .ok()
            .filter(|text| quorate_config::PolicyFile::count_target_tables(text) <= MOST_STRAY_TARGETS)
            .and_then(|text| toml::from_str::<toml::Table>(&text).ok());
        table.is_some_and(|table| table.contains_key("engine") || table.contains_key("state_dir"))
    }

    /// Returns whether the agent serves any target's size to KEDA.
    #[must_use]
    pub fn uses_keda(&self) -> bool {
        self.engines
            .iter()
            .flat_map(|engine| &engine.targets)
            .any(|(_, it)| matches!(it, ActuatorConfig::Keda))
    }

    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let name = path.display().to_string();
        let text = quorate_runtime::text_file::read(path)
            .map_err(|error| ConfigError::for_whole_file(&name, format!("cannot be read: {error}")))?;
        Self::parse(&name, &text, path.parent().unwrap_or(Path::new("")))
    }

    /// Parses and validates the text of a config file. Paths in it are relative to `base_dir`.
    pub fn parse(name: &str, text: &str, base_dir: &Path) -> Result<Self, ConfigError> {
        let validator = AgentFileValidator { source: ConfigText { file: name, text }, base_dir };
        let file: RawAgentFile = validator.source.parse()?;
        if file.engine.is_empty() {
            return Err(ConfigError::for_whole_file(
                name,
                "the file has no [[engine]] table; run `quorate config example --agent` for examples",
            ));
        }
        let mut engines: Vec<EngineConfig> = Vec::new();
        for engine in file.engine {
            if engines.iter().any(|earlier| earlier.name == *engine.name.get_ref()) {
                return Err(validator.source.error(
                    engine.name.span(),
                    "another engine has this name; give each [[engine]] a unique `name`",
                ));
            }
            engines.push(validator.validate_engine(engine)?);
        }
        let path = |path: Option<PathBuf>| path.map(|path| base_dir.join(path));
        Ok(Self {
            root_file: path(file.root_file),
            key_file: path(file.key_file),
            state_dir: path(file.state_dir),
            replicas: file.replicas,
            ca_file: path(file.ca_file),
            token_file: path(file.token_file),
            stale_after: validator.validate_duration(file.stale_after.as_ref())?,
            clock_tolerance: validator.validate_duration(file.clock_tolerance.as_ref())?,
            envelopes_dir: path(file.envelopes_dir),
            http: file.http,
            otlp_traces: file.otlp_traces,
            name: name.to_owned(),
            owners: file.owner.map(|owners| validator.validate_owners(&owners)).transpose()?,
            engines,
        })
    }
}

impl TargetSelector {
    /// Returns the index of the first name pattern that matches `target`, and the text that each `{NAME}`
    /// placeholder of that pattern captured. Returns `None` if none matches, or an `except` pattern does.
    pub(crate) fn match_target(
        &self,
        target: &TargetId,
        labels: &NameCaptures,
    ) -> Option<(usize, NameCaptures)> {
        if self.except.iter().any(|except| except.captures_with_labels(target, labels).is_some()) {
            return None;
        }
        self.ids
            .iter()
            .enumerate()
            .find_map(|(index, id)| Some((index, id.captures_with_labels(target, labels)?)))
    }

    /// Returns whether it could select a member of the signed pattern with this name.
    pub(crate) fn may_overlap(&self, pattern: &str) -> bool {
        self.ids.iter().any(|id| may_overlap(pattern, &id.to_string().replace('{', "*")))
    }

    /// Checks that an actuator's settings fit the selected targets. `placeholders` has the `NAME` of each
    /// `{target.NAME}` in those settings, and every name pattern must define it. `suits_any_target` is true
    /// if the settings distinguish targets in another way, such as with `{target}`.
    fn check_placeholders(
        &self,
        placeholders: &[&str],
        suits_any_target: bool,
    ) -> Result<(), PlaceholderError> {
        for pattern in &self.ids {
            if let Some(&name) = placeholders.iter().find(|name| !pattern.has_placeholder(name)) {
                return Err(PlaceholderError::Undefined { name: name.to_owned(), pattern: pattern.clone() });
            }
        }
        // If the settings were the same for several targets, all of their plans would change one resource.
        let differs_by_target = suits_any_target || !placeholders.is_empty();
        let is_single_target = matches!(&self.ids[..], [id] if id.literal_target().is_some());
        if is_single_target || differs_by_target {
            return Ok(());
        }
        Err(PlaceholderError::SharedResource)
    }

    /// Checks that the placeholders in an actuator's settings (`templates`) fit the selected targets.
    fn check_templates(&self, templates: &[String]) -> Result<(), PlaceholderError> {
        let placeholders: Vec<&str> = templates.iter().flat_map(|text| placeholder_names(text)).collect();
        let uses_full_name = templates.iter().any(|text| text.contains("{target}"));
        self.check_placeholders(&placeholders, uses_full_name)
    }
}

/// Checks that the `kubernetes` setting of a target table is a valid object name, with a sample value in
/// place of each placeholder. A name with `{target}` is not checked. Fails unless `has_cluster`, which is
/// whether the engine has the settings to connect to Kubernetes.
fn check_kubernetes_object(object: &str, has_cluster: bool) -> Result<(), KubernetesKeyError> {
    if !has_cluster {
        return Err(KubernetesKeyError::NoCluster);
    }
    // `{target}` can contain slashes, and so can stand for several parts.
    if object.contains("{target}") {
        return Ok(());
    }
    // The sample value is valid as a kind, a namespace and a name.
    let parts = object.split('/').map(|part| if part.contains("{target.") { "deployment" } else { part });
    let example = parts.collect::<Vec<_>>().join("/");
    match example.parse::<KubernetesResource>() {
        Ok(_) => Ok(()),
        Err(error) => Err(KubernetesKeyError::InvalidName { error, example, object: object.to_owned() }),
    }
}

struct AgentFileValidator<'a> {
    source: ConfigText<'a>,
    base_dir: &'a Path,
}

impl AgentFileValidator<'_> {
    fn validate_duration(
        &self,
        duration: Option<&Spanned<DurationText>>,
    ) -> Result<Option<Millis>, ConfigError> {
        match duration {
            Some(duration) if duration.get_ref().0 < Millis::from_secs(1) => {
                Err(self.source.error(duration.span(), "the duration must be at least 1s"))
            }
            Some(_) | None => Ok(duration.map(|duration| duration.get_ref().0)),
        }
    }

    fn validate_owners(&self, texts: &Spanned<StringOrList>) -> Result<BTreeSet<String>, ConfigError> {
        match texts.get_ref().as_slice() {
            [] => Err(self.source.error(texts.span(), "list at least one owner, using its name in the root")),
            owners => Ok(owners.iter().cloned().collect()),
        }
    }

    fn validate_timeout(
        &self,
        timeout: Option<&Spanned<DurationText>>,
        default: Millis,
    ) -> Result<Duration, ConfigError> {
        Ok(Duration::from_millis(self.validate_duration(timeout)?.unwrap_or(default).as_millis()))
    }

    /// Validates one `[[engine]]` table and its targets, and fills in the defaults.
    fn validate_engine(&self, engine: RawEngineConfig) -> Result<EngineConfig, ConfigError> {
        let RawEngineConfig {
            name,
            at_once,
            retry,
            reads_per_second,
            ca_file,
            header_file,
            airflow,
            kubernetes,
            prefect,
            dagster,
            worker_pool_metrics,
            target,
        } = engine;
        ShortName::new(name.get_ref()).map_err(|error| self.source.error(name.span(), error.to_string()))?;
        if target.is_empty() {
            return Err(self.source.error(name.span(), "this engine has no [[engine.target]]"));
        }
        let has_api_with_headers = airflow.is_some() || prefect.is_some() || dagster.is_some();
        if header_file.is_some() && !has_api_with_headers {
            let message = "`header_file` applies only to `airflow`, `prefect` and `dagster`; an `http_file` has its own headers";
            return Err(self.source.error(name.span(), message));
        }

        let ca_file = ca_file.map(|path| self.base_dir.join(path));
        let kubernetes = match kubernetes {
            Some(cluster) => Some(KubernetesSettings {
                kubeconfig: cluster.kubeconfig.map(|path| self.base_dir.join(path)),
                context: cluster.context,
                ca_file: ca_file.clone(),
                timeout: self.validate_timeout(cluster.timeout.as_ref(), REQUEST_TIMEOUT)?,
            }),
            None => None,
        };

        let mut logins = Vec::new();
        for (kind, settings) in [(EngineKind::Prefect, prefect), (EngineKind::Dagster, dagster)] {
            if let Some(settings) = settings {
                logins.push(self.validate_login(kind, settings, header_file.is_some())?);
            }
        }
        // Airflow gets lower defaults, because its API server also serves the running tasks.
        let (default_concurrency, default_read_rate) = if airflow.is_some() {
            (AIRFLOW_CONCURRENCY, Some(AIRFLOW_READS_PER_SECOND))
        } else {
            (DEFAULT_CONCURRENCY, None)
        };
        Ok(EngineConfig {
            logins,
            name: name.into_inner(),
            max_concurrency: at_once.unwrap_or(default_concurrency),
            retry,
            reads_per_second: reads_per_second.or(default_read_rate),
            ca_file,
            header_file: header_file.map(|path| self.base_dir.join(path)),
            airflow: airflow.as_ref().and_then(|text| self.shared_airflow_settings(text)),
            pool_metrics: worker_pool_metrics,
            targets: target
                .into_iter()
                .map(|table| self.validate_target(table, airflow.as_ref(), kubernetes.is_some()))
                .collect::<Result<_, _>>()?,
            kubernetes,
        })
    }

    /// Returns the settings that all of an engine's Airflow targets share. Returns `None` if they are invalid
    /// or would send the login unencrypted, which the targets' own actuators report.
    fn shared_airflow_settings(&self, text: &RawAirflowConfig) -> Option<AirflowSettings> {
        // The target is a placeholder, because only the URL, login and timeout are used.
        let settings = self.build_airflow_settings(text, AirflowTarget::Dag(String::new())).ok()?;
        (settings.in_clear || is_confidential(&settings.url)).then_some(settings)
    }

    /// Validates the URL and login with which the agent lists Prefect or Dagster. `has_headers` is whether
    /// the engine has a `header_file`, which may hold secrets too.
    fn validate_login(
        &self,
        engine: EngineKind,
        text: RawListingConfig,
        has_headers: bool,
    ) -> Result<EngineLogin, ConfigError> {
        let RawListingConfig { url, user, password_file, token_file, in_clear } = text;
        self.check_login_in_url(&url)?;
        let invalid = |message| Err(self.source.error(url.span(), message));
        let is_incomplete = user.is_some() != password_file.is_some();
        let has_two_logins = user.is_some() && token_file.is_some();
        if is_incomplete || has_two_logins {
            return invalid("give at most one login: `user` with `password_file`, or `token_file`");
        }
        let secret = password_file.or(token_file).map(|path| SecretSource::File(self.base_dir.join(path)));
        let may_send_login = in_clear || is_confidential(url.get_ref());
        if (secret.is_some() || has_headers) && !may_send_login {
            return invalid("the login would be sent unencrypted; use https://, or set `in_clear = true`");
        }

        let mut login = Login::new(user, secret);
        if may_send_login {
            login = login.or_from_url(url.get_ref());
        } else if let (url_without_login, Some(_)) = split_login(url.get_ref()) {
            // It is no error, because the engine may need no login.
            tracing::warn!(
                target: LOG_TARGET,
                url = %url_without_login,
                "the login in this URL is not used, because it would be sent unencrypted; use https://, or set `in_clear = true`"
            );
        }
        Ok(EngineLogin { engine, url: url.into_inner(), login })
    }

    /// Refuses a URL whose login cannot be separated from it, because errors would then show the password.
    fn check_login_in_url(&self, url: &Spanned<String>) -> Result<(), ConfigError> {
        if !url.get_ref().contains('@') {
            return Ok(());
        }
        let checked = HttpClient::new().check_address(url.get_ref());
        checked.map_err(|error| self.source.error(url.span(), error.to_string()))
    }

    fn parse_patterns(&self, texts: &Spanned<StringOrList>) -> Result<Vec<TargetPattern>, ConfigError> {
        let patterns: Result<_, String> =
            texts.get_ref().as_slice().iter().map(|text| text.parse()).collect();
        patterns.map_err(|error| self.source.error(texts.span(), error))
    }

    /// Validates one `[[engine.target]]` table, and returns the targets that it selects and its one actuator.
    fn validate_target(
        &self,
        table: RawTargetConfig,
        airflow: Option<&RawAirflowConfig>,
        has_kubernetes: bool,
    ) -> Result<(TargetSelector, ActuatorConfig), ConfigError> {
        let invalid = |message: &str| self.source.error(table.id.span(), message);
        let except = table.except.as_ref().map(|except| self.parse_patterns(except)).transpose()?;
        let selector =
            TargetSelector { ids: self.parse_patterns(&table.id)?, except: except.unwrap_or_default() };
        if selector.ids.is_empty() {
            return Err(invalid("`id` must list at least one target"));
        }

        // Collect every actuator that the table names, to check below that there is exactly one.
        let mut actuators = Vec::new();
        // The actuators' settings that can contain placeholders.
        let mut templates = Vec::new();
        // `airflow_failed_runs` is a `FailedTasks` target that reruns whole DAG runs.
        let reruns = table.airflow_failed_runs.is_some();
        let airflow_targets = [
            table.airflow_pool.map(AirflowTarget::Pool),
            table.airflow_dag.map(AirflowTarget::Dag),
            table.airflow_failed_tasks.map(AirflowTarget::FailedTasks),
            table.airflow_failed_runs.map(AirflowTarget::FailedTasks),
        ];
        for mut target in airflow_targets.into_iter().flatten() {
            let airflow =
                airflow.ok_or_else(|| invalid("this target's engine needs `airflow = { url = ... }`"))?;
            templates.push(target.name_mut().clone());
            actuators.push(ActuatorConfig::Airflow {
                settings: self.build_airflow_settings(airflow, target)?,
                reruns,
            });
        }
        if let Some(command) = table.command {
            actuators.push(ActuatorConfig::Exec(self.validate_command(
                &command,
                table.command_timeout.as_ref(),
                invalid,
            )?));
            templates.extend(command);
        } else if let Some(timeout) = &table.command_timeout {
            return Err(self
                .source
                .error(timeout.span(), "`command_timeout` is set, but this table has no `command`"));
        }
        if let Some(object) = table.kubernetes {
            check_kubernetes_object(&object, has_kubernetes).map_err(|why| invalid(&why.to_string()))?;
            templates.push(object.clone());
            actuators.push(ActuatorConfig::Kubernetes(object));
        }
        actuators.extend(table.keda.then_some(ActuatorConfig::Keda));
        actuators.extend(table.http_file.map(|path| ActuatorConfig::Http(self.base_dir.join(path))));
        actuators.extend(table.worker_pool.map(|pool| ActuatorConfig::WorkerPool { slots: pool.slots }));

        let Ok([actuator]) = <[ActuatorConfig; 1]>::try_from(actuators) else {
            return Err(invalid(
                "give exactly one of airflow_pool, airflow_dag, airflow_failed_tasks, airflow_failed_runs, kubernetes, keda, http_file, command and worker_pool",
            ));
        };
        // KEDA and worker pools are separate for each target, and an `http_file` is checked when it is read.
        if !templates.is_empty() {
            selector.check_templates(&templates).map_err(|why| invalid(&why.to_string()))?;
        }
        Ok((selector, actuator))
    }

    /// Validates a target's `command` and `command_timeout`. `invalid` creates an error that points at the target.
    fn validate_command(
        &self,
        command: &[String],
        timeout: Option<&Spanned<DurationText>>,
        invalid: impl Fn(&str) -> ConfigError,
    ) -> Result<ExecCommandConfig, ConfigError> {
        let (program, arguments) = command.split_first().ok_or_else(|| invalid("`command` is empty"))?;
        // As in a shell, a bare name is looked up in PATH.
        let program = if program.contains('/') {
            self.base_dir.join(program).display().to_string()
        } else {
            program.clone()
        };
        let timeout = self.validate_timeout(timeout, COMMAND_TIMEOUT)?;
        Ok(ExecCommandConfig { program, arguments: arguments.to_vec(), timeout })
    }

    fn build_airflow_settings(
        &self,
        config: &RawAirflowConfig,
        target: AirflowTarget,
    ) -> Result<AirflowSettings, ConfigError> {
        self.check_login_in_url(&config.url)?;
        let from_file = |path: &PathBuf| SecretSource::File(self.base_dir.join(path));
        let login = match (&config.user, &config.password_file, &config.token_file) {
            (Some(user), password, None) => {
                let from_environment = || SecretSource::Environment(PASSWORD_VARIABLE.to_owned());
                AirflowLogin::Password {
                    user: user.clone(),
                    password: password.as_ref().map_or_else(from_environment, from_file),
                }
            }
            (None, None, Some(token)) => AirflowLogin::Token(from_file(token)),
            (_, _, _) => {
                let message = "Airflow needs one login: `user` with `password_file`, or `token_file`";
                return Err(self.source.error(config.url.span(), message));
            }
        };
        let timeout = self.validate_timeout(config.timeout.as_ref(), REQUEST_TIMEOUT)?;
        Ok(AirflowSettings {
            url: config.url.get_ref().clone(),
            in_clear: config.in_clear,
            login,
            target,
            timeout,
        })
    }
}

#[cfg(test)]
mod tests;
