//! Finds a team's directory, and names its files.

use std::{
    env,
    fs::{self, DirBuilder, File, Permissions},
    io,
    net::TcpStream,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    error::{TeamError, at},
    restore::read_table,
};
use quorate_config::{ReplicaConfig, ReplicaFlags};
use quorate_disk::FileLock;
use quorate_runtime::{clock::wall_clock, durable::replace_private_file};

pub const DIRECTORY_VARIABLE: &str = quorate_client::access::DIRECTORY_VARIABLE;
/// The directory of root and of the Debian package's user, who owns its parent.
const SYSTEM_DIRECTORY: &str = "/var/lib/quorate/team";
/// The Debian package's unit that uses this directory.
const SYSTEM_UNIT: &str = "/usr/lib/systemd/system/quorate-up.service";

pub(crate) const REPLICA_CONFIG: &str = "replica.toml";
pub(crate) const REPLICA_DATA: &str = "replica";
pub(crate) const AGENT_CONFIG: &str = "agent.toml";
pub(crate) const WATCH_CONFIG: &str = "watch.toml";
pub(crate) const WATCH_STATE: &str = "watch";
pub(crate) const PROFILE: &str = "profile.toml";
pub(crate) const REQUESTS: &str = "requests.toml";
pub(crate) const OWNER_KEY: &str = "owner.key";
pub(crate) const DATABASE_URL: &str = "database.url";
pub(crate) const POSTGRES: &str = "postgres";
/// Even an empty file system has this directory.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";
/// The files that only describe a running `quorate up`.
pub(crate) const LOCK: &str = "up.lock";
pub(crate) const POSTGRES_URL: &str = "postgres.url";
pub(crate) const CONSOLE_URL: &str = "console.url";

/// The `mode` for [`create_private`] of a file that is not executable.
pub(crate) const NOT_EXECUTABLE: u32 = 0;

#[derive(Clone, Debug)]
pub struct TeamDirectory(PathBuf);

impl TeamDirectory {
    /// Returns the given directory, or else the one that the environment names, or else this user's. It may not exist.
    #[must_use]
    pub fn locate(given: Option<&Path>) -> Self {
        let path =
            given.map(Path::to_owned).or_else(Self::named_by_environment).unwrap_or_else(Self::default_path);
        Self(std::path::absolute(&path).unwrap_or(path))
    }

    /// Like [`Self::locate`], for a directory that has a deployment.
    pub fn find(given: Option<&Path>) -> Result<Self, TeamError> {
        let directory = Self::locate(given);
        if directory.profile().exists() { Ok(directory) } else { Err(TeamError::Missing(directory.0)) }
    }

    /// Returns the team to which this policy file or profile belongs.
    #[must_use]
    pub fn owning(file: &Path) -> Option<Self> {
        let file = std::path::absolute(file).ok()?;
        let team = Self::find(Some(file.parent()?)).ok()?;
        [team.policy(), team.profile()].contains(&file).then_some(team)
    }

