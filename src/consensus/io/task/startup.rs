//! [I/O] Operations on a replica's consensus state while no task is running: recovering it from the journal,
//! initialising it for an epoch, and closing it.
//!
//! This module does not use the network. Invariant: no core is created from a rejected journal.

use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

use super::interface::ConsensusRequest;
use quorate_consensus::{
    CLOSED_EPOCH_VIEW, ClosingStatement, Config, ConsensusHistory, Core, HistoryOpenError, Input, Output,
    RecoveredHistory, Slot, SnapshotId, StateSnapshot,
    batches::MIN_REFERENCED_BATCH_BYTES,
    journal::{JournalConfig, JournalError, JournalIdentity, SEGMENT_BYTES},
};
use quorate_disk::{FileDisk, FileDiskError, Salt};
use quorate_types::{Height, Millis, ReplicaIndex, View};

const LOG_TARGET: &str = "quorate::consensus::task::opened";

/// An error that prevents a replica's consensus from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The journal directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FileDiskError),
    /// The journal was rejected, so the replica must not vote.
    #[error("the journal in {} was rejected, so this replica does not vote: {error}", folder.display())]
    Journal {
        /// The journal directory.
        folder: PathBuf,
        /// The reason the journal was rejected.
        error: HistoryOpenError,
    },
    /// The journal of a new epoch cannot be written.
    #[error("cannot initialise the journal in {}: {error}", folder.display())]
    NotBegun {
        /// The journal directory.
        folder: PathBuf,
        /// The error from writing the journal.
        error: JournalError,
    },
}

/// A replica's consensus state, recovered from its journal and ready to run.
#[derive(Debug)]
pub struct OpenedConsensus<D = FileDisk> {
    pub(super) core: Core,
    pub(super) history: ConsensusHistory<D>,
    pub(super) one_honest: usize,
    pub(super) me: ReplicaIndex,
    pub(super) peers: Vec<ReplicaIndex>,
    pub(super) keeps_formats_1: bool,
}

/// Opens the journal in `directory` and recovers the replica's consensus state from it.
///
/// # Errors
/// Returns [`StartError`] if the journal cannot be used. The replica must then not take part in consensus.
pub fn open(
    config: Config,
    directory: &Path,
    salt: Salt,
) -> Result<(OpenedConsensus, RecoveredHistory), StartError> {
    let disk = FileDisk::open(directory)?;
    let key = config.key.public().id();
    let identity = JournalIdentity { cluster: config.committee.cluster(), key };
    let journal = JournalConfig { identity, salt, segment_bytes: SEGMENT_BYTES };
    // Any f + 1 replicas include an honest one.
    let one_honest = config.committee.size().weak_quorum();
    let me = config.me;
    let peers = config.committee.replicas().filter(|peer| *peer != me).collect();
    let opened = ConsensusHistory::open(disk, journal, config);
    let (history, core, recovered) =
        opened.map_err(|error| StartError::Journal { folder: directory.to_owned(), error })?;
    Ok((OpenedConsensus { core, history, one_honest, me, peers, keeps_formats_1: false }, recovered))
}

/// Serves read requests for the journal of a finished epoch until all request senders are dropped. The
/// journal is opened on the first request. This function blocks the thread. It returns early, with a warning,
/// if the journal cannot be opened.
pub fn serve_past_epoch_reads(
    config: &Config,
    directory: &Path,
    salt: Salt,
    mut requests: mpsc::Receiver<ConsensusRequest>,
) {
    let mut opened_history = None;
    while let Some(request) = requests.blocking_recv() {
        if opened_history.is_none() {
            match open(config.clone(), directory, salt) {
                Ok((OpenedConsensus { history, .. }, _)) => opened_history = Some(history),
                Err(error) => {
                    tracing::warn!(
                        target: LOG_TARGET, %error, "cannot read the journal of the previous epoch"
                    );
                    return;
                }
            }
        }
        let Some(history) = &opened_history else { return };
        // Ignore send errors: the requester may have dropped its receiver.
        match request {
            ConsensusRequest::ReadBase { for_height, answer } => {
                drop(answer.send(history.checkpoint_record_for(for_height)));
            }
            ConsensusRequest::Read { above, answer } => drop(answer.send(history.read_blocks_above(above))),
            // The epoch has ended, so everything but a read is ignored.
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

/// Initialises the journal of an epoch with the epoch's initial state (rule CONS-E3). A journal that is
/// already initialised is left unchanged.
///
/// # Errors
/// Returns the same errors as [`open`], or [`StartError::NotBegun`] if the journal cannot be written.
pub fn init_journal(
    config: Config,
    directory: &Path,
    salt: Salt,
    state: StateSnapshot,
) -> Result<(), StartError> {
    // No application is running that could replay the recovered history, so that is dropped.
    let (OpenedConsensus { mut core, mut history, .. }, _) = open(config, directory, salt)?;
    let to_start_error = |error| StartError::NotBegun { folder: directory.to_owned(), error };
    // The core never rejects this input. It ignores a snapshot that is not the epoch's initial state.
    let _ = core.handle(Millis::ZERO, Input::Begin(state));
    // Only the checkpoint needs to be written. No network or application is running for the other outputs.
    while let Some(output) = core.poll_output() {
        if let Output::Install { checkpoint, snapshot, restated } = output {
            history.install(checkpoint, &snapshot, &restated).map_err(to_start_error)?;
        }
    }
    Ok(())
}

impl OpenedConsensus {
    /// Restricts messages and journal records to the formats that every release can read. Proposals then
    /// carry full blocks instead of [references to batches](quorate_consensus::batches), and the journal does
    /// not use its fast hash.
    #[must_use]
    pub fn restrict_to_format_1(self) -> Self {
        Self { keeps_formats_1: true, ..self }
    }

    /// Writes batches of commands to the journal when they arrive, which shortens the write before a vote. Releases
    /// without rules 4 cannot read such a journal.
    pub const fn write_batches_on_arrival(&mut self) {
        self.history.write_batches_on_arrival(MIN_REFERENCED_BATCH_BYTES);
    }

    /// Enables suspicions (non-binding requests for a PBFT view change). See [`Core::enable_suspicions`].
    pub fn enable_suspicions(&mut self) {
        self.core.enable_suspicions();
    }

    /// Closes the epoch with `state` as the application's final state, and syncs the journal (rule CONS-E4).
    /// Returns `None` if the journal was lost earlier, or if this replica has already signed a conflicting
    /// checkpoint.
    pub fn close(mut self, state: SnapshotId) -> Result<Option<ClosingStatement>, JournalError> {
        let closing = self.core.close(state);
        // No task is running, so only the journal records among the outputs are executed.
        while let Some(output) = self.core.poll_output() {
            if let Output::Persist(record) | Output::Append(record) = output {
                self.history.append(&record)?;
            }
        }
        self.history.sync()?;
        Ok(closing)
    }

    /// Returns the newest view in which this replica signed anything, according to the journal.
    #[must_use]
    pub fn signed_view(&self) -> View {
        self.core.signed_view()
    }

    /// Returns the newest slot in which this replica signed anything. See [`Core::signed_slot`].
    #[must_use]
    pub fn signed_slot(&self) -> Slot {
        self.core.signed_slot()
    }

    /// Returns whether the replica has closed this epoch.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.core.lost_journal_view() == Some(CLOSED_EPOCH_VIEW)
    }

    /// Returns the newest committed height.
    #[must_use]
    pub fn committed_height(&self) -> Height {
        self.core.committed_height()
    }
}
