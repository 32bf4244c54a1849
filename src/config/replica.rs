//! The configuration of one replica. Flags take precedence over environment variables, then the file, then
//! the defaults.
//!
//! It has no settings that must be identical on all replicas. For example, the limits of the ingest endpoint
//! cannot be set here, because replicas that reject different samples would report different windows.
//! Invariant: a [`ReplicaConfig`] is complete. Paths in a file are relative to the file's directory, and
//! paths in flags and environment variables are relative to the working directory.

use serde::Deserialize;
use std::{
    net::SocketAddr,
    num::{NonZeroU32, NonZeroU64},
    path::{Path, PathBuf},
};
use toml::Spanned;

use crate::{DatabaseUrl, OnCallSettings};
use quorate_api::listener::{ListenerConfig, ListenerFlags};
use quorate_explain::problems::DEFAULT_PAGE_AFTER;
use quorate_pager::{DestinationText, PageLinks, PagerText, RouteText};
use quorate_runtime::{
    config_file::{ConfigError, ConfigText},
    http::server::TlsFiles,
    secret_file::{SecretFileError, open_secret},
    telemetry::LogFormat,
};
use quorate_types::Millis;

/// The default number of days for which the database retains windows.
const DEFAULT_RETENTION_DAYS: NonZeroU32 = NonZeroU32::new(14).expect("it is not zero");

/// The default number of committed blocks by which the database may lag before the replica stops signing
/// plans.
const LAG_MAX_BLOCKS: NonZeroU64 = NonZeroU64::new(10_000).expect("it is not zero");

/// Everything that one replica needs to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaConfig {
    /// The directory that contains the journal.
    pub data_dir: PathBuf,
    pub key_file: PathBuf,
    /// The file with the cluster's first root.
    pub root_file: PathBuf,
    /// The file with the root that adds this replica, if the replica is not in the first root.
    pub next_root_file: Option<PathBuf>,
    /// The file with the genesis, in policy file format.
    pub genesis_file: PathBuf,
    /// The listen address for connections from other replicas.
    pub listen: SocketAddr,
    /// The address of each replica, in the root's order. The replica ignores its own entry.
    pub peers: Vec<String>,
    /// The listen address of the API and the telemetry ingest endpoint.
    pub http: SocketAddr,
    /// The listen address for clients with keys, if it cannot be derived from the API address in the root.
    pub api_listen: Option<SocketAddr>,
    /// The TLS and authentication settings of the HTTP listener.
    pub entrance: ListenerConfig,
    /// The URL of the replica's database. Without a database, nothing is stored for queries.
    pub database: Option<DatabaseUrl>,
    /// The file from which the database URL was read, if any.
    pub database_url_file: Option<PathBuf>,
    pub database_keep_days: NonZeroU32,
    /// The database size in GB above which the oldest days of data are deleted before their retention period
    /// ends. The default depends on the cluster's rules version.
    pub database_max_gb: Option<NonZeroU32>,
    /// The number of committed blocks by which the database may lag before this replica stops signing plans.
    pub database_lag_max_blocks: NonZeroU64,
    /// The OTLP URL to which the replica exports its own traces.
    pub otlp_traces: Option<String>,
    /// The log format.
    pub log: LogFormat,
    /// The chat webhook that is notified of plans, if any.
    pub webhook: Option<crate::WebhookUrl>,
}

