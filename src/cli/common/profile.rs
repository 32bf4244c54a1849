//! Makes the values of a profile the defaults of the flags.
//!
//! Invariant: a flag or an environment variable always takes precedence, and no service reads a profile.

use clap::Command;
use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use crate::{Failure, output::print_error};
use quorate_client::profile::{DEFAULT_PROFILE, Profile, profile_path};
use quorate_team::TeamDirectory;

/// The variable that names the policy file of the commands that take one.
pub(crate) const POLICY_VARIABLE: &str = "QUORATE_POLICY_FILE";

/// The commands that have keys and configuration files of their own.
const SERVICES: [&str; 9] =
    ["init", "run", "watch", "relay", "dev", "replay-otlp", "agent run", "agent check", "agent clear"];

/// The commands that work on a team's directory.
const TEAM_COMMANDS: [&str; 3] = ["up", "backup", "restore"];

/// The commands that use nothing from a profile. `profile` must work so that an unusable one can be replaced.
const WITHOUT_PROFILE: [&str; 6] = ["profile", "version", "completions", "man", "key new", "config example"];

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
        .filter_map(|(_, word)| word.to_str().filter(|word| !word.starts_with('-')))
        .flat_map(|name| [name, " "])
        .collect();
    if TEAM_COMMANDS.iter().any(|name| names.starts_with(&format!("{name} "))) {
        let error = anyhow::anyhow!("this command takes a directory as --dir, and no profile");
        return if given("--profile", "").is_some() { Err(Failure::usage_error(error)) } else { Ok(command) };
    }
    if SERVICES.iter().chain(&WITHOUT_PROFILE).any(|name| names.starts_with(&format!("{name} "))) {
        return Ok(command);
    }
    let mut team = None;
    let (path, profile) = if let Some(name) = given("--profile", "QUORATE_PROFILE") {
        let path = profile_path(Path::new(&name))?;
        (path.clone(), Profile::read(&path)?)
    } else {
        let root = given("--root", "QUORATE_ROOT");
        let replicas = given("--replica", "QUORATE_REPLICAS");
        let applies = |path: &PathBuf| {
            let lists_any = |urls: &OsString| {
                Profile::read(path).is_ok_and(|profile| profile.lists_any(&urls.to_string_lossy()))
            };
            root.is_none() && path.exists() && replicas.as_ref().is_none_or(lists_any)
        };
        team = selects_team()
            .filter(|team| TeamDirectory::named_by_environment().is_some() || team.profile().exists());
        let path = team
            .as_ref()
            .map(TeamDirectory::profile)
            .or_else(|| profile_path(Path::new(DEFAULT_PROFILE)).ok());
        let uses_team = root.is_none()
            && replicas.is_none()
            && team.is_some()
            && !names.is_empty()
            && !names.starts_with("help ");
        if let Some(error) = TeamDirectory::find(None).err().filter(|_| uses_team) {
            print_error(format_args!("warning: {error}"));
        }
        let path = path.filter(applies);
        match path.map(|path| (Profile::read(&path), path)) {
            Some((Ok(profile), path)) => (path, profile),
            Some((Err(error), _)) => {
                let failure = Failure::from(error);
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
        (POLICY_VARIABLE, team.map(|team| team.policy().into_os_string())),
        ("QUORATE_CA", beside(profile.ca)),
        ("QUORATE_TOKEN_FILE", beside(profile.token_file)),
    ];
    Ok(command.mut_subcommands(|subcommand| set_defaults(subcommand, &defaults)))
}

/// Returns the team's directory that takes the place of the profile `default`, unless that profile exists and the environment
/// names no directory.
pub(crate) fn selects_team() -> Option<TeamDirectory> {
    let has_default = profile_path(Path::new(DEFAULT_PROFILE)).is_ok_and(|path| path.exists());
    (TeamDirectory::named_by_environment().is_some() || !has_default).then(|| TeamDirectory::locate(None))
}

/// Sets the default of each flag that is read from one of these environment variables.
fn set_defaults(command: Command, defaults: &[(&str, Option<OsString>)]) -> Command {
    let command = command.mut_args(|flag| {
        match defaults.iter().find(|(variable, _)| flag.get_env().is_some_and(|own| own == *variable)) {
            Some((_, Some(value))) => {
                flag.default_value(value.clone()).hide_default_value(true).required(false)
            }
            Some((_, None)) | None => flag,
        }
    });
    command.mut_subcommands(|subcommand| set_defaults(subcommand, defaults))
}
