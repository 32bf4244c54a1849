//! [I/O] A replica's consensus while no task runs it: read back from its journal, begun for an epoch, or closed.
//!
//! It has no links. Invariant: a journal that is refused gives no core.

use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

use super::ends::ConsensusRequest;
use quorate_consensus::{
    CLOSED, Closing, Config, Core, History, HistoryError, Input, Output, Recovered, Slot, Snapshot,
    SnapshotId,
    journal::{Identity, JournalConfig, JournalError, SEGMENT_BYTES},
};
use quorate_disk::{FileDisk, FileDiskError, Salt};
use quorate_types::{Height, Millis, ReplicaIndex, View};

const LOG_TARGET: &str = "quorate::consensus::task::opened";

/// Why a replica's consensus cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The journal's folder cannot be used.
    #[error(transparent)]
    Folder(#[from] FileDiskError),
    /// The journal is refused: the replica must not vote.
    #[error("the journal in {} is refused, so this replica does not vote: {error}", folder.display())]
    Journal {
        /// The folder.
        folder: PathBuf,
        /// Why.
        error: HistoryError,
    },
    /// The journal of a new epoch cannot be written.
    #[error("the journal in {} cannot be begun: {error}", folder.display())]
    NotBegun {
        /// The folder.
        folder: PathBuf,
        /// Why.
        error: JournalError,
    },
}

/// A replica's consensus, read back and ready to run.
#[derive(Debug)]
pub struct Opened<D = FileDisk> {
    pub(super) core: Core,
    pub(super) history: History<D>,
    pub(super) one_honest: usize,
    pub(super) me: ReplicaIndex,
    pub(super) peers: Vec<ReplicaIndex>,
    pub(super) keeps_formats_1: bool,
}

/// Opens the journal in the folder and reads a replica's consensus back from it.
///
/// # Errors
/// [`StartError`] says why this replica must not take part.
pub fn open(config: Config, folder: &Path, salt: Salt) -> Result<(Opened, Recovered), StartError> {
    let disk = FileDisk::open(folder)?;
    let key = config.key.public().id();
    let identity = Identity { cluster: config.committee.cluster(), key };
    let journal = JournalConfig { identity, salt, segment_bytes: SEGMENT_BYTES };
    let one_honest = config.committee.size().one_honest();
    let me = config.me;
    let peers = config.committee.replicas().filter(|peer| *peer != me).collect();
    let opened = History::open(disk, journal, config);
    let (history, core, recovered) =
        opened.map_err(|error| StartError::Journal { folder: folder.to_owned(), error })?;
    Ok((Opened { core, history, one_honest, me, peers, keeps_formats_1: false }, recovered))
}

/// Answers readers of the journal of an epoch that is over, until nobody can ask any more. It is opened once somebody does, and blocks the
/// thread.
pub fn read_past(config: &Config, folder: &Path, salt: Salt, mut requests: mpsc::Receiver<ConsensusRequest>) {
    let mut past = None;
    while let Some(request) = requests.blocking_recv() {
        if past.is_none() {
            match open(config.clone(), folder, salt) {
                Ok((Opened { history, .. }, _)) => past = Some(history),
                Err(error) => {
                    tracing::warn!(
                        target: LOG_TARGET, %error, "the journal of the epoch before cannot be read"
                    );
                    return;
                }
            }
        }
        let Some(history) = &past else { return };
        // A reader that is gone needs no answer.
        match request {
            ConsensusRequest::ReadBase { for_height, answer } => {
                drop(answer.send(history.base_for(for_height)));
            }
            ConsensusRequest::Read { above, answer } => drop(answer.send(history.blocks_above(above))),
            ConsensusRequest::Submit { .. }
            | ConsensusRequest::SubmitAll(_)
            | ConsensusRequest::Endorse { .. }
            | ConsensusRequest::Remind { .. }
            | ConsensusRequest::Checkpoint { .. }
            | ConsensusRequest::Unsound(_)
            | ConsensusRequest::Heed(_)
            | ConsensusRequest::Hinder(_)
            | ConsensusRequest::KeepAbove(_) => {}
        }
    }
}

/// Begins the journal of an epoch with the state that the epoch begins with (rule CONS-E3). One that has begun stays as it is.
///
/// # Errors
/// As [`open`], and [`StartError::NotBegun`].
pub fn begin(config: Config, folder: &Path, salt: Salt, state: Snapshot) -> Result<(), StartError> {
    let (Opened { mut core, mut history, .. }, _) = open(config, folder, salt)?;
    let not_begun = |error| StartError::NotBegun { folder: folder.to_owned(), error };
    // It refuses no snapshot, and another than the epoch's changes nothing.
    let _ = core.handle(Millis::ZERO, Input::Begin(state));
    while let Some(output) = core.poll_output() {
        if let Output::Install { checkpoint, snapshot, restated } = output {
            history.install(checkpoint, &snapshot, &restated).map_err(not_begun)?;
        }
    }
    Ok(())
}

impl Opened {
    /// Sends and writes only what every release reads: no [outlines](quorate_consensus::batches), and no checksums in the journal.
    #[must_use]
    pub fn keeping_formats_1(self) -> Self {
        Self { keeps_formats_1: true, ..self }
    }

    /// As [`Core::enable_suspicions`].
    pub fn enable_suspicions(&mut self) {
        self.core.enable_suspicions();
    }

    /// Closes the epoch, the application's state being this one (rule CONS-E4), durably; `None` when the journal was lost before.
    ///
    /// # Errors
    /// [`JournalError`]: the disk fails.
    pub fn close(mut self, state: SnapshotId) -> Result<Option<Closing>, JournalError> {
        let closing = self.core.close(state);
        while let Some(output) = self.core.poll_output() {
            if let Output::Persist(record) | Output::Append(record) = output {
                self.history.append(&record)?;
            }
        }
        self.history.sync()?;
        Ok(closing)
    }

    /// The newest view in which the journal's replica signed anything.
    #[must_use]
    pub fn signed_view(&self) -> View {
        self.core.signed_view()
    }

    /// As [`Core::signed_slot`].
    #[must_use]
    pub fn signed_slot(&self) -> Slot {
        self.core.signed_slot()
    }

    /// Returns whether the replica has closed this epoch.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.core.forgotten() == Some(CLOSED)
    }

    /// The newest committed height.
    #[must_use]
    pub fn committed_height(&self) -> Height {
        self.core.committed_height()
    }
}
