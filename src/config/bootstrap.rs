//! Creates a cluster: the keys, the genesis, the signed first root, and a directory for each party.
//!
//! This module writes files and starts nothing. In production, each owner generates its own keys. This module
//! is for a single party that acts as all owners, or that prepares directories to hand out. Invariant: keys
//! and roots are never overwritten, each secret is readable only by the user who owns the file, and an
//! interrupted bootstrap can always be run again.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::{
    GenesisDefaults, IncompleteTarget, PolicyFile, ReplaySpeed,
    draft::ROOT_LIFETIME,
    key_file::{KeyFileError, generate_secret_key, read_secret_key},
    policy_text, scale_genesis,
};
use quorate_consensus::limits::MIN_CHECKPOINT_INTERVAL;
use quorate_documents::{
    genesis::{Genesis, Parameters},
    pattern::is_stand_in,
    root::{
        EpochParameters, GenesisMismatch, Root, RootError, RootOperator, RootOwner, RootReplica, VerifiedRoot,
    },
    rules::Rules,
};
use quorate_runtime::{config_file::ConfigError, durable::replace_file, text_file};
use quorate_types::{CommitteeSize, Digest, Epoch, Protocol, SecretKey, TargetId, UnixMillis};

/// The settings for creating a cluster.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// The directory in which the cluster's files are written.
    pub folder: PathBuf,
    /// The timing parameters, targets and policies.
    pub policies: PolicyFile,
    /// The speed of the cluster's telemetry, as a multiple of real time.
    pub speed: ReplaySpeed,
    /// The addresses and database of each replica.
    pub replicas: Vec<ReplicaLocation>,
    /// The current time.
    pub now: UnixMillis,
}

/// How agent keys are generated for targets that have no agent in the policy file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentKeys {
    /// Each target gets a separate key.
    Separate,
    /// All targets share one key.
    Shared,
}

#[derive(Clone, Debug)]
pub struct ReplicaLocation {
    /// The address at which other replicas connect to this replica.
    pub peer: SocketAddr,
    /// The listen address of the replica's API and ingest endpoint.
    pub http: SocketAddr,
    /// The file that contains the database URL, relative to the replica's directory. `None` if the replica
    /// has no database.
    pub database_url_file: Option<PathBuf>,
}

/// The paths of the files in a cluster directory.
#[derive(Clone, Debug)]
pub struct ClusterLayout {
    directory: PathBuf,
}

impl ClusterLayout {
    #[must_use]
    pub const fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    #[must_use]
    pub fn root_path(&self) -> PathBuf {
        self.directory.join("root.json")
    }

    /// Returns the path of the genesis, which is stored as a policy file.
    #[must_use]
    pub fn genesis_path(&self) -> PathBuf {
        self.directory.join("genesis.toml")
    }

    #[must_use]
    pub fn replica_dir(&self, index: usize) -> PathBuf {
        self.directory.join("replicas").join(format!("r{index}"))
    }

    #[must_use]
    pub fn replica_config_path(&self, index: usize) -> PathBuf {
        self.replica_dir(index).join("replica.toml")
    }

    #[must_use]
    pub fn agent_dir(&self, target: &TargetId) -> PathBuf {
        self.directory.join("agents").join(target.as_str().replace(['/', ':'], "_"))
    }

    #[must_use]
    pub fn agent_key_path(&self, target: &TargetId) -> PathBuf {
        self.agent_dir(target).join("agent.key")
    }

    /// Returns the directory of the shared agent, which serves all targets.
    #[must_use]
    pub fn shared_agent_dir(&self) -> PathBuf {
        self.directory.join("agent")
    }

    #[must_use]
    pub fn shared_agent_key_path(&self) -> PathBuf {
        self.shared_agent_dir().join("agent.key")
    }

    /// Returns the path of the key of the operator who acts for the owner with this index.
    #[must_use]
    pub fn operator_key_path(&self, index: usize) -> PathBuf {
        self.directory.join("operators").join(format!("operator-{index}.key"))
    }

    /// Returns the path of an owner's key. The key should be moved to offline storage.
    #[must_use]
    pub fn owner_key_path(&self, index: usize) -> PathBuf {
        self.directory.join("owners").join(format!("owner-{index}.key"))
    }
}

