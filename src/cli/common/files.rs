//! Reads and changes the files that the user edits.

use anyhow::Context as _;
use std::{
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::Path,
};

use crate::Failure;
use quorate_config::{OnCallSettings, ReplicaConfig, ReplicaFlags};
use quorate_runtime::{config_file::ConfigError, durable::replace_file};

/// Reads a replica's file and the secrets of its destinations, as `quorate run` does. Every check uses this, so
/// that none passes a file with which the replica would not start.
pub(crate) fn read_replica_file(file: &Path) -> Result<(ReplicaConfig, OnCallSettings), ConfigError> {
    read_replica_settings(&ReplicaFlags { config: Some(file.to_owned()), ..ReplicaFlags::default() })
}

/// Like [`read_replica_file`], for flags that may override the file.
pub(crate) fn read_replica_settings(
    flags: &ReplicaFlags,
) -> Result<(ReplicaConfig, OnCallSettings), ConfigError> {
    Ok((ReplicaConfig::resolve(flags.clone())?, OnCallSettings::read(flags.config.as_deref())?))
}

/// Replaces a file's text atomically. The file keeps its permissions, and its owner if this user may set
/// that. A symbolic link to it stays a link.
pub(crate) fn rewrite_file(path: &Path, text: &str) -> Result<(), Failure> {
    let replaced = fs::canonicalize(path).and_then(|path| {
        let before = fs::metadata(&path)?;
        replace_file(&path, text.as_bytes())?;
        // Only the superuser may change a file's owner, so a failure here is normal and is ignored.
        drop(chown(&path, Some(before.uid()), Some(before.gid())));
        fs::set_permissions(&path, before.permissions())
    });
    replaced.with_context(|| format!("cannot write {}", path.display())).map_err(Failure::operation_error)
}
