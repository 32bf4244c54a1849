//! `quorate join`: prepares a replica's directory from the draft, the signed root and the replica's key.
//!
//! It starts nothing. Invariant: the only secret it needs is the key that is already in the directory.

use std::{
    fmt, fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use serde::Serialize;
use toml::{Table, Value};

use super::init::bind_address;
use crate::{
    ExitCode, Failure,
    cluster::draft::draft_failure,
    common::{roots::expiry_warning, signing::read_draft},
    output::CliOutput,
};
use quorate_client::files::read_root;
use quorate_config::{
    GenesisDefaults, PolicyFile, bootstrap::ReplicaFile, key_file::read_secret_key, policy_text,
};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{durable::replace_file, text_file};
use quorate_team::TeamDirectory;
use quorate_types::Digest;

const EXAMPLES: &str = "\
Examples:
  quorate key new quorate/replica.key
      first generate the key to add to the draft; see `quorate cluster draft --help`
  quorate join draft.toml --root root.json --dir quorate
      run this once enough owners have signed the root
  quorate join --root root.json --next-root root-2.json --genesis genesis.toml --dir quorate
      join a running cluster; the replica waits until its epoch starts
  quorate run --config quorate/replica.toml

Exit codes: 0 success, 1 a file cannot be written, 4 the root, the draft or the key was refused.";

/// Set up a replica's directory from the signed root, the draft and its key
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct JoinArgs {
    /// The draft file (the list of members and settings) from which the first root was built
    #[arg(required_unless_present = "next_root")]
    draft: Option<PathBuf>,
    /// The root that adds this replica to a running cluster
    #[arg(long, value_name = "FILE", requires = "genesis")]
    next_root: Option<PathBuf>,
    /// The cluster's genesis.toml, copied from another replica
    #[arg(long, value_name = "FILE", requires = "next_root")]
    genesis: Option<PathBuf>,
    /// The cluster's first signed root, even if this replica joins later
    #[arg(long, value_name = "FILE")]
    root: PathBuf,
    /// The replica's directory, which must contain `replica.key`
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Listen address for other replicas [default: the address in the draft, or its port on all interfaces]
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    /// Listen address for exporters and Prometheus; a non-loopback address needs a certificate and tokens in replica.toml
    /// [default: the one in an existing replica.toml, or 127.0.0.1:8100]
    #[arg(long, value_name = "ADDRESS")]
    http: Option<SocketAddr>,
}

const DEFAULT_HTTP_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 8100);

/// Writes the roots, the genesis and `replica.toml` to the replica's directory. An existing `replica.toml`
/// provides the addresses that the flags omit.
pub fn run(arguments: &JoinArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let root = read_root(&arguments.root)?;
    let JoinInputs { next, peers, genesis } =
        match (&arguments.draft, &arguments.next_root, &arguments.genesis) {
            (_, Some(next), Some(genesis)) => JoinInputs::from_next_root(&root, next, genesis)?,
            (Some(draft), _, _) => JoinInputs::from_draft(draft, &root)?,
            (None, _, _) => {
                return Err(Failure::usage_error(anyhow::anyhow!(
                    "give either a draft file, or both --next-root and --genesis"
                )));
            }
        };
    // The replica is listed in the next root if it joins a running cluster, and otherwise in the first.
    let own_root = next.as_ref().unwrap_or(&root);
    if let Some(warning) = expiry_warning(own_root.root()) {
        output.warn(warning)?;
    }
    let key_file = arguments.dir.join("replica.key");
    let key = read_secret_key(&key_file).map_err(Failure::refusal_error)?;
    let index = own_root.committee().index_of(&key.public()).ok_or_else(|| {
        let error = anyhow::anyhow!("{}: this key is not one of the root's replicas", key_file.display());
        Failure::refusal_error(error).with_hint("use the key that was added to the draft")
    })?;

    let config = arguments.dir.join("replica.toml");
    let existing: Table =
        text_file::read(&config).ok().and_then(|text| toml::from_str(&text).ok()).unwrap_or_default();
    let peer_address = &peers[usize::from(index.as_u16())];

    if let Some(next) = &next {
        write_cluster_file(&arguments.dir.join("next-root.json"), &next.envelope().to_json())?;
    }
    write_cluster_file(&arguments.dir.join("root.json"), &root.envelope().to_json())?;
    write_cluster_file(&arguments.dir.join("genesis.toml"), genesis.as_bytes())?;
    let file = ReplicaFile {
        cluster: "", // The root and the genesis are in the replica's own directory.
        next_root: next.is_some(),
        listen: arguments
            .listen
            .or(previous_listen_address(&existing, peer_address))
            .unwrap_or_else(|| bind_address(peer_address)),
        peers: &peers,
        http: arguments.http.or(read_address(&existing, "http")).unwrap_or(DEFAULT_HTTP_ADDRESS),
        database_url_file: None,
    };
    if config.exists() {
        update_config(&config, &existing, &file, output)?;
    } else {
        file.write(&arguments.dir).map_err(Failure::operation_error)?;
    }
    output.event(&ReplicaJoinedEvent {
        replica: index.to_string(),
        cluster: root.committee().cluster(),
        config,
        team: TeamDirectory::find(Some(&arguments.dir)).ok(),
    })?;
    Ok(ExitCode::Done)
}

fn read_address(config: &Table, key: &str) -> Option<SocketAddr> {
    config.get(key)?.as_str()?.parse().ok()
}

/// Returns the `listen` address of an existing configuration. Returns `None` if it has none, or if the
/// replica has moved, so that the old list of peers lacks its `peer_address`.
fn previous_listen_address(existing: &Table, peer_address: &str) -> Option<SocketAddr> {
    let old_peers = existing.get("peers").and_then(Value::as_array);
    let has_moved = old_peers.is_some_and(|old| !old.contains(&Value::from(peer_address)));
    if has_moved { None } else { read_address(existing, "listen") }
}