/// The reason why a cluster cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{} exists: the directory already contains a cluster; choose another directory", path.display())]
    Exists { path: PathBuf },
    /// A directory or file cannot be written.
    #[error("{}: {error}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// The policy file is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Incomplete(#[from] IncompleteTarget),
    /// A target's owner is not one of the new cluster's owners.
    #[error("the policy file: {0}")]
    NoSuchOwner(#[from] GenesisMismatch),
    #[error(
        "the policy file: checkpoint_interval is {0}, and must be at least \
         {MIN_CHECKPOINT_INTERVAL}: with a smaller interval, a busy cluster never certifies a \
         checkpoint and its journals grow without limit; omit it to use the default"
    )]
    Interval(u64),
    #[error(transparent)]
    Size(#[from] quorate_types::CommitteeSizeError),
    #[error(transparent)]
    Root(#[from] RootError),
}

/// Rejects a checkpoint interval below the minimum for a new cluster, although replicas can run with a
/// smaller one. [`create_cluster`] does not call this function, because tests and experiments need
/// checkpoints after a few blocks.
///
/// # Errors
/// Returns [`BootstrapError::Interval`] if the checkpoint interval is too small.
pub const fn check_parameters(parameters: &Parameters) -> Result<(), BootstrapError> {
    let interval = parameters.checkpoint_interval;
    if interval < MIN_CHECKPOINT_INTERVAL { Err(BootstrapError::Interval(interval)) } else { Ok(()) }
}

/// Returns an address that occurs twice, even if it is spelled differently. Host names are not resolved.
pub fn find_duplicate_address<'a>(mut addresses: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut seen = BTreeSet::new();
    addresses.find(|address| !seen.insert(normalize_address(address)))
}

/// Returns the host and the port in a form in which common spellings of one address are equal. It resolves no
/// DNS name other than `localhost`.
fn normalize_address(address: &str) -> (String, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    // Brackets enclose an IPv6 address, and a fully qualified DNS name may end in a dot.
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let host = match host.parse::<std::net::IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) if host == "localhost" => "127.0.0.1".to_owned(),
        Err(_) => host,
    };
    (host, port.trim_start_matches('0'))
}

/// Creates a cluster and writes its directories.
///
/// # Errors
/// Returns [`BootstrapError`] on failure. The files written so far remain, but the cluster directory has no
/// root.
pub fn create_cluster(
    bootstrap: &BootstrapConfig,
) -> Result<(ClusterLayout, VerifiedRoot, Genesis), BootstrapError> {
    create_cluster_with_agent_keys(bootstrap, AgentKeys::Separate)
}

/// Creates a cluster like [`create_cluster`], with either separate agent keys or a shared one.
pub fn create_cluster_with_agent_keys(
    bootstrap: &BootstrapConfig,
    agent_keys: AgentKeys,
) -> Result<(ClusterLayout, VerifiedRoot, Genesis), BootstrapError> {
    create_cluster_with_peers(bootstrap, agent_keys, &listening_addresses(&bootstrap.replicas))
}

/// Writes the keys, genesis, signed first root and replica files of a new cluster, and returns its layout,
/// root and genesis. The replicas connect to each other at `peers`, such as DNS names.
pub fn create_cluster_with_peers(
    bootstrap: &BootstrapConfig,
    agent_keys: AgentKeys,
    peers: &[String],
) -> Result<(ClusterLayout, VerifiedRoot, Genesis), BootstrapError> {
    let layout = ClusterLayout::new(bootstrap.folder.clone());
    if layout.root_path().exists() {
        return Err(BootstrapError::Exists { path: layout.root_path() });
    }

    let size = CommitteeSize::new(bootstrap.replicas.len())?;
    // There is one owner and one operator for each replica.
    let load_or_generate_keys = |path_of: &dyn Fn(usize) -> PathBuf| -> Result<Vec<SecretKey>, _> {
        (0..bootstrap.replicas.len()).map(|index| load_or_generate_key(&path_of(index))).collect()
    };
    let replicas = load_or_generate_keys(&|index| layout.replica_dir(index).join("replica.key"))?;
    let owners = load_or_generate_keys(&|index| layout.owner_key_path(index))?;
    let operators = load_or_generate_keys(&|index| layout.operator_key_path(index))?;

    let shared_agent_key = match agent_keys {
        AgentKeys::Shared => Some(load_or_generate_key(&layout.shared_agent_key_path())?),
        AgentKeys::Separate => None,
    };
    let mut agents = BTreeMap::new();
    for target in bootstrap.policies.targets_without_agent() {
        let key = match &shared_agent_key {
            Some(key) => key.public(),
            // This ID is a pattern's placeholder. One agent can serve all patterns, so they share a key.
            None if is_stand_in(target) => load_or_generate_key(&layout.shared_agent_key_path())?.public(),
            None => load_or_generate_key(&layout.agent_key_path(target))?.public(),
        };
        agents.insert(target.clone(), key);
    }

    let defaults = GenesisDefaults { agents, owner: Some(owner_name(0)), rules: Rules::NEWEST };
    let genesis = scale_genesis(&bootstrap.policies.genesis(&defaults)?, bootstrap.speed);
    write_text_file(&layout.genesis_path(), &policy_text(&genesis))?;

    let keys = BootstrapKeys { replicas: &replicas, owners: &owners, operators: &operators };
    let root = build_first_root(keys, &genesis, size, bootstrap.now);
    let envelope = sign_by_all_owners(&root, &owners)?;
    let root = VerifiedRoot::verify_first(&envelope)?;
    root.check_genesis(&genesis)?;

    let envelope = String::from_utf8_lossy(&envelope);
    write_directories(&layout, &bootstrap.replicas, peers, &envelope)?;
    // Write the root last. It marks the cluster as created, and without it the bootstrap can be run again.
    write_text_file(&layout.root_path(), &envelope)?;
    Ok((layout, root, genesis))
}

