//! A replica's decisions about epochs: which epoch transitions it accepts, what its role is, and when it may
//! start or leave.
//!
//! The replica and the simulator each add their own I/O. Invariant: a chain of verified end-of-epoch proofs
//! leads from the first root to the newest.

use std::{collections::BTreeMap, sync::Arc};

use crate::{CycleConfig, EpochEndProof, EpochEndProofError};
use quorate_documents::{
    genesis::Genesis,
    governance::Governance,
    root::{EpochParameters, Roots, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{Epoch, Height, PublicKey, ReplicaIndex, SecretKey};

/// The roots that took effect, and the proofs of how each earlier epoch ended.
#[derive(Clone, Debug)]
pub struct EpochChain {
    roots: Roots,
    endings: BTreeMap<Epoch, Vec<u8>>,
}

/// A replica's progress in the newest epoch. The default describes a replica that has not taken part in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EpochProgress {
    /// The replica's newest committed height.
    pub height: Height,
    /// Whether the replica has closed the epoch, that is, stopped taking part in it so that a recovery root
    /// can end it (rule CONS-E4).
    pub is_closed: bool,
}

/// The role of a replica key in the newest epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochRole {
    /// The key belongs to the committee member with this index.
    Member(ReplicaIndex),
    /// The key belonged to an earlier committee but not to the newest one.
    Former,
    /// No root lists the key.
    Outsider,
}

impl EpochChain {
    /// Creates a chain that contains only the first root.
    #[must_use]
    pub fn new(first: VerifiedRoot) -> Self {
        Self { roots: Roots::new(first), endings: BTreeMap::new() }
    }

    /// Returns the roots.
    #[must_use]
    pub const fn roots(&self) -> &Roots {
        &self.roots
    }

