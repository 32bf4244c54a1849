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

/// Makes the values of the selected profile the defaults of `command`. Without `--profile` or
/// `QUORATE_PROFILE`, that is the team's profile or else the profile `default`. `command` is returned
/// unchanged if there is no profile, or the subcommand uses none.
///
/// The profile `default` is ignored if the flags name another root or other replicas, so clusters are never mixed.
pub(crate) fn apply_profile(command: Command) -> Result<Command, Failure> {
    let arguments = RawArguments::of_process();
    // Commands that need no profile return early, so that an unusable one cannot affect them.
    if arguments.is_any_of(&TEAM_COMMANDS) {
        if arguments.flag("--profile").is_some() {
            let error = anyhow::anyhow!("this command takes a directory as --dir, and no profile");
            return Err(Failure::usage_error(error));
        }
        return Ok(command);
    }
    // Services have their own keys and configuration files, and the others use nothing from a profile.
    if arguments.is_any_of(&SERVICES) || arguments.is_any_of(&WITHOUT_PROFILE) {
        return Ok(command);
    }

    let selected = match arguments.flag_or_variable("--profile", "QUORATE_PROFILE") {
        Some(name) => {
            let path = profile_path(Path::new(&name))?;
            Some(SelectedProfile { profile: Profile::read(&path)?, path, team: None })
        }
        None => read_default_profile(&arguments),
    };
    let Some(selected) = selected else { return Ok(command) };
    let defaults = flag_defaults(selected);
    Ok(command.mut_subcommands(|subcommand| set_defaults(subcommand, &defaults)))
}

/// Returns the default that a profile gives to each flag, which is identified by its environment variable.
/// `None` leaves a flag's default unchanged.
fn flag_defaults(selected: SelectedProfile) -> Vec<(&'static str, Option<OsString>)> {
    let SelectedProfile { path, profile, team } = selected;
    // Relative paths in a profile start at the profile's directory.
    let profile_directory = path.with_file_name("");
    let resolve = |file: Option<PathBuf>| file.map(|file| profile_directory.join(file).into_os_string());
    vec![
        // A profile contains the root, so it also serves as the root file.
        ("QUORATE_ROOT", Some(path.into_os_string())),
        ("QUORATE_OPERATOR_KEY", resolve(profile.operator_key)),
        ("QUORATE_REPLICAS", (!profile.replicas.is_empty()).then(|| profile.replicas.join(",").into())),
        (POLICY_VARIABLE, team.map(|team| team.policy().into_os_string())),
        ("QUORATE_CA", resolve(profile.ca)),
        ("QUORATE_TOKEN_FILE", resolve(profile.token_file)),
    ]
}

/// The command line before clap parses it. The profile is needed first, because it sets clap's defaults.
struct RawArguments {
    /// The arguments after the program's name, up to `--`.
    words: Vec<OsString>,
    /// The words that are neither flags nor values of global flags, each followed by a space: `"agent run "`.
    subcommands: String,
}

impl RawArguments {
    /// Reads this process's arguments up to `--`. `subcommands` gets each word that is neither a flag nor a
    /// global flag's value, followed by a space: `-o jsonl policy list` gives `"policy list "`.
    fn of_process() -> Self {
        let words: Vec<OsString> = env::args_os().skip(1).take_while(|word| word != "--").collect();
        let mut subcommands = String::new();
        let mut follows_global_flag = false;
        for word in &words {
            if !follows_global_flag
                && let Some(name) = word.to_str()
                && !name.starts_with('-')
            {
                subcommands.push_str(name);
                subcommands.push(' ');
            }
            // These flags take a value, which must not be mistaken for a subcommand.
            follows_global_flag = ["-o", "--output", "--profile"].iter().any(|flag| word == flag);
        }
        Self { words, subcommands }
    }

    /// Returns whether the command line runs one of these commands.
    fn is_any_of(&self, commands: &[&str]) -> bool {
        commands.iter().any(|name| self.subcommands.starts_with(&format!("{name} ")))
    }

    /// Returns the value in `--flag=VALUE` or `--flag VALUE`.
    fn flag(&self, flag: &str) -> Option<OsString> {
        let joined = self.words.iter().find_map(|word| word.to_str()?.strip_prefix(flag)?.strip_prefix('='));
        match joined {
            Some(value) => Some(value.into()),
            None => self.words.iter().skip_while(|word| *word != flag).nth(1).cloned(),
        }
    }

    /// Returns the flag's value, or else that of the environment variable unless it is empty.
    fn flag_or_variable(&self, flag: &str, variable: &str) -> Option<OsString> {
        self.flag(flag).or_else(|| env::var_os(variable).filter(|value| !value.is_empty()))
    }
}

/// The profile that provides the defaults.
struct SelectedProfile {
    path: PathBuf,
    profile: Profile,
    /// The team's directory, if the profile was found through it.
    team: Option<TeamDirectory>,
}

fn warn_if_team_is_missing() {
    if let Err(error) = TeamDirectory::find(None) {
        print_error(format_args!("warning: {error}"));
    }
}

/// Reads the team's profile, or else the profile `default`. Returns `None` if it is missing or unusable, or if
/// the flags select another cluster.
fn read_default_profile(arguments: &RawArguments) -> Option<SelectedProfile> {
    let root = arguments.flag_or_variable("--root", "QUORATE_ROOT");
    let replicas = arguments.flag_or_variable("--replica", "QUORATE_REPLICAS");
    let names_cluster = root.is_some() || replicas.is_some();
    let team = find_default_team(arguments, names_cluster);

    let path = match &team {
        Some(team) => team.profile(),
        None => profile_path(Path::new(DEFAULT_PROFILE)).ok()?,
    };
    // `--root` may belong to another cluster, for which the profile's key and addresses would be wrong.
    if root.is_some() || !path.exists() {
        return None;
    }
    let profile = Profile::read(&path);
    // Replicas that the profile does not list may belong to another cluster too.
    if let Some(urls) = replicas {
        let is_listed = profile.as_ref().is_ok_and(|profile| profile.lists_any(&urls.to_string_lossy()));
        if !is_listed {
            return None;
        }
    }
    match profile {
        Ok(profile) => Some(SelectedProfile { path, profile, team }),
        Err(error) => {
            let failure = Failure::from(error);
            print_error(format_args!("warning: the default profile is ignored: {failure}"));
            None
        }
    }
}

/// Returns the selected team's directory if it has a profile, or if the environment names it.
///
/// Such a directory may be missing. That gets a warning, unless the command does not need it, because it
/// `names_cluster` with flags or only prints help.
fn find_default_team(arguments: &RawArguments, names_cluster: bool) -> Option<TeamDirectory> {
    let team = selects_team()?;
    if TeamDirectory::named_by_environment().is_none() && !team.profile().exists() {
        return None;
    }
    let only_prints_help = arguments.subcommands.is_empty() || arguments.is_any_of(&["help"]);
    if !names_cluster && !only_prints_help {
        warn_if_team_is_missing();
    }
    Some(team)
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
