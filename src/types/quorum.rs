//! Quorum arithmetic. All fault bounds and quorum sizes in the project are computed here.

use borsh::{BorshDeserialize, BorshSerialize};
use std::io;

use crate::ids::{ReplicaIndex, View};

/// A validated committee size, from which the fault bound and the quorum size are derived.
///
/// With n replicas, `f = floor((n-1)/3)` may be Byzantine and a quorum is `floor((n+f)/2)+1`. Any two quorums
/// then share an honest replica, and the honest replicas alone form a quorum. The quorum is `2f+1` only when
/// `n = 3f+1`: for n = 5 and n = 6 it is 4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize)]
pub struct CommitteeSize(u16);

impl BorshDeserialize for CommitteeSize {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        Self::new(usize::from(u16::deserialize_reader(reader)?))
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a committee must have 1 to {max} replicas, not {got}", max = CommitteeSize::MAX)]
pub struct CommitteeSizeError {
    got: usize,
}

impl CommitteeSize {
    /// The maximum committee size. Above it, all-to-all voting becomes too expensive.
    pub const MAX: u16 = 100;

    /// Validates the number of replicas.
    ///
    /// # Errors
    /// Returns [`CommitteeSizeError`] if it is zero or greater than [`Self::MAX`].
    pub fn new(replicas: usize) -> Result<Self, CommitteeSizeError> {
        match u16::try_from(replicas) {
            Ok(n) if (1..=Self::MAX).contains(&n) => Ok(Self(n)),
            Ok(_) | Err(_) => Err(CommitteeSizeError { got: replicas }),
        }
    }

    /// Returns n, the number of replicas.
    #[must_use]
    pub const fn replicas(self) -> usize {
        self.0 as usize
    }

    /// Iterates over all replica indices, in order.
    pub fn indices(self) -> impl Iterator<Item = ReplicaIndex> + Clone {
        (0..self.0).map(ReplicaIndex::new)
    }

    /// Returns f, the number of Byzantine replicas that the committee tolerates.
    #[must_use]
    pub const fn max_faults(self) -> usize {
        (self.replicas() - 1) / 3
    }

    /// Returns the number of distinct replicas that form a quorum.
    #[must_use]
    pub const fn quorum(self) -> usize {
        (self.replicas() + self.max_faults()) / 2 + 1
    }

    /// Returns the leader of a view. Leaders rotate round-robin.
    #[must_use]
    pub fn leader(self, view: View) -> ReplicaIndex {
        let index = view.number() % u64::from(self.0);
        ReplicaIndex::new(u16::try_from(index).expect("a committee has at most 100 replicas"))
    }

    /// Returns f + 1, the smallest number of replicas that must include an honest one.
    #[must_use]
    pub const fn weak_quorum(self) -> usize {
        self.max_faults() + 1
    }

    /// Returns 2f + 1, the smallest number of replicas among which the honest ones are always a majority. The
    /// median of that many replicas' values is therefore within the range of the honest values.
    #[must_use]
    pub const fn honest_majority_size(self) -> usize {
        2 * self.max_faults() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::CommitteeSize;

    #[test]
    fn two_quorums_share_an_honest_replica_and_the_honest_can_decide_alone() {
        for n in 1..=usize::from(CommitteeSize::MAX) {
            let size = CommitteeSize::new(n).expect("n is in range");
            let (f, q) = (size.max_faults(), size.quorum());
            assert!(3 * f < n, "n={n}");
            assert!(2 * q - n > f, "two quorums of {q} in {n} share more than {f}");
            assert!(q <= n - f, "the honest replicas of {n} are a quorum");
            assert_eq!(size.weak_quorum(), f + 1, "one_honest must be f + 1 for n={n}");
        }
    }

    #[test]
    fn a_quorum_is_not_always_twice_the_faults_plus_one() {
        let quorums = [1, 2, 2, 3, 4, 4, 5, 6, 6, 7].into_iter().enumerate();
        for (index, quorum) in quorums {
            let size = CommitteeSize::new(index + 1).expect("n is in range");
            assert_eq!(size.quorum(), quorum, "n={}", index + 1);
        }
    }

    #[test]
    fn a_committee_has_1_to_100_replicas() {
        assert!(CommitteeSize::new(0).is_err());
        assert!(CommitteeSize::new(100).is_ok());
        assert!(CommitteeSize::new(101).is_err());
    }
}
