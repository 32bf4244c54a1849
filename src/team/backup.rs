//! Copies a replica, which may be running, into one archive.
//!
//! The copy of the journal is like one that a crash has left. Invariant: the database is copied before the journal, and the
//! agent's state after it, because the database must not be ahead of the journal, nor the journal ahead of the agent.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};
use toml::{Value, toml};

use crate::{
    TeamDirectory, TeamError,
    archive::{list_files, pack, unpack},
    compression::{read_decompressed, write_compressed},
    database,
    directory::{
        AGENT_CONFIG, CONSOLE_URL, DATABASE_URL, LOCK, LOST_AND_FOUND, OWNER_KEY, POSTGRES, POSTGRES_URL,
        REPLICA_CONFIG, REPLICA_DATA, REQUESTS, Staging, WATCH_CONFIG, create_private,
    },
    edit::{remove_key, set_keys},
    error::at,
    restore::read_table,
};
use quorate_config::{ReplicaConfig, ReplicaFlags};
use quorate_pager::STATE_FILE;
use quorate_replica::Membership;
use quorate_runtime::{clock::wall_clock, config_file::ConfigText, text_file};
use quorate_types::UnixMillis;

pub(crate) const DUMP: &str = "database.dump";
/// The files to copy from a data directory that also holds keys, where an unknown file may be a secret. From any other
/// data directory, every file without an extension is copied.
const STATE_FILES: [&str; 8] = [
    "started",
    "left",
    "origins",
    "lineage",
    STATE_FILE,
    "steady-sources",
    "unconfirmed-pages",
    "blind-pages",
];
/// A copy is unusable if the replica deletes a segment or ends its epoch just then.
const MAX_COPY_RETRIES: u32 = 5;

/// What is known about an archive once it is written. [`Backup`] explains the fields.
struct WrittenArchive {
    is_verified: bool,
    is_private: bool,
}

#[derive(Debug)]
pub struct Backup {
    pub at: UnixMillis,
    pub has_database: bool,
    pub replicas: usize,
    pub has_owner_key: bool,
    /// The files that the configuration names, and that the archive lacks.
    pub outside: Vec<PathBuf>,
    /// False if the destination can be written, but not read.
    pub is_verified: bool,
    /// False if the destination gives every file the same mode, which lets others read it.
    pub is_private: bool,
}

/// Returns the team to back up: the one in `directory`, or the one to which the replica's `config_file`
/// belongs. Returns `None` for the file of a plain replica.
fn select_team(
    config_file: Option<&Path>,
    directory: Option<&Path>,
) -> Result<Option<TeamDirectory>, TeamError> {
    let Some(file) = config_file else { return TeamDirectory::find(directory).map(Some) };
    if !file.ends_with(REPLICA_CONFIG) {
        return Ok(None);
    }
    // The prefix gives a bare file name a directory. Only a team's directory has a policy file.
    let parent = Path::new(".").join(file).with_file_name("");
    Ok(TeamDirectory::find(Some(&parent)).ok().filter(|team| team.policy().exists()))
}

