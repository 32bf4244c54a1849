//! Runs a development cluster: starts its processes in order, forwards their events, and stops them in order.
//!
//! Invariant: every check that is possible in advance passes before a process is started.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, timeout_at},
};

use crate::{
    agents::{AGENT_NAME_PREFIX, agent_keys_for, agents_to_start},
    child::{Child, ChildEvent},
    database::{DatabaseTemplate, ReplicaDatabase},
    directory::DevDirectory,
    error::DevError,
    leftovers, ports,
    postgres::PrivatePostgres,
    settings::{DatabaseKind, DevOptions, DevSettings, ResolvedDevSettings},
};
use quorate_config::{
    GenesisDefaults, PolicyFile, ReplaySpeed,
    bootstrap::{
        BootstrapConfig, ClusterLayout, ReplicaLocation, check_parameters, create_cluster_with_agent_keys,
        write_replica_files,
    },
    key_file::read_secret_key,
    scale_genesis,
};
use quorate_documents::{genesis::Genesis, root::VerifiedRoot};
use quorate_runtime::{causes::error_chain, clock, durable::replace_private_file, text_file};
use quorate_types::{Digest, ReplicaIndex, TargetId};

const LOG_TARGET: &str = "quorate::dev::cluster";

/// The default policy file, which is written for the recorded Airflow incident that the demo replays.
const DEFAULT_POLICY: &str = include_str!("../../examples/policies/airflow.toml");

/// How long a starting process may produce no output before the start fails. A replica first reads its whole
/// journal.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a notice about the targets that are not among the `served` ones, if there are any.
fn describe_external_targets(genesis: &Genesis, served: &BTreeMap<TargetId, PathBuf>) -> Option<String> {
    let mut external = genesis.targets.iter().map(|target| &target.id).filter(|id| !served.contains_key(*id));
    let first = external.next()?;
    let have = match external.count() {
        0 => "has an external agent".to_owned(),
        more => format!("and {more} more targets have external agents"),
    };
    Some(format!("{first} {have} in the policy file; `quorate dev` does not start external agents"))
}

/// Returns a warning if the file at `path` cannot be loaded, or no longer has the policies and targets of
/// `created`, the genesis that was made from it. A deleted file gets no warning.
fn policy_change_warning(path: &Path, created: &Genesis, speed: ReplaySpeed) -> Option<String> {
    let file = path.display();
    let policies = PolicyFile::read(path).map(|file| file.genesis_with_defaults_from(created));
    // The outer result is from reading the file, and the inner one from building its genesis.
    let problem = match policies {
        Ok(Ok(genesis)) => {
            // The cluster's genesis was scaled for its speed, so the file must be scaled too.
            let from_file = scale_genesis(&genesis, speed);
            if from_file.policies == created.policies && from_file.targets == created.targets {
                return None;
            }
            "has changed since this cluster was created, and editing it has no effect by itself".to_owned()
        }
        Ok(Err(error)) => format!("has changed since this cluster was created: {error}"),
        // A user who deleted the file does not expect it to apply.
        Err(_) if !path.exists() => return None,
        Err(error) => format!("is not in use and cannot be loaded: {error}"),
    };
    Some(format!(
        "{file} {problem}; `quorate policy show` prints the active policies, and `quorate policy apply \
         {file}` applies the file"
    ))
}

/// The start of the line that the relay prints once it is listening. The relay prints human-readable text,
/// not JSON.
const RELAY_READY_PREFIX: &str = "relay: http";

/// The capacity of the queue for the children's output lines.
const EVENT_QUEUE_CAPACITY: usize = 1_024;

/// How often to check whether the private Postgres is still running.
const POSTGRES_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The file in a replica's directory that stores its database URL.
const DATABASE_URL_FILE: &str = "database.url";

/// The settings for starting a development cluster, other than its directory.
#[derive(Clone, Debug, Default)]
pub struct DevConfig {
    /// The options from the command line.
    pub asked: DevOptions,
    /// The OTLP URL to which all of the cluster's processes export their traces.
    pub otlp_traces: Option<String>,
    /// Whether to start the agents with their targets.
    pub agents: bool,
    /// A second port for the relay.
    pub grpc_port: Option<u16>,
}

