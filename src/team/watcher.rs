//! Gives a team's directory its watcher: a new one, or the file and the state of one that has run by itself.
//!
//! Invariants: every secret is copied into the directory, so that a backup has it; and the destinations are in the
//! replica's file, which the watcher also reads, so that one list serves both.

use std::{
    fs::{self, DirBuilder, File},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use clap::ValueEnum as _;
use toml::{Table, Value};

use crate::{
    Starter, TeamDirectory, TeamError, TeamSettings,
    create::{copy_connection_files, pin_cluster, write_login},
    directory::{AGENT_CONFIG, WATCH_CONFIG, WATCH_STATE},
    error::at,
    restore::read_table,
};
use quorate_disk::{FileLock, LOCK_FILE};
use quorate_engines::SecretSource;
use quorate_pager::{STATE_FILE, StateFile};
use quorate_runtime::http::client::{is_confidential, split_login};

/// These move to the replica's file. Only the replica's heartbeat covers the pages of both processes.
const DELIVERY_KEYS: [&str; 6] = [
    "webhook_url_file",
    "destination",
    "route",
    "send_error_text",
    "heartbeat_url_file",
    "heartbeat_url_env",
];
/// `quorate up` decides these.
const CLUSTER_KEYS: [&str; 6] =
    ["state_dir", "metrics_to", "metrics_ca_file", "metrics_token_file", "source", "replica"];
/// The keys that name a file, and do not end in `_file`. A kubeconfig is not copied, because it names further files.
const OTHER_FILE_KEYS: [&str; 3] = ["tls_certificate", "tls_key", "tokens"];

#[derive(Debug)]
pub struct WatcherSetup {
    /// The watcher's name for the team's engine.
    pub engine: String,
    /// The file of an existing watcher.
    pub file: Option<PathBuf>,
    /// The state directory of an existing watcher, whose open pages then continue.
    pub state_dir: Option<PathBuf>,
}

/// Writes the watcher's configuration, from an existing watcher's file if there is one, and otherwise from
/// the engine's login.
pub(crate) fn write_watcher(
    directory: &TeamDirectory,
    settings: &TeamSettings,
    setup: &WatcherSetup,
) -> Result<(), TeamError> {
    if let Some(state_dir) = &setup.state_dir {
        copy_state(directory, state_dir)?;
    }
    if let Some(file) = &setup.file {
        let mut keys = read_table(file)?;
        // Destinations go into the replica's file, and `quorate up` sets the cluster's keys itself.
        keys.retain(|key, _| !DELIVERY_KEYS.contains(&key) && !CLUSTER_KEYS.contains(&key));
        copy_named_files(directory, &mut keys, &file.with_file_name(""), "watch")?;
        return write_file(directory, &keys);
    }
    let access = &settings.engine;
    let mut engine = match access.url {
        Some(_) => write_login(directory, access)?,
        // An engine without a URL is reached through Kubernetes.
        None => pin_cluster(access.kubeconfig.as_deref(), access.kube_context.as_deref())?,
    };
    engine.extend(copy_connection_files(directory, access)?);
    if let Some(namespace) = &access.namespace {
        engine.insert("namespace".to_owned(), namespace.clone().into());
    }
    write_engine(directory, settings.starter, engine)
}

/// Gives a directory a watcher with its agent's login, unless it has one. Returns the name that the remedies
/// expect the watcher to use for the engine.
pub fn add_watcher(directory: &TeamDirectory) -> Result<&'static str, TeamError> {
    let (starter, engine) = find_agents_engine(directory)?;
    if directory.watch_config().is_none() {
        // An earlier attempt may have left a state, whose silences are out of date.
        let state = directory.watch_state();
        StateFile::copy_silences(&directory.replica_config()?.data_dir, &state).map_err(at(&state))?;
        write_engine(directory, starter, engine)?;
    }
    Ok(starter.into())
}

/// Finds the first Airflow, Prefect or Dagster in the agent's file, and returns its type and its connection
/// settings. Only those engines have remedies, which are policies that act on the watcher's metrics.
pub(crate) fn find_agents_engine(directory: &TeamDirectory) -> Result<(Starter, Table), TeamError> {
    let agent = read_table(&directory.join(AGENT_CONFIG))?;
    for engine in agent.get("engine").and_then(Value::as_array).into_iter().flatten() {
        for starter in Starter::value_variants().iter().filter(|starter| starter.has_remedies()) {
            let Some(Value::Table(login)) = engine.get(<&str>::from(*starter)) else { continue };
            let mut keys = login.clone();
            // Only the agent's file has this key.
            keys.remove("timeout");
            for key in ["ca_file", "header_file"] {
                if let Some(file) = engine.get(key) {
                    keys.insert(key.to_owned(), file.clone());
                }
            }
            return Ok((*starter, keys));
        }
    }
    Err(TeamError::NoRemedies)
}