/// The flags of `quorate run`, each with its environment variable.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ReplicaFlags {
    /// Replica configuration file; flags and environment variables override its settings
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Directory in which the replica stores its journal
    #[arg(long, env = "QUORATE_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// File with the replica's secret key
    #[arg(long, env = "QUORATE_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// File with the cluster's first root
    #[arg(long, env = "QUORATE_ROOT_FILE", value_name = "FILE")]
    pub root_file: Option<PathBuf>,
    /// File with the root that adds this replica, if the replica is not in the first root
    #[arg(long, env = "QUORATE_NEXT_ROOT_FILE", value_name = "FILE")]
    pub next_root_file: Option<PathBuf>,
    /// File with the genesis, in policy file format
    #[arg(long, env = "QUORATE_GENESIS_FILE", value_name = "FILE")]
    pub genesis_file: Option<PathBuf>,
    /// Address to listen on for connections from other replicas
    #[arg(long, env = "QUORATE_LISTEN", value_name = "ADDRESS")]
    pub listen: Option<SocketAddr>,
    /// Address of each replica, in the order in which the root lists them
    #[arg(long, env = "QUORATE_PEERS", value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub peers: Vec<String>,
    /// Address to listen on for API requests and telemetry
    #[arg(long, env = "QUORATE_HTTP", value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    /// Address to listen on for clients with keys [default: this replica's API address in the root]
    #[arg(long, env = "QUORATE_API_LISTEN", value_name = "ADDRESS")]
    pub api_listen: Option<SocketAddr>,
    /// TLS and authentication settings of the HTTP listener

    #[command(flatten)]
    pub entrance: ListenerFlags,
    /// URL of this replica's Postgres database; use --database-url-file if it contains a password
    #[arg(long, env = "QUORATE_DATABASE_URL", value_name = "URL", hide_env_values = true)]
    pub database_url: Option<String>,
    /// File that contains the database URL
    #[arg(long, env = "QUORATE_DATABASE_URL_FILE", value_name = "FILE", conflicts_with = "database_url")]
    pub database_url_file: Option<PathBuf>,
    /// Number of days for which the database retains windows; at least 1
    #[arg(long, env = "QUORATE_DATABASE_KEEP_DAYS", value_name = "DAYS")]
    pub database_keep_days: Option<NonZeroU32>,
    /// Maximum database size in GB; above it, the oldest days of data are deleted early [default: 15; no
    /// limit under rules version 1]
    #[arg(long, env = "QUORATE_DATABASE_MAX_GB", value_name = "GB")]
    pub database_max_gb: Option<NonZeroU32>,
    /// Stop signing plans when the database lags by more than this number of committed blocks
    #[arg(long, env = "QUORATE_DATABASE_LAG_MAX_BLOCKS", value_name = "BLOCKS")]
    pub database_lag_max_blocks: Option<NonZeroU64>,
    /// URL to which the replica exports its own traces (OTLP over HTTP)
    #[arg(long, env = "QUORATE_OTLP_TRACES", value_name = "URL")]
    pub otlp_traces: Option<String>,
    /// Log format
    #[arg(long, env = "QUORATE_LOG", value_enum, value_name = "FORMAT")]
    pub log: Option<LogFormat>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplicaFileText {
    data_dir: Option<PathBuf>,
    key_file: Option<PathBuf>,
    root_file: Option<PathBuf>,
    next_root_file: Option<PathBuf>,
    genesis_file: Option<PathBuf>,
    listen: Option<SocketAddr>,
    peers: Option<Spanned<Vec<String>>>,
    http: Option<Spanned<SocketAddr>>,
    api_listen: Option<SocketAddr>,
    tls: Option<TlsText>,
    tokens: Option<PathBuf>,
    database_url: Option<Spanned<String>>,
    database_url_file: Option<PathBuf>,
    database_keep_days: Option<NonZeroU32>,
    database_max_gb: Option<NonZeroU32>,
    database_lag_max_blocks: Option<NonZeroU64>,
    otlp_traces: Option<String>,
    webhook_url_file: Option<PathBuf>,
    webhook_shadow_plans: Option<bool>,
    page_after: Option<Spanned<String>>,
    #[serde(default)]
    page_links: PageLinks,
    heartbeat_url_file: Option<PathBuf>,
    send_error_text: Option<bool>,
    #[serde(default)]
    destination: Vec<Spanned<DestinationText>>,
    #[serde(default)]
    route: Vec<RouteText>,
    log: Option<LogFormat>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsText {
    certificate: PathBuf,
    key: PathBuf,
}

impl ReplicaConfig {
    /// The top-level keys of a replica file. A replica file has at least one of them.
    pub(crate) const REPLICA_FILE_KEYS: [&str; 26] = [
        "data_dir",
        "key_file",
        "root_file",
        "next_root_file",
        "genesis_file",
        "listen",
        "peers",
        "http",
        "api_listen",
        "tls",
        "tokens",
        "database_url",
        "database_url_file",
        "database_keep_days",
        "database_max_gb",
        "database_lag_max_blocks",
        "otlp_traces",
        "webhook_url_file",
        "webhook_shadow_plans",
        "page_after",
        "page_links",
        "heartbeat_url_file",
        "send_error_text",
        "destination",
        "route",
        "log",
    ];

    /// Merges flags, environment variables and the file into a configuration. It reads the replica file and
    /// the files with the database and webhook URLs. With `--data-dir`, it also checks that no journal is
    /// left behind.
    pub fn resolve(flags: ReplicaFlags) -> Result<Self, ConfigError> {
        // Without a replica file, merge the flags with an empty one.
        let Some(path) = flags.config.clone() else {
            let source = ConfigText { file: "command line", text: "" };
            return Self::merge_flags_and_file(flags, ReplicaFileText::default(), Path::new(""), source);
        };
        let name = path.display().to_string();
        let (text, file) = read_file(&path, &name)?;
        let source = ConfigText { file: &name, text: &text };
        check_file(&file, source)?;
        Self::merge_flags_and_file(flags, file, path.parent().unwrap_or(Path::new("")), source)
    }

    /// Reads the root file path and the peer addresses from a replica configuration file. Applies only to a
    /// replica that is in the cluster's first root. The file's other settings may still be incomplete.
    #[must_use]
    pub fn bootstrap_peers(path: &Path) -> Option<(PathBuf, Vec<String>)> {
        let (_, file) = read_file(path, "").ok().filter(|(_, file)| file.next_root_file.is_none())?;
        Some((path.parent()?.join(file.root_file?), file.peers?.into_inner()))
    }

    /// Returns warnings about settings that are accepted but should be fixed.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        // Earlier releases accepted a URL file that other users can read, so this is only a warning.
        match self.database_url_file.as_deref().map(open_secret) {
            Some(Err(error @ SecretFileError::Exposed(_))) => vec![error.to_string()],
            Some(_) | None => Vec::new(),
        }
    }

    /// Returns the replica file keys whose values differ in `other`.
    #[must_use]
    pub fn changed_keys(&self, other: &Self) -> Vec<&'static str> {
        let differs = [
            ("data_dir", self.data_dir != other.data_dir),
            ("key_file", self.key_file != other.key_file),
            ("root_file", self.root_file != other.root_file),
            ("next_root_file", self.next_root_file != other.next_root_file),
            ("genesis_file", self.genesis_file != other.genesis_file),
            ("listen", self.listen != other.listen),
            ("peers", self.peers != other.peers),
            ("http", self.http != other.http),
            ("api_listen", self.api_listen != other.api_listen),
            ("tls", self.entrance.tls != other.entrance.tls),
            ("tokens", self.entrance.tokens != other.entrance.tokens),
            (
                "database_url",
                self.database.as_ref().map(DatabaseUrl::setting)
                    != other.database.as_ref().map(DatabaseUrl::setting),
            ),
            ("database_keep_days", self.database_keep_days != other.database_keep_days),
            ("database_max_gb", self.database_max_gb != other.database_max_gb),
            ("database_lag_max_blocks", self.database_lag_max_blocks != other.database_lag_max_blocks),
            ("otlp_traces", self.otlp_traces != other.otlp_traces),
            ("webhook_url_file", self.webhook != other.webhook),
            ("log", self.log != other.log),
        ];
        differs.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect()
    }

    /// Validates a replica file in isolation. Missing settings are allowed, because flags may supply them.
    pub fn check_text(file: &str, text: &str) -> Result<(), ConfigError> {
        let source = ConfigText { file, text };
        check_file(&source.parse()?, source)
    }

    /// Builds the configuration, in which a flag overrides the file. Paths in the file are relative to
    /// `directory`.
    fn merge_flags_and_file(
        flags: ReplicaFlags,
        file: ReplicaFileText,
        directory: &Path,
        source: ConfigText<'_>,
    ) -> Result<Self, ConfigError> {
        let file_name = source.file;
        check_journal_is_kept(&flags, &file, directory, file_name)?;
        // Collecting the components drops redundant `.` segments.
        let in_directory =
            |path: Option<PathBuf>| path.map(|path| PathBuf::from_iter(directory.join(path).components()));
        let missing = |key: &str| {
            let flag = key.replace('_', "-");
            let variable = key.to_uppercase();
            let message =
                format!("{key} is not set: set --{flag}, QUORATE_{variable}, or {key} in the replica file");
            ConfigError::for_whole_file(file_name, message)
        };
        let required_path = |flag: Option<PathBuf>, file: Option<PathBuf>, key| {
            flag.or_else(|| in_directory(file)).ok_or_else(|| missing(key))
        };

        let peers = if flags.peers.is_empty() {
            file.peers.map(Spanned::into_inner).ok_or_else(|| missing("peers"))?
        } else {
            flags.peers
        };
        check_peers(&peers).map_err(|error| ConfigError::for_whole_file(file_name, error.to_string()))?;
        let tls = file.tls.map(|TlsText { certificate, key }| TlsFiles {
            certificate: directory.join(certificate),
            key: directory.join(key),
        });
        let listener = ListenerConfig {
            tls: flags.entrance.tls_files().or(tls),
            tokens: flags.entrance.tokens.or_else(|| in_directory(file.tokens)),
        };
        // The URL and its file are one setting, so either flag overrides both keys of the file.
        let (url, database_url_file) = match (flags.database_url, flags.database_url_file) {
            (None, None) => {
                (file.database_url.map(Spanned::into_inner), in_directory(file.database_url_file))
            }
            from_flags => from_flags,
        };
        let database = DatabaseUrl::read(url, database_url_file.as_deref())?;
        Ok(Self {
            data_dir: required_path(flags.data_dir, file.data_dir, "data_dir")?,
            key_file: required_path(flags.key_file, file.key_file, "key_file")?,
            root_file: required_path(flags.root_file, file.root_file, "root_file")?,
            next_root_file: flags.next_root_file.or_else(|| in_directory(file.next_root_file)),
            genesis_file: required_path(flags.genesis_file, file.genesis_file, "genesis_file")?,
            listen: flags.listen.or(file.listen).ok_or_else(|| missing("listen"))?,
            peers,
            http: http_address(flags.http, file.http, &listener, source)?.ok_or_else(|| missing("http"))?,
            api_listen: flags.api_listen.or(file.api_listen),
            entrance: listener,
            database,
            database_url_file,
            database_keep_days: flags
                .database_keep_days
                .or(file.database_keep_days)
                .unwrap_or(DEFAULT_RETENTION_DAYS),
            database_max_gb: flags.database_max_gb.or(file.database_max_gb),
            database_lag_max_blocks: flags
                .database_lag_max_blocks
                .or(file.database_lag_max_blocks)
                .unwrap_or(LAG_MAX_BLOCKS),
            otlp_traces: flags.otlp_traces.or(file.otlp_traces),
            webhook: in_directory(file.webhook_url_file)
                .as_deref()
                .map(crate::WebhookUrl::read)
                .transpose()?,
            log: flags.log.or(file.log).unwrap_or_default(),
        })
    }
}