/// Backs up the replica that `flags` describe, or else a whole team's directory. Everything is first copied
/// to a temporary directory, which is then packed into `archive`, or to standard output if that is `None`.
pub async fn back_up(
    archive: Option<&Path>,
    directory: Option<&Path>,
    mut flags: ReplicaFlags,
) -> Result<Backup, TeamError> {
    let team = select_team(flags.config.as_deref(), directory)?;
    if let Some(archive) = archive {
        check_destination(&std::path::absolute(archive).map_err(at(archive))?, team.as_ref())?;
    }
    if let Some(team) = &team {
        flags.config = Some(team.join(REPLICA_CONFIG));
    }
    let config_file = flags.config.clone().unwrap_or_default();
    let config = ReplicaConfig::resolve(flags)?;
    if !config.data_dir.exists() {
        return Err(TeamError::NoState);
    }

    let staging = temporary_staging(&config)?;
    let copy = &staging.directory;
    let has_database = dump_database(&config, team.as_ref(), &copy.join(DUMP)).await?;
    copy_identity(&config, &config_file, copy)?;

    let (time, replicas) = copy_state_with_retries(&config, copy)?;
    if let Some(team) = &team {
        copy_remaining_team_files(team, copy)?;
    }

    let config_directory = std::path::absolute(&config_file).map_err(at(&config_file))?.with_file_name("");
    let outside = list_outside_files(&config_directory, copy);
    let has_owner_key = copy.join(OWNER_KEY).exists();
    let WrittenArchive { is_verified, is_private } = match archive {
        Some(archive) => write_archive(copy.path(), time, archive)?,
        None => write_to_stdout(copy.path(), time)?,
    };
    Ok(Backup { at: time, has_database, replicas, has_owner_key, outside, is_verified, is_private })
}

/// Packs the directory `copy` into an archive on standard output.
fn write_to_stdout(copy: &Path, time: UnixMillis) -> Result<WrittenArchive, TeamError> {
    let mut output = io::stdout().lock();
    let written = pack(copy, time, &mut output).and_then(|()| output.flush());
    written.map_err(|source| TeamError::NotWritten { path: "standard output".into(), source })?;
    // The receiver of the stream is responsible for it, so there is nothing to warn about.
    Ok(WrittenArchive { is_verified: true, is_private: true })
}

/// Copies the team's files that `copy` does not have yet.
fn copy_remaining_team_files(team: &TeamDirectory, copy: &TeamDirectory) -> Result<(), TeamError> {
    // The database is already dumped, and the other files only describe the running system.
    let excluded = [POSTGRES, POSTGRES_URL, CONSOLE_URL, LOCK, LOST_AND_FOUND];
    let is_wanted = |name: &str| !excluded.contains(&name) && !copy.join(name).exists();
    copy_files(team.path(), &is_wanted, copy.path()).map_err(at(team.path()))
}

/// Copies the replica's state, and returns the time of the copy and the size of the committee. It retries,
/// because a copy is unusable if the running replica deletes a segment or ends its epoch meanwhile.
fn copy_state_with_retries(
    config: &ReplicaConfig,
    copy: &TeamDirectory,
) -> Result<(UnixMillis, usize), TeamError> {
    let mut retries = 0;
    loop {
        let time = wall_clock();
        match copy_state(config, copy) {
            Ok(replicas) => return Ok((time, replicas)),
            Err(error) if retries == MAX_COPY_RETRIES => return Err(error),
            Err(_) => retries += 1,
        }
    }
}

/// Creates the temporary directory in `$TMPDIR` or /var/tmp, because /tmp is often in memory. The fallback is
/// the replica's data directory, which may be the only writable one in a container.
fn temporary_staging(config: &ReplicaConfig) -> Result<Staging, TeamError> {
    let temporary =
        env::var_os("TMPDIR").filter(|path| !path.is_empty()).unwrap_or_else(|| "/var/tmp".into());
    Staging::temporary(temporary.as_ref()).or_else(|_| Staging::temporary(&config.data_dir))
}

/// Checks that the archive is a new file, in an existing directory outside the team's.
fn check_destination(archive: &Path, team: Option<&TeamDirectory>) -> Result<(), TeamError> {
    if archive.exists() {
        return Err(TeamError::Exists(archive.to_owned()));
    }
    let parent = archive.with_file_name("");
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if let Some(team) = team.filter(|team| resolved(&parent).starts_with(resolved(team.path()))) {
        return Err(TeamError::ArchiveInside(team.path().to_owned()));
    }
    // Creating the directory would hide a volume that is not mounted.
    fs::metadata(&parent).map(drop).map_err(at(&parent))
}

