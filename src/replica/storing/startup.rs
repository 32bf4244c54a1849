//! The first database connection, which reports permanent database errors before the replica signs anything.
//!
//! A database that is only unreachable does not prevent startup, because votes are recorded in the journal.
//! Invariant: the replica never signs with a journal that the database proves to be stale.

use std::{
    num::NonZeroU32,
    path::PathBuf,
    sync::{
        LazyLock, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use super::OutageFile;
use quorate_config::DatabaseUrl;
use quorate_consensus::Slot;
use quorate_cycle::JournalPosition;
use quorate_knowledge::StoreFailureKind;
use quorate_runtime::clock::{Stopwatch, wall_clock};
use quorate_store::{ConnectError, DatabaseAddress, ExpectedContents, StoreIdentity, StoreWriter};
use quorate_types::{Digest, Height, Millis, View};

const LOG_TARGET: &str = "quorate::replica::storing::startup";

/// The total time that startup waits for the database. If the database hangs or a schema migration takes
/// longer, the store task connects later.
const STARTUP_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that startup waits for another process to release the database. The server drops a killed
/// process's session immediately, but takes about 30 s if that process's machine disappeared.
const DATABASE_LOCK_TIMEOUT: Millis = Millis::from_secs(10);

/// The time that a new epoch waits for this process's previous session to close. The store task keeps trying after it.
const OWN_LOCK_TIMEOUT: Millis = Millis::from_secs(1);

/// The interval between connection attempts while another process holds the database.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Names this process to any other that tries to use the database. In containers, all have the same ID.
static PROCESS: LazyLock<String> =
    LazyLock::new(|| format!("(process {}, run {:x})", std::process::id(), wall_clock().as_millis()));

/// Whether this process has held the database's lock, in any epoch.
static HAS_HELD_LOCK: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Debug)]
pub(crate) struct StoreConfig {
    pub(crate) url: DatabaseUrl,
    pub(crate) outage: OutageFile,
    /// The identity of the replica that owns the database.
    pub(crate) identity: StoreIdentity,
    pub(crate) window: Millis,
    /// The retention period for windows, in days.
    pub(crate) keep_days: NonZeroU32,
    /// The database size limit set by the operator, in GB.
    pub(crate) max_gb: Option<NonZeroU32>,
    /// The journal's path, used in error messages.
    pub(crate) journal: PathBuf,
    /// The journal's position at startup, before this process signed anything.
    pub(crate) journal_at_start: JournalPosition,
    /// The digests of the journal's newest checkpoint and of the blocks after it, at startup.
    pub(crate) blocks_at_start: Vec<Digest>,
}

/// A database error that prevents a replica from starting or makes it exit.
#[derive(Debug, thiserror::Error)]
pub enum StoreStartError {
    #[error(transparent)]
    Url(ConnectError),
    /// The database does not belong to this replica.
    #[error(transparent)]
    Refused(ConnectError),
    #[error(
        "the journal in {} was lost or is an older copy, so this replica does not vote: its database \
             has reached view {database} and height {height}, but the journal has only reached view \
             {journal} and height {journal_height}", folder.display()
    )]
    JournalLost {
        folder: PathBuf,
        /// The newest signed view recorded in the database.
        database: View,
        /// The height recorded in the database that the journal is compared with. This is the newest signed
        /// height if that height proves the journal stale, and otherwise the newest stored height.
        height: Height,
        /// The newest view in which the journal holds a signature.
        journal: View,
        /// The journal's newest committed or signed height, whichever kind was compared with the database's
        /// `height`.
        journal_height: Height,
    },
}

impl StoreConfig {
    /// Connects with the current URL, which is read again because its password may have been rotated.
    pub(super) async fn connect(&self, expected: ExpectedContents) -> Result<StoreWriter, ConnectError> {
        let url = self.url.read_again().unwrap_or_else(|error| {
            tracing::warn!(
                target: LOG_TARGET, %error, "cannot use database_url_file; connecting with the URL that it had at startup"
            );
            self.url.reveal().to_owned()
        });
        let name = format!("quorate {} {}", self.identity.replica, *PROCESS);
        let writer = StoreWriter::connect_expiring(&url, self.identity, self.window, &name, expected).await?;
        HAS_HELD_LOCK.store(true, Ordering::Relaxed);
        // The URL and its files may have changed since the start.
        log_new_warnings(DatabaseAddress::parse(&url)?);
        Ok(writer)
    }

