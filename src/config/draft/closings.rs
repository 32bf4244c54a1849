//! Recovery from an epoch that lost its quorum. A draft carries the signed statements of the replicas that
//! have closed the epoch, and these determine the state from which the next epoch starts (rules CONS-E4 and
//! FOLD-N8).
//!
//! Every entry is verified. Invariant: if a draft produces a [`RecoveryPoint`], the previous epoch can commit
//! nothing more, provided that the replicas that the owners removed are permanently gone.

use std::fmt;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;

use super::{DraftError, text::quote};
use quorate_consensus::{Checkpoint, ClosingStatement};
use quorate_documents::root::{RecoveryPoint, RootReplica, VerifiedRoot};
use quorate_types::{Epoch, Height, PublicKey, ReplicaIndex, View};

/// One replica's signed statement that it has closed the epoch. The replica name and the height are included
/// for human readers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClosingEntry {
    replica: String,
    height: Height,
    proof: String,
}

impl ClosingEntry {
    pub(super) fn from_statement(closing: &ClosingStatement) -> Self {
        let proof = borsh::to_vec(closing).expect("writing to memory does not fail");
        Self {
            replica: closing.vote.voter.to_string(),
            height: closing.vote.checkpoint.height,
            proof: BASE64_STANDARD.encode(proof),
        }
    }

    /// Returns whether this entry is from the same epoch as `closing` but from a different replica.
    pub(super) fn can_coexist_with(&self, closing: &ClosingStatement, epoch: &VerifiedRoot) -> bool {
        self.replica != closing.vote.voter.to_string() && self.decode_and_verify(epoch).is_ok()
    }

    /// Returns the decoded closing statement, in which a replica signs the last checkpoint that it has of the
    /// epoch of `before`. Fails unless a replica of that epoch signed it, and its checkpoint is valid as far
    /// as that can be checked offline.
    fn decode_and_verify(&self, before: &VerifiedRoot) -> Result<ClosingStatement, DraftError> {
        let Self { replica, height: _, proof } = self;
        let epoch = before.committee().epoch();
        let refused = || DraftError::NotClosed { replica: replica.clone(), epoch };
        let bytes = BASE64_STANDARD.decode(proof).map_err(|_| refused())?;
        let closing: ClosingStatement = borsh::from_slice(&bytes).map_err(|_| refused())?;
        let committee = before.committee();
        // Without a committed block, the checkpoint names the epoch's first block. If the epoch started
        // through consensus, only replicas can compute that block, so only the signature is verified here.
        // The first epoch starts from the genesis instead, and a recovered one from its `origin`.
        let started_through_consensus = committee.origin().is_none() && epoch > Epoch::new(1);
        let is_checkpoint_unverifiable = started_through_consensus && !has_block(&closing.vote.checkpoint);
        let is_valid = if is_checkpoint_unverifiable {
            closing.vote.clone().verify(committee).is_ok()
        } else {
            closing.clone().verify(committee).is_ok()
        };
        // The readable `replica` and `height` must match the signed statement.
        if is_valid && *self == Self::from_statement(&closing) { Ok(closing) } else { Err(refused()) }
    }
}

/// Returns whether the replica had committed a block in the epoch. Otherwise, no quorum has signed for its height.
fn has_block(checkpoint: &Checkpoint) -> bool {
    checkpoint.view != View::ZERO
}

/// Returns whether two checkpoints differ although they describe the same point in the log.
fn are_contradictory(one: &Checkpoint, other: &Checkpoint) -> bool {
    let are_both_at_start = !has_block(one) && !has_block(other);
    one != other && (one.height == other.height || are_both_at_start)
}

impl fmt::Display for ClosingEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replica, height, proof } = self;
        let replica = quote(replica);
        let proof = quote(proof);
        write!(f, "\n[[closed]]\nreplica = {replica}\nheight = {height}\nproof = {proof}\n")
    }
}

/// The reason why the next epoch cannot start from the state of the remaining replicas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DraftRecoveryError {
    /// Two replicas signed different checkpoints for the same height, although equal logs produce equal
    /// states.
    #[error(
        "{one} and {other} signed different checkpoints for height {height}: delete the [[closed]] \
         entry of the replica that you do not trust"
    )]
    Contradiction {
        /// The first of the two conflicting replicas.
        one: ReplicaIndex,
        /// The second of the two conflicting replicas.
        other: ReplicaIndex,
        height: Height,
    },
    #[error(
        "{replicas} could still commit blocks in epoch {epoch}: close the epoch on them too (`quorate \
         cluster close`), or remove them from the draft if they are permanently gone"
    )]
    CouldGoOn { replicas: String, epoch: Epoch },
    /// No replica of the next committee has the latest state, so the next epoch could not start from that
    /// state.
    #[error(
        "none of the replicas that have the state of height {0} takes part in the next epoch, so the next \
         committee could not fetch that state; keep at least one of them in the draft"
    )]
    NobodyStays(Height),
}

