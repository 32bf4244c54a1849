//! `quorate profile`: creates and lists the files that make everyday commands work without flags.

use serde::Serialize;
use std::{
    fmt, fs,
    path::{Path, PathBuf},
};

use crate::{ExitCode, Failure, common::connection::ClusterFlags, output::CliOutput};
use quorate_client::{
    access::has_api_addresses,
    files::read_root,
    profile::{DEFAULT_PROFILE, Profile, is_profile_file, profile_directory, profile_path},
};
use quorate_config::signer::Signer;
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::durable::replace_file;
use quorate_types::Digest;

const EXAMPLES: &str = "\
Examples:
  quorate profile new --root root.json --operator-key operator.key
      create the default profile; `quorate status` and `quorate stop --all` then need no flags
  quorate profile new staging --root staging.json --operator-key ~/.ssh/id_ed25519.pub
  quorate status --profile staging
      use a second cluster, with a key in ssh-agent; QUORATE_PROFILE works too

Profiles are stored in ~/.config/quorate. A profile contains the root and the path of the key, but no secret. The \
default profile is ignored if you pass --root, or a --replica that is not in the profile's root.

Exit codes: 0 done, 2 usage, 4 the root or the key is refused, 78 a profile is invalid.";

/// Save a cluster's root and your key, so that commands need no flags
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ProfileArgs {
    #[command(subcommand)]
    command: ProfileCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ProfileCommand {
    /// Create a profile, or update one of the same cluster
    New {
        /// The profile's name, or a file that ends in .toml
        #[arg(default_value = DEFAULT_PROFILE)]
        name: PathBuf,
        #[command(flatten)]
        cluster: Box<ClusterFlags>,
    },
    /// List the profiles
    List,
}

pub(crate) fn run(arguments: ProfileArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        ProfileCommand::New { name, cluster } => create(&profile_path(&name)?, *cluster, output)?,
        ProfileCommand::List => {
            // A missing directory means that there are no profiles.
            let entries = fs::read_dir(profile_directory()?).into_iter().flatten().flatten();
            let mut files: Vec<PathBuf> =
                entries.map(|entry| entry.path()).filter(|path| is_profile_file(path)).collect();
            files.sort();
            if files.is_empty() {
                output.human_line("no profiles; create one with `quorate profile new`")?;
            }
            for file in files {
                match describe(&file) {
                    Ok(line) => output.event(&line)?,
                    Err(failure) => output.warn(failure)?,
                }
            }
        }
    }
    Ok(ExitCode::Done)
}

/// Writes a profile with the root and the paths in the flags. It overwrites only a profile of the same
/// cluster.
fn create(
    path: &Path,
    ClusterFlags { replicas, access }: ClusterFlags,
    output: CliOutput,
) -> Result<(), Failure> {
    let usage = |what: &'static str| Failure::usage_error(anyhow::anyhow!(what));
    let root = read_root(access.root.as_deref().ok_or_else(|| usage("a profile needs --root"))?)?;
    // A profile contains its root, so it can be read as one.
    let is_of_this_cluster =
        || read_root(path).is_ok_and(|old| old.committee().cluster() == root.committee().cluster());
    if path.exists() && !is_of_this_cluster() {
        let error = anyhow::anyhow!("{} exists, and is not a profile of this cluster", path.display());
        return Err(Failure::refusal_error(error).with_hint("choose another name, or delete that file"));
    }

    check_access(&root, access.operator_key.as_deref(), &replicas, output)?;

    // The profile is used from any working directory, so its paths must be absolute.
    let absolute =
        |file: Option<PathBuf>| file.map(std::path::absolute).transpose().map_err(Failure::operation_error);
    let profile = Profile {
        operator_key: absolute(access.operator_key)?,
        replicas,
        ca: absolute(access.reach.ca)?,
        token_file: absolute(access.reach.token_file)?,
        root: String::from_utf8_lossy(&root.envelope().to_json()).into_owned(),
    };
    let text = format!(
        "# See `quorate profile --help`.\n{}",
        toml::to_string(&profile).map_err(Failure::operation_error)?
    );
    let written =
        fs::create_dir_all(path.with_file_name("")).and_then(|()| replace_file(path, text.as_bytes()));
    written.map_err(|error| {
        Failure::operation_error(anyhow::anyhow!("cannot write {}: {error}", path.display()))
    })?;
    Ok(output.event(&describe(path)?)?)
}

/// Checks offline that a profile with this root, key and list of replicas has what it needs to connect. An
/// unusable key, or a missing one that is needed, is an error. Other problems are warnings.
fn check_access(
    root: &VerifiedRoot,
    key_file: Option<&Path>,
    replicas: &[String],
    output: CliOutput,
) -> Result<(), Failure> {
    let key = key_file.map(Signer::open).transpose()?;
    let is_key_unlisted =
        key.as_ref().is_some_and(|key| root.operators().find_by_key(key.public().id()).is_none());
    if is_key_unlisted {
        output.warn(
            "this root lists no operator with that key, so the key works only if a later root does; prefer the \
             newest root, which also finds the replicas if the first ones are lost",
        )?;
    }
    if !replicas.is_empty() {
        return Ok(());
    }

    // Without `--replica`, the addresses come from the root.
    if !has_api_addresses(root) {
        output.warn("the root has no API addresses and --replica is not given, so the profile uses those of `quorate dev`")?;
    } else if key.is_none() {
        let error =
            anyhow::anyhow!("the replicas in this root require key authentication; pass --operator-key");
        return Err(Failure::usage_error(error));
    }
    Ok(())
}

fn describe(file: &Path) -> Result<ProfileLine, Failure> {
    let cluster = read_root(file)?.committee().cluster();
    let operator_key = Profile::read(file)?.operator_key;
    let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    Ok(ProfileLine { name, file: file.to_owned(), cluster, operator_key })
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "profile")]
struct ProfileLine {
    name: String,
    file: PathBuf,
    cluster: Digest,
    operator_key: Option<PathBuf>,
}

impl fmt::Display for ProfileLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: cluster {:.12}, ", self.name, self.cluster.to_string())?;
        match &self.operator_key {
            Some(key) => write!(f, "key {}", key.display()),
            None => f.write_str("no key"),
        }?;
        write!(f, " ({})", self.file.display())
    }
}
