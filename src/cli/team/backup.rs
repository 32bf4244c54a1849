//! `quorate backup` and `quorate restore`.

use serde::Serialize;
use std::{
    fmt,
    io::{IsTerminal as _, stdout},
    path::PathBuf,
};

use super::{DirectoryFlag, init::print_how_to_select, unless_interrupted};
use crate::{
    ExitCode, Failure,
    output::{CliOutput, is_stdout},
};
use quorate_config::ReplicaFlags;
use quorate_explain::text::format_date;
use quorate_runtime::causes::error_chain;
use quorate_team::{RestoreSettings, TeamDirectory, back_up, restore};
use quorate_types::{Epoch, UnixMillis};

const BACKUP_EXAMPLES: &str = "\
Examples:
  quorate backup /mnt/backups/quorate.tar
      a team's directory, with its database
  quorate backup r0.tar.gz --config replica.toml
      any other replica, compressed
  quorate backup - | gpg --encrypt --recipient backups > quorate.tar.gpg

The replica can keep running. The archive holds secret keys and passwords, and is not encrypted.

Exit codes: 0 written, 1 failed, 2 usage, 4 the file exists.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  quorate restore /mnt/backups/quorate.tar
  quorate restore quorate.tar --after agent/roots.json
      if an agent has survived, check the backup against the roots that it has seen

Restore only a replica that is gone for good. It continues in a new epoch, in which every target is stopped. \
A member of a larger committee needs a new key instead. docs/recovery.md explains both.

Exit codes: 0 restored, 1 failed, 2 usage, 4 refused, and nothing was changed.";

/// Write a replica, its keys and its database to one archive
#[derive(Debug, clap::Args)]
#[command(after_help = BACKUP_EXAMPLES)]
pub(crate) struct BackupArgs {
    /// The new tar file, or - for standard output; it is compressed if it ends in .gz, .zst, .xz or .bz2
    file: PathBuf,
    #[command(flatten)]
    directory: DirectoryFlag,
    /// Back up the replica with this configuration file, instead of a team's directory
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// That replica's data directory, if its file has none
    #[arg(long, value_name = "DIR", requires = "config")]
    data_dir: Option<PathBuf>,
    /// That replica's secret key, if its file names none
    #[arg(long, value_name = "FILE", requires = "config")]
    key_file: Option<PathBuf>,
    /// The file with that replica's database URL, if its file names none
    #[arg(long, env = "QUORATE_DATABASE_URL_FILE", value_name = "FILE")]
    database_url_file: Option<PathBuf>,
    #[arg(long, env = "QUORATE_DATABASE_URL", hide = true)]
    database_url: Option<String>,
}

/// Bring a cluster's only replica back from an archive
#[derive(Debug, clap::Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// The archive, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    directory: DirectoryFlag,
    /// The owner's key, which signs the new epoch; repeat for each owner [default: the one in the archive]
    #[arg(long, value_name = "KEY")]
    owner_key: Vec<PathBuf>,
    /// A root that may be newer than the archive, or an agent's roots.json; may be repeated
    #[arg(long, value_name = "FILE")]
    after: Vec<PathBuf>,
    /// File with the URL of an empty Postgres database [default: as in the archive]
    #[arg(long, value_name = "FILE")]
    database_url_file: Option<PathBuf>,
    /// The name or address of this machine [default: as in the archive]
    #[arg(long, value_name = "HOST", value_parser = super::parse_host)]
    host: Option<String>,
}

/// Writes the archive, and warns about everything that a restore from it would lack.
pub(crate) async fn run_backup(arguments: BackupArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let BackupArgs { file, directory, config, data_dir, key_file, database_url_file, database_url } =
        arguments;
    let mut flags = ReplicaFlags { config, data_dir, key_file, ..ReplicaFlags::default() };
    // The database's URL may come from the environment. `quorate up` ignores it, so it applies only to a
    // plain replica, which `--config` selects.
    if flags.config.is_some() {
        flags.database_url_file = database_url_file;
        flags.database_url = database_url;
    }
    // `None` means standard output.
    let archive = if is_stdout(&file) { None } else { Some(file.as_path()) };
    if archive.is_none() && stdout().is_terminal() {
        return Err(Failure::usage_error(anyhow::anyhow!(
            "the archive holds secret keys, so it is not written to a terminal"
        )));
    }
    // Nothing but the archive may go to standard output.
    let output = if archive.is_some() { output } else { CliOutput::default().beside_document() };
    output.human_line("copying the database and the journal")?;
    let backup = unless_interrupted(back_up(archive, directory.dir.as_deref(), flags)).await?;
    output.event(&BackupWritten { file, at_ms: backup.at, has_database: backup.has_database })?;

    if !backup.is_verified {
        output.warn("the archive cannot be read back, so it is not verified")?;
    }
    if !backup.is_private {
        output.warn("this file system lets other users read the archive")?;
    }
    if !backup.has_database {
        output.warn("the archive has no history; if the replica has a database, pass --database-url-file")?;
    }
    for file in &backup.outside {
        output.warn(format_args!(
            "the archive lacks {}, which the configuration names; keep a copy",
            file.display()
        ))?;
    }
    if backup.replicas == 1 && !backup.has_owner_key {
        output.warn("the archive has no owner key, and a restore needs one; keep it on another machine")?;
    }
    if backup.replicas > 1 {
        output.warn("this replica is one of several, so after a loss it needs a new key; the archive only keeps its history")?;
    }
    Ok(ExitCode::Done)
}

