//! Profiles: files that hold a cluster's root and name the operator's key, and become the defaults of the flags.
//!
//! Invariant: a flag or an environment variable always takes precedence, and no service reads a profile.

use clap::Command;
use serde::{Deserialize, Serialize};
use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use super::session::user_directory;
use crate::{Failure, output::print_error};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{config_file::ConfigText, text_file};

pub(crate) const DEFAULT_PROFILE: &str = "default";

/// The commands that have keys and configuration files of their own.
const SERVICES: [&str; 7] = ["run", "relay", "dev", "replay-otlp", "agent run", "agent check", "agent clear"];

/// The commands that use nothing from a profile. `profile` must work so that an unusable one can be replaced.
const WITHOUT_PROFILE: [&str; 6] = ["profile", "version", "completions", "man", "key new", "config example"];

/// The contents of a profile. Relative paths are relative to its directory.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) operator_key: Option<PathBuf>,
    /// For a cluster whose root has no API addresses, the replicas' URLs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replicas: Vec<String>,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) token_file: Option<PathBuf>,
    /// The signed root.
    pub(crate) root: String,
}

impl Profile {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let file = path.display().to_string();
        let text = text_file::read(path).map_err(|error| {
            Failure::config_error(anyhow::anyhow!("cannot read the profile {file}: {error}"))
                .with_hint("see `quorate profile list`")
        })?;
        ConfigText { file: &file, text: &text }.parse().map_err(Failure::config_error)
    }
}

/// Returns whether the file is named like a profile.
pub(crate) fn is_profile_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "toml")
}

pub(crate) fn profile_directory() -> Result<PathBuf, Failure> {
    let unknown = || {
        Failure::config_error(anyhow::anyhow!(
            "neither XDG_CONFIG_HOME nor HOME is set; name the profile by its file"
        ))
    };
    user_directory("XDG_CONFIG_HOME", ".config").ok_or_else(unknown)
}

/// Returns the file of a profile that is given by its name, or as `FILE.toml`.
pub(crate) fn profile_path(name: &Path) -> Result<PathBuf, Failure> {
    if is_profile_file(name) {
        return Ok(name.to_owned());
    }
    let is_plain =
        |name: &&str| !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || "._-".contains(it));
    let invalid = || {
        Failure::usage_error(anyhow::anyhow!(
            "{} is neither a profile's name nor a .toml file",
            name.display()
        ))
    };
    Ok(profile_directory()?.join(format!("{}.toml", name.to_str().filter(is_plain).ok_or_else(invalid)?)))
}

/// Makes the values of the selected profile the defaults of `command`.
///
/// The profile `default` is ignored if the flags name another root or other replicas, so clusters are never mixed.
pub(crate) fn apply_profile(command: Command) -> Result<Command, Failure> {
    let words: Vec<OsString> = env::args_os().skip(1).take_while(|word| word != "--").collect();
    let given = |flag: &str, variable: &str| {
        let joined =
            words.iter().find_map(|word| Some(word.to_str()?.strip_prefix(flag)?.strip_prefix('=')?.into()));
        let separate = || words.iter().skip_while(|word| *word != flag).nth(1).cloned();
        joined.or_else(separate).or_else(|| env::var_os(variable).filter(|value| !value.is_empty()))
    };
    // An unusable profile must not affect a command that does not need it.
    let is_global = |word: &OsString| ["-o", "--output", "--profile"].iter().any(|flag| word == flag);
    let names = words.iter().enumerate().filter(|(index, _)| !words[..*index].last().is_some_and(is_global));
    let names: String = names
        .filter_map(|(_, word)| word.to_str().filter(|it| !it.starts_with('-')))
        .flat_map(|it| [it, " "])
        .collect();
    if SERVICES.iter().chain(&WITHOUT_PROFILE).any(|name| names.starts_with(&format!("{name} "))) {
        return Ok(command);
    }
    let (path, profile) = if let Some(name) = given("--profile", "QUORATE_PROFILE") {
        let path = profile_path(Path::new(&name))?;
        (path.clone(), Profile::read(&path)?)
    } else {
        let (root, replicas) = (given("--root", "QUORATE_ROOT"), given("--replica", "QUORATE_REPLICAS"));
        let applies = |path: &PathBuf| {
            root.is_none() && path.exists() && replicas.as_ref().is_none_or(|urls| lists_any(path, urls))
        };
        let path = profile_path(Path::new(DEFAULT_PROFILE)).ok().filter(applies);
        match path.map(|path| (Profile::read(&path), path)) {
            Some((Ok(profile), path)) => (path, profile),
            Some((Err(failure), _)) => {
                print_error(format_args!("warning: the default profile is ignored: {failure}"));
                return Ok(command);
            }
            None => return Ok(command),
        }
    };
    let beside = |file: Option<PathBuf>| file.map(|file| path.with_file_name("").join(file).into_os_string());
    let defaults = [
        ("QUORATE_ROOT", Some(path.clone().into_os_string())),
        ("QUORATE_OPERATOR_KEY", beside(profile.operator_key)),
        ("QUORATE_REPLICAS", (!profile.replicas.is_empty()).then(|| profile.replicas.join(",").into())),
        ("QUORATE_CA", beside(profile.ca)),
        ("QUORATE_TOKEN_FILE", beside(profile.token_file)),
    ];
    Ok(command.mut_subcommands(|subcommand| set_defaults(subcommand, &defaults)))
}

/// Returns whether the root in a profile has one of these comma-separated URLs as an API address.
fn lists_any(path: &Path, urls: &OsString) -> bool {
    let root = Profile::read(path).ok().and_then(|it| VerifiedRoot::verify_pinned(it.root.as_bytes()).ok());
    let mut listed = root.iter().flat_map(|root| &root.root().replicas).filter_map(|it| it.api.as_deref());
    listed.any(|api| {
        urls.to_string_lossy()
            .split(',')
            .any(|url| url.trim_end_matches('/').strip_prefix("https://") == Some(api))
    })
}

/// Sets the default of each flag that is read from one of these environment variables.
fn set_defaults(command: Command, defaults: &[(&str, Option<OsString>)]) -> Command {
    let command = command.mut_args(|flag| {
        match defaults.iter().find(|(variable, _)| flag.get_env().is_some_and(|it| it == *variable)) {
            Some((_, Some(value))) => {
                flag.default_value(value.clone()).hide_default_value(true).required(false)
            }
            Some((_, None)) | None => flag,
        }
    });
    command.mut_subcommands(|subcommand| set_defaults(subcommand, defaults))
}
