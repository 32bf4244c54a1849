//! The newest history entries and pending policy changes, kept in memory for a replica without a database.
//!
//! It outlives epochs, and is refilled from the journal after a restart. Invariant: its size is bounded.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_api::on_call::PendingChange;
use quorate_config::PolicyDiff;
use quorate_cycle::{Cycle, FoldedBlock};
use quorate_documents::genesis::Genesis;
use quorate_explain::{DecisionRecorder, HistoryEntry, HistoryFilter};
use quorate_knowledge::{fold::ReplicatedState, log::change::FoldChange};
use quorate_types::{Digest, Height, UnixMillis};

/// The memory for history entries. It holds about 20,000 typical ones.
const MAX_BYTES: usize = 12 * 1024 * 1024;

#[derive(Clone, Debug, Default)]
pub(crate) struct RecentHistory(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    /// Boxed, because the queue's spare capacity would otherwise take up to as much memory as the entries.
    entries: VecDeque<Box<HistoryEntry>>,
    bytes: usize,
    height: Height,
    /// The time since which no entry is missing.
    complete_since: UnixMillis,
    /// The requests of pending policy changes, by the digest of the change. Each operator has at most one.
    changes: BTreeMap<Digest, Arc<PendingChange>>,
}

impl RecentHistory {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a block's entries, evicts the oldest beyond the size limit, and updates the requests of pending
    /// policy changes. `state` is the state after that block. A block that was already added is ignored.
    pub(crate) fn add_block(&self, folded: &FoldedBlock, entries: &[HistoryEntry], state: &ReplicatedState) {
        let mut contents = self.lock();
        let height = folded.block.height();
        // Blocks are replayed when the tasks restart, and this history outlives the tasks.
        if height <= contents.height {
            return;
        }
        // Blocks were skipped, so the history is complete only from here on.
        if height != contents.height.next() {
            contents.complete_since = state.now().unwrap_or_default();
        }
        contents.height = height;
        contents.append(entries);
        contents.update_pending_changes(&folded.changes, state);
    }

    /// Returns the newest `limit` entries that match, newest first, and the time since which none is missing.
    pub(crate) fn newest(&self, filter: &HistoryFilter, limit: usize) -> (Vec<HistoryEntry>, UnixMillis) {
        let kept = self.lock();
        let entries = kept.entries.iter().rev().map(Box::as_ref).filter(|entry| filter.matches(entry));
        (entries.take(limit).cloned().collect(), kept.complete_since)
    }

    pub(crate) fn pending_change(&self, digest: Digest) -> Option<Arc<PendingChange>> {
        self.lock().changes.get(&digest).cloned()
    }
}

pub(crate) fn new_recorder(cycle: &Cycle) -> DecisionRecorder {
    DecisionRecorder::new(cycle, |before: &Genesis, after: &Genesis| {
        PolicyDiff::compute(before, after).to_string()
    })
}

pub(crate) fn estimate_bytes(entry: &HistoryEntry) -> usize {
    let names = entry.targets.iter().chain(&entry.policies).map(|name| name.len() + size_of::<String>());
    let texts = [&entry.who, &entry.what].into_iter().chain(&entry.why).chain(&entry.diff).map(String::len);
    size_of::<HistoryEntry>() + names.chain(texts).sum::<usize>()
}

impl Contents {
    /// Appends entries, and evicts the oldest ones beyond the size limit.
    fn append(&mut self, entries: &[HistoryEntry]) {
        self.bytes += entries.iter().map(estimate_bytes).sum::<usize>();
        self.entries.extend(entries.iter().cloned().map(Box::new));
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= estimate_bytes(&oldest);
            self.complete_since = self.complete_since.max(oldest.time_ms);
        }
    }

    /// Keeps one signed request for each policy change that still waits for signatures. Only an operator's
    /// request can add one, so finished changes are dropped at the same time.
    fn update_pending_changes(&mut self, changes: &[FoldChange], state: &ReplicatedState) {
        let pending =
            || state.operator_state().policies().pending_signatures().map(|(_, signature)| signature);
        for change in changes {
            let FoldChange::OperatorRequestLogged { request, .. } = change else { continue };
            // `self.changes` is keyed by the digest of the proposed policies, which each pending signature
            // names.
            self.changes.retain(|digest, _| pending().any(|signature| signature.policies == *digest));
            if let Some(signature) = pending().find(|signature| signature.request == request.digest()) {
                self.changes
                    .insert(signature.policies, Arc::new(PendingChange::from_envelope(request.envelope())));
            }
        }
    }
}