/// Writes each replica's configuration file. Existing files are overwritten, because addresses may change.
pub fn write_replica_files(
    layout: &ClusterLayout,
    replicas: &[ReplicaLocation],
) -> Result<(), BootstrapError> {
    write_directories(layout, replicas, &listening_addresses(replicas), &read_text_file(layout.root_path())?)
}

fn listening_addresses(replicas: &[ReplicaLocation]) -> Vec<String> {
    replicas.iter().map(|replica| replica.peer.to_string()).collect()
}

/// Returns the JSON of an envelope that contains the root and the signature of every owner.
fn sign_by_all_owners(root: &Root, owners: &[SecretKey]) -> Result<Vec<u8>, BootstrapError> {
    let mut envelope = None;
    for owner in owners {
        envelope = Some(root.sign(envelope.as_ref(), owner)?);
    }
    Ok(envelope.map_or_else(Vec::new, |envelope| envelope.to_json()))
}

/// Writes the replicas' directories. Each gets a copy of the root and the genesis, so that it can be moved to
/// another machine.
///
/// `root` is the JSON text of the signed root.
fn write_directories(
    layout: &ClusterLayout,
    replicas: &[ReplicaLocation],
    peers: &[String],
    root: &str,
) -> Result<(), BootstrapError> {
    let genesis = read_text_file(layout.genesis_path())?;
    for (index, replica) in replicas.iter().enumerate() {
        let replica_layout = ClusterLayout::new(layout.replica_dir(index));
        write_text_file(&replica_layout.root_path(), root)?;
        write_text_file(&replica_layout.genesis_path(), &genesis)?;
        let file = ReplicaFile {
            // The root and the genesis are in the replica's own directory.
            cluster: "",
            next_root: false,
            listen: replica.peer,
            peers,
            http: replica.http,
            database_url_file: replica.database_url_file.as_deref(),
        };
        file.write(&layout.replica_dir(index))?;
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct BootstrapKeys<'a> {
    replicas: &'a [SecretKey],
    owners: &'a [SecretKey],
    operators: &'a [SecretKey],
}

fn owner_name(index: usize) -> String {
    format!("owner-{index}")
}

/// Builds the unsigned first root, in which each owner has one replica and one operator.
fn build_first_root(
    keys: BootstrapKeys<'_>,
    genesis: &Genesis,
    size: CommitteeSize,
    now: UnixMillis,
) -> Root {
    let BootstrapKeys { replicas, owners, operators } = keys;
    let raw = |key: &SecretKey| Digest::from_bytes(key.public().to_bytes());
    Root {
        v: 1,
        // A first root has no cluster ID or predecessor to name.
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: replicas
            .iter()
            .enumerate()
            .map(|(index, key)| RootReplica {
                keyid: key.public().id(),
                ed25519: raw(key),
                owner: owner_name(index),
                address: None,
                api: None,
            })
            .collect(),
        owners: owners
            .iter()
            .enumerate()
            .map(|(index, key)| RootOwner { name: owner_name(index), ed25519: raw(key) })
            .collect(),
        operators: operators
            .iter()
            .enumerate()
            .map(|(index, key)| RootOperator {
                name: format!("operator-{index}"),
                ed25519: raw(key),
                owner: owner_name(index),
                scope: quorate_documents::root::OperatorScope::UNLIMITED,
            })
            .collect(),
        owner_threshold: u32::try_from(size.quorum()).unwrap_or(u32::MAX),
        genesis: genesis.digest(),
        not_after: now.plus(ROOT_LIFETIME),
        prev: Digest::ZERO,
        rules: None,
        protocol: Protocol::default(),
        parameters: EpochParameters::default(),
        recovery: None,
        standby: false,
    }
}

/// The initial contents of a replica's configuration file. The key is expected at `replica.key` in the same
/// directory.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaFile<'a> {
    /// The directory that contains `root.json` and `genesis.toml`, relative to the replica's directory.
    pub cluster: &'a str,
    /// Whether the replica joins through a later root, which is stored as `next-root.json` in its directory.
    pub next_root: bool,
    /// The listen address for connections from other replicas.
    pub listen: SocketAddr,
    /// The addresses of all replicas, in the root's order.
    pub peers: &'a [String],
    /// The listen address for HTTP clients.
    pub http: SocketAddr,
    pub database_url_file: Option<&'a Path>,
}

