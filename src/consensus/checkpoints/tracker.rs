//! Tracks checkpoints in progress (rules CONS-K1, CONS-K2): the heights that are due, the local state at
//! each, the votes received, the certificates not yet compared with the local state, and when to resend the
//! local vote.
//!
//! The tracker does not sign or send anything. Invariants: its memory is bounded by the committee size and
//! [`crate::limits`]. Each checkpoint becomes stable at most once, in increasing order of height.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    checkpoint::{Checkpoint, CheckpointCertificate, CheckpointVote, StableCheckpoint},
    continuing_members::{ContinuingMembers, EpochEnd},
    snapshot::SnapshotId,
};
use crate::{
    CommittedBlock,
    limits::{
        CHECKPOINT_RESEND_INTERVAL, KEPT_CHECKPOINT_VOTES, MAX_CHECKPOINT_RESENDS, MAX_OPEN_CHECKPOINTS,
    },
    voting::certificate::{QuorumCertificate, TallyOutcome, Verified},
};
use quorate_types::{CommitteeSize, Height, Millis, ReplicaIndex, View};

#[derive(Clone, Debug)]
pub(crate) struct CheckpointTracker {
    size: CommitteeSize,
    interval: u64,
    /// The committed heights at which a checkpoint is due but not yet stable.
    due: BTreeMap<Height, PendingCheckpoint>,
    /// The newest checkpoint votes of each replica, including this one.
    votes: BTreeMap<ReplicaIndex, BTreeMap<Height, Verified<CheckpointVote>>>,
    /// Certificates that have not yet been compared with the local state.
    certified: BTreeMap<Height, Verified<CheckpointCertificate>>,
    stable: Option<Verified<StableCheckpoint>>,
    /// The replicas whose vote for the newest stable checkpoint has been received.
    stable_voters: BTreeSet<ReplicaIndex>,
    /// The height at which the application last replaced its state with a snapshot.
    installed: Height,
    /// The highest height at which the certified state differed from the local state. Cleared once a snapshot
    /// at or above that height is installed.
    diverged: Option<Height>,
    resend: Option<VoteRetransmission>,
}

/// The retransmission state of this replica's newest vote, while its height has no certificate.
#[derive(Clone, Copy, Debug)]
struct VoteRetransmission {
    height: Height,
    sent: u32,
    due: Millis,
}

#[derive(Clone, Debug)]
struct PendingCheckpoint {
    /// The view of the checkpoint's block.
    view: View,
    qc: QuorumCertificate,
    state: Option<SnapshotId>,
    /// Set for the final checkpoint of an epoch: the replicas that stay in the next committee. Enough of them
    /// must sign the certificate.
    continuing_members: Option<ContinuingMembers>,
}

/// The result of comparing a checkpoint certificate with the local state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CheckpointOutcome {
    /// The certified state matches the local state. The `bool` is `true` if the application must still
    /// install this checkpoint, because its state diverged at an earlier one.
    Stable(Verified<StableCheckpoint>, bool),
    /// The states differ. The second field is the local state.
    Diverged(Verified<StableCheckpoint>, SnapshotId),
}

impl CheckpointTracker {
    pub(crate) const fn new(size: CommitteeSize, interval: u64) -> Self {
        Self {
            size,
            interval,
            due: BTreeMap::new(),
            votes: BTreeMap::new(),
            certified: BTreeMap::new(),
            stable: None,
            stable_voters: BTreeSet::new(),
            installed: Height::ZERO,
            diverged: None,
            resend: None,
        }
    }

    /// Returns the newest checkpoint whose certified state matches the local state.
    pub(crate) const fn stable_checkpoint(&self) -> Option<&Verified<StableCheckpoint>> {
        self.stable.as_ref()
    }

    /// Returns the numbers of pending checkpoints, checkpoint votes and certificates that are stored.
    #[cfg(test)]
    pub(crate) fn stored_counts(&self) -> (usize, usize, usize) {
        (self.due.len(), self.votes.values().map(BTreeMap::len).sum(), self.certified.len())
    }

    fn stable_height(&self) -> Height {
        self.stable.as_ref().map_or(Height::ZERO, |stable| stable.get().height())
    }

    /// Returns whether a checkpoint at `height` can still become stable. Peers may vote for any height,
    /// because the application chooses an epoch's last height (rule CONS-E2).
    fn can_become_stable(&self, height: Height) -> bool {
        self.interval > 0 && height > self.stable_height()
    }

    /// Records a committed block, and schedules a checkpoint if its height is a multiple of the interval.
    pub(crate) fn record_commit(&mut self, committed: &CommittedBlock) {
        if committed.block.height().number().is_multiple_of(self.interval) {
            self.schedule_checkpoint(committed);
        }
    }

    /// Schedules a checkpoint at this block, for which the application will supply its state. Does nothing if
    /// that checkpoint can no longer become stable.
    pub(crate) fn schedule_checkpoint(&mut self, committed: &CommittedBlock) {
        let height = committed.block.height();
        let view = committed.block.view();
        if self.can_become_stable(height) {
            let qc = committed.certificate.clone();
            self.due.entry(height).or_insert_with(|| PendingCheckpoint {
                view,
                qc,
                state: None,
                continuing_members: None,
            });
            keep_newest(&mut self.due, MAX_OPEN_CHECKPOINTS);
        }
    }

