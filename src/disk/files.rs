//! [I/O] The journal's disk, implemented with real files in one directory.
//!
//! This module does not interpret the files' contents. Invariant: while a [`FileDisk`] exists, no other one
//! is open on the same directory, in this process or any other.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use crate::{Disk, DiskError, FileLock, direct::Appender};

/// The name of the lock file that marks the directory as in use. When the process exits, the lock is released
/// but the file remains.
pub const LOCK_FILE: &str = "lock";

/// The files in one directory, which is locked for exclusive use.
#[derive(Debug)]
pub struct FileDisk {
    path: PathBuf,
    directory: File,
    _lock: FileLock,
    /// The most recently appended file, which is kept open.
    appending: Option<(String, Appender)>,
}

#[derive(Debug, thiserror::Error)]
pub enum FileDiskError {
    /// The directory is already locked, by another process or by this one.
    #[error("{} is in use by another process: stop that process; if it is another replica, give each replica its own data directory", path.display())]
    InUse { path: PathBuf },
    /// The directory cannot be created, opened or locked.
    #[error("{}: the journal's directory cannot be {action}", path.display())]
    Io {
        path: PathBuf,
        /// The operation that failed, as a past participle such as `created`.
        action: &'static str,
        #[source]
        error: io::Error,
    },
}

impl FileDisk {
    /// Opens and exclusively locks the directory. If it is missing, it is created with access for its owner
    /// only.
    ///
    /// # Errors
    /// Returns [`FileDiskError`] if the directory is in use, or cannot be created, opened, locked or read.
    pub fn open(path: &Path) -> Result<Self, FileDiskError> {
        // `action` completes the message "cannot be ...".
        let failed = |action| move |error| FileDiskError::Io { path: path.to_owned(), action, error };
        create_directory(path).map_err(failed("created"))?;
        let directory = File::open(path).map_err(failed("opened"))?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(path.join(LOCK_FILE))
            .map_err(failed("locked"))?;
        let lock = FileLock::try_acquire(&lock).map_err(failed("locked"))?;
        let lock = lock.ok_or_else(|| FileDiskError::InUse { path: path.to_owned() })?;
        let disk = Self { path: path.to_owned(), directory, _lock: lock, appending: None };
        disk.evict_cached_pages().map_err(failed("read"))?;
        Ok(disk)
    }

    /// Evicts the directory's files from the page cache. After a failed sync, the cache may still hold bytes
    /// that never reached the disk, and a restarted process must read what is really on disk.
    fn evict_cached_pages(&self) -> io::Result<()> {
        for item in fs::read_dir(&self.path)? {
            let item = item?;
            if !item.file_type()?.is_file() {
                continue;
            }
            let file = File::open(item.path())?;
            // Only clean pages can be evicted.
            file.sync_data()?;
            crate::platform::evict(&file)?;
        }
        Ok(())
    }

    fn appender_for(&mut self, name: &str) -> Result<&mut Appender, DiskError> {
        let appending = match self.appending.take().filter(|(kept, _)| kept == name) {
            Some(kept) => kept,
            None => self.open_appender(&mut OpenOptions::new(), name)?,
        };
        let (_, appender) = self.appending.insert(appending);
        Ok(appender)
    }

    fn open_appender(&self, options: &mut OpenOptions, name: &str) -> Result<(String, Appender), DiskError> {
        let path = self.path.join(name);
        let file = options.append(true).open(&path).map_err(to_disk_error(name))?;
        Ok((name.to_owned(), Appender::new(file, &path)))
    }
}

impl Disk for FileDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        let mut names = Vec::new();
        let no_file_name = "";
        for item in fs::read_dir(&self.path).map_err(to_disk_error(no_file_name))? {
            // Skip names that are not UTF-8, because the journal never creates them.
            if let Ok(name) = item.map_err(to_disk_error(no_file_name))?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&mut self, name: &str) -> Result<(), DiskError> {
        if let Some((_, finished)) = &self.appending {
            // The previous file is rarely read again, so free its cached pages for the new one. This is only
            // advice, so a failure is harmless.
            let _ = crate::platform::evict(finished.file());
        }
        self.appending = Some(self.open_appender(OpenOptions::new().create_new(true).mode(0o600), name)?);
        Ok(())
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.appender_for(name)?.append(bytes).map(drop).map_err(to_disk_error(name))
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let file = self.appender_for(name)?.file();
        file.sync_data().map_err(to_disk_error(name))
    }

    fn sync_folder(&mut self) -> Result<(), DiskError> {
        self.directory.sync_all().map_err(to_disk_error(""))
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        Ok(fs::metadata(self.path.join(name)).map_err(to_disk_error(name))?.len())
    }

    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        let mut buffer = vec![0; bytes];
        let file = File::open(self.path.join(name)).map_err(to_disk_error(name))?;
        file.read_exact_at(&mut buffer, offset).map_err(to_disk_error(name))?;
        Ok(buffer)
    }

    fn truncate(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        let file = self.appender_for(name)?.file();
        let length = file.metadata().map_err(to_disk_error(name))?.len();
        // `set_len` would extend the file instead of failing.
        if bytes > length {
            let error = format!("cannot truncate the file to {bytes} bytes because it has only {length}");
            return Err(DiskError::Io { name: name.to_owned(), error });
        }
        file.set_len(bytes).map_err(to_disk_error(name))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.appending = None;
        fs::remove_file(self.path.join(name)).map_err(to_disk_error(name))
    }
}

/// Creates the directory and any missing parents, and makes their directory entries durable.
fn create_directory(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|path| !is_directory(path)).collect();
    if !missing.is_empty() {
        fs::create_dir_all(path)?;
        fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    }
    // Sync the entry of an existing directory too: the process that created it may have been killed before
    // syncing.
    for directory in missing.iter().copied().chain([path]) {
        // The parent of a single relative name is the empty path, which stands for the current directory.
        let parent = directory.parent().filter(|parent| !parent.as_os_str().is_empty());
        match File::open(parent.unwrap_or_else(|| Path::new("."))) {
            Ok(parent) => parent.sync_all()?,
            // An existing directory with an unreadable parent was set up by another user, and not by an
            // interrupted run of this function. Its entry needs no sync.
            Err(error) if missing.is_empty() && error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns whether `path` is a directory. The empty path counts as one, because it is the last ancestor of a
/// relative path.
fn is_directory(path: &Path) -> bool {
    path.as_os_str().is_empty() || path.is_dir()
}

/// Returns a function that converts an I/O error on the file `name`. A full disk or quota gets its own
/// variant.
fn to_disk_error(name: &str) -> impl Fn(io::Error) -> DiskError + '_ {
    move |error| {
        let name = name.to_owned();
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            DiskError::Full { name }
        } else {
            DiskError::Io { name, error: error.to_string() }
        }
    }
}