impl ReplicaFile<'_> {
    /// Writes `replica.toml` into `directory`.
    pub fn write(&self, directory: &Path) -> Result<(), BootstrapError> {
        let Self { cluster, next_root, listen, peers, http, database_url_file } = *self;
        // `cluster` is the path prefix of the directory that has the root and the genesis.
        let keys = ReplicaKeys {
            data_dir: ".",
            key_file: "replica.key",
            root_file: format!("{cluster}root.json"),
            next_root_file: next_root.then_some("next-root.json"),
            genesis_file: format!("{cluster}genesis.toml"),
            listen,
            peers,
            http,
            database_url_file: database_url_file.map(|path| path.display().to_string()),
        };
        let keys = toml::to_string(&keys).expect("a table of strings is valid TOML");
        let text = format!("# One replica. `quorate config example --replica` explains every key.\n{keys}");
        write_text_file(&directory.join("replica.toml"), &text)
    }
}

/// The keys of a generated `replica.toml`, in the order in which they are written.
#[derive(Serialize)]
struct ReplicaKeys<'a> {
    data_dir: &'a str,
    key_file: &'a str,
    root_file: String,
    next_root_file: Option<&'a str>,
    genesis_file: String,
    listen: SocketAddr,
    peers: &'a [String],
    http: SocketAddr,
    database_url_file: Option<String>,
}

fn load_or_generate_key(path: &Path) -> Result<SecretKey, BootstrapError> {
    if path.exists() {
        // Reuse the key from an earlier, interrupted attempt.
        return Ok(read_secret_key(path)?);
    }
    create_parent_directory(path)?;
    Ok(generate_secret_key(path)?)
}

fn read_text_file(path: PathBuf) -> Result<String, BootstrapError> {
    text_file::read(&path).map_err(|error| BootstrapError::Io { path, error })
}

fn write_text_file(path: &Path, text: &str) -> Result<(), BootstrapError> {
    create_parent_directory(path)?;
    replace_file(path, text.as_bytes()).map_err(|error| BootstrapError::Io { path: path.to_owned(), error })
}

fn create_parent_directory(path: &Path) -> Result<(), BootstrapError> {
    let Some(directory) = path.parent() else { return Ok(()) };
    fs::create_dir_all(directory).map_err(|error| BootstrapError::Io { path: directory.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use super::{BootstrapError, MIN_CHECKPOINT_INTERVAL, ReplicaFile, check_parameters};
    use quorate_documents::genesis::Parameters;
    use quorate_types::Millis;

    #[test]
    fn a_replica_file_has_one_line_for_each_key_that_is_set() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = ReplicaFile {
            cluster: "../../",
            next_root: false,
            listen: "[::1]:7100".parse().expect("an address"),
            peers: &["[::1]:7100".to_owned(), "b:7100".to_owned()],
            http: "127.0.0.1:7200".parse().expect("an address"),
            database_url_file: Some(std::path::Path::new("database.url")),
        };
        file.write(directory.path()).expect("the directory is writable");
        let expected = r#"# One replica. `quorate config example --replica` explains every key.
data_dir = "."
key_file = "replica.key"
root_file = "../../root.json"
genesis_file = "../../genesis.toml"
listen = "[::1]:7100"
peers = ["[::1]:7100", "b:7100"]
http = "127.0.0.1:7200"
database_url_file = "database.url"
"#;
        assert_eq!(
            std::fs::read_to_string(directory.path().join("replica.toml")).expect("it exists"),
            expected
        );
    }

    #[test]
    fn a_new_cluster_with_too_small_a_checkpoint_interval_is_rejected() {
        let defaults = Parameters::for_window(Millis::from_secs(10));
        assert!(check_parameters(&defaults).is_ok());
        for (interval, is_refused) in
            [(1, true), (MIN_CHECKPOINT_INTERVAL - 1, true), (MIN_CHECKPOINT_INTERVAL, false)]
        {
            let parameters = Parameters { checkpoint_interval: interval, ..defaults };
            assert!(parameters.check().is_ok(), "an existing cluster keeps running");
            let checked = check_parameters(&parameters);
            assert_eq!(matches!(checked, Err(BootstrapError::Interval(_))), is_refused, "{interval}");
        }
    }
}
