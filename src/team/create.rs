//! Creates a team's directory: its keys, its signed root, the starter policy, and the files of its replica and its agent.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};
use toml::{Table, toml};

use crate::{
    Starter, TeamDirectory, TeamError, database,
    directory::{
        AGENT_CONFIG, DATABASE_URL, OWNER_KEY, PROFILE, REPLICA_CONFIG, REPLICA_DATA, REQUESTS, Staging,
    },
    engine::check_version,
    error::at,
    list_members,
    requests::write_requests,
    starter::complete_policy_text,
    watcher::{WatcherSetup, copy_delivery, write_watcher},
};
use quorate_agent::ListingError;
use quorate_client::profile::Profile;
use quorate_config::{
    GenesisDefaults, PolicyFile,
    draft::{Draft, DraftMember, KeyRole, ROOT_LIFETIME},
    key_file::generate_secret_key,
    policy_text,
};
use quorate_documents::{genesis::Genesis, root::OperatorScope, rules::Rules};
use quorate_engines::{
    Secret, SecretSource, StoredSecret,
    discovery::{EngineKind, ListError},
    kubernetes::KubeconfigOrigin,
};
use quorate_runtime::{clock::wall_clock, http::client::split_login};

const PARTY: &str = "team";
pub(crate) const SECRET: &str = "engine.secret";
const WEBHOOK_URL: &str = "webhook.url";
const NO_POLICIES: &str =
    "# The watcher pages without any policy. docs/engines.md has policies that scale workers.\n";

#[derive(Debug)]
pub struct TeamSettings {
    pub starter: Starter,
    pub engine: EngineAccess,
    /// The name or address at which other parties would reach this machine.
    pub host: String,
    /// The ports for peers, for clients with keys, and for telemetry.
    pub ports: [u16; 3],
    pub database_url_file: Option<PathBuf>,
    pub webhook_url_file: Option<PathBuf>,
    /// Without a watcher, the starter reads the engine's own metrics.
    pub watcher: Option<WatcherSetup>,
}

#[derive(Debug, Default)]
pub struct EngineAccess {
    pub url: Option<String>,
    pub user: Option<String>,
    /// The user's password, or without a user a token.
    pub secret: Option<StoredSecret>,
    pub ca_file: Option<PathBuf>,
    pub header_file: Option<PathBuf>,
    pub namespace: Option<String>,
    pub allows_http: bool,
    pub kubeconfig: Option<PathBuf>,
    pub kube_context: Option<String>,
}