/// An update from the development cluster to display to the user.
#[derive(Clone, Debug)]
pub enum DevClusterUpdate {
    /// A progress message about startup or shutdown.
    Step(String),
    /// An event from a child process, as the JSON object that the child wrote.
    Event { name: String, json: String },
    /// All processes are running. Contains the addresses and paths that a script needs to use the cluster.
    Ready(Box<ReadyInfo>),
}

/// The addresses and paths of a running cluster.
#[derive(Clone, Debug, Serialize)]
pub struct ReadyInfo {
    /// The OTLP URL to which workflow engines and other sources send their metrics.
    pub otlp: String,
    /// The API URL of each replica.
    pub replicas: Vec<String>,
    /// The process ID of each child, by name.
    pub processes: BTreeMap<String, u32>,
    pub root: PathBuf,
    /// The directory in which each target's agent stores the signed documents that it received.
    pub envelopes: BTreeMap<TargetId, PathBuf>,
    /// The directory that contains each process's log.
    pub logs: PathBuf,
    /// The URL of each replica's database. Empty for an external Postgres, whose URLs may contain passwords.
    pub databases: Vec<String>,
}

#[derive(Debug)]
pub struct DevCluster {
    directory: DevDirectory,
    layout: ClusterLayout,
    settings: DevSettings,
    config: DevConfig,
    postgres: Option<PrivatePostgres>,
    children: Vec<Child>,
    event_receiver: mpsc::Receiver<ChildEvent>,
    event_sender: mpsc::Sender<ChildEvent>,
}

