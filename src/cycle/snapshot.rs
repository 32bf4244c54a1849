//! Serializes and restores a control cycle. A snapshot holds everything that the log determines, and nothing
//! that is local to this replica.
//!
//! A quorum signs the snapshot's digest at a checkpoint, and a replica that is far behind resumes from it. At
//! the end of an epoch, the next root comes first, in a separate chunk, so that it can be proven against the
//! certificate without the rest of the state.
//!
//! Invariant: a restored cycle handles every later command exactly like the cycle that produced the snapshot.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{io, sync::Arc};

use crate::Cycle;
use quorate_analyze::Analyzer;
use quorate_consensus::{SnapshotId, SnapshotTooLarge, StateSnapshot, limits::SNAPSHOT_CHUNK_BYTES};
use quorate_documents::{genesis::Genesis, root::VerifiedRoot};
use quorate_knowledge::fold::{ReplicatedState, RestoreError, VerifiedPlans};
use quorate_types::Digest;

/// The marker at the start of an epoch's final state. Any other state starts with its format version, which
/// is a small number.
const EPOCH_END_MARKER: [u8; 12] = *b"quorate end\0";

/// The first chunk of an epoch's final state.
#[derive(BorshSerialize, BorshDeserialize)]
struct EpochEndChunk {
    marker: [u8; 12],
    /// The envelope of the next root, exactly as it was committed.
    next: Vec<u8>,
}

/// Encodes the first chunk of an epoch's final state.
pub(crate) fn encode_end_chunk(next: Vec<u8>) -> Vec<u8> {
    borsh::to_vec(&EpochEndChunk { marker: EPOCH_END_MARKER, next }).expect("writing to memory does not fail")
}

/// Consumes and returns the next root's envelope from the start of an encoded state. Returns `None` if the
/// state does not end the epoch.
pub(crate) fn take_next_root(bytes: &mut &[u8]) -> Result<Option<Vec<u8>>, RestoreError> {
    if !bytes.starts_with(&EPOCH_END_MARKER) {
        return Ok(None);
    }
    let EpochEndChunk { next, .. } =
        EpochEndChunk::deserialize(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))?;
    Ok(Some(next))
}

impl Cycle {
    /// Returns the canonical encoding of the replicated state and the analyzer's state.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        [self.end_chunk_bytes(), self.state_bytes()].concat()
    }

    /// Returns the snapshot split into the chunks that checkpoints refer to.
    pub fn snapshot_in_chunks(&self) -> Result<StateSnapshot, SnapshotTooLarge> {
        // An epoch's final state names the next root, in a first chunk of its own. Other states have none.
        let next_root_chunk = self.end_chunk_bytes();
        let mut writer = ChunkWriter::default();
        if !next_root_chunk.is_empty() {
            writer.chunks.push(next_root_chunk.into());
        }
        borsh::to_writer(&mut writer, &(&self.state, &self.analyzer))
            .expect("writing to memory does not fail");
        writer.finish_chunk();
        StateSnapshot::from_chunks(writer.chunks)
    }

    /// Returns the snapshot's root digest, which is what a checkpoint certifies. Replicas that applied the
    /// same log get the same digest.
    #[must_use]
    pub fn snapshot_root_digest(&self) -> Digest {
        let snapshot = self.snapshot_in_chunks();
        snapshot.map_or_else(|_| Digest::of(&self.snapshot()), |snapshot| snapshot.id().root())
    }

    fn state_bytes(&self) -> Vec<u8> {
        borsh::to_vec(&(&self.state, &self.analyzer)).expect("writing to memory does not fail")
    }

    /// Returns the snapshot chunk that holds the next root if the epoch has ended, or an empty vector
    /// otherwise.
    fn end_chunk_bytes(&self) -> Vec<u8> {
        self.state.next_root().map_or_else(Vec::new, |next| encode_end_chunk(next.envelope().to_json()))
    }

    /// Installs another replica's [`Self::snapshot`], which a quorum has signed, as if this replica had
    /// applied all blocks up to it. This replica's signing records are kept. The documents that it derived
    /// before the install are discarded.
    ///
    /// # Errors
    /// Returns [`RestoreError`] if the bytes are not a snapshot of this cluster's state. The state is then
    /// unchanged.
    pub fn install(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.install_reusing(snapshot, &|_| None)
    }

    /// Replaces the replicated state and the analyzer with those in `snapshot`. The signatures of the plans
    /// in `verified` are not checked again. The cycle is unchanged if this fails.
    pub fn install_reusing(
        &mut self,
        snapshot: &[u8],
        verified: VerifiedPlans<'_>,
    ) -> Result<(), RestoreError> {
        // A snapshot holds the next root if it is an epoch's final state, then the state, then the analyzer.
        let mut rest = snapshot;
        let next = take_next_root(&mut rest)?;
        let end_chunk = &snapshot[..snapshot.len() - rest.len()];
        // An epoch starts from the final state of the previous one.
        let is_initial_state = |origin| {
            split_into_chunks(end_chunk, rest)
                .is_ok_and(|chunks| chunks.id() == SnapshotId::from_origin(origin))
        };
        let state = match (&self.previous_root, next) {
            (Some(previous_root), _) if self.committee.origin().is_some_and(is_initial_state) => {
                self.state.restore_from_previous_epoch_reusing(previous_root, &mut rest, verified)?
            }
            // Any other state that names a next root is the final state of this epoch.
            (_, Some(next)) => self.restore_final_state(&next, &mut rest)?,
            (_, None) => self.state.decode_state_reusing(&mut rest, verified)?,
        };
        let analyzer = decode_analyzer(rest, state.genesis())?;

        // Nothing can fail from here on. Discard what was derived from the old state.
        self.state = state;
        self.analyzer = analyzer;
        self.collector.set_documents_per_cycle(self.state.genesis().policies.len());
        self.collector.reset_to_cycle(self.state.cycle().number());
        self.newest_plans.clear();
        self.vetoes.clear();
        self.drop_logged_submissions();
        Ok(())
    }

    /// Restores the final state of this epoch.
    fn restore_final_state(&self, next: &[u8], state: &mut &[u8]) -> Result<ReplicatedState, RestoreError> {
        let next = VerifiedRoot::verify_successor(self.state.as_predecessor(), next)
            .map_err(|error| RestoreError::Malformed(error.to_string()))?;
        Ok(self.state.decode_state(state)?.with_next_root(next))
    }
}

