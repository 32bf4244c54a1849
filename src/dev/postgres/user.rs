//! Chooses the user that Postgres runs as, because it refuses to run as root.
//!
//! Invariant: a process that runs as root never starts the server as root.

use std::{
    fs,
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    path::Path,
    process::{Command, Stdio},
};

/// The user that the server runs as. Postgres refuses to run as root.
#[derive(Clone, Copy, Debug)]
pub(super) enum ServerUser {
    /// The same user as this process.
    Same { uid: u32 },
    /// An unprivileged user, because this process runs as root.
    Other { uid: u32, gid: u32 },
}

impl ServerUser {
    /// Returns the user that runs the server. Postgres refuses to run as root, so root uses the user `postgres`,
    /// or else `nobody`.
    pub(super) fn for_current_process() -> Self {
        let uid = rustix::process::geteuid().as_raw();
        if uid != 0 {
            return Self::Same { uid };
        }
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let ids = ["postgres", "nobody"].iter().find_map(|name| passwd_ids(&users, name));
        // 65534 is the conventional ID of the user `nobody`.
        let (uid, gid) = ids.unwrap_or((65534, 65534));
        Self::Other { uid, gid }
    }

    pub(super) const fn uid(self) -> u32 {
        match self {
            Self::Same { uid } | Self::Other { uid, .. } => uid,
        }
    }

    /// Builds a command that runs as this user, in a directory that the user can access. The command gets a
    /// separate process group, because Ctrl-C must not stop the server before its clients have finished.
    pub(super) fn command_as_user(self, program: &Path, directory: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(directory).stdin(Stdio::null()).process_group(0);
        // Debian's Postgres would report its own state to systemd, as if it were this service.
        command.env_remove("NOTIFY_SOCKET");
        match self {
            Self::Same { .. } => {}
            Self::Other { uid, gid } => {
                command.uid(uid).gid(gid);
            }
        }
        command
    }

    pub(super) fn has_search_permission(self, directory: &fs::Metadata) -> bool {
        match self {
            Self::Same { .. } => true,
            Self::Other { uid, .. } if directory.uid() == uid => directory.mode() & 0o100 != 0,
            Self::Other { gid, .. } if directory.gid() == gid => directory.mode() & 0o010 != 0,
            Self::Other { .. } => directory.mode() & 0o001 != 0,
        }
    }
}

/// Returns the user ID and group ID for `name` from the contents of `/etc/passwd`.
fn passwd_ids(users: &str, name: &str) -> Option<(u32, u32)> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next() == Some(name);
        let uid = fields.nth(1)?.parse().ok()?;
        let gid = fields.next()?.parse().ok()?;
        found.then_some((uid, gid))
    })
}

#[cfg(test)]
mod tests {
    use super::passwd_ids;

    #[test]
    fn a_passwd_lookup_matches_only_the_exact_user_name() {
        let users =
            "root:x:0:0:root:/root:/bin/bash\nbroken\npostgresql:x:7:8::/:\npostgres:x:101:104:,,,:/v:/b\n";
        assert_eq!(passwd_ids(users, "postgres"), Some((101, 104)));
        assert_eq!(passwd_ids(users, "nobody"), None);
        assert_eq!(passwd_ids("postgres:x:many:104::/:", "postgres"), None);
    }
}