    /// Checks that the journal is not older than the position that the database has recorded for this
    /// replica.
    pub(super) fn check_journal(&self, writer: &StoreWriter) -> Result<(), StoreStartError> {
        let applied = writer.applied_height();
        let signed = Slot { view: applied.signed_view, height: applied.signed_height };
        let recorded = JournalPosition { epoch: applied.signed_epoch, signed, height: applied.height };
        if !self.journal_at_start.is_older_than(recorded) {
            return Ok(());
        }

        // The error shows the heights that prove the loss: the signed ones if the database has a later
        // signature in the journal's own view, and otherwise the committed ones.
        let journal_signed = self.journal_at_start.signed;
        let has_later_signature_in_view = signed.view == journal_signed.view && signed > journal_signed;
        let (height, journal_height) = if has_later_signature_in_view {
            (signed.height, self.journal_at_start.signed.height)
        } else {
            (applied.height, self.journal_at_start.height)
        };
        Err(StoreStartError::JournalLost {
            folder: self.journal.clone(),
            database: applied.signed_view,
            height,
            journal: self.journal_at_start.signed.view,
            journal_height,
        })
    }
}

/// Logs the warnings that the previous connection did not have.
fn log_new_warnings(address: DatabaseAddress) {
    static LOGGED: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in address.warnings.iter().filter(|warning| !logged.contains(warning)) {
        tracing::warn!(target: LOG_TARGET, "{warning}");
    }
    *logged = address.warnings;
}

/// Returns whether the database's lock has passed from this process to another process of this replica.
pub(super) fn is_taken_over(error: &ConnectError) -> bool {
    HAS_HELD_LOCK.load(Ordering::Relaxed)
        && matches!(error, ConnectError::InUse { holder } if holder.contains("(process ") && !holder.contains(&*PROCESS))
}

/// Makes the first connection, before anything is signed. Returns `None` if the database is temporarily
/// unavailable.
///
/// # Errors
/// Returns [`StoreStartError`] if retrying would not help.
pub(crate) async fn connect_at_startup(config: &StoreConfig) -> Result<Option<StoreWriter>, StoreStartError> {
    log_new_warnings(DatabaseAddress::parse(config.url.reveal()).map_err(StoreStartError::Url)?);
    tokio::time::timeout(STARTUP_CONNECT_TIMEOUT, connect_unless_refused(config)).await.unwrap_or(Ok(None))
}

/// Connects, and waits a short time if another session holds the database's lock. Returns `None` for failures
/// that the store task can retry later. Fails if another process keeps the lock, the database has the wrong
/// identity or tables, or it shows that the journal is an old copy.
async fn connect_unless_refused(config: &StoreConfig) -> Result<Option<StoreWriter>, StoreStartError> {
    let stopwatch = Stopwatch::start();
    loop {
        let error = match config.connect(ExpectedContents::Anything).await {
            Ok(writer) => return config.check_journal(&writer).map(|()| Some(writer)),
            Err(error) => error,
        };
        // After an epoch change, this process's own broken session may still hold the lock. That is not
        // fatal.
        let is_own_lock = matches!(&error, ConnectError::InUse { holder } if holder.contains(&*PROCESS));
        if is_own_lock && stopwatch.elapsed() >= OWN_LOCK_TIMEOUT {
            return Ok(None);
        }
        match error.failure_kind() {
            StoreFailureKind::InUse if stopwatch.elapsed() < DATABASE_LOCK_TIMEOUT => {
                tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
            }
            // `InUse` is fatal, because two processes with the same key would equivocate regardless of the
            // database.
            StoreFailureKind::InUse | StoreFailureKind::RefusedIdentity | StoreFailureKind::RefusedTables => {
                return Err(StoreStartError::Refused(error));
            }
            StoreFailureKind::Unreachable
            | StoreFailureKind::Timeout
            | StoreFailureKind::Locked
            | StoreFailureKind::DiskFull
            | StoreFailureKind::Overloaded
            | StoreFailureKind::NotWriting
            | StoreFailureKind::Refused
            | StoreFailureKind::Diverged
            | StoreFailureKind::Faulty => return Ok(None),
        }
    }
}