/// Decodes a snapshot's analyzer, and checks that it matches the policies of that snapshot's `genesis`.
fn decode_analyzer(bytes: &[u8], genesis: &Genesis) -> Result<Analyzer, RestoreError> {
    let mut analyzer: Analyzer =
        borsh::from_slice(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))?;
    if analyzer.is_outdated(genesis) {
        // FOLD-N7, FOLD-N9: a new rules version or window length resets the detectors.
        analyzer = analyzer.renew(genesis);
    }
    if !analyzer.matches_genesis(genesis) {
        return Err(RestoreError::Unsound(
            "the snapshot's analyzer state does not match the current policies",
        ));
    }
    Ok(analyzer)
}

/// A writer that splits its input into chunks as [`StateSnapshot::from_bytes`] does, so that a large state is
/// never in memory twice.
#[derive(Default)]
struct ChunkWriter {
    chunks: Vec<Arc<[u8]>>,
    current: Vec<u8>,
}

impl ChunkWriter {
    fn finish_chunk(&mut self) {
        if !self.current.is_empty() {
            self.chunks.push(self.current.as_slice().into());
            self.current.clear();
        }
    }
}

impl io::Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(SNAPSHOT_CHUNK_BYTES - self.current.len());
        self.current.extend_from_slice(&bytes[..taken]);
        if self.current.len() == SNAPSHOT_CHUNK_BYTES {
            self.finish_chunk();
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Splits an encoded state into snapshot chunks. `end` holds the next root if the epoch has ended, and then
/// becomes a separate first chunk.
fn split_into_chunks(end: &[u8], state: &[u8]) -> Result<StateSnapshot, SnapshotTooLarge> {
    let state = StateSnapshot::from_bytes(state)?;
    if end.is_empty() {
        return Ok(state);
    }
    StateSnapshot::from_chunks([end.into()].into_iter().chain(state.chunks().iter().cloned()).collect())
}

/// Returns the snapshot's first chunk if it holds the next root, which is the case only in an epoch's final
/// snapshot.
pub(crate) fn find_epoch_end_chunk(snapshot: &StateSnapshot) -> Option<&Arc<[u8]>> {
    snapshot.chunks().first().filter(|chunk| chunk.starts_with(&EPOCH_END_MARKER))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::{ChunkWriter, SNAPSHOT_CHUNK_BYTES, StateSnapshot};

    #[test]
    fn a_streamed_state_has_the_same_chunks_as_one_that_is_split_afterwards() {
        for length in [1, SNAPSHOT_CHUNK_BYTES, 2 * SNAPSHOT_CHUNK_BYTES + 7] {
            let bytes: Vec<u8> = (0..=250).cycle().take(length).collect();
            let mut writer = ChunkWriter::default();
            bytes.chunks(100_003).for_each(|part| writer.write_all(part).expect("it is in memory"));
            writer.finish_chunk();
            assert!(
                writer.chunks == StateSnapshot::from_bytes(&bytes).expect("it is small").chunks(),
                "{length} bytes"
            );
        }
    }
}