    /// Schedules the final checkpoint of the epoch (rule CONS-E2).
    pub(crate) fn schedule_final_checkpoint(&mut self, end: EpochEnd) {
        let height = end.last.block.height();
        self.schedule_checkpoint(&end.last);
        if let Some(due) = self.due.get_mut(&height) {
            due.continuing_members = Some(end.heirs);
            // Votes may have arrived already, and the certificate must now include all of them.
            self.certify(height);
        }
    }

    /// Returns whether enough members of the next committee have signed the certificate of an epoch's final
    /// checkpoint. Returns `true` for any other checkpoint.
    fn has_required_signers(&self, certificate: &CheckpointCertificate) -> bool {
        let due = self.due.get(&certificate.checkpoint.height);
        due.and_then(|due| due.continuing_members.as_ref())
            .is_none_or(|heirs| heirs.have_enough_signatures(certificate))
    }

    /// Records the application state after a committed block, and returns the checkpoint to sign. Returns
    /// `None` in three cases: no checkpoint is due at `height`, a state is already recorded for that height,
    /// or the application has not yet installed the latest snapshot. `installed` is the height of the last
    /// snapshot that the application had loaded.
    pub(crate) fn record_state(
        &mut self,
        height: Height,
        state: SnapshotId,
        installed: Height,
    ) -> Option<Checkpoint> {
        if installed != self.installed {
            return None;
        }
        let due = self.due.get_mut(&height).filter(|due| due.state.is_none())?;
        due.state = Some(state);
        Some(Checkpoint { height, view: due.view, block: due.qc.block, state })
    }

    /// Returns whether a vote is worth verifying: its checkpoint can still become stable, it is not stored
    /// yet, and it is recent enough to be kept.
    pub(crate) fn is_new_vote(&self, vote: &CheckpointVote) -> bool {
        let height = vote.checkpoint.height;
        if !self.can_become_stable(height) {
            return false;
        }
        let Some(stored_by_height) = self.votes.get(&vote.voter) else { return true };
        if let Some(stored) = stored_by_height.get(&height) {
            // A different vote for the same height may be evidence of equivocation.
            return stored.get() != vote;
        }
        // Only the newest votes of each replica are kept.
        let has_capacity = stored_by_height.len() < KEPT_CHECKPOINT_VOTES;
        has_capacity || stored_by_height.keys().next().is_some_and(|oldest| *oldest < height)
    }

    /// Stores a new checkpoint vote, and creates the certificate if it completes a quorum. Returns whether
    /// the vote was added, or repeats or contradicts the voter's earlier one for that height.
    pub(crate) fn count_vote(&mut self, vote: Verified<CheckpointVote>) -> TallyOutcome {
        let height = vote.get().checkpoint.height;
        let votes_of_voter = self.votes.entry(vote.get().voter).or_default();
        match votes_of_voter.get(&height) {
            Some(known) if known.get().checkpoint == vote.get().checkpoint => return TallyOutcome::Duplicate,
            Some(_) => return TallyOutcome::Contradiction,
            None => {}
        }
        votes_of_voter.insert(height, vote);
        keep_newest(votes_of_voter, KEPT_CHECKPOINT_VOTES);
        self.certify(height);
        TallyOutcome::Added
    }

    pub(crate) fn vote_of(&self, voter: ReplicaIndex, height: Height) -> Option<&CheckpointVote> {
        self.votes.get(&voter)?.get(&height).map(Verified::get)
    }

    /// Creates the certificate for a height once a quorum has voted for the same checkpoint.
    fn certify(&mut self, height: Height) {
        let mut by_checkpoint: BTreeMap<&Checkpoint, Vec<&CheckpointVote>> = BTreeMap::new();
        for vote in self.votes.values().filter_map(|kept| kept.get(&height)) {
            by_checkpoint.entry(&vote.get().checkpoint).or_default().push(vote.get());
        }
        let quorum = self.size.quorum();
        let Some((checkpoint, votes)) = by_checkpoint.into_iter().find(|(_, votes)| votes.len() >= quorum)
        else {
            return;
        };
        // At the end of an epoch it matters which replicas signed, so include all signatures.
        let ends_epoch = self.due.get(&height).is_some_and(|due| due.continuing_members.is_some());
        let signature_count = if ends_epoch { votes.len() } else { quorum };
        let signatures =
            votes.iter().take(signature_count).map(|vote| (vote.voter, vote.signature)).collect();
        let certificate = CheckpointCertificate { checkpoint: *checkpoint, signatures };
        self.store_certificate(Verified::new_unchecked(certificate));
    }

    pub(crate) fn needs_certificate(&self, height: Height) -> bool {
        let known = self.certified.get(&height);
        self.can_become_stable(height) && known.is_none_or(|known| !self.has_required_signers(known.get()))
    }