/// Returns the names of the replicas that remain in the next committee and have not closed the previous epoch.
pub(super) fn replicas_still_open(
    closed: &[ClosingEntry],
    before: &VerifiedRoot,
    next: &[RootReplica],
) -> Vec<String> {
    let staying =
        before.committee().iter().filter(|(_, key)| next.iter().any(|replica| replica.keyid == key.id()));
    let names = staying.map(|(index, _)| index.to_string());
    names.filter(|name| closed.iter().all(|entry| entry.replica != *name)).collect()
}

/// Returns the state from which the next epoch starts after a loss of quorum: the latest checkpoint in
/// `closed`. A replica *closes* an epoch by signing its last checkpoint and voting no more.
///
/// Returns `None` if no replica has closed the epoch of `before`, which then ends normally through consensus.
/// Fails if a statement is invalid or contradicts another, if the replicas that stay in `next` and have not
/// closed could still form the old quorum, or if no replica in `next` has that checkpoint.
pub(super) fn find_recovery_point(
    closed: &[ClosingEntry],
    before: &VerifiedRoot,
    next: &[RootReplica],
) -> Result<Option<RecoveryPoint>, DraftError> {
    let closings: Vec<ClosingStatement> =
        closed.iter().map(|entry| entry.decode_and_verify(before)).collect::<Result<_, _>>()?;
    check_closings_agree(&closings)?;

    let checkpoints = closings.iter().map(|closing| closing.vote.checkpoint);
    // A committed block outranks any height without one, because no quorum has signed such a height.
    let Some(latest_checkpoint) =
        checkpoints.max_by_key(|checkpoint| (has_block(checkpoint), checkpoint.height))
    else {
        return Ok(None);
    };
    let committee = before.committee();
    let stays = |key: &PublicKey| next.iter().any(|replica| replica.keyid == key.id());
    // A quorum of open replicas could commit more blocks, which the next epoch would lose.
    let still_open = replicas_still_open(closed, before, next);
    if still_open.len() >= committee.size().quorum() {
        return Err(DraftRecoveryError::CouldGoOn {
            replicas: still_open.join(", "),
            epoch: committee.epoch(),
        }
        .into());
    }
    // The next committee must fetch the state from one of its own replicas.
    let mut holders = closings.iter().filter(|closing| closing.vote.checkpoint == latest_checkpoint);
    if !holders.any(|closing| committee.key(closing.vote.voter).is_some_and(stays)) {
        return Err(DraftRecoveryError::NobodyStays(latest_checkpoint.height).into());
    }
    let Checkpoint { height, state, .. } = latest_checkpoint;
    Ok(Some(RecoveryPoint {
        height,
        state: state.root(),
        chunks: state.chunk_count(),
        bytes: state.size_bytes(),
    }))
}