/// Restores a replica from an archive into a new epoch, and prints what was lost and what to do next.
pub(crate) async fn run_restore(arguments: RestoreArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let RestoreArgs { file, directory, owner_key, after, database_url_file, host } = arguments;
    let directory = TeamDirectory::locate(directory.dir.as_deref());
    output.human_line("checking the archive, and loading its database")?;
    let settings = RestoreSettings { archive: file, owner_keys: owner_key, after, database_url_file, host };
    let restored = unless_interrupted(restore(&directory, &settings)).await?;
    // The archive of a plain replica has no profile.
    let is_team = directory.profile().exists();
    let event = ReplicaRestored {
        directory: directory.path().to_owned(),
        backup_at_ms: restored.backup_time,
        epoch: restored.epoch,
        api: restored.api,
        unloaded_dump: restored.unloaded.as_ref().map(|(dump, _)| dump.clone()),
        is_team,
    };

    output.warn(
        "every stop, suspension, revocation and change of policies or members after the backup is gone; repeat them before \
         you resume. If other replicas have joined since then, delete this directory and replace the key instead",
    )?;
    // A second restore of this archive needs the file that records the new root.
    match restored.record {
        Ok(file) => output.human_line(format_args!("keep {} with the archive, in case you restore it again", file.display()))?,
        Err(error) => output.warn(format_args!(
            "cannot record the new root beside the archive ({error}); to restore it again, pass root-{}.json as --after",
            restored.epoch
        ))?,
    }
    if let Some((dump, error)) = &restored.unloaded {
        output.warn(format_args!(
            "the history is missing, so `history`, `why --at` and the dashboards lack the time before the backup: {}\n  \
             Keys, policies, stops and the journal are complete. The replica needs an empty database of its own. To load \
             the history later, pass {} to pg_restore, as in \"Restore or replace the database\" in docs/recovery.md",
            error_chain(error),
            dump.display()
        ))?;
    }
    output.event(&event)?;
    if is_team {
        print_how_to_select(&directory, output)?;
    }
    Ok(ExitCode::Done)
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "backup_written")]
struct BackupWritten {
    file: PathBuf,
    at_ms: UnixMillis,
    has_database: bool,
}

impl fmt::Display for BackupWritten {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = if self.has_database { "with its database" } else { "which has no database" };
        writeln!(
            f,
            "wrote {}: the replica as of {}, {database}",
            self.file.display(),
            format_date(self.at_ms)
        )?;
        writeln!(f, "It holds secret keys and passwords.")?;
        write!(f, "  next: encrypt it, and copy it to another machine")
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "restored")]
struct ReplicaRestored {
    directory: PathBuf,
    backup_at_ms: UnixMillis,
    epoch: Epoch,
    api: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unloaded_dump: Option<PathBuf>,
    #[serde(skip)]
    is_team: bool,
}

impl fmt::Display for ReplicaRestored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { directory, backup_at_ms, epoch, api, is_team, unloaded_dump: _ } = self;
        let directory = directory.display();
        writeln!(f, "restored the backup of {} to {directory}", format_date(*backup_at_ms))?;
        writeln!(f, "It continues in epoch {epoch}, in which every target is stopped.")?;
        writeln!(f, "It cannot end the pages that began after the backup, so resolve those in your pager.")?;
        // A loopback address is right on any machine.
        if let Some(api) = api
            && !api.starts_with("127.0.0.1:")
        {
            writeln!(f, "Clients connect to {api}. If that is not this machine, restore again with --host.")?;
        }
        let start = if *is_team { "up".to_owned() } else { format!("run --config {directory}/replica.toml") };
        write!(
            f,
            "  next: `quorate {start}`, check the targets in the engine, `quorate resume --all --recovery-only`, and take a new backup"
        )
    }
}
