//! A control cycle as bytes, and back: everything that equal logs make equal, and nothing of this replica's own.
//!
//! It is what a quorum signs by its digest at a checkpoint, and what a replica that is far behind goes on from. At an epoch's end
//! the root that follows stands before all else, in a chunk of its own: so whoever knows the certificate can be shown it alone.
//! Invariant: a cycle that was restored does with every later command what the one does that gave the bytes.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{io, sync::Arc};

use crate::Cycle;
use quorate_analyze::Analyzer;
use quorate_consensus::{Snapshot, SnapshotId, SnapshotTooLarge, limits::SNAPSHOT_CHUNK_BYTES};
use quorate_documents::root::VerifiedRoot;
use quorate_knowledge::fold::{RestoreError, State};
use quorate_types::Digest;

/// How the state at an epoch's end begins. Any other begins with the small number of its form.
const END: [u8; 12] = *b"quorate end\0";

/// The first chunk of that state.
#[derive(BorshSerialize, BorshDeserialize)]
struct End {
    mark: [u8; 12],
    /// The envelope of the root that follows, as it was ordered.
    next: Vec<u8>,
}

/// The chunk that the state at an epoch's end begins with.
pub(crate) fn end_of(next: Vec<u8>) -> Vec<u8> {
    borsh::to_vec(&End { mark: END, next }).expect("writing to memory does not fail")
}

/// Takes the root that follows off the bytes of a state; `None` when the epoch went on.
pub(crate) fn take_next(bytes: &mut &[u8]) -> Result<Option<Vec<u8>>, RestoreError> {
    if !bytes.starts_with(&END) {
        return Ok(None);
    }
    let End { next, .. } =
        End::deserialize(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))?;
    Ok(Some(next))
}

impl Cycle {
    /// The replicated state and the running state of analysis, as canonical bytes.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        [self.end(), self.state_bytes()].concat()
    }

    /// The same in chunks, as checkpoints name it.
    ///
    /// # Errors
    /// [`SnapshotTooLarge`].
    ///
    /// # Panics
    /// Never: writing to memory does not fail.
    pub fn snapshot_in_chunks(&self) -> Result<Snapshot, SnapshotTooLarge> {
        let end = self.end();
        let mut writer = ChunkWriter::default();
        writer.chunks.extend((!end.is_empty()).then(|| end.into()));
        borsh::to_writer(&mut writer, &(&self.state, &self.analyzer))
            .expect("writing to memory does not fail");
        writer.finish_chunk();
        Snapshot::of_chunks(writer.chunks)
    }

    /// The root of the snapshot: what a checkpoint certifies of it, and equal where equal logs were folded.
    #[must_use]
    pub fn root(&self) -> Digest {
        let snapshot = self.snapshot_in_chunks();
        snapshot.map_or_else(|_| Digest::of(&self.snapshot()), |snapshot| snapshot.id().root())
    }

    fn state_bytes(&self) -> Vec<u8> {
        borsh::to_vec(&(&self.state, &self.analyzer)).expect("writing to memory does not fail")
    }

    /// The first chunk of a state that ends an epoch; empty for any other.
    fn end(&self) -> Vec<u8> {
        self.state.next_root().map_or_else(Vec::new, |next| end_of(next.envelope().to_json()))
    }

    /// Goes on from another replica's [`Self::snapshot`], which a quorum has signed, as if this one had folded the
    /// blocks up to there. What this replica itself signed stays known; what was derived meanwhile is not.
    ///
    /// # Errors
    /// [`RestoreError`] when the bytes are not a snapshot of this cluster's state; nothing changes then.
    pub fn install(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let mut rest = snapshot;
        let next = take_next(&mut rest)?;
        let end = &snapshot[..snapshot.len() - rest.len()];
        let begins = |origin| in_chunks(end, rest).is_ok_and(|it| it.id() == SnapshotId::of_origin(origin));
        let state = match (&self.before, next) {
            (Some(before), _) if self.committee.origin().is_some_and(begins) => {
                self.state.begun(before, &mut rest)?
            }
            (_, Some(next)) => self.restored_end(&next, &mut rest)?,
            (_, None) => self.state.restored(&mut rest)?,
        };
        let mut analyzer: Analyzer =
            borsh::from_slice(rest).map_err(|error| RestoreError::Malformed(error.to_string()))?;
        if analyzer.is_outdated(state.genesis()) {
            analyzer = Analyzer::new(state.genesis()); // FOLD-N7, FOLD-N9
        }
        if !analyzer.fits(state.genesis()) {
            return Err(RestoreError::Unsound("its analysis is not by the policies in force"));
        }
        (self.state, self.analyzer) = (state, analyzer);
        self.collector.expect(self.state.genesis().policies.len());
        self.collector.begin_after(self.state.cycle().number());
        self.forget_logged();
        Ok(())
    }

    /// The state at this epoch's end.
    fn restored_end(&self, next: &[u8], state: &mut &[u8]) -> Result<State, RestoreError> {
        let next = VerifiedRoot::following(self.state.before(), next)
            .map_err(|error| RestoreError::Malformed(error.to_string()))?;
        Ok(self.state.restored(state)?.ended_by(next))
    }
}

/// A writer that cuts its input as [`Snapshot::of`] does, so that a large state is never in memory twice.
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

/// A state in chunks. What stands before it at an epoch's end has one of its own.
fn in_chunks(end: &[u8], state: &[u8]) -> Result<Snapshot, SnapshotTooLarge> {
    let state = Snapshot::of(state)?;
    if end.is_empty() {
        return Ok(state);
    }
    Snapshot::of_chunks([end.into()].into_iter().chain(state.chunks().iter().cloned()).collect())
}

/// The chunk that the ended state of a snapshot begins with, if it is one.
pub(crate) fn end_chunk(snapshot: &Snapshot) -> Option<&Arc<[u8]>> {
    snapshot.chunks().first().filter(|chunk| chunk.starts_with(&END))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::{ChunkWriter, SNAPSHOT_CHUNK_BYTES, Snapshot};

    #[test]
    fn a_streamed_state_has_the_same_chunks_as_one_that_is_cut_afterwards() {
        for length in [1, SNAPSHOT_CHUNK_BYTES, 2 * SNAPSHOT_CHUNK_BYTES + 7] {
            let bytes: Vec<u8> = (0..=250).cycle().take(length).collect();
            let mut writer = ChunkWriter::default();
            bytes.chunks(100_003).for_each(|part| writer.write_all(part).expect("it is in memory"));
            writer.finish_chunk();
            assert!(writer.chunks == Snapshot::of(&bytes).expect("it is small").chunks(), "{length} bytes");
        }
    }
}
