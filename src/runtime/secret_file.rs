//! Opens files that contain secrets, such as keys, tokens and passwords, with one permission check for all of
//! them.
//!
//! A secret may be readable by its owner and its group. Group access is treated as deliberate, because
//! Kubernetes (`fsGroup`) and systemd (`LoadCredential`) give secrets to processes that do not own them. A
//! world-readable secret is accepted only if other users cannot reach it: inside a directory that they cannot
//! enter, or on a read-only secret mount such as Docker and Kubernetes provide to containers. Invariant: a
//! rejected file is never read.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::{ffi::OsStringExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error("cannot read the secret in {}", path.display())]
    Unreadable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file is readable by every user on the machine.
    #[error(
        "others can read {path}: run chmod 600 {path}; or, if the file is mounted into a container, \
             set the mount's mode to 0440 (`defaultMode` in Kubernetes, `mode` in Compose)",
        path = .0.display()
    )]
    Exposed(PathBuf),
}

/// Opens a secret file after checking its permissions.
///
/// # Errors
/// Returns [`SecretFileError`] if the file cannot be opened or other users can read it.
pub fn open_secret(path: &Path) -> Result<File, SecretFileError> {
    let unreadable = |source| SecretFileError::Unreadable { path: path.to_owned(), source };
    let file = File::open(path).map_err(unreadable)?;
    let is_open_to_others = file.metadata().map_err(unreadable)?.mode() & 0o007 != 0;
    if is_open_to_others && !is_unreachable_by_others(path).map_err(unreadable)? {
        return Err(SecretFileError::Exposed(path.to_owned()));
    }
    Ok(file)
}

/// Returns whether a world-readable file is still inaccessible to other users, because of its directory or
/// its mount.
fn is_unreachable_by_others(path: &Path) -> io::Result<bool> {
    let path = path.canonicalize()?;
    for directory in path.ancestors().skip(1) {
        // Other users cannot enter a directory that lacks their execute permission.
        if fs::metadata(directory)?.mode() & 0o001 == 0 {
            return Ok(true);
        }
    }
    // If the mount table is unavailable, assume that the file is not on a secret mount.
    Ok(fs::read(MOUNTINFO_PATH).is_ok_and(|mounts| is_mounted_as_secret(&mounts, &path)))
}

/// The path of this process's mount table. See proc(5) for its format.
const MOUNTINFO_PATH: &str = "/proc/self/mountinfo";

/// Returns whether the file is on a read-only mount that is either in memory or contains only this file.
fn is_mounted_as_secret(mounts: &[u8], path: &Path) -> bool {
    let mounts = mounts.split(|byte| *byte == b'\n').filter_map(Mount::parse);
    // If several mounts are stacked on one mount point, the last one is visible.
    let nearest = mounts
        .filter(|mount| path.starts_with(&mount.point))
        .max_by_key(|mount| mount.point.components().count());
    nearest.is_some_and(|mount| mount.is_read_only && (mount.is_in_memory || mount.point == path))
}

struct Mount {
    point: PathBuf,
    is_read_only: bool,
    is_in_memory: bool,
}

impl Mount {
    /// Parses a line of `/proc/self/mountinfo`. Returns `None` if it is malformed.
    fn parse(line: &[u8]) -> Option<Self> {
        const MOUNT_POINT_FIELD: usize = 4;
        const OPTIONS_FIELD: usize = 5;
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        // The file system type follows a `-` field, whose position varies.
        let type_index = fields.iter().position(|field| *field == b"-")? + 1;
        Some(Self {
            point: unescape_path(fields.get(MOUNT_POINT_FIELD)?),
            is_read_only: fields
                .get(OPTIONS_FIELD)?
                .split(|byte| *byte == b',')
                .any(|option| option == b"ro"),
            is_in_memory: matches!(*fields.get(type_index)?, b"tmpfs" | b"ramfs"),
        })
    }
}

/// Decodes a path from the mount table, where spaces, tabs, newlines and backslashes are escaped as a
/// backslash and three octal digits.
fn unescape_path(field: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    let mut rest = field;
    while let Some((first, after)) = rest.split_first() {
        if *first == b'\\'
            && let Some((digits, after_escape)) = after.split_first_chunk::<3>()
            && let Some(byte) = parse_octal(digits)
        {
            path.push(byte);
            rest = after_escape;
        } else {
            path.push(*first);
            rest = after;
        }
    }
    PathBuf::from(OsString::from_vec(path))
}

fn parse_octal(digits: &[u8]) -> Option<u8> {
    u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

    use super::{SecretFileError, is_mounted_as_secret, open_secret};

    #[test]
    fn a_world_readable_secret_is_accepted_only_if_other_users_cannot_reach_it() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("key");
        fs::write(&path, "secret").expect("the directory is writable");
        let mode = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the test owns the file");
        };
        let rows = [
            (0o755, 0o600, true),
            (0o755, 0o400, true),
            (0o755, 0o440, true),
            (0o755, 0o640, true),
            (0o755, 0o444, false),
            (0o755, 0o644, false),
            (0o755, 0o602, false),
            (0o711, 0o444, false),
            (0o750, 0o444, true),
            (0o700, 0o644, true),
        ];
        for (of_directory, of_file, is_kept) in rows {
            mode(directory.path(), of_directory);
            mode(&path, of_file);
            let opened = open_secret(&path);
            assert_eq!(opened.is_ok(), is_kept, "{of_directory:o} {of_file:o}: {opened:?}");
        }
        mode(directory.path(), 0o755);
        let refused = open_secret(&path).expect_err("the file is world-readable").to_string();
        assert!(refused.contains("chmod 600") && refused.contains("`defaultMode`"), "{refused}");
        let missing = open_secret(&directory.path().join("none"));
        assert!(matches!(missing, Err(SecretFileError::Unreadable { .. })), "{missing:?}");
    }

    /// The mount table covers Docker Swarm, Docker Compose and Kubernetes secrets, and the mounts of an
    /// ordinary machine.
    #[test]
    fn secret_mounts_are_distinguished_from_other_mounts() {
        let mounts = br"822 721 0:131 / / rw,relatime master:220 - overlay overlay rw,lowerdir=/a:/b
830 822 0:140 / /run/secrets/swarm\040key ro,relatime - tmpfs tmpfs ro
831 822 254:1 /home/ops/key.txt /run/secrets/compose ro,relatime - ext4 /dev/vda1 rw,discard
832 822 0:141 / /etc/quorate/keys ro,relatime - tmpfs tmpfs rw,size=4096k
833 822 0:142 / /dev/shm rw,nosuid - tmpfs shm rw,size=65536k
834 822 254:2 / /usr ro,relatime shared:1 - ext4 /dev/vda2 ro
835 822 254:2 / /etc/quorate/keys/over rw,relatime shared:1 - ext4 /dev/vda2 rw";
        let rows = [
            ("/run/secrets/swarm key", true),
            ("/run/secrets/compose", true),
            ("/etc/quorate/keys/..2026_12/replica.key", true),
            ("/etc/quorate/keys/over/replica.key", false),
            ("/dev/shm/key", false),
            ("/usr/key", false),
            ("/etc/key", false),
        ];
        for (path, expected) in rows {
            assert_eq!(is_mounted_as_secret(mounts, Path::new(path)), expected, "{path}");
        }
        assert!(!is_mounted_as_secret(b"what is this\n\n1 2 3 - ", Path::new("/key")));
    }
}