/// Writes the watcher's file for one engine. `keys` are named as in an agent's file.
fn write_engine(directory: &TeamDirectory, starter: Starter, mut keys: Table) -> Result<(), TeamError> {
    if let Some(allows_http) = keys.remove("in_clear") {
        keys.insert("allow_http".to_owned(), allows_http);
    }
    // Remove a login from the URL if it would be sent unencrypted without permission. The agent does not send
    // it either, and the watcher would refuse to start with it.
    let allows_http = keys.get("allow_http").and_then(Value::as_bool) == Some(true);
    if let Some(Value::String(url)) = keys.get_mut("url")
        && !allows_http
        && !is_confidential(url)
    {
        let (without_login, _login) = split_login(url);
        *url = without_login.into_owned();
    }
    keys.insert("type".to_owned(), <&str>::from(starter).into());
    write_file(directory, &Table::from_iter([("engine".to_owned(), vec![keys].into())]))
}

fn write_file(directory: &TeamDirectory, keys: &Table) -> Result<(), TeamError> {
    let comment =
        "# `quorate config example --watch` explains every key. The destinations of replica.toml apply too.";
    directory.write(WATCH_CONFIG, format!("{comment}\n{keys}"))
}

/// Returns the destinations, routes and heartbeat of a watcher's file, with copies of their secrets.
pub(crate) fn copy_delivery(directory: &TeamDirectory, file: &Path) -> Result<Table, TeamError> {
    let mut keys = read_table(file)?;
    keys.retain(|key, _| DELIVERY_KEYS.contains(&key));
    copy_named_files(directory, &mut keys, &file.with_file_name(""), "paging")?;
    Ok(keys)
}

/// Copies the files and environment secrets that `keys` name into the directory, and makes the keys name the
/// copies. A kubeconfig is not copied, and only gets an absolute path. Paths are relative to `origin`, and
/// each copy's name starts with `prefix`.
fn copy_named_files(
    directory: &TeamDirectory,
    keys: &mut Table,
    origin: &Path,
    prefix: &str,
) -> Result<(), TeamError> {
    // The new keys already name copies, so they are added only after the loop.
    let file_keys = move_variables_to_files(directory, keys, prefix)?;

    for (key, value) in keys.iter_mut() {
        let name = format!("{prefix}.{key}");
        match value {
            Value::Array(items) => {
                for (number, table) in (1..).zip(items.iter_mut().filter_map(Value::as_table_mut)) {
                    copy_named_files(directory, table, origin, &format!("{name}{number}"))?;
                }
            }
            Value::Table(table) => copy_named_files(directory, table, origin, &name)?,
            // A kubeconfig names further files, so it stays where it is.
            Value::String(path) if key == "kubeconfig" => {
                let file = origin.join(&*path);
                *path = std::path::absolute(&file).map_err(at(&file))?.display().to_string();
            }
            Value::String(path) if key.ends_with("_file") || OTHER_FILE_KEYS.contains(&key.as_str()) => {
                let file = origin.join(&*path);
                directory.write(&name, fs::read(&file).map_err(at(&file))?)?;
                *path = name;
            }
            Value::String(_)
            | Value::Integer(_)
            | Value::Float(_)
            | Value::Boolean(_)
            | Value::Datetime(_) => {}
        }
    }
    keys.extend(file_keys);
    Ok(())
}

/// Removes each key `NAME_env`, and writes its variable's value to a file, because neither a service nor a
/// backup has this shell's variables. Returns the keys `NAME_file` that replace them.
fn move_variables_to_files(
    directory: &TeamDirectory,
    keys: &mut Table,
    prefix: &str,
) -> Result<Vec<(String, Value)>, TeamError> {
    let mut file_keys = Vec::new();
    for (key, value) in keys.iter() {
        if let Some(stem) = key.strip_suffix("_env")
            && let Some(variable) = value.as_str()
        {
            let name = format!("{prefix}.{stem}_file");
            directory.write(&name, SecretSource::Environment(variable.to_owned()).read()?.expose())?;
            file_keys.push((format!("{stem}_file"), name.into()));
        }
    }
    keys.retain(|key, _| !key.ends_with("_env"));
    Ok(file_keys)
}

/// Returns whether a watcher has run with `state_dir` as its state directory.
#[must_use]
pub fn has_watcher_state(state_dir: &Path) -> bool {
    state_dir.join(LOCK_FILE).exists()
}

/// Copies an existing watcher's state, so that its open pages continue. Fails if that watcher is still
/// running.
fn copy_state(directory: &TeamDirectory, state_dir: &Path) -> Result<(), TeamError> {
    let lock = state_dir.join(LOCK_FILE);
    if !lock.try_exists().map_err(at(&lock))? {
        return Err(TeamError::NoWatcherState(state_dir.to_owned()));
    }
    let _lock = File::options()
        .append(true)
        .open(&lock)
        .and_then(|file| FileLock::try_acquire(&file))
        .map_err(at(&lock))?
        .ok_or_else(|| TeamError::WatcherRuns(state_dir.to_owned()))?;
    let state = state_dir.join(STATE_FILE);
    DirBuilder::new().mode(0o700).create(directory.watch_state()).map_err(at(directory.path()))?;
    directory.write(&format!("{WATCH_STATE}/{STATE_FILE}"), fs::read(&state).map_err(at(&state))?)
}