    #[must_use]
    pub fn named_by_environment() -> Option<PathBuf> {
        env::var_os(DIRECTORY_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    /// Returns the default location of a team's directory. It is [`SYSTEM_DIRECTORY`] for root, and for the
    /// service account that owns its parent (the Debian package creates one). For any other user, it is in
    /// their own data directory.
    fn default_path() -> PathBuf {
        let system = PathBuf::from(SYSTEM_DIRECTORY);
        let user = rustix::process::geteuid();
        let is_owner = |parent: &Path| parent.metadata().is_ok_and(|parent| parent.uid() == user.as_raw());
        // Postgres does not run as root, so it could not reach a directory in root's home.
        let is_system = user.is_root() || system.parent().is_some_and(is_owner);
        if is_system {
            return system;
        }
        quorate_client::user_directory("XDG_DATA_HOME", ".local/share").unwrap_or(system)
    }

    /// Fails if this process runs as root, and the directory is that of the package's service. The service
    /// could not use the files that root would leave.
    pub fn refuse_root_beside_service(&self) -> Result<(), TeamError> {
        let is_system_directory = fs::canonicalize(SYSTEM_DIRECTORY)
            .is_ok_and(|system| fs::canonicalize(&self.0).is_ok_and(|own| own == system));
        let belongs_to_service = is_system_directory
            && Path::new(SYSTEM_UNIT).exists()
            && self.profile().metadata().is_ok_and(|profile| profile.uid() != 0);
        if belongs_to_service && rustix::process::geteuid().is_root() {
            return Err(TeamError::BelongsToService(self.0.clone()));
        }
        Ok(())
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    #[must_use]
    pub fn policy(&self) -> PathBuf {
        self.0.join("policy.toml")
    }

    #[must_use]
    pub fn profile(&self) -> PathBuf {
        self.0.join(PROFILE)
    }

    #[must_use]
    pub fn console_url(&self) -> PathBuf {
        self.0.join(CONSOLE_URL)
    }

    #[must_use]
    pub fn replica_file(&self) -> PathBuf {
        self.0.join(REPLICA_CONFIG)
    }

    /// Returns the watcher's file, if the team has a watcher.
    #[must_use]
    pub fn watch_config(&self) -> Option<PathBuf> {
        let path = self.join(WATCH_CONFIG);
        path.exists().then_some(path)
    }

    #[must_use]
    pub fn watch_state(&self) -> PathBuf {
        self.join(WATCH_STATE)
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn replica_config(&self) -> Result<ReplicaConfig, TeamError> {
        let flags = ReplicaFlags { config: Some(self.join(REPLICA_CONFIG)), ..ReplicaFlags::default() };
        Ok(ReplicaConfig::resolve(flags)?)
    }

    /// Returns whether nothing listens at the replica's address. Trying the lock instead could keep `quorate up` from starting.
    #[must_use]
    pub fn is_down(&self) -> bool {
        let keys = read_table(&self.join(REPLICA_CONFIG)).unwrap_or_default();
        let Some(address) = keys.get("http").and_then(|address| address.as_str()?.parse().ok()) else {
            // Without an address, nothing shows that the replica is down.
            return false;
        };
        TcpStream::connect_timeout(&address, Duration::from_millis(200))
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Returns whether the agent has an engine to serve. An invalid file counts, so that the agent reports the error.
    pub(crate) fn needs_agent(&self) -> bool {
        let path = self.join(AGENT_CONFIG);
        read_table(&path).map_or_else(|_| path.exists(), |keys| keys.contains_key("engine"))
    }

    /// Writes a file that only this user can read.
    pub(crate) fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> Result<(), TeamError> {
        replace_private_file(&self.join(name), bytes.as_ref()).map_err(at(&self.join(name)))
    }

    /// Returns `None` if another process has the lock.
    pub(crate) fn try_lock(&self) -> Result<Option<FileLock>, TeamError> {
        let path = self.join(LOCK);
        let file = File::options().create(true).append(true).open(&path);
        file.and_then(|file| FileLock::try_acquire(&file)).map_err(at(&path))
    }
}

/// A directory in which a path is prepared. It is deleted unless it is published.
#[derive(Debug)]
pub(crate) struct Staging {
    pub(crate) directory: TeamDirectory,
    destination: PathBuf,
}

impl Staging {
    /// Creates the directory in which `destination` is prepared. Fails unless `destination` is missing or
    /// empty.
    pub(crate) fn new(destination: &Path) -> Result<Self, TeamError> {
        let is_empty = exists_and_is_empty(destination)?;

        let name = format!("{}.partial", std::process::id());
        // An existing directory is kept, because it may be a mount point or a link, or have a read-only parent.
        let path = if is_empty { destination.join(name) } else { destination.with_added_extension(name) };
        fs::create_dir_all(path.with_file_name("")).map_err(at(destination))?;
        DirBuilder::new().mode(0o700).create(&path).map_err(at(destination))?;
        // A private Postgres may run as another user, who must be able to reach its own subdirectory. A
        // failure is ignored, because only the owner can change an existing directory.
        let allow_search =
            |directory: &Path| drop(fs::set_permissions(directory, Permissions::from_mode(0o711)));
        allow_search(&path);
        if is_empty {
            allow_search(destination);
        }
        Ok(Self { directory: TeamDirectory(path), destination: destination.to_owned() })
    }

    /// Creates a directory in `parent` that is never published.
    pub(crate) fn temporary(parent: &Path) -> Result<Self, TeamError> {
        let name = format!("quorate-{}-{}.partial", std::process::id(), wall_clock().as_millis());
        let path = std::path::absolute(parent.join(name)).map_err(at(parent))?;
        DirBuilder::new().mode(0o700).create(&path).map_err(at(parent))?;
        Ok(Self { directory: TeamDirectory(path.clone()), destination: path })
    }

    /// Flushes the staged files to disk, and moves them to the destination.
    pub(crate) fn publish(&self) -> Result<(), TeamError> {
        let staged = self.directory.path();
        let publish = || -> io::Result<()> {
            rustix::fs::syncfs(File::open(staged)?)?;
            // The destination existed, so the files were staged inside it and are moved one by one.
            if staged.starts_with(&self.destination) {
                let mut names: Vec<_> =
                    fs::read_dir(staged)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
                // Nothing starts without these two files, so they are moved last: `true` sorts after `false`.
                names.sort_by_key(|name| (name == PROFILE, name == REPLICA_CONFIG));
                names
                    .iter()
                    .try_for_each(|name| fs::rename(staged.join(name), self.destination.join(name)))?;
            } else {
                fs::rename(staged, &self.destination)?;
            }
            // Flush the directory in which the new names appeared.
            File::open(staged.with_file_name(""))?.sync_all()
        };
        publish().map_err(at(&self.destination))
    }
}

/// Returns true if `destination` is an empty directory, and false if it is missing. Anything else is an
/// error.
fn exists_and_is_empty(destination: &Path) -> Result<bool, TeamError> {
    // A fresh mount point has `lost+found`, and still counts as empty.
    let mut entries = fs::read_dir(destination).into_iter().flatten().flatten().map(|entry| entry.path());
    let first_entry = entries.find(|path| !path.ends_with(LOST_AND_FOUND));
    let is_empty = destination.is_dir() && first_entry.is_none();
    if destination.exists() && !is_empty {
        // If a killed command has left its staging directory, name that in the error.
        let unfinished = first_entry.filter(|path| path.extension().is_some_and(|kind| kind == "partial"));
        return Err(TeamError::Exists(unfinished.unwrap_or_else(|| destination.to_owned())));
    }
    Ok(is_empty)
}

impl Drop for Staging {
    fn drop(&mut self) {
        // It is gone or empty once it is published.
        drop(fs::remove_dir_all(self.directory.path()));
    }
}

/// Creates a file that only this user can read, and its missing directories. It is executable if `mode` is.
pub(crate) fn create_private(path: &Path, mode: u32) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""))?;
    File::options().write(true).create(true).truncate(true).mode(0o600 | mode & 0o100).open(path)
}

#[cfg(test)]
mod tests {
    use super::{AGENT_CONFIG, LOST_AND_FOUND, PROFILE, Staging, TeamDirectory, fs};

    #[test]
    fn the_agent_is_not_needed_until_its_file_has_an_engine() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let directory = TeamDirectory::locate(Some(root.path()));
        assert!(!directory.needs_agent());
        for (text, is_needed) in [("state_dir = 'agent'", false), ("[[engine]]", true), ("[[", true)] {
            directory.write(AGENT_CONFIG, text).expect("it is writable");
            assert_eq!(directory.needs_agent(), is_needed, "{text}");
        }
    }

    #[test]
    fn an_empty_directory_is_filled_in_place_and_only_when_it_is_published() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let [volume, link] = ["volume", "link"].map(|name| root.path().join(name));
        fs::create_dir_all(volume.join(LOST_AND_FOUND)).expect("it is writable");
        std::os::unix::fs::symlink(&volume, &link).expect("it is writable");
        for is_published in [false, true] {
            let staging = Staging::new(&link).expect("it is empty");
            staging.directory.write(PROFILE, "").expect("it is writable");
            if is_published {
                staging.publish().expect("it is writable");
            }
            drop(staging);
            assert_eq!(volume.join(PROFILE).exists(), is_published);
            assert_eq!(fs::read_dir(&volume).expect("it exists").count(), 1 + usize::from(is_published));
        }
        assert!(link.is_symlink());
        assert!(Staging::new(&link).is_err());
    }
}