impl EngineAccess {
    /// Takes the login out of the URL, so that it is stored like any other. If a password or token is already
    /// set, the URL's login is dropped.
    #[must_use]
    pub fn with_login_from_url(mut self) -> Self {
        let Some(given) = self.url.take() else { return self };
        let (url, login) = split_login(&given);
        self.url = Some(url.into_owned());
        if self.secret.is_none()
            && let Some((user, password)) = login
        {
            self.user = Some(user);
            self.secret = Some(Secret::from_network(password).into());
        }
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policies {
    Starter,
    None,
}

/// Creates the directory, unless the engine or the database refuses its login. Returns the genesis, with the engine's
/// objects as members.
pub async fn create(destination: &TeamDirectory, settings: &TeamSettings) -> Result<Genesis, TeamError> {
    match write_directory(destination, settings, Policies::Starter).await {
        Err(error) if settings.watcher.is_some() && lacks_workers(&error, settings) => {
            write_directory(destination, settings, Policies::None).await
        }
        created => created,
    }
}

/// Returns whether the Deployments that the starter would scale are out of reach. A watcher does not need them.
fn lacks_workers(error: &TeamError, settings: &TeamSettings) -> bool {
    if let TeamError::Engine(ListingError::Engine(error)) = error {
        return matches!(error, ListError::UnknownNamespace(_)) || error.is_forbidden_workload_list();
    }
    // Temporal's workers need not run in Kubernetes, so a missing cluster is an error only if the user named
    // one.
    let names_cluster = settings.engine.kubeconfig.is_some() || settings.engine.kube_context.is_some();
    matches!(error, TeamError::Kubeconfig(_)) && settings.starter == Starter::Temporal && !names_cluster
}

/// Writes all of a team's files to a staging directory, checks the engine's login, and then moves them to
/// `destination`.
/// Returns the genesis, with the engine's current objects as the members of its patterns.
async fn write_directory(
    destination: &TeamDirectory,
    settings: &TeamSettings,
    policies: Policies,
) -> Result<Genesis, TeamError> {
    let staging = Staging::new(destination.path())?;
    let directory = &staging.directory;
    let genesis = write_cluster(directory, settings, policies)?;
    write_replica(directory, settings).await?;
    // Temporal's agent would only scale Deployments, so without those policies it needs no engine.
    if policies == Policies::None && settings.starter == Starter::Temporal {
        write_agent_file(directory, None)?;
    } else {
        write_agent(directory, settings)?;
    }
    let genesis = list_members(directory, &genesis).await?;
    match &settings.watcher {
        Some(setup) => write_watcher(directory, settings, setup)?,
        // Without a watcher, the starter depends on the engine's own metrics, which old versions lack.
        None => check_version(directory).await?,
    }
    staging.publish()?;
    Ok(genesis)
}

/// Generates the keys, signs the first root, and writes it with the policy file, the genesis and the
/// operator's profile.
fn write_cluster(
    directory: &TeamDirectory,
    settings: &TeamSettings,
    policies: Policies,
) -> Result<Genesis, TeamError> {
    let [peer_address, api_address, _telemetry_address] =
        settings.ports.map(|port| format!("{}:{port}", settings.host));
    let new_key = |name| generate_secret_key(&directory.join(name));
    let owner = new_key(OWNER_KEY)?;
    let replica = new_key("replica.key")?;
    let agent = new_key("agent.key")?;

    let mut draft = Draft::new(wall_clock().plus(ROOT_LIFETIME));
    let no_name = ""; // An owner has its party's name.
    draft.add_key(PARTY, KeyRole::Owner, no_name, &owner)?;
    draft.add_key(PARTY, KeyRole::Operator, "operator", &new_key("operator.key")?)?;
    let member = DraftMember {
        party: PARTY,
        role: KeyRole::Replica,
        name: &peer_address,
        key: replica.public(),
        api: Some(&api_address),
        scope: OperatorScope::UNLIMITED,
    };
    draft.add_member::<TeamError>(member, |message| Ok(replica.sign(message)))?;

    let watched_engine = settings.watcher.as_ref().map(|setup| setup.engine.as_str());
    let starter = match policies {
        Policies::Starter => settings.starter.policies_for(watched_engine),
        Policies::None => NO_POLICIES.to_owned(),
    };
    let text = complete_policy_text(&starter, PARTY, agent.public());
    let file = PolicyFile::parse("the starter policy", &text)?;
    let agents = file.targets_without_agent().map(|target| (target.clone(), agent.public())).collect();
    draft.set_policies(
        &file,
        &GenesisDefaults { agents, owner: Some(PARTY.to_owned()), rules: Rules::NEWEST },
    )?;
    let genesis = draft.parse_genesis()?;
    let earlier_signatures = None;
    let signed_root = draft.build_first_root()?.sign(earlier_signatures, &owner)?;
    let root = String::from_utf8_lossy(&signed_root.to_json()).into_owned();

    directory.write("policy.toml", text)?;
    directory.write("genesis.toml", policy_text(&genesis))?;
    directory.write("root.json", &root)?;
    let operator_key = Some("operator.key".into());
    let profile = Profile { operator_key, replicas: Vec::new(), ca: None, token_file: None, root };
    directory.write(PROFILE, toml::to_string(&profile).expect("a table of strings is valid TOML"))?;
    Ok(genesis)
}

/// Writes the replica's configuration, with copies of the secrets that it names.
async fn write_replica(directory: &TeamDirectory, settings: &TeamSettings) -> Result<(), TeamError> {
    let [peer_port, _, http_port] = settings.ports;
    let http = format!("127.0.0.1:{http_port}");
    let mut config = toml! {
        data_dir = REPLICA_DATA
        key_file = "replica.key"
        root_file = "root.json"
        genesis_file = "genesis.toml"
        http = http
    };
    config.extend(peer_keys(&format!("{}:{peer_port}", settings.host), peer_port));
    if let Some(links) = page_links(settings) {
        config.insert("page_links".to_owned(), links);
    }
    // An existing watcher's destinations move to the replica's file, which the watcher also reads.
    if let Some(file) = settings.watcher.as_ref().and_then(|setup| setup.file.as_deref()) {
        config.extend(copy_delivery(directory, file)?);
    }
    if let Some(file) = &settings.webhook_url_file {
        directory.write(WEBHOOK_URL, SecretSource::File(file.clone()).read()?.expose())?;
        config.insert("webhook_url_file".to_owned(), WEBHOOK_URL.into());
    }
    if let Some(file) = &settings.database_url_file {
        let url = SecretSource::File(file.clone()).read()?;
        database::require_unused(url.expose()).await?;
        directory.write(DATABASE_URL, url.expose())?;
        config.insert("database_url_file".to_owned(), DATABASE_URL.into());
    }
    directory
        .write(REPLICA_CONFIG, format!("# `quorate config example --replica` explains every key.\n{config}"))
}

/// Returns the links that notifications get to the engine's web interface, as pairs of a target pattern and a
/// URL. Returns `None` if the interface's address cannot be derived from the engine's URL.
fn page_links(settings: &TeamSettings) -> Option<toml::Value> {
    let url = settings.engine.url.as_deref()?.trim_end_matches('/');
    let links = match settings.starter {
        Starter::Airflow => {
            vec![("airflow/dag/*", format!("{url}/dags/{{name}}")), ("airflow*", url.to_owned())]
        }
        // Prefect Cloud has its interface on another host.
        Starter::Prefect if url.contains("/api/") => return None,
        Starter::Prefect => {
            let url = url.trim_end_matches("/api");
            vec![
                ("prefect/work-pool/*", format!("{url}/work-pools/work-pool/{{name}}")),
                ("prefect*", url.to_owned()),
            ]
        }
        Starter::Dagster => vec![("dagster*", url.trim_end_matches("/graphql").to_owned())],
        Starter::Temporal | Starter::Kubernetes | Starter::Argo => return None,
    };
    Some(Vec::from_iter(links.into_iter().map(|(name, url)| vec![name.to_owned(), url])).into())
}

/// Returns the keys of the only replica's peer address. A host name does not identify an interface, so it listens on all.
pub(crate) fn peer_keys(address: &str, port: u16) -> Table {
    let listen = address.parse().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).to_string();
    toml! {
        listen = listen
        peers = [address]
    }
}

/// Writes the agent's configuration, with the engine's login and the targets of its starter.
fn write_agent(directory: &TeamDirectory, settings: &TeamSettings) -> Result<(), TeamError> {
    let access = &settings.engine;
    let url = access.url.as_deref().unwrap_or_default();
    let login = write_login(directory, access)?;
    let mut engine = match settings.starter {
        Starter::Airflow => toml! {
            name = "airflow"
            airflow = login
            target = [
                { id = "airflow/dag/{dag_id}", airflow_dag = "{target.dag_id}" },
                { id = "airflow/pool/{pool}", airflow_pool = "{target.pool}" },
                { id = "airflow/gaps/{dag_id}", airflow_failed_runs = "{target.dag_id}" },
            ]
        },
        Starter::Prefect => {
            let text = include_str!("../../examples/engines/prefect-work-pools.toml");
            let text = text.replace("http://127.0.0.1:4200/api", &EngineKind::Prefect.api_url(url));
            write_requests(directory, settings, &text)?;
            toml! {
                name = "prefect"
                prefect = login
                target = [{ id = "prefect/work-pool/{work_pool}", http_file = REQUESTS }]
            }
        }
        Starter::Dagster => {
            let text = include_str!("../../examples/engines/dagster-pools.toml");
            let text = text.replace("http://127.0.0.1:3000/graphql", &EngineKind::Dagster.api_url(url));
            write_requests(directory, settings, &text)?;
            toml! {
                name = "dagster"
                dagster = login
                target = [{ id = "dagster/pool/{pool}", http_file = REQUESTS }]
            }
        }
        // Temporal's workers are scaled as Kubernetes Deployments.
        Starter::Temporal | Starter::Kubernetes => {
            let cluster = pin_cluster(access.kubeconfig.as_deref(), access.kube_context.as_deref())?;
            toml! {
                name = "kubernetes"
                kubernetes = cluster
                target = [{
                    id = "kubernetes/deployment/{namespace}/{deployment}",
                    kubernetes = "deployment/{target.namespace}/{target.deployment}",
                }]
            }
        }
        // Argo's starter has no targets, so the agent gets an engine only if the user named a cluster.
        Starter::Argo if access.kubeconfig.is_none() && access.kube_context.is_none() => {
            return write_agent_file(directory, None);
        }
        Starter::Argo => {
            let cluster = pin_cluster(access.kubeconfig.as_deref(), access.kube_context.as_deref())?;
            toml! {
                name = "argo"
                kubernetes = cluster
                target = [{
                    id = "kubernetes/{kind}/{namespace}/{name}",
                    kubernetes = "{target.kind}/{target.namespace}/{target.name}",
                }]
            }
        }
    };
    // The CA and the headers are for the engine's URL. With Temporal, only the watcher connects to that URL,
    // and the agent connects to Kubernetes.
    let is_url_only_for_watcher = access.url.is_some() && !settings.starter.has_remedies();
    if !is_url_only_for_watcher {
        engine.extend(copy_connection_files(directory, access)?);
    }
    write_agent_file(directory, Some(engine))
}

/// Copies the engine's CA and a proxy's headers, and returns the keys that name the copies.
pub(crate) fn copy_connection_files(
    directory: &TeamDirectory,
    access: &EngineAccess,
) -> Result<Table, TeamError> {
    let files = [
        ("ca_file", "engine-ca.pem", &access.ca_file),
        ("header_file", "engine.headers", &access.header_file),
    ];
    let mut keys = Table::new();
    for (key, name, file) in files {
        if let Some(file) = file {
            directory.write(name, fs::read(file).map_err(at(file))?)?;
            keys.insert(key.to_owned(), name.into());
        }
    }
    Ok(keys)
}

/// Writes the agent's configuration file, with at most one `[[engine]]` table.
fn write_agent_file(directory: &TeamDirectory, engine: Option<Table>) -> Result<(), TeamError> {
    let mut keys = toml! {
        root_file = "root.json"
        key_file = "agent.key"
        state_dir = "agent"
        owner = PARTY
    };
    if let Some(engine) = engine {
        keys.extend(toml! { engine = [engine] });
    }
    directory.write(AGENT_CONFIG, format!("# `quorate config example --agent` explains every key.\n{keys}"))
}

/// Returns the agent's keys for a Kubernetes cluster, so that `kubectl config use-context` cannot redirect its changes.
pub(crate) fn pin_cluster(kubeconfig: Option<&Path>, context: Option<&str>) -> Result<Table, TeamError> {
    let origin = KubeconfigOrigin::resolve(kubeconfig, context)?;
    let file = origin.file.as_deref().map(absolute).transpose()?;
    Ok(table([("kubeconfig", file.as_deref()), ("context", origin.context.as_deref())]))
}

/// Copies the engine's password or token into the directory, so that a backup has it. Returns the settings
/// for the login, as they appear in an agent's file.
pub(crate) fn write_login(directory: &TeamDirectory, access: &EngineAccess) -> Result<Table, TeamError> {
    if let Some(secret) = &access.secret {
        directory.write(SECRET, secret.read()?.expose())?;
    }
    let secret_key = if access.user.is_some() { "password_file" } else { "token_file" };
    let secret_file = access.secret.is_some().then_some(SECRET);
    let mut login =
        table([("url", access.url.as_deref()), ("user", access.user.as_deref()), (secret_key, secret_file)]);
    if access.allows_http {
        // `in_clear` lets the agent send the login over plain HTTP.
        login.insert("in_clear".to_owned(), true.into());
    }
    Ok(login)
}

fn table<const N: usize>(entries: [(&str, Option<&str>); N]) -> Table {
    entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.into()))).collect()
}

fn absolute(path: &Path) -> Result<String, TeamError> {
    Ok(std::path::absolute(path).map_err(at(path))?.display().to_string())
}