    /// Returns the newest epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.roots.newest_root().committee().epoch()
    }

    /// Returns the encoded [`EpochEndProof`] of each earlier epoch.
    #[must_use]
    pub const fn epoch_end_proofs(&self) -> &BTreeMap<Epoch, Vec<u8>> {
        &self.endings
    }

    /// Advances to the next epoch, given the encoded [`EpochEndProof`] of the newest epoch.
    ///
    /// A recovery root carries only the owners' signatures, and stays valid even if the quorum returns and
    /// makes it unnecessary. It is therefore not allowed to undo blocks that this replica has committed,
    /// unless the replica's operator has closed the epoch.
    ///
    /// # Errors
    /// Returns [`EpochEndProofError`] if the proof is rejected. The chain is then unchanged.
    pub fn advance_epoch(&mut self, bytes: &[u8], progress: EpochProgress) -> Result<(), EpochEndProofError> {
        let ending: EpochEndProof = borsh::from_slice(bytes).map_err(|_| EpochEndProofError::NotAnEnd)?;
        let epoch = self.epoch();
        let next = ending.verify(self.roots.newest_root())?;
        if let Some(recovery) = next.root().recovery
            && recovery.height < progress.height
            && !progress.is_closed
        {
            return Err(EpochEndProofError::WouldRollBack {
                epoch,
                to: recovery.height,
                committed: progress.height,
            });
        }
        self.roots.push(next);
        self.endings.insert(epoch, bytes.to_vec());
        Ok(())
    }

    /// Returns a key's role in the newest epoch.
    #[must_use]
    pub fn role(&self, key: &PublicKey) -> EpochRole {
        let was_member =
            || self.roots.earlier_roots().iter().any(|root| root.committee().index_of(key).is_some());
        match self.roots.newest_root().committee().index_of(key) {
            Some(index) => EpochRole::Member(index),
            None if was_member() => EpochRole::Former,
            None => EpochRole::Outsider,
        }
    }

    /// Returns the keys of all replicas that have left.
    #[must_use]
    pub fn former_members(&self) -> Vec<PublicKey> {
        let earlier = self.roots.earlier_roots().iter().flat_map(|root| root.committee().iter());
        let mut keys: Vec<_> =
            earlier.map(|(_, key)| *key).filter(|key| self.role(key) == EpochRole::Former).collect();
        keys.sort_unstable_by_key(PublicKey::id);
        keys.dedup();
        keys
    }

    /// Returns how many members must have entered the newest epoch before a replica that left the committee
    /// may shut down. Until then, that replica may hold the only certificate of the previous epoch's end.
    ///
    /// The number is just large enough to intersect every quorum. Requiring a full quorum could deadlock,
    /// because a new replica may be waiting to take over the departing replica's network address.
    #[must_use]
    pub fn members_required_before_shutdown(&self) -> usize {
        let size = self.roots.newest_root().committee().size();
        size.replicas() - size.quorum() + 1
    }

    /// Returns f + 1: the number of peers that must have seen a replica in the newest epoch to prove that the
    /// replica has run before. If such a replica has no journal, the journal was lost.
    #[must_use]
    pub fn peers_needed_to_prove_journal_loss(&self) -> usize {
        self.roots.newest_root().committee().size().weak_quorum()
    }

    /// Returns the control cycle configuration for `key` in `epoch`, or `None` if the key is not in that
    /// epoch's committee.
    #[must_use]
    pub fn cycle_config(&self, epoch: Epoch, genesis: &Genesis, key: &SecretKey) -> Option<CycleConfig> {
        let root = self.roots.root_for_epoch(epoch)?;
        let me = root.committee().index_of(&key.public())?;
        let is_earlier = |other: &&Arc<VerifiedRoot>| other.committee().epoch() < epoch;
        let rules = root.root().rules.and_then(Rules::from_number).unwrap_or(genesis.rules);
        let roots = self.roots.iter().filter(|other| other.committee().epoch() <= epoch);
        // The roots come newest first, so each parameter takes its value from the newest root that sets it.
        let parameters = roots
            .fold(EpochParameters::default(), |newer, root| newer.with_defaults_from(root.root().parameters));
        // A later epoch gets its policies from its initial state. The original policies may not be valid for
        // its window length, and the original schedules and proposers refer to them.
        let genesis = if epoch > Epoch::new(1) {
            Genesis { governance: Governance::default(), ..genesis.clone().without_policies() }
        } else {
            genesis.clone()
        };
        Some(CycleConfig {
            genesis: Genesis { rules, ..genesis }.with_epoch_parameters(parameters),
            committee: Arc::new(root.committee().clone()),
            operators: root.operators().clone(),
            former: self.roots.earlier_roots().iter().filter(is_earlier).cloned().collect(),
            me,
            key: key.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{EpochChain, EpochProgress, EpochRole};
    use crate::{Cycle, EpochEndProof, EpochEndProofError};
    use quorate_documents::{
        fixtures::{
            next_root, owner_keys, policy_without_action, replica_keys, roots, signed_envelope, verified_root,
        },
        genesis::{Genesis, Parameters},
        governance::{ChangeKind, Governance, Proposer},
        policy::{Condition, PolicyMode, Statistic},
        root::{EpochParameters, ROOT_TYPE, RecoveryPoint, Root, VerifiedRoot},
        rules::Rules,
    };
    use quorate_types::{Digest, Epoch, Height, Millis, Quantity, SourceId};
    use std::collections::BTreeMap;

    #[test]
    fn original_policies_need_not_fit_the_window_length_of_a_later_epoch() {
        let mut policy = policy_without_action("flow");
        policy.indicator.statistic = Statistic::Increase;
        policy.indicator.selector.source = SourceId::new("engine").ok();
        let (outflow, stock) = (policy.indicator.selector.clone(), policy.indicator.selector.clone());
        let over = Millis::from_secs(300);
        policy.condition = Condition::Conservation { outflow, stock, tolerance: Quantity::ZERO, over };
        let proposer = Proposer {
            ed25519: Digest::from_bytes(owner_keys()[0].public().to_bytes()),
            owner: None,
            targets: ["*".to_owned()].into(),
            changes: [ChangeKind::Pause].into(),
            max_step: None,
            per_hour: 1,
            approvals: 1,
            mode: PolicyMode::Shadow,
            only_when: Some(policy.name.clone()),
        };
        let genesis = Genesis {
            rules: Rules::NEWEST,
            parameters: Parameters::defaults_for_rules(Rules::NEWEST, Millis::from_secs(10)),
            targets: Vec::new(),
            sources: Vec::new(),
            policies: vec![policy],
            instances: Default::default(),
            relays: Vec::new(),
            governance: Governance {
                proposers: [("bot".to_owned(), proposer)].into(),
                ..Governance::default()
            },
        };
        let window = Some(Millis::from_secs(600));
        let parameters = EpochParameters { window, ..EpochParameters::default() };
        assert!(
            genesis.check().is_ok() && genesis.clone().with_epoch_parameters(parameters).check().is_err()
        );

        let next = signed_envelope(ROOT_TYPE, Root { parameters, ..next_root() }.to_bytes(), &owner_keys());
        let mut roots = roots();
        roots.push(
            VerifiedRoot::verify_successor(verified_root().as_predecessor(), &next)
                .expect("its owners have signed"),
        );
        let epochs = EpochChain { roots, endings: BTreeMap::new() };
        let seat = epochs
            .cycle_config(Epoch::new(2), &genesis, &replica_keys()[0])
            .expect("the replica stays in the committee");
        assert_eq!(seat.genesis.parameters.window, Millis::from_secs(600));
        assert!(Cycle::new(seat).is_ok());
    }

    #[test]
    fn a_recovery_root_is_refused_only_if_it_would_undo_blocks_of_an_open_epoch() {
        let recovery =
            Some(RecoveryPoint { height: Height::new(27), state: Digest::ZERO, chunks: 1, bytes: 1 });
        let mut next = Root { recovery, ..next_root() };
        next.replicas.pop();
        let ending = EpochEndProof::Lost { next: signed_envelope(ROOT_TYPE, next.to_bytes(), &owner_keys()) };
        let ending = borsh::to_vec(&ending).expect("writing to memory does not fail");
        for (height, is_closed, follows) in
            [(124, false, false), (124, true, true), (27, false, true), (0, false, true)]
        {
            let mut chain = EpochChain::new(verified_root());
            let followed =
                chain.advance_epoch(&ending, EpochProgress { height: Height::new(height), is_closed });
            assert_eq!(
                matches!(followed, Err(EpochEndProofError::WouldRollBack { .. })),
                !follows,
                "{followed:?}"
            );
            let last = replica_keys().last().expect("four").public();
            assert_eq!(chain.role(&last) == EpochRole::Former, follows, "at height {height}");
        }
    }
}
