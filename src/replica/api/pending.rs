//! Tracks, per signer, the documents submitted through this replica's API that are waiting to be ordered. It
//! does not validate them.
//!
//! Invariant: at most [`MAX_PENDING_PER_TARGET`] documents are pending per signer, kind and target, and at
//! most [`MAX_PENDING_PER_SIGNER`] per signer and kind.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::SubmissionKind;
use quorate_types::{Digest, KeyId, TargetId};

/// The maximum number of pending documents per signer, kind and target. An agent sends its receipts
/// sequentially and a CLI command sends one request, so this covers several seconds of either. It takes
/// sixteen keys at this limit to reach the queue capacity of 256.
pub(super) const MAX_PENDING_PER_TARGET: usize = 16;

/// The maximum number of pending documents per signer and kind, across all targets. An agent applies about
/// this many plans in a few seconds, and it is 1/32 of the consensus queue's capacity.
pub(super) const MAX_PENDING_PER_SIGNER: usize = 512;

/// The number of recently ordered commands that are kept to detect duplicates. When a client sends the same
/// command to all replicas, the copies arrive within seconds, and a replica orders far fewer commands than
/// this per minute.
const MAX_RECENT_COMMANDS: usize = 4_096;

/// The unit to which a quota of pending documents applies: a document kind and a signer's key ID.
type SignerQuotaKey = (SubmissionKind, KeyId);

/// The set of documents waiting to be ordered. Clones share the same set.
#[derive(Clone, Debug, Default)]
pub struct PendingDocuments(Arc<Mutex<PendingDocumentTable>>);

#[derive(Debug, Default)]
struct PendingDocumentTable {
    /// The signer and target of each pending document, by command digest.
    waiting: BTreeMap<Digest, (SignerQuotaKey, Option<TargetId>)>,
    /// For each signer, the target of each of its pending documents.
    targets_by_signer: BTreeMap<SignerQuotaKey, Vec<Option<TargetId>>>,
    ordered: BTreeSet<Digest>,
    /// The digests in `ordered`, oldest first.
    order: VecDeque<Digest>,
}

/// The result of trying to add a document to the pending set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PendingAdmission {
    /// The document was added and now holds a quota slot.
    Entered,
    /// The document is already pending.
    Waits,
    /// The document was already ordered.
    Ordered,
    /// The signer has reached its quota of pending documents. The value is the number of documents that it
    /// has pending.
    Full(usize),
}

impl PendingDocuments {
    /// Reserves a slot in the signer's quota for the command with this digest, and returns `Entered`. It
    /// reserves nothing if the command is already pending (`Waits`) or committed (`Ordered`), or if the quota
    /// is `Full`.
    pub(super) fn reserve(
        &self,
        signer: SignerQuotaKey,
        target: Option<TargetId>,
        digest: Digest,
    ) -> PendingAdmission {
        let mut table = self.lock_table();
        if table.waiting.contains_key(&digest) {
            return PendingAdmission::Waits;
        }
        if table.ordered.contains(&digest) {
            return PendingAdmission::Ordered;
        }
        let targets = table.targets_by_signer.entry(signer).or_default();
        let pending_for_target = targets.iter().filter(|other| **other == target).count();
        if pending_for_target >= MAX_PENDING_PER_TARGET || targets.len() >= MAX_PENDING_PER_SIGNER {
            return PendingAdmission::Full(targets.len());
        }
        targets.push(target.clone());
        table.waiting.insert(digest, (signer, target));
        PendingAdmission::Entered
    }

    pub(super) fn is_ordered(&self, digest: &Digest) -> bool {
        self.lock_table().ordered.contains(digest)
    }

    /// Releases this command's quota slot, if it holds one.
    pub(super) fn release(&self, digest: &Digest) {
        self.lock_table().release(digest);
    }

    /// Marks these commands as ordered and releases their slots, regardless of which replica received them.
    pub fn mark_ordered(&self, digests: impl IntoIterator<Item = Digest>) {
        let mut table = self.lock_table();
        for digest in digests {
            table.release(&digest);
            // Keep the newest digests, so that late copies of these commands are recognized as duplicates.
            if table.ordered.insert(digest) {
                table.order.push_back(digest);
            }
            if table.order.len() > MAX_RECENT_COMMANDS
                && let Some(oldest) = table.order.pop_front()
            {
                table.ordered.remove(&oldest);
            }
        }
    }

    /// Releases all quota slots. Call this after the replica skips blocks, because it cannot know which
    /// pending commands they contained.
    pub fn clear(&self) {
        let mut table = self.lock_table();
        table.waiting.clear();
        table.targets_by_signer.clear();
    }

    fn lock_table(&self) -> MutexGuard<'_, PendingDocumentTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PendingDocumentTable {
    /// Removes a pending document, and frees its slot in its signer's quota.
    fn release(&mut self, digest: &Digest) {
        let Some((signer, target)) = self.waiting.remove(digest) else { return };
        if let Some(targets) = self.targets_by_signer.get_mut(&signer)
            && let Some(index) = targets.iter().position(|other| *other == target)
        {
            targets.swap_remove(index);
            if targets.is_empty() {
                self.targets_by_signer.remove(&signer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Digest, MAX_PENDING_PER_SIGNER, PendingAdmission, PendingDocuments, SubmissionKind, TargetId,
    };

    #[test]
    fn a_key_with_many_targets_has_a_larger_but_bounded_quota() {
        let waiting = PendingDocuments::default();
        let digest = |number: usize| Digest::of(&number.to_le_bytes());
        let enter = |number: usize| {
            waiting.reserve(
                (SubmissionKind::Receipt, Digest::ZERO),
                TargetId::new(number.to_string()).ok(),
                digest(number),
            )
        };
        assert!((1..=MAX_PENDING_PER_SIGNER).all(|number| enter(number) == PendingAdmission::Entered));
        assert_eq!(enter(0), PendingAdmission::Full(MAX_PENDING_PER_SIGNER));
        waiting.mark_ordered([digest(7)]);
        assert_eq!(enter(0), PendingAdmission::Entered);
    }
}
