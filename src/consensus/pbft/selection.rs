//! Computes the starting point of a new view from its view changes (rule PBFT-V5).

use super::message::{PreparedBlock, ViewChange};
use crate::voting::certificate::QuorumCertificate;

/// The blocks from which a new PBFT view starts: the highest decided block, and any prepared block on top of
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NewViewSelection<'a> {
    /// The certificate of the highest decided block.
    pub(super) decided: &'a QuorumCertificate,
    /// The prepared child of the highest decided block, which the new primary must propose again.
    pub(super) reproposal: Option<&'a PreparedBlock>,
}

impl<'a> NewViewSelection<'a> {
    /// Computes the blocks from which a new view starts, from `changes`. Returns `None` if there are no view
    /// changes.
    pub(super) fn from_view_changes(changes: &'a [ViewChange]) -> Option<Self> {
        let decided = changes.iter().map(|change| &change.decided).max_by_key(|decided| decided.height)?;
        let on_top = changes.iter().filter(|change| change.decided.height == decided.height);
        let prepared = on_top.filter_map(|change| change.prepared.as_ref());
        Some(Self { decided, reproposal: prepared.max_by_key(|prepared| prepared.certificate.view) })
    }
}

#[cfg(test)]
mod tests {
    use super::NewViewSelection;
    use crate::{ConsensusBlockHeader, PreparedBlock, QuorumCertificate, ViewChange};
    use quorate_types::{Digest, Height, ReplicaIndex, SecretKey, View};

    fn certificate(view: u64, height: u64, block: Digest) -> QuorumCertificate {
        let signatures = Vec::new();
        QuorumCertificate { view: View::new(view), height: Height::new(height), block, signatures }
    }

    /// Returns a view change from a replica that has decided height `decided`. `prepared` gives the name and
    /// view of a block that it voted to commit on top of that.
    fn view_change(decided: u64, prepared: Option<(&str, u64)>) -> ViewChange {
        let decided = certificate(1, decided, Digest::of(&decided.to_le_bytes()));
        let prepared = prepared.map(|(name, view)| {
            let header = ConsensusBlockHeader {
                height: decided.height.next(),
                view: View::new(1),
                proposer: ReplicaIndex::new(1),
                parent: decided.block,
                justify_view: decided.view,
                payload: Digest::of(name.as_bytes()),
            };
            PreparedBlock { header, certificate: certificate(view, header.height.number(), header.id()) }
        });
        let signature = SecretKey::from_seed(&[1; 32]).sign(b"any");
        ViewChange { view: View::new(9), decided, prepared, sender: ReplicaIndex::new(0), signature }
    }

    #[test]
    fn a_new_view_starts_with_the_latest_prepared_block_on_the_highest_decided_block() {
        // Columns: the three replicas' states, the highest decided height, and the index of the replica whose
        // block is proposed again.
        let cases = [
            ([(7, None), (7, None), (6, None)], 7, None),
            ([(7, None), (7, Some(("one", 2))), (6, None)], 7, Some(1)),
            ([(7, Some(("one", 2))), (7, Some(("other", 4))), (7, Some(("one", 3)))], 7, Some(1)),
            ([(7, Some(("one", 2))), (6, Some(("below", 5))), (7, None)], 7, Some(0)),
            ([(8, None), (7, Some(("decided by now", 5))), (7, None)], 8, None),
        ];
        for (known, height, names) in cases {
            let changes = known.map(|(decided, prepared)| view_change(decided, prepared));
            let selection =
                NewViewSelection::from_view_changes(&changes).expect("there are three view changes");
            assert_eq!(selection.decided.height, Height::new(height), "{known:?}");
            let expected = names.and_then(|of: usize| changes[of].prepared.as_ref());
            assert_eq!(selection.reproposal, expected, "{known:?}");
        }
        assert_eq!(NewViewSelection::from_view_changes(&[]), None);
    }
}