/// Rejects a `--data-dir` without a journal if the file's `data_dir` has one, because the replica would start
/// without its history.
fn check_journal_is_kept(
    flags: &ReplicaFlags,
    file: &ReplicaFileText,
    directory: &Path,
    file_name: &str,
) -> Result<(), ConfigError> {
    let (Some(flag_dir), Some(file_dir)) = (&flags.data_dir, &file.data_dir) else { return Ok(()) };
    let file_dir = PathBuf::from_iter(directory.join(file_dir).components());
    let file_key = file.key_file.as_ref().map(|key| directory.join(key));
    let would_lose_journal = has_journal(flag_dir) == Some(false) && has_journal(&file_dir) == Some(true);
    // With another key, the flags start a different replica, which does not own that journal.
    if !would_lose_journal || are_different_keys(flags.key_file.as_deref(), file_key.as_deref()) {
        return Ok(());
    }
    let message = format!(
        "this replica's journal is in {}, but --data-dir is {}; stop the replica, and move `journal*`, `ended-*` \
         and the other files without an extension there, owned by the replica's user; then set `data_dir` to it",
        file_dir.display(),
        flag_dir.display()
    );
    Err(ConfigError::for_whole_file(file_name, message))
}

/// Returns whether the directory contains a journal, or `None` if it cannot be read.
fn has_journal(data_dir: &Path) -> Option<bool> {
    if !data_dir.try_exists().ok()? {
        return Some(false);
    }
    let mut names = data_dir.read_dir().ok()?.flatten().map(|entry| entry.file_name());
    Some(names.any(|name| name == "journal" || name.as_encoded_bytes().starts_with(b"journal-")))
}