impl DevCluster {
    /// Starts all processes and waits until they are ready or `interrupted` becomes true.
    ///
    /// # Errors
    /// Returns [`DevError`] if the start fails, after stopping the processes that were already started.
    pub async fn start(
        directory: DevDirectory,
        config: DevConfig,
        interrupted: watch::Receiver<bool>,
        show: &mut impl FnMut(DevClusterUpdate),
    ) -> Result<Self, DevError> {
        let layout = ClusterLayout::new(directory.path().to_owned());
        let ResolvedDevSettings { settings, is_created } =
            DevSettings::resolve(directory.path(), &config.asked)?;
        // A new cluster needs its policies, and an existing one has an ID. Exactly one of the two is set.
        let new_policies = if is_created { None } else { Some(read_policies(settings.policy.as_deref())?) };
        let cluster_id = if is_created { Some(check_existing_cluster(&layout, &settings)?) } else { None };
        let killed = leftovers::wait_for_orphans(directory.path()).await;
        if killed > 0 {
            show(DevClusterUpdate::Step(format!(
                "killed {killed} processes from an earlier run that did not exit"
            )));
        }
        ports::check_ports_free(settings.addresses(), settings.base_port, settings.otlp_port)?;
        let (event_sender, event_receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let mut started = Self {
            directory,
            layout,
            settings,
            config,
            postgres: None,
            children: Vec::new(),
            event_receiver,
            event_sender,
        };
        match started.start_all(new_policies, cluster_id, interrupted, show).await {
            Ok(info) => {
                show(DevClusterUpdate::Ready(Box::new(info)));
                Ok(started)
            }
            Err(error) => {
                started.stop(show).await;
                Err(error)
            }
        }
    }

    /// Starts Postgres, the replicas, the relay and the agents, each once the previous step is ready.
    /// `new_policies` is set for a new cluster, and `cluster_id` for an existing one.
    async fn start_all(
        &mut self,
        new_policies: Option<PolicyFile>,
        cluster_id: Option<Digest>,
        mut interrupted: watch::Receiver<bool>,
        show: &mut impl FnMut(DevClusterUpdate),
    ) -> Result<ReadyInfo, DevError> {
        if self.settings.database == DatabaseKind::Private {
            show(DevClusterUpdate::Step("starting a private Postgres".to_owned()));
            self.postgres = Some(PrivatePostgres::start(&self.directory.path().join("postgres")).await?);
        }
        let urls = self.database_urls().await?;
        for (index, url) in (0..self.settings.replicas).zip(&urls) {
            ReplicaDatabase::from_url(index, url)?.ensure_usable(cluster_id).await?;
        }
        if *interrupted.borrow() {
            return Err(DevError::Interrupted);
        }

        let genesis = self.write_files(new_policies, &urls, show)?;
        let replicas = pluralize(self.settings.replicas.into(), "replica");
        show(DevClusterUpdate::Step(format!("starting {replicas}")));
        let names = self.start_replicas()?;
        self.await_output(&event_json_fragment("ready"), names, &mut interrupted, show).await?;
        let apis: Vec<String> = (0..self.settings.replicas)
            .map(|index| {
                let (_peer, api) = self.settings.replica_addresses(index);
                format!("http://{api}")
            })
            .collect();

        show(DevClusterUpdate::Step("starting the relay".to_owned()));
        self.start_relay(&apis)?;
        let relay = BTreeSet::from([RELAY_PROCESS_NAME.to_owned()]);
        self.await_output(RELAY_READY_PREFIX, relay, &mut interrupted, show).await?;
        let envelopes = self.start_agents(&apis, &genesis, &mut interrupted, show).await?;

        let status = apis.first().map(|api| format!("{api}/v1/status"));
        let path = self.directory.path().to_owned();
        self.directory.write_lock_info(status).map_err(|error| DevError::Write { path, error })?;
        let processes =
            self.children.iter().filter_map(|child| child.id().map(|id| (child.name.clone(), id))).collect();
        Ok(ReadyInfo {
            otlp: format!("http://{}", self.settings.otlp_address()),
            replicas: apis,
            processes,
            root: self.layout.root_path(),
            envelopes,
            logs: self.log_directory(),
            // The URLs of an external Postgres may contain passwords.
            databases: if self.postgres.is_some() { urls } else { Vec::new() },
        })
    }

    fn log_directory(&self) -> PathBuf {
        self.directory.path().join("logs")
    }

    /// Returns the URL of each replica's database, taken from the private server, from `--database-url`, or
    /// from the file that an earlier run saved.
    async fn database_urls(&self) -> Result<Vec<String>, DevError> {
        let mut urls = Vec::new();
        for index in 0..self.settings.replicas {
            urls.push(match (&self.postgres, &self.config.asked.database) {
                (Some(postgres), _) => {
                    let name = format!("quorate_r{index}");
                    postgres.ensure_database(&name).await?;
                    postgres.url(&name)
                }
                (None, Some(template)) => DatabaseTemplate::url(template, index),
                (None, None) => {
                    let path = self.layout.replica_dir(index.into()).join(DATABASE_URL_FILE);
                    std::fs::read_to_string(&path).map(|text| text.trim_end().to_owned()).map_err(
                        |error| DevError::NotAsFounded {
                            path,
                            why: format!(
                                "{error}; this file should contain the saved database URL, so pass \
                                     --database-url again"
                            ),
                        },
                    )?
                }
            });
        }
        Ok(urls)
    }

    /// Writes the settings and database URLs, which may change between runs, and returns the genesis. Creates
    /// the cluster from `new_policies` if they are given, and otherwise updates the replicas' files.
    fn write_files(
        &self,
        new_policies: Option<PolicyFile>,
        urls: &[String],
        show: &mut impl FnMut(DevClusterUpdate),
    ) -> Result<Genesis, DevError> {
        let Self { settings, layout, .. } = self;
        settings.save(self.directory.path())?;
        for (index, url) in urls.iter().enumerate() {
            let path = layout.replica_dir(index).join(DATABASE_URL_FILE);
            std::fs::create_dir_all(layout.replica_dir(index))
                .and_then(|()| replace_private_file(&path, format!("{url}\n").as_bytes()))
                .map_err(|error| DevError::Write { path, error })?;
        }
        let replicas: Vec<_> = (0..settings.replicas)
            .map(|index| {
                let (peer, http) = settings.replica_addresses(index);
                ReplicaLocation { peer, http, database_url_file: Some(DATABASE_URL_FILE.into()) }
            })
            .collect();

        let Some(policies) = new_policies else {
            write_replica_files(layout, &replicas)?;
            let genesis = PolicyFile::read(&layout.genesis_path())?.genesis(&GenesisDefaults::default())?;
            if let Some(path) = &settings.policy
                && let Some(warning) = policy_change_warning(path, &genesis, settings.speed.parse()?)
            {
                show(DevClusterUpdate::Step(warning));
            }
            return Ok(genesis);
        };

        let now = clock::wall_clock();
        let bootstrap = BootstrapConfig {
            folder: self.directory.path().to_owned(),
            policies,
            speed: settings.speed.parse()?,
            replicas,
            now,
        };
        let (_layout, root, genesis) =
            create_cluster_with_agent_keys(&bootstrap, agent_keys_for(&bootstrap.policies))?;
        let size = root.committee().size();
        show(DevClusterUpdate::Step(format!(
            "created a cluster of {}: quorum is {}, {} can fail without stopping the cluster",
            pluralize(size.replicas(), "replica"),
            size.quorum(),
            match size.max_faults() {
                0 => "none".to_owned(),
                faults => faults.to_string(),
            }
        )));
        Ok(genesis)
    }

    fn start_child(&mut self, name: &str, arguments: &[String]) -> Result<(), DevError> {
        let logs = self.log_directory();
        std::fs::create_dir_all(&logs).map_err(|error| DevError::Write { path: logs.clone(), error })?;
        let log = logs.join(format!("{name}.log"));
        self.children.push(Child::start(
            name,
            self.directory.path(),
            arguments,
            log,
            self.event_sender.clone(),
        )?);
        Ok(())
    }

    /// Starts a process for each replica, and returns their names.
    fn start_replicas(&mut self) -> Result<BTreeSet<String>, DevError> {
        let mut names = BTreeSet::new();
        for index in 0..self.settings.replicas {
            let name = ReplicaIndex::new(index).to_string();
            let mut arguments = to_strings(["-o", "jsonl", "run", "--config"]);
            arguments.push(self.layout.replica_config_path(index.into()).display().to_string());
            arguments.extend(self.trace_arguments());
            self.start_child(&name, &arguments)?;
            names.insert(name);
        }
        Ok(names)
    }

    fn start_relay(&mut self, apis: &[String]) -> Result<(), DevError> {
        let mut arguments = to_strings(["relay", "--listen"]);
        arguments.push(self.settings.otlp_address().to_string());
        arguments.extend(self.config.grpc_port.map(|port| format!("--grpc-port={port}")));
        arguments.extend(["--queue".to_owned(), self.directory.path().join("relay").display().to_string()]);
        let named = apis.iter().enumerate().map(|(index, api)| format!("r{index}={api}"));
        arguments.extend(named.flat_map(|replica| ["--to".to_owned(), replica]));
        self.start_child(RELAY_PROCESS_NAME, &arguments)
    }

    /// Starts the agents and waits until they are ready. Returns the directory of each target's signed
    /// documents.
    async fn start_agents(
        &mut self,
        apis: &[String],
        genesis: &Genesis,
        interrupted: &mut watch::Receiver<bool>,
        show: &mut impl FnMut(DevClusterUpdate),
    ) -> Result<BTreeMap<TargetId, PathBuf>, DevError> {
        let mut envelopes = BTreeMap::new();
        let mut names = BTreeSet::new();
        // All agents of a cluster are of one kind, so they emit the same event when they are ready.
        let mut ready_event = "";
        if !self.config.agents {
            return Ok(envelopes);
        }
        for agent in
            agents_to_start(&self.layout, genesis, &format!("http://{}", self.settings.otlp_address()))?
        {
            show(DevClusterUpdate::Step(format!("starting the agent for {}", agent.serves)));
            let mut arguments = to_strings(["-o", "jsonl", "agent", "run", "--root"]);
            arguments.push(self.layout.root_path().display().to_string());
            arguments.extend(apis.iter().flat_map(|api| ["--replica".to_owned(), api.clone()]));
            arguments.extend(agent.flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]));
            arguments.extend(self.trace_arguments());
            self.start_child(&agent.name, &arguments)?;
            envelopes.extend(agent.envelopes);
            names.insert(agent.name);
            ready_event = agent.ready;
        }

