//! The queue of standby roots, which owners sign in advance to switch the consensus protocol. Each root waits
//! until the cluster-wide threat level calls for its protocol (rules COND-T3, COND-T4).
//!
//! The caller ends the epoch. Invariant: each root succeeds the previous one in the queue, and the first
//! succeeds the current root.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::{conduct::StandbyRootSummary, fold::epoch_context::EpochContext, log::refusal::RootRefusal};
use quorate_documents::root::{Root, RootError, VerifiedRoot};
use quorate_types::{Committee, Digest, Envelope, Millis, Protocol, UnixMillis};

/// The maximum number of queued standby roots, which are signed in advance to switch the consensus protocol.
/// It is enough to switch and switch back four times.
const MAX_PRESIGNED_ROOTS: usize = 8;

/// Returns whether the envelope contains a standby root: one that is signed in advance to switch the
/// consensus protocol later. Signatures are not verified.
#[must_use]
pub fn contains_standby_root(envelope: &[u8]) -> bool {
    let root = |envelope: Envelope| serde_json::from_slice::<Root>(envelope.unverified_body()).ok();
    Envelope::from_json(envelope).ok().and_then(root).is_some_and(|root| root.standby)
}

/// The roots that owners have signed in advance, each of which only switches the consensus protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct PresignedRootQueue {
    /// The queued roots, each with its envelope.
    waiting: Vec<(StandbyRootSummary, Vec<u8>)>,
    /// The time at which a queued root last ended an epoch and switched the consensus protocol.
    last_switch: Option<UnixMillis>,
}

impl PresignedRootQueue {
    pub(super) fn iter(&self) -> impl Iterator<Item = StandbyRootSummary> {
        self.waiting.iter().map(|(root, _)| *root)
    }

    /// Checks that a new standby root (signed in advance to switch the consensus protocol) can be queued.
    /// `verify` verifies the new root against its predecessor: the last queued root, or the current root if
    /// the queue is empty.
    pub(super) fn check(
        &self,
        in_force: EpochContext<'_>,
        verify: impl FnOnce(EpochContext<'_>) -> Result<VerifiedRoot, RootRefusal>,
    ) -> Result<StandbyRootSummary, RootRefusal> {
        if self.waiting.len() >= MAX_PRESIGNED_ROOTS {
            return Err(RootRefusal::Standby(
                "the maximum number of standby roots (roots signed in advance) is already queued",
            ));
        }
        let not_verified = |error: RootError| RootRefusal::NotVerified(error.to_string());
        let last = match self.waiting.last() {
            Some((_, envelope)) => Some(VerifiedRoot::verify_pinned(envelope).map_err(not_verified)?),
            None => None,
        };
        let predecessor = last.as_ref().map_or(in_force, |last| EpochContext {
            operators: last.operators(),
            committee: last.committee(),
            ..in_force
        });
        let next = verify(predecessor)?;
        let committee = next.committee();
        check_only_protocol_changes(&next, predecessor)?;
        Ok(StandbyRootSummary {
            epoch: committee.epoch(),
            protocol: committee.protocol(),
            digest: committee.root(),
        })
    }

    pub(super) fn push(&mut self, root: StandbyRootSummary, envelope: &[u8]) {
        self.waiting.push((root, envelope.to_vec()));
    }

    /// Returns the envelope of the first queued root, if it switches to the `recommended` protocol and at
    /// least `pause` has passed since the last switch.
    pub(super) fn root_to_activate(
        &self,
        recommended: Protocol,
        now: UnixMillis,
        pause: Millis,
    ) -> Option<&[u8]> {
        let (root, envelope) = self.waiting.first()?;
        let is_cooldown_over = self.last_switch.is_none_or(|switched| now.since(switched) >= pause);
        (root.protocol == recommended && is_cooldown_over).then_some(envelope)
    }

    pub(super) const fn record_protocol_switch(&mut self, now: UnixMillis) {
        self.last_switch = Some(now);
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Updates the queue of pre-signed roots after the root with digest `begun` has started the next epoch.
    /// If that root was first in the queue, removes it and returns `true`. Otherwise clears the queue and
    /// returns `false`.
    pub(super) fn start_next_epoch(&mut self, begun: Digest) -> bool {
        let is_first = self.waiting.first().is_some_and(|(root, _)| root.digest == begun);
        if is_first {
            self.waiting.remove(0);
        } else {
            self.waiting.clear();
        }
        is_first
    }
}

/// Checks that a standby root switches to another usable protocol. It takes effect unattended, so it may not
/// change the replicas or the rules, nor be a recovery.
fn check_only_protocol_changes(
    next: &VerifiedRoot,
    predecessor: EpochContext<'_>,
) -> Result<(), RootRefusal> {
    let committee = next.committee();
    let keys = |committee: &Committee| Vec::from_iter(committee.iter().map(|(_, key)| *key));
    let has_same_replicas = keys(committee) == keys(predecessor.committee);
    let has_same_rules = next.root().rules == Some(predecessor.genesis.rules.number());
    if !has_same_replicas || !has_same_rules || next.root().recovery.is_some() {
        return Err(RootRefusal::Standby("it must have the same replicas and rules as the previous root"));
    }
    if committee.protocol() == predecessor.committee.protocol() {
        return Err(RootRefusal::Standby("it must use a different protocol from the previous root"));
    }
    if committee.protocol() == Protocol::ChainedHotStuff {
        return Err(RootRefusal::Standby(
            "the root would never take effect, because no threat level recommends its consensus \
                 protocol",
        ));
    }
    Ok(())
}
