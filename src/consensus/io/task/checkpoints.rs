//! [I/O] Writes stable and installed checkpoints to the journal, and resets the application to them.

use super::{
    interface::ConsensusEvent,
    state::{ConsensusTask, LOG_TARGET, PendingOutput},
};
use quorate_consensus::{Input, SavedConsensusState, StableCheckpoint, StateSnapshot, journal::JournalError};
use quorate_disk::Disk;

impl<D: Disk> ConsensusTask<D> {
    /// Writes a stable checkpoint to the journal with the consensus state in `restated`, and notifies the
    /// application. If `reload` is set, the application diverged earlier and is reset to this checkpoint.
    ///
    /// A checkpoint that cannot be written or reloaded is only logged, because the next one can replace it.
    /// Only a failure of the journal itself is an error.
    pub(super) fn handle_stable_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
        restated: &SavedConsensusState,
        reload: bool,
    ) -> Result<(), JournalError> {
        let height = checkpoint.height();
        let is_written = self.history.write_stable_checkpoint(checkpoint.clone(), restated)?;
        if !is_written {
            tracing::warn!(
                target: LOG_TARGET,
                %height, "no checkpoint record was written to the journal at this height; the next checkpoint \
                     may write one"
            );
        }
        self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Stable(checkpoint.clone())));
        if !reload {
            return Ok(());
        }
        match self.history.reload(height) {
            Ok(Some(snapshot)) => {
                self.reset_application_to(checkpoint, snapshot);
                self.pass_local_input_to_core(Input::Reloaded(height));
            }
            Ok(None) => tracing::warn!(
                target: LOG_TARGET, %height, "the journal has no snapshot of the certified state at this height; the next \
                     checkpoint may provide one"
            ),
            Err(error) => tracing::error!(
                target: LOG_TARGET, %error, "the certified state cannot be read from the journal"
            ),
        }
        Ok(())
    }

    /// Installs a checkpoint fetched from peers and resets the application to it. `restated` is the consensus
    /// state to write to the journal with it. The application is reset even if no checkpoint record could be
    /// written.
    pub(super) fn install_checkpoint(
        &mut self,
        checkpoint: StableCheckpoint,
        snapshot: StateSnapshot,
        restated: &SavedConsensusState,
    ) -> Result<(), JournalError> {
        let is_written = self.history.install(checkpoint.clone(), &snapshot, restated)?;
        if !is_written {
            let height = checkpoint.height().number();
            tracing::error!(
                target: LOG_TARGET, height, "no checkpoint record was written to the journal for the installed checkpoint"
            );
        }
        self.reset_application_to(checkpoint, snapshot);
        Ok(())
    }

    /// Resets the application to a checkpoint, then redelivers the blocks above it that this replica has
    /// already committed. If those blocks cannot be read, the error is only logged.
    fn reset_application_to(&mut self, checkpoint: StableCheckpoint, snapshot: StateSnapshot) {
        let later_blocks = self.history.read_all_blocks_above(checkpoint.height());
        self.pending_outputs.push(PendingOutput::Event(ConsensusEvent::Installed { checkpoint, snapshot }));
        match later_blocks {
            Ok(later_blocks) => {
                let redelivered = later_blocks
                    .into_iter()
                    .map(|committed| PendingOutput::Event(ConsensusEvent::Committed(committed)));
                self.pending_outputs.extend(redelivered);
            }
            Err(error) => tracing::error!(
                target: LOG_TARGET, %error, "committed blocks cannot be read from the journal"
            ),
        }
    }
}