/// Checks that no two replicas have closed the epoch with contradictory checkpoints.
fn check_closings_agree(closings: &[ClosingStatement]) -> Result<(), DraftError> {
    for (index, closing) in closings.iter().enumerate() {
        let checkpoint = &closing.vote.checkpoint;
        let mut earlier = closings[..index].iter();
        if let Some(conflicting) = earlier.find(|other| are_contradictory(checkpoint, &other.vote.checkpoint))
        {
            let error = DraftRecoveryError::Contradiction {
                one: conflicting.vote.voter,
                other: closing.vote.voter,
                height: checkpoint.height,
            };
            return Err(error.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;

    use super::{BASE64_STANDARD, Checkpoint, ClosingEntry, ClosingStatement, find_recovery_point};
    use quorate_consensus::{CheckpointVote, StableCheckpoint, StateSnapshot};
    use quorate_documents::{
        fixtures::{next_root, owner_keys, replica_keys, signed_envelope, verified_root},
        root::{ROOT_TYPE, RootReplica, VerifiedRoot},
    };
    use quorate_types::{Digest, Height, ReplicaIndex, View};

    fn closing_statement(index: u16, height: u64, state: &[u8]) -> ClosingStatement {
        let checkpoint = Checkpoint {
            height: Height::new(height),
            view: View::new(height),
            block: Digest::of(b"block"),
            state: StateSnapshot::from_bytes(state).expect("it is small").id(),
        };
        sign_closing(&verified_root(), index, checkpoint)
    }

    fn sign_closing(root: &VerifiedRoot, index: u16, checkpoint: Checkpoint) -> ClosingStatement {
        let signed = StableCheckpoint::sign_with_keys(root.committee(), checkpoint, &replica_keys());
        let (voter, signature) = signed.certificate.signatures[usize::from(index)];
        ClosingStatement { vote: CheckpointVote { checkpoint, voter, signature }, qc: signed.qc }
    }

    /// Returns the height at which the next epoch starts, or the error message, given the closing statements
    /// and the indexes of the replicas that remain.
    fn recovery_height(closed: &[ClosingStatement], kept: &[usize]) -> Result<Option<u64>, String> {
        let before = verified_root();
        let next: Vec<RootReplica> =
            kept.iter().map(|index| before.root().replicas[*index].clone()).collect();
        let closed: Vec<_> = closed.iter().map(ClosingEntry::from_statement).collect();
        let recovery = find_recovery_point(&closed, &before, &next).map_err(|error| error.to_string())?;
        Ok(recovery.map(|recovery| recovery.height.number()))
    }

    #[test]
    fn the_next_epoch_starts_from_the_newest_state_once_the_previous_one_cannot_commit() {
        let all = [0, 1, 2, 3];
        let [old, new] = [closing_statement(0, 7, b"old"), closing_statement(1, 9, b"new")];
        assert_eq!(recovery_height(&[], &all), Ok(None), "the quorum ends the epoch normally");
        assert_eq!(
            recovery_height(&[old.clone(), new.clone()], &all),
            Ok(Some(9)),
            "the two other replicas are not a quorum"
        );
        assert_eq!(
            recovery_height(std::slice::from_ref(&old), &[0]),
            Ok(Some(7)),
            "the owners have removed the other replicas"
        );
        for (closed, kept, why) in [
            (vec![old.clone()], &all[..], "r1, r2, r3 could still commit blocks in epoch 1"),
            (
                vec![old.clone(), closing_statement(2, 7, b"other")],
                &all,
                "r0 and r2 signed different checkpoints for height 7",
            ),
            (vec![old, new], &[0, 2, 3], "none of the replicas that have the state of height 9"),
        ] {
            let reported = recovery_height(&closed, kept);
            assert!(reported.as_ref().is_err_and(|reported| reported.contains(why)), "{why}: {reported:?}");
        }
    }

    #[test]
    fn an_epoch_without_a_block_is_recovered_but_its_unproven_height_outranks_nothing() {
        let second = signed_envelope(ROOT_TYPE, next_root().to_bytes(), &owner_keys());
        let second = VerifiedRoot::verify_successor(verified_root().as_predecessor(), &second)
            .expect("its owners have signed");
        let entry = |index, (view, height)| {
            let checkpoint = closing_statement(index, height, b"state").vote.checkpoint;
            let checkpoint = Checkpoint { view: View::new(view), ..checkpoint };
            ClosingEntry::from_statement(&sign_closing(&second, index, checkpoint))
        };
        for (one, other, expected) in
            [((0, 7), (0, 7), Some(7)), ((0, 99), (1, 8), Some(8)), ((0, 7), (0, 99), None)]
        {
            let found =
                find_recovery_point(&[entry(0, one), entry(1, other)], &second, &second.root().replicas);
            assert_eq!(
                found.ok().flatten().map(|point| point.height.number()),
                expected,
                "{one:?} {other:?}"
            );
        }
    }

    #[test]
    fn an_entry_that_the_replica_did_not_sign_in_this_epoch_is_rejected() {
        let (before, closing) = (verified_root(), closing_statement(0, 7, b"state"));
        let good = ClosingEntry::from_statement(&closing);
        let vote = CheckpointVote { voter: ReplicaIndex::new(1), ..closing.vote.clone() };
        let forged = ClosingStatement { vote, ..closing.clone() };
        let qc = quorate_consensus::QuorumCertificate { signatures: Vec::new(), ..closing.qc.clone() };
        let unproven = ClosingStatement { qc, ..closing };
        for bad in [
            ClosingEntry { height: Height::new(8), ..good.clone() },
            ClosingEntry { replica: "r1".to_owned(), ..good.clone() },
            ClosingEntry { proof: "?".to_owned(), ..good.clone() },
            ClosingEntry { proof: BASE64_STANDARD.encode(b"something"), ..good.clone() },
            ClosingEntry::from_statement(&forged),
            ClosingEntry::from_statement(&unproven),
        ] {
            let refused = find_recovery_point(std::slice::from_ref(&bad), &before, &before.root().replicas);
            let reported = refused.expect_err("the entry is invalid").to_string();
            assert!(reported.contains(&format!("the [[closed]] entry of {}", bad.replica)), "{reported}");
        }
        assert!(find_recovery_point(&[good], &before, &before.root().replicas[..3]).is_ok());
    }
}