/// Packs the directory `copy` into the new file `archive`, and verifies that by reading it back if its file
/// system allows. Deletes the file after an error.
fn write_archive(copy: &Path, time: UnixMillis, archive: &Path) -> Result<WrittenArchive, TeamError> {
    const GROUP_AND_OTHER_PERMISSIONS: u32 = 0o077;
    let file = File::options().write(true).create_new(true).mode(0o600).open(archive).map_err(at(archive))?;
    let write = || {
        write_compressed(&file, archive, |output| pack(copy, time, output))?;
        // Some file systems cannot flush a file.
        if let Err(error) = file.sync_all()
            && !matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput)
        {
            return Err(error);
        }
        let is_private = file.metadata()?.mode() & GROUP_AND_OTHER_PERMISSIONS == 0;
        // A bucket that is mounted as a directory stores a file when it is closed.
        drop(file);
        // Not every file system can flush a directory.
        drop(std::path::absolute(archive).and_then(|path| File::open(path.with_file_name(""))?.sync_all()));
        Ok(WrittenArchive { is_verified: read_back(archive)?, is_private })
    };
    let written = write().inspect_err(|_| drop(fs::remove_file(archive)));
    written.map_err(|source| TeamError::NotWritten { path: archive.to_owned(), source })
}

/// Verifies a written archive, and fails if it is damaged. Returns `false` if it cannot be verified, because
/// its file system is write-only.
fn read_back(archive: &Path) -> io::Result<bool> {
    let file = match File::open(archive) {
        Ok(file) => file,
        Err(error)
            if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) =>
        {
            return Ok(false);
        }
        Err(error) => return Err(error),
    };
    let no_directory = None;
    if read_decompressed(file, |input| unpack(input, no_directory))?.has_complaint {
        return Err(io::Error::other("the compressed file is damaged"));
    }
    Ok(true)
}

/// Returns the files that the configuration names but the backup (`copy`) lacks, such as a CA file in `/etc`.
/// Relative paths start at `config_directory`.
fn list_outside_files(config_directory: &Path, copy: &TeamDirectory) -> Vec<PathBuf> {
    let tables =
        [REPLICA_CONFIG, AGENT_CONFIG, WATCH_CONFIG, REQUESTS].map(|name| read_table(&copy.join(name)));
    let mut values: Vec<Value> = tables.into_iter().flatten().map(Value::Table).collect();
    let mut outside = Vec::new();
    while let Some(value) = values.pop() {
        match value {
            Value::Table(table) => values.extend(table.into_iter().map(|(_, value)| value)),
            Value::Array(array) => values.extend(array),
            // Any string may be a path. It counts as one if such a file exists.
            Value::String(text) => {
                let path = config_directory.join(&text);
                // A path with `../` may leave the directory, even though it starts with its prefix.
                let is_copied = !text.contains("../")
                    && path.strip_prefix(config_directory).is_ok_and(|name| copy.path().join(name).exists());
                if path.is_file() && !is_copied {
                    outside.push(path);
                }
            }
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) | Value::Datetime(_) => {}
        }
    }
    outside
}

/// Dumps the replica's database to `dump`, and returns whether it has one.
async fn dump_database(
    config: &ReplicaConfig,
    team: Option<&TeamDirectory>,
    dump: &Path,
) -> Result<bool, TeamError> {
    match (&config.database, team) {
        (Some(url), _) => database::dump(url.reveal(), dump).await?,
        (None, None) => return Ok(false),
        (None, Some(team)) => {
            // The team has a private Postgres. If the lock is free, `quorate up` is not running it, so start
            // it for the dump.
            if let Some(_lock) = team.try_lock()? {
                let (server, url) = database::start_private(team).await?;
                database::dump(&url, dump).await?;
                server.stop().await?;
            } else {
                let path = team.join(POSTGRES_URL);
                database::dump(&fs::read_to_string(&path).map_err(at(&path))?, dump).await?;
            }
        }
    }
    Ok(true)
}