/// Sets the paths of the key, roots and genesis, and the addresses, in an existing `replica.toml`. `existing`
/// is its parsed content, whose other settings are kept. If anything changes, the old file is saved as a
/// copy.
fn update_config(
    path: &Path,
    existing: &Table,
    file: &ReplicaFile<'_>,
    output: CliOutput,
) -> Result<(), Failure> {
    let mut keys = existing.clone();
    // The data directory must exist, because a replica that joins records the earlier epochs in it before it
    // opens its first journal.
    if let Some(name) = keys.entry("data_dir").or_insert(Value::from(".")).as_str() {
        let data_dir = path.with_file_name("").join(name);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&data_dir).map_err(|error| {
            Failure::operation_error(anyhow::Error::new(error).context(data_dir.display().to_string()))
        })?;
    }

    for (key, value) in [
        ("key_file", Value::from("replica.key")),
        ("root_file", Value::from("root.json")),
        ("genesis_file", Value::from("genesis.toml")),
        ("listen", Value::from(file.listen.to_string())),
        ("peers", Value::from(file.peers.to_vec())),
        ("http", Value::from(file.http.to_string())),
    ] {
        keys.insert(key.to_owned(), value);
    }
    keys.remove("next_root_file");
    if file.next_root {
        keys.insert("next_root_file".to_owned(), Value::from("next-root.json"));
    }
    if keys == *existing {
        return Ok(());
    }
    let previous = path.with_added_extension("previous");
    // Writing in place keeps the owner and mode of a file that may hold a password.
    fs::copy(path, &previous).and_then(|_| fs::write(path, keys.to_string())).map_err(|error| {
        Failure::operation_error(anyhow::Error::new(error).context(path.display().to_string()))
    })?;
    // The caller passes an empty table for a file that it could not parse.
    let change =
        if existing.is_empty() { "was unreadable, so none of its settings is kept" } else { "was updated" };
    output.warn(format_args!(
        "{} {change}; the old file, with its comments, is {}",
        path.display(),
        previous.display()
    ))?;
    Ok(())
}

/// The cluster data from which a replica's directory is written.
struct JoinInputs {
    /// The root that adds the replica to a running cluster. `None` if the replica is in the cluster's first
    /// root.
    next: Option<VerifiedRoot>,
    peers: Vec<String>,
    /// The text of the genesis file.
    genesis: String,
}

impl JoinInputs {
    /// Reads the inputs for a replica of the first root, and checks that the draft produces that root.
    fn from_draft(file: &Path, root: &VerifiedRoot) -> Result<Self, Failure> {
        let draft = read_draft(file)?;
        if draft.build_first_root().map_err(draft_failure)? != *root.root() {
            let error = anyhow::anyhow!("{}: this draft does not match the root", file.display());
            return Err(Failure::refusal_error(error).with_hint("use the draft that the owners signed"));
        }
        let peers = draft.addresses().map(str::to_owned).collect();
        let genesis = draft.parse_genesis().map_err(draft_failure)?;
        root.check_genesis(&genesis).map_err(Failure::refusal_error)?;
        Ok(Self { next: None, peers, genesis: policy_text(&genesis) })
    }

    /// Reads and verifies the inputs for joining a running cluster.
    fn from_next_root(first: &VerifiedRoot, next: &Path, genesis: &Path) -> Result<Self, Failure> {
        let root = read_root(next)?;
        if root.committee().cluster() != first.committee().cluster() {
            let error =
                anyhow::anyhow!("{}: this root belongs to a different cluster than --root", next.display());
            return Err(Failure::refusal_error(error));
        }
        let policies = PolicyFile::read(genesis).map_err(Failure::config_error)?;
        let created = policies.genesis(&GenesisDefaults::default()).map_err(Failure::config_error)?;
        first.check_genesis(&created).map_err(|error| {
            Failure::refusal_error(anyhow::anyhow!("{}: {error}", genesis.display()))
                .with_hint("copy genesis.toml unchanged from another replica")
        })?;
        let peers =
            root.root().replicas.iter().map(|replica| replica.address.clone().unwrap_or_default()).collect();
        let genesis = text_file::read(genesis).map_err(Failure::operation_error)?;
        Ok(Self { next: Some(root), peers, genesis })
    }
}

/// Writes one of the cluster's files. Fails if the file exists with different content, so that an existing
/// replica's files are preserved.
fn write_cluster_file(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    if fs::read(path).is_ok_and(|there| text_file::to_utf8(there).trim_ascii() != bytes.trim_ascii()) {
        let error = anyhow::anyhow!("{} already exists and belongs to another cluster", path.display());
        return Err(Failure::refusal_error(error).with_hint("choose another directory"));
    }
    replace_file(path, bytes).map_err(|error| {
        Failure::operation_error(anyhow::Error::new(error).context(path.display().to_string()))
    })
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "joined")]
struct ReplicaJoinedEvent {
    replica: String,
    cluster: Digest,
    config: PathBuf,
    /// The directory, if it is a team's. `quorate run` would not start its agent and its Postgres.
    #[serde(skip)]
    team: Option<TeamDirectory>,
}

impl fmt::Display for ReplicaJoinedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replica, cluster, config, team } = self;
        let config = config.display();
        writeln!(f, "{replica} of cluster {cluster} is configured in {config}")?;
        match team {
            Some(team) => write!(f, "  next: quorate up --dir {}", team.path().display()),
            None => write!(f, "  next: quorate run --config {config}"),
        }
    }
}
