//! The first connection: what is wrong with a database that is wrong for good is said before anything is signed.
//!
//! A database that is merely away does not keep a replica from starting: it is not the record of votes.
//! Invariant: a journal that holds less than the database proves is never signed with.

use std::{num::NonZeroU32, path::PathBuf, time::Duration};

use quorate_config::DatabaseUrl;
use quorate_consensus::Slot;
use quorate_cycle::JournalMark;
use quorate_knowledge::StoreTrouble;
use quorate_runtime::clock::Stopwatch;
use quorate_store::{ConnectError, StoreIdentity, Writer};
use quorate_types::{Height, Millis, View};

/// How long a start waits for the database in all: one that hangs, or whose tables take long to be upgraded, is left
/// to the store's task.
const START_WAIT: Duration = Duration::from_secs(20);

/// How long a start waits for another process to let go of the database: one that was killed is gone from the
/// server at once, one whose machine vanished half a minute later.
const IN_USE_WAIT: Millis = Millis::from_secs(10);

/// How long between two attempts meanwhile.
const IN_USE_POLL: Duration = Duration::from_millis(250);

/// What the store's task needs.
#[derive(Clone, Debug)]
pub(crate) struct StoreConfig {
    /// Where the database is.
    pub(crate) url: DatabaseUrl,
    /// Whose database it is.
    pub(crate) identity: StoreIdentity,
    /// The windows' length.
    pub(crate) window: Millis,
    /// How many days of windows are kept.
    pub(crate) keep_days: NonZeroU32,
    /// The size that its operator allows.
    pub(crate) max_gb: Option<NonZeroU32>,
    /// Where the journal lies, for messages.
    pub(crate) journal: PathBuf,
    /// What the journal held at the start, before this process signed anything.
    pub(crate) found: JournalMark,
}

/// Why a replica does not start with its database, or ends because of it.
#[derive(Debug, thiserror::Error)]
pub enum StoreStartError {
    /// The URL cannot be used.
    #[error(transparent)]
    Url(ConnectError),
    /// The database is not this replica's.
    #[error(transparent)]
    Refused(ConnectError),
    /// The database proves more than the journal holds.
    #[error(
        "the journal in {} was lost or is an older copy, so this replica does not vote: its database has reached \
         view {database} and height {height}, and the journal view {journal} and height {journal_height}", folder.display()
    )]
    JournalLost {
        /// The journal's folder.
        folder: PathBuf,
        /// The newest signed view that the database knows of.
        database: View,
        /// The newest height that it holds, or the signed one if that is the proof.
        height: Height,
        /// The newest view in which the journal holds a signature.
        journal: View,
        /// The journal's height of the same kind.
        journal_height: Height,
    },
}

impl StoreConfig {
    pub(super) async fn connect(&self) -> Result<Writer, ConnectError> {
        Writer::connect(self.url.reveal(), self.identity, self.window, &self.process()).await
    }

    /// Connects to the database that this process used before.
    pub(super) async fn reconnect(&self) -> Result<Writer, ConnectError> {
        Writer::reconnect(self.url.reveal(), self.identity, self.window, &self.process()).await
    }

    /// What a second process is told: whose process has the database.
    fn process(&self) -> String {
        format!("quorate {} (process {})", self.identity.replica, std::process::id())
    }

    /// Compares the journal with what the database knows of this replica.
    pub(super) fn check_journal(&self, writer: &Writer) -> Result<(), StoreStartError> {
        let applied = writer.applied();
        let signed = Slot { view: applied.signed_view, height: applied.signed_height };
        let recorded = JournalMark { epoch: applied.signed_epoch, signed, height: applied.height };
        if !self.found.is_older_than(recorded) {
            return Ok(());
        }
        let (height, journal_height) = if signed.view == self.found.signed.view && signed > self.found.signed
        {
            (signed.height, self.found.signed.height)
        } else {
            (applied.height, self.found.height)
        };
        Err(StoreStartError::JournalLost {
            folder: self.journal.clone(),
            database: applied.signed_view,
            height,
            journal: self.found.signed.view,
            journal_height,
        })
    }
}

/// Connects once, before anything is signed; `None` when the database is away and may come back.
///
/// # Errors
/// [`StoreStartError`] when waiting would not help.
pub(crate) async fn connect_first(config: &StoreConfig) -> Result<Option<Writer>, StoreStartError> {
    tokio::time::timeout(START_WAIT, connect_unless_refused(config)).await.unwrap_or(Ok(None))
}

async fn connect_unless_refused(config: &StoreConfig) -> Result<Option<Writer>, StoreStartError> {
    let watch = Stopwatch::start();
    loop {
        let error = match config.connect().await {
            Ok(writer) => return config.check_journal(&writer).map(|()| Some(writer)),
            Err(error @ (ConnectError::Url(_) | ConnectError::UrlParameter(_))) => {
                return Err(StoreStartError::Url(error));
            }
            Err(error) => error,
        };
        match error.trouble() {
            StoreTrouble::InUse if watch.elapsed() < IN_USE_WAIT => tokio::time::sleep(IN_USE_POLL).await,
            // Two processes with one key would contradict each other, whatever becomes of the database.
            StoreTrouble::InUse | StoreTrouble::RefusedIdentity | StoreTrouble::RefusedTables => {
                return Err(StoreStartError::Refused(error));
            }
            StoreTrouble::Unreachable
            | StoreTrouble::Timeout
            | StoreTrouble::Locked
            | StoreTrouble::DiskFull
            | StoreTrouble::Overloaded
            | StoreTrouble::NotWriting
            | StoreTrouble::Refused
            | StoreTrouble::Diverged
            | StoreTrouble::Faulty => return Ok(None),
        }
    }
}
