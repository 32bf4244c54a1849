//! The kinds of database failure that status, health and metrics show. `docs/operations.md` has the remedy for each.
//!
//! They are defined outside the store so that API clients can name them without a Postgres driver.

use strum::{IntoStaticStr, VariantArray};

/// What is wrong with a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum StoreTrouble {
    /// Nobody listens, or the connection broke.
    Unreachable,
    /// It is there and does not answer in time.
    Timeout,
    /// Somebody else holds a lock that a block needs.
    Locked,
    /// It has no room on its disk.
    DiskFull,
    /// It has no connection or memory left.
    Overloaded,
    /// It is starting, stopping, or a standby.
    NotWriting,
    /// It refuses the URL, the user, the password or a permission.
    Refused,
    /// It belongs to another replica, another cluster or a later epoch.
    RefusedIdentity,
    /// Its tables are not those of this program.
    RefusedTables,
    /// Another process writes to it.
    InUse,
    /// It followed another log.
    Diverged,
    /// It answered what this program does not expect.
    Faulty,
}

impl StoreTrouble {
    /// All of them, in order.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().expect("as many");

    /// Its name in JSON and as a label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether it may be over without anybody's doing.
    #[must_use]
    pub const fn passes(self) -> bool {
        match self {
            Self::Unreachable
            | Self::Timeout
            | Self::Locked
            | Self::DiskFull
            | Self::Overloaded
            | Self::NotWriting
            | Self::InUse => true,
            Self::Refused | Self::RefusedIdentity | Self::RefusedTables | Self::Diverged | Self::Faulty => {
                false
            }
        }
    }
}
