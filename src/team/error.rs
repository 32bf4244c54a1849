//! The errors of this crate.

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitStatus,
};

use quorate_agent::ListingError;
use quorate_client::ClientError;
use quorate_config::{draft::DraftError, key_file::KeyFileError, signer::SignerError};
use quorate_dev::postgres::{EnsureDatabaseError, PostgresError};
use quorate_documents::root::RootError;
use quorate_engines::{RequestError, SecretError, discovery::ListError};
use quorate_replica::ReplicaError;
use quorate_runtime::config_file::ConfigError;
use quorate_types::Epoch;

#[derive(Debug, thiserror::Error)]
pub enum TeamError {
    #[error("{0} has no deployment; create one with `quorate init --engine NAME`, or set QUORATE_DIR")]
    Missing(PathBuf),
    #[error("{0} already exists; choose another path, or move it away")]
    Exists(PathBuf),
    #[error("`quorate up` or `quorate backup` is already running in {0}")]
    InUse(PathBuf),
    #[error(
        "{0} belongs to another user, who could not use files that root writes; run this with `sudo -u quorate`, or \
         use `systemctl start quorate-up` to start the service"
    )]
    BelongsToService(PathBuf),
    #[error("no watcher has used {0}; pass the --state-dir of the watcher to take over, or omit the flag")]
    NoWatcherState(PathBuf),
    #[error(
        "a watcher is using {0}; stop it first, because `quorate up` takes its place and continues its pages"
    )]
    WatcherRuns(PathBuf),
    #[error(
        "only Airflow, Prefect and Dagster have a starter for the watcher, and agent.toml names none of them"
    )]
    NoRemedies,
    #[error(
        "the remedies need a constant step; set `max_step` of the pattern {0} to a number, and try again"
    )]
    StepFormula(String),
    #[error("the replica has no state to back up yet; start it, and try again after its first window")]
    NoState,
    #[error("cannot write the backup to {path}")]
    NotWritten { path: PathBuf, source: io::Error },
    #[error(
        "no installed pg_restore can read the dump, which needs one as new as the backup's pg_dump ({0})"
    )]
    UnreadableDump(String),
    #[error(
        "the tables are first created in the backup's schema, which this role may not do. Have an administrator run `{0}` \
         in that database, delete the restored directory, and restore again"
    )]
    MissingGrant(String),
    #[error("the archive would be lost together with {0}; write it to another disk")]
    ArchiveInside(PathBuf),
    #[error(
        "{path} is damaged or incomplete, so nothing was changed: {cause}. If it is encrypted, undo that first; otherwise restore another backup"
    )]
    Damaged { path: PathBuf, cause: io::Error },
    #[error(
        "nothing was restored, because the replica is one of {0}, and may have cast votes that the backup lacks. Its key must \
         not sign again: create a new one with `quorate key new`, and run `quorate cluster replace` (docs/recovery.md). To keep \
         its history, extract database.dump from the archive with tar, and load it with pg_restore"
    )]
    CommitteeMember(usize),
    #[error(
        "nothing was restored, because the backup is older than the root of epoch {epoch} in {file}; restore a newer backup. If \
         there is no newer backup and the cluster still had one replica, move that file away (docs/recovery.md)"
    )]
    OlderThanRoot { epoch: Epoch, file: PathBuf },
    #[error("{url} returned {status}")]
    MetricsRefused { url: String, status: u16 },
    #[error(transparent)]
    Http(#[from] quorate_runtime::http::client::HttpError),
    #[error(transparent)]
    Kubeconfig(#[from] quorate_engines::kubernetes::KubeconfigError),
    #[error("the backup has no owner key, which must sign the recovery; pass it as --owner-key")]
    NoOwnerKey,
    #[error("the database is in use by a replica; create an empty one, and name it with --database-url-file")]
    DatabaseInUse,
    #[error("cannot use the database; check that it exists, and its URL")]
    Database(#[from] sqlx::Error),
    #[error(transparent)]
    DatabaseUrl(quorate_store::ConnectError),
    #[error("{name} has failed ({status}); its messages are above")]
    Exited { name: &'static str, status: ExitStatus },
    #[error("cannot access {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot read from the engine{}", login_advice(.0))]
    Engine(#[from] ListingError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Key(#[from] KeyFileError),
    #[error(transparent)]
    Signer(#[from] SignerError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Draft(#[from] DraftError),
    #[error(transparent)]
    Root(#[from] RootError),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Postgres(#[from] PostgresError),
    #[error(transparent)]
    CreateDatabase(#[from] EnsureDatabaseError),
}

pub(crate) fn at(path: &Path) -> impl FnOnce(io::Error) -> TeamError + use<> {
    let path = path.to_owned();
    move |source| TeamError::Io { path, source }
}

const fn login_advice(error: &ListingError) -> &'static str {
    if matches!(error, ListingError::Engine(ListError::Request(RequestError::OldAirflow { .. }))) {
        ""
    } else {
        "; check its URL and the login"
    }
}
