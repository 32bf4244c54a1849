//! The checks of `quorate doctor` that need no network.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::report::Report;
use crate::{Failure, common::files::read_replica_file, services::watch};
use quorate_api::listener::ApiListener;
use quorate_client::files::read_root;
use quorate_config::{ReplicaConfig, key_file::read_secret_key};
use quorate_explain::text::format_count;
use quorate_runtime::{causes::error_chain, secret_file::open_secret};
use quorate_team::TeamDirectory;

const SECRET_EXTENSIONS: [&str; 4] = ["key", "token", "password", "url"];

/// Lists the files in `directory` whose extension marks them as secrets, sorted by name.
fn list_secret_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let is_secret = |path: &PathBuf| {
        path.is_file()
            && path
                .extension()
                .is_some_and(|extension| SECRET_EXTENSIONS.iter().any(|known| extension == *known))
    };
    let mut files: Vec<PathBuf> =
        fs::read_dir(directory)?.flatten().map(|entry| entry.path()).filter(is_secret).collect();
    files.sort();
    Ok(files)
}

/// Checks that each secret file in `directory` can be opened, and that other users cannot read it.
pub(super) fn check_secret_files(directory: &Path, report: &mut Report) {
    let files = list_secret_files(directory).unwrap_or_else(|error| {
        report.fail("files", format_args!("cannot read {}: {error}", directory.display()), "check --dir");
        Vec::new()
    });
    for file in &files {
        if let Err(error) = open_secret(file) {
            report.fail(
                "files",
                error_chain(&error),
                "run this as the file's owner; if others could read the secret, replace it",
            );
        }
    }
    let count = format_count(files.len(), "secret file");
    report.otherwise_pass(
        "files",
        format_args!("{count} in {}, none readable by other users", directory.display()),
    );
}

/// Checks everything that a replica reads at startup, and returns its configuration if that can be read.
pub(super) fn check_replica_file(file: &Path, report: &mut Report) -> Option<ReplicaConfig> {
    let next = "correct it; `quorate config example --replica` explains every key";
    let (config, _) = read_replica_file(file).map_err(|error| report.fail("config", error, next)).ok()?;
    for error in &quorate_replica::preflight(&config) {
        report.fail("config", error_chain(error), next);
    }
    if let Err(error) = ApiListener::open(&config.entrance, config.http) {
        report.fail("config", error_chain(&error), next);
    }
    for warning in config.warnings() {
        report.warn("config", warning, next);
    }
    report.otherwise_pass("config", format_args!("{} and the files that it names are valid", file.display()));
    warn_of_owner_keys(&config, report);
    Some(config)
}

/// Reports a failure if a team's watcher would not start with its file. An unset variable is only a warning,
/// because the service's environment may have it.
pub(super) fn check_watcher(team: &TeamDirectory, report: &mut Report) {
    let Err(Failure::Told { error, .. }) = watch::check_team_watcher(team) else { return };
    let error = format!("{error:#}");
    // The error for a destination or the heartbeat has only text, and no variant to match.
    let is_variable_unset = error.contains(" variable ") && error.contains(" is not set");
    if is_variable_unset {
        report.warn(
            "config",
            format_args!("watch.toml is only partly checked: {error}"),
            "check that the service has this variable, and set it here to check the rest",
        );
    } else {
        report.fail(
            "config",
            format_args!("the watcher cannot start: {error}"),
            "correct watch.toml; `quorate config example --watch` explains every key",
        );
    }
}

/// Warns about each owner key in the directory of the replica's own key.
fn warn_of_owner_keys(config: &ReplicaConfig, report: &mut Report) {
    let Ok(root) = read_root(&config.root_file) else { return };
    let directory = config.key_file.parent().filter(|parent| !parent.as_os_str().is_empty());
    for file in list_secret_files(directory.unwrap_or(Path::new("."))).unwrap_or_default() {
        if read_secret_key(&file).is_ok_and(|key| root.operators().is_owner(key.public().id())) {
            let detail = format_args!("the owner key {} is on the replica's machine", file.display());
            report.warn("owner key", detail, "move it offline, or into a signer (docs/security.md)");
        }
    }
}