/// Returns whether two key files are known to belong to different replicas, which may share a replica file.
fn are_different_keys(one: Option<&Path>, other: Option<&Path>) -> bool {
    let read = |path: Option<&Path>| quorate_runtime::text_file::read(path?).ok();
    read(one).zip(read(other)).is_some_and(|(one, other)| one.trim() != other.trim())
}

/// Returns the HTTP listen address from the flag or else the file, or `None` if neither sets one. Fails if
/// the TLS and token settings do not allow serving on it. An error about an address from the file includes
/// its location.
fn http_address(
    flag: Option<SocketAddr>,
    file: Option<Spanned<SocketAddr>>,
    listener: &ListenerConfig,
    source: ConfigText<'_>,
) -> Result<Option<SocketAddr>, ConfigError> {
    match (flag, file) {
        (None, None) => Ok(None),
        (Some(address), _) => {
            let allowed = listener.check_address(address);
            allowed.map_err(|error| ConfigError::for_whole_file("--http", error.to_string()))?;
            Ok(Some(address))
        }
        (None, Some(spanned)) => {
            let span = spanned.span();
            let address = spanned.into_inner();
            listener.check_address(address).map_err(|error| source.error(span, format!("http: {error}")))?;
            Ok(Some(address))
        }
    }
}

fn read_file(path: &Path, name: &str) -> Result<(String, ReplicaFileText), ConfigError> {
    let text = quorate_runtime::text_file::read(path)
        .map_err(|error| ConfigError::for_whole_file(name, format!("cannot be read: {error}")))?;
    let file = ConfigText { file: name, text: &text }.parse()?;
    Ok((text, file))
}