        if let Some(notice) = describe_external_targets(genesis, &envelopes) {
            show(DevClusterUpdate::Step(notice));
        }
        self.await_output(&event_json_fragment(ready_event), names, interrupted, show).await?;
        Ok(envelopes)
    }

    fn trace_arguments(&self) -> Vec<String> {
        self.config.otlp_traces.iter().flat_map(|url| ["--otlp-traces".to_owned(), url.clone()]).collect()
    }

    /// Waits until each child in `missing` has printed a line that contains `ready_marker`. Fails on an
    /// interrupt, if any child exits, or if those in `missing` print nothing for [`READY_TIMEOUT`].
    async fn await_output(
        &mut self,
        ready_marker: &str,
        mut missing: BTreeSet<String>,
        interrupted: &mut watch::Receiver<bool>,
        show: &mut impl FnMut(DevClusterUpdate),
    ) -> Result<(), DevError> {
        let mut deadline = Instant::now() + READY_TIMEOUT;
        while !missing.is_empty() {
            let received = tokio::select! {
                received = timeout_at(deadline, self.event_receiver.recv()) => received,
                Ok(_) = interrupted.wait_for(|interrupted| *interrupted) => return Err(DevError::Interrupted),
            };
            match received {
                Ok(Some(ChildEvent::Line { name, line })) => {
                    // Any output shows that a starting child makes progress, so the timeout starts again.
                    if missing.contains(&name) {
                        deadline = Instant::now() + READY_TIMEOUT;
                    }
                    if line.contains(ready_marker) {
                        missing.remove(&name);
                    }
                    show(DevClusterUpdate::Event { name, json: line });
                }
                Ok(Some(ChildEvent::Exited { name })) => return Err(self.early_exit_error(&name)),
                // The channel has closed, or the deadline has passed.
                Ok(None) | Err(_) => {
                    let missing = missing.into_iter().collect();
                    return Err(DevError::NotReady { missing, logs: self.log_directory() });
                }
            }
        }
        Ok(())
    }

    fn early_exit_error(&mut self, name: &str) -> DevError {
        let child = self.children.iter_mut().find(|child| child.name == name);
        let (how, log, last_words) = child.map_or_else(Default::default, |child| {
            let how = child.exit_status().unwrap_or_else(|| "it closed its standard output".to_owned());
            (how, child.log.clone(), child.log_tail())
        });
        DevError::Ended { name: name.to_owned(), how, log, last_words }
    }

    /// Waits for the next update to display. This method is cancel safe.
    pub async fn next(&mut self) -> DevClusterUpdate {
        loop {
            // Check Postgres first, because a steady stream of child output would otherwise starve this
            // check.
            if let Some(how) = self.postgres.as_mut().and_then(PrivatePostgres::exit_status) {
                // Report the exit only once. Dropping the handle stops any remaining processes.
                self.postgres = None;
                return DevClusterUpdate::Step(format!(
                    "Postgres exited ({how}): the replicas keep running and retain the data that they \
                         cannot write to it; to restart Postgres, restart `quorate dev`"
                ));
            }
            let received = tokio::time::timeout(POSTGRES_POLL_INTERVAL, self.event_receiver.recv()).await;
            match received {
                Ok(Some(ChildEvent::Line { name, line })) => {
                    return DevClusterUpdate::Event { name, json: line };
                }
                Ok(Some(ChildEvent::Exited { name })) => {
                    return DevClusterUpdate::Step(self.exit_message(&name));
                }
                // No output arrived in time, so check Postgres again.
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Describes a child's exit and how to restart it. Only a replica can be restarted on its own.
    fn exit_message(&mut self, name: &str) -> String {
        let replica_config = (0..self.settings.replicas)
            .find(|index| ReplicaIndex::new(*index).to_string() == name)
            .map(|index| self.layout.replica_config_path(index.into()));
        let child = self.children.iter_mut().find(|child| child.name == name);
        let how =
            child.and_then(Child::exit_status).unwrap_or_else(|| "its standard output is closed".to_owned());
        match replica_config {
            Some(replica_config) => format!(
                "{name} exited ({how}); the other processes keep running. To restart it: quorate run \
                 --config {}",
                replica_config.display()
            ),
            None => {
                format!(
                    "{name} exited ({how}); the other processes keep running. To restart it: restart \
                     `quorate dev`"
                )
            }
        }
    }

    /// Stops all processes: first the agents, then the relay, the replicas and Postgres. Each step has a
    /// timeout.
    pub async fn stop(mut self, show: &mut impl FnMut(DevClusterUpdate)) {
        // Nothing reads the events any more, and a full queue would block the children's output.
        self.event_receiver.close();
        let mut agents = Vec::new();
        let mut relay = Vec::new();
        let mut replicas = Vec::new();
        for child in std::mem::take(&mut self.children) {
            match child.name.as_str() {
                name if name.starts_with(AGENT_NAME_PREFIX) => agents.push(child),
                RELAY_PROCESS_NAME => relay.push(child),
                _ => replicas.push(child),
            }
        }
        for (what, children) in [("agents", agents), ("the relay", relay), ("replicas", replicas)] {
            if children.is_empty() {
                continue;
            }
            show(DevClusterUpdate::Step(format!("stopping {what}")));
            let stop_tasks: Vec<_> = children.into_iter().map(Child::stop).map(tokio::spawn).collect();
            for task in stop_tasks {
                // The task only stops a child and does not panic. The child is also killed on drop.
                let _ = task.await;
            }
        }
        if let Some(postgres) = self.postgres.take() {
            show(DevClusterUpdate::Step("stopping Postgres".to_owned()));
            if let Err(error) = postgres.stop().await {
                tracing::warn!(target: LOG_TARGET, %error, "Postgres did not shut down cleanly");
            }
        }
    }
}

const RELAY_PROCESS_NAME: &str = "relay";

/// Formats a count with its noun, such as "1 replica" or "4 replicas".
fn pluralize(count: usize, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

fn to_strings<const N: usize>(words: [&str; N]) -> Vec<String> {
    words.map(str::to_owned).to_vec()
}

/// Reads and validates the policies for a new cluster, before any process is started.
fn read_policies(path: Option<&Path>) -> Result<PolicyFile, DevError> {
    let policies = match path {
        Some(path) => PolicyFile::read(path),
        None => PolicyFile::parse("the default policies", DEFAULT_POLICY),
    }?;
    check_parameters(policies.parameters())?;
    Ok(policies)
}

/// Verifies the root, genesis and replica keys of an existing cluster before any process is started. Returns
/// the cluster ID.
fn check_existing_cluster(layout: &ClusterLayout, settings: &DevSettings) -> Result<Digest, DevError> {
    let refused = |path: PathBuf, why: String| DevError::NotAsFounded { path, why };
    let path = layout.root_path();
    let bytes = std::fs::read(&path).map_err(|error: io::Error| refused(path.clone(), error.to_string()))?;
    let root = VerifiedRoot::verify_first(&text_file::to_utf8(bytes))
        .map_err(|error| refused(path.clone(), error.to_string()))?;
    let committee = root.committee();
    if committee.size().replicas() != usize::from(settings.replicas) {
        let why = format!(
            "lists {} replicas, but dev.json specifies {}",
            committee.size().replicas(),
            settings.replicas
        );
        return Err(refused(path, why));
    }
    let path = layout.genesis_path();
    let genesis = PolicyFile::read(&path)?.genesis(&GenesisDefaults::default())?;
    if genesis.digest() != root.root().genesis {
        return Err(refused(path, "does not match the genesis digest in root.json".to_owned()));
    }
    for index in 0..settings.replicas {
        check_replica_key(layout, &root, index)?;
    }
    Ok(committee.cluster())
}

/// Checks that the key file of the replica with this `index` has the key that the root lists for it.
fn check_replica_key(layout: &ClusterLayout, root: &VerifiedRoot, index: u16) -> Result<(), DevError> {
    let path = layout.replica_dir(index.into()).join("replica.key");
    let refused = |why: String| DevError::NotAsFounded { path: path.clone(), why };
    let key = read_secret_key(&path).map_err(|error| refused(error_chain(&error)))?;
    match root.committee().index_of(&key.public()) {
        Some(found) if found.as_u16() == index => Ok(()),
        Some(found) => Err(refused(format!("contains the key of {found}, not of r{index}"))),
        None => Err(refused("contains a key that belongs to no replica in root.json".to_owned())),
    }
}

/// Returns the JSON fragment that identifies the event `name` in a child's output.
fn event_json_fragment(name: &str) -> String {
    format!(r#""event":"{name}""#)
}
