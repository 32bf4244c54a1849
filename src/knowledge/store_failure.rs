//! The kinds of database failure that status, health and metrics show. `docs/runbooks.md` has the remedy
//! for each.
//!
//! They are defined outside the store so that API clients can name them without a Postgres driver.

use strum::{IntoStaticStr, VariantArray};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum StoreFailureKind {
    /// The server is not accepting connections, or the connection broke.
    Unreachable,
    /// The server did not respond in time.
    Timeout,
    /// Another session holds a lock that is needed to store a block.
    Locked,
    DiskFull,
    /// The server is out of connections or memory.
    Overloaded,
    /// The server is starting, shutting down or a read-only standby.
    NotWriting,
    /// The URL, user or password was rejected, or a permission is missing.
    Refused,
    /// The database belongs to another replica, another cluster or a later epoch.
    RefusedIdentity,
    /// The database's schema is incompatible with this program.
    RefusedTables,
    /// Another process is writing to the database.
    InUse,
    /// The database holds a different log than this replica.
    Diverged,
    /// The database returned an unexpected error or value.
    Faulty,
}

impl StoreFailureKind {
    /// All variants, in declaration order.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the lengths are equal");

    /// Returns the name used in JSON and as a metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether the failure may resolve without operator action.
    #[must_use]
    pub const fn is_transient(self) -> bool {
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