/// Validates the settings that need neither flags nor other files.
fn check_file(file: &ReplicaFileText, source: ConfigText<'_>) -> Result<(), ConfigError> {
    if let (Some(url), Some(_)) = (&file.database_url, &file.database_url_file) {
        return Err(source.error(url.span(), "set either database_url or database_url_file, not both"));
    }
    check_page_after(file, source)?;
    pager_text(file, source).check()?;
    match &file.peers {
        Some(peers) => {
            check_peers(peers.get_ref()).map_err(|error| source.error(peers.span(), error.to_string()))
        }
        None => Ok(()),
    }
}

impl OnCallSettings {
    /// Reads the settings from a replica file. Without one, they have their defaults.
    pub fn read(replica_file: Option<&Path>) -> Result<Self, ConfigError> {
        let Some(path) = replica_file else { return Ok(Self::default()) };
        let name = path.display().to_string();
        let (text, file) = read_file(path, &name)?;
        let source = ConfigText { file: &name, text: &text };
        Ok(Self {
            page_after: check_page_after(&file, source)?,
            webhook_shadow_plans: file.webhook_shadow_plans.unwrap_or_default(),
            delivery: pager_text(&file, source).read(path.parent().unwrap_or(Path::new("")))?,
            links: file.page_links,
        })
    }
}

fn check_page_after(file: &ReplicaFileText, source: ConfigText<'_>) -> Result<Millis, ConfigError> {
    let Some(text) = &file.page_after else { return Ok(DEFAULT_PAGE_AFTER) };
    OnCallSettings::parse_page_after(text.get_ref())
        .map_err(|error| source.error(text.span(), format!("page_after: {error}")))
}

/// Collects the replica file's paging settings, for validation and loading.
fn pager_text<'a>(file: &'a ReplicaFileText, source: ConfigText<'a>) -> PagerText<'a> {
    PagerText {
        source,
        destinations: &file.destination,
        routes: &file.route,
        webhook_url_file: file.webhook_url_file.as_deref(),
        heartbeat_url_file: file.heartbeat_url_file.as_deref(),
        heartbeat_url_env: None,
        send_error_text: file.send_error_text,
    }
}

/// The reason why the list of peer addresses is invalid.
#[derive(Debug, thiserror::Error)]
enum PeersError {
    #[error("peers: {0:?} is not HOST:PORT")]
    NotAnAddress(String),
    #[error("peers is empty: list one address for each replica in the root")]
    Empty,
}

/// Checks that there is at least one peer, and that each has the form `HOST:PORT` with a port other than 0.
fn check_peers(peers: &[String]) -> Result<(), PeersError> {
    for peer in peers {
        let is_address = peer
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
        if !is_address {
            return Err(PeersError::NotAnAddress(peer.clone()));
        }
    }
    if peers.is_empty() { Err(PeersError::Empty) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