    pub(crate) fn store_certificate(&mut self, certificate: Verified<CheckpointCertificate>) {
        let height = certificate.get().checkpoint.height;
        if self.needs_certificate(height) {
            self.certified.insert(height, certificate);
            keep_newest(&mut self.certified, MAX_OPEN_CHECKPOINTS);
        }
    }

    /// Returns the height at which the application last replaced its state with a snapshot.
    pub(crate) const fn installed_height(&self) -> Height {
        self.installed
    }

    /// Records that the application installs the snapshot at `height`, and discards the states that it
    /// reported earlier.
    pub(crate) fn record_install(&mut self, height: Height) {
        self.installed = height;
        self.diverged = self.diverged.filter(|diverged| *diverged > height);
        self.due.values_mut().for_each(|due| due.state = None);
    }

    /// Returns whether to resend this replica's vote for `height` now. The vote is resent a limited number of
    /// times while there is no certificate.
    pub(crate) fn should_resend(&mut self, height: Height, now: Millis) -> bool {
        // The checkpoint no longer awaits a certificate, or the state that was voted for has been discarded.
        if self.due.get(&height).is_none_or(|pending| pending.state.is_none()) {
            self.resend = None;
            return false;
        }
        let next_due = now.plus(CHECKPOINT_RESEND_INTERVAL);
        match &mut self.resend {
            Some(resend) if resend.height == height => {
                let is_due = now >= resend.due && resend.sent < MAX_CHECKPOINT_RESENDS;
                if is_due {
                    *resend = VoteRetransmission { height, sent: resend.sent + 1, due: next_due };
                }
                is_due
            }
            Some(_) | None => {
                // This is a new vote, so only start its timer.
                self.resend = Some(VoteRetransmission { height, sent: 0, due: next_due });
                false
            }
        }
    }

    /// Returns when the vote should next be resent.
    pub(crate) fn resend_deadline(&self) -> Option<Millis> {
        self.resend.filter(|resend| resend.sent < MAX_CHECKPOINT_RESENDS).map(|resend| resend.due)
    }

    /// Returns whether a peer that voted for `height` lacks the stable checkpoint, because it is behind or is
    /// repeating its vote.
    pub(crate) fn peer_lacks_stable_checkpoint(&mut self, from: ReplicaIndex, height: Height) -> bool {
        let stable = self.stable_height();
        if height != stable || stable == Height::ZERO {
            return height < stable;
        }
        // A first vote may just be late. A peer repeats its vote only while it has no certificate.
        let is_first_vote = self.stable_voters.insert(from);
        !is_first_vote
    }

    /// Compares the certified state with the local state, at the lowest checkpoint height for which both are
    /// known. The checkpoint becomes stable if they match. Returns `None` if there is no such height. The
    /// certificate of an epoch's last checkpoint is skipped while it lacks required signers.
    pub(crate) fn compare_next_certificate(&mut self) -> Option<CheckpointOutcome> {
        let comparable = self.certified.iter().find_map(|(height, certificate)| {
            let own_checkpoint = self.due.get(height)?;
            // An epoch's last checkpoint also needs the signatures of enough members of the next committee.
            if !self.has_required_signers(certificate.get()) {
                return None;
            }
            let own_state = own_checkpoint.state?;
            Some((*height, certificate.get().clone(), own_checkpoint.qc.clone(), own_state))
        });
        let (height, certificate, qc, own_state) = comparable?;
        self.due.remove(&height);
        self.certified.remove(&height);
        let certified_state = certificate.checkpoint.state;
        let stable = Verified::new_unchecked(StableCheckpoint { certificate, qc });
        if certified_state != own_state {
            self.diverged = self.diverged.max(Some(height));
            return Some(CheckpointOutcome::Diverged(stable, own_state));
        }
        self.set_stable(stable.clone());
        // An application that diverged at an earlier checkpoint must reload its state from this one.
        let must_reload = self.diverged.is_some();
        Some(CheckpointOutcome::Stable(stable, must_reload))
    }

    /// Makes this the newest stable checkpoint, and drops the scheduled checkpoints, certificates and votes
    /// at or below its height. Does nothing unless it is higher than the current one.
    pub(crate) fn set_stable(&mut self, stable: Verified<StableCheckpoint>) {
        let height = stable.get().height();
        if height <= self.stable_height() {
            return;
        }
        self.stable = Some(stable);
        // Remember who has voted for this checkpoint, to recognize a repeated vote later.
        let voters = self.votes.iter().filter(|(_, votes_of_voter)| votes_of_voter.contains_key(&height));
        self.stable_voters = voters.map(|(voter, _)| *voter).collect();
        self.due.retain(|kept_height, _| *kept_height > height);
        self.certified.retain(|kept_height, _| *kept_height > height);
        for votes_of_voter in self.votes.values_mut() {
            votes_of_voter.retain(|kept_height, _| *kept_height > height);
        }
    }
}

/// Drops the lowest heights until at most `most` entries remain.
fn keep_newest<T>(map: &mut BTreeMap<Height, T>, most: usize) {
    while map.len() > most {
        map.pop_first();
    }
}