/// Copies the replica's key, roots, genesis and configuration into `copy`, under the names that they have in
/// a team's directory. The copied configuration refers to those names.
fn copy_identity(config: &ReplicaConfig, config_file: &Path, copy: &TeamDirectory) -> Result<(), TeamError> {
    let mut text = text_file::read(config_file).map_err(at(config_file))?;
    let mut settings = toml! { data_dir = REPLICA_DATA };
    for (key, name, file) in [
        ("key_file", "replica.key", Some(&config.key_file)),
        ("root_file", "root.json", Some(&config.root_file)),
        ("genesis_file", "genesis.toml", Some(&config.genesis_file)),
        ("next_root_file", "next-root.json", config.next_root_file.as_ref()),
    ] {
        let Some(file) = file else { continue };
        copy.write(name, fs::read(file).map_err(at(file))?)?;
        settings.insert(key.to_owned(), name.into());
    }
    // The URL may contain a password, so it gets a file of its own.
    if let Some(url) = &config.database {
        copy.write(DATABASE_URL, url.reveal())?;
        text = remove_key(&text, "database_url");
        settings.insert("database_url_file".to_owned(), DATABASE_URL.into());
    }
    let source = ConfigText { file: &config_file.display().to_string(), text: &text };
    copy.write(REPLICA_CONFIG, set_keys(source, &settings)?)
}

/// Copies the journals and the files beside them, and checks that the copy opens. Returns the size of the committee.
fn copy_state(config: &ReplicaConfig, copy: &TeamDirectory) -> Result<usize, TeamError> {
    let data_dir = &config.data_dir;
    let copied = copy.join(REPLICA_DATA);
    // It exists only after a failed attempt.
    drop(fs::remove_dir_all(&copied));
    // If the key is in the data directory, any unknown file there may be a secret, so only known ones are
    // copied. Otherwise any file without an extension is treated as state too.
    let may_hold_secrets = config.key_file.file_name().is_some_and(|name| data_dir.join(name).exists());
    let is_wanted = |name: &str| {
        let is_known =
            STATE_FILES.contains(&name) || name.starts_with("journal") || name.starts_with("ended-");
        let is_file_without_extension = || !name.contains('.') && data_dir.join(name).is_file();
        is_known || (!may_hold_secrets && is_file_without_extension())
    };
    copy_files(data_dir, &is_wanted, &copied).map_err(at(data_dir))?;
    let mut membership = read_membership(copy)?;
    if !membership.has_recoverable_state()? {
        return Err(TeamError::NoState);
    }
    Ok(membership.root.committee().size().replicas())
}

/// Reads the key, roots and state of the replica in a copy. It ignores the copy's configuration, which may
/// name files that are not there.
pub(crate) fn read_membership(copy: &TeamDirectory) -> Result<Membership, TeamError> {
    let file = |name| Some(copy.join(name));
    // The addresses are required, but nothing listens or connects.
    let unused = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
    let flags = ReplicaFlags {
        data_dir: file(REPLICA_DATA),
        key_file: file("replica.key"),
        root_file: file("root.json"),
        genesis_file: file("genesis.toml"),
        listen: Some(unused),
        http: Some(unused),
        peers: vec![unused.to_string()],
        ..ReplicaFlags::default()
    };
    Ok(Membership::read(&ReplicaConfig::resolve(flags)?)?)
}

/// Copies the selected entries of `from` to private files below `to`. A file that disappears meanwhile is
/// skipped.
fn copy_files(from: &Path, is_wanted: &dyn Fn(&str) -> bool, to: &Path) -> io::Result<()> {
    let names: Vec<PathBuf> = list_files(from, is_wanted)?;
    for name in names {
        match File::open(from.join(&name)) {
            Ok(mut file) => {
                let mut copy = create_private(&to.join(name), file.metadata()?.mode())?;
                io::copy(&mut file, &mut copy)?;
            }
            // The running replica has deleted a temporary file or an old segment since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
